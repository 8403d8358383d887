"""Chooses among a provider's nodes: load balancing, outlier ejection and failover.

Nodes are ranked by health, and then by rendezvous hash (Thaler and Ravishankar, 1998), so that a
node's absence moves only its own share of the requests. What follows an error depends on its code:

| error                            | the next node gets    | the failed node is ejected |
|----------------------------------|-----------------------|----------------------------|
| not reached, or not ready        | any request           | for all datasets           |
| cannot use the dataset's source  | any request           | for that dataset           |
| the source is overloaded         | any request           | no                         |
| the node failed meanwhile        | a read, and only once | for all datasets           |
| the source failed meanwhile      | a read, and only once | for that dataset           |
| any other, such as a denial      | nothing               | no                         |

The first three guarantee that no service executed the request. An ejected node is only ranked
lower, so it still serves when the others fail.
"""

import asyncio
import random
from collections.abc import Sequence
from hashlib import sha256
from typing import NamedTuple

from cachetools import LRUCache

from contracts.consortium import list_serving_nodes
from contracts.grants import Grant
from ledger.types import NodeId
from node.exchange.errors import ExchangeRefused
from node.runtime.node import Node

EJECTION_S = 10.0
"""How long a failed node is avoided. Then one request tests whether it has recovered."""

EJECTIONS_MAX = 4_096

READY_POLL_S = 0.3
"""Mean delay before nodes that were not ready are asked again."""

NOT_EXECUTED = (
    "no-source",
    "not-ready",
    "source-overloaded",
    "source-unavailable",
    "tag-key-unavailable",
    "unknown-method",
)
"""Codes with which a provider's node guarantees that its service did not get the request."""

NODE_FAILURES = (
    "clock-unconfirmed",
    "disk-unavailable",
    "epoch-mismatch",  # a sibling has replaced the tag key meanwhile
    "key-disabled",
    "not-certified",
    "not-ready",
    "out-of-service",
    "provider-unavailable",
    "release-interrupted",
    "release-window-expired",
    "signing-unavailable",
    "unknown-exchange",
    "unknown-method",
)

SOURCE_FAILURES = ("no-source", "source-interrupted", "source-timeout", "source-unavailable")

_ERROR_PRECEDENCE = ("not-ready", "provider-unavailable", "no-source", "unknown-method")
"""If nodes fail differently, any other error is reported before these, and these in this order."""


class Ejection(NamedTuple):
    """A provider's node that is being avoided.

    Attributes:
        dataset: The dataset whose source failed, or None if the node itself failed.
        code: The error that caused the ejection.
    """

    node_id: NodeId
    provider: str
    dataset: str | None
    code: str


class LoadBalancer:
    """Tracks the health of other departments' nodes, as one consumer experiences it."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._ejected: LRUCache[tuple[NodeId, str, str | None], tuple[str, float]]
        self._ejected = LRUCache(EJECTIONS_MAX)  # the error code, and when the ejection ends

    def list_ejections(self) -> list[Ejection]:
        """Return the current ejections."""
        now_s = self._now_s()
        return [
            Ejection(*key, code) for key, (code, end_s) in self._ejected.items() if end_s > now_s
        ]

    def rank(self, grant: Grant, key: bytes | None) -> list[NodeId]:
        """Return the nodes of a grant's provider, the best first.

        Args:
            key: The rendezvous key, or None to prefer the order in which the nodes were admitted.
        """

        def score(node_id: NodeId) -> tuple[bool, bool, bytes]:
            weight = b"" if key is None else sha256(key + node_id).digest()
            return not self.is_responsive(node_id), self._is_ejected(node_id, grant), weight

        return sorted(self._list_nodes(grant), key=score)

    def is_responsive(self, node_id: NodeId) -> bool:
        """Return True if a node answers pings and is not on hold."""
        network = self._node.network
        assert network is not None
        return network.is_responsive(node_id) and not self._node.peer_monitor.is_on_hold(node_id)

    def record_attempt(self, node_id: NodeId, grant: Grant) -> None:
        """Extend a node's ejection, so that only one request at a time tests it."""
        for key in _list_keys(node_id, grant):
            if (ejection := self._ejected.get(key)) is not None:
                self.eject(node_id, grant, code=ejection[0])

    def record_refusal(self, node_id: NodeId, grant: Grant) -> None:
        """Let the next request test a node, because a denial or a shed request proves nothing."""
        for key in _list_keys(node_id, grant):
            if (ejection := self._ejected.get(key)) is not None:
                self._ejected[key] = ejection[0], self._now_s()

    def record_success(self, node_id: NodeId, grant: Grant) -> None:
        """End a node's ejection."""
        for key in _list_keys(node_id, grant):
            self._ejected.pop(key, None)

    def eject(self, node_id: NodeId, grant: Grant, code: str) -> None:
        """Avoid a node, or only its source of the grant's dataset, unless it is the last one."""
        others = [other for other in self._list_nodes(grant) if other != node_id]
        if not all(self._is_ejected(other, grant) for other in others):
            node_key, dataset_key = _list_keys(node_id, grant)
            key = node_key if code in NODE_FAILURES else dataset_key
            self._ejected[key] = code, self._now_s() + EJECTION_S

    def _list_nodes(self, grant: Grant) -> Sequence[NodeId]:
        return list_serving_nodes(self._node.executed_view(), grant.request.provider)

    def _is_ejected(self, node_id: NodeId, grant: Grant) -> bool:
        ejections = (self._ejected.get(key) for key in _list_keys(node_id, grant))
        return any(each is not None and each[1] > self._now_s() for each in ejections)

    def _now_s(self) -> float:
        return asyncio.get_running_loop().time()


def _list_keys(node_id: NodeId, grant: Grant) -> list[tuple[NodeId, str, str | None]]:
    return [(node_id, grant.request.provider, name) for name in (None, grant.request.dataset)]


class Failover:
    """The retry policy of one request. It follows the table in this module's docstring.

    Args:
        key: The rendezvous key (`LoadBalancer.rank`).
        is_repeatable: Whether the request may be repeated although it may have been executed.
        has_short_deadline: Whether missing the caller's deadline is no sign of a node's failure.
        deadline_s: The caller's deadline, on the event loop's clock.
    """

    def __init__(
        self,
        balancer: LoadBalancer,
        grant: Grant,
        *,
        key: bytes | None,
        is_repeatable: bool,
        has_short_deadline: bool,
        deadline_s: float,
    ) -> None:
        self._balancer = balancer
        self._grant = grant
        self._key = key
        self._is_repeatable = is_repeatable
        self._repeated_after: str | None = None  # the error of an attempt that may have run
        self._has_short_deadline = has_short_deadline
        self._deadline_s = deadline_s
        self._untried: list[NodeId] = []
        self._refusals: list[ExchangeRefused] = []

    @property
    def has_other_node(self) -> bool:
        """True if another node could take the request, as long as it has not been executed."""
        return any(map(self._balancer.is_responsive, self._untried))

    @property
    def can_repeat(self) -> bool:
        """True if another node could take the request in any case."""
        return self._is_repeatable and self._repeated_after is None and self.has_other_node

    async def choose_node(self) -> NodeId:
        """Return the node for the next attempt.

        Raises:
            ExchangeRefused: No node is left. This is the most specific of their errors.
        """
        self._untried = list(filter(self._balancer.is_responsive, self._untried))
        if not self._untried:
            if self._refusals:
                await self._wait_for_next_round()
            self._untried = self._balancer.rank(self._grant, self._key)
        if not self._untried:
            detail = f"{self._grant.request.provider} has no node"
            raise ExchangeRefused("provider-unavailable", detail)
        node_id = self._untried.pop(0)
        self._balancer.record_attempt(node_id, self._grant)
        return node_id

    def handle_failure(self, node_id: NodeId, refusal: ExchangeRefused, *, is_sent: bool) -> None:
        """Eject the node if it is at fault. Raise `refusal` unless the request may move on.

        Args:
            is_sent: False if the node was not reached.
        """
        has_failed = refusal.code in NODE_FAILURES or refusal.code in SOURCE_FAILURES
        if has_failed or (refusal.code == "deadline-exceeded" and not self._has_short_deadline):
            self._balancer.eject(node_id, self._grant, refusal.code)
        if refusal.code == "deadline-exceeded":
            # If a source used up the time at another node, that is the cause.
            raise next((each for each in self._refusals if each.code == "source-timeout"), refusal)
        if not has_failed:
            self._balancer.record_refusal(node_id, self._grant)
        if is_sent and refusal.code not in NOT_EXECUTED:
            if not has_failed or not self.can_repeat:
                raise refusal
            self._repeated_after = refusal.code
        self._refusals.append(refusal)

    async def _wait_for_next_round(self) -> None:
        """Wait for a node that is not ready, since elections and restarts take only seconds."""
        refusal = min(self._refusals, key=_get_precedence)
        delay_s = READY_POLL_S * random.uniform(0.5, 1.5)  # noqa: S311 - no secret
        has_time = asyncio.get_running_loop().time() + 2 * delay_s < self._deadline_s
        if refusal.code != "not-ready" or not has_time:
            if self._repeated_after is None or refusal.code not in NOT_EXECUTED:
                raise refusal
            earlier = f"an earlier attempt may have read the data ({self._repeated_after})"
            raise ExchangeRefused(refusal.code, f"{refusal.detail}; {earlier}")
        self._refusals.clear()
        await asyncio.sleep(delay_s)


def _get_precedence(refusal: ExchangeRefused) -> int:
    return _ERROR_PRECEDENCE.index(refusal.code) if refusal.code in _ERROR_PRECEDENCE else -1
