"""Vectors that every implementation must refuse: non-canonical, invalid or truncated data."""

import json
from collections.abc import Iterator
from typing import Any

import msgspec

from conformance.vectors import sample
from conformance.vectors.bodies import BODIES
from conformance.vectors.evidence import EVIDENCE
from conformance.vectors.governance import KEY_ADD, KEY_RECOVER, PROPOSED_ACTIONS
from conformance.vectors.plain import (
    Vector,
    Verbatim,
    array_header,
    encode_plain,
    replace_first,
    to_plain,
    vector,
)
from conformance.vectors.sample import CITY, VILLAGE
from contracts.governance import Ballot, Propose
from ledger.blocks import Entry
from ledger.codec import encode
from ledger.records import RecordLeaf
from ledger.state_tree import StateTree
from ledger.tree import ListHead, encode_entries

_SAMPLES: tuple[tuple[str, Any], ...] = (
    ("record header", sample.PLAIN_RECORD.header),
    (
        "record leaf",
        RecordLeaf(sample.PLAIN_RECORD.header_bytes, sample.PLAIN_RECORD.signature),
    ),
    ("record", (sample.PLAIN_RECORD.leaf_bytes, None)),
    ("attachment", sample.ITEMS),
    ("entry", Entry(5, sample.ENTER_JOINT, ())),
    ("step", sample.ENTER_JOINT),
    ("voter sets", sample.HEADERS[1].voters),
    ("block header", sample.HEADERS[1]),
    ("genesis", VILLAGE.genesis_file.genesis),
    ("enrolment", CITY.enrolment_file("health").enrolment),
    ("certificate", sample.CERTIFICATE),
    ("evidence", EVIDENCE),
    ("propose", Propose(PROPOSED_ACTIONS[-1], "as agreed")),
    ("ballot", Ballot(bytes(range(32)), True)),
    ("key add", KEY_ADD),
    ("key recover", KEY_RECOVER),
    ("state proof", StateTree(sample.PAGES.get).prove(b"key 42")),
    ("list head", ListHead().append([b"item 0", b"item 1", b"item 2"])),
    *((format_name, value) for format_name, _, value in BODIES),
)


def refused(format_name: str, name: str, reason: str, data: bytes, **fields: Any) -> Vector:
    """Build a vector that must be refused for `reason`.

    Args:
        fields: Extra fields. `accepted` is the canonical encoding of the same value.

    Raises:
        ValueError: `accepted` equals `data`.
    """
    if fields.get("accepted") == data:
        raise ValueError(f"{format_name}: {name} is the canonical encoding")
    slug = format_name.replace(" ", "-")
    description = f"Invalid {format_name}."
    full_name = f"refused/{slug}/{name}"
    return vector(full_name, format_name, description, data, refused=reason, **fields)


def _long_bytes(data: bytes) -> Verbatim:
    return Verbatim(b"\xc6" + len(data).to_bytes(4, "big") + data)


def _long_text(text: str) -> Verbatim:
    data = text.encode()
    return Verbatim(b"\xdb" + len(data).to_bytes(4, "big") + data)


_NON_CANONICAL: tuple[tuple[str, str, type, Any], ...] = (
    ("long-integer", "a non-minimal 8-byte integer", int,
     lambda value: Verbatim(b"\xcf" + value.to_bytes(8, "big"))),
    ("signed-integer", "a positive integer in a signed form", int,
     lambda value: Verbatim(b"\xd3" + value.to_bytes(8, "big"))),
    ("long-bytes", "a non-minimal 4-byte length prefix on bytes", bytes, _long_bytes),
    ("long-text", "a non-minimal 4-byte length prefix on a string", str, _long_text),
)  # fmt: skip
"""Non-canonical encodings that a lenient decoder reads as the same value."""

_OTHER_VALUES: tuple[tuple[str, str, type, Any], ...] = (
    ("float", "a float instead of an integer", int,
     lambda value: Verbatim(msgspec.msgpack.encode(float(value)))),
    ("negative", "a negative integer", int, lambda _: Verbatim(b"\xff")),
    ("too-large-integer", "an integer of 2^63", int, lambda _: Verbatim(encode(2**63))),
    ("boolean", "a boolean instead of an integer", int, lambda _: Verbatim(b"\xc3")),
    ("text-for-bytes", "a string instead of bytes", bytes, lambda value: value.hex()),
    ("bytes-for-text", "bytes instead of a string", str, lambda value: value.encode()),
)  # fmt: skip


def _generic_vectors(format_name: str, plain: tuple[Any, ...]) -> Iterator[Vector]:
    valid = encode_plain(plain)
    content = valid[len(array_header(len(plain))) :]
    width, tag = (2, b"\xdc") if len(plain) < 16 else (4, b"\xdd")
    long_array = tag + len(plain).to_bytes(width, "big") + content
    yield refused(
        format_name,
        "long-array",
        f"a non-minimal {width}-byte array length",
        long_array,
        accepted=valid,
    )
    for name, reason, kind, transform in _NON_CANONICAL:
        changed = replace_first(plain, kind, transform)
        if changed is not None:
            yield refused(format_name, name, reason, encode_plain(changed), accepted=valid)
    for name, reason, kind, transform in _OTHER_VALUES:
        changed = replace_first(plain, kind, transform)
        if changed is not None:
            yield refused(format_name, name, reason, encode_plain(changed))
    keyed = b"".join(encode(at) + encode_plain(part) for at, part in enumerate(plain))
    yield refused(
        format_name, "map", "a map instead of an array", bytes([0x80 | len(plain)]) + keyed
    )
    yield refused(format_name, "trailing-byte", "a byte after the value", valid + b"\x00")
    yield refused(format_name, "truncated", "the last byte is missing", valid[:-1])
    yield refused(format_name, "empty", "empty input", b"")
    if format_name != "attachment":
        yield refused(format_name, "extra-field", "an extra field", encode_plain((*plain, None)))
        yield refused(
            format_name, "missing-field", "the last field is missing", encode_plain(plain[:-1])
        )


def _with(value: Any, **changes: Any) -> bytes:
    return encode(msgspec.structs.replace(value, **changes))


def _text_vectors() -> Iterator[Vector]:
    for name, reason, actor in (
        ("nfd", "e with a combining acute accent is not in NFC", "e\u0301"),
        ("singleton", "the Angstrom sign is not in NFC", "\u212b"),
        ("hangul-jamo", "a decomposed Hangul syllable is not in NFC", "\u1100\u1161"),
        ("marks-in-other-order", "combining marks are not in their canonical order",
         "a\u0301\u0323"),
        ("control", "U+0007 is a control character", "bell\x07"),
        ("nul", "U+0000 is a control character", "\x00"),
        ("carriage-return", "U+000D is a control character", "a\r\n"),
        ("delete", "U+007F is a control character", "\x7f"),
        ("c1-control", "U+0085 is a control character", "\x85"),
        ("bidi-override", "U+202E is a bidirectional override", "a\u202eb"),
        ("bidi-isolate", "U+2067 is a bidirectional isolate", "a\u2067b"),
        ("tag-character", "U+E0041 is a tag character", "a\U000e0041"),
        ("unicode-15", "U+1FAE8 is assigned in Unicode 15.0 only", "\U0001fae8"),
        ("unassigned", "U+0378 is not assigned", "\u0378"),
        ("noncharacter", "U+FFFE is never assigned", "\ufffe"),
        ("empty", "an actor has at least one code point", ""),
        ("long", "an actor has at most 128 code points", "x" * 129),
    ):  # fmt: skip
        header = _with(sample.PLAIN_RECORD.header, actor=actor)
        yield refused("record header", f"actor-{name}", reason, header)
    valid = to_plain(sample.PLAIN_RECORD.header)
    for name, reason, raw in (
        ("surrogate", "a surrogate is not valid UTF-8", b"\xa3\xed\xa0\x80"),
        ("overlong", "an overlong form is not valid UTF-8", b"\xa2\xc1\xa1"),
    ):
        changed = (*valid[:4], Verbatim(raw), *valid[5:])
        yield refused("record header", f"actor-{name}", reason, encode_plain(changed))


def _record_vectors() -> Iterator[Vector]:
    header = sample.PLAIN_RECORD.header
    for name, reason, changes in (
        ("version", "version 2 does not exist", {"version": 2}),
        ("kind", "a kind must be two words joined by a period", {"kind": "dataset"}),
        ("kind-line-feed", "a kind with a trailing line feed", {"kind": "dataset.publish\n"}),
        ("department", "an identifier must be lowercase", {"department": "Health"}),
        ("department-hyphen", "an identifier must not end in a hyphen", {"department": "health-"}),
        ("nonce", "a nonce has 16 bytes", {"nonce": bytes(15)}),
        ("key", "a public key has 32 bytes", {"key": bytes(33)}),
        ("ledger-id", "a ledger id has 32 bytes", {"ledger_id": bytes(31)}),
        (
            "too-long",
            "a header has at most 8,192 bytes",
            {"body": msgspec.Raw(encode(bytes(8192)))},
        ),
    ):
        yield refused("record header", name, reason, _with(header, **changes))
    with_items = sample.RECORD_WITH_ITEMS.header
    assert with_items.attached is not None
    yield refused(
        "record header",
        "attached-form",
        "an attachment must be items or a document",
        encode_plain((*to_plain(with_items)[:-1], ("image", *to_plain(with_items.attached)[1:]))),
    )
    leaf = to_plain(RecordLeaf(sample.PLAIN_RECORD.header_bytes, bytes(64)))
    yield refused(
        "record leaf", "tag-2", "tag 2 denotes a block header", encode_plain((2, *leaf[1:]))
    )
    yield refused("leaf", "tag-3", "no leaf has tag 3", encode_plain((3, *leaf[1:])))
    yield refused("leaf", "no-tag", "a leaf without its tag", encode_plain(leaf[1:]))
    envelope = (sample.PLAIN_RECORD.leaf_bytes, b"unannounced")
    yield refused(
        "record", "unannounced", "bytes that the header does not announce", encode_plain(envelope)
    )
    bad_leaf = (sample.PLAIN_RECORD.leaf_bytes + b"\x00", None)
    yield refused("record", "leaf-within", "a byte after the embedded leaf", encode_plain(bad_leaf))
    yield refused("attachment", "no-items", "an attachment has at least one item", encode(()))
    item = (bytes(4097),)
    yield refused("attachment", "long-item", "an item has at most 4,096 bytes", encode(item))


def _block_vectors() -> Iterator[Vector]:
    header = sample.HEADERS[0]
    plain = to_plain(header)
    yield refused("block header", "tag-1", "tag 1 denotes a record", encode_plain((1, *plain[1:])))
    only_voters = (*plain[:11], plain[11][:1], *plain[12:])
    yield refused(
        "block header",
        "no-incoming",
        "voter sets without the empty incoming set",
        encode_plain(only_voters),
    )
    yield refused(
        "block header", "no-voters", "no voters", encode_plain((*plain[:11], ((), ()), plain[12]))
    )
    yield refused(
        "step",
        "action",
        "the action must be enter-joint or leave-joint",
        _with(sample.LEAVE_JOINT, action="joint"),
    )


def _genesis_vectors() -> Iterator[Vector]:
    genesis = CITY.genesis_file.genesis
    first, second, *others = genesis.departments
    duplicate_name = msgspec.structs.replace(second, department=first.department)
    duplicate_keys = msgspec.structs.replace(second, record_keys=first.record_keys)
    setting = VILLAGE.genesis_file.genesis.settings[0]
    cases: tuple[tuple[str, str, dict[str, Any]], ...] = (
        (
            "departments-order",
            "departments are not sorted",
            {"departments": (second, first, *others)},
        ),
        (
            "department-twice",
            "a department appears twice",
            {"departments": (first, duplicate_name, *others)},
        ),
        ("voters-order", "voters are not sorted", {"voters": genesis.voters[::-1]}),
        ("voter-twice", "a voter appears twice", {"voters": genesis.voters[:1] * 2}),
        ("voter-unknown", "a voter is not an enrolled node", {"voters": (bytes(32),)}),
        ("settings-twice", "a setting appears twice", {"settings": (setting, setting)}),
        (
            "key-twice",
            "one key is enrolled twice",
            {"departments": (first, duplicate_keys, *others)},
        ),
    )
    for name, reason, changes in cases:
        yield refused("genesis", name, reason, _with(genesis, **changes))
    content = json.loads(VILLAGE.genesis_file.to_json())
    enrolment = json.loads(CITY.enrolment_file("health").to_json())
    wrong = {"fingerprint": content["fingerprint"][::-1]}
    for format_name, valid in (("genesis file", content), ("enrolment file", enrolment)):
        inner = format_name.removesuffix(" file")
        for name, reason, changes in (
            ("fingerprint", "the fingerprint does not match", wrong),
            ("format", "an unknown format name", {"concordat": f"{inner}/99"}),
            ("extra-field", "an extra field", {"note": ""}),
            ("base64", "a field is not base64", {inner: "*"}),
        ):
            yield refused(format_name, name, reason, json.dumps(valid | changes).encode())
        yield refused(format_name, "json", "it is not JSON", b"{")
    unsigned = [content["signatures"][0] | {"signature": "AAAA"}]
    short = json.dumps(content | {"signatures": unsigned}).encode()
    yield refused("genesis file", "signature", "a signature has 64 bytes", short)


def _certificate_vectors() -> Iterator[Vector]:
    body = sample.CHECKPOINT.body()
    size = f"\n{sample.CHECKPOINT.tree_size}\n".encode()
    for name, reason, text in (
        ("leading-zero", "a size with a leading zero", body.replace(size, b"\n0" + size[1:])),
        ("size-zero", "a size of 0", body.replace(size, b"\n0\n")),
        ("plus", "a height with a sign", body.replace(b"height ", b"height +")),
        ("no-height", "the height is missing", body[: body.index(b"height")]),
        ("upper-case", "an origin in upper case", body.replace(b"concordat", b"CONCORDAT")),
        ("no-line-feed", "the last line feed is missing", body[:-1]),
        ("carriage-return", "lines ending in CR LF", body.replace(b"\n", b"\r\n")),
        ("extra-line", "an extra line", body + b"extension\n"),
    ):
        yield refused("checkpoint", name, reason, text)
    note = sample.CERTIFICATE.to_note().to_bytes()
    for name, reason, data in (
        ("no-signatures", "no signature line", body + b"\n"),
        ("no-empty-line", "no empty line before the signatures", note.replace(b"\n\n", b"\n")),
        ("hyphen", "a hyphen instead of U+2014", note.replace("\u2014".encode(), b"-")),
        ("control", "a control character", note.replace(b"height", b"height\t")),
        ("not-utf-8", "it is not UTF-8", b"\xff" + note),
        ("base64", "base64 with nonzero padding bits", body + "\n\u2014 a AAAAAAB=\n".encode()),
    ):
        yield refused("note", name, reason, data)
    empty = msgspec.structs.replace(sample.CERTIFICATE, signers=())
    yield refused(
        "certificate", "no-signers", "a certificate needs at least one signature", encode(empty)
    )


def _tree_vectors() -> Iterator[Vector]:
    page = sample.PAGES[b"\x00"]
    loose = b"\x00\x01\x00\x02" + bytes(96)
    yield refused("state page", "fork-unused", "a fork in an unused slot", loose)
    yield refused("state page", "trailing-byte", "a byte after the slots", page + b"\x00")
    yield refused("state page", "truncated", "the last byte is missing", page[:-1])
    yield refused("state page", "short", "too short for the two bitmaps", b"\x00\x00\x00")
    head = ListHead().append([b"item 0"])
    wrong = msgspec.structs.replace(head, count=3)
    yield refused("list head", "hashes", "not one hash per set bit of the count", encode(wrong))
    yield refused("list head", "defaults", "empty fields must not be omitted", b"\x90")
    yield refused("tile", "length", "the length is not a multiple of the hash size", bytes(33))
    bundle = encode_entries([b"leaf 0", b"leaf 1"])
    yield refused("entry bundle", "truncated", "it ends within an entry", bundle[:-1])
    yield refused("entry bundle", "half-length", "it ends within a length", bundle + b"\x00")
    yield refused("entry bundle", "too-many", "at most 256 entries", bytes(2 * 257))
    for name, reason, path in (
        ("zero-group", "a leading group of zeros", b"x000/001"),
        ("no-x", "a group before the last without its x", b"001/234"),
        ("x-last", "an x before the last group", b"x001"),
        ("short", "a group of two digits", b"01"),
    ):
        yield refused("tile path", name, reason, path)


def refused_vectors() -> Iterator[Vector]:
    """Yield the generic defects for each MessagePack format, then format-specific ones."""
    for format_name, value in _SAMPLES:
        yield from _generic_vectors(format_name, to_plain(value))
    yield from _text_vectors()
    yield from _record_vectors()
    yield from _block_vectors()
    yield from _genesis_vectors()
    yield from _certificate_vectors()
    yield from _tree_vectors()
