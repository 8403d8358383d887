"""Acceptance of connections within limits, for the apps' port and for the peers'.

The loop's own servers accept until the process has no descriptor left. Then the store cannot open
its next file. Under TLS they also report no connection before its handshake is over. So a port
accepts here, by these rules:

1. A port holds at most a fixed part of the process's descriptors. The rest is for the store, the
   peers and the sources. The system's limit is read anew each time, because it can change.
2. A connection *waits* until a client with a right to be served asks for something on it. While the
   port is full, a new connection replaces a waiting one: the oldest of the source address that has
   the most. So silent connections keep nobody out.
3. If every connection is being served, a new one is refused.
4. The connections of a port read piece by piece, in turns (`ReadTurns`).
"""

import asyncio
import contextlib
import resource
import socket
import ssl
import time
from asyncio import sslproto
from collections.abc import Callable, Iterator
from typing import Any, Protocol, TypeAlias, cast

import uvloop

from node.errors import cannot_listen

BACKLOG = 1_024
"""Connections that the system completes before they are accepted."""

ACCEPTED_AT_ONCE = 8
"""Limit of connections that are accepted before the loop does other work."""

PAUSE_S = 0.1
"""Seconds for which a port accepts nothing after the system had no descriptor for it."""

DESCRIPTORS_WANTED = 65_536
"""Limit of open files to which the process raises its own, as far as the system allows."""


def raise_descriptor_limit() -> int:
    """Let the process open as many files as the system allows. Returns their number."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = DESCRIPTORS_WANTED if hard == resource.RLIM_INFINITY else hard
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return descriptors_max()


def descriptors_max() -> int:
    """Return how many files and connections the process may have open now."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return DESCRIPTORS_WANTED if soft == resource.RLIM_INFINITY else soft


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
        raise cannot_listen(what, setting, f"{host}:{port}", error) from None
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


class ConnectionPlace:
    """One connection's place at a port. Its protocol calls `leave` at its end.

    transport: None until the connection is open. served: True once a client with a token was
    served. has_asked: True once a request without one came. turn: for which a request waits;
    False is its result if the connection ends first. is_over: True once the connection has ended.
    is_behind: True while bytes that have arrived wait for their turn.
    """

    def __init__(self, places: "Places", connection: socket.socket, source: str) -> None:
        self._places = places
        self._connection = connection
        self.source = source
        self.transport: asyncio.Transport | None = None
        self.served = False
        self.has_asked = False
        self.turn: asyncio.Future[bool] | None = None
        self.is_over = False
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
        """Free the place, because the connection is over. A request that waits ends."""
        self._places.leave(self)
        self.is_over = True
        if self.turn is not None and not self.turn.done():
            self.turn.set_result(False)

    def cut(self) -> None:
        """End the connection. Both sides read its end."""
        with contextlib.suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
        if self.transport is not None:  # it may read nothing now, and would not notice
            self.transport.abort()


class Places:
    """The connections of one port.

    Invariant: `_waiting` has the waiting connections by source address, the oldest first. Those on
    which nobody was served yet are apart from the others.
    """

    def __init__(self) -> None:
        self._taken: set[ConnectionPlace] = set()
        self._waiting: dict[bool, dict[str, dict[ConnectionPlace, None]]] = {False: {}, True: {}}

    def __len__(self) -> int:
        return len(self._taken)

    def take(
        self, connection: socket.socket, source: str, *, places_max: int
    ) -> ConnectionPlace | None:
        """Return a place for a new connection, or None if all connections are being served."""
        while len(self._taken) >= places_max:
            if not self.make_way():
                return None
        place = ConnectionPlace(self, connection, source)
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

    def wait(self, place: ConnectionPlace) -> None:
        """Mark a connection as waiting: nobody is served on it now."""
        if place in self._taken:
            self._waiting[place.served].setdefault(place.source, {})[place] = None

    def busy(self, place: ConnectionPlace) -> None:
        """Mark a connection as being served."""
        waiting = self._waiting[place.served]
        others = waiting.get(place.source, {})
        others.pop(place, None)
        if not others:
            waiting.pop(place.source, None)

    def leave(self, place: ConnectionPlace) -> None:
        """Free the place of a connection that is over."""
        self.busy(place)
        self._taken.discard(place)


ProtocolFactory: TypeAlias = Callable[[ConnectionPlace], asyncio.Protocol]


class Acceptor:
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
        reading: "ReadTurns",
        refusal: bytes = b"",
    ) -> None:
        """Prepare to accept; `start` begins.

        places_max: returns the limit of connections. tls: returns the next connection's context.
        handshake_s, close_s: longest time of a TLS handshake, and of its end. reading: the turns
        of its connections. refusal: sent to a connection without a place, if there is no TLS.
        """
        self._listener = listener
        self._make_protocol = make_protocol
        self._places_max = places_max
        self._tls = tls
        self._handshake_s = handshake_s
        self._close_s = close_s
        self._reading = reading
        self._refusal = refusal
        self._opening: dict[asyncio.Task[None], socket.socket] = {}
        self._loop = asyncio.get_running_loop()
        self.places = Places()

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
            self._take(connection, _source(address))

    def _resume(self) -> None:
        if self._listener.fileno() >= 0:
            self._loop.add_reader(self._listener, self._accept)

    def _take(self, connection: socket.socket, source: str) -> None:
        connection.setblocking(False)
        with contextlib.suppress(OSError):  # it may have ended already
            notice_silence(connection)
        place = self.places.take(connection, source, places_max=self._places_max())
        if place is None:
            with contextlib.suppress(OSError):
                if self._refusal and self._tls() is None:
                    connection.send(self._refusal)
            connection.close()
            return
        task = self._loop.create_task(self._open(connection, place))
        self._opening[task] = connection
        task.add_done_callback(self._opening.pop)

    async def _open(self, connection: socket.socket, place: ConnectionPlace) -> None:
        """Make the connection's transport, under TLS after the handshake."""
        try:
            await self._reading.open(
                connection,
                self._make_protocol(place),
                place=place,
                tls=self._tls(),
                handshake_s=self._handshake_s,
                close_s=self._close_s,
            )
        except OSError:
            # There is nothing to say of a stranger that does not finish its handshake.
            place.leave()


def _source(address: tuple[str | int, ...]) -> str:
    """Return the owner of an address. One host has a whole /64 of IPv6 addresses."""
    host = str(address[0])
    if ":" not in host or host.startswith("::ffff:"):
        return host
    return socket.inet_pton(socket.AF_INET6, host.partition("%")[0])[:8].hex()


# Small writes to one connection leave together.
#
# Each write is a call of the system and wakes the reader. That costs more than making the few bytes
# of an answer.

GATHERED_BYTES_MAX = 64 * 1024
"""Limit of bytes that wait until the loop's iteration ends. Beyond it they leave at once."""


class ByteWriter(Protocol):
    """A stream's writer, or a transport."""

    def write(self, data: bytes) -> None:
        """Write without waiting."""

    def is_closing(self) -> bool:
        """Return True if the connection has ended or is about to."""


class Gathered:
    """The bytes that are written to a connection in one iteration of the loop."""

    __slots__ = ("_size_bytes", "_waiting", "_writer")

    def __init__(self, writer: ByteWriter) -> None:
        self._writer = writer
        self._waiting: list[bytes] = []
        self._size_bytes = 0

    def add(self, data: bytes) -> None:
        """Add bytes. They leave with the next flush, at the latest when this iteration is over."""
        if not self._waiting:
            asyncio.get_running_loop().call_soon(self.flush)
        self._waiting.append(data)
        self._size_bytes += len(data)
        if self._size_bytes > GATHERED_BYTES_MAX:
            self.flush()

    def flush(self, data: bytes = b"") -> None:
        """Write the waiting bytes and `data` now. A connection that has ended gets nothing."""
        waiting, self._waiting, self._size_bytes = self._waiting, [], 0
        if data:
            waiting.append(data)
        if waiting and not self._writer.is_closing():
            self._writer.write(waiting[0] if len(waiting) == 1 else b"".join(waiting))


class Pace:
    """A limit of work over time: the generic cell rate algorithm (ITU-T I.371, Annex A).

    Each piece of work costs seconds. The sum may run ahead of the clock by at most `burst_s`, plus
    the last piece. All times are seconds of the caller's clock, which only runs forward.
    """

    __slots__ = ("_burst_s", "_paid_s")

    def __init__(self, burst_s: float) -> None:
        self._burst_s = burst_s
        self._paid_s = float("-inf")

    def wait_s(self, now_s: float) -> float:
        """Return the seconds until the next piece may begin, 0 if it may begin now."""
        return max(0.0, self._paid_s - self._burst_s - now_s)

    def spend(self, now_s: float, cost_s: float) -> None:
        """Count a piece of work, cost_s ≥ 0. An idle time before it earns nothing."""
        self._paid_s = max(self._paid_s, now_s) + cost_s


# Turns in which connections read.
#
# Everybody can send bytes that are slow to read: tiny TLS records, chunks or trailers. The loop
# reads megabytes of one connection at a time. That took seconds, and a leader lost its term. So the
# turns lie below TLS, and count the time of decrypting and parsing together.

FREE_PIECE_BYTES = 256 * 1024
"""Limit of the bytes that a connection reads at a time. Tiny TLS records make that some 40 ms."""

PIECE_BYTES = 32 * 1024
"""The same limit while others wait for their turn."""

SHORT_BYTES = 1_024
"""A piece is short if it has fewer bytes. Heartbeats and most requests are that short."""

READING_BURST_S = 0.02
"""Seconds for which the connections of a port may read without a pause."""

PIECE_S_MAX = 0.05
"""Limit of the pause for one piece, in seconds. Other work may have delayed a slower piece."""

_Kind: TypeAlias = tuple[bool, bool]
"""The kind of a piece: whether its connection is known, and whether it is short."""


class ReadTurns:
    """The turns of the connections of one port. After a burst, they pause as long as they read.

    A connection is known if it was served, or if this node has dialled it. Four kinds of pieces
    take turns: short and long pieces, of known connections and of others. Within a kind the source
    addresses take turns, and then their connections. A connection whose piece waits reads no more.

    With `few_known`, short pieces of known connections never wait, so no flood delays a heartbeat
    that arrives alone. Otherwise they are read at once within a pace of their own, and take turns
    beyond it. Each pace allows half of the time. Both together may fill it, but only in bursts
    between which the loop does its other work.

    waiting: the open connections whose pieces wait, by kind and source, the next one first.
    Invariant: while a piece waits, `_is_due` is True: `_go_on` is scheduled or runs.
    """

    def __init__(
        self, clock: Callable[[], float] = time.perf_counter, *, few_known: bool = False
    ) -> None:
        """few_known: True if each sender may have only a few known connections, as a peer does."""
        self._clock = clock
        self.few_known = few_known
        self._pace, self._short_pace = Pace(READING_BURST_S), Pace(READING_BURST_S)
        self.waiting: dict[_Kind, dict[str, dict[_Reader, None]]] = {}
        self._is_due = False
        self._buffer = memoryview(bytearray(FREE_PIECE_BYTES))

    async def open(
        self,
        connection: socket.socket,
        protocol: asyncio.Protocol,
        *,
        place: ConnectionPlace | None,
        tls: ssl.SSLContext | None,
        handshake_s: float,
        close_s: float,
    ) -> asyncio.Transport:
        """Give a connection to its protocol, under TLS after the handshake. Raises OSError.

        place: of an accepted connection, None if this node has dialled. handshake_s, close_s:
        longest time of a TLS handshake, and of its end. Returns the protocol's transport.
        """
        loop = asyncio.get_running_loop()
        if tls is None:
            reader = _Reader(self, protocol, place, self._buffer)
            await loop.connect_accepted_socket(lambda: reader, connection)
            return cast("asyncio.Transport", reader.transport)
        # No public interface puts a protocol between a socket and its TLS.
        kind: Any = vars(uvloop.loop if isinstance(loop, uvloop.Loop) else sslproto)["SSLProtocol"]
        has_shaken_hands = loop.create_future()
        secured = kind(
            *(loop, protocol, tls, has_shaken_hands),
            server_side=place is not None,
            ssl_handshake_timeout=handshake_s,
            ssl_shutdown_timeout=close_s,
        )
        transport = secured._get_app_transport()
        # TLS keeps what comes with its handshake or during a pause, and decrypts it outside a turn.
        # So it gets one short piece then, and stops the socket at its first byte.
        transport.set_read_buffer_limits(high=1)
        reader = _SecuredReader(self, secured, place, secured.get_buffer(FREE_PIECE_BYTES))
        try:
            await loop.connect_accepted_socket(lambda: reader, connection)
            await has_shaken_hands
            if transport.get_extra_info("ssl_object") is None:
                raise ConnectionResetError("the connection was cut in its handshake")
        except BaseException:
            has_shaken_hands.cancel()
            transport.abort()
            raise
        reader.takes_at_once = transport.is_reading
        return cast("asyncio.Transport", transport)

    def add(self, reader: "_Reader", size_bytes: int) -> None:
        """Let a connection take the piece that it has just read, now or in its turn."""
        is_known = reader.place is None or reader.place.served
        is_short = size_bytes < SHORT_BYTES
        pace = self._short_pace if is_known and is_short else self._pace
        if pace is self._short_pace or not self.waiting:
            began_s = self._clock()
            if not pace.wait_s(began_s):
                reader.take(size_bytes)
                self._count(pace, began_s)
                return
        reader.keep(size_bytes)
        sources = self.waiting.setdefault((is_known, is_short), {})
        sources.setdefault(reader.source, {})[reader] = None
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._go_on)

    def remove(self, reader: "_Reader") -> None:
        """Forget a connection that has ended. So no more pieces wait than the port has places."""
        for kind, sources in list(self.waiting.items()):
            readers = sources.get(reader.source, {})
            readers.pop(reader, None)
            if not readers:
                sources.pop(reader.source, None)
            if not sources:
                del self.waiting[kind]

    def _go_on(self) -> None:
        while self.waiting:
            began_s = self._clock()
            if wait_s := self._pace.wait_s(began_s):
                asyncio.get_running_loop().call_later(wait_s + READING_BURST_S / 4, self._go_on)
                return
            self._next().take_kept()
            self._count(self._pace, began_s)
        self._is_due = False

    def _next(self) -> "_Reader":
        """Return the connection whose turn it is. Its kind and its source go to the end."""
        kind = next(iter(self.waiting))
        sources = self.waiting.pop(kind)
        source = next(iter(sources))
        readers = sources.pop(source)
        reader = next(iter(readers))
        del readers[reader]
        if readers:
            sources[source] = readers
        if sources:
            self.waiting[kind] = sources
        return reader

    def _count(self, pace: Pace, began_s: float) -> None:
        """Count the time of a piece, and as much again for a pause."""
        took_s = self._clock() - began_s
        pace.spend(began_s, took_s + min(took_s, PIECE_S_MAX))


class _Reader(asyncio.BufferedProtocol):
    """The protocol of a socket, which passes its pieces on to the real protocol in their turns.

    buffer: takes each piece. takes_at_once(): False while the real protocol would only store one.
    TLS does that during its handshake and during a pause.
    """

    transport: Any

    def __init__(
        self, turns: ReadTurns, protocol: Any, place: ConnectionPlace | None, buffer: memoryview
    ) -> None:
        self._turns = turns
        self._protocol = protocol
        self._buffer = buffer
        self._kept = b""
        self.place = place
        self.source = "" if place is None else place.source
        is_plain = not isinstance(self, _SecuredReader)
        self.takes_at_once: Callable[[], bool] = lambda: is_plain

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = _Pausable(transport)
        if self.place is not None:
            self.place.transport = self.transport  # so it can be cut while its piece waits
        self._protocol.connection_made(self.transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._kept = b""
        self._turns.remove(self)
        self._protocol.connection_lost(exc)

    def eof_received(self) -> Any:
        return self._protocol.eof_received()

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    def get_buffer(self, sizehint: int) -> memoryview:
        if not self.takes_at_once():
            return self._buffer[:SHORT_BYTES]
        return self._buffer[:PIECE_BYTES] if self._turns.waiting else self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        place = self.place
        if nbytes < SHORT_BYTES and self._turns.few_known and (place is None or place.served):
            self.take(nbytes)
        else:
            self._turns.add(self, nbytes)

    def take(self, size_bytes: int) -> None:
        """Pass on the piece in the buffer."""
        self._protocol.data_received(bytes(self._buffer[:size_bytes]))

    def keep(self, size_bytes: int) -> None:
        """Keep the piece in the buffer until its turn, and read no more."""
        self._kept = bytes(self._buffer[:size_bytes])  # other connections may share the buffer
        self.transport.pause_reading()
        if self.place is not None:
            self.place.is_behind = True

    def take_kept(self) -> None:
        """Pass the kept piece on, and read again. A fault ends only this connection."""
        piece, self._kept = self._kept, b""
        if self.place is not None:
            self.place.is_behind = False
        try:
            if not self.transport.is_closing():
                self._buffer[: len(piece)] = piece
                self.take(len(piece))
                self.transport.resume_reading()
        except Exception as error:  # noqa: BLE001 - the loop does the same for a piece that it reads
            self.transport.abort()
            loop = asyncio.get_running_loop()
            loop.call_exception_handler({"message": "a piece was not read", "exception": error})


class _SecuredReader(_Reader):
    """A reader whose real protocol is TLS. The buffer belongs to that protocol."""

    def take(self, size_bytes: int) -> None:
        self._protocol.buffer_updated(size_bytes)


class _Pausable:
    """A transport that reads only while neither its reader nor its protocol has paused it.

    It counts the pauses. So each caller resumes once for each of its pauses.
    """

    def __init__(self, transport: Any) -> None:
        self._transport = transport
        self._pauses = 0
        self.write = transport.write
        self.is_closing = transport.is_closing

    def pause_reading(self) -> None:
        self._pauses += 1
        if self._pauses == 1 and not self.is_closing():
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        self._pauses -= 1
        if self._pauses == 0 and not self.is_closing():
            self._transport.resume_reading()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)
