"""Rate limiting by the cost of work."""


class RateLimiter:
    """A limit of work over time: the generic cell rate algorithm (ITU-T I.371, Annex A).

    Each piece of work costs seconds. The sum may run ahead of the clock by at most `burst_s`, plus
    the last piece. All times are seconds of the caller's clock, which only runs forward.
    """

    __slots__ = ("_burst_s", "_paid_s")

    def __init__(self, burst_s: float) -> None:
        self._burst_s = burst_s
        self._paid_s = float("-inf")

    def wait_s(self, now_s: float) -> float:
        """Return the seconds until the next piece may begin, 0 if it may begin now."""
        return max(0.0, self._paid_s - self._burst_s - now_s)

    def spend(self, now_s: float, cost_s: float) -> None:
        """Count a piece of work, cost_s ≥ 0. An idle time before it earns nothing."""
        self._paid_s = max(self._paid_s, now_s) + cost_s
