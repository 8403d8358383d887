"""Log replication: the commit rule, progress tracking, and the follower's append rule."""

import pytest
from support.raft_cluster import (
    FIVE,
    A,
    B,
    C,
    Cluster,
    D,
    E,
    Node,
    SignedProposals,
    digest,
    entry_point,
    make_append,
    make_log,
    messages_of,
)

from consensus import LogEntry, LogPosition, ProgressState, Role, SnapshotRequest
from consensus import messages as m
from consensus.follower import AppendOutcome, AppendStatus, receive_append
from consensus.log import Log
from consensus.memory import MemoryStorage
from consensus.ready import Equivocation, ReplacementRefused

LONG = make_log(1, 1, 1, 1, 1, 1, 1, 1, 1)


def follower(*terms: int, term: int = 1, commit: int = 0) -> Node:
    """Return node B with its own log, following A in `term`."""
    node = Node(B, log=make_log(*terms), term=term, commit=commit)
    node.receive(A, m.Heartbeat(term, 0, 0))
    return node


# Entries of earlier terms are not committed by counting replicas.


def test_r1_entry_of_earlier_term_is_not_committed_by_counting_replicas() -> None:
    old = make_log(1, 2)
    node = Node(A, FIVE, log=old, term=3)
    node.become_leader()
    assert (node.raft.term, node.raft.last_index) == (4, 3)
    for peer in (B, C, D):
        node.acknowledge(peer, 2)
    assert node.raft.commit_index == 0
    node.acknowledge(B, 3)
    assert node.raft.commit_index == 0
    node.acknowledge(C, 3)
    assert node.raft.commit_index == 3


def test_r1_figure_8_overwritten_entry_was_never_applied() -> None:
    """R1. A leader commits an earlier term's entry by counting its replicas (Raft §5.4.2)."""
    two = make_log(1, 2)
    three = [two[0], *make_log(3, data="other", start=entry_point(two, 1), by=lambda term: E)]
    cluster = Cluster(FIVE)
    for name, log in ((A, two), (B, two), (C, two[:1]), (D, two[:1]), (E, three)):
        cluster.nodes[name] = Node(name, FIVE, log=log, term=3, jitter_ticks=0 if name == E else 9)
    cluster.isolate(D, E)
    cluster[A].proposes = False
    leader = cluster.elect(A)
    cluster.tick(3)
    assert (leader.raft.term, cluster[C].raft.last_index) == (4, 2)
    progress = leader.raft.progress(C)
    assert progress is not None and progress.match == 2
    assert {node.raft.commit_index for node in cluster.nodes.values()} == {0}
    cluster.cut.clear()
    cluster.isolate(A)
    cluster.tick(20)
    assert cluster.wait_for_leader() is cluster[E]
    cluster.heal()
    cluster.tick(3)
    for node in cluster.nodes.values():
        assert node.executed == [b"1@1", b"other2@3", b""]


# Effects of an append.


def test_r15_delayed_append_removes_nothing() -> None:
    """R15. A delayed append truncates the entries after it."""
    for late in (
        make_append(LONG, term=1, previous=4, last=6),
        make_append(LONG, term=1, previous=4, last=4),
        make_append(LONG, term=1, previous=0, last=2),
    ):
        node = follower()
        node.receive(A, make_append(LONG, term=1, previous=0, last=8))
        sent = node.receive(A, late)
        assert node.raft.last_index == 8
        proved = late.previous_index + len(late.entries)
        assert sent == [(A, m.AppendReply(1, proved, LONG[proved - 1].hash))]


def test_r15_only_conflicting_suffix_is_truncated() -> None:
    node = follower(1, 1, 2, 2, 2, term=3)
    new = [*make_log(1, 1, 2), *make_log(3, 3, start=entry_point(make_log(1, 1, 2), 3))]
    assert node.receive(A, make_append(new, term=3, previous=2)) == [
        (A, m.AppendReply(3, 5, new[4].hash))
    ]
    assert [node.raft.term_at(index) for index in range(7)] == [0, 1, 1, 2, 3, 3, None]
    assert node.disk.last == 5


def test_r16_ack_covers_only_what_append_matched() -> None:
    """R16. A follower acknowledges more than the append matched."""
    node = follower(1, 1, 1, 1, 1, 1, 2, 2, 2, term=3)
    kept = make_log(1, 1, 1, 1, 1, 1)
    sent = node.receive(A, m.Append(3, 6, 1, (), 0))
    assert sent == [(A, m.AppendReply(3, 6, kept[5].hash))]
    assert node.raft.last_index == 9
    assert node.receive(A, m.Heartbeat(3, 0, 5)) == [(A, m.HeartbeatReply(3, 5))]


def test_append_with_missing_previous_entry_is_rejected_with_hint() -> None:
    node = follower(1, 1, 3, 3, term=5)
    assert node.receive(A, m.Append(5, 9, 5, (), 9)) == [(A, m.AppendRefused(5, 9, 4, 3, False))]
    assert node.receive(A, m.Append(5, 4, 2, (), 9)) == [(A, m.AppendRefused(5, 4, 2, 1, False))]
    assert node.receive(A, m.Append(5, 3, 1, (), 9)) == [(A, m.AppendRefused(5, 3, 2, 1, False))]
    assert node.raft.commit_index == 0


def test_append_contradicting_committed_prefix_is_ignored() -> None:
    node = follower(1, 1, 1, term=5, commit=3)
    for previous in (2, 3):
        assert node.receive(A, m.Append(5, previous, 4, (), 3)) == []
    assert node.raft.last_index == 3


@pytest.mark.parametrize(
    "terms", [((4, 2),), ((3, 4), (4, 3)), ((3, 4), (3, 4)), ((2, 2),), ((3, 6),), ((3, 0),)]
)
def test_entries_with_gaps_or_decreasing_or_future_terms_are_ignored(
    terms: tuple[tuple[int, int], ...],
) -> None:
    """Each case lists the (index, term) pairs that a leader of term 5 sends after (2, 1)."""
    log = make_log(1, 1)
    entries = []
    previous = log[1].hash
    for index, term in terms:
        proposals = SignedProposals(A)
        signature = proposals.sign(term=term, index=index, previous_hash=previous, data=b"x")
        entry = LogEntry(term, index, b"x", A, signature)
        previous = proposals.entry_hash(entry, previous)
        entries.append(entry)
    node = Node(B, log=log, term=5)
    assert node.receive(A, m.Append(5, 2, 1, tuple(entries), 0)) == []
    assert node.raft.last_index == 2


def test_append_with_valid_start_and_invalid_tail_is_ignored_entirely() -> None:
    log = make_log(1, 1, 1)
    good, bad = log[1].entry, log[2].entry
    for second in (
        LogEntry(bad.term, 4, bad.data, A, bad.signature),
        LogEntry(0, 3, bad.data, A, bad.signature),
        LogEntry(6, 3, bad.data, A, bad.signature),
        LogEntry(5, 3, bad.data, C, bad.signature),
    ):
        for known in (1, 2):
            node = Node(B, log=log[:known], term=5)
            assert node.receive(A, m.Append(5, 1, 1, (good, second), 0)) == []
            assert node.raft.last_index == known


# The leader's progress tracking.


def test_r17_stale_rejection_does_not_move_progress_below_match() -> None:
    node = Node(A, log=make_log(1, 1, 1, 1, 1, 1), term=1)
    node.become_leader()
    node.acknowledge(B, 6)
    progress = node.raft.progress(B)
    assert progress is not None and (progress.match, progress.next) == (6, 8)
    node.receive(B, m.AppendRefused(2, 4, 2, 1, False), m.AppendRefused(2, 6, 5, 1, False))
    assert (progress.match, progress.next, progress.flow) == (6, 8, ProgressState.REPLICATE)
    node.receive(B, m.AppendRefused(2, 7, 3, 1, False))
    assert (progress.match, progress.next, progress.flow) == (6, 7, ProgressState.PROBE)


def test_r17_match_index_is_monotonic() -> None:
    """R17. A leader lowers a match index after a rejection."""
    node = Node(A, log=make_log(1, 1, 1, 1), term=1)
    node.become_leader()
    progress = node.raft.progress(B)
    assert progress is not None
    seen = []
    for index in (3, 1, 4, 2):
        node.acknowledge(B, index)
        seen.append(progress.match)
    assert seen == [3, 3, 4, 4]


def test_r17_peer_that_lost_acknowledged_entries_is_probed_once_per_heartbeat() -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    node.raft.reconnected(B)
    assert node.settle() == [(B, m.Append(1, 1, 1, (), 0))]
    for _ in range(3):
        assert node.receive(B, m.AppendRefused(1, 1, 0, 0, False)) == []
        assert node.receive(B, m.HeartbeatReply(1, 0)) == [(B, m.Append(1, 1, 1, (), 0))]


def test_r17_hint_does_not_advance_match_index() -> None:
    node = Node(A, log=make_log(1, 1, 1, 1), term=1)
    node.become_leader()
    node.receive(B, m.AppendRefused(2, 4, 2, 1, False))
    progress = node.raft.progress(B)
    assert progress is not None and (progress.match, progress.next) == (0, 3)


def test_r18_ack_of_earlier_term_or_other_entry_is_ignored() -> None:
    """R18. A leader counts an acknowledgement of an earlier term."""
    node = Node(A, log=make_log(1, 1), term=4)
    node.become_leader()
    entry_hash = node.raft.entry(3).hash
    node.receive(B, m.AppendReply(4, 3, entry_hash))
    node.receive(B, m.AppendReply(5, 3, digest(b"another")))
    node.receive(B, m.AppendReply(5, 9, entry_hash))
    assert node.raft.commit_index == 0
    node.receive(B, m.AppendReply(5, 3, entry_hash))
    assert node.raft.commit_index == 3


def test_responses_of_non_members_are_ignored() -> None:
    node = Node(A)
    node.become_leader()
    assert node.receive(E, m.AppendReply(1, 1, node.raft.entry(1).hash)) == []
    assert node.receive(E, m.HeartbeatReply(1, 0)) == []
    assert node.receive(E, m.AppendRefused(1, 0, 0, 0, True)) == []
    node.raft.reconnected(E)
    assert node.settle() == []
    assert (node.raft.progress(E), node.raft.commit_index) == (None, 0)


# Commit indexes.


def test_r19_commit_index_sent_to_peer_never_exceeds_its_match_index() -> None:
    node = Node(A, log=make_log(1, 1, 1, 1), term=1)
    node.become_leader()
    node.acknowledge(B, 5)
    assert node.raft.commit_index == 5
    node.acknowledge(C, 2)
    heartbeats = node.ticks(1)
    assert messages_of(m.Heartbeat, heartbeats, B) == [m.Heartbeat(2, 5, 0)]
    assert messages_of(m.Heartbeat, heartbeats, C) == [m.Heartbeat(2, 2, 0)]


def test_r19_follower_commits_by_heartbeat_only_if_log_matches_leaders() -> None:
    """R19. A follower commits entries that it may not share with its leader."""
    node = follower(1, 1, 1, 1, 1, 1, 2, 2, 2, term=3)
    node.receive(A, m.Append(3, 6, 1, (), 9))
    node.receive(A, m.Heartbeat(3, 9, 0))
    assert node.raft.commit_index == 0
    new = [*make_log(*[1] * 6), *make_log(3, start=entry_point(make_log(*[1] * 6), 6))]
    node.receive(A, make_append(new, term=3, previous=6))
    node.receive(A, m.Append(3, 7, 3, (), 6))
    assert node.raft.commit_index == 6
    node.receive(A, m.Heartbeat(3, 9, 0))
    assert node.raft.commit_index == 7
    other = follower(1, 1, 3, term=3)
    other.receive(A, m.Heartbeat(3, 9, 0))
    assert other.raft.commit_index == 3


def test_r19_append_commits_only_up_to_matched_index() -> None:
    node = follower(1, 1, 1, 1)
    node.receive(A, make_append(LONG, term=1, previous=1, last=2, commit=9))
    assert node.raft.commit_index == 2
    node.receive(A, make_append(LONG, term=1, previous=4, last=6, commit=9))
    assert node.raft.commit_index == 6
    node.receive(A, make_append(LONG, term=1, previous=0, last=3, commit=3))
    assert node.raft.commit_index == 6


def test_new_commit_index_is_broadcast_immediately() -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    node.acknowledge(C, 1)
    index = node.propose(b"x")
    node.settle()
    sent = node.acknowledge(C, index)
    assert sent == [(B, m.Append(1, 2, 1, (), 2)), (C, m.Append(1, 2, 1, (), 2))]


def test_commit_only_append_gets_no_response() -> None:
    node = follower(1, 1)
    told = m.Append(1, 2, 1, (), 2)
    assert node.receive(A, told) == []
    assert node.raft.commit_index == 2
    assert node.receive(A, told) == [(A, m.AppendReply(1, 2, node.raft.entry(2).hash))]


# The follower's append rule as a function.


def test_append_of_existing_entries_matches_to_its_end() -> None:
    log = Log(
        MemoryStorage(entries={e.entry.index: e for e in LONG}, last=9),
        commit=0,
        cached_bytes_max=1,
    )
    received = receive_append(
        log, SignedProposals(B), A, make_append(LONG, term=1, previous=2, last=5)
    )
    assert received == AppendOutcome(AppendStatus.MATCHED, 5)


def test_invalid_appends_are_ignored() -> None:
    entries = {each.entry.index: each for each in LONG}
    kept = MemoryStorage(entries=entries, last=9)
    ignored = AppendOutcome(AppendStatus.IGNORED)
    forged = LogEntry(1, 3, b"x", A, b"forged")
    good, foreign = (
        SignedProposals(name).sign(term=2, index=3, previous_hash=LONG[1].hash, data=b"x")
        for name in (A, C)
    )
    for append in (
        m.Append(2, 3, 2, (), 0),
        m.Append(2, 2, 1, (LONG[3].entry,), 0),
        m.Append(1, 2, 1, (forged,), 0),
        m.Append(2, 2, 1, (LogEntry(2, 3, b"x", C, foreign),), 0),
        m.Append(2, 2, 1, (LogEntry(2, 3, b"x", A, good), LogEntry(2, 5, b"x", A, b"")), 0),
    ):
        log = Log(kept, commit=3, cached_bytes_max=1)
        assert receive_append(log, SignedProposals(B), A, append) == ignored, append
        assert (log.last, log.commit) == (9, 3)
    log = Log(kept, commit=3, cached_bytes_max=1)
    signature = SignedProposals(A).sign(term=1, index=5, previous_hash=LONG[3].hash, data=b"other")
    second = LogEntry(1, 5, b"other", A, signature)
    received = receive_append(log, SignedProposals(B), A, m.Append(1, 4, 1, (second,), 0))
    assert (received.status, received.index) == (AppendStatus.IGNORED, 0)
    assert [type(found) for found in received.evidence] == [Equivocation]
    third = LogEntry(2, 3, b"x", A, good)
    received = receive_append(log, SignedProposals(B), A, m.Append(2, 2, 1, (third,), 0))
    assert (received.status, received.index) == (AppendStatus.IGNORED, 0)
    assert [type(found) for found in received.evidence] == [ReplacementRefused]


def test_peer_leaving_probe_state_gets_missed_commit_immediately() -> None:
    node = Node(A, FIVE)
    node.become_leader()
    node.acknowledge(B, 1)
    assert messages_of(m.Append, node.acknowledge(C, 1), D) == [m.Append(1, 0, 0, (), 1)]
    assert messages_of(m.Append, node.acknowledge(D, 1)) == [m.Append(1, 1, 1, (), 1)]
    assert node.acknowledge(D, 1) == []
    progress = node.raft.progress(D)
    assert progress is not None and progress.flow is ProgressState.REPLICATE
    assert not progress.in_flight


def test_probed_peer_gets_no_empty_append_before_first_commit_of_term() -> None:
    node = Node(A, FIVE, log=make_log(1), term=1, commit=1)
    node.become_leader()
    assert node.acknowledge(B, 2) == []
    assert node.raft.commit_index == 1


def test_future_dated_entries_are_rejected_and_preceding_entries_kept() -> None:
    proposals = SignedProposals(A)
    log = make_log(1)
    signature = proposals.sign(term=1, index=2, previous_hash=log[0].hash, data=b"soon")
    soon = LogEntry(1, 2, b"soon", A, signature)
    node = follower()
    both = m.Append(1, 0, 0, (log[0].entry, soon), 0)
    assert node.receive(A, both) == [(A, m.AppendReply(1, 1, log[0].hash))]
    only = m.Append(1, 1, 1, (soon,), 0)
    assert node.receive(A, only) == [(A, m.AppendRefused(1, 1, 1, 1, True))]
    assert node.raft.last_index == 1
    committed = m.Append(1, 1, 1, (soon,), 2)
    assert messages_of(m.AppendReply, node.receive(A, committed))[0].index == 2
    assert node.raft.commit_index == 2


def test_future_dated_entry_is_rejected_even_if_leader_claims_commit() -> None:
    (years,) = make_log(1, data="years ahead")
    node = follower()
    claimed = m.Append(1, 0, 0, (years.entry,), 1)
    assert node.receive(A, claimed) == [(A, m.AppendRefused(1, 0, 0, 0, True))]
    assert (node.raft.last_index, node.raft.commit_index) == (0, 0)
    assert node.snapshot_request == SnapshotRequest(A, LogPosition(1, 1, years.hash))


def test_leader_steps_down_when_quorum_rejects_its_clock() -> None:
    node = Node(A, FIVE)
    node.become_leader()
    early = m.AppendRefused(1, 0, 0, 0, True)
    node.receive(B, early, early)
    node.receive(C, early)
    assert node.raft.role is Role.LEADER
    node.acknowledge(C, 1)
    node.receive(D, early)
    assert node.raft.role is Role.LEADER
    node.receive(C, early)
    assert (node.raft.role, node.raft.term) == (Role.FOLLOWER, 1)


def test_clock_rejections_expire_after_election_timeout() -> None:
    node = Node(A, FIVE)
    node.become_leader()
    early = m.AppendRefused(1, 0, 0, 0, True)
    node.receive(B, early)
    node.receive(C, early)
    for _ in range(2):
        node.ticks(5)
        for peer in (B, C, D, E):
            node.receive(peer, m.HeartbeatReply(1, 0))
    node.receive(D, early)
    assert node.raft.role is Role.LEADER


def test_entries_rejected_as_future_dated_are_resent_with_next_heartbeat() -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    node.propose(b"x")
    node.settle()
    assert node.receive(B, m.AppendRefused(1, 1, 1, 1, True)) == []
    (again,) = messages_of(m.Append, node.receive(B, m.HeartbeatReply(1, 0)), B)
    assert [entry.data for entry in again.entries] == [b"x"]
