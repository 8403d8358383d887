"""The invariants of a cluster: Raft's figure 3 and its consequences.

They are election safety, one vote per term, log matching, leader completeness, state machine
safety, monotonic commit indexes and terms, and durability of acknowledged entries.
"""

from collections.abc import Iterable

from consensus import HashedEntry, NodeId, Role
from consensus.messages import VoteReply, VoteRequest
from simulation.scenarios.driver import Driver, Output


class InvariantViolation(AssertionError):
    """An invariant was violated."""


class Invariants:
    """Records everything that a cluster has decided, and checks the nodes against it.

    Attributes:
        excused: Nodes that a Byzantine leader has misled. Their logs are not compared.
    """

    def __init__(self) -> None:
        self.leaders: dict[int, NodeId] = {}
        self.votes: dict[tuple[int, NodeId], NodeId] = {}
        self.decided: dict[int, tuple[bytes, int]] = {}
        self.executed: dict[NodeId, int] = {}
        self.excused: set[NodeId] = set()

    def observe(self, driver: Driver, output: Output) -> None:
        """Record and check the output of one input to a node."""
        node, raft = driver.node_id, driver.raft
        for outgoing in output.messages:
            if isinstance(outgoing.message, VoteReply) and outgoing.message.granted:
                self._record_vote(outgoing.message.term, node, outgoing.to)
            elif isinstance(outgoing.message, VoteRequest):
                self._record_vote(outgoing.message.term, node, node)
        if raft.role is Role.LEADER and self.leaders.setdefault(raft.term, node) != node:
            raise InvariantViolation(f"election safety: two leaders in term {raft.term}")
        if node not in self.excused:
            self._record_applied(driver, output.executed)

    def _record_vote(self, term: int, voter: NodeId, candidate: NodeId) -> None:
        if self.votes.setdefault((term, voter), candidate) != candidate:
            raise InvariantViolation(f"{voter.decode()} votes twice in term {term}")

    def _record_applied(self, driver: Driver, entries: Iterable[HashedEntry]) -> None:
        for logged in entries:
            index = logged.entry.index
            expected = self.executed.get(driver.node_id, 0) + 1
            if index > expected:
                raise InvariantViolation(
                    f"{driver.node_id.decode()} executes {index}, not {expected}"
                )
            self.executed[driver.node_id] = max(index, expected - 1)
            known = self.decided.setdefault(index, (logged.hash, driver.raft.term))
            if known[0] != logged.hash:
                raise InvariantViolation(f"state machine safety: two entries executed at {index}")

    def restarted(self, driver: Driver) -> None:
        """Reset a node's applied index after a restart or a snapshot installation."""
        self.executed[driver.node_id] = driver.raft.applied_index

    def check(self, drivers: Iterable[Driver]) -> None:
        """Compare every node with every other."""
        alive = [each for each in drivers if each.node_id not in self.excused]
        for number, one in enumerate(alive):
            if one.raft.role is Role.LEADER:
                self._check_leader_completeness(one)
                self._check_match_indexes(one, alive)
            for other in alive[number + 1 :]:
                check_log_matching(one, other)

    def _check_leader_completeness(self, leader: Driver) -> None:
        for index, (entry_hash, term) in self.decided.items():
            if term < leader.raft.term and hash_at(leader, index) not in (entry_hash, None):
                raise InvariantViolation(
                    f"leader completeness: {leader.node_id.decode()} lacks {index}"
                )
            if term < leader.raft.term and index > leader.raft.last_index:
                raise InvariantViolation(
                    f"leader completeness: {leader.node_id.decode()} lacks {index}"
                )

    def _check_match_indexes(self, leader: Driver, drivers: list[Driver]) -> None:
        """Check that no match index exceeds what the peer has on disk."""
        for peer in drivers:
            progress = leader.raft.progress(peer.node_id)
            if progress is None or peer.disk.hard.term > leader.raft.term:
                continue
            if progress.match > peer.disk.last_index():
                raise InvariantViolation(
                    f"{peer.node_id.decode()} holds {peer.disk.last_index()} on disk, "
                    f"and its leader counts {progress.match}"
                )


def hash_at(driver: Driver, index: int) -> bytes | None:
    """Return the hash at an index, or None outside the log."""
    if not driver.raft.compacted_index < index <= driver.raft.last_index:
        return None
    return driver.raft.entry(index).hash


def check_log_matching(one: Driver, other: Driver) -> None:
    """Check that equal terms at an index imply equal logs up to it (Raft §5.3)."""
    for index in range(min(one.raft.last_index, other.raft.last_index), 0, -1):
        mine, theirs = hash_at(one, index), hash_at(other, index)
        if mine is None or theirs is None:
            return
        if one.raft.entry(index).entry.term == other.raft.entry(index).entry.term:
            if mine != theirs:
                raise InvariantViolation(
                    f"log matching: {one.node_id.decode()} and {other.node_id.decode()} "
                    f"differ at {index}"
                )
            return
