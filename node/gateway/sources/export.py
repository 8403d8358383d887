"""Writes one snapshot of a source as a Parquet or CSV file, using DuckDB.

If the source provides a `Snapshot`, DuckDB converts and filters its values (`casts`). Otherwise the
rows of one `stream` are piped to it. Either way, the file has the values that lookups return:

| field type | Parquet                                     | CSV                            |
|------------|---------------------------------------------|--------------------------------|
| text       | string                                      | `""` if empty; nothing is null |
| integer    | 64-bit integer                              | `-12`                          |
| decimal    | decimal, or double if the snapshot has that | `12.50`, with any precision    |
| boolean    | boolean                                     | `true`, `false`                |
| date       | date                                        | `2024-01-31`                   |
| timestamp  | microseconds; in UTC if it has a time zone  | `2024-01-31T09:00:00+00:00`    |
"""

import codecs
import re
import shutil
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import chain, islice
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Literal

import duckdb

from common.conditions import TimeZoneMismatch
from contracts.catalogue import Query, SourceField
from node.gateway.sources.base import (
    UNLIMITED,
    Row,
    Source,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
    required_fields,
)
from node.gateway.sources.casts import (
    TIMESTAMPTZ,
    ZONED_TYPES,
    Cast,
    build_cast,
    build_match,
    can_cast,
    list_sort_keys,
    widen_float,
)
from node.gateway.sources.copy_runner import PIECE_BYTES_MAX, CopyRunner
from node.gateway.sources.line_sorter import LineSorter
from node.gateway.sources.snapshots import CsvSnapshot, FileSnapshot, Snapshot, SnapshotColumn

FileFormat = Literal["parquet", "csv"]

MEMORY_LIMIT = "192MiB"
"""DuckDB's memory limit for one export. Only the rows of a file may spill to disk."""

THREADS = 2
"""Number of DuckDB's threads for a file. The other cores are left to lookups and consensus."""

PARALLEL_COLUMNS_MAX = 32
"""Wider tables get one thread, since each has buffers per column that the limit does not cover."""

ROW_BYTES_MAX = 16 * 1024 * 1024
"""Maximum size of a piped row, as CSV."""

LOOKAHEAD_BYTES = 1024 * 1024
"""Size of the first rows of a `stream`, from which the types of decimals and times are chosen."""

PRECISION_MAX = 38
"""The most digits that readers of Parquet commonly support."""

DEFAULT_SCALE = 18
"""Digits after the point, for decimals whose source neither declares them nor can be scanned."""

SORT_KEYS_MAX, SORT_KEY_BYTES = 8, 256
"""Wide rows that agree in this many sort keys, or bytes of them, are ordered by their CSV."""

MERGED_ROWS, MERGED_CELLS_MAX = 122_880, 16_000_000
"""DuckDB merges this many sorted rows at once. With more cells, they exceed `MEMORY_LIMIT`."""

_OPTIONS = {"parquet": "FORMAT parquet, ROW_GROUP_SIZE_BYTES '16MB'", "csv": "FORMAT csv, HEADER"}

_VALUE_TYPES = {
    "integer": "BIGINT",
    "boolean": "BOOLEAN",
    "date": "DATE",
    "timestamp": "TIMESTAMP",
}

_PROBLEMS = {
    "invalid": (
        "{name} is published as {type}, but the source has a value that is invalid or ambiguous "
        "for that type; correct the value or the field's type, or declare the source's "
        "decimal_sign, dates or null_values"
    ),
    "wide": (
        "{name} has a number with more digits than its Parquet column can hold without rounding; "
        "export it as CSV"
    ),
    "mixed": "{name} has times with and without a time zone; use one format for all",
}
"""Messages for the errors that statements raise. They name the field, but never a value."""


class ExportCancelled(SourceUnavailable):
    """The caller cancelled the export."""


@dataclass(frozen=True, slots=True)
class _Column:
    """A column of the export.

    Attributes:
        decimal_type: The DuckDB type of a decimal in Parquet.
        native: An expression that has this type already, if the source has one.
        has_zone: Whether all timestamps have a time zone or none has. None if unknown.
    """

    field: SourceField
    cast: Cast
    decimal_type: str = f"DECIMAL({PRECISION_MAX},{DEFAULT_SCALE})"
    native: str | None = None
    has_zone: bool | None = None


@dataclass(frozen=True, slots=True)
class _Plan:
    """What to export. `rows` is the SQL that follows FROM; it may read `chunks` from the pipe."""

    rows: str
    columns: Sequence[_Column]
    chunks: Iterable[bytes] = ()


def write_export(
    source: Source,
    *,
    fields: Sequence[SourceField],
    query: Query,
    file_format: FileFormat,
    write: Callable[[bytes], None],
    cancelled: threading.Event,
    timeout_s: float,
    create_spill_directory: Callable[[], TemporaryDirectory[str]] = TemporaryDirectory,
) -> int:
    """Write the rows that match a query as one file, ordered by their values. Blocking.

    Memory is bounded, and no thread or temporary file outlives the call.

    Args:
        write: Receives the file in pieces of at most 1 MiB, in order, on any thread. Its
            errors are propagated. After any error, the caller must discard what was written.
        create_spill_directory: For sorting a file, which is plaintext on this machine already. Any
            other source sorts its own rows, and none of them reaches the disk.

    Returns:
        The number of rows.

    Raises:
        ExportCancelled: `cancelled` was set.
        QueryRefused: The source has no snapshots, or a condition cannot be evaluated.
        SourceUnavailable: The source is down, timed out, or changed while it was read.
        SourceDataError: A value does not fit its field's type.
    """
    query = replace(query, select_all=True, sorted_rows_max=UNLIMITED)
    required = required_fields(fields, query)
    deadline_s = time.monotonic() + timeout_s

    def check() -> None:
        if cancelled.is_set():
            raise ExportCancelled("the export was cancelled")
        if time.monotonic() > deadline_s:
            raise SourceUnavailable(f"{source.name}: the export timed out", cause="timeout")

    def stream(subset: Sequence[SourceField]) -> Generator[Row]:
        return source.stream_snapshot(fields=subset, query=query, timeout_s=timeout_s)

    def run(runner: CopyRunner, plan: _Plan) -> int:
        select = _build_select(plan, file_format)
        return runner.copy(select, _OPTIONS[file_format], plan.chunks, write)

    check()
    try:
        with (
            source.cancel_on(cancelled),
            source.open_snapshot(fields=fields, query=query, timeout_s=timeout_s) as snapshot,
            _translate_errors(source.name, required),
        ):
            if isinstance(snapshot, FileSnapshot) and _is_supported(snapshot, required):
                with create_spill_directory() as directory:
                    export = _FileExport(snapshot, file_format, directory, check)
                    return export.write(fields, query, write)
            with CopyRunner(check, threads=1, memory_limit=MEMORY_LIMIT, path=None) as runner:
                if isinstance(snapshot, CsvSnapshot) and _is_supported(snapshot, required):
                    return run(runner, _plan_bulk(snapshot, fields, query, runner.input_path))
                with _open_stream(stream, fields, file_format, runner.input_path, check) as plan:
                    return run(runner, plan)
    except SourceUnavailable:
        check()  # the cause may be an interrupt
        raise
    except duckdb.Error as error:  # its message may quote a row
        raise SourceDataError(
            f"{source.name}: the rows cannot be exported ({type(error).__name__}); each must be "
            f"valid UTF-8 of at most {ROW_BYTES_MAX} bytes"
        ) from None


class _FileExport:
    """Sorts a file, using a private directory for what exceeds the memory limit."""

    def __init__(
        self,
        snapshot: FileSnapshot,
        file_format: FileFormat,
        directory: str,
        check: Callable[[], None],
    ) -> None:
        self._snapshot, self._directory, self._check_cancelled = snapshot, directory, check
        self._format: FileFormat = file_format
        # The ledger may share the disk, and a node stops if it cannot write a block.
        self._free_bytes_min = shutil.disk_usage(directory).free // 2

    def write(
        self, fields: Sequence[SourceField], query: Query, write: Callable[[bytes], None]
    ) -> int:
        """See `write_export`. DuckDB sorts fastest, but runs out of memory on many wide rows."""
        threads = THREADS if len(self._snapshot.columns) <= PARALLEL_COLUMNS_MAX else 1
        with self._open_runner(threads) as runner, TemporaryFile(dir=self._directory) as output:
            plan = _plan_file(self._snapshot, fields, query, runner, self._format)
            order = ", ".join(f"{key} NULLS FIRST" for key in _list_keys(plan, self._format))
            select = f"{_build_select(plan, self._format)} ORDER BY {order}"
            with suppress(duckdb.OutOfMemoryException), self._report_first_column(plan):
                if _may_fit_in_memory(plan, runner):
                    count = runner.copy(select, _OPTIONS[self._format], (), output.write)
                    output.seek(0)
                    while piece := output.read(PIECE_BYTES_MAX):
                        self._check()
                        write(piece)
                    return count
        with closing(LineSorter(self._directory)) as sorter:
            with self._open_runner() as runner, self._report_first_column(plan):
                select = _build_lines(plan, self._format)
                runner.copy(select, "FORMAT csv, HEADER false", (), sorter.write)
            with self._open_runner() as runner:
                select = _read_lines(plan, self._format, runner.input_path)
                return runner.copy(select, _OPTIONS[self._format], sorter.merge(), write)

    def _open_runner(self, threads: int = 1) -> CopyRunner:
        return CopyRunner(
            self._check,
            threads=threads,
            memory_limit=MEMORY_LIMIT,
            path=self._snapshot.path,
            spill_directory=self._directory,
        )

    def _check(self) -> None:
        self._check_cancelled()
        if shutil.disk_usage(self._directory).free < self._free_bytes_min:
            detail = "the provider's node has too little disk space to sort the export"
            error = SourceUnavailable(detail, public_detail=detail)
            error.operator_remedy = "Free disk space, or move node.spool to a larger disk."
            raise error

    @contextmanager
    def _report_first_column(self, plan: _Plan) -> Iterator[None]:
        """Blame the first invalid column, so as not to show which invalid row is stored first."""
        try:
            yield
        except duckdb.InvalidInputException:
            with self._open_runner() as runner:
                for column in plan.columns:
                    select = _build_select(replace(plan, columns=[column]), self._format)
                    runner.fetch_row(f"SELECT max(COLUMNS(*)) FROM ({select})")
            raise


def _may_fit_in_memory(plan: _Plan, runner: CopyRunner) -> bool:
    """Return whether it is worth trying DuckDB's sort, which converts the rows before it fails."""
    rows_max = MERGED_CELLS_MAX // len(plan.columns)
    excess = f"SELECT 1 FROM {plan.rows} LIMIT 1 OFFSET {rows_max}"
    return rows_max >= MERGED_ROWS or runner.fetch_row(excess) is None


def _list_keys(plan: _Plan, file_format: FileFormat) -> Iterator[str]:
    """Yield the sort keys for the query of `_build_select`."""
    for index, column in enumerate(plan.columns):
        yield from list_sort_keys(column.field, f"checked.v{index}")
        if _get_output_type(column, file_format) == "DOUBLE":
            yield f"signbit(checked.v{index})"  # -0 equals 0


def _build_lines(plan: _Plan, file_format: FileFormat) -> str:
    """Build a query whose rows are single lines of CSV, and in order if sorted bytewise."""
    first_keys = islice(_list_keys(plan, file_format), SORT_KEYS_MAX)
    keys = ", ".join(f"{key}, 'ASC NULLS FIRST'" for key in first_keys)
    select = _build_select(plan, file_format, f'create_sort_key({keys}) AS "sort key"')
    cells = [f'hex("sort key"[:{SORT_KEY_BYTES}])']
    for column in plan.columns:
        cell = f'"{column.field.name}"'
        if column.field.type == "text":
            cell = f"replace(replace({cell}, '%', '%25'), chr(10), '%0A')"
        elif _get_output_type(column, file_format) == "DOUBLE":  # the cast misprints some
            cell = f"to_json({cell})"
        cells.append(cell)
    return f"SELECT {', '.join(cells)} FROM ({select})"


def _read_lines(plan: _Plan, file_format: FileFormat, path: str) -> str:
    """Build a query that turns the rows of `_build_lines` into those of `_build_select`."""
    outputs = []
    for index, column in enumerate(plan.columns, start=1):
        cell = f"c{index}::{_get_output_type(column, file_format)}"
        if column.field.type == "text":
            cell = f"replace(replace({cell}, '%0A', chr(10)), '%25', '%')"
        outputs.append(f'{cell} AS "{column.field.name}"')
    return f"SELECT {', '.join(outputs)} FROM {_read_pipe(path, ['VARCHAR'] * (len(outputs) + 1))}"


def _get_output_type(column: _Column, file_format: FileFormat) -> str:
    if file_format == "csv":
        return "VARCHAR"
    if column.field.type == "decimal":
        return column.decimal_type
    return TIMESTAMPTZ if column.has_zone else _VALUE_TYPES.get(column.field.type, "VARCHAR")


def _is_supported(snapshot: Snapshot, fields: Sequence[SourceField]) -> bool:
    columns = [(field, snapshot.columns[field.name]) for field in fields]
    time_types = {column.type for field, column in columns if field.type == "timestamp"}
    # One pass cannot tell in advance whether times that are stored as text have a time zone. And
    # placeholders are spelled as Python spells a time, which databases do not.
    needs_python = "VARCHAR" in time_types or any(
        ":" in each for _, column in columns for each in column.null_values
    )
    if isinstance(snapshot, CsvSnapshot) and time_types and needs_python:
        return False
    return all(can_cast(field, column) for field, column in columns)


def _plan_file(
    snapshot: FileSnapshot,
    fields: Sequence[SourceField],
    query: Query,
    runner: CopyRunner,
    file_format: FileFormat,
) -> _Plan:
    """Plan the export of a file, and scan it for the types that it does not declare."""
    casts = {
        field.name: build_cast(
            field,
            snapshot.columns[field.name],
            null_values=snapshot.columns[field.name].null_values,
            may_be_rounded=snapshot.may_be_rounded,
        )
        for field in required_fields(fields, query)
    }
    rows = f"{snapshot.relation} WHERE {_build_filter(query, casts)}"
    columns: dict[str, _Column] = {}
    unmeasured: list[str] = []
    for field in fields:
        cast, declared = casts[field.name], widen_float(snapshot.columns[field.name])
        column = _Column(field, cast)
        if field.type == "timestamp":
            first = f"SELECT {cast.has_zone} FROM {rows} AND NOT {cast.is_null} LIMIT 1"
            (has_zone,) = runner.fetch_row(first) or (declared.type in ZONED_TYPES,)
            column = replace(column, has_zone=has_zone)
        elif field.type == "decimal" and re.match("DECIMAL|DOUBLE", declared.type):
            column = replace(column, decimal_type=declared.type, native=declared.sql)
        elif field.type == "decimal" and file_format == "parquet":
            unmeasured.append(field.name)
        columns[field.name] = column
    if unmeasured:
        measured = _measure_decimals(runner, rows, [casts[name] for name in unmeasured])
        for name, decimal_type in zip(unmeasured, measured, strict=True):
            columns[name] = replace(columns[name], decimal_type=decimal_type)
    return _Plan(rows, list(columns.values()))


def _measure_decimals(runner: CopyRunner, rows: str, casts: Sequence[Cast]) -> Iterator[str]:
    """Yield, for each column, a type that is wide enough for all its values if there is one."""
    values = ", ".join(f"{cast.value} AS v{index}" for index, cast in enumerate(casts))
    widths = ", ".join(
        f"[max({_whole_digits(f'v{index}')}), max({_scale(f'v{index}')})]"
        for index in range(len(casts))
    )
    for whole, scale in (
        runner.fetch_row(f"SELECT {widths} FROM (SELECT {values} FROM {rows})") or ()
    ):
        whole_digits = min(whole or 0, PRECISION_MAX)
        fitting = min(scale or 0, PRECISION_MAX - whole_digits)
        # Up to 18 digits are stored in 64 bits, which is much faster.
        yield f"DECIMAL({18 if whole_digits + fitting <= 18 else PRECISION_MAX},{fitting})"


def _whole_digits(decimal: str) -> str:
    length = f"coalesce(nullif(strpos({decimal}, '.'), 0) - 1, strlen({decimal}))"
    return f"{length} - starts_with({decimal}, '-')::INTEGER"


def _scale(decimal: str) -> str:
    return f"coalesce(strlen({decimal}) - nullif(strpos({decimal}, '.'), 0), 0)"


def _plan_bulk(
    snapshot: CsvSnapshot, fields: Sequence[SourceField], query: Query, path: str
) -> _Plan:
    by_name = {field.name: field for field in required_fields(fields, query)}
    columns: dict[str, _Column] = {}
    types = []
    for index, (name, declared) in enumerate(snapshot.columns.items()):
        cell = replace(declared, sql=f"c{index}")
        # Read as text what DuckDB may fail to parse, such as NaN, so that errors name the field.
        if declared.type.startswith("DECIMAL"):
            cell = SnapshotColumn(cell.sql, notation="point")
        elif re.match("DATE|TIMESTAMP", declared.type):
            cell = SnapshotColumn(cell.sql)
        types.append(cell.type)
        has_zone = declared.type == TIMESTAMPTZ
        cast = build_cast(by_name[name], cell, null_values=declared.null_values)
        column = _Column(by_name[name], replace(cast, has_zone=str(has_zone)), has_zone=has_zone)
        if re.match("DECIMAL|DOUBLE", declared.type):
            native = cell.sql if cell.type == "DOUBLE" else None
            column = replace(column, decimal_type=declared.type, native=native)
        columns[name] = column
    casts = {name: column.cast for name, column in columns.items()}
    rows = f"{_read_pipe(path, types)} WHERE {_build_filter(query, casts)}"
    # DuckDB drops one leading byte order mark, which must not be part of the first value.
    chunks = chain([codecs.BOM_UTF8], snapshot.chunks)
    return _Plan(rows, [columns[field.name] for field in fields], chunks)


@contextmanager
def _open_stream(
    stream: Callable[[Sequence[SourceField]], Generator[Row]],
    fields: Sequence[SourceField],
    file_format: FileFormat,
    path: str,
    check: Callable[[], None],
) -> Iterator[_Plan]:
    """Provide the plan for a source that is read row by row.

    Parquet declares before the first row whether a column has a time zone. If the first rows do not
    show that, those columns are searched for a value, and the export starts again.
    """
    with closing(stream(fields)) as rows:
        plan = _plan_stream(rows, fields, path, check, zones={})
        timestamps = [column for column in plan.columns if column.field.type == "timestamp"]
        undecided = [column.field for column in timestamps if column.has_zone is None]
        if file_format == "csv" or not undecided:
            yield plan
            return
    known = {each.field.name: each.has_zone for each in timestamps if each.has_zone is not None}
    try:
        with closing(stream(undecided)) as rows:
            zones = _find_time_zones(rows, undecided, check)
        with closing(stream(fields)) as rows:
            yield _plan_stream(rows, fields, path, check, zones=zones | known)
    except SourceNotReached as error:  # the first pass did reach it
        raise SourceUnavailable(str(error), cause="interrupted") from None


def _find_time_zones(
    rows: Iterable[Row], fields: Sequence[SourceField], check: Callable[[], None]
) -> dict[str, bool]:
    """Return whether each field's first timestamp has a time zone, or False if all are null."""
    found: dict[str, bool] = {}
    for row in rows:
        check()
        for field, value in zip(fields, row, strict=True):
            if value is not None:
                found.setdefault(field.name, str(value).endswith("+00:00"))
        if len(found) == len(fields):
            break
    return {field.name: found.get(field.name, False) for field in fields}


def _plan_stream(
    rows: Iterator[Row],
    fields: Sequence[SourceField],
    path: str,
    check: Callable[[], None],
    *,
    zones: Mapping[str, bool],
) -> _Plan:
    """Plan the export of canonical rows, choosing the types from the first ones or from `zones`."""
    first_rows = list(_take(rows, LOOKAHEAD_BYTES, check))
    has_all_rows = sum(len(line) for _, line in first_rows) < LOOKAHEAD_BYTES
    columns = []
    for index, field in enumerate(fields):
        cell = f"c{index}"
        value = f"CAST({cell} AS {_VALUE_TYPES.get(field.type, 'VARCHAR')})"
        column = _Column(field, Cast(f"({cell} IS NULL)", value, f"ends_with({cell}, '+00:00')"))
        seen = [str(row[index]) for row, _ in first_rows if row[index] is not None]
        if field.type == "timestamp" and seen:
            column = replace(column, has_zone=seen[0].endswith("+00:00"))
        elif field.type == "timestamp":
            column = replace(column, has_zone=False if has_all_rows else zones.get(field.name))
        elif field.type == "decimal" and seen:
            column = replace(column, decimal_type=_choose_decimal_type(seen))
        columns.append(column)
    later = iter(lambda: b"".join(line for _, line in _take(rows, 64 * 1024, check)), b"")
    chunks = chain([b"".join(line for _, line in first_rows)], later)
    return _Plan(_read_pipe(path, ["VARCHAR"] * len(fields)), columns, chunks)


def _take(
    rows: Iterator[Row], size_bytes: int, check: Callable[[], None]
) -> Iterator[tuple[Row, bytes]]:
    """Yield the next rows, each with its line of CSV, until the lines have at least this size."""
    for row in rows:
        check()
        cells = [
            "" if value is None else '"' + str(value).replace('"', '""') + '"' for value in row
        ]
        line = f"{','.join(cells)}\n".encode()
        yield row, line
        size_bytes -= len(line)
        if size_bytes <= 0:
            return


def _choose_decimal_type(decimals: Sequence[str]) -> str:
    """Return the default type if these values fit, or else one with spare digits on both sides."""
    parts = [decimal.lstrip("-").partition(".") for decimal in decimals]
    scale_min = max(len(fraction.rstrip("0")) for _, _, fraction in parts)
    scale_max = PRECISION_MAX - max(len(whole) for whole, _, _ in parts)
    fits_default = scale_min <= DEFAULT_SCALE <= scale_max or scale_min > scale_max
    scale = DEFAULT_SCALE if fits_default else (scale_min + scale_max) // 2
    return f"DECIMAL({PRECISION_MAX},{scale})"


def _read_pipe(path: str, types: Sequence[str]) -> str:
    columns = ", ".join(f"c{index}: '{each}'" for index, each in enumerate(types))
    return (
        f"read_csv('{path}', columns = {{{columns}}}, header = false, auto_detect = false, "
        "delim = ',', quote = '\"', escape = '\"', new_line = '\\n', allow_quoted_nulls = false, "
        f"max_line_size = {ROW_BYTES_MAX}, buffer_size = {ROW_BYTES_MAX})"
    )


def _build_filter(query: Query, casts: Mapping[str, Cast]) -> str:
    """Translate the conditions. A row that fails one of them cannot cause an error in another."""
    if not query.conditions:
        return "true"
    matches, errors = [], []
    for condition in query.conditions:
        field, cast = condition.field, casts[condition.field.name]
        matches.append(build_match(condition, cast))
        error = _fail("invalid", field)
        if field.type == "timestamp":
            zone = f"if({cast.has_zone}, {_fail('zoned', field)}, {_fail('naive', field)})"
            error = f"if({cast.value} IS NULL, {error}, {zone})"
        errors.append(f"WHEN {matches[-1]} IS NULL THEN {error}")
    return f"coalesce({' AND '.join(matches)}, CASE {' '.join(errors)} END)"


def _build_select(plan: _Plan, file_format: FileFormat, *more_outputs: str) -> str:
    """Build a query whose inner part validates the values, and whose outer part formats them."""
    inner, outer = [], [*more_outputs]
    for index, column in enumerate(plan.columns):
        field, cast = column.field, column.cast
        value, output = cast.value, f"v{index}"
        if field.type == "timestamp":
            inner.append(f"{cast.has_zone} AS z{index}")
            output = _format_timestamp(column, output, f"z{index}", file_format)
        elif field.type == "decimal" and file_format == "parquet":
            if column.native:
                is_valid = (
                    f"isfinite({column.native})" if column.decimal_type == "DOUBLE" else "true"
                )
                value = f"if({is_valid} AND NOT {cast.is_null}, {column.native}, NULL)"
            else:
                output = _format_decimal(column, output)
        invalid = f"if({cast.is_null}, NULL, {_fail('invalid', field)})"
        inner.append(f"coalesce({value}, {invalid}) AS v{index}")
        outer.append(f'{output} AS "{field.name}"')
    return f"SELECT {', '.join(outer)} FROM (SELECT {', '.join(inner)} FROM {plan.rows}) checked"


def _format_decimal(column: _Column, value: str) -> str:
    scale = column.decimal_type.partition(",")[2].rstrip(")")
    trimmed = f"rtrim({value}, '0')"
    is_exact = f"if({_scale(value)} <= {scale}, true, {_scale(trimmed)} <= {scale})"
    return (
        f"coalesce(if({is_exact}, TRY_CAST({value} AS {column.decimal_type}), NULL), "
        f"if({value} IS NULL, NULL, {_fail('wide', column.field)}))"
    )


def _format_timestamp(column: _Column, value: str, has_zone: str, file_format: FileFormat) -> str:
    if file_format == "csv":
        output = f"replace(strftime({value}, '%Y-%m-%dT%H:%M:%S.%f'), '.000000', '')"
        output += f" || if({has_zone}, '+00:00', '')"
    else:
        output = f"make_timestamptz(epoch_us({value}))" if column.has_zone else value
    if column.has_zone is None:
        return output
    is_mixed = f"{value} IS NOT NULL AND {has_zone} <> {column.has_zone}"
    return f"if({is_mixed}, {_fail('mixed', column.field)}, {output})"


def _fail(problem: str, field: SourceField) -> str:
    return f"error('{problem} {field.name}')"


@contextmanager
def _translate_errors(source: str, fields: Sequence[SourceField]) -> Iterator[None]:
    """Translate the errors of `_fail`. The source can explain DuckDB's other errors better."""
    try:
        yield
    except duckdb.OutOfMemoryException:
        detail = "the rows are too large for the memory of an export; request fewer fields"
        raise SourceDataError(f"{source}: {detail}", public_detail=detail) from None
    except duckdb.InvalidInputException as error:
        problem, _, name = str(error).removeprefix("Invalid Input Error: ").partition(" ")
        types = {field.name: field.type for field in fields}
        if problem in ("zoned", "naive") and name in types:
            raise TimeZoneMismatch(name, source_has_zone=problem == "zoned") from None
        if problem not in _PROBLEMS or name not in types:
            raise
        detail = _PROBLEMS[problem].format(name=name, type=types[name])
        raise SourceDataError(f"{source}: {detail}", public_detail=detail) from None
