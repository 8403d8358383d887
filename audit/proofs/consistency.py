"""Proves that one tree is a prefix of another, from a few tiles of an untrusted source."""

from collections.abc import Callable

import msgspec

from ledger import store_keys
from ledger.checkpoints import Checkpoint
from ledger.errors import Malformed
from ledger.proofs import check_consistency
from ledger.store_keys import KeyValueReader
from ledger.tree import (
    TILE_WIDTH,
    NodeReader,
    consistency_proof,
    leaf_hash,
    node_reader,
    tile_root,
    tree_root,
)
from ledger.types import HASH_BYTES, LeafIndex, TreeSize

TreeOpener = Callable[[TreeSize], NodeReader]
"""Opens a ledger's tree at a size. Reading it raises LedgerError if the source is shorter."""


def open_tree(source: KeyValueReader, size: TreeSize) -> NodeReader:
    """Open a source's tree. Tiles that it lacks, as an export does, are computed from leaves."""

    def read_leaf(index: int) -> bytes:
        if (leaf := source.get(store_keys.leaf_key(LeafIndex(index)))) is None:
            raise Malformed("ledger", f"leaf {index} is missing")
        return leaf

    def read_tile(level: int, index: int) -> bytes:
        tile = source.get(store_keys.tile_key(level=level, index=index))
        if tile is not None and len(tile) == TILE_WIDTH * HASH_BYTES:
            return tile
        return b"".join(
            tile_root(read_tile(level - 1, child)) if level else leaf_hash(read_leaf(child))
            for child in range(index * TILE_WIDTH, (index + 1) * TILE_WIDTH)
        )

    return node_reader(size, leaf=read_leaf, tile=read_tile)


def verify_prefix_root(nodes: NodeReader, size: TreeSize, end: Checkpoint) -> bytes:
    """Return the root of a checkpoint's first `size` leaves, 0 < size <= end.tree_size.

    Raises:
        LedgerError: `nodes` is not the checkpoint's tree.
    """
    root, end_size = tree_root(nodes, size), TreeSize(end.tree_size)
    proof = consistency_proof(nodes, old_size=size, new_size=end_size)
    check_consistency(
        old_size=size, old_root=root, new_size=end_size, new_root=end.root, proof=proof
    )
    return root


def build_consistency_file(
    nodes: NodeReader, old: TreeSize, new: TreeSize, end: Checkpoint
) -> bytes:
    """Prove consistency (RFC 9162 §2.1.4) within a checkpoint's tree, as JSON for other tools.

    Args:
        old: 0 < old <= new <= end.tree_size.

    Raises:
        LedgerError: `nodes` is not the checkpoint's tree.
    """
    old_root, new_root = (verify_prefix_root(nodes, size, end) for size in (old, new))
    path = consistency_proof(nodes, old_size=old, new_size=new)
    check_consistency(old_size=old, old_root=old_root, new_size=new, new_root=new_root, proof=path)
    proof = {
        "old_size": old,
        "old_root": old_root,
        "new_size": new,
        "new_root": new_root,
        "hashes": path,
    }
    return msgspec.json.format(msgspec.json.encode(proof), indent=1) + b"\n"
