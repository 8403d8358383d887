"""Runs a test's coroutine on the event loop implementation that nodes use."""

import asyncio
import gc
from collections.abc import Coroutine
from typing import Any

import uvloop


def run[Result](main: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine on uvloop, and fail if any task's exception went unhandled.

    asyncio's default loop (CPython 3.11) can leak a connection that was mid-handshake when its node
    stopped. `ConnectionResetError` is ignored: a reset stream stores it in a future, and the
    garbage collector may finalize that future before asyncio retrieves the exception.
    """
    unhandled: list[str] = []

    def on_exception(_: object, context: dict[str, Any]) -> None:
        if not isinstance(context.get("exception"), ConnectionResetError):
            unhandled.append(repr(context))

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.get_loop().set_exception_handler(on_exception)
        result = runner.run(main)
        gc.collect()
    assert unhandled == [], unhandled
    return result
