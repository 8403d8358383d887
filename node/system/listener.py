"""A TCP listener with a connection cap, used for the HTTP port and the peer port.

The event loop's own servers accept connections until the process runs out of file descriptors, at
which point the store cannot open its next file. With TLS they also report a connection only after
its handshake. This listener counts every socket from the moment it is accepted:

1. A port holds a limited number of connections. The limit is re-read on each accept.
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
from typing import Any, Protocol, TypeAlias

from node.errors import listen_error

BACKLOG = 1_024
"""Length of the kernel's queue of connections that have not been accepted yet."""

ACCEPT_BATCH_MIN = 8
ACCEPT_BATCH_DIVISOR = 64
"""One event loop iteration accepts up to 1/n of the connection limit, or `ACCEPT_BATCH_MIN`.

Too few would leave requests in the kernel's queue, where an overloaded node cannot shed them. Too
many would exhaust the file descriptors, because evicted connections close some iterations later.
"""

ACCEPT_BACKOFF_S = 0.1
"""Seconds to stop accepting after the system has run out of file descriptors."""


def bind(purpose: str, host: str, port: int, *, setting: str) -> socket.socket:
    """Bind a socket without listening on it yet.

    Args:
        host: An IP address or a host name, whose IPv4 address is preferred. `::` means all IPv4
            and IPv6 addresses, on any machine.
        purpose: What the port is for, for the error message.
        setting: The setting that configures the address, for the error message.

    Raises:
        Unavailable: The address cannot be bound.
    """
    if host == "::" and not socket.has_dualstack_ipv6():
        host = "0.0.0.0"  # noqa: S104 - all addresses were asked for
    try:
        family, address = min(resolve_host(host, port), key=lambda each: each[0] != socket.AF_INET)
        with contextlib.ExitStack() as on_error:
            listener = on_error.enter_context(socket.socket(family, socket.SOCK_STREAM))
            listener.setblocking(False)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:  # the default depends on the system
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            listener.bind(address)
            on_error.pop_all()
    except OSError as error:
        raise listen_error(purpose, setting, format_address(host, port), error) from error
    return listener


def resolve_host(host: str, port: int) -> list[tuple[int, Any]]:
    """Return a host's socket addresses, each after its family. Blocks, and raises `OSError`."""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except UnicodeError:
        raise socket.gaierror(socket.EAI_NONAME, "the host name is invalid") from None
    return [(family, address) for family, *_, address in found]


def format_address(host: str, port: int) -> str:
    """Return "host:port", with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def to_dialable_host(host: str) -> str:
    """Return the host at which this machine reaches a listener. Many containers have no `::1`."""
    return "127.0.0.1" if host == "::" else host


def enable_keepalive(
    connection: socket.socket, *, probe_s: float = 5.0, timeout_s: float = 15.0
) -> None:
    """Enable TCP keepalive, so that the kernel closes an idle connection to a dead peer.

    Socket options that the platform lacks are skipped.

    Args:
        probe_s: Idle time before the first probe, and the interval between probes.
        timeout_s: Maximum time without an acknowledgement.
    """
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", max(1, int(probe_s))),
        ("TCP_KEEPINTVL", max(1, int(probe_s))),
        ("TCP_USER_TIMEOUT", max(1, int(timeout_s)) * 1000),
    ):
        option = getattr(socket, name, None)
        if option is not None:
            connection.setsockopt(socket.IPPROTO_TCP, option, value)


class ConnectionSlot:
    """One connection's entry in a `ConnectionTable`. Its protocol calls `release` on close.

    Attributes:
        transport: None until the connection is open.
        served: True once an authenticated client has been served on it.
        is_behind: True while received bytes are waiting for the read scheduler.
    """

    def __init__(self, table: ConnectionTable, connection: socket.socket, source: str) -> None:
        self._table = table
        self._connection = connection
        self.source = source
        self.transport: asyncio.Transport | None = None
        self.served = False
        self.is_behind = False

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        """Protect the connection from eviction during the context."""
        self._table.mark_busy(self)
        self.served = True
        try:
            yield
        finally:
            self._table.mark_idle(self)

    def release(self) -> None:
        """Free the slot after the connection has closed."""
        self._table.release(self)

    def abort(self) -> None:
        """Shut the connection down in both directions."""
        with contextlib.suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
        if self.transport is not None:  # with reading paused, it would not notice the shutdown
            self.transport.abort()


class ConnectionTable:
    """The connections of one port.

    Invariant: `_idle[served][source]` holds the idle connections of a source address, oldest first.
    Connections that have never been served are evicted first.
    """

    def __init__(self) -> None:
        self._slots: set[ConnectionSlot] = set()
        self._idle: dict[bool, dict[str, dict[ConnectionSlot, None]]] = {False: {}, True: {}}

    def __len__(self) -> int:
        return len(self._slots)

    def acquire(
        self, connection: socket.socket, source: str, *, connections_max: int
    ) -> ConnectionSlot | None:
        """Return a slot for a new connection, or None if the table is full and none is idle."""
        while len(self._slots) >= connections_max:
            if not self.evict_idle():
                return None
        slot = ConnectionSlot(self, connection, source)
        self._slots.add(slot)
        self.mark_idle(slot)
        return slot

    def evict_idle(self) -> bool:
        """Close one idle connection. Return False if there is none."""
        idle = self._idle[False] or self._idle[True]
        if not idle:
            return False
        top_source = max(idle, key=lambda source: len(idle[source]))
        slot = next(iter(idle[top_source]))
        self.release(slot)
        slot.abort()
        return True

    def mark_idle(self, slot: ConnectionSlot) -> None:
        """Make a connection eligible for eviction."""
        if slot in self._slots:
            self._idle[slot.served].setdefault(slot.source, {})[slot] = None

    def mark_busy(self, slot: ConnectionSlot) -> None:
        """Protect a connection from eviction."""
        idle = self._idle[slot.served]
        same_source = idle.get(slot.source, {})
        same_source.pop(slot, None)
        if not same_source:
            idle.pop(slot.source, None)

    def release(self, slot: ConnectionSlot) -> None:
        """Free the slot of a closed connection."""
        self.mark_busy(slot)
        self._slots.discard(slot)


ProtocolFactory: TypeAlias = Callable[[ConnectionSlot], asyncio.Protocol]


class TransportOpener(Protocol):
    """Attaches a protocol to an accepted socket."""

    async def open(
        self,
        connection: socket.socket,
        protocol: asyncio.Protocol,
        *,
        slot: ConnectionSlot,
        tls: ssl.SSLContext | None,
        handshake_timeout_s: float,
        close_timeout_s: float,
    ) -> asyncio.Transport:
        """Return the protocol's transport, after the TLS handshake if any. Raises OSError."""


class Listener:
    """Accepts connections on one port. It is closed like an `asyncio.Server`."""

    def __init__(
        self,
        listener: socket.socket,
        make_protocol: ProtocolFactory,
        *,
        connections_max: Callable[[], int],
        tls: Callable[[], ssl.SSLContext | None],
        handshake_s: float,
        close_s: float,
        opener: TransportOpener | None = None,
    ) -> None:
        """Configure the listener. It accepts connections after `start`.

        Args:
            connections_max: Returns the current connection limit.
            tls: Returns the TLS context for the next connection, or None for plain TCP.
            handshake_s: Timeout of the TLS handshake.
            close_s: Timeout of the TLS shutdown.
            opener: Creates the transports instead of the event loop.
        """
        self._socket = listener
        self._make_protocol = make_protocol
        self._connections_max = connections_max
        self._tls = tls
        self._handshake_s = handshake_s
        self._close_s = close_s
        self._opener = opener
        self._opening: dict[asyncio.Task[None], socket.socket] = {}
        self._loop = asyncio.get_running_loop()
        self.connections = ConnectionTable()

    def start(self) -> None:
        """Start accepting connections. Raises `OSError`."""
        self._socket.listen(BACKLOG)
        self._loop.add_reader(self._socket, self._accept)

    def close(self) -> None:
        """Stop accepting, and abort handshakes in progress. Established connections stay open.

        The handshake tasks are not cancelled, because CPython 3.11 would leak a connection whose
        handshake has just completed.
        """
        if self._socket.fileno() >= 0:
            self._loop.remove_reader(self._socket)
            self._socket.close()
        for connection in self._opening.values():
            with contextlib.suppress(OSError):  # it may be closed already
                connection.shutdown(socket.SHUT_RDWR)

    async def wait_closed(self) -> None:
        """Wait until all handshakes in progress have finished."""
        await asyncio.gather(*self._opening, return_exceptions=True)

    def _accept(self) -> None:
        for _ in range(max(ACCEPT_BATCH_MIN, self._connections_max() // ACCEPT_BATCH_DIVISOR)):
            try:
                connection, address = self._socket.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError:  # out of file descriptors or memory
                self.connections.evict_idle()
                self._loop.remove_reader(self._socket)
                self._loop.call_later(ACCEPT_BACKOFF_S, self._resume)
                return
            self._admit(connection, client_network(address[0]))

    def _resume(self) -> None:
        if self._socket.fileno() >= 0:
            self._loop.add_reader(self._socket, self._accept)

    def _admit(self, connection: socket.socket, source: str) -> None:
        connection.setblocking(False)
        with contextlib.suppress(OSError):  # it may be closed already
            enable_keepalive(connection)
        slot = self.connections.acquire(connection, source, connections_max=self._connections_max())
        if slot is None:
            connection.close()
            return
        task = self._loop.create_task(self._open(connection, slot))
        self._opening[task] = connection
        task.add_done_callback(self._opening.pop)

    async def _open(self, connection: socket.socket, slot: ConnectionSlot) -> None:
        """Create the connection's transport, after the TLS handshake if there is one."""
        protocol, tls = self._make_protocol(slot), self._tls()
        try:
            if self._opener is not None:
                await self._opener.open(
                    connection,
                    protocol,
                    slot=slot,
                    tls=tls,
                    handshake_timeout_s=self._handshake_s,
                    close_timeout_s=self._close_s,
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
            slot.release()


def client_network(host: str) -> str:
    """Return the key under which a client address is counted.

    One host controls a whole IPv6 /64 network, so that prefix is the key. Anything else, including
    a name that a proxy has forwarded, is returned unchanged.
    """
    if ":" in host and not host.startswith("::ffff:"):
        with contextlib.suppress(OSError, ValueError):
            return socket.inet_pton(socket.AF_INET6, host.partition("%")[0])[:8].hex()
    return host
