"""A load balancer without a node, and requests that fail as a test tells them to."""

import asyncio
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

from ledger.types import NodeId
from node.gateway.exchange.consumer.balancer import Failover, LoadBalancer
from node.gateway.exchange.errors import ExchangeRefused

A, B, C = (NodeId(bytes([number]) * 32) for number in range(3))


def grant_on(dataset: str) -> Any:
    return SimpleNamespace(request=SimpleNamespace(provider="registry", dataset=dataset))


PEOPLE, CARS = grant_on("people"), grant_on("cars")


class FakeBalancer(LoadBalancer):
    """Has a fixed list of nodes, and a clock that the test advances."""

    def __init__(self, *nodes: NodeId) -> None:
        super().__init__(None)  # type: ignore[arg-type]
        self.nodes = nodes
        self.silent: set[NodeId] = set()
        self.slow: set[NodeId] = set()
        self.time_s = 0.0

    def is_responsive(self, node_id: NodeId) -> bool:
        return node_id not in self.silent

    def _is_slow(self, node_id: NodeId) -> bool:
        return node_id in self.slow

    def _list_nodes(self, _grant: Any) -> tuple[NodeId, ...]:  # type: ignore[override]
        return self.nodes

    def _now_s(self) -> float:
        return self.time_s


def send(
    nodes: FakeBalancer,
    errors: Mapping[NodeId, list[str]],
    *,
    is_repeatable: bool = True,
    has_short_deadline: bool = False,
    timeout_s: float = 0.0,
) -> tuple[list[NodeId], str]:
    """Return the nodes that got a request, and its outcome. Each fails with its next error."""

    async def run() -> tuple[list[NodeId], str]:
        deadline_s = asyncio.get_running_loop().time() + timeout_s
        failover = Failover(
            nodes,
            PEOPLE,
            key=None,
            is_repeatable=is_repeatable,
            has_short_deadline=has_short_deadline,
            deadline_s=deadline_s,
        )
        tried = []
        try:
            while True:
                tried.append(node_id := await failover.choose_node())
                if not errors.get(node_id):
                    nodes.record_response(node_id, PEOPLE)
                    return tried, "served"
                refusal = ExchangeRefused(errors[node_id].pop(0), "")
                failover.handle_failure(node_id, refusal, is_sent=True)
        except ExchangeRefused as error:
            return tried, error.code

    return asyncio.run(run())
