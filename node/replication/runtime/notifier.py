"""Lets coroutines wait for record outcomes, block heights and read barriers."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from node.replication.replica.ports import Accepted, Rejected

Outcome: TypeAlias = Accepted | Rejected


@dataclass(slots=True, eq=False)
class _Waiter:
    future: asyncio.Future[Outcome | None]
    certified: bool


class Notifier:
    """Wakes the coroutines that wait for the replica. It reports only durable results.

    Args:
        on_wait: Called when a coroutine starts to wait for a certificate, and for each uncertified
            block while it waits.

    Attributes:
        grant_request_listeners: Called with the first and last height of durable blocks that may
            contain a grant request or a new policy.
    """

    def __init__(
        self, *, height: int, certified_height: int, on_wait: Callable[[], None] = lambda: None
    ) -> None:
        self._on_wait = on_wait
        self.height = height
        self.certified_height = certified_height
        self._waiters: dict[bytes, list[_Waiter]] = {}
        self._uncertified: deque[tuple[Accepted, asyncio.Future[Outcome | None]]] = deque()
        self._barriers: dict[int, asyncio.Future[int | None]] = {}
        self._height_events: dict[bool, asyncio.Event] = {}  # keyed by `certified`
        self._next_request_id = 1
        self.stopping = False
        self.grant_request_listeners: list[Callable[[int, int], None]] = []

    async def wait_for_outcomes(
        self, record_ids: Sequence[bytes], *, certified: bool, timeout_s: float | None
    ) -> list[Outcome | None]:
        """Wait for the outcome of each record. Several callers may wait for the same record.

        Args:
            certified: Also wait until accepted records are certified.
            timeout_s: None for no timeout.

        Returns:
            The outcomes in order, with None for each that is unknown when the timeout expires or
            the node stops.
        """
        if self.stopping:
            return [None] * len(record_ids)
        loop = asyncio.get_running_loop()
        waiters = [_Waiter(loop.create_future(), certified) for _ in record_ids]
        for record_id, waiter in zip(record_ids, waiters, strict=True):
            self._waiters.setdefault(record_id, []).append(waiter)
        timer = None if timeout_s is None else loop.call_later(timeout_s, _expire, waiters)
        try:
            return [await waiter.future for waiter in waiters]
        finally:
            if timer is not None:
                timer.cancel()
            for record_id, waiter in zip(record_ids, waiters, strict=True):
                registered = self._waiters.get(record_id)
                if registered is not None and waiter in registered:
                    registered.remove(waiter)
                    if not registered:
                        del self._waiters[record_id]

    def notify_settled(self, record_id: bytes, outcome: Outcome) -> None:
        """Deliver a record's outcome to its waiters."""
        for waiter in self._waiters.pop(record_id, ()):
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
                _resolve(waiter.future, outcome)

    def create_barrier(self) -> tuple[int, asyncio.Future[int | None]]:
        """Return a new read barrier's request id, and a future of its height (None on failure)."""
        request_id = self._next_request_id
        self._next_request_id += 1
        future: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()
        if self.stopping:
            future.set_result(None)
        else:
            self._barriers[request_id] = future
        return request_id, future

    def notify_barrier_ready(self, request_id: int, height: int | None) -> None:
        """Resolve a read barrier with its height, or with None if no leader confirmed it."""
        future = self._barriers.pop(request_id, None)
        if future is not None and not future.done():
            future.set_result(height)

    def notify_executed(self, height: int) -> None:
        """Report that the blocks up to `height` are durable on this node."""
        self.height = height
        has_certificate_waiters = self._uncertified or True in self._height_events
        if height > self.certified_height and has_certificate_waiters:
            self._on_wait()
        self._wake(certified=False)

    def notify_grant_requests(self, first: int, last: int) -> None:
        """Report that the durable blocks from `first` to `last` may contain a request or policy."""
        for listener in self.grant_request_listeners:
            listener(first, last)

    def notify_certified(self, height: int) -> None:
        """Report that blocks up to `height` are certified."""
        self.certified_height = max(height, self.certified_height)
        for _ in range(len(self._uncertified)):
            outcome, future = self._uncertified.popleft()
            if outcome.height <= self.certified_height:
                _resolve(future, outcome)
            elif not future.done():
                self._uncertified.append((outcome, future))
        self._wake(certified=True)

    def stop(self) -> None:
        """Release all waiters on shutdown. Pending outcomes resolve to None."""
        self.stopping = True
        for waiters in self._waiters.values():
            for waiter in waiters:
                _resolve(waiter.future, None)
        for _, future in self._uncertified:
            _resolve(future, None)
        for barrier in self._barriers.values():
            if not barrier.done():
                barrier.set_result(None)
        for certified in (False, True):
            self._wake(certified=certified)

    async def heights(self, after: int, *, certified: bool) -> AsyncGenerator[int]:
        """Yield the latest height whenever it increases beyond `after`.

        With `certified`, follow the certified height instead of the executed one.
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
                await self._height_events.setdefault(certified, asyncio.Event()).wait()

    def _wake(self, *, certified: bool) -> None:
        event = self._height_events.pop(certified, None)
        if event is not None:
            event.set()


def _expire(waiters: Sequence[_Waiter]) -> None:
    for waiter in waiters:
        _resolve(waiter.future, None)


def _resolve(future: asyncio.Future[Outcome | None], outcome: Outcome | None) -> None:
    if not future.done():
        future.set_result(outcome)
