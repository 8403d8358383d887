"""Tests for parsing and validating genesis and enrolment files."""

import json
from base64 import b64encode
from hashlib import sha256

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.factories import InMemoryConsortium

from ledger.codec import encode
from ledger.errors import BadSignature, Malformed, NewerFormatVersion
from ledger.genesis import (
    GENESIS_FILE_BYTES_MAX,
    JOINING_BYTES_MAX,
    JOINING_KEYS_MAX,
    EnrolmentFile,
    FounderSignature,
    GenesisFile,
    Setting,
    SignedEnrolment,
    fingerprint,
    open_enrolment,
    parse_enrolment_file,
    parse_genesis,
    parse_genesis_file,
)
from ledger.statements import genesis_statement

CITY = InMemoryConsortium()
FILE = CITY.genesis_file


def test_genesis_file_round_trips_and_is_valid() -> None:
    parsed = parse_genesis_file(FILE.to_json())
    assert parsed == FILE
    parsed.check()
    assert parsed.ledger_id == sha256(FILE.genesis_bytes).digest()


def test_fingerprint_is_twelve_groups_of_five_digits() -> None:
    groups = FILE.fingerprint.split(" ")
    assert [len(group) for group in groups] == [5] * 12
    assert FILE.fingerprint.replace(" ", "").isdigit()
    assert fingerprint(bytes(32)) != fingerprint(bytes(31) + b"\x01")
    digest = sha256(b"concordat/fingerprint/v1\x00" + FILE.ledger_id).hexdigest()
    digits = str(int(digest, 16) % 10**60).zfill(60)
    expected = [digits[place : place + 5] for place in range(0, 60, 5)]
    assert groups == expected[::-1], "the lowest five digits first"


def test_missing_founder_signature_is_reported() -> None:
    partly = GenesisFile(FILE.genesis, FILE.genesis_bytes, FILE.signatures[1:])
    assert partly.missing_founders() == ("civil-affairs",)
    partly.check_signatures()
    with pytest.raises(BadSignature) as caught:
        partly.check()
    assert str(caught.value) == "genesis: not signed by civil-affairs"
    assert "consortium merge" in caught.value.remedy
    nobody = GenesisFile(FILE.genesis, FILE.genesis_bytes, ())
    with pytest.raises(BadSignature) as caught:
        nobody.check()
    missing = ", ".join(entry.department for entry in FILE.genesis.departments)
    assert str(caught.value) == f"genesis: not signed by {missing}"


def test_founder_signatures_must_be_unique_and_valid() -> None:
    first = FILE.signatures[0]
    statement = genesis_statement(FILE.ledger_id)
    stranger = CITY.record_signer("housing")
    by_stranger = stranger.public_key, stranger.sign(statement)
    why = "signed twice or with a key it has not enrolled"
    forged = FounderSignature(first.department, first.key, bytes(64))
    for signatures, wrong in (
        ((first, *FILE.signatures), f"{first.department} {why}"),
        (
            (FounderSignature(first.department, *by_stranger), *FILE.signatures[1:]),
            f"{first.department} {why}",
        ),
        ((*FILE.signatures, FounderSignature("nobody", *by_stranger)), f"nobody {why}"),
        ((forged, *FILE.signatures[1:]), f"the signature of {first.department} is invalid"),
    ):
        with pytest.raises(BadSignature) as caught:
            GenesisFile(FILE.genesis, FILE.genesis_bytes, signatures).check()
        assert str(caught.value) == f"genesis: {wrong}"


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        (
            {"departments": FILE.genesis.departments[::-1]},
            "its departments are not sorted and unique",
        ),
        ({"voters": FILE.genesis.voters[::-1]}, "its voters are not sorted and unique"),
        ({"voters": (bytes(32),)}, "a voter is no department's node"),
        (
            {"settings": (Setting("b", 1), Setting("a", 1))},
            "its settings are not sorted and unique",
        ),
        (
            {
                "departments": (
                    msgspec.structs.replace(
                        FILE.genesis.departments[0],
                        record_keys=FILE.genesis.departments[1].record_keys,
                    ),
                    *FILE.genesis.departments[1:],
                )
            },
            "one key is enrolled twice",
        ),
    ],
)
def test_invalid_genesis_is_malformed(changes, why: str) -> None:
    with pytest.raises(Malformed) as caught:
        parse_genesis(encode(msgspec.structs.replace(FILE.genesis, **changes)))
    assert str(caught.value) == f"genesis: {why}"


def corrupted(made: GenesisFile | EnrolmentFile = FILE, **changes) -> bytes:
    content = json.loads(made.to_json())
    return json.dumps(content | changes).encode()


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"not json", "malformed"),
        (b"\xff", "JSON is malformed|utf-8|invalid"),
        (bytes(5 * 1024 * 1024), "at most"),
        (corrupted(concordat="genesis/6"), "genesis/6"),
        (corrupted(extra=1), "does not know its member 'extra'"),
        (corrupted(fingerprint="0"), "fingerprint"),
        (corrupted(genesis="é"), "base64"),
        (corrupted(genesis="AAA"), "base64"),
        (corrupted(signatures=[{}]), "signature is unreadable"),
        (
            corrupted(signatures=[{"department": "a", "key": "zz", "signature": ""}]),
            "signature is unreadable",
        ),
        (
            corrupted(signatures=[{"department": "a", "key": "00", "signature": ""}]),
            "signature is unreadable",
        ),
    ],
)
def test_corrupt_genesis_file_is_malformed(data: bytes, why: str) -> None:
    with pytest.raises(Malformed, match=f"^genesis file: .*({why})"):
        parse_genesis_file(data)


ENROLMENT_FILE = CITY.enrolment_file("housing")
NO_BASE64 = "a field is not base64"
SIGNED = {"department": "a", "key": "00", "signature": "*AA="}


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (corrupted(fingerprint="0"), "genesis file: its fingerprint does not match its genesis"),
        (
            corrupted(genesis="*" + b64encode(FILE.genesis_bytes).decode()),
            f"genesis file: {NO_BASE64}",
        ),
        (corrupted(signatures=[SIGNED]), f"genesis file: {NO_BASE64}"),
        (
            corrupted(ENROLMENT_FILE, fingerprint="0"),
            "enrolment file: its fingerprint does not match its content",
        ),
        (corrupted(ENROLMENT_FILE, enrolment="é"), f"enrolment file: {NO_BASE64}"),
        (corrupted(ENROLMENT_FILE, signatures=["AAA"]), f"enrolment file: {NO_BASE64}"),
    ],
)
def test_corrupt_file_error_identifies_part(data: bytes, why: str) -> None:
    parse = parse_genesis_file if why.startswith("genesis") else parse_enrolment_file
    with pytest.raises(Malformed) as caught:
        parse(data)
    assert str(caught.value) == why


def test_file_size_limit_is_inclusive() -> None:
    for parse, what in ((parse_genesis_file, "genesis"), (parse_enrolment_file, "enrolment")):
        with pytest.raises(Malformed, match=f"^{what} file: JSON is malformed"):
            parse(bytes(GENESIS_FILE_BYTES_MAX))
        with pytest.raises(Malformed) as caught:
            parse(bytes(GENESIS_FILE_BYTES_MAX + 1))
        size = f"{GENESIS_FILE_BYTES_MAX + 1} bytes, at most {GENESIS_FILE_BYTES_MAX} allowed"
        assert str(caught.value) == f"{what} file: {size}"


def test_files_are_human_readable() -> None:
    for made in (FILE, ENROLMENT_FILE):
        content = json.loads(made.to_json())
        assert made.to_json() == json.dumps(content, indent=2).encode() + b"\n"


def test_valid_enrolment_fits_in_record() -> None:
    signed = ENROLMENT_FILE.signed()
    assert open_enrolment(signed) == ENROLMENT_FILE
    with pytest.raises(Malformed, match="^enrolment: "):
        open_enrolment(SignedEnrolment(b"\x90", ()))
    largest = EnrolmentFile(
        ENROLMENT_FILE.enrolment, bytes(JOINING_BYTES_MAX), (bytes(64),) * JOINING_KEYS_MAX
    )
    assert largest.signed().signatures == largest.signatures
    for size, keys in (
        (JOINING_BYTES_MAX + 1, JOINING_KEYS_MAX),
        (JOINING_BYTES_MAX, JOINING_KEYS_MAX + 1),
    ):
        with pytest.raises(Malformed) as caught:
            EnrolmentFile(ENROLMENT_FILE.enrolment, bytes(size), (bytes(64),) * keys).signed()
        limits = f"at most {JOINING_BYTES_MAX} and {JOINING_KEYS_MAX} can join at once"
        assert str(caught.value) == f"enrolment: {size} bytes and {keys} keys, {limits}"


def test_enrolment_proves_possession_of_every_key() -> None:
    made = CITY.enrolment_file("housing")
    parsed = parse_enrolment_file(made.to_json())
    assert parsed == made
    parsed.check()
    assert len(parsed.fingerprint) == 71
    short = EnrolmentFile(made.enrolment, made.enrolment_bytes, made.signatures[:-1])
    with pytest.raises(BadSignature) as caught:
        short.check()
    assert str(caught.value) == "enrolment: 6 keys but 5 signed"
    swapped = EnrolmentFile(made.enrolment, made.enrolment_bytes, made.signatures[::-1])
    with pytest.raises(BadSignature) as caught:
        swapped.check()
    first = made.enrolment.department.keys()[0].hex()[:16]
    assert str(caught.value) == f"enrolment: key {first}… did not sign it"
    content = json.loads(made.to_json())
    with pytest.raises(Malformed, match="fingerprint"):
        parse_enrolment_file(json.dumps(content | {"fingerprint": ""}).encode())


@given(st.binary(max_size=100))
def test_arbitrary_bytes_parse_as_genesis_file_or_are_malformed(data: bytes) -> None:
    with pytest.raises(Malformed):
        parse_genesis_file(data)
    with pytest.raises(Malformed):
        parse_enrolment_file(data)


@pytest.mark.parametrize(("at", "named"), [(0, "version 2"), (6, "suite 2")])
def test_newer_genesis_version_requires_software_update(at: int, named: str) -> None:
    fields = msgspec.msgpack.decode(InMemoryConsortium().genesis_file.genesis_bytes)
    fields[at] = 2
    with pytest.raises(NewerFormatVersion, match=f"does not know its {named}$") as caught:
        parse_genesis(msgspec.msgpack.encode(fields))
    assert caught.value.remedy == "Install a newer version of Concordat."


def test_enrolment_requires_record_key() -> None:
    department = msgspec.structs.replace(ENROLMENT_FILE.enrolment.department, record_keys=())
    data = encode(msgspec.structs.replace(ENROLMENT_FILE.enrolment, department=department))
    with pytest.raises(Malformed, match="no record key"):
        open_enrolment(SignedEnrolment(data, ()))
