"""Converts and formats timestamps, which are Unix milliseconds, by default in UTC."""

from datetime import UTC, datetime, timedelta, tzinfo

LATEST_MS = 253_370_764_800_000
"""A time in the year 9999, the last that Python and Excel support. Later times are clamped."""

END_NAMES = ("valid_until_ms", "due_ms", "expires_ms", "end_ms")
"""The name of a field that holds a deadline or an expiry ends in one of these."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def to_datetime(time_ms: int) -> datetime:
    """Convert a timestamp, clamped to `LATEST_MS` so that every time zone can represent it."""
    return _EPOCH + timedelta(milliseconds=min(time_ms, LATEST_MS))


def format_date(time_ms: int, zone: tzinfo = UTC) -> str:
    """Format a timestamp as YYYY-MM-DD."""
    return to_datetime(time_ms).astimezone(zone).date().isoformat()


def format_rfc3339(time_ms: int, *, timespec: str = "seconds", zone: tzinfo = UTC) -> str:
    """Format a timestamp like 2030-12-31T23:59:59Z. One beyond the year 9999 remains a number.

    Args:
        timespec: The precision, as for `datetime.isoformat`.
    """
    try:
        timestamp = (_EPOCH + timedelta(milliseconds=time_ms)).astimezone(zone)
    except OverflowError:
        return f"{time_ms} ms"
    return timestamp.isoformat(timespec=timespec).replace("+00:00", "Z")


def format_time(time_ms: int, zone: tzinfo = UTC) -> str:
    """Format Unix milliseconds for display, for example as 2027-01-31 09:30:00 UTC.

    Timestamps after the year 9999 are shown as a number.
    """
    try:
        timestamp = (_EPOCH + timedelta(milliseconds=time_ms)).astimezone(zone)
    except OverflowError:
        return f"{time_ms} ms"
    return f"{timestamp:%Y-%m-%d %H:%M:%S} {format_zone(timestamp)}"


def format_end(end_ms: int, zone: tzinfo = UTC) -> str:
    """Format a deadline or an expiry for display. See `get_last_valid_ms`."""
    return format_time(get_last_valid_ms(end_ms), zone)


def get_last_valid_ms(end_ms: int) -> int:
    """Return the time that is displayed for the end of a period.

    Ends on the ledger are exclusive. One at midnight would otherwise name a day that is too late.
    """
    return end_ms - 1


def format_zone(timestamp: datetime) -> str:
    """Format a time's zone as UTC or like UTC+08:00. Abbreviations such as CST are ambiguous."""
    offset = f"{timestamp:%z}"
    return "UTC" if offset == "+0000" else f"UTC{offset[:3]}:{offset[3:5]}"
