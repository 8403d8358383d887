"""Acknowledged writes survive SIGKILL of any node at any time during a write load."""

import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
from support.cluster import Cluster, DemoFailed, Department
from support.in_process_cluster import bootstrap_cluster
from support.write_load import WriteLoad, assert_consistent, wait_for

pytestmark = pytest.mark.faults

WRITE_S = 0.1
"""Approximate duration of a write. Kills are spread over this interval."""

START_S = 1.5
"""Approximate time from starting a node until it has caught up."""

TITLES = {"housing": "Housing Bureau", "tourism": "Tourism Bureau", "transport": "Transport Bureau"}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path, TITLES)
    try:
        bootstrap_cluster(made)
        made.start()
        yield made
    finally:
        made.close()


def wait_for_leader(cluster: Cluster) -> Department:
    """Return the leader, once any election that the last kill caused has ended."""
    leaders: list[Department] = []

    def has_leader() -> bool:
        with suppress(DemoFailed):
            leaders.append(cluster.leader())
        return bool(leaders)

    wait_for(has_leader, "a leader")
    return leaders[0]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("kills", [12, pytest.param(50, marks=pytest.mark.extended)])
def test_kills_lose_no_acknowledged_writes(cluster: Cluster, kills: int) -> None:
    """A quarter of the kills hit a node during startup."""
    during_start = kills // 4
    dice = Random(20261123)
    load = WriteLoad(cluster, clients=6)
    try:
        load.start()
        for number in range(kills - during_start):
            load.wait_for_more(dice.randrange(1, 12))
            by_leader = number % 2 == 0
            departments = [*cluster.departments.values()]
            victim = wait_for_leader(cluster) if by_leader else dice.choice(departments)
            threading.Event().wait(dice.uniform(0, WRITE_S))
            victim.kill()
            if dice.random() < 0.5:
                load.wait_for_more(1)
            victim.start()
            if number < during_start:
                threading.Event().wait(dice.uniform(0, START_S))
                victim.kill()
                victim.start()
            cluster.wait_ready(victim)
        load.stop()
    finally:
        load.close()
    assert len(load.acknowledged) > kills
    assert_consistent(cluster, load.acknowledged)
    print(f"{kills} kills, {len(load.acknowledged)} acknowledged records, none lost")
