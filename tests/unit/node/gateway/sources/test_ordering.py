"""What a consumer receives is the same, in whichever order a source stores its rows."""

import csv
import json
import re
import threading
from decimal import Decimal
from functools import partial
from itertools import chain, count, repeat
from operator import ge, gt, le, lt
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
from node.gateway.sources.base import Notations, SourceDataError, SourceUnavailable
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

    def open_csv(rows, names=("person", "district", "age"), **options):
        with (path := tmp_path / f"{next(numbers)}.csv").open("w", newline="") as file:
            csv.writer(file).writerows([names, *rows])
        return FileSource("people", path=path, file_format="csv", **options)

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


@pytest.mark.parametrize(("cells_max", "sorts"), [(2, 0), (3, 1)])
def test_duckdb_is_not_asked_to_sort_what_cannot_fit(open_csv, monkeypatch, cells_max, sorts):
    source, selects, copy = open_csv(["b", "c", "a"], ["person"]), [], CopyRunner.copy

    def record(runner, select, *arguments):
        selects.append(select)
        return copy(runner, select, *arguments)

    monkeypatch.setattr(CopyRunner, "copy", record)
    monkeypatch.setattr(export, "MERGED_CELLS_MAX", cells_max)
    assert export_file(source, [PERSON], "csv").split()[1:] == [b"a", b"b", b"c"]
    assert sum("ORDER BY" in select for select in selects) == sorts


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


RESIDENT = SourceField("v", "text", "resident", patterns=("[0-9][0-9][0-9][0-9]",))
TIMES = ["2024-01-01T09:00:00Z", "2024-01-01 10:00:00+08:00", "2024-01-01 09:00:00.000+00:00"]
SPELLINGS = [
    (SourceField("v", "integer"), {}, ["10", "9", " 9", "-1", "-20", "", "+3", "1e1", None]),
    (SourceField("v", "integer"), {"numbers": "point"}, ["1,000", "999", "2", "1000"]),
    (SourceField("v", "integer"), {"null_values": frozenset(["99"])}, ["99", "1", "100", None]),
    (SourceField("v", "decimal"), {}, ["10", "9.5", "9.50", "-1", "-1." + "0" * 20 + "1", ""]),
    (SourceField("v", "boolean"), {}, ["t", "0", "false", "1", "TRUE", ""]),
    (SourceField("v", "date"), {"dates": "day-first"}, ["02.01.2024", "2024-01-02", "3.1.2023"]),
    (SourceField("v", "timestamp"), {}, [*TIMES, "2024-01-01 09:00:00.5Z", " ", None]),
    (SourceField("v", "timestamp"), {}, ["2024-01-01 09:00:00", "2024-01-01T08:00:00", " "]),
    (TEXT, {"null_values": frozenset(["n/a"])}, ["n/a", "a", "\u3000n/a", "z", None]),
    (TEXT, {}, ["b", "B", "", "王", "\uff5e", "𠀀", *(LONG[:70] + each for each in "dcba"), None]),
    (SourceField("v", "text", "local"), {}, [" b", "a", "b", "a ", "c", "\u00a0d"]),
    (RESIDENT, {}, ["0123", "123", "1000", " 2000", "0999"]),
    (RESIDENT, {"spelling": "##-##"}, ["12-34", "1233", "12-35", "1234"]),
]
"""Text cells whose stored order is not that of their values: the field, notations and cells."""


def assert_limits_select_the_first_rows(source, field):
    for fields in ([field, ID], [ID, field]):
        rows = query_rows(source, fields, {"all": True})
        for limit in range(1, len(rows) + 1):
            first = query_rows(source, fields, {"all": True, "limit": limit})
            assert first == rows[:limit], (field, source.notations)


def test_limit_selects_the_first_rows_however_a_database_spells_them(database, monkeypatch):
    monkeypatch.setattr(ordering, "SPARE_ROWS", 1)
    for field, notations, cells in SPELLINGS:
        literals = ["NULL" if cell is None else f"'{cell}'" for cell in cells * 2]
        for declared in ["text", *(["integer", "numeric"] if database.kind == "sqlite" else [])]:
            table = database.create_table(declared, *literals)
            if declared == "integer":
                database.execute(f"CREATE INDEX {table}_v ON {table} (v)")
            with database.open(table) as source:
                source.notations = Notations(**notations)
                assert_limits_select_the_first_rows(source, field)


def test_limit_selects_the_first_rows_of_typed_columns(database, monkeypatch):
    monkeypatch.setattr(ordering, "SPARE_ROWS", 1)
    numbers = ("10", "9", "NULL", "-1", "99", "100", "9")
    days = ("'2024-01-02'", "'9999-12-31'", "'2023-01-01'", "'2024-01-01'", "NULL")
    for declared, field_type, literals, *null_values in [
        *TIES[database.kind],
        ("integer", "text", numbers),
        ("integer", "integer", numbers, "99", "n/a"),
        ("date", "date", days, "9999-12-31"),
    ]:
        table = database.create_table(declared, *literals)
        for name in (table, f"{table}_view"):
            with database.open(name, *null_values) as source:
                assert_limits_select_the_first_rows(source, SourceField("v", field_type))


@pytest.mark.parametrize(("field", "notations", "cells"), SPELLINGS)
def test_limit_selects_the_first_rows_however_a_file_spells_them(
    open_csv, monkeypatch, field, notations, cells
):
    monkeypatch.setattr(ordering, "SPARE_ROWS", 1)
    source = open_csv(enumerate(cells * 2), ("id", "v"), notations=Notations(**notations))
    assert_limits_select_the_first_rows(source, field)


@pytest.mark.parametrize("operator", ["<", "<=", ">", ">="])
def test_range_of_times_in_a_text_column_finds_every_spelling(database, operator):
    cells = ["2024-01-01 09:00:00", "2024-01-01T09:00:01", "2024-01-01T09:00:00.0", "20240102"]
    cells += ["2024-01-01T08:59:59", " 2024-01-01 09:00", "2024-01-01 09:00:00.5", "2023-12-31"]
    fields, time = [SourceField("v", "timestamp"), ID], "2024-01-01T09:00:00"
    compare = {"<": lt, "<=": le, ">": gt, ">=": ge}[operator]
    with database.open(database.create_table("text", *map(repr, cells))) as source:
        rows = [row for row in query_rows(source, fields, {"all": True}) if compare(row[0], time)]
        assert query_rows(source, fields, {"where": {"v": {operator: time}}, "limit": 9}) == rows


def test_paging_over_numbers_in_a_text_column_finds_every_row(database):
    table = database.create_table("varchar(9)", *(f"'{n}'" for n in range(1, 301)))
    fields, rows = [SourceField("v", "integer")], [(0,)]
    with database.open(table) as source:
        while page := query_rows(source, fields, {"where": {"v": {">": rows[-1][0]}}, "limit": 50}):
            rows += page
    assert rows == [(n,) for n in range(301)]


def test_invalid_cell_fails_only_the_searches_that_reach_it(database, open_csv):
    fields, cells = [SourceField("v", "date"), ID], ["2024-01-02", "?", "2024-01-01"]
    with database.open(database.create_table("text", *map(repr, cells))) as table:
        for source in (table, open_csv(enumerate(cells), ("id", "v"))):
            rows = query_rows(source, fields, {"all": True, "limit": 2})
            assert rows == [("2024-01-01", 2), ("2024-01-02", 0)]
            with pytest.raises(SourceDataError, match="v is published as date"):
                query_rows(source, fields, {"all": True, "limit": 3})


def test_only_the_first_rows_count_towards_the_size_limit(database):
    table = database.create_table("text", f"'{LONG}'", f"'{LONG}'", "'b'", "'a'")
    with database.open(table, "n/a") as source:
        read = partial(query_rows, source, [TEXT], result_bytes_max=1_024)
        assert read({"all": True, "limit": 2}) == [("a",), ("b",)]
        with pytest.raises(QueryRefused, match="more than 1024 bytes"):
            read({"all": True, "limit": 3})


@pytest.mark.parametrize(
    ("declared", "body"),
    [("NOT NULL", {"all": True}), ("", {"where": {"id": {">": 100}}})],
)
@pytest.mark.parametrize(  # the plans of MariaDB and MySQL depend on their statistics
    "database", ["sqlite", pytest.param("postgresql", marks=pytest.mark.slow)], indirect=True
)
def test_limited_search_reads_an_index_in_order(database, monkeypatch, declared, body):
    table = f"indexed_{len(declared)}"
    database.execute(
        f"CREATE TABLE {table} (id integer {declared}, v text)",
        f"INSERT INTO {table} WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n"
        " WHERE i < 20000) SELECT i, 'a' FROM n",
        f"CREATE INDEX {table}_id ON {table} (id)",
        f"ANALYZE {table}",
    )
    with database.open(table) as source:
        sent, execute = [], source._driver.execute
        monkeypatch.setattr(source._driver, "execute", lambda s: sent.append(s) or execute(s))
        assert len(query_rows(source, [ID, TEXT], body | {"limit": 5})) == 5
        [select] = sent
        explain = "EXPLAIN QUERY PLAN" if database.kind == "sqlite" else "EXPLAIN"
        with source._driver.connect() as connection:
            rows = connection.exec_driver_sql(f"{explain} {select.text}", select.parameters)
            plan = "\n".join(str(row[-1]) for row in rows)
    assert re.search("RIGHT PART OF ORDER BY|LAST .*TERMS? OF ORDER BY|Presorted Key", plan), plan
    assert "B-TREE FOR ORDER BY" not in plan
