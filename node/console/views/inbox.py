"""The page *Waiting for you*: decisions by deadline, questions, own requests, what ends soon."""

from typing import NamedTuple

from contracts.calendars import DAY_MS
from contracts.grants import Grant, NextAction, ended, turn
from ledger.quotas import shared
from node.console.i18n import N_
from node.console.page_context import PageContext, PageResponse, WebPage
from node.console.views.grant_history import HistoryEntry, newest_acts, title_of
from node.http.pagination import snapshot_of
from node.privacy.inquiries import ANSWER_MS, TOPIC
from node.storage.leveldb import StateView

SHOWN_MAX = 50
"""Limit of the rows of each list."""

SOON_MS = 30 * DAY_MS
"""A grant that ends within this time ends soon."""


class WaitingGrant(NamedTuple):
    """A grant that waits for somebody. last: the newest act on it."""

    grant: Grant
    title: str
    turn: NextAction
    last: HistoryEntry


def _waiting(visit: PageContext) -> PageResponse:
    """List what this department has to do, what others do for it, and what ends soon."""
    own = visit.service.author.department
    now_ms = visit.service.node.ledger_clock.now_ms()
    mine: list[tuple[Grant, NextAction]] = []
    others: list[tuple[Grant, NextAction]] = []
    ending: list[Grant] = []
    with snapshot_of(visit.service) as view:
        for known in visit.open_grants.of(view, own, now_ms=now_ms, until_ms=now_ms + SOON_MS):
            found = turn(view, known, time_ms=now_ms)
            if found is not None and own in found.departments:
                mine.append((known, found))
            elif found is not None and known.consumer == own:
                others.append((known, found))
            is_soon = known.request.valid_until_ms < now_ms + SOON_MS
            if is_soon and ended(view, known, time_ms=now_ms) is None:
                ending.append(known)
        mine.sort(key=_by_deadline)
        others.sort(key=_by_deadline)
        ending.sort(key=lambda known: (known.request.valid_until_ms, known.grant_id))
        asked = visit.questions.to(view, own)
        questions = [each for each in asked if each.asked.topic != TOPIC]
        persons = [each for each in reversed(asked) if each.asked.topic == TOPIC]
        return visit.show(
            "waiting.html",
            questions=shared(questions, SHOWN_MAX, owner_of=lambda each: each.act.department),
            persons=[(each, each.act.time_ms + ANSWER_MS) for each in persons[:SHOWN_MAX]],
            waiting=[
                _described(view, *each)
                for each in shared(mine, SHOWN_MAX, owner_of=lambda each: each[0].consumer)
            ],
            others=[_described(view, *each) for each in others[:SHOWN_MAX]],
            ending=[(known, title_of(view, known)) for known in ending[:SHOWN_MAX]],
            counts={"waiting": len(mine), "others": len(others), "ending": len(ending)},
            own=own,
            now_ms=now_ms,
        )


def _by_deadline(each: tuple[Grant, NextAction]) -> tuple[int, bytes]:
    """Return the order of a row: questions to answer have no deadline, and others wait for them."""
    return each[1].due_ms or 0, each[0].grant_id


def _described(view: StateView, known: Grant, found: NextAction) -> WaitingGrant:
    return WaitingGrant(known, title_of(view, known), found, newest_acts(view, known, 1)[0])


PAGES = (WebPage("/console/waiting", _waiting, roles=("steward",), menu=N_("Waiting for you")),)
