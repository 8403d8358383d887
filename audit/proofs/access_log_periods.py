"""Derives the periods of an access log from the ledger's state. Performs no I/O.

The portal and verifiers use the same rules, so a page that omits a period contradicts its proof.
A period that only deferred grants have used is treated as unused until a deferral ends.
"""

from collections.abc import Iterable
from typing import NamedTuple

from contracts.periods import Period, get_provider_periods
from contracts.state import View


class PeriodSummary(NamedTuple):
    """A period across all providers. Times are Unix milliseconds, and `end_ms` is exclusive.

    Attributes:
        is_partly_expired: Some of its accesses may have expired.
    """

    number: int
    start_ms: int
    end_ms: int
    is_partly_expired: bool


class AccessLogPeriods:
    """The periods in which the given providers' personal data was accessed, as of `now_ms`.

    Attributes:
        from_ms: Unix time before which accesses may have expired, or 0 if none has.
    """

    def __init__(self, view: View, providers: Iterable[str], now_ms: int) -> None:
        self.from_ms = 0
        self._by_number: dict[int, dict[str, Period]] = {}
        for provider in providers:
            stored = get_provider_periods(view, provider)
            self.from_ms = max(self.from_ms, stored.expired_until_ms)
            for number, period in stored.get_disclosed(now_ms).items():
                self._by_number.setdefault(number, {})[provider] = period

    def summarize(self) -> list[PeriodSummary]:
        """Return all periods, newest first."""
        summaries = []
        for number in sorted(self._by_number, reverse=True):
            periods = list(self._by_number[number].values())
            start_ms, end_ms = periods[0].start_ms, periods[0].end_ms
            has_expiry = start_ms < self.from_ms or any(each.expired_ms for each in periods)
            summaries.append(PeriodSummary(number, start_ms, end_ms, has_expiry))
        return summaries

    def get_parts(self, number: int) -> dict[str, Period]:
        """Return a period's parts by provider, except those whose grants are all still deferred."""
        return self._by_number.get(number, {})

    def get_required(self, number: int) -> dict[str, Period]:
        """Return, by provider, the parts without which a period's log is incomplete.

        A log ends with its earliest index. A provider whose data was first used after that time
        needs no index yet.
        """
        periods = self.get_parts(number)
        cutoffs_ms = [each.indexed_until_ms for each in periods.values() if each.indexed_until_ms]
        return {
            provider: period
            for provider, period in periods.items()
            if period.indexed_until_ms or not cutoffs_ms or period.unused_until_ms < min(cutoffs_ms)
        }
