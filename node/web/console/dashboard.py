"""The data of the overview and its drill-down pages: status, key figures, series and breakdowns.

Everything comes from the usage statistics, so all nodes show the same, except for which nodes are
unreachable. Results are limited to the datasets of the user's token. The functions block, and all
but `get_status` raise `StatsNotReady` while the statistics are unavailable.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Literal

from common.statistics.anomalies import HOUR_MS
from common.statistics.metrics import METRICS, Figure, Totals, compute_figures
from common.statistics.usage_stats import Usage
from contracts.calendars import DAY_MS, MINUTE_MS, get_working_days
from contracts.consortium import (
    get_active_departments,
    get_active_nodes,
    get_node,
    get_serving_department,
)
from contracts.grants import Grant, find_grant_usability_refusal, get_grant
from contracts.state import View
from node.errors import StatsNotReady
from node.replication.runtime.metrics import FAILING_S
from node.web.console.page_context import PageContext
from node.web.statistics.reader import Dimension, FailingService, Selection, UsageStatsReader

LAG_MS_MAX = 20_000
"""How far the statistics may lag the newest block before the status is unknown."""

FAILING_MS = 1_000 * FAILING_S
"""How long a service counts as failing after its last failure, if no request is served."""

POINTS_MAX = 120
"""Maximum number of intervals in a series."""

STEPS_MS = (MINUTE_MS, 5 * MINUTE_MS, HOUR_MS)
"""The lengths of a series' intervals below one day."""

IDLE_MS_MAX = 30 * DAY_MS
"""Requests before a longer gap, such as a trial, do not affect default periods and comparisons."""


@dataclass(frozen=True, slots=True)
class Period:
    """The time from `since_ms` up to but excluding `until_ms`, in Unix milliseconds."""

    since_ms: int
    until_ms: int

    @property
    def previous(self) -> Period:
        """The period of the same length that ends where this one starts."""
        return Period(2 * self.since_ms - self.until_ms, self.since_ms)

    @property
    def query(self) -> str:
        """The query string that selects this period in the list of exchanges."""
        return f"between={self.since_ms}-{self.until_ms}"


@dataclass(frozen=True, slots=True)
class UnreachableNode:
    """A node that this node cannot reach.

    Attributes:
        department: The department that runs it.
        offline: The departments that have no other reachable node, including hosted ones.
    """

    department: str
    offline: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Status:
    """What is wrong now.

    Attributes:
        failing: The datasets whose latest request failed, or whose provider is cut off.
        emergencies: The emergency grants in force.
        as_of_ms: The time of the last counted block, or None without statistics.
        age_ms: The age of the first block that is not counted yet, or 0 if there is none. Without
            a quorum, the age of the last counted block.
        unknown: Why `failing` and `emergencies` may be out of date, or None if they are current.
    """

    failing: tuple[FailingService, ...]
    emergencies: tuple[Grant, ...]
    unreachable: tuple[UnreachableNode, ...]
    as_of_ms: int | None
    age_ms: int | None
    unknown: Literal["no-quorum", "lagging"] | None

    @property
    def is_ok(self) -> bool:
        """True if the status is known, and there is nothing to report."""
        return not (self.unknown or self.failing or self.emergencies or self.unreachable)


@dataclass(frozen=True, slots=True)
class Point:
    """The totals of the interval that starts at Unix time `start_ms`."""

    start_ms: int
    totals: Totals


@dataclass(frozen=True, slots=True)
class Series:
    """Consecutive intervals of `step_ms` each, including idle ones. The last may be incomplete."""

    step_ms: int
    points: tuple[Point, ...]

    @property
    def has_requests(self) -> bool:
        """True if there is anything to draw."""
        return any(point.totals.requests for point in self.points)

    def values(self, metric: str) -> list[int]:
        """Return a metric's value in each interval."""
        return [METRICS[metric].compute(point.totals) for point in self.points]


@dataclass(frozen=True, slots=True)
class BreakdownRow:
    """One group of a breakdown.

    Attributes:
        key: The group's value in each dimension. A dataset is "publisher/name", an application is
            "department/name", and a purpose is a vocabulary term. Requests without an application
            have the application "department/".
        figures: By metric name.
    """

    key: tuple[str, ...]
    totals: Totals
    figures: dict[str, Figure]


@dataclass(frozen=True, slots=True)
class GrantRequests:
    """The requests under a grant so far. `unserved` ones were denied or failed."""

    served: int
    unserved: int


def get_usage_stats(ctx: PageContext) -> UsageStatsReader:
    """Return the node's usage statistics."""
    stats = ctx.department.usage_stats
    assert stats is not None, "a node with a console collects usage statistics"
    return stats


def count_grant_requests(ctx: PageContext, grants: Sequence[Grant]) -> dict[bytes, GrantRequests]:
    """Return each grant's requests by its id.

    A grant's own counters are current, but cannot tell a service's errors from its answers. So they
    only supply what the statistics have not counted yet.
    """
    try:
        usages = get_usage_stats(ctx).lifetime_usage([grant.grant_id.hex() for grant in grants])
    except StatsNotReady:
        usages = {}
    counts = {}
    for grant in grants:
        usage = usages.get(grant.grant_id.hex(), Usage())
        uncounted = (grant.exchanges - usage.exchanges) - (grant.voided - usage.voided)
        unserved = max(usage.denied + usage.failed, grant.denied)
        counts[grant.grant_id] = GrantRequests(max(0, usage.served + uncounted), unserved)
    return counts


def get_status(ctx: PageContext, selection: Selection) -> Status:
    """Return the current status of the selected requests."""
    node, stats, scope = ctx.department.node, get_usage_stats(ctx), ctx.token.datasets
    view, now_ms = node.view(), node.ledger_clock.now_ms()
    unreachable = tuple(_find_unreachable(ctx, view))
    offline = [name for each in unreachable for name in each.offline]
    try:
        counted = stats.last_counted()
        failing = stats.failing(selection, scope, offline, now_ms - FAILING_MS, now_ms)
        grant_ids = stats.emergencies(selection, scope, now_ms)
    except StatsNotReady:
        return Status((), (), unreachable, None, None, "lagging")
    grants = filter(None, (get_grant(view, bytes.fromhex(grant_id)) for grant_id in grant_ids))
    in_force = tuple(
        each for each in grants if find_grant_usability_refusal(view, each, time_ms=now_ms) is None
    )
    as_of_ms = counted.time_ms
    if ctx.is_halted:
        return Status(failing, in_force, unreachable, as_of_ms, now_ms - as_of_ms, "no-quorum")
    # An idle ledger has no new blocks, so the lag is the age of the first uncounted one.
    uncounted_ms = view.find_block_time(counted.height + 1)
    age_ms = 0 if uncounted_ms is None else max(0, now_ms - uncounted_ms)
    unknown: Literal["lagging"] | None = "lagging" if age_ms > LAG_MS_MAX else None
    return Status(failing, in_force, unreachable, as_of_ms, age_ms, unknown)


def find_sharing_start(ctx: PageContext, since_ms: int) -> int | None:
    """Return `since_ms` if data was being shared by then, otherwise when sharing began, or None."""
    first_ms = get_usage_stats(ctx).find_first_request(since_ms - IDLE_MS_MAX)
    return None if first_ms is None else max(since_ms, first_ms)


def _has_previous(ctx: PageContext, period: Period) -> bool:
    since_ms = period.previous.since_ms
    return find_sharing_start(ctx, since_ms) == since_ms


def round_period(ctx: PageContext, period: Period) -> Period:
    """Return the whole minutes, hours or days that a period's totals cover."""
    return Period(*get_usage_stats(ctx).round_period(period.since_ms, period.until_ms))


def get_figures(ctx: PageContext, selection: Selection, period: Period) -> dict[str, Figure]:
    """Return the key figures by metric name, in the order of `METRICS`."""
    rows = get_breakdown(ctx, selection, period, by=())
    if rows:
        return rows[0].figures
    return compute_figures(Totals(), Totals() if _has_previous(ctx, period) else None)


def get_series(ctx: PageContext, selection: Selection, period: Period) -> Series:
    """Return the totals over time, without the time before sharing began or after the present."""
    node = ctx.department.node
    until_ms = min(period.until_ms, node.ledger_clock.now_ms() + 1)
    start_ms = find_sharing_start(ctx, period.since_ms)
    if start_ms is None or start_ms >= until_ms:
        return Series(DAY_MS, ())
    length_ms = until_ms - start_ms
    step_ms = next(
        (step for step in STEPS_MS if length_ms <= POINTS_MAX * step),
        -(-length_ms // (POINTS_MAX * DAY_MS)) * DAY_MS,
    )
    local_ms = start_ms + get_working_days(node.view()).offset_ms
    since_ms = max(period.since_ms, start_ms - local_ms % min(step_ms, DAY_MS))
    step_ms, totals = get_usage_stats(ctx).series(
        selection, ctx.token.datasets, since_ms, until_ms, step_ms=step_ms
    )
    return Series(step_ms, tuple(Point(*item) for item in totals.items()))


def get_breakdown(
    ctx: PageContext,
    selection: Selection,
    period: Period,
    *,
    by: Dimension | tuple[Dimension, ...],
) -> list[BreakdownRow]:
    """Return the figures per group, most served first.

    Groups without requests in the period and the one before are omitted. There is no
    comparison with a period that began before sharing did.
    """
    dimensions = (by,) if isinstance(by, str) else by
    return get_breakdowns(ctx, selection, period, groupings=[dimensions])[0]


def get_breakdowns(
    ctx: PageContext,
    selection: Selection,
    period: Period,
    *,
    groupings: Sequence[Sequence[Dimension]],
) -> list[list[BreakdownRow]]:
    """Return the result of `get_breakdown` for each grouping, reading the period only once."""
    stats, before = get_usage_stats(ctx), period.previous
    query = partial(stats.breakdowns, selection, ctx.token.datasets, groupings=groupings)
    current = query(period.since_ms, period.until_ms)
    previous = None
    if _has_previous(ctx, period):
        previous = query(before.since_ms, before.until_ms)
    return [
        _compare_groups(groups, previous[index] if previous else None)
        for index, groups in enumerate(current)
    ]


def _compare_groups(
    current: dict[tuple[str, ...], Totals],
    previous: dict[tuple[str, ...], Totals] | None,
) -> list[BreakdownRow]:
    rows = []
    for key in dict.fromkeys([*current, *(previous or ())]):
        totals = current.get(key, Totals())
        earlier = None if previous is None else previous.get(key, Totals())
        rows.append(BreakdownRow(key, totals, compute_figures(totals, earlier)))
    return sorted(rows, key=lambda row: (-row.totals.served, row.key))


def _find_unreachable(ctx: PageContext, view: View) -> Iterator[UnreachableNode]:
    unreachable = ctx.department.node.peer_monitor.unreachable.copy()  # the event loop changes it
    operators = {
        node_id: state.department
        for node_id in get_active_nodes(view)
        if (state := get_node(view, node_id)) is not None
    }
    reachable = {name for node_id, name in operators.items() if node_id not in unreachable}
    for node_id, operator in operators.items():
        if node_id in unreachable:
            offline = tuple(
                name
                for name in get_active_departments(view)
                if operator not in reachable and get_serving_department(view, name) == operator
            )
            yield UnreachableNode(operator, offline)
