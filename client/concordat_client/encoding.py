"""Decoders of MessagePack and JSON that accept each value in one spelling only.

A *form* checks type and limits of a decoded value, and returns the value that the program uses. It
raises ProofRefused. Forms are combined like the tables of docs/reference/format-fields.md:

    pair = fields(count=natural, hashes=many(HASH, most=63))
    unpack(data, pair)  ->  {"count": 5, "hashes": [b"…", b"…"]}
"""

import base64
import json
import re
import unicodedata
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeAlias

import msgpack

from concordat_client.errors import ConcordatError, ProofRefused

Form: TypeAlias = Callable[[Any], Any]

File: TypeAlias = str | Path | bytes
"""A file that an app gives: its path, or its content as bytes."""

NATURAL_END = 2**63

MARKS_MAX = 30
"""Limit of combining marks in a row: sorting n of them takes time in proportion to n²."""


def content_of(file: File) -> bytes:
    """Return the content of a file. Raises ConcordatError if it cannot be read."""
    if isinstance(file, bytes):
        return file
    try:
        return Path(file).read_bytes()
    except (OSError, ValueError) as error:
        why = getattr(error, "strerror", None) or error
        raise ConcordatError(
            f"The file {str(file)[:100]!r} cannot be read: {why}.", code="file-unreadable"
        ) from None


def number(least: int, most: int) -> Form:
    """Make a form for an integer within these bounds."""

    def check(value: Any) -> int:
        if type(value) is not int or not least <= value <= most:
            raise ProofRefused(f"a number is not within {least} … {most}")
        return value

    return check


natural = number(0, NATURAL_END - 1)


def flag(value: Any) -> bool:
    """Check a boolean."""
    if not isinstance(value, bool):
        raise ProofRefused("a value is neither true nor false")
    return value


def octets(least: int = 0, most: int = NATURAL_END) -> Form:
    """Make a form for `least` to `most` bytes."""

    def check(value: Any) -> bytes:
        if not isinstance(value, bytes) or not least <= len(value) <= most:
            raise ProofRefused(f"a value is not {least} to {most} bytes")
        return value

    return check


def text(pattern: str = "(?s).*", *, least: int = 0, most: int = NATURAL_END) -> Form:
    """Make a form for text of `least` to `most` code points that fits the whole pattern.

    The text also has to follow the rule of part 1. This Python decides which code points are
    assigned, while nodes know only those of Unicode 14.0.
    """
    fits = re.compile(pattern).fullmatch

    def check(value: Any) -> str:
        if not isinstance(value, str) or not least <= len(value) <= most or not fits(value):
            raise ProofRefused("a text has not the form of its place")
        marks = 0
        for each in value:
            marks = marks + 1 if unicodedata.combining(each) else 0
            banned = unicodedata.category(each) in ("Cc", "Cn", "Cs") and each not in "\t\n"
            if banned or marks > MARKS_MAX:
                raise ProofRefused("a text has a character that no text may have there")
        if not unicodedata.is_normalized("NFC", value):
            raise ProofRefused("a text is not normalized")
        return value

    return check


def word(*words: object) -> Form:
    """Make a form for one of these constants."""

    def check(value: Any) -> Any:
        if not any(type(value) is type(each) and value == each for each in words):
            raise ProofRefused(f"a value is none of {', '.join(map(str, words))}")
        return value

    return check


class UnsupportedVersion(ProofRefused):
    """The data has a format version that this client does not know."""

    def __init__(self, why: str) -> None:
        super().__init__(why, remedy="Install a newer version of concordat-client.")


def version(value: Any) -> Any:
    """Check a format's version or its cryptography, which is 1 so far."""
    if type(value) is int and value > 1:
        raise UnsupportedVersion(f"a later version of Concordat made it, with the number {value}")
    return word(1)(value)


def maybe(form: Form) -> Form:
    """Make a form for a value or nil."""
    return lambda value: None if value is None else form(value)


def many(form: Form, *, least: int = 0, most: int = NATURAL_END) -> Form:
    """Make a form for an array of `least` to `most` such values."""

    def check(value: Any) -> list[Any]:
        if not isinstance(value, list) or not least <= len(value) <= most:
            raise ProofRefused("an array is missing or has another length")
        return [form(each) for each in value]

    return check


def fields(**forms: Form) -> Form:
    """Make a form for an array with exactly these fields in this order. It returns a dictionary."""

    def check(value: Any) -> dict[str, Any]:
        for form, each in zip(
            forms.values(), value if isinstance(value, list) else (), strict=False
        ):
            if form is version:  # before all else, which may have changed
                form(each)
        if not isinstance(value, list) or len(value) != len(forms):
            raise ProofRefused(f"an array has not the {len(forms)} fields {', '.join(forms)}")
        return {name: form(each) for (name, form), each in zip(forms.items(), value, strict=True)}

    return check


def members(**forms: Form) -> Form:
    """Make a form for a JSON object with exactly these members in this order."""

    def check(value: Any) -> dict[str, Any]:
        if not isinstance(value, dict) or list(value) != list(forms):
            raise ProofRefused(f"an object has not the members {', '.join(forms)}")
        return {name: form(value[name]) for name, form in forms.items()}

    return check


def unpack(data: bytes, form: Form, *, most: int = NATURAL_END) -> Any:
    """Decode MessagePack of at most `most` bytes. Raises ProofRefused."""
    if len(data) > most:
        raise ProofRefused(f"{len(data)} bytes, at most {most} are allowed")
    try:
        value = msgpack.unpackb(data)
        again = msgpack.packb(value)
    except (ValueError, TypeError, OverflowError, RecursionError, msgpack.UnpackException):
        raise ProofRefused("bytes are no value of the ledger") from None
    if again != data:
        raise ProofRefused("bytes are not the one spelling of their value")
    return form(value)


def parts(data: bytes) -> list[bytes]:
    """Split a MessagePack array of at most 15 fields into the bytes of each field."""
    unpacker = msgpack.Unpacker()
    unpacker.feed(data)
    found = []
    try:
        for _ in range(unpacker.read_array_header()):
            start = unpacker.tell()
            unpacker.skip()
            found.append(data[start : unpacker.tell()])
    except (ValueError, msgpack.UnpackException):
        raise ProofRefused("bytes are no array") from None
    if bytes([0x90 + min(len(found), 15)]) + b"".join(found) != data:
        raise ProofRefused("bytes are not the one spelling of an array")
    return found


def base64_of(form: Form) -> Form:
    """Make a form for bytes in JSON as base64, in their one spelling."""

    def check(value: Any) -> Any:
        decoded = from_base64(value)
        if base64.b64encode(decoded).decode() != value:
            raise ProofRefused("base64 is not in its one spelling")
        return form(decoded)

    return check


def from_base64(value: Any) -> bytes:
    """Decode base64 in any spelling with the right letters and padding."""
    try:
        return base64.b64decode(value.encode("ascii"), validate=True)
    except (AttributeError, ValueError):
        raise ProofRefused("a value is not base64") from None


def read_json(data: bytes, *, most: int) -> Any:
    """Parse JSON of at most `most` bytes, in any spelling. Refuses a file of a later format."""
    if len(data) > most:
        raise ProofRefused(f"{len(data)} bytes, at most {most} are allowed")
    try:
        value = json.loads(data.decode("utf-8"))
    except (ValueError, RecursionError):
        raise ProofRefused("the file is not JSON") from None
    name = (value.get("format") or value.get("concordat")) if isinstance(value, dict) else None
    numbered = re.fullmatch("[a-z/-]+/([1-9][0-9]{0,8})", name) if isinstance(name, str) else None
    if numbered is not None:
        version(int(numbered[1]))
    return value


def read_file(data: bytes, form: Form, *, most: int) -> Any:
    """Parse a JSON file that has one spelling: members in order, indented by one space."""
    value = read_json(data, most=most)
    if json.dumps(value, indent=1, ensure_ascii=False).encode(errors="replace") + b"\n" != data:
        raise ProofRefused("the file is not the one spelling of its content")
    return form(value)


def readable(value: Any) -> Any:
    """Convert a value for people and JSON: bytes become hexadecimal."""
    match value:
        case bytes():
            return value.hex()
        case list():
            return [readable(each) for each in value]
        case dict():
            return {name: readable(each) for name, each in value.items()}
    return value
