"""A source backed by a CSV, Parquet or JSON file or a spreadsheet.

Parquet is read in place. Any other format is parsed and checked as a whole, once per version of the
file, and kept in memory. Conditions are pushed down to DuckDB, with extensions and other file
access disabled, and `convert_and_filter` evaluates them again. Rows are returned in file order.
Errors give the location of a problem, but never the file's content.

A read fails if the file changes during it. A partially written file cannot always be detected, so
writers must replace the file atomically by renaming.
"""

from __future__ import annotations

import difflib
import os
import re
import stat
import threading
import time
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal
from weakref import WeakValueDictionary

import duckdb

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources import csv_files
from node.gateway.sources.base import (
    NO_NOTATIONS,
    PROBE_TIMEOUT_S,
    SCAN_TIMEOUT_S,
    Column,
    ColumnNotFound,
    ColumnScan,
    FieldMismatch,
    Notations,
    Row,
    Source,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
    convert_and_filter,
    fetch_pages,
    find_column,
    get_codec,
    required_fields,
)
from node.gateway.sources.casts import build_cast, build_match, can_cast, widen_float
from node.gateway.sources.coercion import LEADING_ZERO_PATTERN
from node.gateway.sources.digests import LocalFile
from node.gateway.sources.file_filters import NUMBER_TYPES, Clause, push_down
from node.gateway.sources.file_tables import (
    UNSUPPORTED_TYPES,
    FileHandle,
    FileKind,
    FileTable,
    InvalidFile,
    create_database,
    quote_literal,
)
from node.gateway.sources.json_documents import parse_location
from node.gateway.sources.json_files import load_json
from node.gateway.sources.layouts import Layout
from node.gateway.sources.parquet_files import compute_memory_limit, get_field_type, open_parquet
from node.gateway.sources.snapshots import FileSnapshot, SnapshotColumn
from node.gateway.sources.spreadsheets import load_sheet
from node.gateway.sources.subject_fields import UNSUITABLE_TYPE, check_numeric_lookups

DESCRIBE_TIMEOUT_S = 60.0

SPREADSHEET_KINDS = ("xlsx", "xls", "ods")


@dataclass(frozen=True)
class _OpenFile:
    version: object
    table: FileTable
    database: duckdb.DuckDBPyConnection


_OPEN_FILES: WeakValueDictionary[object, _OpenFile] = WeakValueDictionary()
"""The files that any source has open, so that reloading the configuration parses none again."""


class FileSource(Source):
    """A file, which may be replaced at any time.

    Args:
        columns: Column names by field name, where they differ.
        delimiter: Of a CSV file, like `encoding`.
        header_lines: See `Layout`, also for the arguments up to `totals`.
        sheet: The name of a workbook's sheet. It is required if there are several.
        rows: The JSONPath to the rows of a JSON file, if they are not at its top level.

    Raises:
        LookupError: The encoding is unknown.
        ValueError: `rows` is not a path to one value.
    """

    def __init__(
        self,
        name: str,
        *,
        path: Path,
        file_format: FileKind,
        columns: Mapping[str, str] | None = None,
        delimiter: str = ",",
        encoding: str = "utf-8",
        header_lines: int = 0,
        footer_lines: int = 0,
        column_names: tuple[str, ...] | None = None,
        skipped_labels: tuple[str, ...] = (),
        totals: Literal["keep", "skip"] | None = None,
        sheet: str | None = None,
        rows: str | None = None,
        notations: Notations = NO_NOTATIONS,
    ) -> None:
        self.name = name
        self._path = path
        self.local_file = LocalFile(path)
        self._kind = file_format
        self._columns = dict(columns or {})
        self._delimiter = delimiter
        self._encoding = get_codec(encoding)
        self._layout = Layout(header_lines, footer_lines, column_names, skipped_labels, totals)
        self._sheet = sheet
        self._rows = None if rows is None else parse_location(rows)
        self.notations = replace(notations, may_be_rounded=file_format not in ("parquet", "json"))
        self._lock = threading.Lock()
        self._cached: _OpenFile | None = None
        self._failure: tuple[object, str] | None = None

    def check_query(self, query: Query, *, timeout_s: float) -> None:
        """Load the file, so that a missing or invalid one uses up no grant."""
        with self._open(DESCRIBE_TIMEOUT_S) as file:
            check_numeric_lookups(query, lambda field: self._is_numeric(file, field, timeout_s))

    def stream(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Generator[Row, None, None]:
        """Yield the matching rows in file order."""
        with self._open(timeout_s) as file, _connect(file, timeout_s) as connection:
            deadline_s = time.monotonic() + timeout_s
            required = required_fields(fields, query)
            columns = self._find_fields(file.table, required)
            selected = [_select_losslessly(field, columns[field.name]) for field in required]
            clauses = [
                self._push_down(condition, columns[condition.field.name])
                for condition in query.conditions
            ]
            pushed = [clause for clause in clauses if clause is not None]
            where = " AND ".join(f"({clause.sql})" for clause in pushed) or "true"
            values = [value for clause in pushed for value in clause.parameters]
            outputs = ", ".join([*selected, "number"])
            statement = f"FROM {file.table.relation} SELECT {outputs} WHERE {where}"
            if all(each and each.is_exact and not self.notations.null_values for each in clauses):
                statement += " LIMIT ?"
                values.append(min(query.limit or rows_max + 1, rows_max + 1))
            yield from convert_and_filter(
                fields,
                self._iter_rows(connection.execute(statement, values), file.version),
                query=query,
                deadline_s=deadline_s,
                notations=self.notations,
                position=lambda row: self._describe_position(row[-1]),
            )

    @contextmanager
    def open_snapshot(
        self, *, fields: Sequence[SourceField], query: Query, timeout_s: float
    ) -> Iterator[FileSnapshot]:
        """Provide the file as a DuckDB relation, with its encoding and layout applied.

        Only Parquet has columns other than strings. Leaving the context raises SourceUnavailable if
        the file has changed.
        """
        with self._open(timeout_s) as file:
            columns = self._find_fields(file.table, required_fields(fields, query))
            yield FileSnapshot(
                path=file.table.handle.path,
                relation=file.table.relation,
                columns=columns,
                may_be_rounded=self.notations.may_be_rounded,
            )
            self._check_unchanged(file.version)

    def describe(self) -> tuple[Column, ...]:
        """List the columns. Parquet declares their types, and JSON tells text from numbers."""
        with self._open(DESCRIBE_TIMEOUT_S) as file:
            columns = []
            for index, name in enumerate(file.table.names):
                native = file.table.types[index]
                is_typed = self._kind == "parquet" or index in file.table.text_columns
                columns.append(Column(name, get_field_type(native) if is_typed else None, native))
            return tuple(columns)

    def query_column(self, field: str, select: str, **parameters: object) -> list[tuple[Any, ...]]:
        """Run a query over one field's cells, without converting them. Drafts use this.

        Args:
            select: Reads the table `cells`. Its columns are `value` (a string), `is_typed` (see
                `FileTable.has_typed_cells`) and `number`.

        Raises:
            SourceDataError, SourceUnavailable: The column cannot be read.
        """
        with self._open(DESCRIBE_TIMEOUT_S) as file, _connect(file, DESCRIBE_TIMEOUT_S) as cursor:
            index = self._find_column(file.table, self._columns.get(field, field))
            is_typed = f"n{index}" if file.table.has_typed_cells else "false"
            columns = f"c{index}::VARCHAR AS value, {is_typed} AS is_typed, number"
            cells = f"FROM {file.table.relation} SELECT {columns}"
            return cursor.execute(f"WITH cells AS ({cells}) {select}", parameters).fetchall()

    @contextmanager
    def scan_column(
        self, field: SourceField, shapes: Sequence[str] = (), *, limit: int | None = None
    ) -> Iterator[ColumnScan]:
        """See `Source.scan_column`."""
        with self._open(SCAN_TIMEOUT_S) as file, _connect(file, SCAN_TIMEOUT_S) as connection:
            cell = _select_losslessly(field, self._find_fields(file.table, [field])[field.name])
            has_shape, skipped = "false", 0
            if shapes:
                has_shape = f"regexp_full_match({cell}::VARCHAR, {quote_literal('|'.join(shapes))})"
                count = f"FROM {file.table.relation} SELECT count(*) WHERE {has_shape}"
                [(skipped,)] = connection.execute(count).fetchall()
            where = f"{cell} IS NOT NULL AND NOT {has_shape}"
            select = f"FROM {file.table.relation} SELECT {cell} WHERE {where}"
            cursor = connection.execute(select if limit is None else f"{select} LIMIT {limit}")
            yield ColumnScan(skipped, (row[0] for row in self._iter_rows(cursor, file.version)))

    def check_access(self) -> None:
        """Check that the file has a header and the configured columns."""
        with self._open(DESCRIBE_TIMEOUT_S) as file, _connect(file, PROBE_TIMEOUT_S) as connection:
            connection.execute(f"FROM {file.table.relation} SELECT 1 LIMIT 1").fetchall()
            for column in self._columns.values():
                self._find_column(file.table, column)

    def sample(self, fields: Sequence[SourceField], **options: Any) -> dict[str, FieldMismatch]:
        """Wait until the file is loaded, which may take longer than a sample, and then read one."""
        with suppress(SourceDataError):  # the sample reports it for each field
            self.check_access()
        return super().sample(fields, **options)

    def version(self) -> object:
        """Return the file's timestamps, size and inode, or None if it is missing."""
        try:
            status = self._path.stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_ctime_ns, status.st_size, status.st_ino

    def close(self) -> None:
        """Drop the in-memory database. It is freed after the last read that uses it."""
        self._cached = None

    def _find_fields(
        self, table: FileTable, fields: Sequence[SourceField]
    ) -> dict[str, SnapshotColumn]:
        columns = {}
        for field in fields:
            index = self._find_column(table, self._columns.get(field.name, field.name))
            declared = table.types[index]
            if reason := UNSUPPORTED_TYPES.get(declared):
                raise SourceDataError(f"{self.name}: {table.names[index]} {reason}")
            if field.is_subject and declared == "FLOAT":
                raise SourceDataError(f"{self.name}: {table.names[index]} {UNSUITABLE_TYPE}")
            null_values = self.notations.get_null_values(field)
            for fault in table.faults.get(index, ()):
                if fault.placeholder not in null_values:
                    raise SourceDataError(f"{self.name}: {fault.message}")
            notation = self.notations.for_field(field) if declared == "VARCHAR" else None
            columns[field.name] = SnapshotColumn(
                table.expression(index, field, notation),
                declared,
                notation,
                null_values,
                self.notations.spelling,
            )
        return columns

    def _is_numeric(self, file: _OpenFile, field: SourceField, timeout_s: float) -> bool:
        """Return whether a field's column has numbers, and no cell that keeps a leading zero."""
        table = file.table
        index = self._find_column(table, self._columns.get(field.name, field.name))
        if not table.has_typed_cells:
            return NUMBER_TYPES.fullmatch(table.types[index]) is not None
        has_zero = f"regexp_matches(c{index}, '{LEADING_ZERO_PATTERN}')"
        select = f"FROM {table.relation} SELECT bool_or(n{index}) AND NOT bool_or({has_zero})"
        with _connect(file, timeout_s) as connection:
            return connection.execute(select).fetchone() == (True,)

    def _push_down(self, condition: Condition, column: SnapshotColumn) -> Clause | None:
        may_be_rounded = self.notations.may_be_rounded
        if not condition.tests_null:
            return push_down(condition, column, may_be_rounded)
        # Placeholders are spelled as Python spells a time, which DuckDB does not.
        if not can_cast(condition.field, column) or any(":" in each for each in column.null_values):
            return None
        cast = build_cast(
            condition.field, column, null_values=column.null_values, may_be_rounded=may_be_rounded
        )
        # An invalid value may be an undeclared placeholder, so it is read, and fails the query.
        return Clause(f"coalesce({build_match(condition, cast)}, true)", ())

    def _find_column(self, table: FileTable, column: str) -> int:
        """Return a column's index. The error has a hint if the delimiter may be wrong."""
        try:
            return table.names.index(find_column(column, table.names, source=self.name))
        except SourceDataError:
            if self._kind == "parquet" or column in table.names:
                raise
        # The names are not listed: they are somebody's values if an edition has lost its header.
        similar = difflib.get_close_matches(column, table.names, n=1, cutoff=0.8)
        remedy = f"; did you mean {similar[0]}?" if similar else "; compare columns with the file"
        if self._kind == "csv":
            remedy += csv_files.advise_delimiter(table.names, self._delimiter)
        raise ColumnNotFound(f"{self.name}: there is no column {column}{remedy}")

    def _describe_position(self, number: object) -> str:
        if self._kind == "csv":
            return f"line {number} of the file"
        return f"row {number} of the {'sheet' if self._kind in SPREADSHEET_KINDS else 'file'}"

    def _iter_rows(self, cursor: Any, version: object) -> Iterator[Sequence[object]]:
        for page in fetch_pages(cursor.fetchmany):
            self._check_unchanged(version)
            yield from page

    def _check_unchanged(self, version: object) -> None:
        if self.version() != version:
            raise SourceUnavailable(
                f"{self.name}: the file changed while it was being read; try again. To update "
                "it atomically, write a new file and rename it"
            )

    @contextmanager
    def _open(self, timeout_s: float) -> Iterator[_OpenFile]:
        """Provide the current version of the file, and translate the errors of reading it."""
        try:
            mode = self._path.stat().st_mode
        except OSError as error:
            raise self._translate_os_error(error) from None
        if not stat.S_ISREG(mode):
            kind = "a directory" if stat.S_ISDIR(mode) else "a pipe or device"
            raise SourceNotReached(f"{self.name}: {self._path.name} is {kind}; specify a file")
        version = self.version()
        try:
            yield self._get_file(version, timeout_s)
        except duckdb.InterruptException:
            raise SourceUnavailable(f"{self.name}: the query timed out", cause="timeout") from None
        except duckdb.IOException:
            raise SourceUnavailable(f"{self.name}: the file cannot be read") from None
        except InvalidFile as error:
            self._check_unchanged(version)
            raise SourceDataError(
                f"{self.name}: the file cannot be read as {self._kind}: {error}"
            ) from None
        except (duckdb.Error, UnicodeError):  # their messages may quote the file
            self._check_unchanged(version)
            raise SourceDataError(
                f"{self.name}: the file is not valid {self._kind}, or its rows are too large"
            ) from None

    def _get_file(self, version: object, timeout_s: float) -> _OpenFile:
        """Return the open file. Both it and the reason why it is invalid are cached.

        Loading may outlast an exchange's timeout. The next exchange then uses the result.
        """
        if not self._lock.acquire(timeout=timeout_s):
            raise SourceNotReached(
                f"{self.name}: the file is being loaded; try again", cause="timeout"
            )
        try:
            if self._failure is not None and self._failure[0] == version:
                raise InvalidFile(self._failure[1])
            key = self._get_cache_key(version)
            file = self._cached = _OPEN_FILES.get(key)
            if file is None:
                file = _OpenFile(version, *self._read_table())
                self._check_unchanged(version)
                self._cached = _OPEN_FILES[key] = file
            return file
        except InvalidFile as error:
            self._failure = version, str(error)
            raise
        except OSError as error:
            raise self._translate_os_error(error) from None
        finally:
            self._lock.release()

    def _translate_os_error(self, error: OSError) -> SourceNotReached:
        problem, remedy = f"cannot be read: {error.strerror or 'unknown error'}", ""
        if isinstance(error, FileNotFoundError):
            problem, remedy = "is missing", "Restore the file, or correct `path`."
        elif isinstance(error, PermissionError):
            remedy = "Let the node's user read the file and enter its directories."
        failure = SourceNotReached(f"{self.name}: {self._path.name} {problem}")
        failure.operator_remedy = remedy
        return failure

    def _get_cache_key(self, version: object) -> object:
        """Return everything on which the result of `_read_table` depends."""
        paths = frozenset(self._columns.values()) if self._kind == "json" else None
        settings = self._encoding, self._delimiter, self._layout, self._sheet, self._rows, paths
        return self._path, version, self._kind, settings

    def _read_table(self) -> tuple[FileTable, duckdb.DuckDBPyConnection]:
        if self._kind == "parquet":
            handle = FileHandle(os.open(self._path, os.O_RDONLY))
            database = create_database(handle, memory_bytes_max=compute_memory_limit(handle))
            return open_parquet(database, handle), database
        if self._kind == "csv":
            table = csv_files.load_csv(
                self._path, encoding=self._encoding, delimiter=self._delimiter, layout=self._layout
            )
        elif self._kind == "json":
            table = load_json(self._path, self._rows, self._columns.values())
        else:
            table = load_sheet(self._path, self._sheet, self._layout)
        return table, create_database(table.handle)


@contextmanager
def _connect(file: _OpenFile, timeout_s: float) -> Iterator[duckdb.DuckDBPyConnection]:
    """Provide a connection whose statements are interrupted after the timeout."""
    with closing(file.database.cursor()) as connection:
        timer = threading.Timer(timeout_s, connection.interrupt)
        timer.start()
        try:
            yield connection
        finally:
            timer.cancel()


def _select_losslessly(field: SourceField, column: SnapshotColumn) -> str:
    """Return the SQL that selects a column, via a string where Python's type would be lossy."""
    if column.type == "FLOAT":
        return widen_float(column).sql
    needs_cast = field.type in ("date", "timestamp") or (
        field.type == "text" and re.match(r"ENUM|TIME|DATE|UUID", column.type)
    )
    return f"CAST({column.sql} AS VARCHAR)" if needs_cast else column.sql
