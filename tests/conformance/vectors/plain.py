"""Plain values: the decoded content of a format, without field names.

Arrays are tuples; bytes, strings, integers and nil map to their Python types. In JSON, arrays are
lists and bytes are `{"bytes": hex}`, which distinguishes them from strings.
"""

from typing import Any, TypeAlias

import msgspec

from ledger.codec import encode

Plain: TypeAlias = Any
"""None, int, str, bytes, or a tuple of those."""

Vector: TypeAlias = dict[str, Any]
"""One vector: name, format, description, hex and format-specific fields."""


class Verbatim(bytes):
    """Bytes that `encode_plain` copies unchanged, used to build non-canonical encodings."""


def to_plain(value: Any) -> Plain:
    """Convert a format or field value to a plain value. A format's tag comes first."""
    if isinstance(value, msgspec.Raw | msgspec.Struct):
        return to_plain(msgspec.msgpack.decode(encode(value)))
    if isinstance(value, tuple | list):
        return tuple(to_plain(part) for part in value)
    return value


def to_json(value: Plain) -> Any:
    """Convert a plain value to its JSON representation."""
    if isinstance(value, bytes):
        return {"bytes": value.hex()}
    if isinstance(value, tuple):
        return [to_json(part) for part in value]
    return value


def from_json(value: Any) -> Plain:
    """Convert the output of `to_json` back to a plain value."""
    if isinstance(value, dict):
        return bytes.fromhex(value["bytes"])
    if isinstance(value, list):
        return tuple(from_json(part) for part in value)
    return value


def encode_plain(value: Plain) -> bytes:
    """Encode a plain value as MessagePack, copying each `Verbatim` unchanged."""
    if isinstance(value, Verbatim):
        return bytes(value)
    if isinstance(value, tuple):
        return array_header(len(value)) + b"".join(map(encode_plain, value))
    return encode(value)


def array_header(length: int) -> bytes:
    """Return the canonical header of an array with `length` elements."""
    return encode((None,) * length)[: -length or None]


def replace_first(value: Plain, kind: type, transform: Any) -> Plain:
    """Apply `transform` to the first part of type `kind`; return None if there is none."""
    if type(value) is kind:
        return transform(value)
    if isinstance(value, tuple):
        for index, part in enumerate(value):
            changed = None if part is None else replace_first(part, kind, transform)
            if changed is not None:
                return (*value[:index], changed, *value[index + 1 :])
    return None


def vector(name: str, format_name: str, description: str, data: bytes, **fields: Any) -> Vector:
    """Build a vector. Fields of type bytes are written as hex."""
    result: Vector = {"name": name, "format": format_name, "description": description}
    for key, value in fields.items():
        result[key] = value.hex() if isinstance(value, bytes) else value
    result["hex"] = data.hex()
    return result


def packed(name: str, format_name: str, description: str, value: Any, **fields: Any) -> Vector:
    """Build a vector for a MessagePack format, including its plain value."""
    plain = to_json(to_plain(value))
    return vector(name, format_name, description, encode(value), value=plain, **fields)
