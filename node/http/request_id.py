"""ASGI middleware that echoes `X-Request-Id`, so that clients can match responses to requests."""

import re

from starlette.types import ASGIApp, Message, Receive, Scope, Send

HEADER = b"x-request-id"

_VALID_ID = re.compile(rb"[A-Za-z0-9._-]{1,64}")


class RequestIdMiddleware:
    """Copies the `X-Request-Id` header of a request to its response.

    A valid ID has 1 to 64 letters, digits, dots, hyphens or underscores. Others are ignored.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        request_id = dict(scope.get("headers", ())).get(HEADER, b"")
        if not _VALID_ID.fullmatch(request_id):
            await self._app(scope, receive, send)
            return

        async def send_with_id(message: Message) -> None:
            if message["type"] == "http.response.start":
                message = {**message, "headers": [*message["headers"], (HEADER, request_id)]}
            await send(message)

        await self._app(scope, receive, send_with_id)
