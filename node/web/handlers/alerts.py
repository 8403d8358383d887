"""Finds the recent anomalies in the usage statistics (`common.statistics.anomalies`)."""

from dataclasses import replace
from functools import cache

from common.statistics.anomalies import (
    Alert,
    NewField,
    detect_alerts,
    find_new_fields,
    list_off_hours,
)
from common.statistics.usage_stats import GrantNames
from contracts.calendars import DAY_MS, get_working_days
from contracts.state import consumer_grants_list
from node.errors import StatsNotReady
from node.replication.storage.ledger_view import LedgerView
from node.system.disconnects import watch_client
from node.web.handlers.context import DepartmentContext

ALERT_DAYS = 7
"""How many days back alerts are reported, because an auditor may be away for a few."""

EARLIER_GRANTS_MAX = 10
"""How many of a consumer's latest grants on a dataset form the baseline for new fields."""


def find_alerts(department: DepartmentContext, view: LedgerView) -> list[Alert]:
    """Return the recent alerts, newest first. Blocks.

    In a large city this takes seconds, so the result is cached and recomputed periodically.

    Raises:
        StatsNotReady: Usage statistics are disabled or not ready.
    """
    with watch_client(None):  # other clients wait for the same result
        return department.alerts.get(lambda: _compute_alerts(department, view))


def _compute_alerts(department: DepartmentContext, view: LedgerView) -> list[Alert]:
    """Compute the alerts.

    New fields can only be detected for this department's own data, because the ledger does not
    record which fields were requested.
    """
    own_name = department.name
    if department.usage_stats is None:
        raise StatsNotReady("usage statistics are disabled on this node")
    now_ms = department.node.ledger_clock.now_ms()
    since_ms = now_ms - ALERT_DAYS * DAY_MS
    days = get_working_days(view)
    today = days.day_of(now_ms)
    anomalies: list[Alert] = []

    @cache
    def list_new_fields(names: GrantNames) -> tuple[NewField, ...]:
        is_own = names.provider == own_name and names.grant_id
        return _new_fields(department, view, names, since_ms) if is_own else ()

    for day in range(today, today - ALERT_DAYS, -1):
        candidates = department.usage_stats.alert_candidates(
            day,
            off_hours=list_off_hours(day, days),
            own_department=own_name,
            is_watched=lambda names: bool(list_new_fields(names)),
        )
        activities = [replace(each, fields=list_new_fields(each.grant)) for each in candidates]
        anomalies += detect_alerts(activities, day, now_ms=now_ms, days=days)
    return anomalies


def _new_fields(
    department: DepartmentContext, view: LedgerView, names: GrantNames, since_ms: int
) -> tuple[NewField, ...]:
    """Return a grant's requested fields, if any of them was first requested since `since_ms`."""
    grant_id = bytes.fromhex(names.grant_id)
    usage = department.vault.field_usage.get(grant_id)
    if usage is None or all(time_ms < since_ms for time_ms, _ in usage.first.values()):
        return ()
    list_key = consumer_grants_list(names.consumer, *names.dataset.split("/"))
    others = []
    for other_id in view.list_items(list_key).latest(EARLIER_GRANTS_MAX + 1):
        other_usage = None if other_id == grant_id else department.vault.field_usage.get(other_id)
        if other_usage is not None:
            others.append((other_usage.first, other_usage.exchanges))
    return find_new_fields(usage.first, others)
