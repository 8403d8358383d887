"""Finds the arrays of a JSON file that may be its rows."""

import json
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from msgspec import Raw

from node.gateway.sources.file_tables import InvalidFile
from node.gateway.sources.json_documents import (
    get_items,
    get_members,
    is_array,
    is_object,
    may_be_wrapper,
    read_documents,
)

CHOICES_MAX = 20
DEPTH_MAX = 10

_METADATA = (".links", ".fields", ".columns", ".errors")
_JSON_LINES_SUFFIXES = (".jsonl", ".ndjson", ".geojsonl")


class _Candidate(NamedTuple):
    path: str
    length: int
    has_objects: bool


def find_row_paths(path: Path) -> dict[str, str]:
    """Return the possible values of the setting `rows`, each with an illustration.

    Returns:
        Nothing if the file needs no such setting, and several values if a person must choose.

    Raises:
        InvalidFile: The file is malformed, or it is an object without an array of rows.
    """
    documents = read_documents(path)
    if len(documents) != 1:
        return {}
    [document] = documents
    found = list(islice(_find_arrays(document, "$", DEPTH_MAX), CHOICES_MAX))
    choices = {each.path: f"{each.length} rows" for each in found if each.path != "$"}
    if not may_be_wrapper(documents):
        return choices
    kind = get_members(document).get("type")
    if kind == Raw(b'"FeatureCollection"'):  # RFC 7946 §3.3
        return {"$.features": "the features"}
    one_row = {"$": "the whole object is one row"}
    if kind == Raw(b'"Feature"'):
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


def _find_arrays(value: Raw, path: str, depth: int) -> Iterator[_Candidate]:
    """Yield the outermost arrays of objects, and those of arrays.

    The latter count because the objects beside them often only describe their columns.
    """
    items = get_items(value)
    has_objects, has_arrays = any(map(is_object, items)), any(map(is_array, items))
    if has_objects != has_arrays:
        yield _Candidate(path, len(items), has_objects)
    elif depth:
        for name, member in get_members(value).items():
            is_plain = name.isascii() and name.isidentifier()
            step = f".{name}" if is_plain else f"[{json.dumps(name, ensure_ascii=False)}]"
            yield from _find_arrays(member, path + step, depth - 1)
        if len(items) == 2 and is_object(items[0]):  # [metadata, rows]
            yield from _find_arrays(items[1], f"{path}[1]", depth - 1)
