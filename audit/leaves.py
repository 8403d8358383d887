"""Reads a store's leaves in order, without trusting anything that the store derives from them."""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from ledger import store_keys
from ledger.blocks import BlockHeader, parse_any_leaf
from ledger.errors import Malformed
from ledger.store_keys import KeyValueReader
from ledger.tree import CompactRange, leaf_hash
from ledger.types import LeafIndex


def try_parse_header(leaf: bytes) -> BlockHeader | None:
    """Return the block header in a leaf, or None if the leaf is anything else."""
    try:
        parsed = parse_any_leaf(leaf)
    except Malformed:
        return None
    return parsed if isinstance(parsed, BlockHeader) else None


def iter_contiguous_leaves(store: KeyValueReader) -> Iterator[bytes]:
    """Yield the leaves in order, stopping silently at the first gap."""
    with suppress(Malformed):
        yield from iter_all_leaves(store)


def iter_all_leaves(store: KeyValueReader) -> Iterator[bytes]:
    """Yield all leaves of a ledger. Raises Malformed if any is missing."""
    stop = store_keys.prefix_end(store_keys.LEAF)
    for index, (key, leaf) in enumerate(store.scan(store_keys.LEAF, stop)):
        if key != store_keys.leaf_key(LeafIndex(index)):
            raise Malformed("ledger", f"leaf {index} is missing")
        yield leaf


def read_ledger_id(store: KeyValueReader) -> bytes | None:
    """Return the ledger id in a store's first block, or None if it has no block."""
    for leaf in iter_contiguous_leaves(store):
        header = try_parse_header(leaf)
        if header is not None:
            return header.ledger_id
    return None


def compute_roots(store: KeyValueReader, sizes: Sequence[int]) -> dict[int, bytes]:
    """Compute the root at each of these tree sizes that the ledger reaches, in one pass.

    Sizes below 1 are ignored.
    """
    pending_sizes = sorted({size for size in sizes if size > 0}, reverse=True)
    roots: dict[int, bytes] = {}
    if not pending_sizes:
        return roots
    tree = CompactRange()
    for leaf in iter_contiguous_leaves(store):
        tree = tree.append(leaf_hash(leaf))
        if tree.size == pending_sizes[-1]:
            roots[pending_sizes.pop()] = tree.root()
            if not pending_sizes:
                break
    return roots
