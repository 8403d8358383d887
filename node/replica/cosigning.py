"""Checkpoint signatures: signed, sent and gathered, up to certificates and evidence.

This node signs at most one checkpoint for each height, and only at rising heights. The signature
leaves once the batch with it and its block is durable. The node keeps a certificate if it is the
last of its day, of a change of voters, or the newest.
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
from node.replica.chain import Appended, Chain
from node.replica.effect_queue import DurableProgress
from node.replica.evidence import EvidenceLog
from node.replica.messages import COSIGNATURES_MAX, Cosignatures
from node.replica.ports import Alarm, Outside, SignatureJob
from node.replica.write_buffer import WriteBuffer

# From signatures to certificates: each node assembles its own, so no leader can withhold one.
#
# Rule 1. A voter signs the checkpoint at the end of each block that it executes: at most one for
# each height, and only at rising heights. The signature leaves only after the batch that holds it
# and its block is durable. A node without a vote signs the newest block every few seconds, which
# shows the others how far it is.
# Rule 2. A certificate is valid signatures on one checkpoint by enough of the voters in force
# before its block. For a block that changes voters, enough of the voters after it have to sign too.
# In a joint configuration each of the two sets needs enough. `ledger.checkpoints` says how many
# are enough: a majority, or more if genesis asks for more. Then Raft may go on without
# certificates, as it needs only a majority.
# Rule 3. No block above an uncertified change of voters is certified before that change is.
# Rule 4. A certificate covers every earlier block. So only signatures on the newest height that can
# have one are worth checking. Nodes whose clients wait for no certificate check them once a tick.
# Rule 5. A valid signature on another content than this node executed at that height is evidence
# against somebody. Enough of them are a certificate that contradicts this node's ledger.
#
# Signatures of others on blocks that this node has yet to execute wait here, at most
# `SIGNATURES_PER_NODE_MAX` a node. Beyond that the oldest height goes, because a later one covers
# it. Contradicting signatures are kept apart, at most `CONTRARY_PER_NODE_MAX` heights a node.
#
# A certificate from a peer holds signatures of others. They count only after they were checked, one
# certificate of each peer at a time. Otherwise a peer could invent some and push out real
# signatures.

DAY_S = 86_400

CLOCK_S_END = 2**53
"""Signatures of this time or later are in no new certificate: browsers cannot read the number."""

SIGNATURES_PER_NODE_MAX = 1_024
"""Limit of one node's signatures that wait for execution or a certificate."""

UNCERTIFIED_BLOCKS_MAX = 1_000
"""Blocks without a certificate after which a leader proposes no more records.

If genesis asks for more signatures than a majority, Raft goes on while certificates wait for a node
that is down. This limits the waiting blocks. It is less than SIGNATURES_PER_NODE_MAX.
"""

DROPPED_AT_ONCE = 64
"""Signatures that are dropped at a time when there are too many, so that this is rare."""

CONTRARY_PER_NODE_MAX = 64
"""Limit of one node's signatures that contradict what this node executed; the oldest go."""


class Uncertified(msgspec.Struct, frozen=True):
    """An executed block without a certificate: its checkpoint, and the voters who must sign it."""

    checkpoint: Checkpoint
    required: tuple[tuple[NodeId, ...], ...]
    changes_voters: bool


class _Claim(msgspec.Struct):
    """A received signature. `valid` is None until it has been checked."""

    signed: SignedCheckpoint
    checkpoint: Checkpoint
    valid: bool | None = None
    asked: bool = False


Signed = tuple[NodeId, SignedCheckpoint]
"""A signature and the node that is said to have made it."""


@dataclass(slots=True)
class _Told:
    """Signatures of others that one peer showed.

    checking: those under way. next: those of its newest certificate, which wait for that.
    """

    checking: set[Signed] = field(default_factory=set)
    next: tuple[Signed, ...] = ()


def _job(node_id: NodeId, signed: SignedCheckpoint, ledger_id: bytes) -> SignatureJob:
    message = cosignature_message(signed.checkpoint(ledger_id), signed.timestamp_s)
    return SignatureJob(node_id, message, signed.signature)


def is_same_day(one: Certificate, other: Certificate) -> bool:
    """Return True if two certificates are of one day (UTC).

    The median of the signers' clocks decides; of two clocks in the middle, both. So no single clock
    can make two days one. The last certificate of each day is kept for good.
    """
    first = [each.timestamp_s // DAY_S for each in one.signers]
    second = [each.timestamp_s // DAY_S for each in other.signers]
    return median_low(first) == median_low(second) and median_high(first) == median_high(second)


RECENT_MAX = 1_024
"""Limit of own checkpoints in memory, by height. Older ones are read from the chain."""

LOOKED_UP_MAX = 16
"""Limit of signatures in one message whose heights are read from the chain.

Further ones are ignored. Otherwise a peer could keep this node reading.
"""


class Cosigner:
    """This node's signatures, those of others, and the certificates that they make.

    certificate: the newest one, durable or on its way there. certified_height: its height, 0 if
    there is none. signed_height: the highest height that this node has signed, 0 if none.
    contradicted: True once a certificate has contradicted this node's ledger. has_missed: True if
    `sign_missed` may have work.

    Invariants: every height in `_executed` and `_claims` is above `certified_height`, except the
    newest block if this node signed it after others had certified it. `_executed` and `_changes`,
    its heights that change voters, ascend. `_executed` and `_claims[node]` hold at most
    SIGNATURES_PER_NODE_MAX heights, always with the first uncertified change. `_claims` has no
    signature on another content than this node executed; `_contrary` has those.
    """

    def __init__(
        self,
        *,
        ledger_id: bytes,
        node_id: NodeId,
        chain: Chain,
        buffer: WriteBuffer,
        outside: Outside,
    ) -> None:
        """Restore the newest certificate and this node's signatures above it."""
        self._ledger_id = ledger_id
        self._node_id = node_id
        self._chain = chain
        self._buffer = buffer
        self._outside = outside
        self._evidence = EvidenceLog(buffer, outside.store)
        self._lying_voters = chain.lying_voters
        self.certificate: Certificate | None = None
        self.certified_height = Height(0)
        self._executed: dict[Height, Uncertified] = {}
        self._changes: list[Height] = []
        self._claims: dict[NodeId, dict[Height, _Claim]] = {}
        self._contrary: dict[NodeId, dict[Height, _Claim]] = {}
        self._told: dict[NodeId, _Told] = {}
        self._recent: dict[Height, Checkpoint] = {}
        self._news: list[SignedCheckpoint] = []
        self._newest: dict[NodeId, SignedCheckpoint] = {}
        self._forgers: set[NodeId] = set()  # nodes that sent invalid signatures of their own
        self.contradicted = False
        self._signatures_from = 1
        self.has_missed = True
        self.signed_height = self._load()

    def reached(self) -> DurableProgress:
        """Return the progress that the next batch brings to the store."""
        return DurableProgress(self._chain.tip.height, self.signed_height, self.certificate)

    # Own signatures.

    def executed(self, appended: Appended, *, gather: bool, sign: bool) -> None:
        """Take an executed block.

        gather: assemble its certificate here, as always if the block changes voters. sign: sign it
        too (rule 1). A node that executes its ledger again has signed the first blocks already.
        """
        checkpoint = appended.checkpoint
        height = Height(checkpoint.height)
        self._recent[height] = checkpoint
        if len(self._recent) > RECENT_MAX:
            del self._recent[next(iter(self._recent))]
        before, after = appended.voters_before, appended.block.header.voters
        changes = before != after
        gather |= changes
        required = required_sets(before, after)
        votes = any(self._node_id in voters for voters in required)
        self.has_missed |= votes and not (gather and sign)
        if gather or self.uncertified_change() is not None:
            self._gather_for(Uncertified(checkpoint, required, changes))
            if gather and sign and votes and height > self.signed_height:
                self._sign(checkpoint)

    def _gather_for(self, block: Uncertified) -> None:
        """Gather signatures for an executed block from now on."""
        height = Height(block.checkpoint.height)
        self._executed[height] = block
        if block.changes_voters:
            self._changes.append(height)
        if len(self._executed) > SIGNATURES_PER_NODE_MAX:
            del self._executed[self._least(self._executed)]
        for node_id, claims in self._claims.items():
            claim = claims.get(height)
            if claim is not None and claim.checkpoint != block.checkpoint:
                self._contradicts(node_id, claims.pop(height).signed)

    def sign_newest(self) -> None:
        """Sign the newest block, which covers all before it, to show how far this node is.

        `Replica.tick` calls it every few seconds. A node without a vote signs only here. It signs
        nothing above a change of voters, which may still need its signature.
        """
        if self._chain.tip.height > self.signed_height and self.uncertified_change() is None:
            self._sign(self._chain.checkpoint())

    def sign_missed(self, *, idle: bool) -> bool:
        """Sign executed blocks that lack this node's signature. Returns True if there were any.

        These are the uncertified changes of voters, and the newest block. Without this signature
        any of them might never be certified, the newest block until there is another one. The
        signature also shows that a node that is to become a voter keeps up.

        idle: nothing waits to be executed. Otherwise the newest block can wait. The changes cannot,
        because signatures only go upwards.
        """
        if not self.has_missed:
            return False
        self.has_missed = not idle
        signed_height = self.signed_height
        newest = (Height(self._chain.tip.height),) if idle else ()
        for height in (*self._changes, *newest):
            if height > self.signed_height:
                checkpoint = self._own_checkpoint(height)
                assert checkpoint is not None, "it was executed"
                self._sign(checkpoint)
        return self.signed_height > signed_height

    def _sign(self, checkpoint: Checkpoint) -> None:
        assert checkpoint.height > self.signed_height, "a height is signed once, and only upwards"
        timestamp_s = self._outside.clock.now_ms() // 1000
        signature = self._outside.signer.sign_checkpoint(
            cosignature_message(checkpoint, timestamp_s)
        )
        signed = SignedCheckpoint(
            checkpoint.height, checkpoint.tree_size, checkpoint.root, timestamp_s, signature
        )
        height = Height(checkpoint.height)
        self.signed_height = height
        self._signatures_from = min(self._signatures_from, height)
        self._buffer.put(store_keys.own_signature_key(height), encode(signed))
        self._buffer.put(store_keys.SIGNED_MARK, height.to_bytes(8, "big"))
        self._news.append(signed)
        self._claim(self._node_id, signed).valid = True

    def take_news(self) -> Iterable[Cosignatures]:
        """Return new own signatures for everyone. They leave once their batch is durable."""
        if not self._news:
            return ()
        news, self._news = self._news, []
        return _parts(news)

    def own_signatures(self, *, up_to: int) -> Iterator[Cosignatures]:
        """Return own signatures above the newest certificate, for a newly connected peer."""
        claims = self._claims.get(self._node_id, {})
        return _parts([claims[height].signed for height in sorted(claims) if height <= up_to])

    # Signatures of others.

    def received(self, sender: NodeId, signatures: Sequence[SignedCheckpoint]) -> None:
        """Take a node's own signatures, sent by itself."""
        newest = max(signatures, key=lambda signed: signed.height)
        known = self._newest.get(sender)
        if known is None or known.height < newest.height:
            self._newest[sender] = newest
        looked_up = 0
        for signed in signatures:
            looked_up += (
                signed.height not in self._recent and signed.height < self._chain.tip.height
            )
            if looked_up <= LOOKED_UP_MAX:
                self._received(sender, signed)

    def _received(self, node_id: NodeId, signed: SignedCheckpoint) -> None:
        """Add a signature that came from a node. It counts only after its check."""
        if node_id == self._node_id:
            return
        ours = self._own_checkpoint(signed.height)
        if ours is not None and signed.checkpoint(self._ledger_id) != ours:
            self._contradicts(node_id, signed)
        elif signed.height > self.certified_height and signed.timestamp_s < CLOCK_S_END:
            known = self._claims.get(node_id, {}).get(Height(signed.height))
            if known is None or (known.valid is not True and known.signed != signed):
                self._claim(node_id, signed)

    def received_certificate(self, sender: NodeId, data: bytes, members: Sequence[NodeId]) -> int:
        """Take a certificate from anyone. Its signatures count if they are valid.

        Returns the height that the certificate claims, or 0 if it is not a certificate of this
        ledger.
        """
        try:
            certificate = parse_certificate(data)
        except Malformed:
            return 0
        if certificate.ledger_id != self._ledger_id:
            return 0
        ours = self._own_checkpoint(certificate.height)
        if certificate.height > self.certified_height or certificate.checkpoint != ours:
            self._hear(sender, signatures_in(certificate, members))
        return certificate.height

    def _hear(self, teller: NodeId, signatures: Sequence[Signed]) -> None:
        """Add the signatures of a certificate from a peer. They count only after their check."""
        news = tuple(
            (node_id, signed)
            for node_id, signed in signatures
            if node_id != self._node_id and not self._knows(node_id, signed)
        )
        if news:
            self._told.setdefault(teller, _Told()).next = news

    def _knows(self, node_id: NodeId, signed: SignedCheckpoint) -> bool:
        """Return True if exactly this signature is here already."""
        height = Height(signed.height)
        claims = (kept.get(node_id, {}).get(height) for kept in (self._claims, self._contrary))
        return any(claim is not None and claim.signed == signed for claim in claims)

    def _claim(self, node_id: NodeId, signed: SignedCheckpoint) -> _Claim:
        claims = self._claims.setdefault(node_id, {})
        claim = _Claim(signed, signed.checkpoint(self._ledger_id))
        claims[Height(signed.height)] = claim
        if len(claims) > SIGNATURES_PER_NODE_MAX:
            change = self.uncertified_change()
            for oldest in sorted(at for at in claims if at != change)[:DROPPED_AT_ONCE]:
                del claims[oldest]
        return claim

    def _least(self, heights: Iterable[Height]) -> Height:
        """Return the lowest height that a later certificate covers (rules 3 and 4).

        heights: two or more.
        """
        change = self.uncertified_change()
        return min(height for height in heights if height != change)

    def _contradicts(self, node_id: NodeId, signed: SignedCheckpoint) -> None:
        claims = self._contrary.setdefault(node_id, {})
        known = claims.get(Height(signed.height))
        if known is None or known.signed != signed:
            claims[Height(signed.height)] = _Claim(signed, signed.checkpoint(self._ledger_id))
        if len(claims) > CONTRARY_PER_NODE_MAX:
            del claims[min(claims)]

    # Checks.

    def jobs(self) -> list[tuple[NodeId, SignedCheckpoint, SignatureJob]]:
        """Return the signatures to check now, each once: those that could decide something.

        These are the signatures on the newest height that would be certified if all were valid
        (rule 4), and every one that differs from what this node executed (rule 5).
        """
        jobs = [(*told, _job(*told, self._ledger_id)) for told in self._next_told()]
        if not self._executed and not self._contrary:
            return jobs
        wanted = [
            (node_id, claim)
            for node_id, claims in sorted(self._contrary.items())
            for claim in claims.values()
        ]
        height = self._newest_with_enough(checked_only=False, distrusted=self._forgers)
        if height is None and self._forgers:
            height = self._newest_with_enough(checked_only=False)
        if height is not None:
            wanted += self._on(height)
        for node_id, claim in wanted:
            if claim.valid is None and not claim.asked:
                claim.asked = True
                jobs.append((node_id, claim.signed, _job(node_id, claim.signed, self._ledger_id)))
        return jobs

    def _next_told(self) -> list[Signed]:
        """Return signatures from peers' certificates to check now, one certificate a peer."""
        found: list[Signed] = []
        for told in self._told.values():
            if told.next and not told.checking:
                found += told.next
                told.checking, told.next = set(told.next), ()
        return found

    def _was_told(self, signed: Signed) -> bool:
        """Return True if a peer had shown this checked signature. Then its next ones may follow."""
        tellers = [teller for teller, told in self._told.items() if signed in told.checking]
        for teller in tellers:
            told = self._told[teller]
            told.checking.remove(signed)
            if not told.checking and not told.next:
                del self._told[teller]
        return bool(tellers)

    def checked(self, node_id: NodeId, signed: SignedCheckpoint, *, valid: bool) -> list[Alarm]:
        """Take a job's result. Returns alarms, whose evidence goes into the next batch."""
        height = Height(signed.height)
        if self._was_told((node_id, signed)) and valid:
            self._received(node_id, signed)
        alarms: list[Alarm] = []
        for kept in (self._claims, self._contrary):
            claim = kept.get(node_id, {}).get(height)
            if claim is None or claim.signed != signed or claim.valid:
                continue
            if not valid:
                self._forgers.add(node_id)
                del kept[node_id][height]
                continue
            claim.valid = True
            if kept is self._contrary:
                alarms = self._accuse(node_id, signed)
        return alarms

    # Evidence.

    def _accuse(self, node_id: NodeId, theirs: SignedCheckpoint) -> list[Alarm]:
        """Keep a node's valid signature on another content than this node executed (rule 5)."""
        ours = self._own_checkpoint(theirs.height)
        assert ours is not None, "only executed blocks are contradicted"
        text = self._text(theirs)
        claim = self._claims.get(node_id, {}).get(Height(theirs.height))
        own = claim.signed if claim is not None and claim.valid else None
        own = own or self._certified_by(node_id, ours)
        found: evidence.Evidence = (
            evidence.SignedOther(node_id, text, ours.body())
            if own is None
            else evidence.SignedTwice(node_id, self._text(own), text)
        )
        kept = [self._evidence.keep(found)]
        certificate = self._contradicting(theirs.checkpoint(self._ledger_id))
        if certificate is not None and not self.contradicted:
            kept.append(self.contradicts(certificate, ours, ()))
        return [alarm for alarm in kept if alarm is not None]

    def _contradicting(self, theirs: Checkpoint) -> Certificate | None:
        """Return a certificate of other content than this node executed, or None (rule 5).

        The voters in force before the block of that height in this ledger judge it, and those of
        the newest certificate if that is later. Voters that have left since cannot end this node.
        """
        before = Height(theirs.height - 1)
        required = self._chain.voters_at(before).sets()
        present = self._chain.voters_at(max(before, self.certified_height)).sets()
        signers = {
            node_id: claim.signed
            for node_id, claims in sorted(self._contrary.items())
            for claim in claims.values()
            if claim.valid is True and claim.signed.checkpoint(self._ledger_id) == theirs
        }
        if not self._suffice((*required, *present), signers):
            return None
        return Certificate.of(
            theirs,
            [
                Cosignature(node_id, signed.timestamp_s, signed.signature)
                for node_id, signed in signers.items()
                if any(node_id in voters for voters in required)
            ],
        )

    def contradicts(
        self, certificate: Certificate, ours: Checkpoint, path: tuple[bytes, ...]
    ) -> Alarm | None:
        """Store a valid certificate that contradicts this ledger as evidence. Returns the alarm."""
        self.contradicted = True
        own = None if self.certificate is None else self.certificate.to_bytes()
        return self._evidence.keep(
            evidence.CertifiedOther(certificate.to_bytes(), ours.body(), path, own)
        )

    def keep(self, found: evidence.Evidence) -> Alarm | None:
        """Store evidence that was found elsewhere. Returns its alarm, if any."""
        return self._evidence.keep(found)

    def _certified_by(self, node_id: NodeId, ours: Checkpoint) -> SignedCheckpoint | None:
        """Return the node's signature on `ours` from the stored certificate, or None."""
        value = self._buffer.get(store_keys.certificate_key(Height(ours.height)))
        if value is None:
            return None
        for entry in parse_certificate(value).signers:
            if entry.node_id == node_id:
                return SignedCheckpoint(
                    ours.height, ours.tree_size, ours.root, entry.timestamp_s, entry.signature
                )
        return None

    def _text(self, signed: SignedCheckpoint) -> evidence.SignedText:
        text = signed.checkpoint(self._ledger_id).body()
        return evidence.SignedText(text, signed.timestamp_s, signed.signature)

    def _own_checkpoint(self, height: int) -> Checkpoint | None:
        return self._recent.get(Height(height)) or self._chain.checkpoint_at(Height(height))

    # Signatures that peers show, and are shown.

    def newest_of(self, peer: NodeId) -> SignedCheckpoint | None:
        """Return a node's highest signature, sent by itself or in the newest certificate."""
        sent = self._newest.get(peer)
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

    def remember(self, signatures: Mapping[NodeId, SignedCheckpoint]) -> None:
        """Take the newest signatures of others from the store, at start."""
        self._newest.update(signatures)

    def has_signed(self, node_id: NodeId, *, since: int) -> bool:
        """Return True if the node signed this ledger's checkpoint at `since` or later."""
        if node_id == self._node_id:
            return self.signed_height >= since
        shown = self.newest_of(node_id)
        if shown is None or shown.height < since:
            return False
        checkpoint = shown.checkpoint(self._ledger_id)
        if checkpoint != self._own_checkpoint(shown.height):
            return False
        message = cosignature_message(checkpoint, shown.timestamp_s)
        return self._outside.check(node_id, message, shown.signature)

    def proves_more(self, signed: SignedCheckpoint) -> bool:
        """Return True if this is this node's signature, above all that it knows to have made.

        Then its store went backwards.
        """
        if signed.height <= self.signed_height:
            return False
        message = cosignature_message(signed.checkpoint(self._ledger_id), signed.timestamp_s)
        return self._outside.check(self._node_id, message, signed.signature)

    # Certificates.

    def certify(self) -> Certificate | None:
        """Make and keep the certificate of the newest block that can have one, or return None."""
        height = self._newest_with_enough(checked_only=True)
        if height is None:
            return None
        certificate = Certificate.of(
            self._executed[height].checkpoint,
            [
                Cosignature(node_id, claim.signed.timestamp_s, claim.signed.signature)
                for node_id, claim in self._on(height)
                if claim.valid
            ],
        )
        self._keep(certificate)
        return certificate

    def _newest_with_enough(
        self, *, checked_only: bool, distrusted: Container[NodeId] = ()
    ) -> Height | None:
        """Return the newest height with enough signatures for a certificate, or None.

        checked_only: count only valid signatures, not those yet to be checked. distrusted: nodes of
        which only valid ones count. A liar's newest one would hide valid ones on other blocks.
        """
        barrier = self.uncertified_change()
        for height in reversed(self._executed):
            if barrier is None or height <= barrier:
                signers = [
                    node_id
                    for node_id, claims in self._claims.items()
                    if height in claims
                    and (claims[height].valid or not (checked_only or node_id in distrusted))
                ]
                if self._suffice(self._executed[height].required, signers):
                    return height
        return None

    def _suffice(self, required: Sequence[Sequence[NodeId]], signers: Iterable[NodeId]) -> bool:
        """Return True if these signers make a certificate (rule 2)."""
        present = frozenset(signers)
        for voters in required:
            needed = signatures_needed(len(voters), lying_voters=self._lying_voters)
            if len(present.intersection(voters)) < needed:
                return False
        return True

    def _on(self, height: Height) -> list[tuple[NodeId, _Claim]]:
        """Return the voters' signatures on an executed block, sorted by signer."""
        voting = frozenset().union(*self._executed[height].required)
        signers = sorted(voting.intersection(self._claims))
        return [
            (node, self._claims[node][height]) for node in signers if height in self._claims[node]
        ]

    def adopt(self, certificate: Certificate) -> bool:
        """Take a checked certificate that came with blocks. Returns True if it is the newest.

        The voters in force here have judged it. If their change is not certified, a lying leader
        may have chosen them. Then the signatures wait until the change is certified (rule 3).
        """
        change = self.uncertified_change()
        if certificate.height <= self.certified_height:
            return False
        if change is not None and change < certificate.height:
            signers = [entry.node_id for entry in certificate.signers]
            for node_id, signed in signatures_in(certificate, signers):
                self._received(node_id, signed)
            return False
        self._keep(certificate)
        return True

    def _keep(self, certificate: Certificate) -> None:
        """Make a certificate the newest, and store it.

        That of a change of voters causes a batch, because later steps rest on it.
        """
        height, previous = Height(certificate.height), self.certificate
        self._advance(certificate)
        if (
            previous is not None
            and previous.ledger_id == certificate.ledger_id  # a continued ledger keeps its last one
            and is_same_day(previous, certificate)
            and not self._chain.changes_voters(Height(previous.height))
        ):
            self._buffer.delete_later(store_keys.certificate_key(Height(previous.height)))
        put = self._buffer.put if self._chain.changes_voters(height) else self._buffer.put_later
        put(store_keys.certificate_key(height), certificate.to_bytes())
        for signed in range(self._signatures_from, min(height, self.signed_height) + 1):
            self._buffer.delete_later(store_keys.own_signature_key(Height(signed)))
        self._signatures_from = height + 1

    def _advance(self, certificate: Certificate) -> None:
        """Make a checked certificate the newest. It covers all signatures up to its height."""
        height = Height(certificate.height)
        self.certificate = certificate
        self.certified_height = height
        self._executed = {at: block for at, block in self._executed.items() if at > height}
        for node_id, claims in self._claims.items():
            self._claims[node_id] = {at: claim for at, claim in claims.items() if at > height}
        self._changes = [at for at in self._changes if at > height]

    def uncertified_change(self) -> Height | None:
        """Return the first executed change of voters that is not certified, or None.

        Nothing above it can be certified (rule 3).
        """
        return self._changes[0] if self._changes else None

    # The start.

    def _load(self) -> int:
        """Restore the newest certificate and own signatures. Returns the highest signed height."""
        newest = next(iter(self._scan(store_keys.CERTIFICATE, reverse=True)), None)
        if newest is not None:
            self._advance(parse_certificate(newest[1]))
        self._signatures_from = self.certified_height + 1
        signed = {
            signature.height: signature
            for _, value in self._scan(store_keys.OWN_SIGNATURE)
            for signature in [SIGNED_CHECKPOINT.decode(value)]
        }
        first = max(self.certified_height + 1, self._chain.begins)
        last = self._chain.unchanged_above
        changes = {at for at in range(first, last + 1) if self._chain.changes_voters(Height(at))}
        for at in sorted({*changes, *signed, self._chain.tip.height}):
            if first <= at <= self._chain.tip.height:  # its signatures may be above its last block
                self._restore(Height(at), signed.get(Height(at)))
        mark = self._buffer.get(store_keys.SIGNED_MARK)
        return 0 if mark is None else store_keys.read_number(mark)

    def _restore(self, height: Height, signed: SignedCheckpoint | None) -> None:
        before = self._chain.voters_at(Height(height - 1))
        after = self._chain.voters_at(height)
        changes = before != after
        required = required_sets(before, after)
        checkpoint = self._chain.checkpoint_at(height)
        assert checkpoint is not None, "the height is not above the tip"
        self._gather_for(Uncertified(checkpoint, required, changes))
        if signed is not None:
            self._claim(self._node_id, signed).valid = True

    def _scan(self, prefix: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return self._outside.store.scan(prefix, bytes([prefix[0] + 1]), reverse=reverse)


def signatures_in(
    certificate: Certificate, members: Sequence[NodeId]
) -> list[tuple[NodeId, SignedCheckpoint]]:
    """Return the members' signatures in a certificate, one of each."""
    height, size, root = certificate.height, certificate.tree_size, certificate.root
    signed = {
        entry.node_id: SignedCheckpoint(height, size, root, entry.timestamp_s, entry.signature)
        for entry in certificate.signers
    }
    return [(node_id, signed[node_id]) for node_id in members if node_id in signed]


def _parts(signatures: Sequence[SignedCheckpoint]) -> Iterator[Cosignatures]:
    for start in range(0, len(signatures), COSIGNATURES_MAX):
        yield Cosignatures(tuple(signatures[start : start + COSIGNATURES_MAX]))
