"""A provider and a consumer with two nodes each, which a test starts and stops in its process."""

import asyncio
import socket
import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, closing, contextmanager
from pathlib import Path

from ledger.genesis import Setting
from node.admin.dev import _PEOPLE, _set_up_sample_grant
from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.peers import RpcError
from node.web.handlers.context import DepartmentContext
from support import event_loop
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.node_pair import Pair

FIRST, SECOND, DESK, SECOND_DESK = "registry", "registry-2", "service-desk", "service-desk-2"

SOURCE = """
[sources.residents]
kind = "sql"
dataset = "residents"
url = "sqlite:///residents.db"
table = "residents"
"""


class Siblings:
    """The running nodes, by name. Only `DESK` votes, so any other can stop or lag.

    Attributes:
        grant_id: The desk's grant for the residents, which has not been used yet.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.grant_id = b""
        self._running: dict[str, tuple[DepartmentContext, AsyncExitStack]] = {}

    def __getitem__(self, name: str) -> DepartmentContext:
        return self._running[name][0]

    def pair(self, provider: str) -> Pair:
        """Return the desk and one of the provider's nodes, for the helpers that take a pair."""
        return Pair(self[provider], self[DESK], self.grant_id)

    async def start(self, *names: str) -> None:
        """Start nodes, and wait until all have caught up, connected and compared their files."""
        for name in names:
            stack, config = AsyncExitStack(), load_config(self.cluster[name].folder / "node.toml")
            self._running[name] = await stack.enter_async_context(run_node(config)), stack
        node_ids = [department.node.identity.node_id for department, _ in self._running.values()]
        for department, _ in self._running.values():
            node = department.node
            assert node.network is not None
            while (
                not await node.certified_barrier(timeout_s=1)
                or node.cut_off_reason
                or not all(map(node.network.is_responsive, node_ids))
                or not all(node.peer_monitor.get_health(each).is_ready for each in node_ids)
                or _is_comparing_files(department)
            ):
                await asyncio.sleep(0.02)

    async def stop(self, name: str) -> None:
        await self._running.pop(name)[1].aclose()

    async def close(self) -> None:
        for name in reversed([*self._running]):
            await self.stop(name)

    @contextmanager
    def frozen(self, name: str) -> Iterator[None]:
        """Accept connections at a stopped node's address, and never respond."""
        with socket.create_server((self.cluster[name].host, self.cluster[name].rpc_port)):
            yield


def _is_comparing_files(department: DepartmentContext) -> bool:
    """Return True while a node that has just started leaves lookups to its sibling."""
    try:
        department.provider._check_edition("residents")
    except RpcError as error:
        return error.code == "not-ready"
    return False


def run(folder: Path, scenario: Callable[[Siblings], Awaitable[None]], *settings: Setting) -> None:
    """Run a scenario that starts with `DESK` and `FIRST` running."""
    titles = {FIRST: "Registry", SECOND: "Registry", DESK: "Desk", SECOND_DESK: "Desk"}
    cluster = Cluster(folder, titles)
    second_nodes = {SECOND: FIRST, SECOND_DESK: DESK}
    bootstrap_cluster(cluster, settings, voters=[DESK], second_nodes=second_nodes)
    for directory in (cluster[FIRST].folder, cluster[SECOND].folder):
        with closing(sqlite3.connect(directory / "residents.db")) as database, database:
            database.execute("CREATE TABLE residents (id_number, name, born, registered INTEGER)")
            database.executemany("INSERT INTO residents VALUES (?, ?, ?, ?)", _PEOPLE)
        with (directory / "node.toml").open("a", encoding="utf-8") as file:
            file.write(SOURCE)

    async def main() -> None:
        siblings = Siblings(cluster)
        try:
            async with asyncio.timeout(90):
                await siblings.start(DESK, FIRST)
                grant_id = await _set_up_sample_grant([siblings[FIRST], siblings[DESK]])
                siblings.grant_id = bytes.fromhex(grant_id)
                await scenario(siblings)
        finally:
            await siblings.close()

    event_loop.run(main())
