"""`drivers.sharing`: the sources of one database share a pool, but none of their settings."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy
from support import databases
from support.write_load import wait_for

from contracts.catalogue import Condition, Query, SourceField
from node.errors import ConfigInvalid
from node.gateway.sources.base import (
    LOOKUP_SUBJECTS_MAX,
    UNLIMITED,
    Source,
    SourceBusy,
    SourceDataError,
    SourceNotReached,
    SourceUnavailable,
)
from node.gateway.sources.config import load_sources
from node.gateway.sources.drivers.sharing import Databases

pytestmark = pytest.mark.slow

READ: dict[str, Any] = {
    "fields": [SourceField("id", "integer")],
    "query": Query(),
    "rows_max": 10,
    "bytes_max": 1000,
    "timeout_s": 30.0,
}


class Server:
    """A database with the tables `people` and `cars`, and its administrator's connection."""

    def __init__(self, url: sqlalchemy.URL, admin: sqlalchemy.Connection) -> None:
        self.url, self._admin, self.numbers = url, admin, count()
        self.is_postgresql = url.get_backend_name() == "postgresql"
        for table in ("people", "cars"):
            self.run(f"CREATE TABLE {table} AS SELECT 1 AS id")
        if self.is_postgresql:
            rules = Path(self.run("SHOW hba_file").scalar())
            rules.write_text("host all postgres all trust\nhost all all all scram-sha-256\n")
            self.run("SELECT pg_reload_conf()")

    def run(self, postgresql: str, mariadb: str = "") -> Any:
        text = postgresql if self.is_postgresql else mariadb or postgresql
        return self._admin.exec_driver_sql(text)


class Node(ExitStack):
    """Sources with a new login, whose password is at first `old`."""

    def __init__(self, server: Server, folder: Path) -> None:
        super().__init__()
        self.server, self.folder, self.databases = server, folder, Databases()
        self.user = f"clerk{next(server.numbers)}"
        self.url = str(server.url.set(username=self.user))
        server.run(
            f"CREATE USER {self.user} PASSWORD 'old' IN ROLE pg_read_all_data",
            f"GRANT SELECT ON * TO {self.user} IDENTIFIED BY 'old'",
        )
        self.write_password("old")

    def write_password(self, password: str, file: str = "password") -> None:
        (self.folder / "new").write_text(password)
        (self.folder / "new").chmod(0o600)
        (self.folder / "new").replace(self.folder / file)

    def change_password(self, password: str) -> None:
        alter = f"ALTER USER {self.user}"
        self.server.run(f"{alter} PASSWORD '{password}'", f"{alter} IDENTIFIED BY '{password}'")

    def describe(self, table: str = "people", **settings: Any) -> dict[str, Any]:
        source = {"kind": "sql", "dataset": table, "url": self.url, "table": table}
        source |= {"password_file": "password", **settings}
        return {key: value for key, value in source.items() if value is not None}

    def open(self, table: str = "people", **settings: Any) -> Source:
        tables = {table: self.describe(table, **settings)}
        [(_, source)] = load_sources(tables, self.folder, databases=self.databases)
        return self.enter_context(closing(source))

    def list_sessions(self, *, is_active: bool = False) -> set[int]:
        postgresql = f"SELECT pid FROM pg_stat_activity WHERE usename = '{self.user}'"
        mariadb = f"SELECT id FROM information_schema.processlist WHERE user = '{self.user}'"
        if is_active:
            postgresql += " AND wait_event_type = 'Lock'"
            mariadb += " AND state LIKE 'Waiting for table%%'"
        return set(self.server.run(postgresql, mariadb).scalars())

    def wait_for_sessions(self, condition: Callable[[set[int]], bool]) -> None:
        wait_for(lambda: condition(self.list_sessions()), "the database's sessions to change")

    def lock_cars(self, stack: ExitStack) -> None:
        engine = sqlalchemy.create_engine(self.server.url, poolclass=sqlalchemy.NullPool)
        lock = "LOCK TABLE cars" if self.server.is_postgresql else "LOCK TABLES cars WRITE"
        stack.enter_context(engine.connect()).exec_driver_sql(lock)

    def hold_connections(self, source: Source, **read: Any) -> int:
        """Start reads until no more are admitted, and return their number."""
        held, read = 0, READ | read | {"timeout_s": 1.0}
        source.describe()
        with suppress(SourceBusy):
            while True:
                next(self.enter_context(closing(source.stream(**read))))
                held += 1
        return held


@pytest.fixture(scope="module", params=["postgres", "mariadb"])
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    with getattr(databases, request.param)() as text:
        driver = "postgresql+psycopg" if request.param == "postgres" else "mysql+pymysql"
        url = sqlalchemy.make_url(text).set(drivername=driver)
        options = {"poolclass": sqlalchemy.NullPool, "isolation_level": "AUTOCOMMIT"}
        with sqlalchemy.create_engine(url, **options).connect() as admin:
            yield Server(url, admin)


@pytest.fixture
def node(server: Server, tmp_path: Path) -> Iterator[Node]:
    with Node(server, tmp_path) as node:
        yield node


postgresql_only = pytest.mark.parametrize("server", ["postgres"], indirect=True)


def is_served(source: Source) -> bool:
    return source.read(**READ).rows == ((1,),)


def test_sources_with_a_password_file_each_share_a_connection(node: Node) -> None:
    for number in range(10):
        node.write_password("old", f"{number}.password")
        assert is_served(node.open(password_file=f"{number}.password"))
    assert len(node.list_sessions()) == 1


def test_checks_of_many_sources_take_one_login(node: Node) -> None:
    sources, sessions = [node.open() for _ in range(10)], set()
    for rounds in (1, 2):
        for source in sources:
            source.check_access()
            node.wait_for_sessions(lambda open_now: len(open_now) == 1)
            sessions |= node.list_sessions()
        assert len(sessions) == rounds


def test_source_never_borrows_a_connection_that_it_could_not_open(node: Node) -> None:
    first = node.open()
    assert is_served(first)
    node.write_password("wrong", "other")
    tls = "sslmode=require" if node.server.is_postgresql else "ssl_ca=/missing.pem"
    others = [{"password_file": "other"}, {"password_file": None}, {"url": f"{node.url}?{tls}"}]
    for settings in others:
        with pytest.raises(SourceNotReached):
            node.open(**settings).read(**READ)
    assert is_served(first) and not first.is_refusing_connections()


def test_password_is_rotated_once_and_without_a_failure(node: Node) -> None:
    sources = [node.open(), node.open("cars")]
    assert is_served(sources[0])
    before = node.list_sessions()
    node.write_password("new")
    assert all(map(is_served, sources))
    node.change_password("new")
    for source in sources:
        source.check_access()
    assert is_served(node.open())
    node.wait_for_sessions(lambda sessions: len(sessions) == 1 and sessions != before)


def test_separate_password_files_are_rotated_one_by_one(node: Node) -> None:
    node.write_password("old", "other")
    first, second = node.open(), node.open(password_file="other")
    node.write_password("wrong", "other")
    with pytest.raises(SourceNotReached):
        second.check_access()
    first.check_access()
    node.change_password("new")
    for file, source in (("other", second), ("password", first)):
        node.write_password("new", file)
        source.check_access()
    node.wait_for_sessions(lambda sessions: len(sessions) == 1)


@pytest.mark.parametrize("is_database_first", [False, True])
def test_separate_password_files_are_rotated_without_a_failure(
    node: Node, is_database_first: bool
) -> None:
    files, sources = ["a", "b", "c"], []
    for file in files:
        node.write_password("old", file)
        sources.append(node.open(password_file=file))
    assert all(map(is_served, sources))
    if is_database_first:
        node.change_password("new")
    for file, source in zip(files, sources, strict=True):
        node.write_password("new", file)
        with suppress(SourceNotReached):  # the health check may come at any time
            source.check_access()
        assert all(map(is_served, sources))
    node.change_password("new")
    node.databases.reconnect()
    assert all(map(is_served, sources))
    node.wait_for_sessions(lambda sessions: len(sessions) == 1)


def test_pool_is_closed_with_its_last_source(node: Node) -> None:
    first, second = node.open(), node.open("cars")
    with pytest.raises(ConfigInvalid):  # a reload that fails halfway
        load_sources({"a": node.describe(), "b": {}}, node.folder, databases=node.databases)
    with closing(first.stream(**READ)) as rows:
        next(rows)
        sessions = node.list_sessions()
        for _ in range(2):
            first.close()
        assert not list(rows)
    assert is_served(second) and node.list_sessions() == sessions
    second.close()
    node.wait_for_sessions(lambda sessions: not sessions)


def test_reconnecting_replaces_idle_and_busy_connections(node: Node) -> None:
    source = node.open()
    with closing(source.stream(**READ)) as rows:
        next(rows)
        assert is_served(source)
        before = node.list_sessions()
        node.databases.reconnect()
        assert not list(rows)
    assert is_served(source)
    node.wait_for_sessions(before.isdisjoint)


@postgresql_only
@pytest.mark.parametrize(
    ("settings", "held"),
    [({}, 16), ({"concurrency_max": 24}, 24), ({"concurrency_max": 24, "connections_max": 5}, 3)],
)
def test_limit_follows_the_settings_of_any_source(
    node: Node, settings: dict[str, int], held: int
) -> None:
    first, second = node.open(), node.open("cars", **settings)
    assert node.hold_connections(first) == held
    assert is_served(second)
    second.check_access()
    node.wait_for_sessions(lambda sessions: len(sessions) == held + 1)


PERSON, CITY = SourceField("id", "text", "local"), SourceField("city", "text")


@postgresql_only
@pytest.mark.parametrize(
    "condition",
    [
        Condition(CITY, "=", "Hill"),
        Condition(PERSON, "in", tuple(map(str, range(LOOKUP_SUBJECTS_MAX + 1)))),
    ],
)
def test_searches_do_not_starve_the_lookups_of_their_table(
    node: Node, condition: Condition
) -> None:
    node.server.run("CREATE OR REPLACE VIEW homes AS SELECT id::text, 'Hill' AS city FROM people")
    source, published = node.open("homes", connections_max=5), (PERSON, CITY)
    assert node.hold_connections(
        source, fields=[CITY], query=Query((condition,), published=published)
    )
    lookup = Query((Condition(PERSON, "=", "1"),), published=published)
    result = source.read(**READ | {"fields": [CITY], "query": lookup, "timeout_s": 4.0})
    assert result.rows == (("Hill",),)


def test_locked_tables_starve_no_other(node: Node) -> None:
    locked, healthy = [node.open("cars") for _ in range(3)], node.open()
    assert all(map(is_served, locked))
    with ThreadPoolExecutor(48) as threads, ExitStack() as lock:
        node.lock_cars(lock)
        reads = [threads.submit(is_served, source) for source in 16 * locked]
        wait_for(lambda: len(node.list_sessions(is_active=True)) >= 10, "the reads to hang")
        healthy.check_access()
        assert all(is_served(healthy) for _ in range(20))
        assert len(node.list_sessions(is_active=True)) <= 18
        assert not any(read.done() for read in reads)
    assert all(read.result() for read in reads)


def test_exports_wait_for_each_other_and_can_be_cancelled(node: Node) -> None:
    sources, cancelled = [node.open("cars") for _ in range(12)], threading.Event()
    query = Query(select_all=True, sorted_rows_max=UNLIMITED)

    def export(source: Source) -> None:
        with source.cancel_on(cancelled):
            list(source.stream_snapshot(fields=READ["fields"], query=query, timeout_s=120))

    with ThreadPoolExecutor(12) as threads, ExitStack() as lock:
        assert all(map(is_served, sources))
        node.lock_cars(lock)
        exports = [threads.submit(export, source) for source in sources]
        wait_for(lambda: len(node.list_sessions(is_active=True)) == 10, "the exports to start")
        assert is_served(healthy := node.open())
        cancelled.set()
        errors = [each.exception(timeout=30) for each in exports]
    assert all(isinstance(each, SourceUnavailable) for each in errors)
    assert is_served(healthy)


@postgresql_only
def test_row_security_is_allowed_for_one_source_only(node: Node) -> None:
    node.server.run(
        "CREATE TABLE debts AS SELECT generate_series(1, 2) AS id; "
        "CREATE POLICY first ON debts USING (id = 1); ALTER TABLE debts ENABLE ROW LEVEL SECURITY"
    )
    allowed, strict = node.open("debts", allow_row_security=True), node.open("debts")
    for _ in range(2):
        assert is_served(allowed)
        with pytest.raises(SourceDataError, match="row-level security"):
            strict.read(**READ)


def test_warning_names_the_source_that_got_it(node: Node) -> None:
    if node.server.is_postgresql:
        node.server.run(
            "CREATE FUNCTION warn() RETURNS int LANGUAGE plpgsql "
            "AS $$ BEGIN RAISE WARNING 'x'; RETURN 1; END $$"
        )
    view = "CREATE VIEW noisy AS SELECT"
    node.server.run(f"{view} warn() AS id", f"{view} CAST(concat(id, 'x') AS signed) id FROM cars")
    first = node.open()
    with pytest.raises(SourceDataError, match=r"^noisy: the database gave warning"):
        node.open("noisy").read(**READ)
    assert is_served(first)
