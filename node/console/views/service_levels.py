"""Operation: which services and departments are in use, and how well. All counts are tallies.

`concordat audit ask services` and `departments` count the same again from the ledger alone.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from audit.reports.usage_stats import GrantUse, Usage, UsageAt
from contracts.calendars import DAY_MS, working_days
from contracts.consortium import parse_member
from ledger import store_keys
from node.console.i18n import N_
from node.console.page_context import PageContext, PageResponse, WebPage
from node.http.pagination import snapshot_of
from node.storage.leveldb import StateView
from node.tasks.usage_stats import TallyReader

PERIODS = {7: N_("7 days"), 30: N_("30 days"), 365: N_("12 months")}
"""Periods to choose from, by their days. The last day is today."""

SERVICES_MAX, DEPARTMENTS_MAX = 100, 200
"""Limits of the rows of each table."""

_DEPARTMENTS = store_keys.STATE_VALUE + b"department/"


@dataclass(frozen=True, slots=True)
class Period:
    """A choice of whole local days. since_ms: the first moment. until_ms: after the last counted
    block."""

    days: int
    since_ms: int
    until_ms: int

    def counted(self, question: str, url: str) -> str:
        """Return the command that counts the same again from the ledger."""
        since, until = (
            datetime.fromtimestamp(each / 1000, UTC).replace(tzinfo=None).isoformat()[:23]
            for each in (self.since_ms, self.until_ms)
        )
        asked = f"concordat audit ask {question} {url} --genesis genesis.json"
        return f"{asked} \\\n    --from {since} --to {until}"


@dataclass(frozen=True, slots=True)
class ServiceRow:
    """A service: a purpose for which one department reads data. providers: whose data it needs."""

    consumer: str
    name: str
    providers: tuple[str, ...]
    usage: Usage


@dataclass(frozen=True, slots=True)
class DepartmentRow:
    """A department, and how many answers it gave and got."""

    title: str
    gave: int
    got: int


def tallies_of(visit: PageContext) -> TallyReader:
    """Return the tallies of the node."""
    tallies = visit.service.tallies
    assert tallies is not None, "a node with pages counts"
    return tallies


def period_of(visit: PageContext, view: StateView) -> Period:
    """Read the period from the address."""
    asked = visit.query.get("days", "")
    days = int(asked) if asked in map(str, PERIODS) else 7
    offset_ms = working_days(view).offset_ms
    until_ms = tallies_of(visit).reached().time_ms + 1
    today_ms = (until_ms + offset_ms) // DAY_MS * DAY_MS - offset_ms
    return Period(days, today_ms - (days - 1) * DAY_MS, until_ms)


def services_of(uses: Iterable[GrantUse]) -> list[ServiceRow]:
    """Group grants by service. The one with most answers is first."""
    groups: dict[tuple[str, str], list[GrantUse]] = {}
    for use in uses:
        groups.setdefault((use.line.consumer, use.service), []).append(use)
    found = [
        ServiceRow(*names, tuple(sorted({use.line.provider for use in group})), total(group))
        for names, group in groups.items()
    ]
    found.sort(key=lambda row: (-row.usage.exchanges, row.consumer, row.name))
    return found


def total(uses: Iterable[GrantUse | UsageAt]) -> Usage:
    """Add up the counts of grants, or of times."""
    found = Usage()
    for use in uses:
        found = found.plus(use.tally)
    return found


def departments_of(view: StateView, uses: Sequence[GrantUse]) -> list[DepartmentRow]:
    """Return all members, those with most answers first."""
    gave: dict[str, int] = {}
    got: dict[str, int] = {}
    for use in uses:
        gave[use.line.provider] = gave.get(use.line.provider, 0) + use.tally.exchanges
        got[use.line.consumer] = got.get(use.line.consumer, 0) + use.tally.exchanges
    found = []
    for key, value in view.reader.scan(_DEPARTMENTS, _DEPARTMENTS[:-1] + b"0"):
        name, known = key.removeprefix(_DEPARTMENTS).decode("ascii"), parse_member(value)
        if known.status != "retired":
            row = DepartmentRow(known.title or name, gave.get(name, 0), got.get(name, 0))
            found.append(row)
    found.sort(key=lambda row: (-row.gave - row.got, row.title))
    return found


def _operation(visit: PageContext) -> PageResponse:
    tallies = tallies_of(visit)
    with snapshot_of(visit.service) as view:
        period = period_of(visit, view)
        times = (period.since_ms, period.until_ms)
        uses = tallies.grants(*times)
        services, departments = services_of(uses), departments_of(view, uses)
    return visit.show(
        "operation.html",
        period=period,
        periods=PERIODS,
        services=services[:SERVICES_MAX],
        departments=departments[:DEPARTMENTS_MAX],
        launched=len(services),
        used=sum(1 for row in services if row.usage.exchanges),
        members=len(departments),
        taking_part=sum(1 for row in departments if row.gave or row.got),
        usage=total(tallies.course(*times)),  # `uses` has a limit
        url=str(visit.request.base_url).rstrip("/"),
    )


PAGES = (WebPage("/console/city/operation", _operation),)
