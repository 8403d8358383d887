"""Runs a node that kills itself at a crash point: `crash_points.py POINT concordat-node run …`.

The node sends itself SIGKILL from inside the product code. The points are:

    chunk         the provider has released the third chunk of a result
    acknowledge   the consumer has the content and certified receipt, but has not acknowledged
"""

import os
import runpy
import signal
import sys
from collections.abc import Sequence
from typing import Any

from node.gateway.exchange.consumer.acknowledger import Acknowledger
from node.gateway.exchange.provider.server import Provider

CHUNKS = 3


def crash(*_args: Any, **_kwargs: Any) -> Any:
    """Kill this process immediately."""
    os.kill(os.getpid(), signal.SIGKILL)


def _crash_after_chunks() -> None:
    original = Provider._pass_gate
    calls = 0

    def pass_gate(self: Provider, exchange: Any, part: Any) -> Sequence[bytes]:
        nonlocal calls
        calls += 1
        if calls > CHUNKS:
            crash()
        return original(self, exchange, part)

    Provider._pass_gate = pass_gate  # type: ignore[method-assign]


def _crash_before_acknowledgement() -> None:
    Acknowledger.acknowledge = crash  # type: ignore[method-assign]


POINTS = {"chunk": _crash_after_chunks, "acknowledge": _crash_before_acknowledgement}


def main(point: str, command: list[str]) -> None:
    """Install the crash point and run the command as if it had been invoked directly."""
    POINTS[point]()
    sys.argv = command
    runpy.run_path(command[0], run_name="__main__")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
