"""`node.peers.dialer`: every address of a name is tried, and no name server delays another name."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from threading import Event
from typing import Any

import pytest
from support import event_loop

from node.peers import dialer
from node.peers.dialer import LOOKUPS_MAX, Dialer, Resolver, explain_dial_error


@contextmanager
def silent_place() -> Iterator[tuple[str, int]]:
    """An address that answers nothing: its queue is full, and the system drops what comes."""
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(3):
            waiting = stack.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(server.getsockname())
        yield server.getsockname()


class Book:
    """A name server. silent: names that it does not answer for until `wake`."""

    def __init__(self, places: dict[str, list[tuple[str, int]]], silent: tuple[str, ...] = ()):
        self.places = places
        self.silent = silent
        self.wake = Event()

    def getaddrinfo(self, host: str, port: int, **options: Any) -> Any:
        if options.get("flags"):
            return socket.getaddrinfo(host, port, **options)
        if host in self.silent:
            self.wake.wait(30)
        if host not in self.places:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", place) for place in self.places[host]]


async def reached(route: Dialer, names: Resolver) -> Any:
    """Where a connection leads."""
    (_, place), connection = await route.connect(names, timeout_s=5.0)
    connection.close()
    return place


def test_an_address_that_answers_nothing_does_not_hide_the_next_one() -> None:
    async def run() -> None:
        with silent_place() as silent, socket.create_server(("127.0.0.1", 0)) as server:
            refused = ("127.0.0.1", 1)
            good = server.getsockname()
            names = Resolver(Book({"peer.test": [silent, refused, good]}).getaddrinfo)
            assert await reached(Dialer("peer.test:7400"), names) == good

    event_loop.run(run())


def test_literals_of_both_families_need_no_name_server() -> None:
    async def run() -> None:
        names = Resolver(Book({}).getaddrinfo)
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = server.getsockname()[1]
            assert (await reached(Dialer(f"127.0.0.1:{port}"), names))[0] == "127.0.0.1"
        if not socket.has_ipv6:
            pytest.skip("this machine has no IPv6")
        with socket.create_server(("::1", 0), family=socket.AF_INET6) as server:
            port = server.getsockname()[1]
            assert (await reached(Dialer(f"[::1]:{port}"), names))[0] == "::1"

    event_loop.run(run())


def test_dead_names_delay_no_other_and_a_known_address_needs_no_lookup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dialer, "REFRESH_TIMEOUT_S", 0.05)

    async def run() -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            good = server.getsockname()
            book = Book({"peer.test": [good], "moved.test": [good]}, silent=("dead.test",))
            names = Resolver(book.getaddrinfo)
            dead = [
                asyncio.create_task(names.resolve("dead.test", port, timeout_s=30.0))
                for port in range(1, LOOKUPS_MAX)
            ]
            await asyncio.sleep(0)
            route = Dialer("peer.test:7400")
            (address, connection) = await route.connect(names, timeout_s=5.0)
            connection.close()
            route.record_success(address)
            book.silent = ("dead.test", "peer.test")
            assert await reached(route, names) == good
            book.wake.set()
            for each in await asyncio.gather(*dead, return_exceptions=True):
                assert isinstance(each, socket.gaierror)
            with pytest.raises(socket.gaierror):
                await Dialer("unknown.test:7400").connect(names, timeout_s=5.0)

    event_loop.run(run())


def test_a_peer_that_tells_new_names_without_end_delays_no_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dialer, "REFRESH_TIMEOUT_S", 0.01)
    monkeypatch.setattr(dialer, "LOOKUP_TIMEOUT_S", 1.0)

    async def run() -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            good = server.getsockname()
            endless = [f"{number}.test" for number in range(2 * LOOKUPS_MAX)]
            book = Book({"peer.test": [good], "other.test": [good]}, silent=tuple(endless))
            names = Resolver(book.getaddrinfo)
            for name in endless:
                liar = Dialer("peer.test:7400", b"liar")  # a new one, as after each `node.move`
                liar.advertised_address = f"{name}:7400"
                with suppress(socket.gaierror):
                    await reached(liar, names)
            assert await reached(Dialer("other.test:7400", b"other"), names) == good
            book.wake.set()

    event_loop.run(run())


def test_an_address_at_which_somebody_else_answers_comes_last() -> None:
    async def run() -> None:
        servers = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
        other, own = (server.getsockname() for server in servers)
        names = Resolver(Book({"peer.test": [other, own]}).getaddrinfo)
        route = Dialer("peer.test:7400")
        address, connection = await route.connect(names, timeout_s=5.0)
        connection.close()
        assert address[1] == other
        route.record_failure(address)
        assert await reached(route, names) == own
        for server in servers:
            server.close()

    event_loop.run(run())


def test_a_connection_that_ends_at_once_is_told_in_words() -> None:
    for error in (asyncio.IncompleteReadError(b"", 4), ConnectionError()):
        missing = explain_dial_error(error)
        assert missing.reason == "the connection was closed immediately"
        assert "has not been admitted" in missing.remedy


@pytest.mark.parametrize(
    ("second", "remedy"),
    [(("127.0.0.1", 2), "node is running"), (("224.0.0.1", 1), "connection and routing")],
    ids=["both refuse", "one refuses, one is unreachable"],
)
def test_failures_of_several_addresses_are_explained(second: tuple[str, int], remedy: str) -> None:
    async def run() -> None:
        names = Resolver(Book({"peer.test": [("127.0.0.1", 1), second]}).getaddrinfo)
        with pytest.raises(OSError) as raised:
            await reached(Dialer("peer.test:7400"), names)
        assert remedy in explain_dial_error(raised.value).remedy

    event_loop.run(run())
