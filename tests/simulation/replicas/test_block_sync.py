"""Block sync: nodes that have fallen behind the compacted log catch up with certified blocks."""

import msgspec
import pytest

from ledger import store_keys
from ledger.types import Height
from node.replication.replica import block_sync, cosigning, ports
from node.replication.replica.block_sync import (
    BLOCKS_MAX,
    RESPONSES_PER_TICK_MAX,
    CertificateConflict,
)
from node.replication.replica.messages import (
    BlocksRequest,
    CertifiedBlocks,
    PeerMessage,
    PromiseResponse,
    ServedBlock,
)
from node.replication.replica.replica import Replica
from node.replication.replica.rollback_guard import ReplicaStatus
from simulation.replicas.clusters import leader, settled
from simulation.replicas.faults import Faults
from simulation.replicas.lagging_node import cluster_with_lagging_node, log_start, write_records
from simulation.replicas.ledger_checks import check_acknowledged, check_ledgers
from simulation.replicas.world import Options, World

pytestmark = pytest.mark.slow


def test_node_behind_compacted_log_catches_up_and_votes_again() -> None:
    world, away = cluster_with_lagging_node(1, Options(nodes=3))
    before = max(world.certified.values())
    world.start(away)
    replica = world.processes[away].replica
    assert replica.durable_height < log_start(world, leader(world) or b"")
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))
    assert replica.durable_height >= before
    assert replica.raft.compacted_index > 10
    third = next(node for node in world.nodes if node not in (away, leader(world)))
    world.crash(third)
    write_records(world, away, range(500, 505))
    check_ledgers(world)
    check_acknowledged(world, {away: world.disks[away]})


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))]
)
def test_block_sync_survives_crashes_and_lossy_network(seed: int) -> None:
    options = Options(
        nodes=3,
        loss=0.1,
        duplication=0.2,
        delay_ms=(0, 10),
        disk_ms=(0, 10),
        kinds=("crash", "crash-between-effects"),
        restart_ms=100,
        watermark_lag=0.3,
    )
    world, away = cluster_with_lagging_node(seed, options)
    faults = Faults(world)
    world.options.crash_at_write = 0.1
    world.start(away)
    for _ in range(40):
        world.run(world.now_ms + 50)
        faults.inject()
        if away in world.processes and world.rng.chance(0.3):
            world.crash(away)
            world.start(away)
    world.options.crash_at_write = 0.0
    world.run(world.now_ms + 3_000)
    for node in world.nodes:
        if node not in world.processes:
            world.start(node)
    world.options.loss = 0.0
    write_records(world, world.nodes[0], range(900, 903))
    assert world.run(world.now_ms + 30_000, stop=lambda: settled(world))
    check_ledgers(world)
    check_acknowledged(world, world.disks)


class TamperingServer:
    """Tampers with the certified blocks that one node serves."""

    def __init__(self, world: World, server: bytes) -> None:
        self.count = 0
        self._server = server
        self._deliver = world.network.deliver
        world.network.deliver = self.deliver  # type: ignore[method-assign]

    def deliver(self, address: bytes, peer: bytes, message: PeerMessage, number: int) -> None:
        if address == self._server and isinstance(message, CertifiedBlocks) and message.blocks:
            self.count += 1
            message = self.changed(message)
        self._deliver(address, peer, message, number)

    def changed(self, message: CertifiedBlocks) -> CertifiedBlocks:
        kind = self.count % 5
        if kind == 0:
            return CertifiedBlocks(message.height, message.blocks[1:], *rest(message))
        if kind == 1:
            spoilt = message.certificate[:-1] + bytes([message.certificate[-1] ^ 1])
            return CertifiedBlocks(
                message.height, message.blocks, spoilt, message.path, message.path_before
            )
        if kind == 2:
            path = tuple(bytes(32) for _ in message.path) or (bytes(32),)
            return CertifiedBlocks(
                message.height, message.blocks, message.certificate, path, message.path_before
            )
        if kind == 3:
            first = message.blocks[0]
            dropped = type(first)(first.records[1:], first.header)
            blocks = (dropped, *message.blocks[1:]) if first.records else message.blocks[::-1]
            return CertifiedBlocks(message.height, blocks, *rest(message))
        return CertifiedBlocks(message.height, (), *rest(message))


def rest(message: CertifiedBlocks) -> tuple[bytes, tuple[bytes, ...], tuple[bytes, ...]]:
    return message.certificate, message.path, message.path_before


def test_tampered_blocks_are_rejected_and_fetched_from_another_peer() -> None:
    """R41. A node installs a state without verifying its certificate."""
    world, away = cluster_with_lagging_node(3, Options(nodes=3))
    leader_id = leader(world)
    assert leader_id is not None
    attacker = TamperingServer(world, leader_id)
    world.start(away)
    assert world.run(world.now_ms + 60_000, stop=lambda: settled(world))
    assert attacker.count > 0
    assert world.processes[away].replica.status is ReplicaStatus.ACTIVE
    check_ledgers(world)


class FutureVersionServer(TamperingServer):
    """Gives the first served block the header version of a future release."""

    def changed(self, message: CertifiedBlocks) -> CertifiedBlocks:
        fields = msgspec.msgpack.decode(message.blocks[0].header)
        fields[1] += 1
        later = ServedBlock(message.blocks[0].records, msgspec.msgpack.encode(fields))
        blocks = (later, *message.blocks[1:]) if self.count == 1 else message.blocks
        return CertifiedBlocks(message.height, blocks, *rest(message))


def test_unknown_block_version_is_reported() -> None:
    world, away = cluster_with_lagging_node(3, Options(nodes=3))
    FutureVersionServer(world, leader(world) or b"")
    world.start(away)
    replica = world.processes[away].replica
    assert world.run(world.now_ms + 60_000, stop=lambda: bool(replica.block_sync_error))
    assert replica.block_sync_error == "block header: this version does not know its version 2"
    assert world.run(world.now_ms + 60_000, stop=lambda: settled(world))
    assert not replica.block_sync_error


@pytest.mark.parametrize("caught_up", [False, True])
def test_node_recovers_when_shown_acknowledgement_beyond_its_log(caught_up: bool) -> None:
    """Either its store lost data or the peer is Byzantine. It withholds votes, then resumes."""
    world, away = cluster_with_lagging_node(6, Options(nodes=3))
    world.run(world.now_ms + 1_000)  # until the others have certified everything
    leader_id = leader(world)
    assert leader_id is not None
    world.start(away)
    if caught_up:
        raft = world.processes[away].replica.raft
        assert world.run(
            world.now_ms + 20_000,
            stop=lambda: raft.commit_index == raft.compacted_index > 10 and settled(world),
        )
        world.crash(away)
        world.start(away)
    replica = world.processes[away].replica
    term = replica.raft.term
    more = world.processes[leader_id].replica.durable_height + 3
    mac = replica._proposals.mac(term=term, index=more)
    shown = PromiseResponse(None, 0, term, more, b"", mac)
    world.apply_input(away, replica.receive, leader_id, shown)
    assert replica.status is ReplicaStatus.RECOVERING
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))
    assert replica.status is ReplicaStatus.RECOVERING
    write_records(world, leader_id, range(500, 505))
    assert world.run(world.now_ms + 20_000, stop=lambda: replica.status is ReplicaStatus.ACTIVE)
    check_ledgers(world)


def test_unresponsive_peer_is_replaced_by_another() -> None:
    world, away = cluster_with_lagging_node(8, Options(nodes=3))
    leader_id = leader(world)
    assert leader_id is not None
    world.network.filters[away, leader_id] = BlocksRequest
    world.start(away)
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))
    assert world.counts["block-sync"] > 0
    check_ledgers(world)


def test_responses_are_bounded_in_size_and_rate() -> None:
    world, away = cluster_with_lagging_node(4, Options(nodes=3))
    server = leader(world)
    assert server is not None
    replica = world.processes[server].replica
    responses = []
    for _ in range(40):
        replica.receive(away, BlocksRequest(0, 0))
        effects = replica.effects()
        responses += [
            effect.message
            for effect in effects
            if isinstance(effect, ports.Send) and isinstance(effect.message, CertifiedBlocks)
        ]
    assert len(responses) == RESPONSES_PER_TICK_MAX
    assert all(0 < len(response.blocks) <= BLOCKS_MAX for response in responses)
    for late in (1, 0):
        replica.tick()
        sent = [each for each in replica.effects() if isinstance(each, ports.Send)]
        assert sum(isinstance(each.message, CertifiedBlocks) for each in sent) == late
    replica.receive(away, BlocksRequest(10**9, 10**9))
    replica.receive(away, BlocksRequest(1, 10**15))


def test_long_ledger_is_served_with_bounded_certificate_scan(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cosigning, "is_same_day", lambda one, other: False)
    monkeypatch.setattr(block_sync, "CERTIFICATES_READ_MAX", 3)
    world, away = cluster_with_lagging_node(1, Options(nodes=3))
    disk = world.disks[leader(world) or b""]
    assert sum(key.startswith(store_keys.CERTIFICATE) for key in disk.values) > 6
    world.start(away)
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))
    check_ledgers(world)


def test_served_certificate_that_contradicts_ledger_is_reported_as_conflict() -> None:
    world, away = cluster_with_lagging_node(5, Options(nodes=3))
    other, _ = cluster_with_lagging_node(6, Options(nodes=3))
    replica = world.processes[leader(world) or b""].replica
    sync = replica._block_sync
    server = other.processes[leader(other) or b""].replica
    tip = replica.chain.tip
    sync.sync_to(tip.height + 100)
    request = sync.next_request(world.nodes, None)
    assert request is not None
    write_records(other, next(iter(other.processes)), range(2_000, 2_050))
    assert other.run(other.now_ms + 20_000, stop=lambda: len(set(other.certified.values())) <= 2)
    server.receive(away, request[1])
    responses = [
        effect.message
        for effect in server.effects()
        if isinstance(effect, ports.Send) and isinstance(effect.message, CertifiedBlocks)
    ]
    assert len(responses) == 1 and responses[0].blocks
    found = sync.receive(request[0], responses[0])
    assert isinstance(found, CertificateConflict)


def test_compaction_deletes_log_entries_and_retains_blocks() -> None:
    world, _ = cluster_with_lagging_node(7, Options(nodes=3))
    node = leader(world)
    assert node is not None
    world.run(world.now_ms + 1_000)
    disk = world.disks[node]
    stop = bytes([store_keys.ENTRY[0] + 1])
    kept = [int.from_bytes(key[1:], "big") for key, _ in disk.scan(store_keys.ENTRY, stop)]
    replica: Replica = world.processes[node].replica
    assert kept[0] == replica.raft.compacted_index + 1
    assert len(kept) <= 10 + 10 + 5
    for height in range(1, replica.durable_height + 1):
        assert disk.get(store_keys.block_key(Height(height))) is not None
