"""Measures the fsynced writes of a node's stores, and logs those that are slow or never return."""

import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from statistics import median_high
from threading import Event, Lock, Thread, get_ident
from typing import Literal, NamedTuple, get_args

import structlog
from prometheus_client import Histogram

from node.system.logs import LogRateLimiter

Store = Literal["ledger", "vault"]
"""A measured store. The vault stands for all stores in `node.spool`, which share its disk."""

WINDOW_S = 60.0
"""How long a slow fsync counts towards the health checks."""

SLOW_FSYNCS_MIN = 3
"""Number of slow fsyncs within the window from which a disk is slow. One alone is no pattern."""

SLOW_FSYNCS_MAX = 100
"""Maximum number of slow fsyncs retained per store. The oldest are dropped."""

STALLED_S = 5.0
"""Duration from which a single fsync is reported, even if it has not returned."""

WATCHDOG_INTERVAL_S = 2.0

log = structlog.get_logger("concordat")


def get_slow_threshold_s(election_timeout_s: float) -> float:
    """Return the duration from which an fsync is slow: half the election timeout, at most 1 s."""
    return min(election_timeout_s / 2, 1.0)


class SlowDisk(NamedTuple):
    """The recent slow fsyncs of one store.

    Attributes:
        duration_s: Their median duration, or the age of the fsync in progress if `is_stalled`.
        is_stalled: An fsync has been in progress for at least `STALLED_S`.
        exceeds_timeout: Each of the last `SLOW_FSYNCS_MIN` fsyncs outlasted the election timeout.
    """

    duration_s: float
    is_stalled: bool = False
    exceeds_timeout: bool = False


class FsyncMonitor:
    """The fsync durations of one node. Thread-safe.

    Args:
        histogram: Receives every duration in seconds, with the store as its label.
    """

    def __init__(
        self,
        histogram: Histogram,
        *,
        election_timeout_s: float,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._election_timeout_s = election_timeout_s
        self._slow_s = get_slow_threshold_s(election_timeout_s)
        self._clock = clock
        self._histograms = {store: histogram.labels(store) for store in get_args(Store)}
        self._lock = Lock()
        self._in_progress: dict[int, tuple[Store, float]] = {}
        self._slow: dict[Store, deque[tuple[float, float]]] = {
            store: deque(maxlen=SLOW_FSYNCS_MAX) for store in get_args(Store)
        }
        self._timeouts_in_a_row = dict.fromkeys(get_args(Store), 0)
        self._log_limiter = LogRateLimiter()
        self._stopped = Event()

    def start(self) -> None:
        """Start the watchdog. It is a thread, because a stalled fsync may block the event loop."""
        Thread(target=self._watch, name="fsync watchdog", daemon=True).start()

    def stop(self) -> None:
        """Stop the watchdog."""
        self._stopped.set()

    @contextmanager
    def measure(self, store: Store) -> Iterator[None]:
        """Measure the fsynced write that the calling thread performs in the context."""
        started_s = self._clock()
        with self._lock:
            self._in_progress[get_ident()] = store, started_s
        try:
            yield
        finally:
            now_s = self._clock()
            duration_s = now_s - started_s
            self._histograms[store].observe(duration_s)
            with self._lock:
                del self._in_progress[get_ident()]
                timed_out = duration_s > self._election_timeout_s
                self._timeouts_in_a_row[store] = timed_out * (self._timeouts_in_a_row[store] + 1)
                if duration_s >= self._slow_s:
                    self._slow[store].append((now_s, duration_s))
                    self._log("slow disk sync", store, duration_s)

    @property
    def has_slow_disk(self) -> bool:
        """True if `get_slow_disk` reports any store."""
        return any(self.get_slow_disk(store) is not None for store in self._slow)

    def get_slow_disk(self, store: Store) -> SlowDisk | None:
        """Return how slow a store's disk has been within `WINDOW_S`, or None if it was fast."""
        now_s = self._clock()
        with self._lock:
            ages_s = [now_s - start for name, start in self._in_progress.values() if name == store]
            recent_s = [took_s for end_s, took_s in self._slow[store] if now_s - end_s < WINDOW_S]
            timeouts = self._timeouts_in_a_row[store]
        if max(ages_s, default=0) >= STALLED_S:
            return SlowDisk(max(ages_s), is_stalled=True)
        if len(recent_s) >= SLOW_FSYNCS_MIN or max(recent_s, default=0) >= STALLED_S:
            return SlowDisk(median_high(recent_s), exceeds_timeout=timeouts >= SLOW_FSYNCS_MIN)
        return None

    def _watch(self) -> None:
        while not self._stopped.wait(WATCHDOG_INTERVAL_S):
            with self._lock:
                for store, started_s in self._in_progress.values():
                    if (age_s := self._clock() - started_s) >= STALLED_S:
                        self._log("disk sync has stalled", store, age_s)

    def _log(self, event: str, store: Store, duration_s: float) -> None:
        suppressed = self._log_limiter.admit(f"{event} {store}".encode(), now_s=self._clock())
        if suppressed is not None:
            log.warning(
                event,
                store=store,
                duration_ms=round(duration_s * 1000),
                expected_ms_max=round(self._slow_s * 1000),
                suppressed=suppressed,
                remedy="run `concordat-node doctor`",
            )
