"""The overview for managers: status, key figures, charts, data flows and links to tables."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace

from node.roles import READER_ROLES
from node.web.console import dashboard
from node.web.console.cells import CellBuilder, total_cell
from node.web.console.dashboard import BreakdownRow, Period, Status
from node.web.console.flow_diagram import Flow, lay_out
from node.web.console.page_context import PageContext, PageResponse, WebPage
from node.web.console.periods import choose_default_period, get_period_choice
from node.web.console.tables import Cell, Table, select_table
from node.web.console.widgets import Widgets
from node.web.handlers.ledger_reads import open_snapshot
from node.web.statistics.reader import Selection

RELOAD_S = 15
"""How often the page reloads if a user without JavaScript asks for that."""


def _show_overview(ctx: PageContext) -> PageResponse:
    everything, period = Selection(), get_period_choice(ctx, default=choose_default_period(ctx))
    status = dashboard.get_status(ctx, everything)
    figures = dashboard.get_figures(ctx, everything, period)
    series = dashboard.get_series(ctx, everything, period)
    datasets, consumers, pairs = dashboard.get_breakdowns(
        ctx, everything, period, groupings=[["dataset"], ["consumer"], ["dataset", "consumer"]]
    )
    with open_snapshot(ctx.department) as view:
        cells = CellBuilder(ctx, view, period.query)
        tables = [
            _rank_datasets(ctx, cells, period, datasets, pairs),
            _rank_consumers(ctx, cells, period, consumers, pairs),
            _tabulate_flows(ctx, cells, period, pairs),
        ]
    widgets = Widgets(ctx.translator)
    tables += [
        widgets.tabulate_series(ctx, series, period, everything),
        widgets.tabulate_figures(ctx, figures, period, everything),
    ]
    is_reloading = ctx.query.get("reload") == "on"
    page = ctx.render(
        "overview.html",
        choice=period,
        selection=everything,
        current=status,
        is_reloading=is_reloading,
        figures=figures,
        series=series,
        diagram=lay_out(_list_flows(pairs, status, period)),
        top_dataset=datasets[0].key[0] if datasets and datasets[0].totals.served else None,
        tables=tables,
        table=select_table(ctx, tables),
    )
    return replace(page, headers=(("Refresh", str(RELOAD_S)),)) if is_reloading else page


def _list_flows(pairs: Sequence[BreakdownRow], status: Status, period: Period) -> list[Flow]:
    """Return a flow per dataset and consumer. Only a period that ends now shows failures."""
    is_current = period.until_ms >= (status.as_of_ms or 0)
    failing = {service.dataset for service in status.failing if is_current}
    offline = {name for node in status.unreachable for name in node.offline}
    flows = []
    for row in pairs:
        dataset, consumer = row.key
        provider = dataset.partition("/")[0]
        # A provider that is offline reports no failures.
        is_failing = dataset in failing and (row.totals.failed > 0 or provider in offline)
        if row.totals.served or is_failing:
            flows.append(Flow(provider, consumer, row.totals.served, is_failing))
    return flows


def _rank_datasets(
    ctx: PageContext,
    cells: CellBuilder,
    period: Period,
    rows: Sequence[BreakdownRow],
    pairs: Sequence[BreakdownRow],
) -> Table:
    _ = ctx.translator
    consumer_counts = Counter(pair.key[0] for pair in pairs if pair.totals.served)

    def describe(dataset: str) -> list[Cell]:
        provider = cells.department(dataset.partition("/")[0])
        return [cells.dataset(dataset), provider, Cell(consumer_counts[dataset])]

    headings = [_("Dataset"), _("Provider"), _("Consumers")]
    return _tabulate(
        ctx, "datasets", _("Most used datasets"), headings, rows, describe, period, by=["dataset"]
    )


def _rank_consumers(
    ctx: PageContext,
    cells: CellBuilder,
    period: Period,
    rows: Sequence[BreakdownRow],
    pairs: Sequence[BreakdownRow],
) -> Table:
    _ = ctx.translator
    dataset_counts = Counter(pair.key[1] for pair in pairs if pair.totals.served)

    def describe(consumer: str) -> list[Cell]:
        return [cells.department(consumer), Cell(dataset_counts[consumer])]

    headings = [_("Consumer"), _("Datasets")]
    return _tabulate(
        ctx, "consumers", _("Top consumers"), headings, rows, describe, period, by=["consumer"]
    )


def _tabulate_flows(
    ctx: PageContext, cells: CellBuilder, period: Period, pairs: Sequence[BreakdownRow]
) -> Table:
    _ = ctx.translator

    def describe(dataset: str, consumer: str) -> list[Cell]:
        provider = cells.department(dataset.partition("/")[0])
        return [cells.dataset(dataset), provider, cells.department(consumer)]

    headings = [_("Dataset"), _("Provider"), _("Consumer")]
    return _tabulate(
        ctx,
        "data-flows",
        _("Data flows"),
        headings,
        pairs,
        describe,
        period,
        by=["dataset", "consumer"],
    )


def _tabulate(
    ctx: PageContext,
    name: str,
    caption: str,
    headings: Sequence[str],
    groups: Sequence[BreakdownRow],
    describe: Callable[..., list[Cell]],
    period: Period,
    *,
    by: Sequence[str],
) -> Table:
    """Return a row per group with requests: the cells that `describe` its key, then its figures."""
    _, previous = ctx.translator, dashboard.round_period(ctx, period.previous)
    rows = []
    for group in groups:
        served = group.figures["served"]
        if group.totals.requests or served.previous:
            selection = Selection(**dict(zip(by, group.key, strict=True)))
            figures = [
                total_cell(served.value, "served", period, selection),
                total_cell(served.previous, "served", previous, selection),
                total_cell(group.totals.failed, "failed", period, selection),
            ]
            rows.append(describe(*group.key) + figures)
    columns = [*headings, _("Requests served"), _("Previous period"), _("Reported failures")]
    table = Table(name, caption, columns, rows)
    return table.without_empty_column(_("Previous period"))


PAGES = (WebPage("/console/overview", _show_overview, READER_ROLES),)
