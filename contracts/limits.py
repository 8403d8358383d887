"""Grant limits: the quotas, rate limit and hours that contracts enforce from record headers.

Quotas on exchanges, rows and bytes count from the time at which the grant version took effect.
Receipts round rows and bytes up, so contracts enforce those two by a lower bound
(`Counts.lower_bound`), and the provider's node enforces them exactly, as it does the number of
distinct data subjects. The rate limit uses fixed windows aligned to the Unix epoch. Hours are an
interval of the local day.
"""

from bisect import bisect_left
from typing import Annotated

from msgspec import Meta

from contracts.calendars import DAY_MS, MINUTE_MS, Offset, offset_ms
from contracts.refusals import Refusal
from ledger.codec import Format
from ledger.types import Natural

# Receipts round their counts up to these buckets, so that sizes leak little to other members:
#
#     rows, data subjects   10, 20, 50, 100, 200, 500, 1,000 …
#     bytes                 10,000, 20,000, 50,000, 100,000 …
#
# A receipt for no rows looks the same as one for ten rows. The true amount is never higher.

ROWS_MIN = 10
"""The smallest bucket for rows and data subjects."""

BYTES_MIN = 10_000
"""The smallest bucket for bytes."""

_BUCKETS: tuple[int, ...] = tuple(
    int(digit + "0" * zeros) for zeros in range(1, 19) for digit in "125"
)
_FIRST_BYTES_BUCKET, _LAST_BUCKET = _BUCKETS.index(BYTES_MIN), len(_BUCKETS) - 1


def round_up_count(number: int) -> int:
    """Round a non-negative number of rows or data subjects up to its bucket, at most 5 × 10¹⁸."""
    return _BUCKETS[bisect_left(_BUCKETS, number, 0, _LAST_BUCKET)]


def round_up_bytes(size_bytes: int) -> int:
    """Round a non-negative size up to its bucket, at most 5 × 10¹⁸."""
    return _BUCKETS[bisect_left(_BUCKETS, size_bytes, _FIRST_BYTES_BUCKET, _LAST_BUCKET)]


def _least_total(rounded_total: int, *, receipts: int, smallest_bucket: int) -> int:
    """Return a number that the true total is never below, given the sum of its rounded parts."""
    excess = rounded_total - receipts * smallest_bucket
    if excess <= 0 or not receipts:
        return 0
    # Buckets grow by a factor of at most 2.5, and the largest receipt is at least the mean.
    mean = -(-rounded_total // receipts)
    return max(excess * 2 // 5, _BUCKETS[bisect_left(_BUCKETS, mean) - 1] + 1)


RATE_WINDOW_MS_MAX = 31 * DAY_MS
MINUTES_PER_DAY = 1_440


class Rate(Format, frozen=True):
    """A fixed-window rate limit on exchanges.

    Attributes:
        exchanges: Maximum number of exchanges per window.
        window_ms: The window length. Windows are aligned to the Unix epoch.
    """

    exchanges: Annotated[int, Meta(ge=1, le=10_000_000)]
    window_ms: Annotated[int, Meta(ge=1_000, le=RATE_WINDOW_MS_MAX)]


class Hours(Format, frozen=True):
    """The interval of the local day in which exchanges are allowed.

    If it spans midnight, from_minute > until_minute.

    Attributes:
        from_minute: Start, in minutes after midnight, inclusive.
        until_minute: End, in minutes after midnight, exclusive.
    """

    from_minute: Annotated[int, Meta(ge=0, lt=MINUTES_PER_DAY)]
    until_minute: Annotated[int, Meta(ge=1, le=MINUTES_PER_DAY)]
    utc_offset: Offset

    @property
    def length(self) -> int:
        """The length of the interval in minutes."""
        return (self.until_minute - self.from_minute) % MINUTES_PER_DAY or MINUTES_PER_DAY

    def intersect(self, other: Hours) -> Hours | str:
        """Return the intersection with `other`, or a message if it is not a single interval."""
        if self.utc_offset != other.utc_offset:
            return f"the hours use UTC{self.utc_offset}, not UTC{other.utc_offset}"
        if MINUTES_PER_DAY in (self.length, other.length):
            return self if other.length == MINUTES_PER_DAY else other
        shift = (other.from_minute - self.from_minute) % MINUTES_PER_DAY
        parts = [
            (max(0, start), min(self.length, start + other.length))
            for start in (shift - MINUTES_PER_DAY, shift)
        ]
        overlaps = [(first, stop) for first, stop in parts if first < stop]
        if len(overlaps) != 1:
            return f"{self} and {other} have {len(overlaps) or 'no'} intervals in common"
        [(first, stop)] = overlaps
        return Hours(
            (self.from_minute + first) % MINUTES_PER_DAY,
            (self.from_minute + stop - 1) % MINUTES_PER_DAY + 1,
            self.utc_offset,
        )

    def __str__(self) -> str:
        """Format for display, for example: from 08:00 until 17:30 (UTC+01:00)."""
        start, end = (
            f"{minute // 60:02}:{minute % 60:02}"
            for minute in (self.from_minute, self.until_minute)
        )
        return f"from {start} until {end} (UTC{self.utc_offset})"

    def contains(self, time_ms: int) -> bool:
        """Return True if a Unix timestamp is within these hours."""
        minute = (time_ms + offset_ms(self.utc_offset)) % DAY_MS // MINUTE_MS
        if self.from_minute < self.until_minute:
            return self.from_minute <= minute < self.until_minute
        return minute >= self.from_minute or minute < self.until_minute


class Counts(Format, frozen=True):
    """Numbers of exchanges, rows and content bytes. On the ledger, sums of rounded amounts."""

    exchanges: Natural = 0
    rows: Natural = 0
    size_bytes: Natural = 0

    def plus(self, other: Counts) -> Counts:
        """Return the sum."""
        return Counts(
            self.exchanges + other.exchanges,
            self.rows + other.rows,
            self.size_bytes + other.size_bytes,
        )

    def minus(self, other: Counts) -> Counts:
        """Return the difference, with each component clamped at 0."""
        return Counts(
            max(0, self.exchanges - other.exchanges),
            max(0, self.rows - other.rows),
            max(0, self.size_bytes - other.size_bytes),
        )

    def lower_bound(self) -> Counts:
        """Given sums over receipts, return amounts that the true ones are never below."""
        return Counts(
            self.exchanges,
            _least_total(self.rows, receipts=self.exchanges, smallest_bucket=ROWS_MIN),
            _least_total(self.size_bytes, receipts=self.exchanges, smallest_bucket=BYTES_MIN),
        )


EXCHANGE_USAGE_MIN = Counts(1, ROWS_MIN, BYTES_MIN)
"""The amounts in the smallest receipt. Their lower bound is 0 rows and 0 bytes."""


class Limits(Format, frozen=True):
    """The limits of one grant version. 0 or None means unlimited.

    Attributes:
        rows_max: Quota on the rows in all responses.
        size_bytes_max: Quota on the encoded size of all responses.
        subjects_max: Quota on distinct data subjects per retention period, including those
            whom a query specifies without a match. Enforced by the provider's node, because record
            headers do not identify data subjects.
    """

    exchanges_max: Natural = 0
    rows_max: Natural = 0
    size_bytes_max: Natural = 0
    rate: Rate | None = None
    hours: Hours | None = None
    subjects_max: Natural = 0

    def find_error(self) -> str | None:
        """Describe an invalid limit, or return None."""
        if self.hours is not None and self.hours.from_minute == self.hours.until_minute:
            return "the hours are empty"
        if self.hours is not None and self.hours.utc_offset == "-00:00":
            return "a zero offset must be written +00:00"
        return None

    def intersect(self, other: Limits) -> Limits | str:
        """Return limits that allow only what both allow, or a message if that cannot be expressed.

        Rate limits must have the same window length, and hours the same UTC offset.
        """
        rate, hours = self.rate or other.rate, self.hours or other.hours
        if self.rate is not None and other.rate is not None:
            if self.rate.window_ms != other.rate.window_ms:
                return (
                    f"the rate limit uses windows of {self.rate.window_ms} ms, not "
                    f"{other.rate.window_ms} ms"
                )
            rate = min(self.rate, other.rate, key=lambda limit: limit.exchanges)
        if self.hours is not None and other.hours is not None:
            intersection = self.hours.intersect(other.hours)
            if isinstance(intersection, str):
                return intersection
            hours = intersection
        return Limits(
            exchanges_max=_stricter(self.exchanges_max, other.exchanges_max),
            rows_max=_stricter(self.rows_max, other.rows_max),
            size_bytes_max=_stricter(self.size_bytes_max, other.size_bytes_max),
            rate=rate,
            hours=hours,
            subjects_max=_stricter(self.subjects_max, other.subjects_max),
        )

    def find_quota_refusal(self, total: Counts, *, name: str) -> Refusal | None:
        """Return a refusal if `total` exceeds a quota.

        The message states only the quota, because the amounts would reveal something about the
        data.

        Args:
            name: The abbreviated grant id, for the message.
        """
        if self.exchanges_max and total.exchanges > self.exchanges_max:
            return Refusal(
                "exchanges-exhausted",
                f"grant {name}… allows {self.exchanges_max} exchanges in total",
            )
        if self.rows_max and total.rows > self.rows_max:
            return Refusal(
                "rows-exhausted",
                f"grant {name}… allows {self.rows_max} rows in total",
            )
        if self.size_bytes_max and total.size_bytes > self.size_bytes_max:
            return Refusal(
                "bytes-exhausted",
                f"grant {name}… allows {self.size_bytes_max} bytes in total",
            )
        return None


def _stricter(first: int, second: int) -> int:
    """Return the stricter of two limits, where 0 means unlimited."""
    return min(first, second) if first and second else first or second
