"""Raises and clears the alarms about unreachable peers and clock skew."""

from collections.abc import Mapping, Set
from statistics import median_low

import structlog

from contracts.consortium import get_node
from ledger.checkpoints import signatures_needed
from ledger.timestamps import format_time
from ledger.types import NodeId
from node.alarms import Alarm
from node.errors import LocalizedText
from node.replication.peers import DialFailure, Peer
from node.replication.replica.chain import LedgerClock
from node.replication.replica.messages import HealthReport
from node.replication.replica.replica import Replica
from node.system.active_alarms import Alarms
from node.system.trusted_time import GuardedClock

log = structlog.get_logger("concordat")


class PeerClocks:
    """Estimates the clock skew between this node and its peers.

    A peer answers each ping with its time, which it read at some point during the round trip. That
    gives a lower and an upper bound on its skew. A slow connection only widens the bounds, so it
    never makes a clock look wrong. If most nodes are skewed in the same direction, this node's own
    clock is wrong.

    Attributes:
        skew_ms: The smallest possible skew of each peer, positive if its clock is ahead. Contains
            only peers that exceed the tolerance.
    """

    __slots__ = ("_tolerance_ms", "skew_ms")

    def __init__(self, *, tolerance_ms: int) -> None:
        self._tolerance_ms = tolerance_ms
        self.skew_ms: dict[NodeId, int] = {}

    def record(self, peer: NodeId, *, sent_ms: int, peer_time_ms: int, received_ms: int) -> None:
        """Record a peer's time. `sent_ms` and `received_ms` are local times of the round trip."""
        lower_ms, upper_ms = sorted((peer_time_ms - received_ms, peer_time_ms - sent_ms))
        if lower_ms > self._tolerance_ms:
            self.skew_ms[peer] = lower_ms
        elif upper_ms < -self._tolerance_ms:
            self.skew_ms[peer] = upper_ms
        else:
            self.skew_ms.pop(peer, None)

    def own_skew_ms(self, *, nodes: int) -> int:
        """Return how far this node's clock is ahead of the majority (negative if behind).

        Returns 0 if it agrees with the majority. `nodes` is the number of nodes, including this
        one.
        """
        ahead = [skew_ms for skew_ms in self.skew_ms.values() if skew_ms > 0]
        behind = [skew_ms for skew_ms in self.skew_ms.values() if skew_ms < 0]
        majority = max(ahead, behind, key=len)
        return -median_low(majority) if 2 * len(majority) > nodes else 0


LEDGER_AHEAD_TOLERANCE_MS = 10_000
"""How far the newest block's timestamp may be ahead of the local clock without an alarm."""


ON_HOLD_TIME_MS = 0
"""The time with which a node on hold responds to pings, since it does not know the real one."""


HEALTHY = HealthReport(reaches_leader=True, is_ready=True, has_slow_disk=False)
"""What is assumed of a node that has not reported its health."""


class PeerMonitor:
    """Monitors peer reachability and clocks, and maintains their alarms. Not thread-safe.

    Attributes:
        unreachable: The peers that have been unreachable for a while, with the reason.
    """

    def __init__(
        self, replica: Replica, alarms: Alarms, clock: GuardedClock, *, clock_tolerance_ms: int
    ) -> None:
        self._replica = replica
        self._alarms = alarms
        self._clock = clock
        self._ledger_clock = LedgerClock(clock, replica.chain)
        self._clocks = PeerClocks(tolerance_ms=clock_tolerance_ms)
        self._peer_times_ms: dict[NodeId, int] = {}
        self._health: dict[NodeId, HealthReport] = {}
        self._seen_peers: set[NodeId] = set()
        self.unreachable: dict[NodeId, DialFailure] = {}

    @property
    def skew_ms(self) -> Mapping[NodeId, int]:
        """The skew of each peer whose clock exceeds the tolerance, positive if it is ahead."""
        return self._clocks.skew_ms

    @property
    def own_skew_ms(self) -> int:
        """How far this node's clock is ahead of the majority, or 0 if it agrees with them."""
        active = [node_id for node_id in self._replica.members if not self._is_retired(node_id)]
        return self._clocks.own_skew_ms(nodes=len(active))

    def is_on_hold(self, peer: NodeId) -> bool:
        """Return True if the peer's latest response to a ping said that it is on hold."""
        return self._peer_times_ms.get(peer) == ON_HOLD_TIME_MS

    def get_health(self, node_id: NodeId) -> HealthReport:
        """Return what a node, which may be this one, last reported about itself."""
        return self._health.get(node_id, HEALTHY)

    def on_health_report(self, node_id: NodeId, report: HealthReport) -> None:
        """Record what a node reports about itself."""
        self._health[node_id] = report

    def get_ping_time_ms(self) -> int:
        """Return this node's Unix time for pings, or `ON_HOLD_TIME_MS`."""
        reading = self._clock.read()
        return ON_HOLD_TIME_MS if reading.is_on_hold else reading.system_ms

    def get_quorum_time_ms(self) -> int:
        """Return the latest Unix time that enough other voters reported to certify a block, or 0.

        An idle ledger has no recent block that could confirm the time.
        """
        chain = self._replica.chain
        quorum_times_ms = []
        for voters in chain.tip.voters.sets():
            needed = signatures_needed(len(voters), byzantine_voters=chain.byzantine_voters)
            times_ms = sorted(self._peer_times_ms.get(voter, 0) for voter in voters)
            quorum_times_ms.append(times_ms[-needed])
        return min(quorum_times_ms)

    def on_unreachable(self, peer: Peer, failure: DialFailure) -> None:
        """Raise an alarm for a peer that has been unreachable for a while, unless it is retired."""
        if self._is_retired(peer.node_id):
            return
        detail = (
            f"{self._describe(peer.node_id)} at {peer.address} cannot be reached: "
            f"{failure.reason}. {failure.remedy}"
        )
        self._alarms.activate(Alarm("peer-unreachable", detail), about=peer.node_id.hex())
        self.unreachable[peer.node_id] = failure
        self._seen_peers.add(peer.node_id)

    def on_connected(self, peer: NodeId) -> None:
        """Clear a peer's `peer-unreachable` alarm."""
        self._alarms.clear("peer-unreachable", about=peer.hex())
        self.unreachable.pop(peer, None)
        self._seen_peers.add(peer)

    def has_seen(self, peer: NodeId) -> bool:
        """Return True if a peer has been connected or reported as unreachable since the start."""
        return peer in self._seen_peers

    def on_members_changed(self, members: Set[NodeId]) -> None:
        """Clear the alarms of nodes that are retired or no longer members."""
        for peer in {
            node_id
            for node_id in self._seen_peers
            if node_id not in members or self._is_retired(node_id)
        }:
            self._seen_peers.discard(peer)
            self._peer_times_ms.pop(peer, None)
            self._health.pop(peer, None)
            self._clocks.skew_ms.pop(peer, None)
            self.unreachable.pop(peer, None)
            self._alarms.clear("peer-unreachable", about=peer.hex())
            self._alarms.clear("clock-skew", about=peer.hex())

    def on_peer_time(self, peer: NodeId, sent_ms: int, peer_time_ms: int) -> None:
        """Record the time in a peer's response to a ping that was sent at `sent_ms`."""
        self._peer_times_ms[peer] = peer_time_ms
        received_ms = self.get_ping_time_ms()
        if ON_HOLD_TIME_MS in (sent_ms, peer_time_ms, received_ms):
            self._clocks.skew_ms.pop(peer, None)
            return
        self._clocks.record(
            peer, sent_ms=sent_ms, peer_time_ms=peer_time_ms, received_ms=received_ms
        )

    def check_clocks(self) -> None:
        """Compare the clocks of this node, its peers and the ledger. Call it every second."""
        own_skew_ms = self.own_skew_ms
        if own_skew_ms:
            detail = (
                f"this node's clock is {format_skew(own_skew_ms)} those of most other nodes. "
                "Correct it and keep it synchronized, for example with chrony. Until then this "
                "node's records may be refused"
            )
            self._alarms.activate(Alarm("clock-wrong", detail))
        else:
            self._alarms.clear("clock-wrong")
        for node_id in self._seen_peers:
            skew_ms = 0 if own_skew_ms else self._clocks.skew_ms.get(node_id, 0)
            if skew_ms:
                detail = (
                    f"the clock of {self._describe(node_id)} is {format_skew(skew_ms)} this node's"
                )
                self._alarms.activate(Alarm("clock-skew", detail), about=node_id.hex())
            else:
                self._alarms.clear("clock-skew", about=node_id.hex())
        self._check_ledger_time(own_skew_ms)

    def _check_ledger_time(self, own_skew_ms: int) -> None:
        """Raise an alarm if ledger time is ahead of the local clock, unless that clock is wrong."""
        ahead_ms = self._ledger_clock.ahead_ms
        if own_skew_ms or self._clock.is_on_hold or ahead_ms <= LEDGER_AHEAD_TOLERANCE_MS:
            self._alarms.clear("ledger-ahead")
            return
        detail = LocalizedText(
            "ledger time is %(skew)s this node's clock, and stands still until %(time)s. Records "
            "are still accepted, and carry that time. Until then, grants, consents and deadlines "
            "that end earlier count as ended, rate limits do not reset, permitted hours must also "
            "include that time, and access logs do not show new accesses",
            skew=format_skew(ahead_ms),
            time=format_time(self._replica.chain.tip.time_ms),
        )
        self._alarms.activate(Alarm("ledger-ahead", detail))

    def _is_retired(self, peer: NodeId) -> bool:
        member = get_node(self._replica.chain.view, peer)
        return member is not None and member.retired_height is not None

    def _describe(self, peer: NodeId) -> str:
        member = get_node(self._replica.chain.view, peer)
        return f"node {peer.hex()}" + ("" if member is None else f" of {member.department}")


def format_skew(skew_ms: int) -> str:
    """Format a clock skew, for example as "2.5 s behind"."""
    seconds = abs(skew_ms) / 1000
    lead = f"{seconds:.1f} s" if seconds < 3600 else f"{seconds / 3600:.1f} h"
    if skew_ms > 0:
        return LocalizedText("%(lead)s ahead of", lead=lead)
    return LocalizedText("%(lead)s behind", lead=lead)
