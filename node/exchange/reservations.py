"""Reservations against a grant's limits for exchanges that have no receipt yet.

The ledger counts an exchange with its receipt, after the source was read. Without reservations, a
burst of requests would pass a limit that allows only one of them, and the rejections of their
receipts would reveal something about the data. So each exchange reserves the smallest amount before
its source is read, which also leaves capacity for the receipt of a refusal caused by the data.

Each node of a department has its own reservations. The contract decides between the nodes.
"""

from dataclasses import dataclass

from contracts.grants import Grant, exhausted
from contracts.limits import SMALLEST, Counts
from contracts.refusals import Refusal


@dataclass(slots=True)
class _Account:
    """total: the total of the grant once each exchange under way is on the ledger."""

    total: Counts
    under_way: int = 0


class Reservations:
    """The reservations of one node. Holds a grant only while it has exchanges under way."""

    def __init__(self) -> None:
        self._accounts: dict[bytes, _Account] = {}

    def begin(self, known: Grant, *, time_ms: int) -> Refusal | None:
        """Reserve the smallest amount for a new exchange. Returns the refusal if there is no room.

        known: the grant in the newest state that this node has executed.
        """
        refusal = self._take(known, SMALLEST, Counts(), time_ms)
        if refusal is None:
            self._accounts[known.grant_id].under_way += 1
        return refusal

    def enlarge(self, known: Grant, more: Counts, *, time_ms: int) -> Refusal | None:
        """Reserve `more` in place of the smallest amount.

        Returns the refusal if there is no room. The smallest amount then stays reserved.
        """
        return self._take(known, more, SMALLEST, time_ms)

    def reduce(self, grant_id: bytes, before: Counts) -> None:
        """Keep only the smallest amount of what an exchange reserved before."""
        account = self._accounts[grant_id]
        account.total = account.total.minus(before).plus(SMALLEST)

    def end(self, grant_id: bytes, unused: Counts) -> None:
        """End an exchange. unused: the reserved amounts that no receipt on the ledger counts."""
        account = self._accounts[grant_id]
        account.total = account.total.minus(unused)
        account.under_way -= 1
        if not account.under_way:
            del self._accounts[grant_id]

    def _take(self, known: Grant, more: Counts, before: Counts, time_ms: int) -> Refusal | None:
        account = self._accounts.get(known.grant_id) or _Account(known.total)
        others = account.total.minus(before)
        refusal = exhausted(known, others.minus(known.total).plus(more), time_ms=time_ms)
        if refusal is None:
            account.total = others.plus(more)
            self._accounts[known.grant_id] = account
        return refusal
