"""Tests for limits enforced from record headers: hours, rate and per-version totals."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.factories import START_MS

from contracts.limits import Counts, Hours, Limits, Rate
from unit.contracts.builders import amendment
from unit.contracts.harness import DAY_MS, PROVIDER, Scenario

MINUTE_MS = 60_000
MONDAY_MS = 1_790_000_000_000 - 1_790_000_000_000 % 86_400_000
"""Midnight UTC before START_MS."""


@pytest.mark.parametrize(
    ("hours", "minute", "inside"),
    [
        (Hours(480, 1_020, "+00:00"), 479, False),
        (Hours(480, 1_020, "+00:00"), 480, True),
        (Hours(480, 1_020, "+00:00"), 1_019, True),
        (Hours(480, 1_020, "+00:00"), 1_020, False),
        (Hours(1_320, 360, "+00:00"), 1_319, False),
        (Hours(1_320, 360, "+00:00"), 1_320, True),
        (Hours(1_320, 360, "+00:00"), 0, True),
        (Hours(1_320, 360, "+00:00"), 360, False),
        (Hours(480, 1_020, "+08:00"), 0, True),
        (Hours(480, 1_020, "+08:00"), 540, False),
        (Hours(480, 1_020, "-03:30"), 690, True),
        (Hours(480, 1_020, "-03:30"), 689, False),
        (Hours(0, 1_440, "+00:00"), 1_439, True),
    ],
)
def test_hours_are_local_and_may_span_midnight(hours: Hours, minute: int, inside: bool) -> None:
    assert hours.contains(MONDAY_MS + minute * MINUTE_MS) is inside
    assert hours.contains(MONDAY_MS + minute * MINUTE_MS + MINUTE_MS - 1) is inside


def test_rate_limit_uses_aligned_fixed_windows(scenario: Scenario) -> None:
    grant_id = scenario.add_grant(rate=Rate(2, 60_000), exchanges_max=0)
    start = START_MS - START_MS % 60_000 + 600_000
    assert scenario.codes(scenario.receipts(2, grant_id=grant_id), time_ms=start + 59_999) == []
    assert scenario.codes(scenario.receipts(grant_id=grant_id), time_ms=start + 59_999) == [
        "rate-exceeded"
    ]
    assert scenario.codes(scenario.receipts(grant_id=grant_id), time_ms=start + 60_000) == []
    known = scenario.grant(grant_id)
    assert (known.window, known.in_window) == ((start + 60_000) // 60_000, 1)
    assert scenario.codes(scenario.receipts(2, grant_id=grant_id), time_ms=start + 60_001) == [
        "rate-exceeded"
    ]


def test_hours_are_checked_against_block_time(scenario: Scenario) -> None:
    minute = START_MS % 86_400_000 // MINUTE_MS
    until = minute + 30
    grant_id = scenario.add_grant(hours=Hours(minute, until, "+00:00"))
    end = START_MS - START_MS % 86_400_000 + until * MINUTE_MS
    before, after = scenario.receipts(grant_id=grant_id), scenario.receipts(grant_id=grant_id)
    assert scenario.codes(before, time_ms=end - 1) == []
    assert scenario.codes(after, time_ms=end) == ["outside-hours"]


COUNTS = st.builds(Counts, st.integers(0, 9), st.integers(0, 9), st.integers(0, 9))


@given(COUNTS, COUNTS, st.tuples(st.integers(0, 9), st.integers(0, 9), st.integers(0, 9)))
def test_limit_is_exceeded_only_when_total_is_above_it(
    used: Counts, more: Counts, most: tuple[int, int, int]
) -> None:
    limits = Limits(*most)
    total = used.plus(more)
    sums = (total.exchanges, total.rows, total.size_bytes)
    passed = any(limit and value > limit for limit, value in zip(most, sums, strict=True))
    assert (limits.find_quota_refusal(total, name="x") is not None) is passed


def test_derived_dataset_is_served_while_origin_grants_are_valid(scenario: Scenario) -> None:
    from unit.contracts.builders import share_onward

    origin, grant_id = share_onward(scenario)
    scenario.accept(scenario.receipts(grant_id=grant_id, department="housing"))
    scenario.accept(scenario.decide(PROVIDER, "suspend", origin))
    late = scenario.receipts(grant_id=grant_id, department="housing")
    assert scenario.codes(late) == ["origin-grant-invalid"]
    scenario.accept(scenario.decide(PROVIDER, "resume", origin))
    scenario.accept(scenario.receipts(grant_id=grant_id, department="housing"))


HOURS = st.builds(
    Hours, st.integers(0, 47).map(lambda x: 30 * x), st.integers(1, 1_440), st.just("+08:00")
)


@given(HOURS, HOURS)
def test_combined_hours_are_intersection(first: Hours, second: Hours) -> None:
    def contained(hours: Hours) -> list[bool]:
        return [hours.contains(minute * MINUTE_MS) for minute in range(1_440)]

    if first.from_minute == first.until_minute or second.from_minute == second.until_minute:
        return  # Limits never contain such hours.
    both = [x and y for x, y in zip(contained(first), contained(second), strict=True)]
    shared = first.intersect(second)
    if isinstance(shared, Hours):
        assert contained(shared) == both
    else:
        assert sum(x and not y for x, y in pairwise([both[-1], *both])) != 1


def test_combined_limits_are_the_stricter_ones() -> None:
    first = Limits(exchanges_max=5, rate=Rate(10, 60_000))
    second = Limits(exchanges_max=9, rows_max=20, rate=Rate(3, 60_000))
    both = Limits(exchanges_max=5, rows_max=20, rate=Rate(3, 60_000))
    assert first.intersect(second) == second.intersect(first) == both
    assert first.intersect(Limits()) == first


def test_renewal_resets_rate_limit(scenario: Scenario) -> None:
    grant_id = scenario.add_grant(rate=Rate(2, DAY_MS))
    scenario.accept(scenario.receipts(2, grant_id=grant_id))
    scenario.accept(amendment(scenario, grant_id=grant_id, rate=Rate(3, DAY_MS)))
    scenario.accept(scenario.reply(PROVIDER, "approve", grant_id, version=2))
    scenario.accept(scenario.receipts(3, grant_id=grant_id, version=2))
    assert scenario.codes(scenario.receipts(grant_id=grant_id, version=2)) == ["rate-exceeded"]


def test_hours_and_rate_do_not_apply_to_external_delivery(
    scenario: Scenario,
) -> None:
    scenario.accept(scenario.publish("archive", delivery="external"))
    minute = START_MS % DAY_MS // MINUTE_MS
    limits = {"hours": Hours(minute, minute + 1, "+00:00"), "rate": Rate(1, DAY_MS)}
    grant_id = scenario.add_grant(dataset="archive", **limits)
    evening_ms = scenario.time_ms + 10 * MINUTE_MS
    assert scenario.codes(scenario.receipts(5, grant_id=grant_id), time_ms=evening_ms) == []
    assert scenario.grant(grant_id).request.limits.rate == Rate(1, DAY_MS)
    assert scenario.codes(scenario.receipts(grant_id=grant_id)) == ["exchanges-exhausted"]
    scenario.accept(scenario.decide(PROVIDER, "revoke", grant_id))
    assert scenario.codes(scenario.receipts(grant_id=grant_id)) == ["grant-revoked"]
