"""The staff's pages for data subjects' requests: decide one, enter a letter, report accesses.

Showing personal data is logged on the ledger, so it requires a POST. A GET shows only what every
member can read there.
"""

from typing import Any, cast, get_args

from anyio.to_thread import run_sync

from common.i18n import N_
from common.workbook import Sheet
from contracts.grants import get_grant
from contracts.subject_requests import (
    IDENTIFIERS_MAX,
    NOTIFIED_KINDS,
    TEXT_LENGTH_MAX,
    Outcome,
    RequestDraft,
    RequestKind,
    SubjectRequestState,
)
from node.console.confirmation import require_confirmation
from node.console.page_context import PageContext, PageResponse, WebPage, invalid_form
from node.console.views.grant_history import dataset_title, grant_title
from node.console.views.notices import list_unconfirmed
from node.handlers.disconnects import cancel_on_disconnect
from node.handlers.downloads import render_sheet
from node.handlers.ledger_reads import iter_offered_datasets, open_snapshot
from node.handlers.notices import get_sent_notices
from node.handlers.problems import Problem
from node.handlers.subject_accesses import find_subject_accesses
from node.handlers.subject_requests import (
    decide_request,
    get_request_state,
    read_request,
    submit_letter,
)
from node.privacy.access_report import build_access_report
from node.privacy.id_token import IDENTIFIER_LENGTH_MAX
from node.privacy.request_documents import SubjectRequest

PATH = "/console/data-protection/requests"

SHOWN_MAX = 200
"""Maximum number of requests in a list."""

KIND_LABELS = {
    "explanation": N_("Request to explain an access"),
    "access": N_("Request for access to personal data"),
    "rectification": N_("Request to correct data"),
    "erasure": N_("Request to erase data"),
    "objection": N_("Objection to the use of data"),
}


def _show_requests(ctx: PageContext) -> PageResponse:
    is_decided, service = "decided" in ctx.query, ctx.department.subject_requests
    requests = service.list_by_deadline(is_decided=is_decided, limit=SHOWN_MAX + 1)
    return ctx.render(
        "subject_requests.html",
        requests=requests[:SHOWN_MAX],
        has_more=len(requests) > SHOWN_MAX,
        is_decided=is_decided,
        notices=[] if is_decided else list_unconfirmed(ctx),
        kinds=KIND_LABELS,
    )


def _get_state(ctx: PageContext) -> SubjectRequestState:
    """Return the request in the path, if it is addressed to this department. Raises Problem."""
    state = get_request_state(ctx.department, ctx.path_id("request_id").hex())
    if state.body.addressee != ctx.department.name:
        raise Problem("not-found", "")
    return state


async def _handle_request(ctx: PageContext) -> PageResponse:
    """Show a request, with its content after a POST, or handle a submitted decision."""
    request, notices, problem = None, None, None
    if ctx.submitted and "decide" in ctx.form:
        try:
            await _decide(ctx)
        except Problem as error:
            problem = error
        else:
            return ctx.redirect(ctx.request.url.path)
    state = _get_state(ctx)
    if ctx.submitted or ctx.is_revising:
        try:
            request = await read_request(ctx.department, ctx.token, state)
        except Problem as error:
            problem = problem or error
    if state.requires_notices:
        notices = await get_sent_notices(ctx.department, ctx.token, state.request_id.hex())
    return ctx.render(
        "subject_request.html",
        status=200 if problem is None else 409,
        state=state,
        request=request,
        notices=notices,
        details=await run_sync(_describe, ctx, request),
        kinds=KIND_LABELS,
        problem=problem,
    )


async def _decide(ctx: PageContext) -> None:
    outcome = str(ctx.form.get("outcome", ""))
    errors = ctx.text_errors("reply", reply=TEXT_LENGTH_MAX)
    if outcome not in get_args(Outcome):
        errors["outcome"] = ctx._(N_("Choose whether to fulfil or reject."))
    if errors:
        raise invalid_form(errors)
    text, state = str(ctx.form["reply"]).strip(), _get_state(ctx)
    require_confirmation(
        ctx,
        "confirm_subject_request.html",
        kind=KIND_LABELS[state.body.kind],
        is_fulfilled=outcome == "fulfilled",
        notifies=outcome == "fulfilled" and state.body.kind in NOTIFIED_KINDS,
    )
    await decide_request(ctx.department, ctx.token, state, cast("Outcome", outcome), text)


def _describe(ctx: PageContext, request: SubjectRequest | None) -> dict[str, Any]:
    """Return the title of the data, the case of the access, and who may be notified. Blocks."""
    details: dict[str, Any] = {"title": "", "case": None, "recipients": None}
    if request is None or request.content is None:
        return details
    department, draft, access = ctx.department, request.content.draft, request.access
    with open_snapshot(department) as view:
        if draft.dataset is not None:
            details["title"] = dataset_title(
                view, f"{department.name}/{draft.dataset}", ctx.translator
            )
        elif access is not None and (grant := get_grant(view, access.grant_id)) is not None:
            details["title"] = grant_title(view, grant, ctx.translator)
        if draft.dataset is not None and draft.kind in NOTIFIED_KINDS:
            now_ms = department.node.ledger_clock.now_ms()
            grants = ctx.open_grants.for_dataset(
                view, department.name, draft.dataset, now_ms=now_ms
            )
            details["recipients"] = sorted({grant.consumer for grant in grants if grant.exchanges})
    if request.is_verified and access is not None and access.exchange_id is not None:
        identifiers = frozenset(request.content.identifiers)
        [exchange] = department.access_log.get_details([access.exchange_id], identifiers)
        details["case"] = exchange and exchange.case
    return details


async def _handle_letter(ctx: PageContext) -> PageResponse:
    """Show the form for a request that came by letter, or submit it."""
    problem = None
    if ctx.submitted:
        try:
            request = await submit_letter(ctx.department, ctx.token, *_parse_letter(ctx))
        except Problem as error:
            problem = error
        else:
            return ctx.redirect(f"{PATH}/{request.state.request_id.hex()}")
    return ctx.render(
        "subject_letter.html",
        status=200 if problem is None else 422,
        datasets=await run_sync(_list_datasets, ctx),
        kinds=KIND_LABELS,
        problem=problem,
    )


def _list_datasets(ctx: PageContext) -> dict[str, str]:
    """Return the titles of the department's datasets about people, by name. Blocks."""
    titles = {}
    with open_snapshot(ctx.department) as view:
        for dataset in iter_offered_datasets(view, after=f"{ctx.department.name}/"):
            if dataset.publisher != ctx.department.name:
                break
            if dataset.subject_field is not None:
                titles[dataset.offer.name] = ctx.translator.localize(dataset)
    return titles


def _parse_letter(ctx: PageContext) -> tuple[RequestDraft, tuple[str, ...]]:
    """Return the request in the form, and the person's identifiers. Raises Problem."""
    kind, dataset, fields, lines = (
        str(ctx.form.get(name, "")) for name in ("kind", "dataset", "fields", "identifiers")
    )
    identifiers = tuple(dict.fromkeys(filter(None, map(str.strip, lines.splitlines()))))
    errors = ctx.text_errors("text", text=TEXT_LENGTH_MAX, fields=TEXT_LENGTH_MAX)
    if kind not in KIND_LABELS:
        errors["kind"] = ctx._(N_("Choose the type of request."))
    if not dataset and (kind in NOTIFIED_KINDS or fields.strip()):
        errors["dataset"] = ctx._(N_("Choose the dataset that the request is about."))
    if not 0 < len(identifiers) <= IDENTIFIERS_MAX or any(
        len(each) > IDENTIFIER_LENGTH_MAX for each in identifiers
    ):
        errors["identifiers"] = ctx._(
            N_("Enter 1 to %(most)s identifiers, one per line."), most=IDENTIFIERS_MAX
        )
    if errors:
        raise invalid_form(errors)
    text = str(ctx.form["text"]).strip()
    names = tuple(fields.replace(",", " ").replace("，", " ").split())
    draft = RequestDraft(
        cast("RequestKind", kind), ctx.department.name, text, dataset or None, names
    )
    return draft, identifiers


async def _handle_access_report(ctx: PageContext) -> PageResponse:
    """Show or download the answer to an access request whose sender is verified."""
    department, state = ctx.department, _get_state(ctx)
    request = await department.subject_requests.get(state) if ctx.submitted else None
    content = request.content if request is not None and request.is_verified else None
    if content is None or state.body.kind != "access":
        return ctx.redirect(f"{PATH}/{state.request_id.hex()}")
    search = find_subject_accesses(department, ctx.token, content.identifiers, state.request_id)
    found = await cancel_on_disconnect(ctx.request, search)
    now_ms = department.node.clock.now_ms()  # not ledger time, which a leader may postdate

    def build_report() -> Sheet:
        with open_snapshot(department) as view:
            return build_access_report(view, department.name, found, ctx.translator, now_ms=now_ms)

    report = await run_sync(build_report)
    if "download" in ctx.form:
        file_name = "access-log.csv" if ctx.form["download"] == "csv" else "access-log.xlsx"
        file = await run_sync(lambda: render_sheet(report, file_name, now_ms=now_ms))
        return ctx.attach(file)
    return ctx.render("access_report.html", state=state, report=report, content=content)


ROLES = ("steward", "dpo")

PAGES = (
    WebPage(f"{PATH}/letter", _handle_letter, roles=("dpo",)),
    WebPage("/console/data-protection", _show_requests, roles=ROLES),
    WebPage(PATH + "/{request_id}", _handle_request, roles=ROLES),
    WebPage(PATH + "/{request_id}/accesses", _handle_access_report, roles=ROLES),
)
