"""Finds the arrays of a JSON file that may be its rows."""

import json
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from node.gateway.sources.file_tables import InvalidFile
from node.gateway.sources.json_documents import JsonCursor, open_json

CHOICES_MAX = 20
DEPTH_MAX = 10

_METADATA = (".links", ".fields", ".columns", ".errors")
_JSON_LINES_SUFFIXES = (".jsonl", ".ndjson", ".geojsonl")


class _Candidate(NamedTuple):
    path: str
    length: int
    has_objects: bool


@dataclass
class _Outline:
    """The outermost arrays within a value, and what an object has as its own members."""

    found: list[_Candidate] = field(default_factory=list)
    is_wrapper: bool = False
    kind: object = None


def find_row_paths(path: Path) -> dict[str, str]:
    """Return the possible values of the setting `rows`, each with an illustration.

    Returns:
        Nothing if the file needs no such setting, and several values if a person must choose.

    Raises:
        InvalidFile: The file is malformed, or it is an object without an array of rows.
    """
    with open_json(path) as cursor:
        if not cursor.peek() or _is_long_array(cursor):
            return {}
        outline = _read_outline(cursor, "$", DEPTH_MAX)
        if cursor.peek():
            return {}
    found = outline.found
    choices = {each.path: f"{each.length} rows" for each in found if each.path != "$"}
    if not outline.is_wrapper:
        return choices
    if outline.kind == "FeatureCollection":  # RFC 7946 §3.3
        return {"$.features": "the features"}
    one_row = {"$": "the whole object is one row"}
    if outline.kind == "Feature":
        return one_row
    if path.suffix.lower() in _JSON_LINES_SUFFIXES:
        return choices | one_row
    if not found:
        raise InvalidFile(
            "it is an object without an array of rows; write the rows as an array of objects, "
            "or add --rows '$' if the object is the only row"
        )
    has_rows = any(each.has_objects and not each.path.endswith(_METADATA) for each in found)
    return choices if has_rows or len(choices) > 1 else choices | one_row


def _is_long_array(cursor: JsonCursor) -> bool:
    """Return whether the next value is an array of more than two items, without reading on."""
    with cursor.looking_ahead():
        for index in cursor.iter_items() if cursor.peek() == "[" else ():
            if index == 2:
                return True
            cursor.skip()
    return False


def _read_outline(cursor: JsonCursor, path: str, depth: int) -> _Outline:
    """Read the next value, and find the outermost arrays of objects, and those of arrays.

    The latter count because the objects beside them often only describe their columns.
    """
    outline = _Outline()
    if cursor.peek() == "[" and depth >= 0:
        outline.found = _read_array(cursor, path, depth)
    elif cursor.peek() == "{" and depth > 0:
        for name in cursor.iter_members():
            outline.is_wrapper |= cursor.peek() in ("[", "{")
            if name == "type" and cursor.peek() == '"':
                outline.kind = cursor.read()
                continue
            is_plain = name.isascii() and name.isidentifier()
            step = f".{name}" if is_plain else f"[{json.dumps(name, ensure_ascii=False)}]"
            outline.found += _read_outline(cursor, path + step, depth - 1).found
            del outline.found[CHOICES_MAX:]
    else:
        cursor.skip()
    return outline


def _read_array(cursor: JsonCursor, path: str, depth: int) -> list[_Candidate]:
    starts: Counter[str] = Counter()
    inner: list[_Candidate] = []
    for index in cursor.iter_items():
        start = cursor.peek()
        if index == 1 and starts["{"] and start == "[":  # [metadata, rows]
            inner = _read_outline(cursor, f"{path}[1]", depth - 1).found
        else:
            cursor.skip()
        starts[start] += 1
    if bool(starts["{"]) != bool(starts["["]):
        return [_Candidate(path, starts.total(), has_objects=bool(starts["{"]))]
    return inner if starts.total() == 2 else []
