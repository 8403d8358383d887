"""The interface that lets an external driver report network failures and inspect the core."""

from support.raft_cluster import A, B, C, Cluster, Node, make_append, make_log, messages_of

from consensus import ProgressState
from consensus import messages as m


def test_unreachable_peer_gets_one_append_per_heartbeat_until_it_responds() -> None:
    leader = Node(A)
    leader.become_leader()
    leader.acknowledge(B, 1)
    progress = leader.raft.progress(B)
    assert progress is not None and progress.flow is ProgressState.REPLICATE
    leader.propose(b"on its way")
    leader.settle()
    leader.raft.unreachable(B)
    assert progress.flow is ProgressState.PROBE and not progress.in_flight
    assert progress.next == progress.match + 1 == 2
    leader.propose(b"first")
    assert len(messages_of(m.Append, leader.settle(), B)) == 1
    leader.propose(b"second")
    assert messages_of(m.Append, leader.settle(), B) == []
    assert len(messages_of(m.Append, leader.receive(B, m.HeartbeatReply(1, 0)), B)) == 1
    leader.acknowledge(B, 2)
    assert progress.flow is ProgressState.REPLICATE


def test_unreachable_is_ignored_by_follower_and_for_unknown_peer() -> None:
    follower = Node(B)
    follower.raft.unreachable(A)
    assert follower.settle() == []
    leader = Node(A)
    leader.become_leader()
    leader.raft.unreachable(b"a stranger")
    assert leader.settle() == [] and leader.raft.progress(b"a stranger") is None


def test_only_leader_exposes_peer_progress() -> None:
    cluster = Cluster()
    leader = cluster.elect(A)
    assert leader.raft.peers == (B, C)
    for peer in leader.raft.peers:
        progress = leader.raft.progress(peer)
        assert progress is not None and progress.match == leader.raft.stable_index == 1
    assert cluster[B].raft.peers == () and cluster[B].raft.progress(A) is None
    assert leader.raft.progress(A) is None


def test_term_at_returns_term_of_every_index() -> None:
    log = make_log(1, 1, 2)
    node = Node(B, log=log, term=2, commit=3)
    node.receive(A, make_append(log, term=2, previous=3, commit=3))
    node.raft.compact(1)
    terms = [node.raft.term_at(index) for index in range(node.raft.last_index + 2)]
    assert terms == [None, 1, 1, 2, None]
