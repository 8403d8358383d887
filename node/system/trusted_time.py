"""A wall clock that refuses to follow large forward jumps (docs/internals/decisions/0052).

A node keeps a *trusted time*, and compares the system clock with it at every reading. "The limit"
is `CLOCK_JUMP_MS_MAX`.

1. The trusted time advances with the monotonic clock, and is saved next to the node's keys.
2. While the system clock is ahead of it by more than the limit, the node is *on hold*. Readers then
   get the trusted time, so the suspect time reaches no block, record or deadline.
3. Within the limit, the trusted time follows the system clock, so drift and downtimes do not add
   up. A running node follows forwards only at `CATCH_UP_RATE`, so repeated jumps do add up.
4. The trusted time does not follow a system clock that is behind by more than the limit. Correcting
   that clock therefore causes no hold.
5. During a hold, a time that a quorum of voters has reached becomes trusted if it is beyond the
   limit. An earlier one may stem from a jump that this node followed itself.
"""

import fcntl
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from contracts.periods import CLOCK_JUMP_MS_MAX
from ledger.timestamps import LATEST_MS
from node.system.files import remove_temporary_files, write_atomically

CATCH_UP_RATE = 4
"""Seconds per second that the trusted time gains on the system clock: 36 hours in 9 hours."""


def system_time_ms() -> int:
    """Return the unchecked time of the system clock, in Unix milliseconds."""
    return time.time_ns() // 1_000_000


def _monotonic_ms() -> int:
    # This excludes suspension, whose length is only as reliable as the hardware clock.
    return time.monotonic_ns() // 1_000_000


class ClockReading(NamedTuple):
    """The system clock and the trusted time at one instant, in Unix milliseconds."""

    system_ms: int
    trusted_ms: int

    @property
    def is_on_hold(self) -> bool:
        """True if the system clock is too far ahead to be used (rule 2)."""
        return self.system_ms - self.trusted_ms > CLOCK_JUMP_MS_MAX

    @property
    def is_far_behind(self) -> bool:
        """True if the system clock is too far behind to be followed (rule 4)."""
        return self.trusted_ms - self.system_ms > CLOCK_JUMP_MS_MAX

    @property
    def now_ms(self) -> int:
        """The time to use: the system clock's, or the trusted time during a hold."""
        return self.trusted_ms if self.is_on_hold else self.system_ms


class GuardedClock:
    """The clock that all parts of a node read. Thread-safe.

    Args:
        trusted_ms: The trusted time when the node last ran.
        trust_system_clock: Follow every jump, and never go on hold.
    """

    def __init__(self, trusted_ms: int, *, trust_system_clock: bool = False) -> None:
        self._lock = threading.RLock()
        self._trust_system_clock = trust_system_clock
        self._trusted_ms = self._read_at_ms = 0
        self.reset(trusted_ms)

    def now_ms(self) -> int:
        """Return Unix time in milliseconds. During a hold, it may be far in the past."""
        return self.read().now_ms

    @property
    def is_on_hold(self) -> bool:
        """True while the system clock is too far ahead of the trusted time."""
        return self.read().is_on_hold

    def read(self) -> ClockReading:
        """Advance the trusted time, and return it with the system clock's time."""
        with self._lock:
            system_ms = system_time_ms()
            elapsed_ms = _monotonic_ms() - self._read_at_ms
            self._read_at_ms += elapsed_ms
            self._trusted_ms += elapsed_ms
            lead_ms = system_ms - self._trusted_ms
            if self._trust_system_clock:
                self._trusted_ms = system_ms
            elif abs(lead_ms) <= CLOCK_JUMP_MS_MAX:
                self._trusted_ms += min(lead_ms, CATCH_UP_RATE * elapsed_ms)
            return ClockReading(system_ms, self._trusted_ms)

    def reset(self, trusted_ms: int) -> None:
        """Continue from a saved or confirmed time. A difference within the limit is downtime."""
        with self._lock:
            system_ms = system_time_ms()
            is_within_limit = abs(system_ms - trusted_ms) <= CLOCK_JUMP_MS_MAX
            self._trusted_ms = system_ms if is_within_limit else trusted_ms
            self._read_at_ms = _monotonic_ms()

    def on_quorum_time(self, time_ms: int) -> None:
        """Take note of a Unix time that a quorum of voters has reached (rule 5)."""
        with self._lock:
            reading = self.read()
            if reading.is_on_hold and time_ms > reading.trusted_ms + CLOCK_JUMP_MS_MAX:
                self._trusted_ms = min(time_ms, reading.system_ms)


class TrustedTimeFile:
    """The saved trusted time: Unix milliseconds in decimal, in the node's keys directory.

    Both the running node and `confirm-time` write it. Writes raise `Unavailable` or `OSError`.
    """

    def __init__(self, keys: Path) -> None:
        self.path = keys / "trusted-time"

    def read(self) -> int | None:
        """Return the saved time, or None if the file is missing, unreadable or damaged."""
        try:
            time_ms = int(self.path.read_bytes())
        except OSError, ValueError:
            return None
        return time_ms if 0 <= time_ms <= LATEST_MS else None

    def write(self, time_ms: int) -> None:
        """Save a time that the operator has set or confirmed."""
        with self._locked():
            self._replace(time_ms)

    def compare_and_set(self, expected_ms: int | None, time_ms: int) -> bool:
        """Save a time if `read` still returns `expected_ms`, and return whether it did."""
        with self._locked():
            if self.read() != expected_ms:
                return False
            self._replace(time_ms)
            return True

    def _replace(self, time_ms: int) -> None:
        remove_temporary_files(self.path)
        write_atomically(self.path, f"{time_ms}\n".encode(), mode=0o600)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        directory = os.open(self.path.parent, os.O_RDONLY)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)
            yield
        finally:
            os.close(directory)
