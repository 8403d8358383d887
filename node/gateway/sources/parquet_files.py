"""Opens a Parquet file as a table."""

from __future__ import annotations

import os
import re

import duckdb

from contracts.catalogue import FieldType
from node.gateway.sources import file_limits
from node.gateway.sources.file_filters import INTEGER_TYPES
from node.gateway.sources.file_tables import DIGITS_MAX, FileHandle, FileTable, quote_literal
from node.gateway.sources.parquet_footers import check_footer

MEMORY_BASE_BYTES, MEMORY_PER_FILE_BYTE = 128 * 1024 * 1024, 100
"""The memory that reading any file may take, and what each byte of the file adds to that."""

MEMORY_BYTES_MAX = 2 * 1024 * 1024 * 1024
"""Upper limit on the memory for reading any file."""

PRINTED_TYPES = r'ENUM.*|UUID|JSON|TIME(_NS| WITH TIME ZONE)?|"NULL"'
"""A pattern for the types that are served as text, as DuckDB prints them."""

_FIELD_TYPES: dict[str, FieldType] = {
    INTEGER_TYPES.pattern: "integer",
    r"DECIMAL.*|FLOAT|DOUBLE": "decimal",
    "BOOLEAN": "boolean",
    "DATE": "date",
    "TIMESTAMP.*": "timestamp",
    f"VARCHAR|{PRINTED_TYPES}": "text",
}


def get_field_type(declared: str) -> FieldType | None:
    """Return the field type that a DuckDB type maps to without conversion, or None."""
    kinds = (kind for pattern, kind in _FIELD_TYPES.items() if re.fullmatch(pattern, declared))
    return next(kinds, None)


def compute_memory_limit(handle: FileHandle) -> int:
    """Return DuckDB's limit in bytes for a file, of which a few kB can unpack to gigabytes."""
    file_bytes = os.fstat(handle.descriptor).st_size
    return min(MEMORY_BASE_BYTES + MEMORY_PER_FILE_BYTE * file_bytes, MEMORY_BYTES_MAX)


def open_parquet(connection: duckdb.DuckDBPyConnection, handle: FileHandle) -> FileTable:
    """Open a Parquet file with its original column names, which DuckDB would deduplicate."""
    check_footer(handle)
    [(rows_count,)] = connection.execute(
        "SELECT num_rows FROM parquet_file_metadata(?)", [handle.path]
    ).fetchall()
    file_limits.check_count(rows_count, file_limits.PARQUET_ROWS_MAX, "rows", "divide it")
    schema = connection.execute(
        "SELECT name, num_children, precision, type FROM parquet_schema(?)", [handle.path]
    ).fetchall()
    file_limits.check_names([name for name, children, _, _ in schema[1:] if not children])
    names: list[str] = []
    unsupported = {}
    index = 1
    while index < len(schema):
        name, _, precision, physical_type = schema[index]
        if (precision or 0) > DIGITS_MAX:
            unsupported[len(names)] = "WIDE DECIMAL"
        elif physical_type == "INT96":
            unsupported[len(names)] = "INT96"
        names.append(name)
        nodes_to_skip = 1
        while nodes_to_skip:  # skip the children of a nested column
            _, child_count, _, _ = schema[index]
            nodes_to_skip += (child_count or 0) - 1
            index += 1
    arguments = f"{quote_literal(handle.path)}, hive_partitioning = false"
    rows = f"read_parquet({arguments}, file_row_number = true)"
    if "file_row_number" in map(str.casefold, names):  # the name is taken: use a slower method
        rows = f"(FROM read_parquet({arguments}) SELECT *, row_number() OVER () - 1)"
    types = connection.execute(f"DESCRIBE FROM {rows}").fetchall()
    for index, (_, declared, *_) in enumerate(types):
        if declared.endswith("]") or declared.startswith(("STRUCT", "MAP")):
            unsupported[index] = "NESTED"
    columns = ", ".join(f"c{index}" for index in range(len(names)))
    return FileTable(
        tuple(names),
        tuple(unsupported.get(index, row[1]) for index, row in enumerate(types[:-1])),
        f"(FROM {rows} AS t({columns}, number) SELECT {columns}, number + 1 AS number)",
        handle,
    )
