"""`rate_limit`: limiting the rate of a sender's work."""

from node.system.rate_limit import RateLimiter


def test_burst_is_allowed_and_idle_time_does_not_increase_it() -> None:
    limiter = RateLimiter(burst_s=2.0)
    for now_s in (-50.0, 1_000.0):
        waits = []
        for _ in range(5):
            waits.append(limiter.wait_s(now_s))
            limiter.spend(now_s, 1.0)
        assert waits == [0, 0, 0, 1, 2]
        assert (limiter.wait_s(now_s + 2), limiter.wait_s(now_s + 3)) == (1, 0)
