"""Tests for canonical encoding, and for text validation across Python versions."""

from typing import Annotated, ClassVar, Literal

import msgpack
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.golden_data import RELEASES, read_golden
from support.recorded_values import list_accepted_characters

from ledger.codec import (
    _ASSIGNED_SINCE,
    Decoder,
    Format,
    _is_later_than_14,
    _is_plain,
    encode,
    required_rules_version,
    text_error,
)
from ledger.errors import Malformed, NewerFormatVersion


class Inner(Format, frozen=True):
    name: str


class Outer(Format, frozen=True):
    number: int
    data: bytes
    inner: tuple[Inner, ...]
    note: str | None
    rest: msgspec.Raw


OUTER: Decoder[Outer] = Decoder(Outer, what="outer", bytes_max=1_000)


def outer(**changes) -> Outer:
    fields = {
        "number": 5,
        "data": b"\x00",
        "inner": (Inner("é"),),
        "note": None,
        "rest": msgspec.Raw(b"\x01"),
    }
    return Outer(**(fields | changes))


def test_value_round_trips_and_matches_independent_decoder() -> None:
    data = encode(outer())
    assert OUTER.decode(data) == outer()
    assert msgpack.unpackb(data) == [5, b"\x00", [["é"]], None, 1]


@pytest.mark.parametrize(
    "encoding",
    [
        b"\x95\xcc\x05\xc4\x01\x00\x91\x91\xa2\xc3\xa9\xc0\x01",  # 5 in two bytes
        b"\x95\x05\xc5\x00\x01\x00\x91\x91\xa2\xc3\xa9\xc0\x01",  # overlong bytes length
        b"\xdc\x00\x05\x05\xc4\x01\x00\x91\x91\xa2\xc3\xa9\xc0\x01",  # overlong array length
        b"\x95\x05\xc4\x01\x00\x91\x91\xd9\x02\xc3\xa9\xc0\x01",  # overlong string length
    ],
)
def test_non_canonical_encoding_is_malformed(encoding: bytes) -> None:
    assert msgpack.unpackb(encoding) == msgpack.unpackb(encode(outer()))
    with pytest.raises(Malformed, match="not canonically encoded"):
        OUTER.decode(encoding)


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"", "truncated"),
        (encode(outer()) + b"\x00", "trailing"),
        (encode(outer())[:-1], "truncated"),
        (b"\x81\xa6number\x05", "Expected `array`"),
        (b"\x95\x05\xc4\x01\x00\x91\x91\xa1\xff\xc0\x01", "UTF-8"),
        (bytes(1_001), "at most 1000"),
        (b"\x96\x05\xc4\x01\x00\x90\xc0\x01\x02", "does not know its field after `rest`"),
    ],
)
def test_bytes_not_matching_format_are_malformed(data: bytes, why: str) -> None:
    with pytest.raises(Malformed, match=why):
        OUTER.decode(data)


@given(st.binary(max_size=60))
def test_arbitrary_bytes_round_trip_or_are_malformed(data: bytes) -> None:
    try:
        value = OUTER.decode(data)
    except Malformed:
        return
    assert encode(value) == data


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("plain\ttext\n", None),
        ("", None),
        ("市民", None),
        ("é", None),
        ("e\u0301", "Normalization Form C"),
        ("bell\x07", "control character"),
        ("é\x07", "control character"),
        ("del\x7f", "control character"),
        ("c1\x85", "control character"),
        ("new in 15: \U0001fae8", "not a character of Unicode 14.0"),
        ("new in 15: \U00031350", "not a character of Unicode 14.0"),
        ("new in 15.1: \U0002ebf0", "not a character of Unicode 14.0"),
        ("new in 16: \u1c89", "not a character of Unicode 14.0"),
        ("unassigned: \U0003fffd", "not a character of Unicode 14.0"),
        ("\u0378", "not a character of Unicode 14.0"),
        ("in 14: \U0001fae7", None),
        ("a" + 30 * "\u0332", None),
        ("a" + 31 * "\u0332", "more than 30 combining marks"),
        ("a" + 100_000 * "\u0332\u0301", "more than 30 combining marks"),
    ],
)
def test_text_is_nfc_over_unicode_14_without_controls(text: str, fault: str | None) -> None:
    found = text_error(text)
    assert (found is None) if fault is None else fault in (found or "")


def test_ranges_added_after_unicode_14_have_exact_bounds() -> None:
    for first, last in _ASSIGNED_SINCE:
        assert _is_later_than_14(first) and _is_later_than_14(last)
        assert not _is_later_than_14(first - 1) and not _is_later_than_14(last + 1)
    assert not _is_later_than_14(ord("a")) and not _is_later_than_14(0x10FFFF)


def test_accepted_characters_are_those_of_every_release() -> None:
    accepted = {*list_accepted_characters()}
    for release in RELEASES:
        changed = sorted(accepted ^ {*read_golden(release, "characters.json")})
        assert not changed, (
            f"Nodes would disagree about the characters in {changed[:6]}. Instead, keep the set. "
            "If a later Python assigns more code points, add them to `_ASSIGNED_SINCE`."
        )


@pytest.mark.parametrize("field", [{"note": "e\u0301"}, {"inner": (Inner("ok"), Inner("\x00"))}])
def test_invalid_text_is_malformed_in_any_position(field) -> None:
    with pytest.raises(Malformed, match="Normalization|control"):
        OUTER.decode(encode(outer(**field)))


def test_format_constraints_are_enforced() -> None:
    class Limited(Format, frozen=True):
        digest: Annotated[bytes, msgspec.Meta(min_length=2, max_length=2)]

    decoder: Decoder[Limited] = Decoder(Limited, what="limited", bytes_max=100)
    tight: Decoder[Limited] = Decoder(Limited, what="limited", bytes_max=5)
    assert tight.decode(encode(Limited(b"ab"))) == Limited(b"ab"), "5 bytes of at most 5"
    assert decoder.decode(encode(Limited(b"ab"))).digest == b"ab"
    with pytest.raises(Malformed, match="length"):
        decoder.decode(encode(Limited(b"abc")))


def test_caching_decoder_matches_uncached_decoder() -> None:
    decoder: Decoder[Inner] = Decoder(Inner, what="inner", bytes_max=100, cache_bytes=40)
    for _ in range(2):
        for number in range(10):
            value = Inner(f"name {number}")
            assert decoder.decode(encode(value)) == value
            assert decoder.decode(encode(value)) is decoder.decode(encode(value))
    bad = encode(Inner("e\u0301"))
    for _ in range(2):
        with pytest.raises(Malformed, match="Normalization"):
            decoder.decode(bad)


@pytest.mark.parametrize(
    ("pattern", "plain"),
    [
        (r"\A[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?\Z", True),
        (r"\A[a-z]+\.[A-Z]*\Z", True),
        (None, False),
        (r"[a-z]", False),
        (r"\A[a-z]", False),
        (r"\A.\Z", False),
        (r"\A\w\Z", False),
        (r"\A[^a]\Z", False),
        (r"\Aa|b\Z", False),
        (r"\A(?i:k)\Z", False),
        ("\\A\u00e9\\Z", False),
        ("\\A[\t-z]\\Z", False),
    ],
)
def test_only_ascii_only_patterns_skip_text_validation(pattern, plain) -> None:
    assert _is_plain(pattern) is plain


class Tagged(Format, frozen=True, tag=2):
    name: str


def test_text_is_validated_in_every_field_shape() -> None:
    class Shapes(Format, frozen=True):
        either: Tagged | None
        pair: tuple[int, str]
        many: tuple[tuple[str, ...], ...]
        maybe: str | int

    decoder: Decoder[Shapes] = Decoder(Shapes, what="shapes", bytes_max=200)
    good = Shapes(Tagged("a"), (1, "b"), (("c",), ()), 7)
    assert decoder.decode(encode(good)) == good
    for field, value in (
        ("either", Tagged("\x07")),
        ("pair", (1, "\x07")),
        ("many", (("c", "\x07"),)),
        ("maybe", "\x07"),
    ):
        with pytest.raises(Malformed, match="control"):
            decoder.decode(encode(msgspec.structs.replace(good, **{field: value})))


class Labelled(Format, frozen=True, tag=3):
    number: int
    data: bytes
    label: str
    several: tuple[str, ...] = ()


def test_text_is_validated_in_tagged_unions() -> None:
    decoder: Decoder[Tagged | Labelled] = Decoder(
        Tagged | Labelled, what="one of two", bytes_max=200
    )
    for good in (Tagged("a"), Labelled(1, b"", "b", ("c",))):
        assert decoder.decode(encode(good)) == good
    for bad in (
        Tagged("\x07"),
        Labelled(1, b"", "\x07"),
        Labelled(1, b"", "b", ("c", "\x07")),
    ):
        with pytest.raises(Malformed) as caught:
            decoder.decode(encode(bad))
        assert caught.match(r"^one of two: \w+(\[1\])?: it contains a control character, U.0007$")


def test_error_message_includes_format_name() -> None:
    for data, why in (
        (bytes(1_001), "1001 bytes, at most 1000 allowed"),
        (b"\x95\xcc\x05\xc4\x01\x00\x91\x91\xa2\xc3\xa9\xc0\x01", "not canonically encoded"),
        (encode(outer(note="\x07")), "note: it contains a control character"),
        (b"", "Input data was truncated"),
    ):
        with pytest.raises(Malformed) as caught:
            OUTER.decode(data)
        assert str(caught.value).startswith(f"outer: {why}")


def test_reread_skips_validation() -> None:
    assert OUTER.reread(encode(outer())) == outer()
    assert OUTER.reread(encode(outer(note="\x07"))).note == "\x07"


class Extended(Inner, frozen=True):
    """`Inner` with fields added by later rules versions."""

    later = (2, 4)

    note: str | None = None
    count: int = 1


class Container(Format, frozen=True, tag=3):
    inner: Inner
    others: tuple[Inner, ...]
    pair: tuple[int, Inner]
    maybe: Inner | None


class ExtendedContainer(Format, frozen=True, tag=3):
    inner: Extended
    others: tuple[Extended, ...]
    pair: tuple[int, Extended]
    maybe: Extended | None


EXTENDED: Decoder[ExtendedContainer] = Decoder(ExtendedContainer, what="holder", bytes_max=1_000)


def test_extended_format_round_trips_old_values() -> None:
    before = encode(Container(Inner("a"), (Inner("b"), Inner("c")), (1, Inner("d")), Inner("e")))
    after = ExtendedContainer(
        Extended("a"), (Extended("b"), Extended("c")), (1, Extended("d")), Extended("e")
    )
    assert EXTENDED.decode(before) == after
    assert encode(after) == before


def test_message_omits_later_fields_of_nested_formats() -> None:
    class Message(msgspec.Struct, frozen=True, array_like=True, tag=9):
        inner: Extended
        note: str | None = None

    assert msgpack.unpackb(encode(Message(Extended("a")))) == [9, ["a"], None]


def test_trailing_later_fields_with_defaults_are_omitted() -> None:
    grown: Decoder[Extended] = Decoder(Extended, what="grown", bytes_max=100)
    shown = {
        Extended("a"): ["a"],
        Extended("a", "b"): ["a", "b"],
        Extended("a", count=2): ["a", None, 2],
    }
    for value, array in shown.items():
        assert msgpack.unpackb(encode(value)) == array
        assert grown.decode(encode(value)) == value
    assert msgpack.unpackb(encode(tuple(shown))) == list(shown.values())
    for array in (["a", None], ["a", None, 1], ["a", "b", 1]):
        with pytest.raises(Malformed, match="not canonically encoded"):
            grown.decode(msgpack.packb(array))


def test_value_reports_required_rules_version() -> None:
    class Brought(Format, frozen=True, tag=1):
        since = 3

        name: str

    class Old(Format, frozen=True, tag=2):
        name: str

    class Either(Format, frozen=True):
        part: Old | Brought

    def holding(inner: Extended) -> ExtendedContainer:
        return ExtendedContainer(inner, (Extended("b"),), (1, Extended("c")), None)

    assert (
        required_rules_version(outer())
        == required_rules_version(holding(Extended("a")))
        == required_rules_version(Either(Old("a")))
        == 1
    )
    assert required_rules_version(holding(Extended("a", "b"))) == 2
    assert required_rules_version((Extended("a"), Extended("a", count=2))) == 4
    assert required_rules_version(Either(Brought("a"))) == 3


def test_later_value_needs_its_rules_version_wherever_the_field_holds_it() -> None:
    class Table(Format, frozen=True):
        later_values: ClassVar = {"columns": {"date": 2}}

        name: Literal["date", "other"]
        columns: tuple[tuple[int, Literal["text", "date"]], ...]

    assert required_rules_version(Table("date", ((1, "text"),))) == 1
    assert required_rules_version(Table("other", ((1, "text"), (2, "date")))) == 2


def test_original_fields_are_never_omitted() -> None:
    class Early(Format, frozen=True):
        name: str
        note: str | None = None

    early: Decoder[Early] = Decoder(Early, what="early", bytes_max=100)
    assert msgpack.unpackb(encode(Early("a"))) == ["a", None]
    with pytest.raises(Malformed, match="not canonically encoded"):
        early.decode(msgpack.packb(["a"]))


def test_newer_version_number_requires_software_update() -> None:
    class Numbered(Format, frozen=True, tag=7):
        version: Literal[1, 2]
        text: str

    class Plain(Format, frozen=True, tag=8):
        number: int

    alone: Decoder[Numbered] = Decoder(Numbered, what="thing", bytes_max=100)
    either: Decoder[Numbered | Plain] = Decoder(Numbered | Plain, what="thing", bytes_max=100)
    for numbered in (alone, either):
        for array in ([7, 3], [7, 3, "a", "more"]):
            with pytest.raises(
                NewerFormatVersion, match="^thing: this version does not know its version 3$"
            ):
                numbered.decode(msgpack.packb(array))
        for other in ([7, 0, "a"], [7, 1, 1], [7, "3", "a"], [7], 7, [8, "3", 3]):
            with pytest.raises(Malformed) as caught:
                numbered.decode(msgpack.packb(other))
            assert not isinstance(caught.value, NewerFormatVersion)
