"""Nodes whose store went back, and nodes that meet a ledger that contradicts their own."""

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
from node.replica.messages import CertificateAnnouncement, Cosignatures, PromiseResponse
from node.replica.replica import Replica, ports
from node.replica.rollback_guard import ReplicaStatus
from sim.clients import dataset_record
from sim.keys import proposal_keys
from sim.ledgers import check_acknowledged, check_agreement
from sim.world import Disk, Options, World, fast_sign


def leader(world: World) -> bytes | None:
    for node, process in world.processes.items():
        if process.replica.raft.role is Role.LEADER:
            return node
    return None


def write(world: World, node: bytes, number: int) -> bytes:
    taken = world.submit(node, dataset_record(world, node, number))
    assert isinstance(taken, bytes)
    return taken


def written(world: World, node: bytes, number: int) -> None:
    """Submit a record, and wait until all nodes have executed it."""
    record = write(world, node, number)
    assert world.run(world.now_ms + 20_000, stop=lambda: record in world.acknowledged)
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))


def settled(world: World) -> bool:
    good = [p.replica for p in world.processes.values() if not p.replica.status.is_final]
    heights = {replica.durable_height for replica in good}
    certified = {0 if r.certificate is None else r.certificate.height for r in good}
    return len(heights) == 1 and certified == heights


def led(nodes: int = 3, seed: int = 1) -> World:
    world = World(seed, Options(nodes=nodes))
    assert world.run(5_000, stop=lambda: leader(world) is not None)
    written(world, world.nodes[0], 1)
    return world


def goes_back(world: World, node: bytes, disk: Disk) -> None:
    """Replace the node's disk by an older or an empty one, and start the node again."""
    if node in world.processes:
        world.crash(node)
    world.disks[node] = disk
    world.disks_go_back = True
    world.certified[node] = 0
    world.start(node)


def follower(world: World) -> bytes:
    return next(node for node in world.nodes if node != leader(world))


def evidence(disk: Disk) -> list[Evidence]:
    stop = bytes([store_keys.EVIDENCE[0] + 1])
    return [parse_evidence(value) for _, value in disk.scan(store_keys.EVIDENCE, stop)]


def alarms(world: World, node: bytes) -> list[str]:
    return [alarm.code for at, alarm in world.alarms if at == node]


def test_a_restored_backup_costs_the_key_and_not_the_ledger() -> None:
    world = led()
    victim = follower(world)
    backup = copy.deepcopy(world.disks[victim])
    for number in range(2, 8):
        written(world, victim, number)
    goes_back(world, victim, backup)
    replica = world.processes[victim].replica
    assert replica.status is ReplicaStatus.CHECKING
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.status is ReplicaStatus.ROLLED_BACK)
    signed_before = dict(world.watch.signed_checkpoints)
    other = next(node for node in world.nodes if node != victim)
    for number in range(10, 13):
        written(world, other, number)
    assert replica.raft.term == 1 or replica.raft.role is Role.FOLLOWER
    new = {
        node
        for node, height in world.watch.signed_checkpoints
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


def shown_by_certificates(world: World, node: bytes) -> bool:
    """Return True if another node's newest certificate has a signature of this node."""
    return any(
        entry.node_id == node
        for other in world.nodes
        if other != node and (kept := world.processes[other].replica.certificate) is not None
        for entry in kept.signers
    )


@pytest.mark.parametrize("quiet_ms", [0, 10_000])
def test_peers_that_were_restarted_still_know_what_a_store_that_went_back_signed(
    quiet_ms: int,
) -> None:
    world = led()
    backups = {node: copy.deepcopy(world.disks[node]) for node in world.nodes}
    for number in range(2, 30):
        written(world, world.nodes[number % 3], number)  # a node whose clients wait needs only two
        unseen = [node for node in world.nodes if not shown_by_certificates(world, node)]
        if unseen and number > 4:
            break
    world.run(world.now_ms + quiet_ms)
    victim = unseen[0]
    for node in world.nodes:
        if node != victim:
            world.crash(node)
            world.start(node)
    goes_back(world, victim, backups[victim])
    replica = world.processes[victim].replica
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.status is ReplicaStatus.ROLLED_BACK)


def test_an_emptied_disk_under_the_old_key_is_noticed_before_the_node_speaks() -> None:
    """R36. A node that has lost its store takes part under its old name."""
    world = led()
    victim = follower(world)
    goes_back(world, victim, Disk())
    replica = world.processes[victim].replica
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.status is ReplicaStatus.ROLLED_BACK)
    assert (victim, 1) not in {
        at for at, _ in world.watch.signed_checkpoints.items()
    } or replica.durable_height == 0
    written(world, next(node for node in world.nodes if node != victim), 2)


def test_a_lying_peer_that_has_forgotten_everything_does_not_hide_it_from_the_others() -> None:
    world = led(nodes=5)
    victim = follower(world)
    backup = copy.deepcopy(world.disks[victim])
    written(world, victim, 2)
    goes_back(world, victim, backup)
    replica = world.processes[victim].replica
    liar = next(node for node in world.nodes if node not in (victim, leader(world)))
    replica.receive(liar, PromiseResponse(None, 0, 0, 0))
    assert replica.status is ReplicaStatus.CHECKING
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.status.is_final)
    assert replica.status is ReplicaStatus.ROLLED_BACK


@pytest.mark.parametrize("index", [0, 5, 2**63 - 1])
def test_a_peers_mere_word_on_a_promise_changes_nothing(index: int) -> None:
    world = led()
    victim = follower(world)
    world.crash(victim)
    world.start(victim)
    replica = world.processes[victim].replica
    liar = next(node for node in world.nodes if node not in (victim, leader(world)))
    top = 2**63 - 1
    for seal in (b"", bytes(32), sealed(world.processes[liar].replica, top, index)):
        replica.receive(liar, PromiseResponse(None, top, top, index, seal, seal))
    assert replica.status is ReplicaStatus.ACTIVE
    written(world, victim, 2)


def test_a_promise_under_the_nodes_own_seal_withholds_votes_until_it_is_void() -> None:
    world = led()
    victim = follower(world)
    world.crash(victim)
    world.start(victim)
    replica = world.processes[victim].replica
    height = replica.durable_height
    term = replica.raft.term
    seal = sealed(replica, term, height + 3)
    replica.receive(leader(world) or b"", PromiseResponse(None, 0, term, height + 3, b"", seal))
    assert replica.status is ReplicaStatus.RECOVERING
    asker = next(node for node in world.nodes if node != victim)
    request = messages.VoteRequest(term + 1, 10_000, term + 1, 0)
    receive(world, victim, asker, request)
    world.run(world.now_ms + 50)
    assert (victim, term + 1) not in world.watch.votes
    for number in range(2, 7):
        written(world, asker, number)
    assert replica.status is ReplicaStatus.ACTIVE
    check_agreement(world)


def test_a_vote_that_the_disk_lost_within_its_term_is_not_given_to_another() -> None:
    world = led()
    boss = leader(world)
    assert boss is not None
    voter, candidate = (node for node in world.nodes if node != boss)
    term = world.processes[voter].replica.raft.term + 1
    opened = world.opened(term)
    for node in world.nodes:  # all enter the term, and nobody votes in it
        receive(world, node, next(other for other in world.nodes if other != node), opened)
    world.crash(boss)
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
    goes_back(world, voter, before)
    world.wires.cuts.add((voter, candidate))
    assert receive(world, voter, candidate, told).status is ReplicaStatus.RECOVERING
    assert receive(world, voter, boss, request).raft.vote is None


def test_a_node_that_withholds_votes_does_not_stand_when_the_leader_hands_over() -> None:
    world = led()
    victim, boss = follower(world), leader(world) or b""
    world.crash(victim)
    world.start(victim)
    replica = world.processes[victim].replica
    term = replica.raft.term
    seal = sealed(replica, term + 1, 0)
    replica.receive(boss, PromiseResponse(None, term + 1, 0, 0, seal))
    assert world.run(world.now_ms + 5_000, stop=lambda: replica.raft.leader == boss)
    assert replica.status is ReplicaStatus.RECOVERING
    receive(world, victim, boss, messages.TimeoutNow(term, world.opened(term + 1).consents))
    assert (replica.raft.term, replica.raft.role) == (term, Role.FOLLOWER)


def sealed(replica: Replica, term: int, index: int) -> bytes:
    """Seal a promise as this replica's node."""
    return replica._proposals.mac(term=term, index=index)


def forged_checkpoint(world: World, height: int) -> Checkpoint:
    """Make a different checkpoint for a height that every node has executed."""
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
    world.carry_out(node)
    return replica


def test_no_single_forged_message_halts_a_node() -> None:
    world = led()
    node, liar, third = world.nodes
    height = world.processes[node].replica.durable_height
    forged = forged_checkpoint(world, height)
    bad = [Cosignature(each, 1_700_000_000, bytes(64)) for each in (liar, third)]
    receive(world, node, liar, CertificateAnnouncement(Certificate.of(forged, bad).to_bytes()))
    half = list(cosigned(forged, (liar,))) + [bad[1]]
    receive(world, node, liar, CertificateAnnouncement(Certificate.of(forged, half).to_bytes()))
    only = next(cosigned(forged, (liar,)))
    receive(world, node, liar, Cosignatures((as_signed(forged, only),)))
    receive(world, node, liar, CertificateAnnouncement(b"\xc1 no certificate at all"))
    written(world, node, 2)
    assert world.processes[node].replica.status is ReplicaStatus.ACTIVE
    assert "contradicted" not in alarms(world, node)
    kept = evidence(world.disks[node])
    assert len(kept) == 1 and isinstance(kept[0], SignedTwice | SignedOther)
    assert kept[0].node_id == liar


def test_a_certificate_that_contradicts_the_ledger_ends_the_service_and_is_kept() -> None:
    world = led(nodes=5)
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
    signed_before = dict(world.watch.signed_checkpoints)
    assert world.run(
        world.now_ms + 5_000,
        stop=lambda: any(isinstance(e, CertifiedOther) for e in evidence(world.disks[node])),
    )
    written(world, others[0], 2)
    assert node not in {
        at for at, height in world.watch.signed_checkpoints if (at, height) not in signed_before
    }
    assert isinstance(world.submit(node, dataset_record(world, node, 99)), ports.Rejected)
    replica.read_barrier(7)
    world.carry_out(node)
    assert (7, None) in world.barriers
    kept = [each for each in evidence(world.disks[node]) if isinstance(each, CertifiedOther)]
    assert len(kept) == 1
    world.crash(node)
    world.start(node)
    assert world.processes[node].replica.status is ReplicaStatus.CONTRADICTED


def test_what_is_kept_against_one_node_is_bounded() -> None:
    world = led()
    node, liar, _ = world.nodes
    for number in range(2, 14):
        written(world, node, number)
    for height in range(1, world.processes[node].replica.durable_height + 1):
        forged = forged_checkpoint(world, height)
        made = next(cosigned(forged, (liar,)))
        receive(world, node, liar, Cosignatures((as_signed(forged, made),)))
    written(world, node, 20)
    kept = evidence(world.disks[node])
    assert 0 < len(kept) <= 8
    assert {getattr(each, "node_id", None) for each in kept} == {liar}


def test_an_append_that_would_replace_a_committed_entry_is_refused_kept_and_survived() -> None:
    world = led()
    boss = leader(world)
    assert boss is not None
    node = follower(world)
    replica = world.processes[node].replica
    height = replica.durable_height
    kept = replica.raft.entry(height).entry
    before = replica.raft.entry(height - 1).hash
    term = replica.raft.term + 1
    data = encode(Entry(START, None, ()))
    receive(world, node, boss, world.opened(term))
    statement = proposal_statement(
        world.consortium.ledger_id, term=term, index=height, previous_hash=before, data=data
    )
    entry = RaftEntry(
        term, height, data, boss, fast_sign(proposal_keys(world.consortium)[boss], statement)
    )
    previous = replica.raft.entry(height - 1).entry
    append = messages.Append(term, height - 1, previous.term, (entry,), height)
    receive(world, node, boss, append)
    written(world, node, 2)
    assert replica.status is ReplicaStatus.ACTIVE
    found = [each for each in evidence(world.disks[node]) if isinstance(each, CommittedReplaced)]
    assert len(found) == 1
    assert found[0].sender == boss
    assert found[0].kept.data == kept.data and found[0].refused.data == data
    assert found[0].refused.previous_hash == before
    assert "CommittedReplaced" in alarms(world, node)
    check_agreement(world)
    check_acknowledged(world, world.disks)


START = 1_900_000_000_000
