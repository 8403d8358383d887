"""The overview's pages for one department, one application, and one dataset or service."""

from collections.abc import Iterable, Sequence
from typing import Any

from contracts.calendars import DAY_MS
from contracts.catalogue import get_dataset
from contracts.consortium import get_member
from contracts.dataset_lifecycle import is_offered
from contracts.grants import Grant, find_grant_usability_refusal, serves_my_data
from contracts.state import View
from node.errors import LocalizedText
from node.roles import READER_ROLES
from node.web.console.cells import CellBuilder
from node.web.console.dashboard import Period, get_breakdown, get_figures, get_series, get_status
from node.web.console.outages import assess_node_outage
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.periods import PeriodChoice, choose_default_period, get_period_choice
from node.web.console.tables import Table, select_table
from node.web.console.usage_tables import (
    build_dependents_table,
    build_usage_table,
    get_used_versions,
)
from node.web.console.widgets import Widgets
from node.web.handlers.grant_descriptions import get_grant_dataset
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.statistics.reader import Selection


def _show_department(ctx: PageContext) -> PageResponse:
    """Show what a department used and provided, and what may stop if it or its node fails."""
    name, choice, _ = ctx.path_name("name"), _get_period(ctx), ctx.translator
    node = ctx.department.node
    now_ms = node.ledger_clock.now_ms()
    with open_snapshot(ctx.department) as view:
        member = get_member(view, name)
        if member is None:
            text = LocalizedText("department %(name)s does not exist", name=name)
            raise Problem("not-found", text)
        outage = assess_node_outage(
            view, name, node.tip().voters, byzantine_voters=node.genesis.genesis.byzantine_voters
        )
        involved = ctx.open_grants.involving(view, name, *outage.departments, now_ms=now_ms)
        grants = _select_usable(view, involved, now_ms)
        on_sources = [grant for grant in grants if grant.request.provider == name]
        # Exchanges that a publisher's own system delivers and reports do not pass through nodes.
        on_nodes = [
            grant for grant in grants if get_grant_dataset(view, grant).offer.delivery == "nodes"
        ]
    consumer, provider = Selection(consumer=name), Selection(provider=name)
    tables = [
        build_usage_table(ctx, "used", _("Data that it used"), consumer, choice),
        build_usage_table(ctx, "provided", _("Who used its data"), provider, choice),
    ]
    for table_name, caption, affected in (
        ("source-outage", _("If its data sources fail"), on_sources),
        ("node-outage", _("If its node fails"), on_nodes),
    ):
        tables.append(build_dependents_table(ctx, table_name, caption, affected, choice))
    return ctx.render(
        "overview_department.html",
        name=name,
        owner=None,
        member=member,
        outage=outage,
        **_get_dashboard(ctx, Selection(party=name), choice, tables),
    )


def _show_application(ctx: PageContext) -> PageResponse:
    """Show an application. The ledger knows it only from the grants that name it."""
    consumer, name = ctx.path_name("department"), ctx.path_name("name")
    choice, _ = _get_period(ctx), ctx.translator
    selection = Selection(consumer=consumer, application=name)
    now_ms = ctx.department.node.ledger_clock.now_ms()
    with open_snapshot(ctx.department) as view:
        involved = ctx.open_grants.involving(view, consumer, now_ms=now_ms)
        named = [
            grant
            for grant in involved
            if grant.consumer == consumer and name in grant.request.applications
        ]
        grants = _select_usable(view, named, now_ms)
    used = build_usage_table(ctx, "used", _("Data that it used"), selection, choice)
    last_year = Period(now_ms - 365 * DAY_MS, now_ms + 1)
    if not (named or used.rows or get_breakdown(ctx, selection, last_year, by="application")):
        text = LocalizedText(
            "no current or recently used grant names the application %(name)s", name=name
        )
        raise Problem("not-found", text)
    dependencies = build_dependents_table(ctx, "grants", _("What it depends on"), grants, choice)
    return ctx.render(
        "overview_application.html",
        owner=consumer,
        name=name,
        **_get_dashboard(ctx, selection, choice, [used, dependencies]),
    )


def _show_dataset(ctx: PageContext) -> PageResponse:
    """Show who used a dataset or service, who depends on it, and which fields nobody used."""
    publisher, name = ctx.path_name("publisher"), ctx.path_name("name")
    choice, _ = _get_period(ctx), ctx.translator
    dataset_id = f"{publisher}/{name}"
    selection = Selection(provider=publisher, dataset=dataset_id)
    now_ms = ctx.department.node.ledger_clock.now_ms()
    with open_snapshot(ctx.department) as view:
        dataset = get_dataset(view, publisher, name)
        if dataset is None:
            text = LocalizedText("dataset %(name)s does not exist", name=dataset_id)
            raise Problem("not-found", text)
        approved = ctx.open_grants.for_dataset(view, publisher, name, now_ms=now_ms)
        grants = _select_usable(view, approved, now_ms)
        used_fields = {
            field
            for versions in get_used_versions(ctx, selection, choice).values()
            for version in versions
            for field in version.fields.split(",")
        }
        unused = [
            field
            for field, _type in dataset.fields
            if field not in used_fields and field != dataset.subject_field
        ]
        unused_fields = CellBuilder(ctx, view).fields(dataset_id, unused if used_fields else ())
    used = build_usage_table(ctx, "used", _("Who used it"), selection, choice)
    dependents = build_dependents_table(ctx, "dependents", _("Who depends on it"), grants, choice)
    return ctx.render(
        "overview_dataset.html",
        dataset=dataset,
        is_offered=is_offered(ctx.department.node.view(), dataset),
        owner=publisher,
        unused_fields=unused_fields.text,
        consumer_count=len({grant.consumer for grant in grants}),
        **_get_dashboard(ctx, selection, choice, [used, dependents]),
    )


def _select_usable(view: View, grants: Iterable[Grant], now_ms: int) -> list[Grant]:
    """Return the grants that can be used now, except the ones for the access logs of My data."""
    return [
        grant
        for grant in grants
        if not serves_my_data(view, grant)
        and find_grant_usability_refusal(view, grant, time_ms=now_ms) is None
    ]


def _get_period(ctx: PageContext) -> PeriodChoice:
    return get_period_choice(ctx, default=choose_default_period(ctx))


def _get_dashboard(
    ctx: PageContext, selection: Selection, choice: PeriodChoice, tables: Sequence[Table]
) -> dict[str, Any]:
    """Return the variables of `dashboard.html`, given the page's own tables."""
    widgets = Widgets(ctx.translator)
    figures, series = get_figures(ctx, selection, choice), get_series(ctx, selection, choice)
    tables = [
        *tables,
        widgets.tabulate_series(ctx, series, choice, selection),
        widgets.tabulate_figures(ctx, figures, choice, selection),
    ]
    return {
        "choice": choice,
        "selection": selection,
        "current": get_status(ctx, selection),
        "figures": figures,
        "series": series,
        "tables": tables,
        "table": select_table(ctx, tables),
    }


PAGES = (
    WebPage("/console/overview/departments/{name}", _show_department, READER_ROLES),
    WebPage("/console/overview/applications/{department}/{name}", _show_application, READER_ROLES),
    WebPage("/console/overview/datasets/{publisher}/{name}", _show_dataset, READER_ROLES),
)
