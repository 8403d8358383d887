"""`network`: queue limits, timeouts and connection quotas."""

import asyncio
import errno
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress

import pytest

from node.replication.peers import PeerLimits
from node.replication.peers.frames import HELLO, FrameType, encode_frame, read_frame
from node.replication.peers.receiver import DirectReader, FrameReceiver
from unit.node.replication.peers.loopback import (
    allocate_ports,
    async_test,
    hello,
    make_node,
    make_nodes,
    node_id,
    raw_client,
    raw_server,
    read_until_closed,
    running,
    stall_after_hello,
    wait_connected,
)


@async_test
async def test_queue_is_limited_by_count_and_bytes() -> None:
    limits = PeerLimits(
        queue_messages_max=3, queue_bytes_max=1000, reconnect_backoff_s=(0.01, 0.05)
    )
    a, b = make_nodes("a", "b", limits=limits)
    async with running(a, b):
        await wait_connected(a, b)
        assert [a.network.send(b.id, b"x") for _ in range(5)] == [True] * 3 + [False] * 2
        await b.events.until(lambda: len(b.events.messages) == 3)
        assert [a.network.send(b.id, bytes(600)) for _ in range(2)] == [True, False]
        assert a.network.queued_bytes == 605
        await b.events.until(lambda: len(b.events.messages) == 4)
        assert a.network.queued_bytes == 0


@async_test
async def test_stalled_peer_fills_its_queue_and_times_out() -> None:
    ports = allocate_ports("a", "b")
    limits = PeerLimits(
        queue_bytes_max=4 * 1024 * 1024,
        ping_interval_s=0.1,
        idle_timeout_s=0.5,
        reconnect_backoff_s=(30.0, 30.0),
    )
    a = make_node("a", ports, limits=limits)
    async with raw_server("b", ports["b"], ["a"], stall_after_hello), running(a):
        await a.events.until(lambda: bool(a.network.connected))
        async with asyncio.timeout(20):
            while a.network.send(node_id("b"), bytes(1024 * 1024)):
                await asyncio.sleep(0)
            assert a.network.queued_bytes <= limits.queue_bytes_max
            while a.network.connected:
                await asyncio.sleep(0.01)


@async_test
async def test_pings_keep_idle_connection_alive() -> None:
    limits = PeerLimits(ping_interval_s=0.05, idle_timeout_s=1.0, reconnect_backoff_s=(0.01, 0.05))
    ports = allocate_ports("a", "b")
    pings = asyncio.Semaphore(0)

    async def answers(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> AsyncIterator[None]:
        await read_frame(reader)
        writer.write(hello("b"))
        while True:
            kind, _ = await read_frame(reader)
            assert kind is FrameType.PING
            writer.write(encode_frame(FrameType.PING))
            pings.release()
            yield

    a = make_node("a", ports, limits=limits)
    async with raw_server("b", ports["b"], ["a"], answers), running(a), asyncio.timeout(20):
        for _ in range(25):
            await pings.acquire()
        assert a.events.connected == [node_id("b")]
        assert not a.events.problems


@async_test
async def test_ping_is_echoed() -> None:
    a, _ = make_nodes("a", "b")
    async with running(a), raw_client("b", a) as (reader, writer):
        writer.write(hello("b") + encode_frame(FrameType.PING))
        assert [(await read_frame(reader))[0] for _ in range(2)] == [
            FrameType.HELLO,
            FrameType.PING,
        ]


@async_test
async def test_unsolicited_ping_replies_close_connection() -> None:
    ports = allocate_ports("a", "b")

    async def floods(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> AsyncIterator[None]:
        await read_frame(reader)
        writer.write(hello("b") + encode_frame(FrameType.PING) * 10_000)
        await reader.read()
        yield

    a = make_node("a", ports)
    async with raw_server("b", ports["b"], ["a"], floods), running(a):
        await a.events.until(lambda: bool(a.events.problems))
        code, detail = a.events.problems[0]
        assert code == "malformed" and "unsolicited reply" in detail


@async_test
async def test_member_without_hello_times_out() -> None:
    a, _ = make_nodes("a", "b", limits=PeerLimits(handshake_timeout_s=0.3))
    async with running(a), raw_client("b", a) as (reader, _):
        assert await read_until_closed(reader) == []


@async_test
async def test_connections_over_limit_are_closed_silently() -> None:
    ports = allocate_ports("a", "b")
    limits = PeerLimits(connections_max=3, reconnect_backoff_s=(0.01, 0.05))
    a = make_node("a", ports, limits=limits)
    async with running(a), AsyncExitStack() as members:
        greeted = 0
        for _ in range(6):
            with suppress(OSError, asyncio.IncompleteReadError):
                reader, writer = await members.enter_async_context(raw_client("b", a))
                writer.write(hello("b"))
                kind, _ = await read_frame(reader)
                greeted += kind is FrameType.HELLO
        assert greeted == limits.connections_max


# Slow and half-open connections.


@async_test
async def test_connection_that_tcp_keepalive_ends_is_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its ETIMEDOUT is a `TimeoutError`. Reading on would occupy the event loop for ever."""
    changes: asyncio.Queue[tuple[DirectReader, bool]] = asyncio.Queue()
    set_receiver = DirectReader.set_receiver

    def record(reader: DirectReader, receiver: FrameReceiver | None) -> None:
        set_receiver(reader, receiver)
        changes.put_nowait((reader, receiver is not None))

    monkeypatch.setattr(DirectReader, "set_receiver", record)
    a, b = make_nodes("a", "b")
    async with running(a, b), asyncio.timeout(20):
        reader, _ = await changes.get()
        reader.set_exception(OSError(errno.ETIMEDOUT, "Connection timed out"))
        while await changes.get() != (reader, False):
            pass


@async_test
async def test_small_messages_overtake_stalled_large_messages() -> None:
    ports = allocate_ports("a", "b")
    small: list[bytes] = []
    heard = asyncio.Event()

    async def reads_small_only(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> AsyncIterator[None]:
        _, payload = await read_frame(reader)
        purpose = HELLO.decode(payload).purpose
        writer.write(hello("b", purpose))
        if purpose == "bulk":
            await asyncio.Event().wait()
        while True:
            kind, payload = await read_frame(reader)
            if kind is FrameType.PING:
                writer.write(encode_frame(FrameType.PING))
            else:
                small.append(payload)
                heard.set()
            yield

    a = make_node("a", ports)
    async with raw_server("b", ports["b"], ["a"], reads_small_only), running(a):
        await a.events.until(lambda: bool(a.network.connected))
        for _ in range(8):
            assert a.network.send(node_id("b"), bytes(2 * 1024 * 1024))
        for number in range(3):
            heard.clear()
            assert a.network.send(node_id("b"), b"%d" % number)
            async with asyncio.timeout(20):
                await heard.wait()
        assert small == [b"0", b"1", b"2"]
        assert a.network.queued_bytes > 8 * 1024 * 1024


@async_test
async def test_large_messages_arrive_after_bulk_connection_breaks() -> None:
    ports = allocate_ports("a", "b")
    lengths: list[int] = []
    heard = asyncio.Event()

    async def breaks_the_first(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> AsyncIterator[None]:
        _, payload = await read_frame(reader)
        purpose = HELLO.decode(payload).purpose
        writer.write(hello("b", purpose))
        while purpose == "messages":
            await read_frame(reader)
            writer.write(encode_frame(FrameType.PING))
        _, payload = await read_frame(reader)
        lengths.append(len(payload))
        heard.set()
        yield

    a = make_node("a", ports)
    async with raw_server("b", ports["b"], ["a"], breaks_the_first), running(a):
        await a.events.until(lambda: bool(a.network.connected))
        async with asyncio.timeout(20):
            while len(lengths) < 3:
                assert a.network.send(node_id("b"), bytes(100_000))
                with suppress(TimeoutError):
                    async with asyncio.timeout(0.1):
                        await heard.wait()
                heard.clear()
        assert a.events.connected == [node_id("b")]


@async_test
async def test_steadily_arriving_frame_may_exceed_idle_timeout() -> None:
    limits = PeerLimits(
        idle_timeout_s=0.4, frame_bytes_per_s_min=1_000, reconnect_backoff_s=(30.0, 30.0)
    )
    a, _ = make_nodes("a", "b", limits=limits)
    async with running(a), raw_client("b", a) as (_, writer):
        writer.write(hello("b", "bulk"))
        data = encode_frame(FrameType.MESSAGE, bytes(2_000))
        for start in range(0, len(data), 200):
            writer.write(data[start : start + 200])
            await asyncio.sleep(0.08)
        await a.events.until(lambda: bool(a.events.messages))
        assert a.events.messages == [(node_id("b"), bytes(2_000))]


@pytest.mark.parametrize("purpose", ["messages", "bulk"])
@async_test
async def test_trickled_frame_closes_connection(purpose: str) -> None:
    limits = PeerLimits(idle_timeout_s=0.3, reconnect_backoff_s=(30.0, 30.0))
    a, _ = make_nodes("a", "b", limits=limits)
    async with running(a), raw_client("b", a) as (reader, writer):
        writer.write(hello("b", purpose))
        writer.write(encode_frame(FrameType.MESSAGE, bytes(1_000))[:50])

        async def dribble() -> None:
            while True:
                writer.write(b"x")
                await asyncio.sleep(0.05)

        dribbling = asyncio.create_task(dribble())
        assert [kind for kind, _ in await read_until_closed(reader)] == [FrameType.HELLO]
        dribbling.cancel()
        assert not a.events.messages


@async_test
async def test_trickled_hello_closes_connection() -> None:
    a, _ = make_nodes("a", "b", limits=PeerLimits(handshake_timeout_s=0.3))
    async with running(a), raw_client("b", a) as (reader, writer):
        writer.write(hello("b")[:10])

        async def dribble() -> None:
            while True:
                writer.write(b"x")
                await asyncio.sleep(0.05)

        dribbling = asyncio.create_task(dribble())
        assert await read_until_closed(reader) == []
        dribbling.cancel()


@async_test
async def test_clients_that_never_start_tls_time_out_and_block_no_member() -> None:
    limits = PeerLimits(
        handshake_timeout_s=1.0, connections_max=2, reconnect_backoff_s=(0.01, 0.05)
    )
    a, b = make_nodes("a", "b", limits=limits)
    async with running(a):
        silent = [await asyncio.open_connection("127.0.0.1", a.port) for _ in range(20)]
        try:
            silent[0][1].write(b"\x16")
            async with running(b):
                await wait_connected(a, b)
            for reader, _ in silent:
                async with asyncio.timeout(20):
                    with suppress(ConnectionResetError):
                        assert await reader.read() == b""
        finally:
            for _, writer in silent:
                writer.transport.abort()
            await asyncio.sleep(0)


@async_test
async def test_member_over_connection_quota_loses_oldest_and_blocks_no_others() -> None:
    ports = allocate_ports("a", "b", "c")
    limits = PeerLimits(
        connections_max=4, connections_per_peer_max=2, reconnect_backoff_s=(0.01, 0.05)
    )
    a, c = (make_node(name, ports, limits=limits) for name in ("a", "c"))
    async with running(a):
        members = [raw_client("b", a) for _ in range(6)]
        try:
            opened = []
            for member in members:
                reader, writer = await member.__aenter__()
                writer.write(hello("b"))
                assert (await read_frame(reader))[0] is FrameType.HELLO
                opened.append(reader)
            for reader in opened[:4]:
                assert await read_until_closed(reader) == []
            async with running(c):
                await wait_connected(a, c)
            assert not opened[4].at_eof() and not opened[5].at_eof()
        finally:
            for member in members:
                await member.__aexit__(None, None, None)
