"""Finds when a grant was used in some way, so that a search of the ledger can skip the other times.

The search descends from the longest buckets to the shortest, and looks each one up by its key.
"""

import json
import sqlite3
from dataclasses import asdict, dataclass

from common.error_codes import RESPONSE_CODES
from common.statistics.anomalies import HOUR_MS
from node.web.statistics.buckets import BucketCalendar
from node.web.statistics.database import ROLLUPS, SPAN_MS

_SAME_BUCKET = "span = counts.span AND at = counts.at"
_DENIALS = f"""(
    SELECT total(number) FROM codes
    WHERE {_SAME_BUCKET} AND line = counts.line AND code NOT IN {RESPONSE_CODES})"""  # noqa: S608

_CONDITIONS = {
    "denials": f"{_DENIALS} > 0",
    "served": "served > 0",
    "denied": "denied + violations > 0",  # requests without a grant count only as violations
    "failed": "(failed > 0 OR grant_id = '')",
    "unserved-receipts": f"denied + failed > {_DENIALS}",
    "unconfirmed": "exchanges > settled",
    "people": "people_max >= :people_min",
    "exports": """EXISTS (
        SELECT 1 FROM exports WHERE grant_id = :grant_id
            AND time_ms >= :zero_ms + at * :span_ms
            AND time_ms < :zero_ms + (at + 1) * :span_ms)""",
    "application": f"""EXISTS (
        SELECT 1 FROM requests
        WHERE {_SAME_BUCKET} AND grant_id = :grant_id AND application = :application)""",  # noqa: S608
}


@dataclass(frozen=True, slots=True)
class ActivityQuery:
    """What to search for.

    Attributes:
        grant_id: Hexadecimal, or empty for a provider's denials under no grant of its own.
        conditions: Keys of `_CONDITIONS`, all of which a bucket must meet.
    """

    grant_id: str
    provider: str
    conditions: tuple[str, ...]
    application: str | None
    people_min: int


def query_last_activity(
    db: sqlite3.Connection,
    counted: BucketCalendar,
    query: ActivityQuery,
    times_ms: range,
    now_ms: int,
) -> range:
    """See `UsageStatsReader.find_last_activity`."""
    if times_ms.stop > counted.now_ms:
        return range(max(times_ms.start, counted.now_ms), times_ms.stop)
    # The writer drops buckets by the latest block that it knows, which may be newer than both.
    calendar = BucketCalendar(max(now_ms, counted.now_ms) + HOUR_MS, counted.utc_offset_ms)
    sql = f"""
        SELECT at FROM lines CROSS JOIN counts USING (line)
        WHERE grant_id = :grant_id AND provider = :provider
            AND span = :span AND at IN (SELECT value FROM json_each(:buckets))
            AND {" AND ".join(_CONDITIONS[name] for name in query.conditions)}
        ORDER BY at DESC"""  # noqa: S608 - only constants

    def descend(period: range, spans: list[int]) -> range:
        if not period or not spans:
            return period
        *shorter, span = spans
        if span not in ROLLUPS and not calendar.is_retained(span, period.start):
            return period
        first, last = calendar.to_bucket(span, period[0]), calendar.to_bucket(span, period[-1])
        parameters = asdict(query) | {"buckets": json.dumps(list(range(first, last + 1)))}
        parameters |= {"span": span, "span_ms": SPAN_MS[span]}
        parameters["zero_ms"] = calendar.to_start_ms(span, 0)
        for (at,) in db.execute(sql, parameters).fetchall():
            start_ms = max(period.start, calendar.to_start_ms(span, at))
            stop_ms = min(period.stop, calendar.to_start_ms(span, at + 1))
            if found := descend(range(start_ms, stop_ms), shorter):
                return found
        return range(0)

    return descend(times_ms, list(SPAN_MS))
