"""Verification of Merkle inclusion and consistency proofs (RFC 9162 §2.1.3.2 and §2.1.4.2).

`ledger.tree` builds the proofs. A proof that is too long, too short or leads to a different root
raises ProofMismatch. So do out-of-range sizes and indexes, because they are part of the untrusted
proof.
"""

from collections.abc import Sequence

from ledger.errors import ProofMismatch
from ledger.tree import node_hash
from ledger.types import HASH_BYTES, LeafIndex, TreeSize


def check_inclusion(
    *,
    leaf_hash: bytes,
    leaf_index: LeafIndex,
    tree_size: TreeSize,
    proof: Sequence[bytes],
    root: bytes,
) -> None:
    """Verify a Merkle inclusion proof (RFC 9162 §2.1.3.2).

    Args:
        leaf_index: Position of the leaf, 0 ≤ leaf_index < tree_size.
        proof: Sibling hashes of 32 bytes each, from the leaf upwards.

    Raises:
        ProofMismatch: The proof is malformed or leads to a different root.
    """
    derived = root_from_inclusion(
        leaf_hash=leaf_hash, leaf_index=leaf_index, tree_size=tree_size, proof=proof
    )
    if derived != root:
        raise ProofMismatch("inclusion proof", "it leads to another root")


def root_from_inclusion(
    *, leaf_hash: bytes, leaf_index: LeafIndex, tree_size: TreeSize, proof: Sequence[bytes]
) -> bytes:
    """Compute the root (32 bytes) from an inclusion proof. Raises ProofMismatch if malformed."""
    if not 0 <= leaf_index < tree_size:
        raise ProofMismatch("inclusion proof", f"no leaf {leaf_index} in a tree of {tree_size}")
    _check_hashes("inclusion proof", (leaf_hash, *proof))
    index, last = int(leaf_index), int(tree_size) - 1
    derived = leaf_hash
    for sibling in proof:
        if last == 0:
            raise ProofMismatch("inclusion proof", "it has more hashes than the tree has levels")
        if index & 1 or index == last:
            derived = node_hash(sibling, derived)
            while not index & 1 and index:
                index >>= 1
                last >>= 1
        else:
            derived = node_hash(derived, sibling)
        index >>= 1
        last >>= 1
    if last:
        raise ProofMismatch("inclusion proof", "it has fewer hashes than the tree needs")
    return derived


def check_consistency(
    *,
    old_size: TreeSize,
    old_root: bytes,
    new_size: TreeSize,
    new_root: bytes,
    proof: Sequence[bytes],
) -> None:
    """Verify that the old tree is a prefix of the new tree (RFC 9162 §2.1.4.2).

    Requires 0 < old_size ≤ new_size, since the empty tree is trivially a prefix of every tree. If
    the sizes are equal, the proof must be empty. Raises ProofMismatch if the proof is invalid.
    """
    if old_size == new_size and old_size > 0:
        if proof:
            raise ProofMismatch("consistency proof", "equal sizes take no hashes")
        if old_root != new_root:
            raise ProofMismatch("consistency proof", "equal sizes, different roots")
        return
    derived_old, derived_new = roots_from_consistency(
        old_size=old_size, old_root=old_root, new_size=new_size, proof=proof
    )
    if derived_old != old_root:
        raise ProofMismatch("consistency proof", "it leads to another old root")
    if derived_new != new_root:
        raise ProofMismatch("consistency proof", "it leads to another new root")


def roots_from_consistency(
    *, old_size: TreeSize, old_root: bytes, new_size: TreeSize, proof: Sequence[bytes]
) -> tuple[bytes, bytes]:
    """Compute the old and the new root, 32 bytes each, from a consistency proof.

    Requires 0 < old_size < new_size. If the old tree is a complete subtree of the new one,
    `old_root` is prepended to the proof. A proof that yields a known new root but a different old
    root is evidence that two signed statements conflict.

    Raises:
        ProofMismatch: The proof has the wrong length.
    """
    if not 0 < old_size < new_size:
        raise ProofMismatch("consistency proof", f"{old_size} leaves do not grow to {new_size}")
    path = list(proof)
    if old_size & (old_size - 1) == 0:
        path.insert(0, old_root)
    _check_hashes("consistency proof", path)
    if not path:
        raise ProofMismatch("consistency proof", "it has no hashes")
    old, new = int(old_size) - 1, int(new_size) - 1
    while old & 1:
        old >>= 1
        new >>= 1
    derived_old = derived_new = path[0]
    for sibling in path[1:]:
        if new == 0:
            raise ProofMismatch("consistency proof", "it has more hashes than the tree has levels")
        if old & 1 or old == new:
            derived_old = node_hash(sibling, derived_old)
            derived_new = node_hash(sibling, derived_new)
            while not old & 1 and old:
                old >>= 1
                new >>= 1
        else:
            derived_new = node_hash(derived_new, sibling)
        old >>= 1
        new >>= 1
    if new:
        raise ProofMismatch("consistency proof", "it has fewer hashes than the tree needs")
    return derived_old, derived_new


def _check_hashes(what: str, hashes: Sequence[bytes]) -> None:
    if any(len(digest) != HASH_BYTES for digest in hashes):
        raise ProofMismatch(what, f"one of its hashes is not {HASH_BYTES} bytes long")
