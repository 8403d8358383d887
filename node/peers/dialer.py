"""The route to a peer: looks up its name and tries all its addresses, none for long.

Addresses are tried as in RFC 8305: IPv6 and IPv4 in turn, the next one ATTEMPT_S after the last
unless that has failed before. First comes the address at which the peer itself answered last. It is
enough if no name server answers. An address at which somebody else answered comes last.

A name server that is down delays a lookup for seconds. So lookups have threads of their own: at
most LOOKUPS_MAX, one for a name, and LOOKUPS_OF_ONE_MAX for a peer: that can tell new names without
end. They end with the process.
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

from node.config import parse_address
from node.errors import LocalizedText

Address = tuple[int, Any]
"""A socket family, and the address in its form."""

ATTEMPT_S = 0.25
"""Delay before the next address is tried, in seconds (RFC 8305 §5)."""

ADDRESSES_MAX = 16
"""Limit of the addresses of one name that are tried."""

LOOKUPS_MAX = 8
LOOKUPS_OF_ONE_MAX = 2
LOOKUP_S = 20.0
"""Longest wait for a name, in seconds: two dead name servers take ten."""

KNOWN_S = 1.0
"""Longest wait for a name if its peer has answered at one of its addresses before."""


class Resolver:
    """Name lookups for one event loop. getaddrinfo: `socket.getaddrinfo`."""

    def __init__(self, getaddrinfo: Callable[..., Any] = socket.getaddrinfo) -> None:
        self._getaddrinfo = getaddrinfo
        self._threads = asyncio.Semaphore(LOOKUPS_MAX)
        self._lookups: dict[tuple[str, int], asyncio.Task[list[Address]]] = {}
        self._peers: dict[tuple[str, int], Hashable] = {}

    async def addresses(
        self, host: str, port: int, *, timeout_s: float, peer: Hashable = None
    ) -> list[Address]:
        """Look up a host. Raises socket.gaierror, TimeoutError.

        After a timeout the lookup goes on, for the next caller. peer: the one that named the host,
        None if the operator did.
        """
        with contextlib.suppress(socket.gaierror):
            return self._found(host, port, flags=socket.AI_NUMERICHOST)
        place = (host, port)
        if place not in self._lookups:
            if peer is not None and [*self._peers.values()].count(peer) >= LOOKUPS_OF_ONE_MAX:
                raise socket.gaierror(socket.EAI_AGAIN, "no name server answers for earlier names")
            self._peers[place] = peer
            lookup = self._lookups[place] = asyncio.create_task(self._look_up(host, port))
            lookup.add_done_callback(partial(self._ended, place))
        async with asyncio.timeout(timeout_s):
            return await asyncio.shield(self._lookups[place])

    def close(self) -> None:
        """Cancel all lookups."""
        for lookup in self._lookups.values():
            lookup.cancel()

    def _ended(self, place: tuple[str, int], lookup: asyncio.Task[list[Address]]) -> None:
        del self._lookups[place], self._peers[place]
        if not lookup.cancelled():
            lookup.exception()  # those who still wait get it

    async def _look_up(self, host: str, port: int) -> list[Address]:
        async with self._threads:
            loop = asyncio.get_running_loop()
            done: asyncio.Future[list[Address]] = loop.create_future()

            def settle(found: list[Address] | Exception) -> None:
                if done.cancelled():
                    return
                if isinstance(found, Exception):
                    done.set_exception(found)
                else:
                    done.set_result(found)

            def work() -> None:
                try:
                    found: list[Address] | Exception = self._found(host, port)
                except (OSError, UnicodeError) as error:
                    found = error
                with contextlib.suppress(RuntimeError):  # the loop has ended
                    loop.call_soon_threadsafe(settle, found)

            Thread(target=work, name="names", daemon=True).start()
            return await done

    def _found(self, host: str, port: int, *, flags: int = 0) -> list[Address]:
        found = self._getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
        return [(family, address) for family, _, _, _, address in found]


class Dialer:
    """The route to one peer, and its last good and bad address.

    address: host:port, as the ledger or the configuration names it; it may be set anew. told: as
    the peer itself names it once it has moved; None if it has not. peer: its id, None if the
    operator names the address.
    """

    def __init__(self, address: str, peer: Hashable = None) -> None:
        self.address = address
        self._peer = peer
        self.told: str | None = None
        self._good: Address | None = None
        self._bad: Address | None = None

    async def connect(self, names: Resolver, *, timeout_s: float) -> tuple[Address, socket.socket]:
        """Connect to the first address that accepts. Returns the address and the socket.

        timeout_s: for all attempts; lookups have their own. Raises OSError, UnicodeError,
        ConfigInvalid.
        """
        found: list[Address] = []
        for name in dict.fromkeys((self.address, self.told or self.address)):
            host, port = parse_address("peer", name)
            known_s = LOOKUP_S if self._good is None and not found else KNOWN_S
            try:
                found += await names.addresses(host, port, timeout_s=known_s, peer=self._peer)
            except (OSError, UnicodeError) as error:
                if self._good is None and not found and self.told in {None, name}:
                    if isinstance(error, TimeoutError):
                        raise socket.gaierror(socket.EAI_AGAIN, "no name server answers") from None
                    raise
        async with asyncio.timeout(timeout_s):
            return await _connect_first(self._in_order(found))

    def answered(self, address: Address) -> None:
        """Remember an address at which the peer itself answered."""
        self._good = address
        if self._bad == address:
            self._bad = None

    def failed(self, address: Address) -> None:
        """Remember an address at which somebody else or nobody answered."""
        self._bad = address
        if self._good == address:
            self._good = None

    def _in_order(self, found: Sequence[Address]) -> list[Address]:
        families = [[each for each in found if each[0] == family] for family in _families(found)]
        turns = [each for turn in zip_longest(*families) for each in turn if each is not None]
        first = [] if self._good is None else [self._good]
        last = [each for each in turns if each == self._bad]
        others = [each for each in turns if each not in (self._good, self._bad)]
        return [*first, *others[:ADDRESSES_MAX], *last]


def _families(found: Sequence[Address]) -> list[int]:
    """Return each family once, in the order in which the system prefers them."""
    return list(dict.fromkeys(family for family, _ in found))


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
        happy_eyeballs_delay=ATTEMPT_S,
        # Already interleaved. Doing it again could move the last bad address forward.
        interleave=0,
        socket_factory=create_socket,
    )
    return address_of[winner], winner


# Reasons why a peer cannot be reached, with remedies.


class DialFailure(NamedTuple):
    """Why a peer is missing.

    why: continues "cannot be reached: ". remedy: whole sentences.
    """

    why: str
    remedy: str


OTHER_KEY = DialFailure(
    LocalizedText("who answers there has another key than the ledger names"),
    LocalizedText("Is the address still that node's, and does it run with its own keys?"),
)


def why_missing(error: Exception) -> DialFailure:
    """Explain the error that a dial raised."""
    match error:
        case socket.gaierror():
            return DialFailure(
                LocalizedText("its name is not found (%(error)s)", error=error.strerror),
                LocalizedText(
                    "Is the name right, and do this machine's name servers answer? [peers] in the "
                    "node's configuration can give another address."
                ),
            )
        case TimeoutError():
            return DialFailure(
                LocalizedText("nothing answers there"),
                LocalizedText(
                    "Is that machine up, is the address still right, and do all firewalls between "
                    "let TCP through? [peers] in the node's configuration can give another address."
                ),
            )
        case ssl.SSLError():
            return OTHER_KEY
        case ConnectionRefusedError() if error.errno is not None:
            return DialFailure(
                LocalizedText("nobody listens there"),
                LocalizedText(
                    "Does that node run, and on this port? Its department's operator sees its log."
                ),
            )
        case OSError() if error.strerror or type(error) is OSError:
            # A plain OSError without `strerror` lists the different errors of several addresses.
            remedy = LocalizedText("See to this machine's network and its routes.")
            return DialFailure(error.strerror or str(error), remedy)
    ended = isinstance(error, EOFError) or not str(error)
    return DialFailure(
        LocalizedText("the connection ended at once") if ended else str(error),
        LocalizedText(
            "If this node still has to be admitted, that comes first. If not, see `peer problem` "
            "in the logs of both nodes, and docs/reference/errors.md under Peers."
        ),
    )
