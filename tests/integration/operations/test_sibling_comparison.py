"""The nodes of one department notice when their tokens or file sources differ."""

import asyncio
import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.sibling_cluster import DESK, FIRST, SECOND, Siblings, run

from node.admin.commands import main
from node.admin.doctor.running_node import check_running_node
from node.gateway.sources.config import load_sources
from node.replication.peers import RpcError
from node.replication.runtime.department_rpc import call_node
from node.web.health import runtime_checks
from node.web.health import siblings as comparison
from node.web.health.checks import HealthCheck
from node.web.http.metrics import render_metrics

pytestmark = pytest.mark.slow


def list_checks(nodes: Siblings, name: str) -> list[HealthCheck]:
    return [check for check in nodes[name].health.checks if check.name == "siblings"]


async def wait_for_both(nodes: Siblings, state: str, text: str = "") -> None:
    for name in (FIRST, SECOND):
        while [(c.state, text in c.text) for c in list_checks(nodes, name)] != [(state, True)]:
            await asyncio.sleep(0.02)


def copy_tokens_in_another_format(nodes: Siblings) -> None:
    entries = json.loads(nodes[FIRST].tokens.path.read_text())["tokens"]
    for entry in entries:
        entry["datasets"].reverse()
    nodes[SECOND].tokens.path.touch(0o600)
    nodes[SECOND].tokens.path.write_text(
        json.dumps({"version": 1, "tokens": entries[::-1]}, sort_keys=True)
    )


def add_csv(nodes: Siblings, name: str) -> Path:
    config = nodes[name].config
    path = config.base / "people.csv"
    path.write_text("id,name\nP1,Old\n")
    table = {"kind": "csv", "dataset": "people", "path": path.name}
    sources = load_sources({**config.sources, "people": table}, config.base)
    nodes[name].sources.replace_all(sources).close()
    return path


async def token_is_added_at_one_node(nodes: Siblings) -> None:
    options = ["--config", str(nodes[FIRST].config.file)]
    scope = ["--role", "auditor", "--dataset", "a/b", "--dataset", "a/c"]
    added = CliRunner().invoke(main, ["token", "add", "guest", *scope, *options])
    assert "other nodes" in added.stderr and len(added.stdout.split()) == 1
    await wait_for_both(nodes, "failed", "tokens.json")
    copy_tokens_in_another_format(nodes)
    await wait_for_both(nodes, "ok")


async def file_is_configured_and_then_replaced_at_one_node(nodes: Siblings) -> None:
    path = add_csv(nodes, FIRST)
    await wait_for_both(nodes, "failed", "people.csv")
    add_csv(nodes, SECOND)
    await wait_for_both(nodes, "ok")
    path.write_text("id,name\nP1,New\n")
    await wait_for_both(nodes, "failed", "people.csv")
    while "does not serve registry/people" not in list_checks(nodes, SECOND)[0].text:
        await asyncio.sleep(0.02)


async def failure_is_reported_while_the_node_serves(nodes: Siblings) -> None:
    assert list_checks(nodes, SECOND)[0] in await check_running_node(nodes[SECOND].config)
    assert b'concordat_check_state{check="siblings"} 2' in render_metrics(nodes[SECOND])
    assert nodes[SECOND].health.not_ready_reason() is None
    (await nodes.pair(FIRST).exchange({"id_number": "SYN-0001"})).close()


async def other_department_gets_no_digests(nodes: Siblings) -> None:
    node_id = nodes[FIRST].node.identity.node_id
    response = await call_node(nodes[DESK].node, node_id, FIRST, comparison.DIGESTS_METHOD, b"")
    assert isinstance(response, RpcError) and response.code == "not-the-provider"


async def nothing_is_said_about_a_stopped_node(nodes: Siblings) -> None:
    await nodes.stop(SECOND)
    while list_checks(nodes, FIRST):
        await asyncio.sleep(0.02)


def test_differences_fail_a_check_until_they_are_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert comparison.GRACE_S + 6 * runtime_checks.PEER_POLL_INTERVAL_S < 120
    monkeypatch.setattr(comparison, "GRACE_S", 0.1)
    monkeypatch.setattr(runtime_checks, "PEER_POLL_INTERVAL_S", 0.05)

    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        await token_is_added_at_one_node(nodes)
        await file_is_configured_and_then_replaced_at_one_node(nodes)
        await failure_is_reported_while_the_node_serves(nodes)
        await other_department_gets_no_digests(nodes)
        await nothing_is_said_about_a_stopped_node(nodes)

    run(tmp_path, scenario)
