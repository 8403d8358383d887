"""Access logs and reports after a vault is restored or a node is lost, without sealed copies."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from support import id_tokens
from support.node_pair import create_grant
from support.residents import ADA, BEN
from support.restorable_pair import DESK, REGISTRY, SECOND, RestorablePair
from support.subject_portal import fetch_access_log
from support.usage_indexes import get_index

from audit.proofs.verify import check_proof
from common.i18n import Language
from node.privacy.usage_index import indexer
from node.privacy.usage_index.unindexed_accesses import AccessTableUpdater
from node.replication.runtime import department_rpc
from node.web.handlers.access_report import build_access_report
from node.web.handlers.exchange_history import list_exchanges
from node.web.health.lateness import LatenessMonitor
from node.web.tokens import Token

pytestmark = pytest.mark.slow

STEWARD = Token("steward", "steward", "", 2**62)


@pytest.fixture(autouse=True)
def poll_explicitly(monkeypatch: pytest.MonkeyPatch) -> None:
    async def do_nothing(_component: object) -> None:
        pass

    monkeypatch.setattr(indexer.UsageIndexer, "run", do_nothing)
    monkeypatch.setattr(department_rpc, "OUTAGE_WAIT_MS_MIN", 0)


def test_restored_provider_states_its_loss(tmp_path: Path) -> None:
    """One grant is used only before the backup, one also after it, and one has a later tag key."""

    async def scenario(city: RestorablePair) -> None:
        desk = city.nodes[DESK]
        unaffected, later = await create_grant(city.pair), await create_grant(city.pair)
        await city.look_up(BEN)
        await city.look_up(BEN, unaffected)
        city.back_up(REGISTRY)
        await city.look_up(ADA)
        await city.look_up(ADA, later)
        assert await city.publish_index() == 0
        registry = await city.restore(REGISTRY)
        assert (await fetch_access_log(city.pair, id_tokens.token(ADA))).is_incomplete
        assert later in (await registry.access_logs.history.find([ADA])).unsearched

        assert await city.publish_index() == 2
        log = await fetch_access_log(city.pair, id_tokens.token(ADA))
        missing = log.providers[0].missing
        assert log.is_incomplete and log.proof and missing and missing.consumers == [DESK]
        assert "incomplete" in check_proof(log.proof.encode(), desk.node.genesis).sentences[0]

        reason = "Some accesses cannot be attributed to a person."
        assert await city.list_recipients() == {
            x.hex()[:16]: reason for x in (city.grant_id, later)
        }

    RestorablePair(tmp_path, rules=1).run(scenario)


def test_loss_is_stated_before_the_next_index(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(AccessTableUpdater, "run", AsyncMock(return_value=None))

    async def scenario(city: RestorablePair) -> None:
        await city.look_up(BEN)
        await city.publish_index()
        assert not (await fetch_access_log(city.pair, id_tokens.token(ADA))).is_incomplete
        city.back_up(REGISTRY)
        await city.look_up(ADA)
        registry = await city.restore(REGISTRY)
        state = get_index(registry)
        assert state is not None
        await registry.health.lateness.poll()
        assert any("still being counted" in x.text for x in registry.health.lateness.latest.checks)
        monkeypatch.setattr(registry.usage_indexer, "settled_ms", lambda: state.index.until_ms)
        await registry.usage_indexer.poll()

        found, now_ms = await registry.access_logs.history.find([ADA]), registry.node.clock.now_ms()
        report = build_access_report(
            registry.node.view(), REGISTRY, found, Language("en"), now_ms=now_ms
        )
        assert "incomplete" in report.notes[0] and "cannot be attributed" in str(report.rows[0])
        [provider] = (await fetch_access_log(city.pair, id_tokens.token(ADA))).providers
        assert provider.missing and provider.missing.code == "receipts-unopened"
        await registry.usage_indexer.unindexed.poll()
        await registry.health.lateness.poll()
        [check] = (x for x in registry.health.lateness.latest.checks if x.name == "openings")
        assert check.state == "warning" and check.text.startswith("1 of the receipts")
        assert registry.retention.find_overdue_since_ms() is None

    RestorablePair(tmp_path, rules=1).run(scenario)


@pytest.mark.parametrize("reader", ["doctor", "resident"])
def test_loss_is_stated_while_an_index_takes_it_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reader: str
) -> None:
    monkeypatch.setattr(AccessTableUpdater, "run", AsyncMock(return_value=None))
    monkeypatch.setattr(LatenessMonitor, "run", AsyncMock(return_value=None))

    async def scenario(city: RestorablePair) -> None:
        await city.look_up(BEN)
        await city.publish_index()
        city.back_up(REGISTRY)
        await city.look_up(ADA)
        registry = await city.restore(REGISTRY)
        unindexed, loop = registry.usage_indexer.unindexed, asyncio.get_running_loop()
        until_ms = get_index(registry).index.until_ms
        with monkeypatch.context() as patch:  # rebuild the old index, and publish no new one
            patch.setattr(registry.usage_indexer, "settled_ms", lambda: until_ms)
            await registry.usage_indexer.poll()
        await unindexed.poll()
        count_unopened, published = unindexed.count_unopened, []

        def count_after_a_new_index(period: int) -> dict[bytes, int]:
            if not published:
                publishing = asyncio.run_coroutine_threadsafe(city.publish_index(), loop)
                published.append(publishing.result(30))
            return count_unopened(period)

        monkeypatch.setattr(unindexed, "count_unopened", count_after_a_new_index)
        if reader == "doctor":
            await registry.health.lateness.poll()
            [check] = (x for x in registry.health.lateness.latest.checks if x.name == "openings")
            assert check.text.startswith("1 of the receipts")
        else:
            assert (await fetch_access_log(city.pair, id_tokens.token(ADA))).is_incomplete
        assert published == [1]

    RestorablePair(tmp_path, rules=1).run(scenario)


def test_restored_consumer_states_the_gap_in_its_exchanges(tmp_path: Path) -> None:
    async def scenario(city: RestorablePair) -> None:
        city.back_up(DESK)
        await city.look_up(ADA)
        received_ms = city.nodes[DESK].node.clock.now_ms()
        desk = await city.restore(DESK)
        page = await list_exchanges(desk, STEWARD, case="A-17", reason="a complaint")
        [gap] = page.gaps
        assert not page.items and gap.from_ms < received_ms < gap.until_ms

    RestorablePair(tmp_path, rules=1).run(scenario)


def test_second_node_takes_over_indexes_and_reports(tmp_path: Path) -> None:
    async def scenario(city: RestorablePair) -> None:
        await city.look_up(ADA)
        second = await city.start(SECOND)
        while not (
            await second.access_logs.history.find([ADA])
        ).is_exhaustive:  # until it has connected
            await asyncio.sleep(0.05)
        await city.stop(REGISTRY)

        assert await city.publish_index() == 0
        [reason] = (await city.list_recipients()).values()
        assert reason.startswith("Accessed") and "Some accesses" not in reason

    RestorablePair(tmp_path, SECOND, rules=1).run(scenario)
