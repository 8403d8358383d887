"""The Ledger pages: the latest records, a block and a record. They show no openings."""

import dataclasses
import json
import re
from collections.abc import Sequence
from typing import Any, NamedTuple
from urllib.parse import urlencode

from msgspec.structs import replace

from common.i18n import N_
from common.terms.proposals import list_action_rows, summarize_action
from common.terms.rows import Row
from contracts.exchanges import Item
from contracts.governance import Propose, get_proposal
from contracts.grants import Grant, GrantRequest, get_grant, intersect_approval
from node.errors import LocalizedText
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.roles import READER_ROLES
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.paging import select_page
from node.web.console.seals import SealedDescriber, Source, cite_record, mark_unverified
from node.web.console.views.consortium import describe_outcome, describe_proposals
from node.web.console.views.grant_history import extract_terms, get_comment, select_history
from node.web.console.views.signed_terms import find_requests, list_signed_terms
from node.web.handlers.consortium import action_to_json
from node.web.handlers.downloads import Download
from node.web.handlers.exchange_follow_ups import COST_MAX, ScanBudget
from node.web.handlers.exchange_list import ListedExchange, load_listed_exchange
from node.web.handlers.exchange_proofs import prove_exchange
from node.web.handlers.grant_descriptions import list_grant_terms
from node.web.handlers.id_resolution import resolve_id
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.ledger_search import (
    RecordQuery,
    describe_block,
    list_decisions,
    list_records,
    search_ledger,
)
from node.web.handlers.problems import Problem
from node.web.handlers.record_descriptions import RecordDescriber
from node.web.handlers.schemas.sharing import RecordView, RoutineRun
from node.web.handlers.scope import get_visible_record

PATH = "/console/ledger"

RECORDS_MAX = 25
"""Maximum number of records in a list, apart from the routine ones that are folded."""

ITEMS_MAX = 25
"""Maximum number of exchanges on a record's page."""

BUNDLE_ROLES = ("steward", "auditor")
"""The roles to which the API gives any exchange's bundle."""

KIND_LABELS = {
    "grant": N_("Grants"),
    "exchange": N_("Data exchanges"),
    "exchange.receipts": N_("Exchanges: receipts"),
    "exchange.denials": N_("Exchanges: denials"),
    "write": N_("Writes to services"),
    "emergency": N_("Emergencies"),
    "consent": N_("Consents"),
    "dataset": N_("Datasets"),
    "policy": N_("Approval policies"),
    "subjects": N_("Residents’ access logs"),
    "retention": N_("Retention"),
    "consortium": N_("Proposals and votes"),
    "document": N_("Calendars and vocabularies"),
    "key": N_("Signing keys"),
    "node": N_("Sign-ins and administration"),
}
"""The options of the filter by kind: every group of kinds, and the most needed kinds."""

TERMS_HEADINGS = {
    **dict.fromkeys(("grant.request", "grant.amend", "emergency.start"), N_("Requested terms")),
    **dict.fromkeys(("grant.approve", "grant.permit", "emergency.confirm"), N_("Approved terms")),
}
"""The record kinds whose page shows a grant's terms."""


class ExchangeRow(NamedTuple):
    """A receipt, acknowledgement, void or denial in a record, with its grant."""

    item: Item
    grant: Grant


def _show_ledger(ctx: PageContext) -> PageResponse:
    """List the latest decisions or records, or redirect to the result of a search."""
    problem = None
    if search := ctx.query.get("q", "").strip():
        try:
            return ctx.redirect(_search(ctx, search))
        except Problem as error:
            problem = error
    with open_snapshot(ctx.department) as view:
        return ctx.render(
            "ledger.html",
            status=200 if problem is None else problem.content()["status"],
            problem=problem,
            search=search,
            members=list(view.read_members()),
            kind_labels=KIND_LABELS,
            **_list_page(ctx, view),
        )


def _search(ctx: PageContext, text: str) -> str:
    """Return the URL of the block or record that a search finds. Raises Problem."""
    result = search_ledger(ctx.department, ctx.token, text)
    if result.record_id is None:
        return f"{PATH}/blocks/{result.height}"
    query = "" if result.exchange_id is None else f"?exchange={result.exchange_id}"
    return f"{PATH}/records/{result.record_id}{query}"


def _list_page(ctx: PageContext, view: LedgerView, height: int | None = None) -> dict[str, Any]:
    """Return the template variables of a page of records, from the whole ledger or one block.

    Routine records are folded, unless a kind, a block or a range of leaves is selected.
    """
    names = ("department", "kind", "leaves")
    filters = {name: ctx.query[name] for name in names if ctx.query.get(name)}
    query = RecordQuery(
        limit=RECORDS_MAX,
        kind=filters.get("kind"),
        author=filters.get("department"),
        height=height,
        newest_first=True,
        cursor=ctx.query.get("cursor"),
    )
    if "leaves" in filters:
        bounds = re.fullmatch("([0-9]{1,18})-([0-9]{1,18})", filters["leaves"])
        if bounds is None:
            raise Problem("invalid-request", LocalizedText("a filter has an unknown value"))
        query = dataclasses.replace(query, first_leaf=int(bounds[1]), last_leaf=int(bounds[2]))
    describer = RecordDescriber(view, ctx.token, ctx.department.name, ctx.translator)
    entries: Sequence[RecordView | RoutineRun]
    if height is None and filters.keys() <= {"department"}:
        entries, cursor = list_decisions(ctx.department, view, ctx.token, query, describer)
    else:
        records, cursor = list_records(ctx.department, view, ctx.token, query)
        entries = list(map(describer.serialize, records))
    return {
        "filters": filters,
        "records": entries,
        "first_url": query.cursor and f"?{urlencode(filters)}",
        "next_url": cursor and f"?{urlencode(filters | {'cursor': cursor})}",
    }


def _show_block(ctx: PageContext) -> PageResponse:
    if not re.fullmatch("[0-9]{1,18}", ctx.path_params["height"]):
        raise Problem("not-found", "")
    height = int(ctx.path_params["height"])
    with open_snapshot(ctx.department) as view:
        return ctx.render(
            "ledger_block.html",
            block=describe_block(ctx.department, view, height),
            next_block=view.find_block(height + 1),
            **_list_page(ctx, view, height),
        )


def _show_record(ctx: PageContext) -> PageResponse:
    department, token = ctx.department, ctx.token
    record_id = resolve_id(department, ctx.path_params["record_id"], what="record", token=token)
    searched_id = ctx.query.get("exchange", "")
    with open_snapshot(department) as view:
        record = get_visible_record(department, view, token, record_id)
        describer = RecordDescriber(view, token, department.name, ctx.translator)
        serialized = describer.serialize(record)
        grants = {each: describer.find_grant(record, each) for each in record.grant_ids}
        exchanges = _list_exchanges(view, record, grants)
        selected = next((x for x in exchanges if x.item.exchange_id.hex() == searched_id), None)
        # The list is empty unless this record created a grant.
        history = select_history(ctx, view, record.record_id, RECORDS_MAX)
        requests = find_requests(view, record) if record.header.kind in TERMS_HEADINGS else []
        terms, signed_terms = _list_terms(ctx, view, record, requests)
        sealed = SealedDescriber(view, token, department.name, ctx.translator)
        summary: str = sealed.mark_summary(record)
        if record.header.kind.startswith("consortium."):  # its outcome is from the state
            summary = mark_unverified(serialized.summary)
        return ctx.render(
            "ledger_record.html",
            record=serialized,
            content=json.dumps(serialized.body, ensure_ascii=False, indent=2),
            comment=get_comment(record),
            summary=summary,
            sources=_list_sources(record_id, record, requests),
            terms=terms,
            signed_terms=signed_terms,
            has_terms=bool(terms) or record.header.kind in TERMS_HEADINGS,
            terms_heading=TERMS_HEADINGS.get(record.header.kind, N_("Details")),
            grants=list(filter(None, grants.values())),
            exchanges=select_page(ctx, "exchanges", exchanges, ITEMS_MAX),
            searched_id=searched_id,
            selected_grant=selected and selected.grant,
            selected=selected and _load_exchange(view, record, selected),
            offers_bundle=token.role in BUNDLE_ROLES and not token.datasets,
            history=history.map(describer.serialize),
        )


def _load_exchange(
    view: LedgerView, record: StoredRecord, row: ExchangeRow
) -> ListedExchange | None:
    budget = ScanBudget(COST_MAX)
    return load_listed_exchange(view, record, row.item.exchange_id, row.grant.grant_id, budget)


async def _download_bundle(ctx: PageContext) -> PageResponse:
    """Download the evidence bundle of a receipt in a record. It has no openings."""
    record_id, exchange_id = ctx.path_params["record_id"], ctx.path_params["exchange_id"]
    if not all(re.fullmatch("[0-9a-f]{64}", each) for each in (record_id, exchange_id)):
        raise Problem("not-found", "")
    proofs = await prove_exchange(
        ctx.department, ctx.token, "bundle", exchange_id, record_id=bytes.fromhex(record_id)
    )
    file_name = f"bundle-{exchange_id[:16]}.json"
    return ctx.attach(Download(proofs.files[0].encode(), "application/json", file_name))


def _list_sources(
    record_id: str, record: StoredRecord, requests: Sequence[StoredRecord]
) -> list[Source]:
    """Cite the record that was asked for, and the requests from which its terms come."""
    path, claims = cite_record(record)
    others = [cite_record(each, about=record.grant_ids[0]) for each in requests if each != record]
    return [Source(path, claims | {"record_id": record_id}), *others]


def _list_terms(
    ctx: PageContext, view: LedgerView, record: StoredRecord, requests: Sequence[StoredRecord]
) -> tuple[list[Row], list[Row]]:
    """Describe what a record requests, approves or proposes, with and without the node's state."""
    if record.header.kind.startswith("consortium."):
        return _list_proposal_terms(ctx, view, record)
    requested = extract_terms(requests[-1].body) if requests else None
    if not isinstance(requested, GrantRequest):
        return [], []
    part = getattr(record.body, "part", None)
    terms = intersect_approval(requested, part) if part else requested
    if not isinstance(terms, GrantRequest):
        return [], []
    signed = list_signed_terms(
        ctx.translator,
        terms,
        consumer=requests[-1].header.department,
        situation=getattr(requests[-1].body, "situation", ""),
        requested=requested,
    )
    grant = get_grant(view, record.grant_ids[0])
    if grant is None or grant.request.dataset_name != terms.dataset_name:
        return signed, signed  # the store was edited, and the seal shows whether these terms were
    as_signed = replace(grant, request=terms, original_request=requested, deferral=None)
    time_ms = ctx.department.node.ledger_clock.now_ms()
    rows = list_grant_terms(
        view, ctx.translator, as_signed, terms, time_ms=time_ms, is_pending=False
    )
    return rows, signed


def _list_proposal_terms(
    ctx: PageContext, view: LedgerView, record: StoredRecord
) -> tuple[list[Row], list[Row]]:
    """Describe the proposal that a record makes or decides. A ballot signs only its ID."""
    _, signed = ctx.translator, []
    entry = get_proposal(view, getattr(record.body, "proposal_id", record.record_id))
    if isinstance(record.body, Propose):
        members = {"action": action_to_json(record.body.action)}
        signed = [Row(_("Proposal"), summarize_action(_, members)), *list_action_rows(_, members)]
    if entry is None or entry.action != getattr(record.body, "action", entry.action):
        return signed, signed  # the store was edited
    proposal, summary, rows = describe_proposals(ctx, view)(entry)
    outcome = Row(_("Status"), describe_outcome(_, proposal))
    return [Row(_("Proposal"), summary), outcome, *rows], signed


def _list_exchanges(
    view: LedgerView, record: StoredRecord, grants: dict[bytes, Grant | None]
) -> list[ExchangeRow]:
    """Return the well-formed items of a batch under the visible `grants`."""
    rows = []
    for line, items in view.iter_lines(record):
        if grant := grants[line.grant_id]:
            rows += [ExchangeRow(item, grant) for item in items.values() if item is not None]
    return rows


PAGES = (
    WebPage(PATH, _show_ledger, roles=READER_ROLES),
    WebPage(PATH + "/blocks/{height}", _show_block, roles=READER_ROLES),
    WebPage(PATH + "/records/{record_id}", _show_record, roles=READER_ROLES),
    WebPage(PATH + "/records/{record_id}/bundles/{exchange_id}", _download_bundle, BUNDLE_ROLES),
)
