"""Hundreds of departments of which five vote: the cost of a block at a node stays the same."""

import pytest

from sim.options import Options
from sim.test_standing import leader, settled, written
from sim.world import World

VOTERS = 5


def led(members: int) -> World:
    world = World(1, Options(nodes=members, voters=VOTERS))
    assert world.run(20_000, stop=lambda: leader(world) is not None)
    written(world, world.nodes[0], 1)
    return world


def steps_a_block(world: World) -> float:
    """Write six blocks. Returns the messages that a node gets for each."""
    before = world.steps
    for number in range(2, 8):
        written(world, world.nodes[number % len(world.nodes)], number)
    return (world.steps - before) / len(world.nodes) / 6


@pytest.mark.parametrize("members", [50, pytest.param(200, marks=pytest.mark.extended)])
def test_a_block_costs_a_node_as_many_messages_with_hundreds_of_members(members: int) -> None:
    assert steps_a_block(led(members)) <= 1.2 * steps_a_block(led(VOTERS))


@pytest.mark.slow
def test_members_without_a_vote_follow_the_next_leader() -> None:
    world = led(50)
    first = leader(world)
    assert first is not None
    world.crash(first)
    assert world.run(world.now_ms + 20_000, stop=lambda: leader(world) not in (None, first))
    writer = next(node for node in world.nodes if node not in world.voters)
    written(world, writer, 2)
    world.start(first)
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))
    assert len(world.processes) == 50
