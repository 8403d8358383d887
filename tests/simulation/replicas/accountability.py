"""End-of-run accountability checks, which run the auditor over the stores of all honest nodes.

Crashes alone never lead to an accusation. Conflicting certificates always lead to the
accusation of a Byzantine node, and never of an honest one.
"""

from collections.abc import Iterator

from support.factories import node_description

from audit.evidence.equivocation import find_equivocations
from audit.evidence.statements import (
    CheckpointSignature,
    Signatory,
    Statements,
    genesis_signatories,
)
from ledger import store_keys
from ledger.blocks import VoterSets, parse_block_header
from ledger.checkpoints import (
    Checkpoint,
    Cosignature,
    cosignature_message,
    parse_certificate,
    parse_checkpoint,
)
from ledger.evidence import ProposedTwice, SignedProposal, SignedText, SignedTwice, parse_evidence
from ledger.statements import proposal_statement
from ledger.tree import leaf_hash
from ledger.types import NodeId
from simulation.replicas.disk import Disk
from simulation.replicas.ledger_checks import BLOCK_TAG, check_ledger, leaves_of
from simulation.replicas.world import World


def all_signatories(world: World) -> dict[NodeId, Signatory]:
    """Return the keys of all nodes that existed during the run."""
    found = genesis_signatories(world.consortium.genesis_file.genesis)
    for node, number in world.number_of.items():
        department = world.department_of[node]
        found[node] = Signatory(department, node_description(department, number).proposal_key)
    return found


def accused(world: World) -> frozenset[bytes]:
    """Return the nodes that the auditor accuses. Its input includes forgeries."""
    signatories = all_signatories(world)
    forged = Checkpoint(world.consortium.ledger_id, 1, 2, b"\x07" * 32)
    found = find_equivocations(
        signatories,
        world.consortium.ledger_id,
        stores_of(world),
        extra=Statements(
            tuple(
                CheckpointSignature(forged, Cosignature(node, 0, bytes(64))) for node in world.nodes
            )
        ),
        is_valid_signature=world.check,
    )
    return frozenset(finding.node_id for finding in found)


def stores_of(world: World) -> list[Disk]:
    """Return the stores of all honest nodes, including their content before a rollback."""
    disks = [disk for address, disk in world.disks.items() if address[:32] not in world.byzantine]
    disks += [disk.lost for disk in disks if disk.lost is not None]
    return [disk.copy() for disk in disks]


def has_conflicting_certificates(world: World) -> bool:
    """Return True if honest nodes store conflicting certificates."""
    known: dict[int, tuple[bytes, VoterSets]] = {}
    found = False
    for node in world.nodes:
        if node in world.byzantine:
            continue
        for height, block, voters in certified_blocks(world, world.disks[node]):
            other, other_voters = known.setdefault(height, (block, voters))
            if other != block:
                found = True
                if other_voters != voters:
                    world.counts["fork-over-voters"] += 1
                    return True
    return found


def certified_blocks(world: World, disk: Disk) -> Iterator[tuple[int, bytes, VoterSets]]:
    """Yield the height, hash and voters of each block that a disk's certificates cover.

    A voter change needs its own certificate. Without one, later blocks do not count.
    """
    prefix = store_keys.CERTIFICATE
    heights = {parse_certificate(disk.values[key]).height for key in disk.keys.get(prefix[0], ())}
    before = VoterSets(world.voters)
    for leaf in leaves_of(disk):
        if leaf[1] != BLOCK_TAG:
            continue
        header = parse_block_header(leaf)
        changes, before = header.voters != before, header.voters
        if header.height > max(heights, default=0) or (changes and header.height not in heights):
            return
        yield header.height, leaf_hash(leaf), header.voters


def check_evidence(world: World) -> None:
    """Check that the evidence stored by honest nodes verifies with public keys alone."""
    signatories = all_signatories(world)

    def proposed(evidence: SignedProposal) -> bool:
        statement = proposal_statement(
            world.consortium.ledger_id,
            term=evidence.term,
            index=evidence.index,
            previous_hash=evidence.previous_hash,
            data=evidence.data,
        )
        return world.check(
            signatories[evidence.proposer].proposal_key, statement, evidence.signature
        )

    def signed(node: bytes, evidence: SignedText) -> bool:
        message = cosignature_message(parse_checkpoint(evidence.text), evidence.timestamp_s)
        return world.check(node, message, evidence.signature)

    for address, disk in world.disks.items():
        for key, value in disk.values.items():
            if key[:1] != store_keys.EVIDENCE or address[:32] in world.byzantine:
                continue
            found = parse_evidence(value)
            world.counts["stored-evidence"] += 1
            if isinstance(found, ProposedTwice):
                is_valid = proposed(found.kept) and proposed(found.refused)
            elif isinstance(found, SignedTwice):
                is_valid = signed(found.node_id, found.one) and signed(found.node_id, found.other)
            else:
                continue
            assert is_valid, "stored evidence is invalid"


def check_accountability(world: World) -> None:
    """Check that a certified fork is attributed to a Byzantine node and to no honest one."""
    accused_nodes = accused(world)
    assert accused_nodes <= world.byzantine, "an honest node is accused"
    world.counts["byzantine-accused"] += len(accused_nodes)
    if has_conflicting_certificates(world):
        byzantine_voters = world.consortium.genesis_file.genesis.byzantine_voters
        assert len(world.byzantine) > byzantine_voters, "a fork that genesis rules out"
        world.counts["certified-fork"] += 1
        assert accused_nodes, "a certified fork is not attributed"
    check_evidence(world)
    for node in world.nodes:
        if node not in world.byzantine:
            check_ledger(world, leaves_of(world.disks[node]))


def check_no_accusations(world: World) -> None:
    """Check that crashes cause no accusation."""
    assert not accused(world), "an honest node is accused"
