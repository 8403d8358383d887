"""Byzantine leaders and voters, as far as the core detects them."""

import pytest
from support.raft_cluster import (
    FIVE,
    THREE,
    A,
    B,
    C,
    Cluster,
    D,
    E,
    Node,
    SignedProposals,
    consents,
    entry_point,
    make_append,
    make_log,
    messages_of,
)

from consensus import Configuration, HashedEntry, LogEntry, ProgressState, Role
from consensus import messages as m
from consensus.ready import Equivocation, ReplacementRefused
from consensus.types import NO_HASH


def proposed(
    log: list[HashedEntry], index: int, data: bytes, *, term: int = 1, by: bytes = A
) -> LogEntry:
    """Return a conflicting entry for an index of this log, signed by `by`."""
    previous = log[index - 2].hash if index > 1 else bytes(32)
    signature = SignedProposals(by).sign(term=term, index=index, previous_hash=previous, data=data)
    return LogEntry(term, index, data, by, signature)


LOG = make_log(1, 1, 1)


def test_a1_equivocation_yields_evidence_and_leader_is_no_longer_followed() -> None:
    """A1. A follower accepts two entries that one leader signed for the same index."""
    node = Node(B, term=1)
    node.receive(A, make_append(LOG, term=1, previous=0, last=2))
    second = proposed(LOG, 2, b"other")
    assert node.receive(A, m.Append(1, 1, 1, (second,), 0)) == []
    previous = LOG[0].hash
    assert node.evidence == [Equivocation(LOG[1].entry, second, previous, previous)]
    assert node.raft.entry(2) == LOG[1]
    for message in (
        make_append(LOG, term=1, previous=2),
        m.Heartbeat(1, 2, 3),
        m.SnapshotOffer(1, 9, 1, bytes(32)),
    ):
        assert node.receive(A, message) == []
    assert (node.raft.last_index, node.raft.commit_index, node.snapshot_request) == (2, 0, None)
    assert len(node.evidence) == 1


def test_a1_node_that_detects_equivocation_campaigns_and_follows_next_leader() -> None:
    node = Node(B, term=1)
    node.receive(A, make_append(LOG, term=1, previous=0, last=2))
    node.receive(A, m.Append(1, 1, 1, (proposed(LOG, 2, b"other"),), 0))
    for _ in range(10):
        node.receive(A, m.Heartbeat(1, 0, 0))
        sent = node.ticks(1)
    assert node.raft.role is Role.PRE_CANDIDATE
    assert len(messages_of(m.PreVoteRequest, sent, C)) == 1
    assert node.receive(C, m.Heartbeat(2, 0, 4)) == [(C, m.HeartbeatReply(2, 4))]


def test_a1_equivocation_is_detected_among_valid_entries_of_one_append() -> None:
    node = Node(B, term=1)
    node.receive(A, make_append(LOG, term=1, previous=0, last=3))
    second = proposed(LOG, 3, b"other")
    node.receive(A, m.Append(1, 1, 1, (LOG[1].entry, second), 3))
    assert [found.refused for found in node.evidence] == [second]
    assert node.raft.commit_index == 0


@pytest.mark.parametrize(
    "second",
    [
        LogEntry(1, 2, b"other", A, b"forged"),
        LogEntry(1, 2, LOG[1].entry.data, A, b"forged"),
        proposed(LOG, 2, b"other", by=C),
    ],
)
def test_a1_forged_entry_is_not_evidence(second: LogEntry) -> None:
    node = Node(B, term=1)
    node.receive(A, make_append(LOG, term=1, previous=0, last=2))
    assert node.receive(A, m.Append(1, 1, 1, (second,), 0)) == []
    assert node.evidence == []
    assert node.receive(A, make_append(LOG, term=1, previous=2)) == [
        (A, m.AppendReply(1, 3, LOG[2].hash))
    ]


ONE = [LOG[0], *make_log(1, 1, data="one", start=entry_point(LOG, 1))]
TWO = [LOG[0], *make_log(1, 1, data="two", start=entry_point(LOG, 1))]
LATER = [*TWO, *make_log(2, start=entry_point(TWO, 3), by=lambda term: C)]


def test_a1_earlier_leaders_equivocation_is_evidence_and_current_copy_wins() -> None:
    node = Node(B, log=ONE, term=1)
    sent = node.receive(C, make_append(LATER, term=2, previous=1, commit=4))
    previous = LOG[0].hash
    assert node.evidence == [Equivocation(ONE[1].entry, TWO[1].entry, previous, previous)]
    assert sent == [(C, m.AppendReply(2, 4, LATER[3].hash))]
    assert [node.raft.entry(index) for index in (1, 2, 3, 4)] == LATER
    assert node.receive(C, m.Heartbeat(2, 4, 0)) == [(C, m.HeartbeatReply(2, 0))]


def test_a1_committed_one_of_two_equivocating_entries_is_never_replaced() -> None:
    node = Node(B, log=ONE, term=1, commit=2)
    assert node.receive(C, make_append(LATER, term=2, previous=1, commit=4)) == []
    assert [found.refused for found in node.evidence] == [TWO[1].entry]
    assert node.raft.entry(2) == ONE[1]
    assert node.receive(C, m.Heartbeat(2, 4, 0)) == []


def test_a1_forged_entry_of_earlier_leader_replaces_nothing() -> None:
    node = Node(B, log=ONE, term=1)
    forged = LogEntry(1, 2, b"x", A, b"forged")
    sent = node.receive(C, m.Append(2, 1, 1, (forged,), 0))
    assert sent == [(C, m.AppendReply(2, 1, LOG[0].hash))]
    assert (node.evidence, node.raft.entry(2)) == ([], ONE[1])


def test_a1_follower_reports_divergent_log_with_same_terms_by_hash() -> None:
    node = Node(B, log=ONE, term=1)
    sent = node.receive(C, make_append(LATER, term=2, previous=3))
    assert sent == [(C, m.AppendReply(2, 3, ONE[2].hash))]
    assert node.raft.last_index == 3


def test_a1_leader_backtracks_to_before_equivocating_term() -> None:
    old = make_log(1, 2, 2, by=lambda term: C)
    node = Node(A, log=old, term=2)
    node.become_leader()
    other = make_log(1, 2, 2, data="other", by=lambda term: C)
    (append,) = messages_of(m.Append, node.receive(B, m.AppendReply(3, 3, other[2].hash)), B)
    assert (append.previous_index, len(append.entries)) == (1, 3)
    progress = node.raft.progress(B)
    assert progress is not None and (progress.match, progress.next) == (0, 2)
    assert node.receive(B, m.AppendReply(3, 3, other[2].hash)) == []
    node.acknowledge(B, 4)
    assert node.receive(B, m.AppendReply(3, 3, other[2].hash)) == []
    assert (progress.match, progress.next, progress.flow) == (4, 5, ProgressState.REPLICATE)


def test_a1_nodes_split_by_equivocation_converge_under_next_leader() -> None:
    cluster = Cluster()
    for name, log in ((A, LOG[:1]), (B, ONE), (C, TWO)):
        cluster.nodes[name] = Node(name, THREE, log=log, term=1)
    cluster.down.add(A)
    cluster.elect(C)
    cluster.tick(8)
    assert cluster[B].executed == cluster[C].executed
    assert [logged.entry.data for logged in TWO] == cluster[B].executed[:3]
    assert len(cluster[B].evidence) == 1
    cluster.write(cluster[C], b"x")
    assert cluster[B].executed[-1] == b"x"


def test_a1_future_dated_second_proposal_is_also_evidence() -> None:
    node = Node(B, term=1)
    node.receive(A, make_append(LOG, term=1, previous=0, last=2))
    node.receive(A, m.Append(1, 1, 1, (proposed(LOG, 2, b"soon"),), 0))
    assert len(node.evidence) == 1


def log_with_rotating_leaders(term: int) -> bytes:
    """In these logs A leads the first term, B the second and C the third."""
    return (A, B, C)[term - 1]


FIRST = make_log(1, 1, 1, 3, by=log_with_rotating_leaders)
SECOND = [FIRST[0], *make_log(2, 2, 3, start=entry_point(FIRST, 1), by=log_with_rotating_leaders)]
"""C signed the fourth entry of both logs, with the same data but different predecessors."""


def pair(index: int, other: int) -> Equivocation:
    """Return the entries that C signed at `index` of FIRST and at `other` of SECOND."""
    return Equivocation(
        FIRST[index - 1].entry,
        SECOND[other - 1].entry,
        FIRST[index - 2].hash,
        SECOND[other - 2].hash,
    )


def test_a1_equivocation_after_another_conflict_is_recorded_before_truncation() -> None:
    node = Node(B, log=FIRST, term=3)
    sent = node.receive(A, make_append(SECOND, term=4, previous=1))
    assert node.evidence == [pair(4, 4)]
    assert sent == [(A, m.AppendReply(4, 4, SECOND[3].hash))]
    assert [node.raft.entry(index) for index in (1, 2, 3, 4)] == SECOND


def test_a1_leader_retracting_its_entry_replaces_nothing_and_is_abandoned() -> None:
    node = Node(B, log=FIRST, term=3)
    assert node.receive(C, make_append(SECOND, term=3, previous=1, commit=4)) == []
    assert node.evidence == [pair(4, 4)]
    assert (node.raft.entry(4), node.raft.commit_index) == (FIRST[3], 0)
    assert node.receive(C, m.Heartbeat(3, 0, 0)) == []
    assert node.receive(A, m.Heartbeat(4, 0, 0)) == [(A, m.HeartbeatReply(4, 0))]


def test_a1_leader_cannot_retract_entries_of_its_term_even_without_proof() -> None:
    node = Node(B, log=FIRST, term=3)
    assert node.receive(C, make_append(SECOND, term=3, previous=1, last=2)) == []
    assert (node.evidence, node.raft.entry(2), node.raft.last_index) == ([], FIRST[1], 4)
    assert node.receive(C, m.Heartbeat(3, 0, 0)) == [(C, m.HeartbeatReply(3, 0))]
    node.receive(C, make_append(SECOND, term=3, previous=1))
    assert node.evidence == [pair(4, 4)]


@pytest.mark.parametrize("term", [3, 4])
def test_a1_entry_that_does_not_chain_to_its_predecessor_is_evidence(term: int) -> None:
    node = Node(B, log=FIRST, term=3)
    early = make_log(3, start=entry_point(FIRST, 2), by=log_with_rotating_leaders)
    node.receive(C if term == 3 else A, m.Append(term, 2, 1, (early[0].entry,), 0))
    kept, refused = FIRST[3].entry, early[0].entry
    assert node.evidence == [Equivocation(kept, refused, FIRST[2].hash, FIRST[1].hash)]
    assert node.raft.entry(3) == (FIRST[2] if term == 3 else early[0])


def test_a1_entry_two_indexes_ahead_is_not_evidence_alone() -> None:
    node = Node(B, log=FIRST, term=3)
    early = make_log(3, start=entry_point(FIRST, 1), by=log_with_rotating_leaders)
    node.receive(A, m.Append(4, 1, 1, (early[0].entry,), 0))
    assert (node.evidence, node.raft.last_index, node.raft.entry(2)) == ([], 2, early[0])


def test_a1_evidence_from_several_messages_is_queued_until_collected() -> None:
    node = Node(B, log=ONE, term=1)
    second = proposed(ONE, 2, b"other")
    node.raft.step(A, m.Append(1, 1, 1, (second,), 0))
    node.prove_term(C, 2)
    node.raft.step(C, make_append(LATER, term=2, previous=1, commit=4))
    node.settle()
    assert [found.refused for found in node.evidence] == [second, TWO[1].entry]


def test_a1_one_piece_of_evidence_per_term_suffices() -> None:
    log = make_log(1, 2, 2, 3, 3, by=log_with_rotating_leaders)
    other = [
        log[0],
        *make_log(2, 2, 3, 3, data="x", start=entry_point(log, 1), by=log_with_rotating_leaders),
    ]
    node = Node(B, log=log, term=3)
    node.receive(A, make_append(other, term=4, previous=1))
    assert [found.refused for found in node.evidence] == [other[1].entry, other[3].entry]


def test_a1_two_leaders_of_one_term_are_not_equivocation() -> None:
    other = [FIRST[0], *make_log(2, 2, 3, start=entry_point(FIRST, 1), by=lambda term: B)]
    node = Node(B, log=FIRST, term=3)
    node.receive(A, make_append(other, term=4, previous=1))
    assert (node.evidence, node.raft.entry(4)) == ([], other[3])


def test_a1_forged_entry_after_another_conflict_is_not_evidence() -> None:
    forged = LogEntry(3, 4, b"x", C, b"forged")
    node = Node(B, log=FIRST, term=3)
    sent = node.receive(A, m.Append(4, 1, 1, (SECOND[1].entry, SECOND[2].entry, forged), 4))
    assert sent == [(A, m.AppendReply(4, 3, SECOND[2].hash))]
    assert (node.evidence, node.raft.last_index) == ([], 3)


def test_a1_later_term_after_committed_entry_yields_evidence_and_alarm() -> None:
    node = Node(B, log=FIRST, term=3, commit=2)
    assert node.receive(A, make_append(SECOND, term=4, previous=1)) == []
    before = FIRST[0].hash
    replaced = ReplacementRefused(A, FIRST[1].entry, SECOND[1].entry, before, before)
    assert node.evidence == [pair(4, 4), replaced]
    assert [node.raft.entry(index) for index in (1, 2, 3, 4)] == FIRST


def test_a1_second_leader_of_one_term_cannot_replace_committed_entry() -> None:
    other = make_log(1, data="other", start=entry_point(LOG, 1), by=lambda term: C)
    node = Node(B, log=LOG, term=1, commit=2)
    assert node.receive(C, m.Append(2, 1, 1, (other[0].entry,), 2)) == []
    before = LOG[0].hash
    assert node.evidence == [ReplacementRefused(C, LOG[1].entry, other[0].entry, before, before)]
    assert node.raft.entry(2) == LOG[1]


def test_a1_future_dated_equivocation_is_recorded_but_replaces_nothing_yet() -> None:
    soon = make_log(1, data="soon", start=entry_point(LOG, 1))
    node = Node(B, log=LOG, term=1)
    (refused,) = messages_of(
        m.AppendRefused, node.receive(C, m.Append(2, 1, 1, (soon[0].entry,), 0))
    )
    assert refused.early and node.raft.entry(2) == LOG[1]
    before = LOG[0].hash
    assert node.evidence == [Equivocation(LOG[1].entry, soon[0].entry, before, before)]
    assert len(node.receive(C, m.Heartbeat(2, 0, 0))) == 1


def test_forged_entries_and_entries_of_other_proposers_are_rejected() -> None:
    node = Node(B, term=1)
    forged = LogEntry(1, 1, b"x", A, b"forged")
    assert node.receive(A, m.Append(1, 0, 0, (forged,), 0)) == [(A, m.AppendReply(1, 0, NO_HASH))]
    assert node.receive(A, m.Append(1, 0, 0, (proposed(LOG, 1, b"x", by=C),), 0)) == []
    assert (node.raft.last_index, node.evidence) == (0, [])
    mixed = (LOG[0].entry, LogEntry(1, 2, b"x", A, b"forged"))
    assert node.receive(A, m.Append(1, 0, 0, mixed, 2)) == [(A, m.AppendReply(1, 1, LOG[0].hash))]
    assert (node.raft.last_index, node.raft.commit_index) == (1, 1)


def test_entries_of_earlier_terms_keep_their_proposers() -> None:
    old = make_log(1, by=lambda term: C)
    node = Node(B, term=2)
    node.receive(A, make_append(old, term=2, previous=0))
    assert node.raft.entry(1).entry.proposer == C


# Committed entries are never removed.


def test_r20_append_replacing_committed_entry_is_rejected_and_recorded() -> None:
    """R20. A follower removes a committed entry."""
    node = Node(B, log=LOG, term=1, commit=2)
    other = [LOG[0], *make_log(2, 2, data="other", start=entry_point(LOG, 1), by=lambda term: C)]
    assert node.receive(C, make_append(other, term=2, previous=1, commit=3)) == []
    before = LOG[0].hash
    assert node.evidence == [ReplacementRefused(C, LOG[1].entry, other[1].entry, before, before)]
    assert (node.raft.last_index, node.raft.commit_index) == (3, 2)
    assert node.receive(C, m.Heartbeat(2, 3, 0)) == []
    assert node.receive(A, m.Heartbeat(3, 0, 0)) == [(A, m.HeartbeatReply(3, 0))]


def test_r20_forged_append_does_not_halt_node() -> None:
    node = Node(B, log=LOG, term=1, commit=2)
    forged = LogEntry(2, 2, b"x", C, b"forged")
    assert node.receive(C, m.Append(2, 1, 1, (forged,), 2)) == [
        (C, m.AppendReply(2, 1, LOG[0].hash))
    ]
    assert (node.evidence, node.raft.commit_index, node.raft.last_index) == ([], 2, 3)
    assert len(node.receive(C, m.Heartbeat(2, 0, 0))) == 1


def test_r20_uncommitted_suffix_may_be_replaced() -> None:
    node = Node(B, log=LOG, term=1, commit=2)
    other = [*LOG[:2], *make_log(2, data="other", start=entry_point(LOG, 2), by=lambda term: C)]
    assert len(node.receive(C, make_append(other, term=2, previous=2))) == 1
    assert (node.raft.entry(3), node.evidence) == (other[2], [])


def test_a12_false_commit_is_not_rolled_back_and_does_not_halt_cluster() -> None:
    """A12. A leader's false commit index terminates an honest node."""
    node = Node(B, term=1)
    node.receive(A, make_append(LOG, term=1, previous=0, last=2, commit=2))
    assert node.executed == [b"1@1", b"2@1"]
    true = [LOG[0], *make_log(2, data="true", start=entry_point(LOG, 1), by=lambda term: C)]
    for _ in range(2):
        node.receive(C, make_append(true, term=2, previous=1, commit=2))
    (found,) = node.evidence
    assert isinstance(found, ReplacementRefused) and found.kept == LOG[1].entry
    assert node.executed == [b"1@1", b"2@1"]
    assert (node.raft.commit_index, node.raft.entry(2)) == (2, LOG[1])
    node.receive(C, make_append(true, term=3, previous=1, commit=2))
    assert len(node.evidence) == 2
    assert node.raft.term == 3


# A false vote cannot be proven by a signature (consensus-and-trust.md, "Byzantine voters").


class FalseVote(Cluster):
    """A cluster whose leader A turns Byzantine: it hides entries from D and E, and votes for D."""

    lies = False

    def deliver(self, sender: bytes, to: bytes, message: m.AnyMessage) -> None:
        if self.lies and sender == A and to in (D, E):
            if isinstance(message, m.Append | m.SnapshotOffer):
                return
            if isinstance(message, m.VoteReply):
                message = m.VoteReply(message.term, True)
        super().deliver(sender, to, message)


@pytest.mark.parametrize("voters", [FIVE, Configuration((A, B, C, D))])
def test_one_false_vote_can_halt_odd_sized_but_not_even_sized_cluster(
    voters: Configuration,
) -> None:
    """With an odd size, two majorities may overlap only in A. No honest node rolls back x."""
    cluster = FalseVote(voters)
    cluster.elect(A)
    cluster.tick(12)
    cluster.lies = True
    cluster.write(cluster[A], b"x")
    cluster.tick(3)
    cluster.queue.append((A, D, m.TimeoutNow(1, consents(2, *voters.voters))))
    cluster.settle()
    assert (cluster[D].raft.role is Role.LEADER) is (voters is FIVE)
    cluster.down.add(A)
    for _ in range(10):
        cluster.write(cluster.wait_for_leader(), b"y")
        cluster.tick(30)
    honest = [each for each in voters.voters if each != A]
    cluster.assert_consistent(*honest)
    assert all(b"x" in cluster[each].executed for each in (B, C))
    assert any(b"y" in cluster[each].executed for each in honest) is (voters is not FIVE)
    accused = {each.sender for each in cluster[B].evidence if isinstance(each, ReplacementRefused)}
    assert accused == ({D} if voters is FIVE else set())


# An honest leader signs one entry per index.


def test_a6_node_signs_one_proposal_per_term_and_index() -> None:
    node = Node(A)
    signed: dict[tuple[int, int], bytes] = {}
    for number in range(6):
        node.become_leader()
        node.propose(b"%d" % number)
        node.settle()
        if number % 2:
            node.receive(C, m.VoteReply(node.raft.term + 3, False))
        else:
            node.raft.step_down()
        for term, index, data in node.proposals.signed:
            assert signed.setdefault((term, index), data) == data
        if number == 3:
            node.boot()
    assert len(signed) == 12


@pytest.mark.parametrize("landed", [True, False])
def test_a6_node_signs_nothing_in_term_after_crash_between_sign_and_write(
    landed: bool,
) -> None:
    """A6. A node signs two blocks for one height."""
    node = Node(A)
    node.become_leader()
    node.disk_works = False
    node.propose(b"x")
    node.settle()
    if landed:
        node.start_write()
        node.finish_write(notify=False)
    node.boot()
    assert (node.raft.role, node.raft.term, node.raft.vote) == (Role.FOLLOWER, 1, A)
    node.become_leader()
    assert node.raft.term == 2
    assert {term for term, _, _ in node.proposals.signed} == {2}
