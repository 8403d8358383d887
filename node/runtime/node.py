"""The running node: a facade over the replica, its store, its peers and the clock.

All decisions are made by the replica. `node.runtime` describes the parts that run it.
"""

import asyncio
import random
import sys
import time
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass
from threading import get_ident
from typing import Literal

import structlog

from consensus.messages import PROTOCOL_VERSION
from contracts.consortium import get_node
from contracts.state import View
from contracts.state_machine import Tip, parse_candidate, parse_tip
from ledger import store_keys
from ledger.checkpoints import Certificate
from ledger.quotas import GenerationalCache
from ledger.records import Record
from ledger.signatures import self_test, verify
from ledger.tree import TILE_ROOTS_MAX, TileRoots
from node.config import Config, replica_settings
from node.credentials.identity import is_hosted, load_genesis
from node.errors import IdentityInvalid
from node.peers import Peer, PeerLimits, PeerNetwork, RpcError
from node.peers.rpc import Part, RpcHandler
from node.replica import ports
from node.replica.chain import LedgerClock
from node.replica.errors import NodeError
from node.replica.messages import CertifiedBlocks
from node.replica.ports import Rejected
from node.replica.replica import Replica
from node.replica.rollback_guard import ReplicaStatus
from node.runtime.driver import ReplicaDriver
from node.runtime.effects import EffectExecutor
from node.runtime.key_guard import KeyGuard, replica_status
from node.runtime.metrics import Metrics
from node.runtime.notifier import Notifier
from node.runtime.peer_monitor import PeerMonitor
from node.runtime.store_writer import StoreWriter
from node.runtime.transport import ReplicaTransport
from node.storage import nonce_filter_file
from node.storage.leveldb import LevelStore, StateView, open_node_store
from node.storage.watermark import WatermarkFile
from node.system.alarms import Alarms

CONTINUATION = "continuation"
"""The method of `node.tasks.successor_ledger`."""

WHOLE_S = 1.0
"""Seconds between two looks whether this node has every block."""

THREAD_SWITCH_S = 0.0005
"""Seconds after which a thread that waits to run Python gets its turn.

A thread that has written or checked something only has to report it, and the loop waits for that.
"""

log = structlog.get_logger("concordat")

Wait = Literal["certified", "committed"]


class SystemClock:
    """The machine's wall clock."""

    def now_ms(self) -> int:
        """Return Unix time in milliseconds."""
        return time.time_ns() // 1_000_000


@dataclass(frozen=True, slots=True)
class OutcomeUnknown:
    """The outcome of a record that is not known in time. The record may still be accepted."""

    record_id: bytes


class Node:
    """One running node. Create it on the event loop, then call `start` first and `stop` last.

    Attributes:
        clock: This machine's wall clock.
        ledger_clock: The clock for record timestamps and for the ledger's rules.
        tile_roots: Cache of the roots of full Merkle tiles. Thread-safe.
        watch: Reachability and clock skew of the peers.
        events: Notifications of record outcomes and block heights.
        measures: Counters and latencies since the start.
        in_maintenance: While true, the node transfers leadership to another voter.
    """

    def __init__(self, config: Config, store: LevelStore | None = None) -> None:
        """Load the keys, the genesis and the store.

        Args:
            store: The node's store, if it is already open.

        Raises:
            NodeError: The keys or the store are unusable.
            LedgerError: The genesis file is invalid.
        """
        self_test()
        self.config = config
        keys_folder = config.path(config.node.keys)
        self._keys = KeyGuard(keys_folder)
        self.identity = self._keys.load_identity()
        self.genesis = load_genesis(config.path(config.node.genesis))
        self.ledger_id = self.genesis.ledger_id
        self.department = config.node.department
        self.clock = SystemClock()
        self.store = store or open_node_store(config.path(config.node.data), keys=keys_folder)
        self.tile_roots: TileRoots = GenerationalCache(TILE_ROOTS_MAX)
        self._watermark = WatermarkFile(keys_folder / "watermark")
        self.alarms = Alarms()
        self.measures = Metrics()
        self.in_maintenance = False
        self._thread = get_ident()
        try:
            self.replica = self._open_replica()
            self._check_membership()
        except BaseException:
            self.store.close()
            self._watermark.close()
            raise
        self.ledger_clock = LedgerClock(self.clock, self.replica.chain)
        self.watch = PeerMonitor(
            self.replica,
            self.alarms,
            self.clock,
            clock_tolerance_ms=config.rpc.clock_tolerance_ms,
        )
        writer = StoreWriter(self.store, self._watermark, self.measures)
        election_s = config.rpc.election_ticks * config.rpc.tick_ms / 1000
        self._driver: ReplicaDriver = ReplicaDriver(
            self.replica,
            tick_ms=config.rpc.tick_ms,
            run_effects=lambda: self._effects.run(),
            check_clocks=self.watch.look,
            must_abdicate=lambda: writer.pending_s > election_s,  # the disk has stalled (R47)
            must_hand_over=lambda: self.in_maintenance and self.leads_others,
        )
        self.events = Notifier(
            height=self.replica.durable_height,
            certified_height=0 if self.certificate is None else self.certificate.height,
            on_wait=self._driver.certify_at_once,
        )
        self._transport = ReplicaTransport(
            self.replica, self._driver, self.watch, list_peers=self._peers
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

    async def start(
        self, handlers: Mapping[str, RpcHandler], *, always: Mapping[str, RpcHandler] | None = None
    ) -> None:
        """Listen, dial and tick. Raises Unavailable if the peers' port is taken.

        always: handlers that answer also once this node's key is spent.
        """
        self._effects.start()
        sys.setswitchinterval(THREAD_SWITCH_S)
        network = PeerNetwork(
            ledger_id=self.ledger_id,
            node_id=self.identity.node_id,
            tls_seed=self.identity.tls_seed,
            listen=self.config.rpc.listen,
            peers=self._peers(),
            on_message=self._transport.on_message,
            on_connected=self._transport.on_connected,
            on_problem=self._transport.on_problem,
            on_missing=self.watch.missing,
            on_time=self.watch.told_time,
            now_ms=self.clock.now_ms,
            handlers={
                **{name: self._while_serving(handler) for name, handler in handlers.items()},
                **(always or {}),
            },
            limits=PeerLimits(
                queue_messages_max=self.config.rpc.queue_messages_max,
                queue_bytes_max=self.config.rpc.queue_bytes_max,
            ),
            version=min(self.config.rpc.protocol_version, PROTOCOL_VERSION),
            address=self.config.rpc.address or None,
            earlier={file.ledger_id: CONTINUATION for file in self.genesis.lineage[:-1]},
        )
        await self._transport.start(network)
        self._driver.start()
        log.info(
            "node started",
            department=self.department,
            node=self.identity.node_id.hex()[:16],
            ledger=self.ledger_id.hex()[:16],
            height=self.events.height,
            waits_for=len(self.replica.members) // 2,
        )

    async def stop(self) -> None:
        """Stop in order: hand over leadership, take no more input, wait for the write under way."""
        if self._driver.stopped:
            return
        await self._driver.hand_over(ticks_max=self.config.rpc.election_ticks + 1)
        self._driver.stop()
        self.events.stop()
        await self._transport.stop()
        await self._effects.close()
        if not self.failed.done():
            nonce_filter_file.keep(self.store, self.replica.nonces)
        self.store.close()
        self._watermark.close()
        log.info("node stopped", height=self.events.height)

    def _while_serving(self, handler: RpcHandler) -> RpcHandler:
        """Wrap a handler so that it ends as soon as this node's key is spent."""

        async def answer(sender: bytes, body: bytes) -> AsyncGenerator[Part, None]:
            chunks = handler(sender, body)
            try:
                self._check_serving()
                async for chunk in chunks:
                    self._check_serving()
                    yield chunk
            finally:
                if isinstance(chunks, AsyncGenerator):
                    await chunks.aclose()

        return answer

    def _check_serving(self) -> None:
        reason = self.out_of_service
        if reason is not None:
            raise RpcError("out-of-service", reason)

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
    def continued_by(self) -> set[bytes]:
        """Ids of the peers that claim to run a successor of this ledger."""
        return self._transport.continued_by

    def view(self) -> StateView:
        """Return the durable state, as of each read."""
        return StateView(self.store)

    def executed_view(self) -> View:
        """Return the state that this node has executed, durable or not.

        Another thread than the loop's gets the durable one: it must not touch the replica.
        """
        return self.replica.chain.view if get_ident() == self._thread else self.view()

    def tip(self) -> Tip:
        """Return the last executed, durable block and the data on which the next one builds."""
        value = self.store.get(store_keys.TIP_MARK)
        return self.replica.chain.tip if value is None else parse_tip(value)

    async def until_whole(self) -> None:
        """Wait until this node has every block. One that has joined by state lacks older ones."""
        while self.replica.blocks_missing:
            await asyncio.sleep(WHOLE_S)

    @property
    def messages_dropped(self) -> int:
        """Number of messages to peers without a connection or room, or that newer ones replaced."""
        return self._transport.messages_dropped

    @property
    def certificate(self) -> Certificate | None:
        """The newest durable certificate, or None."""
        return self.replica.certificate

    @property
    def standing(self) -> ReplicaStatus:
        """The node's standing. In a final one it serves nobody."""
        return self.replica.status

    @property
    def leads_others(self) -> bool:
        """True if this node leads, and there is another voter that could."""
        return self.replica.is_leader and len(self.tip().voters.voters) > 1

    @property
    def out_of_service(self) -> str | None:
        """Why this node serves nobody, in words for a person, or None while it serves."""
        if not self.standing.is_final:
            return None
        if self.standing is ReplicaStatus.OUTDATED:
            return "this node has to be updated: the ledger's rules are newer than its version"
        if self.standing is ReplicaStatus.SUPERSEDED:
            return "the departments continue this ledger in another one, without this node so far"
        return f"this node's key is spent ({self.standing.value}): {self._keys.reason}"

    # Inputs.

    async def submit(
        self, raw: bytes, *, wait: Wait, timeout_s: float | None
    ) -> ports.Accepted | ports.Rejected | OutcomeUnknown:
        """Bring this node's own record to the ledger and wait for its outcome.

        timeout_s: None to wait until the ledger has the record, has refused it, or can accept it no
        more, however long an outage lasts. Then the outcome is Unknown only if the node stops.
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
        """Bring records to the ledger at once and wait for their outcomes, in order.

        timeout_s: as `submit`. sender: the token of the app that brings them; "" for this node
        itself.
        """
        began_s = time.monotonic()
        self._driver.schedule_step()
        try:
            taken = [self.replica.submit(record, sender) for record in records]
        except Exception as error:
            self._driver.fail(error)
            raise
        record_ids = [each for each in taken if isinstance(each, bytes)]
        found = await self.events.outcomes(
            record_ids, certified=wait == "certified", timeout_s=timeout_s
        )
        if wait == "certified" and found:
            self.measures.certification.observe(time.monotonic() - began_s)
        outcomes = iter(found)
        return [
            each if isinstance(each, ports.Rejected) else next(outcomes) or OutcomeUnknown(each)
            for each in taken
        ]

    async def read_barrier(self, *, timeout_s: float) -> int | None:
        """Return a height that includes everything committed before the call.

        Returns None if no leader confirms it in time.
        """
        token, future = self.events.barrier()
        self._driver.feed(lambda: self.replica.read_barrier(token))
        try:
            async with asyncio.timeout(timeout_s):
                return await future
        except TimeoutError:
            return None

    def fetched(self, blocks: CertifiedBlocks) -> bool:
        """Take blocks from outside the ledger. Returns True if they are proved."""
        news = False

        def give() -> None:
            nonlocal news
            news = self.replica.on_blocks_fetched(blocks)

        self._driver.feed(give)
        return news

    def certify_at_once(self) -> None:
        """Let this node certify each block at once for a while. Safe from any thread."""
        self.failed.get_loop().call_soon_threadsafe(self._driver.certify_at_once)

    def continued(self) -> None:
        """Take no part any more, because it is proved that another ledger continues this one."""
        self._driver.feed(self.replica.on_superseded)

    def reconfigure(self, config: Config) -> None:
        """Take the settings that may change while the node runs
        (`node.config.apply_reloadable`).
        """
        self.config = config
        self._transport.update_peers()

    # Opening.

    def _open_replica(self) -> Replica:
        disabled = self._keys.check(self.store, self._watermark)
        if disabled is not None:
            self.alarms.happened(ports.Alarm(disabled, self._keys.reason))
        return Replica(
            genesis=self.genesis,
            node_id=self.identity.node_id,
            store=self.store,
            last_batch_number=self.store.batch_number,
            clock=self.clock,
            signer=self.identity,
            check=verify,
            random_ticks=random.SystemRandom().randrange,
            settings=replica_settings(self.config),
            key_disabled=None if disabled is None else replica_status(disabled),
            saved_nonces=nonce_filter_file.kept(self.store),
        )

    def _check_membership(self) -> None:
        """Check that this node belongs to its department, or to none until it is admitted.

        The ledger decides, or the genesis while there is no ledger here. Raises IdentityInvalid.
        """
        known = get_node(self.replica.chain.view, self.identity.node_id)
        if known is not None and known.department != self.department:
            raise IdentityInvalid(
                f"the ledger names this node as {known.department}'s, not {self.department}'s",
                remedy="Is this the right configuration, and the right folder of keys?",
            )
        if known is None and is_hosted(self.config):
            raise IdentityInvalid(
                f"{self.department} has no node of its own, and this folder is for its host's",
                remedy=(
                    "Name it under [hosted_departments] in the host's node.toml, and start the "
                    "host's node."
                ),
            )
        if known is None:
            log.warning(
                "this node is not a member yet",
                node=self.identity.node_id.hex(),
                remedy="have its enrolment proposed: `concordat consortium propose`",
            )

    def _peers(self) -> list[Peer]:
        """Return all other members from the durable state, with the addresses configured here."""
        is_begun = self.store.get(store_keys.TIP_MARK) is not None
        view = self.view() if is_begun else self.replica.chain.view
        peers = []
        for node_id in self.replica.members:
            state = get_node(view, node_id)
            if node_id != self.identity.node_id and state is not None:
                description = state.description
                address = self.config.peers.get(node_id.hex(), description.rpc_address)
                peers.append(Peer(node_id, description.tls_key, address))
        return peers
