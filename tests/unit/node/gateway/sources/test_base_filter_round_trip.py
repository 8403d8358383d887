"""Filter round trip: every row of a source can be found by each of its own values.

Each kind of source gets a table with one column per common type, filled with edge-case values. Each
column is read without conditions as each field type. Either the read fails with an error that
identifies the column, or filtering by each value with each operator returns the same rows as a
reference filter. Limits count only matching rows. A condition on an invalid column must
not hide the error.
"""

from __future__ import annotations

import csv
import json
import sqlite3
import unicodedata
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import date, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import zip_longest
from pathlib import Path
from threading import Thread
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

import duckdb
import pytest
import xlsxwriter
from sqlalchemy import create_engine
from support.databases import mariadb, postgres
from support.source_values import trim

from contracts.catalogue import (
    Condition,
    Operator,
    Query,
    QueryRefused,
    SourceField,
    normalize_text,
)
from node.gateway.drafting.column_scans import find_examples
from node.gateway.drafting.field_types import infer_value_type
from node.gateway.sources.base import NO_NOTATIONS, Notations, Source, SourceDataError
from node.gateway.sources.coercion import build_matchers as checks_of  # else pytest runs it
from node.gateway.sources.files import FileSource
from node.gateway.sources.http import HttpDeclaration, HttpSource
from node.gateway.sources.sql import SqlSource

pytestmark = pytest.mark.slow

TYPES = ("text", "integer", "decimal", "boolean", "date", "timestamp")
OPERATORS: tuple[Operator, ...] = ("=", "in", "<=", ">=", "<", ">")
PIVOTS: dict[str, Any] = {
    "text": "M",
    "integer": 5,
    "decimal": "5",
    "boolean": True,
    "date": "2000-01-01",
    "timestamp": "2000-01-01T00:00:00",
}
"""A pivot value per type, which splits all values into those below it and the rest."""

TEXTS = [
    "",
    " ",
    "a",
    "A",
    "a ",
    "ä",
    "a\u0308",
    "Å",
    "\u212b",
    "K",
    "\u212a",
    "Jõeveer",
    "ß",
    "ss",
]
TEXTS += [unicodedata.normalize("NFD", "Jõeveer"), "李小龍", "é%_'\\", "한글", "37", "037", "1.50"]
TEXTS += [
    "2024-01-31",
    "31.01.2024",
    "true",
    "\U0001f600",
    "z" * 300,
    "Ünn K",
    "[x]",
    "\t",
    "kkkkkkkkK",
]
INTEGERS = ["0", "1", "-1", "37", "2147483647", "-32768"]
LARGE_INTEGERS = ["16777217", "2147483648", "-2147483649", "4294967296", "99999999999999"]
"""Integers that a 32-bit float or integer cannot represent."""
DECIMALS = ["0", "0.1", "1.50", "-2.5", "12345678.91", "0.01", "100"]
FLOATS = ["0", "0.1", "2.5", "-1e-7", "16777216", "3.3333333", "1e20", "1234567.9"]
MAX_TIMESTAMP = "9999-12-31 23:59:59"
"""The expiry of a permanent permit. In Tallinn time, it falls in the year 10000."""
SPELLINGS_MAX = 16
"""Number of identifiers looked up per column. That covers the spellings of `A` and `K`."""
LARGEST = "1.7976931348623157e308"
DAYS = ["2024-01-31", "1970-01-01", "9999-12-31", "1000-01-01"]
TIMES = [
    "2024-01-31 08:15:00",
    "2024-01-31 08:15:00.5",
    "2024-03-31 02:30:00",
    "1970-01-01 00:00:01",
]


def read(source: Source, field: SourceField, query: Query, *, rows_max: int = 1_000) -> list[Any]:
    found = source.read(
        fields=[field], query=query, rows_max=rows_max, bytes_max=10**7, timeout_s=30
    )
    return [value for (value,) in found.rows]


def assert_every_spelling_is_found(source: Source, column: str) -> None:
    """Assert that a lookup of a local number finds the rows with any of its Unicode forms."""
    field = SourceField(column, "text", "local")
    values = read(source, field, Query())
    source.scan_identifiers(field)
    # Only a scan finds the cells with blanks around them, and an API has none.
    stored = read(source, field._replace(subject_kind=None), Query())
    padded = {
        trim(each) for each in stored if each != trim(each) and isinstance(source, HttpSource)
    }
    for value in sorted(set(values) - {None, "", *padded})[:SPELLINGS_MAX]:
        number = normalize_text(value)
        expected = [each for each in values if each is not None and normalize_text(each) == number]
        try:
            found = read(source, field, Query((Condition(field, "=", number),)))
        except SourceDataError as error:  # the column's collation finds another spelling too
            if "resembles" not in str(error) or set(values) <= {None, *expected}:
                raise
        else:
            assert sorted(found) == sorted(expected), column


def assert_round_trip(
    source: Source, *, in_depth: bool, checks_min: int | None = None, has_lookups: bool = True
) -> None:
    """Assert the round trip for each column as its own type, or as every type if `in_depth`."""
    counts: Counter[str] = Counter()
    for column in source.describe():
        own_type = column.type
        if own_type is None and isinstance(source, FileSource) and column.native == "VARCHAR":
            examples = find_examples(source, {column.name: ()})[column.name]
            own_type = infer_value_type({each.text for each in examples})
        if own_type == "text" and has_lookups:
            assert_every_spelling_is_found(source, column.name)
        for kind in TYPES if in_depth else (own_type or "text",):
            field = SourceField(column.name, kind)
            fault = source.sample([field], timeout_s=30).get(column.name)
            if fault is not None:
                assert kind != column.type, fault
                reasons = (
                    "published as",
                    "ambiguous",
                    "no one value",
                    "a row has no column",
                    "has objects or arrays",
                )
                assert column.name in fault.message
                assert any(reason in fault.message for reason in reasons), fault
                counts["refused"] += 1
                assert partial_query_fails(source, field), f"{source.name}: {field}"
                continue
            shown = read(source, field, Query())
            counts["shown"] += 1
            assert_nulls_found(source, field, shown)
            counts["values"] += assert_values_found(source, field, shown)
    source.close()
    print(
        f"\n{source.name}: {counts['values']} conditions tried; columns as types: "
        f"{counts['shown']} shown, {counts['refused']} refused"
    )
    assert counts["values"] > (checks_min or (400 if in_depth else 50))


def list_operators(field: SourceField) -> tuple[Operator, ...]:
    return ("=", "in") if field.type == "text" else OPERATORS


def partial_query_fails(source: Source, field: SourceField) -> bool:
    """Return whether an invalid column still fails when it is queried in two halves."""
    if field.type == "text":
        return True  # it has no order, and so no halves
    operators: tuple[Operator, ...] = ("=",) if field.type == "boolean" else ("<", ">=")
    try:
        for operator in operators:
            read(source, field, Query((Condition(field, operator, PIVOTS[field.type]),)))
    except SourceDataError, QueryRefused:
        return True
    return False


def assert_every_query_fails(source: Source, field: SourceField, value: Any) -> None:
    """Assert that every condition fails with the same error as the unfiltered read."""
    with pytest.raises(SourceDataError) as whole:
        read(source, field, Query())
    for operator in list_operators(field):
        wanted = (value,) if operator == "in" else value
        with pytest.raises(SourceDataError) as found:
            read(source, field, Query((Condition(field, operator, wanted),)))
        assert found.value.public_detail == whole.value.public_detail
    source.close()


def assert_values_found(source: Source, field: SourceField, shown: Sequence[Any]) -> int:
    """Assert that each value finds its rows with each operator, and return the number of checks."""
    count = 0
    for value in {each for each in shown if each is not None}:
        operand = normalize_text(value) if field.type == "text" else value  # as in `parse_query`
        for operator in list_operators(field):
            wanted = (operand,) if operator == "in" else operand
            query = Query((Condition(field, operator, wanted),))
            found = read(source, field, query)
            case = f"{source.name}: {field.name} as {field.type} {operator} {value!r}"
            [(_, passes)] = checks_of(query)
            matching = [each for each in shown if passes(each)]
            assert Counter(found) == Counter(matching), case
            assert operator in "<>" or value in found, case
            if operator == ("in" if field.type == "text" else ">="):
                variant = count // len(list_operators(field)) % 2
                assert_limits(source, field, query, matching, variant=variant, case=case)
            count += 1
    return count


def assert_nulls_found(source: Source, field: SourceField, shown: Sequence[Any]) -> None:
    for condition in (Condition(field, "=", None), Condition(field, "in", (*shown[:1], None))):
        query = Query((condition,))
        [(_, passes)] = checks_of(query)
        assert Counter(read(source, field, query)) == Counter(filter(passes, shown)), condition


def assert_limits(
    source: Source,
    field: SourceField,
    query: Query,
    matching: Sequence[Any],
    *,
    variant: int,
    case: str,
) -> None:
    """Assert that only matching rows count towards `limit` (variant 0) or `rows_max` (1)."""
    half = len(matching) // 2
    if variant == 0:
        found = read(source, field, replace(query, limit=half + 1))
        assert len(found) == min(half + 1, len(matching)), f"{case}, limited"
    elif half:
        too_many = f"more than {len(matching) - 1} rows|not be complete"
        with pytest.raises((QueryRefused, SourceDataError), match=too_many):
            read(source, field, query, rows_max=len(matching) - 1)


DEPTHS = pytest.mark.parametrize(
    "in_depth", [False, pytest.param(True, marks=pytest.mark.extended)], ids=["quick", "in depth"]
)


def select_values(table: dict[str, list[Any]], in_depth: bool) -> dict[str, list[Any]]:
    """Return all values of each column if `in_depth`, otherwise the first three."""
    return table if in_depth else {name: values[:3] for name, values in table.items()}


POSTGRES = {
    "text": TEXTS,
    "varchar(300)": TEXTS,
    "char(300)": TEXTS,
    'text COLLATE "blind"': TEXTS,
    "smallint": INTEGERS[:4],
    "int": INTEGERS,
    "bigint": [*INTEGERS, "9223372036854775807"],
    "numeric": [*DECIMALS, "12345678901234567.89", "0.12345678901234567891"],
    "numeric(12,2)": DECIMALS,
    "real": FLOATS,
    "double precision": [*FLOATS, LARGEST],
    "boolean": ["true", "false"],
    "date": DAYS,
    "timestamp": TIMES,
    "timestamptz": [f"{each}+02" for each in TIMES],
    "time": ["08:15", "23:59:59.5"],
    "timetz": ["08:15+02"],
    "interval": ["1 day 2 hours"],
    "uuid": ["6f1e7a52-0000-4000-8000-000000000001", "FFFFFFFF-0000-4000-8000-000000000001"],
    "inet": ["10.0.0.1", "10.0.0.0/8", "::1"],
    "cidr": ["10.0.0.0/8"],
    "macaddr": ["08:00:2b:01:02:03"],
    "json": ['{"b": 1.50,  "a": "ä"}', "[]"],
    "jsonb": ['{"b": 1.50,  "a": "ä"}', "[]"],
    "text[]": ["{a,b}", "{}"],
    "int[]": ["{1,2}"],
    "money": ["1.50"],
    "bytea": ["abc"],
    "state": ["open", "shut", "Ä"],
    "amount": ["1.50", "2"],
    "bit(1)": ["1", "0"],
    "xml": ["<a/>"],
    "int4range": ["[1,5)"],
    "point": ["(1,2)"],
}

MARIADB = {
    "text": TEXTS,
    "varchar(300)": TEXTS,
    "char(200)": [each for each in TEXTS if len(each) < 200],
    "varchar(300) COLLATE utf8mb4_bin": TEXTS,
    "varchar(300) COLLATE utf8mb4_unicode_ci": TEXTS,
    "varchar(300) CHARACTER SET latin1": ["a", "A", "ä", "K", "37", "a ", "Jõeveer"[:1]],
    "varchar(300) CHARACTER SET utf16": TEXTS,
    "varchar(300) CHARACTER SET utf16le": TEXTS,
    "varchar(300) CHARACTER SET utf32": TEXTS,
    "tinyint": INTEGERS[:4],
    "tinyint(1)": ["0", "1"],
    "int": INTEGERS,
    "int unsigned": ["0", "4294967295"],
    "bigint": [*INTEGERS, "9223372036854775807"],
    "decimal(30,10)": DECIMALS,
    "decimal(12,2)": DECIMALS,
    "float": FLOATS,
    "double": [*FLOATS, LARGEST],
    "bit(1)": [b"\1", b"\0"],
    "date": DAYS,
    "datetime": TIMES,
    "datetime(6)": TIMES,
    "timestamp(6) NULL": TIMES,
    "time": ["08:15:00", "-100:00:00"],
    "year": ["2024"],
    "json": ['{"b": 1.50,  "a": "ä"}'],
    "enum('open','shut','Ä')": ["open", "Ä"],
    "set('a','b')": ["a,b", ""],
    "uuid": ["6f1e7a52-0000-4000-8000-000000000001"],
    "inet6": ["::1"],
    "varbinary(9)": ["abc"],
    "blob": ["abc"],
}

SQLITE: dict[str, list[Any]] = {
    "TEXT": TEXTS,
    "VARCHAR(20) COLLATE NOCASE": TEXTS,
    "TEXT COLLATE RTRIM": TEXTS,
    "": [*TEXTS, 37, 0.1, None],
    "INTEGER": ["", *map(int, INTEGERS), " ", 2**62],
    "REAL": list(map(float, [*FLOATS, LARGEST])),
    "DOUBLE": [2.0**62, 5.0],
    "NUMERIC": DECIMALS,
    "DECIMAL(10,2)": DECIMALS,
    "BOOLEAN": [0, 1],
    "DATE": DAYS,
    "DATETIME": TIMES,
    "TIMESTAMP": [f"{each}+02:00" for each in TIMES],
    "BLOB": [b"abc"],
}


LOCAL_CSV = {
    "point": [*DECIMALS, "1,234.5", "1 234 567.5", "1e3"],
    "comma": ["1234,56", "1.234,5", "-0,5", "7", " ", "1 234 567,5"],
    "german": ["31.01.2024", "1.2.2024", "31.01.2024 00:00"],
    "british": ["31/01/2024", "01/02/2024"],
    "american": ["01/31/2024", "01/02/2024"],
    "german_moments": ["31.01.2024 08:15", "1.2.2024 8:15:30"],
}

CSV = {
    "text": TEXTS,
    "integer": [*INTEGERS, *LARGE_INTEGERS, " ", "+5", "5.0"],
    "decimal": [*DECIMALS, "1e3"],
    "iso": [*DAYS, "2024-01-31 00:00:00"],
    "moments": TIMES,
    "zoned": [f"{each}+02:00" for each in TIMES],
    "yes": ["true", "False", "1", "0"],
}

PARQUET = {
    "VARCHAR": TEXTS,
    "INTEGER": INTEGERS,
    "BIGINT": INTEGERS,
    "UTINYINT": ["0", "255"],
    "HUGEINT": INTEGERS,
    "DECIMAL(30,10)": DECIMALS,
    "FLOAT": FLOATS,
    "DOUBLE": [*FLOATS, LARGEST],
    "BOOLEAN": ["true", "false"],
    "DATE": DAYS,
    "TIMESTAMP": TIMES,
    "TIMESTAMPTZ": TIMES,
    "TIMESTAMP_NS": TIMES,
    "TIMESTAMP_S": TIMES[:1],
    "TIME": ["08:15:00"],
    "UUID": ["6f1e7a52-0000-4000-8000-000000000001"],
    "BLOB": ["abc"],
    "INTEGER[]": ["[1,2]"],
    "STRUCT(a INTEGER)": ["{'a': 1}"],
    "ENUM ('open', 'shut')": ["open"],
    "JSON": ['{"a": 1}'],
    "INTERVAL": ["1 day"],
}


JSON = {
    "text": [json.dumps(each) for each in TEXTS],
    "integer": [*INTEGERS, "9223372036854775807"],
    "decimal": [*DECIMALS, "12345678901234567.89", "0.12345678901234567891", "1e3"],
    "boolean": ["true", "false"],
    "flag": ["1", "0"],
    "number": ['"+7"', '"7"', '"12"'],
    "date": [f'"{each}"' for each in DAYS],
    "timestamp": [f'"{each}"' for each in TIMES],
    "zoned": [f'"{each}Z"' for each in TIMES],
    "nested": ['{"a": 1}', "[1]"],
}


def create_table(url: str, table: dict[str, list[Any]], *before: str) -> None:
    """Create a table with a primary key, one column per type and one row per value."""
    driver = url.replace("postgresql:", "postgresql+psycopg:").replace("mariadb:", "mysql+pymysql:")
    engine = create_engine(driver)
    mark = "?" if url.startswith("sqlite") else "%s"
    types = ", ".join(f"c{number} {kind}" for number, kind in enumerate(table))
    rows = [(f"c{column}", each) for column, kind in enumerate(table) for each in table[kind]]
    with engine.begin() as connection:
        for statement in (*before, f"CREATE TABLE t (id int PRIMARY KEY, {types})"):
            connection.exec_driver_sql(statement)
        for number, (name, value) in enumerate(rows):
            insert = f"INSERT INTO t (id, {name}) VALUES ({number}, {mark})"
            connection.exec_driver_sql(insert, (value,))
    engine.dispose()


@DEPTHS
def test_postgresql(in_depth: bool) -> None:
    before = (
        "CREATE COLLATION blind"
        " (provider = icu, locale = 'und-u-ks-level1', deterministic = false)",
        "CREATE TYPE state AS ENUM ('open', 'shut', 'Ä')",
        "CREATE DOMAIN amount AS numeric CHECK (value > 0)",
    )
    with postgres() as url:
        create_table(url, POSTGRES, *before)
        assert_round_trip(SqlSource("PostgreSQL", url=url, table="t"), in_depth=in_depth)


@pytest.mark.parametrize("encoding", ["LATIN1", "WIN1257", "SQL_ASCII"])
def test_postgresql_with_other_encoding_and_locale_settings(encoding: str) -> None:
    local = ("datestyle = 'German, DMY'", "timezone = 'Europe/Tallinn'", "extra_float_digits = 0")
    table = {"text": ["a", "ä", "K"], "char(9)": ["K"], "real": FLOATS, "date": DAYS}
    table["timestamptz"] = [f"{each}+00" for each in (*TIMES, MAX_TIMESTAMP)]
    with postgres(encoding=encoding) as url:
        create_table(
            f"{url}?client_encoding=utf8", table, *(f"ALTER ROLE postgres SET {s}" for s in local)
        )
        assert_round_trip(SqlSource(encoding, url=url, table="t"), in_depth=False)


@DEPTHS
def test_mariadb(in_depth: bool) -> None:
    with mariadb() as url:
        create_table(url, MARIADB, "SET time_zone = '+00:00'")
        assert_round_trip(SqlSource("MariaDB", url=url, table="t"), in_depth=in_depth)


@DEPTHS
def test_sqlite(tmp_path: Path, in_depth: bool) -> None:
    url = f"sqlite:///{tmp_path}/t.db"
    create_table(url, select_values(SQLITE, in_depth))
    assert_round_trip(SqlSource("SQLite", url=url, table="t"), in_depth=in_depth)


@pytest.mark.parametrize("encoding", ["UTF-16le", "UTF-16be"])
def test_sqlite_with_utf16_encoding(tmp_path: Path, encoding: str) -> None:
    url = f"sqlite:///{tmp_path}/t.db"
    texts = ["aas", "tamm", "Tamm", "Š", "š", "Аа", "\uffee", "\U0001f600", "z", "Õ"]
    create_table(url, {"TEXT": texts}, f"PRAGMA encoding = '{encoding}'")
    assert_round_trip(SqlSource("SQLite", url=url, table="t"), in_depth=False)


@pytest.mark.parametrize(
    ("columns", "kind", "value"),
    [
        ("SELECT id AS name FROM t UNION ALL SELECT name FROM t", "integer", 2),
        ("SELECT CAST(name AS BLOB) AS name FROM t", "text", "Anna"),
        ("SELECT bytes AS name FROM t", "text", "Anna"),
        ("SELECT age AS name FROM t", "integer", 5),
        ("bytes", "text", "Anna"),
        ("age", "integer", 5),
        ("loose", "integer", 5),
    ],
)
def test_invalid_sqlite_value_fails_every_query(
    tmp_path: Path, columns: str, kind: str, value: Any
) -> None:
    source, column = create_mixed_source(tmp_path, columns)
    assert_every_query_fails(source, SourceField(column, kind), value)


@pytest.mark.parametrize(
    ("columns", "value"),
    [
        ("SELECT name FROM t UNION ALL SELECT id + 35 FROM t", "37"),
        ("SELECT name FROM t UNION SELECT id FROM t", "2"),
        ("SELECT coalesce(name, id) AS name FROM t", "2"),
        ("loose", "5"),
    ],
)
def test_sqlite_integer_in_a_text_field_is_found(tmp_path: Path, columns: str, value: str) -> None:
    source, column = create_mixed_source(tmp_path, columns)
    field = SourceField(column, "text")
    with closing(source):
        shown = read(source, field, Query())
        assert value in shown
        assert assert_values_found(source, field, shown)


def create_mixed_source(tmp_path: Path, columns: str) -> tuple[Source, str]:
    """Return a source and a column of mixed types, given by its name or by a view's query."""
    view = columns if columns.startswith("SELECT") else "SELECT 1"
    with closing(sqlite3.connect(tmp_path / "t.db")) as connection:
        connection.executescript(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, bytes TEXT, age INTEGER, loose);"
            "INSERT INTO t VALUES (1, 'Anna', CAST('Anna' AS BLOB), 'five', 'five'),"
            f" (2, NULL, 'Anna', 5, 5); CREATE VIEW v AS {view}"
        )
    table, column = ("v", "name") if view == columns else ("t", columns)
    return SqlSource("SQLite", url=f"sqlite:///{tmp_path}/t.db", table=table), column


@pytest.mark.parametrize(
    ("kind", "cells", "value", "notations"),
    [
        ("date", ["31.01.2024", "01.02.24"], "2024-02-01", Notations(dates="day-first")),
        ("date", ["2024-01-31", "24-02-01"], "2024-02-01", NO_NOTATIONS),
        ("date", ["12/25/2024", "2/1/24"], "2024-02-01", Notations(dates="month-first")),
        ("timestamp", ["2024-01-31 08:15", "24-02-01 08:15"], "2024-02-01T08:15:00", NO_NOTATIONS),
        ("decimal", ["5,5", "1.5"], "1.5", Notations("comma")),
        ("decimal", ["5.5", "nan"], "1.5", NO_NOTATIONS),
        ("integer", ["5", "1_000"], 1000, NO_NOTATIONS),
        ("integer", ["5", "0x10"], 16, NO_NOTATIONS),
    ],
)
def test_invalid_csv_value_fails_every_query(
    tmp_path: Path, kind: str, cells: list[str], value: Any, notations: Notations
) -> None:
    (tmp_path / "t.csv").write_text("\n".join(["c,x", *(f'"{cell}",' for cell in cells), ""]))
    source = FileSource("CSV", path=tmp_path / "t.csv", file_format="csv", notations=notations)
    assert_every_query_fails(source, SourceField("c", kind), value)


@DEPTHS
@pytest.mark.parametrize(
    ("notations", "local"),
    [
        (NO_NOTATIONS, ()),
        (Notations("comma", "day-first"), ("comma", "german", "british", "german_moments")),
        (Notations("point", "month-first"), ("point", "american")),
    ],
    ids=["plain", "German", "American"],
)
def test_csv(tmp_path: Path, in_depth: bool, notations: Notations, local: Sequence[str]) -> None:
    columns = {name: LOCAL_CSV[name] for name in local} or CSV
    table = columns if local else select_values(columns, in_depth)
    path = tmp_path / "t.csv"
    with path.open("w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file)
        writer.writerow(table)
        writer.writerows(zip_longest(*table.values()))
    source = FileSource("CSV", path=path, file_format="csv", notations=notations)
    assert_round_trip(source, in_depth=in_depth, checks_min=30 if local else None)


@DEPTHS
def test_json_file(tmp_path: Path, in_depth: bool) -> None:
    table = {name: values for name, values in JSON.items() if name != "nested"}
    table["ambiguous"] = ["1.234", '"0.5"']
    lines = (
        f'{{"{name}": {value}}}\n'
        for name, values in select_values(table, in_depth).items()
        for value in values
    )
    (tmp_path / "t.jsonl").write_text("".join(lines))
    source = FileSource("JSON", path=tmp_path / "t.jsonl", file_format="json")
    assert_round_trip(source, in_depth=in_depth)


@DEPTHS
def test_spreadsheet(tmp_path: Path, in_depth: bool) -> None:
    """XLS and ODS files differ only in how they are parsed."""
    table: dict[str, list[Any]] = {
        "text": TEXTS[2:],
        "integer": [38001010001, "5", *map(int, INTEGERS + LARGE_INTEGERS)],
        "decimal": [1.234, "0.5", *map(float, DECIMALS)],
        "boolean": [True, False],
        "date": [date(2024, 1, 31), *DAYS[1:]],
        "timestamp": list(map(datetime.fromisoformat, TIMES)),
    }
    path = tmp_path / "t.xlsx"
    with xlsxwriter.Workbook(path, {"default_date_format": "yyyy-mm-dd"}) as workbook:
        sheet = workbook.add_worksheet()
        for index, (name, values) in enumerate(select_values(table, in_depth).items()):
            sheet.write_column(0, index, [name, *values])
    assert_round_trip(FileSource("XLSX", path=path, file_format="xlsx"), in_depth=in_depth)


@DEPTHS
def test_parquet(tmp_path: Path, in_depth: bool) -> None:
    path = tmp_path / "t.parquet"
    with duckdb.connect() as connection:
        types = ", ".join(f"c{number} {kind}" for number, kind in enumerate(PARQUET))
        connection.execute(f"CREATE TABLE t ({types})")
        for number, values in enumerate(select_values(PARQUET, in_depth).values()):
            insert = f"INSERT INTO t (c{number}) VALUES (?)"
            connection.executemany(insert, [[value] for value in values])
        connection.execute(f"COPY t TO '{path}' (FORMAT parquet)")
    assert_round_trip(FileSource("Parquet", path=path, file_format="parquet"), in_depth=in_depth)


def test_parquet_in_non_utc_time_zone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    connect = duckdb.connect

    def connect_in_tallinn(*arguments: Any, **options: Any) -> duckdb.DuckDBPyConnection:
        connection = connect(*arguments, **options)
        connection.execute("SET GLOBAL TimeZone = 'Europe/Tallinn'")
        return connection

    monkeypatch.setattr(duckdb, "connect", connect_in_tallinn)
    path = tmp_path / "t.parquet"
    with connect() as connection:
        times = f"(VALUES (TIMESTAMPTZ '{MAX_TIMESTAMP}+00'), ('{TIMES[0]}+00')) AS t(moment)"
        connection.execute(f"COPY (FROM {times}) TO '{path}' (FORMAT parquet)")
    source, field = (
        FileSource("Parquet", path=path, file_format="parquet"),
        SourceField("moment", "timestamp"),
    )
    shown = read(source, field, Query())
    assert shown == ["9999-12-31T23:59:59+00:00", "2024-01-31T08:15:00+00:00"]
    assert assert_values_found(source, field, shown)


LOCAL: dict[str, tuple[list[str], list[Any], str]] = {
    "decimal": (
        ["1.234,56", "1.000", "-0,5", "7", "1,00E+05"],
        ["1234.56", "1000"],
        "decimal_sign",
    ),
    "integer": (["1.000.000", "12"], [1000000, 12], "decimal_sign"),
    "date": (["01/02/2024", "31.01.2024", "2024-03-04"], ["2024-02-01", "2024-01-31"], "dates"),
    "timestamp": (["01/02/2024 8:15", "2024-03-04T08:15:00"], ["2024-02-01T08:15:00"], "dates"),
}
"""Per field type: strings in a local notation, some expected values, and the setting required."""


def assert_local_notation(source: Source, unset: Source) -> None:
    """Assert the round trip with the notation configured, and a remedy without it."""
    for name, (_, values, setting) in LOCAL.items():
        field = SourceField(name, name)
        shown = [each for each in read(source, field, Query()) if each is not None]
        assert set(values) <= set(shown)
        assert assert_values_found(source, field, shown)
        assert setting in unset.sample([field])[name].message
    source.close()
    unset.close()


def test_local_notation_in_database(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/t.db"
    with closing(sqlite3.connect(tmp_path / "t.db")) as connection:
        connection.execute('CREATE TABLE t ("decimal" TEXT, "integer" INTEGER, date, timestamp)')
        rows = zip_longest(*(texts for texts, _, _ in LOCAL.values()))
        connection.executemany("INSERT INTO t VALUES (?, ?, ?, ?)", rows)
        connection.commit()
    source = SqlSource("SQLite", url=url, table="t", notations=Notations("comma", "day-first"))
    assert_local_notation(source, SqlSource("SQLite", url=url, table="t"))


def test_local_notation_in_json() -> None:
    with serve_api({name: list(map(json.dumps, each[0])) for name, each in LOCAL.items()}) as url:
        source = http_source(url, notations=Notations("comma", "day-first"))
        assert_local_notation(source, http_source(url))


def test_notation_applies_only_to_parquet_strings(tmp_path: Path) -> None:
    path = tmp_path / "t.parquet"
    with duckdb.connect() as connection:
        connection.execute("CREATE TABLE t (amount VARCHAR, price VARCHAR, exact DECIMAL(9, 3))")
        rows = [["1.234,5", "1.000", "1.000"], ["1.000", "2.000", "2.125"]]
        connection.executemany("INSERT INTO t VALUES (?, ?, ?)", rows)
        connection.execute(f"COPY t TO '{path}' (FORMAT parquet)")
    source = FileSource("Parquet", path=path, file_format="parquet", notations=Notations("comma"))
    assert read(source, SourceField("amount", "decimal"), Query()) == ["1234.5", "1000"]
    assert read(source, SourceField("exact", "decimal"), Query()) == ["1.000", "2.125"]
    unset = FileSource("Parquet", path=path, file_format="parquet")
    assert "decimal_sign" in unset.sample([SourceField("price", "decimal")])["price"].message


PAGE_ROWS = 50


@contextmanager
def serve_api(table: dict[str, list[str]]) -> Iterator[str]:
    """Serve a paginated API that filters rows by their text in NFC."""
    rows = [{name: value} for name, values in table.items() for value in values]

    def written(value: str) -> str:
        return normalize_text(str(json.loads(value)))

    class Answerer(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            asked = dict(parse_qsl(urlsplit(self.path).query))
            assert asked["table"] == "t"
            kept = [
                row
                for row in rows
                if all(
                    written(row.get(name, "null")) == value
                    for name, value in asked.items()
                    if name in table
                )
            ]
            start = int(asked.get("start", "0"))
            end = start + PAGE_ROWS
            self.send_response(200)
            if end < len(kept):
                self.send_header("Link", f'</?{urlencode(asked | {"start": end})}>; rel="next"')
            self.end_headers()
            page = (
                ", ".join(f'"{name}": {row.get(name, "null")}' for name in table)
                for row in kept[start:end]
            )
            self.wfile.write(f"[{', '.join(f'{{{row}}}' for row in page)}]".encode())

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Answerer) as server:
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/?table=t"
        finally:
            server.shutdown()
            thread.join()


def http_source(url: str, notations: Notations = NO_NOTATIONS, **settings: Any) -> HttpSource:
    declaration = HttpDeclaration(url=url, pagination="link", key=(), sample={}, **settings)
    return HttpSource("HTTP", declaration, notations=notations)


@DEPTHS
def test_http(in_depth: bool) -> None:
    with serve_api(select_values(JSON, in_depth)) as url:
        assert_round_trip(http_source(url), in_depth=in_depth, has_lookups=False)


def test_http_lookup_by_a_declared_filter() -> None:
    """The API has to find every spelling itself, because the node reads nobody else."""
    texts = [text for text in TEXTS if text.strip() and text.isprintable()]
    with serve_api({"text": list(map(json.dumps, texts))}) as url:
        source = http_source(url, filters={"text": ("=",)})
        assert_every_spelling_is_found(source, "text")
        source.close()


@pytest.mark.parametrize(("name", "kind"), [("flag", "boolean"), ("number", "integer")])
def test_http_with_values_in_non_canonical_form(name: str, kind: str) -> None:
    with serve_api({name: JSON[name]}) as url:
        source, field = http_source(url), SourceField(name, kind)
        assert assert_values_found(source, field, read(source, field, Query()))
        source.close()


def test_http_with_identical_pages() -> None:
    with serve_api({"state": ['"open"'] * 3 * PAGE_ROWS}) as url:
        source = http_source(url)
        assert read(source, SourceField("state", "text"), Query()) == ["open"] * 3 * PAGE_ROWS
        source.close()


@pytest.mark.parametrize("server", [postgres, mariadb])
def test_control_characters_and_new_code_points_are_found_unchanged(server: Any) -> None:
    values = ["a", "a\r\nb", "a\nb", "\x1b[0m", "a\u0308", "张\U0002ebf0"]
    if server is mariadb:  # PostgreSQL cannot store a NUL, but can be asked for one.
        values.append("a\0b")
    field = SourceField("c0", "text")
    with server() as url:
        create_table(url, {"text": values})
        with closing(SqlSource("database", url=url, table="t")) as source:
            for value in {*values, "a\0b"}:
                query = Query((Condition(field, "=", normalize_text(value)),))
                assert read(source, field, query) == [each for each in values if each == value]
