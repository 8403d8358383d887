"""Checkpoints (one per executed block) and certificates (a quorum of signatures on one).

    concordat/<ledger id, hex>            the origin (c2sp.org/tlog-checkpoint)
    <tree size, decimal>
    <root hash, base64>
    height <height, decimal>              an extension line

Each node signs as a C2SP cosigner (c2sp.org/tlog-cosignature). The signature covers the line
"cosignature/v1", a line "time <Unix seconds>" and the checkpoint. The key name is
`<origin>/<node id, hex>`. The node id is the public key that verifies the signature.
"""

import base64
import binascii
from collections.abc import Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from ledger.blocks import VoterSets
from ledger.codec import Decoder, Format, encode
from ledger.errors import CertificateRefused, Malformed, ProofMismatch
from ledger.notes import COSIGNATURE_TYPE, Note, NoteSignature, key_id
from ledger.proofs import roots_from_consistency
from ledger.signatures import is_valid_signature
from ledger.types import HASH_BYTES, Hash, Natural, NodeId, Positive, Signature, TreeSize

ORIGIN_PREFIX = "concordat/"


def origin(ledger_id: bytes) -> str:
    """Return the origin line, which identifies the ledger to transparency-log tools."""
    return ORIGIN_PREFIX + ledger_id.hex()


class Checkpoint(msgspec.Struct, frozen=True):
    """The Merkle tree's size (≥ 1) and root (32 bytes) at the end of the block at `height`."""

    ledger_id: bytes
    height: int
    tree_size: int
    root: bytes

    def body(self) -> bytes:
        """Return the checkpoint's text, which ends in a line feed."""
        root = base64.b64encode(self.root).decode("ascii")
        return (
            f"{origin(self.ledger_id)}\n{self.tree_size}\n{root}\nheight {self.height}\n"
        ).encode("ascii")


class Cosignature(Format, frozen=True):
    """A node's signature on a checkpoint, created at `timestamp_s` (Unix seconds) by its clock."""

    node_id: NodeId
    timestamp_s: Natural
    signature: Signature


class SignedCheckpoint(Format, frozen=True):
    """A node's own signature on a block's checkpoint, in the form that it sends and stores."""

    height: Positive
    tree_size: Positive
    root: Hash
    timestamp_s: Natural
    signature: Signature

    def checkpoint(self, ledger_id: bytes) -> Checkpoint:
        """Return the checkpoint that the node signed."""
        return Checkpoint(ledger_id, self.height, self.tree_size, self.root)


SIGNED_CHECKPOINT: Decoder[SignedCheckpoint] = Decoder(
    SignedCheckpoint, what="signed checkpoint", bytes_max=1024
)


def parse_checkpoint(text: bytes) -> Checkpoint:
    """Parse the checkpoint of any Concordat ledger. Raises Malformed."""
    try:
        lines = text.decode("ascii").split("\n")
    except UnicodeDecodeError:
        raise Malformed("checkpoint", "it is not ASCII") from None
    if len(lines) != 5 or lines[4] or not lines[3].startswith("height "):
        raise Malformed("checkpoint", "it needs origin, size, root and height, a line each")
    try:
        checkpoint = Checkpoint(
            ledger_id=bytes.fromhex(lines[0].removeprefix(ORIGIN_PREFIX)),
            height=int(lines[3].removeprefix("height ")),
            tree_size=int(lines[1]),
            root=base64.b64decode(lines[2], validate=True),
        )
    except ValueError, binascii.Error:
        raise Malformed("checkpoint", "a line is unreadable") from None
    if (
        checkpoint.body() != text
        or len(checkpoint.ledger_id) != HASH_BYTES
        or len(checkpoint.root) != HASH_BYTES
        or not 0 < checkpoint.height < 2**63
        or not 0 < checkpoint.tree_size < 2**63
    ):
        raise Malformed("checkpoint", "it is not canonically encoded")
    return checkpoint


def cosignature_message(checkpoint: Checkpoint, timestamp_s: int) -> bytes:
    """Return the bytes that a node signs (c2sp.org/tlog-cosignature, Ed25519)."""
    return f"cosignature/v1\ntime {timestamp_s}\n".encode("ascii") + checkpoint.body()


def is_valid_cosignature(checkpoint: Checkpoint, cosignature: Cosignature) -> bool:
    """Return True if the cosignature is the specified node's valid signature on the checkpoint."""
    message = cosignature_message(checkpoint, cosignature.timestamp_s)
    return is_valid_signature(cosignature.node_id, message, cosignature.signature)


def cosigner_name(ledger_id: bytes, node_id: NodeId) -> str:
    """Return the key name under which a node signs notes."""
    return f"{origin(ledger_id)}/{node_id.hex()}"


def to_note(checkpoint: Checkpoint, cosignatures: Sequence[Cosignature]) -> Note:
    """Return the checkpoint and its cosignatures as a note for transparency-log tools."""
    lines = []
    for entry in cosignatures:
        name = cosigner_name(checkpoint.ledger_id, entry.node_id)
        raw = entry.timestamp_s.to_bytes(8, "big") + entry.signature
        lines.append(NoteSignature(name, key_id(name, COSIGNATURE_TYPE, entry.node_id), raw))
    return Note(checkpoint.body(), tuple(lines))


def from_note(note: Note) -> tuple[Checkpoint, tuple[Cosignature, ...]]:
    """Extract the checkpoint and the nodes' cosignatures from a note, skipping lines of other keys.

    Signatures are not verified. Raises Malformed if the note's text is not a checkpoint.
    """
    checkpoint = parse_checkpoint(note.text)
    prefix = origin(checkpoint.ledger_id) + "/"
    cosignatures = []
    for line in note.signatures:
        if not line.key_name.startswith(prefix) or len(line.signature) != 72:
            continue
        try:
            node_id = bytes.fromhex(line.key_name.removeprefix(prefix))
        except ValueError:
            continue
        if (
            line.key_name == cosigner_name(checkpoint.ledger_id, node_id)
            and key_id(line.key_name, COSIGNATURE_TYPE, node_id) == line.key_id
        ):
            timestamp_s = int.from_bytes(line.signature[:8], "big")
            if timestamp_s >= 2**63:
                continue
            cosignatures.append(Cosignature(node_id, timestamp_s, line.signature[8:]))
    return checkpoint, tuple(cosignatures)


def are_conflicting(first: Checkpoint, second: Checkpoint, path: Sequence[bytes] = ()) -> bool:
    """Return True if the two checkpoints cannot belong to the same history (a fork).

    They conflict if their heights or tree sizes are equal but the rest differs, or if the higher
    one does not have the larger tree (every block adds at least its header). They also conflict if
    `path`, a consistency proof from the smaller size, yields the larger root but a different root
    at the smaller size. A path that does not yield the larger root proves nothing.
    """
    if first.ledger_id != second.ledger_id or first == second:
        return False
    if (first.height < second.height) is not (first.tree_size < second.tree_size) or (
        first.height == second.height or first.tree_size == second.tree_size
    ):
        return True
    small, large = (first, second) if first.tree_size < second.tree_size else (second, first)
    if not path:
        return False
    return _proves_different_old_root(small, large, path)


def _proves_different_old_root(small: Checkpoint, large: Checkpoint, path: Sequence[bytes]) -> bool:
    """Return True if `path` yields the root of `large` but an old root other than that of `small`.

    If the old tree is a complete subtree, RFC 9162 omits its root from the proof. Here the path
    must include it: path[0] is then the true old root.
    """
    complete = small.tree_size & (small.tree_size - 1) == 0
    start, rest = (path[0], path[1:]) if complete else (small.root, path)
    try:
        old_root, new_root = roots_from_consistency(
            old_size=TreeSize(small.tree_size),
            old_root=start,
            new_size=TreeSize(large.tree_size),
            proof=rest,
        )
    except ProofMismatch:
        return False
    return new_root == large.root and old_root != small.root


# Certificates. A certificate proves its checkpoint and all history before it.
#
#     certificate = [ledger id, height, tree size, root, [[node id, timestamp, signature] …]]
#
# A certificate does not list the voters that were required to sign. The verifier derives them from
# genesis and every later change of voters (`required_sets`). A ledger is valid only up to its first
# block that changes the voters and has no certificate.
#
# `signatures_needed` is the only definition of the quorum size. Genesis sets how many Byzantine
# voters are tolerated (`Genesis.byzantine_voters`). Two conflicting certificates would have more
# signers than that in common, so an honest voter would have had to sign both.

CERTIFICATE_BYTES_MAX = 64 * 1024
"""Maximum size of a certificate."""

SIGNERS_MAX = 128
"""Maximum number of signatures in one certificate: two full voter sets."""


class Certificate(Format, frozen=True):
    """A quorum of voters' signatures on one checkpoint.

    Attributes:
        height: Height of the checkpoint.
        tree_size: Tree size of the checkpoint.
        root: Merkle tree root of the checkpoint.
        signers: The cosignatures, sorted by node id, at most one per node.
    """

    ledger_id: Hash
    height: Positive
    tree_size: Positive
    root: Hash
    signers: Annotated[tuple[Cosignature, ...], Meta(min_length=1, max_length=SIGNERS_MAX)]

    @classmethod
    def of(cls, checkpoint: Checkpoint, cosignatures: Sequence[Cosignature]) -> Certificate:
        """Build a certificate from a checkpoint and its cosignatures, given in any order."""
        return cls(
            ledger_id=checkpoint.ledger_id,
            height=checkpoint.height,
            tree_size=checkpoint.tree_size,
            root=checkpoint.root,
            signers=tuple(sorted(cosignatures, key=lambda entry: entry.node_id)),
        )

    @property
    def checkpoint(self) -> Checkpoint:
        """The signed checkpoint."""
        return Checkpoint(self.ledger_id, self.height, self.tree_size, self.root)

    @property
    def median_s(self) -> int:
        """The median of the signers' timestamps, in Unix seconds (the upper median if even)."""
        return sorted(entry.timestamp_s for entry in self.signers)[len(self.signers) // 2]

    def to_bytes(self) -> bytes:
        """Encode the certificate for storage and transmission."""
        return encode(self)

    def to_note(self) -> Note:
        """Return the certificate as a signed note for transparency-log tools."""
        return to_note(self.checkpoint, self.signers)


_CERTIFICATE: Decoder[Certificate] = Decoder(
    Certificate, what="certificate", bytes_max=CERTIFICATE_BYTES_MAX
)


def parse_certificate(data: bytes) -> Certificate:
    """Parse a certificate, validating only its encoding. Raises Malformed."""
    return _CERTIFICATE.decode(data)


def certificate_from_note(note: Note) -> Certificate:
    """Build a certificate from all node signatures on a note. Raises Malformed."""
    checkpoint, cosignatures = from_note(note)
    return Certificate.of(checkpoint, cosignatures)


def signatures_needed(voters: int, *, byzantine_voters: int) -> int:
    """Return the quorum size for certificates: more than (voters + byzantine_voters) / 2.

    Any two quorums of this size have more than `byzantine_voters` voters in common.

    Args:
        voters: Size of the voter set.
        byzantine_voters: Number of Byzantine voters that genesis tolerates, 0 ≤ byzantine_voters <
            voters.
    """
    return (voters + byzantine_voters) // 2 + 1


def required_sets(before: VoterSets, after: VoterSets) -> tuple[tuple[NodeId, ...], ...]:
    """Return the distinct voter sets that must each sign a block with a quorum.

    Without the old voters' signatures, anyone could replace them. Without the new voters'
    signatures, the ledger might be left with no one able to extend it.

    Args:
        before: The voters in effect before the block.
        after: The voters in effect after it.
    """
    return tuple(dict.fromkeys(before.sets() + after.sets()))


def check_signers(
    certificate: Certificate,
    *,
    ledger_id: bytes,
    voter_sets: Sequence[Sequence[NodeId]],
    byzantine_voters: int,
) -> None:
    """Validate a certificate's ledger id, signers and quorums, without verifying signatures.

    Args:
        voter_sets: The sets that must each have signed with a quorum. None may be empty.
        byzantine_voters: The value set by genesis.

    Raises:
        CertificateRefused: The certificate is invalid.
    """
    if certificate.ledger_id != ledger_id:
        raise CertificateRefused("certificate", "it belongs to another ledger")
    signers = [entry.node_id for entry in certificate.signers]
    if signers != sorted(set(signers)):
        raise CertificateRefused("certificate", "its signers are not sorted and unique")
    if not voter_sets or not all(voter_sets):
        raise CertificateRefused("certificate", "there are no voters to validate it against")
    present = frozenset(signers)
    if not present.issubset(node_id for voters in voter_sets for node_id in voters):
        raise CertificateRefused("certificate", "a signer does not vote on this block")
    for voters in voter_sets:
        signed = sum(node_id in present for node_id in voters)
        needed = signatures_needed(len(voters), byzantine_voters=byzantine_voters)
        if signed < needed:
            raise CertificateRefused(
                "certificate", f"{signed} of {len(voters)} voters signed, {needed} have to"
            )


def check_certificate(
    certificate: Certificate,
    *,
    ledger_id: bytes,
    voter_sets: Sequence[Sequence[NodeId]],
    byzantine_voters: int,
) -> None:
    """Validate a certificate as `check_signers` does, and also verify its signatures.

    Raises:
        CertificateRefused: The certificate is invalid.
    """
    check_signers(
        certificate, ledger_id=ledger_id, voter_sets=voter_sets, byzantine_voters=byzantine_voters
    )
    for cosignature in certificate.signers:
        if not is_valid_cosignature(certificate.checkpoint, cosignature):
            raise CertificateRefused(
                "certificate", f"the signature of {cosignature.node_id.hex()[:16]}… is invalid"
            )
