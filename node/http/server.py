"""A Uvicorn server with limits on connections, and with TLS that can change while it runs."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Iterator
from typing import Any, Literal, NoReturn

import anyio.to_thread
import httptools
import uvicorn
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol, RequestResponseCycle
from uvicorn.server import ServerState

from node.http.app import make_app
from node.http.problems import SAFE_HEADERS, Problem
from node.http.service import Service
from node.peers.coalescing_writer import CoalescingWriter
from node.peers.read_scheduler import ReadScheduler
from node.system.listener import ConnectionSlot, Listener
from node.system.rlimits import descriptors_max

# Connections that send each answer in one write. Uvicorn writes head and body separately.


class JoinedProtocol(HttpToolsProtocol):
    """One connection of an app. Each answer leaves in one write."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Begin a connection."""
        self._joined = _JoinedTransport(transport)
        super().connection_made(self._joined)  # type: ignore[arg-type]

    def on_response_complete(self) -> None:
        """Send a whole answer at once. Its client need not wait while the request cleans up."""
        self._joined.flush()
        super().on_response_complete()


class _JoinedTransport:
    """A transport whose `write` gathers bytes."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        gathered = CoalescingWriter(transport)
        self.write, self.flush = gathered.add, gathered.flush

    def close(self) -> None:
        """Close the connection after everything was written."""
        self.flush()
        self._transport.close()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


# Limits of one connection of an app: the time of each phase of a request, and the size of its head.
#
# | phase                                      | limit                                             |
# |--------------------------------------------|---------------------------------------------------|
# | TLS handshake                              | `HANDSHAKE_S` (`node.system.listener`)            |
# | from the connection to the end of the head | `HEAD_S` and `HEAD_BYTES_MAX`                     |
# | body                                       | `BODY_S` of silence, at `BODY_BYTES_PER_S_MIN`    |
# | answer                                     | `ANSWER_S` for the client to make room for more   |
# | from an answer to the end of the next head | `IDLE_S`                                          |
#
# The server checks every connection once a second (`end_if_late`). That costs less than a timer for
# each phase of each request, but a phase may last a second longer.

HANDSHAKE_S = 10.0
HEAD_S = 10.0
BODY_S = 30.0
ANSWER_S = 20.0
IDLE_S = 20.0
LEAVE_S = 2.0

BODY_BYTES_PER_S_MIN = 1_024
"""Slowest rate of a body. Each byte extends its deadline accordingly, up to `BODY_S` ahead."""

HEAD_BYTES_MAX = 64 * 1024
"""Limit of a request's line and headers, and of its trailers (RFC 9112 §7.1.2)."""

ADDRESS_BYTES_MAX = 12 * 1024
"""Limit of a request's path and query (RFC 9110 §4.1). The event loop parses a query."""

HEADERS_MAX = 100
"""Limit of a request's headers. A tiny one takes thirty times its size in memory."""

SMALL_PARTS_MAX = 4_096
PART_BYTES_MIN = 64
"""A body has a credit of at most SMALL_PARTS_MAX. Each chunk costs one, and earns one for each
full PART_BYTES_MIN bytes."""

PIPELINED_MAX = 16
"""Limit of the requests on one connection that wait for earlier answers."""


class AppConnection(JoinedProtocol):
    """One connection of an app, with a deadline for each phase of a request.

    _phase: the awaited part of a request, or "answer" while this node works. _due_s: the phase's
    deadline by the loop's clock, None without one. _stuck_s: the deadline of a client that does not
    read. _head_bytes: received of an unfinished head, or since the last part of a body. _advanced:
    whether the bytes that are parsed now end a head or a request, or hold a part of a body.
    _parts_left, _chunk_bytes: see SMALL_PARTS_MAX. _answered: the request of the latest handler.
    """

    def __init__(
        self, config: uvicorn.Config, server_state: ServerState, place: ConnectionSlot
    ) -> None:
        super().__init__(config, server_state, {"place": place})
        self._place = place
        self._phase: Literal["head", "body", "answer"] = "head"
        self._due_s: float | None = self.loop.time() + HEAD_S
        self._stuck_s: float | None = None
        self._head_bytes = 0
        self._parts_left, self._chunk_bytes = SMALL_PARTS_MAX, 0
        self._advanced = False
        self._answered: RequestResponseCycle | None = None
        self.timeout_keep_alive = int(2 * IDLE_S + BODY_S)  # Uvicorn's limit must not come first
        self._fault = Problem("malformed-request", "the bytes are no HTTP request")

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Begin a connection."""
        self._place.transport = transport
        super().connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Give the connection's place back, and tell the request under way.

        Uvicorn tells only the newest one, which may still wait for its turn. Requests and the timer
        refer to the connection. They are dropped here, so that its memory is free at once.
        """
        self._place.leave()
        if self._answered is not None and not self._answered.response_complete:
            self._answered.disconnected = True
            self._answered.message_event.set()
        super().connection_lost(exc)
        self._unset_keepalive_if_required()
        self.pipeline.clear()
        self._answered = self.cycle = None  # type: ignore[assignment]

    def data_received(self, data: bytes) -> None:
        """Parse bytes that have arrived, and limit the head and the trailers."""
        self._unset_keepalive_if_required()
        self._advanced = False
        try:
            self._parse(data)
        except httptools.HttpParserError:
            self._refuse(self._fault)
            return
        if self._phase != "answer" and not self._advanced:
            self._head_bytes += len(data)
            if self._head_bytes > HEAD_BYTES_MAX:
                self._refuse(_head_too_large())

    def _parse(self, data: bytes) -> None:
        """Parse bytes. Raises HttpParserError.

        Some clients offer another protocol, as Java's do with HTTP/2. The parser then takes the
        body for that protocol. So a new parser gets the same head without the offer.
        """
        while True:
            try:
                self.parser.feed_data(data)
                return
            except httptools.HttpParserUpgrade as offer:
                method, version = self.parser.get_method(), self.parser.get_http_version()
                if method == b"CONNECT":
                    raise httptools.HttpParserError("this node is no proxy") from None
                lines = [b"%b %b HTTP/%b" % (method, self.url, version.encode())]
                lines += [b"%b: %b" % each for each in self.headers if each[0] != b"upgrade"]
                data = b"\r\n".join([*lines, b"", data[offer.args[0] :]])
                self.parser = httptools.HttpRequestParser(self)
                self.parser.set_dangerous_leniencies(lenient_data_after_close=True)

    def on_message_begin(self) -> None:
        """Begin a request."""
        super().on_message_begin()
        self._head_bytes = 1  # more are counted once these bytes are parsed
        if self._phase == "answer":
            self._await("head", HEAD_S)

    def on_header(self, name: bytes, value: bytes) -> None:
        """Take a header. Raises ValueError beyond HEADERS_MAX, which ends the connection.

        Drops a trailer, which Uvicorn would add to the headers (RFC 9110 §6.5.1).
        """
        if self._phase == "body":
            return
        if len(self.headers) >= HEADERS_MAX:
            self._fail(Problem("head-too-large", f"a request has at most {HEADERS_MAX} headers"))
        super().on_header(name, value.rstrip(b" \t"))

    def on_headers_complete(self) -> None:
        """Check a request's complete head. Raises ValueError, which ends the connection.

        A head that offers another protocol comes again without the offer (`_parse`).
        """
        if self.parser.should_upgrade():
            return
        size = len(self.url) + sum(len(name) + len(value) for name, value in self.headers)
        if size > HEAD_BYTES_MAX:
            self._fail(_head_too_large())
        if len(self.url) > ADDRESS_BYTES_MAX:
            detail = f"an address has at most {ADDRESS_BYTES_MAX} bytes"
            self._fail(Problem("head-too-large", detail))
        if len(self.pipeline) >= PIPELINED_MAX:
            detail = f"more than {PIPELINED_MAX} requests wait for the answer to the one before"
            self._fail(Problem("malformed-request", detail))
        self._parts_left, self._chunk_bytes = SMALL_PARTS_MAX, 0
        self._head_bytes, self._advanced = 0, True
        super().on_headers_complete()  # it raises for an address without a path
        self._await("body", BODY_S)
        if not self.pipeline:
            self._answered = self.cycle

    def on_body(self, body: bytes) -> None:
        """Take a part of a body and extend its deadline, unless the request is already answered."""
        self._head_bytes, self._advanced = 0, True
        self._chunk_bytes += len(body)
        super().on_body(body)
        if self._due_s is not None and not self.cycle.response_complete:
            bought_s = self._due_s + len(body) / BODY_BYTES_PER_S_MIN
            self._due_s = min(bought_s, self.loop.time() + BODY_S)

    def on_chunk_complete(self) -> None:
        """Count a chunk. Raises ValueError beyond SMALL_PARTS_MAX, which ends the connection."""
        earned, self._chunk_bytes = self._chunk_bytes // PART_BYTES_MIN, 0
        self._parts_left = min(self._parts_left - 1 + earned, SMALL_PARTS_MAX)
        if self._parts_left < 0:
            detail = f"too many chunks of the body have fewer than {PART_BYTES_MIN} bytes"
            self._fail(Problem("malformed-request", detail))

    def on_message_complete(self) -> None:
        """Note that a request is complete."""
        if self.parser.should_upgrade():
            return
        self._head_bytes, self._advanced = 0, True
        super().on_message_complete()
        if self.cycle.response_complete:
            self._await("head", IDLE_S)
        else:
            self._phase, self._due_s = "answer", None

    def on_response_complete(self) -> None:
        """Note that an answer was written. The rest of its request's body has to end soon.

        With requests in the pipeline, the phase is that of the last one, and stays.
        """
        if self._phase != "head" and not self.pipeline:
            self._await("head" if self._phase == "answer" else "body", IDLE_S)
        if self.pipeline:
            self._answered, _ = self.pipeline[-1]
        super().on_response_complete()

    def pause_writing(self) -> None:
        """Stop writing until the client has read more, and set its deadline."""
        self._stuck_s = self.loop.time() + ANSWER_S
        super().pause_writing()

    def resume_writing(self) -> None:
        """Write again once the client has read enough."""
        self._stuck_s = None
        super().resume_writing()

    def shutdown(self) -> None:
        """End the connection once its answer was sent, because the node stops.

        A request whose body is still missing is refused: it may never come.
        """
        if self._phase == "body":
            self._refuse(Problem("busy", "this node stops", retry_after_ms=1_000))
        super().shutdown()

    def end_if_late(self, now_s: float) -> None:
        """Close the connection if its phase has taken too long. now_s: by the loop's clock."""
        if self._stuck_s is not None and now_s >= self._stuck_s:
            self.transport.abort()
        elif self._due_s is None or now_s < self._due_s:
            return
        elif self.transport.is_closing():
            self.transport.abort()
        elif self._place.is_behind and now_s < self._due_s + BODY_S:
            return  # the awaited bytes may be there, and this node is late
        elif self._phase == "body" and self._is_not_read():
            self._await("body", BODY_S)
        elif self._phase == "head" and self._head_bytes == 0:
            self._close()
        else:
            detail = f"the {self._phase} of the request did not come in time"
            self._refuse(Problem("request-timeout", detail))

    def _fail(self, problem: Problem) -> NoReturn:
        """Stop the parser from one of its callbacks. `data_received` then answers the problem."""
        self._fault = problem
        raise ValueError(problem.detail)

    def _await(self, phase: Literal["head", "body"], patience_s: float) -> None:
        self._phase, self._due_s = phase, self.loop.time() + patience_s

    def _is_not_read(self) -> bool:
        """Return True if the body is missing because this node does not read it."""
        return self.flow.read_paused or self.cycle.waiting_for_100_continue

    def _refuse(self, problem: Problem) -> None:
        """Answer with a problem and close the connection.

        Sends no answer while an earlier request waits: the client would take it for that one's.
        Sends no second answer to a request either.
        """
        if not self.transport.is_closing():
            if self._phase == "body":
                is_due = not self.pipeline and not self.cycle.response_started
            else:
                is_due = self.cycle is None or self.cycle.response_complete
            if is_due:
                self.transport.write(raw_answer(problem))
            self._close()

    def _close(self) -> None:
        """Close the connection once the client has closed its side, or after `LEAVE_S`."""
        self._due_s = self.loop.time() + LEAVE_S
        self.transport.close()


def raw_answer(problem: Problem) -> bytes:
    """Return the bytes of an answer that reaches no application. It ends the connection."""
    answer = problem.response()
    ours = ((b"cache-control", b"no-store"), (b"connection", b"close"))
    headers = (*answer.raw_headers, *SAFE_HEADERS, *ours)
    head = b"".join(name + b": " + value + b"\r\n" for name, value in headers)
    return b"HTTP/1.1 %d \r\n%b\r\n%b" % (answer.status_code, head, bytes(answer.body))


def _head_too_large() -> Problem:
    return Problem("head-too-large", f"a request's line and headers have {HEAD_BYTES_MAX} bytes")


DRAIN_S = 5
"""Seconds that open requests may take to end when the node stops."""

LOOK_S = 1
"""Seconds between two looks for connections that are late."""

DESCRIPTORS_PART = 2
"""Apps' connections may take this fraction (1/n) of the process's file descriptors."""

THREADS = 2
"""Threads for lists and other reads: more would only take the interpreter from the event loop."""

_REFUSAL = Problem("busy", "this node serves as many connections as it can", retry_after_ms=1_000)


class AppServer(uvicorn.Server):
    """A server of a node's HTTP interface at a bound socket. The node handles signals."""

    def __init__(
        self,
        service: Service,
        listener: socket.socket,
        *,
        tls: Callable[[], ssl.SSLContext | None] = lambda: None,
    ) -> None:
        """Make the server. tls: returns the next connection's TLS context, or None for plain
        HTTP."""
        super().__init__(
            uvicorn.Config(
                make_app(service),
                ws="none",
                log_config=None,
                log_level="error",  # else any stranger could fill the log
                access_log=False,
                proxy_headers=False,
                server_header=False,
                lifespan="off",
                timeout_graceful_shutdown=DRAIN_S,
            )
        )
        self._service = service
        self._listener = listener
        self._tls = tls
        self._stopping = asyncio.Event()

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Do nothing: the node stops its parts in its own order."""
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Begin to accept connections."""
        anyio.to_thread.current_default_thread_limiter().total_tokens = THREADS
        acceptor = Listener(
            self._listener,
            self._connection,
            places_max=self._connections_max,
            tls=self._tls,
            handshake_s=HANDSHAKE_S,
            close_s=ANSWER_S,
            reading=ReadScheduler(),
            refusal=raw_answer(_REFUSAL),
        )
        acceptor.start()
        self.servers = [acceptor]  # type: ignore[list-item]
        self.started = True

    async def main_loop(self) -> None:
        """Once a second until `stop`, renew the date of answers and close late connections."""
        while not await self.on_tick(0):
            now_s = asyncio.get_running_loop().time()
            for connection in list(self.server_state.connections):
                assert isinstance(connection, AppConnection)
                connection.end_if_late(now_s)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S):
                    await self._stopping.wait()

    def stop(self) -> None:
        """End `serve`, after the open requests or `DRAIN_S`."""
        self.should_exit = True
        self._stopping.set()

    def _connection(self, place: ConnectionSlot) -> AppConnection:
        return AppConnection(self.config, self.server_state, place)

    def _connections_max(self) -> int:
        http = self._service.node.config.http
        return min(http.connections_max, descriptors_max() // DESCRIPTORS_PART)
