"""Divides the connections of one database among its tables, so that none can starve the others.

A *client* is one kind of statement on one table, such as its lookups. It is *slow* if its latest
statement took more than a second, or a running one has. It is *stalled* for a minute if its latest
statement ran for longer than another may wait. Scans and exports are always both.

1. The last fifth of the connections is reserved for clients that have none.
2. The last half of that reserve is only for clients that are not stalled, and whose table has fewer
   connections than are free, apart from its scans and exports. So no table can fill the pool.
3. For a minute after a client that is not slow had to wait, slow ones that have a connection get
   another only while all slow ones together have less than half.
4. Exports, which may run for an hour, together have at most half. A table gets a second one only
   while they have less than a fifth.
5. Of the clients that wait, the one with the fewest connections is served first, and among those
   one that is not slow.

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

STALL_TTL_S = 60.0
"""How long a client is stalled. It may get no connection with which to show its recovery."""

RESERVE_DIVISOR = 5
"""The reserve, and the quota for second exports, are the limit divided by this."""

RESERVE_MIN = 2
"""One connection for another workload of a table that hangs, and one for another table."""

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
        table: Equal for the clients of one table.
        was_slow: Whether the latest statement that has ended was slow.
    """

    workload: Workload
    table: object = field(default_factory=object)
    was_slow: bool = False
    stalled_until_s: float = -math.inf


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
            self._remove(request, wait_s)

    def _enqueue(self, request: _Request) -> None:
        with self._lock:
            self._queues.setdefault(request.client, deque()).append(request)
            self._dispatch()
            if not request.admitted.is_set() and not self._is_slow(request.client):
                self._contended_until_s = time.monotonic() + CONTENTION_TTL_S

    def _remove(self, request: _Request, wait_s: float) -> None:
        with self._lock:
            if request.admitted.is_set():
                self._running.remove(request)
                client, now_s = request.client, time.monotonic()
                client.was_slow = now_s - request.since_s > SLOW_S
                is_stalled = now_s - request.since_s > max(wait_s, SLOW_S)
                client.stalled_until_s = now_s + STALL_TTL_S if is_stalled else -math.inf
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
        limit, now_s = self._get_limit(), time.monotonic()
        free, reserve = limit - len(self._running), max(RESERVE_MIN, limit // RESERVE_DIVISOR)
        running = [each.client for each in list(self._running)]
        held = Counter(running)
        by_table = Counter(each.table for each in running if each.workload not in _BACKGROUND)
        slow = {client for client in held if self._is_slow(client)}
        exports = sum(each.workload == "export" for each in running)
        is_contended = now_s < self._contended_until_s
        is_slow_capped = is_contended and sum(held[client] for client in slow) >= limit // 2

        def may_start(client: Client) -> bool:
            exports_max = limit // RESERVE_DIVISOR if held[client] else math.ceil(limit / 2)
            if client.workload == "export" and exports >= exports_max:
                return False
            if held[client]:
                return free > reserve and not (is_slow_capped and client in slow)
            if free > math.ceil(reserve / 2):
                return True
            is_stalled = client.workload in _BACKGROUND or now_s < client.stalled_until_s
            return not is_stalled and by_table[client.table] < free

        def rank(request: _Request) -> tuple[int, bool, float]:
            return held[request.client], _is_known_slow(request.client), request.since_s

        first = [queue[0] for client, queue in list(self._queues.items()) if may_start(client)]
        return min(first, key=rank, default=None)

    def _is_slow(self, client: Client) -> bool:
        before_s = time.monotonic() - SLOW_S
        return _is_known_slow(client) or any(
            each.client is client and each.since_s < before_s for each in list(self._running)
        )


def _is_known_slow(client: Client) -> bool:
    return client.was_slow or client.workload in _BACKGROUND
