"""`drivers`: connections to a database that is unreachable or admits no more."""

import selectors
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import psycopg
import pytest
import sqlalchemy
from support import databases

from contracts.catalogue import Query, QueryRefused, SourceField
from node.admin.server.source_monitor import find_source_errors
from node.gateway.sources.base import SourceDataError, SourceNotReached, SourceUnavailable
from node.gateway.sources.sql import SqlSource

pytestmark = pytest.mark.slow

ONE_ROW = {
    "fields": [SourceField("id", "integer")],
    "query": Query(),
    "rows_max": 10,
    "bytes_max": 1000,
    "timeout_s": 30.0,
}


class Firewall:
    """Forwards connections to a port, or silently drops their data."""

    def __init__(self, port: int) -> None:
        self._target = "127.0.0.1", port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.accepted = self.open = 0
        self.first_forwarded = 0.0
        self.last_forwarded = float("inf")
        self.packets = 0
        self.changed = threading.Condition()
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                with self.changed:
                    self.accepted += 1
                    self.open += 1
                arguments = client, self.accepted
                threading.Thread(target=self._forward, args=arguments, daemon=True).start()

    def _forward(self, client: socket.socket, number: int) -> None:
        server = socket.create_connection(self._target)
        with client, server, selectors.DefaultSelector() as selector, suppress(OSError):
            selector.register(client, selectors.EVENT_READ, server)
            selector.register(server, selectors.EVENT_READ, client)
            while data := (key := selector.select()[0][0]).fileobj.recv(65536):
                if self.first_forwarded <= number <= self.last_forwarded:
                    key.data.sendall(data)
                with self.changed:
                    self.packets += 1
                    self.changed.notify_all()
        with self.changed:
            self.open -= 1
            self.changed.notify_all()


@pytest.fixture(scope="module", params=["postgres", "mariadb"])
def url(request: pytest.FixtureRequest) -> Iterator[sqlalchemy.URL]:
    with getattr(databases, request.param)() as text:
        driver = "postgresql+psycopg" if request.param == "postgres" else "mysql+pymysql"
        url = sqlalchemy.make_url(text).set(drivername=driver)
        with sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool).begin() as connection:
            connection.exec_driver_sql("CREATE TABLE people AS SELECT 1 AS id")
        yield url


@pytest.fixture
def firewall(url: sqlalchemy.URL) -> Iterator[Firewall]:
    with closing(Firewall(url.port)) as firewall:
        yield firewall


def connect(url: sqlalchemy.URL, firewall: Firewall) -> closing[SqlSource]:
    text = url.set(port=firewall.port).render_as_string(hide_password=False)
    return closing(SqlSource("people", url=text, table="people"))


def test_connections_open_on_demand_and_are_reused(
    url: sqlalchemy.URL, firewall: Firewall, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.gateway.sources.drivers.pool.IDLE_S_MAX", 600)
    monkeypatch.setattr("node.gateway.sources.sql.SCHEMA_TTL_S", 600)
    with connect(url, firewall) as source:
        accepted, streams = [], []
        for _ in range(2):
            with ExitStack() as stack:
                for _ in range(source.concurrency_max):
                    streams.append(stack.enter_context(closing(source.stream(**ONE_ROW))))
                    assert next(streams[-1]) == (1,)
                assert firewall.open >= source.concurrency_max == 16
                assert not [row for stream in streams for row in stream]
            accepted.append(firewall.accepted)
        assert accepted[0] == accepted[1]


def test_idle_connections_are_closed_except_one_that_is_kept_alive(
    url: sqlalchemy.URL, firewall: Firewall, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.gateway.sources.drivers.pool.IDLE_S_MAX", 0.1)
    with connect(url, firewall) as source:
        with closing(source.stream(**ONE_ROW)) as rows:
            assert source.read(**ONE_ROW).rows == (next(rows),)
            source.read(**ONE_ROW)
        with firewall.changed:
            assert firewall.changed.wait_for(lambda: firewall.open == 1, timeout=30)
            packets, accepted = firewall.packets, firewall.accepted
            assert firewall.changed.wait_for(lambda: firewall.packets > packets + 8, timeout=30)
            assert (firewall.open, firewall.accepted) == (1, accepted)
    with firewall.changed:
        assert firewall.changed.wait_for(lambda: not firewall.open, timeout=30)


def test_forgotten_connection_fails_no_lookup(url: sqlalchemy.URL, firewall: Firewall) -> None:
    with connect(url, firewall) as source:
        source.read(**ONE_ROW)
        firewall.first_forwarded = firewall.accepted + 1
        assert source.read(**ONE_ROW).rows == ((1,),)


def test_silent_database_is_unreachable_after_one_attempt_for_all_who_wait(
    url: sqlalchemy.URL, firewall: Firewall
) -> None:
    firewall.first_forwarded = float("inf")
    with connect(url, firewall) as source, ThreadPoolExecutor(8) as threads:
        for read in [threads.submit(source.read, **ONE_ROW) for _ in range(8)]:
            error = read.exception()
            assert isinstance(error, SourceUnavailable)
            assert error.cause == "unreachable"
        assert firewall.accepted <= 2  # the second is the attempt to reconnect


def test_queries_do_not_wait_for_silent_database_until_it_is_back(
    url: sqlalchemy.URL, firewall: Firewall
) -> None:
    firewall.first_forwarded = float("inf")
    with connect(url, firewall) as source:
        with pytest.raises(SourceUnavailable):
            source.read(**ONE_ROW)
        started_s = time.monotonic()
        with pytest.raises(SourceNotReached):
            source.read(**ONE_ROW)
        assert time.monotonic() - started_s < 1
        firewall.first_forwarded = 0
        wait_until(lambda: not source.is_refusing_connections())
        assert source.read(**ONE_ROW).rows == ((1,),)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)


class Login:
    """A source with its own login, and the administrator's connection."""

    def __init__(self, url: sqlalchemy.URL, admin: sqlalchemy.Connection) -> None:
        self._is_postgresql = url.get_backend_name() == "postgresql"
        self._admin = admin
        self.source = SqlSource("people", url=str(url.set(username="clerk")), table="people")

    def run(self, postgresql: str, mariadb: str = "") -> None:
        self._admin.exec_driver_sql(postgresql if self._is_postgresql else mariadb or postgresql)

    def diagnose(self) -> str:
        [error] = find_source_errors("people", self.source, ())
        return error.remedy


@pytest.fixture
def login(url: sqlalchemy.URL, firewall: Firewall) -> Iterator[Login]:
    options = {"poolclass": sqlalchemy.NullPool, "isolation_level": "AUTOCOMMIT"}
    with sqlalchemy.create_engine(url, **options).connect() as admin:
        login = Login(url.set(host="localhost", port=firewall.port), admin)
        login.run("CREATE USER clerk")
        login.run("GRANT SELECT ON people TO clerk")
        yield login
        login.source.close()
        login.run("ROLLBACK", "UNLOCK TABLES")
        login.run("DROP OWNED BY clerk; DROP USER clerk", "DROP USER clerk")


NO_CONNECTIONS = (
    "ALTER ROLE clerk CONNECTION LIMIT 0",
    "ALTER USER clerk WITH MAX_USER_CONNECTIONS -1",
)


def assert_burst_succeeds(source: SqlSource) -> None:
    with ThreadPoolExecutor(8) as threads:
        for read in [threads.submit(source.read, **ONE_ROW) for _ in range(16)]:
            assert read.result().rows == ((1,),)


@pytest.mark.parametrize(
    ("fault", "advice"),
    [
        (NO_CONNECTIONS, "too many connections"),
        (("ALTER ROLE clerk NOLOGIN", "ALTER USER clerk ACCOUNT LOCK"), "may not log in"),
    ],
)
def test_open_connection_serves_while_logins_are_refused(
    login: Login, monkeypatch: pytest.MonkeyPatch, fault: tuple[str, str], advice: str
) -> None:
    login.source.read(**ONE_ROW)
    login.run(*fault)
    assert_burst_succeeds(login.source)
    assert advice in login.diagnose()
    assert login.source.is_refusing_connections()
    with pytest.raises(QueryRefused):  # must not cost the connection
        login.source.read(**{**ONE_ROW, "rows_max": 0})
    monkeypatch.setattr("node.gateway.sources.sql.SCHEMA_TTL_S", 0)
    assert login.source.read(**ONE_ROW).rows == ((1,),)


def test_wait_for_a_busy_connection_is_bounded(login: Login) -> None:
    with closing(login.source.stream(**ONE_ROW)) as rows:
        next(rows)
        login.run(*NO_CONNECTIONS)
        with pytest.raises(SourceNotReached, match="connections"):
            login.source.read(**{**ONE_ROW, "timeout_s": 0.1})


def test_open_connection_serves_while_new_ones_are_dropped(
    login: Login, firewall: Firewall
) -> None:
    login.source.read(**ONE_ROW)
    firewall.last_forwarded = firewall.accepted
    assert_burst_succeeds(login.source)


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        ((socket.EAI_AGAIN, "Temporary failure in name resolution"), "name server"),
        ((socket.EAI_NONAME, "Name or service not known"), "host name is unknown"),
    ],
)
def test_open_connection_serves_while_dns_is_silent(
    login: Login, monkeypatch: pytest.MonkeyPatch, error: tuple[int, str], advice: str
) -> None:
    has_given_up = threading.Event()

    def resolve(*_: object, **__: object) -> None:
        has_given_up.wait(5)
        raise socket.gaierror(*error)

    login.source.read(**ONE_ROW)
    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    assert_burst_succeeds(login.source)
    has_given_up.set()
    assert advice in login.diagnose()


def test_locked_table_is_named_and_costs_no_connection(login: Login) -> None:
    login.source.read(**ONE_ROW)
    login.run(*NO_CONNECTIONS)
    login.run("BEGIN; LOCK TABLE people", "LOCK TABLES people WRITE")
    with pytest.raises(SourceUnavailable) as failure:
        login.source.read(**{**ONE_ROW, "timeout_s": 1.3})
    assert failure.value.cause == "timeout"
    assert "locked" in failure.value.public_detail
    login.run("ROLLBACK", "UNLOCK TABLES")
    assert login.source.read(**ONE_ROW).rows == ((1,),)


def test_revoked_privilege_is_a_failure_of_the_source(login: Login) -> None:
    login.source.read(**ONE_ROW)
    login.run("REVOKE SELECT ON people FROM clerk")
    with pytest.raises((SourceUnavailable, SourceDataError)):
        login.source.read(**ONE_ROW)
    assert "SELECT" in login.diagnose()


def test_missing_ca_file_is_a_failure_to_connect(url: sqlalchemy.URL) -> None:
    query = "ssl_ca" if url.get_backend_name() == "mysql" else "sslmode=verify-ca&sslrootcert"
    source = SqlSource("people", url=f"{url}?{query}=/missing.pem", table="people")
    with closing(source), pytest.raises(SourceNotReached):
        source.read(**ONE_ROW)


@pytest.mark.extended
@pytest.mark.parametrize("target", ["any", "read-write"])
def test_standby_takes_over_from_a_silent_primary(target: str) -> None:
    with ExitStack() as stack:
        primary = stack.enter_context(databases.postgres())
        with psycopg.connect(primary) as admin:
            admin.execute("CREATE TABLE people AS SELECT 1 AS id")
        standby = stack.enter_context(databases.postgres(standby_of=primary))
        firewall = stack.enter_context(closing(Firewall(sqlalchemy.make_url(primary).port)))
        url = standby.replace("@", f"@127.0.0.1:{firewall.port},")
        source = SqlSource("people", url=f"{url}?target_session_attrs={target}", table="people")
        stack.callback(source.close)
        assert_burst_succeeds(source)
        source.check_access()
        firewall.first_forwarded = float("inf")
        if target == "read-write":
            [error] = find_source_errors("people", source, ())
            assert "target_session_attrs" in error.remedy
            with psycopg.connect(standby) as admin:
                admin.execute("SELECT pg_promote()")
            wait_until(lambda: not source.is_refusing_connections())
        started_s = time.monotonic()
        assert_burst_succeeds(source)
        assert time.monotonic() - started_s < 15
        accepted = firewall.accepted
        for _ in range(3):
            source.check_access()
            assert_burst_succeeds(source)
        assert firewall.accepted == accepted
