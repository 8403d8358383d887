"""The production replica under faults, on virtual time. `make test-sim` runs other seeds."""

import pytest

from simulation.replicas.fault_descriptions import DESCRIPTIONS
from simulation.replicas.modes import MODES
from simulation.replicas.runs import STEPS, run_seed
from simulation.replicas.seeds import Stats, kinds_of, missing_kinds, run_range

BATCH_SIZE = 8


@pytest.mark.parametrize("first", range(0, 16, BATCH_SIZE))
@pytest.mark.slow
def test_invariants_hold_under_crash_faults(first: int) -> None:
    """A3. An auditor accuses an honest node that has crashed."""
    stats = run_range(range(first, first + BATCH_SIZE), mode="crash")
    assert stats.failures == []
    assert stats.steps >= BATCH_SIZE * STEPS
    assert stats.counts["delivery"] >= 0.4 * stats.steps
    assert stats.counts["accusation"] == 0


def test_crash_run_is_deterministic() -> None:
    assert run_seed(7, steps=500).digest() == run_seed(7, steps=500).digest()


def test_every_fault_kind_has_description() -> None:
    assert {kind for mode in MODES for kind in kinds_of(mode)} == set(DESCRIPTIONS)


def test_fault_kind_that_never_occurs_is_reported() -> None:
    stats = Stats()
    assert "clock-jump" in missing_kinds(stats, "crash")
    stats.counts["clock-jump"] = 1
    assert "clock-jump" not in missing_kinds(stats, "crash")
