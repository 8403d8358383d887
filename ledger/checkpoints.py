"""Checkpoints, one for each executed block, and the certificates that enough signatures make.

    concordat/<ledger id, hex>            the origin (c2sp.org/tlog-checkpoint)
    <tree size, decimal>
    <root hash, base64>
    height <height, decimal>              an extension line

Each node signs as a C2SP cosigner (c2sp.org/tlog-cosignature). Its signature covers the line
"cosignature/v1", a line "time <Unix seconds>" and the checkpoint. Its key name is
`<origin>/<node id, hex>`. The node id is the public key that checks the signature.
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
from ledger.signatures import verify
from ledger.types import HASH_BYTES, Hash, Natural, NodeId, Positive, Signature, TreeSize

ORIGIN_PREFIX = "concordat/"


def origin(ledger_id: bytes) -> str:
    """Return the ledger's name for transparency-log tools."""
    return ORIGIN_PREFIX + ledger_id.hex()


class Checkpoint(msgspec.Struct, frozen=True):
    """The tree at the end of the block at `height`: its size, ≥ 1, and its root, 32 bytes."""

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
    """A node's signature on a checkpoint, made at `timestamp_s` (Unix seconds) by its clock."""

    node_id: NodeId
    timestamp_s: Natural
    signature: Signature


class SignedCheckpoint(Format, frozen=True):
    """A node's own signature on the checkpoint at the end of a block, as it sends and stores it."""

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
    """Read the checkpoint of any Concordat ledger from its text. Raises Malformed."""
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
    except (ValueError, binascii.Error):
        raise Malformed("checkpoint", "a line is unreadable") from None
    if (
        checkpoint.body() != text
        or len(checkpoint.ledger_id) != HASH_BYTES
        or len(checkpoint.root) != HASH_BYTES
        or not 0 < checkpoint.height < 2**63
        or not 0 < checkpoint.tree_size < 2**63
    ):
        raise Malformed("checkpoint", "it is not the one accepted spelling")
    return checkpoint


def cosignature_message(checkpoint: Checkpoint, timestamp_s: int) -> bytes:
    """Return the bytes that a node signs (c2sp.org/tlog-cosignature, Ed25519)."""
    return f"cosignature/v1\ntime {timestamp_s}\n".encode("ascii") + checkpoint.body()


def check_cosignature(checkpoint: Checkpoint, cosignature: Cosignature) -> bool:
    """Return True if the named node signed this checkpoint."""
    message = cosignature_message(checkpoint, cosignature.timestamp_s)
    return verify(cosignature.node_id, message, cosignature.signature)


def cosigner_name(ledger_id: bytes, node_id: NodeId) -> str:
    """Return the key name of a node's signature on a note."""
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
    """Read a checkpoint and its nodes' cosignatures from a note. Lines of other keys are skipped.

    No signature is checked. Raises Malformed if the text is no checkpoint.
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


def contradict(one: Checkpoint, other: Checkpoint, path: Sequence[bytes] = ()) -> bool:
    """Return True if no single ledger can have both checkpoints.

    They contradict each other if heights or sizes are equal and the rest differs, or if the higher
    one has no larger tree (every block adds its own header). They also do if `path`, a consistency
    path from the smaller size, leads into the larger root but to another root at the smaller size.
    A path that does not lead into the larger root proves nothing.
    """
    if one.ledger_id != other.ledger_id or one == other:
        return False
    if (one.height < other.height) is not (one.tree_size < other.tree_size) or (
        one.height == other.height or one.tree_size == other.tree_size
    ):
        return True
    small, large = (one, other) if one.tree_size < other.tree_size else (other, one)
    if not path:
        return False
    return _other_old_root(small, large, path)


def _other_old_root(small: Checkpoint, large: Checkpoint, path: Sequence[bytes]) -> bool:
    """Return True if `path` ends in `large`'s root but starts at another old root than `small`'s.

    If the old tree is one complete subtree, its root is itself the first hash of the path, so the
    path has to be given in full: path[0] is then the true old root.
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


# Certificates: signatures of enough voters on a checkpoint. They prove it and all before it.
#
#     certificate = [ledger id, height, tree size, root, [[node id, timestamp, signature] …]]
#
# A certificate does not name the voters that had to sign it. Its checker derives them from genesis
# and each change of voters since (`required_sets`). A ledger is valid only up to its first block
# that changes voters and has no certificate.
#
# Only `signatures_needed` says how many signatures a set of voters needs. Genesis says how many
# voters may lie (`Genesis.lying_voters`). Two certificates that contradict each other would share
# more signers than that. So an honest voter would have signed both, and none does.

CERTIFICATE_BYTES_MAX = 64 * 1024
"""Limit of a certificate, in bytes."""

SIGNERS_MAX = 128
"""Limit of the signatures in one certificate: two sets of voters."""


class Certificate(Format, frozen=True):
    """The signatures on one checkpoint.

    height, tree_size, root: the checkpoint's. signers: the cosignatures, sorted by node id, each
    node once.
    """

    ledger_id: Hash
    height: Positive
    tree_size: Positive
    root: Hash
    signers: Annotated[tuple[Cosignature, ...], Meta(min_length=1, max_length=SIGNERS_MAX)]

    @classmethod
    def of(cls, checkpoint: Checkpoint, cosignatures: Sequence[Cosignature]) -> "Certificate":
        """Make the certificate of a checkpoint and its cosignatures, given in any order."""
        return cls(
            ledger_id=checkpoint.ledger_id,
            height=checkpoint.height,
            tree_size=checkpoint.tree_size,
            root=checkpoint.root,
            signers=tuple(sorted(cosignatures, key=lambda entry: entry.node_id)),
        )

    @property
    def checkpoint(self) -> Checkpoint:
        """The checkpoint that the signatures are on."""
        return Checkpoint(self.ledger_id, self.height, self.tree_size, self.root)

    @property
    def median_s(self) -> int:
        """The median of the signers' clocks, in Unix seconds. Of two it is the later one."""
        return sorted(entry.timestamp_s for entry in self.signers)[len(self.signers) // 2]

    def to_bytes(self) -> bytes:
        """Return the certificate as it is stored and sent."""
        return encode(self)

    def to_note(self) -> Note:
        """Return the certificate as a signed note for transparency-log tools."""
        return to_note(self.checkpoint, self.signers)


_CERTIFICATE: Decoder[Certificate] = Decoder(
    Certificate, what="certificate", bytes_max=CERTIFICATE_BYTES_MAX
)


def parse_certificate(data: bytes) -> Certificate:
    """Read a certificate. Only its format is checked. Raises Malformed."""
    return _CERTIFICATE.decode(data)


def certificate_from_note(note: Note) -> Certificate:
    """Make a certificate of a note with all nodes' signatures on it. Raises Malformed."""
    checkpoint, cosignatures = from_note(note)
    return Certificate.of(checkpoint, cosignatures)


def signatures_needed(voters: int, *, lying_voters: int) -> int:
    """Return the number of voters of one set that have to sign a block.

    That is more than (voters + lying_voters) / 2. voters: size of the set. lying_voters: voters
    that may lie, as genesis says; 0 ≤ lying_voters < voters. Any two groups of this size share more
    than lying_voters voters.
    """
    return (voters + lying_voters) // 2 + 1


def required_sets(before: VoterSets, after: VoterSets) -> tuple[tuple[NodeId, ...], ...]:
    """Return the sets of voters that each have to sign a block with `signatures_needed`, each once.

    before, after: the voters in force before and after the block. Without the old voters'
    signatures anybody could replace them. Without the new voters' signatures nobody might be able
    to continue the ledger.
    """
    return tuple(dict.fromkeys(before.sets() + after.sets()))


def check_form(
    certificate: Certificate,
    *,
    ledger_id: bytes,
    voter_sets: Sequence[Sequence[NodeId]],
    lying_voters: int,
) -> None:
    """Check all of a certificate but its signatures. Raises CertificateRefused.

    voter_sets: the sets that each have to have signed; none may be empty.
    lying_voters: of genesis.
    """
    if certificate.ledger_id != ledger_id:
        raise CertificateRefused("certificate", "it is another ledger's")
    signers = [entry.node_id for entry in certificate.signers]
    if signers != sorted(set(signers)):
        raise CertificateRefused("certificate", "its signers are not sorted and unique")
    if not voter_sets or not all(voter_sets):
        raise CertificateRefused("certificate", "there are no voters to judge it by")
    present = frozenset(signers)
    if not present.issubset(node_id for voters in voter_sets for node_id in voters):
        raise CertificateRefused("certificate", "a signer does not vote on this block")
    for voters in voter_sets:
        signed = sum(node_id in present for node_id in voters)
        needed = signatures_needed(len(voters), lying_voters=lying_voters)
        if signed < needed:
            raise CertificateRefused(
                "certificate", f"{signed} of {len(voters)} voters signed, {needed} have to"
            )


def check_certificate(
    certificate: Certificate,
    *,
    ledger_id: bytes,
    voter_sets: Sequence[Sequence[NodeId]],
    lying_voters: int,
) -> None:
    """Check that these voters have certified this ledger. Raises CertificateRefused.

    voter_sets, lying_voters: as in `check_form`.
    """
    check_form(certificate, ledger_id=ledger_id, voter_sets=voter_sets, lying_voters=lying_voters)
    for cosignature in certificate.signers:
        if not check_cosignature(certificate.checkpoint, cosignature):
            raise CertificateRefused(
                "certificate", f"the signature of {cosignature.node_id.hex()[:16]}… does not fit"
            )
