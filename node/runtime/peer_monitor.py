"""Alarms about peers that do not answer and clocks that differ, for as long as that lasts."""

from collections.abc import Mapping, Set
from datetime import UTC, datetime
from statistics import median_low

import structlog

from contracts.consortium import get_node
from ledger.types import NodeId
from node.errors import LocalizedText
from node.peers import DialFailure, Peer
from node.replica.chain import LedgerClock
from node.replica.ports import Alarm, Clock
from node.replica.replica import Replica
from node.system.alarms import Alarms

# Alarms for the operator: states last until they are over, events stay.


log = structlog.get_logger("concordat")


# Clocks of peers that differ from this node's.
#
# A peer answers each ping with its time. It read its clock between the ping and the answer. So the
# clock's lead over this node's lies between two numbers. A slow line only moves them apart, so it
# never makes a clock look wrong. If most nodes differ in the same direction, this node's clock is
# wrong.


class PeerClocks:
    """The last known differences of the peers' clocks from this node's.

    apart_ms: by peer, the least possible lead of its clock in milliseconds, negative if it is
    behind; only if it exceeds the tolerance.
    """

    __slots__ = ("_tolerance_ms", "apart_ms")

    def __init__(self, *, tolerance_ms: int) -> None:
        self._tolerance_ms = tolerance_ms
        self.apart_ms: dict[NodeId, int] = {}

    def heard(self, peer: NodeId, *, asked_ms: int, told_ms: int, heard_ms: int) -> None:
        """Take the time that a peer told. asked_ms, heard_ms: this node's time before and after."""
        least_ms, most_ms = sorted((told_ms - heard_ms, told_ms - asked_ms))
        if least_ms > self._tolerance_ms:
            self.apart_ms[peer] = least_ms
        elif most_ms < -self._tolerance_ms:
            self.apart_ms[peer] = most_ms
        else:
            self.apart_ms.pop(peer, None)

    def own_apart_ms(self, *, nodes: int) -> int:
        """Return how far this node's clock is ahead of most clocks, in milliseconds.

        Negative if it is behind, 0 if it agrees with most. nodes: their number, with this one.
        """
        ahead = [apart_ms for apart_ms in self.apart_ms.values() if apart_ms > 0]
        behind = [apart_ms for apart_ms in self.apart_ms.values() if apart_ms < 0]
        most = max(ahead, behind, key=len)
        return -median_low(most) if 2 * len(most) > nodes else 0


LATEST_S = 253_402_300_799
"""Unix time of the end of the year 9999: no later date can be written."""

LEDGER_AHEAD_MS = 10_000
"""Lead of the newest block over this node's clock from which there is an alarm, in milliseconds."""


class PeerMonitor:
    """A watch over peers and clocks, which raises and ends alarms. For the event loop alone.

    unreached: the peers that could not be reached for a while, with the reasons.
    """

    def __init__(
        self, replica: Replica, alarms: Alarms, clock: Clock, *, clock_tolerance_ms: int
    ) -> None:
        self._replica = replica
        self._alarms = alarms
        self._clock = clock
        self._ledger_clock = LedgerClock(clock, replica.chain)
        self._clocks = PeerClocks(tolerance_ms=clock_tolerance_ms)
        self._known: set[NodeId] = set()
        self.unreached: dict[NodeId, DialFailure] = {}

    @property
    def apart_ms(self) -> Mapping[NodeId, int]:
        """Peers' clocks that are not within the tolerance: their lead in milliseconds."""
        return self._clocks.apart_ms

    @property
    def own_apart_ms(self) -> int:
        """Lead of this node's clock over most others in milliseconds, 0 if it agrees with them."""
        in_force = [each for each in self._replica.members if not self._has_retired(each)]
        return self._clocks.own_apart_ms(nodes=len(in_force))

    def missing(self, peer: Peer, missing: DialFailure) -> None:
        """Raise an alarm about a peer that could not be reached for a while, unless it retired."""
        if self._has_retired(peer.node_id):
            return
        detail = (
            f"{self._name(peer.node_id)} at {peer.address} cannot be reached: {missing.why}. "
            f"{missing.remedy}"
        )
        self._alarms.stands(Alarm("peer-unreachable", detail), about=peer.node_id.hex())
        self.unreached[peer.node_id] = missing
        self._known.add(peer.node_id)

    def reached(self, peer: NodeId) -> None:
        """End the alarm about a peer."""
        self._alarms.is_over("peer-unreachable", about=peer.hex())
        self.unreached.pop(peer, None)
        self._known.add(peer)

    def members_changed(self, members: Set[NodeId]) -> None:
        """End the alarms about nodes that are no longer members, or have retired."""
        for peer in {
            each for each in self._known if each not in members or self._has_retired(each)
        }:
            self._known.discard(peer)
            self._clocks.apart_ms.pop(peer, None)
            self.unreached.pop(peer, None)
            self._alarms.is_over("peer-unreachable", about=peer.hex())
            self._alarms.is_over("clock-skew", about=peer.hex())

    def told_time(self, peer: NodeId, asked_ms: int, told_ms: int) -> None:
        """Take the time with which a peer answered a ping. asked_ms: when it was sent."""
        heard_ms = self._clock.now_ms()
        self._clocks.heard(peer, asked_ms=asked_ms, told_ms=told_ms, heard_ms=heard_ms)

    def look(self) -> None:
        """Compare the clocks of this node, its peers and the ledger. Call it every second."""
        own_ms = self.own_apart_ms
        if own_ms:
            detail = (
                f"this node's clock is {apart(own_ms)} those of most other nodes. Set it, and "
                "have it kept right, as by chrony: until then this node's records may be refused"
            )
            self._alarms.stands(Alarm("clock-wrong", detail))
        else:
            self._alarms.is_over("clock-wrong")
        for each in self._known:
            apart_ms = 0 if own_ms else self._clocks.apart_ms.get(each, 0)
            if apart_ms:
                detail = f"{self._name(each)} has a clock {apart(apart_ms)} this node's"
                self._alarms.stands(Alarm("clock-skew", detail), about=each.hex())
            else:
                self._alarms.is_over("clock-skew", about=each.hex())
        self._look_at_ledger(own_ms)

    def _look_at_ledger(self, own_ms: int) -> None:
        """Check whether the ledger's time is ahead of a clock that is right.

        own_ms: lead of this node's clock over most others.
        """
        ahead_ms = self._ledger_clock.ahead_ms
        if own_ms or ahead_ms <= LEDGER_AHEAD_MS:
            self._alarms.is_over("ledger-ahead")
            return
        latest_s = min(self._replica.chain.tip.time_ms // 1000, LATEST_S)
        until = datetime.fromtimestamp(latest_s, UTC)
        detail = (
            f"the newest block is dated {until:%Y-%m-%d %H:%M} UTC, {apart(ahead_ms)} this node's "
            "clock: most clocks were wrong when it was made. Records are taken on. Until that "
            "time comes the ledger's time stands still, and with it the hours, rates and ends of "
            "grants. There is nothing to do if this node's clock is right"
        )
        self._alarms.stands(Alarm("ledger-ahead", detail))

    def _has_retired(self, peer: NodeId) -> bool:
        known = get_node(self._replica.chain.view, peer)
        return known is not None and known.retired_height is not None

    def _name(self, peer: NodeId) -> str:
        known = get_node(self._replica.chain.view, peer)
        return f"node {peer.hex()}" + ("" if known is None else f" of {known.department}")


def apart(apart_ms: int) -> str:
    """Describe how far a clock is from another: "2.5 s behind"."""
    seconds = abs(apart_ms) / 1000
    lead = f"{seconds:.1f} s" if seconds < 3600 else f"{seconds / 3600:.1f} h"
    if apart_ms > 0:
        return LocalizedText("%(lead)s ahead of", lead=lead)
    return LocalizedText("%(lead)s behind", lead=lead)
