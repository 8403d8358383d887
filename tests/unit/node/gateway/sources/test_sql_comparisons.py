"""Where a database compares differently from the node: columns that ignore case, and nulls."""

import json
from contextlib import suppress
from pathlib import Path
from threading import Event
from typing import Any

import pytest
from support.sql_tables import Database
from support.sql_tables import database as database

from contracts.catalogue import Condition, Query, QueryRefused, SourceField, parse_query
from node.gateway.sources.base import Notations, Source, SourceDataError
from node.gateway.sources.export import write_export
from node.gateway.sources.files import FileSource

ID = SourceField("id", "integer")
CODE = SourceField("v", "text", "local")
NUMBER = SourceField("v", "text", "resident", ("[0-9]{4}",))
UUID = "6f1e7a52-0000-4000-8000-00000000000a"

MYSQL_COLUMNS = [
    "varchar(40) COLLATE utf8mb4_general_ci",
    "char(40) CHARACTER SET latin1",
    "text CHARACTER SET utf16",
    "varchar(40) COLLATE utf8mb4_bin",
    "varchar(40) COLLATE latin1_general_cs",
]
TEXT_COLUMNS = {
    "sqlite": ["text COLLATE NOCASE", "COLLATE NOCASE", "text COLLATE RTRIM", "text"],
    "postgresql": [
        *("extensions.citext", "email", "code", "uuid", "guid"),
        *("varchar(40) COLLATE blind", "char(40) COLLATE blind"),
        *("text", 'text COLLATE "und-x-icu"', "xml"),
    ],
    "mariadb": [*MYSQL_COLUMNS, "uuid"],
    "mysql": MYSQL_COLUMNS,
}


def read(source: Source, query: Query) -> list[Any]:
    found = source.read(fields=[ID], query=query, rows_max=9, bytes_max=1_000, timeout_s=30)
    return [value for (value,) in found.rows]


def export(source: Source, query: Query) -> bytes:
    pieces: list[bytes] = []
    write_export(
        source,
        fields=[ID],
        query=query,
        file_format="csv",
        write=pieces.append,
        cancelled=Event(),
        timeout_s=30,
    )
    return b"".join(pieces)


def where(field: SourceField, operand: object, **more: int) -> Query:
    return parse_query(json.dumps({"where": {"v": operand}, **more}).encode(), [field])


@pytest.mark.parametrize("suffix", ["", "_view"])
def test_collation_does_not_change_whom_a_lookup_finds(database: Database, suffix: str) -> None:
    resident = SourceField("v", "text", "resident", ("[0-9A-F-]{36}",))
    for declared in TEXT_COLUMNS[database.kind]:
        table = database.create_table(declared, f"'{UUID}'", f"'{UUID.upper()}'")
        with database.open(table + suffix) as source:
            assert read(source, where(resident, UUID.upper())) == [0, 1], declared


def assert_agrees_or_fails(database: Database, table: str, requested: str) -> None:
    own = database.select_ids(table, requested)
    with database.open(table) as source, suppress(SourceDataError, QueryRefused):
        assert read(source, where(CODE, requested)) == own, (table, requested)


@pytest.mark.parametrize("suffix", ["", "_view"])
def test_lookup_has_the_databases_result_or_fails(database: Database, suffix: str) -> None:
    for declared in set(TEXT_COLUMNS[database.kind]) - {"uuid", "guid", "xml"}:
        table = database.create_table(declared, "'Ada@Example.org'", "'Zoe Li '") + suffix
        for requested in ("ada@example.org", "Ada@Example.org ", "Zoe Li", "ZOË LI", "Bob"):
            assert_agrees_or_fails(database, table, requested)
        with database.open(table) as source:
            assert read(source, where(CODE, "Ada@Example.org")) == [0], declared
            assert read(source, where(CODE, "Bob")) == [], declared


def test_row_that_only_the_collation_finds_fails_a_lookup(database: Database) -> None:
    declared = {"sqlite": "text", "postgresql": "code"}.get(database.kind, MYSQL_COLUMNS[0])
    table = database.create_table(declared, "'Straße'", "'A\u200bB'")
    for requested in ("Strase", "AB"):
        assert_agrees_or_fails(database, table, requested)


def test_citext_ignores_case_outside_the_search_path(database: Database) -> None:
    if database.kind == "postgresql":
        with database.open(database.create_table("email", "'Ada@Example.org'")) as source:
            with pytest.raises(SourceDataError, match="spelling"):
                read(source, where(CODE, "ada@example.org"))
            assert "search_path" in str(source._explain_lookup(Condition(CODE, "=", "a")))


@pytest.mark.parametrize("field", [CODE, SourceField("v", "text")], ids=["lookup", "search"])
def test_uuid_in_another_spelling_is_refused(database: Database, field: SourceField) -> None:
    for declared in {"uuid", "guid"} & set(TEXT_COLUMNS[database.kind]):
        with database.open(database.create_table(declared, f"'{UUID}'")) as source:
            source.check_query(where(field, UUID), timeout_s=30)
            assert read(source, where(field, {"in": [UUID, "no UUID"]})) == [0]
            for spelled in (UUID.upper(), UUID.replace("-", ""), f"{{{UUID}}}"):
                query = where(field, {"in": [UUID, spelled]})
                with pytest.raises(QueryRefused, match="in lowercase, with hyphens"):
                    source.check_query(query, timeout_s=30)
                for route in (read, export):
                    with pytest.raises(QueryRefused):
                        route(source, query)


@pytest.mark.parametrize("suffix", ["", "_view"])
def test_resident_is_found_in_unusual_columns(database: Database, suffix: str) -> None:
    columns = {"sqlite": ["", "real", "integer"], "postgresql": ["numeric", "oid"]}
    for declared in columns.get(database.kind, ["int(10) zerofill", "decimal(12, 2) zerofill"]):
        whole = "70" if declared == "oid" else "70.0"
        table = database.create_table(declared, "'0070'", "70", whole, "700")
        with database.open(table + suffix) as source:
            assert read(source, where(NUMBER, "0070")) == [0, 1, 2], declared


def test_column_that_rounds_identifiers_is_refused(database: Database) -> None:
    with database.open(database.create_table("float(20)", "16777217")) as source:
        if database.kind == "sqlite":  # all its floats have 64 bits
            assert read(source, where(CODE, "16777217")) == [0]
        else:
            assert "cannot hold identifiers exactly" in source.sample([CODE])["v"].message


def test_address_in_another_spelling_is_not_nobody(database: Database) -> None:
    mac, ip = "08-00-2B-01-02-03", "2001:DB8:0::1"
    addresses = {
        "postgresql": {"macaddr": mac, "macaddr8": mac, "inet": ip, "cidr": ip},
        "mariadb": {"inet4": "010.0.0.1", "inet6": ip},
    }
    for declared, address in addresses.get(database.kind, {"varchar(40)": ip}).items():
        table = database.create_table(declared, f"'{address}'")
        assert database.select_ids(table, address) == [0]
        assert_agrees_or_fails(database, table, address)
        assert_agrees_or_fails(database, f"{table}_view", address)


NULL_CASES = pytest.mark.parametrize(
    ("kind", "declared", "value", "other", "placeholder"),
    [
        ("text", "varchar(9)", "null", "Hill", " n/a"),
        ("text", "integer", "7", "8", "-1"),
        ("integer", "integer", 0, "8", "-1"),
        ("integer", "decimal(5,1)", 0, "8", "-9.9"),
        ("integer", "varchar(9)", 0, "8", "n/a"),
        ("decimal", "double precision", "1.5", "2.5", "-9.9"),
        ("boolean", "integer", False, "1", "9"),
        ("date", "date", "2024-01-31", "2024-02-01", "9999-12-31"),
        (
            "timestamp",
            "timestamp",
            "2024-01-31 08:00:00",
            "2024-01-31 09:00:00",
            "2000-01-01 00:00:00",
        ),
    ],
)


def assert_matches(source: Source, field: SourceField, operand: object, ids: list[int]) -> None:
    query = where(field, operand)
    assert sorted(read(source, query)) == ids
    assert len(read(source, where(field, operand, limit=1))) == 1
    exported = export(source, query)
    assert sorted(map(int, exported.split()[1:])) == ids


@pytest.mark.slow
@NULL_CASES
def test_null_and_placeholders_match_in_a_database(
    database: Database, kind: str, declared: str, value: Any, other: str, placeholder: str
) -> None:
    if declared == "timestamp" and database.kind in ("mariadb", "mysql"):
        declared = "datetime"
    field = SourceField("v", kind)
    literals = [f"'{other}'", f"'{value or 0}'", "NULL"]
    with database.open(database.create_table(declared, *literals)) as source:
        assert_matches(source, field, None, [2])
        assert_matches(source, field, {"in": [value, None]}, [1, 2])
    table = database.create_table(declared, *literals, f"'{placeholder}'")
    for unused in ("-", "NaN", "0000-00-00", "infinity"):
        with database.open(table, placeholder.strip(), unused) as source:
            assert_matches(source, field, None, [2, 3])
            assert_matches(source, field, {"in": [value, None]}, [1, 2, 3])


@pytest.mark.slow
@NULL_CASES
def test_null_and_placeholders_match_in_a_file(
    tmp_path: Path, kind: str, declared: str, value: Any, other: str, placeholder: str
) -> None:
    path = tmp_path / "people.csv"
    path.write_text(f"id,v\n0,{other}\n1,{value}\n2,\n3,{placeholder}\n")
    notations = Notations(null_values=frozenset([placeholder.strip()]))
    source = FileSource("people", file_format="csv", path=path, notations=notations)
    assert_matches(source, SourceField("v", kind), None, [2, 3])
    assert_matches(source, SourceField("v", kind), {"in": [value, None]}, [1, 2, 3])


def test_invalid_flag_is_not_taken_for_null(tmp_path: Path) -> None:
    path = tmp_path / "people.csv"
    path.write_text("id,v\n0,secret\n")
    source = FileSource("people", file_format="csv", path=path)
    query = where(SourceField("v", "boolean"), None)
    with pytest.raises(SourceDataError):
        read(source, query)
    with pytest.raises(SourceDataError):
        export(source, query)
