"""Submits, reads and decides data subjects' requests (`node.privacy.subject_requests`)."""

from collections.abc import Iterator
from contextlib import contextmanager

from anyio.to_thread import run_sync

from contracts.catalogue import get_dataset
from contracts.subject_requests import Outcome, RequestDraft, SubjectRequestState
from ledger.errors import Malformed
from node.credentials.tokens import Token
from node.handlers.access_logging import log_data_access
from node.handlers.context import DepartmentContext
from node.handlers.exchange_history import load_exchange
from node.handlers.my_data import authenticate_person
from node.handlers.problems import PROBLEMS, Problem
from node.handlers.schemas.subject_requests import RectificationBody
from node.handlers.scope import check_scope, check_unscoped
from node.privacy.request_documents import Access, SubjectRequest
from node.privacy.subject_requests import RequestRefused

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
    """Submit the request of the person whom an ID token identifies. Idempotent. Raises Problem.

    Args:
        access: An entry of her verified access log, or the result of `verify_own_access`.
    """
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


async def submit_rectification(
    department: DepartmentContext, token: Token, exchange_id: str, payload: RectificationBody
) -> SubjectRequest:
    """Ask a provider to rectify the data of an exchange. Idempotent. Raises Problem."""
    draft, access = await run_sync(_build_rectification, department, token, exchange_id, payload)
    identifiers = () if payload.identifier is None else (payload.identifier,)
    with _as_problems():
        return await department.subject_requests.submit(
            draft, origin="department", actor=token.name, identifiers=identifiers, access=access
        )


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
    grant_id = bytes.fromhex(exchange.grant_id)
    record_id = bytes.fromhex(exchange.receipt_record)
    return (
        RequestDraft("rectification", provider, payload.text, name, tuple(payload.fields)),
        Access(grant_id, record_id, bytes.fromhex(exchange_id), exchange.time_ms),
    )
