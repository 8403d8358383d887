"""`maintenance on` and `doctor` count only the voters that would keep the ledger running."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from support import event_loop
from support.minimal_consortium import create_configs, single_node, write_records

from node.admin.doctor.running_node import check_running_node
from node.admin.server import drain
from node.admin.server.wiring import run_node
from node.config import load_config
from node.errors import Unavailable
from node.web.handlers.context import DepartmentContext
from node.web.health import voters

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drain, "RECONNECT_WAIT_S", 0)
    monkeypatch.setattr(drain, "POLL_INTERVAL_S", 0.05)


async def try_drain(department: DepartmentContext, *, force: bool = False) -> str:
    """Return "drained", or the refusal."""
    try:
        assert await drain.enter_maintenance(
            department.config, timeout_s=30, force=force, on_progress=lambda _: None
        )
    except Unavailable as error:
        assert not department.node.in_maintenance
        return str(error)
    return "drained"


async def wait_for_doctor(department: DepartmentContext, state: str, text: str) -> None:
    while True:
        checks = await check_running_node(department.config, probe_all=False)
        if any((x.name, x.state) == ("voters", state) and text in x.text for x in checks):
            return
        await asyncio.sleep(0.05)


async def only_one_voter_drains(first: DepartmentContext, second: DepartmentContext) -> None:
    assert await try_drain(first) == "drained"
    assert "it is in maintenance" in await try_drain(second)
    await drain.leave_maintenance(first.config)
    assert await asyncio.gather(try_drain(first), try_drain(second)) != ["drained"] * 2
    for each in (first, second):
        await drain.leave_maintenance(each.config)


async def running_voter_signs_nothing(first: DepartmentContext, second: DepartmentContext) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(second.node.replica._cosigner, "_sign", lambda _: None)
        patch.setattr(voters, "SIGNING_LAG_MS", 600_000)
        await write_records(first, 1)
        await wait_for_doctor(first, "ok", "1 more may fail")
        patch.setattr(voters, "SIGNING_LAG_MS", 0)
        await wait_for_doctor(first, "warning", "2 of 3 working; 0 more may fail")
        assert "has not signed the recent blocks" in await try_drain(first)
        assert await try_drain(second) == "drained"
        await drain.leave_maintenance(second.config)


def test_voter_drains_only_while_the_others_are_a_quorum(tmp_path: Path) -> None:
    paths = create_configs(tmp_path, "health", "housing", "tax", "tourism", voter_count=3)

    async def scenario() -> None:
        async with asyncio.timeout(90), AsyncExitStack() as stack:
            first, third, learner = [
                await stack.enter_async_context(run_node(load_config(paths[i]))) for i in (0, 2, 3)
            ]
            async with run_node(load_config(paths[1])) as second:
                await write_records(third, 1)
                for each in (first, second):
                    await wait_for_doctor(each, "ok", "3 of 3 working; 1 more may fail")
                await only_one_voter_drains(first, second)
                await running_voter_signs_nothing(first, second)
            assert "it cannot be reached" in await try_drain(first)
            assert await try_drain(learner) == "drained"

    event_loop.run(scenario())


def test_only_voter_needs_force_and_works_while_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(voters, "SIGNING_LAG_MS", 0)

    async def scenario() -> None:
        async with asyncio.timeout(60), single_node(tmp_path) as department:
            await write_records(department, 1)
            await wait_for_doctor(department, "ok", "1 of 1 working; 0 more may fail")
            assert "it is the only voter" in await try_drain(department)
            assert await try_drain(department, force=True) == "drained"

    event_loop.run(scenario())
