"""Lays out the diagram of data flows, from providers on the left to consumers on the right.

The macro `flow_diagram` shows the departments as two HTML lists with rows of equal height, and
stretches an SVG of the lines between them. One layout therefore fits every screen and language.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

ROWS_MAX = 12
"""Maximum number of rows per side. With more departments, the least active share the last row."""

HEIGHT_PX = 336
"""Height of the diagram, as in the style sheet. Its width is 100 units."""

LINE_WIDTH_PX_MAX = 18

OTHERS = ""
"""The name of the row that several departments share."""


@dataclass(frozen=True, slots=True)
class Flow:
    """The requests that a provider served to a consumer."""

    provider: str
    consumer: str
    requests: int
    is_failing: bool = False


@dataclass(frozen=True, slots=True)
class Row:
    """A department on one side, or `OTHERS` with the number of departments that it stands for."""

    name: str
    departments: int
    requests: int
    is_failing: bool


@dataclass(frozen=True, slots=True)
class Line:
    """A flow between two rows. `path` is SVG path data."""

    flow: Flow
    path: str
    width_px: float


@dataclass(frozen=True, slots=True)
class FlowDiagram:
    """The rows from top to bottom, and the lines in drawing order."""

    providers: Sequence[Row]
    consumers: Sequence[Row]
    lines: Sequence[Line]
    height_px: int = HEIGHT_PX


def lay_out(flows: Sequence[Flow]) -> FlowDiagram:
    """Lay out flows, with the busiest departments at the top. Flows of one pair are added up."""
    providers = _build_rows([(flow.provider, flow) for flow in flows])
    consumers = _build_rows([(flow.consumer, flow) for flow in flows])
    left, right = (
        {row.name: index for index, row in enumerate(rows)} for rows in (providers, consumers)
    )
    merged = _merge(flows, left, right)
    # The same order at both ends keeps the lines of one department from crossing each other.
    merged.sort(key=lambda flow: (left[flow.provider], right[flow.consumer]))
    busiest = max((flow.requests for flow in merged), default=0) or 1
    widths = [max(1.5, LINE_WIDTH_PX_MAX * math.sqrt(flow.requests / busiest)) for flow in merged]
    starts = _spread([left[flow.provider] for flow in merged], widths, len(left))
    ends = _spread([right[flow.consumer] for flow in merged], widths, len(right))
    lines = [
        Line(flow, f"M0 {start:.1f}C50 {start:.1f} 50 {end:.1f} 100 {end:.1f}", round(width, 1))
        for flow, start, end, width in zip(merged, starts, ends, widths, strict=True)
    ]
    return FlowDiagram(providers, consumers, sorted(lines, key=lambda line: line.flow.is_failing))


def _build_rows(ends: Sequence[tuple[str, Flow]]) -> list[Row]:
    """Return one side's rows. Departments with a failing flow are the last to lose their own."""
    requests: Counter[str] = Counter()
    for name, flow in ends:
        requests[name] += flow.requests
    failing = {name for name, flow in ends if flow.is_failing}
    names = sorted(requests, key=lambda name: (name not in failing, -requests[name], name))
    others = names[ROWS_MAX - 1 :] if len(names) > ROWS_MAX else []
    rows = [Row(name, 1, requests[name], name in failing) for name in names if name not in others]
    rows.sort(key=lambda row: -row.requests)
    if others:
        total = sum(requests[name] for name in others)
        rows.append(Row(OTHERS, len(others), total, not failing.isdisjoint(others)))
    return rows


def _merge(flows: Iterable[Flow], left: Mapping[str, int], right: Mapping[str, int]) -> list[Flow]:
    """Return one flow per pair of rows."""
    pairs: dict[tuple[str, str], list[Flow]] = {}
    for flow in flows:
        provider = flow.provider if flow.provider in left else OTHERS
        consumer = flow.consumer if flow.consumer in right else OTHERS
        pairs.setdefault((provider, consumer), []).append(flow)
    return [
        Flow(*pair, sum(flow.requests for flow in parts), any(flow.is_failing for flow in parts))
        for pair, parts in pairs.items()
    ]


def _spread(rows: Sequence[int], widths: Sequence[float], row_count: int) -> list[float]:
    """Return the y of each line's end: stacked in its row, and overlapping if that is full."""
    row_px = HEIGHT_PX / max(row_count, 1)
    totals, used = [0.0] * row_count, [0.0] * row_count
    for row, width in zip(rows, widths, strict=True):
        totals[row] += width
    positions = []
    for row, width in zip(rows, widths, strict=True):
        scale = min(1, 0.7 * row_px / totals[row])
        positions.append((row + 0.5) * row_px + scale * (used[row] + (width - totals[row]) / 2))
        used[row] += width
    return positions
