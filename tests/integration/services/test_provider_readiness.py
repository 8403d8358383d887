"""When a provider's node leaves a request to its sibling."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from support.write_cluster import PROVIDERS

from integration.services.test_writes import CrashableCluster, run_scenarios
from node.runtime.node import Node

pytestmark = pytest.mark.slow


async def _draining_node_serves_only_if_alone(harness: CrashableCluster) -> None:
    draining, sibling = (harness.nodes[name] for name in PROVIDERS)
    draining.node.in_maintenance = True
    served = draining.provider.served
    assert [await harness.send(f"drained {number}") for number in range(4)] == [201] * 4
    assert (draining.provider.served, draining.provider.denied) == (served, 0)
    assert not draining.provider._denials._pending
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sibling.provider._readiness, "find_obstacle", lambda: "it is down")
        patch.setattr(draining.node.network, "is_responsive", lambda _: False)
        assert await harness.send("alone") == 201
    draining.node.in_maintenance = False


async def _write_moves_if_its_node_is_cut_off_before_the_receipt(harness: CrashableCluster) -> None:
    assert await harness.send("creates the tag key") == 201
    providers = [harness.nodes[name].node for name in PROVIDERS]
    submit, cut_off, is_repaired = Node.submit, [], asyncio.Event()

    async def cut_off_first_submitter(node: Node, *record: Any, **how: Any) -> Any:
        if node in providers and cut_off in ([], [node]):
            cut_off[:] = [node]
            await is_repaired.wait()
        return await submit(node, *record, **how)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Node, "submit", cut_off_first_submitter)
        reason = property(lambda node: "no quorum" if node in cut_off else None)
        patch.setattr(Node, "cut_off_reason", reason)
        assert await harness.send("moved") == 201
    is_repaired.set()
    await harness.wait_until(lambda: harness.get_grant().voided == 1)
    assert harness.count_calls("moved") == 1


def test_node_that_is_not_ready_leaves_writes_to_its_sibling(tmp_path: Path) -> None:
    run_scenarios(
        tmp_path,
        _write_moves_if_its_node_is_cut_off_before_the_receipt,
        _draining_node_serves_only_if_alone,
    )
