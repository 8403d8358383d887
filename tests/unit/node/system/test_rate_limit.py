"""`node.system.rate_limit`: a sender's work keeps its pace."""

from node.system.rate_limit import RateLimiter


def test_work_runs_ahead_of_the_clock_by_a_burst_and_an_idle_time_earns_nothing() -> None:
    pace = RateLimiter(burst_s=2.0)
    for now_s in (-50.0, 1_000.0):
        waits = []
        for _ in range(5):
            waits.append(pace.wait_s(now_s))
            pace.spend(now_s, 1.0)
        assert waits == [0, 0, 0, 1, 2]
        assert (pace.wait_s(now_s + 2), pace.wait_s(now_s + 3)) == (1, 0)
