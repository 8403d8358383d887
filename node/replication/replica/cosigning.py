"""Signs checkpoints, collects peers' cosignatures and assembles certificates.

Every node assembles its own certificates, so no leader can withhold one. A certificate stays in the
store if it is the latest, the last of its day, or for a voter change.

1. A voter signs the checkpoint after each block that it executes: at most one per height, and only
   at increasing heights. The signature is sent only after the batch with it and its block is
   durable. A learner signs the latest block every few seconds, to show its progress. If the
   key is unavailable, the node goes on executing, and later signs what it has missed.
2. A certificate consists of valid signatures on one checkpoint by a quorum of the voters in force
   before its block. If the block changes the voters, a quorum of the new voters must sign too. In a
   joint configuration, each of the two sets needs a quorum. `ledger.checkpoints` defines the
   quorum: a majority, or more if genesis requires it. In that case Raft, which needs only a
   majority, may proceed without certificates.
3. No block above an uncertified voter change is certified before that change is.
4. A certificate covers all earlier blocks, so only signatures at the latest certifiable height are
   worth verifying. A node verifies them once per tick, unless a client is waiting.
5. A valid signature on a different checkpoint than this node executed at that height is evidence of
   misbehaviour. A quorum of them is a certificate that contradicts this node's ledger.

Signatures on blocks that this node has not yet executed are buffered, at most
`SIGNATURES_PER_NODE_MAX` per node. Beyond that the oldest are evicted, since later ones cover them.
Conflicting signatures are held separately, at most `CONFLICTING_PER_NODE_MAX` per node.

A peer's certificate relays the signatures of other nodes. These count only after verification, one
certificate per peer at a time. Otherwise a peer could evict real signatures with forged ones.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import median_high, median_low

import msgspec

from ledger import evidence, store_keys
from ledger.checkpoints import (
    SIGNED_CHECKPOINT,
    Certificate,
    Checkpoint,
    Cosignature,
    SignedCheckpoint,
    cosignature_message,
    parse_certificate,
    required_sets,
    signatures_needed,
)
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.types import Height, NodeId
from node.alarms import Alarm
from node.errors import SignerError
from node.replication.replica.chain import AppendedBlock, Chain
from node.replication.replica.effect_queue import DurableProgress
from node.replication.replica.evidence import EvidenceLog
from node.replication.replica.messages import COSIGNATURES_MAX, Cosignatures
from node.replication.replica.ports import Environment, SignatureJob
from node.replication.replica.write_buffer import WriteBuffer

DAY_S = 86_400

TIMESTAMP_LIMIT_S = 2**53
"""Signatures with this timestamp or later stay out of new certificates.

JavaScript, and so a browser that verifies a certificate, cannot represent such integers exactly.
"""

SIGNATURES_PER_NODE_MAX = 1_024
"""Maximum number of one node's signatures that await execution or a certificate."""

UNCERTIFIED_BLOCKS_MAX = 1_000
"""Backpressure: uncertified blocks at which a leader stops proposing records.

If genesis requires more signatures than a majority, Raft proceeds while certificates wait for a
node that is down. This bounds the backlog. It is less than SIGNATURES_PER_NODE_MAX.
"""

EVICTION_BATCH_SIZE = 64
"""Signatures evicted at a time when the limit is exceeded, so that eviction is rare."""

CONFLICTING_PER_NODE_MAX = 64
"""Maximum number of one node's conflicting signatures. The oldest are evicted."""


class UncertifiedBlock(msgspec.Struct, frozen=True):
    """An executed block without a certificate, and the voter sets that must sign it."""

    checkpoint: Checkpoint
    required_sets: tuple[tuple[NodeId, ...], ...]
    changes_voters: bool


class _Signature(msgspec.Struct):
    """A received signature. `valid` is None until it has been verified."""

    signed: SignedCheckpoint
    checkpoint: Checkpoint
    valid: bool | None = None
    is_requested: bool = False


NodeSignature = tuple[NodeId, SignedCheckpoint]
"""A signature and its alleged signer."""


@dataclass(slots=True)
class _RelayedSignatures:
    """Other nodes' signatures that one peer relayed in certificates.

    Attributes:
        verifying: The signatures being verified.
        queued: The signatures of the peer's latest certificate, which are verified next.
    """

    verifying: set[NodeSignature] = field(default_factory=set)
    queued: tuple[NodeSignature, ...] = ()


def _signature_job(node_id: NodeId, signed: SignedCheckpoint, ledger_id: bytes) -> SignatureJob:
    message = cosignature_message(signed.checkpoint(ledger_id), signed.timestamp_s)
    return SignatureJob(node_id, message, signed.signature)


def is_same_day(certificate: Certificate, other: Certificate) -> bool:
    """Return True if two certificates are from the same UTC day.

    The median of the signers' timestamps decides, or both middle values if their number is even, so
    no single clock can merge two days. The last certificate of each day is retained permanently.
    """
    days = [signer.timestamp_s // DAY_S for signer in certificate.signers]
    other_days = [signer.timestamp_s // DAY_S for signer in other.signers]
    return median_low(days) == median_low(other_days) and median_high(days) == median_high(
        other_days
    )


CACHED_CHECKPOINTS_MAX = 1_024
"""Maximum number of local checkpoints cached by height. Older ones are read from the chain."""

LOOKUPS_PER_MESSAGE_MAX = 16
"""Maximum number of signatures per message whose checkpoints are read from the chain.

The rest are ignored, so that a peer cannot keep this node busy reading.
"""


class Cosigner:
    """Tracks this node's and its peers' signatures, and assembles certificates from them.

    Invariants:

    - Every height in `_uncertified` and `_signatures` is above `certified_height`, except for the
      latest block if this node signed it after others had certified it.
    - `_uncertified` and `_voter_changes`, those of its heights that change the voters, ascend.
    - `_uncertified` and each `_signatures[node]` hold at most SIGNATURES_PER_NODE_MAX heights,
      always including the first uncertified voter change.
    - Signatures that conflict with local execution are in `_conflicting`, not in `_signatures`.

    Attributes:
        certificate: The latest certificate, which may not be durable yet.
        certified_height: Its height, or 0.
        signed_height: The highest height that this node has signed, or 0.
        is_contradicted: True once a certificate has contradicted this node's ledger.
        has_missed_blocks: True if `sign_missed` may have blocks to sign.
    """

    def __init__(
        self,
        *,
        ledger_id: bytes,
        node_id: NodeId,
        chain: Chain,
        buffer: WriteBuffer,
        environment: Environment,
    ) -> None:
        """Restore the latest certificate and this node's signatures above it."""
        self._ledger_id = ledger_id
        self._node_id = node_id
        self._chain = chain
        self._buffer = buffer
        self._environment = environment
        self._evidence = EvidenceLog(buffer, environment.store)
        self._byzantine_voters = chain.byzantine_voters
        self.certificate: Certificate | None = None
        self.certified_height = Height(0)
        self._uncertified: dict[Height, UncertifiedBlock] = {}
        self._voter_changes: list[Height] = []
        self._signatures: dict[NodeId, dict[Height, _Signature]] = {}
        self._conflicting: dict[NodeId, dict[Height, _Signature]] = {}
        self._relayed: dict[NodeId, _RelayedSignatures] = {}
        self._checkpoint_cache: dict[Height, Checkpoint] = {}
        self._unsent: list[SignedCheckpoint] = []
        self._latest_by_peer: dict[NodeId, SignedCheckpoint] = {}
        self._forgers: set[NodeId] = set()  # nodes whose own signatures were invalid
        self.is_contradicted = False
        self._first_stored_height = 1
        self.has_missed_blocks = True
        self._has_signer_failed = False
        self.signed_height = self._load()

    def pending_progress(self) -> DurableProgress:
        """Return the store's progress as it will be after the next batch."""
        return DurableProgress(self._chain.tip.height, self.signed_height, self.certificate)

    # This node's signatures.

    def on_executed(self, appended: AppendedBlock, *, collect: bool, sign: bool) -> None:
        """Handle an executed block.

        Args:
            collect: Assemble its certificate here. Implied if the block changes the voters.
            sign: Also sign it (rule 1), unless already signed, as when re-executing the ledger.
        """
        checkpoint = appended.checkpoint
        height = Height(checkpoint.height)
        self._checkpoint_cache[height] = checkpoint
        if len(self._checkpoint_cache) > CACHED_CHECKPOINTS_MAX:
            del self._checkpoint_cache[next(iter(self._checkpoint_cache))]
        before, after = appended.voters_before, appended.block.header.voters
        changes_voters = before != after
        collect |= changes_voters
        sign &= not self._has_signer_failed  # `sign_missed` must sign any voter change first
        required = required_sets(before, after)
        is_voter = any(self._node_id in voters for voters in required)
        self.has_missed_blocks |= is_voter and not (collect and sign)
        if collect or self.uncertified_change() is not None:
            self._start_collecting(UncertifiedBlock(checkpoint, required, changes_voters))
            if collect and sign and is_voter and height > self.signed_height:
                self._sign(checkpoint)

    def _start_collecting(self, block: UncertifiedBlock) -> None:
        height = Height(block.checkpoint.height)
        self._uncertified[height] = block
        if block.changes_voters:
            self._voter_changes.append(height)
        if len(self._uncertified) > SIGNATURES_PER_NODE_MAX:
            del self._uncertified[self._lowest_evictable()]
        for node_id, by_height in self._signatures.items():
            tracked = by_height.get(height)
            if tracked is not None and tracked.checkpoint != block.checkpoint:
                self._add_conflicting(node_id, by_height.pop(height).signed)

    def sign_latest(self) -> None:
        """Sign the latest block, which covers all earlier ones, to show this node's progress.

        `Replica.tick` calls this every few seconds. It is the only place where a learner signs.
        Nothing is signed above an uncertified voter change, which may still need this signature.
        """
        if self._chain.tip.height > self.signed_height and self.uncertified_change() is None:
            self._sign(self._chain.checkpoint())

    def sign_missed(self, *, idle: bool) -> bool:
        """Sign executed blocks that are missing this node's signature. Returns True if any were.

        These are the uncertified voter changes and the latest block. Without this signature they
        might never be certified (the latest block not until another one follows). The signature
        also shows that a prospective voter is keeping up.

        Args:
            idle: Nothing awaits execution. Otherwise the latest block is left for later. Voter
                changes cannot wait, because signed heights only increase.
        """
        if not self.has_missed_blocks:
            return False
        self.has_missed_blocks, self._has_signer_failed = not idle, False
        signed_height = self.signed_height
        latest = (Height(self._chain.tip.height),) if idle else ()
        for height in (*self._voter_changes, *latest):
            if height > self.signed_height and not self._has_signer_failed:
                checkpoint = self._local_checkpoint(height)
                assert checkpoint is not None, "it was executed"
                self._sign(checkpoint)
        return self.signed_height > signed_height

    def _sign(self, checkpoint: Checkpoint) -> None:
        assert checkpoint.height > self.signed_height, "signed heights must strictly increase"
        timestamp_s = self._environment.clock.now_ms() // 1000
        try:
            signature = self._environment.signer.sign_checkpoint(
                cosignature_message(checkpoint, timestamp_s)
            )
        except SignerError:
            self.has_missed_blocks = self._has_signer_failed = True
            return
        signed = SignedCheckpoint(
            checkpoint.height, checkpoint.tree_size, checkpoint.root, timestamp_s, signature
        )
        height = Height(checkpoint.height)
        self.signed_height = height
        self._first_stored_height = min(self._first_stored_height, height)
        self._buffer.put(store_keys.own_signature_key(height), encode(signed))
        self._buffer.put(store_keys.SIGNED_MARK, height.to_bytes(8, "big"))
        self._unsent.append(signed)
        self._add_signature(self._node_id, signed).valid = True

    def take_unsent(self) -> Iterable[Cosignatures]:
        """Return this node's new signatures, to be broadcast once their batch is durable."""
        if not self._unsent:
            return ()
        unsent, self._unsent = self._unsent, []
        return _split_into_messages(unsent)

    def own_signatures(self, *, up_to: int) -> Iterator[Cosignatures]:
        """Return this node's signatures above the latest certificate, for a new connection."""
        by_height = self._signatures.get(self._node_id, {})
        return _split_into_messages(
            [by_height[height].signed for height in sorted(by_height) if height <= up_to]
        )

    # Peers' signatures.

    def receive_signatures(self, sender: NodeId, signatures: Sequence[SignedCheckpoint]) -> None:
        """Handle signatures that a peer sent in its own name."""
        latest = max(signatures, key=lambda signed: signed.height)
        existing = self._latest_by_peer.get(sender)
        if existing is None or existing.height < latest.height:
            self._latest_by_peer[sender] = latest
        lookups = 0
        for signed in signatures:
            lookups += (
                signed.height not in self._checkpoint_cache
                and signed.height < self._chain.tip.height
            )
            if lookups <= LOOKUPS_PER_MESSAGE_MAX:
                self._receive_signature(sender, signed)

    def _receive_signature(self, node_id: NodeId, signed: SignedCheckpoint) -> None:
        """Add a peer's signature. It counts only after verification."""
        if node_id == self._node_id:
            return
        local = self._local_checkpoint(signed.height)
        if local is not None and signed.checkpoint(self._ledger_id) != local:
            self._add_conflicting(node_id, signed)
        elif signed.height > self.certified_height and signed.timestamp_s < TIMESTAMP_LIMIT_S:
            existing = self._signatures.get(node_id, {}).get(Height(signed.height))
            if existing is None or (existing.valid is not True and existing.signed != signed):
                self._add_signature(node_id, signed)

    def receive_certificate(self, sender: NodeId, data: bytes, members: Sequence[NodeId]) -> int:
        """Handle a certificate from any peer. Its signatures count once they are verified.

        Returns:
            The height that the certificate claims, or 0 if it is not a certificate of this ledger.
        """
        try:
            certificate = parse_certificate(data)
        except Malformed:
            return 0
        if certificate.ledger_id != self._ledger_id:
            return 0
        local = self._local_checkpoint(certificate.height)
        if certificate.height > self.certified_height or certificate.checkpoint != local:
            # The voters of an old block may have left by the time this node needs its certificate.
            block = self._uncertified.get(Height(certificate.height))
            voter_sets = () if block is None else block.required_sets
            signers = sorted(set(members).union(*voter_sets))
            self._queue_relayed(sender, signatures_in(certificate, signers))
        return certificate.height

    def _queue_relayed(self, peer: NodeId, signatures: Sequence[NodeSignature]) -> None:
        """Queue the unknown signatures of a peer's certificate for verification."""
        unknown = tuple(
            (node_id, signed)
            for node_id, signed in signatures
            if node_id != self._node_id and not self._is_known(node_id, signed)
        )
        if unknown:
            self._relayed.setdefault(peer, _RelayedSignatures()).queued = unknown

    def _is_known(self, node_id: NodeId, signed: SignedCheckpoint) -> bool:
        height = Height(signed.height)
        by_height = (
            table.get(node_id, {}).get(height) for table in (self._signatures, self._conflicting)
        )
        return any(tracked is not None and tracked.signed == signed for tracked in by_height)

    def _add_signature(self, node_id: NodeId, signed: SignedCheckpoint) -> _Signature:
        by_height = self._signatures.setdefault(node_id, {})
        tracked = _Signature(signed, signed.checkpoint(self._ledger_id))
        by_height[Height(signed.height)] = tracked
        if len(by_height) > SIGNATURES_PER_NODE_MAX:
            change = self.uncertified_change()
            for oldest in sorted(height for height in by_height if height != change)[
                :EVICTION_BATCH_SIZE
            ]:
                del by_height[oldest]
        return tracked

    def _lowest_evictable(self) -> Height:
        """Return the lowest uncertified height that a later certificate covers (rules 3, 4).

        If all of them change the voters, return the one that is needed last.
        """
        covered = (height for height in self._uncertified if height not in self._voter_changes)
        return next(covered, None) or self._voter_changes[-1]

    def _add_conflicting(self, node_id: NodeId, signed: SignedCheckpoint) -> None:
        by_height = self._conflicting.setdefault(node_id, {})
        existing = by_height.get(Height(signed.height))
        if existing is None or existing.signed != signed:
            by_height[Height(signed.height)] = _Signature(
                signed, signed.checkpoint(self._ledger_id)
            )
        if len(by_height) > CONFLICTING_PER_NODE_MAX:
            del by_height[min(by_height)]

    # Signature verification.

    def take_jobs(self) -> list[tuple[NodeId, SignedCheckpoint, SignatureJob]]:
        """Return the signatures that could decide something and are not yet being verified.

        These are the signatures at the latest height that would be certified if all were valid
        (rule 4), and all that conflict with local execution (rule 5).
        """
        jobs = [
            (*relayed, _signature_job(*relayed, self._ledger_id))
            for relayed in self._take_relayed()
        ]
        if not self._uncertified and not self._conflicting:
            return jobs
        to_verify = [
            (node_id, tracked)
            for node_id, by_height in sorted(self._conflicting.items())
            for tracked in by_height.values()
        ]
        height = self._latest_quorum_height(verified_only=False, distrusted=self._forgers)
        if height is None and self._forgers:
            height = self._latest_quorum_height(verified_only=False)
        if height is not None:
            to_verify += self._signatures_at(height)
        for node_id, tracked in to_verify:
            if tracked.valid is None and not tracked.is_requested:
                tracked.is_requested = True
                jobs.append(
                    (
                        node_id,
                        tracked.signed,
                        _signature_job(node_id, tracked.signed, self._ledger_id),
                    )
                )
        return jobs

    def _take_relayed(self) -> list[NodeSignature]:
        """Return the relayed signatures to verify now, from one certificate per peer."""
        to_verify: list[NodeSignature] = []
        for relayed in self._relayed.values():
            if relayed.queued and not relayed.verifying:
                to_verify += relayed.queued
                relayed.verifying, relayed.queued = set(relayed.queued), ()
        return to_verify

    def _finish_relayed(self, signed: NodeSignature) -> bool:
        """Mark a signature as no longer being verified. Returns True if a peer had relayed it."""
        peers = [peer for peer, relayed in self._relayed.items() if signed in relayed.verifying]
        for peer in peers:
            relayed = self._relayed[peer]
            relayed.verifying.remove(signed)
            if not relayed.verifying and not relayed.queued:
                del self._relayed[peer]
        return bool(peers)

    def on_verified(self, node_id: NodeId, signed: SignedCheckpoint, *, valid: bool) -> list[Alarm]:
        """Handle a verification result, and return alarms for any evidence that was stored."""
        height = Height(signed.height)
        if self._finish_relayed((node_id, signed)) and valid:
            self._receive_signature(node_id, signed)
        alarms: list[Alarm] = []
        for table in (self._signatures, self._conflicting):
            tracked = table.get(node_id, {}).get(height)
            if tracked is None or tracked.signed != signed or tracked.valid:
                continue
            if not valid:
                self._forgers.add(node_id)
                del table[node_id][height]
                continue
            tracked.valid = True
            if table is self._conflicting:
                alarms = self._record_conflict(node_id, signed)
        return alarms

    # Evidence.

    def _record_conflict(self, node_id: NodeId, conflicting: SignedCheckpoint) -> list[Alarm]:
        """Store a valid signature that conflicts with local execution as evidence (rule 5)."""
        local = self._local_checkpoint(conflicting.height)
        assert local is not None, "only executed blocks can conflict"
        text = self._signed_text(conflicting)
        tracked = self._signatures.get(node_id, {}).get(Height(conflicting.height))
        matching = tracked.signed if tracked is not None and tracked.valid else None
        matching = matching or self._signature_in_certificate(node_id, local)
        proof: evidence.Evidence = (
            evidence.SignedOther(node_id, text, local.body())
            if matching is None
            else evidence.SignedTwice(node_id, self._signed_text(matching), text)
        )
        alarms = [self._evidence.add(proof)]
        certificate = self._conflicting_certificate(conflicting.checkpoint(self._ledger_id))
        if certificate is not None and not self.is_contradicted:
            alarms.append(self.record_contradiction(certificate, local, ()))
        return [alarm for alarm in alarms if alarm is not None]

    def _conflicting_certificate(self, conflicting: Checkpoint) -> Certificate | None:
        """Return a certificate for a conflicting checkpoint, or None if there is none (rule 5).

        It needs a quorum of the voters in force before that height in this ledger, and of those at
        the latest certificate if that is later. Former voters therefore cannot stop this node.
        """
        before = Height(conflicting.height - 1)
        required = self._chain.voters_at(before).sets()
        current = self._chain.voters_at(max(before, self.certified_height)).sets()
        signers = {
            node_id: tracked.signed
            for node_id, by_height in sorted(self._conflicting.items())
            for tracked in by_height.values()
            if tracked.valid is True and tracked.signed.checkpoint(self._ledger_id) == conflicting
        }
        if not self._is_quorum((*required, *current), signers):
            return None
        return Certificate.of(
            conflicting,
            [
                Cosignature(node_id, signed.timestamp_s, signed.signature)
                for node_id, signed in signers.items()
                if any(node_id in voters for voters in required)
            ],
        )

    def record_contradiction(
        self, certificate: Certificate, local: Checkpoint, path: tuple[bytes, ...]
    ) -> Alarm | None:
        """Store a valid certificate that contradicts this ledger as evidence. Returns its alarm."""
        self.is_contradicted = True
        local_certificate = None if self.certificate is None else self.certificate.to_bytes()
        return self._evidence.add(
            evidence.CertifiedOther(certificate.to_bytes(), local.body(), path, local_certificate)
        )

    def add_evidence(self, proof: evidence.Evidence) -> Alarm | None:
        """Store evidence that was found elsewhere, and return its alarm, if any."""
        return self._evidence.add(proof)

    def _signature_in_certificate(
        self, node_id: NodeId, local: Checkpoint
    ) -> SignedCheckpoint | None:
        """Return the node's signature on `local` from the stored certificate, or None."""
        value = self._buffer.get(store_keys.certificate_key(Height(local.height)))
        if value is None:
            return None
        for entry in parse_certificate(value).signers:
            if entry.node_id == node_id:
                return SignedCheckpoint(
                    local.height, local.tree_size, local.root, entry.timestamp_s, entry.signature
                )
        return None

    def _signed_text(self, signed: SignedCheckpoint) -> evidence.SignedText:
        text = signed.checkpoint(self._ledger_id).body()
        return evidence.SignedText(text, signed.timestamp_s, signed.signature)

    def _local_checkpoint(self, height: int) -> Checkpoint | None:
        return self._checkpoint_cache.get(Height(height)) or self._chain.checkpoint_at(
            Height(height)
        )

    # Proofs of a node's progress.

    def latest_signature(self, peer: NodeId) -> SignedCheckpoint | None:
        """Return a peer's highest signature, sent directly or found in the latest certificate."""
        sent = self._latest_by_peer.get(peer)
        certificate = self.certificate
        if certificate is not None and (sent is None or sent.height < certificate.height):
            for entry in certificate.signers:
                if entry.node_id == peer:
                    return SignedCheckpoint(
                        certificate.height,
                        certificate.tree_size,
                        certificate.root,
                        entry.timestamp_s,
                        entry.signature,
                    )
        return sent

    def restore_peer_signatures(self, signatures: Mapping[NodeId, SignedCheckpoint]) -> None:
        """Restore the peers' latest signatures from the store at startup."""
        self._latest_by_peer.update(signatures)

    def has_signed(self, node_id: NodeId, *, since: int) -> bool:
        """Return True if the node signed this ledger's checkpoint at `since` or later."""
        if node_id == self._node_id:
            return self.signed_height >= since
        latest = self.latest_signature(node_id)
        if latest is None or latest.height < since:
            return False
        checkpoint = latest.checkpoint(self._ledger_id)
        if checkpoint != self._local_checkpoint(latest.height):
            return False
        message = cosignature_message(checkpoint, latest.timestamp_s)
        return self._environment.is_valid_signature(node_id, message, latest.signature)

    def proves_rollback(self, signed: SignedCheckpoint) -> bool:
        """Return True if this is this node's own signature above its `signed_height`.

        Such a signature proves that the store was rolled back.
        """
        if signed.height <= self.signed_height:
            return False
        message = cosignature_message(signed.checkpoint(self._ledger_id), signed.timestamp_s)
        return self._environment.is_valid_signature(self._node_id, message, signed.signature)

    # Certificates.

    def certify(self) -> Certificate | None:
        """Assemble and store the certificate of the latest certifiable block, or return None."""
        height = self._latest_quorum_height(verified_only=True)
        if height is None:
            return None
        certificate = Certificate.of(
            self._uncertified[height].checkpoint,
            [
                Cosignature(node_id, tracked.signed.timestamp_s, tracked.signed.signature)
                for node_id, tracked in self._signatures_at(height)
                if tracked.valid
            ],
        )
        self._store_certificate(certificate)
        return certificate

    def _latest_quorum_height(
        self, *, verified_only: bool, distrusted: Container[NodeId] = ()
    ) -> Height | None:
        """Return the latest height with enough signatures for a certificate, or None.

        Args:
            verified_only: Ignore signatures that are not verified yet.
            distrusted: Nodes whose unverified signatures are always ignored. A Byzantine node's
                latest signature could otherwise mask valid ones on other blocks.
        """
        barrier = self.uncertified_change()
        for height in reversed(self._uncertified):
            if barrier is None or height <= barrier:
                signers = [
                    node_id
                    for node_id, by_height in self._signatures.items()
                    if height in by_height
                    and (by_height[height].valid or not (verified_only or node_id in distrusted))
                ]
                if self._is_quorum(self._uncertified[height].required_sets, signers):
                    return height
        return None

    def _is_quorum(self, required: Sequence[Sequence[NodeId]], signers: Iterable[NodeId]) -> bool:
        """Return True if the signers form a quorum of every required voter set (rule 2)."""
        present = frozenset(signers)
        for voters in required:
            needed = signatures_needed(len(voters), byzantine_voters=self._byzantine_voters)
            if len(present.intersection(voters)) < needed:
                return False
        return True

    def _signatures_at(self, height: Height) -> list[tuple[NodeId, _Signature]]:
        """Return the voters' signatures on an executed block, sorted by signer."""
        voting = frozenset().union(*self._uncertified[height].required_sets)
        signers = sorted(voting.intersection(self._signatures))
        return [
            (node, self._signatures[node][height])
            for node in signers
            if height in self._signatures[node]
        ]

    def adopt(self, certificate: Certificate) -> bool:
        """Adopt a verified certificate from block sync. Returns True if it becomes the latest.

        It was validated against the voters in force here. If their voter change is uncertified, a
        Byzantine leader may have chosen them, so the signatures wait for that change (rule 3).
        """
        change = self.uncertified_change()
        if certificate.height <= self.certified_height:
            return False
        if change is not None and change < certificate.height:
            signers = [entry.node_id for entry in certificate.signers]
            for node_id, signed in signatures_in(certificate, signers):
                self._receive_signature(node_id, signed)
            return False
        self._store_certificate(certificate)
        return True

    def _store_certificate(self, certificate: Certificate) -> None:
        """Make a certificate the latest and store it.

        The certificate of a voter change triggers a batch, because later actions depend on it.
        """
        height, previous = Height(certificate.height), self.certificate
        self._advance(certificate)
        if (
            previous is not None
            and previous.ledger_id == certificate.ledger_id  # a predecessor's last one stays
            and is_same_day(previous, certificate)
            and not self._chain.changes_voters(Height(previous.height))
        ):
            self._buffer.delete_lazily(store_keys.certificate_key(Height(previous.height)))
        put = self._buffer.put if self._chain.changes_voters(height) else self._buffer.put_lazily
        put(store_keys.certificate_key(height), certificate.to_bytes())
        for covered_height in range(self._first_stored_height, min(height, self.signed_height) + 1):
            self._buffer.delete_lazily(store_keys.own_signature_key(Height(covered_height)))
        self._first_stored_height = height + 1

    def _advance(self, certificate: Certificate) -> None:
        """Make a verified certificate the latest, and drop the signatures that it covers."""
        height = Height(certificate.height)
        self.certificate = certificate
        self.certified_height = height
        self._uncertified = {
            block_height: block
            for block_height, block in self._uncertified.items()
            if block_height > height
        }
        for node_id, by_height in self._signatures.items():
            self._signatures[node_id] = {
                block_height: tracked
                for block_height, tracked in by_height.items()
                if block_height > height
            }
        self._voter_changes = [
            block_height for block_height in self._voter_changes if block_height > height
        ]

    def uncertified_change(self) -> Height | None:
        """Return the height of the first executed but uncertified voter change, or None.

        Nothing above it can be certified (rule 3).
        """
        return self._voter_changes[0] if self._voter_changes else None

    # Startup.

    def _load(self) -> int:
        """Restore the latest certificate and own signatures. Returns the highest signed height."""
        latest = next(iter(self._scan(store_keys.CERTIFICATE, reverse=True)), None)
        if latest is not None:
            _, value = latest
            self._advance(parse_certificate(value))
        self._first_stored_height = self.certified_height + 1
        signed = {
            signature.height: signature
            for _, value in self._scan(store_keys.OWN_SIGNATURE)
            for signature in [SIGNED_CHECKPOINT.decode(value)]
        }
        first = self.certified_height + 1
        last = self._chain.voter_change_height
        changes = {
            height
            for height in range(first, last + 1)
            if self._chain.changes_voters(Height(height))
        }
        for height in sorted({*changes, *signed, self._chain.tip.height}):
            if first <= height <= self._chain.tip.height:  # own signatures may be above the tip
                self._restore(Height(height), signed.get(Height(height)))
        mark = self._buffer.get(store_keys.SIGNED_MARK)
        return 0 if mark is None else store_keys.read_number(mark)

    def _restore(self, height: Height, signed: SignedCheckpoint | None) -> None:
        before = self._chain.voters_at(Height(height - 1))
        after = self._chain.voters_at(height)
        changes_voters = before != after
        required = required_sets(before, after)
        checkpoint = self._chain.checkpoint_at(height)
        assert checkpoint is not None, "the height is not above the tip"
        self._start_collecting(UncertifiedBlock(checkpoint, required, changes_voters))
        if signed is not None:
            self._add_signature(self._node_id, signed).valid = True

    def _scan(self, prefix: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return self._environment.store.scan(prefix, bytes([prefix[0] + 1]), reverse=reverse)


def signatures_in(
    certificate: Certificate, members: Sequence[NodeId]
) -> list[tuple[NodeId, SignedCheckpoint]]:
    """Return the members' signatures in a certificate, one per member."""
    height, size, root = certificate.height, certificate.tree_size, certificate.root
    signed = {
        entry.node_id: SignedCheckpoint(height, size, root, entry.timestamp_s, entry.signature)
        for entry in certificate.signers
    }
    return [(node_id, signed[node_id]) for node_id in members if node_id in signed]


def _split_into_messages(signatures: Sequence[SignedCheckpoint]) -> Iterator[Cosignatures]:
    for start in range(0, len(signatures), COSIGNATURES_MAX):
        yield Cosignatures(tuple(signatures[start : start + COSIGNATURES_MAX]))
