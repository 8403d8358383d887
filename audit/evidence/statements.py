"""Extraction of signed checkpoints and proposals from stores.

They come from certificates, the node's own newest signatures, its Raft log, and the evidence that
it has recorded against other nodes (`ledger.store_keys`). Extraction verifies nothing, and skips
malformed values because `audit verify` reports them.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from heapq import merge
from itertools import groupby
from typing import Protocol

import msgspec

from ledger import store_keys
from ledger.checkpoints import (
    Certificate,
    Checkpoint,
    Cosignature,
    cosignature_message,
    parse_certificate,
    parse_checkpoint,
)
from ledger.errors import Malformed
from ledger.evidence import (
    CertifiedOther,
    CommittedReplaced,
    Evidence,
    ProposedTwice,
    SignedOther,
    SignedProposal,
    SignedText,
    SignedTwice,
    parse_evidence,
)
from ledger.genesis import Genesis
from ledger.statements import proposal_of_digest
from ledger.store_keys import KeyValueReader
from ledger.types import Hash, Natural, NodeId, Positive, PublicKey, Signature

PROPOSALS_MAX = 20_000
"""Maximum number of proposals to extract from Raft logs. Two are enough to prove a fork."""


class SignatureVerifier(Protocol):
    """The type of `ledger.signatures.is_valid_signature`, and of the simulator's substitute."""

    def __call__(self, public_key: bytes, message: bytes, signature: bytes, /) -> bool:
        """Return True if `signature` is valid for `message` under `public_key`."""


@dataclass(frozen=True, slots=True)
class Signatory:
    """The department responsible for a node, and the node's proposal key.

    Attributes:
        admission: The leaves that prove the node's admission (`audit.evidence.admissions`), or
            empty if the node is in the genesis.
        vouched_by: For a department that is not in the genesis, the sorted founders that admitted
            it.
        fingerprint: For such a department, the fingerprint of the enrolment that they admitted.
    """

    department: str
    proposal_key: PublicKey
    admission: tuple[bytes, ...] = ()
    vouched_by: tuple[str, ...] = ()
    fingerprint: str = ""


Signatories = Mapping[NodeId, Signatory]


def genesis_signatories(genesis: Genesis) -> dict[NodeId, Signatory]:
    """Return the signatory of every node in the genesis."""
    return {
        node.node_id: Signatory(entry.department, node.proposal_key)
        for entry in genesis.departments
        for node in entry.nodes
    }


@dataclass(frozen=True, slots=True)
class CheckpointSignature:
    """A node's signature on a checkpoint."""

    checkpoint: Checkpoint
    cosignature: Cosignature

    @property
    def node_id(self) -> NodeId:
        """The claimed signer."""
        return self.cosignature.node_id

    def sort_key(self) -> tuple[int, int, bytes]:
        """Return the key for the canonical order: tree size, then height, then root."""
        return self.checkpoint.tree_size, self.checkpoint.height, self.checkpoint.root

    def is_valid(self, signatory: Signatory, is_valid_signature: SignatureVerifier) -> bool:
        """Return True if the signature is valid."""
        del signatory  # the node id is itself the public checkpoint key
        message = cosignature_message(self.checkpoint, self.cosignature.timestamp_s)
        return is_valid_signature(self.node_id, message, self.cosignature.signature)


@dataclass(frozen=True, slots=True)
class ProposalSignature:
    """A leader's signature on the Raft entry that it proposes at (term, index).

    Attributes:
        previous_hash: The hash of the preceding entry.
        digest: The SHA-256 of the entry's bytes.
    """

    ledger_id: bytes
    node_id: NodeId
    term: int
    index: int
    previous_hash: bytes
    digest: bytes
    signature: bytes

    @property
    def statement(self) -> bytes:
        """The signed bytes."""
        return proposal_of_digest(
            self.ledger_id,
            term=self.term,
            index=self.index,
            previous_hash=self.previous_hash,
            digest=self.digest,
        )

    @property
    def entry_hash(self) -> bytes:
        """The proposed entry's hash."""
        return sha256(self.statement).digest()

    def is_valid(self, signatory: Signatory, is_valid_signature: SignatureVerifier) -> bool:
        """Return True if the signature is valid."""
        return is_valid_signature(signatory.proposal_key, self.statement, self.signature)


@dataclass(frozen=True, slots=True)
class ConsistencyPath:
    """A consistency path between two sizes of a tree, with its hashes from the bottom up."""

    old_size: int
    new_size: int
    hashes: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Statements:
    """Signed statements from any nodes, possibly with duplicates.

    Attributes:
        paths: Consistency paths that were stored with them, for any tree.
    """

    checkpoints: tuple[CheckpointSignature, ...] = ()
    proposals: tuple[ProposalSignature, ...] = ()
    paths: tuple[ConsistencyPath, ...] = ()

    def __add__(self, other: Statements) -> Statements:
        return Statements(
            self.checkpoints + other.checkpoints,
            self.proposals + other.proposals,
            self.paths + other.paths,
        )


def certificate_statements(certificate: Certificate) -> Statements:
    """Return a certificate's signatures as statements."""
    checkpoint = certificate.checkpoint
    return Statements(
        tuple(CheckpointSignature(checkpoint, entry) for entry in certificate.signers)
    )


def collect_statements(
    stores: Sequence[KeyValueReader], ledger_id: bytes, signatories: Signatories
) -> Statements:
    """Collect all signed checkpoints in the stores, and the proposals where their logs differ."""
    statements = Statements(proposals=tuple(_differing_proposals(stores, ledger_id)))
    for store in stores:
        statements += Statements(
            (
                *_read_certificate_signatures(store),
                *_read_own_signatures(store, ledger_id, signatories),
            ),
        )
        statements += _read_evidence(store, ledger_id)
    return Statements(
        tuple(entry for entry in statements.checkpoints if entry.checkpoint.ledger_id == ledger_id),
        statements.proposals,
        statements.paths,
    )


def _scan_prefix(store: KeyValueReader, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    return store.scan(prefix, store_keys.prefix_end(prefix))


def _read_certificate_signatures(store: KeyValueReader) -> Iterator[CheckpointSignature]:
    for _, value in _scan_prefix(store, store_keys.CERTIFICATE):
        try:
            yield from certificate_statements(parse_certificate(value)).checkpoints
        except Malformed:
            continue


class _StoredSignature(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The stored form of a node's own signature (a SignedCheckpoint)."""

    height: Positive
    tree_size: Positive
    root: Hash
    timestamp_s: Natural
    signature: Signature


_SIGNATURE_DECODER = msgspec.msgpack.Decoder(_StoredSignature)


def _read_own_signatures(
    store: KeyValueReader, ledger_id: bytes, signatories: Signatories
) -> Iterator[CheckpointSignature]:
    """Yield each of the store's own signatures once for every known node.

    A store does not record which node it belongs to. Signature verification later discards the
    wrong attributions.
    """
    for _, value in _scan_prefix(store, store_keys.OWN_SIGNATURE):
        try:
            stored = _SIGNATURE_DECODER.decode(value)
        except msgspec.MsgspecError:
            continue
        checkpoint = Checkpoint(ledger_id, stored.height, stored.tree_size, stored.root)
        for node_id in signatories:
            yield CheckpointSignature(
                checkpoint, Cosignature(node_id, stored.timestamp_s, stored.signature)
            )


class _StoredEntry(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The stored form of a Raft entry (RaftEntry in docs/reference/format-fields.md)."""

    term: Natural
    index: Natural
    data: bytes
    proposer: NodeId
    signature: Signature

    def to_proposal(self, ledger_id: bytes, previous_hash: bytes) -> ProposalSignature:
        return ProposalSignature(
            ledger_id,
            self.proposer,
            self.term,
            self.index,
            previous_hash,
            sha256(self.data).digest(),
            self.signature,
        )


_ENTRY_DECODER = msgspec.msgpack.Decoder(tuple[_StoredEntry, Hash])


class _ServedProposal(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A proposal as a node serves it: the signed values without the entry (formats.md 15)."""

    proposer: NodeId
    term: Natural
    index: Natural
    previous_hash: Hash
    digest: Hash
    signature: Signature


_PROPOSAL_DECODER = msgspec.msgpack.Decoder(_ServedProposal)


def encode_served_proposal(stored: bytes, previous: bytes | None, ledger_id: bytes) -> bytes | None:
    """Encode the proposal that a node serves for a stored Raft entry.

    Args:
        previous: The stored entry at the preceding index, if the node has it.

    Returns:
        The encoded proposal, or None if the signed values cannot be computed.
    """
    try:
        entry, _ = _ENTRY_DECODER.decode(stored)
        previous_hash = ledger_id if entry.index == 1 else None
        if previous is not None:
            _, previous_hash = _ENTRY_DECODER.decode(previous)
    except msgspec.MsgspecError:
        return None
    if previous_hash is None:
        return None
    signed = entry.to_proposal(ledger_id, previous_hash)
    return msgspec.msgpack.encode(
        _ServedProposal(
            signed.node_id,
            signed.term,
            signed.index,
            signed.previous_hash,
            signed.digest,
            signed.signature,
        )
    )


def parse_served_proposal(data: bytes, ledger_id: bytes) -> ProposalSignature:
    """Parse a proposal from a node without verifying it. Raises Malformed if it is invalid."""
    try:
        served = _PROPOSAL_DECODER.decode(data)
    except msgspec.MsgspecError as error:
        raise Malformed("proposal", str(error)) from None
    return ProposalSignature(
        ledger_id,
        served.proposer,
        served.term,
        served.index,
        served.previous_hash,
        served.digest,
        served.signature,
    )


def _differing_proposals(
    stores: Sequence[KeyValueReader], ledger_id: bytes
) -> Iterator[ProposalSignature]:
    """Yield the proposals at and next to the indexes where two logs have different entries."""

    def scan_log(store_index: int) -> Iterator[tuple[bytes, int, bytes]]:
        for key, value in _scan_prefix(stores[store_index], store_keys.ENTRY):
            yield key, store_index, value

    last_entries: dict[int, tuple[int, bytes]] = dict.fromkeys(range(len(stores)), (0, ledger_id))
    previous_proposals: list[ProposalSignature] = []
    count = 0
    previous_differs = False
    for _, group in groupby(merge(*map(scan_log, range(len(stores)))), key=lambda entry: entry[0]):
        proposals = []
        values = set()
        for _, store_index, value in group:
            values.add(value)
            try:
                entry, digest = _ENTRY_DECODER.decode(value)
            except msgspec.MsgspecError:
                continue
            last_index, previous_hash = last_entries[store_index]
            last_entries[store_index] = (entry.index, digest)
            if last_index == entry.index - 1:
                proposals.append(entry.to_proposal(ledger_id, previous_hash))
        differs = len(values) > 1
        if differs or previous_differs:
            yield from previous_proposals
            yield from proposals
            count += len(proposals) + len(previous_proposals)
            if count > PROPOSALS_MAX:
                return
            proposals = []
        previous_proposals, previous_differs = proposals, differs


def _read_evidence(store: KeyValueReader, ledger_id: bytes) -> Statements:
    """Collect the statements in the evidence that the node has recorded against other nodes."""
    statements = Statements()
    for _, value in _scan_prefix(store, store_keys.EVIDENCE):
        try:
            statements += _evidence_statements(parse_evidence(value), ledger_id)
        except Malformed:
            continue
    return statements


def _evidence_statements(evidence: Evidence, ledger_id: bytes) -> Statements:
    match evidence:
        case ProposedTwice() | CommittedReplaced():
            return Statements(
                proposals=(
                    _to_proposal_signature(evidence.kept, ledger_id),
                    _to_proposal_signature(evidence.refused, ledger_id),
                )
            )
        case SignedTwice():
            both = (evidence.one, evidence.other)
            return Statements(
                tuple(_to_checkpoint_signature(evidence.node_id, signed) for signed in both)
            )
        case SignedOther():
            return Statements((_to_checkpoint_signature(evidence.node_id, evidence.theirs),))
        case CertifiedOther():
            theirs = parse_certificate(evidence.theirs)
            statements = certificate_statements(theirs)
            if evidence.our_certificate is not None:
                statements += certificate_statements(parse_certificate(evidence.our_certificate))
            if evidence.path:
                path = ConsistencyPath(
                    parse_checkpoint(evidence.ours).tree_size, theirs.tree_size, evidence.path
                )
                statements += Statements(paths=(path,))
            return statements


def _to_proposal_signature(stored: SignedProposal, ledger_id: bytes) -> ProposalSignature:
    return ProposalSignature(
        ledger_id,
        stored.proposer,
        stored.term,
        stored.index,
        stored.previous_hash,
        sha256(stored.data).digest(),
        stored.signature,
    )


def _to_checkpoint_signature(node_id: NodeId, stored: SignedText) -> CheckpointSignature:
    signature = Cosignature(node_id, stored.timestamp_s, stored.signature)
    return CheckpointSignature(parse_checkpoint(stored.text), signature)
