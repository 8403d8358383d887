"""CSV and Parquet files as sources, read by DuckDB without access to extensions or other files.

Columns are named by their places, because DuckDB takes names that differ only by case for the same.
DuckDB judges conditions first, so that few rows arrive, and `checked` judges them again. Rows
arrive in the file's own order. Errors name the place, but never its content. A file that changes
while it is read is refused. A file that another program still writes looks complete, so the program
has to replace it by renaming.
"""

import codecs
import csv
import re
import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime
from decimal import Decimal
from functools import cached_property
from itertools import compress, islice, tee
from pathlib import Path
from typing import Any, Literal, NamedTuple

import duckdb

from contracts.catalogue import Condition, FieldType, Query, SourceField
from node.sources import locale_formats
from node.sources.base import (
    PLAIN,
    PROBE_S,
    Column,
    Notations,
    Row,
    Source,
    SourceBroken,
    SourceMisbehaved,
    SourceUnavailable,
    checked,
    codec_of,
    found_column,
    needed,
    pages,
)
from node.sources.coercion import DAY, near, spellings
from node.sources.locale_formats import Notation

LINE_BYTES_MAX = 16 * 1024 * 1024
"""Limit of one line of a CSV file, in bytes."""

HEADER_BYTES_MAX = 1024 * 1024

DELIMITERS = (",", ";", "\t", "|")

LEARNING_S = 60.0
"""Limit of the search through a file for its types and its notation of numbers and dates, in
seconds."""

_BLANK = r"[\x09-\x0d\x1c-\x1f\x{85}\p{Z}]*"
"""The characters that Python strips from a cell, as a pattern for DuckDB."""

DIGITS_MAX = 38
"""Limit of the digits of a decimal in Parquet. DuckDB would round longer ones."""

_REFUSED = {
    "WIDE DECIMAL": f"has more than {DIGITS_MAX} digits; write it as text",
    "INT96": (
        "has times of type INT96, which do not say their time zone; write it as TIMESTAMP_MICROS "
        "(in Spark: spark.sql.parquet.outputTimestampType)"
    ),
}
"""Types of Parquet columns that nobody can read, each with the reason and the remedy."""

_INTEGERS = re.compile(r"U?(TINY|SMALL|BIG|HUGE)?INT(EGER)?")
_MOMENTS = re.compile(r"DATE|TIMESTAMP.*")

LONG_AGO, FAR_AHEAD = datetime(1, 1, 3), datetime(9999, 12, 29)  # noqa: DTZ001 - clock times
"""Between these times, Python can represent the times a day earlier and later."""

_FORMATS = {
    "day-first": "['%d.%m.%Y', '%d/%m/%Y', '%d-%m-%Y']",
    "month-first": "['%m/%d/%Y', '%m-%d-%Y']",
}
"""Formats of dates that DuckDB reads. This module judges all others."""

GUESSED_ROWS = 100_000
"""Rows of a CSV file from which its columns' types are guessed."""

LINES_COUNTED = 1_000_000
"""Rows of a CSV file whose lines are counted to name a fault's place, in about a second."""

GUESSED_AT_ONCE = 16
"""Columns that one statement guesses. DuckDB's planning time grows with their square."""

_DATES = "|".join(locale_formats.PATTERNS[each] for each in locale_formats.DATES).replace(
    "|[0-9]{8}", ""
)
"""Pattern of dates, but for those of eight digits: they may be identifiers."""

_GUESSES: tuple[tuple[FieldType, str], ...] = (
    ("boolean", "true|false|True|False|TRUE|FALSE"),
    ("integer", "[+-]?(0|[1-9][0-9]{0,17})"),
    ("decimal", r"[+-]?(0|[1-9][0-9]*|[1-9][0-9]{0,2}([.,][0-9]{3})+)([.,][0-9]+)?"),
    ("date", _DATES.replace(locale_formats.TIME, "")),
    ("timestamp", _DATES),
)


_Texts = tuple[int, str]
"""The place of a column of texts, and the type of number or date as which they are read."""

_NUMBERS = ("integer", "decimal")


class _Header(NamedTuple):
    """The header of a CSV file. lines: how many it has, because cells may have line breaks. end:
    the line break after it. is_plain: whether DuckDB finds its end."""

    delimiter: str
    names: tuple[str, ...]
    lines: int
    end: str
    is_plain: bool


@dataclass(frozen=True, slots=True)
class _Table:
    """An open file. source: the text after FROM. values: its parameters.

    check: raises SourceUnavailable if the file has changed since. allow: sets a new time limit in
    seconds, counted from now.
    """

    connection: duckdb.DuckDBPyConnection
    names: tuple[str, ...]
    types: tuple[str, ...]
    source: str
    values: tuple[Any, ...]
    check: Callable[[], None] = lambda: None
    allow: Callable[[float], None] = lambda _: None

    def ask(
        self,
        chosen: str,
        *,
        rest: str = "",
        before: Sequence[Any] = (),
        values: Sequence[Any] = (),
    ) -> Any:
        """Run a SELECT and return its cursor. before, values: parameters of `chosen` and of
        `rest`."""
        statement = f"SELECT {chosen} FROM {self.source} {rest}"  # noqa: S608 - names are places
        return self.connection.execute(statement, [*before, *self.values, *values])


class FileSource(Source):
    """One file, read again for each query. columns: column names by field name, if they differ."""

    def __init__(
        self,
        name: str,
        *,
        path: Path,
        form: Literal["csv", "parquet"],
        columns: Mapping[str, str] | None = None,
        delimiter: str | None = None,
        encoding: str = "utf-8",
        skip_lines: int = 0,
        notations: Notations = PLAIN,
    ) -> None:
        self.name = name
        self._path = path
        self._form = form
        self._columns = dict(columns or {})
        self._delimiter = delimiter
        self._encoding = codec_of(encoding)
        self._skip_lines = skip_lines
        self._notations = notations
        self._learning = threading.Lock()
        self._seen: tuple[object, dict[_Texts, Notation | locale_formats.Ambiguous]] = (None, {})

    def stream(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Generator[Row, None, None]:
        """See `port.Source.stream`."""
        columns = needed(fields, query)
        with self._opened(timeout_s) as table:
            places = {field.name: self._place(table, field.name) for field in columns}
            written = self._written(table, columns, query.published, timeout_s)
            deadline_s = time.monotonic() + timeout_s
            tests: list[str] = []
            if self._form == "csv" and not query.conditions:  # no condition finds an empty row
                cells = ", ".join(f"c{place}" for place in range(len(table.names)))
                tests.append(f"coalesce({cells}) IS NOT NULL")
            values: list[Any] = []
            is_exact = True
            for condition in query.conditions:
                place = places[condition.field.name]
                test = _pushed(condition, place, table.types[place], written[condition.field.name])
                is_exact = is_exact and test is not None and test[2]
                if test is not None:
                    tests.append(f"({test[0]})")
                    values += test[1]
            rest = f"WHERE {' AND '.join(tests)}" if tests else ""
            if is_exact:
                rest += " LIMIT ? OFFSET ?"
                values += [min(query.limit or rows_max + 1, rows_max + 1), query.offset or 0]
                query = replace(query, offset=None)
            chosen = [
                _shown(places[field.name], table.types[places[field.name]], field)
                for field in columns
            ]
            found = table.ask(", ".join([*chosen, "number"]), rest=rest, values=values)
            yield from checked(
                fields,
                _rows(found, table.check),
                query=query,
                deadline_s=deadline_s,
                written=lambda field: written[field.name],
                position=lambda row: self._row_named(table, int(str(row[-1]))),
            )

    def describe(self) -> tuple[Column, ...]:
        """See `port.Source.describe`. The type of a CSV column is one that all of its cells fit."""
        with self._opened(LEARNING_S) as table:
            if self._form == "csv":
                types: Sequence[FieldType | None] = _guessed(table)
            else:
                types = [_field_type(declared) for declared in table.types]
            return tuple(
                Column(name, kind, declared)
                for name, kind, declared in zip(table.names, types, table.types, strict=True)
            )

    def probe(self) -> None:
        """See `port.Source.probe`. Checks that the file has a header and the configured columns."""
        with self._opened(PROBE_S) as table:
            for column in self._columns.values():
                self._found(column, table)
            table.ask("1", rest="LIMIT 1").fetchall()

    def close(self) -> None:
        """Do nothing: the database in memory ends with the last read that uses it."""

    def _row_named(self, table: _Table, number: int) -> str:
        """Name a row as an editor does: by its line, if it is among the first `LINES_COUNTED`."""
        named = f"row {number} below the header"
        path, delimiter = table.values[0], table.values[-1]
        if self._form == "parquet":
            return f"row {number} of the file"
        if number > LINES_COUNTED or len(delimiter) != 1:
            return named
        last = None
        # Python's reader refuses long cells, which DuckDB reads. The file may also be gone by now.
        with suppress(csv.Error, OSError), open(path, encoding="utf-8-sig", newline="") as file:
            rows = csv.reader(file, delimiter=delimiter)
            filled = (rows.line_num for row in rows if row or len(table.names) == 1)
            last = next(islice(filled, number, None), None)
        return named if last is None else f"line {last + self._skip_lines} of the file"

    @cached_property
    def _database(self) -> duckdb.DuckDBPyConnection:
        return _database(self._path)

    def _place(self, table: _Table, field: str) -> int:
        name = self._found(self._columns.get(field, field), table)
        place = table.names.index(name)
        if reason := _REFUSED.get(table.types[place]):
            raise SourceBroken(f"{self.name}: {name} {reason}")
        return place

    def _found(self, column: str, table: _Table) -> str:
        """Return the column of this name. Raises SourceBroken. See `found_column`."""
        try:
            return found_column(column, table.names, source=self.name)
        except SourceBroken as error:
            others = set(DELIMITERS) & set("".join(table.names)) - {table.values[-1]}
            if self._form == "parquet" or self._delimiter or not others:
                raise
            raise SourceBroken(
                f"{error}; if other characters separate the cells, set delimiter = "
                + " or ".join(f'"{each}"' for each in sorted(others))
            ) from None

    def _written(
        self,
        table: _Table,
        columns: Sequence[SourceField],
        published: Iterable[SourceField],
        timeout_s: float,
    ) -> dict[str, Notation | None]:
        """Return the notation of each column, or None if its texts need no reading.

        The first read of a new file searches all of it, which may take longer than an exchange
        waits. The search still ends, and `timeout_s` counts from its end, so the next exchange can
        use its result. Raises SourceUnavailable, and SourceMisbehaved if the notation is ambiguous.
        """
        written = {field.name: self._notations.of(field) for field in columns}
        asked: dict[str, _Texts] = {}
        for field in columns:
            place = self._place(table, field.name)
            if table.types[place] != "VARCHAR":
                written[field.name] = None
            elif field.type == "text" and self._form == "csv":
                written[field.name] = "point"  # see `to_value`
            elif written[field.name] is None and field.type not in ("text", "boolean"):
                asked[field.name] = place, field.type
        if not asked:
            return written
        places: dict[bool, set[int]] = {True: set(), False: set()}
        for field in published:
            with suppress(SourceMisbehaved):
                places[field.type in _NUMBERS].add(self._place(table, field.name))
        others = frozenset(places[False] - places[True])
        if not self._learning.acquire(timeout=timeout_s):
            raise SourceUnavailable(f"{self.name}: the file is new and looked through; ask again")
        try:
            known = self._learned(table, asked.values(), others)
        except duckdb.InterruptException:
            raise SourceUnavailable(
                f"{self.name}: the file is too large to find out how it writes numbers and dates; "
                "set decimal_sign and dates in the source's configuration"
            ) from None
        finally:
            self._learning.release()
        for name, texts in asked.items():
            found = known[texts]
            if isinstance(found, locale_formats.Ambiguous):
                raise SourceBroken(
                    f"{self.name}: {table.names[texts[0]]} can be read in two ways: {found}"
                )
            written[name] = found
        table.allow(timeout_s)
        return written

    def _learned(
        self, table: _Table, columns: Iterable[_Texts], others: frozenset[int]
    ) -> Mapping[_Texts, Notation | locale_formats.Ambiguous]:
        """Return the notation of those columns, or the reason why it is ambiguous.

        others: places of columns that are published, but not as numbers.
        """
        version = self.version(), others
        table.check()  # else the next read would believe of a new file what this one showed
        if self._seen[0] != version:
            self._seen = (version, {})
        known = self._seen[1]
        unknown = [each for each in dict.fromkeys(columns) if each not in known]
        if unknown:
            table.allow(LEARNING_S)
            fitting = _fitting(table, _odd(table, unknown), others)
            for texts in unknown:
                notations = locale_formats.NUMBERS if texts[1] in _NUMBERS else locale_formats.DATES
                try:
                    known[texts] = locale_formats.chosen(notations, fitting.get(texts, ()))
                except locale_formats.Ambiguous as error:
                    known[texts] = error
        return known

    @contextmanager
    def _opened(self, timeout_s: float) -> Iterator[_Table]:
        """Open the file as a table for a time. Raises SourceUnavailable, SourceMisbehaved."""
        if not self._path.is_file():
            reason = "a folder; name one file" if self._path.is_dir() else "not there"
            raise SourceUnavailable(f"{self.name}: {self._path.name} is {reason}")
        version = self.version()

        def check() -> None:
            if self.version() != version:
                raise SourceUnavailable(
                    f"{self.name}: the file changed while it was read; ask again. Write a new file "
                    "beside it and rename that, so that nobody reads half of it"
                )

        with self._readable() as (path, header):
            database = self._database if path == self._path else _database(path)
            connection = database.cursor()
            timer = threading.Timer(timeout_s, connection.interrupt)
            timer.start()

            def allow(seconds: float) -> None:
                nonlocal timer
                timer.cancel()
                timer = threading.Timer(seconds, connection.interrupt)
                timer.start()

            failure: type[SourceMisbehaved] = SourceBroken
            try:
                read = _csv(connection, path, header) if header else _parquet(connection, path)
                table = replace(read, check=check, allow=allow)
                failure = SourceMisbehaved  # from here on, it may depend on the rows that match
                yield table
            except duckdb.InterruptException:
                raise SourceUnavailable(f"{self.name}: it took too long") from None
            except duckdb.IOException:
                raise SourceUnavailable(f"{self.name}: the file cannot be read") from None
            except (duckdb.Error, UnicodeError) as error:
                check()
                reason = _reason(error, self._skip_lines)
                raise failure(
                    f"{self.name}: the file is not {self._form} as declared{reason}"
                ) from None
            finally:
                timer.cancel()
                connection.close()
                if database is not self._database:
                    database.close()

    def version(self) -> object:
        """See `port.Source.version`."""
        try:
            status = self._path.stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_size, status.st_ino

    @contextmanager
    def _readable(self) -> Iterator[tuple[Path, _Header | None]]:
        """Yield a path that DuckDB can read, and the header of a CSV file.

        The path is the file's own, or that of a UTF-8 copy without the lines above the header. A
        copy has a plain header. In others, DuckDB may take a line break for the end of all rows, or
        find no row. Raises SourceUnavailable, SourceMisbehaved.
        """
        encoding = "utf-8" if self._form == "parquet" else self._encoded()
        is_utf8 = encoding in ("utf-8", "utf-8-sig", "ascii")
        try:
            header = None
            if self._form == "csv":
                header = self._header("utf-8-sig" if is_utf8 else encoding)
            is_readable = header is None or (is_utf8 and not self._skip_lines and header.is_plain)
            if is_readable and not set(str(self._path)) & set("*?["):
                yield self._path, header
                return
            with tempfile.TemporaryDirectory(prefix="concordat-source-") as folder:
                copy = Path(folder) / "table"
                if header is None or is_readable:  # DuckDB would take the name for a pattern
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
                    new.write(header.end * header.lines)  # each row stays in its line
                    shutil.copyfileobj(old, new, 1024 * 1024)
                yield copy, header
        except UnicodeDecodeError:
            raise SourceBroken(
                f'{self.name}: the file is not {encoding}; say what it is, as encoding = "cp1252"'
            ) from None
        except OSError as error:
            raise SourceUnavailable(f"{self.name}: {error.strerror}") from None

    def _encoded(self) -> str:
        """Return the encoding that the file's bytes show, or the configured one.

        Exports change to UTF-8 without notice, and other encodings would read that as other names.

        Raises SourceUnavailable, and SourceMisbehaved if the file is no text.
        """
        try:
            with self._path.open("rb") as file:
                start = file.read(4)
            is_utf8 = self._encoding == "utf-8" or _is_utf8(self._path, self._encoding)
        except OSError as error:
            raise SourceUnavailable(f"{self.name}: {error.strerror}") from None
        if start.startswith((b"PK\3\4", b"\x1f\x8b", b"\xd0\xcf\x11\xe0")):
            raise SourceBroken(f"{self.name}: an archive or workbook; save it as plain CSV")
        if start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return "utf-16"
        return "utf-8" if is_utf8 or start.startswith(codecs.BOM_UTF8) else self._encoding

    def _header(self, encoding: str) -> _Header:
        """Read the header. Raises SourceMisbehaved, OSError, UnicodeDecodeError.

        If no delimiter is configured, it is the one that appears most often in the header, and
        among several the one that blanks follow least.
        """
        with self._path.open(encoding=encoding, newline="") as file:
            for _ in range(self._skip_lines):
                file.readline(LINE_BYTES_MAX)
            first, lines, read = tee(iter(lambda: file.readline(HEADER_BYTES_MAX), ""), 3)
            line = next(first, "")
            while line.startswith('"') and line.count('"') % 2 and len(line) < HEADER_BYTES_MAX:
                line += next(first, '"')  # the first cell may have line breaks
            delimiter = self._delimiter or max(
                DELIMITERS, key=lambda each: (line.count(each), -line.count(f"{each} "))
            )
            sign = delimiter if len(delimiter) == 1 else "\x1f"
            cells = csv.reader(
                (each.replace(delimiter, sign) for each in lines),
                delimiter=sign,
                skipinitialspace=sign != " ",
            )
            try:
                names = next(cells, [])
            except csv.Error as error:
                raise SourceBroken(f"{self.name}: the header is no CSV: {error}") from None
        if line.lstrip('"').startswith("sep="):
            raise SourceBroken(f"{self.name}: the first line is no header: set skip_lines = 1")
        if not any(names):
            raise SourceBroken(f"{self.name}: the file has no header")
        *_, last = whole = tuple(islice(read, cells.line_num))
        if len(whole) > 1 and "".join(whole).count('"') % 2:
            raise SourceBroken(f"{self.name}: a quotation mark in the header is not closed")
        between = re.escape(delimiter)
        quoted = rf'(^|{between}) *"[^"\r\n]*" *(?={between}|[\r\n]|$)'
        return _Header(
            delimiter,
            tuple(name.replace(sign, delimiter).strip() for name in names),
            cells.line_num,
            last[len(last.rstrip("\r\n")) :],
            '"' not in re.sub(quoted, r"\1", line),
        )


def _is_utf8(path: Path, declared: str) -> bool:
    """Return whether a file has characters beyond ASCII, and all are in UTF-8. Raises OSError.

    declared: the configured encoding. The bytes of `元` in GBK are also a letter of two bytes in
    UTF-8. Chinese, Japanese, Korean and Thai characters have three there, so one of them has to
    occur if the configured encoding is made for them.
    """
    is_wide = min("£".encode().decode(declared, "replace")) > "\u07ff"
    telling = re.compile("[^\0-\u07ff]" if is_wide else "[^\0-\x7f]")
    found = False
    try:
        with path.open(encoding="utf-8", newline="") as file:
            while text := file.read(1024 * 1024):
                found = found or (not text.isascii() and telling.search(text) is not None)
    except UnicodeDecodeError:
        return False
    return found


def _database(path: Path) -> duckdb.DuckDBPyConnection:
    """Make a database in memory that can read only this file. This takes a tenth of a second."""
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
    database.execute("SET GLOBAL TimeZone = 'UTC'")  # elsewhere, 9999 may end in the year 10000
    database.execute("SET lock_configuration = true")
    return database


def _csv(connection: duckdb.DuckDBPyConnection, path: Path, header: _Header) -> _Table:
    """Open a CSV file."""
    columns = ", ".join(f"c{place}: 'VARCHAR'" for place in range(len(header.names)))
    options = (
        "delim = ?, skip = 0, header = true, all_varchar = true, auto_detect = false, "
        "hive_partitioning = false, "
        f"columns = {{{columns}}}, quote = '\"', escape = '\"', strict_mode = true, "
        f"max_line_size = {LINE_BYTES_MAX}"
    )
    source = f"(FROM read_csv(?, {options}) SELECT *, row_number() OVER () AS number)"
    types = ("VARCHAR",) * len(header.names)
    return _Table(connection, header.names, types, source, (str(path), header.delimiter))


def _parquet(connection: duckdb.DuckDBPyConnection, path: Path) -> _Table:
    """Open a Parquet file, with the names in it: DuckDB changes those that differ only by case."""
    schema = connection.execute(
        "SELECT name, num_children, precision, type FROM parquet_schema(?)", [str(path)]
    ).fetchall()
    names: list[str] = []
    refused = {}
    place = 1
    while place < len(schema):
        if (schema[place][2] or 0) > DIGITS_MAX:
            refused[len(names)] = "WIDE DECIMAL"
        elif schema[place][3] == "INT96":
            refused[len(names)] = "INT96"
        names.append(schema[place][0])
        inner = 1
        while inner:  # a nested column is followed by what it is made of
            inner += (schema[place][1] or 0) - 1
            place += 1
    source = "read_parquet(?, file_row_number = true, hive_partitioning = false)"
    if "file_row_number" in map(str.casefold, names):  # a slower way, which needs no such column
        rows = "read_parquet(?, hive_partitioning = false)"
        source = f"(FROM {rows} SELECT *, row_number() OVER () - 1)"
    types = connection.execute(f"DESCRIBE FROM {source}", [str(path)]).fetchall()
    columns = ", ".join(f"c{place}" for place in range(len(names)))
    return _Table(
        connection,
        tuple(names),
        tuple(refused.get(place, row[1]) for place, row in enumerate(types[:-1])),
        f"(FROM {source} AS t({columns}, number) SELECT {columns}, number + 1 AS number)",
        (str(path),),
    )


def _shown(place: int, declared: str, field: SourceField) -> str:
    """Select a column, as DuckDB's text if Python's own type would lose or change something."""
    if declared == "FLOAT":
        return f"CAST(CAST(c{place} AS VARCHAR) AS DOUBLE)"
    is_written = field.type in ("date", "timestamp") or (
        field.type == "text" and re.match(r"ENUM|TIME|DATE|UUID", declared)
    )
    return f"CAST(c{place} AS VARCHAR)" if is_written and declared != "VARCHAR" else f"c{place}"


def _rows(found: Any, check: Callable[[], None]) -> Iterator[Sequence[object]]:
    """Yield rows as they arrive.

    check: raises if the file has changed. It is called before the rows that were just read are
    passed on.
    """
    for page in pages(found.fetchmany):
        check()
        yield from page


def _pushed(
    condition: Condition, place: int, declared: str, written: Notation | None
) -> tuple[str, Sequence[Any], bool] | None:
    """Make DuckDB's part of a condition, or None if it has none.

    Returns the clause, its values, and whether every row that passes also matches. Values that
    DuckDB cannot read pass, and texts in another notation, which it may read wrongly. So do numbers
    that a spreadsheet may have rounded. A column without a notation has none.
    """
    column = f"c{place}"
    rounded = f" OR contains({column}, 'E+') OR contains({column}, 'e+')" if written else ""
    operator = condition.operator
    wanted = condition.value if operator == "in" else (condition.value,)
    if condition.field.type == "text" and declared == "VARCHAR":
        beyond = f"strlen({column}) <> length({column})"
        if operator not in ("=", "in"):
            return f"{column} {operator} ? OR {beyond}{rounded}", wanted, False
        spelled, is_complete = spellings(wanted)
        clause = f"{column} IN ({', '.join('?' * len(spelled))}){rounded}"
        return clause if is_complete else f"{clause} OR {beyond}", spelled, False
    if condition.field.type in ("integer", "decimal"):
        if condition.field.type == "integer" and _INTEGERS.fullmatch(declared):
            marks = f"({', '.join('?' * len(wanted))})" if operator == "in" else "?"
            return f"{column} {operator} {marks}", wanted, True
        bounds: list[tuple[Any, Any]] = [near(Decimal(value)) for value in wanted]
        if declared == "VARCHAR" and written is not None:
            text = f"trim({column})"
            if written == "comma":
                text = f"replace(replace({text}, '.', ''), ',', '.')"
            read = f"TRY_CAST({text} AS DOUBLE)"
            clause, values, _ = _around(read, operator, bounds, column, written)
            return f"{clause}{rounded}", values, False
        if re.match(r"DECIMAL|FLOAT|DOUBLE", declared) or _INTEGERS.fullmatch(declared):
            return _around(column, operator, bounds)
    if condition.field.type in ("date", "timestamp"):
        moments = [datetime.fromisoformat(value).replace(tzinfo=None) for value in wanted]
        if not all(LONG_AGO < moment < FAR_AHEAD for moment in moments):
            return None
        bounds = [(moment - DAY, moment + DAY) for moment in moments]
        if _MOMENTS.fullmatch(declared) or written == "year-first":
            return _around(f"TRY_CAST({column} AS TIMESTAMP)", operator, bounds, column, written)
        if written is not None:
            read = f"try_strptime({column}, {_FORMATS[written]})"
            return _around(read, operator, bounds, column, written)
    return None


def _around(
    value: str,
    operator: str,
    bounds: Sequence[tuple[Any, Any]],
    cell: str | None = None,
    written: Notation | None = None,
) -> tuple[str, Sequence[Any], bool]:
    """Make a clause in which each requested value stands for all between its bounds.

    cell: the column, if `value` may be NULL where it is not. written: the notation of its texts.
    Other texts pass: of `01.02.24`, DuckDB would make the year 24.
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
    if written is not None:
        clause += f" OR NOT regexp_full_match({cell}, ?)"
        values = [*values, locale_formats.PATTERNS[written]]
    return clause, values, False


def _odd(table: _Table, columns: Sequence[_Texts]) -> Sequence[_Texts]:
    """Return the columns that may have an unusual notation: `1.000` may be a thousand.

    Reads the file once.
    """
    if not columns:
        return ()
    tests = [
        f"bool_or(contains(c{place}, ',') OR c{place} LIKE '%.___%')"
        if kind in _NUMBERS
        else f"bool_or(trim(c{place}) NOT LIKE '____-%')"
        for place, kind in columns
    ]
    found = table.ask(", ".join(tests)).fetchone()
    return [column for column, is_odd in zip(columns, found, strict=True) if is_odd]


def _fitting(
    table: _Table, columns: Sequence[_Texts], others: Collection[int]
) -> Mapping[_Texts, Collection[Collection[Notation]]]:
    """Return the notations that the cells of each column fit: each combination that occurs, but
    none.

    A number without point or comma shows nothing. If commas separate the cells and no cell has a
    decimal comma, the points in decimals are no thousands points. Those in integers may be. Reads
    the file once or twice. others: places of columns that have no numbers.
    """
    if not columns:
        return {}
    has_points = (
        table.values[-1] == ","
        and any(kind == "decimal" for _, kind in columns)
        and not _has_decimal_comma(table, others)
    )
    kinds = []
    patterns = []
    for place, kind in columns:
        is_number = kind in _NUMBERS
        notations = locale_formats.NUMBERS if is_number else locale_formats.DATES
        tests = dict.fromkeys(notations, f"regexp_full_match(c{place}, ?)")
        if kind == "decimal" and has_points:
            tests["comma"] += f" AND contains(c{place}, ',')"
        fits = ", ".join(tests.values())
        has_sign = f"contains(c{place}, '.') OR contains(c{place}, ',')"
        telling = has_sign if is_number else f"c{place} IS NOT NULL"
        kinds.append(f"list(DISTINCT [{fits}]) FILTER ({telling})")
        patterns += [f"{_BLANK}({locale_formats.PATTERNS[each]}){_BLANK}" for each in notations]
    found = table.ask(", ".join(kinds), before=patterns).fetchone()
    return {
        column: [
            tuple(
                compress(
                    locale_formats.NUMBERS if column[1] in _NUMBERS else locale_formats.DATES, fits
                )
            )
            for fits in combinations or ()
            if any(fits)
        ]
        for column, combinations in zip(columns, found, strict=True)
    }


def _has_decimal_comma(table: _Table, others: Collection[int]) -> bool:
    """Return whether a cell is a number only if its comma is the decimal sign.

    others: places of columns that have no numbers.
    """
    tests = [
        f"(contains(c{place}, ',') AND regexp_full_match(c{place}, ?) "
        f"AND NOT regexp_full_match(c{place}, ?))"
        for place in range(len(table.names))
        if place not in others
    ]
    patterns = [locale_formats.PATTERNS["comma"], locale_formats.PATTERNS["point"]] * len(tests)
    found = table.ask("1", rest=f"WHERE {' OR '.join(tests)} LIMIT 1", values=patterns)
    return found.fetchone() is not None


def _guessed(table: _Table) -> list[FieldType]:
    """Guess the type of each CSV column: one that all of its cells fit, except blank ones."""
    sample = replace(table, source=f"(FROM {table.source} LIMIT {GUESSED_ROWS})")
    types: list[FieldType] = []
    for first in range(0, len(table.names), GUESSED_AT_ONCE):
        places = range(first, min(first + GUESSED_AT_ONCE, len(table.names)))
        fits = ", ".join(
            f"bool_and(regexp_full_match(trim(c{place}), ?)) FILTER (trim(c{place}) <> '')"
            for place in places
            for _ in _GUESSES
        )
        patterns = [pattern for _ in places for _, pattern in _GUESSES]
        found = iter(sample.ask(fits, before=patterns).fetchone())
        for _ in places:
            fitting = [kind for kind, _ in _GUESSES if next(found)]
            types.append(fitting[0] if fitting else "text")
    return types


def _field_type(declared: str) -> FieldType | None:
    """Return the field type that a Parquet column can feed unchanged, or None."""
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


def _reason(error: Exception, skipped: int) -> str:
    """Return DuckDB's reason for an error, and the file's line. skipped: lines that DuckDB did not
    see.

    The rest of DuckDB's text is left out, because it quotes the file.
    """
    text = str(error)
    line = re.search(r"CSV Error on Line: ([0-9]+)", text)
    place = f", at line {int(line[1]) + skipped}" if line else ""
    for said, reason in _REASONS.items():
        if found := re.search(said, text):
            return f"{place}: {found.expand(reason)}"
    return place


_REASONS = {
    "not utf-8 encoded": 'it is not UTF-8; say what it is, as encoding = "cp1252"',
    r"Original Line: \s*\x1a\s": "a DOS end mark (the character 1A) stands there; remove it",
    r"Line: 2\n(?:.*\n)+?Expected Number of Columns: ([0-9]+) Found: ([0-9]+)": (
        r"\2 cells under \1 columns; if lines stand above the header, say how many with skip_lines"
    ),
    "Expected Number of Columns: ([0-9]+) Found: ([0-9]+)": (
        r"\2 cells under \1 columns; put a column without empty cells last, because Excel leaves "
        "out empty ones at the end of a row, and put cells with a delimiter into quotation marks"
    ),
    "unterminated quote": "a quotation mark is not closed",
    "Maximum line size": f"the line has more than {LINE_BYTES_MAX} bytes",
    "invalid state": "lines end in different ways, or a quotation mark stands in a cell",
}
