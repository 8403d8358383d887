"""`trusted_time`: which clock changes cause a hold, and what ends it."""

from pathlib import Path

import pytest

from node.system import trusted_time
from node.system.trusted_time import GuardedClock, TrustedTimeFile

HOUR_MS = 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS
START_MS = 1_800_000_000_000


class Machine:
    """A machine whose system clock is `error_ms` ahead of the true time."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.true_ms = START_MS
        self.error_ms = self._uptime_ms = 0
        monkeypatch.setattr(trusted_time, "system_time_ms", lambda: self.true_ms + self.error_ms)
        monkeypatch.setattr(trusted_time, "_monotonic_ms", lambda: self._uptime_ms)
        self.clock = GuardedClock(START_MS)

    def run(self, duration_ms: int) -> None:
        self.true_ms += duration_ms
        self._uptime_ms += duration_ms
        self.clock.read()

    def switch_off(self, duration_ms: int) -> None:
        saved_ms = self.clock.read().trusted_ms
        self.true_ms += duration_ms
        self._uptime_ms = 0
        self.clock = GuardedClock(saved_ms)


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    return Machine(monkeypatch)


def test_jump_up_to_36_hours_is_followed(machine: Machine) -> None:
    machine.error_ms = 36 * HOUR_MS
    assert machine.clock.now_ms() == START_MS + 36 * HOUR_MS


def test_larger_jump_is_never_handed_out(machine: Machine) -> None:
    machine.error_ms = 36 * HOUR_MS + 1
    assert machine.clock.now_ms() == machine.true_ms
    machine.run(YEAR_MS)
    machine.switch_off(0)
    assert machine.clock.is_on_hold and machine.clock.now_ms() == machine.true_ms


def test_correction_ends_hold_of_any_length(machine: Machine) -> None:
    machine.error_ms = 11 * YEAR_MS
    machine.run(100 * HOUR_MS)
    machine.error_ms = 0
    assert not machine.clock.is_on_hold


def test_short_downtimes_do_not_add_up(machine: Machine) -> None:
    for _ in range(100):
        machine.run(1_000)
        machine.switch_off(35 * HOUR_MS)
        assert not machine.clock.is_on_hold


def test_nightly_suspension_and_drift_do_not_add_up(machine: Machine) -> None:
    for _ in range(1_000):
        machine.run(8 * HOUR_MS)
        machine.true_ms += 16 * HOUR_MS
        machine.error_ms += 600_000
        assert not machine.clock.is_on_hold


def test_repeated_jumps_add_up_even_if_certified(machine: Machine) -> None:
    machine.error_ms = 30 * HOUR_MS
    machine.run(HOUR_MS)
    block_ms = machine.clock.now_ms()
    machine.error_ms = 60 * HOUR_MS
    machine.clock.on_quorum_time(block_ms)
    assert machine.clock.is_on_hold


def test_corrected_jump_does_not_widen_limit(machine: Machine) -> None:
    for error_hours in (30, 0, 37):
        machine.error_ms = error_hours * HOUR_MS
        machine.run(24 * HOUR_MS)
    assert machine.clock.is_on_hold


@pytest.mark.parametrize("behind_ms", [30 * HOUR_MS, 37 * HOUR_MS, 3 * YEAR_MS, START_MS])
def test_correcting_slow_clock_causes_no_hold(machine: Machine, behind_ms: int) -> None:
    machine.error_ms = -behind_ms
    machine.switch_off(60_000)
    machine.run(100 * HOUR_MS)
    machine.error_ms = 0
    assert not machine.clock.is_on_hold


@pytest.mark.parametrize(("age_hours", "is_on_hold"), [(0, False), (35, False), (37, True)])
def test_only_recent_quorum_time_ends_hold(
    machine: Machine, age_hours: int, is_on_hold: bool
) -> None:
    machine.switch_off(YEAR_MS)
    machine.clock.on_quorum_time(machine.true_ms - age_hours * HOUR_MS)
    assert machine.clock.is_on_hold == is_on_hold


def test_trial_follows_any_jump(machine: Machine) -> None:
    clock = GuardedClock(0, trust_system_clock=True)
    machine.error_ms = YEAR_MS
    assert clock.now_ms() == START_MS + YEAR_MS


@pytest.mark.parametrize("content", [b"", b"\xff\0", b"-1", b"9" * 30])
def test_damaged_file_has_no_time(tmp_path: Path, content: bytes) -> None:
    file = TrustedTimeFile(tmp_path)
    file.path.write_bytes(content)
    assert file.read() is None


def test_periodic_save_does_not_overwrite_confirmation(tmp_path: Path) -> None:
    file = TrustedTimeFile(tmp_path)
    assert file.compare_and_set(None, 1)
    file.write(START_MS)
    assert not file.compare_and_set(1, 2)
    assert file.read() == START_MS
