"""The last use of a grant, and the filters by end and last use that all lists of grants share."""

from dataclasses import dataclass

from contracts.grants import Grant
from contracts.state import receipts_list
from node.replication.storage.ledger_view import LedgerView


def find_last_use_ms(view: LedgerView, grant: Grant) -> int | None:
    """Return the block time of a grant's latest receipt, or None if it has none. Blocks.

    A denied request has no receipt. A receipt stays on the ledger when its openings expire.
    """
    if not grant.receipts.count:
        return None
    record = view.read_listed_record(receipts_list(grant.grant_id), grant.receipts.count - 1)
    return view.read_block_header(record.height).time_ms


@dataclass(frozen=True, slots=True, kw_only=True)
class DateFilter:
    """Selects grants by their end and their last use. Each bound is a Unix time, or None.

    Attributes:
        ends_before_ms: The grant allows nothing from this time on.
        ends_after_ms: The grant has not ended by this time.
        used_since_ms: It has a receipt from this time or later.
        unused_since_ms: It has no such receipt, and perhaps none at all.
    """

    ends_before_ms: int | None = None
    ends_after_ms: int | None = None
    used_since_ms: int | None = None
    unused_since_ms: int | None = None

    def matches(self, view: LedgerView, grant: Grant) -> bool:
        """Return True if a grant is within all bounds. Blocks."""

        def is_used_since(time_ms: int) -> bool:
            last_use_ms = find_last_use_ms(view, grant)
            return last_use_ms is not None and last_use_ms >= time_ms

        return (
            (self.ends_before_ms is None or grant.end_ms <= self.ends_before_ms)
            and (self.ends_after_ms is None or grant.end_ms > self.ends_after_ms)
            and (self.used_since_ms is None or is_used_since(self.used_since_ms))
            and (self.unused_since_ms is None or not is_used_since(self.unused_since_ms))
        )
