"""Routes for the notices that follow a correction (`node.privacy.notices`)."""

from typing import Annotated

from fastapi import APIRouter, Depends, Path, Query, Request, Response

from node.credentials.tokens import Token
from node.handlers import notices
from node.handlers.disconnects import cancel_on_disconnect
from node.handlers.schemas.sharing import Hex32
from node.handlers.schemas.subject_requests import ConfirmedNotice, IdTokenBody, NoticePage
from node.http.authorization import AuditorOrDpo, DepartmentDep, Portal, require_role
from node.http.openapi_bodies import produces
from node.http.parameters import CursorQuery, LimitQuery
from node.http.routing import StrictRoute
from node.privacy.notices import NoticeStatus, ReceivedNotice

router = APIRouter(tags=["people"], route_class=StrictRoute)

Recipient = Annotated[Token, Depends(require_role("app", "steward", "dpo"))]
IdPath = Annotated[Hex32, Path()]


@router.get("/notices")
async def list_notices(
    department: DepartmentDep,
    token: Recipient,
    unconfirmed: bool = False,
    grant_id: Annotated[Hex32 | None, Query()] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> NoticePage:
    """List the notices that data which this department received was corrected, oldest first.

    An application sees only those of its own grants. Access by staff to identifiers is logged.
    """
    return await notices.list_notices(department, token, unconfirmed, grant_id, cursor, limit)


@router.get("/notices/{notice_id}")
async def get_notice(
    department: DepartmentDep, token: Recipient, notice_id: IdPath
) -> ReceivedNotice:
    """Get a notice. Access by staff to identifiers is logged."""
    return await notices.get_notice(department, token, notice_id)


@router.post("/notices/{notice_id}/confirm")
async def confirm_notice(
    department: DepartmentDep, token: Recipient, notice_id: IdPath
) -> ConfirmedNotice:
    """Confirm that the department has acted on a notice. Repeating it has no effect.

    The node signs with the department's record key. It writes no record, so this also works while
    the department is suspended or the holder is offline.
    """
    return await notices.confirm_notice(department, token, notice_id)


@router.get("/subject-requests/{request_id}/notices")
async def get_sent_notices(
    department: DepartmentDep, token: AuditorOrDpo, request_id: IdPath
) -> NoticeStatus:
    """Get whether a fulfilled request's notices were recorded in time.

    The holder's node that decided the request also lists the recipients, as the person sees them.
    """
    return await notices.get_sent_notices(department, token, request_id)


@router.post("/my-data/requests/{request_id}/notices")
async def get_my_notices(
    department: DepartmentDep, _: Portal, request_id: IdPath, payload: IdTokenBody
) -> NoticeStatus:
    """List who was notified of the signed-in person's correction, and who has confirmed."""
    return await notices.get_my_notices(department, request_id, payload.id_token)


@router.post("/my-data/requests/{request_id}/notices/proof", **produces("application/json"))
async def prove_my_notices(
    request: Request,
    department: DepartmentDep,
    token: Portal,
    request_id: IdPath,
    payload: IdTokenBody,
) -> Response:
    """Get the proof that no recipient was left out, for `concordat audit check` or `/verify`.

    It contains the person's request and her access log at the holder, which counts as a lookup. The
    node does not check the holder's part, so that the person sees for herself if it is invalid.
    """
    work = notices.prove_my_notices(department, token, request_id, payload.id_token)
    proof = await cancel_on_disconnect(request, work)
    return Response(proof, media_type="application/json")
