"""`peer_monitor`: estimating clock skew."""

import pytest

from node.replication.runtime.peer_monitor import PeerClocks

PEER = b"p" * 32
NOW_MS = 1_700_000_000_000


def record_skew(clocks: PeerClocks, ahead_ms: int, *, took_ms: int = 0, peer: bytes = PEER) -> int:
    """Record a peer's time with round-trip time `took_ms`, and return the estimated skew."""
    peer_time_ms = NOW_MS + ahead_ms
    clocks.record(peer, sent_ms=NOW_MS, peer_time_ms=peer_time_ms, received_ms=NOW_MS + took_ms)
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
def test_latency_is_not_mistaken_for_clock_skew(ahead_ms: int, took_ms: int, apart_ms: int) -> None:
    clocks = PeerClocks(tolerance_ms=2_000)
    assert record_skew(clocks, ahead_ms, took_ms=took_ms) == apart_ms
    assert record_skew(clocks, 0) == 0 and clocks.skew_ms == {}


def test_own_clock_is_skewed_if_majority_differs_in_same_direction() -> None:
    clocks = PeerClocks(tolerance_ms=2_000)
    record_skew(clocks, 60_000, peer=b"a" * 32)
    assert clocks.own_skew_ms(nodes=3) == 0
    record_skew(clocks, -60_000, peer=b"b" * 32)
    assert clocks.own_skew_ms(nodes=3) == 0
    record_skew(clocks, 61_000, peer=b"b" * 32)
    assert clocks.own_skew_ms(nodes=3) == -60_000
    assert clocks.own_skew_ms(nodes=5) == 0
