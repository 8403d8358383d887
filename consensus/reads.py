"""Linearizable reads without a log entry: ReadIndex (thesis §6.4).

A leader may serve a read at its commit index under two conditions: it has committed an entry of its
own term, and a quorum has responded to a heartbeat sent after the read arrived. No other leader can
then have committed anything newer. There are no lease-based reads, because clocks may pause.

Heartbeat rounds are numbered within a term and never reused. A read waits for a round that starts
after it. A follower numbers its requests sequentially from a random start, independently of the
driver's tokens. A delayed response therefore never serves a later read, even after a restart.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass

from consensus.messages import ReadReply, ReadRequest
from consensus.ready import ReadState
from consensus.settings import Settings
from consensus.types import Configuration, NodeId, RaftIndex, Term, is_quorum


@dataclass(frozen=True, slots=True)
class WaitingRead:
    """A read that waits for confirmation at the leader.

    Attributes:
        requester: The follower that sent the request, or None for the leader's own read.
        number: The follower's request number, or the driver's token for the leader's own read.
    """

    requester: NodeId | None
    number: int


@dataclass(slots=True)
class _ForwardedRead:
    token: int
    ticks_left: int


@dataclass(slots=True)
class _Round:
    number: int
    index: RaftIndex
    reads: list[WaitingRead]
    acks: set[NodeId]


class ReadRounds:
    """A leader's pending reads: those queued for the next round, and the round in progress."""

    __slots__ = ("_pending_counts", "_round", "_waiting", "number")

    def __init__(self) -> None:
        self._pending_counts: Counter[NodeId | None] = Counter()
        self._waiting: deque[WaitingRead] = deque()
        self._round: _Round | None = None
        self.number = 0

    def pending_count(self, requester: NodeId | None) -> int:
        """Return the number of a requester's reads that are queued or in the current round."""
        return self._pending_counts[requester]

    def add(self, read: WaitingRead) -> None:
        """Queue a read for the next round."""
        self._waiting.append(read)
        self._pending_counts[read.requester] += 1

    def begin(self, *, own_id: NodeId, commit: RaftIndex) -> bool:
        """Start a round for all queued reads. Returns False if there are none or one is running."""
        if self._round is not None or not self._waiting:
            return False
        self.number += 1
        self._round = _Round(self.number, commit, list(self._waiting), {own_id})
        self._waiting.clear()
        return True

    def record_ack(self, node_id: NodeId, number: int) -> None:
        """Record a peer's response to the heartbeat of round `number` in this term."""
        if self._round is not None and number >= self._round.number:
            self._round.acks.add(node_id)

    def finish(self, configuration: Configuration) -> tuple[RaftIndex, list[WaitingRead]] | None:
        """Finish the round if a quorum has responded. Returns its index and reads, or None."""
        if self._round is None or not is_quorum(configuration, self._round.acks):
            return None
        done, self._round = self._round, None
        self._pending_counts -= Counter(read.requester for read in done.reads)
        return done.index, done.reads

    def drain(self) -> list[WaitingRead]:
        """Remove and return all reads, on losing leadership."""
        reads = list(self._waiting)
        if self._round is not None:
            reads = self._round.reads + reads
        self._waiting.clear()
        self._pending_counts.clear()
        self._round = None
        return reads


class PendingReads:
    """A node's pending reads: those forwarded to its leader, and those it confirms as leader.

    Args:
        send: Sends a message that does not depend on any write.
        first_number: The first request number, drawn at random, 0 ≤ first_number < 2**62.
    """

    __slots__ = (
        "_forwarded",
        "_next_number",
        "_node_id",
        "_ready",
        "_rounds",
        "_send",
        "_settings",
    )

    def __init__(
        self,
        node_id: NodeId,
        settings: Settings,
        send: Callable[[NodeId, ReadRequest | ReadReply], None],
        *,
        first_number: int,
    ) -> None:
        self._node_id = node_id
        self._settings = settings
        self._send = send
        self._rounds = ReadRounds()
        self._forwarded: dict[int, _ForwardedRead] = {}
        self._next_number = first_number
        self._ready: list[ReadState] = []

    @property
    def round(self) -> int:
        """The number of the latest round, to be sent in heartbeats."""
        return self._rounds.number

    def reset_rounds(self) -> None:
        """Reset the round numbers for a new term as leader."""
        self._rounds = ReadRounds()

    def forward(self, token: int, *, leader: NodeId | None, term: Term) -> None:
        """Forward a read to the leader. Refuses it if there is none or too many are pending."""
        if leader is None or len(self._forwarded) >= self._settings.reads_max:
            self._ready.append(ReadState(token, None))
        else:
            self._forwarded[self._next_number] = _ForwardedRead(
                token, self._settings.election_ticks
            )
            self._send(leader, ReadRequest(term, self._next_number))
            self._next_number += 1

    def accept(self, requester: NodeId | None, number: int, *, is_leader: bool, term: Term) -> None:
        """Queue an incoming read.

        Refuses it if this node is not the leader or too many are pending.

        Args:
            requester: The peer that sent the request, or None for this node's own read.
        """
        if is_leader and self._rounds.pending_count(requester) < self._settings.reads_max:
            self._rounds.add(WaitingRead(requester, number))
        else:
            self._respond(WaitingRead(requester, number), None, term)

    def begin(self, commit: RaftIndex) -> bool:
        """Start a round. Returns True if heartbeats must be sent for it now."""
        return self._rounds.begin(own_id=self._node_id, commit=commit)

    def record_ack(self, node_id: NodeId, number: int) -> None:
        """Record a peer's response to the heartbeat of round `number`."""
        self._rounds.record_ack(node_id, number)

    def finish(self, configuration: Configuration, *, term: Term) -> bool:
        """Complete the current round's reads if a quorum has responded. Returns True if so."""
        finished = self._rounds.finish(configuration)
        if finished is None:
            return False
        index, reads = finished
        for read in reads:
            self._respond(read, index, term)
        return True

    def handle_reply(self, reply: ReadReply) -> None:
        """Handle the leader's response to a read. Unexpected responses are ignored."""
        forwarded = self._forwarded.pop(reply.token, None)
        if forwarded is not None:
            index = None if reply.index is None else RaftIndex(reply.index)
            self._ready.append(ReadState(forwarded.token, index))

    def tick(self) -> None:
        """Count one tick, and refuse reads that have had no response for an election timeout."""
        for number, forwarded in list(self._forwarded.items()):
            forwarded.ticks_left -= 1
            if forwarded.ticks_left == 0:
                del self._forwarded[number]
                self._ready.append(ReadState(forwarded.token, None))

    def refuse_all(self, *, term: Term) -> None:
        """Refuse all reads, because the leader changed or this node can no longer confirm them."""
        self._ready += [ReadState(forwarded.token, None) for forwarded in self._forwarded.values()]
        self._forwarded.clear()
        for read in self._rounds.drain():
            self._respond(read, None, term)

    def take(self) -> tuple[ReadState, ...]:
        """Remove and return the completed and refused reads."""
        if not self._ready:
            return ()
        ready, self._ready = self._ready, []
        return tuple(ready)

    def _respond(self, read: WaitingRead, index: RaftIndex | None, term: Term) -> None:
        if read.requester is None:
            self._ready.append(ReadState(read.number, index))
        else:
            self._send(read.requester, ReadReply(term, read.number, index))
