"""A source backed by a CSV, Parquet or JSON file or a spreadsheet.

Parquet is read as it is. Any other format is parsed once per edition (`editions`), and kept in
memory. No edition is served before `file_checks` has examined it, and lookups use `file_indexes`.
Conditions are pushed down to DuckDB, with extensions and other file access disabled, and
`convert_and_filter` evaluates them again. Errors give the location of a problem, but never the
file's content.
"""

from __future__ import annotations

import difflib
import os
import stat
import threading
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Literal
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary

import duckdb
import structlog
from cachetools import LRUCache

from common.identifiers import BLANKS
from contracts.access_modes import naming_conditions
from contracts.catalogue import FIELDS_MAX, Condition, Query, QueryRefused, SourceField
from node.gateway.sources import csv_files, file_checks, file_indexes, number_columns
from node.gateway.sources.base import (
    NO_NOTATIONS,
    PROBE_TIMEOUT_S,
    SCAN_TIMEOUT_S,
    Column,
    ColumnNotFound,
    ColumnScan,
    EmptySource,
    FieldMismatch,
    Notations,
    Row,
    Source,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
    check_deadline,
    choose_row_limit,
    convert_and_filter,
    fetch_pages,
    find_column,
    get_codec,
    required_fields,
)
from node.gateway.sources.casts import can_cast, select_losslessly
from node.gateway.sources.coercion import LEADING_ZERO_PATTERN, UnconvertibleText
from node.gateway.sources.column_queries import ColumnMemo, EditionMemo, select_cells
from node.gateway.sources.digests import LocalFile
from node.gateway.sources.editions import (
    EditionLoader,
    EditionPending,
    is_worth_copying,
    read_version,
)
from node.gateway.sources.file_checks import ColumnReport
from node.gateway.sources.file_filters import NUMBER_TYPES, Clause
from node.gateway.sources.file_indexes import FileIndex, Relation
from node.gateway.sources.file_statements import (
    LARGE_ROWS_MIN,
    Findings,
    build_clause,
    build_statement,
    find_cutoff,
    list_keys,
    list_order_keys,
)
from node.gateway.sources.file_tables import (
    UNSUPPORTED_TYPES,
    ColumnFault,
    FileHandle,
    FileKind,
    FileTable,
    FileTraits,
    InvalidFile,
    create_database,
    quote_literal,
)
from node.gateway.sources.json_documents import parse_location
from node.gateway.sources.json_files import load_json
from node.gateway.sources.layouts import Layout
from node.gateway.sources.memory_tables import copy_file
from node.gateway.sources.parquet_files import compute_memory_limit, get_field_type, open_parquet
from node.gateway.sources.snapshots import FileSnapshot, SnapshotColumn
from node.gateway.sources.spreadsheets import load_sheet
from node.gateway.sources.subject_fields import (
    UNSUITABLE_TYPE,
    IdentifierColumn,
    check_numeric_lookups,
)
from node.system.threads import start_daemon_thread

FIELD_SETS_MAX = 16
"""For how many sets of fields an edition's findings are cached. A dataset has one."""

_INDEX_POLL_S = 1.0

log = structlog.get_logger("concordat")


@dataclass(eq=False)
class _OpenFile:
    """An edition, with what is known about it."""

    table: FileTable
    database: duckdb.DuckDBPyConnection
    written: tuple[int, int]
    memo: EditionMemo = field(default_factory=EditionMemo)
    reports: LRUCache[object, ColumnReport] = field(
        default_factory=lambda: LRUCache(4 * FIELDS_MAX)
    )
    findings: LRUCache[object, Findings] = field(default_factory=lambda: LRUCache(FIELD_SETS_MAX))
    _tests: LRUCache[str, Future[bool]] = field(default_factory=lambda: LRUCache(4 * FIELDS_MAX))
    _cache_lock: threading.Lock = field(default_factory=threading.Lock)
    _scan_lock: threading.RLock = field(default_factory=threading.RLock)

    def recall[Result](
        self, cache: LRUCache[object, Result], key: object, scan: Callable[[], Result]
    ) -> Result:
        """Return a scan's result, and run it only once. A cached one waits for no other scan."""
        with self._cache_lock:
            if key in cache:
                return cache[key]
        with self._scan_lock:
            with self._cache_lock:
                if key in cache:
                    return cache[key]
            result = scan()
            with self._cache_lock:
                cache[key] = result
            return result

    def start_test(self, aggregate: str) -> Future[bool]:
        """Find out in the background, and only once, whether an aggregate of all rows is true."""
        with self._cache_lock:
            if aggregate not in self._tests:
                self._tests[aggregate] = start_daemon_thread(
                    lambda: _fetch_row(self, aggregate) == (True,)
                )
            return self._tests[aggregate]


class _FaultyCell(UnconvertibleText):
    """A cell of a sheet that has an error in place of a value."""

    PROBLEM = "has a cell with an error, or a number that a spreadsheet rounded; correct the sheet"


_LOADERS: WeakValueDictionary[object, EditionLoader[_OpenFile]] = WeakValueDictionary()
"""The files that any source has open, so that reloading the configuration parses none again."""

_SOURCES: WeakSet[FileSource] = WeakSet()
"""The open sources. A new edition is prepared for all that share its loader."""


class FileSource(Source):
    """A file, which may be replaced at any time.

    Args:
        columns: Column names by field name, where they differ.
        delimiter: Of a CSV file, like `encoding`.
        header_lines: See `Layout`, also for the arguments up to `totals`.
        sheet: The name of a workbook's sheet. It is required if there are several.
        rows: The JSONPath to the rows of a JSON file, if they are not at its top level.
        headings: See `FileTraits`, also for the following arguments.

    Raises:
        LookupError: The encoding is unknown.
        ValueError: `rows` is not a path to one value.
    """

    can_sort = True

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
        headings: tuple[tuple[str, ...], ...] | None = None,
        other_sheets: tuple[str, ...] | None = None,
        final_line_break: bool | None = None,
        keys: tuple[str, ...] | None = None,
        filled_fields: tuple[str, ...] | None = None,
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
        self._traits = FileTraits(headings, other_sheets, final_line_break, keys, filled_fields)
        self._settings_key = repr((self._columns, self.notations, self._traits))
        self._published: tuple[SourceField, ...] = ()
        self._indexes: WeakKeyDictionary[_OpenFile, Future[FileIndex | None]] = WeakKeyDictionary()
        self._index_lock = threading.Lock()
        self._loader: EditionLoader[_OpenFile] | None = None
        self._get_loader()  # A reload soon closes the source that holds the loaded file.

    def prepare(self, published: Sequence[SourceField]) -> None:
        """Have each edition examined and indexed for these fields, from the next read on."""
        with self._index_lock:
            if tuple(published) != self._published:
                self._published, self._indexes = tuple(published), WeakKeyDictionary()

    def check_query(self, query: Query, *, timeout_s: float) -> None:
        """Load and examine the file, so that a missing or invalid one uses up no grant."""
        self.prepare(query.published)
        with self._open(timeout_s) as file:
            self._check_edition(file, (), query)
            check_numeric_lookups(query, partial(self._is_numeric, file))
        for condition in query.conditions:
            texts = condition.without_null().operands if condition.field.type == "text" else ()
            if any(text != text.strip(BLANKS) for text in texts):
                raise QueryRefused(
                    f"{condition.field.name} is read without the blanks around its values, so "
                    "remove them from the query or the grant's row filter"
                )

    def stream(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Generator[Row]:
        """Yield the matching rows, in file order unless the query has them sorted."""
        with self._open(timeout_s) as file:
            required = required_fields(fields, query)
            findings = self._check_edition(file, required, query)
            columns = self._get_columns(file, findings, required)
            faulty = {
                each.name: cells
                for each in required
                if (cells := {fault.cell for fault in self._list_faults(file.table, each)})
            }
            clauses = [
                None
                if each.field.name in faulty
                else build_clause(each, columns[each.field.name], findings, query)
                for each in query.conditions
            ]
            pushed = [clause for clause in clauses if clause is not None]
            outputs = [
                *(select_losslessly(each, columns[each.name]) for each in required),
                "number",
            ]
            order = list_order_keys(required, columns, findings) if query.sorted_rows_max else []
            is_exact = all(c and c.is_exact and not self.notations.null_values for c in clauses)
            limit = choose_row_limit(query, rows_max, is_exact=is_exact)
            relation = self._narrow(file, findings, required, pushed)
            is_long_scan = relation.database is file.database and findings.rows >= LARGE_ROWS_MIN
            if is_long_scan:
                pushed = [_simplify(file, clause) for clause in pushed]
            with _connect(relation.database, timeout_s) as connection:
                deadline_s = time.monotonic() + timeout_s
                if is_long_scan and order and limit:
                    pushed.append(find_cutoff(connection, relation, pushed, order, limit))
                    check_deadline(deadline_s)
                statement = build_statement(relation, outputs, pushed, order, limit)
                rows = self._iter_rows(connection.execute(*statement), file)
                if faulty:
                    by_index = [faulty.get(each.name, set()) for each in required]
                    rows = map(partial(_mark_faulty_cells, by_index), rows)
                yield from convert_and_filter(
                    fields,
                    rows,
                    query=query,
                    deadline_s=deadline_s,
                    notations=findings.notations,
                    position=lambda row: file.table.describe_position(row[-1]),
                    row_limit=limit,
                )

    @contextmanager
    def open_snapshot(
        self, *, fields: Sequence[SourceField], query: Query, timeout_s: float
    ) -> Iterator[FileSnapshot | None]:
        """Provide the file as a DuckDB relation, with its encoding and layout applied.

        Only Parquet has columns other than strings. Leaving the context raises SourceUnavailable if
        such a file has been overwritten. A sheet with faulty cells is read row by row.
        """
        with self._open(timeout_s) as file:
            required = required_fields(fields, query)
            columns = self._get_columns(file, self._check_edition(file, required, query), required)
            if any(self._list_faults(file.table, each) for each in required):
                yield None
                return
            yield FileSnapshot(
                path=file.table.handle.path,
                relation=file.table.relation,
                columns=columns,
                may_be_rounded=self.notations.may_be_rounded,
            )
            self._check_unchanged(file)

    def describe(self) -> tuple[Column, ...]:
        """List the columns. Parquet declares their types, and JSON tells text from numbers."""
        with self._open() as file:
            columns = []
            for index, name in enumerate(() if file.table.has_any_column else file.table.names):
                native = file.table.types[index]
                is_typed = self._kind == "parquet" or index in file.table.text_columns
                columns.append(Column(name, get_field_type(native) if is_typed else None, native))
            return tuple(columns)

    def query_columns(
        self, fields: Sequence[str], select: str, **parameters: object
    ) -> list[tuple[Any, ...]]:
        """Run a query over the cells of some fields, without converting them. Drafts use this.

        Args:
            select: Reads the table `cells`. Its columns are `field` (an index into `fields`),
                `value` (a string), `is_typed` (see `FileTable.has_typed_cells`) and `number`.

        Raises:
            SourceDataError, SourceUnavailable: A column cannot be read.
        """
        with self._open() as file, _connect(file.database, SCAN_TIMEOUT_S) as cursor:
            indexes = [self._find_column(file.table, each) for each in fields]
            cells = select_cells(file.table, indexes)
            return cursor.execute(f"WITH cells AS ({cells}) {select}", parameters).fetchall()

    def get_memo(self, field: str) -> ColumnMemo:
        """Return the cache for a field's column in the current edition. Raises like `describe`."""
        with self._open() as file:
            return ColumnMemo(file.memo, self._find_column(file.table, field))

    def share_edition(self, other: FileSource) -> None:
        """Use what another source has parsed. Their settings must yield the same table."""
        self._loader = other._get_loader()

    @contextmanager
    def scan_column(
        self, field: SourceField, shapes: Sequence[str] = (), *, limit: int | None = None
    ) -> Iterator[ColumnScan]:
        """See `Source.scan_column`."""
        with self._open() as file:
            column = self._find_field(file.table, field)
            with self._scan(file, select_losslessly(field, column), shapes, limit) as scan:
                yield scan

    def scan_identifiers(self, field: SourceField) -> IdentifierColumn:
        """Return that part of the current edition's findings."""
        with self._open() as file:
            return self._examine_column(file, field).identifiers or IdentifierColumn()

    def has_similar_cells(self, condition: Condition) -> bool:
        """See `Source.has_similar_cells`."""
        with self._open(PROBE_TIMEOUT_S) as file:
            column = self._examine_column(file, condition.field).identifiers
            return bool(column and column.list_similar_cells(condition))

    def check_access(self) -> None:
        """Check that the file has a header and the configured columns."""
        with self._open() as file, _connect(file.database, PROBE_TIMEOUT_S) as connection:
            connection.execute(f"FROM {file.table.relation} SELECT 1 LIMIT 1").fetchall()
            for name in self._columns:
                self._find_column(file.table, name)

    def sample(self, fields: Sequence[SourceField], **options: Any) -> dict[str, FieldMismatch]:
        """Like `Source.sample`, for all rows. Raises SourceDataError if the edition is wrong."""
        with self._open() as file:
            findings = self._examine(file, tuple(fields))
            if (fault := findings.fault) and fault.field:
                others = self.sample([each for each in fields if each.name != fault.field])
                message = f"{self.name}: the file is not served: {fault.problem}"
                first = findings.reports[fault.field].mismatch or FieldMismatch("")
                return others | {fault.field: replace(first, message=message, is_cell=False)}
            self._check_edition(file, (), *self.list_sample_queries(fields, 1))
        # A sample shows what is wrong with a whole column, such as its absence or its type.
        options.setdefault("timeout_s", SCAN_TIMEOUT_S)
        if findings.has_valid_cells:
            options["rows"] = 1  # The examination has converted all of them.
        mismatches = super().sample(fields, **options)
        for name, report in findings.reports.items():
            if report.mismatch:
                mismatches[name] = report.mismatch
        return mismatches

    def list_unrecorded_settings(self, fields: Sequence[SourceField]) -> dict[str, Any]:
        """Return the missing settings by which later editions are checked, as this one has them.

        Raises the same errors as `sample`.
        """
        with self._open() as file:
            [query] = self.list_sample_queries(fields, 1)
            reports = self._check_edition(file, (), query).reports
            settings = file.table.traits.list_settings(without=self._traits)
            widths = {
                each.name: file_checks.measure_code_width(
                    partial(_fetch_row, file), reports[each.name].column, each
                )
                for each in fields
                if each.name in reports and each.name not in self.notations.code_widths
            }
            filled = file_checks.list_filled_fields(reports)
            if filled and self._traits.filled_fields is None:
                settings["filled_fields"] = filled
        if widths := {name: width for name, width in widths.items() if width}:
            settings["code_widths"] = {**self.notations.code_widths, **widths}
        return settings

    def version(self) -> object:
        """Return the file's version and whether its loading is delayed, or None if missing."""
        try:
            version = read_version(self._path)
        except OSError:
            return None
        return version, self._get_loader().is_settling(version)

    def drop_edition(self) -> None:
        """See `Source.drop_edition`."""
        self._get_loader().drop()

    def close(self) -> None:
        """Drop the in-memory databases. They are freed after the last read that uses them."""
        self.prepare(())
        self._loader = None

    def _check_edition(
        self, file: _OpenFile, required: Sequence[SourceField], query: Query
    ) -> Findings:
        """Return an edition's findings. Raises SourceDataError if it must not serve the query."""
        fields = {each.name: each for each in (*query.published, *required)}
        findings = self._examine(file, tuple(fields.values()))
        if fault := findings.fault:
            error = SourceDataError(
                f"{self.name}: the file is not served: {fault.problem}",
                public_detail=fault.public_detail,
            )
            error.operator_remedy = fault.remedy
            raise error
        scans = findings.notations.identifier_columns
        named = [each.field.name for each in naming_conditions(query)]
        filled = [scans[name].filled for name in named or scans if name in scans]
        if not self.may_be_empty and not (any(filled) if filled else findings.has_rows):
            raise EmptySource(self.name)
        number_columns.check_columns(self.name, query, findings.notations)
        self._start_indexing(file)
        return findings

    def _narrow(
        self,
        file: _OpenFile,
        findings: Findings,
        required: Sequence[SourceField],
        clauses: Sequence[Clause],
    ) -> Relation:
        """Return the rows to which to apply the clauses. No request waits for an index."""
        searches = [clause.search for clause in clauses if clause.search]
        columns = [findings.reports[each.name].index for each in required]
        building = self._start_indexing(file)
        index = building.result() if building and building.done() else None
        rows = index.narrow(searches, columns) if index else None
        return rows or Relation(file.database, file.table.relation)

    def _start_indexing(self, file: _OpenFile) -> Future[FileIndex | None] | None:
        with self._index_lock:
            if self._published and file not in self._indexes:
                self._indexes[file] = start_daemon_thread(self._index, file, self._published)
            return self._indexes.get(file)

    def _index(self, file: _OpenFile, fields: tuple[SourceField, ...]) -> FileIndex | None:
        """Examine an edition, and index it if it is large. Requests report what is wrong."""
        try:
            findings = self._examine(file, fields)
            if findings.fault or findings.rows < file_indexes.INDEXED_ROWS_MIN:
                return None
            if subjects := [each for each in fields if each.is_subject]:
                keys = list(list_keys(subjects, findings))
            else:
                keys = file_indexes.guess_keys(
                    partial(_fetch_row, file), list_keys(fields, findings)
                )
            columns = {each.index for each in findings.reports.values()}
            return file_indexes.build_index(file.table, columns, keys) if keys else None
        except file_indexes.IndexTooLarge:
            log.warning(
                "a file is too large to index, so each lookup scans it; use a database instead",
                source=self.name,
                index_bytes_max=file_indexes.INDEX_BYTES_MAX,
            )
        except Exception as error:  # noqa: BLE001 - a scan still works; the text may quote the file
            log.warning("could not index a file", source=self.name, error=type(error).__name__)
        return None

    def _examine(self, file: _OpenFile, fields: tuple[SourceField, ...]) -> Findings:
        def examine() -> Findings:
            reports = {}
            for each in fields:
                with suppress(SourceDataError):  # It fails the requests that need the column.
                    reports[each] = self._examine_column(file, each)
            scans = {k.name: v.identifiers for k, v in reports.items() if v.identifiers}
            fetch = partial(_fetch_row, file)
            return Findings(
                {each.name: report for each, report in reports.items()},
                replace(self.notations, identifier_columns=scans),
                file_checks.find_edition_fault(fetch, file.table, reports, self._traits),
                has_rows=bool(fetch("1 LIMIT 1")),
                has_valid_cells=all(
                    can_cast(k, v.column) and not v.mismatch for k, v in reports.items()
                ),
            )

        return file.recall(file.findings, (fields, self._settings_key), examine)

    def _examine_column(self, file: _OpenFile, field: SourceField) -> ColumnReport:
        column = self._find_field(file.table, field)

        def examine() -> ColumnReport:
            index = self._find_column(file.table, field.name)
            report = file_checks.examine_column(
                partial(_fetch_row, file),
                file.table,
                index,
                field,
                column,
                self.notations,
                self._columns.values(),
            )
            if field.is_subject:
                scan = partial(self._scan, file, select_losslessly(field, report.column))
                found = number_columns.scan_identifiers(scan, field, self.notations)
                scanned = replace(report.column, zeros_max=found.zeros_max)
                report = replace(report, column=scanned, identifiers=found)
            for fault in self._list_faults(file.table, field)[:1]:
                report = replace(report, mismatch=FieldMismatch(fault.message, is_cell=True))
            return report

        key = field, column, self.notations.code_widths.get(field.name)
        return file.recall(file.reports, key, examine)

    @contextmanager
    def _scan(
        self, file: _OpenFile, cell: str, shapes: Sequence[str], limit: int | None
    ) -> Iterator[ColumnScan]:
        has_shape, skipped = "false", 0
        if shapes:
            has_shape = f"regexp_full_match({cell}::VARCHAR, {quote_literal('|'.join(shapes))})"
            skipped, filled = _fetch_row(file, f"count(*) FILTER ({has_shape}), count({cell})")
            limit = 0 if skipped == filled else limit
        select = f"FROM {file.table.relation} SELECT {cell} WHERE {cell} IS NOT NULL"
        select += f" AND NOT {has_shape}" + ("" if limit is None else f" LIMIT {limit}")
        with _connect(file.database, SCAN_TIMEOUT_S) as connection:
            rows = self._iter_rows(connection.execute(select), file)
            yield ColumnScan(skipped, (row[0] for row in rows))

    def _get_columns(
        self, file: _OpenFile, findings: Findings, fields: Sequence[SourceField]
    ) -> dict[str, SnapshotColumn]:
        """Return how to read each field. Raises SourceDataError for one that has no report."""
        return {
            each.name: (findings.reports.get(each.name) or self._examine_column(file, each)).column
            for each in fields
        }

    def _find_field(self, table: FileTable, field: SourceField) -> SnapshotColumn:
        index = self._find_column(table, field.name)
        declared = table.types[index]
        if reason := UNSUPPORTED_TYPES.get(declared):
            raise SourceDataError(f"{self.name}: {table.names[index]} {reason}")
        if field.is_subject and declared == "FLOAT":
            raise SourceDataError(f"{self.name}: {table.names[index]} {UNSUITABLE_TYPE}")
        for fault in self._list_faults(table, field):
            if fault.cell is None or field.is_subject:  # Such an identifier may be anybody's.
                detail = f"the sheet's column for {field.name} is hidden, or has unreadable cells"
                raise SourceDataError(f"{self.name}: {fault.message}", public_detail=detail)
        column = self.notations.describe_column(field, declared)
        return replace(column, sql=table.expression(index, field, column.notation))

    def _list_faults(self, table: FileTable, field: SourceField) -> list[ColumnFault]:
        if not table.faults:
            return []
        faults = table.faults.get(self._find_column(table, field.name), ())
        null_values = self.notations.get_null_values(field)
        return [fault for fault in faults if fault.placeholder not in null_values]

    def _is_numeric(self, file: _OpenFile, field: SourceField) -> bool:
        """Return whether a field's column has numbers, and no cell that keeps a leading zero."""
        table = file.table
        index = self._find_column(table, field.name)
        if not table.has_typed_cells:
            return NUMBER_TYPES.fullmatch(table.types[index]) is not None
        has_zero = f"regexp_matches(c{index}, '{LEADING_ZERO_PATTERN}')"
        select = f"bool_or(n{index}) AND NOT bool_or({has_zero})"
        return file.start_test(select).result()

    def _find_column(self, table: FileTable, field: str) -> int:
        """Return the index of a field's column. The error has a hint about the delimiter."""
        if table.has_any_column:
            return 0
        column = self._columns.get(field, field)
        try:
            return table.names.index(find_column(column, table.names, source=self.name))
        except SourceDataError:
            if self._kind == "parquet" or column in table.names:
                raise
        # The names are not listed: they are somebody's values if an edition has lost its header.
        similar = difflib.get_close_matches(column, table.names, n=1, cutoff=0.8)
        if (
            self._kind == "csv"
            and len(table.names) == 1
            and (advice := csv_files.advise_delimiter(table.names, self._delimiter))
        ):
            raise InvalidFile(f"it has only one column{advice}", InvalidFile.CELLS)
        remedy = f"; did you mean {similar[0]}?" if similar else "; compare columns with the file"
        if self._kind == "csv":
            remedy += csv_files.advise_delimiter(table.names, self._delimiter)
        raise ColumnNotFound(f"{self.name}: there is no column {column}{remedy}")

    def _iter_rows(self, cursor: Any, file: _OpenFile) -> Iterator[Sequence[object]]:
        for page in fetch_pages(cursor.fetchmany):
            self._check_unchanged(file)
            yield from page

    def _check_unchanged(self, file: _OpenFile) -> None:
        """Raise SourceUnavailable if a Parquet file that is read in place was overwritten."""
        if _read_write_state(file.table.handle) != file.written:
            raise SourceUnavailable(
                f"{self.name}: the file changed while it was being read; try again. To update "
                "it atomically, write a new file and rename it"
            )

    @contextmanager
    def _open(self, timeout_s: float | None = None) -> Iterator[_OpenFile]:
        """Provide the edition to serve, and translate the errors of reading it.

        Args:
            timeout_s: See `EditionLoader.get`.
        """
        file = None
        try:
            if not stat.S_ISREG(mode := self._path.stat().st_mode):
                kind = "a directory" if stat.S_ISDIR(mode) else "a pipe or device"
                raise SourceNotReached(f"{self.name}: {self._path.name} is {kind}; specify a file")
            file = self._get_loader().get(self._load, timeout_s=timeout_s)
            yield file
        except EditionPending as pending:
            raise SourceNotReached(
                f"{self.name}: the file {pending}; try again",
                public_detail=f"the source's file {pending}",
            ) from None
        except OSError as error:
            if file is not None:  # It is the caller's.
                raise
            raise self._translate_os_error(error) from None
        except duckdb.InterruptException:
            raise SourceUnavailable(f"{self.name}: the query timed out", cause="timeout") from None
        except duckdb.IOException:
            raise SourceUnavailable(f"{self.name}: the file cannot be read") from None
        except InvalidFile as error:
            raise self._translate_invalid_file(error) from None
        except duckdb.Error, UnicodeError:  # their messages may quote the file
            if file is not None:
                self._check_unchanged(file)
            raise self._translate_invalid_file(self._describe_damage()) from None

    def _describe_damage(self) -> InvalidFile:
        return InvalidFile(f"it is not valid {self._kind}, or its rows are too large")

    def _translate_invalid_file(self, error: InvalidFile) -> SourceDataError:
        problem = f"{self.name}: the file cannot be read as {self._kind}: {error}"
        return SourceDataError(problem, public_detail=error.fault)

    def _translate_os_error(self, error: OSError) -> SourceNotReached:
        problem, remedy = f"cannot be read: {error.strerror or 'unknown error'}", ""
        if isinstance(error, FileNotFoundError):
            problem, remedy = "is missing", "Restore the file, or correct `path`."
        elif isinstance(error, PermissionError):
            remedy = "Let the node's user read the file and enter its directories."
        failure = SourceNotReached(f"{self.name}: {self._path.name} {problem}")
        failure.operator_remedy = remedy
        return failure

    def _get_loader(self) -> EditionLoader[_OpenFile]:
        """Return the loader. Sources share it if `_read_table` has the same result for them."""
        if (loader := self._loader) is None:
            paths = frozenset(self._columns.values()) if self._kind == "json" else None
            settings = self._encoding, self._delimiter, self._layout, self._sheet, self._rows, paths
            new = EditionLoader[_OpenFile](self._path, is_read_in_place=self._kind == "parquet")
            loader = self._loader = _LOADERS.setdefault((self._path, self._kind, settings), new)
            _SOURCES.add(self)
        return loader

    def _load(self) -> _OpenFile:
        """Read the file, and prepare it for the datasets that use it, so that no request waits.

        It is held back for its indexes only as long as the previous edition is served.
        """
        try:
            table, database = self._read_table()
            file = _OpenFile(
                replace(table, kind=self._kind), database, _read_write_state(table.handle)
            )
        except duckdb.IOException, duckdb.InterruptException:
            raise
        except duckdb.Error, UnicodeError:
            raise self._describe_damage() from None
        loader = self._get_loader()
        for source in _SOURCES.copy():
            if source._loader is loader and (building := source._start_indexing(file)):
                with suppress(Exception):  # Requests report what is wrong.
                    source._examine(file, source._published)
                while not building.done() and loader.has_previous():
                    wait([building], _INDEX_POLL_S)
        return file

    def _read_table(self) -> tuple[FileTable, duckdb.DuckDBPyConnection]:
        if self._kind == "parquet":
            handle = FileHandle(os.open(self._path, os.O_RDONLY))
            if is_worth_copying(version := read_version(handle.descriptor)):
                handle = copy_file(handle, version.size_bytes)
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
def _connect(
    database: duckdb.DuckDBPyConnection, timeout_s: float
) -> Iterator[duckdb.DuckDBPyConnection]:
    """Provide a connection whose statements are interrupted after the timeout."""
    with closing(database.cursor()) as connection:
        timer = threading.Timer(timeout_s, connection.interrupt)
        timer.start()
        try:
            yield connection
        finally:
            timer.cancel()


def _fetch_row(file: _OpenFile, select: str) -> tuple[Any, ...]:
    with _connect(file.database, SCAN_TIMEOUT_S) as connection:
        return connection.execute(f"FROM {file.table.relation} SELECT {select}").fetchone() or ()


def _simplify(file: _OpenFile, clause: Clause) -> Clause:
    """Leave out the costly test for irregular rows, once it is known to find none."""
    if clause.is_irregular == "false":
        return clause
    test = file.start_test(f"bool_or({clause.is_irregular})")
    is_needless = test.done() and not test.exception() and not test.result()
    return clause._replace(is_irregular="false") if is_needless else clause


def _read_write_state(handle: FileHandle) -> tuple[int, int]:
    status = os.fstat(handle.descriptor)
    return status.st_mtime_ns, status.st_size


def _mark_faulty_cells(faulty: Sequence[set[str | None]], row: Sequence[object]) -> list[object]:
    cells = zip(row, faulty, strict=False)
    return [*(_FaultyCell(cell) if cell in texts else cell for cell, texts in cells), row[-1]]
