"""The exchange page: the timeline of an exchange or of a case's exchanges, with remedies."""

from collections.abc import Sequence
from dataclasses import dataclass

from anyio.to_thread import run_sync

from node.web.console.page_context import PageContext, PageResponse, WebPage, invalid_form
from node.web.handlers.context import DepartmentContext
from node.web.handlers.exchange_follow_ups import COST_MAX, FollowUps, ScanBudget
from node.web.handlers.exchange_history import look_up_exchanges
from node.web.handlers.exchange_list import ListedExchange, load_listed_exchange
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
        end_ms: Time of the block with the consumer's acknowledgement, or else the provider's void.
        is_search_complete: Whether all records that could contain the outcome were scanned.
        listed: What the ledger says about the receipt.
    """

    summary: ExchangeSummary
    receipt_ms: int | None = None
    certified_ms: int | None = None
    end_ms: int | None = None
    is_search_complete: bool = True
    listed: ListedExchange | None = None


async def _show_exchanges(ctx: PageContext) -> PageResponse:
    """Look up an exchange or a case. The lookup is logged on the ledger, so it requires a POST."""
    summaries: Sequence[ExchangeSummary] = ()
    has_more, elsewhere, problem = False, None, None
    search, reason = (str(ctx.form.get(name, "")).strip() for name in ("search", "reason"))
    if ctx.submitted and search:
        try:
            if errors := ctx.text_errors(search=200, reason=500):
                raise invalid_form(errors)
            page, elsewhere = await look_up_exchanges(
                ctx.department, ctx.token, search, limit=SHOWN_MAX, reason=reason
            )
            summaries, has_more = page.items, page.next is not None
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
        elsewhere=elsewhere,
        gaps=await run_sync(ctx.department.vault.restore_state.list_gaps) if ctx.submitted else [],
        search=search or ctx.query.get("id", ""),
        reason=reason,
        display_name=ctx.display_name,
    )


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
        listed = load_listed_exchange(view, record, exchange_id, grant_id, budget)
        if listed is None:  # this node lacks the attachment
            time_ms = view.read_block_header(record.height).time_ms
            listed = ListedExchange(record, time_ms, None, "", FollowUps(is_search_complete=False))
        follow_ups = listed.follow_ups
        end = follow_ups.acknowledgement or follow_ups.void
        return ExchangeTimeline(
            summary,
            listed=listed,
            receipt_ms=record.header.created_ms,
            certified_ms=listed.time_ms,
            end_ms=None if end is None else view.read_block_header(end.record.height).time_ms,
            is_search_complete=end is not None or follow_ups.is_search_complete,
        )


PAGES = (WebPage("/console/exchange", _show_exchanges, roles=("steward", "auditor")),)
