"""Charts for the console and the auditor's report, as SVG without scripts or external resources.

All text is escaped, and the same input gives the same bytes.
"""

import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import ceil, log10
from typing import Any
from unicodedata import east_asian_width
from xml.sax.saxutils import escape

import pygal
from pygal.style import Style

_CELL_PX = 34
_CHAR_PX = 7
"""Side length of a cell and typical width of a Latin character, in pixels."""

_OPACITY_MIN = 0.18
"""Opacity of a cell with one exchange. The busiest cell has 1."""

_REMOVED_TAGS = ("defs", "desc", "title")
"""The elements that hold pygal's script and styles, and the data for its tooltips."""

_BLUE, _GREY, _INK = "#2f6f9f", "#6f7c87", "#22303c"
_FONTS = "system-ui,sans-serif"
_STYLE = (
    f".heatmap{{font:12px {_FONTS};fill:{_INK}}}.heatmap .title{{font-size:20px;font-weight:600}}"
    ".heatmap .note{font-size:11px;fill:#5c6b78}.heatmap .in{font-size:11px;text-anchor:middle}"
    ".heatmap .light{fill:#ffffff}.heatmap .end{text-anchor:end}"
)


@dataclass(frozen=True, slots=True)
class Cell:
    """One cell of a heatmap. An inactive cell is grey."""

    exchanges: int
    tooltip: str = ""
    is_active: bool = True


def render_time_series(
    labels: Sequence[str],
    series: Sequence[Sequence[float]],
    *,
    title: str,
    format_value: Callable[[float], str] = "{:,.0f}".format,
    size_px: tuple[int, int] = (400, 150),
) -> str:
    """Render values over time, on an axis that starts at zero.

    The page's style sheet supplies all colours. Series N has the CSS class `serie-N`.

    Args:
        labels: The name of each interval, oldest first; at least one. As many are shown as fit.
        series: A value per interval in each. Bars are stacked.
        title: Accessible name.
    """
    width, height = size_px
    label_px = max(map(_estimate_width, labels))
    every = ceil(len(labels) / max(1, (width - 60) // (label_px + 24)))
    highest = max(sum(values) for values in zip(*series, strict=True))
    ticks = _choose_ticks(highest)
    chart = pygal.StackedBar(
        width=width,
        height=height,
        margin=6,
        margin_right=label_px // 2,
        x_labels=labels,
        x_labels_major_every=every,
        show_minor_x_labels=False,
        truncate_label=-1,
        y_labels=ticks,
        range=(0, ticks[-1]),
        value_formatter=format_value,
        style=Style(label_font_size=12, major_label_font_size=12),
    )
    return _render(chart, series, {"class": "chart", "role": "img", "aria-label": title})


def render_sparkline(values: Sequence[float]) -> str:
    """Render a small line without axes, as decoration. Fewer than two values give no line."""
    if len(values) < 2:
        return ""
    chart = pygal.Line(
        width=160,
        height=24,
        margin=1,
        range=(0, max(values) or 1),
        show_dots=False,
        show_x_labels=False,
        show_y_labels=False,
    )
    attributes = {"class": "sparkline", "aria-hidden": "true", "preserveAspectRatio": "none"}
    return _render(chart, [values], attributes)


def _choose_ticks(highest: float) -> list[int]:
    """Return up to five round whole numbers, from zero to at least `highest`."""
    steps = (factor * 10**power for power in itertools.count() for factor in (1, 2, 5))
    step = next(step for step in steps if 4 * step >= highest)
    return [step * index for index in range(max(1, ceil(highest / step)) + 1)]


def _render(chart: Any, series: Sequence[Sequence[float]], attributes: Mapping[str, str]) -> str:
    """Render a pygal chart without what a Content Security Policy forbids, or what varies."""

    def make_static(root: Any) -> Any:
        for parent in list(root.iter()):
            for child in list(parent):
                is_comment = not isinstance(child.tag, str)  # it has today's date
                if is_comment or child.tag.endswith(_REMOVED_TAGS) or child.get("style"):
                    parent.remove(child)
        del root.attrib["id"]
        root.attrib.update(attributes)
        return root

    for values in series:
        chart.add("", values)
    chart.add_xml_filter(make_static)
    options = {"js": (), "css": (), "show_legend": False, "no_data_text": ""}
    return str(chart.render(disable_xml_declaration=True, **options))


def render_heatmap(
    cells: Mapping[tuple[str, str], Cell],
    *,
    corner: str,
    total: str,
    heading: Sequence[str] = (),
    side_max: int | None = None,
) -> str:
    """Render cells by (row, column) label, with the busiest rows and columns first.

    Args:
        corner: Names the two axes.
        total: The label of the totals.
        heading: A title and further lines to show above the heatmap.
        side_max: The number of rows, and of columns, to show. Totals include the others.
    """
    rows, columns = (
        dict(itertools.islice(_sum_by_axis(cells, axis).items(), side_max)) for axis in (0, 1)
    )
    exchanges_max = max((cell.exchanges for cell in cells.values()), default=0)
    left = 40 + max(map(_estimate_width, (corner, *rows)))
    slant = max(map(_estimate_width, (total, *columns)))
    top = 20 + 24 * len(heading) + slant * 7 // 8
    width = max(left + _CELL_PX * len(columns) + max(80, slant // 2), 620 if heading else 0)
    height = top + _CELL_PX * len(rows) + 30
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" class="heatmap" width="{width}" '
        f'height="{height}" viewBox="0 0 {width} {height}" role="img">',
        f"<title>{escape(heading[0] if heading else corner)}</title><style>{_STYLE}</style>",
        f'<rect width="{width}" height="{height}" fill="#ffffff"/>',
        _draw_text(corner, "note end", left - 10, top - 10),
        *_draw_axes(rows, columns, total, left=left, top=top),
    ]
    for number, text in enumerate(heading):
        lines.append(_draw_text(text, "note" if number else "title", 24, 32 + 20 * number))
    for (row, column), cell in sorted(cells.items()):
        if row not in rows or column not in columns:
            continue
        x, y = left + _CELL_PX * list(columns).index(column), top + _CELL_PX * list(rows).index(row)
        lines.extend(_draw_cell(cell, x=x, y=y, exchanges_max=exchanges_max))
    return "\n".join((*lines, "</svg>\n"))


def _estimate_width(text: str) -> int:
    return _CHAR_PX * sum(2 if east_asian_width(character) in "WF" else 1 for character in text)


def _sum_by_axis(cells: Mapping[tuple[str, str], Cell], axis: int) -> dict[str, int]:
    """Return exchange totals by row (axis 0) or column (axis 1), largest first."""
    totals: dict[str, int] = {}
    for pair, cell in cells.items():
        totals[pair[axis]] = totals.get(pair[axis], 0) + cell.exchanges
    return dict(sorted(totals.items(), key=lambda total: (-total[1], total[0])))


def _draw_text(text: str, classes: str, x: int, y: int) -> str:
    return f'<text class="{classes}" x="{x}" y="{y}">{escape(text)}</text>'


def _draw_axes(
    rows: dict[str, int], columns: dict[str, int], total: str, *, left: int, top: int
) -> Iterator[str]:
    """Draw the row and column labels and totals, with a stripe behind every second row."""
    right, bottom = left + _CELL_PX * len(columns), top + _CELL_PX * len(rows)
    yield _draw_text(total, "note", right + 12, top - 10)
    yield _draw_text(total, "note end", left - 10, bottom + 18)
    for number, (name, count) in enumerate(rows.items()):
        y = top + _CELL_PX * number
        if number % 2 == 0:
            yield f'<rect x="24" y="{y}" width="{right + 26}" height="{_CELL_PX}" fill="#f1f4f7"/>'
        yield _draw_text(name, "end", left - 10, y + 21)
        yield _draw_text(_format_count(count), "note", right + 12, y + 21)
    for number, (name, count) in enumerate(columns.items()):
        x = left + _CELL_PX * number + _CELL_PX // 2
        yield f'<text transform="translate({x + 4},{top - 8}) rotate(-60)">{escape(name)}</text>'
        yield _draw_text(_format_count(count), "note in", x, bottom + 18)


def _draw_cell(cell: Cell, *, x: int, y: int, exchanges_max: int) -> Iterator[str]:
    """Draw one cell. `exchanges_max` is the count of the busiest cell."""
    size = _CELL_PX - 4
    box = f'<rect x="{x + 2}" y="{y + 2}" width="{size}" height="{size}" rx="3"'
    colour = _BLUE if cell.is_active else _GREY
    opacity = 0.0 if cell.is_active else _OPACITY_MIN
    if cell.exchanges:
        opacity = _OPACITY_MIN + (1 - _OPACITY_MIN) * log10(cell.exchanges) / max(
            1.0, log10(exchanges_max)
        )
    yield f"<g><title>{escape(cell.tooltip)}</title>"
    yield f'{box} fill="#ffffff"/>'
    yield f'{box} fill="{colour}" fill-opacity="{opacity:.2f}" stroke="{colour}"/>'
    classes = "in light" if opacity > 0.65 else "in"
    yield _draw_text(_format_count(cell.exchanges), classes, x + _CELL_PX // 2, y + 21)
    yield "</g>"


def _format_count(count: int) -> str:
    """Format a count in at most four characters: 950, 1.2k, 48k, 3.1M."""
    for unit, size in (("", 1), ("k", 1_000), ("M", 1_000_000), ("G", 1_000_000_000)):
        if count < 10 * size and size > 1:
            return f"{count * 10 // size / 10:.1f}{unit}"
        if count < 1_000 * size:
            return f"{count // size}{unit}"
    return f"{count:.0e}"
