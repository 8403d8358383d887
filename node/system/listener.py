"""A TCP listener with a connection cap, used for the HTTP port and the peer port.

The event loop's own servers accept connections until the process runs out of file descriptors, at
which point the store cannot open its next file. With TLS they also report a connection only after
its handshake. This listener counts every socket from the moment it is accepted:

1. A port holds a limited number of connections. The limit is read anew for each one.
2. A connection is idle unless an authenticated client is being served on it. When the port is full,
   a new connection evicts the oldest idle one of the address that has the most. Silent connections
   therefore cannot lock clients out.
3. If no connection is idle, the new one is closed.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Iterator
from typing import Protocol, TypeAlias

from node.errors import listen_error

BACKLOG = 1_024
"""Connections that the system completes before they are accepted."""

ACCEPTED_AT_ONCE = 8
"""Limit of connections that are accepted before the loop does other work."""

PAUSE_S = 0.1
"""Seconds for which a port accepts nothing after the system had no descriptor for it."""


def bind(what: str, host: str, port: int, *, setting: str) -> socket.socket:
    """Bind a socket to this address. It does not listen yet. Raises Unavailable."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM)
    listener.setblocking(False)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        listener.bind((host, port))
    except OSError as error:
        listener.close()
        raise listen_error(what, setting, f"{host}:{port}", error) from None
    return listener


def notice_silence(
    connection: socket.socket, *, probe_s: float = 5.0, silence_s: float = 15.0
) -> None:
    """Let the system end a connection whose other side is gone, even if nobody reads or writes.

    probe_s: silence before the system asks the other side. silence_s: longest time without a
    confirmation. An option that the system does not offer is left out.
    """
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", max(1, int(probe_s))),
        ("TCP_KEEPINTVL", max(1, int(probe_s))),
        ("TCP_USER_TIMEOUT", max(1, int(silence_s)) * 1000),
    ):
        option = getattr(socket, name, None)
        if option is not None:
            connection.setsockopt(socket.IPPROTO_TCP, option, value)


class ConnectionSlot:
    """One connection's place at a port. Its protocol calls `leave` at its end.

    transport: None until the connection is open. served: True once a client with a token was
    served. is_behind: True while bytes that have arrived wait for the read scheduler.
    """

    def __init__(self, places: "ConnectionTable", connection: socket.socket, source: str) -> None:
        self._places = places
        self._connection = connection
        self.source = source
        self.transport: asyncio.Transport | None = None
        self.served = False
        self.is_behind = False

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        """Keep the connection from being replaced while the context lasts."""
        self._places.busy(self)
        self.served = True
        try:
            yield
        finally:
            self._places.wait(self)

    def leave(self) -> None:
        """Free the place, because the connection is over."""
        self._places.leave(self)

    def cut(self) -> None:
        """End the connection. Both sides read its end."""
        with contextlib.suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
        if self.transport is not None:  # it may read nothing now, and would not notice
            self.transport.abort()


class ConnectionTable:
    """The connections of one port.

    Invariant: `_waiting` has the waiting connections by source address, the oldest first. Those on
    which nobody was served yet are apart from the others.
    """

    def __init__(self) -> None:
        self._taken: set[ConnectionSlot] = set()
        self._waiting: dict[bool, dict[str, dict[ConnectionSlot, None]]] = {False: {}, True: {}}

    def __len__(self) -> int:
        return len(self._taken)

    def take(
        self, connection: socket.socket, source: str, *, places_max: int
    ) -> ConnectionSlot | None:
        """Return a place for a new connection, or None if all connections are being served."""
        while len(self._taken) >= places_max:
            if not self.make_way():
                return None
        place = ConnectionSlot(self, connection, source)
        self._taken.add(place)
        self.wait(place)
        return place

    def make_way(self) -> bool:
        """End a waiting connection. Returns False if there is none."""
        waiting = self._waiting[False] or self._waiting[True]
        if not waiting:
            return False
        most = max(waiting, key=lambda source: len(waiting[source]))
        place = next(iter(waiting[most]))
        self.leave(place)
        place.cut()
        return True

    def wait(self, place: ConnectionSlot) -> None:
        """Mark a connection as waiting: nobody is served on it now."""
        if place in self._taken:
            self._waiting[place.served].setdefault(place.source, {})[place] = None

    def busy(self, place: ConnectionSlot) -> None:
        """Mark a connection as being served."""
        waiting = self._waiting[place.served]
        others = waiting.get(place.source, {})
        others.pop(place, None)
        if not others:
            waiting.pop(place.source, None)

    def leave(self, place: ConnectionSlot) -> None:
        """Free the place of a connection that is over."""
        self.busy(place)
        self._taken.discard(place)


ProtocolFactory: TypeAlias = Callable[[ConnectionSlot], asyncio.Protocol]


class TransportOpener(Protocol):
    """Attaches a protocol to an accepted socket."""

    async def open(
        self,
        connection: socket.socket,
        protocol: asyncio.Protocol,
        *,
        place: ConnectionSlot,
        tls: ssl.SSLContext | None,
        handshake_s: float,
        close_s: float,
    ) -> asyncio.Transport:
        """Return the protocol's transport, after the TLS handshake if any. Raises OSError."""


class Listener:
    """The acceptor of connections at one port. It closes as an `asyncio.Server` does."""

    def __init__(
        self,
        listener: socket.socket,
        make_protocol: ProtocolFactory,
        *,
        places_max: Callable[[], int],
        tls: Callable[[], ssl.SSLContext | None],
        handshake_s: float,
        close_s: float,
        reading: TransportOpener | None = None,
    ) -> None:
        """Prepare to accept; `start` begins.

        places_max: returns the limit of connections. tls: returns the next connection's context.
        handshake_s, close_s: longest time of a TLS handshake, and of its end. reading: opens the
        transports in place of the event loop.
        """
        self._listener = listener
        self._make_protocol = make_protocol
        self._places_max = places_max
        self._tls = tls
        self._handshake_s = handshake_s
        self._close_s = close_s
        self._reading = reading
        self._opening: dict[asyncio.Task[None], socket.socket] = {}
        self._loop = asyncio.get_running_loop()
        self.places = ConnectionTable()

    def start(self) -> None:
        """Accept connections from now on. Raises OSError."""
        self._listener.listen(BACKLOG)
        self._loop.add_reader(self._listener, self._accept)

    def close(self) -> None:
        """Accept no more connections. Open ones go on, except those in their handshake.

        It does not cancel their tasks: CPython 3.11 would lose a connection whose handshake has
        just ended.
        """
        if self._listener.fileno() >= 0:
            self._loop.remove_reader(self._listener)
            self._listener.close()
        for connection in self._opening.values():
            with contextlib.suppress(OSError):  # it may have ended already
                connection.shutdown(socket.SHUT_RDWR)

    async def wait_closed(self) -> None:
        """Wait until no connection is being opened any more."""
        await asyncio.gather(*self._opening, return_exceptions=True)

    def _accept(self) -> None:
        for _ in range(ACCEPTED_AT_ONCE):
            try:
                connection, address = self._listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError:  # no descriptor or no memory is left
                self.places.make_way()
                self._loop.remove_reader(self._listener)
                self._loop.call_later(PAUSE_S, self._resume)
                return
            self._take(connection, client_network(address[0]))

    def _resume(self) -> None:
        if self._listener.fileno() >= 0:
            self._loop.add_reader(self._listener, self._accept)

    def _take(self, connection: socket.socket, source: str) -> None:
        connection.setblocking(False)
        with contextlib.suppress(OSError):  # it may have ended already
            notice_silence(connection)
        place = self.places.take(connection, source, places_max=self._places_max())
        if place is None:
            connection.close()
            return
        task = self._loop.create_task(self._open(connection, place))
        self._opening[task] = connection
        task.add_done_callback(self._opening.pop)

    async def _open(self, connection: socket.socket, place: ConnectionSlot) -> None:
        """Make the connection's transport, under TLS after the handshake."""
        protocol, tls = self._make_protocol(place), self._tls()
        try:
            if self._reading is not None:
                await self._reading.open(
                    connection,
                    protocol,
                    place=place,
                    tls=tls,
                    handshake_s=self._handshake_s,
                    close_s=self._close_s,
                )
            else:
                await self._loop.connect_accepted_socket(
                    lambda: protocol,
                    connection,
                    ssl=tls,
                    ssl_handshake_timeout=self._handshake_s if tls else None,
                    ssl_shutdown_timeout=self._close_s if tls else None,
                )
        except OSError:  # not logged: any client can fail a handshake
            place.leave()


def client_network(host: str) -> str:
    """Return the key under which a client address is counted.

    One host controls a whole IPv6 /64 network, so that prefix is the key. Anything else, including
    a name that a proxy has forwarded, is returned unchanged.
    """
    if ":" in host and not host.startswith("::ffff:"):
        with contextlib.suppress(OSError, ValueError):
            return socket.inet_pton(socket.AF_INET6, host.partition("%")[0])[:8].hex()
    return host
