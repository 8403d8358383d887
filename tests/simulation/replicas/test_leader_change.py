"""Records that were forwarded to a leader reach its successor without waiting for a timer."""

import pytest

from node.replication.replica.mempool import PendingRecords
from node.replication.replica.messages import Forward
from simulation.replicas.clients import dataset_record
from simulation.replicas.clusters import leader
from simulation.replicas.lagging_node import write_records
from simulation.replicas.world import Options, World


@pytest.mark.parametrize("is_graceful", [False, True])
def test_record_lost_with_the_leader_is_resent_as_soon_as_another_is_known(
    is_graceful: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(1, Options(nodes=3))
    assert world.run(10_000, stop=lambda: leader(world) is not None)
    write_records(world, world.nodes[0], range(1))
    old_leader = leader(world)
    assert old_leader is not None
    monkeypatch.setattr(PendingRecords, "overdue", lambda self, tick: [])
    record_ids = []
    for number, node in enumerate(world.nodes):
        if node != old_leader:  # one of them will be the successor
            world.network.filters[node, old_leader] = Forward
            record_ids.append(world.submit(node, dataset_record(world, node, 100 + number)))
    world.run(world.now_ms + 200)
    assert not any(record_id in world.acknowledged for record_id in record_ids)

    if is_graceful:
        world.apply_input(old_leader, world.processes[old_leader].replica.transfer_leadership)
    else:
        world.crash(old_leader)

    assert world.run(
        world.now_ms + 20_000,
        stop=lambda: all(record_id in world.acknowledged for record_id in record_ids),
    )
