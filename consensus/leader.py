"""The leader role for one term: replication, commits, heartbeats and leadership transfer.

1. A leader only appends to its log (Raft §5.3, Leader Append-Only). It commits by counting replicas
   of an entry of its own term (`Replicator`).
2. It steps down if it has not heard from a quorum within an election timeout (thesis §6.2), or if
   so many voters find its clock ahead that no quorum accepts its entries.
3. It proposes a configuration change only after an entry of this term is committed and every
   earlier change is applied, because overlapping changes could form disjoint quorums. An append
   with a change therefore also carries the commit of the previous change.
4. It collects the voters' consents to the next term immediately, so that it can transfer
   leadership at any time.
5. It transfers leadership once the target's log has caught up (thesis §3.10), and refuses
   proposals until then. It aborts the transfer after an election timeout, so that a failed target
   cannot block proposals forever.
6. A leader that is no longer a voter transfers leadership to the most up-to-date voter, then steps
   down (Raft §6).
7. A leader starts a new term if the current one depends on consents of former voters, because the
   others could not prove such a term to a new node.
8. A learner receives only committed entries. During joint consensus, a new voter receives an entry
   once a majority of the old voters have it. Otherwise a node that the others cannot elect could
   be the only one with the longest log, and no leader could be elected.
9. A new voter that is the leader during joint consensus transfers leadership as in rule 6, because
   a voter that has not learned of the change would not follow it.
"""

from collections import deque
from collections.abc import Iterable
from enum import Enum

from consensus import messages as m
from consensus.elections import VoteCount
from consensus.log import Log, Outbox, data_bytes
from consensus.messages import ENTRIES_MAX, Append, SnapshotOffer
from consensus.reads import PendingReads
from consensus.ready import ProposalHooks, ProposalRefused, TransferRefused
from consensus.settings import Settings
from consensus.types import (
    Configuration,
    Consents,
    HashedEntry,
    LogEntry,
    NodeId,
    RaftIndex,
    Term,
    Tick,
    is_majority,
    is_quorum,
    is_quorum_impossible,
    quorum_index,
)

# Per-peer replication progress and flow control (thesis §10.2.1).
#
# | state     | sends                             | transition                                    |
# |-----------|-----------------------------------|-----------------------------------------------|
# | probe     | one append per heartbeat          | the peer acknowledges → replicate             |
# | replicate | pipelined, within the window      | the peer rejects or reconnects → probe        |
# | snapshot  | no appends                        | the peer acknowledges a position → replicate  |
#
# That position must be within the leader's log. From the other two states, a peer moves to snapshot
# when its next entry has been compacted (Raft §7).
#
# A peer that responds to heartbeats but not to appends has either lost the appends or is still
# processing them. Before retransmitting, the leader polls it with an empty append that follows the
# last entry sent. A peer that lacks that entry rejects the poll immediately. A peer that has it
# acknowledges once it is durable.

QUIET_HEARTBEATS = 4
"""Heartbeat responses without a response to in-flight appends, after which the leader polls."""

QUIET_BYTES = 64 * 1024
"""A peer gets one more heartbeat before it is polled for every QUIET_BYTES in flight.

The peer needs time to process them, and heartbeats overtake large appends.
"""

RESENT_BYTES_MAX = 1024 * 1024
"""Maximum bytes retransmitted to one peer per tick.

Without this limit, a peer's responses alone could make the leader resend its window indefinitely.
"""


class ProgressState(Enum):
    """The flow-control states of a peer."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class PeerProgress:
    """The leader's view of one peer's log.

    Invariants: match < next, and `match` only increases within a term.

    Attributes:
        in_flight: Last index and size in bytes of each unacknowledged append. While probing there
            is at most one, and it does not advance `next`.
        offered: Index of the latest snapshot offer, or 0. `next` is offered + 1 until the peer
            responds.
        silent_ticks: Ticks since the peer was last heard from or was added.
        highest_sent: The highest index ever sent.
        resent_bytes: Bytes retransmitted in the current tick.
    """

    __slots__ = (
        "flow",
        "highest_sent",
        "in_flight",
        "in_flight_bytes",
        "match",
        "next",
        "offered",
        "quiet_heartbeats",
        "resent_bytes",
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
        self.highest_sent = RaftIndex(0)
        self.resent_bytes = 0

    def is_active(self, election_ticks: Tick) -> bool:
        """Return True if the peer was heard from within an election timeout (CheckQuorum)."""
        return self.silent_ticks < election_ticks

    def may_send(self, *, messages_max: int, bytes_max: int) -> bool:
        """Return True if the in-flight window has capacity for more entries."""
        if self.resent_bytes >= RESENT_BYTES_MAX and self.next <= self.highest_sent:
            return False
        if self.flow is ProgressState.REPLICATE:
            return len(self.in_flight) < messages_max and self.in_flight_bytes < bytes_max
        return self.flow is ProgressState.PROBE and not self.in_flight

    def on_sent(self, *, last_index: int, size_bytes: int) -> None:
        """Record an append that awaits a response. Only a probe can be without entries."""
        self.quiet_heartbeats = 0
        if self.next <= self.highest_sent:  # counts even if it ends with a new entry
            self.resent_bytes += size_bytes
        self.highest_sent = max(self.highest_sent, RaftIndex(last_index))
        self.in_flight.append((last_index, size_bytes))
        self.in_flight_bytes += size_bytes
        if self.flow is ProgressState.REPLICATE:
            self.next = RaftIndex(last_index + 1)

    def tick(self) -> None:
        """Count one tick of silence."""
        self.silent_ticks += 1
        self.resent_bytes = 0

    def on_acknowledged(self, index: int) -> None:
        """Record that the peer's log is durable up to `index`, which is within the leader's log."""
        self.quiet_heartbeats = 0
        while self.in_flight and self.in_flight[0][0] <= index:
            self.in_flight_bytes -= self.in_flight.popleft()[1]
        stale = index < self.match
        self.match = max(self.match, RaftIndex(index))
        self.next = max(self.next, RaftIndex(index + 1))
        if self.flow is not ProgressState.REPLICATE and not stale:
            self._reset_state(ProgressState.REPLICATE)
            self.next = RaftIndex(self.match + 1)

    def on_rejected(self, *, previous_index: int, agree_index: int) -> bool:
        """Record that the peer lacks `previous_index`.

        Returns True if `next` decreased: probe again.

        Rejections older than an acknowledgement are stale and ignored. A peer that rejects
        what it has already acknowledged has lost its log, and is probed once per heartbeat.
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
        self._reset_state(ProgressState.PROBE)
        return self.next < before

    def on_heartbeat_reply(self) -> bool:
        """Record a heartbeat response. Returns True if the leader should resend or poll."""
        if not self.in_flight:
            return self.flow is ProgressState.PROBE or self.next <= self.highest_sent
        self.quiet_heartbeats += 1
        heartbeats_max = QUIET_HEARTBEATS if self.flow is ProgressState.REPLICATE else 1
        if self.quiet_heartbeats < heartbeats_max + self.in_flight_bytes // QUIET_BYTES:
            return False
        self.quiet_heartbeats = 0
        if self.flow is ProgressState.PROBE:
            self.become_probe()
        return True

    def become_probe(self) -> None:
        """Fall back to probing, because in-flight messages may have been lost."""
        if self.flow is ProgressState.REPLICATE:
            self.next = RaftIndex(self.match + 1)
        if self.flow is not ProgressState.SNAPSHOT:
            self._reset_state(ProgressState.PROBE)

    def offer(self, index: int) -> None:
        """Record a snapshot offer at `index`, sent because the peer's next entry is compacted."""
        self._reset_state(ProgressState.SNAPSHOT)
        self.offered = RaftIndex(index)
        self.next = RaftIndex(index + 1)

    def _reset_state(self, flow: ProgressState) -> None:
        self.flow = flow
        self.quiet_heartbeats = 0
        self.in_flight.clear()
        self.in_flight_bytes = 0


PROBE_ENTRIES = 64
PROBE_BYTES = 16 * 1024
"""Limits of a probe, an append that only finds where two logs diverge. At least one entry is sent.
"""


# Replication and commits.
#
# The leader sends entries to each peer within a window (`PeerProgress`). It commits an index once a
# quorum has stored it durably, provided the entry is of its own term (Raft §5.3, §5.4.2). If a
# peer's next entry is compacted, the leader offers it the snapshot at the start of its log (Raft
# §7).


class Replicator:
    """Replicates the leader's log to its peers."""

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
        """Switch to a new configuration, preserving the progress of the remaining peers."""
        self._configuration = configuration
        self.peers = {
            node: self.peers.get(node) or PeerProgress(next_index=self._log.last + 1)
            for node in configuration.members
            if node != self._own_id
        }

    def next_message(
        self, peer: NodeId, *, announce_commit: bool = False, poll: bool = False
    ) -> Append | SnapshotOffer | None:
        """Return the next message for a peer, or None if there is none or the window is full.

        Args:
            announce_commit: Send an append even without entries, to convey the commit index. A peer
                whose commit index advances does not respond to it.
            poll: Send an append even without entries, with a commit index of 0, so that it always
                gets a response.
        """
        progress = self.peers[peer]
        if progress.flow is ProgressState.SNAPSHOT:
            return None
        previous = self._log.point(progress.next - 1)
        if previous is None:
            return self.offer(peer)
        entries: tuple[LogEntry, ...] = ()
        last = self._last_sendable(peer)
        if last >= progress.next and progress.may_send(
            messages_max=self._settings.in_flight_messages_max,
            bytes_max=self._settings.in_flight_bytes_max,
        ):
            entries = self._slice(
                progress.next, last, is_probe=progress.flow is ProgressState.PROBE
            )
        if entries:
            progress.on_sent(last_index=entries[-1].index, size_bytes=data_bytes(entries))
        elif not announce_commit and not poll:
            return None
        commit = 0 if poll and not entries else self._log.commit
        return Append(self._term, previous.index, previous.term, entries, commit)

    def offer(self, peer: NodeId) -> SnapshotOffer:
        """Offer the snapshot at the start of the log. Appends pause until the peer has it."""
        start = self._log.compacted
        self.peers[peer].offer(start.index)
        return SnapshotOffer(self._term, start.index, start.term, start.hash)

    def _last_sendable(self, peer: NodeId) -> RaftIndex:
        """Return the index of the last entry that may be sent to a peer now (rule 8).

        As with commits, only an entry of this term proves that no later leader lacks it.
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
        """Commit what a quorum has stored durably. Returns True if the commit index advanced.

        The leader's own log counts only up to its last durable entry, since a crash loses the rest.
        """
        index = quorum_index(self._configuration, self._match())
        if index <= self._log.commit or self._log.term_at(index) != self._term:
            return False
        return self._log.commit_to(index)

    def _match(self) -> dict[NodeId, RaftIndex]:
        """Return the last durable index of each voter and of this node."""
        voters = (*self._configuration.voters, *self._configuration.incoming)
        match = {node: self.peers[node].match for node in voters if node != self._own_id}
        match[self._own_id] = self._log.stable
        return match

    def heartbeat_commit(self, peer: NodeId) -> RaftIndex:
        """Return the commit index for a heartbeat, capped at the peer's match index.

        Beyond that index, the peer may have different entries, which it must not commit.
        """
        return min(self._log.commit, self.peers[peer].match)

    def tick(self) -> None:
        """Count one tick of silence for every peer."""
        for progress in self.peers.values():
            progress.tick()

    def active(self) -> set[NodeId]:
        """Return this node and the peers heard from within an election timeout (CheckQuorum)."""
        ticks = self._settings.election_ticks
        return {node for node, progress in self.peers.items() if progress.is_active(ticks)} | {
            self._own_id
        }


ENTRY_FRAME_BYTES = 64
"""Bytes counted for an entry in addition to its data, as in `consensus.log.data_bytes`."""


class Leader:
    """The leader state for one term. Discarded when the term ends or a method says to step down.

    Attributes:
        next_consents: A majority's consents to the next term. Empty until they are collected.
        transferee: The target of the leadership transfer in progress, or None.
        uncommitted_bytes: Total size of this term's uncommitted entries.
    """

    __slots__ = (
        "_configuration",
        "_consents",
        "_election_elapsed",
        "_heartbeat_elapsed",
        "_log",
        "_next_term_votes",
        "_node_id",
        "_outbox",
        "_pending_change_index",
        "_proposals",
        "_reads",
        "_refused_early",
        "_replicator",
        "_settings",
        "_term",
        "_term_first_index",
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
        proposals: ProposalHooks,
        reads: PendingReads,
    ) -> None:
        """Start leading and send the first heartbeats. `consents` are those to this term."""
        self._node_id = node_id
        self._term = term
        self._settings = settings
        self._consents = consents
        self._configuration = configuration
        self._next_term_votes = VoteCount({node_id: proposals.sign_term(term + 1)})
        self._log = log
        self._outbox = outbox
        self._proposals = proposals
        self._reads = reads
        self._replicator = Replicator(node_id, term, log, settings, configuration)
        self._refused_early: set[NodeId] = set()
        self._term_first_index = log.last + 1
        self._pending_change_index = log.last
        self._heartbeat_elapsed = 0
        self._election_elapsed = 0
        self._transfer_ticks = 0
        self.transferee: NodeId | None = None
        self.uncommitted_bytes = 0
        reads.reset_rounds()
        for peer in self.peers:
            outbox.send(peer, m.NewTerm(term, consents))
        self._heartbeat(self.peers)

    @property
    def peers(self) -> dict[NodeId, PeerProgress]:
        """The progress of every other member. Do not modify it."""
        return self._replicator.peers

    # Proposals.

    def propose(
        self, data: bytes, *, changes_configuration: bool, applied: int
    ) -> RaftIndex | ProposalRefused:
        """Append an entry of this term and send it to the peers. Returns its index."""
        if self.transferee is not None:
            return ProposalRefused("transferring", self._node_id)
        if changes_configuration and not self._may_change_configuration(applied):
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
        self._log.append([HashedEntry(entry, entry_hash)])
        self.uncommitted_bytes += size
        if changes_configuration:
            self._pending_change_index = RaftIndex(index)
        self._broadcast_append()
        return RaftIndex(index)

    def _may_change_configuration(self, applied: int) -> bool:
        """Return True if a configuration change may be proposed.

        Any entry inherited from an earlier term may have been one.
        """
        return self._has_committed_in_term and applied >= self._pending_change_index

    @property
    def _has_committed_in_term(self) -> bool:
        return self._log.commit >= self._term_first_index

    def advance_commit(self) -> bool:
        """Commit what a quorum has stored and notify the peers. Returns True on progress."""
        before = self._log.commit
        if not self._replicator.maybe_commit():
            if self._configuration.incoming:
                self._broadcast_append()
            return False
        first = max(before + 1, self._term_first_index)
        self.uncommitted_bytes -= self._log.size_of(first, self._log.commit)
        self._broadcast_append(announce_commit=True)
        if before < self._term_first_index:
            self.begin_reads()
        return True

    # Ticks and heartbeats.

    def tick(self) -> bool:
        """Count one tick. Returns False if this node must step down."""
        throttled = [
            peer for peer, state in self.peers.items() if state.resent_bytes >= RESENT_BYTES_MAX
        ]
        self._replicator.tick()
        for peer in throttled:
            if (
                self.peers[peer].flow is ProgressState.REPLICATE
            ):  # a probe waits for a heartbeat response
                self._send_appends(peer)
        if self._settings.check_quorum and not is_quorum(
            self._configuration, self._replicator.active()
        ):
            return False
        if self.transferee is not None:
            if not self._tick_transfer():
                return False
        elif (
            self._has_committed_in_term
            and not self._is_voter
            and not self._transfer_to_best_voter()
        ):
            return False
        self._election_elapsed += 1
        if self._election_elapsed >= self._settings.election_ticks:
            self._election_elapsed = 0
            self._heartbeat(self._configuration.learners)
            self._refused_early.clear()
            for peer, progress in self.peers.items():
                if progress.flow is ProgressState.SNAPSHOT:
                    self._outbox.send(peer, self._replicator.offer(peer))
        self._heartbeat_elapsed += 1
        if self._heartbeat_elapsed >= self._settings.heartbeat_ticks:
            self._heartbeat_elapsed = 0
            self._heartbeat((*self._configuration.voting, *self._probed_learners()))
            self._send_timeout_now()
        return True

    def _probed_learners(self) -> list[NodeId]:
        """Return the learners being probed. They get every heartbeat, to retry a lost probe."""
        learners = self._configuration.learners if self._election_elapsed else ()
        return [
            peer
            for peer in learners
            if peer in self.peers and self.peers[peer].flow is ProgressState.PROBE
        ]

    def _heartbeat(self, members: Iterable[NodeId]) -> None:
        """Send heartbeats. A learner that is not being probed gets one per election timeout."""
        for peer in members:
            if peer != self._node_id:
                commit = self._replicator.heartbeat_commit(peer)
                self._outbox.send(peer, m.Heartbeat(self._term, commit, self._reads.round))
        if self._settings.pre_vote and not self.next_consents:
            self._request_consents()

    # Consents to the next term.

    @property
    def next_consents(self) -> Consents:
        """The consents of a majority of every voter set in effect, or empty."""
        return (
            self._next_term_votes.consents if self._next_term_votes.won(self._configuration) else ()
        )

    @property
    def _can_start_next_term(self) -> bool:
        """True if the next term may start now, which is always the case without PreVote."""
        return not self._settings.pre_vote or bool(self.next_consents)

    @property
    def needs_new_term(self) -> bool:
        """True if a new term is needed (rule 7) and may start."""
        if not self._settings.pre_vote:
            return False
        signers = {voter for voter, _ in self._consents}
        proved = any(
            is_majority(voters, signers)
            for voters in (self._configuration.voters, self._configuration.incoming)
        )
        return (
            not proved and self._is_voter and self._can_start_next_term and self.transferee is None
        )

    def record_consent(self, voter: NodeId, consent: bytes | None) -> None:
        """Record a voter's verified consent to the next term.

        After a refusal (None), it is retried.
        """
        if consent is not None:
            self._next_term_votes.record(voter, granted=True, consent=consent)

    def _request_consents(self) -> None:
        request = m.PreVoteRequest(
            self._term,
            self._log.last,
            self._log.last_term,
            self._proposals.now_ms(),
            self._consents,
        )
        for voter in self._configuration.voting:
            if voter != self._node_id and voter not in self._next_term_votes.granted:
                self._outbox.send(voter, request)

    # Peers.

    def reconnected(self, peer: NodeId) -> None:
        """Probe the peer again, or repeat the snapshot offer, because messages may have been lost.

        A peer that has just started may drop the probe, and the leader would wait seconds for the
        response to a large entry (QUIET_BYTES). The probe therefore carries no large entry.
        """
        if peer not in self.peers:
            return
        progress = self.peers[peer]
        progress.become_probe()
        if progress.flow is ProgressState.SNAPSHOT:
            self._outbox.send(peer, self._replicator.offer(peer))
            return
        is_in_log = self._log.compacted.index < progress.next <= self._log.last
        if is_in_log and len(self._log.get(progress.next).entry.data) > PROBE_BYTES:
            progress.on_sent(last_index=progress.next - 1, size_bytes=0)  # this fills the window
        self._send_appends(peer, poll=True)

    def unreachable(self, peer: NodeId) -> None:
        """Probe the peer from the next heartbeat on, because messages to it are being lost."""
        if peer in self.peers:
            self.peers[peer].become_probe()

    def handle_response(
        self, sender: NodeId, message: m.AppendReply | m.AppendRefused | m.HeartbeatReply
    ) -> bool:
        """Handle a peer's response in this term. Returns False if this node must step down."""
        if sender not in self.peers:
            return True
        progress = self.peers[sender]
        progress.silent_ticks = 0
        match message:
            case m.AppendReply():
                self._handle_append_reply(sender, progress, message)
            case m.AppendRefused() if message.early:
                self._refused_early.add(sender)
                progress.become_probe()
                return not is_quorum_impossible(self._configuration, self._refused_early)
            case m.AppendRefused():
                agree = self._log.find_conflict_by_term(
                    index=message.hint_index, term=message.hint_term
                )
                if progress.on_rejected(
                    previous_index=message.previous_index, agree_index=agree.index
                ):
                    self._send_appends(sender)
            case _:
                self._reads.record_ack(sender, message.round)
                self._finish_reads()
                if progress.on_heartbeat_reply():
                    self._send_appends(sender, poll=True)
        return True

    def _handle_append_reply(
        self, sender: NodeId, progress: PeerProgress, reply: m.AppendReply
    ) -> None:
        """Advance the peer's match index, provided this log has the same hash there.

        A different hash at the same index and term means that an earlier leader equivocated.
        The logs diverge somewhere in that term, so the leader resends from its start. A peer that
        was being probed while others committed learns the commit index now, not at the next
        heartbeat.
        """
        if reply.index < self._log.compacted.index:
            if progress.flow is ProgressState.SNAPSHOT and reply.index >= progress.offered:
                self._outbox.send(sender, self._replicator.offer(sender))
            return
        point = self._log.point(reply.index)
        if point is None:
            return
        if point.hash != reply.hash:
            agree = self._log.find_conflict_by_term(index=reply.index, term=point.term - 1)
            if progress.on_rejected(previous_index=reply.index, agree_index=agree.index):
                self._send_appends(sender)
            return
        self._refused_early.discard(sender)
        missed_commit = progress.flow is not ProgressState.REPLICATE and self._has_committed_in_term
        progress.on_acknowledged(reply.index)
        if not self.advance_commit():
            self._send_appends(sender, announce_commit=missed_commit)
        if sender == self.transferee:
            self._send_timeout_now()

    def _broadcast_append(self, *, announce_commit: bool = False) -> None:
        for peer in self.peers:
            self._send_appends(peer, announce_commit=announce_commit)

    def _send_appends(
        self, peer: NodeId, *, announce_commit: bool = False, poll: bool = False
    ) -> None:
        """Send appends until the peer's window is full. See `Replicator.next_message`."""
        message = self._replicator.next_message(peer, announce_commit=announce_commit, poll=poll)
        while message is not None:
            self._outbox.send(peer, message)
            if not (isinstance(message, m.Append) and message.entries):
                return
            message = self._replicator.next_message(peer)

    def adopt(self, configuration: Configuration) -> bool:
        """Switch to a new configuration. Returns False if this node must step down.

        The quorum may now be easier to reach, so commits and reads are re-evaluated.
        """
        self._configuration = configuration
        self._replicator.adopt(configuration)
        self._refused_early.intersection_update(configuration.members)
        if self.transferee not in configuration.voters:
            self.transferee = None
        self.advance_commit()
        self._finish_reads()
        return self._is_voter or self.transferee is not None or self._transfer_to_best_voter()

    # Leadership transfer.

    @property
    def _is_voter(self) -> bool:
        """True if this node may remain the leader (rules 6 and 9)."""
        return self._node_id in self._configuration.voters

    def transfer(self, target: NodeId) -> TransferRefused | None:
        """Start transferring leadership to a voter. Returns None if the transfer is running."""
        if target == self._node_id:
            return TransferRefused("itself")
        if target not in self._configuration.voters:
            return TransferRefused("not-a-voter")
        if self.transferee not in (None, target):
            return TransferRefused("transferring")
        if self.transferee is None:
            self.transferee = target
            self._transfer_ticks = 0
            self._send_appends(target)
            self._send_timeout_now()
        return None

    def _transfer_to_best_voter(self) -> bool:
        """Transfer leadership to the voter with the longest log. Returns False if none can accept.

        The voter does not campaign until it has applied the latest commits, so the leader also
        polls it, and repeats TimeoutNow when it responds.
        """
        ticks = self._settings.election_ticks
        candidates = [
            (not self.peers[peer].is_active(ticks), -self.peers[peer].match, peer)
            for peer in self._configuration.voters
        ]
        if self.transfer(min(candidates)[2]) is not None:
            return False
        self._send_appends(min(candidates)[2], poll=True)
        return True

    def _tick_transfer(self) -> bool:
        """Abort the transfer after an election timeout. Returns False to step down."""
        self._transfer_ticks += 1
        if self._transfer_ticks < self._settings.election_ticks:
            return True
        self.transferee = None
        return self._is_voter

    def _send_timeout_now(self) -> None:
        """Send TimeoutNow to the transferee if it has caught up. Repeated with each heartbeat."""
        if self.transferee is None or self.peers[self.transferee].match < self._log.last:
            return
        if not self._can_start_next_term:
            return
        self._outbox.send(self.transferee, m.TimeoutNow(self._term, self.next_consents))

    # Linearizable reads (thesis §6.4).

    def begin_reads(self) -> None:
        """Start a round of read confirmation, if an entry of this term is committed.

        Until then, the commit index may be lower than an earlier leader's (thesis §6.4).
        """
        if self._has_committed_in_term and self._reads.begin(self._log.commit):
            self._heartbeat(self._configuration.voting)
            self._finish_reads()

    def _finish_reads(self) -> None:
        if self._reads.finish(self._configuration, term=self._term):
            self.begin_reads()
