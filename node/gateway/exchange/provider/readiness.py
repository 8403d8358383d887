"""Decides when a provider's node leaves requests to the other nodes of its department."""

import asyncio
from typing import Any

from ledger.types import NodeId
from node.errors import LocalizedText
from node.gateway.exchange.batcher import TIMEOUT_S
from node.replication.runtime.department_rpc import list_siblings
from node.replication.runtime.node import Node
from node.replication.runtime.peer_monitor import format_skew

POLL_S = 0.1
"""Interval at which a waiting exchange checks whether it should give up."""


def find_clock_skew_reason(node: Node, department: str) -> str | None:
    """Say that this node's clock is wrong, if a sibling with a better one can take its requests.

    With a wrong clock, a node misjudges a grant's hours, and the ledger may refuse its receipts.
    """
    monitor, network = node.peer_monitor, node.network
    if network is None or not monitor.skew_ms or not (own_skew_ms := monitor.own_skew_ms):
        return None
    for sibling in list_siblings(node, department):
        sibling_skew_ms = own_skew_ms + monitor.skew_ms.get(NodeId(sibling), 0)
        # With this margin, two siblings never defer to each other.
        if 2 * abs(sibling_skew_ms) < abs(own_skew_ms) and network.is_responsive(sibling):
            return LocalizedText(
                "this machine's clock is %(apart)s those of most other nodes",
                apart=format_skew(own_skew_ms),
            )
    return None


class Readiness:
    """Whether one node can serve a department's data now."""

    def __init__(self, node: Node, department: str) -> None:
        self._node = node
        self._department = department

    def find_not_ready_reason(self) -> str | None:
        """Return why this node must not start an exchange, or None if it may.

        A node in maintenance keeps serving unless another responds: refusing would be an outage.
        """
        node = self._node
        if node.in_maintenance and self._has_healthy_sibling():
            return "the provider's node is in maintenance"
        return (
            node.out_of_service
            or self._find_cut_off_reason()
            or find_clock_skew_reason(node, self._department)
        )

    def _find_cut_off_reason(self) -> str | None:
        """Serve through a relay only as a last resort: it is slower, and long exports fail."""
        node = self._node
        if node.relays and node.follows_ledger and not self._has_healthy_sibling():
            return None
        return node.cut_off_reason

    def _has_healthy_sibling(self) -> bool:
        network, monitor = self._node.network, self._node.peer_monitor
        return network is not None and any(
            network.is_responsive(sibling)
            and monitor.get_health(sibling).is_ready
            and not monitor.is_on_hold(sibling)
            and sibling not in monitor.skew_ms  # it may defer to this node
            for sibling in map(NodeId, list_siblings(self._node, self._department))
        )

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
            if self._node.cut_off_reason is not None and self._has_healthy_sibling():
                break
        return False
