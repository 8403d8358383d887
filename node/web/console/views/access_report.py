"""The page on which a data protection officer creates a person's access report.

Each copy or download submits the form again, and is logged on the ledger before it is shown.
"""

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from anyio.to_thread import run_sync

from common.i18n import N_
from common.subject_search import InvalidSearch
from common.workbook import XLSX, render_workbook
from contracts.resident_number import get_resident_number
from ledger.timestamps import to_datetime
from node.privacy.access_logs.access_history import FoundAccesses
from node.privacy.oidc.id_token import IDENTIFIER_LENGTH_MAX, IDENTIFIERS_MAX
from node.web.console.page_context import PageContext, PageResponse, WebPage, invalid_form
from node.web.handlers.access_logging import contains_identifier
from node.web.handlers.access_report import build_access_report
from node.web.handlers.disconnects import cancel_on_disconnect
from node.web.handlers.downloads import Download, render_sheet
from node.web.handlers.grant_descriptions import load_field_titles
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.recipient_list import build_recipient_list
from node.web.handlers.subject_accesses import find_subject_accesses, parse_number

REASON_LENGTH_MAX = 500


class NumberKind(NamedTuple):
    """The resident number with its patterns, or else a dataset's local subject field."""

    title: str
    patterns: tuple[str, ...] = ()
    dataset: str | None = None
    field: str | None = None


class _ReportRequest(NamedTuple):
    identifiers: tuple[str, ...]
    kind: NumberKind
    reason: str
    is_for_officer: bool


async def _handle_report(ctx: PageContext) -> PageResponse:
    """Show the form, or the report that it requests."""
    kinds = await run_sync(_list_number_kinds, ctx)
    if not ctx.submitted:
        return ctx.render("access_report_form.html", problem=None, kinds=kinds)
    try:
        request = _parse_form(ctx, kinds)
        tagged = parse_numbers(ctx, request.kind, request.identifiers)
        search = find_subject_accesses(
            ctx.department, ctx.token, tagged, request.reason, dataset=request.kind.dataset
        )
        found = await cancel_on_disconnect(ctx.request, search)
    except Problem as problem:
        return ctx.render("access_report_form.html", status=409, problem=problem, kinds=kinds)
    return await run_sync(_render_report, ctx, request, found)


def _list_number_kinds(ctx: PageContext) -> dict[str, NumberKind]:
    """Return the numbers by which the department can search, by their value in the form. Blocks."""
    kinds, language = {}, ctx.translator
    with open_snapshot(ctx.department) as view:
        if number := get_resident_number(view):
            kinds[""] = NumberKind(language.localize(number), patterns=number.patterns)
        for dataset in view.datasets(ctx.department.name):
            name = f"{dataset.publisher}/{dataset.offer.name}"
            for field in (field for field, kind in dataset.subject_kinds if kind == "local"):
                field_title = load_field_titles(view, name, language).get(field, field)
                title = f"{language.localize(dataset)} ({dataset.offer.name}) · {field_title}"
                kinds[f"{name}/{field}"] = NumberKind(title, dataset=name, field=field)
    return kinds


def parse_numbers(ctx: PageContext, kind: NumberKind, numbers: Sequence[str]) -> list[str]:
    """Return the numbers as they are tagged. Raises Problem if a resident number is malformed."""
    tagged: list[str] = []
    for number in numbers:
        try:
            tagged.append(parse_number(ctx.department, number, kind.dataset, kind.field))
        except InvalidSearch:
            error = ctx._(
                N_("Number %(position)s is not a valid %(title)s. Expected format: %(patterns)s."),
                position=len(tagged) + 1,
                title=kind.title,
                patterns=" | ".join(kind.patterns),
            )
            raise invalid_form({"identifiers": error}) from None
    return tagged


def parse_person(ctx: PageContext) -> tuple[tuple[str, ...], str, dict[str, str]]:
    """Return a form's identifiers, its reason, and an error message for each invalid field."""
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
    return identifiers, reason, errors


def _parse_form(ctx: PageContext, kinds: dict[str, NumberKind]) -> _ReportRequest:
    """Return what the form requests. Raises Problem."""
    identifiers, reason, errors = parse_person(ctx)
    kind = str(ctx.form.get("kind", ""))
    if kind not in kinds:
        errors["kind"] = ctx._(N_("Select the kind of number."))
    if errors:
        raise invalid_form(errors)
    return _ReportRequest(
        identifiers, kinds[kind], reason, is_for_officer=ctx.form.get("copy") == "officer"
    )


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
    subject = request.kind.title + language(": ") + ", ".join(request.identifiers)
    empty = ctx._("No accesses were found under these numbers.")
    sheets = [
        replace(sheet, notes=[subject, *sheet.notes, *([] if sheet.rows else [empty])])
        for sheet in sheets
    ]
    if request.is_for_officer:
        content = render_workbook(sheets, created=to_datetime(now_ms))
        return ctx.attach(Download(content, XLSX, "access-report-officer-only.xlsx"))
    file_name = "access-report.csv" if ctx.form["download"] == "csv" else "access-report.xlsx"
    return ctx.attach(render_sheet(sheets[0], file_name, now_ms=now_ms))


PAGES = (WebPage("/console/data-protection", _handle_report, roles=("dpo",)),)
