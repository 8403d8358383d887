"""Work in threads, for coroutines that wait for its end."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any, TypeVar

Result = TypeVar("Result")


async def in_thread(
    work: Callable[..., Result], *arguments: Any, executor: Executor | None = None
) -> Result:
    """Call a function in a thread. When cancelled, wait for its end, because it uses the store.

    executor: for work that waits for other nodes. The loop's own has few threads, which serve them.
    """
    call = partial(copy_context().run, work, *arguments)
    under_way = asyncio.get_running_loop().run_in_executor(executor, call)
    try:
        return await asyncio.shield(under_way)
    except asyncio.CancelledError:
        while not under_way.done():
            with suppress(asyncio.CancelledError):  # a peer can cancel again and again
                await asyncio.wait([under_way])
        if not under_way.cancelled():
            under_way.exception()  # else the loop logs it as a fault that nobody has seen
        raise
