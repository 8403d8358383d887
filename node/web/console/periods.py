"""The period that a dashboard covers, which the user selects with the `period_selector` macro."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date, timedelta
from typing import ClassVar

from common.i18n import N_
from contracts.calendars import DAY_MS, MINUTE_MS, get_working_days
from node.errors import LocalizedText
from node.web.console.dashboard import Period, find_sharing_start
from node.web.console.page_context import PageContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem

DAYS_MAX = 3_660
"""How many days ago a period may start. This bounds the number of points in a chart."""

_EPOCH = date(1970, 1, 1)
_MINUTES = {"hour": 60, "day": 1_440}
_DAYS = {"week": 7, "month": 30, "year": 365}


@dataclass(frozen=True, slots=True)
class PeriodChoice(Period):
    """A period that the user has selected. It never extends into the future.

    Attributes:
        name: A key of `labels`, or "" for a period between two dates.
        first_day: In the consortium's time zone. Like `last_day`, it is part of the period.
    """

    labels: ClassVar[Mapping[str, str]] = {
        "hour": N_("Last hour"),
        "day": N_("24 hours"),
        "week": N_("7 days"),
        "last-week": N_("Last week"),
        "month": N_("30 days"),
        "year": N_("12 months"),
    }

    name: str
    first_day: date
    last_day: date

    @property
    def query(self) -> str:
        """The query string that selects this period on another page."""
        return f"period={self.name}" if self.name else f"from={self.first_day}&to={self.last_day}"


def get_period_choice(ctx: PageContext, *, default: str = "week") -> PeriodChoice:
    """Return the period that a request selects. Raises Problem if it is invalid."""
    with open_snapshot(ctx.department) as view:
        offset_ms = get_working_days(view).offset_ms
    now_ms = ctx.department.node.ledger_clock.now_ms()
    return parse_period({"period": default} | ctx.query, now_ms=now_ms, offset_ms=offset_ms)


def choose_default_period(ctx: PageContext) -> str:
    """Return a week, or a shorter period if that covers the whole time since sharing began."""
    now_ms = ctx.department.node.ledger_clock.now_ms()
    start_ms = find_sharing_start(ctx, now_ms - DAY_MS)
    if start_ms is None:
        return "week"
    age_minutes = now_ms // MINUTE_MS - start_ms // MINUTE_MS
    return next((name for name, minutes in _MINUTES.items() if age_minutes < minutes), "week")


def parse_period(query: Mapping[str, str], *, now_ms: int, offset_ms: int) -> PeriodChoice:
    """Parse the query parameters `from` and `to` or, without them, `period`.

    Periods consist of whole minutes or whole local days, like the usage statistics. `last-week` is
    the previous calendar week, from Monday to Sunday. The other named periods end now.

    Args:
        offset_ms: The offset of local time from UTC.

    Raises:
        Problem: The period is unknown, malformed, in the future or too long.
    """

    def day_of(time_ms: int) -> date:
        return _EPOCH + timedelta(milliseconds=time_ms + offset_ms)

    name, today = query.get("period", ""), day_of(now_ms)
    if "from" in query or "to" in query:
        name = ""
        first, last = _parse_dates(query, today)
    elif name in _MINUTES:
        since_ms = (now_ms // MINUTE_MS - _MINUTES[name] + 1) * MINUTE_MS
        return PeriodChoice(since_ms, now_ms + 1, name, day_of(since_ms), today)
    elif name in _DAYS:
        first, last = today - timedelta(days=_DAYS[name] - 1), today
    elif name == "last-week":
        last = today - timedelta(days=today.isoweekday())
        first = last - timedelta(days=6)
    else:
        names = ", ".join(PeriodChoice.labels)
        text = LocalizedText("the period must be one of %(names)s", names=names)
        raise Problem("invalid-request", text)
    since_ms, last_ms = ((day - _EPOCH).days * DAY_MS - offset_ms for day in (first, last))
    return PeriodChoice(since_ms, min(last_ms + DAY_MS, now_ms + 1), name, first, last)


def _parse_dates(query: Mapping[str, str], today: date) -> tuple[date, date]:
    """Return the first and last day. A last day that is missing or in the future is today."""
    try:
        first = date.fromisoformat(query.get("from", ""))
        last = min(today, date.fromisoformat(query.get("to") or today.isoformat()))
    except ValueError:
        text = LocalizedText("enter the first and last day in the format 2027-01-31")
        raise Problem("invalid-request", text) from None
    if first > last:
        text = LocalizedText("the first day must not be after the last day or in the future")
        raise Problem("invalid-request", text)
    if (today - first).days >= DAYS_MAX:
        text = LocalizedText("the first day must be within the last ten years")
        raise Problem("invalid-request", text)
    return first, last
