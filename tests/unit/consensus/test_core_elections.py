"""Leader election: votes, pre-votes, diverged terms, signed consents and clock skew."""

import msgspec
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
    make_log,
    messages_of,
    pre_vote_granted,
)

from consensus import Configuration, HardState, Role, Settings
from consensus import messages as m
from consensus.elections import FALLBACK_TIMEOUTS, VoteCount, has_majority_consent

NO_PRE_VOTE = Settings(pre_vote=False)
BARE = Settings(pre_vote=False, check_quorum=False)


def vote_for(node: bytes, term: int, *, last: int = 0, last_term: int = 0) -> m.VoteRequest:
    return m.VoteRequest(term, last, last_term, 0)


# At most one vote per term.


def test_r2_vote_is_sent_only_when_durable() -> None:
    node = Node(B)
    node.disk_works = False
    assert node.receive(A, vote_for(A, 5)) == []
    assert node.start_write()
    assert node.settle() == []
    node.finish_write()
    assert node.settle() == [(A, m.VoteReply(5, True))]
    assert (node.disk.hard.term, node.disk.hard.vote) == (5, A)


@pytest.mark.parametrize("landed", [False, True])
def test_r2_sent_vote_survives_every_crash_point(landed: bool) -> None:
    """R2. A node votes twice in a term, or forgets its vote when it restarts."""
    node = Node(B)
    node.disk_works = False
    assert node.receive(A, vote_for(A, 5)) == []
    if landed:
        node.start_write()
        node.finish_write(notify=False)
    node.boot()
    granted = node.receive(C, vote_for(C, 5))
    assert granted == [(C, m.VoteReply(5, not landed))]


def test_r2_vote_is_repeated_to_first_candidate_and_denied_to_second() -> None:
    node = Node(B)
    assert node.receive(A, vote_for(A, 5)) == [(A, m.VoteReply(5, True))]
    assert node.receive(C, vote_for(C, 5)) == [(C, m.VoteReply(5, False))]
    assert node.receive(A, vote_for(A, 5)) == [(A, m.VoteReply(5, True))]


def test_vote_is_denied_in_term_with_known_leader() -> None:
    node = Node(B, settings=BARE)
    node.receive(A, m.Heartbeat(5, 0, 0))
    assert (node.raft.leader, node.raft.vote) == (A, None)
    assert node.receive(C, vote_for(C, 5)) == [(C, m.VoteReply(5, False))]


@pytest.mark.parametrize("role", [Role.CANDIDATE, Role.LEADER])
def test_r3_stepping_down_within_term_keeps_vote(role: Role) -> None:
    """R3. A node forgets its vote when it steps down within the term."""
    node = Node(A, settings=NO_PRE_VOTE)
    node.raft.campaign()
    node.settle()
    if role is Role.LEADER:
        node.receive(B, m.VoteReply(1, True))
        assert node.raft.role is role
        node.raft.step_down()
    else:
        node.receive(B, m.Heartbeat(1, 0, 0))
    assert (node.raft.role, node.raft.term, node.raft.vote) == (Role.FOLLOWER, 1, A)
    assert node.receive(C, vote_for(C, 1)) == [(C, m.VoteReply(1, False))]
    node.boot()
    assert node.receive(C, vote_for(C, 1)) == [(C, m.VoteReply(1, False))]


# What counts as a vote.


def test_r4_pre_vote_does_not_count_as_vote() -> None:
    node = Node(A, FIVE)
    node.raft.campaign()
    assert node.raft.role is Role.PRE_CANDIDATE
    node.receive(B, pre_vote_granted(B, 0))
    node.receive(C, pre_vote_granted(C, 0))
    assert node.raft.role is Role.CANDIDATE
    node.receive(B, m.VoteReply(1, True))
    for late in (D, E):
        node.receive(late, pre_vote_granted(late, 0), pre_vote_granted(late, 1))
    assert (node.raft.role, node.raft.term) == (Role.CANDIDATE, 1)


def test_r4_vote_does_not_count_as_pre_vote() -> None:
    node = Node(A, FIVE, term=3)
    node.raft.campaign()
    for voter in (B, C, D, E):
        node.receive(voter, m.VoteReply(3, True))
    assert (node.raft.role, node.raft.term) == (Role.PRE_CANDIDATE, 3)


def test_r4_responses_to_older_round_are_ignored() -> None:
    """R4. A candidate counts pre-votes, or votes of an earlier round."""
    node = Node(A, THREE, settings=NO_PRE_VOTE)
    node.raft.campaign()
    node.settle()
    node.raft.campaign()
    node.settle()
    assert node.raft.term == 2
    node.receive(B, m.VoteReply(1, True))
    assert node.raft.role is Role.CANDIDATE
    node.receive(B, m.VoteReply(2, True))
    assert node.raft.role is Role.LEADER


def test_r4_pre_vote_for_other_term_is_ignored() -> None:
    node = Node(A, THREE, term=4)
    node.raft.campaign()
    node.receive(B, pre_vote_granted(B, 3))
    node.raft.step(B, pre_vote_granted(B, 5))
    assert (node.raft.role, node.raft.term) == (Role.PRE_CANDIDATE, 4)
    node.receive(B, pre_vote_granted(B, 4))
    assert (node.raft.role, node.raft.term) == (Role.CANDIDATE, 5)


def test_r4_becoming_pre_candidate_resets_votes_and_leader() -> None:
    node = Node(A, FIVE)
    node.receive(B, m.Heartbeat(1, 0, 0))
    node.raft.campaign()
    assert (node.raft.role, node.raft.leader) == (Role.PRE_CANDIDATE, None)
    node.receive(B, pre_vote_granted(B, 1))
    node.raft.campaign()
    node.receive(C, pre_vote_granted(C, 1))
    assert node.raft.role is Role.PRE_CANDIDATE
    node.receive(D, pre_vote_granted(D, 1))
    assert node.raft.role is Role.CANDIDATE


def test_r5_duplicate_vote_counts_once() -> None:
    """R5. A candidate counts the vote of one voter twice."""
    node = Node(A, FIVE, settings=NO_PRE_VOTE)
    node.raft.campaign()
    node.settle()
    node.receive(B, m.VoteReply(1, True), m.VoteReply(1, True), m.VoteReply(1, True))
    assert node.raft.role is Role.CANDIDATE
    node.receive(C, m.VoteReply(1, True))
    assert node.raft.role is Role.LEADER


def test_votes_of_learners_and_non_members_are_ignored() -> None:
    node = Node(A, Configuration((A, B, C), (), (D,)), settings=NO_PRE_VOTE)
    node.raft.campaign()
    node.settle()
    node.receive(D, m.VoteReply(1, True))
    node.receive(E, m.VoteReply(1, True))
    assert node.raft.role is Role.CANDIDATE


def test_non_voter_cannot_campaign_lead_or_advance_term() -> None:
    members = Configuration((A, B, C), (), (D, E))
    own = make_log(1, 2, by=lambda term: A if term == 1 else D)[1].entry
    words: tuple[m.AnyMessage, ...] = (
        *(m.Append(2, 1, 1, (own,), 2), m.Heartbeat(2, 1, 0), m.SnapshotOffer(2, 9, 1, bytes(32))),
        *(m.VoteRequest(2, 9, 1, 0), m.PreVoteRequest(2, 9, 1, 0), m.PreVoteRequest(1, 9, 1, 0)),
        *(m.TimeoutNow(1), m.TimeoutNow(2), m.ReadReply(1, 0, 1), m.VoteReply(2, True)),
        *(m.HeartbeatReply(2, 0), m.AppendReply(2, 1, bytes(32)), m.ReadRequest(2, 0)),
        m.AppendRefused(2**63 - 1, 1, 0, 0, early=True),
    )
    for listener in (B, E):
        for word in words:
            node = Node(listener, members, log=make_log(1), term=1, vote=A, commit=1)
            node.receive(A, m.Heartbeat(1, 1, 0))
            assert node.receive(D, word) == [], "D shows everyone's consents beforehand"
            assert (node.raft.term, node.raft.leader, node.raft.last_index) == (1, A, 1), word
            forget_leader(node.raft)
            assert node.receive(D, word) == []
            assert (node.raft.term, node.raft.leader, node.raft.last_index) == (1, None, 1), word


def test_later_vote_response_does_not_override_first() -> None:
    ballot = VoteCount()
    ballot.record(B, granted=False)
    ballot.record(B, granted=True)
    ballot.record(A, granted=True)
    ballot.record(A, granted=False)
    assert (ballot.granted, ballot.refused) == ({A: b""}, {B})
    assert not ballot.won(THREE) and not ballot.lost(THREE)
    ballot.record(C, granted=False)
    assert ballot.lost(THREE)


def test_defeated_candidate_becomes_follower_and_keeps_vote() -> None:
    node = Node(A, settings=NO_PRE_VOTE)
    node.raft.campaign()
    node.settle()
    node.receive(B, m.VoteReply(1, False))
    assert node.raft.role is Role.CANDIDATE
    node.receive(C, m.VoteReply(1, False))
    assert (node.raft.role, node.raft.term, node.raft.vote) == (Role.FOLLOWER, 1, A)
    node.receive(B, m.VoteReply(1, True))
    assert node.raft.role is Role.FOLLOWER


def test_pre_candidate_rejected_by_quorum_becomes_follower() -> None:
    node = Node(A, term=2)
    node.raft.campaign()
    node.receive(B, m.PreVoteReply(2, False))
    assert node.raft.role is Role.PRE_CANDIDATE
    node.receive(C, m.PreVoteReply(2, False))
    assert (node.raft.role, node.raft.term) == (Role.FOLLOWER, 2)
    node.receive(B, pre_vote_granted(B, 2))
    assert node.raft.role is Role.FOLLOWER


# Diverged terms and mismatched settings.


def test_r6_nodes_with_old_and_new_terms_converge() -> None:
    """R6. A node does not respond to a message from an older term."""
    cluster = Cluster()
    cluster[A].disk.hard = cluster[B].disk.hard = cluster[A].hard_state(5)
    cluster[C].disk.hard = cluster[C].hard_state(1)
    for node in (A, B, C):
        cluster.restart(node)
    cluster.down.add(B)
    leader = cluster.wait_for_leader(60)
    assert leader.raft.term > 5
    cluster.write(leader, b"x")
    assert cluster[A].executed == cluster[C].executed == [b"", b"x"]


@pytest.mark.parametrize(
    "message",
    [
        *(m.Append(1, 0, 0, (), 0), m.Heartbeat(1, 0, 3), m.SnapshotOffer(1, 9, 1, bytes(32))),
        *(m.PreVoteRequest(1, 0, 0, 0), m.VoteRequest(1, 0, 0, 0), m.NewTerm(1)),
    ],
)
def test_r6_request_from_older_term_gets_current_term(
    message: m.AnyMessage,
) -> None:
    node = Node(A, term=7)
    node.raft.campaign()
    node.settle()
    before = (node.raft.role, node.raft.term, node.raft.last_index, node.raft.leader)
    assert node.receive(B, message) == [(B, m.NewTerm(7, consents(7, A, B, C)))]
    for late in (
        *(m.VoteReply(1, True), m.PreVoteReply(1, True), m.AppendReply(1, 1, bytes(32))),
        *(m.AppendRefused(1, 1, 0, 0, False), m.ReadReply(1, 1, 1), m.TimeoutNow(1)),
        *(m.HeartbeatReply(1, 0), m.ReadRequest(1, 0)),
    ):
        assert node.receive(B, late) == []
    assert (node.raft.role, node.raft.term, node.raft.last_index, node.raft.leader) == before


def test_r7_node_without_pre_vote_campaigns_immediately() -> None:
    """R7. Voters with different terms or settings cannot elect a leader."""
    node = Node(A, settings=NO_PRE_VOTE)
    sent = node.ticks(10)
    assert (node.raft.role, node.raft.term, node.raft.vote) == (Role.CANDIDATE, 1, A)
    assert sent == [(B, m.VoteRequest(1, 0, 0, 0)), (C, m.VoteRequest(1, 0, 0, 0))]


# Vote requests while a leader is active.


def test_r8_old_leader_may_request_pre_vote() -> None:
    node = Node(B, term=3)
    node.receive(A, m.Heartbeat(3, 0, 0))
    assert node.receive(C, m.PreVoteRequest(3, 0, 0, 0)) == []
    assert node.receive(A, m.PreVoteRequest(3, 0, 0, 0)) == [(A, pre_vote_granted(B, 3))]
    assert node.receive(A, m.VoteRequest(4, 0, 0, 0)) == [(A, m.VoteReply(4, True))]


def test_r8_granting_pre_vote_does_not_change_voter_state() -> None:
    """R8. A node that grants a pre-vote postpones its own election."""
    node = Node(B, term=3, jitter_ticks=0)
    node.ticks(9)
    assert node.receive(C, m.PreVoteRequest(3, 0, 0, 0)) == [(C, pre_vote_granted(B, 3))]
    assert (node.raft.term, node.raft.vote, node.raft.leader) == (3, None, None)
    node.ticks(1)
    assert node.raft.role is Role.PRE_CANDIDATE


# Starting a term (rule 4).


def test_new_term_requires_majority_of_signed_consents() -> None:
    good = consents(9, A, B)
    forged = ((A, good[0][1]), (B, good[0][1]))
    other_term = consents(8, A, B)
    for signed in ((), consents(9, B), forged, other_term, (*consents(9, B), (D, b"x"), (E, b"y"))):
        node = Node(C, term=3)
        for message in (
            m.NewTerm(9, signed),
            m.VoteRequest(9, 0, 0, 0, signed),
            m.PreVoteRequest(9, 0, 0, 0, signed),
        ):
            node.raft.step(B, message)
            assert (node.settle(), node.raft.term, node.raft.vote) == ([], 3, None)
    node = Node(C, term=3)
    node.raft.step(B, m.NewTerm(9, good))
    assert (node.raft.term, node.disk.hard) == (9, node.hard_state(3)), "not durable yet"
    node.settle()
    assert (node.disk.hard.term, node.disk.hard.consents) == (9, good)


def test_node_stores_and_forwards_only_valid_consents() -> None:
    good = consents(9, A, B)
    junk = ((b"", b"x"), *reversed(good), (D, b"x"), good[0])
    node = Node(C, term=8)
    node.raft.step(B, m.NewTerm(9, junk))
    node.settle()
    assert node.disk.hard.consents == good
    node.disk.hard = HardState(9, None, 0, junk)
    node.boot()
    asked = messages_of(m.PreVoteRequest, node.ticks(20))
    assert asked and all(request.consents == good for request in asked)
    node = Node(C, term=8)
    node.receive(A, m.Heartbeat(8, 0, 0))
    asked = messages_of(m.VoteRequest, node.receive(A, m.TimeoutNow(8, junk)))
    assert asked and all(request.consents == good for request in asked)


def test_consent_size_is_node_id_plus_signature() -> None:
    for pair in ((bytes(33), b""), (b"", bytes(65))):
        raw = msgspec.msgpack.encode(m.NewTerm(9, (pair,)))
        with pytest.raises(msgspec.ValidationError):
            msgspec.msgpack.decode(raw, type=m.NewTerm)


def test_majority_of_either_joint_set_can_start_term() -> None:
    joint = Configuration((A, B, C), (C, D, E))
    judge = Node(A).proposals
    for signers, opens in (((A, B), True), ((D, E), True), ((A, D), False), ((C,), False)):
        assert has_majority_consent(4, consents(4, *signers), joint, judge) is opens


@pytest.mark.parametrize("term", [4, 1_000_000, 2**63 - 1])
def test_single_voter_cannot_advance_term(term: int) -> None:
    own = consents(term, B)
    for message in (
        *(m.PreVoteRequest(term, 0, 0, 0, own), m.VoteRequest(term, 0, 0, 0, own)),
        *(m.VoteReply(term, False), m.PreVoteReply(term, False), m.HeartbeatReply(term, 0)),
        *(m.AppendReply(term, 0, bytes(32)), m.AppendRefused(term, 0, 0, 0, False)),
        *(m.ReadRequest(term, 0), m.ReadReply(term, 0, None), m.NewTerm(term, own)),
        *(m.Append(term, 0, 0, (), 0), m.Heartbeat(term, 0, 0), m.TimeoutNow(term, own)),
        m.SnapshotOffer(term, 1, 1, bytes(32)),
    ):
        node = Node(A, term=3)
        node.raft.step(B, message)
        assert (node.raft.term, node.raft.leader) == (3, None), message
        said = node.settle()
        leads = isinstance(message, m.Append | m.Heartbeat | m.TimeoutNow | m.SnapshotOffer)
        assert said == ([(B, m.NewTerm(3, consents(3, A, B, C)))] if leads else [])


def test_diverged_terms_converge() -> None:
    cluster = Cluster()
    cluster[A].disk.hard = cluster[A].hard_state(5_000_000)
    cluster[B].disk.hard = cluster[B].hard_state(3_000_000)
    for node in (A, B, C):
        cluster.restart(node)
    leader = cluster.wait_for_leader(60)
    assert leader.raft.term > 5_000_000
    cluster.write(leader, b"x")
    assert [node.executed[-1] for node in cluster.nodes.values()] == [b"x"] * 3


def test_forged_consent_counts_as_rejection() -> None:
    node = Node(A)
    node.raft.campaign()
    node.receive(B, m.PreVoteReply(0, True, b"anything"))
    assert node.raft.role is Role.PRE_CANDIDATE
    node.receive(C, pre_vote_granted(B, 0))
    assert (node.raft.role, node.raft.term) == (Role.FOLLOWER, 0)


@pytest.mark.parametrize(
    ("last", "last_term", "granted"),
    [(2, 2, True), (3, 2, True), (1, 3, True), (1, 2, False), (9, 1, False)],
)
def test_votes_and_pre_votes_require_up_to_date_log(
    last: int, last_term: int, granted: bool
) -> None:
    for reply, request in (
        (
            pre_vote_granted(B, 8) if granted else m.PreVoteReply(8, False),
            m.PreVoteRequest(8, last, last_term, 0),
        ),
        (m.VoteReply(8, granted), m.VoteRequest(8, last, last_term, 0)),
    ):
        node = Node(B, log=make_log(1, 2), term=4)
        assert node.receive(C, request) == [(C, reply)]


def test_candidate_with_fast_clock_gets_no_pre_vote_or_vote() -> None:
    node = Node(B, term=4)
    assert node.receive(C, m.PreVoteRequest(4, 0, 0, 1)) == [(C, m.PreVoteReply(4, False))]
    assert node.receive(C, m.VoteRequest(5, 0, 0, 1)) == [(C, m.VoteReply(5, False))]
    assert node.raft.vote is None


def test_candidate_with_slow_clock_is_elected_only_as_last_resort() -> None:
    node = Node(B, term=4, jitter_ticks=0)
    pre_vote = m.PreVoteRequest(4, 0, 0, -1)
    for _ in range(FALLBACK_TIMEOUTS):
        assert node.receive(C, pre_vote) == [(C, m.PreVoteReply(4, False))]
        node.ticks(10)
    assert node.receive(C, pre_vote) == [(C, pre_vote_granted(B, 4))]
    assert node.receive(C, m.VoteRequest(5, 0, 0, -1)) == [(C, m.VoteReply(5, True))]


def test_leader_contact_restarts_delay_for_slow_clock_candidate() -> None:
    node = Node(B, term=4, jitter_ticks=0)
    node.ticks(10 * FALLBACK_TIMEOUTS)
    node.receive(A, m.Heartbeat(5, 0, 0))
    node.ticks(10)
    assert node.receive(C, m.PreVoteRequest(5, 0, 0, -1)) == [(C, m.PreVoteReply(5, False))]


def test_former_leader_restarts_delay_for_slow_clock_candidate() -> None:
    node = Node(A, jitter_ticks=0)
    node.ticks(10 * FALLBACK_TIMEOUTS)
    node.become_leader()
    node.raft.step_down()
    term = node.raft.term
    refused = [(C, m.VoteReply(term + 1, False))]
    assert node.receive(C, m.VoteRequest(term + 1, 9, 9, -1)) == refused


def test_voter_rejects_candidates_for_one_timeout_after_leader_contact() -> None:
    node = Node(B, jitter_ticks=9)
    node.receive(A, m.Heartbeat(3, 0, 0))
    node.ticks(9)
    assert node.receive(C, m.PreVoteRequest(3, 0, 0, 0)) == []
    node.ticks(1)
    assert node.receive(C, m.PreVoteRequest(3, 0, 0, 0)) == [(C, pre_vote_granted(B, 3))]


def test_vote_request_does_not_depose_leader() -> None:
    for settings, request in (
        (Settings(), m.PreVoteRequest(1, 9, 9, 0)),
        (NO_PRE_VOTE, m.VoteRequest(2, 9, 9, 0)),
    ):
        node = Node(A, settings=settings)
        node.become_leader()
        assert node.receive(C, request) == []
        assert (node.raft.role, node.raft.term) == (Role.LEADER, 1)


def test_leader_steps_down_when_majority_consents_to_new_term() -> None:
    node = Node(A)
    node.become_leader()
    assert node.receive(C, m.VoteRequest(2, 9, 9, 0)) == [(C, m.VoteReply(2, True))]
    assert (node.raft.role, node.raft.term) == (Role.FOLLOWER, 2)


def test_leader_stickiness_requires_check_quorum() -> None:
    settings = Settings(check_quorum=False)
    follower = Node(B, settings=settings)
    follower.receive(A, m.Heartbeat(3, 0, 0))
    assert follower.receive(C, m.PreVoteRequest(3, 0, 0, 0)) == [(C, pre_vote_granted(B, 3))]
