"""`network`: message delivery, reconnection and membership changes."""

import asyncio

import pytest

from node.errors import Unavailable
from node.replication.peers import Peer
from node.replication.peers.frames import FRAME_BYTES_MAX
from unit.node.replication.peers.loopback import (
    FAST_RECONNECT,
    allocate_ports,
    async_test,
    make_node,
    make_nodes,
    node_id,
    running,
    tls_key,
    wait_connected,
)

# Delivery and reconnection.


@async_test
async def test_three_nodes_exchange_messages_in_order() -> None:
    nodes = make_nodes("a", "b", "c")
    async with running(*nodes):
        await wait_connected(*nodes)
        sent = [f"{number}".encode() for number in range(500)]
        for node in nodes:
            for other in nodes:
                if other is not node:
                    assert all(node.network.send(other.id, payload) for payload in sent)
        for node in nodes:
            heard = node.events
            await heard.until(lambda h=heard: len(h.messages) == 1000)
            for other in nodes:
                if other is not node:
                    assert [text for who, text in heard.messages if who == other.id] == sent
    assert not any(node.events.problems for node in nodes)


@async_test
async def test_deferred_message_is_sent_with_next_message_or_after_delay() -> None:
    one, other = make_nodes("a", "b")
    async with running(one, other):
        await wait_connected(one, other)
        assert one.network.queue(other.id, b"first", deferred=True)
        one.network.flush()
        assert one.network.queued_bytes
        one.network.queue(other.id, b"second")
        one.network.flush()
        assert not one.network.queued_bytes
        await other.events.until(lambda: len(other.events.messages) == 2)
        one.network.queue(other.id, b"third", deferred=True)
        await other.events.until(lambda: len(other.events.messages) == 3)
    assert [text for _, text in other.events.messages] == [b"first", b"second", b"third"]


@async_test
async def test_largest_message_arrives_and_oversized_one_is_dropped() -> None:
    a, b = make_nodes("a", "b")
    async with running(a, b):
        await wait_connected(a, b)
        assert not a.network.send(b.id, bytes(FRAME_BYTES_MAX))
        assert a.network.send(b.id, bytes(FRAME_BYTES_MAX - 1))
        await b.events.until(lambda: len(b.events.messages) == 1)
        assert len(b.events.messages[0][1]) == FRAME_BYTES_MAX - 1
        assert a.network.queued_bytes == 0


@async_test
async def test_nodes_start_in_any_order_and_reconnect_after_restart() -> None:
    ports = allocate_ports("a", "b")
    a = make_node("a", ports)
    async with running(a):
        assert not a.network.send(node_id("b"), b"nobody there")
        for life in range(3):
            b = make_node("b", ports)
            async with running(b):
                await wait_connected(a, b)
                assert a.network.send(b.id, b"life %d" % life)
                await b.events.until(lambda h=b.events: bool(h.messages))
                assert b.events.messages == [(a.id, b"life %d" % life)]
            while a.network.connected:
                await asyncio.sleep(0)
        assert a.events.connected == [b.id] * 3


@async_test
async def test_returning_node_cancels_peers_reconnect_backoff(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    backs_off = asyncio.Event()

    def for_ever(seconds: float) -> float:
        if seconds <= FAST_RECONNECT.reconnect_backoff_s[0]:
            return seconds
        backs_off.set()
        return 3_600.0

    monkeypatch.setattr("node.replication.peers.outbound._jittered", for_ever)
    a, b = make_nodes("a", "b")
    async with running(a):
        await backs_off.wait()
        async with running(b):
            await a.events.until(lambda: a.events.connected == [b.id])
            assert a.network.send(b.id, b"welcome back")


@async_test
async def test_messages_sent_before_stop_are_delivered() -> None:
    a, b = make_nodes("a", "b")
    async with running(b):
        async with running(a):
            await wait_connected(a, b)
            assert a.network.send(b.id, b"I step down")
        await b.events.until(lambda: b.events.messages == [(a.id, b"I step down")])


@async_test
async def test_stop_closes_port_and_leaks_no_tasks() -> None:
    a, b = make_nodes("a", "b")
    before = asyncio.all_tasks()
    async with running(a, b):
        await wait_connected(a, b)
    assert a.network.connected == frozenset()
    assert not a.network.send(b.id, b"too late")
    with pytest.raises(OSError):
        await asyncio.open_connection("127.0.0.1", a.port)
    await asyncio.sleep(0)
    assert asyncio.all_tasks() == before


@async_test
async def test_port_in_use_is_reported_with_remedy() -> None:
    (a,) = make_nodes("a")
    same = make_node("b", {"b": a.port})
    async with running(a):
        with pytest.raises(
            Unavailable, match=f"cannot listen for peers on 127.0.0.1:{a.port}"
        ) as e:
            await same.network.start()
        assert "rpc.listen" in e.value.remedy
        await same.network.stop()


@async_test
async def test_send_to_unknown_peer_fails() -> None:
    (a,) = make_nodes("a")
    async with running(a):
        assert not a.network.send(node_id("stranger"), b"x")
        assert not a.network.send(a.id, b"x")


# Membership changes.


def peer_of(name: str, ports: dict[str, int]) -> Peer:
    return Peer(node_id(name), tls_key(name), f"127.0.0.1:{ports[name]}")


@async_test
async def test_added_member_is_connected_and_removed_member_is_disconnected() -> None:
    ports = allocate_ports("a", "b", "c")
    a = make_node("a", ports, dials=["b"])
    b = make_node("b", ports, dials=["a"])
    c = make_node("c", ports)
    async with running(a, b, c):
        await wait_connected(a, b)
        assert not c.network.connected
        a.network.update([peer_of("b", ports), peer_of("c", ports)])
        b.network.update([peer_of("a", ports), peer_of("c", ports)])
        await wait_connected(a, b, c)
        assert a.events.connected.count(b.id) == 1
        assert a.network.send(c.id, b"the last word")
        a.network.update([peer_of("b", ports)])
        await c.events.until(lambda: (a.id, b"the last word") in c.events.messages)
        async with asyncio.timeout(10):
            while a.id in c.network.connected:
                await asyncio.sleep(0.01)
        assert not a.network.send(c.id, b"x")
        assert c.id not in a.network.connected
        assert a.network.send(b.id, b"still here")
        await b.events.until(lambda: (a.id, b"still here") in b.events.messages)
        heard = len(a.events.connected)
        await asyncio.sleep(0.2)
        assert len(a.events.connected) == heard
        a.network.update([peer_of("b", ports), peer_of("c", ports)])
        await wait_connected(a, b, c)


@async_test
async def test_update_to_wrong_address_does_not_disconnect_peer() -> None:
    ports = allocate_ports("a", "b")
    a, b = make_node("a", ports, dials=["b"]), make_node("b", ports, dials=["a"])
    async with running(a):
        async with running(b):
            await wait_connected(a, b)
            for port in range(1, 6):
                a.network.update([Peer(b.id, tls_key("b"), f"127.0.0.1:{port}")])
            assert a.network.send(b.id, b"still here")
            await b.events.until(lambda: (a.id, b"still here") in b.events.messages)
            assert a.events.connected.count(b.id) == 1
        again = make_node("b", ports, dials=["a"])
        async with running(again):
            await wait_connected(a, again)
            await a.events.until(lambda: a.events.connected.count(b.id) == 2)


@async_test
async def test_member_is_dialled_at_updated_address() -> None:
    ports = allocate_ports("a", "b")
    a = make_node(
        "a", ports, dials=[], extra_peers=[Peer(node_id("b"), tls_key("b"), "127.0.0.1:9")]
    )
    b = make_node("b", ports)
    async with running(a, b):
        a.network.update([peer_of("b", ports)])
        await wait_connected(a, b)
