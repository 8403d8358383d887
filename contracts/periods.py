"""Retention periods."""

from datetime import date, timedelta

from contracts.calendars import DAY_MS
from contracts.consortium import (
    get_setting,
)
from contracts.state import (
    View,
)

_CYCLE_DAYS, _CYCLE_QUARTERS = 146_097, 1_600  # the Gregorian calendar repeats every 400 years
_UNIX_EPOCH = date(1970, 1, 1)


def period_of(view: View, time_ms: int) -> int:
    """Return the number of the period that contains a Unix time, counted from 1970."""
    if period_ms := get_setting(view, "retention-period-ms"):
        return time_ms // period_ms
    cycles, days = divmod(time_ms // DAY_MS, _CYCLE_DAYS)
    day = _UNIX_EPOCH + timedelta(days)
    return cycles * _CYCLE_QUARTERS + (day.year - _UNIX_EPOCH.year) * 4 + (day.month - 1) // 3


def period_end_ms(view: View, period: int) -> int:
    """Return the Unix time at which a period ends and the next one starts."""
    if period_ms := get_setting(view, "retention-period-ms"):
        return (period + 1) * period_ms
    cycles, quarters = divmod(period + 1, _CYCLE_QUARTERS)
    day = date(_UNIX_EPOCH.year + quarters // 4, quarters % 4 * 3 + 1, 1)
    return (cycles * _CYCLE_DAYS + (day - _UNIX_EPOCH).days) * DAY_MS
