"""A connection pool that keeps serving while the database admits no new connection.

1. Connections are opened in the background. Callers wait in order for the first that is available,
   whether it is new or returned. SQLAlchemy's pools would tie each caller to its own attempt.
2. A failure to connect reaches a caller only if no connection is open, or none is returned in time.
3. After a slow failure, a circuit breaker lets no caller wait for the next attempt, so that its
   deadline is left for the provider's other node. Attempts continue in the background.
4. Unused connections are closed, except one, which is pinged so that firewalls remember it.
5. Open connections and attempts together never exceed the limit. `limiter` admits the callers.
"""

import math
import re
import sys
import threading
import time
from bisect import insort
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import sqlalchemy

from node.gateway.sources.drivers.limiter import ConnectionsBusy
from node.system.threads import DelayedCall

IDLE_S_MAX = 20.0
"""Interval at which unused connections are closed or pinged, well below a firewall's timeout."""

SLOW_FAILURE_S = 1.0
"""An attempt to connect that takes this long to fail opens the circuit breaker."""

RETRY_INTERVAL_S = 1.0
"""Delay after a failure before the pool tries again to add to its open connections."""

BUSY_WAIT_S_MAX = 4.0
"""The longest wait for a busy connection when no other can be opened."""

RENEWAL_TTL_S = 10.0
"""How long other sources take the result of `renew` instead of logging in themselves."""

POLL_S = 0.1
"""Interval at which a waiting caller checks its deadlines."""

LOGIN_REJECTED = r"authentication failed|no password supplied|\(1045,"
"""Matches errors that do not open the breaker, because its attempts could lock the account."""

_Operation = Callable[[sqlalchemy.Connection], None]


class ConnectionFailed(Exception):
    """A statement was not sent, because there is no connection. `error` is the library's."""

    def __init__(self, error: Exception) -> None:
        super().__init__(error)
        self.error = error


@dataclass(slots=True)
class _Entry:
    connection: sqlalchemy.Connection
    opened_s: float
    used_s: float = 0.0
    returned_s: float = 0.0  # also after a ping


class ConnectionPool:
    """The connections of one database. Thread-safe.

    Args:
        engine: Opens connections, and must not pool them.
        ping: Raises an error unless a connection works.
        connect_wait_s: After this time, an attempt counts as failed. It runs on, because neither
            name resolution nor every library can be interrupted.

    Attributes:
        failure: The error of the latest attempt to connect, or None if it succeeded.
        limit: The most connections. After it is lowered, others are closed as they are returned.
    """

    def __init__(
        self, engine: sqlalchemy.Engine, ping: _Operation, *, connect_wait_s: float
    ) -> None:
        self._engine = engine
        self._ping = ping
        self._connect_wait_s = connect_wait_s
        self._changed = threading.Condition()
        self._idle: list[_Entry] = []  # the newest is last, and is used first
        self._waiters: list[int] = []
        self._open = self._attempts = 0
        self.failure: Exception | None = None
        self.limit = sys.maxsize
        self._failed_s = 0.0
        self._renewed_s = self._recycled_s = -math.inf
        self._renew_lock = threading.Lock()
        self._is_breaker_open = self._is_closed = False
        self._next_sweep = DelayedCall(self._sweep, delay_s=IDLE_S_MAX)

    @contextmanager
    def connect(
        self, timeout_s: float, *, ping: _Operation | None = None
    ) -> Iterator[sqlalchemy.Connection]:
        """Provide a working connection, and roll it back afterwards.

        Args:
            ping: Replaces the pool's ping, which only a connection that has been idle gets.

        Raises:
            ConnectionFailed: No connection could be opened.
            ConnectionsBusy: The pool stayed at its limit.
        """
        started_s = time.monotonic()
        while True:
            entry = self._take(busy_until_s=started_s + min(timeout_s, BUSY_WAIT_S_MAX))
            if entry.returned_s > started_s or self._run_or_discard(entry, ping or self._ping):
                break
            self._ping_idle()  # all at once, or each would time out in turn
        try:
            yield entry.connection
        finally:
            entry.used_s = time.monotonic()
            if self._run_or_discard(entry, _roll_back):
                self._return(entry)

    def renew(self, *, since_s: float = math.inf) -> None:
        """Open a connection, which replaces the oldest idle one. Raises ConnectionFailed.

        Args:
            since_s: A recent renewal after this monotonic time is not repeated, so that checking a
                hundred tables takes one login, and one wrong password cannot lock the account.
        """
        with self._renew_lock:
            if self._renewed_s > max(since_s, time.monotonic() - RENEWAL_TTL_S):
                error = self.failure
            else:
                error = self._replace_oldest()
                self._renewed_s = time.monotonic()
        if error is not None:
            raise ConnectionFailed(error)

    def warm_up(self) -> None:
        """Open a connection for later use, if that is possible."""
        with suppress(ConnectionFailed, ConnectionsBusy), self.connect(BUSY_WAIT_S_MAX):
            pass

    def recycle(self) -> None:
        """Use only new connections from now on, which may lead to another server."""
        self._recycled_s = time.monotonic()
        self._close_idle(list)

    def close(self) -> None:
        """Close the idle connections now, and the others when they are returned."""
        self._is_closed = True
        self._next_sweep.cancel()
        self._close_idle(list)

    def _replace_oldest(self) -> Exception | None:
        self._close_idle(lambda idle: idle[:1] if self._is_full() else [])
        with self._changed:
            if self._is_full():
                return self.failure
            self._attempts += 1
        if (error := self._run_attempt()) is None:
            self._close_idle(lambda idle: idle[:1] if len(idle) > 1 else [])
        return error

    def _is_full(self) -> bool:
        return self._open + self._attempts >= self.limit

    def _take(self, *, busy_until_s: float) -> _Entry:
        started_s, caller = time.monotonic(), threading.get_ident()
        with self._changed:
            self._waiters.append(caller)
            try:
                while self._waiters.index(caller) >= len(self._idle):
                    self._check_can_wait(started_s, busy_until_s)
                    if self._needs_attempt():
                        self._start_attempt()
                    self._changed.wait(POLL_S)
                return self._idle.pop()
            finally:
                self._waiters.remove(caller)

    def _check_can_wait(self, started_s: float, busy_until_s: float) -> None:
        now_s = time.monotonic()
        is_overdue = now_s - max(started_s, self._failed_s) > self._connect_wait_s
        if is_overdue and self._attempts and not self._is_breaker_open:
            self.failure = TimeoutError("connections to the database time out")
            self._is_breaker_open = True
        if self.failure is None and self._open >= self.limit and now_s >= busy_until_s:
            raise ConnectionsBusy
        if self.failure is None or (self._open and now_s < busy_until_s):
            return
        if self._open or self._is_breaker_open or self._failed_s > started_s:
            raise ConnectionFailed(self.failure)

    def _needs_attempt(self) -> bool:
        if self._is_full():
            return False
        if not self._open:
            return not self._attempts
        if self.failure is not None:
            return not self._attempts and time.monotonic() - self._failed_s > RETRY_INTERVAL_S
        return self._attempts + len(self._idle) < len(self._waiters)

    def _start_attempt(self) -> None:
        self._attempts += 1
        threading.Thread(target=self._run_attempt, name="sql-connect", daemon=True).start()

    def _run_attempt(self) -> Exception | None:
        started_s = time.monotonic()
        try:
            connection = self._engine.connect()
        except Exception as error:  # noqa: BLE001 - libraries also raise OSError and others
            with self._changed:
                self._attempts -= 1
                self.failure, self._failed_s = error, time.monotonic()
                is_slow = self._failed_s - started_s >= SLOW_FAILURE_S
                self._is_breaker_open = is_slow and not re.search(LOGIN_REJECTED, str(error))
                if self._is_breaker_open and not self._attempts and not self._is_closed:
                    self._start_attempt()
                self._changed.notify_all()
            return error
        with self._changed:
            self._attempts -= 1
            self._open += 1
            self.failure, self._is_breaker_open = None, False
            self._return(_Entry(connection, started_s))
        return None

    def _run_or_discard(self, entry: _Entry, operation: _Operation) -> bool:
        with suppress(Exception):  # whatever the error, the connection's state is unknown
            if not entry.connection.invalidated:
                operation(entry.connection)
                return True
        self._discard(entry)
        return False

    def _ping_and_return(self, entry: _Entry) -> None:
        # Some libraries' ping begins a transaction, whose snapshot the next caller would read.
        if self._run_or_discard(entry, self._ping) and self._run_or_discard(entry, _roll_back):
            self._return(entry)

    def _return(self, entry: _Entry) -> None:
        with self._changed:
            is_unwanted = self._is_closed and len(self._idle) >= len(self._waiters)
            if is_unwanted or self._open > self.limit or entry.opened_s < self._recycled_s:
                self._discard(entry)
                return
            entry.returned_s = time.monotonic()
            insort(self._idle, entry, key=lambda each: each.opened_s)
            self._next_sweep.schedule()
            self._changed.notify_all()

    def _discard(self, entry: _Entry) -> None:
        with suppress(Exception):  # it may be broken
            entry.connection.close()
        with self._changed:
            self._open -= 1
            self._changed.notify_all()

    def _close_idle(self, select: Callable[[list[_Entry]], list[_Entry]]) -> None:
        with self._changed:
            selected = select(self._idle)
            self._idle = [entry for entry in self._idle if entry not in selected]
        for entry in selected:
            self._discard(entry)

    def _ping_idle(self) -> None:
        with self._changed:
            idle, self._idle = self._idle, []
        for entry in idle:
            threading.Thread(target=self._ping_and_return, args=(entry,), daemon=True).start()

    def _sweep(self) -> None:
        since_s = time.monotonic() - IDLE_S_MAX
        if self.failure is None:  # otherwise they could not be replaced
            self._close_idle(lambda idle: [each for each in idle[:-1] if each.used_s < since_s])
        self._ping_idle()


def _roll_back(connection: sqlalchemy.Connection) -> None:
    if connection.in_transaction():
        connection.rollback()
    else:  # SQLAlchemy does not know of a transaction that a driver began
        connection.connection.rollback()
