"""A Bloom filter over used nonces, which saves store lookups in replay protection."""

from itertools import islice

from ledger import store_keys
from node.replica.ports import (
    StoreReader,
)

READ_AT_ONCE = 4_000
"""Stored nonces that one call of `load` reads, in some five milliseconds.

Until all are read, each new record costs reads of the store. After a start these go to the disk.
"""


_END = bytes([store_keys.NONCE[0] + 1])


class NonceFilter:
    """A Bloom filter: three bits of one byte for each used nonce, by its `store_keys.nonce_key`.

    The three bits lie together, because each access to so much memory is slow (Putze, Sanders and
    Singler, 2007). size_bytes: a power of two. With 16 MiB, the filter is wrong about one new nonce
    in 400 if the ledger has a million, and about one in 25 if it has ten.
    Invariant: each stored nonce before `_next` has its bits set. If `_next` is None, all have.
    """

    __slots__ = ("_bits", "_last", "_next", "_store")

    def __init__(
        self, store: StoreReader, *, size_bytes: int, kept: bytearray | None = None
    ) -> None:
        """Begin with an empty filter, or with `kept`: the value of `whole` of an earlier filter."""
        self._store = store
        self._last = size_bytes - 1
        self._next: bytes | None = store_keys.NONCE
        self._bits = bytearray(size_bytes)
        if kept is not None and len(kept) == size_bytes:
            self._bits, self._next = kept, None

    @property
    def whole(self) -> bytes | None:
        """The filter's bytes, or None until it has every stored nonce."""
        return None if self._next is not None else bytes(self._bits)

    @property
    def is_whole(self) -> bool:
        """True once every stored nonce is in the filter."""
        return self._next is None

    def load(self) -> None:
        """Read more of the nonces that were stored before the start. Call it until all are read."""
        if self._next is None:
            return
        keys = [key for key, _ in islice(self._store.scan(self._next, _END), READ_AT_ONCE)]
        for key in keys:
            self.add(key)
        self._next = keys[-1] + b"\x00" if len(keys) == READ_AT_ONCE else None

    def add(self, key: bytes) -> None:
        """Add the nonce of an accepted record."""
        place = hash(int.from_bytes(key, "big"))
        bits = 1 << (place >> 32 & 7) | 1 << (place >> 35 & 7) | 1 << (place >> 38 & 7)
        self._bits[place & self._last] |= bits

    def is_new(self, key: bytes) -> bool:
        """Return True if certainly no accepted record has this nonce."""
        if self._next is not None:
            return False
        place = hash(int.from_bytes(key, "big"))
        bits = 1 << (place >> 32 & 7) | 1 << (place >> 35 & 7) | 1 << (place >> 38 & 7)
        return self._bits[place & self._last] & bits != bits
