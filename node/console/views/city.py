"""The city: who reads from whom, live and on any past day, as a picture and as a table.

All counts are tallies (`node.tasks.usage_stats`). The ledger's state only gives their names: titles
of departments, and each grant's purpose in words.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import NamedTuple

from markupsafe import Markup

from audit.reports.usage_stats import Change, GrantNames, Usage, Use
from contracts.calendars import DAY_MS, MINUTE_MS, working_days
from contracts.consortium import member
from contracts.grants import grant, turn
from node.console.city_svg import FEW, DrawnLine, State, draw_city
from node.console.grant_cache import OpenGrants
from node.console.i18n import N_
from node.console.page_context import PageContext, PageResponse, WebPage
from node.console.views.grant_history import title_of
from node.errors import LocalizedText
from node.http.pagination import snapshot_of
from node.http.problems import Problem
from node.storage.leveldb import StateView

MINUTES = 5
"""Length of the live picture's period."""

WEEK_MS = 7 * DAY_MS

NAMED_MAX = 3
"""Lines that are named in a sentence. The table has all."""

ROWS_MAX = 150
"""Rows of the table of few departments. That of many has a row for each register."""

DAYS = {N_("Yesterday"): 1, N_("A week ago"): 7}
"""Past days that can be chosen at once."""

STATES: dict[State, str] = {
    "stuck": N_("stands still"),
    "lost": N_("would stop"),
    "refused": N_("refused by a rule"),
    "new": N_("new this week"),
    "flows": N_("flows"),
    "quiet": N_("quiet"),
}
"""States of a line, the most urgent first."""

SAID = {
    "gave": N_("answers given: %(number)s"),
    "read-by": N_("read by %(number)s"),
    "purposes": N_("%(number)s purposes"),
    "others": N_("%(number)s others"),
    "new": N_(", new this week"),
    "stuck": N_(", stands still"),
    "refused": N_(", refused"),
}
"""Words in the picture."""


@dataclass(frozen=True, slots=True)
class CityLine:
    """A line of the city, with names for people.

    usual: exchanges in a period of this length, by the week before its end. last_ms: time of the
    newest receipt, None if there is none. codes: of requests that got no receipt.
    """

    line: GrantNames
    provider: str
    consumer: str
    purpose: str
    usage: Usage
    usual: int
    state: State
    last_ms: int | None
    codes: tuple[str, ...]


class Register(NamedTuple):
    """All reads from one department. lines: the one with the most urgent state is first.

    worst: the readers whose lines have that state.
    """

    name: str
    title: str
    lines: tuple[CityLine, ...]
    worst: tuple[str, ...]


class PendingDecision(NamedTuple):
    """A decision on a request for data. due_ms: Unix time of its deadline."""

    due_ms: int
    deciders: tuple[str, ...]
    consumer: str
    title: str


@dataclass(frozen=True, slots=True)
class Choice:
    """A person's choice of the period and of a register that fails.

    day: as YYYY-MM-DD, "" for the last minutes. lost: the register whose failure is looked at, by
    its name, or "". since_ms, until_ms: the period. week_ms: beginning of its last week.
    """

    day: str
    lost: str
    since_ms: int
    until_ms: int
    week_ms: int


class CityNames:
    """Titles of departments, and purposes in words, from a snapshot of the state."""

    def __init__(self, view: StateView) -> None:
        self._view = view

    def department(self, name: str) -> str:
        """Return a department's title, or its name if it has none."""
        known = member(self._view, name)
        return name if known is None else known.title or name

    def purpose(self, line: GrantNames) -> str:
        """Return what a line is for, in the words of its consumer if it gave any."""
        known = grant(self._view, bytes.fromhex(line.grant_id))
        if known is None:
            return line.dataset
        return str(known.request.description or known.request.purpose)


def _city(visit: PageContext) -> PageResponse:
    service = visit.service
    tallies, now_ms = service.tallies, service.node.ledger_clock.now_ms()
    assert tallies is not None, "a node with pages counts"
    with snapshot_of(service) as view:
        names = CityNames(view)
        offset_ms = working_days(view).offset_ms
        choice = _choice(visit.query, offset_ms, now_ms)
        week = tallies.uses(choice.week_ms, choice.until_ms)
        # A day more, so that what runs once a week does not end until it runs again.
        began_ms = _week_until(now_ms, offset_ms) - DAY_MS
        changes = tallies.changes((began_ms - WEEK_MS, began_ms), (began_ms, now_ms))
        is_young = not any(change.before.exchanges for change in changes)
        began, ended = _changed(changes)
        marked = set() if is_young or choice.day or choice.lost else set(began)
        rows = _rows(tallies.uses(choice.since_ms, choice.until_ms), week, names, choice, marked)
        came, gone = (
            [
                (
                    names.department(each.consumer),
                    names.department(each.provider),
                    names.purpose(each),
                )
                for each in lines[:NAMED_MAX]
            ]
            for lines in (began, ended)
        )
        owed = [] if choice.day or choice.lost else sorted(_owed(visit.open_grants, view, now_ms))
        registers = {use.line.provider: names.department(use.line.provider) for use in week}
    if choice.lost and choice.lost not in registers:
        text = LocalizedText("nobody read from %(name)s in the last seven days", name=choice.lost)
        raise Problem("not-found", text)
    return visit.show(
        "city.html",
        choice=choice,
        drawing=_drawing(visit, rows, choice),
        rows=rows,
        by_register=_by_register(rows),
        rows_max=ROWS_MAX,
        few=FEW,
        of={state: [row for row in rows if row.state == state] for state in STATES},
        answers=sum(row.usage.exchanges for row in rows),
        among=len({name for row in rows for name in (row.provider, row.consumer)}),
        came=came,
        gone=gone,
        owed=owed,
        overdue=[each for each in owed if each.due_ms <= now_ms],
        is_young=is_young,
        registers=sorted(registers.items(), key=lambda each: each[1]),
        today=iso_day(now_ms + offset_ms),
        days={name: iso_day(now_ms + offset_ms - ago * DAY_MS) for name, ago in DAYS.items()},
        states=STATES,
        named=NAMED_MAX,
    )


def _changed(changes: Iterable[Change]) -> tuple[list[GrantNames], list[GrantNames]]:
    """Return the lines that have begun to read, and those that have stopped."""
    began, ended = [], []
    for each in changes:
        if each.after.exchanges and not each.before.exchanges:
            began.append(each.line)
        elif each.before.exchanges and not each.after.exchanges:
            ended.append(each.line)
    return began, ended


def _owed(open_grants: OpenGrants, view: StateView, now_ms: int) -> Iterator[PendingDecision]:
    """Yield the decisions that departments owe each other."""
    for known in open_grants.waiting(view, now_ms=now_ms):
        found = turn(view, known, time_ms=now_ms)
        if found is not None and found.due_ms:
            yield PendingDecision(
                found.due_ms, found.departments, known.consumer, title_of(view, known)
            )


def iso_day(time_ms: int) -> str:
    """Return the day of a time in UTC as YYYY-MM-DD, as the address of the page takes it."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).date().isoformat()


def _week_until(until_ms: int, offset_ms: int) -> int:
    """Return the beginning of the last seven local days before a moment. Its own day is the last.

    Tallies count whole days. A week from the middle of a day would have eight.
    """
    return ((until_ms - 1 + offset_ms) // DAY_MS - 6) * DAY_MS - offset_ms


def _choice(query: Mapping[str, str], offset_ms: int, now_ms: int) -> Choice:
    """Read the address. offset_ms: how far local days are ahead of UTC. Raises Problem."""
    lost, day = query.get("without", ""), query.get("day", "")
    week_ms = _week_until(now_ms, offset_ms)
    if lost:
        return Choice("", lost, week_ms, now_ms, week_ms)
    if not day:
        since_ms = (now_ms // MINUTE_MS - MINUTES + 1) * MINUTE_MS
        return Choice("", "", since_ms, now_ms, week_ms)
    try:
        since_ms = (date.fromisoformat(day) - date(1970, 1, 1)).days * DAY_MS - offset_ms
    except ValueError:
        text = LocalizedText("%(day)s is no day, as 2027-01-31", day=day)
        raise Problem("invalid-request", text) from None
    if not 0 <= since_ms <= now_ms:
        raise Problem("invalid-request", LocalizedText("%(day)s is not in the past", day=day))
    until_ms = min(since_ms + DAY_MS, now_ms)
    return Choice(day, "", since_ms, until_ms, _week_until(until_ms, offset_ms))


def _rows(
    uses: Iterable[Use],
    week: Sequence[Use],
    names: CityNames,
    choice: Choice,
    began: Collection[GrantNames],
) -> list[CityLine]:
    """Return all lines of the period and of the week before its end. Trouble is first.

    began: lines that are new.
    """
    now = {use.line: use for use in uses}
    usual = {use.line: use.tally.exchanges for use in week}
    period_ms = choice.until_ms - choice.since_ms
    rows = []
    for line, use in ({use.line: use for use in week} | now).items():
        if not line.consumer:
            continue
        usage = now[line].tally if line in now else Usage()
        row = CityLine(
            line,
            names.department(line.provider),
            names.department(line.consumer),
            names.purpose(line),
            usage,
            usual.get(line, 0) * period_ms // (choice.until_ms - choice.week_ms),
            _state(line, usage, choice, began),
            use.purposes[-1].last_ms if use.purposes else None,
            tuple(use.codes) if line in now else (),
        )
        rows.append(row)
    order = list(STATES)
    rows.sort(key=lambda row: (order.index(row.state), -row.usage.exchanges, row.line))
    return rows


def _by_register(rows: Iterable[CityLine]) -> list[Register]:
    """Group lines by what they read from. Those that stand still are first, then the busiest."""
    groups: dict[str, list[CityLine]] = {}
    for row in rows:
        groups.setdefault(row.line.provider, []).append(row)
    found = []
    for name, lines in groups.items():
        worst = (row.consumer for row in lines if row.state == lines[0].state)
        found.append(Register(name, lines[0].provider, tuple(lines), tuple(dict.fromkeys(worst))))
    found.sort(
        key=lambda each: (
            each.lines[0].state != "stuck",
            -sum(row.usage.exchanges for row in each.lines),
        )
    )
    return found


def _state(line: GrantNames, usage: Usage, choice: Choice, began: Collection[GrantNames]) -> State:
    if choice.lost:
        lost = choice.lost == line.provider and usage.exchanges
        return "lost" if lost else "flows" if usage.exchanges else "quiet"
    if usage.stands_still:
        return "stuck" if usage.failed else "refused"
    if not usage.exchanges:
        return "quiet"
    return "new" if line in began else "flows"


def _drawing(visit: PageContext, rows: Iterable[CityLine], choice: Choice) -> Markup:
    def say(kind: str, number: int) -> str:
        text = SAID.get(kind, "")
        return text and visit._(text, number=visit.words.number(number))

    flows = [
        DrawnLine(row.provider, row.consumer, row.purpose, row.usage.exchanges, row.state)
        for row in rows
    ]
    title = visit._("Who reads from whom, as a picture. The table below has the same.")
    return draw_city(flows, say, span_ms=choice.until_ms - choice.since_ms, title=title)


PAGES = (WebPage("/console/city", _city, menu=N_("City")),)
