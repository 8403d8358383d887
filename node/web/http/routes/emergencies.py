"""Emergency grant routes: declare, list, confirm and review."""

from fastapi import APIRouter

from contracts import emergencies as contract
from contracts.grants import get_grant
from contracts.state import emergencies_list
from node.web.handlers import emergencies
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.pagination import paginate
from node.web.handlers.schemas.sharing import (
    DryRunResult,
    EmergencyBody,
    EmergencyVerdict,
    GrantPage,
    GrantView,
    WriteResult,
)
from node.web.handlers.serializers import grant_view
from node.web.handlers.submit import write
from node.web.http.authorization import DepartmentDep, GrantPath, Reader, Steward
from node.web.http.parameters import Consistent, CursorQuery, LimitQuery, Options
from node.web.http.routing import StrictRoute

router = APIRouter(prefix="/emergencies", tags=["emergencies"], route_class=StrictRoute)


@router.post("", status_code=201)
async def declare_emergency(
    department: DepartmentDep,
    token: Steward,
    payload: EmergencyBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Declare an emergency as the consumer. The record ID in the response is the grant's ID."""
    return await emergencies.declare_emergency(department, token, payload, options)


@router.get("", dependencies=[Consistent])
def list_emergencies(
    department: DepartmentDep, token: Reader, cursor: CursorQuery = None, limit: LimitQuery = 100
) -> GrantPage:
    """List all emergency grants in ledger order."""
    now_ms = department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:

        def convert(grant_id: bytes) -> GrantView | None:
            grant_state = get_grant(view, grant_id)
            assert grant_state is not None, "a listed grant is in the state"
            if not token.covers(grant_state.request.dataset_name):
                return None
            return grant_view(view, grant_state, time_ms=now_ms)

        grant_ids = view.list_items(emergencies_list())
        items, next_cursor = paginate(department, grant_ids, cursor, limit, convert)
    return GrantPage(items=items, next=next_cursor)


@router.post("/{grant_id}/confirm")
async def confirm_emergency(
    department: DepartmentDep,
    token: Steward,
    grant_id: GrantPath,
    options: Options,
) -> WriteResult | DryRunResult:
    """Confirm an emergency as the provider, which activates the grant."""
    body = contract.EmergencyConfirm(bytes.fromhex(grant_id))
    return await write(department, token, options, kind="emergency.confirm", body=body)


@router.post("/{grant_id}/review")
async def review_emergency(
    department: DepartmentDep,
    token: Steward,
    grant_id: GrantPath,
    verdict: EmergencyVerdict,
    options: Options,
) -> WriteResult | DryRunResult:
    """Review an emergency as a co-approver, or as the provider if there is none.

    The verdict `unjustified` revokes the grant. `justified` is possible only after the grant has
    ended. Once the review is overdue, any other department may perform it.
    """
    body = contract.EmergencyReview(bytes.fromhex(grant_id), verdict.verdict, verdict.findings)
    return await write(department, token, options, kind="emergency.review", body=body)
