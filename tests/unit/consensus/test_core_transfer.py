"""Leadership transfer: its timeout, the voters' consents, and peers that do not support it."""

import pytest
from support.raft_cluster import (
    FIVE,
    THREE,
    A,
    B,
    C,
    Cluster,
    D,
    Node,
    consents,
    make_log,
    messages_of,
    pre_vote_granted,
)

from consensus import Configuration, ProposalRefused, Role, Settings, TransferRefused
from consensus import messages as m


def leader_of_three() -> Node:
    """Return A as leader of term 1, with the consents to the next term."""
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    node.acknowledge(C, 1)
    return node


NEXT = consents(2, A, B, C)


def test_leadership_transfer_loses_no_entries() -> None:
    cluster = Cluster(FIVE)
    leader = cluster.elect(A)
    cluster.write(leader, b"1")
    assert leader.raft.transfer(C) is None
    cluster.settle()
    assert (cluster[C].raft.role, cluster[C].raft.term) == (Role.LEADER, 2)
    assert (leader.raft.role, leader.raft.leader, leader.raft.transferee) == (
        Role.FOLLOWER,
        C,
        None,
    )
    cluster.write(cluster[C], b"2")
    assert [node.executed for node in cluster.nodes.values()] == [[b"", b"1", b"", b"2"]] * 5


def test_up_to_date_target_gets_timeout_now_immediately() -> None:
    node = leader_of_three()
    assert node.raft.transfer(B) is None
    assert node.raft.transferee == B
    assert node.settle() == [(B, m.TimeoutNow(1, NEXT))]


def test_r13_lagging_target_gets_timeout_now_after_catching_up() -> None:
    node = leader_of_three()
    for data in (b"1", b"2"):
        node.propose(data)
    node.settle()
    assert node.raft.transfer(B) is None
    assert node.settle() == []
    assert messages_of(m.TimeoutNow, node.acknowledge(B, 2)) == []
    assert messages_of(m.TimeoutNow, node.acknowledge(C, 3)) == []
    assert messages_of(m.TimeoutNow, node.acknowledge(B, 3), B) == [m.TimeoutNow(1, NEXT)]


def test_r13_transfer_sends_missing_entries_to_target() -> None:
    node = leader_of_three()
    node.raft.reconnected(B)
    node.settle()
    node.propose(b"x")
    node.settle()
    node.receive(B, m.HeartbeatReply(1, 0))
    progress = node.raft.progress(B)
    assert progress is not None
    progress.on_heartbeat_reply()
    assert node.raft.transfer(B) is None
    (append,) = messages_of(m.Append, node.settle(), B)
    assert [entry.data for entry in append.entries] == [b"x"]


def test_r13_proposals_are_refused_during_transfer() -> None:
    node = leader_of_three()
    node.raft.transfer(B)
    refused = ProposalRefused("transferring", A)
    assert node.raft.propose(b"x") == refused
    assert node.raft.propose(b"x", changes_configuration=True) == refused
    assert node.raft.last_index == 1


def test_r13_transfer_expires_after_election_timeout_and_proposals_resume() -> None:
    """R13. A leader accepts records during a transfer, or waits for its successor forever."""
    node = leader_of_three()
    node.raft.transfer(B)
    for tick in range(10):
        assert node.raft.transferee == B, tick
        node.ticks(1)
        node.receive(C, m.HeartbeatReply(1, 0))
    assert (node.raft.transferee, node.raft.role) == (None, Role.LEADER)
    assert messages_of(m.TimeoutNow, node.ticks(1)) == []
    assert node.raft.propose(b"x") == 2
    assert node.raft.transfer(C) is None
    node.ticks(5)
    node.receive(C, m.HeartbeatReply(1, 0))
    node.ticks(4)
    assert node.raft.transferee == C


def test_r13_timeout_now_is_resent_with_each_heartbeat() -> None:
    node = Node(A, settings=Settings(heartbeat_ticks=3, election_ticks=12))
    node.become_leader()
    node.acknowledge(B, 1)
    node.raft.transfer(B)
    node.settle()
    told = [len(messages_of(m.TimeoutNow, node.ticks(1), B)) for _ in range(7)]
    assert told == [0, 0, 1, 0, 0, 1, 0]


def test_r13_repeated_transfer_to_same_target_does_not_extend_timeout() -> None:
    node = leader_of_three()
    node.raft.transfer(B)
    node.ticks(6)
    node.receive(C, m.HeartbeatReply(1, 0))
    assert node.raft.transfer(B) is None
    node.ticks(4)
    assert node.raft.transferee is None


def test_r13_higher_term_aborts_transfer() -> None:
    node = leader_of_three()
    node.raft.transfer(B)
    node.receive(C, m.HeartbeatReply(5, 0))
    assert (node.raft.role, node.raft.transferee) == (Role.FOLLOWER, None)
    assert node.raft.propose(b"x") == ProposalRefused("not-leader", None)


def test_r13_removing_target_aborts_transfer() -> None:
    node = Node(A, Configuration((A, B, C, D), (A, B, C)))
    node.steps = {b"leave": THREE}
    node.become_leader()
    for peer in (B, C):
        node.acknowledge(peer, 1)
    node.propose(b"leave", changes_configuration=True)
    node.settle()
    assert node.raft.transfer(D) is None
    node.acknowledge(B, 2)
    node.acknowledge(C, 2)
    assert (node.raft.configuration, node.raft.transferee) == (THREE, None)
    assert node.raft.propose(b"x") == 3


@pytest.mark.parametrize(
    ("target", "why"), [(A, "itself"), (D, "not-a-voter"), (b"z", "not-a-voter")]
)
def test_r13_transfer_to_self_learner_or_non_member_is_refused(target: bytes, why: str) -> None:
    node = Node(A, Configuration((A, B, C), (), (D,)))
    node.become_leader()
    assert node.raft.transfer(target) == TransferRefused(why)
    assert node.raft.transferee is None


def test_r13_only_leader_transfers_and_only_one_at_a_time() -> None:
    node = leader_of_three()
    node.raft.transfer(B)
    assert node.raft.transfer(C) == TransferRefused("transferring")
    assert node.raft.transferee == B
    assert Node(B).raft.transfer(A) == TransferRefused("not-leader")


# The target.


def timeout_now(node: Node, *, term: int = 1) -> list:
    """A, the leader of `term`, transfers leadership with its own consent and C's."""
    node.receive(A, m.Heartbeat(term, 0, 0))
    return node.receive(A, m.TimeoutNow(term, consents(term + 1, A, C)))


def test_leader_collects_consents_to_next_term_immediately() -> None:
    node = Node(A, FIVE)
    asked = messages_of(m.PreVoteRequest, node.become_leader(prepared=False))
    assert len(asked) == 4 and {request.term for request in asked} == {1}
    node.receive(B, pre_vote_granted(B, 1))
    assert node.raft.transfer(B) is None
    node.acknowledge(B, 1)
    assert messages_of(m.TimeoutNow, node.settle()) == [], "two of five are no majority"
    assert [to for to, said in node.ticks(1) if isinstance(said, m.PreVoteRequest)] == [C, D, b"e"]
    node.receive(
        C, m.PreVoteReply(1, True, pre_vote_granted(C, 2).consent), m.PreVoteReply(1, False)
    )
    assert messages_of(m.TimeoutNow, node.ticks(1)) == [], "C consented to another term"
    node.receive(D, pre_vote_granted(D, 1))
    assert messages_of(m.TimeoutNow, node.ticks(1)) == [m.TimeoutNow(1, consents(2, A, B, D))]
    assert messages_of(m.PreVoteRequest, node.ticks(1)) == []


def test_target_campaigns_immediately_with_consents() -> None:
    node = Node(B, log=make_log(1), term=1)
    request = m.VoteRequest(2, 1, 1, 0, consents(2, A, C))
    assert timeout_now(node) == [(A, request), (C, request)]
    assert (node.raft.role, node.raft.term, node.raft.vote) == (Role.CANDIDATE, 2, B)
    assert node.raft.leader is None


def test_targets_vote_requests_wait_until_its_vote_is_durable() -> None:
    node = Node(B)
    node.disk_works = False
    assert messages_of(m.VoteRequest, timeout_now(node)) == []
    node.start_write()
    node.finish_write()
    assert len(messages_of(m.VoteRequest, node.settle())) == 2


@pytest.mark.parametrize("signed", [(), consents(2, A), consents(3, A, C), consents(2, A, D)])
def test_r14_timeout_now_without_majority_of_consents_is_ignored(signed: tuple) -> None:
    """R14. An ordinary candidate campaigns as if it were the target of a leadership transfer."""
    node = Node(B)
    node.receive(A, m.Heartbeat(1, 0, 0))
    assert node.receive(A, m.TimeoutNow(1, signed)) == []
    assert (node.raft.role, node.raft.term) == (Role.FOLLOWER, 1)


def test_timeout_now_from_non_leader_is_ignored() -> None:
    node = Node(B)
    node.receive(A, m.Heartbeat(1, 0, 0))
    assert node.receive(C, m.TimeoutNow(1, consents(2, A, C))) == []
    assert node.raft.role is Role.FOLLOWER


def test_target_with_unapplied_entries_waits_for_next_timeout_now() -> None:
    node = Node(B, log=make_log(1, 1), term=1, commit=2, applied=1)
    node.executes = False
    assert timeout_now(node) == []
    assert node.raft.role is Role.FOLLOWER
    node.executes = True
    node.settle()
    assert len(messages_of(m.VoteRequest, timeout_now(node))) == 2


def test_pending_reads_are_refused_when_target_campaigns() -> None:
    node = Node(B)
    node.receive(A, m.Heartbeat(1, 0, 0))
    node.raft.read_index(3)
    timeout_now(node)
    assert [(read.token, read.index) for read in node.reads] == [(3, None)]


def test_r14_only_consents_override_leader_stickiness() -> None:
    for signed, granted in (((), False), (consents(2, B), False), (consents(2, A, B), True)):
        voter = Node(C)
        voter.receive(A, m.Heartbeat(1, 0, 0))
        voter.raft.step(B, m.VoteRequest(2, 0, 0, 0, signed))
        assert voter.settle() == ([(B, m.VoteReply(2, True))] if granted else [])
        assert voter.raft.term == (2 if granted else 1)


def test_target_with_short_log_gets_no_vote() -> None:
    voter = Node(C, log=make_log(1, 1), term=1)
    voter.receive(A, m.Heartbeat(1, 0, 0))
    request = m.VoteRequest(2, 1, 1, 0, consents(2, A, B))
    assert voter.receive(B, request) == [(B, m.VoteReply(2, False))]


# Terms whose consents a new member cannot verify.


def test_leader_starts_new_term_once_its_consenting_voters_are_removed() -> None:
    before, after = Configuration((A, B, C)), Configuration((A, D, b"e"))
    joint = Configuration((A, B, C), (A, D, b"e"))
    everyone = Configuration((A, B, C), (), (D, b"e"))
    cluster = Cluster(everyone)
    cluster.steps(enter=joint, leave=after)
    leader = cluster.elect(A)
    assert leader.raft.configuration.voters == before.voters
    cluster.change(leader, "enter")
    cluster.tick(3)
    assert leader.raft.term == 1
    cluster.change(leader, "leave")
    cluster.tick(2)
    assert (leader.raft.role, leader.raft.term) == (Role.LEADER, 2)
    cluster.assert_consistent()
    newcomer = Node(b"f", Configuration((A, D, b"e"), (), (b"f",)))
    newcomer.raft.step(A, m.NewTerm(2, leader.disk.hard.consents))
    assert newcomer.raft.term == 2


def test_peer_unable_to_verify_term_is_notified_once_per_heartbeat() -> None:
    joint, after = Configuration((A, B, C), (A, D, b"e")), Configuration((A, D, b"e"), (), (B, C))
    cluster = Cluster(Configuration((A, B, C), (), (D, b"e")))
    cluster.steps(enter=joint, leave=after)
    leader = cluster.elect(A)
    cluster.isolate(C)
    cluster.change(leader, "enter")
    cluster.change(leader, "leave")
    leader.raft.step_down()
    cluster.down.add(B)
    cluster.elect(A)
    cluster.heal()
    assert cluster[C].raft.term < leader.raft.term, "it knows neither D nor E"
    cluster.tick(5)
    assert leader.raft.role is Role.LEADER


def test_non_member_in_older_term_is_sent_only_current_term() -> None:
    node = leader_of_three()
    node.propose(b"x" * 1_000)
    node.settle()
    for _ in range(3):
        (answer,) = node.receive(D, m.NewTerm(0))
        assert answer == (D, m.NewTerm(1, node.disk.hard.consents))
