"""Finds times that a page or a command shows without their year, seconds or zone."""

import re

_DAY = r"(?:\d{4}-\d\d-\d\d|\d\d? [A-Z][a-z]{2,3} \d{4},|\d{4}年\d\d?月\d\d?日)"
_COMPLETE = re.compile(rf"{_DAY} \d\d:\d\d:\d\d UTC(?:[+-]\d\d:\d\d)?")
_TIME_OF_DAY = re.compile(r"(?<![\w.:+-])\d\d?:\d\d(?!\w)", re.ASCII)


def find_incomplete_times(text: str) -> list[str]:
    """Return each time of day that is not part of a complete timestamp, with its context."""
    rest = _COMPLETE.sub("…", " ".join(text.split()))
    return [rest[max(0, each.start() - 30) : each.end()] for each in _TIME_OF_DAY.finditer(rest)]
