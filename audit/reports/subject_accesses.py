"""Lists all accesses to one person's data, from providers' responses that the mirror verifies.

A provider only points to receipts, and states the fields about the person. Everything else comes
from the mirror. Each row states its evidence:

| evidence    | meaning                                                                       |
|-------------|-------------------------------------------------------------------------------|
| `proven`    | The provider's usage index lists the receipt under the person's verified tag. |
| `stated`    | No index covers the receipt yet, so only the provider links it to the person. |
| `everybody` | An export, or a count of untagged exchanges, which can concern anybody.       |
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from audit.mirror import Mirror
from audit.usage_index import ACCESS_LOG, SubjectAccesses, VerifiableAccessLog, read_access
from contracts.catalogue import parse_dataset
from contracts.grants import Grant, get_subject_tag_key, parse_grant
from contracts.usage_index import get_index, get_latest_index, is_disclosed
from ledger.errors import LedgerError, ProofMismatch
from ledger.store_keys import find_record, prefix_end, state_key
from ledger.timestamps import format_time
from ledger.types import HASH_BYTES

Evidence = Literal["proven", "stated", "everybody"]

_SYNC = "run `concordat audit sync` and ask again"

_TERMS_SQL = """
    SELECT grant_id, version, purpose_title, description, legal_basis_title, legal_reference,
        row_filter
    FROM grant_versions
"""
_EXPORTS_SQL = """
    SELECT grant_id, version, fields, line.time_ms, application, exchange_id
    FROM receipt_lines line LEFT JOIN receipts USING (record_id, grant_id)
        JOIN grant_versions USING (grant_id, version)
    WHERE mode = 'export'
"""
_FIRST_USE_SQL = "SELECT grant_id, min(time_ms) FROM receipt_lines GROUP BY grant_id"
_VOIDS_SQL = """
    SELECT grant_id, exchange_id, delivered_bytes FROM outcomes
    WHERE kind = 'void' AND exchange_id IN (SELECT unnest(string_split($ids, ',')))
"""


class Access(NamedTuple):
    """One row of the result.

    Attributes:
        time_ms: Unix time of the receipt's block, or None for a count.
        fields: The fields about the person, or the operation of a call. If the evidence is
            `everybody`, all granted ones.
    """

    time_ms: int | None
    consumer: str
    application: str | None
    dataset: str
    mode: str
    fields: tuple[str, ...]
    purpose: str
    law: str
    evidence: Evidence
    remark: str
    exchange_id: str | None
    grant_id: str


@dataclass(slots=True)
class Coverage:
    """How far one provider's accesses are known.

    Attributes:
        proven_until_ms: The end of the index that its log was verified against, if any.
        expired_until_ms: Accesses before this time may have expired. 0 if none has.
        gaps: Why accesses may be missing. Empty if its part is complete.
        is_finding: Whether its response is false, or its index is disputed.
    """

    provider: str
    answered: bool
    proven_until_ms: int | None = None
    gaps: list[str] = field(default_factory=list)
    is_finding: bool = False
    expired_until_ms: int = 0


class SubjectAudit:
    """Collects the accesses to one person's data from the providers' responses."""

    def __init__(self, mirror: Mirror, identifier: str) -> None:
        self._mirror = mirror
        self._identifier = identifier
        self._datasets = {
            f"{dataset.publisher}/{dataset.offer.name}": dataset
            for dataset in map(parse_dataset, self._scan(b"dataset/"))
            if dataset.subject_field is not None or dataset.is_personal
        }
        self._grants = {
            grant.grant_id: grant
            for grant in map(parse_grant, self._scan(b"grant/"))
            if grant.exchanges and grant.request.dataset_name in self._datasets
        }
        self._terms = {row[:2]: row[2:] for row in mirror.database.query(_TERMS_SQL).rows}
        self._accesses: dict[bytes, Access] = {}
        self._coverage: list[Coverage] = []

    def get(self, key: bytes) -> bytes | None:
        """Read the mirror's state, like a contract's view."""
        return self._mirror.ledger.get(state_key(key))

    def add(self, response: SubjectAccesses) -> None:
        """Verify a response and add its accesses. Faults are recorded in its `Coverage`."""
        coverage = Coverage(response.provider, answered=True)
        grants = self._list_tagged_grants(response.provider)
        coverage.expired_until_ms = max((each.expired_until_ms for each in grants), default=0)
        self._coverage.append(coverage)
        try:
            self._add_log(coverage, response.log)
            newer = 0
            for each in response.unindexed:
                grant_id, access_id = bytes.fromhex(each.grant_id), bytes.fromhex(each.access_id)
                if find_record(self._mirror.ledger.get, access_id[:HASH_BYTES]) is None:
                    newer += 1
                elif access_id not in self._accesses:
                    self._add_access(response.provider, grant_id, access_id, each.fields, "stated")
        except (LedgerError, ValueError) as error:
            coverage.gaps.append(f"its response is invalid: {error}")
            coverage.proven_until_ms, coverage.is_finding = None, True
            return
        if newer:
            coverage.gaps.append(f"accesses newer than the mirror: {newer} ({_SYNC})")
        if not response.is_unindexed_whole:
            coverage.gaps.append("it could not search all receipts that no index covers")

    def list_coverage(self) -> list[Coverage]:
        """Return the coverage of each response, and of the other providers of personal data."""
        providers = {each.publisher for each in self._datasets.values() if each.subject_field}
        return self._coverage + [
            Coverage(
                name,
                False,
                gaps=["its accesses are missing"] if self._list_tagged_grants(name) else [],
            )
            for name in sorted(providers - {each.provider for each in self._coverage})
        ]

    def list_accesses(self) -> list[Access]:
        """Return the person's accesses and the exports, oldest first, and then the counts."""
        rows = [*self._accesses.values(), *self._iter_exports()]
        rows.sort(key=lambda row: row.time_ms or 0)
        ids = ",".join(row.exchange_id or "" for row in rows)
        voids = self._mirror.database.query(_VOIDS_SQL, {"ids": ids}).rows
        voided = {row[:2]: "sent in part" if row[2] else "not sent" for row in voids}
        return [
            row._replace(remark=_join(voided.get((row.grant_id, row.exchange_id)), row.remark))
            for row in rows
        ] + [row for grant in self._grants.values() for row in self._iter_counts(grant)]

    def _scan(self, prefix: bytes) -> Iterator[bytes]:
        start = state_key(prefix)
        return (value for _, value in self._mirror.ledger.scan(start, prefix_end(start)))

    def _list_tagged_grants(self, provider: str) -> list[Grant]:
        """Return the used grants on a provider's datasets that have a subject field."""
        return [
            grant
            for grant in self._grants.values()
            if grant.request.provider == provider
            and self._datasets[grant.request.dataset_name].subject_field is not None
        ]

    def _add_log(self, coverage: Coverage, data: bytes | None) -> None:
        provider, newest = coverage.provider, get_latest_index(self, coverage.provider)
        if data is None:
            if self._list_tagged_grants(provider):
                cause = "it supplied no usage index"
                if newest is None:
                    cause = "the mirror has no usage index of it yet (by default, one is due daily)"
                coverage.gaps.append(f"{cause}, so nothing is proven")
            return
        log = ACCESS_LOG.decode(data)
        if newest is None or newest.index.until_ms < log.until_ms:
            coverage.gaps.append(f"its usage index is newer than the mirror ({_SYNC})")
            return
        index = get_index(self, provider, log.until_ms)
        is_whole = log.check(self, provider, [self._identifier], index)
        assert index is not None, "the log was verified"
        self._check_covered_grants(provider, log)
        for grant_id, accesses in log.list_accesses():
            for each in accesses:
                self._add_access(provider, grant_id, each.access, each.terms.fields, "proven")
        gaps = {
            "it has lost a tag key": not is_whole,
            f"receipts that it attributes to nobody: {index.index.unopened}": index.index.unopened,
            "it did not use its newest index": log.until_ms < newest.index.until_ms,
            "no other department has confirmed its index yet": not index.confirmed,
            f"its index is disputed by {', '.join(index.differing)}": index.differing,
        }
        coverage.gaps += (text for text, applies in gaps.items() if applies)
        coverage.proven_until_ms, coverage.is_finding = log.until_ms, bool(index.differing)

    def _check_covered_grants(self, provider: str, log: VerifiableAccessLog) -> None:
        """Raise ProofMismatch unless the index has every grant that it must, with its real keys."""
        first_use_ms = dict(self._mirror.database.query(_FIRST_USE_SQL).rows)
        covered = set(log.grant_ids)
        for grant in self._list_tagged_grants(provider):
            is_due = first_use_ms.get(grant.grant_id.hex(), 0) < log.until_ms
            if is_due and is_disclosed(grant, log.until_ms) and grant.grant_id not in covered:
                raise ProofMismatch("access log", f"the index omits grant {grant.grant_id.hex()}")
        for (grant_id, epoch), key in log.tag_keys.items():
            if get_subject_tag_key(self, grant_id, epoch) != key:
                raise ProofMismatch("access log", f"grant {grant_id.hex()} has a different tag key")

    def _add_access(
        self,
        provider: str,
        grant_id: bytes,
        access_id: bytes,
        fields: Sequence[str],
        evidence: Evidence,
    ) -> None:
        grant = self._grants.get(grant_id)
        if grant is None or grant.request.provider != provider:
            raise ProofMismatch(
                "access log", f"grant {grant_id.hex()} is not for data of {provider}"
            )
        time_ms, line, receipt = read_access(self._mirror.ledger.get, grant_id, access_id)
        row = self._describe(grant, line.version, line.mode, fields, evidence)
        self._accesses[access_id] = row._replace(
            time_ms=time_ms,
            application=None if receipt is None else receipt.application,
            exchange_id=None if receipt is None else receipt.exchange_id.hex(),
        )

    def _iter_exports(self) -> Iterator[Access]:
        exports = self._mirror.database.query(_EXPORTS_SQL).rows
        for grant_id, version, fields, time_ms, application, exchange_id in exports:
            if grant := self._grants.get(bytes.fromhex(grant_id)):
                row = self._describe(grant, version, "export", fields.split(","), "everybody")
                yield row._replace(
                    time_ms=time_ms, application=application, exchange_id=exchange_id
                )

    def _iter_counts(self, grant: Grant) -> Iterator[Access]:
        dataset = self._datasets[grant.request.dataset_name]
        counts = {"search": grant.searches}
        if not dataset.needs_tags:  # it has no subject field, or a gateway reports its exchanges
            counts["lookup"] = grant.exchanges - grant.searches - grant.exports
        for mode in filter(counts.get, counts):
            row = self._describe(grant, grant.version, mode, grant.request.fields, "everybody")
            amended = grant.version > 1 and "earlier terms may differ"
            yield row._replace(remark=_join(f"{counts[mode]} in total", amended, row.remark))

    def _describe(
        self, grant: Grant, version: int, mode: str, fields: Sequence[str], evidence: Evidence
    ) -> Access:
        name, grant_id = grant.request.dataset_name, grant.grant_id.hex()
        dataset = self._datasets[name]
        purpose, description, legal_basis, reference, row_filter = self._terms[grant_id, version]
        operations = () if dataset.service is None else dataset.service.operations
        remark = _join(
            any(each.effect == "write" and each.name in fields for each in operations) and "write",
            evidence == "everybody" and row_filter and f"rows where {row_filter}",
            dataset.subject_field is None and "the dataset has no subject field",
            dataset.offer.delivery == "external" and "reported by a gateway",
            not is_disclosed(grant, self._mirror.status.time_ms)
            and f"deferred: do not tell the person before {format_time(grant.disclosed_from_ms)}",
        )
        return Access(
            time_ms=None,
            consumer=grant.consumer,
            application=None,
            dataset=name,
            mode=mode,
            fields=tuple(fields),
            purpose=_join(description, purpose),
            law=_join(reference, legal_basis),
            evidence=evidence,
            remark=remark,
            exchange_id=None,
            grant_id=grant_id,
        )


def _join(*parts: str | bool | None) -> str:
    return "; ".join(str(part) for part in parts if part)
