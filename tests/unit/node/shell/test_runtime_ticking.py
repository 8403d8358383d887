"""`node.shell.runtime`: a replica gets the ticks that have passed, together if it rested."""

from types import SimpleNamespace
from typing import Any

import pytest

from node.shell.runtime import Node

TICK_S = 0.05


@pytest.mark.parametrize(
    ("rest", "passed", "given"),
    [
        (0, 1, 1),
        (0, 0.95, 1),  # a timer may be a bit early
        (10, 11, 11),
        (10, 3.5, 3),
        (0, 500, 2),  # the process stood still, and its leader may have spoken
        (10, 500, 10),
    ],
)
def test_a_replica_gets_the_ticks_that_have_passed(rest: int, passed: float, given: int) -> None:
    ticks: list[Any] = []
    node: Any = SimpleNamespace(
        _loop=SimpleNamespace(time=lambda: 100 + passed * TICK_S),
        _ticked_s=100.0,
        _ticks=0,
        config=SimpleNamespace(rpc=SimpleNamespace(tick_ms=TICK_S * 1_000)),
        replica=SimpleNamespace(rest_ticks=rest, tick=None),
        watch=SimpleNamespace(look=lambda: None),
        _input=ticks.append,
    )
    Node._count_ticks(node)
    assert len(ticks) == node._ticks == given
    Node._count_ticks(node)
    assert len(ticks) == given, "each passes once"
