"""The running node: a facade over the replica, its store, its peers and the clock.

All decisions are made by the replica. `node.replication.runtime` describes the parts that run it.
"""

import asyncio
import random
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from threading import get_ident
from typing import Literal

import structlog

from contracts.consortium import RULES_SUPPORTED, get_node, get_setting
from contracts.state import View
from contracts.state_machine import Tip, parse_candidate, parse_tip
from ledger import store_keys
from ledger.checkpoints import Certificate
from ledger.quotas import GenerationalCache
from ledger.records import Record
from ledger.signatures import is_valid_signature, self_test
from ledger.state_tree import UnflushedPageCache
from ledger.tree import TILE_ROOTS_MAX, TileRoots
from ledger.types import Height, NodeId
from node.alarms import Alarm
from node.config import Config
from node.errors import (
    IdentityInvalid,
    LocalizedText,
    NodeError,
    join_localized,
)
from node.replication.credentials.identity import is_hosted, load_genesis
from node.replication.peers import Peer, PeerLimits, PeerNetwork
from node.replication.peers.frames import OTHER_RPCS_MAX
from node.replication.peers.rpc import RpcHandler
from node.replication.replica import ports
from node.replication.replica.chain import LedgerClock
from node.replication.replica.messages import CertifiedBlocks, HealthReport
from node.replication.replica.ports import Rejected
from node.replication.replica.replica import Replica
from node.replication.replica.rollback_guard import ReplicaStatus
from node.replication.runtime.catch_up import CatchUp
from node.replication.runtime.clock_guard import ClockGuard
from node.replication.runtime.driver import ReplicaDriver
from node.replication.runtime.effects import EffectExecutor
from node.replication.runtime.election_monitor import ElectionMonitor
from node.replication.runtime.key_guard import KeyGuard, replica_status
from node.replication.runtime.lag_monitor import LagMonitor
from node.replication.runtime.metrics import Metrics
from node.replication.runtime.notifier import Notifier
from node.replication.runtime.peer_monitor import PeerMonitor
from node.replication.runtime.replica_settings import replica_settings
from node.replication.runtime.store_writer import StoreWriter
from node.replication.runtime.transport import ReplicaTransport
from node.replication.storage import nonce_filter_file
from node.replication.storage.fsync_monitor import FsyncMonitor
from node.replication.storage.ledger_view import LedgerView
from node.replication.storage.leveldb import open_node_store
from node.replication.storage.watermark import WatermarkFile
from node.system.active_alarms import Alarms

SUCCESSOR_GENESIS_METHOD = "successor-genesis"
"""The RPC method that `node.replication.successor_ledger` serves."""

PING_TIMEOUTS_MAX = 3
"""Election timeouts for which a ping may go unanswered before its link counts as lost."""

THREAD_SWITCH_INTERVAL_S = 0.0005
"""The interpreter's thread switch interval, in seconds.

It is short because the event loop waits for writer and verifier threads, which need the GIL only to
report their results.
"""

log = structlog.get_logger("concordat")

Wait = Literal["certified", "committed"]


@dataclass(frozen=True, slots=True)
class OutcomeUnknown:
    """The result of a submission that timed out. The record may still be accepted."""

    record_id: bytes


def check_membership(config: Config, node_id: NodeId, view: View) -> None:
    """Check that the node belongs to the configured department, or is not a member yet.

    Membership is read from the ledger, or from the genesis while the store is empty.

    Raises:
        IdentityInvalid: The node belongs to another department, or its department is hosted.
    """
    department = config.node.department
    member = get_node(view, node_id)
    if member is not None and member.department != department:
        raise IdentityInvalid(
            f"the ledger lists this node under {member.department}, not {department}",
            remedy="Check that the configuration and the key directory belong to this node.",
        )
    if member is None and is_hosted(config):
        raise IdentityInvalid(
            f"{department} is a hosted department and has no node of its own",
            remedy=(
                "Add this directory to [hosted_departments] in the host's node.toml, and "
                "start the host's node."
            ),
        )


class Node:
    """One running node. Create it on the event loop, then call `start` first and `stop` last.

    Attributes:
        ledger_id: The current ledger's id, for signatures.
        first_ledger_id: The id for commitments and derived ids, which a successor ledger keeps.
        clock: This machine's wall clock, guarded against large forward jumps.
        clock_guard: Reports whether such a jump has put the node on hold.
        ledger_clock: The clock for record timestamps and for the ledger's rules.
        tile_roots: Cache of the roots of full Merkle tiles. Thread-safe.
        state_pages: Cache of the unflushed state pages, for proofs. Thread-safe.
        peer_monitor: Reachability and clock skew of the peers.
        catch_up: The progress while this node is behind the ledger.
        events: Notifications of record outcomes and block heights.
        metrics: Counters and latencies since the start.
        fsyncs: Recent durations of fsynced writes.
        elections: Recent leader elections.
        relays: The voters that can relay this node's records. Empty while it reaches the leader.
        in_maintenance: While true, the node transfers leadership to another voter.
    """

    def __init__(self, config: Config) -> None:
        """Load the keys, the genesis and the store.

        Raises:
            NodeError: The keys or the store are unusable.
            LedgerError: The genesis file is invalid.
        """
        self_test()
        self.config = config
        self._rules = 1
        keys_directory = config.path(config.node.keys)
        self._keys = KeyGuard(keys_directory)
        self.identity = self._keys.load_identity()
        self.genesis = load_genesis(config.path(config.node.genesis))
        self.ledger_id = self.genesis.ledger_id
        self.first_ledger_id = self.genesis.first_ledger_id
        self.department = config.node.department
        self.alarms = Alarms()
        self.clock_guard = ClockGuard(
            config,
            self.alarms,
            genesis_ms=self.genesis.genesis.created_ms,
            get_quorum_time_ms=self._get_quorum_time_ms,
        )
        self.clock = self.clock_guard.clock
        self.store = open_node_store(config.path(config.node.data), keys=keys_directory)
        self.tile_roots: TileRoots = GenerationalCache(TILE_ROOTS_MAX)
        self.state_pages = UnflushedPageCache()
        self._watermark = WatermarkFile(keys_directory / "watermark")
        self.metrics = Metrics()
        self.in_maintenance = False
        self.relays: tuple[NodeId, ...] = ()
        self._loop_thread_id = get_ident()
        try:
            self.replica = self._open_replica()
            check_membership(config, self.identity.node_id, self.replica.chain.view)
        except BaseException:
            self.store.close()
            self._watermark.close()
            raise
        self.catch_up = CatchUp(is_completed=self.store.get(store_keys.CAUGHT_UP_MARK) is not None)
        self.ledger_clock = LedgerClock(self.clock, self.replica.chain)
        self.peer_monitor = PeerMonitor(
            self.replica,
            self.alarms,
            self.clock,
            clock_tolerance_ms=config.rpc.clock_tolerance_ms,
        )
        self._assemble_runtime()

    def _assemble_runtime(self) -> None:
        config = self.config
        election_s = config.rpc.election_timeout_s
        self.fsyncs = FsyncMonitor(self.metrics.store_write, election_timeout_s=election_s)
        self.elections = ElectionMonitor(
            self.metrics.leader_changes, self.get_department, term=self.replica.raft.term
        )
        self.lag = LagMonitor(election_timeout_s=election_s)
        writer = StoreWriter(self.store, self._watermark, self.fsyncs)
        self._driver: ReplicaDriver = ReplicaDriver(
            self.replica,
            self.elections,
            tick_ms=config.rpc.tick_ms,
            run_effects=lambda: self._effects.run(),
            on_step=self._on_step,
            check_clocks=self.peer_monitor.check_clocks,
            should_pause=lambda: self.clock.is_on_hold,
            # A leader with a stalled disk executes nothing, yet its heartbeats prevent an election.
            should_step_down=lambda: writer.pending_s > election_s,
            should_transfer_leadership=lambda: self.in_maintenance and self.can_transfer_leadership,
        )
        self.events = Notifier(
            height=self.replica.durable_height,
            certified_height=0 if self.certificate is None else self.certificate.height,
            on_wait=self._driver.certify_eagerly,
        )
        self._transport = ReplicaTransport(
            self.replica,
            self._driver,
            self.peer_monitor,
            list_peers=self._list_peers,
            get_rules=lambda: self.rules,
        )
        self._effects: EffectExecutor = EffectExecutor(
            self.replica,
            self._driver,
            transport=self._transport,
            writer=writer,
            notifier=self.events,
            alarms=self.alarms,
            keys=self._keys,
        )

    # Start and stop.

    async def start(self, handlers: Mapping[str, RpcHandler]) -> None:
        """Listen on the peer port, connect to the peers and start ticking.

        Args:
            handlers: RPC handlers by method.

        Raises:
            Unavailable: The peer port is in use.
        """
        self._effects.start()
        self.fsyncs.start()
        sys.setswitchinterval(THREAD_SWITCH_INTERVAL_S)
        network = PeerNetwork(
            ledger_id=self.ledger_id,
            node_id=self.identity.node_id,
            tls_seed=self.identity.tls_seed,
            listen=self.config.rpc.listen,
            peers=self._list_peers(),
            on_message=self._transport.on_message,
            on_bulk_data=self.replica.on_bulk_data,
            on_connected=self._transport.on_connected,
            on_problem=self._transport.on_problem,
            on_unreachable=self.peer_monitor.on_unreachable,
            on_time=self.peer_monitor.on_peer_time,
            now_ms=self.peer_monitor.get_ping_time_ms,
            handlers=handlers,
            limits=PeerLimits(
                # Exchanges have their own limits, which must be reached first.
                rpc_in_flight_max=self.config.limits.exchanges_in_flight_max + OTHER_RPCS_MAX,
                queue_messages_max=self.config.rpc.queue_messages_max,
                queue_bytes_max=self.config.rpc.queue_bytes_max,
            ),
            address=self.config.rpc.address or None,
            predecessors={
                file.ledger_id: SUCCESSOR_GENESIS_METHOD for file in self.genesis.lineage[:-1]
            },
        )
        await self._transport.start(network)
        self._driver.start()
        log.info(
            "node started",
            department=self.department,
            node=self.identity.node_id.hex()[:16],
            ledger=self.ledger_id.hex()[:16],
            height=self.events.height,
            peers_needed=len(self.replica.members) // 2,
        )

    async def stop(self) -> None:
        """Shut down gracefully: transfer leadership, stop all input, finish the pending write."""
        if self._driver.stopped:
            return
        await self._driver.transfer_leadership(ticks_max=self.config.rpc.election_ticks + 1)
        self._driver.stop()
        self.events.stop()
        await self._transport.stop()
        await self._effects.close()
        self.fsyncs.stop()
        if not self.failed.done():
            nonce_filter_file.save(self.store, self.replica.nonces)
        self.store.close()
        self._watermark.close()
        log.info("node stopped", height=self.events.height)

    # Queries.

    @property
    def failed(self) -> asyncio.Future[NodeError]:
        """Resolves to the fatal error that stopped the replica, if one occurs."""
        return self._driver.failed

    @property
    def network(self) -> PeerNetwork | None:
        """The connections to the peers, or None before `start`."""
        return self._transport.network

    @property
    def peers_on_successor(self) -> set[bytes]:
        """Ids of the peers that claim to run a successor of this ledger."""
        return self._transport.peers_on_successor

    def view(self) -> LedgerView:
        """Return a live view of the durable state."""
        return LedgerView(self.store)

    def executed_view(self) -> View:
        """Return a view of the executed state, which may not be durable yet.

        Other threads must not touch the replica, so off the event loop this returns the durable
        state.
        """
        return self.replica.chain.view if get_ident() == self._loop_thread_id else self.view()

    @property
    def rules(self) -> int:
        """The rules version in force, for which everything that this node sends is encoded."""
        if self._rules < RULES_SUPPORTED:  # it only rises, so the latest needs no further reads
            self._rules = max(self._rules, get_setting(self.executed_view(), "rules"))
        return self._rules

    def get_department(self, node_id: NodeId) -> str:
        """Return the department of a node, or "" if the executed state does not list it."""
        member = get_node(self.executed_view(), node_id)
        return "" if member is None else member.department

    def tip(self) -> Tip:
        """Return the last executed, durable block and the data on which the next one builds."""
        value = self.store.get(store_keys.TIP_MARK)
        return self.replica.chain.tip if value is None else parse_tip(value)

    @property
    def has_caught_up(self) -> bool:
        """False while a new or restored node must not rely on its ledger (`runtime.catch_up`)."""
        return self.catch_up.completed.is_set()

    async def wait_until_caught_up(self) -> None:
        """Wait until `has_caught_up` is true."""
        await self.catch_up.completed.wait()

    @property
    def messages_dropped(self) -> int:
        """Number of peer messages that could not be queued or were superseded by newer ones."""
        return self._transport.messages_dropped

    @property
    def certificate(self) -> Certificate | None:
        """The newest durable certificate, or None."""
        return self.replica.certificate

    @property
    def status(self) -> ReplicaStatus:
        """The replica's status. A final status takes the node out of service."""
        return self.replica.status

    @property
    def can_transfer_leadership(self) -> bool:
        """True if this node is the leader and there is another voter to transfer leadership to."""
        return self.replica.is_leader and len(self.tip().voters.voters) > 1

    @property
    def out_of_service(self) -> str | None:
        """A human-readable reason why the node is out of service, or None if it is in service."""
        if not self.status.is_final:
            return self.clock_guard.hold_reason
        if self.status is ReplicaStatus.OUTDATED:
            return "this node must be upgraded: it does not support the ledger's rules version"
        if self.status is ReplicaStatus.SUPERSEDED:
            return (
                "this ledger has been replaced by a successor ledger that this node has not joined"
            )
        return f"this node's keys are disabled ({self.status.value}): {self._keys.reason}"

    @property
    def cut_off_reason(self) -> str | None:
        """Why this node cannot follow the leader, or None if it can (`runtime.lag_monitor`).

        An ordinary election is no reason. The sentence contains no addresses, so other members may
        see it. This is cheap enough to read for each request, on the event loop.
        """
        if self.lag.has_lost_contact:
            return self._describe_lost_contact()
        if self.has_caught_up and not self.lag.is_behind:
            return None
        if self.has_caught_up and not self.lag.blocks_behind:
            return LocalizedText("this node has not heard from the ledger's leader recently")
        return self.catch_up.describe_progress()

    @property
    def follows_ledger(self) -> bool:
        """True if new certified blocks reach this node, from the leader or from another member."""
        return self.has_caught_up and (self.lag.is_synced_with_peer or self.cut_off_reason is None)

    def _describe_lost_contact(self) -> str:
        network = self.network
        if network is not None:
            if network.connected and not network.inbound_peers:
                return LocalizedText("this node reaches other nodes, but none reaches it")
            voters = set().union(*self.replica.chain.tip.voters.sets())
            silent = (voter for voter in voters if not network.is_responsive(voter))
            names = {self.get_department(voter) for voter in silent}
            if names:
                return LocalizedText(
                    "this node has no contact with a leader; unreachable voters: %(names)s",
                    names=join_localized(sorted(names)),
                )
        return LocalizedText("this node has not heard from the ledger's leader recently")

    def _on_step(self) -> None:
        self._observe_lag()
        health = HealthReport(
            reaches_leader=not self.lag.has_lost_contact,
            is_ready=not (self.in_maintenance or self.status.is_final or self.cut_off_reason),
            has_slow_disk=self.fsyncs.has_slow_disk,
        )
        self.peer_monitor.on_health_report(self.identity.node_id, health)
        self._transport.report_health(health)
        relays = () if health.reaches_leader else self._list_relays()
        if relays != self.relays:
            self.relays = relays
            self._driver.feed(lambda: self.replica.set_relays(relays))

    def _list_relays(self) -> tuple[NodeId, ...]:
        return tuple(
            voter
            for voter in self.replica.chain.tip.voters.voters
            if self._has_link(voter) and self.peer_monitor.get_health(voter).reaches_leader
        )

    def _has_link(self, peer: NodeId) -> bool:
        timeout_s = PING_TIMEOUTS_MAX * self.config.rpc.election_timeout_s
        return self.network is not None and self.network.answers_pings(peer, timeout_s=timeout_s)

    def _observe_lag(self) -> None:
        # Hearing the leader is not enough: records travel on this node's own connection to it.
        leader = self.replica.raft.leader
        has_contact = self.replica.is_leader or (leader is not None and self._has_link(leader))
        self.catch_up.observe(
            height=self.replica.durable_height, known_height=self.replica.known_height
        )
        self.lag.observe(
            height=self.replica.durable_height,
            leader_height=self.replica.leader_height if has_contact else None,
        )

    def _get_quorum_time_ms(self) -> int:
        """Return the latest Unix time that a certified block or a quorum's clocks have reached."""
        time_ms = self.peer_monitor.get_quorum_time_ms()
        chain, height = self.replica.chain, Height(self.events.certified_height)
        if height > 0:
            time_ms = max(time_ms, chain.header(height).time_ms)
        return time_ms

    # Inputs.

    async def submit(
        self, raw: bytes, *, wait: Wait, timeout_s: float | None
    ) -> ports.Accepted | ports.Rejected | OutcomeUnknown:
        """Submit a serialized record on this node's own behalf, and wait for its outcome.

        Args:
            timeout_s: With None, wait through any outage until the record is accepted, rejected or
                expired. The result is then `OutcomeUnknown` only if the node stops.
        """
        parsed = parse_candidate(raw)
        if parsed.record is None:
            return Rejected("malformed-record", parsed.parse_error)
        [outcome] = await self.submit_all([parsed.record], wait=wait, timeout_s=timeout_s)
        return outcome

    async def submit_all(
        self,
        records: Sequence[Record],
        *,
        wait: Wait,
        timeout_s: float | None,
        sender: str = "",
    ) -> list[ports.Accepted | ports.Rejected | OutcomeUnknown]:
        """Submit several records together, and return their outcomes in the same order.

        Args:
            timeout_s: As for `submit`.
            sender: Identifies the submitting application's token. Empty for the node itself.
        """
        started_s = time.monotonic()
        self._driver.schedule_step()
        try:
            submitted = [self.replica.submit(record, sender) for record in records]
        except Exception as error:
            self._driver.fail(error)
            raise
        record_ids = [result for result in submitted if isinstance(result, bytes)]
        settled = await self.events.wait_for_outcomes(
            record_ids, certified=wait == "certified", timeout_s=timeout_s
        )
        if wait == "certified" and settled:
            self.metrics.certification.observe(time.monotonic() - started_s)
        outcomes = iter(settled)
        return [
            result
            if isinstance(result, ports.Rejected)
            else next(outcomes) or OutcomeUnknown(result)
            for result in submitted
        ]

    async def read_barrier(self, *, timeout_s: float) -> int | None:
        """Return a height that includes everything committed before the call.

        Returns None if no leader confirms it in time.
        """
        request_id, future = self.events.create_barrier()
        self._driver.feed(lambda: self.replica.read_barrier(request_id))
        try:
            async with asyncio.timeout(timeout_s):
                return await future
        except TimeoutError:
            return None

    async def certified_barrier(self, *, timeout_s: float) -> bool:
        """Wait until all committed records are certified at this node. Return False on timeout."""
        height = await self.read_barrier(timeout_s=timeout_s)
        if height is None:
            return False
        with suppress(TimeoutError):
            heights = self.events.heights(height - 1, certified=True)
            async with asyncio.timeout(timeout_s), aclosing(heights):
                await anext(heights, None)
        return self.events.certified_height >= height

    def on_blocks_fetched(self, blocks: CertifiedBlocks) -> bool:
        """Pass blocks that were fetched by RPC to the replica. Return True if they are valid."""
        accepted = False

        def deliver() -> None:
            nonlocal accepted
            accepted = self.replica.on_blocks_fetched(blocks)

        self._driver.feed(deliver)
        return accepted

    def certify_eagerly(self) -> None:
        """Make the node certify each block immediately for a while. Thread-safe."""
        self.failed.get_loop().call_soon_threadsafe(self._driver.certify_eagerly)

    def mark_caught_up(self) -> None:
        """Start serving from the ledger, now and after every restart."""
        self._driver.feed(self.replica.on_caught_up)
        self.catch_up.completed.set()

    def mark_superseded(self) -> None:
        """Take the node out of service, because a successor ledger has been verified."""
        self._driver.feed(self.replica.on_superseded)

    def reconfigure(self, config: Config) -> None:
        """Apply a reloaded configuration (see `node.config.apply_reloadable`)."""
        self.config = config
        self._transport.update_peers()

    # Initialization.

    def _open_replica(self) -> Replica:
        disabled = self._keys.disable_if_rolled_back(self.store, self._watermark)
        if disabled is not None:
            self.alarms.record_event(Alarm(disabled, self._keys.reason))
        return Replica(
            genesis=self.genesis,
            node_id=self.identity.node_id,
            store=self.store,
            last_batch_number=self.store.batch_number,
            clock=self.clock,
            signer=self.identity,
            is_valid_signature=is_valid_signature,
            random_ticks=random.SystemRandom().randrange,
            settings=replica_settings(self.config),
            key_disabled=None if disabled is None else replica_status(disabled),
            saved_nonces=nonce_filter_file.load(self.store),
        )

    def _list_peers(self) -> list[Peer]:
        """Return the other members from the durable state, with `[peers]` address overrides."""
        has_blocks = self.store.get(store_keys.TIP_MARK) is not None
        view = self.view() if has_blocks else self.replica.chain.view
        peers = []
        for node_id in self.replica.members:
            state = get_node(view, node_id)
            if node_id != self.identity.node_id and state is not None:
                description = state.description
                address = self.config.peers.get(node_id.hex(), description.rpc_address)
                peers.append(Peer(node_id, description.tls_key, address))
        return peers
