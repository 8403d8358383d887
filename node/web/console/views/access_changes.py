"""Tells a consumer what has recently stopped or restored its access, or changed its datasets.

The changes are derived from the ledger on each request, so every node of a department shows the
same ones, and none is lost while a node is down.
"""

from collections.abc import Iterator
from functools import cache, partial
from typing import NamedTuple

from common.i18n import N_
from contracts.catalogue import DatasetVersion, DatasetWithdraw, get_dataset
from contracts.consortium import get_member
from contracts.governance import get_proposal
from contracts.grants import Grant, get_grant
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.system.scan_cache import cache_for_scans
from node.web.console.grant_cache import RECENT_MS, GrantCache
from node.web.console.views.dataset_changes import (
    DatasetChange,
    list_dataset_changes,
    list_versions_since,
)
from node.web.console.views.grant_history import get_action, get_comment, iter_history
from node.web.handlers.grant_versions import iter_row_filter_changes

HISTORY_ITEMS_MAX = 20_000
"""Grants and changes in the cache of histories. The others are read for each request."""

_DECISIONS = {
    "suspend": N_("Your grant was suspended"),
    "resume": N_("A suspension of your grant was lifted"),
    "revoke": N_("Your grant was revoked"),
    "unjustified": N_("Your emergency was ruled unjustified"),
}
_PROVIDER_VOTES = {
    "suspended": N_("The consortium has suspended the provider"),
    "active": N_("The consortium has reinstated the provider"),
    "retired": N_("The consortium has removed the provider"),
}
_CONSUMER_VOTES = {
    "suspended": N_("The consortium has suspended your department"),
    "active": N_("The consortium has reinstated your department"),
    "retired": N_("The consortium has removed your department"),
}
_CHANGED = N_("A dataset that you use has changed")
_FILTER_CHANGED = N_("A changed row filter changes the answers that your applications get")
_WITHDRAWN = N_("The dataset was withdrawn")
_EXPIRED = N_("Your emergency access has expired")
_ORIGIN_STOPPED = N_("The provider has lost access to a source of this dataset")
_ORIGIN_RESTORED = N_("A suspension of a source of this dataset was lifted")


class AccessChange(NamedTuple):
    """An event that stopped or restored access, or a new version of the dataset.

    Attributes:
        sentence: What happened, untranslated.
        department: Who decided it or proposed the vote. Empty if a deadline passed.
        reason: That department's reason.
        is_restoring: Whether an obstacle was lifted. Others may remain.
    """

    time_ms: int
    sentence: str
    department: str = ""
    reason: str = ""
    is_restoring: bool = False
    dataset_change: DatasetChange | None = None


def list_access_changes(
    view: LedgerView, grants: GrantCache, consumer: str, *, now_ms: int
) -> list[tuple[Grant, AccessChange]]:
    """Return the changes to a consumer's grants in the last `RECENT_MS`, newest first. Blocks."""
    finder = _ChangeFinder(view, now_ms)
    changes = [
        (grant, change)
        for grant in grants.recently_granted(view, consumer, now_ms=now_ms)
        for find in (
            finder.iter_direct,
            finder.iter_inherited,
            finder.iter_versions,
            finder.iter_filters,
        )
        for change in find(grant)
        if max(now_ms - RECENT_MS, grant.requested.time_ms) <= change.time_ms
        and change.time_ms <= grant.request.valid_until_ms
    ]
    return sorted(changes, key=lambda item: item[1].time_ms, reverse=True)


class _ChangeFinder:
    """Finds the causes of changes in one snapshot. Many grants can share a cause."""

    def __init__(self, view: LedgerView, now_ms: int) -> None:
        self._view, self._now_ms = view, now_ms
        self._find_cause = cache(partial(_find_cause, view, now_ms - RECENT_MS))
        self._list_versions = cache(self._read_versions)
        self._get_dataset = cache(partial(get_dataset, view))
        self._get_member = cache(partial(get_member, view))

    def iter_versions(self, grant: Grant) -> Iterator[AccessChange]:
        """Yield the changes to the declaration of a grant's dataset."""
        if grant.status == "revoked":
            return
        since_ms = max(self._now_ms - RECENT_MS, grant.requested.time_ms)
        provider = grant.request.provider
        versions = self._list_versions(provider, grant.request.dataset)
        for change in list_dataset_changes(versions, since_ms):
            yield AccessChange(change.new.time_ms, _CHANGED, provider, dataset_change=change)

    def iter_filters(self, grant: Grant) -> Iterator[AccessChange]:
        """Yield the approvals that changed a grant's row filter."""
        if grant.status != "revoked" and grant.decided.time_ms >= self._now_ms - RECENT_MS:
            yield from self._read_history(grant).filter_changes

    def iter_direct(self, grant: Grant) -> Iterator[AccessChange]:
        """Yield the changes to a grant, its dataset and its two parties."""
        request, emergency = grant.request, grant.emergency
        if grant.status == "suspended" or grant.decided.time_ms >= self._now_ms - RECENT_MS:
            yield from self._read_history(grant).decisions
        if grant.status == "revoked":
            return
        if emergency is not None and request.valid_until_ms <= self._now_ms:
            yield AccessChange(request.valid_until_ms, _EXPIRED)
        dataset = self._get_dataset(request.provider, request.dataset)
        if dataset is not None and dataset.status == "withdrawn":
            for change in self._find_cause(dataset.changed_height, request.dataset_name):
                yield change._replace(sentence=_WITHDRAWN)
        for name, votes in ((request.provider, _PROVIDER_VOTES), (grant.consumer, _CONSUMER_VOTES)):
            member = self._get_member(name)
            if member is not None and member.changed_height >= grant.requested.height:
                is_active = member.status == "active"
                for change in self._find_cause(member.changed_height, name):
                    yield change._replace(sentence=votes[member.status], is_restoring=is_active)

    def iter_inherited(self, grant: Grant) -> Iterator[AccessChange]:
        """Yield the changes to the grants from which a grant's dataset is derived."""
        pending, seen = [] if grant.status == "revoked" else [grant], set[bytes]()
        while pending:
            request = pending.pop().request
            dataset = self._get_dataset(request.provider, request.dataset)
            origin_ids = set(() if dataset is None else dataset.offer.derived_from) - seen
            seen |= origin_ids
            for origin in filter(None, (get_grant(self._view, each) for each in origin_ids)):
                pending.append(origin)
                if origin.status == "withdrawn":
                    event = origin.decided
                    yield AccessChange(
                        event.time_ms, _ORIGIN_STOPPED, event.department, origin.reason
                    )
                elif origin.status == "approved" and origin.request.valid_until_ms <= self._now_ms:
                    yield AccessChange(origin.request.valid_until_ms, _ORIGIN_STOPPED)
                for change in self.iter_direct(origin):
                    if change.sentence not in _CONSUMER_VOTES.values():  # the next grant's provider
                        sentence = _ORIGIN_RESTORED if change.is_restoring else _ORIGIN_STOPPED
                        yield change._replace(sentence=sentence)

    def _read_versions(self, provider: str, name: str) -> list[DatasetVersion]:
        dataset = self._get_dataset(provider, name)
        if dataset is None or dataset.version == 1:
            return []
        versions = reversed(self._view.dataset_versions(provider, name))
        return list_versions_since(versions, self._now_ms - RECENT_MS)

    def _read_history(self, grant: Grant) -> _History:
        dataset = self._get_dataset(grant.request.provider, grant.request.dataset)
        return _read_history(self._view, grant, dataset.document if dataset else None)


class _History(NamedTuple):
    """The changes that a grant's own records made, at any time."""

    decisions: tuple[AccessChange, ...]
    filter_changes: tuple[AccessChange, ...]


@cache_for_scans(
    HISTORY_ITEMS_MAX,
    size_of=lambda history: 1 + sum(map(len, history)),
    key=lambda _, grant, document: (grant.events, grant.decided, document),
)
def _read_history(view: LedgerView, grant: Grant, _document: bytes | None) -> _History:
    """Read a grant's records. They are cached under the hash of their list, so never stale.

    Args:
        _document: The hash of the dataset's description, by which row filters are compared.
    """

    def read_time_ms(record: StoredRecord) -> int:
        return view.read_block_header(record.height).time_ms

    decisions = tuple(
        AccessChange(
            read_time_ms(record),
            _DECISIONS[action],
            record.header.department,
            get_comment(record),
            is_restoring=action == "resume",
        )
        for record in iter_history(view, grant)
        if (action := get_action(record)) in _DECISIONS
    )
    filter_changes = tuple(
        AccessChange(read_time_ms(record), _FILTER_CHANGED, record.header.department)
        for record in iter_row_filter_changes(view, grant)
    )
    return _History(decisions, filter_changes)


def _find_cause(view: LedgerView, since_ms: int, height: int, target: str) -> list[AccessChange]:
    """Find the record in a recent block that withdrew a dataset or decided a vote on a member.

    Returns:
        One change without a sentence, or none if the block is older than `since_ms`.
    """
    block = view.find_block(height)
    if block is None or block.header.time_ms < since_ms:
        return []
    time_ms = block.header.time_ms
    kinds = ("dataset.withdraw", "consortium.propose", "consortium.ballot")
    for record in view.iter_records(block.record_leaves, kinds=kinds):
        author, body = record.header.department, record.body
        if isinstance(body, DatasetWithdraw) and f"{author}/{body.name}" == target:
            return [AccessChange(time_ms, "", author, body.reason)]
        proposal = get_proposal(view, getattr(body, "proposal_id", record.record_id))
        if (
            proposal is not None
            and (proposal.status, proposal.decided_height) == ("decided", height)
            and getattr(proposal.action, "department", None) == target
        ):
            return [AccessChange(time_ms, "", proposal.proposer, proposal.reason)]
    return []
