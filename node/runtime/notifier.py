"""Lets coroutines wait for record outcomes, block heights and read barriers."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from node.replica.ports import Accepted, Rejected

Outcome: TypeAlias = Accepted | Rejected


@dataclass(slots=True, eq=False)
class _Waiter:
    future: asyncio.Future[Outcome | None]
    certified: bool


class Notifier:
    """Wakes the coroutines that wait for the replica. It reports only durable results."""

    def __init__(
        self, *, height: int, certified_height: int, on_wait: Callable[[], None] = lambda: None
    ) -> None:
        """on_wait(): called when a coroutine begins to wait for a certificate, and for each block
        without one while it waits.
        """
        self._on_wait = on_wait
        self.height = height
        self.certified_height = certified_height
        self._waiting: dict[bytes, list[_Waiter]] = {}
        self._uncertified: deque[tuple[Accepted, asyncio.Future[Outcome | None]]] = deque()
        self._barriers: dict[int, asyncio.Future[int | None]] = {}
        self._risen: dict[bool, asyncio.Event] = {}
        self._next_barrier = 1
        self.stopping = False
        self.on_request: list[Callable[[int, int], None]] = []

    async def outcomes(
        self, record_ids: Sequence[bytes], *, certified: bool, timeout_s: float | None
    ) -> list[Outcome | None]:
        """Wait for each record's outcome. Returns None for each that is not known in time.

        Several callers may wait for one record. certified: wait until accepted records are
        certified. timeout_s: None for no limit; then an outcome is None only if the node stops.
        """
        if self.stopping:
            return [None] * len(record_ids)
        loop = asyncio.get_running_loop()
        waiters = [_Waiter(loop.create_future(), certified) for _ in record_ids]
        for record_id, waiter in zip(record_ids, waiters, strict=True):
            self._waiting.setdefault(record_id, []).append(waiter)
        timer = None if timeout_s is None else loop.call_later(timeout_s, _give_up, waiters)
        try:
            return [await waiter.future for waiter in waiters]
        finally:
            if timer is not None:
                timer.cancel()
            for record_id, waiter in zip(record_ids, waiters, strict=True):
                others = self._waiting.get(record_id)
                if others is not None and waiter in others:
                    others.remove(waiter)
                    if not others:
                        del self._waiting[record_id]

    def settled(self, record_id: bytes, outcome: Outcome) -> None:
        """Give a record's outcome to its waiters."""
        for waiter in self._waiting.pop(record_id, ()):
            if (
                waiter.certified
                and isinstance(outcome, Accepted)
                and outcome.height > self.certified_height
            ):
                self._uncertified.append((outcome, waiter.future))
                while self._uncertified and self._uncertified[0][1].done():
                    self._uncertified.popleft()
                self._on_wait()
            else:
                _settle(waiter.future, outcome)

    def barrier(self) -> tuple[int, asyncio.Future[int | None]]:
        """Return a token for a read barrier, and a future of its height (None: not confirmed)."""
        token = self._next_barrier
        self._next_barrier += 1
        future: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()
        if self.stopping:
            future.set_result(None)
        else:
            self._barriers[token] = future
        return token, future

    def barrier_ready(self, token: int, height: int | None) -> None:
        """Let a read run at `height`. None: there was nobody to confirm it."""
        future = self._barriers.pop(token, None)
        if future is not None and not future.done():
            future.set_result(height)

    def executed(self, height: int) -> None:
        """Report that blocks up to `height` are durable here."""
        self.height = height
        if height > self.certified_height and (self._uncertified or True in self._risen):
            self._on_wait()
        self._wake(certified=False)

    def requested(self, first: int, last: int) -> None:
        """Tell each of `on_request` that the durable blocks first … last may request a grant."""
        for hear in self.on_request:
            hear(first, last)

    def certified(self, height: int) -> None:
        """Report that blocks up to `height` are certified."""
        self.certified_height = max(height, self.certified_height)
        for _ in range(len(self._uncertified)):
            outcome, future = self._uncertified.popleft()
            if outcome.height <= self.certified_height:
                _settle(future, outcome)
            elif not future.done():
                self._uncertified.append((outcome, future))
        self._wake(certified=True)

    def stop(self) -> None:
        """Release all waiters, because the node stops. Unknown outcomes stay unknown."""
        self.stopping = True
        for waiters in self._waiting.values():
            for waiter in waiters:
                _settle(waiter.future, None)
        for _, future in self._uncertified:
            _settle(future, None)
        for barrier in self._barriers.values():
            if not barrier.done():
                barrier.set_result(None)
        for certified in (False, True):
            self._wake(certified=certified)

    async def heights(self, after: int, *, certified: bool) -> AsyncGenerator[int, None]:
        """Yield the newest height each time that it has grown above `after`.

        certified: of certified blocks.
        """
        seen = after
        while not self.stopping:
            height = self.certified_height if certified else self.height
            if height > seen:
                seen = height
                yield height
            else:
                if certified:
                    self._on_wait()
                await self._risen.setdefault(certified, asyncio.Event()).wait()

    def _wake(self, *, certified: bool) -> None:
        risen = self._risen.pop(certified, None)
        if risen is not None:
            risen.set()


def _give_up(waiters: Sequence[_Waiter]) -> None:
    for waiter in waiters:
        _settle(waiter.future, None)


def _settle(future: asyncio.Future[Outcome | None], outcome: Outcome | None) -> None:
    if not future.done():
        future.set_result(outcome)
