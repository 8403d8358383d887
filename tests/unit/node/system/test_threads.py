"""`node.system.threads`: a caller waits for the end of its work, also if it was cancelled."""

import asyncio
import threading

import pytest
from support import event_loop

from node.errors import Unavailable
from node.system.threads import in_thread


def test_work_in_a_thread_may_fail_after_its_caller_was_cancelled() -> None:
    """As when a node stops: its log shows no error of the loop."""

    async def run() -> None:
        began, left = threading.Event(), threading.Event()

        def work() -> None:
            began.set()
            left.wait(30)
            raise Unavailable("the node stops")

        caller = asyncio.create_task(in_thread(work))
        await asyncio.to_thread(began.wait, 30)
        caller.cancel()
        left.set()
        with pytest.raises(asyncio.CancelledError):
            await caller

    event_loop.run(run())


def test_a_caller_that_is_cancelled_again_and_again_waits_for_its_work() -> None:
    """Else a peer could free its one place while the work goes on, and begin more."""

    async def run() -> None:
        began, left = threading.Event(), threading.Event()
        caller = asyncio.create_task(in_thread(lambda: began.set() or left.wait(30)))
        await asyncio.to_thread(began.wait, 30)
        for _ in range(10):
            caller.cancel()
            await asyncio.sleep(0)
        has_ended = caller.done()
        left.set()
        await asyncio.wait([caller])
        assert caller.cancelled() and not has_ended

    event_loop.run(run())
