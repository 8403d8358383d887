"""Recognizes blocks that are dated later than they were created.

After all clocks were ahead and have been corrected, every block repeats the last wrong timestamp
until the clocks reach it (docs/internals/decisions/0017).
"""

from contextlib import closing
from itertools import islice

from ledger.blocks import find_block_time
from ledger.checkpoints import parse_certificate
from ledger.store_keys import CERTIFICATE, Get, prefix_end
from node.replication.runtime.node import Node
from node.replication.runtime.peer_monitor import LEDGER_AHEAD_TOLERANCE_MS

STANDSTILL_BLOCKS_MIN = 10
"""Number of blocks with one timestamp that show a standstill. A busy leader can produce a few."""

RECENT_CERTIFICATES = 4
"""A node keeps one certificate per day, so these cover a standstill and the day after it."""


def get_standstill_end_ms(node: Node) -> int | None:
    """Return the Unix time at which this node's clock reaches ledger time, or None if it has."""
    clock = node.ledger_clock
    return clock.now_ms() if clock.ahead_ms > LEDGER_AHEAD_TOLERANCE_MS else None


def get_block_time_ms(get: Get, height: int) -> int:
    """Return a block's Unix time, or 0 if the store does not have it."""
    return find_block_time(get, height) or 0


def is_postdated(node: Node, *, height: int, time_ms: int) -> bool:
    """Return True if a block's time is still in the future, or if ledger time stood still at it."""
    if time_ms > node.clock.now_ms() + LEDGER_AHEAD_TOLERANCE_MS:
        return True
    nearby = range(max(0, height - STANDSTILL_BLOCKS_MIN), height + STANDSTILL_BLOCKS_MIN)
    times_ms = [get_block_time_ms(node.store.get, each) for each in nearby]
    return times_ms.count(time_ms) >= STANDSTILL_BLOCKS_MIN


def was_skipped_by_clock_jump(node: Node, time_ms: int) -> bool:
    """Return True if ledger time has recently passed a Unix time before the voters' clocks did.

    Whatever happened in between is dated after that time, although it happened before.
    """
    with closing(node.store.snapshot()) as store:
        stored = store.scan(CERTIFICATE, prefix_end(CERTIFICATE), reverse=True)
        for _, value in islice(stored, RECENT_CERTIFICATES):
            certificate = parse_certificate(value)
            clocks_ms = 1_000 * certificate.median_s + LEDGER_AHEAD_TOLERANCE_MS
            if clocks_ms < time_ms <= get_block_time_ms(store.get, certificate.height):
                return True
    return False
