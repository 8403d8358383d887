"""Loads and saves a node's trusted time, and reports a hold (see `node.system.trusted_time`)."""

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import suppress

import structlog

from ledger.errors import LedgerError
from ledger.timestamps import format_time
from node.alarms import Alarm
from node.config import Config
from node.errors import ClockUnconfirmed, LocalizedText, NodeError, Unavailable
from node.replication.credentials.identity import load_genesis
from node.system.active_alarms import Alarms
from node.system.periodic import run_periodically
from node.system.threads import in_thread
from node.system.trusted_time import ClockReading, GuardedClock, TrustedTimeFile, system_time_ms

POLL_INTERVAL_S = 1.0
"""Seconds between two checks whether a hold has begun or can end."""

SAVE_INTERVAL_S = 60.0
"""Seconds between two saves. At a restart, the time since the last one counts as downtime."""

HOLD_REMEDY = LocalizedText(
    "If the clock is wrong, correct it. If it is right, for example after a long shutdown, run "
    "`concordat-node confirm-time`. The node then resumes by itself."
)

log = structlog.get_logger("concordat")


def describe_hold(reading: ClockReading) -> str:
    """Return why a node is on hold, with both times."""
    return LocalizedText(
        "this node is on hold: its clock shows %(clock)s, more than 36 hours after the last time "
        "that it trusts, %(trusted)s",
        clock=format_time(reading.system_ms),
        trusted=format_time(reading.trusted_ms),
    )


def read_saved_clock(config: Config) -> ClockReading | None:
    """Read the clock from outside the node, or return None if no trusted time is saved."""
    system_ms = system_time_ms()
    if config.node.trust_clock:
        return ClockReading(system_ms, system_ms)
    trusted_ms = TrustedTimeFile(config.path(config.node.keys)).read()
    if trusted_ms is None:
        return None
    with suppress(NodeError, LedgerError):  # the consortium may not be founded yet
        genesis = load_genesis(config.path(config.node.genesis))
        trusted_ms = max(trusted_ms, genesis.genesis.created_ms)
    return ClockReading(system_ms, trusted_ms)


def read_guarded_time_ms(config: Config) -> int:
    """Return the Unix time that the node would use, for commands that store a timestamp."""
    reading = read_saved_clock(config)
    return system_time_ms() if reading is None else reading.now_ms


class ClockGuard:
    """Connects a node's clock to its file, its alarms and the other voters.

    Args:
        genesis_ms: The time of the genesis, which is trusted because the founders signed it.
        get_quorum_time_ms: Returns the latest time that a quorum of voters is known to have
            reached. Without a saved time, the node thus trusts only its ledger and its peers.
    """

    def __init__(
        self,
        config: Config,
        alarms: Alarms,
        *,
        genesis_ms: int,
        get_quorum_time_ms: Callable[[], int],
    ) -> None:
        self._alarms = alarms
        self._get_quorum_time_ms = get_quorum_time_ms
        self._file = TrustedTimeFile(config.path(config.node.keys))
        self._saved_ms = self._file.read()
        self._save_due_s = -math.inf
        self.clock = GuardedClock(
            max(self._saved_ms or 0, genesis_ms), trust_system_clock=config.node.trust_clock
        )

    @property
    def hold_reason(self) -> str | None:
        """Why the node is on hold, or None if it is not."""
        reading = self.clock.read()
        return describe_hold(reading) if reading.is_on_hold else None

    def check(self) -> None:
        """Raise `ClockUnconfirmed` during a hold."""
        reason = self.hold_reason
        if reason is not None:
            raise ClockUnconfirmed(reason, remedy=HOLD_REMEDY)

    async def wait_until_trusted(self) -> None:
        """Wait until the node is not on hold."""
        while self.clock.is_on_hold:
            await asyncio.sleep(POLL_INTERVAL_S)

    async def run(self) -> None:
        """Call `poll` periodically until cancelled."""
        await run_periodically(self.poll, interval_s=POLL_INTERVAL_S)

    async def poll(self) -> None:
        """End a hold if the time is confirmed, save the time if that is due, and set the alarm."""
        was_on_hold = self.clock.is_on_hold
        if was_on_hold:
            self.clock.on_quorum_time(self._get_quorum_time_ms())
            if not self.clock.is_on_hold:
                self._save_due_s = -math.inf
        if was_on_hold or time.monotonic() >= self._save_due_s:
            await in_thread(self._adopt_or_save_time)
        reason = self.hold_reason
        if reason is None:
            self._alarms.clear("clock-unconfirmed")
        else:
            self._alarms.activate(Alarm("clock-unconfirmed", f"{reason}. {HOLD_REMEDY}"))

    def _adopt_or_save_time(self) -> None:
        """Adopt a time that `confirm-time` has written, or else save this node's when it is due."""
        found_ms = self._file.read()
        if found_ms is not None and found_ms != self._saved_ms:
            log.info("the operator confirmed the time", time=format_time(found_ms))
            self.clock.reset(found_ms)
            self._saved_ms = found_ms
        elif time.monotonic() >= self._save_due_s:
            self._save_due_s = time.monotonic() + SAVE_INTERVAL_S
            trusted_ms = self.clock.read().trusted_ms
            try:
                if self._file.compare_and_set(found_ms, trusted_ms):
                    self._saved_ms = trusted_ms
            except (Unavailable, OSError) as error:
                log.warning("the trusted time could not be saved", error=str(error))
