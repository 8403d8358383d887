"""Expires the periods that are due, and destroys what has expired (`contracts.retention`).

Each sweep compares the vault's scopes and the usage indexes with the certified state, and keeps no
state of its own. It therefore also completes an interrupted destruction, and destroys whatever a
restored backup brought back. A node sweeps at startup and then periodically, in a thread.
A restored vault stays locked until a sweep has seen the current ledger.
"""

from collections.abc import Callable, Sequence

from audit.usage_index import iter_state_list
from contracts.catalogue import RETENTION_DEFAULT_MS
from contracts.consortium import get_setting, is_retired
from contracts.grants import Grant, get_grant
from contracts.periods import period_end_ms
from contracts.retention import (
    Custodian,
    RetentionDestroyed,
    RetentionExpire,
    get_destroyed_until_ms,
    get_due_ms,
    get_holds,
    get_latest_expiry_ms,
    has_recounted,
    is_expired,
)
from contracts.state import INDEXES_LIST, View
from contracts.subject_requests import get_subject_request
from ledger.codec import Format
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.exchange.batcher import ACTOR, TIMEOUT_S
from node.exchange.vault import Scope, Vault
from node.privacy.consent_store import find_consent_end_ms, find_verified_ms
from node.privacy.request_store import UNRECORDED_MS, find_submitted_ms
from node.privacy.usage_index import UsageIndexer
from node.replica import ports
from node.runtime.node import Node, OutcomeUnknown
from node.system.periodic import run_periodically
from node.system.threads import in_thread

INTERVAL_S = 3_600.0
"""Time between sweeps, unless usage indexes are published more often."""

RETRY_S = 1.0
"""Time until the next sweep if this one recorded an expiry, or found no certified block."""

BARRIER_S = 3.0
"""Timeout of one attempt to confirm that a node with a restored vault has caught up."""


class RetentionEnforcer:
    """Enforces retention for one department on this node.

    Args:
        clear_caches: Functions that empty the in-memory caches of tag keys and tags.
    """

    def __init__(
        self,
        *,
        node: Node,
        author: RecordSigner,
        vault: Vault,
        indexer: UsageIndexer,
        clear_caches: Sequence[Callable[[], None]],
    ) -> None:
        self._node = node
        self._author = author
        self._vault = vault
        self._indexer = indexer
        self._clear_caches = clear_caches
        self._are_caches_stale = False

    async def run(self) -> None:
        """Call `poll` now and then periodically."""
        await run_periodically(self.poll, interval_s=INTERVAL_S)

    async def poll(self) -> float:
        """Sweep once, and return the seconds until the next sweep."""
        if self._vault.is_locked and not await self._node.certified_barrier(timeout_s=BARRIER_S):
            return RETRY_S
        settled_ms = self._indexer.settled_ms()
        if not settled_ms:
            return RETRY_S
        statement = await in_thread(self._prepare_statement, settled_ms)
        expiries = await in_thread(self._sweep_vault, settled_ms)
        if self._vault.is_locked:
            self._vault.unlock()
            expiries = await in_thread(self._sweep_vault, settled_ms)  # now also the consents
        if self._are_caches_stale:
            self._are_caches_stale = False
            for clear in self._clear_caches:
                clear()
        await self._indexer.remove_expired_stores()
        view = self._node.view()
        interval_s = min(INTERVAL_S, get_setting(view, "index-interval-ms") / 1_000)
        if is_retired(view, self._author.department):
            return interval_s  # it can record nothing, so the other party expires its grants
        if statement is not None:
            await self._submit("retention.destroyed", statement)
        for body in expiries:
            outcome = await self._submit("retention.expire", body)
            if isinstance(outcome, OutcomeUnknown):
                break
            if isinstance(outcome, ports.Accepted):
                interval_s = RETRY_S
        return interval_s

    def _prepare_statement(self, settled_ms: int) -> RetentionDestroyed | None:
        """Return what is true once this sweep has succeeded, or None if it is not new. Blocking."""
        view, department = self._node.view(), self._author.department
        custodian = Custodian(department, self._node.identity.node_id)
        stated_ms = max(1, get_destroyed_until_ms(view, custodian))
        providers = map(bytes.decode, iter_state_list(self._node.store.get, INDEXES_LIST))
        names = [department, *(name for name in providers if has_recounted(view, department, name))]
        expired_ms = {name: get_latest_expiry_ms(view, name) for name in names}
        pending = [name for name in names if expired_ms[name] >= stated_ms]
        until_ms = min([settled_ms, *map(self._indexer.get_horizon_ms, pending)])
        is_new = any(expired_ms[name] < until_ms for name in pending)
        return RetentionDestroyed(custodian.node_id, until_ms) if is_new else None

    def _sweep_vault(self, settled_ms: int) -> list[RetentionExpire]:
        """Destroy the expired scopes, and return the expiries that are due. Blocking."""
        department = self._author.department
        due: dict[bytes, RetentionExpire] = {}
        horizon_ms = self._indexer.get_horizon_ms(department)
        for scope in sorted(self._vault.scopes()):
            view = self._node.view()
            grant = get_grant(view, scope.owner)
            if grant is None or department not in (grant.request.provider, grant.consumer):
                if _has_lapsed(view, self._vault, scope, settled_ms):
                    self._destroy(scope)
                continue
            # Recounters need the provider's openings for as long as its latest index covers them.
            is_indexed = grant.request.provider == department and grant.subjects_epoch
            before_ms = horizon_ms if is_indexed else settled_ms
            if is_expired(view, grant, scope.period, before_ms=before_ms):
                self._destroy(scope)
            elif _is_due(view, grant, scope.period, settled_ms):
                until_ms = period_end_ms(view, scope.period)
                due[scope.owner] = RetentionExpire(scope.owner, scope.period, until_ms)
        return list(due.values())

    def _destroy(self, scope: Scope) -> None:
        self._vault.destroy(scope)
        self._are_caches_stale = True

    async def _submit(self, kind: str, body: Format) -> object:
        """Submit a record, and return the outcome.

        A rejection needs no handling: another node was first, or the next sweep tries again.
        """
        record = self._author.build(UnsignedRecord(kind, body, ACTOR)).to_bytes()
        return await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)


def _is_due(view: View, grant: Grant, period: int, time_ms: int) -> bool:
    if is_expired(view, grant, period) or get_holds(view, grant):
        return False
    return get_due_ms(view, grant, period) <= time_ms


def _has_lapsed(view: View, vault: Vault, scope: Scope, time_ms: int) -> bool:
    """Return True if a scope that belongs to none of the department's grants is past retention."""
    grant = get_grant(view, scope.owner)
    if grant is not None and is_expired(view, grant, scope.period, before_ms=time_ms):
        return True  # a portal stores the access that a person's request is about
    if scope.period:  # of requests that were refused because the grant is unknown or another's
        return period_end_ms(view, scope.period) + RETENTION_DEFAULT_MS <= time_ms
    if (request := get_subject_request(view, scope.owner)) is not None:
        is_abandoned = request.decision is None and is_retired(view, request.body.addressee)
        ended_ms = request.deadline_ms if is_abandoned else request.ended_ms
    elif vault.is_locked:  # the other cases read the vault, so they wait until it is unlocked
        return False
    elif (ended_ms := find_consent_end_ms(view, vault, scope.owner)) is None:  # never recorded
        stored_ms = find_submitted_ms(vault, scope.owner) or find_verified_ms(vault, scope.owner)
        return stored_ms is not None and stored_ms + UNRECORDED_MS <= time_ms
    return ended_ms is not None and ended_ms + get_setting(view, "request-retention-ms") <= time_ms
