"""`rpc_pool`: calls over a link that is slow, silent or crowded with transfers."""

import asyncio
import dataclasses
import os
import time
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any

import pytest
from support.stream_server import stream_server

from node.replication.peers import CallTimeout, PeerLimits, PeerUnavailable
from node.replication.peers.frames import REQUEST_BYTES_MAX
from node.replication.peers.rpc import RESPONSE_CHUNKS_MAX
from node.replication.peers.rpc_pool import TRANSFER_DIALS_MAX
from unit.node.replication.peers.loopback import (
    Node,
    allocate_ports,
    async_test,
    make_node,
    running,
    wait_connected,
)

LIMITS = PeerLimits(reconnect_backoff_s=(0.01, 0.05), call_ping_interval_s=0.05)
IDLE_TIMEOUT_S = 0.6


class Link:
    """A TCP proxy that can freeze, limit its rate, or forget connections as a firewall does.

    Attributes:
        flows: One event per connection so far, which is set while its data is forwarded.
        passes_new: Whether the data of new connections is forwarded.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self.flows: list[asyncio.Event] = []
        self.passes_new = True
        self.bytes_per_s = 10**12

    def freeze(self) -> None:
        self.passes_new = False
        for flow in self.flows:
            flow.clear()

    def thaw(self) -> None:
        self.passes_new = True
        for flow in self.flows:
            flow.set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.flows.append(flow := asyncio.Event())
        if self.passes_new:
            flow.set()
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
        try:
            await asyncio.gather(
                self._forward(flow, reader, far_writer), self._forward(flow, far_reader, writer)
            )
        finally:
            far_writer.transport.abort()

    async def _forward(
        self, flow: asyncio.Event, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            with suppress(OSError):
                while (data := await reader.read(self.bytes_per_s // 50)) and await flow.wait():
                    if writer.is_closing():
                        break
                    writer.write(data)
                    await writer.drain()
                    await asyncio.sleep(len(data) / self.bytes_per_s)
        finally:
            writer.close()


class Pair:
    """Node "a", which calls node "b" through a `Link`."""

    def __init__(self, limits: PeerLimits, server_limits: PeerLimits) -> None:
        self.ports = ports = allocate_ports("a", "b", "link")
        self.link = Link(ports["b"])
        self.gate = asyncio.Event()
        self.waiting = 0
        handlers = {"send": self._send, "wait": self._wait}
        self.a: Node = make_node("a", {"a": ports["a"], "b": ports["link"]}, limits=limits)
        self.b: Node = make_node("b", ports, dials="a", limits=server_limits, handlers=handlers)

    @property
    def is_responsive(self) -> bool:
        return self.a.network.is_responsive(self.b.id)

    async def call(self, method: str = "send", body: bytes = b"1 1", **options: Any) -> int:
        """Return the size of the response."""
        chunks = self.a.network.call(self.b.id, method, body, **{"timeout_s": 3_600} | options)
        async with asyncio.timeout(30):
            return sum([len(chunk) async for chunk in chunks])

    async def start_waiting(self, **options: Any) -> asyncio.Task[int]:
        count = self.waiting
        task = asyncio.create_task(self.call("wait", **options))
        await until(lambda: self.waiting > count)
        return task

    async def _send(self, _: bytes, body: bytes) -> AsyncIterator[bytes]:
        count, size_bytes = map(int, body.split())
        for _number in range(count):
            yield bytes(size_bytes)

    async def _wait(self, _: bytes, __: bytes) -> AsyncIterator[bytes]:
        self.waiting += 1
        try:
            await self.gate.wait()
            yield b"x"
        finally:
            self.waiting -= 1


@asynccontextmanager
async def connected_pair(
    server_limits: PeerLimits = LIMITS, **client_limits: Any
) -> AsyncIterator[Pair]:
    pair = Pair(dataclasses.replace(LIMITS, **client_limits), server_limits)
    async with running(pair.b), stream_server(pair.link.serve, pair.ports["link"]), running(pair.a):
        await wait_connected(pair.a, pair.b)
        yield pair


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        while not condition():
            await asyncio.sleep(0.01)


# Silence.


@pytest.mark.parametrize("is_open", [True, False], ids=["open connection", "while connecting"])
@async_test
async def test_frozen_peer_is_unresponsive_until_it_recovers_without_calls(is_open: bool) -> None:
    async with connected_pair() as pair:
        if is_open:
            await pair.call()
        assert pair.is_responsive and pair.a.network.is_responsive(pair.a.id)
        pair.link.freeze()
        with pytest.raises(PeerUnavailable, match=r"127\.0\.0\.1:\d+: silent for") as silent:
            await pair.call(idle_timeout_s=0.2)
        assert not isinstance(silent.value, CallTimeout)
        assert not pair.is_responsive
        pair.link.thaw()
        await until(lambda: pair.is_responsive)
        assert await pair.call() == 1


@async_test
async def test_silence_during_transfer_makes_peer_unresponsive() -> None:
    async with connected_pair(ping_interval_s=3_600) as pair:
        await pair.call()
        transfer = await pair.start_waiting(dedicated=True, idle_timeout_s=IDLE_TIMEOUT_S)
        pair.link.freeze()
        with pytest.raises(PeerUnavailable, match="silent for"):
            await transfer
        assert not pair.is_responsive
        pair.link.thaw()
        await until(lambda: pair.is_responsive)


@async_test
async def test_patient_call_outlives_silence_that_ends_another() -> None:
    async with connected_pair() as pair:
        patient = await pair.start_waiting()
        impatient = await pair.start_waiting(idle_timeout_s=IDLE_TIMEOUT_S)
        pair.link.freeze()
        with pytest.raises(PeerUnavailable, match="silent for"):
            await impatient
        pair.link.thaw()
        await until(lambda: pair.waiting == 1)
        pair.gate.set()
        assert await patient == 1


@pytest.mark.parametrize("dedicated", [False, True])
@async_test
async def test_call_to_dead_peer_fails_at_idle_timeout(dedicated: bool) -> None:
    async with connected_pair(idle_timeout_s=IDLE_TIMEOUT_S, ping_interval_s=0.1) as pair:
        call = await pair.start_waiting(dedicated=dedicated)
        pair.link.freeze()
        with pytest.raises(PeerUnavailable, match="the connection was lost: silent for"):
            await call


@async_test
async def test_idle_connection_that_a_firewall_dropped_is_replaced_before_the_next_call() -> None:
    async with connected_pair(ping_interval_s=0.1, silent_after_s=0.2) as pair:
        dropped = await pair.a.network.get_rpc_client(pair.b.id, timeout_s=20)
        pair.link.flows[-1].clear()
        await until(lambda: dropped.closed)
        assert pair.is_responsive
        assert await pair.call() == 1


@pytest.mark.parametrize("dedicated", [False, True])
@async_test
async def test_callers_do_not_queue_for_one_failing_dial_each(dedicated: bool) -> None:
    async with connected_pair(handshake_timeout_s=0.5) as pair:
        pair.link.freeze()
        before = len(pair.link.flows)
        calls = [pair.call(dedicated=dedicated) for _ in range(20)]
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert {str(error).split(": ")[-1] for error in errors} == {"the connection timed out"}
        assert len(pair.link.flows) - before == (TRANSFER_DIALS_MAX if dedicated else 1)


@async_test
async def test_refused_connection_is_named() -> None:
    ports = allocate_ports("a", "b")
    a, b = (make_node(name, ports) for name in "ab")
    async with running(a):
        with pytest.raises(PeerUnavailable, match=f"{b.port}: the connection was refused"):
            await a.network.get_rpc_client(b.id, timeout_s=20)
        assert not a.network.is_responsive(b.id)


# What is not silence.


@async_test
async def test_slow_handler_times_out_as_alive() -> None:
    async with connected_pair() as pair:
        with pytest.raises(CallTimeout):
            await pair.call("wait", timeout_s=2 * IDLE_TIMEOUT_S, idle_timeout_s=IDLE_TIMEOUT_S)
        assert pair.is_responsive


@async_test
async def test_own_stall_is_not_silence() -> None:
    async with connected_pair() as pair:
        call = await pair.start_waiting(idle_timeout_s=IDLE_TIMEOUT_S)
        pair.link.freeze()
        time.sleep(1.5 * IDLE_TIMEOUT_S)
        await asyncio.sleep(LIMITS.call_ping_interval_s)
        pair.link.thaw()
        pair.gate.set()
        assert await call == 1


@async_test
async def test_one_tls_record_may_take_longer_than_every_timeout() -> None:
    async with connected_pair() as pair:
        pair.link.bytes_per_s = 10_000
        options = {"timeout_s": IDLE_TIMEOUT_S, "idle_timeout_s": IDLE_TIMEOUT_S, "dedicated": True}
        assert await pair.call(body=b"1 15000", **options) == 15_000


@async_test
async def test_ping_behind_large_request_is_not_silence() -> None:
    async with connected_pair() as pair:
        pair.link.bytes_per_s = 200_000
        assert (
            await pair.call(
                body=b"1 1".ljust(REQUEST_BYTES_MAX - 99), idle_timeout_s=IDLE_TIMEOUT_S
            )
            == 1
        )


@async_test
async def test_rate_limit_is_not_silence() -> None:
    async with connected_pair() as pair:
        calls = [
            pair.call("wait", bytes(REQUEST_BYTES_MAX - 99), idle_timeout_s=IDLE_TIMEOUT_S)
            for _ in range(10)
        ]
        responses = asyncio.gather(*calls)
        await until(lambda: pair.waiting == len(calls) or responses.done())
        pair.gate.set()
        assert await responses == [1] * len(calls)


@async_test
async def test_backpressure_is_not_silence() -> None:
    count = 4 * RESPONSE_CHUNKS_MAX
    async with connected_pair() as pair:
        body = b"%d 50000" % count
        chunks = pair.a.network.call(
            pair.b.id, "send", body, timeout_s=20, idle_timeout_s=IDLE_TIMEOUT_S
        )
        async with aclosing(chunks):
            await anext(chunks)
            await asyncio.sleep(2 * IDLE_TIMEOUT_S)
            assert len([chunk async for chunk in chunks]) == count - 1


@async_test
async def test_write_timeout_measures_progress() -> None:
    impatient = dataclasses.replace(
        LIMITS, idle_timeout_s=IDLE_TIMEOUT_S, frame_bytes_per_s_min=10**9
    )
    async with connected_pair(impatient) as pair:
        pair.link.bytes_per_s = 8_000_000
        assert await pair.call(body=b"2 8000000", dedicated=True) == 16_000_000


# Dedicated connections.


@async_test
async def test_unread_transfer_does_not_block_other_calls() -> None:
    async with connected_pair() as pair:
        chunks = pair.a.network.call(pair.b.id, "send", b"999 50000", timeout_s=20, dedicated=True)
        async with aclosing(chunks):
            await anext(chunks)
            assert await pair.call(body=b"99 50000") == 99 * 50_000


@pytest.mark.parametrize("client_max", [12, 999])
@async_test
async def test_transfers_over_limit_wait_and_evict_nothing(client_max: int) -> None:
    count_max = 12
    assert count_max > LIMITS.connections_per_peer_max
    server_limits = dataclasses.replace(LIMITS, transfers_per_peer_max=count_max)
    async with connected_pair(server_limits, transfers_per_peer_max=client_max) as pair:
        calls = [await pair.start_waiting()]
        calls += [
            asyncio.create_task(pair.call("wait", dedicated=True)) for _ in range(count_max + 10)
        ]
        await until(lambda: pair.waiting == 1 + count_max)
        assert await pair.call() == 1
        assert pair.waiting == 1 + count_max
        pair.gate.set()
        assert await asyncio.gather(*calls) == [1] * len(calls)
        assert pair.a.events.connected == [pair.b.id]


@async_test
async def test_handshake_lost_beside_running_transfer_is_repeated() -> None:
    async with connected_pair(handshake_timeout_s=2 * IDLE_TIMEOUT_S) as pair:
        running_transfer = await pair.start_waiting(dedicated=True)
        before, pair.link.passes_new = len(pair.link.flows), False
        second = asyncio.create_task(pair.call(dedicated=True, idle_timeout_s=IDLE_TIMEOUT_S))
        await until(lambda: len(pair.link.flows) > before)
        pair.link.passes_new = True
        assert await second == 1
        pair.gate.set()
        assert await running_transfer == 1


@async_test
async def test_lost_handshake_beside_working_calls_leaves_peer_responsive() -> None:
    async with connected_pair(handshake_timeout_s=2 * IDLE_TIMEOUT_S) as pair:
        running_call = await pair.start_waiting()
        pair.link.passes_new = False
        with pytest.raises(PeerUnavailable):
            await pair.call(dedicated=True, idle_timeout_s=IDLE_TIMEOUT_S)
        assert pair.is_responsive
        pair.gate.set()
        assert await running_call == 1


@async_test
async def test_wait_for_transfer_slot_times_out_as_alive() -> None:
    async with connected_pair(transfers_per_peer_max=1) as pair:
        first = await pair.start_waiting(dedicated=True)
        with pytest.raises(CallTimeout, match="1 transfers are already in progress"):
            await pair.call(dedicated=True, timeout_s=0.05)
        await pair.a.network.stop()
        with pytest.raises(PeerUnavailable):
            await first


@async_test
async def test_transfer_cancelled_at_any_point_leaks_nothing() -> None:
    async with connected_pair(transfers_per_peer_max=1) as pair:
        descriptors = len(os.listdir("/dev/fd"))
        iterations = 0
        while not pair.waiting:
            call = asyncio.create_task(pair.call("wait", dedicated=True))
            iterations += 1
            for _ in range(iterations):
                await asyncio.sleep(0)
            call.cancel()
            await asyncio.gather(call, return_exceptions=True)
        assert await pair.call(dedicated=True) == 1
        await until(lambda: len(os.listdir("/dev/fd")) <= descriptors)
