"""Tests for content commitments and per-grant subject tags."""

from collections import Counter
from hashlib import sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.exchanges import (
    BLINDING_BYTES,
    OpenedLeaf,
    Role,
    SubjectTree,
    commitment,
    group_tags,
    is_valid_opening,
    subject_blinding,
    subject_leaf,
    subjects_root,
)
from contracts.subjects import get_proven_tag, subject_tag, tag_from_proof, tag_proof
from ledger.proofs import root_from_inclusion
from ledger.tree import hashes_of, leaf_hash
from ledger.types import LeafIndex, TreeSize
from ledger.vrf import VrfKey

LEDGER, BLINDING = bytes(range(32)), bytes(range(32, 64))
ROLES: tuple[Role, ...] = ("request", "response", "case")


def test_commitment_matches_specified_digest() -> None:
    made = commitment(LEDGER, role="request", blinding=BLINDING, content=b"query")
    preimage = b"concordat/commitment/v1\x00request\x00" + LEDGER + BLINDING + b"query"
    assert made == sha256(preimage).digest()


@given(st.binary(max_size=40), st.binary(max_size=40), st.binary(min_size=32, max_size=32))
def test_commitment_opens_only_with_its_content_and_blinding(
    content: bytes, other: bytes, blinding: bytes
) -> None:
    made = commitment(LEDGER, role="response", blinding=BLINDING, content=content)
    assert is_valid_opening(made, LEDGER, role="response", blinding=BLINDING, content=content)
    same = is_valid_opening(made, LEDGER, role="response", blinding=BLINDING, content=other)
    assert same == (other == content)
    same = is_valid_opening(made, LEDGER, role="response", blinding=blinding, content=content)
    assert same == (blinding == BLINDING)
    assert not is_valid_opening(
        made, bytes(32), role="response", blinding=BLINDING, content=content
    )


def test_commitments_are_domain_separated_by_role() -> None:
    made = {commitment(LEDGER, role=role, blinding=BLINDING, content=b"x") for role in ROLES}
    assert len(made) == len(ROLES)


@pytest.mark.parametrize("size", [0, BLINDING_BYTES - 1, BLINDING_BYTES + 1])
def test_committing_with_wrong_length_blinding_or_ledger_id_raises(size: int) -> None:
    with pytest.raises(ValueError, match="^the ledger id and the blinding must be 32 bytes each$"):
        commitment(LEDGER, role="case", blinding=bytes(size), content=b"")
    with pytest.raises(ValueError, match="^the ledger id and the blinding must be 32 bytes each$"):
        commitment(bytes(size), role="case", blinding=BLINDING, content=b"")


def test_opening_with_wrong_length_blinding_fails() -> None:
    made = commitment(LEDGER, role="case", blinding=BLINDING, content=b"")
    assert not is_valid_opening(made, LEDGER, role="case", blinding=BLINDING[:-1], content=b"")


def test_subject_tag_is_unique_and_proof_matches_only_its_subject() -> None:
    key, name = VrfKey(BLINDING), "110101199003070000"
    tag, proof = subject_tag(key, LEDGER, name), tag_proof(key, LEDGER, name)
    message = b"concordat/subject/v1\x00" + LEDGER + name.encode()
    assert tag == key.output(message)[:32] == tag_from_proof(proof)
    assert get_proven_tag(key.public_key, LEDGER, name, proof) == tag
    assert subject_tag(key, BLINDING, name) != tag != subject_tag(VrfKey(LEDGER), LEDGER, name)
    for public_key, grant_id, identifier in (
        (VrfKey(LEDGER).public_key, LEDGER, name),
        (key.public_key, BLINDING, name),
        (key.public_key, LEDGER, "110101199003070001"),
    ):
        assert get_proven_tag(public_key, grant_id, identifier, proof) is None


def test_receipt_tags_are_freshly_blinded_and_opened_individually() -> None:
    one, other = (sha256(name).digest() for name in (b"one", b"other"))
    fields = {one: ("name", "income"), other: ("spouse",)}
    groups = group_tags(fields)
    root = subjects_root(LEDGER, BLINDING, groups, count=10)
    assert root != subjects_root(LEDGER, LEDGER, groups, count=10)
    assert root != subjects_root(LEDGER, BLINDING, groups[:1], count=10)
    assert root != subjects_root(LEDGER, BLINDING, group_tags(fields | {one: ("name",)}), count=10)
    assert root == subjects_root(LEDGER, BLINDING, groups[::-1], count=10)
    [leaf] = SubjectTree(LEDGER, BLINDING, groups, count=10).open_leaves([other])
    blinding = subject_blinding(leaf.seed, ["spouse"])
    data = commitment(LEDGER, role="subject", blinding=blinding, content=other + b"\x91\xa6spouse")
    assert derive_root(data, leaf) == root


def derive_root(data: bytes, leaf: OpenedLeaf) -> bytes:
    return root_from_inclusion(
        leaf_hash=leaf_hash(data),
        leaf_index=LeafIndex(leaf.position),
        tree_size=TreeSize(10),
        proof=hashes_of(leaf.path),
    )


@pytest.mark.parametrize("others", [0, 1, 9])
@pytest.mark.parametrize("tag", [bytes(32), b"\xff" * 32], ids=["lowest", "highest"])
def test_position_of_leaf_reveals_neither_rank_nor_number_of_tags(tag: bytes, others: int) -> None:
    tags = [tag, *(sha256(bytes([number])).digest() for number in range(others))]
    groups = group_tags(dict.fromkeys(tags, ("name",)))
    positions: Counter[int] = Counter()
    for number in range(500):
        tree = SubjectTree(LEDGER, number.to_bytes(32, "big"), groups, count=10)
        positions[tree.open_leaves([tag])[0].position] += 1
    assert all(25 <= positions[position] <= 75 for position in range(10))


def test_further_fields_of_named_person_are_bound_but_not_in_her_leaf() -> None:
    tag = sha256(b"named").digest()
    named = {tag: ["name"]}
    groups = group_tags({tag: ["name", "spouse"]}, named)
    tree = SubjectTree(LEDGER, BLINDING, groups, count=10)
    [leaf] = tree.open_leaves([tag])
    assert (leaf.group.fields, leaf.group.further_fields) == (("name", "spouse"), ("spouse",))
    blinding = subject_blinding(leaf.seed, leaf.group.fields)
    data = subject_leaf(LEDGER, blinding=blinding, tag=tag, fields=["name"])
    assert derive_root(data, leaf) == tree.root()
    for fields in (["name"], ["name", "parent"], ["spouse"], []):
        other = group_tags({tag: fields}, named)
        assert subjects_root(LEDGER, BLINDING, other, count=10) != tree.root()
