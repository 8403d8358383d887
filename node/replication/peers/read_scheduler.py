"""Fair scheduling of socket reads on the peer port.

Anyone can send bytes that are expensive to read, such as tiny TLS records, and the event loop reads
megabytes from one connection at a time. That can take seconds and cost a leader its term. The
scheduler therefore sits below TLS and accounts for decryption and parsing together.

This requires the event loop's `SSLProtocol` class, which is private to asyncio and to uvloop.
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

CHUNK_BYTES_MAX = 256 * 1024
"""Maximum size of one read. With tiny TLS records, processing it takes about 40 ms."""

CONTENDED_CHUNK_BYTES_MAX = 32 * 1024
"""Maximum size of one read while other connections are queued."""

SMALL_CHUNK_BYTES = 1_024
"""Chunks below this size count as small. Heartbeats and most requests are small."""

READ_BURST_S = 0.02
"""How long the connections of a port may read without a pause, in seconds."""

PAUSE_S_MAX = 0.05
"""Maximum pause charged for one chunk, in seconds. A slow chunk may have had unrelated causes."""

_ChunkClass: TypeAlias = tuple[bool, bool]
"""The scheduling class of a chunk: (its connection is authenticated, it is small)."""


class ReadScheduler:
    """Round-robin scheduler and rate limiter for the socket reads of one port.

    After a burst, reading pauses for as long as it took. A connection counts as authenticated once
    it is being served, or if this node dialled it.

    Small chunks of authenticated connections bypass the queue, so a flood cannot delay a heartbeat
    that arrives on its own. This is safe because each peer has only a few connections. All other
    chunks are scheduled round-robin on three levels: by class (large authenticated, small
    unauthenticated, large unauthenticated), by source address, and by connection. A connection with
    a queued chunk is not read any further (backpressure).

    Invariant: while a chunk is queued, `_is_scheduled` is True and `_process_queue` is scheduled or
    running.

    Attributes:
        waiting: The open connections with a queued chunk, by class and source address, in
            scheduling order.
    """

    def __init__(self, clock: Callable[[], float] = time.perf_counter) -> None:
        self._clock = clock
        self._rate_limiter = RateLimiter(READ_BURST_S)
        self.waiting: dict[_ChunkClass, dict[str, dict[_Reader, None]]] = {}
        self._is_scheduled = False
        self._buffer = memoryview(bytearray(CHUNK_BYTES_MAX))

    async def open(
        self,
        connection: socket.socket,
        protocol: asyncio.Protocol,
        *,
        slot: ConnectionSlot | None,
        tls: ssl.SSLContext | None,
        handshake_timeout_s: float,
        close_timeout_s: float,
    ) -> asyncio.Transport:
        """Attach a protocol to a socket, after the TLS handshake if `tls` is given.

        Args:
            slot: The slot of an inbound connection, or None if this node dialled it.

        Returns:
            The protocol's transport.

        Raises:
            OSError: The connection or the handshake failed.
        """
        loop = asyncio.get_running_loop()
        if tls is None:
            reader = _Reader(self, protocol, slot, self._buffer)
            await loop.connect_accepted_socket(lambda: reader, connection)
            return cast("asyncio.Transport", reader.transport)
        # There is no public API for inserting a protocol between a socket and its TLS layer.
        module = uvloop.loop if isinstance(loop, uvloop.Loop) else sslproto
        protocol_class: Any = vars(module)["SSLProtocol"]
        handshake_done = loop.create_future()
        tls_protocol = protocol_class(
            *(loop, protocol, tls, handshake_done),
            server_side=slot is not None,
            ssl_handshake_timeout=handshake_timeout_s,
            ssl_shutdown_timeout=close_timeout_s,
        )
        transport = tls_protocol._get_app_transport()
        # The TLS layer buffers data that arrives during the handshake or while paused, and later
        # decrypts it outside the scheduler. So it gets only one small chunk at those times, and
        # pauses the socket at the first buffered byte.
        transport.set_read_buffer_limits(high=1)
        reader = _TlsReader(self, tls_protocol, slot, tls_protocol.get_buffer(CHUNK_BYTES_MAX))
        try:
            await loop.connect_accepted_socket(lambda: reader, connection)
            await handshake_done
            if transport.get_extra_info("ssl_object") is None:
                raise ConnectionResetError("the connection was reset during the TLS handshake")
        except BaseException:
            handshake_done.cancel()
            transport.abort()
            raise
        reader.is_consuming = transport.is_reading
        return cast("asyncio.Transport", transport)

    def add(self, reader: _Reader, size_bytes: int) -> None:
        """Deliver the chunk that a connection has just read, or queue it."""
        is_authenticated = reader.slot is None or reader.slot.served
        is_small = size_bytes < SMALL_CHUNK_BYTES
        if is_authenticated and is_small:
            reader.deliver(size_bytes)
            return
        if not self.waiting:
            started_s = self._clock()
            if not self._rate_limiter.wait_s(started_s):
                reader.deliver(size_bytes)
                self._charge(started_s)
                return
        reader.defer(size_bytes)
        sources = self.waiting.setdefault((is_authenticated, is_small), {})
        sources.setdefault(reader.source, {})[reader] = None
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._process_queue)

    def remove(self, reader: _Reader) -> None:
        """Remove a closed connection, so that queued chunks never outnumber the slots."""
        for chunk_class, sources in list(self.waiting.items()):
            readers = sources.get(reader.source, {})
            readers.pop(reader, None)
            if not readers:
                sources.pop(reader.source, None)
            if not sources:
                del self.waiting[chunk_class]

    def _process_queue(self) -> None:
        while self.waiting:
            started_s = self._clock()
            if wait_s := self._rate_limiter.wait_s(started_s):
                asyncio.get_running_loop().call_later(
                    wait_s + READ_BURST_S / 4, self._process_queue
                )
                return
            self._dequeue().deliver_deferred()
            self._charge(started_s)
        self._is_scheduled = False

    def _dequeue(self) -> _Reader:
        """Dequeue the next connection, and move its class and its source to the back."""
        chunk_class = next(iter(self.waiting))
        sources = self.waiting.pop(chunk_class)
        source = next(iter(sources))
        readers = sources.pop(source)
        reader = next(iter(readers))
        del readers[reader]
        if readers:
            sources[source] = readers
        if sources:
            self.waiting[chunk_class] = sources
        return reader

    def _charge(self, started_s: float) -> None:
        """Charge the rate limiter for a chunk's processing time plus an equally long pause."""
        elapsed_s = self._clock() - started_s
        self._rate_limiter.spend(started_s, elapsed_s + min(elapsed_s, PAUSE_S_MAX))


class _Reader(asyncio.BufferedProtocol):
    """A socket protocol that forwards chunks to the wrapped protocol when the scheduler allows.

    Attributes:
        is_consuming: Returns False while the wrapped protocol would only buffer a chunk, as TLS
            does during its handshake and while paused.
    """

    transport: Any

    def __init__(
        self,
        scheduler: ReadScheduler,
        protocol: Any,
        slot: ConnectionSlot | None,
        buffer: memoryview,
    ) -> None:
        self._scheduler = scheduler
        self._protocol = protocol
        self._buffer = buffer
        self._deferred = b""
        self.slot = slot
        self.source = "" if slot is None else slot.source
        is_plain = not isinstance(self, _TlsReader)
        self.is_consuming: Callable[[], bool] = lambda: is_plain

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = _PausableTransport(transport)
        if self.slot is not None:
            self.slot.transport = self.transport  # so it can be evicted while queued
        self._protocol.connection_made(self.transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._deferred = b""
        self._scheduler.remove(self)
        self._protocol.connection_lost(exc)

    def eof_received(self) -> Any:
        return self._protocol.eof_received()

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    def get_buffer(self, sizehint: int) -> memoryview:
        if not self.is_consuming():
            return self._buffer[:SMALL_CHUNK_BYTES]
        return self._buffer[:CONTENDED_CHUNK_BYTES_MAX] if self._scheduler.waiting else self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.transport.received_bytes += nbytes
        self._scheduler.add(self, nbytes)

    def deliver(self, size_bytes: int) -> None:
        """Deliver the chunk in the buffer."""
        self._protocol.data_received(bytes(self._buffer[:size_bytes]))

    def defer(self, size_bytes: int) -> None:
        """Save the chunk in the buffer for later delivery, and pause reading."""
        self._deferred = bytes(self._buffer[:size_bytes])  # the buffer may be shared
        self.transport.pause_reading()
        if self.slot is not None:
            self.slot.is_behind = True

    def deliver_deferred(self) -> None:
        """Deliver the saved chunk and resume reading. An error aborts only this connection."""
        chunk, self._deferred = self._deferred, b""
        if self.slot is not None:
            self.slot.is_behind = False
        try:
            if not self.transport.is_closing():
                self._buffer[: len(chunk)] = chunk
                self.deliver(len(chunk))
                self.transport.resume_reading()
        except Exception as error:  # noqa: BLE001 - as the event loop does for its own reads
            self.transport.abort()
            loop = asyncio.get_running_loop()
            loop.call_exception_handler(
                {"message": "failed to process a chunk", "exception": error}
            )


class _TlsReader(_Reader):
    """A reader that wraps the TLS protocol and reads directly into that protocol's buffer."""

    def deliver(self, size_bytes: int) -> None:
        self._protocol.buffer_updated(size_bytes)


class _PausableTransport:
    """A transport wrapper that counts pauses, so that two parties can pause it independently.

    Reading resumes once every `pause_reading` has been matched by a `resume_reading`.

    The extra info `received_bytes` and `unsent_bytes` shows progress below TLS, which passes data
    on only in whole records, and does not count what it has handed to this transport.
    """

    def __init__(self, transport: Any) -> None:
        self._transport = transport
        self._pauses = 0
        self.received_bytes = 0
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

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "received_bytes":
            return self.received_bytes
        if name == "unsent_bytes":
            return self._transport.get_write_buffer_size()
        return self._transport.get_extra_info(name, default)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)
