"""Converts the values of a result for JSON and CSV."""

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, date, tzinfo
from numbers import Number
from typing import Any

from ledger.timestamps import END_NAMES, format_rfc3339, get_last_valid_ms

UNIX_MS_MIN = 10**12
"""Millisecond values from this one (September 2001) up are timestamps; smaller ones durations."""


def is_timestamp(name: str, value: Any) -> bool:
    """Return whether a named value is a point in time in Unix milliseconds."""
    return name.endswith("_ms") and isinstance(value, int) and value >= UNIX_MS_MIN


def format_times(
    columns: Sequence[str], rows: Iterable[Sequence[Any]], *, timespec: str, zone: tzinfo = UTC
) -> tuple[list[str], list[list[Any]]]:
    """Convert each column `NAME_ms` to `NAME` in ISO 8601, unless it holds durations.

    Args:
        timespec: The precision, as for `datetime.isoformat`.
    """
    names, cells = list(columns), [list(row) for row in rows]
    for index, name in enumerate(columns):
        if not name.endswith("_ms") or name.removesuffix("_ms") in columns:
            continue
        values = [row[index] for row in cells if row[index] is not None]
        if values and not any(is_timestamp(name, value) for value in values):
            continue
        names[index] = name.removesuffix("_ms")
        for row in cells:
            time_ms = row[index]
            if isinstance(time_ms, int):  # 0 stands for none
                row[index] = (
                    format_rfc3339(time_ms, timespec=timespec, zone=zone) if time_ms else ""
                )
    return names, cells


def show_last_valid_times(columns: Sequence[str], rows: Iterable[Sequence[Any]]) -> list[list[Any]]:
    """Replace each deadline and expiry with the time that is displayed for it."""

    def convert(name: str, value: Any) -> Any:
        is_end = name.endswith(END_NAMES) and is_timestamp(name, value)
        return get_last_valid_ms(value) if is_end else value

    return [list(map(convert, columns, row, strict=False)) for row in rows]


def flatten(item: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Replace nested objects with their members, under dotted names."""
    members: dict[str, Any] = {}
    for name, value in item.items():
        if isinstance(value, Mapping):
            members |= flatten(value, f"{prefix}{name}.")
        else:
            members[f"{prefix}{name}"] = value
    return members


def to_json(value: Any) -> Any:
    """Convert a value to JSON's types: bytes to hex, dates to ISO 8601, others to strings."""
    if isinstance(value, Mapping):
        return {str(key): to_json(part) for key, part in value.items()}
    if isinstance(value, list | tuple):
        return [to_json(part) for part in value]
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, date):
        return value.isoformat()
    is_finite = isinstance(value, float) and math.isfinite(value)
    return value if is_finite or isinstance(value, str | int | None) else str(value)


def to_csv(value: Any) -> Any:
    """Convert a value to a number, a string or None."""
    if isinstance(value, Number):
        return value
    value = to_json(value)
    if isinstance(value, list) and not any(isinstance(part, dict | list) for part in value):
        value = ", ".join(map(str, value))
    elif isinstance(value, dict | list):
        value = json.dumps(value, ensure_ascii=False)
    return value
