"""Tests for invalid Merkle proofs and their error messages (RFC 9162 §2.1)."""

from collections.abc import Callable

import pytest

from ledger.errors import ProofMismatch
from ledger.proofs import (
    check_consistency,
    check_inclusion,
)
from ledger.tree import consistency_proof, inclusion_proof, leaf_hash, root_of
from ledger.types import LeafIndex, TreeSize

HASHES = [leaf_hash(b"leaf %d" % number) for number in range(20)]


def nodes(level: int, index: int) -> bytes:
    return root_of(HASHES[index << level : (index + 1) << level])


def refusal(check: Callable[[], object]) -> str:
    with pytest.raises(ProofMismatch) as caught:
        check()
    return str(caught.value)


def verify_inclusion(
    index: int = 5, size: int = 13, *, leaf: bytes = HASHES[5], root: bytes = b"", **given: object
) -> None:
    proof = given.get("proof", inclusion_proof(nodes, leaf_index=LeafIndex(5), tree_size=13))
    check_inclusion(
        leaf_hash=leaf,
        leaf_index=LeafIndex(index),
        tree_size=TreeSize(size),
        proof=proof,
        root=root or root_of(HASHES[:13]),
    )


def verify_consistency(
    old: int = 6, new: int = 13, *, old_root: bytes = b"", new_root: bytes = b"", **given: object
) -> None:
    proof = given.get("proof", consistency_proof(nodes, old_size=6, new_size=13))
    check_consistency(
        old_size=TreeSize(old),
        old_root=old_root or root_of(HASHES[:6]),
        new_size=TreeSize(new),
        new_root=new_root or root_of(HASHES[:13]),
        proof=proof,
    )


def test_invalid_inclusion_proof_reports_reason() -> None:
    verify_inclusion()
    whole = inclusion_proof(nodes, leaf_index=LeafIndex(5), tree_size=TreeSize(13))
    what = "inclusion proof: "
    outside = f"{what}no leaf {{}} in a tree of {{}}"
    odd = f"{what}one of its hashes is not 32 bytes long"
    assert refusal(lambda: verify_inclusion(13)) == outside.format(13, 13)
    assert refusal(lambda: verify_inclusion(-1)) == outside.format(-1, 13)
    assert refusal(lambda: verify_inclusion(0, 0, proof=())) == outside.format(0, 0)
    assert refusal(lambda: verify_inclusion(proof=(*whole[:-1], bytes(31)))) == odd
    assert refusal(lambda: verify_inclusion(leaf=bytes(33))) == odd
    assert refusal(lambda: verify_inclusion(proof=(*whole, bytes(32)))) == (
        f"{what}it has more hashes than the tree has levels"
    )
    assert refusal(lambda: verify_inclusion(proof=whole[:-1])) == (
        f"{what}it has fewer hashes than the tree needs"
    )
    assert refusal(lambda: verify_inclusion(proof=whole[::-1])) == f"{what}it leads to another root"
    assert refusal(lambda: verify_inclusion(root=bytes(32))) == f"{what}it leads to another root"


def test_invalid_consistency_proof_reports_reason() -> None:
    verify_consistency()
    whole = consistency_proof(nodes, old_size=TreeSize(6), new_size=TreeSize(13))
    what = "consistency proof: "
    grows = f"{what}{{}} leaves do not grow to {{}}"
    assert refusal(lambda: verify_consistency(0)) == grows.format(0, 13)
    assert refusal(lambda: verify_consistency(0, 0, proof=())) == grows.format(0, 0)
    assert refusal(lambda: verify_consistency(-6, -6, proof=())) == grows.format(-6, -6)
    assert refusal(lambda: verify_consistency(14)) == grows.format(14, 13)
    assert refusal(lambda: verify_consistency(13, 13)) == f"{what}equal sizes take no hashes"
    assert (
        refusal(lambda: verify_consistency(13, 13, proof=()))
        == f"{what}equal sizes, different roots"
    )
    assert refusal(lambda: verify_consistency(proof=())) == f"{what}it has no hashes"
    assert refusal(lambda: verify_consistency(proof=(bytes(31), *whole))) == (
        f"{what}one of its hashes is not 32 bytes long"
    )
    assert refusal(lambda: verify_consistency(proof=(*whole, bytes(32)))) == (
        f"{what}it has more hashes than the tree has levels"
    )
    assert refusal(lambda: verify_consistency(proof=whole[:-1])) == (
        f"{what}it has fewer hashes than the tree needs"
    )
    assert refusal(lambda: verify_consistency(old_root=bytes(32))) == (
        f"{what}it leads to another old root"
    )
    assert refusal(lambda: verify_consistency(new_root=bytes(32))) == (
        f"{what}it leads to another new root"
    )


def test_old_root_is_length_checked_when_it_starts_path() -> None:
    proof = consistency_proof(nodes, old_size=TreeSize(8), new_size=TreeSize(13))
    verify_consistency(8, old_root=root_of(HASHES[:8]), proof=proof)
    assert refusal(lambda: verify_consistency(8, old_root=bytes(31), proof=proof)) == (
        "consistency proof: one of its hashes is not 32 bytes long"
    )


def test_proof_is_invalid_for_other_index_or_size() -> None:
    """The exception is a tree of the same shape, in which the path has the same directions."""
    for size in range(1, 21):
        root = root_of(HASHES[:size])
        for index in range(size):
            proof = inclusion_proof(nodes, leaf_index=LeafIndex(index), tree_size=TreeSize(size))
            for claimed in range(size):
                found = True
                try:
                    check_inclusion(
                        leaf_hash=HASHES[index],
                        leaf_index=LeafIndex(claimed),
                        tree_size=TreeSize(size),
                        proof=proof,
                        root=root,
                    )
                except ProofMismatch:
                    found = False
                assert found is (claimed == index)
