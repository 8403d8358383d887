"""The peer port: accepts connections, authenticates members and serves them.

The listener limits the number of connections, and the time and CPU that a TLS handshake may take.
Only a client whose key is registered on the ledger gets further. Each peer then has its own
connection limit and rate limits, so that it cannot starve the others. A connection replaces only
another of its own kind, and a transfer replaces none: it waits.
"""

import asyncio
import contextlib
import socket
import ssl
import sys
from collections import defaultdict
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any, Literal

import msgspec

from ledger.errors import Malformed
from ledger.signatures import Signer
from node.replication.peers.events import Peer, PeerEvents
from node.replication.peers.frames import (
    HELLO,
    HELLO_BYTES_MAX,
    READ_BYTES,
    FrameType,
    Goodbye,
    Hello,
    PeerLimits,
    abort,
    encode_format_frame,
    read_frame,
)
from node.replication.peers.handshake import LocalNode
from node.replication.peers.read_scheduler import ReadScheduler
from node.replication.peers.receiver import DirectReader, FrameReceiver
from node.replication.peers.rpc import BURST_S, RpcHandler, RpcServer
from node.replication.peers.send_queue import PeerConnection
from node.replication.peers.streams import CONNECTION_ERRORS, close_gracefully
from node.replication.peers.tls import add_trust_anchor, create_tls_context, get_peer_key
from node.system.listener import ConnectionSlot, Listener, bind
from node.system.rate_limit import RateLimiter
from node.system.rlimits import descriptors_max

DESCRIPTOR_DIVISOR = 4
"""Inbound connections use at most 1/DESCRIPTOR_DIVISOR of the process's file descriptors."""

TRANSFER_DIVISOR = 2
"""Transfers use at most 1/TRANSFER_DIVISOR of the inbound connections."""

UNSENT_BYTES_MAX = 64 * 1024
"""Limit on a response's unsent bytes in the kernel, which would hide a slow link's progress."""

_TCP_NOTSENT_LOWAT = 0x201 if sys.platform == "darwin" else 25
"""The socket option's number. Portable builds of Python, such as conda-forge's, lack the name."""

_Kind = Literal["handshake", "messages", "rpc", "transfer"]


class InboundServer:
    """Serves the connections that peers, or this node's operator, have dialled."""

    def __init__(
        self,
        local: LocalNode,
        *,
        limits: PeerLimits,
        events: PeerEvents,
        handlers: Mapping[str, RpcHandler],
        connections: Mapping[bytes, PeerConnection],
        read_scheduler: ReadScheduler,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        """Prepare the server. `start` opens the port.

        Args:
            handlers: The RPC methods by name.
            connections: A live view of the current peers by node id. The owner announces each
                change with `add_peer` or `remove_peer`.
            spawn: Runs a coroutine in a task that the owner cancels at shutdown.
        """
        self._local = local
        self._limits = limits
        self._events = events
        self._handlers = handlers
        self._connections = connections
        self._read_scheduler = read_scheduler
        self._spawn = spawn
        self._node_ids_by_key = {
            connection.peer.tls_key: node_id for node_id, connection in connections.items()
        }
        # Operator commands, such as `doctor`, connect with this node's own key.
        self._node_ids_by_key[Signer(local.tls_seed).public_key] = local.node_id
        self._server: Listener | None = None
        self._context: ssl.SSLContext | None = None
        self._tasks_by_peer: dict[bytes, dict[asyncio.Task[None], _Kind]] = {}
        self._transfer_slots = asyncio.Semaphore(self._connections_max() // TRANSFER_DIVISOR)
        self._transfer_slots_by_peer: defaultdict[bytes, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(limits.transfers_per_peer_max)
        )
        self._paused_until_s: dict[bytes, float] = {}
        self._rate_limiters: dict[bytes, RateLimiter] = {}

    def start(self, host: str, port: int) -> None:
        """Start listening.

        Raises:
            Unavailable: The port is in use.
        """
        self._context = create_tls_context(self._local.tls_seed, self._node_ids_by_key, server=True)
        self._server = Listener(
            bind("peers", host, port, setting="rpc.listen"),
            lambda slot: asyncio.StreamReaderProtocol(DirectReader(), partial(self._accept, slot)),
            connections_max=self._connections_max,
            tls=lambda: self._context,
            handshake_s=self._limits.handshake_timeout_s,
            close_s=self._limits.close_timeout_s,
            opener=self._read_scheduler,
        )
        self._server.start()

    async def close(self) -> None:
        """Stop listening. Established connections end when the owner cancels their tasks."""
        if self._server is not None:
            self._server.close()
            await self._server.wait_closed()

    def add_peer(self, peer: Peer) -> None:
        """Accept connections from a new peer."""
        assert self._context is not None, "the server has been started"
        self._node_ids_by_key[peer.tls_key] = peer.node_id
        add_trust_anchor(self._context, peer.tls_key)

    def remove_peer(self, peer: Peer) -> None:
        """Close a peer's connections and refuse further ones.

        Its key remains a trust anchor of the TLS context, so it is refused after the handshake.
        """
        del self._node_ids_by_key[peer.tls_key]
        for task in self._tasks_by_peer.pop(peer.node_id, {}):
            task.cancel()

    def is_connected(self, node_id: bytes) -> bool:
        """Return True if the peer has an open inbound connection."""
        return bool(self._tasks_by_peer.get(node_id))

    def _connections_max(self) -> int:
        return min(self._limits.connections_max, descriptors_max() // DESCRIPTOR_DIVISOR)

    def _accept(
        self, slot: ConnectionSlot, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Serve a connection in its own task, and close it when the task ends or never starts."""

        def on_done(task: asyncio.Task[None]) -> None:
            abort(writer)
            slot.release()
            for tasks in self._tasks_by_peer.values():
                tasks.pop(task, None)

        self._spawn(self._serve(slot, reader, writer)).add_done_callback(on_done)

    async def _serve(
        self, slot: ConnectionSlot, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            await self._authenticate(slot, reader, writer)
        except CONNECTION_ERRORS:
            pass
        finally:
            await close_gracefully(writer, self._limits)

    async def _authenticate(
        self, slot: ConnectionSlot, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        sender = self._node_ids_by_key.get(get_peer_key(writer.get_extra_info("ssl_object")))
        if sender is None:
            return
        with slot.serving():
            try:
                await self._serve_member(sender, reader, writer)
            except Malformed as error:
                self._events.on_problem("malformed", str(error), sender)
                with contextlib.suppress(*CONNECTION_ERRORS):
                    # No drain(): it would re-raise the reader's error. Closing flushes the frame.
                    writer.write(
                        encode_format_frame(
                            FrameType.GOODBYE, Goodbye("malformed", error.why[:300])
                        )
                    )

    async def _serve_member(
        self, sender: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._track_connection(sender, "handshake")
        async with asyncio.timeout(self._limits.handshake_timeout_s):
            kind, payload = await read_frame(reader, bytes_max=HELLO_BYTES_MAX)
        if kind is not FrameType.HELLO:
            raise Malformed("hello", "the first frame is not a hello")
        hello = HELLO.decode(payload)
        allowed_method = (
            self._local.predecessors.get(hello.ledger_id) if hello.purpose == "rpc" else None
        )
        rejection = (
            None if allowed_method is not None else self._local.find_hello_rejection(hello, sender)
        )
        if rejection is not None:
            self._events.on_problem(rejection.code, rejection.detail, sender)
            writer.write(encode_format_frame(FrameType.GOODBYE, rejection))
            await writer.drain()
            return
        if sender in self._connections:
            self._connections[sender].dialer.advertised_address = hello.address
            self._connections[sender].has_dialled.set()
        handlers = self._handlers
        if allowed_method is not None:
            handlers = {allowed_method: handlers[allowed_method]}
        if hello.purpose == "rpc":
            await self._admit(sender, "rpc", hello, writer)
            await self._serve_calls(
                sender, reader, writer, handlers, self._limits.rpc_in_flight_max
            )
        elif hello.purpose == "transfer":
            async with contextlib.AsyncExitStack() as slots:
                async with asyncio.timeout(self._limits.handshake_timeout_s):
                    await slots.enter_async_context(self._transfer_slots_by_peer[sender])
                    await slots.enter_async_context(self._transfer_slots)
                await self._admit(sender, "transfer", hello, writer)
                await self._serve_calls(sender, reader, writer, handlers, 1)
        else:
            await self._admit(sender, "messages", hello, writer)
            idle_timeout_s = self._limits.idle_timeout_s if hello.purpose == "messages" else None
            await self._receive_messages(sender, reader, writer, idle_timeout_s=idle_timeout_s)

    async def _admit(
        self, sender: bytes, kind: _Kind, hello: Hello, writer: asyncio.StreamWriter
    ) -> None:
        self._track_connection(sender, kind)
        reply = msgspec.structs.replace(self._local.hello(hello.purpose), ledger_id=hello.ledger_id)
        writer.write(encode_format_frame(FrameType.HELLO, reply))
        await writer.drain()

    def _track_connection(self, sender: bytes, kind: _Kind) -> None:
        """Register the connection. At the peer's limit, evict its oldest one of the same kind."""
        task = asyncio.current_task()
        assert task is not None
        tasks = self._tasks_by_peer.setdefault(sender, {})
        others = [other for other, other_kind in tasks.items() if other_kind == kind]
        if kind != "transfer" and len(others) >= self._limits.connections_per_peer_max:
            del tasks[others[0]]
            others[0].cancel()
        tasks[task] = kind

    async def _serve_calls(
        self,
        sender: bytes,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        handlers: Mapping[str, RpcHandler],
        in_flight_max: int,
    ) -> None:
        if not writer.is_closing():
            sock = writer.get_extra_info("socket")
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
        await RpcServer(
            sender,
            reader,
            writer,
            handlers=handlers,
            in_flight_max=in_flight_max,
            write_timeout_s=self._limits.idle_timeout_s,
            bytes_per_s_min=self._limits.frame_bytes_per_s_min,
            rate_limiter=self._rate_limiters.setdefault(sender, RateLimiter(BURST_S)),
        ).serve()

    async def _receive_messages(
        self,
        sender: bytes,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        idle_timeout_s: float | None,
    ) -> None:
        """Attach a `FrameReceiver` to the connection, and enforce the idle timeout.

        Args:
            idle_timeout_s: Maximum wait for the start of a frame, or None for no limit.
        """
        assert isinstance(reader, DirectReader)
        clock = asyncio.get_running_loop().time
        receiver = FrameReceiver(
            sender,
            writer,
            limits=self._limits,
            idle_timeout_s=idle_timeout_s,
            clock=clock,
            on_message=self._deliver,
            now_ms=self._local.now_ms,
            paused_until_s=self._paused_until_s,
            on_data=self._events.on_bulk_data if idle_timeout_s is None else None,
        )
        reader.set_receiver(receiver)
        try:
            while True:
                next_check_s = clock() + self._limits.idle_timeout_s
                wake_at_s = (
                    next_check_s
                    if receiver.deadline_s is None
                    else min(next_check_s, receiver.deadline_s)
                )
                try:
                    async with asyncio.timeout_at(wake_at_s) as timeout:
                        data = await reader.read(READ_BYTES)
                except TimeoutError:
                    if not timeout.expired():
                        raise  # the socket's ETIMEDOUT, which every further read would raise too
                    if receiver.deadline_s is not None and clock() >= receiver.deadline_s:
                        raise
                    continue
                if not data:
                    raise asyncio.IncompleteReadError(b"", None)
                reader.feed_data(data)
        finally:
            reader.set_receiver(None)

    def _deliver(self, sender: bytes, payload: bytes) -> None:
        """Deliver a message, unless its sender has been removed in the meantime."""
        if sender in self._connections:
            self._events.on_message(sender, payload)
