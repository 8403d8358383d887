"""The order in which a node and its features start and stop, also after a failure."""

import asyncio
from contextlib import aclosing
from unittest.mock import AsyncMock, Mock

import pytest
from support import event_loop

from node.replication.runtime.lifecycle import Lifecycle


def create_node(events: list[str]) -> Mock:
    node = Mock(clock_guard=AsyncMock(), wait_until_caught_up=AsyncMock())
    node.clock_guard.run.return_value = None
    node.failed.done.return_value = False
    node.start = AsyncMock(side_effect=lambda *_, **__: events.append("node started"))
    node.stop = AsyncMock(side_effect=lambda: events.append("node stopped"))
    return node


async def run_feature(node: Mock, events: list[str]) -> None:
    working = asyncio.Event()

    async def work() -> None:
        working.set()
        try:
            await asyncio.Event().wait()
        finally:
            events.append("worker cancelled")

    async def flush() -> None:
        events.append("flushed")

    async with aclosing(Lifecycle(node)) as lifecycle:
        lifecycle.resources.callback(events.append, "store closed")
        lifecycle.on_startup(lambda: events.append("recovered"))
        lifecycle.on_shutdown(flush)
        lifecycle.add_worker(work)
        await lifecycle.start()
        await working.wait()


def test_pending_work_is_finished_before_the_node_stops_and_stores_close_last() -> None:
    events: list[str] = []
    event_loop.run(run_feature(create_node(events), events))
    assert events == [
        "node started",
        "recovered",
        "worker cancelled",
        "flushed",
        "node stopped",
        "store closed",
    ]


def test_failed_node_does_not_wait_for_pending_work() -> None:
    events: list[str] = []
    node = create_node(events)
    node.failed.done.return_value = True
    event_loop.run(run_feature(node, events))
    assert events[2:] == ["worker cancelled", "node stopped", "store closed"]


def test_stores_are_closed_if_the_node_cannot_start() -> None:
    events: list[str] = []
    node = create_node(events)
    node.start.side_effect = OSError("the port is in use")
    with pytest.raises(OSError, match="in use"):
        event_loop.run(run_feature(node, events))
    assert events == ["node stopped", "store closed"]
