"""The keys of a node's key-value store, and the functions that read the ledger from it.

There is one prefix for each kind of value.

Integers in keys are 8 bytes, big-endian, so that order by bytes is order by number. All rows but
those marked * follow from the blocks. An auditor derives them again and compares.

| key                          | value                                                            |
|------------------------------|------------------------------------------------------------------|
| `a` leaf index               | attachment of that record, as received                           |
| `b` height                   | leaf index of the block's header (8 bytes): its records end there|
| `c` height *                 | certificate of that block (`ledger.checkpoints`)                |
| `d` SHA-256                  | leaf index (8) of the first record that carried this document    |
| `e` Raft index *             | Raft entry and its hash (`node.replica.raft`)                    |
| `h` key *                    | value at that key as of older blocks (`node.replica.backfill`)    |
| `i` place of a list, number  | one item of a growing list (`ledger.tree`)                       |
| `l` leaf index               | leaf's data                                                      |
| `m` name *                   | the node's own marks, below                                      |
| `n` record key, nonce        | leaf index (8): each pair is accepted once                       |
| `o` height *                 | the node's own checkpoint signature above the newest certificate |
| `p` page path                | page of the state tree (`ledger.state_tree`), written late       |
| `r` record id                | leaf index (8), height (8)                                       |
| `s` height                   | state keys that the block set, until their pages are written     |
| `t` level (1), index (8)     | full tile of the Merkle tree, 8,192 bytes (C2SP tlog-tiles)      |
| `v` state key                | state value                                                      |
| `w` node id *                | that node's promises to this one (`node.replica.rollback_guard`)       |
| `x` number *                 | evidence against a node                                          |
"""

from collections.abc import Callable
from hashlib import sha256
from typing import NamedTuple, TypeAlias

from ledger.types import Height, LeafIndex

# Record ids, and the places of state keys. Those made at about the same time are near each other.
#
# Plain hashes are spread evenly. Values under such names would lie all over the state tree, and all
# over a store that keeps its keys in order. The store would then rewrite more for each record the
# longer the ledger is. So a record's id begins with the time at which the record was made, and a
# state key that ends with such an id has a place that begins in the same way
# (docs/internals/decisions/0016).
#
#     record id = span (2 bytes) ‖ SHA-256(header bytes) without its first 2 bytes
#     span      = created_ms ÷ 4,096, rounded down, modulo 65,536
#     place     = near (2 bytes) ‖ SHA-256(key) without its first 2 bytes
#     near      = the first 2 bytes of the id, of a key that ends with "/" and 32 bytes;
#                 of any other key, those of SHA-256(key)
#
# So 240 bits come from the hash. After 3.1 days the spans start again from the first.

_ID_BYTES = 32
_NEAR_BYTES = 2
_SPAN_MS = 4_096
_SPANS = 65_536


def record_id(header_bytes: bytes, created_ms: int) -> bytes:
    """Return the id, 32 bytes, of the record with this header.

    created_ms: the header's.
    """
    span = created_ms // _SPAN_MS % _SPANS
    return span.to_bytes(_NEAR_BYTES, "big") + sha256(header_bytes).digest()[_NEAR_BYTES:]


def place_of(key: bytes) -> bytes:
    """Return the place, 32 bytes, of a state key or of a list's name among the others."""
    digest = sha256(key).digest()
    if key[-_ID_BYTES - 1 : -_ID_BYTES] != b"/":
        return digest
    return key[-_ID_BYTES : _NEAR_BYTES - _ID_BYTES] + digest[_NEAR_BYTES:]


ATTACHED = b"a"
BLOCK = b"b"
CERTIFICATE = b"c"
DOCUMENT = b"d"
ENTRY = b"e"
HISTORY = b"h"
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

FORMAT_MARK = MARK + b"format"
"""`concordat-store/5`: the layout on this page."""

GENESIS_MARK = MARK + b"genesis"
"""The genesis' bytes, which show to which ledger the store belongs."""

HARD_STATE_MARK = MARK + b"hard-state"
"""Raft term, vote and commit index."""

TIP_MARK = MARK + b"tip"
"""The last executed block, its tree and state (`contracts.state_machine.Tip`)."""

VOTERS_MARK = MARK + b"voters"
"""The last height that put other voters in force, 0 for none, and the tip's height (8 bytes each).

Older versions do not write it, so it counts only with the very tip that it names.
"""

SIGNED_MARK = MARK + b"signed"
"""The highest height whose checkpoint this node has signed (8 bytes)."""

STANDING_MARK = MARK + b"standing"
"""The reason why this node's key is spent; absent while the key is valid."""

BATCH_MARK = MARK + b"batch"
"""The newest batch's sequence number (8 bytes)."""

JOINING_MARK = MARK + b"joining"
"""Set while this store gets the state of a newer block (`node.replica.state_sync`). It is of no use
before that has ended.
"""

JOINED_MARK = MARK + b"joined"
"""The tip with whose state this node joined, until it has all blocks before it, too."""

FIRST_ENTRY_MARK = MARK + b"first-entry"
"""The start of the kept Raft log: index and term just before its first entry, and its hash."""


def after(prefix: bytes) -> bytes:
    """Return the first key after all that begin with `prefix`, which has a byte below 255."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1])


def _number(value: int) -> bytes:
    return value.to_bytes(8, "big")


def read_number(data: bytes) -> int:
    """Return the integer that 8 bytes of a key or value encode, big-endian. Raises ValueError."""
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
    """Return the key of the certificate kept for a block."""
    return CERTIFICATE + _number(height)


def document_key(digest: bytes) -> bytes:
    """Return the key that finds a document by its SHA-256."""
    return DOCUMENT + digest


def entry_key(raft_index: int) -> bytes:
    """Return the key of a Raft entry."""
    return ENTRY + _number(raft_index)


def history_key(key: bytes) -> bytes:
    """Return the key of the value that `key` has as of older blocks (`node.replica.backfill`)."""
    return HISTORY + key


def list_item_key(list_place: bytes, *, number: int) -> bytes:
    """Return the key of a growing list's item.

    list_place: place of the list's name (`place_of`).
    """
    return LIST_ITEM + list_place + _number(number)


def leaf_key(leaf_index: LeafIndex) -> bytes:
    """Return the key of a leaf's data."""
    return LEAF + _number(leaf_index)


def nonce_key(record_key: bytes, nonce: bytes) -> bytes:
    """Return the key that shows that a record key has used a nonce."""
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
    """Return the key that finds a record by its id."""
    return RECORD + record_id


def changed_key(height: Height) -> bytes:
    """Return the key of the state keys that a block set, while their pages are not written."""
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
    """The place of a record: the height of its block, and its leaf."""

    height: Height
    leaf_index: LeafIndex


def find_record(get: Get, record_id: bytes) -> RecordLocation | None:
    """Return the place of a record, or None if the ledger does not hold it."""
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
    """Return the data of a leaf that the store holds."""
    leaf = get(leaf_key(LeafIndex(index)))
    assert leaf is not None, "the ledger holds every leaf that it names"
    return leaf


def read_document(get: Get, digest: bytes) -> bytes:
    """Return a document by its SHA-256, which a record in the ledger names."""
    place = get(document_key(digest))
    assert place is not None, "the ledger holds every document that it names"
    document = get(attached_key(LeafIndex(read_number(place))))
    assert document is not None, "documents are never removed"
    return document
