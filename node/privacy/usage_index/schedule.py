"""The time allowed for indexing and recounting, and the departments that are due to recount.

A recounter receives all tags of a period, so as few departments as possible should become due.
Each has a timeout, after which the next in the drawn order becomes due as well:

    timeout = a share of the index interval + RECEIPT_ALLOWANCE_MS × the receipts to recount

The first recounter of an open period follows it day by day, and has only the new receipts to
recount. Any other may have to start from scratch. The numbers come from the contracts
(`contracts.periods.ReceiptCounts`), so a provider cannot just claim more time. Nor do the
timeouts depend on earlier recounts, which any department can submit.
"""

from collections.abc import Sequence

from contracts.consortium import get_setting
from contracts.periods import get_receipt_counts
from contracts.state import View
from contracts.usage_index import IndexState, get_recounters
from ledger.blocks import block_hash, parse_block_header
from ledger.store_keys import find_header, read_leaf
from node.replication.runtime.node import Node

RECEIPT_ALLOWANCE_MS = 5
"""Time allowed per receipt: several times what a throttled thread needs on an idle node."""

OPEN_RECOUNTERS_PER_INTERVAL = 24
"""Maximum number of departments per index interval that become due to recount an open period."""

CLOSED_RECOUNTERS_PER_INTERVAL = 4
"""The same for a closed period."""

RECOUNT_WINDOW_INTERVALS = 7
"""Index intervals, beyond its allowance, after which a confirmed index is assigned to nobody.

The order of recounters changes with the membership, which must not reopen the tags of old periods.
"""


def get_rebuild_allowance_ms(view: View, provider: str, period: int) -> int:
    """Return the time allowed for indexing or recounting a whole period from scratch."""
    return RECEIPT_ALLOWANCE_MS * get_receipt_counts(view, provider, period).total


def is_recount_window_closed(node: Node, state: IndexState) -> bool:
    """Return True if a period's latest index is confirmed, and too old for further recounts."""
    view = node.view()
    window_ms = RECOUNT_WINDOW_INTERVALS * get_setting(view, "index-interval-ms")
    # Another department's quick confirmation must not cut off the assigned one.
    window_ms += get_rebuild_allowance_ms(view, state.event.department, state.index.period)
    return bool(state.confirmed) and node.clock.now_ms() > state.event.time_ms + window_ms


def list_due_recounters(node: Node, state: IndexState) -> Sequence[str]:
    """Return the departments that have become due to recount a period's latest index, in order."""
    view, provider = node.view(), state.event.department
    leaf_index = find_header(node.store.get, state.draw.height + 1)
    if leaf_index is None or is_recount_window_closed(node, state):
        return ()
    header = read_leaf(node.store.get, leaf_index)
    recounters = get_recounters(view, provider, block_hash(header), state.draw.previous)
    count = CLOSED_RECOUNTERS_PER_INTERVAL if state.is_closed else OPEN_RECOUNTERS_PER_INTERVAL
    base_timeout_ms = get_setting(view, "index-interval-ms") // count
    receipts = get_receipt_counts(view, provider, state.index.period)
    timeout_ms = first_timeout_ms = (
        base_timeout_ms + RECEIPT_ALLOWANCE_MS * receipts.at_latest_index
    )
    if state.draw.until_ms < state.index.until_ms:
        first_timeout_ms -= RECEIPT_ALLOWANCE_MS * receipts.at_previous_index
    since_ms = max(state.event.time_ms, parse_block_header(header).time_ms)
    overdue_ms = node.clock.now_ms() - since_ms - first_timeout_ms
    return recounters[: 1 if overdue_ms < 0 else 2 + overdue_ms // timeout_ms]
