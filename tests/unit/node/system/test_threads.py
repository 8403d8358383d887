"""`threads`: a cancelled caller still waits for its thread to finish."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import event_loop

from node.errors import Unavailable
from node.system.threads import DaemonThreadPool, in_thread


def test_thread_may_fail_after_caller_is_cancelled() -> None:
    """This happens at shutdown and must not log an event loop error."""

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


def test_repeatedly_cancelled_caller_waits_for_thread() -> None:
    """Otherwise a peer could free its only slot while the job still runs, and start another."""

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


def test_function_is_asked_to_stop_before_the_caller_waits_for_it() -> None:
    stop, results = threading.Event(), []

    async def run() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await in_thread(lambda: results.append(stop.wait(30)), on_cancel=stop.set)

    event_loop.run(run())
    assert results == [True]


def test_cancelled_call_leaves_the_queue_of_its_executor() -> None:
    """Otherwise requests that have timed out would keep a busy pool busy."""
    release, calls = threading.Event(), []

    async def run(executor: ThreadPoolExecutor) -> None:
        busy = executor.submit(release.wait, 10)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await in_thread(calls.append, "queued", executor=executor)
        assert not busy.done()
        release.set()

    with ThreadPoolExecutor(1) as executor:
        event_loop.run(run(executor))
    assert calls == []


def test_daemon_pool_starts_threads_on_demand_and_reuses_the_latest() -> None:
    pool, barrier = DaemonThreadPool("test", idle_s=1.0), threading.Barrier(8, timeout=30)

    def meet() -> threading.Thread:
        barrier.wait()
        return threading.current_thread()

    threads = {future.result() for future in [pool.submit(meet) for _ in range(8)]}
    assert all(thread.daemon for thread in threads)
    assert isinstance(pool.submit(divmod, 1, 0).exception(), ZeroDivisionError)
    assert len({pool.submit(threading.current_thread).result() for _ in range(20)}) == 1
    for thread in threads:
        thread.join(30)
        assert not thread.is_alive()
    assert pool.submit(abs, -1).result() == 1
