"""Requests and streamed answers over one connection, many at a time.

A caller that goes away cancels its request at the other side, which closes the handler. An answer
flows no faster than the connection takes it, and answers take turns chunk by chunk. Requests beyond
the limit are refused as "busy". If a caller takes nothing for too long, its connection ends with
all its requests.

The answers on a connection share one stream. If a caller does not take its chunks, the others wait
after ANSWER_CHUNKS_MAX of them, until it takes them or goes away.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence

from contracts.consortium import get_node
from contracts.state import View
from ledger.codec import text_error
from ledger.errors import Malformed
from ledger.types import NodeId
from node.peers.coalescing_writer import CoalescingWriter
from node.peers.frames import (
    CHUNK,
    ENDED,
    FAILED,
    FULL_BYTES,
    GOODBYE,
    REQUEST,
    REQUEST_BYTES_MAX,
    Chunk,
    Ended,
    Failed,
    FrameType,
    Request,
    abort,
    close,
    frame_of,
    frames_of,
)
from node.replica.errors import NodeError
from node.system.rate_limit import RateLimiter

ANSWER_CHUNKS_MAX = 16
"""Chunks of one answer that wait for the caller before the connection is read no further."""

REQUESTS_AT_ONCE = 8
"""Requests of one connection that begin before other connections have their turn.

Requests that begin together share one wake-up of a source's thread. With 64 exchanges in flight,
a provider takes a tenth less processor time than if each began alone.
"""

REQUEST_BYTES_PER_S = 2 * 1024 * 1024
"""The pace of one peer's requests on all its connections.

Handlers parse requests on the event loop. At this pace, even the slowest texts leave it time for
heartbeats. A request that comes sooner waits, and its connection is read no further meanwhile.
"""

REQUEST_BYTES_MIN = 512
"""A smaller request counts as this many bytes. So a peer makes at most 4,096 requests a second."""

BURST_S = 0.01
"""Seconds by which a peer may be ahead of its pace."""

Part = bytes | Callable[[], Sequence[bytes]]
"""A chunk of an answer, or a function that returns several.

It is called in the very turn in which its chunks are written, together. It raises RpcError if they
may not leave any more.
"""

RpcHandler = Callable[[bytes, bytes], AsyncIterator[Part]]
"""A function (sender's node id, body) -> chunks of the answer. It raises RpcError to refuse.

A caller may cancel before the first chunk is asked for. So a handler must take no place or file
until then. An asynchronous generator function meets this rule.
"""


def method_of(name: str, department: str) -> str:
    """Return the name of an RPC by which a node serves a department that it hosts."""
    return f"{name}/{department}"


def method_at(view: View, node_id: bytes, name: str, department: str) -> str:
    """Return the name of a department's RPC at a node, which is its own or its host's."""
    known = get_node(view, NodeId(node_id))
    is_own = known is not None and known.department == department
    return name if is_own else method_of(name, department)


class RpcError(Exception):
    """An error as the other node's answer. code: machine-readable. detail: for a person."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail


class PeerUnavailable(NodeError):
    """A peer that cannot be reached, or a connection that broke."""

    remedy = "Try again; see `concordat node status` for which peers are connected."


async def whole(chunks: AsyncGenerator[bytes, None], bytes_max: int) -> bytes:
    """Join the chunks of an answer. Raises RpcError, also if it has more than `bytes_max`."""
    answer = bytearray()
    async with contextlib.aclosing(chunks):
        async for chunk in chunks:
            answer += chunk
            if len(answer) > bytes_max:
                raise RpcError("malformed-response", "it is too long")
    return bytes(answer)


async def first_chunk(chunks: AsyncGenerator[bytes, None]) -> bytes | None:
    """Return the first chunk of an answer, None if there is none, and end the call."""
    async with contextlib.aclosing(chunks):
        async for chunk in chunks:
            return chunk
    return None


class OneQuestion:
    """The place of a sender, which may have one question under way. Raises RpcError."""

    def __init__(self, senders: set[bytes], sender: bytes) -> None:
        self._senders, self._sender = senders, sender

    async def __aenter__(self) -> None:
        if self._sender in self._senders:
            raise RpcError("busy", "your last question is under way")
        self._senders.add(self._sender)

    async def __aexit__(self, *_: object) -> None:
        self._senders.discard(self._sender)


class _ConnectionGone(Exception):
    """A caller that cannot be reached. It is no OSError: a handler's own work may raise that."""


class _Answer:
    """The answer to one call: chunks in their order, then the end.

    The number of waiting chunks is limited. The end needs no room.
    """

    def __init__(self) -> None:
        self._parts: deque[bytes | RpcError | PeerUnavailable | None] = deque()
        self._arrival: asyncio.Future[None] | None = None
        self._room: asyncio.Future[None] | None = None

    async def add(self, chunk: bytes) -> None:
        """Add a chunk, and wait until there is room for another one."""
        self._parts.append(chunk)
        _wake(self._arrival)
        if len(self._parts) >= ANSWER_CHUNKS_MAX:
            self._room = asyncio.get_running_loop().create_future()
            await self._room

    def end(self, fault: RpcError | PeerUnavailable | None) -> None:
        """End the answer. fault: None if it is complete."""
        self._parts.append(fault)
        _wake(self._arrival)

    async def next(self, timeout_s: float) -> bytes | RpcError | PeerUnavailable | None:
        """Return the next chunk, or the end. Raises TimeoutError."""
        if not self._parts:
            loop = asyncio.get_running_loop()
            self._arrival = loop.create_future()
            timer = loop.call_later(timeout_s, _wake, self._arrival)
            try:
                await self._arrival
            finally:
                timer.cancel()
            if not self._parts:
                raise TimeoutError
        self.make_room()
        return self._parts.popleft()

    def make_room(self) -> None:
        """Let another chunk come, because one was taken or the caller went away."""
        _wake(self._room)


def _wake(waiting: asyncio.Future[None] | None) -> None:
    """Continue the task that waits for this future, if there is one."""
    if waiting is not None and not waiting.done():
        waiting.set_result(None)


class RpcClient:
    """The calling side of a connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._outgoing = CoalescingWriter(writer)
        self._answers: dict[int, _Answer] = {}
        self._number = 0
        self._fault = "it was closed"
        self._task = asyncio.create_task(self._read())
        self._task.add_done_callback(self._end)
        self.closed = False

    async def call(
        self, method: str, body: bytes, *, timeout_s: float
    ) -> AsyncGenerator[bytes, None]:
        """Call a method and yield the answer's chunks. timeout_s: longest wait for each.

        Raises RpcError, PeerUnavailable, TimeoutError.
        """
        if self.closed:
            raise self._broken()
        self._number += 1
        number = self._number
        answer = self._answers[number] = _Answer()
        finished = False
        try:
            self._outgoing.add(frame_of(FrameType.REQUEST, Request(number, method, body)))
            if _is_full(self._writer):
                async with asyncio.timeout(timeout_s):
                    await self._writer.drain()
            while True:
                part = await answer.next(timeout_s)
                if isinstance(part, bytes):
                    yield part
                    continue
                finished = True
                if part is not None:
                    raise part
                return
        except TimeoutError:
            raise
        except OSError as error:
            raise PeerUnavailable(f"the connection broke: {error}") from None
        finally:
            self._answers.pop(number, None)
            answer.make_room()
            if not finished and not self.closed:
                self._outgoing.add(frame_of(FrameType.CANCEL, Ended(number)))

    async def close(self) -> None:
        """End the connection. Open calls fail."""
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)
        abort(self._writer)

    async def _read(self) -> None:
        try:
            async for kind, payload in frames_of(self._reader):
                await self._deliver(kind, payload)
        except asyncio.IncompleteReadError:
            self._fault = "the other side closed it"
        except (OSError, Malformed) as error:
            self._fault = str(error)

    def _broken(self) -> PeerUnavailable:
        return PeerUnavailable(f"the connection broke: {self._fault}")

    def _end(self, _: asyncio.Task[None]) -> None:
        self.closed = True
        close(self._writer)
        for answer in self._answers.values():
            answer.end(self._broken())

    async def _deliver(self, kind: FrameType, payload: bytes) -> None:
        match kind:
            case FrameType.CHUNK:
                chunk = CHUNK.decode(payload)
                if (answer := self._answers.get(chunk.number)) is not None:
                    await answer.add(chunk.data)
            case FrameType.END:
                if (answer := self._answers.pop(ENDED.decode(payload).number, None)) is not None:
                    answer.end(None)
            case FrameType.ERROR:
                failed = FAILED.decode(payload)
                if (answer := self._answers.pop(failed.number, None)) is not None:
                    answer.end(RpcError(failed.code, failed.detail))
            case FrameType.GOODBYE:
                goodbye = GOODBYE.decode(payload)
                raise ConnectionAbortedError(f"{goodbye.code}: {goodbye.detail}")
            case _:
                raise Malformed("frame", f"{kind.name.lower()} has no place in an answer")


class RpcServer:
    """The answering side of a connection.

    silence_s: longest time in which the caller takes nothing. A large chunk gets more time, as if
    the caller took it with bytes_per_s_min. pace: shared by the caller's connections.
    """

    def __init__(
        self,
        sender: bytes,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        handlers: Mapping[str, RpcHandler],
        in_flight_max: int,
        silence_s: float = 15.0,
        bytes_per_s_min: int = 16 * 1024,
        pace: RateLimiter | None = None,
    ) -> None:
        self._pace = pace or RateLimiter(BURST_S)
        self._sender = sender
        self._reader = reader
        self._writer = writer
        self._outgoing = CoalescingWriter(writer)
        self._handlers = handlers
        self._in_flight_max = in_flight_max
        self._silence_s = silence_s
        self._bytes_per_s_min = bytes_per_s_min
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._sending = asyncio.Lock()

    async def serve(self) -> None:
        """Answer requests until the connection ends. Raises Malformed and connection errors."""
        begun = 0
        try:
            async for kind, payload in frames_of(self._reader, bytes_max=REQUEST_BYTES_MAX):
                if kind is FrameType.REQUEST:
                    await self._keep_pace(len(payload))
                    await self._begin(REQUEST.decode(payload))
                    begun += 1
                    if begun % REQUESTS_AT_ONCE == 0:
                        await asyncio.sleep(0)
                elif kind is FrameType.CANCEL:
                    task = self._tasks.get(ENDED.decode(payload).number)
                    if task is not None:
                        task.cancel()
                else:
                    raise Malformed("frame", f"{kind.name.lower()} has no place among requests")
        except _ConnectionGone:
            return
        finally:
            tasks = list(self._tasks.values())
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._outgoing.flush()

    async def _keep_pace(self, size_bytes: int) -> None:
        """Wait until the caller's earlier requests have had their time, and count this one."""
        now_s = asyncio.get_running_loop().time()
        wait_s = self._pace.wait_s(now_s)
        self._pace.spend(now_s, max(size_bytes, REQUEST_BYTES_MIN) / REQUEST_BYTES_PER_S)
        if wait_s:
            await asyncio.sleep(wait_s)

    async def _begin(self, request: Request) -> None:
        """Start an answer once the caller has taken what was written before.

        So nothing more is read from a caller that reads nothing.
        """
        await self._drain()
        number = request.number
        if number in self._tasks:
            raise Malformed("request", f"number {number} is under way")
        handler = self._handlers.get(request.method)
        if handler is None:
            await self._fail(number, RpcError("unknown-method", request.method))
        elif len(self._tasks) >= self._in_flight_max:
            detail = f"{self._in_flight_max} requests are under way"
            await self._fail(number, RpcError("busy", detail))
        else:
            task = asyncio.create_task(self._answer(number, handler(self._sender, request.body)))
            self._tasks[number] = task
            task.add_done_callback(lambda _: self._tasks.pop(number, None))

    async def _answer(self, number: int, answer: AsyncIterator[Part]) -> None:
        try:
            async for part in answer:
                await self._send_part(number, part)
            async with self._sending:
                self._outgoing.add(frame_of(FrameType.END, Ended(number)))
                await self._drain()
        except RpcError as error:
            await self._fail(number, error)
        except _ConnectionGone:
            return
        except Exception as error:
            await self._fail(number, RpcError("internal-error", type(error).__name__))
            raise
        finally:
            if isinstance(answer, AsyncGenerator):
                await answer.aclose()

    async def _fail(self, number: int, error: RpcError) -> None:
        failed = Failed(number, error.code[:64], _sendable(error.detail)[:2000])
        with contextlib.suppress(_ConnectionGone):
            await self._send(frame_of(FrameType.ERROR, failed))

    async def _send(self, data: bytes) -> None:
        async with self._sending:
            await self._write(data)

    async def _send_part(self, number: int, part: Part) -> None:
        async with self._sending:
            if self._writer.is_closing():
                raise _ConnectionGone  # a part that is made counts as sent
            chunks = (part,) if isinstance(part, bytes) else part()
            frames = [frame_of(FrameType.CHUNK, Chunk(number, chunk)) for chunk in chunks]
            await self._write(b"".join(frames))

    async def _write(self, data: bytes) -> None:
        self._outgoing.flush(data)
        await self._drain(len(data))

    async def _drain(self, size_bytes: int = 0) -> None:
        """Wait until the caller has taken most of what was written. Raises _ConnectionGone."""
        if not _is_full(self._writer):
            return
        try:
            async with asyncio.timeout(self._silence_s + size_bytes / self._bytes_per_s_min):
                await self._writer.drain()
        except TimeoutError:
            abort(self._writer)
            raise _ConnectionGone from None
        except OSError as error:
            raise _ConnectionGone from error


def _is_full(writer: asyncio.StreamWriter) -> bool:
    """Return True if a connection has ended, or if much that was written has not left."""
    transport = writer.transport
    return transport.is_closing() or transport.get_write_buffer_size() > FULL_BYTES


def _sendable(detail: str) -> str:
    """Return a handler's text within the rules for text. A broken rule would end the connection."""
    return detail if text_error(detail) is None else ascii(detail)
