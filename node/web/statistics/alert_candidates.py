"""Reads the usage on which the alert rules (`common.statistics.anomalies`) are evaluated."""

# ruff: noqa: S608 (only constant column lists are interpolated into SQL)

import json
import sqlite3
from collections.abc import Callable, Sequence

from common.statistics.anomalies import (
    BASELINE_WEEKS,
    DAY_HOURS,
    DENIED_MIN,
    MISSING_MIN,
    PEOPLE_MIN,
    RATE_MIN,
    WEEK_HOURS,
    GrantActivity,
)
from common.statistics.usage_stats import COUNTER_NAMES, GrantNames, Usage
from node.web.statistics.database import COUNTER_SUMS, DAYS, HOURS, NO_USAGE

_IS_SELECTED = """
    span = ? AND at IN (SELECT value FROM json_each(?))
    AND line IN (SELECT value FROM json_each(?))"""
"""With a range for `at` instead of a list, SQLite would read the counts of all lines."""


def query_alert_candidates(
    db: sqlite3.Connection,
    day: int,
    *,
    off_hours: Sequence[int],
    own_department: str,
    is_watched: Callable[[GrantNames], bool],
) -> tuple[GrantActivity, ...]:
    """Return the result of `UsageStatsReader.alert_candidates`."""
    hours = range(day * DAY_HOURS, (day + 1) * DAY_HOURS)
    names = {
        line: grant
        for line, grant, is_unusual in _select_lines(db, hours, off_hours, own_department)
        if is_unusual or is_watched(grant)
    }
    lines = list(names)
    past_exchanges = _query_past_exchanges(db, lines, hours)
    baselines = _query_baselines(db, lines, day)
    sql = "SELECT min(first_ms) FROM purposes WHERE line = ?"
    candidates = []
    for line, usage in _query_hourly_usage(db, lines, hours).items():
        (first_ms,) = db.execute(sql, (line,)).fetchone()
        baseline = baselines.get(line, NO_USAGE)
        candidates.append(
            GrantActivity(names[line], usage, past_exchanges[line], baseline, first_ms)
        )
    return tuple(candidates)


def _select_lines(
    db: sqlite3.Connection, hours: range, off_hours: Sequence[int], own_department: str
) -> list[tuple[int, GrantNames, bool]]:
    """Return the department's own lines, and the unusual ones, which reach some rule's minimum."""
    sql = """
        SELECT line, grant_id, consumer, provider, dataset, is_unusual FROM (
            SELECT line, max(exchanges) >= :rate_min
                OR max(people_max) >= :people_min
                OR total(violations) >= :denied_min
                OR total(exchanges) - total(settled) >= :missing_min
                OR total(exchanges) FILTER (WHERE at IN (SELECT value FROM json_each(:off_hours)))
                    > 0 AS is_unusual
            FROM counts WHERE span = :span AND at >= :first AND at < :stop GROUP BY line
        ) JOIN lines USING (line)
        WHERE is_unusual OR provider = :own_department"""
    parameters = {
        "span": HOURS,
        "first": hours.start,
        "stop": hours.stop,
        "own_department": own_department,
        "rate_min": RATE_MIN,
        "people_min": PEOPLE_MIN,
        "denied_min": DENIED_MIN,
        "missing_min": MISSING_MIN,
        "off_hours": json.dumps(off_hours),
    }
    rows = db.execute(sql, parameters)
    return [(line, GrantNames(*names), is_unusual) for line, *names, is_unusual in rows]


def _query_past_exchanges(
    db: sqlite3.Connection, lines: list[int], hours: range
) -> dict[int, dict[int, int]]:
    """Return the exchanges by line and hour on the same day of past weeks, ± one hour."""
    sql = f"SELECT line, at, exchanges FROM counts WHERE {_IS_SELECTED}"
    exchanges: dict[int, dict[int, int]] = {line: {} for line in lines}
    for weeks_ago in range(1, BASELINE_WEEKS + 1):
        first = hours.start - weeks_ago * WEEK_HOURS - 1
        stop = hours.stop - weeks_ago * WEEK_HOURS + 1
        for line, hour, count in db.execute(sql, _select(HOURS, range(first, stop), lines)):
            exchanges[line][hour] = count
    return exchanges


def _query_baselines(db: sqlite3.Connection, lines: list[int], day: int) -> dict[int, Usage]:
    sql = f"SELECT line, {COUNTER_SUMS} FROM counts WHERE {_IS_SELECTED} GROUP BY line"
    rows = db.execute(sql, _select(DAYS, range(day - 7 * BASELINE_WEEKS, day), lines))
    return {line: Usage(*counts) for line, *counts in rows}


def _query_hourly_usage(
    db: sqlite3.Connection, lines: list[int], hours: range
) -> dict[int, dict[int, Usage]]:
    sql = f"SELECT line, at, {', '.join(COUNTER_NAMES)} FROM counts WHERE {_IS_SELECTED}"
    usage: dict[int, dict[int, Usage]] = {}
    for line, hour, *counts in db.execute(sql, _select(HOURS, hours, lines)):
        usage.setdefault(line, {})[hour] = Usage(*counts)
    return usage


def _select(span: int, buckets: range, lines: list[int]) -> tuple[int, str, str]:
    """Return the parameters of `_IS_SELECTED`."""
    return span, json.dumps(list(buckets)), json.dumps(lines)
