"""A node that cannot reach the leader gets its records accepted through a voter."""

from typing import Any

import pytest

from ledger.records import RECORD_BYTES_MAX, parse_record, record_bytes
from node.replication.replica import ports
from node.replication.replica.messages import Forward, RefusalNotice, Route
from node.replication.replica.relay import WINDOW_RECORDS_MAX
from simulation.replicas.clients import SHORT_LIVED_EVERY, build_record, dataset_record
from simulation.replicas.clusters import leader, settled
from simulation.replicas.world import Options, World

pytestmark = pytest.mark.slow


class CutLink:
    """Five voters and a learner. The origin has lost its link to the leader."""

    def __init__(self, *, origin_votes: bool = False, settle_ms: int = 4_000) -> None:
        self.world = world = World(1, Options(nodes=6, voters=5))
        assert world.run(10_000, stop=lambda: settled(world) and max(world.certified.values()) > 0)
        self.leader: Any = leader(world)
        others = [node for node in world.nodes if node != self.leader]
        self.origin = next(node for node in others if (node in world.voters) == origin_votes)
        self.relays = tuple(node for node in others if node in world.voters and node != self.origin)
        self.replica = world.processes[self.origin].replica
        world.network.cuts |= {(self.origin, self.leader), (self.leader, self.origin)}
        world.run(world.now_ms + settle_ms)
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


def test_relay_cannot_make_the_origin_reject_a_record_that_was_accepted_in_time() -> None:
    cut = CutLink(settle_ms=0)
    world = cut.world
    world.network.cuts |= {(relay, cut.origin) for relay in cut.relays}
    record_id = cut.submit(SHORT_LIVED_EVERY - 1)
    world.run(world.now_ms + 15_000)
    assert world.processes[cut.leader].replica.chain.locate(record_id) is not None
    world.apply_input(cut.origin, cut.replica.receive, cut.relays[0], RefusalNotice((record_id,)))
    world.network.cuts -= {(relay, cut.origin) for relay in cut.relays}
    assert cut.is_accepted(record_id)


@pytest.mark.parametrize("attached", [None, b"another document"])
def test_copy_with_another_attachment_does_not_displace_a_record(attached: bytes | None) -> None:
    """A relay sees a record before the leader does, and the id does not cover the attachment."""
    cut = CutLink()
    world = cut.world
    raw = dataset_record(world, cut.origin, 1)
    record = parse_record(raw)
    copies = (record_bytes(record.leaf_bytes, attached), raw)
    world.network.force_deliver(cut.relays[0], cut.leader, Forward(copies, "from-relay"))
    world.run(world.now_ms + 1_000)
    assert world.processes[cut.leader].replica.chain.locate(record.record_id) is not None


def test_colluding_origins_cannot_take_the_quota_of_another() -> None:
    cut = CutLink()
    for origin in cut.relays[1:]:
        for size in (RECORD_BYTES_MAX // 2, RECORD_BYTES_MAX, 1_000):
            cut.count_passed_on(origin, [bytes(size)] * 2)
    assert cut.count_passed_on(cut.origin, [bytes(RECORD_BYTES_MAX)]) == 1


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
