"""Routes of oversight: alerts, questions to the departments that can explain them, and answers."""

from dataclasses import replace
from itertools import islice
from typing import Annotated

from fastapi import APIRouter, Depends, Path, Query
from pydantic import BaseModel, Field

from audit.reports.anomalies import Alert, NewField, Topic, alerts, closed_hours, new_fields
from audit.reports.usage_stats import GrantNames
from contracts.calendars import DAY_MS, working_days
from contracts.inquiries import GivenAnswer, QuestionAnswer, QuestionAsk, QuestionState, question
from contracts.state import held_list, questions_list
from ledger import store_keys
from ledger.store_keys import place_of
from node.errors import StatsNotReady
from node.http.authorization import Auditor, Reader, ServiceDep, Steward, whole_id
from node.http.pagination import Consistent, CursorQuery, LimitQuery, page, snapshot_of
from node.http.problems import Problem
from node.http.routing import StrictRoute
from node.http.schemas.sharing import (
    Decision,
    DryRunResult,
    Hex32,
    Model,
    Name,
    Reason,
    ShortId,
    WriteResult,
)
from node.http.submit import Options, write
from node.privacy.inquiries import TOPIC, commitment_in
from node.storage.leveldb import StateView
from node.tasks.department import Department

router = APIRouter(tags=["audit"], route_class=StrictRoute)

DAYS = 7
"""Days in which alerts are looked for: an auditor may be away for a few."""

EARLIER_GRANTS_MAX = 10
"""Newest grants of a consumer on a dataset whose fields are compared with those of another one."""

_QUESTIONS = store_keys.LIST_ITEM + place_of(questions_list())


class AlertView(BaseModel):
    """Something that stood out in the last seven days, by the rules in
    `audit/reports/anomalies.py`. explains: the department that can explain it. number: how much it
    is. usual: what it is compared with; for `denials` and `unconfirmed` one in so many of all. of:
    all requests or answers, of which `number` is a part, else 0. fields: those that were never
    asked for before.
    """

    topic: Topic
    explains: str
    grant_id: str
    consumer: str
    provider: str
    dataset: str
    since_ms: int
    number: int
    usual: int
    of: int
    fields: list[str]


class InquiryBody(Model):
    """A question to a department. topic: what stood out, as `GET /v1/alerts` names it, or another
    word. grant_id: null if it is about all that stood out. since_ms: when it began. reason: the
    question; every member can read it, so it names no person."""

    department: Name
    topic: Name
    grant_id: Hex32 | None = None
    since_ms: int = Field(ge=0, lt=2**53)
    reason: Reason


class AnswerView(BaseModel):
    """An answer. record_id: of its record. reason: its text."""

    record_id: str
    reason: str
    actor: str
    time_ms: int


class QuestionView(BaseModel):
    """A question. department: the one that was asked. by, actor, time_ms: who asked, and when.
    answer: null until there is one."""

    question_id: str
    department: str
    topic: str
    grant_id: str | None
    since_ms: int
    reason: str
    by: str
    actor: str
    time_ms: int
    answer: AnswerView | None


class QuestionPage(BaseModel):
    """A page. next: the cursor of the next one, null at the end."""

    items: list[QuestionView]
    next: str | None


@router.get("/alerts")
def list_alerts(service: ServiceDep, _: Auditor) -> list[AlertView]:
    """List what stood out in the last seven days, the newest first."""
    with snapshot_of(service) as view:
        found = find_alerts(service, view)
    return [_alert_view(each) for each in found]


@router.get("/questions", dependencies=[Consistent])
def list_questions(
    service: ServiceDep,
    _: Reader,
    answered: Annotated[bool | None, Query(description="only those with or without answer")] = None,
    cursor: CursorQuery = None,
    limit: LimitQuery = 100,
) -> QuestionPage:
    """List the questions between departments in the order of the ledger."""
    with snapshot_of(service) as view:

        def parse(_: bytes, question_id: bytes) -> QuestionView | None:
            known = _known(view, question_id)
            return _view(known) if answered in (None, known.answer is not None) else None

        items, following = page(service, view, _QUESTIONS, cursor, limit, parse)
    return QuestionPage(items=items, next=following)


@router.post("/questions", status_code=201)
async def ask_question(
    service: ServiceDep, token: Auditor, wanted: InquiryBody, options: Options
) -> WriteResult | DryRunResult:
    """Ask a department for an explanation. The record id in the answer is the question's id."""
    grant_id = None if wanted.grant_id is None else bytes.fromhex(wanted.grant_id)
    if wanted.topic == TOPIC and commitment_in(wanted.reason) is None:
        detail = f"the topic {TOPIC} is for questions of people, who ask at /my-data; name another"
        raise Problem("invalid-request", detail)
    body = QuestionAsk(wanted.department, wanted.topic, grant_id, wanted.since_ms, wanted.reason)
    return await write(service, token, options, kind="question.ask", body=body)


async def _question_id(service: ServiceDep, question_id: Annotated[ShortId, Path()]) -> str:
    return whole_id(service, question_id, what="record")


@router.post("/questions/{question_id}/answer")
async def answer_question(
    service: ServiceDep,
    token: Steward,
    question_id: Annotated[str, Depends(_question_id)],
    answer: Decision,
    options: Options,
) -> WriteResult | DryRunResult:
    """Answer a question to this department. Answers to persons are sent in the console alone."""
    known = question(service.node.view(), bytes.fromhex(question_id))
    is_persons = known is not None and known.asked.topic == TOPIC
    if is_persons and commitment_in(answer.reason) is None:  # all members would read it, not she
        detail = f"a person asked this: answer her at /console/questions/{question_id}"
        raise Problem("invalid-request", detail)
    body = QuestionAnswer(bytes.fromhex(question_id), answer.reason)
    return await write(service, token, options, kind="question.answer", body=body)


def find_alerts(service: Department, view: StateView) -> list[Alert]:
    """Return what stood out in the last days, the newest first. Blocks. Raises StatsNotReady.

    In a large city this takes seconds. Then it is found anew only from time to time.
    """
    return service.shared.alerts.get(lambda: _found(service, view))


def _found(service: Department, view: StateView) -> list[Alert]:
    """Find the alerts.

    Fields that are new are known of this department's data alone: the ledger does not name them.
    """
    own = service.author.department
    if service.tallies is None:
        raise StatsNotReady("this node does not count who reads data")
    now_ms = service.node.ledger_clock.now_ms()
    days = working_days(view)
    today = days.day_of(now_ms)
    new: dict[str, tuple[NewField, ...]] = {}
    found: list[Alert] = []
    for day in range(today, today - DAYS, -1):
        watched = service.tallies.watched(day, closed=closed_hours(day, days), own=own)
        for line in (each.line for each in watched if each.line.grant_id not in new):
            is_own = line.provider == own and line.grant_id
            since_ms = now_ms - DAYS * DAY_MS
            new[line.grant_id] = _new_fields(service, view, line, since_ms) if is_own else ()
        seen = (replace(each, fields=new[each.line.grant_id]) for each in watched)
        found += alerts(seen, day, now_ms=now_ms, days=days)
    return found


def _known(view: StateView, question_id: bytes) -> QuestionState:
    known = question(view, question_id)
    assert known is not None, "a listed question is in the state"
    return known


def _new_fields(
    service: Department, view: StateView, line: GrantNames, since_ms: int
) -> tuple[NewField, ...]:
    """Return the fields of a grant, if any of them was asked for first since a moment."""
    grant_id = bytes.fromhex(line.grant_id)
    asked = service.vault.fields_asked(grant_id)
    if asked is None or all(time_ms < since_ms for time_ms, _ in asked.first.values()):
        return ()
    place = place_of(held_list(line.consumer, *line.dataset.split("/")))
    prefix = store_keys.LIST_ITEM + place
    held = view.reader.scan(prefix, prefix + b"\xff" * 8, reverse=True)
    others = []
    for _, other_id in islice(held, EARLIER_GRANTS_MAX + 1):
        known = None if other_id == grant_id else service.vault.fields_asked(other_id)
        if known is not None:
            others.append((known.first, known.exchanges))
    return new_fields(asked.first, others)


def _alert_view(alert: Alert) -> AlertView:
    return AlertView(
        topic=alert.topic,
        explains=alert.explains,
        since_ms=alert.since_ms,
        number=alert.number,
        usual=alert.usual,
        of=alert.of,
        fields=list(alert.fields),
        **alert.line._asdict(),
    )


def _view(known: QuestionState) -> QuestionView:
    asked, answer = known.asked, known.answer
    return QuestionView(
        question_id=known.question_id.hex(),
        department=asked.department,
        topic=asked.topic,
        grant_id=None if asked.grant_id is None else asked.grant_id.hex(),
        since_ms=asked.since_ms,
        reason=asked.reason,
        by=known.act.department,
        actor=known.act.actor,
        time_ms=known.act.time_ms,
        answer=None if answer is None else _answer_view(answer),
    )


def _answer_view(answer: GivenAnswer) -> AnswerView:
    return AnswerView(
        record_id=answer.record_id.hex(),
        reason=answer.reason,
        actor=answer.act.actor,
        time_ms=answer.act.time_ms,
    )
