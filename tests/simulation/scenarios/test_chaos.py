"""Randomized fault injection on a cluster of consensus cores."""

import pytest

from consensus import Role
from simulation.scenarios.chaos import ChaosRun, EventRates

STEPS = 8_000
CONVERGENCE_ROUNDS_MAX = 100


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("nodes", [3, 5])
def test_invariants_hold_under_random_faults_and_cluster_converges(nodes: int, seed: int) -> None:
    run = ChaosRun(nodes, seed, EventRates(crash=0.002, cut=0.002, heal=0.01))
    for step in range(STEPS):
        run.step()
        if step % 50 == 0:
            run.cluster.check()
    assert run.delivered > STEPS / 4
    run.converge(CONVERGENCE_ROUNDS_MAX)
    drivers = run.cluster.alive
    assert len(drivers) == nodes
    assert [driver.raft.role for driver in drivers].count(Role.LEADER) == 1
    assert len({driver.raft.commit_index for driver in drivers}) == 1
    assert len({driver.raft.last_index for driver in drivers}) == 1
