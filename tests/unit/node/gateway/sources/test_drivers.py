"""`drivers`: results are complete or refused, and an export is one snapshot."""

import csv
import io
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import duckdb
import psycopg
import pytest
import sqlalchemy
from support import databases
from support.incremental_exports import export_warning

from benchmarks.delayed_link import DelayedLink
from contracts.catalogue import Condition, Query, SourceField
from node.admin.server.source_monitor import find_source_errors
from node.errors import ConfigInvalid
from node.gateway.sources.base import (
    Source,
    SourceDataError,
    SourceUnavailable,
    convert_and_filter,
)
from node.gateway.sources.config import load_sources
from node.gateway.sources.drivers.base import Select
from node.gateway.sources.drivers.postgresql import PostgresqlDriver
from node.gateway.sources.export import ExportCancelled, FileFormat, write_export

pytestmark = pytest.mark.slow

ID, NAME = SourceField("id", "integer"), SourceField("name", "text")
MYSQL = pytest.param("mysql", marks=pytest.mark.interop)
DAY, MOMENT = SourceField("day", "date"), SourceField("moment", "timestamp")
ROWS = 40_000
"""Enough rows of 500 bytes to fill all buffers between the server and the written file."""

ENDLESS_JOIN = "SELECT sum(a.seq + b.seq + c.seq) AS id FROM {0} a, {0} b, {0} c".format(
    f"seq_1_to_{ROWS}"
)


class Database:
    """A database, with an administrator's connection in autocommit mode."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.kind = url.partition(":")[0]
        drivers = {"postgresql": "postgresql+psycopg", "sqlite": "sqlite"}
        driver_url = url.replace(self.kind, drivers.get(self.kind, "mysql+pymysql"), 1)
        self.engine = sqlalchemy.create_engine(driver_url, isolation_level="AUTOCOMMIT")

    def run(self, *statements: str) -> list[Any]:
        """Run statements on one connection, and return the rows of the last."""
        with self.engine.connect() as connection:
            for statement in statements:
                result = connection.exec_driver_sql(statement.replace("%", "%%"))
            return [tuple(row) for row in result] if result.returns_rows else []

    @contextmanager
    def source(self, table: str, *, user: str = "postgres", **settings: Any) -> Iterator[Source]:
        url = self.url.replace("postgres@", f"{user}@")
        declared = {"kind": "sql", "dataset": "d", "url": url, "table": table, **settings}
        [(_, source)] = load_sources({table: declared}, Path())
        with closing(source):
            yield source

    def create_register(self, table: str) -> None:
        numbers = {
            "postgresql": f"generate_series(1, {ROWS}) AS seq",
            "mariadb": f"seq_1_to_{ROWS}",
            "mysql": f"seq_1_to_{ROWS}",
            "sqlite": "(WITH RECURSIVE n (seq) AS (SELECT 1 UNION ALL SELECT seq + 1 FROM n"
            f" WHERE seq < {ROWS}) SELECT seq FROM n)",
        }[self.kind]
        self.run(
            f"CREATE TABLE {table} (id int PRIMARY KEY, name text)",
            f"INSERT INTO {table} SELECT seq, '{'x' * 500}' FROM {numbers}",
        )

    def wait_for(self, query: str) -> list[Any]:
        deadline_s = time.monotonic() + 60
        while not (rows := self.run(query)):
            assert time.monotonic() < deadline_s
            time.sleep(0.01)
        return rows


@contextmanager
def connect(url: str) -> Iterator[Database]:
    database = Database(url)
    try:
        yield database
    finally:
        database.engine.dispose()


@pytest.fixture(scope="module")
def postgresql() -> Iterator[Database]:
    with databases.postgres() as url, connect(url) as database:
        yield database


@pytest.fixture(scope="module")
def mariadb() -> Iterator[Database]:
    with databases.mariadb() as url, connect(url) as database:
        yield database


@pytest.fixture(scope="module")
def mysql() -> Iterator[Database]:
    with databases.mysql() as url, connect(url) as database:
        for count in (9, 500, ROWS):  # MariaDB has such tables built in
            database.run(
                f"SET cte_max_recursion_depth = {count}",
                f"CREATE TABLE seq_1_to_{count} AS WITH RECURSIVE n (seq) AS"
                f" (SELECT 1 UNION ALL SELECT seq + 1 FROM n WHERE seq < {count}) TABLE n",
            )
        yield database


@pytest.fixture(params=["mariadb", MYSQL])
def mariadb_or_mysql(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


@pytest.fixture
def sqlite(tmp_path: Path) -> Iterator[Database]:
    with connect(f"sqlite:///{tmp_path / 'r.db'}") as database:
        database.run("PRAGMA journal_mode = WAL")
        yield database


@pytest.fixture(params=["postgresql", "mariadb", MYSQL])
def server(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


@pytest.fixture(params=["postgresql", "mariadb", MYSQL, "sqlite"])
def database(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


@contextmanager
def server_defaults(mariadb: Database, **values: object) -> Iterator[None]:
    mariadb.run(*(f"SET GLOBAL {name} = {value!r}" for name, value in values.items()))
    try:
        yield
    finally:
        mariadb.run(*(f"SET GLOBAL {name} = DEFAULT" for name in values))


def read(
    source: Source, fields: Sequence[SourceField], *conditions: Condition, limit: int | None = None
) -> list[Any]:
    query = Query(conditions, limit=limit)
    return list(
        source.read(fields=fields, query=query, rows_max=999, bytes_max=10**6, timeout_s=30).rows
    )


def export_bytes(
    source: Source,
    fields: Sequence[SourceField],
    *conditions: Condition,
    file_format: FileFormat = "csv",
    cancelled: threading.Event | None = None,
) -> tuple[int, bytes]:
    pieces: list[bytes] = []
    count = write_export(
        source,
        fields=fields,
        query=Query(tuple(conditions)),
        file_format=file_format,
        write=pieces.append,
        cancelled=cancelled or threading.Event(),
        timeout_s=200,
    )
    return count, b"".join(pieces)


def export(source: Source, fields: Sequence[SourceField], *conditions: Condition) -> list[Any]:
    count, content = export_bytes(source, fields, *conditions)
    _, *rows = csv.reader(io.StringIO(content.decode(), newline=""))
    assert len(rows) == count
    return [tuple(row or [""]) for row in rows]


def as_csv(rows: Sequence[Any]) -> list[Any]:
    def spell(value: object) -> str:
        return (
            str(value).lower() if isinstance(value, bool) else "" if value is None else str(value)
        )

    return [tuple(map(spell, row)) for row in rows]


def interfere(source: Source, monkeypatch: pytest.MonkeyPatch, action: Callable[[], Any]) -> None:
    """Run `action` once, after the source's next read has delivered its first data."""
    pending = [action]

    def wrap(read: Any) -> Any:
        def wrapped(*arguments: Any, **options: Any) -> Iterator[Any]:
            with closing(read(*arguments, **options)) as items:
                for item in items:
                    yield item
                    if item and pending:
                        pending.pop()()

        return wrapped

    for method in ("stream", "_copy"):
        monkeypatch.setattr(source, method, wrap(getattr(source, method)))


def test_row_security_is_refused_unless_allowed(postgresql: Database) -> None:
    postgresql.run(
        "CREATE ROLE gateway LOGIN; CREATE ROLE owner; CREATE TABLE debts (id int);"
        "INSERT INTO debts VALUES (1), (2); CREATE VIEW debtors AS SELECT id FROM debts;"
        "ALTER VIEW debtors OWNER TO owner; GRANT SELECT ON debts, debtors TO gateway, owner"
    )
    with ExitStack() as stack:
        tables = ("debts", "debtors")
        sources = [stack.enter_context(postgresql.source(t, user="gateway")) for t in tables]
        assert [read(source, [ID], Condition(ID, "=", 1)) for source in sources] == [[(1,)]] * 2
        postgresql.run("ALTER TABLE debts ENABLE ROW LEVEL SECURITY")
        for source in sources:
            for attempt in (read, export):
                with pytest.raises(SourceDataError, match="allow_row_security"):
                    attempt(source, [ID], Condition(ID, "=", 1))
            [problem] = find_source_errors("debts", source, (ID,))
            assert "row-level security" in str(problem)
    postgresql.run("CREATE POLICY second ON debts USING (id = 2)")
    with postgresql.source("debts", user="gateway", allow_row_security=True) as source:
        assert (read(source, [ID]), export(source, [ID])) == ([(2,)], [("2",)])


def test_allow_row_security_is_rejected_for_other_databases(sqlite: Database) -> None:
    with (
        pytest.raises(ConfigInvalid, match="only to PostgreSQL"),
        sqlite.source("t", allow_row_security=True),
    ):
        pass


def test_postgresql_role_settings_change_no_value(postgresql: Database) -> None:
    settings = (
        *("datestyle = 'SQL, DMY'", "intervalstyle = iso_8601", "extra_float_digits = -9"),
        *("timezone = 'Asia/Shanghai'", "client_encoding = latin1", "search_path = archive"),
        "standard_conforming_strings = off",
    )
    postgresql.run(
        "CREATE TABLE fees (name text, day date, moment timestamptz, fee float8, term interval);"
        r"INSERT INTO fees VALUES ('李\', '2026-01-02', '2026-01-02 23:00Z', 0.123456789, '1 day');"
        "CREATE SCHEMA archive; CREATE TABLE archive.fees (LIKE fees);"
        "CREATE ROLE local LOGIN SUPERUSER",
        *(f"ALTER ROLE local SET {setting}" for setting in settings),
    )
    fields = [NAME, DAY, MOMENT, SourceField("fee", "decimal"), SourceField("term", "text")]
    expected = [("李\\", "2026-01-02", "2026-01-02T23:00:00+00:00", "0.123456789", "1 day")]
    with postgresql.source("fees", user="local") as source:
        for attempt in (read, export):
            assert attempt(source, fields, Condition(NAME, "=", "李\\")) == expected


def test_postgresql_warning_is_refused_without_its_text(postgresql: Database) -> None:
    postgresql.run(
        "CREATE FUNCTION partial() RETURNS int LANGUAGE plpgsql AS"
        " $$BEGIN RAISE WARNING 'skipped SYN-1'; RETURN 1; END$$;"
        "CREATE VIEW partial AS SELECT partial() AS id"
    )
    with postgresql.source("partial") as source:
        for attempt in (read, export):
            with pytest.raises(SourceDataError, match="warning 01000") as found:
                attempt(source, [ID])
            assert "SYN-1" not in str(found.value)


@pytest.mark.parametrize("attempt", [read, export])
def test_table_that_is_being_reloaded_does_not_appear_empty(
    postgresql: Database, attempt: Callable[..., list[Any]]
) -> None:
    table = f"nightly_{attempt.__name__}"
    postgresql.run(f"CREATE TABLE {table} (id int); CREATE VIEW {table}_view AS TABLE {table}")
    with (
        postgresql.source(f"{table}_view") as source,
        ThreadPoolExecutor(1) as threads,
        postgresql.engine.connect() as loader,
    ):
        loader.exec_driver_sql(f"BEGIN; TRUNCATE {table}; INSERT INTO {table} VALUES (1)")
        rows = threads.submit(attempt, source, [ID])
        postgresql.wait_for("SELECT 1 FROM pg_locks WHERE NOT granted")
        loader.exec_driver_sql("COMMIT")
        assert as_csv(rows.result()) == [("1",)]


@pytest.mark.parametrize("attempt", [read, export])
def test_read_waits_only_for_the_partitions_that_it_needs(
    postgresql: Database, attempt: Callable[..., list[Any]]
) -> None:
    postgresql.run(
        "DROP TABLE IF EXISTS payments CASCADE;"
        "CREATE TABLE payments (id int PRIMARY KEY, name text) PARTITION BY LIST (id);"
        "CREATE TABLE payments_1 PARTITION OF payments FOR VALUES IN (1);"
        "CREATE TABLE payments_2 PARTITION OF payments FOR VALUES IN (2);"
        # The planner removes this join from a statement that does not select `name`.
        "CREATE VIEW payers AS SELECT * FROM generate_series(1, 2) id LEFT JOIN payments USING (id)"
    )
    with (
        postgresql.source("payers") as source,
        ThreadPoolExecutor(1) as threads,
        psycopg.connect(postgresql.url) as administrator,
        psycopg.connect(postgresql.url) as loader,
    ):
        administrator.execute("LOCK payments_1")
        loader.execute("TRUNCATE payments_2; INSERT INTO payments_2 VALUES (2, 'Ada')")
        rows = threads.submit(attempt, source, [NAME], Condition(ID, "=", 2))
        awaited = postgresql.wait_for("SELECT relation::regclass FROM pg_locks WHERE NOT granted")
        assert awaited == [("payments_2",)]
        loader.commit()
        assert rows.result() == [("Ada",)]


@pytest.mark.interop
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"allow_sql_comments": "on", "disable_load_balance_on_write": "off"},
        {"statement_level_load_balance": "on", "memory_cache_enabled": "on"},
    ],
)
def test_pgpool_sends_no_read_to_a_standby(postgresql: Database, settings: dict[str, str]) -> None:
    postgresql.run(
        "DROP TABLE IF EXISTS balanced; DROP ROLE IF EXISTS clerk; CREATE ROLE clerk LOGIN;"
        "CREATE TABLE balanced (id int, name text); GRANT SELECT ON balanced TO clerk"
    )
    with (
        databases.postgres(standby_of=postgresql.url) as standby_url,
        connect(standby_url) as standby,
        databases.pgpool(postgresql.url, standby_url, **settings) as url,
        connect(url) as pooler,
        pooler.source("balanced", user="clerk") as source,
    ):
        standby.run("SELECT pg_wal_replay_pause()")
        standby.wait_for("SELECT 1 WHERE pg_get_wal_replay_pause_state() = 'paused'")
        postgresql.run(
            "ALTER TABLE balanced ALTER name TYPE char(8);"
            "INSERT INTO balanced SELECT generate_series(1, 99), 'Ada'"
        )
        assert pooler.run("SELECT count(*) FROM balanced") == [(0,)]
        for attempt in (read, export, read):
            assert attempt(source, [NAME], Condition(NAME, "=", "Ada")) == [("Ada",)] * 99
        postgresql.run("ALTER TABLE balanced ENABLE ROW LEVEL SECURITY")
        for attempt in (read, export):
            with pytest.raises(SourceDataError, match="allow_row_security"):
                attempt(source, [NAME])


@pytest.fixture(params=["direct", pytest.param("pgbouncer", marks=pytest.mark.interop)])
def postgresql_url(request: pytest.FixtureRequest, postgresql: Database) -> Iterator[str]:
    if request.param == "direct":
        yield postgresql.url
    else:
        with databases.pgbouncer(postgresql.url) as url:
            yield url


def test_lookup_takes_three_round_trips(postgresql: Database, postgresql_url: str) -> None:
    postgresql.run("CREATE TABLE IF NOT EXISTS remote AS SELECT 1 AS id, 'a1 ' AS name")
    identifier = SourceField("name", "text", "resident", ("A[0-9]",))
    counts = []
    with (
        closing(DelayedLink(postgresql_url, round_trip_s=0.02)) as link,
        postgresql.source("remote", url=link.url) as source,
    ):
        for _ in range(4):
            link.round_trips = 0
            assert read(source, [ID], Condition(identifier, "=", "A1")) == [(1,)]
            counts.append(link.round_trips)
    assert min(counts) == 3  # the first lookup also connects and reads the schema


def test_lookup_is_read_only_with_timeouts_and_bound_parameters(
    postgresql: Database, postgresql_url: str
) -> None:
    postgresql.run(
        "CREATE OR REPLACE VIEW own_state AS SELECT 4711 AS id, unnest(ARRAY["
        "current_setting('transaction_read_only'), current_setting('statement_timeout'),"
        " current_setting('lock_timeout'), (SELECT statement FROM pg_cursors WHERE name = 'rows')"
        "]) AS name"
    )
    with postgresql.source("own_state", url=postgresql_url) as source:
        *settings, (statement,) = read(source, [NAME], Condition(ID, "=", 4711))
    assert settings == [("on",), ("30s",), ("27s",)]
    assert "$1" in statement and "4711" not in statement


@pytest.mark.parametrize(
    ("value", "error", "message"),
    [
        ("(SELECT 1 FROM pg_sleep(999))", SourceUnavailable, "timed out"),
        ("('SYN-' || id)::int", SourceDataError, "data error"),
    ],
)
def test_failed_lookup_leaves_its_connection_usable(
    postgresql: Database, postgresql_url: str, value: str, error: type[Exception], message: str
) -> None:
    postgresql.run(
        f"CREATE OR REPLACE VIEW failing AS SELECT id, CASE id WHEN 2 THEN {value}"
        " ELSE pg_backend_pid() END::text AS name FROM generate_series(1, 2) AS id"
    )
    with postgresql.source("failing", url=postgresql_url) as source:
        backend = read(source, [NAME], Condition(ID, "=", 1))
        with pytest.raises(error, match=message):
            source.read(fields=[NAME], query=Query(), rows_max=9, bytes_max=99, timeout_s=0.3)
        assert read(source, [NAME], Condition(ID, "=", 1)) == backend


def test_terminated_backend_interrupts_a_lookup(postgresql: Database, postgresql_url: str) -> None:
    postgresql.run("CREATE OR REPLACE VIEW asleep AS SELECT 1 AS id FROM pg_sleep(999)")
    with postgresql.source("asleep", url=postgresql_url) as source, ThreadPoolExecutor(1) as pool:
        lookup = pool.submit(read, source, [ID])
        postgresql.wait_for(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        )
        with pytest.raises(SourceUnavailable) as found:
            lookup.result()
    assert found.value.cause == "interrupted", found.value
    assert "due to administrator command" in str(found.value)


def test_termination_is_reported_while_waiting_for_a_lock(
    postgresql: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    postgresql.run("CREATE TABLE awaited AS SELECT 1 AS id")
    has_sent, fetchall = threading.Event(), psycopg.Cursor.fetchall

    def report_and_fetch(cursor: psycopg.Cursor[Any]) -> list[Any]:
        has_sent.set()
        return fetchall(cursor)

    with (
        postgresql.source("awaited") as source,
        ThreadPoolExecutor(1) as pool,
        psycopg.connect(postgresql.url) as writer,
    ):
        source.describe()
        writer.execute("LOCK awaited")
        monkeypatch.setattr(psycopg.Cursor, "fetchall", report_and_fetch)
        lookup = pool.submit(read, source, [ID])
        assert has_sent.wait(30)  # while it is sending, psycopg reports only the closed connection
        postgresql.wait_for("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT granted")
        with pytest.raises(SourceUnavailable, match="due to administrator command"):
            lookup.result()


def test_error_is_reported_whenever_it_arrives_in_the_pipeline(
    postgresql: Database, caplog: pytest.LogCaptureFixture
) -> None:
    """An error aborts the statements after it, some of which may not have been sent yet."""
    driver = PostgresqlDriver(sqlalchemy.make_url(postgresql.url))

    def find_sqlstate(select: Select) -> str | None:
        with pytest.raises(psycopg.Error) as found, driver.execute(select) as rows:
            list(rows)
        return found.value.sqlstate

    selects = [
        Select("TABLE missing", (), 30),
        Select("SELECT amname::text::regclass FROM pg_am", (), 30),  # fails only when it is fetched
    ]
    with closing(driver), ThreadPoolExecutor(4) as threads:
        assert set(threads.map(find_sqlstate, 100 * selects)) == {"42P01"}
    assert not caplog.records


@pytest.mark.interop
def test_no_state_is_left_behind_pgbouncer(postgresql: Database) -> None:
    postgresql.run("CREATE TABLE pooled AS SELECT 1 AS id")
    state = (
        "SELECT name, setting FROM pg_settings UNION ALL SELECT name, statement FROM pg_cursors"
        " UNION ALL SELECT name, statement FROM pg_prepared_statements ORDER BY 1"
    )
    with databases.pgbouncer(postgresql.url) as url, connect(url) as pooler:
        before = pooler.run(state)
        with pooler.source("pooled") as source:
            for _ in range(12):  # psycopg would prepare a statement after five executions
                assert read(source, [ID], Condition(ID, "=", 1)) == [(1,)]
            assert export(source, [ID]) == [("1",)]
            assert pooler.run(state) == before


@pytest.mark.parametrize(
    ("database", "column", "field_type", "null"),
    [
        ("postgresql", "date", "date", None),
        ("postgresql", "date", "date", "1900-01-01"),
        ("postgresql", "timestamp", "timestamp", "-infinity"),
        ("postgresql", "timestamptz", "timestamp", "1970-01-01 00:00:00+00:00"),
        ("postgresql", "bigint", "integer", "-1"),
        ("postgresql", "text", "date", " "),
        ("mariadb", "timestamp NULL", "timestamp", None),
        ("mariadb", "timestamp(6) NULL", "timestamp", "0000-00-00 00:00:00"),
        ("mariadb", "date", "date", "0000-00-00"),
        ("mariadb", "datetime", "timestamp", "1900-01-01 00:00:00"),
        ("sqlite", "integer", "integer", " "),
        ("sqlite", "", "integer", None),
        ("sqlite", "text", "date", "n/a"),
    ],
    indirect=["database"],
)
def test_incremental_export_finds_nulls_without_reading_other_rows(
    database: Database,
    monkeypatch: pytest.MonkeyPatch,
    column: str,
    field_type: str,
    null: str | None,
) -> None:
    old = "5" if field_type == "integer" else "'2024-01-31'"
    database.run(
        "DROP TABLE IF EXISTS changes",
        f"CREATE TABLE changes (id int, changed {column})",
        f"INSERT INTO changes VALUES (1, {old})",
    )
    transferred = []

    def record(fields: Any, raw: Any, **options: Any) -> Any:
        rows = list(raw)
        transferred.extend(rows)
        return convert_and_filter(fields, rows, **options)

    monkeypatch.setattr("node.gateway.sources.sql.convert_and_filter", record)
    null_values = [null, "unknown", "-9"] if null and null.strip() else []
    with database.source("changes", null_values=null_values) as source:
        assert export_warning(source, field_type) == ""
        assert not transferred or column == "text"  # only the node can compare dates in strings
        database.run(f"INSERT INTO changes VALUES (2, {repr(null) if null else 'NULL'})")
        assert "are missing" in export_warning(source, field_type)
        assert export_warning(source, field_type, Condition(ID, "<", 2)) == ""


@pytest.mark.parametrize(
    ("kind", "mode"),
    [
        ("mariadb", "ORACLE,EMPTY_STRING_IS_NULL"),
        ("mariadb", "ANSI,NO_BACKSLASH_ESCAPES"),
        pytest.param("mysql", "ANSI,NO_BACKSLASH_ESCAPES", marks=pytest.mark.interop),
    ],
)
def test_mariadb_server_defaults_change_no_result(
    request: pytest.FixtureRequest, kind: str, mode: str
) -> None:
    mariadb = request.getfixturevalue(kind)
    mariadb.run(
        "DROP TABLE IF EXISTS codes",
        "CREATE TABLE codes (id int, name char(9) CHARSET gbk)",
        r"INSERT INTO codes VALUES (1, ''), (2, 'a\\'''), (3, '李 b'), (NULL, NULL)",
        "CREATE OR REPLACE VIEW joined AS SELECT group_concat(id ORDER BY id) AS name FROM codes",
    )
    rows = [(1, ""), (2, "a\\'"), (3, "李 b")]
    identifier = SourceField("name", "text", "local")
    with (
        server_defaults(
            mariadb,
            sql_select_limit=1,
            group_concat_max_len=4,
            sql_mode=f"{mode},PAD_CHAR_TO_FULL_LENGTH",
            init_connect="SET NAMES latin1",
        ),
        mariadb.source("codes") as source,
        mariadb.source("joined") as joined,
    ):
        assert read(source, [ID, NAME], Condition(ID, ">=", 0)) == rows
        assert export(source, [ID, NAME]) == as_csv([(None, None), *rows])
        for number, name in rows:
            assert read(source, [ID], Condition(NAME, "=", name)) == [(number,)]
        assert read(source, [ID], Condition(identifier, "=", "李 b")) == [(3,)]
        assert read(joined, [NAME]) == [("1,2,3",)]


def test_mariadb_session_is_left_unchanged(mariadb: Database) -> None:
    mariadb.run("CREATE TABLE pooled AS SELECT 1 AS id")
    state = (
        "SELECT @@in_transaction, @@tx_read_only, @@autocommit, @@sql_mode, @@max_statement_time,"
        " @@group_concat_max_len, @@sql_notes"
    )
    with mariadb.source("pooled") as source:
        assert read(source, [ID]) == [(1,)]
        with source._driver.connect() as connection:  # type: ignore[attr-defined]
            [after] = connection.exec_driver_sql(state)
    assert [tuple(after)] == mariadb.run(state)


def test_mariadb_warning_is_refused_even_if_reading_stops_early(mariadb_or_mysql: Database) -> None:
    mariadb_or_mysql.run(
        "CREATE TABLE texts AS SELECT concat(seq, 'SYN') AS name FROM seq_1_to_9",
        "CREATE VIEW truncated AS SELECT name, CAST(name AS signed) AS id FROM texts",
    )
    with mariadb_or_mysql.source("truncated") as source:
        for attempt in (
            lambda: read(source, [ID]),
            lambda: read(source, [ID], limit=1),
            lambda: read(source, [ID], Condition(NAME, "in", ("1SYN", "2SYN")), limit=1),
            lambda: export(source, [ID]),
        ):
            with pytest.raises(SourceDataError, match="warning 1292") as found:
                attempt()  # type: ignore[no-untyped-call]
            assert "SYN" not in str(found.value)
        assert len(read(source, [NAME], Condition(NAME, "in", ("1SYN", "2SYN")), limit=1)) == 1


def test_mariadb_join_limit_is_refused(mariadb_or_mysql: Database) -> None:
    mariadb_or_mysql.run("CREATE TABLE large AS SELECT seq AS id FROM seq_1_to_500")
    with (
        server_defaults(mariadb_or_mysql, max_join_size=100),
        mariadb_or_mysql.source("large") as source,
        pytest.raises(SourceDataError, match="MAX_JOIN_SIZE"),
    ):
        read(source, [ID])


def test_server_stops_a_statement_that_times_out(mariadb_or_mysql: Database) -> None:
    mariadb_or_mysql.run(f"CREATE VIEW too_slow AS {ENDLESS_JOIN}")
    with (
        mariadb_or_mysql.source("too_slow") as source,
        pytest.raises(SourceUnavailable, match="the query timed out"),
    ):
        source.read(fields=[ID], query=Query(), rows_max=9, bytes_max=99, timeout_s=0.1)


def test_view_cannot_write(mariadb_or_mysql: Database) -> None:
    mariadb_or_mysql.run(
        "CREATE TABLE visits (id int)",
        "CREATE FUNCTION visit() RETURNS int BEGIN INSERT INTO visits VALUES (1); RETURN 1; END",
        "CREATE VIEW writing AS SELECT visit() AS id",
    )
    with (
        mariadb_or_mysql.source("writing") as source,
        pytest.raises(SourceDataError, match="READ ONLY"),
    ):
        read(source, [ID])


@pytest.mark.parametrize("scheme", ["mariadb", "mysql"])
def test_reader_logs_in_with_either_scheme(
    mariadb_or_mysql: Database, scheme: str, tmp_path: Path
) -> None:
    """MySQL uses caching_sha2_password, whose first login differs from the later ones."""
    name, password, file = f"{scheme}_reader", "p@ss/wörd密", tmp_path / "password"
    mariadb_or_mysql.run(
        f"CREATE VIEW {name} AS SELECT convert('王' USING utf8mb3) AS name",
        f"CREATE USER {name} IDENTIFIED BY '{password}'",
        f"GRANT SELECT (name) ON {name} TO {name}",
    )
    url = f"{scheme}://{name}@{mariadb_or_mysql.url.partition('@')[2]}"
    file.touch(mode=0o600)
    file.write_text(password, encoding="utf-8")
    for attempt in (read, export):
        with mariadb_or_mysql.source(name, url=url, password_file=str(file)) as source:
            assert attempt(source, [NAME], Condition(NAME, "=", "王")) == [("王",)]
    file.write_text("wrong")
    with (
        mariadb_or_mysql.source(name, url=url, password_file=str(file)) as source,
        pytest.raises(SourceUnavailable, match="Access denied"),
    ):
        source.check_access()


@pytest.mark.parametrize("listed", [0, 1, 64])
def test_warning_is_refused_even_if_it_is_not_listed(
    mariadb_or_mysql: Database, listed: int
) -> None:
    mariadb_or_mysql.run(
        "CREATE OR REPLACE VIEW ratios AS SELECT 1 DIV (9 - seq) AS id FROM seq_1_to_9"
    )
    with (
        server_defaults(mariadb_or_mysql, max_error_count=listed),
        mariadb_or_mysql.source("ratios") as source,
        pytest.raises(SourceDataError, match="gave warning"),
    ):
        read(source, [ID])


def test_declared_placeholders_are_null_and_match_no_condition(server: Database) -> None:
    placeholders, zoned = ["-infinity", "-infinity"], "timestamptz"
    if server.kind != "postgresql":
        server.run("SET GLOBAL sql_mode = ''")  # MySQL's default forbids zero dates
        server.engine.dispose()
        placeholders, zoned = ["0000-00-00", "0000-00-00 00:00:00"], "timestamp NULL"
    server.run(
        f"CREATE TABLE permits (id int, day date, moment {zoned})",
        "INSERT INTO permits VALUES (-1, '{}', '{}'),".format(*placeholders)
        + " (2, '2020-01-02', '2020-01-02 12:00:00')",
    )
    with server.source("permits") as source:
        for attempt in (read, export):
            with pytest.raises(SourceDataError, match="day is published as date"):
                attempt(source, [DAY])
    with server.source("permits", null_values=[*placeholders, "-1"]) as source:
        rows = read(source, [ID, DAY, MOMENT])
        assert rows[0] == (None, None, None) and None not in rows[1]
        assert export(source, [ID, DAY, MOMENT]) == as_csv(rows)
        for condition in (
            Condition(ID, "<", 5),
            Condition(DAY, "<", "2021-01-01"),
            Condition(MOMENT, "<", "2021-01-01T00:00:00+00:00"),
        ):
            assert read(source, [ID], condition, limit=1) == [(2,)]
            assert export(source, [ID], condition) == [("2",)]


COLUMNS = {
    "text": ["", " a ", "a\u0308", 'a,"b"\r\nc', r"\.", "100%"],
    "char(5)": ["a", ""],
    "bigint": ["-9223372036854775808", "7"],
    "numeric": ["0.00000001", "1.234", "100"],
    "numeric(12,2)": ["1.50", "-3"],
    "real": ["0.1", "16777216"],
    "float8": ["1e20", "-1e-7", "5"],
    "boolean": ["true", "false"],
    "date": ["0001-01-01", "9999-12-31"],
    "timestamp": ["2024-01-31 08:15:00.5", "9999-12-31 23:59:59"],
    "timestamptz": ["2024-01-31 08:15:00.5+02", "9999-12-31 23:59:59Z"],
    "uuid": ["6f1e7a52-0000-4000-8000-000000000001"],
    "jsonb": ['{"a": "ä"}'],
    "int[]": ["{1,2}"],
}


@pytest.mark.parametrize("column_type", COLUMNS)
def test_copy_exports_the_values_of_lookups(
    postgresql: Database, column_type: str, tmp_path: Path
) -> None:
    values = ", ".join(f"('{value}')" for value in COLUMNS[column_type])
    postgresql.run(
        f'DROP TABLE IF EXISTS "Odd%"; CREATE TABLE "Odd%" (value {column_type});'
        f'INSERT INTO "Odd%" VALUES (NULL), {values}, (NULL)'
    )
    with postgresql.source("Odd%") as source:
        field = SourceField("value", source.describe()[0].type or "text")
        with source.open_snapshot(fields=[field], query=Query(), timeout_s=30) as snapshot:
            assert snapshot is not None
        rows = read(source, [field])
        assert Counter(export(source, [field])) == Counter(as_csv(rows))
        for operator in ("=",) if field.type == "text" else ("=", ">="):
            condition = Condition(field, operator, rows[-2][0])
            found = read(source, [field], condition)
            assert Counter(export(source, [field], condition)) == Counter(as_csv(found))
        file = tmp_path / "export.parquet"
        file.write_bytes(export_bytes(source, [field], file_format="parquet")[1])
    with duckdb.connect() as reader:
        counts = reader.execute(f"SELECT count(*), count(value) FROM '{file}'").fetchone()
    assert counts == (len(rows), len(rows) - 2)


def test_export_is_one_snapshot_while_rows_change(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    database.create_register("changing")
    with database.source("changing") as source:

        def change() -> None:
            database.run(
                f"DELETE FROM changing WHERE id IN (1, {ROWS})",
                f"INSERT INTO changing VALUES (0, 'new'), ({ROWS + 1}, 'new')",
            )
            assert read(source, [NAME], Condition(ID, "=", 0)) == [("new",)]

        interfere(source, monkeypatch, change)
        ids = sorted(int(number) for number, _ in export(source, [ID, NAME]))
    assert ids == list(range(1, ROWS + 1))
    assert database.run("SELECT min(id) FROM changing") == [(0,)]


def test_connection_that_dies_midway_fails_the_export(
    server: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.create_register("dying")

    def kill() -> None:
        if server.kind == "postgresql":
            server.run("SELECT pg_terminate_backend(pid) FROM pg_stat_progress_copy")
        else:
            [(thread,)] = server.run(
                "SELECT id FROM information_schema.processlist WHERE info LIKE '%FROM dying%'"
                " AND id != connection_id()"
            )
            server.run(f"KILL {thread}")

    with server.source("dying") as source:
        interfere(source, monkeypatch, kill)
        with pytest.raises(SourceUnavailable):
            export(source, [ID, NAME])
        assert read(source, [ID], Condition(ID, "=", 1)) == [(1,)]


def test_error_after_the_first_rows_fails_the_export(postgresql: Database) -> None:
    postgresql.run(
        "CREATE VIEW late AS SELECT 1 / (9999 - n) AS id FROM generate_series(1, 9999) n"
    )
    with postgresql.source("late") as source, pytest.raises(SourceDataError, match="data error"):
        export(source, [ID])


def test_cancellation_interrupts_a_statement_that_returns_nothing(database: Database) -> None:
    endless = {
        "postgresql": "SELECT 1 AS id FROM pg_sleep(999)",
        "mariadb": "SELECT sum(seq % 2) AS id FROM seq_1_to_999999999999",
        "mysql": ENDLESS_JOIN,
        "sqlite": "WITH RECURSIVE n (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n)"
        " SELECT max(id) AS id FROM n",
    }
    database.run(f"CREATE VIEW endless AS {endless[database.kind]}")
    cancelled = threading.Event()
    with database.source("endless") as source, ThreadPoolExecutor(1) as threads:
        result = threads.submit(export_bytes, source, [ID], cancelled=cancelled)
        while not any(thread.name == "sql-cancel" for thread in threading.enumerate()):
            assert not result.done(), result.result()
            time.sleep(0.01)
        cancelled.set()
        with pytest.raises(ExportCancelled):
            result.result(timeout=60)


def test_open_reads_do_not_starve_a_lookup(sqlite: Database) -> None:
    sqlite.run("CREATE TABLE t AS SELECT 1 AS id UNION ALL SELECT 2")
    with sqlite.source("t") as source, ExitStack() as stack:
        for _ in range(20):
            rows = source.stream(fields=[ID], query=Query(), rows_max=9, bytes_max=99, timeout_s=30)
            next(stack.enter_context(closing(rows)))
        assert read(source, [ID]) == [(1,), (2,)]
