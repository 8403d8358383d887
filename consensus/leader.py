"""The leader's role in one term: replication, commits, heartbeats and leadership transfer.

1. A leader only appends to its log (Raft §5.3, leader append-only). It commits by counting copies
   of an entry of its own term (`Replicator`).
2. It steps down if it has not heard from a quorum within an election timeout (thesis §6.2), or if
   so many voters find its clock ahead that no quorum accepts its entries.
3. It proposes a configuration step only when an entry of this term is committed (R28) and every
   earlier step is executed (R30). So an append with a step also carries the commit of the step
   before it.
4. It gathers the voters' consents to the next term at once, so that it can hand over at any time.
5. It hands over once the target's log is complete (thesis §3.10). Until then it refuses proposals.
   It gives the transfer up after an election timeout (R13).
6. A leader without a vote hands over to the best voter, then steps down (Raft §6, R31).
7. A leader begins a new term if its own rests on consents of nodes that have lost their vote. The
   others could not prove to a newcomer that such a term began.
8. A node without a vote gets committed entries only. While a change is joint, a new voter gets an
   entry once a majority of the voters before it holds it. Otherwise a node that the others cannot
   elect could alone have the longest log, and then nobody would be elected.
9. A new voter that leads while a change is joint hands over like a leader without a vote. A voter
   that has not heard of the change does not follow it.
"""

from collections import deque
from collections.abc import Iterable
from enum import Enum

from consensus import messages as m
from consensus.elections import VoteCount
from consensus.log import Log, Outbox, data_bytes
from consensus.messages import ENTRIES_MAX, Append, SnapshotOffer
from consensus.reads import Reads
from consensus.ready import ProposalRefused, Proposals, TransferRefused
from consensus.settings import Settings
from consensus.types import (
    Configuration,
    Consents,
    LogEntry,
    Logged,
    NodeId,
    RaftIndex,
    Term,
    Tick,
    is_lost,
    is_majority,
    is_quorum,
    quorum_index,
)

# A leader's view of one peer's log, and the flow control to that peer (thesis §10.2.1).
#
# | state     | sends                             | leaves when                                    |
# |-----------|-----------------------------------|------------------------------------------------|
# | probe     | one append a heartbeat            | the peer acknowledges → replicate              |
# | replicate | ahead of acks, within the window  | the peer refuses, or is connected anew → probe |
# | snapshot  | no append                         | the peer acknowledges what is held → replicate |
#
# "What is held" is a place in the leader's log. From the other two states, a peer goes to snapshot
# when its next entry is compacted (Raft §7).
#
# A peer that answers heartbeats but no appends has lost the appends, or is busy with them. The
# leader asks before it sends them again: it sends an append without entries that follows the last
# entry it sent. A peer that lacks that entry refuses at once. A peer that holds it acknowledges it
# once it is durable.

QUIET_HEARTBEATS = 4
"""Answered heartbeats without an answer to appends in flight, after which the leader asks."""

QUIET_BYTES = 64 * 1024
"""Bytes in flight for each of which a peer may stay silent for one more heartbeat.

The peer is busy with them, and heartbeats and the question overtake large appends.
"""

AGAIN_BYTES_MAX = 1024 * 1024
"""Limit of the bytes that a leader sends to a peer again within a tick.

Without it, a peer's answers alone could make the leader send its whole window over and over.
"""


class ProgressState(Enum):
    """The flow-control states of a peer."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class PeerProgress:
    """A leader's view of one peer. match < next; `match` only grows within a leader's term (R17).

    in_flight: last index and size in bytes of each unacknowledged append. While probing there is at
    most one, and `next` does not count on it.
    offered: index of the newest snapshot offer, 0 if there was none. `next` is right behind it
    until the peer answers.
    silent_ticks: ticks since the peer was last heard from, or became a peer of this leader.
    reached: the last index that was ever sent. again_bytes: bytes sent again within this tick.
    """

    __slots__ = (
        "again_bytes",
        "flow",
        "in_flight",
        "in_flight_bytes",
        "match",
        "next",
        "offered",
        "quiet_heartbeats",
        "reached",
        "silent_ticks",
    )

    def __init__(self, *, next_index: int) -> None:
        self.match = RaftIndex(0)
        self.next = RaftIndex(next_index)
        self.flow = ProgressState.PROBE
        self.silent_ticks = 0
        self.quiet_heartbeats = 0
        self.offered = RaftIndex(0)
        self.in_flight: deque[tuple[int, int]] = deque()
        self.in_flight_bytes = 0
        self.reached = RaftIndex(0)
        self.again_bytes = 0

    def is_active(self, election_ticks: Tick) -> bool:
        """Return True if the peer was heard from within an election timeout (CheckQuorum)."""
        return self.silent_ticks < election_ticks

    def may_send(self, *, messages_max: int, bytes_max: int) -> bool:
        """Return True if the window has room for more entries (R24)."""
        if self.again_bytes >= AGAIN_BYTES_MAX and self.next <= self.reached:
            return False
        if self.flow is ProgressState.REPLICATE:
            return len(self.in_flight) < messages_max and self.in_flight_bytes < bytes_max
        return self.flow is ProgressState.PROBE and not self.in_flight

    def sent(self, *, last_index: int, size_bytes: int) -> None:
        """Record an append that waits for an answer. It has entries unless it is a probe."""
        self.quiet_heartbeats = 0
        if self.next <= self.reached:  # also if it ends with a new entry
            self.again_bytes += size_bytes
        self.reached = max(self.reached, RaftIndex(last_index))
        self.in_flight.append((last_index, size_bytes))
        self.in_flight_bytes += size_bytes
        if self.flow is ProgressState.REPLICATE:
            self.next = RaftIndex(last_index + 1)

    def tick(self) -> None:
        """Count one tick of silence."""
        self.silent_ticks += 1
        self.again_bytes = 0

    def acknowledged(self, index: int) -> None:
        """Record that the peer holds everything up to `index` durably.

        The leader's log reaches there.
        """
        self.quiet_heartbeats = 0
        while self.in_flight and self.in_flight[0][0] <= index:
            self.in_flight_bytes -= self.in_flight.popleft()[1]
        stale = index < self.match
        self.match = max(self.match, RaftIndex(index))
        self.next = max(self.next, RaftIndex(index + 1))
        if self.flow is not ProgressState.REPLICATE and not stale:
            self._enter(ProgressState.REPLICATE)
            self.next = RaftIndex(self.match + 1)

    def refused(self, *, previous_index: int, agree_index: int) -> bool:
        """Record that the peer lacks `previous_index`.

        Returns True if `next` moved back: probe again.

        Refusals that are older than an acknowledgement are stale and change nothing (R17). A peer
        that refuses what it has acknowledged has lost its log; it is probed once a heartbeat.
        """
        if self.flow is ProgressState.SNAPSHOT:
            return False
        if self.flow is ProgressState.REPLICATE:
            if previous_index <= self.match:
                return False
        elif previous_index != self.next - 1:
            return False
        before = self.next
        self.next = RaftIndex(max(min(previous_index, agree_index + 1), self.match + 1))
        self._enter(ProgressState.PROBE)
        return self.next < before

    def heard(self) -> bool:
        """Record an answered heartbeat.

        Returns True if the leader should send or ask again (R23).
        """
        if not self.in_flight:
            return self.flow is ProgressState.PROBE or self.next <= self.reached
        self.quiet_heartbeats += 1
        patience = QUIET_HEARTBEATS if self.flow is ProgressState.REPLICATE else 1
        if self.quiet_heartbeats < patience + self.in_flight_bytes // QUIET_BYTES:
            return False
        self.quiet_heartbeats = 0
        if self.flow is ProgressState.PROBE:
            self.lost()
        return True

    def lost(self) -> None:
        """Probe the peer from now on, because messages in flight may be lost."""
        if self.flow is ProgressState.REPLICATE:
            self.next = RaftIndex(self.match + 1)
        if self.flow is not ProgressState.SNAPSHOT:
            self._enter(ProgressState.PROBE)

    def offer(self, index: int) -> None:
        """Record a snapshot offer at `index`, made because the peer's next entry is compacted."""
        self._enter(ProgressState.SNAPSHOT)
        self.offered = RaftIndex(index)
        self.next = RaftIndex(index + 1)

    def _enter(self, flow: ProgressState) -> None:
        self.flow = flow
        self.quiet_heartbeats = 0
        self.in_flight.clear()
        self.in_flight_bytes = 0


PROBE_ENTRIES = 64
PROBE_BYTES = 16 * 1024
"""Limits of a probe, an append that only finds where two logs part. It has one entry at least."""


# Replication and commits.
#
# A leader sends entries to each peer within a window (`PeerProgress`). It commits an index once a
# quorum holds it durably, if the entry is of its own term (Raft §5.3, §5.4.2, R1). It offers the
# state where its log begins to a peer whose next entry is compacted (Raft §7).


class Replicator:
    """The replication of a leader's log to its peers."""

    __slots__ = ("_configuration", "_log", "_own_id", "_settings", "_term", "peers")

    def __init__(
        self, own_id: NodeId, term: Term, log: Log, settings: Settings, configuration: Configuration
    ) -> None:
        self._own_id = own_id
        self._term = term
        self._log = log
        self._settings = settings
        self.peers: dict[NodeId, PeerProgress] = {}
        self.adopt(configuration)

    def adopt(self, configuration: Configuration) -> None:
        """Use another configuration. Peers that stay keep their progress."""
        self._configuration = configuration
        self.peers = {
            node: self.peers.get(node) or PeerProgress(next_index=self._log.last + 1)
            for node in configuration.members
            if node != self._own_id
        }

    def next_message(
        self, peer: NodeId, *, tells: bool = False, asks: bool = False
    ) -> Append | SnapshotOffer | None:
        """Return the next message for a peer, or None if there is nothing to send or no room.

        tells: send an append without entries too, for the commit index. A peer that learns by it
        does not answer. asks: send one without entries and without a commit index too, which is
        always answered.
        """
        progress = self.peers[peer]
        if progress.flow is ProgressState.SNAPSHOT:
            return None
        previous = self._log.point(progress.next - 1)
        if previous is None:
            return self.offer(peer)
        entries: tuple[LogEntry, ...] = ()
        last = self._last_for(peer)
        if last >= progress.next and progress.may_send(
            messages_max=self._settings.in_flight_messages_max,
            bytes_max=self._settings.in_flight_bytes_max,
        ):
            entries = self._slice(
                progress.next, last, is_probe=progress.flow is ProgressState.PROBE
            )
        if entries:
            progress.sent(last_index=entries[-1].index, size_bytes=data_bytes(entries))
        elif not tells and not asks:
            return None
        commit = 0 if asks and not entries else self._log.commit
        return Append(self._term, previous.index, previous.term, entries, commit)

    def offer(self, peer: NodeId) -> SnapshotOffer:
        """Offer the state where the log begins. No append goes until the peer has it."""
        start = self._log.compacted
        self.peers[peer].offer(start.index)
        return SnapshotOffer(self._term, start.index, start.term, start.hash)

    def _last_for(self, peer: NodeId) -> RaftIndex:
        """Return the index of the last entry that a peer may get now (rule 8).

        As with commits, only an entry of this term shows that no later leader lacks it (R1).
        """
        configuration = self._configuration
        if peer in configuration.voters:
            return self._log.last
        if peer not in configuration.incoming:
            return self._log.commit
        index = quorum_index(Configuration(configuration.voters), self._match())
        return index if self._log.term_at(index) == self._term else self._log.commit

    def _slice(self, first: int, last: int, *, is_probe: bool) -> tuple[LogEntry, ...]:
        count_max = PROBE_ENTRIES if is_probe else ENTRIES_MAX
        bytes_max = self._settings.append_bytes_max
        if is_probe:
            bytes_max = min(bytes_max, PROBE_BYTES)
        entries: list[LogEntry] = []
        size = 0
        for index in range(first, min(last, first + count_max - 1) + 1):
            entry = self._log.get(index).entry
            size += len(entry.data)
            if entries and size > bytes_max:
                break
            entries.append(entry)
        return tuple(entries)

    def maybe_commit(self) -> bool:
        """Commit the entries that a quorum holds durably. Returns True if the commit index moved.

        The leader's own copy counts only as far as it is durable (R22).
        """
        index = quorum_index(self._configuration, self._match())
        if index <= self._log.commit or self._log.term_at(index) != self._term:
            return False
        return self._log.commit_to(index)

    def _match(self) -> dict[NodeId, RaftIndex]:
        """Return the last index that each voter, and this node, holds durably."""
        voters = (*self._configuration.voters, *self._configuration.incoming)
        match = {node: self.peers[node].match for node in voters if node != self._own_id}
        match[self._own_id] = self._log.stable
        return match

    def heartbeat_commit(self, peer: NodeId) -> RaftIndex:
        """Return the commit index for a heartbeat: at most what the peer is known to hold (R19)."""
        return min(self._log.commit, self.peers[peer].match)

    def tick(self) -> None:
        """Count one tick of silence for every peer."""
        for progress in self.peers.values():
            progress.tick()

    def active(self) -> set[NodeId]:
        """Return the nodes heard from within an election timeout, with this one (CheckQuorum)."""
        ticks = self._settings.election_ticks
        return {node for node, each in self.peers.items() if each.is_active(ticks)} | {self._own_id}


ENTRY_FRAME_BYTES = 64
"""Bytes counted for an entry in addition to its data, as in `consensus.log.data_bytes`."""


class Leader:
    """One term of a leader. It ends with the term, or when a method says that it is over.

    next_consents: a majority's consents to the next term; empty until they are gathered.
    transferee: the node that is to lead next, None unless a transfer runs.
    uncommitted_bytes: size of this term's own entries that are not committed.
    """

    __slots__ = (
        "_configuration",
        "_consents",
        "_first_own",
        "_last_step",
        "_log",
        "_next",
        "_node_id",
        "_outbox",
        "_proposals",
        "_reads",
        "_refused_early",
        "_replicator",
        "_settings",
        "_since_heartbeat",
        "_since_renewal",
        "_term",
        "_transfer_ticks",
        "transferee",
        "uncommitted_bytes",
    )

    def __init__(
        self,
        *,
        node_id: NodeId,
        term: Term,
        settings: Settings,
        consents: Consents,
        configuration: Configuration,
        log: Log,
        outbox: Outbox,
        proposals: Proposals,
        reads: Reads,
    ) -> None:
        """Begin to lead, and send the first heartbeats. consents: those to this term."""
        self._node_id = node_id
        self._term = term
        self._settings = settings
        self._consents = consents
        self._configuration = configuration
        self._next = VoteCount({node_id: proposals.sign_term(term + 1)})
        self._log = log
        self._outbox = outbox
        self._proposals = proposals
        self._reads = reads
        self._replicator = Replicator(node_id, term, log, settings, configuration)
        self._refused_early: set[NodeId] = set()
        self._first_own = log.last + 1
        self._last_step = log.last
        self._since_heartbeat = 0
        self._since_renewal = 0
        self._transfer_ticks = 0
        self.transferee: NodeId | None = None
        self.uncommitted_bytes = 0
        reads.lead()
        for peer in self.peers:
            outbox.send(peer, m.NewTerm(term, consents))
        self._heartbeat(self.peers)

    @property
    def peers(self) -> dict[NodeId, PeerProgress]:
        """The progress of every other member, to be read only."""
        return self._replicator.peers

    # Proposals.

    def propose(
        self, data: bytes, *, changes_configuration: bool, applied: int
    ) -> RaftIndex | ProposalRefused:
        """Append an entry of this term and send it to the peers. Returns its index."""
        if self.transferee is not None:
            return ProposalRefused("transferring", self._node_id)
        if changes_configuration and not self._may_step(applied):
            return ProposalRefused("change-pending", self._node_id)
        size = len(data) + ENTRY_FRAME_BYTES
        if self.uncommitted_bytes and (
            self.uncommitted_bytes + size > self._settings.uncommitted_bytes_max
        ):
            return ProposalRefused("too-much-uncommitted", self._node_id)
        index = self._log.last + 1
        previous_hash = self._log.hash_at(self._log.last)
        signature = self._proposals.sign(
            term=self._term, index=index, previous_hash=previous_hash, data=data
        )
        entry = LogEntry(self._term, index, data, self._node_id, signature)
        entry_hash = self._proposals.entry_hash(entry, previous_hash)
        self._log.append([Logged(entry, entry_hash)])
        self.uncommitted_bytes += size
        if changes_configuration:
            self._last_step = RaftIndex(index)
        self._spread()
        return RaftIndex(index)

    def _may_step(self, applied: int) -> bool:
        """Return True if a configuration step may be proposed.

        Any inherited entry may have been one.
        """
        return self._committed_own and applied >= self._last_step

    @property
    def _committed_own(self) -> bool:
        return self._log.commit >= self._first_own

    def advance_commit(self) -> bool:
        """Commit what a quorum holds, and tell all peers.

        Returns True if the commit index moved.
        """
        before = self._log.commit
        if not self._replicator.maybe_commit():
            if self._configuration.incoming:
                self._spread()
            return False
        first = max(before + 1, self._first_own)
        self.uncommitted_bytes -= self._log.size_of(first, self._log.commit)
        self._spread(tells=True)
        if before < self._first_own:
            self.begin_reads()
        return True

    # Time.

    def tick(self) -> bool:
        """Count one tick. Returns False if this node must stop leading."""
        held = [peer for peer, each in self.peers.items() if each.again_bytes >= AGAIN_BYTES_MAX]
        self._replicator.tick()
        for peer in held:
            if (
                self.peers[peer].flow is ProgressState.REPLICATE
            ):  # a probe waits for a heartbeat's answer
                self._feed(peer)
        if self._settings.check_quorum and not is_quorum(
            self._configuration, self._replicator.active()
        ):
            return False
        if self.transferee is not None:
            if not self._tick_transfer():
                return False
        elif self._committed_own and not self._votes and not self._hand_over():
            return False
        self._since_renewal += 1
        if self._since_renewal >= self._settings.election_ticks:
            self._since_renewal = 0
            self._heartbeat(self._configuration.learners)
            self._refused_early.clear()
            for peer, progress in self.peers.items():
                if progress.flow is ProgressState.SNAPSHOT:
                    self._outbox.send(peer, self._replicator.offer(peer))
        self._since_heartbeat += 1
        if self._since_heartbeat >= self._settings.heartbeat_ticks:
            self._since_heartbeat = 0
            self._heartbeat((*self._configuration.voting, *self._probed_learners()))
            self._tell_transferee()
        return True

    def _probed_learners(self) -> list[NodeId]:
        """Return the learners that get every heartbeat, because a lost probe waits for one."""
        learners = self._configuration.learners if self._since_renewal else ()
        return [
            peer
            for peer in learners
            if peer in self.peers and self.peers[peer].flow is ProgressState.PROBE
        ]

    def _heartbeat(self, members: Iterable[NodeId]) -> None:
        """Send heartbeats. A learner that is not probed gets one per election timeout."""
        for peer in members:
            if peer != self._node_id:
                commit = self._replicator.heartbeat_commit(peer)
                self._outbox.send(peer, m.Heartbeat(self._term, commit, self._reads.round))
        if self._settings.pre_vote and not self.next_consents:
            self._ask_consents()

    # Consents to the next term.

    @property
    def next_consents(self) -> Consents:
        """The consents of a majority of every set of voters in force, or empty."""
        return self._next.consents if self._next.won(self._configuration) else ()

    @property
    def _may_be_followed(self) -> bool:
        """True if another term may begin now. Without PreVote it always may."""
        return not self._settings.pre_vote or bool(self.next_consents)

    @property
    def renews(self) -> bool:
        """True if a new term is due (rule 7) and may begin."""
        if not self._settings.pre_vote:
            return False
        signers = {voter for voter, _ in self._consents}
        proved = any(
            is_majority(voters, signers)
            for voters in (self._configuration.voters, self._configuration.incoming)
        )
        return not proved and self._votes and self._may_be_followed and self.transferee is None

    def consented(self, voter: NodeId, consent: bytes | None) -> None:
        """Record a voter's checked consent to the next term.

        consent: None if the voter refused. It is then asked again.
        """
        if consent is not None:
            self._next.record(voter, granted=True, consent=consent)

    def _ask_consents(self) -> None:
        request = m.PreVoteRequest(
            self._term,
            self._log.last,
            self._log.last_term,
            self._proposals.now_ms(),
            self._consents,
        )
        for voter in self._configuration.voting:
            if voter != self._node_id and voter not in self._next.granted:
                self._outbox.send(voter, request)

    # Peers.

    def reconnected(self, peer: NodeId) -> None:
        """Probe the peer anew, or repeat its offer, because messages to it may be lost.

        A peer that has just started may drop the probe. The leader waits seconds for the answer to
        a large entry (QUIET_BYTES). So the probe carries no large entry.
        """
        if peer not in self.peers:
            return
        progress = self.peers[peer]
        progress.lost()
        if progress.flow is ProgressState.SNAPSHOT:
            self._outbox.send(peer, self._replicator.offer(peer))
            return
        is_held = self._log.compacted.index < progress.next <= self._log.last
        if is_held and len(self._log.get(progress.next).entry.data) > PROBE_BYTES:
            progress.sent(last_index=progress.next - 1, size_bytes=0)  # this fills the window
        self._feed(peer, asks=True)

    def unreachable(self, peer: NodeId) -> None:
        """Probe the peer from the next heartbeat on, because messages to it are being lost."""
        if peer in self.peers:
            self.peers[peer].lost()

    def answered(
        self, sender: NodeId, message: m.AppendReply | m.AppendRefused | m.HeartbeatReply
    ) -> bool:
        """Process a peer's answer in this term. Returns False if this node must stop leading."""
        if sender not in self.peers:
            return True
        progress = self.peers[sender]
        progress.silent_ticks = 0
        match message:
            case m.AppendReply():
                self._acknowledged(sender, progress, message)
            case m.AppendRefused() if message.early:
                self._refused_early.add(sender)
                progress.lost()
                return not is_lost(self._configuration, self._refused_early)
            case m.AppendRefused():
                agree = self._log.newest_at_most(index=message.hint_index, term=message.hint_term)
                if progress.refused(previous_index=message.previous_index, agree_index=agree.index):
                    self._feed(sender)
            case _:
                self._reads.answered(sender, message.round)
                self._finish_reads()
                if progress.heard():
                    self._feed(sender, asks=True)
        return True

    def _acknowledged(self, sender: NodeId, progress: PeerProgress, reply: m.AppendReply) -> None:
        """Record how far the peer's log goes, if this log has the same hash there (R18).

        Another hash at the same index and term shows that an earlier leader signed two logs (A1).
        They part somewhere in that leader's term, so the leader sends its entries from the start of
        that term. A peer that was probed while others committed hears of the commit now, not with
        the next heartbeat.
        """
        if reply.index < self._log.compacted.index:
            if progress.flow is ProgressState.SNAPSHOT and reply.index >= progress.offered:
                self._outbox.send(sender, self._replicator.offer(sender))
            return
        point = self._log.point(reply.index)
        if point is None:
            return
        if point.hash != reply.hash:
            agree = self._log.newest_at_most(index=reply.index, term=point.term - 1)
            if progress.refused(previous_index=reply.index, agree_index=agree.index):
                self._feed(sender)
            return
        self._refused_early.discard(sender)
        late = progress.flow is not ProgressState.REPLICATE and self._committed_own
        progress.acknowledged(reply.index)
        if not self.advance_commit():
            self._feed(sender, tells=late)
        if sender == self.transferee:
            self._tell_transferee()

    def _spread(self, *, tells: bool = False) -> None:
        for peer in self.peers:
            self._feed(peer, tells=tells)

    def _feed(self, peer: NodeId, *, tells: bool = False, asks: bool = False) -> None:
        """Send what the peer's window has room for.

        tells, asks: as in `Replicator.next_message`.
        """
        message = self._replicator.next_message(peer, tells=tells, asks=asks)
        while message is not None:
            self._outbox.send(peer, message)
            if not (isinstance(message, m.Append) and message.entries):
                return
            message = self._replicator.next_message(peer)

    def adopt(self, configuration: Configuration) -> bool:
        """Use another configuration. Returns False if this node must stop leading.

        Quorums may be easier to reach now, so commits and reads are checked again.
        """
        self._configuration = configuration
        self._replicator.adopt(configuration)
        self._refused_early.intersection_update(configuration.members)
        if self.transferee not in configuration.voters:
            self.transferee = None
        self.advance_commit()
        self._finish_reads()
        return self._votes or self.transferee is not None or self._hand_over()

    # Handing over.

    @property
    def _votes(self) -> bool:
        """True if this node may go on leading (rules 6 and 9)."""
        return self._node_id in self._configuration.voters

    def transfer(self, target: NodeId) -> TransferRefused | None:
        """Begin to hand over to a voter. Returns None if the transfer runs now."""
        if target == self._node_id:
            return TransferRefused("itself")
        if target not in self._configuration.voters:
            return TransferRefused("not-a-voter")
        if self.transferee not in (None, target):
            return TransferRefused("transferring")
        if not self._outbox.understands(target, m.TimeoutNow):
            return TransferRefused("too-old")
        if self.transferee is None:
            self.transferee = target
            self._transfer_ticks = 0
            self._feed(target)
            self._tell_transferee()
        return None

    def _hand_over(self) -> bool:
        """Hand over to the voter with the longest log. Returns False if no voter can be told.

        The voter does not campaign before it has executed the newest commits. So the leader also
        asks it for an answer, and tells it again when it answers.
        """
        ticks = self._settings.election_ticks
        able = [
            (not self.peers[peer].is_active(ticks), -self.peers[peer].match, peer)
            for peer in self._configuration.voters
            if self._outbox.understands(peer, m.TimeoutNow)
        ]
        if not able or self.transfer(min(able)[2]) is not None:
            return False
        self._feed(min(able)[2], asks=True)
        return True

    def _tick_transfer(self) -> bool:
        """Give the transfer up after an election timeout.

        Returns False if this node must stop leading.
        """
        self._transfer_ticks += 1
        if self._transfer_ticks < self._settings.election_ticks:
            return True
        self.transferee = None
        return self._votes

    def _tell_transferee(self) -> None:
        """Tell the target to campaign, if its log is complete. Repeated with each heartbeat."""
        if self.transferee is None or self.peers[self.transferee].match < self._log.last:
            return
        if not self._may_be_followed:
            return
        self._outbox.send(self.transferee, m.TimeoutNow(self._term, self.next_consents))

    # Reads (thesis §6.4).

    def begin_reads(self) -> None:
        """Start a round of read confirmation, if an entry of this term is committed (R48)."""
        if self._committed_own and self._reads.begin(self._log.commit):
            self._heartbeat(self._configuration.voting)
            self._finish_reads()

    def _finish_reads(self) -> None:
        if self._reads.finish(self._configuration, term=self._term):
            self.begin_reads()
