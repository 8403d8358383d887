"""`node.exchange.source_pool`: every read runs, and a slow one delays others only briefly."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest

from node.exchange.source_pool import THREADS_MAX, SourcePool


def read(
    readers: SourcePool,
    work: Callable[[], Any],
    *,
    consumer: str = "one",
    source: str = "people",
    timeout_s: float = 60,
) -> asyncio.Future[Any]:
    return readers.read(work, consumer=consumer, source=source, timeout_s=timeout_s)


def test_each_read_gives_what_it_returns_or_raises() -> None:
    async def scene() -> None:
        readers = SourcePool()
        reads = [read(readers, lambda number=number: 6 // number) for number in range(4)]
        found = await asyncio.gather(*reads, return_exceptions=True)
        assert isinstance(found[0], ZeroDivisionError)
        assert found[1:] == [6, 3, 2]
        assert await read(readers, threading.get_ident) != threading.get_ident()

    asyncio.run(scene())


def test_reads_behind_slow_ones_are_carried_out_by_another_thread() -> None:
    async def scene() -> None:
        readers, released = SourcePool(), threading.Event()
        slow = [read(readers, lambda: released.wait(30)) for _ in range(THREADS_MAX // 2 - 1)]
        await read(readers, released.set)
        assert await asyncio.gather(*slow) == [True] * len(slow)

    asyncio.run(scene())


def test_a_read_that_nobody_waits_for_is_carried_out_all_the_same() -> None:
    async def scene() -> None:
        readers, done = SourcePool(), threading.Event()
        unwanted = read(readers, done.set)
        unwanted.cancel()
        with pytest.raises(asyncio.CancelledError):
            await unwanted
        assert await read(readers, lambda: done.wait(30))

    asyncio.run(scene())


def test_a_consumer_waits_for_its_turn_and_not_for_all_slow_queries_of_another() -> None:
    async def scene() -> None:
        readers, begun, ends = SourcePool(), threading.Semaphore(0), threading.Semaphore(0)

        def slowly() -> bool:
            begun.release()
            return ends.acquire(timeout=30)

        slow = [read(readers, slowly) for _ in range(3 * THREADS_MAX)]
        for _ in range(THREADS_MAX // 2):
            assert await asyncio.to_thread(begun.acquire, timeout=30)
        honest = read(readers, lambda: "honest", consumer="other")
        ends.release(2)  # the other consumer was in line first
        assert await asyncio.wait_for(honest, 20) == "honest"
        assert sum(each.done() for each in slow) <= 2
        late = read(readers, lambda: "late", timeout_s=-1)
        ends.release(len(slow))
        assert all(await asyncio.gather(*slow))
        with pytest.raises(TimeoutError):
            await late

    asyncio.run(scene())


def test_a_source_that_hangs_holds_up_no_other_one() -> None:
    async def scene() -> None:
        readers, released = SourcePool(), threading.Event()
        stuck = [
            read(readers, lambda: released.wait(30), consumer=str(number % 8))
            for number in range(3 * THREADS_MAX)
        ]
        for consumer in ("0", "other"):
            found = read(readers, lambda: "found", consumer=consumer, source="cars", timeout_s=10)
            assert await found == "found"
        assert not any(each.done() for each in stuck)
        released.set()
        assert all(await asyncio.gather(*stuck))

    asyncio.run(scene())
