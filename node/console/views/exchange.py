"""One exchange, or all of a case: its stations with times, and what to do where it stopped."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from anyio.to_thread import run_sync

from contracts.exchanges import EXCHANGE_ID, Acknowledgement, Void, parse_item
from ledger.attachments import parse_items
from ledger.blocks import parse_block_header
from ledger.records import parse_leaf
from ledger.store_keys import (
    attached_key,
    find_header,
    find_record,
    leaf_key,
    read_leaf,
    read_number,
)
from ledger.types import LeafIndex
from node.console.i18n import N_
from node.console.page_context import PageContext, PageResponse, WebPage, check_texts
from node.console.views.grant_history import title_at
from node.http.pagination import height_of_leaf, snapshot_of
from node.http.problems import Problem
from node.http.routes.exchanges import find_exchanges, show_exchange
from node.http.schemas.sharing import ExchangeSummary
from node.replica.ports import StoreReader
from node.tasks.department import Department

SHOWN_MAX = 20
"""Exchanges of a case on one page."""

LEAVES_MAX = 20_000
"""Records after the receipts of one page among which their ends are looked for, in all. An end
usually follows within seconds."""

ATTACHED_BYTES_MAX = 16 * 1024 * 1024
"""Limit of the bytes of attachments that are searched for these ends, in all."""

ENDS = ("exchange.acknowledgements", "exchange.voids")
"""Kinds of records that end an exchange."""


@dataclass(frozen=True, slots=True)
class ExchangeTimeline:
    """The stations of an exchange. Times are Unix milliseconds, None if it did not get there.

    title: of its dataset.
    receipt_ms: when the provider signed the receipt. certified_ms: of the receipt's block. end_ms:
    of the block with the consumer's acknowledgement, or with the provider's void. void: its reason.
    is_searched: whether all records that may have this end were searched.
    """

    asked: ExchangeSummary
    title: str
    receipt_ms: int | None = None
    certified_ms: int | None = None
    end_ms: int | None = None
    void: str = ""
    is_searched: bool = True


async def _page(visit: PageContext) -> PageResponse:
    """Look up what a person typed. The look leaves a record, so it takes a form and no address."""
    found: Sequence[ExchangeSummary] = ()
    more, refused = False, None
    wanted, reason = (str(visit.typed.get(name, "")).strip() for name in ("wanted", "reason"))
    if visit.sent and wanted:
        try:
            found, more = await _find(visit, wanted, reason)
        except Problem as problem:
            refused = problem
    courses = [await run_sync(_course, visit.service, each, len(found)) for each in found]
    return visit.show(
        "exchange.html",
        status=200 if refused is None else 422,
        refused=refused,
        courses=courses,
        more=more,
        wanted=wanted or visit.query.get("id", ""),
        reason=reason,
        name_of=visit.name_of,
    )


async def _find(
    visit: PageContext, wanted: str, reason: str
) -> tuple[Sequence[ExchangeSummary], bool]:
    """Return the exchanges with an id or a case, and whether there are more. Raises Problem."""
    service, person = visit.service, visit.token
    check_texts([reason])
    if not re.fullmatch("[0-9a-f]{64}", wanted):
        page = await find_exchanges(service, person, case=wanted, limit=SHOWN_MAX, reason=reason)
        return page.items, page.next is not None
    try:
        return [await show_exchange(service, person, wanted, reason)], False
    except Problem as problem:
        if problem.kind != "not-found":
            raise
        return [], False


def _course(service: Department, asked: ExchangeSummary, courses: int) -> ExchangeTimeline:
    """Find the stations of an exchange on the ledger. Blocks.

    courses: how many the page shows. They share its limits.
    """
    with snapshot_of(service) as view:
        title = title_at(view, asked.dataset)
        if asked.receipt_record is None:
            return ExchangeTimeline(asked, title)
        reader = view.reader
        place = find_record(reader.get, bytes.fromhex(asked.receipt_record))
        if place is None:
            return ExchangeTimeline(asked, title)
        receipt_ms = parse_leaf(read_leaf(reader.get, place.leaf_index)).header.created_ms
        certified_ms = _block_ms(reader, place.height)
        parties = (service.author.department, asked.dataset.partition("/")[0])
        exchange_id = bytes.fromhex(asked.exchange_id)
        is_searched = True
        for leaf_index, data in _following(reader, place.leaf_index, parties, courses):
            item = None if data is None else _end_in(data, exchange_id)
            is_searched = is_searched and data is not None
            if item is not None:
                end_ms = _block_ms(reader, height_of_leaf(reader, leaf_index))
                void = item.reason if isinstance(item, Void) else ""
                return ExchangeTimeline(asked, title, receipt_ms, certified_ms, end_ms, void)
        return ExchangeTimeline(asked, title, receipt_ms, certified_ms, is_searched=is_searched)


def _following(
    reader: StoreReader, leaf_index: int, parties: Sequence[str], courses: int
) -> Iterator[tuple[int, bytes | None]]:
    """Yield the attachments after a leaf that may end an exchange, each with its leaf index.

    An attachment is None if it has left this node, and the last one if a limit ends the search.
    parties: the departments that can end it.
    """
    left_bytes = ATTACHED_BYTES_MAX // courses
    first, last = leaf_index + 1, leaf_index + 1 + LEAVES_MAX // courses
    for key, leaf in reader.scan(leaf_key(LeafIndex(first)), leaf_key(LeafIndex(last))):
        if not any(kind.encode() in leaf for kind in ENDS):  # most need no parsing
            continue
        header = parse_leaf(leaf).header
        if header.kind in ENDS and header.department in parties:
            index = LeafIndex(read_number(key[1:]))
            data = reader.get(attached_key(index))
            yield index, data
            left_bytes -= len(data or b"")
            if left_bytes < 0:
                break
    else:
        if reader.get(leaf_key(LeafIndex(last))) is None:
            return
    yield last, None


def _end_in(attached: bytes, exchange_id: bytes) -> Acknowledgement | Void | None:
    """Return what ended an exchange if an attachment has it."""
    if exchange_id not in attached:  # most do not, and need no parsing
        return None
    for data in parse_items(attached):
        if data[EXCHANGE_ID] == exchange_id:
            item = parse_item(data)
            if isinstance(item, Acknowledgement | Void):
                return item
    return None


def _block_ms(reader: StoreReader, height: int) -> int:
    leaf = find_header(reader.get, height)
    assert leaf is not None, "a record is in a block"
    return parse_block_header(read_leaf(reader.get, leaf)).time_ms


PAGES = (
    WebPage(
        "/console/exchange",
        _page,
        roles=("app", "steward", "auditor"),
        menu=N_("Exchanges"),
    ),
)
