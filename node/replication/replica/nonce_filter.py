"""A Bloom filter over used nonces, which saves store lookups in replay protection.

A false positive costs one store read, and there are no false negatives. A maliciously chosen nonce
sets three bits, like any other. A nonce's bits are the same in every process, because Python hashes
an integer to its remainder modulo a prime.
"""

from itertools import islice

from ledger import store_keys
from node.replication.replica.ports import (
    StoreReader,
)

LOAD_BATCH_SIZE = 4_000
"""Stored nonces that one call of `load` reads, in about 5 ms.

Until all are loaded, each new record costs store reads, which hit the disk after a restart.
"""


_END = bytes([store_keys.NONCE[0] + 1])


class NonceFilter:
    """A blocked Bloom filter: three bits of one byte per `store_keys.nonce_key`.

    The bits share a byte because random access to this much memory is slow (Putze, Sanders and
    Singler, 2007). With 16 MiB, the false positive rate is about 1 in 400 for a million nonces and
    1 in 25 for ten million.

    Invariant: every stored nonce before `_next_key` has its bits set, or all if it is None.
    """

    __slots__ = ("_bits", "_index_mask", "_next_key", "_store")

    def __init__(
        self, store: StoreReader, *, size_bytes: int, saved: bytearray | None = None
    ) -> None:
        """Create an empty filter, or restore one.

        Args:
            size_bytes: A power of two.
            saved: The `snapshot` of an earlier filter.
        """
        self._store = store
        self._index_mask = size_bytes - 1
        self._next_key: bytes | None = store_keys.NONCE
        self._bits = bytearray(size_bytes)
        if saved is not None and len(saved) == size_bytes:
            self._bits, self._next_key = saved, None

    @property
    def snapshot(self) -> bytes | None:
        """The filter's bytes, or None until every stored nonce is loaded."""
        return None if self._next_key is not None else bytes(self._bits)

    @property
    def is_loaded(self) -> bool:
        """True once every stored nonce is in the filter."""
        return self._next_key is None

    def load(self) -> None:
        """Load the next batch of nonces from the store. Call repeatedly until `is_loaded`."""
        if self._next_key is None:
            return
        keys = [key for key, _ in islice(self._store.scan(self._next_key, _END), LOAD_BATCH_SIZE)]
        for key in keys:
            self.add(key)
        self._next_key = keys[-1] + b"\x00" if len(keys) == LOAD_BATCH_SIZE else None

    def add(self, key: bytes) -> None:
        """Add the nonce of an accepted record."""
        hashed = hash(int.from_bytes(key, "big"))
        bits = 1 << (hashed >> 32 & 7) | 1 << (hashed >> 35 & 7) | 1 << (hashed >> 38 & 7)
        self._bits[hashed & self._index_mask] |= bits

    def is_new(self, key: bytes) -> bool:
        """Return True if this nonce is definitely unused."""
        if self._next_key is not None:
            return False
        hashed = hash(int.from_bytes(key, "big"))
        bits = 1 << (hashed >> 32 & 7) | 1 << (hashed >> 35 & 7) | 1 << (hashed >> 38 & 7)
        return self._bits[hashed & self._index_mask] & bits != bits
