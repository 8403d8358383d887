"""Which of a provider's two nodes serve a grant's lookups."""

from pathlib import Path

import pytest
from support.node_pair import create_grant, exchange_for_case
from support.residents import ADA
from support.sibling_cluster import DESK, FIRST, SECOND, Siblings, run

from contracts.limits import Limits
from node.exchange.consumer.balancer import LoadBalancer

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("limits", "serving_nodes"), [(Limits(), 2), (Limits(rows_max=1_000), 1)])
def test_lookups_are_spread_unless_nodes_count_a_limit_separately(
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
