"""The city page: data flows between departments, live or on a past day, as diagram and table.

All counts come from the usage statistics (`node.tasks.usage_stats`). The ledger state only supplies
department titles and grant purposes.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import NamedTuple

from markupsafe import Markup

from audit.reports.usage_stats import GrantNames, GrantUsage, Usage, UsageChange
from contracts.calendars import DAY_MS, MINUTE_MS, get_working_days
from contracts.consortium import get_member
from contracts.grants import get_grant, get_next_action
from node.console.city_svg import COLUMNS_DEPARTMENTS_MAX, Flow, FlowState, draw_city
from node.console.grant_cache import GrantCache
from node.console.i18n import N_
from node.console.page_context import PageContext, PageResponse, WebPage
from node.console.views.grant_history import grant_title
from node.errors import LocalizedText
from node.http.pagination import open_snapshot
from node.http.problems import Problem
from node.storage.leveldb import StateView

LIVE_MINUTES = 5
"""Length of the period that the live view covers."""

WEEK_MS = 7 * DAY_MS

LISTED_MAX = 3
"""Maximum number of flows listed in a summary. The table has all of them."""

ROWS_MAX = 150
"""Maximum number of rows in the per-flow table.

With many departments, the table has one row per provider.
"""

DAY_SHORTCUTS = {N_("Yesterday"): 1, N_("A week ago"): 7}
"""Shortcuts to past days: the number of days ago, by label."""

STATE_LABELS: dict[FlowState, str] = {
    "failing": N_("failing"),
    "affected": N_("affected"),
    "denied": N_("denied by a rule"),
    "new": N_("new this week"),
    "active": N_("active"),
    "idle": N_("idle"),
}
"""Labels of the flow states, most urgent first."""

DIAGRAM_LABELS = {
    "served": N_("requests served: %(number)s"),
    "read-by": N_("read by %(number)s"),
    "purposes": N_("%(number)s purposes"),
    "others": N_("%(number)s others"),
    "new": N_(", new this week"),
    "failing": N_(", failing"),
    "denied": N_(", denied"),
}
"""Labels in the diagram."""


@dataclass(frozen=True, slots=True)
class FlowRow:
    """A data flow under one grant, with display names.

    Attributes:
        usual: Expected exchanges in a period of this length, based on the week before its end.
        last_ms: Time of the latest receipt, if any.
        codes: Error codes of the requests that got no receipt.
    """

    line: GrantNames
    provider: str
    consumer: str
    purpose: str
    usage: Usage
    usual: int
    state: FlowState
    last_ms: int | None
    codes: tuple[str, ...]


class ProviderFlows(NamedTuple):
    """All flows from one provider.

    Attributes:
        lines: The flows, most urgent state first.
        worst: The consumers whose flows are in that state.
    """

    name: str
    title: str
    lines: tuple[FlowRow, ...]
    worst: tuple[str, ...]


class PendingDecision(NamedTuple):
    """A pending decision on a grant request. `due_ms` is its deadline in Unix time."""

    due_ms: int
    deciders: tuple[str, ...]
    consumer: str
    title: str


@dataclass(frozen=True, slots=True)
class Selection:
    """The period, and optionally a simulated outage, that the user selected.

    Attributes:
        day: The day as YYYY-MM-DD, or "" for the live view.
        outage: Name of the provider whose outage is simulated, or "".
        week_ms: Start of the week that ends with the period.
    """

    day: str
    outage: str
    since_ms: int
    until_ms: int
    week_ms: int


class CityNames:
    """Looks up department titles and grant purposes in a state snapshot."""

    def __init__(self, view: StateView) -> None:
        self._view = view

    def department(self, name: str) -> str:
        """Return a department's title, or its name if it has none."""
        member = get_member(self._view, name)
        return name if member is None else member.title or name

    def purpose(self, line: GrantNames) -> str:
        """Return a flow's purpose, preferring the consumer's own description."""
        grant = get_grant(self._view, bytes.fromhex(line.grant_id))
        if grant is None:
            return line.dataset
        return str(grant.request.description or grant.request.purpose)


def _show_city(ctx: PageContext) -> PageResponse:
    department = ctx.department
    stats, now_ms = department.usage_stats, department.node.ledger_clock.now_ms()
    assert stats is not None, "a node with a console collects usage statistics"
    with open_snapshot(department) as view:
        names = CityNames(view)
        offset_ms = get_working_days(view).offset_ms
        selection = _parse_selection(ctx.query, offset_ms, now_ms)
        week = stats.summary(selection.week_ms, selection.until_ms)
        # One extra day, so that a weekly job does not appear to have ended just before it runs.
        boundary_ms = _week_start(now_ms, offset_ms) - DAY_MS
        changes = stats.changes((boundary_ms - WEEK_MS, boundary_ms), (boundary_ms, now_ms))
        is_first_week = not any(change.before.exchanges for change in changes)
        started, stopped = _started_and_stopped(changes)
        new_lines = set() if is_first_week or selection.day or selection.outage else set(started)
        rows = _build_rows(
            stats.summary(selection.since_ms, selection.until_ms), week, names, selection, new_lines
        )
        started_labels, stopped_labels = (
            [
                (
                    names.department(item.consumer),
                    names.department(item.provider),
                    names.purpose(item),
                )
                for item in lines[:LISTED_MAX]
            ]
            for lines in (started, stopped)
        )
        pending = (
            []
            if selection.day or selection.outage
            else sorted(_pending_decisions(ctx.open_grants, view, now_ms))
        )
        providers = {entry.grant.provider: names.department(entry.grant.provider) for entry in week}
    if selection.outage and selection.outage not in providers:
        text = LocalizedText(
            "no department accessed data of %(name)s in the last seven days", name=selection.outage
        )
        raise Problem("not-found", text)
    return ctx.render(
        "city.html",
        selection=selection,
        diagram=_draw_diagram(ctx, rows, selection),
        rows=rows,
        by_provider=_group_by_provider(rows),
        rows_max=ROWS_MAX,
        columns_departments_max=COLUMNS_DEPARTMENTS_MAX,
        by_state={state: [row for row in rows if row.state == state] for state in STATE_LABELS},
        exchange_count=sum(row.usage.exchanges for row in rows),
        department_count=len({name for row in rows for name in (row.provider, row.consumer)}),
        started=started_labels,
        stopped=stopped_labels,
        pending=pending,
        overdue=[item for item in pending if item.due_ms <= now_ms],
        is_first_week=is_first_week,
        providers=sorted(providers.items(), key=lambda item: item[1]),
        today=iso_day(now_ms + offset_ms),
        days={
            name: iso_day(now_ms + offset_ms - ago * DAY_MS) for name, ago in DAY_SHORTCUTS.items()
        },
        state_labels=STATE_LABELS,
        listed_max=LISTED_MAX,
    )


def _started_and_stopped(
    changes: Iterable[UsageChange],
) -> tuple[list[GrantNames], list[GrantNames]]:
    """Return the flows that have started and those that have stopped."""
    started, stopped = [], []
    for change in changes:
        if change.after.exchanges and not change.before.exchanges:
            started.append(change.grant)
        elif change.before.exchanges and not change.after.exchanges:
            stopped.append(change.grant)
    return started, stopped


def _pending_decisions(
    open_grants: GrantCache, view: StateView, now_ms: int
) -> Iterator[PendingDecision]:
    """Yield all pending decisions that have a deadline."""
    for grant in open_grants.awaiting_action(view, now_ms=now_ms):
        awaited = get_next_action(view, grant, time_ms=now_ms)
        if awaited is not None and awaited.due_ms:
            yield PendingDecision(
                awaited.due_ms, awaited.departments, grant.consumer, grant_title(view, grant)
            )


def iso_day(time_ms: int) -> str:
    """Format the UTC date of a timestamp as YYYY-MM-DD, the format of the `day` parameter."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).date().isoformat()


def _week_start(until_ms: int, offset_ms: int) -> int:
    """Return the start of the seven local days that end with the day of `until_ms`.

    The statistics count whole days, so a week that started at midday would cover eight.
    """
    return ((until_ms - 1 + offset_ms) // DAY_MS - 6) * DAY_MS - offset_ms


def _parse_selection(query: Mapping[str, str], offset_ms: int, now_ms: int) -> Selection:
    """Parse the query parameters. `offset_ms` is the local UTC offset. Raises Problem."""
    outage, day = query.get("without", ""), query.get("day", "")
    week_ms = _week_start(now_ms, offset_ms)
    if outage:
        return Selection("", outage, week_ms, now_ms, week_ms)
    if not day:
        since_ms = (now_ms // MINUTE_MS - LIVE_MINUTES + 1) * MINUTE_MS
        return Selection("", "", since_ms, now_ms, week_ms)
    try:
        since_ms = (date.fromisoformat(day) - date(1970, 1, 1)).days * DAY_MS - offset_ms
    except ValueError:
        text = LocalizedText("%(day)s is not a valid date; use the format 2027-01-31", day=day)
        raise Problem("invalid-request", text) from None
    if not 0 <= since_ms <= now_ms:
        raise Problem("invalid-request", LocalizedText("%(day)s is not in the past", day=day))
    until_ms = min(since_ms + DAY_MS, now_ms)
    return Selection(day, "", since_ms, until_ms, _week_start(until_ms, offset_ms))


def _build_rows(
    usages: Iterable[GrantUsage],
    week: Sequence[GrantUsage],
    names: CityNames,
    selection: Selection,
    started: Collection[GrantNames],
) -> list[FlowRow]:
    """Return all flows of the period and of the week before its end, most urgent first.

    Args:
        started: The flows to mark as new.
    """
    current = {entry.grant: entry for entry in usages}
    usual = {entry.grant: entry.counts.exchanges for entry in week}
    period_ms = selection.until_ms - selection.since_ms
    rows = []
    for line, entry in ({entry.grant: entry for entry in week} | current).items():
        if not line.consumer:
            continue
        usage = current[line].counts if line in current else Usage()
        row = FlowRow(
            line,
            names.department(line.provider),
            names.department(line.consumer),
            names.purpose(line),
            usage,
            usual.get(line, 0) * period_ms // (selection.until_ms - selection.week_ms),
            _flow_state(line, usage, selection, started),
            entry.purposes[-1].last_ms if entry.purposes else None,
            tuple(entry.codes) if line in current else (),
        )
        rows.append(row)
    order = list(STATE_LABELS)
    rows.sort(key=lambda row: (order.index(row.state), -row.usage.exchanges, row.line))
    return rows


def _group_by_provider(rows: Iterable[FlowRow]) -> list[ProviderFlows]:
    """Group flows by provider. Providers with failing flows come first, then the busiest."""
    groups: dict[str, list[FlowRow]] = {}
    for row in rows:
        groups.setdefault(row.line.provider, []).append(row)
    providers = []
    for name, lines in groups.items():
        worst = (row.consumer for row in lines if row.state == lines[0].state)
        providers.append(
            ProviderFlows(name, lines[0].provider, tuple(lines), tuple(dict.fromkeys(worst)))
        )
    providers.sort(
        key=lambda provider: (
            provider.lines[0].state != "failing",
            -sum(row.usage.exchanges for row in provider.lines),
        )
    )
    return providers


def _flow_state(
    line: GrantNames, usage: Usage, selection: Selection, started: Collection[GrantNames]
) -> FlowState:
    if selection.outage:
        is_affected = selection.outage == line.provider and usage.exchanges
        return "affected" if is_affected else "active" if usage.exchanges else "idle"
    if usage.is_failing:
        return "failing" if usage.failed else "denied"
    if not usage.exchanges:
        return "idle"
    return "new" if line in started else "active"


def _draw_diagram(ctx: PageContext, rows: Iterable[FlowRow], selection: Selection) -> Markup:
    def label(key: str, number: int) -> str:
        text = DIAGRAM_LABELS.get(key, "")
        return text and ctx._(text, number=ctx.translator.format_number(number))

    flows = [
        Flow(row.provider, row.consumer, row.purpose, row.usage.exchanges, row.state)
        for row in rows
    ]
    title = ctx._("Diagram of data flows. The table below has the same data.")
    return draw_city(flows, label, span_ms=selection.until_ms - selection.since_ms, title=title)


PAGES = (WebPage("/console/city", _show_city, menu_label=N_("City")),)
