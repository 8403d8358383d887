"""Draws who reads from whom. Data runs away from the register that gives it.

A dot is an exchange, and arrives as often as exchanges really took place. The wider a line, the
more. Up to `FEW` departments stand on two sides, and each line ends in its purpose. Of more
departments the registers stand in the middle and their readers on both sides; on a phone each
register is a bar with a part for each reader. Colours and movement are in `static/style.css`.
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

FEW = 12
"""Up to so many departments stand on two sides."""

LINES_MAX = 40
"""Beyond so many lines each pair of departments has one, and then registers move to the middle."""

REGISTERS_MAX = 14
"""Registers that stand in the middle by themselves. The others share one place there."""

DOTTED_MAX = 60
"""Lines with dots, of many departments."""

SPEED = 30
"""Pixels that a dot moves in a second."""

LOOP = 10_800
"""Pixels after which all dots stand where they began: six minutes."""

PERIODS = [each for each in range(12, LOOP + 1) if LOOP % each == 0]

State = Literal["flows", "new", "quiet", "stuck", "refused", "lost"]
"""State of a line.

quiet: nobody asked. stuck: requests came, and none was served. refused: a rule of the ledger
refused all of them. lost: the line would stop if its register failed.
"""

MOVING = ("flows", "new")
STANDING = ("stuck", "lost")


@dataclass(frozen=True, slots=True)
class DrawnLine:
    """One line. provider, consumer: titles. purpose: in words. number: exchanges in the period."""

    provider: str
    consumer: str
    purpose: str
    number: int
    state: State = "flows"


WIDTH, PHONE_WIDTH = 1152, 350
"""Widths of the two drawings, in pixels."""

LINES_FROM, LINES_TO, NUMBERS, PURPOSES = 236, 700, 758, 772
"""Where lines begin and end in a drawing of few departments, and where their texts stand."""


@dataclass(frozen=True, slots=True)
class Drawing:
    """One drawing in the words of one language.

    kind: CSS classes. title: for people who do not see it. say: returns the words for a state, for
    "gave" and for "read-by", with a number in them. span_ms: length of the period.
    """

    kind: str
    title: str
    say: Callable[[str, int], str]
    span_ms: int

    def period(self, number: int) -> int | None:
        """Return the distance of two dots for so many exchanges in the period. None: too few."""
        exact = SPEED * self.span_ms / 1000 / max(number, 1)
        if number == 0 or exact > 1.5 * LOOP:
            return None
        return min(PERIODS, key=lambda each: abs(each - exact))

    def dots(self, path: str, number: int, place: int) -> str:
        """Draw the dots of a line. place: its number, so that not all begin together."""
        step = self.period(number)
        if step is None:
            return ""
        begins = -(place * 233 % LOOP)
        return (
            f'<path class="dots" d="{path}" stroke-dasharray="0 {step}"'
            f' stroke-dashoffset="{begins}"/>'
        )

    def svg(self, width: int, height: float, parts: Iterable[str]) -> Markup:
        """Join the parts, which are escaped."""
        head = (
            f'<svg xmlns="http://www.w3.org/2000/svg" class="city {self.kind}" role="img"'
            f' width="{width}" height="{height:.0f}" viewBox="0 0 {width} {height:.0f}"'
            f' aria-label="{escape(self.title)}">'
        )
        return Markup(f"{head}{''.join(parts)}</svg>")  # noqa: S704 (escaped by text() and above)


def draw_city(
    flows: Sequence[DrawnLine], say: Callable[[str, int], str], *, span_ms: int, title: str
) -> Markup:
    """Draw the city twice: for a desk and for a phone. The page shows one of them.

    say, title: as in `Drawing`. span_ms: length of the period in which `flows` were counted.
    """
    if not flows:
        return Markup()
    departments = {flow.provider for flow in flows} | {flow.consumer for flow in flows}
    lines = _joined(flows, say)
    fades = " faded" if any(flow.state == "lost" for flow in flows) else ""
    wide = Drawing("for-wide" + fades, title, say, span_ms)
    phone = Drawing("for-phone" + fades, title, say, span_ms)
    if len(departments) <= FEW and len(lines) <= LINES_MAX:
        return _few(lines, wide) + _lanes(lines, phone)
    pairs = _joined([replace(flow, purpose="") for flow in flows], say)
    if len(departments) <= FEW and len(pairs) <= LINES_MAX:
        return _few(pairs, wide) + _bars(pairs, phone)
    return _many(pairs, replace(wide, kind=f"{wide.kind} many")) + _bars(pairs, phone)


# Texts.


BOLD = 1.12
"""How much wider bold letters are. A bold text has this many times its size."""

LETTERS = (
    dict.fromkeys(ascii_uppercase, 0.77)
    | dict.fromkeys(" !'(),-./:;Ifijlrt|", 0.4)
    | dict.fromkeys("%@MWmw…", 1.0)
)
"""Widths of letters in the widest font that browsers use, in parts of its size."""


def width_of(words: str, size: float) -> float:
    """Estimate the width of a text in pixels. Chinese characters are as wide as high."""
    return size * sum(
        LETTERS.get(letter) or (1.0 if unicodedata.east_asian_width(letter) in "WF" else 0.63)
        for letter in words
    )


def shortened(words: str, size: float, room: float) -> str:
    """Cut a text so that it fits into so many pixels."""
    if width_of(words, size) <= room:
        return words
    while words and width_of(words + "…", size) > room:
        words = words[:-1]
    return words.rstrip() + "…"


def wrapped(words: str, size: float, room: float) -> list[str]:
    """Break a name into at most two lines."""
    if width_of(words, size) <= room:
        return [words]
    first, rest = "", words
    while " " in rest:
        part, _, after = rest.partition(" ")
        if width_of(f"{first}{part}", size) > room:
            break
        first, rest = f"{first}{part} ", after
    return [shortened(each, size, room) for each in (first.rstrip(), rest) if each]


def _text(x: float, y: float, words: object, kind: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{kind}">{escape(words)}</text>'


def _curve(x1: float, y1: float, x2: float, y2: float) -> str:
    middle = (x1 + x2) / 2
    return f"M{x1:.0f} {y1:.0f}C{middle:.0f} {y1:.0f} {middle:.0f} {y2:.0f} {x2:.0f} {y2:.0f}"


def _gate(x: float, y: float, half: float) -> str:
    return f'<path class="gate" d="M{x:.0f} {y - half:.0f}v{2 * half:.0f}"/>'


def _queue(x: float, y: float, count: int, size: float) -> str:
    step = 2.7 * size
    return "".join(
        f'<circle class="queue" cx="{x + step * each:.0f}" cy="{y:.0f}" r="{size}"/>'
        for each in range(count)
    )


# Order.


@lru_cache(maxsize=16)
def _orders(pairs: frozenset[tuple[str, str]]) -> tuple[list[str], list[str]]:
    """Order registers and readers so that few lines cross.

    It depends on who reads from whom, not on how much. So nothing jumps while numbers change.
    """
    givers = sorted({giver for giver, _ in pairs})
    readers = sorted({reader for _, reader in pairs})
    fewest = _crossings(givers, readers, pairs)
    improved = True
    while improved:
        improved = False
        for side in (givers, readers):
            for one, other in itertools.combinations(range(len(side)), 2):
                side[one], side[other] = side[other], side[one]
                found = _crossings(givers, readers, pairs)
                if found < fewest:
                    fewest, improved = found, True
                else:
                    side[one], side[other] = side[other], side[one]
    return givers, readers


def _crossings(
    givers: Sequence[str], readers: Sequence[str], pairs: Iterable[tuple[str, str]]
) -> int:
    """Count the pairs of lines that cross."""
    places = sorted((givers.index(giver), readers.index(reader)) for giver, reader in pairs)
    return sum(
        one[0] < other[0] and one[1] > other[1] for one, other in itertools.combinations(places, 2)
    )


WORST = ("lost", "stuck", "refused", "new", "flows", "quiet")


def _joined(flows: Iterable[DrawnLine], say: Callable[[str, int], str]) -> list[DrawnLine]:
    """Join lines with the same ends and the same purpose. The worst state of them counts."""
    groups: dict[tuple[str, str, str], list[DrawnLine]] = {}
    for flow in flows:
        groups.setdefault((flow.provider, flow.consumer, flow.purpose), []).append(flow)
    return [
        DrawnLine(
            provider,
            consumer,
            purpose or say("purposes", len(parts)),
            sum(flow.number for flow in parts),
            min((flow.state for flow in parts), key=WORST.index),
        )
        for (provider, consumer, purpose), parts in groups.items()
    ]


def _most(flows: Iterable[DrawnLine]) -> int:
    """Return the exchanges of the busiest line, at least 1."""
    return max(1, *(flow.number for flow in flows))


# Few departments.


def _few(flows: Sequence[DrawnLine], drawing: Drawing) -> Markup:
    """Draw a line for each purpose, from its register on the left to its reader on the right."""
    givers, readers = _orders(frozenset((flow.provider, flow.consumer) for flow in flows))
    most = _most(flows)
    ends, words, height = _purposes(flows, givers, readers, drawing)
    registers = []
    for giver in givers:
        own = sorted((flow for flow in flows if flow.provider == giver), key=ends.__getitem__)
        thick = [
            max(3.0, math.sqrt(flow.number / most) * 21) if flow.state in MOVING else 9.0
            for flow in own
        ]
        name = wrapped(giver, 18 * BOLD, LINES_FROM - 12)
        tall = sum(thick) + 4 * (len(own) - 1)
        registers.append((own, thick, name, tall, max(tall, 21 * len(name) + 20)))
    needed = sum(room for *_, room in registers)
    height = max(height, needed + 16 * len(givers))
    free = (height - 16 - needed) / max(1, len(givers) - 1)
    drawn, top = [], 8.0
    for own, thick, name, tall, room in registers:
        parts = _named(name, own, drawing, top + (room - 21 * len(name) - 17) / 2)
        y = top + (room - tall) / 2
        parts.append(f'<path class="source" d="M{LINES_FROM - 3} {y:.0f}v{tall:.0f}"/>')
        for flow, wide in zip(own, thick, strict=True):
            path = _curve(LINES_FROM, y + wide / 2, LINES_TO, ends[flow])
            parts.append(_line(flow, drawing, path, (LINES_FROM, y + wide / 2, wide)))
            y += wide + 4
        top += room + free
        drawn.append(f'<g class="from">{"".join(parts)}</g>')
    return drawing.svg(WIDTH, height, [*drawn, *words])


def _named(name: Sequence[str], own: Sequence[DrawnLine], drawing: Drawing, y: float) -> list[str]:
    """Write a register's name, and how much it gave. y: the upper edge."""
    alarm = " alarm" if any(flow.state == "lost" for flow in own) else ""
    parts = [_text(0, y + 16 + 21 * row, part, "name" + alarm) for row, part in enumerate(name)]
    gave = drawing.say("gave", sum(flow.number for flow in own))
    return [*parts, _text(0, y + 13 + 21 * len(name), gave, "fine" + alarm)]


TONES = {"stuck": "alarm", "lost": "alarm", "quiet": "fine", "refused": "fine"}
"""Classes of texts about lines in these states."""


def _purposes(
    flows: Sequence[DrawnLine], givers: Sequence[str], readers: Sequence[str], drawing: Drawing
) -> tuple[dict[DrawnLine, float], list[str], float]:
    """Write the readers with what they read for. Returns where each line ends, texts and height."""
    ends: dict[DrawnLine, float] = {}
    words: list[str] = []
    y = 16.0
    for reader in readers:
        words.append(_text(PURPOSES, y, shortened(reader, 18 * BOLD, WIDTH - PURPOSES), "name"))
        own = [flow for flow in flows if flow.consumer == reader]
        for flow in sorted(own, key=lambda flow: (givers.index(flow.provider), flow.purpose)):
            y += 30
            ends[flow] = y - 5
            kind, said = TONES.get(flow.state, ""), drawing.say(flow.state, 0)
            size = 15 * BOLD if kind == "alarm" else 15
            room = WIDTH - PURPOSES - width_of(said, size)
            words.append(_text(NUMBERS, y, f"{flow.number:,}", f"end {kind}"))
            words.append(_text(PURPOSES, y, shortened(flow.purpose, size, room) + said, kind))
        y += 50
    return ends, words, y - 38


def _line(flow: DrawnLine, drawing: Drawing, path: str, begins: tuple[float, float, float]) -> str:
    """Draw one line. begins: place of its beginning, and its width."""
    x, y, wide = begins
    if flow.state in MOVING:
        line = f'<path class="flow" d="{path}" stroke-width="{wide:.1f}"/>'
        return line + drawing.dots(path, flow.number, int(y))
    if flow.state in STANDING:
        line = f'<path class="stuck" d="{path}"/>{_gate(x - 3, y, wide / 2 + 2)}'
        return line + ("" if flow.state == "lost" else _queue(x + 8, y, 5, 4))
    shield = f'<path class="shield" d="M{x + 4:.0f} {y - 6:.0f}v12"/>'
    return f'<path class="was" d="{path}"/>{shield if flow.state == "refused" else ""}'


def _lanes(flows: Sequence[DrawnLine], drawing: Drawing) -> Markup:
    """Draw a lane for each purpose, one below the other, by register."""
    most, y = _most(flows), 0.0
    parts: list[str] = []
    for name, own in _registers(flows).items():
        y += 18
        alarm = " alarm" if any(flow.state == "lost" for flow in own) else ""
        parts.append(_text(0, y, shortened(name, 15 * BOLD, PHONE_WIDTH), "reg" + alarm))
        for flow in sorted(own, key=lambda flow: -flow.number):
            wide = max(3.0, math.sqrt(flow.number / most) * 14) if flow.state in MOVING else 8.0
            y += 14 + wide / 2
            parts.append(_line(flow, drawing, f"M4 {y:.0f}H{PHONE_WIDTH}", (4, y, wide)))
            y += 15 + wide / 2
            kind = "tiny " + TONES.get(flow.state, "")
            words = f"{flow.consumer}: {flow.purpose}"
            parts.append(_text(0, y, shortened(words, 13, PHONE_WIDTH - 60), kind))
            parts.append(_text(PHONE_WIDTH, y, f"{flow.number:,}", f"{kind} end"))
        y += 22
    return drawing.svg(PHONE_WIDTH, y - 16, parts)


# Many departments.


def _registers(flows: Iterable[DrawnLine]) -> Mapping[str, list[DrawnLine]]:
    """Return the lines of each register, the busiest register first."""
    found: dict[str, list[DrawnLine]] = {}
    for flow in flows:
        found.setdefault(flow.provider, []).append(flow)

    def weight(name: str) -> tuple[bool, int, str]:
        own = found[name]
        return (
            not any(flow.state in STANDING for flow in own),
            -sum(flow.number for flow in own),
            name,
        )

    return {name: found[name] for name in sorted(found, key=weight)}


@dataclass(frozen=True, slots=True)
class Middle:
    """Measures of many registers. most: exchanges of the busiest line. dotted: of the quietest line
    with dots, because too many dots show nothing. ends: side of each reader, 0 or 1, and height."""

    most: int
    dotted: int
    ends: Mapping[str, tuple[int, float]]


NAMES_WIDTH, REGISTER_WIDTH, READER_HEIGHT, REGISTER_HEIGHT = 210, 184, 21, 44
"""Measures of the drawing of many departments, in pixels."""


def _many(flows: Sequence[DrawnLine], drawing: Drawing) -> Markup:
    """Draw registers in the middle, and their readers by name on both sides."""
    registers = _registers(flows)
    shown, quieter = list(registers)[:REGISTERS_MAX], list(registers)[REGISTERS_MAX:]
    groups = {name: registers[name] for name in shown}
    if quieter:
        others = drawing.say("others", len(quieter))
        theirs = (
            replace(flow, provider=others, purpose="")
            for name in quieter
            for flow in registers[name]
        )
        groups[others] = _joined(theirs, drawing.say)
    ends, words = _both_sides(flows)
    numbers = sorted((flow.number for name in shown for flow in registers[name]), reverse=True)
    middle = Middle(numbers[0] or 1, numbers[min(DOTTED_MAX, len(numbers)) - 1], ends)

    def place(name: str) -> tuple[float, str]:
        return sum(ends[flow.consumer][1] for flow in groups[name]) / len(groups[name]), name

    rows = (len({flow.consumer for flow in flows}) + 1) // 2
    height = max(14 + READER_HEIGHT * rows, REGISTER_HEIGHT * len(groups))
    step = (height - REGISTER_HEIGHT) / max(1, len(groups) - 1)
    drawn = [
        _register(name, groups[name], drawing, middle, 18 + number * step)
        for number, name in enumerate(sorted(groups, key=place))
    ]
    return drawing.svg(WIDTH, height, [*drawn, *words])


def _both_sides(flows: Sequence[DrawnLine]) -> tuple[dict[str, tuple[int, float]], list[str]]:
    """Write the readers, half of them on each side. Returns their places and the texts."""
    readers = sorted({flow.consumer for flow in flows})
    half = (len(readers) + 1) // 2
    ends, words = {}, []
    for number, reader in enumerate(readers):
        side, row = divmod(number, half)
        y = 14.0 + READER_HEIGHT * row
        ends[reader] = side, y - 5
        own = [flow for flow in flows if flow.consumer == reader]
        alarm = " alarm" if any(flow.state in STANDING for flow in own) else ""
        name = shortened(reader, 13, NAMES_WIDTH - 50)
        total = sum(flow.number for flow in own)
        if side:
            words.append(_text(WIDTH - NAMES_WIDTH, y, name, "tiny" + alarm))
            words.append(_text(WIDTH, y, f"{total:,}", "fine end"))
        else:
            words.append(_text(NAMES_WIDTH, y, name, "tiny end" + alarm))
            words.append(_text(0, y, f"{total:,}", "fine"))
    return ends, words


def _register(name: str, flows: Sequence[DrawnLine], drawing: Drawing, at: Middle, y: float) -> str:
    """Draw one register of many, and its lines."""
    middle, half = WIDTH / 2, REGISTER_WIDTH / 2
    alarm = " alarm" if any(flow.state == "lost" for flow in flows) else ""
    parts = [
        _text(middle, y + 1, shortened(name, 15 * BOLD, REGISTER_WIDTH - 12), "reg centre" + alarm),
        _text(middle, y + 17, drawing.say("read-by", len(flows)), "fine centre" + alarm),
    ]
    thin = ""
    for side, sign in enumerate((-1, 1)):
        own = [flow for flow in flows if at.ends[flow.consumer][0] == side]
        own.sort(key=lambda flow: at.ends[flow.consumer][1])
        for place, flow in enumerate(own):  # lines leave in the order in which they arrive
            x = middle + sign * half
            y1 = y + 2 + (place - (len(own) - 1) / 2) * min(2.4, 34 / len(own))
            outside = middle + sign * (WIDTH / 2 - NAMES_WIDTH - 8)
            path = _curve(x, y1, outside, at.ends[flow.consumer][1])
            wide = min(10, math.sqrt(flow.number / at.most) * 10)
            if flow.state in STANDING:
                parts.append(_line(flow, drawing, path, (x + 3 * sign, y1, 14)))
            elif flow.state in MOVING and wide >= 2:
                parts.append(f'<path class="flow" d="{path}" stroke-width="{wide:.1f}"/>')
                if at.most >= flow.number >= at.dotted:
                    parts.append(drawing.dots(path, flow.number, place * 7 + int(y)))
            elif flow.state in MOVING:
                thin += path
    parts.append(f'<path class="flow thin" d="{thin}"/>' if thin else "")
    return f'<g class="from">{"".join(parts)}</g>'


def _bars(flows: Sequence[DrawnLine], drawing: Drawing) -> Markup:
    """Draw a bar for each register, with a part for each reader: the more was read, the longer."""
    width, row = PHONE_WIDTH, 46
    registers = _registers(flows)
    most = max(sum(flow.number for flow in own) for own in registers.values()) or 1
    parts = []
    for place, (name, own) in enumerate(registers.items()):
        y = 14 + row * place
        is_standing = any(flow.state in STANDING for flow in own)
        alarm = " alarm" if is_standing else ""
        parts.append(_text(0, y, shortened(name, 15 * BOLD, 220), "reg" + alarm))
        parts.append(_text(width, y, drawing.say("read-by", len(own)), "fine end" + alarm))
        numbers = sorted((flow.number for flow in own if flow.state in MOVING), reverse=True)
        lengths = (width * number / most for number in numbers)
        bar = "m1 0".join(f"h{long - 1:.1f}" for long in lengths if long > 1.5)
        parts.append(f'<path class="bar-now" d="M0 {y + 13}{bar}"/>' if bar else "")
        if is_standing:
            end = width * sum(numbers) / most
            parts.append(_gate(end + 6, y + 13, 8) + _queue(end + 15, y + 13, 2, 3.5))
    return drawing.svg(width, 14 + row * len(registers) - 18, parts)
