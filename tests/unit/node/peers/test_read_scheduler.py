"""`node.peers.read_scheduler`: connections read piece by piece, in turns, with and without TLS."""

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
from node.peers.read_scheduler import (
    CONTENDED_CHUNK_BYTES_MAX,
    PAUSE_S_MAX,
    READ_BURST_S,
    SMALL_CHUNK_BYTES,
    ReadScheduler,
)
from node.peers.tls import create_tls_context
from node.system.listener import ConnectionSlot, ConnectionTable


class Taker(asyncio.Protocol):
    """One connection. other: the socket at its other end."""

    def __init__(self, port: "Port", name: str, other: socket.socket, place: ConnectionSlot):
        self.port, self.name, self.other, self.place = port, name, other, place
        self.taken = b""
        self.is_lost = False

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self.transport = transport

    def connection_lost(self, _: Exception | None) -> None:
        self.is_lost = True

    def data_received(self, data: bytes) -> None:
        self.port.pieces.append(self.name)
        self.port.now_s += self.port.piece_s
        self.taken += data
        if data == b"fault":
            raise RuntimeError("a fault of this node")

    async def send(self, data: bytes) -> None:
        """Send bytes, and wait until the first piece was taken or waits."""
        self.other.sendall(data)
        await until(lambda: self.place.is_behind or bool(self.taken))


class Port:
    """Turns by a clock of their own, in which each piece is slow. pieces: names of their takers."""

    def __init__(self, piece_s: float) -> None:
        self.piece_s = piece_s
        self.now_s = 0.0
        self.pieces: list[str] = []
        self.turns = ReadScheduler(lambda: self.now_s)
        self.takers: list[Taker] = []

    async def connect(self, name: str, source: str = "here", *, served: bool = False) -> Taker:
        own, other = socket.socketpair()
        other.setblocking(False)  # a full buffer fails the test, and does not stop the loop
        place = ConnectionTable().acquire(own, source, connections_max=1)
        assert place is not None
        place.served = served
        self.takers.append(taker := Taker(self, name, other, place))
        await self.turns.open(
            own, taker, slot=place, tls=None, handshake_timeout_s=1, close_timeout_s=1
        )
        return taker

    async def go_on(self, count: int) -> None:
        """End one pause after the other until so many pieces are taken."""
        while (before := len(self.pieces)) < count:
            self.now_s += PAUSE_S_MAX * 1.001
            await until(lambda: len(self.pieces) > before)


@asynccontextmanager
async def busy_port(piece_s: float = PAUSE_S_MAX) -> AsyncIterator[Port]:
    """Give a port that has just used up its time."""
    port = Port(piece_s)
    await (await port.connect("first")).send(b"x")
    port.pieces.clear()
    try:
        yield port
    finally:
        for each in port.takers:
            each.transport.abort()
            each.other.close()
        await until(lambda: all(each.is_lost for each in port.takers))


async def until(holds: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not holds():
            await asyncio.sleep(0.001)


LONG = bytes(SMALL_CHUNK_BYTES + 1)


@pytest.mark.parametrize(
    ("source", "served", "data"),
    [("other", False, LONG), ("here", True, LONG), ("here", False, b"short")],
    ids=["another address", "a token", "a short request"],
)
def test_a_connection_passes_a_flood(source: str, served: bool, data: bytes) -> None:
    async def scene() -> None:
        async with busy_port() as port:
            for _ in range(4):
                await (await port.connect("flood")).send(LONG)
            await (await port.connect("app", source, served=served)).send(data)
            assert port.pieces == []
            await port.go_on(5)
            assert port.pieces == ["flood", "app", "flood", "flood", "flood"]

    event_loop.run(scene())


def test_a_heartbeat_needs_no_turn_and_others_read_less_while_one_waits() -> None:
    async def scene() -> None:
        async with busy_port() as port:
            flood = await port.connect("flood")
            reader = flood.transport.get_protocol()
            assert len(reader.get_buffer(-1)) > CONTENDED_CHUNK_BYTES_MAX
            await flood.send(LONG)
            await (await port.connect("leader", served=True)).send(b"heartbeat")
            assert port.pieces == ["leader"]
            assert len(reader.get_buffer(-1)) == CONTENDED_CHUNK_BYTES_MAX

    event_loop.run(scene())


@pytest.mark.parametrize("piece_s", [PAUSE_S_MAX, 4 * PAUSE_S_MAX, 100 * PAUSE_S_MAX])
def test_a_pause_follows_a_slow_piece_however_slow_it_was(piece_s: float) -> None:
    async def scene() -> None:
        async with busy_port(piece_s) as port:
            await (await port.connect("next")).send(LONG)
            assert port.pieces == []
            await port.go_on(1)

    event_loop.run(scene())


def test_connections_that_have_ended_wait_for_no_turn() -> None:
    async def scene() -> None:
        async with busy_port() as port:
            for source in ("here", "here", "other"):
                taker = await port.connect("gone", source)
                await taker.send(b"x")
                assert port.turns.waiting
                taker.place.abort()
                await until(lambda: not port.turns.waiting)
            await (await port.connect("app")).send(b"x")
            await port.go_on(1)
            assert port.pieces == ["app"]

    event_loop.run(scene())


def test_bytes_that_wait_arrive_whole_and_before_the_end() -> None:
    async def scene() -> None:
        async with busy_port() as port:
            taker, data = await port.connect("app"), bytes(range(256)) * 8
            await taker.send(data)
            taker.other.sendall(data[::-1])
            taker.other.close()
            await port.go_on(2)
            await until(lambda: taker.is_lost)
            assert taker.taken == data + data[::-1] and not taker.place.is_behind

    event_loop.run(scene())


def test_a_turn_does_not_end_the_pause_that_a_protocol_wants() -> None:
    async def scene() -> None:
        async with busy_port() as port:
            taker = await port.connect("app")
            await taker.send(LONG)
            taker.transport.pause_reading()
            await port.go_on(1)
            assert not taker.transport.is_reading()
            taker.transport.resume_reading()
            assert taker.transport.is_reading()

    event_loop.run(scene())


def test_a_connection_that_is_cut_or_fails_while_it_waits_holds_up_no_other() -> None:
    async def scene() -> None:
        faults: list[str] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, it: faults.append(it["message"]))
        async with busy_port() as port:
            cut, failing, last = [await port.connect(name) for name in ("cut", "failing", "last")]
            for each, data in ((cut, b"x"), (failing, b"fault"), (last, b"x")):
                await each.send(data)
            cut.place.abort()
            await until(lambda: cut.is_lost)
            await port.go_on(2)
            assert (port.pieces, faults) == (["failing", "last"], ["failed to process a chunk"])
            assert failing.is_lost and not last.is_lost

    event_loop.run(scene())


RECORD_BYTES = 23
"""Size of a TLS 1.3 record with one byte (RFC 8446 §5.2)."""

KEYS = [Signer(bytes(32)).public_key]


@pytest.mark.parametrize("run", [event_loop.run, asyncio.run], ids=["uvloop", "asyncio"])
@pytest.mark.parametrize("has_dialled", [False, True])
def test_tiny_records_are_decrypted_in_turns_also_after_a_pause(
    has_dialled: bool, run: Callable[..., None]
) -> None:
    count, taken = 1_000, {"in a turn": 0, "outside": 0}

    class Watched(ReadScheduler):
        where = "outside"

        def add(self, reader: Any, size_bytes: int) -> None:
            self.where = "in a turn"
            super().add(reader, size_bytes)
            self.where = "outside"

    turns = Watched(lambda: 0.0)

    class Counting(asyncio.Protocol):
        def data_received(self, data: bytes) -> None:
            taken[turns.where] += len(data)

    def shake_hands(other: socket.socket) -> bytes:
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

    async def scene() -> None:
        own, other = socket.socketpair()
        other.settimeout(30)
        other.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * count * RECORD_BYTES)
        place = None if has_dialled else ConnectionTable().acquire(own, "here", connections_max=1)
        tls = create_tls_context(bytes(32), KEYS, server=not has_dialled)
        transport, records = await asyncio.gather(
            turns.open(
                own, Counting(), slot=place, tls=tls, handshake_timeout_s=30, close_timeout_s=1
            ),
            asyncio.to_thread(shake_hands, other),
        )
        transport.pause_reading()
        other.sendall(records)
        await until(lambda: transport.get_read_buffer_size() > 0)  # type: ignore[attr-defined]
        transport.resume_reading()
        await until(lambda: sum(taken.values()) == count)
        transport.abort()
        other.close()
        await asyncio.sleep(0)

    run(scene())
    assert 0 < taken["outside"] <= SMALL_CHUNK_BYTES // RECORD_BYTES


@pytest.mark.parametrize("run", [event_loop.run, asyncio.run], ids=["uvloop", "asyncio"])
def test_a_handshake_and_a_stream_arrive_whole_if_their_pieces_wait(
    run: Callable[..., None],
) -> None:
    data, taken = random.Random(1).randbytes(20 * CONTENDED_CHUNK_BYTES_MAX), bytearray()
    waited: list[int] = []

    class Slow(ReadScheduler):
        """Turns in which every piece waits, because others have just used up the time."""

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

    async def scene() -> None:
        own, other = socket.socketpair()
        other.settimeout(30)
        turns, place = Slow(), ConnectionTable().acquire(own, "here", connections_max=1)
        tls = create_tls_context(bytes(32), KEYS, server=True)
        transport, secured = await asyncio.gather(
            turns.open(
                own, Pausing(), slot=place, tls=tls, handshake_timeout_s=30, close_timeout_s=1
            ),
            asyncio.to_thread(send, other),
        )
        await until(lambda: len(taken) >= len(data))
        transport.abort()
        secured.close()
        await asyncio.sleep(0)

    run(scene())
    assert taken == data and waited and all(waited)


def test_a_connection_that_is_cut_in_its_handshake_does_not_count_as_open() -> None:
    async def scene() -> None:
        own, other = socket.socketpair()
        place = ConnectionTable().acquire(own, "here", connections_max=1)
        assert place is not None
        tls = create_tls_context(bytes(32), KEYS, server=True)
        opening = asyncio.create_task(
            ReadScheduler().open(
                own,
                asyncio.Protocol(),
                slot=place,
                tls=tls,
                handshake_timeout_s=30,
                close_timeout_s=1,
            )
        )
        await until(lambda: place.transport is not None)
        place.abort()
        with other, pytest.raises(ConnectionResetError):
            await opening

    event_loop.run(scene())
