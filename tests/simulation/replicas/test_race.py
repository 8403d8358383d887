"""The release gate is safe in races with revocations and withdrawals; a faulty gate is caught."""

from collections import Counter

import pytest

from node.gateway.exchange.provider.release_gate import (
    GateContext,
    PendingRevocations,
    ReleaseGate,
)
from node.replication.peers.rpc import RpcError
from simulation.replicas.race import WINDOW_MS, run_races


def check_races(runs: range) -> None:
    """Check that no run sends forbidden data and that every kind of outcome occurs."""
    counts: Counter[str] = Counter()
    races = 0
    for run in runs:
        print(f"run {run}")
        outcomes = run_races(run)
        races += outcomes.races
        counts += outcomes.counts
        assert (outcomes.late_ms or 0) <= WINDOW_MS
    assert races > 30 * len(runs)
    for kind in ("complete", "receipt grant-revoked", "stopped grant-revoked between chunks"):
        assert counts[kind] > 2 * len(runs), kind
    for when in ("at once", "between chunks"):
        assert counts[f"stopped consent-required {when}"] > len(runs), when
    for fault in ("paused", "killed", "cut off"):
        assert counts[f"fault {fault}"] > 0, fault


@pytest.mark.slow
def test_no_data_is_released_after_revocation() -> None:
    check_races(range(10))


@pytest.mark.extended
def test_no_data_is_released_after_revocation_with_random_seeds(seed: int) -> None:
    check_races(range(seed, seed + 100))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("missed", "message"),
    [
        ("grant-revoked", "by a node that has"),
        ("consent-required", "executed the withdrawal"),
        ("release-window-expired", "after the window"),
        ("not-certified", "no certificate"),
    ],
)
def test_gate_that_skips_rule_is_caught(missed: str, message: str) -> None:
    class FaultyGate(ReleaseGate):
        """A gate that ignores one stop reason."""

        def _find_stop_reason(
            self, context: GateContext, pending_revocations: PendingRevocations
        ) -> RpcError | None:
            found = super()._find_stop_reason(context, pending_revocations)
            return None if found is not None and found.code == missed else found

    with pytest.raises(AssertionError, match=message):
        for seed in range(20):
            run_races(seed, release=FaultyGate)
