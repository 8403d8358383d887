"""`periods`: the period that query parameters select."""

from datetime import datetime

import pytest

from node.web.console.periods import PeriodChoice, parse_period
from node.web.handlers.problems import Problem


def to_ms(local_time: str) -> int:
    return int(datetime.fromisoformat(f"{local_time}+08:00").timestamp() * 1000)


NOW_MS = to_ms("2027-03-08T00:30:20")
"""Early on a Monday, when it is still Sunday in UTC."""


def parse(query: dict[str, str]) -> PeriodChoice:
    return parse_period(query, now_ms=NOW_MS, offset_ms=8 * 3_600_000)


@pytest.mark.parametrize(
    ("query", "since", "until"),
    [
        ({"period": "hour"}, "2027-03-07T23:31", None),
        ({"period": "day"}, "2027-03-07T00:31", None),
        ({"period": "week"}, "2027-03-02T00:00", None),
        ({"period": "last-week"}, "2027-03-01T00:00", "2027-03-08T00:00"),
        ({"period": "month"}, "2027-02-07T00:00", None),
        ({"period": "year"}, "2026-03-09T00:00", None),
        ({"from": "2027-02-01", "to": "2027-02-01"}, "2027-02-01T00:00", "2027-02-02T00:00"),
        ({"period": "hour", "from": "2027-02-01"}, "2027-02-01T00:00", None),
        ({"from": "2027-03-08", "to": "9999-12-31"}, "2027-03-08T00:00", None),
    ],
)
def test_period_is_in_local_time_and_ends_now_at_the_latest(
    query: dict[str, str], since: str, until: str | None
) -> None:
    choice = parse(query)
    assert choice.since_ms == to_ms(since)
    assert choice.until_ms == (NOW_MS + 1 if until is None else to_ms(until))
    assert parse(dict(item.split("=") for item in choice.query.split("&"))) == choice


@pytest.mark.parametrize(
    ("query", "words"),
    [
        ({"period": "decade"}, "one of hour, day"),
        ({"period": ""}, "one of hour, day"),
        ({"from": "2027-02-30", "to": "2027-03-01"}, "format"),
        ({"to": "2027-03-01"}, "format"),
        ({"from": "2027-03-02", "to": "2027-03-01"}, "after the last day"),
        ({"from": "2027-03-09", "to": "2027-03-10"}, "future"),
        ({"from": "0001-01-01", "to": "2027-03-01"}, "ten years"),
    ],
)
def test_invalid_period_is_rejected_with_its_reason(query: dict[str, str], words: str) -> None:
    with pytest.raises(Problem) as raised:
        parse(query)
    assert raised.value.kind == "invalid-request" and words in raised.value.detail
