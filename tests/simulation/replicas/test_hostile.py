"""The cluster withstands one member with valid keys and modified software (`hostile`)."""

import gc
from types import FunctionType, ModuleType

import msgspec
import pytest

from ledger.checkpoints import Certificate, Cosignature, parse_certificate
from ledger.records import parse_record, record_bytes
from node.replication.replica.messages import (
    CertificateAnnouncement,
    CertifiedBlocks,
    Forward,
    ServedBlock,
)
from node.replication.replica.replica import Replica
from simulation.replicas.clients import dataset_record
from simulation.replicas.clusters import settled
from simulation.replicas.disk import Disk
from simulation.replicas.forging import KINDS, Forger
from simulation.replicas.lagging_node import cluster_with_lagging_node
from simulation.replicas.runs import run_seed
from simulation.replicas.seeds import run_range
from simulation.replicas.world import Options, World

pytestmark = pytest.mark.slow

BATCH_SIZE = 2
STEPS = 1_000

NOISE = 100
GROWTH_BYTES_MAX = 1_000_000
"""More than a replica with small limits may retain, and far less than the noise sent to it."""

EXCLUDED_TYPES = (type, ModuleType, FunctionType, Disk, World)


@pytest.mark.parametrize("first", range(0, 6, BATCH_SIZE))
def test_cluster_progresses_despite_hostile_member(first: int) -> None:
    """In half of the runs the member is a voter and is disconnected at the end."""
    assert run_range(range(first, first + BATCH_SIZE), mode="hostile", steps=STEPS).failures == []


def test_hostile_member_sends_every_message_type() -> None:
    stats = run_range(range(20, 24), mode="hostile", steps=STEPS)
    assert stats.failures == []
    assert [kind for kind in KINDS if not stats.counts[f"hostile {kind.__name__}"]] == []


def test_hostile_run_is_deterministic() -> None:
    runs = [run_seed(7, mode="hostile", steps=300) for _ in range(2)]
    assert runs[0].digest() == runs[1].digest()


def test_blocks_with_altered_attachments_are_fetched_from_another_peer() -> None:
    """The certificate covers a record's leaf, but not its attachment."""
    world, away = cluster_with_lagging_node(1, Options(nodes=3))
    deliver, changed = world.network.deliver, []
    attacker = next(node for node in world.nodes if node != away)

    def altered(address: bytes, peer: bytes, message: object, number: int) -> None:
        if address == attacker and isinstance(message, CertifiedBlocks) and message.blocks:
            changed.append(message.height)
            blocks = tuple(
                ServedBlock(tuple(map(without_attachment, block.records)), block.header)
                for block in message.blocks
            )
            message = CertifiedBlocks(
                message.height, blocks, message.certificate, message.path, message.path_before
            )
        deliver(address, peer, message, number)

    world.network.deliver = altered  # type: ignore[method-assign]
    world.start(away)
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))
    assert changed


def without_attachment(raw: bytes) -> bytes:
    record = parse_record(raw)
    return record_bytes(record.leaf_bytes, None if record.attached is None else b"other")


def test_refused_copy_with_altered_attachment_does_not_reject_original(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A record's id covers only its header, and a dishonest leader may propose any copy."""
    monkeypatch.setattr("node.replication.replica.mempool._find_corruption", lambda _: None)
    world = World(1, Options(nodes=4, voters=3))
    assert world.run(10_000, stop=lambda: settled(world) and max(world.certified.values()) > 0)
    hostile = next(node for node in world.nodes if node not in world.voters)
    leader_id = next(node for node in world.nodes if world.processes[node].replica.is_leader)
    other = next(node for node in world.voters if node != leader_id)
    raw = dataset_record(world, other, 1)
    height = world.processes[other].replica.durable_height
    world.network.filters[other, leader_id] = Forward
    taken = world.submit(other, raw)
    spoilt = Forward((without_attachment(raw),))
    world.apply_input(leader_id, world.processes[leader_id].replica.receive, hostile, spoilt)
    replica = world.processes[other].replica
    assert world.run(world.now_ms + 1_000, stop=lambda: replica.durable_height > height)
    assert not world.history.refused
    world.network.filters.clear()
    assert world.run(world.now_ms + 10_000, stop=lambda: taken in world.acknowledged)


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_learner_cannot_exhaust_memory_of_other_nodes(kind: type[msgspec.Struct]) -> None:
    """Floods the leader and a follower with large messages of one type."""
    world = World(1, Options(nodes=4, voters=3, small=True))
    assert world.run(10_000, stop=lambda: settled(world) and max(world.certified.values()) > 0)
    hostile = next(node for node in world.nodes if node not in world.voters)
    leader_id = next(node for node in world.nodes if world.processes[node].replica.is_leader)
    other = next(node for node in world.voters if node != leader_id)
    forger = Forger(world.rng)
    forger.noise_bytes = 100_000
    for victim in (leader_id, other):
        replica = world.processes[victim].replica
        before = held_bytes(replica)
        forger.numbers = (replica.raft.term, replica.chain.tip.height)
        for _ in range(NOISE):
            message = forger.message(kind)
            if getattr(message, "term", 0) <= replica.raft.term:
                world.apply_input(victim, replica.receive, hostile, message)
        world.run(world.now_ms + 100)
        assert world.processes[victim].replica is replica
        assert held_bytes(replica) - before < GROWTH_BYTES_MAX


def held_bytes(replica: Replica) -> int:
    """Return the size of all byte strings that a replica holds in memory."""
    seen: set[int] = set()
    found, size = [replica], 0
    while found:
        thing = found.pop()
        if id(thing) in seen or isinstance(thing, EXCLUDED_TYPES):
            continue
        seen.add(id(thing))
        size += len(thing) if isinstance(thing, bytes) else 0
        found += gc.get_referents(thing)
    return size


@pytest.mark.parametrize("ahead", [range(1, 2_000), range(5)])
def test_forged_certificates_do_not_stop_certification(ahead: range) -> None:
    """The forgeries contain invalid signatures attributed to other nodes."""
    world = World(1, Options(nodes=4, voters=3))
    assert world.run(10_000, stop=lambda: settled(world) and max(world.certified.values()) > 0)
    hostile = next(node for node in world.nodes if node not in world.voters)
    others = [node for node in world.nodes if node != hostile]

    def attack() -> None:
        for node in others:
            replica = world.processes[node].replica
            tip, known = replica.chain.tip, replica.certificate
            assert known is not None
            text = known.checkpoint
            signers = [Cosignature(voter, 1, bytes(64)) for voter in world.voters]
            forged = parse_certificate(Certificate.of(text, signers).to_bytes())
            for more in ahead:
                news = Certificate(
                    forged.ledger_id,
                    tip.height + more,
                    forged.tree_size,
                    forged.root,
                    forged.signers,
                )
                world.apply_input(
                    node, replica.receive, hostile, CertificateAnnouncement(news.to_bytes())
                )

    def again() -> None:
        attack()
        world.schedule(1 if len(ahead) < 10 else 200, again)

    again()
    before = max(world.certified.values())
    for number in range(100, 103):
        world.submit(others[0], dataset_record(world, others[0], number))
        world.run(world.now_ms + 200)
    assert all(world.certified[node] >= before + 3 for node in others)
