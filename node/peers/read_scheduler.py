"""Fair scheduling of socket reads on the peer port.

Anyone can send bytes that are expensive to read, such as tiny TLS records, and the event loop reads
megabytes from one connection at a time. That can take seconds and cost a leader its term. The
scheduler therefore sits below TLS and accounts for decryption and parsing together.

This requires the event loop's `SSLProtocol` class, the only private interface that the node uses.
"""

import asyncio
import socket
import ssl
import time
from asyncio import sslproto
from collections.abc import Callable
from typing import Any, TypeAlias, cast

import uvloop

from node.system.listener import ConnectionSlot
from node.system.rate_limit import RateLimiter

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


class ReadScheduler:
    """The turns of the connections of one port. After a burst, they pause as long as they read.

    A connection is known if it was served, or if this node has dialled it. Three kinds of pieces
    take turns: long pieces of known connections, and short and long pieces of others.
    Within a kind the source
    addresses take turns, and then their connections. A connection whose piece waits reads no more.

    Short pieces of known connections never wait, so no flood delays a heartbeat that arrives alone.
    That is safe because each peer may have only a few connections.

    waiting: the open connections whose pieces wait, by kind and source, the next one first.
    Invariant: while a piece waits, `_is_due` is True: `_go_on` is scheduled or runs.
    """

    def __init__(self, clock: Callable[[], float] = time.perf_counter) -> None:
        self._clock = clock
        self._pace = RateLimiter(READING_BURST_S)
        self.waiting: dict[_Kind, dict[str, dict[_Reader, None]]] = {}
        self._is_due = False
        self._buffer = memoryview(bytearray(FREE_PIECE_BYTES))

    async def open(
        self,
        connection: socket.socket,
        protocol: asyncio.Protocol,
        *,
        place: ConnectionSlot | None,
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
        if is_known and is_short:
            reader.take(size_bytes)
            return
        if not self.waiting:
            began_s = self._clock()
            if not self._pace.wait_s(began_s):
                reader.take(size_bytes)
                self._count(began_s)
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
            self._count(began_s)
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

    def _count(self, began_s: float) -> None:
        """Count the time of a piece, and as much again for a pause."""
        took_s = self._clock() - began_s
        self._pace.spend(began_s, took_s + min(took_s, PIECE_S_MAX))


class _Reader(asyncio.BufferedProtocol):
    """The protocol of a socket, which passes its pieces on to the real protocol in their turns.

    buffer: takes each piece. takes_at_once(): False while the real protocol would only store one.
    TLS does that during its handshake and during a pause.
    """

    transport: Any

    def __init__(
        self, turns: ReadScheduler, protocol: Any, place: ConnectionSlot | None, buffer: memoryview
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
