"""A provider node's exact accounting against the limits of its grants.

The ledger counts an exchange with its receipt, after the source was read. Without reservations, a
burst of requests would pass a limit that allows only one of them, and the rejections of their
receipts would reveal something about the data. So each exchange is reserved before its source is
read, which also leaves capacity for the receipt of a read that fails or is refused.

The contract enforces the number of exchanges and the rate limit. Rows and bytes are checked here,
against what all of the department's nodes have used (`shared_usage`). A response is charged once it
is read, and the charge becomes part of that usage when its receipt is certified.
"""

import asyncio
from dataclasses import dataclass, field

from contracts.exchanges import Receipt
from contracts.grants import Grant, find_limit_refusal
from contracts.limits import Counts
from contracts.refusals import Refusal
from node.gateway.exchange.provider.shared_usage import SharedUsage, limits_amounts, needs_sharing

UNACCOUNTED = "; receipts whose exact amounts the provider lacks count at their rounded ones"


@dataclass(slots=True)
class _Account:
    """Usage of one grant.

    Attributes:
        exchanges: Those on the ledger and those in progress.
        unsettled: The charges for responses whose receipts are not certified yet. It counts
            each as one exchange.
        settled: Set, and replaced, whenever a charge is settled.
    """

    exchanges: int
    in_progress: int = 0
    unsettled: Counts = Counts()
    settled: asyncio.Event = field(default_factory=asyncio.Event)


class Reservations:
    """One node's reservations. A grant is in memory only while it has exchanges in progress."""

    def __init__(self, usage: SharedUsage) -> None:
        self._usage = usage
        self._accounts: dict[bytes, _Account] = {}

    async def begin(self, grant: Grant, *, time_ms: int) -> Refusal | None:
        """Reserve a new exchange, or return the refusal if a limit has been reached.

        The grant must come from the latest state that this node has executed.

        Raises:
            Unavailable: The vault cannot be read.
            RpcError: This node does not know the grant's usage yet.
        """
        amount_refusal = None
        if needs_sharing(grant):
            await self._usage.catch_up(grant)
            # This refusal gets no receipt, so it must not depend on responses that have none yet.
            least = Counts(rows=1, size_bytes=1)
            amount_refusal = await self._find_amount_refusal(grant, least, with_unsettled=False)
            grant = self._usage.reload(grant)
        account = self._accounts.get(grant.grant_id)
        if account is None:
            account = _Account(grant.exchanges)
        account.exchanges = max(account.exchanges, grant.exchanges)  # other nodes add receipts too
        reserved = Counts(account.exchanges - grant.exchanges + 1)
        refusal = find_limit_refusal(grant, reserved, time_ms=time_ms) or amount_refusal
        if refusal is None:
            account.exchanges += 1
            account.in_progress += 1
            self._accounts[grant.grant_id] = account
        return refusal

    async def charge(self, grant: Grant, amount: Counts) -> Refusal | None:
        """Charge a response's exact rows and bytes, or return the refusal if they do not fit.

        An amount of nothing always fits. Each charge must be followed by `settle`.
        """
        refusal = None
        if amount != Counts():
            refusal = await self._find_amount_refusal(grant, amount, with_unsettled=True)
        if refusal is None:
            account = self._accounts[grant.grant_id]
            account.unsettled = account.unsettled.plus(Counts(1, amount.rows, amount.size_bytes))
        return refusal

    def settle(
        self, grant: Grant, amount: Counts, receipt: Receipt | None, *, is_certified: bool
    ) -> None:
        """Make a charge final, or drop it if its receipt is not known to be certified.

        Args:
            receipt: None if it was settled with an earlier charge.
        """
        account = self._accounts[grant.grant_id]
        account.unsettled = account.unsettled.minus(Counts(1, amount.rows, amount.size_bytes))
        if is_certified:
            self._usage.record(grant, amount, receipt)
        if limits_amounts(grant):
            account.settled.set()
            account.settled = asyncio.Event()

    def end(self, grant_id: bytes, *, has_receipt: bool) -> None:
        """End an exchange. Without a receipt, its reservation is released."""
        account = self._accounts[grant_id]
        if not has_receipt:
            account.exchanges -= 1
        account.in_progress -= 1
        if not account.in_progress:
            del self._accounts[grant_id]

    async def _find_amount_refusal(
        self, grant: Grant, amount: Counts, *, with_unsettled: bool
    ) -> Refusal | None:
        """Refuse an amount that does not fit. If rounding decides, first try to learn more."""
        if not limits_amounts(grant):
            return None
        has_asked = False
        while True:
            account = self._accounts.get(grant.grant_id) or _Account(0)
            exact, unaccounted = self._usage.get(grant)
            exact = exact.plus(amount).plus(account.unsettled if with_unsettled else Counts())
            if (refusal := _find_quota_refusal(grant, exact)) is not None:
                return refusal
            if (refusal := _find_quota_refusal(grant, exact.plus(unaccounted))) is None:
                return None
            if account.unsettled.exchanges:  # the unaccounted receipts may be this node's own
                await account.settled.wait()
            elif has_asked:
                return Refusal(refusal.code, refusal.detail + UNACCOUNTED)
            else:
                await self._usage.exchange_subtotals(grant)
                has_asked = True


def _find_quota_refusal(grant: Grant, total: Counts) -> Refusal | None:
    amounts = Counts(0, total.rows, total.size_bytes)
    return grant.request.limits.find_quota_refusal(amounts, name=grant.grant_id.hex()[:16])
