"""A cache of one slow result, which is recomputed for a bounded share of the time."""

import time
from collections.abc import Callable
from threading import Lock

IDLE_RATIO = 3
"""Ratio of the time for which a result is reused to the time that it took to compute."""


class ThrottledCache[Result]:
    """Caches a slow result, and limits the share of time spent recomputing it.

    After each computation, the result is reused for `IDLE_RATIO` times as long as it took.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._cached: tuple[Result] | None = None  # in a tuple, because a result may be None
        self._fresh_until_s = 0.0

    def get(self, compute: Callable[[], Result]) -> Result:
        """Return the cached value, recomputing it if it is stale. Errors of `compute` propagate.

        While one thread recomputes, the others get the stale value, or block if there is none.
        """
        is_first = self._cached is None
        if self._lock.acquire(blocking=is_first):
            try:
                started_s = time.monotonic()
                if self._cached is None or started_s >= self._fresh_until_s:
                    self._cached = (compute(),)
                    now_s = time.monotonic()
                    self._fresh_until_s = now_s + IDLE_RATIO * (now_s - started_s)
            finally:
                self._lock.release()
        assert self._cached is not None, "without a cached value, the caller waits for the lock"
        return self._cached[0]
