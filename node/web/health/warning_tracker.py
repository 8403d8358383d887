"""Decides when a health check is worth a line in the log and an email.

A check with a deadline is announced at once. Any other must first last for `SETTLE_S`, so that an
election or another department's restart alerts nobody.
"""

import time
from collections.abc import Iterable

import structlog

from contracts.calendars import DAY_MS
from node.web.health.checks import HealthCheck

SETTLE_S = 60.0

log = structlog.get_logger("concordat")


class WarningTracker:
    """Tracks how long each current warning has lasted. Use it only on the event loop."""

    def __init__(self) -> None:
        self._since_s: dict[tuple[str, str], float] = {}
        self._logged_day: dict[str, int] = {}

    def select(self, checks: Iterable[HealthCheck]) -> list[HealthCheck]:
        """Return the checks to announce, given all checks of the node."""
        now_s = time.monotonic()
        warnings = [check for check in checks if check.state != "ok"]
        # Not by key: a peer that keeps changing the remedy must not keep the check from settling.
        subjects = {(check.name, check.department) for check in warnings}
        self._since_s = {subject: self._since_s.get(subject, now_s) for subject in subjects}
        return [
            check
            for check in warnings
            if check.due_ms is not None
            or now_s - self._since_s[check.name, check.department] >= SETTLE_S
        ]

    def log(self, checks: Iterable[HealthCheck], *, now_ms: int) -> None:
        """Log each check to announce, once a day for as long as it lasts."""
        today, warnings = now_ms // DAY_MS, self.select(checks)
        for check in warnings:
            if self._logged_day.get(check.key) != today:
                log.warning(
                    "a health check needs attention",
                    check=check.name,
                    state=check.state,
                    detail=check.text,
                    remedy=check.remedy,
                )
        self._logged_day = {check.key: today for check in warnings}
