"""Membership changes by joint consensus, and the safety argument in `core`."""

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
    consents,
    forget_leader,
    make_append,
    make_log,
    messages_of,
    pre_vote_granted,
)

from consensus import Configuration, ProgressState, ProposalRefused, Raft, Role, Settings
from consensus import messages as m
from consensus.leader import Leader
from consensus.memory import MemoryStorage, UnsignedProposals
from consensus.types import is_majority, is_quorum, is_quorum_impossible, quorum_index

LEARNING = Configuration((A, B, C), (), (D, E))
JOINT = Configuration((A, B, C), (C, D, E))
JOINT_A_LEAVES = Configuration((A, B, C), (B, C, D))
WITHOUT_A = Configuration((B, C, D))
WITHOUT_A_SERVED = Configuration((B, C, D), (), (A,))


def cluster_with_learners(enter: Configuration, leave: Configuration) -> Cluster:
    """Return a cluster led by A, with learners D and E. "enter" and "leave" change the
    configuration.
    """
    cluster = Cluster(LEARNING)
    cluster.steps(enter=enter, leave=leave)
    cluster.elect(A)
    return cluster


# Quorums.


@pytest.mark.parametrize(
    ("agreeing", "expected"),
    [
        ((A, B), False),
        ((C, D), False),
        ((A, B, D), False),
        ((A, C, D), True),
        ((A, B, D, E), True),
        ((B, C, E), True),
        ((C, D, E), False),
    ],
)
def test_joint_quorum_is_majority_of_each_set(agreeing: tuple[bytes, ...], expected: bool) -> None:
    assert is_quorum(JOINT, set(agreeing)) is expected
    others = set(JOINT.voting) - set(agreeing)
    assert is_quorum_impossible(JOINT, others) is not expected


def test_majority_is_more_than_half_and_never_empty() -> None:
    assert is_majority((A, B, C), {A, B}) and not is_majority((A, B, C), {A})
    assert is_majority((A, B, C, D), {A, B, C}) and not is_majority((A, B, C, D), {A, B})
    assert not is_majority((), {A})


def test_commit_index_requires_majority_of_each_set() -> None:
    match = {A: 9, B: 7, C: 5, D: 3}
    assert quorum_index(THREE, match) == 7
    assert quorum_index(Configuration((A, B)), match) == 7
    assert quorum_index(JOINT, match) == 3
    assert quorum_index(JOINT, {A: 2, B: 2, C: 9, D: 9, E: 9}) == 2
    assert quorum_index(FIVE, match) == 5
    assert quorum_index(Configuration((D, E)), match) == 0


def test_configuration_lists_voters_and_members() -> None:
    assert JOINT.voting == (A, B, C, D, E)
    assert LEARNING.voting == (A, B, C)
    assert LEARNING.members == (A, B, C, D, E)
    assert WITHOUT_A_SERVED.members == (A, B, C, D)


def test_configuration_changes_one_step_at_a_time() -> None:
    assert LEARNING.may_become(JOINT) and JOINT.may_become(Configuration((C, D, E)))
    assert THREE.may_become(LEARNING) and LEARNING.may_become(THREE)
    assert JOINT.may_become(Configuration((A, B, C), (C, D, E), (b"x",)))
    assert not THREE.may_become(WITHOUT_A)
    assert not THREE.may_become(Configuration((A, B), (B, C)))
    assert not JOINT.may_become(JOINT_A_LEAVES)
    assert not JOINT.may_become(THREE)
    assert not JOINT.may_become(WITHOUT_A)
    assert not JOINT.may_become(Configuration((C, D, E), (A, B, C)))


def test_invalid_configuration_transition_is_driver_error() -> None:
    node = Node(A)
    with pytest.raises(AssertionError, match=r"^overlapping voter changes$"):
        node.raft.adopt(WITHOUT_A)


# Complete changes.


def test_voter_change_passes_through_joint_consensus_without_losing_entries() -> None:
    cluster = cluster_with_learners(JOINT, Configuration((C, D, E), (), (A, B)))
    leader = cluster[A]
    cluster.write(leader, b"1")
    cluster.change(leader, "enter")
    assert {node.raft.configuration for node in cluster.nodes.values()} == {JOINT}
    cluster.write(leader, b"2")
    cluster.change(leader, "leave")
    cluster.tick(3)
    new = cluster.wait_for_leader()
    assert new.node_id in (C, D, E)
    cluster.write(new, b"3")
    for node in cluster.nodes.values():
        assert [data for data in node.executed if data] == [b"1", b"enter", b"2", b"leave", b"3"]
        assert node.raft.configuration == Configuration((C, D, E), (), (A, B))


def test_old_or_new_majority_alone_cannot_commit_or_elect_while_joint() -> None:
    for missing in ((A, B), (D, E)):
        cluster = cluster_with_learners(JOINT, FIVE)
        cluster.change(cluster[A], "enter")
        cluster.isolate(*missing)
        for node in cluster.nodes.values():
            if node.raft.role is Role.LEADER:
                before = node.raft.commit_index
                node.propose(b"x")
                cluster.settle()
                assert node.raft.commit_index == before
        cluster.tick(60)
        assert all(node.raft.role is not Role.LEADER for node in cluster.nodes.values())
        cluster.heal()
        cluster.write(cluster.wait_for_leader(), b"y")
        cluster.assert_consistent()


def test_r29_change_takes_effect_only_when_applied() -> None:
    """R29. A change of voters takes effect before its block is executed."""
    cluster = cluster_with_learners(JOINT, FIVE)
    cluster.isolate(A, D, E)
    leader = cluster[A]
    leader.propose(b"enter", changes_configuration=True)
    cluster.settle()
    assert leader.raft.last_index == 2
    assert {node.raft.configuration for node in cluster.nodes.values()} == {LEARNING}
    assert leader.raft.commit_index == 1
    cluster.tick(40)
    other = cluster.wait_for_leader()
    assert other.node_id in (B, C)
    cluster.heal()
    cluster.write(other, b"x")
    cluster.tick(3)
    assert cluster[A].executed == [b"", b"", b"x"]
    assert {node.raft.configuration for node in cluster.nodes.values()} == {LEARNING}


def test_leave_joint_entry_is_always_sent_with_commit_of_enter_entry() -> None:
    cluster = cluster_with_learners(JOINT_A_LEAVES, WITHOUT_A_SERVED)
    leader = cluster[A]
    cluster.change(leader, "enter")
    leader.propose(b"leave", changes_configuration=True)
    enter, leave = leader.raft.last_index - 1, leader.raft.last_index
    carried = [
        append.commit
        for append in messages_of(m.Append, leader.settle())
        for entry in append.entries
        if entry.index == leave
    ]
    assert carried and all(commit >= enter for commit in carried)


def test_node_with_leave_joint_entry_campaigns_jointly_after_restart() -> None:
    cluster = cluster_with_learners(JOINT_A_LEAVES, WITHOUT_A_SERVED)
    leader = cluster[A]
    cluster.change(leader, "enter")
    cluster.cut |= {(one, A) for one in (B, C, D, E)}
    leader.propose(b"leave", changes_configuration=True)
    cluster.settle()
    cluster.down.add(A)
    for name in (B, C, D):
        cluster.restart(name)
        node = cluster[name]
        newest = b"enter" if name == D else b"leave"  # a new voter receives it later
        assert node.raft.entry(node.raft.last_index).entry.data == newest
        assert node.raft.configuration == JOINT_A_LEAVES
    cluster.cut.clear()
    cluster.tick(40)
    assert cluster.wait_for_leader().raft.configuration == WITHOUT_A_SERVED


# Removed nodes.


@pytest.mark.parametrize("served", [True, False])
def test_r12_removed_node_campaigning_forever_does_not_disrupt_cluster(served: bool) -> None:
    """R12. A removed node forces elections although the leader is healthy."""
    cluster = Cluster(Configuration((A, B, C, D)))
    after = Configuration((A, B, C), (), (D,) if served else ())
    cluster.steps(enter=Configuration((A, B, C, D), (A, B, C)), leave=after)
    leader = cluster.elect(A)
    cluster.write(leader, b"1")
    cluster.isolate(D)
    cluster.change(leader, "enter")
    cluster.change(leader, "leave")
    term = leader.raft.term
    cluster.tick(50)
    assert cluster[D].raft.configuration.voting == (A, B, C, D)
    cluster.heal()
    cluster.tick(50)
    assert (leader.raft.role, leader.raft.term) == (Role.LEADER, term)
    assert (cluster[D].raft.configuration == after) is served


def test_r12_leader_is_protected_without_pre_vote() -> None:
    node = Node(A, THREE)
    node.become_leader()
    for term in range(2, 9):
        assert node.receive(D, m.VoteRequest(term, 99, 99, 0)) == []
        node.ticks(1)
        node.receive(B, m.HeartbeatReply(1, 0))
    assert (node.raft.role, node.raft.term) == (Role.LEADER, 1)


# One change at a time.


def test_r28_change_requires_committed_entry_of_current_term() -> None:
    node = Node(A, FIVE, log=make_log(1), term=1, commit=1)
    node.become_leader()
    pending = ProposalRefused("change-pending", A)
    assert node.raft.propose(b"x", changes_configuration=True) == pending
    node.acknowledge(B, 2)
    assert node.raft.propose(b"x", changes_configuration=True) == pending
    node.acknowledge(C, 2)
    assert node.raft.propose(b"x", changes_configuration=True) == 3


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ((A, B, C, D, E), (A, B, C)),
        ((A, B, C, D), (A, B, C, E)),
        ((A, B), (A, C)),
    ],
)
def test_r28_ongaros_concurrent_membership_change_bug_cannot_happen(
    first: tuple[bytes, ...], second: tuple[bytes, ...]
) -> None:
    """R28. A leader changes the voters before it has committed an entry of its term."""
    cluster = Cluster(LEARNING)
    cluster.steps(one=Configuration((A, B, C), first), two=Configuration((A, B, C), second, ()))
    leader = cluster.elect(A)
    cluster.isolate(A)
    leader.propose(b"one", changes_configuration=True)
    cluster.settle()
    cluster.tick(15)
    other = cluster.wait_for_leader()
    assert other is not leader
    cluster.change(other, "two")
    assert other.raft.configuration.incoming == second
    cluster.heal()
    cluster.tick(30)
    cluster.assert_consistent()
    assert {node.raft.configuration.incoming for node in cluster.nodes.values()} == {second}


def test_r30_change_waits_until_previous_change_is_applied() -> None:
    """R30. A leader changes the voters while another change is pending."""
    cluster = cluster_with_learners(JOINT, FIVE)
    leader = cluster[A]
    leader.executes = False
    assert leader.raft.propose(b"enter", changes_configuration=True) == 2
    pending = ProposalRefused("change-pending", A)
    assert leader.raft.propose(b"enter", changes_configuration=True) == pending
    cluster.settle()
    assert leader.raft.commit_index == 2
    assert leader.raft.propose(b"leave", changes_configuration=True) == pending
    assert leader.raft.propose(b"other") == 3
    leader.executes = True
    cluster.settle()
    assert leader.raft.propose(b"leave", changes_configuration=True) == 4


def test_r30_new_leader_treats_inherited_entries_as_pending_change() -> None:
    node = Node(A, THREE, log=make_log(1, 1), term=1)
    node.become_leader()
    node.executes = False
    node.acknowledge(B, 3)
    assert node.raft.commit_index == 3
    assert node.raft.propose(b"x", changes_configuration=True) == ProposalRefused(
        "change-pending", A
    )
    node.executes = True
    node.settle()
    assert node.raft.propose(b"x", changes_configuration=True) == 4


# A leader that removes itself.


def test_r31_removed_leader_commits_without_itself_and_transfers_leadership() -> None:
    """R31. A leader that is no longer a voter stays in office."""
    cluster = cluster_with_learners(JOINT_A_LEAVES, WITHOUT_A_SERVED)
    leader = cluster[A]
    cluster.change(leader, "enter")
    cluster.isolate(C)
    cluster.change(leader, "leave")
    assert leader.raft.role is Role.FOLLOWER
    new = cluster.wait_for_leader()
    assert (new.node_id, new.raft.term) == (B, 2)
    cluster.write(new, b"x")
    assert cluster[D].executed[-1] == cluster[A].executed[-1] == b"x"
    assert messages_of(m.PreVoteRequest, cluster[A].ticks(100)) == []


def test_r31_removed_leader_that_keeps_leading_is_replaced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Leader, "_is_voter", True)
    cluster = cluster_with_learners(JOINT_A_LEAVES, WITHOUT_A_SERVED)
    for step in ("enter", "leave"):
        cluster.change(cluster[A], step)
    assert cluster[A].raft.role is Role.LEADER
    cluster.tick(60)
    assert {cluster[node].raft.leader for node in (B, C, D)} < {B, C, D}


def test_r31_old_quorum_no_longer_commits() -> None:
    node = Node(A, JOINT_A_LEAVES)
    node.steps = {b"leave": WITHOUT_A}
    node.become_leader()
    for peer in (B, C):
        node.acknowledge(peer, 1)
    node.propose(b"leave", changes_configuration=True)
    node.propose(b"after")
    node.settle()
    for peer in (B, C):
        node.acknowledge(peer, 2)
    assert (node.raft.configuration, node.raft.commit_index) == (WITHOUT_A, 2)
    assert node.raft.role is Role.LEADER
    node.acknowledge(B, 3)
    assert node.raft.commit_index == 2
    node.acknowledge(D, 3)
    assert node.raft.commit_index == 3


def removed_leader() -> tuple[Node, list]:
    """Return a leader that has just applied its own removal, and the messages that it sent."""
    node = Node(A, JOINT_A_LEAVES)
    node.steps = {b"leave": WITHOUT_A}
    node.become_leader()
    for peer in (B, C):
        node.acknowledge(peer, 1)
    node.propose(b"leave", changes_configuration=True)
    node.settle()
    node.acknowledge(C, 2)
    return node, node.acknowledge(B, 2)


def test_r31_timeout_now_is_resent_to_best_voter_until_leader_gives_up() -> None:
    node, sent = removed_leader()
    now = m.TimeoutNow(1, consents(2, A, B, C, D))
    assert messages_of(m.TimeoutNow, sent, B) == [now] and messages_of(m.TimeoutNow, sent) == [now]
    assert node.raft.transferee == B
    assert node.raft.propose(b"x") == ProposalRefused("transferring", A)
    assert messages_of(m.TimeoutNow, node.ticks(1), B) == [now]
    for _ in range(8):
        for peer in (B, C):
            node.receive(peer, m.HeartbeatReply(1, 0))
        node.ticks(1)
    assert node.raft.role is Role.LEADER
    node.ticks(1)
    assert (node.raft.role, node.raft.leader, node.raft.transferee) == (Role.FOLLOWER, None, None)


def test_r31_responsive_voter_is_preferred_as_successor() -> None:
    node = Node(A, Configuration((A, B, C, D), (B, C, D)))
    node.steps = {b"leave": WITHOUT_A}
    node.become_leader()
    for peer in (B, C, D):
        node.acknowledge(peer, 1)
    index = node.propose(b"leave", changes_configuration=True)
    node.settle()
    node.acknowledge(B, index)
    for _ in range(10):
        node.ticks(1)
        for peer in (C, D):
            node.receive(peer, m.HeartbeatReply(1, 0))
    node.acknowledge(D, index)
    assert node.raft.transferee == D


def test_r31_transfer_in_progress_continues() -> None:
    node = Node(A, JOINT_A_LEAVES)
    node.steps = {b"leave": WITHOUT_A}
    node.become_leader()
    for peer in (B, C):
        node.acknowledge(peer, 1)
    node.propose(b"leave", changes_configuration=True)
    node.settle()
    assert node.raft.transfer(C) is None
    node.acknowledge(B, 2)
    node.acknowledge(C, 2)
    assert (node.raft.configuration, node.raft.transferee) == (WITHOUT_A, C)


# Which nodes vote, campaign and receive entries.


def test_r32_learner_unaware_of_its_promotion_still_votes() -> None:
    """R32. A new voter does not vote because it has not yet learned of its promotion."""
    cluster = cluster_with_learners(JOINT, FIVE)
    leader = cluster[A]
    cluster.cut |= {(other, D) for other in cluster.nodes} | {(other, E) for other in cluster.nodes}
    leader.propose(b"enter", changes_configuration=True)
    cluster.settle()
    assert cluster[B].raft.configuration == JOINT
    assert cluster[D].raft.configuration == LEARNING
    cluster.cut.clear()
    cluster.down.add(A)
    cluster.tick(12)
    new = cluster.wait_for_leader()
    assert new.raft.configuration == JOINT and new.node_id in (B, C)


def test_r32_learner_without_leader_grants_vote_immediately() -> None:
    node = Node(D, LEARNING)
    node.receive(A, m.Heartbeat(1, 0, 0))
    node.ticks(30)
    assert (node.raft.role, node.raft.leader) == (Role.FOLLOWER, None)
    node.ticks(3)
    assert node.receive(B, m.PreVoteRequest(1, 0, 0, 0)) == [(B, pre_vote_granted(D, 1))]
    assert node.receive(B, m.VoteRequest(2, 0, 0, 0)) == [(B, m.VoteReply(2, True))]


def test_learner_receives_entries_but_never_counts_or_campaigns() -> None:
    cluster = Cluster(LEARNING)
    leader = cluster.elect(A)
    cluster.isolate(B, C)
    leader.propose(b"x")
    cluster.settle()
    assert leader.raft.commit_index == 1
    assert cluster[D].raft.last_index == cluster[E].raft.last_index == 1
    cluster.heal()
    assert cluster[D].executed == [b"", b"x"]
    cluster.down |= {A, B, C}
    cluster.tick(100)
    assert {cluster[name].raft.role for name in (D, E)} == {Role.FOLLOWER}
    assert {cluster[name].raft.term for name in (D, E)} == {1}


def test_r35_departing_node_votes_until_change_is_applied() -> None:
    """R35. A node shuts down while it is still a voter."""
    cluster = cluster_with_learners(JOINT_A_LEAVES, WITHOUT_A_SERVED)
    cluster.change(cluster[A], "enter")
    cluster[A].raft.step_down()
    cluster.down |= {C, E}
    cluster.tick(40)
    assert cluster.wait_for_leader().node_id in (A, B, D)


def test_r35_rolled_back_change_never_took_effect() -> None:
    cluster = cluster_with_learners(JOINT_A_LEAVES, WITHOUT_A_SERVED)
    cluster.change(cluster[A], "enter")
    cluster.isolate(A)
    cluster[A].propose(b"leave", changes_configuration=True)
    cluster.settle()
    cluster.tick(15)
    assert cluster[A].raft.configuration == JOINT_A_LEAVES
    cluster.heal()
    cluster.tick(30)
    assert {node.raft.configuration for node in cluster.nodes.values()} == {JOINT_A_LEAVES}
    assert b"leave" not in cluster[A].executed


def test_r35_late_responses_and_timeout_now_of_retired_node_have_no_effect() -> None:
    node = Node(B, WITHOUT_A)
    node.become_leader()
    node.propose(b"x")
    node.settle()
    for message in (
        m.AppendReply(1, 2, node.raft.entry(2).hash),
        m.VoteReply(1, True),
        m.HeartbeatReply(1, 0),
        m.AppendRefused(1, 1, 0, 0, False),
    ):
        assert node.receive(A, message) == []
    assert node.raft.commit_index == 0
    retired = Node(A, WITHOUT_A_SERVED)
    retired.receive(B, m.Heartbeat(1, 0, 0))
    assert retired.receive(B, m.TimeoutNow(1, consents(2, B, C, D))) == []
    assert (retired.raft.role, retired.raft.term) == (Role.FOLLOWER, 1)


def test_removed_voter_receives_entries_until_driver_drops_it() -> None:
    cluster = cluster_with_learners(JOINT_A_LEAVES, WITHOUT_A_SERVED)
    cluster.change(cluster[A], "enter")
    cluster.change(cluster[A], "leave")
    cluster.tick(3)
    leader = cluster.wait_for_leader()
    cluster.write(leader, b"x")
    assert cluster[A].executed[-1] == b"x"
    leader.raft.adopt(WITHOUT_A)
    cluster.write(leader, b"y")
    assert (leader.executed[-1], cluster[A].executed[-1]) == (b"y", b"x")
    assert leader.raft.progress(A) is None


def test_adopt_keeps_progress_of_remaining_peers() -> None:
    node = Node(A, LEARNING)
    node.become_leader()
    node.acknowledge(B, 1)
    node.raft.adopt(Configuration((A, B, C), (), (E,)))
    progress = {peer: node.raft.progress(peer) for peer in (B, D, E)}
    assert progress[B] is not None and progress[B].match == 1
    assert progress[D] is None
    assert progress[E] is not None and progress[E].next == 1
    node.raft.adopt(LEARNING)
    new = node.raft.progress(D)
    assert new is not None and (new.match, new.next, new.flow) == (0, 2, ProgressState.PROBE)


def test_adopt_reevaluates_commit_reads_and_rejections() -> None:
    four = Configuration((A, B, C, D), (A, B))
    node = Node(A, four)
    node.steps = {}
    node.become_leader()
    for peer in (B, C):
        node.acknowledge(peer, 1)
    assert node.raft.commit_index == 1
    node.propose(b"x")
    node.raft.read_index(7)
    node.settle()
    node.acknowledge(B, 2)
    node.receive(B, m.HeartbeatReply(1, 1))
    assert (node.raft.commit_index, node.reads) == (1, [])
    sent_before = node.settle()
    node.raft.adopt(Configuration((A, B)))
    node.settle()
    assert sent_before == []
    assert node.raft.commit_index == 2
    assert [(read.token, read.index) for read in node.reads] == [(7, 1)]


def test_clock_rejection_by_removed_node_is_discarded() -> None:
    node = Node(A, Configuration((A, B, C, D), (A, B, C)))
    node.become_leader()
    early = m.AppendRefused(1, 0, 0, 0, True)
    node.receive(D, early)
    node.raft.adopt(THREE)
    node.raft.adopt(Configuration((A, B, C), (A, C, D)))
    node.receive(C, early)
    assert node.raft.role is Role.LEADER
    node.receive(D, early)
    assert node.raft.role is Role.FOLLOWER


# A leader can always be elected during a membership change.


def test_r54_new_voter_unknown_to_some_nodes_cannot_block_elections() -> None:
    """C would ignore D, and D would reject B if its own log were longer than B's."""
    cluster = cluster_with_learners(Configuration((A, B, C), (A, B, C, D), (E,)), LEARNING)
    leader = cluster[A]
    cluster.isolate(C)
    cluster.change(leader, "enter")
    cluster.cut |= {(A, B)}
    leader.propose(b"x")
    cluster.settle()
    cluster.down.add(A)
    cluster.heal()
    assert cluster[C].raft.configuration == LEARNING
    assert cluster.wait_for_leader().node_id == B


def test_r54_new_voter_initially_defers_to_other_candidates() -> None:
    cluster = cluster_with_learners(JOINT, Configuration((C, D, E), (), (A, B)))
    leader = cluster[A]
    cluster.change(leader, "enter")
    assert leader.raft.transfer(D) is not None
    cluster[D].raft.campaign()
    cluster.settle()
    assert (cluster[D].raft.role, leader.raft.role) == (Role.FOLLOWER, Role.LEADER)
    cluster.write(leader, b"x")
    assert cluster[D].executed[-1] == b"x"
    cluster.change(leader, "leave")
    cluster.tick(3)
    assert cluster.wait_for_leader().node_id in (C, D, E)


@pytest.mark.parametrize(
    ("joint", "behind"),
    [(Configuration((A, B, C), (A, C, D)), C), (Configuration((A, B, C), (D, E)), None)],
)
def test_r54_new_voters_lead_if_only_removed_voter_saw_change_complete(
    joint: Configuration, behind: bytes | None
) -> None:
    """R54. No node can be elected during a membership change.

    B is no longer a voter, and C either has an older log or gets no vote from B.
    """
    cluster = cluster_with_learners(joint, Configuration(joint.incoming, (), (B,)))
    leader = cluster[A]
    cluster.change(leader, "enter")
    if behind is not None:
        cluster.isolate(behind)
    leave = leader.propose(b"leave", changes_configuration=True)
    while cluster[B].raft.applied_index < leave:
        for name, node in cluster.nodes.items():
            for to, message in node.settle():
                if name != A or to == B or getattr(message, "commit", 0) < leave:
                    cluster.deliver(name, to, message)
    cluster.down.add(A)
    cluster.heal()
    assert cluster[C].raft.configuration == cluster[D].raft.configuration == joint
    new = cluster.wait_for_leader()
    cluster.write(new, b"x")
    assert new.node_id in (D, E) and new.executed[-1] == b"x"


def test_r54_elected_new_voter_transfers_to_voter_known_to_all() -> None:
    cluster = cluster_with_learners(Configuration((A, B, C), (A, B, C, D), (E,)), LEARNING)
    cluster.isolate(C)
    cluster.change(cluster[A], "enter")
    cluster.down |= {A, B}
    cluster.tick(60)
    cluster.down.clear()
    cluster[A].raft.step_down()
    forget_leader(cluster[B].raft)
    cluster[D].raft.campaign()
    cluster.settle()
    assert cluster[D].raft.role is Role.LEADER
    cluster.heal()
    cluster.tick(3)
    assert cluster.wait_for_leader().node_id in (A, B)
    assert cluster[C].raft.configuration.incoming


def test_r54_unelectable_node_gets_entry_only_after_majority_has_it() -> None:
    """An entry of an earlier term may be overwritten even if a majority has it."""
    node = Node(A, LEARNING, log=make_log(1), term=1)
    sent = node.become_leader()
    sent += node.acknowledge(B, 1)
    assert [append.entries for append in messages_of(m.Append, sent, D)] == []
    sent = node.acknowledge(B, 2)
    assert messages_of(m.Append, sent, D)
    node.receive(D, m.AppendRefused(2, 1, 0, 0, False))
    node.acknowledge(D, 2)
    node.propose(b"x")
    sent = node.settle()
    assert messages_of(m.Append, sent, B) and not messages_of(m.Append, sent, D)
    assert [
        entry.data for entry in messages_of(m.Append, node.acknowledge(C, 3), D)[0].entries
    ] == [b"x"]


def test_r54_departing_voter_is_never_sole_recipient_of_later_entry() -> None:
    """C would need its vote, because C has not learned that the change is complete."""
    node = Node(A, Configuration((A, B, C), (A, C, D)))
    node.steps = {b"leave": Configuration((A, C, D), (), (B,))}
    node.become_leader()
    for peer in (B, C, D):
        node.acknowledge(peer, 1)
    node.propose(b"leave", changes_configuration=True)
    node.settle()
    for peer in (B, D):
        node.acknowledge(peer, 2)
    assert not node.raft.configuration.incoming
    node.propose(b"x")
    sent = node.settle()
    assert messages_of(m.Append, sent, D) and not messages_of(m.Append, sent, B)
    assert messages_of(m.Append, node.acknowledge(D, 3), B)


# A node that lost its store is a different node.


def test_r36_node_with_lost_log_is_not_elected_by_nodes_that_have_it() -> None:
    """The driver decides whether it may vote, since an empty store gives no indication."""
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.write(leader, b"x")
    cluster.nodes[B] = Node(B, THREE)
    cluster.down.add(A)
    cluster[B].raft.campaign()
    cluster.settle()
    assert cluster[B].raft.role is not Role.LEADER
    assert cluster[B].raft.vote is None


def test_core_starts_with_given_configuration() -> None:
    raft = Raft(
        node_id=A,
        settings=Settings(),
        storage=MemoryStorage(),
        configuration=JOINT,
        applied=0,
        proposals=UnsignedProposals(),
        random_ticks=lambda n: 0,
    )
    assert (raft.configuration, raft.node_id, raft.applied_index) == (JOINT, A, 0)
    assert (raft.transferee, raft.progress(B), raft.role) == (None, None, Role.FOLLOWER)


def test_new_member_receives_log_from_first_entry() -> None:
    cluster = Cluster(THREE)
    leader = cluster.elect(A)
    cluster.write(leader, b"1", b"2")
    cluster.nodes[D] = Node(D, Configuration((A, B, C), (), (D,)))
    leader.raft.adopt(Configuration((A, B, C), (), (D,)))
    cluster.tick(20)
    assert cluster[D].executed == [b"", b"1", b"2"]
    assert make_append(make_log(1), term=1, previous=0).previous_index == 0
