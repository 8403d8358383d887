"""`node.storage.leveldb`: batches in order, each answered on the loop; nothing after a failure.

Small ones are written on the loop, as long as writes are quick.
"""

import asyncio
import threading
from functools import partial

import pytest

from node.storage.batch_writer import AVERAGE_WINDOW_WRITES, BatchWriter


class Answers:
    """What a writer told the loop, and on which thread."""

    def __init__(self) -> None:
        self.told: list[tuple[int, BaseException | None]] = []
        self.threads: set[int] = set()
        self.came = asyncio.Event()

    def take(self, number: int, error: BaseException | None) -> None:
        self.told.append((number, error))
        self.threads.add(threading.get_ident())
        self.came.set()


async def _three_batches() -> None:
    written: list[int] = []
    answers = Answers()
    writer = BatchWriter()
    writer.start(asyncio.get_running_loop(), answers.take)
    for number in range(1, 4):
        answers.came.clear()
        writer.stage(number, partial(written.append, number))
        assert written == list(range(1, number))
        assert not writer.flush()
        await answers.came.wait()
        assert written == list(range(1, number + 1))
    writer.close()
    assert answers.told == [(1, None), (2, None), (3, None)]
    assert answers.threads == {threading.get_ident()}


def test_each_batch_is_answered_on_the_loop_once_it_is_written() -> None:
    asyncio.run(_three_batches())


async def _a_failure() -> None:
    written: list[int] = []
    failure = OSError("no space left")

    def fail(number: int) -> None:
        written.append(number)
        raise failure

    answers = Answers()
    writer = BatchWriter()
    writer.start(asyncio.get_running_loop(), answers.take)
    for number in (1, 2):
        writer.stage(number, partial(fail, number))
        writer.flush()
    await answers.came.wait()
    writer.close()
    assert answers.told == [(1, failure)] and written == [1]


def test_nothing_is_written_after_a_write_that_failed() -> None:
    asyncio.run(_a_failure())


async def _small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    clock_s = [0.0]
    monkeypatch.setattr("node.storage.batch_writer.time.perf_counter", lambda: clock_s[0])
    writers: list[int] = []

    def write(took_s: float) -> None:
        writers.append(threading.get_ident())
        clock_s[0] += took_s

    answers = Answers()
    writer = BatchWriter()
    writer.start(asyncio.get_running_loop(), answers.take)
    here = threading.get_ident()
    writer.stage(1, partial(write, 0.0), small=True)
    assert answers.told == []
    assert writer.flush()
    assert not writer.flush()
    assert (answers.told, writers) == ([(1, None)], [here])
    writer.stage(2, partial(write, 5.0), small=True)
    writer.flush()
    for number in range(3, 100):
        answers.came.clear()
        writer.stage(number, partial(write, 0.0), small=True)
        writer.flush()
        await answers.came.wait()
    writer.close()
    assert here not in writers[2 : 2 + AVERAGE_WINDOW_WRITES]
    assert writers[-1] == here
    assert answers.told == [(number, None) for number in range(1, 100)]


def test_the_loop_writes_small_batches_itself_until_the_disk_is_slow_and_once_it_is_quick_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asyncio.run(_small_batches(monkeypatch))
