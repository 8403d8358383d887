"""Time zones by name, and the boundaries of local days."""

import os
import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from difflib import get_close_matches
from functools import cache
from zoneinfo import ZoneInfo, available_timezones

from contracts.calendars import offset_ms
from ledger.timestamps import to_datetime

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


@cache
def get_system_time_zone() -> tzinfo:
    """Return this machine's time zone, or its current offset if the zone has no known name.

    Unlike Python's local time, the result has a name that another machine can parse.
    """
    now = datetime.now(UTC)
    offset = now.astimezone().utcoffset()
    assert offset is not None, "the time is aware"
    name = os.environ.get("TZ", "").removeprefix(":") or "/etc/localtime"
    is_file = name.startswith("/")
    if is_file:
        name = os.path.realpath(name).rpartition("zoneinfo/")[2]
    if not _OFFSET.fullmatch(name):  # POSIX reads TZ=UTC+08:00 as 8 hours west
        with suppress(ValueError):
            zone = parse_time_zone(name.replace("Etc/UTC", "UTC"))
            # In a container, the host's zone may be mounted over a file with another zone's name.
            if not is_file or now.astimezone(zone).utcoffset() == offset:
                return zone
    return timezone(offset)


def to_local(time_ms: int, zone: tzinfo) -> datetime:
    """Convert a timestamp to a time in `zone`."""
    return to_datetime(time_ms).astimezone(zone)


def get_day_start_ms(day: date, zone: tzinfo) -> int:
    """Return the first instant of a local day, even if the clocks skip or repeat its midnight."""
    return int(datetime.combine(day, time(), zone).timestamp()) * 1_000


def is_day_start(time_ms: int, zone: tzinfo) -> bool:
    """Return whether a timestamp is the first instant of a local day."""
    return time_ms == get_day_start_ms(to_local(time_ms, zone).date(), zone)
