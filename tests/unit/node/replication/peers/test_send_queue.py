"""`send_queue`: a full queue drops messages that a newer one supersedes."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from support import event_loop

from consensus import messages
from ledger.checkpoints import SignedCheckpoint
from node.replication.peers import Peer, PeerLimits
from node.replication.peers.frames import close
from node.replication.peers.send_queue import PeerConnection
from node.replication.peers.streams import close_gracefully
from node.replication.peers.tls import create_tls_context
from node.replication.replica.messages import CertificateAnnouncement, Cosignatures, coalescing_key
from unit.node.replication.peers.loopback import node_id, tls_key, tls_seed

LIMITS = PeerLimits(queue_messages_max=4, queue_bytes_max=1_000, bulk_bytes_min=100)


@asynccontextmanager
async def stalled_connection() -> AsyncIterator[PeerConnection]:
    """Yield a `PeerConnection` whose remote end neither reads nor writes."""
    here, there = socket.socketpair()
    with there:
        connection = PeerConnection(Peer(node_id("b"), tls_key("b"), "127.0.0.1:1"), LIMITS)
        _, connection.writer = await asyncio.open_connection(sock=here)
        yield connection
        connection.writer.close()
        await connection.writer.wait_closed()


def enqueue(to: PeerConnection, data: bytes, kind: str) -> tuple[int, bool]:
    """Enqueue like `PeerNetwork.send`. Return the number dropped and whether `data` was queued."""
    bulk = len(data) >= LIMITS.bulk_bytes_min
    if to.put(data, kind, bulk=bulk):
        return 0, True
    freed = to.drop(kind) if kind else 0
    return freed, freed > 0 and to.put(data, kind, bulk=bulk)


async def _replace_stale_messages() -> None:
    async with stalled_connection() as full:
        for number in range(3):
            assert enqueue(full, b"append %d" % number, "append") == (0, True)
        assert enqueue(full, b"large append" * 10, "append") == (0, True)
        assert full.bulk.wake.is_set()
        assert enqueue(full, b"newer append", "append") == (4, True)
        assert not full.bulk and not full.bulk.wake.is_set()
        assert full.bytes_total == len(b"newer append")
        assert full.small.drain() == b"newer append"


def test_newer_message_replaces_older_ones_of_same_kind_in_full_queue() -> None:
    event_loop.run(_replace_stale_messages())


async def _preserve_other_kinds() -> None:
    async with stalled_connection() as full:
        for data, kind in ((b"1", ""), (b"2", "append"), (b"3", "vote request"), (b"4", "append")):
            assert enqueue(full, data, kind) == (0, True)
        assert enqueue(full, b"5", "heartbeat") == (0, False)
        assert full.put(b"6", "") is False
        assert enqueue(full, b"7", "append") == (2, True)
        assert [full.small.pop() for _ in range(3)] == [b"1", b"3", b"7"]
        assert full.bytes_total == 0


def test_other_kinds_keep_their_order_in_full_queue() -> None:
    event_loop.run(_preserve_other_kinds())


async def _drop_oversized_message() -> None:
    async with stalled_connection() as full:
        assert enqueue(full, bytes(900), "") == (0, True)
        assert enqueue(full, bytes(90), "append") == (0, True)
        assert enqueue(full, bytes(150), "append") == (1, False)


def test_message_is_dropped_if_eviction_frees_too_little() -> None:
    event_loop.run(_drop_oversized_message())


def test_coalescing_keys() -> None:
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


def test_closing_connection_can_be_aborted() -> None:
    """Also on asyncio's default loop, and when the peer never completes the TLS shutdown."""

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
