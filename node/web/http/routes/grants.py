"""Grant routes: request, decide and look up."""

from typing import Annotated, Literal

from fastapi import APIRouter, Query

from common.terms.grant_changes import Change, classify_change
from contracts import grants as contract
from contracts.grants import has_ended
from contracts.state import grant_events_list, receipts_list
from node.web.handlers import grants, renewals
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_dates import DateFilter
from node.web.handlers.grant_descriptions import get_grant_dataset
from node.web.handlers.id_resolution import check_departments
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.pagination import paginate
from node.web.handlers.record_descriptions import RecordDescriber
from node.web.handlers.schemas.sharing import (
    Decision,
    DeferralBody,
    DryRunResult,
    GrantPage,
    GrantRequestBody,
    GrantVersionsBody,
    GrantView,
    Name,
    PartialApprovalBody,
    RecordPage,
    RenewalResults,
    RenewalsBody,
    RenewalView,
    WriteResult,
)
from node.web.handlers.scope import get_visible_grant, may_see_grant
from node.web.handlers.serializers import grant_view
from node.web.handlers.submit import write
from node.web.http.authorization import DepartmentDep, GrantPath, Reader, ReaderOrApp, Steward
from node.web.http.parameters import (
    Consistent,
    CursorQuery,
    DryRunQuery,
    LimitQuery,
    Options,
    WaitQuery,
)
from node.web.http.routing import StrictRoute
from node.web.tokens import Token

router = APIRouter(prefix="/grants", tags=["grants"], route_class=StrictRoute)

VersionQuery = Annotated[
    int,
    Query(ge=1, lt=2**63, description="the `pending.version` of the grant as you have read it"),
]


@router.post("", status_code=201)
async def request_grant(
    department: DepartmentDep,
    token: Steward,
    payload: GrantRequestBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Request a grant from a provider. The record ID in the response is the grant's ID."""
    return await grants.request_grant(department, token, payload, options)


@router.post("/bulk/renew")
async def renew_grants(
    department: DepartmentDep,
    token: Steward,
    payload: RenewalsBody,
    wait: WaitQuery = "certified",
    dry_run: DryRunQuery = False,
) -> RenewalResults:
    """Ask to extend many grants on their current terms, as their consumer.

    Name each grant with its `version` in force. Each gets its own result, so check every `outcome`.
    Repeating the request is harmless, so it needs no `Idempotency-Key`.
    """
    until_ms = payload.valid_until_ms
    results = await renewals.request_renewals(
        department, token, payload.versions, until_ms=until_ms, dry_run=dry_run, wait=wait
    )
    return RenewalResults(items=list(map(_renewal_view, results)))


@router.post("/bulk/approve-renewals")
async def approve_renewals(
    department: DepartmentDep,
    token: Steward,
    payload: GrantVersionsBody,
    wait: WaitQuery = "certified",
    dry_run: DryRunQuery = False,
) -> RenewalResults:
    """Approve many renewals that change nothing but the dates, as the provider or a co-approver.

    Name each grant with its `pending.version`. Any other version, and one whose `pending.change`
    is not `renewal`, stays pending. Each grant gets its own result, so check every `outcome`.
    Repeating the request is harmless, so it needs no `Idempotency-Key`.
    """
    results = await renewals.approve_renewals(
        department, token, payload.versions, dry_run=dry_run, wait=wait
    )
    return RenewalResults(items=list(map(_renewal_view, results)))


def _renewal_view(result: renewals.RenewalResult) -> RenewalView:
    code, detail = result.reason, renewals.REASONS.get(result.reason or "")
    if (problem := result.problem) is not None:
        code = problem.code or problem.kind
        detail = f"{problem.definition.meaning} ({problem.detail})"
    return RenewalView(
        grant_id=result.grant_id,
        version=result.version,
        outcome=result.outcome,
        valid_until_ms=result.valid_until_ms,
        code=code,
        detail=detail,
        warnings=list(result.warnings),
    )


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
    change: Annotated[
        Change | None, Query(description="only grants with this `pending.change`")
    ] = None,
    ends_before_ms: Annotated[
        int | None, Query(ge=0, lt=2**63, description="only grants whose `end_ms` is at most this")
    ] = None,
    ends_after_ms: Annotated[
        int | None, Query(ge=0, lt=2**63, description="only grants whose `end_ms` is later")
    ] = None,
    used_since_ms: Annotated[
        int | None,
        Query(ge=0, lt=2**63, description="only grants whose `last_used_ms` is at least this"),
    ] = None,
    unused_since_ms: Annotated[
        int | None,
        Query(ge=0, lt=2**63, description="only grants whose `last_used_ms` is earlier, or null"),
    ] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> GrantPage:
    """List grants, with optional filters. An application sees only the grants that name it."""
    now_ms = department.node.ledger_clock.now_ms()
    if awaiting == "me":
        awaiting = department.name
    dates = DateFilter(
        ends_before_ms=ends_before_ms,
        ends_after_ms=ends_after_ms,
        used_since_ms=used_since_ms,
        unused_since_ms=unused_since_ms,
    )
    with open_snapshot(department) as view:
        check_departments(view, consumer, provider, awaiting)

        def convert(grant_state: contract.Grant) -> GrantView | None:
            matches = (
                may_see_grant(token, department.name, grant_state)
                and consumer in (None, grant_state.consumer)
                and provider in (None, grant_state.request.provider)
                and status in (None, grant_state.status)
                and dataset in (None, grant_state.request.dataset)
                and application in (None, *grant_state.request.applications)
                and (ended is None or ended == has_ended(view, grant_state, time_ms=now_ms))
                and (
                    change is None
                    or change == classify_change(grant_state, get_grant_dataset(view, grant_state))
                )
                and dates.matches(view, grant_state)
            )
            if matches and awaiting is not None:
                upcoming = contract.get_next_action(view, grant_state, time_ms=now_ms)
                matches = upcoming is not None and awaiting in upcoming.departments
            if not matches or (overdue and grant_state.pending is None):
                return None
            item = grant_view(view, grant_state, time_ms=now_ms)
            return item if overdue in (None, item.overdue) else None

        name = application or dataset or consumer or provider or status
        items, next_cursor = paginate(
            department, view.grants(), cursor, limit, convert, containing=name
        )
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
    return _record_page(department, token, receipts_list(bytes.fromhex(grant_id)), cursor, limit)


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
    return _record_page(
        department, token, grant_events_list(bytes.fromhex(grant_id)), cursor, limit
    )


def _record_page(
    department: DepartmentContext, token: Token, list_key: bytes, cursor: str | None, limit: int
) -> RecordPage:
    """Return a page of records from one of the grant's lists."""
    with open_snapshot(department) as view:
        convert = RecordDescriber(view, token, department.name).serialize
        records = view.listed_records(list_key)
        items, next_cursor = paginate(department, records, cursor, limit, convert)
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

    The version takes effect on approval, so `valid_from_ms` may not be in the future. `purpose`
    and `legal_basis` cannot change: request a new grant for others.
    """
    return await grants.amend_grant(department, token, grant_id, payload, options)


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
    return await grants.approve_grant(department, token, grant_id, options, version, part)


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
