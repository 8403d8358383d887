"""`audit.proofs.access_log_periods`: which departments a period's log must cover."""

from typing import Any

from audit.proofs.access_log_periods import AccessLogPeriods
from contracts.periods import Period, ProviderPeriods
from contracts.state import provider_periods_key
from ledger.codec import encode


def test_provider_without_first_index_is_required_if_used_before_the_cutoff() -> None:
    periods = {
        "health": Period(0, 0, 9_000, 0, grants=1, indexed_until_ms=1_000),
        "housing": Period(0, 0, 9_000, 0, grants=1),
        "transport": Period(0, 0, 9_000, 1_000, grants=1),
    }
    view: Any = {
        provider_periods_key(name): encode(ProviderPeriods((period,)))
        for name, period in periods.items()
    }
    assert list(AccessLogPeriods(view, periods, 1_500).get_required(0)) == ["health", "housing"]
