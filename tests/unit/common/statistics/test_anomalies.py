"""Anomaly rules: which usage patterns trigger an alert."""

from dataclasses import replace
from typing import Any

import pytest

from common.statistics.anomalies import (
    BASELINE_EXCHANGES_MIN,
    BASELINE_WEEKS,
    DENIED_MIN,
    HOUR_MS,
    MISSING_MIN,
    PEOPLE_MIN,
    RATE_MIN,
    RULES,
    WEEK_HOURS,
    Alert,
    AlertGroup,
    GrantActivity,
    NewField,
    detect_alerts,
    find_new_fields,
    group_alerts,
)
from common.statistics.usage_stats import GrantNames, Usage
from contracts.calendars import DAY_MS, DEFAULT_CALENDAR, Calendar, WorkingDays

LINE = GrantNames("ab" * 32, "housing", "registry", "registry/residents")
DAYS = WorkingDays.from_calendar(DEFAULT_CALENDAR)
NOW = 20_000 * 24 + 15
"""The newest hour: 15:00 UTC on Friday, 4 October 2024."""

NOW_MS = NOW * HOUR_MS + 60_000
PAST_MS = NOW_MS - 60 * DAY_MS


def used(exchanges: int, **more: int) -> Usage:
    """Return the counts of an hour in which all exchanges were acknowledged."""
    return Usage(exchanges=exchanges, **{"settled": exchanges, **more})


def weekly(hour: int, *counts: int) -> dict[int, Usage]:
    """Return one hour's exchanges for today and for earlier weeks, newest first."""
    return {hour - week * WEEK_HOURS: used(count) for week, count in enumerate(counts)}


def found(watched: GrantActivity, days: WorkingDays = DAYS) -> list[Alert]:
    return list(detect_alerts([watched], NOW // 24, now_ms=NOW_MS, days=days))


def grant(hours: dict[int, Usage], **more: Any) -> GrantActivity:
    """Return a long-established grant with hourly usage for today and past weeks."""
    day = {hour: counts for hour, counts in hours.items() if hour // 24 == NOW // 24}
    past = {hour: counts.exchanges for hour, counts in hours.items() if hour not in day}
    return GrantActivity(LINE, day, past, **{"first_ms": PAST_MS, **more})


def topics(hours: dict[int, Usage], **more: Any) -> list[str]:
    return [each.topic for each in found(grant(hours, **more))]


def test_spike_over_same_hour_of_past_weeks_triggers_alert() -> None:
    (alert,) = found(grant(weekly(NOW - 2, 600, 40, 80, 120, 7)))
    since_ms = (NOW - 2) * HOUR_MS
    assert alert == Alert("rate", LINE, since_ms, 600, usual=120)
    assert alert.responsible == "housing"


@pytest.mark.parametrize(
    "hours",
    [
        weekly(NOW, 599, 40, 80, 120, 7),
        weekly(NOW, RATE_MIN - 1, 1, 1, 1, 1),
        weekly(NOW, 600) | weekly(NOW - 1, 0, 0, 150),  # a job that started an hour later
        weekly(NOW, 600) | weekly(NOW + 1, 0, 150),
    ],
    ids=["not-far-above", "few", "an-hour-earlier", "an-hour-later"],
)
def test_usual_volume_triggers_no_alert(hours: dict[int, Usage]) -> None:
    assert topics(hours) == []


def test_new_grant_without_baseline_triggers_no_alert() -> None:
    at_night = weekly(NOW - 12, 600)
    assert topics(at_night) == ["office-hours", "rate"]
    assert topics(at_night, first_ms=NOW_MS - 6 * DAY_MS) == []
    assert topics(at_night, first_ms=None) == []


def test_unusual_reads_outside_office_hours_trigger_alert() -> None:
    night = NOW - 12
    (alert,) = found(grant(weekly(night, 1)))
    assert alert == Alert("office-hours", LINE, night * HOUR_MS, 1, last_ms=night * HOUR_MS)
    assert topics(weekly(night, 4, 0, 1)) == []
    assert topics(weekly(night, 5, 0, 1)) == ["office-hours"]
    assert topics(weekly(NOW, 4)) == [], "at three in the afternoon of a working day"


def test_holiday_counts_as_outside_office_hours() -> None:
    holiday = WorkingDays.from_calendar(Calendar("2024", "+00:00", (6, 7), ("2024-10-04",), ()))
    assert holiday.is_working(NOW // 24) is False
    (alert,) = found(grant(weekly(NOW, 4)), holiday)
    assert alert.topic == "office-hours"


def test_office_hours_use_local_time() -> None:
    """15:00 UTC is 23:00 in Shenzhen."""
    shenzhen = WorkingDays.from_calendar(Calendar("Shenzhen", "+08:00", (6, 7), (), ()))
    (alert,) = found(grant(weekly(NOW + 8, 1)), shenzhen)
    assert (alert.topic, alert.since_ms) == ("office-hours", NOW * HOUR_MS)


def test_field_unused_by_many_earlier_exchanges_triggers_alert() -> None:
    new = NewField("income", NOW_MS - 5, BASELINE_EXCHANGES_MIN)
    also = NewField("children", NOW_MS - 3, BASELINE_EXCHANGES_MIN + 9)
    hours = weekly(NOW, 1)
    (alert,) = found(grant(hours, fields=(new, also)))
    assert alert == Alert(
        "new-field", LINE, NOW_MS - 3, 2, BASELINE_EXCHANGES_MIN, fields=("income", "children")
    )
    assert topics(hours, fields=(new._replace(earlier=BASELINE_EXCHANGES_MIN - 1),)) == []
    assert topics(hours, fields=(new._replace(time_ms=NOW_MS - DAY_MS),)) == [], "yesterday"


def test_field_usage_includes_other_grants_of_department() -> None:
    first = {"name": (5, 0), "income": (9, 3)}
    assert find_new_fields(first, []) == (NewField("name", 5, 0), NewField("income", 9, 3))
    others = [({"name"}, 40), ({"name", "born"}, 2)]
    assert find_new_fields(first, others) == (NewField("name", 5, 0), NewField("income", 9, 45))


def test_case_with_unusually_many_subjects_triggers_alert() -> None:
    hours = {NOW: used(3, people=504, people_max=500)}
    before = Usage(exchanges=900, people=1_000, people_max=20)
    (alert,) = found(grant(hours, before=before))
    assert alert == Alert("people", LINE, NOW * HOUR_MS, 500, usual=20)
    assert topics(hours, before=replace(before, people_max=200)) == [], "registers are compared"
    assert topics(hours, before=replace(before, exchanges=BASELINE_EXCHANGES_MIN - 1)) == []
    few = {NOW: used(3, people=12, people_max=PEOPLE_MIN - 1)}
    assert topics(few, before=replace(before, people_max=1)) == []


def test_many_denials_trigger_alert_but_source_failures_do_not() -> None:
    (alert,) = found(grant({NOW - 1: used(40, violations=DENIED_MIN)}))
    assert alert == Alert("denials", LINE, (NOW - 1) * HOUR_MS, DENIED_MIN, usual=5, total=50)
    assert topics({NOW: used(41, violations=DENIED_MIN)}) == []
    assert topics({NOW: used(0, violations=DENIED_MIN - 1)}) == []
    assert topics({NOW: used(0, failed=500)}) == []


def test_provider_must_explain_requests_without_grant() -> None:
    nobody = GrantNames("", "", "registry", "")
    (alert,) = found(GrantActivity(nobody, {NOW: Usage(violations=DENIED_MIN)}))
    assert alert.responsible == "registry"


def test_unacknowledged_responses_trigger_alert_after_one_hour() -> None:
    given = Usage(exchanges=20 * MISSING_MIN, settled=19 * MISSING_MIN)
    (alert,) = found(grant({NOW - 2: given}, first_ms=None))
    assert alert == Alert(
        "unconfirmed", LINE, (NOW - 2) * HOUR_MS, MISSING_MIN, 20, 20 * MISSING_MIN
    )
    assert alert.responsible == "registry", "the consumer may never have asked"
    one_less = replace(given, settled=given.settled + 1)
    more = replace(given, exchanges=40 * MISSING_MIN, settled=39 * MISSING_MIN)
    for hours in ({NOW: given}, {NOW - 1: given}, {NOW - 2: one_less}, {NOW - 2: more}):
        assert topics(hours, first_ms=None) == []
    young = grant({NOW: given}, first_ms=None)
    (late,) = detect_alerts([young], NOW // 24, now_ms=NOW_MS + DAY_MS, days=DAYS)
    assert late.topic == "unconfirmed"


def test_alerts_are_grouped_per_department_largest_first() -> None:
    small = Alert("rate", LINE, NOW_MS, 60)
    large = small._replace(number=900, grant=LINE._replace(grant_id="cd" * 32))
    before = small._replace(number=5_000, since_ms=NOW_MS - DAY_MS)
    people = small._replace(topic="people", number=30)
    other = small._replace(grant=LINE._replace(consumer="health"), number=100)
    assert group_alerts([small, before, other, people, large], DAYS) == [
        AlertGroup((large, people), (small,), 2),
        AlertGroup((other,), (), 1),
    ]


def test_every_rule_documents_condition_and_rationale() -> None:
    assert BASELINE_WEEKS == 4
    for rule in RULES.values():
        assert rule.condition.endswith(".") and rule.rationale.endswith(".")
