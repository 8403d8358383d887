"""Reads a grant's earlier versions, of which the state keeps only a summary."""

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
        approvers: The departments that have approved it, in that order.
    """

    number: int
    record_id: bytes
    requested: GrantRequest
    allowed: GrantRequest
    approval: StoredRecord | None = None
    is_refused: bool = False
    approvers: tuple[str, ...] = ()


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
                approvers=tuple(dict.fromkeys((*last.approvers, record.header.department))),
            )
    is_withdrawn = grant.status == "withdrawn" and grant.emergency is None
    if is_withdrawn and len(versions) == 1 and not _is_unanimous(view, versions[0]):
        return [versions[0]._replace(approval=None)]
    return versions


def _is_unanimous(view: LedgerView, version: GrantVersion) -> bool:
    """Return whether all approvers of that time had approved. A withdrawn grant does not say."""
    if version.approval is None:
        return False
    terms, time_ms = version.requested, view.read_block_header(version.approval.height).time_ms
    newest_first = reversed(view.dataset_versions(terms.provider, terms.dataset))
    offer = next(each.offer for each in newest_first if each.time_ms <= time_ms)
    return {terms.provider, *offer.co_approvers} <= set(version.approvers)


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
