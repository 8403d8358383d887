"""Bounded send queues, and the state of the connections to one peer.

A queue accepts messages only while the peer is connected, so a peer that reconnects receives no
outdated messages: the replica sends its requests and reports again. When a queue is full, a new
message replaces older ones of its kind if the sender allows it, because old appends,
acknowledgements and certificates are stale. Any other message that does not fit is dropped.
"""

import asyncio
import ssl
from collections import OrderedDict, defaultdict, deque

from node.replication.peers.dialer import Dialer
from node.replication.peers.events import Peer
from node.replication.peers.frames import WRITE_BUFFER_BYTES_MAX, PeerLimits


class SendQueue:
    """A FIFO queue of frames for one connection, indexed by message kind.

    Invariant: `_sequences_by_kind` lists the queued frames of each kind, oldest first.

    Attributes:
        bytes_total: The size of all queued frames.
        wake: Set while there are frames that the sending task must write.
    """

    def __init__(self) -> None:
        self.bytes_total = 0
        self.wake = asyncio.Event()
        self._frames: OrderedDict[int, tuple[bytes, str]] = OrderedDict()
        self._sequences_by_kind: defaultdict[str, deque[int]] = defaultdict(deque)
        self._next_sequence = 0

    def __len__(self) -> int:
        return len(self._frames)

    def put(self, data: bytes, kind: str) -> None:
        """Queue a frame."""
        self._frames[self._next_sequence] = (data, kind)
        self._sequences_by_kind[kind].append(self._next_sequence)
        self._next_sequence += 1
        self.bytes_total += len(data)

    def pop(self) -> bytes:
        """Remove and return the oldest frame. The queue must not be empty."""
        _, (data, kind) = self._frames.popitem(last=False)
        self._sequences_by_kind[kind].popleft()
        self.bytes_total -= len(data)
        if not self._frames:
            self.wake.clear()
        return data

    def drain(self) -> bytes:
        """Remove all frames and return them concatenated."""
        data = b"".join([data for data, _ in self._frames.values()])
        self._frames.clear()
        self._sequences_by_kind.clear()
        self.bytes_total = 0
        if self.wake.is_set():
            self.wake.clear()
        return data

    def drop(self, kind: str) -> int:
        """Drop all frames of a kind and return their count.

        The cost does not depend on the other queued frames, because a peer can trigger this with
        every message that it sends.
        """
        sequences = self._sequences_by_kind.pop(kind, ())
        for sequence in sequences:
            data, _ = self._frames.pop(sequence)
            self.bytes_total -= len(data)
        if not self._frames:
            self.wake.clear()
        return len(sequences)


class PeerConnection:
    """The outbound connections to one peer, and the messages queued for them.

    Attributes:
        small: Messages below `PeerLimits.bulk_bytes_min`.
        bulk: Larger messages, and those that must follow them. Their connection lasts no longer
            than that of the small ones.
        writer: The connection for small messages, or None while disconnected.
        is_silent: True from a silent dial or transfer until the peer's next hello or ping reply.
        dialer: Resolves and dials the peer's address.
        context: The TLS context shared by all connections to this peer.
        last_problem: Code and detail of the problem reported last, so that it is not repeated.
        pinged_ms: A lower bound on the local time at which the next ping to be answered was sent,
            or None if no reply is awaited.
        pending_pings: The number of pings without a reply.
        awaits_reply_since_s: Monotonic time since which a ping is unanswered, or None.
        has_dialled: Set if the peer has dialled this node since this node last dialled it.
    """

    def __init__(self, peer: Peer, limits: PeerLimits) -> None:
        self.peer = peer
        self.small = SendQueue()
        self.bulk = SendQueue()
        self.writer: asyncio.StreamWriter | None = None
        self.is_silent = False
        self.dialer = Dialer(peer.address, peer.node_id)
        self.context: ssl.SSLContext | None = None
        self.last_problem = ("", "")
        self.pinged_ms: int | None = None
        self.pending_pings = 0
        self.awaits_reply_since_s: float | None = None
        self.has_dialled = asyncio.Event()
        self._limits = limits

    @property
    def connected(self) -> bool:
        """True while messages can be sent."""
        return self.writer is not None

    @property
    def bytes_total(self) -> int:
        """Total size of the messages queued for this peer."""
        return self.small.bytes_total + self.bulk.bytes_total

    def put(self, data: bytes, kind: str, *, bulk: bool = False) -> bool:
        """Queue a frame. Return False if the peer is disconnected or the queue is full.

        Args:
            kind: Groups frames in which newer ones supersede older ones; "" if none do.
            bulk: Use the bulk connection.
        """
        if self.writer is None or not self._has_capacity(data):
            return False
        if bulk:
            self.bulk.put(data, kind)
            self.bulk.wake.set()
        else:
            self.small.put(data, kind)
        return True

    def flush(self) -> None:
        """Write the queued small messages. If the write buffer is full, leave them to the task."""
        if self.writer is None or not self.small:
            return
        transport = self.writer.transport
        if transport.is_closing() or transport.get_write_buffer_size() > WRITE_BUFFER_BYTES_MAX:
            self.small.wake.set()
        else:
            transport.write(self.small.drain())

    def drop(self, kind: str) -> int:
        """Drop all frames of a kind and return their count."""
        return self.small.drop(kind) + self.bulk.drop(kind)

    def _has_capacity(self, data: bytes) -> bool:
        small, bulk, limits = self.small, self.bulk, self._limits
        return (
            len(small) + len(bulk) < limits.queue_messages_max
            and small.bytes_total + bulk.bytes_total + len(data) <= limits.queue_bytes_max
        )
