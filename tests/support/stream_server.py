"""An asyncio stream server that closes all its connections when it stops."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

StreamHandler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@asynccontextmanager
async def stream_server(
    handler: StreamHandler, port: int, *, tls: ssl.SSLContext | None = None
) -> AsyncIterator[None]:
    """Listen on 127.0.0.1, and run `handler` on each connection. A lost connection is no error.

    Cleaning up in the handler is not enough. A task that is cancelled before its first step never
    reaches its `finally`, and a TLS handshake may complete after the listener has closed. The
    ResourceWarning of such a connection fails whichever test is running when it is collected.
    """
    connections: dict[asyncio.Task[None], asyncio.StreamWriter] = {}
    is_stopping = False

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError):
            await handler(reader, writer)

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if is_stopping:
            writer.transport.abort()
        else:
            connections[asyncio.create_task(serve(reader, writer))] = writer

    server = await asyncio.start_server(accept, "127.0.0.1", port, ssl=tls)
    try:
        yield
    finally:
        is_stopping = True
        server.close()
        for task, writer in connections.items():
            task.cancel()
            writer.transport.abort()
        for task in connections:
            with suppress(asyncio.CancelledError):
                await task
        await server.wait_closed()
