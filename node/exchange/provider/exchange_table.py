"""The life cycle of a provider's exchanges after their data was read.

    CERTIFYING ── receipt certified ──> OPEN ── release ended ──> RETAINED ──> ENDED
        └─ receipt rejected ─> ENDED      └─ release ended, not repeatable ─> ENDED

An exchange occupies one of its consumer's concurrency slots until it is retained or has ended. If
it ends before all chunks were sent, its receipt is voided.

A long transfer (`spool.is_long_transfer`) outlasts its release windows and is never retained. It
stays open, and can be resumed, until its consumer closes it, its gate refuses permanently, or it
makes no progress for `RESUMABLE_S`.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

from contracts.exchanges import Void
from contracts.limits import round_up_bytes
from contracts.writes import derive_second_exchange_id
from ledger.quotas import FairEvictionIndex, FairQuota
from node.exchange.batcher import CertifiedItem
from node.exchange.provider.release_clock import ReleaseClock
from node.exchange.provider.release_gate import ReleaseGate, StopReason
from node.exchange.provider.response_builder import PreparedResponse
from node.exchange.provider.voids import VoidRecorder
from node.exchange.spool import is_long_transfer
from node.exchange.vault import Vault
from node.peers.rpc import RpcError
from node.system.rlimits import descriptors_max

RESUMABLE_S = 60.0
"""How long a long transfer stays open after its latest new chunk."""

EXPORTS_MAX = 32
"""Maximum number of exports in progress, including queued ones. One consumer may have half."""

RETAINED_MAX = 4_096
"""Maximum number of exchanges that are retained in case their release did not arrive."""

DESCRIPTOR_DIVISOR = 16
"""Retained spool files may use 1/n of the process's file descriptors."""

SPOOL_DIVISOR = 16
"""Retained results in files, and those in memory, may each use 1/n of the spool."""


class ExchangeState(Enum):
    """The states in the diagram above."""

    CERTIFYING = 1
    OPEN = 2
    RETAINED = 3
    ENDED = 4


@dataclass(slots=True, eq=False)
class ProviderExchange:
    """An exchange whose data was read.

    Attributes:
        certified: Resolves to the receipt's location on the ledger, or raises `RpcError`.
        slots: The quota in which the exchange has its concurrency slot.
        item: The encoded receipt.
        sent: Number of chunks that have passed the gate.
        timer: Ends the current state.
        settled: Whether the node has decided if the receipt must be voided.
    """

    prepared: PreparedResponse
    gate: ReleaseGate
    certified: asyncio.Future[CertifiedItem]
    slots: FairQuota[str]
    item: bytes = b""
    state: ExchangeState = ExchangeState.CERTIFYING
    sent: int = 0
    timer: asyncio.TimerHandle | None = None
    settled: bool = False

    @property
    def is_long(self) -> bool:
        """True if the release is a long transfer."""
        return is_long_transfer(self.prepared.media_type, self.prepared.result.size_bytes)

    @property
    def is_complete(self) -> bool:
        """True if all chunks were sent."""
        return self.sent == self.prepared.result.count

    @property
    def may_be_requested_again(self) -> bool:
        """True if the last chunks may have been lost, so that the consumer may resume."""
        result = self.prepared.result
        return self.is_complete and result.count > 1 and not result.is_small


class ExchangeTable:
    """A provider's current exchanges, their concurrency slots and their state transitions.

    Attributes:
        slots: Concurrency slots by consumer. The caller takes one before it prepares an exchange.
            From `add` on, the table is responsible for returning it.
        export_slots: The same for exports.
        served: Number of completed exchanges since the node started.
    """

    def __init__(
        self,
        *,
        in_flight_max: int,
        spool_bytes_max: int,
        vault: Vault,
        voids: VoidRecorder,
        clock: ReleaseClock,
    ) -> None:
        self._vault = vault
        self._voids = voids
        self._clock = clock
        self._exchanges: dict[bytes, ProviderExchange] = {}
        size_max = spool_bytes_max // SPOOL_DIVISOR
        files_max = min(RETAINED_MAX, descriptors_max() // DESCRIPTOR_DIVISOR)
        self._in_memory: FairEvictionIndex[bytes, str] = FairEvictionIndex(
            count_max=RETAINED_MAX, size_max=size_max
        )
        self._in_files: FairEvictionIndex[bytes, str] = FairEvictionIndex(
            count_max=files_max, size_max=size_max
        )
        self.slots: FairQuota[str] = FairQuota(in_flight_max)
        self.export_slots: FairQuota[str] = FairQuota(EXPORTS_MAX)
        self.served = 0

    def get(self, exchange_id: bytes) -> ProviderExchange | None:
        """Return an exchange, or None if it is unknown or has ended."""
        return self._exchanges.get(exchange_id)

    def add(self, prepared: PreparedResponse, slots: FairQuota[str]) -> ProviderExchange:
        """Add an exchange whose receipt is about to be submitted, and start its release window."""
        start_ms = self._clock.monotonic_ms()
        gate = ReleaseGate(prepared.request.grant_id, start_ms, consents=prepared.consents)
        certified = asyncio.get_running_loop().create_future()
        exchange = ProviderExchange(prepared, gate, certified, slots)
        self._exchanges[prepared.request.exchange_id] = exchange
        return exchange

    def open(self, exchange: ProviderExchange, receipt: CertifiedItem) -> None:
        """Allow the release for the rest of its window, now that the receipt is certified."""
        exchange.gate.height = receipt.location.height
        exchange.prepared.subjects = None
        exchange.certified.set_result(receipt)
        exchange.state = ExchangeState.OPEN
        if exchange.gate.stopped is not None:
            self._end(exchange)
        elif exchange.is_long:
            _set_timer(exchange, RESUMABLE_S, self._end)
        else:
            _set_timer(exchange, self._clock.remaining_s(exchange.gate), self.close)

    def advance(self, exchange: ProviderExchange, sent: int) -> None:
        """Record that the first `sent` chunks have passed the gate."""
        if sent > exchange.sent:
            exchange.sent = sent
            if exchange.is_long:
                _set_timer(exchange, RESUMABLE_S, self._end)

    def fail(self, exchange: ProviderExchange, error: RpcError) -> None:
        """End an exchange that got no receipt. Its consumer receives `error`."""
        exchange.certified.set_exception(error)
        exchange.certified.exception()  # mark it as retrieved; nobody may be waiting
        exchange.settled = True
        self._end(exchange)

    def close(self, exchange: ProviderExchange) -> None:
        """Free the consumer's slot after the release has completed, stopped or timed out.

        An exchange that may be requested again is retained while there is capacity: until its
        window expires.
        """
        if exchange.state not in (ExchangeState.OPEN, ExchangeState.RETAINED):
            return
        if exchange.is_long and exchange.gate.stopped is None:
            if not exchange.settled:  # it stays open, because the last chunks may not arrive
                self._settle(exchange)
        elif exchange.is_long or not exchange.may_be_requested_again:
            self._end(exchange)
        elif exchange.state is ExchangeState.OPEN:
            self._retain(exchange)

    def stop(self, exchange: ProviderExchange, reason: StopReason) -> None:
        """Stop a release. An exchange without a receipt ends once its outcome is known."""
        exchange.gate.stop(reason)
        if exchange.state is not ExchangeState.CERTIFYING:
            self._end(exchange)

    def stop_all(self, reason: StopReason) -> None:
        """Stop all releases."""
        for exchange in list(self._exchanges.values()):
            self.stop(exchange, reason)

    def _retain(self, exchange: ProviderExchange) -> None:
        prepared = exchange.prepared
        request = exchange.prepared.request
        exchange.state = ExchangeState.RETAINED
        exchange.slots.release(request.consumer)
        if exchange.is_complete:
            self._settle(exchange)
        retain_s = self._clock.remaining_s(exchange.gate)
        _set_timer(exchange, retain_s, self._end)
        retained = self._in_memory if prepared.result.is_small else self._in_files
        for evicted in retained.add(request.exchange_id, request.consumer, prepared.retained_bytes):
            self._end(self._exchanges[evicted])

    def _end(self, exchange: ProviderExchange) -> None:
        if exchange.state is ExchangeState.ENDED:
            return
        request = exchange.prepared.request
        if exchange.state is not ExchangeState.RETAINED:
            exchange.slots.release(request.consumer)
        exchange.state = ExchangeState.ENDED
        if exchange.timer is not None:
            exchange.timer.cancel()
        exchange.gate.stop(
            StopReason("release-window-expired", "the exchange expired; send a new request")
        )
        if not exchange.settled:
            self._settle(exchange)
        self._in_memory.remove(request.exchange_id)
        self._in_files.remove(request.exchange_id)
        del self._exchanges[request.exchange_id]
        exchange.prepared.result.discard()

    def _settle(self, exchange: ProviderExchange) -> None:
        """Count the exchange as served if it is complete. Otherwise void its receipt."""
        exchange.settled = True
        request = exchange.prepared.request
        gate = exchange.gate
        records = _list_receipts(exchange)
        if exchange.is_complete:
            self.served += 1
            for exchange_id in records:
                self._vault.end(exchange_id)
            return
        assert gate.stopped is not None, "the exchange has ended"
        delivered_bytes = round_up_bytes(gate.delivered_bytes) if gate.delivered_bytes else 0
        for exchange_id, record_id in records.items():
            void = Void(exchange_id, record_id, delivered_bytes, gate.stopped.code[:200])
            self._voids.record(request.grant_id, void)


def _list_receipts(exchange: ProviderExchange) -> dict[bytes, bytes]:
    """Return the record id of each receipt by its exchange id. Only a write can have two."""
    exchange_id = exchange.prepared.request.exchange_id
    early = exchange.prepared.early
    records = {exchange_id: exchange.certified.result().record.record_id}
    if early is not None and early.second_record is not None:
        records[derive_second_exchange_id(exchange_id)] = early.second_record
    return records


def _set_timer(
    exchange: ProviderExchange, delay_s: float, transition: Callable[[ProviderExchange], None]
) -> None:
    if exchange.timer is not None:
        exchange.timer.cancel()
    exchange.timer = asyncio.get_running_loop().call_later(max(0.0, delay_s), transition, exchange)
