"""Compares what a source delivers with what an independent reader finds in it.

    check_values(source, make_fields(id="text", born="date"), [("007", date(1980, 1, 31))])
    check_refused(source, make_fields(id="text", born="integer"), match="born is published as")

Expected rows have Python's types: `str`, `int`, `Decimal` or `float`, `bool`, `date`, `datetime`
and None. They never come from the product's conversions. Numbers are compared by value and
timestamps by instant, but text by code point. No refusal is tolerated unless a test expects it.
"""

from __future__ import annotations

import json
import re
import tempfile
import threading
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, Literal

import duckdb
import pytest
from hypothesis import strategies as st

from common.identifiers import BLANKS
from contracts.catalogue import FileFormat, SourceField, parse_query
from node.gateway.exchange.messages import CHUNK
from node.gateway.exchange.spool import encode_chunks
from node.gateway.sources.base import Source, SourceDataError
from node.gateway.sources.export import write_export
from node.gateway.sources.http import HttpSource

Row = tuple[Any, ...]

Route = Literal["query", "csv", "parquet"]

ROUTES: tuple[Route, ...] = ("query", "csv", "parquet")
TIMEOUT_S = 120

ODD_TEXTS = (
    *("", " ", " padded ", "trailing ", "trailing", "TRAILING", "\u00a0", "\u3000王"),
    *("007", "7", "1.50", "1e5", "+49 30", "2024-01-31", "true", "=1+1"),
    *("NULL", "NA", "-", "\\N", "\\.", "# note", "50%_", "O'Neil", '"', 'a,"b";c\\'),
    *("Flat 2\r\n3 Lane", "a\rb", "a\nb", "a\tb", "a\0b", "\x1b[2J", "\x1a\x7f", "\x85\u2028"),
    *("Zo\u00eb", "Zoe\u0308", "Zoe", "Straße", "Strasse", "\u0130\u0131", "\u212a", "K"),
    *("王", "\U0002f929", "\uf9e1", "李", "\u1100\u1161", "\uac00"),  # canonically equivalent pairs
    *("张\U0002ebf0", "\U00020bb7", "葛\U000e0100", "\ue863", "\U0001f469\u200d\U0001f467"),
    *("\ufeffa", "\u202eabc", "\ufffd", "\uffff", "\U0010ffff", "x" + "\u0301" * 40),
)
"""Strings that readers, collations and encoders are known to change, confuse or reject."""

CODES = st.from_regex(r"0[0-9]{1,19}", fullmatch=True)
TEXTS = st.sampled_from(ODD_TEXTS) | CODES | st.text(max_size=20)
INTEGERS = st.integers(-(2**63), 2**63 - 1) | st.sampled_from([-(2**63), 2**53 + 1, 2**63 - 1])
DATES = st.dates() | st.sampled_from([date.min, date(1582, 10, 10), date(1900, 2, 28), date.max])
LOCAL_TIMES = st.datetimes()
INSTANTS = st.builds(
    datetime.combine,
    st.dates(date(1, 1, 2), date(9999, 12, 30)),
    st.times(),
    st.sampled_from([timezone(timedelta(hours=hours)) for hours in (0, 8, 5.75, -3.5)]),
)


def decimals(precision: int = 12, scale: int = 2) -> st.SearchStrategy[Decimal]:
    """Generate the values of SQL's `DECIMAL(precision, scale)`."""
    largest = 10**precision - 1
    digits = st.integers(-largest, largest) | st.just(largest)
    return digits.map(lambda number: Decimal(f"{number}e-{scale}"))


def tables(*columns: st.SearchStrategy[Any], rows_max: int = 6) -> st.SearchStrategy[list[Row]]:
    """Generate rows of a unique code, followed by a value or null for each column."""
    row = st.tuples(*(column | st.none() for column in columns))
    return st.lists(row, min_size=1, max_size=rows_max).map(with_codes)


def with_codes(rows: Iterable[Sequence[Any]]) -> list[Row]:
    """Start each row with a unique code that has leading zeros."""
    return [(f"{number:07}", *row) for number, row in enumerate(rows, start=1)]


def make_fields(**types: str) -> tuple[SourceField, ...]:
    """Return fields with these names and types. The first, if text, is a local number."""
    return tuple(
        SourceField(name, kind, "local" if index == 0 and kind == "text" else None)
        for index, (name, kind) in enumerate(types.items())
    )


def check_values(
    source: Source,
    fields: Sequence[SourceField],
    expected: Iterable[Sequence[Any]],
    *,
    routes: Sequence[Route] = ROUTES,
    searched_rows: int = 2,
) -> None:
    """Require that each route delivers exactly the expected rows, in any order.

    Args:
        searched_rows: Each value in this many final rows is also queried with `=`. That is a lookup
            for the subject field, and a search for the others.
    """
    rows = [tuple(map(_to_comparable, row)) for row in expected]
    for route in routes:
        _assert_same(read_rows(source, fields, route), rows, route)
    if "query" not in routes:
        return
    for index, field in enumerate(fields):
        values = dict.fromkeys(row[index] for row in rows[::-1][:searched_rows])
        values.pop(None, None)
        for value in values:
            where = {field.name: value}
            matching = [row for row in rows if _is_match(row[index], value)]
            _assert_same(read_rows(source, fields, "query", where), matching, f"where {where!a}")


def check_refused(
    source: Source,
    fields: Sequence[SourceField],
    *,
    match: str,
    routes: Sequence[Route] = ROUTES,
    error: type[Exception] = SourceDataError,
) -> None:
    """Require that each route refuses the whole table, with a message that matches the pattern."""
    for route in routes:
        with pytest.raises(error, match=match):
            read_rows(source, fields, route)


def read_rows(
    source: Source,
    fields: Sequence[SourceField],
    route: Route,
    where: Mapping[str, Any] | None = None,
) -> list[Row]:
    """Return the rows that a consumer receives. In an export, `where` is the grant's row filter."""
    body = json.dumps({"where": where} if where else {"all": True}, default=str)
    query = parse_query(body.encode(), fields, published=fields)
    if not isinstance(source, HttpSource):  # These tests configure no test records.
        source.check_query(query, timeout_s=TIMEOUT_S)
    if route == "query":
        result = source.read(
            fields=fields, query=query, rows_max=10**6, bytes_max=10**9, timeout_s=TIMEOUT_S
        )
        chunks = map(CHUNK.decode, encode_chunks(result.fields, result.rows))
        return [_parse_row(fields, row, _JSON_PARSERS) for chunk in chunks for row in chunk.rows]
    pieces: list[bytes] = []
    count = write_export(
        source,
        fields=fields,
        query=query,
        file_format=route,
        write=pieces.append,
        cancelled=threading.Event(),
        timeout_s=TIMEOUT_S,
    )
    rows = parse_export(b"".join(pieces), fields, route)
    assert count == len(rows)
    return rows


def parse_export(
    content: bytes, fields: Sequence[SourceField], file_format: FileFormat
) -> list[Row]:
    """Return the rows of an exported file, whose columns must be these fields."""
    names, *rows = _read_csv(content) if file_format == "csv" else _read_parquet(content, fields)
    assert list(names) == [field.name for field in fields]
    return [_parse_row(fields, row, _TEXT_PARSERS) for row in rows]


_Parsers = Mapping[str, tuple[type, Callable[[Any], Any]]]

_JSON_PARSERS: _Parsers = {
    "text": (str, str),
    "integer": (int, int),
    "decimal": (str, Decimal),
    "boolean": (bool, bool),
    "date": (str, date.fromisoformat),
    "timestamp": (str, datetime.fromisoformat),
}
"""For each field type, the type in which its values arrive, and the function that parses them."""

_TEXT_PARSERS: _Parsers = {**_JSON_PARSERS, "integer": (str, int), "boolean": (str, json.loads)}

_PARQUET_TYPES = {
    "text": "VARCHAR",
    "integer": "BIGINT",
    "decimal": "DECIMAL.*|DOUBLE",
    "boolean": "BOOLEAN",
    "date": "DATE",
    "timestamp": "TIMESTAMP( WITH TIME ZONE)?",
}

_CSV_CELL = re.compile(r'(?:"((?:[^"]|"")*+)"|([^",\r\n]*))([,\n])')


def _parse_row(fields: Sequence[SourceField], row: Sequence[Any], parsers: _Parsers) -> Row:
    values = []
    for field, value in zip(fields, row, strict=True):
        arrives_as, parse = parsers[field.type]
        assert value is None or type(value) is arrives_as, (field.name, value)
        values.append(None if value is None else parse(value))
    return tuple(values)


def _read_csv(content: bytes) -> list[Sequence[Any]]:
    """Parse RFC 4180. Unlike the `csv` module, require a line feed after each row."""
    text, offset = content.decode(), 0
    rows: list[Sequence[Any]] = []
    row: list[str | None] = []
    while offset < len(text):
        cell = _CSV_CELL.match(text, offset)
        assert cell, f"invalid CSV: {text[offset : offset + 40]!a}"
        quoted, bare, separator = cell.groups()
        row.append((bare or None) if quoted is None else quoted.replace('""', '"'))
        if separator == "\n":
            rows.append(row)
            row = []
        offset = cell.end()
    assert not row
    return rows


def _read_parquet(content: bytes, fields: Sequence[SourceField]) -> list[Sequence[Any]]:
    with tempfile.NamedTemporaryFile(suffix=".parquet") as file, connect_plain_duckdb() as database:
        file.write(content)
        file.flush()
        table = database.read_parquet(file.name)
        columns = []
        for field, declared in zip(fields, table.types, strict=True):
            assert re.fullmatch(_PARQUET_TYPES[field.type], str(declared)), (field.name, declared)
            # DuckDB misprints some doubles, so Python formats them.
            columns.append(f'"{field.name}"' + ("" if str(declared) == "DOUBLE" else "::VARCHAR"))
        rows = table.select(", ".join(columns)).fetchall()
        texts = [[None if value is None else str(value) for value in row] for row in rows]
        return [table.columns, *texts]


def connect_plain_duckdb() -> duckdb.DuckDBPyConnection:
    """Open a database that has none of the product's settings or expressions."""
    database = duckdb.connect(config={"threads": 1, "enable_external_file_cache": False})
    database.execute("SET TimeZone = 'UTC'")
    return database


def _to_comparable(value: Any) -> Any:
    if isinstance(value, datetime) and value.tzinfo is not None:
        return value.astimezone(UTC)
    return Decimal(repr(value)) if isinstance(value, float) else value


def _is_match(stored: Any, requested: Any) -> bool:
    if isinstance(stored, str):  # a search finds every canonically equivalent spelling
        return unicodedata.normalize("NFC", stored) == unicodedata.normalize("NFC", requested)
    return bool(stored == requested)


def _assert_same(delivered: Iterable[Row], expected: Iterable[Row], label: str) -> None:
    difference = Counter(delivered)
    difference.subtract(expected)
    missing, unexpected = list(-difference)[:5], list(+difference)[:5]
    if missing or unexpected:
        raise AssertionError(f"{label}: missing {missing!a}, unexpected {unexpected!a}")


def trim(value: Any) -> Any:
    """Return a value as a file source reads it: text has no blanks around it."""
    return value.strip(BLANKS) if isinstance(value, str) else value
