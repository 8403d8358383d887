"""Decides when a provider's node leaves requests to the other nodes of its department."""

import asyncio
from typing import Any

from contracts.consortium import get_member, get_serving_department
from ledger.types import NodeId
from node.exchange.batcher import TIMEOUT_S
from node.runtime.node import Node

POLL_S = 0.1
"""Interval at which a waiting exchange checks whether it should give up."""


class Readiness:
    """Whether one node can serve a department's data now."""

    def __init__(self, node: Node, department: str) -> None:
        self._node = node
        self._department = department

    def find_obstacle(self) -> str | None:
        """Return why this node must not start an exchange, or None if it may.

        A node in maintenance keeps serving while no other can, because refusing would be an outage.
        """
        node, network = self._node, self._node.network
        if node.in_maintenance and network is not None:
            for sibling in self._list_siblings():
                if network.is_responsive(sibling) and not node.peer_monitor.is_on_hold(sibling):
                    return "the provider's node is in maintenance"
        return node.out_of_service or node.cut_off_reason

    async def wait_for_ledger(self, outcome: asyncio.Future[Any]) -> bool:
        """Wait for the outcome of a record, without ever cancelling it.

        Returns:
            False after `TIMEOUT_S`, or as soon as this node is cut off and the consumer could try
            another. An ordinary election does not cut a node off.
        """
        loop = asyncio.get_running_loop()
        expiry_s = loop.time() + TIMEOUT_S
        while loop.time() < expiry_s:
            await asyncio.wait([outcome], timeout=POLL_S)
            if outcome.done():
                return True
            if self._node.cut_off_reason is not None and self._list_siblings():
                break
        return False

    def _list_siblings(self) -> list[NodeId]:
        view = self._node.executed_view()
        member = get_member(view, get_serving_department(view, self._department))
        assert member is not None, "a provider is a member"
        return [NodeId(each) for each in member.nodes if each != self._node.identity.node_id]
