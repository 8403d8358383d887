"""Exchange routes, through which applications fetch other departments' data."""

import asyncio
import json
from functools import partial
from typing import Annotated

from anyio.to_thread import run_sync
from fastapi import APIRouter, Header, Path, Query, Request, Response

from contracts.access_modes import check_query
from contracts.catalogue import QueryRefused, get_dataset
from contracts.exchanges import ExchangeRequest, check_exchange_request
from contracts.grants import get_grant
from contracts.refusals import REFUSALS
from ledger.records import parse_leaf
from ledger.store_keys import find_record, read_leaf
from node.credentials.tokens import Token
from node.exchange.consumer.client import DataRequest, DataResponse, encode_query
from node.exchange.consumer.idempotency import IdempotencyConflict
from node.exchange.errors import ExchangeRefused
from node.exchange.openings import build_bundle_openings
from node.exchange.request_query import parse_request_query
from node.exchange.spool import ResultDiscarded
from node.exchange.vault import ConsumerEntry
from node.handlers.context import DepartmentContext
from node.handlers.data_access import log_data_access
from node.handlers.identifiers import resolve_id
from node.handlers.ledger_reads import open_snapshot
from node.handlers.pagination import PAGE_ROWS_MAX
from node.handlers.problems import Problem, explain_failure
from node.handlers.schemas.sharing import (
    DryRunResult,
    ExchangePage,
    ExchangeRequestBody,
    ExchangeResult,
    ExchangeSummary,
    Hex32,
)
from node.handlers.scope import check_is_table, check_may_use, check_scope
from node.http.authorization import App, AppOrAuditor, Auditor, DepartmentDep
from node.http.consent_url import exchange_problem
from node.http.openapi_bodies import BYTES_TYPE, produces
from node.http.parameters import DryRunQuery, LimitQuery, ReasonQuery
from node.http.routes.proofs import build_bundle_response
from node.http.routing import StrictRoute
from node.storage.leveldb import StateView

router = APIRouter(prefix="/exchanges", tags=["exchanges"], route_class=StrictRoute)

PAGE_CHUNKS = 16
"""Maximum chunks in one response, about 4 MiB."""

TimeoutQuery = Annotated[
    int | None, Query(ge=100, le=600_000, description="timeout in milliseconds")
]

ExchangeKey = Annotated[
    str | None,
    Header(
        alias="Idempotency-Key",
        pattern=r"^[\x20-\x7e]{1,64}$",
        description=(
            "for ten minutes, a retry with the same key returns the same response and receipt"
        ),
    ),
]


@router.post("")
async def create_exchange(
    department: DepartmentDep,
    token: App,
    payload: ExchangeRequestBody,
    dry_run: DryRunQuery = False,
    timeout_ms: TimeoutQuery = None,
    idempotency_key: ExchangeKey = None,
) -> ExchangeResult | DryRunResult:
    """Fetch data under a grant. This node verifies the data against its certified receipt."""
    if len(payload.grant_id) < 64:
        payload.grant_id = resolve_id(department, payload.grant_id, what="grant", token=token)
    grant_state = get_grant(department.node.executed_view(), bytes.fromhex(payload.grant_id))
    if grant_state is None:
        raise Problem("not-found", f"there is no grant {payload.grant_id}")
    check_may_use(department.name, token, grant_state)
    check_is_table(department.node.executed_view(), grant_state)
    if dry_run:
        try:
            return _dry_run(department, token, payload)
        except QueryRefused as error:
            return DryRunResult(
                allowed=False, code="query-refused", detail=str(error), remedy=error.remedy
            )
    request = DataRequest(
        grant_id=grant_state.grant_id,
        purpose=payload.purpose,
        case=payload.case,
        query=payload.query,
        fields=None if payload.fields is None else tuple(payload.fields),
        actor=token.name,
        official=payload.actor or "",
        application=token.application,
    )
    timeout_s = (timeout_ms or department.node.config.http.wait_timeout_ms) / 1000
    try:
        if idempotency_key is None:
            received = await department.consumer.exchange(request, timeout_s=timeout_s)
        else:
            received = await department.idempotent_exchanges.exchange(
                request, idempotency_key, timeout_s=timeout_s
            )
    except IdempotencyConflict:
        raise Problem(
            "idempotency-key-reused", f"{idempotency_key} was used for another exchange"
        ) from None
    except ExchangeRefused as error:
        raise exchange_problem(department, request.grant_id, error) from None
    page = await _first_page(department, received, token.name)
    _check_token(department, token, received)
    return page


def _check_token(department: DepartmentContext, token: Token, received: DataResponse) -> None:
    """Discard the rows and raise Problem if the token became invalid during the request."""
    if not department.tokens.is_still_valid(token, department.node.clock.now_ms()):
        department.consumer.drop(received.exchange_id)
        detail = f"token {token.name} became invalid during exchange {received.exchange_id.hex()}"
        raise Problem("unknown-token", detail)


@router.get("")
async def list_exchanges(
    department: DepartmentDep,
    token: Auditor,
    case: Annotated[
        str | None, Query(min_length=1, max_length=200, description="the case number")
    ] = None,
    actor: Annotated[
        str | None,
        Query(min_length=1, max_length=200, description="the pseudonym of the requesting person"),
    ] = None,
    cursor: Annotated[
        Hex32 | None, Query(description="`next` from the previous page: an exchange ID")
    ] = None,
    limit: LimitQuery = 100,
    reason: ReasonQuery = "",
) -> ExchangePage:
    """List this node's exchanges for a case number or an actor, ordered by ID.

    The list includes denied and failed exchanges, and the blindings that open the receipts. Each
    page is first logged in a certified audit record, which omits the case and the actor.
    """
    if case is None and actor is None:
        raise Problem("invalid-request", "specify a case, an actor or both")
    limit = min(limit, department.node.config.http.page_max)
    after = bytes.fromhex(cursor or "")
    await department.vault.ready()
    page = await run_sync(
        partial(search_exchanges, department, token, case, actor, after=after, limit=limit)
    )
    secret = (case, actor, [_sensitive_values(item) for item in page.items])
    await log_data_access(department, token, reason, act="exchanges-shown", secret=secret)
    return page


def search_exchanges(
    department: DepartmentContext,
    token: Token,
    case: str | None,
    actor: str | None,
    *,
    after: bytes,
    limit: int,
) -> ExchangePage:
    """Return a page of this node's exchanges for a case number, an actor, or both. Blocks.

    The scan is bounded, so a page may be short or even empty and still have a cursor.

    Args:
        token: Only exchanges that this token may see are returned.
        after: The exchange ID after which the page starts.
    """
    if case is not None:
        requests = department.vault.find_requests("case", case, after=after)
    else:
        assert actor is not None, "the route requires a case or an actor"
        requests = department.vault.find_requests("actor", actor, after=after)
    items: list[ExchangeSummary] = []
    last = after
    with open_snapshot(department) as view:
        for scanned, (exchange_id, entry) in enumerate(requests):
            if scanned >= PAGE_ROWS_MAX:
                return ExchangePage(items=items, next=last.hex())
            if actor in (None, entry.actor) and _may_see(token, entry):
                summary = _summarize(view, exchange_id, entry)
                if token.covers(summary.dataset):
                    if len(items) >= limit:
                        return ExchangePage(items=items, next=last.hex())
                    items.append(summary)
            last = exchange_id
    return ExchangePage(items=items, next=None)


def _may_see(token: Token, entry: ConsumerEntry) -> bool:
    """Return whether the token's role may see an exchange. An application sees only its own."""
    return token.application in (None, entry.application)


def _summarize(view: StateView, exchange_id: bytes, entry: ConsumerEntry) -> ExchangeSummary:
    receipt, failed = entry.receipt_record, entry.failed
    location = None if receipt is None else find_record(view.reader.get, receipt)
    grant_state = get_grant(view, entry.grant_id)
    assert grant_state is not None, "every requested exchange has a grant"
    leaf = None if location is None else read_leaf(view.reader.get, location.leaf_index)
    return ExchangeSummary(
        exchange_id=exchange_id.hex(),
        grant_id=entry.grant_id.hex(),
        dataset=grant_state.request.dataset_name,
        receipt_record=None if receipt is None else receipt.hex(),
        height=0 if location is None else location.height,
        time_ms=parse_leaf(leaf).header.created_ms if leaf else failed.time_ms if failed else 0,
        case=entry.case,
        actor=entry.actor,
        application=entry.application,
        fields=list(entry.fields),
        query=json.loads(entry.query),
        blindings={
            role: blinding.hex()
            for role, blinding in (
                ("request", entry.request_blinding),
                ("response", entry.response_blinding),
                ("case", entry.case_blinding),
                ("actor", entry.actor_blinding),
            )
            if blinding is not None
        },
        failure=None if failed is None else explain_failure(failed.code, failed.detail),
    )


@router.get("/{exchange_id}")
async def get_exchange(
    department: DepartmentDep,
    token: AppOrAuditor,
    exchange_id: Annotated[Hex32, Path()],
    reason: ReasonQuery = "",
) -> ExchangeSummary:
    """Get one exchange that this node requested, with the blindings that open its receipt.

    An application sees only its own exchanges. Access to someone else's exchange is first logged
    in a certified audit record.
    """
    await department.vault.ready()
    summary, is_own = await run_sync(load_exchange, department, token, exchange_id)
    if not is_own:
        about, secret = bytes.fromhex(exchange_id), _sensitive_values(summary)
        await log_data_access(
            department, token, reason, act="exchanges-shown", about=about, secret=secret
        )
    return summary


@router.get("/{exchange_id}/bundle", **produces(BYTES_TYPE))
async def get_bundle(
    department: DepartmentDep,
    request: Request,
    token: AppOrAuditor,
    exchange_id: Annotated[Hex32, Path()],
    reason: ReasonQuery = "",
) -> Response:
    """Get the evidence bundle of an exchange that this node requested, without the content.

    It has the openings of request, case and official, so access is limited and logged as for the
    exchange itself. The acknowledgement follows an exchange within seconds.
    """
    await get_exchange(department, token, exchange_id, reason)
    exchange = bytes.fromhex(exchange_id)
    entry = await run_sync(department.vault.get, exchange)
    if not isinstance(entry, ConsumerEntry) or entry.receipt_record is None:
        raise Problem("not-found", f"exchange {exchange_id} has no receipt")
    openings = build_bundle_openings(entry)
    return await build_bundle_response(
        department, request, exchange, entry.receipt_record, openings
    )


def _sensitive_values(summary: ExchangeSummary) -> tuple[object, ...]:
    """Return the values of an exchange that must not appear in the audit record's reason."""
    return summary.case, summary.actor, summary.query.get("where"), summary.query.get("subjects")


def load_exchange(
    department: DepartmentContext, token: Token, exchange_id: str
) -> tuple[ExchangeSummary, bool]:
    """Return an exchange, and whether it is the caller's own. Raises Problem if not visible."""
    entry = department.vault.get(bytes.fromhex(exchange_id))
    if entry is None and department.vault.has_expired(bytes.fromhex(exchange_id)):
        raise Problem("retention-ended", f"the retention of exchange {exchange_id} has ended")
    if not isinstance(entry, ConsumerEntry) or not _may_see(token, entry):
        raise Problem("not-found", f"there is no exchange {exchange_id} that {token.name} may see")
    with open_snapshot(department) as view:
        summary = _summarize(view, bytes.fromhex(exchange_id), entry)
    check_scope(token, summary.dataset)
    is_own_token = entry.application is None and entry.app == token.name
    return summary, token.application is not None or is_own_token


@router.get("/{exchange_id}/rows")
async def get_exchange_rows(
    department: DepartmentDep,
    token: App,
    exchange_id: Annotated[Hex32, Path()],
    start: Annotated[int, Query(ge=0, lt=2**31, description="`next` from the previous page")],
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
    grant_state = get_grant(department.node.executed_view(), received.grant_id)
    assert grant_state is not None, "every received result has a grant"
    check_may_use(department.name, token, grant_state)
    timeout_s = department.node.config.http.wait_timeout_ms / 1000
    try:
        await department.consumer.check_grant_valid(
            received.grant_id, received.version, received.consents, timeout_s=timeout_s
        )
    except ExchangeRefused as error:
        raise exchange_problem(department, received.grant_id, error) from None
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
    return await asyncio.to_thread(_read_page, received, start)


def _read_page(received: DataResponse, start: int) -> ExchangeResult:
    """Read one page of a result. Blocks unless the result is small."""
    stop = min(start + PAGE_CHUNKS, received.chunks)
    chunks = [received.read_chunk(number) for number in range(start, stop)]
    return ExchangeResult(
        exchange_id=received.exchange_id.hex(),
        fields=list(chunks[0].fields),
        rows=[list(row) for chunk in chunks for row in chunk.rows],
        receipt_record=received.receipt_record.hex(),
        height=received.height,
        leaf_index=received.leaf_index,
        next=stop if stop < received.chunks else None,
        response_blinding=received.blinding.hex(),
        request_blinding=received.request_blinding.hex(),
    )


def _dry_run(
    department: DepartmentContext, token: Token, payload: ExchangeRequestBody
) -> DryRunResult:
    """Predict the provider's decision from the query and this node's copy of the ledger.

    Raises:
        QueryRefused: The query is not valid for this grant.
    """
    view = department.node.executed_view()
    grant_state = get_grant(view, bytes.fromhex(payload.grant_id))
    assert grant_state is not None
    now_ms = department.node.ledger_clock.now_ms()
    request = ExchangeRequest(
        version=1,
        ledger_id=department.node.ledger_id,
        grant_id=grant_state.grant_id,
        exchange_id=bytes(32),
        consumer=department.name,
        actor=bytes(32),
        grant_version=grant_state.version,
        purpose=payload.purpose,
        fields=tuple(payload.fields or grant_state.request.fields),
        query=encode_query(payload.query),
        request_blinding=bytes(32),
        case=bytes(32),
        created_ms=now_ms,
        application=token.application,
    )
    refusal = check_exchange_request(
        view, grant_state, request, provider=grant_state.request.provider, time_ms=now_ms
    )
    offered = get_dataset(view, grant_state.request.provider, grant_state.request.dataset)
    if refusal is None and offered is not None:
        refusal = check_query(
            grant_state.request, parse_request_query(request, grant_state, offered)
        )
    if refusal is None:
        return DryRunResult(allowed=True)
    remedy = REFUSALS[refusal.code].remedy
    return DryRunResult(allowed=False, code=refusal.code, detail=refusal.detail, remedy=remedy)
