"""A table or view of a SQL database. The node reads only the needed columns, with bound parameters.

`dialects` has all that differs between databases. It translates the conditions that a database can
judge. `checked` judges each row again, so the database may return more rows than match, but never
fewer. It applies limit and offset only if it judges all conditions exactly. Tests cover SQLite,
PostgreSQL and MariaDB. SQLAlchemy reads other databases with the driver that the operator installs;
they judge fewer conditions.
"""

import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import takewhile
from typing import Any

import sqlalchemy
from cachetools import LRUCache
from sqlalchemy import exc

from contracts.catalogue import Query, SourceField
from node.sources import dialects
from node.sources.base import (
    PLAIN,
    PROBE_S,
    Column,
    Notations,
    Row,
    Source,
    SourceMisbehaved,
    SourceUnavailable,
    checked,
    found_column,
    named_row,
    needed,
)
from node.sources.dialects import Predicate, Table
from node.sources.locale_formats import TextColumns

STATEMENTS_MAX = 128
"""Limit of the prepared statements. Queries that differ only in their values share one."""

SEEN_S = 10.0
"""Time after which the types of a table's columns are read again, in seconds."""

NAMING_S = 0.5
"""Time for finding the key of an unfit row, in seconds, even if the query has none left."""

LOOK_ROWS = 100_000
"""Limit of the rows that show how a column of texts writes decimals."""

_Form = tuple[tuple[str, ...], tuple[tuple[str, str, int], ...], tuple[str, ...] | None, bool]


@dataclass(frozen=True, slots=True)
class _Statement:
    """A compiled statement. constants: parameters with fixed values. order: names of all parameters
    if the driver takes them by position, else None."""

    text: str
    constants: Mapping[str, Any]
    order: tuple[str, ...] | None


class SqlSource(Source):
    """One table. columns: column names by field name, if they differ. password: reads it for each
    new connection."""

    def __init__(
        self,
        name: str,
        *,
        url: str,
        table: str,
        schema: str | None = None,
        columns: Mapping[str, str] | None = None,
        password: Callable[[], str] | None = None,
        notations: Notations = PLAIN,
    ) -> None:
        """Raises ValueError if the URL names no known database, ImportError without its driver."""
        self.name = name
        address = sqlalchemy.make_url(url)
        if password is not None:
            address = address.set(password=password())
        self._dialect, self._engine, self._inspected = dialects.engines(address, password)
        self._driver_error: type[Exception] = self._engine.dialect.loaded_dbapi.Error
        self._name_of_table = table
        self._schema = schema
        self._columns = dict(columns or {})
        self._notations = notations
        self._text_columns = TextColumns(self._look)
        self._preparing = threading.Lock()
        self._table: Table | None = None
        self._statements: LRUCache[_Form, _Statement] = LRUCache(STATEMENTS_MAX)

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
        deadline_s = time.monotonic() + timeout_s
        table = self._seen()
        known = list(table.kinds)
        by_field = {
            field.name: found_column(
                self._columns.get(field.name, field.name), known, source=self.name
            )
            for field in needed(fields, query)
        }
        names = tuple(by_field.values())
        tests = []
        for condition in query.conditions:
            column = by_field[condition.field.name]
            kind = table.kinds[column]
            codec = table.codec(column)
            tests.append(dialects.pushed(self._dialect, condition, column, kind, codec))
        asked = [test for test in tests if test is not None]
        values = dialects.values_of(asked)
        key = tuple(column.name for column in table.columns if column.is_key)
        is_any = query.limit is not None and query.offset is None
        order = None if is_any else key if set(key) <= set(names) else ()
        is_exact = all(test is not None and test.is_exact for test in tests)
        if is_exact:
            values["rows_wanted"] = min(query.limit or rows_max + 1, rows_max + 1)
            if order is not None:
                values["rows_skipped"] = query.offset or 0
            query = replace(query, offset=None)

        read = partial(self._read, table, asked, values, order, is_cut=is_exact)
        with read(names, timeout_s) as raw:
            yield from checked(
                fields,
                raw,
                query=query,
                deadline_s=deadline_s,
                written=lambda field: self._notations.of(field) or self._text_columns,
                key=lambda row: _named(row, names, key, read, deadline_s=deadline_s),
            )

    def describe(self) -> tuple[Column, ...]:
        """See `port.Source.describe`."""
        return self._seen(anew=True).columns

    def probe(self) -> None:
        """See `port.Source.probe`. Checks that the table exists and has the configured columns."""
        known = [column.name for column in self.describe()]
        names = [found_column(name, known, source=self.name) for name in self._columns.values()]
        table = self._clause(names)
        chosen = sqlalchemy.select(sqlalchemy.literal_column("1"), *table.c).limit(1)
        text = str(chosen.compile(self._engine, compile_kwargs={"literal_binds": True}))
        with self._executed(_Statement(text, {}, None), {}, PROBE_S) as rows:
            next(iter(rows), None)

    def close(self) -> None:
        """Close all connections."""
        self._engine.dispose()
        self._inspected.dispose()

    def _look(self, field: SourceField) -> Sequence[object]:
        """Return values of the field's column for `TextColumns`."""
        with suppress(SourceUnavailable, SourceMisbehaved):
            table = self._seen()
            name = self._columns.get(field.name, field.name)
            column = found_column(name, list(table.kinds), source=self.name)
            statement = self._statement(table, (column,), [], None, is_cut=True)
            with self._executed(statement, {"rows_wanted": LOOK_ROWS}, PROBE_S) as rows:
                return [value for (value,) in rows]
        return []

    def _seen(self, *, anew: bool = False) -> Table:
        """Return the table's columns. Raises SourceUnavailable, SourceMisbehaved."""
        with self._preparing:
            table = self._table
            if table is None or anew or time.monotonic() - table.seen_s > SEEN_S:
                known = table
                with self._translating():
                    table = dialects.inspected(
                        self.name,
                        self._dialect,
                        self._inspected,
                        self._name_of_table,
                        self._schema,
                    )
                if known is None or known.columns != table.columns:
                    self._statements = LRUCache(STATEMENTS_MAX)
                self._table = table
            return table

    @contextmanager
    def _read(
        self,
        table: Table,
        tests: Sequence[Predicate],
        values: Mapping[str, Any],
        order: tuple[str, ...] | None,
        names: tuple[str, ...],
        timeout_s: float,
        *,
        is_cut: bool,
    ) -> Iterator[Iterable[Sequence[Any]]]:
        """Yield the named columns of the rows that pass the tests. See `_statement`."""
        statement = self._statement(table, names, tests, order, is_cut=is_cut)
        with self._executed(statement, values, timeout_s) as rows:
            yield dialects.changed(rows, self._dialect, [table.kinds[name] for name in names])

    def _statement(
        self,
        table: Table,
        names: tuple[str, ...],
        tests: Sequence[Predicate],
        order: tuple[str, ...] | None,
        *,
        is_cut: bool,
    ) -> _Statement:
        """Return the statement for queries of this form. See `dialects.statement`."""
        form = (names, tuple((t.column, t.form, len(t.values)) for t in tests), order, is_cut)
        with self._preparing:
            known = self._statements.get(form)
            if known is None:
                select = dialects.statement(
                    self._dialect,
                    self._clause(names),
                    names,
                    table.kinds,
                    tests,
                    order=order,
                    is_cut=is_cut,
                )
                compiled = select.compile(self._engine)
                places = getattr(compiled, "positiontup", None)
                constants = {k: v for k, v in compiled.params.items() if v is not None}
                order_of = None if places is None else tuple(places)
                known = _Statement(str(compiled), constants, order_of)
                self._statements[form] = known
        return known

    def _clause(self, names: Iterable[str]) -> sqlalchemy.TableClause:
        columns: list[sqlalchemy.ColumnClause[Any]] = [
            sqlalchemy.column(n) for n in dict.fromkeys(names)
        ]
        return sqlalchemy.table(self._name_of_table, *columns, schema=self._schema)

    @contextmanager
    def _executed(
        self, statement: _Statement, values: Mapping[str, Any], timeout_s: float
    ) -> Iterator[Any]:
        """Run a statement and yield its rows. Raises SourceUnavailable, SourceMisbehaved."""
        order = statement.order
        values = {**statement.constants, **values}
        given = values if order is None else tuple(values[name] for name in order)
        with (
            self._translating(),
            closing(self._engine.raw_connection()) as connection,
            dialects.executed(self._dialect, connection, statement.text, given, timeout_s) as rows,
        ):
            yield rows

    @contextmanager
    def _translating(self) -> Iterator[None]:
        """Convert the database's errors to SourceUnavailable and SourceMisbehaved."""
        try:
            yield
        except (exc.SQLAlchemyError, self._driver_error) as error:
            self._table = None
            raise dialects.translated(self.name, error) from None
        except UnicodeError:
            raise SourceMisbehaved(
                f"{self.name}: a text is not in the database's encoding"
            ) from None


def _named(
    unfit: Sequence[object],
    names: tuple[str, ...],
    key: tuple[str, ...],
    read: Callable[[tuple[str, ...], float], AbstractContextManager[Iterable[Sequence[Any]]]],
    *,
    deadline_s: float,
) -> str | None:
    """Name a row by its primary key. Returns None if there is no readable key.

    names: of the row's columns. If the key is not among them, `read` gives the same rows with it.
    deadline_s: of the query, by the monotonic clock. It may be exceeded by NAMING_S.
    """
    if not key or set(key) <= set(names):
        return named_row({name: unfit[names.index(name)] for name in key}) if key else None
    now_s = time.monotonic()
    until_s = max(deadline_s, now_s + NAMING_S)
    with (
        suppress(SourceUnavailable, SourceMisbehaved),
        read((*names, *key), until_s - now_s) as rows,
    ):
        for row in takewhile(lambda _: time.monotonic() < until_s, rows):
            if repr([*row[: len(names)]]) == repr([*unfit]):  # NaN is not equal to itself
                return named_row(dict(zip(key, row[len(names) :], strict=True)))
    return None
