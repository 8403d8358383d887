"""The set of alarms that are currently raised on a node."""

from collections import deque

import structlog

from node.alarms import Alarm

EVENTS_MAX = 100
"""Maximum number of event alarms retained. The oldest are dropped."""


log = structlog.get_logger("concordat")


class Alarms:
    """The alarms of one node. Thread-safe.

    An alarm is either an event, which is never cleared, or a condition, which is active until it is
    cleared.
    """

    def __init__(self) -> None:
        self._events: deque[Alarm] = deque(maxlen=EVENTS_MAX)
        self._conditions: dict[tuple[str, str], Alarm] = {}

    @property
    def messages(self) -> list[str]:
        """All alarms as "code: detail": events, oldest first, then the active conditions."""
        return [f"{alarm.code}: {alarm.detail}" for alarm in self._list_alarms()]

    def get_details(self, *codes: str) -> list[str]:
        """Return the details of all alarms with one of these codes, oldest first."""
        return [alarm.detail for alarm in self._list_alarms() if alarm.code in codes]

    def group_by_department(self, code: str) -> dict[str, list[str]]:
        """Return the details of the alarms with this code, oldest first, by `Alarm.department`."""
        details: dict[str, list[str]] = {}
        for alarm in self._list_alarms():
            if alarm.code == code:
                details.setdefault(alarm.department, []).append(alarm.detail)
        return details

    @property
    def codes(self) -> list[str]:
        """The distinct codes of all alarms, oldest first."""
        return list(dict.fromkeys(alarm.code for alarm in self._list_alarms()))

    def get_subjects(self, code: str) -> list[str]:
        """Return the subjects for which the condition `code` is active."""
        return [subject for active_code, subject in self._conditions if active_code == code]

    def record_event(self, alarm: Alarm) -> None:
        """Record and log an event alarm."""
        self._events.append(alarm)
        log.error("alarm", code=alarm.code, detail=alarm.detail)

    def activate(self, alarm: Alarm, *, about: str = "", always_log: bool = False) -> None:
        """Activate a condition until `clear` is called, or update its detail.

        Args:
            about: The subject of the condition, such as a peer or a directory.
            always_log: Log even if the condition is already active, because an operator is waiting
                for the result.
        """
        key = (alarm.code, about)
        is_new = key not in self._conditions
        self._conditions[key] = alarm
        if is_new or always_log:
            log.error("alarm", code=alarm.code, detail=alarm.detail)

    def clear(self, code: str, *, about: str = "") -> None:
        """Clear a condition if it is active."""
        if self._conditions.pop((code, about), None) is not None:
            log.info("alarm cleared", code=code, about=about)

    def _list_alarms(self) -> list[Alarm]:
        return [*self._events, *self._conditions.values()]
