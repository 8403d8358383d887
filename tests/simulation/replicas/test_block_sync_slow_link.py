"""Block sync measures the progress of a response, not its total time."""

import pytest

from node.replication.replica.block_sync import (
    BYTES_PER_TICK_MIN,
    REQUEST_TIMEOUT_TICKS,
    STALL_TICKS_MAX,
    BlockSync,
)
from node.replication.replica.messages import MESSAGE_BYTES_MAX, BlocksRequest
from simulation.replicas.lagging_node import cluster_with_lagging_node
from simulation.replicas.world import Options

MEGABIT_BYTES_PER_TICK = 6_250


class Download:
    """The block sync of a returning node, which has sent its first request."""

    def __init__(self) -> None:
        self.world, away = cluster_with_lagging_node(1, Options(nodes=3))
        self.world.start(away)
        self.sync: BlockSync = self.world.processes[away].replica._block_sync
        self.sync.sync_to(1_000)
        first = self.next_request()
        assert first is not None
        self.peer, self.request = first

    def next_request(self) -> tuple[bytes, BlocksRequest] | None:
        return self.sync.next_request(self.world.nodes, None)

    def run(self, *, ticks: int, bytes_per_tick: int, sender: bytes = b"") -> bytes | None:
        """Receive data until another request is due, and return the peer that it goes to."""
        for _ in range(ticks):
            self.sync.on_bulk_data(sender or self.peer, bytes_per_tick)
            self.sync.tick(leaderless=False)
            if request := self.next_request():
                return request[0]
        return None

    def finish(self) -> bool:
        """Deliver the response to the first request. Return True if its blocks are accepted."""
        response = self.world.processes[self.peer].replica.blocks_for(bytes(32), self.request)
        assert response is not None
        return bool(self.sync.receive(self.peer, response))


@pytest.fixture
def download() -> Download:
    return Download()


def test_largest_block_is_requested_once_at_one_megabit(download: Download) -> None:
    assert download.run(ticks=1_400, bytes_per_tick=MEGABIT_BYTES_PER_TICK) is None
    assert download.finish()


def test_peer_that_stalls_is_replaced_but_its_late_response_is_used(download: Download) -> None:
    assert download.run(ticks=200, bytes_per_tick=MEGABIT_BYTES_PER_TICK) is None
    assert download.run(ticks=STALL_TICKS_MAX, bytes_per_tick=0) not in (None, download.peer)
    assert download.finish()


def test_peer_that_trickles_is_replaced(download: Download) -> None:
    other = download.run(ticks=2 * REQUEST_TIMEOUT_TICKS, bytes_per_tick=BYTES_PER_TICK_MIN // 4)
    assert other not in (None, download.peer)


def test_data_from_another_peer_is_no_progress(download: Download) -> None:
    assert download.run(ticks=REQUEST_TIMEOUT_TICKS, bytes_per_tick=10**6, sender=b"other")


def test_peer_that_streams_useless_data_is_replaced_and_avoided(download: Download) -> None:
    other = download.run(ticks=1_000 + STALL_TICKS_MAX, bytes_per_tick=MESSAGE_BYTES_MAX // 1_000)
    assert other not in (None, download.peer)
    assert download.run(ticks=REQUEST_TIMEOUT_TICKS, bytes_per_tick=0) == other
