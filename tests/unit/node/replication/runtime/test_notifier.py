"""`notifier`: waiting for outcomes and certificates."""

import asyncio
from collections.abc import Callable
from functools import partial

import pytest

from node.replication.replica.ports import Accepted
from node.replication.runtime.notifier import Notifier

RECORD_ID = b"r" * 32

Wait = asyncio.Task[object]


async def _cancel_while_settling(leave: Callable[[Notifier, Wait], object]) -> object:
    events = Notifier(height=0, certified_height=0)
    waiting: Wait = asyncio.create_task(
        events.wait_for_outcomes([RECORD_ID], certified=True, timeout_s=60)
    )
    await asyncio.sleep(0)
    leave(events, waiting)
    events.notify_settled(RECORD_ID, Accepted(1, 0))
    events.notify_certified(1)
    return (await asyncio.gather(waiting, return_exceptions=True))[0]


@pytest.mark.parametrize(
    "leave", [lambda _, waiting: waiting.cancel(), lambda events, _: events.stop()]
)
def test_settling_tolerates_just_cancelled_waiter(
    leave: Callable[[Notifier, Wait], object],
) -> None:
    outcome = asyncio.run(_cancel_while_settling(leave))
    assert isinstance(outcome, asyncio.CancelledError) or outcome == [None]


def test_waiting_for_certificate_triggers_on_wait_callback() -> None:
    async def waits() -> None:
        for certified in (False, True):
            asked: list[bool] = []
            events = Notifier(height=1, certified_height=0, on_wait=partial(asked.append, True))
            heights = events.heights(1, certified=certified)
            waiting = asyncio.ensure_future(anext(heights, None))
            await asyncio.sleep(0)
            assert len(asked) == certified
            events.notify_executed(2)
            assert len(asked) == 2 * certified  # still waiting, now for this block
            events.notify_certified(2)
            assert await waiting == 2
            events.notify_executed(3)
            assert len(asked) == 2 * certified  # no waiters
            await heights.aclose()

    asyncio.run(waits())
