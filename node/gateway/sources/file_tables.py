"""The result type and DuckDB setup shared by the readers of all file formats."""

from __future__ import annotations

import glob
import os
import weakref
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

import duckdb

from contracts.catalogue import SourceField
from node.gateway.sources.locale_formats import GROUPED, Notation
from node.gateway.sources.subject_fields import EXACT_FLOAT_MAX

FileKind = Literal["csv", "parquet", "json", "xlsx", "xls", "ods"]

SPREADSHEET_KINDS = ("xlsx", "xls", "ods")


class InvalidFile(Exception):
    """A file does not match its settings. The message gives a remedy, but never a row's content.

    Attributes:
        fault: The kind of fault, for consumers.
    """

    MALFORMED = "the file is truncated, or is not in the declared format"
    ENCODING = "the file is not in the declared encoding"
    QUOTES = "the file has stray quotation marks, or is truncated"
    CELLS = "the file has a line of another width: it may be truncated, or have another separator"
    LAYOUT = "the file's titles, headings, totals or notes have changed"
    GRID = "the sheet has merged cells, hidden rows, or other content beside its table"
    SHEETS = "the workbook's sheets have changed"

    def __init__(self, message: str, fault: str = MALFORMED) -> None:
        super().__init__(message)
        self.fault = fault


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
    """Why cells cannot be read, unless `placeholder` is one of their field's `null_values`.

    Attributes:
        cell: The string that stands for them in the table, or None if the whole column is affected.
    """

    message: str
    placeholder: str | None = None
    cell: str | None = None


@dataclass(frozen=True, slots=True)
class FileTraits:
    """What a steward saw of a file, and a later edition can contradict.

    Each is a setting of the same name. It is None if it is not recorded, or does not apply.

    Attributes:
        headings: The skipped lines with several cells, if the settings name the columns.
        other_sheets: The workbook's other sheets, if the settings name one.
        final_line_break: Whether a CSV file's last row ends with one.
        keys: Those of a JSON file's rows.
        filled_fields: The fields without an empty cell. They depend on more than the file.
    """

    headings: tuple[tuple[str, ...], ...] | None = None
    other_sheets: tuple[str, ...] | None = None
    final_line_break: bool | None = None
    keys: tuple[str, ...] | None = None
    filled_fields: tuple[str, ...] | None = None

    def list_settings(self, *, without: FileTraits) -> dict[str, Any]:
        """Return the settings that record these traits, unless they are already declared."""
        settings: dict[str, Any] = {}
        if self.headings and without.headings is None:
            settings["headings"] = [list(map(glob.escape, line)) for line in self.headings]
        if self.other_sheets is not None and without.other_sheets is None:
            settings["other_sheets"] = list(self.other_sheets)
        if self.final_line_break and without.final_line_break is None:
            settings["final_line_break"] = True
        if self.keys and without.keys is None:
            settings["keys"] = list(self.keys)
        return settings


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
        has_any_column: Whether the file is a JSON array without rows, and so without keys.
        totals: The first rows that were skipped as totals: their numbers, and their cells by name.
    """

    names: tuple[str, ...]
    types: tuple[str, ...]
    relation: str
    handle: FileHandle
    has_typed_cells: bool = False
    text_columns: frozenset[int] = frozenset()
    faults: Mapping[int, Sequence[ColumnFault]] = field(default_factory=dict)
    traits: FileTraits = FileTraits()
    has_any_column: bool = False
    totals: Sequence[tuple[int, Mapping[str, str]]] = ()
    kind: FileKind = "csv"

    @property
    def is_grid(self) -> bool:
        """Whether it is a CSV file or a sheet, where an empty cell is null."""
        return self.kind not in ("json", "parquet")

    def describe_position(self, number: object) -> str:
        """Describe where the row with this `number` is."""
        if self.kind == "csv":
            return f"line {number} of the file"
        return f"row {number} of the {'sheet' if self.is_grid else 'file'}"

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


INDEX_SCAN_ROWS_MAX = 50_000
"""DuckDB scans a table if its index finds more rows. Its default is too low for 1,000 persons."""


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
            "index_scan_max_count": str(INDEX_SCAN_ROWS_MAX),
            "temp_directory": "",
            "threads": "1",
        },
    )
    if memory_bytes_max is not None:
        database.execute(f"SET memory_limit = '{memory_bytes_max}B'")
    # DuckDB resolves the link on each read, and Linux marks its target once the file is replaced.
    paths = [handle.path, f"{os.path.realpath(handle.path)} (deleted)"]
    database.execute("SET allowed_paths = ?", [paths])
    database.execute("SET enable_external_access = false")
    database.execute("SET GLOBAL TimeZone = 'UTC'")  # or 9999 could overflow into 10000
    database.execute("SET GLOBAL parquet_metadata_cache = true")  # A wide table has much of it.
    database.execute("SET lock_configuration = true")
    return database
