"""Nodes join and leave a running cluster through governance votes."""

from collections import Counter

import pytest
from support.factories import joining_enrolment

from contracts.consortium import get_target_voters
from contracts.governance import Propose
from contracts.membership import AdmitNode, ChangeSetting, ChangeVoters, ReplaceNode, RetireNode
from ledger.checkpoints import (
    Checkpoint,
    SignedCheckpoint,
    check_signers,
    cosignature_message,
    parse_certificate,
    required_sets,
)
from ledger.genesis import Genesis
from ledger.types import Height
from node.replication.replica import block_sync, execution, raft
from node.replication.replica.messages import (
    CertificateAnnouncement,
    CertificateRequest,
    Cosignatures,
    PeerMessage,
    PromiseResponse,
)
from node.replication.replica.ports import Send
from node.replication.replica.replica import LEARNERS_SIGN_TICKS
from node.replication.replica.rollback_guard import ReplicaStatus
from simulation.replicas.accountability import accused
from simulation.replicas.clients import SHORT_LIVED_EVERY, dataset_record
from simulation.replicas.clusters import SHORT_LOG, leader
from simulation.replicas.faults import Faults, start_transfer
from simulation.replicas.ledger_checks import check_acknowledged, check_agreement
from simulation.replicas.membership_changes import (
    alive,
    decide,
    settled,
    start_cluster,
    submit_and_wait,
)
from simulation.replicas.options import TICK_MS
from simulation.replicas.runs import run_seed
from simulation.replicas.world import CLOCK_MS, Disk, Options, World, fast_sign

pytestmark = pytest.mark.slow


def knows(world: World, node: bytes, other: bytes) -> bool:
    """Return True if `node` lists `other` as a member."""
    return other in world.processes[node].replica.members


def voters(world: World) -> set[tuple[tuple[bytes, ...], ...]]:
    return {world.processes[node].replica.chain.tip.voters.sets() for node in alive(world)}


def write_and_wait(world: World, number: int) -> None:
    node = alive(world)[0]
    taken = world.submit(node, dataset_record(world, node, SHORT_LIVED_EVERY * number))
    assert isinstance(taken, bytes)
    assert world.run(world.now_ms + 30_000, stop=lambda: taken in world.acknowledged)
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))


def admit(world: World, department: str, number: int) -> bytes:
    node = world.join(department, number)
    enrolment = joining_enrolment(world.consortium.ledger_id, department, number)
    decide(world, AdmitNode(enrolment.signed()))
    return node


def check_voter_certificates(world: World) -> int:
    """Check that every running node has a certificate from both sets for each voter change."""
    changes = 0
    for node in alive(world):
        chain = world.processes[node].replica.chain
        for height in range(1, chain.tip.height + 1):
            if not chain.changes_voters(Height(height)):
                continue
            value = world.disks[node].get(b"c" + height.to_bytes(8, "big"))
            assert value is not None, "a change of voters has no certificate of its own"
            sets = required_sets(
                chain.voters_at(Height(height - 1)), chain.voters_at(Height(height))
            )
            certificate = parse_certificate(value)
            check_signers(
                certificate,
                ledger_id=world.consortium.ledger_id,
                voter_sets=sets,
                byzantine_voters=chain.byzantine_voters,
            )
            changes += 1
    return changes


def test_admitted_node_catches_up_and_becomes_voter() -> None:
    world = start_cluster(1)
    for number in range(40):
        write_and_wait(world, number)
    node = admit(world, "health", 1)
    replica = world.processes[node].replica
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world)), "it catches up"
    assert replica.raft.compacted_index > 10, "it must have used block sync"
    founders = world.consortium.node_ids
    decide(world, ChangeVoters((node,), ()))
    wanted = (tuple(sorted((*founders, node))),)
    assert world.run(world.now_ms + 30_000, stop=lambda: voters(world) == {wanted})
    write_and_wait(world, 100)
    assert node in {at for at, _ in world.invariants.signed_checkpoints}
    victim = next(n for n in founders if n != leader(world))
    world.crash(victim)
    write_and_wait(world, 101)
    assert check_voter_certificates(world) >= 2 * 3
    world.start(victim)
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    assert check_voter_certificates(world) >= 2 * 4
    chain = world.processes[victim].replica.chain
    assert 40 < chain.voter_change_height < chain.tip.height, (
        "the height is restored from the store"
    )
    check_agreement(world)


def test_original_sole_voter_cannot_halt_later_voters() -> None:
    world = World(3, Options(nodes=3, voters=1), settings=SHORT_LOG)
    (first,) = world.processes[world.nodes[0]].replica.chain.tip.voters.voters
    others = tuple(sorted({*world.nodes} - {first}))
    assert world.run(10_000, stop=lambda: leader(world) == first)
    write_and_wait(world, 1)
    decide(world, ChangeVoters(others, ()))
    wanted = (tuple(sorted(world.nodes)),)
    assert world.run(world.now_ms + 30_000, stop=lambda: voters(world) == {wanted})
    write_and_wait(world, 2)
    forged = Checkpoint(world.consortium.ledger_id, 1, 1_000, b"r" * 32)
    signature = fast_sign(first, cosignature_message(forged, 1))
    signed = SignedCheckpoint(1, forged.tree_size, forged.root, 1, signature)
    for node in others:
        world.processes[node].replica.receive(first, Cosignatures((signed,)))
        world.run_effects(node)
    write_and_wait(world, 3)
    assert {world.processes[node].replica.status for node in others} == {ReplicaStatus.ACTIVE}
    assert accused(world) == {first}


def test_replaced_node_stops_after_its_removal_is_certified() -> None:
    """A11. A node stops, or joint consensus ends, before the voter change is certified."""
    world = start_cluster(2)
    old = world.consortium.checkpoint_signer("health").public_key
    new = world.join("health", 1)
    enrolment = joining_enrolment(world.consortium.ledger_id, "health", 1)
    decide(world, ReplaceNode(old, enrolment.signed(), votes=True))
    kept = [node for node in world.consortium.node_ids if node != old]
    wanted = (tuple(sorted((*kept, new))),)
    assert world.run(
        world.now_ms + 60_000, stop=lambda: world.disabled_keys.get(old) is ReplicaStatus.RETIRED
    )
    chain = world.processes[old].replica.chain
    assert old not in chain.tip.voters.voters and not chain.tip.voters.incoming
    assert world.certified[old] >= next(
        height for height in range(chain.tip.height, 0, -1) if chain.changes_voters(Height(height))
    )
    assert world.run(world.now_ms + 30_000, stop=lambda: voters(world) == {wanted})
    write_and_wait(world, 7)
    assert leader(world) in (*kept, new)
    assert world.run(
        world.now_ms + 30_000,
        stop=lambda: not any(knows(world, node, old) for node in alive(world)),
    ), "the old node is still a member"
    check_agreement(world)
    check_acknowledged(world, {node: world.disks[node] for node in alive(world)})


def test_replaced_node_is_served_until_it_has_removal_certificate() -> None:
    world = start_cluster(6)
    old = world.consortium.checkpoint_signer("health").public_key
    undisturbed = world.network.deliver
    drop_certificates_to(world, old)
    world.join("health", 1)
    enrolment = joining_enrolment(world.consortium.ledger_id, "health", 1)
    decide(world, ReplaceNode(old, enrolment.signed(), votes=True))
    assert world.run(world.now_ms + 60_000, stop=lambda: world.voter_tracker.has_left(old))
    assert world.run(world.now_ms + 60_000, stop=lambda: world.voter_tracker.has_reached_target)
    world.run(world.now_ms + 5_000)
    replica = world.processes[old].replica
    assert old not in replica.chain.tip.voters.voters and replica.status is ReplicaStatus.ACTIVE
    assert all(knows(world, node, old) for node in alive(world))
    left = removal_height(world, old)
    other = next(node for node in alive(world) if node != old)
    assert isinstance(world.submit(other, dataset_record(world, other, 3)), bytes)
    assert world.run(world.now_ms + 30_000, stop=lambda: replica.durable_height > left)
    world.crash(old)
    world.start(old)
    replica = world.processes[old].replica
    assert replica.chain.tip.height > left == removal_height(world, old), "it forgot when it left"
    world.network.deliver = undisturbed  # type: ignore[method-assign]
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.status is ReplicaStatus.RETIRED)
    world.run(world.now_ms + 1_000)
    assert not any(knows(world, node, old) for node in alive(world)), (
        "the old node is still a member"
    )
    check_agreement(world)


def test_replaced_node_still_serves_certificates_of_earlier_changes() -> None:
    """It may have the only copy, if a hostile voter sent its signature to this node alone."""
    world = start_cluster(6)
    old = world.consortium.checkpoint_signer("health").public_key
    world.join("health", 1)
    enrolment = joining_enrolment(world.consortium.ledger_id, "health", 1)
    decide(world, ReplaceNode(old, enrolment.signed(), votes=True))
    assert world.run(
        world.now_ms + 60_000, stop=lambda: world.disabled_keys.get(old) is ReplicaStatus.RETIRED
    )
    replica, peer = world.processes[old].replica, next(node for node in alive(world) if node != old)
    change = next(at for at in range(1, 1_000) if replica.chain.changes_voters(Height(at)))
    replica.receive(peer, CertificateRequest(change))
    shown = [each.message for each in replica.effects() if isinstance(each, Send)]
    assert [type(each) for each in shown] == [CertificateAnnouncement]
    assert parse_certificate(shown[0].certificate).height == change


def removal_height(world: World, node: bytes) -> int:
    """Return the height whose certificate retires the node."""
    replica = world.processes[node].replica
    heights = range(1, replica.chain.tip.height + 1)
    return next(height for height in heights if replica._membership.is_retired(height))


def drop_certificates_to(world: World, deaf: bytes) -> None:
    """Drop all signatures and certificates sent to a node."""
    deliver = world.network.deliver

    def filtered(address: bytes, peer: bytes, message: PeerMessage, number: int) -> None:
        if peer != deaf or not isinstance(message, Cosignatures | CertificateAnnouncement):
            deliver(address, peer, message, number)

    world.network.deliver = filtered  # type: ignore[method-assign]


def test_recovered_voter_signs_missed_voter_change() -> None:
    world = start_cluster(8)
    first = leader(world)
    silent, withholds = (node for node in world.nodes if node != first)
    new = admit(world, "health", 1)
    drop_voter_change_signatures(world, silent)
    world.crash(withholds)
    world.start(withholds)
    replica = world.processes[withholds].replica
    term = replica.raft.term
    mac = replica._proposals.mac(term=term, index=1_000_000)
    replica.receive(silent, PromiseResponse(None, 0, term, 1_000_000, b"", mac))
    assert replica.status is ReplicaStatus.RECOVERING
    decide(world, ChangeVoters((new,), ()))
    world.run(world.now_ms + 10_000)
    assert replica.status is ReplicaStatus.RECOVERING
    assert not world.voter_tracker.has_reached_target, "nobody else can certify that voters change"
    start_transfer(world.processes[first].replica, silent)
    world.run_effects(first)
    assert world.run(world.now_ms + 30_000, stop=lambda: world.voter_tracker.has_reached_target)
    assert replica.status is ReplicaStatus.ACTIVE
    write_and_wait(world, 100)
    check_agreement(world)


def drop_voter_change_signatures(world: World, node: bytes) -> None:
    """Drop all signatures on voter changes that a node sends or receives."""
    deliver = world.network.deliver

    def filtered(address: bytes, peer: bytes, message: PeerMessage, number: int) -> None:
        chain = world.processes[address].replica.chain
        lost = (
            node in (address, peer)
            and isinstance(message, Cosignatures)
            and any(chain.changes_voters(Height(each.height)) for each in message.checkpoints)
        )
        if not lost:
            deliver(address, peer, message, number)

    world.network.deliver = filtered  # type: ignore[method-assign]


def test_recovered_voter_signs_every_missed_voter_change() -> None:
    """It never signs a block between two changes, so it must start with the earlier one."""
    world = start_cluster(1)
    first = leader(world)
    assert first is not None
    other, withholds = (node for node in world.nodes if node != first)
    new = admit(world, "health", 1)
    undisturbed = world.network.deliver
    drop_certificates_to(world, withholds)
    world.crash(withholds)
    world.start(withholds)
    replica, chain = world.processes[withholds].replica, world.processes[first].replica.chain
    term = replica.raft.term
    mac = replica._proposals.mac(term=term, index=1_000_000)
    replica.receive(other, PromiseResponse(None, 0, term, 1_000_000, b"", mac))
    decide(world, ChangeVoters((new,), ()))
    assert world.run(world.now_ms + 30_000, stop=lambda: bool(chain.tip.voters.incoming))
    joint = chain.tip.height
    assert world.run(world.now_ms + 30_000, stop=lambda: world.certified[first] >= joint)
    links = [link for node in world.nodes for link in ((other, node), (node, other))]
    world.network.filters = dict.fromkeys(links, Cosignatures)
    assert world.run(world.now_ms + 30_000, stop=lambda: world.voter_tracker.has_reached_target)
    taken = world.submit(first, dataset_record(world, first, 1))
    assert world.run(world.now_ms + 30_000, stop=lambda: taken in world.acknowledged)
    assert (replica.status, world.certified[first]) == (ReplicaStatus.RECOVERING, joint)
    start_transfer(world.processes[first].replica, new)
    world.run_effects(first)
    assert world.run(world.now_ms + 30_000, stop=lambda: replica.status is ReplicaStatus.ACTIVE)
    world.run(world.now_ms + 100)
    world.network.deliver = undisturbed  # type: ignore[method-assign]
    assert world.run(world.now_ms + 30_000, stop=lambda: world.certified[first] > joint)
    check_agreement(world)


def test_voter_signs_voter_change_within_large_backlog(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """While far behind, it skips other blocks because later signatures cover them."""
    monkeypatch.setattr(execution, "SIGN_BACKLOG_MAX", 3)
    world = start_cluster(8, byzantine_voters=1)
    new = admit(world, "health", 1)
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    away = next(node for node in world.nodes if node not in (leader(world), new))
    world.crash(away)
    decide(world, ChangeVoters((new,), ()))
    for number in range(9, 15):
        submit_and_wait(
            world,
            "health",
            "consortium.propose",
            Propose(ChangeSetting("voters-max", number), "more"),
        )
    assert leader(world) != away and not world.voter_tracker.has_reached_target
    world.start(away)
    assert world.run(world.now_ms + 30_000, stop=lambda: world.voter_tracker.has_reached_target)
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    check_agreement(world)


def test_new_voter_does_not_lead_before_required_voters_know_it() -> None:
    """An offline voter would not follow it, and the change needs that voter's signature."""
    world = start_cluster(8, byzantine_voters=1)
    new = admit(world, "health", 1)
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    first = leader(world)
    assert first is not None
    away = next(node for node in world.nodes if node not in (first, new))
    world.crash(away)
    decide(world, ChangeVoters((new,), ()))
    chain = world.processes[first].replica.chain
    assert world.run(world.now_ms + 30_000, stop=lambda: bool(chain.tip.voters.incoming))
    start_transfer(world.processes[first].replica, new)
    world.run_effects(first)
    world.run(world.now_ms + 1_000)
    world.start(away)
    assert world.run(world.now_ms + 30_000, stop=lambda: world.voter_tracker.has_reached_target)
    check_agreement(world)


def test_cluster_progresses_if_only_departing_voter_saw_change_commit() -> None:
    """It no longer votes and a remaining voter lacks the entry, so the new voter must lead."""
    world = start_cluster(8)
    new = admit(world, "health", 1)
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    first = leader(world)
    assert first is not None
    stays, leaves = (node for node in world.nodes if node not in (first, new))
    chain = world.processes[first].replica.chain
    decide(world, ChangeVoters((new,), (leaves,)))
    assert world.run(world.now_ms + 30_000, stop=lambda: bool(chain.tip.voters.incoming))
    joint, deliver = chain.tip.height, world.network.deliver

    def filtered(address: bytes, peer: bytes, message: PeerMessage, number: int) -> None:
        entries = getattr(message, "entries", ())
        lacks = peer == stays and any(entry.index > joint for entry in entries)
        told = peer != leaves and getattr(message, "commit", 0) > joint
        if address != first or not (lacks or told):
            deliver(address, peer, message, number)

    world.network.deliver = filtered  # type: ignore[method-assign]
    left = world.processes[leaves].replica.chain
    assert world.run(world.now_ms + 30_000, stop=lambda: left.tip.height > joint)
    world.crash(first)
    world.network.deliver = deliver  # type: ignore[method-assign]
    assert world.run(world.now_ms + 30_000, stop=lambda: leader(world) is not None)
    write_and_wait(world, 1)
    check_agreement(world)


def test_lost_signatures_on_voter_change_are_resent() -> None:
    """Later blocks cannot be certified first, so no later signature supersedes the lost ones."""
    world = start_cluster(8)
    new = admit(world, "health", 1)
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    links = [(one, other) for one in world.nodes for other in world.nodes]
    world.network.filters = dict.fromkeys(links, Cosignatures)
    decide(world, ChangeVoters((new,), ()))
    assert world.run(
        world.now_ms + 30_000, stop=lambda: all(len(sets) == 2 for sets in voters(world))
    )
    world.run(world.now_ms + 100)
    world.network.filters.clear()
    assert world.run(world.now_ms + 30_000, stop=lambda: world.voter_tracker.has_reached_target)
    check_agreement(world)


def test_voter_far_behind_voter_change_catches_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its first blocks arrive under a certificate signed by voters that it does not know yet."""
    monkeypatch.setattr(block_sync, "BLOCKS_MAX", 5)
    world = start_cluster(8)
    away = next(node for node in world.nodes if node != leader(world))
    world.crash(away)
    new = admit(world, "health", 1)
    for number in range(20):
        taken = world.submit(new, dataset_record(world, new, SHORT_LIVED_EVERY * number))
        assert world.run(
            world.now_ms + 30_000, stop=lambda taken=taken: taken in world.acknowledged
        )
    decide(world, ChangeVoters((new,), ()))
    assert world.run(world.now_ms + 30_000, stop=lambda: world.voter_tracker.has_reached_target)
    world.start(away)
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    check_agreement(world)


def test_new_node_discovers_leader_that_joined_after_genesis() -> None:
    world = start_cluster(7)
    second = admit(world, "health", 1)
    decide(world, ChangeVoters((second,), ()))
    assert world.run(world.now_ms + 30_000, stop=lambda: world.voter_tracker.has_reached_target)
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world) and bool(leader(world)))
    first = leader(world)
    assert first is not None
    start_transfer(world.processes[first].replica, second)
    world.run_effects(first)
    assert world.run(world.now_ms + 5_000, stop=lambda: leader(world) == second)
    third = admit(world, "health", 2)
    assert not knows(world, third, second)
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    assert world.processes[third].replica.raft.leader == second == leader(world)
    check_agreement(world)


def test_retired_leader_transfers_leadership_and_stops() -> None:
    world = start_cluster(3, nodes=5)
    old = leader(world)
    assert old is not None
    decide(world, RetireNode(old))
    assert world.run(
        world.now_ms + 60_000, stop=lambda: world.disabled_keys.get(old) is ReplicaStatus.RETIRED
    )
    write_and_wait(world, 5)
    assert leader(world) not in (None, old)
    check_agreement(world)


def test_joint_configuration_waits_until_new_voters_have_signed() -> None:
    world = start_cluster(4)
    enrolled = []
    for number in (1, 2, 3, 4):
        enrolment = joining_enrolment(world.consortium.ledger_id, "health", number)
        decide(world, AdmitNode(enrolment.signed()))
        enrolled.append(enrolment.enrolment.department.nodes[0].node_id)
        world.disks[enrolled[-1]] = Disk()
    decide(world, ChangeVoters(tuple(sorted(enrolled)), ()))
    for number in range(5):
        write_and_wait(world, number)
    chain = world.processes[world.nodes[0]].replica.chain
    assert len(get_target_voters(chain.view)) == 7
    assert chain.tip.voters.incoming == () and len(chain.tip.voters.voters) == 3
    for number in (1, 2, 3, 4):
        world.join("health", number)
    assert world.run(
        world.now_ms + 60_000,
        stop=lambda: all(len(sets[0]) == 7 for sets in voters(world)),
    )
    check_agreement(world)


def test_joint_configuration_waits_for_certificate_quorum_of_new_voters() -> None:
    world = start_cluster(5, byzantine_voters=1)
    old = world.consortium.checkpoint_signer("health").public_key
    enrolment = joining_enrolment(world.consortium.ledger_id, "health", 1)
    new = world.join("health", 1, start=False)
    decide(world, ReplaceNode(old, enrolment.signed(), votes=True))
    world.run(world.now_ms + 10_000)
    chain = world.processes[old].replica.chain
    assert new in get_target_voters(chain.view)
    assert chain.tip.voters.incoming == (), "2 of 3 are a majority, and 3 have to sign"
    world.start(new)
    assert world.run(
        world.now_ms + 60_000,
        stop=lambda: all(new in sets[0] for sets in voters(world)) and settled(world),
    )
    world.run(world.now_ms + 1_000)
    assert check_voter_certificates(world) >= 2 * 3
    check_agreement(world)


def test_signatures_of_new_voters_count_only_after_change_is_certified() -> None:
    """A node that lacks the certificate of the change receives later certified blocks."""
    world = start_cluster(9)
    new = admit(world, "health", 1)
    deaf = next(node for node in world.nodes if node not in (new, leader(world)))
    undisturbed = world.network.deliver
    drop_certificates_to(world, deaf)
    decide(world, ChangeVoters((new,), ()))
    wanted = {(tuple(sorted(world.nodes)),)}
    assert world.run(world.now_ms + 60_000, stop=lambda: voters(world) == wanted)
    change = world.processes[deaf].replica._cosigner.uncertified_change()
    assert change is not None
    world.crash(deaf)
    other = leader(world) or new
    for number in range(30):
        taken = world.submit(other, dataset_record(world, other, SHORT_LIVED_EVERY * number))
        assert world.run(
            world.now_ms + 30_000, stop=lambda taken=taken: taken in world.acknowledged
        )
    height = world.processes[other].replica.durable_height
    world.start(deaf)
    replica = world.processes[deaf].replica
    assert world.run(world.now_ms + 30_000, stop=lambda: replica.durable_height >= height)
    assert world.counts["block-sync"]
    assert world.certified[deaf] < change, "a Byzantine leader may have chosen these voters"
    world.network.deliver = undisturbed  # type: ignore[method-assign]
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    check_agreement(world)


def test_uncertified_blocks_are_bounded_while_required_voter_is_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(raft, "UNCERTIFIED_BLOCKS_MAX", 5)
    world = start_cluster(6, byzantine_voters=1)
    submit_and_wait(
        world, "health", "consortium.propose", Propose(ChangeSetting("voters-max", 8), "a")
    )
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    certified = max(world.certified.values())
    down = next(node for node in world.nodes if node != leader(world))
    world.crash(down)
    node = alive(world)[0]
    sent = []
    for number in range(9, 19):
        body = Propose(ChangeSetting("voters-max", number), "more")
        record = world.consortium.record(
            world.department_of[node],
            "consortium.propose",
            body,
            created_ms=CLOCK_MS + world.now_ms,
        )
        sent.append(world.submit(node, record.to_bytes()))
        world.run(world.now_ms + 1_000)
    heights = {world.processes[node].replica.durable_height for node in alive(world)}
    assert heights == {certified + 5}
    assert max(world.certified.values()) == certified
    world.start(down)
    assert world.run(
        world.now_ms + 30_000,
        stop=lambda: settled(world) and set(sent) <= world.acknowledged.keys(),
    )
    check_agreement(world)


@pytest.mark.parametrize(("seed", "byzantine_voters"), [(14, 1), (59, 1), (121, 0)])
def test_cluster_recovers_when_certificates_need_late_signatures(
    seed: int, byzantine_voters: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression seeds in which a signature was lost permanently or sent before it was durable."""
    asked = property(lambda genesis: min(byzantine_voters, len(genesis.voters) - 1))
    monkeypatch.setattr(Genesis, "byzantine_voters", asked)
    run_seed(seed, steps=1_000)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4))]
)
def test_voter_changes_survive_crashes_and_lossy_network(seed: int) -> None:
    world = start_cluster(
        seed,
        loss=0.05,
        duplication=0.1,
        delay_ms=(0, 15),
        disk_ms=(0, 10),
        kinds=("crash", "crash-between-effects", "isolation"),
        restart_ms=100,
    )
    faults = Faults(world)
    new = admit(world, "housing" if "housing" in world.consortium.departments else "health", 1)
    old = world.consortium.node_ids[0]
    decide(world, ChangeVoters((new,), ()))
    world.options.crash_at_write = 0.02
    for number in range(10):
        world.run(world.now_ms + 200)
        faults.inject()
        write_without_waiting(world, number)
    world.options.crash_at_write = 0.0
    faults.heal()
    world.run(world.now_ms + 3_000)
    for node in world.nodes:
        if node not in world.processes:
            world.start(node)
    assert world.run(
        world.now_ms + 60_000, stop=lambda: all(len(sets[0]) == 4 for sets in voters(world))
    )
    decide(world, ChangeVoters((), (old,)))
    assert world.run(
        world.now_ms + 60_000,
        stop=lambda: all(sets == voters_without(world, old) for sets in voters(world)),
    )
    write_and_wait(world, 77)
    world.run(world.now_ms + 10_000)  # a missing certificate is requested once per second
    check_voter_certificates(world)
    check_agreement(world)


def write_without_waiting(world: World, number: int) -> None:
    node = next(iter(world.processes))
    world.submit(node, dataset_record(world, node, 1_000 + number))


def voters_without(world: World, old: bytes) -> tuple[tuple[bytes, ...], ...]:
    return (tuple(sorted(node for node in world.nodes if node != old)),)


def test_leadership_transfer_is_prompt_and_leader_steps_down_if_it_fails() -> None:
    world = start_cluster(5)
    old = leader(world)
    assert old is not None
    write_and_wait(world, 1)
    term = world.processes[old].replica.raft.term
    world.apply_input(old, world.processes[old].replica.transfer_leadership)
    assert world.run(world.now_ms + 60, stop=lambda: leader(world) not in (None, old))
    new = leader(world)
    assert new is not None and world.processes[new].replica.raft.term == term + 1
    write_and_wait(world, 2)
    for other in world.nodes:
        if other != new:
            world.crash(other)
    replica = world.processes[new].replica
    for _ in range(2 * world.options.election_ticks):
        world.apply_input(new, replica.transfer_leadership)
        world.run(world.now_ms + 10)
    assert not replica.is_leader


def test_isolated_voter_finds_cluster_after_all_known_peers_are_replaced() -> None:
    """Only fallback block sync from unknown nodes can tell it the current members."""
    world = start_cluster(6)
    first, second, away = world.consortium.node_ids
    write_and_wait(world, 1)
    fresh = []
    for old in (first, second):
        department = world.department_of[old]
        fresh.append(world.join(department, 1))
        Faults(world)._isolation(away)
        enrolment = joining_enrolment(world.consortium.ledger_id, department, 1)
        decide(world, ReplaceNode(old, enrolment.signed(), votes=True))
        assert world.run(
            world.now_ms + 60_000,
            stop=lambda old=old: world.disabled_keys.get(old) is ReplicaStatus.RETIRED,
        )
    lonely = world.processes[away].replica
    assert lonely.status is ReplicaStatus.ACTIVE and not set(fresh) & set(lonely.members)
    world.network.cuts.clear()
    assert world.run(world.now_ms + 30_000, stop=lambda: set(fresh) < set(lonely.members))
    assert world.counts["fallback-sync"] > 0
    world.crash(fresh[1])
    before = len(world.acknowledged)
    taken = world.submit(fresh[0], dataset_record(world, fresh[0], 5))
    assert world.run(world.now_ms + 30_000, stop=lambda: taken in world.acknowledged)
    assert len(world.acknowledged) == before + 1
    check_agreement(world)


def test_starting_voter_reuses_earlier_responses_after_voter_change() -> None:
    """Too few of the old voters are running, and the one that is has already responded."""
    world = start_cluster(6, nodes=5)
    first, away = leader(world), world.consortium.node_ids[-1]
    assert first is not None and first != away
    world.crash(away)
    down, *gone = (node for node in world.nodes if node not in (first, away))
    decide(world, ChangeVoters((), tuple(gone)))
    wanted = {(tuple(sorted((first, down, away))),)}
    assert world.run(world.now_ms + 30_000, stop=lambda: voters(world) == wanted and settled(world))
    for node in (down, *gone):
        world.crash(node)
    world.start(away)
    replica = world.processes[away].replica
    assert world.run(world.now_ms + 30_000, stop=lambda: replica.status is ReplicaStatus.ACTIVE)
    write_and_wait(world, 1)
    check_agreement(world)


def test_learners_sign_periodically_and_voters_sign_every_block() -> None:
    world = World(3, Options(nodes=5, voters=3), settings=SHORT_LOG)
    assert world.run(10_000, stop=lambda: leader(world) is not None)
    for number in range(40):
        taken = world.submit(world.nodes[0], dataset_record(world, world.nodes[0], number * 8))
        assert isinstance(taken, bytes)
        assert world.run(
            world.now_ms + 20_000, stop=lambda taken=taken: taken in world.acknowledged
        )
    world.run(world.now_ms + LEARNERS_SIGN_TICKS * TICK_MS)
    signed = Counter(node for node, _ in world.invariants.signed_checkpoints)
    for node in world.nodes:
        newest = max(height for by, height in world.invariants.signed_checkpoints if by == node)
        if node in world.voters:
            assert signed[node] == newest
        else:
            assert signed[node] < 10
            assert newest == world.processes[node].replica.chain.tip.height


def test_long_dead_voters_do_not_count_as_ready_for_change() -> None:
    """Otherwise the ledger would wait for them, and no ballot could undo the change."""
    world = start_cluster(1, nodes=5)
    write_and_wait(world, 1)
    old, *dead = [node for node in world.nodes if node != leader(world)][:3]
    for node in dead:
        world.crash(node)
    world.run(world.now_ms + 5_000)
    decide(world, RetireNode(old))
    world.run(world.now_ms + 5_000)
    leader_id = leader(world)
    assert leader_id is not None
    world.apply_input(
        leader_id, world.processes[leader_id].replica.step_down
    )  # resets the peers' progress
    world.run(world.now_ms + 5_000)
    taken = world.submit(old, dataset_record(world, old, 2 * SHORT_LIVED_EVERY))
    assert isinstance(taken, bytes)
    assert world.run(world.now_ms + 30_000, stop=lambda: taken in world.acknowledged)
    world.start(dead[0])
    assert world.run(
        world.now_ms + 30_000,
        stop=lambda: world.processes[old].replica.status is ReplicaStatus.RETIRED,
    )
