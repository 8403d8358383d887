"""Tests for content commitments and per-grant subject tags."""

from hashlib import sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.exchanges import (
    BLINDING_BYTES,
    Role,
    commitment,
    group_tags,
    subject_blinding,
    subjects_root,
    verify_opening,
)
from contracts.subjects import subject_tag, tag_from_proof, tag_proof, verify_tag_proof
from ledger.tree import leaf_hashes, root_of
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
    assert verify_opening(made, LEDGER, role="response", blinding=BLINDING, content=content)
    same = verify_opening(made, LEDGER, role="response", blinding=BLINDING, content=other)
    assert same == (other == content)
    same = verify_opening(made, LEDGER, role="response", blinding=blinding, content=content)
    assert same == (blinding == BLINDING)
    assert not verify_opening(made, bytes(32), role="response", blinding=BLINDING, content=content)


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
    assert not verify_opening(made, LEDGER, role="case", blinding=BLINDING[:-1], content=b"")


def test_subject_tag_is_unique_and_proof_matches_only_its_subject() -> None:
    key, name = VrfKey(BLINDING), "110101199003070000"
    tag, proof = subject_tag(key, LEDGER, name), tag_proof(key, LEDGER, name)
    message = b"concordat/subject/v1\x00" + LEDGER + name.encode()
    assert tag == key.output(message)[:32] == tag_from_proof(proof)
    assert verify_tag_proof(key.public_key, LEDGER, name, proof) == tag
    assert subject_tag(key, BLINDING, name) != tag != subject_tag(VrfKey(LEDGER), LEDGER, name)
    for public_key, grant_id, identifier in (
        (VrfKey(LEDGER).public_key, LEDGER, name),
        (key.public_key, BLINDING, name),
        (key.public_key, LEDGER, "110101199003070001"),
    ):
        assert verify_tag_proof(public_key, grant_id, identifier, proof) is None


def test_receipt_tags_are_freshly_blinded_and_opened_individually() -> None:
    one, other = (sha256(name).digest() for name in (b"one", b"other"))
    fields = {one: ("name", "income"), other: ("spouse",)}
    groups = group_tags(fields)
    root = subjects_root(LEDGER, BLINDING, groups, count=10)
    assert root != subjects_root(LEDGER, LEDGER, groups, count=10)
    assert root != subjects_root(LEDGER, BLINDING, groups[:1], count=10)
    assert root != subjects_root(LEDGER, BLINDING, group_tags(fields | {one: ("name",)}), count=10)
    assert root == subjects_root(LEDGER, BLINDING, groups[::-1], count=10)
    contents = [one + b"\x92\xa6income\xa4name", other + b"\x91\xa6spouse"]
    leaves = [
        commitment(LEDGER, role="subject", blinding=subject_blinding(BLINDING, at), content=content)
        for at, content in enumerate([*sorted(contents), *[b""] * 8])
    ]
    assert root == root_of(leaf_hashes(leaves))
