"""Renders the sharing graph as an SVG heatmap. Performs no I/O.

Rows are datasets and columns are consumers, sorted by exchange count and then by name. A cell
aggregates all grants between the two and gets darker with more exchanges. Unlike a diagram with
hundreds of crossing arrows, a heatmap still fits on one screen. All text is escaped.

Auditors render it from a verified copy. The console's City page shows a node's own statistics.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from math import log10
from xml.sax.saxutils import escape

from audit.reports.lineage import Lineage

DATASETS_MAX = 60
"""Maximum number of dataset rows. With more datasets, there is one row per provider instead."""

_CELL_PX = 34
_CHAR_PX = 7
"""Side length of a cell and typical width of a character, in pixels."""

_LEGEND = (
    "Numbers are exchange counts. Darker cells have more exchanges.",
    "White: granted, but never used. Grey: no grant is currently active.",
)
_OPACITY_MIN = 0.18
"""Opacity of a cell with one exchange. The busiest cell has 1."""

_STYLE = """
text{font-family:system-ui,"Noto Sans","DejaVu Sans",sans-serif;font-size:12px;fill:#22303c}
.title{font-size:20px;font-weight:600}.note{font-size:11px;fill:#5c6b78}
.in{font-size:11px;text-anchor:middle}.light{fill:#ffffff}.end{text-anchor:end}
"""


@dataclass(slots=True)
class _Cell:
    """Totals over all grants between one row and one consumer."""

    grants: int = 0
    active: int = 0
    exchanges: int = 0
    purposes: set[str] = field(default_factory=set)


def render_heatmap(lineage: Lineage, *, title: str, note: str) -> bytes:
    """Render the heatmap as an SVG file. `note` is a subtitle, such as the ledger and height."""
    datasets = {grant["dataset"] for grant in lineage.grants.values()}
    row_key = "dataset" if len(datasets) <= DATASETS_MAX else "provider"
    cells: dict[tuple[str, str], _Cell] = {}
    for grant_id, grant in lineage.grants.items():
        cell = cells.setdefault((grant[row_key], grant["consumer"]), _Cell())
        cell.grants += 1
        cell.active += lineage.is_active(grant_id)
        cell.exchanges += grant["exchanges"]
        cell.purposes.add(grant["purpose"])
    rows, columns = (_sum_by_axis(cells, axis) for axis in (0, 1))
    exchanges_max = max((cell.exchanges for cell in cells.values()), default=0)
    left = 34 + _CHAR_PX * max([20, *map(len, rows)])
    top = 96 + _CHAR_PX * max([6, *map(len, columns)])
    width = max(left + _CELL_PX * len(columns) + 110, 620)
    height = top + _CELL_PX * len(rows) + 90
    return "\n".join(
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
            f'viewBox="0 0 {width} {height}" role="img">',
            f"<title>{escape(title)}</title><style>{_STYLE}</style>",
            f'<rect width="{width}" height="{height}" fill="#ffffff"/>',
            f'<text class="title" x="24" y="40">{escape(title)}</text>',
            f'<text class="note" x="24" y="62">{escape(note)}</text>',
            f'<text class="note end" x="{left - 10}" y="{top - 10}">{row_key} ↓ consumer →</text>',
            *_draw_axes(rows, columns, left=left, top=top),
            *(
                line
                for (row, consumer), cell in sorted(cells.items())
                for line in _draw_cell(
                    cell,
                    f"{row} to {consumer}",
                    x=left + _CELL_PX * list(columns).index(consumer),
                    y=top + _CELL_PX * list(rows).index(row),
                    exchanges_max=exchanges_max,
                )
            ),
            *(
                f'<text class="note" x="24" y="{height - 38 + 16 * number}">{line}</text>'
                for number, line in enumerate(_LEGEND)
            ),
            "</svg>\n",
        )
    ).encode()


def _sum_by_axis(cells: dict[tuple[str, str], _Cell], axis: int) -> dict[str, int]:
    """Return exchange totals by row (axis 0) or consumer (axis 1), largest first."""
    totals: dict[str, int] = {}
    for pair, cell in cells.items():
        totals[pair[axis]] = totals.get(pair[axis], 0) + cell.exchanges
    return dict(sorted(totals.items(), key=lambda total: (-total[1], total[0])))


def _draw_axes(
    rows: dict[str, int], columns: dict[str, int], *, left: int, top: int
) -> Iterator[str]:
    """Draw the row and column labels and totals, with a stripe behind every second row."""
    right, bottom = left + _CELL_PX * len(columns), top + _CELL_PX * len(rows)
    yield f'<text class="note" x="{right + 12}" y="{top - 10}">total</text>'
    yield f'<text class="note end" x="{left - 10}" y="{bottom + 18}">total</text>'
    for number, (name, total) in enumerate(rows.items()):
        y = top + _CELL_PX * number
        if number % 2 == 0:
            yield f'<rect x="24" y="{y}" width="{right + 26}" height="{_CELL_PX}" fill="#f1f4f7"/>'
        yield f'<text class="end" x="{left - 10}" y="{y + 21}">{escape(name)}</text>'
        yield f'<text class="note" x="{right + 12}" y="{y + 21}">{_format_count(total)}</text>'
    for number, (name, total) in enumerate(columns.items()):
        x = left + _CELL_PX * number + _CELL_PX // 2
        rotation = f'transform="translate({x + 4},{top - 8}) rotate(-60)"'
        yield f"<text {rotation}>{escape(name)}</text>"
        yield f'<text class="note in" x="{x}" y="{bottom + 18}">{_format_count(total)}</text>'


def _draw_cell(cell: _Cell, label: str, *, x: int, y: int, exchanges_max: int) -> Iterator[str]:
    """Draw one cell. `exchanges_max` is the count of the busiest cell."""
    tooltip = f"{label}: {cell.grants} grants, {cell.active} in force, {cell.exchanges} exchanges"
    size = _CELL_PX - 4
    box = f'<rect x="{x + 2}" y="{y + 2}" width="{size}" height="{size}" rx="3"'
    colour = "#2f6f9f" if cell.active else "#6f7c87"
    opacity = 0.0 if cell.active else _OPACITY_MIN
    if cell.exchanges:
        opacity = _OPACITY_MIN + (1 - _OPACITY_MIN) * log10(cell.exchanges) / max(
            1.0, log10(exchanges_max)
        )
    yield f"<g><title>{escape(tooltip)}, for {escape(', '.join(sorted(cell.purposes)))}</title>"
    yield f'{box} fill="#ffffff"/>'
    yield f'{box} fill="{colour}" fill-opacity="{opacity:.2f}" stroke="{colour}"/>'
    light = " light" if opacity > 0.65 else ""
    middle = x + _CELL_PX // 2
    count = _format_count(cell.exchanges)
    yield f'<text class="in{light}" x="{middle}" y="{y + 21}">{count}</text>'
    yield "</g>"


def _format_count(count: int) -> str:
    """Format a count in at most four characters: 950, 1.2k, 48k, 3.1M."""
    for unit, size in (("", 1), ("k", 1_000), ("M", 1_000_000), ("G", 1_000_000_000)):
        if count < 10 * size and size > 1:
            return f"{count * 10 // size / 10:.1f}{unit}"
        if count < 1_000 * size:
            return f"{count // size}{unit}"
    return f"{count:.0e}"
