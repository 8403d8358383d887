"""Draws the data flows between departments as SVG, from providers to consumers.

Each dot is one exchange, and dots arrive at the real exchange rate. Line width grows with volume.
Up to `COLUMNS_DEPARTMENTS_MAX` departments are laid out in two columns, with one line per purpose.
With more, providers are in the middle and consumers on both sides; on a phone, each provider is
then a stacked bar with one segment per consumer. Colours and animation are in `static/style.css`.
"""

import itertools
import math
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from string import ascii_uppercase
from typing import Literal

from markupsafe import Markup, escape

COLUMNS_DEPARTMENTS_MAX = 12
"""Maximum number of departments that the two-column layout shows."""

COLUMNS_LINES_MAX = 40
"""Maximum number of lines in the two-column layout.

More are merged per pair, and then the hub layout is used.
"""

HUB_PROVIDERS_MAX = 14
"""Maximum number of providers that the hub layout shows individually.

The rest are merged into one entry.
"""

HUB_DOTTED_MAX = 60
"""Maximum number of lines with animated dots in the hub layout."""

DOT_SPEED_PX_PER_S = 30
"""Speed of the dots."""

LOOP_PX = 10_800
"""Distance after which the dot animation repeats: six minutes."""

DOT_SPACINGS = [spacing for spacing in range(12, LOOP_PX + 1) if LOOP_PX % spacing == 0]

FlowState = Literal["active", "new", "idle", "failing", "denied", "affected"]
"""State of a flow.

- active: exchanges took place.
- new: active, but had no exchanges in the week before.
- idle: there were no requests.
- failing: there were requests, and none was served.
- denied: a ledger rule denied all requests.
- affected: the flow would stop if the selected provider failed.
"""

MOVING_STATES = ("active", "new")
BLOCKED_STATES = ("failing", "affected")


@dataclass(frozen=True, slots=True)
class Flow:
    """One line of the diagram.

    Attributes:
        provider: Title of the providing department.
        consumer: Title of the consuming department.
        purpose: Human-readable purpose.
        exchanges: Number of exchanges in the period.
    """

    provider: str
    consumer: str
    purpose: str
    exchanges: int
    state: FlowState = "active"


WIDTH, PHONE_WIDTH = 1152, 350
"""Widths of the desktop and phone diagrams, in pixels."""

LINE_START_X, LINE_END_X, COUNT_X, PURPOSE_X = 236, 700, 758, 772
"""X coordinates of line starts, line ends, counts and purposes in the two-column layout."""


@dataclass(frozen=True, slots=True)
class Diagram:
    """Settings and drawing primitives for one diagram in one language.

    Attributes:
        title: Accessible name, for screen readers.
        label: Returns the translated label, with a number in it, for a state or for "served",
            "read-by", "purposes" or "others".
        span_ms: Length of the period.
    """

    css_class: str
    title: str
    label: Callable[[str, int], str]
    span_ms: int

    def dot_spacing(self, exchanges: int) -> int | None:
        """Return the distance between dots for a number of exchanges, or None if too few."""
        exact = DOT_SPEED_PX_PER_S * self.span_ms / 1000 / max(exchanges, 1)
        if exchanges == 0 or exact > 1.5 * LOOP_PX:
            return None
        return min(DOT_SPACINGS, key=lambda spacing: abs(spacing - exact))

    def draw_dots(self, path: str, exchanges: int, seed: int) -> str:
        """Draw the dots of a line. The seed staggers the dots of different lines."""
        spacing = self.dot_spacing(exchanges)
        if spacing is None:
            return ""
        offset = -(seed * 233 % LOOP_PX)
        return (
            f'<path class="dots" d="{path}" stroke-dasharray="0 {spacing}"'
            f' stroke-dashoffset="{offset}"/>'
        )

    def to_svg(self, width: int, height: float, parts: Iterable[str]) -> Markup:
        """Wrap already escaped elements in an `<svg>` element."""
        opening_tag = (
            f'<svg xmlns="http://www.w3.org/2000/svg" class="city {self.css_class}" role="img"'
            f' width="{width}" height="{height:.0f}" viewBox="0 0 {width} {height:.0f}"'
            f' aria-label="{escape(self.title)}">'
        )
        return Markup(f"{opening_tag}{''.join(parts)}</svg>")  # noqa: S704 (escaped by _text())


def draw_city(
    flows: Sequence[Flow], label: Callable[[str, int], str], *, span_ms: int, title: str
) -> Markup:
    """Draw a desktop and a phone version of the diagram. CSS shows one of them.

    Args:
        label: See `Diagram`.
        span_ms: Length of the period in which the flows were counted.
        title: Accessible name of the diagram.
    """
    if not flows:
        return Markup()
    departments = {flow.provider for flow in flows} | {flow.consumer for flow in flows}
    lines = _merge_flows(flows, label)
    faded_class = " faded" if any(flow.state == "affected" for flow in flows) else ""
    desktop = Diagram("for-wide" + faded_class, title, label, span_ms)
    phone = Diagram("for-phone" + faded_class, title, label, span_ms)
    if len(departments) <= COLUMNS_DEPARTMENTS_MAX and len(lines) <= COLUMNS_LINES_MAX:
        return _draw_columns(lines, desktop) + _draw_lanes(lines, phone)
    pairs = _merge_flows([replace(flow, purpose="") for flow in flows], label)
    if len(departments) <= COLUMNS_DEPARTMENTS_MAX and len(pairs) <= COLUMNS_LINES_MAX:
        return _draw_columns(pairs, desktop) + _draw_bars(pairs, phone)
    hub = replace(desktop, css_class=f"{desktop.css_class} many")
    return _draw_hub(pairs, hub) + _draw_bars(pairs, phone)


# Text layout and shapes


BOLD = 1.12
"""Width of bold text relative to regular text."""

CHARACTER_WIDTHS_EM = (
    dict.fromkeys(ascii_uppercase, 0.77)
    | dict.fromkeys(" !'(),-./:;Ifijlrt|", 0.4)
    | dict.fromkeys("%@MWmw…", 1.0)
)
"""Character widths in em, in the widest font that browsers use."""


def text_width(text: str, size: float) -> float:
    """Estimate the width of a string in pixels. Chinese characters are 1 em wide."""
    return size * sum(
        CHARACTER_WIDTHS_EM.get(character)
        or (1.0 if unicodedata.east_asian_width(character) in "WF" else 0.63)
        for character in text
    )


def truncate(text: str, size: float, width_max: float) -> str:
    """Truncate a string with an ellipsis so that it fits a width in pixels."""
    if text_width(text, size) <= width_max:
        return text
    while text and text_width(text + "…", size) > width_max:
        text = text[:-1]
    return text.rstrip() + "…"


def wrap_name(text: str, size: float, width_max: float) -> list[str]:
    """Wrap a name into at most two lines."""
    if text_width(text, size) <= width_max:
        return [text]
    first, rest = "", text
    while " " in rest:
        part, _, after = rest.partition(" ")
        if text_width(f"{first}{part}", size) > width_max:
            break
        first, rest = f"{first}{part} ", after
    return [truncate(line, size, width_max) for line in (first.rstrip(), rest) if line]


def _text(x: float, y: float, text: object, css_class: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{css_class}">{escape(text)}</text>'


def _curve(x1: float, y1: float, x2: float, y2: float) -> str:
    middle = (x1 + x2) / 2
    return f"M{x1:.0f} {y1:.0f}C{middle:.0f} {y1:.0f} {middle:.0f} {y2:.0f} {x2:.0f} {y2:.0f}"


def _gate(x: float, y: float, half: float) -> str:
    return f'<path class="gate" d="M{x:.0f} {y - half:.0f}v{2 * half:.0f}"/>'


def _queue(x: float, y: float, count: int, size: float) -> str:
    step = 2.7 * size
    return "".join(
        f'<circle class="queue" cx="{x + step * index:.0f}" cy="{y:.0f}" r="{size}"/>'
        for index in range(count)
    )


# Ordering


@lru_cache(maxsize=16)
def _order_departments(pairs: frozenset[tuple[str, str]]) -> tuple[list[str], list[str]]:
    """Order providers and consumers to reduce line crossings, by greedy pairwise swaps.

    The order ignores volumes, so the layout stays stable while the counts change.
    """
    providers = sorted({provider for provider, _ in pairs})
    consumers = sorted({consumer for _, consumer in pairs})
    fewest = _count_crossings(providers, consumers, pairs)
    improved = True
    while improved:
        improved = False
        for side in (providers, consumers):
            for first, second in itertools.combinations(range(len(side)), 2):
                side[first], side[second] = side[second], side[first]
                crossings = _count_crossings(providers, consumers, pairs)
                if crossings < fewest:
                    fewest, improved = crossings, True
                else:
                    side[first], side[second] = side[second], side[first]
    return providers, consumers


def _count_crossings(
    providers: Sequence[str], consumers: Sequence[str], pairs: Iterable[tuple[str, str]]
) -> int:
    positions = sorted(
        (providers.index(provider), consumers.index(consumer)) for provider, consumer in pairs
    )
    return sum(
        first[0] < second[0] and first[1] > second[1]
        for first, second in itertools.combinations(positions, 2)
    )


STATES_BY_SEVERITY = ("affected", "failing", "denied", "new", "active", "idle")


def _merge_flows(flows: Iterable[Flow], label: Callable[[str, int], str]) -> list[Flow]:
    """Merge flows with the same provider, consumer and purpose. The most severe state wins."""
    groups: dict[tuple[str, str, str], list[Flow]] = {}
    for flow in flows:
        groups.setdefault((flow.provider, flow.consumer, flow.purpose), []).append(flow)
    return [
        Flow(
            provider,
            consumer,
            purpose or label("purposes", len(parts)),
            sum(flow.exchanges for flow in parts),
            min((flow.state for flow in parts), key=STATES_BY_SEVERITY.index),
        )
        for (provider, consumer, purpose), parts in groups.items()
    ]


def _max_exchanges(flows: Iterable[Flow]) -> int:
    """Return the exchange count of the busiest flow, at least 1."""
    return max(1, *(flow.exchanges for flow in flows))


# Layouts for few departments


def _draw_columns(flows: Sequence[Flow], diagram: Diagram) -> Markup:
    """Draw one line per purpose, from providers on the left to consumers on the right."""
    providers, consumers = _order_departments(
        frozenset((flow.provider, flow.consumer) for flow in flows)
    )
    exchanges_max = _max_exchanges(flows)
    ends, labels, height = _draw_consumer_column(flows, providers, consumers, diagram)
    blocks = []
    for provider in providers:
        group = sorted((flow for flow in flows if flow.provider == provider), key=ends.__getitem__)
        widths = [
            max(3.0, math.sqrt(flow.exchanges / exchanges_max) * 21)
            if flow.state in MOVING_STATES
            else 9.0
            for flow in group
        ]
        name = wrap_name(provider, 18 * BOLD, LINE_START_X - 12)
        bundle_height = sum(widths) + 4 * (len(group) - 1)
        blocks.append((group, widths, name, bundle_height, max(bundle_height, 21 * len(name) + 20)))
    needed = sum(block_height for *_, block_height in blocks)
    height = max(height, needed + 16 * len(providers))
    gap = (height - 16 - needed) / max(1, len(providers) - 1)
    drawn, top = [], 8.0
    for group, widths, name, bundle_height, block_height in blocks:
        parts = _draw_provider_label(
            name, group, diagram, top + (block_height - 21 * len(name) - 17) / 2
        )
        y = top + (block_height - bundle_height) / 2
        parts.append(f'<path class="source" d="M{LINE_START_X - 3} {y:.0f}v{bundle_height:.0f}"/>')
        for flow, line_width in zip(group, widths, strict=True):
            path = _curve(LINE_START_X, y + line_width / 2, LINE_END_X, ends[flow])
            parts.append(
                _draw_flow(flow, diagram, path, (LINE_START_X, y + line_width / 2, line_width))
            )
            y += line_width + 4
        top += block_height + gap
        drawn.append(f'<g class="from">{"".join(parts)}</g>')
    return diagram.to_svg(WIDTH, height, [*drawn, *labels])


def _draw_provider_label(
    name: Sequence[str], group: Sequence[Flow], diagram: Diagram, y: float
) -> list[str]:
    """Draw a provider's name and its number of served requests. `y` is the top edge."""
    alarm = " alarm" if any(flow.state == "affected" for flow in group) else ""
    parts = [_text(0, y + 16 + 21 * row, part, "name" + alarm) for row, part in enumerate(name)]
    served = diagram.label("served", sum(flow.exchanges for flow in group))
    return [*parts, _text(0, y + 13 + 21 * len(name), served, "fine" + alarm)]


LABEL_CLASSES = {"failing": "alarm", "affected": "alarm", "idle": "fine", "denied": "fine"}
"""CSS class of a flow's label, by state."""


def _draw_consumer_column(
    flows: Sequence[Flow], providers: Sequence[str], consumers: Sequence[str], diagram: Diagram
) -> tuple[dict[Flow, float], list[str], float]:
    """Draw the consumers and their purposes.

    Returns:
        The y coordinate at which each flow ends, the text elements, and the total height.
    """
    ends: dict[Flow, float] = {}
    labels: list[str] = []
    y = 16.0
    for consumer in consumers:
        labels.append(_text(PURPOSE_X, y, truncate(consumer, 18 * BOLD, WIDTH - PURPOSE_X), "name"))
        group = [flow for flow in flows if flow.consumer == consumer]
        for flow in sorted(group, key=lambda flow: (providers.index(flow.provider), flow.purpose)):
            y += 30
            ends[flow] = y - 5
            css_class, suffix = LABEL_CLASSES.get(flow.state, ""), diagram.label(flow.state, 0)
            size = 15 * BOLD if css_class == "alarm" else 15
            width_max = WIDTH - PURPOSE_X - text_width(suffix, size)
            labels.append(_text(COUNT_X, y, f"{flow.exchanges:,}", f"end {css_class}"))
            labels.append(
                _text(PURPOSE_X, y, truncate(flow.purpose, size, width_max) + suffix, css_class)
            )
        y += 50
    return ends, labels, y - 38


def _draw_flow(flow: Flow, diagram: Diagram, path: str, start: tuple[float, float, float]) -> str:
    """Draw one flow. `start` is the x and y of its start point, and its width."""
    x, y, line_width = start
    if flow.state in MOVING_STATES:
        line = f'<path class="flow" d="{path}" stroke-width="{line_width:.1f}"/>'
        return line + diagram.draw_dots(path, flow.exchanges, int(y))
    if flow.state in BLOCKED_STATES:
        line = f'<path class="failing" d="{path}"/>{_gate(x - 3, y, line_width / 2 + 2)}'
        return line + ("" if flow.state == "affected" else _queue(x + 8, y, 5, 4))
    shield = f'<path class="shield" d="M{x + 4:.0f} {y - 6:.0f}v12"/>'
    return f'<path class="was" d="{path}"/>{shield if flow.state == "denied" else ""}'


def _draw_lanes(flows: Sequence[Flow], diagram: Diagram) -> Markup:
    """Draw one horizontal lane per purpose, grouped by provider."""
    exchanges_max, y = _max_exchanges(flows), 0.0
    parts: list[str] = []
    for name, group in _group_by_provider(flows).items():
        y += 18
        alarm = " alarm" if any(flow.state == "affected" for flow in group) else ""
        parts.append(_text(0, y, truncate(name, 15 * BOLD, PHONE_WIDTH), "reg" + alarm))
        for flow in sorted(group, key=lambda flow: -flow.exchanges):
            line_width = (
                max(3.0, math.sqrt(flow.exchanges / exchanges_max) * 14)
                if flow.state in MOVING_STATES
                else 8.0
            )
            y += 14 + line_width / 2
            parts.append(_draw_flow(flow, diagram, f"M4 {y:.0f}H{PHONE_WIDTH}", (4, y, line_width)))
            y += 15 + line_width / 2
            css_class = "tiny " + LABEL_CLASSES.get(flow.state, "")
            text = f"{flow.consumer}: {flow.purpose}"
            parts.append(_text(0, y, truncate(text, 13, PHONE_WIDTH - 60), css_class))
            parts.append(_text(PHONE_WIDTH, y, f"{flow.exchanges:,}", f"{css_class} end"))
        y += 22
    return diagram.to_svg(PHONE_WIDTH, y - 16, parts)


# Layouts for many departments


def _group_by_provider(flows: Iterable[Flow]) -> Mapping[str, list[Flow]]:
    """Group flows by provider. Providers with blocked flows come first, then the busiest."""
    groups: dict[str, list[Flow]] = {}
    for flow in flows:
        groups.setdefault(flow.provider, []).append(flow)

    def weight(name: str) -> tuple[bool, int, str]:
        group = groups[name]
        return (
            not any(flow.state in BLOCKED_STATES for flow in group),
            -sum(flow.exchanges for flow in group),
            name,
        )

    return {name: groups[name] for name in sorted(groups, key=weight)}


@dataclass(frozen=True, slots=True)
class HubLayout:
    """Scale and positions of the hub layout.

    Attributes:
        exchanges_max: Exchange count of the busiest flow.
        dotted_min: Lowest exchange count that still gets dots. Too many dots are unreadable.
        ends: Side (0 is left, 1 is right) and y coordinate of each consumer.
    """

    exchanges_max: int
    dotted_min: int
    ends: Mapping[str, tuple[int, float]]


NAMES_WIDTH, PROVIDER_WIDTH, CONSUMER_HEIGHT, PROVIDER_HEIGHT = 210, 184, 21, 44
"""Dimensions of the hub layout, in pixels."""


def _draw_hub(flows: Sequence[Flow], diagram: Diagram) -> Markup:
    """Draw providers in the middle and consumers, sorted by name, on both sides."""
    providers = _group_by_provider(flows)
    busiest, quieter = list(providers)[:HUB_PROVIDERS_MAX], list(providers)[HUB_PROVIDERS_MAX:]
    groups = {name: providers[name] for name in busiest}
    if quieter:
        others = diagram.label("others", len(quieter))
        merged = (
            replace(flow, provider=others, purpose="")
            for name in quieter
            for flow in providers[name]
        )
        groups[others] = _merge_flows(merged, diagram.label)
    ends, labels = _draw_hub_consumers(flows)
    counts = sorted((flow.exchanges for name in busiest for flow in providers[name]), reverse=True)
    layout = HubLayout(counts[0] or 1, counts[min(HUB_DOTTED_MAX, len(counts)) - 1], ends)

    def sort_key(name: str) -> tuple[float, str]:
        return sum(ends[flow.consumer][1] for flow in groups[name]) / len(groups[name]), name

    rows = (len({flow.consumer for flow in flows}) + 1) // 2
    height = max(14 + CONSUMER_HEIGHT * rows, PROVIDER_HEIGHT * len(groups))
    step = (height - PROVIDER_HEIGHT) / max(1, len(groups) - 1)
    drawn = [
        _draw_hub_provider(name, groups[name], diagram, layout, 18 + index * step)
        for index, name in enumerate(sorted(groups, key=sort_key))
    ]
    return diagram.to_svg(WIDTH, height, [*drawn, *labels])


def _draw_hub_consumers(flows: Sequence[Flow]) -> tuple[dict[str, tuple[int, float]], list[str]]:
    """Draw half of the consumers on each side. Returns their positions and the text elements."""
    consumers = sorted({flow.consumer for flow in flows})
    half = (len(consumers) + 1) // 2
    ends, labels = {}, []
    for index, consumer in enumerate(consumers):
        side, row = divmod(index, half)
        y = 14.0 + CONSUMER_HEIGHT * row
        ends[consumer] = side, y - 5
        group = [flow for flow in flows if flow.consumer == consumer]
        alarm = " alarm" if any(flow.state in BLOCKED_STATES for flow in group) else ""
        name = truncate(consumer, 13, NAMES_WIDTH - 50)
        total = sum(flow.exchanges for flow in group)
        if side:
            labels.append(_text(WIDTH - NAMES_WIDTH, y, name, "tiny" + alarm))
            labels.append(_text(WIDTH, y, f"{total:,}", "fine end"))
        else:
            labels.append(_text(NAMES_WIDTH, y, name, "tiny end" + alarm))
            labels.append(_text(0, y, f"{total:,}", "fine"))
    return ends, labels


def _draw_hub_provider(
    name: str, flows: Sequence[Flow], diagram: Diagram, layout: HubLayout, y: float
) -> str:
    """Draw one provider of the hub layout, with its flows."""
    middle, half = WIDTH / 2, PROVIDER_WIDTH / 2
    alarm = " alarm" if any(flow.state == "affected" for flow in flows) else ""
    parts = [
        _text(middle, y + 1, truncate(name, 15 * BOLD, PROVIDER_WIDTH - 12), "reg centre" + alarm),
        _text(middle, y + 17, diagram.label("read-by", len(flows)), "fine centre" + alarm),
    ]
    thin = ""
    for side, sign in enumerate((-1, 1)):
        group = [flow for flow in flows if layout.ends[flow.consumer][0] == side]
        group.sort(key=lambda flow: layout.ends[flow.consumer][1])
        for index, flow in enumerate(group):  # same order at both ends, so that lines do not cross
            x = middle + sign * half
            y1 = y + 2 + (index - (len(group) - 1) / 2) * min(2.4, 34 / len(group))
            outside = middle + sign * (WIDTH / 2 - NAMES_WIDTH - 8)
            path = _curve(x, y1, outside, layout.ends[flow.consumer][1])
            line_width = min(10, math.sqrt(flow.exchanges / layout.exchanges_max) * 10)
            if flow.state in BLOCKED_STATES:
                parts.append(_draw_flow(flow, diagram, path, (x + 3 * sign, y1, 14)))
            elif flow.state in MOVING_STATES and line_width >= 2:
                parts.append(f'<path class="flow" d="{path}" stroke-width="{line_width:.1f}"/>')
                if layout.exchanges_max >= flow.exchanges >= layout.dotted_min:
                    parts.append(diagram.draw_dots(path, flow.exchanges, index * 7 + int(y)))
            elif flow.state in MOVING_STATES:
                thin += path
    parts.append(f'<path class="flow thin" d="{thin}"/>' if thin else "")
    return f'<g class="from">{"".join(parts)}</g>'


def _draw_bars(flows: Sequence[Flow], diagram: Diagram) -> Markup:
    """Draw a stacked bar per provider, with one segment per consumer in proportion to volume."""
    width, row = PHONE_WIDTH, 46
    providers = _group_by_provider(flows)
    exchanges_max = max(sum(flow.exchanges for flow in group) for group in providers.values()) or 1
    parts = []
    for index, (name, group) in enumerate(providers.items()):
        y = 14 + row * index
        is_blocked = any(flow.state in BLOCKED_STATES for flow in group)
        alarm = " alarm" if is_blocked else ""
        parts.append(_text(0, y, truncate(name, 15 * BOLD, 220), "reg" + alarm))
        parts.append(_text(width, y, diagram.label("read-by", len(group)), "fine end" + alarm))
        counts = sorted(
            (flow.exchanges for flow in group if flow.state in MOVING_STATES), reverse=True
        )
        lengths = (width * count / exchanges_max for count in counts)
        bar = "m1 0".join(f"h{length - 1:.1f}" for length in lengths if length > 1.5)
        parts.append(f'<path class="bar-now" d="M0 {y + 13}{bar}"/>' if bar else "")
        if is_blocked:
            end = width * sum(counts) / exchanges_max
            parts.append(_gate(end + 6, y + 13, 8) + _queue(end + 15, y + 13, 2, 3.5))
    return diagram.to_svg(width, 14 + row * len(providers) - 18, parts)
