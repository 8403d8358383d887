"""Canonical encoding: MessagePack with exactly one accepted encoding per value.

MessagePack decoders accept several encodings of one value, such as a long form of a small integer,
so one record could have two hashes. Concordat therefore accepts bytes only if
`encode(decode(bytes)) == bytes`, and hashes the bytes as received.

All formats are frozen `msgspec` structs encoded as arrays, and tagged where they are members of a
union. Unknown fields, wrong types and strings that violate the rules below are rejected. No format
contains maps or floats, so key order and rounding cannot differ.

A format evolves by appending fields (`Format.later`), which leaves the encoding of older values
unchanged. Older software recognizes such data as newer (`ledger.unknown_fields`).

`Decoder` decodes one format. It skips fields of type `msgspec.Raw`, which need their own `Decoder`
to validate their encoding.
"""

import re
import unicodedata
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any, ClassVar, TypeAlias

import msgspec
from msgspec import inspect

from ledger.errors import (
    InvalidText,
    Malformed,
    NewerFormatVersion,
    OlderFormatVersion,
    RulesNotInForce,
    WrongFileKind,
)
from ledger.quotas import GenerationalCache
from ledger.unknown_fields import UnknownFields

# Validation rules for strings in records. They give the same result on every replica and every
# Python version.
#
# Rule 1. Unicode Normalization Form C (UAX #15), so that a name has only one representation.
# Rule 2. Only code points assigned in Unicode 14.0. Normalization of assigned characters never
#         changes (UAX #15 §3, stability), but each Python ships a different Unicode version.
#         Without a fixed repertoire, two honest nodes could disagree on whether a string is valid.
# Rule 3. No control characters except line feed and tab, so that what is printed is what was
#         signed.
# Rule 4. No bidirectional embeddings, overrides or isolates (UAX #9 §2.1 to §2.5), which reorder
#         letters, and no tag characters, which spell invisible text. The joiners and directional
#         marks that Persian and Hebrew need are allowed.
#
# They do not apply to `ledger.types.DataText`, which never reaches the ledger.

# Inclusive ranges of code points assigned in Unicode 15.0, 15.1 and 16.0 (UCD DerivedAge.txt).
# Python 3.14 knows them, but rule 2 rejects them.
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
"""Maximum number of consecutive combining marks, as in Stream-Safe Text (UAX #15 §13).

Normalization sorts n marks in O(n²) time.
"""

DECEPTIVE_CHARACTER = re.compile("[\u202a-\u202e\u2066-\u2069\U000e0000-\U000e007f]")
"""Matches a character that rule 4 forbids."""

_STARTS = tuple(first for first, _ in _ASSIGNED_SINCE)
_PLAIN_ASCII = frozenset(map(chr, range(0x20, 0x7F))) | {"\n", "\t"}


def text_error(text: str) -> str | None:
    """Return which of the four rules `text` violates, or None if it is valid."""
    if text.isascii() and (text.isprintable() or _PLAIN_ASCII.issuperset(text)):
        return None
    if (error := find_deceptive_text_error(text)) is not None:
        return error
    for character in dict.fromkeys(text):  # deduplicated, in order of first occurrence
        category = unicodedata.category(character)
        if category == "Cc" and character not in _PLAIN_ASCII:
            return f"it contains a control character, U+{ord(character):04X}"
        if category in ("Cn", "Cs") or _is_later_than_14(ord(character)):
            return f"U+{ord(character):04X} is not a character of Unicode 14.0"
    if has_long_marks(text):
        return f"more than {MARKS_MAX} combining marks follow each other"
    if not unicodedata.is_normalized("NFC", text):
        return "it is not in Unicode Normalization Form C"
    return None


def find_deceptive_text_error(text: str) -> str | None:
    """Describe the first character that violates rule 4, or return None."""
    match = DECEPTIVE_CHARACTER.search(text)
    if match is None:
        return None
    return f"it contains U+{ord(match[0]):04X}, an invisible character that reorders or hides text"


def has_long_marks(text: str) -> bool:
    """Return True if the string has more than MARKS_MAX consecutive combining marks."""
    if text.isascii() or len(text) <= MARKS_MAX:
        return False
    classes = bytes(map(unicodedata.combining, text))  # 0 unless the character is a mark
    return max(map(len, classes.split(b"\0"))) > MARKS_MAX


def _is_later_than_14(code_point: int) -> bool:
    position = bisect_right(_STARTS, code_point) - 1
    return position >= 0 and code_point <= _ASSIGNED_SINCE[position][1]


_ENCODER = msgspec.msgpack.Encoder()

DECODE_ERRORS = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
"""What msgspec raises for invalid input."""

INSPECTED_BYTES_MAX = 1024 * 1024
"""Maximum size of invalid input that is inspected for unknown fields.

That decodes it without a type, which can take 60 times its size in memory.
"""


class Format(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Base class of all formats: an immutable array of fields in definition order.

    Fields that a later version appended have defaults. The encoding omits such a field if it and
    all fields after it have their default values. One class therefore decodes the values of all
    versions, and a value that does not use the new fields keeps its old encoding.

    Attributes:
        later: For each appended field, the rules version that introduced it
            (`contracts.consortium`).
        later_values: For each field that holds an enumeration, the values that were added to it
            with their rules versions, such as `{"disclosure": {"weekly": 2}}`.
        since: The rules version that introduced the format itself, if it is a member of a union.
    """

    later: ClassVar[tuple[int, ...]] = ()
    later_values: ClassVar[Mapping[str, Mapping[Any, int]]] = {}
    since: ClassVar[int] = 1


def encode(value: Any) -> bytes:
    """Return the canonical encoding of a Format, or of any value that can be a field of one.

    It also encodes a named tuple or an array-like struct that contains formats. A plain tuple that
    contains formats must start with one, or with None.
    """
    if type(value) in _STABLE_TYPES:
        return _ENCODER.encode(value)
    first = value
    while type(first) is tuple and first:
        first = first[0]
    may_have_formats = first is None or isinstance(first, (msgspec.Struct, tuple))
    return _ENCODER.encode(_omit_defaults(value) if may_have_formats else value)


_STABLE_TYPES: set[type] = set()
"""The types seen so far that contain nothing added by a later version."""


def _is_stable(value_type: type) -> bool:
    """Return True if a type belongs in `_STABLE_TYPES`, and if so add it."""
    if value_type is tuple or _is_extended(value_type):
        return False
    _STABLE_TYPES.add(value_type)
    return True


@cache
def _is_extended(value_type: type) -> bool:
    return issubclass(value_type, msgspec.Struct) and _has_extensions(inspect.type_info(value_type))


def _has_extensions(info: inspect.Type) -> bool:
    """Return True if a type contains a field, value or format that a later version added."""
    return any(each.later or each.later_values or each.since > 1 for each in _formats(info))


def _formats(info: inspect.Type) -> Iterator[type[Format]]:
    """Yield every format that a type contains, recursively."""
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


def _omit_defaults(value: Any) -> Any:
    """Convert a value to nested lists, omitting trailing appended fields with default values."""
    if isinstance(value, tuple):
        return [_omit_defaults(item) for item in value]
    if type(value) in _STABLE_TYPES or _is_stable(type(value)):
        return value
    fields = [getattr(value, name) for name in value.__struct_fields__]
    for _, default in reversed(_later_defaults(value)):
        if fields[-1] != default:
            break
        fields.pop()
    tag = value.__struct_config__.tag
    return [*(() if tag is None else (tag,)), *map(_omit_defaults, fields)]


def _later_defaults(value: Any) -> list[tuple[int, Any]]:
    """Return (rules version, default) for each appended field of a struct."""
    later = value.later if isinstance(value, Format) else ()
    defaults = value.__struct_defaults__
    return list(zip(later, defaults[len(defaults) - len(later) :], strict=True))


def required_rules_version(value: Any) -> int:
    """Return the lowest rules version under which a record may contain this value."""
    if type(value) is tuple:
        return max(map(required_rules_version, value), default=1)
    if type(value) in _STABLE_TYPES or _is_stable(type(value)):
        return 1
    fields = [getattr(value, name) for name in value.__struct_fields__]
    later = _later_defaults(value)
    used: list[int] = [
        rules
        for (rules, default), field in zip(later, fields[len(fields) - len(later) :], strict=True)
        if field != default
    ]
    if isinstance(value, Format):
        used.append(value.since)
        for name, versions in value.later_values.items():
            used += [versions.get(item, 1) for item in _flatten(getattr(value, name))]
    return max([1, *used, *map(required_rules_version, fields)])


def _flatten(value: Any) -> Iterator[Any]:
    if type(value) is tuple:
        for item in value:
            yield from _flatten(item)
    else:
        yield value


def check_rules_version[Value](value: Value, rules: int) -> Value:
    """Return `value` if this rules version allows it in a record. Raises Malformed otherwise."""
    if type(value) not in _STABLE_TYPES and required_rules_version(value) > rules:
        raise Malformed(
            type(value).__name__,
            f"it needs rules {required_rules_version(value)}, which are not in force. The members "
            "adopt them with `concordat consortium propose upgrade-rules`",
        )
    return value


def restrict_to_rules[Value](value: Value, rules: int) -> Value:
    """Return `value` with the fields of later rules versions reset to their defaults.

    Call it before computing a hash or a commitment of something that another node will receive.

    Raises:
        RulesNotInForce: A union member or an enumeration value needs a later rules version.
    """
    if required_rules_version(value) <= rules:
        return value
    restricted: Value = _reset_later_fields(value, rules)
    if (required := required_rules_version(restricted)) > rules:
        raise RulesNotInForce(type(value).__name__, required=required, rules=rules)
    return restricted


def _reset_later_fields(value: Any, rules: int) -> Any:
    if type(value) is tuple:
        return tuple(_reset_later_fields(item, rules) for item in value)
    if type(value) in _STABLE_TYPES or _is_stable(type(value)):
        return value
    names = value.__struct_fields__
    fields = {name: _reset_later_fields(getattr(value, name), rules) for name in names}
    later = _later_defaults(value)
    for name, (since, default) in zip(names[len(names) - len(later) :], later, strict=True):
        if since > rules:
            fields[name] = default
    return msgspec.structs.replace(value, **fields)


def encode_for_peer(value: Any, rules: int) -> bytes:
    """Encode a value so that every node which supports the rules version in force can read it.

    Raises:
        RulesNotInForce: See `restrict_to_rules`.
    """
    if type(value) in _STABLE_TYPES:
        return _ENCODER.encode(value)
    return encode(restrict_to_rules(value, rules))


class Decoder[Value]:
    """Decodes and validates one format.

    Args:
        what: Human-readable name of the format, used in errors ("record", "block header").
        bytes_max: Maximum input size. Longer input is rejected without being parsed.
        cache_bytes: Maximum total encoded size of the values that are cached, so that a frequently
            read state value is decoded only once. The values are immutable.
    """

    __slots__ = (
        "_bytes_max",
        "_cache",
        "_decoder",
        "_encode",
        "_find_string_error",
        "_info",
        "_what",
    )

    def __init__(
        self, value_type: type[Value] | Any, *, what: str, bytes_max: int, cache_bytes: int = 0
    ) -> None:
        self._decoder: msgspec.msgpack.Decoder[Value] = msgspec.msgpack.Decoder(value_type)
        self._what = what
        self._bytes_max = bytes_max
        info = inspect.type_info(value_type)
        is_extended = _has_extensions(info)
        self._encode = encode if is_extended else _ENCODER.encode
        if isinstance(info, inspect.StructType) and not is_extended:
            _STABLE_TYPES.add(info.cls)  # so `encode` need not inspect it again
        self._find_string_error = _build_validator(info)
        self._info = info
        self._cache: GenerationalCache[bytes, Value] | None = (
            GenerationalCache(cache_bytes, size_of=len) if cache_bytes else None
        )

    def decode(self, data: bytes) -> Value:
        """Decode and validate `data`.

        Raises:
            Malformed: The input is too long, is not in this format, is not canonical, or contains
                an invalid string.
            NewerFormatVersion: Only a later version of the software can read it.
        """
        if self._cache is None:
            return self._decode_uncached(data)
        value = self._cache.get(data)
        if value is None:
            value = self._decode_uncached(data)
            self._cache.put(data, value)
        return value

    def reread(self, data: bytes) -> Value:
        """Decode, without validation, bytes that `decode` has already accepted."""
        return self._decoder.decode(data)

    def _decode_uncached(self, data: bytes) -> Value:
        if len(data) > self._bytes_max:
            raise Malformed(self._what, f"{len(data)} bytes, at most {self._bytes_max} allowed")
        try:
            value = self._decoder.decode(data)
        except DECODE_ERRORS as error:
            self._check_not_newer(data)
            raise Malformed(self._what, str(error)) from None
        if self._encode(value) != data:
            raise Malformed(self._what, "not canonically encoded")
        error_message = None if self._find_string_error is None else self._find_string_error(value)
        if error_message is not None:
            raise InvalidText(self._what, error_message.removeprefix("."))
        return value

    def _check_not_newer(self, data: bytes) -> None:
        """Raise NewerFormatVersion if only a later version's additions make `data` invalid."""
        if len(data) > INSPECTED_BYTES_MAX:
            return
        try:
            untyped = msgspec.msgpack.decode(data)
            if _ENCODER.encode(untyped) != data:
                return
        except DECODE_ERRORS:
            return
        unknown = UnknownFields(untyped, self._info)
        if not unknown.descriptions:
            return
        try:
            known = self._decoder.decode(_ENCODER.encode(unknown.known))
        except DECODE_ERRORS:
            if not unknown.has_unknown_value:
                return
            known = None
        raise NewerFormatVersion(self._what, unknown.descriptions[0], known=known) from None


def parse_known_fields[Value](parse: Callable[[bytes], Value], data: bytes) -> Value:
    """Parse `data`, and ignore whatever a later version added to it.

    The caller must not use enumerations and version numbers, which may be placeholders.

    Raises:
        Malformed: The rest is invalid too.
    """
    try:
        return parse(data)
    except NewerFormatVersion as error:
        if error.known is None:
            raise Malformed(error.what, "its layout is unknown") from None
        known: Value = error.known
        return known


@cache
def _get_kind_member(file_type: type[msgspec.Struct]) -> tuple[str, str]:
    """Return the name and the value of the member that declares a file's kind and version."""
    info = inspect.type_info(file_type)
    assert isinstance(info, inspect.StructType)
    first = info.fields[0]
    assert isinstance(first.type, inspect.LiteralType)
    return first.encode_name, str(first.type.values[0])


def check_file_kind(data: bytes, file_type: type[msgspec.Struct], *, what: str) -> None:
    """Check the kind and version in a JSON file's first member, such as "genesis/5".

    Proof files have two-part kinds, and their parsers check the kind themselves.

    Raises:
        WrongFileKind: The file is of a different kind than `file_type`.
        NewerFormatVersion: The file has a later version number.
        OlderFormatVersion: The file has an earlier one.
    """
    member, kind = _get_kind_member(file_type)
    family, _, known = kind.rpartition("/")
    try:
        declared = msgspec.json.decode(data, type=dict[str, Any]).get(member)
    except DECODE_ERRORS:
        return
    number = re.fullmatch(rf"{family}/([0-9]{{1,9}})", str(declared), re.ASCII)
    other = re.fullmatch(r"([a-z-]{1,40})/[0-9]{1,9}", str(declared), re.ASCII)
    if number is None and other is not None and "/" not in family:
        raise WrongFileKind(what, other[1])
    if number is not None and int(number[1]) > int(known):
        raise NewerFormatVersion(what, f"format {declared}")
    if number is not None and 0 < int(number[1]) < int(known):
        raise OlderFormatVersion(what, declared)


def find_unknown_members(data: bytes, file_type: type[msgspec.Struct]) -> UnknownFields | None:
    """Return what a later version has added to a JSON file, or None if there is nothing."""
    try:
        unknown = UnknownFields(msgspec.json.decode(data), inspect.type_info(file_type))
    except DECODE_ERRORS:
        return None
    return unknown if unknown.descriptions else None


_Validator: TypeAlias = Callable[[Any], str | None]
"""A function that returns the error of the first invalid string in a decoded value, or None."""


def _build_validator(info: inspect.Type) -> _Validator | None:
    """Build a validator that visits only the fields of a format that can contain strings.

    Returns None if there are no such fields. The type is inspected once, when its decoder is
    created.
    """
    match info:
        case inspect.Metadata(extra={"is_data": True}):
            return None
        case inspect.StrType(pattern=pattern):
            return None if _is_plain(pattern) else text_error
        case inspect.StructType():
            parts = [(field.name, _build_validator(field.type)) for field in info.fields]
            return _struct_validator([(name, find) for name, find in parts if find is not None])
        case inspect.VarTupleType():
            return _tuple_validator(_build_validator(info.item_type))
        case inspect.TupleType() if not any(map(_build_validator, info.item_types)):
            return None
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
            structs = [member for member in info.types if isinstance(member, inspect.StructType)]
            if len(structs) == len(info.types):
                return _union_validator(
                    {member.cls: _build_validator(member) for member in structs}
                )
            validators = [find for find in map(_build_validator, info.types) if find is not None]
            if len(validators) == 1 and len(info.types) == 2 and info.includes_none:
                return _optional_validator(validators[0])
            return _find_string_error if validators else None
        case _:
            return _find_string_error


_PLAIN = re.compile(r"\\A(?:[^\W_]|[_\[\]{}),?:*+-]|\((?:\?:|(?!\?))|\\\.)*\\Z", re.ASCII)


def _is_plain(pattern: str | None) -> bool:
    """Return True if every string that matches `pattern` already satisfies the string rules.

    This is recognized only for patterns that are anchored at both ends and consist of ASCII
    letters, digits, non-negated classes of them, and repetitions.
    """
    return pattern is not None and _PLAIN.fullmatch(pattern) is not None


def _prepend_path(step: str, error: str) -> str:
    """Add ".field" or "[index]" to the path that an error starts with."""
    return step + error if error.startswith((".", "[")) else f"{step}: {error}"


def _optional_validator(inner: _Validator) -> _Validator:
    return lambda value: None if value is None else inner(value)


def _union_validator(validators: dict[type, _Validator | None]) -> _Validator | None:
    def find(value: Any) -> str | None:
        inner = validators[type(value)]
        return None if inner is None else inner(value)

    return find if any(validators.values()) else None


def _struct_validator(parts: list[tuple[str, _Validator]]) -> _Validator | None:
    def find(value: Any) -> str | None:
        for name, inner in parts:
            error_message = inner(getattr(value, name))
            if error_message is not None:
                return _prepend_path(f".{name}", error_message)
        return None

    return find if parts else None


def _tuple_validator(inner: _Validator | None) -> _Validator | None:
    if inner is None:
        return None
    validate_item = inner

    def find(value: Any) -> str | None:
        for item in value:
            error_message = validate_item(item)
            if error_message is not None:
                return _prepend_path(f"[{value.index(item)}]", error_message)
        return None

    return find


def _find_string_error(value: object) -> str | None:
    """Return the error of the first invalid string in a value. The format bounds the recursion."""
    if isinstance(value, str):
        return text_error(value)
    if isinstance(value, msgspec.Struct):
        parts: Any = (getattr(value, field) for field in value.__struct_fields__)
    elif isinstance(value, tuple):
        parts = value
    else:
        return None
    for part in parts:
        if type(part) is bytes or type(part) is int:
            continue
        error_message = _find_string_error(part)
        if error_message is not None:
            return error_message
    return None
