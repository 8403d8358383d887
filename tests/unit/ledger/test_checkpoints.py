"""Tests for the canonical checkpoint encoding, its limits, and cosignature lines in notes."""

import base64

import pytest
from support.factories import InMemoryConsortium

from ledger.checkpoints import (
    Checkpoint,
    Cosignature,
    are_conflicting,
    cosigner_name,
    from_note,
    parse_checkpoint,
    to_note,
)
from ledger.errors import Malformed
from ledger.notes import COSIGNATURE_TYPE, Note, NoteSignature, key_id

CITY = InMemoryConsortium()
CHECKPOINT = Checkpoint(CITY.ledger_id, 7, 20, bytes(range(32)))
FIRST, SECOND = CITY.node_ids[:2]


def checkpoint_text(**changes: object) -> bytes:
    """Return a checkpoint's text without validating its fields."""
    return Checkpoint(
        **({"ledger_id": bytes(32), "height": 7, "tree_size": 20, "root": bytes(32)} | changes)
    ).body()


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("concordat/é\n".encode(), "it is not ASCII"),
        (checkpoint_text()[:-1], "it needs origin, size, root and height, a line each"),
        (checkpoint_text() + b"\n", "it needs origin, size, root and height, a line each"),
        (checkpoint_text() + b"x", "it needs origin, size, root and height, a line each"),
        (
            checkpoint_text().replace(b"height", b"depth"),
            "it needs origin, size, root and height, a line each",
        ),
        (checkpoint_text().replace(b"height 7", b"height x"), "a line is unreadable"),
        (checkpoint_text().replace(b"\n20\n", b"\nx\n"), "a line is unreadable"),
        (checkpoint_text().replace(b"=\n", b"!\n"), "a line is unreadable"),
        (checkpoint_text().replace(b"=\n", b"\n"), "a line is unreadable"),
        (checkpoint_text().replace(b"concordat/", b"concordat/x"), "a line is unreadable"),
        (checkpoint_text().replace(b"concordat/", b""), "it is not canonically encoded"),
        (checkpoint_text().replace(b"height 7", b"height 07"), "it is not canonically encoded"),
        (checkpoint_text().replace(b"\n20\n", b"\n 20\n"), "it is not canonically encoded"),
        (checkpoint_text(ledger_id=bytes(31)), "it is not canonically encoded"),
        (checkpoint_text(ledger_id=bytes(33)), "it is not canonically encoded"),
        (checkpoint_text(root=bytes(31)), "it is not canonically encoded"),
        (checkpoint_text(root=bytes(33)), "it is not canonically encoded"),
        (checkpoint_text(height=0), "it is not canonically encoded"),
        (checkpoint_text(height=2**63), "it is not canonically encoded"),
        (checkpoint_text(tree_size=0), "it is not canonically encoded"),
        (checkpoint_text(tree_size=2**63), "it is not canonically encoded"),
    ],
)
def test_malformed_checkpoint_reports_reason(text: bytes, why: str) -> None:
    with pytest.raises(Malformed) as caught:
        parse_checkpoint(text)
    assert str(caught.value) == f"checkpoint: {why}"


@pytest.mark.parametrize("number", [1, 127, 2**63 - 1])
def test_height_and_size_range_from_one_to_maximum(number: int) -> None:
    for made in (
        Checkpoint(CITY.ledger_id, number, 20, bytes(32)),
        Checkpoint(CITY.ledger_id, 7, number, bytes(32)),
    ):
        assert parse_checkpoint(made.body()) == made


def lines_of(*cosignatures: Cosignature) -> tuple[NoteSignature, ...]:
    return to_note(CHECKPOINT, cosignatures).signatures


def signed(node_id: bytes, timestamp_s: int = 99) -> Cosignature:
    return Cosignature(node_id, timestamp_s, bytes(64))


def test_non_node_signature_lines_are_skipped() -> None:
    own = cosigner_name(CITY.ledger_id, FIRST)
    wanted = lines_of(signed(FIRST), signed(SECOND))
    strangers = (
        NoteSignature("example.org/witness", b"abcd", bytes(72)),
        NoteSignature(own, key_id(own, COSIGNATURE_TYPE, FIRST), bytes(71)),
        NoteSignature(own[:-1] + "x", b"abcd", bytes(72)),
        NoteSignature(own.upper(), b"abcd", bytes(72)),
        NoteSignature(own, b"abcd", bytes(72)),
        *lines_of(signed(FIRST, 2**63)),
    )
    for stranger in strangers:
        note = Note(CHECKPOINT.body(), (stranger, wanted[0], stranger, wanted[1]))
        assert from_note(note) == (CHECKPOINT, (signed(FIRST), signed(SECOND)))


def test_uppercase_key_name_is_different_key() -> None:
    """Uppercase hex decodes to the same bytes but is not canonical."""
    name = cosigner_name(CITY.ledger_id, FIRST)
    prefix, _, node = name.rpartition("/")
    capital = f"{prefix}/{node.upper()}"
    line = NoteSignature(capital, key_id(capital, COSIGNATURE_TYPE, FIRST), bytes(72))
    assert from_note(Note(CHECKPOINT.body(), (line,))) == (CHECKPOINT, ())


def test_root_in_other_base64_variant_is_refused() -> None:
    root = base64.b64encode(CHECKPOINT.root)
    loose = CHECKPOINT.body().replace(root, root[:-2] + b"9=")
    assert loose != CHECKPOINT.body()
    with pytest.raises(Malformed, match="not canonically encoded"):
        parse_checkpoint(loose)


@pytest.mark.parametrize("height", [6, 7, 8])
@pytest.mark.parametrize("tree_size", [19, 20, 21])
def test_checkpoints_are_compatible_only_if_size_grows_with_height(
    height: int, tree_size: int
) -> None:
    other = Checkpoint(CITY.ledger_id, height, tree_size, CHECKPOINT.root)
    possible = (height, tree_size) in ((6, 19), (7, 20), (8, 21))
    assert are_conflicting(CHECKPOINT, other) is not possible
    assert are_conflicting(other, CHECKPOINT) is not possible
