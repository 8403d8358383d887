"""Clocks that jump: one node's hour does not delay the others, nor does a day of all nodes.

Nor does a leader that dates its blocks too late.
"""

from types import SimpleNamespace
from typing import cast

import msgspec
import pytest
from support.factories import Consortium

from consensus import Role
from consensus.messages import Append
from contracts.catalogue import DatasetOffer, Description, Field
from ledger.codec import encode
from node.replica import raft
from node.replica.chain import LedgerClock
from node.replica.ports import Clock
from sim.clients import dataset_record
from sim.keyring import record_signer
from sim.keys import DEPARTMENTS
from sim.ledgers import check_acknowledged, check_agreement
from sim.options import Options
from sim.world import CLOCK_MS, World

HOUR_MS = 3_600_000
TABLE = encode(
    Description(
        title="Table",
        description="",
        fields=(Field("id_number", "text", "the number"),),
        subject_field="id_number",
    )
)


def leader(world: World) -> bytes | None:
    for node, process in world.processes.items():
        if process.replica.raft.role is Role.LEADER:
            return node
    return None


def written(world: World, node: bytes, number: int, *, within_ms: int) -> bool:
    """Submit a record at a node. Returns True if it is acknowledged in time."""
    record = world.submit(node, dataset_record(world, node, number))
    assert isinstance(record, bytes)
    return world.run(world.now_ms + within_ms, stop=lambda: record in world.acknowledged)


def bare_majority(seed: int) -> tuple[World, bytes, bytes]:
    """Make three voters, one of them down. Returns the world, its leader and the third."""
    world = World(seed, Options(nodes=3))
    assert world.run(5_000, stop=lambda: leader(world) is not None)
    assert written(world, world.nodes[0], 1, within_ms=5_000)
    first = leader(world)
    assert first is not None
    down, other = (node for node in world.nodes if node != first)
    world.crash(down)
    return world, first, other


def leap_while_a_record_comes(world: World, first: bytes, other: bytes) -> bool:
    """Move the leader's clock an hour ahead for a while, and submit a record meanwhile.

    Returns True if a record is acknowledged soon after the clock is right again.
    """
    world.set_skew(first, HOUR_MS)
    written(world, first, 2, within_ms=3_000)
    world.set_skew(first, 0)
    return written(world, other, 3, within_ms=20 * world.options.timeout_ms)


def test_a_leader_whose_clock_leapt_does_not_hold_up_the_only_majority_left() -> None:
    world, first, other = bare_majority(1)
    assert leap_while_a_record_comes(world, first, other)
    world.run(world.now_ms + 1_000)
    check_agreement(world)
    check_acknowledged(world, {node: world.disks[node] for node in world.processes})


def test_a_leader_that_leads_on_after_a_leap_would_hold_them_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(raft.Proposer, "_has_clock_jumped", lambda _: False)
    world, first, other = bare_majority(1)
    assert not leap_while_a_record_comes(world, first, other)


def test_the_others_go_on_while_the_former_leaders_clock_is_still_ahead() -> None:
    world, first, other = bare_majority(2)
    world.set_skew(first, HOUR_MS)
    assert written(world, other, 2, within_ms=20 * world.options.timeout_ms)
    assert leader(world) == other
    assert world.processes[other].replica.chain.tip.time_ms <= world.clock_ms(other)


def test_a_leader_whose_clock_leaps_back_makes_way_for_one_whose_clock_is_right() -> None:
    world = World(5, Options(nodes=3))
    assert world.run(5_000, stop=lambda: leader(world) is not None)
    odd = leader(world)
    assert odd is not None
    right = [node for node in world.nodes if node != odd]
    assert written(world, right[0], 1, within_ms=5_000)
    world.set_skew(odd, -HOUR_MS)
    assert written(world, right[0], 2, within_ms=20 * world.options.timeout_ms)
    assert leader(world) in right


@pytest.mark.parametrize(
    ("behind_ms", "within_ms"), [(5_000, 100), (HOUR_MS, 100), (72 * HOUR_MS, 5_000)]
)
def test_a_node_whose_clock_is_behind_gets_each_block(behind_ms: int, within_ms: int) -> None:
    """If its clock is more than two days behind, it waits for certificates."""
    world = World(7, Options(nodes=3))
    odd, other = world.nodes[0], world.nodes[1]
    world.set_skew(odd, -behind_ms)
    behind, right = (world.processes[node].replica.chain for node in (odd, other))
    for number in range(1, 6):
        assert written(world, other, number, within_ms=20 * world.options.timeout_ms)
        until_ms = world.now_ms + within_ms
        assert world.run(until_ms, stop=lambda: behind.tip.height >= right.tip.height)


def test_nobody_elects_a_node_whose_clock_is_behind() -> None:
    """Otherwise records with right times would be from the future on its ledger."""
    world = World(6, Options(nodes=3))
    odd = world.nodes[0]
    right = world.nodes[1:]
    world.set_skew(odd, -HOUR_MS)
    for number in range(1, 4):
        assert written(world, right[0], number, within_ms=20 * world.options.timeout_ms)
        led = leader(world)
        assert led is not None
        assert led != odd
        world.crash(led)
        world.start(led)
    check_agreement(world)


DAY_MS = 24 * HOUR_MS


def dated_record(world: World, node: bytes, number: int) -> bytes:
    """Make a record with a node's date: by its clock, but never before the newest block."""
    replica = world.processes[node].replica
    clock = SimpleNamespace(now_ms=lambda: world.clock_ms(node))
    return world.consortium.record(
        world.department_of[node],
        "dataset.publish",
        DatasetOffer(f"table-{number}", "personal", "conditional", True),
        document=TABLE,
        created_ms=LedgerClock(cast("Clock", clock), replica.chain).now_ms(),
        by=record_signer(world.department_of[node], real=world.options.real_keys),
    ).to_bytes()


def enters(world: World, node: bytes, number: int) -> bool:
    record = world.submit(node, dated_record(world, node, number))
    assert isinstance(record, bytes)
    timeout_ms = 40 * world.options.timeout_ms
    return world.run(world.now_ms + timeout_ms, stop=lambda: record in world.acknowledged)


def held_and_not_executed(world: World) -> bool:
    """Return True if a majority's disks hold an entry beyond the newest block of any node."""
    newest = max(disk.tip_height for disk in world.disks.values())
    return 2 * sum(disk.last_entry > newest for disk in world.disks.values()) > len(world.disks)


@pytest.mark.parametrize("seed", range(6))
def test_the_ledger_goes_on_after_all_clocks_were_a_day_ahead(seed: int) -> None:
    """All nodes ended during a write that most of them hold and none has executed."""
    world = World(seed, Options(nodes=3))
    for node in world.nodes:
        world.set_skew(node, DAY_MS)
    assert world.run(5_000, stop=lambda: leader(world) is not None)
    assert enters(world, world.nodes[0], 1)
    ahead_ms = world.processes[world.nodes[0]].replica.chain.tip.time_ms
    world.submit(world.nodes[1], dated_record(world, world.nodes[1], 2))
    assert world.run(world.now_ms + 5_000, stop=lambda: held_and_not_executed(world))
    for node in world.nodes:
        world.crash(node)
        world.set_skew(node, 0)
    for node in world.nodes:
        world.start(node)
    for number, node in enumerate(world.nodes, start=3):
        assert enters(world, node, number)
    tip = world.processes[world.nodes[0]].replica.chain.tip
    assert ahead_ms <= tip.time_ms < ahead_ms + HOUR_MS
    world.run(world.now_ms + 1_000)
    check_agreement(world)
    check_acknowledged(world, {node: world.disks[node] for node in world.processes})


@pytest.mark.parametrize("first", [0, 2])
def test_clocks_that_are_set_right_one_after_the_other_hold_up_nobody(first: int) -> None:
    world = World(9, Options(nodes=3))
    for node in world.nodes:
        world.set_skew(node, DAY_MS)
    assert world.run(5_000, stop=lambda: leader(world) is not None)
    number = 0
    for node in sorted(world.nodes, key=lambda node: (world.nodes.index(node) - first) % 3):
        for writer in world.nodes:
            number += 1
            assert enters(world, writer, number)
        world.set_skew(node, 0)
    assert all(enters(world, node, number + 1 + at) for at, node in enumerate(world.nodes))
    check_agreement(world)


def one_may_lie(seed: int) -> World:
    """Make five voters. A certificate needs the signatures of four."""
    founded = Consortium(DEPARTMENTS[:5], settings=(("byzantine-voters", 1),))
    return World(seed, Options(nodes=5), founded=founded)


def certified(world: World, node: bytes, *, within_ms: int) -> bool:
    """Return True if a node's newest block gets a certificate in time."""
    height = world.processes[node].replica.chain.tip.height
    return world.run(world.now_ms + within_ms, stop=lambda: world.certified[node] >= height)


def test_after_three_of_five_clocks_were_a_day_ahead_blocks_are_certified_at_once() -> None:
    world = one_may_lie(1)
    ahead = world.nodes[:3]
    for node in ahead:
        world.set_skew(node, DAY_MS)
    assert world.run(5_000, stop=lambda: leader(world) in ahead)
    assert enters(world, ahead[0], 1)
    for node in ahead:
        world.set_skew(node, 0)
    assert enters(world, ahead[0], 2)
    assert certified(world, ahead[0], within_ms=1_000)


@pytest.mark.parametrize("behind_ms", [5_000, HOUR_MS])
def test_a_needed_voter_whose_clock_is_behind_signs_each_block_at_once(behind_ms: int) -> None:
    world = one_may_lie(2)
    odd, down, *right = world.nodes
    world.set_skew(odd, -behind_ms)
    world.crash(down)
    for number in range(1, 4):
        assert enters(world, right[0], number)
        assert certified(world, right[0], within_ms=100)


def lie_about_time(lie_ms: int) -> tuple[World, bytes, list[bytes]]:
    """Let one of three voters lead, and lie: each of its blocks has this time and is committed.

    Returns the world, the liar and the others.
    """
    world = World(3, Options(nodes=3), liars=1)
    (liar,) = world.liars
    others = [node for node in world.nodes if node != liar]
    arrive = world.wires.arrive

    def committed(place: bytes, peer: bytes, message: object, number: int) -> None:
        if place == liar and isinstance(message, Append) and message.entries:
            message = msgspec.structs.replace(message, commit=message.entries[-1].index)
        arrive(place, peer, message, number)

    assert world.run(5_000, stop=lambda: leader(world) is not None)
    assert written(world, others[0], 1, within_ms=5_000)
    first = leader(world)
    if first in others:
        world.give(first, world.processes[first].replica.raft.transfer, liar)
        assert world.run(world.now_ms + 5_000, stop=lambda: leader(world) == liar)
    world.wires.arrive = committed  # type: ignore[method-assign]
    world.processes[liar].replica._proposer._last_time_ms = lie_ms
    written(world, others[0], 2, within_ms=1_000)
    return world, liar, others


def test_no_leader_sets_the_ledgers_time_further_ahead_than_two_days() -> None:
    world, liar, others = lie_about_time(2**63 - 1)
    world.crash(liar)
    assert all(enters(world, node, number) for number, node in enumerate(others, start=3))
    for node in others:
        assert world.processes[node].replica.chain.tip.time_ms <= world.clock_ms(node)


def test_the_ledger_goes_on_after_a_leader_dated_blocks_less_than_two_days_ahead() -> None:
    lie_ms = CLOCK_MS + 2 * DAY_MS - HOUR_MS
    world, liar, others = lie_about_time(lie_ms)
    assert all(enters(world, node, number) for number, node in enumerate(others, start=3))
    assert leader(world) == liar
    world.crash(liar)
    assert all(enters(world, node, number) for number, node in enumerate(others, start=5))
    for node in others:
        assert world.processes[node].replica.chain.tip.time_ms == lie_ms
