"""Stores evidence of misbehaviour (`ledger.evidence`), which is durable with the next batch.

One proof is enough, so only a few are stored per accused node. A node that misbehaves often can
neither fill the disk nor displace evidence against others.
"""

from consensus import LogEntry as RaftEntry
from consensus.ready import Equivocation, ReplacementRefused
from consensus.ready import Evidence as ConsensusEvidence
from ledger import evidence, store_keys
from ledger.errors import Malformed
from ledger.types import NodeId
from node.alarms import Alarm
from node.replication.replica.errors import StoreCorrupt
from node.replication.replica.ports import StoreReader
from node.replication.replica.write_buffer import WriteBuffer

EVIDENCE_PER_NODE_MAX = 4
"""Maximum number of stored proofs of one type against one node."""

_NO_NODE = b""


class EvidenceLog:
    """Evidence in the store, numbered from 0."""

    __slots__ = ("_buffer", "_count", "_counts_by_accused")

    def __init__(self, buffer: WriteBuffer, store: StoreReader) -> None:
        """Count the stored evidence. Raises StoreCorrupt if some of it is unreadable."""
        self._buffer = buffer
        self._count = 0
        self._counts_by_accused: dict[tuple[type, NodeId], int] = {}
        for _, value in store.scan(store_keys.EVIDENCE, bytes([store_keys.EVIDENCE[0] + 1])):
            try:
                self._increment_counts(evidence.parse_evidence(value))
            except Malformed as error:
                raise StoreCorrupt(f"evidence {self._count} is unreadable: {error}") from None

    def add(self, proof: evidence.Evidence) -> Alarm | None:
        """Store evidence and return its alarm, or None if the limit for its type is reached."""
        accused = _accused_node(proof)
        if self._counts_by_accused.get((type(proof), accused), 0) >= EVIDENCE_PER_NODE_MAX:
            return None
        data = evidence.evidence_bytes(proof)
        self._buffer.put(store_keys.evidence_key(self._count), data)
        self._increment_counts(proof)
        return _alarm_for(proof)

    def _increment_counts(self, proof: evidence.Evidence) -> None:
        key = (type(proof), _accused_node(proof))
        self._counts_by_accused[key] = self._counts_by_accused.get(key, 0) + 1
        self._count += 1


def from_consensus(proof: ConsensusEvidence) -> evidence.Evidence:
    """Convert evidence from consensus to its stored form."""
    retained = _signed_proposal(proof.kept, proof.previous_hash_kept)
    refused = _signed_proposal(proof.refused, proof.previous_hash_refused)
    match proof:
        case Equivocation():
            return evidence.ProposedTwice(retained, refused)
        case ReplacementRefused():
            return evidence.CommittedReplaced(proof.sender, retained, refused)


def _signed_proposal(entry: RaftEntry, previous_hash: bytes) -> evidence.SignedProposal:
    return evidence.SignedProposal(
        term=entry.term,
        index=entry.index,
        previous_hash=previous_hash,
        data=entry.data,
        proposer=entry.proposer,
        signature=entry.signature,
    )


def _accused_node(proof: evidence.Evidence) -> NodeId:
    match proof:
        case evidence.ProposedTwice():
            return proof.refused.proposer
        case evidence.CommittedReplaced():
            return proof.sender
        case evidence.SignedTwice() | evidence.SignedOther():
            return proof.node_id
        case evidence.CertifiedOther():
            return _NO_NODE


def _alarm_for(proof: evidence.Evidence) -> Alarm:
    name = _accused_node(proof).hex()[:16]
    match proof:
        case evidence.ProposedTwice():
            index = proof.refused.index
            detail = (
                f"node {name}… signed two logs in one term that diverge at or before index {index}"
            )
        case evidence.CommittedReplaced():
            detail = (
                f"the log of leader {name}… is missing the entry committed here at index "
                f"{proof.kept.index}: some voter is Byzantine, not necessarily the leader"
            )
        case evidence.SignedTwice():
            detail = f"node {name}… signed two checkpoints at the same height"
        case evidence.SignedOther():
            detail = f"node {name}… signed a different block than this node executed"
        case evidence.CertifiedOther():
            detail = "a certificate contradicts this node's ledger"
    return Alarm(type(proof).__name__, detail)
