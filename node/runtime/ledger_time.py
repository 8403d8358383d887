"""Recognizes blocks that are dated later than they were created.

After all clocks were ahead and have been corrected, every block repeats the last wrong timestamp
until the clocks reach it (docs/internals/decisions/0017).
"""

from ledger.blocks import parse_block_header
from ledger.store_keys import Get, find_header, read_leaf
from node.runtime.node import Node
from node.runtime.peer_monitor import LEDGER_AHEAD_TOLERANCE_MS

STANDSTILL_BLOCKS_MIN = 10
"""Number of blocks with one timestamp that show a standstill. A busy leader can produce a few."""


def get_block_time_ms(get: Get, height: int) -> int:
    """Return a block's Unix time, or 0 if the store does not have it."""
    leaf_index = find_header(get, height)
    return 0 if leaf_index is None else parse_block_header(read_leaf(get, leaf_index)).time_ms


def is_postdated(node: Node, *, height: int, time_ms: int) -> bool:
    """Return True if a block's time is still in the future, or if ledger time stood still at it."""
    if time_ms > node.clock.now_ms() + LEDGER_AHEAD_TOLERANCE_MS:
        return True
    nearby = range(max(0, height - STANDSTILL_BLOCKS_MIN), height + STANDSTILL_BLOCKS_MIN)
    times_ms = [get_block_time_ms(node.store.get, each) for each in nearby]
    return times_ms.count(time_ms) >= STANDSTILL_BLOCKS_MIN
