"""The peer network: the interface through which a node sends messages and calls its peers."""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping, Sequence
from typing import Any

from consensus.messages import PROTOCOL_VERSION
from ledger.errors import Malformed
from node.config import parse_address
from node.peers.dialer import DialFailure, Resolver
from node.peers.events import Peer, PeerEvents
from node.peers.frames import (
    FRAME_BYTES_MAX,
    FrameType,
    PeerLimits,
    frame,
)
from node.peers.handshake import LocalNode
from node.peers.inbound import InboundServer
from node.peers.one_shot import ask_stranger
from node.peers.outbound import OutboundConnector
from node.peers.read_scheduler import ReadScheduler
from node.peers.rpc import (
    PeerUnavailable,
    RpcClient,
    RpcError,
    RpcHandler,
)
from node.peers.send_queue import PeerConnection
from node.peers.streams import DIAL_ERRORS

WAIT_S = 0.05
"""Longest delay of a message that can wait, in seconds."""


class PeerNetwork:
    """Keeps the set of peers, queues messages for them and routes calls to them.

    `InboundServer` serves the connections that peers dial, `OutboundConnector` those that this
    node dials.

    Attributes:
        superseded: The number of messages dropped so far in favour of newer ones.
    """

    def __init__(
        self,
        *,
        ledger_id: bytes,
        node_id: bytes,
        tls_seed: bytes,
        listen: str,
        peers: Sequence[Peer],
        on_message: Callable[[bytes, bytes], None],
        on_connected: Callable[[bytes, int], None],
        on_problem: Callable[[str, str, bytes], None],
        on_missing: Callable[[Peer, DialFailure], None] = lambda _, __: None,
        on_time: Callable[[bytes, int, int], None] = lambda _, __, ___: None,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        handlers: Mapping[str, RpcHandler],
        limits: PeerLimits | None = None,
        version: int = PROTOCOL_VERSION,
        address: str | None = None,
        earlier: Mapping[bytes, str] | None = None,
    ) -> None:
        """Prepare the network. `start` opens the connections.

        `PeerEvents` describes the callbacks, and `LocalNode` this node's identity.

        Args:
            listen: The host:port of the peer port.
            handlers: The RPC methods by name.

        Raises:
            ConfigInvalid: `listen` is not a valid address.
        """
        self._local = LocalNode(
            ledger_id=ledger_id,
            node_id=node_id,
            tls_seed=tls_seed,
            version=version,
            address=address,
            earlier=earlier or {},
            now_ms=now_ms,
        )
        self._listen = parse_address("listen", listen)
        self._limits = limits or PeerLimits()
        self._handlers = handlers
        self._connections = {peer.node_id: PeerConnection(peer, self._limits) for peer in peers}
        self._names = Resolver()
        events = PeerEvents(on_message, on_connected, on_problem, on_missing, on_time)
        reading = ReadScheduler()
        self._inbound = InboundServer(
            self._local,
            limits=self._limits,
            events=events,
            handlers=handlers,
            connections=self._connections,
            reading=reading,
            spawn=self._spawn,
        )
        self._outbound = OutboundConnector(
            self._local, limits=self._limits, events=events, names=self._names, reading=reading
        )
        self._tasks: set[asyncio.Task[None]] = set()
        self._dial_tasks: dict[bytes, asyncio.Task[None]] = {}
        self._stopped = False
        self._unwritten: dict[bytes, PeerConnection] = {}
        self._late: asyncio.TimerHandle | None = None
        self.superseded = 0

    @property
    def connected(self) -> frozenset[bytes]:
        """Peers to which messages can be sent now."""
        return frozenset(
            node for node, connection in self._connections.items() if connection.connected
        )

    @property
    def reached_by(self) -> frozenset[bytes]:
        """Peers that hold a connection to this node which they dialled."""
        return frozenset(node for node in self._connections if self._inbound.is_connected(node))

    @property
    def queued_bytes(self) -> int:
        """Bytes that wait for all peers."""
        return sum(connection.bytes_total for connection in self._connections.values())

    async def start(self) -> None:
        """Listen, and begin to dial every peer. Raises Unavailable if the port is taken."""
        self._inbound.start(*self._listen)
        for connection in self._connections.values():
            self._start_dialling(connection)

    def update(self, peers: Sequence[Peer]) -> None:
        """Replace the peers, their keys and their addresses.

        A removed peer still gets its queue. Then its connections end at once. A peer that has only
        another address keeps them: its key says who it is. So a wrong address cuts nobody off.
        """
        wanted = {peer.node_id: peer for peer in peers}
        for node_id, connection in list(self._connections.items()):
            peer = wanted.get(node_id)
            if peer is None or peer.tls_key != connection.peer.tls_key:
                self._remove_peer(connection)
            else:
                connection.peer, connection.route.address = peer, peer.address
        for peer in wanted.values():
            if peer.node_id not in self._connections:
                connection = self._connections[peer.node_id] = PeerConnection(peer, self._limits)
                self._inbound.add_peer(peer)
                self._start_dialling(connection)

    def _start_dialling(self, connection: PeerConnection) -> None:
        self._dial_tasks[connection.peer.node_id] = self._spawn(
            self._outbound.keep_connected(connection)
        )

    def _remove_peer(self, connection: PeerConnection) -> None:
        node_id = connection.peer.node_id
        del self._connections[node_id]
        self._dial_tasks.pop(node_id).cancel()
        self._inbound.remove_peer(connection.peer)
        if connection.rpc is not None:
            self._spawn(connection.rpc.close())

    async def stop(self) -> None:
        """End all connections. Open calls fail."""
        self._stopped = True
        if self._late is not None:
            self._late.cancel()
        self._names.close()
        await self._inbound.close()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for connection in self._connections.values():
            if connection.rpc is not None:
                await connection.rpc.close()

    def send(self, peer: bytes, payload: bytes, kind: str = "") -> bool:
        """Queue a message for the loop's next iteration. Returns False if it is dropped.

        kind: if not "", older messages of that kind are dropped if there is no room for this one.
        """
        if not self._unwritten:
            asyncio.get_running_loop().call_soon(self.write_out)
        return self.queue(peer, payload, kind)

    def queue(self, peer: bytes, payload: bytes, kind: str = "", *, can_wait: bool = False) -> bool:
        """Queue a message as `send` does, but let the caller write it with `write_out`.

        can_wait: write it together with the next message to this peer, or after WAIT_S.
        """
        connection = self._connections.get(peer)
        if connection is None or len(payload) >= FRAME_BYTES_MAX:
            return False
        data = frame(FrameType.MESSAGE, payload)
        if not connection.put(data, kind):
            freed = connection.make_room(kind) if kind else 0
            self.superseded += freed
            if not freed or not connection.put(data, kind):
                return False
        if not can_wait:
            self._unwritten[peer] = connection
        elif self._late is None:
            self._late = asyncio.get_running_loop().call_later(WAIT_S, self._write_late)
        return True

    def _write_late(self) -> None:
        """Write all queued messages, because the delay is over."""
        self._late = None
        for connection in self._connections.values():
            connection.write_out()

    def write_out(self) -> None:
        """Write the queued messages, those to one peer together."""
        connections, self._unwritten = self._unwritten, {}
        for connection in connections.values():
            connection.write_out()

    async def call(
        self, peer: bytes, method: str, body: bytes, *, timeout_s: float
    ) -> AsyncGenerator[bytes, None]:
        """Call a peer's method and yield the answer's chunks. Raises RpcError, PeerUnavailable.

        peer: may be this node itself, which serves several departments. timeout_s: longest wait for
        the connection and for each chunk.
        """
        if peer == self._local.node_id:
            address, answer = "this node", self._call_locally(method, body, timeout_s=timeout_s)
        else:
            client = await self.reach(peer, timeout_s=timeout_s)
            address = self._connections[peer].peer.address
            answer = client.call(method, body, timeout_s=timeout_s)
        try:
            async for chunk in answer:
                yield chunk
        except TimeoutError:
            raise PeerUnavailable(f"{address} does not answer in time") from None
        finally:
            await answer.aclose()

    async def _call_locally(
        self, method: str, body: bytes, *, timeout_s: float
    ) -> AsyncGenerator[bytes, None]:
        """Call one of this node's own methods, without a connection.

        Raises RpcError, TimeoutError.
        """
        handler = self._handlers.get(method)
        if handler is None:
            raise RpcError("unknown-method", method)
        parts = handler(self._local.node_id, body)
        while True:
            async with asyncio.timeout(timeout_s):
                part = await anext(parts, None)
            if part is None:
                return
            for chunk in (part,) if isinstance(part, bytes) else part():
                yield chunk

    async def ask_stranger(
        self, address: str, method: str, body: bytes, *, timeout_s: float
    ) -> bytes:
        """Call a method at an address of unknown keys. Raises RpcError, PeerUnavailable."""
        return await ask_stranger(
            address,
            method,
            body,
            tls_seed=self._local.tls_seed,
            hello=self._local.hello("rpc"),
            limits=self._limits,
            names=self._names,
            timeout_s=timeout_s,
        )

    async def reach(self, peer: bytes, *, timeout_s: float) -> RpcClient:
        """Return the connection to a peer for calls. Make it if needed. Raises PeerUnavailable."""
        connection = self._connections.get(peer)
        if connection is None:
            raise PeerUnavailable("there is no such peer")
        if connection.rpc is not None and not connection.rpc.closed:
            return connection.rpc
        try:
            async with asyncio.timeout(timeout_s):
                return await self._rpc_client(connection)
        except TimeoutError:
            raise PeerUnavailable(f"{connection.peer.address} does not answer") from None

    async def _rpc_client(self, connection: PeerConnection) -> RpcClient:
        async with connection.rpc_lock:
            if connection.rpc is None or connection.rpc.closed:
                try:
                    reader, writer = await self._outbound.dial(connection, "rpc")
                except (*DIAL_ERRORS, Malformed) as error:
                    raise PeerUnavailable(f"{connection.peer.address}: {error}") from None
                connection.rpc = RpcClient(reader, writer)
            if self._stopped or self._connections.get(connection.peer.node_id) is not connection:
                await connection.rpc.close()
                raise PeerUnavailable("this node stops, or the peer was removed")
            return connection.rpc

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task
