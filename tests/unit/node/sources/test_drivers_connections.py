"""`node.sources.drivers`: connections to a database whose network fails."""

import selectors
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pytest
import sqlalchemy
from support import databases

from contracts.catalogue import Query, SourceField
from node.sources.base import SourceUnavailable
from node.sources.drivers import base
from node.sources.sql import SqlSource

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
                if number >= self.first_forwarded:
                    key.data.sendall(data)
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
    monkeypatch.setattr(base, "IDLE_S_MAX", 600)
    monkeypatch.setattr("node.sources.sql.SCHEMA_TTL_S", 600)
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


def test_idle_connections_are_closed_without_a_further_request(
    url: sqlalchemy.URL, firewall: Firewall, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(base, "IDLE_S_MAX", 0.1)
    with connect(url, firewall) as source:
        for _ in range(2):
            assert source.read(**ONE_ROW).rows == ((1,),)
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
        with pytest.raises(SourceUnavailable, match="connections to the database time out"):
            source.read(**ONE_ROW)
        firewall.first_forwarded = 0
        for thread in threading.enumerate():
            if thread.name == "reconnect":
                thread.join(timeout=30)
        assert source.read(**ONE_ROW).rows == ((1,),)
