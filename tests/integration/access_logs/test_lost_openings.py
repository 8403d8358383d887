"""Access logs and reports after a vault is restored or a node is lost."""

import asyncio
import shutil
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from support import event_loop, id_tokens
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.node_pair import Pair, catch_up, create_grant, exchange_for_case
from support.residents import ADA, BEN
from support.subject_portal import enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, add_block, get_index

from audit.proofs.verify import check_proof
from common.i18n import Language
from node.admin.dev import _set_up_sample_grant
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.vault import Vault
from node.privacy.usage_index import indexer
from node.privacy.usage_index.unindexed_accesses import AccessTableUpdater
from node.replication.credentials.identity import load_identity
from node.replication.runtime import department_rpc
from node.web.handlers.access_report import build_access_report
from node.web.handlers.context import DepartmentContext
from node.web.handlers.exchange_history import list_exchanges
from node.web.handlers.recipient_list import build_recipient_list
from node.web.health.lateness import LatenessMonitor
from node.web.tokens import Token

pytestmark = pytest.mark.slow

DESK, REGISTRY, SECOND = "service-desk", "registry", "registry-2"
STEWARD = Token("steward", "steward", "", 2**62)


@pytest.fixture(autouse=True)
def poll_explicitly(monkeypatch: pytest.MonkeyPatch) -> None:
    async def do_nothing(_component: object) -> None:
        pass

    monkeypatch.setattr(indexer.UsageIndexer, "run", do_nothing)
    monkeypatch.setattr(department_rpc, "OUTAGE_WAIT_MS_MIN", 0)


class RestorablePair:
    """A registry and a service desk in this process, whose nodes can be stopped and restored."""

    def __init__(self, folder: Path, *second: str) -> None:
        self.cluster = Cluster(folder, {name: name for name in (DESK, REGISTRY, *second)})
        second_nodes = dict.fromkeys(second, REGISTRY)
        bootstrap_cluster(self.cluster, EVERY_SECOND, voters={DESK}, second_nodes=second_nodes)
        rows = folder / "residents.csv"
        rows.write_text(f"id_number,name,born,registered\n{ADA},Ada,,\n{BEN},Ben,,\n")
        source = {"kind": "csv", "dataset": "residents", "path": str(rows)}
        self.cluster.add_source(REGISTRY, source)
        self.nodes: dict[str, DepartmentContext] = {}
        self.stacks: dict[str, AsyncExitStack] = {}
        self.grant_id = b""

    @property
    def pair(self) -> Pair:
        return Pair(self.nodes.get(REGISTRY) or self.nodes[SECOND], self.nodes[DESK], self.grant_id)

    def run(self, scenario: Callable[[RestorablePair], Awaitable[None]]) -> None:
        async def main() -> None:
            try:
                async with asyncio.timeout(90):
                    desk, registry = await self.start(DESK), await self.start(REGISTRY)
                    self.grant_id = bytes.fromhex(await _set_up_sample_grant([registry, desk]))
                    await enable_portal(self.pair)
                    await scenario(self)
            finally:
                for name in sorted(self.nodes):  # the voter stops last
                    await self.stop(name)

        event_loop.run(main())

    async def start(self, name: str) -> DepartmentContext:
        config = load_config(self.cluster[name].folder / "node.toml")
        self.stacks[name] = AsyncExitStack()
        self.nodes[name] = await self.stacks[name].enter_async_context(run_node(config))
        for each in self.nodes.values():
            while (
                not await each.node.certified_barrier(timeout_s=1.0)
                or each.vault.restore_state.is_locked
            ):
                await asyncio.sleep(0.05)
        return self.nodes[name]

    async def stop(self, name: str) -> None:
        del self.nodes[name]
        await self.stacks[name].aclose()

    def back_up(self, name: str) -> None:
        folder = self.cluster[name].folder
        shutil.copytree(folder / "spool" / "vault", folder / "backup")
        with closing(Vault(folder / "backup", load_identity(folder / "keys"))) as vault:
            vault.restore_state.mark_as_copy(time.time_ns() // 1_000_000)

    async def restore(self, name: str) -> DepartmentContext:
        if name in self.nodes:
            await self.stop(name)
        folder = self.cluster[name].folder
        with closing(Vault(folder / "backup", load_identity(folder / "keys"))) as vault:
            vault.restore_state.record_gap(time.time_ns() // 1_000_000)
        shutil.rmtree(folder / "spool")
        shutil.copytree(folder / "backup", folder / "spool" / "vault")
        return await self.start(name)

    async def look_up(self, person: str, grant_id: bytes = b"") -> None:
        await catch_up(self.pair)
        await exchange_for_case(self.pair, person, case="A-17", by=grant_id)

    async def publish_index(self) -> int:
        """Have a new index published and confirmed, and return its number of unopened receipts."""
        provider, desk = self.pair.provider, self.pair.consumer
        since_ms = provider.node.ledger_clock.now_ms()
        while (state := get_index(provider)) is None or state.index.until_ms <= since_ms:
            await add_block(provider)
            await provider.usage_indexer.poll()
        while (state := get_index(provider)) is None or not state.is_recounted:
            await add_block(provider)
            await desk.usage_indexer.poll()
        assert not state.differing
        return state.index.unopened

    async def list_recipients(self) -> dict[object, str]:
        """Return why each recipient of Ada's data is to be notified, by abbreviated grant id."""
        registry = self.pair.provider
        found, now_ms = await registry.access_logs.history.find([ADA]), registry.node.clock.now_ms()
        sheet = build_recipient_list(
            registry.node.view(), REGISTRY, found, Language("en"), now_ms=now_ms
        )
        return {grant: str(reason) for *_, reason, _, grant in sheet.rows}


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

    RestorablePair(tmp_path).run(scenario)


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

    RestorablePair(tmp_path).run(scenario)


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

    RestorablePair(tmp_path).run(scenario)


def test_restored_consumer_states_the_gap_in_its_exchanges(tmp_path: Path) -> None:
    async def scenario(city: RestorablePair) -> None:
        city.back_up(DESK)
        await city.look_up(ADA)
        received_ms = city.nodes[DESK].node.clock.now_ms()
        desk = await city.restore(DESK)
        page = await list_exchanges(desk, STEWARD, case="A-17", reason="a complaint")
        [gap] = page.gaps
        assert not page.items and gap.from_ms < received_ms < gap.until_ms

    RestorablePair(tmp_path).run(scenario)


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

    RestorablePair(tmp_path, SECOND).run(scenario)
