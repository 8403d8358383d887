"""The peer port: accepts connections, authenticates members and serves them.

The listener limits the number of connections and the time and processing that a TLS handshake may
take. Only a client whose key the ledger names gets further. Each peer then has its own limit on
connections and its own rate limits, so that it cannot starve the others.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any

import msgspec

from ledger.errors import Malformed
from ledger.signatures import Signer
from node.peers.events import Peer, PeerEvents
from node.peers.frames import (
    HELLO,
    HELLO_BYTES_MAX,
    READ_BYTES,
    FrameType,
    Goodbye,
    PeerLimits,
    abort,
    frame_of,
    read_frame,
)
from node.peers.handshake import LocalNode
from node.peers.read_scheduler import ReadScheduler
from node.peers.receiver import DirectReader, FrameReceiver
from node.peers.rpc import (
    BURST_S,
    RpcHandler,
    RpcServer,
)
from node.peers.send_queue import PeerConnection
from node.peers.streams import CONNECTION_ERRORS, close_gently
from node.peers.tls import add_anchor, make_context, peer_key
from node.system.listener import ConnectionSlot, Listener, bind
from node.system.rate_limit import RateLimiter
from node.system.rlimits import descriptors_max

DESCRIPTORS_PART = 4
"""Accepted connections use at most 1/DESCRIPTORS_PART of the process's file descriptors."""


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
        reading: ReadScheduler,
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
        self._reading = reading
        self._spawn = spawn
        self._by_key = {each.peer.tls_key: node_id for node_id, each in connections.items()}
        self._by_key[Signer(local.tls_seed).public_key] = local.node_id  # for operator commands
        self._server: Listener | None = None
        self._context: ssl.SSLContext | None = None
        self._accepted_from: dict[bytes, list[asyncio.Task[None]]] = {}
        self._paused_until_s: dict[bytes, float] = {}
        self._rate_limiters: dict[bytes, RateLimiter] = {}

    def start(self, host: str, port: int) -> None:
        """Start listening.

        Raises:
            Unavailable: The port is in use.
        """
        self._context = make_context(self._local.tls_seed, self._by_key, server=True)
        self._server = Listener(
            bind("peers", host, port, setting="rpc.listen"),
            lambda place: asyncio.StreamReaderProtocol(
                DirectReader(), partial(self._accept, place)
            ),
            places_max=self._connections_max,
            tls=lambda: self._context,
            handshake_s=self._limits.handshake_timeout_s,
            close_s=self._limits.close_s,
            reading=self._reading,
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
        self._by_key[peer.tls_key] = peer.node_id
        add_anchor(self._context, peer.tls_key)

    def remove_peer(self, peer: Peer) -> None:
        """Close a peer's connections and refuse further ones.

        Its key remains a trust anchor of the TLS context, so it is refused after the handshake.
        """
        del self._by_key[peer.tls_key]
        for task in self._accepted_from.pop(peer.node_id, []):
            task.cancel()

    def is_connected(self, node_id: bytes) -> bool:
        """Return True if the peer has an open inbound connection."""
        return bool(self._accepted_from.get(node_id))

    def _connections_max(self) -> int:
        return min(self._limits.connections_max, descriptors_max() // DESCRIPTORS_PART)

    def _accept(
        self, place: ConnectionSlot, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Serve a connection in its own task. It ends with the task, even if that never begins."""

        def end(task: asyncio.Task[None]) -> None:
            abort(writer)
            place.leave()
            for tasks in self._accepted_from.values():
                if task in tasks:
                    tasks.remove(task)

        self._spawn(self._serve(place, reader, writer)).add_done_callback(end)

    async def _serve(
        self, place: ConnectionSlot, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            await self._authenticate(place, reader, writer)
        except CONNECTION_ERRORS:
            pass
        finally:
            await close_gently(writer, self._limits)

    async def _authenticate(
        self, place: ConnectionSlot, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        sender = self._by_key.get(peer_key(writer.get_extra_info("ssl_object")))
        if sender is None:
            return
        with place.serving():
            try:
                await self._serve_member(sender, reader, writer)
            except Malformed as error:
                self._events.on_problem("malformed", str(error), sender)
                with contextlib.suppress(*CONNECTION_ERRORS):
                    # Not drained, which would raise the reader's fault again: closing lets it out.
                    writer.write(frame_of(FrameType.GOODBYE, Goodbye("malformed", error.why[:300])))

    async def _serve_member(
        self, sender: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._track_connection(sender)
        async with asyncio.timeout(self._limits.handshake_timeout_s):
            kind, payload = await read_frame(reader, bytes_max=HELLO_BYTES_MAX)
        if kind is not FrameType.HELLO:
            raise Malformed("hello", "another frame came first")
        hello = HELLO.decode(payload)
        only = self._local.earlier.get(hello.ledger_id) if hello.purpose == "rpc" else None
        fault = None if only is not None else self._local.check_hello(hello, sender)
        if fault is not None:
            self._events.on_problem(fault.code, fault.detail, sender)
            writer.write(frame_of(FrameType.GOODBYE, fault))
            await writer.drain()
            return
        if sender in self._connections:
            self._connections[sender].route.told = hello.address
            self._connections[sender].has_dialled.set()
        answer = msgspec.structs.replace(
            self._local.hello(hello.purpose), ledger_id=hello.ledger_id
        )
        writer.write(frame_of(FrameType.HELLO, answer))
        await writer.drain()
        if hello.purpose == "rpc":
            await RpcServer(
                sender,
                reader,
                writer,
                handlers=self._handlers if only is None else {only: self._handlers[only]},
                in_flight_max=self._limits.rpc_in_flight_max,
                silence_s=self._limits.silence_s,
                bytes_per_s_min=self._limits.frame_bytes_per_s_min,
                pace=self._rate_limiters.setdefault(sender, RateLimiter(BURST_S)),
            ).serve()
        else:
            silence_s = self._limits.silence_s if hello.purpose == "messages" else None
            await self._receive_messages(sender, reader, writer, silence_s=silence_s)

    def _track_connection(self, sender: bytes) -> None:
        """Let a peer's newest connection replace its oldest, so that it takes none from others."""
        task = asyncio.current_task()
        assert task is not None
        tasks = self._accepted_from.setdefault(sender, [])
        if len(tasks) >= self._limits.connections_per_peer_max:
            tasks.pop(0).cancel()
        tasks.append(task)

    async def _receive_messages(
        self,
        sender: bytes,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        silence_s: float | None,
    ) -> None:
        """Hand on messages as their bytes come. This task only limits the silence.

        silence_s: longest wait for a frame to begin; None: no limit.
        """
        assert isinstance(reader, DirectReader)
        clock = asyncio.get_running_loop().time
        heard = FrameReceiver(
            sender,
            writer,
            limits=self._limits,
            silence_s=silence_s,
            clock=clock,
            take=self._deliver,
            now_ms=self._local.now_ms,
            rests=self._paused_until_s,
        )
        reader.hand_to(heard)
        try:
            while True:
                soon = clock() + self._limits.silence_s
                due_s = soon if heard.due_s is None else min(soon, heard.due_s)
                try:
                    async with asyncio.timeout_at(due_s):
                        data = await reader.read(READ_BYTES)
                except TimeoutError:
                    if heard.due_s is not None and clock() >= heard.due_s:
                        raise
                    continue
                if not data:
                    raise asyncio.IncompleteReadError(b"", None)
                reader.feed_data(data)
        finally:
            reader.hand_to(None)

    def _deliver(self, sender: bytes, payload: bytes) -> None:
        """Hand on a message, unless its sender was removed meanwhile."""
        if sender in self._connections:
            self._events.on_message(sender, payload)
