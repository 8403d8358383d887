"""The sharing graph as an SVG picture: who reads what, and how much.

It has a row for each dataset and a column for each consumer, the busiest first. A cell stands for
all grants between the two, and is darker the more exchanges there were. It still fits on a screen
where hundreds of arrows would cross each other. Pure; text is escaped, and the order is that of
numbers, then names.

Auditors draw it from a copy that they have verified. The page City shows a node's own counts.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from math import log10
from xml.sax.saxutils import escape

from audit.reports.lineage import Sharing

DATASETS_MAX = 60
"""Limit of the rows for datasets. Beyond it, a row stands for all datasets of a provider."""

_CELL = 34
_LETTER = 7
"""Sides of a cell, and the usual width of a letter, in pixels."""

_LEGEND = (
    "A number counts exchanges. More of them make a cell darker.",
    "White: granted, but never used. Grey: no grant lets data through now.",
)
_FAINTEST = 0.18
"""Opacity of a cell with one exchange. The busiest cell has 1."""

_STYLE = """
text{font-family:system-ui,"Noto Sans","DejaVu Sans",sans-serif;font-size:12px;fill:#22303c}
.title{font-size:20px;font-weight:600}.note{font-size:11px;fill:#5c6b78}
.in{font-size:11px;text-anchor:middle}.light{fill:#ffffff}.end{text-anchor:end}
"""


@dataclass(slots=True)
class _Cell:
    """All grants between a row and a consumer. standing: the number in force."""

    grants: int = 0
    standing: int = 0
    exchanges: int = 0
    purposes: set[str] = field(default_factory=set)


def draw(sharing: Sharing, *, title: str, note: str) -> bytes:
    """Draw the picture as an SVG file. title, note: captions, for instance ledger and height."""
    datasets = {grant["dataset"] for grant in sharing.grants.values()}
    row_of = "dataset" if len(datasets) <= DATASETS_MAX else "provider"
    cells: dict[tuple[str, str], _Cell] = {}
    for grant_id, grant in sharing.grants.items():
        cell = cells.setdefault((grant[row_of], grant["consumer"]), _Cell())
        cell.grants += 1
        cell.standing += sharing.stands(grant_id)
        cell.exchanges += grant["exchanges"]
        cell.purposes.add(grant["purpose"])
    rows, columns = (_ordered(cells, side) for side in (0, 1))
    most = max((cell.exchanges for cell in cells.values()), default=0)
    left = 34 + _LETTER * max([20, *map(len, rows)])
    top = 96 + _LETTER * max([6, *map(len, columns)])
    width = max(left + _CELL * len(columns) + 110, 620)
    height = top + _CELL * len(rows) + 90
    return "\n".join(
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
            f'viewBox="0 0 {width} {height}" role="img">',
            f"<title>{escape(title)}</title><style>{_STYLE}</style>",
            f'<rect width="{width}" height="{height}" fill="#ffffff"/>',
            f'<text class="title" x="24" y="40">{escape(title)}</text>',
            f'<text class="note" x="24" y="62">{escape(note)}</text>',
            f'<text class="note end" x="{left - 10}" y="{top - 10}">{row_of} ↓ reader →</text>',
            *_heads(rows, columns, left=left, top=top),
            *(
                line
                for (row, consumer), cell in sorted(cells.items())
                for line in _shape(
                    cell,
                    f"{row} to {consumer}",
                    x=left + _CELL * list(columns).index(consumer),
                    y=top + _CELL * list(rows).index(row),
                    most=most,
                )
            ),
            *(
                f'<text class="note" x="24" y="{height - 38 + 16 * number}">{line}</text>'
                for number, line in enumerate(_LEGEND)
            ),
            "</svg>\n",
        )
    ).encode()


def _ordered(cells: dict[tuple[str, str], _Cell], side: int) -> dict[str, int]:
    """Return the rows or the consumers with their exchanges, the busiest first."""
    totals: dict[str, int] = {}
    for pair, cell in cells.items():
        totals[pair[side]] = totals.get(pair[side], 0) + cell.exchanges
    return dict(sorted(totals.items(), key=lambda total: (-total[1], total[0])))


def _heads(rows: dict[str, int], columns: dict[str, int], *, left: int, top: int) -> Iterator[str]:
    """Draw names and totals of rows and columns, and a band behind every second row."""
    right, bottom = left + _CELL * len(columns), top + _CELL * len(rows)
    yield f'<text class="note" x="{right + 12}" y="{top - 10}">in all</text>'
    yield f'<text class="note end" x="{left - 10}" y="{bottom + 18}">in all</text>'
    for number, (name, total) in enumerate(rows.items()):
        y = top + _CELL * number
        if number % 2 == 0:
            yield f'<rect x="24" y="{y}" width="{right + 26}" height="{_CELL}" fill="#f1f4f7"/>'
        yield f'<text class="end" x="{left - 10}" y="{y + 21}">{escape(name)}</text>'
        yield f'<text class="note" x="{right + 12}" y="{y + 21}">{_short(total)}</text>'
    for number, (name, total) in enumerate(columns.items()):
        x = left + _CELL * number + _CELL // 2
        turned = f'transform="translate({x + 4},{top - 8}) rotate(-60)"'
        yield f"<text {turned}>{escape(name)}</text>"
        yield f'<text class="note in" x="{x}" y="{bottom + 18}">{_short(total)}</text>'


def _shape(cell: _Cell, between: str, *, x: int, y: int, most: int) -> Iterator[str]:
    """Draw a cell with its count. most: exchanges in the busiest cell."""
    told = f"{between}: {cell.grants} grants, {cell.standing} in force, {cell.exchanges} exchanges"
    size = _CELL - 4
    box = f'<rect x="{x + 2}" y="{y + 2}" width="{size}" height="{size}" rx="3"'
    colour = "#2f6f9f" if cell.standing else "#6f7c87"
    depth = 0.0 if cell.standing else _FAINTEST
    if cell.exchanges:
        depth = _FAINTEST + (1 - _FAINTEST) * log10(cell.exchanges) / max(1.0, log10(most))
    yield f"<g><title>{escape(told)}, for {escape(', '.join(sorted(cell.purposes)))}</title>"
    yield f'{box} fill="#ffffff"/>'
    yield f'{box} fill="{colour}" fill-opacity="{depth:.2f}" stroke="{colour}"/>'
    light = " light" if depth > 0.65 else ""
    middle = x + _CELL // 2
    yield f'<text class="in{light}" x="{middle}" y="{y + 21}">{_short(cell.exchanges)}</text>'
    yield "</g>"


def _short(count: int) -> str:
    """Write a count in at most four characters: 950, 1.2k, 48k, 3.1M."""
    for unit, size in (("", 1), ("k", 1_000), ("M", 1_000_000), ("G", 1_000_000_000)):
        if count < 10 * size and size > 1:
            return f"{count * 10 // size / 10:.1f}{unit}"
        if count < 1_000 * size:
            return f"{count // size}{unit}"
    return f"{count:.0e}"
