"""New nodes catch up from a copy of any age or from genesis, and vote only once they have."""

import pytest
from support.factories import joining_enrolment

from consensus.messages import Append
from contracts.membership import AdmitNode, ChangeVoters, ReplaceNode
from ledger import store_keys
from node.replication.replica import block_sync, cosigning
from node.replication.replica.messages import CertificateAnnouncement
from node.replication.replica.raft import CAUGHT_UP_LAG_MS_MAX, read_hard_state
from simulation.replicas.clients import SHORT_LIVED_EVERY
from simulation.replicas.clusters import leader, until
from simulation.replicas.disk import Disk
from simulation.replicas.ledger_checks import check_ledgers
from simulation.replicas.membership_changes import alive, decide, settled, start_cluster
from simulation.replicas.restores import restore
from simulation.replicas.world import World
from simulation.replicas.writes import write_and_wait

pytestmark = pytest.mark.slow


def admit(world: World, node: bytes, *, replaces: bytes | None = None) -> None:
    department, number = world.department_of[node], world.number_of[node]
    signed = joining_enrolment(world.consortium.ledger_id, department, number).signed()
    decide(world, ReplaceNode(replaces, signed, votes=True) if replaces else AdmitNode(signed))


def replace_voter(world: World, old: bytes, new: bytes) -> None:
    admit(world, new, replaces=old)
    until(world, lambda: old in world.disabled_keys and settled(world))
    world.crash(old)


def record_copies(world: World, node: bytes) -> dict[tuple[int, bool], Disk]:
    """Copy a node's store at every height from now on, with and without its certificate."""
    copies: dict[tuple[int, bool], Disk] = {}

    def take() -> None:
        disk = world.disks[node]
        position = disk.tip_height, store_keys.certificate_key(disk.tip_height) in disk.values
        if disk.values and position not in copies:
            copies[position] = disk.copy_store()
        if node in world.processes:
            world.schedule(1, take)

    take()
    return copies


def test_copy_of_any_age_catches_up_after_all_its_voters_have_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Some copies end with a voter change whose certificate only former members have signed."""
    monkeypatch.setattr(block_sync, "BLOCKS_MAX", 3)
    monkeypatch.setattr("contracts.membership.DEPARTING_MAX", 1)
    world = start_cluster(1, disk_ms=(2, 4))
    founders = world.nodes
    copies = record_copies(world, founders[0])
    for old in founders:
        new = world.join(world.department_of[old], 1)
        replace_voter(world, old, new)
    assert any((height, False) in copies for height in world.voter_tracker.changed)

    department = world.department_of[new]
    for number, copy in enumerate(copies.values(), start=2):
        old, new = new, restore(world, department, number, copy)
        replace_voter(world, old, new)
    replace_voter(world, new, world.join(department, 99))  # without a copy

    world.crash(next(node for node in alive(world) if world.department_of[node] != department))
    write_and_wait(world, alive(world)[0], SHORT_LIVED_EVERY)
    check_ledgers(world)


def test_copy_with_uncertified_voter_change_certifies_later_ones_after_long_sync(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cosigning, "SIGNATURES_PER_NODE_MAX", 16)
    monkeypatch.setattr(cosigning, "EVICTION_BATCH_SIZE", 2)
    world = start_cluster(1, nodes=4, disk_ms=(2, 4))
    source, other, *_ = world.nodes
    copies = record_copies(world, source)
    decide(world, ChangeVoters((), (other,)))
    for number in range(40):
        write_and_wait(world, source, SHORT_LIVED_EVERY * number)
    node = restore(world, "health", 1, copies[min(world.voter_tracker.changed), False])
    world.network.filters = {(peer, node): CertificateAnnouncement for peer in world.nodes}
    admit(world, node)
    until(world, lambda: world.disks[node].tip_height == world.voter_tracker.height)
    world.network.filters.clear()
    until(world, lambda: settled(world))


def test_restored_node_can_prove_its_term_to_others() -> None:
    """A term without its consents could not be passed on to a voter that missed the election."""
    world = start_cluster(1)
    write_and_wait(world, world.nodes[0], 1)
    node = restore(world, "health", 1, world.disks[world.nodes[0]])
    admit(world, node)
    until(world, lambda: settled(world))
    assert read_hard_state(world.disks[node].get(store_keys.HARD_STATE_MARK)).consents


@pytest.mark.parametrize("leaving_count", [0, 1])
def test_node_is_promoted_only_once_it_runs(leaving_count: int) -> None:
    world = start_cluster(2)
    founders = world.nodes
    node = world.join("health", 1, start=False)
    admit(world, node)
    decide(world, ChangeVoters((node,), founders[:leaving_count]))
    world.run(world.now_ms + 2_000)
    assert world.voter_tracker.in_force == (founders,)
    world.start(node)
    until(world, lambda: world.voter_tracker.has_reached_target)


def test_responsive_node_is_not_promoted_while_it_is_behind() -> None:
    world = start_cluster(2)
    founders = world.nodes
    node = world.join("health", 1)
    admit(world, node)
    until(world, lambda: settled(world))
    world.network.filters = {(peer, node): Append for peer in founders}
    admit(world, world.join("health", 2, start=False))
    world.run(world.now_ms + CAUGHT_UP_LAG_MS_MAX + 100)
    decide(world, ChangeVoters((node,), ()))
    world.run(world.now_ms + 2_000)
    assert world.voter_tracker.in_force == (founders,)
    world.network.filters.clear()
    until(world, lambda: world.voter_tracker.has_reached_target)


def test_waiting_promotion_does_not_keep_retired_voter() -> None:
    world = start_cluster(2, nodes=5)
    old = next(node for node in world.nodes if node != leader(world))
    waiting = world.join("health", 2, start=False)
    admit(world, waiting)
    decide(world, ChangeVoters((waiting,), ()))
    admit(world, world.join(world.department_of[old], 1, start=False), replaces=old)
    until(world, lambda: old in world.disabled_keys)
    assert old not in world.voter_tracker.in_force[0]


def test_replacement_of_retired_voter_does_not_wait() -> None:
    world = start_cluster(2)
    old = next(node for node in world.nodes if node != leader(world))
    new = world.join(world.department_of[old], 1, start=False)
    admit(world, new, replaces=old)
    until(world, lambda: old in world.disabled_keys)
    assert new in world.voter_tracker.in_force[0]


def test_waiting_promotion_can_be_withdrawn() -> None:
    world = start_cluster(2)
    founders = world.nodes
    node = world.join("health", 1, start=False)
    admit(world, node)
    decide(world, ChangeVoters((node,), ()))
    decide(world, ChangeVoters((), (node,)))
    assert world.voter_tracker.has_reached_target
    assert list(world.voter_tracker.past) == [founders]
