"""The `Driver` class, which serves any database that SQLAlchemy supports."""

import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import sqlalchemy

from node.gateway.sources.drivers.limiter import CANCEL_POLL_S, ConnectionsBusy
from node.gateway.sources.drivers.pool import ConnectionFailed, ConnectionPool

CONNECT_TIMEOUT_S = 2
"""Timeout for connecting and logging in, in seconds, unless the URL has a `connect_timeout`."""

PING_TIMEOUT_S = 1.0
"""A pooled connection that does not answer a ping within this time is replaced."""

RESPONSE_TIMEOUT_S = 5
"""Timeout of the statements that have none of their own, such as those that read the schema."""

LOCK_TIMEOUT_RATIO = 0.9
"""The wait for a lock ends before the statement's timeout, so that the error names the cause."""

TIMEOUT_MS_MAX = 2**31 - 1
"""The largest timeout that PostgreSQL and the libraries accept."""

RawRows = Iterable[Sequence[Any]]
Password = Callable[[], str] | None


@dataclass(frozen=True, slots=True)
class Select:
    """A SELECT statement that is ready to run.

    Attributes:
        parameters: By name or by position, as the database's library expects them.
        is_computed: See `sql_columns.Table`.
        cancelled: Interrupts the statement when it is set.
        locking_text: A simpler statement that takes the same locks, without parameters.
        source: The source's name, for error messages.
        allow_row_security: See `Driver.connect`.
    """

    text: str
    parameters: Any
    timeout_s: float
    is_computed: bool = False
    cancelled: threading.Event | None = None
    locking_text: str | None = None
    source: str = ""
    allow_row_security: bool = False


class Driver:
    """Runs statements on one database. Sources share it, so it has none of their settings.

    Attributes:
        dialect: The name by which `sql_statements` knows the database.
        engine: Compiles statements, and opens the connections of `pool`.
        default_schema: The schema of a table whose configuration names none.
        can_copy: Whether the driver implements `copy`.
        has_uppercase_uuids: Whether the library returns UUIDs as strings in capitals.
    """

    default_schema: str | None = None
    can_copy = False
    has_uppercase_uuids = False

    def __init__(
        self,
        url: sqlalchemy.URL,
        password: Password = None,
        *,
        connect_timeout_s: int = CONNECT_TIMEOUT_S,
        **options: Any,
    ) -> None:
        """Create the engine, without connecting yet.

        Args:
            password: Returns the current password. It is called for each new connection.
            connect_timeout_s: How long the library may try to connect.
            options: Further arguments of `sqlalchemy.create_engine`.

        Raises:
            ImportError: The database's library is not installed.
        """
        self.dialect = url.get_backend_name()
        options.setdefault("poolclass", sqlalchemy.NullPool)
        self.engine = sqlalchemy.create_engine(url, pool_reset_on_return=None, **options)
        wait_s = connect_timeout_s + 1.0  # the library's own error is clearer
        self.pool = ConnectionPool(self.engine, self._ping, connect_wait_s=wait_s)
        _refresh_password_on_connect(password, self.engine)

    @contextmanager
    def connect(
        self, timeout_s: float = RESPONSE_TIMEOUT_S, *, allow_row_security: bool = False
    ) -> Iterator[sqlalchemy.Connection]:
        """Provide a pooled connection. Raises ConnectionFailed or ConnectionsBusy.

        Args:
            allow_row_security: Whether PostgreSQL's policies may hide rows. Otherwise a statement
                fails if a policy applies to any table that it reads, also through views.
        """
        with self.pool.connect(timeout_s) as connection:
            self._set_response_timeout(get_native(connection), RESPONSE_TIMEOUT_S + 1.0)
            yield connection

    @contextmanager
    def execute(self, select: Select) -> Iterator[RawRows]:
        """Run a statement and provide its rows as a stream.

        The rows are valid only if the context is left without an error.
        """
        with self._connect(select) as connection:
            native = get_native(connection)
            self._set_response_timeout(native, select.timeout_s)
            with closing(native.cursor()) as cursor:
                cursor.execute(select.text, select.parameters)
                yield cursor

    def copy(self, select: Select) -> Generator[bytes]:
        """Like `execute`, but yield the rows as chunks of CSV, which may be empty."""
        raise NotImplementedError

    def close(self) -> None:
        """Close all connections."""
        self.pool.close()

    def _ping(self, connection: sqlalchemy.Connection) -> None:
        native = get_native(connection)
        self._set_response_timeout(native, PING_TIMEOUT_S)
        self.engine.dialect.do_ping(native)

    def _set_response_timeout(self, native: Any, timeout_s: float) -> None:
        """Limit a connection's wait for each of the server's responses, if that is possible."""

    @contextmanager
    def _connect(self, select: Select) -> Iterator[sqlalchemy.Connection]:
        """Provide a pooled connection, and interrupt it if the statement is cancelled."""
        with self.connect(
            select.timeout_s, allow_row_security=select.allow_row_security
        ) as connection:
            cancelled, native = select.cancelled, get_native(connection)
            if cancelled is None:
                yield connection
                return
            finished = threading.Event()
            errors = ConnectionFailed, ConnectionsBusy, self.engine.dialect.loaded_dbapi.Error

            def watch() -> None:
                # An interrupt is lost if it arrives between two statements, so it is repeated.
                while not finished.wait(CANCEL_POLL_S):
                    if cancelled.is_set():
                        with suppress(*errors):
                            self._interrupt(native)

            watcher = threading.Thread(target=watch, name="sql-cancel", daemon=True)
            watcher.start()
            try:
                yield connection
            finally:
                finished.set()
                watcher.join()
                # A late interrupt must not hit the connection's next user.
                if cancelled.is_set():
                    connection.invalidate()

    def _interrupt(self, native: Any) -> None:
        """Abort the connection's running statement from another thread, if that is possible."""


def get_native(connection: sqlalchemy.Connection) -> Any:
    """Return the connection object of the database's library."""
    return connection.connection.driver_connection


def get_connect_timeout_s(url: sqlalchemy.URL) -> int:
    """Return the URL's `connect_timeout`, or the default. Raises ValueError."""
    value = url.query.get("connect_timeout", str(CONNECT_TIMEOUT_S))
    if not (isinstance(value, str) and value.isdecimal() and int(value)):
        raise ValueError("the URL's connect_timeout must be a positive number of seconds")
    return int(value)


def _refresh_password_on_connect(password: Password, engine: sqlalchemy.Engine) -> None:
    """Make the engine ask for the current password whenever it connects."""
    if password is None:
        return

    def set_password(dialect: Any, _: object, arguments: Any, options: dict[str, Any]) -> None:
        current = password()
        # ODBC libraries take the password as a part of a connection string.
        arguments[:], keywords = dialect.create_connect_args(engine.url.set(password=current))
        options.update(dict.fromkeys({"password", "passwd"} & {*options, *keywords}, current))

    sqlalchemy.event.listen(engine, "do_connect", set_password)
