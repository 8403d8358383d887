"""Log compaction, snapshot offers and snapshot installation."""

import pytest
from support.raft_cluster import (
    THREE,
    A,
    B,
    C,
    Cluster,
    D,
    Node,
    entry_point,
    make_append,
    make_log,
    messages_of,
    pre_vote_granted,
)

from consensus import (
    Configuration,
    HashedEntry,
    LogPosition,
    PendingWrite,
    ProgressState,
    Raft,
    Role,
    Settings,
    SnapshotRequest,
)
from consensus import messages as m
from consensus.memory import MemoryStorage, UnsignedProposals
from consensus.types import NO_HASH, HardState, LogCorrupt

TEN = make_log(*[1] * 10)
JOINT = Configuration((A, B, C), (B, C, D))


def compacted_leader(*, length: int = 10, upto: int = 8) -> Node:
    """Return A as leader of term 2, compacted through `upto`. B and C have not responded yet."""
    node = Node(A, log=TEN[:length], term=1, commit=length)
    node.raft.compact(upto)
    node.settle()
    node.become_leader()
    return node


def offered(node: Node, index: int) -> m.SnapshotOffer:
    place = node.disk.start
    assert place.index == index
    return m.SnapshotOffer(node.raft.term, place.index, place.term, place.hash)


# Compaction.


def test_compaction_moves_log_start_with_next_write() -> None:
    node = Node(A, log=TEN, term=1, commit=9)
    node.settle()
    node.raft.compact(6)
    assert (node.raft.compacted_index, node.raft.last_index) == (6, 10)
    unwritten = node.raft.take_unwritten()
    assert unwritten == PendingWrite(None, entry_point(TEN, 6), (), 10)
    node.disk.write(unwritten)
    node.raft.persisted()
    assert sorted(node.disk.entries) == [7, 8, 9, 10]
    assert node.raft.take_unwritten() is None
    assert [node.raft.term_at(index) for index in (5, 6, 7, 10, 11)] == [None, 1, 1, 1, None]
    node.boot()
    assert (node.raft.compacted_index, node.raft.last_index, node.applied) == (6, 10, 9)


def test_repeated_or_backward_compaction_has_no_effect() -> None:
    node = Node(A, log=TEN, term=1, commit=9)
    node.settle()
    node.raft.compact(6)
    node.settle()
    for index in (6, 3, 0):
        node.raft.compact(index)
        assert (node.raft.compacted_index, node.raft.take_unwritten()) == (6, None)


def test_only_applied_entries_are_compacted() -> None:
    node = Node(A, log=TEN, term=1, commit=9, applied=5)
    with pytest.raises(AssertionError, match="^cannot compact unapplied entries$"):
        node.raft.compact(6)
    node.raft.compact(5)
    assert node.raft.compacted_index == 5


def test_unpersisted_entries_are_not_compacted() -> None:
    node = Node(B, term=1)
    node.disk_works = False
    node.receive(A, make_append(TEN, term=1, previous=0, last=4, commit=4))
    assert (node.raft.applied_index, node.raft.stable_index) == (4, 0)
    node.raft.compact(4)
    assert node.raft.compacted_index == 0
    node.disk_works = True
    node.settle()
    node.raft.compact(4)
    assert node.raft.compacted_index == 4


def test_only_entries_after_compaction_point_are_read_again() -> None:
    node = Node(B, term=1)
    node.receive(A, make_append(TEN, term=1, previous=0, commit=10))
    node.raft.compact(4)
    node.settle()
    with pytest.raises(LogCorrupt, match="^entry 4 is not in the store$"):
        node.raft.entry(4)
    assert node.raft.entry(5) == TEN[4]


def started(*, commit: int, applied: int) -> Raft:
    """Return a core whose log contains entries 7 to 10."""
    entries = {logged.entry.index: logged for logged in TEN[6:]}
    return Raft(
        node_id=A,
        settings=Settings(),
        storage=MemoryStorage(HardState(1, None, commit), entry_point(TEN, 6), entries, 10),
        configuration=THREE,
        applied=applied,
        proposals=UnsignedProposals(),
        random_ticks=lambda n: 0,
    )


def test_start_fails_if_applied_index_precedes_log_start() -> None:
    with pytest.raises(LogCorrupt, match="^unapplied entries after 5 were compacted$"):
        started(commit=7, applied=5)
    raft = started(commit=7, applied=6)
    assert (raft.applied_index, raft.commit_index, raft.stable_index) == (6, 7, 10)


def test_start_fails_if_commit_index_is_outside_stored_log() -> None:
    for commit in (5, 11):
        with pytest.raises(LogCorrupt, match=f"^commit index {commit} is outside the stored log$"):
            started(commit=commit, applied=5)
    assert started(commit=10, applied=6).commit_index == 10
    assert started(commit=6, applied=8).commit_index == 8


def test_append_before_followers_log_start_gets_its_commit_index() -> None:
    node = Node(B, log=TEN, term=1, commit=8)
    node.raft.compact(6)
    node.settle()
    held = m.AppendReply(1, 8, TEN[7].hash)
    assert node.receive(A, make_append(TEN, term=1, previous=2, last=9)) == [(A, held)]
    assert node.receive(A, make_append(TEN, term=1, previous=6, last=9)) == [
        (A, m.AppendReply(1, 9, TEN[8].hash))
    ]


# Snapshot offers.


def test_peer_needing_compacted_entry_is_offered_snapshot_once() -> None:
    node = compacted_leader()
    sent = node.receive(B, m.AppendRefused(2, 10, 3, 1, False))
    assert messages_of(m.Append, sent, B)[-1].previous_index == 8
    sent = node.receive(B, m.AppendRefused(2, 8, 3, 1, False))
    assert sent == [(B, offered(node, 8))]
    progress = node.raft.progress(B)
    assert progress is not None and (progress.flow, progress.offered) == (ProgressState.SNAPSHOT, 8)
    assert node.receive(B, m.HeartbeatReply(2, 0)) == []
    node.propose(b"x")
    assert messages_of(m.Append, node.settle(), B) == []
    assert node.receive(B, m.AppendRefused(2, 8, 3, 1, False)) == []


def leader_with_lagging_peer(node: Node) -> None:
    node.receive(B, m.AppendRefused(2, 10, 3, 1, False), m.AppendRefused(2, 8, 3, 1, False))


def test_offer_is_resent_after_election_timeout_and_on_reconnect() -> None:
    node = compacted_leader()
    leader_with_lagging_peer(node)
    offers = []
    for tick in range(1, 31):
        sent = node.ticks(1)
        node.receive(C, m.HeartbeatReply(2, 0))
        offers += [tick] * len(messages_of(m.SnapshotOffer, sent, B))
    assert offers == [10, 20, 30]
    node.raft.reconnected(B)
    assert node.settle() == [(B, offered(node, 8))]


def test_replication_resumes_when_peer_reaches_log_start() -> None:
    node = compacted_leader()
    leader_with_lagging_peer(node)
    (append,) = messages_of(m.Append, node.acknowledge_at(B, 8), B)
    progress = node.raft.progress(B)
    assert progress is not None and (progress.flow, progress.match) == (ProgressState.REPLICATE, 8)
    assert (append.previous_index, len(append.entries)) == (8, 3)


def test_replication_resumes_from_peers_newer_snapshot() -> None:
    node = compacted_leader()
    leader_with_lagging_peer(node)
    (append,) = messages_of(m.Append, node.acknowledge(B, 10), B)
    assert append.previous_index == 10


def test_r37_log_start_advances_while_peer_fetches_older_snapshot() -> None:
    node = compacted_leader()
    leader_with_lagging_peer(node)
    node.raft.compact(9)
    node.settle()
    assert node.receive(B, m.AppendReply(2, 5, TEN[4].hash)) == []
    assert node.receive(B, m.AppendReply(2, 8, TEN[7].hash)) == [(B, offered(node, 9))]
    progress = node.raft.progress(B)
    assert progress is not None and (progress.flow, progress.offered) == (ProgressState.SNAPSHOT, 9)
    assert node.receive(B, m.AppendReply(2, 8, TEN[7].hash)) == []
    node.acknowledge_at(B, 9)
    assert progress.flow is ProgressState.REPLICATE


def test_ack_before_log_start_from_replicating_peer_has_no_effect() -> None:
    node = compacted_leader()
    node.acknowledge(B, 10)
    progress = node.raft.progress(B)
    assert progress is not None and progress.flow is ProgressState.REPLICATE
    assert node.receive(B, m.AppendReply(2, 7, TEN[6].hash)) == []
    assert (progress.flow, progress.match) == (ProgressState.REPLICATE, 10)


def test_follower_requests_missing_snapshot_from_driver() -> None:
    node = Node(B, log=TEN[:3], term=1)
    offer = m.SnapshotOffer(2, 8, 1, TEN[7].hash)
    assert node.receive(A, offer) == []
    assert node.snapshot_request == SnapshotRequest(A, entry_point(TEN, 8))
    assert (node.raft.leader, node.raft.term, node.raft.commit_index) == (A, 2, 0)
    assert node.raft.ready().snapshot is None
    node.snapshot_request = None
    node.receive(A, offer)
    assert node.snapshot_request == SnapshotRequest(A, entry_point(TEN, 8))


def test_r38_offer_of_committed_index_gets_current_position() -> None:
    node = Node(B, log=TEN, term=2, commit=8)
    for index in (3, 8):
        offer = m.SnapshotOffer(2, index, 1, TEN[index - 1].hash)
        assert node.receive(A, offer) == [(A, m.AppendReply(2, 8, TEN[7].hash))]
    assert node.receive(A, m.SnapshotOffer(2, 8, 1, NO_HASH)) == [
        (A, m.AppendReply(2, 8, TEN[7].hash))
    ]
    assert node.snapshot_request is None


def test_offer_matching_log_entry_commits_it() -> None:
    node = Node(B, log=TEN, term=2, commit=3)
    assert node.receive(A, m.SnapshotOffer(2, 8, 1, TEN[7].hash)) == [
        (A, m.AppendReply(2, 8, TEN[7].hash))
    ]
    assert (node.snapshot_request, node.raft.commit_index, node.applied) == (None, 8, 8)


def test_offer_conflicting_with_log_entry_requests_snapshot() -> None:
    node = Node(B, log=TEN, term=2, commit=3)
    assert node.receive(A, m.SnapshotOffer(2, 8, 2, TEN[7].hash)) == []
    assert node.snapshot_request is not None and node.raft.commit_index == 3


# Snapshot installation.


def source() -> Node:
    return Node(A, log=TEN, term=1, commit=9)


def test_snapshot_replaces_shorter_log() -> None:
    node = Node(B, log=TEN[:3], term=1, vote=C, commit=2)
    node.receive(A, m.Heartbeat(2, 0, 0))
    node.disk_works = False
    assert node.load(source(), 8)
    assert node.settle() == []
    assert node.start_write()
    assert node.pending_write[0] == PendingWrite(
        node.hard_state(2, None, 8), entry_point(TEN, 8), (), 8
    )
    node.finish_write()
    assert node.settle() == [(A, m.AppendReply(2, 8, TEN[7].hash))]
    raft = node.raft
    assert (raft.commit_index, raft.applied_index, raft.last_index) == (8, 8, 8)
    assert (raft.compacted_index, raft.stable_index) == (8, 8)
    node.disk_works = True
    assert node.receive(A, make_append(TEN, term=2, previous=8, commit=10)) == [
        (A, m.AppendReply(2, 10, TEN[9].hash))
    ]
    assert node.executed == [logged.entry.data for logged in TEN]


def test_snapshot_matching_log_entry_keeps_following_entries() -> None:
    node = Node(B, log=TEN, term=1, commit=2)
    node.receive(A, m.Heartbeat(1, 0, 0))
    assert node.load(source(), 8)
    raft = node.raft
    assert (raft.commit_index, raft.applied_index, raft.last_index) == (8, 8, 10)
    assert raft.compacted_index == 0
    assert node.settle() == [(A, m.AppendReply(1, 8, TEN[7].hash))]
    assert node.executed == [logged.entry.data for logged in TEN[:8]]


@pytest.mark.parametrize("length", [3, 8, 10])
def test_r33_snapshot_replaces_conflicting_log_entirely(length: int) -> None:
    other = make_log(*[1, 1, *[2] * 8], data="other")
    node = Node(B, log=other[:length], term=2)
    assert node.load(source(), 8)
    node.settle()
    assert (node.raft.last_index, node.disk.last, node.disk.entries) == (8, 8, {})
    assert node.disk.start == entry_point(TEN, 8)


def test_r33_configuration_comes_from_snapshot_not_from_discarded_entries() -> None:
    """R33. A node that installs a snapshot keeps its previous voters."""
    phantom = Configuration((A, B, C), (B, C, D))
    node = Node(
        B, log=[*TEN[:2], *make_log(2, data="step", start=entry_point(TEN, 2))], term=2, commit=1
    )
    node.steps = {b"step3@2": phantom}
    taken = source()
    taken.state.configurations[7] = Configuration((A, B, C), (), (D,))
    assert node.load(taken, 8)
    assert node.raft.configuration == Configuration((A, B, C), (), (D,))
    node.raft.campaign()
    assert {to for to, _ in node.settle()} == {A, C}


def test_r33_snapshot_may_install_any_configuration_even_on_leader() -> None:
    node = Node(A, log=TEN, term=1, commit=4)
    node.executes = False
    node.become_leader()
    for peer in (B, C):
        node.acknowledge(peer, 11)
    assert (node.raft.commit_index, node.raft.applied_index) == (11, 4)
    assert node.raft.install(entry_point(TEN, 8), Configuration((A, B, D)))
    assert node.raft.progress(D) is not None and node.raft.progress(C) is None
    assert node.raft.install(entry_point(TEN, 9), Configuration((B, C, D)))
    assert node.raft.transferee == B


def test_r34_snapshot_excludes_unapplied_configuration_change() -> None:
    """R34. A snapshot is installed with a configuration that is not yet in effect."""
    cluster = Cluster(Configuration((A, B, C), (), (D,)))
    cluster.steps(enter=JOINT)
    leader = cluster.elect(A)
    cluster.write(leader, b"1", b"2")
    cluster.isolate(A)
    leader.propose(b"enter", changes_configuration=True)
    cluster.settle()
    leader.raft.compact(leader.raft.applied_index)
    cluster.settle()
    assert leader.state.configurations[-1] == Configuration((A, B, C), (), (D,))
    fresh = Node(D, THREE)
    assert fresh.load(leader, 3)
    assert fresh.raft.configuration == Configuration((A, B, C), (), (D,))


@pytest.mark.parametrize("index", [1, 4, 5])
def test_r38_stale_snapshot_has_no_effect(index: int) -> None:
    """R38. A stale snapshot offer moves the commit index back."""
    node = Node(B, log=TEN[:6], term=1, commit=5)
    node.receive(A, m.Heartbeat(1, 0, 0))
    assert not node.raft.install(entry_point(TEN, index), JOINT)
    raft = node.raft
    assert (raft.commit_index, raft.applied_index, raft.configuration) == (5, 5, THREE)
    assert (node.settle(), node.raft.take_unwritten()) == ([], None)


def test_r38_snapshot_below_commit_index_counts_as_applied_without_rollback() -> None:
    node = Node(B, log=TEN, term=1, commit=9, applied=2)
    node.executes = False
    node.receive(A, m.Heartbeat(1, 0, 0))
    assert node.load(source(), 6)
    raft = node.raft
    assert (raft.commit_index, raft.applied_index, raft.last_index) == (9, 6, 10)
    assert raft.compacted_index == 0
    assert node.settle() == [(A, m.AppendReply(1, 6, TEN[5].hash))]
    node.executes = True
    node.settle()
    assert node.executed == [logged.entry.data for logged in TEN[:9]]


def test_snapshot_at_commit_index_does_not_depose_leader() -> None:
    node = Node(A, log=TEN, term=1, commit=4)
    node.executes = False
    node.become_leader()
    node.acknowledge(B, 11)
    assert node.raft.install(entry_point(node_log(node), 11), THREE)
    assert (node.raft.role, node.raft.applied_index) == (Role.LEADER, 11)


def node_log(node: Node) -> list[HashedEntry]:
    return [node.raft.entry(index) for index in range(1, node.raft.last_index + 1)]


def test_delivered_entries_are_not_redelivered_after_snapshot() -> None:
    node = Node(B, log=TEN, term=1, commit=9, applied=2)
    handed = node.raft.ready().committed
    assert [logged.entry.index for logged in handed] == [3, 4, 5, 6, 7, 8, 9]
    assert node.raft.install(entry_point(TEN, 6), THREE)
    assert node.raft.ready().committed == ()
    node.raft.applied_to(9)
    assert node.raft.applied_index == 9


def test_snapshot_contradicting_committed_entry_raises() -> None:
    node = Node(B, log=TEN, term=1, commit=9, applied=2)
    with pytest.raises(AssertionError, match="^conflicts with a committed entry$"):
        node.raft.install(LogPosition(6, 1, NO_HASH), THREE)


def test_r39_snapshot_does_not_change_term_or_vote() -> None:
    """R39. A node takes its term or vote from an installed snapshot."""
    node = Node(B, term=7, vote=C)
    assert node.load(source(), 8)
    node.settle()
    node.boot()
    assert (node.raft.term, node.raft.vote, node.raft.commit_index) == (7, C, 8)
    assert node.receive(A, m.VoteRequest(7, 99, 7, 0)) == [(A, m.VoteReply(7, False))]


@pytest.mark.parametrize("role", [Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER])
def test_snapshot_above_commit_index_makes_node_follower(role: Role) -> None:
    node = Node(B, term=1)
    node.raft.campaign()
    node.settle()
    if role is not Role.PRE_CANDIDATE:
        node.receive(A, pre_vote_granted(A, 1))
    if role is Role.LEADER:
        node.receive(A, m.VoteReply(2, True))
    assert node.raft.role is role
    vote = node.raft.vote
    assert node.load(source(), 8)
    assert (node.raft.role, node.raft.vote, node.raft.leader) == (Role.FOLLOWER, vote, None)
    assert messages_of(m.AppendReply, node.settle()) == []


# Crashes.


@pytest.mark.parametrize("crash", ["before the write", "after the write", "before it is heard"])
def test_r40_node_restarts_from_every_crash_point_of_installation(crash: str) -> None:
    """R40. A crash leaves the ledger and the log inconsistent."""
    node = Node(B, log=TEN[:3], term=2, vote=B, commit=2)
    node.disk_works = False
    node.load(source(), 6)
    node.start_write()
    node.finish_write(notify=crash != "before it is heard")
    if crash != "before it is heard":
        node.load(source(), 8)
        node.start_write()
        if crash == "after the write":
            node.finish_write()
    node.boot()
    expected = 8 if crash == "after the write" else 6
    raft = node.raft
    assert (raft.applied_index, raft.commit_index, raft.compacted_index) == (expected,) * 3
    assert node.applied == expected
    assert (raft.term, raft.vote) == (2, B)
    node.disk_works = True
    node.receive(A, make_append(TEN, term=2, previous=expected, commit=10))
    assert node.executed == [logged.entry.data for logged in TEN]


def test_r40_earlier_in_flight_write_does_not_make_new_log_durable() -> None:
    node = Node(B, term=1)
    node.disk_works = False
    node.receive(A, make_append(TEN, term=1, previous=0, last=5))
    node.start_write()
    node.load(source(), 8)
    assert node.raft.stable_index == 0
    node.finish_write()
    assert (node.raft.stable_index, node.disk.last) == (0, 5)
    assert [reply.index for reply in messages_of(m.AppendReply, node.settle())] == [5]
    assert node.receive(A, make_append(TEN, term=1, previous=8, last=9)) == []
    node.start_write()
    assert node.raft.stable_index == 0
    node.finish_write()
    assert (node.raft.stable_index, node.disk.last, sorted(node.disk.entries)) == (9, 9, [9])
    assert [reply.index for reply in messages_of(m.AppendReply, node.settle())] == [8, 9]


# Catching up from a verified snapshot, in whole clusters.


def slow_cluster() -> Cluster:
    """Return a cluster in which C was offline while 12 entries were written and 10 compacted."""
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.isolate(C)
    cluster.write(leader, *[b"%d" % number for number in range(11)])
    for name in (A, B):
        cluster[name].raft.compact(10)
    cluster.settle()
    cluster.heal()
    return cluster


def test_lagging_node_installs_snapshot_then_receives_entries() -> None:
    cluster = slow_cluster()
    wanted = cluster[C].snapshot_request
    assert wanted is not None and (wanted.leader, wanted.point.index) == (A, 10)
    assert cluster[C].load(cluster[A], 10)
    cluster.settle()
    assert cluster[C].executed == cluster[A].executed
    assert cluster[C].raft.last_index == 12
    progress = cluster[A].raft.progress(C)
    assert progress is not None and progress.flow is ProgressState.REPLICATE


def test_r37_snapshot_transfer_is_retried_after_restart() -> None:
    cluster = slow_cluster()
    cluster.restart(C)
    assert cluster[C].snapshot_request is None
    cluster[A].raft.reconnected(C)
    cluster.settle()
    assert cluster[C].snapshot_request is not None
    assert cluster[C].load(cluster[B], 10)
    cluster.settle()
    assert cluster[C].executed == cluster[A].executed


def test_r37_follower_catches_up_while_leader_keeps_compacting() -> None:
    """R37. A node that is far behind never catches up."""
    cluster = slow_cluster()
    leader = cluster[A]
    for _ in range(3):
        wanted = cluster[C].snapshot_request
        assert wanted is not None
        place = wanted.point.index
        cluster.write(leader, b"more")
        leader.raft.compact(leader.raft.applied_index)
        cluster.settle()
        assert cluster[C].load(leader, place)
        cluster.settle()
    assert cluster[C].snapshot_request is not None
    cluster[C].load(leader, cluster[C].snapshot_request.point.index)
    cluster.settle()
    assert cluster[C].executed == leader.executed


def test_r41_offer_alone_changes_no_state() -> None:
    node = Node(B, log=TEN[:3], term=1, commit=2)
    before = (node.raft.last_index, node.raft.configuration)
    node.receive(A, m.SnapshotOffer(1, 1_000, 1, bytes(32)))
    node.ticks(3)
    assert (node.raft.last_index, node.raft.configuration) == before
    assert (node.raft.commit_index, node.applied, node.disk.start.index) == (2, 2, 0)


def test_new_leader_also_offers_snapshot() -> None:
    cluster = slow_cluster()
    cluster[C].snapshot_request = None
    assert cluster[A].raft.transfer(B) is None
    cluster.settle()
    assert cluster[B].raft.role is Role.LEADER
    cluster.tick(3)
    wanted = cluster[C].snapshot_request
    assert wanted is not None and wanted.leader == B


def test_hints_before_log_start_are_clamped_to_it() -> None:
    node = Node(A, log=TEN, term=1, commit=10)
    node.raft.compact(7)
    node.settle()
    node.become_leader()
    (probe,) = messages_of(m.Append, node.receive(B, m.AppendRefused(2, 10, 9, 0, False)), B)
    assert probe.previous_index == 7
