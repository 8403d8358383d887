"""The questions on the ledger: a list in memory for the pages.

The ledger lists them by department that asks. A portal asks for all people of a city, so those of a
few people would hide the others. The first page reads every question once, and later ones read only
the new ones.
"""

import threading
from collections import deque
from collections.abc import Iterator
from itertools import chain, islice, zip_longest
from operator import itemgetter

from contracts.inquiries import QuestionState, question
from contracts.state import questions_list
from ledger import store_keys
from ledger.quotas import shared
from node.privacy.inquiries import TOPIC
from node.storage.leveldb import StateView

READ_MAX = 500
"""Limit of the questions that are read for one page. Those who ask share it."""

_LIST = store_keys.LIST_ITEM + store_keys.place_of(questions_list())


class KnownQuestions:
    """The questions of a ledger. Its methods block, and may be called in any thread.

    Invariant: `_open` has each question without answer, and maybe some that have one by now.
    """

    def __init__(self) -> None:
        """Begin with nothing: the first call reads the questions."""
        self._lock = threading.Lock()
        self._read = 0
        self._open: dict[str, dict[bytes, tuple[str, bool]]] = {}
        self._between: dict[str, deque[bytes]] = {}
        self._offices: dict[str, set[str]] = {}

    def to(self, view: StateView, department: str) -> list[QuestionState]:
        """Return the questions that a department has not answered, the newest first.

        If there are many, those that wait longest count.
        """
        with self._lock:
            self._follow(view)
            waiting = self._open.get(department, {})
            found = []
            for question_id, _ in shared(waiting.items(), READ_MAX, owner_of=itemgetter(1)):
                known = question(view, question_id)
                if known is not None and known.answer is None:
                    found.append(known)
                elif known is not None:
                    del waiting[question_id]
        return found[::-1]

    def between(self, view: StateView) -> list[QuestionState]:
        """Return the newest questions of departments to each other, the newest first."""
        with self._lock:
            self._follow(view)
            turns = zip_longest(*map(reversed, self._between.values()))
            ids = [each for each in chain(*turns) if each is not None]
        known = (question(view, each) for each in islice(ids, READ_MAX))
        return sorted(filter(None, known), key=lambda each: each.act.height, reverse=True)

    def offices(self, view: StateView, portal: str) -> list[str]:
        """Return the departments that people asked through a portal."""
        with self._lock:
            self._follow(view)
            return sorted(self._offices.get(portal, ()))

    def _follow(self, view: StateView) -> None:
        """Take in the questions since the last call."""
        for known in self._since(view):
            asked, by = known.asked, known.act.department
            is_persons = asked.topic == TOPIC
            if is_persons:
                self._offices.setdefault(by, set()).add(asked.department)
            else:
                self._between.setdefault(by, deque(maxlen=READ_MAX)).append(known.question_id)
            if known.answer is None:
                waiting = self._open.setdefault(asked.department, {})
                waiting[known.question_id] = by, is_persons
            self._read += 1

    def _since(self, view: StateView) -> Iterator[QuestionState]:
        start = _LIST + self._read.to_bytes(8, "big")
        for _, question_id in view.reader.scan(start, _LIST + b"\xff" * 8):
            known = question(view, question_id)
            assert known is not None, "a listed question is in the state"
            yield known
