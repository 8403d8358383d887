"""The `Driver` class, which serves any database that SQLAlchemy supports."""

import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import sqlalchemy

CONNECT_TIMEOUT_S = 5
"""Timeout for connecting to a database, in seconds."""

CANCEL_POLL_S = 0.1
"""Interval at which a running statement is checked for cancellation, in seconds."""

POOL_OPTIONS: Mapping[str, Any] = {"pool_size": 4, "max_overflow": -1}
"""Overflow is unlimited, so a lookup never waits for an export. Thread pools bound the total."""

RawRows = Iterable[Sequence[Any]]
Password = Callable[[], str] | None


@dataclass(frozen=True, slots=True)
class Select:
    """A SELECT statement that is ready to run.

    Attributes:
        parameters: By name or by position, as the database's library expects them.
        table: The quoted and qualified name of the table or view that it reads.
        is_computed: See `sql_columns.Table`.
        cancelled: Interrupts the statement when it is set.
    """

    text: str
    parameters: Any
    table: str
    timeout_s: float
    is_computed: bool = False
    cancelled: threading.Event | None = None


class Driver:
    """Runs statements on one database.

    Attributes:
        dialect: The name by which `sql_statements` knows the database.
        engine: The connection pool for queries.
        reflection_engine: The engine for reading the schema.
        default_schema: The schema of a table whose configuration names none.
        can_copy: Whether the driver implements `copy`.
    """

    default_schema: str | None = None
    can_copy = False

    def __init__(self, url: sqlalchemy.URL, password: Password = None, **options: Any) -> None:
        """Create the engine, without connecting yet.

        Args:
            password: Returns the current password. It is called for each new connection.
            options: Further arguments of `sqlalchemy.create_engine`.

        Raises:
            ImportError: The database's library is not installed.
        """
        self.dialect = url.get_backend_name()
        options = {**POOL_OPTIONS, "pool_pre_ping": True, **options}
        self.engine = self.reflection_engine = sqlalchemy.create_engine(url, **options)
        refresh_password_on_connect(password, self.engine)

    @contextmanager
    def execute(self, select: Select) -> Iterator[RawRows]:
        """Run a statement and provide its rows as a stream.

        The rows are valid only if the context is left without an error.
        """
        with self._connect(select) as connection, closing(connection.cursor()) as cursor:
            cursor.execute(select.text, select.parameters)
            yield cursor

    def copy(self, select: Select) -> Generator[bytes, None, None]:
        """Like `execute`, but yield the rows as chunks of CSV, which may be empty."""
        raise NotImplementedError

    def close(self) -> None:
        """Close all connections."""
        self.engine.dispose()
        self.reflection_engine.dispose()

    @contextmanager
    def _connect(self, select: Select) -> Iterator[Any]:
        """Provide a pooled connection, and interrupt it if the statement is cancelled."""
        with closing(self.engine.raw_connection()) as connection:
            cancelled, native = select.cancelled, connection.driver_connection
            if cancelled is None:
                yield connection
                return
            finished = threading.Event()

            def watch() -> None:
                # An interrupt is lost if it arrives between two statements, so it is repeated.
                while not finished.wait(CANCEL_POLL_S):
                    if cancelled.is_set():
                        with suppress(self.engine.dialect.loaded_dbapi.Error):
                            self._interrupt(native)

            watcher = threading.Thread(target=watch, name="sql-cancel", daemon=True)
            watcher.start()
            try:
                yield connection
            finally:
                finished.set()
                watcher.join()
                # A late interrupt must not hit the connection's next user.
                if cancelled.is_set() and connection.is_valid:
                    connection.invalidate()

    def _interrupt(self, native: Any) -> None:
        """Abort the connection's running statement from another thread, if that is possible."""


def refresh_password_on_connect(password: Password, engine: sqlalchemy.Engine) -> None:
    """Make the engine ask for the current password whenever it connects."""
    if password is None:
        return

    def set_password(_: object, __: object, ___: object, options: dict[str, Any]) -> None:
        options.update(dict.fromkeys({"password", "passwd"} & options.keys(), password()))

    sqlalchemy.event.listen(engine, "do_connect", set_password)
