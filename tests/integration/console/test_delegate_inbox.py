"""The Inbox tells delegates of proposals, and of rules that every node supports."""

import asyncio
import html
import re
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path

from support import event_loop
from support.cluster import Cluster
from support.console_client import console_session
from support.in_process_cluster import bootstrap_cluster

from common.i18n import Language
from common.terms.rules_versions import BENEFITS, list_benefits
from contracts.consortium import RULES_SUPPORTED, NodeSupports, find_available_rules
from contracts.governance import Ballot, Propose
from contracts.membership import UpgradeRules
from ledger.codec import Format
from ledger.genesis import Setting
from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.replica.ports import Accepted
from node.web.handlers.context import DepartmentContext

COMMAND = "concordat consortium propose upgrade-rules 2"


def run(folder: Path, rules: int, scenario: Callable[..., Awaitable[None]]) -> None:
    """Call `scenario` with two departments whose nodes have announced what they support."""

    async def play() -> None:
        cluster = Cluster(folder, {"health": "Health Commission", "housing": "Housing Bureau"})
        bootstrap_cluster(cluster, [Setting("rules", rules)])
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            departments = [
                await stack.enter_async_context(run_node(load_config(each.folder / "node.toml")))
                for each in cluster.departments.values()
            ]
            for node in (each.node for each in departments):
                await node.wait_until_caught_up()
                async for _ in node.events.heights(0, certified=False):
                    if rules == RULES_SUPPORTED or find_available_rules(node.view()):
                        break
            await scenario(*departments)

    event_loop.run(play())


async def submit(department: DepartmentContext, kind: str, body: Format) -> bytes:
    """Write a record. With two voters, both nodes have executed it once it is certified."""
    record = department.signer.build(UnsignedRecord(kind, body, "test"))
    outcome = await department.node.submit(record.to_bytes(), wait="certified", timeout_s=60)
    assert isinstance(outcome, Accepted), outcome
    return record.record_id


async def read_inbox(department: DepartmentContext) -> str:
    department.tokens.revoke("reader")
    async with console_session(department, "delegate", "reader") as visit:
        page = (await visit("/console/inbox")).raise_for_status().text
    return " ".join(html.unescape(re.sub("<[^>]+>", "", page)).split())


def test_every_rules_version_is_described() -> None:
    assert list(BENEFITS) == list(range(2, RULES_SUPPORTED + 1))
    [row] = list_benefits(Language("en"), RULES_SUPPORTED + 1)
    assert "does not know" in row.text


def test_upgrade_is_suggested_only_while_all_nodes_support_it_and_nobody_has_proposed_it(
    tmp_path: Path,
) -> None:
    async def scenario(health: DepartmentContext, housing: DepartmentContext) -> None:
        page = await read_inbox(health)
        assert COMMAND in page
        assert all(text in page for _, text in BENEFITS[2])

        node_id = housing.node.identity.node_id
        await submit(housing, "node.supports", NodeSupports(node_id, 1))  # as after a rollback
        assert COMMAND not in await read_inbox(housing)

        proposal = await submit(health, "consortium.propose", Propose(UpgradeRules(2), "agreed"))
        await submit(housing, "node.supports", NodeSupports(node_id, RULES_SUPPORTED))
        page = await read_inbox(housing)
        assert "1 proposal awaits your vote" in page and COMMAND not in page
        assert "No pending items" in await read_inbox(health)

        await submit(housing, "consortium.ballot", Ballot(proposal, True))
        assert "No pending items" in await read_inbox(housing)

        cancel = Propose(UpgradeRules(2, cancel=True), "too early")
        proposal = await submit(health, "consortium.propose", cancel)
        await submit(housing, "consortium.ballot", Ballot(proposal, True))
        assert COMMAND in await read_inbox(housing)

    run(tmp_path, 1, scenario)


def test_new_ledger_lacks_nothing(tmp_path: Path) -> None:
    async def scenario(health: DepartmentContext, _: DepartmentContext) -> None:
        assert "No pending items" in await read_inbox(health)

    run(tmp_path, RULES_SUPPORTED, scenario)
