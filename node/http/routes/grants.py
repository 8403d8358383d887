"""Grant routes: request, decide and look up."""

from collections.abc import Sequence
from difflib import get_close_matches
from functools import partial
from typing import Annotated, Literal

import msgspec
from fastapi import APIRouter, Query

from contracts import grants as contract
from contracts.access_modes import default_modes
from contracts.catalogue import Dataset, get_dataset
from contracts.grants import has_ended, parse_grant
from contracts.limits import Hours, Limits, Rate
from contracts.row_filters import InvalidRowFilter, RowCondition, RowFilter, normalize_row_filter
from contracts.services import expand_fields
from contracts.state import grant_events_list, receipts_list
from contracts.vocabularies import get_current_terms
from ledger import store_keys
from ledger.store_keys import find_record, hash_key, read_leaf
from node.handlers.context import DepartmentContext
from node.handlers.identifiers import check_departments
from node.handlers.ledger_reads import open_snapshot
from node.handlers.pagination import paginate
from node.handlers.problems import Problem
from node.handlers.schemas.sharing import (
    Decision,
    DeferralBody,
    DryRunResult,
    GrantLimits,
    GrantPage,
    GrantRequestBody,
    GrantView,
    Name,
    PartialApprovalBody,
    RecordPage,
    RowFilterCondition,
    WriteResult,
)
from node.handlers.scope import get_visible_grant, may_see_grant
from node.handlers.serializers import grant_view, record_view
from node.handlers.submit import write
from node.http.authorization import DepartmentDep, GrantPath, Reader, ReaderOrApp, Steward
from node.http.parameters import Consistent, CursorQuery, LimitQuery, Options
from node.http.routing import StrictRoute

router = APIRouter(prefix="/grants", tags=["grants"], route_class=StrictRoute)

VersionQuery = Annotated[
    int,
    Query(ge=1, lt=2**63, description="the `pending.version` of the grant as you have read it"),
]

YEAR_MS = 365 * 86_400_000
"""Default validity period of a grant."""

CLOCK_SKEW_MS = 60_000
"""How far a clock may have moved backwards between two attempts of a request."""

_PREFIX = store_keys.STATE_VALUE + b"grant/"


@router.post("", status_code=201)
async def request_grant(
    department: DepartmentDep,
    token: Steward,
    payload: GrantRequestBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Request a grant from a provider. The record ID in the response is the grant's ID."""
    body = partial(build_grant_request, department, payload)
    return await write(department, token, options, kind="grant.request", body=body)


@router.get("", dependencies=[Consistent])
def list_grants(
    department: DepartmentDep,
    token: ReaderOrApp,
    consumer: Annotated[Name | None, Query()] = None,
    provider: Annotated[Name | None, Query()] = None,
    status: Annotated[
        Literal["requested", "approved", "suspended", "refused", "revoked", "withdrawn"] | None,
        Query(),
    ] = None,
    dataset: Annotated[Name | None, Query(description="the name, without the provider")] = None,
    application: Annotated[Name | None, Query(description="only grants that name it")] = None,
    ended: Annotated[
        bool | None,
        Query(description="filter by whether the grant has ended, for example by expiry"),
    ] = None,
    overdue: Annotated[
        bool | None, Query(description="filter by whether the decision is overdue")
    ] = None,
    awaiting: Annotated[
        Name | None,
        Query(description="only grants awaiting an action by this department; `me` for your own"),
    ] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> GrantPage:
    """List grants, with optional filters. An application sees only the grants that name it."""
    now_ms = department.node.ledger_clock.now_ms()
    if awaiting == "me":
        awaiting = department.name
    with open_snapshot(department) as view:
        check_departments(view, consumer, provider, awaiting)

        def parse(_: bytes, value: bytes) -> GrantView | None:
            grant_state = parse_grant(value)
            matches = (
                may_see_grant(token, department.name, grant_state)
                and consumer in (None, grant_state.consumer)
                and provider in (None, grant_state.request.provider)
                and status in (None, grant_state.status)
                and dataset in (None, grant_state.request.dataset)
                and application in (None, *grant_state.request.applications)
                and (ended is None or ended == has_ended(view, grant_state, time_ms=now_ms))
            )
            if awaiting is not None:
                upcoming = contract.get_next_action(view, grant_state, time_ms=now_ms)
                matches = matches and upcoming is not None and awaiting in upcoming.departments
            if not matches:
                return None
            item = grant_view(view, grant_state, time_ms=now_ms)
            return item if overdue in (None, item.overdue) else None

        items, next_cursor = paginate(department, view, _PREFIX, cursor, limit, parse)
    return GrantPage(items=items, next=next_cursor)


@router.get("/{grant_id}", dependencies=[Consistent])
def get_grant(department: DepartmentDep, token: ReaderOrApp, grant_id: GrantPath) -> GrantView:
    """Get one grant. `allows_exchange` says whether an exchange is possible now."""
    grant_state, view = get_visible_grant(department, token, grant_id), department.node.view()
    return grant_view(view, grant_state, time_ms=department.node.ledger_clock.now_ms())


@router.get("/{grant_id}/receipts", dependencies=[Consistent])
def list_receipts(
    department: DepartmentDep,
    token: Reader,
    grant_id: GrantPath,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> RecordPage:
    """List the receipt records under a grant, in ledger order."""
    get_visible_grant(department, token, grant_id)
    return _record_page(department, receipts_list(bytes.fromhex(grant_id)), cursor, limit)


@router.get("/{grant_id}/history", dependencies=[Consistent])
def list_grant_history(
    department: DepartmentDep,
    token: Reader,
    grant_id: GrantPath,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> RecordPage:
    """List every action on a grant, and who took it, in ledger order."""
    get_visible_grant(department, token, grant_id)
    return _record_page(department, grant_events_list(bytes.fromhex(grant_id)), cursor, limit)


def _record_page(
    department: DepartmentContext, list_key: bytes, cursor: str | None, limit: int
) -> RecordPage:
    """Return a page of records from one of the grant's lists."""
    with open_snapshot(department) as view:
        reader = view.reader

        def parse(_: bytes, item: bytes) -> object:
            location = find_record(reader.get, item[:32])
            assert location is not None, "a listed record is on the ledger"
            leaf = read_leaf(reader.get, location.leaf_index)
            return record_view(leaf, **location._asdict(), raw=None)

        prefix = store_keys.LIST_ITEM + hash_key(list_key)
        items, next_cursor = paginate(department, view, prefix, cursor, limit, parse)
    return RecordPage(items=items, next=next_cursor)


@router.post("/{grant_id}/amend")
async def amend_grant(
    department: DepartmentDep,
    token: Steward,
    grant_id: GrantPath,
    payload: GrantRequestBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Request a new version of a grant as its consumer, to change or renew it.

    The version takes effect on approval, so `valid_from_ms` may not be in the future.
    """

    def body(first_attempt: contract.GrantAmend | None) -> contract.GrantAmend:
        request = build_grant_request(
            department, payload, None if first_attempt is None else first_attempt.request
        )
        grant_state = contract.get_grant(department.node.view(), bytes.fromhex(grant_id))
        disclosure = (payload.disclosure, payload.deferred_until_ms)
        if grant_state is not None and disclosure in (
            (None, 0),
            (grant_state.request.disclosure, grant_state.disclosed_from_ms),  # as `GET` returns it
        ):
            unchanged = {
                name: getattr(grant_state.request, name) for name in contract.DISCLOSURE_FIELDS
            }
            request = msgspec.structs.replace(request, **unchanged)
        if grant_state is not None and payload.modes is None:
            request = msgspec.structs.replace(request, modes=grant_state.request.modes)
        if grant_state is not None and payload.row_filter is None:
            request = msgspec.structs.replace(request, row_filter=grant_state.request.row_filter)
        if grant_state is not None and payload.applications is None:
            applications = grant_state.request.applications
            request = msgspec.structs.replace(request, applications=applications)
        return contract.GrantAmend(bytes.fromhex(grant_id), request)

    return await write(department, token, options, kind="grant.amend", body=body)


@router.post("/{grant_id}/accept")
async def accept_grant(
    department: DepartmentDep,
    token: Steward,
    grant_id: GrantPath,
    options: Options,
    version: VersionQuery,
) -> WriteResult | DryRunResult:
    """Start the review of a pending version, as the provider."""
    body = contract.GrantAccept(bytes.fromhex(grant_id), version)
    return await write(department, token, options, kind="grant.accept", body=body)


@router.post("/{grant_id}/approve")
async def approve_grant(
    department: DepartmentDep,
    token: Steward,
    grant_id: GrantPath,
    options: Options,
    version: VersionQuery,
    part: PartialApprovalBody | None = None,
) -> WriteResult | DryRunResult:
    """Approve a pending version, as the provider or a co-approver. A body approves only part of it.

    The grant then allows what every approver has approved. `original_request` in
    `GET /v1/grants/{grant_id}` shows what the consumer requested.
    """
    grant_state = contract.get_grant(department.node.view(), bytes.fromhex(grant_id))
    approved_part = None
    if part is not None:
        if grant_state is None or grant_state.versions < version:
            raise Problem("not-found", f"this node has no version {version} of grant {grant_id}")
        request = (
            grant_state.latest_request
            if grant_state.pending is not None
            else grant_state.original_request or grant_state.request
        )
        approved_part = build_partial_approval(department, request, part)
    body = contract.GrantApprove(bytes.fromhex(grant_id), version, approved_part)
    return await write(department, token, options, kind="grant.approve", body=body)


@router.post("/{grant_id}/defer")
async def defer_grant(
    department: DepartmentDep,
    token: Steward,
    grant_id: GrantPath,
    payload: DeferralBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Change the end of a grant's deferral, as the provider or a co-approver."""
    body = contract.GrantDefer(bytes.fromhex(grant_id), payload.until_ms, payload.reason)
    return await write(department, token, options, kind="grant.defer", body=body)


def _add_reply_route(action: str, description: str) -> None:
    """Register a route that responds to a pending version with a reason."""

    async def reply(
        department: DepartmentDep,
        token: Steward,
        grant_id: GrantPath,
        decision: Decision,
        options: Options,
        version: VersionQuery,
    ) -> WriteResult | DryRunResult:
        body = contract.GrantReply(bytes.fromhex(grant_id), decision.reason, version)
        return await write(department, token, options, kind=f"grant.{action}", body=body)

    router.post(f"/{{grant_id}}/{action}", name=f"{action}_grant", description=description)(reply)


def _add_decision_route(action: str, description: str, *, kind: str = "") -> None:
    """Register a route that acts on a whole grant, by default with the record `grant.ACTION`."""
    kind, name = kind or f"grant.{action}", f"{action.replace('-', '_')}_grant"

    async def decide(
        department: DepartmentDep,
        token: Steward,
        grant_id: GrantPath,
        decision: Decision,
        options: Options,
    ) -> WriteResult | DryRunResult:
        body = contract.GrantDecision(bytes.fromhex(grant_id), decision.reason)
        return await write(department, token, options, kind=kind, body=body)

    router.post(f"/{{grant_id}}/{action}", name=name, description=description)(decide)


_add_reply_route("ask", "Ask the consumer for more information, as the provider or a co-approver.")
_add_reply_route("answer", "Answer an approver's question, as the consumer.")
_add_reply_route(
    "refuse", "Refuse a pending version with a reason, as the provider or a co-approver."
)
_add_reply_route(
    "retract", "Retract a pending version, as the consumer. The current version stays in force."
)
_add_decision_route("suspend", "Suspend a grant, as the provider or a co-approver.")
_add_decision_route(
    "resume", "Lift this department's suspension of a grant. Suspensions by others remain."
)
_add_decision_route("revoke", "Revoke a grant immediately, as the provider or a co-approver.")
_add_decision_route("withdraw", "Relinquish a grant, as the consumer.")
_add_decision_route(
    "hold",
    "Place a legal hold on a grant, as the provider or the consumer. Nothing expires under it.",
    kind="retention.hold",
)
_add_decision_route(
    "release-hold",
    "Release this department's legal hold on a grant. That of the other party remains.",
    kind="retention.release",
)


def build_grant_request(
    department: DepartmentContext,
    payload: GrantRequestBody,
    first_attempt: contract.GrantRequest | None,
) -> contract.GrantRequest:
    """Convert a request body to the contract's type, filling in defaults.

    Args:
        first_attempt: The first attempt of a retried request. Its start time is reused, unless that
            is in the future, which means that this is a different request.

    Raises:
        Problem: The purpose or legal basis is not in the vocabulary.
    """
    terms = get_current_terms(department.node.view())
    check_term("unknown-purpose", payload.purpose, terms.purposes)
    check_term("unknown-legal-basis", payload.legal_basis, terms.legal_bases)
    from_ms = payload.valid_from_ms
    if from_ms is None:
        from_ms = department.node.ledger_clock.now_ms()
        if first_attempt is not None and first_attempt.valid_from_ms < from_ms + CLOCK_SKEW_MS:
            from_ms = first_attempt.valid_from_ms
    until_ms = payload.valid_until_ms
    if until_ms is None:
        until_ms = min(from_ms + (payload.valid_for_ms or YEAR_MS), 2**63 - 1)
    dataset = get_dataset(department.node.view(), payload.provider, payload.dataset)
    fields = _convert_fields(payload.fields, dataset)
    modes = payload.modes or default_modes(
        dataset, limits_subjects=payload.limits.subjects_max > 0, fields=fields
    )
    return contract.GrantRequest(
        provider=payload.provider,
        dataset=payload.dataset,
        fields=fields,
        purpose=payload.purpose,
        description=payload.description,
        legal_basis=payload.legal_basis,
        legal_reference=payload.legal_reference,
        valid_from_ms=from_ms,
        valid_until_ms=until_ms,
        limits=_convert_limits(payload.limits),
        onward=payload.onward,
        applications=tuple(sorted(set(payload.applications or ()))),
        disclosure=payload.disclosure or "open",
        deferred_until_ms=payload.deferred_until_ms,
        modes=tuple(sorted(set(modes))),
        row_filter=_convert_row_filter(payload.row_filter, dataset),
    )


def _convert_fields(names: Sequence[str], dataset: Dataset | None) -> tuple[str, ...]:
    if dataset is None or dataset.service is None:
        return tuple(sorted(names))
    return expand_fields(dataset.service, names)


def _convert_row_filter(
    conditions: Sequence[RowFilterCondition] | None, dataset: Dataset | None
) -> RowFilter:
    """Return the canonical filter. An invalid one is left as it is, for the contract to refuse."""
    row_filter = tuple(
        RowCondition(each.field, each.operator, tuple(each.values)) for each in conditions or ()
    )
    try:
        return row_filter if dataset is None else normalize_row_filter(row_filter, dataset)
    except InvalidRowFilter:
        return row_filter


def _convert_limits(limits: GrantLimits) -> Limits:
    rate = None if limits.rate is None else Rate(limits.rate.exchanges, limits.rate.window_ms)
    hours = None
    if limits.hours is not None:
        hours = Hours(limits.hours.from_minute, limits.hours.until_minute, limits.hours.utc_offset)
    return Limits(
        exchanges_max=limits.exchanges_max,
        rows_max=limits.rows_max,
        size_bytes_max=limits.size_bytes_max,
        rate=rate,
        hours=hours,
        subjects_max=limits.subjects_max,
    )


def build_partial_approval(
    department: DepartmentContext, request: contract.GrantRequest, part: PartialApprovalBody
) -> contract.PartialApproval:
    """Convert a partial approval to the contract's type. Omitted values stay as requested."""
    limits = request.limits
    if part.limits is not None:
        converted = _convert_limits(part.limits)
        overrides = {name: getattr(converted, name) for name in part.limits.model_fields_set}
        limits = msgspec.structs.replace(limits, **overrides)
    until_ms = request.valid_until_ms if part.valid_until_ms is None else part.valid_until_ms
    dataset = get_dataset(department.node.view(), request.provider, request.dataset)
    fields = request.fields
    if part.fields is not None:
        # An operation stands only for those of its response fields that were requested.
        listed = {*request.fields, *part.fields}
        fields = tuple(name for name in _convert_fields(part.fields, dataset) if name in listed)
    return contract.PartialApproval(
        fields=fields,
        valid_until_ms=until_ms,
        limits=limits,
        onward=request.onward if part.onward is None else part.onward,
        modes=tuple(sorted(set(part.modes or request.modes))),
        row_filter=_convert_row_filter(part.row_filter, dataset),
    )


def check_term(code: str, term: str, vocabulary: Sequence[str]) -> None:
    """Raise Problem unless the term is known. The error suggests similar terms."""
    if term in vocabulary:
        return
    by_local_name = {name.partition(":")[2].lower(): name for name in vocabulary}
    similar = get_close_matches(term.rpartition(":")[2].lower(), by_local_name, n=3)
    hint = (
        f"did you mean {' or '.join(by_local_name[each] for each in similar)}?"
        if similar
        else (f"the vocabulary has {', '.join(vocabulary)}")
    )
    raise Problem("refused", f"{term}: {hint}", code=code)
