"""Serves the HTTP API of either node of a pair on a real port."""

import asyncio
import secrets
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx2
import uvicorn

from node.admin.server.app import make_app
from node.admin.server.http_server import HttpServer
from node.admin.server.main import bind_http_socket
from support import services
from support.node_pair import Pair


@asynccontextmanager
async def serve_node(pair: Pair) -> AsyncIterator[int]:
    """Serve the provider's HTTP API, and yield its port."""
    config = uvicorn.Config(make_app(pair.provider), lifespan="off", log_config=None)
    server = uvicorn.Server(config)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        serving = asyncio.create_task(server.serve([listener]))
        try:
            yield listener.getsockname()[1]
        finally:
            server.should_exit = True
            await serving


def add_token(pair: Pair, application: str = services.APPLICATION, *datasets: str) -> str:
    return pair.consumer.tokens.add(
        name=f"app-{secrets.token_hex(4)}",
        role="app",
        expires_at_ms=2**50,
        application=application,
        datasets=datasets,
    )


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


@asynccontextmanager
async def serve(pair: Pair, token: str) -> AsyncIterator[httpx2.AsyncClient]:
    with bind_http_socket("127.0.0.1:0") as listener:
        listener.listen()  # another process may connect before the server has started
        server, url = (
            HttpServer(pair.consumer, listener),
            f"http://127.0.0.1:{listener.getsockname()[1]}",
        )
        serving = asyncio.create_task(server.serve())
        try:
            async with httpx2.AsyncClient(
                base_url=url, headers=bearer(token), trust_env=False, timeout=30
            ) as http:
                yield http
        finally:
            server.stop()
            await serving
