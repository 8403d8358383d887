"""Scheduling, error logging and retries for all background tasks."""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import TypeAlias

import structlog

from node.errors import SigningUnavailable

RETRY_S = 60.0
"""Seconds until a step or worker that raised an exception is run again."""

SIGNING_RETRY_S = 10.0
"""The same after `SigningUnavailable`, which has an alarm and is therefore not logged."""

DONE = math.inf
"""Returned by a step that never has to run again."""

Step: TypeAlias = Callable[[], Awaitable[float | None]]
"""One iteration of a periodic task.

It returns None to keep the regular interval, the seconds until its next run, or `DONE`.
"""

Worker: TypeAlias = Callable[[], Awaitable[None]]
"""A background task that runs until it has finished or is cancelled."""

log = structlog.get_logger("concordat")


async def run_periodically(step: Step, *, interval_s: float, delay_s: float = 0.0) -> None:
    """Run `step` repeatedly until it returns `DONE` or the task is cancelled.

    An exception is logged, and the step is retried after `RETRY_S`. Runs never overlap.

    Args:
        interval_s: Seconds from the end of one run to the start of the next.
        delay_s: Seconds before the first run.
    """
    if delay_s:
        await asyncio.sleep(delay_s)
    while (pause_s := await _attempt(step)) != DONE:
        await asyncio.sleep(interval_s if pause_s is None else pause_s)


@asynccontextmanager
async def background_tasks(workers: Sequence[Worker]) -> AsyncIterator[None]:
    """Run workers concurrently during the context. On exit, cancel them and await their cleanup.

    A worker that raises an exception is logged and restarted after `RETRY_S`. It affects neither
    the other workers nor the body of the context.
    """
    # The TaskGroup runs in a separate task, or it would wrap the body's errors in an
    # ExceptionGroup.
    supervisor = asyncio.create_task(_supervise(workers))
    try:
        await asyncio.sleep(0)  # schedules the workers ahead of anything that the body starts
        yield
    finally:
        supervisor.cancel()
        await asyncio.gather(supervisor, return_exceptions=True)


async def _supervise(workers: Sequence[Worker]) -> None:
    async with asyncio.TaskGroup() as group:
        for worker in workers:
            group.create_task(_run_to_completion(worker))


async def _run_to_completion(worker: Worker) -> None:
    while (pause_s := await _attempt(worker)) is not None:
        await asyncio.sleep(pause_s)


async def _attempt(step: Step) -> float | None:
    """Return the step's result, or `RETRY_S` after logging its exception."""
    try:
        pause_s = await step()
    except Exception as error:
        if not isinstance(error, SigningUnavailable):
            log.exception("background task failed", error=str(error))
        pause_s = SIGNING_RETRY_S if isinstance(error, SigningUnavailable) else RETRY_S
    task = asyncio.current_task()
    if task is not None and task.cancelling():  # the step has swallowed the cancellation
        raise asyncio.CancelledError
    return pause_s
