"""An in-memory index of the grants that are active, await an action or have recently changed.

The ledger state has no such index. The first lookup scans all grants, and later lookups read only
the blocks added since. The index stays empty until it is first used.

A lookup returns every match. Callers select and count first, and only then show a part (`paging`).
"""

import threading
from collections.abc import Callable, Iterator
from functools import cache
from typing import NamedTuple

from contracts.calendars import DAY_MS
from contracts.catalogue import get_dataset
from contracts.consortium import get_setting
from contracts.grants import Grant, get_grant, get_next_action
from contracts.state import View, grant_events_list
from node.replication.storage.ledger_view import LedgerView

INCREMENTAL_LEAVES_MAX = 50_000
"""Number of new leaves above which a full rescan is faster than an incremental update."""

RECENT_MS = 14 * DAY_MS
"""How long the Inbox shows a decision or a change. Ended grants stay indexed that long."""

EXPIRED_SHOWN_MS = 90 * DAY_MS
"""How long a consumer is reminded of an expired grant. Such grants stay indexed that long."""

_KIND_PREFIXES = ("grant.", "emergency.", "retention.hold", "retention.release")


class _Summary(NamedTuple):
    """The fields of a grant that lookups filter on.

    Attributes:
        awaits_action: Whether a department has to act.
        is_undecided: Whether a version or an emergency has had no decision, even if none can come.
        end_ms: Unix time at which the grant expires or its request lapses, or of a final status.
        changed_ms: Unix time of its latest record.
        open_until_ms: Unix time from which the grant is neither active nor awaits an action.
        evict_at_ms: Unix time from which no lookup returns it.
    """

    consumer: str
    provider: str
    dataset: str
    awaits_action: bool
    is_approved: bool
    is_undecided: bool
    end_ms: int
    changed_ms: int
    open_until_ms: float
    evict_at_ms: float


def find_lapse_ms(view: View, grant: Grant) -> int | None:
    """Return the Unix time at which a pending version or unconfirmed emergency lapses, or None."""
    until_ms = grant.allowed_terms.valid_until_ms
    if grant.emergency is not None and grant.emergency.confirmed is None:
        return min(until_ms, grant.requested.time_ms + get_setting(view, "emergency-confirm-ms"))
    return None if grant.pending is None else until_ms


def _match_party(view: View, department: str) -> Callable[[_Summary], bool]:
    """Return a test of whether a department is a grant's consumer, provider or co-approver."""

    @cache
    def co_approves(provider: str, name: str) -> bool:
        dataset = get_dataset(view, provider, name)
        return dataset is not None and department in dataset.offer.co_approvers

    return lambda summary: (
        department in (summary.consumer, summary.provider)
        or co_approves(summary.provider, summary.dataset)
    )


class GrantCache:
    """Index of a ledger's open grants: active or awaiting action. Blocking and thread-safe."""

    def __init__(self) -> None:
        """Create an empty index, which the first lookup fills."""
        self._lock = threading.Lock()
        self._summaries: dict[bytes, _Summary] = {}
        self._legal_hold_ids: set[bytes] = set()  # a legal hold outlasts its grant
        self._tree_size: int | None = None

    def for_department(
        self, view: LedgerView, department: str, *, now_ms: int, until_ms: int
    ) -> Iterator[Grant]:
        """Yield a department's grants that await an action or expire before `until_ms`."""
        is_party = _match_party(view, department)
        return self._select(
            view,
            now_ms,
            lambda summary: (
                (summary.awaits_action or summary.end_ms < until_ms) and is_party(summary)
            ),
        )

    def involving(self, view: LedgerView, *departments: str, now_ms: int) -> Iterator[Grant]:
        """Yield the grants that one of these departments provides or holds."""
        return self._select(
            view,
            now_ms,
            lambda summary: summary.consumer in departments or summary.provider in departments,
        )

    def list_under_legal_hold(self, view: LedgerView, department: str) -> list[Grant]:
        """Return a department's grants that are under a legal hold, even if they have ended."""
        with self._lock:
            self._refresh(view)
            grant_ids = sorted(self._legal_hold_ids)
        grants = filter(None, (get_grant(view, grant_id) for grant_id in grant_ids))
        return [each for each in grants if department in (each.consumer, each.request.provider)]

    def between(
        self, view: LedgerView, consumer: str, provider: str, *, now_ms: int
    ) -> Iterator[Grant]:
        """Yield the approved grants from a provider to a consumer."""
        return self._select(
            view,
            now_ms,
            lambda summary: (
                summary.is_approved and (summary.consumer, summary.provider) == (consumer, provider)
            ),
        )

    def for_dataset(
        self, view: LedgerView, provider: str, name: str, *, now_ms: int
    ) -> Iterator[Grant]:
        """Yield the approved grants of a dataset."""
        return self._select(
            view,
            now_ms,
            lambda summary: (
                summary.is_approved and (summary.provider, summary.dataset) == (provider, name)
            ),
        )

    def recently_decided(
        self, view: LedgerView, department: str, *, now_ms: int
    ) -> Iterator[Grant]:
        """Yield a department's grants that have had a record in the last `RECENT_MS`."""
        is_party = _match_party(view, department)
        return self._select(
            view,
            now_ms,
            lambda summary: now_ms < summary.changed_ms + RECENT_MS and is_party(summary),
            include_ended=True,
        )

    def recently_open(self, view: LedgerView, department: str, *, now_ms: int) -> Iterator[Grant]:
        """Yield a department's own and undecided grants, including the recently ended."""
        is_party = _match_party(view, department)
        return self._select(
            view,
            now_ms,
            lambda summary: (
                (summary.is_undecided and is_party(summary))
                or (summary.consumer == department and now_ms < summary.end_ms + RECENT_MS)
            ),
            include_ended=True,
        )

    def ending(
        self, view: LedgerView, consumer: str, *, now_ms: int, until_ms: int
    ) -> Iterator[Grant]:
        """Yield a consumer's approved grants that end from `EXPIRED_SHOWN_MS` ago to `until_ms`."""
        return self._select(
            view,
            now_ms,
            lambda summary: (
                summary.is_approved and summary.consumer == consumer and summary.end_ms < until_ms
            ),
            include_ended=True,
        )

    def _select(
        self,
        view: LedgerView,
        now_ms: int,
        predicate: Callable[[_Summary], bool],
        *,
        include_ended: bool = False,
    ) -> Iterator[Grant]:
        """Yield the matching grants, and evict those that ended long ago."""
        with self._lock:
            self._refresh(view)
            expired_ids = [
                key for key, summary in self._summaries.items() if summary.evict_at_ms <= now_ms
            ]
            for grant_id in expired_ids:
                del self._summaries[grant_id]
            matches = [
                grant_id
                for grant_id, summary in self._summaries.items()
                if (include_ended or now_ms < summary.open_until_ms) and predicate(summary)
            ]
        for grant_id in matches:
            grant = get_grant(view, grant_id)
            if grant is not None:
                yield grant

    def _refresh(self, view: LedgerView) -> None:
        """Update the index from the blocks added since the last call."""
        tree_size = view.count_leaves()
        if self._tree_size is None or tree_size - self._tree_size > INCREMENTAL_LEAVES_MAX:
            self._summaries = {}
            for each in view.grants():
                self._index(view, each)
        else:
            new_leaves = range(self._tree_size, tree_size)
            for record in view.iter_records(new_leaves, kinds=_KIND_PREFIXES):
                grant = get_grant(view, record.grant_ids[0])
                if grant is not None:
                    self._index(view, grant)
        self._tree_size = max(tree_size, self._tree_size or 0)

    def _index(self, view: LedgerView, grant: Grant) -> None:
        self._summaries.pop(grant.grant_id, None)
        (self._legal_hold_ids.add if grant.holds else self._legal_hold_ids.discard)(grant.grant_id)
        awaited = get_next_action(view, grant, time_ms=0)
        request, lapse_ms = grant.request, find_lapse_ms(view, grant)
        is_granted = grant.status in ("approved", "suspended")
        end_ms = lapse_ms if lapse_ms and grant.status == "requested" else grant.end_ms
        open_until_ms: float = end_ms if is_granted else 0
        if awaited is not None:  # of the awaited actions, only confirming an emergency lapses
            open_until_ms = awaited.due_ms or 0 if awaited.action == "confirm" else float("inf")
        latest = view.read_listed_record(grant_events_list(grant.grant_id), grant.events.count - 1)
        changed_ms = view.read_block_header(latest.height).time_ms
        kept_ms = EXPIRED_SHOWN_MS if grant.status == "approved" else RECENT_MS
        evict_at_ms = max(open_until_ms, end_ms + kept_ms, changed_ms + RECENT_MS)
        if grant.pending is not None:  # its dataset's withdrawal is reported whenever it comes
            evict_at_ms = float("inf")
        self._summaries[grant.grant_id] = _Summary(
            consumer=grant.consumer,
            provider=request.provider,
            dataset=request.dataset,
            awaits_action=awaited is not None,
            is_approved=grant.status == "approved",
            is_undecided=grant.pending is not None or grant.status == "requested",
            end_ms=end_ms,
            changed_ms=changed_ms,
            open_until_ms=open_until_ms,
            evict_at_ms=evict_at_ms,
        )
