"""Authorizes an exchange that a department's own gateway is about to serve."""

import asyncio
import secrets

from common.error_codes import is_failure
from common.identifiers import describe_format, describe_service_format
from contracts.exchanges import Receipt
from contracts.external_exchanges import Report, external_exchange_id
from contracts.grants import Grant, find_grant_refusal
from contracts.limits import Counts
from contracts.resident_number import get_patterns
from ledger.codec import encode_for_peer
from node.gateway.exchange.batcher import TIMEOUT_S, Batcher, CertifiedItem, Outcome
from node.gateway.exchange.errors import ExchangeRefused, raise_if_refused
from node.gateway.exchange.external_receipts import PreparedReceipt, ReceiptPreparer, resolve_access
from node.gateway.exchange.provider.denials import DenialRecorder
from node.gateway.exchange.provider.receipt_certifier import TIMED_OUT
from node.gateway.exchange.provider.release_gate import REVOCATION_PENDING, PendingRevocations
from node.gateway.exchange.provider.reservations import Reservations
from node.gateway.exchange.vault import Vault
from node.replication.credentials.record_signer import RecordSigner
from node.replication.peers.rpc import RpcError
from node.replication.replica import ports
from node.replication.runtime.node import Node


class ExternalAuthorizer:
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
        reservations: Reservations,
        revocations: PendingRevocations,
        denials: DenialRecorder,
    ) -> None:
        self._node = node
        self._department = author.department
        self._vault = vault
        self._preparer = preparer
        self._revocations = revocations
        self._denials = denials
        self._reservations = reservations
        self._batcher = Batcher(
            "exchange.receipts", node=node, author=author, persist=vault.exchange_journal.begin
        )

    async def check(self, grant: Grant, exchange: Report) -> tuple[bytes, bytes]:
        """Authorize an exchange under a grant with external delivery, and certify its receipt.

        Each call is a new exchange whatever its message id, so a permission cannot be replayed.

        Returns:
            The exchange id, and the id of the record that contains the receipt.

        Raises:
            ExchangeRefused: The exchange must not take place. A refusal is recorded as a denial.
            Unavailable: The vault cannot be accessed.
        """
        exchange_id = external_exchange_id(grant.grant_id, secrets.token_hex(32))
        await self._vault.ready()
        try:
            prepared, submitted = await self._submit(grant.grant_id, exchange, exchange_id)
            await asyncio.wait([submitted], timeout=TIMEOUT_S)
            outcome = submitted.result() if submitted.done() else TIMED_OUT
            if isinstance(outcome, CertifiedItem):
                await self._preparer.deposit_copies(outcome.record.record_id, [prepared])
                return exchange_id, outcome.record.record_id
            rejection = outcome if isinstance(outcome, ports.Rejected) else TIMED_OUT
            raise ExchangeRefused(rejection.code, rejection.detail)
        except ExchangeRefused as error:
            if not is_failure(error.code) and grant.request.provider == self._department:
                request = self._preparer.build_request(
                    grant, exchange, exchange_id, exchange.fields
                )
                self._denials.record(request, error.code)
            raise

    async def stop(self) -> None:
        """Submit the queued receipts and wait for the outcome."""
        await self._batcher.stop()

    async def _submit(
        self, grant_id: bytes, exchange: Report, exchange_id: bytes
    ) -> tuple[PreparedReceipt, asyncio.Future[Outcome]]:
        """Authorize an exchange, reserve it against the grant's limits, and queue its receipt."""
        grant, dataset = self._preparer.get_usable_grant(grant_id)
        limits = grant.request.limits
        now_ms = self._node.ledger_clock.now_ms()
        self._check_terms(grant, exchange, time_ms=now_ms)
        view = self._node.executed_view()
        access = resolve_access(view, grant, dataset, exchange, exchange_id)
        if access.has_unreadable_number:
            remedy = describe_format(get_patterns(view))
            if dataset.service is not None:
                remedy = describe_service_format(get_patterns(view), dataset.service.spelling)
            raise ExchangeRefused("invalid-report", f"a subject is no resident number; {remedy}")
        amount = Counts(0, exchange.rows, exchange.size_bytes)
        try:
            raise_if_refused(await self._reservations.begin(grant, time_ms=now_ms))
        except RpcError as error:
            raise ExchangeRefused(error.code, error.detail) from None
        try:
            raise_if_refused(await self._reservations.charge(grant, amount))
        except BaseException:
            self._reservations.end(grant_id, has_receipt=False)
            raise
        try:
            [prepared] = await self._preparer.prepare(
                grant, dataset, [access], subjects_max=limits.subjects_max
            )
        except BaseException:
            self._end_reservation(grant, amount, None)
            raise
        submitted = self._batcher.add(
            grant_id,
            encode_for_peer(prepared.receipt, self._node.rules),
            rows=prepared.receipt.rows,
            size_bytes=prepared.receipt.size_bytes,
            terms=prepared.terms,
            vault_entry=prepared.vault_entry,
        )
        submitted.add_done_callback(
            lambda done: self._end_reservation(
                grant,
                amount,
                prepared.receipt if isinstance(done.result(), CertifiedItem) else None,
            )
        )
        return prepared, submitted

    def _check_terms(self, grant: Grant, exchange: Report, *, time_ms: int) -> None:
        """Apply the rules that only an exchange which has yet to take place must pass."""
        limits = grant.request.limits
        if self._revocations.is_pending(grant.grant_id):
            raise ExchangeRefused(REVOCATION_PENDING.code, REVOCATION_PENDING.detail)
        if exchange.application is None and grant.request.applications:
            raise ExchangeRefused("application-not-granted", "state the consumer's application")
        if (limits.rows_max and not exchange.rows) or (
            limits.size_bytes_max and not exchange.size_bytes
        ):
            raise ExchangeRefused(
                "not-enforceable", "the grant limits an amount that is not stated"
            )
        raise_if_refused(find_grant_refusal(self._node.executed_view(), grant, time_ms=time_ms))

    def _end_reservation(self, grant: Grant, amount: Counts, certified: Receipt | None) -> None:
        self._reservations.settle(grant, amount, certified, is_certified=certified is not None)
        self._reservations.end(grant.grant_id, has_receipt=certified is not None)
