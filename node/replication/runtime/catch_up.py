"""Whether a node has caught up with the ledger, and its progress until then.

A new or restored node serves nothing from its ledger until it has caught up for the first time
(`node.replication.sync.first_sync`). The store records that, so a node that restarts without a
quorum still serves reads.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

from node.errors import LocalizedText

STARTUP_GRACE_S = 5.0
"""Seconds after the start during which requests wait. A new ledger needs only an election."""

START_CONDITIONS_WAIT_S = STARTUP_GRACE_S + 2.0
"""Seconds that a request waits for `start_conditions`, which may use up the grace period."""

ESTIMATE_AFTER_S = 2.0
"""Seconds of progress from which the remaining time is estimated."""


class CatchUp:
    """Tracks how far a node is from the highest block that it has heard of. Not thread-safe.

    Attributes:
        completed: Set once the node has caught up for the first time, in any run.
        blocks_behind: Blocks that other nodes have reported, and this one lacks.
        preparations: Awaited in order once a new node has the whole ledger, before it serves.
        start_conditions: Awaited after every start, before the node serves clients from its ledger.
    """

    def __init__(self, *, is_completed: bool, clock: Callable[[], float] = time.monotonic) -> None:
        self.completed = asyncio.Event()
        if is_completed:
            self.completed.set()
        self.blocks_behind = 0
        self.preparations: list[Callable[[], Awaitable[None]]] = []
        self.start_conditions: list[asyncio.Event] = []
        self._height = 0
        self._clock = clock
        self._started_s = clock()
        self._peak_blocks, self._peak_s = 0, clock()

    def observe(self, *, height: int, known_height: int) -> None:
        """Record this node's height, and the ledger's as far as this node knows it."""
        self._height = height
        self.blocks_behind = max(0, known_height - height)
        if not 0 < self.blocks_behind < self._peak_blocks:
            self._peak_blocks, self._peak_s = self.blocks_behind, self._clock()

    @property
    def remaining_s(self) -> float | None:
        """Estimated seconds until the gap is closed, or None if it has not been shrinking."""
        elapsed_s = self._clock() - self._peak_s
        gained_blocks = self._peak_blocks - self.blocks_behind
        if elapsed_s < ESTIMATE_AFTER_S or not gained_blocks:
            return None
        return self.blocks_behind * elapsed_s / gained_blocks

    def describe_progress(self) -> str:
        """Say how far a node that is behind has come. Anyone may see this."""
        if not self.blocks_behind:
            return LocalizedText(
                "this node cannot confirm yet that its ledger is up to date; the members may not "
                "have admitted it, or too few voters may be running"
            )
        return LocalizedText(
            "this node is catching up with the ledger: block %(height)s of %(total)s; estimated "
            "time left: %(estimate)s",
            height=self._height,
            total=self._height + self.blocks_behind,
            estimate=_format_estimate(self.remaining_s),
        )

    async def wait_during_startup(self) -> bool:
        """Return whether the node has caught up, waiting for that during `STARTUP_GRACE_S`."""
        if not self.completed.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(self._started_s + STARTUP_GRACE_S - self._clock()):
                    await self.completed.wait()
        return self.completed.is_set()

    async def wait_for_start_conditions(self) -> bool:
        """Return whether all `start_conditions` are met, after waiting briefly for them."""
        with suppress(TimeoutError):
            while self.start_conditions:
                await asyncio.wait_for(self.start_conditions[0].wait(), START_CONDITIONS_WAIT_S)
                self.start_conditions = [x for x in self.start_conditions if not x.is_set()]
        return not self.start_conditions


def _format_estimate(seconds: float | None) -> str:
    if seconds is None:
        return LocalizedText("unknown")
    if seconds < 2 * 3_600:
        return LocalizedText("%(count)s min", count=math.ceil(seconds / 60))
    return LocalizedText("%(count)s h", count=round(seconds / 3_600))
