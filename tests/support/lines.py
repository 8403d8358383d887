"""Summary lines for the items of exchange records."""

from collections.abc import Sequence
from typing import Any

from contracts.exchanges import Denial, DenialLine, Item, SummaryLine
from ledger.attachments import items_root
from ledger.codec import encode


def summarize(grant_id: bytes, items: Sequence[Item]) -> Any:
    """Return a DenialLine if the first item is a denial, otherwise a SummaryLine."""
    root = items_root([encode(item) for item in items])
    if not isinstance(items[0], Denial):
        return SummaryLine(grant_id, len(items), root)
    return DenialLine(grant_id, len(items), root, sum(getattr(each, "count", 1) for each in items))
