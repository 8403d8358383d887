"""One member attacks with valid keys and modified software. The others go on (`sim.hostile`)."""

import gc
from types import FunctionType, ModuleType

import msgspec
import pytest

from ledger.checkpoints import Certificate, Cosignature, parse_certificate
from ledger.records import parse_record, record_bytes
from node.replica.messages import CertificateAnnouncement, CertifiedBlocks, Forward, ServedBlock
from node.replica.replica import Replica
from sim.clients import dataset_record
from sim.disk import Disk
from sim.forging import KINDS, Forger
from sim.runs import run_seed
from sim.seeds import run_range
from sim.test_catching_up import left_behind, settled
from sim.world import Options, World

PART = 2
STEPS = 1_000

NOISE = 100
MORE_BYTES_MAX = 1_000_000
"""More bytes than a replica with small limits accepts, and much less than the noise."""

OUTSIDE = (type, ModuleType, FunctionType, Disk, World)


@pytest.mark.parametrize("first", range(0, 6, PART))
def test_whatever_one_member_sends_the_others_go_on(first: int) -> None:
    """In half of the runs it has a vote, and is cut off in the end."""
    assert run_range(range(first, first + PART), mode="hostile", steps=STEPS).failures == []


def test_a_hostile_member_sends_every_kind_of_message() -> None:
    tally = run_range(range(20, 24), mode="hostile", steps=STEPS)
    assert tally.failures == []
    assert [kind for kind in KINDS if not tally.counts[f"hostile {kind.__name__}"]] == []


def test_one_seed_with_a_hostile_member_is_one_run_to_the_byte() -> None:
    runs = [run_seed(7, mode="hostile", steps=300) for _ in range(2)]
    assert runs[0].digest() == runs[1].digest()


def test_blocks_with_changed_attachments_end_nobody_and_another_is_asked() -> None:
    """The certificate covers a record's leaf, but not its attachment."""
    world, away = left_behind(1, Options(nodes=3))
    arrive, changed = world.wires.arrive, []
    liar = next(node for node in world.nodes if node != away)

    def altered(place: bytes, peer: bytes, message: object, number: int) -> None:
        if place == liar and isinstance(message, CertifiedBlocks) and message.blocks:
            changed.append(message.height)
            blocks = tuple(
                ServedBlock(tuple(map(without_attachment, block.records)), block.header)
                for block in message.blocks
            )
            message = CertifiedBlocks(
                message.height, blocks, message.certificate, message.path, message.path_before
            )
        arrive(place, peer, message, number)

    world.wires.arrive = altered  # type: ignore[method-assign]
    world.start(away)
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))
    assert changed


def without_attachment(raw: bytes) -> bytes:
    record = parse_record(raw)
    return record_bytes(record.leaf_bytes, None if record.attached is None else b"other")


def test_a_refused_copy_with_another_attachment_is_not_the_clients_record() -> None:
    """Members see records before they are executed, and a record's id covers its header alone."""
    world = World(1, Options(nodes=4, voters=3))
    assert world.run(10_000, stop=lambda: settled(world) and max(world.certified.values()) > 0)
    hostile = next(node for node in world.nodes if node not in world.voters)
    boss = next(node for node in world.nodes if world.processes[node].replica.is_leader)
    other = next(node for node in world.voters if node != boss)
    raw = dataset_record(world, other, 1)
    height = world.processes[other].replica.durable_height
    world.wires.filters[other, boss] = Forward
    taken = world.submit(other, raw)
    spoilt = Forward((without_attachment(raw),))
    world.give(boss, world.processes[boss].replica.receive, hostile, spoilt)
    replica = world.processes[other].replica
    assert world.run(world.now_ms + 1_000, stop=lambda: replica.durable_height > height)
    assert not world.history.refused
    world.wires.filters.clear()
    assert world.run(world.now_ms + 10_000, stop=lambda: taken in world.acknowledged)


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_nobody_without_a_vote_fills_the_memory_of_others(kind: type[msgspec.Struct]) -> None:
    """Much noise in messages of one kind goes to the leader and to another node."""
    world = World(1, Options(nodes=4, voters=3, small=True))
    assert world.run(10_000, stop=lambda: settled(world) and max(world.certified.values()) > 0)
    hostile = next(node for node in world.nodes if node not in world.voters)
    boss = next(node for node in world.nodes if world.processes[node].replica.is_leader)
    other = next(node for node in world.voters if node != boss)
    forger = Forger(world.tape)
    forger.noise_bytes = 100_000
    for victim in (boss, other):
        replica = world.processes[victim].replica
        before = held_bytes(replica)
        forger.numbers = (replica.raft.term, replica.chain.tip.height)
        for _ in range(NOISE):
            message = forger.message(kind)
            if getattr(message, "term", 0) <= replica.raft.term:
                world.give(victim, replica.receive, hostile, message)
        world.run(world.now_ms + 100)
        assert world.processes[victim].replica is replica
        assert held_bytes(replica) - before < MORE_BYTES_MAX


def held_bytes(replica: Replica) -> int:
    """Return the size of all byte strings that a replica holds in memory."""
    seen: set[int] = set()
    found, size = [replica], 0
    while found:
        thing = found.pop()
        if id(thing) in seen or isinstance(thing, OUTSIDE):
            continue
        seen.add(id(thing))
        size += len(thing) if isinstance(thing, bytes) else 0
        found += gc.get_referents(thing)
    return size


@pytest.mark.parametrize("ahead", [range(1, 2_000), range(5)])
def test_certificates_that_a_member_makes_up_do_not_stop_certification(ahead: range) -> None:
    """They contain invalid signatures in the name of other nodes."""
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
                world.give(node, replica.receive, hostile, CertificateAnnouncement(news.to_bytes()))

    def again() -> None:
        attack()
        world.at(1 if len(ahead) < 10 else 200, again)

    again()
    before = max(world.certified.values())
    for number in range(100, 103):
        world.submit(others[0], dataset_record(world, others[0], number))
        world.run(world.now_ms + 200)
    assert all(world.certified[node] >= before + 3 for node in others)
