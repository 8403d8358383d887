"""Cost-based rate limiting."""


class RateLimiter:
    """A rate limiter that uses the generic cell rate algorithm (GCRA; ITU-T I.371, Annex A).

    Each operation has a cost in seconds. The total may run ahead of the clock by at most `burst_s`
    plus the cost of the last operation. All times are seconds on the caller's monotonic clock.
    """

    __slots__ = ("_burst_s", "_charged_until_s")

    def __init__(self, burst_s: float) -> None:
        self._burst_s = burst_s
        self._charged_until_s = float("-inf")

    def wait_s(self, now_s: float) -> float:
        """Return the seconds until the next operation may start, or 0 if it may start now."""
        return max(0.0, self._charged_until_s - self._burst_s - now_s)

    def spend(self, now_s: float, cost_s: float) -> None:
        """Charge the cost of an operation (`cost_s` ≥ 0). Idle time earns no credit."""
        self._charged_until_s = max(self._charged_until_s, now_s) + cost_s
