"""Opens a JSON file as a table: an array of objects, or one object per line (JSON Lines).

The keys of all objects are the columns. A missing key is null.
"""

from __future__ import annotations

import codecs
from pathlib import Path

import duckdb

from node.sources.file_tables import FileTable, InvalidFile, quote_literal

KEYS_MAX = 1_000
"""Maximum number of different keys in a file."""

EXPECTED = "expected an array of objects or one object per line, in UTF-8 without byte order mark"

_UP_TO_NUMBER = r'((?:"(?:[^"\\]|\\.)*"|[^"0-9-])*)([0-9-][\w.+-]*)'
"""Captures valid JSON up to the next number outside a string, and that number."""


def open_json(connection: duckdb.DuckDBPyConnection, path: Path) -> FileTable:
    """Scan the whole file for its keys, and open it with every value as a string.

    Raises:
        InvalidFile: A row is not an object or repeats a key, or there are no or too many keys.
    """
    with path.open("rb") as file:
        start = file.read(64 * 1024).lstrip()
    if start.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise InvalidFile(EXPECTED)
    form = "array" if start.startswith(b"[") else "newline_delimited"
    objects = (
        f"(FROM read_json_objects({quote_literal(path)}, format = '{form}', "
        "hive_partitioning = false) SELECT json, row_number() OVER () AS number)"
    )
    is_nested_by_key = _scan_keys(connection, objects)
    pointers = ", ".join(
        quote_literal("/" + key.replace("~", "~0").replace("/", "~1")) for key in is_nested_by_key
    )
    # DuckDB would parse numbers as floats, so they are put into quotation marks first. The final 0
    # ensures that each match starts where the previous one ended, never inside a string.
    quoted = f"""regexp_replace('[' || json || ',0]', '{_UP_TO_NUMBER}', '\\1"\\2"', 'g')"""
    cells = (
        f"(FROM {objects} SELECT number, json_type(json, [{pointers}]) AS types, "
        f"json_extract_string(json_extract({quoted}, '/0'), [{pointers}]) AS cells)"
    )
    columns = ", ".join(
        f"cells[{index + 1}] AS c{index}, types[{index + 1}] <> 'VARCHAR' AS n{index}"
        for index in range(len(is_nested_by_key))
    )
    return FileTable(
        tuple(is_nested_by_key),
        tuple("NESTED" if is_nested else "VARCHAR" for is_nested in is_nested_by_key.values()),
        f"(FROM {cells} SELECT {columns}, number)",
        path,
        has_typed_cells=True,
    )


def _scan_keys(connection: duckdb.DuckDBPyConnection, objects: str) -> dict[str, bool]:
    """Return the keys in order of appearance, and whether each has an object or array anywhere."""
    [(invalid_row,)] = connection.execute(
        f"SELECT min(number) FROM {objects} WHERE json_type(json) IS DISTINCT FROM 'OBJECT' "  # noqa: S608 - the path is quoted
        "OR list_unique(json_keys(json)) < len(json_keys(json))"
    ).fetchall()
    if invalid_row is not None:
        raise InvalidFile(f"row {invalid_row} is not an object, or it repeats a key; {EXPECTED}")
    members = (
        f"FROM {objects} SELECT number, unnest(json_keys(json)) AS key, "
        "unnest(json_type(json, '$.*')) AS kind, unnest(range(len(json_keys(json)))) AS slot"
    )
    keys = connection.execute(
        f"FROM ({members}) SELECT key, bool_or(kind IN ('OBJECT', 'ARRAY')) GROUP BY key "
        f"ORDER BY min((number, slot)) LIMIT {KEYS_MAX + 1}"
    ).fetchall()
    if not 1 <= len(keys) <= KEYS_MAX:
        raise InvalidFile(f"its rows must have 1 to {KEYS_MAX} different keys; {EXPECTED}")
    return dict(keys)
