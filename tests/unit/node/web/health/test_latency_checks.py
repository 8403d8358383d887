"""Slow fsyncs and elections: their log lines, and the cause and remedy that the checks name."""

import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from structlog.testing import capture_logs

from consensus.types import Role
from ledger.types import NodeId
from node.config import RpcSection, load_config
from node.replication.runtime.election_monitor import BURST_LINES, LINE_INTERVAL_S, ElectionMonitor
from node.replication.runtime.metrics import Metrics
from node.replication.storage import fsync_monitor
from node.replication.storage.fsync_monitor import (
    STALLED_S,
    WINDOW_S,
    FsyncMonitor,
    SlowDisk,
    Store,
)
from node.system.logs import LINES_PER_MINUTE_MAX
from node.web.health.latency_checks import check_disk_latency, check_elections

HOUSING, HEALTH = NodeId(bytes(32)), NodeId(b"\x01" * 32)


class Monitors:
    """Both monitors, on a clock that the test advances."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.metrics = Metrics()
        self.fsyncs = FsyncMonitor(
            self.metrics.store_write, election_timeout_s=0.5, clock=lambda: self.now_s
        )
        departments = {HOUSING: "housing", HEALTH: "health"}
        self.elections = ElectionMonitor(
            self.metrics.leader_changes, departments.__getitem__, term=0, clock=lambda: self.now_s
        )

    def fsync(self, *durations_s: float, store: Store = "ledger") -> SlowDisk | None:
        for duration_s in durations_s:
            with self.fsyncs.measure(store):
                self.now_s += duration_s
        return self.fsyncs.get_slow_disk(store)


def test_disk_is_slow_after_repeated_slow_fsyncs_until_they_age_out() -> None:
    monitors = Monitors()
    assert monitors.fsync(0.125, 0.75, 0.75) is None
    assert monitors.fsync(0.75) == SlowDisk(0.75, exceeds_timeout=True)
    assert monitors.fsync(0.125) == SlowDisk(0.75)
    assert monitors.fsync(0.125, store="vault") is None
    monitors.now_s += WINDOW_S
    assert monitors.fsync() is None
    count = "concordat_store_write_seconds_count"
    assert monitors.metrics.registry.get_sample_value(count, {"store": "ledger"}) == 5


def test_log_of_slow_fsyncs_is_rate_limited() -> None:
    with capture_logs() as lines:
        Monitors().fsync(*[0.5] * 121)
    assert len(lines) == LINES_PER_MINUTE_MAX + 1
    assert (lines[-1]["duration_ms"], lines[-1]["suppressed"]) == (500, 110)


def test_fsync_that_has_not_returned_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monitors, logged, events = Monitors(), threading.Event(), []

    def warning(event: str, **_: object) -> None:
        events.append(event)
        logged.set()

    monkeypatch.setattr(fsync_monitor, "WATCHDOG_INTERVAL_S", 0.001)
    monkeypatch.setattr(fsync_monitor, "log", SimpleNamespace(warning=warning))
    monitors.fsyncs.start()
    with monitors.fsyncs.measure("vault"):
        monitors.now_s += STALLED_S
        assert logged.wait(60) and events[0] == "disk sync has stalled"
        assert monitors.fsyncs.get_slow_disk("vault") == SlowDisk(STALLED_S, is_stalled=True)
        monitors.fsyncs.stop()
    assert monitors.fsync(store="vault") == SlowDisk(STALLED_S)


def test_elections_are_logged_with_term_and_department() -> None:
    monitors = Monitors()
    with capture_logs() as lines:
        monitors.elections.observe(Role.FOLLOWER, 1, HEALTH)
        monitors.elections.observe(Role.FOLLOWER, 1, HEALTH)
        monitors.elections.observe(Role.PRE_CANDIDATE, 1, None)
        monitors.elections.observe(Role.FOLLOWER, 1, HEALTH)
        monitors.elections.observe(Role.LEADER, 2, HOUSING)
    assert [(line["event"], line["term"], line.get("leader")) for line in lines] == [
        ("leader elected", 1, "health"),
        ("leader lost", 1, "health"),
        ("election campaign started", 1, None),
        ("leader reachable again", 1, "health"),
        ("leader changed", 2, "housing"),
    ]
    assert monitors.metrics.registry.get_sample_value("concordat_leader_changes_total") == 2


def test_election_storm_gives_a_bounded_log_that_ends_with_the_leader() -> None:
    monitors = Monitors()
    with capture_logs() as lines:
        for term in range(1, 500):
            monitors.elections.observe(Role.CANDIDATE, term, None)
        monitors.elections.record_lag(0.5)
        monitors.now_s += 1
        assert monitors.elections.leaderless_s == 1
        monitors.elections.observe(Role.FOLLOWER, 500, HEALTH)
        monitors.now_s += LINE_INTERVAL_S
        monitors.elections.observe(Role.FOLLOWER, 500, HEALTH)
    assert len(lines) == BURST_LINES + 2 and lines[-1]["event"] == "leader elected"
    assert len(lines) + lines[-1]["suppressed"] == 500 == monitors.elections.recent_elections
    assert (monitors.elections.longest_lag_s, monitors.elections.leaderless_s) == (0.5, 0)
    monitors.now_s += WINDOW_S
    assert (monitors.elections.recent_elections, monitors.elections.longest_lag_s) == (0, 0)


@pytest.mark.parametrize(
    ("store", "disk", "state", "remedy"),
    [
        ("ledger", SlowDisk(0.7, exceeds_timeout=True), "failed", "rpc.election_ticks = 70 "),
        ("ledger", SlowDisk(0.3), "warning", "rpc.election_ticks = 30 "),
        ("ledger", SlowDisk(4.0, exceeds_timeout=True), "failed", "Move node.data"),
        ("ledger", SlowDisk(9.0, is_stalled=True), "failed", "dmesg"),
        ("vault", SlowDisk(0.7, exceeds_timeout=True), "warning", "Move node.spool"),
    ],
)
def test_longer_timeout_is_suggested_only_if_it_helps(
    tmp_path: Path, store: Store, disk: SlowDisk, state: str, remedy: str
) -> None:
    (tmp_path / "node.toml").write_text('[node]\ndepartment = "housing"')
    [check] = check_disk_latency(load_config(tmp_path / "node.toml"), {store: disk})
    assert check.state == state and remedy in check.remedy
    assert ("election_ticks" in check.remedy) == ("election_ticks" in remedy)


@pytest.mark.parametrize(
    ("observed", "cause", "remedy"),
    [
        ({"elections": 4, "lag_s": 3.0, "leaderless_s": 4.0}, "4 in the last minute", ""),
        ({"elections": 5, "lag_s": 3.0, "has_slow_disk": True}, "a slow disk", "slow disk"),
        ({"elections": 5, "lag_s": 0.8}, "paused for up to 800 ms", "election_ticks = 80 "),
        ({"elections": 5, "lag_s": 0.1}, "found no cause", "ping"),
        ({"elections": 5, "lag_s": 0.8, "unreachable_voters": ["tax"]}, "voters: tax", "`peers`"),
        ({"leaderless_s": 7.0}, "no leader for 7 s", "ping"),
    ],
)
def test_cause_of_elections_is_named(observed: dict[str, Any], cause: str, remedy: str) -> None:
    quiet = {"elections": 0, "leaderless_s": 0.0, "lag_s": 0.0, "has_slow_disk": False}
    check = check_elections(RpcSection(), **({"unreachable_voters": []} | quiet | observed))
    assert cause in check.text and remedy in check.remedy
    assert check.state == ("warning" if remedy else "ok")
