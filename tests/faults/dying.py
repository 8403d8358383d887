"""A node that kills itself at one point: `dying.py POINT concordat-node run …`.

SIGKILL, in the middle of the product's own code, as if somebody had pulled the plug there:

    chunk         the provider has let the third chunk of a release go
    acknowledge   the consumer holds the content and its certified receipt, and says nothing yet
"""

import os
import runpy
import signal
import sys
from collections.abc import Sequence
from typing import Any

from node.exchange.acknowledger import Acknowledger
from node.exchange.provider import Provider

CHUNKS = 3


def die(*_given: Any, **_named: Any) -> Any:
    """Ends this process at once."""
    os.kill(os.getpid(), signal.SIGKILL)


def _chunk() -> None:
    honest = Provider._pass_gate
    left = 0

    def pass_gate(self: Provider, exchange: Any, number: int, *prefix: bytes) -> Sequence[bytes]:
        nonlocal left
        left += 1
        if left > CHUNKS:
            die()
        return honest(self, exchange, number, *prefix)

    Provider._pass_gate = pass_gate  # type: ignore[method-assign]


def _acknowledge() -> None:
    Acknowledger.acknowledge = die  # type: ignore[method-assign]


POINTS = {"chunk": _chunk, "acknowledge": _acknowledge}


def main(point: str, program: list[str]) -> None:
    """Runs the program as if it had been called directly."""
    POINTS[point]()
    sys.argv = program
    runpy.run_path(program[0], run_name="__main__")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
