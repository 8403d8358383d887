"""Oversight routes: alerts, and inquiries to the departments that can explain them."""

from typing import Annotated

from fastapi import APIRouter, Depends, Path, Query

from audit.reports.anomalies import Alert
from contracts.inquiries import InquiryState, ReplyState, get_inquiry
from contracts.state import inquiries_list
from ledger import store_keys
from ledger.store_keys import hash_key
from node.handlers import inquiries
from node.handlers.alerts import find_alerts
from node.handlers.id_resolution import resolve_id
from node.handlers.ledger_reads import open_snapshot
from node.handlers.pagination import paginate
from node.handlers.schemas.oversight import (
    AlertView,
    InquiryBody,
    InquiryPage,
    InquiryReplyView,
    InquiryView,
)
from node.handlers.schemas.sharing import Decision, DryRunResult, ShortId, WriteResult
from node.handlers.scope import may_see_grant_id
from node.http.authorization import Auditor, DepartmentDep, Reader, Steward
from node.http.parameters import Consistent, CursorQuery, LimitQuery, Options
from node.http.routing import StrictRoute
from node.storage.leveldb import StateView

router = APIRouter(tags=["audit"], route_class=StrictRoute)


_INQUIRIES = store_keys.LIST_ITEM + hash_key(inquiries_list())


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
    return await inquiries.open_inquiry(department, token, payload, options)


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
    return await inquiries.reply_to_inquiry(department, token, inquiry_id, reply, options)


def _get_listed_inquiry(view: StateView, inquiry_id: bytes) -> InquiryState:
    state = get_inquiry(view, inquiry_id)
    assert state is not None, "a listed inquiry is in the state"
    return state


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
