"""`read_scheduler`: fair, rate-limited reading of connections, with and without TLS."""

import asyncio
import random
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
from support import event_loop

from ledger.signatures import Signer
from node.replication.peers.read_scheduler import (
    CONTENDED_CHUNK_BYTES_MAX,
    PAUSE_S_MAX,
    READ_BURST_S,
    SMALL_CHUNK_BYTES,
    ReadScheduler,
)
from node.replication.peers.tls import create_tls_context
from node.system.listener import ConnectionSlot, ConnectionTable


class Connection(asyncio.Protocol):
    """One accepted connection. `other` is the socket at the remote end."""

    def __init__(self, port: Port, name: str, other: socket.socket, slot: ConnectionSlot):
        self.port, self.name, self.other, self.slot = port, name, other, slot
        self.received = b""
        self.is_lost = False

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self.transport = transport

    def connection_lost(self, _: Exception | None) -> None:
        self.is_lost = True

    def data_received(self, data: bytes) -> None:
        self.port.chunks.append(self.name)
        self.port.now_s += self.port.chunk_s
        self.received += data
        if data == b"fault":
            raise RuntimeError("internal error")

    async def send(self, data: bytes) -> None:
        """Send bytes, and wait until the first chunk is processed or queued."""
        self.other.sendall(data)
        await until(lambda: self.slot.is_behind or bool(self.received))


class Port:
    """A scheduler on a fake clock, where processing each chunk takes `chunk_s`.

    Attributes:
        chunks: For each processed chunk, the name of its connection.
    """

    def __init__(self, chunk_s: float) -> None:
        self.chunk_s = chunk_s
        self.now_s = 0.0
        self.chunks: list[str] = []
        self.scheduler = ReadScheduler(lambda: self.now_s)
        self.connections: list[Connection] = []

    async def connect(self, name: str, source: str = "here", *, served: bool = False) -> Connection:
        own, other = socket.socketpair()
        other.setblocking(False)  # a full buffer fails instead of blocking the loop
        slot = ConnectionTable().acquire(own, source, connections_max=1)
        assert slot is not None
        slot.served = served
        self.connections.append(connection := Connection(self, name, other, slot))
        await self.scheduler.open(
            own, connection, slot=slot, tls=None, handshake_timeout_s=1, close_timeout_s=1
        )
        return connection

    async def advance(self, count: int) -> None:
        """Advance the clock past each pause until `count` chunks have been processed."""
        while (before := len(self.chunks)) < count:
            self.now_s += PAUSE_S_MAX * 1.001
            await until(lambda: len(self.chunks) > before)


@asynccontextmanager
async def busy_port(chunk_s: float = PAUSE_S_MAX) -> AsyncIterator[Port]:
    """Yield a port that has just exhausted its time budget."""
    port = Port(chunk_s)
    await (await port.connect("first")).send(b"x")
    port.chunks.clear()
    try:
        yield port
    finally:
        for each in port.connections:
            each.transport.abort()
            each.other.close()
        await until(lambda: all(each.is_lost for each in port.connections))


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.001)


LONG = bytes(SMALL_CHUNK_BYTES + 1)


@pytest.mark.parametrize(
    ("source", "served", "data"),
    [("other", False, LONG), ("here", True, LONG), ("here", False, b"short")],
    ids=["another address", "a token", "a short request"],
)
def test_other_connection_overtakes_flood(source: str, served: bool, data: bytes) -> None:
    async def scenario() -> None:
        async with busy_port() as port:
            for _ in range(4):
                await (await port.connect("flood")).send(LONG)
            await (await port.connect("app", source, served=served)).send(data)
            assert port.chunks == []
            await port.advance(5)
            assert port.chunks == ["flood", "app", "flood", "flood", "flood"]

    event_loop.run(scenario())


def test_heartbeat_bypasses_queue_and_reads_shrink_under_contention() -> None:
    async def scenario() -> None:
        async with busy_port() as port:
            flood = await port.connect("flood")
            reader = flood.transport.get_protocol()
            assert len(reader.get_buffer(-1)) > CONTENDED_CHUNK_BYTES_MAX
            await flood.send(LONG)
            await (await port.connect("leader", served=True)).send(b"heartbeat")
            assert port.chunks == ["leader"]
            assert len(reader.get_buffer(-1)) == CONTENDED_CHUNK_BYTES_MAX

    event_loop.run(scenario())


@pytest.mark.parametrize("chunk_s", [PAUSE_S_MAX, 4 * PAUSE_S_MAX, 100 * PAUSE_S_MAX])
def test_slow_chunk_is_followed_by_bounded_pause(chunk_s: float) -> None:
    async def scenario() -> None:
        async with busy_port(chunk_s) as port:
            await (await port.connect("next")).send(LONG)
            assert port.chunks == []
            await port.advance(1)

    event_loop.run(scenario())


def test_closed_connections_leave_queue() -> None:
    async def scenario() -> None:
        async with busy_port() as port:
            for source in ("here", "here", "other"):
                connection = await port.connect("gone", source)
                await connection.send(b"x")
                assert port.scheduler.waiting
                connection.slot.abort()
                await until(lambda: not port.scheduler.waiting)
            await (await port.connect("app")).send(b"x")
            await port.advance(1)
            assert port.chunks == ["app"]

    event_loop.run(scenario())


def test_queued_bytes_are_delivered_before_eof() -> None:
    async def scenario() -> None:
        async with busy_port() as port:
            connection, data = await port.connect("app"), bytes(range(256)) * 8
            await connection.send(data)
            connection.other.sendall(data[::-1])
            connection.other.close()
            await port.advance(2)
            await until(lambda: connection.is_lost)
            assert connection.received == data + data[::-1] and not connection.slot.is_behind

    event_loop.run(scenario())


def test_scheduling_does_not_resume_transport_paused_by_protocol() -> None:
    async def scenario() -> None:
        async with busy_port() as port:
            connection = await port.connect("app")
            await connection.send(LONG)
            connection.transport.pause_reading()
            await port.advance(1)
            assert not connection.transport.is_reading()
            connection.transport.resume_reading()
            assert connection.transport.is_reading()

    event_loop.run(scenario())


def test_aborted_or_failing_connection_does_not_block_others() -> None:
    async def scenario() -> None:
        errors: list[str] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, it: errors.append(it["message"]))
        async with busy_port() as port:
            cut, failing, last = [await port.connect(name) for name in ("cut", "failing", "last")]
            for each, data in ((cut, b"x"), (failing, b"fault"), (last, b"x")):
                await each.send(data)
            cut.slot.abort()
            await until(lambda: cut.is_lost)
            await port.advance(2)
            assert (port.chunks, errors) == (["failing", "last"], ["failed to process a chunk"])
            assert failing.is_lost and not last.is_lost

    event_loop.run(scenario())


RECORD_BYTES = 23
"""Size of a TLS 1.3 record with a one-byte payload (RFC 8446 §5.2)."""

KEYS = [Signer(bytes(32)).public_key]


@pytest.mark.parametrize("run", [event_loop.run, asyncio.run], ids=["uvloop", "asyncio"])
@pytest.mark.parametrize("has_dialled", [False, True])
def test_tiny_tls_records_are_rate_limited_even_after_pause(
    has_dialled: bool, run: Callable[..., None]
) -> None:
    count, taken = 1_000, {"scheduled": 0, "outside": 0}

    class TrackingScheduler(ReadScheduler):
        where = "outside"

        def add(self, reader: Any, size_bytes: int) -> None:
            self.where = "scheduled"
            super().add(reader, size_bytes)
            self.where = "outside"

    scheduler = TrackingScheduler(lambda: 0.0)

    class Counting(asyncio.Protocol):
        def data_received(self, data: bytes) -> None:
            taken[scheduler.where] += len(data)

    def handshake(other: socket.socket) -> bytes:
        """Return `count` records of one byte each."""
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = create_tls_context(bytes(32), KEYS, server=has_dialled)
        secured = context.wrap_bio(incoming, outgoing, server_side=has_dialled)
        while True:
            try:
                secured.do_handshake()
                break
            except ssl.SSLWantReadError:
                other.sendall(outgoing.read())
                incoming.write(other.recv(65_536))
        other.sendall(outgoing.read())
        for _ in range(count):
            secured.write(b"a")
        return outgoing.read()

    async def scenario() -> None:
        own, other = socket.socketpair()
        other.settimeout(30)
        other.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * count * RECORD_BYTES)
        slot = None if has_dialled else ConnectionTable().acquire(own, "here", connections_max=1)
        tls = create_tls_context(bytes(32), KEYS, server=not has_dialled)
        transport, records = await asyncio.gather(
            scheduler.open(
                own, Counting(), slot=slot, tls=tls, handshake_timeout_s=30, close_timeout_s=1
            ),
            asyncio.to_thread(handshake, other),
        )
        transport.pause_reading()
        other.sendall(records)
        await until(lambda: transport.get_read_buffer_size() > 0)  # type: ignore[attr-defined]
        transport.resume_reading()
        await until(lambda: sum(taken.values()) == count)
        transport.abort()
        other.close()
        await asyncio.sleep(0)

    run(scenario())
    assert 0 < taken["outside"] <= SMALL_CHUNK_BYTES // RECORD_BYTES


@pytest.mark.parametrize("run", [event_loop.run, asyncio.run], ids=["uvloop", "asyncio"])
def test_handshake_and_stream_complete_when_every_chunk_is_queued(
    run: Callable[..., None],
) -> None:
    data, taken = random.Random(1).randbytes(20 * CONTENDED_CHUNK_BYTES_MAX), bytearray()
    waited: list[int] = []

    class Slow(ReadScheduler):
        """A scheduler that queues every chunk, as if others had just exhausted the budget."""

        def add(self, reader: Any, size_bytes: int) -> None:
            self._rate_limiter.spend(self._clock(), 2 * READ_BURST_S)
            super().add(reader, size_bytes)
            waited.append(len(self.waiting))

    class Pausing(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            self.transport = transport

        def data_received(self, data: bytes) -> None:
            taken.extend(data)
            if self.transport.is_reading():
                self.transport.pause_reading()
                asyncio.get_running_loop().call_later(0.001, self.transport.resume_reading)

    def send(other: socket.socket) -> ssl.SSLSocket:
        secured = create_tls_context(bytes(32), KEYS, server=False).wrap_socket(other)
        secured.sendall(data)
        return secured

    async def scenario() -> None:
        own, other = socket.socketpair()
        other.settimeout(30)
        scheduler, slot = Slow(), ConnectionTable().acquire(own, "here", connections_max=1)
        tls = create_tls_context(bytes(32), KEYS, server=True)
        transport, secured = await asyncio.gather(
            scheduler.open(
                own, Pausing(), slot=slot, tls=tls, handshake_timeout_s=30, close_timeout_s=1
            ),
            asyncio.to_thread(send, other),
        )
        await until(lambda: len(taken) >= len(data))
        transport.abort()
        secured.close()
        await asyncio.sleep(0)

    run(scenario())
    assert taken == data and waited and all(waited)


def test_connection_aborted_during_handshake_fails_to_open() -> None:
    async def scenario() -> None:
        own, other = socket.socketpair()
        slot = ConnectionTable().acquire(own, "here", connections_max=1)
        assert slot is not None
        tls = create_tls_context(bytes(32), KEYS, server=True)
        opening = asyncio.create_task(
            ReadScheduler().open(
                own,
                asyncio.Protocol(),
                slot=slot,
                tls=tls,
                handshake_timeout_s=30,
                close_timeout_s=1,
            )
        )
        await until(lambda: slot.transport is not None)
        slot.abort()
        with other, pytest.raises(ConnectionResetError):
            await opening

    event_loop.run(scenario())
