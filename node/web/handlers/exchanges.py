"""Fetches another department's rows for an application, and returns them in pages."""

from contracts.access_modes import find_query_refusal
from contracts.catalogue import QueryRefused, get_dataset
from contracts.exchanges import ExchangeRequest, find_request_refusal
from contracts.grants import Grant, get_grant
from contracts.refusals import REFUSALS
from contracts.row_filters import digest_row_filter
from node.gateway.exchange.consumer.client import DataRequest, encode_query
from node.gateway.exchange.consumer.data_response import DataResponse
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.request_query import parse_request_query
from node.gateway.exchange.spool import ResultDiscarded
from node.system.threads import in_thread
from node.web.handlers.catch_up import catch_up
from node.web.handlers.consent_url import exchange_problem
from node.web.handlers.context import DepartmentContext
from node.web.handlers.grant_choice import GrantSelector, choose_grant, retry_if_amended
from node.web.handlers.officials import check_may_state_official
from node.web.handlers.problems import Problem
from node.web.handlers.receipt_proofs import build_receipt_proof
from node.web.handlers.schemas.exchanges import ExchangeRequestBody, ExchangeResult
from node.web.handlers.schemas.sharing import DryRunResult
from node.web.handlers.scope import check_may_use
from node.web.tokens import Token

PAGE_CHUNKS = 16
"""Maximum chunks in one response, about 4 MiB."""


async def create_exchange(
    department: DepartmentContext,
    token: Token,
    payload: ExchangeRequestBody,
    dry_run: bool = False,
    timeout_ms: int | None = None,
    proof_from: int | None = None,
) -> ExchangeResult | DryRunResult:
    """Fetch data under a grant. This node verifies the data against its certified receipt.

    Args:
        proof_from: The tree size of the client's checkpoint, if it wants a proof of the receipt.
    """
    check_may_state_official(token, is_stated=payload.actor is not None, carrier="`actor`")
    if dry_run:
        await catch_up(department)  # no provider is asked that would know of a newer version
    fields = tuple(payload.fields or ())
    selector = GrantSelector.from_body(payload, fields=fields, query=payload.query)
    grant_state = await choose_grant(department, token, selector)
    if dry_run:
        try:
            return _dry_run(department, token, grant_state, payload)
        except QueryRefused as error:
            return DryRunResult(
                allowed=False, code="query-refused", detail=str(error), remedy=error.remedy
            )
    timeout_s = (timeout_ms or department.node.config.http.wait_timeout_ms) / 1000

    async def send(grant: Grant) -> DataResponse:
        request = DataRequest(
            grant_id=grant.grant_id,
            grant_version=grant.version,
            purpose=payload.purpose or grant.request.purpose,
            case=payload.case,
            query=payload.query,
            fields=fields or None,
            actor=token.name,
            official=payload.actor or "",
            application=token.application,
        )
        return await department.consumer.exchange(request, timeout_s=timeout_s)

    try:
        received = await retry_if_amended(department, token, selector, grant_state, send)
    except ExchangeRefused as error:
        raise exchange_problem(department, grant_state.grant_id, error) from None
    page = await _first_page(department, received, token.name)
    if proof_from is not None:
        record_id = received.receipt.record_id
        page.proof = await in_thread(build_receipt_proof, department, record_id, proof_from)
    _check_token(department, token, received)
    return page


def _check_token(department: DepartmentContext, token: Token, received: DataResponse) -> None:
    """Discard the rows and raise Problem if the token became invalid during the request."""
    if not department.tokens.is_still_valid(token, department.node.clock.now_ms()):
        department.consumer.drop(received.exchange_id)
        detail = f"token {token.name} became invalid during exchange {received.exchange_id.hex()}"
        raise Problem("unknown-token", detail)


async def get_exchange_rows(
    department: DepartmentContext, token: Token, exchange_id: str, start: int
) -> ExchangeResult:
    """Get the next rows of a large result, under the same receipt."""
    received = department.consumer.get_retained(bytes.fromhex(exchange_id), token.name)
    if received is None:
        raise Problem("not-found", f"no rows of {exchange_id} are stored for this application")
    if start >= received.chunks:
        detail = (
            f"no page starts at {start}; `start` is `next` from the previous page, not a row number"
        )
        raise Problem("not-found", detail)
    grant_state = get_grant(department.node.executed_view(), received.authorization.grant_id)
    assert grant_state is not None, "every received result has a grant"
    check_may_use(department.name, token, grant_state)
    timeout_s = department.node.config.http.wait_timeout_ms / 1000
    try:
        await department.consumer.check_grant_valid(received.authorization, timeout_s=timeout_s)
    except ExchangeRefused as error:
        raise exchange_problem(department, received.authorization.grant_id, error) from None
    try:
        page = await _get_page(received, start)
    except ResultDiscarded:
        raise Problem("not-found", f"the rows of {exchange_id} are no longer stored") from None
    _check_token(department, token, received)
    if page.next is None:  # the application may retry if this page is lost
        received.result.mark_evictable()
    return page


async def _first_page(
    department: DepartmentContext, received: DataResponse, app: str
) -> ExchangeResult:
    """Return the first page of a result, and retain the result if it has more pages.

    Single-page results are not retained, so that they cannot evict another application's rows.
    """
    page = None
    try:
        page = await _get_page(received, 0)
    finally:
        if page is None or page.next is None:
            received.close()
    if page.next is not None:
        department.consumer.retain(received, app)
    return page


async def _get_page(received: DataResponse, start: int) -> ExchangeResult:
    """Return the page that begins at chunk `start`.

    Raises ResultDiscarded if the result was evicted.
    """
    if received.result.is_small:
        return _read_page(received, start)
    return await in_thread(_read_page, received, start)


def _read_page(received: DataResponse, start: int) -> ExchangeResult:
    """Read one page of a result. Blocks unless the result is small."""
    stop = min(start + PAGE_CHUNKS, received.chunks)
    chunks = [received.read_chunk(number) for number in range(start, stop)]
    return ExchangeResult(
        exchange_id=received.exchange_id.hex(),
        grant_id=received.authorization.grant_id.hex(),
        grant_version=received.authorization.version,
        row_filter_digest=digest_row_filter(received.authorization.row_filter),
        fields=list(chunks[0].fields),
        rows=[list(row) for chunk in chunks for row in chunk.rows],
        receipt_record=received.receipt.record_id.hex(),
        height=received.receipt.height,
        leaf_index=received.receipt.leaf_index,
        next=stop if stop < received.chunks else None,
        response_blinding=received.receipt.response_blinding.hex(),
        request_blinding=received.receipt.request_blinding.hex(),
    )


def _dry_run(
    department: DepartmentContext, token: Token, grant_state: Grant, payload: ExchangeRequestBody
) -> DryRunResult:
    """Predict the provider's decision from the query and this node's copy of the ledger.

    Raises:
        QueryRefused: The query is not valid for this grant.
    """
    view = department.node.executed_view()
    now_ms = department.node.ledger_clock.now_ms()
    request = ExchangeRequest(
        version=1,
        ledger_id=department.node.ledger_id,
        grant_id=grant_state.grant_id,
        exchange_id=bytes(32),
        consumer=department.name,
        actor=bytes(32),
        grant_version=grant_state.version,
        purpose=payload.purpose or grant_state.request.purpose,
        fields=tuple(payload.fields or grant_state.request.fields),
        query=encode_query(payload.query),
        request_blinding=bytes(32),
        case=bytes(32),
        created_ms=now_ms,
        application=token.application,
    )
    refusal = find_request_refusal(
        view, grant_state, request, provider=grant_state.request.provider, time_ms=now_ms
    )
    offered = get_dataset(view, grant_state.request.provider, grant_state.request.dataset)
    if refusal is None and offered is not None:
        refusal = find_query_refusal(
            grant_state.request, parse_request_query(view, request, grant_state, offered)
        )
    if refusal is None:
        return DryRunResult(allowed=True)
    remedy = REFUSALS[refusal.code].remedy
    return DryRunResult(allowed=False, code=refusal.code, detail=refusal.detail, remedy=remedy)
