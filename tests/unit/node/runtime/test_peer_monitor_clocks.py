"""`node.runtime.peer_monitor`: who is said to have a wrong clock."""

import pytest

from node.runtime.peer_monitor import PeerClocks

PEER = b"p" * 32
NOW_MS = 1_700_000_000_000


def heard(clocks: PeerClocks, ahead_ms: int, *, took_ms: int = 0, peer: bytes = PEER) -> int:
    """How far a peer is said to be apart whose answer took so long."""
    told_ms = NOW_MS + ahead_ms
    clocks.record(peer, sent_ms=NOW_MS, peer_time_ms=told_ms, received_ms=NOW_MS + took_ms)
    return clocks.skew_ms.get(peer, 0)


@pytest.mark.parametrize(
    ("ahead_ms", "took_ms", "apart_ms"),
    [
        (2_000, 0, 0),
        (2_001, 0, 2_001),
        (-2_001, 0, -2_001),
        (-2_000, 0, 0),
        (5_000, 4_000, 0),
        (60_000, 4_000, 56_000),
        (-1_000, 30_000, 0),
        (-60_000, 4_000, -60_000),
    ],
)
def test_a_slow_line_makes_nobodys_clock_wrong(ahead_ms: int, took_ms: int, apart_ms: int) -> None:
    clocks = PeerClocks(tolerance_ms=2_000)
    assert heard(clocks, ahead_ms, took_ms=took_ms) == apart_ms
    assert heard(clocks, 0) == 0 and clocks.skew_ms == {}


def test_who_differs_from_most_the_same_way_is_the_odd_one() -> None:
    clocks = PeerClocks(tolerance_ms=2_000)
    heard(clocks, 60_000, peer=b"a" * 32)
    assert clocks.own_skew_ms(nodes=3) == 0
    heard(clocks, -60_000, peer=b"b" * 32)
    assert clocks.own_skew_ms(nodes=3) == 0
    heard(clocks, 61_000, peer=b"b" * 32)
    assert clocks.own_skew_ms(nodes=3) == -60_000
    assert clocks.own_skew_ms(nodes=5) == 0
