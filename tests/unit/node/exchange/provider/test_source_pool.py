"""The source pool: every read runs, and a slow one delays others only briefly."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest

from node.exchange.provider.source_pool import THREADS_MAX, SourcePool


def read(
    pool: SourcePool,
    work: Callable[[], Any],
    *,
    consumer: str = "one",
    source: str = "people",
    timeout_s: float = 60,
) -> asyncio.Future[Any]:
    return pool.read(work, consumer=consumer, source=source, timeout_s=timeout_s)


def test_read_returns_result_or_raises_error() -> None:
    async def scenario() -> None:
        pool = SourcePool()
        reads = [read(pool, lambda number=number: 6 // number) for number in range(4)]
        found = await asyncio.gather(*reads, return_exceptions=True)
        assert isinstance(found[0], ZeroDivisionError)
        assert found[1:] == [6, 3, 2]
        assert await read(pool, threading.get_ident) != threading.get_ident()

    asyncio.run(scenario())


def test_reads_queued_behind_slow_reads_run_in_another_thread() -> None:
    async def scenario() -> None:
        pool, released = SourcePool(), threading.Event()
        slow = [read(pool, lambda: released.wait(30)) for _ in range(THREADS_MAX // 2 - 1)]
        await read(pool, released.set)
        assert await asyncio.gather(*slow) == [True] * len(slow)

    asyncio.run(scenario())


def test_cancelled_read_still_runs() -> None:
    async def scenario() -> None:
        pool, done = SourcePool(), threading.Event()
        unwanted = read(pool, done.set)
        unwanted.cancel()
        with pytest.raises(asyncio.CancelledError):
            await unwanted
        assert await read(pool, lambda: done.wait(30))

    asyncio.run(scenario())


def test_consumers_are_scheduled_fairly() -> None:
    async def scenario() -> None:
        pool, begun, ends = SourcePool(), threading.Semaphore(0), threading.Semaphore(0)

        def slowly() -> bool:
            begun.release()
            return ends.acquire(timeout=30)

        slow = [read(pool, slowly) for _ in range(3 * THREADS_MAX)]
        for _ in range(THREADS_MAX // 2):
            assert await asyncio.to_thread(begun.acquire, timeout=30)
        honest = read(pool, lambda: "honest", consumer="other")
        ends.release(2)  # the other consumer was queued first
        assert await asyncio.wait_for(honest, 20) == "honest"
        assert sum(each.done() for each in slow) <= 2
        late = read(pool, lambda: "late", timeout_s=-1)
        ends.release(len(slow))
        assert all(await asyncio.gather(*slow))
        with pytest.raises(TimeoutError):
            await late

    asyncio.run(scenario())


def test_hanging_source_does_not_block_other_sources() -> None:
    async def scenario() -> None:
        pool, released = SourcePool(), threading.Event()
        stuck = [
            read(pool, lambda: released.wait(30), consumer=str(number % 8))
            for number in range(3 * THREADS_MAX)
        ]
        for consumer in ("0", "other"):
            found = read(pool, lambda: "found", consumer=consumer, source="cars", timeout_s=10)
            assert await found == "found"
        assert not any(each.done() for each in stuck)
        released.set()
        assert all(await asyncio.gather(*stuck))

    asyncio.run(scenario())
