"""Loads the rows of a JSON or JSON Lines file into an in-memory table.

1. A column is a path within a row, such as `address.city`. A missing key is null.
2. Numbers keep their spelling.
3. An array is one value, as JSON text. So is an object that does not divide into columns: a GeoJSON
   geometry, one that is always empty, and one whose key has other values in other rows.
4. A configured column may be any path, such as `address` or `names.0.given`.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Raw

from node.gateway.sources import locale_formats
from node.gateway.sources.file_tables import FileTable, FileTraits, InvalidFile, create_database
from node.gateway.sources.json_documents import EXPECTED, Location, find_rows, read_documents
from node.gateway.sources.memory_tables import TextRow, encode_batches, store_table

KEYS_MAX = 1_000
"""Maximum number of columns. If nested objects would exceed it, they are not divided."""

_ISO_DATE = rf"[0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}}{locale_formats.TIME}"


class _TooManyKeys(InvalidFile):
    def __init__(self) -> None:
        super().__init__(f"its rows have more than {KEYS_MAX} different keys; {EXPECTED}")


def load_json(
    path: Path,
    location: Location | None,
    configured: Collection[str],
) -> FileTable:
    """Load a file with every value as a string.

    Args:
        location: The setting `rows`, if it is declared.
        configured: The column names in the setting `columns`.

    Raises:
        InvalidFile: The file is malformed, the rows are elsewhere, a row is not an object or
            repeats a key, or there are no or too many keys.
    """
    documents = read_documents(path)
    rows = find_rows(documents, location)
    if documents and not rows:
        return replace(store_table([""], [0], [], has_typed_cells=True), has_any_column=True)

    def encode(flattener: _Flattener) -> list[bytes]:
        return list(encode_batches(flattener.read(rows, allows_arrays=bool(location))))

    indivisible: set[str] = set()
    try:
        flattener = _Flattener(configured)
        batches = encode(flattener)
        if indivisible := flattener.find_indivisible():
            flattener = _Flattener({*configured, *indivisible})
            batches = encode(flattener)
    except _TooManyKeys:
        flattener = _Flattener(configured, divides_objects=False)
        batches = encode(flattener)
    # A path into such an object would be null in a row that has an array in its place.
    inside = tuple(f"{name}." for name in indivisible)
    columns = {k: v for k, v in flattener.get_columns().items() if not k.startswith(inside)}
    if not columns:
        raise InvalidFile(f"it has no rows with keys; {EXPECTED}")
    table = store_table(list(columns), columns.values(), batches, has_typed_cells=True)
    return replace(
        table, text_columns=_find_text_columns(table), traits=FileTraits(keys=table.names)
    )


class _Flattener:
    """Divides rows into cells, and collects their columns in order of appearance.

    Args:
        required: Paths that get a cell even if they lead to an object or into an array.
    """

    def __init__(self, required: Collection[str], *, divides_objects: bool = True) -> None:
        self._required = set(required)
        self._required_parents = _list_parents(required)
        self._divides_objects = divides_objects
        self._indexes: dict[str, int] = {}
        self._divided: set[str] = set()
        self._filled: set[str] = set()

    def read(self, rows: Sequence[Raw], *, allows_arrays: bool) -> Iterator[TextRow]:
        """Yield each row with a cell for each column so far. Raises InvalidFile."""
        decoder = json.JSONDecoder(parse_int=Raw, parse_float=Raw, object_pairs_hook=_to_object)
        for number, text in enumerate(rows, 1):
            try:
                row = decoder.decode(bytes(text).decode())
                if not (isinstance(row, dict) or (allows_arrays and isinstance(row, list))):
                    raise InvalidFile(f"row {number} is not an object; {EXPECTED}")
                yield self._to_cells(number, _to_object(self._flatten(row, "")))
            except UnicodeError:
                problem = f"row {number} is not Unicode; save the file as UTF-8"
                raise InvalidFile(problem, InvalidFile.ENCODING) from None
            except RecursionError:
                raise InvalidFile(f"row {number} is nested too deeply; simplify it") from None
            except KeyError:
                raise InvalidFile(f"row {number} repeats a key; rename one of them") from None

    def find_indivisible(self) -> set[str]:
        """Return the paths of objects that were divided although rule 3 applies to them."""
        always_empty = self._divided - _list_parents(self._indexes)
        return always_empty | (self._divided & self._filled)

    def get_columns(self) -> dict[str, int]:
        """Return the index of each column's cell. A null in place of an object is no column."""
        return {name: index for name, index in self._indexes.items() if name not in self._divided}

    def _flatten(self, parent: dict[str, Any] | list[Any], prefix: str) -> list[tuple[str, Any]]:
        if isinstance(parent, list):
            parent = {str(index): item for index, item in enumerate(parent)}
        pairs = []
        for key, value in parent.items():
            name = prefix + key
            if type(value) not in (dict, list):
                pairs.append((name, value))
                continue
            is_divisible = self._divides_objects and type(value) is dict and not _is_geometry(value)
            if is_divisible and name not in self._required:
                self._divided.add(name)
            else:
                pairs.append((name, msgspec.json.encode(value).decode()))
            if is_divisible or name in self._required_parents:
                pairs += self._flatten(value, f"{name}.")
        return pairs

    def _to_cells(self, number: int, values: dict[str, Any]) -> TextRow:
        if not values.keys() <= self._filled:
            for name, value in values.items():
                self._indexes.setdefault(name, len(self._indexes))
                if value is not None:
                    self._filled.add(name)
        if max(len(self._indexes), len(self._divided)) > KEYS_MAX:
            raise _TooManyKeys
        ordered = list(map(values.get, self._indexes))
        is_literal = [type(value) in (Raw, bool) for value in ordered]
        cells = [
            msgspec.json.encode(value).decode() if literal else value
            for value, literal in zip(ordered, is_literal, strict=True)
        ]
        return TextRow(number, cells, is_literal)


def _to_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) < len(pairs):
        raise KeyError("a key is repeated")
    return members


def _is_geometry(value: dict[str, Any]) -> bool:
    """Return whether an object is a GeoJSON geometry (RFC 7946 §3.1)."""
    kind = str(value.get("type")).removeprefix("Multi")
    if kind == "GeometryCollection":
        return "geometries" in value
    return kind in ("Point", "LineString", "Polygon") and "coordinates" in value


def _list_parents(paths: Iterable[str]) -> set[str]:
    return {path[:end] for path in paths for end, letter in enumerate(path) if letter == "."}


def _find_text_columns(table: FileTable) -> frozenset[int]:
    """Return the columns with a string that is not a date. JSON has no other way to write one."""
    tests = ", ".join(
        f"bool_or(NOT n{index} AND NOT regexp_full_match(c{index}, $1))"
        for index in range(len(table.names))
    )
    with create_database(table.handle) as database:
        [results] = database.execute(
            f"FROM {table.relation} SELECT {tests}", [_ISO_DATE]
        ).fetchall()
    return frozenset(index for index, is_text in enumerate(results) if is_text)
