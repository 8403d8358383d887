"""SQLite tables, compared with what Python's `sqlite3` module reads from them."""

import sqlite3
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import date, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support import source_values as values
from support.source_values import (
    ODD_TEXTS,
    Row,
    check_refused,
    check_values,
    make_fields,
    read_rows,
    with_codes,
)

from node.gateway.sources.base import SourceDataError
from node.gateway.sources.export import LOOKAHEAD_BYTES
from node.gateway.sources.sql import SqlSource

TEXT_FIELDS = make_fields(id="text", v="text")
MANY_SPELLINGS = ("e\u0301\u00e9" * 9, "a\0" + "e\u0301\u00e9" * 9, "x" + "\u0344" * 20)
"""Strings that have too many equivalent spellings to list them in a statement."""


@contextmanager
def open_table(
    columns: str, rows: Sequence[Row], *, encoding: str = "UTF-8", then: str = "", table: str = "t"
) -> Iterator[tuple[SqlSource, list[Row]]]:
    """Provide a table as a source, and its rows as stored before the statement `then`."""
    with tempfile.TemporaryDirectory() as folder:
        path = f"{folder}/register.db"
        with closing(sqlite3.connect(path)) as database, database:
            database.create_collation("LOCALIZED", lambda a, b: (a > b) - (a < b))
            database.executescript(f"PRAGMA encoding = '{encoding}'; PRAGMA synchronous = OFF")
            database.execute(f"CREATE TABLE t (id TEXT PRIMARY KEY, {columns})")
            database.executemany(f"INSERT INTO t VALUES ({', '.join('?' * len(rows[0]))})", rows)
            stored = database.execute("SELECT * FROM t").fetchall()
            database.execute(then)
        with closing(SqlSource("register", url=f"sqlite:///{path}", table=table)) as source:
            yield source, stored


def end_large_table_with(ordinary: object, last: object) -> list[Row]:
    """Return rows of which the last is beyond what samples and the start of an export see."""
    padding = "x" * (LOOKAHEAD_BYTES // 2_000)
    return [(f"{number}{padding}", ordinary) for number in range(2_100)] + [("last", last)]


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["UTF-8", "UTF-16le"])
def test_text_keeps_its_spelling_and_is_found_under_any_collation(encoding: str) -> None:
    columns = "a TEXT, b CHAR(3) COLLATE NOCASE, c CLOB COLLATE RTRIM, d"
    fields = make_fields(id="text", a="text", b="text", c="text", d="text")
    rows = with_codes([text] * 4 for text in (*ODD_TEXTS, *MANY_SPELLINGS))
    with open_table(columns, rows, encoding=encoding) as (source, stored):
        check_values(source, fields, stored, searched_rows=len(stored))


def test_a_collation_of_another_application_prevents_only_searches_in_its_column() -> None:
    with open_table("v TEXT COLLATE LOCALIZED", [("1", "a")]) as (source, stored):
        assert read_rows(source, TEXT_FIELDS, "query", {"id": "1"}) == stored
        with pytest.raises(SourceDataError, match="no such collation sequence: LOCALIZED"):
            read_rows(source, TEXT_FIELDS, "query", {"v": "a"})


@pytest.mark.interop
@given(
    values.tables(
        values.TEXTS,
        values.INTEGERS,
        st.floats(1e-6, 1e12),
        values.decimals().map(str),
        st.booleans(),
        values.DATES.map(str),
        values.INSTANTS.map(str),
    )
)
def test_each_affinity_delivers_what_it_has_stored(rows: list[Row]) -> None:
    columns = "a VARCHAR(5), b BIGINT, c REAL, d DECIMAL(12,2), e BOOLEAN, f DATE, g DATETIME"
    fields = make_fields(
        id="text",
        a="text",
        b="integer",
        c="decimal",
        d="decimal",
        e="boolean",
        f="date",
        g="timestamp",
    )
    parsers: list[Callable[[Any], object]] = [str, str, int, float, float, bool]
    parsers += [date.fromisoformat, datetime.fromisoformat]
    with open_table(columns, rows) as (source, stored):
        expected = [
            [
                None if cell is None else parse(cell)
                for parse, cell in zip(parsers, row, strict=True)
            ]
            for row in stored
        ]
        check_values(source, fields, expected)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id, v FROM t WHERE v NOTNULL UNION ALL SELECT id, w FROM t WHERE v ISNULL",
        "SELECT id, CASE WHEN v NOTNULL THEN v ELSE w END AS v FROM t",
        "SELECT id, coalesce(v, w) AS v FROM t",
    ],
)
def test_a_view_may_deliver_other_types_than_it_declares(query: str) -> None:
    rows = [("1", "7", None), ("2", None, 7)]
    view = f"CREATE VIEW mixed AS {query}"
    with open_table("v TEXT, w", rows, then=view, table="mixed") as (source, _):
        check_values(source, TEXT_FIELDS, [("1", "7"), ("2", "7")], routes=["query"])


def test_codes_that_are_stored_partly_as_integers_are_text() -> None:
    rows = with_codes(zip([7, "007", "7", "7A"]))
    with open_table("v", rows) as (source, stored):
        check_values(source, TEXT_FIELDS, [(id_, str(v)) for id_, v in stored], searched_rows=4)


@pytest.mark.interop
@pytest.mark.parametrize(
    ("declared", "kind", "ordinary", "odd"),
    [
        ("INTEGER", "integer", 1, 1.5),
        ("INTEGER", "integer", 1, "n/a"),
        ("REAL", "decimal", 1.5, float("inf")),
        ("BOOLEAN", "boolean", 1, 2),
        ("TEXT", "text", "a", b"a"),
        ("DATE", "date", "2024-01-31", "2024-01-31 09:00"),
        ("DATE", "date", "2024-01-31", 2460340.5),
        ("DATETIME", "timestamp", "2024-01-31 09:00", "2024-01-31 09:00Z"),
    ],
)
def test_a_late_value_of_another_type_is_refused(
    declared: str, kind: str, ordinary: object, odd: object
) -> None:
    with open_table(f"v {declared}", end_large_table_with(ordinary, odd)) as (source, _):
        check_refused(source, make_fields(id="text", v=kind), match="^v .*row 2101")


@pytest.mark.slow
@pytest.mark.parametrize("text", ["2024-01-31 09:00+08:00", "2024-01-31 09:00", None])
def test_a_timestamp_after_thousands_of_nulls_keeps_its_time_zone(text: str | None) -> None:
    with open_table("v DATETIME", end_large_table_with(None, text)) as (source, stored):
        expected = [(id_, v and datetime.fromisoformat(v)) for id_, v in stored]
        check_values(source, make_fields(id="text", v="timestamp"), expected, routes=["parquet"])


def test_a_late_number_with_more_than_18_places_is_refused_only_in_parquet() -> None:
    fields = make_fields(id="text", v="decimal")
    with open_table("v REAL", end_large_table_with(1.5, 1e-19)) as (source, stored):
        check_values(source, fields, stored, routes=["query", "csv"], searched_rows=1)
        check_refused(source, fields, match="export it as CSV", routes=["parquet"])


def test_invalid_utf8_fails_only_the_reads_that_return_it() -> None:
    damage = "UPDATE t SET v = CAST(x'5a6feb' AS TEXT) WHERE id = '2'"
    with open_table("v TEXT", [("1", "a"), ("2", "b")], then=damage) as (source, stored):
        check_refused(source, TEXT_FIELDS, match="a string is not UTF-8")
        assert read_rows(source, TEXT_FIELDS, "query", {"id": "1"}) == stored[:1]
