"""Tests for the wire formats of witness requests, cosignatures and verifier keys."""

from base64 import b64encode
from hashlib import sha256

import pytest
from support.factories import signer

from ledger.errors import Malformed
from ledger.notes import COSIGNATURE_TYPE, ED25519_TYPE, Note, NoteSignature, key_id
from ledger.witnesses import (
    NAME_BYTES_MAX,
    AddCheckpoint,
    VerifierKey,
    is_valid_cosignature,
    parse_cosignatures,
    parse_verifier_key,
)

ROOT = sha256(b"root").digest()
TEXT = b"log.example/a\n12\n" + b64encode(ROOT) + b"\nheight 3\n"
LOG = signer("a log")
KEY = VerifierKey("log.example/a", ED25519_TYPE, LOG.public_key)


def signature_line(known: VerifierKey, signature: bytes) -> NoteSignature:
    return NoteSignature(known.name, known.key_id, signature)


NOTE = Note(TEXT, (signature_line(KEY, LOG.sign(TEXT)),))


def test_request_encoding() -> None:
    asked = AddCheckpoint(5, (ROOT, bytes(32)), NOTE)
    expected = b"old 5\n" + b64encode(ROOT) + b"\n" + b64encode(bytes(32)) + b"\n\n"
    assert asked.to_bytes() == expected + NOTE.to_bytes()
    assert AddCheckpoint(0, (), NOTE).to_bytes() == b"old 0\n\n" + NOTE.to_bytes()


@pytest.mark.parametrize(("kind", "length"), [(ED25519_TYPE, 32), (COSIGNATURE_TYPE, 32)])
def test_verifier_key_round_trips(kind: int, length: int) -> None:
    known = VerifierKey("w.example/w1", kind, bytes(range(32)) * (length // 32))
    assert parse_verifier_key(str(known)) == known
    name, tag, encoded = str(known).split("+", 2)
    assert tag == key_id(name, kind, known.public_key).hex()
    no_form, no_base64 = "is not name+key id+base64", "has no base64 at its end"
    no_length, no_id = "is not of this length", "its key id does not match its name and key"
    unknown_type = b64encode(b"\x09" + known.public_key).decode()
    long_name, longer = "x" * NAME_BYTES_MAX, "x" * (NAME_BYTES_MAX + 1)
    at_the_limit = VerifierKey(long_name, kind, known.public_key)
    assert parse_verifier_key(str(at_the_limit)) == at_the_limit
    beyond = str(VerifierKey(longer, kind, known.public_key))
    for wrong, why in (
        (f"{name}+{tag}+{encoded[:-4]}", f"{name}: a key of type {kind} {no_length}"),
        (f"{name}+{tag}+{unknown_type}", f"{name}: a key of type 9 {no_length}"),
        (f"{name}+{tag}+CQ==", f"{name}: a key of type 9 {no_length}"),
        (f"{name}+00000000+{encoded}", f"{name}: {no_id}"),
        (f"other+{tag}+{encoded}", f"other: {no_id}"),
        (f"{name}+{tag}", f"'{name}+{tag}' {no_form}"),
        (f"+{tag}+CQ==", f"'+{tag}+CQ==' {no_form}"),
        (f"x+{'0' * 80}+", f"'x+{'0' * 58}' {no_form}"),
        (beyond, f"'{longer[:60]}' {no_form}"),
        (f"{name}+{tag}+é", f"'{name}+{tag}+é' {no_base64}"),
        (f"{name}+{tag}+*{encoded}", f"{f'{name}+{tag}+*{encoded}'[:60]!r} {no_base64}"),
        (f"{name}+{tag}+CQ==+CQ==", f"'{name}+{tag}+CQ==+CQ==' {no_base64}"),
    ):
        with pytest.raises(Malformed) as caught:
            parse_verifier_key(wrong)
        assert str(caught.value) == f"verifier key: {why}"


def test_cosignature_covers_timestamp_and_text() -> None:
    witness = signer("w")
    key = VerifierKey("w.example", COSIGNATURE_TYPE, witness.public_key)

    def cosign(timestamp_s: int) -> bytes:
        message = b"cosignature/v1\ntime %d\n" % timestamp_s + TEXT
        return timestamp_s.to_bytes(8, "big") + witness.sign(message)

    assert is_valid_cosignature(signature_line(key, cosign(7)), TEXT, key)
    assert not is_valid_cosignature(signature_line(key, cosign(7)), TEXT + b"more\n", key)
    assert not is_valid_cosignature(signature_line(KEY, cosign(7)), TEXT, key)
    for wrong in (cosign(2**63), cosign(7)[:-1], cosign(8)[:8] + cosign(7)[8:]):
        assert not is_valid_cosignature(signature_line(key, wrong), TEXT, key)


def test_response_requires_at_least_one_signature_line() -> None:
    witness = VerifierKey("w.example", COSIGNATURE_TYPE, signer("w").public_key)
    line = signature_line(witness, (9).to_bytes(8, "big") + bytes(64))
    body = Note(b"", (line, line)).to_bytes().removeprefix(b"\n")
    assert parse_cosignatures(body) == (line, line)
    assert witness.matches(line) and not KEY.matches(line)
    for wrong, why in (
        (b"", "response: its last line does not end"),
        (body[:-1], "response: its last line does not end"),
        (b"\xff\n", "response: it is not UTF-8"),
        (body + b"\n", "note: "),
        (b"text\n", "note: "),
    ):
        with pytest.raises(Malformed) as caught:
            parse_cosignatures(wrong)
        assert str(caught.value).startswith(why)
        assert why == "note: " or str(caught.value) == why
