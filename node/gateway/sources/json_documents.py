"""Locates the rows of a JSON file without parsing them.

A parsed document takes many times the memory of its text. Here each value is a `msgspec.Raw`, which
is a validated slice of that text.
"""

import json
import re
from collections.abc import Sequence
from pathlib import Path

import msgspec
from jsonpath import JSONPath, JSONPathEnvironment, JSONPathError
from jsonpath.selectors import IndexSelector, NameSelector
from msgspec import Raw

from node.gateway.sources.file_tables import InvalidFile

Location = tuple[str | int, ...]
"""The member names and array indexes that lead to a value."""

EXPECTED = "expected an array of objects, an object that contains one, or one object per line"


class _Name:
    """A member's name. It equals no other, so that a dictionary keeps repeated names."""

    def __init__(self, text: str) -> None:
        self.text = text


def parse_location(rows: str) -> Location:
    """Parse the setting `rows`, a singular JSONPath (RFC 9535 §2.3.5.1). Raises ValueError."""
    try:
        path = JSONPathEnvironment(strict=True).compile(rows)
    except JSONPathError:
        path = None
    if not isinstance(path, JSONPath) or not path.singular_query():
        raise ValueError(f"rows = {rows!r} is not a JSONPath to one value, such as $.data.items")
    steps: list[str | int] = []
    for segment in path.segments:
        [selector] = segment.selectors
        assert isinstance(selector, NameSelector | IndexSelector)
        steps.append(selector.name if isinstance(selector, NameSelector) else selector.index)
    return tuple(steps)


def read_documents(path: Path) -> list[Raw]:
    """Return the top-level values of a file in UTF-8, UTF-16 or UTF-32. Raises InvalidFile."""
    content = path.read_bytes()
    try:
        if (encoding := json.detect_encoding(content)) != "utf-8":
            content = content.decode(encoding).encode()
        return msgspec.json.Decoder(Raw).decode_lines(content)
    except (ValueError, RecursionError) as error:
        offset = re.search(r"\((byte [0-9]+)\)", str(error))
        problem = f"malformed at {offset[1]}" if offset else "truncated or malformed"
        raise InvalidFile(f"it is {problem}; {EXPECTED}") from None


def is_object(value: Raw) -> bool:
    """Return whether a value is a JSON object."""
    return memoryview(value)[0] == ord("{")


def is_array(value: Raw) -> bool:
    """Return whether a value is a JSON array."""
    return memoryview(value)[0] == ord("[")


def get_items(value: Raw) -> list[Raw]:
    """Return the items of an array. Other values have none."""
    return msgspec.json.decode(value, type=list[Raw]) if is_array(value) else []


def get_members(value: Raw) -> dict[str, Raw]:
    """Return the members of an object. Other values have none. Raises InvalidFile."""
    if not is_object(value):
        return {}
    pairs = msgspec.json.decode(value, type=dict[_Name, Raw], dec_hook=lambda _, key: _Name(key))
    members = {name.text: member for name, member in pairs.items()}
    if len(members) < len(pairs):
        raise InvalidFile("an object repeats a key; give each value a key of its own")
    return members


def may_be_wrapper(documents: Sequence[Raw]) -> bool:
    """Return whether a file is a single object with nested values, which may be its rows."""
    members = get_members(documents[0]) if len(documents) == 1 else {}
    return any(is_array(value) or is_object(value) for value in members.values())


def find_rows(documents: list[Raw], location: Location | None) -> list[Raw]:
    """Return the rows at a location, or at the top level if none is declared.

    If the file has several documents, such as the pages of an API, each must have the location.

    Raises:
        InvalidFile: The location has no array, or the file needs a location.
    """
    if location is None and may_be_wrapper(documents):
        raise InvalidFile(
            'it is a single object; set rows to the array in it, such as rows = "$.features", '
            'or to "$" if the object is the only row'
        )
    if not location:
        is_one_array = len(documents) == 1 and is_array(documents[0])
        return get_items(documents[0]) if is_one_array else documents
    return [row for document in documents for row in _get_array(document, location)]


def _get_array(value: Raw, location: Location) -> list[Raw]:
    try:
        for step in location:
            value = get_members(value)[step] if isinstance(step, str) else get_items(value)[step]
    except LookupError:
        raise InvalidFile("it has nothing at the path in the setting rows; correct it") from None
    if not is_array(value):
        raise InvalidFile("it has no array at the path in the setting rows; correct it")
    return get_items(value)
