"""Access logs, reports and notices after a vault is restored or a node is lost."""

import asyncio
import dataclasses
import shutil
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing
from pathlib import Path
from unittest.mock import AsyncMock, patch

import pytest
from demo.cluster import Cluster
from support import event_loop, id_tokens
from support.corrections import correct_name, fetch_proof
from support.in_process_cluster import bootstrap_cluster
from support.node_pair import Pair, catch_up, create_grant, exchange_for_case
from support.residents import ADA, BEN
from support.subject_portal import enable_portal, fetch_access_log
from support.usage_indexes import EVERY_SECOND, add_block, get_index

from audit.proofs.verify import check_proof
from common.i18n import Language
from contracts.subject_requests import RequestDraft
from node.admin.dev import _set_up_sample_grant
from node.config import load_config
from node.credentials.identity import load_identity
from node.credentials.tokens import Token
from node.exchange.vault import Vault
from node.handlers.context import DepartmentContext
from node.handlers.exchange_history import list_exchanges
from node.handlers.notices import get_my_notices
from node.handlers.subject_requests import submit_for_person
from node.privacy import department_rpc, notice_sender, usage_index
from node.privacy.access_report import build_access_report
from node.privacy.notices import NoticeStatus
from node.privacy.unindexed_accesses import AccessTableUpdater
from node.server.wiring import run_node

pytestmark = pytest.mark.slow

DESK, REGISTRY, SECOND = "service-desk", "registry", "registry-2"
STEWARD = Token("steward", "steward", "", 2**62)


@pytest.fixture(autouse=True)
def poll_explicitly(monkeypatch: pytest.MonkeyPatch) -> None:
    async def do_nothing(_component: object) -> None:
        pass

    monkeypatch.setattr(usage_index.UsageIndexer, "run", do_nothing)
    monkeypatch.setattr(notice_sender.NoticeSender, "run", do_nothing)
    monkeypatch.setattr(notice_sender, "RETRY_MS_MAX", 0)
    monkeypatch.setattr(department_rpc, "OUTAGE_WAIT_MS_MIN", 0)
    monkeypatch.setattr("node.privacy.notices.RECOVERY_RETRY_S", 0.5)


class Consortium:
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

    def run(self, scenario: Callable[["Consortium"], Awaitable[None]]) -> None:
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
            while not await each.node.certified_barrier(timeout_s=1.0) or each.vault.is_locked:
                await asyncio.sleep(0.05)
        return self.nodes[name]

    async def stop(self, name: str) -> None:
        del self.nodes[name]
        await self.stacks[name].aclose()

    def back_up(self, name: str) -> None:
        folder = self.cluster[name].folder
        shutil.copytree(folder / "spool" / "vault", folder / "backup")
        with closing(Vault(folder / "backup", load_identity(folder / "keys"))) as vault:
            vault.mark_as_copy(time.time_ns() // 1_000_000)

    async def restore(self, name: str) -> DepartmentContext:
        if name in self.nodes:
            await self.stop(name)
        folder = self.cluster[name].folder
        with closing(Vault(folder / "backup", load_identity(folder / "keys"))) as vault:
            vault.record_gap(time.time_ns() // 1_000_000)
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

    async def record_notices(self, request_id: str) -> NoticeStatus:
        while True:
            await self.pair.provider.notice_sender.poll()
            await catch_up(self.pair)
            status = await get_my_notices(self.pair.consumer, request_id, id_tokens.token(ADA))
            if status.recorded_ms and status.recipients is not None:
                return status


def test_restored_provider_states_its_loss(tmp_path: Path) -> None:
    """One grant is used only before the backup, one also after it, and one has a later tag key."""

    async def scenario(city: Consortium) -> None:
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
        assert later in (await registry.access_history.find([ADA])).unsearched

        request_id = await correct_name(city.pair)
        assert await city.publish_index() == 2
        log = await fetch_access_log(city.pair, id_tokens.token(ADA))
        missing = log.providers[0].missing
        assert log.is_incomplete and log.proof and missing and missing.consumers == [DESK]
        assert "incomplete" in check_proof(log.proof.encode(), desk.node.genesis).sentences[0]

        assert (await city.record_notices(request_id)).is_incomplete
        received = {(x.grant_id, x.kind, x.is_incomplete) for x in desk.notices.iter_received()}
        assert received == {(each.hex(), None, True) for each in (city.grant_id, later)}
        proof = check_proof(await fetch_proof(city.pair, request_id), desk.node.genesis)
        assert "incomplete" in proof.sentences[0]

    Consortium(tmp_path).run(scenario)


def test_loss_is_stated_before_the_next_index(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(AccessTableUpdater, "run", AsyncMock(return_value=None))

    async def scenario(city: Consortium) -> None:
        await city.look_up(BEN)
        await city.publish_index()
        assert not (await fetch_access_log(city.pair, id_tokens.token(ADA))).is_incomplete
        city.back_up(REGISTRY)
        await city.look_up(ADA)
        registry = await city.restore(REGISTRY)
        state = get_index(registry)
        assert state is not None
        await registry.health.lateness.poll()
        assert any("still being counted" in x.text for x in registry.health.lateness.report.checks)
        monkeypatch.setattr(registry.usage_indexer, "settled_ms", lambda: state.index.until_ms)
        await registry.usage_indexer.poll()

        found, now_ms = await registry.access_history.find([ADA]), registry.node.clock.now_ms()
        report = build_access_report(
            registry.node.view(), REGISTRY, found, Language("en"), now_ms=now_ms
        )
        assert "incomplete" in report.notes[0] and "cannot be attributed" in str(report.rows[0])
        [provider] = (await fetch_access_log(city.pair, id_tokens.token(ADA))).providers
        assert provider.missing and provider.missing.code == "receipts-unopened"
        await registry.usage_indexer.unindexed.poll()
        await registry.health.lateness.poll()
        [check] = (x for x in registry.health.lateness.report.checks if x.name == "openings")
        assert check.state == "warning" and check.text.startswith("1 of the receipts")
        assert registry.retention.find_overdue_since_ms() is None

    Consortium(tmp_path).run(scenario)


def test_notices_survive_a_restore_of_either_party(tmp_path: Path) -> None:
    async def scenario(city: Consortium) -> None:
        city.back_up(REGISTRY)
        city.back_up(DESK)
        await city.look_up(ADA)
        await city.look_up(BEN, await create_grant(city.pair))
        request_id = await correct_name(city.pair)
        await city.publish_index()
        await city.record_notices(request_id)
        [sent] = city.nodes[DESK].notices.iter_received()
        confirmed_ms = await city.nodes[DESK].notices.confirm(bytes.fromhex(sent.notice_id))

        await (await city.restore(REGISTRY)).notice_sender.poll()  # before it has an index
        await city.publish_index()
        await city.record_notices(request_id)
        proof = await fetch_proof(city.pair, request_id)
        [recipient] = check_proof(proof, city.nodes[DESK].node.genesis).facts["recipients"]
        assert (recipient["is_named"], recipient["confirmed_ms"]) == (True, confirmed_ms)
        assert len(list(city.nodes[DESK].notices.iter_received())) == 1

        desk = await city.restore(DESK)
        while not (received := list(desk.notices.iter_received())):
            await asyncio.sleep(0.05)
        summary = [(each.notice_id, each.confirmed_ms, each.is_incomplete) for each in received]
        assert summary == [(sent.notice_id, confirmed_ms, True)]
        page = await list_exchanges(desk, STEWARD, case="A-17", reason="a complaint")
        [gap] = page.gaps
        assert not page.items and gap.from_ms < sent.received_ms < gap.until_ms

    Consortium(tmp_path).run(scenario)


def test_notice_is_sent_without_the_lost_reply_and_completed_later(tmp_path: Path) -> None:
    async def scenario(city: Consortium) -> None:
        await city.look_up(ADA)
        draft = RequestDraft("rectification", REGISTRY, "It is Adah.", "residents", ("name",))
        request = await submit_for_person(city.nodes[DESK], id_tokens.token(ADA), draft)
        await catch_up(city.pair)
        requests = city.nodes[REGISTRY].subject_requests
        await requests.store.fetch(request.state)
        city.back_up(REGISTRY)
        city.back_up(DESK)
        await requests.decide(request.state, "fulfilled", "Done.", actor="dpo")
        await city.stop(REGISTRY)
        desk, registry = await city.restore(DESK), await city.restore(REGISTRY)

        found = await registry.access_history.find([ADA], "residents")
        unfinished = dataclasses.replace(found, unsearched=frozenset([city.grant_id]))
        with patch.object(registry.access_history, "find", return_value=unfinished):
            while not (received := list(desk.notices.iter_received())):
                await registry.notice_sender.poll()
        assert [each.is_incomplete for each in received] == [True]
        await registry.notice_sender.poll()
        [notice] = desk.notices.iter_received()
        assert (notice.is_incomplete, notice.cases) == (False, ("A-17",))

    Consortium(tmp_path).run(scenario)


def test_second_node_takes_over_indexes_and_notices(tmp_path: Path) -> None:
    async def scenario(city: Consortium) -> None:
        await city.look_up(ADA)
        request_id = await correct_name(city.pair)
        await city.nodes[REGISTRY].notice_sender.poll()
        [sent] = city.nodes[DESK].notices.iter_received()
        second = await city.start(SECOND)
        while not (await second.access_history.find([ADA])).is_whole:  # until it has connected
            await asyncio.sleep(0.05)
        while not (await second.notice_sender.outboxes.load(bytes.fromhex(request_id))).revision:
            await second.notice_sender.poll()
        await city.stop(REGISTRY)

        assert await city.publish_index() == 0
        assert not (await city.record_notices(request_id)).is_incomplete
        assert list(city.nodes[DESK].notices.iter_received()) == [sent]

    Consortium(tmp_path, SECOND).run(scenario)
