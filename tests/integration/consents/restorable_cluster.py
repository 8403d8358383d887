"""A portal and a provider in the test's process, which can be stopped, backed up and restored."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from support import event_loop, id_tokens
from support.cluster import Cluster
from support.consents import BY_CONSENT, TOKEN
from support.in_process_cluster import bootstrap_cluster, get_recovery_key
from support.node_pair import Pair, create_grant, pass_proposal

from contracts.grants import get_grant
from contracts.membership import Action, AddIssuer
from integration.consents.portal_browser import configure_portal
from node.admin.backup import create_backup, restore_vault
from node.admin.dev import _set_up_sample_grant
from node.admin.server.wiring import run_node
from node.config import load_config
from node.privacy.consent.lookup import ConsentLookup
from node.web.handlers.context import DepartmentContext
from node.web.handlers.schemas.consents import IdTokenBody
from node.web.http.routes.consents import list_consents

DESK, REGISTRY, SIBLING, VOTER = "service-desk", "registry", "registry-2", "health"


class RestorableCluster:
    """Only `VOTER` votes, so the ledger advances whichever other nodes are down."""

    def __init__(self, folder: Path) -> None:
        self.grant_id = b""
        self.running: dict[str, DepartmentContext] = {}
        self._folder = folder
        self._stacks: dict[str, AsyncExitStack] = {}

    def __getitem__(self, name: str) -> DepartmentContext:
        return self.running[name]

    async def start(self, name: str) -> None:
        """Start a node, and wait until it has the current ledger."""
        stack = self._stacks[name] = AsyncExitStack()
        config = load_config(self._folder / name / "node.toml")
        self.running[name] = await stack.enter_async_context(run_node(config))
        while await self[name].node.read_barrier(timeout_s=0.2) is None:
            await asyncio.sleep(0.02)

    async def stop(self, name: str) -> None:
        del self.running[name]
        await self._stacks.pop(name).aclose()

    async def back_up(self, name: str) -> None:
        """Back up a running node, including its current position in the list of consents."""
        await self[name].consent.fetcher.poll()
        paths = self._folder / name / "node.toml", self._folder / f"{name}.backup"
        await asyncio.to_thread(create_backup, *paths)

    async def restore(self, *names: str) -> None:
        """Restart nodes with the vaults from their backups, or else with empty ones."""
        for name in names:
            await self.stop(name)
            config = load_config(self._folder / name / "node.toml")
            vault = config.path(config.node.spool) / "vault"
            shutil.rmtree(vault)
            vault.mkdir()
            if (backup := self._folder / f"{name}.backup").exists():
                with backup.open("rb") as file:
                    restore_vault(file, get_recovery_key(name), config)
        await asyncio.gather(*map(self.start, names))

    async def pass_proposal(self, action: Action) -> None:
        """Decide an action without the provider, and wait until the running nodes know it."""
        await pass_proposal(Pair(self[DESK], self[VOTER], b""), action)
        for department in self.running.values():
            await department.node.certified_barrier(timeout_s=10)

    async def list_consents(self, number: str) -> Any:
        return await list_consents(self[DESK], TOKEN, IdTokenBody(id_token=id_tokens.token(number)))

    async def list_statuses(self, number: str) -> list[str]:
        return [each.status for each in (await self.list_consents(number)).consents]

    async def would_release(self, number: str, *, at: str = REGISTRY) -> bool:
        """Return True if a node of the provider finds an active consent of the person."""
        provider = self[at]
        await provider.node.certified_barrier(timeout_s=10)
        await provider.vault.ready()
        grant = get_grant(provider.node.view(), self.grant_id)
        assert grant is not None
        lookup = ConsentLookup(
            node=provider.node, store=provider.consent.store, fetcher=provider.consent.fetcher
        )
        return await lookup.find_active(grant, [number]) is not None


def run(
    folder: Path,
    scenario: Callable[[RestorableCluster], Awaitable[None]],
    *,
    has_sibling: bool = False,
) -> None:
    """Run a scenario with a grant that relies on consent."""
    second_nodes = {SIBLING: REGISTRY} if has_sibling else {}
    names = (VOTER, REGISTRY, DESK, *second_nodes)
    layout = Cluster(folder, {name: name for name in names})
    bootstrap_cluster(layout, voters={VOTER}, second_nodes=second_nodes)
    configure_portal(folder)

    async def main() -> None:
        cluster = RestorableCluster(folder)
        try:
            async with asyncio.timeout(120):
                await asyncio.gather(*map(cluster.start, names))
                parties = [cluster[REGISTRY], cluster[DESK]]
                sample_id = bytes.fromhex(await _set_up_sample_grant(parties))
                pair = Pair(parties[0], parties[1], sample_id, cluster[VOTER])
                await pass_proposal(pair, AddIssuer(DESK, id_tokens.issuer()))
                cluster.grant_id = await create_grant(pair, **BY_CONSENT)
                await scenario(cluster)
        finally:
            for name in reversed(list(cluster.running)):
                await cluster.stop(name)

    event_loop.run(main())
