"""The ledger stays live despite clock skew, clock jumps and leaders that postdate blocks."""

from types import SimpleNamespace
from typing import cast

import msgspec
import pytest
from support.factories import InMemoryConsortium
from support.identifiers import resident

from consensus import Role
from consensus.messages import Append
from contracts.catalogue import DatasetOffer, Description, Field
from ledger.codec import encode
from node.replication.replica import raft
from node.replication.replica.chain import LedgerClock
from node.replication.replica.ports import Clock
from simulation.replicas.clients import dataset_record
from simulation.replicas.keyring import record_signer
from simulation.replicas.keys import DEPARTMENTS
from simulation.replicas.ledger_checks import check_acknowledged, check_agreement
from simulation.replicas.options import Options
from simulation.replicas.world import CLOCK_MS, World

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
TABLE = encode(
    Description(
        title="Table",
        description="",
        fields=(Field("id_number", "text", "the number"),),
        subject_field="id_number",
        subject_kinds=resident("id_number"),
    )
)


def leader(world: World) -> bytes | None:
    for node, process in world.processes.items():
        if process.replica.raft.role is Role.LEADER:
            return node
    return None


def write_and_wait(world: World, node: bytes, number: int, *, within_ms: int) -> bool:
    """Submit a record and return True if it is acknowledged in time."""
    record = world.submit(node, dataset_record(world, node, number))
    assert isinstance(record, bytes)
    return world.run(world.now_ms + within_ms, stop=lambda: record in world.acknowledged)


def bare_majority(seed: int) -> tuple[World, bytes, bytes]:
    """Start three voters and crash one. Return the world, the leader and the live follower."""
    world = World(seed, Options(nodes=3))
    assert world.run(5_000, stop=lambda: leader(world) is not None)
    assert write_and_wait(world, world.nodes[0], 1, within_ms=5_000)
    first = leader(world)
    assert first is not None
    down, other = (node for node in world.nodes if node != first)
    world.crash(down)
    return world, first, other


def write_during_clock_jump(world: World, first: bytes, other: bytes) -> bool:
    """Submit a record while the leader's clock is temporarily an hour ahead.

    Returns True if another record is acknowledged soon after the clock is corrected.
    """
    world.set_skew(first, HOUR_MS)
    write_and_wait(world, first, 2, within_ms=3_000)
    world.set_skew(first, 0)
    return write_and_wait(world, other, 3, within_ms=20 * world.options.timeout_ms)


def test_leader_clock_jump_does_not_stall_bare_majority() -> None:
    world, first, other = bare_majority(1)
    assert write_during_clock_jump(world, first, other)
    world.run(world.now_ms + 1_000)
    check_agreement(world)
    check_acknowledged(world, {node: world.disks[node] for node in world.processes})


def test_bare_majority_stalls_without_clock_jump_detection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(raft.Proposer, "_has_clock_jumped", lambda _: False)
    world, first, other = bare_majority(1)
    assert not write_during_clock_jump(world, first, other)


def test_cluster_progresses_while_former_leader_clock_is_ahead() -> None:
    world, first, other = bare_majority(2)
    world.set_skew(first, HOUR_MS)
    assert write_and_wait(world, other, 2, within_ms=20 * world.options.timeout_ms)
    assert leader(world) == other
    assert world.processes[other].replica.chain.tip.time_ms <= world.clock_ms(other)


def test_leader_is_replaced_when_its_clock_jumps_back() -> None:
    world = World(5, Options(nodes=3))
    assert world.run(5_000, stop=lambda: leader(world) is not None)
    skewed = leader(world)
    assert skewed is not None
    right = [node for node in world.nodes if node != skewed]
    assert write_and_wait(world, right[0], 1, within_ms=5_000)
    world.set_skew(skewed, -HOUR_MS)
    assert write_and_wait(world, right[0], 2, within_ms=20 * world.options.timeout_ms)
    assert leader(world) in right


@pytest.mark.parametrize(
    ("behind_ms", "within_ms"), [(5_000, 100), (HOUR_MS, 100), (72 * HOUR_MS, 5_000)]
)
def test_node_with_slow_clock_receives_every_block(behind_ms: int, within_ms: int) -> None:
    """If its clock is more than two days behind, it waits for certificates."""
    world = World(7, Options(nodes=3))
    skewed, other = world.nodes[0], world.nodes[1]
    world.set_skew(skewed, -behind_ms)
    behind, right = (world.processes[node].replica.chain for node in (skewed, other))
    for number in range(1, 6):
        assert write_and_wait(world, other, number, within_ms=20 * world.options.timeout_ms)
        until_ms = world.now_ms + within_ms
        assert world.run(until_ms, stop=lambda: behind.tip.height >= right.tip.height)


def test_node_with_slow_clock_is_not_elected() -> None:
    """Otherwise it would refuse correctly dated records as being from the future."""
    world = World(6, Options(nodes=3))
    skewed = world.nodes[0]
    right = world.nodes[1:]
    world.set_skew(skewed, -HOUR_MS)
    for number in range(1, 4):
        assert write_and_wait(world, right[0], number, within_ms=20 * world.options.timeout_ms)
        led = leader(world)
        assert led is not None
        assert led != skewed
        world.crash(led)
        world.start(led)
    check_agreement(world)


DAY_MS = 24 * HOUR_MS


def dated_record(world: World, node: bytes, number: int) -> bytes:
    """Build a record dated as a node would: by its clock, but not before the latest block."""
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


def write_dated(world: World, node: bytes, number: int) -> bool:
    record = world.submit(node, dated_record(world, node, number))
    assert isinstance(record, bytes)
    timeout_ms = 40 * world.options.timeout_ms
    return world.run(world.now_ms + timeout_ms, stop=lambda: record in world.acknowledged)


def has_unexecuted_entry(world: World) -> bool:
    """Return True if a majority stores an entry that no node has executed."""
    newest = max(disk.tip_height for disk in world.disks.values())
    return 2 * sum(disk.last_entry > newest for disk in world.disks.values()) > len(world.disks)


@pytest.mark.parametrize("seed", range(6))
def test_ledger_progresses_after_all_clocks_were_one_day_ahead(seed: int) -> None:
    """All nodes crash while a majority stores an entry that none has executed."""
    world = World(seed, Options(nodes=3))
    for node in world.nodes:
        world.set_skew(node, DAY_MS)
    assert world.run(5_000, stop=lambda: leader(world) is not None)
    assert write_dated(world, world.nodes[0], 1)
    ahead_ms = world.processes[world.nodes[0]].replica.chain.tip.time_ms
    world.submit(world.nodes[1], dated_record(world, world.nodes[1], 2))
    assert world.run(world.now_ms + 5_000, stop=lambda: has_unexecuted_entry(world))
    for node in world.nodes:
        world.crash(node)
        world.set_skew(node, 0)
    for node in world.nodes:
        world.start(node)
    for number, node in enumerate(world.nodes, start=3):
        assert write_dated(world, node, number)
    tip = world.processes[world.nodes[0]].replica.chain.tip
    assert ahead_ms <= tip.time_ms < ahead_ms + HOUR_MS
    world.run(world.now_ms + 1_000)
    check_agreement(world)
    check_acknowledged(world, {node: world.disks[node] for node in world.processes})


@pytest.mark.parametrize("first", [0, 2])
def test_correcting_clocks_one_by_one_does_not_stall_ledger(first: int) -> None:
    world = World(9, Options(nodes=3))
    for node in world.nodes:
        world.set_skew(node, DAY_MS)
    assert world.run(5_000, stop=lambda: leader(world) is not None)
    number = 0
    for node in sorted(world.nodes, key=lambda node: (world.nodes.index(node) - first) % 3):
        for writer in world.nodes:
            number += 1
            assert write_dated(world, writer, number)
        world.set_skew(node, 0)
    assert all(write_dated(world, node, number + 1 + at) for at, node in enumerate(world.nodes))
    check_agreement(world)


def five_voters_tolerating_one(seed: int) -> World:
    """Start five voters, of which a certificate needs four."""
    base_consortium = InMemoryConsortium(DEPARTMENTS[:5], settings=(("byzantine-voters", 1),))
    return World(seed, Options(nodes=5), base_consortium=base_consortium)


def certified(world: World, node: bytes, *, within_ms: int) -> bool:
    """Return True if a node's newest block gets a certificate in time."""
    height = world.processes[node].replica.chain.tip.height
    return world.run(world.now_ms + within_ms, stop=lambda: world.certified[node] >= height)


def test_blocks_are_certified_promptly_after_majority_of_clocks_ran_ahead() -> None:
    world = five_voters_tolerating_one(1)
    ahead = world.nodes[:3]
    for node in ahead:
        world.set_skew(node, DAY_MS)
    assert world.run(5_000, stop=lambda: leader(world) in ahead)
    assert write_dated(world, ahead[0], 1)
    for node in ahead:
        world.set_skew(node, 0)
    assert write_dated(world, ahead[0], 2)
    assert certified(world, ahead[0], within_ms=1_000)


@pytest.mark.parametrize("behind_ms", [5_000, HOUR_MS])
def test_required_voter_with_slow_clock_signs_promptly(behind_ms: int) -> None:
    world = five_voters_tolerating_one(2)
    skewed, down, *right = world.nodes
    world.set_skew(skewed, -behind_ms)
    world.crash(down)
    for number in range(1, 4):
        assert write_dated(world, right[0], number)
        assert certified(world, right[0], within_ms=100)


def postdate_blocks(lie_ms: int) -> tuple[World, bytes, list[bytes]]:
    """Make a Byzantine leader date its blocks `lie_ms` and declare them committed.

    Returns the world, the Byzantine node and the two honest voters.
    """
    world = World(3, Options(nodes=3), byzantine=1)
    (attacker,) = world.byzantine
    others = [node for node in world.nodes if node != attacker]
    deliver = world.network.deliver

    def committed(address: bytes, peer: bytes, message: object, number: int) -> None:
        if address == attacker and isinstance(message, Append) and message.entries:
            message = msgspec.structs.replace(message, commit=message.entries[-1].index)
        deliver(address, peer, message, number)

    assert world.run(5_000, stop=lambda: leader(world) is not None)
    assert write_and_wait(world, others[0], 1, within_ms=5_000)
    first = leader(world)
    if first in others:
        world.apply_input(first, world.processes[first].replica.raft.transfer, attacker)
        assert world.run(world.now_ms + 5_000, stop=lambda: leader(world) == attacker)
    world.network.deliver = committed  # type: ignore[method-assign]
    world.processes[attacker].replica._proposer._last_time_ms = lie_ms
    write_and_wait(world, others[0], 2, within_ms=1_000)
    return world, attacker, others


def test_leader_cannot_advance_ledger_time_by_more_than_two_days() -> None:
    world, attacker, others = postdate_blocks(2**63 - 1)
    world.crash(attacker)
    assert all(write_dated(world, node, number) for number, node in enumerate(others, start=3))
    for node in others:
        assert world.processes[node].replica.chain.tip.time_ms <= world.clock_ms(node)


def test_ledger_progresses_after_leader_postdates_blocks_by_under_two_days() -> None:
    lie_ms = CLOCK_MS + 2 * DAY_MS - HOUR_MS
    world, attacker, others = postdate_blocks(lie_ms)
    assert all(write_dated(world, node, number) for number, node in enumerate(others, start=3))
    assert leader(world) == attacker
    world.crash(attacker)
    assert all(write_dated(world, node, number) for number, node in enumerate(others, start=5))
    for node in others:
        assert world.processes[node].replica.chain.tip.time_ms == lie_ms
