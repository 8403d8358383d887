"""The event loop on which nodes run, for tests that run a node or a part of one."""

import asyncio
import gc
from collections.abc import Coroutine
from typing import Any, TypeVar

import uvloop

Result = TypeVar("Result")


def run(main: Coroutine[Any, Any, Result]) -> Result:
    """As `asyncio.run`, but on uvloop; no task may end with a fault that nobody hears of.

    asyncio's own loop (CPython 3.11) may leave a connection that was being greeted when its node
    stopped to the garbage collector. A stream that was reset keeps that in a future which asyncio
    itself reads before the collector takes it, unless the collector comes to the future first.
    """
    unheard: list[str] = []

    def hear(_: object, said: dict[str, Any]) -> None:
        if not isinstance(said.get("exception"), ConnectionResetError):
            unheard.append(repr(said))

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.get_loop().set_exception_handler(hear)
        result = runner.run(main)
        gc.collect()
    assert unheard == [], unheard
    return result
