"""The nonce filter of a stopped node, in a file beside its store.

With it, the next start of a long ledger need not read every nonce for minutes
(`node.replica.chain`):

    file = CRC-32 of the rest (4 bytes) ‖ FORMAT ‖ SHA-256 of the store's mark `tip` ‖ filter

It is valid only if the store still ends with the same block. A filter that lacks one nonce would
let a record in again. So after anything else, such as a crash, the node reads the nonces. It also
does so while older blocks are missing: they add nonces, and the last block stays the same.
"""

import sys
import zlib
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import structlog

from contracts.state_machine import parse_tip
from ledger import store_keys
from node.replica.nonce_filter import NonceFilter
from node.storage.leveldb import LevelStore

FORMAT = b"concordat-nonces/1 %d " % sys.hash_info.modulus
"""The file's format. Change it when `node.replica.chain` changes.

The prime is the interpreter's.
"""

LEAVES_MIN = 100_000
"""Leaves from which on the filter is stored: fewer nonces are read in a second or two."""

_CHECK_BYTES = 4

log = structlog.get_logger("concordat")


def keep(store: LevelStore, nonces: NonceFilter) -> None:
    """Store the filter of a node that stops, if that is worth it. Nothing may be written later.

    The file is not synced, because a torn one is not used.
    """
    tip, whole = store.get(store_keys.TIP_MARK), nonces.snapshot
    if tip is None or whole is None or parse_tip(tip).tree_size < LEAVES_MIN:
        return
    if store.get(store_keys.BACKFILL_MARK) is not None:
        return
    path, rest = _path(store), _head(tip) + whole
    try:
        path.write_bytes(zlib.crc32(rest).to_bytes(_CHECK_BYTES, "big") + rest)
    except OSError as error:
        log.warning("the filter for nonces is not kept", why=error.strerror)
        with suppress(OSError):
            path.unlink()  # on a full disk, the next start needs the room more


def kept(store: LevelStore) -> bytearray | None:
    """Return the stored filter if it fits the store's content, else None.

    While older blocks are missing, remove it: it would seem to fit again once they are here.
    """
    tip = store.get(store_keys.TIP_MARK)
    if store.get(store_keys.BACKFILL_MARK) is not None:
        with suppress(OSError):
            _path(store).unlink()
        return None
    try:
        content = _path(store).read_bytes()
    except OSError:
        return None
    check, rest = content[:_CHECK_BYTES], memoryview(content)[_CHECK_BYTES:]
    if tip is None or zlib.crc32(rest).to_bytes(_CHECK_BYTES, "big") != check:
        return None
    head = _head(tip)
    return bytearray(rest[len(head) :]) if rest[: len(head)] == head else None


def _head(tip: bytes) -> bytes:
    return FORMAT + sha256(tip).digest()


def _path(store: LevelStore) -> Path:
    return store.path.with_name(f"{store.path.name}.nonces")
