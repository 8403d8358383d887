"""Auxiliary LevelDB stores that survive a full disk, such as the vault and the usage indexes.

A failed write may leave a partial record in LevelDB's log. LevelDB appends after it, and the
database then fails to open (google/leveldb#1180). Writes are therefore serialized, and after a
failure the database is reopened before the next write. Reopening truncates the torn record and
moves the log's content into a new, fsynced file. While the disk has no space for that, writes fail
and reads continue.

The ledger store does not recover in this way: a failed write there stops the node.
"""

import os
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from threading import Condition, Lock
from typing import Any

from ledger.errors import check_version
from node.alarms import Alarm
from node.errors import NodeError, Unavailable, UnsupportedVersion
from node.replication.storage.leveldb import (
    DISK_ERRORS,
    LARGE_STORE_OPTIONS,
    error_message,
    open_database,
    read_error,
    seek_value,
)
from node.system.active_alarms import Alarms
from node.system.files import remedy_for_message, unavailable
from node.system.threads import in_thread

VERSION_KEY = b"#"
"""The key of a store's format version, 8 bytes. No other key has this prefix."""

PAGE_KEYS = 10_000
"""Number of keys that a scan reads at a time. The store may be reopened between pages."""

SCAN_PAGE_KEYS = 500
"""The same for a scan that also reads the values."""

REOPEN_HEADROOM_BYTES = 256 * 1024
"""Free disk space required to reopen the store, in addition to the size of its logs."""

FsyncTimer = Callable[[], AbstractContextManager[None]]
"""Returns a context in which one fsynced write runs."""


class KeyValueStore:
    """A thread-safe key-value store with blocking methods.

    Every write is atomic and fsynced. Invariant: nothing is appended to the log after a failed
    write. Reads raise `Unavailable` or `StoreCorrupt` on failure.
    """

    def __init__(
        self,
        path: Path,
        *,
        version: int,
        corruption_remedy: str,
        alarms: Alarms | None = None,
        measure_fsync: FsyncTimer = nullcontext,
        is_large: bool = False,
        **options: Any,
    ) -> None:
        """Open or create the store, accessible only to the node's user.

        `corruption_remedy`, `options` and the errors are those of `open_database`.

        Args:
            version: The version of the caller's format. Increment it for a change that the release
                before would misread.
            is_large: Tune for very many small values under hashed keys.

        Raises:
            UnsupportedVersion: The store has another version. Its content is unchanged.
        """
        if is_large:
            options |= LARGE_STORE_OPTIONS
        self._read = seek_value if is_large else _get_value
        self.path = path
        self._alarms = alarms or Alarms()
        self._measure_fsync = measure_fsync
        self._options = {"corruption_remedy": corruption_remedy, **options}
        self._db: Any = open_database(path, **self._options)
        self._generation = 0
        self._write_lock = Lock()
        self._condition = Condition()
        self._shared_count = 0
        self._dropped_snapshots: list[Any] = []
        self._is_exclusive = False
        self._is_closed = False
        self._failed = False
        try:
            self._check_or_write_version(version)
        except BaseException:
            self.close()
            raise

    def _check_or_write_version(self, version: int) -> None:
        stored = self.get(VERSION_KEY)
        if stored is None and next(self.keys(b"", page_keys=1), None) is None:
            self.write({VERSION_KEY: version.to_bytes(8, "big")})
        else:
            found = int.from_bytes(stored or b"", "big")
            check_version(str(self.path), found, version, UnsupportedVersion)

    @property
    def failed(self) -> bool:
        """True if the last write failed, in which case the next one may fail too."""
        return self._failed

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        with self._shared_access() as database:
            return self._read(database, key)

    def snapshot_getter(self) -> Callable[[bytes], bytes | None]:
        """Return a `get` function that reads from a point-in-time snapshot.

        The function raises `Unavailable` once the store has been reopened.
        """
        with self._shared_access() as database:
            snapshot, generation = database.snapshot(), self._generation

        def get(key: bytes) -> bytes | None:
            with self._shared_access():
                if generation != self._generation:
                    raise Unavailable(f"{self.path} was reopened")
                return self._read(snapshot, key)

        # The binding would release the snapshot in whichever thread drops `get`, and crash if
        # another one is closing the database. The next access releases it under the lock instead.
        weakref.finalize(get, self._dropped_snapshots.append, snapshot)
        return get

    def scan(self, prefix: bytes, after: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys with this prefix and their values in order, starting after `after`.

        The scan is not isolated: it may see some concurrent writes.
        """
        return self._scan_pages(prefix, after, SCAN_PAGE_KEYS, values=True)

    def keys(
        self, prefix: bytes, *, after: bytes | None = None, page_keys: int = PAGE_KEYS
    ) -> Iterator[bytes]:
        """Yield the keys with this prefix in order, starting after `after` if it is given."""
        return (key for key, _ in self._scan_pages(prefix, after, page_keys, values=False))

    def write(self, puts: Mapping[bytes, bytes], deletes: Iterable[bytes] = ()) -> None:
        """Write atomically and durably. On `Unavailable`, nothing has been written."""
        self.prepare(puts, deletes)()

    def prepare(
        self, puts: Mapping[bytes, bytes], deletes: Iterable[bytes] = ()
    ) -> Callable[[], None]:
        """Build a write batch, and return a function that commits it like `write`.

        Call that function once, from any thread. The LevelDB binding releases the GIL for every key
        added, so prepare large batches where no other thread competes for it.
        """
        deletes = tuple(deletes)
        generation = self._generation
        prepared = None if self._failed else self._build_batch(puts, deletes)

        def write() -> None:
            with self._write_lock:
                self._reopen_if_failed()
                batch = prepared
                if batch is None or generation != self._generation:
                    batch = self._build_batch(puts, deletes)
                try:
                    with self._measure_fsync():
                        batch.write()
                except DISK_ERRORS as error:
                    raise self._record_failure(error) from None

        return write

    async def ensure_ready(self) -> None:
        """If the last write failed, reopen the store in a thread or raise `Unavailable`.

        Await this before reading on the event loop, which would otherwise block on the reopening.
        """
        if self._failed:
            await in_thread(self.write, {})

    def close(self) -> None:
        """Close the store after the reads and writes in progress have finished.

        Later reads and writes raise `Unavailable`.
        """
        with self._write_lock, self._exclusive_access():
            self._generation += 1
            self._failed = False
            self._is_closed = True
            if self._db is not None:
                self._db.close()

    # A readers-writer lock on the database handle.

    @contextmanager
    def _shared_access(self) -> Iterator[Any]:
        """Yield the open database, and prevent it from being closed during the context."""
        with self._condition:
            while self._is_exclusive:
                self._condition.wait()
            if self._is_closed:
                raise Unavailable(f"{self.path} was closed")
            if self._db is None:
                self._db = self._open()
            while self._dropped_snapshots:
                self._dropped_snapshots.pop().close()
            self._shared_count += 1
        try:
            yield self._db
        except DISK_ERRORS as error:
            remedy = self._options["corruption_remedy"]
            raise read_error(error, str(self.path), corruption_remedy=remedy) from None
        finally:
            with self._condition:
                self._shared_count -= 1
                if self._is_exclusive:
                    self._condition.notify_all()

    @contextmanager
    def _exclusive_access(self) -> Iterator[None]:
        """Wait until the database is unused, and block new users during the context."""
        with self._condition:
            self._is_exclusive = True
            self._condition.wait_for(lambda: not self._shared_count)
        try:
            yield
        finally:
            with self._condition:
                self._is_exclusive = False
                self._condition.notify_all()

    def _build_batch(self, puts: Mapping[bytes, bytes], deletes: Iterable[bytes]) -> Any:
        with self._shared_access() as database:
            batch = database.write_batch(sync=True)
            for key, value in puts.items():
                batch.put(key, value)
            for key in deletes:
                batch.delete(key)
            return batch

    def _scan_pages(
        self, prefix: bytes, last: bytes | None, page_keys: int, *, values: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        while True:
            page: list[tuple[bytes, bytes]] = []
            with self._shared_access() as database:
                start = prefix if last is None else last + b"\x00"
                with database.raw_iterator() as iterator:
                    iterator.seek(start)
                    while len(page) < page_keys and iterator.valid():
                        key = iterator.key()
                        if not key.startswith(prefix):
                            break
                        page.append((key, iterator.value() if values else b""))
                        iterator.next()
            yield from page
            if len(page) < page_keys:
                return
            last = page[-1][0]

    # Recovery from failed writes.

    def _reopen_if_failed(self) -> None:
        if not self._failed:
            return
        try:
            self._check_free_space()
            with self._exclusive_access():
                if self._db is not None:
                    self._db.close()
                    self._db = None
                self._db = self._open()
        except OSError as error:
            raise self._record_failure(error) from None
        except NodeError as error:
            self._raise_alarm(error)
            raise
        self._failed = False
        self._alarms.clear("disk-unavailable", about=str(self.path))

    def _open(self) -> Any:
        self._generation += 1
        return open_database(self.path, **self._options)

    def _check_free_space(self) -> None:
        """Raise `OSError` unless the disk has enough space to rewrite the logs."""
        probe = self.path / "space-probe"
        size = REOPEN_HEADROOM_BYTES + sum(log.stat().st_size for log in self.path.glob("*.log"))
        try:
            with probe.open("wb") as file:
                file.write(bytes(size))
                file.flush()
                os.fsync(file.fileno())
        finally:
            probe.unlink(missing_ok=True)

    def _record_failure(self, error: Exception) -> Unavailable:
        """Mark the store for reopening, raise an alarm, and return the error to raise."""
        self._failed = True
        converted = (
            unavailable(error, self.path)
            if isinstance(error, OSError) and error.errno
            else Unavailable(
                f"{self.path}: {error_message(error)}",
                remedy=remedy_for_message(error_message(error)),
            )
        )
        self._raise_alarm(converted)
        return converted

    def _raise_alarm(self, error: NodeError) -> None:
        detail = f"{error}. {error.remedy}"
        self._alarms.activate(Alarm("disk-unavailable", detail), about=str(self.path))


def _get_value(source: Any, key: bytes) -> bytes | None:
    value: bytes | None = source.get(key)
    return value
