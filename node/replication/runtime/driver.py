"""Feeds inputs and ticks to the replica, and stops the node after a fatal error."""

import asyncio
from collections.abc import Callable

import structlog

from consensus.types import LogCorrupt
from ledger.errors import LedgerError
from node.errors import InternalError, NodeError
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.replica import Replica
from node.replication.runtime.election_monitor import ElectionMonitor
from node.replication.runtime.ticker import Ticker

CLOCK_CHECK_TICKS = 20
"""Ticks between two comparisons of the clocks of this node, its peers and the ledger."""

log = structlog.get_logger("concordat")


class ReplicaDriver:
    """Batches all inputs of one event loop iteration into one step of the replica.

    Invariant: while a step is scheduled, the replica is between `begin_inputs` and `end_inputs`.

    Args:
        tick_ms: Duration of a Raft tick.
        run_effects: Executes the replica's effects at the end of each step.
        on_step: Called after each step.
        check_clocks: Called every `CLOCK_CHECK_TICKS` ticks.
        should_pause: Polled before each step's inputs. While true, the replica is paused.
        should_step_down: Polled at each wake-up. If true, a leader steps down at once.
        should_transfer_leadership: Polled at each wake-up. If true, a leader starts a transfer.

    Attributes:
        failed: Resolves to the fatal error, if one occurs. Later inputs are dropped.
        step_scheduled: True between the first input of an iteration and its step.
        stopped: True after `stop`. Later inputs are dropped.
    """

    def __init__(
        self,
        replica: Replica,
        elections: ElectionMonitor,
        *,
        tick_ms: int,
        run_effects: Callable[[], None],
        on_step: Callable[[], None],
        check_clocks: Callable[[], None],
        should_pause: Callable[[], bool],
        should_step_down: Callable[[], bool],
        should_transfer_leadership: Callable[[], bool],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.failed: asyncio.Future[NodeError] = self._loop.create_future()
        self.step_scheduled = False
        self.stopped = False
        self._replica = replica
        self._elections = elections
        self._tick_s = tick_ms / 1000
        self._run_effects = run_effects
        self._on_step = on_step
        self._check_clocks = check_clocks
        self._should_pause = should_pause
        self._should_step_down = should_step_down
        self._should_transfer_leadership = should_transfer_leadership
        self._ticker = Ticker(
            self._loop, period_s=self._tick_s, on_timer=self._on_timer, on_lag=elections.record_lag
        )
        self._ticks = 0

    def start(self) -> None:
        """Start ticking."""
        self._ticker.start(idle_ticks=self._replica.idle_ticks)

    def stop(self) -> None:
        """Stop ticking and accepting inputs."""
        self.stopped = True
        self._ticker.cancel()

    def feed(self, deliver: Callable[[], None]) -> None:
        """Call `deliver`, which passes an input to the replica, and schedule a step.

        Any exception is fatal, because it may have left the replica in an inconsistent state.
        """
        if self.stopped or self.failed.done():
            return
        self.schedule_step()
        try:
            deliver()
        except Exception as error:  # noqa: BLE001 - see the docstring
            self.fail(error)

    def schedule_step(self) -> None:
        """Schedule one step for all inputs of this loop iteration."""
        if not self.step_scheduled:
            self._begin_step()
            self._loop.call_soon(self._step)
            if self._ticker.idle:
                self._feed_ticks()

    def certify_eagerly(self) -> None:
        """Make the replica certify each block immediately for a while."""
        # the replica's timers lag while idle
        if self._ticker.idle or not self._replica.certifies_eagerly:
            self.feed(self._replica.certify_eagerly)

    async def transfer_leadership(self, *, ticks_max: int) -> None:
        """Transfer leadership to another voter, waiting for at most `ticks_max` ticks."""
        if not self._ticker.started or self.failed.done():
            return
        for _ in range(ticks_max):
            self.feed(self._replica.transfer_leadership)
            if not self._replica.is_leader:
                break
            await asyncio.sleep(self._tick_s)
        await asyncio.sleep(0)

    def fail(self, error: BaseException) -> None:
        """Log a fatal error and resolve `failed` with it. Only the first error counts."""
        if self.failed.done():
            return
        match error:
            case NodeError():
                cause = error
            case LogCorrupt() | LedgerError():
                cause = StoreCorrupt(str(error))
            case _:
                cause = InternalError(f"{type(error).__name__}: {error}")
                log.error("internal error", exc_info=error)
        log.error("fatal error, stopping the node", error=str(cause), remedy=cause.remedy)
        self.failed.set_result(cause)

    def _begin_step(self) -> None:
        self.step_scheduled = True
        self._replica.begin_inputs()
        self.feed(lambda: self._replica.set_paused(self._should_pause()))

    def _step(self) -> None:
        self.step_scheduled = False
        if self.stopped or self.failed.done():
            return
        try:
            self._replica.end_inputs()
            self._run_effects()
            raft = self._replica.raft
            self._elections.observe(raft.role, raft.term, raft.leader)
            self._on_step()
            if self._ticker.idle:
                self._ticker.schedule(idle_ticks=self._replica.idle_ticks)
            if self._replica.has_more:
                self.schedule_step()
        except Exception as error:  # noqa: BLE001 - the replica's state may be inconsistent
            self.fail(error)

    def _on_timer(self) -> None:
        """Deliver the elapsed ticks, and step immediately unless a step is already scheduled."""
        if self._should_step_down():
            self.feed(self._replica.step_down)
        already_scheduled = self.step_scheduled
        if not already_scheduled:
            self._begin_step()
        self._feed_ticks()
        if self._should_transfer_leadership():
            self.feed(self._replica.transfer_leadership)
        if not already_scheduled:
            self._ticker.idle = False
            self._step()
        self._ticker.schedule(idle_ticks=self._replica.idle_ticks)

    def _feed_ticks(self) -> None:
        for _ in range(self._ticker.take_elapsed(idle_ticks=self._replica.idle_ticks)):
            self.feed(self._replica.tick)
            self._ticks += 1
            if self._ticks % CLOCK_CHECK_TICKS == 0:
                self._check_clocks()
