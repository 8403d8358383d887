"""`ticker`: elapsed time becomes ticks, in batches while the replica is idle."""

from types import SimpleNamespace
from typing import Any

import pytest

from node.replication.runtime.ticker import Ticker

TICK_S = 0.05


@pytest.mark.parametrize(
    ("rest", "passed", "given"),
    [
        (0, 1, 1),
        (0, 0.95, 1),  # a timer may fire slightly early
        (10, 11, 11),
        (10, 3.5, 3),
        (0, 500, 2),  # the process was paused and may have unread heartbeats
        (10, 500, 10),
    ],
)
def test_elapsed_time_is_converted_to_ticks(rest: int, passed: float, given: int) -> None:
    loop: Any = SimpleNamespace(time=lambda: 100.0)
    lags_s: list[float] = []
    ticker = Ticker(loop, period_s=TICK_S, on_timer=lambda: None, on_lag=lags_s.append)
    loop.time = lambda: 100 + passed * TICK_S
    assert ticker.take_elapsed(idle_ticks=rest) == given
    assert ticker.take_elapsed(idle_ticks=rest) == 0, "each tick is delivered once"
    assert lags_s == ([(passed - 1 - rest) * TICK_S] if passed == 500 else [])
