"""`alerts`: each kind of alert links to the exchanges that it counted."""

import re
from unittest.mock import Mock
from urllib.parse import parse_qsl, urlsplit

import pytest

from common.statistics.anomalies import HOUR_MS, RULES, Alert, Topic
from common.statistics.usage_stats import GrantNames
from node.web.console.views.alerts import build_alert_url
from node.web.console.views.exchange_list import PARAMETERS

MIDNIGHT_MS = 16 * HOUR_MS  # of day 1, at UTC+8

EXPECTED = {
    "rate": ([3, 4], {"outcome": "receipts"}),
    "office-hours": ([0, 7, 20, 24], {"outcome": "receipts"}),
    "new-field": ([0, 3], {"outcome": "receipts"}),
    "people": ([3, 4], {"outcome": "receipts", "people": "50"}),
    "denials": ([0, 24], {}),
    "unconfirmed": ([0, 24], {"outcome": "unconfirmed"}),
}
"""The local hours at which the periods start and end, and the other filters."""


def get_filters(topic: Topic, grant: GrantNames) -> tuple[list[int], dict[str, str]]:
    days = Mock(offset_ms=8 * HOUR_MS, day_of=lambda _: 1, is_working=lambda _: True)
    url = build_alert_url(Alert(topic, grant, MIDNIGHT_MS + 3 * HOUR_MS, 50), days)
    query = dict(parse_qsl(urlsplit(url).query))
    assert all(re.fullmatch(PARAMETERS[name], value) for name, value in query.items())
    times_ms = map(int, re.split("[-,]", query.pop("between")))
    return [(time_ms - MIDNIGHT_MS) // HOUR_MS for time_ms in times_ms], query


@pytest.mark.parametrize("topic", RULES)
def test_alert_links_to_its_grant_period_and_outcome(topic: Topic) -> None:
    hours, filters = EXPECTED[topic]
    grant = GrantNames("ab", "housing", "health", "health/beds")
    assert get_filters(topic, grant) == (hours, filters | {"grant": "ab"})


def test_requests_without_a_grant_are_selected_by_their_provider() -> None:
    _, filters = get_filters("denials", GrantNames("", "", "health", ""))
    assert filters == {"grant": "none", "provider": "health"}
