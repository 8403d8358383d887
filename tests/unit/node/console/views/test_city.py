"""`node.console.views.city`: reporting periods and the changes between them."""

import pytest

from audit.reports.usage_stats import GrantNames, Usage, UsageChange
from contracts.calendars import DAY_MS
from node.console.views.city import _parse_selection, _started_and_stopped

NOON_MS = 20_000 * DAY_MS + DAY_MS // 2


@pytest.mark.parametrize("offset_ms", [0, 8 * 3_600_000])
@pytest.mark.parametrize("query", [{"without": "housing"}, {}, {"day": "2024-10-03"}])
@pytest.mark.parametrize("later_ms", [1 - DAY_MS // 2, 0, DAY_MS // 2])
def test_week_covers_seven_local_days(offset_ms: int, query: dict[str, str], later_ms: int) -> None:
    found = _parse_selection(query, offset_ms, NOON_MS + later_ms)
    first, last = ((each + offset_ms) // DAY_MS for each in (found.week_ms, found.until_ms - 1))
    assert last - first == 6
    assert (found.week_ms + offset_ms) % DAY_MS == 0


def test_only_served_requests_start_or_stop_a_flow() -> None:
    none, some, denied = Usage(), Usage(exchanges=5), Usage(denied=5)
    found = [(none, some), (denied, some), (some, some), (some, denied), (some, none)]
    found += [(denied, none), (none, denied), (denied, denied)]
    lines = [GrantNames("housing", "registry", "registry/people", str(n)) for n in range(8)]
    changes = [UsageChange(line, *each) for line, each in zip(lines, found, strict=True)]
    assert _started_and_stopped(changes) == (lines[:2], lines[3:5])
