"""Compares the SQL of exports with the Python of lookups, on valid and slightly damaged values."""

from __future__ import annotations

import json
import operator
import random
from collections.abc import Iterator, Sequence
from datetime import datetime
from itertools import product
from typing import Any

import duckdb
import pytest

from common.identifiers import NumberFormat
from contracts.catalogue import Condition, Query, QueryRefused, SourceField
from node.gateway.sources.base import Notations
from node.gateway.sources.casts import build_cast, build_match
from node.gateway.sources.coercion import CoercionError, build_matchers
from node.gateway.sources.snapshots import SnapshotColumn

INVALID = "invalid"

NUMBERS = [
    *(
        "0",
        "-0",
        "-0.00",
        "007",
        "+5",
        "12",
        "1.5",
        "1,5",
        "12.50",
        "-12.5",
        "-3",
        ".5",
        "5.",
        "1.0",
    ),
    *("1.234", "1,234", "1.234,50", "1,234.50", "1 234", "1’234’567", "0.001", "1234.567", "-999"),
    *("-1.000,00", "0.123,4", "01,234", "1.234,", "1,234.", "1.23,4", "1'234.567", "+1.234,5"),
    *("999" + ".999" * 5, "-999" + ",999" * 5, "9" + " 999" * 6, "1.234," + "1" * 39),
    *("1e3", "1.50E1", "15e-4", "0e5", "0.0e-3", "1.23457E+11", "1,2E+11", "1.23456789012E+11"),
    *("9223372036854775807", "-9223372036854775808", "9223372036854775808", "1e999", "1e-1000"),
    *("0x10", "1_000", "NaN", "inf", "١٢", "9" * 40 + ".5", "0." + "0" * 40 + "1"),
]
DAYS = [
    *("2024-02-29", "2023-02-29", "2024/1/5", "20240105", "0001-01-01", "0000-01-01", "9999-12-31"),
    *("05.01.2024", "5. 1. 2024", "1-12-2024", "12/31/2024", "03/04/2024", "24-1-2", "2024-W01-1"),
    *("infinity", "epoch"),
]
TIMES = [
    *(
        "",
        "T00:00",
        " 00:00:00.000",
        "T10:20:30",
        " 9:05",
        "T24:00:00",
        "T23:59:60",
        "t10",
        "T1020",
    ),
    *("T10:20:30.5", "T10:20:30,1234560", " 10:20:30.1234567", "T102030.25", "T00:00:00"),
]
ZONES = ["", "", "Z", "+00", "+00:00", "+01:00", " -0530", "-23:59", "+24:00", "+00:75", " UTC"]
TIMESTAMPS = ["".join(parts) for parts in product(DAYS, TIMES, ZONES)]
CELLS = {
    "text": [
        *("a", " Ab1\u3000", "e\u0301", "é", "ß ıi\u0307", "\u212a", "a\0", "1.23457E+11", "1E+5"),
        *("a" + "\u0301" * 30, "a" + "\u0301" * 31, "한\u1112\u1161", "it's", "\u2003x"),
        *("e\u0301\0e\u0301", "a\r\nb", "\U0002ebf0\uf900"),
    ],
    "integer": NUMBERS,
    "decimal": NUMBERS,
    "boolean": ["true", "FALSE", "T", "f", "1", "0", "yes", "2", "1.0"],
    "date": DAYS * 20 + TIMESTAMPS[::5],
    "timestamp": TIMESTAMPS,
}
NOTATIONS = [
    Notations(),
    Notations("point", "year-first", frozenset({"NA", "-999", "9999-12-31"})),
    Notations("comma", "day-first", may_be_rounded=True),
    Notations(None, "month-first", frozenset({""})),
]
FIELDS = [
    *(SourceField("f", kind) for kind in CELLS),
]


@pytest.fixture(scope="module")
def database() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.execute("SET TimeZone = 'UTC'")
        yield connection


def generate_cells(kind: str) -> list[str | None]:
    generator = random.Random(kind)
    cells = [*CELLS[kind], "", " ", "NA", " NA\t", "na"]
    for cell in generator.choices(cells, k=1_500):
        index = generator.randrange(len(cell) + 1)
        inserted = generator.choice(["", *"0019.,-+:eET Z\u00a0\n\x1c"])
        cells.append(cell[:index] + inserted + cell[index + generator.randrange(2) :])
    return [None, *dict.fromkeys(cells)]


def convert(notations: Notations, field: SourceField, cell: object) -> Any:
    try:
        return notations.convert(field, cell)
    except CoercionError:
        return INVALID


def select(
    database: duckdb.DuckDBPyConnection, selected: str, cells: Sequence[str | None], kind: str
) -> list[Any]:
    rows = f"SELECT unnest(from_json(?, '[\"VARCHAR\"]'))::{kind} AS c"
    return database.execute(f"SELECT {selected} FROM ({rows})", [json.dumps(cells)]).fetchall()


def cast_cells(
    database: duckdb.DuckDBPyConnection,
    notations: Notations,
    field: SourceField,
    cells: Sequence[str | None],
    kind: str = "VARCHAR",
) -> Iterator[Any]:
    cast = build_cast(
        field,
        SnapshotColumn("c", kind, notations.for_field(field), spelling=notations.spelling),
        null_values=notations.null_values,
        may_be_rounded=notations.may_be_rounded,
    )
    selected = f"{cast.is_null}, {cast.value}, {cast.has_zone}"
    for is_null, value, has_zone in select(database, selected, cells, kind):
        if value is None:
            yield None if is_null else INVALID
        elif field.type in ("date", "timestamp"):
            yield value.isoformat() + ("+00:00" if has_zone and isinstance(value, datetime) else "")
        else:
            yield value


@pytest.mark.slow
@pytest.mark.parametrize("notations", NOTATIONS)
@pytest.mark.parametrize("field", FIELDS, ids=operator.attrgetter("type"))
def test_strings_are_read_as_lookups_read_them(
    database: duckdb.DuckDBPyConnection, field: SourceField, notations: Notations
) -> None:
    cells = generate_cells(field.type)
    actual = dict(zip(cells, cast_cells(database, notations, field, cells), strict=True))
    expected = {cell: convert(notations, field, cell) for cell in cells}
    assert {c: (actual[c], expected[c]) for c in cells if actual[c] != expected[c]} == {}
    assert INVALID in expected.values() or field.type == "text"


@pytest.mark.slow
@pytest.mark.parametrize("spelling", ["", "#.#-#", "E'(号 ###", "0##"])
@pytest.mark.parametrize(
    "patterns",
    [("[0-9]{3}",), ("[1-9][0-9][0-9X]", "[0-9]{2}"), ("[0-9]{2}", "[0-9]{4}"), ("[Xx][sS.-]1",)],
)
def test_resident_numbers_are_read_as_lookups_read_them(
    database: duckdb.DuckDBPyConnection, patterns: tuple[str, ...], spelling: str
) -> None:
    field = SourceField("f", "text", "resident", patterns)
    notations = Notations(null_values=frozenset({"11"}), may_be_rounded=True, spelling=spelling)
    texts = ["".join(each) for size in range(4) for each in product("01xXsſ-\n\0", repeat=size)]
    texts += [NumberFormat(patterns, spelling).spell(each) for each in texts]
    texts += [f"\u3000{each} " for each in texts]
    columns = {"VARCHAR": [None, "1.23457E+11", *texts], "BIGINT": ["0", "-1", "1", "101", "10101"]}
    for kind, cells in columns.items():
        expected = [notations.convert(field, cell) for cell in cells]
        assert list(cast_cells(database, notations, field, cells, kind)) == expected


@pytest.mark.parametrize("field_type", ["integer", "decimal", "boolean"])
@pytest.mark.parametrize(
    ("kind", "cells"),
    [
        ("UBIGINT", ["0", "1", "7", str(2**63)]),
        ("DECIMAL(2,2)", ["0", "0.5", "-0.25"]),
        ("DECIMAL(38,9)", ["1", "-1.234", "1e-9", "1e25"]),
        (
            "DOUBLE",
            ["0", "-0.0", "1", "1.234", "1e16", "1e-5", "1e300", "nan", "inf"],
        ),
    ],
)
def test_numbers_are_read_as_lookups_read_them(
    database: duckdb.DuckDBPyConnection, field_type: str, kind: str, cells: list[str]
) -> None:
    field, notations = SourceField("f", field_type), Notations("comma", None, frozenset({"7"}))
    expected = [convert(notations, field, raw) for (raw,) in select(database, "c", cells, kind)]
    assert list(cast_cells(database, notations, field, cells, kind)) == expected


@pytest.mark.parametrize("field_type", ["date", "timestamp"])
@pytest.mark.parametrize("kind", ["DATE", "TIMESTAMP", "TIMESTAMP WITH TIME ZONE", "TIMESTAMP_MS"])
def test_times_are_read_as_lookups_read_their_text(
    database: duckdb.DuckDBPyConnection, field_type: str, kind: str
) -> None:
    cells = ["2024-01-05", "0001-01-01 10:20:30.5", "10000-01-01", "0001-12-31 (BC)", "infinity"]
    field = SourceField("f", field_type)
    texts = select(database, "c::VARCHAR", cells, kind)
    expected = [convert(Notations(), field, text) for (text,) in texts]
    assert list(cast_cells(database, Notations(), field, cells, kind)) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "operands"),
    [
        ("text", ["it's", "é"]),
        ("integer", [12, -3]),
        ("decimal", ["12.5", "-12.50", "0.0", "9" * 40 + ".4"]),
        ("boolean", [True]),
        ("date", ["2024-02-29"]),
        ("timestamp", ["2024-02-29T10:20:30", "2024-02-29T09:20:30+00:00"]),
    ],
)
def test_conditions_match_as_in_lookups(
    database: duckdb.DuckDBPyConnection, kind: str, operands: list[Any]
) -> None:
    field = SourceField("f", kind)
    cells = generate_cells(kind)[:200]
    values = [convert(Notations(), field, cell) for cell in cells]
    operators: list[Any] = ["="] if kind == "text" else ["=", "<", ">="]
    conditions = [Condition(field, *each) for each in product(operators, operands)]
    if kind != "timestamp":
        conditions.append(Condition(field, "in", tuple(operands)))
    conditions += [Condition(field, "=", None), Condition(field, "in", (operands[0], None))]
    for condition in conditions:
        ((_, matches),) = build_matchers(Query((condition,)))
        match = build_match(condition, build_cast(field, SnapshotColumn("c")))
        for value, (actual,) in zip(values, select(database, match, cells, "VARCHAR"), strict=True):
            try:
                expected = None if value == INVALID else matches(value)
            except QueryRefused:
                expected = None
            assert actual == expected, (condition, value)
