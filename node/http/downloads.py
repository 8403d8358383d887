"""Streams spooled content to an application while its token and grant are valid."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress

from fastapi import Request

from node.credentials.tokens import Token
from node.errors import Unavailable
from node.exchange.errors import ExchangeRefused
from node.exchange.spool import ResultDiscarded
from node.handlers.context import DepartmentContext


async def stream_download(
    request: Request,
    department: DepartmentContext,
    token: Token,
    chunks: AsyncGenerator[bytes, None],
    *,
    first_chunk: bytes = b"",
) -> AsyncIterator[bytes]:
    """Yield a download, and break the connection if it may not continue.

    The client then has less than `Content-Length`, and gets the reason when it tries again.
    """
    async with aclosing(chunks):
        yield first_chunk
        with suppress(ExchangeRefused, ResultDiscarded, Unavailable):
            async for chunk in chunks:
                if not department.tokens.is_still_valid(token, department.node.clock.now_ms()):
                    break
                yield chunk
            else:
                return
    request.state.connection.transport.abort()
    while (await request.receive())["type"] != "http.disconnect":
        pass  # ending the body any earlier would be a protocol error
