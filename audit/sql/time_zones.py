"""Local hours, days and months for the auditor's queries and report.

Intervals are computed here and not in SQL, so that a period and its chart use the same time zone
database, and because DuckDB rounds fixed offsets to whole hours.
"""

from datetime import date, tzinfo
from typing import Literal

from common.time_zones import get_day_start_ms, to_local
from contracts.calendars import DAY_MS, MINUTE_MS
from ledger.timestamps import LATEST_MS

IntervalUnit = Literal["minute", "hour", "day", "month"]

_HOUR_MS = 60 * MINUTE_MS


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
