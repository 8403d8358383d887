"""Suggests field types for the columns of a file. Drafts use this; serving does not."""

import re
from collections.abc import Collection, Mapping, Sequence

import duckdb

from contracts.catalogue import FieldType
from node.sources import locale_formats
from node.sources.base import Column
from node.sources.file_filters import INTEGER_TYPES
from node.sources.file_tables import UNSUPPORTED_TYPES, FileTable, quote_literal

INFERENCE_ROWS = 100_000
"""Number of rows from which column types are inferred."""

INFERENCE_BATCH_COLUMNS = 16
"""Number of columns inferred per statement. DuckDB's planning time is quadratic in it."""

_DATE_PATTERN = "|".join(locale_formats.PATTERNS[each] for each in locale_formats.DATES).replace(
    "|[0-9]{8}", ""
)
"""A pattern for dates, excluding plain eight-digit values, which may be identifiers."""

_TYPE_PATTERNS: tuple[tuple[FieldType, str], ...] = (
    ("boolean", "true|false|True|False|TRUE|FALSE"),
    ("integer", "[+-]?(0|[1-9][0-9]{0,17})"),
    ("decimal", r"[+-]?(0|[1-9][0-9]*|[1-9][0-9]{0,2}([.,][0-9]{3})+)([.,][0-9]+)?"),
    ("date", _DATE_PATTERN.replace(locale_formats.TIME, "")),
    ("timestamp", _DATE_PATTERN),
)


_FIELD_TYPES: Mapping[str, FieldType] = {
    r"DECIMAL.*|FLOAT|DOUBLE": "decimal",
    "BOOLEAN": "boolean",
    "DATE": "date",
    "TIMESTAMP.*": "timestamp",
    r"VARCHAR|ENUM.*|UUID|TIME": "text",
}


def describe_columns(
    table: FileTable,
    connection: duckdb.DuckDBPyConnection | None = None,
    null_values: Collection[str] = (),
) -> tuple[Column, ...]:
    """List the columns with their declared types or, given a connection, with inferred ones."""
    types: Sequence[FieldType | None]
    if connection is None:
        types = [_field_type(declared) for declared in table.types]
    else:
        types = _infer_types(table, connection, null_values)
    return tuple(
        Column(name, None if declared in UNSUPPORTED_TYPES else kind, declared)
        for name, kind, declared in zip(table.names, types, table.types, strict=True)
    )


def _infer_types(
    table: FileTable, connection: duckdb.DuckDBPyConnection, null_values: Collection[str]
) -> list[FieldType]:
    """Infer for each column the first type that all its sampled cells match, except for nulls."""
    sample = f"(FROM {table.relation} LIMIT {INFERENCE_ROWS})"
    nulls = ", ".join(map(quote_literal, ("", *null_values)))
    types: list[FieldType] = []
    for first in range(0, len(table.names), INFERENCE_BATCH_COLUMNS):
        indexes = range(first, min(first + INFERENCE_BATCH_COLUMNS, len(table.names)))
        matches = ", ".join(
            f"bool_and(regexp_full_match(trim(c{index}), ?)) "
            f"FILTER (trim(c{index}) NOT IN ({nulls}))"
            for index in indexes
            for _ in _TYPE_PATTERNS
        )
        patterns = [pattern for _ in indexes for _, pattern in _TYPE_PATTERNS]
        results = iter(
            connection.execute(f"FROM {sample} SELECT {matches}", patterns).fetchall()[0]
        )
        for _ in indexes:
            matching = [kind for kind, _ in _TYPE_PATTERNS if next(results)]
            types.append(matching[0] if matching else "text")
    return types


def _field_type(declared: str) -> FieldType | None:
    """Return the field type that a Parquet column maps to without conversion, or None."""
    if INTEGER_TYPES.fullmatch(declared):
        return "integer"
    for pattern, kind in _FIELD_TYPES.items():
        if re.fullmatch(pattern, declared):
            return kind
    return None
