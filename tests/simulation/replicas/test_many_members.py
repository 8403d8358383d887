"""Large consortiums with five voters: the per-node cost of a block stays constant."""

import pytest

from simulation.replicas.clusters import leader
from simulation.replicas.options import Options
from simulation.replicas.world import World
from simulation.replicas.writes import settled, write_and_wait

VOTERS = 5


def start_cluster(members: int) -> World:
    world = World(1, Options(nodes=members, voters=VOTERS))
    assert world.run(20_000, stop=lambda: leader(world) is not None)
    write_and_wait(world, world.nodes[0], 1)
    return world


def steps_per_block(world: World) -> float:
    """Write six blocks and return the mean number of steps per node and block."""
    before = world.steps
    for number in range(2, 8):
        write_and_wait(world, world.nodes[number % len(world.nodes)], number)
    return (world.steps - before) / len(world.nodes) / 6


@pytest.mark.parametrize("members", [50, pytest.param(200, marks=pytest.mark.extended)])
@pytest.mark.slow
def test_messages_per_node_and_block_do_not_grow_with_members(members: int) -> None:
    assert steps_per_block(start_cluster(members)) <= 1.2 * steps_per_block(start_cluster(VOTERS))


@pytest.mark.slow
def test_learners_follow_new_leader() -> None:
    world = start_cluster(50)
    first = leader(world)
    assert first is not None
    world.crash(first)
    assert world.run(world.now_ms + 20_000, stop=lambda: leader(world) not in (None, first))
    writer = next(node for node in world.nodes if node not in world.voters)
    write_and_wait(world, writer, 2)
    world.start(first)
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))
    assert len(world.processes) == 50
