"""Formats key figures and draws their charts, for the macros in `dashboard_macros.html`."""

from collections.abc import Mapping
from dataclasses import dataclass

from babel.numbers import format_compact_decimal
from markupsafe import Markup

from common.charts import render_sparkline, render_time_series
from common.i18n import N_
from common.statistics.anomalies import HOUR_MS
from common.statistics.metrics import METRICS, Figure, Metric
from contracts.calendars import DAY_MS, MINUTE_MS
from node.web.console.cells import total_cell
from node.web.console.dashboard import Period, Series, round_period
from node.web.console.i18n import Translator
from node.web.console.page_context import PageContext
from node.web.console.tables import Cell, Table, time_cell
from node.web.handlers.exchange_list import OUTCOMES
from node.web.statistics.reader import Selection

STEP_LABELS = {
    MINUTE_MS: N_("per minute"),
    5 * MINUTE_MS: N_("per 5 minutes"),
    HOUR_MS: N_("per hour"),
    DAY_MS: N_("per day"),
}


@dataclass(frozen=True, slots=True)
class Widgets:
    """Presents figures and series in one language. Templates have an instance as `widgets`."""

    translator: Translator

    def format_change(self, figure: Figure) -> str:
        """Format the change since the previous period, or return "" if it is unknown."""
        _, number = self.translator, self.translator.format_number
        if figure.previous is None:
            return ""
        difference = figure.value - figure.previous
        if figure.previous:
            size = round(100 * abs(difference) / figure.previous)
            text = f"{number(size)}%"
        else:
            size = abs(difference)
            text = number(size)
        return f"{'+' if difference > 0 else '−'}{text}" if size else _("no change")

    def format_step(self, series: Series) -> str:
        """Describe the length of a series' intervals, such as "per hour"."""
        if series.step_ms in STEP_LABELS:
            return self.translator(STEP_LABELS[series.step_ms])
        return self.translator(N_("per %(count)s days"), count=series.step_ms // DAY_MS)

    def build_cell(
        self, metric: Metric, value: int | None, period: Period, selection: Selection
    ) -> Cell:
        """Return a table cell with a metric's value. A number of requests links to them."""
        if value and metric.name in OUTCOMES:
            return total_cell(value, metric.name, period, selection)
        return Cell(value, "–" if value is None else self.translator.format_number(value))

    def tabulate_figures(
        self, ctx: PageContext, figures: Mapping[str, Figure], period: Period, selection: Selection
    ) -> Table:
        """Return the key figures with their definitions."""
        _, previous = self.translator, round_period(ctx, period.previous)
        rows = [
            (
                _(metric.title),
                self.build_cell(metric, figure.value, period, selection),
                self.build_cell(metric, figure.previous, previous, selection),
                " ".join(_(text) for text in (metric.definition, metric.caveat) if text),
            )
            for figure in figures.values()
            for metric in [figure.metric]
        ]
        columns = _("Figure"), _("Value"), _("Previous period"), _("Definition")
        table = Table("figures", _("What the figures mean"), columns, rows)
        return table.without_empty_column(_("Previous period"))

    def tabulate_series(
        self, ctx: PageContext, series: Series, period: Period, selection: Selection
    ) -> Table:
        """Return the data of the charts, newest first."""
        _, rows = self.translator, []
        end_ms = round_period(ctx, period).until_ms
        for point in series.points:
            interval = Period(point.start_ms, min(point.start_ms + series.step_ms, end_ms))
            totals = [
                total_cell(getattr(point.totals, outcome), outcome, interval, selection)
                for outcome in OUTCOMES
            ]
            rows.append([time_cell(ctx, point.start_ms), *totals])
        columns = _("From"), _("Requests served"), _("Denied"), _("Reported failures")
        return Table("over-time", _("Requests over time"), columns, rows[::-1])

    def draw_sparkline(self, series: Series, metric: str) -> Markup:
        """Draw a metric's trend. The last interval is left out, since it may be incomplete."""
        values = series.values(metric)[:-1]
        # If only the last interval has requests, a flat line would contradict the figure above it.
        return Markup(render_sparkline(values) if any(values) else "")  # noqa: S704 (only numbers)

    def draw_requests(self, series: Series) -> Markup:
        """Draw the served, denied and failed requests as stacked bars."""
        stacks: list[list[int]] = [
            [getattr(point.totals, outcome) for point in series.points] for outcome in OUTCOMES
        ]
        return self._draw(series, stacks, METRICS["served"].title)

    def draw_failures(self, series: Series) -> Markup:
        """Draw the reported failures on their own scale."""
        return self._draw(series, [series.values("failed")], METRICS["failed"].title)

    def _draw(self, series: Series, values: list[list[int]], title: str) -> Markup:
        translator = self.translator

        def format_tick(value: float) -> str:
            return format_compact_decimal(value, locale=translator.locale, fraction_digits=1)

        format_start = translator.format_short_date
        if series.step_ms < DAY_MS:
            is_one_day = series.step_ms * (len(series.points) - 1) <= DAY_MS
            format_start = (
                translator.format_time if is_one_day else translator.format_short_datetime
            )
        labels = [format_start(point.start_ms) for point in series.points]
        svg = render_time_series(labels, values, title=translator(title), format_value=format_tick)
        return Markup(svg)  # noqa: S704 (pygal escapes all text)
