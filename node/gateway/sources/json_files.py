"""Loads the rows of a JSON or JSON Lines file into an in-memory table.

1. A column is a path within a row, such as `address.city`. A missing key is null.
2. Numbers keep their spelling.
3. An array is one value, as JSON text. So is an object that does not divide into columns: a GeoJSON
   geometry, one that is always empty, and one whose key has other values in other rows.
4. A configured column may be any path, such as `address` or `names.0.given`.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import replace
from itertools import filterfalse, repeat
from pathlib import Path
from typing import Any

import cramjam
import msgspec
from msgspec import Raw

from node.gateway.sources import file_limits, locale_formats
from node.gateway.sources.file_limits import COLUMNS_MAX, LimitExceeded, TooDeep
from node.gateway.sources.file_tables import FileTable, FileTraits, InvalidFile, create_database
from node.gateway.sources.json_documents import EXPECTED, JsonCursor, Location, iter_rows, open_json
from node.gateway.sources.memory_tables import TextRow, encode_batches, store_table

DIVIDED_KEYS_MAX = 1_000
"""If nested objects would result in more columns than this, they are not divided."""

_Pairs = list[tuple[str, Any]]

_ISO_DATE = rf"[0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}}{locale_formats.TIME}"
_CONTAINERS = frozenset([dict, list])


class _TooManyKeys(LimitExceeded):
    def __init__(self) -> None:
        super().__init__(f"its rows have more than {COLUMNS_MAX} different keys; delete some")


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
    indivisible: set[str] = set()
    with open_json(path) as cursor:
        is_blank = not cursor.peek()
        try:
            flattener = _Flattener(configured)
            batches = _encode(cursor, location, flattener)
            if indivisible := flattener.find_indivisible():
                del batches
                flattener = _Flattener({*configured, *indivisible})
                batches = _encode(cursor, location, flattener)
        except _TooManyKeys:
            flattener = _Flattener(configured, divides_objects=False)
            batches = None
        batches = batches or _encode(cursor, location, flattener)
    if not (is_blank or flattener.row_count):
        return replace(store_table([""], [0], [], has_typed_cells=True), has_any_column=True)
    # A path into such an object would be null in a row that has an array in its place.
    inside = tuple(f"{name}." for name in indivisible)
    columns = {k: v for k, v in flattener.get_columns().items() if not k.startswith(inside)}
    if not columns:
        raise InvalidFile(f"it has no rows with keys; {EXPECTED}")
    unpacked = (bytes(cramjam.zstd.decompress(batches.popleft())) for _ in range(len(batches)))
    table = store_table(list(columns), columns.values(), unpacked, has_typed_cells=True)
    return replace(
        table, text_columns=_find_text_columns(table), traits=FileTraits(keys=table.names)
    )


def _encode(cursor: JsonCursor, location: Location | None, flattener: _Flattener) -> deque[bytes]:
    """Return all batches, compressed. They must wait until the last row has added its columns."""
    batches: deque[bytes] = deque()
    size_bytes = 0
    with cursor.looking_ahead():
        for batch in encode_batches(flattener.read(cursor, location)):
            batches.append(bytes(cramjam.zstd.compress(batch, level=1)))
            size_bytes += len(batches[-1])
            file_limits.check_table_size(size_bytes)
            flattener.check_size()
    return batches


class _Flattener:
    """Divides rows into cells, and collects their columns in order of appearance.

    Args:
        required: Paths that get a cell even if they lead to an object or into an array.
    """

    def __init__(self, required: Collection[str], *, divides_objects: bool = True) -> None:
        self._required = set(required)
        self._required_parents = {
            path[:end] for path in required for end, letter in enumerate(path) if letter == "."
        }
        self._keys_max = DIVIDED_KEYS_MAX if divides_objects else COLUMNS_MAX
        self.row_count = 0
        self._divides_objects = divides_objects
        self._indexes: dict[str, int] = {}
        self._divided: set[str] = set()
        self._filled: set[str] = set()

    def read(self, cursor: JsonCursor, location: Location | None) -> Iterator[TextRow]:
        """Yield each row with a cell for each column so far. Raises InvalidFile."""
        decoder = json.JSONDecoder(parse_int=Raw, parse_float=Raw, object_pairs_hook=_to_object)
        for number, _ in enumerate(iter_rows(cursor, location), 1):
            self.row_count = number
            try:
                row = cursor.read(decoder, errors="strict")
                if not (type(row) is dict or (location and type(row) is list)):
                    raise InvalidFile(f"row {number} is not an object; {EXPECTED}")
                if isinstance(row, list) or not _CONTAINERS.isdisjoint(map(type, row.values())):
                    if _is_too_deep(row):
                        raise TooDeep(f"row {number}")
                    row = _to_object(self._flatten(row, "", []))
                yield self._to_cells(number, row)
            except UnicodeError:
                problem = f"row {number} is not Unicode; save the file as UTF-8"
                raise InvalidFile(problem, InvalidFile.ENCODING) from None
            except RecursionError:
                raise TooDeep(f"row {number}") from None
            except KeyError:
                raise InvalidFile(f"row {number} repeats a key; rename one of them") from None

    def check_size(self) -> None:
        """Raise LimitExceeded if there are too many rows or cells so far."""
        rows, remedy = self.row_count, file_limits.USE_PARQUET
        file_limits.check_count(rows, file_limits.ROWS_MAX, "rows", remedy)
        cells = rows * len(self._indexes)
        file_limits.check_count(cells, file_limits.JSON_CELLS_MAX, "cells, also empty ones", remedy)

    def find_indivisible(self) -> set[str]:
        """Return the paths of objects that were divided although rule 3 applies to them."""
        always_empty = {
            path
            for path in self._divided
            if not any(map(str.startswith, self._indexes, repeat(f"{path}.")))
        }
        return always_empty | (self._divided & self._filled)

    def get_columns(self) -> dict[str, int]:
        """Return the index of each column's cell. A null in place of an object is no column."""
        return {name: index for name, index in self._indexes.items() if name not in self._divided}

    def _flatten(self, parent: dict[str, Any] | list[Any], prefix: str, pairs: _Pairs) -> _Pairs:
        """Append the paths and values within `parent` to `pairs`, and return those."""
        if max(len(parent), len(pairs), len(self._divided)) > self._keys_max:
            raise _TooManyKeys
        if isinstance(parent, list):
            parent = {str(index): item for index, item in enumerate(parent)}
        for key, value in parent.items():
            name = prefix + key
            if type(value) not in _CONTAINERS:
                pairs.append((name, value))
                continue
            file_limits.check_name(name)
            is_divisible = self._divides_objects and type(value) is dict and not _is_geometry(value)
            if is_divisible and name not in self._required:
                self._divided.add(name)
            else:
                pairs.append((name, msgspec.json.encode(value).decode()))
            if is_divisible or name in self._required_parents:
                self._flatten(value, f"{name}.", pairs)
        return pairs

    def _to_cells(self, number: int, values: dict[str, Any]) -> TextRow:
        if not values.keys() <= self._filled:
            for name in filterfalse(self._filled.__contains__, values):
                if name not in self._indexes:
                    file_limits.check_name(name)
                    self._indexes[name] = len(self._indexes)
                if values[name] is not None:
                    self._filled.add(name)
        if max(len(self._indexes), len(self._divided)) > self._keys_max:
            raise _TooManyKeys
        cells = list(map(values.get, self._indexes))
        is_literal = [False] * len(cells)
        for index, value in enumerate(cells):
            if type(value) is Raw or type(value) is bool:
                cells[index], is_literal[index] = msgspec.json.encode(value).decode(), True
        return TextRow(number, cells, is_literal)


def _to_object(pairs: _Pairs) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) < len(pairs):
        raise KeyError("a key is repeated")
    return members


def _is_too_deep(row: dict[str, Any] | list[Any]) -> bool:
    level = [row]
    for _ in range(file_limits.DEPTH_MAX):
        level = [
            value
            for parent in level
            for value in (parent.values() if isinstance(parent, dict) else parent)
            if type(value) in _CONTAINERS
        ]
        if not level:
            return False
    return True


def _is_geometry(value: dict[str, Any]) -> bool:
    """Return whether an object is a GeoJSON geometry (RFC 7946 §3.1)."""
    kind = str(value.get("type")).removeprefix("Multi")
    if kind == "GeometryCollection":
        return "geometries" in value
    return kind in ("Point", "LineString", "Polygon") and "coordinates" in value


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
