"""`batch_writer`: ordered writes, inline or in a thread, that stop at a failure."""

import asyncio
import threading
from functools import partial

import pytest

from node.replication.storage.batch_writer import AVERAGE_WINDOW_WRITES, BatchWriter


class Completions:
    """Records a writer's completion callbacks and the threads that ran them."""

    def __init__(self) -> None:
        self.results: list[tuple[int, BaseException | None]] = []
        self.threads: set[int] = set()
        self.received = asyncio.Event()

    def record(self, number: int, error: BaseException | None) -> None:
        self.results.append((number, error))
        self.threads.add(threading.get_ident())
        self.received.set()


async def _three_batches() -> None:
    written: list[int] = []
    completions = Completions()
    writer = BatchWriter()
    writer.start(asyncio.get_running_loop(), completions.record)
    for number in range(1, 4):
        completions.received.clear()
        writer.stage(number, partial(written.append, number))
        assert written == list(range(1, number))
        assert not writer.flush()
        await completions.received.wait()
        assert written == list(range(1, number + 1))
    writer.close()
    assert completions.results == [(1, None), (2, None), (3, None)]
    assert completions.threads == {threading.get_ident()}


def test_completion_is_reported_on_event_loop_after_write() -> None:
    asyncio.run(_three_batches())


async def _a_failure() -> None:
    written: list[int] = []
    failure = OSError("no space left")

    def fail(number: int) -> None:
        written.append(number)
        raise failure

    completions = Completions()
    writer = BatchWriter()
    writer.start(asyncio.get_running_loop(), completions.record)
    for number in (1, 2):
        writer.stage(number, partial(fail, number))
        writer.flush()
    await completions.received.wait()
    writer.close()
    assert completions.results == [(1, failure)] and written == [1]


def test_nothing_is_written_after_failed_write() -> None:
    asyncio.run(_a_failure())


async def _small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    clock_s = [0.0]
    monkeypatch.setattr(
        "node.replication.storage.batch_writer.time.perf_counter", lambda: clock_s[0]
    )
    writers: list[int] = []

    def write(took_s: float) -> None:
        writers.append(threading.get_ident())
        clock_s[0] += took_s

    completions = Completions()
    writer = BatchWriter()
    writer.start(asyncio.get_running_loop(), completions.record)
    here = threading.get_ident()
    writer.stage(1, partial(write, 0.0), small=True)
    assert completions.results == []
    assert writer.flush()
    assert not writer.flush()
    assert (completions.results, writers) == ([(1, None)], [here])
    writer.stage(2, partial(write, 5.0), small=True)
    writer.flush()
    for number in range(3, 100):
        completions.received.clear()
        writer.stage(number, partial(write, 0.0), small=True)
        writer.flush()
        await completions.received.wait()
    writer.close()
    assert here not in writers[2 : 2 + AVERAGE_WINDOW_WRITES]
    assert writers[-1] == here
    assert completions.results == [(number, None) for number in range(1, 100)]


def test_small_batches_are_written_inline_only_while_disk_is_fast(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asyncio.run(_small_batches(monkeypatch))
