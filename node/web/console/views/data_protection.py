"""The overviews of a data protection officer: processing activities, retention and legal holds."""

from contracts.calendars import DAY_MS
from contracts.grants import Grant
from contracts.retention import get_holds
from node.replication.storage.ledger_view import LedgerView
from node.web.console.cells import CellBuilder
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.paging import select_page
from node.web.console.tables import Cell, Table, last_day_cell
from node.web.handlers.grant_descriptions import get_grant_dataset
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.processing_activities import get_processing_record
from node.web.handlers.processing_record import build_processing_record, select_activities

ROLES = ("steward", "dpo")

PAGE_SIZE = 100
"""Processing activities per page."""


def _list_grants(ctx: PageContext, view: LedgerView) -> list[Grant]:
    now_ms = ctx.department.node.ledger_clock.now_ms()
    return list(ctx.open_grants.involving(view, ctx.department.name, now_ms=now_ms))


def _show_processing(ctx: PageContext) -> PageResponse:
    """Show the record of processing activities, or download it in full."""
    department = ctx.department
    if "download" in ctx.query:
        file = get_processing_record(
            department,
            ctx.token,
            "csv" if ctx.query["download"] == "csv" else "xlsx",
            "en" if ctx.translator.tag == "en" else "zh-Hans",
        )
        return ctx.attach(file)
    now_ms = department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:
        grants = select_activities(view, _list_grants(ctx, view), now_ms=now_ms)
        page = select_page(ctx, "activities", grants, PAGE_SIZE)
        record = build_processing_record(view, department.name, page, ctx.translator, now_ms=now_ms)
    return ctx.render("processing.html", record=record, activities=page)


def _show_retention(ctx: PageContext) -> PageResponse:
    """Show the retention of the department's grants, those under a legal hold first."""
    _ = ctx.translator
    with open_snapshot(ctx.department) as view:
        cells = CellBuilder(ctx, view)
        open_grants = _list_grants(ctx, view)
        held = ctx.open_grants.list_under_legal_hold(view, ctx.department.name)
        grants = [
            (grant, dataset)
            for grant in {grant.grant_id: grant for grant in (*open_grants, *held)}.values()
            if (dataset := get_grant_dataset(view, grant)).is_about_people or grant.holds
        ]
        grants.sort(key=lambda pair: (not pair[0].holds, _.localize(pair[1]), pair[0].consumer))
        rows = [
            (
                Cell(_.localize(dataset), url=f"/console/catalogue/{grant.request.dataset_name}"),
                cells.department(grant.request.provider),
                cells.department(grant.consumer),
                cells.grant(grant, grant.lifetime_terms.description),
                dataset.offer.retention_ms / DAY_MS,
                last_day_cell(ctx, grant.expired_until_ms) if grant.expiry else None,
                _("; ").join(
                    f"{cells.department(hold.event.department).value}{_(', ')}"
                    f"{_.format_datetime(hold.event.time_ms)}{_(': ')}{_.quote(hold.reason)}"
                    for hold in get_holds(view, grant)
                ),
            )
            for grant, dataset in grants
        ]
    headings = [_("Data"), _("Provider"), _("Recipient"), _("Purpose")]
    headings += [_("Retention (days)"), _("Expired until"), _("Legal hold")]
    table = Table("retention", _("Retention"), headings, rows)
    return ctx.render("retention.html", table=table, held_count=len(held))


PAGES = (
    WebPage("/console/data-protection/processing", _show_processing, roles=ROLES),
    WebPage("/console/data-protection/retention", _show_retention, roles=ROLES),
)
