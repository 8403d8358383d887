"""When a node counts as cut off from the ledger."""

from node.replication.runtime.lag_monitor import LAG_BLOCKS_MAX, LagMonitor


class Follower:
    """A monitor with the default election timeout, on a clock that the test advances."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.monitor = LagMonitor(election_timeout_s=0.5, clock=lambda: self.now_s)

    def step(self, height: int, leader_height: int | None, *, after_s: float = 0.1) -> bool:
        """Observe one step, and return True if the node is then cut off."""
        self.now_s += after_s
        self.monitor.observe(height=height, leader_height=leader_height)
        return self.monitor.has_lost_contact or self.monitor.is_behind


def test_started_node_is_cut_off_until_it_has_caught_up_with_a_leader() -> None:
    node = Follower()
    assert node.step(5, None) and node.monitor.has_lost_contact
    assert node.step(5, 50) and node.monitor.blocks_behind == 45
    assert not node.step(50, 52)


def test_ordinary_election_does_not_cut_a_node_off_but_a_long_one_does() -> None:
    node = Follower()
    assert not node.step(5, 5) and not node.step(5, None) and not node.step(5, None, after_s=1.4)
    assert node.step(5, None, after_s=0.2)
    assert not node.step(5, 6)


def test_node_that_trails_a_busy_leader_is_not_behind() -> None:
    node = Follower()
    node.step(0, 0)
    assert not any(node.step(height, height + 200) for height in range(0, 5_000, 10))


def test_node_that_stops_advancing_is_behind_even_by_one_block() -> None:
    node = Follower()
    assert not node.step(5, 5) and not node.step(5, 6)
    assert node.step(5, 6, after_s=5)


def test_node_that_is_far_behind_is_cut_off_at_once() -> None:
    node = Follower()
    assert not node.step(5, 5)
    assert node.step(5, 6 + LAG_BLOCKS_MAX)


def test_suspended_node_is_behind_until_it_has_what_it_missed() -> None:
    node = Follower()
    node.step(5, 5)
    node.now_s += 60
    assert node.monitor.is_behind and node.step(5, 20)
    assert not node.step(20, 20)


def test_height_that_a_former_leader_invented_is_forgotten() -> None:
    node = Follower()
    node.step(5, 10**9)
    node.step(5, 6)
    assert not node.step(6, 7)


def test_other_members_are_polled_after_a_stall_but_not_during_lasting_lag() -> None:
    node = Follower()
    node.step(5, 5)
    needs_block_sync = []
    for _ in range(3):
        node.step(5, 6, after_s=4)
        needs_block_sync.append(node.monitor.needs_block_sync)
    assert needs_block_sync == [False, True, False]


def test_node_without_a_leader_follows_a_member_only_while_it_keeps_up() -> None:
    node = Follower()
    assert node.monitor.needs_block_sync
    follows = [node.monitor.is_synced_with_peer]
    node.monitor.observe_sync_with_peer()
    for _ in range(2):
        assert node.step(5, None, after_s=4)
        follows.append(node.monitor.is_synced_with_peer)
    assert follows == [False, True, False]
