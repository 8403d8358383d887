"""Lists the accesses to one person's data, from providers' responses that the mirror verifies.

A provider only points to receipts, and states the fields about the person. Everything else comes
from the mirror, including the list of its periods. Each row states its evidence:

| evidence    | meaning                                                                       |
|-------------|-------------------------------------------------------------------------------|
| `proven`    | The provider's usage index lists the receipt under the person's verified tag. |
| `stated`    | No index covers the receipt yet, so only the provider links it to the person. |
| `everybody` | An export, or a count of searches or service calls. Each can concern anybody. |
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from audit.mirror import Mirror
from contracts.catalogue import parse_dataset
from contracts.consortium import get_key_host, is_retired
from contracts.coverage import find_uncovered, is_searched
from contracts.grants import Grant, get_subject_tag_key, parse_grant, serves_my_data
from contracts.periods import Period, get_cutoff_ms, get_provider_periods
from contracts.retention import get_due_ms, get_holds
from contracts.row_filters import format_row_filter
from contracts.usage_index import get_index, is_disclosed
from contracts.usage_index_proofs import (
    ACCESS_LOG,
    GrantProgress,
    SubjectAccesses,
    VerifiableAccessLog,
    iter_pending_receipts,
    iter_period_grants,
    iter_providers,
    read_access,
)
from contracts.vocabularies import term_title
from ledger.errors import LedgerError, ProofMismatch
from ledger.records import parse_leaf
from ledger.store_keys import find_record, prefix_end, read_leaf, state_key
from ledger.timestamps import format_time
from ledger.types import HASH_BYTES

Evidence = Literal["proven", "stated", "everybody"]

UNACKNOWLEDGED = "no acknowledgement"
"""The remark on an exchange for which the mirror has only the provider's records."""

REPEATED = "the acknowledgement may be for another receipt with the same ID"

_SYNC_REMEDY = "run `concordat audit sync` and ask again"

_TERMS_SQL = """
    SELECT grant_id, version, description, legal_reference, row_filter FROM grant_versions
"""
_EXPORTS_SQL = """
    SELECT grant_id, version, fields, line.time_ms, application, exchange_id
    FROM receipt_lines line LEFT JOIN receipts USING (record_id, grant_id)
        JOIN grant_versions USING (grant_id, version)
    WHERE mode = 'export'
"""
_OUTCOMES_SQL = """
    SELECT grant_id, exchange_id, kind, delivered_bytes, record_id FROM outcomes
    WHERE kind <> 'denial' AND exchange_id IN (SELECT unnest(string_split($ids, ',')))
"""
_REPEATED_SQL = """
    SELECT grant_id, exchange_id FROM receipts
    WHERE exchange_id IN (SELECT unnest(string_split($ids, ',')))
    GROUP BY grant_id, exchange_id HAVING count(*) > 1
"""


class Access(NamedTuple):
    """One row of the result.

    Attributes:
        time_ms: Unix time of the receipt's block, or None for a count.
        fields: The fields about the person, or the operation of a call. If the evidence is
            `everybody`, all granted ones, and for a count those of all versions.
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


class Visit(NamedTuple):
    """A provider's receipt for showing the person her own access log, through a portal."""

    time_ms: int | None
    provider: str
    portal: str
    exchange_id: str | None


@dataclass(slots=True)
class ProviderResult:
    """How far one provider's accesses are known.

    Attributes:
        proven_until_ms: The end of the latest index that a log was verified against, if any.
        expired_until_ms: Accesses before this time may have expired. 0 if none has.
        gaps: Why accesses may be missing. Empty if its part is complete.
        is_finding: Whether its response is false, or its index is disputed.
        is_retired: Whether it has left the consortium, and will never answer.
    """

    provider: str
    answered: bool
    proven_until_ms: int | None = None
    gaps: list[str] = field(default_factory=list)
    is_finding: bool = False
    expired_until_ms: int = 0
    is_retired: bool = False


def list_retained_periods(mirror: Mirror) -> dict[str, list[int]]:
    """Return the numbers of each provider's retained periods, oldest first."""
    names = iter_providers(mirror.ledger.get)
    return {name: list(get_provider_periods(mirror, name).retained) for name in names}


class SubjectAudit:
    """Collects the accesses to one person's data from the providers' responses.

    Attributes:
        uncovered: The datasets that a search for a resident number covers partly or not at all.

    Args:
        identifier: As returned by `common.subject_search.parse_searched_number`.
        dataset: For a local number, the "publisher/name" of the only dataset to search.
        now_ms: The Unix time of the responses. Periods may have expired since the mirror's sync.
    """

    def __init__(
        self, mirror: Mirror, identifier: str, *, dataset: str | None = None, now_ms: int
    ) -> None:
        self._now_ms = now_ms
        self._mirror_ms = mirror.status.time_ms
        self._view = mirror
        self._mirror = mirror
        self._identifier = identifier
        self._searched_dataset = dataset
        self._datasets = {
            f"{each.publisher}/{each.offer.name}": each
            for each in map(parse_dataset, self._scan(b"dataset/"))
            if each.is_about_people
        }
        if dataset is not None:
            self._datasets = {dataset: self._datasets[dataset]}
        self._grants = {
            grant.grant_id: grant
            for grant in map(parse_grant, self._scan(b"grant/"))
            if grant.exchanges and grant.request.dataset_name in self._datasets
        }
        self.uncovered = (
            {} if dataset else find_uncovered(self._datasets.values(), self._grants.values())
        )
        self._terms = {row[:2]: row[2:] for row in mirror.database.query(_TERMS_SQL).rows}
        self._accesses: dict[bytes, Access] = {}
        self._coverage: list[ProviderResult] = []

    def add(self, responses: Sequence[SubjectAccesses], url: str) -> None:
        """Verify one provider's responses, and add their accesses.

        Faults are recorded in its `ProviderResult`.

        Args:
            responses: One per period, and at least one.
            url: Where they came from. A node names its own department, so a finding cites the URL.
        """
        provider = responses[0].provider
        stored = get_provider_periods(self._view, provider)
        coverage = ProviderResult(provider, answered=True, expired_until_ms=stored.expired_until_ms)
        self._coverage.append(coverage)
        by_period = {response.period: response for response in responses}
        is_valid = True
        for number, period in stored.retained.items():
            try:
                gaps = self._add_period(coverage, period, by_period.get(number))
            except (LedgerError, ValueError) as error:
                gaps, is_valid = [f"its response is invalid: {error}"], False
            coverage.gaps += (f"period from {format_time(period.start_ms)}: {gap}" for gap in gaps)
        if any(number not in stored.retained for each in responses for number in each.periods):
            coverage.gaps.append(f"it has a period that the mirror lacks ({_SYNC_REMEDY})")
        if not is_valid:
            coverage.proven_until_ms, coverage.is_finding = None, True
            coverage.gaps.append(f"these responses came from {url}")

    def list_coverage(self) -> list[ProviderResult]:
        """Return the coverage of each response, and of the other providers of personal data."""
        providers = {each.publisher for each in self._datasets.values() if each.subject_field}
        retained = list_retained_periods(self._mirror)
        return self._coverage + [
            ProviderResult(
                name,
                False,
                gaps=["its accesses are missing"] if retained.get(name) else [],
                is_retired=is_retired(self._view, name),
            )
            for name in sorted(providers - {each.provider for each in self._coverage})
        ]

    def list_accesses(self) -> list[Access]:
        """Return the accesses by others and the exports, oldest first, and then the counts."""
        rows = [row for row in self._accesses.values() if not self._is_visit(row)]
        rows += self._iter_exports()
        rows.sort(key=lambda row: row.time_ms or 0)
        ids = ",".join(row.exchange_id or "" for row in rows)
        outcomes = self._mirror.database.query(_OUTCOMES_SQL, {"ids": ids}).rows
        acknowledged, voided = {}, {}
        for grant_id, exchange_id, kind, delivered_bytes, record_id in outcomes:
            if kind == "void":
                voided[grant_id, exchange_id] = "sent in part" if delivered_bytes else "not sent"
            else:
                host = self._find_signing_host(bytes.fromhex(record_id))
                acknowledged[grant_id, exchange_id] = host and f"acknowledged by the host {host}"
        for grant_id, exchange_id in self._mirror.database.query(_REPEATED_SQL, {"ids": ids}).rows:
            if (grant_id, exchange_id) in acknowledged:
                acknowledged[grant_id, exchange_id] = REPEATED
        accesses = []
        for row in rows:
            key = (row.grant_id, row.exchange_id)
            doubt = acknowledged.get(key, UNACKNOWLEDGED) if row.exchange_id else None
            accesses.append(row._replace(remark=_join(voided.get(key), row.remark, doubt)))
        counts = [row for grant in self._grants.values() for row in self._iter_counts(grant)]
        return accesses + counts

    def list_visits(self) -> list[Visit]:
        """Return the person's own visits to My data, oldest first."""
        rows = sorted(filter(self._is_visit, self._accesses.values()), key=lambda x: x.time_ms or 0)
        return [
            Visit(row.time_ms, row.dataset.partition("/")[0], row.consumer, row.exchange_id)
            for row in rows
        ]

    def _is_visit(self, row: Access) -> bool:
        return serves_my_data(self._view, self._grants[bytes.fromhex(row.grant_id)])

    def _find_signing_host(self, record_id: bytes) -> str | None:
        ledger = self._mirror.ledger.get
        location = find_record(ledger, record_id)
        assert location is not None, "the mirror's tables are derived from its ledger"
        record = parse_leaf(read_leaf(ledger, location.leaf_index))
        return get_key_host(self._view, record.header.key)

    def _scan(self, prefix: bytes) -> Iterator[bytes]:
        start = state_key(prefix)
        return (value for _, value in self._mirror.ledger.scan(start, prefix_end(start)))

    def _add_period(
        self, coverage: ProviderResult, period: Period, response: SubjectAccesses | None
    ) -> list[str]:
        """Add a period's accesses and return its gaps, or raise if the response is false."""
        provider = coverage.provider
        if response is None:
            return ["it did not answer"]
        if period.number not in response.periods:
            self._check_may_have_expired(provider, period)
            return [f"it says that the period has expired ({_SYNC_REMEDY})"]
        if response.log is None:
            gaps = self._explain_missing_log(coverage, period)
        else:
            gaps = self._add_log(coverage, period, ACCESS_LOG.decode(response.log))
        newer = 0
        for each in response.unindexed:
            grant_id, access_id = bytes.fromhex(each.grant_id), bytes.fromhex(each.access_id)
            if find_record(self._mirror.ledger.get, access_id[:HASH_BYTES]) is None:
                newer += 1
            elif access_id not in self._accesses:
                self._add_access(provider, grant_id, access_id, each.fields, "stated")
        if newer:
            gaps.append(f"accesses newer than the mirror: {newer} ({_SYNC_REMEDY})")
        if not response.is_unindexed_whole:
            gaps.append("it could not search all receipts that no index covers")
        return gaps

    def _check_may_have_expired(self, provider: str, period: Period) -> None:
        ledger, view = self._mirror.ledger.get, self._view
        for grant, used in iter_period_grants(ledger, view, provider, period.number):
            key = grant.get_tag_epoch(used.epochs[-1])
            if self._now_ms < get_due_ms(view, grant, period.number if key is None else key.period):
                raise ProofMismatch("access log", "it hides a period that cannot have expired")

    def _explain_missing_log(self, coverage: ProviderResult, period: Period) -> list[str]:
        if period.indexed_until_ms:
            return ["it supplied no usage index, so nothing is proven"]
        cutoff_ms = get_cutoff_ms(self._view, self._mirror_ms)
        if coverage.proven_until_ms is not None and not period.is_index_due(cutoff_ms):
            return []  # all its accesses are after the latest cutoff
        return [
            "the mirror has no usage index yet (by default, one is due daily), so nothing is proven"
        ]

    def _add_log(
        self, coverage: ProviderResult, period: Period, log: VerifiableAccessLog
    ) -> list[str]:
        provider, until_ms = coverage.provider, log.until_ms
        if log.period != period.number:
            raise ProofMismatch("access log", "it is that of another period")
        if period.indexed_until_ms < until_ms:
            return [f"its usage index is newer than the mirror ({_SYNC_REMEDY})"]
        if self._may_have_expired_since_sync(log):
            return [f"it left out accesses that may have expired ({_SYNC_REMEDY})"]
        index = get_index(self._view, provider, period.number, until_ms)
        is_exhaustive = log.evaluate(
            self._view, provider, [self._identifier], index, dataset=self._searched_dataset
        )
        assert index is not None, "the log was verified"
        self._check_covered_grants(provider, period, log)
        for grant_id, accesses in log.list_accesses():
            for each in accesses:
                self._add_access(provider, grant_id, each.access, each.terms.fields, "proven")
        coverage.proven_until_ms = min(until_ms, period.end_ms)
        coverage.is_finding |= bool(index.differing)
        lacks_disclosure = period.has_disclosure_between(until_ms, self._mirror_ms)
        consumers = {self._grants[x].consumer for x in log.unopened_grant_ids if x in self._grants}
        gaps = {
            "a tag key is lost, or on a node that is down": not is_exhaustive,
            f"accesses that it cannot attribute: {index.index.unopened}": index.index.unopened,
            f"they were made by {', '.join(sorted(consumers))}": consumers,
            "it did not use its newest index": until_ms < period.indexed_until_ms,
            "its index ends before the period did": until_ms < period.end_ms <= self._mirror_ms,
            "its index predates the end of a deferral": lacks_disclosure,
            "its index predates an expiry": period.has_expiry_since(until_ms),
            "no other department has confirmed its index yet": not index.confirmed,
            f"its index is disputed by {', '.join(index.differing)}": index.differing,
        }
        return [text for text, applies in gaps.items() if applies]

    def _may_have_expired_since_sync(self, log: VerifiableAccessLog) -> bool:
        """Return True if a log lacks a tag key that the mirror retains, but that is due by now."""
        proven = {(proof.grant_id, proof.epoch) for proofs in log.accesses for proof in proofs}
        for grant_id, epoch in log.tag_keys.keys() - proven:
            grant = self._grants.get(grant_id)
            if grant is None or not is_searched(grant, self._searched_dataset):
                continue
            if get_holds(self._view, grant):
                continue
            key = grant.get_tag_epoch(epoch)
            if key is not None and get_due_ms(self._view, grant, key.period) <= self._now_ms:
                return True
        return False

    def _check_covered_grants(
        self, provider: str, period: Period, log: VerifiableAccessLog
    ) -> None:
        """Raise ProofMismatch unless the index has every grant that it must, with its real keys."""
        ledger, covered = self._mirror.ledger.get, set(log.grant_ids)
        end_ms = min(log.until_ms, period.end_ms)
        for grant, used in iter_period_grants(ledger, self._view, provider, period.number):
            if grant.grant_id in covered or not is_disclosed(grant, log.until_ms):
                continue
            steps = iter_pending_receipts(
                ledger, grant, used, GrantProgress(used.first_line), end_ms
            )
            if any(reached.epochs for _, reached in steps):
                raise ProofMismatch("access log", f"the index omits grant {grant.grant_id.hex()}")
        for (grant_id, epoch), key in log.tag_keys.items():
            if get_subject_tag_key(self._view, grant_id, epoch) != key:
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
            source = self._searched_dataset or provider
            raise ProofMismatch("access log", f"grant {grant_id.hex()} is not for data of {source}")
        if not is_searched(grant, self._searched_dataset):
            raise ProofMismatch("access log", f"grant {grant_id.hex()} has no resident numbers")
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
        counts = {"search": grant.searches, "call": grant.calls}
        if not dataset.needs_tags:  # it has no subject field, or a gateway reports its exchanges
            counts["lookup"] = grant.lookups
        for mode in filter(counts.get, counts):
            row = self._describe(grant, None, mode, grant.lifetime_terms.fields, "everybody")
            amended = grant.version > 1 and "terms of all versions combined"
            yield row._replace(remark=_join(f"{counts[mode]} in total", amended, row.remark))

    def _describe(
        self,
        grant: Grant,
        version: int | None,
        mode: str,
        fields: Sequence[str],
        evidence: Evidence,
    ) -> Access:
        """Describe exchanges under one version of a grant or, with None, under all."""
        name, grant_id = grant.request.dataset_name, grant.grant_id.hex()
        dataset = self._datasets[name]
        if version is None:
            terms = grant.lifetime_terms
            description, reference = terms.description, terms.legal_reference
            row_filter = format_row_filter(terms.row_filter)
        else:
            description, reference, row_filter = self._terms[grant_id, version]
        remark = _join(
            evidence == "everybody" and row_filter and f"rows where {row_filter}",
            dataset.subject_field is None and "the dataset has no subject field",
            dataset.offer.delivery == "external" and "reported by a gateway",
            not is_disclosed(grant, self._mirror_ms)
            and f"deferred: do not tell the person before {format_time(grant.disclosed_from_ms)}",
        )
        return Access(
            time_ms=None,
            consumer=grant.consumer,
            application=None,
            dataset=name,
            mode=mode,
            fields=tuple(fields),
            purpose=_join(description, term_title(grant.request.purpose)),
            law=_join(reference, term_title(grant.request.legal_basis)),
            evidence=evidence,
            remark=remark,
            exchange_id=None,
            grant_id=grant_id,
        )


def _join(*parts: str | bool | None) -> str:
    return "; ".join(str(part) for part in parts if part)
