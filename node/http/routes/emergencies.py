"""Routes of emergency grants: declare, list, confirm and review."""

from fastapi import APIRouter

from contracts import emergencies as contract
from contracts.grants import grant
from contracts.state import emergencies_list
from ledger import store_keys
from ledger.store_keys import place_of
from node.http.authorization import GrantPath, Reader, ServiceDep, Steward
from node.http.pagination import Consistent, CursorQuery, LimitQuery, grant_view, page, snapshot_of
from node.http.routes.grants import requested
from node.http.routing import StrictRoute
from node.http.schemas.sharing import (
    DryRunResult,
    EmergencyBody,
    EmergencyVerdict,
    GrantPage,
    WriteResult,
)
from node.http.submit import Options, write

router = APIRouter(prefix="/emergencies", tags=["emergencies"], route_class=StrictRoute)


@router.post("", status_code=201)
async def declare_emergency(
    service: ServiceDep,
    token: Steward,
    wanted: EmergencyBody,
    options: Options,
) -> WriteResult | DryRunResult:
    """Declare an emergency as the consumer. The record id in the answer is the grant's id."""

    def body(first: contract.EmergencyStart | None) -> contract.EmergencyStart:
        request = requested(service, wanted, None if first is None else first.request)
        return contract.EmergencyStart(request, wanted.situation)

    return await write(service, token, options, kind="emergency.start", body=body)


@router.get("", dependencies=[Consistent])
def list_emergencies(
    service: ServiceDep, _: Reader, cursor: CursorQuery = None, limit: LimitQuery = 100
) -> GrantPage:
    """List all emergency grants in the order of the ledger."""
    now_ms = service.node.ledger_clock.now_ms()
    with snapshot_of(service) as view:

        def parse(_: bytes, grant_id: bytes) -> object:
            known = grant(view, grant_id)
            assert known is not None, "a listed grant is in the state"
            return grant_view(view, known, time_ms=now_ms)

        prefix = store_keys.LIST_ITEM + place_of(emergencies_list())
        items, following = page(service, view, prefix, cursor, limit, parse)
    return GrantPage(items=items, next=following)


@router.post("/{grant_id}/confirm")
async def confirm_emergency(
    service: ServiceDep,
    token: Steward,
    grant_id: GrantPath,
    options: Options,
) -> WriteResult | DryRunResult:
    """Confirm an emergency as the provider or a co-approver. This makes the grant active."""
    body = contract.EmergencyConfirm(bytes.fromhex(grant_id))
    return await write(service, token, options, kind="emergency.confirm", body=body)


@router.post("/{grant_id}/review")
async def review_emergency(
    service: ServiceDep,
    token: Steward,
    grant_id: GrantPath,
    verdict: EmergencyVerdict,
    options: Options,
) -> WriteResult | DryRunResult:
    """Judge an emergency as the provider or a co-approver. The grant ends if it was unjustified.

    Once the review is overdue, any other department may judge it. Then the grant ends.
    """
    body = contract.EmergencyReview(bytes.fromhex(grant_id), verdict.verdict, verdict.findings)
    return await write(service, token, options, kind="emergency.review", body=body)
