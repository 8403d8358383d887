"""`listener`: connection slots and eviction."""

import asyncio
import socket
from collections.abc import Iterator

import pytest
from support import event_loop

from node.system.listener import ConnectionSlot, ConnectionTable, Listener, bind, client_network


@pytest.fixture
def pair() -> Iterator[socket.socket]:
    one, other = socket.socketpair()
    with one, other:
        yield one


def fill(table: ConnectionTable, pair: socket.socket, sources: str) -> list[ConnectionSlot]:
    taken = [table.acquire(pair, source, connections_max=len(sources)) for source in sources]
    return [place for place in taken if place is not None]


def test_new_connection_evicts_oldest_idle_connection_of_busiest_client(
    pair: socket.socket,
) -> None:
    table = ConnectionTable()
    honest, *greedy = fill(table, pair, "abbb")
    with greedy[0].serving():
        assert table.acquire(pair, "c", connections_max=4) is not None
    assert table._slots >= {honest, greedy[0], greedy[2]} and greedy[1] not in table._slots


def test_busy_connections_are_never_evicted(pair: socket.socket) -> None:
    table = ConnectionTable()
    one, other = fill(table, pair, "ab")
    with one.serving(), other.serving():
        assert table.acquire(pair, "c", connections_max=2) is None
    assert table.acquire(pair, "c", connections_max=2) is not None
    assert len(table) == 2


def test_previously_served_connection_is_evicted_last(pair: socket.socket) -> None:
    table = ConnectionTable()
    app, *unserved = fill(table, pair, "aaa")
    with app.serving():
        pass
    for _ in range(5):
        assert table.acquire(pair, "a", connections_max=3) is not None
    assert app in table._slots and not table._slots & set(unserved)
    while table.evict_idle():
        pass
    assert len(table) == 0


def test_lowered_limit_applies_immediately(pair: socket.socket) -> None:
    table = ConnectionTable()
    fill(table, pair, "abcdef")
    assert table.acquire(pair, "g", connections_max=2) is not None
    assert len(table) == 2


def test_released_slot_is_removed(pair: socket.socket) -> None:
    table = ConnectionTable()
    (place,) = fill(table, pair, "a")
    with place.serving():
        place.release()
    assert len(table) == 0 and not table.evict_idle()


def test_ipv6_clients_are_grouped_by_network() -> None:
    assert client_network("2001:db8::1") == client_network("2001:db8::ffff:2")
    assert client_network("2001:db8::1") != client_network("2001:db8:0:1::1")
    assert client_network("fe80::1%eth0") == client_network("fe80::2%eth0")
    assert client_network("::ffff:10.0.0.1") != client_network("::ffff:10.0.0.2")
    assert client_network("not:an:address") == "not:an:address"


def test_connection_with_paused_reading_is_evicted_immediately() -> None:
    async def scenario() -> None:
        begun, ended = asyncio.Event(), asyncio.Event()

        class PausedProtocol(asyncio.Protocol):
            def __init__(self, place: ConnectionSlot) -> None:
                self.place = place

            def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
                self.place.transport = transport
                begun.set()

            def connection_lost(self, _: Exception | None) -> None:
                ended.set()

        listener = bind("apps", "127.0.0.1", 0, setting="http.listen")
        acceptor = Listener(
            listener,
            PausedProtocol,
            connections_max=lambda: 8,
            tls=lambda: None,
            handshake_s=1.0,
            close_s=1.0,
        )
        acceptor.start()
        with socket.create_connection(listener.getsockname()):
            await begun.wait()
            (place,) = acceptor.connections._slots
            assert place.transport is not None
            place.transport.pause_reading()
            assert acceptor.connections.evict_idle()
            await asyncio.wait_for(ended.wait(), 10)
        acceptor.close()

    event_loop.run(scenario())


def test_connection_accepted_during_shutdown_is_closed() -> None:
    async def close_at_once() -> None:
        ended = asyncio.Event()

        class Served(asyncio.Protocol):
            def connection_lost(self, _: Exception | None) -> None:
                ended.set()

        listener = bind("apps", "127.0.0.1", 0, setting="http.listen")
        acceptor = Listener(
            listener,
            lambda _: Served(),
            connections_max=lambda: 8,
            tls=lambda: None,
            handshake_s=1.0,
            close_s=1.0,
        )
        acceptor.start()
        with socket.create_connection(listener.getsockname()) as client:
            acceptor._accept()
            acceptor.close()  # before the task that opens the connection has started
            await acceptor.wait_closed()
            assert await asyncio.to_thread(client.recv, 1) == b""
            await asyncio.wait_for(ended.wait(), 10)

    event_loop.run(close_at_once())


needs_ipv6 = pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")


@pytest.mark.parametrize("has_ipv6", [pytest.param(True, marks=needs_ipv6), False])
def test_all_addresses_include_ipv4_on_any_machine(
    has_ipv6: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: has_ipv6)
    with bind("peers", "::", 0, setting="rpc.listen") as listener:
        listener.listen()
        assert (listener.family == socket.AF_INET6) == has_ipv6
        socket.create_connection(("127.0.0.1", listener.getsockname()[1])).close()


@needs_ipv6
def test_host_name_with_only_ipv6_addresses_is_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    found = socket.getaddrinfo("::", 0, type=socket.SOCK_STREAM)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    with bind("peers", "housing.example", 0, setting="rpc.listen") as listener:
        assert listener.family == socket.AF_INET6
