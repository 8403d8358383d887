"""The page on which a data protection officer creates a person's access report.

Each copy or download submits the form again, and is logged on the ledger before the search starts.
"""

import re
from dataclasses import replace
from typing import NamedTuple

from anyio.to_thread import run_sync

from common.i18n import N_
from common.workbook import XLSX, render_workbook
from ledger.timestamps import to_datetime
from node.privacy.access_logs.access_history import FoundAccesses
from node.privacy.oidc.id_token import IDENTIFIER_LENGTH_MAX, IDENTIFIERS_MAX
from node.web.console.page_context import PageContext, PageResponse, WebPage, invalid_form
from node.web.handlers.access_logging import contains_identifier
from node.web.handlers.access_report import build_access_report
from node.web.handlers.disconnects import cancel_on_disconnect
from node.web.handlers.downloads import Download, render_sheet
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.recipient_list import build_recipient_list
from node.web.handlers.subject_accesses import find_subject_accesses

REASON_LENGTH_MAX = 500


class _ReportRequest(NamedTuple):
    identifiers: tuple[str, ...]
    reason: str
    is_for_officer: bool


async def _handle_report(ctx: PageContext) -> PageResponse:
    """Show the form, or the report that it requests."""
    if not ctx.submitted:
        return ctx.render("access_report_form.html", problem=None)
    try:
        request = _parse_form(ctx)
        search = find_subject_accesses(
            ctx.department, ctx.token, request.identifiers, request.reason
        )
        found = await cancel_on_disconnect(ctx.request, search)
    except Problem as problem:
        return ctx.render("access_report_form.html", status=409, problem=problem)
    return await run_sync(_render_report, ctx, request, found)


def _parse_form(ctx: PageContext) -> _ReportRequest:
    """Return what the form requests. Raises Problem."""
    lines = str(ctx.form.get("identifiers", "")).splitlines()
    identifiers = tuple(dict.fromkeys(line.strip() for line in lines if line.strip()))
    reason = str(ctx.form.get("reason", "")).strip()
    errors = ctx.text_errors("reason", reason=REASON_LENGTH_MAX)
    is_too_long = any(len(each) > IDENTIFIER_LENGTH_MAX for each in identifiers)
    parts = re.findall(r"[^,;，；、]+", ",".join(identifiers))  # a line may list several by mistake
    if is_too_long or not 0 < len(identifiers) <= IDENTIFIERS_MAX:
        errors["identifiers"] = ctx._(
            N_("Enter 1 to %(most)s identifiers, one per line."), most=IDENTIFIERS_MAX
        )
    elif not all(each.isprintable() for each in identifiers):
        errors["identifiers"] = ctx._(
            N_("An identifier has an invisible character. Type it again.")
        )
    elif any(contains_identifier(reason, each) for each in parts):
        errors["reason"] = ctx._(N_("Remove the identifier. All departments can read the reason."))
    if errors:
        raise invalid_form(errors)
    return _ReportRequest(identifiers, reason, is_for_officer=ctx.form.get("copy") == "officer")


def _render_report(ctx: PageContext, request: _ReportRequest, found: FoundAccesses) -> PageResponse:
    """Render the requested copy as a page or a file. Blocks."""
    provider, language = ctx.department.name, ctx.translator
    now_ms = ctx.department.node.clock.now_ms()  # not ledger time, which a leader may postdate
    with open_snapshot(ctx.department) as view:
        sheets = [build_access_report(view, provider, found, language, now_ms=now_ms)]
        if request.is_for_officer:
            sheets.insert(0, build_recipient_list(view, provider, found, language, now_ms=now_ms))
    if "download" not in ctx.form:
        return ctx.render(
            "access_report.html", request=request, sheets=sheets, has_matches=bool(found.accesses)
        )
    subject = ctx._(N_("Identifiers: %(names)s"), names=", ".join(request.identifiers))
    sheets = [replace(sheet, notes=[subject, *sheet.notes]) for sheet in sheets]
    if request.is_for_officer:
        content = render_workbook(sheets, created=to_datetime(now_ms))
        return ctx.attach(Download(content, XLSX, "access-report-officer-only.xlsx"))
    file_name = "access-report.csv" if ctx.form["download"] == "csv" else "access-report.xlsx"
    return ctx.attach(render_sheet(sheets[0], file_name, now_ms=now_ms))


PAGES = (WebPage("/console/data-protection", _handle_report, roles=("dpo",)),)
