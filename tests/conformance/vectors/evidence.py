"""Vectors for each kind of evidence, signed with the test consortium's keys."""

from collections.abc import Iterator

from conformance.vectors.plain import Vector, packed
from conformance.vectors.sample import CERTIFICATE, CITY
from ledger.blocks import Entry
from ledger.checkpoints import Checkpoint, cosignature_message
from ledger.codec import encode
from ledger.evidence import (
    CertifiedOther,
    CommittedReplaced,
    ProposedTwice,
    SignedOther,
    SignedProposal,
    SignedText,
    SignedTwice,
)
from ledger.statements import proposal_statement

BYZANTINE = "health"
LOCAL = CERTIFICATE.checkpoint
OTHER = Checkpoint(CITY.ledger_id, LOCAL.height, LOCAL.tree_size, bytes(range(32)))


def _signed_proposal(*, term: int, time_ms: int) -> SignedProposal:
    data = encode(Entry(time_ms, None, ()))
    previous_hash = bytes(31) + b"\x01"
    statement = proposal_statement(
        CITY.ledger_id, term=term, index=7, previous_hash=previous_hash, data=data
    )
    key = CITY.proposal_signer(BYZANTINE)
    node_id = CITY.checkpoint_signer(BYZANTINE).public_key
    return SignedProposal(term, 7, previous_hash, data, node_id, key.sign(statement))


def _signed_checkpoint(checkpoint: Checkpoint) -> SignedText:
    key = CITY.checkpoint_signer(BYZANTINE)
    signature = key.sign(cosignature_message(checkpoint, 1_790_000_020))
    return SignedText(checkpoint.body(), 1_790_000_020, signature)


EVIDENCE = SignedTwice(
    CITY.checkpoint_signer(BYZANTINE).public_key,
    _signed_checkpoint(LOCAL),
    _signed_checkpoint(OTHER),
)


def evidence_vectors() -> Iterator[Vector]:
    """Yield one vector per kind."""
    node_id = CITY.checkpoint_signer(BYZANTINE).public_key
    first, second = _signed_proposal(term=3, time_ms=1), _signed_proposal(term=3, time_ms=2)
    later = _signed_proposal(term=4, time_ms=2)
    certificate = CERTIFICATE.to_bytes()
    yield packed(
        "evidence/proposed-twice",
        "evidence",
        "One leader's two proposals for one term and index.",
        ProposedTwice(first, second),
    )
    yield packed(
        "evidence/committed-replaced",
        "evidence",
        "An entry that replaces a committed one.",
        CommittedReplaced(node_id, first, later),
    )
    yield packed(
        "evidence/signed-twice",
        "evidence",
        "One node's signatures on two checkpoints of one height.",
        EVIDENCE,
    )
    yield packed(
        "evidence/signed-other",
        "evidence",
        "A node's signature on a checkpoint that differs from the local one.",
        SignedOther(node_id, _signed_checkpoint(OTHER), LOCAL.body()),
    )
    yield packed(
        "evidence/certified-other",
        "evidence",
        "A certificate that contradicts the local ledger at the same height.",
        CertifiedOther(certificate, OTHER.body(), (), None),
    )
