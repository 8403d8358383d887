"""Time zones for the auditor's queries and report: their names, and local hours, days and months.

Intervals are computed here and not in SQL, so that a period and its chart use the same time zone
database, and because DuckDB rounds fixed offsets to whole hours.
"""

import re
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from difflib import get_close_matches
from typing import Literal
from zoneinfo import ZoneInfo, available_timezones

from contracts.calendars import DAY_MS, MINUTE_MS, offset_ms
from ledger.timestamps import LATEST_MS, to_datetime

IntervalUnit = Literal["minute", "hour", "day", "month"]

_HOUR_MS = 60 * MINUTE_MS
_OFFSET = re.compile(r"(?:UTC)?([+-](?:0[0-9]|1[0-4]):[0-5][0-9])")


def parse_time_zone(name: str) -> tzinfo:
    """Parse an IANA name, or a fixed offset such as UTC+08:00. `str` of the result parses too.

    Raises:
        ValueError: The name is unknown.
    """
    if name.upper() == "UTC":
        return UTC
    if match := _OFFSET.fullmatch(name):
        return timezone(timedelta(milliseconds=offset_ms(match[1])))
    # "localtime" differs between machines, so a report could not be reproduced.
    known = {key.lower(): key for key in available_timezones() - {"localtime"}}
    if name.lower() in known:
        return ZoneInfo(known[name.lower()])
    message = (
        f"{name!r} is not a known time zone. Use an IANA name such as Asia/Shanghai, or an offset "
        "such as UTC+08:00."
    )
    for similar in get_close_matches(name.lower(), known, n=1, cutoff=0.7):
        message += f" Did you mean {known[similar]}?"
    raise ValueError(message)


def to_local(time_ms: int, zone: tzinfo) -> datetime:
    """Convert a timestamp to a time in `zone`."""
    return to_datetime(time_ms).astimezone(zone)


def get_day_start_ms(day: date, zone: tzinfo) -> int:
    """Return the first instant of a local day, even if the clocks skip or repeat its midnight."""
    return int(datetime.combine(day, time(), zone).timestamp()) * 1_000


def is_day_start(time_ms: int, zone: tzinfo) -> bool:
    """Return whether a timestamp is the first instant of a local day."""
    return time_ms == get_day_start_ms(to_local(time_ms, zone).date(), zone)


def list_intervals(first_ms: int, last_ms: int, zone: tzinfo) -> tuple[IntervalUnit, list[int]]:
    """Cover [first_ms, last_ms] with local minutes, hours, days or months, depending on its length.

    Returns:
        The unit, and the start of each interval. There are none if the range is empty.
    """
    last_ms = min(last_ms, LATEST_MS)
    length_ms = last_ms - first_ms
    if length_ms < 0:
        return "minute", []
    if length_ms < _HOUR_MS:
        return "minute", list(range(first_ms - first_ms % MINUTE_MS, last_ms + 1, MINUTE_MS))
    first, last = to_local(first_ms, zone), to_local(last_ms, zone)
    if length_ms < 3 * DAY_MS:
        start_ms = first_ms - first_ms % MINUTE_MS - first.minute * MINUTE_MS
        return "hour", list(range(start_ms, last_ms + 1, _HOUR_MS))
    days = map(date.fromordinal, range(first.toordinal(), last.toordinal() + 1))
    if length_ms < 93 * DAY_MS:
        return "day", sorted({get_day_start_ms(day, zone) for day in days})
    months = sorted({day.replace(day=1) for day in days})
    return "month", [get_day_start_ms(month, zone) for month in months]
