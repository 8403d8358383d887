"""Starts simulated clusters for scripted tests, and waits for them to settle."""

from collections.abc import Callable
from typing import Any

from consensus import Role, Settings
from consensus.types import Tick
from node.replication.replica.settings import ReplicaSettings
from simulation.replicas.clients import Clients
from simulation.replicas.options import Options
from simulation.replicas.randomness import RandomSource
from simulation.replicas.world import World

SHORT_LOG = ReplicaSettings(consensus=Settings(election_ticks=Tick(10)), log_entries_retained=10)


def cluster(seed: int, nodes: int, **options: Any) -> tuple[World, Clients]:
    """Start a cluster, by default without faults, and wait for a leader."""
    world = World(RandomSource(seed=seed), Options(nodes=nodes, voters=nodes, **options))
    until(world, lambda: leader(world) is not None)
    return world, Clients(world)


def until(world: World, happens: Callable[[], bool], *, within_ms: int = 20_000) -> None:
    assert happens() or world.run(world.now_ms + within_ms, stop=happens)


def leader(world: World) -> bytes | None:
    for node, process in world.processes.items():
        if process.replica.raft.role is Role.LEADER:
            return node
    return None


def settled(world: World) -> bool:
    heights = {process.replica.durable_height for process in world.processes.values()}
    return len(heights) == 1 and set(world.certified.values()) == heights
