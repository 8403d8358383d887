"""`periodic`: intervals, retries and shutdown of background tasks."""

import asyncio
from contextlib import suppress

import pytest
from structlog.testing import capture_logs

from node.system import periodic
from node.system.periodic import DONE, RETRY_S, background_tasks, run_periodically


def test_interval_depends_on_result_of_each_step(monkeypatch: pytest.MonkeyPatch) -> None:
    results: list[float | Exception | None] = [None, 7.0, RuntimeError("broken"), None, DONE]
    pauses: list[float] = []

    async def step() -> float | None:
        result = results.pop(0)
        if isinstance(result, Exception):
            raise result
        return result

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    with capture_logs() as lines:
        asyncio.run(run_periodically(step, interval_s=2.0, delay_s=1.0))
    assert pauses == [1.0, 2.0, 7.0, RETRY_S, 2.0]
    assert [line["error"] for line in lines] == ["broken"]


def test_failed_worker_is_restarted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(periodic, "RETRY_S", 0.0)
    failures, restarted = [RuntimeError("broken")], asyncio.Event()

    async def worker() -> None:
        if failures:
            raise failures.pop()
        restarted.set()

    async def scenario() -> None:
        async with asyncio.timeout(60), background_tasks([worker]):
            await restarted.wait()

    asyncio.run(scenario())


def test_exit_awaits_every_cleanup_and_keeps_the_error_of_the_body() -> None:
    started, cleaned_up = asyncio.Event(), asyncio.Event()

    async def failing_cleanup() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            raise RuntimeError("broken")

    async def slow_cleanup() -> None:
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            for _ in range(10):
                await asyncio.sleep(0)
            cleaned_up.set()

    async def scenario() -> None:
        with pytest.raises(KeyError):
            async with background_tasks([failing_cleanup, slow_cleanup]):
                await started.wait()
                raise KeyError
        assert cleaned_up.is_set()

    asyncio.run(scenario())


def test_shutdown_ends_a_task_whose_step_has_swallowed_the_cancellation() -> None:
    """In Python 3.11, `asyncio.wait_for` does that if the result arrives at the same moment."""
    started, repeated = asyncio.Event(), asyncio.Event()

    async def step() -> float | None:
        if started.is_set():
            repeated.set()
            return DONE
        started.set()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        return None

    async def main() -> None:
        async with background_tasks([lambda: run_periodically(step, interval_s=0)]):
            await started.wait()

    asyncio.run(main())
    assert not repeated.is_set()
