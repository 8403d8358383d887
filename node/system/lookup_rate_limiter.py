"""Rate-limits data subjects' lookups."""

from cachetools import LRUCache

LOOKUPS_MAX = 30
"""Maximum number of lookups per person in `RATE_WINDOW_MS`."""

RATE_WINDOW_MS = 3_600_000

TRACKED_PEOPLE_MAX = 50_000
"""Maximum number of tracked quotas, at about 250 bytes each."""


class LookupRateLimiter:
    """Fixed-window rate limiter per person. A window starts with the first lookup.

    Lookups count against the person who signed in, not the one represented, so nobody can exhaust
    another person's quota.
    """

    def __init__(self, lookups_max: int = LOOKUPS_MAX) -> None:
        self._lookups_max = lookups_max
        self._windows = LRUCache[tuple[str, int | None], tuple[int, int]](TRACKED_PEOPLE_MAX)

    def acquire(self, principal: str, now_ms: int, period: int | None = None) -> int:
        """Count a lookup and return 0, or return the milliseconds to wait if over the limit.

        Args:
            period: A period of the access log, which has its own quota. The caller must have
                checked that it exists.
        """
        window_start_ms, count = self._windows.get((principal, period)) or (now_ms, 0)
        if not 0 <= now_ms - window_start_ms < RATE_WINDOW_MS:
            window_start_ms, count = now_ms, 0
        if count >= self._lookups_max:
            return window_start_ms + RATE_WINDOW_MS - now_ms
        self._windows[principal, period] = window_start_ms, count + 1
        return 0
