"""The Raft state machine: roles, terms and votes. Role-specific logic is in other modules.

| from            | on                                             | to                        |
|-----------------|------------------------------------------------|---------------------------|
| follower        | election timeout, if it may campaign           | pre-candidate             |
| follower        | its leader transfers leadership to it          | candidate, term + 1       |
| pre-candidate   | pre-votes from a quorum                        | candidate, term + 1       |
| candidate       | votes from a quorum, its own vote durable      | leader                    |
| any             | a higher term that a majority signed           | follower of that term     |
| (pre-)candidate | append or heartbeat of its term; election lost | follower                  |
| leader          | no quorum heard from for an election timeout   | follower of the same term |
| leader          | a quorum finds its clock ahead                 | follower of the same term |
| leader          | removed from the voters, transfer finished     | follower of the same term |

The term only increases, and only with the signed consents of a majority (`consensus.elections`,
rule 4). A new term starts with no vote cast. A node that steps down within a term retains its vote,
or it could vote twice in that term. The driver persists term and vote before any message that
depends on them is sent.

Membership changes use joint consensus (Raft §6): the voters C, then C and C' jointly, then C'. In
the paper, a configuration takes effect when its entry is appended. Here it takes effect when the
entry is *applied* and the driver calls `adopt`, so an uncommitted change never takes effect.
This is equally safe, because

1. a node campaigns only after applying every entry that it knows to be committed
   (`_may_campaign`),
2. a change is proposed only after the previous one is applied (`consensus.leader`, rule 3), so
   every append with the entry that leaves C+C' also carries a commit index at or above the entry
   that entered it, and that index is persisted in the same write as the entry (`consensus.log`),
3. quorums of adjacent configurations (C and C+C', C+C' and C') always intersect.

Proof: suppose C alone elects a leader while C' alone commits. Then the entry that leaves C+C' is
committed, so a majority of C has it. One of the candidate's voters has it, so the candidate does
too (§5.4.1). By 2, the candidate knows that the entry that entered C+C' is committed. By 1, it
campaigns in C+C', which contradicts the assumption. The same follows by induction for
configurations further apart.
"""

from collections.abc import Callable

from consensus import messages as m
from consensus.elections import (
    FALLBACK_TIMEOUTS,
    ElectionTimer,
    VoteCount,
    has_majority_consent,
    valid_consents,
)
from consensus.follower import Follower
from consensus.leader import Leader, PeerProgress
from consensus.log import Log, LogStorage, Outbox
from consensus.reads import PendingReads
from consensus.ready import (
    NOTHING,
    PendingWrite,
    ProposalHooks,
    ProposalRefused,
    Ready,
    SoftState,
    TransferRefused,
)
from consensus.settings import Settings
from consensus.types import (
    Configuration,
    Consents,
    HardState,
    HashedEntry,
    LogCorrupt,
    LogPosition,
    NodeId,
    RaftIndex,
    Role,
    Term,
)

_FOLLOWER_MESSAGES = m.AppendReply | m.AppendRefused | m.HeartbeatReply | m.ReadRequest
"""The only messages accepted from a non-voting member: those that it sends to its leader.

The node's current leader is exempt: if it is removed from the voters, it leads until it has
transferred leadership. A non-voting member learns of later changes of voters from certified blocks.
"""

_LEADER_MESSAGES = m.Append | m.Heartbeat | m.SnapshotOffer | m.TimeoutNow

_EXPECTS_RESPONSE = (
    m.Append | m.Heartbeat | m.SnapshotOffer | m.PreVoteRequest | m.VoteRequest | m.NewTerm
)
"""Messages whose sender would wait for a response forever unless told of a newer term."""


class Raft:
    """One node of a Raft cluster.

    The docstring of the `consensus` package explains how to drive it.

    Invariants: the term only increases; at most one vote is cast per term; `_leading` is set if and
    only if the role is leader; applied ≤ handed out ≤ commit.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        settings: Settings,
        storage: LogStorage,
        configuration: Configuration,
        applied: int,
        proposals: ProposalHooks,
        random_ticks: Callable[[int], int],
    ) -> None:
        """Start as a follower from the stored state.

        Args:
            configuration: The configuration in effect after the entry at `applied`.
            applied: Index of the last applied entry.
            random_ticks: Given n, returns a random integer x with 0 ≤ x < n.

        Raises:
            LogCorrupt: The storage is inconsistent.
        """
        hard = storage.hard_state()
        self._node_id = node_id
        self._settings = settings
        self._proposals = proposals
        self._random_ticks = random_ticks
        self._configuration = configuration
        self._term = Term(hard.term)
        self._vote = hard.vote
        self._consents = valid_consents(hard.term, hard.consents, proposals)
        self._log = Log(
            storage,
            commit=max(hard.commit, applied),
            cached_bytes_max=settings.cached_bytes_max,
        )
        if applied < self._log.compacted.index:
            raise LogCorrupt(f"unapplied entries after {applied} were compacted")
        self._applied = RaftIndex(applied)
        self._handed_out = RaftIndex(applied)
        self._role = Role.FOLLOWER
        self._leader: NodeId | None = None
        self._last_leader_term = Term(0)  # the last term with a known leader
        self._votes = VoteCount()
        self._timer = ElectionTimer(self._random_timeout())
        self._leading: Leader | None = None
        self._outbox = Outbox(self._log, hard)
        self._following = Follower(
            self._log, proposals, send=self._outbox.send, send_durably=self._send_durably
        )
        self._reads = PendingReads(
            node_id, settings, self._outbox.send, first_number=random_ticks(2**62)
        )
        self._last_soft_state = SoftState(Role.FOLLOWER, self._term, None)

    # Observable state.

    @property
    def node_id(self) -> NodeId:
        """This node's id."""
        return self._node_id

    @property
    def role(self) -> Role:
        """This node's role in the current term."""
        return self._role

    @property
    def term(self) -> Term:
        """The current term."""
        return self._term

    @property
    def vote(self) -> NodeId | None:
        """The node that this node voted for in the current term, or None."""
        return self._vote

    @property
    def leader(self) -> NodeId | None:
        """The leader of the current term, or None if it is not known."""
        return self._leader

    @property
    def commit_index(self) -> RaftIndex:
        """The index of the last entry known to be committed."""
        return self._log.commit

    @property
    def applied_index(self) -> RaftIndex:
        """The index of the last entry that the driver has applied."""
        return self._applied

    @property
    def last_index(self) -> RaftIndex:
        """The index of the log's last entry."""
        return self._log.last

    @property
    def stable_index(self) -> RaftIndex:
        """The index of the log's last durable entry.

        After a snapshot replaces the log, it is 0 until the log's new start is written.
        """
        return self._log.stable

    @property
    def compacted_index(self) -> RaftIndex:
        """The index just before the log's first entry."""
        return RaftIndex(self._log.compacted.index)

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect."""
        return self._configuration

    @property
    def transferee(self) -> NodeId | None:
        """The target of the leadership transfer in progress, or None."""
        return None if self._leading is None else self._leading.transferee

    @property
    def uncommitted_bytes(self) -> int:
        """The total size of this leader's own uncommitted proposals."""
        return 0 if self._leading is None else self._leading.uncommitted_bytes

    @property
    def election_timeout_ticks(self) -> int:
        """The randomized election timeout, redrawn whenever the timer is restarted.

        After this many ticks without a leader, the node forgets its leader and, if a voter,
        campaigns.
        """
        return self._timer.limit

    @property
    def election_elapsed_ticks(self) -> int:
        """The ticks elapsed on the election timer, which does not run on a leader."""
        return self._timer.elapsed

    @property
    def peers(self) -> tuple[NodeId, ...]:
        """The peers whose `progress` this node tracks, sorted. Empty unless it is the leader."""
        return () if self._leading is None else tuple(self._leading.peers)

    def progress(self, peer: NodeId) -> PeerProgress | None:
        """Return the leader's replication progress for a peer. Do not modify it.

        Returns None if this node is not the leader or the peer is not a member. For its own log,
        the leader uses `stable_index`.
        """
        return None if self._leading is None else self._leading.peers.get(peer)

    def entry(self, index: int) -> HashedEntry:
        """Return the log's entry at `index`, which must be within the log."""
        return self._log.get(index)

    def term_at(self, index: int) -> Term | None:
        """Return the term of the entry at `index`, or None if that is outside the log."""
        return self._log.term_at(index)

    # Inputs.

    def tick(self) -> None:
        """Advance this node's logical clock by one tick."""
        if self._leading is not None:
            if not self._leading.tick():
                self._become_follower(self._term, None)
            elif self._leading.needs_new_term and self._may_campaign():
                self._become_candidate(self._leading.next_consents)
        elif self._timer.tick():
            self._timer.restart(self._random_timeout())
            self.campaign()
        self._reads.tick()

    def campaign(self) -> None:
        """Start a leader election, as on an election timeout.

        A candidate whose own vote is still not durable has a stalled disk. It does not campaign
        again, so that it does not inflate the other nodes' terms.
        """
        if self._leading is not None:
            return
        self._leader = None
        self._reads.refuse_all(term=self._term)
        stalled = self._role is Role.CANDIDATE and not self._is_own_vote_durable()
        if stalled or not self._may_campaign():
            return
        if not self._settings.pre_vote:
            self._become_candidate(())
            return
        self._role = Role.PRE_CANDIDATE
        self._votes = VoteCount({self._node_id: self._proposals.sign_term(self._term + 1)})
        if self._votes.won(self._configuration):
            self._become_candidate(self._votes.consents)
            return
        request = m.PreVoteRequest(
            self._term,
            self._log.last,
            self._log.last_term,
            self._proposals.now_ms(),
            self._consents,
        )
        for voter in self._other_voters():
            self._send(voter, request)

    def step(self, sender: NodeId, message: m.AnyMessage) -> None:
        """Process a message from `sender`, an authenticated member."""
        if not self._process_term(sender, message):
            return
        match message:
            case m.PreVoteRequest():
                self._handle_pre_vote(sender, message)
            case m.VoteRequest():
                self._handle_vote(sender, message)
            case m.PreVoteReply():
                self._count_pre_vote(sender, message)
            case m.VoteReply():
                self._count_vote(sender, message)
            case m.Append() | m.Heartbeat() | m.SnapshotOffer():
                if self._accept_leader(sender):
                    self._receive(sender, message)
            case m.AppendReply() | m.AppendRefused() | m.HeartbeatReply():
                if self._leading is not None and not self._leading.handle_response(sender, message):
                    self._become_follower(self._term, None)
            case m.ReadRequest():
                self._receive_read(sender, message.token)
            case m.ReadReply():
                if sender == self._leader:
                    self._reads.handle_reply(message)
            case m.TimeoutNow():
                self._receive_timeout_now(sender, message)

    def propose(
        self, data: bytes, *, changes_configuration: bool = False
    ) -> RaftIndex | ProposalRefused:
        """Append an entry to the log if this node is the leader, and return its index.

        The entry is not committed yet, and a later leader may still overwrite it.

        Args:
            changes_configuration: True if applying the entry may lead to `adopt` (Raft §6).
        """
        if self._leading is None:
            return ProposalRefused("not-leader", self._leader)
        return self._leading.propose(
            data, changes_configuration=changes_configuration, applied=self._applied
        )

    def read_index(self, token: int) -> None:
        """Request the index at which a read is linearizable (ReadIndex).

        The result arrives through `ready` as a `ReadState` with this token.
        """
        if self._leading is not None:
            self._receive_read(None, token)
        else:
            self._reads.forward(token, leader=self._leader, term=self._term)

    def reconnected(self, peer: NodeId) -> None:
        """Report a new connection to a peer. Messages sent before it may have been lost."""
        if self._leading is not None:
            self._leading.reconnected(peer)

    def unreachable(self, peer: NodeId) -> None:
        """Report that messages to a peer are being lost.

        A leader then sends it one append per heartbeat until it responds.
        """
        if self._leading is not None:
            self._leading.unreachable(peer)

    def persisted(self) -> None:
        """Confirm that the last result of `take_unwritten` is durable."""
        self._outbox.written()
        if self._role is Role.CANDIDATE and self._is_own_vote_durable():
            self._votes.record(self._node_id, granted=True)
            self._tally_votes()
        elif self._leading is not None:
            self._leading.advance_commit()

    def applied_to(self, index: int) -> None:
        """Confirm that the driver has applied the entries up to `index`."""
        assert self._applied <= index <= self._handed_out, "applied index out of range"
        self._applied = RaftIndex(index)

    def adopt(self, configuration: Configuration) -> None:
        """Switch to a new configuration after applying the entry that changed it (Raft §6).

        Call this immediately after `applied_to`, before any other input. The configuration also
        lists the learners to replicate to. List a removed voter as a learner while it still needs
        entries.
        """
        assert self._configuration.may_become(configuration), "overlapping voter changes"
        self._configuration = configuration
        if self._leading is not None and not self._leading.adopt(configuration):
            self._become_follower(self._term, None)

    def transfer(self, target: NodeId) -> TransferRefused | None:
        """Transfer leadership to `target` (thesis §3.10). Returns None if the transfer is running.

        Proposals are refused until the transfer ends, with a new term or after an election timeout.
        """
        if self._leading is None:
            return TransferRefused("not-leader")
        return self._leading.transfer(target)

    def step_down(self) -> None:
        """Step down within the term, because the disk stalls or the node shuts down."""
        if self._leading is not None:
            self._become_follower(self._term, None)

    def compact(self, index: int) -> None:
        """Discard the log's entries up to `index`, which must be ≤ `applied_index` (Raft §7).

        The next write removes them from storage. Entries that are not durable yet are retained.
        """
        assert index <= self._applied, "cannot compact unapplied entries"
        self._log.compact(index)

    def install(self, point: LogPosition, configuration: Configuration) -> bool:
        """Install a verified snapshot that the driver has fetched (Raft §7).

        Everything up to `point` then counts as applied and is never handed out again, so the driver
        must drop any such entries that it has queued. If the log contains `point`, the later
        entries are retained. Otherwise the log restarts there. Term and vote do not change, because
        a node that forgets its vote could vote twice. Store the snapshot and the next
        `take_unwritten` in one write, so that a crash cannot leave them inconsistent.

        Args:
            point: The committed log position of the snapshot.
            configuration: The configuration in effect there. It replaces the current one.

        Returns:
            False if `point` was already applied, in which case nothing changes.
        """
        if point.index <= self._applied:
            return False
        if point.index > self._log.commit:
            if self._role is not Role.FOLLOWER:
                self._become_follower(self._term, None)
            if self._log.point(point.index) == point:
                self._log.commit_to(point.index)
            else:
                self._log.restart(point)
        assert self._log.hash_at(point.index) == point.hash, "conflicts with a committed entry"
        self._applied = RaftIndex(point.index)
        self._handed_out = max(self._handed_out, self._applied)
        self._configuration = configuration
        if self._leading is not None:
            if not self._leading.adopt(configuration):
                self._become_follower(self._term, None)
        elif self._leader is not None:
            self._following.acknowledge(self._leader, self._term, point.index)
        return True

    # Outputs.

    def take_unwritten(self) -> PendingWrite | None:
        """Return the next write, or None if there is nothing to write or a write is in flight.

        The write stays in flight until `persisted()` is called or the node terminates.
        """
        return self._outbox.take_unwritten(self._hard_state())

    def ready(self, *, hand_out: bool = True) -> Ready:
        """Return the work that the driver can do now.

        Args:
            hand_out: False to withhold committed entries while the driver has no capacity to apply
                them (backpressure).
        """
        following = self._following
        messages = self._outbox.take()
        committed = self._take_committed() if hand_out else ()
        reads = self._reads.take()
        soft = self._soft_state()
        if not (
            messages
            or committed
            or reads
            or soft
            or following.evidence
            or following.snapshot_request
        ):
            return NOTHING
        ready = Ready(
            messages, committed, reads, tuple(following.evidence), soft, following.snapshot_request
        )
        following.evidence = []
        following.snapshot_request = None
        return ready

    def _soft_state(self) -> SoftState | None:
        """Return role, term and leader if they changed since the last `ready`, else None."""
        previous = self._last_soft_state
        if (previous.role, previous.term, previous.leader) == (
            self._role,
            self._term,
            self._leader,
        ):
            return None
        self._last_soft_state = SoftState(self._role, self._term, self._leader)
        return self._last_soft_state

    # Terms and roles.

    def _process_term(self, sender: NodeId, message: m.AnyMessage) -> bool:
        """Compare terms (Raft §5.1). Returns True if the message should be processed further.

        A non-voting member can neither raise the term nor claim leadership.
        """
        if message.term < self._term:
            if isinstance(message, _EXPECTS_RESPONSE):
                self._send(sender, m.NewTerm(self._term, self._consents))
            if isinstance(message, m.NewTerm):
                self.unreachable(sender)
            return False
        if sender not in self._configuration.voting and sender != self._leader:
            return message.term == self._term and isinstance(message, _FOLLOWER_MESSAGES)
        if isinstance(message, m.PreVoteRequest | m.VoteRequest | m.NewTerm):
            self._advance_term(message.term, message.consents)
        if message.term > self._term and not self._settings.pre_vote:
            if isinstance(message, m.VoteRequest) and self._has_live_leader(sender):
                return False
            is_from_leader = isinstance(message, _LEADER_MESSAGES)
            self._become_follower(Term(message.term), sender if is_from_leader else None)
        if message.term > self._term and isinstance(message, _LEADER_MESSAGES):
            self._send(sender, m.NewTerm(self._term, self._consents))
        return message.term == self._term and not isinstance(message, m.NewTerm)

    def _advance_term(self, term: int, consents: Consents) -> None:
        """Advance to a higher term if a majority has signed consent to it."""
        if term > self._term and has_majority_consent(
            term, consents, self._configuration, self._proposals
        ):
            valid = valid_consents(term, consents, self._proposals)
            self._become_follower(Term(term), None, valid)

    def _has_live_leader(self, candidate: NodeId) -> bool:
        """Return True if a live leader makes this node ignore the candidate (thesis §4.2.3)."""
        if not self._settings.check_quorum or self._leader is None or self._leader == candidate:
            return False
        return self._leading is not None or self._timer.elapsed < self._settings.election_ticks

    def _become_follower(self, term: Term, leader: NodeId | None, consents: Consents = ()) -> None:
        """Become a follower in `term`.

        A follower that merely learns of a new term does not reset its election timer. Otherwise a
        candidate that cannot win could prevent the others from campaigning. Raft §5.2 resets the
        timer only on hearing from a leader or granting a vote.
        """
        if term > self._term:
            self._term = term
            self._consents = consents
            self._vote = None
        if self._role is not Role.FOLLOWER or leader is not None:
            self._timer.restart(self._random_timeout())
        self._role = Role.FOLLOWER
        self._leading = None
        if leader is not None:
            self._last_leader_term = self._term
        if leader != self._leader:
            self._leader = leader
            self._reads.refuse_all(term=self._term)

    def _accept_leader(self, sender: NodeId) -> bool:
        """Accept the sender as the leader of this term.

        Returns False if the term already has another leader, which no honest node would contest, or
        if the sender has been proved Byzantine. A leader that is no longer a voter does not reset
        the election timer, so it has one election timeout to transfer leadership.
        """
        if self._leading is not None or self._leader not in (None, sender):
            return False
        if not self._following.trusts(self._term):
            return False
        if self._leader is None:
            self._become_follower(self._term, sender)
        if sender in self._configuration.voting:
            self._timer.reset()
        return True

    def _receive(self, sender: NodeId, message: m.Append | m.Heartbeat | m.SnapshotOffer) -> None:
        match message:
            case m.Append():
                self._following.receive_append(sender, message)
            case m.Heartbeat():
                self._following.receive_heartbeat(sender, message)
            case _:
                self._following.receive_offer(sender, message)

    # Leader election (Raft §5.2; `consensus.elections`).

    def _may_campaign(self) -> bool:
        """Return True if this node is eligible to lead and has applied up to its commit index.

        During joint consensus, a new voter delays its campaign by FALLBACK_TIMEOUTS election
        timeouts. This favours the old voters, which every node knows. The delay must be finite:
        once an old voter has learned that the change is complete, possibly only a new voter can
        win.
        """
        configuration = self._configuration
        voters = (
            configuration.voting
            if self._timer.timeouts >= FALLBACK_TIMEOUTS
            else configuration.voters
        )
        return self._node_id in voters and self._applied == self._log.commit

    def _become_candidate(self, consents: Consents) -> None:
        """Become a candidate for the next term, given the consents to it.

        Its own vote counts, and the vote requests are sent, only once that vote is durable.
        """
        assert self._may_campaign(), "a candidate must have applied all committed entries"
        self._term = Term(self._term + 1)
        self._consents = consents
        self._vote = self._node_id
        self._role = Role.CANDIDATE
        self._leader = self._leading = None
        self._reads.refuse_all(term=self._term)
        self._votes = VoteCount()
        self._timer.restart(self._random_timeout())
        request = m.VoteRequest(
            self._term,
            self._log.last,
            self._log.last_term,
            self._proposals.now_ms(),
            consents,
            self._proposals.mac(term=self._term, index=0),
        )
        for voter in self._other_voters():
            self._send_durably(voter, request)

    def _receive_timeout_now(self, sender: NodeId, message: m.TimeoutNow) -> None:
        """Campaign immediately, without PreVote, for a leadership transfer (thesis §3.10)."""
        if sender != self._leader or not self._may_campaign():
            return
        if not self._settings.pre_vote or has_majority_consent(
            self._term + 1, message.consents, self._configuration, self._proposals
        ):
            self._become_candidate(
                valid_consents(self._term + 1, message.consents, self._proposals)
            )

    def _other_voters(self) -> tuple[NodeId, ...]:
        return tuple(node for node in self._configuration.voting if node != self._node_id)

    def _is_own_vote_durable(self) -> bool:
        durable = self._outbox.durable
        return durable.term == self._term and durable.vote == self._node_id

    def _may_elect(self, last_index: int, last_term: int, time_ms: int) -> bool:
        """Return True if a candidate's log and clock qualify it to lead (election rule 6)."""
        if not self._log.is_up_to_date(last_index=last_index, last_term=last_term):
            return False
        if self._proposals.is_early(time_ms):
            return False
        return self._timer.timeouts >= FALLBACK_TIMEOUTS or not self._proposals.is_late(time_ms)

    def _handle_pre_vote(self, sender: NodeId, request: m.PreVoteRequest) -> None:
        if self._has_live_leader(sender):
            return
        granted = self._may_elect(request.last_index, request.last_term, request.time_ms)
        consent = self._proposals.sign_term(self._term + 1) if granted else b""
        self._send(sender, m.PreVoteReply(self._term, granted, consent))

    def _handle_vote(self, sender: NodeId, request: m.VoteRequest) -> None:
        """Grant or reject a vote.

        A node responds even if it has not yet learned that it is a voter, because an election may
        need its vote. It casts no new vote in a term that has had a leader, because the disk may
        have lost an earlier vote.
        """
        can_vote = self._vote == sender or (
            self._vote is None and self._last_leader_term < self._term
        )
        if can_vote and self._may_elect(request.last_index, request.last_term, request.time_ms):
            self._vote = sender
            self._timer.restart(self._random_timeout())
            mac = self._proposals.mac(term=self._term, index=0)
            self._send_durably(sender, m.VoteReply(self._term, True, mac))
        else:
            self._send(sender, m.VoteReply(self._term, False))

    def _count_pre_vote(self, sender: NodeId, reply: m.PreVoteReply) -> None:
        """Count a PreVote response. A grant without the voter's valid signature is a rejection."""
        term = self._term + 1
        granted = reply.granted and self._proposals.is_valid_term_consent(
            voter=sender, term=term, signature=reply.consent
        )
        if self._leading is not None:
            self._leading.record_consent(sender, reply.consent if granted else None)
        if self._role is not Role.PRE_CANDIDATE:
            return
        self._votes.record(sender, granted=granted, consent=reply.consent)
        if self._votes.won(self._configuration):
            self._become_candidate(self._votes.consents)
        elif self._votes.lost(self._configuration):
            self._become_follower(self._term, None)

    def _count_vote(self, sender: NodeId, reply: m.VoteReply) -> None:
        if self._role is not Role.CANDIDATE:
            return
        self._votes.record(sender, granted=reply.granted)
        self._tally_votes()

    def _tally_votes(self) -> None:
        if self._votes.won(self._configuration) and self._is_own_vote_durable():
            self._become_leader()
        elif self._votes.lost(self._configuration):
            self._become_follower(self._term, None)

    def _become_leader(self) -> None:
        """Become the leader.

        The driver then proposes an empty entry, because entries of earlier terms commit only
        together with one of this term (Raft §5.4.2).
        """
        self._role = Role.LEADER
        self._leader = self._node_id
        self._timer.reset()
        self._leading = Leader(
            node_id=self._node_id,
            term=self._term,
            settings=self._settings,
            consents=self._consents,
            configuration=self._configuration,
            log=self._log,
            outbox=self._outbox,
            proposals=self._proposals,
            reads=self._reads,
        )

    def _receive_read(self, requester: NodeId | None, number: int) -> None:
        self._reads.accept(requester, number, is_leader=self._leading is not None, term=self._term)
        if self._leading is not None:
            self._leading.begin_reads()

    # Committed entries.

    def _take_committed(self) -> tuple[HashedEntry, ...]:
        """Return the next entries to apply: up to committed_bytes_max, but at least one."""
        if self._handed_out >= self._log.commit:
            return ()
        entries = self._log.committed_after(
            self._handed_out, bytes_max=self._settings.committed_bytes_max
        )
        self._handed_out = RaftIndex(entries[-1].entry.index)
        return entries

    # Sending and timeouts.

    def _hard_state(self) -> HardState:
        return HardState(self._term, self._vote, self._log.commit, self._consents)

    def _send(self, to: NodeId, message: m.AnyMessage) -> None:
        self._outbox.send(to, message)

    def _send_durably(self, to: NodeId, message: m.AnyMessage) -> None:
        """Send a message once all state that it depends on is durable."""
        self._outbox.send_durably(to, message, self._hard_state())

    def _random_timeout(self) -> int:
        """Draw an election timeout in ticks (Raft §5.2).

        Longer for learners: they get fewer heartbeats.
        """
        ticks = self._settings.election_ticks
        timeout = ticks + self._random_ticks(ticks)
        return timeout if self._node_id in self._configuration.voting else 2 * ticks + timeout
