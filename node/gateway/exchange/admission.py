"""Admission control for exchanges: a node starts only as many as it has CPU time for.

An event loop advances all of its tasks together, so with too many, all of them are late. The excess
therefore waits here, before anything is signed, verified or read, or else it is shed.

1. An exchange needs a slot to start. Callers that wait for one are served round-robin.
2. It holds the slot until it ends, but for at most `LEASE_TICKS` iterations of the event loop.
   One that needs more is waiting for a source or another node. So slots are scarce only while the
   loop itself is slow. Slow sources are the job of `provider.bulkhead`.
3. The number of slots adapts, so that each is held for about `HOLD_TARGET_S`.
4. A request is shed if it would start too late for its own deadline: on arrival if that can be
   predicted, and otherwise in the queue. A request that finds a free slot is never shed.

`AdmissionQueue` decides, and reads no clock. `AdmissionController` runs it on the event loop.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass
from statistics import fmean

from cachetools import LRUCache

from node.replication.runtime.metrics import Metrics

SLOTS_MIN, SLOTS_MAX = 16, 256
"""With fewer slots, too few receipts share the cost of a block, and the capacity falls."""

HOLD_TARGET_S = 0.5
"""Long enough for receipts to be batched, and short enough to keep the node responsive."""

TICK_S = 0.002
"""A tick takes this long on an idle event loop, and one iteration on a busy one."""

TICK_S_MAX = 0.25
"""A longer tick is a pause of the process, which says nothing about its capacity."""

LEASE_TICKS = 64
"""Must exceed the number of iterations that a lookup takes on a saturated event loop."""

SAMPLES_MAX = 32
"""The expected hold time is the mean of this many of the latest ones."""

ESTIMATES_TTL_S = 2.0
"""After this long without load, the measurements of the previous load are forgotten."""

DURATIONS_MAX = 1_024
"""For this many callers, the duration of the latest exchange is remembered."""


@dataclass(eq=False, slots=True)
class Ticket:
    """One request's claim to a slot.

    Attributes:
        due_s: The request's deadline.
        on_decision: Called once the request is admitted or shed.
        needs_s: How long it is expected to take, if it has to wait.
        started_s: When it was admitted, or None if it was not.
    """

    caller: str
    due_s: float
    on_decision: Callable[[], None]
    needs_s: float = 0.0
    started_s: float | None = None


class AdmissionQueue:
    """The slots of a node, and the requests that wait for them.

    Invariant: `_queues` has only non-empty queues, in serving order, and none if a slot is free.
    `limits.exchanges_in_flight_max` bounds their length.
    """

    def __init__(self) -> None:
        self._slots = float(SLOTS_MIN)
        self._queues: OrderedDict[str, deque[Ticket]] = OrderedDict()
        self._leases: dict[Ticket, tuple[int, float]] = {}  # `_ticks` and `_ticked_s` at the start
        self._ticks = 0
        self._ticked_s = 0.0
        self._pause_ended_s = 0.0
        self._estimates_expire_s = 0.0
        self._hold_times: deque[float] = deque([0.0], maxlen=SAMPLES_MAX)
        self._durations: LRUCache[str, float] = LRUCache(DURATIONS_MAX)

    @property
    def needs_ticks(self) -> bool:
        """True if slots may become scarce. Under a lighter load, no timer has to run."""
        return len(self._leases) > SLOTS_MIN // 2

    def add(self, ticket: Ticket, now_s: float) -> None:
        """Admit, queue or shed a new request."""
        if not self.needs_ticks and now_s > self._estimates_expire_s:
            self._slots = SLOTS_MIN
            self._durations.pop(ticket.caller, None)
            self._hold_times = deque([0.0], maxlen=SAMPLES_MAX)
        left_s = ticket.due_s - now_s
        if len(self._leases) < self._slots:
            self._start(ticket, now_s)
        elif self.would_shed(ticket.caller, left_s=left_s):
            ticket.on_decision()
        else:
            ticket.needs_s = self._estimate_duration_s(ticket.caller, left_s)
            self._queues.setdefault(ticket.caller, deque()).append(ticket)

    def remove(self, ticket: Ticket, now_s: float) -> None:
        """Forget a request that has ended or stopped waiting."""
        if ticket.started_s is not None:
            if ticket.started_s >= self._pause_ended_s:
                self._durations[ticket.caller] = now_s - ticket.started_s
            if ticket in self._leases:
                self._end_lease(ticket)
                self._dispatch(now_s)
        elif ticket in self._queues.get(ticket.caller, ()):
            self._dequeue(ticket)

    def tick(self, now_s: float, *, elapsed_s: float) -> None:
        """Count a tick that took `elapsed_s`, and pass on the slots whose leases have expired."""
        self._ticks += 1
        self._ticked_s += min(elapsed_s, TICK_S_MAX)
        if elapsed_s > TICK_S_MAX:
            self._pause_ended_s = now_s
        self._estimates_expire_s = now_s + ESTIMATES_TTL_S
        for ticket, (first_tick, _) in list(self._leases.items()):
            if self._ticks < first_tick + LEASE_TICKS:
                break
            self._end_lease(ticket)
        self._dispatch(now_s)

    def would_shed(self, caller: str, *, left_s: float) -> bool:
        """Return True if a new request would have to wait too long for a deadline in `left_s`."""
        if len(self._leases) < self._slots:
            return False
        hold_s = fmean(self._hold_times)
        rounds = len(self._queues.get(caller, ())) + 1
        ahead = sum(min(len(queue), rounds) for queue in self._queues.values())
        wait_s = ahead * hold_s / self._slots  # Little's law
        # Exchanges end in batches, so a slot may come one hold time later than expected.
        return wait_s + hold_s + self._estimate_duration_s(caller, left_s) > left_s

    def _estimate_duration_s(self, caller: str, left_s: float) -> float:
        # The source needs time too. The cap keeps one that hangs from looking like an overload.
        latest_s = min(self._durations.get(caller, 0.0), left_s / 2)
        return max(fmean(self._hold_times), latest_s)

    def _start(self, ticket: Ticket, now_s: float) -> None:
        self._leases[ticket] = self._ticks, self._ticked_s
        ticket.started_s = now_s
        ticket.on_decision()

    def _end_lease(self, ticket: Ticket) -> None:
        _, started_s = self._leases.pop(ticket)
        hold_s = self._ticked_s - started_s
        self._hold_times.append(hold_s)
        # The limit at most doubles or halves per round of requests.
        change = max(1 - hold_s / HOLD_TARGET_S, -0.5)
        if change < 0 or self._queues:
            self._slots = min(max(self._slots + change, SLOTS_MIN), SLOTS_MAX)

    def _dispatch(self, now_s: float) -> None:
        while self._queues and len(self._leases) < self._slots:
            caller, queue = next(iter(self._queues.items()))
            self._queues.move_to_end(caller)
            ticket = queue[0]
            self._dequeue(ticket)
            if now_s + max(ticket.needs_s, fmean(self._hold_times)) < ticket.due_s:
                self._start(ticket, now_s)
            else:
                ticket.on_decision()

    def _dequeue(self, ticket: Ticket) -> None:
        self._queues[ticket.caller].remove(ticket)
        if not self._queues[ticket.caller]:
            del self._queues[ticket.caller]


class AdmissionController:
    """Admits the exchanges of all of a node's departments, as consumers and as providers."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._queue = AdmissionQueue()
        self._loop = asyncio.get_running_loop()
        self._is_ticking = False

    async def acquire(self, caller: str, *, due_s: float) -> Ticket | None:
        """Wait for a slot. Return a ticket to `release`, or None if the request is shed.

        Args:
            due_s: The request's deadline, on the event loop's clock.
        """
        decided = asyncio.Event()
        ticket = Ticket(caller, due_s, on_decision=decided.set)
        self._queue.add(ticket, self._loop.time())
        self._schedule_tick()
        if not decided.is_set():
            timer = self._loop.call_at(due_s, decided.set)
            try:
                await decided.wait()
            except asyncio.CancelledError:
                self.release(ticket)
                raise
            finally:
                timer.cancel()
        if ticket.started_s is None:
            self.release(ticket)
            self._metrics.exchanges_shed.inc()
            return None
        return ticket

    def shed_early(self, caller: str, *, left_s: float) -> bool:
        """Return True, and count the request as shed, if `acquire` would shed it at once."""
        is_shed = self._queue.would_shed(caller, left_s=left_s)
        if is_shed:
            self._metrics.exchanges_shed.inc()
        return is_shed

    def release(self, ticket: Ticket) -> None:
        """Report that an exchange has ended."""
        self._queue.remove(ticket, self._loop.time())

    def _schedule_tick(self) -> None:
        if self._queue.needs_ticks and not self._is_ticking:
            self._is_ticking = True
            self._loop.call_later(TICK_S, self._tick, self._loop.time())

    def _tick(self, scheduled_s: float) -> None:
        now_s = self._loop.time()
        self._is_ticking = False
        self._queue.tick(now_s, elapsed_s=now_s - scheduled_s)
        self._schedule_tick()
