"""The stores on LevelDB: opened with paranoid checks, written in synced batches only.

Each batch for the ledger carries its number. The watermark beside the node's keys has it too, so a
store that silently dropped its tail is noticed. After an unsynced LevelDB write, a power loss can
leave a store that does not open, so every write is synced. A write that a power loss interrupted is
cut off before LevelDB sees it (`node.storage.torn_write`).
"""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import structlog

from audit.sources import leveldb
from ledger import store_keys
from ledger.store_keys import read_leaf
from ledger.tree import NodeReader, TileRoots, node_reader
from ledger.types import TreeSize
from node.errors import StoreInUse, StoreMissing, Unavailable
from node.replica.errors import StoreCorrupt
from node.replica.ports import Batch, StoreReader, Watermark
from node.replica.raft import read_hard_state
from node.storage.torn_write import cut_torn_end
from node.storage.watermark import WatermarkFile, check_not_behind
from node.system.files import give_owner, private_folder, remedy_of, unavailable

# The watermark: progress behind which this node must not fall. It is a small file beside the node's
# keys, outside every backup.
#
# The file has two slots that are written in turn, so a torn write leaves the other one:
#
#     slot = SHA-256 of the rest (32) ‖ batch number ‖ term ‖ signed height (8 bytes each)
#            ‖ 1 and the vote (32), or 33 zero bytes
#
# It is written after a batch is durable and not synced. So it may be behind the store, never ahead
# of it.


WRITE_BUFFER_BYTES = 16 * 1024 * 1024
BLOCK_CACHE_BYTES = 8 * 1024 * 1024
OPEN_FILES_MAX = 180
"""Limit of tables, of 2 MB each, that are mapped at a time.

With ten million records the whole node then has 280 MB in memory. A hundred more tables bring a
twentieth more records a second, and take 60 MB.
"""

LAST_READ_S = 10.0
"""Longest wait of a store that closes for the calls that read it, in seconds."""

_SCATTERED = (
    store_keys.NONCE,
    store_keys.STATE_PAGE,
    store_keys.RECORD,
    store_keys.STATE_VALUE,
)
"""Kinds of keys that are hashes, or that begin with one of a few names before a hash."""

FAILURES = (leveldb.Error, OSError)
"""Errors that an open database raises when its disk fails."""

LOCKED = re.compile("already held by process|LOCK: Resource temporarily unavailable")
"""LevelDB's words if another process, or this one, has the database open."""

log = structlog.get_logger("concordat")


def open_database(path: Path, *, if_damaged: str, **options: Any) -> Any:
    """Open a LevelDB of this node with paranoid checks, or create it.

    if_damaged: remedy for a damaged one. options: LevelDB's. Blocks of tables are compressed where
    that is quick: without it, a ledger needs 1.5 times as much disk space. Raises StoreInUse,
    StoreCorrupt, Unavailable.
    """
    try:
        private_folder(path)
        _check_not_headless(path)
        for cut in cut_torn_end(path):
            log.warning("a torn end was cut", **asdict(cut))
        return leveldb.DB(
            str(path),
            create_if_missing=True,
            paranoid_checks=True,
            compression=leveldb.COMPRESSION,
            **options,
        )
    except (leveldb.CorruptionError, StoreCorrupt) as error:
        raise StoreCorrupt(f"{path} is damaged: {said(error)}", remedy=if_damaged) from None
    except leveldb.Error as error:
        if LOCKED.search(said(error)):
            raise StoreInUse(f"{path} is in use by another process") from None
        raise Unavailable(f"{path}: {said(error)}", remedy=remedy_of(said(error))) from None
    except OSError as error:
        raise unavailable(error, None if error.filename else path) from None


def _check_not_headless(path: Path) -> None:
    """Check that a store with content has its file CURRENT. Raises StoreCorrupt.

    Without it, LevelDB would begin anew and remove the content. An interrupted first start leaves
    none.
    """
    if not (path / "CURRENT").exists():
        for file in path.iterdir():
            if file.suffix in (".ldb", ".sst", ".log") and file.stat().st_size:
                raise StoreCorrupt(f"the file CURRENT is gone, and {file.name} is there")


def said(error: Exception) -> str:
    """Return the words of an error. LevelDB's come as bytes."""
    words = error.args[0] if error.args else ""
    return words.decode("utf-8", "replace") if isinstance(words, bytes) else str(error)


class _Reads:
    """The calls that read LevelDB now, from any thread. `end` follows each `begin`.

    LevelDB crashes the process if it closes during a call. To add to a list and to take from it are
    atomic, and cost less than a lock.
    """

    __slots__ = ("_closed", "_under_way", "end")

    def __init__(self) -> None:
        self._closed = False
        self._under_way: list[None] = []
        self.end = self._under_way.pop

    def begin(self) -> None:
        """Begin a call. Raises Unavailable once the store closes."""
        self._under_way.append(None)
        if self._closed:
            self._under_way.pop()
            raise Unavailable("the ledger's store is closed", remedy="Start the node again.")

    def close(self) -> bool:
        """Refuse further calls, and wait for those under way.

        Returns False if one takes longer than `LAST_READ_S`, as on a disk that does not answer.
        """
        self._closed = True
        late_s = time.monotonic() + LAST_READ_S
        while self._under_way and time.monotonic() < late_s:
            time.sleep(0.001)
        return not self._under_way


class LevelStore:
    """One node's store. Reads are safe from any thread; writes come one at a time."""

    def __init__(self, path: Path) -> None:
        """Open or create the store. Raises StoreInUse, StoreCorrupt or Unavailable."""
        self.path = path
        self._reads = _Reads()
        self._db = open_database(
            path,
            if_damaged=StoreCorrupt.remedy,
            write_buffer_size=WRITE_BUFFER_BYTES,
            lru_cache_size=BLOCK_CACHE_BYTES,
            max_open_files=OPEN_FILES_MAX,
            bloom_filter_bits=10,
        )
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
        """Write all of the batch, synced. Raises Unavailable. The node must then stop (R42)."""
        self.prepare(batch)()

    def prepare(self, batch: Batch) -> Callable[[], None]:
        """Return a function that writes the batch. Call it once, from any thread.

        Call it before the next batch is prepared. It raises as `write` does. LevelDB releases the
        interpreter's lock for every key that it gets, and a separate thread has to compete for the
        lock each time. So it is better to prepare a small batch beforehand.
        """
        assert batch.number == self.batch_number + 1, "batches are numbered without gaps"
        writes = self._db.write_batch(sync=True)
        for key, value in batch.puts.items():
            writes.put(key, value)
        for key in batch.deletes:
            writes.delete(key)
        writes.put(store_keys.BATCH_MARK, batch.number.to_bytes(8, "big"))

        def write() -> None:
            try:
                writes.write()
            except FAILURES as error:
                raise Unavailable(
                    f"writing to {self.path} failed: {said(error)}",
                    remedy="Make room or replace the disk, then start the node again.",
                ) from None
            self.batch_number = batch.number

        return write

    def snapshot(self) -> "Snapshot":
        """Return a snapshot of the store as of now."""
        self._reads.begin()
        try:
            return Snapshot(self._db.snapshot(), self._reads)
        finally:
            self._reads.end()

    def close(self) -> None:
        """Close the store. All writes must have ended. The folder's owner gets what root made.

        Later reads raise Unavailable. If a read does not end, LevelDB stays open until the process
        ends. That loses nothing, because every write is synced.
        """
        if self._reads.close():
            self._db.close()
        for path in self.path.glob("*"):  # none if somebody has removed the folder
            give_owner(path, like=self.path)


class Snapshot:
    """The store's durable content at one moment, without later writes."""

    __slots__ = ("_reads", "_snapshot")

    def __init__(self, snapshot: Any, reads: _Reads) -> None:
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


def _release(source: Any, reads: _Reads) -> None:
    """Close a snapshot or an iterator, unless the store has closed it."""
    with suppress(Unavailable):
        reads.begin()
        try:
            source.close()
        finally:
            reads.end()


def _get(source: Any, key: bytes, reads: _Reads) -> bytes | None:
    """Return the value at `key`, or None. If keys are hashes, an iterator reads it.

    LevelDB's own `Get` counts how often it looked into more than one file in vain. After a hundred
    times it rewrites the file, and ten others with it. With hashes that happened all the time, and
    caused most writes of a node with a long ledger. An iterator takes 3 to 6 µs more. It also reads
    a neighbour's block at each level, which among entries and attachments may have megabytes.
    """
    reads.begin()
    try:
        if key[:1] not in _SCATTERED:
            stored: bytes | None = source.get(key, verify_checksums=True)
            return stored
        found = source.raw_iterator(verify_checksums=True)
        try:
            found.seek(key)
            return found.value() if found.valid() and found.key() == key else None
        finally:
            found.close()
    except leveldb.Error as error:
        raise unread(error) from None
    finally:
        reads.end()


def _scan(
    source: Any, start: bytes, stop: bytes, reads: _Reads, *, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    found = None
    try:
        while True:
            reads.begin()
            try:
                if found is None:
                    # Backwards, `plyvel` leaves out a key that is `start` itself.
                    first = None if reverse else start
                    found = source.iterator(
                        start=first, stop=stop, reverse=reverse, verify_checksums=True
                    )
                pair = next(found, None)
            finally:
                reads.end()
            if pair is None or pair[0] < start:
                return
            yield pair
    except leveldb.Error as error:
        raise unread(error) from None
    finally:
        if found is not None:
            _release(found, reads)


def unread(
    error: Exception, what: str = "the ledger's store", *, if_damaged: str = StoreCorrupt.remedy
) -> StoreCorrupt | Unavailable:
    """Return the error for a failed read: the data is damaged, or cannot be reached now."""
    words = said(error)
    if isinstance(error, leveldb.CorruptionError):
        return StoreCorrupt(f"{what} is damaged: {words}", remedy=if_damaged)
    return Unavailable(f"reading {what} failed: {words}", remedy=remedy_of(words))


# Writes of the replica's batches, one at a time: small ones on the loop while the disk is quick.
#
# A thread costs two wake-ups for every batch. That is more than a quick disk takes, and the loop
# has little else to do while few records come. Large batches, and all of them while the disk is
# slow, go to a thread of their own. Meanwhile the loop receives, answers, and notices that the disk
# stalls.


# The ledger in a store, for reading: its state and its Merkle tree.
#
# The store has the leaves and the full tiles. Any proof can be made from them.


class StateView:
    """The contracts' view of the durable state, or of one snapshot of it."""

    __slots__ = ("reader",)

    def __init__(self, reader: StoreReader) -> None:
        self.reader = reader

    def get(self, key: bytes) -> bytes | None:
        """Return the state value at `key`, or None."""
        return self.reader.get(store_keys.state_key(key))


def stored_nodes(reader: StoreReader, size: TreeSize, roots: TileRoots) -> NodeReader:
    """Return a reader of the hashes in the tree of `size` leaves, at most the certified size.

    roots: of the store's full tiles, as far as they are known.
    """

    def tile(level: int, index: int) -> bytes:
        stored = reader.get(store_keys.tile_key(level=level, index=index))
        assert stored is not None, "what is certified is stored"
        return stored

    return node_reader(size, leaf=partial(read_leaf, reader.get), tile=tile, roots=roots)


def open_node_store(data: Path, *, keys: Path) -> LevelStore:
    """Open a node's store, or create its first one.

    Raises StoreMissing, and then leaves nothing behind; StoreInUse, StoreCorrupt or Unavailable.
    """
    check_store_there(data, keys=keys)
    return LevelStore(data)


def check_store_there(data: Path, *, keys: Path) -> None:
    """Check that the store that a node has written is still there. Raises StoreMissing."""
    if (keys / "watermark").exists() and not (data / "CURRENT").exists():
        with closing(WatermarkFile(keys / "watermark")) as watermark:
            batches = watermark.read().batch_number
        if batches:
            raise StoreMissing(
                f"{data} is empty, and this node has written {batches} batches there"
            )


def check_store(mark: Watermark, store: LevelStore) -> None:
    """Check that a store exists and is at least as new as the mark.

    Raises StoreMissing, StoreBehind.
    """
    if store.batch_number == 0 < mark.batch_number:
        raise StoreMissing(
            f"{store.path} is empty, and this node has written {mark.batch_number} batches there"
        )
    signed = store.get(store_keys.SIGNED_MARK)
    check_not_behind(
        mark,
        batch_number=store.batch_number,
        term=read_hard_state(store.get(store_keys.HARD_STATE_MARK)).term,
        signed_height=0 if signed is None else store_keys.read_number(signed),
    )


# Stores beside the ledger, for the node's own data, in a LevelDB that survives a full disk.
#
# A failed write may leave part of a record in LevelDB's log. LevelDB writes on behind it, and then
# the store does not open again (google/leveldb#1180). So writes come one at a time. After a failed
# one the store is opened anew before the next. That cuts off the torn end, and puts the log's
# content into a new file, synced. While the disk has no room for this, writes are refused and reads
# go on. The ledger's own store is not mended: there a failed write ends the node.
