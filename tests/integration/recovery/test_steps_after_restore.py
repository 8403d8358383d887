"""`doctor` lists the differences between the ledger and a node, until they are resolved."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from support import event_loop, sibling_cluster
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster, get_recovery_key
from support.node_pair import Pair, pass_proposal
from support.service_pair import run_with_service
from support.sibling_cluster import FIRST, SECOND, Siblings

from contracts.keys import KeyRevoke
from contracts.membership import ChangeVoters, ReplaceNode, RetireNode
from integration.recovery.hosting import host_transport
from ledger.genesis import Setting
from node.admin.backup import create_backup, restore
from node.admin.dev import _set_up_sample_grant, _submit
from node.admin.doctor.running_node import check_running_node
from node.admin.server.audit_log import AuditLog
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.sources.service import ServiceSource
from node.web.handlers.context import DepartmentContext

pytestmark = pytest.mark.slow

LOST_TOKEN = "changed token demo-operator"


def replace_token(department: DepartmentContext, name: str) -> None:
    assert department.tokens.revoke(name)
    department.tokens.add(name=name, role="operator", expires_at_ms=2**41)


async def list_steps(department: DepartmentContext) -> str:
    """Return the warnings of the checks `department` and `backup`, with their remedies."""
    node = department.node
    while not (await node.certified_barrier(timeout_s=1) and node.follows_ledger):
        await asyncio.sleep(0.02)
    checks = await check_running_node(department.config, probe_all=False)
    states = {check.state for check in checks if check.name == "department"}
    assert states in ({"ok"}, {"warning"}), checks
    return "\n".join(
        f"{check.name}: {check.text}. {check.remedy}"
        for check in checks
        if check.name in ("department", "backup") and check.state != "ok"
    )


async def lose_node_after_changes(pair: Pair, folder: Path) -> Path:
    """Back up the provider, change it, and admit its restored node without a vote."""
    old, backup = pair.provider, folder / "backup"
    assert "department:" not in await list_steps(old)  # which waits until it can log changes
    log = AuditLog(old)
    for _ in range(2):  # one record does not hold all of the initial tokens and settings
        await log.flush()
    await asyncio.to_thread(create_backup, old.config.file, backup)
    assert await list_steps(old) == ""
    old.tokens.revoke("demo-auditor")
    replace_token(old, "demo-operator")
    while not old.tokens.list_endings() <= old.tokens.endings.stored.progress.recorded:
        await asyncio.sleep(0.02)  # as `token revoke` does
    await log.flush()
    await _set_up_sample_grant([old, pair.consumer])
    await host_transport(pair, folder)
    with backup.open("rb") as file:
        key = get_recovery_key(old.name)
        result = await asyncio.to_thread(
            restore, file, key, folder / "restored", rpc_address=None, outside=False
        )
    assert result.enrolment is not None
    action = ReplaceNode(old.node.identity.node_id, result.enrolment.signed(), votes=False)
    await pass_proposal(pair, action)
    return result.config.file


async def resolve_steps(pair: Pair, lost_key: bytes, backup: Path) -> None:
    new = pair.provider
    node_id = new.node.identity.node_id
    resolved = (
        f"revoke-key {lost_key.hex()[:16]}",
        f"change-voters --join {node_id.hex()[:16]}",
        LOST_TOKEN,
        "none has been made yet",
    )
    steps = await list_steps(new)
    for text in (*resolved, "on this node: registry/residents.", "should host transport"):
        assert text in steps
    assert new.node.identity.record_key.hex()[:16] not in steps
    assert "demo-auditor" not in steps
    new.tokens.add(name="demo-operator", role="operator", expires_at_ms=2**41)
    await asyncio.to_thread(create_backup, new.config.file, backup)
    await _submit(new, "key.revoke", KeyRevoke(lost_key, "lost"), None)
    await pass_proposal(pair, ChangeVoters((node_id,), ()))
    steps = await list_steps(new)
    assert [text for text in resolved if text in steps] == []


def test_restored_node_lists_what_is_left(tmp_path: Path) -> None:
    names = ("registry", "service-desk", "tax")
    cluster = Cluster(tmp_path, {name: name.title() for name in names})
    bootstrap_cluster(cluster, [Setting("voters-min", 2)], token_days=90)
    lost, *configs = (load_config(cluster[name].folder / "node.toml") for name in names)

    async def scenario() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            desk, tax = [await stack.enter_async_context(run_node(each)) for each in configs]
            async with run_node(lost) as old:
                path = await lose_node_after_changes(Pair(old, desk, b"", tax), tmp_path)
            async with run_node(load_config(path)) as new:
                pair = Pair(new, desk, b"", tax)
                await resolve_steps(pair, old.node.identity.record_key, tmp_path / "backup")
            with path.open("a") as file:
                file.write('\n[hosted_departments]\ntransport = "../transport"\n')
            async with run_node(load_config(path)) as new:
                steps = await list_steps(new)
            assert "should host" not in steps
            assert "transport has not authorized" in steps
            assert "transport: none has been made yet" in steps

    event_loop.run(scenario())


def test_key_of_second_node_is_reported_only_once_that_is_retired(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        for name in (FIRST, SECOND):
            assert "department:" not in await list_steps(nodes[name])
        lost = nodes[SECOND].node.identity
        await nodes.stop(SECOND)
        steps = await list_steps(nodes[FIRST])
        assert f"retire-node {lost.node_id.hex()[:16]}" in steps and "revoke-key" not in steps
        await pass_proposal(nodes.pair(FIRST), RetireNode(lost.node_id))
        steps = await list_steps(nodes[FIRST])
        assert f"revoke-key {lost.record_key.hex()[:16]}" in steps and "retire-node" not in steps

    sibling_cluster.run(tmp_path, scenario)


def test_changed_description_and_application_without_token(tmp_path: Path) -> None:
    async def scenario(pair: Pair, _: object) -> None:
        assert "token add developer-app --role app" in await list_steps(pair.consumer)
        pair.consumer.tokens.add(name="developer-app", role="app", expires_at_ms=2**41)
        for each in (pair.provider, pair.consumer):
            assert "department:" not in await list_steps(each)
        [source] = (x for _, x in pair.provider.sources if isinstance(x, ServiceSource))
        source.description_path.write_text("an earlier version")
        assert "is not the published description" in await list_steps(pair.provider)

    run_with_service(tmp_path, scenario)
