"""Starts new nodes from copies of other nodes' stores (`node.replication.replica.adoption`)."""

from node.replication.replica.adoption import adopt_store
from node.replication.replica.errors import AdoptionRefused
from simulation.replicas.clusters import leader
from simulation.replicas.disk import Disk
from simulation.replicas.world import World

RESTORES = ("restored-own", "restored-other", "restored-old", "restored-in-election")
"""Counters of nodes that start from a copy."""


def restore(world: World, department: str, number: int, copy: Disk) -> bytes:
    """Start a new node from a copy, and return its id. Raises AdoptionRefused."""
    disk = copy.copy_store()
    adopt_store(disk)
    node = world.join(department, number, start=False)
    world.disks[node] = disk
    world.start(node)
    return node


class StoreCopies:
    """Copies of the honest nodes' stores, taken throughout a run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._copies: list[tuple[bytes, Disk]] = []

    def take(self) -> None:
        """Copy the next node's store, whatever that node is doing."""
        nodes = self._honest_nodes()
        node = nodes[len(self._copies) % len(nodes)]
        self._copies.append((node, self._world.disks[node].copy_store()))

    def start_node(self, department: str, number: int) -> bytes:
        """Start a new node from genesis, an earlier copy or a current one, and return its id."""
        world = self._world
        current = [(node, world.disks[node]) for node in self._honest_nodes()]
        candidates = world.rng.choice(([], self._copies, current))
        if not candidates:
            return world.join(department, number)
        source, copy = world.rng.choice(candidates)
        try:
            node = restore(world, department, number, copy)
        except AdoptionRefused:
            assert not copy.values or source in world.disabled_keys, "a sound copy is refused"
            return world.join(department, number)
        is_own = world.department_of[source] == department
        world.counts["restored-own" if is_own else "restored-other"] += 1
        if (leading := leader(world)) is None:
            world.counts["restored-in-election"] += 1
        elif copy.tip_height < world.processes[leading].replica.raft.compacted_index:
            world.counts["restored-old"] += 1
        return node

    def _honest_nodes(self) -> list[bytes]:
        return [node for node in self._world.nodes if node not in self._world.byzantine]
