"""Tests for the genesis of a successor ledger and each reason to refuse one."""

from collections.abc import Mapping, Sequence

import msgspec
import pytest
from support.factories import START_MS, InMemoryConsortium, signer

from contracts.consortium import (
    Host,
    genesis_state,
    get_active_departments,
    get_member,
    get_target_voters,
)
from contracts.state import department_key
from contracts.successor_ledger import (
    build_successor_genesis,
    check_predecessor_end,
    is_approved,
    latest_approved_successor,
    successor_state_writes,
)
from ledger.checkpoints import Certificate, Checkpoint, Cosignature, cosignature_message
from ledger.codec import encode
from ledger.errors import BadSignature, CertificateRefused, LedgerError, Malformed
from ledger.genesis import LINEAGE_MAX, GenesisFile, Setting, parse_genesis_file

CITY = InMemoryConsortium(settings=(("byzantine-voters", 1), ("voters-min", 2)))
OLD = CITY.genesis_file
STATE = genesis_state(OLD.genesis)
END = Checkpoint(OLD.ledger_id, 9, 20, b"r" * 32)
VOTERS = (tuple(sorted(CITY.node_ids)),)


def certify(end: Checkpoint = END, by: Sequence[str] = CITY.departments) -> Certificate:
    signatures = [
        Cosignature(key.public_key, 1, key.sign(cosignature_message(end, 1)))
        for key in map(CITY.checkpoint_signer, by)
    ]
    return Certificate.of(end, signatures)


def successor_genesis(
    certificate: Certificate | None = None, *suspended: str, state: Mapping[bytes, bytes] = STATE
) -> GenesisFile:
    return build_successor_genesis(
        OLD,
        state,
        certificate or certify(),
        voters=CITY.node_ids[2:],
        suspended=suspended,
        created_ms=START_MS + 1,
    )


def signed(file: GenesisFile, *departments: str) -> GenesisFile:
    return file.merged(file.signed(name, CITY.record_signer(name)) for name in departments)


def with_fields(file: GenesisFile, **fields: object) -> GenesisFile:
    genesis = msgspec.structs.replace(file.genesis, **fields)
    return GenesisFile(genesis, encode(genesis), (), file.predecessor)


def refusal(file: GenesisFile) -> str:
    with pytest.raises(LedgerError) as caught:
        file.check()
    return str(caught.value)


def test_majority_of_departments_approves_successor() -> None:
    file = signed(successor_genesis(), *CITY.departments[:3])
    file.check()
    assert parse_genesis_file(file.to_json()) == file
    check_predecessor_end(file, END, VOTERS)
    assert is_approved(file, STATE)


def test_unapproved_successor_cannot_extend_approved_one() -> None:
    approved = signed(successor_genesis(), *CITY.departments[:3])
    end = Checkpoint(approved.ledger_id, 11, 30, b"r" * 32)
    again = build_successor_genesis(
        approved, STATE, certify(end), voters=CITY.node_ids, created_ms=START_MS + 2
    )
    liar = again.genesis.departments[:1]
    voters = tuple(sorted(node.node_id for node in liar[0].nodes))
    forged = signed(with_fields(again, departments=liar, voters=voters), liar[0].department)
    forged.check()
    assert latest_approved_successor(forged, OLD.ledger_id, STATE) == approved
    right = signed(again, *CITY.departments[:3])
    assert latest_approved_successor(right, OLD.ledger_id, STATE) == right
    assert latest_approved_successor(successor_genesis(), OLD.ledger_id, STATE) is None
    assert latest_approved_successor(right, bytes(32), STATE) is None


def test_successor_inherits_state_with_new_voters_and_absentees_suspended() -> None:
    gone = CITY.departments[0]
    state = STATE | successor_state_writes(successor_genesis(None, gone), STATE)
    assert get_target_voters(state) == tuple(sorted(CITY.node_ids[2:]))
    assert get_active_departments(state) == CITY.departments[1:]
    lost = get_member(state, gone)
    assert lost is not None
    assert lost.status == "suspended"


def test_host_key_cannot_sign_for_hosted_department() -> None:
    guest, host = CITY.departments[:2]
    known = get_member(STATE, guest)
    assert known is not None
    hosted = msgspec.structs.replace(known, host=Host(host, signer("the host").public_key))
    state = STATE | {department_key(guest): encode(hosted)}
    file = successor_genesis(state=state)
    file.signed(guest, CITY.record_signer(guest))
    with pytest.raises(BadSignature):
        file.signed(guest, signer("the host"))


def test_recovery_key_signs_for_department_without_node() -> None:
    file, name = signed(successor_genesis(), *CITY.departments[:2]), CITY.departments[2]
    by_paper = file.signed(name, signer(f"{name}/recovery"))
    file.merged([by_paper]).check()
    with pytest.raises(BadSignature):
        OLD.signed(name, signer(f"{name}/recovery"))


def test_exactly_half_of_departments_is_not_enough() -> None:
    four = InMemoryConsortium(departments=CITY.departments[:4], voter_count=4)
    old = four.genesis_file
    end = Checkpoint(old.ledger_id, 9, 20, b"r" * 32)
    for half in (four.departments[:2], four.departments[2:]):
        file = build_successor_genesis(
            old,
            genesis_state(old.genesis),
            certify(end, half),
            voters=[four.checkpoint_signer(name).public_key for name in half],
            created_ms=START_MS,
        )
        file = file.merged(file.signed(name, four.record_signer(name)) for name in half)
        assert "1 more needed" in refusal(file)
        assert not is_approved(file, genesis_state(old.genesis))


def test_duplicate_signature_counts_once() -> None:
    file = signed(successor_genesis(), *CITY.departments[:2])
    twice = GenesisFile(file.genesis, file.genesis_bytes, file.signatures * 2, file.predecessor)
    assert "1 more needed" in refusal(twice)


def test_successor_cannot_change_fixed_settings() -> None:
    assert successor_genesis().genesis.settings == (Setting("byzantine-voters", 1),)
    with pytest.raises(Malformed, match="its settings do not match"):
        successor_state_writes(with_fields(successor_genesis(), settings=()), STATE)


def test_successor_keeps_certificate_threshold() -> None:
    for settings in ((), (Setting("byzantine-voters", 0),)):
        file = signed(with_fields(successor_genesis(), settings=settings), *CITY.departments)
        assert "byzantine-voters = 0, its predecessor has 1" in refusal(file)


def test_certificate_must_belong_to_embedded_predecessor() -> None:
    other = Checkpoint(bytes(32), 9, 20, b"r" * 32)
    assert "does not belong to its predecessor" in refusal(successor_genesis(certify(other)))
    file = successor_genesis()
    assert "lacks the genesis" in refusal(GenesisFile(file.genesis, file.genesis_bytes, ()))


@pytest.mark.parametrize(
    ("end", "signers", "why"),
    [
        (Checkpoint(OLD.ledger_id, 9, 20, b"x" * 32), CITY.departments, "does not match block 9"),
        (END, CITY.departments[:3], "3 of 5 voters signed, 4 have to"),
    ],
)
def test_certificate_must_be_for_final_block(
    end: Checkpoint, signers: tuple[str, ...], why: str
) -> None:
    with pytest.raises((Malformed, CertificateRefused), match=why):
        check_predecessor_end(successor_genesis(certify(end, signers)), END, VOTERS)


def test_successor_cannot_make_other_changes() -> None:
    file = successor_genesis()
    for fields in (
        {"departments": file.genesis.departments[1:]},
        {"title": "Another city"},
        {"settings": (*file.genesis.settings, Setting("voters-min", 1))},
    ):
        with pytest.raises(Malformed, match=f"its {next(iter(fields))} do not match"):
            successor_state_writes(with_fields(file, **fields), STATE)
    everybody = successor_genesis(None, *CITY.departments)
    with pytest.raises(Malformed, match="cannot be suspended: last-department"):
        successor_state_writes(everybody, STATE)


def test_lineage_depth_is_limited() -> None:
    last = OLD
    for _ in range(LINEAGE_MAX - 1):
        end = Checkpoint(last.ledger_id, 9, 20, b"r" * 32)
        last = build_successor_genesis(
            last, STATE, certify(end), voters=CITY.node_ids, created_ms=START_MS
        )
        last = signed(last, *CITY.departments[:3])
    last.check()
    assert parse_genesis_file(last.to_json()) == last
    end = Checkpoint(last.ledger_id, 9, 20, b"r" * 32)
    with pytest.raises(Malformed, match="length <= 62"):
        build_successor_genesis(
            last, STATE, certify(end), voters=CITY.node_ids, created_ms=START_MS
        )

    text = b'{"concordat":"genesis/5","fingerprint":"","genesis":"","signatures":[],"continues":'
    for depth in (LINEAGE_MAX, 500, 900, 990, 5_000, 40_000):
        with pytest.raises(Malformed, match="at most 64|recursion|Stack overflow"):
            parse_genesis_file(text * depth + text[:-13] + b"}" * (depth + 1))


def test_department_without_keys_counts_towards_total() -> None:
    city = InMemoryConsortium(departments=(*CITY.departments, "water"), voter_count=5)
    keyless = get_member(genesis_state(city.genesis_file.genesis), "water")
    assert keyless is not None
    keyless = msgspec.structs.replace(keyless, record_keys=(), recovery_key=None)
    state = genesis_state(city.genesis_file.genesis) | {department_key("water"): encode(keyless)}
    end = Checkpoint(city.ledger_id, 9, 20, b"r" * 32)
    file = build_successor_genesis(
        city.genesis_file, state, certify(end), voters=city.node_ids[:3], created_ms=START_MS
    )
    file = parse_genesis_file(file.to_json())
    for number, name in enumerate(CITY.departments, 1):
        file = file.merged([file.signed(name, city.record_signer(name))])
        assert (file.signatures_missing == 0) == is_approved(file, state) == (number > 3)
    file.check()
