"""Nodes go on hold after a large clock jump or a long shutdown, and resume without a restart."""

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support import event_loop
from support.minimal_consortium import DOCUMENT, DRAFT, create_configs
from support.runbook_commands import page_command

from contracts.calendars import DAY_MS
from contracts.catalogue import DatasetOffer
from node.admin import disaster_recovery
from node.admin.commands import main as concordat_node
from node.admin.doctor import run_checks
from node.admin.server.wiring import run_node
from node.config import load_config
from node.errors import ClockUnconfirmed
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.replica.ports import Accepted
from node.replication.runtime import clock_guard
from node.system.trusted_time import ClockReading
from node.web.handlers.context import DepartmentContext
from node.web.handlers.node_status import get_not_ready_reason
from node.web.handlers.problems import Problem
from node.web.http.availability import check_in_service
from node.web.http.metrics import render_metrics

pytestmark = pytest.mark.slow

NAMES = ("health", "housing", "tourism")


class SystemClock:
    """Makes the system clock of all nodes run `days_ahead`. `time.time` stays right."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.days_ahead = 0
        time_ns = time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() + self.days_ahead * DAY_MS * 10**6)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SystemClock:
    monkeypatch.setattr(clock_guard, "POLL_INTERVAL_S", 0.05)
    return SystemClock(monkeypatch)


@asynccontextmanager
async def running(paths: Sequence[Path]) -> AsyncIterator[list[DepartmentContext]]:
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(run_node(load_config(path))) for path in paths]


async def wait_until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():
            await asyncio.sleep(0.02)


async def write(department: DepartmentContext) -> int:
    """Get a record certified, and return its height."""
    offer = DatasetOffer(f"homes-{secrets.token_hex(4)}", "internal", "open", False)
    record = department.signer.build(UnsignedRecord(DRAFT.kind, offer, "desk", document=DOCUMENT))
    outcome = await department.node.submit(record.to_bytes(), wait="certified", timeout_s=60)
    assert isinstance(outcome, Accepted), outcome
    return outcome.height


async def run_and_write(paths: Sequence[Path]) -> None:
    async with running(paths) as departments:
        for department in departments:
            await department.node.clock_guard.wait_until_trusted()
            await write(department)


def confirm_time(path: Path, typed: str = "y\n") -> Result:
    _, *arguments = page_command("concordat-node confirm-time")
    return CliRunner().invoke(concordat_node, [*arguments, "--config", str(path)], input=typed)


def assert_reports_hold(department: DepartmentContext) -> None:
    assert "confirm-time" in (get_not_ready_reason(department) or "")
    assert not department.health.is_healthy
    assert b"concordat_clock_unconfirmed 1" in render_metrics(department)
    with pytest.raises(Problem) as refused:
        check_in_service(department.node, "/v1/exchanges")
    assert refused.value.kind == "clock-unconfirmed"


def test_jump_while_running_reaches_no_block(tmp_path: Path, clock: SystemClock) -> None:
    async def scenario() -> None:
        async with running(create_configs(tmp_path, "housing")) as (department,):
            node = department.node
            await write(department)
            record = department.signer.build(DRAFT).to_bytes()
            last_index = node.replica.raft.last_index
            clock.days_ahead = 4_018
            pending = asyncio.create_task(node.submit(record, wait="certified", timeout_s=60))
            await wait_until(lambda: "clock-unconfirmed" in node.alarms.codes)
            assert_reports_hold(department)
            with pytest.raises(ClockUnconfirmed):
                department.signer.build(DRAFT)
            assert node.replica.raft.last_index == last_index
            clock.days_ahead = 0
            assert isinstance(await pending, Accepted)
            assert node.tip().time_ms <= time.time() * 1_000
            await wait_until(lambda: not node.alarms.codes)

    event_loop.run(scenario())


def test_jump_below_the_limit_is_reported_at_once(tmp_path: Path, clock: SystemClock) -> None:
    async def scenario() -> None:
        async with running(create_configs(tmp_path, "housing")) as (department,):
            await write(department)
            for days in (0, 1):
                clock.days_ahead = days
                [check] = (x for x in department.health.live_checks() if x.name == "clocks")
                assert ("has jumped ahead" in check.text) == bool(days)

    event_loop.run(scenario())


def test_leader_on_hold_follows_others_without_signing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with running(create_configs(tmp_path, *NAMES)) as departments:
            await write(departments[0])
            other, third, leader = sorted(departments, key=lambda each: each.node.replica.is_leader)
            node = leader.node
            with monkeypatch.context() as patch:
                now_ms = other.node.clock.now_ms
                patch.setattr(node.clock, "read", lambda: ClockReading(2 * now_ms(), now_ms()))
                height = await write(other)
                await wait_until(lambda: node.events.certified_height >= height)
                assert node.replica._cosigner.signed_height < height
            await third.node.stop()
            await write(leader)  # needs its vote and its signature

    event_loop.run(scenario())


def test_operators_end_long_shutdown(tmp_path: Path, clock: SystemClock) -> None:
    paths = create_configs(tmp_path, "health", "housing")
    clock.days_ahead = 30
    assert confirm_time(paths[0]).exit_code == 0

    async def scenario() -> None:
        async with running(paths) as (health, housing):
            await wait_until(lambda: "clocks: housing" in (get_not_ready_reason(health) or ""))
            assert_reports_hold(housing)
            assert "30.0 days earlier" in confirm_time(paths[1]).output
            await write(health)

    event_loop.run(scenario())


def test_voters_clocks_confirm_time_on_idle_ledger(tmp_path: Path, clock: SystemClock) -> None:
    *others, late = create_configs(tmp_path, *NAMES)

    async def scenario() -> None:
        clock.days_ahead = 7
        for path in others:
            confirm_time(path)
            text = path.read_text(encoding="utf-8")  # without a leader, there is no block
            path.write_text(text.replace("[rpc]", "[rpc]\nelection_ticks = 9999"), encoding="utf-8")
        async with running([*others, late]) as (_, _, department):
            assert department.node.clock.is_on_hold
            await wait_until(lambda: not department.node.clock.is_on_hold)
            assert department.node.events.certified_height == 0

    event_loop.run(scenario())


def test_short_downtimes_are_saved(tmp_path: Path, clock: SystemClock) -> None:
    paths = create_configs(tmp_path, "housing")
    for clock.days_ahead in (1, 2):
        event_loop.run(run_and_write(paths))
    assert "(0.0 days earlier)" in confirm_time(paths[0], "n\n").output


def test_ledger_replaces_lost_file(tmp_path: Path, clock: SystemClock) -> None:
    paths = create_configs(tmp_path, "housing")

    async def scenario() -> None:
        await run_and_write(paths)
        (tmp_path / "housing" / "keys" / "trusted-time").unlink()
        clock.days_ahead = 4_018
        async with running(paths) as (department,):
            await wait_until(lambda: "clock-unconfirmed" in department.node.alarms.codes)
            clock.days_ahead = 0
            await write(department)

    event_loop.run(scenario())


def test_doctor_reports_stopped_node_until_confirmed(tmp_path: Path, clock: SystemClock) -> None:
    (path,) = create_configs(tmp_path, "housing")
    clock.days_ahead = 7
    for typed, state in (("n\n", "failed"), ("y\n", "ok")):
        confirm_time(path, typed)
        assert [check.state for check in run_checks(path) if check.name == "clocks"] == [state]


def test_wrong_clock_does_not_date_successor_ledger(tmp_path: Path, clock: SystemClock) -> None:
    paths = create_configs(tmp_path, "health", "housing")
    event_loop.run(run_and_write(paths))
    health, housing = map(load_config, paths)
    clock.days_ahead = 4_018
    draft = disaster_recovery.draft_genesis(health, suspended=())
    assert draft.genesis.created_ms <= time.time() * 1_000
    confirm_time(paths[0])
    with pytest.raises(ClockUnconfirmed):
        disaster_recovery.sign(housing, disaster_recovery.draft_genesis(health, suspended=()))
