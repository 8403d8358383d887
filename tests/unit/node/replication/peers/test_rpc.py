"""`rpc`: a call yields a complete response or an error, whichever side fails."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from hashlib import sha256
from typing import Any
from unittest.mock import Mock

import pytest
from support.ports import free_ports

from node.replication.peers import CallTimeout, PeerLimits, PeerUnavailable, RpcError
from node.replication.peers.frames import (
    CHUNK,
    ERROR_RESPONSE,
    FRAME_BATCH_MAX,
    FRAME_BYTES_MAX,
    GOODBYE,
    HELLO,
    REQUEST,
    REQUEST_BYTES_MAX,
    STREAM_END,
    Chunk,
    ErrorResponse,
    FrameType,
    Goodbye,
    Request,
    StreamEnd,
    encode_format_frame,
    encode_frame,
    read_frame,
)
from node.replication.peers.rpc import (
    BURST_S,
    REQUEST_BATCH_MAX,
    REQUEST_BYTES_PER_S,
    RESPONSE_CHUNKS_MAX,
    RpcClient,
    RpcHandler,
    RpcServer,
    first_chunk,
    read_response,
)
from node.replication.peers.streams import start_tls
from node.system.rate_limit import RateLimiter
from unit.node.replication.peers.loopback import (
    Node,
    async_test,
    hello,
    make_node,
    node_id,
    raw_client,
    raw_server,
    read_until_closed,
    running,
    stall_after_hello,
)

CHUNK_BYTES = 50_000
BULK_CHUNKS = 400
"""20 MB in total, more than all buffers between the two sides can hold."""


class Provider:
    """RPC handlers that record when they are entered and closed."""

    def __init__(self) -> None:
        self.closed = asyncio.Semaphore(0)
        self.entered = asyncio.Semaphore(0)
        self.gate = asyncio.Event()
        self.chunks_sent = 0

    @property
    def handlers(self) -> dict[str, RpcHandler]:
        return {
            "echo": self.echo,
            "bulk": self.bulk,
            "wait": self.wait,
            "refuse": self.refuse,
            "fail": self.fail,
            "lose-source": self.lose_source,
            "too-large": self.too_large,
            "nothing": self.nothing,
        }

    async def echo(self, sender: bytes, body: bytes) -> AsyncIterator[bytes]:
        yield sender
        yield body

    async def bulk(self, _: bytes, body: bytes) -> AsyncIterator[bytes]:
        try:
            for number in range(BULK_CHUNKS):
                self.chunks_sent += 1
                yield number.to_bytes(4, "big") + bytes(CHUNK_BYTES - 4)
        finally:
            self.closed.release()

    async def wait(self, _: bytes, body: bytes) -> AsyncIterator[bytes]:
        self.entered.release()
        try:
            await self.gate.wait()
            yield body
        finally:
            self.closed.release()

    async def refuse(self, _: bytes, body: bytes) -> AsyncIterator[bytes]:
        yield b"some"
        raise RpcError("query-refused", body.decode())

    async def fail(self, _: bytes, body: bytes) -> AsyncIterator[bytes]:
        yield b"some"
        raise LookupError("internal detail")

    async def lose_source(self, _: bytes, body: bytes) -> AsyncIterator[bytes]:
        raise FileNotFoundError("the source is missing")
        yield b""

    async def too_large(self, _: bytes, body: bytes) -> AsyncIterator[bytes]:
        yield bytes(FRAME_BYTES_MAX)

    async def nothing(self, _: bytes, body: bytes) -> AsyncIterator[bytes]:
        return
        yield b""


@asynccontextmanager
async def consumer_and_provider(
    limits: PeerLimits | None = None,
) -> AsyncIterator[tuple[Node, Node, Provider]]:
    """Run node "a" as the client and node "b" as the server."""
    limits = limits or PeerLimits(reconnect_backoff_s=(0.01, 0.05))
    provider = Provider()
    ports = dict(zip("ab", free_ports(2), strict=True))
    a = make_node("a", ports, limits=limits)
    b = make_node("b", ports, limits=limits, handlers=provider.handlers)
    asyncio.get_running_loop().set_exception_handler(lambda *_: None)
    async with running(a, b):
        yield a, b, provider


async def call(a: Node, b: Node, method: str, body: bytes = b"") -> list[bytes]:
    return [chunk async for chunk in a.network.call(b.id, method, body, timeout_s=20)]


@async_test
async def test_handler_receives_sender_and_body() -> None:
    async with consumer_and_provider() as (a, b, _):
        assert await call(a, b, "echo", b"body") == [a.id, b"body"]
        assert await call(a, b, "nothing") == []


@async_test
async def test_large_response_arrives_complete_and_in_order() -> None:
    async with consumer_and_provider() as (a, b, provider):
        chunks = await call(a, b, "bulk")
        assert [int.from_bytes(chunk[:4], "big") for chunk in chunks] == list(range(BULK_CHUNKS))
        assert all(len(chunk) == CHUNK_BYTES for chunk in chunks)
        await provider.closed.acquire()


@async_test
async def test_response_over_callers_limit_is_aborted() -> None:
    async with consumer_and_provider() as (a, b, provider):
        chunks = a.network.call(b.id, "bulk", b"", timeout_s=20)
        with pytest.raises(RpcError, match="malformed-response"):
            await read_response(chunks, 2 * CHUNK_BYTES)
        await provider.closed.acquire()


@async_test
async def test_first_chunk_closes_call() -> None:
    async with consumer_and_provider() as (a, b, provider):
        chunks = a.network.call(b.id, "bulk", b"", timeout_s=20)
        assert await first_chunk(chunks) == bytes(CHUNK_BYTES)
        await provider.closed.acquire()
        assert await first_chunk(a.network.call(b.id, "nothing", b"", timeout_s=20)) is None


@async_test
async def test_large_request_arrives_complete() -> None:
    async with consumer_and_provider() as (a, b, _):
        body = sha256(b"seed").digest() * 8_000
        assert (await call(a, b, "echo", body))[1] == body


@async_test
async def test_slow_caller_applies_backpressure_to_handler() -> None:
    async with (
        consumer_and_provider() as (a, b, provider),
        aclosing(a.network.call(b.id, "bulk", b"", timeout_s=20)) as chunks,
    ):
        await anext(chunks)
        seen = -1
        while seen != provider.chunks_sent:
            seen = provider.chunks_sent
            await asyncio.sleep(0.1)
        assert provider.chunks_sent < BULK_CHUNKS
        assert sum([1 async for _ in chunks]) == BULK_CHUNKS - 1


@async_test
async def test_handler_error_follows_earlier_chunks_with_code_and_detail() -> None:
    async with consumer_and_provider() as (a, b, _):
        chunks = a.network.call(b.id, "refuse", b"too many rows", timeout_s=20)
        assert await anext(chunks) == b"some"
        with pytest.raises(RpcError) as refused:
            await anext(chunks)
        assert (refused.value.code, refused.value.detail) == ("query-refused", "too many rows")


@pytest.mark.parametrize("detail", ["a\x00b", "e\u0301", "x" * 5000, "\U0001f9ec" * 2000, "Zürich"])
@async_test
async def test_no_error_detail_breaks_connection(detail: str) -> None:
    async with consumer_and_provider() as (a, b, provider):
        waiting = asyncio.create_task(call(a, b, "wait", b"still here"))
        await provider.entered.acquire()
        with pytest.raises(RpcError) as refused:
            await call(a, b, "refuse", detail.encode())
        assert refused.value.code == "query-refused" and refused.value.detail
        provider.gate.set()
        assert await waiting == [b"still here"]


@pytest.mark.parametrize(
    ("method", "said"),
    [
        ("fail", "LookupError"),
        ("lose-source", "FileNotFoundError"),
        ("too-large", "AssertionError"),
    ],
)
@async_test
async def test_handler_crash_is_internal_error_without_its_message(method: str, said: str) -> None:
    async with consumer_and_provider() as (a, b, _):
        with pytest.raises(RpcError) as failed:
            await call(a, b, method)
        assert (failed.value.code, failed.value.detail) == ("internal-error", said)
        assert await call(a, b, "echo", b"goes on") == [a.id, b"goes on"]


@async_test
async def test_unknown_method_is_rejected() -> None:
    async with consumer_and_provider() as (a, b, _):
        with pytest.raises(RpcError, match="unknown-method: abolish"):
            await call(a, b, "abolish")


@async_test
async def test_concurrent_calls_are_multiplexed_on_one_connection() -> None:
    async with consumer_and_provider() as (a, b, _):
        bodies = [b"%d" % number * 1000 for number in range(100)]
        bulk = asyncio.create_task(call(a, b, "bulk"))
        answers = await asyncio.gather(*(call(a, b, "echo", body) for body in bodies))
        assert answers == [[a.id, body] for body in bodies]
        assert len(await bulk) == BULK_CHUNKS


@async_test
async def test_both_sides_call_each_other() -> None:
    provider = Provider()
    ports = dict(zip("ab", free_ports(2), strict=True))
    a, b = (make_node(name, ports, handlers=provider.handlers) for name in "ab")
    async with running(a, b):
        there, back = await asyncio.gather(call(a, b, "bulk"), call(b, a, "bulk"))
        assert len(there) == len(back) == BULK_CHUNKS


@async_test
async def test_requests_over_limit_are_rejected_until_slots_are_free() -> None:
    async with consumer_and_provider(PeerLimits(rpc_in_flight_max=2)) as (a, b, provider):
        waiting = [asyncio.create_task(call(a, b, "wait", b"x")) for _ in range(2)]
        for _ in waiting:
            await provider.entered.acquire()
        with pytest.raises(RpcError, match="busy: 2 requests are already in progress"):
            await call(a, b, "wait")
        provider.gate.set()
        assert await asyncio.gather(*waiting) == [[b"x"]] * 2
        assert await call(a, b, "wait", b"y") == [b"y"]


@async_test
async def test_cancelling_call_closes_handler() -> None:
    async with consumer_and_provider() as (a, b, provider):
        waiting = asyncio.create_task(call(a, b, "wait"))
        await provider.entered.acquire()
        waiting.cancel()
        with suppress(asyncio.CancelledError):
            await waiting
        async with asyncio.timeout(20):
            await provider.closed.acquire()
        assert await call(a, b, "echo", b"next") == [a.id, b"next"]


@async_test
async def test_abandoned_response_does_not_block_later_calls() -> None:
    async with consumer_and_provider() as (a, b, provider):
        for _ in range(3):
            async with aclosing(a.network.call(b.id, "bulk", b"", timeout_s=20)) as chunks:
                await anext(chunks)
                while provider.chunks_sent <= 2 * RESPONSE_CHUNKS_MAX:
                    await asyncio.sleep(0)
            async with asyncio.timeout(20):
                await provider.closed.acquire()
            assert await call(a, b, "echo", b"next") == [a.id, b"next"]
            provider.chunks_sent = 0


@async_test
async def test_timeout_closes_handler() -> None:
    async with consumer_and_provider() as (a, b, provider):
        assert await call(a, b, "echo", b"connected")
        with pytest.raises(CallTimeout, match="did not respond in time") as late:
            async for _ in a.network.call(b.id, "wait", b"", timeout_s=0.5):
                pass
        assert late.value.remedy
        async with asyncio.timeout(20):
            await provider.closed.acquire()


@async_test
async def test_calls_fail_while_provider_is_down_and_succeed_after_restart() -> None:
    provider = Provider()
    ports = dict(zip("ab", free_ports(2), strict=True))
    a = make_node("a", ports)
    async with running(a):
        async with running(b := make_node("b", ports, handlers=provider.handlers)):
            waiting = asyncio.create_task(call(a, b, "wait"))
            await provider.entered.acquire()
        with pytest.raises(PeerUnavailable, match="the connection was lost"):
            await waiting
        with pytest.raises(PeerUnavailable):
            await call(a, b, "echo")
        async with running(b := make_node("b", ports, handlers=provider.handlers)):
            assert await call(a, b, "echo", b"back") == [a.id, b"back"]


@async_test
async def test_calls_fail_when_calling_node_stops() -> None:
    async with consumer_and_provider() as (a, b, provider):
        waiting = asyncio.create_task(call(a, b, "wait"))
        await provider.entered.acquire()
        await a.network.stop()
        with pytest.raises(PeerUnavailable):
            await waiting
        with pytest.raises(PeerUnavailable):
            await call(a, b, "echo")
        async with asyncio.timeout(20):
            await provider.closed.acquire()


@async_test
async def test_call_to_unknown_peer_fails() -> None:
    async with consumer_and_provider() as (a, _, _):
        with pytest.raises(PeerUnavailable, match="no such peer"):
            await anext(a.network.call(node_id("stranger"), "echo", b"", timeout_s=1))


@async_test
async def test_call_fails_if_peer_is_removed_while_dialling() -> None:
    ports = dict(zip("ab", free_ports(2), strict=True))
    a = make_node("a", ports)

    async def greet(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> AsyncIterator[None]:
        _, payload = await read_frame(reader)
        if HELLO.decode(payload).purpose == "rpc":
            a.network.update([])
        writer.write(hello("b"))
        await reader.read()
        yield

    async with raw_server("b", ports["b"], "a", greet), running(a):
        with pytest.raises(PeerUnavailable, match="the peer was removed"):
            await anext(a.network.call(node_id("b"), "echo", b"", timeout_s=20))


@pytest.mark.parametrize("iterations", range(6))
@async_test
async def test_stop_during_removal_of_peer_closes_its_connections(
    iterations: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    dialled: list[asyncio.StreamWriter] = []

    async def record_writer(*arguments: Any) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await start_tls(*arguments)
        dialled.append(writer)
        return reader, writer

    monkeypatch.setattr("node.replication.peers.outbound.start_tls", record_writer)
    ports = dict(zip("ab", free_ports(2), strict=True))
    a = make_node("a", ports)
    async with raw_server("b", ports["b"], "a", stall_after_hello):
        async with running(a):
            await a.events.until(lambda: bool(a.network.connected))
            await a.network.get_rpc_client(node_id("b"), timeout_s=20)
            a.network.update([])
            for _ in range(iterations):
                await asyncio.sleep(0)
        assert [writer.is_closing() for writer in dialled] == [True, True]


# The server side, at frame level.


@asynccontextmanager
async def raw_caller(
    limits: PeerLimits | None = None,
) -> AsyncIterator[tuple[Node, Provider, asyncio.StreamReader, asyncio.StreamWriter]]:
    """Open a raw RPC connection from "a" to "b" and exchange HELLO frames."""
    async with consumer_and_provider(limits) as (_, b, provider), raw_client("a", b) as (r, w):
        w.write(hello("a", "rpc"))
        assert (await read_frame(r))[0] is FrameType.HELLO
        yield b, provider, r, w


async def read_response_frame(reader: asyncio.StreamReader) -> tuple[FrameType, bytes]:
    while (frame := await read_frame(reader))[0] is FrameType.PING:
        pass
    return frame


def request(number: int, method: str, body: bytes = b"") -> bytes:
    return encode_format_frame(FrameType.REQUEST, Request(number, method, body))


@async_test
async def test_response_is_chunks_then_end_frame_with_request_id() -> None:
    async with raw_caller() as (_, _, reader, writer):
        writer.write(request(41, "echo", b"x"))
        chunks = [CHUNK.decode((await read_response_frame(reader))[1]) for _ in range(2)]
        assert chunks == [Chunk(41, node_id("a")), Chunk(41, b"x")]
        kind, payload = await read_response_frame(reader)
        assert kind is FrameType.END and STREAM_END.decode(payload) == StreamEnd(41)


@async_test
async def test_cancel_of_finished_or_unknown_request_is_ignored() -> None:
    async with raw_caller() as (_, _, reader, writer):
        writer.write(encode_format_frame(FrameType.CANCEL, StreamEnd(5)) + request(5, "nothing"))
        assert (await read_response_frame(reader))[0] is FrameType.END
        writer.write(encode_format_frame(FrameType.CANCEL, StreamEnd(5)) + request(5, "nothing"))
        assert (await read_response_frame(reader))[0] is FrameType.END


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        (request(1, "wait") + request(1, "wait"), "request 1 is already in progress"),
        (encode_frame(FrameType.REQUEST, b"\x93"), ""),
        (encode_frame(FrameType.CANCEL, b"\x00"), ""),
        (encode_frame(FrameType.MESSAGE, b"x"), "unexpected message frame"),
        (encode_format_frame(FrameType.CHUNK, Chunk(1, b"x")), "unexpected chunk frame"),
        ((REQUEST_BYTES_MAX + 1).to_bytes(4, "big"), "allowed"),
    ],
)
@async_test
async def test_invalid_frame_closes_connection_and_its_handlers(wrong: bytes, said: str) -> None:
    async with raw_caller() as (b, provider, reader, writer):
        writer.write(request(99, "wait"))
        await provider.entered.acquire()
        writer.write(wrong)
        kind, payload = (await read_until_closed(reader))[-1]
        assert kind is FrameType.GOODBYE
        goodbye = GOODBYE.decode(payload)
        assert goodbye.code == "malformed" and said in goodbye.detail
        async with asyncio.timeout(20):
            await provider.closed.acquire()
        assert b.events.problem_codes == {"malformed"}


@async_test
async def test_client_disconnect_closes_its_handlers() -> None:
    async with raw_caller() as (_, provider, _, writer):
        writer.write(b"".join(request(number, "wait") for number in range(5)))
        for _ in range(5):
            await provider.entered.acquire()
        writer.transport.abort()
        async with asyncio.timeout(20):
            for _ in range(5):
                await provider.closed.acquire()


class BrokenWriter:
    """The writer and transport of a broken connection."""

    @property
    def transport(self) -> BrokenWriter:
        return self

    def is_closing(self) -> bool:
        return True

    def get_extra_info(self, _: str) -> None:
        return None

    def abort(self) -> None:
        pass

    async def drain(self) -> None:
        raise ConnectionResetError("Connection lost")


@async_test
async def test_request_received_just_before_disconnect_raises_no_error() -> None:
    reader, writer = asyncio.StreamReader(), BrokenWriter()
    reader.feed_data(request(1, "echo"))
    server: Any = RpcServer(b"", reader, writer, handlers={}, in_flight_max=1)  # type: ignore[arg-type]
    await server.serve()


@async_test
async def test_client_that_never_reads_is_disconnected() -> None:
    impatient = PeerLimits(idle_timeout_s=0.5, frame_bytes_per_s_min=10**9)
    async with raw_caller(impatient) as (_, provider, _, writer):
        writer.write(request(1, "bulk") + request(2, "wait"))
        async with asyncio.timeout(30):
            for _ in range(2):
                await provider.closed.acquire()
        assert provider.chunks_sent < BULK_CHUNKS


@async_test
async def test_request_over_limit_gets_busy_error_frame() -> None:
    async with raw_caller(PeerLimits(rpc_in_flight_max=1)) as (_, _, reader, writer):
        writer.write(request(1, "wait") + request(2, "wait"))
        kind, payload = await read_response_frame(reader)
        assert kind is FrameType.ERROR and ERROR_RESPONSE.decode(payload).code == "busy"
        assert ERROR_RESPONSE.decode(payload).request_id == 2


# The client side, against a misbehaving server with a valid key.


@asynccontextmanager
async def client_of_scripted_server(*replies: bytes, close: bool = False) -> AsyncIterator[Node]:
    """Yield node "a", whose peer "b" responds to its first request with `replies`."""
    ports = dict(zip("ab", free_ports(2), strict=True))

    async def talk(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> AsyncIterator[None]:
        purpose = HELLO.decode((await read_frame(reader))[1]).purpose
        writer.write(hello("b", purpose))
        if purpose != "rpc":  # the message connection is opened as well
            await reader.read()
            return
        kind, payload = await read_response_frame(reader)
        assert kind is FrameType.REQUEST and REQUEST.decode(payload).request_id == 1
        writer.write(b"".join(replies))
        await writer.drain()
        if not close:
            await reader.read()
        else:
            writer.close()
            await writer.wait_closed()
        yield

    a = make_node("a", ports)
    async with raw_server("b", ports["b"], ["a"], talk), running(a):
        yield a


async def call_b(a: Node) -> list[bytes]:
    return [chunk async for chunk in a.network.call(node_id("b"), "echo", b"", timeout_s=20)]


def chunk_frame(number: int, data: bytes) -> bytes:
    return encode_format_frame(FrameType.CHUNK, Chunk(number, data))


def end_frame(number: int) -> bytes:
    return encode_format_frame(FrameType.END, StreamEnd(number))


@pytest.mark.parametrize(
    ("reply", "said"),
    [
        (encode_frame(FrameType.CHUNK, b"\x92"), "chunk"),
        (encode_frame(FrameType.MESSAGE, b"x"), "unexpected message frame"),
        ((FRAME_BYTES_MAX + 1).to_bytes(4, "big"), "allowed"),
        (
            encode_format_frame(FrameType.GOODBYE, Goodbye("malformed", "your request")),
            "your request",
        ),
    ],
)
@async_test
async def test_invalid_response_raises_peer_unavailable(reply: bytes, said: str) -> None:
    async with client_of_scripted_server(reply) as a:
        with pytest.raises(PeerUnavailable, match=said):
            await call_b(a)


@async_test
async def test_responses_to_unknown_requests_are_ignored() -> None:
    stray = (
        chunk_frame(9, b"x")
        + end_frame(9)
        + encode_format_frame(FrameType.ERROR, ErrorResponse(9, "busy", ""))
    )
    async with client_of_scripted_server(
        stray + chunk_frame(1, b"mine") + stray + end_frame(1)
    ) as a:
        assert await call_b(a) == [b"mine"]


@async_test
async def test_truncated_response_raises_error() -> None:
    chunks = b"".join(chunk_frame(1, b"%d" % number) for number in range(5))
    async with client_of_scripted_server(chunks, close=True) as a:
        got = []
        with pytest.raises(PeerUnavailable, match="the connection was lost"):
            async for chunk in a.network.call(node_id("b"), "echo", b"", timeout_s=20):
                got.append(chunk)
        assert got == [b"0", b"1", b"2", b"3", b"4"]


@async_test
async def test_complete_response_survives_disconnect_before_it_is_read() -> None:
    count = RESPONSE_CHUNKS_MAX - 1
    chunks = b"".join(chunk_frame(1, b"%d" % number) for number in range(count))
    async with client_of_scripted_server(chunks, end_frame(1), close=True) as a:
        async with aclosing(a.network.call(node_id("b"), "echo", b"", timeout_s=20)) as answers:
            got = [await anext(answers)]
            await asyncio.sleep(0.2)
            got += [chunk async for chunk in answers]
        assert got == [b"%d" % number for number in range(count)]


# Floods.


def open_writer() -> Mock:
    """Mock the writer of an open connection whose peer accepts all bytes immediately."""
    writer = Mock(spec=asyncio.StreamWriter)
    writer.is_closing.return_value = writer.transport.is_closing.return_value = False
    writer.transport.get_write_buffer_size.return_value = 0
    return writer


async def iterations_until(is_over: Callable[[], bool]) -> int:
    """Count event loop iterations until the condition is true."""
    iterations = 0
    while not is_over():
        await asyncio.sleep(0)
        iterations += 1
    return iterations


@async_test
async def test_cancel_flood_yields_to_event_loop() -> None:
    reader = asyncio.StreamReader()
    reader.feed_data(encode_format_frame(FrameType.CANCEL, StreamEnd(1)) * 10 * FRAME_BATCH_MAX)
    reader.feed_eof()
    server = RpcServer(b"", reader, open_writer(), handlers={}, in_flight_max=1)
    serving = asyncio.create_task(server.serve())
    assert await iterations_until(serving.done) >= 10
    assert isinstance(serving.exception(), asyncio.IncompleteReadError)


@async_test
async def test_simultaneous_requests_start_in_batches() -> None:
    begun: list[bytes] = []

    async def note(_: bytes, body: bytes) -> AsyncIterator[bytes]:
        begun.append(body)
        yield body

    bodies = [b"%d" % number for number in range(3 * REQUEST_BATCH_MAX + 1)]
    reader = asyncio.StreamReader()
    reader.feed_data(b"".join(request(at + 1, "note", body) for at, body in enumerate(bodies)))
    server = RpcServer(
        b"",
        reader,
        open_writer(),
        handlers={"note": note},
        in_flight_max=100,
        rate_limiter=RateLimiter(1.0),
    )
    serving = asyncio.create_task(server.serve())
    counts = set()
    while begun != bodies and not serving.done():
        await asyncio.sleep(0)
        counts.add(len(begun))
    assert counts - {0} == {len(bodies), *range(REQUEST_BATCH_MAX, len(bodies), REQUEST_BATCH_MAX)}
    assert len(counts - {0}) < len(bodies), "several start together"
    serving.cancel()


@async_test
async def test_connections_of_one_peer_share_rate_limiter(monkeypatch: pytest.MonkeyPatch) -> None:
    spent: list[tuple[RateLimiter, float]] = []

    class RecordingLimiter(RateLimiter):
        def spend(self, now_s: float, cost_s: float) -> None:
            spent.append((self, cost_s))

    monkeypatch.setattr("node.replication.peers.inbound.RateLimiter", RecordingLimiter)
    async with consumer_and_provider() as (a, b, _):
        for _ in range(2):
            await call(a, b, "nothing", bytes(REQUEST_BYTES_MAX // 2))
            await (await a.network.get_rpc_client(b.id, timeout_s=20)).close()
    (first, cost_s), (second, _) = spent
    assert first is second
    assert cost_s == pytest.approx(REQUEST_BYTES_MAX / 2 / REQUEST_BYTES_PER_S, rel=0.01)


@async_test
async def test_request_waits_while_peer_is_rate_limited() -> None:
    provider, reader, limiter = Provider(), asyncio.StreamReader(), RateLimiter(BURST_S)
    limiter.spend(asyncio.get_running_loop().time(), 3_600)
    server = RpcServer(
        b"",
        reader,
        open_writer(),
        handlers=provider.handlers,
        in_flight_max=1,
        rate_limiter=limiter,
    )
    serving = asyncio.create_task(server.serve())
    reader.feed_data(request(1, "wait"))
    for _ in range(5):  # enough iterations for the handler to start
        await asyncio.sleep(0)
    assert provider.entered.locked()
    serving.cancel()


@async_test
async def test_request_cancelled_before_start_releases_its_slot() -> None:
    provider, reader = Provider(), asyncio.StreamReader()
    server = RpcServer(b"", reader, open_writer(), handlers=provider.handlers, in_flight_max=1)
    serving = asyncio.create_task(server.serve())
    reader.feed_data(request(1, "wait") + encode_format_frame(FrameType.CANCEL, StreamEnd(1)))
    for _ in range(5):  # enough iterations to read both frames and end the task
        await asyncio.sleep(0)
    assert provider.entered.locked()
    reader.feed_data(request(2, "wait"))
    await provider.entered.acquire()
    serving.cancel()


@pytest.mark.parametrize(
    "stray",
    [
        chunk_frame(1, b""),
        end_frame(1),
        encode_format_frame(FrameType.ERROR, ErrorResponse(1, "busy", "")),
    ],
)
@async_test
async def test_stray_response_flood_yields_to_event_loop(stray: bytes) -> None:
    reader = asyncio.StreamReader()
    reader.feed_data(stray * 10 * FRAME_BATCH_MAX)
    reader.feed_eof()
    client = RpcClient(reader, open_writer())
    assert await iterations_until(lambda: client.closed) >= 10


@async_test
async def test_chunks_after_end_frame_are_discarded() -> None:
    reader = asyncio.StreamReader()
    client = RpcClient(reader, open_writer())
    unread, other = (client.call("echo", b"", timeout_s=20) for _ in range(2))
    firsts = [asyncio.create_task(anext(each)) for each in (unread, other)]
    await asyncio.sleep(0)
    reader.feed_data(
        chunk_frame(1, b"a") + end_frame(1) + chunk_frame(1, b"late") * 2 * RESPONSE_CHUNKS_MAX
    )
    reader.feed_data(chunk_frame(2, b"b") + end_frame(2))
    assert await asyncio.gather(*firsts) == [b"a", b"b"]
    assert [chunk async for chunk in unread] == [chunk async for chunk in other] == []
    await client.close()
