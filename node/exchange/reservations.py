"""Reservations against a grant's limits for exchanges that have no receipt yet.

The ledger counts an exchange with its receipt, after the source was read. Without reservations, a
burst of requests would pass a limit that allows only one of them, and the rejections of their
receipts would reveal something about the data. So each exchange reserves the smallest amount before
its source is read, which also leaves capacity for the receipt of a refusal caused by the data.

Each node of a department has its own reservations. The contract decides between the nodes.
"""

from dataclasses import dataclass

from contracts.grants import Grant, check_limits
from contracts.limits import EXCHANGE_USAGE_MIN, Counts
from contracts.refusals import Refusal


@dataclass(slots=True)
class _Account:
    """Usage of one grant. `total` includes the reservations of the exchanges in progress."""

    total: Counts
    in_progress: int = 0


class Reservations:
    """One node's reservations. A grant is tracked only while it has exchanges in progress."""

    def __init__(self) -> None:
        self._accounts: dict[bytes, _Account] = {}

    def begin(self, grant: Grant, *, time_ms: int) -> Refusal | None:
        """Reserve the smallest amount for a new exchange, or return the refusal if over a limit.

        The grant must come from the latest state that this node has executed.
        """
        refusal = self._reserve(grant, EXCHANGE_USAGE_MIN, Counts(), time_ms)
        if refusal is None:
            self._accounts[grant.grant_id].in_progress += 1
        return refusal

    def enlarge(self, grant: Grant, amount: Counts, *, time_ms: int) -> Refusal | None:
        """Replace the minimal reservation with `amount`.

        Returns:
            None, or the refusal if a limit would be exceeded. The minimal reservation then remains.
        """
        return self._reserve(grant, amount, EXCHANGE_USAGE_MIN, time_ms)

    def reduce(self, grant_id: bytes, reserved: Counts) -> None:
        """Shrink an exchange's reservation from `reserved` to the smallest amount."""
        account = self._accounts[grant_id]
        account.total = account.total.minus(reserved).plus(EXCHANGE_USAGE_MIN)

    def end(self, grant_id: bytes, unused: Counts) -> None:
        """End an exchange, and release the `unused` amounts that no receipt counts."""
        account = self._accounts[grant_id]
        account.total = account.total.minus(unused)
        account.in_progress -= 1
        if not account.in_progress:
            del self._accounts[grant_id]

    def _reserve(
        self, grant: Grant, amount: Counts, reserved: Counts, time_ms: int
    ) -> Refusal | None:
        account = self._accounts.get(grant.grant_id) or _Account(grant.total)
        others = account.total.minus(reserved)
        refusal = check_limits(grant, others.minus(grant.total).plus(amount), time_ms=time_ms)
        if refusal is None:
            account.total = others.plus(amount)
            self._accounts[grant.grant_id] = account
        return refusal
