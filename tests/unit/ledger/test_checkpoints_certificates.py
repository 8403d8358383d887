"""Tests for the wire formats of checkpoints and certificates, and for forged certificates."""

import base64
from hashlib import sha256
from itertools import combinations

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from hypothesis import given
from hypothesis import strategies as st
from support.factories import InMemoryConsortium

from ledger.blocks import VoterSets
from ledger.checkpoints import (
    Certificate,
    Checkpoint,
    Cosignature,
    are_conflicting,
    certificate_from_note,
    check_certificate,
    cosignature_message,
    cosigner_name,
    is_valid_cosignature,
    parse_certificate,
    required_sets,
    signatures_needed,
)
from ledger.errors import CertificateRefused, Malformed
from ledger.notes import (
    ED25519_TYPE,
    key_id,
    parse_note,
    verifier_key,
)
from ledger.statements import record_statement
from ledger.tree import CompactRange, consistency_proof, leaf_hash, root_of

CITY = InMemoryConsortium()
VOTERS = tuple(sorted(CITY.node_ids))
CHECKPOINT = Checkpoint(CITY.ledger_id, 7, 20, sha256(b"root").digest())
BY_NODE = {
    CITY.checkpoint_signer(name).public_key: CITY.checkpoint_signer(name)
    for name in CITY.departments
}


def cosign(
    node_id: bytes, checkpoint: Checkpoint = CHECKPOINT, timestamp_s: int = 99
) -> Cosignature:
    message = cosignature_message(checkpoint, timestamp_s)
    return Cosignature(node_id, timestamp_s, BY_NODE[node_id].sign(message))


def certificate(*nodes: bytes, checkpoint: Checkpoint = CHECKPOINT) -> Certificate:
    return Certificate.of(checkpoint, [cosign(node, checkpoint) for node in nodes])


def test_checkpoint_and_cosignature_match_c2sp_specification() -> None:
    root = base64.b64encode(CHECKPOINT.root).decode()
    body = f"concordat/{CITY.ledger_id.hex()}\n20\n{root}\nheight 7\n".encode()
    assert CHECKPOINT.body() == body
    signed = cosign(VOTERS[0])
    Ed25519PublicKey.from_public_bytes(VOTERS[0]).verify(
        signed.signature, b"cosignature/v1\ntime 99\n" + body
    )
    name = cosigner_name(CITY.ledger_id, VOTERS[0])
    identifier = sha256(name.encode() + b"\n\x04" + VOTERS[0]).digest()[:4]
    line = base64.b64encode(identifier + (99).to_bytes(8, "big") + signed.signature).decode()
    note = certificate(VOTERS[0]).to_note().to_bytes()
    assert note == body + b"\n" + f"\u2014 {name} {line}\n".encode()


def test_verifier_key_uses_signed_note_format() -> None:
    spelled = verifier_key("example.org/x", ED25519_TYPE, bytes(32))
    name, identifier, encoded = spelled.split("+", 2)
    assert name == "example.org/x"
    assert identifier == key_id("example.org/x", ED25519_TYPE, bytes(32)).hex()
    assert base64.b64decode(encoded) == b"\x01" + bytes(32)


def test_certificate_round_trips_through_bytes_and_note() -> None:
    made = certificate(*VOTERS[:3])
    assert parse_certificate(made.to_bytes()) == made
    assert certificate_from_note(parse_note(made.to_note().to_bytes())) == made
    assert all(is_valid_cosignature(made.checkpoint, entry) for entry in made.signers)


def test_certificate_signed_by_majority_is_valid() -> None:
    for count in (3, 4, 5):
        check_certificate(
            certificate(*VOTERS[:count]),
            ledger_id=CITY.ledger_id,
            voter_sets=[VOTERS],
            byzantine_voters=0,
        )


def refusal_reason(
    made: Certificate, voter_sets, ledger_id: bytes = CITY.ledger_id, byzantine_voters: int = 0
) -> str:
    with pytest.raises(CertificateRefused) as caught:
        check_certificate(
            made, ledger_id=ledger_id, voter_sets=voter_sets, byzantine_voters=byzantine_voters
        )
    return caught.value.why


def test_every_forged_certificate_is_refused() -> None:
    """A5. A certificate is accepted without enough valid signatures of the right voters."""
    good = certificate(*VOTERS[:3])
    assert "2 of 5" in refusal_reason(certificate(*VOTERS[:2]), [VOTERS])
    assert "1 of 6" in refusal_reason(good, [VOTERS[:3], VOTERS[2:] + (bytes([9] * 32),) * 3])
    assert "does not vote" in refusal_reason(good, [VOTERS[:2]])
    assert "another ledger" in refusal_reason(good, [VOTERS], bytes(32))
    assert "no voters" in refusal_reason(good, [])
    assert "no voters" in refusal_reason(good, [VOTERS, ()])
    twice = Certificate(*encode_fields(good, signers=(good.signers[0], *good.signers)))
    assert "sorted and unique" in refusal_reason(twice, [VOTERS])
    mixed = Certificate(*encode_fields(good, signers=good.signers[::-1]))
    assert "sorted and unique" in refusal_reason(mixed, [VOTERS])
    moved = Certificate(*encode_fields(good, height=8))
    assert "is invalid" in refusal_reason(moved, [VOTERS])


def test_extra_learner_signature_is_refused() -> None:
    assert "does not vote" in refusal_reason(certificate(*VOTERS[:4]), [VOTERS[:3]])


def test_signature_for_other_ledger_is_refused() -> None:
    elsewhere = Checkpoint(bytes(32), CHECKPOINT.height, CHECKPOINT.tree_size, CHECKPOINT.root)
    lent = Certificate.of(
        CHECKPOINT, [*map(cosign, VOTERS[:2]), cosign(VOTERS[2], checkpoint=elsewhere)]
    )
    assert "is invalid" in refusal_reason(lent, [VOTERS])


def test_signature_for_other_purpose_is_refused() -> None:
    raw = BY_NODE[VOTERS[2]].sign(record_statement(CITY.ledger_id, CHECKPOINT.body()))
    made = Certificate.of(CHECKPOINT, [*map(cosign, VOTERS[:2]), Cosignature(VOTERS[2], 99, raw)])
    assert "is invalid" in refusal_reason(made, [VOTERS])


def test_signature_attributed_to_other_node_is_refused() -> None:
    own = cosign(VOTERS[0])
    lent = Cosignature(VOTERS[1], own.timestamp_s, own.signature)
    made = Certificate.of(CHECKPOINT, [own, lent, cosign(VOTERS[2])])
    assert "is invalid" in refusal_reason(made, [VOTERS])


def test_non_canonical_certificate_is_malformed() -> None:
    data = certificate(*VOTERS[:3]).to_bytes()
    height = data.index(b"\x07", 34)
    with pytest.raises(Malformed, match="not canonically encoded"):
        parse_certificate(data[:height] + b"\xcc\x07" + data[height + 1 :])


@pytest.mark.parametrize(
    ("before", "after", "wanted"),
    [
        (VoterSets(VOTERS[:3]), VoterSets(VOTERS[:3]), (VOTERS[:3],)),
        (VoterSets(VOTERS[:3]), VoterSets(VOTERS[:3], VOTERS[2:]), (VOTERS[:3], VOTERS[2:])),
        (
            VoterSets(VOTERS[:3], VOTERS[2:]),
            VoterSets(VOTERS[:3], VOTERS[2:]),
            (VOTERS[:3], VOTERS[2:]),
        ),
        (VoterSets(VOTERS[:3], VOTERS[2:]), VoterSets(VOTERS[2:]), (VOTERS[:3], VOTERS[2:])),
        (VoterSets(VOTERS[:3]), VoterSets(VOTERS[2:]), (VOTERS[:3], VOTERS[2:])),
    ],
    ids=["unchanged", "entering", "joint", "leaving", "in one step"],
)
def test_block_needs_majority_of_voter_sets_before_and_after_it(before, after, wanted) -> None:
    assert required_sets(before, after) == wanted


def encode_fields(made: Certificate, **changes):
    names = made.__struct_fields__
    return [changes.get(name, getattr(made, name)) for name in names]


def test_cosignatures_are_domain_separated() -> None:
    raw = BY_NODE[VOTERS[0]].sign(CHECKPOINT.body())
    assert not is_valid_cosignature(CHECKPOINT, Cosignature(VOTERS[0], 99, raw))


def test_joint_configuration_needs_majority_of_both_sets() -> None:
    made = certificate(*VOTERS[:3])
    both = [VOTERS[:3], VOTERS[1:4]]
    check_certificate(made, ledger_id=CITY.ledger_id, voter_sets=both, byzantine_voters=0)
    assert refusal_reason(made, [VOTERS[:3], VOTERS[2:5]]) == "1 of 3 voters signed, 2 have to"
    assert refusal_reason(made, both, byzantine_voters=1) == "2 of 3 voters signed, 3 have to"


@pytest.mark.parametrize("place", range(0, 420, 3))
def test_certificate_with_flipped_byte_is_refused(place: int) -> None:
    data = bytearray(certificate(*VOTERS[:3]).to_bytes())
    data[place % len(data)] ^= 1
    with pytest.raises((Malformed, CertificateRefused)):
        check_certificate(
            parse_certificate(bytes(data)),
            ledger_id=CITY.ledger_id,
            voter_sets=[VOTERS],
            byzantine_voters=0,
        )


@given(st.binary(max_size=200))
def test_arbitrary_bytes_parse_as_note_or_are_malformed(data: bytes) -> None:
    try:
        note = parse_note(data)
    except Malformed:
        return
    assert note.to_bytes() == data


@given(st.integers(1, 40), st.integers(1, 40), st.booleans())
def test_checkpoints_conflict_only_if_no_ledger_can_have_both(
    old: int, new: int, forked: bool
) -> None:
    if old >= new:
        old, new = new, old + 1
    true = [leaf_hash(b"%d" % number) for number in range(new)]
    false = [leaf_hash(b"not 0"), *true[1:]]

    def read(level: int, index: int) -> bytes:
        return root_of(true[index << level : (index + 1) << level])

    def at(leaves: list[bytes], size: int) -> Checkpoint:
        return Checkpoint(CITY.ledger_id, size, size, CompactRange().extend(leaves[:size]).root())

    small, large = at(false if forked else true, old), at(true, new)
    path = list(consistency_proof(read, old_size=old, new_size=new))
    if old & (old - 1) == 0:
        path.insert(0, root_of(true[:old]))
    assert are_conflicting(small, large, path) is forked
    assert are_conflicting(large, small, path) is forked
    assert not are_conflicting(small, large)
    assert not are_conflicting(small, large, [*path, bytes(32)])
    assert not are_conflicting(small, large, [bytes(32) for _ in path])


def test_same_height_or_size_with_different_content_conflicts() -> None:
    other_root = Checkpoint(CITY.ledger_id, 7, 20, bytes(32))
    other_height = Checkpoint(CITY.ledger_id, 8, 20, CHECKPOINT.root)
    smaller_later = Checkpoint(CITY.ledger_id, 8, 19, CHECKPOINT.root)
    elsewhere = Checkpoint(bytes(32), 7, 20, bytes(32))
    assert are_conflicting(CHECKPOINT, other_root)
    assert are_conflicting(CHECKPOINT, other_height)
    assert are_conflicting(CHECKPOINT, smaller_later)
    assert not are_conflicting(CHECKPOINT, CHECKPOINT)
    assert not are_conflicting(CHECKPOINT, elsewhere)


def test_exactly_half_of_voters_is_not_majority() -> None:
    four = VOTERS[:4]
    three = certificate(*four[:3])
    check_certificate(three, ledger_id=CITY.ledger_id, voter_sets=[four], byzantine_voters=0)
    assert refusal_reason(certificate(*four[:2]), [four]) == "2 of 4 voters signed, 3 have to"


@pytest.mark.parametrize(
    ("voters", "byzantine_voters", "needed"),
    [(1, 0, 1), (3, 0, 2), (3, 1, 3), (4, 0, 3), (4, 1, 3), (5, 1, 4), (7, 1, 5), (7, 2, 5)],
)
def test_required_signature_count(voters: int, byzantine_voters: int, needed: int) -> None:
    assert signatures_needed(voters, byzantine_voters=byzantine_voters) == needed


@pytest.mark.parametrize("voters", range(1, 10))
def test_quorum_is_smallest_that_shares_honest_voter(
    voters: int,
) -> None:
    for byzantine_voters in range(voters):
        needed = signatures_needed(voters, byzantine_voters=byzantine_voters)
        assert needed <= voters
        assert min_intersection(voters, needed) > byzantine_voters
        assert min_intersection(voters, needed - 1) <= byzantine_voters


def min_intersection(voters: int, signers: int) -> int:
    """Return the minimum intersection size of two groups of `signers` voters."""
    groups = [sum(1 << node for node in each) for each in combinations(range(voters), signers)]
    return min((one & other).bit_count() for one in groups for other in groups)


@pytest.mark.parametrize("byzantine_voters", [0, 1, 2])
def test_quorums_share_honest_voter_across_voter_changes(
    byzantine_voters: int,
) -> None:
    """Try every voter set, and pair of sets, over four nodes before and after a block."""
    groups = [group for size in range(1, 5) for group in combinations(VOTERS[:4], size)]
    sets = [group for group in groups if len(group) > byzantine_voters]
    enough = {
        voters: {
            frozenset(signers)
            for signers in groups
            if len({*signers} & {*voters})
            >= signatures_needed(len(voters), byzantine_voters=byzantine_voters)
        }
        for voters in sets
    }
    forms = [VoterSets(one) for one in sets]
    forms += [VoterSets(one, other) for one in sets for other in sets]
    for before in forms:
        required = {required_sets(before, after) for after in forms}
        certifying = {
            signers for each in required for signers in set.intersection(*map(enough.get, each))
        }
        for voters in before.sets():
            shared = min(len(a & b & {*voters}) for a in certifying for b in certifying)
            assert shared > byzantine_voters
