"""`shield` passes on every outcome, and leaves a handled exception out of the log."""

import asyncio

import pytest

from node.system.futures import shield


def test_cancelled_waiter_affects_neither_the_others_nor_the_log() -> None:
    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        logged: list[object] = []
        loop.set_exception_handler(lambda _, context: logged.append(context))
        lookup: asyncio.Future[None] = loop.create_future()
        impatient, patient = shield(lookup), shield(lookup)
        impatient.cancel()
        await asyncio.sleep(0)

        lookup.set_exception(OSError("unknown host"))

        with pytest.raises(OSError, match="unknown host"):
            await patient
        assert logged == []

    asyncio.run(scenario())


def test_result_and_cancellation_reach_the_waiter() -> None:
    async def scenario() -> None:
        assert await shield(asyncio.create_task(asyncio.sleep(0, "done"))) == "done"
        task = asyncio.create_task(asyncio.Event().wait())
        waiter = shield(task)
        task.cancel()
        await asyncio.wait([waiter])
        assert waiter.cancelled()

    asyncio.run(scenario())
