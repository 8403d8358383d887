"""State sync: a node copies the state of a certified block and backfills older blocks later."""

from collections.abc import Callable

import msgspec
import pytest
from support.factories import joining_enrolment

from contracts.membership import AdmitNode
from ledger import store_keys
from ledger.blocks import parse_block_header
from ledger.checkpoints import parse_certificate
from ledger.errors import LedgerError, Malformed
from ledger.types import LeafIndex
from node.replication.replica.state_sync import (
    Row,
    SnapshotSource,
    StateOffer,
    StateSync,
    clear_ledger,
    verify_offer,
)
from node.replication.replica.write_buffer import WriteBuffer
from simulation.replicas.clients import SHORT_LIVED_EVERY, dataset_record
from simulation.replicas.clusters import leader
from simulation.replicas.ledger_checks import check_acknowledged, check_ledgers
from simulation.replicas.membership_changes import alive, decide, settled, start_cluster
from simulation.replicas.world import Disk, World

replace = msgspec.structs.replace

Tamper = Callable[[tuple[Row, ...]], tuple[Row, ...]]


def honest(rows: tuple[Row, ...]) -> tuple[Row, ...]:
    return rows


def admit_stopped_node(world: World, *, records: int = 40) -> bytes:
    """Admit a node without starting it, write some records, and return the node's id."""
    node = world.join("health", 1, start=False)
    enrolment = joining_enrolment(world.consortium.ledger_id, "health", 1)
    decide(world, AdmitNode(enrolment.signed()))
    write(world, range(records))
    return node


def write(world: World, numbers: range) -> None:
    """Write records, each in a block of its own."""
    member = alive(world)[0]
    for number in numbers:
        if number % SHORT_LIVED_EVERY != SHORT_LIVED_EVERY - 1:
            taken = world.submit(member, dataset_record(world, member, number))
            assert isinstance(taken, bytes)
            assert world.run(
                world.now_ms + 20_000, stop=lambda taken=taken: taken in world.acknowledged
            )


class StateCopy:
    """Copies a member's state to the disk of a stopped node."""

    def __init__(self, world: World, node: bytes, member: bytes) -> None:
        self._disk = world.disks[node]
        self._buffer = WriteBuffer(self._disk, last_batch_number=self._disk.batch_number)
        self._world = world
        self._source = SnapshotSource(world.disks[member].copy())
        height = self._source.tip.height
        assert world.run(world.now_ms + 5_000, stop=lambda: world.certified[member] >= height)
        certificate = world.processes[member].replica.certificate
        assert certificate is not None
        self.offer: StateOffer = self._source.offer(world.disks[member].copy(), certificate)

    def write(self) -> None:
        batch = self._buffer.take_batch(term=0, vote=None, signed_height=0)
        self._disk.write(batch)
        self._buffer.on_persisted(batch.number)

    def run(self, *, tamper: Tamper = honest, responses: int = 1_000) -> StateSync:
        """Copy the state, simulating a crash after `responses` responses."""
        ledger_id = self._world.consortium.ledger_id
        while clear_ledger(self._disk, self._buffer, ledger_id=ledger_id, for_state_sync=True):
            self.write()
        genesis = self._world.consortium.genesis_file
        joining = StateSync(genesis, self._buffer, self.offer, self._world.check)
        for _ in range(responses):
            more = joining.add_rows(tamper(self._source.rows(joining.last_key)))
            self.write()
            if not more:
                break
        return joining

    def abort(self) -> None:
        """Delete the copied state, so that the node replays every block from genesis."""
        ledger_id = self._world.consortium.ledger_id
        while clear_ledger(self._disk, self._buffer, ledger_id=ledger_id, for_state_sync=False):
            self.write()
        self.write()


def start_and_backfill(world: World, node: bytes) -> None:
    """Start a node from its copied state and wait until backfill completes."""
    world.start(node)
    replica = world.processes[node].replica
    assert replica.blocks_missing
    assert world.run(world.now_ms + 60_000, stop=lambda: not replica.blocks_missing)
    write(world, range(500, 503))
    assert world.run(world.now_ms + 60_000, stop=lambda: settled(world))


def rows_of(disk: Disk, kinds: bytes) -> dict[bytes, bytes]:
    return {key: value for key, value in disk.values.items() if key[0] in kinds}


@pytest.fixture(autouse=True)
def _small_responses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.replication.replica.state_sync.ROWS_MAX", 20)


def check_store_complete(world: World, node: bytes) -> None:
    """Check that a state-synced node has the same store as the others."""
    assert world.run(world.now_ms + 5_000) is False
    whole, copy = world.disks[alive(world)[0]], world.disks[node]
    kinds = b"abdilnrtv"
    assert rows_of(copy, kinds) == rows_of(whole, kinds)
    assert not rows_of(copy, store_keys.BACKFILL)
    assert store_keys.BACKFILL_MARK not in copy.values
    check_ledgers(world)
    check_acknowledged(world, world.disks)


def test_state_synced_node_backfills_every_block() -> None:
    world = start_cluster(1)
    node = admit_stopped_node(world)
    StateCopy(world, node, alive(world)[0]).run()
    start_and_backfill(world, node)
    check_store_complete(world, node)


def test_snapshot_includes_only_leaves_within_replay_window(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.replication.replica.state_sync.REPLAY_WINDOW_MS", 500)
    world = start_cluster(2)
    node = admit_stopped_node(world, records=180)
    StateCopy(world, node, alive(world)[0]).run()
    copy = world.disks[node].values
    assert store_keys.leaf_key(LeafIndex(0)) not in copy
    assert store_keys.tile_key(level=0, index=0) in copy
    start_and_backfill(world, node)
    check_store_complete(world, node)


@pytest.mark.parametrize("seed", range(3))
def test_state_sync_survives_crashes(seed: int) -> None:
    world = start_cluster(seed, restart_ms=100, watermark_lag=0.3)
    node = admit_stopped_node(world)
    for responses in (1, 5, 3 + seed, 1_000):
        StateCopy(world, node, alive(world)[0]).run(responses=responses)
    world.start(node)
    while world.processes[node].replica.blocks_missing:
        world.run(world.now_ms + world.rng.between(1, 60))
        world.crash(node)
        world.start(node)
    write(world, range(500, 503))
    assert world.run(world.now_ms + 60_000, stop=lambda: settled(world))
    check_store_complete(world, node)


@pytest.mark.parametrize("blocks_since", [3, 30])
def test_node_replaying_from_genesis_signs_no_height_twice(blocks_since: int) -> None:
    world = start_cluster(5)
    write(world, range(5))
    assert world.run(world.now_ms + 20_000, stop=lambda: settled(world))
    node = next(each for each in alive(world) if not world.processes[each].replica.is_leader)
    signed_height = signed_mark(world, node)
    assert signed_height > 1
    world.crash(node)
    write(world, range(100, 100 + blocks_since))
    state_copy = StateCopy(world, node, alive(world)[0])
    state_copy.run(responses=1)
    state_copy.abort()
    del world.invariants._acknowledged[node]  # the others have certified all of it
    world.allow_rollback = True
    world.certified[node] = 0
    signed = count_signatures(world, node)
    for _ in range(2):
        world.start(node)
        assert world.processes[node].replica.durable_height < signed_height
        world.crash(node)
    leader_id = next(each for each in alive(world) if world.processes[each].replica.is_leader)
    world.crash(leader_id)  # a new leader does not assume that the node still has its log
    for each in (leader_id, node):
        world.start(each)
    write(world, range(500, 503))
    assert world.run(world.now_ms + 60_000, stop=lambda: settled(world))
    assert signed and min(signed) > signed_height
    check_store_complete(world, node)


def signed_mark(world: World, node: bytes) -> int:
    return int.from_bytes(world.disks[node].values[store_keys.SIGNED_MARK], "big")


def count_signatures(world: World, node: bytes) -> list[int]:
    """Return a list that collects the heights the node signs from now on."""
    heights: list[int] = []
    signed = world.invariants.on_sign

    def noted(signer: bytes, purpose: str, message: bytes) -> None:
        if signer == node and purpose == "checkpoint":
            heights.append(int(message.split(b"\nheight ")[1].split(b"\n")[0]))
        signed(signer, purpose, message)

    world.invariants.on_sign = noted  # type: ignore[method-assign]
    return heights


def changed(row: Row) -> Row:
    return row[0], row[1][:-1] + bytes([row[1][-1] ^ 1])


TAMPERINGS: dict[str, Callable[[Row], tuple[Row, ...]]] = {
    "changed": lambda row: (changed(row),),
    "left out": lambda row: (),
    "twice": lambda row: (row, row),
    "under another key": lambda row: ((row[0][:-1] + bytes([row[0][-1] ^ 1]), row[1]),),
}


@pytest.fixture(scope="module")
def members() -> tuple[World, bytes]:
    world = start_cluster(4)
    return world, admit_stopped_node(world, records=150)


@pytest.mark.parametrize("tampering", TAMPERINGS)
@pytest.mark.parametrize("kind", "tlpvi")
def test_tampered_row_is_detected_and_sync_succeeds_from_another_member(
    members: tuple[World, bytes], kind: str, tampering: str
) -> None:
    world, node = members
    world.disks[node] = Disk()
    told = []

    def tamper(rows: tuple[Row, ...]) -> tuple[Row, ...]:
        for at, row in enumerate(rows):
            if row[0][:1] == kind.encode() and not told:
                told.append(row)
                return (*rows[:at], *TAMPERINGS[tampering](row), *rows[at + 1 :])
        return rows

    attacker, other = alive(world)[:2]
    with pytest.raises(Malformed):
        StateCopy(world, node, attacker).run(tamper=tamper)
    assert told
    assert store_keys.TIP_MARK not in world.disks[node].values
    StateCopy(world, node, other).run()
    assert store_keys.TIP_MARK in world.disks[node].values


def test_snapshot_source_cannot_fill_disk_of_new_node(members: tuple[World, bytes]) -> None:
    world, node = members
    world.disks[node] = Disk()
    endless: list[Row] = []

    def tamper(rows: tuple[Row, ...]) -> tuple[Row, ...]:
        others = tuple(row for row in rows if row[0][:1] != store_keys.LIST_ITEM)
        if not endless and others == rows:
            return rows
        prefix = (endless or rows[len(others) :])[0][0][:33]
        numbers = range(len(endless), len(endless) + 20)
        more = [(prefix + number.to_bytes(8, "big"), bytes(32)) for number in numbers]
        endless.extend(more)
        return (*others, *more)

    with pytest.raises(Malformed, match="more items than the state's lists contain"):
        StateCopy(world, node, alive(world)[0]).run(tamper=tamper, responses=100)


def test_uncertified_state_offer_is_rejected(members: tuple[World, bytes]) -> None:
    world, node = members
    state_copy = StateCopy(world, node, alive(world)[0])
    genesis, offer, check = world.consortium.genesis_file, state_copy.offer, world.check
    verify_offer(genesis, offer, check)
    block = offer.block
    header = parse_block_header(block.header)
    certificate = parse_certificate(block.certificate)
    signers = certificate.signers
    forged = replace(signers[0], signature=bytes(64))
    for wrong in (
        replace(block, header=replace(header, state_root=bytes(32)).to_bytes()),
        replace(block, certificate=replace(certificate, signers=signers[:1]).to_bytes()),
        replace(block, certificate=replace(certificate, signers=(forged, *signers[1:])).to_bytes()),
        replace(block, certificate=replace(certificate, root=bytes(32)).to_bytes()),
    ):
        with pytest.raises(LedgerError):
            verify_offer(genesis, replace(offer, block=wrong), check)


def test_voter_with_aborted_state_sync_helps_elect_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The voter acknowledged entries in the current term and then cleared its store."""
    monkeypatch.setattr("node.replication.replica.block_sync.BLOCKS_MAX", 5)
    world = start_cluster(1)
    leader_id = leader(world)
    assert leader_id is not None
    lost, behind = (node for node in world.nodes if node != leader_id)
    write(world, range(3))
    world.crash(behind)
    write(world, range(100, 190))
    world.crash(lost)
    world.run(world.now_ms + 2_000)
    world.start(behind)
    replica = world.processes[behind].replica
    assert world.run(
        world.now_ms + 20_000,
        stop=lambda: replica.raft.leader == leader_id and replica.chain.tip.height > 20,
    )
    world.run(world.now_ms + 5)
    world.crash(behind)
    state_copy = StateCopy(world, behind, leader_id)
    state_copy.run(responses=3)
    state_copy.abort()
    world.run(world.now_ms + 1_000)
    world.start(behind)
    taken = world.submit(leader_id, dataset_record(world, leader_id, 300))
    assert isinstance(taken, bytes)
    assert world.run(world.now_ms + 60_000, stop=lambda: taken in world.acknowledged)
