"""The alerts page: emergencies, exports of personal data, anomalies, and inquiries about them."""

import re
from collections import Counter
from typing import NamedTuple

from anyio.to_thread import run_sync
from pydantic import ValidationError

from audit.reports.anomalies import (
    HOUR_MS,
    RULES,
    Alert,
    AlertGroup,
    filter_open_alerts,
    group_alerts,
)
from common.i18n import N_
from contracts.calendars import DAY_MS, get_working_days
from contracts.consortium import get_active_departments, get_member
from contracts.grants import get_grant
from contracts.inquiries import InquiryState, get_inquiry
from ledger.quotas import select_fairly
from node.console.cells import grant_url
from node.console.inquiry_cache import READ_MAX
from node.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    invalid_form,
    validate_characters,
    validation_problem,
)
from node.console.periods import get_period_choice
from node.console.views.alert_lists import AlertFilter, list_emergencies, list_exports
from node.console.views.grant_history import dataset_title, grant_title
from node.console.views.grant_request import COMMENT_MAX
from node.console.views.grants import STATUSES, VERDICTS, is_lagging
from node.errors import LocalizedText, StatsNotReady
from node.handlers.alerts import find_alerts
from node.handlers.id_resolution import resolve_id
from node.handlers.inquiries import open_inquiry, reply_to_inquiry
from node.handlers.ledger_reads import open_snapshot
from node.handlers.problems import Problem
from node.handlers.schemas.oversight import InquiryBody
from node.handlers.schemas.sharing import Decision
from node.handlers.scope import may_see_grant_id
from node.handlers.submit import WriteOptions
from node.roles import READER_ROLES
from node.storage.leveldb import StateView

SHOWN_MAX = 50
"""Maximum number of rows in each list of inquiries."""

GROUPS_MAX, OTHERS_MAX = 20, 10
"""Maximum number of departments with alerts on the page, and of secondary alerts for each."""

LATE_MS = 7 * DAY_MS
"""An inquiry without a reply is highlighted as late after this time."""

INQUIRING_ROLES = ("auditor", "steward")
"""The roles that see anomalies and open inquiries, as in the HTTP API."""

KINDS = {
    "emergencies": N_("Emergencies"),
    "verdicts": N_("Review verdicts"),
    "exports": N_("Exports of personal data"),
    "anomalies": N_("Unusual activity"),
    "inquiries": N_("Inquiries"),
}


class AlertRow(NamedTuple):
    """An alert, with its dataset's title and the URL of a page that shows the exchanges."""

    alert: Alert
    title: str
    url: str


class AlertGroupRow(NamedTuple):
    """The alerts about one department. See `audit.reports.anomalies` for `main`, `others`, `days`.

    Attributes:
        hidden: Number of further alerts that are not shown.
        grant_id: The grant that an inquiry would refer to, or "" for all grants.
    """

    main: list[AlertRow]
    others: list[AlertRow]
    hidden: int
    days: int
    grant_id: str


class InquiryRow(NamedTuple):
    """An inquiry, with the title of the dataset that it concerns, or "" for none."""

    inquiry: InquiryState
    title: str


async def _handle_alerts(ctx: PageContext) -> PageResponse:
    """Show the alerts and inquiries, or handle a submitted inquiry."""
    problem = None
    if ctx.submitted:
        try:
            await _submit_inquiry(ctx)
        except Problem as error:
            problem = error
        else:
            return ctx.redirect("/console/alerts")
    return await run_sync(_render_alerts, ctx, problem)


async def _submit_inquiry(ctx: PageContext) -> None:
    """Validate the form and open an inquiry. Raises Problem."""
    if ctx.token.role not in INQUIRING_ROLES:
        raise Problem("wrong-role", "", roles=INQUIRING_ROLES)
    form = {name: str(value).strip() for name, value in ctx.form.items()}
    _validate_reason(ctx)
    since = form.get("since", "")
    try:
        body = InquiryBody(
            department=form.get("department", ""),
            topic=form.get("topic", ""),
            grant_id=form.get("grant") or None,
            since_ms=int(since) if re.fullmatch("[0-9]{1,16}", since) else -1,
            reason=form.get("reason", ""),
        )
    except ValidationError as error:
        raise validation_problem(error) from None
    await open_inquiry(ctx.department, ctx.token, body, _write_options(form.get("idempotency_key")))


def _validate_reason(ctx: PageContext) -> None:
    """Validate the form of an inquiry or a reply. Raises Problem."""
    if errors := ctx.text_errors("reason", reason=COMMENT_MAX):
        raise invalid_form(errors)
    validate_characters(ctx.form.values())


def _write_options(key: str | None) -> WriteOptions:
    return WriteOptions(wait="certified", dry_run=False, key=key or None)


def _render_alerts(ctx: PageContext, problem: Problem | None) -> PageResponse:
    kinds = {
        kind: label
        for kind, label in KINDS.items()
        if kind != "anomalies" or ctx.token.role in INQUIRING_ROLES
    }
    kind, department = ctx.query.get("kind", ""), ctx.query.get("department", "")
    selected = AlertFilter(kind, department, get_period_choice(ctx, default="year"))
    now_ms = ctx.department.node.ledger_clock.now_ms()
    shown = [kind] if kind else list(kinds)
    lists: dict[str, object] = {}
    with open_snapshot(ctx.department) as view:
        members = get_active_departments(view)
        is_member = department.isascii() and get_member(view, department) is not None
        if kind not in ("", *kinds) or (department and not is_member):
            raise Problem("invalid-request", LocalizedText("a filter has an unknown value"))
        inquiries = ctx.inquiries.latest(view)
        if "emergencies" in shown or "verdicts" in shown:
            lists["emergencies"], lists["emergency_table"] = list_emergencies(
                ctx, view, selected, now_ms
            )
        if "inquiries" in shown:
            lists |= _list_inquiries(ctx, view, inquiries, selected)
        lacks_statistics = bool({"exports", "anomalies"} & {*shown}) and is_lagging(ctx)
        try:
            if "exports" in shown:
                lists["exports"] = list_exports(ctx, view, selected)
            if "anomalies" in shown:
                lists |= _list_anomalies(ctx, view, inquiries, selected)
        except StatsNotReady:
            lacks_statistics = True
    return ctx.render(
        "alerts.html",
        status=200 if problem is None else 409,
        **lists,
        selected=selected,
        kinds=kinds,
        members=sorted({*members, department} - {""}),
        lacks_statistics=lacks_statistics,
        is_behind=ctx.is_halted or ctx.department.health.not_ready_reason() is not None,
        statuses=STATUSES,
        verdicts=VERDICTS,
        rules=RULES,
        late_ms=LATE_MS,
        problem=problem,
        idempotency_key=ctx.idempotency_key(problem),
    )


def _list_anomalies(
    ctx: PageContext, view: StateView, inquiries: list[InquiryState], selected: AlertFilter
) -> dict[str, object]:
    """Return the template variables for the anomalies that no inquiry covers."""
    working_days = get_working_days(view)
    alerts = (
        alert
        for alert in find_alerts(ctx.department, view)
        if selected.includes(ctx, alert.grant.dataset, alert.grant.consumer, alert.grant.provider)
        and selected.overlaps(alert.since_ms, max(alert.since_ms, alert.last_ms) + HOUR_MS)
    )
    open_alerts = filter_open_alerts(alerts, inquiries, own_department=ctx.department.name)
    groups = group_alerts(open_alerts, working_days)
    rows = [_build_group_row(ctx, view, item) for item in _select_groups(groups)]
    return {"groups": rows, "group_count": len(groups)}


def _list_inquiries(
    ctx: PageContext, view: StateView, inquiries: list[InquiryState], selected: AlertFilter
) -> dict[str, object]:
    """Return the template variables for the inquiries that were open during the period."""
    unanswered: list[InquiryState] = []
    answered: list[InquiryState] = []
    for item in inquiries:
        grant_id = item.body.grant_id
        last_ms = selected.period.until_ms if item.reply is None else item.reply.event.time_ms
        if (
            selected.department in ("", item.event.department, item.body.department)
            and selected.overlaps(item.event.time_ms, last_ms)
            and (
                grant_id is None or may_see_grant_id(ctx.token, ctx.department.name, view, grant_id)
            )
        ):
            (unanswered if item.reply is None else answered).append(item)
    return {
        "unanswered": [
            _build_inquiry_row(ctx, view, item) for item in _select_inquiries(unanswered)
        ],
        "answered": [_build_inquiry_row(ctx, view, item) for item in _select_inquiries(answered)],
        "unanswered_count": len(unanswered),
        "answered_count": len(answered),
        "lacks_inquiries": len(inquiries) == READ_MAX,
    }


def _select_inquiries(inquiries: list[InquiryState]) -> list[InquiryState]:
    return select_fairly(inquiries, SHOWN_MAX, owner_of=lambda inquiry: inquiry.event.department)


def _select_groups(groups: list[AlertGroup]) -> list[AlertGroup]:
    """Select the alert groups to show, dividing the limit fairly among providers.

    A provider writes the records that trigger alerts about its data, and must not be able to crowd
    out other alerts. Each group is charged to whichever of its providers appears in the fewest
    groups.
    """
    providers = [
        {alert.grant.provider for alert in (*group.main, *group.others)} for group in groups
    ]
    counts = Counter(name for names in providers for name in names)
    owners = (min(names, key=lambda name: (counts[name], name)) for names in providers)
    return select_fairly(groups, GROUPS_MAX, owner_of=lambda _: next(owners))


def _build_group_row(ctx: PageContext, view: StateView, group: AlertGroup) -> AlertGroupRow:
    others = select_fairly(group.others, OTHERS_MAX, owner_of=lambda alert: alert.grant.provider)
    is_single = len(group.main) == 1 and not others
    return AlertGroupRow(
        [_build_alert_row(ctx, view, alert) for alert in group.main],
        [_build_alert_row(ctx, view, alert) for alert in others],
        len(group.others) - len(others),
        group.days,
        group.main[0].grant.grant_id if is_single else "",
    )


def _build_alert_row(ctx: PageContext, view: StateView, alert: Alert) -> AlertRow:
    grant = alert.grant
    url = grant.grant_id and grant_url(ctx, grant.grant_id)
    title = dataset_title(view, grant.dataset, ctx.translator) if grant.dataset else ""
    return AlertRow(alert, title, url or f"/console/overview/departments/{alert.responsible}")


def _build_inquiry_row(ctx: PageContext, view: StateView, inquiry: InquiryState) -> InquiryRow:
    grant = None if inquiry.body.grant_id is None else get_grant(view, inquiry.body.grant_id)
    return InquiryRow(inquiry, "" if grant is None else grant_title(view, grant, ctx.translator))


async def _handle_inquiry(ctx: PageContext) -> PageResponse:
    """Show an inquiry, or handle a submitted reply."""
    inquiry_id = resolve_id(ctx.department, ctx.path_params["inquiry_id"], what="record")
    problem = None
    if ctx.submitted:
        try:
            _validate_reason(ctx)
            reply = Decision(reason=str(ctx.form.get("reason", "")).strip())
            options = _write_options(str(ctx.form.get("idempotency_key", "")))
            await reply_to_inquiry(ctx.department, ctx.token, inquiry_id, reply, options)
        except ValidationError as error:
            problem = validation_problem(error)
        except Problem as error:
            problem = error
        else:
            return ctx.redirect(f"/console/inquiries/{inquiry_id}")
    return await run_sync(_render_inquiry, ctx, inquiry_id, problem)


def _render_inquiry(ctx: PageContext, inquiry_id: str, problem: Problem | None) -> PageResponse:
    with open_snapshot(ctx.department) as view:
        inquiry = get_inquiry(view, bytes.fromhex(inquiry_id))
        if inquiry is None:
            raise Problem("not-found", f"there is no inquiry {inquiry_id}")
        return ctx.render(
            "inquiry.html",
            status=200 if problem is None else 409,
            row=_build_inquiry_row(ctx, view, inquiry),
            rules=RULES,
            problem=problem,
            idempotency_key=ctx.idempotency_key(problem),
        )


PAGES = (
    WebPage("/console/alerts", _handle_alerts, roles=READER_ROLES),
    WebPage("/console/inquiries/{inquiry_id}", _handle_inquiry, roles=("steward",)),
)
