"""The `Source` interface, and the row validation, filtering and limits that all sources share."""

import asyncio
import codecs
import re
import sys
import threading
import time
import unicodedata
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from dataclasses import dataclass
from dataclasses import field as dataclass_field
from functools import partial
from itertools import chain
from operator import call
from typing import Any, Protocol

from common.identifiers import BLANKS, NumberFormat
from contracts.access_modes import named_subjects, naming_conditions
from contracts.catalogue import Condition, FieldType, Query, QueryRefused, SourceField, Value
from node.errors import did_you_mean
from node.gateway.sources.coercion import (
    AmbiguousValue,
    CoercionError,
    Matcher,
    build_matchers,
    check_not_rounded,
    to_value,
)
from node.gateway.sources.digests import LocalFile
from node.gateway.sources.drivers.sharing import Databases
from node.gateway.sources.locale_formats import Notation, describe_spoiled_codes
from node.gateway.sources.similar_cells import build_resemblance_test
from node.gateway.sources.snapshots import Snapshot, SnapshotColumn
from node.gateway.sources.subject_fields import (
    IdentifierColumn,
    list_spellings,
    read_resident_number,
    read_whole_number,
)
from node.outbound.failures import FailureCause, UpstreamUnavailable

Row = tuple[Value, ...]


LOCAL_CONCURRENCY, DATABASE_CONCURRENCY, HTTP_CONCURRENCY = 4, 16, 64
"""Defaults of `concurrency_max`. Threads that read local data mostly contend for the GIL."""

CONCURRENCY_MAX = 256
"""The highest `concurrency_max` of a source."""

LOOKUP_SUBJECTS_MAX = 16
"""Maximum number of data subjects in a short lookup. A thousand occupy a thread for seconds."""

PROBE_TIMEOUT_S = 5.0
"""Timeout for probing or sampling a source, in seconds."""

SCAN_TIMEOUT_S = 600.0
"""Timeout of a statement that reads a whole column, in seconds."""

SAMPLE_ROWS = 1_001
"""Number of rows sampled to validate a source."""

SAMPLE_BYTES = 64 * 1024 * 1024
"""Maximum size of a sample."""

UNLIMITED = 2**62
"""The row and byte limit of an export's `stream`. Databases accept it as a 64-bit integer."""

SAMPLE_THREADS = 2
"""Size of the thread pool that describes and validates sources.

It is a separate pool, so that a hanging source cannot block the threads that write to the vault.
"""

DEADLINE_CHECK_ROWS = 16
"""Number of rows processed between two deadline checks."""

FIRST_PAGE_ROWS, PAGE_ROWS_MAX = 16, 1_000
"""Size of the first page fetched from a cursor, and maximum size of later pages."""

PAGE_BYTES = 1024 * 1024
"""Target size of a page in memory, estimated from the rows of the previous page."""

CACHED_VALUES_MAX, CACHED_LENGTH_MAX = 100_000, 40
"""How many converted values a read caches, and the length of the longest.

Its columns get equal shares. Once a share is full, each further value is converted every time.
"""

_CACHED_TYPES = ("integer", "decimal", "date")
"""The field types whose values are costly to convert, and tend to repeat."""

_NARROW_QUERY = "narrow the query, or request an export"

WAL_REMEDY = (
    "In WAL mode, even a reader has to create files beside the database. Run PRAGMA "
    "journal_mode=DELETE in it, or let the node's user write to its directory and add that "
    "directory to ReadWritePaths= with `systemctl edit concordat`."
)


class SourceUnavailable(Exception):
    """The source is down, too slow, or rejects the login.

    Attributes:
        operator_remedy: What the provider's operator should do. Empty if the cause is unknown.
        public_detail: What the consumer is told instead of the usual explanation of `cause`.
        retry_after_s: How long the source has asked its clients to wait, if it has.
    """

    operator_remedy = ""
    remedy = "Try again later. The provider's operator can find the cause in the node's log."

    def __init__(
        self,
        text: str,
        *,
        cause: FailureCause = "other",
        public_detail: str = "",
        retry_after_s: int | None = None,
    ) -> None:
        super().__init__(text)
        self.cause: FailureCause = cause
        self.public_detail = public_detail
        self.retry_after_s = retry_after_s


class SourceNotReached(SourceUnavailable):
    """The source certainly got no part of the read, for example because there is no connection.

    This is the only failure of a read that leaves no receipt.
    """


class SourceBusy(SourceNotReached):
    """Other reads kept all the connections that this source may use."""

    operator_remedy = "Find the database's slow tables. If it has none, raise `connections_max`."


def translate_upstream_error(
    name: str, error: UpstreamUnavailable, *, has_response: bool = False
) -> SourceUnavailable:
    """Convert an HTTP client's error. `has_response` refers to the read's earlier requests."""
    kind = SourceUnavailable if has_response or error.may_have_arrived else SourceNotReached
    failure = kind(f"{name}: {error}", cause=error.cause, retry_after_s=error.retry_after_s)
    failure.operator_remedy, failure.public_detail = error.operator_remedy, error.public_detail
    return failure


@dataclass(frozen=True, slots=True)
class FieldMismatch:
    """Why a source cannot deliver a field.

    Attributes:
        is_ambiguous: A value fits the field's type, but its notation has to be configured.
        is_missing: The source does not have the field's column.
        is_cell: Only some cells of a file are invalid, and its other rows are served.
    """

    message: str
    is_ambiguous: bool = False
    is_missing: bool = False
    is_cell: bool = False


class SourceDataError(Exception):
    """The source returned data that does not match its dataset's description.

    Attributes:
        operator_remedy: See `SourceUnavailable`.
        public_detail: The explanation that the consumer may see. It reveals neither the row nor the
            configuration.
        row: Identifies the row, possibly by a personal identifier. It may be shown to the operator,
            but must never be logged.
    """

    operator_remedy = ""
    remedy = "The provider's steward must compare the source with the dataset's description."

    def __init__(
        self,
        text: str,
        *,
        public_detail: str = "the source does not match its description",
        row: str = "",
    ) -> None:
        super().__init__(text)
        self.public_detail = public_detail
        self.row = row


class TableNotFound(SourceDataError):
    """The database lacks the configured table. `tables` names its tables and views."""

    def __init__(self, text: str, tables: Sequence[str] = ()) -> None:
        super().__init__(text)
        self.tables = tables


class ColumnNotFound(SourceDataError):
    """The source lacks a field's column."""

    def __init__(self, text: str) -> None:
        super().__init__(text, public_detail="the source lacks a column, or has other headings")


class EmptySource(SourceDataError):
    """The source has no row, or none with an identifier, as in the middle of a reload."""

    operator_remedy = (
        "Load the register again. If it can really be empty, as a list of today's orders can, set "
        "may_be_empty = true for the source (`dataset add --may-be-empty`)."
    )

    def __init__(self, source: str) -> None:
        super().__init__(
            f"{source}: it has no rows, or none with an identifier",
            public_detail="the source is empty, perhaps because it is being reloaded",
        )


class AmbiguousSourceData(SourceDataError):
    """The source has a value that cannot be read until its notation is configured."""


class TooManyRows(QueryRefused):
    """A query needs more rows than may be read."""

    def __init__(self, rows_max: int) -> None:
        super().__init__(f"more than {rows_max} rows match; {_NARROW_QUERY}")


class TooManyBytes(QueryRefused):
    """A query's result is larger than allowed."""

    def __init__(self, bytes_max: int) -> None:
        super().__init__(f"more than {bytes_max} bytes match; {_NARROW_QUERY}")


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a source.

    Attributes:
        type: The field type that the column maps to without conversion, or None if there is none.
        native: The source's own name for the column's type.
        is_key: Whether the column is part of the primary key.
        is_declared: Whether the configuration determines the type, so that a draft must keep it.
    """

    name: str
    type: FieldType | None
    native: str
    is_key: bool = False
    is_declared: bool = False


@dataclass(frozen=True, slots=True)
class ColumnScan:
    """The result of `Source.scan_column`.

    Attributes:
        skipped: The number of cells that were only counted, because they have one of the shapes.
        cells: All other cells. Nulls may be left out.
    """

    skipped: int
    cells: Iterable[object]


@dataclass(frozen=True, slots=True)
class Rows:
    """A query result: field names, and rows of values in the same order."""

    fields: tuple[str, ...]
    rows: tuple[Row, ...]


@dataclass(frozen=True, slots=True)
class Notations:
    """How a source writes its values, as its configuration declares and its scans have shown.

    Attributes:
        numbers: The format of numbers in strings, or None for the plain format.
        dates: The format of dates in strings, or None for ISO 8601.
        null_values: Placeholders that are read as null, for all fields or by field name. They are
            compared with a value's text, without surrounding whitespace and with regard to case.
        may_be_rounded: Whether a spreadsheet may have written the strings, so that text such as
            `1.23457E+11` is an identifier that has lost digits.
        spelling: How resident numbers are written, such as `###.###.###-##`. May be empty.
        code_widths: The fewest digits that the numeric codes of a text field have, by field name.
        identifier_columns: The scans of the subject fields, by field name.
    """

    numbers: Notation | None = None
    dates: Notation | None = None
    null_values: frozenset[str] | Mapping[str, frozenset[str]] = frozenset()
    may_be_rounded: bool = False
    spelling: str = ""
    code_widths: Mapping[str, int] = dataclass_field(default_factory=dict)
    identifier_columns: Mapping[str, IdentifierColumn] = dataclass_field(default_factory=dict)

    def convert(self, field: SourceField, raw: object) -> Value:
        """Convert a source's value to the canonical value of a field. Raises CoercionError."""
        if self.null_values and str(raw).strip() in self.get_null_values(field):
            return None
        if field.patterns and raw is not None:
            return read_resident_number(self._get_number_format(field), raw)
        if field.is_subject:
            raw = raw.strip(BLANKS) if type(raw) is str else read_whole_number(raw)
        width = self._get_code_width(field) if self.code_widths else 0
        if width and re.fullmatch(describe_spoiled_codes(width), str(raw)):
            raise CoercionError(
                f"{field.name} has a code that has lost its leading zeros, or gained an apostrophe "
                "or the suffix .0; correct it in the source, or correct code_widths"
            )
        if self.may_be_rounded and field.type == "text":
            check_not_rounded(field, raw)
        return to_value(field, raw, self.for_field(field))

    def describe_column(self, field: SourceField, column_type: str) -> SnapshotColumn:
        """Return what `casts` needs to read a field's column, of a DuckDB type, like `convert`."""
        return SnapshotColumn(
            type=column_type,
            notation=self.for_field(field) if column_type == "VARCHAR" else None,
            null_values=self.get_null_values(field),
            spelling=self.spelling,
            zeros_max=self._get_number_format(field).zeros_max,
            code_width=self._get_code_width(field),
        )

    def expand_spellings(self, condition: Condition) -> Condition:
        """Convert a lookup to one of the cells that may stand for its identifiers. Keep others."""
        field = condition.field
        if not field.is_subject:
            return condition
        cells = self.list_similar_cells(condition)
        column = self.identifier_columns.get(field.name)
        has_width = not field.patterns and self.code_widths.get(field.name, 0) > 1
        may_lack_zeros = has_width or (column is not None and column.may_lack_zeros)
        for identifier in condition.operands:
            cells += list_spellings(field, identifier, self.spelling)
            if may_lack_zeros and identifier.isdigit():
                cells.append(identifier.lstrip("0") or "0")
        return Condition(field, "in", tuple(dict.fromkeys(cells)))

    def list_similar_cells(self, condition: Condition) -> list[str]:
        """See `IdentifierColumn.list_similar_cells`."""
        column = self.identifier_columns.get(condition.field.name)
        return column.list_similar_cells(condition) if column else []

    def _get_number_format(self, field: SourceField) -> NumberFormat:
        column = self.identifier_columns.get(field.name)
        return NumberFormat(field.patterns, self.spelling, column.zeros_max if column else None)

    def _get_code_width(self, field: SourceField) -> int:
        is_code = field.type == "text" and not field.is_subject
        return self.code_widths.get(field.name, 0) if is_code else 0

    def get_null_values(self, field: SourceField) -> frozenset[str]:
        """Return the placeholders of a field."""
        if isinstance(self.null_values, frozenset):
            return self.null_values
        return self.null_values.get(field.name, frozenset())

    def for_field(self, field: SourceField) -> Notation | None:
        """Return the notation of a field's values, or None. Text and boolean fields have none."""
        if field.type in ("integer", "decimal"):
            return self.numbers
        return self.dates if field.type in ("date", "timestamp") else None


NO_NOTATIONS = Notations()


class ScanStore(Protocol):
    """Keeps the scans of a department's identifier columns across restarts. Methods block."""

    def get(self, source: str) -> bytes | None:
        """Return what was stored for a source, or None."""

    def put(self, source: str, content: bytes) -> None:
        """Replace what is stored for a source."""


class Source(ABC):
    """One table in a department's system. All methods are blocking.

    Attributes:
        concurrency_max: The most requests that the provider sends to the source at once.
        can_sort: Whether `stream` implements `Query.sorted_rows_max`.
        local_file: The file of which each node has its own copy, if the source reads one.
        notations: How the source writes its values.
        may_be_empty: Whether a file or table without rows is served. Otherwise reads fail with
            `EmptySource`.
        scan_store: Where a running node remembers the results of `scan_identifiers`.
    """

    name: str
    concurrency_max: int = LOCAL_CONCURRENCY
    can_sort = False
    local_file: LocalFile | None = None
    notations: Notations = NO_NOTATIONS
    may_be_empty = False
    scan_store: ScanStore | None = None

    def get_number_format(self, field: SourceField) -> NumberFormat:
        """Return the format of a resident field's numbers, with this source's spelling."""
        return NumberFormat(field.patterns, self.notations.spelling)

    def check_query(self, query: Query, *, timeout_s: float) -> None:  # noqa: B027 - optional
        """Refuse a query before it is sent. The outcome never depends on the requested rows.

        Args:
            query: Includes the conditions of the grant's row filter, and `published`.

        Raises:
            QueryRefused: The source cannot evaluate such a query.
            SourceUnavailable: The source is down or timed out.
            SourceDataError: The source does not match its configuration.
        """

    @abstractmethod
    def stream(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Generator[Row]:
        """Yield the values of `fields` for the rows that match the query.

        The stored order must not reach a consumer; see `ordering`. The caller must close the
        generator, because it may hold a connection and locks.

        Args:
            rows_max: The most rows that the caller will use.
            bytes_max: The most bytes that the caller will use.

        Raises:
            QueryRefused: The query cannot be evaluated as given.
            SourceUnavailable: The source is down or timed out.
            SourceDataError: The source does not match the dataset's description.
        """

    @abstractmethod
    def describe(self) -> tuple[Column, ...]:
        """List the source's columns in order. Raises SourceUnavailable or SourceDataError."""

    @abstractmethod
    def check_access(self) -> None:
        """Check that the source can be opened, without comparing it with the dataset's description.

        Raises:
            ColumnNotFound: It can be opened, but lacks a column that the setting `columns` names.
            SourceUnavailable: The source is down or timed out.
            SourceDataError: The source does not match its configuration.
        """

    def is_refusing_connections(self) -> bool:
        """Return whether the latest attempt to connect is known to have failed. Does not block."""
        return False

    def select_lookup_conditions(self, query: Query) -> tuple[Condition, ...]:
        """Return those conditions of a checked lookup that select all rows of the named persons."""
        return tuple(naming_conditions(query)[:1])

    def open_snapshot(
        self, *, fields: Sequence[SourceField], query: Query, timeout_s: float
    ) -> AbstractContextManager[Snapshot | None]:
        """Provide the columns of `required_fields(fields, query)` in bulk, for an export.

        The default provides None. The export then calls `stream_snapshot` inside the context.
        Errors of the export, including DuckDB's, pass through the context, and leaving it may still
        fail the export.

        Raises:
            QueryRefused: The source cannot provide a consistent state.
            SourceUnavailable: The source is down, timed out, or changed while it was read.
            SourceDataError: The source does not match the dataset's description.
        """
        return nullcontext()

    def stream_snapshot(
        self, *, fields: Sequence[SourceField], query: Query, timeout_s: float
    ) -> Generator[Row]:
        """Like `stream`, without limits and from one consistent state of the table.

        Every source that provides exports in this way implements `Query.sorted_rows_max` here.

        Raises:
            QueryRefused: The source cannot provide a consistent state.
        """
        return self.stream(
            fields=fields, query=query, rows_max=UNLIMITED, bytes_max=UNLIMITED, timeout_s=timeout_s
        )

    def cancel_on(self, cancelled: threading.Event) -> AbstractContextManager[None]:
        """Make this thread's reads inside the context fail as soon as the event is set.

        Only a source that may block for long between two rows needs to implement this.
        """
        return nullcontext()

    def suggest_index(self, field: SourceField) -> str | None:
        """Return the remedy, in full sentences, if lookups by a field scan a large table.

        Raises the same errors as `read`.
        """
        return None

    def version(self) -> object:
        """Return a value that changes when the source is modified, or None if unknown."""
        return None

    def prepare(self, published: Sequence[SourceField]) -> None:  # noqa: B027 - only files need it
        """Get ready for the requests to a dataset with these fields. Does not block."""

    def drop_edition(self) -> None:  # noqa: B027 - only files have editions
        """Read the file again before serving it. Does not block."""

    @abstractmethod
    def close(self) -> None:
        """Close the connections."""

    def read(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Rows:
        """Collect the rows of `stream`. Raises QueryRefused if they exceed the limits."""
        rows = self.stream(
            fields=fields, query=query, rows_max=rows_max, bytes_max=bytes_max, timeout_s=timeout_s
        )
        with closing(rows):
            limited = RowLimiter(rows, rows_max=rows_max, bytes_max=bytes_max)
            return Rows(tuple(field.name for field in fields), tuple(limited))

    def list_sample_queries(self, fields: Sequence[SourceField], rows: int) -> list[Query]:
        """Return the queries that the node's checks may run, each for at most `rows` rows."""
        # Malformed identifiers are reported separately, and only if they have not been accepted.
        return [Query(limit=rows, published=tuple(fields), accepted_malformed=UNLIMITED)]

    def scan_identifiers(self, field: SourceField) -> IdentifierColumn:
        """Scan a subject field for the cells that lookups must know of. Raises like `read`.

        Only databases and files can be scanned. The default finds no cells.
        """
        return IdentifierColumn()

    def has_similar_cells(self, condition: Condition) -> bool:
        """Return whether a checked lookup searches for more than its usual spellings."""
        return bool(self.notations.list_similar_cells(condition))

    def scan_column(
        self, field: SourceField, shapes: Sequence[str] = (), *, limit: int | None = None
    ) -> AbstractContextManager[ColumnScan]:
        """Provide a field's cells as they are stored. Raises the same errors as `read`.

        Only databases and files can be scanned. The default provides no cells.

        Args:
            shapes: Regular expressions. Cells that match one as a whole may be skipped.
            limit: The most cells to provide.
        """
        return nullcontext(ColumnScan(0, ()))

    def find_untested_fields(self, fields: Sequence[SourceField]) -> dict[str, str]:
        """Return a warning for each field whose settings could be wrong although `sample` passes.

        Raises the same errors as `read`.
        """
        return {}

    def sample(
        self,
        fields: Sequence[SourceField],
        *,
        rows: int = SAMPLE_ROWS,
        timeout_s: float = PROBE_TIMEOUT_S,
        identify_rows: bool = False,
    ) -> dict[str, FieldMismatch]:
        """Read a sample, and return a mismatch for each field that the source cannot deliver.

        Args:
            timeout_s: Applies to each field separately.
            identify_rows: Whether messages identify the offending row, possibly by a personal
                identifier.

        Raises:
            SourceUnavailable: The source is down or timed out.
            SourceDataError: The source is empty, or has no usable test record.
        """
        for field in fields:
            if field.patterns and (problem := self.get_number_format(field).find_spelling_error()):
                return {field.name: FieldMismatch(f"{self.name}: {problem}")}
        queries = self.list_sample_queries(fields, rows)

        def try_read(subset: Sequence[SourceField]) -> FieldMismatch | None:
            try:
                for query in queries:
                    for _ in self.stream(
                        fields=subset,
                        query=query,
                        rows_max=rows,
                        bytes_max=SAMPLE_BYTES,
                        timeout_s=timeout_s,
                    ):
                        pass
            except EmptySource:
                raise
            except QueryRefused as error:
                return FieldMismatch(str(error))
            except SourceDataError as error:
                message = f"{error}: {error.row}" if identify_rows and error.row else str(error)
                return FieldMismatch(
                    message,
                    is_ambiguous=isinstance(error, AmbiguousSourceData),
                    is_missing=isinstance(error, ColumnNotFound),
                )
            return None

        if try_read(fields) is None:
            return {}
        subjects = [field for field in fields if field.is_subject and try_read([field]) is None]
        errors = {field.name: try_read(list(dict.fromkeys([field, *subjects]))) for field in fields}
        return {name: mismatch for name, mismatch in errors.items() if mismatch is not None}


def find_missing_indexes(source: Source, fields: Iterable[SourceField]) -> dict[str, str]:
    """Return the remedy for each subject field whose lookups are known to use no index.

    Errors are ignored: `Source.sample` reports those that affect requests.
    """
    remedies = {}
    for field in fields:
        with suppress(SourceUnavailable, SourceDataError, QueryRefused):
            if field.is_subject and (remedy := source.suggest_index(field)):
                remedies[field.name] = remedy
    return remedies


class SourceRegistry:
    """The registry of a node's sources, by dataset name.

    Attributes:
        databases: The connection pools of these sources, and of those that will replace them.
    """

    def __init__(
        self, by_dataset: Mapping[str, Source], databases: Databases | None = None
    ) -> None:
        self.databases = databases or Databases()
        self._by_dataset = dict(by_dataset)
        self._scan_store: ScanStore | None = None
        self._threads = ThreadPoolExecutor(SAMPLE_THREADS, thread_name_prefix="sample")

    def remember_scans(self, store: ScanStore | None) -> None:
        """Set `Source.scan_store`, also for the sources of later reloads."""
        self._scan_store = store
        for source in self._by_dataset.values():
            source.scan_store = store

    async def run_in_thread[Result](
        self, function: Callable[..., Result], *arguments: object
    ) -> Result:
        """Run a function that describes or validates a source in the dedicated thread pool.

        On cancellation it runs on, so that a source that hangs cannot delay the node's shutdown.
        """
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, function, *arguments)

    def for_dataset(self, name: str) -> Source | None:
        """Return the source of a dataset of this department, or None."""
        return self._by_dataset.get(name)

    @property
    def datasets(self) -> tuple[str, ...]:
        """The datasets that have a source, sorted."""
        return tuple(sorted(self._by_dataset))

    def __iter__(self) -> Iterator[tuple[str, Source]]:
        """Yield each dataset with its source."""
        return iter(sorted(self._by_dataset.items()))

    def replace_all(self, others: SourceRegistry) -> SourceRegistry:
        """Switch to the sources of `others`, and return the replaced ones without closing them."""
        previous = SourceRegistry(
            {name: each for name, each in self if others.for_dataset(name) is not each}
        )
        others.remember_scans(self._scan_store)
        self._by_dataset = dict(others)
        return previous

    def close(self) -> None:
        """Close every source."""
        for source in self._by_dataset.values():
            source.close()


class RowLimiter:
    """An iterator that enforces the row and size limits of one exchange.

    Attributes:
        count: The number of rows yielded so far.
    """

    def __init__(self, rows: Iterable[Row], *, rows_max: int, bytes_max: int) -> None:
        self._rows = rows
        self._rows_max = rows_max
        self._bytes_max = bytes_max
        self.count = 0

    def __iter__(self) -> Iterator[Row]:
        """Yield the rows. Raises QueryRefused, and propagates the source's errors."""
        size = 0
        for row in self._rows:
            size += measure_row(row)
            if self.count >= self._rows_max:
                raise TooManyRows(self._rows_max)
            if size > self._bytes_max:
                raise TooManyBytes(self._bytes_max)
            self.count += 1
            yield row


def measure_row(row: Iterable[object]) -> int:
    """Return the size that counts towards a result's limit."""
    return sum(len(value.encode()) if isinstance(value, str) else 8 for value in row)


def fetch_pages(
    fetch: Callable[[int], Sequence[Sequence[Any]]],
) -> Iterator[Sequence[Sequence[Any]]]:
    """Fetch all rows in pages whose size adapts to the size of the rows.

    `fetch` returns the requested number of rows, or fewer at the end. The last page may be empty.
    """
    page_rows = FIRST_PAGE_ROWS
    while True:
        page = fetch(page_rows)
        yield page
        if len(page) < page_rows:
            return
        size = max(1, sum(map(sys.getsizeof, chain.from_iterable(page))))
        page_rows = max(1, min(2 * page_rows, PAGE_ROWS_MAX, page_rows * PAGE_BYTES // size))


def is_short_lookup(fields: Sequence[SourceField], query: Query) -> bool:
    """Tell lookups from searches, which must not take all of a source's slots or connections."""
    if any(each.is_subject for each in (*query.published, *required_fields(fields, query))):
        return 0 < len(named_subjects(query)) <= LOOKUP_SUBJECTS_MAX
    # Without personal data, a lookup is a query for one value, such as a company number.
    own = [each for each in query.conditions if each not in query.row_filter]
    return any(each.operator == "=" and not each.tests_null for each in own)


def choose_row_limit(query: Query, rows_max: int, *, is_exact: bool) -> int | None:
    """Return a statement's LIMIT, or None. `is_exact` tells whether it finds only matching rows."""
    if query.sorted_rows_max is not None:
        return None if query.sorted_rows_max == UNLIMITED else query.sorted_rows_max
    return min(query.limit or rows_max + 1, rows_max + 1) if is_exact else None


def convert_and_filter(
    fields: Sequence[SourceField],
    raw: Iterable[Sequence[object]],
    *,
    query: Query,
    deadline_s: float,
    notations: Notations = NO_NOTATIONS,
    position: Callable[[Sequence[object]], str] | None = None,
    key: Callable[[Sequence[object]], str | None] = lambda _: None,
    collated: Sequence[SourceField] = (),
    row_limit: int | None = None,
) -> Iterator[Row]:
    """Convert raw rows to canonical values, and apply the query's conditions and limit.

    A lookup skips the rows of other persons before it examines their values. These persons are not
    tagged, so they must not be able to cause an error. Neither can a row outside the row filter:
    its invalid cells are read as null. A row within the row filter whose identifier only resembles
    a requested one fails the lookup, because it may be that person's.

    Which invalid row is stored first must not show either. So a query for all rows, unless they are
    sorted, reads on after an invalid one, and then fails with the first error in the alphabet.

    Args:
        raw: Rows with the values of `required_fields(fields, query)` in that order, optionally
            followed by values that only `position` and `key` use.
        deadline_s: A `time.monotonic` value.
        notations: If it has null values, a row that matches in the source may not match here, so
            the caller must not apply the limit of a query with conditions itself.
        position: Describes a row's location for error messages. The default is the row number.
        key: Identifies a row for the operator. The fallback is the row's data subject.
        collated: The subject fields for which the source returns only the rows that its own
            comparison finds. Their cells count as resembling a requested identifier.
        row_limit: The result of `choose_row_limit`, at which `raw` is cut off.

    Raises:
        TooManyRows: The query needs rows beyond `row_limit`.
        SourceDataError: A value does not match its field's type.
        SourceUnavailable: The deadline has passed.
        QueryRefused: A condition depends on an unspecified time zone.
    """
    columns = required_fields(fields, query)
    indexes = {field.name: index for index, field in enumerate(columns)}
    matchers = [(indexes[name], matches) for name, matches in build_matchers(query)]
    row_filter = [(indexes[name], test) for name, test in build_matchers(Query(query.row_filter))]
    is_named = _build_naming_test(columns, query, notations, collated)
    is_aware_by_column: dict[int, bool | None] = {
        index: None for index, field in enumerate(columns) if field.type == "timestamp"
    }
    converters = _list_converters(columns, notations)
    yielded, number = 0, -1
    invalid: tuple[CoercionError, int, Sequence[object]] | None = None
    for number, values in enumerate(raw):
        if number % DEADLINE_CHECK_ROWS == 0:
            if invalid and time.monotonic() > deadline_s:
                break
            check_deadline(deadline_s)
        if query.select_all and _fails_a_condition(columns, values, matchers, notations):
            continue
        try:
            if not is_named(values):
                continue
            converted = list(map(call, converters, values, strict=False))
            for index, previous in is_aware_by_column.items():
                is_aware_by_column[index] = _check_time_zone(
                    columns[index], converted[index], previous
                )
        except CoercionError as error:
            if not _fails_a_condition(columns, values, row_filter, notations):
                if invalid is None or str(error) < str(invalid[0]):
                    invalid = error, number, values
                if query.limit or query.sorted_rows_max:
                    break
                continue
            converted = list(
                map(partial(_convert_or_none, notations), columns, values, strict=False)
            )
        if matchers and not all(matches(converted[index]) for index, matches in matchers):
            continue
        yielded += 1
        yield tuple(converted[: len(fields)])
        if yielded == query.limit:
            return
    if number + 1 == row_limit and not (invalid and query.limit):
        raise TooManyRows(number)
    if invalid:
        cause, number, values = invalid
        where = position(values) if position else f"row {number + 1} of the result"
        row = key(values) or _describe_by_subject(columns, values) or ""
        kind = AmbiguousSourceData if isinstance(cause, AmbiguousValue) else SourceDataError
        raise kind(f"{cause} ({where})", public_detail=str(cause), row=row)


def build_relevance_test(
    columns: Sequence[SourceField],
    query: Query,
    notations: Notations,
    collated: Sequence[SourceField],
) -> Callable[[Sequence[object]], bool]:
    """Return a test that passes the raw rows that match, or might but for an invalid cell."""
    names = [field.name for field in columns]
    matchers, row_filter = (
        [(names.index(name), matches) for name, matches in build_matchers(each)]
        for each in (query, Query(query.row_filter))
    )
    is_named = _build_naming_test(columns, query, notations, collated)

    def is_relevant(values: Sequence[object]) -> bool:
        try:
            return is_named(values) and not _fails_a_condition(columns, values, matchers, notations)
        except CoercionError:
            return not _fails_a_condition(columns, values, row_filter, notations)

    return is_relevant


def check_deadline(deadline_s: float) -> None:
    """Raise SourceUnavailable if a query's monotonic deadline has passed."""
    if time.monotonic() > deadline_s:
        raise SourceUnavailable(
            "the query timed out; a narrower one may be faster", cause="timeout"
        )


def _build_naming_test(
    columns: Sequence[SourceField],
    query: Query,
    notations: Notations,
    collated: Sequence[SourceField],
) -> Callable[[Sequence[object]], bool]:
    """Return a test whether a lookup names a raw row's person. It raises CoercionError."""
    indexes = {field.name: index for index, field in enumerate(columns)}
    conditions = tuple(naming_conditions(query))
    tests = [
        (indexes[name], matches, build_resemblance_test(condition))
        for (name, matches), condition in zip(
            build_matchers(Query(conditions)), conditions, strict=True
        )
    ]

    def is_named(values: Sequence[object]) -> bool:
        misspelt = None
        for index, matches, resembles in tests:
            if not matches(value := notations.convert(columns[index], values[index])):
                if not (resembles(value) or (value is not None and columns[index] in collated)):
                    return False
                misspelt = columns[index]
        if misspelt is None:
            return True
        raise CoercionError(
            f"{misspelt.name} is stored in a spelling that resembles a requested number, but is "
            "not the same; check the request's spelling, or have the provider correct the cell"
        )

    return is_named


def _list_converters(
    fields: Sequence[SourceField], notations: Notations
) -> list[Callable[[object], Value]]:
    """Return `Notations.convert` for each field. The caches last as long as the result."""
    cached = sum(field.type in _CACHED_TYPES for field in fields)

    def build(field: SourceField) -> Callable[[object], Value]:
        convert = partial(notations.convert, field)
        is_cached = field.type in _CACHED_TYPES
        return _cache_values(convert, CACHED_VALUES_MAX // cached) if is_cached else convert

    return list(map(build, fields))


def _cache_values(convert: Callable[[object], Value], count_max: int) -> Callable[[object], Value]:
    values: dict[tuple[type, str], Value] = {}

    def convert_once(raw: object) -> Value:
        key = type(raw), str(raw)  # Equal values may differ, as the decimals 1.0 and 1.00 do.
        if key in values:
            return values[key]
        value = convert(raw)
        if len(values) < count_max and len(key[1]) <= CACHED_LENGTH_MAX:
            values[key] = value
        return value

    return convert_once


def _convert_or_none(notations: Notations, field: SourceField, raw: object) -> Value:
    with suppress(CoercionError):
        return notations.convert(field, raw)
    return None


def _fails_a_condition(
    fields: Sequence[SourceField],
    values: Sequence[object],
    matchers: Iterable[tuple[int, Matcher]],
    notations: Notations,
) -> bool:
    """Return whether a raw row fails one of the conditions that can be evaluated for it."""
    for index, matches in matchers:
        with suppress(CoercionError, QueryRefused):
            if not matches(notations.convert(fields[index], values[index])):
                return True
    return False


def _check_time_zone(field: SourceField, timestamp: Value, previous: bool | None) -> bool | None:
    """Return whether a column's timestamps have a time zone, given the result for earlier rows.

    Raises:
        CoercionError: The column mixes aware and naive timestamps, so no query could match both.
    """
    if timestamp is None:
        return previous
    is_aware = str(timestamp).endswith("+00:00")
    if previous not in (None, is_aware):
        raise CoercionError(
            f"{field.name} has times with and without a time zone; use one format for all"
        )
    return is_aware


def _describe_by_subject(fields: Sequence[SourceField], values: Sequence[object]) -> str | None:
    """Identify a row by its data subject, if the dataset has a subject field."""
    for field, value in zip(fields, values, strict=False):
        if field.is_subject and value is not None:
            return describe_row({field.name: value})
    return None


def describe_row(key: Mapping[str, object]) -> str:
    """Describe a row by its key values, for error messages."""
    return "the row with " + ", ".join(f"{name} = {value}" for name, value in key.items())


def required_fields(fields: Sequence[SourceField], query: Query) -> list[SourceField]:
    """Return the fields to read: the requested ones in order, then those used in conditions."""
    names = {field.name for field in fields}
    conditions = (*query.conditions, *query.row_filter)
    extra = {c.field.name: c.field for c in conditions if c.field.name not in names}
    return [*fields, *extra.values()]


def find_column(name: str, available: Sequence[str], *, source: str) -> str:
    """Return the column with this name, or the only one that differs in case or Unicode form.

    Raises:
        SourceDataError: The column is missing or the name is not unique.
    """
    if available.count(name) > 1:
        raise SourceDataError(f"{source}: {available.count(name)} columns have the name {name}")
    if name in available:
        return name
    similar = find_similar_names(name, available)
    if len(similar) == 1:
        return similar[0]
    raise ColumnNotFound(str(not_found_error(source, "column", name, available)))


def get_codec(encoding: str) -> str:
    """Return Python's codec name for an encoding. Raises LookupError if it is unknown.

    Latin-1 is read as Windows-1252, which has `€`, `Š` and `–` where Latin-1 has control characters
    (WHATWG Encoding §4.2). Likewise, GB 2312 and GBK are read as GB 18030, which includes them.
    """
    name = codecs.lookup(encoding).name
    return {"iso8859-1": "cp1252", "gb2312": "gb18030", "gbk": "gb18030"}.get(name, name)


def find_similar_names(name: str, available: Sequence[str]) -> list[str]:
    """Return the names that differ from `name` at most in case or Unicode form."""
    return [candidate for candidate in available if _fold_name(candidate) == _fold_name(name)]


def _fold_name(name: str) -> str:
    return unicodedata.normalize("NFC", name).casefold()


def not_found_error(source: str, kind: str, name: str, available: Sequence[str]) -> SourceDataError:
    """Build the error for a missing table or column, suggesting a similar name."""
    hint = did_you_mean(name, find_similar_names(name, available) or available[:50])
    return SourceDataError(f"{source}: there is no {kind} {name}{hint}")
