"""Formats key figures and draws their charts, for the macros in `dashboard_macros.html`."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from babel.numbers import format_compact_decimal
from markupsafe import Markup

from audit.reports.anomalies import HOUR_MS
from audit.reports.metrics import METRICS, QUALITY_LABELS, Figure, Unit
from common.charts import render_sparkline, render_time_series
from common.i18n import N_
from contracts.calendars import DAY_MS, MINUTE_MS
from node.console.dashboard import Series
from node.console.i18n import Translator
from node.console.page_context import PageContext
from node.console.tables import Cell, Table, time_cell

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

    def format_value(self, value: float | None, unit: Unit) -> str:
        """Format a metric's value. A ratio is rounded down, so 100% means no exception."""
        _, number = self.translator, self.translator.format_number
        if value is None:
            return "–"
        if unit == "ratio":
            return f"{number(int(round(value * 1_000, 6)) / 10)}%"
        if unit == "ms":
            seconds = round(value / 1_000, 2 if value < 10_000 else 0)
            return _("%(number)s s", number=number(seconds))
        if unit == "days":
            return f"<{number(0.1)}" if value < 0.1 else number(round(value, 1))
        return number(round(value))

    def format_quality(self, figure: Figure) -> str:
        """Return the label that says how far a figure can be trusted."""
        return self.translator(QUALITY_LABELS[figure.quality])

    def format_change(self, figure: Figure) -> str:
        """Format the change since the previous period, or return "" if it is unknown."""
        _, number = self.translator, self.translator.format_number
        if figure.value is None or figure.previous is None:
            return ""
        difference = figure.value - figure.previous
        if figure.metric.unit == "ratio":
            size = round(100 * abs(difference), 1)
            text = _("%(number)s points", number=number(size))
        elif figure.previous:
            size = round(100 * abs(difference) / figure.previous)
            text = f"{number(size)}%"
        else:
            size = abs(difference)
            text = self.format_value(size, figure.metric.unit)
        return f"{'+' if difference > 0 else '−'}{text}" if size else _("no change")

    def get_title(self, metric: str) -> str:
        """Return the title of a metric, given its name."""
        return self.translator(METRICS[metric].title)

    def format_step(self, series: Series) -> str:
        """Describe the length of a series' intervals, such as "per hour"."""
        if series.step_ms in STEP_LABELS:
            return self.translator(STEP_LABELS[series.step_ms])
        return self.translator(N_("per %(count)s days"), count=series.step_ms // DAY_MS)

    def build_cell(self, value: float | None, unit: Unit) -> Cell:
        """Return a table cell with a metric's value. The file has a time in seconds, as shown."""
        in_seconds = value / 1_000 if value and unit == "ms" else value
        return Cell(in_seconds, self.format_value(value, unit))

    def tabulate_figures(self, figures: Mapping[str, Figure]) -> Table:
        """Return the key figures with their definitions."""
        _ = self.translator
        rows = [
            (
                _(metric.title),
                self.build_cell(figure.value, metric.unit),
                self.build_cell(figure.previous, metric.unit),
                self.format_quality(figure),
                " ".join(_(text) for text in (metric.definition, metric.caveat) if text),
            )
            for figure in figures.values()
            for metric in [figure.metric]
        ]
        columns = _("Figure"), _("Value"), _("Previous period"), _("Accuracy"), _("Definition")
        table = Table("figures", _("What the figures mean"), columns, rows)
        return table.without_empty_column(_("Previous period"))

    def tabulate_series(self, ctx: PageContext, series: Series) -> Table:
        """Return the data of the charts, newest first."""
        _ = self.translator
        rows = [
            (
                time_cell(ctx, point.start_ms),
                point.totals.served,
                point.totals.denied,
                point.totals.failed,
                self.build_cell(response_ms, "ms"),
            )
            for point, response_ms in zip(
                series.points, series.values("response_time"), strict=True
            )
        ]
        columns = _("From"), _("Requests served"), _("Denied"), _("Failed"), _("Response time")
        return Table("over-time", _("Requests over time"), columns, rows[::-1])

    def draw_sparkline(self, series: Series, metric: str) -> Markup:
        """Draw a metric's trend. The last interval is left out, since it may be incomplete."""
        values = series.values(metric)[:-1]
        # If only the last interval has requests, a flat line would contradict the figure above it.
        return Markup(render_sparkline(values) if any(values) else "")  # noqa: S704 (only numbers)

    def draw_requests(self, series: Series) -> Markup:
        """Draw the served, denied and failed requests as stacked bars."""
        stacks: list[list[float | None]] = [
            [getattr(point.totals, outcome) for point in series.points]
            for outcome in ("served", "denied", "failed")
        ]
        return self._draw(series, stacks, METRICS["served"].title, "bars", "count")

    def draw_metric(self, series: Series, name: str) -> Markup:
        """Draw a metric whose unit is `count` or `ms` as a line."""
        metric = METRICS[name]
        return self._draw(series, [series.values(name)], metric.title, "line", metric.unit)

    def _draw(
        self,
        series: Series,
        values: list[list[float | None]],
        title: str,
        kind: Literal["bars", "line"],
        unit: Unit,
    ) -> Markup:
        translator = self.translator

        def format_tick(value: float) -> str:
            if unit != "count":
                return self.format_value(value, unit)
            return format_compact_decimal(value, locale=translator.locale, fraction_digits=1)

        format_start = translator.format_date
        if series.step_ms < DAY_MS:
            is_one_day = series.step_ms * (len(series.points) - 1) <= DAY_MS
            format_start = translator.format_time if is_one_day else translator.format_datetime
        labels = [format_start(point.start_ms) for point in series.points]
        svg = render_time_series(
            labels, values, title=translator(title), kind=kind, format_value=format_tick
        )
        return Markup(svg)  # noqa: S704 (pygal escapes all text)
