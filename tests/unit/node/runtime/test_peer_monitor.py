"""`node.runtime.peer_monitor`: alarms about peers and clocks stand while something is wrong."""

from types import SimpleNamespace
from typing import Any, cast

import pytest
from support.factories import node_description

from contracts.consortium import NodeState
from contracts.state import node_key
from ledger.codec import encode
from node.peers import DialFailure, Peer
from node.runtime.peer_monitor import PeerMonitor
from node.system.alarms import Alarms

OWN, ONE, TWO = (name * 32 for name in (b"o", b"1", b"2"))
NOW_MS = 1_700_000_000_000


class Told:
    """A watch over three nodes whose alarms a test reads; the ledger's newest block is recent."""

    def __init__(self) -> None:
        self.tip = SimpleNamespace(time_ms=NOW_MS - 5)
        self.state: dict[bytes, bytes] = {}
        view = SimpleNamespace(get=self.state.get)
        self.replica: Any = SimpleNamespace(
            members=(OWN, ONE, TWO), chain=SimpleNamespace(view=view, tip=self.tip)
        )
        self._alarms = Alarms()
        clock: Any = SimpleNamespace(now_ms=lambda: NOW_MS)
        self.watch = PeerMonitor(self.replica, self._alarms, clock, clock_tolerance_ms=2_000)
        for peer in (ONE, TWO):
            self.watch.on_connected(peer)

    def clocks(self, one_ms: int, two_ms: int) -> list[str]:
        """The alarms after both peers told how far ahead they are."""
        for peer, ahead_ms in ((ONE, one_ms), (TWO, two_ms)):
            self.watch.on_peer_time(peer, sent_ms=NOW_MS, peer_time_ms=NOW_MS + ahead_ms)
        self.watch.check_clocks()
        return self._alarms.messages

    @property
    def texts(self) -> list[str]:
        """What stands now."""
        return self._alarms.messages


def test_a_clock_apart_is_named_and_this_nodes_own_if_it_is_the_odd_one() -> None:
    told = Told()
    assert told.clocks(0, 60_000) == [
        f"clock-skew: the clock of node {TWO.hex()} is 60.0 s ahead of this node's"
    ]
    (own,) = told.clocks(-7_200_000, -7_200_000)
    assert own.startswith("clock-wrong: this node's clock is 2.0 h ahead of those of most other")
    told.watch.on_members_changed(cast("Any", {OWN, ONE}))
    assert told.clocks(0, 0) == []


def test_retired_nodes_do_not_count_among_the_clocks() -> None:
    told = Told()
    left = tuple(name * 32 for name in (b"3", b"4"))
    told.replica.members += left
    assert "clock-wrong" not in "".join(told.clocks(-60_000, -60_000))
    for each in left:
        gone = NodeState("health", node_description("health"), 0, retired_height=5)
        told.state[node_key(each)] = encode(gone)
    assert "clock-wrong" in told.clocks(-60_000, -60_000)[-1]


def test_a_missing_peer_is_named_with_its_address_until_it_is_back() -> None:
    told = Told()
    peer = Peer(ONE, bytes(32), "one.test:7400")
    for why in ("nothing answers there", "nobody listens there"):
        told.watch.on_unreachable(peer, DialFailure(why, "Start it."))
        assert told.texts == [
            f"peer-unreachable: node {ONE.hex()} at one.test:7400 cannot be reached: {why}. "
            "Start it."
        ]
    told.watch.on_connected(ONE)
    assert told.texts == []


def test_a_retired_node_is_not_missed() -> None:
    told = Told()
    peer, away = (
        Peer(ONE, bytes(32), "one.test:7400"),
        DialFailure("nobody listens there", "Start it."),
    )
    told.watch.on_unreachable(peer, away)
    assert told.texts
    retired = NodeState("health", node_description("health"), 0, retired_height=5)
    told.state[node_key(ONE)] = encode(retired)
    told.watch.on_members_changed({OWN, ONE, TWO})  # it may connect until it knows
    assert told.texts == []
    told.watch.on_unreachable(peer, away)
    assert told.texts == [] and not told.watch.unreachable


@pytest.mark.parametrize("ahead_ms", [9_000, 90_000_000])
def test_a_ledger_that_is_far_ahead_is_said_until_the_clock_has_caught_up(ahead_ms: int) -> None:
    told = Told()
    told.tip.time_ms = NOW_MS + ahead_ms
    told.watch.check_clocks()
    assert [text.partition(":")[0] for text in told.texts] == ["ledger-ahead"] * (ahead_ms > 10_000)
    told.tip.time_ms = NOW_MS
    told.watch.check_clocks()
    assert told.texts == []
