"""Tests for the layout and domain separation of signed statements."""

from hashlib import sha256

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from ledger import statements
from ledger.checkpoints import Checkpoint, cosignature_message
from ledger.statements import (
    NO_LEDGER,
    enrolment_statement,
    entry_hash,
    exchange_request_statement,
    genesis_statement,
    key_recovery_statement,
    proposal_statement,
    record_key_statement,
    record_statement,
    term_statement,
)

LEDGER = bytes(range(32))

hashes = st.one_of(st.just(NO_LEDGER), st.just(LEDGER), st.binary(min_size=32, max_size=32))
numbers = st.one_of(st.integers(0, 3), st.integers(0, 2**64 - 1))
names = st.sampled_from(("health", "health-2", "housing"))
payloads = st.one_of(
    st.binary(max_size=80),
    st.builds(record_statement, hashes, st.binary(max_size=3)),
    st.builds(genesis_statement, hashes),
)


def proposal_preimage(
    ledger_id: bytes, term: int, index: int, previous_hash: bytes, data: bytes
) -> bytes:
    return proposal_statement(
        ledger_id, term=term, index=index, previous_hash=previous_hash, data=data
    )


def record_key_preimage(ledger_id: bytes, department: str, key: bytes) -> bytes:
    return record_key_statement(ledger_id, department=department, key=key)


def recovery_preimage(
    ledger_id: bytes, department: str, key: bytes, holder: str, signed_ms: int
) -> bytes:
    return key_recovery_statement(
        ledger_id, department=department, key=key, holder=holder, signed_ms=signed_ms
    )


def cosignature_preimage(
    ledger_id: bytes, height: int, tree_size: int, root: bytes, timestamp_s: int
) -> bytes:
    return cosignature_message(Checkpoint(ledger_id, height, tree_size, root), timestamp_s)


STATEMENTS = {
    record_statement: st.tuples(hashes, payloads),
    proposal_preimage: st.tuples(hashes, numbers, numbers, hashes, payloads),
    term_statement: st.tuples(hashes, numbers),
    exchange_request_statement: st.tuples(hashes, payloads),
    genesis_statement: st.tuples(hashes),
    enrolment_statement: st.tuples(hashes, payloads),
    record_key_preimage: st.tuples(hashes, names, hashes),
    recovery_preimage: st.tuples(hashes, names, hashes, names, numbers),
    cosignature_preimage: st.tuples(hashes, numbers, numbers, hashes, numbers),
}

statement_calls = st.one_of(
    *(st.tuples(st.just(make), arguments) for make, arguments in STATEMENTS.items())
)
"""Strategy for a statement builder and its arguments."""


def split_preimage(preimage: bytes) -> tuple[str, bytes, bytes]:
    """Split any preimage into purpose, ledger ID and payload."""
    head, _, rest = preimage.partition(b"\x00")
    prefix, purpose, version = head.decode("ascii").split("/")
    assert (prefix, version) == ("concordat", "v1")
    return purpose, rest[:32], rest[32:]


@given(hashes, payloads)
def test_preimage_is_purpose_ledger_id_and_payload(ledger_id: bytes, payload: bytes) -> None:
    assert record_statement(ledger_id, payload) == (
        b"concordat/record/v1\x00" + ledger_id + payload
    )
    assert exchange_request_statement(ledger_id, payload) == (
        b"concordat/exchange-request/v1\x00" + ledger_id + payload
    )
    assert genesis_statement(ledger_id) == b"concordat/genesis/v1\x00" + ledger_id
    assert enrolment_statement(ledger_id, payload) == (
        b"concordat/enrolment/v1\x00" + ledger_id + payload
    )
    assert record_key_preimage(ledger_id, "health", ledger_id) == (
        b"concordat/record-key/v1\x00" + 2 * ledger_id + b"health"
    )


@given(hashes, numbers, numbers, hashes, payloads)
def test_proposal_covers_term_index_previous_hash_and_data_digest(
    ledger_id: bytes, term: int, index: int, previous_hash: bytes, data: bytes
) -> None:
    preimage = proposal_preimage(ledger_id, term, index, previous_hash, data)
    assert len(preimage) == 22 + 32 + 8 + 8 + 32 + 32
    purpose, spoken_of, payload = split_preimage(preimage)
    assert (purpose, spoken_of) == ("proposal", ledger_id)
    assert int.from_bytes(payload[:8], "big") == term
    assert int.from_bytes(payload[8:16], "big") == index
    assert payload[16:48] == previous_hash
    assert payload[48:] == sha256(data).digest()
    assert sha256(preimage).digest() == entry_hash(
        ledger_id, term=term, index=index, previous_hash=previous_hash, data=data
    )


@given(hashes, numbers)
def test_term_statement_covers_term(ledger_id: bytes, term: int) -> None:
    preimage = term_statement(ledger_id, term)
    assert split_preimage(preimage) == ("term", ledger_id, term.to_bytes(8, "big"))


@given(statement_calls, statement_calls)
@example((genesis_statement, (LEDGER,)), (record_statement, (LEDGER, b"")))
@example((enrolment_statement, (NO_LEDGER, b"x")), (record_statement, (NO_LEDGER, b"x")))
@example((genesis_statement, (NO_LEDGER,)), (enrolment_statement, (NO_LEDGER, b"")))
def test_preimages_of_different_statements_never_collide(one, other) -> None:
    (make, arguments), (make_other, arguments_other) = one, other
    preimage, preimage_other = make(*arguments), make_other(*arguments_other)
    same = (make, arguments) == (make_other, arguments_other)
    assert (preimage == preimage_other) is same
    if make is not make_other:
        assert not preimage.startswith(preimage_other)


def test_collision_test_covers_every_statement() -> None:
    public = {name for name in dir(statements) if name.endswith("_statement")}
    wrapped = {
        "proposal_preimage",
        "cosignature_preimage",
        "record_key_preimage",
        "recovery_preimage",
    }
    compared = {make.__name__ for make in STATEMENTS} - wrapped
    assert public == compared | {
        "proposal_statement",
        "record_key_statement",
        "key_recovery_statement",
    }


@pytest.mark.parametrize("length", [0, 31, 33])
def test_ledger_id_or_entry_hash_of_wrong_length_raises(
    length: int,
) -> None:
    wrong = bytes(length)
    for make in (genesis_statement, lambda ledger_id: record_statement(ledger_id, b"")):
        with pytest.raises(ValueError, match="a ledger id has 32 bytes"):
            make(wrong)
    with pytest.raises(ValueError, match="an entry's hash has 32 bytes"):
        proposal_preimage(LEDGER, 1, 1, wrong, b"")
    with pytest.raises(ValueError, match="a ledger id has 32 bytes"):
        proposal_preimage(wrong, 1, 1, LEDGER, b"")
    with pytest.raises(ValueError, match="a record key has 32 bytes"):
        record_key_preimage(LEDGER, "health", wrong)
    with pytest.raises(ValueError, match="a record key has 32 bytes"):
        recovery_preimage(LEDGER, "health", wrong, "the node", 1)
