"""`node.peers.send_queue`: queues that are full make room for what makes older messages stale."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from support import event_loop

from consensus import messages
from ledger.checkpoints import SignedCheckpoint
from node.peers import Peer, PeerLimits
from node.peers.frames import close
from node.peers.send_queue import PeerConnection
from node.peers.streams import close_gracefully
from node.peers.tls import create_tls_context
from node.replica.messages import CertificateAnnouncement, Cosignatures, coalescing_key
from unit.node.peers.loopback import node_id, tls_key, tls_seed

LIMITS = PeerLimits(queue_messages_max=4, queue_bytes_max=1_000, bulk_bytes_min=100)


@asynccontextmanager
async def connected_line() -> AsyncIterator[PeerConnection]:
    """A line with a connection whose other end says and reads nothing."""
    here, there = socket.socketpair()
    with there:
        made = PeerConnection(Peer(node_id("b"), tls_key("b"), "127.0.0.1:1"), LIMITS)
        _, made.writer = await asyncio.open_connection(sock=here)
        yield made
        made.writer.close()
        await made.writer.wait_closed()


def sent(to: PeerConnection, data: bytes, kind: str) -> tuple[int, bool]:
    """As `PeerNetwork.send` does: what was let go, and whether it is queued."""
    if to.put(data, kind):
        return 0, True
    freed = to.drop(kind) if kind else 0
    return freed, freed > 0 and to.put(data, kind)


async def _a_full_queue_makes_room() -> None:
    async with connected_line() as full:
        for number in range(3):
            assert sent(full, b"append %d" % number, "append") == (0, True)
        assert sent(full, b"large append" * 10, "append") == (0, True)
        assert full.bulk.wake.is_set()
        assert sent(full, b"newer append", "append") == (4, True)
        assert not full.bulk and not full.bulk.wake.is_set()
        assert full.bytes_total == len(b"newer append")
        assert full.small.drain() == b"newer append"


def test_a_newer_message_of_a_kind_takes_the_place_of_older_ones_in_a_full_queue() -> None:
    event_loop.run(_a_full_queue_makes_room())


async def _others_keep_their_place_and_order() -> None:
    async with connected_line() as full:
        for data, kind in ((b"1", ""), (b"2", "append"), (b"3", "vote request"), (b"4", "append")):
            assert sent(full, data, kind) == (0, True)
        assert sent(full, b"5", "heartbeat") == (0, False)
        assert full.put(b"6", "") is False
        assert sent(full, b"7", "append") == (2, True)
        assert [full.small.pop() for _ in range(3)] == [b"1", b"3", b"7"]
        assert full.bytes_total == 0


def test_other_kinds_keep_their_place_and_what_has_none_is_dropped() -> None:
    event_loop.run(_others_keep_their_place_and_order())


async def _too_large_even_then() -> None:
    async with connected_line() as full:
        assert sent(full, bytes(900), "") == (0, True)
        assert sent(full, bytes(90), "append") == (0, True)
        assert sent(full, bytes(150), "append") == (1, False)


def test_a_message_may_find_no_room_in_spite_of_what_is_let_go() -> None:
    event_loop.run(_too_large_even_then())


def test_what_a_newer_message_makes_stale() -> None:
    append = messages.Append(1, 0, 0, (), 0)
    assert (
        coalescing_key(append)
        == coalescing_key(messages.SnapshotOffer(1, 0, 0, bytes(32)))
        == "append"
    )
    assert coalescing_key(messages.AppendReply(1, 0, bytes(32))) == "append reply"
    assert coalescing_key(CertificateAnnouncement(b"")) == "certificate"
    signed = SignedCheckpoint(1, 1, bytes(32), 0, bytes(64))
    for kept in (Cosignatures((signed,)), messages.ReadReply(1, 1, 1), messages.VoteReply(1, True)):
        assert coalescing_key(kept) == ""


def test_a_connection_that_is_ending_already_can_be_ended_at_once() -> None:
    """Also on asyncio's own loop, and if the other side never answers the end of TLS."""

    def greet(listener: socket.socket) -> ssl.SSLSocket:
        accepted, _ = listener.accept()
        context = create_tls_context(tls_seed("bob"), [tls_key("ann")], server=True)
        return context.wrap_socket(accepted, server_side=True)

    async def end_twice() -> None:
        context = create_tls_context(tls_seed("ann"), [tls_key("bob")], server=False)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            greeting = asyncio.create_task(asyncio.to_thread(greet, listener))
            _, writer = await asyncio.open_connection(*listener.getsockname(), ssl=context)
            with await greeting as silent:
                connection = writer.get_extra_info("socket")
                close(writer)
                await close_gracefully(writer, PeerLimits(close_timeout_s=0.01))
                assert await asyncio.to_thread(silent.recv, 1) == b""
                assert connection.fileno() == -1

    asyncio.run(end_twice())
