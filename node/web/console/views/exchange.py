"""The exchange page: the timeline of an exchange or of a case's exchanges, with remedies."""

import re
from collections.abc import Sequence
from dataclasses import dataclass

from anyio.to_thread import run_sync

from node.replication.storage.ledger_view import StoredRecord
from node.web.console.page_context import PageContext, PageResponse, WebPage, invalid_form
from node.web.handlers.context import DepartmentContext
from node.web.handlers.exchange_follow_ups import COST_MAX, FollowUpFinder, ScanBudget
from node.web.handlers.exchange_history import get_exchange, list_exchanges
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.exchanges import ExchangeSummary

SHOWN_MAX = 20
"""Maximum number of exchanges of a case on one page."""


@dataclass(frozen=True, slots=True)
class ExchangeTimeline:
    """The steps of an exchange. Times are Unix milliseconds, or None if the step was not reached.

    Attributes:
        receipt_ms: When the provider signed the receipt.
        certified_ms: Time of the receipt's block.
        end_ms: Time of the block with the consumer's acknowledgement or the provider's void.
        void_reason: Empty unless the receipt was voided.
        is_search_complete: Whether all records that could contain the outcome were scanned.
        record: The record with the receipt.
    """

    summary: ExchangeSummary
    receipt_ms: int | None = None
    certified_ms: int | None = None
    end_ms: int | None = None
    void_reason: str = ""
    is_search_complete: bool = True
    record: StoredRecord | None = None


async def _show_exchanges(ctx: PageContext) -> PageResponse:
    """Look up an exchange or a case. The lookup is logged on the ledger, so it requires a POST."""
    summaries: Sequence[ExchangeSummary] = ()
    has_more, problem = False, None
    search, reason = (str(ctx.form.get(name, "")).strip() for name in ("search", "reason"))
    if ctx.submitted and search:
        try:
            summaries, has_more = await _look_up(ctx, search, reason)
        except Problem as error:
            problem = error
    timelines = [
        await run_sync(_build_timeline, ctx.department, summary, len(summaries))
        for summary in summaries
    ]
    return ctx.render(
        "exchange.html",
        status=200 if problem is None else 422,
        problem=problem,
        timelines=timelines,
        has_more=has_more,
        gaps=await run_sync(ctx.department.vault.restore_state.list_gaps) if ctx.submitted else [],
        search=search or ctx.query.get("id", ""),
        reason=reason,
        display_name=ctx.display_name,
    )


async def _look_up(
    ctx: PageContext, search: str, reason: str
) -> tuple[Sequence[ExchangeSummary], bool]:
    """Return the exchanges for an id or case, and whether there are more. Raises Problem."""
    department, token = ctx.department, ctx.token
    if errors := ctx.text_errors(search=200, reason=500):
        raise invalid_form(errors)
    if not re.fullmatch("[0-9a-f]{64}", search):
        page = await list_exchanges(department, token, case=search, limit=SHOWN_MAX, reason=reason)
        return page.items, page.next is not None
    try:
        return [await get_exchange(department, token, search, reason)], False
    except Problem as problem:
        if problem.kind != "no-openings":
            raise
        return [], False


def _build_timeline(
    department: DepartmentContext, summary: ExchangeSummary, timeline_count: int
) -> ExchangeTimeline:
    """Build an exchange's timeline from the ledger. Blocks.

    Args:
        timeline_count: Number of timelines on the page, which share the scan limits.
    """
    with open_snapshot(department) as view:
        if summary.receipt_record is None:
            return ExchangeTimeline(summary)
        record = view.find_record(bytes.fromhex(summary.receipt_record))
        if record is None:
            return ExchangeTimeline(summary)
        exchange_id, grant_id = bytes.fromhex(summary.exchange_id), bytes.fromhex(summary.grant_id)
        budget = ScanBudget(COST_MAX // timeline_count)
        finder = FollowUpFinder(view, grant_id, view.count_leaves(), budget)
        follow_ups = finder.find(record, [exchange_id])[exchange_id]
        end = follow_ups.void or follow_ups.acknowledgement
        return ExchangeTimeline(
            summary,
            record=record,
            receipt_ms=record.header.created_ms,
            certified_ms=view.read_block_header(record.height).time_ms,
            end_ms=None if end is None else view.read_block_header(end.record.height).time_ms,
            void_reason="" if follow_ups.void is None else follow_ups.void.item.reason,
            is_search_complete=end is not None or follow_ups.is_search_complete,
        )


PAGES = (WebPage("/console/exchange", _show_exchanges, roles=("steward", "auditor")),)
