"""The canonical encoding: MessagePack with exactly one accepted form for each value.

Every MessagePack decoder accepts several forms of one value, say a long form of a small integer. So
two byte strings could be the same record and have two hashes. Concordat therefore accepts bytes
only if `encode(decode(bytes)) == bytes`, and hashes the bytes as received.

All formats are frozen `msgspec` structs written as arrays. They are tagged where several may stand
in one place. Unknown fields, wrong types and text outside the rules below are refused. No format
has maps or floats, so no order and no rounding can differ.

A format grows at its end (`Format.later`), and the values of earlier versions keep their bytes.

`Decoder` decodes one format. It does not read fields of type `msgspec.Raw`. They need a Decoder of
their own, which also checks their encoding.
"""

import re
import unicodedata
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from typing import Any, ClassVar, Generic, TypeAlias, TypeVar

import msgspec
from msgspec import inspect

from ledger.errors import LaterVersion, Malformed, OtherKind
from ledger.quotas import Recent

# The rules for text in records. They give the same result on every replica and every Python.
#
# Rule 1. Unicode Normalization Form C (UAX #15), so that two spellings of one name cannot differ.
# Rule 2. Only code points that Unicode 14.0 assigns. Normalisation of assigned characters never
#         changes (UAX #15 §3, stability), but each Python ships another Unicode, from 14.0 with
#         3.11 to 16.0 with 3.14. Without fixed characters two honest nodes could judge one text
#         differently.
# Rule 3. No control characters but line feed and tab, so that what is printed is what was signed.

# First and last code points that Unicode 15.0, 15.1 and 16.0 assigned (UCD DerivedAge.txt). Python
# 3.11 does not know them; the later Pythons up to 3.14 do, and have to refuse them as well.
_ASSIGNED_SINCE: tuple[tuple[int, int], ...] = (
    (0x897, 0x897), (0xCF3, 0xCF3), (0xECE, 0xECE), (0x1B4E, 0x1B4F),
    (0x1B7F, 0x1B7F), (0x1C89, 0x1C8A), (0x2427, 0x2429), (0x2FFC, 0x2FFF), (0x31E4, 0x31E5),
    (0x31EF, 0x31EF), (0xA7CB, 0xA7CD), (0xA7DA, 0xA7DC), (0x105C0, 0x105F3), (0x10D40, 0x10D65),
    (0x10D69, 0x10D85), (0x10D8E, 0x10D8F), (0x10EC2, 0x10EC4), (0x10EFC, 0x10EFF),
    (0x1123F, 0x11241), (0x11380, 0x11389), (0x1138B, 0x1138B), (0x1138E, 0x1138E),
    (0x11390, 0x113B5), (0x113B7, 0x113C0), (0x113C2, 0x113C2), (0x113C5, 0x113C5),
    (0x113C7, 0x113CA), (0x113CC, 0x113D5), (0x113D7, 0x113D8), (0x113E1, 0x113E2),
    (0x116D0, 0x116E3), (0x11B00, 0x11B09), (0x11BC0, 0x11BE1), (0x11BF0, 0x11BF9),
    (0x11F00, 0x11F10), (0x11F12, 0x11F3A), (0x11F3E, 0x11F5A), (0x1342F, 0x1342F),
    (0x13439, 0x13455), (0x13460, 0x143FA), (0x16100, 0x16139), (0x16D40, 0x16D79),
    (0x18CFF, 0x18CFF), (0x1B132, 0x1B132), (0x1B155, 0x1B155), (0x1CC00, 0x1CCF9),
    (0x1CD00, 0x1CEB3), (0x1D2C0, 0x1D2D3), (0x1DF25, 0x1DF2A), (0x1E030, 0x1E06D),
    (0x1E08F, 0x1E08F), (0x1E4D0, 0x1E4F9), (0x1E5D0, 0x1E5FA), (0x1E5FF, 0x1E5FF),
    (0x1F6DC, 0x1F6DC), (0x1F774, 0x1F776), (0x1F77B, 0x1F77F), (0x1F7D9, 0x1F7D9),
    (0x1F8B2, 0x1F8BB), (0x1F8C0, 0x1F8C1), (0x1FA75, 0x1FA77), (0x1FA87, 0x1FA89),
    (0x1FA8F, 0x1FA8F), (0x1FAAD, 0x1FAAF), (0x1FABB, 0x1FABF), (0x1FAC6, 0x1FAC6),
    (0x1FACE, 0x1FACF), (0x1FADA, 0x1FADC), (0x1FADF, 0x1FADF), (0x1FAE8, 0x1FAE9),
    (0x1FAF7, 0x1FAF8), (0x1FBCB, 0x1FBEF), (0x2B739, 0x2B739), (0x2EBF0, 0x2EE5D),
    (0x31350, 0x323AF),
)  # fmt: skip
MARKS_MAX = 30
"""Limit of combining marks in a row, as in Stream-Safe Text (Unicode Standard Annex 15, part 13).

Sorting n marks takes time in proportion to n².
"""

_STARTS = tuple(first for first, _ in _ASSIGNED_SINCE)
_PLAIN_ASCII = frozenset(map(chr, range(0x20, 0x7F))) | {"\n", "\t"}


def text_fault(text: str) -> str | None:
    """Explain which of the three rules `text` breaks. Returns None if it breaks none."""
    if text.isascii():
        if text.isprintable() or _PLAIN_ASCII.issuperset(text):
            return None
        return "it contains a control character"
    for character in dict.fromkeys(text):  # each once, and the first fault first
        category = unicodedata.category(character)
        if category == "Cc" and character not in _PLAIN_ASCII:
            return "it contains a control character"
        if category in ("Cn", "Cs") or _is_later_than_14(ord(character)):
            return f"U+{ord(character):04X} is not a character of Unicode 14.0"
    if has_long_marks(text):
        return f"more than {MARKS_MAX} combining marks follow each other"
    if not unicodedata.is_normalized("NFC", text):
        return "it is not in Unicode Normalization Form C"
    return None


def has_long_marks(text: str) -> bool:
    """Return True if more than MARKS_MAX combining marks follow each other."""
    if text.isascii() or len(text) <= MARKS_MAX:
        return False
    classes = bytes(map(unicodedata.combining, text))  # 0 for a character that is no mark
    return max(map(len, classes.split(b"\0"))) > MARKS_MAX


def _is_later_than_14(code_point: int) -> bool:
    place = bisect_right(_STARTS, code_point) - 1
    return place >= 0 and code_point <= _ASSIGNED_SINCE[place][1]


Value = TypeVar("Value")

_ENCODER = msgspec.msgpack.Encoder()


class Format(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Base of every format: an immutable array of fields, in the order of their definition.

    later: for each field at the end that a later version added, the rules that brought it
    (`contracts.consortium`). Such fields have defaults. The encoding leaves out such a field if
    this field and all fields after it have their defaults. So one format reads the values of all
    versions, and a value that does not use the new fields has the same bytes as before. since: the
    rules that brought the format itself, where it is one of several that may stand in one place.
    """

    later: ClassVar[tuple[int, ...]] = ()
    since: ClassVar[int] = 1


def encode(value: Any) -> bytes:
    """Return the canonical bytes of `value`, a Format or any value that may be a part of one.

    In an array that is no Format itself, only the first item may be one if all are.
    """
    if type(value) in _WHOLE:
        return _ENCODER.encode(value)
    first = value
    while type(first) is tuple and first:
        first = first[0]
    form = type(first)
    return _ENCODER.encode(value if form in _WHOLE or _is_whole(form) else _shortened(value))


_WHOLE: set[type] = set()
"""The types, of those met so far, all of whose parts were there at first."""


def _is_whole(form: type) -> bool:
    """Return True if a type belongs to `_WHOLE`, and put it there."""
    if form is tuple or _is_growing(form):
        return False
    _WHOLE.add(form)
    return True


@cache
def _is_growing(form: type) -> bool:
    return issubclass(form, msgspec.Struct) and _grows(inspect.type_info(form))


def _grows(info: inspect.Type) -> bool:
    """Return True if values of a type may have parts that were not there at first."""
    return any(each.later or each.since > 1 for each in _formats(info))


def _formats(info: inspect.Type) -> Iterator[type[Format]]:
    """Yield the formats of which a type consists."""
    match info:
        case inspect.StructType():
            if issubclass(info.cls, Format):
                yield info.cls
            parts = tuple(field.type for field in info.fields)
        case inspect.VarTupleType():
            parts = (info.item_type,)
        case inspect.TupleType():
            parts = info.item_types
        case inspect.UnionType():
            parts = info.types
        case _:
            parts = ()
    for part in parts:
        yield from _formats(part)


def _shortened(value: Any) -> Any:
    """Return a value as arrays that lack the later fields with their defaults."""
    if type(value) is tuple:
        return [_shortened(each) for each in value]
    if type(value) in _WHOLE or _is_whole(type(value)):
        return value
    found = [getattr(value, name) for name in value.__struct_fields__]
    for _, default in reversed(_later_defaults(value)):
        if found[-1] != default:
            break
        found.pop()
    tag = value.__struct_config__.tag
    return [*(() if tag is None else (tag,)), *map(_shortened, found)]


def _later_defaults(value: Any) -> list[tuple[int, Any]]:
    """Return the rules that brought each later field of a struct, and its default."""
    later = value.later if isinstance(value, Format) else ()
    defaults = value.__struct_defaults__
    return list(zip(later, defaults[len(defaults) - len(later) :], strict=True))


def rules_of(value: Any) -> int:
    """Return the first rules under which a record may have this value: those of its newest part."""
    if type(value) is tuple:
        return max(map(rules_of, value), default=1)
    if type(value) in _WHOLE or _is_whole(type(value)):
        return 1
    found = [getattr(value, name) for name in value.__struct_fields__]
    later = _later_defaults(value)
    used: list[int] = [
        rules
        for (rules, default), field in zip(later, found[len(found) - len(later) :], strict=True)
        if field != default
    ]
    return max(int(value.since), *used, *map(rules_of, found))


def allowed(value: Value, rules: int) -> Value:
    """Return a value that a record has, if it may under these rules. Raises Malformed."""
    if type(value) not in _WHOLE and rules_of(value) > rules:
        raise Malformed(type(value).__name__, f"it needs rules {rules_of(value)}")
    return value


class Decoder(Generic[Value]):
    """A decoder of one format.

    what: the format's name for people, used in errors ("record", "block header").
    bytes_max: limit of the input, in bytes. Longer input is refused unread.
    remembered: limit of the decoded values that are kept by their bytes, so that a state value that
    is read often is decoded once. Values are immutable.
    """

    __slots__ = ("_bytes_max", "_decoder", "_encode", "_find", "_known", "_numbers", "_what")

    def __init__(
        self, form: type[Value] | Any, *, what: str, bytes_max: int, remembered: int = 0
    ) -> None:
        self._decoder: msgspec.msgpack.Decoder[Value] = msgspec.msgpack.Decoder(form)
        self._what = what
        self._bytes_max = bytes_max
        info = inspect.type_info(form)
        grows = _grows(info)
        self._encode = encode if grows else _ENCODER.encode
        if isinstance(info, inspect.StructType) and not grows:
            _WHOLE.add(info.cls)  # so `encode` need not inspect it again
        self._find = _finder(info)
        self._numbers = _numbers(info)
        self._known: Recent[bytes, Value] | None = Recent(remembered) if remembered else None

    def decode(self, data: bytes) -> Value:
        """Return the value that `data` encodes.

        Raises Malformed if `data` is too long, is not this format, is not canonical or contains
        text that breaks the rules for text; LaterVersion if only a later version can read it.
        """
        if self._known is None:
            return self._decoded(data)
        known = self._known.get(data)
        if known is None:
            known = self._decoded(data)
            self._known.put(data, known)
        return known

    def reread(self, data: bytes) -> Value:
        """Return the value of bytes that `decode` has accepted before, without any check."""
        return self._decoder.decode(data)

    def _decoded(self, data: bytes) -> Value:
        if len(data) > self._bytes_max:
            raise Malformed(self._what, f"{len(data)} bytes, at most {self._bytes_max} allowed")
        try:
            value = self._decoder.decode(data)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            self._check_numbers(data)
            raise Malformed(self._what, str(error)) from None
        if self._encode(value) != data:
            raise Malformed(self._what, "not the one accepted spelling of its value")
        fault = None if self._find is None else self._find(value)
        if fault is not None:
            raise Malformed(self._what, fault)
        return value

    def _check_numbers(self, data: bytes) -> None:
        """Raise LaterVersion if a number in `data` is higher than this version knows."""
        for tag, place, name, known in self._numbers:
            with suppress(msgspec.MsgspecError, RecursionError, IndexError):
                fields = msgspec.msgpack.decode(data, type=list[msgspec.Raw])
                number = msgspec.msgpack.decode(fields[place], type=int)
                is_meant = tag is None or msgspec.msgpack.decode(fields[0]) == tag
                if is_meant and number > known:
                    raise LaterVersion(self._what, name, number)


def _numbers(info: inspect.Type) -> tuple[tuple[str | int | None, int, str, int], ...]:
    """Return each field that numbers a format's versions: its type is a Literal of integers.

    It comes as the format's tag, the field's place and name, and the highest known value.
    """
    found = []
    for form in info.types if isinstance(info, inspect.UnionType) else (info,):
        if isinstance(form, inspect.StructType):
            for place, field in enumerate(form.fields, start=0 if form.tag is None else 1):
                if isinstance(field.type, inspect.LiteralType):
                    known = [each for each in field.type.values if isinstance(each, int)]
                    found += [(form.tag, place, field.name, max(known))] if known else []
    return tuple(found)


def check_name(data: bytes, form: type[msgspec.Struct], *, what: str) -> None:
    """Raise OtherKind for a JSON file of another kind than `form`, LaterVersion for a later number.

    The first member names both, such as "genesis/1". Readers of proofs, whose names have two parts,
    find the kind themselves.
    """
    info = inspect.type_info(form)
    assert isinstance(info, inspect.StructType)
    first = info.fields[0]
    assert isinstance(first.type, inspect.LiteralType)
    family, _, known = str(first.type.values[0]).rpartition("/")
    try:
        found = msgspec.json.decode(data, type=dict[str, Any]).get(first.encode_name)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return
    number = re.fullmatch(rf"{family}/([0-9]{{1,9}})", str(found), re.ASCII)
    other = re.fullmatch(r"([a-z-]{1,40})/[0-9]{1,9}", str(found), re.ASCII)
    if number is None and other is not None and "/" not in family:
        raise OtherKind(what, other[1])
    if number is not None and int(number[1]) > int(known):
        raise LaterVersion(what, "format", found)


_Finder: TypeAlias = Callable[[Any], str | None]
"""A function that explains the first fault of any text in a decoded value, or returns None."""


def _finder(info: inspect.Type) -> _Finder | None:
    """Make a function that looks for faults only where the format may hold text.

    Returns None if the format holds no text. The format is searched once, when its decoder is made,
    and not again for each value.
    """
    match info:
        case inspect.StrType(pattern=pattern):
            return None if _is_plain(pattern) else text_fault
        case inspect.StructType():
            parts = [(field.name, _finder(field.type)) for field in info.fields]
            return _in_fields([(name, find) for name, find in parts if find is not None])
        case inspect.VarTupleType():
            return _in_items(_finder(info.item_type))
        case (
            inspect.IntType()
            | inspect.BytesType()
            | inspect.BoolType()
            | inspect.NoneType()
            | inspect.RawType()
            | inspect.LiteralType()
        ):
            return None
        case inspect.UnionType():
            structs = [each for each in info.types if isinstance(each, inspect.StructType)]
            if len(structs) == len(info.types):
                return _of_its_type({each.cls: _finder(each) for each in structs})
            found = [find for find in map(_finder, info.types) if find is not None]
            if len(found) == 1 and len(info.types) == 2 and info.includes_none:
                return _if_there(found[0])
            return _fault_of_texts if found else None
        case _:
            return _fault_of_texts


_PLAIN = re.compile(r"\\A(?:[^\W_]|[_\[\]{}),?:*+-]|\((?:\?:|(?!\?))|\\\.)*\\Z", re.ASCII)


def _is_plain(pattern: str | None) -> bool:
    """Return True if a pattern allows nothing that the rules for text forbid.

    That holds only for patterns that are bound at both ends and consist of ASCII letters, digits,
    classes of them without exceptions, and repetitions. Such text needs no second check.
    """
    return pattern is not None and _PLAIN.fullmatch(pattern) is not None


def _if_there(within: _Finder) -> _Finder:
    return lambda value: None if value is None else within(value)


def _of_its_type(finders: dict[type, _Finder | None]) -> _Finder | None:
    def find(value: Any) -> str | None:
        within = finders[type(value)]
        return None if within is None else within(value)

    return find if any(finders.values()) else None


def _in_fields(parts: list[tuple[str, _Finder]]) -> _Finder | None:
    def find(value: Any) -> str | None:
        for name, within in parts:
            fault = within(getattr(value, name))
            if fault is not None:
                return fault
        return None

    return find if parts else None


def _in_items(within: _Finder | None) -> _Finder | None:
    if within is None:
        return None
    wanted = within

    def find(value: Any) -> str | None:
        for item in value:
            fault = wanted(item)
            if fault is not None:
                return fault
        return None

    return find


def _fault_of_texts(value: object) -> str | None:
    """Explain the first fault of any text in a decoded value. The format limits the depth."""
    if isinstance(value, str):
        return text_fault(value)
    if isinstance(value, msgspec.Struct):
        parts: Any = (getattr(value, field) for field in value.__struct_fields__)
    elif isinstance(value, tuple):
        parts = value
    else:
        return None
    for part in parts:
        if type(part) is bytes or type(part) is int:
            continue
        fault = _fault_of_texts(part)
        if fault is not None:
            return fault
    return None
