"""Key layout of a node's key-value store, and functions that read the ledger from it.

Each kind of value has a one-byte prefix. Integers in keys are 8 bytes, big-endian, so that bytewise
order is numeric order. All rows except those marked * are derived from the blocks, and an auditor
recomputes and compares them.

| key                          | value                                                            |
|------------------------------|------------------------------------------------------------------|
| `a` leaf index               | attachment of that record, as received                           |
| `b` height                   | leaf index of the block's header (8), which follows its records  |
| `c` height *                 | certificate of that block (`ledger.checkpoints`)                 |
| `d` SHA-256                  | leaf index (8) of the first record that carried this document    |
| `e` Raft index *             | Raft entry and its hash (`replica.raft`)                         |
| `i` list's key hash, number  | one item of an append-only list (`ledger.tree`)                  |
| `l` leaf index               | leaf data                                                        |
| `m` name *                   | the node's local metadata, listed below                          |
| `n` record key, nonce        | leaf index (8): each pair is accepted once                       |
| `o` height *                 | the node's own checkpoint signature above the latest certificate |
| `p` page path                | page of the state tree (`ledger.state_tree`), flushed lazily     |
| `r` record id                | leaf index (8), height (8)                                       |
| `s` height                   | state keys that the block set, until their pages are flushed     |
| `t` level (1), index (8)     | full tile of the Merkle tree, 8,192 bytes (C2SP tlog-tiles)      |
| `v` state key                | state value                                                      |
| `w` node id *                | that node's promises to this one (`replica.rollback_guard`)      |
| `x` number *                 | evidence against a node                                          |
"""

import re
from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import NamedTuple, Protocol, TypeAlias

from ledger.types import Height, LeafIndex

# Record ids and key hashes preserve temporal locality.
#
# Plain hashes are uniformly distributed, so values keyed by them would be scattered over the state
# tree and over any sorted store, and write amplification would grow with the ledger. A record id
# therefore starts with a time bucket, and the hash of a state key that ends in such an id starts
# with the same bucket (docs/internals/decisions/0016).
#
#     record id = bucket (2 bytes) ‖ SHA-256(header bytes) without its first 2 bytes
#     bucket    = created_ms ÷ 4,096, rounded down, modulo 65,536
#     key hash  = prefix (2 bytes) ‖ SHA-256(key) without its first 2 bytes
#     prefix    = the first 2 bytes of the id if the key ends with "/" and 32 bytes,
#                 otherwise the first 2 bytes of SHA-256(key)
#
# 240 bits thus come from the hash. The buckets wrap around after 3.1 days.

_ID_BYTES = 32
_BUCKET_BYTES = 2
_BUCKET_MS = 4_096
_BUCKETS = 65_536


def record_id(header_bytes: bytes, created_ms: int) -> bytes:
    """Return a record's id, 32 bytes, from its encoded header and the header's `created_ms`."""
    bucket = created_ms // _BUCKET_MS % _BUCKETS
    return bucket.to_bytes(_BUCKET_BYTES, "big") + sha256(header_bytes).digest()[_BUCKET_BYTES:]


def hash_key(key: bytes) -> bytes:
    """Return the locality-preserving hash, 32 bytes, of a state key or a list's name."""
    digest = sha256(key).digest()
    if key[-_ID_BYTES - 1 : -_ID_BYTES] != b"/":
        return digest
    return key[-_ID_BYTES : _BUCKET_BYTES - _ID_BYTES] + digest[_BUCKET_BYTES:]


ATTACHED = b"a"
BLOCK = b"b"
CERTIFICATE = b"c"
DOCUMENT = b"d"
ENTRY = b"e"
LIST_ITEM = b"i"
LEAF = b"l"
MARK = b"m"
NONCE = b"n"
OWN_SIGNATURE = b"o"
STATE_PAGE = b"p"
RECORD = b"r"
CHANGED = b"s"
TILE = b"t"
STATE_VALUE = b"v"
PROMISE = b"w"
EVIDENCE = b"x"

# A *mark* is one entry of the node's local metadata.

FORMAT_MARK = MARK + b"format"
"""The version of this key layout: `concordat-store/11`."""

GENESIS_MARK = MARK + b"genesis"
"""The encoded genesis, which identifies the ledger that the store belongs to."""

HARD_STATE_MARK = MARK + b"hard-state"
"""Raft term, vote and commit index."""

TIP_MARK = MARK + b"tip"
"""The last executed block, its tree and state (`contracts.state_machine.Tip`)."""

VOTERS_MARK = MARK + b"voters"
"""Height of the last change of voters, or 0 if there was none (8 bytes)."""

SIGNED_MARK = MARK + b"signed"
"""The highest height whose checkpoint this node has signed (8 bytes)."""

KEY_DISABLED_MARK = MARK + b"standing"
"""Why this node's key is disabled. Absent while the key is valid."""

BATCH_MARK = MARK + b"batch"
"""Sequence number of the latest batch (8 bytes)."""

CAUGHT_UP_MARK = MARK + b"caught-up"
"""Present, with an empty value, once this node has caught up with the ledger for the first time."""

FIRST_ENTRY_MARK = MARK + b"first-entry"
"""Start of the retained Raft log: index, term and hash of the entry just before its first."""


def prefix_end(prefix: bytes) -> bytes:
    """Return the exclusive upper bound of all keys with `prefix`, which must not be all 0xFF."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1])


def _number(value: int) -> bytes:
    return value.to_bytes(8, "big")


def read_number(data: bytes) -> int:
    """Decode an 8-byte big-endian integer from a key or value. Raises ValueError."""
    if len(data) != 8:
        raise ValueError("a stored number has 8 bytes")
    return int.from_bytes(data, "big")


def attached_key(leaf_index: LeafIndex) -> bytes:
    """Return the key of the attachment of the record at `leaf_index`."""
    return ATTACHED + _number(leaf_index)


def block_key(height: Height) -> bytes:
    """Return the key of a block. Its value is the leaf index of the block's header."""
    return BLOCK + _number(height)


def certificate_key(height: Height) -> bytes:
    """Return the key of a block's stored certificate."""
    return CERTIFICATE + _number(height)


def document_key(digest: bytes) -> bytes:
    """Return the key that maps a document's SHA-256 to its leaf index."""
    return DOCUMENT + digest


def entry_key(raft_index: int) -> bytes:
    """Return the key of a Raft entry."""
    return ENTRY + _number(raft_index)


def list_item_key(list_hash: bytes, *, number: int) -> bytes:
    """Return the key of an item of an append-only list. `list_hash` is `hash_key` of its name."""
    return LIST_ITEM + list_hash + _number(number)


def leaf_key(leaf_index: LeafIndex) -> bytes:
    """Return the key of a leaf's data."""
    return LEAF + _number(leaf_index)


def nonce_key(record_key: bytes, nonce: bytes) -> bytes:
    """Return the key that marks a nonce as used by a record key."""
    return NONCE + record_key + nonce


def own_signature_key(height: Height) -> bytes:
    """Return the key of the node's own signature for a height."""
    return OWN_SIGNATURE + _number(height)


def promise_key(node_id: bytes) -> bytes:
    """Return the key of another node's promises to this one."""
    return PROMISE + node_id


def state_page_key(path: bytes) -> bytes:
    """Return the key of a page of the state tree."""
    return STATE_PAGE + path


def record_key(record_id: bytes) -> bytes:
    """Return the key that maps a record id to its location."""
    return RECORD + record_id


def changed_key(height: Height) -> bytes:
    """Return the key that lists the state keys set by a block whose pages are not flushed yet."""
    return CHANGED + _number(height)


def tile_key(*, level: int, index: int) -> bytes:
    """Return the key of a full tile."""
    return TILE + level.to_bytes(1, "big") + _number(index)


def state_key(key: bytes) -> bytes:
    """Return the key of a state value."""
    return STATE_VALUE + key


def evidence_key(number: int) -> bytes:
    """Return the key of a piece of evidence."""
    return EVIDENCE + _number(number)


# Reading the ledger. Each function takes the store's `get`: it returns the value at a key, or None.

Get: TypeAlias = Callable[[bytes], bytes | None]


class RecordLocation(NamedTuple):
    """The location of a record: its block's height and its leaf index."""

    height: Height
    leaf_index: LeafIndex


def find_record(get: Get, record_id: bytes) -> RecordLocation | None:
    """Return the location of a record, or None if it is not on the ledger."""
    value = get(record_key(record_id))
    if value is None:
        return None
    index, height = read_number(value[:8]), read_number(value[8:])
    return RecordLocation(Height(height), LeafIndex(index))


def find_header(get: Get, height: int) -> LeafIndex | None:
    """Return the leaf index of a block's header, or None if there is no such block yet."""
    value = get(block_key(Height(height)))
    return None if value is None else LeafIndex(read_number(value))


def read_leaf(get: Get, index: int) -> bytes:
    """Return the data of a leaf, which must exist in the store."""
    leaf = get(leaf_key(LeafIndex(index)))
    assert leaf is not None, "a referenced leaf is missing from the store"
    return leaf


def read_document(get: Get, digest: bytes) -> bytes:
    """Return a document by its SHA-256. A record on the ledger must reference it."""
    leaf_index = get(document_key(digest))
    assert leaf_index is not None, "a referenced document is missing from the store"
    document = get(attached_key(LeafIndex(read_number(leaf_index))))
    assert document is not None, "documents are never removed"
    return document


STORE_VERSION = 11
"""The version of this key layout. It also covers the node's watermark file."""


def encode_store_version(version: int) -> bytes:
    """Return the value at `FORMAT_MARK`."""
    return b"concordat-store/%d" % version


def read_store_version(get: Get) -> int | None:
    """Return the version of a store's layout, or None if the store does not record one."""
    match = re.fullmatch(rb"concordat-store/([0-9]{1,9})", get(FORMAT_MARK) or b"")
    return None if match is None else int(match[1])


class KeyValueReader(Protocol):
    """Read access to a ledger's keys and values: a store, a ledger export or a simulated disk."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""
