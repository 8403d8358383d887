"""Replica status after a store rollback or on receiving a conflicting ledger."""

import copy
from collections.abc import Iterator

import pytest

from consensus import Role, messages
from consensus.types import LogEntry as RaftEntry
from ledger import store_keys
from ledger.blocks import Entry
from ledger.checkpoints import (
    Certificate,
    Checkpoint,
    Cosignature,
    SignedCheckpoint,
    cosignature_message,
)
from ledger.codec import encode
from ledger.evidence import (
    CertifiedOther,
    CommittedReplaced,
    Evidence,
    SignedOther,
    SignedTwice,
    parse_evidence,
)
from ledger.statements import proposal_statement
from node.replication.replica.messages import CertificateAnnouncement, Cosignatures, PromiseResponse
from node.replication.replica.replica import Replica, ports
from node.replication.replica.rollback_guard import ReplicaStatus
from simulation.replicas.clients import dataset_record
from simulation.replicas.clusters import leader
from simulation.replicas.keys import proposal_keys
from simulation.replicas.ledger_checks import check_acknowledged, check_agreement
from simulation.replicas.world import Disk, Options, World, fast_sign
from simulation.replicas.writes import write_and_wait


def start_cluster(nodes: int = 3, seed: int = 1) -> World:
    world = World(seed, Options(nodes=nodes))
    assert world.run(5_000, stop=lambda: leader(world) is not None)
    write_and_wait(world, world.nodes[0], 1)
    return world


def restart_with_disk(world: World, node: bytes, disk: Disk) -> None:
    """Replace the node's disk with an older or empty one and restart the node."""
    if node in world.processes:
        world.crash(node)
    world.disks[node] = disk
    world.allow_rollback = True
    world.certified[node] = 0
    world.start(node)


def follower(world: World) -> bytes:
    return next(node for node in world.nodes if node != leader(world))


def evidence(disk: Disk) -> list[Evidence]:
    stop = bytes([store_keys.EVIDENCE[0] + 1])
    return [parse_evidence(value) for _, value in disk.scan(store_keys.EVIDENCE, stop)]


def alarms(world: World, node: bytes) -> list[str]:
    return [alarm.code for at, alarm in world.alarms if at == node]


def test_restored_backup_disables_key_and_leaves_ledger_intact() -> None:
    world = start_cluster()
    victim = follower(world)
    backup = copy.deepcopy(world.disks[victim])
    for number in range(2, 8):
        write_and_wait(world, victim, number)
    restart_with_disk(world, victim, backup)
    replica = world.processes[victim].replica
    assert replica.status is ReplicaStatus.CHECKING
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.status is ReplicaStatus.ROLLED_BACK)
    signed_before = dict(world.invariants.signed_checkpoints)
    other = next(node for node in world.nodes if node != victim)
    for number in range(10, 13):
        write_and_wait(world, other, number)
    assert replica.raft.term == 1 or replica.raft.role is Role.FOLLOWER
    new = {
        node
        for node, height in world.invariants.signed_checkpoints
        if (node, height) not in signed_before
    }
    assert victim not in new
    assert "rolled-back" in alarms(world, victim)
    assert isinstance(world.submit(victim, dataset_record(world, victim, 99)), ports.Rejected)
    world.crash(victim)
    world.start(victim)
    assert world.processes[victim].replica.status is ReplicaStatus.ROLLED_BACK
    check_agreement(world)
    check_acknowledged(world, {node: world.disks[node] for node in world.nodes if node != victim})


def appears_in_certificates(world: World, node: bytes) -> bool:
    """Return True if another node's latest certificate contains this node's signature."""
    return any(
        entry.node_id == node
        for other in world.nodes
        if other != node and (kept := world.processes[other].replica.certificate) is not None
        for entry in kept.signers
    )


@pytest.mark.parametrize("quiet_ms", [0, 10_000])
def test_restarted_peers_still_detect_rollback(
    quiet_ms: int,
) -> None:
    world = start_cluster()
    backups = {node: copy.deepcopy(world.disks[node]) for node in world.nodes}
    for number in range(2, 30):
        write_and_wait(
            world, world.nodes[number % 3], number
        )  # eager certificates have two signers
        unseen = [node for node in world.nodes if not appears_in_certificates(world, node)]
        if unseen and number > 4:
            break
    world.run(world.now_ms + quiet_ms)
    victim = unseen[0]
    for node in world.nodes:
        if node != victim:
            world.crash(node)
            world.start(node)
    restart_with_disk(world, victim, backups[victim])
    replica = world.processes[victim].replica
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.status is ReplicaStatus.ROLLED_BACK)


def test_wiped_disk_with_old_key_is_detected_before_node_participates() -> None:
    """R36. A node that has lost its store participates under its old identity."""
    world = start_cluster()
    victim = follower(world)
    restart_with_disk(world, victim, Disk())
    replica = world.processes[victim].replica
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.status is ReplicaStatus.ROLLED_BACK)
    assert (victim, 1) not in {
        at for at, _ in world.invariants.signed_checkpoints.items()
    } or replica.durable_height == 0
    write_and_wait(world, next(node for node in world.nodes if node != victim), 2)


def test_one_byzantine_peer_cannot_hide_rollback() -> None:
    world = start_cluster(nodes=5)
    victim = follower(world)
    backup = copy.deepcopy(world.disks[victim])
    write_and_wait(world, victim, 2)
    restart_with_disk(world, victim, backup)
    replica = world.processes[victim].replica
    attacker = next(node for node in world.nodes if node not in (victim, leader(world)))
    replica.receive(attacker, PromiseResponse(None, 0, 0, 0))
    assert replica.status is ReplicaStatus.CHECKING
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.status.is_final)
    assert replica.status is ReplicaStatus.ROLLED_BACK


@pytest.mark.parametrize("index", [0, 5, 2**63 - 1])
def test_promise_without_valid_mac_is_ignored(index: int) -> None:
    world = start_cluster()
    victim = follower(world)
    world.crash(victim)
    world.start(victim)
    replica = world.processes[victim].replica
    attacker = next(node for node in world.nodes if node not in (victim, leader(world)))
    top = 2**63 - 1
    for mac in (b"", bytes(32), promise_mac(world.processes[attacker].replica, top, index)):
        replica.receive(attacker, PromiseResponse(None, top, top, index, mac, mac))
    assert replica.status is ReplicaStatus.ACTIVE
    write_and_wait(world, victim, 2)


def test_promise_with_valid_mac_suspends_voting_until_node_catches_up() -> None:
    world = start_cluster()
    victim = follower(world)
    world.crash(victim)
    world.start(victim)
    replica = world.processes[victim].replica
    height = replica.durable_height
    term = replica.raft.term
    mac = promise_mac(replica, term, height + 3)
    replica.receive(leader(world) or b"", PromiseResponse(None, 0, term, height + 3, b"", mac))
    assert replica.status is ReplicaStatus.RECOVERING
    asker = next(node for node in world.nodes if node != victim)
    request = messages.VoteRequest(term + 1, 10_000, term + 1, 0)
    receive(world, victim, asker, request)
    world.run(world.now_ms + 50)
    assert (victim, term + 1) not in world.invariants.votes
    for number in range(2, 7):
        write_and_wait(world, asker, number)
    assert replica.status is ReplicaStatus.ACTIVE
    check_agreement(world)


def test_vote_lost_by_disk_is_not_cast_again_in_same_term() -> None:
    world = start_cluster()
    leader_id = leader(world)
    assert leader_id is not None
    voter, candidate = (node for node in world.nodes if node != leader_id)
    term = world.processes[voter].replica.raft.term + 1
    opened = world.forge_new_term(term)
    for node in world.nodes:  # all nodes enter the term without voting
        receive(world, node, next(other for other in world.nodes if other != node), opened)
    world.crash(leader_id)
    disk = world.disks[voter]
    assert world.run(world.now_ms + 20, stop=lambda: disk.hard_state.term == term)
    before, raft = disk.copy(), world.processes[voter].replica.raft
    last, last_term = raft.last_index, raft.term_at(raft.last_index) or 0
    request = messages.VoteRequest(term, last, last_term, world.clock_ms(voter), opened.consents)
    receive(world, voter, candidate, request)
    assert world.run(world.now_ms + 20, stop=lambda: disk.hard_state.vote == candidate)
    world.run(world.now_ms + 10)
    told = world.processes[candidate].replica._peer_promises.response_for(voter)
    before.watermark = before.watermark_before
    restart_with_disk(world, voter, before)
    world.network.cuts.add((voter, candidate))
    assert receive(world, voter, candidate, told).status is ReplicaStatus.RECOVERING
    assert receive(world, voter, leader_id, request).raft.vote is None


def test_recovering_node_does_not_campaign_on_leadership_transfer() -> None:
    world = start_cluster()
    victim, leader_id = follower(world), leader(world) or b""
    world.crash(victim)
    world.start(victim)
    replica = world.processes[victim].replica
    term = replica.raft.term
    mac = promise_mac(replica, term + 1, 0)
    replica.receive(leader_id, PromiseResponse(None, term + 1, 0, 0, mac))
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.raft.leader == leader_id)
    assert replica.status is ReplicaStatus.RECOVERING
    receive(
        world, victim, leader_id, messages.TimeoutNow(term, world.forge_new_term(term + 1).consents)
    )
    assert (replica.raft.term, replica.raft.role) == (term, Role.FOLLOWER)


def promise_mac(replica: Replica, term: int, index: int) -> bytes:
    """Compute this replica's MAC of a promise."""
    return replica._proposals.mac(term=term, index=index)


def forged_checkpoint(world: World, height: int) -> Checkpoint:
    """Build a conflicting checkpoint for a height that every node has executed."""
    return Checkpoint(world.consortium.ledger_id, height, 1_000, b"\x07" * 32)


def cosigned(checkpoint: Checkpoint, nodes: tuple[bytes, ...]) -> Iterator[Cosignature]:
    for node in nodes:
        signature = fast_sign(node, cosignature_message(checkpoint, 1_700_000_000))
        yield Cosignature(node, 1_700_000_000, signature)


def as_signed(checkpoint: Checkpoint, made: Cosignature) -> SignedCheckpoint:
    return SignedCheckpoint(
        checkpoint.height, checkpoint.tree_size, checkpoint.root, made.timestamp_s, made.signature
    )


def receive(world: World, node: bytes, sender: bytes, message: object) -> Replica:
    replica = world.processes[node].replica
    replica.receive(sender, message)  # type: ignore[arg-type]
    world.run_effects(node)
    return replica


def test_single_forged_message_cannot_halt_node() -> None:
    world = start_cluster()
    node, attacker, third = world.nodes
    height = world.processes[node].replica.durable_height
    forged = forged_checkpoint(world, height)
    bad = [Cosignature(each, 1_700_000_000, bytes(64)) for each in (attacker, third)]
    receive(world, node, attacker, CertificateAnnouncement(Certificate.of(forged, bad).to_bytes()))
    half = list(cosigned(forged, (attacker,))) + [bad[1]]
    receive(world, node, attacker, CertificateAnnouncement(Certificate.of(forged, half).to_bytes()))
    only = next(cosigned(forged, (attacker,)))
    receive(world, node, attacker, Cosignatures((as_signed(forged, only),)))
    receive(world, node, attacker, CertificateAnnouncement(b"\xc1 no certificate at all"))
    write_and_wait(world, node, 2)
    assert world.processes[node].replica.status is ReplicaStatus.ACTIVE
    assert "contradicted" not in alarms(world, node)
    kept = evidence(world.disks[node])
    assert len(kept) == 1 and isinstance(kept[0], SignedTwice | SignedOther)
    assert kept[0].node_id == attacker


def test_conflicting_certificate_halts_node_and_is_stored() -> None:
    world = start_cluster(nodes=5)
    node, *others = world.nodes
    height = world.processes[node].replica.durable_height - 1
    forged = forged_checkpoint(world, height)
    signers = tuple(others[:3])
    news = CertificateAnnouncement(
        Certificate.of(forged, list(cosigned(forged, signers))).to_bytes()
    )
    replica = receive(world, node, others[3], news)
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.status.is_final)
    assert replica.status is ReplicaStatus.CONTRADICTED
    signed_before = dict(world.invariants.signed_checkpoints)
    assert world.run(
        world.now_ms + 5_000,
        stop=lambda: any(isinstance(e, CertifiedOther) for e in evidence(world.disks[node])),
    )
    write_and_wait(world, others[0], 2)
    assert node not in {
        at
        for at, height in world.invariants.signed_checkpoints
        if (at, height) not in signed_before
    }
    assert isinstance(world.submit(node, dataset_record(world, node, 99)), ports.Rejected)
    replica.read_barrier(7)
    world.run_effects(node)
    assert (7, None) in world.barriers
    kept = [each for each in evidence(world.disks[node]) if isinstance(each, CertifiedOther)]
    assert len(kept) == 1
    world.crash(node)
    world.start(node)
    assert world.processes[node].replica.status is ReplicaStatus.CONTRADICTED


def test_evidence_per_accused_node_is_bounded() -> None:
    world = start_cluster()
    node, attacker, _ = world.nodes
    for number in range(2, 14):
        write_and_wait(world, node, number)
    for height in range(1, world.processes[node].replica.durable_height + 1):
        forged = forged_checkpoint(world, height)
        made = next(cosigned(forged, (attacker,)))
        receive(world, node, attacker, Cosignatures((as_signed(forged, made),)))
    write_and_wait(world, node, 20)
    kept = evidence(world.disks[node])
    assert 0 < len(kept) <= 8
    assert {getattr(each, "node_id", None) for each in kept} == {attacker}


def test_append_overwriting_committed_entry_is_rejected_and_stored_as_evidence() -> None:
    world = start_cluster()
    leader_id = leader(world)
    assert leader_id is not None
    node = follower(world)
    replica = world.processes[node].replica
    height = replica.durable_height
    kept = replica.raft.entry(height).entry
    before = replica.raft.entry(height - 1).hash
    term = replica.raft.term + 1
    data = encode(Entry(START, None, ()))
    receive(world, node, leader_id, world.forge_new_term(term))
    statement = proposal_statement(
        world.consortium.ledger_id, term=term, index=height, previous_hash=before, data=data
    )
    entry = RaftEntry(
        term,
        height,
        data,
        leader_id,
        fast_sign(proposal_keys(world.consortium)[leader_id], statement),
    )
    previous = replica.raft.entry(height - 1).entry
    append = messages.Append(term, height - 1, previous.term, (entry,), height)
    receive(world, node, leader_id, append)
    write_and_wait(world, node, 2)
    assert replica.status is ReplicaStatus.ACTIVE
    found = [each for each in evidence(world.disks[node]) if isinstance(each, CommittedReplaced)]
    assert len(found) == 1
    assert found[0].sender == leader_id
    assert found[0].kept.data == kept.data and found[0].refused.data == data
    assert found[0].refused.previous_hash == before
    assert "CommittedReplaced" in alarms(world, node)
    check_agreement(world)
    check_acknowledged(world, world.disks)


START = 1_900_000_000_000
