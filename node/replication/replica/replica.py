"""The replica: consensus, contracts and ledger combined into one deterministic state machine.

`node.replication.replica.ports` lists its inputs and effects. Production and the simulator run the
same code. Nearly every input ends with one *iteration* of the main loop. An iteration repeats these
steps until nothing changes, or until it pauses to let outgoing messages leave (`has_more`):

1. Collect Raft's output: messages, committed entries, confirmed reads and evidence.
2. Execute the committed entries or certified blocks whose signatures are verified (`execution`),
   and sign the new checkpoints (`cosigning`).
3. As leader, propose queued records or the next step of a voter change (`raft`).
4. Unless a batch is in flight, emit one with the log, hard state, blocks, state and signatures.

Effects that depend on a batch (record outcomes, own signatures, executed and certified blocks) wait
in `node.replication.replica.effect_queue` until `on_persisted()`. A replica with a final `status`
stops iterating and only persists what it has found.
"""

from collections.abc import Callable, Sequence
from functools import partial

from consensus import Raft, Ready, Role, messages
from consensus.ready import NOTHING, ReadState
from contracts.consortium import UnsupportedRules, get_setting
from contracts.refusals import Refusal
from contracts.state_machine import Candidate
from ledger import store_keys
from ledger.checkpoints import SIGNED_CHECKPOINT, Certificate, SignedCheckpoint
from ledger.genesis import GenesisFile
from ledger.records import Record
from ledger.types import Height, NodeId
from node.alarms import Alarm
from node.replication.replica import ports
from node.replication.replica.block_sync import (
    BlockServer,
    BlockSync,
    CertificateConflict,
    VerifiedBlock,
)
from node.replication.replica.chain import Chain
from node.replication.replica.cosigning import Cosigner
from node.replication.replica.effect_queue import EffectQueue
from node.replication.replica.evidence import from_consensus
from node.replication.replica.execution import Executor, Membership
from node.replication.replica.mempool import Mempool
from node.replication.replica.messages import (
    BlocksRequest,
    CertificateAnnouncement,
    CertificateRequest,
    CertifiedBlocks,
    Cosignatures,
    Forward,
    PeerMessage,
    PromiseRequest,
    PromiseResponse,
    RefusalNotice,
)
from node.replication.replica.nonce_filter import NonceFilter
from node.replication.replica.ports import BarrierReady
from node.replication.replica.raft import LogRetention, NodeProposals, Proposer, RaftLog
from node.replication.replica.rollback_guard import (
    PeerPromises,
    ReplicaStatus,
    RollbackCheck,
    initial_status,
    is_allowed_when_final,
    promises_in,
)
from node.replication.replica.settings import ReplicaSettings
from node.replication.replica.write_buffer import WriteBuffer


class ReadBarriers:
    """Linearizable reads that Raft has confirmed, waiting until their index is durable here.

    On a slow disk, reads are confirmed faster than they can run. Beyond `reads_max` waiting reads,
    the client is told to retry (backpressure).
    """

    __slots__ = ("_reads_max", "_waiting")

    def __init__(self, *, reads_max: int) -> None:
        self._reads_max = reads_max
        self._waiting: list[tuple[int, int]] = []  # (log index, request id)

    def add(self, read: ReadState) -> list[BarrierReady]:
        """Queue a read. Returns a refusal if Raft did not confirm it or the queue is full."""
        if read.index is None or len(self._waiting) >= self._reads_max:
            return [BarrierReady(read.token, None)]
        self._waiting.append((read.index, read.token))
        return []

    def release(self, height: int) -> list[BarrierReady]:
        """Return the reads that may run now that everything up to `height` is durable."""
        if not self._waiting:
            return []
        ready = [
            BarrierReady(request_id, Height(height))
            for index, request_id in self._waiting
            if index <= height
        ]
        self._waiting = [
            (index, request_id) for index, request_id in self._waiting if index > height
        ]
        return ready

    def refuse_all(self) -> list[BarrierReady]:
        """Refuse all waiting reads."""
        refused = [BarrierReady(request_id, None) for _, request_id in self._waiting]
        self._waiting = []
        return refused


IDLE_TICKS_MAX = 10
"""Maximum number of ticks that the runtime may coalesce for an idle node."""

LEARNERS_SIGN_TICKS = 100
"""Ticks between two signatures of a learner: 5 s at 50 ms per tick.

A voter normally signs every block. After a gap, it signs the voter changes and the latest block.
"""

CERTIFICATE_REQUEST_TICKS = 20
"""Ticks between two requests for a missing certificate."""

EAGER_TICKS = 20
"""Ticks for which a node certifies every block immediately after a client has waited."""


class Replica:
    """One node's replica. See the module for its main loop, and `ports` for its interface."""

    def __init__(
        self,
        *,
        genesis: GenesisFile,
        node_id: NodeId,
        store: ports.StoreReader,
        last_batch_number: int,
        clock: ports.Clock,
        signer: ports.NodeSigner,
        is_valid_signature: ports.SignatureChecker,
        random_ticks: Callable[[int], int],
        settings: ReplicaSettings,
        key_disabled: ReplicaStatus | None = None,
        saved_nonces: bytearray | None = None,
    ) -> None:
        """Open the ledger in the store, or initialize it from genesis.

        Args:
            key_disabled: The status that disabled this node's key, if any.
            saved_nonces: A `NonceFilter.snapshot` from the previous run.

        Raises:
            StoreCorrupt: The store is damaged or belongs to a different ledger.
            LogCorrupt: The stored Raft log is inconsistent.
        """
        self._ledger_id = genesis.ledger_id
        self._node_id = node_id
        self._settings = settings
        self._buffer = WriteBuffer(store, last_batch_number=last_batch_number)
        size_bytes = settings.nonce_filter_bytes
        self.nonces = NonceFilter(store, size_bytes=size_bytes, saved=saved_nonces)
        self.chain = Chain(
            genesis,
            self._buffer,
            nonces=self.nonces,
            dirty_pages_max=settings.dirty_pages_max,
            rules_version_max=settings.rules_version_max,
        )
        self._environment = ports.Environment(store, clock, signer, is_valid_signature)
        self._log = RaftLog(self._buffer, store, ledger_id=self._ledger_id)
        self._log_retention = LogRetention(
            entries_max=settings.log_entries_retained, bytes_max=settings.log_bytes_retained
        )
        self._proposals = NodeProposals(self._ledger_id, self.chain, self._log, self._environment)
        self._cosigner = Cosigner(
            ledger_id=self._ledger_id,
            node_id=node_id,
            chain=self.chain,
            buffer=self._buffer,
            environment=self._environment,
        )
        self._membership = Membership(node_id, self.chain, self._cosigner)
        self.raft = self._open_raft(random_ticks)
        self._block_server = BlockServer(store, self.chain, self._send)
        self._block_sync = BlockSync(self._ledger_id, node_id, self.chain, is_valid_signature)
        self._effects = EffectQueue(self._cosigner.pending_progress())
        self._mempool, self._proposer, self._executor = self._build_components()
        self._barriers = ReadBarriers(reads_max=settings.consensus.reads_max)
        self._known_leader: NodeId | None = None
        self._leader_position = (0, 0)  # the latest term, and its leader's highest known index
        self._announced_height = 0
        self._ticks = 0
        self._is_busy = True
        self._is_paused = False
        self._eager_until: dict[NodeId, int] = {}  # by node, including this one: the last tick
        self._last_index_at_tick = 0
        self._raft_write_in_flight = False
        self._is_deferring = self._iteration_due = False
        self._peer_promises = PeerPromises(self._buffer, self._cosigner.latest_signature)
        self._cosigner.restore_peer_signatures(self._peer_promises.load(store))
        status = initial_status(self._buffer.get(store_keys.KEY_DISABLED_MARK), key_disabled)
        if (
            not status.is_final
            and get_setting(self.chain.view, "rules") > settings.rules_version_max
        ):
            status = ReplicaStatus.OUTDATED
        self._rollback_check = RollbackCheck(node_id, voters=self.chain.tip.voters, status=status)

    def _build_components(self) -> tuple[Mempool, Proposer, Executor]:
        """Build the components that depend on both the chain and Raft."""
        settings = self._settings
        mempool = Mempool(
            node_id=self._node_id,
            raft=self.raft,
            chain=self.chain,
            limits=settings.mempool,
            effects=self._effects,
            send=self._send,
        )
        proposer = Proposer(
            raft=self.raft,
            chain=self.chain,
            mempool=mempool,
            cosigner=self._cosigner,
            clock=self._environment.clock,
            records_max=settings.block_records_max,
            bytes_max=settings.block_bytes_max,
            in_flight_max=settings.proposals_in_flight_max,
            transfer_timeout_ticks=settings.consensus.election_ticks,
        )
        executor = Executor(
            chain=self.chain,
            raft=self.raft,
            mempool=mempool,
            cosigner=self._cosigner,
            membership=self._membership,
            block_sync=self._block_sync,
            buffer=self._buffer,
            pending_write_bytes_max=settings.pending_write_bytes_max,
            announce=self._effects.emit_when_durable,
            report_certificate=partial(self._effects.report_certificate, must_be_durable=True),
        )
        return mempool, proposer, executor

    # Inputs.

    def tick(self) -> None:
        """Advance one tick and run all timers."""
        for voter in self._rollback_check.tick(self.chain.tip.voters):
            self._send(voter, PromiseRequest())
        if self._is_active:
            self.raft.tick()
        self._proposer.tick()
        self._mempool.tick()
        self._block_server.tick(self._effects.durable)
        self._buffer.request_flush()
        self._block_sync.tick(leaderless=self._is_paused or self.raft.leader is None)
        self._peer_promises.tick()
        self.nonces.load()
        self._ticks += 1
        if self._ticks % LEARNERS_SIGN_TICKS == 0 and self._is_active:
            self._cosigner.sign_latest()
        if self._ticks % CERTIFICATE_REQUEST_TICKS == 0:
            self._request_missing_certificate()
        previous_index, self._last_index_at_tick = self._last_index_at_tick, self.raft.last_index
        self._is_busy = (
            previous_index < self._last_index_at_tick
            or self._effects.has_effects
            or not self._buffer.is_empty
        )
        self._request_cosignature_verification(force=True)
        self._iterate()

    def receive(self, sender: NodeId, message: PeerMessage) -> None:
        """Handle a message from a member, received over an authenticated connection.

        Cosignatures and requests for promises or certificates trigger no iteration. At most the
        next voter change depends on them, and that can wait for a tick.
        """
        match message:
            case PromiseRequest():
                self._send(sender, self._peer_promises.response_for(sender))
                return
            case CertificateRequest():
                self._eager_until[sender] = self._ticks + EAGER_TICKS
                self._send_certificate(sender, Height(message.height))
                return
            case PromiseResponse():
                self._receive_promises(sender, message)
            case _ if self._rollback_check.is_final:
                pass
            case messages.Message():
                self._receive_consensus(sender, message)
            case Forward():
                self._mempool.receive(sender, message.records, message.route)
            case RefusalNotice():
                now_ms = self._environment.clock.now_ms()
                self._mempool.on_refusal_notice(sender, message, time_ms=now_ms)
            case Cosignatures():
                self._peer_promises.on_signature(sender)
                self._cosigner.receive_signatures(sender, message.checkpoints)
                self._request_cosignature_verification()
                return
            case CertificateAnnouncement():
                height = self._cosigner.receive_certificate(
                    sender, message.certificate, self.members
                )
                self._announced_height = max(self._announced_height, height)
                self._membership.on_certificate_announced(sender, height)
                self._on_certified()
                self._request_cosignature_verification()
            case BlocksRequest():
                self._block_server.serve(sender, message, self._effects.durable)
            case CertifiedBlocks():
                self._handle_synced_blocks(self._block_sync.receive(sender, message))
        self._iterate()

    def on_bulk_data(self, sender: NodeId, size_bytes: int) -> None:
        """Note that a part of a large message has arrived. This has no effects."""
        self._block_sync.on_bulk_data(sender, size_bytes)

    def on_connected(self, peer: NodeId) -> None:
        """Send a newly connected peer what it may have missed."""
        if self.status is ReplicaStatus.CHECKING:
            self._send(peer, PromiseRequest())
        self.raft.reconnected(peer)
        if self._effects.reported_certificate is not None:
            self._send(peer, CertificateAnnouncement(self._effects.reported_certificate.to_bytes()))
        for cosignatures in self._cosigner.own_signatures(
            up_to=self._effects.durable.signed_height
        ):
            self._send(peer, cosignatures)
        change = self._cosigner.uncertified_change()
        if change is not None:
            self._send(peer, CertificateRequest(change))
        if peer == self.raft.leader:
            self._mempool.on_leader_changed()
        self._iterate()

    def submit(self, record: Record, sender: ports.Sender = "") -> bytes | ports.Rejected:
        """Submit a record from a local client.

        Args:
            sender: The record's origin, such as a token. Each sender has a quota of the queue and
                of signature verification.

        Returns:
            The record's id, after which a `RecordSettled` effect follows, or `Rejected`.
        """
        if self.status.is_final:
            return ports.Rejected("key-disabled", f"this node's status is {self.status.value}")
        self.certify_eagerly()
        result = self._mempool.submit(record, sender)
        self._iterate()
        return result

    def certify_eagerly(self) -> None:
        """Certify every block immediately for EAGER_TICKS, and request the voters' signatures.

        Call this when a client starts waiting for a certificate. `submit` does so itself.
        """
        if self.certifies_eagerly:
            return
        self._eager_until[self._node_id] = self._ticks + EAGER_TICKS
        self._request_certificate(Height(self._cosigner.certified_height + 1))
        self._request_cosignature_verification()

    @property
    def certifies_eagerly(self) -> bool:
        """True if more than half of EAGER_TICKS remains."""
        return self._eager_until.get(self._node_id, 0) > self._ticks + EAGER_TICKS // 2

    def find_record_refusal(self, record: Record) -> Refusal | None:
        """Return why the next block would refuse a record, or None if it would accept it."""
        valid = self._environment.is_valid_signature(
            record.header.key, record.statement(), record.signature
        )
        candidate = Candidate(record, "", signature_valid=valid)
        return self.chain.find_record_refusal(candidate, time_ms=self._environment.clock.now_ms())

    def read_barrier(self, request_id: int) -> None:
        """Start a linearizable read of everything committed so far. `BarrierReady` follows."""
        if self._rollback_check.is_participating and not self._is_paused:
            self.raft.read_index(request_id)
        else:
            self._effects.emit(ports.BarrierReady(request_id, None))
        self._iterate()

    def on_verified(self, effect: ports.Verify, results: Sequence[bool]) -> None:
        """Handle the results of a `Verify` effect: one per job, in order."""
        effect.callback(results)
        self._iterate()

    def on_persisted(self, number: int) -> None:
        """Continue after the batch with this number has become durable."""
        self._buffer.on_persisted(number)
        if self._raft_write_in_flight:
            self._raft_write_in_flight = False
            self.raft.persisted()
        self._effects.on_persisted()
        self._compact_log()
        self._halt_if_retired()
        self._iterate()

    def step_down(self) -> None:
        """Give up leadership immediately, because the disk has stalled or the node is stopping."""
        self._proposer.step_down()
        self._iterate()

    def set_paused(self, is_paused: bool) -> None:
        """Stop or resume proposing, voting and signing. Block sync continues meanwhile.

        Raft receives neither ticks nor messages during a pause, as if the process were suspended.
        """
        if is_paused == self._is_paused:
            return
        self._is_paused = is_paused
        if is_paused:
            self._proposer.step_down()
        else:
            self._block_sync.on_leader_changed()  # stops polling for blocks
        self._iterate()

    def set_relays(self, relays: tuple[NodeId, ...]) -> None:
        """Send this node's records through these voters. Pass none once it reaches the leader."""
        self._mempool.set_relays(relays)
        self._iterate()

    def transfer_leadership(self) -> None:
        """Transfer leadership to another voter before this node stops.

        Call once per tick until `is_leader` is False, which takes at most an election timeout.
        """
        self._proposer.transfer_leadership()
        self._iterate()

    def blocks_for(self, peer: NodeId, request: BlocksRequest) -> CertifiedBlocks | None:
        """Return the next certified blocks for a member that is behind, or None."""
        return self._block_server.respond(peer, request, self._effects.durable)

    def fallback_blocks_request(self, *, is_cut_off: bool = False) -> BlocksRequest | None:
        """Return a block request for any node while no leader responds to this one, or None.

        Args:
            is_cut_off: Whether the runtime cannot reach the leader, which may still be heard.
        """
        is_isolated = self.status is ReplicaStatus.CHECKING or self._block_sync.is_leaderless
        if not (is_isolated or is_cut_off) or self.status.is_final or self.is_syncing_blocks:
            return None
        return self._block_sync.build_request()

    def on_blocks_fetched(self, message: CertifiedBlocks) -> bool:
        """Handle the response to `fallback_blocks_request`. Returns True if it is verified.

        The blocks are executed like any others, which makes no promise to any peer.
        """
        self._handle_synced_blocks(self._block_sync.add_blocks(message))
        has_new_blocks = self.is_syncing_blocks
        self._iterate()
        return has_new_blocks

    def on_caught_up(self) -> None:
        """Store that this node has caught up with the ledger for the first time."""
        self._buffer.put(store_keys.CAUGHT_UP_MARK, b"")
        self._iterate()

    def on_superseded(self) -> None:
        """Stop participating, because the departments have moved to a successor ledger."""
        self._halt(ReplicaStatus.SUPERSEDED, "the departments have moved to a successor ledger")
        self._iterate()

    def begin_inputs(self) -> None:
        """Start a group of inputs. They trigger no iteration until `end_inputs`."""
        self._is_deferring = True

    def end_inputs(self) -> None:
        """Run one iteration for all inputs since `begin_inputs`, if any of them needs it.

        If `has_more` is True afterwards, another iteration must follow.
        """
        self._is_deferring = False
        if self._iteration_due or self.has_more:
            self._iterate(may_postpone=True)

    def effects(self) -> list[ports.Effect]:
        """Remove and return the effects that the runtime must carry out now."""
        effects = self._effects.drain()
        if not self._rollback_check.is_final:
            return effects
        return [effect for effect in effects if is_allowed_when_final(effect, self.status)]

    def can_delay(self, effect: ports.Send) -> bool:
        """Return True for cosignatures that the peer does not need immediately."""
        return (
            isinstance(effect.message, Cosignatures)
            and not self._is_eager(effect.peer)
            and self._cosigner.uncertified_change() is None
        )

    def _is_eager(self, node: NodeId) -> bool:
        """Return True if this node or peer currently needs every block certified immediately."""
        return self._eager_until.get(node, 0) > self._ticks

    @property
    def idle_ticks(self) -> int:
        """Number of upcoming ticks that may be delayed, because this node is an idle follower.

        The runtime may deliver them together. It must deliver the elapsed ticks before any other
        input, so that the replica's timers are correct whenever something happens.
        """
        is_idle = (
            self._is_active
            and self.raft.role is Role.FOLLOWER
            and self.raft.leader is not None
            and not self._is_busy
            and self.is_idle
            and self._buffer.is_empty
            and self._executor.is_idle
            and self._block_server.is_idle
            and self.nonces.is_loaded
        )
        remaining_ticks = self.raft.election_timeout_ticks - self.raft.election_elapsed_ticks - 1
        return max(0, min(remaining_ticks, IDLE_TICKS_MAX)) if is_idle else 0

    # State for the runtime. It is durable unless stated otherwise.

    @property
    def members(self) -> tuple[NodeId, ...]:
        """Every node that may connect, including this one, sorted."""
        return self._membership.members

    @property
    def durable_height(self) -> Height:
        """The height of the last block that is executed and durable here."""
        return Height(self._effects.durable.height)

    @property
    def certificate(self) -> Certificate | None:
        """The latest certificate of a block that is durable here, or None."""
        return self._effects.reported_certificate

    @property
    def signed_height(self) -> int:
        """The highest height for which this node's signature is durable, or 0."""
        return self._effects.durable.signed_height

    @property
    def status(self) -> ReplicaStatus:
        """Whether and how this node participates (see `replica.rollback_guard`)."""
        return self._rollback_check.status

    @property
    def is_leader(self) -> bool:
        """True while this node is the leader."""
        return self.raft.role is Role.LEADER

    @property
    def is_syncing_blocks(self) -> bool:
        """True while certified blocks from block sync await execution."""
        return bool(self._block_sync.pending)

    @property
    def block_sync_error(self) -> str:
        """Why block sync cannot use the blocks that it receives, or ""."""
        return self._block_sync.last_error

    @property
    def has_more(self) -> bool:
        """True if another iteration would execute more without input. It should run soon."""
        return self._executor.has_more and not self.status.is_final

    @property
    def leader_height(self) -> int | None:
        """The height that the leader last reported, or None if none is known or has reported."""
        if self.is_leader:
            return self.raft.commit_index
        term, height = self._leader_position
        if self.raft.leader is None or not term:
            return None
        return max(height, self.raft.commit_index)

    @property
    def known_height(self) -> int:
        """The ledger's height according to the other nodes. Unverified, so only for display."""
        return max(self.leader_height or self._announced_height, self._block_sync.certified_height)

    @property
    def is_idle(self) -> bool:
        """True if no local client's record and no batch is in flight."""
        return self._mempool.is_idle and not self._buffer.in_flight

    # The main loop.

    def _iterate(self, *, may_postpone: bool = False) -> None:
        self._iteration_due = self._is_deferring
        if self._is_deferring:
            return
        if self._rollback_check.is_final:
            self._flush_batch()
            self._effects.emit_all(self._barriers.refuse_all())
            return
        self._executor.begin_iteration()
        while True:
            accepts_entries = self._executor.accepts_entries
            ready = self.raft.ready(hand_out=accepts_entries)
            if ready is not NOTHING:
                self._handle_ready(ready)
                announces_commit = ready.committed and ready.messages
                if announces_commit and may_postpone and self._executor.postpone():
                    break
            if self._rollback_check.lost_promises:
                self._rollback_check.drop_void_promises(self.raft)
            if self._block_sync.target_height:
                self._request_blocks()
            has_executed = self._execute()
            has_proposed = not self._is_paused and self._proposer.propose()
            if has_executed or has_proposed or ready.committed:
                continue
            if not self._flush_batch() or (accepts_entries and self._executor.is_idle):
                break
        self._mempool.flush()
        self._effects.emit_all(self._barriers.release(self._effects.durable.height))

    def _handle_ready(self, ready: Ready) -> None:
        for outgoing in ready.messages:
            self._send(outgoing.to, outgoing.message)
        for logged in ready.committed:
            self._log_retention.add_committed(logged.entry.index, len(logged.entry.data))
        self._executor.add_committed(ready.committed)
        self._effects.emit_all(
            refusal for read in ready.reads for refusal in self._barriers.add(read)
        )
        for proof in ready.evidence:
            self._emit_alarm(self._cosigner.add_evidence(from_consensus(proof)))
        if ready.soft_state is not None:
            self._on_role_changed()
        if ready.snapshot is not None:
            self._block_sync.sync_to(ready.snapshot.point.index)

    def _execute(self) -> bool:
        """Execute what is committed and verified. Returns True if there was any progress."""
        idle = self._executor.is_idle
        if idle and not self._cosigner.has_missed_blocks:
            return False
        may_sign = self._is_active
        progressed = may_sign and self._cosigner.sign_missed(idle=idle)
        try:
            progressed |= self._executor.execute(sign=may_sign)
        except UnsupportedRules as error:
            self._halt(
                ReplicaStatus.OUTDATED,
                f"{error.why}, and block {self.chain.tip.height + 1} needs them",
            )
            return False
        if progressed:
            self._certify()
            self._request_cosignature_verification()
        return progressed

    @property
    def _is_active(self) -> bool:
        return self._rollback_check.status is ReplicaStatus.ACTIVE and not self._is_paused

    def _request_blocks(self) -> None:
        """Request the next certified blocks, if this node participates in consensus."""
        if not self._rollback_check.is_participating:
            return
        if request := self._block_sync.next_request(self.members, self.raft.leader):
            self._send(*request)

    def _flush_batch(self) -> bool:
        """Emit the next batch, if one is due and none is in flight.

        This node's new signatures are sent only once that batch is durable.
        """
        if self._buffer.in_flight:
            return False
        unwritten = self.raft.take_unwritten()
        if unwritten is not None:
            self._raft_write_in_flight = True
            self._log.write(unwritten)
        for cosignatures in self._cosigner.take_unsent():
            for peer in self._peers():
                self._effects.emit_when_durable(ports.Send(peer, cosignatures))
        if unwritten is None and self._buffer.is_empty:
            return self._effects.release_pending()
        if unwritten is None and not self._buffer.needs_flush and not self._effects.has_pending:
            return False
        self._peer_promises.flush()
        batch = self._buffer.take_batch(
            term=self.raft.term, vote=self.raft.vote, signed_height=self._cosigner.signed_height
        )
        self._effects.start_batch(batch, self._cosigner.pending_progress())
        return True

    # Roles.

    def _on_role_changed(self) -> None:
        if self.raft.role is not Role.LEADER or self.raft.leader != self._known_leader:
            self._mempool.on_leader_changed()
        if self.raft.leader != self._known_leader:
            self._block_sync.on_leader_changed()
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

    def _request_missing_certificate(self) -> None:
        """Request a missing certificate, since messages with signatures may have been lost."""
        change = self._cosigner.uncertified_change()
        if change is not None:
            for peer in self._peers():
                self._send(peer, CertificateRequest(change))
        elif not self._is_busy and self._cosigner.certified_height < self.chain.tip.height:
            self._request_certificate(Height(self.chain.tip.height))

    def _request_certificate(self, height: Height) -> None:
        """Request a certificate at or above `height` from all voters.

        They then also send this node their new signatures without delay.
        """
        for voter in sorted(set().union(*self.chain.tip.voters.sets()) - {self._node_id}):
            self._send(voter, CertificateRequest(height))

    def _request_cosignature_verification(self, *, force: bool = False) -> None:
        """Request verification of the signatures that could complete a certificate.

        Under load this happens once per tick, since a certificate covers all earlier blocks. It
        happens immediately if a client is waiting, a voter change is uncertified or `force` is set.
        """
        force = force or not self._is_busy or self._is_eager(self._node_id)
        if not force and self._cosigner.uncertified_change() is None:
            return
        jobs = self._cosigner.take_jobs()
        if jobs:
            signatures = tuple(job for _, _, job in jobs)
            self._effects.emit(
                ports.Verify(signatures, partial(self._on_cosignatures_verified, jobs))
            )

    def _on_cosignatures_verified(
        self,
        jobs: Sequence[tuple[NodeId, SignedCheckpoint, ports.SignatureJob]],
        results: Sequence[bool],
    ) -> None:
        for (node_id, signed, _), valid in zip(jobs, results, strict=True):
            for alarm in self._cosigner.on_verified(node_id, signed, valid=valid):
                self._effects.emit_when_durable(alarm)
        if self._cosigner.is_contradicted:
            self._halt(ReplicaStatus.CONTRADICTED, "a certificate contradicts this node's ledger")
        self._certify()
        # An invalid signature may have masked valid ones on earlier blocks.
        self._request_cosignature_verification(force=not all(results))

    def _certify(self) -> None:
        """Assemble and store every possible certificate. One may enable the next."""
        while (certificate := self._cosigner.certify()) is not None:
            changes_voters = self.chain.changes_voters(Height(certificate.height))
            signed = any(signer.node_id == self._node_id for signer in certificate.signers)
            self._effects.report_certificate(
                certificate, must_be_durable=changes_voters, has_own_signature=signed
            )
            self._on_certified()

    def _on_certified(self) -> None:
        """Update the membership after learning of a certificate."""
        if self._membership.on_certified():
            self.raft.adopt(self._membership.configuration())
            self._effects.emit_when_durable(ports.MembersChanged())

    def _halt_if_retired(self) -> None:
        """Stop once a durable certificate proves this node's retirement, and broadcast it."""
        certificate = self._effects.durable.certificate
        if self.status.is_final or certificate is None:
            return
        if self._membership.is_retired(certificate.height):
            for peer in self._peers():
                self._send(peer, CertificateAnnouncement(certificate.to_bytes()))
            self._halt(ReplicaStatus.RETIRED, "the consortium retired this node")

    def _compact_log(self) -> None:
        """Compact Raft entries well behind the durable certificate. Block sync replaces them."""
        certificate = self._effects.durable.certificate
        if certificate is None:
            return
        safe = min(certificate.height, self._effects.durable.height, self.raft.applied_index)
        last = self._log_retention.compaction_index(first=self.raft.compacted_index + 1, safe=safe)
        if last is not None:
            self.raft.compact(last)

    def _handle_synced_blocks(
        self, result: tuple[VerifiedBlock, ...] | CertificateConflict
    ) -> None:
        if isinstance(result, CertificateConflict):
            self._emit_alarm(
                self._cosigner.record_contradiction(
                    result.certificate, result.local_checkpoint, result.path
                )
            )
            self._halt(ReplicaStatus.CONTRADICTED, "a certificate contradicts this node's ledger")
            return
        for block in result:
            self._mempool.prefetch_parsed(block.records, block.candidates)

    def _send_certificate(self, peer: NodeId, height: Height) -> None:
        """Send the certificate at `height`, else this node's signature, else a later one."""
        stored = self._environment.store.get(store_keys.certificate_key(height))
        signed = self._environment.store.get(store_keys.own_signature_key(height))
        if stored is not None:
            self._send(peer, CertificateAnnouncement(stored))
        elif signed is not None:
            self._send(peer, Cosignatures((SIGNED_CHECKPOINT.decode(signed),)))
        elif (
            self._effects.reported_certificate is not None
            and self._effects.reported_certificate.height >= height
        ):
            self._send(peer, CertificateAnnouncement(self._effects.reported_certificate.to_bytes()))

    # Replica status and rollback detection.

    def _receive_promises(self, sender: NodeId, message: PromiseResponse) -> None:
        """Handle a peer's record of this node's promises, trusting only own signatures and MACs."""
        signed = message.checkpoint
        if signed is not None and self._cosigner.proves_rollback(signed):
            self._halt(
                ReplicaStatus.ROLLED_BACK,
                f"a peer has this node's signature on checkpoint {signed.height}, but the store "
                f"has none above {self._cosigner.signed_height}",
            )
            return
        authentic = [
            promise
            for promise in promises_in(message)
            if promise.mac == self._proposals.mac(term=promise.term, index=promise.index)
        ]
        self._rollback_check.on_response(sender, authentic, self.raft, self.chain.tip.voters)

    def _halt(self, status: ReplicaStatus, detail: str) -> None:
        """Stop participating in consensus, permanently unless the software is merely outdated."""
        if self._rollback_check.set_final(status):
            self.raft.step_down()
            self._effects.emit(Alarm(status.value, detail))
            if status is ReplicaStatus.OUTDATED:
                return
            self._buffer.put(store_keys.KEY_DISABLED_MARK, status.value.encode("ascii"))
            if status.disables_key:
                self._effects.emit(ports.KeyDisabled(status.value, detail))

    def _emit_alarm(self, alarm: Alarm | None) -> None:
        if alarm is not None:
            self._effects.emit_when_durable(alarm)

    def _receive_consensus(self, sender: NodeId, message: messages.AnyMessage) -> None:
        self._peer_promises.observe(sender, message)
        if self.status is ReplicaStatus.RECOVERING and not self._may_respond(message):
            return
        if self._is_paused or not self._rollback_check.is_participating:
            return
        self.raft.step(sender, message)
        if sender != self.raft.leader or message.term != self.raft.term:
            return
        # Heartbeats do not tell: their commit index is capped at what this node has.
        if isinstance(message, messages.Append):
            position = message.term, message.commit or message.previous_index
            self._leader_position = max(self._leader_position, position)
            self._executor.on_appended(message.entries)
        elif isinstance(message, messages.SnapshotOffer):
            self._leader_position = max(self._leader_position, (message.term, message.index))

    def _may_respond(self, message: messages.AnyMessage) -> bool:
        """Return True if this node may respond even though its store has lost a promise."""
        match message:
            case messages.PreVoteRequest():  # a pre-vote is for the next term
                return self._rollback_check.may_vote(message.term + 1, self.raft)
            case messages.VoteRequest():
                return self._rollback_check.may_vote(message.term, self.raft)
        return not isinstance(message, messages.TimeoutNow)

    def _peers(self) -> tuple[NodeId, ...]:
        return tuple(node for node in self.members if node != self._node_id)

    def _send(self, peer: NodeId, message: PeerMessage) -> None:
        self._effects.emit(ports.Send(peer, message))
