"""Finds the vault's scopes that are due without reading the others, and destroys them.

The schedule (`node.replication.storage.scope_schedule`) only selects what to check. Whether a scope
is destroyed always depends on the current ledger. These rules keep a check from coming late:

1. A grant's periods fall due in order, and every sweep checks the oldest one of each grant. No date
   is stored that a hold, a deferral, a new retention or the other party's expiry could outdate.
2. A consent is queued by its end, not by its due date, so a change of
   `consent-retention-ms` applies at once.
3. Every sweep checks those whose end is unknown: the new and the unrecorded ones.
4. Only a withdrawal brings a known end forward. Every sweep reads the new withdrawals on the
   ledger, and checks those consents and the others of the same person and grant.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count, islice

import structlog

from contracts.calendars import DAY_MS
from contracts.catalogue import RETENTION_DEFAULT_MS
from contracts.consents import Consent, get_consent
from contracts.grants import Grant, get_grant
from contracts.periods import get_margin_ms, period_end_ms
from contracts.retention import (
    RetentionExpire,
    get_consent_retention_ms,
    get_due_ms,
    get_expiry,
    get_holds,
    is_expired,
)
from contracts.state import WITHDRAWALS_LIST, View
from ledger.store_keys import hash_key, list_item_key
from node.errors import NodeError
from node.gateway.exchange.sealed_copies.protocol import iter_holders
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.progress import Progress
from node.privacy.consent.store import find_consent_end_ms, find_verified_ms, list_related_consents
from node.replication.replica.errors import StoreCorrupt
from node.replication.runtime.node import Node
from node.replication.storage.scope_schedule import UNKNOWN, QueueEntry, Scope
from node.system.threads import in_thread

PAGE_SCOPES = 100
"""Number of scopes that are checked at a time. A sweep can be cancelled between pages."""

BACKLOG_CHECKS_MAX = 1_000
"""Maximum number of scopes that `find_earliest_due_ms` checks in each backlog."""

UNRECORDED_MS = 2 * DAY_MS
"""How long a consent is kept that never reached the ledger, such as during an outage."""

log = structlog.get_logger("concordat")


class VaultSweeper:
    """Sweeps one department's vault. Sweeps must not overlap.

    Args:
        on_destroy: Called in a thread after each destruction, even an interrupted one.
    """

    def __init__(
        self, node: Node, department: str, vault: Vault, *, on_destroy: Callable[[], None]
    ) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._schedule = vault.scopes.schedule
        self._on_destroy = on_destroy
        self._job = b"withdrawals" + node.ledger_id  # a successor ledger may have a shorter list

    # Grants' periods.

    async def sweep_periods(self, settled_ms: int) -> list[RetentionExpire]:
        """Destroy the periods that have expired, and return the expiries that are due."""
        oldest = self._schedule.iter_oldest_periods()

        def sweep_page() -> list[RetentionExpire | None]:
            page = islice(oldest, PAGE_SCOPES)
            return [self._sweep_grant(scope, settled_ms) for scope in page]

        expiries: list[RetentionExpire] = []
        while results := await in_thread(sweep_page):
            expiries += filter(None, results)
        return expiries

    def _sweep_grant(self, oldest: Scope, settled_ms: int) -> RetentionExpire | None:
        view = self._node.view()
        grant = get_grant(view, oldest.owner)
        expiry = None
        scope: Scope | None = oldest
        while scope is not None:
            period = scope.period
            if self._vault.scopes.is_destroyed(scope):  # the destruction was interrupted
                self._destroy(scope)
            elif not _has_passed(self._get_period_due_ms(view, grant, period), settled_ms):
                break
            elif grant is None or not self._is_party(grant):
                self._destroy(scope)
            elif not is_expired(grant, period):
                expiry = RetentionExpire(scope.owner, period, period_end_ms(view, period))
            else:
                self._destroy(scope)
            scope = self._schedule.get_next_period(scope)
        return expiry

    def _get_period_due_ms(self, view: View, grant: Grant | None, period: int) -> int | None:
        """Return when a period must be expired or, after that, destroyed. None under a hold."""
        expired_ms = None if grant is None else _get_expired_from_ms(view, grant, period)
        if grant is None or not self._is_party(grant):
            if grant is not None and self._department in iter_holders(view, grant):
                return expired_ms  # sealed copies last as long as their receipts
            # It holds refused requests.
            default_ms = period_end_ms(view, period) + RETENTION_DEFAULT_MS + get_margin_ms(view)
            return default_ms if expired_ms is None else min(default_ms, expired_ms)
        if expired_ms is not None:
            return expired_ms
        return None if get_holds(view, grant) else get_due_ms(view, grant, period)

    def _is_party(self, grant: Grant) -> bool:
        return self._department in (grant.request.provider, grant.consumer)

    # Consents.

    async def sweep_consents(self, settled_ms: int) -> bool:
        """Destroy the consents that are due.

        Returns:
            False if the vault is locked, or if damage prevented a check. A damaged scope is kept,
            because destroying a withdrawn consent could revive one that it replaced.
        """
        if self._vault.restore_state.is_locked:
            return False
        while await in_thread(self._queue_withdrawals):
            pass
        entries = self._schedule.iter_queue(until_ms=self._get_latest_due_end_ms(settled_ms))
        is_complete = True
        while page := await in_thread(lambda: list(islice(entries, PAGE_SCOPES))):
            if errors := await in_thread(self._sweep_page, page, settled_ms):
                is_complete = False
                log.error(
                    "retention skipped damaged consents",
                    count=len(errors),
                    error=str(errors[0]),
                )
        return is_complete

    def _get_latest_due_end_ms(self, time_ms: int) -> int:
        return max(UNKNOWN, time_ms - get_consent_retention_ms(self._node.view()))

    def _queue_withdrawals(self) -> bool:
        """Queue the consents that a page of withdrawals affects. Return False if there is none."""
        view, start = self._node.view(), self._vault.progress.get(self._job).seen_count
        page = list(islice(self._iter_withdrawals(start), PAGE_SCOPES))
        affected = []
        for consent in page:
            if self._vault.scopes.is_used(Scope(consent.consent_id, 0)):
                affected.append(consent)
                with suppress(StoreCorrupt):  # the consent's own check reports it
                    affected += list_related_consents(view, self._vault, consent)
        self._schedule.update_queue(QueueEntry(Scope(each.consent_id, 0)) for each in affected)
        self._vault.progress.put(self._job, Progress(start + len(page)))
        return bool(page)

    def _iter_withdrawals(self, start: int) -> Iterator[Consent]:
        for number in count(start):
            key = list_item_key(hash_key(WITHDRAWALS_LIST), number=number)
            if (consent_id := self._node.store.get(key)) is None:
                return
            consent = get_consent(self._node.view(), consent_id)
            assert consent is not None, "a listed consent is in the state"
            yield consent

    def _sweep_page(self, page: list[QueueEntry], settled_ms: int) -> list[StoreCorrupt]:
        """Destroy or requeue each entry, and return the errors of the checks that failed."""
        view = self._node.view()
        kept, errors = [], []
        for entry in page:
            scope = entry.scope
            if self._vault.scopes.is_destroyed(scope):
                if self._vault.scopes.is_used(scope):  # the destruction was interrupted
                    self._destroy(scope)
            else:
                try:
                    end_ms, due_ms = self._find_dates(view, scope, may_write=True)
                except StoreCorrupt as error:
                    errors.append(error)
                    kept.append(entry)
                    continue
                if _has_passed(due_ms, settled_ms):
                    self._destroy(scope)
                else:
                    kept.append(QueueEntry(scope, end_ms))
        self._schedule.update_queue(kept, remove=page)
        return errors

    def _find_dates(self, view: View, scope: Scope, *, may_write: bool) -> tuple[int, int | None]:
        """Return a scope's end or `UNKNOWN`, and when it must be destroyed or None."""
        vault, owner = self._vault, scope.owner
        if (grant := get_grant(view, owner)) is not None:  # an access that is dated in period 0
            return UNKNOWN, _get_expired_from_ms(view, grant, scope.period)
        if (end_ms := find_consent_end_ms(view, vault, owner)) is None:  # never recorded
            stored_ms = find_verified_ms(vault, owner)
            if stored_ms is None:  # its write is in progress, or was interrupted
                stored_ms = vault.scopes.get_first_seen_ms(scope)
            if stored_ms is None and may_write:
                vault.scopes.put_first_seen_ms(scope, self._node.clock.now_ms())
            kept_ms = UNRECORDED_MS + get_margin_ms(view)
            return UNKNOWN, None if stored_ms is None else stored_ms + kept_ms
        return end_ms, end_ms + get_consent_retention_ms(view)

    def _destroy(self, scope: Scope) -> None:
        try:
            self._vault.scopes.destroy(scope)
        finally:
            self._on_destroy()

    # Monitoring.

    def find_earliest_due_ms(self, now_ms: int) -> int | None:
        """Return the earliest due date that has passed, or None. Writes nothing. Blocking."""
        due = (each for each in self._iter_due_dates(now_ms) if each is not None and each <= now_ms)
        return min(due, default=None)

    def _iter_due_dates(self, now_ms: int) -> Iterator[int | None]:
        view, until_ms = self._node.view(), self._get_latest_due_end_ms(now_ms)
        for scope in self._schedule.iter_oldest_periods():
            yield self._get_period_due_ms(view, get_grant(view, scope.owner), scope.period)
        withdrawals = self._iter_withdrawals(self._vault.progress.get(self._job).seen_count)
        backlogs = (
            self._schedule.iter_queue(until_ms=UNKNOWN),
            self._schedule.iter_queue(from_ms=UNKNOWN + 1, until_ms=until_ms),
            (QueueEntry(Scope(each.consent_id, 0), each.ended_ms) for each in withdrawals),
        )
        for backlog in backlogs:
            for scope, _ in islice(backlog, BACKLOG_CHECKS_MAX):
                if not self._vault.scopes.is_used(scope):
                    continue
                try:
                    yield self._find_dates(view, scope, may_write=False)[1]
                except NodeError:  # it is locked or damaged, so only the ledger can tell
                    if (consent := get_consent(view, scope.owner)) is not None:
                        yield consent.ended_ms + get_consent_retention_ms(view)


def _get_expired_from_ms(view: View, grant: Grant, period: int) -> int | None:
    """Return the first Unix time after the block that expired a period, or None if none has."""
    expiry, from_ms = grant.expiry, None
    while expiry is not None and period <= expiry.period:
        from_ms = expiry.event.time_ms + 1
        expiry = get_expiry(view, grant, before_ms=expiry.event.time_ms)
    return from_ms


def _has_passed(due_ms: int | None, time_ms: int) -> bool:
    return due_ms is not None and due_ms <= time_ms
