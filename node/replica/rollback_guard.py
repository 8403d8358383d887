"""A node's standing: it may take part only if its store still holds what the node has promised.

| standing     | comes from                                               | ends with         |
|--------------|----------------------------------------------------------|-------------------|
| asking       | every start                                              | enough answers    |
| good         |                                                          |                   |
| withholding  | a peer shows this node's seal on a promise not kept here | having caught up  |
| behind       | the watermark, or a peer with this node's own signature  | never: a new key  |
| contradicted | a certificate contradicts this node's ledger             | never: a new key  |
| retired      | the block that leaves this node out is certified         | never: a new key  |
| outdated     | the next block needs rules that this version lacks       | a newer version   |
| continued    | more than half of the departments continue the ledger    | the new ledger    |

To Raft, a voter that lost its disk or got an old one back is a lying node: it may vote twice, and
the entries that it acknowledged are gone. So a node asks its peers before it takes part. It
believes only its own signatures and seals. If a peer shows this node's signature on a checkpoint
that its store does not have, its key is spent. If a peer shows its seal on a vote or on a longer
log, it withholds votes until that promise can no longer matter. A peer can hold back such proof,
but cannot invent it.

Withholding suffices. Terms only rise, so a store whose term is above a promise's is newer than the
promise. Otherwise, once the commit index is at or above the promised match, this node holds again
everything that it acknowledged. Once an entry of a later term is committed, the uncommitted entries
of the promise's term are void (Raft §5.4.3). A forgotten vote cannot be given a second time once
this node is in a later term, or knows the leader of that one.
"""

from collections.abc import Callable, Iterable
from enum import Enum
from functools import cached_property

import msgspec

from consensus import Raft, messages
from ledger import store_keys
from ledger.blocks import VoterSets
from ledger.checkpoints import SignedCheckpoint
from ledger.codec import Decoder, encode
from ledger.types import NodeId
from node.replica import ports
from node.replica.messages import CertificateAnnouncement, Cosignatures, PromiseResponse
from node.replica.ports import StoreReader
from node.replica.write_buffer import WriteBuffer

# This node remembers each peer's promises: its last vote, acknowledgement and signature.
#
# Each promise is kept with its seal, by which the peer recognises it (`consensus.messages`).
#
# A peer whose store went back has forgotten its promises. It asks for them when it starts
# (`RollbackCheck`), and this node answers. So this node keeps them in its store: each batch takes
# the promises that have changed since the last one. If no batch comes for a while, they get one of
# their own. That costs a busy node no sync, and an idle one a rare sync.
#
# Promises of the last KEPT_TICKS before this node stopped may be missing. That matters only if
# every node that received them stopped as soon.

KEPT_TICKS = 40
"""Ticks after which a change gets a batch of its own, if no other has taken it."""

_REMEMBERED: Decoder[PromiseResponse] = Decoder(
    PromiseResponse, what="what a peer has promised", bytes_max=1024
)


class Promise(msgspec.Struct, frozen=True):
    """A vote in `term` (index 0), or an acknowledgement in `term` of the log up to `index`.

    seal: made by the node that promised it (`consensus.ready.Proposals.seal`).
    """

    term: int
    index: int
    seal: bytes


_NOTHING = Promise(0, 0, b"")


class PeerPromises:
    """Promises of each peer, from messages that leave it only once they are durable there.

    newest_of(peer): returns the peer's newest signature that came here.
    """

    __slots__ = ("_buffer", "_changed", "_copies", "_newest_of", "_votes", "_waited_ticks")

    def __init__(
        self, buffer: WriteBuffer, newest_of: Callable[[NodeId], SignedCheckpoint | None]
    ) -> None:
        self._buffer = buffer
        self._newest_of = newest_of
        self._votes: dict[NodeId, Promise] = {}
        self._copies: dict[NodeId, Promise] = {}
        self._changed: set[NodeId] = set()
        self._waited_ticks = 0

    def load(self, store: StoreReader) -> dict[NodeId, SignedCheckpoint]:
        """Load the stored promises. Returns each peer's newest stored signature."""
        signatures = {}
        prefix = store_keys.PROMISE
        for key, value in store.scan(prefix, bytes([prefix[0] + 1])):
            kept = _REMEMBERED.decode(value)
            self._votes[key[1:]], self._copies[key[1:]] = promises(kept)
            if kept.checkpoint is not None:
                signatures[key[1:]] = kept.checkpoint
        return signatures

    def observe(self, sender: NodeId, message: messages.AnyMessage) -> None:
        """Remember a new promise in a peer's message."""
        match message:
            case messages.AppendReply():
                promised = self._copies
                promise = Promise(message.term, message.index, message.seal)
            case messages.VoteRequest():
                promised, promise = self._votes, Promise(message.term, 0, message.seal)
            case messages.VoteReply() if message.granted:
                promised, promise = self._votes, Promise(message.term, 0, message.seal)
            case _:
                return
        before = promised.get(sender, _NOTHING)
        if (promise.term, promise.index) > (before.term, before.index):
            promised[sender] = promise
            self._changed.add(sender)

    def signed(self, sender: NodeId) -> None:
        """Record that a new signature of a peer arrived."""
        self._changed.add(sender)

    def told(self, peer: NodeId) -> PromiseResponse:
        """Return the answer to a starting peer that asks for its promises."""
        vote, copy = self._votes.get(peer, _NOTHING), self._copies.get(peer, _NOTHING)
        return PromiseResponse(
            self._newest_of(peer), vote.term, copy.term, copy.index, vote.seal, copy.seal
        )

    def tick(self) -> None:
        """Count a tick. After KEPT_TICKS, put changed promises into the next batch."""
        self._waited_ticks = self._waited_ticks + 1 if self._changed else 0
        if self._waited_ticks >= KEPT_TICKS:
            self.keep()

    def keep(self) -> None:
        """Put the changed promises into the next batch."""
        for peer in sorted(self._changed):
            self._buffer.put(store_keys.promise_key(peer), encode(self.told(peer)))
        self._changed.clear()
        self._waited_ticks = 0


def promises(told: PromiseResponse) -> tuple[Promise, Promise]:
    """Return the vote and the acknowledgement in an answer of a peer."""
    return (
        Promise(told.term, 0, told.vote_seal),
        Promise(told.match_term, told.match, told.match_seal),
    )


ASK_TICKS = 4
"""Ticks between two questions to a peer that has not answered."""


class ReplicaStatus(Enum):
    """The standings of a node; see the module."""

    ASKING = "asking"
    GOOD = "good"
    WITHHOLDING = "withholding"
    BEHIND = "behind"
    CONTRADICTED = "contradicted"
    RETIRED = "retired"
    OUTDATED = "outdated"
    CONTINUED = "continued"

    @cached_property
    def is_final(self) -> bool:
        """True if only a new key, a newer version or another ledger ends this state."""
        return self in (ReplicaStatus.OUTDATED, ReplicaStatus.CONTINUED) or self.spends_key

    @property
    def spends_key(self) -> bool:
        """True if only a new key ends this state."""
        return self in (ReplicaStatus.BEHIND, ReplicaStatus.CONTRADICTED, ReplicaStatus.RETIRED)


class RollbackCheck:
    """A starting node's questions to its peers, and its duties from their answers.

    Invariants: `withheld` holds only promises that still matter. `is_final` is the standing's.
    """

    __slots__ = ("_answered", "_node_id", "_ticks", "is_final", "standing", "withheld")

    def __init__(self, node_id: NodeId, *, voters: VoterSets, standing: ReplicaStatus) -> None:
        """Begin to ask. standing: a final one that is known already, or ASKING."""
        self._node_id = node_id
        self._answered: set[NodeId] = set()
        self._ticks = 0
        self.withheld: list[Promise] = []
        self.standing = standing
        self.is_final = standing.is_final
        self._settle(voters)

    @property
    def takes_part(self) -> bool:
        """True if this node reads and answers messages of consensus."""
        return self.standing in (ReplicaStatus.GOOD, ReplicaStatus.WITHHOLDING)

    def tick(self, voters: VoterSets) -> tuple[NodeId, ...]:
        """Return the voters to ask now: those that have not answered.

        Blocks from strangers may have changed the voters, so the answers may be enough now.
        """
        self._settle(voters)
        if self.standing is not ReplicaStatus.ASKING:
            return ()
        self._ticks += 1
        if self._ticks % ASK_TICKS != 1:
            return ()
        return tuple(
            sorted(
                node_id
                for node_id in {*voters.voters, *voters.incoming}
                if node_id != self._node_id and node_id not in self._answered
            )
        )

    def answered(
        self, peer: NodeId, promises: Iterable[Promise], raft: Raft, voters: VoterSets
    ) -> None:
        """Take a peer's answer. Only its first one counts.

        promises: those in the answer that bear this node's seal.
        """
        if self.standing is ReplicaStatus.ASKING and peer not in self._answered:
            self.withheld += [each for each in promises if _is_forgotten(each, raft)]
            self._answered.add(peer)
            self._settle(voters)

    def _settle(self, voters: VoterSets) -> None:
        """End the questions once answers and this node are a majority of every set of voters."""
        if self.standing is ReplicaStatus.ASKING and all(
            sum(node in self._answered for node in group if node != self._node_id)
            >= len(group) // 2
            for group in voters.sets()
        ):
            self.standing = ReplicaStatus.WITHHOLDING if self.withheld else ReplicaStatus.GOOD
            self._answered.clear()

    def review(self, raft: Raft) -> bool:
        """Drop promises that no longer matter. Returns True if that changes the standing."""
        if self.standing is not ReplicaStatus.WITHHOLDING:
            return False
        self.withheld = [promise for promise in self.withheld if not _is_void(promise, raft)]
        if not self.withheld:
            self.standing = ReplicaStatus.GOOD
        return not self.withheld

    def may_vote(self, term: int, raft: Raft) -> bool:
        """Return True if a vote in `term` breaks no promise that this node has forgotten."""
        return all(each.term < term and _is_held_again(each, raft) for each in self.withheld)

    def end(self, standing: ReplicaStatus) -> bool:
        """Take a final standing. Returns False if this node had one already."""
        if self.is_final:
            return False
        self.standing = standing
        self.is_final = standing.is_final
        return True


def _is_forgotten(promise: Promise, raft: Raft) -> bool:
    """Return True if this store is older than the promise. raft: as it started from the store."""
    if raft.term == promise.term:
        is_vote = promise.index == 0
        return raft.vote is None if is_vote else raft.last_index < promise.index
    return raft.term < promise.term


def _is_void(promise: Promise, raft: Raft) -> bool:
    """Return True if a forgotten promise can no longer be broken."""
    may_vote_again = raft.term < promise.term or (raft.term == promise.term and raft.leader is None)
    return not may_vote_again and _is_held_again(promise, raft)


def _is_held_again(promise: Promise, raft: Raft) -> bool:
    """Return True if this node's log has what it had acknowledged, or if that is void by now."""
    commit = raft.commit_index
    if commit >= promise.index:
        return True
    committed_term = raft.term_at(commit)  # also where blocks brought this node beyond its log
    return committed_term is not None and committed_term > promise.term


def at_start(kept: bytes | None, key_spent: ReplicaStatus | None) -> ReplicaStatus:
    """Return a node's standing at its start.

    kept: the final standing in its store. key_spent: why its key is spent.
    """
    if key_spent is not None:
        return key_spent
    return ReplicaStatus.ASKING if kept is None else ReplicaStatus(kept.decode("ascii"))


def is_harmless(effect: ports.Effect, standing: ReplicaStatus) -> bool:
    """Return True if a node in a final standing may still hand out this effect.

    Such an effect promises nothing new. The ledger of a retired or outdated node is the
    consortium's. So the node still reports what has become durable in it, and sends its earlier
    signatures and the certificate that shows its peers that it knows.
    """
    agrees = standing in (ReplicaStatus.RETIRED, ReplicaStatus.OUTDATED, ReplicaStatus.CONTINUED)
    match effect:
        case ports.Send():
            return isinstance(effect.message, PromiseResponse) or (
                agrees and isinstance(effect.message, Cosignatures | CertificateAnnouncement)
            )
        case ports.Settled() | ports.Executed() | ports.Certified() | ports.MembersChanged():
            return agrees
        case ports.Verify():
            return False
        case _:
            return True
