"""The peer network: the interface through which a node sends messages and calls its peers."""

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping, Sequence
from typing import Any

from node.config import parse_address
from node.replication.peers.dialer import DialFailure, Resolver
from node.replication.peers.events import Peer, PeerEvents
from node.replication.peers.frames import (
    FRAME_BYTES_MAX,
    FrameType,
    PeerLimits,
    encode_frame,
)
from node.replication.peers.handshake import LocalNode
from node.replication.peers.inbound import InboundServer
from node.replication.peers.outbound import OutboundConnector
from node.replication.peers.read_scheduler import ReadScheduler
from node.replication.peers.rpc import (
    CallTimeout,
    PeerUnavailable,
    RpcClient,
    RpcError,
    RpcHandler,
)
from node.replication.peers.rpc_pool import RpcPool
from node.replication.peers.send_queue import PeerConnection
from node.replication.peers.single_request import call_address

DEFER_S = 0.05
"""Maximum delay of a deferred message, in seconds."""


class PeerNetwork:
    """Maintains the set of peers, queues messages for them and routes RPCs to them.

    `InboundServer` serves the connections that peers dial, `OutboundConnector` those that this node
    dials.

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
        on_connected: Callable[[bytes], None],
        on_problem: Callable[[str, str, bytes], None],
        on_unreachable: Callable[[Peer, DialFailure], None] = lambda _, __: None,
        on_time: Callable[[bytes, int, int], None] = lambda _, __, ___: None,
        on_bulk_data: Callable[[bytes, int], None] = lambda _, __: None,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        handlers: Mapping[str, RpcHandler],
        limits: PeerLimits | None = None,
        address: str | None = None,
        predecessors: Mapping[bytes, str] | None = None,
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
            address=address,
            predecessors=predecessors or {},
            now_ms=now_ms,
        )
        self._listen = parse_address("listen", listen)
        self._limits = limits or PeerLimits()
        self._handlers = handlers
        self._connections = {peer.node_id: PeerConnection(peer, self._limits) for peer in peers}
        self._resolver = Resolver()
        events = PeerEvents(
            on_message, on_connected, on_problem, on_unreachable, on_time, on_bulk_data
        )
        read_scheduler = ReadScheduler()
        self._inbound = InboundServer(
            self._local,
            limits=self._limits,
            events=events,
            handlers=handlers,
            connections=self._connections,
            read_scheduler=read_scheduler,
            spawn=self._spawn,
        )
        self._outbound = OutboundConnector(
            self._local,
            limits=self._limits,
            events=events,
            resolver=self._resolver,
            read_scheduler=read_scheduler,
        )
        self._tasks: set[asyncio.Task[None]] = set()
        self._dial_tasks: dict[bytes, asyncio.Task[None]] = {}
        self._pools = {
            node_id: RpcPool(connection, self._outbound, self._limits)
            for node_id, connection in self._connections.items()
        }
        self._unflushed: dict[bytes, PeerConnection] = {}
        self._deferred_flush: asyncio.TimerHandle | None = None
        self.superseded = 0

    @property
    def connected(self) -> frozenset[bytes]:
        """Peers to which messages can currently be sent."""
        return frozenset(
            node for node, connection in self._connections.items() if connection.connected
        )

    @property
    def inbound_peers(self) -> frozenset[bytes]:
        """Peers that have an open inbound connection to this node."""
        return frozenset(node for node in self._connections if self._inbound.is_connected(node))

    @property
    def queued_bytes(self) -> int:
        """Total size of all send queues."""
        return sum(connection.bytes_total for connection in self._connections.values())

    def is_connected(self, peer: bytes) -> bool:
        """Return True if a peer is in `connected`, without checking all the others."""
        connection = self._connections.get(peer)
        return connection is not None and connection.connected

    def answers_pings(self, peer: bytes, *, timeout_s: float) -> bool:
        """Return True if a peer is connected, and no reply to a ping is `timeout_s` overdue."""
        if not self.is_connected(peer):
            return False
        since_s = self._connections[peer].awaits_reply_since_s
        return since_s is None or time.monotonic() - since_s < timeout_s

    def is_responsive(self, peer: bytes) -> bool:
        """Return False for a peer that is disconnected or known to be silent. Does no I/O.

        It becomes True again without any call once the peer responds. This node itself is always
        responsive.
        """
        pool = self._pools.get(peer)
        return peer == self._local.node_id if pool is None else pool.is_responsive

    async def start(self) -> None:
        """Open the peer port and start dialling every peer.

        Raises:
            Unavailable: The port is in use.
        """
        self._inbound.start(*self._listen)
        for connection in self._connections.values():
            self._start_dialling(connection)

    def update(self, peers: Sequence[Peer]) -> None:
        """Replace the set of peers, with their keys and addresses.

        A removed peer's queue is flushed, and then its connections are closed. If only a peer's
        address changes, its connections stay open, because the key identifies it. A wrong address
        therefore does not disconnect anyone.
        """
        new_peers = {peer.node_id: peer for peer in peers}
        for node_id, connection in list(self._connections.items()):
            peer = new_peers.get(node_id)
            if peer is None or peer.tls_key != connection.peer.tls_key:
                self._remove_peer(connection)
            else:
                connection.peer, connection.dialer.address = peer, peer.address
        for peer in new_peers.values():
            if peer.node_id not in self._connections:
                connection = self._connections[peer.node_id] = PeerConnection(peer, self._limits)
                self._pools[peer.node_id] = RpcPool(connection, self._outbound, self._limits)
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
        self._pools.pop(node_id).abort()

    async def stop(self) -> None:
        """Close all connections. Pending calls fail."""
        if self._deferred_flush is not None:
            self._deferred_flush.cancel()
        await asyncio.gather(*(pool.close() for pool in self._pools.values()))
        self._resolver.close()
        await self._inbound.close()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def send(self, peer: bytes, payload: bytes, kind: str = "") -> bool:
        """Queue a message, to be written in the next event loop iteration.

        Args:
            kind: If not empty and the queue is full, older messages of this kind are dropped in
                favour of this one.

        Returns:
            False if the message was dropped.
        """
        if not self._unflushed:
            asyncio.get_running_loop().call_soon(self.flush)
        return self.queue(peer, payload, kind)

    def is_bulk(self, payload: bytes) -> bool:
        """Return True if a message is so large that it uses the bulk connection."""
        return len(payload) >= self._limits.bulk_bytes_min

    def queue(
        self,
        peer: bytes,
        payload: bytes,
        kind: str = "",
        *,
        deferred: bool = False,
        bulk: bool = False,
    ) -> bool:
        """Queue a message like `send`, but leave it to the caller to call `flush`.

        Args:
            deferred: Write it with the next message to this peer, or after DEFER_S at the latest.
            bulk: Send it behind the large messages, even if it is small.
        """
        connection = self._connections.get(peer)
        if connection is None or len(payload) >= FRAME_BYTES_MAX:
            return False
        data = encode_frame(FrameType.MESSAGE, payload)
        bulk = bulk or self.is_bulk(payload)
        if not connection.put(data, kind, bulk=bulk):
            dropped = connection.drop(kind) if kind else 0
            self.superseded += dropped
            if not dropped or not connection.put(data, kind, bulk=bulk):
                return False
        if not deferred:
            self._unflushed[peer] = connection
        elif self._deferred_flush is None:
            self._deferred_flush = asyncio.get_running_loop().call_later(
                DEFER_S, self._flush_deferred
            )
        return True

    def _flush_deferred(self) -> None:
        self._deferred_flush = None
        for connection in self._connections.values():
            connection.flush()

    def flush(self) -> None:
        """Write the queued messages, with one write per peer."""
        connections, self._unflushed = self._unflushed, {}
        for connection in connections.values():
            connection.flush()

    async def call(
        self,
        peer: bytes,
        method: str,
        body: bytes,
        *,
        timeout_s: float,
        traceparent: str = "",
        dedicated: bool = False,
        idle_timeout_s: float | None = None,
    ) -> AsyncGenerator[bytes]:
        """Call an RPC method on a peer and yield the chunks of the response.

        Args:
            peer: The node id. It may be this node's own, because a node can host several
                departments.
            timeout_s: Maximum wait for each chunk. On a dedicated connection, it restarts whenever
                a part of the chunk arrives. It also limits the wait for a connection, as does
                `PeerLimits.handshake_timeout_s`.
            traceparent: The trace context to send along, or empty.
            dedicated: Open a connection for this call alone, so that a long transfer delays no
                other call.
            idle_timeout_s: Give up once the peer has sent nothing on the connection for this long,
                despite pings. With None, the call waits until `PeerLimits.idle_timeout_s`.

        Raises:
            RpcError: The peer returned an error.
            CallTimeout: The peer responds to pings, but a chunk took longer than `timeout_s`.
            PeerUnavailable: The peer is unreachable or silent, or the connection was lost.
        """
        async with contextlib.AsyncExitStack() as stack:
            if peer == self._local.node_id:
                response = self._call_locally(method, body, timeout_s=timeout_s)
            else:
                pool = self._get_pool(peer)
                if dedicated:
                    opening = pool.open_dedicated(
                        timeout_s=timeout_s, idle_timeout_s=idle_timeout_s
                    )
                    client = await stack.enter_async_context(opening)
                else:
                    client = await pool.get_shared(
                        timeout_s=timeout_s, idle_timeout_s=idle_timeout_s
                    )
                response = client.call(
                    method,
                    body,
                    timeout_s=timeout_s,
                    traceparent=traceparent,
                    idle_timeout_s=idle_timeout_s,
                )
            stack.push_async_callback(response.aclose)
            async for chunk in response:
                yield chunk

    async def _call_locally(
        self, method: str, body: bytes, *, timeout_s: float
    ) -> AsyncGenerator[bytes]:
        """Call one of this node's own RPC handlers, without a connection."""
        handler = self._handlers.get(method)
        if handler is None:
            raise RpcError("unknown-method", method)
        parts = handler(self._local.node_id, body)
        while True:
            try:
                async with asyncio.timeout(timeout_s):
                    part = await anext(parts, None)
            except TimeoutError:
                raise CallTimeout("this node did not respond in time") from None
            if part is None:
                return
            for chunk in (part,) if isinstance(part, bytes) else part():
                yield chunk

    async def call_address(
        self, address: str, method: str, body: bytes, *, timeout_s: float
    ) -> bytes:
        """Call a method at an address, accepting any TLS key. See `peers.single_request`."""
        return await call_address(
            address,
            method,
            body,
            tls_seed=self._local.tls_seed,
            hello=self._local.hello("rpc"),
            limits=self._limits,
            resolver=self._resolver,
            timeout_s=timeout_s,
            bytes_per_s_min=self._limits.frame_bytes_per_s_min,
        )

    async def get_rpc_client(
        self, peer: bytes, *, timeout_s: float, idle_timeout_s: float | None = None
    ) -> RpcClient:
        """Return the shared RPC connection to another node, connecting first if necessary.

        A caller that must know whether its request was sent calls this first. The arguments are
        those of `call`.

        Raises:
            PeerUnavailable: The peer is unknown, unreachable or silent.
        """
        return await self._get_pool(peer).get_shared(
            timeout_s=timeout_s, idle_timeout_s=idle_timeout_s
        )

    def _get_pool(self, peer: bytes) -> RpcPool:
        pool = self._pools.get(peer)
        if pool is None:
            raise PeerUnavailable("there is no such peer")
        return pool

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task
