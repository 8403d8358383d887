"""One bulkhead per source: bounded concurrency, fair queues and load shedding.

1. At most `concurrency_max` requests hold a slot of a source. A slot is held until its thread ends,
   so a source that hangs occupies its own slots and no others.
2. One consumer may use every slot. Consumers that wait are served round-robin.
3. Searches and exports leave a quarter of the slots to lookups and calls. At most two are exports.
4. A request waits for at most half of its deadline, so that the consumer can still try another
   node. It is shed on arrival if the queue ahead of it is known to take longer.
5. If the source's latency nears the time that a request has left, the request starts only if the
   source, at its current rate, can finish it in time together with those in progress (Little's
   law). So the concurrency of an overloaded source falls to what it can serve in time, while a
   source that is merely slow is not limited. An idle source always starts a request.

Rule 5 is evaluated for each request, from measurements of the source alone. A caller's short
deadline can therefore shed only that caller's request.

Everything here runs on the event loop, and times are on its clock.
"""

import asyncio
import math
from collections import Counter, OrderedDict, deque
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Executor
from contextlib import asynccontextmanager
from contextvars import copy_context
from dataclasses import dataclass
from statistics import median_low
from typing import Literal

from node.gateway.sources.base import CONCURRENCY_MAX
from node.replication.runtime.metrics import Metrics
from node.system.futures import shield
from node.system.threads import DaemonThreadPool

NODE_SLOTS_MAX = 4 * CONCURRENCY_MAX
"""Bounds the threads and connections of all sources. An idle source may exceed it by one."""

QUEUE_LENGTH_MAX = 1_000
"""Maximum number of one consumer's requests of one workload that wait for one source."""

STALL_S = 1.0
"""A full source that has started no request for this long may hang, so its queue is kept short.

Waiting requests count against the limits of the node, which other sources need.
"""

EXPORTS_MAX = 2
"""Maximum number of concurrent exports from one source. Each takes much memory and CPU."""

SAMPLES_MIN, SAMPLES_MAX = 3, 16
"""The estimates of a source's latency and rate rest on this many of its latest responses."""

PEAK_TTL_S = 60.0
"""How long a source's highest latency is remembered. After that, more concurrency is tried."""

OVERLOAD_TTL_S = 5.0
"""How long after shedding a request the estimates are kept although the source is idle."""

GROWTH_FACTOR = 1.5
"""Latencies that rise steadily by this factor show that a queue is building up in the source."""

LATENCY_FRACTION_MAX = 0.9
"""A latency below this fraction of a request's time leaves enough to certify the receipt."""

SAFETY_FACTOR = 1.5
"""Allows for the error of an estimate, and for certifying the receipt after the read."""

Workload = Literal["short", "long", "export"]
"""A lookup or call, a search, or an export. Only the duration of the first reflects the load."""


class SourceOverloaded(Exception):
    """A request was shed before anything was sent to the source."""


class _LoadEstimator:
    """Estimates a source's latency and rate from its responses since it was last idle.

    Attributes:
        interval_s: The mean time between two responses, or 0 if it is unknown.
        latency_s: The median time of the latest requests, or 0 if it is unknown.
        peak_s: The highest recent latency, whether measured or, while it rises, extrapolated.
    """

    def __init__(self) -> None:
        self._intervals: deque[float] = deque(maxlen=SAMPLES_MAX)
        self._latencies: deque[float] = deque(maxlen=SAMPLES_MIN)
        self._finished_s = self._peak_expires_s = -math.inf
        self.interval_s = self.latency_s = self.peak_s = 0.0

    def record(self, started_s: float, finished_s: float, *, in_progress: int) -> None:
        self._intervals.append(finished_s - max(started_s, self._finished_s))
        self._latencies.append(finished_s - started_s)
        self._finished_s = finished_s
        if len(self._intervals) < SAMPLES_MIN:
            return
        # Without the longest interval, because a pause that has ended says nothing about the rate.
        self.interval_s = (sum(self._intervals) - max(self._intervals)) / (len(self._intervals) - 1)
        self.latency_s = median_low(self._latencies)
        expected_s, latencies = self.latency_s, list(self._latencies)
        if latencies == sorted(latencies) and latencies[-1] > GROWTH_FACTOR * latencies[0]:
            # Waiting until the latency has reached the deadline would make many requests late.
            expected_s = max(expected_s, SAFETY_FACTOR * in_progress * self.interval_s)
        if expected_s >= self.peak_s or finished_s >= self._peak_expires_s:
            self.peak_s, self._peak_expires_s = expected_s, finished_s + PEAK_TTL_S

    def get_limit(self, time_s: float) -> float:
        """Return the concurrency up to which a request can be expected to end within `time_s`."""
        if self.peak_s < LATENCY_FRACTION_MAX * time_s or self.interval_s <= 0:
            return math.inf
        return max(1, time_s // (SAFETY_FACTOR * self.interval_s))


@dataclass(eq=False, slots=True)
class _Request:
    """A request for a slot. `decision` becomes True if it gets one, and False if it is shed."""

    consumer: str
    workload: Workload
    timeout_s: float
    expires_s: float
    decision: asyncio.Future[bool]


class _Bulkhead:
    """The slots and queues of one source.

    Invariant: `_queues` has only non-empty queues, in serving order, and none of them could start.
    """

    def __init__(self) -> None:
        self.concurrency_max = 1
        self.estimator = _LoadEstimator()
        self._held: Counter[Workload] = Counter()
        self._timeout_s = math.inf
        self._shed_s = self._started_s = -math.inf
        self._queues: OrderedDict[tuple[str, Workload], deque[_Request]] = OrderedDict()

    @property
    def concurrency(self) -> int:
        return self._held.total()

    @property
    def limit(self) -> float:
        """The concurrency limit for a request that has the source's whole timeout."""
        if not self._held["short"]:
            return self.concurrency_max
        return min(self.concurrency_max, self.estimator.get_limit(self._timeout_s))

    @property
    def queue_length(self) -> int:
        return sum(map(len, list(self._queues.values())))

    async def acquire(self, request: _Request) -> bool:
        """Wait for a slot. Returns False if the request is shed."""
        if request.workload == "short":
            self._timeout_s = request.timeout_s
            # Soon after shedding, being idle proves nothing: other nodes may keep the source busy.
            if not self._held["short"] and _now_s() > self._shed_s + OVERLOAD_TTL_S:
                self.estimator = _LoadEstimator()
        self._dispatch()  # a reload may have added slots
        if self._has_free_slot(request.workload):
            return self._try_start(request)
        key = request.consumer, request.workload
        ahead = len(self._queues.get(key, ()))
        wait_s = self._get_wait_max_s(request, ahead)
        is_stalled = request.workload != "export" and _now_s() > self._started_s + STALL_S
        if ahead >= (self.concurrency_max if is_stalled else QUEUE_LENGTH_MAX) or wait_s <= 0:
            return False
        self._queues.setdefault(key, deque()).append(request)
        try:
            await asyncio.wait([request.decision], timeout=wait_s)
        except asyncio.CancelledError:
            if request.decision.done() and request.decision.result():
                self.release(request)
            raise
        finally:
            if not request.decision.done():
                self._queues[key].remove(request)
                if not self._queues[key]:
                    del self._queues[key]
        return request.decision.done() and request.decision.result()

    def record_response(self, started_s: float) -> None:
        self.estimator.record(started_s, _now_s(), in_progress=self._held["short"])

    def release(self, request: _Request) -> None:
        self._held[request.workload] -= 1
        self._dispatch()

    def _has_free_slot(self, workload: Workload) -> bool:
        held, long_max = self._held, max(1, self.concurrency_max * 3 // 4)
        if workload == "export" and held["export"] >= EXPORTS_MAX:
            return False
        if workload != "short" and held["long"] + held["export"] >= long_max:
            return False
        return self.concurrency < self.concurrency_max

    def _try_start(self, request: _Request) -> bool:
        limit = self.estimator.get_limit(min(_get_left_s(request), request.timeout_s))
        if request.workload == "short" and self._held["short"] >= limit:
            self._shed_s = _now_s()
            return False
        self._held[request.workload] += 1
        self._started_s = _now_s()
        return True

    def _get_wait_max_s(self, request: _Request, ahead: int) -> float:
        """Return how long a request may wait behind `ahead` others, or at most 0 to shed it."""
        left_s = _get_left_s(request)
        if request.workload != "short" or not self._held["short"]:
            return left_s / 2
        latency_s = self.estimator.latency_s
        wait_s = left_s / 2
        if latency_s < left_s:  # a higher one may be that of a hang that has ended
            wait_s = min(wait_s, left_s - SAFETY_FACTOR * latency_s)
        # Either estimate may date from another load, so the lower one is used.
        interval_s = min(self.estimator.interval_s, latency_s / self._held["short"])
        return wait_s if ahead * interval_s < wait_s else 0.0

    def _dispatch(self) -> None:
        """Give the free slots to waiting requests."""
        while key := next((k for k in self._queues if self._has_free_slot(k[1])), None):
            queue = self._queues[key]
            request = queue.popleft()
            request.decision.set_result(self._try_start(request))
            if queue:
                self._queues.move_to_end(key)
            else:
                del self._queues[key]


class Slot:
    """The right to run one blocking function against a source."""

    def __init__(self, bulkhead: _Bulkhead, request: _Request, executor: Executor) -> None:
        self._bulkhead = bulkhead
        self._request = request
        self._executor = executor
        self._is_held = True

    def run[Result](self, work: Callable[[], Result]) -> asyncio.Future[Result]:
        """Start `work` in a thread, and free the slot when it ends. Call this at most once.

        Neither cancelling the future nor leaving the slot's context stops `work`.
        """
        assert self._is_held, "a slot runs one function, inside its context"
        started_s = _now_s()
        future = asyncio.wrap_future(self._executor.submit(copy_context().run, work))
        self._is_held = False

        def finish(_: object) -> None:
            if self._request.workload == "short":
                self._bulkhead.record_response(started_s)
            self._bulkhead.release(self._request)

        future.add_done_callback(finish)
        return shield(future)

    def close(self) -> None:
        """Free the slot, unless a thread has taken it over."""
        if self._is_held:
            self._is_held = False
            self._bulkhead.release(self._request)


class Bulkheads:
    """The bulkheads of a node's sources, by dataset. A hosted one's name has its department."""

    def __init__(self, metrics: Metrics, executor: Executor | None = None) -> None:
        """Create no bulkhead yet. `executor` must start each function at once."""
        self._metrics = metrics
        self._executor = executor or DaemonThreadPool("source")
        self._bulkheads: dict[str, _Bulkhead] = {}

    @asynccontextmanager
    async def slot(
        self,
        dataset: str,
        *,
        concurrency_max: int,
        consumer: str,
        workload: Workload,
        timeout_s: float,
        remaining_s: float | None = None,
    ) -> AsyncIterator[Slot]:
        """Wait for a slot, and hold it until the context ends or `Slot.run` takes it over.

        Args:
            concurrency_max: The source's current setting, at least 1.
            timeout_s: The time that the provider allows the source for this request.
            remaining_s: The seconds that are left of the caller's deadline, if it has one.

        Raises:
            SourceOverloaded: The request was shed. The message may be told to the consumer.
        """
        loop = asyncio.get_running_loop()
        bulkhead = self._bulkheads.get(dataset) or self._create(dataset)
        bulkhead.concurrency_max = concurrency_max
        expires_s = loop.time() + (timeout_s if remaining_s is None else remaining_s)
        request = _Request(consumer, workload, timeout_s, expires_s, loop.create_future())
        is_node_full = sum(each.concurrency for each in self._bulkheads.values()) >= NODE_SLOTS_MAX
        if (is_node_full and bulkhead.concurrency) or not await bulkhead.acquire(request):
            self._metrics.source_shed.labels(dataset).inc()
            raise SourceOverloaded(
                f"the source of {dataset} has more requests than it can serve in time"
            )
        slot = Slot(bulkhead, request, self._executor)
        try:
            yield slot
        finally:
            slot.close()

    def _create(self, dataset: str) -> _Bulkhead:
        bulkhead = self._bulkheads[dataset] = _Bulkhead()
        metrics = self._metrics
        metrics.source_concurrency.labels(dataset).set_function(lambda: bulkhead.concurrency)
        metrics.source_concurrency_limit.labels(dataset).set_function(lambda: bulkhead.limit)
        metrics.source_queue_length.labels(dataset).set_function(lambda: bulkhead.queue_length)
        metrics.source_shed.labels(dataset)
        metrics.source_errors.labels(dataset)
        return bulkhead


def _get_left_s(request: _Request) -> float:
    return request.expires_s - _now_s()


def _now_s() -> float:
    return asyncio.get_running_loop().time()
