"""`node.system.listener`: who keeps a place at a port, and who gives way."""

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


def fill(places: ConnectionTable, pair: socket.socket, sources: str) -> list[ConnectionSlot]:
    taken = [places.acquire(pair, source, connections_max=len(sources)) for source in sources]
    return [place for place in taken if place is not None]


def test_a_new_connection_replaces_the_oldest_that_waits_of_the_busiest_source(
    pair: socket.socket,
) -> None:
    places = ConnectionTable()
    honest, *greedy = fill(places, pair, "abbb")
    with greedy[0].serving():
        assert places.acquire(pair, "c", connections_max=4) is not None
    assert places._slots >= {honest, greedy[0], greedy[2]} and greedy[1] not in places._slots


def test_nobody_who_is_served_gives_way(pair: socket.socket) -> None:
    places = ConnectionTable()
    one, other = fill(places, pair, "ab")
    with one.serving(), other.serving():
        assert places.acquire(pair, "c", connections_max=2) is None
    assert places.acquire(pair, "c", connections_max=2) is not None
    assert len(places) == 2


def test_who_was_served_before_gives_way_last(pair: socket.socket) -> None:
    places = ConnectionTable()
    app, *strangers = fill(places, pair, "aaa")
    with app.serving():
        pass
    for _ in range(5):
        assert places.acquire(pair, "a", connections_max=3) is not None
    assert app in places._slots and not places._slots & set(strangers)
    while places.evict_idle():
        pass
    assert len(places) == 0


def test_fewer_places_count_at_once(pair: socket.socket) -> None:
    places = ConnectionTable()
    fill(places, pair, "abcdef")
    assert places.acquire(pair, "g", connections_max=2) is not None
    assert len(places) == 2


def test_who_has_left_is_forgotten(pair: socket.socket) -> None:
    places = ConnectionTable()
    (place,) = fill(places, pair, "a")
    with place.serving():
        place.release()
    assert len(places) == 0 and not places.evict_idle()


def test_a_host_with_a_network_of_addresses_is_one_source() -> None:
    assert client_network("2001:db8::1") == client_network("2001:db8::ffff:2")
    assert client_network("2001:db8::1") != client_network("2001:db8:0:1::1")
    assert client_network("fe80::1%eth0") == client_network("fe80::2%eth0")
    assert client_network("::ffff:10.0.0.1") != client_network("::ffff:10.0.0.2")
    assert client_network("not:an:address") == "not:an:address"


def test_a_connection_that_reads_nothing_gives_way_at_once() -> None:
    async def give_way() -> None:
        begun, ended = asyncio.Event(), asyncio.Event()

        class Deaf(asyncio.Protocol):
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
            Deaf,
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

    event_loop.run(give_way())


def test_a_connection_that_comes_as_the_port_closes_is_closed_too() -> None:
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
            acceptor.close()  # before the task that opens the connection has begun
            await acceptor.wait_closed()
            assert await asyncio.to_thread(client.recv, 1) == b""
            await asyncio.wait_for(ended.wait(), 10)

    event_loop.run(close_at_once())
