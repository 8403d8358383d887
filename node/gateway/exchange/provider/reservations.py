"""A provider node's exact accounting against the limits of its grants.

The ledger counts an exchange with its receipt, after the source was read. Without reservations, a
burst of requests would pass a limit that allows only one of them, and the rejections of their
receipts would reveal something about the data. So each exchange is reserved before its source is
read, which also leaves capacity for the receipt of a read that fails or is refused.

Receipts round rows and bytes, so the node keeps the exact totals of each limited grant version in
its vault. A response is charged once it is read. The charge is on disk before the receipt is
submitted, and is refunded only if the receipt is known to be rejected.

Each node of a department counts for itself. Between the nodes, the contract enforces the number of
exchanges exactly, and rows and bytes by their lower bound.
"""

from dataclasses import dataclass

from contracts.grants import Grant, find_limit_refusal
from contracts.limits import Counts
from contracts.refusals import Refusal
from node.gateway.exchange.vault.grant_usage import ChargeStore


@dataclass(slots=True)
class _Account:
    """Usage of one grant.

    Attributes:
        exchanges: Those on the ledger and those in progress.
        unsettled: The charges for responses whose receipts are not certified yet.
    """

    exchanges: int
    in_progress: int = 0
    unsettled: Counts = Counts()


class Reservations:
    """One node's reservations. A grant is in memory only while it has exchanges in progress."""

    def __init__(self, charges: ChargeStore) -> None:
        self._charges = charges
        self._accounts: dict[bytes, _Account] = {}

    def begin(self, grant: Grant, *, time_ms: int) -> Refusal | None:
        """Reserve a new exchange, or return the refusal if a limit has been reached.

        The grant must come from the latest state that this node has executed.

        Raises:
            Unavailable: The vault cannot be read.
        """
        account = self._accounts.get(grant.grant_id)
        if account is None:
            account = _Account(grant.exchanges)
        account.exchanges = max(account.exchanges, grant.exchanges)  # other nodes add receipts too
        reserved = Counts(account.exchanges - grant.exchanges + 1)
        # This refusal gets no receipt, so it must not depend on responses that have none yet.
        settled = self._get_charged(grant).minus(account.unsettled)
        refusal = find_limit_refusal(grant, reserved, time_ms=time_ms)
        if refusal is None:
            refusal = _find_exact_quota_refusal(grant, settled.plus(Counts(rows=1, size_bytes=1)))
        if refusal is None:
            account.exchanges += 1
            account.in_progress += 1
            self._accounts[grant.grant_id] = account
        return refusal

    def charge(self, grant: Grant, amount: Counts) -> Refusal | None:
        """Charge a response's exact rows and bytes, or return the refusal if they do not fit."""
        total = self._get_charged(grant).plus(amount)
        refusal = _find_exact_quota_refusal(grant, total)
        if refusal is None:
            self._put_charged(grant, total)
            account = self._accounts[grant.grant_id]
            account.unsettled = account.unsettled.plus(amount)
        return refusal

    def settle(self, grant: Grant, amount: Counts, *, refund: bool) -> None:
        """Make a charge final, or refund it because its receipt was rejected."""
        account = self._accounts[grant.grant_id]
        account.unsettled = account.unsettled.minus(amount)
        if refund:
            self._put_charged(grant, self._get_charged(grant).minus(amount))

    def end(self, grant_id: bytes, *, has_receipt: bool) -> None:
        """End an exchange. Without a receipt, its reservation is released."""
        account = self._accounts[grant_id]
        if not has_receipt:
            account.exchanges -= 1
        account.in_progress -= 1
        if not account.in_progress:
            del self._accounts[grant_id]

    def _get_charged(self, grant: Grant) -> Counts:
        if not _limits_amounts(grant):
            return Counts()
        return self._charges.get(grant.grant_id, grant.version)

    def _put_charged(self, grant: Grant, total: Counts) -> None:
        if _limits_amounts(grant):
            self._charges.put(grant.grant_id, grant.version, total)


def _limits_amounts(grant: Grant) -> bool:
    return bool(grant.request.limits.rows_max or grant.request.limits.size_bytes_max)


def _find_exact_quota_refusal(grant: Grant, total: Counts) -> Refusal | None:
    return grant.request.limits.find_quota_refusal(total, name=grant.grant_id.hex()[:16])
