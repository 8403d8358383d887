"""The exchange page: the timeline of an exchange or of a case's exchanges, with remedies."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from anyio.to_thread import run_sync

from audit.ledger_reader import ITEM_TYPES, read_item
from contracts.exchanges import EXCHANGE_ID, Acknowledgement, Void
from ledger.attachments import parse_items
from ledger.blocks import find_block_time
from ledger.records import parse_leaf
from ledger.store_keys import attached_key, find_record, leaf_key, read_leaf, read_number
from ledger.types import LeafIndex
from node.console.page_context import PageContext, PageResponse, WebPage, invalid_form
from node.handlers.context import DepartmentContext
from node.handlers.exchange_history import get_exchange, list_exchanges
from node.handlers.ledger_reads import height_of_leaf, open_snapshot
from node.handlers.problems import Problem
from node.handlers.schemas.sharing import ExchangeSummary
from node.replica.ports import StoreReader

SHOWN_MAX = 20
"""Maximum number of exchanges of a case on one page."""

SCAN_LEAVES_MAX = 20_000
"""Maximum number of leaves scanned per page for acknowledgements and voids.

These usually follow their receipts within seconds.
"""

SCAN_BYTES_MAX = 16 * 1024 * 1024
"""Maximum number of attachment bytes scanned per page for acknowledgements and voids."""

OUTCOME_KINDS = ("exchange.acknowledgements", "exchange.voids")
"""Kinds of the records that complete an exchange."""


@dataclass(frozen=True, slots=True)
class ExchangeTimeline:
    """The steps of an exchange. Times are Unix milliseconds, or None if the step was not reached.

    Attributes:
        receipt_ms: When the provider signed the receipt.
        certified_ms: Time of the receipt's block.
        end_ms: Time of the block with the consumer's acknowledgement or the provider's void.
        void_reason: Empty unless the receipt was voided.
        is_search_complete: Whether all records that could contain the outcome were scanned.
    """

    summary: ExchangeSummary
    receipt_ms: int | None = None
    certified_ms: int | None = None
    end_ms: int | None = None
    void_reason: str = ""
    is_search_complete: bool = True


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
        gaps=await run_sync(ctx.department.vault.list_gaps) if ctx.submitted else [],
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
        reader = view.reader
        location = find_record(reader.get, bytes.fromhex(summary.receipt_record))
        if location is None:
            return ExchangeTimeline(summary)
        receipt_ms = parse_leaf(read_leaf(reader.get, location.leaf_index)).header.created_ms
        certified_ms = find_block_time(reader.get, location.height)
        parties = (department.name, summary.dataset.partition("/")[0])
        exchange_id = bytes.fromhex(summary.exchange_id)
        is_search_complete = True
        for leaf_index, kind, attachment in _scan_outcome_records(
            reader, location.leaf_index, parties, timeline_count
        ):
            outcome = None if attachment is None else _find_outcome(kind, attachment, exchange_id)
            is_search_complete = is_search_complete and attachment is not None
            if outcome is not None:
                end_ms = find_block_time(reader.get, height_of_leaf(reader, leaf_index))
                void_reason = outcome.reason if isinstance(outcome, Void) else ""
                return ExchangeTimeline(summary, receipt_ms, certified_ms, end_ms, void_reason)
        return ExchangeTimeline(
            summary, receipt_ms, certified_ms, is_search_complete=is_search_complete
        )


def _scan_outcome_records(
    reader: StoreReader, leaf_index: int, parties: Sequence[str], timeline_count: int
) -> Iterator[tuple[int, str, bytes | None]]:
    """Yield the leaf index, kind and attachment of each later record that may end an exchange.

    The attachment is None if this node does not have it. If a limit ends the scan early, one more
    item with None is yielded.

    Args:
        parties: The consumer, which can acknowledge the exchange, and the provider, which can void
            it.
    """
    remaining_bytes = SCAN_BYTES_MAX // timeline_count
    start, end = leaf_index + 1, leaf_index + 1 + SCAN_LEAVES_MAX // timeline_count
    for key, leaf in reader.scan(leaf_key(LeafIndex(start)), leaf_key(LeafIndex(end))):
        if not any(kind.encode() in leaf for kind in OUTCOME_KINDS):  # avoids parsing most leaves
            continue
        header = parse_leaf(leaf).header
        if (header.kind, header.department) in zip(OUTCOME_KINDS, parties, strict=True):
            index = LeafIndex(read_number(key[1:]))
            attachment = reader.get(attached_key(index))
            yield index, header.kind, attachment
            remaining_bytes -= len(attachment or b"")
            if remaining_bytes < 0:
                break
    else:
        if reader.get(leaf_key(LeafIndex(end))) is None:
            return
    yield end, "", None


def _find_outcome(
    kind: str, attachment: bytes, exchange_id: bytes
) -> Acknowledgement | Void | None:
    """Return an exchange's acknowledgement or void, if a record of the right kind contains it."""
    if exchange_id not in attachment:  # avoids parsing most attachments
        return None
    for data in parse_items(attachment):
        if data[EXCHANGE_ID] == exchange_id:
            item = read_item(data)
            if isinstance(item, Acknowledgement | Void) and type(item) is ITEM_TYPES[kind]:
                return item
    return None


PAGES = (WebPage("/console/exchange", _show_exchanges, roles=("steward", "auditor")),)
