"""Voters that may certify a checkpoint, from the genesis along the voter chain.

The chain consists of the blocks that changed the voters, each with a certificate, in a file that
many proofs share. Without changes it is empty and can be left out. A block counts if enough of the
voters before it signed it. If it changes the voters, enough of the new ones must also have signed
(`ledger.checkpoints`). Each change is checked against the voters after the previous change. So if
two chains part, the voters at that point signed both, and those who did so lie.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from audit.proofs.format import (
    BlockPart,
    CertificatePart,
    ProofRefused,
    StatePart,
    VoterChain,
    accept_one_spelling,
)
from contracts.consortium import check_genesis, parse_node
from contracts.state import node_key
from ledger.blocks import BlockHeader, VoterSets, parse_block_header
from ledger.checkpoints import (
    Certificate,
    Checkpoint,
    Cosignature,
    check_certificate,
    required_sets,
)
from ledger.errors import CertificateRefused, LedgerError
from ledger.genesis import GenesisFile
from ledger.proofs import check_inclusion
from ledger.state_tree import OtherLeaf, StateProof, check_absence, check_presence
from ledger.tree import hashes_of, leaf_hash
from ledger.types import LeafIndex, NodeId, TreeSize

CHAIN_BYTES_MAX = 64 * 1024 * 1024
"""Limit of a voter chain's file, in bytes of JSON."""

_GIVE_CHAIN = (
    "If the voters have changed since genesis, give the ledger's newest voter chain with --voters; "
    "`concordat audit prove voters` makes it."
)


@dataclass(frozen=True, slots=True)
class CertifiedBlock:
    """A block with a valid certificate. voters: how many nodes may sign it."""

    certificate: Certificate
    header: BlockHeader
    voters: int


class Trust:
    """A genesis that every founder signed, and the known changes of voters since."""

    def __init__(self, genesis: GenesisFile, chain: bytes | None = None) -> None:
        """Check genesis and chain. chain: a voter chain's file. Raises ProofRefused."""
        try:
            genesis.check()
            check_genesis(genesis.genesis)
        except LedgerError as error:
            raise ProofRefused(error.what, error.why, remedy=error.remedy) from None
        self.genesis = genesis
        self._sets = [(0, VoterSets(genesis.genesis.voters))]
        self._owners: dict[NodeId, str] = {
            node.node_id: entry.department
            for entry in genesis.genesis.departments
            for node in entry.nodes
        }
        if chain is not None:
            self._follow(chain)

    @property
    def ledger_ids(self) -> tuple[bytes, ...]:
        """The ids of the ledgers that the genesis' one continues, and its own."""
        return tuple(file.ledger_id for file in self.genesis.lineage)

    def owner(self, node_id: NodeId) -> str:
        """Return the department that answers for a node, or the node's short id if unknown."""
        return self._owners.get(node_id) or f"node {node_id.hex()[:16]}…"

    def certified(self, certificate: CertificatePart, block: BlockPart) -> CertifiedBlock:
        """Check a block's certificate. Raises ProofRefused or another LedgerError."""
        made = self._certificate(certificate)
        header = self._header(block, made)
        sets = required_sets(self._before(header.height), header.voters)
        try:
            self._check(made, sets)
        except CertificateRefused as error:
            raise ProofRefused(error.what, error.why, remedy=_GIVE_CHAIN) from None
        return CertifiedBlock(made, header, len({node for voters in sets for node in voters}))

    def vouched(self, certificate: Certificate) -> int:
        """Check a certificate without its block's header. Returns how many nodes may sign it.

        The voter chain tells whether the block changed the voters. Raises ProofRefused.
        """
        height = certificate.height
        sets = required_sets(self._before(height), self._before(height + 1))
        try:
            self._check(certificate, sets)
        except CertificateRefused as error:
            raise ProofRefused(error.what, error.why, remedy=_GIVE_CHAIN) from None
        return len({node for voters in sets for node in voters})

    def _check(self, certificate: Certificate, sets: Sequence[Sequence[NodeId]]) -> None:
        check_certificate(
            certificate,
            ledger_id=self.genesis.ledger_id,
            voter_sets=sets,
            lying_voters=self.genesis.genesis.lying_voters,
        )

    def _follow(self, chain: bytes) -> None:
        parsed = accept_one_spelling(
            chain, VoterChain, what="voter chain", bytes_max=CHAIN_BYTES_MAX
        )
        if parsed.ledger_id != self.genesis.ledger_id.hex():
            raise ProofRefused("voter chain", "it is another ledger's")
        try:
            for change in parsed.changes:
                found = self.certified(change.certificate, change.block)
                height, before = self._sets[-1]
                if found.header.height <= height or found.header.voters == before:
                    raise ProofRefused("voter chain", "a block of it changes nothing")
                for part in change.nodes:
                    value = state_value(
                        found.header, node_key(bytes.fromhex(part.node_id)), part.state
                    )
                    if value is None:
                        raise ProofRefused("voter chain", f"there is no node {part.node_id}")
                    known = parse_node(value)
                    self._owners.setdefault(bytes.fromhex(part.node_id), known.department)
                self._sets.append((found.header.height, found.header.voters))
        except LedgerError as error:
            raise ProofRefused(error.what, error.why, remedy=error.remedy) from None

    def _before(self, height: int) -> VoterSets:
        """Return the known voters in force before the block at `height`."""
        return next(sets for changed, sets in reversed(self._sets) if changed < height)

    def _certificate(self, part: CertificatePart) -> Certificate:
        """Build the certificate. Its signers must be sorted, for one spelling."""
        checkpoint = Checkpoint(self.genesis.ledger_id, part.height, part.tree_size, part.root)
        cosignatures = [
            Cosignature(bytes.fromhex(entry.node_id), entry.timestamp_s, entry.signature)
            for entry in part.signers
        ]
        ids = [entry.node_id for entry in cosignatures]
        if ids != sorted(set(ids)):
            raise ProofRefused("certificate", "its signers are not sorted and unique")
        return Certificate.of(checkpoint, cosignatures)

    def _header(self, part: BlockPart, certificate: Certificate) -> BlockHeader:
        """Check that the header is the certified tree's last leaf."""
        header = parse_block_header(part.header)
        size = certificate.tree_size
        if (
            header.ledger_id != self.genesis.ledger_id
            or header.height != certificate.height
            or header.height == 0
            or header.tree_size + header.record_count + 1 != size
        ):
            raise ProofRefused("block header", "it is not that of the certified block")
        check_inclusion(
            leaf_hash=leaf_hash(part.header),
            leaf_index=LeafIndex(size - 1),
            tree_size=TreeSize(size),
            proof=hashes_of(part.path),
            root=certificate.root,
        )
        return header


def state_value(header: BlockHeader, key: bytes, part: StatePart) -> bytes | None:
    """Return the proved value of `key` in the block's state, or None. Raises a LedgerError."""
    other = None if part.other is None else OtherLeaf(part.other.place, part.other.value_hash)
    proof = StateProof(tuple(hashes_of(part.siblings)), other)
    if part.value is None:
        check_absence(header.state_root, key, proof)
    else:
        check_presence(header.state_root, key, part.value, proof)
    return part.value
