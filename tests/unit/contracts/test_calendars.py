"""Tests for working-day calendars and the deadlines computed from them."""

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.calendars import (
    DAY_MS,
    DEFAULT_CALENDAR,
    Calendar,
    WorkingDays,
    get_calendar,
    parse_calendar,
)
from contracts.state import adopted_document_key
from ledger.codec import encode
from ledger.errors import Malformed

AUTUMN = Calendar(
    title="A week off, two Saturdays worked for it",
    utc_offset="+08:00",
    weekend=(6, 7),
    holidays=("2026-10-01", "2026-10-02", "2026-10-05", "2026-10-06", "2026-10-07"),
    working_days=("2026-09-26", "2026-10-10"),
)


def timestamp_ms(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp() * 1_000)


def deadline(calendar: Calendar, start: str, days: int) -> str:
    """Return the deadline in the calendar's local time."""
    counted = WorkingDays.from_calendar(calendar)
    end = counted.deadline_ms(from_ms=timestamp_ms(start), days=days)
    return datetime.fromtimestamp((end + counted.offset_ms) / 1_000, UTC).strftime("%m-%d %H:%M")


@pytest.mark.parametrize(
    ("start", "days", "end"),
    [
        ("2026-09-21T09:00+00:00", 0, "09-22 00:00"),
        ("2026-09-21T09:00+00:00", 1, "09-23 00:00"),
        ("2026-09-25T09:00+00:00", 1, "09-29 00:00"),
        ("2026-09-26T09:00+00:00", 1, "09-29 00:00"),
        ("2026-09-21T09:00+00:00", 10, "10-06 00:00"),
    ],
)
def test_default_calendar_counts_weekdays_after_start_day(start: str, days: int, end: str) -> None:
    assert deadline(DEFAULT_CALENDAR, start, days) == end


@pytest.mark.parametrize(
    ("start", "days", "end"),
    [
        ("2026-09-25T09:00+08:00", 1, "09-27 00:00"),
        ("2026-09-30T09:00+08:00", 1, "10-09 00:00"),
        ("2026-09-30T09:00+08:00", 3, "10-11 00:00"),
        ("2026-10-03T09:00+08:00", 1, "10-09 00:00"),
    ],
)
def test_holidays_are_skipped_and_make_up_days_count(start: str, days: int, end: str) -> None:
    assert deadline(AUTUMN, start, days) == end


def test_day_boundary_follows_calendar_utc_offset() -> None:
    evening = "2026-09-21T23:00+00:00"
    assert deadline(DEFAULT_CALENDAR, evening, 1) == "09-23 00:00"
    assert deadline(AUTUMN, evening, 1) == "09-24 00:00"
    west = Calendar("West", "-05:30", (6, 7), (), ())
    assert deadline(west, "2026-09-22T05:00+00:00", 1) == "09-23 00:00"


@given(st.integers(0, 2**41), st.integers(0, 250))
def test_deadline_is_given_number_of_working_days_away(start_ms: int, days: int) -> None:
    counted = WorkingDays.from_calendar(AUTUMN)
    end = counted.deadline_ms(from_ms=start_ms, days=days)
    first, last = counted.day_of(start_ms), counted.day_of(end - 1)
    assert (end + counted.offset_ms) % DAY_MS == 0
    assert sum(counted.is_working(day) for day in range(first + 1, last + 1)) == days
    assert days == 0 or counted.is_working(last)


@pytest.mark.parametrize(
    ("changes", "fault"),
    [
        ({"weekend": (7, 6)}, "weekend"),
        ({"weekend": (6, 6)}, "weekend"),
        ({"weekend": (1, 2, 3, 4, 5, 6, 7)}, "length"),
        ({"weekend": (0,)}, "0"),
        ({"holidays": ("2026-10-02", "2026-10-01")}, "sorted"),
        ({"holidays": ("2026-02-29",)}, "not a valid date"),
        ({"working_days": ("2026-13-01",)}, "not a valid date"),
        ({"holidays": ("2026-1-1",)}, "match"),
        ({"holidays": ("2026-10-10",)}, "both"),
        ({"utc_offset": "-00:00"}, "must be written"),
        ({"utc_offset": "+15:00"}, "match"),
    ],
)
def test_inconsistent_calendar_is_malformed(changes: dict, fault: str) -> None:
    import msgspec

    assert parse_calendar(encode(AUTUMN)) == AUTUMN
    with pytest.raises(Malformed) as caught:
        parse_calendar(encode(msgspec.structs.replace(AUTUMN, **changes)))
    assert fault in str(caught.value)


@given(st.binary(max_size=100))
def test_arbitrary_bytes_are_malformed(data: bytes) -> None:
    with pytest.raises(Malformed):
        parse_calendar(data)


def test_adopted_calendar_is_in_force() -> None:
    assert get_calendar({}) == DEFAULT_CALENDAR
    assert get_calendar({adopted_document_key("calendar"): encode(AUTUMN)}) == AUTUMN
