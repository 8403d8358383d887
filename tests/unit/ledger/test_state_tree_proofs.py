"""Tests of hand-built state proofs and the errors for invalid ones."""

from hashlib import sha256

import pytest

from ledger.errors import Malformed, ProofMismatch
from ledger.state_tree import (
    EMPTY,
    NeighbourLeaf,
    StateProof,
    branch_commitment,
    check_absence,
    check_presence,
    leaf_commitment,
    parse_state_proof,
)

ROOT_MISMATCH = "state proof: it does not lead to this root"


def digest(data: bytes) -> bytes:
    return sha256(data).digest()


def key_with(bits: str) -> bytes:
    """Return a key whose hash starts with `bits`."""
    wanted, number = int(bits, 2), 0
    while int.from_bytes(digest(b"%d" % number), "big") >> (256 - len(bits)) != wanted:
        number += 1
    return b"%d" % number


LEFT, RIGHT = key_with("0"), key_with("10")
LEFT_LEAF = leaf_commitment(digest(LEFT), digest(b"left"))
RIGHT_LEAF = leaf_commitment(digest(RIGHT), digest(b"right"))
ROOT = branch_commitment(LEFT_LEAF, RIGHT_LEAF)
"""The two keys of the test state. Their hashes differ in the first bit."""


def refusal(check, *arguments) -> str:
    with pytest.raises(ProofMismatch) as caught:
        check(*arguments)
    return str(caught.value)


def test_each_key_of_branch_is_proved_by_its_sibling() -> None:
    check_presence(ROOT, LEFT, b"left", StateProof((RIGHT_LEAF,), None))
    check_presence(ROOT, RIGHT, b"right", StateProof((LEFT_LEAF,), None))
    for key, value, sibling in (
        (LEFT, b"right", RIGHT_LEAF),
        (LEFT, b"left", LEFT_LEAF),
        (RIGHT, b"left", RIGHT_LEAF),
    ):
        assert (
            refusal(check_presence, ROOT, key, value, StateProof((sibling,), None)) == ROOT_MISMATCH
        )
    shown = StateProof((RIGHT_LEAF,), NeighbourLeaf(digest(LEFT), digest(b"left")))
    assert refusal(check_presence, ROOT, LEFT, b"left", shown) == (
        "state proof: it proves an absence"
    )


def test_absence_is_proved_by_other_leaf_on_path() -> None:
    missing = key_with("00")
    other = NeighbourLeaf(digest(LEFT), digest(b"left"))
    check_absence(ROOT, missing, StateProof((RIGHT_LEAF,), other))
    elsewhere = "state proof: its other key is not on this key's path"
    assert refusal(check_absence, ROOT, key_with("11"), StateProof((RIGHT_LEAF,), other)) == (
        elsewhere
    )
    assert refusal(check_absence, ROOT, LEFT, StateProof((RIGHT_LEAF,), other)) == elsewhere
    false = NeighbourLeaf(digest(LEFT), digest(b"wrong"))
    assert refusal(check_absence, ROOT, missing, StateProof((RIGHT_LEAF,), false)) == ROOT_MISMATCH


def test_absence_is_proved_by_empty_subtree() -> None:
    check_absence(EMPTY, LEFT, StateProof((), None))
    root = branch_commitment(EMPTY, branch_commitment(RIGHT_LEAF, RIGHT_LEAF))
    below = branch_commitment(RIGHT_LEAF, RIGHT_LEAF)
    check_absence(root, LEFT, StateProof((below,), None))
    assert refusal(check_absence, root, RIGHT, StateProof((below,), None)) == ROOT_MISMATCH


def test_path_of_any_depth_follows_key_bits_to_root() -> None:
    bits = bin(int.from_bytes(digest(LEFT), "big"))[2:].zfill(256)
    siblings = tuple(digest(b"sibling %d" % depth) for depth in range(256))
    for depth in (1, 2, 3, 7, 8, 9, 255, 256):
        root = LEFT_LEAF
        for at in range(depth - 1, -1, -1):
            pair = (siblings[at], root) if bits[at] == "1" else (root, siblings[at])
            root = branch_commitment(*pair)
        check_presence(root, LEFT, b"left", StateProof(siblings[:depth], None))


def test_other_leaf_must_share_all_path_bits() -> None:
    own = int.from_bytes(digest(LEFT), "big")
    for depth in (1, 8, 255):
        shares = (own ^ (1 << (256 - depth - 1))).to_bytes(32, "big")
        parts = (own ^ (1 << (256 - depth))).to_bytes(32, "big")
        siblings = (bytes(32),) * depth
        assert refusal(
            check_absence, ROOT, LEFT, StateProof(siblings, NeighbourLeaf(shares, ROOT))
        ) == (ROOT_MISMATCH)
        assert "path" in refusal(
            check_absence, ROOT, LEFT, StateProof(siblings, NeighbourLeaf(parts, ROOT))
        )


def test_proof_round_trips_up_to_maximum_depth() -> None:
    deepest = StateProof((bytes(32),) * 256, NeighbourLeaf(bytes(32), bytes(32)))
    assert parse_state_proof(deepest.to_bytes()) == deepest
    with pytest.raises(Malformed, match="state proof: "):
        parse_state_proof(StateProof((bytes(32),) * 257, None).to_bytes())
