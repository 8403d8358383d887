"""Tracks every voter set that is in force or may come into force.

Permanent node losses and membership changes must leave enough voters in each set to certify a
block: a majority, or more if genesis requires it. Otherwise the cluster could not make progress and
liveness could not be checked.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from contracts.consortium import get_active_nodes as members_of
from contracts.consortium import get_node as node_state
from contracts.consortium import get_target_voters
from ledger.checkpoints import signatures_needed
from node.replication.replica.replica import Replica

if TYPE_CHECKING:
    from simulation.replicas.world import World

VoterSet = tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Change:
    """The effect of a decision on the target voters."""

    joining: frozenset[bytes] = frozenset()
    leaving: frozenset[bytes] = frozenset()

    def of(self, voters: VoterSet) -> VoterSet:
        """Return the voters after the change."""
        return tuple(sorted({*voters, *self.joining} - self.leaving))


class VoterTracker:
    """The simulator's global view of the membership.

    Attributes:
        height: Height of the latest block that an honest node has executed. `time_ms`, `members`,
            `target` and `in_force` refer to that block.
        past: Every voter set that was ever in force.
        ever_members: Every node that was ever a member.
        pending: Undecided changes by proposal id.
        changed: By the height of each voter change, the previous sets, which must also certify it.
    """

    def __init__(self, world: World, voters: VoterSet) -> None:
        self._world = world
        self.height = self.time_ms = 0
        self.members: tuple[bytes, ...] = world.nodes
        self.ever_members: dict[bytes, None] = dict.fromkeys(world.nodes)
        self.target: VoterSet = voters
        self.in_force: tuple[VoterSet, ...] = (voters,)
        self.past: dict[VoterSet, None] = {voters: None}
        self.pending: dict[bytes, Change] = {}
        self.changed: dict[int, tuple[VoterSet, ...]] = {}
        self._sets_at_exit: dict[bytes, tuple[VoterSet, ...]] = {}

    def on_executed(self, address: bytes, replica: Replica) -> None:
        """Update the view when the first node, usually the leader, executes a block."""
        tip, view = replica.chain.tip, replica.chain.view
        before, now = self.in_force, tip.voters.sets()
        if any(address in voters for voters in before) and all(
            address not in voters for voters in now
        ):
            self._world.count("leader-left", step=False)
        self.height, self.time_ms = tip.height, tip.time_ms
        if before != now:
            self.changed[tip.height] = before
        self.in_force = now
        self.target = get_target_voters(view)
        self.members = members_of(view)
        self.ever_members.update(dict.fromkeys(self.members))
        self.past.update(dict.fromkeys(self.in_force))

    def on_exit(self, address: bytes, replica: Replica) -> None:
        """Remember the voter sets that a terminating process will see when it restarts."""
        self._sets_at_exit[address] = replica.chain.tip.voters.sets()

    def sets(self) -> dict[VoterSet, None]:
        """Return every voter set whose quorum may be needed, in arbitrary order."""
        world = self._world
        result = dict.fromkeys((*self.in_force, *self._targets()))
        certified = max(
            world.certified.get(address, 0) for address in world.processes or world.nodes
        )
        for height, before in self.changed.items():
            if height > certified:
                result.update(dict.fromkeys(before))
        for address in world.nodes:
            if world.is_viable(address):
                process = world.processes.get(address)
                last_known = self._sets_at_exit.get(address, ())
                result.update(
                    dict.fromkeys(
                        last_known if process is None else process.replica.chain.tip.voters.sets()
                    )
                )
        return result

    def _targets(self) -> Iterator[VoterSet]:
        """Return the target voters for every possible outcome of the pending changes."""
        result = [self.target]
        for change in self.pending.values():
            result += [change.of(target) for target in result]
        return iter(result)

    def can_tolerate(self, change: Change) -> bool:
        """Return True if every outcome of this and the pending changes leaves a live quorum."""
        living = {node for node in self._world.nodes if self._world.is_viable(node)}
        targets = [*self._targets()]
        targets += [change.of(target) for target in targets]
        return all(self._is_quorum(living, voters) for voters in targets)

    def _is_quorum(self, nodes: set[bytes], voters: VoterSet) -> bool:
        """Return True if these nodes include enough of the voters to certify a block."""
        byzantine_voters = self._world.consortium.genesis_file.genesis.byzantine_voters
        needed = signatures_needed(len(voters), byzantine_voters=byzantine_voters)
        return len(nodes.intersection(voters)) >= needed

    def is_quorum_everywhere(self, nodes: Iterable[bytes]) -> bool:
        """Return True if these nodes form a quorum in every set that has a live quorum."""
        candidates = set(nodes)
        living = {node for node in self._world.nodes if self._world.is_viable(node)}
        return all(
            self._is_quorum(candidates, voters)
            for voters in self.sets()
            if self._is_quorum(living, voters)
        )

    def can_spare(self, node: bytes) -> bool:
        """Return True if the cluster can survive the permanent loss of this node."""
        living = [other for other in self._world.nodes if self._world.is_viable(other)]
        return self.is_quorum_everywhere([other for other in living if other != node])

    def has_left(self, node: bytes) -> bool:
        """Return True if a node was a member and no longer is."""
        return node in self.ever_members and node not in self.members

    def awaits_absent_learners(self, present: Iterable[bytes]) -> bool:
        """Return True if the voter change would promote more absent nodes than it retires."""
        voters, *incoming = self.in_force
        absent = set(self.target).difference(voters, present)
        return not incoming and len(absent) > sum(map(self.has_left, voters))

    @property
    def has_reached_target(self) -> bool:
        """True if the voters in force are the decided ones."""
        return self.in_force == (self.target,)

    @property
    def is_settled(self) -> bool:
        """True if no change is pending and all nodes agree on the voters."""
        return (
            not self.pending
            and self.in_force == (self.target,)
            and set(self.sets()) == {self.target}
        )


def is_listed_as_retired(replica: Replica, node: bytes) -> bool:
    """Return True if the replica's ledger lists the node as retired."""
    last_known = node_state(replica.chain.view, node)
    return last_known is not None and last_known.retired_height is not None
