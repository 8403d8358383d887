"""A node that cannot reach the leader gets its records accepted through a voter."""

from typing import Any

import pytest

from ledger.records import RECORD_BYTES_MAX
from node.replication.replica import ports
from node.replication.replica.messages import Forward, RefusalNotice, Route
from node.replication.replica.relay import WINDOW_RECORDS_MAX
from simulation.replicas.clients import build_record, dataset_record
from simulation.replicas.clusters import leader, settled
from simulation.replicas.world import Options, World


class CutLink:
    """Five voters and a learner. The origin has lost its link to the leader."""

    def __init__(self, *, origin_votes: bool = False) -> None:
        self.world = world = World(1, Options(nodes=6, voters=5))
        assert world.run(10_000, stop=lambda: settled(world) and max(world.certified.values()) > 0)
        self.leader: Any = leader(world)
        others = [node for node in world.nodes if node != self.leader]
        self.origin = next(node for node in others if (node in world.voters) == origin_votes)
        self.relays = tuple(node for node in others if node in world.voters and node != self.origin)
        self.replica = world.processes[self.origin].replica
        world.network.cuts |= {(self.origin, self.leader), (self.leader, self.origin)}
        world.run(world.now_ms + 4_000)
        world.apply_input(self.origin, self.replica.set_relays, self.relays)

    def submit(self, number: int) -> Any:
        return self.world.submit(self.origin, dataset_record(self.world, self.origin, number))

    def is_accepted(self, record_id: bytes) -> bool:
        world = self.world
        return world.run(world.now_ms + 8_000, stop=lambda: record_id in world.acknowledged)

    def count_passed_on(self, sender: bytes, raws: list[bytes], route: Route = "to-relay") -> int:
        relay = self.world.processes[self.relays[0]].replica
        relay.receive(sender, Forward(tuple(raws), route))
        messages = [each.message for each in relay.effects() if isinstance(each, ports.Send)]
        return sum(len(each.records) for each in messages if isinstance(each, Forward))


@pytest.mark.parametrize("origin_votes", [False, True])
def test_record_is_accepted_although_all_relays_but_one_drop_it(origin_votes: bool) -> None:
    cut = CutLink(origin_votes=origin_votes)
    for relay in cut.relays[:-1]:
        cut.world.network.filters[relay, cut.leader] = Forward
    assert cut.is_accepted(cut.submit(1))


def test_origin_learns_that_its_record_was_refused() -> None:
    """Otherwise one refused batch of receipts would hold up all later ones."""
    cut = CutLink()
    department = cut.world.department_of[cut.origin]
    record_id, with_unknown_key = build_record(6, 5, department, 1, key=1, real=False)
    cut.world.submit(cut.origin, with_unknown_key)
    assert not cut.is_accepted(record_id)
    assert cut.replica.is_idle


def test_relay_cannot_make_the_origin_reject_a_valid_record() -> None:
    cut = CutLink()
    world = cut.world
    world.network.filters = {(relay, cut.leader): Forward for relay in cut.relays}
    record_id = cut.submit(1)
    world.run(world.now_ms + 200)
    world.apply_input(cut.origin, cut.replica.receive, cut.relays[0], RefusalNotice((record_id,)))
    world.network.filters.clear()
    assert cut.is_accepted(record_id)


@pytest.mark.parametrize(("size", "quota"), [(10, WINDOW_RECORDS_MAX // 2), (RECORD_BYTES_MAX, 1)])
def test_flooding_origin_leaves_capacity_for_others(size: int, quota: int) -> None:
    cut = CutLink()
    flood = [bytes(size)] * (quota + 1)
    assert [cut.count_passed_on(cut.relays[1], flood) for _ in range(2)] == [quota, 0]
    assert cut.count_passed_on(cut.origin, [b"record"]) == 1
    cut.world.run(cut.world.now_ms + 1_500)
    assert cut.count_passed_on(cut.relays[1], flood) == quota


@pytest.mark.parametrize("route", ["direct", "from-relay"])
def test_records_take_one_hop_at_most(route: Route) -> None:
    cut = CutLink()
    assert cut.count_passed_on(cut.relays[1], [b"record"], route) == 0
