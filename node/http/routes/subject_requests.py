"""The routes for data subjects' requests (`node.handlers.subject_requests`)."""

from typing import Annotated

from fastapi import APIRouter, Path, Query

from contracts.subject_requests import RequestDraft, SubjectRequestState
from node.handlers.context import DepartmentContext
from node.handlers.my_data import authenticate_person, verify_own_access
from node.handlers.schemas.sharing import Hex32
from node.handlers.schemas.subject_requests import (
    AccessReference,
    IdTokenBody,
    LetterBody,
    OwnRequestList,
    PortalRequestBody,
    RectificationBody,
    RequestDecisionBody,
    RequestTerms,
    SubjectRequestContent,
    SubjectRequestList,
    SubjectRequestSummary,
    SubjectRequestView,
    describe_gaps,
)
from node.handlers.subject_requests import (
    decide_request,
    get_request_state,
    read_request,
    submit_for_person,
    submit_letter,
    submit_rectification,
)
from node.http.authorization import (
    App,
    DepartmentDep,
    Dpo,
    Portal,
    Reader,
    RequestPath,
    StewardOrDpo,
)
from node.http.routing import StrictRoute
from node.privacy.request_documents import Access, SubjectRequest

router = APIRouter(tags=["people"], route_class=StrictRoute)


@router.post("/my-data/requests")
async def submit_subject_request(
    department: DepartmentDep, token: Portal, payload: PortalRequestBody
) -> SubjectRequestView:
    """Submit the signed-in person's request. Its deadline runs even if the addressee is offline.

    While an equal request is open, that one is returned, so a retry is safe. An `access` must be in
    her own access log, which the node fetches from the provider to check that.
    """
    access = None
    if (given := payload.access) is not None:
        exchange_id = None if given.exchange_id is None else bytes.fromhex(given.exchange_id)
        grant_id, record_id = bytes.fromhex(given.grant_id), bytes.fromhex(given.record_id)
        cited = Access(grant_id, record_id, exchange_id, given.time_ms)
        access = await verify_own_access(department, token, payload.id_token, cited)
    draft = _build_draft(payload, payload.addressee)
    return _to_view(
        department, await submit_for_person(department, payload.id_token, draft, access)
    )


@router.post("/my-data/requests/list")
async def list_own_requests(
    department: DepartmentDep, _: Portal, payload: IdTokenBody
) -> OwnRequestList:
    """List up to 50 requests that the signed-in person sent through this portal, with replies."""
    person = await authenticate_person(department, payload.id_token)
    requests, gaps = await department.subject_requests.list_for_person(person)
    items = [_to_view(department, request) for request in requests]
    return OwnRequestList(items=items, **describe_gaps(gaps))


@router.get("/subject-requests")
def list_subject_requests(
    department: DepartmentDep,
    _: Reader,
    decided: Annotated[bool, Query(description="list decided requests, latest first")] = False,
    sent: Annotated[bool, Query(description="list requests to other departments")] = False,
    limit: Annotated[int, Query(ge=1, le=10_000, description="maximum items")] = 500,
) -> SubjectRequestList:
    """List the open requests to this department, earliest deadline first, without personal data."""
    service = department.subject_requests
    states = service.list_by_deadline(is_decided=decided, is_sent=sent, limit=limit)
    return SubjectRequestList(items=[_summarize(department, state) for state in states])


@router.post("/subject-requests")
async def enter_subject_request(
    department: DepartmentDep, token: Dpo, payload: LetterBody
) -> SubjectRequestSummary:
    """Enter a request that this department received by letter. A retry is safe."""
    draft = _build_draft(payload, department.name)
    request = await submit_letter(department, token, draft, tuple(payload.identifiers))
    return _summarize(department, request.state)


@router.get("/subject-requests/{request_id}")
async def get_subject_request(
    department: DepartmentDep, token: StewardOrDpo, request_id: RequestPath
) -> SubjectRequestView:
    """Get a request with its personal data. The access is first logged in a certified record."""
    state = get_request_state(department, request_id)
    return _to_view(department, await read_request(department, token, state))


@router.post("/subject-requests/{request_id}/decision")
async def decide_subject_request(
    department: DepartmentDep,
    token: StewardOrDpo,
    request_id: RequestPath,
    payload: RequestDecisionBody,
) -> SubjectRequestSummary:
    """Fulfil or reject a request. Change the data in its source first. A retry is safe."""
    state = get_request_state(department, request_id)
    state = await decide_request(department, token, state, payload.outcome, payload.reply)
    return _summarize(department, state)


@router.post("/exchanges/{exchange_id}/rectification-requests")
async def request_rectification(
    department: DepartmentDep,
    token: App,
    exchange_id: Annotated[Hex32, Path()],
    payload: RectificationBody,
) -> SubjectRequestSummary:
    """Ask the provider to rectify data that this node received in an exchange. A retry is safe."""
    request = await submit_rectification(department, token, exchange_id, payload)
    return _summarize(department, request.state)


def _build_draft(terms: RequestTerms, addressee: str) -> RequestDraft:
    return RequestDraft(terms.kind, addressee, terms.text, terms.dataset, tuple(terms.fields))


def _summarize(department: DepartmentContext, state: SubjectRequestState) -> SubjectRequestSummary:
    return SubjectRequestSummary(
        request_id=state.request_id.hex(),
        kind=state.body.kind,
        author=state.event.department,
        addressee=state.body.addressee,
        status=department.subject_requests.get_status(state),
        opened_ms=state.event.time_ms,
        deadline_ms=state.deadline_ms,
        decided_ms=state.ended_ms,
    )


def _to_view(department: DepartmentContext, request: SubjectRequest) -> SubjectRequestView:
    reference = content_view = None
    if (access := request.access) is not None:
        reference = AccessReference(
            grant_id=access.grant_id.hex(),
            record_id=access.record_id.hex(),
            exchange_id=None if access.exchange_id is None else access.exchange_id.hex(),
            time_ms=access.time_ms,
        )
    if (content := request.content) is not None:
        content_view = SubjectRequestContent(
            origin=content.origin,
            identifiers=list(content.identifiers),
            represented_by=content.sender if content.is_represented else None,
            dataset=content.draft.dataset,
            fields=list(content.draft.fields),
            text=content.draft.text,
            access=reference,
        )
    is_addressee = request.state.body.addressee == department.name
    return SubjectRequestView(
        **_summarize(department, request.state).model_dump(),
        content=content_view,
        is_verified=request.is_verified if is_addressee else None,
        reply=request.reply,
        is_lost=request.is_lost,
    )
