"""Evidence files: self-contained proof that nodes equivocated.

The format is canonical JSON, as in `audit.proofs.format`. Verification needs only the genesis,
which determines the department responsible for each node. One invalid accusation invalidates the
whole file, so a false accusation cannot hide among true ones.

Signatures do not show when they were made, so anyone who finds a retired node's keys can produce
evidence against it. `VerifiedEvidence.confirm` sets such accusations aside.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Any, Literal, TypeAlias

from msgspec import Meta

from audit.evidence.admissions import ADMISSION_RECORDS_MAX, verify_admission
from audit.evidence.equivocation import CheckpointPair, Equivocation, ProposalPair, is_proven
from audit.evidence.statements import (
    CheckpointSignature,
    ProposalSignature,
    Signatories,
    Signatory,
    genesis_signatories,
)
from audit.proofs.format import (
    HexId,
    InvalidProof,
    JsonObject,
    as_invalid_proof,
    decode_canonical_json,
    encode_canonical_json,
)
from contracts.consortium import check_genesis
from ledger.anchors import Anchor
from ledger.checkpoints import Checkpoint, Cosignature, are_conflicting
from ledger.errors import NewerFormatVersion
from ledger.genesis import GenesisFile
from ledger.types import Hash, Identifier, Natural, NodeId, Signature

EVIDENCE_BYTES_MAX = 4 * 1024 * 1024
"""Maximum size of an evidence file."""

ACCUSED_MAX = 2_048
"""Maximum number of accusations in one file."""

FORMAT: Literal["concordat/evidence/1"] = "concordat/evidence/1"

EVIDENCE_PREFIX = b'{\n "format": "concordat/evidence/'
"""The prefix of every evidence file."""

_Path = Annotated[tuple[Hash, ...], Meta(max_length=66)]


class CheckpointPart(JsonObject, frozen=True):
    """A checkpoint with one node's signature.

    Attributes:
        signature: The cosignature (`ledger.checkpoints`) by the node's checkpoint key.
    """

    height: Natural
    tree_size: Natural
    root: Hash
    timestamp_s: Natural
    signature: Signature


class CheckpointsPart(JsonObject, frozen=True, tag_field="kind", tag="checkpoints"):
    """Two conflicting checkpoints that one node signed.

    Attributes:
        department: The department responsible for the node.
        one: The checkpoint that sorts first by tree size, then height, then root.
        path: The full consistency path between the two sizes, or empty if the checkpoints conflict
            without it.
    """

    node_id: HexId
    department: Identifier
    one: CheckpointPart
    other: CheckpointPart
    path: _Path


class ProposalPart(JsonObject, frozen=True):
    """A leader's signed proposal of a Raft entry.

    Attributes:
        previous_hash: The hash of the preceding entry.
        digest: The SHA-256 of the entry's bytes.
        signature: The signature over the `proposal` statement, by the leader's proposal key.
    """

    index: Natural
    previous_hash: Hash
    digest: Hash
    signature: Signature


class ProposalsPart(JsonObject, frozen=True, tag_field="kind", tag="proposals"):
    """Two conflicting proposals that one leader signed in one term.

    Attributes:
        department: The department responsible for the node.
        one: The proposal that sorts first by index, then by signed statement.
    """

    node_id: HexId
    department: Identifier
    term: Natural
    one: ProposalPart
    other: ProposalPart


AccusationPart: TypeAlias = CheckpointsPart | ProposalsPart


class AdmissionPart(JsonObject, frozen=True):
    """Proof that a department operates a node (`audit.evidence.admissions`).

    Attributes:
        leaves: The leaves of the department's or the founders' records that admitted the node.
    """

    node_id: HexId
    leaves: Annotated[tuple[bytes, ...], Meta(min_length=1, max_length=ADMISSION_RECORDS_MAX)]


class Evidence(JsonObject, frozen=True):
    """An evidence file.

    Attributes:
        admissions: Admission proofs of the accused nodes that are not in the genesis, sorted by
            node id.
        accused: The accusations, unique and sorted by node id, then kind.
    """

    format: Literal["concordat/evidence/1"]
    ledger_id: HexId
    admissions: Annotated[tuple[AdmissionPart, ...], Meta(max_length=ACCUSED_MAX)]
    accused: Annotated[tuple[AccusationPart, ...], Meta(min_length=1, max_length=ACCUSED_MAX)]

    def to_json(self) -> bytes:
        """Encode the file as canonical JSON."""
        return encode_canonical_json(self)


@dataclass(frozen=True, slots=True)
class AccusedNode:
    """A node that signed two conflicting statements.

    Attributes:
        voter: Whether the node is a voter in the genesis.
        sentences: The accusation in plain English.
        vouched_by: For a department that is not in the genesis, the founders that attribute the
            node to it.
        fingerprint: For such a department, the fingerprint of the enrolment that the founders
            admitted, which should be confirmed with the department.
    """

    department: str
    node_id: NodeId
    voter: bool
    kind: str
    sentences: tuple[str, ...]
    vouched_by: tuple[str, ...] = ()
    fingerprint: str = ""


@dataclass(frozen=True, slots=True)
class VerifiedEvidence:
    """What a verified evidence file establishes.

    Attributes:
        unconfirmed: Nodes whose keys signed conflicting statements, but may have been discarded.
        anchor: The highest trust anchor, once `confirm` has been called.
    """

    ledger_id: bytes
    fingerprint: str
    accused: tuple[AccusedNode, ...]
    unconfirmed: tuple[AccusedNode, ...] = ()
    anchor: Anchor | None = None

    def confirm(self, anchors: Sequence[Anchor]) -> VerifiedEvidence:
        """Return a copy that accuses only nodes that are voters at each of these anchors.

        A genesis excludes nobody, because nodes may have been admitted since.
        """
        accused = self.accused
        for anchor in anchors:
            if anchor.checkpoint is not None and anchor.voters is not None:
                nodes = {*anchor.voters.voters, *anchor.voters.incoming}
                accused = tuple(entry for entry in accused if entry.node_id in nodes)
        return replace(
            self,
            accused=accused,
            unconfirmed=tuple(entry for entry in self.accused if entry not in accused),
            anchor=max(anchors, key=lambda anchor: anchor.height),
        )

    @property
    def departments(self) -> tuple[str, ...]:
        """The departments whose own records prove that their nodes equivocated."""
        return tuple(sorted({node.department for node in self.accused if not node.vouched_by}))

    @property
    def vouched_departments(self) -> tuple[str, ...]:
        """Accused departments that only founders identify. The founders could be lying instead."""
        return tuple(sorted({node.department for node in self.accused if node.vouched_by}))

    def facts(self) -> dict[str, Any]:
        """Return the result as JSON values."""
        return {
            "departments": list(self.departments),
            "vouched": list(self.vouched_departments),
            "accused": [
                {
                    "department": entry.department,
                    "node_id": entry.node_id.hex(),
                    "voter": entry.voter,
                    "kind": entry.kind,
                    "statement": list(entry.sentences),
                    "vouched_by": list(entry.vouched_by),
                    "fingerprint": entry.fingerprint,
                }
                for entry in self.accused
            ],
        }


def build_evidence_file(
    equivocations: Sequence[Equivocation],
    genesis: GenesisFile,
    signatories: Signatories | None = None,
) -> bytes:
    """Build and verify the evidence file for one or more equivocations.

    Args:
        signatories: Those that were used to find the equivocations; by default the nodes of the
            genesis.

    Raises:
        InvalidProof: The resulting file does not verify.
    """
    signatories = signatories or genesis_signatories(genesis.genesis)
    admissions = {
        equivocation.node_id: signatories[equivocation.node_id].admission
        for equivocation in equivocations
        if signatories[equivocation.node_id].admission
    }
    parts = sorted(
        (
            _to_accusation_part(equivocation, signatories[equivocation.node_id])
            for equivocation in equivocations
        ),
        key=_accusation_sort_key,
    )
    evidence = Evidence(
        format=FORMAT,
        ledger_id=genesis.ledger_id.hex(),
        admissions=tuple(
            AdmissionPart(node_id.hex(), leaves) for node_id, leaves in sorted(admissions.items())
        ),
        accused=tuple(parts),
    )
    data = evidence.to_json()
    check_evidence(data, genesis)
    return data


def check_evidence(data: bytes, genesis: GenesisFile) -> VerifiedEvidence:
    """Verify an evidence file, and return the accusations that it proves.

    Args:
        genesis: The genesis file of the ledger that the evidence is about, or of a successor.

    Raises:
        InvalidProof: The file is malformed, or any of its accusations is invalid.
        NewerVersion: Only a later version can tell.
    """
    try:
        evidence = parse_evidence(data)
    except NewerFormatVersion as newer:
        if newer.known is not None:
            _verify_evidence(newer.known, genesis)
        raise
    return _verify_evidence(evidence, genesis)


def _verify_evidence(evidence: Evidence, genesis: GenesisFile) -> VerifiedEvidence:
    with as_invalid_proof():
        genesis.check()
        ledgers = {file.ledger_id.hex(): file for file in genesis.lineage}
        genesis = ledgers.get(evidence.ledger_id, genesis)
        check_genesis(genesis.genesis)
    if evidence.ledger_id != genesis.ledger_id.hex():
        raise InvalidProof(
            "evidence",
            "it is about a ledger that does not belong to this genesis file",
            remedy="Use that ledger's genesis file, and confirm its fingerprint.",
        )
    keys = [_accusation_sort_key(part) for part in evidence.accused]
    if keys != sorted(set(keys)):
        raise InvalidProof("evidence", "the accused are not sorted and unique")
    signatories = _verify_admissions(evidence, genesis)
    return VerifiedEvidence(
        genesis.ledger_id,
        genesis.fingerprint,
        tuple(_verify_accusation(part, genesis, signatories) for part in evidence.accused),
    )


def _verify_admissions(evidence: Evidence, genesis: GenesisFile) -> Signatories:
    """Return the nodes of the genesis, plus the accused nodes that the file's admissions add."""
    signatories = genesis_signatories(genesis.genesis)
    admitted_ids = [part.node_id for part in evidence.admissions]
    accused = {part.node_id for part in evidence.accused}
    if admitted_ids != sorted(set(admitted_ids)) or not accused.issuperset(admitted_ids):
        raise InvalidProof(
            "evidence", "its admissions must be sorted, unique and for accused nodes"
        )
    for part in evidence.admissions:
        node_id = bytes.fromhex(part.node_id)
        with as_invalid_proof():
            signatory = verify_admission(part.leaves, genesis).get(node_id)
        if signatory is None or node_id in signatories:
            raise InvalidProof("evidence", f"the admission for node {part.node_id} is invalid")
        signatories[node_id] = signatory
    return signatories


def parse_evidence(data: bytes) -> Evidence:
    """Parse an evidence file without verifying it. Raises InvalidProof if it is malformed."""
    return decode_canonical_json(data, Evidence, what="evidence", bytes_max=EVIDENCE_BYTES_MAX)


def _accusation_sort_key(part: AccusationPart) -> tuple[str, str]:
    return part.node_id, "checkpoints" if isinstance(part, CheckpointsPart) else "proposals"


def _to_accusation_part(equivocation: Equivocation, signatory: Signatory) -> AccusationPart:
    node_id = equivocation.node_id.hex()
    if isinstance(equivocation, ProposalPair):
        one, other = sorted(
            (equivocation.one, equivocation.other),
            key=lambda signed: (signed.index, signed.statement),
        )
        return ProposalsPart(
            node_id,
            signatory.department,
            one.term,
            _to_proposal_part(one),
            _to_proposal_part(other),
        )
    first, second = sorted((equivocation.one, equivocation.other), key=CheckpointSignature.sort_key)
    return CheckpointsPart(
        node_id,
        signatory.department,
        _to_checkpoint_part(first),
        _to_checkpoint_part(second),
        equivocation.path,
    )


def _to_checkpoint_part(signed: CheckpointSignature) -> CheckpointPart:
    checkpoint, cosignature = signed.checkpoint, signed.cosignature
    return CheckpointPart(
        checkpoint.height,
        checkpoint.tree_size,
        checkpoint.root,
        cosignature.timestamp_s,
        cosignature.signature,
    )


def _to_proposal_part(signed: ProposalSignature) -> ProposalPart:
    return ProposalPart(signed.index, signed.previous_hash, signed.digest, signed.signature)


def _verify_accusation(
    part: AccusationPart, genesis: GenesisFile, signatories: Signatories
) -> AccusedNode:
    node_id = bytes.fromhex(part.node_id)
    signatory = signatories.get(node_id)
    if signatory is None or signatory.department != part.department:
        raise InvalidProof("evidence", f"{part.department} is not responsible for {part.node_id}")
    equivocation = _to_equivocation(part, node_id, genesis.ledger_id)
    if _to_accusation_part(equivocation, signatory) != part:
        raise InvalidProof("evidence", "a pair is not in canonical order")
    if not is_proven(equivocation, signatory):
        raise InvalidProof("evidence", f"it does not prove that {part.department} equivocated")
    if isinstance(equivocation, CheckpointPair):
        needs_path = not are_conflicting(equivocation.one.checkpoint, equivocation.other.checkpoint)
        if not needs_path and equivocation.path:
            raise InvalidProof("evidence", "it contains an unnecessary consistency path")
    return AccusedNode(
        signatory.department,
        node_id,
        node_id in genesis.genesis.voters,
        "checkpoints" if isinstance(part, CheckpointsPart) else "proposals",
        (*_describe_accusation(part), *_describe_vouching_founders(signatory)),
        signatory.vouched_by,
        signatory.fingerprint,
    )


def _describe_vouching_founders(signatory: Signatory) -> tuple[str, ...]:
    if not signatory.vouched_by:
        return ()
    return (
        f"The node joined with the enrolment of fingerprint {signatory.fingerprint}, which "
        f"{', '.join(signatory.vouched_by)} admitted as {signatory.department}.",
        f"Confirm the fingerprint with {signatory.department} by telephone: if it is not theirs, "
        "the founders who admitted it used a false name.",
    )


def _to_equivocation(part: AccusationPart, node_id: NodeId, ledger_id: bytes) -> Equivocation:
    if isinstance(part, ProposalsPart):
        one, other = (
            ProposalSignature(
                ledger_id,
                node_id,
                part.term,
                signed.index,
                signed.previous_hash,
                signed.digest,
                signed.signature,
            )
            for signed in (part.one, part.other)
        )
        return ProposalPair(one, other)
    first, second = (
        CheckpointSignature(
            Checkpoint(ledger_id, signed.height, signed.tree_size, signed.root),
            Cosignature(node_id, signed.timestamp_s, signed.signature),
        )
        for signed in (part.one, part.other)
    )
    return CheckpointPair(first, second, part.path)


def _describe_accusation(part: AccusationPart) -> tuple[str, ...]:
    if isinstance(part, ProposalsPart):
        one, other = part.one, part.other
        if one.index == other.index:
            conflict = f"two different entries for index {one.index}"
        else:
            conflict = (
                f"an entry for index {other.index} that does not extend its own previous entry"
            )
        return (
            f"{part.department} (node {part.node_id}) led term {part.term} and signed {conflict}.",
        )
    first, second = part.one, part.other
    explanation = (
        "The larger tree has a different root at the smaller size."
        if part.path
        else "No single ledger can contain both."
    )
    return (
        f"{part.department} (node {part.node_id}) signed two ledgers:",
        f"height {first.height}, {first.tree_size} leaves, root {first.root.hex()};",
        f"height {second.height}, {second.tree_size} leaves, root {second.root.hex()}.",
        explanation,
    )
