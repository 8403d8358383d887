"""Submits a provider's receipts in batches, and opens each release once it is certified."""

import asyncio
import contextlib
from collections.abc import Iterator

import structlog

from contracts.refusals import Refusal
from ledger.codec import encode
from node.credentials.record_signer import RecordSigner
from node.exchange.batcher import TIMEOUT_S, Batcher, CertifiedItem, Outcome
from node.exchange.provider.denials import DenialRecorder
from node.exchange.provider.exchange_table import ExchangeTable, ProviderExchange
from node.exchange.provider.release_clock import ReleaseClock
from node.exchange.provider.release_gate import StopReason
from node.exchange.provider.reservations import Reservations
from node.exchange.provider.response_builder import Denied, PreparedResponse, ResponseBuilder
from node.exchange.vault import Vault
from node.peers.rpc import RpcError
from node.replica import ports
from node.runtime.node import Node, OutcomeUnknown
from node.system import tracing

DELAY_PER_EXCHANGE_S = 0.001
"""Batching delay for each additional exchange in flight."""

DELAY_S_MAX = 0.05

IDLE_DELAY_DIVISOR = 10
"""The delay shrinks to 1/n once no other exchange is being prepared.

With 64 exchanges in flight, each then takes a tenth less CPU time than without any delay.
"""

AMOUNT_REJECTIONS = ("rows-exhausted", "bytes-exhausted")
"""Rejections of a receipt that depend on the data."""

TIMED_OUT = ports.Rejected("not-certified", "the receipt was not certified in time")

NO_REFUSAL_RECEIPT = ports.Rejected("busy", "the node could not prepare a receipt")

NODE_FAILURES = (
    "busy",
    "disk-unavailable",
    "internal-error",
    "signing-unavailable",
    TIMED_OUT.code,
)
"""Rejections that are not the request's fault, and so are not recorded as denials."""

log = structlog.get_logger("concordat.exchange")


class ReceiptCertifier:
    """Gets receipts certified, and ends their reservations.

    Attributes:
        preparing: Number of exchanges whose receipts are expected soon.
    """

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        vault: Vault,
        table: ExchangeTable,
        builder: ResponseBuilder,
        reservations: Reservations,
        denials: DenialRecorder,
        clock: ReleaseClock,
    ) -> None:
        self._vault = vault
        self._table = table
        self._builder = builder
        self._reservations = reservations
        self._denials = denials
        self._clock = clock
        self._batcher = Batcher(
            "exchange.receipts",
            node=node,
            author=author,
            persist=vault.begin,
            delay_s=self._delay_s,
        )
        self.preparing = 0

    @contextlib.contextmanager
    def expect_receipt(self) -> Iterator[None]:
        """Let batches wait longer during the context, in which an exchange is being prepared."""
        self.preparing += 1
        try:
            yield
        finally:
            self.preparing -= 1

    def submit(self, exchange: ProviderExchange) -> None:
        """Queue the receipt of an exchange. `wait_for_receipt` returns the outcome."""
        prepared = exchange.prepared
        exchange.item = encode(prepared.receipt)
        if prepared.denied is not None:
            exchange.gate.stop(StopReason(prepared.denied.code, prepared.denied.detail))
        if prepared.early is not None:
            exchange.gate.submitted_ms = prepared.early.window_start_ms
            self._handle_outcome(exchange, prepared.early.certified)
        else:
            queued = self._queue(prepared, exchange.item, exchange.gate.submitted_ms)
            queued.add_done_callback(lambda done: self._handle_outcome(exchange, done.result()))

    @tracing.traced("wait for certification")
    async def certify(self, prepared: PreparedResponse) -> CertifiedItem:
        """Get a receipt of a write certified. The caller settles its reservation.

        Raises:
            Denied: The ledger refused the receipt.
            RpcError: The node failed or is stopping.
        """
        outcome = await self._queue(prepared, encode(prepared.receipt), self._clock.monotonic_ms())
        if isinstance(outcome, CertifiedItem):
            return outcome
        if isinstance(outcome, OutcomeUnknown):
            raise RpcError(TIMED_OUT.code, TIMED_OUT.detail)
        self._vault.end(prepared.receipt.exchange_id)
        error = RpcError if outcome.code in NODE_FAILURES else Denied
        raise error(outcome.code, outcome.detail)

    def _queue(
        self, prepared: PreparedResponse, item: bytes, submitted_ms: int
    ) -> asyncio.Future[Outcome]:
        vault_entry, prepared.vault_entry = prepared.vault_entry, None

        def find_timeout_rejection() -> ports.Rejected | None:
            waited_ms = self._clock.monotonic_ms() - submitted_ms
            return None if waited_ms <= 1_000 * TIMEOUT_S else TIMED_OUT

        return self._batcher.add(
            prepared.request.grant_id,
            item,
            rows=prepared.receipt.rows,
            size_bytes=prepared.receipt.size_bytes,
            terms=prepared.terms,
            vault_entry=vault_entry,
            precheck=find_timeout_rejection,
            delay_s=None if self.preparing else self._delay_s() / IDLE_DELAY_DIVISOR,
        )

    async def stop(self) -> None:
        """Submit the queued receipts and wait for the outcome."""
        await self._batcher.stop()

    def _delay_s(self) -> float:
        return min(DELAY_S_MAX, DELAY_PER_EXCHANGE_S * max(0, self._table.slots.used - 1))

    def _handle_outcome(self, exchange: ProviderExchange, outcome: Outcome) -> None:
        if self._resubmit_as_refusal(exchange, outcome):
            return
        prepared = exchange.prepared
        request = exchange.prepared.request
        is_rejected = isinstance(outcome, ports.Rejected)
        self._reservations.settle(prepared.grant, prepared.exact_amount, refund=is_rejected)
        self._reservations.end(request.grant_id, has_receipt=isinstance(outcome, CertifiedItem))
        if isinstance(outcome, CertifiedItem):
            if prepared.denied is not None:
                self._denials.record_denial(request, prepared.denied.code)
            self._table.open(exchange, outcome)
            return
        if isinstance(outcome, OutcomeUnknown):
            # The node is stopping. Recovery settles the exchange after the restart.
            outcome = TIMED_OUT
        else:
            self._vault.end(request.exchange_id)
            if outcome.code in AMOUNT_REJECTIONS and prepared.denied is None:
                outcome = NO_REFUSAL_RECEIPT  # the rejection would reveal the size of the result
            if outcome.code not in NODE_FAILURES:
                self._denials.record_denial(request, outcome.code)
        self._table.fail(exchange, RpcError(outcome.code, outcome.detail))

    def _resubmit_as_refusal(self, exchange: ProviderExchange, outcome: Outcome) -> bool:
        """Replace a receipt that was rejected for its amounts by one for the smallest amount.

        Such a rejection reveals something about the data, so it needs a receipt and tags too. It
        occurs if another node of the department has used the grant.

        Returns:
            True if a replacement was submitted.
        """
        prepared = exchange.prepared
        if not isinstance(outcome, ports.Rejected) or outcome.code not in AMOUNT_REJECTIONS:
            return False
        if prepared.denied is not None:
            return False
        refusal = Refusal(outcome.code, outcome.detail)
        try:
            exchange.prepared = self._builder.replace_with_refusal(prepared, refusal)
        except RpcError as error:
            log.error(
                "cannot prepare a receipt for a refusal", code=error.code, detail=error.detail
            )
            return False
        self._reservations.settle(prepared.grant, prepared.exact_amount, refund=True)
        self.submit(exchange)
        return True


@tracing.traced("wait for certification")
async def wait_for_receipt(exchange: ProviderExchange) -> CertifiedItem:
    """Wait until the receipt of an exchange is certified.

    After a timeout the exchange keeps its concurrency slot until the outcome is known. So an outage
    exhausts the slots and no other resource.

    Raises:
        RpcError: The receipt was rejected, or not certified within `TIMEOUT_S`.
    """
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return await asyncio.shield(exchange.certified)
    except TimeoutError:
        raise RpcError(TIMED_OUT.code, TIMED_OUT.detail) from None
