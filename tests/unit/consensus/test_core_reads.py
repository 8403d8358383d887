"""Linearizable reads (ReadIndex), and the cases in which a read is refused."""

from support.raft_cluster import (
    FIVE,
    ONE,
    THREE,
    A,
    B,
    C,
    Cluster,
    D,
    E,
    Node,
    make_log,
    messages_of,
)

from consensus import Configuration, Role, Settings
from consensus import messages as m
from consensus.ready import ReadState


def read_results(node: Node) -> list[tuple[int, int | None]]:
    return [(read.token, read.index) for read in node.reads]


def committed_leader(configuration: Configuration = THREE) -> Node:
    node = Node(A, configuration)
    node.become_leader()
    for peer in configuration.voting[1:]:
        node.acknowledge(peer, 1)
    return node


def test_leader_confirms_read_with_heartbeat_round() -> None:
    node = committed_leader(FIVE)
    node.raft.read_index(7)
    sent = node.settle()
    assert sent == [(peer, m.Heartbeat(1, 1, 1)) for peer in (B, C, D, E)]
    node.receive(B, m.HeartbeatReply(1, 1))
    assert node.reads == []
    node.receive(C, m.HeartbeatReply(1, 1))
    assert node.reads == [ReadState(7, 1)]


def test_reads_arriving_during_round_wait_for_next_round() -> None:
    node = committed_leader()
    node.raft.read_index(1)
    node.raft.read_index(2)
    node.raft.read_index(3)
    node.settle()
    sent = node.receive(B, m.HeartbeatReply(1, 1))
    assert read_results(node) == [(1, 1)]
    assert messages_of(m.Heartbeat, sent, B) == [m.Heartbeat(1, 1, 2)]
    assert node.receive(B, m.HeartbeatReply(1, 1)) == []
    assert read_results(node) == [(1, 1)]
    node.receive(C, m.HeartbeatReply(1, 2))
    assert read_results(node) == [(1, 1), (2, 1), (3, 1)]


def test_responses_to_later_heartbeats_confirm_earlier_round() -> None:
    node = committed_leader()
    node.raft.read_index(1)
    assert messages_of(m.Heartbeat, node.ticks(1), B)[-1].round == 1
    node.receive(B, m.HeartbeatReply(1, 2))
    assert read_results(node) == [(1, 1)]


def test_read_index_is_commit_index_at_start_of_round() -> None:
    node = committed_leader()
    node.raft.read_index(1)
    index = node.propose(b"x")
    node.settle()
    node.acknowledge(B, index)
    assert node.raft.commit_index == 2
    node.receive(B, m.HeartbeatReply(1, 1))
    assert read_results(node) == [(1, 1)]


def test_learners_and_non_members_cannot_confirm_reads() -> None:
    node = committed_leader(Configuration((A, B, C), (), (D,)))
    node.raft.read_index(1)
    node.receive(D, m.HeartbeatReply(1, 1))
    node.receive(E, m.HeartbeatReply(1, 1))
    assert node.reads == []


def test_single_node_confirms_read_immediately() -> None:
    node = Node(A, ONE)
    node.raft.campaign()
    node.settle()
    node.raft.read_index(4)
    node.raft.read_index(5)
    node.settle()
    assert read_results(node) == [(4, 1), (5, 1)]


def test_r48_new_leader_delays_reads_until_it_commits_in_its_term() -> None:
    """R48. A leader serves reads before it has committed an entry of its term."""
    node = Node(A, log=make_log(1, 1), term=1, commit=2)
    node.become_leader()
    node.raft.read_index(1)
    assert messages_of(m.Heartbeat, node.settle()) == []
    node.receive(B, m.HeartbeatReply(2, 0), m.HeartbeatReply(2, 1))
    assert node.reads == []
    sent = node.acknowledge(B, 3)
    assert messages_of(m.Heartbeat, sent, B) == [m.Heartbeat(2, 3, 1)]
    node.receive(B, m.HeartbeatReply(2, 1))
    assert read_results(node) == [(1, 3)]


def test_follower_forwards_read_to_leader_and_returns_result() -> None:
    cluster = Cluster()
    cluster.elect(A)
    cluster[C].raft.read_index(9)
    cluster.settle()
    assert read_results(cluster[C]) == [(9, 1)]
    assert cluster[A].reads == []


def test_follower_without_leader_refuses_reads() -> None:
    node = Node(B)
    node.raft.read_index(9)
    assert node.settle() == []
    assert read_results(node) == [(9, None)]


def test_r49_late_response_does_not_serve_later_read_with_same_token() -> None:
    """R49. Responses to an older request confirm a read."""
    node = Node(B, jitter_ticks=9)
    node.receive(A, m.Heartbeat(1, 0, 0))
    node.raft.read_index(7)
    (first,) = messages_of(m.ReadRequest, node.settle(), A)
    for _ in range(10):
        node.receive(A, m.Heartbeat(1, 0, 0))
        node.ticks(1)
    assert read_results(node) == [(7, None)]
    node.raft.read_index(7)
    (second,) = messages_of(m.ReadRequest, node.settle(), A)
    assert second.token != first.token
    node.receive(A, m.ReadReply(1, first.token, 10))
    assert read_results(node) == [(7, None)]
    node.receive(A, m.ReadReply(1, second.token, 11))
    assert read_results(node) == [(7, None), (7, 11)]
    node.receive(A, m.ReadReply(1, second.token, 12))
    assert len(node.reads) == 2


def test_r49_read_ids_start_at_random_so_restart_does_not_reuse_them() -> None:
    numbers = []
    for draw in (3, 2**61):
        node = Node(B, jitter_ticks=draw)
        node.receive(A, m.Heartbeat(1, 0, 0))
        node.raft.read_index(7)
        node.raft.read_index(8)
        numbers.append([request.token for request in messages_of(m.ReadRequest, node.settle(), A)])
    assert numbers == [[3, 4], [2**61, 2**61 + 1]]


def test_r49_pending_reads_are_refused_on_leader_change() -> None:
    for change in (m.Heartbeat(2, 0, 0), m.VoteRequest(2, 0, 0, 0)):
        node = Node(B)
        node.settings = Settings(check_quorum=False)
        node.boot()
        node.receive(A, m.Heartbeat(1, 0, 0))
        node.raft.read_index(7)
        (asked,) = messages_of(m.ReadRequest, node.settle(), A)
        node.receive(C, change)
        assert read_results(node) == [(7, None)]
        node.receive(A, m.ReadReply(1, asked.token, 10), m.ReadReply(2, asked.token, 10))
        assert read_results(node) == [(7, None)]


def test_r49_deposed_leader_refuses_unconfirmed_reads() -> None:
    node = committed_leader()
    node.raft.read_index(1)
    node.receive(B, m.ReadRequest(1, 55))
    node.raft.read_index(2)
    node.settle()
    sent = node.receive(C, m.HeartbeatReply(2, 0))
    assert read_results(node) == [(1, None), (2, None)]
    assert sent == [(B, m.ReadReply(2, 55, None))]
    node.receive(B, m.HeartbeatReply(2, 1))
    assert len(node.reads) == 2


def test_r50_leader_unaware_of_its_replacement_confirms_no_read() -> None:
    """R50. A leader serves reads based on its clock, without confirmation by a quorum."""
    cluster = Cluster()
    old = cluster.elect(A)
    cluster.isolate(A)
    old.raft.read_index(1)
    cluster.settle()
    cluster.tick(9)
    assert (old.raft.role, old.reads) == (Role.LEADER, [])
    cluster.tick(20)
    cluster.write(cluster.wait_for_leader(), b"x")
    assert read_results(old) == [(1, None)]


def test_r51_read_after_restart_waits_for_quorum_commit_index() -> None:
    """R51. A node serves a read before it has applied everything that the read must see."""
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.write(leader, b"1", b"2")
    cluster.restart(C)
    cluster[C].executes = False
    cluster.tick(1)
    cluster[C].raft.read_index(1)
    cluster.settle()
    ((_, index),) = read_results(cluster[C])
    assert index == leader.raft.commit_index == 3


def test_r51_read_index_covers_everything_committed_before_read() -> None:
    cluster = Cluster()
    leader = cluster.elect(A)
    for number in range(5):
        cluster.write(leader, b"%d" % number)
        before = leader.raft.commit_index
        cluster[B].raft.read_index(number)
        cluster.settle()
        index = cluster[B].reads[-1].index
        assert index is not None and index >= before


def test_non_leader_refuses_forwarded_reads() -> None:
    node = Node(B)
    assert node.receive(C, m.ReadRequest(0, 5)) == [(C, m.ReadReply(0, 5, None))]


def test_reads_beyond_limit_are_refused_by_follower_and_leader() -> None:
    settings = Settings(reads_max=2)
    node = Node(B, settings=settings)
    node.receive(A, m.Heartbeat(1, 0, 0))
    for token in range(4):
        node.raft.read_index(token)
    assert len(messages_of(m.ReadRequest, node.settle(), A)) == 2
    assert read_results(node) == [(2, None), (3, None)]
    leader = Node(A, settings=settings)
    leader.become_leader()
    leader.acknowledge(B, 1)
    leader.raft.read_index(0)
    leader.raft.read_index(1)
    leader.raft.read_index(2)
    leader.settle()
    assert read_results(leader) == [(2, None)]
    asked = [leader.receive(B, m.ReadRequest(1, number)) for number in range(3)]
    assert asked == [[], [], [(B, m.ReadReply(1, 2, None))]], "each asker has a share of its own"


def test_reads_waiting_for_round_count_towards_limit() -> None:
    node = Node(A, settings=Settings(reads_max=2))
    node.become_leader()
    for token in range(3):
        node.raft.read_index(token)
    node.settle()
    assert read_results(node) == [(2, None)]


def test_all_reads_refused_together_are_reported() -> None:
    node = Node(B, settings=Settings(reads_max=1))
    node.receive(A, m.Heartbeat(1, 0, 0))
    node.raft.read_index(1)
    node.raft.read_index(2)
    node.raft.campaign()
    node.settle()
    assert read_results(node) == [(2, None), (1, None)]


def test_unanswered_read_expires_after_election_timeout() -> None:
    node = Node(B, jitter_ticks=9)
    node.receive(A, m.Heartbeat(1, 0, 0))
    node.raft.read_index(1)
    node.ticks(5)
    node.raft.read_index(2)
    node.ticks(4)
    assert node.reads == []
    node.ticks(1)
    assert read_results(node) == [(1, None)]
    node.ticks(5)
    assert read_results(node) == [(1, None), (2, None)]


def test_follower_passes_on_leaders_refusal() -> None:
    node = Node(B)
    node.receive(A, m.Heartbeat(1, 0, 0))
    node.raft.read_index(1)
    (asked,) = messages_of(m.ReadRequest, node.settle(), A)
    node.receive(A, m.ReadReply(1, asked.token, None))
    assert read_results(node) == [(1, None)]


def test_read_rounds_restart_with_each_leadership_term() -> None:
    node = committed_leader()
    node.raft.read_index(1)
    node.settle()
    node.raft.step_down()
    node.settle()
    node.become_leader()
    node.acknowledge(B, 2)
    assert messages_of(m.Heartbeat, node.ticks(1), B)[-1].round == 0
    node.raft.read_index(2)
    assert messages_of(m.Heartbeat, node.settle(), B)[-1].round == 1


def test_initial_read_id_leaves_headroom_in_wire_format() -> None:
    node = Node(B, jitter_ticks=10**30)
    node.receive(A, m.Heartbeat(1, 0, 0))
    node.raft.read_index(7)
    (asked,) = messages_of(m.ReadRequest, node.settle(), A)
    assert asked.token == 2**62 - 1
