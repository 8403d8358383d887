"""The trust root for proofs: who may certify a checkpoint, from the genesis and the voter chain.

The voter chain is a file, shared by many proofs, of the blocks that changed the voters and their
certificates. If there were no changes, it is empty and can be omitted. A block is trusted if a
quorum of the voters before it signed it; if it changes the voters, a quorum of the new ones must
have signed too (`ledger.checkpoints`). Each change is verified against the voters after the
previous one. So if two chains diverge, the voters at that point certified both, and those who
signed both are Byzantine, or their keys were used after they had left. The chain therefore ends at
a trust anchor (`ledger.anchors`), and must not come from the sender of the proof.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from audit.proofs.consistency import TreeOpener, verify_prefix_root
from audit.proofs.format import (
    BlockPart,
    CertificatePart,
    ConsistencyPart,
    InvalidProof,
    StatePart,
    VoterChain,
    as_invalid_proof,
    decode_canonical_json,
)
from contracts.consortium import check_genesis, parse_node
from contracts.state import node_key
from ledger.anchors import Anchor
from ledger.blocks import BlockHeader, VoterSets, parse_block_header
from ledger.checkpoints import (
    Certificate,
    Checkpoint,
    Cosignature,
    check_certificate,
    required_sets,
)
from ledger.codec import parse_known_fields
from ledger.errors import CertificateRefused, LedgerError, ProofMismatch
from ledger.genesis import GenesisFile
from ledger.proofs import check_consistency, check_inclusion
from ledger.state_tree import NeighbourLeaf, StateProof, check_absence, check_presence
from ledger.timestamps import format_time
from ledger.tree import hashes_of, leaf_hash
from ledger.types import LeafIndex, NodeId, TreeSize

CHAIN_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of a voter chain file."""

_VOTER_CHAIN_REMEDY = (
    "If the voters have changed since genesis, pass the ledger's newest voter chain with "
    "--voters. Download it from /verify/voters.json at a department that you trust."
)


class UnconfirmedProof(LedgerError):
    """A proof is correctly signed, but not by the voters of `anchor`. It may be genuine or not."""

    remedy = (
        "Do not rely on this file yet. Run `concordat audit check` with --ledger and a node or "
        "ledger export that you trust, which confirms the file if it is genuine."
    )

    def __init__(self, anchor: Anchor, tree_size: int) -> None:
        super().__init__(
            "checkpoint",
            f"its signers are not the voters of the trust anchor ({describe_anchor(anchor)}), and "
            "nothing proves that it is part of the anchor's history",
        )
        self.anchor = anchor
        if anchor.voters is not None:  # nodes serve no voter chain of a predecessor ledger
            self.remedy = (
                "Do not rely on this file yet. Download "
                f"https://NODE/verify/voters.json?tree_size={tree_size} and pass it with --voters, "
                "or check the file at https://NODE/verify in a browser. NODE is the site of any "
                "department that you trust, such as that of My data, and you need no token. If "
                "the file stays unconfirmed, treat it as forged."
            )


def describe_anchor(anchor: Anchor) -> str:
    """Return an anchor's position and date in plain English."""
    position = "genesis" if anchor.checkpoint is None else f"height {anchor.height}"
    return f"{position}, {format_time(anchor.time_ms)}"


@dataclass(frozen=True, slots=True)
class CertifiedBlock:
    """A block with a valid certificate. `voters` is the number of nodes eligible to sign it."""

    certificate: Certificate
    header: BlockHeader
    voters: int


class TrustRoot:
    """A verified genesis, the known voter changes since then, and the trust anchors.

    Attributes:
        anchor: The end of the voter chain, or the genesis if there is no chain.
    """

    def __init__(
        self,
        genesis: GenesisFile,
        chain: bytes | None = None,
        *,
        trusted: Sequence[Anchor] = (),
        ledger: TreeOpener | None = None,
    ) -> None:
        """Verify the genesis and, if given, a voter chain file. Raises InvalidProof if invalid.

        Args:
            trusted: Further anchors of this ledger, such as a saved checkpoint.
            ledger: A tree from which to prove prefixes. It need not be trusted.
        """
        with as_invalid_proof():
            genesis.check()
            check_genesis(genesis.genesis)
        self.genesis = genesis
        self._voter_history = [(0, VoterSets(genesis.genesis.voters))]
        self._departments: dict[NodeId, str] = {
            node.node_id: entry.department
            for entry in genesis.genesis.departments
            for node in entry.nodes
        }
        self.anchor = Anchor(None, VoterSets(genesis.genesis.voters), genesis.genesis.created_ms)
        self._consistency: ConsistencyPart | None = None
        self._trusted = tuple(trusted)
        self._ledger = ledger
        if chain is not None:
            self._apply_chain(chain)

    def department_of(self, node_id: NodeId) -> str:
        """Return the department responsible for a node, or the abbreviated node id if unknown."""
        return self._departments.get(node_id) or f"node {node_id.hex()[:16]}…"

    def verify_block(self, certificate: CertificatePart, block: BlockPart) -> CertifiedBlock:
        """Verify a block header and its certificate. Raises a LedgerError if either is invalid."""
        full_certificate = self.build_certificate(certificate)
        header = self._verify_header(block, full_certificate)
        sets = required_sets(self._voters_before(header.height), header.voters)
        return CertifiedBlock(full_certificate, header, self._verify_quorum(full_certificate, sets))

    def verify_certificate(self, certificate: Certificate) -> int:
        """Verify a certificate without its block header, and return the number of eligible signers.

        The voter chain determines whether the block changed the voters.

        Raises:
            InvalidProof: The certificate is invalid.
        """
        height = certificate.height
        sets = required_sets(self._voters_before(height), self._voters_before(height + 1))
        return self._verify_quorum(certificate, sets)

    @property
    def anchors(self) -> tuple[Anchor, ...]:
        """All anchors, the highest first."""
        return tuple(sorted((*self._trusted, self.anchor), key=lambda anchor: -anchor.height))

    def confirm(self, checkpoint: Checkpoint) -> Anchor:
        """Confirm a checkpoint with a valid certificate against all anchors. Returns the highest.

        Raises:
            UnconfirmedProof: It neither follows from an anchor nor is a proven prefix of it.
            InvalidProof: An anchor's history contains a different checkpoint.
        """
        extension = self._find_extension(checkpoint)
        for anchor in self.anchors:
            if not (
                self._is_ledger_prefix(checkpoint, anchor)
                or anchor.is_followed_by(checkpoint, self._voter_history)
                or anchor.is_followed_by(extension, self._voter_history)
                or (  # the ledger may end before this anchor, but with the same voters
                    (end := self.anchor.checkpoint) is not None
                    and anchor.is_followed_by(end, self._voter_history)
                    and self._is_ledger_prefix(checkpoint, self.anchor)
                )
            ):
                raise UnconfirmedProof(anchor, checkpoint.tree_size)
        return self.anchors[0]

    def _find_extension(self, checkpoint: Checkpoint) -> Checkpoint:
        """Return the chain's last checkpoint if it provably extends this one, or else this one."""
        part, end = self._consistency, self.anchor.checkpoint
        if part is None or end is None or part.tree_size != checkpoint.tree_size:
            return checkpoint
        try:
            check_consistency(
                old_size=TreeSize(checkpoint.tree_size),
                old_root=checkpoint.root,
                new_size=TreeSize(end.tree_size),
                new_root=end.root,
                proof=hashes_of(part.path),
            )
        except ProofMismatch:
            return checkpoint
        return end

    def _is_ledger_prefix(self, checkpoint: Checkpoint, anchor: Anchor) -> bool:
        end = anchor.checkpoint
        if self._ledger is None or end is None or checkpoint.tree_size > end.tree_size:
            return False
        try:
            nodes = self._ledger(TreeSize(end.tree_size))
            root = verify_prefix_root(nodes, TreeSize(checkpoint.tree_size), end)
        except LedgerError:
            return False
        if root != checkpoint.root:
            raise InvalidProof(
                "checkpoint", f"it is not in the ledger's history ({describe_anchor(anchor)})"
            )
        return True

    def _verify_quorum(self, certificate: Certificate, sets: Sequence[Sequence[NodeId]]) -> int:
        """Return the number of eligible signers. Raises InvalidProof if a set lacks a quorum."""
        try:
            check_certificate(
                certificate,
                ledger_id=self.genesis.ledger_id,
                voter_sets=sets,
                byzantine_voters=self.genesis.genesis.byzantine_voters,
            )
        except CertificateRefused as error:
            raise InvalidProof(error.what, error.why, remedy=_VOTER_CHAIN_REMEDY) from None
        return len({node for voters in sets for node in voters})

    def _apply_chain(self, chain: bytes) -> None:
        parsed = decode_canonical_json(
            chain, VoterChain, what="voter chain", bytes_max=CHAIN_BYTES_MAX
        )
        if parsed.ledger_id != self.genesis.ledger_id.hex():
            raise InvalidProof("voter chain", "it belongs to a different ledger")
        with as_invalid_proof():
            for change in parsed.changes:
                block = self.verify_block(change.certificate, change.block)
                height, previous_voters = self._voter_history[-1]
                if block.header.height <= height or block.header.voters == previous_voters:
                    raise InvalidProof(
                        "voter chain", "one of its blocks does not change the voters"
                    )
                for part in change.nodes:
                    value = verify_state_value(
                        block.header, node_key(bytes.fromhex(part.node_id)), part.state
                    )
                    if value is None:
                        raise InvalidProof("voter chain", f"there is no node {part.node_id}")
                    node_state = parse_known_fields(parse_node, value)
                    self._departments.setdefault(bytes.fromhex(part.node_id), node_state.department)
                self._voter_history.append((block.header.height, block.header.voters))
            end = self.verify_block(parsed.anchor.certificate, parsed.anchor.block)
        height, voters = self._voter_history[-1]
        if end.header.height < height or end.header.voters != voters:
            raise InvalidProof("voter chain", "its changes do not lead to its anchor")
        self.anchor = Anchor(end.certificate.checkpoint, voters, end.header.time_ms)
        self._consistency = parsed.consistency

    def _voters_before(self, height: int) -> VoterSets:
        """Return the known voter sets that were active before the block at `height`."""
        return next(
            sets for change_height, sets in reversed(self._voter_history) if change_height < height
        )

    def build_certificate(self, part: CertificatePart) -> Certificate:
        """Build a certificate without verifying it. Its signers must be sorted and unique."""
        checkpoint = Checkpoint(self.genesis.ledger_id, part.height, part.tree_size, part.root)
        cosignatures = [
            Cosignature(bytes.fromhex(entry.node_id), entry.timestamp_s, entry.signature)
            for entry in part.signers
        ]
        ids = [entry.node_id for entry in cosignatures]
        if ids != sorted(set(ids)):
            raise InvalidProof("certificate", "its signers are not sorted and unique")
        return Certificate.of(checkpoint, cosignatures)

    def _verify_header(self, block: BlockPart, certificate: Certificate) -> BlockHeader:
        """Verify that the header is the certified tree's last leaf, and parse it.

        Its fields mean the same in every version, so the voters can be followed in any ledger.
        """
        header = parse_known_fields(parse_block_header, block.header)
        size = certificate.tree_size
        if (
            header.ledger_id != self.genesis.ledger_id
            or header.height != certificate.height
            or header.height == 0
            or header.tree_size + header.record_count + 1 != size
        ):
            raise InvalidProof("block header", "it is not the header of the certified block")
        check_inclusion(
            leaf_hash=leaf_hash(block.header),
            leaf_index=LeafIndex(size - 1),
            tree_size=TreeSize(size),
            proof=hashes_of(block.path),
            root=certificate.root,
        )
        return header


def verify_state_value(header: BlockHeader, key: bytes, part: StatePart) -> bytes | None:
    """Verify a state proof, and return the value of `key`, or None if it is absent.

    Raises:
        LedgerError: The proof does not lead to the block's state root.
    """
    if part.key != key:
        raise InvalidProof("state proof", "it is about another key")
    other = (
        None if part.other is None else NeighbourLeaf(part.other.key_hash, part.other.value_hash)
    )
    proof = StateProof(tuple(hashes_of(part.siblings)), other)
    if part.value is None:
        check_absence(header.state_root, key, proof)
    else:
        check_presence(header.state_root, key, part.value, proof)
    return part.value
