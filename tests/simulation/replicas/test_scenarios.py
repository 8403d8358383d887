"""Scripted tests of the production replica in states that random seeds rarely reach."""

import pytest

from simulation.replicas.clients import Clients, build_record
from simulation.replicas.clusters import cluster, leader, settled, until
from simulation.replicas.ledger_checks import check_ledgers
from simulation.replicas.options import Options
from simulation.replicas.processes import Process
from simulation.replicas.world import CLOCK_MS, World

pytestmark = pytest.mark.slow


def test_node_restored_from_backup_never_participates_again() -> None:
    """A7. A node participates although its store was rolled back."""
    world, clients = cluster(1, 3)
    victim = next(node for node in world.nodes if node != leader(world))
    first = clients.write(victim)
    until(world, lambda: first in world.history.acknowledged and settled(world))
    backup = world.disks[victim].copy()
    for _ in range(10):
        record = clients.write(victim)
        until(world, lambda record=record: record in world.history.acknowledged)
    until(world, lambda: settled(world))
    world.crash(victim)
    world.disks[victim].damaged = "store-rollback"
    world.disks[victim].roll_back(backup)
    world.start(victim)
    assert world.dead == {victim: "store-rollback"}


def test_leader_with_fast_clock_is_replaced() -> None:
    world, clients = cluster(2, 3)
    fast = leader(world)
    assert fast is not None
    world.set_skew(fast, 60_000)
    record = clients.write(next(node for node in world.nodes if node != fast))
    until(world, lambda: record in world.history.acknowledged)
    assert leader(world) not in (None, fast)
    for process in world.processes.values():
        assert process.replica.chain.tip.time_ms < CLOCK_MS + world.now_ms + 3_000
    check_ledgers(world)


def test_lone_node_acknowledges_nothing_until_peers_return() -> None:
    world, clients = cluster(3, 3)
    alone = world.nodes[0]
    for node in world.nodes[1:]:
        world.crash(node)
    record = clients.write(alone)
    world.run(world.now_ms + 10_000)
    assert record not in world.history.acknowledged
    for node in world.nodes[1:]:
        world.start(node)
    until(world, lambda: record in world.history.acknowledged and settled(world))
    check_ledgers(world)


def test_record_submitted_to_three_nodes_is_appended_once() -> None:
    """R52. A resubmitted record is lost, or accepted twice."""
    world, _ = cluster(4, 3)
    department = world.department_of[world.nodes[0]]
    record_id, raw = build_record(3, 3, department, 1, real=False)
    for node in world.nodes:
        assert world.submit(node, raw) == record_id
    until(world, lambda: record_id in world.history.acknowledged and settled(world))
    check_ledgers(world)
    assert len(world.invariants.record_positions) == 1


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 2))]
)
def test_leader_is_stable_under_partial_connectivity(seed: int) -> None:
    """Nodes 1, 2 and 3 are fully connected. Node 4 reaches only 2, and node 5 only 3."""
    world, clients = cluster(seed, 5)
    one, two, three, four, five = world.nodes
    seen = {(one, two), (one, three), (two, three), (two, four), (three, five)}
    world.network.cuts = {
        (a, b) for a in world.nodes for b in world.nodes if not {(a, b), (b, a)} & seen
    }
    until(world, lambda: leader(world) in (two, three, one))
    world.run(world.now_ms + 2_000)
    terms = len(world.invariants.leaders)
    record = clients.write(one)
    world.run(world.now_ms + 20_000)
    assert record in world.history.acknowledged
    assert len(world.invariants.leaders) <= terms + 1, "the leader is not stable"


def test_commit_index_is_sent_before_leader_executes_entry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, clients = cluster(5, 3, batching_ms=0)
    until(world, lambda: settled(world))
    send, ahead = world.network.send, set()

    def noted(address: bytes, process: Process, peer: bytes, message: object) -> None:
        if getattr(message, "commit", 0) > process.replica.chain.tip.height:
            ahead.add((address, peer))
        send(address, process, peer, message)

    monkeypatch.setattr(world.network, "send", noted)
    record = clients.write(world.nodes[0])
    until(world, lambda: record in world.history.acknowledged)
    first = leader(world)
    assert ahead == {(first, peer) for peer in world.nodes if peer != first}


@pytest.mark.parametrize("batching_ms", [0, 1, 5])
def test_batched_inputs_produce_consistent_ledger(batching_ms: int) -> None:
    world = World(
        batching_ms, Options(nodes=3, batching_ms=batching_ms, loss=0.05, duplication=0.1)
    )
    clients = Clients(world)
    until(world, lambda: leader(world) is not None)
    for number in range(20):
        record = clients.write(world.nodes[number % 3])
        until(world, lambda record=record: record in world.history.acknowledged)
    until(world, lambda: settled(world))
    check_ledgers(world)
