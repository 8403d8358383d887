"""All sets of voters that are, or may come into force.

Lost nodes and changes of voters must leave enough voters of each set to certify a block
(`can_spare`). Otherwise nothing could go on, and a run would prove nothing. Enough is a majority,
or more if genesis requires more.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from contracts.consortium import get_active_nodes as members_of
from contracts.consortium import get_node as node_state
from contracts.consortium import get_target_voters
from ledger.checkpoints import signatures_needed
from node.replica.replica import Replica

if TYPE_CHECKING:
    from sim.world import World

Set = tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Change:
    """The effect of a decision on the target voters."""

    joining: frozenset[bytes] = frozenset()
    leaving: frozenset[bytes] = frozenset()

    def of(self, voters: Set) -> Set:
        """Return the voters after the change."""
        return tuple(sorted({*voters, *self.joining} - self.leaving))


class Electorate:
    """The known voters of one world.

    height, time_ms: of the last block that any honest node has executed. members, target, in_force:
    as of that block. past: every set that was ever in force. ever_members: all nodes that ever were
    members. pending: proposed changes without a decision. changed: the sets in force before each
    block that changed them, by height; its certificate needs a majority of them.
    """

    def __init__(self, world: "World", voters: Set) -> None:
        self._world = world
        self.height = self.time_ms = 0
        self.members: tuple[bytes, ...] = world.nodes
        self.ever_members: dict[bytes, None] = dict.fromkeys(world.nodes)
        self.target: Set = voters
        self.in_force: tuple[Set, ...] = (voters,)
        self.past: dict[Set, None] = {voters: None}
        self.pending: dict[bytes, Change] = {}
        self.changed: dict[int, tuple[Set, ...]] = {}
        self._left: dict[bytes, tuple[Set, ...]] = {}

    def executed(self, place: bytes, replica: Replica) -> None:
        """Take a block's voters when the first node, usually the leader, has executed it."""
        tip, view = replica.chain.tip, replica.chain.view
        before, now = self.in_force, tip.voters.sets()
        if any(place in voters for voters in before) and all(place not in voters for voters in now):
            self._world.count("leader-left", step=False)
        self.height, self.time_ms = tip.height, tip.time_ms
        if before != now:
            self.changed[tip.height] = before
        self.in_force = now
        self.target = get_target_voters(view)
        self.members = members_of(view)
        self.ever_members.update(dict.fromkeys(self.members))
        self.past.update(dict.fromkeys(self.in_force))

    def ended(self, place: bytes, replica: Replica) -> None:
        """Note the voters that a process knows when it ends. It will know them when it restarts."""
        self._left[place] = replica.chain.tip.voters.sets()

    def sets(self) -> dict[Set, None]:
        """Return every set of voters that may have to agree. Their order has no meaning."""
        world = self._world
        found = dict.fromkeys((*self.in_force, *self._targets()))
        certified = max(world.certified.get(place, 0) for place in world.processes or world.nodes)
        for height, before in self.changed.items():
            if height > certified:
                found.update(dict.fromkeys(before))
        for place in world.nodes:
            if world.may_live(place):
                process = world.processes.get(place)
                known = self._left.get(place, ())
                found.update(
                    dict.fromkeys(
                        known if process is None else process.replica.chain.tip.voters.sets()
                    )
                )
        return found

    def _targets(self) -> Iterator[Set]:
        """Return the target voters for every possible outcome of the pending changes."""
        found = [self.target]
        for change in self.pending.values():
            found += [change.of(target) for target in found]
        return iter(found)

    def can_bear(self, change: Change) -> bool:
        """Return True if all possible decisions, with this change too, leave a living majority."""
        living = {node for node in self._world.nodes if self._world.may_live(node)}
        targets = [*self._targets()]
        targets += [change.of(target) for target in targets]
        return all(self._enough(living, voters) for voters in targets)

    def _enough(self, nodes: set[bytes], voters: Set) -> bool:
        """Return True if these nodes include enough of the voters to certify a block."""
        byzantine_voters = self._world.consortium.genesis_file.genesis.byzantine_voters
        needed = signatures_needed(len(voters), byzantine_voters=byzantine_voters)
        return len(nodes.intersection(voters)) >= needed

    def majority_of_all(self, nodes: Iterable[bytes]) -> bool:
        """Return True if these nodes suffice for each set for which the living nodes suffice."""
        among = set(nodes)
        living = {node for node in self._world.nodes if self._world.may_live(node)}
        return all(
            self._enough(among, voters) for voters in self.sets() if self._enough(living, voters)
        )

    def can_spare(self, node: bytes) -> bool:
        """Return True if a node may be lost for ever."""
        living = [each for each in self._world.nodes if self._world.may_live(each)]
        return self.majority_of_all([each for each in living if each != node])

    def has_left(self, node: bytes) -> bool:
        """Return True if a node was a member and no longer is."""
        return node in self.ever_members and node not in self.members

    @property
    def has_its_target(self) -> bool:
        """True if the voters in force are the decided ones."""
        return self.in_force == (self.target,)

    @property
    def is_settled(self) -> bool:
        """True if all nodes know that the voters in force are the decided ones."""
        return (
            not self.pending
            and self.in_force == (self.target,)
            and set(self.sets()) == {self.target}
        )


def is_gone(replica: Replica, node: bytes) -> bool:
    """Return True if this ledger says that a node has retired."""
    known = node_state(replica.chain.view, node)
    return known is not None and known.retired_height is not None
