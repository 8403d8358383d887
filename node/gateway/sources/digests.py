"""Digests of the files that sources read, by which a department's nodes compare their copies."""

import hashlib
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

UNREADABLE = "unreadable"

PAUSE_FACTOR = 9
"""A file that keeps changing is read for at most a tenth of the time."""

BATCH_ROWS = 5_000
"""Rows per statement. Unless it has a write-ahead log, SQLite blocks writers during each one."""


class LocalFile(NamedTuple):
    """The file of a source and, if it is a SQLite database, the table or view."""

    path: Path
    table: str | None = None


class Reading(NamedTuple):
    """What a file contained at one time. Times are Unix times.

    Attributes:
        digest: The digest, or `UNREADABLE`.
        changed_ms: When the file was last written or renamed, or 0 if that is unknown. Unlike the
            modification time, `cp -p` and `mv` do not preserve it.
        checked_ms: When the file had this content.
    """

    digest: str
    changed_ms: int
    checked_ms: int


class FileDigest:
    """The cached digest of a file.

    Attributes:
        value: The digest, `UNREADABLE`, or None until the current content has been read.
        reading: The latest result, even if the file has changed since. None before the first.
    """

    def __init__(self, file: LocalFile) -> None:
        self.value: str | None = None
        self.reading: Reading | None = None
        self._file = file
        self._version: object = None
        self._pause_until_s = 0.0

    def refresh(self) -> None:
        """Read the file if it has changed. Blocking."""
        path, table = self._file
        now_ms = time.time_ns() // 1_000_000
        try:
            version, changed_ms = _read_version(path)
            if version != self._version or self.value is None:
                self.value = self._version = None
                started_s = time.monotonic()
                if started_s < self._pause_until_s:
                    return
                self.value = _hash_file(path) if table is None else _hash_rows(path, table)
                self._version = version
                ended_s = time.monotonic()
                self._pause_until_s = ended_s + PAUSE_FACTOR * (ended_s - started_s)
        except OSError, UnicodeError, sqlite3.Error:
            self.value, self._version, changed_ms = UNREADABLE, None, 0
        self.reading = Reading(self.value, changed_ms, now_ms)


def _read_version(path: Path) -> tuple[list[int], int]:
    """Return a value that changes with the file, and `Reading.changed_ms`."""
    status = path.stat()
    changed_ns = status.st_ctime_ns
    version = [status.st_mtime_ns, status.st_ctime_ns, status.st_size, status.st_ino]
    with suppress(OSError):  # SQLite may commit to its write-ahead log alone
        status = Path(f"{path.resolve()}-wal").stat()
        version += [status.st_mtime_ns, status.st_size]
        if status.st_size:  # a reader creates an empty one
            changed_ns = max(changed_ns, status.st_mtime_ns)
    return version, changed_ns // 1_000_000


def _hash_file(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _hash_rows(path: Path, table: str) -> str:
    """Hash rows in any order, because SQLite files with equal rows rarely have equal bytes."""
    total = 0
    with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True)) as database:
        listing = "SELECT name FROM sqlite_master WHERE rootpage AND type = 'table'"
        tables = [name for (name,) in database.execute(listing) if not name.startswith("sqlite_")]
        matching = [name for name in tables if name.lower() == table.lower()]
        database.text_factory = lambda data: data.decode(errors="surrogateescape")
        for name in matching or tables:  # a view's own rows may depend on the time
            for row in _read_rows(database, name):
                total += int.from_bytes(hashlib.sha256(repr((name, row)).encode()).digest())
    return f"{total:x}"


def _read_rows(database: sqlite3.Connection, table: str) -> Iterator[tuple[object, ...]]:
    """Yield a table's rows, in batches by row ID or, without one, by primary key."""
    key_columns = database.execute("SELECT name FROM pragma_index_info(?)", (table,))
    key = [_quote(name) for (name,) in key_columns] or ["_rowid_"]
    columns, placeholders = ", ".join(key), ", ".join("?" * len(key))
    select = f"SELECT {columns}, * FROM {_quote(table)}"  # noqa: S608 - quoted
    order = f"ORDER BY {columns} LIMIT {BATCH_ROWS}"
    rows = database.execute(f"{select} {order}").fetchall()
    while True:
        yield from (row[len(key) :] for row in rows)
        if len(rows) < BATCH_ROWS:
            return
        after = f"{select} WHERE ({columns}) > ({placeholders}) {order}"
        rows = database.execute(after, rows[-1][: len(key)]).fetchall()


def _quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
