"""Holds back the replica's effects until the writes that they depend on are durable.

    emit ──────────────────────────────────────────────────────────────────────> runtime
    emit_when_durable ──> pending ── batch started ──> in flight ── persisted ──> runtime

A certificate is reported as soon as it is assembled, provided that its block and this node's own
signature in it are durable. The certificate itself is written with the next batch. It can be
reassembled after any crash, because every signer persists its signature before sending it. The
certificate of a voter change is reported only after that batch, because this node's later actions
depend on it.
"""

from collections import deque
from collections.abc import Iterable

import msgspec

from ledger.checkpoints import Certificate
from ledger.types import Height
from node.replication.replica.ports import Batch, Certified, Effect, Executed, Persist


class DurableProgress(msgspec.Struct, frozen=True):
    """How far the store has advanced once a batch is durable.

    Attributes:
        height: Height of the last block.
        signed_height: Height of the last block that this node signed.
        certificate: The latest certificate.
    """

    height: int
    signed_height: int
    certificate: Certificate | None


class EffectQueue:
    """Queues effects for the runtime, in order, and tracks the store's progress.

    Invariant: the certificates in `_assembled` are newer than `reported_certificate`. Each is
    stored as (certificate, must_be_durable, has_own_signature).

    Attributes:
        durable: The store's current progress.
        reported_certificate: The latest certificate reported. Its block is durable.
    """

    __slots__ = (
        "_assembled",
        "_in_flight",
        "_in_flight_progress",
        "_pending",
        "_ready",
        "durable",
        "reported_certificate",
    )

    def __init__(self, progress: DurableProgress) -> None:
        self.durable = progress
        self.reported_certificate = progress.certificate
        self._in_flight_progress = progress
        self._ready: list[Effect] = []
        self._pending: list[Effect] = []
        self._in_flight: list[Effect] = []
        self._assembled: deque[tuple[Certificate, bool, bool]] = deque()

    @property
    def has_pending(self) -> bool:
        """True if an effect is waiting for the next batch."""
        return bool(self._pending)

    @property
    def has_effects(self) -> bool:
        """True if an effect is ready or waiting for the next batch."""
        return bool(self._ready or self._pending)

    def emit(self, effect: Effect) -> None:
        """Emit an effect that depends only on durable data."""
        self._ready.append(effect)

    def emit_all(self, effects: Iterable[Effect]) -> None:
        """Emit several effects, like `emit`."""
        self._ready += effects

    def emit_when_durable(self, effect: Effect) -> None:
        """Emit an effect once the next batch is durable."""
        self._pending.append(effect)

    def report_certificate(
        self, certificate: Certificate, *, must_be_durable: bool, has_own_signature: bool = False
    ) -> None:
        """Report a newly assembled certificate.

        Args:
            must_be_durable: Report it only once the certificate itself is durable.
            has_own_signature: It contains this node's signature, which may not be durable yet.
        """
        self._assembled.append((certificate, must_be_durable, has_own_signature))
        self._emit_certified()

    def start_batch(self, batch: Batch, progress: DurableProgress) -> None:
        """Emit a batch to be written. All pending effects now wait for this batch."""
        self._in_flight, self._pending = self._pending, []
        self._in_flight_progress = progress
        self._ready.append(Persist(batch))

    def on_persisted(self) -> None:
        """Emit the effects that waited for the batch, which is now durable."""
        first = Height(self.durable.height + 1)
        self.durable = self._in_flight_progress
        if self.durable.height >= first:
            self._ready.append(Executed(first, Height(self.durable.height)))
        self._ready += self._in_flight
        self._in_flight = []
        self._emit_certified()
        stored = self.durable.certificate
        if stored is not None and (
            self.reported_certificate is None or self.reported_certificate.height < stored.height
        ):
            self.reported_certificate = stored

    def release_pending(self) -> bool:
        """Emit the pending effects when nothing is left to write. Returns True if any existed."""
        pending, self._pending = self._pending, []
        self._ready += pending
        return bool(pending)

    def drain(self) -> list[Effect]:
        """Remove and return the effects that the runtime must carry out now."""
        effects, self._ready = self._ready, []
        return effects

    def _emit_certified(self) -> None:
        latest = None
        stored_height = 0 if self.durable.certificate is None else self.durable.certificate.height
        while self._assembled:
            certificate, must_be_durable, has_own_signature = self._assembled[0]
            if certificate.height > (stored_height if must_be_durable else self.durable.height):
                break
            if has_own_signature and certificate.height > self.durable.signed_height:
                break
            latest = certificate
            self._assembled.popleft()
        if latest is not None:
            self.reported_certificate = latest
            self._ready.append(Certified(Height(latest.height)))
