"""The query `volumes`: its intervals and their bounds."""

from datetime import UTC, datetime
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

from audit.sql.database import Database
from audit.sql.queries import NAMED_QUERIES
from audit.sql.time_zones import list_intervals

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


@pytest.mark.parametrize(
    ("from_ms", "to_ms", "unit", "counts"),
    [
        (0, 120_000, "minute", [1, 0]),
        (0, 3 * HOUR_MS, "hour", [1, 0, 2]),
        (1, 4 * DAY_MS, "day", [2, 0, 0, 4]),
        (0, 2**62, "month", [7, 0, 0, 8]),
        (200 * DAY_MS, 201 * DAY_MS, "", []),
    ],
)
def test_intervals_cover_the_verified_part_of_the_period(
    from_ms: int, to_ms: int, unit: str, counts: list[int]
) -> None:
    with Database() as database:
        database.query("INSERT INTO records (time_ms) VALUES (0)")
        database.query("INSERT INTO grants (grant_id, my_data) VALUES ('a', false)")
        for time_ms, count in ((0, 1), (2 * HOUR_MS, 2), (3 * DAY_MS, 4), (100 * DAY_MS, 8)):
            database.query(
                "INSERT INTO receipt_lines (grant_id, time_ms, exchanges) VALUES ('a', $at, $n)",
                {"at": time_ms, "n": count},
            )
        database.set_time(100 * DAY_MS)
        period = {"from_ms": from_ms, "to_ms": to_ms}
        result = database.run_named_query(NAMED_QUERIES["volumes"], period, UTC)
    assert [row[1:3] for row in result.rows] == [(unit, count) for count in counts]


@pytest.mark.parametrize(
    ("zone", "first", "last", "hours"),
    [
        ("Europe/Berlin", "2026-10-25T00:00", "2026-10-25T23:59", [1] * 24),
        ("Europe/Berlin", "2026-10-24T12:00", "2026-10-28T00:00", [24, 25, 24, 24]),
        ("America/Santiago", "2026-09-05T00:00", "2026-09-09T00:00", [24, 23, 24, 24]),
        ("Europe/Berlin", "2026-02-10T00:00", "2026-05-20T00:00", [28 * 24, 31 * 24 - 1, 30 * 24]),
        ("Asia/Kathmandu", "2026-01-01T00:20", "2026-01-01T02:00", [1, 1]),
    ],
)
def test_intervals_follow_the_local_clock(
    zone: str, first: str, last: str, hours: list[int]
) -> None:
    first_ms, last_ms = (
        int(datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(zone)).timestamp()) * 1_000
        for text in (first, last)
    )
    _, starts_ms = list_intervals(first_ms, last_ms, ZoneInfo(zone))
    assert [(end - start) / HOUR_MS for start, end in pairwise(starts_ms)] == hours
