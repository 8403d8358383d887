"""Lets the sources with the same URL and password share one driver, and so one connection pool.

1. Passwords are compared, not the names of their files. The URL includes the user and all options,
   so sources with different TLS settings never share a connection.
2. If the password changes for all sources of a pool, the pool stays, and its open connections keep
   serving until the database has the new password too. Otherwise the source changes pools. If that
   pool is new, its first connection is opened with the old password, to the same end.
3. A pool is closed with its last source.

This module does not import SQLAlchemy, so that a node without databases need not.
"""

import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, get_args

from node.gateway.sources.drivers.limiter import (
    RESERVE_DIVISOR,
    Client,
    ConnectionLimiter,
    Workload,
)

if TYPE_CHECKING:
    from node.gateway.sources.drivers.base import Driver, Password

CONNECTIONS_DEFAULT = 20
"""The size of a pool. Two nodes leave most of PostgreSQL's default of 100 to other programs."""

CONNECTIONS_MIN = RESERVE_DIVISOR
"""The lowest `connections_max`. A smaller pool would be little more than its reserve."""

type _DriverFactory = Callable[[Password], Driver]


class Databases:
    """The connection pools of a node, for all its departments and across reloads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_login: dict[tuple[str, str | None], _Database] = {}

    def attach(self, handle: DatabaseHandle, password: str | None) -> _Database:
        """Add a source to the database for this password, and remove it from its previous one."""
        with self._lock:
            previous = self._find(handle)
            database = self._by_login.get((handle.url, password))
            if database is None:
                if previous and previous.has_changed_to(password):
                    database = self._by_login.pop((handle.url, previous.password))
                elif previous:
                    database = _Database(handle.create_driver, previous.password)
                    database.driver.pool.warm_up()
                else:
                    database = _Database(handle.create_driver, password)
                database.password = password
                self._by_login[handle.url, password] = database
            database.set_handles(database.handles | {handle})
            if previous not in (None, database):
                self._remove(handle, previous)
            return database

    def detach(self, handle: DatabaseHandle) -> None:
        """Remove a source, if it is still attached."""
        with self._lock:
            if database := self._find(handle):
                self._remove(handle, database)

    def reconnect(self) -> None:
        """Close the idle connections now, and the others when their statements end. Blocking."""
        with self._lock:
            databases = list(self._by_login.values())
        for database in databases:
            database.driver.pool.recycle()

    def _find(self, handle: DatabaseHandle) -> _Database | None:
        return next((each for each in self._by_login.values() if handle in each.handles), None)

    def _remove(self, handle: DatabaseHandle, database: _Database) -> None:
        database.set_handles(database.handles - {handle})
        if not database.handles:
            del self._by_login[handle.url, database.password]
            database.driver.close()


class _Database:
    """A driver, and the sources that use it."""

    def __init__(self, create_driver: _DriverFactory, password: str | None) -> None:
        self.password = password
        self.driver = create_driver(None if password is None else lambda: self.password or "")
        self.limiter = ConnectionLimiter(lambda: self.driver.pool.limit)
        self.handles: frozenset[DatabaseHandle] = frozenset()

    def set_handles(self, handles: frozenset[DatabaseHandle]) -> None:
        self.handles = handles
        stated = [each.connections_max for each in handles if each.connections_max]
        concurrency = max((each.concurrency_max for each in handles), default=0)
        # By default, each table can reach its `concurrency_max` without the limiter's reserve.
        default = max(CONNECTIONS_DEFAULT, concurrency + concurrency // (RESERVE_DIVISOR - 1))
        self.driver.pool.limit = min(stated, default=default)

    def has_changed_to(self, password: str | None) -> bool:
        return all(each.read_password() == password for each in self.handles)


class DatabaseHandle:
    """One source's use of a database. Thread-safe.

    Args:
        url: Identifies the database, the user and the options.
        create_driver: Called if no other source has this URL and password. Its errors propagate.
        connections_max: Limits the pool, whatever the other sources' settings.

    Attributes:
        read_password: Returns the source's current password, or None if it has none. Blocking.
    """

    def __init__(
        self,
        databases: Databases,
        url: str,
        password: Password,
        create_driver: _DriverFactory,
        *,
        concurrency_max: int,
        connections_max: int | None,
    ) -> None:
        self.url, self.create_driver = url, create_driver
        self.read_password: Callable[[], str | None] = password or (lambda: None)
        self.concurrency_max, self.connections_max = concurrency_max, connections_max
        self._databases = databases
        self._clients = {workload: Client(workload, self) for workload in get_args(Workload)}
        self._lock, self._is_closed = threading.Lock(), False
        self._database = databases.attach(self, self.read_password())

    @property
    def driver(self) -> Driver:
        """The driver for the password that `refresh` or `slot` has last read."""
        return self._database.driver

    def refresh(self) -> None:
        """Follow a change of the password. Blocking."""
        if self.read_password() != self._database.password:
            with self._lock:
                if not self._is_closed:
                    self._database = self._databases.attach(self, self.read_password())

    def slot(
        self, workload: Workload, timeout_s: float, cancelled: threading.Event | None = None
    ) -> AbstractContextManager[None]:
        """Wait for the right to use one of `driver`'s connections. Raises ConnectionsBusy.

        The wait takes at most half of the timeout, so that the consumer can try another node.
        """
        self.refresh()
        return self._database.limiter.slot(self._clients[workload], timeout_s / 2, cancelled)

    def close(self) -> None:
        """Leave the pool. Statements that are running or still follow are served."""
        with self._lock:
            self._is_closed = True
            self._databases.detach(self)
