"""Tables of who used which data and who depends on it, for the drill-down pages and access log."""

from collections.abc import Sequence
from functools import partial

from common.statistics.usage_stats import Purpose
from contracts.grants import Grant, get_grant
from node.web.console.cells import CellBuilder, total_cell
from node.web.console.dashboard import (
    BreakdownRow,
    Period,
    get_breakdown,
    get_usage_stats,
    round_period,
)
from node.web.console.page_context import PageContext
from node.web.console.periods import PeriodChoice
from node.web.console.tables import Cell, Table, Value
from node.web.handlers.ledger_reads import open_snapshot
from node.web.statistics.reader import Selection


def build_usage_table(
    ctx: PageContext, name: str, caption: str, selection: Selection, choice: PeriodChoice
) -> Table:
    """Return the selected requests by grant and application, most served first.

    Fields and texts are those of the grant's versions that were used in the period. Columns that
    the selection fixes are left out.
    """
    _ = ctx.translator
    groups = get_breakdown(ctx, selection, choice, by=("grant_id", "application"))
    versions = get_used_versions(ctx, selection, choice)
    has_previous = any(group.figures["served"].previous is not None for group in groups)
    columns = [
        (_("Consumer"), selection.consumer is None),
        (_("Dataset"), selection.dataset is None),
        (_("Provider"), selection.provider is None and selection.dataset is None),
        (_("Fields under the grant"), True),
        (_("Purpose"), True),
        (_("Application"), selection.application is None),
        (_("Requests served"), True),
        (_("Previous period"), has_previous),
        (_("Denied"), True),
        (_("Reported failures"), True),
    ]
    rows = []
    previous = round_period(ctx, choice.previous)
    with open_snapshot(ctx.department) as view:
        cells = CellBuilder(ctx, view, choice.query)
        for group in groups:
            grant = get_grant(view, bytes.fromhex(group.key[0]))
            if grant is not None and group.totals.requests:
                row = _build_usage_row(cells, grant, group, versions.get(group.key[0], ()))
                row += _build_totals(group, choice, previous)
                rows.append([cell for cell, column in zip(row, columns, strict=True) if column[1]])
    headings = [heading for heading, is_shown in columns if is_shown]
    return Table(name, caption, headings, rows)


def _build_usage_row(
    cells: CellBuilder, grant: Grant, group: BreakdownRow, versions: Sequence[Purpose]
) -> list[Cell | Value]:
    request = grant.request
    fields = {field for version in versions for field in version.fields.split(",")}
    return [
        cells.department(grant.consumer),
        cells.dataset(request.dataset_name),
        cells.department(request.provider),
        cells.fields(request.dataset_name, sorted(fields or request.fields)),
        cells.purpose(grant, {each.version for each in versions}),
        cells.application(group.key[1]),
    ]


def _build_totals(group: BreakdownRow, period: Period, previous: Period) -> list[Cell]:
    grant_id, application_id = group.key
    link = partial(total_cell, grant=grant_id, application=application_id.partition("/")[2])
    return [
        link(group.totals.served, "served", period),
        link(group.figures["served"].previous, "served", previous),
        link(group.totals.denied, "denied", period),
        link(group.totals.failed, "failed", period),
    ]


def get_used_versions(
    ctx: PageContext, selection: Selection, period: Period
) -> dict[str, Sequence[Purpose]]:
    """Return the versions of the selected grants that served requests in a period, by grant id."""
    usages = get_usage_stats(ctx).summary(
        period.since_ms, period.until_ms, provider=selection.provider, consumer=selection.consumer
    )
    return {
        usage.grant.grant_id: usage.purposes
        for usage in usages
        if usage.counts.served and selection.dataset in (None, usage.grant.dataset)
    }


def build_dependents_table(
    ctx: PageContext, name: str, caption: str, grants: Sequence[Grant], choice: PeriodChoice
) -> Table:
    """Return grants with the applications that they name, those most used in the period first."""
    _ = ctx.translator
    groups = get_breakdown(ctx, Selection(), choice, by="grant_id")
    served = {bytes.fromhex(group.key[0]): group.totals.served for group in groups}
    with open_snapshot(ctx.department) as view:
        cells = CellBuilder(ctx, view, choice.query)
        rows = [
            (
                cells.department(grant.consumer),
                cells.applications(grant.consumer, grant.request.applications),
                cells.purpose(grant),
                cells.dataset(grant.request.dataset_name),
                cells.department(grant.request.provider),
                total_cell(
                    served.get(grant.grant_id, 0),
                    "served",
                    choice,
                    grant=grant.grant_id.hex(),
                ),
            )
            for grant in sorted(grants, key=lambda grant: -served.get(grant.grant_id, 0))
        ]
    columns = (
        *(_("Consumer"), _("Applications"), _("Purpose")),
        *(_("Dataset"), _("Provider"), _("Requests served")),
    )
    return Table(name, caption, columns, rows)
