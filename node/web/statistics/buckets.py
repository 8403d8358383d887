"""Converts periods into the time buckets of the usage statistics (`statistics.database`)."""

from dataclasses import dataclass

from contracts.calendars import MINUTE_MS
from node.web.statistics.database import (
    DAYS,
    HOURLY_RETENTION_MINUTES,
    HOURS,
    MINUTELY_RETENTION_MINUTES,
    MINUTES,
    SPAN_MS,
)

_RETENTION_MS = {
    HOURS: HOURLY_RETENTION_MINUTES * MINUTE_MS,
    MINUTES: MINUTELY_RETENTION_MINUTES * MINUTE_MS,
}


@dataclass(frozen=True, slots=True)
class Buckets:
    """The buckets of one span for which `first <= at < stop`."""

    span: int
    first: int
    stop: int


@dataclass(frozen=True, slots=True)
class BucketCalendar:
    """How buckets are numbered, and which are still retained.

    Attributes:
        now_ms: The timestamp of the last counted block.
        utc_offset_ms: The offset of local time from UTC, a whole number of minutes.
    """

    now_ms: int
    utc_offset_ms: int

    def to_bucket(self, span: int, time_ms: int) -> int:
        """Return the number of the bucket that contains a timestamp."""
        return (time_ms + self._get_offset_ms(span)) // SPAN_MS[span]

    def to_start_ms(self, span: int, at: int) -> int:
        """Return the timestamp at which a bucket starts."""
        return at * SPAN_MS[span] - self._get_offset_ms(span)

    def is_retained(self, span: int, time_ms: int) -> bool:
        """Return whether a span's buckets still reach back to a timestamp."""
        return span == DAYS or time_ms >= self.now_ms - _RETENTION_MS[span]

    def round_outwards(self, since_ms: int, until_ms: int) -> Buckets:
        """Return the minutes that a period touches if they are retained, or else the days.

        An empty period covers the minute or day in which it starts.
        """
        oldest_minute = self.to_bucket(MINUTES, self.now_ms) - MINUTELY_RETENTION_MINUTES
        span = MINUTES if self.to_bucket(MINUTES, since_ms) >= oldest_minute else DAYS
        last_ms = max(since_ms, until_ms - 1)
        return Buckets(span, self.to_bucket(span, since_ms), self.to_bucket(span, last_ms) + 1)

    def round_down(self, since_ms: int, until_ms: int, *, span_ms_max: int) -> Buckets:
        """Return the coarsest buckets that match a period exactly, or else the finest retained.

        The bounds are rounded down, so that adjacent periods do not overlap. An end that is still
        in the future is rounded up instead, which includes everything counted so far.
        """
        is_ongoing = until_ms > self.now_ms
        bounds_ms = (since_ms,) if is_ongoing else (since_ms, until_ms)

        def matches(span_ms: int) -> bool:
            is_aligned = all((each + self.utc_offset_ms) % span_ms == 0 for each in bounds_ms)
            return is_aligned and span_ms <= span_ms_max

        retained = [span for span in (DAYS, HOURS, MINUTES) if self.is_retained(span, since_ms)]
        matching = [span for span in retained if matches(SPAN_MS[span])]
        span = matching[0] if matching else retained[-1]
        if is_ongoing:
            until_ms += SPAN_MS[span] - 1
        return Buckets(span, self.to_bucket(span, since_ms), self.to_bucket(span, until_ms))

    def _get_offset_ms(self, span: int) -> int:
        return 0 if span == MINUTES else self.utc_offset_ms  # only minutes are numbered in UTC
