"""Strict MessagePack and JSON decoders that accept only canonical encodings.

A `Validator` checks the type and bounds of a decoded value and returns the parsed value, or raises
`InvalidProof`. Validators compose like the tables in docs/reference/format-fields.md:

    pair = fields(count=natural, hashes=array(HASH, maximum=63))
    unpack(data, pair)  ->  {"count": 5, "hashes": [b"…", b"…"]}

A validator raises `UnknownData` instead if the value is valid except for a field, member or value
that a later version may have added (part 1 of formats.md).
"""

import base64
import codecs
import json
import re
import unicodedata
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

import msgpack

from .errors import ConcordatError, InvalidProof, NewerVersion

Validator: TypeAlias = Callable[[Any], Any]


File: TypeAlias = str | Path | bytes
"""A file's path, or its content as bytes."""

NATURAL_END = 2**63

COMBINING_MARKS_MAX = 30
"""Maximum run of combining marks. Normalization sorts a run of n marks in O(n²) time."""

DECEPTIVE_CHARACTER = re.compile("[\u202a-\u202e\u2066-\u2069\U000e0000-\U000e007f]")
"""Matches bidirectional embeddings, overrides and isolates, and tag characters."""

READ_BYTES_MAX = 256 * 1024 * 1024
"""Maximum size of a file that is read: the largest proof, saved with CRLF in UTF-16."""

_UNUSUAL_RUN = re.compile("[^\t\n -~]+")
"""Matches characters other than tabs, newlines and printable ASCII, which are always allowed."""


def read_file(file: File) -> bytes:
    """Return a file's exact content. Raises ConcordatError if it cannot be read."""
    try:
        if isinstance(file, bytes):
            return file
        if Path(file).stat().st_size > READ_BYTES_MAX:
            raise ValueError(f"it exceeds the limit of {READ_BYTES_MAX} bytes")
        return Path(file).read_bytes()
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise ConcordatError(
            f"The file {str(file)[:100]!r} cannot be read: {reason}.", code="file-unreadable"
        ) from None


def read_text_file(file: File) -> bytes:
    """Return a text file's content, undoing what mail programs, editors and shells do to it.

    The result is UTF-8 without a byte order mark, with LF line endings and one final LF. Data that
    is neither UTF-8 nor UTF-16 with a byte order mark is returned unchanged.

    Raises:
        ConcordatError: The file cannot be read.
    """
    data = read_file(file)
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError:
        return data
    return text.replace("\r\n", "\n").rstrip("\r\n").encode() + b"\n"


def number(minimum: int, maximum: int) -> Validator:
    """Return a validator for an integer within these inclusive bounds."""

    def check(value: Any) -> int:
        if type(value) is not int or not minimum <= value <= maximum:
            raise InvalidProof(f"a number is outside the range {minimum} to {maximum}")
        return value

    return check


natural = number(0, NATURAL_END - 1)


def boolean(value: Any) -> bool:
    """Validate a boolean."""
    if not isinstance(value, bool):
        raise InvalidProof("a value is not a boolean")
    return value


def any_string(value: Any) -> str:
    """Validate a string that is not signed text, and so may have any characters."""
    if not isinstance(value, str):
        raise InvalidProof("a value is not a string")
    return value


def ignored(value: Any) -> Any:
    """Accept a certified value that this package does not interpret."""
    return value


def octets(minimum: int = 0, maximum: int = NATURAL_END) -> Validator:
    """Return a validator for a byte string whose length is within these inclusive bounds."""

    def check(value: Any) -> bytes:
        if not isinstance(value, bytes) or not minimum <= len(value) <= maximum:
            raise InvalidProof(f"a value is not a byte string of {minimum} to {maximum} bytes")
        return value

    return check


def text(pattern: str = "(?s).*", *, minimum: int = 0, maximum: int = NATURAL_END) -> Validator:
    """Return a validator for a string of `minimum` to `maximum` code points that matches `pattern`.

    The string must also follow the Unicode rules in part 1 of formats.md. The running Python
    version determines which code points are assigned, whereas nodes use Unicode 14.0.
    """
    matches = re.compile(pattern).fullmatch

    def check(value: Any) -> str:
        if not isinstance(value, str) or not minimum <= len(value) <= maximum or not matches(value):
            raise InvalidProof("a string has an invalid length or format")
        if match := DECEPTIVE_CHARACTER.search(value):
            raise InvalidProof(f"a string contains the forbidden character U+{ord(match[0]):04X}")
        for run in _UNUSUAL_RUN.findall(value):
            _check_characters(run)
        if not unicodedata.is_normalized("NFC", value):
            raise InvalidProof("a string is not in Unicode normal form C")
        return value

    return check


def _check_characters(run: str) -> None:
    marks = 0
    for character in run:
        marks = marks + 1 if unicodedata.combining(character) else 0
        if unicodedata.category(character) in ("Cc", "Cn", "Cs") or marks > COMBINING_MARKS_MAX:
            raise InvalidProof("a string contains a forbidden character")


class UnknownData(NewerVersion):
    """A value has something that a later version may have added.

    Attributes:
        known: The parsed value without unknown fields and members, or None if it cannot be parsed.
        has_unknown_value: Whether an enumeration value, version number or tag is unknown.
    """

    def __init__(self, unknown: str, known: Any, *, has_unknown_value: bool) -> None:
        super().__init__(unknown)
        self.known = known
        self.has_unknown_value = has_unknown_value


def ignore_unknown(parse: Callable[..., Any], *arguments: Any) -> Any:
    """Return `parse(*arguments)` without the fields that this version does not know.

    Raises:
        NewerVersion: The rest cannot be parsed either.
    """
    try:
        return parse(*arguments)
    except UnknownData as error:
        if error.known is None:
            raise
        return error.known


def literal(*choices: object) -> Validator:
    """Return a validator for one of these constants."""

    def check(value: Any) -> Any:
        if not any(type(value) is type(choice) and value == choice for choice in choices):
            raise InvalidProof(f"a value is not one of {', '.join(map(str, choices))}")
        return value

    return check


def enumeration(*choices: str) -> Validator:
    """Return a validator for one of these strings, to which a later version may add."""

    def check(value: Any) -> str:
        if any_string(value) not in choices:
            raise UnknownData(f"value {value[:40]!a}", value, has_unknown_value=True)
        return str(value)

    return check


def version(value: Any) -> Any:
    """Validate a format version or cipher suite number. Only 1 is known."""
    if type(value) is int and value > 1:
        raise UnknownData(f"version {value}", value, has_unknown_value=True)
    return literal(1)(value)


def optional(validator: Validator) -> Validator:
    """Return a validator that also accepts None."""
    return lambda value: None if value is None else validator(value)


def array(validator: Validator, *, minimum: int = 0, maximum: int = NATURAL_END) -> Validator:
    """Return a validator for an array of `minimum` to `maximum` valid items."""

    def check(value: Any) -> list[Any]:
        if not isinstance(value, list) or not minimum <= len(value) <= maximum:
            raise InvalidProof("an array is missing or has an invalid length")
        return _validate_parts(((validator, item) for item in value), list)

    return check


@dataclass(frozen=True)
class Later:
    """The validator of a field that a later rules version appended to a format.

    An array omits such a field if it and all fields after it have their defaults, so that older
    values keep their encoding.

    Attributes:
        default: As MessagePack decodes it, such as `[]` for an empty tuple.
    """

    validator: Validator
    default: Any

    def __call__(self, value: Any) -> Any:
        """Validate the field's value."""
        return self.validator(value)


def fields(**validators: Validator) -> Validator:
    """Return a validator that converts an array of these fields to a dictionary.

    The last fields may be `Later`. The dictionary has the defaults of those that the array omits.
    """
    defaults = [each.default for each in validators.values() if isinstance(each, Later)]
    required = len(validators) - len(defaults)
    mismatch = f"an array does not have the {len(validators)} fields {', '.join(validators)}"
    unknown = f"a field after {list(validators)[-1]}"

    def check(value: Any) -> dict[str, Any]:
        if not isinstance(value, list):
            raise InvalidProof(mismatch)
        appended = value[required:]
        if 0 < len(appended) <= len(defaults) and appended[-1] == defaults[len(appended) - 1]:
            raise InvalidProof("an array ends with a default, which is not canonical")
        omitted = defaults[len(appended) :] if len(value) >= required else []
        parts = list(zip(validators.values(), [*value, *omitted], strict=False))
        try:
            if len(value) < required:
                raise InvalidProof(mismatch)
            return _validate_parts(
                parts,
                lambda values: dict(zip(validators, values, strict=True)),
                unknown=unknown if len(value) > len(validators) else "",
            )
        except InvalidProof:
            _check_no_unknown_value(parts)
            raise

    return check


def members(**validators: Validator) -> Validator:
    """Return a validator for a JSON object with exactly these members, in this order."""

    def check(value: Any) -> dict[str, Any]:
        names = list(value) if isinstance(value, dict) else []
        if [name for name in names if name in validators] != list(validators):
            raise InvalidProof(f"an object does not have the members {', '.join(validators)}")
        return _validate_parts(
            ((validator, value[name]) for name, validator in validators.items()),
            lambda values: dict(zip(validators, values, strict=True)),
            unknown=next((f"member {name[:40]!a}" for name in names if name not in validators), ""),
        )

    return check


def _validate_parts[Result](
    parts: Iterable[tuple[Validator, Any]], build: Callable[[list[Any]], Result], unknown: str = ""
) -> Result:
    """Validate all parts of a value, even after an unknown one, because another may be invalid.

    Args:
        unknown: A description of a further part that has no validator, if there is one.
    """
    values, has_unknown_value, is_parsed = [], False, True
    for validator, item in parts:
        try:
            values.append(validator(item))
        except UnknownData as error:
            values.append(error.known)
            unknown = unknown or error.unknown
            has_unknown_value |= error.has_unknown_value
            is_parsed &= error.known is not None
    if unknown:
        known = build(values) if is_parsed else None
        raise UnknownData(unknown, known, has_unknown_value=has_unknown_value)
    return build(values)


def _check_no_unknown_value(parts: Iterable[tuple[Validator, Any]]) -> None:
    """Raise UnknownData for an unknown value, which may change what its neighbours look like."""
    for validator, item in parts:
        try:
            with suppress(InvalidProof):
                validator(item)
        except UnknownData as error:
            if error.has_unknown_value:
                raise UnknownData(error.unknown, None, has_unknown_value=True) from None


def unpack(data: bytes, validator: Validator, *, bytes_max: int = NATURAL_END) -> Any:
    """Decode and validate canonical MessagePack. Raises `InvalidProof`."""
    if len(data) > bytes_max:
        raise InvalidProof(f"{len(data)} bytes exceed the limit of {bytes_max}")
    try:
        value = msgpack.unpackb(data)
        encoded = msgpack.packb(value)
    except ValueError, TypeError, OverflowError, RecursionError, msgpack.UnpackException:
        raise InvalidProof("the data is not valid MessagePack") from None
    if encoded != data:
        raise InvalidProof("the data is not canonical MessagePack")
    return validator(value)


def split_array(data: bytes) -> list[bytes]:
    """Split a MessagePack array into the encoding of each item."""
    unpacker = msgpack.Unpacker()
    unpacker.feed(data)
    items = []
    try:
        for _ in range(unpacker.read_array_header()):
            start = unpacker.tell()
            unpacker.skip()
            items.append(data[start : unpacker.tell()])
    except ValueError, msgpack.UnpackException:
        raise InvalidProof("the data is not a MessagePack array") from None
    if msgpack.Packer().pack_array_header(len(items)) + b"".join(items) != data:
        raise InvalidProof("an array is not canonically encoded")
    return items


def base64_bytes(validator: Validator) -> Validator:
    """Return a validator that decodes canonical base64 and validates the resulting bytes."""

    def check(value: Any) -> Any:
        decoded = from_base64(value)
        if base64.b64encode(decoded).decode() != value:
            raise InvalidProof("a value is not canonical base64")
        return validator(decoded)

    return check


def from_base64(value: Any) -> bytes:
    """Decode base64. The alphabet and padding must be valid, but need not be canonical."""
    try:
        return base64.b64decode(value.encode("ascii"), validate=True)
    except AttributeError, ValueError:
        raise InvalidProof("a value is not base64") from None


JSON_VALUES_MAX = 300_000
"""Maximum number of JSON values in a file. Tiny ones would cost far more than their size."""

GENESIS_FILE_VERSION = 5
"""The format version of genesis files. All other files have version 1."""


class OlderVersion(InvalidProof):
    """A file is from before 0.5.0."""

    def __init__(self, number: int) -> None:
        super().__init__(
            f"it was created by an older version of Concordat (version {number})",
            remedy="Use the client from the release that wrote the ledger.",
        )


def parse_json(data: bytes, *, bytes_max: int) -> Any:
    """Parse JSON, canonical or not, and reject files with another format version."""
    if len(data) > bytes_max:
        raise InvalidProof(f"{len(data)} bytes exceed the limit of {bytes_max}")
    # Every value but the outermost follows one of these. They are rare within strings.
    if sum(map(data.count, b",[{")) > JSON_VALUES_MAX:
        raise InvalidProof(f"the file exceeds the limit of {JSON_VALUES_MAX} JSON values")
    try:
        value = json.loads(data.decode("utf-8"))
    except ValueError, RecursionError:
        raise InvalidProof("the file is not JSON") from None
    name = (value.get("format") or value.get("concordat")) if isinstance(value, dict) else None
    match = re.fullmatch("([a-z/-]+)/([1-9][0-9]{0,8})", name) if isinstance(name, str) else None
    if match is not None:
        number = int(match[2])
        supported = GENESIS_FILE_VERSION if match[1] == "genesis" else 1
        if number > supported:
            raise UnknownData(f"version {number}", None, has_unknown_value=True)
        if number < supported:
            raise OlderVersion(number)
    return value


def parse_canonical_json(data: bytes, validator: Validator, *, bytes_max: int) -> Any:
    """Parse and validate canonical JSON: members in order, indented by one space."""
    value = parse_json(data, bytes_max=bytes_max)
    if not _is_canonical_json(value, data.decode()):
        raise InvalidProof("the file is not canonical JSON")
    return validator(value)


def _is_canonical_json(value: Any, content: str) -> bool:
    """Compare piece by piece, because indenting deeply nested input could exhaust the memory."""
    position = 0
    with suppress(RecursionError):
        for piece in json.JSONEncoder(indent=1, ensure_ascii=False).iterencode(value):
            if not content.startswith(piece, position):
                return False
            position += len(piece)
    return content[position:] == "\n"


def to_json_value(value: Any) -> Any:
    """Convert a value to JSON types, with bytes as hexadecimal strings."""
    match value:
        case bytes():
            return value.hex()
        case list():
            return [to_json_value(item) for item in value]
        case dict():
            return {name: to_json_value(item) for name, item in value.items()}
    return value
