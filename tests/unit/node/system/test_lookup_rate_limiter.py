"""`lookup_rate_limiter`: the limit on data subjects' lookups."""

from node.system.lookup_rate_limiter import LOOKUPS_MAX, RATE_WINDOW_MS, LookupRateLimiter


def test_lookup_rate_limit_resets_one_hour_after_first_lookup() -> None:
    looks = LookupRateLimiter()
    assert [looks.acquire("ada", 5) for _ in range(LOOKUPS_MAX)] == [0] * LOOKUPS_MAX
    assert looks.acquire("ada", 1_005) == RATE_WINDOW_MS - 1_000
    assert looks.acquire("ben", 1_005) == 0
    assert looks.acquire("ada", 5 + RATE_WINDOW_MS) == 0


def test_each_period_has_its_own_quota() -> None:
    limiter = LookupRateLimiter()
    for period in range(13):
        assert not any(limiter.acquire("ada", 5, period) for _ in range(LOOKUPS_MAX))
    assert all(limiter.acquire("ada", 5, period) for period in range(13))
