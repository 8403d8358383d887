"""Converts elapsed time into Raft ticks."""

import asyncio
from collections.abc import Callable

EARLY_TOLERANCE = 0.1
"""Fraction of a period by which a timer may fire early and still count as a tick."""


class Ticker:
    """A tick timer that lets an idle replica sleep through several periods.

    A wake-up costs more than a tick, so an idle node receives its ticks in batches.

    Args:
        on_lag: Receives the delay in seconds whenever ticks are so late that some are dropped.

    Attributes:
        idle: True if the timer may skip periods. Elapsed ticks must then be delivered before any
            other input.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        period_s: float,
        on_timer: Callable[[], None],
        on_lag: Callable[[float], None],
    ) -> None:
        self.idle = False
        self._loop = loop
        self._period_s = period_s
        self._on_timer = on_timer
        self._on_lag = on_lag
        self._timer: asyncio.TimerHandle | None = None
        self._last_tick_s = loop.time()

    @property
    def started(self) -> bool:
        """True once the timer has been scheduled."""
        return self._timer is not None

    def start(self, *, idle_ticks: int) -> None:
        """Count time from now, and schedule the first wake-up."""
        self._last_tick_s = self._loop.time()
        self.schedule(idle_ticks=idle_ticks)

    def schedule(self, *, idle_ticks: int) -> None:
        """Replace the next wake-up with one that skips `idle_ticks` periods (0 or more)."""
        self.cancel()
        self.idle = idle_ticks > 0
        due_s = self._last_tick_s + (1 + idle_ticks) * self._period_s
        self._timer = self._loop.call_at(due_s, self._on_timer)

    def cancel(self) -> None:
        """Cancel the next wake-up."""
        if self._timer is not None:
            self._timer.cancel()

    def take_elapsed(self, *, idle_ticks: int) -> int:
        """Return the number of ticks since the last call, at most `idle_ticks + 2`.

        The cap keeps a process that was suspended from starting an election before it has read
        its leader's messages.
        """
        now_s = self._loop.time()
        elapsed = int((now_s - self._last_tick_s) / self._period_s + EARLY_TOLERANCE)
        if elapsed > 2 + idle_ticks:
            self._on_lag((elapsed - 1 - idle_ticks) * self._period_s)
            self._last_tick_s = now_s
            return max(2, idle_ticks)
        self._last_tick_s += elapsed * self._period_s
        return elapsed
