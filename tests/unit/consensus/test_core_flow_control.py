"""Asynchronous writes, flow control and probing, and `PeerProgress` in isolation."""

from typing import get_args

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
    entry_point,
    make_append,
    make_log,
    messages_of,
)

from consensus import Configuration, PeerProgress, ProgressState, ProposalRefused, Role, Settings
from consensus import messages as m
from consensus.leader import PROBE_BYTES, QUIET_BYTES, QUIET_HEARTBEATS, RESENT_BYTES_MAX

LONG = make_log(1, 1, 1, 1, 1, 1, 1, 1, 1)


def follower(*terms: int, term: int = 1, commit: int = 0) -> Node:
    """Return node B with its own log, following A in `term`."""
    node = Node(B, log=make_log(*terms), term=term, commit=commit)
    node.receive(A, m.Heartbeat(term, 0, 0))
    return node


# Durability tracking.


def test_r21_superseded_write_marks_nothing_durable() -> None:
    """R21. A superseded write marks the entry that replaced its own as durable."""
    node = Node(B, term=2)
    old = make_log(1, 1, 1, 1, 2)
    node.receive(A, make_append(old, term=2, previous=0, last=4))
    node.disk_works = False
    node.receive(A, make_append(old, term=2, previous=4))
    assert node.start_write()
    new = [*old[:4], *make_log(3, start=entry_point(old, 4), by=lambda term: C)]
    assert node.receive(C, make_append(new, term=3, previous=4)) == []
    node.finish_write()
    assert node.raft.stable_index == 4
    assert node.settle() == [(A, m.AppendReply(2, 5, old[4].hash))]
    assert node.start_write()
    node.finish_write()
    assert node.raft.stable_index == 5
    assert node.settle() == [(C, m.AppendReply(3, 5, new[4].hash))]
    assert node.disk.entries[5].entry == new[4].entry


def test_r22_leader_counts_its_own_copy_only_once_durable() -> None:
    """R22. A node counts its own vote or copy before it is durable."""
    node = Node(A, FIVE)
    node.become_leader()
    node.acknowledge(B, 1)
    node.acknowledge(C, 1)
    assert node.raft.commit_index == 1
    node.disk_works = False
    index = node.propose(b"x")
    assert [
        entry.data for each in messages_of(m.Append, node.settle(), B) for entry in each.entries
    ] == [b"x"]
    node.acknowledge(B, index)
    node.acknowledge(C, index)
    assert node.raft.commit_index == 1
    node.acknowledge(D, index)
    assert node.raft.commit_index == index
    second = node.propose(b"y")
    node.settle()
    node.acknowledge(B, second)
    node.acknowledge(C, second)
    assert node.raft.commit_index == index
    node.start_write()
    node.finish_write()
    assert node.raft.commit_index == second


def test_r22_single_node_commits_nothing_before_it_is_durable() -> None:
    node = Node(A, ONE)
    node.raft.campaign()
    node.settle()
    node.disk_works = False
    node.propose(b"x")
    node.settle()
    assert node.executed == [b""]
    node.start_write()
    node.settle()
    assert node.executed == [b""]
    node.finish_write()
    node.settle()
    assert node.executed == [b"", b"x"]


def test_ack_waits_until_its_entries_are_durable() -> None:
    node = follower()
    node.disk_works = False
    assert node.receive(A, make_append(LONG, term=1, previous=0, last=2)) == []
    assert node.start_write()
    assert node.receive(A, make_append(LONG, term=1, previous=2, last=3)) == []
    assert node.receive(A, m.Heartbeat(1, 0, 7)) == [(A, m.HeartbeatReply(1, 7))]
    node.finish_write()
    assert node.settle() == [(A, m.AppendReply(1, 2, LONG[1].hash))]
    assert node.start_write()
    assert node.receive(A, m.Append(1, 3, 1, (), 0)) == []
    node.finish_write()
    assert node.settle() == [(A, m.AppendReply(1, 3, LONG[2].hash))]


def test_responses_queued_behind_stalled_disk_are_deduplicated() -> None:
    node = follower()
    node.disk_works = False
    for _ in range(100):
        assert node.receive(A, make_append(LONG, term=1, previous=0, last=2)) == []
    assert node.start_write()
    for _ in range(100):
        assert node.receive(A, m.Append(1, 1, 1, (), 0)) == []
    node.finish_write()
    first, second = m.AppendReply(1, 2, LONG[1].hash), m.AppendReply(1, 1, LONG[0].hash)
    assert node.settle() == [(A, first), (A, second)]
    append = m.Append(1, 1, 1, (), 0)
    assert node.receive(A, append, append) == [(A, second)] * 2


# Probing terminates.


def test_r23_caught_up_peer_leaves_probe_state_with_next_heartbeat() -> None:
    """R23. A leader never leaves the probe state for a peer, or stops probing it."""
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    progress = node.raft.progress(B)
    assert progress is not None and progress.flow is ProgressState.REPLICATE
    node.raft.reconnected(B)
    assert node.settle() == [(B, m.Append(1, 1, 1, (), 0))]
    assert progress.flow is ProgressState.PROBE
    assert node.receive(B, m.HeartbeatReply(1, 0)) == [(B, m.Append(1, 1, 1, (), 0))]
    node.acknowledge(B, 1)
    assert progress.flow is ProgressState.REPLICATE
    assert node.receive(B, m.HeartbeatReply(1, 0)) == []


@pytest.mark.parametrize("answer", [m.HeartbeatReply(1, 0), None], ids=["dropped", "answered"])
@pytest.mark.parametrize("size", [PROBE_BYTES, 8 * QUIET_BYTES], ids=["small", "large"])
def test_r23_peer_that_drops_first_probe_gets_large_entry_immediately(
    size: int, answer: m.HeartbeatReply | None
) -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    node.propose(bytes(size))
    node.settle()
    node.raft.reconnected(B)
    [probe] = messages_of(m.Append, node.settle(), B)
    assert bool(probe.entries) == (size == PROBE_BYTES)
    [again] = messages_of(
        m.Append, node.receive(B, answer) if answer else node.acknowledge(B, 1), B
    )
    assert [entry.index for entry in again.entries] == [2]


def test_r23_retransmission_continues_with_next_tick() -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    for _ in range(2):
        node.propose(bytes(RESENT_BYTES_MAX))
        node.settle()
    node.raft.reconnected(B)
    node.settle()
    for index, sent in ((2, node.acknowledge(B, 1)), (3, node.ticks(1))):
        assert [
            entry.index for each in messages_of(m.Append, sent, B) for entry in each.entries
        ] == [index]


def test_r23_tick_does_not_resend_large_entry_to_unresponsive_peer() -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    node.propose(bytes(RESENT_BYTES_MAX))
    node.settle()
    node.raft.reconnected(B)
    node.settle()
    assert any(each.entries for each in messages_of(m.Append, node.acknowledge(B, 1), B))
    for _ in range(3):
        node.raft.unreachable(B)
        assert not messages_of(m.Append, node.ticks(1), B)


def test_r23_old_entries_count_as_resent_when_followed_by_new_entry() -> None:
    node = Node(A, Configuration((A, B, C), (), (D,)))
    node.become_leader()
    node.acknowledge(D, 1)
    for _ in range(90):
        last = node.propose(bytes(10_000))
        node.settle()
        node.acknowledge(B, last)
    node.ticks(1)
    size_bytes = 0
    # within one tick, a Byzantine peer requests everything again after each commit
    for _ in range(20):
        last = node.propose(b"new")
        sent = node.settle() + node.acknowledge(B, last) + node.acknowledge(D, 1)
        sent += node.receive(D, m.AppendRefused(node.raft.term, last, 1, node.raft.term, True))
        appends = messages_of(m.Append, sent, D)
        size_bytes += sum(len(entry.data) for each in appends for entry in each.entries)
    assert RESENT_BYTES_MAX <= size_bytes < 2 * RESENT_BYTES_MAX


def test_r23_learner_gets_every_heartbeat_only_while_probed() -> None:
    node = Node(A, Configuration((A, B, C), (), (D,)))
    node.become_leader()
    assert len(messages_of(m.Heartbeat, node.ticks(3), D)) == 3
    node.acknowledge(D, 1)
    assert messages_of(m.Heartbeat, node.ticks(3), D) == []


def test_r23_probe_is_sent_once_per_heartbeat() -> None:
    node = Node(A)
    first = messages_of(m.Append, node.become_leader(), B)
    assert [len(append.entries) for append in first] == [1]
    node.propose(b"x")
    assert messages_of(m.Append, node.settle(), B) == []
    again = messages_of(m.Append, node.receive(B, m.HeartbeatReply(1, 0)), B)
    assert [len(append.entries) for append in again] == [2]
    node.propose(b"y")
    assert messages_of(m.Append, node.settle(), B) == []


def appends_to_silent_peer(node: Node, heartbeats: int) -> list[m.Append]:
    """Return the appends sent to B while it responds only to the given number of heartbeats."""
    replies = [m.HeartbeatReply(1, 0)] * heartbeats
    return [
        append for reply in replies for append in messages_of(m.Append, node.receive(B, reply), B)
    ]


def test_r23_peer_that_acknowledges_no_appends_is_probed_and_caught_up() -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    node.propose(b"x")
    assert len(messages_of(m.Append, node.settle(), B)) == 1
    assert appends_to_silent_peer(node, QUIET_HEARTBEATS - 1) == []
    question = m.Append(1, 2, 1, (), 0)
    assert appends_to_silent_peer(node, 1) == [question]
    lost = follower(1)
    ((_, refusal),) = lost.receive(A, question)
    (again,) = messages_of(m.Append, node.receive(B, refusal), B)
    assert (again.previous_index, [entry.data for entry in again.entries]) == (1, [b"x"])


def test_slow_peer_gets_no_retransmissions() -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    node.propose(bytes(3 * QUIET_BYTES))
    node.settle()
    assert appends_to_silent_peer(node, QUIET_HEARTBEATS + 2) == []
    asked = appends_to_silent_peer(node, 10 * QUIET_HEARTBEATS)
    assert len(asked) > 1
    assert not any(append.entries for append in asked)
    assert messages_of(m.Append, node.acknowledge(B, 2), B) == [m.Append(1, 2, 1, (), 2)]


def test_large_probe_gets_longer_timeout() -> None:
    node = Node(A)
    node.become_leader()
    node.acknowledge(B, 1)
    node.raft.unreachable(B)
    node.propose(bytes(2 * QUIET_BYTES))
    assert len(messages_of(m.Append, node.settle(), B)) == 1
    assert [len(appends_to_silent_peer(node, 1)) for _ in range(6)] == [0, 0, 1, 0, 0, 1]


# In-flight windows.


def test_r24_in_flight_messages_are_limited_and_heartbeats_continue() -> None:
    """R24. A leader sends without limit to a peer that acknowledges nothing."""
    node = Node(A, settings=Settings(in_flight_messages_max=3))
    node.become_leader()
    node.acknowledge(B, 1)
    node.acknowledge(C, 1)
    for number in range(10):
        node.propose(b"%d" % number)
    appends = messages_of(m.Append, node.settle(), B)
    assert [entry.data for append in appends for entry in append.entries] == [b"0", b"1", b"2"]
    progress = node.raft.progress(B)
    assert progress is not None
    assert list(progress.in_flight) == [(2, 65), (3, 65), (4, 65)]
    assert progress.in_flight_bytes == 195
    assert len(messages_of(m.Heartbeat, node.ticks(1), B)) == 1
    resumed = messages_of(m.Append, node.acknowledge(B, 3), B)
    sent = [entry.data for append in resumed for entry in append.entries]
    assert sent == [b"3", b"4", b"5", b"6", b"7", b"8", b"9"]
    assert len(progress.in_flight) == 2


def test_r24_in_flight_bytes_are_limited() -> None:
    node = Node(A, settings=Settings(in_flight_bytes_max=200, append_bytes_max=50))
    node.become_leader()
    node.acknowledge(B, 1)
    for _ in range(6):
        node.propose(bytes(50))
    assert len(messages_of(m.Append, node.settle(), B)) == 2
    assert len(messages_of(m.Append, node.acknowledge(B, 2), B)) == 1


def test_append_is_limited_by_bytes_but_has_at_least_one_entry() -> None:
    node = Node(A, settings=Settings(append_bytes_max=100))
    node.become_leader()
    for size in (60, 40, 1, 500, 100):
        node.propose(bytes(size))
    node.settle()
    sizes = [
        [len(entry.data) for entry in append.entries]
        for append in messages_of(m.Append, node.acknowledge(B, 1), B)
    ]
    assert sizes == [[60, 40], [1], [500], [100]]


def test_append_is_limited_by_entry_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("consensus.leader.ENTRIES_MAX", 2)
    node = Node(A)
    node.become_leader()
    for _ in range(5):
        node.propose(b"x")
    node.settle()
    assert [len(each.entries) for each in messages_of(m.Append, node.acknowledge(B, 1), B)] == [
        2,
        2,
        1,
    ]


# The limit on uncommitted data.


def test_r25_proposals_beyond_limit_are_refused_until_recovery() -> None:
    """R25. A leader accepts records without limit while nothing commits."""
    cluster = Cluster(settings=Settings(uncommitted_bytes_max=300))
    leader = cluster.elect(A)
    cluster.down = {B, C}
    assert leader.raft.uncommitted_bytes == 0
    answers = [leader.raft.propose(bytes(36)) for _ in range(5)]
    assert answers == [2, 3, 4] + [ProposalRefused("too-much-uncommitted", A)] * 2
    assert leader.raft.uncommitted_bytes == 300
    cluster.settle()
    assert leader.raft.commit_index == 1
    cluster.down = set()
    cluster.heal()
    assert (leader.raft.commit_index, leader.raft.uncommitted_bytes) == (4, 0)
    assert leader.raft.propose(bytes(36)) == 5


def test_r25_single_proposal_of_any_size_is_accepted() -> None:
    node = Node(A, settings=Settings(uncommitted_bytes_max=10))
    node.become_leader()
    node.acknowledge(B, 1)
    assert node.raft.propose(bytes(1000)) == 2
    assert node.raft.propose(b"") == ProposalRefused("too-much-uncommitted", A)
    assert node.raft.uncommitted_bytes == 1064


def test_r25_inherited_entries_do_not_block_new_leaders_first_entry() -> None:
    node = Node(A, log=make_log(1, 1, 1), term=1, settings=Settings(uncommitted_bytes_max=100))
    node.become_leader()
    assert (node.raft.last_index, node.raft.uncommitted_bytes) == (4, 64)
    node.acknowledge(B, 4)
    assert (node.raft.commit_index, node.raft.uncommitted_bytes) == (4, 0)


def test_non_leader_refuses_proposals_and_reports_leader() -> None:
    node = Node(B)
    assert node.raft.propose(b"x") == ProposalRefused("not-leader", None)
    node.receive(A, m.Heartbeat(1, 0, 0))
    assert node.raft.propose(b"x") == ProposalRefused("not-leader", A)
    assert node.raft.uncommitted_bytes == 0


# Duplicates.


class DuplicatingCluster(Cluster):
    """A cluster that delivers every message several times and records the message types."""

    def __init__(self, copies: int) -> None:
        super().__init__(FIVE)
        self.copies = copies
        self.kinds: set[type[m.Message]] = set()

    def deliver(self, sender: bytes, to: bytes, message: m.AnyMessage) -> None:
        self.kinds.add(type(message))
        super().deliver(sender, to, message)


def run_full_lifecycle(copies: int) -> tuple[object, set[type[m.Message]]]:
    """Run an election, a partition, a transfer, a compaction, a snapshot installation and reads."""
    cluster = DuplicatingCluster(copies)
    leader = cluster.elect(A)
    cluster.write(leader, b"1", b"2")
    cluster.isolate(A)
    leader.propose(b"lost")
    cluster.tick(25)
    other = cluster.wait_for_leader()
    assert other is not leader and leader.raft.role is not Role.LEADER
    cluster.heal()
    cluster.tick(5)
    cluster.isolate(E)
    cluster.write(other, b"3", b"4")
    assert other.raft.transfer(A) is None
    cluster.settle()
    leader.raft.compact(leader.raft.applied_index - 1)
    cluster.heal()
    cluster.tick(2)
    assert cluster[E].snapshot_request is not None and cluster[E].load(leader, leader.applied)
    cluster.settle()
    cluster[B].raft.read_index(7)
    cluster.write(leader, b"5")
    cluster.tick(2)
    cluster.assert_consistent()
    nodes = cluster.nodes.values()
    return [
        (n.executed, n.raft.term, n.raft.vote, n.reads, n.evidence) for n in nodes
    ], cluster.kinds


@pytest.mark.parametrize("copies", [2, 3])
def test_r26_duplicating_every_message_type_has_no_effect(copies: int) -> None:
    """R26. A duplicated message has a different effect than a single one."""
    once, kinds = run_full_lifecycle(1)
    assert kinds == set(get_args(m.AnyMessage))
    assert run_full_lifecycle(copies) == (once, kinds)


# Long divergent logs.


def test_r27_long_conflict_is_resolved_in_one_round_trip_per_term() -> None:
    """R27. A leader backtracks one entry at a time where logs differ."""
    common = make_log(1, 1, 1)
    mine = [
        *common,
        *make_log(*(2 + 2 * (i // 200) for i in range(10_000)), start=entry_point(common, 3)),
    ]
    theirs = [
        *common,
        *make_log(
            *(3 + 2 * (i // 200) for i in range(9_800)), data="x", start=entry_point(common, 3)
        ),
    ]
    pair = Configuration((A, B))
    cluster = Cluster(pair)
    cluster.nodes[A] = Node(A, pair, log=mine, term=101)
    cluster.nodes[B] = Node(B, pair, log=theirs, term=101, jitter_ticks=5)
    cluster.elect(A)
    cluster.settle()
    assert cluster[B].raft.last_index == cluster[A].raft.commit_index == 10_004
    assert cluster[B].raft.entry(10_003) == mine[-1]
    assert cluster.round_trips < 150


# `PeerProgress` in isolation.


def test_window_is_full_at_its_limits() -> None:
    progress = PeerProgress(next_index=1)
    assert progress.may_send(messages_max=1, bytes_max=1)
    progress.on_sent(last_index=1, size_bytes=10)
    assert (progress.next, list(progress.in_flight)) == (1, [(1, 10)])
    assert not progress.may_send(messages_max=1, bytes_max=1)
    progress.on_acknowledged(1)
    progress.on_sent(last_index=3, size_bytes=10)
    assert not progress.may_send(messages_max=1, bytes_max=100)
    assert not progress.may_send(messages_max=9, bytes_max=10)
    assert progress.may_send(messages_max=2, bytes_max=11)
    progress.on_sent(last_index=4, size_bytes=5)
    progress.on_acknowledged(3)
    assert (progress.in_flight_bytes, progress.next, progress.match) == (5, 5, 3)
    progress.offer(9)
    assert (progress.flow, progress.in_flight_bytes, progress.offered) == (
        ProgressState.SNAPSHOT,
        0,
        9,
    )
    assert not progress.may_send(messages_max=9, bytes_max=100)
    assert not progress.on_rejected(previous_index=4, agree_index=1)


def test_responses_alone_do_not_trigger_repeated_window_retransmission() -> None:
    progress = PeerProgress(next_index=1)
    sent = 0
    for _ in range(1_000):
        progress.on_acknowledged(0)
        while progress.may_send(messages_max=8, bytes_max=8 * RESENT_BYTES_MAX):
            sent += RESENT_BYTES_MAX // 4
            progress.on_sent(last_index=progress.next, size_bytes=RESENT_BYTES_MAX // 4)
        progress.on_rejected(previous_index=progress.next - 1, agree_index=0)
    assert sent <= 3 * RESENT_BYTES_MAX
    assert progress.next <= progress.highest_sent
    progress.tick()
    assert progress.on_heartbeat_reply()
    assert progress.may_send(messages_max=8, bytes_max=8 * RESENT_BYTES_MAX)


def progress_fields(progress: PeerProgress) -> tuple[object, ...]:
    flight = (list(progress.in_flight), progress.in_flight_bytes)
    waits = (progress.quiet_heartbeats, progress.silent_ticks, progress.offered)
    return (progress.match, progress.next, progress.flow, *flight, *waits)


def test_every_progress_state_starts_with_nothing_in_flight() -> None:
    progress = PeerProgress(next_index=5)
    assert progress_fields(progress) == (0, 5, ProgressState.PROBE, [], 0, 0, 0, 0)
    progress.on_sent(last_index=5, size_bytes=9)
    progress.on_heartbeat_reply()
    assert progress_fields(progress) == (0, 5, ProgressState.PROBE, [], 0, 0, 0, 0)
    progress.on_acknowledged(7)
    assert progress_fields(progress) == (7, 8, ProgressState.REPLICATE, [], 0, 0, 0, 0)
    progress.on_acknowledged(9)
    assert progress_fields(progress) == (9, 10, ProgressState.REPLICATE, [], 0, 0, 0, 0)
    assert not progress.on_rejected(previous_index=9, agree_index=1)
    assert progress_fields(progress) == (9, 10, ProgressState.REPLICATE, [], 0, 0, 0, 0)
    progress.on_sent(last_index=10, size_bytes=9)
    progress.on_heartbeat_reply()
    progress.become_probe()
    assert progress_fields(progress) == (9, 10, ProgressState.PROBE, [], 0, 0, 0, 0)
    progress.on_sent(last_index=10, size_bytes=9)
    progress.become_probe()
    assert progress_fields(progress) == (9, 10, ProgressState.PROBE, [], 0, 0, 0, 0)
    progress.offer(12)
    assert progress_fields(progress) == (9, 13, ProgressState.SNAPSHOT, [], 0, 0, 0, 12)


def test_late_ack_does_not_end_probing() -> None:
    progress = PeerProgress(next_index=9)
    progress.on_acknowledged(6)
    progress.become_probe()
    assert (progress.flow, progress.next) == (ProgressState.PROBE, 7)
    progress.on_acknowledged(5)
    assert (progress.flow, progress.match) == (ProgressState.PROBE, 6)
    progress.on_acknowledged(6)
    assert progress.flow is ProgressState.REPLICATE


def test_rejection_while_probing_counts_only_for_newest_probe() -> None:
    progress = PeerProgress(next_index=9)
    assert not progress.on_rejected(previous_index=7, agree_index=3)
    assert not progress.on_rejected(previous_index=9, agree_index=3)
    progress.on_sent(last_index=9, size_bytes=1)
    assert progress.on_rejected(previous_index=8, agree_index=3)
    assert (progress.next, list(progress.in_flight)) == (4, [])
    assert progress.on_rejected(previous_index=3, agree_index=3)
    assert progress.next == 3
    progress.on_acknowledged(1)
    progress.become_probe()
    assert not progress.on_rejected(previous_index=1, agree_index=0)
    assert (progress.next, progress.flow) == (2, ProgressState.PROBE)


def test_recently_active_peer_is_not_probed() -> None:
    progress = PeerProgress(next_index=1)
    progress.on_acknowledged(1)
    progress.on_sent(last_index=2, size_bytes=1)
    progress.on_sent(last_index=3, size_bytes=1)
    assert not any(progress.on_heartbeat_reply() for _ in range(QUIET_HEARTBEATS - 1))
    progress.on_acknowledged(2)
    assert not any(progress.on_heartbeat_reply() for _ in range(QUIET_HEARTBEATS - 1))
    progress.on_sent(last_index=4, size_bytes=1)
    assert not any(progress.on_heartbeat_reply() for _ in range(QUIET_HEARTBEATS - 1))
    assert progress.on_heartbeat_reply()
    assert (progress.flow, progress.next, len(progress.in_flight)) == (
        ProgressState.REPLICATE,
        5,
        2,
    )
    progress.on_acknowledged(4)
    assert not any(progress.on_heartbeat_reply() for _ in range(2 * QUIET_HEARTBEATS))


def test_leader_probes_peer_from_its_own_last_index() -> None:
    node = Node(A, log=make_log(1, 1, 1), term=1)
    first = messages_of(m.Append, node.become_leader(), B)
    assert [(each.previous_index, len(each.entries)) for each in first] == [(3, 1)]
    second = messages_of(m.Append, node.receive(B, m.AppendRefused(2, 3, 1, 1, False)), B)
    assert [(each.previous_index, len(each.entries)) for each in second] == [(1, 3)]
