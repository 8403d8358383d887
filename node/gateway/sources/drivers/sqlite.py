"""Reads SQLite files. One statement reads one snapshot."""

import os
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any
from urllib.parse import quote

import sqlalchemy
from sqlalchemy import exc

from node.gateway.sources.drivers.base import (
    RESPONSE_TIMEOUT_S,
    Driver,
    RawRows,
    Select,
    get_native,
)
from node.gateway.sources.drivers.pool import IDLE_S_MAX, ConnectionFailed
from node.system.files import get_file_version
from node.system.threads import DelayedCall

PROGRESS_STEPS = 10_000
"""Number of SQLite virtual machine instructions between two deadline checks."""

SQLITE_RECYCLE_S = 1
"""Maximum age of a pooled SQLite connection. A network file system may report changes late."""


class SqliteDriver(Driver):
    """A SQLite file, opened read-only."""

    def __init__(self, url: sqlalchemy.URL) -> None:
        """Create the engine. Raises ValueError if the URL does not specify a file."""
        if not url.database:
            raise ValueError("the URL does not specify a file")
        super().__init__(
            sqlalchemy.URL.create(
                "sqlite",
                database=f"file:{quote(url.database)}",
                query={"mode": "ro", "uri": "true"},
            ),
            connect_args={"check_same_thread": False},
            paramstyle="named",
            poolclass=sqlalchemy.QueuePool,
            pool_size=0,
            pool_use_lifo=True,
            pool_recycle=SQLITE_RECYCLE_S,
        )
        sqlalchemy.event.listen(self.engine, "connect", _set_read_only)
        _invalidate_on_file_change(self.engine, url.database)
        self._close_idle = DelayedCall(self.engine.pool.dispose, delay_s=IDLE_S_MAX)

    @contextmanager
    def connect(
        self, timeout_s: float = RESPONSE_TIMEOUT_S, *, allow_row_security: bool = False
    ) -> Iterator[sqlalchemy.Connection]:
        """Bypass `pool`, which would keep a replaced file open."""
        try:
            connection = self.engine.connect()
        except exc.SQLAlchemyError as error:
            raise ConnectionFailed(error) from None
        try:
            yield connection
        finally:
            connection.close()
            self._close_idle.schedule()

    def close(self) -> None:
        """Close all connections."""
        self._close_idle.cancel()
        self.engine.dispose()

    @contextmanager
    def execute(self, select: Select) -> Iterator[RawRows]:
        """See `Driver.execute`."""
        deadline_s = time.monotonic() + select.timeout_s
        with (
            self._connect(select) as connection,
            closing(get_native(connection).cursor()) as cursor,
        ):
            native = get_native(connection)
            native.set_progress_handler(lambda: time.monotonic() > deadline_s, PROGRESS_STEPS)
            try:
                yield cursor.execute(select.text, select.parameters)
            finally:
                native.set_progress_handler(None, 0)

    def _interrupt(self, native: Any) -> None:
        native.interrupt()


def _set_read_only(native: Any, _: object) -> None:
    native.execute("PRAGMA query_only = ON")


def _invalidate_on_file_change(engine: sqlalchemy.Engine, file: str) -> None:
    """Pool SQLite connections only while the file is unchanged, and add its path to open errors.

    Pooling matters because opening the file takes ten times as long as a small query. But an open
    connection would return stale rows after the file is replaced or overwritten. It would also keep
    a write-ahead log alive that other applications expect to be checkpointed.
    """

    def connect(dialect: Any, record: Any, arguments: Any, options: Any) -> Any:
        record.info.update(
            file=get_file_version(file), log=f"{os.path.realpath(file)}-wal", is_new=True
        )
        try:
            return dialect.connect(*arguments, **options)
        except sqlite3.OperationalError as error:
            raise sqlite3.OperationalError(f"{error}: {file}") from None

    def check_out(_: object, record: Any, __: object) -> None:
        if not record.info.pop("is_new", False) and record.info["file"] != get_file_version(file):
            raise exc.DisconnectionError("the file has changed")

    def check_in(_: object, record: Any) -> None:
        if record.info.get("file") is None or os.path.exists(record.info["log"]):
            record.invalidate()

    sqlalchemy.event.listen(engine, "do_connect", connect)
    sqlalchemy.event.listen(engine, "checkout", check_out)
    sqlalchemy.event.listen(engine, "checkin", check_in)
