"""The usage indexes of an aged consortium: what real nodes rebuild, and what they leave alone."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple
from unittest.mock import AsyncMock

import pytest
from support import event_loop
from support.aged_consortium import AgedConsortium, build_aged_consortium
from support.aged_history import (
    ADA,
    CONSUMER,
    DEPARTMENTS,
    PROVIDER,
    RECOUNTER,
    Plan,
    last_midnight_ms,
    open_history,
    quarter_of,
    quarter_start_ms,
)
from support.aged_indexes import INDEX_DIRECTORY
from support.usage_indexes import add_block

from contracts.calendars import DAY_MS
from contracts.periods import get_provider_periods
from contracts.usage_index import IndexState, SubjectsRecount, get_latest_index
from node.admin.dev import _submit
from node.admin.server.wiring import run_node
from node.privacy.usage_index import builder
from node.privacy.usage_index import indexer as usage_index
from node.privacy.usage_index.schedule import list_due_recounters
from node.privacy.usage_index.unindexed_accesses import AccessTableUpdater
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def poll_explicitly(monkeypatch: pytest.MonkeyPatch) -> None:
    """Poll only when a test asks, and interrupt every index after each batch of two receipts."""

    async def do_nothing(_indexer: object) -> None:
        pass

    monkeypatch.setattr(usage_index.UsageIndexer, "run", do_nothing)
    monkeypatch.setattr(builder, "TIME_SLICE_S", 0)
    monkeypatch.setattr("node.privacy.usage_index.tree.RECEIPTS_MAX", 2)


class Nodes(NamedTuple):
    provider: DepartmentContext
    portal: DepartmentContext
    recounter: DepartmentContext

    def get_indexes(self) -> dict[int, IndexState]:
        view = self.provider.node.view()
        periods = get_provider_periods(view, PROVIDER).retained
        states = filter(None, (get_latest_index(view, PROVIDER, each) for each in periods))
        return {state.index.period: state for state in states}

    async def publish(self) -> None:
        """Let the provider work until all its indexes are up to date."""
        indexer = self.provider.usage_indexer
        await add_block(self.provider)
        while indexer.publisher.list_due(last_midnight_ms()):
            await indexer.poll()

    async def recount(self) -> None:
        """Let the others work until all indexes are recounted."""
        while not all(each.confirmed or each.differing for each in self.get_indexes().values()):
            await add_block(self.recounter)
            await self.portal.usage_indexer.poll()
            await self.recounter.usage_indexer.poll()


def run_nodes(aged: AgedConsortium, scenario: Callable[[Nodes], Awaitable[None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            configs = map(aged.config, DEPARTMENTS)
            nodes = [await stack.enter_async_context(run_node(each)) for each in configs]
            await scenario(Nodes(*nodes))

    event_loop.run(main())


def list_stores(folder: Path) -> dict[int, str]:
    """Return the name of the only index store of each period in a node's directory."""
    names = [path.name for path in (folder / INDEX_DIRECTORY).glob("*@*")]
    stores = {int(name.split("@")[1]): name for name in names}
    assert len(stores) == len(names)
    return stores


def get_closed_end_ms() -> int:
    """Return the end of a quarter that closed more than a week ago."""
    return quarter_start_ms(quarter_of(last_midnight_ms() - 8 * DAY_MS))


def get_days_since(time_ms: int) -> int:
    return (last_midnight_ms() - time_ms) // DAY_MS


def test_expiry_touches_only_the_affected_periods(tmp_path: Path) -> None:
    """Yesterday, the oldest period's last grant expired, and one of the second period's two."""
    end_ms = get_closed_end_ms()
    oldest, second, *unchanged = Plan(end_ms=end_ms).periods
    days = tuple(get_days_since(quarter_start_ms(each + 1)) for each in (oldest, second))
    aged = build_aged_consortium(tmp_path, Plan(grants=2, retention_days=days, end_ms=end_ms))
    with open_history(tmp_path, aged.history) as writer:
        writer.expire(last_midnight_ms() - 1)
    stores = list_stores(tmp_path / PROVIDER)
    assert oldest in stores

    async def scenario(nodes: Nodes) -> None:
        indexer, before = nodes.provider.usage_indexer, nodes.get_indexes()
        await add_block(nodes.provider)
        assert await indexer.poll() == 0, "the rebuild takes several time slices"
        assert not indexer.remove_expired_stores(), "the destruction cannot be stated yet"
        with indexer.publisher.open_published(second) as served:
            assert served.until_ms == before[second].index.until_ms

        await nodes.publish()
        await nodes.recount()
        assert indexer.remove_expired_stores()
        after, remaining = nodes.get_indexes(), list_stores(tmp_path / PROVIDER)
        assert sorted(remaining) == list(after) == [second, *unchanged]
        assert [each for each in after if after[each] != before[each]] == [second]
        assert [each for each in after if remaining[each] != stores[each]] == [second]
        assert (after[second].confirmed, after[second].index.unopened) == ((RECOUNTER,), 0)
        assert list_stores(tmp_path / RECOUNTER) == list_stores(tmp_path / CONSUMER) == {}

    run_nodes(aged, scenario)


def test_late_closing_root_is_recounted_from_scratch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    plan = Plan(quarters=2, end_ms=get_closed_end_ms() - DAY_MS)
    aged = build_aged_consortium(tmp_path, plan)
    earlier, period = plan.periods
    assert list(list_stores(tmp_path / RECOUNTER)) == [period], "it followed the open period"
    requested: list[bytes] = []

    monkeypatch.setattr(AccessTableUpdater, "run", AsyncMock(return_value=None))

    async def scenario(nodes: Nodes) -> None:
        await nodes.publish()
        await add_block(nodes.provider)
        indexer, sender = nodes.provider.usage_indexer, nodes.recounter.node.identity.node_id
        ids = b"".join(access.exchange_id for access in aged.history.accesses[ADA])
        response = [part async for part in indexer.serve_tags(sender, period.to_bytes(8) + ids)]
        old, new = builder._TAGS_RESPONSE.decode(b"".join(response))
        assert old is None and new is not None, "a recounter gets no tags of other periods"

        get = nodes.provider.vault.entries.get
        monkeypatch.setattr(
            nodes.provider.vault.entries, "get", lambda x: requested.append(x) or get(x)
        )
        await nodes.recount()
        indexes = nodes.get_indexes()
        assert indexes[period].is_closed and indexes[period].confirmed == (RECOUNTER,)
        assert indexes[earlier].index.until_ms == quarter_start_ms(period)
        assert len(requested) == plan.lookups + len(plan.persons)
        assert list_stores(tmp_path / RECOUNTER) == {}

    run_nodes(aged, scenario)


@pytest.mark.parametrize("has_vault", [True, False])
def test_lost_indexes_are_rebuilt_and_lost_openings_are_stated(
    tmp_path: Path, has_vault: bool
) -> None:
    plan = Plan(quarters=2, end_ms=get_closed_end_ms())
    aged = build_aged_consortium(tmp_path, plan)
    shutil.rmtree(tmp_path / PROVIDER / (INDEX_DIRECTORY if has_vault else "spool"))

    async def scenario(nodes: Nodes) -> None:
        before, indexer = nodes.get_indexes(), nodes.provider.usage_indexer
        await add_block(nodes.provider)
        assert await indexer.poll() == 0
        assert list(list_stores(tmp_path / PROVIDER)) == [max(before)], "the newest comes first"
        await nodes.provider.health.lateness.poll()
        assert "access logs are unavailable" in repr(nodes.provider.health.lateness.latest.checks)
        await nodes.publish()
        assert indexer.publisher.list_missing() == []
        await nodes.recount()
        assert (nodes.get_indexes() == before) == has_vault
        for period, state in nodes.get_indexes().items():
            assert state.confirmed == (RECOUNTER,)
            assert state.index.unopened == (0 if has_vault else plan.lookups + len(plan.persons))
            with nodes.provider.usage_indexer.publisher.open_published(period) as served:
                assert served.until_ms == state.index.until_ms
        assert all(map(nodes.provider.vault.scopes.is_used, aged.history.retained)), (
            "so they will expire"
        )

    run_nodes(aged, scenario)


def test_false_dispute_of_an_old_period_is_settled_by_a_new_recount(tmp_path: Path) -> None:
    aged = build_aged_consortium(tmp_path, Plan(quarters=1, end_ms=get_closed_end_ms()))

    async def scenario(nodes: Nodes) -> None:
        [(period, old)] = nodes.get_indexes().items()
        assert not list_due_recounters(nodes.provider.node, old), "nobody gets its tags any more"
        dispute = SubjectsRecount(PROVIDER, period, old.index.until_ms, bytes(32), 0)
        await _submit(nodes.portal, "subjects.recount", dispute, None)
        await nodes.publish()
        await nodes.recount()
        new = nodes.get_indexes()[period]
        assert (new.index.root, new.confirmed, new.differing) == (old.index.root, (RECOUNTER,), ())

    run_nodes(aged, scenario)
