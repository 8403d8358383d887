"""The Raft state machine: roles, terms and votes. Other modules do the work of each role.

| from          | on                                             | to                          |
|---------------|------------------------------------------------|-----------------------------|
| follower      | election timeout, may campaign                 | pre-candidate               |
| follower      | its leader hands over to it                    | candidate, term + 1         |
| pre-candidate | a quorum would vote for it                     | candidate, term + 1         |
| candidate     | a quorum's votes, its own durable among them   | leader                      |
| any           | a higher term that a majority signed           | follower of that term       |
| (pre-)candidate | append or heartbeat of its term; outvoted    | follower                    |
| leader        | no quorum heard from in an election timeout    | follower of the same term   |
| leader        | a quorum finds its clock ahead                 | follower of the same term   |
| leader        | it votes no more, and has handed over          | follower of the same term   |

The term only rises, and only with the signed consents of a majority (`consensus.elections`, rule
4). A new term begins with an empty vote. A node that steps down within a term keeps its vote (R3).
The driver makes term and vote durable before any message that rests on them leaves.

Membership changes by joint consensus (Raft §6): the voters C, then C and C' jointly, then C'. In
the paper a configuration takes effect when its entry is appended. Here it takes effect when the
entry has *executed* and the driver calls `adopt`, so an uncommitted step never takes effect (R29).
That is as safe, because

1. a node campaigns only after it has executed every entry that it knows to be committed
   (`_may_campaign`),
2. a step is proposed only after the step before has executed (`consensus.leader`, rule 3), so
   every append with the entry that leaves C+C' also carries a commit index at or above the entry
   that entered it, and that index is durable in the write with the entry (`consensus.log`),
3. quorums of neighbours (C and C+C', C+C' and C') always share a node.

Proof: suppose C alone elects a leader while C' alone commits. Then the entry that leaves C+C' is
committed, so a majority of C holds it. One of the voters holds it, so the candidate does too
(§5.4.1). By 2 the candidate knows that the entering entry is committed. By 1 it campaigns in C+C',
which contradicts the assumption. The same follows, step by step, for configurations further apart.
"""

from collections.abc import Callable

from consensus import messages as m
from consensus.elections import LATE_WAITS, ElectionTimer, VoteCount, is_opened, valid_consents
from consensus.follower import Follower
from consensus.leader import Leader, PeerProgress
from consensus.log import Log, LogStorage, Outbox
from consensus.reads import Reads
from consensus.ready import (
    NOTHING,
    ProposalRefused,
    Proposals,
    Ready,
    SoftState,
    TransferRefused,
    Unwritten,
)
from consensus.settings import Settings
from consensus.types import (
    Configuration,
    Consents,
    EntryPoint,
    HardState,
    LogBroken,
    Logged,
    NodeId,
    RaftIndex,
    Role,
    Term,
)

_ANSWERS = m.AppendReply | m.AppendRefused | m.HeartbeatReply | m.ReadRequest
"""A node accepts only these messages from a member without a vote: its answers to its leader.

The exception is the node's own leader. If that one loses its vote, it leads on until it has handed
over. Certified blocks tell a member without a vote if the voters have changed meanwhile.
"""

_OF_A_LEADER = m.Append | m.Heartbeat | m.SnapshotOffer | m.TimeoutNow

_WAITS = m.Append | m.Heartbeat | m.SnapshotOffer | m.PreVoteRequest | m.VoteRequest | m.NewTerm
"""Messages whose senders wait for an answer for ever unless they learn of a newer term (R6)."""


class Raft:
    """One node of a Raft cluster. The package `consensus` says how to drive it.

    Invariants: the term only rises, and within a term the vote is given once; `_leading` is set
    exactly while the role is leader; applied ≤ handed out ≤ commit.
    """

    def __init__(
        self,
        *,
        node_id: NodeId,
        settings: Settings,
        storage: LogStorage,
        configuration: Configuration,
        applied: int,
        proposals: Proposals,
        random_ticks: Callable[[int], int],
    ) -> None:
        """Start as a follower from the stored state.

        configuration: the one in force after the entry `applied` was executed.
        applied: the last executed entry's index. random_ticks(n): a random integer, 0 ≤ x < n.
        Raises LogBroken if the storage contradicts itself.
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
            raise LogBroken(f"entries after {applied} are to be executed, and are compacted")
        self._applied = RaftIndex(applied)
        self._handed_out = RaftIndex(applied)
        self._role = Role.FOLLOWER
        self._leader: NodeId | None = None
        self._led_term = Term(0)  # the last one in which this node knew a leader
        self._ballot = VoteCount()
        self._timer = ElectionTimer(self._draw())
        self._leading: Leader | None = None
        self._outbox = Outbox(self._log, hard)
        self._following = Follower(
            self._log, proposals, send=self._outbox.send, send_durably=self._send_durably
        )
        self._reads = Reads(node_id, settings, self._outbox.send, first_number=random_ticks(2**62))
        self._told = SoftState(Role.FOLLOWER, self._term, None)

    # State that can be read after every step.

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
        """The index of the last entry that the driver has executed."""
        return self._applied

    @property
    def last_index(self) -> RaftIndex:
        """The index of the log's last entry."""
        return self._log.last

    @property
    def stable_index(self) -> RaftIndex:
        """The index of the log's last durable entry.

        It is 0 from the time a state replaces the log until the new beginning is written.
        """
        return self._log.stable

    @property
    def compacted_index(self) -> RaftIndex:
        """The index just before the log's first entry."""
        return RaftIndex(self._log.compacted.index)

    @property
    def configuration(self) -> Configuration:
        """The configuration in force."""
        return self._configuration

    @property
    def transferee(self) -> NodeId | None:
        """The node to which this leader is handing over, or None."""
        return None if self._leading is None else self._leading.transferee

    @property
    def uncommitted_bytes(self) -> int:
        """The size in bytes of a leader's own proposals that are not committed."""
        return 0 if self._leading is None else self._leading.uncommitted_bytes

    @property
    def election_timeout_ticks(self) -> int:
        """The ticks without a leader after which this node knows none, and campaigns if it votes.

        They are drawn anew for each wait.
        """
        return self._timer.limit

    @property
    def election_elapsed_ticks(self) -> int:
        """The ticks of the present wait that have passed. A leader does not wait."""
        return self._timer.elapsed

    @property
    def peers(self) -> tuple[NodeId, ...]:
        """The nodes whose `progress` this node knows, sorted. Only a leader knows any."""
        return () if self._leading is None else tuple(self._leading.peers)

    def progress(self, peer: NodeId) -> PeerProgress | None:
        """Return a leader's view of a peer, to be read only.

        Returns None if this node does not lead or the peer is no member. For its own log a leader
        counts `stable_index`.
        """
        return None if self._leading is None else self._leading.peers.get(peer)

    def entry(self, index: int) -> Logged:
        """Return the log's entry at `index`, which must be within the log."""
        return self._log.get(index)

    def term_at(self, index: int) -> Term | None:
        """Return the term of the entry at `index`, or None if the log does not reach there."""
        return self._log.term_at(index)

    # Inputs.

    def tick(self) -> None:
        """Advance this node's time by one tick."""
        if self._leading is not None:
            if not self._leading.tick():
                self._become_follower(self._term, None)
            elif self._leading.renews and self._may_campaign():
                self._stand(self._leading.next_consents)
        elif self._timer.tick():
            self._timer.restart(self._draw())
            self.campaign()
        self._reads.tick()

    def campaign(self) -> None:
        """Begin an election, because the election timeout is over.

        A candidate whose own vote is not durable by then has a stalled disk. It waits, so that it
        does not drive up the others' terms (R47).
        """
        if self._leading is not None:
            return
        self._leader = None
        self._reads.refuse_all(term=self._term)
        stalled = self._role is Role.CANDIDATE and not self._durable_vote()
        if stalled or not self._may_campaign():
            return
        if not self._settings.pre_vote:
            self._stand(())
            return
        self._role = Role.PRE_CANDIDATE
        self._ballot = VoteCount({self._node_id: self._proposals.sign_term(self._term + 1)})
        if self._ballot.won(self._configuration):
            self._stand(self._ballot.consents)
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
        if not self._settle_term(sender, message):
            return
        match message:
            case m.PreVoteRequest():
                self._answer_pre_vote(sender, message)
            case m.VoteRequest():
                self._answer_vote(sender, message)
            case m.PreVoteReply():
                self._count_pre_vote(sender, message)
            case m.VoteReply():
                self._count_vote(sender, message)
            case m.Append() | m.Heartbeat() | m.SnapshotOffer():
                if self._follow(sender):
                    self._receive(sender, message)
            case m.AppendReply() | m.AppendRefused() | m.HeartbeatReply():
                if self._leading is not None and not self._leading.answered(sender, message):
                    self._become_follower(self._term, None)
            case m.ReadRequest():
                self._receive_read(sender, message.token)
            case m.ReadReply():
                if sender == self._leader:
                    self._reads.replied(message)
            case m.TimeoutNow():
                self._receive_timeout_now(sender, message)

    def propose(
        self, data: bytes, *, changes_configuration: bool = False
    ) -> RaftIndex | ProposalRefused:
        """Append an entry to the log, if this node leads. Returns the entry's index.

        The entry is not committed yet: another leader may still replace it.
        changes_configuration: True if `adopt` may follow once the entry has executed (Raft §6).
        """
        if self._leading is None:
            return ProposalRefused("not-leader", self._leader)
        return self._leading.propose(
            data, changes_configuration=changes_configuration, applied=self._applied
        )

    def read_index(self, token: int) -> None:
        """Ask for an index as of which a read is linearizable.

        `ready` brings it as a `ReadState`.
        """
        if self._leading is not None:
            self._receive_read(None, token)
        else:
            self._reads.ask(token, leader=self._leader, term=self._term)

    def reconnected(self, peer: NodeId) -> None:
        """Note a new connection to a peer. Messages sent before it may be lost."""
        if self._leading is not None:
            self._leading.reconnected(peer)

    def unreachable(self, peer: NodeId) -> None:
        """Note that messages to the peer are being lost.

        A leader then sends it one append a heartbeat until it answers (R23).
        """
        if self._leading is not None:
            self._leading.unreachable(peer)

    def peer_version(self, peer: NodeId, version: int) -> None:
        """Note which version of the messages a peer speaks (`consensus.messages`)."""
        self._outbox.learn_version(peer, version)

    def persisted(self) -> None:
        """Confirm that the last result of `take_unwritten` is durable."""
        self._outbox.landed()
        if self._role is Role.CANDIDATE and self._durable_vote():
            self._ballot.record(self._node_id, granted=True)
            self._maybe_lead()
        elif self._leading is not None:
            self._leading.advance_commit()

    def applied_to(self, index: int) -> None:
        """Confirm that the driver has executed the entries up to `index`."""
        assert self._applied <= index <= self._handed_out, "executed what was not handed out"
        self._applied = RaftIndex(index)

    def adopt(self, configuration: Configuration) -> None:
        """Put a new configuration in force, after the entry that brings it has executed (Raft §6).

        Call this right after `applied_to`, before any other input. The configuration also names the
        learners to serve from now on. List a node that has left the voters there while it still
        needs entries.
        """
        assert self._configuration.may_become(configuration), "one change at a time (R30)"
        self._configuration = configuration
        if self._leading is not None and not self._leading.adopt(configuration):
            self._become_follower(self._term, None)

    def transfer(self, target: NodeId) -> TransferRefused | None:
        """Hand leadership over to `target` (thesis §3.10). Returns None if the transfer runs now.

        Proposals are refused until it ends, with another term or after an election timeout.
        """
        if self._leading is None:
            return TransferRefused("not-leader")
        return self._leading.transfer(target)

    def abdicate(self) -> None:
        """Stop leading within the term, because this node's disk stalls or it shuts down (R47)."""
        if self._leading is not None:
            self._become_follower(self._term, None)

    def compact(self, index: int) -> None:
        """Forget the log's entries up to `index` (Raft §7).

        The next write removes them from the store.

        index: at most `applied_index`. Entries that are not durable yet stay.
        """
        assert index <= self._applied, "only what is executed is compacted"
        self._log.compact(index)

    def install(self, point: EntryPoint, configuration: Configuration) -> bool:
        """Continue from a checked state that the driver got from elsewhere (Raft §7, R41).

        point: the committed place of that state. configuration: the one in force there (R33).
        Returns False, and changes nothing, if the driver had already executed up to there (R38).
        Otherwise everything up to `point` counts as executed. It is never handed out again, and the
        driver must drop those entries that it still holds. The log keeps the entries after `point`
        if it holds `point`; else it begins there. Term and vote stay (R39). Store the state and the
        next `take_unwritten` in one write (R40).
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
        assert self._log.hash_at(point.index) == point.hash, "two committed entries for one index"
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

    def take_unwritten(self) -> Unwritten | None:
        """Return the next write, or None if there is nothing to write or a write is under way.

        The write ends with `persisted()`, or with the end of this node.
        """
        return self._outbox.take_unwritten(self._hard_state())

    def ready(self, *, hand_out: bool = True) -> Ready:
        """Return the work that the driver can do now.

        hand_out: False if the driver has no room for more entries to execute.
        """
        following = self._following
        messages = self._outbox.take()
        committed = self._take_committed() if hand_out else ()
        reads = self._reads.take()
        soft = self._soft_state()
        if not (messages or committed or reads or soft or following.evidence or following.wanted):
            return NOTHING
        ready = Ready(messages, committed, reads, tuple(following.evidence), soft, following.wanted)
        following.evidence = []
        following.wanted = None
        return ready

    def _soft_state(self) -> SoftState | None:
        """Return role, term and leader if they changed since the last `ready`, else None."""
        told = self._told
        if (told.role, told.term, told.leader) == (self._role, self._term, self._leader):
            return None
        self._told = SoftState(self._role, self._term, self._leader)
        return self._told

    # Terms and roles.

    def _settle_term(self, sender: NodeId, message: m.AnyMessage) -> bool:
        """Compare terms (Raft §5.1). Returns True if the message must still be processed.

        A member without a vote can neither raise the term nor claim to lead.
        """
        if message.term < self._term:
            if isinstance(message, _WAITS):
                self._send(sender, m.NewTerm(self._term, self._consents))
            if isinstance(message, m.NewTerm):
                self.unreachable(sender)
            return False
        if sender not in self._configuration.voting and sender != self._leader:
            return message.term == self._term and isinstance(message, _ANSWERS)
        if isinstance(message, m.PreVoteRequest | m.VoteRequest | m.NewTerm):
            self._enter(message.term, message.consents)
        if message.term > self._term and not self._settings.pre_vote:
            if isinstance(message, m.VoteRequest) and self._is_shielded(sender):
                return False
            leads = isinstance(message, _OF_A_LEADER)
            self._become_follower(Term(message.term), sender if leads else None)
        if message.term > self._term and isinstance(message, _OF_A_LEADER):
            self._send(sender, m.NewTerm(self._term, self._consents))
        return message.term == self._term and not isinstance(message, m.NewTerm)

    def _enter(self, term: int, consents: Consents) -> None:
        """Enter a higher term, if a majority signed that it may begin."""
        if term > self._term and is_opened(term, consents, self._configuration, self._proposals):
            valid = valid_consents(term, consents, self._proposals)
            self._become_follower(Term(term), None, valid)

    def _is_shielded(self, asker: NodeId) -> bool:
        """Return True if a live leader forbids others to ask for votes (thesis §4.2.3)."""
        if not self._settings.check_quorum or self._leader is None or self._leader == asker:
            return False
        return self._leading is not None or self._timer.elapsed < self._settings.election_ticks

    def _become_follower(self, term: Term, leader: NodeId | None, consents: Consents = ()) -> None:
        """Become a follower in `term`.

        A follower that only learns of a new term does not restart its wait. Otherwise a node that
        asks in vain could keep the others from campaigning. Raft §5.2 restarts the wait only for a
        leader or a granted vote.
        """
        if term > self._term:
            self._term = term
            self._consents = consents
            self._vote = None
        if self._role is not Role.FOLLOWER or leader is not None:
            self._timer.restart(self._draw())
        self._role = Role.FOLLOWER
        self._leading = None
        if leader is not None:
            self._led_term = self._term
        if leader != self._leader:
            self._leader = leader
            self._reads.refuse_all(term=self._term)

    def _follow(self, sender: NodeId) -> bool:
        """Accept the sender as the leader of this term.

        Returns False if the term has another leader already, which no honest node claims, or if the
        sender was caught in a lie. A leader that has lost its vote does not restart the wait, so it
        has one election timeout to hand over.
        """
        if self._leading is not None or self._leader not in (None, sender):
            return False
        if not self._following.trusts(self._term):
            return False
        if self._leader is None:
            self._become_follower(self._term, sender)
        if sender in self._configuration.voting:
            self._timer.heard()
        return True

    def _receive(self, sender: NodeId, message: m.Append | m.Heartbeat | m.SnapshotOffer) -> None:
        match message:
            case m.Append():
                self._following.receive_append(sender, message)
            case m.Heartbeat():
                self._following.receive_heartbeat(sender, message)
            case _:
                self._following.receive_offer(sender, message)

    # Elections (Raft §5.2; `consensus.elections`).

    def _may_campaign(self) -> bool:
        """Return True if this node may lead and has executed every entry known to be committed.

        During joint consensus, a new voter delays its campaign by LATE_WAITS election timeouts.
        This lets an old voter win, because every node knows the old voters. The delay has to end:
        once an old voter has heard that the change is complete, perhaps only a new one can win.
        """
        configuration = self._configuration
        voters = configuration.voting if self._timer.waits >= LATE_WAITS else configuration.voters
        return self._node_id in voters and self._applied == self._log.commit

    def _stand(self, consents: Consents) -> None:
        """Become a candidate. Once its own vote is durable, it counts and the requests leave.

        consents: to the next term.
        """
        assert self._may_campaign(), "no candidate has anything left to execute"
        self._term = Term(self._term + 1)
        self._consents = consents
        self._vote = self._node_id
        self._role = Role.CANDIDATE
        self._leader = self._leading = None
        self._reads.refuse_all(term=self._term)
        self._ballot = VoteCount()
        self._timer.restart(self._draw())
        request = m.VoteRequest(
            self._term,
            self._log.last,
            self._log.last_term,
            self._proposals.now_ms(),
            consents,
            self._proposals.seal(term=self._term, index=0),
        )
        for voter in self._other_voters():
            self._send_durably(voter, request)

    def _receive_timeout_now(self, sender: NodeId, message: m.TimeoutNow) -> None:
        """Campaign at once, without PreVote, because the leader hands over (thesis §3.10)."""
        if sender != self._leader or not self._may_campaign():
            return
        if not self._settings.pre_vote or is_opened(
            self._term + 1, message.consents, self._configuration, self._proposals
        ):
            self._stand(valid_consents(self._term + 1, message.consents, self._proposals))

    def _other_voters(self) -> tuple[NodeId, ...]:
        return tuple(node for node in self._configuration.voting if node != self._node_id)

    def _durable_vote(self) -> bool:
        durable = self._outbox.durable
        return durable.term == self._term and durable.vote == self._node_id

    def _may_elect(self, last_index: int, last_term: int, time_ms: int) -> bool:
        """Return True if a candidate's log and clock are good enough to lead (rule 6)."""
        if not self._log.is_up_to_date(last_index=last_index, last_term=last_term):
            return False
        if self._proposals.is_early(time_ms):
            return False
        return self._timer.waits >= LATE_WAITS or not self._proposals.is_late(time_ms)

    def _answer_pre_vote(self, sender: NodeId, request: m.PreVoteRequest) -> None:
        if self._is_shielded(sender):
            return
        granted = self._may_elect(request.last_index, request.last_term, request.time_ms)
        consent = self._proposals.sign_term(self._term + 1) if granted else b""
        self._send(sender, m.PreVoteReply(self._term, granted, consent))

    def _answer_vote(self, sender: NodeId, request: m.VoteRequest) -> None:
        """Grant or refuse a vote.

        A node answers even if it has not yet learned that it is a voter (R32 in
        docs/internals/pitfalls.md). A term that had a leader gets no further vote: the disk may
        have lost the first one.
        """
        free = self._vote == sender or (self._vote is None and self._led_term < self._term)
        if free and self._may_elect(request.last_index, request.last_term, request.time_ms):
            self._vote = sender
            self._timer.restart(self._draw())
            seal = self._proposals.seal(term=self._term, index=0)
            self._send_durably(sender, m.VoteReply(self._term, True, seal))
        else:
            self._send(sender, m.VoteReply(self._term, False))

    def _count_pre_vote(self, sender: NodeId, reply: m.PreVoteReply) -> None:
        """Count an answer to PreVote.

        A consent without the voter's valid signature is a refusal.
        """
        term = self._term + 1
        granted = reply.granted and self._proposals.check_term(
            voter=sender, term=term, signature=reply.consent
        )
        if self._leading is not None:
            self._leading.consented(sender, reply.consent if granted else None)
        if self._role is not Role.PRE_CANDIDATE:
            return
        self._ballot.record(sender, granted=granted, consent=reply.consent)
        if self._ballot.won(self._configuration):
            self._stand(self._ballot.consents)
        elif self._ballot.lost(self._configuration):
            self._become_follower(self._term, None)

    def _count_vote(self, sender: NodeId, reply: m.VoteReply) -> None:
        if self._role is not Role.CANDIDATE:
            return
        self._ballot.record(sender, granted=reply.granted)
        self._maybe_lead()

    def _maybe_lead(self) -> None:
        if self._ballot.won(self._configuration) and self._durable_vote():
            self._lead()
        elif self._ballot.lost(self._configuration):
            self._become_follower(self._term, None)

    def _lead(self) -> None:
        """Become the leader.

        The driver then proposes an empty entry, so that old ones can commit (R1).
        """
        self._role = Role.LEADER
        self._leader = self._node_id
        self._timer.heard()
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

    def _receive_read(self, asker: NodeId | None, number: int) -> None:
        self._reads.accept(asker, number, leads=self._leading is not None, term=self._term)
        if self._leading is not None:
            self._leading.begin_reads()

    # Execution.

    def _take_committed(self) -> tuple[Logged, ...]:
        """Return the next entries to execute: at most committed_bytes_max, but one at least."""
        if self._handed_out >= self._log.commit:
            return ()
        entries = self._log.committed_after(
            self._handed_out, bytes_max=self._settings.committed_bytes_max
        )
        self._handed_out = RaftIndex(entries[-1].entry.index)
        return entries

    # Sending and random numbers.

    def _hard_state(self) -> HardState:
        return HardState(self._term, self._vote, self._log.commit, self._consents)

    def _send(self, to: NodeId, message: m.AnyMessage) -> None:
        self._outbox.send(to, message)

    def _send_durably(self, to: NodeId, message: m.AnyMessage) -> None:
        """Send a message once everything that it rests on is durable."""
        self._outbox.send_durably(to, message, self._hard_state())

    def _draw(self) -> int:
        """Draw a new election timeout, in ticks (Raft §5.2). Learners hear less of their leader."""
        ticks = self._settings.election_ticks
        drawn = ticks + self._random_ticks(ticks)
        return drawn if self._node_id in self._configuration.voting else 2 * ticks + drawn
