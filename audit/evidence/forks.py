"""Leaf-by-leaf comparison of two ledgers: equal, one a prefix of the other, or forked, and where.

Pure: bytes come from a `Readable`. Only leaves are compared, because checkpoints cover these. Roots
and paths are made from them, so a store's own statements about itself do not count.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import zip_longest
from typing import Literal, Protocol

from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.checkpoints import Checkpoint
from ledger.errors import Malformed
from ledger.tree import CompactRange, NodeReader, consistency_proof, leaf_hash
from ledger.types import Height, LeafIndex, TreeSize

Relation = Literal["same", "prefix", "fork", "unknown"]


class Readable(Protocol):
    """A ledger's keys and values: a store, an export or a simulator's disk."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, or None."""

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values with start ≤ key < stop, in order."""


class UpTo:
    """A ledger's leaves, attachments and certificates up to a checkpoint."""

    def __init__(self, source: Readable, end: Checkpoint) -> None:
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
        """Yield keys and values with start ≤ key < stop, in order. Both are of one kind."""
        return self._source.scan(start, min(stop, self._stops.get(start[:1], stop)))


@dataclass(frozen=True, slots=True)
class End:
    """The end of a ledger: the tree after its last complete block. height 0: there is no block."""

    height: int
    tree_size: int
    root: bytes


@dataclass(frozen=True, slots=True)
class Comparison:
    """The relation of two ledgers.

    common: the last block that both have; height 0 if they share none. leaf_index: the first leaf
    that differs or that one ledger lacks, or None. ends: of both ledgers. shorter: 0 or 1 if that
    ledger is a prefix of the other.
    """

    relation: Relation
    common: End
    leaf_index: LeafIndex | None
    ends: tuple[End, End]
    shorter: int | None


class _Walk:
    """A ledger's last complete block while its leaves are read."""

    def __init__(self) -> None:
        self._tree = CompactRange()
        self.end = End(0, 0, self._tree.root())

    def take(self, leaf: bytes) -> None:
        """Take the next leaf."""
        self._tree = self._tree.append(leaf_hash(leaf))
        header = _header(leaf)
        if header is not None:
            self.end = End(header.height, self._tree.size, self._tree.root())


def _header(leaf: bytes) -> BlockHeader | None:
    try:
        parsed = parse_any_leaf(leaf)
    except Malformed:
        return None
    return parsed if isinstance(parsed, BlockHeader) else None


def leaves(store: Readable) -> Iterator[bytes]:
    """Yield every leaf from the first on, up to the first gap."""
    with suppress(Malformed):
        yield from all_leaves(store)


def all_leaves(store: Readable) -> Iterator[bytes]:
    """Yield every leaf of a ledger. Raises Malformed if one is missing."""
    stop = bytes([store_keys.LEAF[0] + 1])
    for index, (key, leaf) in enumerate(store.scan(store_keys.LEAF, stop)):
        if key != store_keys.leaf_key(LeafIndex(index)):
            raise Malformed("ledger", f"leaf {index} is missing")
        yield leaf
    check_older_blocks(store)


def check_older_blocks(store: Readable) -> None:
    """Check that a store waits for no older blocks, as a new node's does. Raises Malformed."""
    if store.get(store_keys.JOINED_MARK) is not None:
        raise Malformed("ledger", "it is a new node's, and older blocks are still to come")


def ledger_of(store: Readable) -> bytes | None:
    """Return the ledger id in a store's first block, or None if it has no block."""
    for leaf in leaves(store):
        header = _header(leaf)
        if header is not None:
            return header.ledger_id
    return None


def compare(one: Readable, other: Readable) -> Comparison:
    """Compare two ledgers and find where they part. Reads every leaf of both once.

    Raises Malformed if one lacks a leaf.
    """
    walks = (_Walk(), _Walk())
    common = walks[0].end
    parted: LeafIndex | None = None
    missing = [False, False]
    for index, pair in enumerate(zip_longest(all_leaves(one), all_leaves(other))):
        if parted is None and pair[0] != pair[1]:
            parted = LeafIndex(index)
            missing = [leaf is None for leaf in pair]
        for walk, leaf in zip(walks, pair, strict=True):
            if leaf is not None:
                walk.take(leaf)
        if parted is None:
            common = walks[0].end
    ends = (walks[0].end, walks[1].end)
    if parted is None:
        return Comparison("same", common, None, ends, None)
    shorter = missing.index(True) if any(missing) else None
    relation: Relation = "fork" if shorter is None else "prefix"
    return Comparison(relation, common, parted, ends, shorter)


def place(checkpoint: Checkpoint, store: Readable) -> Relation:
    """Return how a checkpoint relates to a ledger.

    "same" means its end, "unknown" that the ledger ends before the checkpoint's tree does. Raises
    Malformed if the ledger lacks older blocks.
    """
    check_older_blocks(store)
    roots = roots_at(store, [checkpoint.tree_size])
    if checkpoint.tree_size not in roots:
        return "unknown"
    if roots[checkpoint.tree_size] != checkpoint.root:
        return "fork"
    more = store.get(store_keys.leaf_key(LeafIndex(checkpoint.tree_size))) is not None
    return "prefix" if more else "same"


def roots_at(store: Readable, sizes: Sequence[int]) -> dict[int, bytes]:
    """Return the root at each of these sizes that the ledger reaches. Reads its leaves once.

    No tree of a ledger has a size below 1, so such sizes have no root.
    """
    wanted = sorted({size for size in sizes if size > 0}, reverse=True)
    roots: dict[int, bytes] = {}
    if not wanted:
        return roots
    tree = CompactRange()
    for leaf in leaves(store):
        tree = tree.append(leaf_hash(leaf))
        if tree.size == wanted[-1]:
            roots[wanted.pop()] = tree.root()
            if not wanted:
                break
    return roots


def full_path(store: Readable, *, old_size: int, new_size: int) -> tuple[bytes, ...]:
    """Make a full consistency path (`ledger.checkpoints.contradict`) from the ledger's leaves.

    If the old tree is one complete subtree, its root comes first. The ledger has at least new_size
    leaves, and 0 < old_size < new_size. Memory is bounded: first the subtrees on the path are
    found, then they are hashed while the leaves are read once.
    """
    ranges: dict[tuple[int, int], CompactRange] = {}

    def note(level: int, index: int) -> bytes:
        ranges[level, index] = CompactRange()
        return bytes(32)

    _path(note, old_size=old_size, new_size=new_size)
    spans = sorted((index << level, (index + 1) << level, level, index) for level, index in ranges)
    at = 0
    for number, leaf in enumerate(leaves(store)):
        while at < len(spans) and number >= spans[at][1]:
            at += 1
        if at == len(spans):
            break
        begin, _, level, index = spans[at]
        if number >= begin:
            ranges[level, index] = ranges[level, index].append(leaf_hash(leaf))
    return _path(
        lambda level, index: ranges[level, index].root(), old_size=old_size, new_size=new_size
    )


def _path(nodes: NodeReader, *, old_size: int, new_size: int) -> tuple[bytes, ...]:
    proof = consistency_proof(nodes, old_size=TreeSize(old_size), new_size=TreeSize(new_size))
    if old_size & (old_size - 1) == 0:
        return (nodes(old_size.bit_length() - 1, 0), *proof)
    return proof
