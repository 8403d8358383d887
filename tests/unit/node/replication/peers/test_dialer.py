"""`dialer`: every resolved address is tried, and DNS lookups are isolated."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from threading import Event
from typing import Any

import pytest
from support import event_loop

from node.replication.peers import dialer
from node.replication.peers.dialer import LOOKUPS_MAX, Dialer, Resolver, explain_dial_error


@contextmanager
def unresponsive_address() -> Iterator[tuple[str, int]]:
    """Yield an address that never responds, because its accept queue is full."""
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(3):
            waiting = stack.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(server.getsockname())
        yield server.getsockname()


class FakeDns:
    """A fake DNS resolver. Lookups of the `stalled` names block until `wake` is set."""

    def __init__(self, addresses: dict[str, list[tuple[str, int]]], stalled: tuple[str, ...] = ()):
        self.addresses = addresses
        self.stalled = stalled
        self.wake = Event()

    def getaddrinfo(self, host: str, port: int, **options: Any) -> Any:
        if options.get("flags"):
            return socket.getaddrinfo(host, port, **options)
        if host in self.stalled:
            self.wake.wait(30)
        if host not in self.addresses:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [
            (socket.AF_INET, socket.SOCK_STREAM, 6, "", place) for place in self.addresses[host]
        ]


async def connected_address(peer_dialer: Dialer, resolver: Resolver) -> Any:
    """Connect and return the socket address that was used."""
    (_, address), connection = await peer_dialer.connect(resolver, timeout_s=5.0)
    connection.close()
    return address


def test_unresponsive_address_falls_back_to_next_address() -> None:
    async def run() -> None:
        with unresponsive_address() as silent, socket.create_server(("127.0.0.1", 0)) as server:
            refused = ("127.0.0.1", 1)
            good = server.getsockname()
            resolver = Resolver(FakeDns({"peer.test": [silent, refused, good]}).getaddrinfo)
            assert await connected_address(Dialer("peer.test:7400"), resolver) == good

    event_loop.run(run())


def test_ipv4_and_ipv6_literals_need_no_dns() -> None:
    async def run() -> None:
        resolver = Resolver(FakeDns({}).getaddrinfo)
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = server.getsockname()[1]
            assert (await connected_address(Dialer(f"127.0.0.1:{port}"), resolver))[
                0
            ] == "127.0.0.1"
        if not socket.has_ipv6:
            pytest.skip("this machine has no IPv6")
        with socket.create_server(("::1", 0), family=socket.AF_INET6) as server:
            port = server.getsockname()[1]
            assert (await connected_address(Dialer(f"[::1]:{port}"), resolver))[0] == "::1"

    event_loop.run(run())


def test_stalled_lookups_block_neither_other_names_nor_known_addresses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dialer, "REFRESH_TIMEOUT_S", 0.05)

    async def run() -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            good = server.getsockname()
            dns = FakeDns({"peer.test": [good], "moved.test": [good]}, stalled=("dead.test",))
            resolver = Resolver(dns.getaddrinfo)
            dead = [
                asyncio.create_task(resolver.resolve("dead.test", port, timeout_s=30.0))
                for port in range(1, LOOKUPS_MAX)
            ]
            await asyncio.sleep(0)
            route = Dialer("peer.test:7400")
            (address, connection) = await route.connect(resolver, timeout_s=5.0)
            connection.close()
            route.record_success(address)
            dns.stalled = ("dead.test", "peer.test")
            assert await connected_address(route, resolver) == good
            dns.wake.set()
            for each in await asyncio.gather(*dead, return_exceptions=True):
                assert isinstance(each, socket.gaierror)
            with pytest.raises(socket.gaierror):
                await Dialer("unknown.test:7400").connect(resolver, timeout_s=5.0)

    event_loop.run(run())


def test_peer_advertising_many_stalled_names_does_not_delay_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dialer, "REFRESH_TIMEOUT_S", 0.01)
    monkeypatch.setattr(dialer, "LOOKUP_TIMEOUT_S", 1.0)

    async def run() -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            good = server.getsockname()
            endless = [f"{number}.test" for number in range(2 * LOOKUPS_MAX)]
            dns = FakeDns({"peer.test": [good], "other.test": [good]}, stalled=tuple(endless))
            resolver = Resolver(dns.getaddrinfo)
            for name in endless:
                malicious = Dialer(
                    "peer.test:7400", b"liar"
                )  # a new dialer, as after each `node.move`
                malicious.advertised_address = f"{name}:7400"
                with suppress(socket.gaierror):
                    await connected_address(malicious, resolver)
            assert await connected_address(Dialer("other.test:7400", b"other"), resolver) == good
            dns.wake.set()

    event_loop.run(run())


def test_failed_address_is_tried_last() -> None:
    async def run() -> None:
        servers = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
        other, own = (server.getsockname() for server in servers)
        resolver = Resolver(FakeDns({"peer.test": [other, own]}).getaddrinfo)
        route = Dialer("peer.test:7400")
        address, connection = await route.connect(resolver, timeout_s=5.0)
        connection.close()
        assert address[1] == other
        route.record_failure(address)
        assert await connected_address(route, resolver) == own
        for server in servers:
            server.close()

    event_loop.run(run())


def test_immediately_closed_connection_is_explained() -> None:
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
        resolver = Resolver(FakeDns({"peer.test": [("127.0.0.1", 1), second]}).getaddrinfo)
        with pytest.raises(OSError) as raised:
            await connected_address(Dialer("peer.test:7400"), resolver)
        assert remedy in explain_dial_error(raised.value).remedy

    event_loop.run(run())
