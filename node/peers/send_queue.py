"""Bounded send queues, and the state of the connections to one peer.

A queue accepts messages only while the peer is connected, so a peer that reconnects receives no
outdated messages: the replica sends its requests and reports again. When a queue is full, a new
message replaces older ones of its kind if the sender allows it, because old appends,
acknowledgements and certificates are stale. Any other message that does not fit is dropped.
"""

import asyncio
import ssl
from collections import OrderedDict, defaultdict, deque

from node.peers.dialer import Dialer
from node.peers.events import Peer
from node.peers.frames import FULL_BYTES, PeerLimits
from node.peers.rpc import RpcClient


class SendQueue:
    """Frames that wait for one connection. bytes_total: size of them all.

    wake: set while frames wait that a task has to write out.
    Invariant: `_numbers` holds the numbers of the waiting frames of each kind, the oldest first.
    """

    def __init__(self) -> None:
        self.bytes_total = 0
        self.wake = asyncio.Event()
        self._frames: OrderedDict[int, tuple[bytes, str]] = OrderedDict()
        self._numbers: defaultdict[str, deque[int]] = defaultdict(deque)
        self._next = 0

    def __len__(self) -> int:
        return len(self._frames)

    def put(self, data: bytes, kind: str) -> None:
        """Queue a frame."""
        self._frames[self._next] = (data, kind)
        self._numbers[kind].append(self._next)
        self._next += 1
        self.bytes_total += len(data)

    def take(self) -> bytes:
        """Remove and return the next frame. There has to be one."""
        _, (data, kind) = self._frames.popitem(last=False)
        self._numbers[kind].popleft()
        self.bytes_total -= len(data)
        if not self._frames:
            self.wake.clear()
        return data

    def drain(self) -> bytes:
        """Remove and return all frames, joined."""
        data = b"".join([data for data, _ in self._frames.values()])
        self._frames.clear()
        self._numbers.clear()
        self.bytes_total = 0
        if self.wake.is_set():
            self.wake.clear()
        return data

    def drop(self, kind: str) -> int:
        """Drop all frames of a kind. Returns their number.

        This takes no longer if many others wait: a peer could cause it for each of its messages.
        """
        numbers = self._numbers.pop(kind, ())
        for number in numbers:
            data, _ = self._frames.pop(number)
            self.bytes_total -= len(data)
        if not self._frames:
            self.wake.clear()
        return len(numbers)


class PeerConnection:
    """The outbound connections to one peer, and the messages queued for them.

    Attributes:
        small: Messages below `PeerLimits.bulk_bytes_min`.
        bulk: Larger messages. Their connection lasts no longer than that of the small ones.
        writer: The connection for small messages, or None while disconnected.
        rpc: The connection for calls, opened under `rpc_lock`.
        route: Resolves and dials the peer's address.
        context: The TLS context shared by all connections to this peer.
        last_problem: Code and detail of the problem reported last, so that it is not repeated.
        version: The negotiated protocol version, 0 before the first handshake.
        pinged_ms: A lower bound on the local time at which the next ping to be answered was sent,
            or None if no reply is awaited.
        unanswered: The number of pings without a reply.
        has_dialled: Set if the peer has dialled this node since this node last dialled it.
    """

    def __init__(self, peer: Peer, limits: PeerLimits) -> None:
        self.peer = peer
        self.small = SendQueue()
        self.bulk = SendQueue()
        self.writer: asyncio.StreamWriter | None = None
        self.rpc: RpcClient | None = None
        self.rpc_lock = asyncio.Lock()
        self.route = Dialer(peer.address, peer.node_id)
        self.context: ssl.SSLContext | None = None
        self.last_problem = ("", "")
        self.version = 0
        self.pinged_ms: int | None = None
        self.unanswered = 0
        self.has_dialled = asyncio.Event()
        self._limits = limits

    @property
    def connected(self) -> bool:
        """True while messages can be sent."""
        return self.writer is not None

    @property
    def bytes_total(self) -> int:
        """Bytes that wait for this peer."""
        return self.small.bytes_total + self.bulk.bytes_total

    def put(self, data: bytes, kind: str) -> bool:
        """Queue a frame. Returns False if there is no connection or no room for it.

        kind: newer frames of this kind make older ones stale; "" if they do not.
        """
        if self.writer is None or not self._has_room(data):
            return False
        if len(data) < self._limits.bulk_bytes_min:
            self.small.put(data, kind)
        else:
            self.bulk.put(data, kind)
            self.bulk.wake.set()
        return True

    def write_out(self) -> None:
        """Write the small messages that wait. If the connection is full, they wait for room."""
        if self.writer is None or not self.small:
            return
        transport = self.writer.transport
        if transport.is_closing() or transport.get_write_buffer_size() > FULL_BYTES:
            self.small.wake.set()
        else:
            transport.write(self.small.drain())

    def make_room(self, kind: str) -> int:
        """Drop all frames of this kind. Returns their number."""
        return self.small.drop(kind) + self.bulk.drop(kind)

    def _has_room(self, data: bytes) -> bool:
        small, bulk, limits = self.small, self.bulk, self._limits
        return (
            len(small) + len(bulk) < limits.queue_messages_max
            and small.bytes_total + bulk.bytes_total + len(data) <= limits.queue_bytes_max
        )
