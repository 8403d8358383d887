"""Reads a grant's earlier versions, of which the state keeps only a summary."""

from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from contracts.catalogue import get_dataset
from contracts.emergencies import EmergencyStart
from contracts.grants import Grant, GrantAmend, GrantRequest, PartialApproval, intersect_approval
from contracts.row_filters import InvalidRowFilter, normalize_row_filter
from contracts.state import View, grant_events_list
from node.replication.storage.ledger_view import LedgerView, StoredRecord

REQUEST_KINDS = ("grant.request", "grant.amend", "emergency.start")
"""The kinds of records that request a version."""

_APPROVAL_KINDS = ("grant.approve", "grant.permit", "emergency.confirm")
_DISCARDING_KINDS = ("grant.refuse", "grant.retract", "grant.forbid")


class GrantVersion(NamedTuple):
    """A version of a grant.

    Attributes:
        record_id: Of the record that requested it.
        allowed: The requested terms, as narrowed by the approvals so far.
        approval: The record that put it in force, or None if it has never been.
    """

    number: int
    record_id: bytes
    requested: GrantRequest
    allowed: GrantRequest
    approval: StoredRecord | None = None
    is_refused: bool = False


def get_requested_terms(record: StoredRecord) -> GrantRequest:
    """Return the terms in a record of one of the `REQUEST_KINDS`."""
    body = record.body
    terms: GrantRequest = body.request if isinstance(body, GrantAmend | EmergencyStart) else body
    return terms


def list_versions(view: LedgerView, grant: Grant) -> list[GrantVersion]:
    """Return all requested versions of a grant, oldest first."""
    versions: list[GrantVersion] = []
    # At most one version is pending at a time, so every decision is about the last.
    for record in view.listed_records(grant_events_list(grant.grant_id)):
        kind = record.header.kind
        if kind in REQUEST_KINDS:
            terms = get_requested_terms(record)
            versions.append(GrantVersion(len(versions) + 1, record.record_id, terms, terms))
        elif kind in _DISCARDING_KINDS:
            versions[-1] = versions[-1]._replace(approval=None, is_refused=kind != "grant.retract")
        elif kind in _APPROVAL_KINDS:
            last = versions[-1]
            is_complete = last.number <= grant.version and grant.status != "requested"
            versions[-1] = last._replace(
                allowed=narrow_terms(view, last.allowed, getattr(record.body, "part", None)),
                approval=record if is_complete else None,
            )
    return versions


def narrow_terms(view: View, terms: GrantRequest, part: PartialApproval | None) -> GrantRequest:
    """Return what a valid approval leaves of some terms."""
    narrowed = terms if part is None else intersect_approval(terms, part)
    if isinstance(narrowed, str):
        return terms
    dataset = get_dataset(view, terms.provider, terms.dataset)
    if dataset is not None and narrowed.row_filter != terms.row_filter:
        with suppress(InvalidRowFilter):  # the dataset has since lost the field
            return replace(narrowed, row_filter=normalize_row_filter(narrowed.row_filter, dataset))
    return narrowed


def find_held_terms(view: LedgerView, grant: Grant, application: str | None) -> GrantRequest | None:
    """Return a grant's terms as an application last had them, or None if it never did.

    The first version counts even if it was not approved.
    """
    if application in (None, *grant.request.applications):
        return grant.request
    for version in reversed(list_versions(view, grant) if grant.version > 1 else ()):
        if version.approval is not None and application in version.allowed.applications:
            return version.allowed
    return None


def iter_row_filter_changes(view: LedgerView, grant: Grant) -> Iterator[StoredRecord]:
    """Yield the approvals that put another row filter in force than the last or the requested."""
    if grant.version == 1 and grant.original_request is None:
        return
    previous = None
    for version in list_versions(view, grant):
        if version.approval is not None:
            baselines = (version.requested, previous or version.requested)
            if any(each.row_filter != version.allowed.row_filter for each in baselines):
                yield version.approval
            previous = version.allowed
