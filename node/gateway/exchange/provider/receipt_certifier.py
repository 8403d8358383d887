"""Charges a provider's responses to their grants, and gets their receipts certified in batches."""

from collections.abc import Awaitable, Callable, Sequence

from contracts.consortium import get_record_key
from contracts.request_signatures import RequestSignature, is_revoked_before
from ledger.codec import encode_for_peer
from node.gateway.exchange.batcher import TIMEOUT_S, Batcher, CertifiedItem, Outcome
from node.gateway.exchange.provider.exchange_table import ProviderExchange
from node.gateway.exchange.provider.readiness import Readiness
from node.gateway.exchange.provider.release_clock import ReleaseClock
from node.gateway.exchange.provider.release_gate import ReleaseGate
from node.gateway.exchange.provider.reservations import Reservations
from node.gateway.exchange.provider.response_builder import PreparedResponse, ResponseBuilder
from node.gateway.exchange.sealed_copies.depositor import CopyDepositor
from node.gateway.exchange.sealed_copies.protocol import RULES_MIN
from node.gateway.exchange.sealed_copies.sealer import TaggedReceipt
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.journals import PendingEntry
from node.replication.credentials.record_signer import RecordSigner
from node.replication.peers.rpc import RpcError
from node.replication.replica import ports
from node.replication.runtime.node import Node
from node.system import tracing

DELAY_PER_RECEIPT_S = 0.001
"""Batching delay for each additional receipt in the previous batch.

It does not depend on the reads in progress, so a slow source delays no other source's receipts.
"""

DELAY_S_MAX = 0.05

IDLE_DELAY_DIVISOR = 10
"""A batch is submitted early once no receipt has arrived for 1/n of the delay."""

AMOUNT_REJECTIONS = ("rows-exhausted", "bytes-exhausted")
"""Rejections of a receipt that depend on the data."""

TIMED_OUT = ports.Rejected("not-certified", "the receipt was not certified in time")


class ReceiptCertifier:
    """Turns prepared responses into exchanges that may be released."""

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        vault: Vault,
        depositor: CopyDepositor,
        builder: ResponseBuilder,
        reservations: Reservations,
        readiness: Readiness,
        clock: ReleaseClock,
    ) -> None:
        self._node = node
        self._vault = vault
        self._depositor = depositor
        self._builder = builder
        self._reservations = reservations
        self._readiness = readiness
        self._clock = clock
        self._delay_s = 0.0
        self._batcher = Batcher(
            "exchange.receipts",
            node=node,
            author=author,
            persist=self._persist,
            delay_s=lambda: self._delay_s,
        )

    async def certify(
        self, prepared: PreparedResponse, signature: RequestSignature, on_stall: Callable[[], None]
    ) -> ProviderExchange:
        """Charge a response's amounts and certify its receipt, however long that takes.

        A response that exceeds a limit is replaced by a refusal, whose gate is stopped. That
        reveals something about the data, so it needs a receipt and tags too.

        Args:
            signature: The consumer's, which is stored before the receipt is submitted.
            on_stall: Called if the consumer should stop waiting (`Readiness.wait_for_ledger`).

        Raises:
            RpcError: There is no receipt, or the node stopped before it knew.
        """
        grant = prepared.grant
        start_ms = self._clock.monotonic_ms()
        try:
            outcome = await self._charge_and_submit(prepared, signature, on_stall)
            if isinstance(outcome, ports.Rejected) and outcome.code in AMOUNT_REJECTIONS:
                excess = prepared.denied or RpcError(outcome.code, outcome.detail)
                prepared = self._builder.replace_with_refusal(prepared, excess)
                outcome = await self._charge_and_submit(prepared, signature, on_stall)
            receipt = self._require_certified(prepared, outcome)
            await self._deposit_copy(prepared, receipt.record.record_id)
        except BaseException:
            prepared.result.discard()
            raise
        gate = ReleaseGate(
            grant_id=grant.grant_id,
            submitted_ms=start_ms,
            height=receipt.location.height,
            stopped=self._find_key_error(signature, receipt.location.height) or prepared.denied,
            consents=prepared.consents,
        )
        return ProviderExchange(prepared, gate, receipt.record.record_id)

    async def _deposit_copy(self, prepared: PreparedResponse, record_id: bytes) -> None:
        """Have the tags leave this disk before the exchange has any effect."""
        if prepared.subjects is None or prepared.tags is None:
            return
        tagged = TaggedReceipt(record_id, prepared.terms.version, prepared.receipt, prepared.tags)
        has_header = prepared.rules >= RULES_MIN and prepared.denied is None
        is_read = prepared.terms.mode != "write"  # a write is sent before its header
        period = prepared.subjects.key.period if has_header and is_read else None
        prepared.copy = await self._depositor.deposit(prepared.grant, [tagged], period=period)

    def _find_key_error(self, signature: RequestSignature, height: int) -> RpcError | None:
        """Keep a consumer from revoking its key during a read, and then denying the request."""
        key = get_record_key(self._node.executed_view(), signature.key)
        assert key is not None, "the request was authenticated"
        if is_revoked_before(key, height):
            return RpcError("bad-signature", "the key that signed the request was revoked")
        return None

    async def _charge_and_submit(
        self, prepared: PreparedResponse, signature: RequestSignature, on_stall: Callable[[], None]
    ) -> Outcome:
        grant, amount = prepared.grant, prepared.exact_amount
        if (refusal := await self._reservations.charge(grant, amount)) is not None:
            return ports.Rejected(refusal.code, refusal.detail)
        is_certified = False
        try:
            outcome = await self._submit(prepared, signature, on_stall)
            is_certified = isinstance(outcome, CertifiedItem)
            return outcome
        finally:
            self._reservations.settle(grant, amount, prepared.receipt, is_certified=is_certified)

    @tracing.traced("wait for certification")
    async def _submit(
        self, prepared: PreparedResponse, signature: RequestSignature, on_stall: Callable[[], None]
    ) -> Outcome:
        """Submit a receipt without charging for it, and wait for the outcome like `certify`."""
        expiry_ms = self._clock.monotonic_ms() + 1_000 * TIMEOUT_S
        queued = self._batcher.add(
            prepared.request.grant_id,
            encode_for_peer(prepared.receipt, prepared.rules),
            rows=prepared.receipt.rows,
            size_bytes=prepared.receipt.size_bytes,
            terms=prepared.terms,
            vault_entry=prepared.take_vault_entry(signature),
            precheck=lambda: None if self._clock.monotonic_ms() <= expiry_ms else TIMED_OUT,
            delay_s=self._delay_s / IDLE_DELAY_DIVISOR,
        )
        if not await self._readiness.wait_for_ledger(queued):
            on_stall()
        return await queued

    def _require_certified(self, prepared: PreparedResponse, outcome: Outcome) -> CertifiedItem:
        """Return a certified receipt, or raise the `RpcError` that explains why there is none."""
        if isinstance(outcome, CertifiedItem):
            return outcome
        if not isinstance(outcome, ports.Rejected):  # the node is stopping; recovery settles it
            self._vault.subjects.confirm(prepared.receipt.exchange_id)
            raise RpcError(TIMED_OUT.code, TIMED_OUT.detail)
        self._vault.exchange_journal.end(prepared.receipt.exchange_id)
        raise RpcError(outcome.code, outcome.detail)

    async def stop(self) -> None:
        """Submit the queued receipts and wait for the outcome."""
        await self._batcher.stop()

    def _persist(self, entries: Sequence[PendingEntry]) -> Awaitable[None]:
        self._delay_s = min(DELAY_S_MAX, DELAY_PER_RECEIPT_S * max(0, len(entries) - 1))
        return self._vault.exchange_journal.begin(entries)
