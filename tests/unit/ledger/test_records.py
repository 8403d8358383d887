"""Tests for the layouts and limits of records, attachments, entries and block headers."""

from hashlib import sha256

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.factories import START_MS, InMemoryConsortium

from ledger.attachments import (
    ITEMS_MAX,
    attach_document,
    attach_items,
    attachment_error,
    items_root,
    parse_items,
)
from ledger.blocks import (
    BlockHeader,
    ConfigChange,
    Entry,
    VoterSets,
    block_hash,
    parse_any_leaf,
    parse_block_header,
    parse_entry,
    reread_leaf,
)
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.records import (
    DOCUMENT_BYTES_MAX,
    HEADER_BYTES_MAX,
    RecordLeaf,
    parse_leaf,
    parse_record,
    record_of_leaf,
    reread_record,
)
from ledger.signatures import is_valid_signature
from ledger.tree import CompactRange, leaf_hash

CITY = InMemoryConsortium()


def test_record_layout_matches_specification() -> None:
    record = CITY.record("housing", "test.kind", ["x"], items=(b"one", b"two"))
    leaf, attached = msgpack.unpackb(record.to_bytes())
    tag, header, signature = msgpack.unpackb(leaf)
    assert tag == 1
    fields = msgpack.unpackb(header)
    assert fields[:5] == [1, CITY.ledger_id, "test.kind", "housing", "tester"]
    assert fields[6] == START_MS + 1_000
    assert fields[9] == ["x"]
    assert fields[10] == ["items", items_root([b"one", b"two"]), 2, len(attached)]
    assert msgpack.unpackb(attached) == [b"one", b"two"]
    statement = b"concordat/record/v1\x00" + CITY.ledger_id + header
    assert record.statement() == statement
    assert is_valid_signature(fields[5], statement, signature)
    span = (fields[6] // 4096 % 65536).to_bytes(2, "big")
    assert record.record_id == span + sha256(header).digest()[2:]


def test_record_round_trips_byte_for_byte() -> None:
    record = CITY.record("housing", "test.kind", [], document=b"words")
    assert parse_record(record.to_bytes()) == record
    alone = parse_leaf(record.leaf_bytes)
    assert alone.record_id == record.record_id
    assert alone.attached is None


def test_unannounced_attachment_is_refused() -> None:
    record = CITY.record("housing", "test.kind", [])
    with pytest.raises(Malformed, match="does not announce"):
        parse_record(encode([record.leaf_bytes, b"smuggled"]))


@given(st.integers(0, 2_000), st.integers(1, 255))
def test_changed_byte_yields_malformed_or_different_record(place: int, flip: int) -> None:
    record = CITY.record("housing", "test.kind", ["body"], items=(b"one", b"two"))
    data = bytearray(record.to_bytes())
    place %= len(data)
    data[place] ^= flip
    try:
        parsed = parse_record(bytes(data))
    except Malformed:
        return
    assert parsed.to_bytes() == bytes(data)
    signed = is_valid_signature(parsed.header.key, parsed.statement(), parsed.signature)
    if signed and parsed.header.attached is not None and parsed.attached is not None:
        assert attachment_error(parsed.header.attached, parsed.attached) is not None


@pytest.mark.parametrize(
    ("department", "kind"),
    [("Housing", "a.b"), ("-housing", "a.b"), ("housing", "nodot"), ("housing", "a.b.c")],
)
def test_invalid_names_are_malformed(department: str, kind: str) -> None:
    with pytest.raises(Malformed):
        CITY.record(department, kind, [])


def test_oversized_header_is_malformed() -> None:
    with pytest.raises(Malformed):
        CITY.record("housing", "test.kind", ["x" * HEADER_BYTES_MAX])


def test_attachment_must_match_header() -> None:
    attached, data = attach_items([b"one", b"two"])
    assert attachment_error(attached, data) is None
    assert "but 12 are attached" in (attachment_error(attached, data + b"!") or "")
    other = encode((b"one", b"twu"))
    assert attachment_error(attached, other) == "the items' root differs"
    three, _ = attach_items([b"a", b"b", b"c"])
    shifted = attached.__class__("items", attached.digest, 3, len(data))
    assert "3 items" in (attachment_error(shifted, data) or "")
    assert "attachment" in (attachment_error(attached, bytes(len(data))) or "")
    assert three.count == 3


def test_document_is_addressed_by_digest_and_size_limited() -> None:
    attached, data = attach_document(b"words")
    assert attachment_error(attached, data) is None
    assert attachment_error(attached, b"sword") == "the document's digest differs"
    doubled = attached.__class__("document", attached.digest, 2, 5)
    assert "counts as 1" in (attachment_error(doubled, b"words") or "")
    with pytest.raises(Malformed, match="at most"):
        attach_document(bytes(DOCUMENT_BYTES_MAX + 1))


@pytest.mark.parametrize("items", [[], [b""] * (ITEMS_MAX + 1), [bytes(4_097)]])
def test_empty_or_oversized_attachments_are_malformed(items: list[bytes]) -> None:
    with pytest.raises(Malformed):
        attach_items(items)


def test_items_root_is_rfc_6962_root() -> None:
    items = [b"%d" % number for number in range(9)]
    assert items_root(items) == CompactRange().extend(map(leaf_hash, items)).root()
    assert parse_items(attach_items(items)[1]) == tuple(items)


def header(**changes) -> BlockHeader:
    fields = {
        "version": 1,
        "ledger_id": CITY.ledger_id,
        "height": 1,
        "previous_hash": CITY.ledger_id,
        "term": 1,
        "entry_hash": bytes(32),
        "time_ms": START_MS,
        "tree_size": 0,
        "tree_root": bytes(32),
        "state_root": bytes(32),
        "voters": VoterSets(tuple(sorted(CITY.node_ids))),
        "record_count": 0,
    }
    return BlockHeader(**(fields | changes))


def test_block_header_is_distinct_leaf_kind() -> None:
    data = header().to_bytes()
    assert parse_block_header(data) == header()
    assert isinstance(parse_any_leaf(data), BlockHeader)
    record = CITY.record("housing", "test.kind", [])
    assert isinstance(parse_any_leaf(record.leaf_bytes), RecordLeaf)
    assert msgpack.unpackb(data)[0] == 2
    assert block_hash(data) == sha256(data).digest()
    with pytest.raises(Malformed):
        parse_block_header(record.leaf_bytes)
    with pytest.raises(Malformed):
        parse_leaf(data)


def test_voter_sets_include_every_non_empty_set() -> None:
    one, two = (bytes(32),), (bytes([1] * 32),)
    assert VoterSets(one).sets() == (one,)
    assert VoterSets(one, two).sets() == (one, two)


def test_entry_round_trips() -> None:
    step = ConfigChange("enter-joint", (bytes(32),), (bytes([1] * 32),))
    for entry in (Entry(START_MS, None, ()), Entry(START_MS, step, (b"raw",))):
        assert parse_entry(encode(entry)) == entry
    with pytest.raises(Malformed):
        parse_entry(encode([START_MS, ["jump", [bytes(32)], []], []]))


def test_reread_record_equals_parsed_record() -> None:
    record = CITY.record("housing", "test.kind", ["x"], items=(b"one",))
    leaf = parse_any_leaf(record.leaf_bytes)
    assert isinstance(leaf, RecordLeaf)
    alone = record_of_leaf(leaf, record.leaf_bytes)
    assert alone == parse_leaf(record.leaf_bytes) and alone.attached is None
    again = reread_leaf(record.leaf_bytes)
    assert again == leaf
    whole = reread_record(leaf, record.leaf_bytes, record.record_id, record.attached)
    for name in record.__struct_fields__:
        if name != "header":
            assert getattr(whole, name) == getattr(record, name), name
    for name in record.header.__struct_fields__:
        assert getattr(whole.header, name) == getattr(record.header, name), name
    assert reread_leaf(header().to_bytes()) == header()
