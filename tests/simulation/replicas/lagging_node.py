"""Builds a simulated cluster in which one node has fallen behind the compacted log."""

from simulation.replicas.clients import SHORT_LIVED_EVERY, dataset_record
from simulation.replicas.clusters import SHORT_LOG, leader
from simulation.replicas.world import Options, World


def write_records(world: World, node: bytes, numbers: range) -> None:
    for number in numbers:
        if number % SHORT_LIVED_EVERY == SHORT_LIVED_EVERY - 1:
            continue
        taken = world.submit(node, dataset_record(world, node, number))
        assert isinstance(taken, bytes)
        assert world.run(
            world.now_ms + 20_000, stop=lambda taken=taken: taken in world.acknowledged
        )


def cluster_with_lagging_node(
    seed: int, options: Options, *, blocks: int = 60
) -> tuple[World, bytes]:
    """Build a cluster whose logs are compacted far beyond the log of one crashed node."""
    world = World(seed, options, settings=SHORT_LOG)
    assert world.run(10_000, stop=lambda: leader(world) is not None)
    write_records(world, world.nodes[0], range(1))
    away = next(node for node in world.nodes if node != leader(world))
    world.crash(away)
    other = next(node for node in world.nodes if node != away)
    write_records(world, other, range(100, 100 + blocks))
    assert log_start(world, other) > blocks // 2
    return world, away


def log_start(world: World, node: bytes) -> int:
    return world.processes[node].replica.raft.compacted_index
