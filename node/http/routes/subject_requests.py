"""The routes for data subjects' requests, and the operations that the console shares with them."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated

from anyio.to_thread import run_sync
from fastapi import APIRouter, Path, Query

from contracts.catalogue import get_dataset
from contracts.subject_requests import Outcome, RequestDraft, SubjectRequestState
from ledger.errors import Malformed
from node.credentials.tokens import Token
from node.handlers.context import DepartmentContext
from node.handlers.data_access import log_data_access
from node.handlers.problems import PROBLEMS, Problem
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
)
from node.handlers.scope import check_scope, check_unscoped
from node.http.authorization import (
    App,
    DepartmentDep,
    Dpo,
    Portal,
    Reader,
    RequestPath,
    StewardOrDpo,
)
from node.http.routes.exchanges import load_exchange
from node.http.routes.my_data import authenticate_person
from node.http.routing import StrictRoute
from node.privacy.request_documents import Access, SubjectRequest
from node.privacy.subject_requests import RequestRefused

router = APIRouter(tags=["people"], route_class=StrictRoute)

PORTAL_ACTOR = "my-data"
"""The actor of the records that a portal writes for people."""


@contextmanager
def _as_problems() -> Iterator[None]:
    try:
        yield
    except Malformed as error:
        raise Problem("invalid-request", str(error)) from None
    except RequestRefused as error:
        if error.code in PROBLEMS:
            retry_after_ms = 1_000 if error.code in ("busy", "unknown-outcome") else None
            raise Problem(error.code, error.detail, retry_after_ms=retry_after_ms) from None
        raise Problem("refused", error.detail, code=error.code) from None


async def submit_for_person(
    department: DepartmentContext, id_token: str, draft: RequestDraft, access: Access | None = None
) -> SubjectRequest:
    """Submit the request of the person whom an ID token identifies. Idempotent. Raises Problem."""
    person = await authenticate_person(department, id_token)
    with _as_problems():
        return await department.subject_requests.submit(
            draft,
            origin="portal",
            actor=PORTAL_ACTOR,
            person=person,
            id_token=id_token,
            access=access,
        )


async def submit_letter(
    department: DepartmentContext, token: Token, draft: RequestDraft, identifiers: tuple[str, ...]
) -> SubjectRequest:
    """Enter a request that this department received by letter. Idempotent. Raises Problem."""
    _check_draft_scope(token, draft)
    with _as_problems():
        return await department.subject_requests.submit(
            draft, origin="letter", actor=token.name, identifiers=identifiers
        )


def get_request_state(department: DepartmentContext, request_id: str) -> SubjectRequestState:
    """Return the public state of a request from or to the department. Raises Problem."""
    state = department.subject_requests.get_state(bytes.fromhex(request_id))
    if state is None:
        raise Problem("not-found", f"{department.name} has no request {request_id}")
    return state


async def read_request(
    department: DepartmentContext, token: Token, state: SubjectRequestState
) -> SubjectRequest:
    """Log a staff member's access to a request's personal data, and return it. Raises Problem."""
    request = await _get_in_scope(department, token, state)
    if request.content is not None:
        await log_data_access(department, token, "", act="request-shown", about=state.request_id)
    return request


async def decide_request(
    department: DepartmentContext,
    token: Token,
    state: SubjectRequestState,
    outcome: Outcome,
    text: str,
) -> SubjectRequestState:
    """Decide a request, and return its new state. Idempotent. Raises Problem."""
    await _get_in_scope(department, token, state)
    with _as_problems():
        decided = await department.subject_requests.decide(state, outcome, text, actor=token.name)
    return decided.state


async def _get_in_scope(
    department: DepartmentContext, token: Token, state: SubjectRequestState
) -> SubjectRequest:
    """Return a request, or raise Problem if this department or this token may not read it."""
    request = await department.subject_requests.get(state)
    content = request.content
    is_own_report = content is not None and content.origin == "department"
    if state.body.addressee != department.name and not is_own_report:
        detail = f"only {state.body.addressee} may read or decide this request"
        raise Problem("refused", detail, code="not-the-addressee")
    _check_draft_scope(token, None if content is None else content.draft)
    return request


def _check_draft_scope(token: Token, draft: RequestDraft | None) -> None:
    if draft is None or draft.dataset is None:
        check_unscoped(token)
    else:
        check_scope(token, f"{draft.addressee}/{draft.dataset}")


# Routes.


@router.post("/my-data/requests")
async def submit_subject_request(
    department: DepartmentDep, _: Portal, payload: PortalRequestBody
) -> SubjectRequestView:
    """Submit the signed-in person's request. Its deadline runs even if the addressee is offline.

    While an equal request is open, that one is returned, so a retry is safe.
    """
    access = None
    if (given := payload.access) is not None:
        exchange_id = None if given.exchange_id is None else bytes.fromhex(given.exchange_id)
        grant_id, record_id = bytes.fromhex(given.grant_id), bytes.fromhex(given.record_id)
        access = Access(grant_id, record_id, exchange_id, given.time_ms)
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
    requests = await department.subject_requests.list_for_person(person)
    return OwnRequestList(items=[_to_view(department, request) for request in requests])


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
    draft, access = await run_sync(_build_rectification, department, token, exchange_id, payload)
    identifiers = () if payload.identifier is None else (payload.identifier,)
    with _as_problems():
        request = await department.subject_requests.submit(
            draft, origin="department", actor=token.name, identifiers=identifiers, access=access
        )
    return _summarize(department, request.state)


def _build_rectification(
    department: DepartmentContext, token: Token, exchange_id: str, payload: RectificationBody
) -> tuple[RequestDraft, Access]:
    """Return the request and the access for a consumer's rectification request. Blocks."""
    exchange, _ = load_exchange(department, token, exchange_id)
    if exchange.receipt_record is None:
        raise Problem("not-found", f"exchange {exchange_id} has no receipt")
    provider, name = exchange.dataset.split("/")
    dataset = get_dataset(department.node.view(), provider, name)
    if payload.identifier is None and dataset is not None and dataset.subject_field is not None:
        raise Problem("invalid-request", "identifier: name the person whose data seems wrong")
    grant_id, record_id = bytes.fromhex(exchange.grant_id), bytes.fromhex(exchange.receipt_record)
    return (
        RequestDraft("rectification", provider, payload.text, name, tuple(payload.fields)),
        Access(grant_id, record_id, bytes.fromhex(exchange_id), exchange.time_ms),
    )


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
    )
