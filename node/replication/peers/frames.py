"""The framing of peer connections: frame types, payload formats and size-limited parsing.

    frame = length of what follows (4 bytes) ‖ type (1 byte) ‖ payload

| type | payload                               | connection and use                                |
|------|---------------------------------------|---------------------------------------------------|
| 1    | Hello                                 | any: the first frame                              |
| 2    | Goodbye                               | any: the last frame; also rejects an invalid Hello|
| 3    | empty, or Unix milliseconds (8 bytes) | messages: a ping, or its reply; rpc: always empty |
| 4    | a peer message                        | messages                                          |
| 5    | Request                               | rpc: a call, such as `exchange` or `blocks`       |
| 6    | Chunk                                 | rpc: those of `blocks` form a CertifiedBlocks     |
| 7    | StreamEnd                             | rpc: the end of a response                        |
| 8    | ErrorResponse                         | rpc                                               |
| 9    | StreamEnd                             | rpc: the caller cancels its request               |

Frames never change, because a node needs them to reach the block at which new rules take effect.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, Literal

from msgspec import Meta

from contracts.error_classes import Explanation
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.genesis import Address
from ledger.types import Hash, Natural, NodeId
from node.errors import RETRY_AFTER_S_MAX
from node.system.tracing import TRACEPARENT_PATTERN

PROTOCOL_VERSION = 1
"""The only version of the peer protocol. Messages evolve with the rules version instead."""

FRAME_BYTES_MAX = 17 * 1024 * 1024
"""Maximum frame size. It exceeds the largest peer message."""

HELLO_BYTES_MAX = 1024

REQUEST_BYTES_MAX = 256 * 1024
"""Maximum size of a request frame. It is lower because many requests may be in flight."""

READ_BYTES = 256 * 1024
"""Maximum size of one read from a connection."""

Purpose = Literal["messages", "bulk", "rpc", "transfer"]
"""The purpose of a connection."""

FRAME_BATCH_MAX = 64
"""Maximum number of frames processed per connection before yielding to the event loop."""

BATCH_PAUSE_S = 0.001
"""Pause after each FRAME_BATCH_MAX frames, so that a flood cannot monopolize the event loop."""

CHUNK_BYTES_MIN = 16 * 1024
"""Smaller chunks of a frame are merged on arrival, to bound the per-object memory overhead."""

WRITE_BUFFER_BYTES_MAX = 64 * 1024
"""High-water mark of a connection's write buffer. Above it, writers must wait."""

OTHER_RPCS_MAX = 256
"""Concurrent requests that a connection allows for, in addition to exchanges."""


@dataclass(frozen=True, slots=True)
class PeerLimits:
    """Queue limits, connection limits and timeouts. `peers` describes overload behaviour.

    Attributes:
        bulk_bytes_min: Messages of at least this size use the bulk connection.
        connections_max: Limit on inbound connections. At the limit, a new connection evicts an
            unauthenticated one.
        connections_per_peer_max: Limit on one peer's inbound connections of each kind: before the
            hello, for messages, and for RPCs. A new connection replaces the oldest of its kind.
        transfers_per_peer_max: Limit on dedicated connections to or from one peer. At the limit, a
            new one waits. Exports alone cannot reach it.
        ping_interval_s: Time between pings.
        call_ping_interval_s: Time between pings on a quiet connection with pending calls.
        silent_after_s: How long pings may go unanswered before a peer counts as unresponsive.
        idle_timeout_s: Maximum time without data from the other side.
        frame_bytes_per_s_min: The transfer rate at which a large frame extends the idle timeout.
        reconnect_backoff_s: Minimum and maximum delay before reconnecting, before jitter.
        close_timeout_s: Time allowed for flushing the write buffer on close.
        unreachable_after_s: How long dialling must fail before the peer is reported unreachable.
    """

    queue_messages_max: int = 4_096
    queue_bytes_max: int = 64 * 1024 * 1024
    bulk_bytes_min: int = 16 * 1024
    rpc_in_flight_max: int = OTHER_RPCS_MAX
    connections_max: int = 512
    connections_per_peer_max: int = 8
    transfers_per_peer_max: int = 40
    handshake_timeout_s: float = 5.0
    ping_interval_s: float = 5.0
    call_ping_interval_s: float = 0.25
    silent_after_s: float = 1.0
    idle_timeout_s: float = 15.0
    frame_bytes_per_s_min: int = 16 * 1024
    reconnect_backoff_s: tuple[float, float] = (0.05, 2.0)
    close_timeout_s: float = 1.0
    unreachable_after_s: float = 10.0


class FrameType(IntEnum):
    """The type of a frame's payload."""

    HELLO = 1
    GOODBYE = 2
    PING = 3
    MESSAGE = 4
    REQUEST = 5
    CHUNK = 6
    END = 7
    ERROR = 8
    CANCEL = 9


class Hello(Format, frozen=True):
    """The first frame that each side sends.

    Attributes:
        version: The newest protocol version that the sender supports. A higher one than the
            receiver's is accepted, and its sender must then use the receiver's.
        ledger_id: The sender's ledger.
        node_id: The sender.
        purpose: What the connection carries: `messages`, `bulk` (large messages), `rpc` or
            `transfer` (one RPC at a time).
        address: The sender's host:port if it has moved since its enrolment, else None.
    """

    version: Natural
    ledger_id: Hash
    node_id: NodeId
    purpose: Purpose
    address: Address | None = None


PEER_ERRORS: dict[str, Explanation] = {
    "wrong-version": Explanation(
        "The two nodes have no peer protocol version in common.",
        "Upgrade the node that runs the older release.",
    ),
    "wrong-ledger": Explanation(
        "The other node belongs to another ledger.",
        "Compare the fingerprints of both genesis files.",
    ),
    "ledger-superseded": Explanation(
        "The other node is on a successor of this node's ledger.",
        "No action yet: this node requests the proof from that node, and then reports what to do.",
    ),
    "wrong-node": Explanation(
        "The node id in the hello does not match the TLS key.",
        "Check the key directory of that node.",
    ),
    "wrong-key": Explanation(
        "The server at this address presents a TLS key that differs from the key on the ledger.",
        "Check the address in `[peers]` or genesis, and which server listens there.",
    ),
    "malformed": Explanation(
        "A peer sent a malformed or unexpected frame or message. A malformed frame closes the "
        "connection; a malformed message in a valid frame does not.",
        "Run the same version on both nodes. If they already match, report that node.",
    ),
}
"""Explanations of peer connection and message errors, by error code."""


class Goodbye(Format, frozen=True):
    """The reason why the sender closes the connection.

    Attributes:
        code: A key of `PEER_ERRORS`.
        detail: A human-readable explanation.
    """

    code: Annotated[str, Meta(max_length=40)]
    detail: Annotated[str, Meta(max_length=300)]


class Request(Format, frozen=True):
    """An RPC request.

    Attributes:
        request_id: Chosen by the caller, unique on the connection.
        method: The RPC method's name.
        body: The method's encoded argument.
        traceparent: The caller's trace context (W3C Trace Context §3.2), or empty.
    """

    request_id: Natural
    method: Annotated[str, Meta(max_length=80)]
    body: bytes
    traceparent: Annotated[str, Meta(pattern=TRACEPARENT_PATTERN)] = ""


class Chunk(Format, frozen=True):
    """A chunk of the response to the request with this id."""

    request_id: Natural
    data: bytes


class StreamEnd(Format, frozen=True):
    """The end of a response, or the caller's cancellation of its request."""

    request_id: Natural


class ErrorResponse(Format, frozen=True):
    """An error that ends a response.

    Attributes:
        retry_after_s: Seconds until a retry may succeed, if that is known.
    """

    request_id: Natural
    code: Annotated[str, Meta(max_length=64)]
    detail: Annotated[str, Meta(max_length=2000)]
    retry_after_s: Annotated[int, Meta(ge=1, le=RETRY_AFTER_S_MAX)] | None = None


HELLO: Decoder[Hello] = Decoder(Hello, what="hello", bytes_max=HELLO_BYTES_MAX)
GOODBYE: Decoder[Goodbye] = Decoder(Goodbye, what="goodbye", bytes_max=HELLO_BYTES_MAX)
REQUEST: Decoder[Request] = Decoder(Request, what="request", bytes_max=FRAME_BYTES_MAX)
CHUNK: Decoder[Chunk] = Decoder(Chunk, what="chunk", bytes_max=FRAME_BYTES_MAX)
STREAM_END: Decoder[StreamEnd] = Decoder(StreamEnd, what="end", bytes_max=64)
ERROR_RESPONSE: Decoder[ErrorResponse] = Decoder(ErrorResponse, what="error", bytes_max=8192)


def encode_frame(kind: FrameType, payload: bytes = b"") -> bytes:
    """Encode a frame. The payload must be shorter than FRAME_BYTES_MAX."""
    assert len(payload) < FRAME_BYTES_MAX, "peers would reject a frame of this size"
    return (len(payload) + 1).to_bytes(4, "big") + bytes([kind]) + payload


def encode_format_frame(kind: FrameType, value: Format) -> bytes:
    """Encode a frame whose payload is a wire format."""
    return encode_frame(kind, encode(value))


class FrameBuffer:
    """An incremental parser that reassembles frames from the chunks of a byte stream.

    Attributes:
        missing_bytes: A lower bound on the bytes needed to complete the current frame, or None
            between frames.
    """

    __slots__ = ("_bytes_max", "_chunks", "missing_bytes")

    def __init__(self, *, bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._chunks = [b""]
        self.missing_bytes: int | None = None

    def feed(self, data: bytes) -> Iterator[tuple[FrameType, bytes]]:
        """Add data and yield the frames that it completes, in order.

        The iterator must be exhausted before the next call.

        Raises:
            Malformed: A frame has an invalid size or an unknown type.
        """
        if len(self._chunks[-1]) < CHUNK_BYTES_MIN:
            self._chunks[-1] += data
        else:
            self._chunks.append(data)
        if self.missing_bytes is not None and len(data) < self.missing_bytes:
            self.missing_bytes -= len(data)
            return
        data = b"".join(self._chunks)
        start, end = 0, len(data)
        while end - start >= 4:
            stop = start + 4 + _parse_size(data[start : start + 4], self._bytes_max)
            if stop > end:
                break
            yield _parse_type(data[start + 4]), data[start + 5 : stop]
            start = stop
        remainder = data[start:]
        self._chunks = [remainder]
        if not remainder:
            self.missing_bytes = None
        elif len(remainder) < 4:
            self.missing_bytes = 4 - len(remainder)
        else:
            self.missing_bytes = 4 + _parse_size(remainder[:4], self._bytes_max) - len(remainder)


async def iter_frames(
    reader: asyncio.StreamReader,
    *,
    bytes_max: int = FRAME_BYTES_MAX,
    on_read: Callable[[], None] = lambda: None,
) -> AsyncIterator[tuple[FrameType, bytes]]:
    """Yield all remaining frames of a stream.

    Nothing is read while the caller handles a frame (backpressure). After every FRAME_BATCH_MAX
    frames, reading pauses for BATCH_PAUSE_S.

    Args:
        on_read: Called after each read, even if it completes no frame.

    Raises:
        Malformed: A frame has an invalid size or an unknown type.
        IncompleteReadError: The stream ended.
    """
    frames = FrameBuffer(bytes_max=bytes_max)
    count = 0
    while data := await reader.read(READ_BYTES):
        on_read()
        for parsed in frames.feed(data):
            yield parsed
            count += 1
            if count % FRAME_BATCH_MAX == 0:
                await asyncio.sleep(BATCH_PAUSE_S)
    raise asyncio.IncompleteReadError(b"", None)


async def read_frame(
    reader: asyncio.StreamReader, *, bytes_max: int = FRAME_BYTES_MAX
) -> tuple[FrameType, bytes]:
    """Read exactly one frame. This is for the handshake; use `iter_frames` afterwards.

    Raises:
        Malformed: The frame has an invalid size or an unknown type.
        IncompleteReadError: The stream ended.
    """
    size = _parse_size(await reader.readexactly(4), bytes_max)
    content = await reader.readexactly(size)
    return _parse_type(content[0]), content[1:]


def _parse_size(header: bytes, bytes_max: int) -> int:
    size = int.from_bytes(header, "big")
    if not 1 <= size <= bytes_max:
        raise Malformed("frame", f"{size} bytes, 1 to {bytes_max} allowed")
    return size


def _parse_type(number: int) -> FrameType:
    kind = _TYPES.get(number)
    if kind is None:
        raise Malformed("frame", f"unknown type {number}")
    return kind


_TYPES = {int(kind): kind for kind in FrameType}


def close(writer: asyncio.StreamWriter) -> None:
    """Close a connection after flushing its write buffer, unless it is already closing.

    A TLS transport that is closed twice loses its socket and cannot be aborted.
    """
    if not writer.is_closing():
        writer.close()


def abort(writer: asyncio.StreamWriter) -> None:
    """Close a connection immediately, even if a graceful close is in progress."""
    writer.transport.abort()
