"""After the printed SQL has run, lookups read few rows, and still find every spelling."""

import re
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import cache
from typing import Any
from uuid import UUID

import pytest
import sqlalchemy
from support import databases

from contracts.catalogue import Condition, Query, SourceField
from node.gateway.sources.indexes import INDEXED_ROWS_MIN
from node.gateway.sources.sql import SqlSource

pytestmark = pytest.mark.slow

ROWS = INDEXED_ROWS_MIN
LOCAL = SourceField("person", "text", "local")
RESIDENT = SourceField("person", "text", "resident", ("AK[0-9]{2}", "[0-9]{4}"))
CODES = [f"AK{number}" for number in range(ROWS)]
NUMBERS = [str(number) for number in range(ROWS)]
UUIDS = [str(UUID(int=0xABCDEF * number)) for number in range(ROWS)]
SPELLINGS = ["AK77", "ak77", "AK77 ", "ak77 "]


class Register:
    """An administrator's connection to a database with one table, whose names need quoting."""

    NAME, COLUMN = "Order 5% :a", 'Id "`% :号'

    def __init__(self, url: str) -> None:
        self.url, self.kind = url, url.partition(":")[0]
        drivers = {"postgresql": "postgresql+psycopg", "sqlite": "sqlite"}
        parsed = sqlalchemy.make_url(url).set(drivername=drivers.get(self.kind, "mysql+pymysql"))
        self.engine = sqlalchemy.create_engine(parsed, isolation_level="AUTOCOMMIT")
        self.is_mysql = self.kind not in drivers
        self.schema = None if self.kind == "sqlite" else "Town Hall"
        self.table, self.column = self.qualify(self.NAME), self.quote(self.COLUMN)
        self.cleanup = ExitStack()
        if self.schema:
            charset = "CHARACTER SET utf8mb4" if self.is_mysql else ""
            self.run(f"CREATE SCHEMA {self.quote(self.schema)} {charset}")

    def quote(self, name: str) -> str:
        return self.engine.dialect.identifier_preparer.quote(name).replace("%%", "%")

    def qualify(self, name: str) -> str:
        return ".".join(self.quote(each) for each in (self.schema, name) if each)

    def run(self, statement: str) -> list[Any]:
        with closing(self.engine.raw_connection()) as connection:
            cursor = connection.cursor()
            cursor.execute(statement)
            return list(cursor.fetchall()) if cursor.description else []

    def create(self, column_type: str, values: Sequence[str], options: str = "") -> None:
        self.run(f"CREATE TABLE {self.table} ({self.column} {column_type}, secret int) {options}")
        self.cleanup.callback(self.run, f"DROP TABLE {self.table}")
        self.insert(values)

    def create_view(self, kind: str = "VIEW") -> None:
        self.run(f"CREATE {kind} {self.qualify('shown')} AS SELECT {self.column} FROM {self.table}")
        self.cleanup.callback(self.run, f"DROP {kind} {self.qualify('shown')}")

    def insert(self, values: Sequence[str]) -> None:
        if rows := ", ".join(f"('{value}', 0)" for value in values):
            self.run(f"INSERT INTO {self.table} VALUES {rows}")

    def open(self, table: str = NAME, *, user: str | None = None, **options: Any) -> SqlSource:
        url = str(sqlalchemy.make_url(self.url).set(username=user))
        columns = {"person": self.COLUMN}
        source = SqlSource(
            "r", url=url, table=table, schema=self.schema, columns=columns, **options
        )
        return self.cleanup.enter_context(closing(source))

    def apply(self, sql: str) -> None:
        """Run printed SQL. LOCK=NONE makes a statement fail if it would block writers."""
        for statement in sql.split(";")[:-1]:
            self.run(statement + (", LOCK=NONE" if "ALTER TABLE" in statement else ""))

    def is_scanned(self, source: SqlSource, field: SourceField, identifier: object) -> bool:
        """Return whether the database's own counters show a lookup reading most of the rows."""
        if self.is_mysql:
            counters = "SHOW GLOBAL STATUS LIKE 'Handler_read%next'"
            before = sum(int(value) for _, value in self.run(counters))
            look_up(source, field, identifier)
            return sum(int(value) for _, value in self.run(counters)) - before >= ROWS
        counts: list[int] = []

        def count_rows(native: Any) -> None:
            rows = "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0))"
            counts.append(native.execute(f"{rows} FROM pg_stat_xact_user_tables").fetchone()[0])

        def trace(native: Any) -> None:
            native.set_trace_callback(statements.append)

        statements: list[str] = []
        source.describe()
        connect = source._driver.connect
        observe = trace if self.kind == "sqlite" else count_rows

        @contextmanager
        def connect_observed(*arguments: float, **options: bool) -> Iterator[sqlalchemy.Connection]:
            with connect(*arguments, **options) as connection:
                observe(connection.connection.driver_connection)
                yield connection
                observe(connection.connection.driver_connection)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(source._driver, "connect", connect_observed)
            look_up(source, field, identifier)
        if self.kind == "postgresql":
            return counts[-1] - counts[0] >= ROWS
        with closing(sqlite3.connect(str(self.engine.url.database))) as connection:
            connection.set_progress_handler(lambda: counts.append(1), 1)
            connection.execute(statements[-1]).fetchall()
        return len(counts) >= ROWS


def look_up(source: SqlSource, field: SourceField, identifier: object) -> list[object]:
    query = Query((Condition(field, "=", identifier),))
    found = source.read(fields=[field], query=query, rows_max=ROWS, bytes_max=10**6, timeout_s=30)
    return [value for (value,) in found.rows]


def get_sql(source: SqlSource, field: SourceField = RESIDENT) -> str:
    return str(source.suggest_index(field)).split(" run: ")[1]


def on(*kinds: str) -> pytest.MarkDecorator:
    """Run a test on these databases. MariaDB and MySQL are slow to start."""
    return pytest.mark.parametrize(
        "register",
        [
            pytest.param(kind, marks=[pytest.mark.interop] if kind in ("mariadb", "mysql") else [])
            for kind in kinds
        ],
        indirect=True,
    )


on_all = on("sqlite", "postgres", "mariadb", "mysql")


@pytest.fixture(scope="module")
def connect(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Register]]:
    """Connects to a kind of database, whose server starts on first use."""

    @cache
    def start(kind: str) -> Register:
        if kind == "sqlite":
            register = Register(f"sqlite:///{tmp_path_factory.mktemp('indexes')}/register.db")
        else:
            register = Register(servers.enter_context(getattr(databases, kind)()))
        servers.callback(register.engine.dispose)
        return register

    with ExitStack() as servers:
        yield start


@pytest.fixture
def register(
    connect: Callable[[str], Register], request: pytest.FixtureRequest
) -> Iterator[Register]:
    register = connect(request.param)
    with register.cleanup:
        yield register


def check_advice(register: Register, source: SqlSource, field: SourceField, value: object) -> None:
    """Check that the printed SQL ends both the scans and the advice, without a restart."""
    assert register.is_scanned(source, field, value)
    register.apply(get_sql(source, field))
    assert not register.is_scanned(source, field, value)
    assert look_up(source, field, value) == [value]
    assert source.suggest_index(field) is None


@on_all
@pytest.mark.parametrize("field", [LOCAL, RESIDENT], ids=["local", "resident"])
@pytest.mark.parametrize(
    "column_type",
    [
        "text",
        "bigint",
        "numeric(9)",
        "double precision",
        *(pytest.param(each, marks=pytest.mark.interop) for each in ("char(20)", "varchar(2000)")),
    ],
)
def test_printed_sql_ends_scans(register: Register, column_type: str, field: SourceField) -> None:
    register.create(column_type, NUMBERS)
    source = register.open()
    number = "0077" if field == RESIDENT else "77"
    check_advice(register, source, field, number)
    register.run(f"ANALYZE {'TABLE' if register.is_mysql else ''} {register.table}")
    assert not register.is_scanned(source, field, number)
    assert not register.is_scanned(source, field, "AK99")


@on("postgres", "mariadb")
def test_uuid(register: Register) -> None:
    register.create("uuid", UUIDS)
    source = register.open()
    check_advice(register, source, LOCAL, UUIDS[77])
    assert not register.is_scanned(source, LOCAL, "NOBODY")


@on("sqlite")
@pytest.mark.parametrize("column_type", ["", "numeric"])
def test_column_of_mixed_types(register: Register, column_type: str) -> None:
    register.create(column_type, NUMBERS)
    check_advice(register, register.open(), LOCAL, "77")


@on_all
def test_identifiers_that_are_not_ascii(register: Register) -> None:
    charset = "CHARACTER SET gbk" if register.is_mysql else ""
    register.create(f"varchar(20) {charset}", [f"京a{number}" for number in NUMBERS])
    check_advice(register, register.open(), LOCAL, "京a77")


@on("postgres", "mariadb", "mysql")
@pytest.mark.parametrize("column_type", ["varchar(20)", "char(20)", "bigint", "numeric(9)"])
def test_primary_key_serves_a_read_only_login(register: Register, column_type: str) -> None:
    register.create(f"{column_type} PRIMARY KEY", NUMBERS)
    register.run("CREATE USER clerk")
    register.cleanup.callback(register.run, "DROP USER clerk")
    if not register.is_mysql:
        register.cleanup.callback(register.run, "DROP OWNED BY clerk")
    register.run(f"GRANT SELECT ({register.column}) ON {register.table} TO clerk")
    access = "SELECT ON registry.*" if register.is_mysql else 'USAGE ON SCHEMA "Town Hall"'
    register.run(f"GRANT {access} TO clerk")
    source = register.open(user="clerk")
    assert look_up(source, RESIDENT, "0077") == ["0077"]
    assert source.suggest_index(RESIDENT) is None  # by EXPLAIN
    assert not register.is_scanned(source, RESIDENT, "0077")


@on_all
@pytest.mark.parametrize("field", [LOCAL, RESIDENT], ids=["local", "resident"])
def test_view(register: Register, field: SourceField) -> None:
    register.create("varchar(20)", CODES)
    register.create_view()
    source = register.open("shown")
    advice = str(source.suggest_index(field))
    sql = advice.split(" name in: ")[1]
    register.apply(re.sub('[`"]shown[`"]', register.quote(register.NAME), sql))
    assert not register.is_scanned(source, field, "AK77")
    assert source.suggest_index(field) is None


@on("postgres")
def test_materialized_view(register: Register) -> None:
    register.create("text", CODES)
    register.create_view("MATERIALIZED VIEW")
    source = register.open("shown")
    assert get_sql(source).startswith("CREATE INDEX CONCURRENTLY")
    check_advice(register, source, RESIDENT, "AK77")


@on("postgres")
def test_partitioned_table(register: Register) -> None:
    register.create("text", [], "PARTITION BY LIST (secret)")
    register.run(f"CREATE TABLE part PARTITION OF {register.table} DEFAULT")
    register.insert(CODES)
    check_advice(register, register.open(), RESIDENT, "AK77")


@on("postgres")
def test_row_security_allows_the_index(register: Register) -> None:
    register.create("text", CODES)
    register.apply(get_sql(register.open()))
    register.run("CREATE USER restricted IN ROLE pg_read_all_data")
    register.run(f"ALTER TABLE {register.table} ENABLE ROW LEVEL SECURITY")
    register.run(f"CREATE POLICY visible ON {register.table} USING (secret = 0)")
    source = register.open(user="restricted", allow_row_security=True)
    assert not register.is_scanned(source, RESIDENT, "AK77")


@on("postgres")
def test_no_sql_is_printed_if_the_types_prevent_an_index(register: Register) -> None:
    register.create("jsonb PRIMARY KEY", NUMBERS)
    source = register.open()
    assert register.is_scanned(source, LOCAL, "77")
    assert str(source.suggest_index(LOCAL)).startswith("No index can serve")


@on("sqlite")
def test_small_table_needs_no_index(register: Register) -> None:
    register.create("text", CODES[1:])
    assert register.open().suggest_index(RESIDENT) is None


@on("sqlite")
def test_identifier_with_a_null_character_is_found(register: Register) -> None:
    register.create("text", CODES)
    register.run(f"INSERT INTO {register.table} VALUES ('a' || char(0) || 'é1', 0)")
    assert look_up(register.open(), LOCAL, "a\0é1") == ["a\0é1"]


@on("mariadb")
@pytest.mark.parametrize("mode", ["ANSI", "PAD_CHAR_TO_FULL_LENGTH,EMPTY_STRING_IS_NULL", "ORACLE"])
def test_sql_mode_of_the_server_is_irrelevant(register: Register, mode: str) -> None:
    register.create("char(20)", [*CODES, *SPELLINGS[1:], "é"])
    register.cleanup.callback(
        register.run, "SET GLOBAL sql_mode = DEFAULT, SESSION sql_mode = DEFAULT"
    )
    register.run(f"SET GLOBAL sql_mode = '{mode}', SESSION sql_mode = '{mode}'")
    source = register.open()
    assert look_up(source, LOCAL, "é") == ["é"]
    check_advice(register, source, RESIDENT, "AK78")
    register.run("FLUSH TABLES")
    assert not register.is_scanned(source, RESIDENT, "AK77")
    assert len(look_up(source, RESIDENT, "AK77")) == len(SPELLINGS)
    assert look_up(source, LOCAL, "é") == ["é"]
