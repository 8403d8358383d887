"""Resolves a peer's host name and connects to it with Happy Eyeballs (RFC 8305).

IPv6 and IPv4 addresses are interleaved. Each attempt starts ATTEMPT_DELAY_S after the previous one,
or as soon as that fails. The address at which the peer last authenticated is tried first, and is
used even if DNS is down. An address whose handshake failed is tried last.

An unresponsive name server blocks a lookup for seconds, so lookups run in dedicated daemon threads:
at most LOOKUPS_MAX in total, one per name, and LOOKUPS_PER_PEER_MAX per peer, because a peer can
advertise any number of names.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from itertools import zip_longest
from threading import Thread
from typing import Any, NamedTuple

import aiohappyeyeballs

from common.connection_faults import ConnectionFault, diagnose
from ledger.errors import Malformed
from node.config import parse_address
from node.errors import LocalizedText
from node.replication.peers.frames import PEER_ERRORS
from node.system.futures import shield
from node.system.listener import to_dialable_host

Address = tuple[int, Any]
"""A socket family and a socket address of that family."""

ATTEMPT_DELAY_S = 0.25
"""Delay before the next address is tried, in seconds (RFC 8305 §5)."""

ADDRESSES_MAX = 16
"""Maximum number of resolved addresses to try."""

LOOKUPS_MAX = 8
LOOKUPS_PER_PEER_MAX = 2
LOOKUP_TIMEOUT_S = 20.0
"""DNS timeout in seconds. Two unresponsive name servers take ten."""

REFRESH_TIMEOUT_S = 1.0
"""Shorter DNS timeout, used if another address of the peer is already known."""


class Resolver:
    """Runs DNS lookups in threads for one event loop, sharing concurrent lookups of a name."""

    def __init__(self, getaddrinfo: Callable[..., Any] = socket.getaddrinfo) -> None:
        self._getaddrinfo = getaddrinfo
        self._thread_slots = asyncio.Semaphore(LOOKUPS_MAX)
        self._lookups: dict[tuple[str, int], asyncio.Task[list[Address]]] = {}
        self._peer_by_lookup: dict[tuple[str, int], Hashable] = {}

    async def resolve(
        self, host: str, port: int, *, timeout_s: float, peer: Hashable = None
    ) -> list[Address]:
        """Resolve a host name.

        After a timeout the lookup continues, so that the next caller can use its result.

        Args:
            peer: The peer that advertised the host, or None if the operator specified it.

        Raises:
            socket.gaierror: The name cannot be resolved, or the peer has too many pending lookups.
            TimeoutError: The lookup took longer than `timeout_s`.
        """
        host = to_dialable_host(host)
        with contextlib.suppress(socket.gaierror):
            return self._resolve_blocking(host, port, flags=socket.AI_NUMERICHOST)
        host_port = (host, port)
        if host_port not in self._lookups:
            if (
                peer is not None
                and [*self._peer_by_lookup.values()].count(peer) >= LOOKUPS_PER_PEER_MAX
            ):
                raise socket.gaierror(socket.EAI_AGAIN, "earlier DNS lookups are still pending")
            self._peer_by_lookup[host_port] = peer
            lookup = self._lookups[host_port] = asyncio.create_task(self._look_up(host, port))
            lookup.add_done_callback(partial(self._on_lookup_done, host_port))
        async with asyncio.timeout(timeout_s):
            return await shield(self._lookups[host_port])

    def close(self) -> None:
        """Cancel all lookups."""
        for lookup in self._lookups.values():
            lookup.cancel()

    def _on_lookup_done(
        self, host_port: tuple[str, int], lookup: asyncio.Task[list[Address]]
    ) -> None:
        del self._lookups[host_port], self._peer_by_lookup[host_port]
        if not lookup.cancelled():
            lookup.exception()  # mark it as retrieved; remaining waiters still receive it

    async def _look_up(self, host: str, port: int) -> list[Address]:
        async with self._thread_slots:
            loop = asyncio.get_running_loop()
            done: asyncio.Future[list[Address]] = loop.create_future()

            def settle(resolved: list[Address] | Exception) -> None:
                if done.cancelled():
                    return
                if isinstance(resolved, Exception):
                    done.set_exception(resolved)
                else:
                    done.set_result(resolved)

            def run_lookup() -> None:
                try:
                    resolved: list[Address] | Exception = self._resolve_blocking(host, port)
                except (OSError, UnicodeError) as error:
                    resolved = error
                with contextlib.suppress(RuntimeError):  # the event loop is closed
                    loop.call_soon_threadsafe(settle, resolved)

            Thread(target=run_lookup, name="names", daemon=True).start()
            return await done

    def _resolve_blocking(self, host: str, port: int, *, flags: int = 0) -> list[Address]:
        resolved = self._getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
        return [(family, address) for family, _, _, _, address in resolved]


class Dialer:
    """Connects to one peer, and remembers its last good and last bad socket address.

    Attributes:
        address: The host:port from the ledger or the configuration. It may be reassigned.
        advertised_address: The host:port from the peer's hello if it has moved, else None.
    """

    def __init__(self, address: str, peer: Hashable = None) -> None:
        self.address = address
        self._peer = peer
        self.advertised_address: str | None = None
        self._last_good: Address | None = None
        self._last_bad: Address | None = None

    async def connect(
        self, resolver: Resolver, *, timeout_s: float
    ) -> tuple[Address, socket.socket]:
        """Connect to the first address that accepts, and return it with the socket.

        Args:
            timeout_s: Covers all connection attempts. DNS lookups have their own timeouts.

        Raises:
            OSError: The lookup or all attempts failed.
            UnicodeError: The host name cannot be encoded.
            ConfigInvalid: The address is not a valid host:port.
        """
        resolved: list[Address] = []
        for name in dict.fromkeys((self.address, self.advertised_address or self.address)):
            host, port = parse_address("peer", name)
            lookup_timeout_s = (
                LOOKUP_TIMEOUT_S if self._last_good is None and not resolved else REFRESH_TIMEOUT_S
            )
            try:
                resolved += await resolver.resolve(
                    host, port, timeout_s=lookup_timeout_s, peer=self._peer
                )
            except (OSError, UnicodeError) as error:
                if (
                    self._last_good is None
                    and not resolved
                    and self.advertised_address in {None, name}
                ):
                    if isinstance(error, TimeoutError):
                        raise socket.gaierror(socket.EAI_AGAIN, "DNS lookup timed out") from None
                    raise
        async with asyncio.timeout(timeout_s):
            return await _connect_first(self._sort_addresses(resolved))

    def record_success(self, address: Address) -> None:
        """Record that the peer authenticated at this address."""
        self._last_good = address
        if self._last_bad == address:
            self._last_bad = None

    def record_failure(self, address: Address) -> None:
        """Record that the TLS handshake at this address failed."""
        self._last_bad = address
        if self._last_good == address:
            self._last_good = None

    def _sort_addresses(self, resolved: Sequence[Address]) -> list[Address]:
        families = [
            [(family, sockaddr) for family, sockaddr in resolved if family == preferred]
            for preferred in _families(resolved)
        ]
        interleaved = [
            entry for group in zip_longest(*families) for entry in group if entry is not None
        ]
        first = [] if self._last_good is None else [self._last_good]
        last = [entry for entry in interleaved if entry == self._last_bad]
        others = [entry for entry in interleaved if entry not in (self._last_good, self._last_bad)]
        return [*first, *others[:ADDRESSES_MAX], *last]


def _families(resolved: Sequence[Address]) -> list[int]:
    """Return the distinct address families, in the system's order of preference."""
    return list(dict.fromkeys(family for family, _ in resolved))


async def _connect_first(addresses: Sequence[Address]) -> tuple[Address, socket.socket]:
    """Race connections to the addresses in the given order, and return the winner.

    Raises:
        OSError: No address accepts. It has no `errno` if they fail for different reasons.
    """
    address_of: dict[socket.socket, Address] = {}

    def create_socket(info: aiohappyeyeballs.AddrInfoType) -> socket.socket:
        family, kind, protocol, _, sockaddr = info
        sock = socket.socket(family, kind, protocol)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        address_of[sock] = (family, sockaddr)
        return sock

    winner = await aiohappyeyeballs.start_connection(
        [(family, socket.SOCK_STREAM, 0, "", sockaddr) for family, sockaddr in addresses],
        happy_eyeballs_delay=ATTEMPT_DELAY_S,
        # Already interleaved. Doing it again could move the last bad address forward.
        interleave=0,
        socket_factory=create_socket,
    )
    return address_of[winner], winner


class DialFailure(NamedTuple):
    """Why a peer is unreachable.

    Attributes:
        reason: A clause that follows "cannot be reached: ".
        remedy: Advice for the operator, in full sentences.
    """

    reason: str
    remedy: str


KEY_MISMATCH = DialFailure(
    LocalizedText("the server's TLS key differs from the key on the ledger"),
    LocalizedText(
        "Check that the address still belongs to that node, and that the node uses its own keys."
    ),
)


def explain_dial_error(error: Exception) -> DialFailure:
    """Translate a connection error into a reason and a remedy for the operator."""
    fault = diagnose(error)
    if isinstance(error, socket.gaierror | TimeoutError) or fault is ConnectionFault.NO_TLS:
        remedy = LocalizedText(
            "%(remedy)s [peers] in the node's configuration can override the address.",
            remedy=LocalizedText(fault.remedy),
        )
        return DialFailure(LocalizedText(fault.reason), remedy)
    match error:
        case ssl.SSLError():
            return KEY_MISMATCH
        case OSError() if fault is ConnectionFault.REFUSED:
            return DialFailure(
                LocalizedText(fault.reason),
                LocalizedText(
                    "Check that the node is running and listens on this port. Its operator can "
                    "check its log."
                ),
            )
        case OSError() if type(error) is OSError and not error.strerror:
            # It lists the different errors of several addresses.
            return DialFailure(str(error), LocalizedText(ConnectionFault.NO_ROUTE.remedy))
        case OSError() if error.strerror:
            return DialFailure(error.strerror, LocalizedText(fault.remedy) if fault.remedy else "")
        case Malformed():  # its message can quote what the peer sent
            explanation = PEER_ERRORS["malformed"]
            return DialFailure(LocalizedText("it sent a malformed message"), explanation.remedy)
    was_closed = isinstance(error, EOFError) or not str(error)
    return DialFailure(
        LocalizedText("the connection was closed immediately") if was_closed else str(error),
        LocalizedText(
            "If this node has not been admitted yet, do that first. Otherwise see `peer problem` "
            "in the logs of both nodes, and docs/reference/errors.md under Peers."
        ),
    )
