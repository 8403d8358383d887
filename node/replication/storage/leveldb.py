"""The ledger store on LevelDB, and the helpers shared by all of a node's LevelDB databases.

Databases are opened with paranoid checks. Every write is fsynced, because a power loss after
an unsynced write can leave a database that does not open. A write that a power loss interrupted is
truncated before LevelDB sees it (`node.replication.storage.torn_write`).

Each ledger batch stores its sequence number. The watermark file records it too, which detects a
store that has silently lost its latest writes (`node.replication.storage.watermark`).
"""

import os
import re
import shutil
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import structlog

from common import leveldb
from common.leveldb_files import copy_store
from common.paths import path_exists
from ledger import store_keys
from ledger.store_keys import read_leaf
from ledger.tree import NodeReader, TileRoots, node_reader
from ledger.types import TreeSize
from node.errors import StoreInUse, StoreMissing, Unavailable, UnsupportedVersion
from node.replication.replica.chain import check_store_version
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.ports import Batch, StoreReader, Watermark
from node.replication.replica.raft import read_hard_state
from node.replication.storage.torn_write import truncate_torn_writes
from node.replication.storage.watermark import WatermarkFile, check_not_behind
from node.system.files import make_private_directory, remedy_for_message, unavailable

LARGE_STORE_OPTIONS: Mapping[str, Any] = {
    "write_buffer_size": 16 * 1024 * 1024,
    "max_file_size": 8 * 1024 * 1024,
    "max_open_files": 250,
}
"""LevelDB options for the stores that grow with the traffic: ledger, vault and usage indexes.

Each compaction lists all files, so a large store needs fewer than the default size of 2 MB gives.
Files of 32 MB would nearly double the ledger's disk writes. Open files are memory-mapped, up to
2 GB per store: that counts as resident memory, but is page cache that the kernel can evict.
"""

CLOSE_TIMEOUT_S = 10.0
"""How long closing a store waits for reads in progress, in seconds."""

_HASHED_KEY_PREFIXES = (
    store_keys.NONCE,
    store_keys.STATE_PAGE,
    store_keys.RECORD,
    store_keys.STATE_VALUE,
)
"""Prefixes of the keys that are hashes, or that are one of a few names followed by a hash."""

DISK_ERRORS = (leveldb.Error, OSError)
"""Errors that an open database raises when its disk fails."""

LOCKED_PATTERN = re.compile("already held by process|LOCK: Resource temporarily unavailable")
"""Matches LevelDB's error message when this or another process has the database open."""

log = structlog.get_logger("concordat")


def open_database(path: Path, *, corruption_remedy: str, **options: Any) -> Any:
    """Open or create a LevelDB database with paranoid checks.

    Table blocks are compressed if a fast codec is available. Without compression a ledger needs 1.5
    times the disk space.

    Args:
        corruption_remedy: The remedy to report if the database is corrupt.
        options: Passed to LevelDB.

    Raises:
        StoreInUse: Another process has the database open.
        StoreCorrupt: The database is damaged.
        Unavailable: Any other I/O error.
    """
    try:
        make_private_directory(path)
        for copy in path.glob("copy-*"):  # left by a process that was killed in `copy_database`
            shutil.rmtree(copy, ignore_errors=True)
        _check_current_file(path)
        for truncation in truncate_torn_writes(path):
            log.warning("truncated a torn write", **asdict(truncation))
        return leveldb.DB(
            str(path),
            create_if_missing=True,
            paranoid_checks=True,
            compression="snappy",
            **options,
        )
    except (leveldb.CorruptionError, StoreCorrupt) as error:
        raise StoreCorrupt(
            f"{path} is damaged: {error_message(error)}", remedy=corruption_remedy
        ) from None
    except leveldb.Error as error:
        if LOCKED_PATTERN.search(error_message(error)):
            raise StoreInUse(f"{path} is in use by another process") from None
        raise Unavailable(
            f"{path}: {error_message(error)}", remedy=remedy_for_message(error_message(error))
        ) from None
    except OSError as error:
        raise unavailable(error, None if error.filename else path) from None


@contextmanager
def copy_database(path: Path, *, corruption_remedy: str) -> Iterator[Path]:
    """Provide a copy of a closed database, because opening the original would lock and change it.

    The copy is in a subdirectory, so that its tables can be hard links.
    """
    with TemporaryDirectory(prefix="copy-", dir=path if path_exists(path) else None) as copy:
        try:
            if path_exists(path / "CURRENT"):
                copy_store(path, Path(copy))
            elif path_exists(path):
                _check_current_file(path)
        except StoreCorrupt as error:
            raise StoreCorrupt(f"{path} is damaged: {error}", remedy=corruption_remedy) from None
        try:
            yield Path(copy)
        except (StoreCorrupt, UnsupportedVersion) as error:
            raise type(error)(str(error).replace(copy, str(path)), remedy=error.remedy) from None


def is_locked(path: Path) -> bool:
    """Return whether another process has a database open. It releases this process's own lock."""
    with suppress(OSError), (path / "LOCK").open("rb") as lock:
        try:
            os.lockf(lock.fileno(), os.F_TEST, 0)
        except BlockingIOError, PermissionError:
            return True
    return False


def _check_current_file(path: Path) -> None:
    """Raise `StoreCorrupt` if a database has data but no CURRENT file.

    LevelDB would otherwise reinitialize it and delete the data. An interrupted first start leaves
    no data, so it passes this check.
    """
    if not path_exists(path / "CURRENT"):
        for file in path.iterdir():
            if file.suffix in (".ldb", ".sst", ".log") and file.stat().st_size:
                raise StoreCorrupt(f"the file CURRENT is missing, but {file.name} exists")


def error_message(error: Exception) -> str:
    """Return an exception's message. LevelDB's messages are bytes."""
    message = error.args[0] if error.args else ""
    return message.decode("utf-8", "replace") if isinstance(message, bytes) else str(error)


class _ReadTracker:
    """Counts the LevelDB reads in progress on any thread. Pair each `begin` with an `end`.

    Closing LevelDB during a read crashes the process. The counter is a list, because `append` and
    `pop` are atomic and cheaper than a lock.
    """

    __slots__ = ("_closed", "_in_progress", "end")

    def __init__(self) -> None:
        self._closed = False
        self._in_progress: list[None] = []
        self.end = self._in_progress.pop

    def begin(self) -> None:
        """Register a read. Raises `Unavailable` if the store is closing or closed."""
        self._in_progress.append(None)
        if self._closed:
            self._in_progress.pop()
            raise Unavailable("the ledger store is closed", remedy="Restart the node.")

    def close(self) -> bool:
        """Reject new reads, and wait for those in progress.

        Returns False if one outlasts `CLOSE_TIMEOUT_S`, for example on a stalled disk.
        """
        self._closed = True
        deadline_s = time.monotonic() + CLOSE_TIMEOUT_S
        while self._in_progress and time.monotonic() < deadline_s:
            time.sleep(0.001)
        return not self._in_progress


class LedgerStore:
    """A node's ledger store. Reads are thread-safe. Writes must not overlap."""

    def __init__(self, path: Path) -> None:
        """Open or create the store. Raises `UnsupportedVersion`, or as `open_database` does."""
        self.path = path
        self._reads = _ReadTracker()
        self._db = open_database(
            path,
            corruption_remedy=StoreCorrupt.remedy,
            bloom_filter_bits=10,
            **LARGE_STORE_OPTIONS,
        )
        # Before any other read: in another layout, the store could look empty or rolled back.
        if store_keys.read_store_version(self.get) is not None:
            try:
                check_store_version(self.get)
            except UnsupportedVersion:
                self.close()
                raise
        mark = self.get(store_keys.BATCH_MARK)
        self.batch_number = 0 if mark is None else int.from_bytes(mark[:8], "big")

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        return _get(self._db, key, self._reads)

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop."""
        return _scan(self._db, start, stop, self._reads, reverse=reverse)

    def write(self, batch: Batch) -> None:
        """Write a batch atomically and fsync it.

        Raises:
            Unavailable: The write failed. The node must stop, since the disk's state is unknown.
        """
        self.prepare(batch)()

    def prepare(self, batch: Batch) -> Callable[[], None]:
        """Build a write batch, and return a function that commits it like `write`.

        Call that function once, from any thread, before preparing the next batch.

        The LevelDB binding releases the GIL for every key added, and a worker thread would have to
        compete for it each time. Small batches are therefore best prepared on the event loop.
        """
        assert batch.number == self.batch_number + 1, "batches are numbered without gaps"
        write_batch = self._db.write_batch(sync=True)
        for key, value in batch.puts.items():
            write_batch.put(key, value)
        for key in batch.deletes:
            write_batch.delete(key)
        write_batch.put(store_keys.BATCH_MARK, batch.number.to_bytes(8, "big"))

        def write() -> None:
            try:
                write_batch.write()
            except DISK_ERRORS as error:
                raise Unavailable(
                    f"writing to {self.path} failed: {error_message(error)}",
                    remedy="Free disk space or replace the disk, then restart the node.",
                ) from None
            self.batch_number = batch.number

        return write

    def snapshot(self) -> Snapshot:
        """Return a point-in-time snapshot of the store."""
        self._reads.begin()
        try:
            return Snapshot(self._db.snapshot(), self._reads)
        finally:
            self._reads.end()

    def close(self) -> None:
        """Close the store, after all writes have finished. Later reads raise `Unavailable`.

        If a read hangs, LevelDB stays open until the process exits. That loses nothing, because
        every write is fsynced.
        """
        if self._reads.close():
            self._db.close()


class Snapshot:
    """A read-only, point-in-time view of the store."""

    __slots__ = ("_reads", "_snapshot")

    def __init__(self, snapshot: Any, reads: _ReadTracker) -> None:
        self._snapshot = snapshot
        self._reads = reads

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        return _get(self._snapshot, key, self._reads)

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop."""
        return _scan(self._snapshot, start, stop, self._reads, reverse=reverse)

    def close(self) -> None:
        """Release the snapshot, so that the store can reclaim its old data."""
        _release(self._snapshot, self._reads)


def _release(source: Any, reads: _ReadTracker) -> None:
    """Close a snapshot or an iterator, unless it was closed along with the store."""
    with suppress(Unavailable):
        reads.begin()
        try:
            source.close()
        finally:
            reads.end()


def seek_value(source: Any, key: bytes) -> bytes | None:
    """Read a hashed key from a LevelDB database or snapshot. Returns None if it is absent.

    LevelDB's `Get` counts lookups that had to search more than one file, and after a hundred it
    compacts the file with ten others (seek compaction). Hashed keys trigger this constantly, which
    causes most disk writes of a large store. An iterator avoids it for 3 to 6 µs more. It also
    reads a neighbouring block on each level, so it does not suit keys beside very large values.
    """
    with source.raw_iterator(verify_checksums=True) as iterator:
        iterator.seek(key)
        return iterator.value() if iterator.valid() and iterator.key() == key else None


def _get(source: Any, key: bytes, reads: _ReadTracker) -> bytes | None:
    """Return the value at `key`, or None."""
    reads.begin()
    try:
        if key[:1] in _HASHED_KEY_PREFIXES:
            return seek_value(source, key)
        stored: bytes | None = source.get(key, verify_checksums=True)
        return stored
    except leveldb.Error as error:
        raise read_error(error) from None
    finally:
        reads.end()


def _scan(
    source: Any, start: bytes, stop: bytes, reads: _ReadTracker, *, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    iterator = None
    try:
        while True:
            reads.begin()
            try:
                if iterator is None:
                    # In reverse, `plyvel` would skip a key that equals `start`.
                    first = None if reverse else start
                    iterator = source.iterator(
                        start=first, stop=stop, reverse=reverse, verify_checksums=True
                    )
                pair = next(iterator, None)
            finally:
                reads.end()
            if pair is None or pair[0] < start:  # a reverse scan has passed `start`
                return
            yield pair
    except leveldb.Error as error:
        raise read_error(error) from None
    finally:
        if iterator is not None:
            _release(iterator, reads)


def read_error(
    error: Exception,
    store_name: str = "the ledger store",
    *,
    corruption_remedy: str = StoreCorrupt.remedy,
) -> StoreCorrupt | Unavailable:
    """Convert the exception of a failed read into `StoreCorrupt` or `Unavailable`."""
    message = error_message(error)
    if isinstance(error, leveldb.CorruptionError):
        return StoreCorrupt(f"{store_name} is damaged: {message}", remedy=corruption_remedy)
    return Unavailable(
        f"reading {store_name} failed: {message}", remedy=remedy_for_message(message)
    )


def tree_node_reader(reader: StoreReader, size: TreeSize, roots: TileRoots) -> NodeReader:
    """Return a reader of the Merkle tree hashes, computed from the stored leaves and full tiles.

    Args:
        size: Number of leaves in the tree, at most the certified size.
        roots: Cache of the roots of full tiles.
    """

    def tile(level: int, index: int) -> bytes:
        stored = reader.get(store_keys.tile_key(level=level, index=index))
        assert stored is not None, "certified tiles are stored"
        return stored

    return node_reader(size, leaf=partial(read_leaf, reader.get), tile=tile, roots=roots)


def open_node_store(data: Path, *, keys: Path) -> LedgerStore:
    """Open a node's store, or create it on the first start.

    Raises:
        StoreMissing: The node had a store and it is gone. No new one is created.
        NodeError: As for `open_database`.
    """
    check_store_exists(data, keys=keys)
    return LedgerStore(data)


def check_store_exists(data: Path, *, keys: Path) -> None:
    """Raise `StoreMissing` if the watermark shows that there was a store, and it is gone."""
    if path_exists(keys / "watermark") and not path_exists(data / "CURRENT"):
        with closing(WatermarkFile(keys / "watermark")) as watermark:
            batches = watermark.read().batch_number
        if batches:
            raise StoreMissing(
                f"{data} is empty, but this node has written {batches} batches there"
            )


def check_store(watermark: Watermark, store: LedgerStore) -> None:
    """Check a store against its watermark.

    Raises:
        StoreMissing: The store is empty, but the watermark is not.
        StoreBehind: The store is older than the watermark.
    """
    if store.batch_number == 0 < watermark.batch_number:
        raise StoreMissing(
            f"{store.path} is empty, but this node has written {watermark.batch_number} batches "
            "there"
        )
    signed = store.get(store_keys.SIGNED_MARK)
    check_not_behind(
        watermark,
        batch_number=store.batch_number,
        term=read_hard_state(store.get(store_keys.HARD_STATE_MARK)).term,
        signed_height=0 if signed is None else store_keys.read_number(signed),
    )
