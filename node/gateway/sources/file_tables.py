"""The result type and DuckDB setup shared by the readers of all file formats."""

from __future__ import annotations

import os
import weakref
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

import duckdb

from contracts.catalogue import SourceField
from node.gateway.sources.locale_formats import GROUPED, Notation
from node.gateway.sources.subject_fields import EXACT_FLOAT_MAX

FileKind = Literal["csv", "parquet", "json", "xlsx", "xls", "ods"]


class InvalidFile(Exception):
    """A file does not match its settings. The message gives a remedy, but never a row's content."""


class FileHandle:
    """Owns a file descriptor, and closes it when the last read has dropped its reference.

    Attributes:
        path: The name under which DuckDB can open the file until then. It is never a glob.
    """

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.path = f"/dev/fd/{descriptor}"
        weakref.finalize(self, os.close, descriptor)


@dataclass(frozen=True, slots=True)
class ColumnFault:
    """Why a column cannot be read, unless `placeholder` is one of its field's `null_values`."""

    message: str
    placeholder: str | None = None


@dataclass(frozen=True, slots=True)
class FileTable:
    """One version of a file as a DuckDB relation.

    Columns are addressed by index (`c0`, `c1` ...), because DuckDB's names are case-insensitive.

    Attributes:
        names: The column names in the file. They may be empty or repeated.
        types: The DuckDB type of each column, or a key of `UNSUPPORTED_TYPES`.
        relation: The SQL that follows FROM, without parameters. Each row also has a `number`,
            which is its position or line in the file, from 1.
        handle: The only file that `relation` reads.
        has_typed_cells: Whether `n0`, `n1` ... tell which strings stand for a number of the file
            format, to which no declared notation applies.
        text_columns: The indexes of the VARCHAR columns that the file itself marks as text.
        faults: By column index.
    """

    names: tuple[str, ...]
    types: tuple[str, ...]
    relation: str
    handle: FileHandle
    has_typed_cells: bool = False
    text_columns: frozenset[int] = frozenset()
    faults: Mapping[int, Sequence[ColumnFault]] = field(default_factory=dict)

    def expression(self, index: int, field: SourceField, notation: Notation | None) -> str:
        """Return the SQL for a column. Typed numbers are spelled so that `notation` reads them."""
        cell = f"c{index}"
        if self.has_typed_cells and field.is_subject:  # JSON may have 1001.0 or 1.001e3
            number = f"TRY_CAST({cell} AS DOUBLE)"
            is_whole = f"n{index} AND {number} % 1 = 0 AND abs({number}) <= {EXACT_FLOAT_MAX}"
            return f"if({is_whole}, TRY_CAST({number} AS BIGINT)::VARCHAR, {cell})"
        if not self.has_typed_cells or field.type not in ("integer", "decimal"):
            return cell
        if notation == "comma":
            return f"if(n{index}, replace({cell}, '.', ','), {cell})"
        if notation is None:
            return (
                f"if(n{index} AND regexp_full_match({cell}, '{GROUPED}'), {cell} || 'e0', {cell})"
            )
        return cell


DIGITS_MAX = 38
"""Maximum precision of a Parquet decimal. DuckDB would round wider ones."""

UNSUPPORTED_TYPES = {
    "WIDE DECIMAL": f"has more than {DIGITS_MAX} digits; write it as text",
    "INT96": (
        "has times of type INT96, which have no defined time zone; write it as TIMESTAMP_MICROS "
        "(in Spark: spark.sql.parquet.outputTimestampType)"
    ),
    "NESTED": "has objects or arrays; write each of their values in a column of its own",
}
"""The types of columns that cannot be read, each with the reason and the remedy."""


def quote_literal(text: object) -> str:
    """Return a DuckDB string literal, for text that cannot be bound as a parameter."""
    parts = ["'" + part.replace("'", "''") + "'" for part in str(text).split("\0")]
    return parts[0] if len(parts) == 1 else f"({' || chr(0) || '.join(parts)})"


def create_database(
    handle: FileHandle, *, memory_bytes_max: int | None = None
) -> duckdb.DuckDBPyConnection:
    """Create an in-memory database that can read only this file. This takes about 0.1 s.

    Args:
        memory_bytes_max: The limit for all concurrent statements together.
    """
    database = duckdb.connect(
        ":memory:",
        config={
            "autoinstall_known_extensions": "false",
            "autoload_known_extensions": "false",
            "enable_external_file_cache": "false",
            "temp_directory": "",
            "threads": "1",
        },
    )
    if memory_bytes_max is not None:
        database.execute(f"SET memory_limit = '{memory_bytes_max}B'")
    database.execute("SET allowed_paths = [?]", [handle.path])
    database.execute("SET enable_external_access = false")
    database.execute("SET GLOBAL TimeZone = 'UTC'")  # or 9999 could overflow into 10000
    database.execute("SET lock_configuration = true")
    return database
