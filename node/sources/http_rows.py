"""Parses the JSON of an HTTP source, and finds the rows and columns in it."""

import json
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any

from node.sources.base import SourceConfigError, find_column, get_codec
from node.sources.pagination import JsonObject

COLUMN_DEPTH_MAX = 20
"""Maximum nesting of the columns that `describe` lists."""


def resolve(value: Any, path: str) -> object:
    """Follow a path such as `names.0.given`. A null on the way gives None. Raises KeyError."""
    if value is None:
        return None
    if isinstance(value, list):
        value = {str(index): item for index, item in enumerate(value)}
    if not isinstance(value, dict):
        raise KeyError(path)
    if path in value:
        return value[path]
    head, _, rest = path.partition(".")
    try:
        child = value[head if head in value else find_column(head, list(value), source="")]
    except SourceConfigError:
        raise KeyError(path) from None
    return resolve(child, rest) if rest else child


def list_paths(row: JsonObject, prefix: str = "") -> Iterator[str]:
    for name, value in row.items():
        if isinstance(value, dict) and prefix.count(".") < COLUMN_DEPTH_MAX:
            yield from list_paths(value, f"{prefix}{name}.")
        else:
            yield prefix + name


def _decode(body: bytes, charset: str | None) -> str:
    """Decode JSON in its declared charset, or else as Unicode (RFC 8259 §8.1).

    Many servers declare Latin-1 by default, so that applies only to text that is not Unicode. Other
    charsets cannot be treated like this: 郑伟 in GBK is also valid UTF-8.
    """
    try:
        codec = get_codec(charset or "utf-8")
    except LookupError:
        codec = "utf-8"
    if codec.startswith("utf") or codec in ("ascii", "cp1252"):
        with suppress(UnicodeDecodeError):
            return body.decode(json.detect_encoding(body))
    return body.decode(codec)


def parse_json(body: bytes, charset: str | None) -> Any:
    """Parse JSON with exact numbers."""

    def build_object(members: list[tuple[str, Any]]) -> JsonObject:
        if len(result := dict(members)) < len(members):
            raise ValueError("an object has a duplicate name")
        return result

    def reject_constant(_: str) -> None:
        raise ValueError("JSON has no NaN and no infinity")

    text = _decode(body, charset)
    return json.loads(
        text, parse_float=Decimal, parse_constant=reject_constant, object_pairs_hook=build_object
    )
