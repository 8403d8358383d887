"""The alerts page: emergencies, exports of personal data and anomalies."""

from collections import Counter
from typing import Any, NamedTuple

from common.i18n import N_
from common.statistics.anomalies import (
    HOUR_MS,
    OFFICE_END,
    OFFICE_START,
    RULES,
    Alert,
    AlertGroup,
    group_alerts,
)
from contracts.calendars import DAY_MS, MINUTE_MS, WorkingDays, get_working_days
from contracts.consortium import get_active_departments, get_member
from node.errors import LocalizedText, StatsNotReady
from node.replication.storage.ledger_view import LedgerView
from node.roles import READER_ROLES
from node.web.console.cells import exchanges_url
from node.web.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
)
from node.web.console.paging import ListPage, select_page
from node.web.console.periods import get_period_choice
from node.web.console.views.alert_lists import AlertFilter, list_emergencies, list_exports
from node.web.console.views.exchange_list import NO_GRANT
from node.web.console.views.grant_history import dataset_title
from node.web.console.views.grants import STATUSES, VERDICTS, is_lagging
from node.web.handlers.alerts import find_alerts
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem

GROUPS_MAX, OTHERS_MAX = 20, 10
"""Number of departments with alerts on one page, and of secondary alerts for each."""

EMERGENCIES_MAX = 100
"""Emergencies per page."""

KINDS = {
    "emergencies": N_("Emergencies"),
    "verdicts": N_("Review verdicts"),
    "exports": N_("Exports of personal data"),
    "anomalies": N_("Unusual activity"),
}


class AlertRow(NamedTuple):
    """An alert, with its dataset's title and the URL of a page that shows the exchanges."""

    alert: Alert
    title: str
    url: str


class AlertGroupRow(NamedTuple):
    """The alerts about one department. See `AlertGroup` for `main`, `others`, `days`."""

    main: list[AlertRow]
    others: ListPage[AlertRow]
    days: int


def _render_alerts(ctx: PageContext) -> PageResponse:
    kind, department = ctx.query.get("kind", ""), ctx.query.get("department", "")
    selected = AlertFilter(kind, department, get_period_choice(ctx, default="year"))
    now_ms = ctx.department.node.ledger_clock.now_ms()
    shown = [kind] if kind else list(KINDS)
    lists: dict[str, Any] = {}
    with open_snapshot(ctx.department) as view:
        members = get_active_departments(view)
        is_member = department.isascii() and get_member(view, department) is not None
        if kind not in ("", *KINDS) or (department and not is_member):
            raise Problem("invalid-request", LocalizedText("a filter has an unknown value"))
        if "emergencies" in shown or "verdicts" in shown:
            rows, lists["emergency_table"] = list_emergencies(ctx, view, selected, now_ms)
            lists["emergencies"] = rows
            lists["emergency_page"] = select_page(
                ctx, "emergencies", rows, EMERGENCIES_MAX, owner_of=lambda row: row.grant.consumer
            )
        lacks_statistics = bool({"exports", "anomalies"} & {*shown}) and is_lagging(ctx)
        try:
            if "exports" in shown:
                lists["exports"] = list_exports(ctx, view, selected)
            if "anomalies" in shown:
                lists |= _list_anomalies(ctx, view, selected)
        except StatsNotReady:
            lacks_statistics = True
    return ctx.render(
        "alerts.html",
        **lists,
        selected=selected,
        kinds=KINDS,
        members=sorted({*members, department} - {""}),
        lacks_statistics=lacks_statistics,
        is_behind=ctx.is_halted or ctx.department.health.not_ready_reason() is not None,
        statuses=STATUSES,
        verdicts=VERDICTS,
        rules=RULES,
    )


def _list_anomalies(ctx: PageContext, view: LedgerView, selected: AlertFilter) -> dict[str, object]:
    """Return the template variables for the anomalies that match the filter."""
    working_days = get_working_days(view)
    alerts = (
        alert
        for alert in find_alerts(ctx.department, view)
        if selected.includes(ctx, alert.grant.dataset, alert.grant.consumer, alert.grant.provider)
        and selected.overlaps(alert.since_ms, max(alert.since_ms, alert.last_ms) + HOUR_MS)
    )
    groups = group_alerts(alerts, working_days)
    page = _select_groups(ctx, groups)
    return {"groups": page.map(lambda group: _build_group_row(ctx, view, group))}


def _select_groups(ctx: PageContext, groups: list[AlertGroup]) -> ListPage[AlertGroup]:
    """Select the alert groups to show, dividing each page fairly among providers.

    A provider writes the records that trigger alerts about its data, and must not be able to crowd
    out other alerts. Each group is charged to whichever of its providers appears in the fewest
    groups.
    """
    providers = [
        {alert.grant.provider for alert in (*group.main, *group.others)} for group in groups
    ]
    counts = Counter(name for names in providers for name in names)
    owners = (min(names, key=lambda name: (counts[name], name)) for names in providers)
    return select_page(ctx, "anomalies", groups, GROUPS_MAX, owner_of=lambda _: next(owners))


def _build_group_row(ctx: PageContext, view: LedgerView, group: AlertGroup) -> AlertGroupRow:
    others = select_page(
        ctx,
        f"alerts-{group.main[0].responsible}",
        group.others,
        OTHERS_MAX,
        owner_of=lambda alert: alert.grant.provider,
    )
    return AlertGroupRow(
        [_build_alert_row(ctx, view, alert) for alert in group.main],
        others.map(lambda alert: _build_alert_row(ctx, view, alert)),
        group.days,
    )


def _build_alert_row(ctx: PageContext, view: LedgerView, alert: Alert) -> AlertRow:
    grant = alert.grant
    title = dataset_title(view, grant.dataset, ctx.translator) if grant.dataset else ""
    return AlertRow(alert, title, build_alert_url(alert, get_working_days(view)))


def build_alert_url(alert: Alert, days: WorkingDays) -> str:
    """Return the URL of the exchanges that an alert has counted."""
    day = days.day_of(alert.since_ms)
    start_ms = day * DAY_MS - days.offset_ms
    end_ms = start_ms + DAY_MS
    periods = [(start_ms, end_ms)]
    outcome: str | None = "receipts"
    match alert.topic:
        case "rate" | "people":
            periods = [(alert.since_ms, alert.since_ms + HOUR_MS)]
        case "office-hours" if days.is_working(day):
            periods = [
                (start_ms, start_ms + OFFICE_START * HOUR_MS),
                (start_ms + OFFICE_END * HOUR_MS, end_ms),
            ]
        case "new-field":  # the ledger does not name fields, so the list ends just after their use
            periods = [(start_ms, alert.since_ms + MINUTE_MS)]
        case "denials":  # the alert compares the denials with all requests
            outcome = None
        case "unconfirmed":
            outcome = "unconfirmed"
    return exchanges_url(
        grant=alert.grant.grant_id or NO_GRANT,
        provider=None if alert.grant.grant_id else alert.grant.provider,
        between=",".join(f"{since_ms}-{until_ms}" for since_ms, until_ms in periods),
        outcome=outcome,
        people=alert.number if alert.topic == "people" else None,
    )


PAGES = (WebPage("/console/alerts", _render_alerts, roles=READER_ROLES),)
