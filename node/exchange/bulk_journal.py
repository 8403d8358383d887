"""The exchanges that a department has put on the ledger in bulk, in a LevelDB of its own.

Each write is synced. Keys: `d` side, exchange id: leaf hash of the item on the ledger, by side "r"
or "a". `n` side: the ledger's next leaf in which to look for exchanges from the department's other
nodes. `x` grant id, exchange id: the record of its receipt, once indexed. `g` grant id: number of
its receipt lines that are indexed. All of it is on the ledger as well.

A record under submission is in a file beside the database, which would write it several times. The
file is synced before the record is submitted. So a file that a power loss left incomplete belongs
to a record that was not submitted.

Nearly every exchange of a stream is new, and a look-up in the database would take longer than all
its other work. So a filter in memory rules most of them out.
"""

import os
from array import array
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from node.storage.side_store import SideStore
from node.system.alarms import Alarms
from node.system.files import private_folder, unavailable

WRITE_BUFFER_BYTES = 8 * 1024 * 1024

OPEN_FILES_MAX = 100
"""Limit of the open files. Few are read, and each takes memory."""

FILTER_BYTES = 16 * 1024 * 1024
"""Size of the filter, a power of two. With ten million exchanges, one false positive in 120."""

FILE_BYTES = 16 * 1024 * 1024
"""Size of the database's files. Exchange ids are random, so compactions rewrite almost every file,
and fewer files are cheaper."""

IF_DAMAGED = (
    "The ledger and this node's keys are whole: keep them. Stop the node, put a copy of this "
    "folder in its place, or move it elsewhere, and start the node. Without it, the node finds on "
    "the ledger what was sent in bulk."
)
"""The remedy for a journal that does not open."""

READ_AT_ONCE = 10_000
"""Keys that are added to the filter together when it is made."""


class Journal:
    """The journal that the module describes. Call `load` before the first `known`."""

    def __init__(self, path: Path, alarms: Alarms | None = None) -> None:
        """Open or create the journal. Raises StoreInUse, StoreCorrupt, Unavailable."""
        self._store = SideStore(
            path,
            if_damaged=IF_DAMAGED,
            alarms=alarms,
            write_buffer_size=WRITE_BUFFER_BYTES,
            max_file_size=FILE_BYTES,
            max_open_files=OPEN_FILES_MAX,
            bloom_filter_bits=10,
        )
        self._pending = path.with_name(f"{path.name}-pending")
        private_folder(self._pending)
        self._filter: _Filter | None = None

    async def ready(self) -> None:
        """Prepare the journal for reads on the event loop. Raises Unavailable."""
        await self._store.ready()

    def load(self) -> None:
        """Fill the filter, once. Blocks for a third of a second for a million exchanges."""
        if self._filter is None:
            found = _Filter()
            exchange_ids: list[bytes] = []
            for key in self._store.keys(b"d"):
                exchange_ids.append(key[2:])
                if len(exchange_ids) == READ_AT_ONCE:
                    found.add(exchange_ids)
                    exchange_ids.clear()
            found.add(exchange_ids)
            self._filter = found

    def known(self, side: str, exchange_ids: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the exchanges that are on the ledger, each with the leaf hash of its item."""
        assert self._filter is not None, "the journal has been loaded"
        prefix = b"d" + side.encode()
        found = {
            each: self._store.get(prefix + each) for each in self._filter.possible(exchange_ids)
        }
        return {exchange_id: leaf for exchange_id, leaf in found.items() if leaf is not None}

    def next_leaf(self, side: str) -> int:
        """Return the ledger's next leaf in which to look for exchanges of a side."""
        value = self._store.get(b"n" + side.encode())
        return 0 if value is None else int.from_bytes(value, "big")

    def go_on_at(self, side: str, leaf_index: int) -> None:
        """Keep the next leaf in which to look. Blocks. Raises Unavailable."""
        self._store.write({b"n" + side.encode(): leaf_index.to_bytes(8, "big")})

    def pending(self, side: str) -> dict[bytes, bytes]:
        """Return by id the records whose outcome was unknown when the last stream ended.

        After a power loss one may be torn. Such a record was not submitted.
        """
        files = sorted(self._pending.glob(f"{side}-*"))
        return {bytes.fromhex(file.name[2:]): file.read_bytes() for file in files}

    def begin(self, side: str, record_id: bytes, raw: bytes) -> None:
        """Write a record to disk before it is submitted. Blocks. Raises Unavailable and keeps
        nothing."""
        path = self._file(side, record_id)
        try:
            with path.open("wb") as file:
                file.write(raw)
                file.flush()
                os.fsync(file.fileno())
            self._sync_folder()
        except OSError as error:
            path.unlink(missing_ok=True)
            raise unavailable(error, path) from None

    def end(self, side: str, record_id: bytes, leaves: Mapping[bytes, bytes]) -> Callable[[], None]:
        """Note the outcome of a record. Returns the write, to be called once, in any thread.

        leaves: the leaf hashes of its items by exchange id; empty if it was refused. They are known
        from now on. The write raises Unavailable, and then the record stays pending.
        """
        assert self._filter is not None, "the journal has been loaded"
        prefix = b"d" + side.encode()
        write = self._store.prepare({prefix + each: leaf for each, leaf in leaves.items()})
        self._filter.add(list(leaves))
        return partial(self._end, write, self._file(side, record_id))

    def _end(self, write: Callable[[], None], pending: Path) -> None:
        """Write first, then delete the file. So after a power loss a pending record is known if
        accepted."""
        write()
        try:
            pending.unlink(missing_ok=True)
            self._sync_folder()
        except OSError as error:
            raise unavailable(error, pending) from None

    def _sync_folder(self) -> None:
        folder = os.open(self._pending, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)

    def _file(self, side: str, record_id: bytes) -> Path:
        return self._pending / f"{side}-{record_id.hex()}"

    def receipt_record(self, grant_id: bytes, exchange_id: bytes) -> bytes | None:
        """Return the record of an exchange's receipt under a grant, if it is indexed yet.

        Another provider may attach the same id under a grant of its own.
        """
        return self._store.get(b"x" + grant_id + exchange_id)

    def indexed(self, grant_id: bytes) -> int:
        """Return the number of a grant's indexed receipt lines."""
        value = self._store.get(b"g" + grant_id)
        return 0 if value is None else int.from_bytes(value, "big")

    def index(self, grant_id: bytes, lines: int, found: Mapping[bytes, bytes]) -> None:
        """Index the receipts in a grant's lines up to number `lines`."""
        puts = {b"x" + grant_id + each: record_id for each, record_id in found.items()}
        self._store.write(puts | {b"g" + grant_id: lines.to_bytes(8, "big")})

    def close(self) -> None:
        """Close the database."""
        self._store.close()


class _Filter:
    """A blocked Bloom filter (Putze, Sanders and Singler, 2007): an id sets four bits of one word.

    Ids are random, so the first eight bytes of an id select word and bits.
    """

    def __init__(self) -> None:
        self._words = memoryview(bytearray(FILTER_BYTES)).cast("Q")
        # One bit in each quarter of a word, for each value of two bytes.
        self._masks = array(
            "Q",
            (
                1 << (each & 15)
                | 1 << 16 + (each >> 4 & 15)
                | 1 << 32 + (each >> 8 & 15)
                | 1 << 48 + (each >> 12)
                for each in range(1 << 16)
            ),
        )

    def add(self, exchange_ids: Sequence[bytes]) -> None:
        """Add exchange ids."""
        words, masks, last = self._words, self._masks, len(self._words) - 1
        for place in _places(exchange_ids):
            words[place & last] |= masks[place >> 48]

    def possible(self, exchange_ids: Sequence[bytes]) -> list[bytes]:
        """Return the ids that may have been added. The others have not."""
        words, masks, last = self._words, self._masks, len(self._words) - 1
        return [
            exchange_id
            for exchange_id, place in zip(exchange_ids, _places(exchange_ids), strict=True)
            if not masks[place >> 48] & ~words[place & last]
        ]


def _places(exchange_ids: Sequence[bytes]) -> list[int]:
    """Return the first 64 bits of each id of 32 bytes."""
    numbers: Any = memoryview(b"".join(exchange_ids)).cast("Q")[::4]
    found: list[int] = numbers.tolist()
    return found
