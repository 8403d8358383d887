"""A table without rows or without identifiers, as during a reload, is not served."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest
from support.sql_tables import Database
from support.sql_tables import database as database

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources.base import EmptySource, Source
from node.gateway.sources.drivers.base import Select
from node.gateway.sources.indexes import EXPLAIN
from node.gateway.sources.snapshots import CsvSnapshot

ID = SourceField("id", "integer")
CODE = SourceField("v", "text", "local")
EVERYTHING = Query(select_all=True, published=(ID, CODE))
LOOKUP = Query((Condition(CODE, "=", "A1"),), published=(ID, CODE))
NO_MATCH = [
    Query((Condition(CODE, "=", "B2"),), published=(ID, CODE)),
    Query((Condition(CODE, "in", ()),), published=(ID, CODE)),
    Query((Condition(ID, ">=", 99),), published=(ID, CODE), select_all=True),
    Query((Condition(ID, "=", None),), published=(ID, CODE), limit=1),
]
QUERIES = [EVERYTHING, replace(EVERYTHING, limit=1), LOOKUP, *NO_MATCH]
BLANK = ["NULL", "''", "'  '", "'\t\u00a0\u3000'", "' n/a'"]

tables_and_views = pytest.mark.parametrize("suffix", ["", "_view"])


def read(source: Source, query: Query) -> list[Any]:
    found = source.read(fields=[ID], query=query, rows_max=9, bytes_max=999, timeout_s=30)
    return [value for (value,) in found.rows]


def export(source: Source, query: Query) -> list[Any]:
    """Read as an export does, which is by COPY in PostgreSQL."""
    with source.open_snapshot(fields=[ID], query=query, timeout_s=30) as snapshot:
        if isinstance(snapshot, CsvSnapshot):
            return [int(line.split(b",")[0]) for line in b"".join(snapshot.chunks).splitlines()]
        return [row[0] for row in source.stream_snapshot(fields=[ID], query=query, timeout_s=30)]


def assert_is_empty(source: Source, queries: list[Query] = QUERIES) -> None:
    for query in queries:
        for route in (read, export):
            with pytest.raises(EmptySource):
                route(source, query)


@tables_and_views
def test_emptied_table_fails_until_it_is_loaded_again(database: Database, suffix: str) -> None:
    table = database.create_table("varchar(9) UNIQUE", "'A1'")
    with database.open(table + suffix) as source:
        assert read(source, LOOKUP) == [0]
        database.execute(f"DELETE FROM {table}")
        assert_is_empty(source, [*QUERIES, Query()])
        database.execute(f"INSERT INTO {table} VALUES (1, 'A1')")
        assert read(source, LOOKUP) == export(source, EVERYTHING) == [1]


@tables_and_views
@pytest.mark.parametrize("declared", ["varchar(9)", "varchar(9) UNIQUE", "char(9)"])
def test_table_needs_one_identifier(database: Database, suffix: str, declared: str) -> None:
    cells = [each for each in BLANK if each != "''" or "UNIQUE" not in declared]
    table = database.create_table(declared, *cells)
    with database.open(table + suffix, "n/a") as source:
        assert_is_empty(source)
        assert len(read(source, Query())) == len(cells), "a dataset without subjects needs none"
        database.execute(f"INSERT INTO {table} VALUES (7, 'A1')")
        for route in (read, export):
            assert sorted(route(source, EVERYTHING)) == [*range(len(cells)), 7]
            assert route(source, LOOKUP) == [7]
            assert [route(source, query) for query in NO_MATCH] == [[]] * len(NO_MATCH)


def test_numeric_placeholder_is_no_identifier(database: Database) -> None:
    table = database.create_table("integer", "NULL", "0")
    with database.open(table, "0", "n/a") as source:
        assert_is_empty(source)
        database.execute(f"INSERT INTO {table} VALUES (2, 5)")
        assert read(source, LOOKUP) == []


def test_only_a_lookup_needs_identifiers_in_its_own_field(database: Database) -> None:
    query = replace(LOOKUP, published=(CODE, SourceField("id", "text", "local")))
    with database.open(database.create_table("varchar(9)", "NULL")) as source:
        assert len(read(source, replace(query, conditions=()))) == 1
        with pytest.raises(EmptySource):
            read(source, query)


@tables_and_views
def test_declared_table_may_be_empty(database: Database, suffix: str) -> None:
    with database.open(database.create_table("varchar(9)") + suffix) as source:
        assert_is_empty(source)
        source.may_be_empty = True
        for query in QUERIES:
            assert read(source, query) == export(source, query) == []


def test_empty_table_can_be_examined(database: Database) -> None:
    with database.open(database.create_table("varchar(9)")) as source:
        source.check_access()
        assert [column.name for column in source.describe()] == ["id", "v"]
        with source.scan_column(CODE, ["[0-9]"]) as scan:
            assert (scan.skipped, list(scan.cells)) == (0, [])
        with pytest.raises(EmptySource):
            source.sample([ID, CODE])


def test_missing_subject_column_is_blamed_on_its_field_alone(database: Database) -> None:
    with database.open(database.create_table("varchar(9)", "'A1'")) as source:
        assert list(source.sample([ID, SourceField("gone", "text", "local")])) == ["gone"]


@tables_and_views
def test_reload_that_ends_during_a_lookup_is_not_nobody(
    database: Database, suffix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = database.create_table("varchar(9)")
    with database.open(table + suffix) as source:
        execute = source._driver.execute

        @contextmanager
        def load_afterwards(select: Select) -> Iterator[Any]:
            with execute(select) as rows:
                yield rows
            database.execute(f"DELETE FROM {table}", f"INSERT INTO {table} VALUES (1, 'A1')")

        monkeypatch.setattr(source._driver, "execute", load_afterwards)
        if suffix:
            assert read(source, LOOKUP) == [1]
        else:
            assert_is_empty(source, [LOOKUP])


def test_lookup_and_test_use_the_index(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a reload, a scan of PostgreSQL's table would pass the old rows' pages first."""
    table = database.create_table("varchar(9) UNIQUE")
    rows = ", ".join(f"({number}, 'A{number}')" for number in range(5_000))
    analyze = "ANALYZE" if database.kind in ("sqlite", "postgresql") else "ANALYZE TABLE"
    database.execute(f"INSERT INTO {table} VALUES {rows}", f"{analyze} {table}")
    with database.open(table) as source:
        sent: list[Select] = []
        execute = source._driver.execute
        monkeypatch.setattr(source._driver, "execute", lambda s: sent.append(s) or execute(s))
        assert read(source, LOOKUP) == [1]
        [select] = sent
        with source._driver.connect() as connection:
            explain = f"{EXPLAIN[source._driver.dialect]} {select.text}"
            steps = connection.exec_driver_sql(explain, select.parameters).all()
    plan = " ".join(str(cell) for step in steps for cell in step)
    assert re.search(r"Index Cond: .*'A1'|SEARCH \w+ USING INDEX|const v v", plan), plan
    assert "Seq Scan" not in plan
