"""The set of alarms that are currently raised on a node."""

from collections import deque

import structlog

from node.replica.ports import Alarm

EVENTS_MAX = 100
"""Limit of the events that a node remembers. The oldest go."""


log = structlog.get_logger("concordat")


class Alarms:
    """The alarms of one node. Safe from any thread."""

    def __init__(self) -> None:
        self._events: deque[str] = deque(maxlen=EVENTS_MAX)
        self._states: dict[tuple[str, str], str] = {}

    @property
    def texts(self) -> list[str]:
        """Events, oldest first, then the current states, each as "code: detail"."""
        return [*self._events, *self._states.values()]

    def of(self, *codes: str) -> list[str]:
        """Return the details of all alarms with one of these codes, oldest first."""
        pairs = (text.partition(": ") for text in self.texts)
        return [detail for code, _, detail in pairs if code in codes]

    @property
    def codes(self) -> list[str]:
        """The codes of all alarms, each once, the oldest first."""
        return list(dict.fromkeys(text.partition(": ")[0] for text in self.texts))

    def about(self, code: str) -> list[str]:
        """Return the things that have the state `code` now."""
        return [thing for known, thing in self._states if known == code]

    def happened(self, alarm: Alarm) -> None:
        """Add an event, which nothing later undoes."""
        self._events.append(f"{alarm.code}: {alarm.detail}")
        log.error("alarm", code=alarm.code, detail=alarm.detail)

    def stands(self, alarm: Alarm, *, about: str = "", asked: bool = False) -> None:
        """Begin or update a state, which lasts until `is_over`. It is logged when it begins.

        about: the peer, folder or other thing with this state. Its newest detail counts. asked: log
        it each time, because a person waits for the result.
        """
        place = (alarm.code, about)
        begins = place not in self._states
        self._states[place] = f"{alarm.code}: {alarm.detail}"
        if begins or asked:
            log.error("alarm", code=alarm.code, detail=alarm.detail)

    def is_over(self, code: str, *, about: str = "") -> None:
        """End a state, if it lasts."""
        if self._states.pop((code, about), None) is not None:
            log.info("alarm is over", code=code, about=about)
