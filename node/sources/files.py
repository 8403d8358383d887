"""A source backed by a CSV, Parquet or JSON file or a spreadsheet.

Each format has a module that opens the file as a DuckDB relation, with extensions and other file
access disabled. Conditions are pushed down to DuckDB, and `convert_and_filter` evaluates them
again. Rows are returned in file order. Errors give the location of a problem, but never the file's
content.

A read fails if the file changes during it. A partially written file cannot always be detected, so
writers must replace the file atomically by renaming.
"""

from __future__ import annotations

import re
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import duckdb

from contracts.catalogue import Condition, Query, SourceField
from node.sources import csv_files
from node.sources.base import (
    NO_NOTATIONS,
    PROBE_TIMEOUT_S,
    Column,
    Notations,
    Row,
    Source,
    SourceConfigError,
    SourceDataError,
    SourceUnavailable,
    convert_and_filter,
    fetch_pages,
    find_column,
    get_codec,
    required_fields,
)
from node.sources.casts import build_cast
from node.sources.file_filters import Clause, push_down
from node.sources.file_tables import (
    UNSUPPORTED_TYPES,
    FileKind,
    FileTable,
    InvalidFile,
    Layout,
    create_database,
)
from node.sources.json_documents import parse_location
from node.sources.json_files import load_json
from node.sources.parquet_files import get_field_type, open_parquet
from node.sources.snapshots import FileSnapshot, SnapshotColumn
from node.sources.spreadsheets import load_sheet

DELIMITERS = (",", ";", "\t", "|")
"""The common delimiters, which drafts and errors suggest."""

DESCRIBE_TIMEOUT_S = 60.0

SPREADSHEET_KINDS = ("xlsx", "xls", "ods")


@dataclass(frozen=True, slots=True)
class _OpenFile:
    version: object
    table: FileTable
    database: duckdb.DuckDBPyConnection


class FileSource(Source):
    """A file, which may be replaced at any time.

    Args:
        columns: Column names by field name, where they differ.
        delimiter: Of a CSV file, like `encoding`.
        header_lines: See `Layout`, also for `footer_lines` and `column_names`.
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
        sheet: str | None = None,
        rows: str | None = None,
        notations: Notations = NO_NOTATIONS,
    ) -> None:
        self.name = name
        self._path = path
        self._kind = file_format
        self._columns = dict(columns or {})
        self._delimiter = delimiter
        self._encoding = get_codec(encoding)
        self._layout = Layout(header_lines, footer_lines, column_names)
        self._sheet = sheet
        self._rows = None if rows is None else parse_location(rows)
        self._notations = replace(notations, may_be_rounded=file_format not in ("parquet", "json"))
        self._lock = threading.Lock()
        self._cached: _OpenFile | None = None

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
            excludes_blank_rows = any(each.value is not None for each in query.conditions)
            rows = (
                file.table.relation if excludes_blank_rows else self._without_blank_rows(file.table)
            )
            statement = f"FROM {rows} SELECT {', '.join([*selected, 'number'])} WHERE {where}"
            if all(each and each.is_exact and not self._notations.null_values for each in clauses):
                statement += " LIMIT ?"
                values.append(min(query.limit or rows_max + 1, rows_max + 1))
            yield from convert_and_filter(
                fields,
                self._iter_rows(connection.execute(statement, values), file.version),
                query=query,
                deadline_s=deadline_s,
                notations=self._notations,
                position=lambda row: self._describe_position(file.table, int(str(row[-1]))),
            )

    @contextmanager
    def open_snapshot(
        self, *, fields: Sequence[SourceField], query: Query, timeout_s: float
    ) -> Iterator[FileSnapshot | None]:
        """Provide the file as a DuckDB relation, with its encoding and layout applied.

        The columns of CSV and JSON files are strings. Leaving the context raises SourceUnavailable
        if the file has changed. A spreadsheet provides None, since it is in memory.
        """
        if self._kind in (*SPREADSHEET_KINDS, "json"):
            yield None
            return
        with self._open(timeout_s) as file:
            columns = self._find_fields(file.table, required_fields(fields, query))
            yield FileSnapshot(
                path=str(file.table.path),
                relation=self._without_blank_rows(file.table),
                columns=columns,
                null_values=tuple(sorted(self._notations.null_values)),
                may_be_rounded=self._notations.may_be_rounded,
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

    def probe(self) -> None:
        """Check that the file has a header and the configured columns."""
        with self._open(PROBE_TIMEOUT_S) as file, _connect(file, PROBE_TIMEOUT_S) as connection:
            for column in self._columns.values():
                self._find_column(file.table, column)
            connection.execute(f"FROM {file.table.relation} SELECT 1 LIMIT 1").fetchall()

    def version(self) -> object:
        """Return the file's modification time, size and inode, or None if it is missing."""
        try:
            status = self._path.stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_size, status.st_ino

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
                raise SourceConfigError(f"{self.name}: {table.names[index]} {reason}")
            for fault in table.faults.get(index, ()):
                if fault.placeholder not in self._notations.null_values:
                    raise SourceConfigError(f"{self.name}: {fault.message}")
            notation = self._notations.for_field(field) if declared == "VARCHAR" else None
            columns[field.name] = SnapshotColumn(
                table.expression(index, field, notation), declared, notation
            )
        return columns

    def _push_down(self, condition: Condition, column: SnapshotColumn) -> Clause | None:
        if condition.value is None:
            cast = build_cast(condition.field, column, null_values=self._notations.null_values)
            return Clause(cast.is_null, ())
        return push_down(condition, column, self._notations.may_be_rounded)

    def _find_column(self, table: FileTable, column: str) -> int:
        """Return a column's index. The error has a hint if the delimiter may be wrong."""
        try:
            return table.names.index(find_column(column, table.names, source=self.name))
        except SourceConfigError as error:
            others = set(DELIMITERS) & set("".join(table.names)) - {self._delimiter}
            if self._kind != "csv" or not others:
                raise
            choices = " or ".join(f'"{each}"'.replace("\t", r"\t") for each in sorted(others))
            raise SourceConfigError(
                f"{error}; if other characters separate the cells, set delimiter = {choices}"
            ) from None

    def _without_blank_rows(self, table: FileTable) -> str:
        if self._kind != "csv":
            return table.relation
        cells = ", ".join(f"c{index}" for index in range(len(table.names)))
        return f"(FROM {table.relation} WHERE coalesce({cells}) IS NOT NULL)"

    def _describe_position(self, table: FileTable, number: int) -> str:
        if self._kind == "csv":
            return csv_files.describe_position(
                table, number, delimiter=self._delimiter, layout=self._layout
            )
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
        if not self._path.is_file():
            reason = "a directory; specify a file" if self._path.is_dir() else "missing"
            raise SourceUnavailable(f"{self.name}: {self._path.name} is {reason}")
        version = self.version()
        error_type: type[SourceDataError] = SourceConfigError
        with ExitStack() as cleanup:
            try:
                file = self._get_file(version, cleanup, timeout_s)
                error_type = SourceDataError  # from here on, errors may depend on which rows match
                yield file
            except duckdb.InterruptException:
                raise SourceUnavailable(
                    f"{self.name}: the query timed out", cause="timeout"
                ) from None
            except duckdb.IOException:
                raise SourceUnavailable(f"{self.name}: the file cannot be read") from None
            except (InvalidFile, duckdb.Error, UnicodeError) as error:
                self._check_unchanged(version)
                raise error_type(
                    f"{self.name}: the file is not valid {self._kind}{self._explain(error)}"
                ) from None

    def _explain(self, error: Exception) -> str:
        if isinstance(error, InvalidFile):
            return f": {error}"
        if self._kind == "json":
            return ": it is not Unicode, or too large for memory; save it as UTF-8 or Parquet"
        return csv_files.explain_error(error, self._layout.header_lines)

    def _get_file(self, version: object, cleanup: ExitStack, timeout_s: float) -> _OpenFile:
        """Return the open file, which is cached unless it needs a temporary file.

        Opening may outlast an exchange's timeout. The next exchange then uses the result.
        """

        def temporary_path() -> Path:
            directory = tempfile.TemporaryDirectory(prefix="concordat-source-")
            return Path(cleanup.enter_context(directory)) / f"table.{self._kind}"

        with ExitStack() as locked:
            if self._kind != "csv":  # readers share one scan, but not the copy of a CSV file
                if not self._lock.acquire(timeout=timeout_s):
                    raise SourceUnavailable(
                        f"{self.name}: the file is being loaded; try again", cause="timeout"
                    )
                locked.callback(self._lock.release)
            file = self._cached
            if file is None or file.version != version:
                try:
                    file = _OpenFile(version, *self._read_table(temporary_path))
                except OSError as error:
                    reason = error.strerror or "the file cannot be read"
                    raise SourceUnavailable(f"{self.name}: {reason}") from None
                self._check_unchanged(version)
                self._cached = file if file.table.path == self._path else None
            return file

    def _read_table(
        self, temporary_path: Callable[[], Path]
    ) -> tuple[FileTable, duckdb.DuckDBPyConnection]:
        path = self._path
        if self._kind in SPREADSHEET_KINDS:
            database = create_database(path)
            return load_sheet(database, path, self._sheet, self._layout), database
        if self._kind == "json":
            database = create_database(path)
            return load_json(database, path, self._rows, self._columns.values()), database
        if set(str(path)) & set("*?["):  # DuckDB would treat the name as a glob
            path = temporary_path()
            path.symlink_to(self._path.absolute())
        if self._kind == "csv":
            table = csv_files.open_csv(
                path,
                encoding=self._encoding,
                delimiter=self._delimiter,
                layout=self._layout,
                temporary_path=temporary_path,
            )
            return table, create_database(table.path)
        database = create_database(path)
        return open_parquet(database, path), database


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
        return f"CAST(CAST({column.sql} AS VARCHAR) AS DOUBLE)"
    needs_cast = field.type in ("date", "timestamp") or (
        field.type == "text" and re.match(r"ENUM|TIME|DATE|UUID", column.type)
    )
    return f"CAST({column.sql} AS VARCHAR)" if needs_cast else column.sql
