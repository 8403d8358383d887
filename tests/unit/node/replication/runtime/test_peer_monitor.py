"""`peer_monitor`: alarms about unreachable peers and clock skew."""

from types import SimpleNamespace
from typing import Any, cast

import pytest
from support.factories import node_description

from contracts.consortium import NodeState
from contracts.state import node_key
from ledger.codec import encode
from node.replication.peers import DialFailure, Peer
from node.replication.runtime.peer_monitor import ON_HOLD_TIME_MS, PeerMonitor
from node.system.active_alarms import Alarms
from node.system.trusted_time import ClockReading

OWN, ONE, TWO = (name * 32 for name in (b"o", b"1", b"2"))
NOW_MS = 1_700_000_000_000


class MonitorHarness:
    """A peer monitor for three nodes, on a ledger whose newest block is recent."""

    def __init__(self) -> None:
        self.tip = SimpleNamespace(time_ms=NOW_MS - 5)
        self.state: dict[bytes, bytes] = {}
        view = SimpleNamespace(get=self.state.get)
        self.replica: Any = SimpleNamespace(
            members=(OWN, ONE, TWO), chain=SimpleNamespace(view=view, tip=self.tip)
        )
        self._alarms = Alarms()
        clock: Any = SimpleNamespace(
            now_ms=lambda: NOW_MS, read=lambda: ClockReading(NOW_MS, NOW_MS), is_on_hold=False
        )
        self.monitor = PeerMonitor(self.replica, self._alarms, clock, clock_tolerance_ms=2_000)
        for peer in (ONE, TWO):
            self.monitor.on_connected(peer)

    def report_clocks(self, one_ms: int, two_ms: int) -> list[str]:
        """Report each peer's clock offset and return the active alarms."""
        for peer, ahead_ms in ((ONE, one_ms), (TWO, two_ms)):
            self.monitor.on_peer_time(peer, sent_ms=NOW_MS, peer_time_ms=NOW_MS + ahead_ms)
        self.monitor.check_clocks()
        return self._alarms.messages

    @property
    def alarms(self) -> list[str]:
        """Messages of the active alarms."""
        return self._alarms.messages


def test_clock_alarm_blames_peer_or_own_node_by_majority() -> None:
    harness = MonitorHarness()
    assert harness.report_clocks(0, 60_000) == [
        f"clock-skew: the clock of node {TWO.hex()} is 60.0 s ahead of this node's"
    ]
    (own,) = harness.report_clocks(-7_200_000, -7_200_000)
    assert own.startswith("clock-wrong: this node's clock is 2.0 h ahead of those of most other")
    harness.monitor.on_members_changed(cast("Any", {OWN, ONE}))
    assert harness.report_clocks(0, 0) == []


def test_peers_on_hold_do_not_make_own_clock_look_wrong() -> None:
    harness = MonitorHarness()
    assert harness.report_clocks(ON_HOLD_TIME_MS - NOW_MS, ON_HOLD_TIME_MS - NOW_MS) == []
    assert harness.monitor.is_on_hold(ONE)


def test_one_voter_cannot_confirm_a_time() -> None:
    harness = MonitorHarness()
    harness.tip.voters = SimpleNamespace(sets=lambda: [(OWN, ONE, TWO)])
    harness.replica.chain.byzantine_voters = 0
    harness.report_clocks(5, 10**12)
    assert harness.monitor.get_quorum_time_ms() == NOW_MS + 5


def test_retired_nodes_are_excluded_from_clock_majority() -> None:
    harness = MonitorHarness()
    left = tuple(name * 32 for name in (b"3", b"4"))
    harness.replica.members += left
    assert "clock-wrong" not in "".join(harness.report_clocks(-60_000, -60_000))
    for each in left:
        gone = NodeState("health", node_description("health"), 0, retired_height=5)
        harness.state[node_key(each)] = encode(gone)
    assert "clock-wrong" in harness.report_clocks(-60_000, -60_000)[-1]


def test_unreachable_peer_alarm_shows_address_and_clears_on_reconnect() -> None:
    harness = MonitorHarness()
    peer = Peer(ONE, bytes(32), "one.test:7400")
    for why in ("nothing answers there", "nobody listens there"):
        harness.monitor.on_unreachable(peer, DialFailure(why, "Start it."))
        assert harness.alarms == [
            f"peer-unreachable: node {ONE.hex()} at one.test:7400 cannot be reached: {why}. "
            "Start it."
        ]
    harness.monitor.on_connected(ONE)
    assert harness.alarms == []


def test_retired_node_raises_no_unreachable_alarm() -> None:
    harness = MonitorHarness()
    peer, away = (
        Peer(ONE, bytes(32), "one.test:7400"),
        DialFailure("nobody listens there", "Start it."),
    )
    harness.monitor.on_unreachable(peer, away)
    assert harness.alarms
    retired = NodeState("health", node_description("health"), 0, retired_height=5)
    harness.state[node_key(ONE)] = encode(retired)
    harness.monitor.on_members_changed({OWN, ONE, TWO})  # it may connect until it learns of this
    assert harness.alarms == []
    harness.monitor.on_unreachable(peer, away)
    assert harness.alarms == [] and not harness.monitor.unreachable


@pytest.mark.parametrize("ahead_ms", [9_000, 90_000_000])
def test_ledger_ahead_alarm_clears_when_clock_catches_up(ahead_ms: int) -> None:
    harness = MonitorHarness()
    harness.tip.time_ms = NOW_MS + ahead_ms
    harness.monitor.check_clocks()
    assert [text.partition(":")[0] for text in harness.alarms] == ["ledger-ahead"] * (
        ahead_ms > 10_000
    )
    harness.tip.time_ms = NOW_MS
    harness.monitor.check_clocks()
    assert harness.alarms == []
