"""Evidence that a replica keeps against a leader before it truncates the proving log (A1)."""

from collections.abc import Sequence

import pytest

from consensus import LogEntry as RaftEntry
from consensus import messages
from ledger import store_keys
from ledger.blocks import Entry
from ledger.codec import encode
from ledger.evidence import Evidence, ProposedTwice, parse_evidence
from ledger.statements import entry_hash, proposal_statement
from node.replica.replica import Replica
from sim.bugs.patching import Bug, bug, seeded
from sim.keys import proposal_keys
from sim.options import Options
from sim.verdicts import accused
from sim.world import Disk, World, fast_sign

BUGS = (
    bug(
        "a suffix goes without being compared with what replaces it",
        "A1",
        (
            "consensus.follower:_validate",
            "found = _signed_twice(log, logged, previous_hash)",
            "found = None",
        ),
    ),
    bug(
        "only the first entry of a suffix is compared",
        "A1",
        (
            "consensus.follower:_validate",
            "found = _signed_twice(log, logged, previous_hash)",
            "found = None if judged.logged else _signed_twice(log, logged, previous_hash)",
        ),
    ),
    bug(
        "a leader may take back what it signed in its own term",
        "A1",
        (
            "consensus.follower:_extend",
            "if first <= log.last and log.last_term >= append.term:",
            "if False:",
        ),
    ),
)


class Situation:
    """A node at rest, and two others, `voter` and `liar`, which send it additional messages."""

    def __init__(self) -> None:
        self.world = World(1, Options(nodes=3, voters=3), liars=1)
        assert self.world.run(5_000, stop=self._rests)
        self.liar, self.voter, self.node = self.world.nodes
        self.height = self.replica(self.node).durable_height

    def _rests(self) -> bool:
        replicas = [self.replica(node) for node in self.world.nodes]
        heights = {replica.durable_height for replica in replicas}
        return (
            any(replica.is_leader for replica in replicas)
            and len(heights) == 1
            and 0 not in heights
        )

    def replica(self, node: bytes) -> Replica:
        return self.world.processes[node].replica

    def append(self, leader: bytes, term: int, made: Sequence[tuple[int, bytes]]) -> None:
        """Send entries from `leader` after the executed log, and wait until they are durable.

        made: the entries' terms and proposers. Different entries differ only in these.
        """
        raft = self.replica(self.node).raft
        tip = raft.entry(self.height)
        previous, entries = tip.hash, []
        ledger_id = self.world.consortium.ledger_id
        for index, (entry_term, proposer) in enumerate(made, self.height + 1):
            data = encode(Entry(self.replica(self.node).chain.tip.time_ms, None, ()))
            of = {"term": entry_term, "index": index, "previous_hash": previous, "data": data}
            signature = fast_sign(
                proposal_keys(self.world.consortium)[proposer],
                proposal_statement(ledger_id, **of),
            )
            entries.append(RaftEntry(entry_term, index, data, proposer, signature))
            previous = entry_hash(ledger_id, **of)
        self.replica(self.node).receive(leader, self.world.opened(term))
        message = messages.Append(term, self.height, tip.entry.term, tuple(entries), self.height)
        self.replica(self.node).receive(leader, message)
        self.world.carry_out(self.node)
        self.world.run(self.world.now_ms + 50)

    def kept(self) -> list[Evidence]:
        disk: Disk = self.world.disks[self.node]
        stop = bytes([store_keys.EVIDENCE[0] + 1])
        return [parse_evidence(value) for _, value in disk.scan(store_keys.EVIDENCE, stop)]


def check_kept_and_blamed(term: int) -> None:
    """Check evidence of a liar's two second entries in term 13. term: of the second append."""
    now = Situation()
    now.append(now.liar, 13, [(11, now.voter), (13, now.liar)])
    leader = now.liar if term == 13 else now.voter
    held = now.replica(now.node).raft.entry(now.height + 1).entry.term
    assert held == 11
    now.append(leader, term, [(12, now.voter), (13, now.liar)])
    held = now.replica(now.node).raft.entry(now.height + 1).entry.term
    assert held == (11 if term == 13 else 12)
    (found,) = now.kept()
    assert isinstance(found, ProposedTwice)
    assert (found.kept.index, found.refused.index) == (now.height + 2, now.height + 2)
    assert found.kept.data == found.refused.data
    assert found.kept.previous_hash != found.refused.previous_hash
    assert accused(now.world) == {now.liar}
    assert "ProposedTwice" in [alarm.code for at, alarm in now.world.alarms if at == now.node]


@pytest.mark.parametrize("term", [13, 14])
def test_what_a_leader_signed_twice_is_durable_and_blamed_before_the_log_goes(term: int) -> None:
    check_kept_and_blamed(term)


@pytest.mark.parametrize("which", BUGS, ids=lambda which: which.name)
def test_a_seeded_bug_there_is_caught(which: Bug) -> None:
    with seeded(which), pytest.raises((AssertionError, ValueError)):
        for term in (13, 14):
            check_kept_and_blamed(term)
