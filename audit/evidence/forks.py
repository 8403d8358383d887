"""Fork detection: compares two ledgers leaf by leaf and finds where they diverge.

Performs no I/O of its own; bytes come from a `KeyValueReader`. Only leaves are compared, because
checkpoints commit to them. Roots and paths are recomputed from the leaves, so a store's derived
data is not trusted.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Literal

from audit.leaves import (
    compute_roots,
    iter_all_leaves,
    iter_contiguous_leaves,
    try_parse_header,
)
from ledger import store_keys
from ledger.anchors import Anchor
from ledger.blocks import BlockHeader
from ledger.checkpoints import Checkpoint, Cosignature, is_valid_cosignature, signatures_needed
from ledger.store_keys import KeyValueReader
from ledger.tree import CompactRange, NodeReader, consistency_proof, leaf_hash
from ledger.types import Height, LeafIndex, NodeId, TreeSize

Relation = Literal["same", "prefix", "fork", "unknown"]


class TruncatedLedger:
    """A view of a ledger whose leaves, attachments and certificates end at a checkpoint."""

    is_full_store = False

    def __init__(self, source: KeyValueReader, end: Checkpoint) -> None:
        self._source = source
        size = LeafIndex(end.tree_size)
        keys = store_keys.leaf_key(size), store_keys.attached_key(size)
        self._stops = {
            key[:1]: key for key in (*keys, store_keys.certificate_key(Height(end.height + 1)))
        }

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""
        return self._source.get(key) if key < self._stops.get(key[:1], b"\xff") else None

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop. The range must cover one key prefix."""
        return self._source.scan(start, min(stop, self._stops.get(start[:1], stop)))

    def find_corruption(self) -> Sequence[tuple[str, str]]:
        """Return nothing, because a view has no files."""
        return ()


@dataclass(frozen=True, slots=True)
class LedgerHead:
    """The Merkle tree after a ledger's last complete block. `height` is 0 if there is no block."""

    height: int
    tree_size: int
    root: bytes


@dataclass(frozen=True, slots=True)
class Comparison:
    """The result of comparing two ledgers.

    Attributes:
        common: The last block that both have, with height 0 if they share none.
        leaf_index: The first leaf that differs or is missing from one ledger, or None.
        heads: The head of each ledger.
        shorter: The index (0 or 1) of the ledger that is a prefix of the other, or None.
    """

    relation: Relation
    common: LedgerHead
    leaf_index: LeafIndex | None
    heads: tuple[LedgerHead, LedgerHead]
    shorter: int | None


class _HeadTracker:
    """Tracks a ledger's last complete block while its leaves are read."""

    def __init__(self) -> None:
        self._tree = CompactRange()
        self.head = LedgerHead(0, 0, self._tree.root())
        self.header: BlockHeader | None = None

    def append(self, leaf: bytes) -> None:
        self._tree = self._tree.append(leaf_hash(leaf))
        header = try_parse_header(leaf)
        if header is not None:
            self.header = header
            self.head = LedgerHead(header.height, self._tree.size, self._tree.root())


def read_head_anchor(store: KeyValueReader) -> Anchor | None:
    """Return a store's last complete block with its voters, unverified, or None if it has none."""
    tracker = _HeadTracker()
    for leaf in iter_contiguous_leaves(store):
        tracker.append(leaf)
    head, header = tracker.head, tracker.header
    if header is None:
        return None
    checkpoint = Checkpoint(header.ledger_id, head.height, head.tree_size, head.root)
    return Anchor(checkpoint, header.voters, header.time_ms)


def is_signed_by(
    checkpoint: Checkpoint,
    cosignatures: Sequence[Cosignature],
    voters: Sequence[NodeId],
    byzantine_voters: int,
) -> bool:
    """Return whether a quorum of `voters` signed a checkpoint. Other signers are ignored."""
    signers = {each.node_id for each in cosignatures if is_valid_cosignature(checkpoint, each)}
    needed = signatures_needed(len(voters), byzantine_voters=byzantine_voters)
    return len(signers.intersection(voters)) >= needed


def compare_ledgers(one: KeyValueReader, other: KeyValueReader) -> Comparison:
    """Compare two ledgers and find where they diverge. Reads every leaf of both once.

    Raises:
        Malformed: A ledger is missing a leaf.
    """
    trackers = (_HeadTracker(), _HeadTracker())
    common = trackers[0].head
    divergence: LeafIndex | None = None
    missing = [False, False]
    for index, pair in enumerate(zip_longest(iter_all_leaves(one), iter_all_leaves(other))):
        if divergence is None and pair[0] != pair[1]:
            divergence = LeafIndex(index)
            missing = [leaf is None for leaf in pair]
        for tracker, leaf in zip(trackers, pair, strict=True):
            if leaf is not None:
                tracker.append(leaf)
        if divergence is None:
            common = trackers[0].head
    heads = (trackers[0].head, trackers[1].head)
    if divergence is None:
        return Comparison("same", common, None, heads, None)
    shorter = missing.index(True) if any(missing) else None
    relation: Relation = "fork" if shorter is None else "prefix"
    return Comparison(relation, common, divergence, heads, shorter)


def compare_checkpoint(checkpoint: Checkpoint, store: KeyValueReader) -> Relation:
    """Determine how a checkpoint relates to a ledger.

    Returns:
        "same" if it is the ledger's head, "prefix" if the ledger extends it, "fork" if the roots
        differ, and "unknown" if the ledger is too short to tell.
    """
    roots = compute_roots(store, [checkpoint.tree_size])
    if checkpoint.tree_size not in roots:
        return "unknown"
    if roots[checkpoint.tree_size] != checkpoint.root:
        return "fork"
    has_more_leaves = store.get(store_keys.leaf_key(LeafIndex(checkpoint.tree_size))) is not None
    return "prefix" if has_more_leaves else "same"


def build_consistency_path(
    store: KeyValueReader, *, old_size: int, new_size: int
) -> tuple[bytes, ...]:
    """Build a full consistency path (`ledger.checkpoints.are_conflicting`) from the leaves.

    If the old tree is one complete subtree, its root comes first. Memory use is bounded: a dry run
    finds the subtrees on the path, which are then hashed in one pass over the leaves.

    Args:
        old_size: The smaller tree size, 0 < old_size < new_size.
        new_size: The larger tree size, at most the ledger's number of leaves.
    """
    ranges: dict[tuple[int, int], CompactRange] = {}

    def record_subtree(level: int, index: int) -> bytes:
        ranges[level, index] = CompactRange()
        return bytes(32)

    _full_consistency_proof(record_subtree, old_size=old_size, new_size=new_size)
    spans = sorted((index << level, (index + 1) << level, level, index) for level, index in ranges)
    span_index = 0
    for leaf_index, leaf in enumerate(iter_contiguous_leaves(store)):
        while span_index < len(spans) and leaf_index >= spans[span_index][1]:
            span_index += 1
        if span_index == len(spans):
            break
        begin, _, level, index = spans[span_index]
        if leaf_index >= begin:
            ranges[level, index] = ranges[level, index].append(leaf_hash(leaf))
    return _full_consistency_proof(
        lambda level, index: ranges[level, index].root(), old_size=old_size, new_size=new_size
    )


def _full_consistency_proof(
    nodes: NodeReader, *, old_size: int, new_size: int
) -> tuple[bytes, ...]:
    proof = consistency_proof(nodes, old_size=TreeSize(old_size), new_size=TreeSize(new_size))
    if old_size & (old_size - 1) == 0:  # a power of two, whose root RFC 9162 omits from the proof
        return (nodes(old_size.bit_length() - 1, 0), *proof)
    return proof
