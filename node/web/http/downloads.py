"""Sends files to an application: whole, or streamed while its token and grant are valid."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress

from fastapi import Request, Response

from node.errors import Unavailable
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.spool import ResultDiscarded
from node.web.handlers.context import DepartmentContext
from node.web.handlers.disconnects import wait_for_disconnect
from node.web.handlers.downloads import Download
from node.web.tokens import Token


def attachment_response(download: Download) -> Response:
    """Respond with a whole file, as an attachment."""
    headers = {"Content-Disposition": f'attachment; filename="{download.file_name}"'}
    return Response(download.content, media_type=download.media_type, headers=headers)


async def stream_download(
    request: Request,
    department: DepartmentContext,
    token: Token,
    chunks: AsyncGenerator[bytes],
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
    await wait_for_disconnect(request)  # ending the body any earlier would be a protocol error
