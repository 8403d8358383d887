"""CSV and Parquet file sources, read by DuckDB with extensions and other file access disabled.

Columns are addressed by index (`c0`, `c1` ...), because DuckDB's column names are case-insensitive.
Conditions are pushed down to DuckDB, and `convert_and_filter` evaluates them again. Rows are
returned in file order. Errors give the location of a problem, but never the file's content.

A read fails if the file changes during it. A partially written file cannot be detected, so writers
must replace the file atomically by renaming.
"""

import codecs
import csv
import re
import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime
from decimal import Decimal
from functools import cached_property
from itertools import islice, tee
from pathlib import Path
from typing import Any, Literal, NamedTuple

import duckdb

from contracts.catalogue import Condition, FieldType, Query, SourceField
from node.sources import locale_formats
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
from node.sources.coercion import (
    ASCII_WHITESPACE,
    DAY,
    float_bounds,
    fold_identifiers,
    unicode_variants,
)
from node.sources.locale_formats import Notation

LINE_BYTES_MAX = 16 * 1024 * 1024
"""Maximum length of a line in a CSV file."""

HEADER_BYTES_MAX = 1024 * 1024

DELIMITERS = (",", ";", "\t", "|")

DETECTION_TIMEOUT_S = 60.0
"""Timeout for scanning a file to detect its column types and its number and date formats."""

_BLANK = r"[\x09-\x0d\x1c-\x1f\x{85}\p{Z}]*"
"""A DuckDB pattern for the whitespace that Python strips from a cell."""

DIGITS_MAX = 38
"""Maximum precision of a Parquet decimal. DuckDB would round wider ones."""

_UNSUPPORTED_TYPES = {
    "WIDE DECIMAL": f"has more than {DIGITS_MAX} digits; write it as text",
    "INT96": (
        "has times of type INT96, which have no defined time zone; write it as TIMESTAMP_MICROS "
        "(in Spark: spark.sql.parquet.outputTimestampType)"
    ),
}
"""Unsupported Parquet column types, each with the reason and the remedy."""

_INTEGERS = re.compile(r"U?(TINY|SMALL|BIG|HUGE)?INT(EGER)?")
_TEMPORAL_TYPES = re.compile(r"DATE|TIMESTAMP.*")

SAFE_TIME_MIN, SAFE_TIME_MAX = datetime(1, 1, 3), datetime(9999, 12, 29)  # noqa: DTZ001 - naive datetimes
"""The range in which a day can be added to or subtracted from a time without overflow."""

_DATE_FORMATS = {
    "day-first": "['%d.%m.%Y', '%d/%m/%Y', '%d-%m-%Y']",
    "month-first": "['%m/%d/%Y', '%m-%d-%Y']",
}
"""The date formats that DuckDB parses. Dates in other formats are evaluated only in Python."""

INFERENCE_ROWS = 100_000
"""Number of CSV rows from which column types are inferred."""

LINE_COUNT_ROWS_MAX = 1_000_000
"""Maximum row number for which an error gives the line number. Counting takes about a second."""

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


_StringColumn = tuple[int, str]
"""The index of a string column, and the numeric or temporal field type that it is read as."""

_NUMBERS = ("integer", "decimal")


class _Clause(NamedTuple):
    """Part of a WHERE clause. `is_exact` tells whether it accepts only matching rows."""

    sql: str
    parameters: Sequence[Any]
    is_exact: bool = False


class _Header(NamedTuple):
    """The header of a CSV file.

    Attributes:
        lines: The number of lines that it spans, since cells may contain line breaks.
        line_ending: The line break that follows it.
        is_plain: Whether its quoting is simple enough for DuckDB to find its end.
    """

    delimiter: str
    names: tuple[str, ...]
    lines: int
    line_ending: str
    is_plain: bool


@dataclass(frozen=True, slots=True)
class _Table:
    """An open file.

    Attributes:
        from_clause: The SQL expression that follows FROM. Its parameters are `path` and, for CSV,
            `delimiter`. Each row also has a column `number`, which starts at 1.
        delimiter: Empty for a Parquet file.
        check_unchanged: Raises SourceUnavailable if the file has changed since it was opened.
        reset_timeout: Restarts the timeout with the given number of seconds.
    """

    connection: duckdb.DuckDBPyConnection
    names: tuple[str, ...]
    types: tuple[str, ...]
    from_clause: str
    path: str
    delimiter: str = ""
    check_unchanged: Callable[[], None] = lambda: None
    reset_timeout: Callable[[float], None] = lambda _: None

    def select(
        self,
        selected: str,
        *,
        suffix: str = "",
        select_values: Sequence[Any] = (),
        values: Sequence[Any] = (),
    ) -> Any:
        """Run `SELECT {selected} FROM {from_clause} {suffix}` and return its cursor.

        `select_values` are the parameters of `selected`, and `values` those of `suffix`.
        """
        statement = f"SELECT {selected} FROM {self.from_clause} {suffix}"  # noqa: S608 - columns are named by index
        from_values = (self.path, self.delimiter) if self.delimiter else (self.path,)
        return self.connection.execute(statement, [*select_values, *from_values, *values])


class FileSource(Source):
    """A CSV or Parquet file, re-read for each query.

    Args:
        columns: Column names by field name, where they differ.
    """

    def __init__(
        self,
        name: str,
        *,
        path: Path,
        file_format: Literal["csv", "parquet"],
        columns: Mapping[str, str] | None = None,
        delimiter: str | None = None,
        encoding: str = "utf-8",
        skip_lines: int = 0,
        notations: Notations = NO_NOTATIONS,
    ) -> None:
        self.name = name
        self._path = path
        self._file_format = file_format
        self._columns = dict(columns or {})
        self._delimiter = delimiter
        self._encoding = get_codec(encoding)
        self._skip_lines = skip_lines
        self._notations = replace(notations, may_be_rounded=file_format == "csv")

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
        columns = required_fields(fields, query)
        with self._open(timeout_s) as table:
            indexes = {field.name: self._column_index(table, field.name) for field in columns}
            notations = {field.name: self._notations.for_field(field) for field in columns}
            deadline_s = time.monotonic() + timeout_s
            clauses: list[str] = []
            # A condition already excludes blank rows; without one, exclude them here.
            if self._file_format == "csv" and not query.conditions:
                cells = ", ".join(f"c{index}" for index in range(len(table.names)))
                clauses.append(f"coalesce({cells}) IS NOT NULL")
            values: list[Any] = []
            is_exact = True
            for condition in query.conditions:
                index = indexes[condition.field.name]
                pushed = _push_down(
                    condition, index, table.types[index], notations[condition.field.name]
                )
                is_exact = is_exact and pushed is not None and pushed.is_exact
                if pushed is not None:
                    clauses.append(f"({pushed.sql})")
                    values += pushed.parameters
            suffix = f"WHERE {' AND '.join(clauses)}" if clauses else ""
            if is_exact:
                suffix += " LIMIT ?"
                values.append(min(query.limit or rows_max + 1, rows_max + 1))
            selected = [
                _select_expression(indexes[field.name], table.types[indexes[field.name]], field)
                for field in columns
            ]
            cursor = table.select(", ".join([*selected, "number"]), suffix=suffix, values=values)
            yield from convert_and_filter(
                fields,
                _iter_rows(cursor, table.check_unchanged),
                query=query,
                deadline_s=deadline_s,
                notations=self._notations,
                position=lambda row: self._describe_position(table, int(str(row[-1]))),
            )

    def describe(self) -> tuple[Column, ...]:
        """List the columns. The types of CSV columns are inferred from their cells."""
        with self._open(DETECTION_TIMEOUT_S) as table:
            if self._file_format == "csv":
                types: Sequence[FieldType | None] = _infer_types(table)
            else:
                types = [_field_type(declared) for declared in table.types]
            return tuple(
                Column(name, kind, declared)
                for name, kind, declared in zip(table.names, types, table.types, strict=True)
            )

    def probe(self) -> None:
        """Check that the file has a header and the configured columns."""
        with self._open(PROBE_TIMEOUT_S) as table:
            for column in self._columns.values():
                self._find_column(column, table)
            table.select("1", suffix="LIMIT 1").fetchall()

    def close(self) -> None:
        """Do nothing: the in-memory database is freed after the last read that uses it."""

    def _describe_position(self, table: _Table, number: int) -> str:
        """Describe a row's location: by line number if it is within `LINE_COUNT_ROWS_MAX` rows."""
        by_row = f"row {number} below the header"
        path, delimiter = table.path, table.delimiter
        if self._file_format == "parquet":
            return f"row {number} of the file"
        if number > LINE_COUNT_ROWS_MAX or len(delimiter) != 1:
            return by_row
        line_number = None
        # Python's reader rejects long cells that DuckDB accepts, and the file may be gone by now.
        with suppress(csv.Error, OSError), open(path, encoding="utf-8-sig", newline="") as file:
            rows = csv.reader(file, delimiter=delimiter)
            row_end_lines = (rows.line_num for row in rows if row or len(table.names) == 1)
            line_number = next(islice(row_end_lines, number, None), None)
        return (
            by_row if line_number is None else f"line {line_number + self._skip_lines} of the file"
        )

    @cached_property
    def _database(self) -> duckdb.DuckDBPyConnection:
        return _create_database(self._path)

    def _column_index(self, table: _Table, field: str) -> int:
        name = self._find_column(self._columns.get(field, field), table)
        index = table.names.index(name)
        if reason := _UNSUPPORTED_TYPES.get(table.types[index]):
            raise SourceConfigError(f"{self.name}: {name} {reason}")
        return index

    def _find_column(self, column: str, table: _Table) -> str:
        """Call `find_column`, adding a hint to its error if the delimiter may be wrong."""
        try:
            return find_column(column, table.names, source=self.name)
        except SourceConfigError as error:
            others = set(DELIMITERS) & set("".join(table.names)) - {table.delimiter}
            if self._file_format == "parquet" or self._delimiter or not others:
                raise
            raise SourceConfigError(
                f"{error}; if other characters separate the cells, set delimiter = "
                + " or ".join(f'"{each}"' for each in sorted(others))
            ) from None

    @contextmanager
    def _open(self, timeout_s: float) -> Iterator[_Table]:
        """Open the file as a table with a timeout, and translate DuckDB's errors."""
        if not self._path.is_file():
            reason = "a directory; specify a file" if self._path.is_dir() else "missing"
            raise SourceUnavailable(f"{self.name}: {self._path.name} is {reason}")
        version = self.version()

        def check_unchanged() -> None:
            if self.version() != version:
                raise SourceUnavailable(
                    f"{self.name}: the file changed while it was being read; try again. To update "
                    "it atomically, write a new file and rename it"
                )

        with self._prepare_file() as (path, header):
            database = self._database if path == self._path else _create_database(path)
            connection = database.cursor()
            timer = threading.Timer(timeout_s, connection.interrupt)
            timer.start()

            def reset_timeout(seconds: float) -> None:
                nonlocal timer
                timer.cancel()
                timer = threading.Timer(seconds, connection.interrupt)
                timer.start()

            error_type: type[SourceDataError] = SourceConfigError
            try:
                opened = (
                    _open_csv(connection, path, header)
                    if header
                    else _open_parquet(connection, path)
                )
                table = replace(
                    opened, check_unchanged=check_unchanged, reset_timeout=reset_timeout
                )
                error_type = SourceDataError  # from here on, errors may depend on which rows match
                yield table
            except duckdb.InterruptException:
                raise SourceUnavailable(f"{self.name}: the query timed out") from None
            except duckdb.IOException:
                raise SourceUnavailable(f"{self.name}: the file cannot be read") from None
            except (duckdb.Error, UnicodeError) as error:
                check_unchanged()
                reason = _explain_error(error, self._skip_lines)
                raise error_type(
                    f"{self.name}: the file is not valid {self._file_format}{reason}"
                ) from None
            finally:
                timer.cancel()
                connection.close()
                if database is not self._database:
                    database.close()

    def version(self) -> object:
        """Return the file's modification time, size and inode, or None if it is missing."""
        try:
            status = self._path.stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_size, status.st_ino

    @contextmanager
    def _prepare_file(self) -> Iterator[tuple[Path, _Header | None]]:
        """Yield a path that DuckDB can read, and the header if the file is CSV.

        The path is the file itself if possible, otherwise a temporary UTF-8 copy that has a
        simplified header and omits the skipped lines. With complex quoting in the header, DuckDB
        could stop at a line break or find no rows.
        """
        encoding = "utf-8" if self._file_format == "parquet" else self._detect_encoding()
        is_utf8 = encoding in ("utf-8", "utf-8-sig", "ascii")
        try:
            header = None
            if self._file_format == "csv":
                header = self._read_header("utf-8-sig" if is_utf8 else encoding)
            is_readable = header is None or (is_utf8 and not self._skip_lines and header.is_plain)
            if is_readable and not set(str(self._path)) & set("*?["):
                yield self._path, header
                return
            with tempfile.TemporaryDirectory(prefix="concordat-source-") as directory:
                copy = Path(directory) / "table"
                if header is None or is_readable:  # DuckDB would treat the name as a glob
                    copy.symlink_to(self._path.absolute())
                    yield copy, header
                    return
                with (
                    self._path.open(encoding="utf-8" if is_utf8 else encoding, newline="") as old,
                    copy.open("w", encoding="utf-8", newline="") as new,
                ):
                    for _ in range(self._skip_lines + header.lines):
                        old.readline(LINE_BYTES_MAX)
                    new.write(header.delimiter.join("x" * len(header.names)))
                    new.write(header.line_ending * header.lines)  # preserves line numbers
                    shutil.copyfileobj(old, new, 1024 * 1024)
                yield copy, header
        except UnicodeDecodeError:
            raise SourceConfigError(
                f"{self.name}: the file is not {encoding}; specify its encoding, such as encoding "
                '= "cp1252"'
            ) from None
        except OSError as error:
            raise SourceUnavailable(f"{self.name}: {error.strerror}") from None

    def _detect_encoding(self) -> str:
        """Return the encoding that the file's bytes indicate, or else the configured one.

        Exports switch to UTF-8 without notice, and the configured encoding would then garble names.

        Raises:
            SourceUnavailable: The file cannot be read.
            SourceConfigError: The file is an archive or a workbook.
        """
        try:
            with self._path.open("rb") as file:
                start = file.read(4)
            is_utf8 = self._encoding == "utf-8" or _is_utf8(self._path, self._encoding)
        except OSError as error:
            raise SourceUnavailable(f"{self.name}: {error.strerror}") from None
        if start.startswith((b"PK\3\4", b"\x1f\x8b", b"\xd0\xcf\x11\xe0")):
            raise SourceConfigError(f"{self.name}: an archive or workbook; save it as plain CSV")
        if start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return "utf-16"
        return "utf-8" if is_utf8 or start.startswith(codecs.BOM_UTF8) else self._encoding

    def _read_header(self, encoding: str) -> _Header:
        """Parse the CSV header.

        If no delimiter is configured, the most frequent candidate in the header is used. Ties go to
        the one that is least often followed by a space.
        """
        with self._path.open(encoding=encoding, newline="") as file:
            for _ in range(self._skip_lines):
                file.readline(LINE_BYTES_MAX)
            lookahead, lines, raw_line_iter = tee(
                iter(lambda: file.readline(HEADER_BYTES_MAX), ""), 3
            )
            line = next(lookahead, "")
            while line.startswith('"') and line.count('"') % 2 and len(line) < HEADER_BYTES_MAX:
                line += next(lookahead, '"')  # the first cell may have line breaks
            delimiter = self._delimiter or max(
                DELIMITERS, key=lambda each: (line.count(each), -line.count(f"{each} "))
            )
            separator = delimiter if len(delimiter) == 1 else "\x1f"
            cells = csv.reader(
                (each.replace(delimiter, separator) for each in lines),
                delimiter=separator,
                skipinitialspace=separator != " ",
            )
            try:
                names = next(cells, [])
            except csv.Error as error:
                raise SourceConfigError(
                    f"{self.name}: the header is not valid CSV: {error}"
                ) from None
        if line.lstrip('"').startswith("sep="):
            raise SourceConfigError(
                f"{self.name}: the first line is not a header: set skip_lines = 1"
            )
        if not any(names):
            raise SourceConfigError(f"{self.name}: the file has no header")
        *_, last = raw_lines = tuple(islice(raw_line_iter, cells.line_num))
        if len(raw_lines) > 1 and "".join(raw_lines).count('"') % 2:
            raise SourceConfigError(f"{self.name}: a quotation mark in the header is not closed")
        escaped_delimiter = re.escape(delimiter)
        quoted = rf'(^|{escaped_delimiter}) *"[^"\r\n]*" *(?={escaped_delimiter}|[\r\n]|$)'
        return _Header(
            delimiter,
            tuple(name.replace(separator, delimiter).strip() for name in names),
            cells.line_num,
            last[len(last.rstrip("\r\n")) :],
            '"' not in re.sub(quoted, r"\1", line),
        )


def _is_utf8(path: Path, declared: str) -> bool:
    """Return whether a file is valid UTF-8 and contains non-ASCII characters.

    Some GBK characters, such as `元`, are also valid two-byte UTF-8. Chinese, Japanese, Korean and
    Thai characters take three bytes in UTF-8, so if the `declared` encoding is for those scripts,
    at least one three-byte character must occur.
    """
    # Such an encoding decodes the two UTF-8 bytes of "£" to characters of its own script.
    is_cjk_or_thai = min("£".encode().decode(declared, "replace")) > "\u07ff"
    evidence = re.compile("[^\0-\u07ff]" if is_cjk_or_thai else "[^\0-\x7f]")
    has_evidence = False
    try:
        with path.open(encoding="utf-8", newline="") as file:
            while text := file.read(1024 * 1024):
                has_evidence = has_evidence or (
                    not text.isascii() and evidence.search(text) is not None
                )
    except UnicodeDecodeError:
        return False
    return has_evidence


def _create_database(path: Path) -> duckdb.DuckDBPyConnection:
    """Create an in-memory database that can read only this file. This takes about 0.1 s."""
    database = duckdb.connect(
        ":memory:",
        config={
            "autoinstall_known_extensions": "false",
            "autoload_known_extensions": "false",
            "enable_external_file_cache": "false",
            "threads": "1",
        },
    )
    database.execute("SET allowed_paths = [?]", [str(path)])
    database.execute("SET enable_external_access = false")
    database.execute("SET GLOBAL TimeZone = 'UTC'")  # or 9999 could overflow into 10000
    database.execute("SET lock_configuration = true")
    return database


def _open_csv(connection: duckdb.DuckDBPyConnection, path: Path, header: _Header) -> _Table:
    columns = ", ".join(f"c{index}: 'VARCHAR'" for index in range(len(header.names)))
    options = (
        "delim = ?, skip = 0, header = true, all_varchar = true, auto_detect = false, "
        "hive_partitioning = false, "
        f"columns = {{{columns}}}, quote = '\"', escape = '\"', strict_mode = true, "
        f"max_line_size = {LINE_BYTES_MAX}"
    )
    source = f"(FROM read_csv(?, {options}) SELECT *, row_number() OVER () AS number)"
    types = ("VARCHAR",) * len(header.names)
    return _Table(connection, header.names, types, source, str(path), header.delimiter)


def _open_parquet(connection: duckdb.DuckDBPyConnection, path: Path) -> _Table:
    """Open a Parquet file with its original column names, which DuckDB would deduplicate."""
    schema = connection.execute(
        "SELECT name, num_children, precision, type FROM parquet_schema(?)", [str(path)]
    ).fetchall()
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
    source = "read_parquet(?, file_row_number = true, hive_partitioning = false)"
    if "file_row_number" in map(str.casefold, names):  # the name is taken: use a slower method
        rows = "read_parquet(?, hive_partitioning = false)"
        source = f"(FROM {rows} SELECT *, row_number() OVER () - 1)"
    types = connection.execute(f"DESCRIBE FROM {source}", [str(path)]).fetchall()
    columns = ", ".join(f"c{index}" for index in range(len(names)))
    return _Table(
        connection,
        tuple(names),
        tuple(unsupported.get(index, row[1]) for index, row in enumerate(types[:-1])),
        f"(FROM {source} AS t({columns}, number) SELECT {columns}, number + 1 AS number)",
        str(path),
    )


def _select_expression(index: int, declared: str, field: SourceField) -> str:
    """Return the SQL that selects a column, via a string where Python's type would be lossy."""
    if declared == "FLOAT":
        return f"CAST(CAST(c{index} AS VARCHAR) AS DOUBLE)"
    needs_cast = field.type in ("date", "timestamp") or (
        field.type == "text" and re.match(r"ENUM|TIME|DATE|UUID", declared)
    )
    return f"CAST(c{index} AS VARCHAR)" if needs_cast and declared != "VARCHAR" else f"c{index}"


def _iter_rows(cursor: Any, check_unchanged: Callable[[], None]) -> Iterator[Sequence[object]]:
    """Stream a cursor's rows, checking before each page is yielded that the file is unchanged."""
    for page in fetch_pages(cursor.fetchmany):
        check_unchanged()
        yield from page


def _push_down(
    condition: Condition, index: int, declared: str, notation: Notation | None
) -> _Clause | None:
    """Translate a condition into a DuckDB clause, or return None if it cannot be pushed down.

    The clause also accepts values that DuckDB cannot parse, strings in another notation, which it
    might misread, and, if the column has a notation, numbers that a spreadsheet may have rounded.
    """
    column = f"c{index}"
    rounded = f" OR contains({column}, 'E+') OR contains({column}, 'e+')" if notation else ""
    operator = condition.operator
    operands = condition.value if operator == "in" else (condition.value,)
    if condition.field.type == "text" and declared == "VARCHAR":
        non_ascii = f"strlen({column}) <> length({column})"
        if condition.field.normalization:
            return _identifier_clause(column, operator, operands, f"{non_ascii}{rounded}")
        if operator not in ("=", "in"):
            return _Clause(f"{column} {operator} ? OR {non_ascii}{rounded}", operands)
        variants, is_complete = unicode_variants(operands)
        clause = f"{column} IN ({', '.join('?' * len(variants))}){rounded}"
        return _Clause(clause if is_complete else f"{clause} OR {non_ascii}", variants)
    if condition.field.type in ("integer", "decimal"):
        if condition.field.type == "integer" and _INTEGERS.fullmatch(declared):
            placeholders = f"({', '.join('?' * len(operands))})" if operator == "in" else "?"
            return _Clause(f"{column} {operator} {placeholders}", operands, is_exact=True)
        bounds: list[tuple[Any, Any]] = [float_bounds(Decimal(value)) for value in operands]
        if declared == "VARCHAR" and notation is not None:
            text = f"trim({column})"
            if notation == "comma":
                text = f"replace(replace({text}, '.', ''), ',', '.')"
            parsed = f"TRY_CAST({text} AS DOUBLE)"
            clause, values, _ = _range_clause(parsed, operator, bounds, column, notation)
            return _Clause(f"{clause}{rounded}", values)
        if re.match(r"DECIMAL|FLOAT|DOUBLE", declared) or _INTEGERS.fullmatch(declared):
            return _range_clause(column, operator, bounds)
    if condition.field.type in ("date", "timestamp"):
        timestamps = [datetime.fromisoformat(value).replace(tzinfo=None) for value in operands]
        if not all(SAFE_TIME_MIN < timestamp < SAFE_TIME_MAX for timestamp in timestamps):
            return None
        bounds = [(timestamp - DAY, timestamp + DAY) for timestamp in timestamps]
        if _TEMPORAL_TYPES.fullmatch(declared) or notation == "year-first":
            return _range_clause(
                f"TRY_CAST({column} AS TIMESTAMP)", operator, bounds, column, notation
            )
        if notation is not None:
            parsed = f"try_strptime({column}, {_DATE_FORMATS[notation]})"
            return _range_clause(parsed, operator, bounds, column, notation)
    return None


def _identifier_clause(
    column: str, operator: str, identifiers: Sequence[str], also_accepted: str
) -> _Clause | None:
    """Build a clause that accepts every spelling of normalized identifiers."""
    if operator not in ("=", "in"):
        return None
    folded = fold_identifiers(identifiers)
    placeholders = ", ".join("?" * len(folded))
    clause = f"lower(translate({column}, ?, '')) IN ({placeholders}) OR {also_accepted}"
    return _Clause(clause, [ASCII_WHITESPACE, *folded])


def _range_clause(
    value: str,
    operator: str,
    bounds: Sequence[tuple[Any, Any]],
    cell: str | None = None,
    notation: Notation | None = None,
) -> _Clause:
    """Build a clause in which each operand is widened to a (low, high) range.

    Args:
        cell: The raw column, if `value` is NULL for cells that cannot be parsed.
        notation: The notation of its strings. Strings in any other are accepted, because DuckDB
            would read `01.02.24` as the year 24.
    """
    low, high = bounds[0]
    if operator in ("<", "<="):
        clause, values = f"{value} <= ?", [high]
    elif operator in (">", ">="):
        clause, values = f"{value} >= ?", [low]
    else:
        clause = " OR ".join([f"{value} BETWEEN ? AND ?"] * len(bounds))
        values = [bound for pair in bounds for bound in pair]
    if cell is not None:
        clause += f" OR ({value} IS NULL AND {cell} IS NOT NULL)"
    if notation is not None:
        clause += f" OR NOT regexp_full_match({cell}, ?)"
        values = [*values, locale_formats.PATTERNS[notation]]
    return _Clause(clause, values)


def _infer_types(table: _Table) -> list[FieldType]:
    """Infer for each CSV column the first type that all its sampled non-blank cells match."""
    sample = replace(table, from_clause=f"(FROM {table.from_clause} LIMIT {INFERENCE_ROWS})")
    types: list[FieldType] = []
    for first in range(0, len(table.names), INFERENCE_BATCH_COLUMNS):
        indexes = range(first, min(first + INFERENCE_BATCH_COLUMNS, len(table.names)))
        matches = ", ".join(
            f"bool_and(regexp_full_match(trim(c{index}), ?)) FILTER (trim(c{index}) <> '')"
            for index in indexes
            for _ in _TYPE_PATTERNS
        )
        patterns = [pattern for _ in indexes for _, pattern in _TYPE_PATTERNS]
        results = iter(sample.select(matches, select_values=patterns).fetchone())
        for _ in indexes:
            matching = [kind for kind, _ in _TYPE_PATTERNS if next(results)]
            types.append(matching[0] if matching else "text")
    return types


def _field_type(declared: str) -> FieldType | None:
    """Return the field type that a Parquet column maps to without conversion, or None."""
    if _INTEGERS.fullmatch(declared):
        return "integer"
    for pattern, kind in _FIELD_TYPES.items():
        if re.fullmatch(pattern, declared):
            return kind
    return None


_FIELD_TYPES: Mapping[str, FieldType] = {
    r"DECIMAL.*|FLOAT|DOUBLE": "decimal",
    "BOOLEAN": "boolean",
    "DATE": "date",
    "TIMESTAMP.*": "timestamp",
    r"VARCHAR|ENUM.*|UUID|TIME": "text",
}


def _explain_error(error: Exception, skipped: int) -> str:
    """Return the line number and the reason for a DuckDB error.

    DuckDB's own message is not included, because it quotes the file.

    Args:
        skipped: The number of leading lines that DuckDB did not see.
    """
    text = str(error)
    line = re.search(r"CSV Error on Line: ([0-9]+)", text)
    location = f", at line {int(line[1]) + skipped}" if line else ""
    for pattern, reason in _ERROR_REASONS.items():
        if match := re.search(pattern, text):
            return f"{location}: {match.expand(reason)}"
    return location


_ERROR_REASONS = {
    "not utf-8 encoded": 'it is not UTF-8; specify its encoding, such as encoding = "cp1252"',
    r"Original Line: \s*\x1a\s": "it has a DOS end-of-file marker (the character 1A); remove it",
    r"Line: 2\n(?:.*\n)+?Expected Number of Columns: ([0-9]+) Found: ([0-9]+)": (
        r"\2 cells under \1 columns; if there are lines above the header, set skip_lines"
    ),
    "Expected Number of Columns: ([0-9]+) Found: ([0-9]+)": (
        r"\2 cells under \1 columns; put a column without empty cells last, because Excel leaves "
        "out empty ones at the end of a row, and put cells with a delimiter into quotation marks"
    ),
    "unterminated quote": "a quotation mark is not closed",
    "Maximum line size": f"the line has more than {LINE_BYTES_MAX} bytes",
    "invalid state": "line endings are mixed, or a cell contains a stray quotation mark",
}
