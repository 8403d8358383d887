"""Which of a provider's two nodes serve a grant's lookups, and how a lost one is reported."""

import asyncio
from pathlib import Path

import pytest
from support.node_pair import create_grant, exchange_for_case
from support.residents import ADA
from support.sibling_cluster import DESK, FIRST, SECOND, SECOND_DESK, Siblings, run

from contracts.limits import Limits
from node.gateway.exchange.consumer.balancer import LoadBalancer
from node.replication.runtime.peer_monitor import PeerClocks

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("limits", "serving_nodes"), [(Limits(), 2), (Limits(rows_max=1_000), 1)])
def test_lookups_are_spread_unless_two_nodes_could_race_for_a_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits: Limits, serving_nodes: int
) -> None:
    monkeypatch.setattr(LoadBalancer, "is_responsive", lambda *_: True)  # however slow the test is

    async def scenario(nodes: Siblings) -> None:
        nodes.grant_id = await create_grant(nodes.pair(FIRST), limits=limits)
        await nodes.start(SECOND)
        for _ in range(30):
            await exchange_for_case(nodes.pair(DESK), ADA, case="case")
        assert sum(nodes[name].provider.served > 0 for name in (FIRST, SECOND)) == serving_nodes

    run(tmp_path, scenario)


def test_lost_node_is_not_reported_as_still_connecting(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        desk, lost = nodes[DESK], nodes[FIRST].node.identity.node_id
        await nodes.stop(FIRST)
        while desk.consumer.balancer.is_responsive(lost):
            await asyncio.sleep(0.02)
        [check] = (each for each in desk.health.live_checks() if each.name == "peers")
        assert "it has stopped responding" in str(check)

    run(tmp_path, scenario)


def test_node_with_a_wrong_clock_leaves_requests_to_its_sibling(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND, SECOND_DESK)
        sick = nodes[SECOND]
        monitor = sick.node.peer_monitor
        monkeypatch.setattr(PeerClocks, "record", lambda *_, **__: None)
        others = (nodes[name].node.identity.node_id for name in (FIRST, DESK, SECOND_DESK))
        monitor._clocks.skew_ms = dict.fromkeys(others, -10_000)
        for _ in range(12):
            await exchange_for_case(nodes.pair(DESK), ADA, case="case")
        assert sick.provider.served == 0
        assert "clock is 10.0 s ahead" in str(sick.health.not_ready_reason())

        await nodes.stop(FIRST)  # refusing would now be an outage
        await exchange_for_case(nodes.pair(DESK), ADA, case="case")
        assert sick.health.not_ready_reason() is None

    run(tmp_path, scenario)


@pytest.mark.parametrize("state", ["catching up", "in maintenance"])
def test_node_in_maintenance_keeps_serving_while_its_sibling_cannot(
    tmp_path: Path, state: str
) -> None:
    async def scenario(nodes: Siblings) -> None:
        await nodes.start(SECOND)
        first, second = nodes[FIRST].node, nodes[SECOND].node
        if state == "catching up":
            second.catch_up.completed.clear()
        else:
            second.in_maintenance = True
        first.in_maintenance = True
        for _ in range(4):
            await exchange_for_case(nodes.pair(DESK), ADA, case="case")

    run(tmp_path, scenario)
