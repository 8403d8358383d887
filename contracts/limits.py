"""The limits of a grant that contracts can check from record headers alone.

Exchanges, rows and bytes count from the moment at which the grant's version came into force. Rows
and bytes count as receipts round them up (`stepped`). The rate counts exchanges in windows that
begin at multiples of their length since 1970. Hours are a part of the local day. The provider's
node checks limits that need content, such as the number of distinct subjects.
"""

from bisect import bisect_left
from typing import Annotated

from msgspec import Meta

from contracts.calendars import DAY_MS, MINUTE_MS, Offset, offset_ms
from contracts.refusals import Refusal
from ledger.codec import Format
from ledger.types import Natural

# Steps to which receipts round up what they count, so that members learn little from sizes.
#
#     rows, persons   10, 20, 50, 100, 200, 500, 1,000 …
#     bytes           10,000, 20,000, 50,000, 100,000 …
#
# A receipt for no rows has the same number as one for ten rows. Limits of grants count these
# numbers too, so that every node counts alike. The true amount is never higher.

ROWS_LEAST = 10
"""The lowest step of rows, and of persons."""

BYTES_LEAST = 10_000
"""The lowest step of bytes."""

_STEPS: tuple[int, ...] = tuple(
    int(digit + "0" * zeros) for zeros in range(1, 19) for digit in "125"
)
_FIRST_OF_BYTES, _LAST = _STEPS.index(BYTES_LEAST), len(_STEPS) - 1


def stepped(number: int) -> int:
    """Round a number of rows or persons up as receipts do. number: ≥ 0.

    Returns 5 × 10¹⁸ at most.
    """
    return _STEPS[bisect_left(_STEPS, number, 0, _LAST)]


def stepped_bytes(size_bytes: int) -> int:
    """Round a size in bytes up as receipts do. size_bytes: ≥ 0. Returns 5 × 10¹⁸ at most."""
    return _STEPS[bisect_left(_STEPS, size_bytes, _FIRST_OF_BYTES, _LAST)]


RATE_WINDOW_MS_MAX = 31 * DAY_MS
MINUTES_OF_DAY = 1_440


class Rate(Format, frozen=True):
    """A limit of the exchanges in each window.

    window_ms: windows begin at multiples of it since 1970.
    """

    exchanges: Annotated[int, Meta(ge=1, le=10_000_000)]
    window_ms: Annotated[int, Meta(ge=1_000, le=RATE_WINDOW_MS_MAX)]


class Hours(Format, frozen=True):
    """The part of the local day in which exchanges may take place.

    If it passes midnight, from_minute > until_minute.

    from_minute: the first minute. until_minute: the first minute after it.
    """

    from_minute: Annotated[int, Meta(ge=0, lt=MINUTES_OF_DAY)]
    until_minute: Annotated[int, Meta(ge=1, le=MINUTES_OF_DAY)]
    utc_offset: Offset

    @property
    def length(self) -> int:
        """The number of minutes."""
        return (self.until_minute - self.from_minute) % MINUTES_OF_DAY or MINUTES_OF_DAY

    def shared(self, other: "Hours") -> "Hours | str":
        """Return the hours that both contain, or explain why they are not one part of the day."""
        if self.utc_offset != other.utc_offset:
            return f"hours count in UTC{self.utc_offset}, not in UTC{other.utc_offset}"
        if MINUTES_OF_DAY in (self.length, other.length):
            return self if other.length == MINUTES_OF_DAY else other
        ahead = (other.from_minute - self.from_minute) % MINUTES_OF_DAY
        parts = [
            (max(0, start), min(self.length, start + other.length))
            for start in (ahead - MINUTES_OF_DAY, ahead)
        ]
        left = [(first, stop) for first, stop in parts if first < stop]
        if len(left) != 1:
            return f"{self} and {other} have {len(left) or 'no'} parts of the day in common"
        [(first, stop)] = left
        return Hours(
            (self.from_minute + first) % MINUTES_OF_DAY,
            (self.from_minute + stop - 1) % MINUTES_OF_DAY + 1,
            self.utc_offset,
        )

    def __str__(self) -> str:
        """Return them for people, such as: from 08:00 until 17:30 (UTC+01:00)."""
        start, end = (
            f"{each // 60:02}:{each % 60:02}" for each in (self.from_minute, self.until_minute)
        )
        return f"from {start} until {end} (UTC{self.utc_offset})"

    def contain(self, time_ms: int) -> bool:
        """Return True if the moment lies within these hours."""
        minute = (time_ms + offset_ms(self.utc_offset)) % DAY_MS // MINUTE_MS
        if self.from_minute < self.until_minute:
            return self.from_minute <= minute < self.until_minute
        return minute >= self.from_minute or minute < self.until_minute


class Counts(Format, frozen=True):
    """The numbers of exchanges, rows and bytes of content, as receipts state them."""

    exchanges: Natural = 0
    rows: Natural = 0
    size_bytes: Natural = 0

    def plus(self, other: "Counts") -> "Counts":
        """Return the sum."""
        return Counts(
            self.exchanges + other.exchanges,
            self.rows + other.rows,
            self.size_bytes + other.size_bytes,
        )

    def minus(self, other: "Counts") -> "Counts":
        """Return the difference, with 0 in place of each negative number."""
        return Counts(
            max(0, self.exchanges - other.exchanges),
            max(0, self.rows - other.rows),
            max(0, self.size_bytes - other.size_bytes),
        )


SMALLEST = Counts(1, ROWS_LEAST, BYTES_LEAST)
"""The least that one exchange counts, whatever its content."""


class Limits(Format, frozen=True):
    """The limits of one version of a grant while it is in force; 0 or None for no limit.

    rows_max, size_bytes_max: of the numbers in receipts, in their steps (`stepped`). subjects_max:
    distinct data subjects over the grant's life, also those whom a query names and nothing is found
    about; the provider's node counts them, because a header names no persons. subjects_named:
    whether every query must name its subjects, so that only their rows are returned; the provider's
    node checks it.
    """

    exchanges_max: Natural = 0
    rows_max: Natural = 0
    size_bytes_max: Natural = 0
    rate: Rate | None = None
    hours: Hours | None = None
    subjects_max: Natural = 0
    subjects_named: bool = False

    def fault(self) -> str | None:
        """Explain which limit contradicts itself. Returns None if none does."""
        if self.hours is not None and self.hours.from_minute == self.hours.until_minute:
            return "the hours are empty"
        if self.hours is not None and self.hours.utc_offset == "-00:00":
            return "the offset zero is spelled +00:00"
        return None

    def shared(self, other: "Limits") -> "Limits | str":
        """Return limits that allow what both allow, or explain why no limits can say that.

        Rates need windows of one length, and hours one offset from UTC.
        """
        rate, hours = self.rate or other.rate, self.hours or other.hours
        if self.rate is not None and other.rate is not None:
            if self.rate.window_ms != other.rate.window_ms:
                return (
                    f"the rate counts in windows of {self.rate.window_ms} ms, "
                    f"not of {other.rate.window_ms} ms"
                )
            rate = min(self.rate, other.rate, key=lambda each: each.exchanges)
        if self.hours is not None and other.hours is not None:
            both = self.hours.shared(other.hours)
            if isinstance(both, str):
                return both
            hours = both
        return Limits(
            exchanges_max=_lower(self.exchanges_max, other.exchanges_max),
            rows_max=_lower(self.rows_max, other.rows_max),
            size_bytes_max=_lower(self.size_bytes_max, other.size_bytes_max),
            rate=rate,
            hours=hours,
            subjects_max=_lower(self.subjects_max, other.subjects_max),
            subjects_named=self.subjects_named or other.subjects_named,
        )

    def beyond(self, used: Counts, more: Counts, *, name: str) -> Refusal | None:
        """Explain why `more` is too much after `used`.

        Returns None if it is not. name: of the grant. The text names only the limit, because the
        amounts depend on the data.
        """
        if self.exchanges_max and used.exchanges + more.exchanges > self.exchanges_max:
            return Refusal(
                "exchanges-exhausted",
                f"grant {name}… allows {self.exchanges_max} exchanges in all",
            )
        if self.rows_max and used.rows + more.rows > self.rows_max:
            return Refusal(
                "rows-exhausted",
                f"grant {name}… allows {self.rows_max} rows in all",
            )
        if self.size_bytes_max and used.size_bytes + more.size_bytes > self.size_bytes_max:
            return Refusal(
                "bytes-exhausted",
                f"grant {name}… allows {self.size_bytes_max} bytes in all",
            )
        return None


def _lower(first: int, second: int) -> int:
    """Return the lower of two limits. 0 is no limit."""
    return min(first, second) if first and second else first or second
