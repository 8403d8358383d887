"""Races between revocations and exchanges: many interleavings, and gates that lack a rule."""

from collections import Counter

import pytest

from node.exchange.release_gate import GateContext, PendingRevocations, ReleaseGate, StopReason
from sim.race import WINDOW_MS, run_races


def race(runs: range) -> None:
    """Check that no run sends forbidden data, and that every possible event happened."""
    counts: Counter[str] = Counter()
    races = 0
    for run in runs:
        print(f"run {run}")
        raced = run_races(run)
        races += raced.races
        counts += raced.counts
        assert (raced.late_ms or 0) <= WINDOW_MS
    assert races > 30 * len(runs)
    for kind in ("complete", "receipt grant-revoked", "stopped grant-revoked between chunks"):
        assert counts[kind] > 2 * len(runs), kind
    for fault in ("paused", "killed", "cut off"):
        assert counts[f"fault {fault}"] > 0, fault


def test_nothing_leaves_that_a_revocation_forbids() -> None:
    race(range(10))


@pytest.mark.extended
def test_nothing_leaves_that_a_revocation_forbids_in_any_races(seed: int) -> None:
    race(range(seed, seed + 100))


@pytest.mark.parametrize(
    ("missed", "spoken"),
    [
        ("grant-revoked", "by a node that has"),
        ("release-window-expired", "after the window"),
        ("not-certified", "no certificate"),
    ],
)
def test_a_gate_that_misses_a_rule_is_caught(missed: str, spoken: str) -> None:
    class Blind(ReleaseGate):
        """A gate that ignores one reason."""

        def _check(self, moment: GateContext, endings: PendingRevocations) -> StopReason | None:
            found = super()._check(moment, endings)
            return None if found is not None and found.code == missed else found

    with pytest.raises(AssertionError, match=spoken):
        for seed in range(20):
            run_races(seed, release=Blind)
