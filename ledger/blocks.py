"""Entries of the Raft log, and the blocks that they make.

    entry = [time_ms, step or nil, [record bytes …]]

Every committed entry makes exactly one block, even if it is empty, so height = Raft index. `step`
changes the voters of the consensus ("enter joint", "leave joint"). It has an effect only if an
executed block decided it. The records are the bytes as their authors' nodes sent them.

The leaves of a block are its accepted records in order, and then its own header. So every
checkpoint at or after the block covers the header. The header contains the previous block's hash,
the tree before the block's first record, the state after its last record and the voters in force
after the block.

Genesis is height 0. It has no leaf and no header. Block 1's previous hash is the ledger id.
"""

from hashlib import sha256
from typing import Annotated, Literal

from msgspec import Meta

from ledger.codec import Decoder, Format, encode
from ledger.records import LEAF_BYTES_MAX, RECORD_BYTES_MAX, RecordLeaf
from ledger.types import Hash, Natural, NodeId

ENTRY_RECORDS_MAX = 10_000
"""Limit of the records in one entry."""

ENTRY_BYTES_MAX = 8 * 1024 * 1024
"""Limit of one entry, in bytes; greater than the largest record."""

NodeSet = Annotated[tuple[NodeId, ...], Meta(min_length=1, max_length=64)]


class ConfigChange(Format, frozen=True):
    """A configuration step.

    voters: in force after it, sorted. incoming: the set that joins while joint, sorted; empty when
    the step leaves the joint configuration.
    """

    action: Literal["enter-joint", "leave-joint"]
    voters: NodeSet
    incoming: Annotated[tuple[NodeId, ...], Meta(max_length=64)]


class Entry(Format, frozen=True):
    """The data of a Raft entry. The entry at Raft index i makes the block at height i.

    time_ms: Unix time by the leader's clock. step: the change of voters that is due, if one is.
    records: in the order received, refused ones included.
    """

    time_ms: Natural
    step: ConfigChange | None
    records: Annotated[
        tuple[Annotated[bytes, Meta(max_length=RECORD_BYTES_MAX)], ...],
        Meta(max_length=ENTRY_RECORDS_MAX),
    ]


_ENTRY: Decoder[Entry] = Decoder(Entry, what="entry", bytes_max=ENTRY_BYTES_MAX)


_KEPT_MAX = 4

_kept: tuple[tuple[bytes, Entry], ...] = ()
"""The entries parsed last, each with the bytes object that it came from."""


def parse_entry(data: bytes) -> Entry:
    """Read an entry. Its records are not parsed here. Raises Malformed.

    The same bytes object gives the same entry again. So a leader parses its entry of megabytes once
    for all steps up to its execution.
    """
    global _kept
    for known, entry in _kept:
        if known is data:
            return entry
    entry = _ENTRY.decode(data)
    _kept = ((data, entry), *_kept[: _KEPT_MAX - 1])
    return entry


VOTERS_MAX = 64
"""Limit of voters in one set."""

BLOCK_HEADER_BYTES_MAX = 8192
"""Limit of a block header, in bytes."""


class VoterSets(Format, frozen=True):
    """The voters in force. Each set that is not empty has to agree.

    voters: sorted by their bytes, no repeats. incoming: likewise; empty unless a change is joint.
    """

    voters: Annotated[tuple[NodeId, ...], Meta(min_length=1, max_length=VOTERS_MAX)]
    incoming: Annotated[tuple[NodeId, ...], Meta(max_length=VOTERS_MAX)] = ()

    def sets(self) -> tuple[tuple[NodeId, ...], ...]:
        """Return the sets that each have to agree."""
        return (self.voters, self.incoming) if self.incoming else (self.voters,)


class BlockHeader(Format, frozen=True, tag=2):
    """One block's header, and its last leaf.

    height: ≥ 1, the Raft index of its entry. previous_hash: the previous block's hash, the ledger
    id for height 1. term: the Raft term of its entry. entry_hash: hash of the Raft entry
    (`ledger.statements.entry_hash`), refused records included. time_ms: the entry's time, never
    before the previous block's. tree_size: leaves before the block's first record. tree_root: the
    Merkle tree's root at that size. state_root: the state's commitment after the block's last
    record. voters: the sets in force after the block. record_count: accepted records; the header's
    own leaf is not counted.
    """

    version: Literal[1]
    ledger_id: Hash
    height: Natural
    previous_hash: Hash
    term: Natural
    entry_hash: Hash
    time_ms: Natural
    tree_size: Natural
    tree_root: Hash
    state_root: Hash
    voters: VoterSets
    record_count: Natural

    def to_bytes(self) -> bytes:
        """Return the header's leaf."""
        return encode(self)


Leaf = RecordLeaf | BlockHeader

_HEADER: Decoder[BlockHeader] = Decoder(
    BlockHeader, what="block header", bytes_max=BLOCK_HEADER_BYTES_MAX
)
_LEAF: Decoder[Leaf] = Decoder(
    Leaf, what="leaf", bytes_max=max(LEAF_BYTES_MAX, BLOCK_HEADER_BYTES_MAX)
)


def block_hash(header_bytes: bytes) -> bytes:
    """Return a block's hash, 32 bytes: SHA-256 of its header's leaf."""
    return sha256(header_bytes).digest()


def parse_block_header(data: bytes) -> BlockHeader:
    """Read a block header from its leaf. Raises Malformed."""
    return _HEADER.decode(data)


def parse_any_leaf(data: bytes) -> Leaf:
    """Read a leaf: a record's, or a block header. Raises Malformed."""
    return _LEAF.decode(data)


def reread_leaf(data: bytes) -> Leaf:
    """Read a leaf that `parse_any_leaf` has accepted before, without any check."""
    return _LEAF.reread(data)
