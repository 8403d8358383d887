"""Chooses among a provider's nodes: load balancing, outlier ejection and failover.

Nodes are ranked by health, and then by rendezvous hash (Thaler and Ravishankar, 1998), so that a
node's absence moves only its own share of the requests. The class of an error decides what follows
(`contracts.error_classes`):

1. A denial or an invalid request is final.
2. After a failure that guarantees that nothing was executed, any request moves to the next node.
   After any other failure, only a read does, and only once.
3. A failure ejects the node as its code says. A caller's short deadline ejects nobody.
4. A service's response is final. `SERVICE_ERRORS_MAX` errors in a row eject the node for that
   dataset, because its own credentials or route may be broken.
5. An ejected node is only ranked lower, and the last node is never ejected.
6. A node that reports a slow disk ranks below the healthy nodes, but above the ejected ones.
"""

import asyncio
import random
from collections.abc import Sequence
from hashlib import sha256
from typing import NamedTuple

from cachetools import LRUCache

from common.error_codes import ERROR_CODES, get_error_code
from contracts.consortium import list_serving_nodes
from contracts.error_classes import Failure
from contracts.grants import Grant
from ledger.types import NodeId
from node.gateway.exchange.errors import ExchangeRefused
from node.replication.runtime.node import Node

EJECTION_S = 10.0
"""How long a failed node is avoided. Then one request tests whether it has recovered."""

EJECTIONS_MAX = 4_096

READY_POLL_S = 0.3
"""Mean delay before nodes that were not ready are asked again."""

SERVICE_ERRORS_MAX = 3
"""Consecutive responses with status 5xx, 401 or 403 that eject a node."""

_Key = tuple[NodeId, str, str | None]
"""A node, its provider, and a dataset or None for all of them."""


class Ejection(NamedTuple):
    """A provider's node that is being avoided.

    Attributes:
        dataset: The dataset whose source failed, or None if the node itself failed.
        code: The error code that caused the ejection, or a service's status, like "HTTP 500".
    """

    node_id: NodeId
    provider: str
    dataset: str | None
    code: str


class LoadBalancer:
    """Tracks the health of other departments' nodes, as one consumer experiences it."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._ejected: LRUCache[_Key, tuple[str, float]]
        self._ejected = LRUCache(EJECTIONS_MAX)  # the error code, and when the ejection ends
        self._service_errors: LRUCache[_Key, int] = LRUCache(EJECTIONS_MAX)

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

        def score(node_id: NodeId) -> tuple[bool, bool, bool, bytes]:
            weight = b"" if key is None else sha256(key + node_id).digest()
            is_silent = not self.is_responsive(node_id)
            return is_silent, self._is_ejected(node_id, grant), self._is_slow(node_id), weight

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
                self._eject(key, grant, code=ejection[0])

    def record_response(self, node_id: NodeId, grant: Grant, status: int | None = None) -> None:
        """End a node's ejection, unless its service keeps responding with errors (rule 4).

        Args:
            status: The HTTP status of a service's response, or None for a table's.
        """
        node_key, dataset_key = _list_keys(node_id, grant)
        self._ejected.pop(node_key, None)
        errors = self._service_errors.pop(dataset_key, 0)
        if status is None or (status < 500 and status not in (401, 403)):
            self._ejected.pop(dataset_key, None)
            return
        self._service_errors[dataset_key] = errors + 1
        if errors + 1 >= SERVICE_ERRORS_MAX:
            self._eject(dataset_key, grant, f"HTTP {status}")

    def record_error(self, node_id: NodeId, grant: Grant, code: str) -> None:
        """Eject a node, or only its source of the grant's dataset, if the error code says so."""
        error = get_error_code(code)
        node_key, dataset_key = keys = _list_keys(node_id, grant)
        if isinstance(error, Failure) and error.ejects is not None:
            key = node_key if error.ejects == "node" else dataset_key
            self._eject(key, grant, code if code in ERROR_CODES else "exchange-failed")
            return
        # A denial or a shed request proves nothing, so the next request may test the node.
        for key in keys:
            if (ejection := self._ejected.get(key)) is not None:
                self._ejected[key] = ejection[0], self._now_s()

    def _eject(self, key: _Key, grant: Grant, code: str) -> None:
        others = [other for other in self._list_nodes(grant) if other != key[0]]
        if not all(self._is_ejected(other, grant) for other in others):
            self._ejected[key] = code, self._now_s() + EJECTION_S

    def _list_nodes(self, grant: Grant) -> Sequence[NodeId]:
        return list_serving_nodes(self._node.executed_view(), grant.request.provider)

    def _is_slow(self, node_id: NodeId) -> bool:
        return self._node.peer_monitor.get_health(node_id).has_slow_disk

    def _is_ejected(self, node_id: NodeId, grant: Grant) -> bool:
        ejections = (self._ejected.get(key) for key in _list_keys(node_id, grant))
        return any(each is not None and each[1] > self._now_s() for each in ejections)

    def _now_s(self) -> float:
        return asyncio.get_running_loop().time()


def _list_keys(node_id: NodeId, grant: Grant) -> list[_Key]:
    return [(node_id, grant.request.provider, name) for name in (None, grant.request.dataset)]


class Failover:
    """The retry policy of one request. It follows the rules in this module's docstring.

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
        self._repeated_after: ExchangeRefused | None = None  # of an attempt that may have run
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

    @property
    def error(self) -> ExchangeRefused:
        """The error to report. It never hides that an attempt may have been executed."""
        return self._repeated_after or min(self._refusals, key=_get_precedence)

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
        if refusal.code != "deadline-exceeded" or not self._has_short_deadline:
            self._balancer.record_error(node_id, self._grant, refusal.code)
        if refusal.code == "deadline-exceeded":
            # If a source used up the time at another node, that is the cause.
            raise next((each for each in self._refusals if each.code == "source-timeout"), refusal)
        error = get_error_code(refusal.code)
        may_have_run = is_sent and error.may_have_run
        if not isinstance(error, Failure) or (may_have_run and not self.can_repeat):
            # Such an error would invite a retry, although an earlier attempt may have run.
            is_misleading = error.is_transient or not error.may_have_run
            raise self._repeated_after if self._repeated_after and is_misleading else refusal
        if may_have_run:
            self._repeated_after = refusal
        self._refusals.append(refusal)

    async def _wait_for_next_round(self) -> None:
        """Wait for a node that is not ready, since elections and restarts take only seconds."""
        refusal = min(self._refusals, key=_get_precedence)
        delay_s = READY_POLL_S * random.uniform(0.5, 1.5)  # noqa: S311 - no secret
        has_time = asyncio.get_running_loop().time() + 2 * delay_s < self._deadline_s
        if refusal.code != "not-ready" or not has_time:
            raise self.error
        self._refusals.clear()
        await asyncio.sleep(delay_s)


def _get_precedence(refusal: ExchangeRefused) -> int:
    """Order the failures of several nodes: the lowest is reported, or waited for."""
    error = get_error_code(refusal.code)
    if refusal.code == "no-source":  # another node is meant to serve the dataset
        return 4
    if isinstance(error, Failure) and error.ejects != "node":  # all nodes may share the cause
        return 0
    if refusal.code == "not-ready":
        return 1
    return 2 if error.is_transient else 3
