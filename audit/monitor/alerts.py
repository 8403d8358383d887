"""Evaluates the alert rules (`common.statistics.anomalies`) for the grants that new blocks concern.

Reconciliation replaces the rule `unconfirmed`, and `new-field` needs a provider's openings.
"""

import sqlite3
from collections.abc import Iterator

from audit.monitor.store import MonitorFinding, derive_id
from common.statistics.anomalies import (
    BASELINE_WEEKS,
    DAY_HOURS,
    HOUR_MS,
    RULES,
    WEEK_HOURS,
    Alert,
    GrantActivity,
    detect_alerts,
)
from common.statistics.usage_stats import GrantNames, Usage, UsageCounter
from contracts.calendars import MINUTE_MS, WorkingDays
from contracts.catalogue import ACCESS_LOG_DATASET
from contracts.ledger_reader import GrantTracker

SCHEMA = """
CREATE TABLE IF NOT EXISTS usage (
    provider TEXT, grant_id TEXT, hour INTEGER, exchanges INTEGER, denied INTEGER, people_max,
    PRIMARY KEY (provider, grant_id, hour)
) WITHOUT ROWID;
"""
"""Usage by grant and local hour since the epoch."""

GRANT_ENDED_CODES = ("grant-expired", "grant-revoked", "grant-suspended")
"""Denials that do not count in the hour of a grant's last exchange, or in the next one.

They are how a busy application learns that its grant has ended.
"""

_DISCOUNT_DENIALS = """
UPDATE usage SET denied = denied - ?4 WHERE provider = ?1 AND grant_id = ?2 AND hour = ?3
    AND EXISTS (
        SELECT 1 FROM usage
        WHERE provider = ?1 AND grant_id = ?2 AND hour IN (?3 - 1, ?3) AND exchanges > 0
    )
"""

_ADD_USAGE = """
INSERT INTO usage VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
    exchanges = exchanges + excluded.exchanges,
    denied = denied + excluded.denied,
    people_max = max(people_max, excluded.people_max)
"""


class AlertEvaluator:
    """Counts records, and then evaluates the rules over the baseline weeks of their grants."""

    def __init__(self, db: sqlite3.Connection, grants: GrantTracker, days: WorkingDays) -> None:
        self._db, self._grants, self._days = db, grants, days
        self._counter = UsageCounter(self._get_names, lambda _: None, lambda *_: ())
        self.count_record = self._counter.count_record

    def evaluate(self, now_ms: int) -> Iterator[MonitorFinding]:
        """Store the counts, and yield at most one finding per grant, local day and topic."""
        counted, changed = self._counter.drain(), set()
        for (minute, names), usage in counted.usage.items():
            hour = self._to_hour(minute)
            counts = (usage.exchanges, min(usage.violations, 2**62), usage.people_max)
            self._db.execute(_ADD_USAGE, (names.provider, names.grant_id, hour, *counts))
            changed.add((names, hour // DAY_HOURS))
        for (minute, names, code), count in counted.codes.items():
            if code in GRANT_ENDED_CODES:
                key = (names.provider, names.grant_id, self._to_hour(minute))
                self._db.execute(_DISCOUNT_DENIALS, (*key, min(count, 2**62)))
        for names, day in changed:
            activity = self._read_activity(names, day)
            for alert in detect_alerts([activity], day, now_ms=now_ms, days=self._days):
                if self._applies(alert):
                    yield _describe_alert(alert, day)

    def _to_hour(self, minute: int) -> int:
        return (minute * MINUTE_MS + self._days.offset_ms) // HOUR_MS

    def _get_names(self, grant_id: bytes) -> GrantNames | None:
        terms = self._grants.get_version(grant_id, 1)
        if terms is None:
            return None
        consumer, provider = self._grants.get_parties(grant_id)
        return GrantNames(grant_id.hex(), consumer, provider, f"{provider}/{terms.dataset}")

    def _read_activity(self, names: GrantNames, day: int) -> GrantActivity:
        start, key = day * DAY_HOURS, (names.provider, names.grant_id)
        source = "FROM usage WHERE provider = ? AND grant_id = ?"
        rows = self._db.execute(
            f"SELECT hour, exchanges, denied, people_max {source} AND hour BETWEEN ? AND ?",
            (*key, start - BASELINE_WEEKS * WEEK_HOURS - 1, start + DAY_HOURS - 1),
        )
        hours = {
            hour: Usage(exchanges, violations=int(denied), people_max=people_max, settled=exchanges)
            for hour, exchanges, denied, people_max in rows
        }
        past = [usage for hour, usage in hours.items() if hour < start]
        sql = f"SELECT hour {source} AND exchanges > 0 ORDER BY hour LIMIT 1"
        first = self._db.execute(sql, key).fetchone()
        return GrantActivity(
            names,
            {hour: usage for hour, usage in hours.items() if hour >= start},
            {hour: usage.exchanges for hour, usage in hours.items()},
            Usage(
                sum(usage.exchanges for usage in past),
                people_max=max((usage.people_max for usage in past), default=0),
            ),
            None if first is None else first[0] * HOUR_MS - self._days.offset_ms,
        )

    def _applies(self, alert: Alert) -> bool:
        """Reports arrive in batches at any hour, and people read their access logs at any hour."""
        if alert.topic not in ("rate", "office-hours"):
            return True
        terms = self._grants.get_latest_version(bytes.fromhex(alert.grant.grant_id))
        return not self._grants.has_external_delivery(terms) and terms.dataset != ACCESS_LOG_DATASET


def _describe_alert(alert: Alert, day: int) -> MonitorFinding:
    names = alert.grant
    comparison = f"of {alert.total}" if alert.total else f"against a baseline of {alert.usual}"
    return MonitorFinding(
        derive_id(alert.topic, names.provider, names.grant_id, day),
        f"alert-{alert.topic}",
        alert.since_ms,
        (alert.responsible,),
        f"{RULES[alert.topic].condition} For {names.dataset or 'unknown grants'}, "
        f"{names.provider} states {alert.number} {comparison}.",
        "Ask the department to explain, then acknowledge this finding.",
        {"grant_id": names.grant_id} if names.grant_id else {},
    )
