"""`signature_pool`: signature verification outside the event loop."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.factories import InMemoryConsortium
from support.leveldb_ledger import receipts

from ledger.attachments import ITEMS_MAX
from ledger.signatures import Signer
from node.replication.replica import ports
from node.replication.runtime import signature_pool
from node.replication.runtime.signature_pool import (
    BATCH_SIGNATURES_PER_THREAD,
    INLINE_SIGNATURES_MAX,
    Results,
    SignaturePool,
)

MESSAGE = b"a record"
SIGNER = Signer(bytes(32))
GOOD = ports.SignatureJob(SIGNER.public_key, MESSAGE, SIGNER.sign(MESSAGE))
BAD = ports.SignatureJob(SIGNER.public_key, b"another", GOOD.signature)


def fail_test(error: Exception) -> None:
    raise AssertionError("the checks failed") from error


def verify_request(
    number: int, jobs: tuple[ports.SignatureJob, ...], sender: str = ""
) -> ports.Verify:
    """Build a verification request whose callback returns `number`."""
    return ports.Verify(jobs, lambda _: number, sender)


def numbered(results: Results) -> list[tuple[int, list[bool]]]:
    return [(asked.callback(valid), valid) for asked, valid in results]


@pytest.mark.parametrize("threads", [1, 3, 200])
@pytest.mark.parametrize("size", [1, 9, INLINE_SIGNATURES_MAX - 2])
def test_typical_block_is_verified_inline(size: int, threads: int) -> None:
    second = [number % 7 > 0 for number in range(size)]

    async def scenario() -> Results:
        pool = SignaturePool(lambda _: None, on_error=fail_test)
        pool._threads = threads
        pool.enqueue(verify_request(1, (GOOD, BAD)))
        pool.enqueue(verify_request(2, tuple(GOOD if valid else BAD for valid in second)))
        try:
            return pool.dispatch()
        finally:
            pool.close()

    assert numbered(asyncio.run(scenario())) == [(1, [True, False]), (2, second)]


def test_large_workload_is_returned_in_batches() -> None:
    sizes = {
        1: BATCH_SIGNATURES_PER_THREAD,
        2: BATCH_SIGNATURES_PER_THREAD,
        3: 3,
        4: BATCH_SIGNATURES_PER_THREAD,
    }
    answers: list[Results] = []

    async def scenario() -> None:
        done = asyncio.Event()

        def answered(results: Results) -> None:
            answers.append(results)
            if sum(map(len, answers)) == len(sizes):
                done.set()

        pool = SignaturePool(answered, on_error=fail_test)
        pool._threads = 1
        for number, size in sizes.items():
            pool.enqueue(verify_request(number, (BAD,) + (GOOD,) * (size - 1)))
        assert pool.dispatch() == []
        async with asyncio.timeout(20):
            await done.wait()
        pool.close()

    asyncio.run(scenario())
    assert [[number for number, _ in numbered(group)] for group in answers] == [[1], [2], [3], [4]]
    for number, valid in (each for group in answers for each in numbered(group)):
        assert valid == [False] + [True] * (sizes[number] - 1)


def test_senders_are_served_round_robin() -> None:
    answered: list[int] = []

    async def scenario() -> None:
        done = asyncio.Event()

        def answer(results: Results) -> None:
            answered.extend(number for number, _ in numbered(results))
            if len(answered) == 7:
                done.set()

        pool = SignaturePool(answer, on_error=fail_test)
        pool._threads = 1
        for number in range(5):
            pool.enqueue(verify_request(number, (BAD,) * BATCH_SIGNATURES_PER_THREAD, "greedy"))
        pool.enqueue(verify_request(5, (GOOD,), "modest"))
        pool.enqueue(verify_request(6, (GOOD,)))
        assert pool.dispatch() == []
        async with asyncio.timeout(20):
            await done.wait()
        pool.close()

    asyncio.run(scenario())
    assert answered == [6, 0, 5, 1, 2, 3, 4], "the node's own first, then round robin"


def test_thread_error_is_reported_but_cancellation_is_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def none_left(_: object) -> list[bool]:
        raise MemoryError("none left")

    many = verify_request(1, (GOOD,) * BATCH_SIGNATURES_PER_THREAD * 4)
    answers: list[Results] = []
    unhandled: list[object] = []

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: unhandled.append(context))
        error: asyncio.Future[Exception] = loop.create_future()
        pool = SignaturePool(answers.append, on_error=error.set_result)
        with monkeypatch.context() as patch:
            patch.setattr(signature_pool, "run_jobs", none_left)
            pool.enqueue(many)
            assert pool.dispatch() == []
            async with asyncio.timeout(20):
                assert str(await error) == "none left"
        pool.close()
        closed = SignaturePool(answers.append, on_error=fail_test)
        closed._executor.shutdown()
        closed._executor, closed._threads = ThreadPoolExecutor(1), 4
        closed.enqueue(many)
        assert closed.dispatch() == []
        closed.close()
        for _ in range(4):
            await asyncio.sleep(0)

    asyncio.run(scenario())
    assert answers == [] and unhandled == []


def test_large_attachment_is_hashed_in_thread() -> None:
    record = receipts(InMemoryConsortium(), "health", bytes(32), range(ITEMS_MAX))
    assert record.attached is not None
    other = record.attached[:-1] + bytes([record.attached[-1] ^ 1])

    async def scenario() -> Results:
        answered: asyncio.Future[Results] = asyncio.get_running_loop().create_future()
        pool = SignaturePool(answered.set_result, on_error=fail_test)
        jobs = [ports.AttachmentJob(record, data) for data in (record.attached, other)]
        pool.enqueue(ports.Verify((GOOD, *jobs), lambda _: None))
        try:
            assert pool.dispatch() == [], "three signatures alone would be verified inline"
            async with asyncio.timeout(20):
                return await answered
        finally:
            pool.close()

    [(_, valid)] = asyncio.run(scenario())
    assert valid == [True, True, False]
