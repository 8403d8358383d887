"""Saves the Bloom filter of used nonces on shutdown, in a file next to the store.

Without the file, a node with a long ledger takes minutes after startup to read every nonce into the
filter (`node.replication.replica.nonce_filter`). The format is:

    file = CRC-32 of the rest (4 bytes) ‖ FORMAT ‖ SHA-256 of the store's encoded tip ‖ filter

A filter that misses a nonce would allow a replay, so the file is valid only if the store still ends
with the same block. Otherwise, for example after a crash, the node rebuilds the filter.
"""

import sys
import zlib
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import structlog

from contracts.state_machine import parse_tip
from ledger import store_keys
from node.replication.replica.nonce_filter import NonceFilter
from node.replication.storage.leveldb import LedgerStore

FORMAT = b"concordat-nonces/1 %d " % sys.hash_info.modulus
"""The format identifier. Change it when `node.replication.replica.nonce_filter` changes.

It includes the interpreter's hash modulus, because the filter picks its bits with `hash()`.
"""

LEAVES_MIN = 100_000
"""Minimum ledger size for saving the filter. Below it, rebuilding takes a second or two."""

_CHECKSUM_BYTES = 4

log = structlog.get_logger("concordat")


def save(store: LedgerStore, nonces: NonceFilter) -> None:
    """Save the filter on shutdown if the ledger is large enough. No store write may follow.

    The file is not fsynced, because a torn file fails its checksum and is ignored.
    """
    tip, snapshot = store.get(store_keys.TIP_MARK), nonces.snapshot
    if tip is None or snapshot is None or parse_tip(tip).tree_size < LEAVES_MIN:
        return
    path, payload = _path(store), _header(tip) + snapshot
    try:
        path.write_bytes(zlib.crc32(payload).to_bytes(_CHECKSUM_BYTES, "big") + payload)
    except OSError as error:
        log.warning("could not save the nonce filter", error=error.strerror)
        with suppress(OSError):
            path.unlink()  # on a full disk, the next start needs the space more


def load(store: LedgerStore) -> bytearray | None:
    """Return the saved filter if it matches the store, otherwise None."""
    tip = store.get(store_keys.TIP_MARK)
    try:
        content = _path(store).read_bytes()
    except OSError:
        return None
    checksum, payload = content[:_CHECKSUM_BYTES], memoryview(content)[_CHECKSUM_BYTES:]
    if tip is None or zlib.crc32(payload).to_bytes(_CHECKSUM_BYTES, "big") != checksum:
        return None
    header = _header(tip)
    return bytearray(payload[len(header) :]) if payload[: len(header)] == header else None


def _header(tip: bytes) -> bytes:
    return FORMAT + sha256(tip).digest()


def _path(store: LedgerStore) -> Path:
    return store.path.with_name(f"{store.path.name}.nonces")
