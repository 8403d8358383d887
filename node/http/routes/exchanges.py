"""Routes by which apps get other departments' data."""

import asyncio
import json
from typing import Annotated

from fastapi import APIRouter, Header, Path, Query
from starlette.concurrency import run_in_threadpool

from contracts.catalogue import QueryRefused, dataset
from contracts.exchanges import ExchangeRequest, admissible
from contracts.grants import grant
from contracts.refusals import REFUSALS
from ledger.records import parse_leaf
from ledger.store_keys import find_record, read_leaf
from node.credentials.tokens import Token
from node.exchange.consumer import DataRequest, DataResponse, query_bytes
from node.exchange.error_codes import FAILURES
from node.exchange.errors import ExchangeRefused
from node.exchange.idempotency import IdempotencyConflict
from node.exchange.response_builder import query_of, unnamed
from node.exchange.spool import Discarded
from node.exchange.vault import ConsumerEntry, NoData
from node.http.authorization import App, Asker, Auditor, ServiceDep, whole_id
from node.http.pagination import PAGE_ROWS_MAX, LimitQuery, snapshot_of
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import (
    AskedPage,
    DryRunResult,
    ExchangeFailure,
    ExchangeRequestBody,
    ExchangeResult,
    ExchangeSummary,
    Hex32,
)
from node.http.submit import DryRunQuery, ReasonQuery, record_look
from node.storage.leveldb import StateView
from node.tasks.department import Department

router = APIRouter(prefix="/exchanges", tags=["exchanges"], route_class=StrictRoute)

PAGE_CHUNKS = 16
"""Limit of the chunks in one answer, about 4 MiB."""

TimeoutQuery = Annotated[
    int | None, Query(ge=100, le=600_000, description="longest wait, milliseconds")
]

ExchangeKey = Annotated[
    str | None,
    Header(
        alias="Idempotency-Key",
        pattern=r"^[\x20-\x7e]{1,64}$",
        description="a retry with the same key gets the same answer and receipt, for ten minutes",
    ),
]


def check_scope(token: Token, dataset: str) -> None:
    """Raise Problem if the token may not be used for this dataset ("publisher/name")."""
    if token.datasets and dataset not in token.datasets:
        raise Problem("outside-scope", f"{token.name} may use {', '.join(token.datasets)}")


@router.post("")
async def exchange(
    service: ServiceDep,
    token: App,
    wanted: ExchangeRequestBody,
    dry_run: DryRunQuery = False,
    timeout_ms: TimeoutQuery = None,
    idempotency_key: ExchangeKey = None,
) -> ExchangeResult | DryRunResult:
    """Get data under a grant, checked by this node against its certified receipt."""
    if len(wanted.grant_id) < 64:
        wanted.grant_id = whole_id(service, wanted.grant_id, what="grant")
    known = grant(service.node.executed_view(), bytes.fromhex(wanted.grant_id))
    if known is None:
        raise Problem("not-found", f"there is no grant {wanted.grant_id}")
    check_scope(token, f"{known.request.provider}/{known.request.dataset}")
    if dry_run:
        try:
            return _verdict(service, wanted)
        except QueryRefused as error:
            return DryRunResult(
                allowed=False, code="query-refused", detail=str(error), remedy=error.remedy
            )
    asked = DataRequest(
        grant_id=known.grant_id,
        purpose=wanted.purpose,
        case=wanted.case,
        query=wanted.query,
        fields=None if wanted.fields is None else tuple(wanted.fields),
        actor=token.name,
        official=wanted.actor or "",
    )
    timeout_s = (timeout_ms or service.node.config.http.wait_timeout_ms) / 1000
    try:
        if idempotency_key is None:
            received = await service.consumer.exchange(asked, timeout_s=timeout_s)
        else:
            received = await service.retries.exchange(asked, idempotency_key, timeout_s=timeout_s)
    except IdempotencyConflict:
        raise Problem("key-reused", f"{idempotency_key} stands for another exchange") from None
    except ExchangeRefused as error:
        raise _problem(error) from None
    page = await _first_page(service, received, token.name)
    _check_token(service, token, received)
    return page


def _check_token(service: Department, token: Token, received: DataResponse) -> None:
    """Drop the rows and raise Problem if the token has ended since its request came."""
    if not service.tokens.still_count(token, service.node.clock.now_ms()):
        service.consumer.drop(received.exchange_id)
        detail = f"{token.name} has ended during exchange {received.exchange_id.hex()}"
        raise Problem("unknown-token", detail)


@router.get("")
async def find_exchanges(
    service: ServiceDep,
    token: Auditor,
    case: Annotated[
        str | None, Query(min_length=1, max_length=200, description="the case number")
    ] = None,
    actor: Annotated[
        str | None,
        Query(min_length=1, max_length=200, description="the pseudonym of the person who asked"),
    ] = None,
    cursor: Annotated[
        Hex32 | None, Query(description="`next` of the page before: an exchange id")
    ] = None,
    limit: LimitQuery = 100,
    reason: ReasonQuery = "",
) -> AskedPage:
    """List this node's exchanges under a case number or by an actor, by id, also refused and failed
    ones, with the blindings that open their receipts.

    Each page leaves a certified record on the ledger first, without the case or the actor.
    """
    if case is None and actor is None:
        raise Problem("invalid-request", "name a case, an actor or both")
    limit = min(limit, service.node.config.http.page_max)
    after = bytes.fromhex(cursor or "")
    page = await run_in_threadpool(requested, service, token, case, actor, after=after, limit=limit)
    secret = (case, actor, [_secret(each) for each in page.items])
    await record_look(service, token, reason, act="exchanges-shown", secret=secret)
    return page


def requested(
    service: Department,
    token: Token,
    case: str | None,
    actor: str | None,
    *,
    after: bytes,
    limit: int,
) -> AskedPage:
    """Return this node's exchanges under a case number, by an actor, or both. Blocks.

    token: the page has only exchanges that it may see. after: exchange id. limit: of the exchanges.
    A page reads a limited number of entries. So it may be short, or empty, and still have a cursor.
    """
    if case is not None:
        requests = service.vault.requested("case", case, after=after)
    else:
        assert actor is not None, "the route wants one of them"
        requests = service.vault.requested("actor", actor, after=after)
    items: list[ExchangeSummary] = []
    last = after
    with snapshot_of(service) as view:
        for looked_at, (exchange_id, entry) in enumerate(requests):
            if looked_at >= PAGE_ROWS_MAX:
                return AskedPage(items=items, next=last.hex())
            if actor in (None, entry.actor) and _may_see(token, entry):
                asked = _asked(view, exchange_id, entry)
                if not token.datasets or asked.dataset in token.datasets:
                    if len(items) >= limit:
                        return AskedPage(items=items, next=last.hex())
                    items.append(asked)
            last = exchange_id
    return AskedPage(items=items, next=None)


def _may_see(token: Token, entry: ConsumerEntry) -> bool:
    """Return whether the token's role allows it to see an exchange: an app sees only its own."""
    return token.role != "app" or entry.app == token.name


def _asked(view: StateView, exchange_id: bytes, entry: ConsumerEntry) -> ExchangeSummary:
    receipt, failed = entry.receipt_record, entry.failed
    place = None if receipt is None else find_record(view.reader.get, receipt)
    known = grant(view, entry.grant_id)
    assert known is not None, "what was asked for has its grant"
    leaf = None if place is None else read_leaf(view.reader.get, place.leaf_index)
    return ExchangeSummary(
        exchange_id=exchange_id.hex(),
        grant_id=entry.grant_id.hex(),
        dataset=f"{known.request.provider}/{known.request.dataset}",
        receipt_record=None if receipt is None else receipt.hex(),
        height=0 if place is None else place.height,
        time_ms=parse_leaf(leaf).header.created_ms if leaf else failed.time_ms if failed else 0,
        case=entry.case,
        actor=entry.actor,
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
        failure=None if failed is None else _failure(failed),
    )


def _failure(failed: NoData) -> ExchangeFailure:
    explained = REFUSALS.get(failed.code) or FAILURES.get(failed.code)
    remedy = "" if explained is None else explained.remedy
    return ExchangeFailure(code=failed.code, detail=failed.detail, remedy=remedy)


@router.get("/{exchange_id}")
async def show_exchange(
    service: ServiceDep,
    token: Asker,
    exchange_id: Annotated[Hex32, Path()],
    reason: ReasonQuery = "",
) -> ExchangeSummary:
    """Get one exchange that this node requested, with the blindings that open its receipt.

    An app sees only its own exchanges. A look at another's leaves a certified record on the ledger
    first.
    """
    shown, is_own = await run_in_threadpool(_one, service, token, exchange_id)
    if not is_own:
        about, secret = bytes.fromhex(exchange_id), _secret(shown)
        await record_look(service, token, reason, act="exchanges-shown", about=about, secret=secret)
    return shown


def _secret(shown: ExchangeSummary) -> tuple[object, ...]:
    """Return what the reason of a look at an exchange must not repeat."""
    return shown.case, shown.actor, shown.query.get("where")


def _one(service: Department, token: Token, exchange_id: str) -> tuple[ExchangeSummary, bool]:
    """Return an exchange, and whether this token asked for it. Raises Problem."""
    entry = service.vault.get(bytes.fromhex(exchange_id))
    if not isinstance(entry, ConsumerEntry) or not _may_see(token, entry):
        raise Problem("not-found", f"no exchange {exchange_id} that {token.name} may see")
    with snapshot_of(service) as view:
        shown = _asked(view, bytes.fromhex(exchange_id), entry)
    check_scope(token, shown.dataset)
    return shown, entry.app == token.name


@router.get("/{exchange_id}/rows")
async def more_rows(
    service: ServiceDep,
    token: App,
    exchange_id: Annotated[Hex32, Path()],
    start: Annotated[int, Query(ge=0, lt=2**31, description="`next` of the page before")],
) -> ExchangeResult:
    """Get the next rows of a large result, under the same receipt."""
    received = service.consumer.kept(bytes.fromhex(exchange_id), token.name)
    if received is None:
        raise Problem("not-found", f"no rows of {exchange_id} are kept for this app")
    if start >= received.chunks:
        detail = f"no page begins at {start}: `start` is `next` of the page before, not a row"
        raise Problem("not-found", detail)
    known = grant(service.node.executed_view(), received.grant_id)
    assert known is not None, "what came under a grant has it"
    check_scope(token, f"{known.request.provider}/{known.request.dataset}")
    timeout_s = service.node.config.http.wait_timeout_ms / 1000
    try:
        await service.consumer.check_standing(
            received.grant_id, received.version, timeout_s=timeout_s
        )
    except ExchangeRefused as error:
        raise _problem(error) from None
    try:
        page = await _page(received, start)
    except Discarded:
        raise Problem("not-found", f"rows of {exchange_id} are kept no longer") from None
    _check_token(service, token, received)
    if page.next is None:  # the app may ask again if this page is lost
        received.result.spare()
    return page


async def _first_page(service: ServiceDep, received: DataResponse, app: str) -> ExchangeResult:
    """Return the first chunks of a result, and keep it if it has more.

    Small results are not kept, so that many of them cannot displace another app's rows.
    """
    page = None
    try:
        page = await _page(received, 0)
    finally:
        if page is None or page.next is None:
            received.close()
    if page.next is not None:
        service.consumer.keep(received, app)
    return page


async def _page(received: DataResponse, start: int) -> ExchangeResult:
    """Return the next chunks of a result. Raises Discarded."""
    if received.result.is_small:
        return _read(received, start)
    return await asyncio.to_thread(_read, received, start)


def _read(received: DataResponse, start: int) -> ExchangeResult:
    """Return chunks of a result. Blocks unless it is small."""
    stop = min(start + PAGE_CHUNKS, received.chunks)
    answers = [received.answer(number) for number in range(start, stop)]
    return ExchangeResult(
        exchange_id=received.exchange_id.hex(),
        fields=list(answers[0].fields),
        rows=[list(row) for answer in answers for row in answer.rows],
        receipt_record=received.receipt_record.hex(),
        height=received.height,
        leaf_index=received.leaf_index,
        next=stop if stop < received.chunks else None,
        next_offset=received.next_offset,
        response_blinding=received.blinding.hex(),
        request_blinding=received.request_blinding.hex(),
    )


def _problem(error: ExchangeRefused) -> Problem:
    if error.code in ("busy", "no-leader"):
        return Problem(error.code, error.detail, retry_after_ms=1_000)
    if error.code in REFUSALS:
        return Problem("denied", error.detail, code=error.code)
    return Problem("exchange-failed", error.detail, code=error.code)


def _verdict(service: ServiceDep, wanted: ExchangeRequestBody) -> DryRunResult:
    """Predict the provider's decision from this node's copy of the ledger and the query.

    Raises QueryRefused.
    """
    view = service.node.executed_view()
    known = grant(view, bytes.fromhex(wanted.grant_id))
    assert known is not None
    now_ms = service.node.ledger_clock.now_ms()
    asked = ExchangeRequest(
        version=1,
        ledger_id=service.node.ledger_id,
        grant_id=known.grant_id,
        exchange_id=bytes(32),
        consumer=service.author.department,
        actor=bytes(32),
        grant_version=known.version,
        purpose=wanted.purpose,
        fields=tuple(wanted.fields or known.request.fields),
        query=query_bytes(wanted.query),
        request_blinding=bytes(32),
        case=bytes(32),
        created_ms=now_ms,
    )
    refusal = admissible(view, known, asked, provider=known.request.provider, time_ms=now_ms)
    offered = dataset(view, known.request.provider, known.request.dataset)
    if refusal is None and offered is not None:
        refusal = unnamed(query_of(asked, known, offered), known, offered)
    if refusal is None:
        return DryRunResult(allowed=True)
    remedy = REFUSALS[refusal.code].remedy
    return DryRunResult(allowed=False, code=refusal.code, detail=refusal.detail, remedy=remedy)
