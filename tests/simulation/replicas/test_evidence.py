"""A replica stores evidence of a leader's equivocation before truncating its log."""

from collections.abc import Sequence

import pytest

from consensus import LogEntry as RaftEntry
from consensus import messages
from ledger import store_keys
from ledger.blocks import Entry
from ledger.codec import encode
from ledger.evidence import Evidence, ProposedTwice, parse_evidence
from ledger.statements import entry_hash, proposal_statement
from node.replication.replica.replica import Replica
from simulation.replicas.accountability import accused
from simulation.replicas.bugs.patching import Bug, bug, seeded
from simulation.replicas.keys import proposal_keys
from simulation.replicas.options import Options
from simulation.replicas.world import Disk, World, fast_sign

BUGS = (
    bug(
        "a suffix is truncated without checking for equivocation",
        "A1",
        (
            "consensus.follower:_evaluate_entries",
            "conflict = _find_equivocation(log, logged, previous_hash)",
            "conflict = None",
        ),
    ),
    bug(
        "only the first entry of a suffix is compared",
        "A1",
        (
            "consensus.follower:_evaluate_entries",
            "conflict = _find_equivocation(log, logged, previous_hash)",
            "conflict = None if validated.logged "
            "else _find_equivocation(log, logged, previous_hash)",
        ),
    ),
    bug(
        "a leader may overwrite entries of its own term",
        "A1",
        (
            "consensus.follower:_extend",
            "if first <= log.last and log.last_term >= append.term:",
            "if False:",
        ),
    ),
)


class IdleCluster:
    """An idle cluster in which the test sends `node` extra messages from the other two nodes."""

    def __init__(self) -> None:
        self.world = World(1, Options(nodes=3, voters=3), byzantine=1)
        assert self.world.run(5_000, stop=self._is_idle)
        self.attacker, self.voter, self.node = self.world.nodes
        self.height = self.replica(self.node).durable_height

    def _is_idle(self) -> bool:
        replicas = [self.replica(node) for node in self.world.nodes]
        heights = {replica.durable_height for replica in replicas}
        return (
            any(replica.is_leader for replica in replicas)
            and len(heights) == 1
            and 0 not in heights
        )

    def replica(self, node: bytes) -> Replica:
        return self.world.processes[node].replica

    def append(self, leader: bytes, term: int, specs: Sequence[tuple[int, bytes]]) -> None:
        """Append entries from `leader` after the executed log and wait until they are durable.

        Args:
            specs: The term and proposer of each entry. Entries differ only in these.
        """
        raft = self.replica(self.node).raft
        tip = raft.entry(self.height)
        previous, entries = tip.hash, []
        ledger_id = self.world.consortium.ledger_id
        for index, (entry_term, proposer) in enumerate(specs, self.height + 1):
            data = encode(Entry(self.replica(self.node).chain.tip.time_ms, None, ()))
            fields = {"term": entry_term, "index": index, "previous_hash": previous, "data": data}
            signature = fast_sign(
                proposal_keys(self.world.consortium)[proposer],
                proposal_statement(ledger_id, **fields),
            )
            entries.append(RaftEntry(entry_term, index, data, proposer, signature))
            previous = entry_hash(ledger_id, **fields)
        self.replica(self.node).receive(leader, self.world.forge_new_term(term))
        message = messages.Append(term, self.height, tip.entry.term, tuple(entries), self.height)
        self.replica(self.node).receive(leader, message)
        self.world.run_effects(self.node)
        self.world.run(self.world.now_ms + 50)

    def kept(self) -> list[Evidence]:
        disk: Disk = self.world.disks[self.node]
        stop = bytes([store_keys.EVIDENCE[0] + 1])
        return [parse_evidence(value) for _, value in disk.scan(store_keys.EVIDENCE, stop)]


def check_evidence_is_stored(term: int) -> None:
    """Check the evidence of an equivocation in term 13 that an append in `term` reveals."""
    cluster = IdleCluster()
    cluster.append(cluster.attacker, 13, [(11, cluster.voter), (13, cluster.attacker)])
    leader = cluster.attacker if term == 13 else cluster.voter
    held = cluster.replica(cluster.node).raft.entry(cluster.height + 1).entry.term
    assert held == 11
    cluster.append(leader, term, [(12, cluster.voter), (13, cluster.attacker)])
    held = cluster.replica(cluster.node).raft.entry(cluster.height + 1).entry.term
    assert held == (11 if term == 13 else 12)
    (found,) = cluster.kept()
    assert isinstance(found, ProposedTwice)
    assert (found.kept.index, found.refused.index) == (cluster.height + 2, cluster.height + 2)
    assert found.kept.data == found.refused.data
    assert found.kept.previous_hash != found.refused.previous_hash
    assert accused(cluster.world) == {cluster.attacker}
    assert "ProposedTwice" in [
        alarm.code for at, alarm in cluster.world.alarms if at == cluster.node
    ]


@pytest.mark.parametrize("term", [13, 14])
def test_equivocation_evidence_is_stored_before_log_is_truncated(term: int) -> None:
    check_evidence_is_stored(term)


@pytest.mark.parametrize("seeded_bug", BUGS, ids=lambda seeded_bug: seeded_bug.name)
def test_seeded_bug_in_equivocation_detection_is_caught(seeded_bug: Bug) -> None:
    with seeded(seeded_bug), pytest.raises((AssertionError, ValueError)):
        for term in (13, 14):
            check_evidence_is_stored(term)
