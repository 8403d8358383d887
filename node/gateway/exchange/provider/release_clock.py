"""Reads the clocks and the ledger state for the release gate, which does no I/O itself."""

import time

from contracts.consortium import get_setting
from node.gateway.exchange.provider.release_gate import GateContext, ReleaseGate
from node.replication.runtime.node import Node

_CLOCK_ID = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""A monotonic clock that, where available, keeps running while the machine is suspended."""


class ReleaseClock:
    """Measures release windows: the time after a receipt's submission in which data may be sent."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def monotonic_s(self) -> float:
        """Return the monotonic time, which includes suspension where the system allows."""
        return time.clock_gettime(_CLOCK_ID)

    def monotonic_ms(self) -> int:
        """Return the monotonic time in milliseconds."""
        return int(self.monotonic_s() * 1_000)

    def remaining_s(self, gate: ReleaseGate) -> float:
        """Return the seconds until the gate's window expires; negative if it has expired."""
        window_ms = get_setting(self._node.executed_view(), "release-window-ms")
        return (window_ms - (self.monotonic_ms() - gate.submitted_ms)) / 1000

    def context(self) -> GateContext:
        """Return the current state and times. They are valid for this loop iteration only."""
        return GateContext(
            view=self._node.executed_view(),
            certified_height=self._node.events.certified_height,
            now_ms=self._node.ledger_clock.now_ms(),
            monotonic_ms=self.monotonic_ms(),
        )
