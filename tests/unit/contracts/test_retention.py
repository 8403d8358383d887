"""`contracts.retention`: periods, when they are due, legal holds and statements of destruction."""

from datetime import UTC, datetime

import pytest

from contracts.catalogue import RETENTION_DEFAULT_MS
from contracts.membership import RetireDepartment, SuspendDepartment
from contracts.periods import CLOCK_JUMP_MS_MAX, period_end_ms, period_of
from contracts.retention import get_due_ms, get_expiry, is_expired, list_unconfirmed_custodians
from unit.contracts.governance_harness import GovernanceScenario
from unit.contracts.harness import CONSUMER, DAY_MS, PROVIDER, Scenario, description, offer
from unit.contracts.refused_by_retention import (
    current_period,
    destruction_record,
    expiry_record,
    hold_record,
    key_record,
    wait_until_due,
)


@pytest.mark.parametrize(("year", "month"), [(1970, 4), (2027, 1), (2028, 4), (2370, 1), (2400, 7)])
def test_periods_are_calendar_quarters(scenario: Scenario, year: int, month: int) -> None:
    start_ms = int(datetime(year, month, 1, tzinfo=UTC).timestamp()) * 1_000
    period = period_of(scenario.state, start_ms)
    assert period == (year - 1970) * 4 + month // 3 == period_of(scenario.state, start_ms - 1) + 1
    assert period_end_ms(scenario.state, period - 1) == start_ms


def test_period_expires_36_hours_after_its_retention(scenario: Scenario) -> None:
    period = current_period(scenario)
    due_ms = period_end_ms(scenario.state, period) + RETENTION_DEFAULT_MS + 36 * 3_600_000
    scenario.execute(time_ms=due_ms - 2)
    early = expiry_record(scenario, period)
    assert scenario.codes(early, time_ms=due_ms - 1) == ["retention-not-due"]
    scenario.accept(expiry_record(scenario, period), time_ms=due_ms)
    assert is_expired(scenario.grant(), period)
    assert not is_expired(scenario.grant(), period + 1)


def test_earlier_expiries_remain_readable(scenario: Scenario) -> None:
    expired_ms = {}
    for _ in range(3):
        period = wait_until_due(scenario)
        scenario.accept(expiry_record(scenario, period))
        expired_ms[period] = scenario.time_ms
    for period, time_ms in expired_ms.items():
        before = get_expiry(scenario.state, scenario.grant(), before_ms=time_ms)
        after = get_expiry(scenario.state, scenario.grant(), before_ms=time_ms + 1)
        assert before is None or before.period < period
        assert after is not None and after.period == period


def test_retention_counts_from_disclosure(scenario: Scenario) -> None:
    until_ms = scenario.time_ms + 300 * DAY_MS
    grant = scenario.grant(scenario.add_grant(disclosure="deferred", deferred_until_ms=until_ms))
    due_ms = get_due_ms(scenario.state, grant, current_period(scenario))
    assert due_ms == until_ms + CLOCK_JUMP_MS_MAX + RETENTION_DEFAULT_MS + CLOCK_JUMP_MS_MAX


def test_shorter_retention_spares_existing_periods(scenario: Scenario) -> None:
    period = current_period(scenario)
    due_ms = get_due_ms(scenario.state, scenario.grant(), period)
    for days in range(40, 10, -1):
        body = offer(retention_ms=days * DAY_MS)
        scenario.accept(scenario.sign(PROVIDER, "dataset.change", body, document=description()))
    assert get_due_ms(scenario.state, scenario.grant(), period) == due_ms
    later_ms = period_end_ms(scenario.state, period + 20) + 11 * DAY_MS + CLOCK_JUMP_MS_MAX
    assert get_due_ms(scenario.state, scenario.grant(), period + 20) == later_ms


def test_provider_cannot_expire_an_access_early_by_using_an_old_key(scenario: Scenario) -> None:
    period = current_period(scenario)
    scenario.accept(key_record(scenario, 2, period), scenario.receipts(subjects_epoch=1))
    due_ms = get_due_ms(scenario.state, scenario.grant(), period - 8)
    assert due_ms == scenario.time_ms + 1 + RETENTION_DEFAULT_MS + CLOCK_JUMP_MS_MAX


def test_only_the_last_key_of_an_earlier_period_remains_usable(scenario: Scenario) -> None:
    period = current_period(scenario)
    scenario.accept(key_record(scenario, 2, period), scenario.receipts(subjects_epoch=1))
    scenario.accept(key_record(scenario, 3, period))
    stale = [scenario.receipts(subjects_epoch=epoch) for epoch in (1, 2)]
    assert scenario.codes(*stale) == 2 * ["epoch-mismatch"]


def test_each_hold_lasts_until_its_author_releases_it_or_retires() -> None:
    scenario = GovernanceScenario()
    period = wait_until_due(scenario)
    scenario.pass_proposal(SuspendDepartment(CONSUMER))
    scenario.accept(hold_record(scenario, CONSUMER), hold_record(scenario, PROVIDER))
    scenario.accept(hold_record(scenario, PROVIDER, "release"))
    assert scenario.codes(expiry_record(scenario, period, PROVIDER)) == ["legal-hold"]
    scenario.pass_proposal(RetireDepartment(CONSUMER))
    scenario.accept(expiry_record(scenario, period, PROVIDER))


def test_only_statements_after_the_expiry_count(scenario: Scenario) -> None:
    period = wait_until_due(scenario)
    scenario.accept(destruction_record(scenario, PROVIDER), expiry_record(scenario, period))
    scenario.execute()
    scenario.accept(destruction_record(scenario, CONSUMER))
    unconfirmed = list_unconfirmed_custodians(scenario.state, scenario.grant())
    assert [each.department for each in unconfirmed] == [PROVIDER]
