"""The access table's update is spread over its interval, unless a search waits for it."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from threading import Event
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from support import id_tokens
from support.node_pair import Pair, exchange_for_case, run
from support.residents import ADA
from support.subject_portal import enable_portal, fetch_access_log

from contracts.usage_index_proofs import PendingReceipt
from node.privacy.usage_index import builder, unindexed_accesses
from node.privacy.usage_index.builder import IndexBuilder
from node.privacy.usage_index.indexer import UsageIndexer
from node.privacy.usage_index.unindexed_accesses import AccessTableUpdater

CASES = [str(number) for number in range(8)]
run_updater = AccessTableUpdater.run


@pytest.fixture(autouse=True)
def update_only_on_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(UsageIndexer, "run", AsyncMock(return_value=None))
    monkeypatch.setattr(AccessTableUpdater, "run", AsyncMock(return_value=None))
    monkeypatch.setattr(unindexed_accesses, "BATCH_LINES_MIN", 2)
    monkeypatch.setattr(unindexed_accesses, "UPDATE_INTERVAL_S", 36_000)


async def create_backlog(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> asyncio.Queue[int]:
    """Make a lookup for each case. Return a queue that gets the size of each later batch."""
    await pair.provider.usage_indexer.unindexed.poll()
    for case in CASES:
        await exchange_for_case(pair, ADA, case=case)
    loop, original = asyncio.get_running_loop(), IndexBuilder.open_receipts
    sizes: asyncio.Queue[int] = asyncio.Queue()

    def record(*arguments: Any, **options: Any) -> Any:
        receipts: Sequence[PendingReceipt] = arguments[-1]
        if receipts:
            loop.call_soon_threadsafe(sizes.put_nowait, len(receipts))
        return original(*arguments, **options)

    monkeypatch.setattr(IndexBuilder, "open_receipts", record)
    return sizes


@pytest.mark.slow
@pytest.mark.parametrize(
    ("interval_s", "expected"), [(36_000, [2, 2, 2, 2]), (0.01, [8])], ids=["in-time", "overdue"]
)
def test_update_takes_small_batches_until_its_interval_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, interval_s: float, expected: list[int]
) -> None:
    async def scenario(pair: Pair) -> None:
        sizes = await create_backlog(pair, monkeypatch)
        updater = asyncio.create_task(run_updater(pair.provider.usage_indexer.unindexed))
        for size in expected:
            assert await sizes.get() == size
        updater.cancel()
        await asyncio.wait([updater])

    monkeypatch.setattr(unindexed_accesses, "BATCH_PAUSE_S", 0.01)
    monkeypatch.setattr(unindexed_accesses, "UPDATE_INTERVAL_S", interval_s)
    run(tmp_path, scenario)


def test_my_data_does_not_wait_for_pauses_or_the_throttle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        await enable_portal(pair)
        sizes = await create_backlog(pair, monkeypatch)
        updater = asyncio.create_task(run_updater(pair.provider.usage_indexer.unindexed))
        assert await sizes.get() == 2
        await pair.provider.usage_indexer.unindexed._disclosed.builder.run(int)  # the batch ends
        monkeypatch.setattr(builder, "THROTTLE_STEP_S", 0)
        monkeypatch.setattr(builder, "THROTTLE_FACTOR", 1_000_000_000)
        log = await fetch_access_log(pair, id_tokens.token(ADA))
        assert [entry.case for entry in log.recent.entries] == CASES[::-1]
        assert not log.recent.missing
        updater.cancel()
        await asyncio.wait([updater])

    monkeypatch.setattr(unindexed_accesses, "BATCH_PAUSE_S", 3_600)
    run(tmp_path, scenario)


@pytest.mark.parametrize("is_prioritized", [False, True])
def test_thread_yields_to_a_busy_event_loop_unless_it_is_prioritized(
    monkeypatch: pytest.MonkeyPatch, is_prioritized: bool
) -> None:
    monkeypatch.setattr(builder, "THROTTLE_STEP_S", 0)
    monkeypatch.setattr(time, "thread_time", lambda: 0.0)
    indexer = IndexBuilder(Mock(), "police", Mock(), Mock(), Mock(), {})
    monkeypatch.setattr(indexer._stopping, "wait", sleep := Mock(return_value=False))
    is_busy, has_slept = Event(), Event()

    def work() -> None:
        assert is_busy.wait(30)
        indexer.throttle()
        has_slept.set()

    async def scenario() -> None:
        with indexer.prioritized() if is_prioritized else nullcontext():
            job = asyncio.create_task(indexer.run(work))
            await asyncio.sleep(0)
            is_busy.set()
            assert has_slept.wait(30)  # blocks the event loop
            await job

    asyncio.run(scenario())
    indexer.close()
    lag_s = 0 if is_prioritized else builder.LOOP_LAG_S_MAX
    sleep.assert_called_once_with(builder.THROTTLE_FACTOR * lag_s)
