"""LevelDB journal of the exchanges that a department has imported in bulk.

Every write is fsynced, and all of the content can be rebuilt from the ledger. A side is "r" for
receipts or "a" for acknowledgements.

| key                       | value                                                         |
|---------------------------|---------------------------------------------------------------|
| `d` side, exchange id     | empty: the item is on the ledger                              |
| `n` side                  | next leaf to scan for imports by the department's other nodes |
| `x` grant id, exchange id | the acknowledgement that matches the receipt, once indexed    |
| `g` grant id              | number of the grant's receipt lines that are indexed          |

A record that is being submitted is stored in a file beside the database, to avoid LevelDB's write
amplification. The file is fsynced before submission, so a file that a power loss left incomplete
belongs to a record that was never submitted.

Nearly every exchange in a stream is new, and a database lookup would take longer than all other
work on it. An in-memory Bloom filter therefore avoids most lookups.
"""

import os
from array import array
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from common.files import fsync_directory
from contracts.exchanges import Acknowledgement, parse_item
from ledger.codec import encode
from node.replication.storage.kv_store import KeyValueStore
from node.system.active_alarms import Alarms
from node.system.files import make_private_directory, unavailable

VERSION = 1
"""The version of this layout and of the files of pending records."""

WRITE_BUFFER_BYTES = 8 * 1024 * 1024

OPEN_FILES_MAX = 100
"""Maximum number of open database files. Few are read, and each uses memory."""

FILTER_BYTES = 16 * 1024 * 1024
"""Size of the Bloom filter, a power of two. Ten million exchanges give 1 false positive in 120."""

FILE_BYTES = 16 * 1024 * 1024
"""Size of database files.

Exchange ids are random, so compactions rewrite almost every file, and fewer files are cheaper.
"""

CORRUPTION_REMEDY = (
    "The ledger and this node's keys are intact: keep them. Stop the node, restore this "
    "directory from a copy or move it away, and start the node. Without it, the node rebuilds "
    "the journal from the ledger."
)
"""Remedy for a journal that cannot be opened."""

LOAD_BATCH_SIZE = 10_000
"""Number of keys that are added to the Bloom filter at a time while it is loaded."""


class BulkJournal:
    """Deduplicates bulk imports. Call `load` before `find_recorded` or `end`."""

    def __init__(self, path: Path, alarms: Alarms | None = None) -> None:
        """Open or create the journal.

        Raises:
            StoreInUse: Another process has it open.
            StoreCorrupt: The database is corrupt.
            Unavailable: The disk cannot be accessed.
        """
        self._store = KeyValueStore(
            path,
            version=VERSION,
            corruption_remedy=CORRUPTION_REMEDY,
            alarms=alarms,
            write_buffer_size=WRITE_BUFFER_BYTES,
            max_file_size=FILE_BYTES,
            max_open_files=OPEN_FILES_MAX,
            bloom_filter_bits=10,
        )
        self._pending_directory = path.with_name(f"{path.name}-pending")
        make_private_directory(self._pending_directory)
        self._filter: _BloomFilter | None = None

    async def ready(self) -> None:
        """Prepare the journal for reads on the event loop, or raise `Unavailable`."""
        await self._store.ensure_ready()

    def load(self) -> None:
        """Fill the Bloom filter on the first call. Blocks for 0.3 s per million exchanges."""
        if self._filter is None:
            bloom = _BloomFilter()
            exchange_ids: list[bytes] = []
            for key in self._store.keys(b"d"):
                exchange_ids.append(key[2:])
                if len(exchange_ids) == LOAD_BATCH_SIZE:
                    bloom.add(exchange_ids)
                    exchange_ids.clear()
            bloom.add(exchange_ids)
            self._filter = bloom

    def find_recorded(self, side: str, exchange_ids: Sequence[bytes]) -> set[bytes]:
        """Return those of the exchanges that are on the ledger."""
        assert self._filter is not None, "the journal has been loaded"
        prefix = b"d" + side.encode()
        candidates = self._filter.candidates(exchange_ids)
        return {each for each in candidates if self._store.get(prefix + each) is not None}

    def next_leaf(self, side: str) -> int:
        """Return the index of the next ledger leaf to scan for a side."""
        value = self._store.get(b"n" + side.encode())
        return 0 if value is None else int.from_bytes(value, "big")

    def set_next_leaf(self, side: str, leaf_index: int) -> None:
        """Save the index of the next leaf to scan, or raise `Unavailable`. Blocking."""
        self._store.write({b"n" + side.encode(): leaf_index.to_bytes(8, "big")})

    def pending(self, side: str) -> dict[bytes, bytes]:
        """Return the records whose outcome was unknown when the last stream ended, by id.

        After a power loss a record may be incomplete. Such a record was never submitted.
        """
        files = sorted(self._pending_directory.glob(f"{side}-*"))
        return {bytes.fromhex(file.name[2:]): file.read_bytes() for file in files}

    def begin(self, side: str, record_id: bytes, raw: bytes) -> None:
        """Persist a record before it is submitted. Blocking.

        Raises:
            Unavailable: The write failed, and nothing was stored.
        """
        path = self._pending_path(side, record_id)
        try:
            with path.open("wb") as file:
                file.write(raw)
                file.flush()
                os.fsync(file.fileno())
            fsync_directory(self._pending_directory)
        except OSError as error:
            path.unlink(missing_ok=True)
            raise unavailable(error, path) from None

    def end(
        self, side: str, record_id: bytes, exchange_ids: Collection[bytes]
    ) -> Callable[[], None]:
        """Register the outcome of a record. Its exchanges are visible to lookups at once.

        Args:
            exchange_ids: Empty if it was rejected.

        Returns:
            A function that writes the outcome to disk. Call it once, from any thread. If it raises
            `Unavailable`, the record stays pending.
        """
        assert self._filter is not None, "the journal has been loaded"
        prefix = b"d" + side.encode()
        write = self._store.prepare({prefix + exchange_id: b"" for exchange_id in exchange_ids})
        self._filter.add(list(exchange_ids))
        return partial(self._commit_outcome, write, self._pending_path(side, record_id))

    def _commit_outcome(self, write: Callable[[], None], pending: Path) -> None:
        """Write the outcome before deleting the file, so that a power loss cannot lose both."""
        write()
        try:
            pending.unlink(missing_ok=True)
            fsync_directory(self._pending_directory)
        except OSError as error:
            raise unavailable(error, pending) from None

    def _pending_path(self, side: str, record_id: bytes) -> Path:
        return self._pending_directory / f"{side}-{record_id.hex()}"

    def get_acknowledgement(self, grant_id: bytes, exchange_id: bytes) -> Acknowledgement | None:
        """Return the acknowledgement that matches an exchange's receipt, if that has been indexed.

        The key includes the grant, because another provider may use the same exchange id.
        """
        data = self._store.get(b"x" + grant_id + exchange_id)
        item = None if data is None else parse_item(data)
        return item if isinstance(item, Acknowledgement) else None

    def indexed_line_count(self, grant_id: bytes) -> int:
        """Return the number of a grant's indexed receipt lines."""
        value = self._store.get(b"g" + grant_id)
        return 0 if value is None else int.from_bytes(value, "big")

    def index_receipts(
        self, grant_id: bytes, line_count: int, items: Iterable[Acknowledgement]
    ) -> None:
        """Add receipts to the index, and mark the grant's first `line_count` lines as indexed."""
        puts = {b"x" + grant_id + item.exchange_id: encode(item) for item in items}
        self._store.write(puts | {b"g" + grant_id: line_count.to_bytes(8, "big")})

    def close(self) -> None:
        """Close the database."""
        self._store.close()


class _BloomFilter:
    """A blocked Bloom filter (Putze, Sanders and Singler, 2007): an id sets four bits of one word.

    Ids are random, so their first eight bytes serve as the hash that selects word and bits.
    """

    def __init__(self) -> None:
        self._words = memoryview(bytearray(FILTER_BYTES)).cast("Q")
        # For each 16-bit value, a mask with one bit in each quarter of a word.
        self._masks = array(
            "Q",
            (
                1 << (bits & 15)
                | 1 << 16 + (bits >> 4 & 15)
                | 1 << 32 + (bits >> 8 & 15)
                | 1 << 48 + (bits >> 12)
                for bits in range(1 << 16)
            ),
        )

    def add(self, exchange_ids: Sequence[bytes]) -> None:
        """Add exchange ids."""
        words = self._words
        masks = self._masks
        index_mask = len(self._words) - 1
        for value in _hash_values(exchange_ids):
            words[value & index_mask] |= masks[value >> 48]

    def candidates(self, exchange_ids: Sequence[bytes]) -> list[bytes]:
        """Return the ids that may have been added. There are no false negatives."""
        words = self._words
        masks = self._masks
        index_mask = len(self._words) - 1
        return [
            exchange_id
            for exchange_id, value in zip(exchange_ids, _hash_values(exchange_ids), strict=True)
            if not masks[value >> 48] & ~words[value & index_mask]
        ]


def _hash_values(exchange_ids: Sequence[bytes]) -> list[int]:
    """Return the first 64 bits of each 32-byte id."""
    numbers: Any = memoryview(b"".join(exchange_ids)).cast("Q")[::4]
    values: list[int] = numbers.tolist()
    return values
