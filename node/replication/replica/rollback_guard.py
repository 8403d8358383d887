"""Replica status and rollback detection: a node participates only if it keeps its promises.

A *promise* is a vote, an acknowledgement of log entries, or a checkpoint signature.

| status       | cause                                                    | ends with         |
|--------------|----------------------------------------------------------|-------------------|
| checking     | every startup                                            | enough responses  |
| active       | normal operation                                         |                   |
| recovering   | a peer has this node's MAC on a promise that it has lost | catching up       |
| rolled-back  | the watermark, or a peer has its lost signature          | never: a new key  |
| contradicted | a certificate contradicts this node's ledger             | never: a new key  |
| retired      | the block that removes this node is certified            | never: a new key  |
| outdated     | the next block needs an unsupported rules version        | an upgrade        |
| superseded   | more than half of the departments moved to a successor   | the new ledger    |

To Raft, a voter that lost its disk or restored a backup is Byzantine: it may vote twice, and the
entries that it acknowledged are gone. A starting node therefore queries its peers before it
participates, and trusts only its own signatures and MACs. If a peer has its signature on a
checkpoint that is not in its store, its key is disabled. If a peer has its MAC on a vote or on a
longer log, it withholds votes until that promise no longer matters. A peer can conceal such a proof
but cannot forge one.

Withholding votes is sufficient. Terms only increase, so a store whose term is above a promise's is
newer than the promise. Otherwise, once the commit index reaches the promised match index, the node
again has everything that it acknowledged. Once an entry of a later term is committed, the
uncommitted entries of the promise's term are void (Raft §5.4.3). A lost vote cannot be cast again
once the node is in a later term or knows the leader of that term.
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
from node.replication.replica import ports
from node.replication.replica.messages import CertificateAnnouncement, Cosignatures, PromiseResponse
from node.replication.replica.ports import StoreReader
from node.replication.replica.write_buffer import WriteBuffer

FLUSH_TICKS = 40
"""Ticks after which changed promises trigger a batch, if no other batch has included them."""

_STORED_PROMISES: Decoder[PromiseResponse] = Decoder(
    PromiseResponse, what="peer promises", bytes_max=1024
)


class Promise(msgspec.Struct, frozen=True):
    """A vote in `term` (index 0), or an acknowledgement in `term` of the log up to `index`.

    Attributes:
        mac: Computed by the node that made the promise (`consensus.ready.ProposalHooks`).
    """

    term: int
    index: int
    mac: bytes


_NO_PROMISE = Promise(0, 0, b"")


class PeerPromises:
    """Records each peer's last vote, acknowledgement and signature.

    A peer sends these only once they are durable in its store. If that store is rolled back, the
    peer requests them at startup (`RollbackCheck`) and recognizes them by their MACs.

    Changed promises are written with the next batch, or trigger their own after FLUSH_TICKS. This
    costs a busy node no extra fsync, and an idle one only a few. Promises from the last FLUSH_TICKS
    before a stop may be lost, which matters only if every node that received them stopped as soon.

    Args:
        latest_signature: Returns the latest signature received from a peer.
    """

    __slots__ = ("_acks", "_buffer", "_changed", "_latest_signature", "_votes", "_waited_ticks")

    def __init__(
        self, buffer: WriteBuffer, latest_signature: Callable[[NodeId], SignedCheckpoint | None]
    ) -> None:
        self._buffer = buffer
        self._latest_signature = latest_signature
        self._votes: dict[NodeId, Promise] = {}
        self._acks: dict[NodeId, Promise] = {}
        self._changed: set[NodeId] = set()
        self._waited_ticks = 0

    def load(self, store: StoreReader) -> dict[NodeId, SignedCheckpoint]:
        """Load the stored promises, and return each peer's latest stored signature."""
        signatures = {}
        prefix = store_keys.PROMISE
        for key, value in store.scan(prefix, bytes([prefix[0] + 1])):
            stored = _STORED_PROMISES.decode(value)
            self._votes[key[1:]], self._acks[key[1:]] = promises_in(stored)
            if stored.checkpoint is not None:
                signatures[key[1:]] = stored.checkpoint
        return signatures

    def observe(self, sender: NodeId, message: messages.AnyMessage) -> None:
        """Record the promise in a peer's message, if it is new."""
        match message:
            case messages.AppendReply():
                by_peer = self._acks
                promise = Promise(message.term, message.index, message.mac)
            case messages.VoteRequest():
                by_peer, promise = self._votes, Promise(message.term, 0, message.mac)
            case messages.VoteReply() if message.granted:
                by_peer, promise = self._votes, Promise(message.term, 0, message.mac)
            case _:
                return
        previous = by_peer.get(sender, _NO_PROMISE)
        if (promise.term, promise.index) > (previous.term, previous.index):
            by_peer[sender] = promise
            self._changed.add(sender)

    def on_signature(self, sender: NodeId) -> None:
        """Record that a new signature arrived from a peer."""
        self._changed.add(sender)

    def response_for(self, peer: NodeId) -> PromiseResponse:
        """Return the response to a peer's `PromiseRequest`."""
        vote, ack = self._votes.get(peer, _NO_PROMISE), self._acks.get(peer, _NO_PROMISE)
        return PromiseResponse(
            self._latest_signature(peer), vote.term, ack.term, ack.index, vote.mac, ack.mac
        )

    def tick(self) -> None:
        """Advance one tick, and flush changes that have waited for FLUSH_TICKS."""
        self._waited_ticks = self._waited_ticks + 1 if self._changed else 0
        if self._waited_ticks >= FLUSH_TICKS:
            self.flush()

    def flush(self) -> None:
        """Add the changed promises to the next batch."""
        for peer in sorted(self._changed):
            self._buffer.put(store_keys.promise_key(peer), encode(self.response_for(peer)))
        self._changed.clear()
        self._waited_ticks = 0


def promises_in(response: PromiseResponse) -> tuple[Promise, Promise]:
    """Return the vote and the acknowledgement in a peer's response."""
    return (
        Promise(response.term, 0, response.vote_mac),
        Promise(response.match_term, response.match, response.match_mac),
    )


RETRY_TICKS = 4
"""Ticks between two requests to a peer that has not responded."""


class ReplicaStatus(Enum):
    """Whether and how a node participates. See the table in the module docstring."""

    CHECKING = "checking"
    ACTIVE = "active"
    RECOVERING = "recovering"
    ROLLED_BACK = "rolled-back"
    CONTRADICTED = "contradicted"
    RETIRED = "retired"
    OUTDATED = "outdated"
    SUPERSEDED = "superseded"

    @cached_property
    def is_final(self) -> bool:
        """True if only a new key, an upgrade or a successor ledger ends this status."""
        return self in (ReplicaStatus.OUTDATED, ReplicaStatus.SUPERSEDED) or self.disables_key

    @property
    def disables_key(self) -> bool:
        """True if only a new key ends this status."""
        return self in (
            ReplicaStatus.ROLLED_BACK,
            ReplicaStatus.CONTRADICTED,
            ReplicaStatus.RETIRED,
        )


class RollbackCheck:
    """Queries peers for this node's promises at startup, and derives its status.

    Attributes:
        lost_promises: Promises that the store has lost and that still matter.
        is_final: Always equal to `status.is_final`.
    """

    __slots__ = ("_node_id", "_responders", "_ticks", "is_final", "lost_promises", "status")

    def __init__(self, node_id: NodeId, *, voters: VoterSets, status: ReplicaStatus) -> None:
        """Start the check. `status` is CHECKING, or a final status that is already known."""
        self._node_id = node_id
        self._responders: set[NodeId] = set()
        self._ticks = 0
        self.lost_promises: list[Promise] = []
        self.status = status
        self.is_final = status.is_final
        self._finish_if_quorum(voters)

    @property
    def is_participating(self) -> bool:
        """True if this node processes Raft messages."""
        return self.status in (ReplicaStatus.ACTIVE, ReplicaStatus.RECOVERING)

    def tick(self, voters: VoterSets) -> tuple[NodeId, ...]:
        """Advance one tick, and return the voters to query now: those yet to respond.

        Blocks fetched from other nodes may have changed the voters, so the quorum is re-evaluated.
        """
        self._finish_if_quorum(voters)
        if self.status is not ReplicaStatus.CHECKING:
            return ()
        self._ticks += 1
        if self._ticks % RETRY_TICKS != 1:
            return ()
        return tuple(
            sorted(
                node_id
                for node_id in {*voters.voters, *voters.incoming}
                if node_id != self._node_id and node_id not in self._responders
            )
        )

    def on_response(
        self, peer: NodeId, promises: Iterable[Promise], raft: Raft, voters: VoterSets
    ) -> None:
        """Handle a peer's response. Only its first response counts.

        Args:
            promises: The promises in the response that carry this node's valid MAC.
        """
        if self.status is ReplicaStatus.CHECKING and peer not in self._responders:
            self.lost_promises += [promise for promise in promises if _is_lost(promise, raft)]
            self._responders.add(peer)
            self._finish_if_quorum(voters)

    def _finish_if_quorum(self, voters: VoterSets) -> None:
        """Finish once the responders and this node are a majority of every voter set."""
        if self.status is ReplicaStatus.CHECKING and all(
            sum(node in self._responders for node in group if node != self._node_id)
            >= len(group) // 2
            for group in voters.sets()
        ):
            self.status = ReplicaStatus.RECOVERING if self.lost_promises else ReplicaStatus.ACTIVE
            self._responders.clear()

    def drop_void_promises(self, raft: Raft) -> bool:
        """Drop lost promises that no longer matter. Returns True if the status changed."""
        if self.status is not ReplicaStatus.RECOVERING:
            return False
        self.lost_promises = [
            promise for promise in self.lost_promises if not _is_void(promise, raft)
        ]
        if not self.lost_promises:
            self.status = ReplicaStatus.ACTIVE
        return not self.lost_promises

    def may_vote(self, term: int, raft: Raft) -> bool:
        """Return True if a vote in `term` breaks none of the lost promises."""
        return all(
            promise.term < term and _is_restored(promise, raft) for promise in self.lost_promises
        )

    def set_final(self, status: ReplicaStatus) -> bool:
        """Set a final status. Returns False if the status was already final."""
        if self.is_final:
            return False
        self.status = status
        self.is_final = status.is_final
        return True


def _is_lost(promise: Promise, raft: Raft) -> bool:
    """Return True if the store that `raft` started from is older than the promise."""
    if raft.term == promise.term:
        is_vote = promise.index == 0
        return raft.vote is None if is_vote else raft.last_index < promise.index
    return raft.term < promise.term


def _is_void(promise: Promise, raft: Raft) -> bool:
    """Return True if a lost promise can no longer be broken."""
    may_vote_again = raft.term < promise.term or (raft.term == promise.term and raft.leader is None)
    return not may_vote_again and _is_restored(promise, raft)


def _is_restored(promise: Promise, raft: Raft) -> bool:
    """Return True if the acknowledged entries are in the log again, or are void by now."""
    commit = raft.commit_index
    if commit >= promise.index:
        return True
    committed_term = raft.term_at(commit)  # also works beyond the log, after block sync
    return committed_term is not None and committed_term > promise.term


def initial_status(stored: bytes | None, key_disabled: ReplicaStatus | None) -> ReplicaStatus:
    """Return a node's status at startup.

    Args:
        stored: The final status recorded in the store, if any.
        key_disabled: The status that disabled the node's key, if any.
    """
    if key_disabled is not None:
        return key_disabled
    return ReplicaStatus.CHECKING if stored is None else ReplicaStatus(stored.decode("ascii"))


def is_allowed_when_final(effect: ports.Effect, status: ReplicaStatus) -> bool:
    """Return True if a node with a final status may still emit this effect.

    Such an effect makes no new promise. A retired, outdated or superseded node still agrees with
    the consortium's ledger. It therefore keeps reporting what has become durable, and sends its
    earlier signatures and the certificate that shows peers that it knows of its retirement.
    """
    ledger_is_valid = status in (
        ReplicaStatus.RETIRED,
        ReplicaStatus.OUTDATED,
        ReplicaStatus.SUPERSEDED,
    )
    match effect:
        case ports.Send():
            return isinstance(effect.message, PromiseResponse) or (
                ledger_is_valid
                and isinstance(effect.message, Cosignatures | CertificateAnnouncement)
            )
        case ports.RecordSettled() | ports.Executed() | ports.Certified() | ports.MembersChanged():
            return ledger_is_valid
        case ports.Verify():
            return False
        case _:
            return True
