"""Disk failures and client retries, as far as they concern the core."""

import pytest
from support.raft_cluster import FIVE, A, B, C, Cluster, Node, make_append, make_log, messages_of

from consensus import ProposalRefused, Role
from consensus import messages as m
from consensus.types import LogCorrupt


def test_r42_messages_are_held_until_their_write_is_durable() -> None:
    """A failed write never completes. The driver terminates the node before anything is sent."""
    node = Node(B, term=1)
    node.disk_works = False
    log = make_log(1, 1)
    node.receive(A, make_append(log, term=1, previous=0))
    assert node.start_write()
    for _ in range(50):
        sent = node.receive(A, m.Heartbeat(1, 0, 0)) + node.ticks(1)
        assert messages_of(m.AppendReply, sent) == []
    assert node.raft.take_unwritten() is None
    node.boot()
    assert node.raft.last_index == 0


@pytest.mark.parametrize("lost", [True, False])
def test_r45_applied_entries_survive_loss_of_unsynced_data_on_all_nodes(
    lost: bool,
) -> None:
    """R45. A node acknowledges a record before it is durable."""
    cluster = Cluster(FIVE)
    leader = cluster.elect(A)
    cluster.write(leader, b"1", b"2")
    for node in cluster.nodes.values():
        node.disk_works = False
    leader.propose(b"3")
    cluster.settle()
    if not lost:
        for node in cluster.nodes.values():
            node.start_write()
            node.finish_write(notify=False)
    for name in cluster.nodes:
        cluster.restart(name)
    cluster.tick(40)
    cluster.write(cluster.wait_for_leader(), b"4")
    cluster.assert_consistent()
    for node in cluster.nodes.values():
        done = [data for data in node.executed if data]
        assert done == ([b"1", b"2", b"4"] if lost else [b"1", b"2", b"3", b"4"])


def test_r46_misdirected_read_terminates_node() -> None:
    """R46. A node trusts an entry that its disk read from the wrong location."""
    node = Node(A, log=make_log(1, 1, 1), term=1, commit=1)
    node.disk.entries[3] = node.disk.entries[2]
    with pytest.raises(LogCorrupt, match="^entry 3 is not in the store$"):
        node.raft.campaign()


def test_r47_leader_with_stalled_disk_steps_down_and_is_replaced() -> None:
    """R47. A leader stays in office while its disk stalls."""
    cluster = Cluster()
    leader = cluster.elect(A)
    leader.disk_works = False
    cluster.tick(5)
    leader.raft.step_down()
    cluster.settle()
    assert (leader.raft.role, leader.raft.term, leader.raft.vote) == (Role.FOLLOWER, 1, A)
    cluster.tick(30)
    other = cluster.wait_for_leader()
    assert other is not leader
    cluster.write(other, b"x")
    assert cluster[B].executed[-1] == cluster[C].executed[-1] == b"x"


def test_r52_retried_proposal_becomes_separate_entry() -> None:
    """The core knows nothing about clients. Deduplication is up to the state machine."""
    cluster = Cluster()
    leader = cluster.elect(A)
    cluster.write(leader, b"x")
    cluster.isolate(A)
    cluster.tick(30)
    other = cluster.wait_for_leader()
    cluster.write(other, b"x")
    assert other.executed.count(b"x") == 2


def test_r53_proposal_is_either_refused_or_has_unknown_outcome() -> None:
    """R53. A client is told that a record was refused although it may still be accepted."""
    for committed in (True, False):
        cluster = Cluster()
        leader = cluster.elect(A)
        if not committed:
            cluster.isolate(A)
        index = leader.raft.propose(b"x")
        assert index == 2
        cluster.settle()
        leader.raft.step_down()
        cluster.heal()
        cluster.tick(40)
        new = cluster.wait_for_leader()
        cluster.write(new, b"y")
        assert (b"x" in new.executed) is (committed or new is leader)
    refused = Node(B)
    assert refused.raft.propose(b"x") == ProposalRefused("not-leader", None)
    assert refused.raft.last_index == 0
