"""Evidence of misbehaviour by other nodes. A node stores it permanently for others to evaluate.

    evidence = tagged array: 1 proposed twice, 2 committed replaced, 3 signed twice,
               4 signed other, 5 certified other

`ProposedTwice` and `SignedTwice` prove equivocation on their own: no honest node creates both
signatures. The others record what a node observed, and become proof in combination with another
node's ledger. The *reporting node* is the one that stored the evidence.
"""

from typing import Annotated

from msgspec import Meta

from ledger.blocks import ENTRY_BYTES_MAX
from ledger.codec import Decoder, Format, encode
from ledger.types import Hash, Natural, NodeId, Signature

EVIDENCE_BYTES_MAX = 2 * ENTRY_BYTES_MAX + 4096
"""Maximum size of one piece of evidence: two entries plus their metadata."""

CheckpointText = Annotated[bytes, Meta(max_length=1024)]


class SignedProposal(Format, frozen=True):
    """A Raft entry as its leader proposed and signed it.

    Attributes:
        previous_hash: Hash of the preceding entry, which the signature also covers.
        data: The encoded Entry.
        signature: Signature over the `proposal` statement, by the proposer's proposal key.
    """

    term: Natural
    index: Natural
    previous_hash: Hash
    data: Annotated[bytes, Meta(max_length=ENTRY_BYTES_MAX)]
    proposer: NodeId
    signature: Signature


class SignedText(Format, frozen=True):
    """A node's signature on a checkpoint.

    Attributes:
        text: The four lines of the checkpoint (`ledger.checkpoints`).
        signature: Cosignature by the node's checkpoint key.
    """

    text: CheckpointText
    timestamp_s: Natural
    signature: Signature


class ProposedTwice(Format, frozen=True, tag=1):
    """Proof that a leader signed two conflicting proposals in one term.

    Either both have the same index, or `kept` has the index after `refused` and does not build on
    it.
    """

    kept: SignedProposal
    refused: SignedProposal


class CommittedReplaced(Format, frozen=True, tag=2):
    """An entry that `sender` sent to replace one that the reporting node had already committed.

    Each proposal carries its proposer's signature. If their terms differ, neither proves
    misbehaviour on its own.
    """

    sender: NodeId
    kept: SignedProposal
    refused: SignedProposal


class SignedTwice(Format, frozen=True, tag=3):
    """Proof that a node signed two different checkpoints for one height."""

    node_id: NodeId
    one: SignedText
    other: SignedText


class SignedOther(Format, frozen=True, tag=4):
    """A node's signature on a checkpoint that differs from the reporting node's at that height.

    Attributes:
        ours: The text of the reporting node's own checkpoint at that height.
    """

    node_id: NodeId
    theirs: SignedText
    ours: CheckpointText


class CertifiedOther(Format, frozen=True, tag=5):
    """A certificate that conflicts with the reporting node's ledger and made it stop serving.

    Attributes:
        theirs: The conflicting certificate.
        ours: The text of the reporting node's checkpoint at the old size of `path`, or at the
            certificate's height if there is no path.
        path: RFC 9162 consistency proof from the size of `ours` to the certificate's root.
        our_certificate: The reporting node's latest certificate, if it had one.
    """

    theirs: Annotated[bytes, Meta(max_length=64 * 1024)]
    ours: CheckpointText
    path: Annotated[tuple[Hash, ...], Meta(max_length=128)]
    our_certificate: Annotated[bytes, Meta(max_length=64 * 1024)] | None


Evidence = ProposedTwice | CommittedReplaced | SignedTwice | SignedOther | CertifiedOther

_EVIDENCE: Decoder[Evidence] = Decoder(Evidence, what="evidence", bytes_max=EVIDENCE_BYTES_MAX)


def parse_evidence(data: bytes) -> Evidence:
    """Parse a piece of evidence without verifying its signatures. Raises Malformed."""
    return _EVIDENCE.decode(data)


def evidence_bytes(evidence: Evidence) -> bytes:
    """Encode a piece of evidence for storage."""
    return encode(evidence)
