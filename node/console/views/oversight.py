"""Oversight: what stands out, who was asked about it, and how it was explained."""

import re
from collections import Counter
from typing import NamedTuple

from anyio.to_thread import run_sync
from pydantic import ValidationError

from audit.reports.anomalies import RULES, Alert, Group, grouped, unasked
from contracts.calendars import DAY_MS, working_days
from contracts.grants import grant
from contracts.inquiries import QuestionState, question
from ledger.quotas import shared
from node.console.i18n import N_
from node.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    check_texts,
    fault_of,
    written,
)
from node.console.views.city import iso_day
from node.console.views.grant_history import title_at, title_of
from node.http.authorization import whole_id
from node.http.pagination import snapshot_of
from node.http.problems import Problem
from node.http.routes.oversight import InquiryBody, answer_question, ask_question, find_alerts
from node.http.schemas.sharing import Decision
from node.http.submit import WriteOptions
from node.privacy.inquiries import ANSWER_MS, TEXT_MAX, TOPIC, HeldQuestion
from node.storage.leveldb import StateView

SHOWN_MAX = 50
"""Limit of the rows of each list of questions."""

GROUPS_MAX, OTHERS_MAX = 20, 10
"""Limits of the departments that stand out on the page, and of the other alerts about each."""

LATE_MS = 7 * DAY_MS
"""A question without an answer is late after this time."""


class ShownAlert(NamedTuple):
    """An alert. title: of the dataset. where: address of the page that shows the exchanges."""

    alert: Alert
    title: str
    where: str


class ShownGroup(NamedTuple):
    """The alerts of one department. main, others, days: as in `audit.reports.anomalies.Group`.
    hidden: how many others there are beside those. grant_id: that a question names, "" if it is
    about all.
    """

    main: list[ShownAlert]
    others: list[ShownAlert]
    hidden: int
    days: int
    grant_id: str


class ShownQuestion(NamedTuple):
    """A question. title: of the dataset that it is about, "" for none."""

    known: QuestionState
    title: str


async def _oversight(visit: PageContext) -> PageResponse:
    """Show what stands out, or ask the question that was sent."""
    refused = None
    if visit.sent:
        try:
            await _ask(visit)
        except Problem as problem:
            refused = problem
        else:
            return visit.go("/console/oversight")
    return await run_sync(_shown, visit, refused)


async def _ask(visit: PageContext) -> None:
    """Ask for an explanation. Raises Problem."""
    typed = {name: str(value).strip() for name, value in visit.typed.items()}
    check_texts(typed.values())
    since = typed.get("since", "")
    try:
        wanted = InquiryBody(
            department=typed.get("department", ""),
            topic=typed.get("topic", ""),
            grant_id=typed.get("grant") or None,
            since_ms=int(since) if re.fullmatch("[0-9]{1,16}", since) else -1,
            reason=typed.get("reason", ""),
        )
    except ValidationError as error:
        raise fault_of(error) from None
    await ask_question(visit.service, visit.token, wanted, _options(typed.get("once")))


def _options(key: str | None) -> WriteOptions:
    return WriteOptions(wait="certified", dry_run=False, key=key or None)


def _shown(visit: PageContext, refused: Problem | None) -> PageResponse:
    with snapshot_of(visit.service) as view:
        questions = visit.questions.between(view)
        own = visit.service.author.department
        days = working_days(view)
        found = grouped(unasked(find_alerts(visit.service, view), questions, own=own), days)
        waiting = [each for each in questions if each.answer is None]
        answered = [each for each in questions if each.answer is not None]
        return visit.show(
            "oversight.html",
            status=200 if refused is None else 409,
            groups=[_group(visit, view, each, days.offset_ms) for each in _fair_groups(found)],
            waiting=[_titled(view, each) for each in _fairly(waiting)],
            answered=[_titled(view, each) for each in _fairly(answered)],
            counts={"alerts": len(found), "waiting": len(waiting), "answered": len(answered)},
            rules=RULES,
            late_ms=LATE_MS,
            refused=refused,
            once=visit.once(refused),
        )


def _fairly(questions: list[QuestionState]) -> list[QuestionState]:
    return shared(questions, SHOWN_MAX, owner_of=lambda known: known.act.department)


def _fair_groups(found: list[Group]) -> list[Group]:
    """Choose the groups to show.

    The provider writes what makes alerts about its data, so it cannot hide those of others. A group
    counts for the provider that is in the fewest.
    """
    providers = [{alert.line.provider for alert in (*each.main, *each.others)} for each in found]
    counts = Counter(name for names in providers for name in names)
    owners = (min(names, key=lambda name: (counts[name], name)) for names in providers)
    return shared(found, GROUPS_MAX, owner_of=lambda _: next(owners))


def _group(visit: PageContext, view: StateView, found: Group, offset_ms: int) -> ShownGroup:
    others = shared(found.others, OTHERS_MAX, owner_of=lambda alert: alert.line.provider)
    is_one = len(found.main) == 1 and not others
    return ShownGroup(
        [_described(visit, view, each, offset_ms) for each in found.main],
        [_described(visit, view, each, offset_ms) for each in others],
        len(found.others) - len(others),
        found.days,
        found.main[0].line.grant_id if is_one else "",
    )


def _described(visit: PageContext, view: StateView, alert: Alert, offset_ms: int) -> ShownAlert:
    line = alert.line
    if visit.token.role == "steward" and line.grant_id:
        where = f"/console/requests/{line.grant_id}"
    elif line.provider == visit.service.author.department and line.grant_id:
        where = "/console/readers?days=7"
    else:
        where = f"/console/city?day={iso_day(alert.since_ms + offset_ms)}"
    title = title_at(view, line.dataset) if line.dataset else ""
    return ShownAlert(alert, title, where)


def _titled(view: StateView, known: QuestionState) -> ShownQuestion:
    about = None if known.asked.grant_id is None else grant(view, known.asked.grant_id)
    return ShownQuestion(known, "" if about is None else title_of(view, about))


async def _question(visit: PageContext) -> PageResponse:
    """Show a question to its department, or sign the answer that was sent."""
    question_id = whole_id(visit.service, visit.named["question_id"], what="record")
    persons = await run_sync(_persons, visit, question_id)
    if persons is not None:
        return await _persons_question(visit, persons)
    refused = None
    if visit.sent:
        try:
            check_texts(visit.typed.values())
            answer = Decision(reason=str(visit.typed.get("reason", "")).strip())
            options = _options(str(visit.typed.get("once", "")))
            await answer_question(visit.service, visit.token, question_id, answer, options)
        except ValidationError as error:
            refused = fault_of(error)
        except Problem as problem:
            refused = problem
        else:
            return visit.go(f"/console/questions/{question_id}")
    return await run_sync(_one, visit, question_id, refused)


def _one(visit: PageContext, question_id: str, refused: Problem | None) -> PageResponse:
    with snapshot_of(visit.service) as view:
        known = question(view, bytes.fromhex(question_id))
        if known is None:
            raise Problem("not-found", f"there is no question {question_id}")
        return visit.show(
            "question.html",
            status=200 if refused is None else 409,
            each=_titled(view, known),
            rules=RULES,
            refused=refused,
            once=visit.once(refused),
        )


def _persons(visit: PageContext, question_id: str) -> QuestionState | None:
    """Return a question of a person to this department, or None if it is another one."""
    with snapshot_of(visit.service) as view:
        known = question(view, bytes.fromhex(question_id))
    is_ours = known is not None and known.asked.department == visit.service.author.department
    return known if is_ours and known is not None and known.asked.topic == TOPIC else None


async def _persons_question(visit: PageContext, known: QuestionState) -> PageResponse:
    """Show a person's question, or give her the answer that was sent."""
    question_id, asking, refused = known.question_id.hex(), visit.service.asking, None
    held = await run_sync(asking.held, known)
    if visit.sent and held is not None:
        try:
            text = written(visit.typed, "reason", most=TEXT_MAX)
            said = Decision(reason=await asking.answer(known, held, text))
            options = _options(str(visit.typed.get("once", "")))
            await answer_question(visit.service, visit.token, question_id, said, options)
        except Problem as problem:
            refused = problem
            newest = await run_sync(_persons, visit, question_id)
            known = newest or known  # a colleague may have answered
            held = await run_sync(asking.held, known)
        else:
            return visit.go(f"/console/questions/{question_id}")
    return await run_sync(_persons_shown, visit, known, held, refused)


def _persons_shown(
    visit: PageContext, known: QuestionState, held: HeldQuestion | None, refused: Problem | None
) -> PageResponse:
    with snapshot_of(visit.service) as view:
        about = None if held is None else grant(view, held.asked.question.grant_id)
        return visit.show(
            "persons-question.html",
            status=200 if refused is None else 409,
            known=known,
            held=held,
            title="" if about is None else title_of(view, about),
            due_ms=known.act.time_ms + ANSWER_MS,
            refused=refused,
            once=visit.once(refused),
        )


PAGES = (
    WebPage("/console/oversight", _oversight, roles=("auditor", "steward"), menu=N_("Oversight")),
    WebPage("/console/questions/{question_id}", _question, roles=("steward",)),
)
