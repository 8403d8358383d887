"""What the node sends to Oracle and SQL Server.

SQLAlchemy's own dialects compile the statements. In place of a server, a stand-in records them, and
SQLite runs those that it can.
"""

import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from types import SimpleNamespace
from typing import Any

import pytest
from sqlalchemy import types
from sqlalchemy.dialects import mssql, oracle, registry
from sqlalchemy.dialects.mssql.base import MSDialect
from sqlalchemy.dialects.oracle.base import OracleDialect

from contracts.catalogue import Condition, Query, QueryRefused, SourceField
from node.gateway.sources import sql_columns, sql_errors
from node.gateway.sources.base import UNLIMITED, EmptySource, SourceDataError, SourceUnavailable
from node.gateway.sources.sql import SqlSource

CODE = SourceField("code", "text", "local")
RESIDENT = SourceField("code", "text", "resident", ("[0-9]{9}",))
AMOUNT = SourceField("amount", "decimal")
NUMBERS = tuple(f"{number:09}" for number in range(1, 1_001))


class Server:
    """Holds the table `debts`, and records each statement with the timeout of its cursor."""

    def __init__(self) -> None:
        self.database = sqlite3.connect(":memory:", check_same_thread=False)
        self.database.executescript(
            "CREATE TABLE dual AS SELECT 1; CREATE TABLE debts (code text, amount);"
            "INSERT INTO debts VALUES ('000001000', 1234567.89), ('O''Hara\\', 1)"
        )
        self.database.create_function("len", 1, len)
        self.text, self.parameters, self.timeouts = "", {}, {}

    def connect(self) -> Any:
        native = SimpleNamespace(rollback=lambda: None, close=lambda: None)
        native._conn = SimpleNamespace()
        server = self

        class Cursor(sqlite3.Cursor):
            def execute(self, text: str, parameters: Any = ()) -> Any:
                server.text, server.parameters = text, parameters
                text = re.sub(r"0x(\w+)", r"x'\1'", text)
                return super().execute(text, parameters)

        def open_cursor() -> Cursor:
            self.timeouts = {**vars(native), **vars(native._conn)}
            return self.database.cursor(Cursor)

        native.cursor = open_cursor
        return native


Connect = Callable[..., tuple[SqlSource, Server]]


@pytest.fixture
def connect(monkeypatch: pytest.MonkeyPatch) -> Iterator[Connect]:
    def connect(scheme: str, code: Any = None) -> tuple[SqlSource, Server]:
        backend, library = scheme.split("+")
        server = Server()
        stack.callback(server.database.close)
        columns = {"code": code or types.VARCHAR(9), "amount": types.REAL()}
        members = {
            "driver": library,
            "supports_statement_cache": False,
            "import_dbapi": classmethod(lambda _: sqlite3),
            "connect": lambda *_, **__: server.connect(),
            "initialize": lambda *_: None,
            "get_columns": lambda *_, **__: [{"name": k, "type": v} for k, v in columns.items()],
            "get_pk_constraint": lambda *_, **__: {"constrained_columns": []},
        }
        base: Any = OracleDialect if backend == "oracle" else MSDialect

        def initialize(self: Any, **options: Any) -> None:
            base.__init__(self, **{**options, "paramstyle": "named"})

        dialect = type("StandIn", (base,), {**members, "__init__": initialize})
        monkeypatch.setitem(registry.impls, f"{backend}.{library}", lambda: dialect)
        source = SqlSource("debts", url=f"{scheme}://", table="debts")
        return stack.enter_context(closing(source)), server

    with ExitStack() as stack:
        yield connect


def look_up(source: SqlSource, field: SourceField, *values: str, wanted: SourceField = CODE) -> Any:
    query = Query((Condition(field, "in", values),))
    fields = [field if wanted == CODE else wanted]
    return source.read(fields=fields, query=query, rows_max=9, bytes_max=999, timeout_s=29.5).rows


def test_oracle_real_is_not_rounded(connect: Connect) -> None:
    source, server = connect("oracle+oracledb")
    assert look_up(source, CODE, "000001000", wanted=AMOUNT) == (("1234567.89",),)
    assert "debts.amount + 0" in server.text, "the driver reads only a computed number exactly"


@pytest.mark.parametrize(
    ("scheme", "declared", "pattern"),
    [
        (
            "mssql+pyodbc",
            types.TEXT(),
            r"ORDER BY .*NVARCHAR\(max\).*BIN2.*datalength",
        ),
        ("oracle+oracledb", types.VARCHAR(9), r"ORDER BY nlssort.* standard_hash"),
        ("oracle+oracledb", types.CLOB(), r"ORDER BY nlssort\(dbms_lob.substr"),
    ],
)
def test_export_sorts_text_without_its_collation(
    connect: Connect, scheme: str, declared: Any, pattern: str
) -> None:
    source, server = connect(scheme, declared)
    query = Query(sorted_rows_max=UNLIMITED)
    with suppress(SourceUnavailable, SourceDataError):  # SQLite lacks these functions
        source.read(fields=[CODE], query=query, rows_max=9, bytes_max=999, timeout_s=30)
    assert re.search(pattern, " ".join(server.text.split())), server.text


@pytest.mark.parametrize(
    ("scheme", "pattern"),
    [
        ("mssql+pyodbc", r"ORDER BY debts.code, .*:row_limit.* AS found"),
        ("oracle+oracledb", r"ORDER BY [\w.]+ NULLS FIRST FETCH FIRST"),
    ],
)
def test_search_is_sorted_before_the_limit(connect: Connect, scheme: str, pattern: str) -> None:
    source, server = connect(scheme, types.INTEGER())
    fields, query = [SourceField(CODE.name, "integer")], Query(limit=1, sorted_rows_max=9_999)
    with suppress(SourceUnavailable, SourceDataError):  # SQLite lacks this syntax
        source.read(fields=fields, query=query, rows_max=9, bytes_max=999, timeout_s=30)
    assert re.search(pattern, " ".join(server.text.split())), server.text


def test_only_oracles_binary_types_are_floats() -> None:
    declared = (oracle.REAL, oracle.FLOAT, oracle.BINARY_FLOAT, oracle.BINARY_DOUBLE)
    kinds = [sql_columns.classify_type("oracle", each()) for each in declared]
    assert kinds == ["decimal", "decimal", "single", "float"]
    assert sql_columns.classify_type("mssql", mssql.REAL()) == "single"


def test_oracle_gets_lists_of_at_most_a_thousand(connect: Connect) -> None:
    source, server = connect("oracle+oracledb")
    assert look_up(source, RESIDENT, *NUMBERS) == (("000001000",),)
    lists = re.findall(r"debts\.code IN \((.*?)\)", server.text)
    assert [each.count(":") for each in lists] == [1_000] * 4


def test_sql_server_gets_no_more_parameters_than_it_accepts(connect: Connect) -> None:
    source, server = connect("mssql+pyodbc")
    assert look_up(source, RESIDENT, *NUMBERS) == (("000001000",),)
    assert not server.parameters
    assert "debts.code IN ('000000001', " in server.text
    others = [f"{number:09}" for number in range(2_001, 3_001)]
    assert look_up(source, RESIDENT, *others) == (), "a statement with literals is not reused"
    many = [f"n{number}" for number in range(2_100)]
    assert look_up(source, CODE, "O'Hara\\", *many) == (("O'Hara\\",),)
    assert "Hara" not in server.text


@pytest.mark.parametrize("declared", [types.VARCHAR(9), types.CHAR(9), types.NVARCHAR(9)])
def test_sql_server_compares_the_column_as_stored(connect: Connect, declared: Any) -> None:
    source, server = connect("mssql+pyodbc", declared)
    assert look_up(source, CODE, "000001000") == (("000001000",),)
    assert server.text.endswith("WHERE debts.code IN (CAST(:value_0_0 AS VARCHAR(255)))")


@pytest.mark.parametrize(
    ("library", "spell"), [("pyodbc", str.upper), ("pymssql", str.lower)], ids=["pyodbc", "pymssql"]
)
def test_sql_server_uuid_is_written_as_it_arrives(
    connect: Connect, library: str, spell: Any
) -> None:
    source, server = connect(f"mssql+{library}", mssql.UNIQUEIDENTIFIER())
    uuid = spell("6f1e7a52-0000-4000-8000-00000000000a")
    look_up(source, CODE, uuid)
    assert server.text.endswith("WHERE debts.code IN (:value_0_0)")
    with pytest.raises(QueryRefused, match="as a UUID"):
        look_up(source, CODE, uuid.swapcase())


@pytest.mark.parametrize(
    ("scheme", "name", "expected"),
    [
        ("oracle+oracledb", "call_timeout", 29_500),
        ("oracle+cx_oracle", "call_timeout", 29_500),
        ("mssql+pyodbc", "timeout", 30),
        ("mssql+mssqlpython", "timeout", 30),
        ("mssql+pymssql", "query_timeout", 30),
    ],
)
def test_statement_has_a_timeout(connect: Connect, scheme: str, name: str, expected: int) -> None:
    source, server = connect(scheme)
    look_up(source, CODE, "1")
    assert server.timeouts[name] == expected


@pytest.mark.parametrize(
    "arguments",
    [
        ("DPY-4024: call timeout of 5000 ms exceeded",),
        ("HYT00", "[HYT00] [Microsoft][ODBC Driver 18 for SQL Server]Query timeout expired (0)"),
        (20003, b"DB-Lib error message 20003, severity 6:\nAdaptive Server connection timed out"),
    ],
)
def test_timeout_is_reported_as_one(arguments: tuple[object, ...]) -> None:
    error = sql_errors.translate_error("debts", Exception(*arguments))
    assert isinstance(error, SourceUnavailable)
    assert error.cause == "timeout"


def test_sql_server_limit_needs_no_order(connect: Connect) -> None:
    source, server = connect("mssql+pyodbc")
    with suppress(SourceDataError):  # SQLite does not know this syntax
        source.read(fields=[CODE], query=Query(limit=1), rows_max=9, bytes_max=99, timeout_s=9)
    assert "FROM (SELECT TOP (:row_limit) debts.code" in server.text
    assert server.parameters == {"row_limit": 1}


@pytest.mark.parametrize("scheme", ["oracle+oracledb", "mssql+pyodbc"])
def test_table_without_identifiers_fails(connect: Connect, scheme: str) -> None:
    source, server = connect(scheme)
    for statement in ("UPDATE debts SET code = ' '", "DELETE FROM debts"):
        server.database.execute(statement)
        with pytest.raises(EmptySource):
            look_up(source, CODE, "000001000")
