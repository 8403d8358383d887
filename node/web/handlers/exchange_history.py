"""Finds the past exchanges that this node requested, and logs who was shown them."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from common.id_prefix import normalize_id
from contracts.grants import get_grant
from ledger.timestamps import format_time
from node.gateway.exchange.vault.entries import ConsumerEntry
from node.replication.runtime.department_rpc import list_siblings
from node.replication.storage.ledger_view import LedgerView
from node.system.threads import REQUEST_POOL, in_thread
from node.web.handlers.access_logging import log_data_access
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.ledger_search import find_exchange, parse_id
from node.web.handlers.pagination import PAGE_ROWS_MAX
from node.web.handlers.problems import Problem, explain_failure
from node.web.handlers.schemas.exchanges import ExchangePage, ExchangeSummary
from node.web.handlers.schemas.sharing import SearchResult
from node.web.handlers.scope import check_scope
from node.web.tokens import Token


async def list_exchanges(
    department: DepartmentContext,
    token: Token,
    case: str | None = None,
    actor: str | None = None,
    cursor: str | None = None,
    limit: int = 100,
    reason: str = "",
) -> ExchangePage:
    """List this node's exchanges for a case number or an actor, ordered by ID.

    Raises:
        Problem: Neither is given, or the access could not be logged on the ledger.
    """
    if case is None and actor is None:
        raise Problem("invalid-request", "specify a case, an actor or both")
    limit = min(limit, department.node.config.http.page_max)
    after = bytes.fromhex(cursor or "")
    await department.vault.ready()
    page = await in_thread(
        partial(search_exchanges, department, token, case, actor, after=after, limit=limit),
        executor=REQUEST_POOL,
    )
    secret = (case, actor, [_sensitive_values(item) for item in page.items])
    await log_data_access(department, token, reason, act="exchanges-shown", secret=secret)
    return page


async def look_up_exchanges(
    department: DepartmentContext, token: Token, text: str, *, limit: int, reason: str
) -> tuple[ExchangePage, SearchResult | None]:
    """Search for a case number, or else for an exchange's ID, and log the search once.

    Returns:
        The exchanges that this node requested. If there is none, also where the ledger has an
        exchange with this ID.

    Raises:
        Problem: The ID is ambiguous or outside the token's scope, or the search was not logged.
    """

    def search() -> tuple[ExchangePage, SearchResult | None, bytes | None]:
        page = search_exchanges(department, token, text, None, after=b"", limit=limit)
        prefix = parse_id(token, text)
        # The digits within a case number such as "A-20270131" are no ID.
        if page.items or page.next or prefix is None or prefix != normalize_id(text):
            return page, None, None
        exchange_id = prefix
        if len(prefix) < 64 and (found := find_exchange(department, token, prefix)):
            exchange_id = found.exchange_id or ""
        if len(exchange_id) < 64:
            return page, None, None
        try:
            page.items.append(load_exchange(department, token, exchange_id)[0])
        except Problem as problem:
            if problem.kind not in ("no-openings", "retention-ended"):
                raise
            return page, find_exchange(department, token, exchange_id), None
        return page, None, bytes.fromhex(exchange_id)

    await department.vault.ready()
    try:
        page, elsewhere, about = await in_thread(search, executor=REQUEST_POOL)
    except Problem as problem:
        if problem.kind != "outside-scope":  # the error reveals that no case has this number
            await log_data_access(department, token, reason, act="exchanges-shown", secret=text)
        raise
    secret = (None if about else text, [_sensitive_values(item) for item in page.items])
    await log_data_access(
        department, token, reason, act="exchanges-shown", about=about, secret=secret
    )
    return page, elsewhere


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
        requests = department.vault.entries.find_requests("case", case, after=after)
    else:
        assert actor is not None, "the caller requires a case or an actor"
        requests = department.vault.entries.find_requests("actor", actor, after=after)
    items: list[ExchangeSummary] = []
    other_nodes = [node_id.hex() for node_id in list_siblings(department.node, department.name)]
    build_page = partial(
        ExchangePage, gaps=department.vault.restore_state.list_gaps(), other_nodes=other_nodes
    )
    last = after
    with open_snapshot(department) as view:
        for scanned, (exchange_id, entry) in enumerate(requests):
            if scanned >= PAGE_ROWS_MAX:
                return build_page(items=items, next=last.hex())
            if actor in (None, entry.actor) and _may_see(token, entry):
                summary = _summarize(view, exchange_id, entry)
                if token.covers(summary.dataset):
                    if len(items) >= limit:
                        return build_page(items=items, next=last.hex())
                    items.append(summary)
            last = exchange_id
    return build_page(items=items, next=None)


def _may_see(token: Token, entry: ConsumerEntry) -> bool:
    """Return whether the token's role may see an exchange. An application sees only its own."""
    return token.application in (None, entry.application)


def _summarize(view: LedgerView, exchange_id: bytes, entry: ConsumerEntry) -> ExchangeSummary:
    receipt = entry.receipt_record
    failed = entry.failed
    record = None if receipt is None else view.find_record(receipt)
    grant_state = get_grant(view, entry.grant_id)
    assert grant_state is not None, "every requested exchange has a grant"
    time_ms = 0
    if record is not None:
        time_ms = record.header.created_ms
    elif failed is not None:
        time_ms = failed.time_ms
    blindings = {
        "request": entry.request_blinding,
        "response": entry.response_blinding,
        "case": entry.case_blinding,
        "actor": entry.actor_blinding,
    }
    return ExchangeSummary(
        exchange_id=exchange_id.hex(),
        grant_id=entry.grant_id.hex(),
        dataset=grant_state.request.dataset_name,
        receipt_record=None if receipt is None else receipt.hex(),
        height=0 if record is None else record.height,
        time_ms=time_ms,
        case=entry.case,
        actor=entry.actor,
        actor_kind=entry.actor_kind,
        application=entry.application,
        fields=list(entry.fields),
        query=json.loads(entry.query),
        blindings={role: value.hex() for role, value in blindings.items() if value is not None},
        failure=None if failed is None else explain_failure(failed.code, failed.detail),
    )


async def get_exchange(
    department: DepartmentContext, token: Token, exchange_id: str, reason: str = ""
) -> ExchangeSummary:
    """Get one exchange that this node requested, with the blindings that open its receipt."""
    async with reveal_exchange(department, token, exchange_id, reason) as summary:
        return summary


@asynccontextmanager
async def reveal_exchange(
    department: DepartmentContext, token: Token, exchange_id: str, reason: str
) -> AsyncIterator[ExchangeSummary]:
    """Yield an exchange to build a response from, and log the access unless that fails.

    Raises:
        Problem: The token may not see the exchange, or the access could not be logged.
    """
    await department.vault.ready()
    summary, is_own = await in_thread(
        load_exchange, department, token, exchange_id, executor=REQUEST_POOL
    )
    yield summary
    if not is_own:
        about = bytes.fromhex(exchange_id)
        secret = _sensitive_values(summary)
        await log_data_access(
            department, token, reason, act="exchanges-shown", about=about, secret=secret
        )


def _sensitive_values(summary: ExchangeSummary) -> tuple[object, ...]:
    """Return the values of an exchange that must not appear in the audit record's reason."""
    return summary.case, summary.actor, summary.query.get("where"), summary.query.get("subjects")


def load_exchange(
    department: DepartmentContext, token: Token, exchange_id: str
) -> tuple[ExchangeSummary, bool]:
    """Return an exchange, and whether it is the caller's own. Raises Problem if not visible."""
    entry = department.vault.entries.get(bytes.fromhex(exchange_id))
    if entry is None and department.vault.entries.has_expired(bytes.fromhex(exchange_id)):
        raise Problem("retention-ended", f"the retention of exchange {exchange_id} has ended")
    if not isinstance(entry, ConsumerEntry) or not _may_see(token, entry):
        # The ledger has no index by exchange id, so a lost exchange looks like an unknown one.
        detail = f"this node has no exchange {exchange_id} that {token.name} may see"
        for gap in department.vault.restore_state.list_gaps():
            start, end = format_time(gap.from_ms), format_time(gap.until_ms)
            detail += f"; a restore has lost this node's exchanges from {start} to {end}"
        if list_siblings(department.node, department.name):
            detail += f"; another node of {department.name} may have it"
        raise Problem("no-openings", detail)
    with open_snapshot(department) as view:
        summary = _summarize(view, bytes.fromhex(exchange_id), entry)
    check_scope(token, summary.dataset)
    is_own_token = entry.application is None and entry.app == token.name
    return summary, token.application is not None or is_own_token
