"""`sql`, tested against real SQLite, PostgreSQL and MariaDB databases."""

import json
import re
import socket
import sqlite3
import tracemalloc
from collections.abc import Iterator
from contextlib import closing, nullcontext
from datetime import datetime, timedelta
from itertools import product
from pathlib import Path
from shutil import copyfile
from typing import Any
from urllib.parse import quote

import psycopg
import pytest
import sqlalchemy
from hypothesis import given
from hypothesis import strategies as st
from sqlalchemy import create_engine, make_url, types
from sqlalchemy.dialects import mssql, oracle
from support import databases
from support.requirements import needs_package

from contracts.catalogue import Condition, Query, QueryRefused, SourceField, parse_query
from node.gateway.sources import sql_columns, sql_errors, sql_statements
from node.gateway.sources.base import (
    Notations,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
)
from node.gateway.sources.charsets import UNICODE
from node.gateway.sources.config import load_sources
from node.gateway.sources.drivers import postgresql, sqlite
from node.gateway.sources.drivers.pool import ConnectionFailed
from node.gateway.sources.sql import SqlSource, _create_driver

NAME, AGE = SourceField("name", "text"), SourceField("age", "integer")
AMOUNT, DAY = SourceField("amount", "decimal"), SourceField("day", "date")
FIELDS = [NAME, AGE, AMOUNT, DAY]


def read(source: SqlSource, fields: list[SourceField], content: object, rows_max: int = 100) -> Any:
    return source.read(
        fields=fields,
        query=parse_query(json.dumps(content).encode(), FIELDS),
        rows_max=rows_max,
        bytes_max=1_000_000,
        timeout_s=30,
    ).rows


def create_table(
    path: Path, rows: list[tuple[object, ...]], name_column: str = "name TEXT"
) -> None:
    with closing(sqlite3.connect(path)) as connection:
        connection.execute(f"CREATE TABLE residents ({name_column}, age INTEGER, amount, day)")
        connection.executemany("INSERT INTO residents VALUES (?, ?, ?, ?)", rows)
        connection.commit()


@pytest.fixture
def sqlite_source(tmp_path: Path) -> Iterator[SqlSource]:
    source = SqlSource("residents", url=f"sqlite:///{tmp_path / 'r.db'}", table="residents")
    yield source
    source.close()


def test_only_requested_columns_are_returned_in_order(
    tmp_path: Path, sqlite_source: SqlSource
) -> None:
    create_table(tmp_path / "r.db", [("Zoe", 1, None, None), ("Anna", 2, None, None)])
    assert read(sqlite_source, [AGE, NAME], {}) == ((1, "Zoe"), (2, "Anna"))
    assert read(sqlite_source, [NAME], {"where": {"age": {"in": [2, 3]}}}) == (("Anna",),)


def test_sql_injection_is_treated_as_value(tmp_path: Path, sqlite_source: SqlSource) -> None:
    attack = "x'; DROP TABLE residents; --"
    create_table(tmp_path / "r.db", [("Anna", 1, None, None), (attack, 2, None, None)])
    assert read(sqlite_source, [AGE], {"where": {"name": attack}}) == ((2,),)
    assert len(read(sqlite_source, [AGE], {})) == 2


def test_queries_of_same_shape_bind_their_own_values(
    tmp_path: Path, sqlite_source: SqlSource
) -> None:
    create_table(tmp_path / "r.db", [("Anna", 1, None, None), ("Zoe", 2, None, None)])
    for name, age in (("Anna", 1), ("Zoe", 2)):
        assert read(sqlite_source, [AGE], {"where": {"name": name}}) == ((age,),)
    for ages in ([1], [1, 2], [2, 3, 4]):
        found = read(sqlite_source, [AGE], {"where": {"age": {"in": ages}}})
        assert found == tuple((age,) for age in ages if age < 3)


def test_result_over_row_limit_is_rejected(tmp_path: Path, sqlite_source: SqlSource) -> None:
    create_table(tmp_path / "r.db", [("x", age, None, None) for age in range(3)])
    with pytest.raises(QueryRefused, match="more than 2 rows"):
        read(sqlite_source, [AGE], {}, rows_max=2)


def test_replaced_sqlite_file_is_read_immediately(tmp_path: Path, sqlite_source: SqlSource) -> None:
    for name in ("Anna", "Zoe"):
        create_table(tmp_path / "new.db", [(name, 1, None, None)])
        (tmp_path / "new.db").rename(tmp_path / "r.db")
        assert read(sqlite_source, [NAME], {}) == ((name,),)
    (tmp_path / "r.db").unlink()
    with pytest.raises(SourceUnavailable):
        read(sqlite_source, [NAME], {})


def test_sqlite_file_overwritten_in_place_is_read_immediately(
    tmp_path: Path, sqlite_source: SqlSource
) -> None:
    """Both files have the same size and the same SQLite change counter."""
    for name in ("Anna", "Zoe"):
        (tmp_path / "new.db").unlink(missing_ok=True)
        create_table(tmp_path / "new.db", [(name, 1, None, None)])
        copyfile(tmp_path / "new.db", tmp_path / "r.db")
        assert read(sqlite_source, [NAME], {}) == ((name,),)


@pytest.mark.parametrize("is_link", [False, True])
def test_sqlite_file_stays_open_until_it_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_link: bool
) -> None:
    monkeypatch.setattr("node.system.files.FILE_TIME_RESOLUTION_S", 0.0)
    monkeypatch.setattr(sqlite, "SQLITE_RECYCLE_S", 3600)
    file = tmp_path / "r.db"
    if is_link:
        (tmp_path / "link.db").symlink_to(file)
    named = tmp_path / "link.db" if is_link else file
    engine = sqlite.SqliteDriver(make_url(f"sqlite:///{named}")).engine
    opened: list[object] = []
    sqlalchemy.event.listen(engine, "connect", lambda driver, _: opened.append(driver))

    def names() -> list[str]:
        with closing(engine.raw_connection()) as connection, closing(connection.cursor()) as cursor:
            return [name for (name,) in cursor.execute("SELECT name FROM residents")]

    create_table(file, [("Anna", 1, None, None)])
    assert (names(), names(), len(opened)) == (["Anna"], ["Anna"], 1)
    create_table(tmp_path / "new.db", [("Zoe", 1, None, None)])
    before = file.stat().st_ctime_ns
    while file.stat().st_ctime_ns == before:
        copyfile(tmp_path / "new.db", file)
    assert (names(), names(), len(opened)) == (["Zoe"], ["Zoe"], 2)
    with closing(sqlite3.connect(file)) as writer:
        writer.execute("PRAGMA journal_mode = WAL")
        writer.execute("UPDATE residents SET name = 'Eva'")
        writer.commit()
        assert (names(), names(), len(opened)) == (["Eva"], ["Eva"], 4)
    # the last writable connection checkpoints and removes the WAL
    assert not (tmp_path / "r.db-wal").exists()
    engine.dispose()


def test_database_with_all_hosts_down_is_unavailable() -> None:
    with closing(socket.socket()) as one, closing(socket.socket()) as other:
        for each in (one, other):
            each.bind(("127.0.0.1", 0))
        hosts = "&".join(f"host=127.0.0.1:{each.getsockname()[1]}" for each in (one, other))
        source = SqlSource("residents", url=f"postgresql://u@/db?{hosts}", table="residents")
        with (
            closing(source),
            pytest.raises(SourceUnavailable, check=lambda error: error.cause == "unreachable"),
        ):
            source.check_access()


def test_missing_sqlite_file_is_unavailable_and_not_created(
    tmp_path: Path, sqlite_source: SqlSource
) -> None:
    with pytest.raises(SourceUnavailable):
        read(sqlite_source, [AGE], {})
    assert not (tmp_path / "r.db").exists()


def test_missing_column_and_wrong_type_are_rejected(
    tmp_path: Path, sqlite_source: SqlSource
) -> None:
    create_table(tmp_path / "r.db", [("x", "old", None, None)])
    with pytest.raises(SourceDataError):
        read(sqlite_source, [AGE], {})
    with pytest.raises(SourceDataError):
        read(sqlite_source, [SourceField("other", "text")], {})


@pytest.mark.parametrize("content", [{}, {"limit": 9}, {"where": {"name": "Zoe"}}])
def test_invalid_value_is_reported_with_row_key_for_any_query(
    tmp_path: Path, content: object
) -> None:
    with closing(sqlite3.connect(tmp_path / "r.db")) as connection:
        connection.executescript(
            "CREATE TABLE keyed (town, id, name TEXT, age, PRIMARY KEY (town, id));"
            "INSERT INTO keyed VALUES (1, 7, 'Anna', 1), (2, 7, 'Zoe', 'old'), (3, 7, 'Zoe', 3);"
            "CREATE VIEW seen AS SELECT * FROM keyed"
        )
    url = f"sqlite:///{tmp_path / 'r.db'}"
    person = SourceField("name", "text", "local")
    for table, fields, row in (
        ("keyed", [AGE], "the row with town = 2, id = 7"),
        ("seen", [AGE, person], "the row with name = Zoe"),
        ("seen", [AGE], ""),
    ):
        with closing(SqlSource("residents", url=url, table=table)) as source:
            with pytest.raises(SourceDataError, match="age is published as") as found:
                read(source, fields, content)
            assert found.value.row == row
            assert re.search(r"\(row [123] of the result\)$", str(found.value))
            for shown in (
                str(found.value),
                found.value.public_detail,
                source.sample(fields)["age"].message,
            ):
                assert "7" not in shown and "Zoe" not in shown, (
                    "logs and peers must not see the row"
                )
            if content == {}:
                assert source.sample(fields, identify_rows=True)["age"].message.endswith(row)


def test_driver_error_text_with_data_is_not_exposed() -> None:
    class DataError(Exception):
        """PEP 249 gives this class the same name in every driver."""

    error = DataError("22018", "Conversion failed when converting the varchar value 'SYN-0001'")
    found = sql_errors.translate_error("residents", error)
    assert isinstance(found, SourceDataError) and "SYN-0001" not in str(found)


def test_wal_database_in_read_only_directory_is_rejected_with_remedy() -> None:
    """The error is simulated, because the tests may run as a user who can write anywhere."""
    error = sqlite3.OperationalError("attempt to write a readonly database")
    error.sqlite_errorcode = sqlite3.SQLITE_READONLY_DIRECTORY
    found = sql_errors.translate_error("residents", error)
    assert isinstance(found, SourceDataError) and "PRAGMA journal_mode=DELETE" in str(found)


def test_invalid_date_string_is_rejected(tmp_path: Path, sqlite_source: SqlSource) -> None:
    create_table(tmp_path / "r.db", [("x", 1, None, "rubbish")])
    with pytest.raises(SourceDataError):
        read(sqlite_source, [DAY], {})


def test_placeholders_are_null_and_do_not_count_towards_limit(tmp_path: Path) -> None:
    rows = [(" none", -1, "n/a", "0000-00-00"), ("None", 2, "1.5", None)]
    create_table(tmp_path / "r.db", rows)
    notations = Notations(null_values=frozenset({"none", "-1", "n/a", "0000-00-00"}))
    url = f"sqlite:///{tmp_path / 'r.db'}"
    with closing(SqlSource("r", url=url, table="residents", notations=notations)) as source:
        assert set(read(source, [NAME, AGE, AMOUNT, DAY], {})) == {
            (None, None, None, None),
            ("None", 2, "1.5", None),
        }
        assert read(source, [AGE], {"where": {"age": {"<": 9}}, "limit": 1}) == ((2,),)


def test_local_notation_is_rejected_until_configured(
    tmp_path: Path, sqlite_source: SqlSource
) -> None:
    create_table(tmp_path / "r.db", [("Anna", 1, "1.234", None), ("Zoe", 2, "1.234,56", None)])
    for content in ({"where": {"name": "Anna"}}, {}, {"where": {"name": "Anna"}}):
        with pytest.raises(SourceDataError, match="decimal_sign"):
            read(sqlite_source, [AMOUNT], content)
    url = f"sqlite:///{tmp_path / 'r.db'}"
    told = SqlSource("residents", url=url, table="residents", notations=Notations("comma"))
    assert read(told, [AMOUNT], {"where": {"name": "Anna"}}) == (("1234",),)
    assert read(told, [AMOUNT], {}) == (("1234",), ("1234.56",))
    told.close()


def test_mixed_naive_and_aware_timestamps_are_rejected(
    tmp_path: Path, sqlite_source: SqlSource
) -> None:
    times = ["2024-01-31T08:15Z", None, "2024-01-31 08:15"]
    create_table(tmp_path / "r.db", [("x", age, None, time) for age, time in enumerate(times)])
    moment = SourceField("day", "timestamp")
    assert read(sqlite_source, [moment], {"where": {"age": 0}}) == (("2024-01-31T08:15:00+00:00",),)
    with pytest.raises(SourceDataError, match="day has times with and without a time zone.*row 3"):
        read(sqlite_source, [moment, AGE], {})


def test_integer_with_point_is_ambiguous(tmp_path: Path, sqlite_source: SqlSource) -> None:
    create_table(tmp_path / "r.db", [("Anna", 1, "1.000", None)])
    with pytest.raises(SourceDataError, match="decimal_sign"):
        read(sqlite_source, [SourceField("amount", "integer")], {})


def test_invalid_utf8_is_rejected(tmp_path: Path, sqlite_source: SqlSource) -> None:
    create_table(tmp_path / "r.db", [("x", 1, None, None)])
    with closing(sqlite3.connect(tmp_path / "r.db")) as connection:
        connection.execute("UPDATE residents SET name = CAST(x'ff' AS TEXT)")
        connection.commit()
    with pytest.raises(SourceDataError):
        read(sqlite_source, [NAME], {})


def test_equality_is_exact_under_any_collation(tmp_path: Path, sqlite_source: SqlSource) -> None:
    create_table(
        tmp_path / "r.db", [("Anna", 1, None, None)], name_column="name TEXT COLLATE NOCASE"
    )
    assert read(sqlite_source, [AGE], {"where": {"name": "ANNA"}}) == ()


@pytest.mark.parametrize("where", [{"name": "n7"}, {"age": 7}, {"age": {"in": [7, 8]}}])
def test_sqlite_query_uses_index(
    tmp_path: Path,
    sqlite_source: SqlSource,
    monkeypatch: pytest.MonkeyPatch,
    where: dict[str, object],
) -> None:
    """The check for invalid values must not force a full table scan."""
    create_table(tmp_path / "r.db", [(f"n{age}", age, None, None) for age in range(10)])
    asked = []
    executed = sqlite.SqliteDriver.execute
    monkeypatch.setattr(
        sqlite.SqliteDriver, "execute", lambda *how: asked.append(how[1]) or executed(*how)
    )
    with closing(sqlite3.connect(tmp_path / "r.db")) as connection:
        connection.executescript(
            "CREATE INDEX names ON residents (name); CREATE INDEX ages ON residents (age)"
        )
        assert (7,) in read(sqlite_source, [AGE], {"where": where})
        [select] = asked
        plan = connection.execute(f"EXPLAIN QUERY PLAN {select.text}", select.parameters).fetchall()
    assert "SEARCH" in str(plan) and "SCAN residents" not in str(plan)


def test_statement_is_bound_only_with_its_own_parameters(
    tmp_path: Path, sqlite_source: SqlSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Oracle's driver rejects unused parameters."""
    create_table(tmp_path / "r.db", [("Anna", 1, None, None)])
    asked = []
    executed = sqlite.SqliteDriver.execute
    monkeypatch.setattr(
        sqlite.SqliteDriver, "execute", lambda *how: asked.append(how[1]) or executed(*how)
    )
    for content in ({}, {"limit": 1}, {"limit": 1, "where": {"age": 1}}):
        read(sqlite_source, [AGE], content)
    for select in asked:
        assert set(re.findall(r":(\w+)", select.text)) == set(select.parameters)
    assert len(asked) == 3


OTHER_DIALECTS = {"mssql": mssql.dialect(), "oracle": oracle.dialect()}  # type: ignore[no-untyped-call]


@pytest.mark.parametrize("dialect", OTHER_DIALECTS)
def test_mssql_and_oracle_limit_rows(dialect: str) -> None:
    table = sqlalchemy.table("residents", sqlalchemy.column("age"))
    select = sql_statements.build_select(dialect, table, ("age",), {"age": "integer"}, [])
    select = sql_statements.limit_rows(dialect, select)
    assert "row_limit" in select.compile(dialect=OTHER_DIALECTS[dialect]).params


@pytest.mark.parametrize("dialect", OTHER_DIALECTS)
def test_mssql_and_oracle_do_not_compare_long_text(dialect: str) -> None:
    kind = sql_columns.classify_type(dialect, types.Text())
    assert sql_columns.FIELD_TYPES[kind] == "text"
    assert (
        sql_statements.push_down(dialect, Condition(NAME, "=", "AB"), "name", kind, UNICODE) is None
    )


@pytest.mark.parametrize("dialect", OTHER_DIALECTS)
def test_mssql_and_oracle_match_padded_strings_and_rounded_times(dialect: str) -> None:
    """Oracle compares the padding of char(n), and both may round the requested time."""
    for declared in (types.CHAR(5), types.NCHAR(5)):
        kind = sql_columns.classify_type(dialect, declared)
        test = sql_statements.push_down(dialect, Condition(NAME, "=", "AB"), "name", kind, UNICODE)
        assert test is not None and not test.is_exact
        table = sqlalchemy.table("residents", sqlalchemy.column("name"))
        select = sql_statements.build_select(dialect, table, ("name",), {"name": kind}, [test])
        cast = "CHAR" if dialect == "oracle" else "VARCHAR"
        text = str(select.compile(dialect=OTHER_DIALECTS[dialect]))
        assert text.endswith(f"WHERE residents.name IN (CAST(:value_0_0 AS {cast}(255)))")
    assert (
        sql_statements.push_down(dialect, Condition(NAME, "=", ""), "name", "text", UNICODE) is None
    )
    moment = datetime.fromisoformat("2024-01-31T08:15:00.123")
    condition = Condition(SourceField("at", "timestamp"), "=", moment.isoformat())
    test = sql_statements.push_down(dialect, condition, "at", "naive", UNICODE)
    day = timedelta(days=1)
    assert test == sql_statements.Predicate("at", "between", (moment - day, moment + day), False)


@pytest.mark.parametrize("dialect", OTHER_DIALECTS)
def test_mssql_and_oracle_receive_only_portable_sql(dialect: str) -> None:
    compiler = OTHER_DIALECTS[dialect]
    kinds = {sql_columns.classify_type(dialect, each()) for each in compiler.ischema_names.values()}
    operands = [
        *((NAME, text) for text in ("王", "7", "")),
        *[(AGE, 1), (AMOUNT, "1.5"), (DAY, "2024-01-31"), (SourceField("b", "boolean"), True)],
        (SourceField("at", "timestamp"), "2024-01-31T08:15:00+00:00"),
        (SourceField("id", "text", "local"), "71"),
    ]
    term = r"(0 = 1|t\.c ([<>=]+ \?|IN \(\?(, \?){,999}\)|BETWEEN \? AND \?))"
    table = sqlalchemy.table("t", sqlalchemy.column("c"))
    parameter = r"CAST\(:\w+ AS (VAR)?CHAR\(255\)\)|:\w+"
    statements = set()
    for kind, (field, value), operator in product(kinds, operands, ("=", "<", "in")):
        if (field.type, operator) == ("text", "<"):
            continue
        count = 600 if value == "王" else 2  # it has two spellings
        condition = Condition(field, operator, (value,) * count if operator == "in" else value)
        if predicate := sql_statements.push_down(dialect, condition, "c", kind, UNICODE):
            select = sql_statements.build_select(dialect, table, ("c",), {"c": kind}, [predicate])
            statements.add(re.sub(parameter, "?", str(select.compile(dialect=compiler))))
    assert len(statements) > 5
    for statement in statements:
        assert re.fullmatch(
            rf"SELECT t\.c( \+ 0 AS anon_1)?\s+FROM t\s+WHERE {term}( OR {term})*", statement
        )


@pytest.mark.parametrize("dialect", OTHER_DIALECTS)
def test_mssql_and_oracle_compare_only_ascii_text(dialect: str) -> None:
    """A driver may convert an operand to a character set that is narrower than the column's."""
    charset = sql_columns.get_charset(dialect, types.NVARCHAR(9))
    for text, is_sent in {"Kiel": True, "Köln": False}.items():
        condition = Condition(NAME, "=", text)
        assert bool(sql_statements.push_down(dialect, condition, "c", "text", charset)) == is_sent


def test_oracle_number_is_integer_only_with_zero_scale() -> None:
    for declared, kind in (
        (oracle.NUMBER(10, 0), "integer"),
        (oracle.NUMBER(10, 2), "decimal"),
        (oracle.NUMBER(), "decimal"),
    ):
        assert sql_columns.classify_type("oracle", declared) == kind


@given(
    rows=st.lists(
        st.tuples(st.text("abAB'%_ä", max_size=3), st.integers(-9, 9)), max_size=10, unique=True
    ),
    least=st.integers(-9, 9),
    name=st.text("abAB'%_ä", max_size=3),
)
def test_filter_agrees_with_reference_filter(
    tmp_path_factory: pytest.TempPathFactory, rows: list[tuple[str, int]], least: int, name: str
) -> None:
    path = tmp_path_factory.mktemp("sqlite") / "r.db"
    create_table(path, [(*row, None, None) for row in rows])
    source = SqlSource("residents", url=f"sqlite:///{path}", table="residents")
    source.may_be_empty = not rows
    found = read(source, [NAME, AGE], {"where": {"age": {">=": least}, "name": {"in": [name, ""]}}})
    source.close()
    assert sorted(found) == sorted(row for row in rows if row[1] >= least and row[0] in (name, ""))


@pytest.fixture(scope="module")
def mariadb() -> Iterator[str]:
    with databases.mariadb() as url:
        yield url


@pytest.fixture(scope="module")
def postgres() -> Iterator[str]:
    with databases.postgres() as url:
        engine = create_engine(url.replace("postgresql:", "postgresql+psycopg:"))
        with engine.begin() as connection:
            connection.exec_driver_sql(
                "CREATE TABLE residents (name text, age bigint, amount numeric, day date);"
                "INSERT INTO residents VALUES ('Anna', 1, 9.50, '2026-01-02'),"
                " ('Zoe', 2, 100, '2026-03-04')"
            )
        engine.dispose()
        yield url


@pytest.mark.parametrize("kind", ["postgresql", "mysql"])
def test_rotated_password_is_used_for_next_connection(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if kind == "mysql":
        needs_package("pymysql")
    used = []

    def connect(*_: object, **options: Any) -> None:
        used.append(options["password"])
        raise ConnectionError

    passwords = iter(("new", "newer"))
    address = make_url(f"{kind}://gateway:old@127.0.0.1/registry")
    engine = _create_driver(address, passwords.__next__).engine
    monkeypatch.setattr(postgresql.TimeoutConnection, "connect", connect)
    monkeypatch.setattr(engine.dialect, "connect", connect)
    for _ in range(2):
        with pytest.raises(ConnectionError):
            engine.connect()
    assert used == ([b"new", b"newer"] if kind == "mysql" else ["new", "newer"])


@pytest.mark.slow
def test_silent_address_is_tried_last(postgres: str, monkeypatch: pytest.MonkeyPatch) -> None:
    tried, real_connect = [], postgresql.TimeoutConnection.connect

    def connect(**options: Any) -> object:
        tried.append(options["hostaddr"])
        if options["hostaddr"] == "192.0.2.1":
            raise psycopg.errors.ConnectionTimeout("connection timeout expired")
        return real_connect(**options)

    found = [(0, 0, 0, "", (address, 5432)) for address in ("192.0.2.1", "127.0.0.1")]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    monkeypatch.setattr(postgresql.TimeoutConnection, "connect", connect)
    monkeypatch.setattr(postgresql, "SLOW_FAILURE_S", 0)
    url = postgres.replace("127.0.0.1", "db.test")
    with closing(SqlSource("residents", url=url, table="residents")) as source:
        source.check_access()
        source.check_access()
    assert tried == ["192.0.2.1", "127.0.0.1", "127.0.0.1"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "url",
    [
        "postgres://postgres@127.0.0.1:{port}/postgres",
        "postgresql://postgres:a%40b,c@127.0.0.1:1,localhost:{port}/postgres",
        "postgres://postgres@[::1]:1,127.0.0.1:{port},[::2]?target_session_attrs=read-write",
        "postgresql+psycopg://127.0.0.9,127.0.0.1:{port}/postgres?user=postgres",
        "postgresql://postgres@[::ffff:127.0.0.1]:{port}?target_session_attrs=prefer-standby",
        "postgresql://postgres@127.0.0.9,127.0.0.1/postgres?port={port}",
        "postgresql://postgres@/postgres?host=127.0.0.9,127.0.0.1&port={port}",
        "postgresql://postgres@/postgres?host=127.0.0.1:1&host=127.0.0.1:{port}",
    ],
)
def test_libpq_urls_are_accepted(postgres: str, url: str) -> None:
    url = url.format(port=make_url(postgres).port)
    with closing(SqlSource("residents", url=url, table="residents")) as source:
        source.check_access()


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://u@a:secret,b/d",
        "postgresql://u:p@secret@a/d",
        "postgresql://u@[::1/d",
        "mariadb://u:secret@a:1,b:2/d",
        "mysql://u@a,b/d",
    ],
)
def test_invalid_hosts_are_refused_without_quoting_the_url(url: str) -> None:
    with pytest.raises(ValueError, match="host", check=lambda error: "secret" not in str(error)):
        SqlSource("residents", url=url, table="residents")


@pytest.mark.parametrize(
    ("message", "advice"),
    [
        ("FATAL:  sorry, too many clients already", "too many connections"),
        ("FATAL:  remaining connection slots are reserved", "too many connections"),
        ("(1040, 'Too many connections')", "too many connections"),
        ('FATAL:  password authentication failed for user "u"', "password"),
        ("(1045, 'Access denied for user')", "password"),
        ("FATAL:  no pg_hba.conf entry for host", "may not log in"),
        ("SSL error: certificate verify failed", "certificate was rejected"),
        ("Can't connect (certificate verify failed: certificate has expired)", "has expired"),
        ("connection timeout expired", "^$"),
        ("something new", "^$"),
    ],
)
def test_advice_is_given_only_for_a_known_cause(message: str, advice: str) -> None:
    failure = sql_errors.translate_error("residents", ConnectionFailed(Exception(message)))
    assert isinstance(failure, SourceNotReached)
    assert re.search(advice, failure.operator_remedy)


def test_hanging_postgres_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """A hung server does not enforce its own timeouts and would block the reading thread."""
    monkeypatch.setattr(postgresql.TimeoutConnection, "response_timeout_s", 0.2)
    with databases.hanging_postgres() as url:
        source = SqlSource("residents", url=url, table="residents")
        with pytest.raises(SourceUnavailable):
            source.check_access()
        source.close()


def test_postgres_returns_typed_values(postgres: str) -> None:
    source = SqlSource("residents", url=postgres, table="residents")
    try:
        rows = read(source, FIELDS, {"where": {"age": {"<": 2}, "name": "Anna"}})
        assert rows == (("Anna", 1, "9.50", "2026-01-02"),)
        for where in (
            {"age": {"in": [2, 2**40]}},
            {"age": {">": 1, "<": 2**40}},
            {"age": {"<": 3, ">": 1}},
            {"name": {"in": ["Zoe", "Yves"]}},
            {"amount": {"in": ["100.0"]}, "day": {"in": ["2026-03-04"]}},
        ):
            assert read(source, [AGE], {"where": where}) == ((2,),)
        with pytest.raises(SourceDataError):
            read(source, [SourceField("other", "text")], {})
    finally:
        source.close()


def test_postgres_reads_large_strings_with_bounded_memory(postgres: str) -> None:
    engine = create_engine(postgres.replace("postgresql:", "postgresql+psycopg:"))
    with engine.begin() as connection:
        connection.exec_driver_sql(
            "CREATE TABLE scans AS SELECT repeat('x', 1048576) AS name FROM generate_series(1, 99)"
        )
    engine.dispose()
    with closing(SqlSource("scans", url=postgres, table="scans")) as source:
        tracemalloc.start()
        try:
            with pytest.raises(QueryRefused, match="bytes match"):
                read(source, [NAME], {})
            assert tracemalloc.get_traced_memory()[1] < 30 * 1024 * 1024
        finally:
            tracemalloc.stop()


@pytest.mark.parametrize("rows", [0, 1, 15, 16, 17, 48, 5_000])
def test_postgres_streams_each_row_once_regardless_of_size(postgres: str, rows: int) -> None:
    engine = create_engine(postgres.replace("postgresql:", "postgresql+psycopg:"))
    with engine.begin() as connection:
        connection.exec_driver_sql(
            "CREATE OR REPLACE VIEW sizes AS SELECT age, repeat('x', CASE WHEN mod(age, 1500) < 30"
            f" THEN 200000 ELSE 1 END) AS name FROM generate_series(1, {rows}) AS age"
        )
    engine.dispose()
    with closing(SqlSource("sizes", url=postgres, table="sizes")) as source:
        source.may_be_empty = not rows
        found = source.stream(
            fields=[AGE, NAME], query=Query(), rows_max=rows, bytes_max=10**9, timeout_s=30
        )
        lengths = [(age, len(str(name))) for age, name in found]
    assert lengths == [(n, 200_000 if n % 1500 < 30 else 1) for n in range(1, rows + 1)]


def test_maximum_timestamp_is_readable_east_of_utc(postgres: str) -> None:
    engine = create_engine(postgres.replace("postgresql:", "postgresql+psycopg:"))
    with engine.begin() as connection:
        connection.exec_driver_sql(
            "CREATE TABLE permits (until timestamptz);"
            "INSERT INTO permits VALUES ('9999-12-31 23:59:59+00');"
            "CREATE ROLE tallinn LOGIN; ALTER ROLE tallinn SET timezone TO 'Europe/Tallinn';"
            "GRANT SELECT ON permits TO tallinn"
        )
    engine.dispose()
    url = postgres.replace("postgres@", "tallinn@")
    until = SourceField("until", "timestamp")
    with closing(SqlSource("permits", url=url, table="permits")) as source:
        assert read(source, [until], {}) == (("9999-12-31T23:59:59+00:00",),)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["postgresql", "mariadb"])
def test_view_dates_use_database_time_zone(request: pytest.FixtureRequest, kind: str) -> None:
    moment, day = SourceField("moment", "timestamp"), SourceField("day", "date")
    url = request.getfixturevalue("postgres" if kind == "postgresql" else "mariadb")
    driver = url.replace("postgresql:", "postgresql+psycopg:")
    engine = create_engine(driver.replace("mariadb:", "mysql+pymysql:"))
    local, form = "ALTER ROLE postgres SET timezone TO 'Asia/Shanghai'", "timestamptz"
    if kind == "mariadb":
        local, form = "SET GLOBAL time_zone = '+08:00'", "timestamp(6)"
    with engine.begin() as connection:
        connection.exec_driver_sql(local)
    engine.dispose()
    with engine.begin() as connection:
        for each in (
            f"CREATE TABLE births (moment {form})",
            "INSERT INTO births VALUES ('2026-01-02 04:30:00.25')",
            "CREATE VIEW days AS SELECT moment, CAST(moment AS date) AS day FROM births",
        ):
            connection.exec_driver_sql(each)
    engine.dispose()
    with closing(SqlSource("days", url=url, table="days")) as source:
        for where in ({}, {"moment": "2026-01-01T20:30:00.25Z"}, {"day": "2026-01-02"}):
            asked = parse_query(json.dumps({"where": where}).encode(), [moment, day])
            rows = source.read(
                fields=[moment, day], query=asked, rows_max=9, bytes_max=999, timeout_s=30
            ).rows
            assert rows == (("2026-01-01T20:30:00.250000+00:00", "2026-01-02"),)


def test_invalid_row_is_reported_without_key_if_key_is_unreadable(postgres: str) -> None:
    engine = create_engine(postgres.replace("postgresql:", "postgresql+psycopg:"))
    with engine.begin() as connection:
        connection.exec_driver_sql(
            "CREATE TABLE keyed (id int PRIMARY KEY, amount numeric);"
            "INSERT INTO keyed VALUES (7, 'NaN'); CREATE ROLE clerk LOGIN;"
            "GRANT SELECT (amount) ON keyed TO clerk"
        )
    engine.dispose()
    for user, row in (("postgres", "the row with id = 7"), ("clerk", "")):
        url = postgres.replace("postgres@", f"{user}@")
        with (
            closing(SqlSource("fees", url=url, table="keyed")) as source,
            pytest.raises(SourceDataError, match="amount is published as") as found,
        ):
            read(source, [AMOUNT], {})
        assert found.value.row == row


def test_postgres_probe_requires_configured_columns(postgres: str) -> None:
    for column, is_there in (("age", True), ("AGE%", False)):
        source = SqlSource("residents", url=postgres, table="residents", columns={"a": column})
        with nullcontext() if is_there else pytest.raises(SourceDataError, match="no column AGE%"):
            source.check_access()
        source.close()


@pytest.mark.parametrize(
    "where", [{"amount": {">": "10"}}, {"day": {">=": "2026-02-01"}}], ids=["decimal", "date"]
)
def test_postgres_filters_by_decimals_and_dates(postgres: str, where: dict[str, object]) -> None:
    source = SqlSource("residents", url=postgres, table="residents")
    try:
        assert read(source, [AGE], {"where": where}) == ((2,),)
    finally:
        source.close()


@pytest.mark.parametrize("name", ["ten#1.db", "ten%41.db", "ten?.db", "100%.db"])
def test_sqlite_file_name_may_contain_url_characters(tmp_path: Path, name: str) -> None:
    create_table(tmp_path / name, [("Ann", 40, None, None)])
    source = SqlSource("residents", url=f"sqlite:///{tmp_path}/{quote(name)}", table="residents")
    assert read(source, [NAME], {}) == (("Ann",),)
    source.close()
    assert [path.name for path in tmp_path.iterdir()] == [name]


def test_config_directory_name_may_contain_url_characters(tmp_path: Path) -> None:
    base = tmp_path / "a%20b?#c"
    base.mkdir()
    create_table(base / "ten#1.db", [("Ann", 40, None, None)])
    table = {"kind": "sql", "dataset": "d", "url": "sqlite:///ten#1.db", "table": "residents"}
    sources = load_sources({"residents": table}, base)
    for _, source in sources:
        source.check_access()
    sources.close()
    assert [path.name for path in base.iterdir()] == ["ten#1.db"]


@pytest.mark.slow
def test_mariadb_is_readable_with_column_level_privileges(mariadb: str) -> None:
    engine = create_engine(mariadb.replace("mariadb:", "mysql+pymysql:"))
    with engine.begin() as connection:
        for statement in (
            "CREATE TABLE residents (name varchar(9), age int, secret text)",
            "INSERT INTO residents VALUES ('Anna', 1, 's')",
            "CREATE USER reader",
            "GRANT SELECT (name, age) ON residents TO reader",
            "CREATE TABLE towns (postcode int(5) ZEROFILL)",
            "INSERT INTO towns VALUES (1067)",
        ):
            connection.exec_driver_sql(statement)
    engine.dispose()
    table = "residents"
    source = SqlSource(table, url=mariadb.replace("gateway", "reader"), table=table)
    assert [column.name for column in source.describe()] == ["name", "age"]
    assert read(source, [AGE], {"where": {"name": "Anna"}}) == ((1,),)
    with pytest.raises(SourceDataError, match="no column secret"):
        read(source, [SourceField("secret", "text")], {})
    source.close()
    towns, postcode = (
        SqlSource("towns", url=mariadb, table="towns"),
        SourceField("postcode", "text"),
    )
    assert towns.describe()[0].type == "text", "ZEROFILL marks a code"
    assert read(towns, [postcode], {}) == (("01067",),)
    towns.close()


@pytest.mark.slow
def test_failing_view_is_not_reported_as_outage(
    tmp_path: Path, postgres: str, mariadb: str
) -> None:
    """The view's author must fix it, so retrying is pointless."""

    def hold(url: str, *views: str) -> None:
        engine = create_engine(
            url.replace("postgresql:", "postgresql+psycopg:").replace("mariadb:", "mysql+pymysql:")
        )
        with engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE one (age bigint)")
            connection.exec_driver_sql("INSERT INTO one VALUES (1)")
            for number, view in enumerate(views):
                connection.exec_driver_sql(f"CREATE VIEW v{number} AS SELECT {view} FROM one")
        engine.dispose()
        for number, _ in enumerate(views):
            with (
                closing(SqlSource("failing", url=url, table=f"v{number}")) as source,
                pytest.raises(SourceDataError),
            ):
                read(source, [AGE], {})

    hold(f"sqlite:///{tmp_path / 'r.db'}", "abs(-9223372036854775807 - age) AS age")
    hold(postgres, "1 / (age - 1) AS age", "9223372036854775807 + age AS age")
    hold(mariadb, "CAST(0 AS unsigned) - age AS age", "(SELECT 1 UNION ALL SELECT 2) AS age")


def test_two_fields_may_map_to_one_column(tmp_path: Path) -> None:
    create_table(tmp_path / "r.db", [("Anna", 1, None, None)])
    url, columns = f"sqlite:///{tmp_path / 'r.db'}", {"called": "name"}
    source = SqlSource("residents", url=url, table="residents", columns=columns)
    assert read(source, [NAME, SourceField("called", "text")], {}) == (("Anna", "Anna"),)
    source.close()


@pytest.mark.slow
def test_timed_out_read_does_not_interrupt_next_read(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "r.db")) as connection:
        for number in range(1_000):
            connection.execute(f"CREATE TABLE t{number} (age int)")
        connection.execute(
            "CREATE VIEW endless AS WITH RECURSIVE n (age) AS"
            " (SELECT 1 UNION ALL SELECT age + 1 FROM n) SELECT max(age) AS age FROM n"
        )
    source = SqlSource("endless", url=f"sqlite:///{tmp_path / 'r.db'}", table="endless")
    with pytest.raises(SourceUnavailable, check=lambda error: error.cause == "timeout"):
        source.read(fields=[AGE], query=Query(), rows_max=9, bytes_max=99, timeout_s=0.1)
    assert [column.name for column in source.describe()] == ["age"]
    source.close()


@pytest.mark.parametrize("content", [{}, {"limit": 1}, {"limit": 19}])
def test_strings_in_integer_column_do_not_count_towards_limits(
    tmp_path: Path, sqlite_source: SqlSource, content: dict[str, int]
) -> None:
    ages = ["", 50] * 20
    create_table(tmp_path / "r.db", [("x", age, None, None) for age in ages])
    asked = {"where": {"age": {">=": 18}}, **content}
    wanted = ((50,),) * 20
    assert read(sqlite_source, [AGE], asked) == wanted[: content.get("limit")]
    if not content:
        with pytest.raises(QueryRefused, match="more than 10 rows"):
            read(sqlite_source, [AGE], asked, rows_max=10)


def test_view_mixing_numbers_and_strings_is_filtered_numerically(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "r.db")) as connection:
        connection.executescript(
            "CREATE TABLE a (age INTEGER); INSERT INTO a VALUES (5), (50);"
            "CREATE TABLE b (age TEXT); INSERT INTO b VALUES ('7'), ('100'), (' 50');"
            "CREATE VIEW both AS SELECT age FROM a UNION ALL SELECT age FROM b"
        )
    url = f"sqlite:///{tmp_path / 'r.db'}"
    with (
        closing(SqlSource("both", url=url, table="Both")) as source,
        pytest.raises(SourceDataError, match="no table Both; did you mean both"),
    ):
        source.describe()
    with closing(SqlSource("both", url=url, table="both")) as source:
        # SQLite up to 3.40 reports the first table's type; newer versions report none.
        assert [column.type for column in source.describe()] in (["integer"], [None])
        for condition, ages in (
            ({">=": 18}, [50, 50, 100]),
            ({"<": 18}, [5, 7]),
            ({"in": [50, 7]}, [7, 50, 50]),
        ):
            found = read(source, [AGE], {"where": {"age": condition}})
            assert sorted(age for (age,) in found) == ages
