"""The replica: consensus, contracts and ledger joined into one deterministic, synchronous object.

`node.replica.ports` lists the inputs and effects. Production and the simulator run this very file.
Nearly every input ends in one *turn* (see `receive`). It repeats these steps until nothing changes,
or until others should get its messages before it goes on (`has_more`):

    1. take what consensus has ready: messages, committed entries, confirmed reads, evidence
    2. execute committed entries, or certified blocks, whose signatures are checked (`execution`);
       sign the new checkpoints (`cosigning`)
    3. as leader, propose what is queued, or the next step of a change of voters (`raft`)
    4. hand over one batch, if none is in flight: log, hard state, blocks, state, signatures

Effects that depend on a batch (settled records, own signatures, news of blocks and certificates)
wait in `node.replica.chain` until `persisted()`. A node whose key is spent (`standing`) takes no
more turns. It only writes down what it found.
"""

from collections.abc import Callable, Sequence
from functools import partial

from consensus import Raft, Ready, Role, messages
from consensus.ready import NOTHING, ReadState
from contracts.consortium import RulesUnknown, setting
from contracts.refusals import Refusal
from contracts.state_machine import Candidate
from ledger import store_keys
from ledger.checkpoints import SIGNED_CHECKPOINT, Certificate, SignedCheckpoint
from ledger.genesis import GenesisFile
from ledger.records import Record
from ledger.types import Height, NodeId
from node.replica import ports
from node.replica.backfill import Backfill
from node.replica.block_sync import BlockServer, BlockSync, Contradicted, ProvedBlock
from node.replica.chain import Chain
from node.replica.cosigning import Cosigner
from node.replica.effect_queue import EffectQueue
from node.replica.errors import StateSyncDiverged
from node.replica.evidence import of_consensus
from node.replica.execution import Execution, Membership
from node.replica.mempool import Mempool
from node.replica.messages import (
    BlocksRequest,
    CertificateAnnouncement,
    CertificateRequest,
    CertifiedBlocks,
    Cosignatures,
    Forward,
    ForwardRefused,
    PeerMessage,
    PromiseRequest,
    PromiseResponse,
    is_known_to,
)
from node.replica.nonce_filter import NonceFilter
from node.replica.ports import BarrierReady
from node.replica.raft import KeptEntries, NodeProposals, Proposer, RaftLog
from node.replica.rollback_guard import (
    PeerPromises,
    ReplicaStatus,
    RollbackCheck,
    at_start,
    is_harmless,
    promises,
)
from node.replica.settings import ReplicaSettings
from node.replica.write_buffer import WriteBuffer

# Linearizable reads under way. A confirmed read waits until its index is executed and durable.
#
# While a disk is slow, reads are confirmed faster than they can run. Beyond `reads_max` no read
# waits, and the client is told to ask again.


class Barriers:
    """Confirmed reads with the height that each has to see, at most `reads_max`."""

    __slots__ = ("_reads_max", "_waiting")

    def __init__(self, *, reads_max: int) -> None:
        self._reads_max = reads_max
        self._waiting: list[tuple[int, int]] = []

    def confirmed(self, read: ReadState) -> list[BarrierReady]:
        """Let a confirmed read wait. Returns a refusal if it is not confirmed or too many wait."""
        if read.index is None or len(self._waiting) >= self._reads_max:
            return [BarrierReady(read.token, None)]
        self._waiting.append((read.index, read.token))
        return []

    def release(self, height: int) -> list[BarrierReady]:
        """Return the reads that may run, because everything up to `height` is durable."""
        if not self._waiting:
            return []
        ready = [
            BarrierReady(token, Height(height)) for index, token in self._waiting if index <= height
        ]
        self._waiting = [(index, token) for index, token in self._waiting if index > height]
        return ready

    def refuse(self) -> list[BarrierReady]:
        """Refuse all waiting reads."""
        refused = [BarrierReady(token, None) for _, token in self._waiting]
        self._waiting = []
        return refused


REST_TICKS_MAX = 10
"""Limit of the ticks that an idle node may count together."""

LEARNERS_SIGN_TICKS = 100
"""Ticks between two signatures of a node without a vote (a learner): 5 s at 50 ms a tick.

A voter normally signs every block. After a pause it signs the voter changes and the newest block.
"""

CERTIFICATE_WANTED_TICKS = 20
"""Ticks between two requests for a missing certificate."""

AT_ONCE_TICKS = 20
"""Ticks for which a node certifies each block at once after a client has waited."""


class Replica:
    """One node's replica. The module describes its turn, `node.replica.ports` its boundary."""

    def __init__(
        self,
        *,
        genesis: GenesisFile,
        node_id: NodeId,
        store: ports.StoreReader,
        last_batch_number: int,
        clock: ports.Clock,
        signer: ports.NodeSigner,
        check: ports.SignatureChecker,
        random_ticks: Callable[[int], int],
        settings: ReplicaSettings,
        key_spent: ReplicaStatus | None = None,
        kept_nonces: bytearray | None = None,
    ) -> None:
        """Open the ledger in the store, or begin from genesis. Raises StoreCorrupt, LogBroken.

        key_spent: why the key must not be used any more, if so. kept_nonces: for `NonceFilter`.
        """
        self._ledger_id = genesis.ledger_id
        self._node_id = node_id
        self._settings = settings
        self._buffer = WriteBuffer(store, last_batch_number=last_batch_number)
        size_bytes = settings.nonce_filter_bytes
        self.nonces = NonceFilter(store, size_bytes=size_bytes, kept=kept_nonces)
        self.chain = Chain(
            genesis,
            self._buffer,
            nonces=self.nonces,
            late_max=settings.late_max,
            rules_known=settings.rules_known,
        )
        self._outside = ports.Outside(store, clock, signer, check)
        self._log = RaftLog(self._buffer, store, ledger_id=self._ledger_id)
        self._kept = KeptEntries(
            entries_max=settings.log_entries_kept, bytes_max=settings.log_bytes_kept
        )
        self._proposals = NodeProposals(self._ledger_id, self.chain, self._log, self._outside)
        self._cosigning = Cosigner(
            ledger_id=self._ledger_id,
            node_id=node_id,
            chain=self.chain,
            buffer=self._buffer,
            outside=self._outside,
        )
        self._membership = Membership(node_id, self.chain, self._cosigning)
        self.raft = self._open_raft(random_ticks)
        self._block_server = BlockServer(store, self.chain, self._send)
        self._catching_up = BlockSync(self._ledger_id, node_id, self.chain, check)
        self._out = EffectQueue(self._cosigning.reached())
        self._intake, self._leading, self._execution = self._parts()
        self._history = self._open_history(genesis)
        self._barriers = Barriers(reads_max=settings.consensus.reads_max)
        self._known_leader: NodeId | None = None
        self._ticks = 0
        self._is_busy = True
        self._at_once_until: dict[NodeId, int] = {}  # ticks, by node, this one included
        self._seen_index = 0
        self._versions: dict[NodeId, int] = {}
        self._raft_write_in_flight = False
        self._held = self._turn_due = False
        self._memory = PeerPromises(self._buffer, self._cosigning.newest_of)
        self._cosigning.remember(self._memory.load(store))
        standing = at_start(self._buffer.get(store_keys.STANDING_MARK), key_spent)
        if not standing.is_final and setting(self.chain.view, "rules") > settings.rules_known:
            standing = ReplicaStatus.OUTDATED
        self._asking = RollbackCheck(node_id, voters=self.chain.tip.voters, standing=standing)

    def _open_history(self, genesis: GenesisFile) -> Backfill:
        return Backfill(
            genesis=genesis,
            node_id=self._node_id,
            chain=self.chain,
            buffer=self._buffer,
            outside=self._outside,
            nonces=self.nonces,
            intake=self._intake,
            late_max=self._settings.late_max,
        )

    def _parts(self) -> tuple[Mempool, Proposer, Execution]:
        """Make the parts that work on chain and core: for records, as leader and for execution."""
        settings = self._settings
        intake = Mempool(
            node_id=self._node_id,
            raft=self.raft,
            chain=self.chain,
            limits=settings.intake,
            out=self._out,
            send=self._send,
        )
        leading = Proposer(
            raft=self.raft,
            chain=self.chain,
            intake=intake,
            cosigning=self._cosigning,
            clock=self._outside.clock,
            records_max=settings.block_records_max,
            bytes_max=settings.block_bytes_max,
            in_flight_max=settings.proposals_in_flight_max,
            patience_ticks=settings.consensus.election_ticks,
        )
        execution = Execution(
            chain=self.chain,
            raft=self.raft,
            intake=intake,
            cosigning=self._cosigning,
            membership=self._membership,
            catching_up=self._catching_up,
            buffer=self._buffer,
            gathered_bytes_max=settings.gathered_bytes_max,
            announce=self._out.later,
            certified=partial(self._out.certified, waits=True),
        )
        return intake, leading, execution

    # Inputs.

    def tick(self) -> None:
        """Count a tick and do what is due."""
        for voter in self._asking.tick(self.chain.tip.voters):
            self._send(voter, PromiseRequest())
        if self._asking.standing is ReplicaStatus.GOOD:
            self.raft.tick()
        self._leading.tick()
        self._intake.tick()
        self._block_server.tick(self._out.durable)
        self._buffer.hurry()
        self._catching_up.tick(leaderless=self.raft.leader is None)
        self._memory.tick()
        self.nonces.load()
        self._history.tick()
        self._ticks += 1
        if self._ticks % LEARNERS_SIGN_TICKS == 0 and self._may_sign:
            self._cosigning.sign_newest()
        if self._ticks % CERTIFICATE_WANTED_TICKS == 0:
            self._ask_for_certificate()
        seen, self._seen_index = self._seen_index, self.raft.last_index
        self._is_busy = seen < self._seen_index or self._out.waits or not self._buffer.empty
        self._check_cosignatures(due=True)
        self._turn()

    def receive(self, sender: NodeId, message: PeerMessage) -> None:
        """Take a message from a member, over an authenticated connection.

        No turn follows a question or a signature. At most the next change of voters depends on
        it, and can wait for a tick.
        """
        match message:
            case PromiseRequest():
                self._send(sender, self._memory.told(sender))
                return
            case CertificateRequest():
                self._at_once_until[sender] = self._ticks + AT_ONCE_TICKS
                self._show_certificate(sender, Height(message.height))
                return
            case PromiseResponse():
                self._hear_remembered(sender, message)
            case _ if self._asking.is_final:
                pass
            case messages.Message():
                self._receive_consensus(sender, message)
            case Forward():
                self._intake.receive(sender, message.records)
            case ForwardRefused():
                pass  # this node sends waiting records again anyway
            case Cosignatures():
                self._memory.signed(sender)
                self._cosigning.received(sender, message.checkpoints)
                self._check_cosignatures()
                return
            case CertificateAnnouncement():
                height = self._cosigning.received_certificate(
                    sender, message.certificate, self.members
                )
                self._membership.shown(sender, height)
                self._certified()
                self._check_cosignatures()
            case BlocksRequest():
                self._block_server.serve(sender, message, self._out.durable)
            case CertifiedBlocks():
                self._take_blocks(self._catching_up.receive(sender, message))
                self._take_blocks(self._history.receive(sender, message))
        self._turn()

    def connected(self, peer: NodeId, version: int = messages.PROTOCOL_VERSION) -> None:
        """Send a newly connected peer what it may have missed.

        version: the newest protocol version that both speak. A peer whose version lacks
        `PromiseRequest` remembers no promises.
        """
        self._versions[peer] = version
        self.raft.peer_version(peer, version)
        if not is_known_to(PromiseRequest(), version):
            self._asking.answered(peer, (), self.raft, self.chain.tip.voters)
        elif self.standing is ReplicaStatus.ASKING:
            self._send(peer, PromiseRequest())
        self.raft.reconnected(peer)
        if self._out.shown is not None:
            self._send(peer, CertificateAnnouncement(self._out.shown.to_bytes()))
        for part in self._cosigning.own_signatures(up_to=self._out.durable.signed_height):
            self._send(peer, part)
        change = self._cosigning.uncertified_change()
        if change is not None:
            self._send(peer, CertificateRequest(change))
        if peer == self.raft.leader:
            self._intake.leader_changed()
        self._turn()

    def submit(self, record: Record, sender: ports.Sender = "") -> bytes | ports.Rejected:
        """Take a record from this node's client. Returns its id; `Settled` brings the outcome.

        sender: the source of the record, such as a token. All sources share the queue and the
        signature checks. Returns Rejected if the record is refused. Then no `Settled` follows.
        """
        if self.standing.is_final:
            return ports.Rejected("key-spent", f"this node's standing is {self.standing.value}")
        self.certify_at_once()
        taken = self._intake.submit(record, sender)
        self._turn()
        return taken

    def certify_at_once(self) -> None:
        """Certify each block at once for AT_ONCE_TICKS, and ask the voters for signatures.

        Call it when a client begins to wait for a certificate. `submit` calls it itself.
        """
        if self.certifies_at_once:
            return
        self._at_once_until[self._node_id] = self._ticks + AT_ONCE_TICKS
        self._ask_voters(Height(self._cosigning.certified_height + 1))
        self._check_cosignatures()

    @property
    def certifies_at_once(self) -> bool:
        """True if more than half of AT_ONCE_TICKS is left."""
        return self._at_once_until.get(self._node_id, 0) > self._ticks + AT_ONCE_TICKS // 2

    def would_refuse(self, record: Record) -> Refusal | None:
        """Return why the next block would refuse a record, or None if it would accept it."""
        valid = self._outside.check(record.header.key, record.statement(), record.signature)
        checked = Candidate(record, "", signature_valid=valid)
        return self.chain.would_refuse(checked, time_ms=self._outside.clock.now_ms())

    def read_barrier(self, token: int) -> None:
        """Begin a client's read of all that is committed by now. `BarrierReady` answers it."""
        if self._asking.takes_part:
            self.raft.read_index(token)
        else:
            self._out.now(ports.BarrierReady(token, None))
        self._turn()

    def verified(self, effect: ports.Verify, results: Sequence[bool]) -> None:
        """Take the results of a `Verify` effect: one for each job, in order."""
        effect.take(results)
        self._turn()

    def persisted(self, number: int) -> None:
        """Continue after the batch of that number has become durable."""
        self._buffer.landed(number)
        if self._raft_write_in_flight:
            self._raft_write_in_flight = False
            self.raft.persisted()
        self._out.landed()
        self._trim()
        self._end_if_retired()
        self._turn()

    def abdicate(self) -> None:
        """Stop leading at once, because this node's disk stalls or the node stops."""
        self._leading.abdicate()
        self._turn()

    def hand_over(self) -> None:
        """Hand leadership to another voter, because this node is about to stop.

        Call it once a tick until `leads` is false, which takes an election timeout at most.
        """
        self._leading.hand_over()
        self._turn()

    def blocks_for(self, peer: NodeId, wanted: BlocksRequest) -> CertifiedBlocks | None:
        """Return the blocks that a member that is behind may get now, or None."""
        return self._block_server.answer(peer, wanted, self._out.durable)

    def blocks_wanted(self) -> BlocksRequest | None:
        """Return the question to ask anyone while no voter answers this node, or None."""
        alone = self.standing is ReplicaStatus.ASKING or self._catching_up.is_leaderless
        if not alone or self.standing.is_final or self.catches_up:
            return None
        return self._catching_up.next_question()

    def fetched(self, message: CertifiedBlocks) -> bool:
        """Take blocks that came for `blocks_wanted`. Returns True if they are proved.

        They are executed like any others. That promises nobody anything.
        """
        self._take_blocks(self._catching_up.take(message))
        news = self.catches_up
        self._turn()
        return news

    def continued(self) -> None:
        """Take no part any more, because the departments continue this ledger in another one."""
        self._end(ReplicaStatus.CONTINUED, "the departments continue this ledger in another one")
        self._turn()

    def hold(self) -> None:
        """Let the following inputs share one turn, which `release` takes."""
        self._held = True

    def release(self) -> None:
        """Take the turn of all inputs since `hold`, unless none of them needs one.

        If `has_more`, another turn has to follow.
        """
        self._held = False
        if self._turn_due or self.has_more:
            self._turn(may_give_way=True)

    def effects(self) -> list[ports.Effect]:
        """Return the effects that the shell has to carry out now, each once."""
        effects = self._out.take()
        if not self._asking.is_final:
            return effects
        return [effect for effect in effects if is_harmless(effect, self.standing)]

    def can_wait(self, sent: ports.Send) -> bool:
        """Return True if the shell may send this message late.

        These are signatures for peers that do not need them at once.
        """
        return (
            isinstance(sent.message, Cosignatures)
            and not self._needs_at_once(sent.peer)
            and self._cosigning.uncertified_change() is None
        )

    def _needs_at_once(self, node: NodeId) -> bool:
        """Return True if this node or peer needs a certificate for each block at once."""
        return self._at_once_until.get(node, 0) > self._ticks

    @property
    def rest_ticks(self) -> int:
        """Number of coming ticks that may come late, because this node follows and is idle.

        The shell may give them together. It has to give those that have passed before any other
        input, so that this node's time is right whenever something happens.
        """
        is_idle = (
            self._asking.standing is ReplicaStatus.GOOD
            and self.raft.role is Role.FOLLOWER
            and self.raft.leader is not None
            and not self._is_busy
            and self.idle
            and self._buffer.empty
            and self._execution.is_idle
            and not self._history.missing
            and self._block_server.is_idle
            and self.nonces.is_whole
        )
        left = self.raft.election_timeout_ticks - self.raft.election_elapsed_ticks - 1
        return max(0, min(left, REST_TICKS_MAX)) if is_idle else 0

    # State for the shell; durable unless it says otherwise.

    @property
    def members(self) -> tuple[NodeId, ...]:
        """Every node that may connect, this one included, sorted."""
        return self._membership.members

    @property
    def durable_height(self) -> Height:
        """The height of the last block that is executed and durable here."""
        return Height(self._out.durable.height)

    @property
    def certificate(self) -> Certificate | None:
        """The newest certificate of a block that is durable here, or None."""
        return self._out.shown

    @property
    def standing(self) -> ReplicaStatus:
        """The node's standing (`node.replica.rollback_guard`)."""
        return self._asking.standing

    @property
    def leads(self) -> bool:
        """True while this node leads."""
        return self.raft.role is Role.LEADER

    @property
    def catches_up(self) -> bool:
        """True while certified blocks wait to be executed."""
        return bool(self._catching_up.waiting)

    @property
    def unusable_blocks(self) -> str:
        """The reason why this node, which is behind, cannot use the blocks that it gets, or ""."""
        return self._catching_up.unusable

    @property
    def has_more(self) -> bool:
        """True if another turn would execute more without any input. It should come soon."""
        more = self._execution.has_more or self._history.has_more
        return more and not self.standing.is_final

    @property
    def blocks_behind(self) -> int:
        """Number of blocks that this node wants after its last one, because its log lacks them."""
        return max(0, self._catching_up.wanted - self.chain.tip.height)

    @property
    def blocks_missing(self) -> int:
        """Number of older blocks that are still to come, because this node joined by state."""
        return self._history.missing

    @property
    def idle(self) -> bool:
        """True if no record of this node's clients is under way and nothing is being written."""
        return self._intake.idle and not self._buffer.in_flight

    # The turn.

    def _turn(self, *, may_give_way: bool = False) -> None:
        self._turn_due = self._held
        if self._held:
            return
        if self._asking.is_final:
            self._hand_over()
            self._out.all_now(self._barriers.refuse())
            return
        self._execution.begin_turn()
        if self._history.missing:
            self._complete_history()
        while True:
            hand_out = self._execution.wants_entries
            ready = self.raft.ready(hand_out=hand_out)
            if ready is not NOTHING:
                self._take(ready)
                told = ready.committed and ready.messages
                if told and may_give_way and self._execution.give_way():
                    break
            if self._asking.withheld:
                self._asking.review(self.raft)
            if self._catching_up.wanted:
                self._catch_up()
            if self._execute() | self._leading.propose() or ready.committed:
                continue
            if not self._hand_over() or (hand_out and self._execution.is_idle):
                break
        self._intake.flush()
        self._out.all_now(self._barriers.release(self._out.durable.height))

    def _take(self, ready: Ready) -> None:
        for outgoing in ready.messages:
            self._send(outgoing.to, outgoing.message)
        for logged in ready.committed:
            self._kept.committed(logged.entry.index, len(logged.entry.data))
        self._execution.take(ready.committed)
        self._out.all_now(one for read in ready.reads for one in self._barriers.confirmed(read))
        for found in ready.evidence:
            self._alarm(self._cosigning.keep(of_consensus(found)))
        if ready.soft_state is not None:
            self._role_changed()
        if ready.snapshot is not None:
            self._catching_up.want(ready.snapshot.point.index)

    def _execute(self) -> bool:
        """Execute what is committed and checked. Returns True if there was something."""
        idle = self._execution.is_idle
        if idle and not self._cosigning.has_missed:
            return False
        good = self._may_sign
        worked = good and self._cosigning.sign_missed(idle=idle)
        try:
            worked |= self._execution.execute(sign=good)
        except RulesUnknown as unknown:
            self._end(
                ReplicaStatus.OUTDATED,
                f"{unknown.why}, and block {self.chain.tip.height + 1} needs them",
            )
            return False
        if worked:
            self._certify()
            self._check_cosignatures()
        return worked

    @property
    def _may_sign(self) -> bool:
        """True if this node may sign blocks. It needs good standing and the whole history.

        Without the older blocks it does not know every nonce that was used.
        """
        return self._asking.standing is ReplicaStatus.GOOD and not self.chain.begins

    def _complete_history(self) -> None:
        """Execute one of the older blocks, if this node lacks some and has nothing else to do."""
        may = self._execution
        self._history.execute(may=lambda: may.is_idle and may.has_room)
        if self._asking.takes_part and (question := self._history.ask(self.members)):
            self._send(*question)

    def _catch_up(self) -> None:
        """Ask for the next certified blocks, if this node may take part."""
        if not self._asking.takes_part:
            return
        if question := self._catching_up.ask(self.members, self.raft.leader):
            self._send(*question)

    def _hand_over(self) -> bool:
        """Hand the next batch to the shell, if there is one and none is in flight.

        This node sends its new signatures only once that batch is durable.
        """
        if self._buffer.in_flight:
            return False
        unwritten = self.raft.take_unwritten()
        if unwritten is not None:
            self._raft_write_in_flight = True
            self._log.write(unwritten)
        for part in self._cosigning.take_news():
            for peer in self._others():
                self._out.later(ports.Send(peer, part))
        if unwritten is None and self._buffer.empty:
            return self._out.release()
        if unwritten is None and not self._buffer.due and not self._out.gathers:
            return False
        self._memory.keep()
        batch = self._buffer.take(
            term=self.raft.term, vote=self.raft.vote, signed_height=self._cosigning.signed_height
        )
        self._out.taken(batch, self._cosigning.reached())
        return True

    # Roles.

    def _role_changed(self) -> None:
        if self.raft.role is not Role.LEADER or self.raft.leader != self._known_leader:
            self._intake.leader_changed()
        if self.raft.leader != self._known_leader:
            self._catching_up.leader_changed()
        self._known_leader = self.raft.leader

    def _open_raft(self, random_ticks: Callable[[int], int]) -> Raft:
        return Raft(
            node_id=self._node_id,
            settings=self._settings.consensus,
            storage=self._log,
            configuration=self._membership.configuration(),
            applied=self.chain.tip.height,
            proposals=self._proposals,
            random_ticks=random_ticks,
        )

    # Checkpoints and certificates.

    def _ask_for_certificate(self) -> None:
        """Request a missing certificate. Messages with signatures may be lost."""
        change = self._cosigning.uncertified_change()
        if change is not None:
            for peer in self._others():
                self._send(peer, CertificateRequest(change))
        elif not self._is_busy and self._cosigning.certified_height < self.chain.tip.height:
            self._ask_voters(Height(self.chain.tip.height))

    def _ask_voters(self, height: Height) -> None:
        """Ask the voters for a certificate of this height or later, and for signatures at once."""
        for voter in sorted(set().union(*self.chain.tip.voters.sets()) - {self._node_id}):
            self._send(voter, CertificateRequest(height))

    def _check_cosignatures(self, *, due: bool = False) -> None:
        """Request checks of signatures that can complete a certificate.

        While blocks keep coming, this happens once a tick: a certificate covers all earlier blocks.
        It happens at once if a client waits or a change of voters is uncertified. due: request them
        in any case.
        """
        due = due or not self._is_busy or self._needs_at_once(self._node_id)
        if not due and self._cosigning.uncertified_change() is None:
            return
        jobs = self._cosigning.jobs()
        if jobs:
            signatures = tuple(job for _, _, job in jobs)
            self._out.now(ports.Verify(signatures, partial(self._take_cosignatures, jobs)))

    def _take_cosignatures(
        self,
        jobs: Sequence[tuple[NodeId, SignedCheckpoint, ports.SignatureJob]],
        results: Sequence[bool],
    ) -> None:
        for (node_id, signed, _), valid in zip(jobs, results, strict=True):
            for alarm in self._cosigning.checked(node_id, signed, valid=valid):
                self._out.later(alarm)
        if self._cosigning.contradicted:
            self._end(ReplicaStatus.CONTRADICTED, "a certificate contradicts this node's ledger")
        self._certify()
        # An invalid signature can delay the check of valid ones on earlier blocks.
        self._check_cosignatures(due=not all(results))

    def _certify(self) -> None:
        """Assemble and keep all certificates that are possible. One may make the next possible."""
        while (certificate := self._cosigning.certify()) is not None:
            waits = self.chain.changes_voters(Height(certificate.height))
            signed = any(each.node_id == self._node_id for each in certificate.signers)
            self._out.certified(certificate, waits=waits, signed=signed)
            self._certified()

    def _certified(self) -> None:
        """Update who is served, because more is certified now."""
        if self._membership.certified():
            self.raft.adopt(self._membership.configuration())
            self._out.later(ports.MembersChanged())

    def _end_if_retired(self) -> None:
        """Stop a retired node once a durable certificate proves it, and send that to all peers."""
        certificate = self._out.durable.certificate
        if self.standing.is_final or certificate is None:
            return
        if self._membership.is_retired(certificate.height):
            for peer in self._others():
                self._send(peer, CertificateAnnouncement(certificate.to_bytes()))
            self._end(ReplicaStatus.RETIRED, "the consortium retired this node")

    def _trim(self) -> None:
        """Remove Raft entries well behind the durable certificate. Blocks replace them."""
        certificate = self._out.durable.certificate
        if certificate is None:
            return
        safe = min(certificate.height, self._out.durable.height, self.raft.applied_index)
        last = self._kept.last_to_go(first=self.raft.compacted_index + 1, safe=safe)
        if last is not None:
            self.raft.compact(last)

    def _take_blocks(self, found: tuple[ProvedBlock, ...] | Contradicted) -> None:
        if isinstance(found, Contradicted):
            self._alarm(self._cosigning.contradicts(found.certificate, found.ours, found.path))
            self._end(ReplicaStatus.CONTRADICTED, "a certificate contradicts this node's ledger")
            return
        for block in found:
            self._intake.adopt(block.records, block.candidates)

    def _show_certificate(self, peer: NodeId, height: Height) -> None:
        """Send the certificate of this height, else this node's signature, else a later one."""
        kept = self._outside.store.get(store_keys.certificate_key(height))
        signed = self._outside.store.get(store_keys.own_signature_key(height))
        if kept is not None:
            self._send(peer, CertificateAnnouncement(kept))
        elif signed is not None:
            self._send(peer, Cosignatures((SIGNED_CHECKPOINT.decode(signed),)))
        elif self._out.shown is not None and self._out.shown.height >= height:
            self._send(peer, CertificateAnnouncement(self._out.shown.to_bytes()))

    # Standing.

    def _hear_remembered(self, sender: NodeId, message: PromiseResponse) -> None:
        """Take a peer's memory of this node's promises. Only own signatures and seals count."""
        shown = message.checkpoint
        if shown is not None and self._cosigning.proves_more(shown):
            self._end(
                ReplicaStatus.BEHIND,
                f"a peer shows this node's signature on checkpoint {shown.height}; "
                f"the store knows of none above {self._cosigning.signed_height}",
            )
            return
        own = [
            promise
            for promise in promises(message)
            if promise.seal == self._proposals.seal(term=promise.term, index=promise.index)
        ]
        self._asking.answered(sender, own, self.raft, self.chain.tip.voters)

    def _end(self, standing: ReplicaStatus, detail: str) -> None:
        """End this node's part in consensus. Unless its software is outdated, that is for good.

        Raises StateSyncDiverged if the node can begin anew under its key.
        """
        if standing is ReplicaStatus.CONTRADICTED and self.chain.begins:
            raise StateSyncDiverged(detail)
        if self._asking.end(standing):
            self.raft.abdicate()
            self._out.now(ports.Alarm(standing.value, detail))
            if standing is ReplicaStatus.OUTDATED:
                return
            self._buffer.put(store_keys.STANDING_MARK, standing.value.encode("ascii"))
            if standing.spends_key:
                self._out.now(ports.KeySpent(standing.value, detail))

    def _alarm(self, alarm: ports.Alarm | None) -> None:
        if alarm is not None:
            self._out.later(alarm)

    def _receive_consensus(self, sender: NodeId, message: messages.AnyMessage) -> None:
        self._memory.observe(sender, message)
        if self.standing is ReplicaStatus.WITHHOLDING and not self._may_answer(message):
            return
        if not self._asking.takes_part:
            return
        self.raft.step(sender, message)
        if isinstance(message, messages.Append) and sender == self.raft.leader:
            self._execution.arrived(message.entries)

    def _may_answer(self, message: messages.AnyMessage) -> bool:
        """Return True if this node may answer although its disk has lost a promise."""
        match message:
            case messages.PreVoteRequest():  # it asks for a consent to the next term
                return self._asking.may_vote(message.term + 1, self.raft)
            case messages.VoteRequest():
                return self._asking.may_vote(message.term, self.raft)
        return not isinstance(message, messages.TimeoutNow)

    def _others(self) -> tuple[NodeId, ...]:
        return tuple(node for node in self.members if node != self._node_id)

    def _send(self, peer: NodeId, message: PeerMessage) -> None:
        version = self._versions.get(peer)
        if version is not None and not is_known_to(message, version):
            return
        self._out.now(ports.Send(peer, message))
