"""The estimate of the time that a node needs to catch up."""

import pytest

from node.replication.runtime.catch_up import CatchUp


@pytest.mark.parametrize(
    ("samples", "expected"),
    [
        ([(0, 0, 9_000), (1, 10, 9_000)], "block 10 of 9000; estimated time left: unknown"),
        ([(0, 0, 9_000), (60, 1_000, 9_000)], "8 min"),
        ([(0, 0, 9_000), (3_600, 1_000, 9_000)], "8 h"),
        # The wait for the vote on its admission is not part of the rate.
        ([(0, 0, 0), (5_000, 0, 9_000), (5_060, 1_000, 9_000)], "8 min"),
        # The ledger grows meanwhile: half as fast as the node replays, or faster.
        ([(0, 0, 9_000), (60, 1_000, 9_500)], "17 min"),
        ([(0, 0, 9_000), (60, 1_000, 10_500)], "unknown"),
    ],
)
def test_estimate_follows_the_rate_at_which_the_gap_closes(
    samples: list[tuple[int, int, int]], expected: str
) -> None:
    times_s = [0]
    catch_up = CatchUp(is_completed=False, clock=lambda: times_s[-1])
    for time_s, height, known_height in samples:
        times_s.append(time_s)
        catch_up.observe(height=height, known_height=known_height)
    assert catch_up.describe_progress().endswith(f" {expected}")
