"""Turns a gateway's reports (`contracts.reports`) into receipts with openings and subject tags.

| the gateway reports | entry point                | limits that are enforced                      |
|---------------------|----------------------------|-----------------------------------------------|
| afterwards          | `ReceiptPreparer`, through | only the contract's, because a refusal would  |
|                     | `bulk.ReportImporter`      | hide the exchange from its data subjects      |
| beforehand          | `ReportChecker`            | also hours, rate, exact quotas, persons       |
"""

import asyncio
import hmac
import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from contracts.access_modes import accessed_fields, check_mode
from contracts.catalogue import AccessMode, Dataset, Query, get_dataset
from contracts.exchanges import (
    ExchangeRequest,
    Receipt,
    Role,
    TagGroup,
    commitment,
    group_tags,
    request_commitment,
    subjects_root,
)
from contracts.grants import Grant, check_grant_usable, check_grant_valid, get_grant
from contracts.limits import Counts, round_up_bytes, round_up_count
from contracts.refusals import Refusal
from contracts.reports import (
    Report,
    classify_report,
    encode_report,
    list_subjects,
    reported_exchange_id,
)
from contracts.retention import period_of
from contracts.services import expand_fields
from ledger.codec import encode
from node.credentials.record_signer import RecordSigner
from node.exchange.batcher import TIMEOUT_S, Batcher, CertifiedItem, Outcome, ReceiptTerms
from node.exchange.errors import ExchangeRefused
from node.exchange.provider.denials import DenialRecorder
from node.exchange.provider.receipt_certifier import NODE_FAILURES, TIMED_OUT
from node.exchange.provider.release_gate import REVOCATION_PENDING, PendingRevocations
from node.exchange.provider.reservations import Reservations
from node.exchange.provider.response_builder import NO_SUBJECTS
from node.exchange.subject_tags import TagKeys
from node.exchange.vault import PendingEntry, ProviderEntry, SubjectLimitExceeded, TagKey, Vault
from node.peers.rpc import RpcError
from node.replica import ports
from node.runtime.node import Node


@dataclass(frozen=True, slots=True)
class ReportedAccess:
    """A report that is within the terms of its grant.

    Attributes:
        subjects: The accessed fields about each data subject, by normalized identifier.
    """

    report: Report
    exchange_id: bytes
    fields: tuple[str, ...]
    mode: AccessMode
    subjects: Mapping[str, frozenset[str]]


@dataclass(frozen=True, slots=True)
class PreparedReceipt:
    """A receipt, and the openings that must be on disk before it is submitted."""

    receipt: Receipt
    terms: ReceiptTerms
    vault_entry: PendingEntry


def resolve_report(
    grant: Grant, dataset: Dataset, report: Report, exchange_id: bytes
) -> ReportedAccess:
    """Check a report's fields, mode and application against a grant, and identify its subjects.

    Raises:
        ExchangeRefused: The grant does not cover the report, or it does not fit the dataset.
    """
    terms, mode = grant.request, classify_report(dataset, report)
    fields = tuple(sorted(set(report.fields))) or terms.fields
    if report.fields and dataset.service is not None:
        fields = expand_fields(dataset.service, fields)
    if extra := sorted(set(fields) - set(terms.fields)):
        raise ExchangeRefused("field-not-granted", ", ".join(extra))
    if report.application not in (None, *terms.applications):
        raise ExchangeRefused(
            "application-not-granted", f"the grant does not name {report.application}"
        )
    subject_fields = {dataset.subject_field, *dict(dataset.about).values()} - {None}
    accessed = accessed_fields(dataset, terms, fields, Query())
    subjects: dict[str, frozenset[str]] = {}
    for field, identifier in list_subjects(dataset, report):
        if field is None or field not in subject_fields:
            raise ExchangeRefused(
                "invalid-report", "subjects: the dataset has no such subject field"
            )
        if not identifier.strip():
            raise ExchangeRefused("invalid-report", "subjects: an identifier is blank")
        about = accessed.get(field, frozenset([field]))
        subjects[identifier] = about | subjects.get(identifier, about)
    if mode == "lookup" and subject_fields and not subjects:
        raise ExchangeRefused("invalid-report", "a lookup must list its subjects")
    if mode == "export" and subjects:
        raise ExchangeRefused(
            "invalid-report", "an export covers everybody, so it lists no subjects"
        )
    _raise_refusal(check_mode(terms, mode))
    return ReportedAccess(report, exchange_id, fields, mode, subjects)


class ReceiptPreparer:
    """Prepares the receipts of one provider's reported exchanges."""

    def __init__(self, *, node: Node, department: str, vault: Vault, tag_keys: TagKeys) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._tag_keys = tag_keys

    def get_usable_grant(self, grant_id: bytes) -> tuple[Grant, Dataset]:
        """Return a grant that this department provides and its dataset, or raise ExchangeRefused.

        The caller has checked that the dataset has external delivery.
        """
        view = self._node.executed_view()
        grant = get_grant(view, grant_id)
        assert grant is not None, "the caller has found the grant"
        if grant.request.provider != self._department:
            raise ExchangeRefused("not-the-provider", f"{grant.request.provider} provides the data")
        _raise_refusal(check_grant_usable(view, grant, time_ms=self._node.ledger_clock.now_ms()))
        dataset = get_dataset(view, self._department, grant.request.dataset)
        assert dataset is not None, "the dataset of a usable grant exists"
        return grant, dataset

    async def prepare(
        self,
        grant: Grant,
        dataset: Dataset,
        accesses: Sequence[ReportedAccess],
        *,
        subjects_max: int = 0,
    ) -> list[PreparedReceipt]:
        """Tag the data subjects of exchanges under one grant, and build one receipt for each.

        Args:
            subjects_max: The limit on persons to enforce, or 0 to count them only.

        Raises:
            ExchangeRefused: The tag key is unavailable, or the limit would be exceeded.
            Unavailable: The vault cannot be accessed.
        """
        try:
            key = await self._tag_keys.get_or_create(grant) if dataset.subject_field else None
            return await asyncio.to_thread(self._prepare_all, grant, key, accesses, subjects_max)
        except RpcError as error:
            raise ExchangeRefused(error.code, error.detail) from None
        except SubjectLimitExceeded as error:
            raise ExchangeRefused("subjects-exhausted", str(error)) from None

    def _prepare_all(
        self,
        grant: Grant,
        key: TagKey | None,
        accesses: Sequence[ReportedAccess],
        subjects_max: int,
    ) -> list[PreparedReceipt]:
        if key is None:
            epoch = grant.subjects_epoch
            period = period_of(self._node.view(), self._node.ledger_clock.now_ms())
            return [self._prepare_one(grant, each, epoch, period, None) for each in accesses]
        identifiers = sorted({name for access in accesses for name in access.subjects})
        tagged = self._vault.tag_subjects(key, identifiers, proofs=True, subjects_max=subjects_max)
        tags = {name: each.tag for name, each in zip(identifiers, tagged, strict=True)}
        return [self._prepare_one(grant, each, key.epoch, key.period, tags) for each in accesses]

    def _prepare_one(
        self,
        grant: Grant,
        access: ReportedAccess,
        epoch: int,
        period: int,
        tags: Mapping[str, bytes] | None,
    ) -> PreparedReceipt:
        """Build a receipt. `tags` is None if the dataset has no subject field."""
        ledger_id, report = self._node.ledger_id, access.report
        request = self.build_request(grant, report, access.exchange_id, access.fields)
        blinding, subjects_blinding = secrets.token_bytes(32), secrets.token_bytes(32)
        groups: tuple[TagGroup, ...] = ()
        count, root = 0, NO_SUBJECTS
        if tags is not None:
            groups = group_tags({tags[name]: fields for name, fields in access.subjects.items()})
            count = round_up_count(len(access.subjects))
            root = subjects_root(ledger_id, subjects_blinding, groups, count=count)
        response = bytes.fromhex(report.response_sha256 or "")
        receipt = Receipt(
            exchange_id=access.exchange_id,
            request=request_commitment(ledger_id, request),
            response=commitment(ledger_id, role="response", blinding=blinding, content=response),
            case=request.case,
            rows=report.rows and round_up_count(report.rows),
            size_bytes=report.size_bytes and round_up_bytes(report.size_bytes),
            subjects=count,
            subjects_root=root,
            actor=request.actor,
            application=report.application,
        )
        entry = ProviderEntry(
            grant_id=grant.grant_id,
            request_blinding=request.request_blinding,
            response_blinding=blinding,
            query=request.query,
            fields=access.fields,
            subjects=groups,
            subjects_blinding=subjects_blinding,
            subjects_epoch=epoch,
            application=report.application,
        )
        terms = ReceiptTerms(
            grant.version, grant.request.purpose, grant.request.legal_basis, epoch, access.mode
        )
        pending = PendingEntry(access.exchange_id, None, entry, period, request.created_ms)
        return PreparedReceipt(receipt, terms, pending)

    def build_request(
        self, grant: Grant, report: Report, exchange_id: bytes, fields: Iterable[str]
    ) -> ExchangeRequest:
        """Express a report as the request that a consumer's node would have sent.

        The report contains case and official, so their blindings derive from the request's.
        """
        ledger_id, blinding = self._node.ledger_id, secrets.token_bytes(32)

        def commit(role: Role, content: str) -> bytes:
            derived = hmac.digest(blinding, role.encode(), "sha256")
            return commitment(ledger_id, role=role, blinding=derived, content=content.encode())

        return ExchangeRequest(
            version=1,
            ledger_id=ledger_id,
            grant_id=grant.grant_id,
            exchange_id=exchange_id,
            consumer=grant.consumer,
            actor=commit("actor", report.official or ""),
            grant_version=grant.version,
            purpose=grant.request.purpose,
            fields=tuple(fields),
            query=encode_report(report),
            request_blinding=blinding,
            case=commit("case", report.case),
            created_ms=self._node.clock.now_ms(),
            application=report.application,
        )


class ReportChecker:
    """Enforces grants for a gateway that asks before each exchange.

    An exchange is allowed only once its receipt is certified. The contract refuses a receipt that
    is ordered after a revocation, so a revocation takes effect with the next request.
    """

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        vault: Vault,
        preparer: ReceiptPreparer,
        revocations: PendingRevocations,
        denials: DenialRecorder,
    ) -> None:
        self._node = node
        self._department = author.department
        self._vault = vault
        self._preparer = preparer
        self._revocations = revocations
        self._denials = denials
        self._reservations = Reservations(vault)
        self._batcher = Batcher("exchange.receipts", node=node, author=author, persist=vault.begin)

    async def check(self, grant: Grant, report: Report) -> tuple[bytes, bytes]:
        """Authorize an exchange under a grant with external delivery, and certify its receipt.

        Each call is a new exchange whatever the report's id, so a permission cannot be replayed.

        Returns:
            The exchange id, and the id of the record that contains the receipt.

        Raises:
            ExchangeRefused: The exchange must not take place. A refusal is recorded as a denial.
            Unavailable: The vault cannot be accessed.
        """
        exchange_id = reported_exchange_id(grant.grant_id, secrets.token_hex(32))
        await self._vault.ready()
        try:
            submitted = await self._submit(grant.grant_id, report, exchange_id)
            await asyncio.wait([submitted], timeout=TIMEOUT_S)
            outcome = submitted.result() if submitted.done() else TIMED_OUT
            if isinstance(outcome, CertifiedItem):
                return exchange_id, outcome.record.record_id
            rejection = outcome if isinstance(outcome, ports.Rejected) else TIMED_OUT
            raise ExchangeRefused(rejection.code, rejection.detail)
        except ExchangeRefused as error:
            if error.code not in NODE_FAILURES and grant.request.provider == self._department:
                request = self._preparer.build_request(grant, report, exchange_id, report.fields)
                self._denials.record_denial(request, error.code)
            raise

    async def stop(self) -> None:
        """Submit the queued receipts and wait for the outcome."""
        await self._batcher.stop()

    async def _submit(
        self, grant_id: bytes, report: Report, exchange_id: bytes
    ) -> asyncio.Future[Outcome]:
        """Authorize an exchange, reserve it against the grant's limits, and queue its receipt."""
        grant, dataset = self._preparer.get_usable_grant(grant_id)
        limits, now_ms = grant.request.limits, self._node.ledger_clock.now_ms()
        self._check_terms(grant, report, time_ms=now_ms)
        access = resolve_report(grant, dataset, report, exchange_id)
        amount, charged = Counts(0, report.rows, report.size_bytes), Counts()
        _raise_refusal(self._reservations.begin(grant, time_ms=now_ms))
        try:
            _raise_refusal(self._reservations.charge(grant, amount))
            charged = amount
            [prepared] = await self._preparer.prepare(
                grant, dataset, [access], subjects_max=limits.subjects_max
            )
        except BaseException:
            self._end_reservation(grant, charged, has_receipt=False)
            raise
        submitted = self._batcher.add(
            grant_id,
            encode(prepared.receipt),
            rows=prepared.receipt.rows,
            size_bytes=prepared.receipt.size_bytes,
            terms=prepared.terms,
            vault_entry=prepared.vault_entry,
        )
        submitted.add_done_callback(
            lambda done: self._end_reservation(
                grant, amount, has_receipt=not isinstance(done.result(), ports.Rejected)
            )
        )
        return submitted

    def _check_terms(self, grant: Grant, report: Report, *, time_ms: int) -> None:
        """Apply the rules that only an exchange which has yet to take place must pass."""
        limits = grant.request.limits
        if self._revocations.is_pending(grant.grant_id):
            raise ExchangeRefused(REVOCATION_PENDING.code, REVOCATION_PENDING.detail)
        if report.application is None and grant.request.applications:
            raise ExchangeRefused("application-not-granted", "state the consumer's application")
        if (limits.rows_max and not report.rows) or (
            limits.size_bytes_max and not report.size_bytes
        ):
            raise ExchangeRefused(
                "not-enforceable", "the grant limits an amount that is not stated"
            )
        _raise_refusal(check_grant_valid(self._node.executed_view(), grant, time_ms=time_ms))

    def _end_reservation(self, grant: Grant, amount: Counts, *, has_receipt: bool) -> None:
        self._reservations.settle(grant, amount, refund=not has_receipt)
        self._reservations.end(grant.grant_id, has_receipt=has_receipt)


def _raise_refusal(refusal: Refusal | None) -> None:
    if refusal is not None:
        raise ExchangeRefused(refusal.code, refusal.detail)
