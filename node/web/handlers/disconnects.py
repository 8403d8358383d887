"""Stops the work for a request when its client disconnects."""

import asyncio
from collections.abc import Coroutine
from typing import Any

from starlette.requests import ClientDisconnect, Request


async def cancel_on_disconnect[Result](
    request: Request, work: Coroutine[Any, Any, Result]
) -> Result:
    """Return the result of `work`. Any unread part of the request's body is discarded.

    Raises:
        ClientDisconnect: The client disconnected first, and the work was cancelled.
    """
    task = asyncio.create_task(work)
    watcher = asyncio.create_task(wait_for_disconnect(request))
    try:
        await asyncio.wait([task, watcher], return_when=asyncio.FIRST_COMPLETED)
        if not task.done():
            raise ClientDisconnect
        return task.result()
    finally:
        task.cancel()
        watcher.cancel()


async def wait_for_disconnect(request: Request) -> None:
    """Wait until a request's client has disconnected."""
    while (await request.receive())["type"] != "http.disconnect":
        pass
