"""Multiplexed RPC with streamed responses over one peer connection.

When a caller abandons a request, it sends a cancellation, which closes the handler on the server.
Responses are interleaved chunk by chunk, and produced no faster than the connection accepts them
(backpressure). Requests beyond the concurrency limit are rejected as "busy". If a caller stops
reading for too long, the server closes the connection and cancels all its requests.

All responses on a connection share one stream. Once RESPONSE_CHUNKS_MAX chunks of one response are
unconsumed, the other responses are blocked until its caller consumes them or cancels.

Liveness:

1. The client pings a connection on which nothing arrives: often while calls are pending or a ping
   is unanswered, and rarely otherwise.
2. The server sends a ping whenever it reads anything and has not written lately. So it responds
   even while the client's ping is stuck behind large or rate-limited requests.
3. Any byte from the server ends a silence, so a large frame on a slow link is not mistaken for one.
4. The client measures silence by counting its checks, and not while it applies backpressure. A
   stall of its own process or event loop therefore counts as one interval at most.
"""

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from typing import cast

from contracts.consortium import get_node
from contracts.state import View
from ledger.codec import text_error
from ledger.errors import Malformed
from ledger.types import NodeId
from node.errors import NodeError
from node.replication.peers.coalescing_writer import CoalescingWriter
from node.replication.peers.frames import (
    CHUNK,
    ERROR_RESPONSE,
    GOODBYE,
    REQUEST,
    REQUEST_BYTES_MAX,
    STREAM_END,
    WRITE_BUFFER_BYTES_MAX,
    Chunk,
    ErrorResponse,
    FrameType,
    PeerLimits,
    Request,
    StreamEnd,
    abort,
    encode_format_frame,
    encode_frame,
    iter_frames,
)
from node.system import tracing
from node.system.rate_limit import RateLimiter

RESPONSE_CHUNKS_MAX = 16
"""Number of buffered chunks of one response at which the client stops reading the connection."""

REQUEST_BATCH_MAX = 8
"""Number of requests that a connection starts before yielding to other connections."""

REQUEST_BYTES_PER_S = 2 * 1024 * 1024
"""Rate limit on one peer's requests, across all its connections.

Handlers parse requests on the event loop. At this rate, even the most expensive input leaves time
for heartbeats. A request over the limit is delayed, and its connection is not read in the meantime.
"""

REQUEST_BYTES_MIN = 512
"""Minimum size charged per request, which limits a peer to 4,096 requests per second."""

BURST_S = 0.01
"""Burst allowance of the rate limit, in seconds."""

PING_GAP_S = 0.1
"""Minimum time between a server's last write and its next ping, in seconds."""

TRANSFER_BYTES_PER_S_MIN = 2 * 1024
"""The rate below which a caller may abandon a transfer, so that a trickle cannot last forever."""

TRACED_METHODS = ("exchange", "call", "resume")
"""The methods that get a span. The others are background traffic, or concern a data subject."""

ResponsePart = bytes | Callable[[], Sequence[bytes]]
"""A chunk of a response, or a function that returns several chunks.

The function is called in the same event loop iteration in which its chunks are written, together.
It raises RpcError if they may no longer be released.
"""

RpcHandler = Callable[[bytes, bytes], AsyncIterator[ResponsePart]]
"""Maps the sender's node id and the request body to a response. It raises RpcError to reject.

The caller may cancel before the first chunk is requested, so a handler must not acquire a slot or
open a file until then. An asynchronous generator function satisfies this rule.
"""


def hosted_method_name(name: str, department: str) -> str:
    """Return the RPC method name under which a node serves a hosted department."""
    return f"{name}/{department}"


def method_name_at(view: View, node_id: bytes, name: str, department: str) -> str:
    """Return the RPC method name for a department at a node, which may be its own or its host."""
    node = get_node(view, NodeId(node_id))
    is_own = node is not None and node.department == department
    return name if is_own else hosted_method_name(name, department)


class RpcError(Exception):
    """An error response to an RPC, with a machine-readable code and a human-readable detail."""

    def __init__(self, code: str, detail: str, *, retry_after_s: int | None = None) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail
        self.retry_after_s = retry_after_s


class PeerUnavailable(NodeError):
    """The peer is unreachable, or the connection to it was lost."""

    remedy = "Try again; see `concordat node status` for which peers are connected."


class CallTimeout(PeerUnavailable):
    """The peer is alive, but the next chunk of its response did not arrive in time."""


async def read_response(chunks: AsyncGenerator[bytes], bytes_max: int) -> bytes:
    """Concatenate the chunks of a response.

    Raises:
        RpcError: The call failed, or the response is larger than `bytes_max`.
    """
    response = bytearray()
    async with contextlib.aclosing(chunks):
        async for chunk in chunks:
            response += chunk
            if len(response) > bytes_max:
                raise RpcError("malformed-response", "the response is too large")
    return bytes(response)


async def first_chunk(chunks: AsyncGenerator[bytes]) -> bytes | None:
    """Return the first chunk of a response, or None if it is empty, and close the call."""
    async with contextlib.aclosing(chunks):
        async for chunk in chunks:
            return chunk
    return None


class SingleRequestGuard:
    """A context manager that allows each sender one request at a time.

    Entering it raises RpcError if the sender already has a request in progress.
    """

    def __init__(self, senders: set[bytes], sender: bytes) -> None:
        self._senders, self._sender = senders, sender

    async def __aenter__(self) -> None:
        if self._sender in self._senders:
            raise RpcError("busy", "your previous request is still in progress")
        self._senders.add(self._sender)

    async def __aexit__(self, *_: object) -> None:
        self._senders.discard(self._sender)


class _ConnectionLost(Exception):
    """The connection to the caller is lost. Not an OSError, which handlers may raise themselves."""


class _ResponseQueue:
    """A bounded queue of the chunks of one response, followed by an end marker.

    Adding the end marker never blocks.

    Attributes:
        idle_timeout_s: The silence of the peer after which the caller gives up.
    """

    def __init__(self, idle_timeout_s: float) -> None:
        self.idle_timeout_s = idle_timeout_s
        self._parts: deque[bytes | RpcError | PeerUnavailable | None] = deque()
        self._consumer_waiter: asyncio.Future[None] | None = None
        self._producer_waiter: asyncio.Future[None] | None = None

    async def add(self, chunk: bytes) -> None:
        """Add a chunk, and wait until there is capacity for another."""
        self._parts.append(chunk)
        _wake(self._consumer_waiter)
        if len(self._parts) >= RESPONSE_CHUNKS_MAX:
            self._producer_waiter = asyncio.get_running_loop().create_future()
            await self._producer_waiter

    def end(self, error: RpcError | PeerUnavailable | None) -> None:
        """End the response with an error, or with None if it is complete."""
        self._parts.append(error)
        _wake(self._consumer_waiter)

    async def next(self, timeout_s: float) -> bytes | RpcError | PeerUnavailable | None:
        """Return the next chunk or the end marker. Raises TimeoutError after `timeout_s`."""
        if not self._parts:
            loop = asyncio.get_running_loop()
            self._consumer_waiter = loop.create_future()
            timer = loop.call_later(timeout_s, _wake, self._consumer_waiter)
            try:
                await self._consumer_waiter
            finally:
                timer.cancel()
            if not self._parts:
                raise TimeoutError
        self.wake_producer()
        return self._parts.popleft()

    def wake_producer(self) -> None:
        """Unblock `add`, because a chunk was consumed or the call was abandoned."""
        _wake(self._producer_waiter)


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)


class RpcClient:
    """The client side of an RPC connection.

    Args:
        address: The peer's host:port, for error messages.
        on_silent: Called when the peer becomes silent.
    """

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        address: str = "the peer",
        limits: PeerLimits | None = None,
        on_silent: Callable[[], object] = lambda: None,
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._address = address
        self._limits = limits or PeerLimits()
        self._on_silent = on_silent
        self._loop = asyncio.get_running_loop()
        self._outgoing = CoalescingWriter(writer)
        self._responses: dict[int, _ResponseQueue] = {}
        self._last_request_id = 0
        self._close_reason = "it was closed"
        self._checked_bytes = self.received_bytes
        self._silent_s = 0.0
        self._is_silent = False
        self._is_delivering = False
        self._has_new_frame = False
        self._frame_progress_s = -math.inf
        self._is_retired = False
        self._is_idle = False
        self._timer = self._loop.call_later(self._limits.call_ping_interval_s, self._check_liveness)
        self._task = asyncio.create_task(self._read())
        self._task.add_done_callback(self._on_closed)
        self.closed = False

    @property
    def received_bytes(self) -> int:
        """The bytes read from the socket so far, or 0 once it is closed."""
        return cast("int", self._writer.get_extra_info("received_bytes", 0))

    @property
    def is_silent(self) -> bool:
        """True from `silent_after_s`, or a caller's `idle_timeout_s`, until the next byte."""
        return self._is_silent and not self._has_new_bytes()

    async def call(
        self,
        method: str,
        body: bytes,
        *,
        timeout_s: float,
        traceparent: str = "",
        idle_timeout_s: float | None = None,
    ) -> AsyncGenerator[bytes]:
        """Call a method and yield the chunks of the response. See `PeerNetwork.call`."""
        if self.closed:
            raise self._connection_error()
        self._last_request_id += 1
        request_id = self._last_request_id
        response = _ResponseQueue(math.inf if idle_timeout_s is None else idle_timeout_s)
        self._responses[request_id] = response
        if self._is_idle:
            self._schedule_check(is_idle=False)
        finished = False
        try:
            request = Request(request_id, method, body, traceparent)
            self._outgoing.add(encode_format_frame(FrameType.REQUEST, request))
            while True:
                part = await self._next_part(response, timeout_s)
                if isinstance(part, bytes):
                    yield part
                    continue
                finished = True
                if part is not None:
                    raise part
                return
        finally:
            self._responses.pop(request_id, None)
            response.wake_producer()
            if not finished:
                self._cancel(request_id)

    def retire(self) -> None:
        """Close the connection once no call is pending."""
        self._is_retired = True

    def abort(self) -> None:
        """Close the connection without waiting. Pending calls fail."""
        self.closed = True
        self._task.cancel()
        abort(self._writer)

    async def close(self) -> None:
        """Close the connection. Pending calls fail."""
        self.abort()
        await asyncio.gather(self._task, return_exceptions=True)

    async def _next_part(
        self, response: _ResponseQueue, timeout_s: float
    ) -> bytes | RpcError | PeerUnavailable | None:
        wait_s = timeout_s
        while wait_s > 0:
            with contextlib.suppress(TimeoutError):
                return await response.next(wait_s)
            wait_s = self._frame_progress_s + timeout_s - self._loop.time()
        if self.is_silent:
            raise self._silence_error()
        raise CallTimeout(f"{self._address} did not respond in time ({timeout_s:g} s)")

    def _cancel(self, request_id: int) -> None:
        self._outgoing.add(encode_format_frame(FrameType.CANCEL, StreamEnd(request_id)))

    def _has_new_bytes(self) -> bool:
        return self.received_bytes != self._checked_bytes

    def _check_liveness(self) -> None:
        """Ping a quiet connection, and fail the calls whose `idle_timeout_s` has passed."""
        is_quiet = not (self._has_new_bytes() or self._has_new_frame or self._is_delivering)
        # A frame that is still arriving can be attributed to a call only if there is no other.
        if not is_quiet and not self._has_new_frame and len(self._responses) == 1:
            self._frame_progress_s = self._loop.time()
        self._checked_bytes = self.received_bytes
        self._has_new_frame = False
        if is_quiet:
            self._silent_s += self._limits.call_ping_interval_s
            self._outgoing.add(encode_frame(FrameType.PING))
            self._give_up_silent_calls()
        else:
            self._silent_s, self._is_silent = 0.0, False
        if self._silent_s >= self._limits.idle_timeout_s:
            self._close_reason = f"silent for {self._silent_s:g} s"
            self.abort()
        elif self._is_retired and not self._responses:
            self.abort()
        else:
            self._schedule_check(is_idle=not is_quiet and not self._responses)

    def _give_up_silent_calls(self) -> None:
        expired = [
            request_id
            for request_id, response in self._responses.items()
            if self._silent_s >= response.idle_timeout_s
        ]
        for request_id in expired:
            self._responses.pop(request_id).end(self._silence_error())
            self._cancel(request_id)
        if not self._is_silent and (expired or self._silent_s >= self._limits.silent_after_s):
            self._is_silent = True
            self._on_silent()

    def _schedule_check(self, *, is_idle: bool) -> None:
        delay_s = self._limits.call_ping_interval_s
        if is_idle:  # aligned with all other pings, so that an idle node wakes rarely
            period_s = self._limits.ping_interval_s
            delay_s = period_s - self._loop.time() % period_s
        self._is_idle = is_idle
        self._timer.cancel()
        self._timer = self._loop.call_later(delay_s, self._check_liveness)

    async def _read(self) -> None:
        try:
            async for kind, payload in iter_frames(self._reader):
                self._has_new_frame = self._is_delivering = True
                await self._deliver(kind, payload)
                self._is_delivering = False
        except asyncio.IncompleteReadError:
            self._close_reason = "the peer closed it"
        except (OSError, Malformed) as error:
            self._close_reason = str(error)

    def _connection_error(self) -> PeerUnavailable:
        return PeerUnavailable(f"{self._address}: the connection was lost: {self._close_reason}")

    def _silence_error(self) -> PeerUnavailable:
        return PeerUnavailable(f"{self._address}: silent for {self._silent_s:g} s")

    def _on_closed(self, _: asyncio.Task[None]) -> None:
        self.closed = True
        self._timer.cancel()
        abort(self._writer)
        for response in self._responses.values():
            response.end(self._connection_error())

    async def _deliver(self, kind: FrameType, payload: bytes) -> None:
        match kind:
            case FrameType.CHUNK:
                chunk = CHUNK.decode(payload)
                if (response := self._responses.get(chunk.request_id)) is not None:
                    await response.add(chunk.data)
            case FrameType.END:
                end = STREAM_END.decode(payload)
                if (response := self._responses.pop(end.request_id, None)) is not None:
                    response.end(None)
            case FrameType.ERROR:
                failure = ERROR_RESPONSE.decode(payload)
                if (response := self._responses.pop(failure.request_id, None)) is not None:
                    response.end(
                        RpcError(failure.code, failure.detail, retry_after_s=failure.retry_after_s)
                    )
            case FrameType.PING:
                pass
            case FrameType.GOODBYE:
                goodbye = GOODBYE.decode(payload)
                raise ConnectionAbortedError(f"{goodbye.code}: {goodbye.detail}")
            case _:
                raise Malformed("frame", f"unexpected {kind.name.lower()} frame in a response")


class RpcServer:
    """The server side of an RPC connection.

    Args:
        write_timeout_s: Maximum wait for the caller to read any of what was written.
        bytes_per_s_min: The transfer rate at which a large chunk extends the write timeout.
        rate_limiter: Shared by all connections of this caller.
    """

    def __init__(
        self,
        sender: bytes,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        handlers: Mapping[str, RpcHandler],
        in_flight_max: int,
        write_timeout_s: float = 15.0,
        bytes_per_s_min: int = 16 * 1024,
        rate_limiter: RateLimiter | None = None,
    ) -> None:
        self._rate_limiter = rate_limiter or RateLimiter(BURST_S)
        self._sender = sender
        self._reader = reader
        self._writer = writer
        self._outgoing = CoalescingWriter(writer)
        self._handlers = handlers
        self._in_flight_max = in_flight_max
        self._write_timeout_s = write_timeout_s
        self._bytes_per_s_min = bytes_per_s_min
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._send_lock = asyncio.Lock()
        self._clock = asyncio.get_running_loop().time
        self._written_s = self._clock()

    async def serve(self) -> None:
        """Serve requests until the connection closes. Raises Malformed or a connection error."""
        started = 0
        frames = iter_frames(self._reader, bytes_max=REQUEST_BYTES_MAX, on_read=self._ping)
        try:
            async for kind, payload in frames:
                if kind is FrameType.REQUEST:
                    await self._throttle(len(payload))
                    await self._start_request(REQUEST.decode(payload))
                    started += 1
                    if started % REQUEST_BATCH_MAX == 0:
                        await asyncio.sleep(0)
                elif kind is FrameType.CANCEL:
                    task = self._tasks.get(STREAM_END.decode(payload).request_id)
                    if task is not None:
                        task.cancel()
                elif kind is not FrameType.PING:
                    raise Malformed("frame", f"unexpected {kind.name.lower()} frame among requests")
        except _ConnectionLost:
            return
        finally:
            tasks = list(self._tasks.values())
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._outgoing.flush()

    def _ping(self) -> None:
        """Show that this side is alive, unless other data does."""
        if self._clock() - self._written_s >= PING_GAP_S and not _is_full(self._writer):
            self._written_s = self._clock()
            self._outgoing.add(encode_frame(FrameType.PING))

    async def _throttle(self, size_bytes: int) -> None:
        """Charge this request to the caller's rate limit, and wait if the limit is exceeded."""
        now_s = self._clock()
        wait_s = self._rate_limiter.wait_s(now_s)
        self._rate_limiter.spend(now_s, max(size_bytes, REQUEST_BYTES_MIN) / REQUEST_BYTES_PER_S)
        if wait_s:
            await asyncio.sleep(wait_s)
            self._ping()

    async def _start_request(self, request: Request) -> None:
        """Start a request's handler once the write buffer has drained.

        This is backpressure: a caller that does not read its responses gets no more requests read.
        """
        await self._drain()
        request_id = request.request_id
        if request_id in self._tasks:
            raise Malformed("request", f"request {request_id} is already in progress")
        handler = self._handlers.get(request.method)
        if handler is None:
            await self._send_error(request_id, RpcError("unknown-method", request.method))
        elif len(self._tasks) >= self._in_flight_max:
            detail = f"{self._in_flight_max} requests are already in progress"
            await self._send_error(request_id, RpcError("busy", detail))
        else:
            response = handler(self._sender, request.body)
            task = asyncio.create_task(self._send_response(request, response))
            self._tasks[request_id] = task
            task.add_done_callback(lambda _: self._tasks.pop(request_id, None))

    async def _send_response(self, request: Request, response: AsyncIterator[ResponsePart]) -> None:
        request_id, span = request.request_id, tracing.NO_SPAN
        if request.method.partition("/")[0] in TRACED_METHODS:
            span = tracing.entry_span(
                "serve release", kind="SERVER", traceparent=request.traceparent
            )
        try:
            with span:
                async for part in response:
                    await self._send_part(request_id, part)
            async with self._send_lock:
                self._outgoing.add(encode_format_frame(FrameType.END, StreamEnd(request_id)))
                await self._drain()
        except RpcError as error:
            await self._send_error(request_id, error)
        except _ConnectionLost:
            return
        except Exception as error:
            await self._send_error(request_id, RpcError("internal-error", type(error).__name__))
            raise
        finally:
            if isinstance(response, AsyncGenerator):
                await response.aclose()

    async def _send_error(self, request_id: int, error: RpcError) -> None:
        detail = _sanitize_detail(error.detail)[:2000]
        failure = ErrorResponse(request_id, error.code[:64], detail, error.retry_after_s)
        with contextlib.suppress(_ConnectionLost):
            await self._send(encode_format_frame(FrameType.ERROR, failure))

    async def _send(self, data: bytes) -> None:
        async with self._send_lock:
            await self._write(data)

    async def _send_part(self, request_id: int, part: ResponsePart) -> None:
        async with self._send_lock:
            if self._writer.is_closing():
                raise _ConnectionLost  # check first: a part counts as sent once it is produced
            chunks = (part,) if isinstance(part, bytes) else part()
            frames = [
                encode_format_frame(FrameType.CHUNK, Chunk(request_id, chunk)) for chunk in chunks
            ]
            await self._write(b"".join(frames))

    async def _write(self, data: bytes) -> None:
        self._written_s = self._clock()
        self._outgoing.flush(data)
        await self._drain(len(data))

    async def _drain(self, size_bytes: int = 0) -> None:
        """Wait until the write buffer has drained. Raises _ConnectionLost if it stops draining."""
        timeout_s = self._write_timeout_s + size_bytes / self._bytes_per_s_min
        while _is_full(self._writer):
            unsent_bytes = self._writer.get_extra_info("unsent_bytes")
            try:
                async with asyncio.timeout(timeout_s) as timeout:
                    await self._writer.drain()
            except OSError as error:
                has_progress = self._writer.get_extra_info("unsent_bytes") != unsent_bytes
                if not timeout.expired() or not has_progress:
                    abort(self._writer)
                    raise _ConnectionLost from error
            else:
                break


def _is_full(writer: asyncio.StreamWriter) -> bool:
    """Return True if the connection is closing or its write buffer is above the high-water mark."""
    transport = writer.transport
    return transport.is_closing() or transport.get_write_buffer_size() > WRITE_BUFFER_BYTES_MAX


def _sanitize_detail(detail: str) -> str:
    """Escape an error detail that is not valid wire text, or the caller would disconnect."""
    return detail if text_error(detail) is None else ascii(detail)
