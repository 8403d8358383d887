"""Keeping, losing and taking over leadership, and the election timer."""

import pytest
from support.raft_cluster import (
    FIVE,
    ONE,
    A,
    B,
    C,
    Cluster,
    D,
    E,
    Node,
    SignedProposals,
    consents,
    digest,
    make_append,
    make_log,
    messages_of,
    pre_vote_granted,
)

from consensus import Role, Settings
from consensus import messages as m
from consensus.types import Tick

NO_PRE_VOTE = Settings(pre_vote=False)
BARE = Settings(pre_vote=False, check_quorum=False)


def vote_for(node: bytes, term: int, *, last: int = 0, last_term: int = 0) -> m.VoteRequest:
    return m.VoteRequest(term, last, last_term, 0)


# Partial network failures.


def partial(settings: Settings) -> Cluster:
    """Nodes 1, 2 and 3 are fully connected. Node 4 reaches only 2, and node 5 only 3."""
    cluster = Cluster(FIVE, settings=settings)
    links = {(A, B), (A, C), (B, C), (B, D), (C, E)}
    for one in FIVE.voters:
        for other in FIVE.voters:
            if (one, other) not in links and (other, one) not in links:
                cluster.cut.add((one, other))
    return cluster


def count_term_changes(cluster: Cluster, ticks: int) -> int:
    first = max(node.raft.term for node in cluster.nodes.values())
    cluster.tick(ticks)
    return max(node.raft.term for node in cluster.nodes.values()) - first


def test_r9_leader_is_stable_under_partial_connectivity() -> None:
    """R9. A node with few connections disturbs a stable leader."""
    cluster = partial(Settings())
    leader = cluster.elect(A)
    assert count_term_changes(cluster, 300) == 0
    assert leader.raft.role is Role.LEADER
    cluster.write(leader, b"x")
    assert leader.executed == [b"", b"x"]


def test_r9_terms_keep_rising_without_pre_vote_and_check_quorum() -> None:
    cluster = partial(BARE)
    cluster.elect(A)
    assert count_term_changes(cluster, 300) >= 10


def test_r9_chain_topology_keeps_one_leader() -> None:
    cluster = Cluster()
    cluster.cut |= {(A, C), (C, A)}
    leader = cluster.elect(B)
    assert count_term_changes(cluster, 200) == 0
    assert leader.raft.role is Role.LEADER
    cluster = Cluster()
    cluster.elect(A)
    cluster.cut |= {(A, C), (C, A)}
    assert count_term_changes(cluster, 200) == 0
    assert cluster[A].raft.role is Role.LEADER


def test_r9_hub_takes_over_when_leader_has_only_one_link() -> None:
    cluster = Cluster(FIVE)
    cluster.elect(A)
    for one in FIVE.voters:
        for other in FIVE.voters:
            if B not in (one, other):
                cluster.cut.add((one, other))
    cluster.tick(120)
    leaders = [node.node_id for node in cluster.nodes.values() if node.raft.role is Role.LEADER]
    assert leaders == [B]
    cluster.write(cluster[B], b"x")
    assert cluster[E].executed[-1] == b"x"


def test_r10_leader_receiving_nothing_steps_down_within_election_timeout() -> None:
    """R10. A leader stays in office although no quorum responds to it."""
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.tick(13)
    cluster.cut |= {(B, A), (C, A)}
    cluster.tick(9)
    assert leader.raft.role is Role.LEADER
    cluster.tick(1)
    assert (leader.raft.role, leader.raft.term, leader.raft.leader) == (Role.FOLLOWER, 1, None)


def test_r10_leader_that_cannot_send_is_replaced() -> None:
    cluster = Cluster()
    cluster.elect(A)
    cluster.cut |= {(A, B), (A, C)}
    cluster.tick(30)
    leaders = [name for name, node in cluster.nodes.items() if node.raft.role is Role.LEADER]
    assert len(leaders) == 1 and leaders != [A]
    assert cluster[A].raft.role is not Role.LEADER


def test_leader_needs_only_quorum() -> None:
    node = Node(A, FIVE)
    node.become_leader()
    for _ in range(5):
        node.ticks(9)
        node.receive(B, m.HeartbeatReply(1, 0))
        node.receive(C, m.HeartbeatReply(1, 0))
    assert node.raft.role is Role.LEADER
    node.ticks(9)
    node.receive(B, m.HeartbeatReply(1, 0))
    node.ticks(1)
    assert node.raft.role is Role.FOLLOWER


def test_isolated_leader_stays_without_check_quorum() -> None:
    node = Node(A, settings=BARE)
    node.become_leader()
    node.ticks(100)
    assert node.raft.role is Role.LEADER


# Acknowledgements that arrive after a later term.


def test_r11_acks_after_higher_term_in_same_batch_are_ignored() -> None:
    """R11. A leader counts acknowledgements after it has learnt of a later term."""
    node = Node(A, FIVE)
    node.become_leader()
    index = node.propose(b"x")
    node.settle()
    held = node.raft.entry(index).hash
    node.acknowledge(B, index)
    node.prove_term(C, 2)
    node.raft.step(D, m.AppendReply(1, index, held))
    node.raft.step(E, m.AppendReply(1, index, held))
    assert (node.raft.role, node.raft.term, node.raft.commit_index) == (Role.FOLLOWER, 2, 0)


# The election timer, and preconditions for campaigning.


def test_election_timeout_is_between_one_and_two_times_setting() -> None:
    for draw in (0, 4, 9):
        node = Node(A, jitter_ticks=draw)
        node.ticks(9 + draw)
        assert node.raft.role is Role.FOLLOWER
        node.ticks(1)
        assert node.raft.role is Role.PRE_CANDIDATE


def test_every_leader_message_resets_election_timer() -> None:
    log = make_log(1)
    for word in (
        m.Heartbeat(1, 0, 0),
        make_append(log, term=1, previous=0),
        m.SnapshotOffer(1, 9, 1, bytes(32)),
    ):
        node = Node(B)
        node.receive(A, m.Heartbeat(1, 0, 0))
        node.ticks(9)
        node.receive(A, word)
        node.ticks(9)
        assert node.raft.role is Role.FOLLOWER
        node.ticks(1)
        assert node.raft.role is Role.PRE_CANDIDATE


def test_granting_vote_resets_election_timer_but_rejecting_does_not() -> None:
    node = Node(B, term=1)
    node.ticks(9)
    node.receive(C, vote_for(C, 1))
    node.ticks(9)
    assert node.raft.role is Role.FOLLOWER
    other = Node(B, term=1, log=make_log(1))
    other.ticks(9)
    other.receive(C, vote_for(C, 1))
    other.ticks(1)
    assert other.raft.role is Role.PRE_CANDIDATE


@pytest.mark.parametrize("role", [Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER])
def test_node_that_steps_down_waits_full_election_timeout(role: Role) -> None:
    node = Node(A, settings=Settings(pre_vote=role is Role.PRE_CANDIDATE))
    node.ticks(10)
    node.ticks(5)
    if role is Role.LEADER:
        node.receive(B, m.VoteReply(1, True))
        node.raft.step_down()
    else:
        refusal = m.PreVoteReply if role is Role.PRE_CANDIDATE else m.VoteReply
        node.receive(B, refusal(node.raft.term, False))
        node.receive(C, refusal(node.raft.term, False))
    assert node.raft.role is Role.FOLLOWER
    term = node.raft.term
    assert messages_of(m.PreVoteRequest | m.VoteRequest, node.ticks(9)) == []
    assert len(messages_of(m.PreVoteRequest | m.VoteRequest, node.ticks(1))) == 2
    assert node.raft.term in (term, term + 1)


def test_learning_new_term_does_not_reset_election_timer() -> None:
    node = Node(B)
    node.ticks(9)
    node.receive(C, m.VoteReply(5, False))
    node.ticks(1)
    assert (node.raft.role, node.raft.term) == (Role.PRE_CANDIDATE, 5)


def test_node_with_unapplied_committed_entries_does_not_campaign() -> None:
    node = Node(A, log=make_log(1, 1), term=1, commit=2, applied=1)
    node.executes = False
    assert node.ticks(40) == []
    assert node.raft.role is Role.FOLLOWER
    node.executes = True
    (asked, _) = messages_of(m.PreVoteRequest, node.ticks(10))
    assert (asked.term, asked.last_index, asked.last_term) == (1, 2, 1)


def test_single_node_elects_itself_once_its_vote_is_durable() -> None:
    node = Node(A, ONE)
    node.disk_works = False
    node.ticks(10)
    assert (node.raft.role, node.raft.term) == (Role.CANDIDATE, 1)
    node.disk_works = True
    node.settle()
    assert (node.raft.role, node.raft.leader) == (Role.LEADER, A)
    assert node.executed == [b""]


def test_candidate_leads_only_once_its_own_vote_is_durable() -> None:
    node = Node(A, FIVE, settings=NO_PRE_VOTE)
    node.disk_works = False
    node.raft.campaign()
    assert node.settle() == []
    for voter in (B, C, D, E):
        node.receive(voter, m.VoteReply(1, True))
    assert node.raft.role is Role.CANDIDATE
    node.start_write()
    node.finish_write()
    assert node.raft.role is Role.LEADER


def test_write_started_before_candidacy_does_not_make_vote_durable() -> None:
    node = Node(A, settings=NO_PRE_VOTE)
    node.receive(B, m.Heartbeat(1, 0, 0))
    node.disk_works = False
    node.receive(B, make_append(make_log(1, by=lambda term: B), term=1, previous=0))
    node.start_write()
    node.raft.campaign()
    assert (node.raft.role, node.raft.term) == (Role.CANDIDATE, 2)
    node.receive(B, m.VoteReply(2, True))
    node.finish_write()
    node.settle()
    assert node.raft.role is Role.CANDIDATE
    node.start_write()
    node.finish_write()
    assert node.raft.role is Role.LEADER


def test_r47_candidate_waits_if_its_vote_is_not_durable_in_time() -> None:
    node = Node(A)
    node.disk_works = False
    node.raft.campaign()
    node.receive(B, pre_vote_granted(B, 0))
    node.ticks(100)
    assert (node.raft.role, node.raft.term) == (Role.CANDIDATE, 1)
    node.disk_works = True
    assert [to for to, _ in node.settle()] == [B, C]
    node.ticks(10)
    assert node.raft.role is Role.PRE_CANDIDATE


def test_candidate_yields_to_leader_of_its_term() -> None:
    for role in (Role.PRE_CANDIDATE, Role.CANDIDATE):
        node = Node(A, settings=Settings(pre_vote=role is Role.PRE_CANDIDATE))
        node.raft.campaign()
        node.settle()
        assert node.raft.role is role
        node.receive(B, m.Heartbeat(node.raft.term, 0, 0))
        assert (node.raft.role, node.raft.leader) == (Role.FOLLOWER, B)


def test_second_leader_of_same_term_is_not_followed() -> None:
    node = Node(B)
    node.receive(A, m.Heartbeat(1, 0, 0))
    log = make_log(1, by=lambda term: C)
    assert node.receive(C, m.Heartbeat(1, 0, 4), make_append(log, term=1, previous=0)) == []
    assert (node.raft.leader, node.raft.last_index) == (A, 0)
    leader = Node(A)
    leader.become_leader()
    assert leader.receive(B, m.Heartbeat(1, 0, 4)) == []
    assert leader.raft.role is Role.LEADER


def test_campaign_has_no_effect_on_leader() -> None:
    node = Node(A)
    node.become_leader()
    node.raft.campaign()
    assert (node.raft.role, node.raft.term, node.raft.leader) == (Role.LEADER, 1, A)


def test_step_down_affects_only_leader_and_allows_immediate_election() -> None:
    node = Node(B)
    node.receive(A, m.Heartbeat(1, 0, 0))
    node.raft.step_down()
    assert node.raft.leader == A
    cluster = Cluster()
    cluster.elect(A).raft.step_down()
    assert (cluster[A].raft.role, cluster[A].raft.leader) == (Role.FOLLOWER, None)
    cluster.tick(30)
    assert cluster.wait_for_leader().raft.term == 2


def test_any_higher_term_is_adopted_without_pre_vote() -> None:
    for message in (
        *(m.VoteRequest(5, 0, 0, 0), m.VoteReply(5, False), m.AppendReply(5, 0, bytes(32))),
        *(m.AppendRefused(5, 0, 0, 0, False), m.HeartbeatReply(5, 0), m.ReadRequest(5, 0)),
    ):
        node = Node(A, settings=BARE)
        node.receive(B, message)
        assert (node.raft.term, node.raft.leader) == (5, None), message
    for message in (
        *(m.Append(5, 0, 0, (), 0), m.Heartbeat(5, 0, 0)),
        *(m.SnapshotOffer(5, 1, 1, bytes(32)), m.TimeoutNow(4)),
    ):
        node = Node(A, settings=BARE)
        node.receive(B, message)
        assert node.raft.term == 5, message


def test_messages_that_make_promises_carry_mac(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        SignedProposals, "mac", lambda self, *, term, index: digest(self.node_id, term, index)
    )
    node = Node(B)
    log = make_log(2)
    (vote,) = messages_of(m.VoteReply, node.receive(A, m.VoteRequest(2, 0, 0, 0)))
    (copy,) = messages_of(m.AppendReply, node.receive(A, make_append(log, term=2, previous=0)))
    (own, _) = messages_of(m.VoteRequest, node.receive(A, m.TimeoutNow(2, consents(3, A, C))))
    assert (vote.mac, copy.mac, own.mac) == (digest(B, 2, 0), digest(B, 2, 1), digest(B, 3, 0))


def test_settings_are_validated() -> None:
    for name in ("heartbeat_ticks", "reads_max", "uncommitted_bytes_max"):
        with pytest.raises(ValueError, match=f"^{name} must be at least 1$"):
            Settings(**{name: 0})
    with pytest.raises(ValueError, match="^election_ticks must be at least twice heartbeat_ticks$"):
        Settings(election_ticks=Tick(5), heartbeat_ticks=Tick(3))
    assert Settings(election_ticks=Tick(6), heartbeat_ticks=Tick(3)).reads_max == 10_000
    assert Settings(election_ticks=Tick(2), heartbeat_ticks=Tick(1), reads_max=1).pre_vote
