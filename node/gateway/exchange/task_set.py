"""One-off background tasks that are drained, not cancelled, when the node stops."""

import asyncio
import contextlib
from collections.abc import Coroutine
from typing import Any


class TaskSet:
    """Tracks tasks that submit records, and tells them when to stop waiting and retrying."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()
        self._stopping = asyncio.Event()

    @property
    def is_stopping(self) -> bool:
        """True once `request_stop` was called."""
        return self._stopping.is_set()

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` as a task."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def sleep(self, seconds: float) -> None:
        """Wait for `seconds`, or until a stop is requested."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._stopping.wait()

    def request_stop(self) -> None:
        """End all current and future calls of `sleep`."""
        self._stopping.set()

    async def join(self) -> None:
        """Wait for the tasks that are running now."""
        await asyncio.gather(*self._tasks, return_exceptions=True)
