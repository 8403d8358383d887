"""One test for each rule of Ongaro's thesis (2014) that goes beyond the paper."""

from support.raft_cluster import (
    FIVE,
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

from consensus import Configuration, ProgressState, ProposalRefused, Role, Settings
from consensus import messages as m


def voted_in(cluster: Cluster, name: bytes) -> Node:
    cluster[name].raft.campaign()
    cluster.settle()
    return cluster[name]


# §3.10: leadership transfer.


def test_3_10_1_leader_refuses_requests_during_transfer() -> None:
    node = Node(A)
    node.become_leader()
    node.raft.transfer(B)
    assert node.raft.propose(b"x") == ProposalRefused("transferring", A)


def test_3_10_2_leader_updates_targets_log_first() -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    index = node.propose(b"x")
    node.settle()
    node.raft.transfer(B)
    assert messages_of(m.TimeoutNow, node.settle()) == []
    assert messages_of(m.TimeoutNow, node.acknowledge(B, index), B)


def test_3_10_3_target_campaigns_immediately_and_wins_before_others_time_out() -> None:
    cluster = Cluster(FIVE)
    leader = cluster.elect(A)
    assert leader.raft.transfer(D) is None
    cluster.settle()
    assert (cluster[D].raft.role, cluster[D].raft.term) == (Role.LEADER, 2)


def test_3_10_transfer_is_aborted_after_election_timeout() -> None:
    node = Node(A)
    node.become_leader()
    node.raft.transfer(B)
    for _ in range(10):
        node.receive(C, m.HeartbeatReply(1, 0))
        node.ticks(1)
    assert (node.raft.role, node.raft.transferee) == (Role.LEADER, None)
    assert isinstance(node.raft.propose(b"x"), int)


# §4.2.1 and §4.2.2: learners, and removing the leader.


def test_4_2_1_learner_receives_entries_but_counts_in_no_majority() -> None:
    node = Node(A, Configuration((A, B, C), (), (D,)))
    node.become_leader()
    node.acknowledge(D, 1)
    assert node.raft.commit_index == 0
    sent = node.acknowledge(B, 1)
    assert node.raft.commit_index == 1
    assert messages_of(m.Append, sent, D)


def test_4_2_2_removed_leader_does_not_count_itself() -> None:
    node = Node(A, Configuration((B, C), (), (A,)))
    assert node.ticks(50) == []
    leaving = Node(A, Configuration((A, B, C), (B, C)))
    leaving.become_leader()
    leaving.acknowledge(B, 1)
    assert leaving.raft.commit_index == 0
    leaving.acknowledge(C, 1)
    assert leaving.raft.commit_index == 1


# §4.2.3: disruptive servers.


def test_4_2_3_server_with_active_leader_disregards_candidates() -> None:
    node = Node(B, jitter_ticks=5)
    node.receive(A, m.Heartbeat(1, 0, 0))
    node.ticks(9)
    assert node.receive(C, m.PreVoteRequest(1, 0, 0, 0)) == []
    assert node.raft.term == 1


def test_4_2_3_transfer_target_is_exempt_from_leader_stickiness() -> None:
    node = Node(B)
    node.receive(A, m.Heartbeat(1, 0, 0))
    node.raft.step(C, m.VoteRequest(2, 0, 0, 0, consents(2, A, C)))
    assert node.settle() == [(C, m.VoteReply(2, True))]


# §5: log compaction (also the paper's §7).


def test_5_snapshot_has_configuration_as_of_its_index() -> None:
    leader = Node(A, log=make_log(1, 1), term=1, commit=2)
    leader.state.configurations[0] = Configuration((A, B, C), (), (D,))
    node = Node(B)
    node.load(leader, 1)
    assert node.raft.configuration == Configuration((A, B, C), (), (D,))


# §6.2: a leader that cannot reach a quorum.


def test_6_2_leader_without_quorum_steps_down_after_election_timeout() -> None:
    node = Node(A, FIVE)
    node.become_leader()
    node.ticks(9)
    assert node.raft.role is Role.LEADER
    node.receive(B, m.HeartbeatReply(1, 0))
    node.ticks(1)
    assert (node.raft.role, node.raft.term, node.raft.vote) == (Role.FOLLOWER, 1, A)


# §6.4: ReadIndex.


def test_6_4_1_read_waits_for_committed_entry_of_current_term() -> None:
    node = Node(A, log=make_log(1), term=1, commit=1)
    node.become_leader()
    node.raft.read_index(1)
    assert messages_of(m.Heartbeat, node.settle()) == []


def test_6_4_2_and_3_read_index_is_commit_index_confirmed_by_majority() -> None:
    node = Node(A, FIVE)
    node.become_leader()
    for peer in (B, C):
        node.acknowledge(peer, 1)
    node.raft.read_index(1)
    node.settle()
    node.receive(B, m.HeartbeatReply(1, 1))
    assert node.reads == []
    node.receive(C, m.HeartbeatReply(1, 1))
    assert [(read.token, read.index) for read in node.reads] == [(1, 1)]


def test_6_4_4_read_waits_until_its_index_is_applied() -> None:
    node = Node(A)
    node.become_leader()
    node.executes = False
    node.acknowledge(B, 1)
    node.raft.read_index(1)
    node.settle()
    node.receive(B, m.HeartbeatReply(1, 1))
    (read,) = node.reads
    assert read.index == 1 > node.raft.applied_index == 0


def test_6_4_followers_request_read_index_from_leader() -> None:
    cluster = Cluster()
    voted_in(cluster, A)
    cluster[B].raft.read_index(5)
    cluster.settle()
    assert [(read.token, read.index) for read in cluster[B].reads] == [(5, 1)]


# §9.6: PreVote.


def test_9_6_partitioned_server_does_not_increment_term() -> None:
    cluster = Cluster()
    leader = voted_in(cluster, A)
    cluster.isolate(C)
    cluster.tick(200)
    assert cluster[C].raft.term == 1
    cluster.heal()
    cluster.tick(20)
    assert (leader.raft.role, leader.raft.term) == (Role.LEADER, 1)


def test_9_6_pre_vote_requires_up_to_date_log_and_no_active_leader() -> None:
    node = Node(B, log=make_log(1, 2), term=2)
    assert node.receive(C, m.PreVoteRequest(2, 2, 2, 0)) == [(C, pre_vote_granted(B, 2))]
    assert node.receive(C, m.PreVoteRequest(2, 1, 2, 0)) == [(C, m.PreVoteReply(2, False))]
    node.receive(A, m.Heartbeat(2, 0, 0))
    assert node.receive(C, m.PreVoteRequest(2, 2, 2, 0)) == []
    assert (node.raft.term, node.raft.vote) == (2, None)


def test_9_6_election_starts_after_majority_of_pre_votes() -> None:
    node = Node(A, FIVE)
    node.ticks(10)
    node.receive(B, pre_vote_granted(B, 0))
    assert (node.raft.role, node.raft.term) == (Role.PRE_CANDIDATE, 0)
    node.receive(C, pre_vote_granted(C, 0))
    assert (node.raft.role, node.raft.term) == (Role.CANDIDATE, 1)


# §10.2: parallel disk writes and pipelining.


def test_10_2_1_leader_writes_in_parallel_and_counts_itself_when_durable() -> None:
    node = Node(A, FIVE)
    node.become_leader()
    for peer in (B, C):
        node.acknowledge(peer, 1)
    node.disk_works = False
    index = node.propose(b"x")
    assert messages_of(m.Append, node.settle(), B)
    for peer in (B, C):
        node.acknowledge(peer, index)
    assert node.raft.commit_index == 1
    node.disk_works = True
    node.settle()
    assert node.raft.commit_index == index


def test_10_2_1_leader_may_commit_before_its_own_write_completes() -> None:
    node = Node(A)
    node.become_leader()
    node.disk_works = False
    index = node.propose(b"x")
    node.settle()
    for peer in (B, C):
        node.acknowledge(peer, index)
    assert (node.raft.commit_index, node.raft.stable_index) == (index, 1)


def test_10_2_2_appends_are_pipelined() -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    for number in range(3):
        node.propose(b"%d" % number)
    assert [each.previous_index for each in messages_of(m.Append, node.settle(), B)] == [1, 2, 3]


def test_10_2_2_rejection_stops_pipelining_until_logs_match() -> None:
    node = Node(A, settings=Settings(check_quorum=False))
    node.become_leader()
    node.acknowledge(B, 1)
    node.propose(b"x")
    node.settle()
    (probe,) = messages_of(m.Append, node.receive(B, m.AppendRefused(1, 2, 1, 1, False)), B)
    progress = node.raft.progress(B)
    assert progress is not None and progress.flow is ProgressState.PROBE
    assert probe.previous_index == 1
    node.propose(b"y")
    assert messages_of(m.Append, node.settle(), B) == []
