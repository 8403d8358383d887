"""Stalled indexes, recounts and destructions on real nodes, as operators and auditors see them."""

import asyncio
import re
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace
from support.audit_tables import query_ledger
from support.node_pair import Pair, run
from support.residents import ADA
from support.usage_indexes import (
    EVERY_SECOND,
    add_block,
    exchange_about,
    get_index,
    publish_index,
    wait_for_recount,
)

from contracts.catalogue import DatasetOffer
from contracts.periods import ReceiptCounts
from contracts.usage_index import IndexState, SubjectsRecount
from ledger.genesis import Setting
from node.admin import dev
from node.admin.doctor.running_node import check_running_node
from node.privacy.retention.enforcer import RetentionEnforcer
from node.privacy.usage_index import schedule
from node.privacy.usage_index.indexer import UsageIndexer
from node.web.handlers.context import DepartmentContext
from node.web.health import lateness
from node.web.http.metrics import render_metrics

pytestmark = pytest.mark.slow

SHORT_PERIODS = (*EVERY_SECOND, Setting("retention-period-ms", 1_000))
UNINDEXED = """
    SELECT provider FROM periods LEFT JOIN indexes USING (provider, start_ms, end_ms, until_ms)
    WHERE index_due_ms IS NOT NULL
"""


@pytest.fixture(autouse=True)
def _stall_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lateness, "MARGIN_MS", 0)
    for job in (UsageIndexer, RetentionEnforcer, lateness.LatenessMonitor):
        monkeypatch.setattr(job, "run", AsyncMock(return_value=None))


async def observe(department: DepartmentContext, check: str) -> tuple[float, str]:
    """Return a check's delay in the metrics, and its warnings in `doctor`, which measures anew."""
    checks = [each for each in await check_running_node(department.config) if each.name == check]
    series = f'concordat_{check.replace("-", "_")}_delay_seconds{{department="{department.name}"}}'
    [delay_s] = re.findall(re.escape(series) + " (.+)", render_metrics(department).decode())
    assert checks and all(each.state != "failed" for each in checks)
    return float(delay_s), " ".join(each.text for each in checks if each.state == "warning")


async def wait_for_warning(department: DepartmentContext, check: str, text: str) -> None:
    """Add blocks until `doctor` warns, and assert that the metric is then above the limit."""
    delay_s, warning = await observe(department, check)
    while text not in warning:
        await add_block(department)
        await asyncio.sleep(0.1)
        delay_s, warning = await observe(department, check)
    assert delay_s > 1
    assert "concordat_delay_limit_seconds 1.0\n" in render_metrics(department).decode()


def test_each_stalled_job_of_a_closed_period_is_reported_until_it_resumes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dev, "DatasetOffer", partial(DatasetOffer, retention_ms=3_000))

    async def scenario(pair: Pair) -> None:
        provider, consumer = pair.provider, pair.consumer
        await exchange_about(pair, ADA)
        await wait_for_warning(provider, "usage-index", "the usage index of registry")
        assert query_ledger(provider.node, UNINDEXED) == [("registry",)]
        while get_index(provider) is None:
            await provider.usage_indexer.poll()
        assert await observe(provider, "usage-index") == (0, "")
        assert query_ledger(provider.node, UNINDEXED) == []

        await wait_for_warning(consumer, "recount", "the usage index of registry")
        while await observe(consumer, "recount") != (0, ""):
            await consumer.usage_indexer.poll()

        await wait_for_warning(provider, "destruction", "the vault of registry")
        while get_index(provider) is not None:  # stops before the sweep that follows the expiry
            await provider.retention.poll()
            await add_block(provider)
        await wait_for_warning(provider, "destruction", "registry still stores expired tags")
        while await observe(provider, "destruction") != (0, ""):
            await provider.retention.poll()
            await add_block(provider)

    run(tmp_path, scenario, settings=SHORT_PERIODS)


def test_recount_is_late_although_each_root_is_young(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await publish_index(pair)
        await add_block(pair.provider)
        since_ms = pair.provider.node.ledger_clock.now_ms()
        while (latest := await publish_index(pair)).event.time_ms < since_ms + 1_100:
            pass
        for department in (pair.provider, pair.consumer):
            delay_s, warning = await observe(department, "recount")
            assert delay_s * 1_000 >= latest.event.time_ms - since_ms
            assert "of registry" in warning and "assigned: service-desk" in warning
        await wait_for_recount(pair)
        assert await observe(pair.consumer, "recount") == (0, "")

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_neither_a_dispute_nor_an_idle_ledger_is_lateness(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        provider, index = pair.provider, (await publish_index(pair)).index
        dispute = SubjectsRecount("registry", index.period, index.until_ms, bytes(32), 0)
        await dev._submit(pair.consumer, "subjects.recount", dispute, None)
        await add_block(provider)
        delay_s, warning = await observe(provider, "recount")
        assert delay_s == 0 and warning.endswith("is disputed by service-desk")

        while provider.node.clock.now_ms() < provider.usage_indexer.settled_ms() + 2_100:
            await provider.usage_indexer.poll()
            await asyncio.sleep(0.1)
        assert await observe(provider, "usage-index") == (0, "")

    run(tmp_path, scenario, settings=EVERY_SECOND)


def test_large_recount_gets_time_before_others_are_due_or_it_is_late(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hour_ms = 3_600_000
    hourly = hour_ms // schedule.RECEIPT_ALLOWANCE_MS
    counts = ReceiptCounts(90 * hourly, 90 * hourly, 88 * hourly)

    async def scenario(pair: Pair) -> None:
        node, first = pair.provider.node, await publish_index(pair)
        await wait_for_warning(pair.provider, "recount", "the usage index of registry")

        def count_due(state: IndexState, hours: int) -> int:
            clock = SimpleNamespace(now_ms=lambda: first.event.time_ms + hours * hour_ms)
            later: Any = SimpleNamespace(view=node.view, store=node.store, clock=clock)
            return len(schedule.list_due_recounters(later, state))

        assert count_due(first, 1) == 3
        monkeypatch.setattr(schedule, "get_receipt_counts", lambda *_: counts)
        assert await observe(pair.provider, "recount") == (0, "")
        assert [count_due(first, hours) for hours in (89, 91, 179, 181)] == [1, 2, 2, 3]
        daily = replace(first, draw=replace(first.draw, until_ms=0))
        assert [count_due(daily, hours) for hours in (1, 3, 91, 93)] == [1, 2, 2, 3]
        confirmed = replace(first, confirmed=("an-accomplice",))
        assert [count_due(confirmed, hours) for hours in (89, 91)] == [1, 0]

    run(tmp_path, scenario, settings=SHORT_PERIODS, others=("taxes", "tourism"))
