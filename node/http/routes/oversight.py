"""Oversight routes: alerts, and inquiries to the departments that can explain them."""

from dataclasses import replace
from typing import Annotated

from fastapi import APIRouter, Depends, Path, Query
from pydantic import BaseModel, Field

from audit.reports.anomalies import (
    Alert,
    NewField,
    Topic,
    detect_alerts,
    find_new_fields,
    list_off_hours,
)
from audit.reports.usage_stats import GrantNames
from contracts.calendars import DAY_MS, get_working_days
from contracts.inquiries import InquiryOpen, InquiryReply, InquiryState, ReplyState, get_inquiry
from contracts.state import consumer_grants_list, inquiries_list
from ledger import store_keys
from ledger.store_keys import hash_key
from node.errors import StatsNotReady
from node.handlers.context import DepartmentContext
from node.handlers.identifiers import resolve_id
from node.handlers.ledger_reads import iter_latest_items, open_snapshot
from node.handlers.pagination import paginate
from node.handlers.schemas.sharing import (
    Decision,
    DryRunResult,
    Hex32,
    Name,
    Reason,
    RequestModel,
    ShortId,
    WriteResult,
)
from node.handlers.scope import may_see_grant_id
from node.handlers.submit import write
from node.http.authorization import Auditor, DepartmentDep, Reader, Steward
from node.http.parameters import Consistent, CursorQuery, LimitQuery, Options
from node.http.routing import StrictRoute
from node.storage.leveldb import StateView

router = APIRouter(tags=["audit"], route_class=StrictRoute)

ALERT_DAYS = 7
"""How many days back alerts are reported, because an auditor may be away for a few."""

EARLIER_GRANTS_MAX = 10
"""How many of a consumer's latest grants on a dataset form the baseline for new fields."""

_INQUIRIES = store_keys.LIST_ITEM + hash_key(inquiries_list())


class AlertView(BaseModel):
    """An anomaly in the last seven days, by the rules in `audit/reports/anomalies.py`.

    Attributes:
        responsible: The department that can explain it.
        observed: The measured value.
        baseline: The value that it is compared with. For `denials` and `unconfirmed`, a ratio of
            one in this many.
        total: The number of requests or responses that `observed` is part of, or 0.
        fields: The fields that were never requested before.
    """

    topic: Topic
    responsible: str
    grant_id: str
    consumer: str
    provider: str
    dataset: str
    since_ms: int
    observed: int
    baseline: int
    total: int
    fields: list[str]


class InquiryBody(RequestModel):
    """An inquiry to a department.

    Attributes:
        topic: The topic of an alert from `GET /v1/alerts`, or any other name.
        grant_id: Null if the inquiry covers all grants with this anomaly.
        since_ms: When the anomaly began.
        reason: The question. Every member can read it, so it must not identify a person.
    """

    department: Name
    topic: Name
    grant_id: Hex32 | None = None
    since_ms: int = Field(ge=0, lt=2**53)
    reason: Reason


class InquiryReplyView(BaseModel):
    """The reply to an inquiry. `reason` is its text."""

    record_id: str
    reason: str
    actor: str
    time_ms: int


class InquiryView(BaseModel):
    """An inquiry between departments.

    Attributes:
        department: The department that it is addressed to.
        opened_by, actor, time_ms: Who opened it, and when.
        reply: Null until there is one.
    """

    inquiry_id: str
    department: str
    topic: str
    grant_id: str | None
    since_ms: int
    reason: str
    opened_by: str
    actor: str
    time_ms: int
    reply: InquiryReplyView | None


class InquiryPage(BaseModel):
    """A page of inquiries. `next` is the cursor of the next page, or null on the last."""

    items: list[InquiryView]
    next: str | None


@router.get("/alerts")
def list_alerts(department: DepartmentDep, token: Auditor) -> list[AlertView]:
    """List the anomalies of the last seven days, newest first."""
    with open_snapshot(department) as view:
        anomalies = find_alerts(department, view)
    return [_alert_view(alert) for alert in anomalies if token.covers(alert.grant.dataset)]


@router.get("/inquiries", dependencies=[Consistent])
def list_inquiries(
    department: DepartmentDep,
    token: Reader,
    answered: Annotated[
        bool | None, Query(description="filter by whether there is a reply")
    ] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> InquiryPage:
    """List the inquiries between departments, in ledger order."""
    with open_snapshot(department) as view:

        def parse(_: bytes, inquiry_id: bytes) -> InquiryView | None:
            state = _get_listed_inquiry(view, inquiry_id)
            grant_id = state.body.grant_id
            if (
                token.datasets
                and grant_id
                and not may_see_grant_id(token, department.name, view, grant_id)
            ):
                return None
            return _inquiry_view(state) if answered in (None, state.reply is not None) else None

        items, next_cursor = paginate(department, view, _INQUIRIES, cursor, limit, parse)
    return InquiryPage(items=items, next=next_cursor)


@router.post("/inquiries", status_code=201)
async def open_inquiry(
    department: DepartmentDep, token: Auditor, payload: InquiryBody, options: Options
) -> WriteResult | DryRunResult:
    """Ask a department for an explanation. The record ID in the response is the inquiry's ID."""
    grant_id = None if payload.grant_id is None else bytes.fromhex(payload.grant_id)
    body = InquiryOpen(
        payload.department, payload.topic, grant_id, payload.since_ms, payload.reason
    )
    return await write(department, token, options, kind="inquiry.open", body=body)


async def _inquiry_id(department: DepartmentDep, inquiry_id: Annotated[ShortId, Path()]) -> str:
    return resolve_id(department, inquiry_id, what="record")


@router.post("/inquiries/{inquiry_id}/reply")
async def reply_to_inquiry(
    department: DepartmentDep,
    token: Steward,
    inquiry_id: Annotated[str, Depends(_inquiry_id)],
    reply: Decision,
    options: Options,
) -> WriteResult | DryRunResult:
    """Reply to an inquiry to this department."""
    body = InquiryReply(bytes.fromhex(inquiry_id), reply.reason)
    return await write(department, token, options, kind="inquiry.reply", body=body)


def find_alerts(department: DepartmentContext, view: StateView) -> list[Alert]:
    """Return the recent alerts, newest first. Blocks.

    In a large city this takes seconds, so the result is cached and recomputed periodically.

    Raises:
        StatsNotReady: Usage statistics are disabled or not ready.
    """
    return department.shared.alerts.get(lambda: _compute_alerts(department, view))


def _compute_alerts(department: DepartmentContext, view: StateView) -> list[Alert]:
    """Compute the alerts.

    New fields can only be detected for this department's own data, because the ledger does not
    record which fields were requested.
    """
    own_name = department.name
    if department.usage_stats is None:
        raise StatsNotReady("usage statistics are disabled on this node")
    now_ms = department.node.ledger_clock.now_ms()
    days = get_working_days(view)
    today = days.day_of(now_ms)
    fields_by_grant: dict[str, tuple[NewField, ...]] = {}
    anomalies: list[Alert] = []
    for day in range(today, today - ALERT_DAYS, -1):
        candidates = department.usage_stats.alert_candidates(
            day, off_hours=list_off_hours(day, days), own_department=own_name
        )
        for names in (
            activity.grant
            for activity in candidates
            if activity.grant.grant_id not in fields_by_grant
        ):
            is_own = names.provider == own_name and names.grant_id
            since_ms = now_ms - ALERT_DAYS * DAY_MS
            fields_by_grant[names.grant_id] = (
                _new_fields(department, view, names, since_ms) if is_own else ()
            )
        activities = (
            replace(activity, fields=fields_by_grant[activity.grant.grant_id])
            for activity in candidates
        )
        anomalies += detect_alerts(activities, day, now_ms=now_ms, days=days)
    return anomalies


def _get_listed_inquiry(view: StateView, inquiry_id: bytes) -> InquiryState:
    state = get_inquiry(view, inquiry_id)
    assert state is not None, "a listed inquiry is in the state"
    return state


def _new_fields(
    department: DepartmentContext, view: StateView, names: GrantNames, since_ms: int
) -> tuple[NewField, ...]:
    """Return a grant's requested fields, if any of them was first requested since `since_ms`."""
    grant_id = bytes.fromhex(names.grant_id)
    usage = department.vault.get_field_usage(grant_id)
    if usage is None or all(time_ms < since_ms for time_ms, _ in usage.first.values()):
        return ()
    list_key = consumer_grants_list(names.consumer, *names.dataset.split("/"))
    others = []
    for other_id in iter_latest_items(view.reader, list_key, EARLIER_GRANTS_MAX + 1):
        other_usage = None if other_id == grant_id else department.vault.get_field_usage(other_id)
        if other_usage is not None:
            others.append((other_usage.first, other_usage.exchanges))
    return find_new_fields(usage.first, others)


def _alert_view(alert: Alert) -> AlertView:
    return AlertView(
        topic=alert.topic,
        responsible=alert.responsible,
        since_ms=alert.since_ms,
        observed=alert.number,
        baseline=alert.usual,
        total=alert.total,
        fields=list(alert.fields),
        **alert.grant._asdict(),
    )


def _inquiry_view(state: InquiryState) -> InquiryView:
    content, reply = state.body, state.reply
    return InquiryView(
        inquiry_id=state.inquiry_id.hex(),
        department=content.department,
        topic=content.topic,
        grant_id=None if content.grant_id is None else content.grant_id.hex(),
        since_ms=content.since_ms,
        reason=content.reason,
        opened_by=state.event.department,
        actor=state.event.actor,
        time_ms=state.event.time_ms,
        reply=None if reply is None else _reply_view(reply),
    )


def _reply_view(reply: ReplyState) -> InquiryReplyView:
    return InquiryReplyView(
        record_id=reply.record_id.hex(),
        reason=reply.reason,
        actor=reply.event.actor,
        time_ms=reply.event.time_ms,
    )
