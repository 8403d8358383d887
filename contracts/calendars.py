"""Working-day calendars, used to compute legal deadlines.

A calendar is a document on the ledger. Until the consortium adopts one, the working days are Monday
to Friday in UTC. The UTC offset is fixed all year (no daylight saving time). Deadlines are computed
from the current calendar and never stored, so a holiday that is announced late also moves them.
"""

from dataclasses import dataclass
from datetime import date
from typing import Annotated

from msgspec import Meta

from contracts.state import View, adopted_document_key
from ledger.codec import Decoder, Format
from ledger.errors import Malformed
from ledger.records import DOCUMENT_BYTES_MAX

DAY_MS = 86_400_000
MINUTE_MS = 60_000

EXCEPTIONS_MAX = 2_000
"""Maximum number of holidays in a calendar, and separately of make-up working days."""

Day = Annotated[str, Meta(pattern=r"\A[0-9]{4}-[0-9]{2}-[0-9]{2}\Z")]
"""A date in the format YYYY-MM-DD."""

Offset = Annotated[str, Meta(pattern=r"\A[+-](?:0[0-9]|1[0-4]):[0-5][0-9]\Z")]
"""An offset from UTC in hours and minutes. Zero is written `+00:00`."""

Weekday = Annotated[int, Meta(ge=1, le=7)]
Days = Annotated[tuple[Day, ...], Meta(max_length=EXCEPTIONS_MAX)]


class Calendar(Format, frozen=True):
    """A calendar document that the consortium can adopt. Its lists are sorted and unique.

    Attributes:
        utc_offset: The offset of local time, fixed all year.
        weekend: ISO weekday numbers (Monday is 1).
        holidays: Non-working days other than the weekend.
        working_days: Weekend days that are make-up working days. Must not include holidays.
    """

    title: Annotated[str, Meta(min_length=1, max_length=200)]
    utc_offset: Offset
    weekend: Annotated[tuple[Weekday, ...], Meta(max_length=6)]
    holidays: Days
    working_days: Days


DEFAULT_CALENDAR = Calendar("Monday to Friday, UTC", "+00:00", (6, 7), (), ())
"""The calendar that applies until the consortium adopts one."""

_CALENDAR: Decoder[Calendar] = Decoder(Calendar, what="calendar", bytes_max=DOCUMENT_BYTES_MAX)


def parse_calendar(document: bytes) -> Calendar:
    """Parse and validate a calendar document.

    Raises:
        Malformed: The document is invalid, for example because a date does not exist.
    """
    calendar = _CALENDAR.decode(document)
    if list(calendar.weekend) != sorted(set(calendar.weekend)):
        raise Malformed("calendar", "the weekend days must be sorted and unique")
    for days in (calendar.holidays, calendar.working_days):
        if list(days) != sorted(set(days)):
            raise Malformed("calendar", "the dates must be sorted and unique")
    for day in (*calendar.holidays, *calendar.working_days):
        try:
            date.fromisoformat(day)
        except ValueError:
            raise Malformed("calendar", f"{day} is not a valid date") from None
    conflicts = sorted(set(calendar.holidays) & set(calendar.working_days))
    if conflicts:
        raise Malformed("calendar", f"{conflicts[0]} is both a holiday and a working day")
    if calendar.utc_offset == "-00:00":
        raise Malformed("calendar", "a zero offset must be written +00:00")
    return calendar


def offset_ms(utc_offset: Offset) -> int:
    """Convert a UTC offset to milliseconds, negative west of Greenwich."""
    hours, minutes = int(utc_offset[1:3]), int(utc_offset[4:6])
    total = (60 * hours + minutes) * MINUTE_MS
    return total if utc_offset[0] == "+" else -total


@dataclass(frozen=True, slots=True)
class WorkingDays:
    """A calendar in a form suited to date arithmetic. Day 0 is 1970-01-01."""

    offset_ms: int
    weekend: frozenset[int]
    holidays: frozenset[int]
    make_up_days: frozenset[int]

    @classmethod
    def from_calendar(cls, calendar: Calendar) -> WorkingDays:
        """Convert a calendar that `parse_calendar` has validated."""
        return cls(
            offset_ms(calendar.utc_offset),
            frozenset(calendar.weekend),
            frozenset(_day_number(day) for day in calendar.holidays),
            frozenset(_day_number(day) for day in calendar.working_days),
        )

    def day_of(self, time_ms: int) -> int:
        """Return the local day number of a Unix timestamp."""
        return (time_ms + self.offset_ms) // DAY_MS

    def is_working(self, day: int) -> bool:
        """Return True if the day is a working day. 1970-01-01 was a Thursday, ISO weekday 4."""
        if day in self.make_up_days:
            return True
        return day not in self.holidays and (day + 3) % 7 + 1 not in self.weekend

    def deadline_ms(self, *, from_ms: int, days: int) -> int:
        """Return the timestamp at which `days` working days after the day of `from_ms` have ended.

        Every week has a working day and the number of holidays is bounded, so the loop runs at most
        7 · (days + EXCEPTIONS_MAX) times.
        """
        day = self.day_of(from_ms)
        remaining = days
        while remaining > 0:
            day += 1
            remaining -= self.is_working(day)
        return (day + 1) * DAY_MS - self.offset_ms


def get_calendar(view: View) -> Calendar:
    """Return the most recently adopted calendar, or the default."""
    value = view.get(adopted_document_key("calendar"))
    return DEFAULT_CALENDAR if value is None else _CALENDAR.decode(value)


def get_working_days(view: View) -> WorkingDays:
    """Return the current calendar as `WorkingDays`."""
    return WorkingDays.from_calendar(get_calendar(view))


def _day_number(day: Day) -> int:
    return date.fromisoformat(day).toordinal() - date(1970, 1, 1).toordinal()
