"""Tells a department what others have recently decided about its grants, datasets and requests.

The notices are derived from the ledger on each request, so every node of a department shows the
same ones, and none is lost while a node is down. `grant_notices` reads a grant's own records. This
module adds what happens around the grant: deadlines, changes to datasets, and votes on members.
"""

from collections.abc import Iterator
from functools import cache, partial

from common.i18n import N_
from contracts.catalogue import DatasetVersion, DatasetWithdraw, get_dataset
from contracts.consortium import get_member
from contracts.governance import get_proposal
from contracts.grants import Grant, get_grant
from node.replication.storage.ledger_view import LedgerView
from node.web.console.grant_cache import RECENT_MS, GrantCache, find_lapse_ms
from node.web.console.views.dataset_changes import list_dataset_changes, list_versions_since
from node.web.console.views.grant_notices import Notice, Wording, list_decisions

_PROVIDER_VOTES = {
    "suspended": Wording(N_("The consortium has suspended the provider"), "", "stops"),
    "active": Wording(N_("The consortium has reinstated the provider"), "", "restores"),
    "retired": Wording(N_("The consortium has removed the provider"), "", "stops"),
}
_CONSUMER_VOTES = {
    "suspended": Wording(N_("The consortium has suspended your department"), "", "stops"),
    "active": Wording(N_("The consortium has reinstated your department"), "", "restores"),
    "retired": Wording(
        N_("The consortium has removed your department"),
        N_("The consortium has removed the consumer"),
        "stops",
    ),
}
_CHANGED = Wording(N_("A dataset that you use has changed"))
_WITHDRAWN = Wording(N_("The dataset was withdrawn"), N_("The dataset was withdrawn"), "stops")
_EXPIRED = Wording(N_("Your emergency access has expired"), "", "stops")
_LAPSED = Wording(
    N_("Your request has lapsed, because its period ended before a decision"),
    N_("A request has lapsed, because its period ended before a decision"),
    "denies",
)
_UNCONFIRMED = Wording(
    N_("Your emergency request has lapsed without a confirmation"),
    N_("An emergency request has lapsed without a confirmation"),
    "denies",
)
_ORIGIN_CHANGES = {
    "stops": Wording(N_("The provider has lost access to a source of this dataset"), "", "stops"),
    "restores": Wording(N_("A suspension of a source of this dataset was lifted"), "", "restores"),
}


def list_notices(
    view: LedgerView, grants: GrantCache, department: str, *, now_ms: int
) -> list[tuple[Grant, Notice]]:
    """Return a department's notices of the last `RECENT_MS`, newest first. Blocks."""
    finder = _ChangeFinder(view, now_ms)
    notices = [
        (grant, notice)
        for grant in grants.recently_decided(view, department, now_ms=now_ms)
        for notice in list_decisions(view, grant)
        if notice.department != department
    ]
    notices += [
        (grant, notice)
        for grant in grants.recently_open(view, department, now_ms=now_ms)
        for notice in finder.list_changes(grant, department)
    ]
    recent = [
        (grant, notice)
        for grant, notice in notices
        if notice.time_ms >= now_ms - RECENT_MS and notice.get_sentence(grant, department)
    ]
    return sorted(recent, key=lambda item: item[1].time_ms, reverse=True)


class _ChangeFinder:
    """Finds the causes of changes in one snapshot. Many grants can share a cause."""

    def __init__(self, view: LedgerView, now_ms: int) -> None:
        self._view, self._now_ms = view, now_ms
        self._find_cause = cache(partial(_find_cause, view, now_ms - RECENT_MS))
        self._list_versions = cache(self._read_versions)
        self._get_dataset = cache(partial(get_dataset, view))
        self._get_member = cache(partial(get_member, view))

    def list_changes(self, grant: Grant, reader: str) -> list[Notice]:
        """Return what has happened around a grant while it was open."""
        changes = [*self._iter_direct(grant), *self._iter_deadlines(grant)]
        if reader != grant.consumer:
            return [each for each in changes if each.department != reader]
        if grant.status in ("approved", "suspended"):
            changes += [
                each
                for each in (*self._iter_inherited(grant), *self._iter_versions(grant))
                if grant.requested.time_ms <= each.time_ms <= grant.request.valid_until_ms
            ]
        return changes

    def _iter_versions(self, grant: Grant) -> Iterator[Notice]:
        """Yield the changes to the declaration of a grant's dataset."""
        since_ms = max(self._now_ms - RECENT_MS, grant.requested.time_ms)
        provider = grant.request.provider
        versions = self._list_versions(provider, grant.request.dataset)
        for change in list_dataset_changes(versions, since_ms):
            cause = change.new.document.hex()
            yield Notice(change.new.time_ms, _CHANGED, cause, provider, dataset_change=change)

    def _iter_direct(self, grant: Grant) -> Iterator[Notice]:
        """Yield the changes to a grant's dataset and its two parties, before the grant ended."""
        request, lapse_ms = grant.request, find_lapse_ms(self._view, grant) or 0
        was_granted = grant.status in ("approved", "suspended") or not lapse_ms
        end_ms = max(lapse_ms, request.valid_until_ms) if was_granted else lapse_ms
        events = []
        if (withdrawn := self._find_withdrawal_height(grant)) is not None:
            events.append((withdrawn, request.dataset_name, _WITHDRAWN))
        for name, votes in ((request.provider, _PROVIDER_VOTES), (grant.consumer, _CONSUMER_VOTES)):
            if (member := self._get_member(name)) is not None:
                events.append((member.changed_height, name, votes[member.status]))
        for height, target, wording in events:
            has_ended = height > grant.decided.height and not grant.open_terms
            has_ended |= withdrawn is not None and height > withdrawn
            if height >= grant.requested.height and not has_ended:
                notice = self._find_cause(height, target, wording)
                if notice is not None and notice.time_ms <= end_ms:
                    yield notice

    def _iter_deadlines(self, grant: Grant) -> Iterator[Notice]:
        """Yield the lapse of a request or the expiry of an emergency, unless it ended earlier."""
        if (lapse_ms := find_lapse_ms(self._view, grant)) is not None:
            notice = Notice(lapse_ms, _LAPSED if grant.emergency is None else _UNCONFIRMED)
        elif grant.emergency is not None:
            notice = Notice(grant.request.valid_until_ms, _EXPIRED)
        else:
            return
        end_ms = self._now_ms if grant.open_terms else grant.decided.time_ms
        if notice.time_ms <= end_ms:
            height = self._find_withdrawal_height(grant)
            if height is None or notice.time_ms < self._view.read_block_header(height).time_ms:
                yield notice

    def _find_withdrawal_height(self, grant: Grant) -> int | None:
        dataset = self._get_dataset(grant.request.provider, grant.request.dataset)
        return dataset.changed_height if dataset and dataset.status == "withdrawn" else None

    def _iter_inherited(self, grant: Grant) -> Iterator[Notice]:
        """Yield the changes to the grants from which a grant's dataset is derived."""
        pending, seen = [grant], set[bytes]()
        while pending:
            request = pending.pop().request
            dataset = self._get_dataset(request.provider, request.dataset)
            origin_ids = set(() if dataset is None else dataset.offer.derived_from) - seen
            seen |= origin_ids
            for origin in filter(None, (get_grant(self._view, each) for each in origin_ids)):
                pending.append(origin)
                if origin.status == "approved" and origin.request.valid_until_ms <= self._now_ms:
                    yield Notice(origin.request.valid_until_ms, _ORIGIN_CHANGES["stops"])
                for change in (*list_decisions(self._view, origin), *self._iter_direct(origin)):
                    wording = _ORIGIN_CHANGES.get(change.wording.effect or "")
                    # The origin's consumer is the next grant's provider, whose votes are reported.
                    if wording is not None and change.wording not in _CONSUMER_VOTES.values():
                        yield change._replace(wording=wording)

    def _read_versions(self, provider: str, name: str) -> list[DatasetVersion]:
        dataset = self._get_dataset(provider, name)
        if dataset is None or dataset.version == 1:
            return []
        versions = reversed(self._view.dataset_versions(provider, name))
        return list_versions_since(versions, self._now_ms - RECENT_MS)


def _find_cause(
    view: LedgerView, since_ms: int, height: int, target: str, wording: Wording
) -> Notice | None:
    """Find the record in a block that withdrew a dataset or decided a vote on a member.

    Returns:
        Its notice, or None if the block is older than `since_ms`.
    """
    block = view.find_block(height)
    if block is None or block.header.time_ms < since_ms:
        return None
    kinds = ("dataset.withdraw", "consortium.propose", "consortium.ballot")
    for record in view.iter_records(block.record_leaves, kinds=kinds):
        author, body = record.header.department, record.body
        build_notice = partial(Notice, block.header.time_ms, wording, record.record_id.hex())
        if isinstance(body, DatasetWithdraw) and f"{author}/{body.name}" == target:
            return build_notice(author, body.reason)
        proposal = get_proposal(view, getattr(body, "proposal_id", record.record_id))
        if (
            proposal is not None
            and (proposal.status, proposal.decided_height) == ("decided", height)
            and getattr(proposal.action, "department", None) == target
        ):
            return build_notice(proposal.proposer, proposal.reason)
    return None
