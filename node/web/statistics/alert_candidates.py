"""Reads the usage on which the alert rules (`common.statistics.anomalies`) are evaluated."""

# ruff: noqa: S608 (only constant column lists are interpolated into SQL)

import json
import sqlite3
from collections.abc import Sequence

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


def query_alert_candidates(
    db: sqlite3.Connection, day: int, *, off_hours: Sequence[int], own_department: str
) -> tuple[GrantActivity, ...]:
    """Return the result of `UsageStatsReader.alert_candidates`."""
    hours = range(day * DAY_HOURS, (day + 1) * DAY_HOURS)
    lines = _select_lines(db, hours, off_hours, own_department)
    past_exchanges = _query_past_exchanges(db, lines, hours)
    baselines = _query_baselines(db, lines, day)
    # Comparing the two tables' columns would scan `purposes`, because their affinities differ.
    sql = """
        SELECT grant_id, consumer, provider, dataset,
            (SELECT min(first_ms) FROM purposes WHERE line = :line)
        FROM lines WHERE line = :line"""
    candidates = []
    for line, usage in _query_hourly_usage(db, lines, hours).items():
        *names, first_ms = db.execute(sql, {"line": line}).fetchone()
        baseline = baselines.get(line, NO_USAGE)
        candidates.append(
            GrantActivity(GrantNames(*names), usage, past_exchanges[line], baseline, first_ms)
        )
    return tuple(candidates)


def _select_lines(
    db: sqlite3.Connection, hours: range, off_hours: Sequence[int], own_department: str
) -> list[int]:
    """Return the department's own lines, and those that reach the minimum of some alert rule."""
    sql = """
        SELECT line FROM counts JOIN lines USING (line)
        WHERE span = :span AND at >= :first AND at < :stop
        GROUP BY line
        HAVING provider = :own_department
            OR max(exchanges) >= :rate_min
            OR max(people_max) >= :people_min
            OR total(violations) >= :denied_min
            OR total(exchanges) - total(settled) >= :missing_min
            OR total(exchanges) FILTER (WHERE at IN (SELECT value FROM json_each(:off_hours))) > 0
        """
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
    return [line for (line,) in db.execute(sql, parameters)]


def _query_past_exchanges(
    db: sqlite3.Connection, lines: list[int], hours: range
) -> dict[int, dict[int, int]]:
    """Return the exchanges by line and hour on the same day of past weeks, ± one hour."""
    sql = """
        SELECT line, at, exchanges FROM counts
        WHERE span = ? AND at >= ? AND at < ? AND line IN (SELECT value FROM json_each(?))"""
    exchanges: dict[int, dict[int, int]] = {line: {} for line in lines}
    for weeks_ago in range(1, BASELINE_WEEKS + 1):
        first = hours.start - weeks_ago * WEEK_HOURS - 1
        stop = hours.stop - weeks_ago * WEEK_HOURS + 1
        for line, hour, count in db.execute(sql, (HOURS, first, stop, json.dumps(lines))):
            exchanges[line][hour] = count
    return exchanges


def _query_baselines(db: sqlite3.Connection, lines: list[int], day: int) -> dict[int, Usage]:
    sql = f"""
        SELECT line, {COUNTER_SUMS} FROM counts
        WHERE span = ? AND at >= ? AND at < ? AND line IN (SELECT value FROM json_each(?))
        GROUP BY line"""
    rows = db.execute(sql, (DAYS, day - 7 * BASELINE_WEEKS, day, json.dumps(lines)))
    return {line: Usage(*counts) for line, *counts in rows}


def _query_hourly_usage(
    db: sqlite3.Connection, lines: list[int], hours: range
) -> dict[int, dict[int, Usage]]:
    sql = f"""
        SELECT line, at, {", ".join(COUNTER_NAMES)} FROM counts
        WHERE span = ? AND at >= ? AND at < ? AND line IN (SELECT value FROM json_each(?))"""
    usage: dict[int, dict[int, Usage]] = {}
    for line, hour, *counts in db.execute(sql, (HOURS, hours.start, hours.stop, json.dumps(lines))):
        usage.setdefault(line, {})[hour] = Usage(*counts)
    return usage
