"""What a consumer receives is the same, in whichever order a source stores its rows."""

import csv
import json
import threading
from decimal import Decimal
from itertools import chain, count, repeat
from types import SimpleNamespace

import duckdb
import pytest
from support.json_api import json_api
from support.source_values import parse_export
from support.sql_tables import database as database

from contracts.catalogue import Condition, Query, QueryRefused, SourceField, parse_query
from node.config import LimitsSection
from node.gateway.exchange.messages import CHUNK
from node.gateway.exchange.provider.export_adapter import ExportAdapter
from node.gateway.exchange.provider.query_adapter import QueryAdapter
from node.gateway.exchange.spool import ExportSpool, SpooledResult
from node.gateway.sources import copy_runner, export, line_sorter, ordering
from node.gateway.sources.base import SourceDataError, SourceUnavailable
from node.gateway.sources.copy_runner import CopyRunner
from node.gateway.sources.files import FileSource

ID, TEXT = SourceField("id", "integer"), SourceField("v", "text")
PERSON, DISTRICT = SourceField("person", "text", "local"), SourceField("district", "text")
AGE = SourceField("age", "integer")
PEOPLE = [(f"SYN-{number:03}", "Hill", 7 * number % 40) for number in range(40)]
LONG = "x" * 1_100


class Collector:
    """Stands in for a spooled result."""

    def __init__(self):
        self.rows = []

    def add(self, chunk):
        self.rows += CHUNK.decode(chunk).rows

    def finish(self):
        pass


def query_rows(source, fields, body, *, published=(), row_filter=(), **limits):
    published = published or fields
    adapter = QueryAdapter(
        source,
        fields=fields,
        query=parse_query(json.dumps(body).encode(), published, published=published),
        row_filter=row_filter,
        accessed={each.name: frozenset([each.name]) for each in published if each.is_subject},
        limits=LimitsSection(source_timeout_ms=60_000, **limits),
    )
    adapter.fetch(result := Collector())
    return result.rows


def export_file(source, fields, file_format, *conditions):
    pieces = []
    export.write_export(
        source,
        fields=fields,
        query=Query(conditions),
        file_format=file_format,
        write=pieces.append,
        cancelled=threading.Event(),
        timeout_s=60,
    )
    return b"".join(pieces)


@pytest.fixture
def open_csv(tmp_path):
    numbers = count()

    def open_csv(rows, names=("person", "district", "age")):
        with (path := tmp_path / f"{next(numbers)}.csv").open("w", newline="") as file:
            csv.writer(file).writerows([names, *rows])
        return FileSource("people", path=path, file_format="csv")

    return open_csv


@pytest.fixture(params=["file", "api"])
def open_people(request, open_csv):
    if request.param == "file":
        yield open_csv
        return
    with json_api() as api:

        def open_api(rows):
            names = ("person", "district", "age")
            api.reply_with([dict(zip(names, row, strict=True)) for row in rows])
            return api.create_source(filters={"person": ["in"]}, filter_syntax="postgrest")

        yield open_api


def test_lookup_is_ordered_before_its_limit(open_people):
    source, fields = open_people(PEOPLE[::-1]), [PERSON, DISTRICT, AGE]
    body = {"where": {"person": {"in": [person for person, *_ in PEOPLE]}}}
    assert query_rows(source, fields, body) == PEOPLE
    assert query_rows(source, fields, body | {"limit": 3}) == PEOPLE[:3]


def test_search_is_ordered_by_the_requested_fields_before_its_limit(open_people):
    body = {"where": {"district": "Hill"}, "limit": 12}
    rows = query_rows(open_people(PEOPLE), [AGE], body, published=[PERSON, DISTRICT, AGE])
    assert rows == [(age,) for age in range(12)]


@pytest.mark.parametrize("file_format", ["csv", "parquet"])
def test_export_is_ordered_by_value(open_people, file_format):
    fields = [SourceField("age", "decimal"), PERSON]
    people = [*PEOPLE, ("SYN-040", "Hill", None)]
    content = export_file(open_people(people), fields, file_format)
    assert [age for age, _ in parse_export(content, fields, file_format)] == [None, *range(40)]


def test_error_does_not_show_which_invalid_row_is_stored_first(open_people):
    fields = [PERSON, SourceField("district", "date"), AGE]
    people = [("SYN-1", "soon", 1), ("SYN-2", "2024-01-31", "old")]
    lookup = {"where": {"person": {"in": ["SYN-1", "SYN-2"]}}}
    for read in (
        lambda source: query_rows(source, fields, lookup),
        lambda source: query_rows(source, fields, {"all": True, "limit": 1}),
        lambda source: export_file(source, fields, "csv"),
    ):
        details = set()
        for stored in (people, people[::-1]):
            with pytest.raises(SourceDataError) as raised:
                read(open_people(stored))
            details.add(raised.value.public_detail)
        assert len(details) == 1


def test_limited_search_of_an_api_is_refused_if_too_many_rows_match():
    with json_api() as api:
        api.reply_with([{"id": number} for number in range(5, 0, -1)])
        source, body = api.create_source(), {"where": {"id": {">": 0}}, "limit": 1}
        assert query_rows(source, [ID], body, result_rows_max=5) == [(1,)]
        with pytest.raises(QueryRefused, match="more than 4 rows match; narrow the query"):
            query_rows(source, [ID], body, result_rows_max=4)


@pytest.mark.parametrize(
    "where", [{"district": "Hill"}, {"person": {"in": [person for person, *_ in PEOPLE]}}]
)
def test_limit_is_served_from_a_file_however_many_rows_match(open_csv, where):
    source, body = open_csv(PEOPLE[::-1]), {"where": where, "limit": 2}
    assert query_rows(source, [PERSON, DISTRICT, AGE], body, result_rows_max=3) == PEOPLE[:2]


def test_parquet_export_keeps_and_orders_the_sign_of_zero(tmp_path):
    contents = set()
    for index, values in enumerate([["0.0", "-0.0"], ["-0.0", "0.0"]]):
        path = tmp_path / f"{index}.parquet"
        with duckdb.connect() as connection:
            connection.execute(f"COPY (SELECT unnest({values})::DOUBLE AS v) TO '{path}'")
        source = FileSource("zeros", path=path, file_format="parquet")
        contents.add(export_file(source, [SourceField("v", "decimal")], "parquet"))
    assert len(contents) == 1


@pytest.mark.slow
def test_wide_file_beyond_the_memory_limit_is_sorted_in_a_private_directory(tmp_path, monkeypatch):
    path, spool = tmp_path / "large.parquet", tmp_path / "spool"
    spool.mkdir()
    with duckdb.connect() as connection:
        rows = "SELECT repeat(md5(n::VARCHAR), 64) AS v FROM range(80000) AS numbers(n)"
        connection.execute(f"COPY ({rows}) TO '{path}' (ROW_GROUP_SIZE 4096)")
    modes, lines = set(), []

    def add(_, chunk):
        modes.update(each.stat().st_mode & 0o777 for each in spool.iterdir())
        lines.append(chunk.split(b"\n", 2)[1])

    monkeypatch.setattr(SpooledResult, "add", add)
    monkeypatch.setattr(SpooledResult, "finish", lambda _: None)
    adapter = ExportAdapter(
        FileSource("large", path=path, file_format="parquet"),
        fields=[TEXT],
        query=Query(select_all=True),
        row_filter=(),
        file_format="csv",
        timeout_s=120,
    )
    assert adapter.fetch(ExportSpool(spool, bytes_max=2**30).begin(owner=("tests",))) == 80_000
    assert lines == sorted(lines) and modes == {0o700} and not list(spool.iterdir())


@pytest.mark.parametrize("file_format", ["csv", "parquet"])
def test_rows_that_duckdb_cannot_sort_are_exported_alike(tmp_path, monkeypatch, file_format):
    columns = {
        "text": ("VARCHAR", ["", 'a\n"b",', "%0A%25\r", "王", "a\0b"]),
        "integer": ("BIGINT", [-(2**63), 9, 10]),
        "decimal": ("DECIMAL(38,2)", ["9" * 36 + ".01", "-1.50"]),
        "boolean": ("BOOLEAN", [True, False]),
        "date": ("DATE", ["0001-01-01", "9999-12-31"]),
        "timestamp": ("TIMESTAMPTZ", ["2024-01-31 09:00:00.5+08"]),
    }
    kinds = [*columns.items(), ("decimal", ("DOUBLE", [2.0**81, -0.0, 0.1]))]
    fields = [SourceField(f"f{index}", kind) for index, (kind, _) in enumerate(kinds)]
    path = tmp_path / "types.parquet"
    with duckdb.connect() as connection:
        cells = [f"(?::{sql}[])[n % 7] AS f{index}" for index, (_, (sql, _)) in enumerate(kinds)]
        rows = f"SELECT {', '.join(cells)} FROM range(30) AS numbers(n)"
        connection.execute(f"COPY ({rows}) TO '{path}'", [values for _, (_, values) in kinds])
    source = FileSource("types", path=path, file_format="parquet")
    expected, copy = export_file(source, fields, file_format), CopyRunner.copy

    def copy_without_sorting(runner, select, *arguments):
        if "ORDER BY" in select:
            raise duckdb.OutOfMemoryException
        return copy(runner, select, *arguments)

    monkeypatch.setattr(CopyRunner, "copy", copy_without_sorting)
    monkeypatch.setattr(line_sorter, "RUN_BYTES", 1)
    monkeypatch.setattr(copy_runner, "PIECE_BYTES_MAX", 1_000)
    content = export_file(source, fields, file_format)
    assert parse_export(content, fields, file_format) == parse_export(expected, fields, file_format)


def test_export_of_a_file_stops_before_the_disk_is_full(open_csv, monkeypatch):
    free = (SimpleNamespace(free=size) for size in chain([100], repeat(49)))
    monkeypatch.setattr(export.shutil, "disk_usage", lambda _: next(free))
    with pytest.raises(SourceUnavailable, match="too little disk space"):
        export_file(open_csv(PEOPLE), [PERSON], "csv")


def test_spilled_rows_of_a_killed_node_are_removed_at_start(tmp_path):
    (tmp_path / "vault").mkdir()
    result = ExportSpool(tmp_path, bytes_max=1).begin(owner=("tests",))
    with result.create_spill_directory():
        ExportSpool(tmp_path, bytes_max=1)
        assert [path.name for path in tmp_path.iterdir()] == ["vault"]


TEXTS = ("'ada'", "'Ada'", "'ada '", "'adá'", "''", "NULL", f"'{LONG}a'", f"'{LONG}A'")
TIES = {
    "sqlite": [
        ("text COLLATE NOCASE", "text", TEXTS),
        ("text COLLATE RTRIM", "text", TEXTS),
        ("blob", "decimal", ("1", "1.0", "'1.00'", "NULL")),
    ],
    "postgresql": [
        ("text COLLATE blind", "text", TEXTS),
        ("extensions.citext", "text", TEXTS),
        ("char(5)", "text", TEXTS[:6]),
        ("json", "text", ("'{}'", "'{ }'", "'[1]'", "NULL")),
        ("xml", "text", ("'<a/>'", "''", "NULL")),
        ("point", "text", ("'(1,2)'", "'(2,1)'")),
        ("interval", "text", ("'1 day'", "'24 hours'")),
        ("numeric", "decimal", ("1", "1.0", "1.00", "NULL", "-2", "10")),
        ("float8", "decimal", ("'0'", "'-0'")),
        ("timestamptz", "timestamp", ("'2024-01-01 09:00:00.5Z'", "'2024-01-01 09:00Z'", "NULL")),
    ],
    "mysql": [
        ("longtext COLLATE utf8mb4_general_ci", "text", TEXTS),
        ("varchar(9) CHARACTER SET latin1", "text", TEXTS[:6]),
        ("json", "text", ("'{}'", "'[2]'", "'[1]'", "NULL")),
        ("enum('b', 'a')", "text", ("'a'", "'b'", "NULL")),
        ("double", "decimal", ("0e0", "-0e0", "10", "9")),
        ("timestamp(1) NULL", "timestamp", ("'2024-01-01 09:00:00.5'", "'2024-01-01 09:00'")),
    ],
}
"""Columns whose own comparison ties or fails: the declaration, the field type and the values."""

TIES["mariadb"] = TIES["mysql"]


def test_database_orders_values_that_it_considers_equal_or_cannot_compare(database):
    for declared, field_type, literals in TIES[database.kind]:
        fields, seen = [SourceField("v", field_type)], []
        for stored, suffix in ((literals, ""), (literals[::-1], "_view")):
            with database.open(database.create_table(declared, *stored) + suffix) as source:
                bodies = [{"all": True, "limit": n} for n in range(1, len(literals) + 1)]
                queries = [query_rows(source, fields, body) for body in bodies]
                seen.append([queries, export_file(source, fields, "csv")])
        assert seen[0] == seen[1], declared


def test_database_orders_numbers_by_value_after_nulls(database):
    fields = [SourceField("v", "decimal")]
    with database.open(database.create_table("integer", "10", "9", "NULL", "-1")) as source:
        first = query_rows(source, fields, {"all": True, "limit": 3})
        exported = parse_export(export_file(source, fields, "parquet"), fields, "parquet")
    assert first == [(None,), ("-1",), ("9",)]
    assert exported == [(None,), (Decimal(-1),), (Decimal(9),), (Decimal(10),)]


def test_limit_counts_only_rows_that_pass_the_nodes_own_conditions(database, monkeypatch):
    monkeypatch.setattr(ordering, "SPARE_ROWS", 1)
    table = database.create_table("varchar(9)", *["'7'"] * 5, "'1'", "'7'", "'1'", "'1'")
    row_filter = (Condition(SourceField("v", "integer"), "<", 5),)  # not pushed down to text
    with database.open(table) as source:
        rows = query_rows(source, [ID], {"all": True, "limit": 2}, row_filter=row_filter)
    assert rows == [(5,), (7,)]


def test_invalid_row_does_not_show_its_position_among_too_many(database):
    fields, body = [ID, SourceField("v", "date")], {"all": True}
    for literals in (["'soon'", *["NULL"] * 4], [*["NULL"] * 4, "'soon'"]):
        source = database.open(database.create_table("varchar(9)", *literals))
        with source as source, pytest.raises(QueryRefused, match="more than 2 rows"):
            query_rows(source, fields, body, result_rows_max=2)
