"""Divides the connections of one database among its tables, so that none can starve the others.

A *client* is one kind of statement on one table, such as its lookups. It is *slow* if its latest
statement took more than a second, or a running one has. Scans and exports always are.

1. The last fifth of the connections is reserved for clients that have none.
2. Half of that reserve is only for clients that are not slow.
3. For a minute after such a client had to wait, slow ones that have a connection get another only
   while all slow ones together have less than half.
4. Exports, which may run for an hour, together have at most a fifth.
5. Of the clients that wait, the one with the fewest connections is served first.

No statement is interrupted, so a table that begins to hang keeps what it has until its timeout.
"""

import math
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Literal

SLOW_S = 1.0
"""A statement that takes longer makes its client slow."""

CONTENTION_TTL_S = 60.0
"""How long rule 3 applies. It spans many timeouts of a table that hangs."""

RESERVE_DIVISOR = 5
"""The reserve, and the quota of exports, are the limit divided by this."""

CANCEL_POLL_S = 0.1
"""Interval at which a waiting or running statement is checked for cancellation, in seconds."""

Workload = Literal["lookup", "search", "schema", "sample", "probe", "scan", "export"]

_BACKGROUND: frozenset[Workload] = frozenset(["scan", "export"])


class ConnectionsBusy(Exception):
    """A statement was not sent, because other statements kept the connections for too long."""


@dataclass(eq=False, slots=True)
class Client:
    """One kind of statement on one table.

    Attributes:
        was_slow: Whether the latest statement that has ended was slow.
    """

    workload: Workload
    was_slow: bool = False


@dataclass(eq=False, slots=True)
class _Request:
    client: Client
    since_s: float  # when it began to wait, and later when it was admitted
    admitted: threading.Event = field(default_factory=threading.Event)


class ConnectionLimiter:
    """Admits statements to one pool. Thread-safe. The sources' bulkheads bound its queues."""

    def __init__(self, get_limit: Callable[[], int]) -> None:
        self._get_limit = get_limit
        self._lock = threading.RLock()  # a finalizer may close a generator that has a slot
        self._running: set[_Request] = set()
        self._queues: dict[Client, deque[_Request]] = {}
        self._contended_until_s = -math.inf

    @contextmanager
    def slot(
        self, client: Client, wait_s: float, cancelled: threading.Event | None = None
    ) -> Iterator[None]:
        """Wait for the right to use one connection.

        Raises:
            ConnectionsBusy: `wait_s` has passed, or `cancelled` was set.
        """
        request = _Request(client, time.monotonic())
        until_s = request.since_s + wait_s
        try:
            self._enqueue(request)
            while not request.admitted.is_set():
                left_s = until_s - time.monotonic()
                if left_s <= 0 or (cancelled is not None and cancelled.is_set()):
                    raise ConnectionsBusy
                request.admitted.wait(left_s if cancelled is None else CANCEL_POLL_S)
            yield
        finally:
            self._remove(request)

    def _enqueue(self, request: _Request) -> None:
        with self._lock:
            self._queues.setdefault(request.client, deque()).append(request)
            self._dispatch()
            if not request.admitted.is_set() and not self._is_slow(request.client):
                self._contended_until_s = time.monotonic() + CONTENTION_TTL_S

    def _remove(self, request: _Request) -> None:
        with self._lock:
            if request.admitted.is_set():
                self._running.remove(request)
                request.client.was_slow = time.monotonic() - request.since_s > SLOW_S
                self._dispatch()
            else:
                self._dequeue(request)

    def _dequeue(self, request: _Request) -> None:
        queue = self._queues[request.client]
        queue.remove(request)
        if not queue:
            del self._queues[request.client]

    def _dispatch(self) -> None:
        while self._queues and (request := self._choose_next()):
            self._dequeue(request)
            request.since_s = time.monotonic()
            self._running.add(request)
            request.admitted.set()

    def _choose_next(self) -> _Request | None:
        limit = self._get_limit()
        free, reserve = limit - len(self._running), limit // RESERVE_DIVISOR
        held = Counter(each.client for each in list(self._running))
        slow = {client for client in held if self._is_slow(client)}
        exports = sum(count for client, count in held.items() if client.workload == "export")
        is_contended = time.monotonic() < self._contended_until_s
        is_slow_capped = is_contended and sum(held[client] for client in slow) >= limit // 2

        def may_start(client: Client) -> bool:
            if client.workload == "export" and exports >= reserve:
                return False
            if held[client]:
                return free > reserve and not (is_slow_capped and client in slow)
            return free > (math.ceil(reserve / 2) if _is_known_slow(client) else 0)

        first = [queue[0] for client, queue in list(self._queues.items()) if may_start(client)]
        return min(first, key=lambda each: (held[each.client], each.since_s), default=None)

    def _is_slow(self, client: Client) -> bool:
        before_s = time.monotonic() - SLOW_S
        return _is_known_slow(client) or any(
            each.client is client and each.since_s < before_s for each in list(self._running)
        )


def _is_known_slow(client: Client) -> bool:
    return client.was_slow or client.workload in _BACKGROUND
