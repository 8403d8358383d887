"""The service levels page: usage and response times by public service and by department.

All counts come from the usage statistics. The audit queries `services` and `departments` recompute
them from the ledger alone.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from audit.reports.usage_stats import ServiceUsage, Usage, UsageBucket
from contracts.calendars import DAY_MS, get_working_days
from contracts.consortium import parse_member
from ledger import store_keys
from node.console.i18n import N_
from node.console.page_context import PageContext, PageResponse, WebPage
from node.http.pagination import open_snapshot
from node.storage.leveldb import StateView
from node.tasks.usage_stats import UsageStatsReader

PERIODS = {7: N_("7 days"), 30: N_("30 days"), 365: N_("12 months")}
"""Labels of the selectable periods, by length in days. Each ends today."""

SERVICES_MAX, DEPARTMENTS_MAX = 100, 200
"""Maximum number of rows in the two tables."""

_DEPARTMENTS = store_keys.STATE_VALUE + b"department/"


@dataclass(frozen=True, slots=True)
class Period:
    """A period of whole local days. `until_ms` is just after the last counted block."""

    days: int
    since_ms: int
    until_ms: int

    def recompute_command(self, query: str, url: str) -> str:
        """Return the command that recomputes a query for this period from the ledger."""
        since, until = (
            datetime.fromtimestamp(time_ms / 1000, UTC).replace(tzinfo=None).isoformat()[:23]
            for time_ms in (self.since_ms, self.until_ms)
        )
        command = f"concordat audit ask {query} {url} --genesis genesis.json"
        return f"{command} \\\n    --from {since} --to {until}"


@dataclass(frozen=True, slots=True)
class ServiceRow:
    """A public service: a purpose for which a consumer reads data from some providers."""

    consumer: str
    name: str
    providers: tuple[str, ...]
    usage: Usage


@dataclass(frozen=True, slots=True)
class DepartmentRow:
    """A department, with the number of requests that it served and responses that it received."""

    title: str
    served: int
    received: int


def get_usage_stats(ctx: PageContext) -> UsageStatsReader:
    """Return the node's usage statistics."""
    stats = ctx.department.usage_stats
    assert stats is not None, "a node with a console collects usage statistics"
    return stats


def parse_period(ctx: PageContext, view: StateView) -> Period:
    """Parse the period from the query parameters."""
    days_param = ctx.query.get("days", "")
    days = int(days_param) if days_param in map(str, PERIODS) else 7
    offset_ms = get_working_days(view).offset_ms
    until_ms = get_usage_stats(ctx).last_counted().time_ms + 1
    today_ms = (until_ms + offset_ms) // DAY_MS * DAY_MS - offset_ms
    return Period(days, today_ms - (days - 1) * DAY_MS, until_ms)


def usage_by_service(usages: Iterable[ServiceUsage]) -> list[ServiceRow]:
    """Aggregate usage by public service, busiest first."""
    groups: dict[tuple[str, str], list[ServiceUsage]] = {}
    for usage in usages:
        groups.setdefault((usage.grant.consumer, usage.service), []).append(usage)
    rows = [
        ServiceRow(
            *names, tuple(sorted({usage.grant.provider for usage in group})), sum_usage(group)
        )
        for names, group in groups.items()
    ]
    rows.sort(key=lambda row: (-row.usage.exchanges, row.consumer, row.name))
    return rows


def sum_usage(usages: Iterable[ServiceUsage | UsageBucket]) -> Usage:
    """Sum the usage of several grants or time intervals."""
    total = Usage()
    for usage in usages:
        total = total.plus(usage.counts)
    return total


def usage_by_department(view: StateView, usages: Sequence[ServiceUsage]) -> list[DepartmentRow]:
    """Aggregate usage by member department, busiest first."""
    served: dict[str, int] = {}
    received: dict[str, int] = {}
    for usage in usages:
        served[usage.grant.provider] = served.get(usage.grant.provider, 0) + usage.counts.exchanges
        received[usage.grant.consumer] = (
            received.get(usage.grant.consumer, 0) + usage.counts.exchanges
        )
    rows = []
    for key, value in view.reader.scan(_DEPARTMENTS, _DEPARTMENTS[:-1] + b"0"):
        name, member = key.removeprefix(_DEPARTMENTS).decode("ascii"), parse_member(value)
        if member.status != "retired":
            row = DepartmentRow(member.title or name, served.get(name, 0), received.get(name, 0))
            rows.append(row)
    rows.sort(key=lambda row: (-row.served - row.received, row.title))
    return rows


def _show_service_levels(ctx: PageContext) -> PageResponse:
    stats = get_usage_stats(ctx)
    with open_snapshot(ctx.department) as view:
        period = parse_period(ctx, view)
        times = (period.since_ms, period.until_ms)
        usages = stats.grants(*times)
        services, departments = usage_by_service(usages), usage_by_department(view, usages)
    return ctx.render(
        "service_levels.html",
        period=period,
        periods=PERIODS,
        services=services[:SERVICES_MAX],
        departments=departments[:DEPARTMENTS_MAX],
        service_count=len(services),
        used_count=sum(1 for row in services if row.usage.exchanges),
        members=len(departments),
        active_members=sum(1 for row in departments if row.served or row.received),
        usage=sum_usage(stats.timeseries(*times)),  # the per-grant list is truncated
        url=str(ctx.request.base_url).rstrip("/"),
    )


PAGES = (WebPage("/console/city/service-levels", _show_service_levels),)
