"""A source backed by a SQL table or view.

It selects only the required columns, with bound parameters.

`drivers` runs the statements, and `sql_statements` builds them with their conditions. The node
evaluates the conditions again, so the database may return more rows than match, but never fewer.
LIMIT is pushed down only if all predicates are exact. `sql_emptiness` adds the test for an empty
table.

SQLite, PostgreSQL, MariaDB and MySQL have drivers of their own. Other databases are read through
SQLAlchemy alone, with fewer conditions pushed down. Of those, only Firebird is tested.
"""

import csv
import io
import re
import threading
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, takewhile
from pathlib import Path
from typing import Any, Literal

import msgspec
import sqlalchemy
from cachetools import LRUCache
from sqlalchemy import exc

from contracts.access_modes import naming_conditions
from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources import (
    indexes,
    number_columns,
    ordering,
    sql_columns,
    sql_emptiness,
    sql_errors,
    sql_ordering,
    sql_search_order,
    sql_statements,
)
from node.gateway.sources.base import (
    DATABASE_CONCURRENCY,
    NO_NOTATIONS,
    PROBE_TIMEOUT_S,
    SAMPLE_BYTES,
    SCAN_TIMEOUT_S,
    UNLIMITED,
    Column,
    ColumnScan,
    Notations,
    Row,
    Source,
    SourceBusy,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
    build_relevance_test,
    choose_row_limit,
    convert_and_filter,
    describe_row,
    find_column,
    is_short_lookup,
    required_fields,
)
from node.gateway.sources.digests import LocalFile
from node.gateway.sources.drivers.base import RESPONSE_TIMEOUT_S, Driver, Password, RawRows, Select
from node.gateway.sources.drivers.limiter import ConnectionsBusy, Workload
from node.gateway.sources.drivers.oracle import OracleDriver
from node.gateway.sources.drivers.pool import ConnectionFailed
from node.gateway.sources.drivers.sharing import DatabaseHandle, Databases
from node.gateway.sources.drivers.sql_server import SqlServerDriver
from node.gateway.sources.drivers.sqlite import SqliteDriver
from node.gateway.sources.snapshots import CsvSnapshot
from node.gateway.sources.sql_columns import Table
from node.gateway.sources.sql_emptiness import SubjectColumn
from node.gateway.sources.sql_statements import Predicate
from node.gateway.sources.subject_fields import (
    UNSUITABLE_TYPE,
    IdentifierColumn,
    check_numeric_lookups,
)
from node.gateway.sources.table_scans import ScanMemory

STATEMENTS_MAX = 128
"""Size of the compiled statement cache. Queries that differ only in their values share an entry."""

SCHEMA_TTL_S = 10.0
"""How long a table's reflected schema is cached, in seconds."""

KEY_LOOKUP_S = 0.5
"""Minimum time allowed for finding an invalid row's key, even after the query's deadline."""

_CANCELLED: ContextVar[threading.Event | None] = ContextVar("cancelled", default=None)


_Subjects = tuple[SubjectColumn, ...] | None
"""The columns of which a table needs one filled, or None if it may be empty."""

_Order = tuple[SourceField, ...] | Literal["export"] | None
"""How a statement is sorted: for a limited search by these fields, for an export, or not at all."""

_QueryShape = tuple[tuple[str, ...], tuple[tuple[str, str, int], ...], bool, _Order, _Subjects]


@dataclass(frozen=True, slots=True)
class _Statement:
    """A compiled statement.

    Attributes:
        constants: The parameters that have fixed values.
        order: The names of all parameters if the driver takes them by position, else None.
        locking_text: See `Select`.
    """

    text: str
    constants: Mapping[str, Any]
    order: tuple[str, ...] | None
    locking_text: str | None = None

    def bind(self, predicates: Sequence[Predicate], limit: int | None) -> Any:
        """Return the parameters in the form that the driver takes."""
        values = {**self.constants, **sql_statements.bind_values(predicates)}
        if limit is not None:
            values["row_limit"] = limit
        return values if self.order is None else tuple(values[name] for name in self.order)


class SqlSource(Source):
    """A table or view in a SQL database."""

    can_sort = True

    def __init__(
        self,
        name: str,
        *,
        url: str,
        table: str,
        schema: str | None = None,
        columns: Mapping[str, str] | None = None,
        password: Callable[[], str] | None = None,
        notations: Notations = NO_NOTATIONS,
        allow_row_security: bool = False,
        databases: Databases | None = None,
        concurrency_max: int | None = None,
        connections_max: int | None = None,
    ) -> None:
        """Join or create the database's connection pool, without connecting yet.

        Args:
            columns: Column names by field name, where they differ.
            password: Returns the current password. It is called for each statement.
            allow_row_security: Whether PostgreSQL's row-level security may hide rows.
            databases: The pools that this source may share. By default it has its own.
            connections_max: See `DatabaseHandle`.

        Raises:
            ValueError: The URL does not specify a known database, or a setting does not apply.
            ImportError: The driver is not installed.
        """
        self.name = name
        parsed_url = _parse_url(url)
        backend = parsed_url.get_backend_name()
        if allow_row_security and backend != "postgresql":
            raise ValueError("allow_row_security applies only to PostgreSQL; remove it")
        if backend != "sqlite":
            self.concurrency_max = concurrency_max or DATABASE_CONCURRENCY
        elif connections_max is not None:
            raise ValueError("connections_max does not apply to SQLite; remove it")
        else:
            self.local_file = LocalFile(Path(parsed_url.database or ""), table)
        self._database = DatabaseHandle(
            databases or Databases(),
            parsed_url.render_as_string(hide_password=False),
            password,
            partial(_create_driver, parsed_url),
            concurrency_max=self.concurrency_max,
            connections_max=connections_max,
        )
        self._allow_row_security = allow_row_security
        self._create_select = partial(Select, source=name, allow_row_security=allow_row_security)
        self._checked_s = time.monotonic()
        self._dialect, self._engine = self._driver.dialect, self._driver.engine
        self._driver_error: type[Exception] = self._engine.dialect.loaded_dbapi.Error
        self._table_name = table
        self._schema = schema or self._driver.default_schema
        self._columns = dict(columns or {})
        self._schema_changes = 0
        self.notations = notations
        settings = table, schema, sorted(self._columns.items()), notations.spelling
        self._scan_memory = ScanMemory(name, repr(settings))
        self._scanned: dict[str, SourceField] = {}
        self._recall_lock, self._cache_lock = threading.Lock(), threading.Lock()
        self._table: Table | None = None
        self._reflection_failure: SourceUnavailable | None = None
        self._statements: LRUCache[_QueryShape, _Statement] = LRUCache(STATEMENTS_MAX)

    @property
    def _driver(self) -> Driver:
        return self._database.driver

    def check_query(self, query: Query, *, timeout_s: float) -> None:
        """Read the schema unless it is cached, so that a missing table uses up no grant."""
        table = self._get_table()

        def is_numeric(field: SourceField) -> bool:
            return sql_columns.is_numeric(self._dialect, self._find_column(table, field))

        check_numeric_lookups(query, is_numeric)
        for field in query.published:
            if field.is_subject and self._scanned.get(field.name) != field:
                self._recall_scan(field, timeout_s)
        number_columns.check_columns(self.name, query, self.notations)
        if "uuid" in table.kinds.values():
            for condition in query.conditions:
                self._check_uuids(table, condition, self._find_column(table, condition.field).name)

    def stream(
        self,
        *,
        fields: Sequence[SourceField],
        query: Query,
        rows_max: int,
        bytes_max: int,
        timeout_s: float,
    ) -> Generator[Row]:
        """Yield the matching rows, in the database's order unless the query has them sorted."""
        deadline_s = time.monotonic() + timeout_s
        table = self._get_table()
        required = required_fields(fields, query)
        by_field = self._find_columns(table, required)
        names = tuple(by_field.values())
        predicates = self._push_down(table, by_field, query)
        primary_key = tuple(column.name for column in table.columns if column.is_key)
        is_exact = len(predicates) == len(query.conditions) and all(p.is_exact for p in predicates)
        if predicates and self.notations.null_values:
            is_exact = False  # the database also counts the placeholders that match
        limit = choose_row_limit(query, rows_max, is_exact=is_exact)

        named = [each.field for each in naming_conditions(query)]
        subjects = self._list_subjects(table, named or (*query.published, *required))
        collated = self._list_collated(table, by_field, predicates, query)
        order: _Order = "export" if query.sorted_rows_max else None
        # Elsewhere, the UNION of `sql_emptiness` need not keep the order of its branch.
        is_in_order = subjects is None or self._dialect in ("postgresql", "sqlite")
        if order and query.limit:
            order = tuple(required) if limit or is_in_order else ()
            if self._dialect == "sqlite":  # it may ignore the order of a subquery without a limit
                limit = limit or UNLIMITED
        workload: Workload = "lookup" if is_short_lookup(fields, query) else "search"
        if order == "export" and _CANCELLED.get() is not None:
            workload = "export"
        read = partial(self._read, table, predicates, limit, order=order, workload=workload)
        read_again = partial(read, workload="sample")  # an export must not wait for its own end
        with self._run_unless_empty(partial(read, names), table, names, subjects, timeout_s) as raw:
            rows = raw
            if query.sorted_rows_max and query.limit:
                rows = ordering.select_first(
                    required,
                    raw,
                    count=query.limit,
                    is_relevant=build_relevance_test(required, query, self.notations, collated),
                    notations=self.notations,
                    is_in_order=is_in_order,
                    row_limit=limit,
                    bytes_max=bytes_max,
                    deadline_s=deadline_s,
                )
            yield from convert_and_filter(
                fields,
                rows,
                query=query,
                deadline_s=deadline_s,
                notations=self.notations,
                collated=collated,
                row_limit=limit,
                key=lambda row: _describe_by_key(
                    row, names, primary_key, read_again, deadline_s=deadline_s
                ),
            )

    @contextmanager
    def open_snapshot(
        self, *, fields: Sequence[SourceField], query: Query, timeout_s: float
    ) -> Iterator[CsvSnapshot | None]:
        """Provide the output of PostgreSQL's COPY, or None to have the export use `stream`.

        Either way, the export is a single statement, which reads one snapshot and sorts it.
        """
        table = self._get_table(refresh=True)
        required = required_fields(fields, query)
        by_field = self._find_columns(table, required)
        columns = {}
        for field in required if self._driver.can_copy else ():
            name = by_field[field.name]
            if copy_type := sql_columns.get_copy_type(
                field, table.by_name[name], table.kinds[name]
            ):
                columns[field.name] = self.notations.describe_column(field, copy_type)
        if len(columns) < len(required):
            yield None
            return
        predicates = self._push_down(table, by_field, query)
        subjects = self._list_subjects(table, (*query.published, *required))
        names = tuple(by_field.values())

        def run(timeout_s: float, subjects: _Subjects) -> closing[Generator[bytes]]:
            select = self._bind(table, names, predicates, None, timeout_s, subjects, order="export")
            return closing(self._copy(select))

        def read_chunks() -> Generator[bytes]:
            to_row = partial(_parse_first_row, width=len(names))
            with self._run_unless_empty(run, table, names, subjects, timeout_s, to_row) as chunks:
                yield from chunks

        with closing(read_chunks()) as chunks:
            yield CsvSnapshot(chunks, columns)

    @contextmanager
    def cancel_on(self, cancelled: threading.Event) -> Iterator[None]:
        """Interrupt the running statement in the database when the event is set."""
        token = _CANCELLED.set(cancelled)
        try:
            yield
        finally:
            _CANCELLED.reset(token)

    def describe(self) -> tuple[Column, ...]:
        """List the columns, bypassing the schema cache."""
        return self._get_table(refresh=True).columns

    def version(self) -> object:
        """Return how often the columns were seen to change, so that the source is checked again."""
        return self._schema_changes

    def check_access(self) -> None:
        """Check that the database admits a new connection, and has the table and its columns."""
        if self._dialect != "sqlite":
            self._database.refresh()
            try:
                with self._translate_errors():
                    self._driver.pool.renew(since_s=self._checked_s)
            finally:
                self._checked_s = time.monotonic()
        available = [column.name for column in self.describe()]
        self._fetch_value(self._select_nothing())
        for name in self._columns.values():
            find_column(name, available, source=self.name)

    @contextmanager
    def scan_column(
        self, field: SourceField, shapes: Sequence[str] = (), *, limit: int | None = None
    ) -> Iterator[ColumnScan]:
        """See `Source.scan_column`."""
        table = self._get_table()
        name = self._find_column(table, field).name
        clause, kind = self._table_clause([name]), table.kinds[name]
        select = sql_statements.build_select(self._dialect, clause, [name], table.kinds, [])
        select = select.where(clause.c[name].is_not(None))
        if limit is not None:
            select = sql_statements.limit_rows(self._dialect, select)
        has_shape = sql_statements.build_shape_test(self._dialect, clause.c[name], kind, shapes)
        skipped = 0
        if has_shape is not None:
            count, cell = sqlalchemy.func.count, clause.c[name]
            counts = sqlalchemy.select(count(sqlalchemy.case((has_shape, cell))), count(cell))
            with self._scan(table, counts) as rows:
                [(skipped, filled)] = rows
            if skipped == filled:
                yield ColumnScan(skipped, ())
                return
            select = select.where(sqlalchemy.not_(has_shape))
        with self._scan(table, select, limit) as rows:
            corrected = sql_columns.correct_values(rows, self._dialect, [kind])
            yield ColumnScan(skipped, (row[0] for row in corrected))

    def scan_identifiers(self, field: SourceField) -> IdentifierColumn:
        """See `Source.scan_identifiers`. Later lookups use the result."""
        column = number_columns.scan_identifiers(
            lambda shapes, limit: self.scan_column(field, shapes, limit=limit),
            field,
            self.notations,
        )
        if not column.filled and (earlier := self._scan_memory.recall(self.scan_store, field)):
            # The table is probably being reloaded, so the same cells are about to return.
            column = msgspec.structs.replace(
                earlier, filled=0, malformed=0, unpadded=0, malformed_cells=(), is_truncated=False
            )
        self._scan_memory.save(self.scan_store, field, column)
        self._use_scan(field, column, is_new=True)
        return column

    def is_refusing_connections(self) -> bool:
        """See `Source.is_refusing_connections`."""
        return self._driver.pool.failure is not None

    def suggest_index(self, field: SourceField) -> str | None:
        """See `Source.suggest_index`. The database plans a lookup of one of its identifiers."""
        if self._dialect not in indexes.EXPLAIN:
            return None
        size = indexes.INDEXED_ROWS_MIN
        sample = self.read(
            fields=[field],
            query=Query(limit=size),
            rows_max=size,
            bytes_max=SAMPLE_BYTES,
            timeout_s=PROBE_TIMEOUT_S,
        )
        values = [str(value) for (value,) in sample.rows if value]
        if field.patterns:
            values = list(filter(self.get_number_format(field).is_official, values))
        counts = Counter(values)
        if len(sample.rows) < size or not counts:
            return None
        rarest, _ = counts.most_common()[-1]  # a scan is the best plan for a frequent value
        return self._explain_lookup(Condition(field, "=", rarest))

    def close(self) -> None:
        """Close the connections, unless other sources share them."""
        self._database.close()

    def _recall_scan(self, field: SourceField, timeout_s: float) -> None:
        """Use a field's latest scan. Without one, short resident numbers could not be read."""
        if not self._recall_lock.acquire(timeout=timeout_s):
            detail = "the provider's node is scanning the source's identifiers"
            raise SourceNotReached(f"{self.name}: {detail}", public_detail=detail)
        try:
            if self._scanned.get(field.name) == field:
                return
            column = self._scan_memory.recall(self.scan_store, field)
            if column is None and field.patterns:
                with suppress(SourceDataError):  # It fails the requests that read this field.
                    column = self.scan_identifiers(field)
            self._use_scan(field, column or IdentifierColumn(zeros_max=0), is_new=False)
        finally:
            self._recall_lock.release()

    def _use_scan(self, field: SourceField, column: IdentifierColumn, *, is_new: bool) -> None:
        with self._cache_lock:
            if not is_new and self._scanned.get(field.name) == field:
                return  # A scan has ended meanwhile.
            columns = {**self.notations.identifier_columns, field.name: column}
            self.notations = replace(self.notations, identifier_columns=columns)
            self._scanned[field.name] = field

    def _fetch_value(self, select: sqlalchemy.Select[Any]) -> Any:
        """Return the first value of a statement without parameters, or None if it has no row."""
        text = str(select.compile(self._engine, compile_kwargs={"literal_binds": True}))
        parameters: object = () if self._engine.dialect.positional else {}
        with self._execute(self._create_select(text, parameters, PROBE_TIMEOUT_S), "probe") as rows:
            return next((row[0] for row in rows), None)

    def _get_table(self, *, refresh: bool = False) -> Table:
        """Return the table's schema, from the cache unless it has expired."""
        earlier_failure = self._reflection_failure
        with self._cache_lock:
            # Those who waited for an attempt share its failure, or each would time out in turn.
            if (failure := self._reflection_failure) and failure is not earlier_failure:
                raise copy(failure)
            table = self._table
            if table is None or refresh or time.monotonic() - table.reflected_s > SCHEMA_TTL_S:
                previous, table = table, self._reflect_table()
                if previous is None or replace(previous, reflected_s=table.reflected_s) != table:
                    self._statements = LRUCache(STATEMENTS_MAX)
                self._schema_changes += previous is not None and previous.kinds != table.kinds
                self._table = table
            return table

    def _reflect_table(self) -> Table:
        try:
            with self._connect() as connection:
                return sql_columns.reflect_table(
                    self.name, self._dialect, connection, self._table_name, self._schema
                )
        except SourceUnavailable as error:
            # A copy, because the traceback would keep the request's data in memory.
            self._reflection_failure = copy(error)
            raise

    def _find_columns(self, table: Table, fields: Iterable[SourceField]) -> dict[str, str]:
        """Return the column of each field, by field name."""
        return {field.name: self._find_column(table, field).name for field in fields}

    def _find_column(self, table: Table, field: SourceField) -> Column:
        name = self._columns.get(field.name, field.name)
        if name not in table.by_name:
            name = find_column(name, list(table.by_name), source=self.name)
        column, kind = table.by_name[name], table.kinds[name]
        if field.is_subject and not sql_columns.can_hold_identifiers(self._dialect, column, kind):
            raise SourceDataError(f"{self.name}: {name} {UNSUITABLE_TYPE}")
        return column

    def _check_uuids(self, table: Table, condition: Condition, column: str) -> None:
        if table.kinds[column] == "uuid":
            sql_statements.check_uuid_spelling(
                condition, self.notations.spelling, is_uppercase=self._driver.has_uppercase_uuids
            )

    def _list_collated(
        self,
        table: Table,
        by_field: Mapping[str, str],
        predicates: Sequence[Predicate],
        query: Query,
    ) -> list[SourceField]:
        """Return the local numbers that the database compares by their column's collation alone.

        SQLite also returns cells of the wrong type, and ignores only case and trailing spaces.
        """
        named = [each.field for each in query.conditions if each.field.subject_kind == "local"]
        if not named or self._dialect == "sqlite":
            return []
        columns = [each.column for each in predicates if each.operator in ("in", "lower in")]
        return [
            field
            for field in named
            if named.count(field) == columns.count(by_field[field.name])
            and table.kinds[by_field[field.name]] in sql_columns.STRING_KINDS
        ]

    def _list_subjects(self, table: Table, fields: Iterable[SourceField]) -> _Subjects:
        if self.may_be_empty:
            return None
        subjects = []
        for field in dict.fromkeys(each for each in fields if each.is_subject):
            with suppress(SourceDataError):  # it fails only the requests that read this field
                name = self._find_column(table, field).name
                subjects.append(SubjectColumn(name, self.notations.get_null_values(field)))
        return tuple(subjects)

    def _push_down(
        self, table: Table, by_field: Mapping[str, str], query: Query
    ) -> list[Predicate]:
        """Return the predicates for those conditions that the database can evaluate."""
        predicates = []
        for condition in query.conditions:
            column = by_field[condition.field.name]
            kind, charset = table.kinds[column], table.charsets[column]
            self._check_uuids(table, condition, column)
            if condition.tests_null:
                placeholders = self.notations.get_null_values(condition.field)
                predicate = sql_statements.push_down_null(
                    self._dialect,
                    condition,
                    column,
                    kind,
                    charset,
                    placeholders,
                    is_computed=table.is_computed,
                )
            else:
                stored = self.notations.expand_spellings(condition)
                predicate = sql_statements.push_down(
                    self._dialect, stored, column, kind, charset, is_computed=table.is_computed
                )
            # Without its operators, PostgreSQL would compare citext with regard to case.
            is_hidden = condition.field.is_subject and column in table.hidden_citext
            if is_hidden and predicate and predicate.operator == "in":
                predicate = predicate._replace(operator="lower in")
            predicates.append(predicate)
        return [each for each in predicates if each is not None]

    def _explain_lookup(self, condition: Condition) -> str | None:
        """Return the remedy if the database would evaluate a condition without an index."""
        table = self._get_table(refresh=True)
        column = self._find_column(table, condition.field).name
        predicates = self._push_down(table, {condition.field.name: column}, Query((condition,)))
        operator = predicates[0].operator if predicates else None
        if operator == "in+":  # peculiar to this identifier
            return None
        if operator == "lower in":
            return (
                f"No index can serve lookups in the column {column}, because the node's login does "
                "not see the extension citext. Add its schema to that login's search_path, and "
                "grant USAGE on it."
            )
        if operator not in ("in", "mixed in"):
            return (
                f"No index can serve lookups in the column {column}, because of its type. Store "
                "identifiers as text or integers."
            )
        select = self._bind(table, (column,), predicates, None, PROBE_TIMEOUT_S)
        with self._connect() as connection:
            advisor = indexes.IndexAdvisor(
                connection, self._dialect, self._table_name, self._schema
            )
            return None if advisor.uses_index(select) else advisor.describe_remedy(column)

    def _run_unless_empty[Item](
        self,
        run: Callable[[float, _Subjects], AbstractContextManager[Iterable[Item]]],
        table: Table,
        names: tuple[str, ...],
        subjects: _Subjects,
        timeout_s: float,
        to_row: Callable[[Any], Sequence[object]] = tuple,
    ) -> AbstractContextManager[Iterable[Item]]:
        """Provide the result of one statement that also shows that the table is not empty.

        The test may compute a whole view, and locks all partitions. There, the statement is first
        tried without it, because an identifier in the first row shows the same.

        Args:
            run: Provides the columns `names` as rows, or as chunks of rows.
            to_row: Returns the first row of such an item.
        """
        if table.is_plain or subjects is None:
            return run(timeout_s, subjects)
        selected = [(each, names.index(each.name)) for each in subjects if each.name in names]
        if subjects and not selected:
            return run(timeout_s, subjects)

        def has_identifier(item: Item) -> bool:
            row = to_row(item)
            return not subjects or any(each.is_identifier(row[index]) for each, index in selected)

        return _try_without_test(run, has_identifier, subjects, timeout_s)

    @contextmanager
    def _read(
        self,
        table: Table,
        predicates: Sequence[Predicate],
        limit: int | None,
        names: tuple[str, ...],
        timeout_s: float,
        subjects: _Subjects = None,
        *,
        order: _Order,
        workload: Workload,
    ) -> Iterator[Iterable[Sequence[Any]]]:
        """Provide these columns of the rows that satisfy the predicates, and a search's depth."""
        select = self._bind(table, names, predicates, limit, timeout_s, subjects, order=order)
        kinds = [table.kinds[name] for name in names]
        if isinstance(order, tuple):
            kinds.append("integer")
        with self._execute(select, workload) as rows:
            if subjects is not None:
                rows = sql_emptiness.check_rows(self.name, self._dialect, rows)
            yield sql_columns.correct_values(rows, self._dialect, kinds)

    @contextmanager
    def _scan(
        self, table: Table, select: sqlalchemy.Select[*tuple[Any, ...]], limit: int | None = None
    ) -> Iterator[Iterable[Sequence[Any]]]:
        statement = self._compile(select)
        parameters = statement.bind([], limit)
        bound = self._create_select(
            statement.text, parameters, SCAN_TIMEOUT_S, is_computed=table.is_computed
        )
        with self._execute(bound, "scan" if limit is None else "sample") as rows:
            yield rows

    def _copy(self, select: Select) -> Generator[bytes]:
        with self._translate_errors(), self._slot("export", select.timeout_s, select.cancelled):
            yield from self._driver.copy(select)

    @contextmanager
    def _execute(self, select: Select, workload: Workload) -> Iterator[RawRows]:
        with (
            self._translate_errors(),
            self._slot(workload, select.timeout_s, select.cancelled),
            self._driver.execute(select) as rows,
        ):
            yield rows

    @contextmanager
    def _connect(self) -> Iterator[sqlalchemy.Connection]:
        """Provide a connection for statements that read no rows of the table."""
        with (
            self._translate_errors(reads_rows=False),
            self._slot("schema", RESPONSE_TIMEOUT_S),
            self._driver.connect(allow_row_security=self._allow_row_security) as connection,
        ):
            yield connection

    def _slot(
        self, workload: Workload, timeout_s: float, cancelled: threading.Event | None = None
    ) -> AbstractContextManager[None]:
        if self._dialect == "sqlite":  # there is no server whose connections could run out
            return nullcontext()
        return self._database.slot(workload, timeout_s, cancelled)

    def _bind(
        self,
        table: Table,
        names: tuple[str, ...],
        predicates: Sequence[Predicate],
        limit: int | None,
        timeout_s: float,
        subjects: _Subjects = None,
        *,
        order: _Order = None,
    ) -> Select:
        has_literals = sql_statements.needs_literals(self._dialect, predicates)
        get_statement = self._build_statement if has_literals else self._get_statement
        statement = get_statement(
            table, names, predicates, subjects, is_limited=limit is not None, order=order
        )
        return self._create_select(
            statement.text,
            statement.bind([] if has_literals else predicates, limit),
            timeout_s,
            is_computed=table.is_computed,
            cancelled=_CANCELLED.get(),
            locking_text=statement.locking_text,
        )

    def _get_statement(
        self,
        table: Table,
        names: tuple[str, ...],
        predicates: Sequence[Predicate],
        subjects: _Subjects,
        *,
        is_limited: bool,
        order: _Order,
    ) -> _Statement:
        """Return the cached statement for queries of this shape. See `build_select`."""
        shape = (
            names,
            tuple((each.column, each.operator, len(each.values)) for each in predicates),
            is_limited,
            order,
            subjects,
        )
        with self._cache_lock:
            statement = self._statements.get(shape)
            if statement is None:
                statement = self._statements[shape] = self._build_statement(
                    table, names, predicates, subjects, is_limited=is_limited, order=order
                )
        return statement

    def _build_statement(
        self,
        table: Table,
        names: tuple[str, ...],
        predicates: Sequence[Predicate],
        subjects: _Subjects,
        *,
        is_limited: bool,
        order: _Order,
    ) -> _Statement:
        dialect, clause = self._dialect, self._table_clause(table.kinds)
        select: Any = sql_statements.build_select(dialect, clause, names, table.kinds, predicates)
        if isinstance(order, tuple):
            columns = dict(zip(order, names, strict=False))
            select = sql_search_order.order_search(
                dialect, select, clause, table, columns, predicates, self.notations
            )
        if subjects is not None:
            select = sql_emptiness.add_test(
                dialect,
                select,
                clause,
                table,
                subjects,
                is_limited=is_limited,
                is_sorted=bool(order),
            )
        elif is_limited:
            select = sql_statements.limit_rows(dialect, select)
        if order == "export":
            select = sql_ordering.order_rows(dialect, select, table, names)
        locking_text = self._compile(self._select_nothing()).text if table.is_plain else None
        return replace(self._compile(select), locking_text=locking_text)

    def _select_nothing(self) -> sqlalchemy.Select[Any]:
        """Build a statement that needs the table's privileges and lock, but reads no row."""
        select = sqlalchemy.select(sqlalchemy.text("1")).select_from(self._table_clause([]))
        return select.where(sqlalchemy.false())

    def _compile(self, select: sqlalchemy.Select[Any]) -> _Statement:
        compiled = select.compile(self._engine)
        positions = getattr(compiled, "positiontup", None)
        constants = {k: v for k, v in compiled.params.items() if v is not None}
        return _Statement(str(compiled), constants, None if positions is None else tuple(positions))

    def _table_clause(self, names: Iterable[str]) -> sqlalchemy.TableClause:
        columns: list[sqlalchemy.ColumnClause[Any]] = [
            sqlalchemy.column(n) for n in dict.fromkeys(names)
        ]
        return sqlalchemy.table(self._table_name, *columns, schema=self._schema)

    @contextmanager
    def _translate_errors(self, *, reads_rows: bool = True) -> Iterator[None]:
        """Convert the database's errors to SourceUnavailable and SourceDataError."""
        try:
            yield
        except ConnectionsBusy:
            detail = "the node's connections to the database are all in use"
            raise SourceBusy(f"{self.name}: {detail}", public_detail=detail) from None
        except (ConnectionFailed, exc.SQLAlchemyError, self._driver_error) as error:
            self._table = None
            raise sql_errors.translate_error(self.name, error, is_reached=reads_rows) from None
        except UnicodeError:
            raise SourceDataError(
                f"{self.name}: a string is not in the database's encoding"
            ) from None


@contextmanager
def _try_without_test[Item](
    run: Callable[[float, _Subjects], AbstractContextManager[Iterable[Item]]],
    has_identifier: Callable[[Item], bool],
    subjects: _Subjects,
    timeout_s: float,
) -> Iterator[Iterable[Item]]:
    """Provide a result that starts with an identifier, or else read it again with the test."""
    deadline_s = time.monotonic() + timeout_s
    with run(timeout_s, None) as result:
        items = iter(result)
        first = next(filter(None, items), None)  # a chunk may be empty
        if first is not None and has_identifier(first):
            yield chain([first], items)
            return
    try:
        with run(deadline_s - time.monotonic(), subjects) as result:
            yield result
    except SourceNotReached as error:  # the first statement did reach it
        raise SourceUnavailable(str(error), cause=error.cause) from None


def _parse_first_row(chunk: bytes, *, width: int) -> Sequence[str]:
    """Return the first row in a chunk of COPY, or blanks if it has a cell too long to parse."""
    with suppress(csv.Error):
        if row := next(csv.reader(io.StringIO(chunk.decode(errors="replace"), newline=""))):
            return row
    return [""] * width


def _parse_url(text: str) -> sqlalchemy.URL:
    if re.match(r"postgres(ql)?(\+\w+)?://", text):
        from node.gateway.sources.drivers.postgresql import parse_url

        return parse_url(text)
    with suppress(exc.ArgumentError, ValueError):  # they may quote a part of the password
        url = sqlalchemy.make_url(text)
        if not (url.get_backend_name() in ("mysql", "mariadb") and "," in (url.host or "")):
            return url
    raise ValueError("the URL needs one host and a numeric port; only PostgreSQL takes several")


def _create_driver(url: sqlalchemy.URL, password: Password) -> Driver:
    """Create the driver for a URL. Only that database's library is imported."""
    backend = url.get_backend_name()
    if backend == "postgresql":
        from node.gateway.sources.drivers.postgresql import PostgresqlDriver

        return PostgresqlDriver(url, password)
    if backend in ("mysql", "mariadb"):
        from node.gateway.sources.drivers.mariadb import MariadbDriver

        return MariadbDriver(url, password)
    if backend == "sqlite":
        return SqliteDriver(url)
    others: dict[str, type[Driver]] = {"oracle": OracleDriver, "mssql": SqlServerDriver}
    return others.get(backend, Driver)(url, password)


def _describe_by_key(
    invalid_row: Sequence[object],
    names: tuple[str, ...],
    key: tuple[str, ...],
    read: Callable[[tuple[str, ...], float], AbstractContextManager[Iterable[Sequence[Any]]]],
    *,
    deadline_s: float,
) -> str | None:
    """Describe a row by its primary key, or return None if the key cannot be determined.

    Args:
        names: The row's column names. If the key is not among them, `read` repeats the query with
            the key added.
        deadline_s: The query's monotonic deadline. It may be exceeded by KEY_LOOKUP_S.
    """
    if not key or set(key) <= set(names):
        return describe_row({name: invalid_row[names.index(name)] for name in key}) if key else None
    now_s = time.monotonic()
    until_s = max(deadline_s, now_s + KEY_LOOKUP_S)
    with (
        suppress(SourceUnavailable, SourceDataError),
        read((*names, *key), until_s - now_s) as rows,
    ):
        for row in takewhile(lambda _: time.monotonic() < until_s, rows):
            if repr([*row[: len(names)]]) == repr([*invalid_row]):  # NaN is not equal to itself
                return describe_row(dict(zip(key, row[len(names) :], strict=False)))
    return None
