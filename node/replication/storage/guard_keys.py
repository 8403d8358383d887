"""Keeps the reads of a LevelDB store away from its large values.

A seek (`leveldb.seek_value`) reads and verifies the block of the next key in each level, even if
the key that it looks for is absent. A value is never split over blocks, so every seek that ends
near a value of megabytes would read all of it. Two guard keys give it a block that no other seek
reaches: the one before it fills the previous block, and the one after it bounds its block's range.
"""

LARGE_VALUE_BYTES = 32 * 1024
"""A larger value is guarded. Verifying this much takes about as long as the rest of a read."""

_BLOCK_FILLER = bytes(4096)  # LevelDB's block size. It is compressed on disk.


def add_guards(key: bytes, value: bytes) -> dict[bytes, bytes]:
    """Return the puts that store a value, under a key whose length all of its neighbours have.

    The guards' keys are one byte shorter and one byte longer, and all start with `key[:-1]`.
    """
    if len(value) <= LARGE_VALUE_BYTES:
        return {key: value}
    return {key[:-1]: _BLOCK_FILLER, key: value, key + b"\0": b""}
