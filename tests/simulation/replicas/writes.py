"""Writes records to a simulated cluster, and waits for the replicas that still participate."""

from simulation.replicas.clients import dataset_record
from simulation.replicas.world import World


def write(world: World, node: bytes, number: int) -> bytes:
    taken = world.submit(node, dataset_record(world, node, number))
    assert isinstance(taken, bytes)
    return taken


def write_and_wait(world: World, node: bytes, number: int) -> None:
    """Submit a record, and wait until all nodes have executed it."""
    record = write(world, node, number)
    assert world.run(world.now_ms + 20_000, stop=lambda: record in world.acknowledged)
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))


def settled(world: World) -> bool:
    good = [p.replica for p in world.processes.values() if not p.replica.status.is_final]
    heights = {replica.durable_height for replica in good}
    certified = {0 if r.certificate is None else r.certificate.height for r in good}
    return len(heights) == 1 and certified == heights
