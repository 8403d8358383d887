"""The oversight pages: anomaly alerts, inquiries and their replies."""

import re
from collections import Counter
from typing import NamedTuple

from anyio.to_thread import run_sync
from pydantic import ValidationError

from audit.reports.anomalies import RULES, Alert, AlertGroup, filter_open_alerts, group_alerts
from contracts.calendars import DAY_MS, get_working_days
from contracts.grants import get_grant
from contracts.inquiries import InquiryState, get_inquiry
from ledger.quotas import select_fairly
from node.console.i18n import N_
from node.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    required_text,
    validate_characters,
    validation_problem,
)
from node.console.views.city import iso_day
from node.console.views.grant_history import dataset_title, grant_title
from node.http.authorization import resolve_id
from node.http.pagination import open_snapshot
from node.http.problems import Problem
from node.http.routes.oversight import InquiryBody, find_alerts, open_inquiry, reply_to_inquiry
from node.http.schemas.sharing import Decision
from node.http.submit import WriteOptions
from node.privacy.inquiries import REPLY_DEADLINE_MS, TEXT_LENGTH_MAX, TOPIC, StoredInquiry
from node.storage.leveldb import StateView

SHOWN_MAX = 50
"""Maximum number of rows in each list of inquiries."""

GROUPS_MAX, OTHERS_MAX = 20, 10
"""Maximum number of departments with alerts on the page, and of secondary alerts for each."""

LATE_MS = 7 * DAY_MS
"""An inquiry without a reply is highlighted as late after this time."""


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


async def _handle_oversight(ctx: PageContext) -> PageResponse:
    """Show the alerts and inquiries, or handle a submitted inquiry."""
    problem = None
    if ctx.submitted:
        try:
            await _submit_inquiry(ctx)
        except Problem as error:
            problem = error
        else:
            return ctx.redirect("/console/oversight")
    return await run_sync(_render_oversight, ctx, problem)


async def _submit_inquiry(ctx: PageContext) -> None:
    """Validate the form and open an inquiry. Raises Problem."""
    form = {name: str(value).strip() for name, value in ctx.form.items()}
    validate_characters(form.values())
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


def _write_options(key: str | None) -> WriteOptions:
    return WriteOptions(wait="certified", dry_run=False, key=key or None)


def _render_oversight(ctx: PageContext, problem: Problem | None) -> PageResponse:
    with open_snapshot(ctx.department) as view:
        inquiries = ctx.inquiries.between_departments(view)
        own_department = ctx.department.name
        working_days = get_working_days(view)
        groups = group_alerts(
            filter_open_alerts(
                find_alerts(ctx.department, view), inquiries, own_department=own_department
            ),
            working_days,
        )
        unanswered = [item for item in inquiries if item.reply is None]
        answered = [item for item in inquiries if item.reply is not None]
        return ctx.render(
            "oversight.html",
            status=200 if problem is None else 409,
            groups=[
                _build_group_row(ctx, view, item, working_days.offset_ms)
                for item in _select_groups(groups)
            ],
            unanswered=[_build_inquiry_row(view, item) for item in _select_inquiries(unanswered)],
            answered=[_build_inquiry_row(view, item) for item in _select_inquiries(answered)],
            counts={
                "alerts": len(groups),
                "unanswered": len(unanswered),
                "answered": len(answered),
            },
            rules=RULES,
            late_ms=LATE_MS,
            problem=problem,
            idempotency_key=ctx.idempotency_key(problem),
        )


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


def _build_group_row(
    ctx: PageContext, view: StateView, group: AlertGroup, offset_ms: int
) -> AlertGroupRow:
    others = select_fairly(group.others, OTHERS_MAX, owner_of=lambda alert: alert.grant.provider)
    is_single = len(group.main) == 1 and not others
    return AlertGroupRow(
        [_build_alert_row(ctx, view, alert, offset_ms) for alert in group.main],
        [_build_alert_row(ctx, view, alert, offset_ms) for alert in others],
        len(group.others) - len(others),
        group.days,
        group.main[0].grant.grant_id if is_single else "",
    )


def _build_alert_row(ctx: PageContext, view: StateView, alert: Alert, offset_ms: int) -> AlertRow:
    grant = alert.grant
    if ctx.token.role == "steward" and grant.grant_id:
        url = f"/console/requests/{grant.grant_id}"
    elif grant.provider == ctx.department.name and grant.grant_id:
        url = "/console/access-log?days=7"
    else:
        url = f"/console/city?day={iso_day(alert.since_ms + offset_ms)}"
    title = dataset_title(view, grant.dataset) if grant.dataset else ""
    return AlertRow(alert, title, url)


def _build_inquiry_row(view: StateView, inquiry: InquiryState) -> InquiryRow:
    grant = None if inquiry.body.grant_id is None else get_grant(view, inquiry.body.grant_id)
    return InquiryRow(inquiry, "" if grant is None else grant_title(view, grant))


async def _handle_inquiry(ctx: PageContext) -> PageResponse:
    """Show an inquiry, or handle a submitted reply."""
    inquiry_id = resolve_id(ctx.department, ctx.path_params["inquiry_id"], what="record")
    subject_inquiry = await run_sync(_find_subject_inquiry, ctx, inquiry_id)
    if subject_inquiry is not None:
        return await _handle_subject_inquiry(ctx, subject_inquiry)
    problem = None
    if ctx.submitted:
        try:
            validate_characters(ctx.form.values())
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
            row=_build_inquiry_row(view, inquiry),
            rules=RULES,
            problem=problem,
            idempotency_key=ctx.idempotency_key(problem),
        )


def _find_subject_inquiry(ctx: PageContext, inquiry_id: str) -> InquiryState | None:
    """Return an inquiry if it is from a data subject to this department, or else None."""
    with open_snapshot(ctx.department) as view:
        inquiry = get_inquiry(view, bytes.fromhex(inquiry_id))
    is_to_us = inquiry is not None and inquiry.body.department == ctx.department.name
    return inquiry if is_to_us and inquiry is not None and inquiry.body.topic == TOPIC else None


async def _handle_subject_inquiry(ctx: PageContext, inquiry: InquiryState) -> PageResponse:
    """Show a data subject's inquiry, or handle a submitted reply."""
    inquiry_id, inquiries, problem = inquiry.inquiry_id.hex(), ctx.department.inquiries, None
    stored = await run_sync(inquiries.get_stored, inquiry)
    if ctx.submitted and stored is not None:
        try:
            text = required_text(ctx.form, "reason", length_max=TEXT_LENGTH_MAX)
            reply = Decision(reason=await inquiries.store_reply(inquiry, stored, text))
            options = _write_options(str(ctx.form.get("idempotency_key", "")))
            await reply_to_inquiry(ctx.department, ctx.token, inquiry_id, reply, options)
        except Problem as error:
            problem = error
            latest = await run_sync(_find_subject_inquiry, ctx, inquiry_id)
            inquiry = latest or inquiry  # a colleague may have replied
            stored = await run_sync(inquiries.get_stored, inquiry)
        else:
            return ctx.redirect(f"/console/inquiries/{inquiry_id}")
    return await run_sync(_render_subject_inquiry, ctx, inquiry, stored, problem)


def _render_subject_inquiry(
    ctx: PageContext, inquiry: InquiryState, stored: StoredInquiry | None, problem: Problem | None
) -> PageResponse:
    with open_snapshot(ctx.department) as view:
        grant = None if stored is None else get_grant(view, stored.thread.inquiry.grant_id)
        return ctx.render(
            "subject_inquiry.html",
            status=200 if problem is None else 409,
            inquiry=inquiry,
            stored=stored,
            title="" if grant is None else grant_title(view, grant),
            due_ms=inquiry.event.time_ms + REPLY_DEADLINE_MS,
            problem=problem,
            idempotency_key=ctx.idempotency_key(problem),
        )


PAGES = (
    WebPage(
        "/console/oversight",
        _handle_oversight,
        roles=("auditor", "steward"),
        menu_label=N_("Oversight"),
    ),
    WebPage("/console/inquiries/{inquiry_id}", _handle_inquiry, roles=("steward",)),
)
