"""Signature checks outside the loop: every question has its own answers, in order."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.factories import Consortium
from support.leveldb_ledger import receipts

from ledger.attachments import ITEMS_MAX
from ledger.signatures import Signer
from node.replica import ports
from node.runtime import signature_pool
from node.runtime.signature_pool import (
    BATCH_SIGNATURES_PER_THREAD,
    INLINE_SIGNATURES_MAX,
    Results,
    SignaturePool,
)

MESSAGE = b"a record"
SIGNER = Signer(bytes(32))
GOOD = ports.SignatureJob(SIGNER.public_key, MESSAGE, SIGNER.sign(MESSAGE))
BAD = ports.SignatureJob(SIGNER.public_key, b"another", GOOD.signature)


def fails(error: Exception) -> None:
    raise AssertionError("the checks failed") from error


def question(number: int, jobs: tuple[ports.SignatureJob, ...], sender: str = "") -> ports.Verify:
    """Make a question whose `take` returns its number."""
    return ports.Verify(jobs, lambda _: number, sender)


def numbered(results: Results) -> list[tuple[int, list[bool]]]:
    return [(asked.callback(valid), valid) for asked, valid in results]


@pytest.mark.parametrize("threads", [1, 3, 200])
@pytest.mark.parametrize("size", [1, 9, INLINE_SIGNATURES_MAX - 2])
def test_the_signatures_of_a_usual_block_are_answered_at_once(size: int, threads: int) -> None:
    second = [number % 7 > 0 for number in range(size)]

    async def ask() -> Results:
        checker = SignaturePool(lambda _: None, on_error=fails)
        checker._threads = threads
        checker.enqueue(question(1, (GOOD, BAD)))
        checker.enqueue(question(2, tuple(GOOD if valid else BAD for valid in second)))
        try:
            return checker.dispatch()
        finally:
            checker.close()

    assert numbered(asyncio.run(ask())) == [(1, [True, False]), (2, second)]


def test_what_is_more_than_threads_take_comes_back_group_by_group() -> None:
    sizes = {
        1: BATCH_SIGNATURES_PER_THREAD,
        2: BATCH_SIGNATURES_PER_THREAD,
        3: 3,
        4: BATCH_SIGNATURES_PER_THREAD,
    }
    answers: list[Results] = []

    async def ask() -> None:
        done = asyncio.Event()

        def answered(results: Results) -> None:
            answers.append(results)
            if sum(map(len, answers)) == len(sizes):
                done.set()

        checker = SignaturePool(answered, on_error=fails)
        checker._threads = 1
        for number, size in sizes.items():
            checker.enqueue(question(number, (BAD,) + (GOOD,) * (size - 1)))
        assert checker.dispatch() == []
        async with asyncio.timeout(20):
            await done.wait()
        checker.close()

    asyncio.run(ask())
    assert [[number for number, _ in numbered(group)] for group in answers] == [[1], [2], [3], [4]]
    for number, valid in (each for group in answers for each in numbered(group)):
        assert valid == [False] + [True] * (sizes[number] - 1)


def test_nobody_waits_for_all_that_another_sender_has_asked() -> None:
    answered: list[int] = []

    async def ask() -> None:
        done = asyncio.Event()

        def answer(results: Results) -> None:
            answered.extend(number for number, _ in numbered(results))
            if len(answered) == 7:
                done.set()

        checker = SignaturePool(answer, on_error=fails)
        checker._threads = 1
        for number in range(5):
            checker.enqueue(question(number, (BAD,) * BATCH_SIGNATURES_PER_THREAD, "greedy"))
        checker.enqueue(question(5, (GOOD,), "modest"))
        checker.enqueue(question(6, (GOOD,)))
        assert checker.dispatch() == []
        async with asyncio.timeout(20):
            await done.wait()
        checker.close()

    asyncio.run(ask())
    assert answered == [6, 0, 5, 1, 2, 3, 4], "the node's own first, then in turn"


def test_a_fault_in_a_thread_is_told_and_a_cancelled_check_is_none(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def none_left(_: object) -> list[bool]:
        raise MemoryError("none left")

    many = question(1, (GOOD,) * BATCH_SIGNATURES_PER_THREAD * 4)
    answers: list[Results] = []
    unhandled: list[object] = []

    async def ask() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: unhandled.append(context))
        told: asyncio.Future[Exception] = loop.create_future()
        checker = SignaturePool(answers.append, on_error=told.set_result)
        with monkeypatch.context() as patch:
            patch.setattr(signature_pool, "check_all", none_left)
            checker.enqueue(many)
            assert checker.dispatch() == []
            async with asyncio.timeout(20):
                assert str(await told) == "none left"
        checker.close()
        closed = SignaturePool(answers.append, on_error=fails)
        closed._executor.shutdown()
        closed._executor, closed._threads = ThreadPoolExecutor(1), 4
        closed.enqueue(many)
        assert closed.dispatch() == []
        closed.close()
        for _ in range(4):
            await asyncio.sleep(0)

    asyncio.run(ask())
    assert answers == [] and unhandled == []


def test_the_digest_of_a_long_attachment_is_made_in_a_thread() -> None:
    record = receipts(Consortium(), "health", bytes(32), range(ITEMS_MAX))
    assert record.attached is not None
    other = record.attached[:-1] + bytes([record.attached[-1] ^ 1])

    async def ask() -> Results:
        answered: asyncio.Future[Results] = asyncio.get_running_loop().create_future()
        checker = SignaturePool(answered.set_result, on_error=fails)
        jobs = [ports.AttachmentJob(record, data) for data in (record.attached, other)]
        checker.enqueue(ports.Verify((GOOD, *jobs), lambda _: None))
        try:
            assert checker.dispatch() == [], "three signatures alone would be checked at once"
            async with asyncio.timeout(20):
                return await answered
        finally:
            checker.close()

    [(_, valid)] = asyncio.run(ask())
    assert valid == [True, True, False]
