"""A provider and a portal in this process, whose vaults a test loses and restores."""

import asyncio
import shutil
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing
from pathlib import Path

from common.i18n import Language
from contracts.consortium import RULES_SUPPORTED
from ledger.genesis import Setting
from node.admin.dev import _set_up_sample_grant
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.vault import Vault
from node.replication.credentials.identity import load_identity
from node.web.handlers.context import DepartmentContext
from node.web.handlers.recipient_list import build_recipient_list
from support import event_loop
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.node_pair import Pair, catch_up, exchange_for_case
from support.residents import ADA, BEN
from support.subject_portal import enable_portal
from support.usage_indexes import EVERY_SECOND, add_block, get_index

DESK, REGISTRY, SECOND = "service-desk", "registry", "registry-2"


class RestorablePair:
    """A registry and a service desk in this process, whose nodes can be stopped and restored."""

    def __init__(
        self,
        folder: Path,
        *second: str,
        others: tuple[str, ...] = (),
        rules: int = RULES_SUPPORTED,
        settings: tuple[Setting, ...] = EVERY_SECOND,
    ) -> None:
        self.cluster = Cluster(folder, {name: name for name in (DESK, REGISTRY, *second, *others)})
        self.others = others
        settings = (*settings, Setting("rules", rules))
        second_nodes = dict.fromkeys(second, REGISTRY)
        bootstrap_cluster(self.cluster, settings, voters={DESK}, second_nodes=second_nodes)
        rows = folder / "residents.csv"
        rows.write_text(f"id_number,name,born,registered\n{ADA},Ada,,\n{BEN},Ben,,\n")
        source = {"kind": "csv", "dataset": "residents", "path": str(rows)}
        self.cluster.add_source(REGISTRY, source)
        self.nodes: dict[str, DepartmentContext] = {}
        self.stacks: dict[str, AsyncExitStack] = {}
        self.grant_id = b""

    @property
    def pair(self) -> Pair:
        provider = self.nodes.get(REGISTRY) or self.nodes[SECOND]
        others = (self.nodes[name] for name in self.others if name in self.nodes)
        return Pair(provider, self.nodes[DESK], self.grant_id, *others)

    def run(self, scenario: Callable[[RestorablePair], Awaitable[None]]) -> None:
        async def main() -> None:
            try:
                async with asyncio.timeout(90):
                    desk, registry = await self.start(DESK), await self.start(REGISTRY)
                    for name in self.others:
                        await self.start(name)
                    self.grant_id = bytes.fromhex(await _set_up_sample_grant([registry, desk]))
                    await enable_portal(self.pair)
                    await scenario(self)
            finally:
                for name in sorted(self.nodes, key=DESK.__eq__):  # the voter stops last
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

    async def lose_vault(self, name: str) -> DepartmentContext:
        """Start a node again without its vaults and indexes, as if it had no backup."""
        if name in self.nodes:
            await self.stop(name)
        for spool in list(self.cluster[name].folder.rglob("spool")):
            shutil.rmtree(spool)
            (spool / "vault").mkdir(parents=True)
        started = await self.start(name)
        await self.wait_until_connected()
        return started

    async def wait_until_connected(self) -> None:
        nodes = [each.node for each in self.nodes.values()]
        for node in nodes:
            await node.wait_until_caught_up()
            while not all(node.network.is_responsive(each.identity.node_id) for each in nodes):
                await asyncio.sleep(0.02)

    async def look_up(self, person: str, grant_id: bytes = b"") -> None:
        await catch_up(self.pair)
        await exchange_for_case(self.pair, person, case="A-17", by=grant_id)

    async def publish_index(self, *, is_recounted: bool = True) -> int:
        """Have a new index published and confirmed, and return its number of unopened receipts."""
        provider = self.pair.provider
        since_ms = provider.node.ledger_clock.now_ms()
        while (state := get_index(provider)) is None or state.index.until_ms <= since_ms:
            await add_block(provider)
            await provider.usage_indexer.poll()
        if is_recounted:
            await self.wait_for_recount()
        return state.index.unopened

    async def wait_for_recount(self) -> None:
        provider, desk = self.pair.provider, self.pair.consumer
        while (state := get_index(provider)) is None or not state.is_recounted:
            await add_block(provider)
            for recounter in (desk, *self.pair.others):
                await recounter.usage_indexer.poll()
        assert not state.differing

    async def list_recipients(self) -> dict[object, str]:
        """Return why each recipient of Ada's data is to be notified, by abbreviated grant id."""
        registry = self.pair.provider
        found, now_ms = await registry.access_logs.history.find([ADA]), registry.node.clock.now_ms()
        sheet = build_recipient_list(
            registry.node.view(), REGISTRY, found, Language("en"), now_ms=now_ms
        )
        return {grant: str(reason) for *_, reason, _, grant in sheet.rows}
