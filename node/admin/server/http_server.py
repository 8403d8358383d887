"""Runs the HTTP application under Uvicorn, behind the connection cap.

Uvicorn has no public interface for serving connections that were accepted elsewhere. This module
therefore relies on undocumented ones: it subclasses `H11Protocol`, passes it `Server.server_state`,
and overrides `Server.capture_signals`. `pyproject.toml` caps Uvicorn's version for this reason.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Iterator

import anyio.to_thread
import uvicorn
from fastapi.routing import iter_route_contexts
from starlette.types import Message, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol

from node.admin.server.app import make_app
from node.system.listener import ConnectionSlot, Listener
from node.web.handlers.context import DepartmentContext
from node.web.http.admission import connection_limit
from node.web.http.app import create_api

TLS_TIMEOUT_S = 10.0
"""Timeout of a TLS handshake, and of a TLS shutdown."""

KEEP_ALIVE_S = 620
"""Idle time after a response before the connection is closed.

A load balancer must close first, or it may send a request on a closing connection. Common ones wait
for 60 to 600 seconds. Idle connections lock nobody out, because the connection cap evicts them.
"""

SHUTDOWN_TIMEOUT_S = 5
"""Time that requests in progress get to finish when the node stops."""

HEADERS_BYTES_MAX = 16 * 1024
"""Bytes of a request's line and headers after which the node no longer waits for their end."""

WORKER_THREADS = 2
"""Threads for blocking routes. More would only compete with the event loop for the GIL."""


class HttpServer:
    """The node's HTTP server.

    Uvicorn accepts sockets without limit and fixes its TLS context at startup. So a `Listener`
    accepts the connections and hands them to Uvicorn, which listens on no socket of its own.

    Args:
        department: The department that runs the node.
        bound_socket: The socket to listen on. The server closes it when it stops.
        tls: Returns the TLS context for the next connection, or None for plain HTTP.
    """

    def __init__(
        self,
        department: DepartmentContext,
        bound_socket: socket.socket,
        *,
        tls: Callable[[], ssl.SSLContext | None] = lambda: None,
    ) -> None:
        self._api = create_api(department.node)
        self._app = make_app(department, self._api)
        self._node = department.node
        config = uvicorn.Config(
            self._serve_request,
            interface="asgi3",
            http="h11",
            h11_max_incomplete_event_size=HEADERS_BYTES_MAX,
            ws="none",
            lifespan="off",
            log_config=None,
            log_level="error",  # at "warning", any client could fill the log
            access_log=False,
            proxy_headers=False,  # `TrustedProxyMiddleware` does it, with a reloadable setting
            server_header=False,
            timeout_keep_alive=KEEP_ALIVE_S,
            timeout_graceful_shutdown=SHUTDOWN_TIMEOUT_S,
        )
        self._uvicorn = _EmbeddedServer(config)
        self._listener = Listener(
            bound_socket,
            lambda slot: _CountedProtocol(self._uvicorn, slot),
            connections_max=lambda: connection_limit(department.node.config.http),
            tls=tls,
            handshake_s=TLS_TIMEOUT_S,
            close_s=TLS_TIMEOUT_S,
        )

    async def build_routes(self) -> None:
        """Build the routes, and let the node's other tasks run in between.

        FastAPI would build them all during the first request. That blocks the event loop for about
        an election timeout, so a leader could lose its leadership.
        """
        for _ in iter_route_contexts(self._api.routes):
            await asyncio.sleep(0)

    async def serve(self) -> None:
        """Serve until `stop` is called and the requests in progress have finished."""
        if self._uvicorn.should_exit:
            return
        anyio.to_thread.current_default_thread_limiter().total_tokens = WORKER_THREADS
        self._listener.start()
        try:
            await self._uvicorn.serve(sockets=[])
        finally:
            self._listener.close()
        await self._listener.wait_closed()

    def stop(self) -> None:
        """Stop accepting connections and begin a graceful shutdown."""
        self._listener.close()
        self._uvicorn.should_exit = True

    async def _serve_request(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a request. While draining, make the client reconnect through its load balancer."""

        async def send_closing(message: Message) -> None:
            is_draining = self._node.in_maintenance or self._uvicorn.should_exit
            if is_draining and message["type"] == "http.response.start":
                message["headers"] = [*message["headers"], (b"connection", b"close")]
            await send(message)

        await self._app(scope, receive, send_closing)


class _EmbeddedServer(uvicorn.Server):
    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave signals to the node, which stops its components in order."""
        yield


class _CountedProtocol(H11Protocol):
    """Uvicorn's protocol, holding a slot of the connection cap while the connection is open.

    The h11 parser is slower than httptools, but it bounds the size of the headers, and it keeps the
    body of a request that offers `Upgrade: h2c`, as Java's HTTP client does by default.
    """

    def __init__(self, server: uvicorn.Server, slot: ConnectionSlot) -> None:
        super().__init__(server.config, server.server_state, app_state={"connection": slot})
        self._slot = slot

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self._slot.transport = transport
        super().connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._slot.release()
        super().connection_lost(exc)
