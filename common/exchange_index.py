"""An index from exchange ids to the leaves that mention them, which nodes and mirrors keep.

The ledger's store has no such index, because every auditor would have to recompute it. This one is
only a cache in a LevelDB of its own. It is rebuilt if it is missing, corrupt or of another ledger,
and a proof is verified whatever the index says.

| key                                   | value                                              |
|---------------------------------------|----------------------------------------------------|
| `e` start of an exchange id, leaf (8) | empty                                              |
| `p`                                   | the `_Progress`                                    |
| `w` leaf (8)                          | empty; the leaf's attachment was withheld, so any  |
|                                       | search returns it in case it has arrived since     |
"""

import heapq
import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from common import leveldb
from common.id_prefix import PREFIX_LENGTH_MIN
from contracts.ledger_reader import NOT_INDEXED, IndexedLeaves, list_exchange_ids
from contracts.registry import decode_body
from ledger.blocks import BlockHeader, reread_leaf
from ledger.records import record_of_leaf
from ledger.store_keys import (
    GENESIS_MARK,
    LEAF,
    KeyValueReader,
    attached_key,
    leaf_key,
    prefix_end,
    read_number,
)
from ledger.types import LeafIndex

DIRECTORY = "exchange-index"
"""The index's name in a node's data directory, and in a mirror."""

STEP_SIZE = 10_000
"""A step ends once it has read this many leaves and exchange ids."""

BUFFER_BYTES = 1024 * 1024
"""The size of LevelDB's write buffer, and of its cache."""

OPEN_FILES_MAX = 100

_ID_BYTES = PREFIX_LENGTH_MIN // 2
_EXCHANGE, _PROGRESS, _WITHHELD = b"e", b"p", b"w"


class _Progress(NamedTuple):
    """How many leaves are indexed, and the digests of the genesis and of the last of them."""

    leaf_count: int
    genesis: bytes
    last_leaf: bytes


class ExchangeIndex:
    """The index in one directory. Methods block, and any thread may call them."""

    def __init__(self, directory: Path) -> None:
        """Prepare the index. The first `update` opens or creates it."""
        self._directory = directory
        self._lock = threading.Lock()
        self._store: Any = None

    def close(self) -> None:
        """Close the store. Searches find nothing until the next `update`."""
        with self._lock:
            self._close()

    def count_leaves(self) -> int:
        """Return the number of leaves that the index covers."""
        with self._lock, self._discarding_if_corrupt():
            if self._store is not None:
                return _read_progress(self._store).leaf_count
        return 0

    def find(self, prefix: bytes) -> IndexedLeaves:
        """Return the leaves that may mention an exchange id with a prefix of 4 bytes or more."""
        with self._lock, self._discarding_if_corrupt():
            if (store := self._store) is not None:
                found = (
                    self._list_leaves(key) for key in (_EXCHANGE + prefix[:_ID_BYTES], _WITHHELD)
                )
                return IndexedLeaves(list(heapq.merge(*found)), _read_progress(store).leaf_count)
        return NOT_INDEXED

    def update(self, ledger: KeyValueReader) -> bool:
        """Index one step of a ledger's new leaves, and return whether more may remain.

        Raises:
            leveldb.CorruptionError: The ledger is damaged.
            leveldb.Error: The index cannot be written.
        """
        with self._lock:
            if (progress := self._open()) is None:
                return True
            # An error in reading the ledger must not discard the index, or it is rebuilt forever.
            genesis = _digest(ledger.get(GENESIS_MARK))
            if progress.leaf_count and not _is_same_history(progress, genesis, ledger):
                self._discard()
                return True
            keys: dict[bytes, bytes] = {}
            count, last_leaf, size = progress.leaf_count, None, 0
            for key, leaf in ledger.scan(leaf_key(LeafIndex(count)), prefix_end(LEAF)):
                if size >= STEP_SIZE or read_number(key[1:]) != count:
                    break  # a node that has just joined still lacks the older leaves
                prefixes = list(_iter_key_prefixes(ledger, LeafIndex(count), leaf))
                keys |= {prefix + key[1:]: b"" for prefix in prefixes}
                count, last_leaf, size = count + 1, leaf, size + 1 + len(prefixes)
            if last_leaf is not None:
                keys[_PROGRESS] = msgspec.msgpack.encode((count, genesis, _digest(last_leaf)))
                # Synced, or a power loss could drop a step and keep a later one.
                with self._discarding_if_corrupt(), self._store.write_batch(sync=True) as batch:
                    for key, value in keys.items():
                        batch.put(key, value)
            return size >= STEP_SIZE or self._store is None

    def _open(self) -> _Progress | None:
        """Open the store and return its progress, or None if it was corrupt and is discarded."""
        with self._discarding_if_corrupt():
            if self._store is None:
                self._store = leveldb.DB(
                    str(self._directory),
                    create_if_missing=True,
                    paranoid_checks=True,
                    write_buffer_size=BUFFER_BYTES,
                    lru_cache_size=BUFFER_BYTES,
                    max_open_files=OPEN_FILES_MAX,
                )
            return _read_progress(self._store)
        return None

    def _list_leaves(self, prefix: bytes) -> list[int]:
        keys = self._store.iterator(prefix=prefix, include_value=False, verify_checksums=True)
        with keys:
            return [read_number(key[-8:]) for key in keys]

    @contextmanager
    def _discarding_if_corrupt(self) -> Iterator[None]:
        try:
            yield
        except leveldb.CorruptionError, msgspec.MsgspecError:
            self._discard()

    def _discard(self) -> None:
        self._close()
        with suppress(FileNotFoundError):
            shutil.rmtree(self._directory)

    def _close(self) -> None:
        store, self._store = self._store, None
        if store is not None:
            store.close()


def _read_progress(store: Any) -> _Progress:
    value = store.get(_PROGRESS, verify_checksums=True)
    return msgspec.msgpack.decode(value, type=_Progress) if value else _Progress(0, b"", b"")


def _is_same_history(progress: _Progress, genesis: bytes, ledger: KeyValueReader) -> bool:
    leaf = ledger.get(leaf_key(LeafIndex(progress.leaf_count - 1)))
    # After a crash or a restore, the ledger can be behind its index.
    return progress.genesis == genesis and (leaf is None or _digest(leaf) == progress.last_leaf)


def _digest(data: bytes | None) -> bytes:
    return sha256(data or b"").digest()


def _iter_key_prefixes(ledger: KeyValueReader, index: LeafIndex, data: bytes) -> Iterator[bytes]:
    """Yield the keys under which a leaf is listed, without its index."""
    if b"exchange." not in data and b"write.outcome" not in data:
        return
    attachment = ledger.get(attached_key(index))
    if attachment is not None:
        yield from (_EXCHANGE + each[:_ID_BYTES] for each in list_exchange_ids(attachment))
    elif not isinstance(leaf := reread_leaf(data), BlockHeader):
        header = record_of_leaf(leaf, data).header
        if header.kind == "write.outcome":
            yield _EXCHANGE + decode_body(header).request.exchange_id[:_ID_BYTES]
        elif header.kind.startswith("exchange."):
            yield _WITHHELD
