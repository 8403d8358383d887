"""End-of-run checks that all disks contain the same ledger and valid certificates."""

from collections.abc import Mapping

from ledger import store_keys
from ledger.blocks import VoterSets, block_hash, parse_block_header
from ledger.checkpoints import check_signers, cosignature_message, parse_certificate, required_sets
from ledger.records import parse_leaf
from ledger.tree import leaf_hash, root_of
from ledger.types import LeafIndex
from simulation.replicas.disk import Disk
from simulation.replicas.keyring import KeyModel
from simulation.replicas.world import World

BLOCK_TAG = 2


def leaves_of(disk: Disk) -> list[bytes]:
    """Return every leaf on a disk, in order."""
    leaves: list[bytes] = []
    while (leaf := disk.values.get(store_keys.leaf_key(LeafIndex(len(leaves))))) is not None:
        leaves.append(leaf)
    return leaves


def honest_disks(world: World) -> list[Disk]:
    """Return the disks of all honest nodes."""
    return [disk for address, disk in world.disks.items() if address[:32] not in world.byzantine]


def check_agreement(world: World) -> list[bytes]:
    """Check that every honest ledger is a prefix of the longest, and return that one's leaves."""
    ledgers = [leaves_of(disk) for disk in honest_disks(world)]
    longest = max(ledgers, key=len)
    for leaves in ledgers:
        assert leaves == longest[: len(leaves)], "two ledgers differ"
    return longest


def has_diverged(world: World) -> bool:
    """Return True if a Byzantine leader left honest nodes with different entries at a height."""
    executed: dict[int, bytes] = {}
    for disk in honest_disks(world):
        for leaf in leaves_of(disk):
            if leaf[1] == BLOCK_TAG:
                header = parse_block_header(leaf)
                known = executed.setdefault(header.height, header.entry_hash)
                if known != header.entry_hash:
                    return True
    return any(
        disk.entry_hash(height) not in (None, known)
        for disk in honest_disks(world)
        for height, known in executed.items()
    )


def check_acknowledged(world: World, disks: Mapping[bytes, Disk]) -> None:
    """Check that each disk has every acknowledged record at its acknowledged position."""
    for record_id, outcome in world.history.acknowledged.items():
        position = outcome.leaf_index.to_bytes(8, "big") + outcome.height.to_bytes(8, "big")
        for disk in disks.values():
            assert disk.values.get(store_keys.record_key(record_id)) == position, (
                "a record is missing"
            )


def check_ledgers(world: World) -> None:
    """Check that there is one valid ledger and that it matches the client history."""
    longest = check_agreement(world)
    positions = check_ledger(world, longest)
    world.history.check_final(positions)
    hashes = [leaf_hash(leaf) for leaf in longest]
    voters = voters_of(world, longest)
    for disk in honest_disks(world):
        check_certificates(world, disk, hashes, voters)


def check_ledger(world: World, leaves: list[bytes]) -> dict[bytes, tuple[int, int]]:
    """Check hash links, roots and keys, and return (leaf index, height) by record id."""
    ledger_id, keys = world.consortium.ledger_id, KeyModel(world.consortium.genesis_file.genesis)
    hashes = [leaf_hash(leaf) for leaf in leaves]
    previous, height = ledger_id, 0
    positions: dict[bytes, tuple[int, int]] = {}
    last_roots = {0, len(leaves)}
    for index, leaf in enumerate(leaves):
        if leaf[1] != BLOCK_TAG:
            record = parse_leaf(leaf)
            record_id = record.record_id
            keys.record(record)
            assert record_id not in positions, "a record is in the ledger twice"
            positions[record_id] = (index, height + 1)
            continue
        header = parse_block_header(leaf)
        height += 1
        assert header.height == height and header.previous_hash == previous, "a link is broken"
        before = index - header.record_count
        assert header.tree_size == before
        if before in last_roots or height % 16 == 0:
            assert header.tree_root == root_of(hashes[:before]), "a tree root is wrong"
        previous = block_hash(leaf)
    world.counts.update(keys.counts)
    return positions


def voters_of(world: World, leaves: list[bytes]) -> list[VoterSets]:
    """Return the voter sets after each height, starting at 0."""
    headers = [parse_block_header(leaf) for leaf in leaves if leaf[1] == BLOCK_TAG]
    return [VoterSets(world.voters), *(header.voters for header in headers)]


def check_certificates(
    world: World, disk: Disk, hashes: list[bytes], voters: list[VoterSets]
) -> None:
    """Check that every certificate on a disk is valid for this ledger."""
    for key, value in disk.values.items():
        if key[:1] != store_keys.CERTIFICATE:
            continue
        certificate = parse_certificate(value)
        sets = required_sets(voters[certificate.height - 1], voters[certificate.height])
        check_signers(
            certificate,
            ledger_id=world.consortium.ledger_id,
            voter_sets=sets,
            byzantine_voters=world.consortium.genesis_file.genesis.byzantine_voters,
        )
        assert certificate.root == root_of(hashes[: certificate.tree_size])
        for entry in certificate.signers:
            message = cosignature_message(certificate.checkpoint, entry.timestamp_s)
            assert world.check(entry.node_id, message, entry.signature)
