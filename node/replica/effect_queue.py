"""Holds back effects until the writes that they depend on are durable."""

from collections import deque
from collections.abc import Iterable

import msgspec

from ledger.checkpoints import Certificate
from ledger.types import Height
from node.replica.ports import Batch, Certified, Effect, Executed, Persist


class DurableProgress(msgspec.Struct, frozen=True):
    """The progress that a batch brings to the store.

    height: the last block. signed_height: the last one that this node signed. certificate: the
    newest.
    """

    height: int
    signed_height: int
    certificate: Certificate | None


class EffectQueue:
    """Effects for the shell, and the store's progress.

    durable: progress of the store. shown: the newest reported certificate; its block is durable.
    Invariant: certificates in `_assembled` are newer than `shown`. Each has two flags: does it wait
    until it is durable, and has this node signed it?
    """

    __slots__ = (
        "_assembled",
        "_effects",
        "_flying",
        "_flying_to",
        "_gathering",
        "durable",
        "shown",
    )

    def __init__(self, reached: DurableProgress) -> None:
        self.durable = reached
        self.shown = reached.certificate
        self._flying_to = reached
        self._effects: list[Effect] = []
        self._gathering: list[Effect] = []
        self._flying: list[Effect] = []
        self._assembled: deque[tuple[Certificate, bool, bool]] = deque()

    @property
    def gathers(self) -> bool:
        """True if an effect waits for the next batch."""
        return bool(self._gathering)

    @property
    def waits(self) -> bool:
        """True if an effect waits to be handed out, now or later."""
        return bool(self._effects or self._gathering)

    def now(self, effect: Effect) -> None:
        """Hand out an effect that depends only on durable data."""
        self._effects.append(effect)

    def all_now(self, effects: Iterable[Effect]) -> None:
        """Hand out several effects as `now` does."""
        self._effects += effects

    def later(self, effect: Effect) -> None:
        """Hand out an effect once the next batch is durable."""
        self._gathering.append(effect)

    def certified(self, certificate: Certificate, *, waits: bool, signed: bool = False) -> None:
        """Report a newly assembled certificate.

        waits: only once it is durable itself. signed: it holds this node's signature, which may not
        be durable yet.
        """
        self._assembled.append((certificate, waits, signed))
        self._tell()

    def taken(self, batch: Batch, reached: DurableProgress) -> None:
        """Hand out a batch to write. All effects that gathered wait for it."""
        self._flying, self._gathering = self._gathering, []
        self._flying_to = reached
        self._effects.append(Persist(batch))

    def landed(self) -> None:
        """Hand out the effects that waited for the batch, now durable."""
        first = Height(self.durable.height + 1)
        self.durable = self._flying_to
        if self.durable.height >= first:
            self._effects.append(Executed(first, Height(self.durable.height)))
        self._effects += self._flying
        self._flying = []
        self._tell()
        kept = self.durable.certificate
        if kept is not None and (self.shown is None or self.shown.height < kept.height):
            self.shown = kept

    def release(self) -> bool:
        """Hand out waiting effects if nothing is left to write. Returns True if there were any."""
        waiting, self._gathering = self._gathering, []
        self._effects += waiting
        return bool(waiting)

    def take(self) -> list[Effect]:
        """Return the effects that the shell has to carry out now, each once."""
        effects, self._effects = self._effects, []
        return effects

    def _tell(self) -> None:
        newest = None
        kept = 0 if self.durable.certificate is None else self.durable.certificate.height
        while self._assembled:
            certificate, waits, signed = self._assembled[0]
            if certificate.height > (kept if waits else self.durable.height):
                break
            if signed and certificate.height > self.durable.signed_height:
                break
            newest = certificate
            self._assembled.popleft()
        if newest is not None:
            self.shown = newest
            self._effects.append(Certified(Height(newest.height)))
