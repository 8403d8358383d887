"""Answers to forms, which the browser fetches by a request of its own.

A form that was not done is shown again with everything that was typed. The browser is sent to the
address of that page. So it never asks whether to send the form again when somebody goes back or
loads the page anew.
"""

import secrets
from dataclasses import dataclass
from threading import Lock

from ledger.quotas import FairEvictionIndex, first_to_go

NAME = "answer"
"""Of the answer's key in an address."""

COUNT_MAX = 1_000
BYTES_MAX = 32 * 1024 * 1024
"""Limits of the answers that are kept. People share them."""


@dataclass(frozen=True, slots=True)
class WrittenPage:
    """A page as it was written. person: whose form it answers. session_id: who may see it."""

    person: str
    session_id: str
    status: int
    page: bytes


class FormAnswers:
    """The newest answers of this node. Safe from any thread."""

    def __init__(self) -> None:
        """Begin without answers."""
        self._lock = Lock()
        self._answers: dict[str, WrittenPage] = {}
        self._shares: FairEvictionIndex[str, str] = FairEvictionIndex(
            count_max=COUNT_MAX, size_max=BYTES_MAX
        )

    def keep(self, answer: WrittenPage) -> str:
        """Keep an answer, in place of older ones if room is short: its person's first.

        Returns its key.
        """
        key = secrets.token_urlsafe(12)
        with self._lock:
            gone = self._shares.add(key, answer.person, len(answer.page))
            while key in gone and self._answers:
                people = {each: kept.person for each, kept in self._answers.items()}
                own = {each: person for each, person in people.items() if person == answer.person}
                oldest = first_to_go(own or people)
                self._shares.remove(oldest)
                del self._answers[oldest]
                gone = self._shares.add(key, answer.person, len(answer.page))
            self._answers[key] = answer
            for each in gone:
                del self._answers[each]
        return key

    def find(self, key: str, session_id: str) -> WrittenPage | None:
        """Return an answer of this session, or None if it is gone."""
        answer = self._answers.get(key)
        return answer if answer is not None and answer.session_id == session_id else None
