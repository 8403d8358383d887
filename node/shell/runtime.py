"""The running node: the replica, its store, its peers and the clock, joined on one event loop.

It decides nothing. It feeds inputs to the replica and carries out its effects. One thread writes
batches, others check signatures, and messages are queued for peers. A failed write ends the node,
because nobody knows what the disk then holds (R42).
"""

import asyncio
import random
import sys
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from threading import get_ident
from typing import Literal, TypeAlias

import structlog
from prometheus_client import CollectorRegistry, Counter, Histogram, disable_created_metrics

from consensus.messages import PROTOCOL_VERSION
from consensus.types import LogBroken
from contracts.consortium import node
from contracts.machine import Tip, candidate, parse_tip
from contracts.state import View
from ledger import store_keys
from ledger.bounded import Recent
from ledger.checkpoints import Certificate
from ledger.codec import encode
from ledger.errors import LedgerError, Malformed
from ledger.records import Record
from ledger.signatures import self_test, verify
from ledger.tree import TILE_ROOTS_MAX, TileRoots
from node.config import Config, replica_settings
from node.errors import IdentityInvalid, InternalFault, StoreBehind
from node.peers import Peer, PeerLimits, PeerNetwork, RpcError
from node.peers.rpc import Part, RpcHandler
from node.replica import ports
from node.replica.chain import LedgerClock
from node.replica.errors import NodeError, StoreCorrupt
from node.replica.messages import PEER_MESSAGE, CertifiedBlocks, stale_kind
from node.replica.ports import Accepted, Rejected
from node.replica.replica import Replica
from node.replica.standing import Standing
from node.shell.checking import Checker, Results
from node.shell.identity import (
    Identity,
    destroy_keys,
    is_hosted,
    load_genesis,
    load_identity,
    mark_spent,
    read_spent,
)
from node.shell.logs import LineLimit
from node.shell.store import kept_nonces
from node.shell.store.leveldb import (
    BatchWriter,
    LevelStore,
    StateView,
    WatermarkFile,
    check_store,
    open_node_store,
)
from node.shell.watching import Alarms, Watch

# Coroutines wait here for outcomes of records, for heights and for confirmed reads.

Outcome: TypeAlias = Accepted | Rejected


@dataclass(slots=True, eq=False)
class _Waiter:
    future: asyncio.Future[Outcome | None]
    certified: bool


class Events:
    """The replica's news, for coroutines to await. All of it is durable."""

    def __init__(
        self, *, height: int, certified_height: int, on_wait: Callable[[], None] = lambda: None
    ) -> None:
        """on_wait(): called when a coroutine begins to wait for a certificate, and for each block
        without one while it waits.
        """
        self._on_wait = on_wait
        self.height = height
        self.certified_height = certified_height
        self._waiting: dict[bytes, list[_Waiter]] = {}
        self._uncertified: deque[tuple[Accepted, asyncio.Future[Outcome | None]]] = deque()
        self._barriers: dict[int, asyncio.Future[int | None]] = {}
        self._risen: dict[bool, asyncio.Event] = {}
        self._next_barrier = 1
        self.stopping = False
        self.on_request: list[Callable[[int, int], None]] = []

    async def outcomes(
        self, record_ids: Sequence[bytes], *, certified: bool, timeout_s: float | None
    ) -> list[Outcome | None]:
        """Wait for each record's outcome. Returns None for each that is not known in time.

        Several callers may wait for one record. certified: wait until accepted records are
        certified. timeout_s: None for no limit; then an outcome is None only if the node stops.
        """
        if self.stopping:
            return [None] * len(record_ids)
        loop = asyncio.get_running_loop()
        waiters = [_Waiter(loop.create_future(), certified) for _ in record_ids]
        for record_id, waiter in zip(record_ids, waiters, strict=True):
            self._waiting.setdefault(record_id, []).append(waiter)
        timer = None if timeout_s is None else loop.call_later(timeout_s, _give_up, waiters)
        try:
            return [await waiter.future for waiter in waiters]
        finally:
            if timer is not None:
                timer.cancel()
            for record_id, waiter in zip(record_ids, waiters, strict=True):
                others = self._waiting.get(record_id)
                if others is not None and waiter in others:
                    others.remove(waiter)
                    if not others:
                        del self._waiting[record_id]

    def settled(self, record_id: bytes, outcome: Outcome) -> None:
        """Give a record's outcome to its waiters."""
        for waiter in self._waiting.pop(record_id, ()):
            if (
                waiter.certified
                and isinstance(outcome, Accepted)
                and outcome.height > self.certified_height
            ):
                self._uncertified.append((outcome, waiter.future))
                while self._uncertified and self._uncertified[0][1].done():
                    self._uncertified.popleft()
                self._on_wait()
            else:
                _settle(waiter.future, outcome)

    def barrier(self) -> tuple[int, asyncio.Future[int | None]]:
        """Return a token for a read barrier, and a future of its height (None: not confirmed)."""
        token = self._next_barrier
        self._next_barrier += 1
        future: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()
        if self.stopping:
            future.set_result(None)
        else:
            self._barriers[token] = future
        return token, future

    def barrier_ready(self, token: int, height: int | None) -> None:
        """Let a read run at `height`. None: there was nobody to confirm it."""
        future = self._barriers.pop(token, None)
        if future is not None and not future.done():
            future.set_result(height)

    def executed(self, height: int) -> None:
        """Report that blocks up to `height` are durable here."""
        self.height = height
        if height > self.certified_height and (self._uncertified or True in self._risen):
            self._on_wait()
        self._wake(certified=False)

    def requested(self, first: int, last: int) -> None:
        """Tell each of `on_request` that the durable blocks first … last may request a grant."""
        for hear in self.on_request:
            hear(first, last)

    def certified(self, height: int) -> None:
        """Report that blocks up to `height` are certified."""
        self.certified_height = max(height, self.certified_height)
        for _ in range(len(self._uncertified)):
            outcome, future = self._uncertified.popleft()
            if outcome.height <= self.certified_height:
                _settle(future, outcome)
            elif not future.done():
                self._uncertified.append((outcome, future))
        self._wake(certified=True)

    def stop(self) -> None:
        """Release all waiters, because the node stops. Unknown outcomes stay unknown."""
        self.stopping = True
        for waiters in self._waiting.values():
            for waiter in waiters:
                _settle(waiter.future, None)
        for _, future in self._uncertified:
            _settle(future, None)
        for barrier in self._barriers.values():
            if not barrier.done():
                barrier.set_result(None)
        for certified in (False, True):
            self._wake(certified=certified)

    async def heights(self, after: int, *, certified: bool) -> AsyncGenerator[int, None]:
        """Yield the newest height each time that it has grown above `after`.

        certified: of certified blocks.
        """
        seen = after
        while not self.stopping:
            height = self.certified_height if certified else self.height
            if height > seen:
                seen = height
                yield height
            else:
                if certified:
                    self._on_wait()
                await self._risen.setdefault(certified, asyncio.Event()).wait()

    def _wake(self, *, certified: bool) -> None:
        risen = self._risen.pop(certified, None)
        if risen is not None:
            risen.set()


def _give_up(waiters: Sequence[_Waiter]) -> None:
    for waiter in waiters:
        _settle(waiter.future, None)


def _settle(future: asyncio.Future[Outcome | None], outcome: Outcome | None) -> None:
    if not future.done():
        future.set_result(outcome)


FINAL_STANDINGS = tuple(standing.value for standing in Standing if standing.spends_key)

CONTINUATION = "continuation"
"""The method of `node.shell.continued`."""

LOOK_TICKS = 20
"""Ticks between two comparisons of the clocks of this node, its peers and the ledger."""

WHOLE_S = 1.0
"""Seconds between two looks whether this node has every block."""

PREPARED_KEYS_MAX = 128
"""Limit of keys in a batch that the loop prepares. The writing thread prepares larger ones."""

SMALL_KEYS_MAX = 64
"""Limit of keys in a batch that the loop may write itself.

A larger one comes from several records at once, when the loop has other work meanwhile.
"""

THREAD_SWITCH_S = 0.0005
"""Seconds after which a thread that waits to run Python gets its turn.

A thread that has written or checked something only has to report it, and the loop waits for that.
"""

log = structlog.get_logger("concordat")

Wait = Literal["certified", "committed"]


# Counters and latencies of one node, for Prometheus.
#
# Each takes a microsecond or two, so the event loop can count every request. Labels have few
# values: kinds of requests, classes of status codes, and the datasets that have a source here.


SECONDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)
"""Upper bounds of the histograms' buckets, in seconds."""

disable_created_metrics()  # type: ignore[no-untyped-call] # a time beside each value, which nobody reads


class Measures:
    """The counters and histograms of one node. Safe from any thread."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()

        def seconds(name: str, meaning: str, *labels: str) -> Histogram:
            name = f"concordat_{name}_seconds"
            return Histogram(name, meaning, labels, buckets=SECONDS, registry=self.registry)

        self.requests = seconds(
            "http_request", "Time to answer an app's request, without event streams", "kind", "code"
        )
        self.certification = seconds(
            "certification", "Time from taking records to knowing that they are certified"
        )
        self.store_write = seconds("store_write", "Time of a synced write to the ledger's store")
        self.source_read = seconds(
            "source_read", "Time to read a source for an exchange", "dataset"
        )
        self.source_errors = Counter(
            "concordat_source_errors",
            "Reads for exchanges that a source has failed",
            ("dataset",),
            registry=self.registry,
        )
        self._known: dict[tuple[str, str], Histogram] = {}

    def answered(self, kind: str, code: str, seconds: float) -> None:
        """Count an answer to an app. code: the class of its status, as "2xx"."""
        place = (kind, code)
        known = self._known.get(place)
        if known is None:  # a look-up by labels takes longer than the rest
            known = self._known[place] = self.requests.labels(kind, code)
        known.observe(seconds)


class SystemClock:
    """The machine's wall clock."""

    def now_ms(self) -> int:
        """Return Unix time in milliseconds."""
        return time.time_ns() // 1_000_000


@dataclass(frozen=True, slots=True)
class Unknown:
    """The outcome of a record that is not known in time. The record may still be accepted."""

    record_id: bytes


class Node:
    """One running node. Call `start` first and `stop` last. `failed` is set if it ended itself.

    clock: this machine's. ledger_clock: dates records and judges the ledger's rules.

    tile_roots: roots of the ledger's full tiles that proofs have met. Safe from any thread.

    measures: counters and latencies since the start. continued_by: peers that say that their ledger
    continues this node's (`node.shell.continued`).
    """

    def __init__(self, config: Config, store: LevelStore | None = None) -> None:
        """Load keys, genesis and store. Raises NodeError and LedgerError with a remedy.

        store: the node's, if it is open already.
        """
        self_test()
        self.config = config
        self._keys = config.path(config.node.keys)
        try:
            self.identity: Identity = load_identity(self._keys)
        finally:
            if (read_spent(self._keys) or ("",))[0] == Standing.RETIRED.value:
                with suppress(OSError):  # it may have been killed before it had done so
                    destroy_keys(self._keys)
        self.genesis = load_genesis(config.path(config.node.genesis))
        self.ledger_id = self.genesis.ledger_id
        self.department = config.node.department
        self.clock = SystemClock()
        self.store = store or open_node_store(config.path(config.node.data), keys=self._keys)
        self.tile_roots: TileRoots = Recent(TILE_ROOTS_MAX)
        self._watermark = WatermarkFile(self._keys / "watermark")
        self.alarms = Alarms()
        self.measures = Measures()
        self._spent_detail = ""
        try:
            self.replica = self._open()
            self._check_membership()
        except BaseException:
            self.store.close()
            self._watermark.close()
            raise
        self.ledger_clock = LedgerClock(self.clock, self.replica.chain)
        self.watch = Watch(
            self.replica,
            self.alarms,
            self.clock,
            clock_tolerance_ms=config.rpc.clock_tolerance_ms,
        )
        self.events = Events(
            height=self.replica.durable_height,
            certified_height=0
            if self.replica.certificate is None
            else self.replica.certificate.height,
            on_wait=self._certify_at_once,
        )
        self.failed: asyncio.Future[NodeError] | None = None
        self.continued_by: set[bytes] = set()
        self._messages_unsent = 0
        self._peer_lines = LineLimit()
        self._writer = BatchWriter()
        self._checker = Checker(self._checked, failed=self._fail)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._turn_due = False
        self._checks_wait = False
        self._encoded: tuple[object, bytes] = (None, b"")
        self._ticker: asyncio.TimerHandle | None = None
        self._thread = get_ident()
        self._ticked_s = 0.0
        self._ticks = 0
        self._rests = False
        self.in_maintenance = False
        self._write_began: float | None = None
        self._stopped = False
        self.network: PeerNetwork | None = None

    # Start and stop.

    async def start(
        self, handlers: Mapping[str, RpcHandler], *, always: Mapping[str, RpcHandler] | None = None
    ) -> None:
        """Listen, dial and tick. Raises Unavailable if the peers' port is taken.

        always: handlers that answer also once this node's key is spent.
        """
        self._loop = asyncio.get_running_loop()
        self._writer.start(self._loop, self._persisted)
        sys.setswitchinterval(THREAD_SWITCH_S)
        self.failed = self._loop.create_future()
        self.network = PeerNetwork(
            ledger_id=self.ledger_id,
            node_id=self.identity.node_id,
            tls_seed=self.identity.tls_seed,
            listen=self.config.rpc.listen,
            peers=self._peers(),
            on_message=self._message,
            on_connected=self._connected,
            on_problem=self._problem,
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
        await self.network.start()
        self._ticked_s = self._loop.time()
        self._plan_tick()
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
        if self._stopped:
            return
        await self._hand_over()
        self._stopped = True
        self.events.stop()
        if self._ticker is not None:
            self._ticker.cancel()
        if self.network is not None:
            await self.network.stop()
        await asyncio.to_thread(self._writer.close)
        self._checker.close()
        if self.failed is None or not self.failed.done():
            kept_nonces.keep(self.store, self.replica.nonces)
        self.store.close()
        self._watermark.close()
        log.info("node stopped", height=self.events.height)

    async def _hand_over(self) -> None:
        """Hand leadership to another voter, for at most as long as an election takes."""
        if self._ticker is None or (self.failed is not None and self.failed.done()):
            return
        for _ in range(self.config.rpc.election_ticks + 1):
            self._input(self.replica.hand_over)
            if not self.replica.leads:
                break
            await asyncio.sleep(self.config.rpc.tick_ms / 1000)
        await asyncio.sleep(0)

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

    # Questions of the rest of the node.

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
        return self._messages_unsent + (0 if self.network is None else self.network.superseded)

    @property
    def certificate(self) -> Certificate | None:
        """The newest durable certificate, or None."""
        return self.replica.certificate

    @property
    def standing(self) -> Standing:
        """The node's standing. In a final one it serves nobody."""
        return self.replica.standing

    @property
    def leads_others(self) -> bool:
        """True if this node leads, and there is another voter that could."""
        return self.replica.leads and len(self.tip().voters.voters) > 1

    @property
    def out_of_service(self) -> str | None:
        """Why this node serves nobody, in words for a person, or None while it serves."""
        if not self.standing.is_final:
            return None
        if self.standing is Standing.OUTDATED:
            return "this node has to be updated: the ledger's rules are newer than its version"
        if self.standing is Standing.CONTINUED:
            return "the departments continue this ledger in another one, without this node so far"
        return f"this node's key is spent ({self.standing.value}): {self._spent_detail}"

    async def submit(
        self, raw: bytes, *, wait: Wait, timeout_s: float | None
    ) -> ports.Accepted | ports.Rejected | Unknown:
        """Bring this node's own record to the ledger and wait for its outcome.

        timeout_s: None to wait until the ledger has the record, has refused it, or can accept it no
        more, however long an outage lasts. Then the outcome is Unknown only if the node stops.
        """
        parsed = candidate(raw)
        if parsed.record is None:
            return Rejected("malformed-record", parsed.fault)
        [outcome] = await self.submit_all([parsed.record], wait=wait, timeout_s=timeout_s)
        return outcome

    async def submit_all(
        self,
        records: Sequence[Record],
        *,
        wait: Wait,
        timeout_s: float | None,
        sender: str = "",
    ) -> list[ports.Accepted | ports.Rejected | Unknown]:
        """Bring records to the ledger at once and wait for their outcomes, in order.

        timeout_s: as `submit`. sender: the token of the app that brings them; "" for this node
        itself.
        """
        began_s = time.monotonic()
        self._take_turn_soon()
        try:
            taken = [self.replica.submit(record, sender) for record in records]
        except Exception as error:
            self._fail(error)
            raise
        record_ids = [each for each in taken if isinstance(each, bytes)]
        found = await self.events.outcomes(
            record_ids, certified=wait == "certified", timeout_s=timeout_s
        )
        if wait == "certified" and found:
            self.measures.certification.observe(time.monotonic() - began_s)
        outcomes = iter(found)
        return [
            each if isinstance(each, ports.Rejected) else next(outcomes) or Unknown(each)
            for each in taken
        ]

    async def read_barrier(self, *, timeout_s: float) -> int | None:
        """Return a height that includes everything committed before the call.

        Returns None if no leader confirms it in time.
        """
        token, future = self.events.barrier()
        self._input(lambda: self.replica.read_barrier(token))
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
            news = self.replica.fetched(blocks)

        self._input(give)
        return news

    def certify_at_once(self) -> None:
        """Let this node certify each block at once for a while. Safe from any thread."""
        assert self._loop is not None, "the node has been started"
        self._loop.call_soon_threadsafe(self._certify_at_once)

    def _certify_at_once(self) -> None:
        if self._rests or not self.replica.certifies_at_once:  # its ticks may come late
            self._input(self.replica.certify_at_once)

    def continued(self) -> None:
        """Take no part any more, because it is proved that another ledger continues this one."""
        self._input(self.replica.continued)

    def reconfigure(self, config: Config) -> None:
        """Take the settings that may change while the node runs (`node.config.renewed`)."""
        assert self.network is not None, "the node has been started"
        self.config = config
        self.network.update(self._peers())

    # Effects.

    def _carry_out(self) -> None:
        """Carry out the replica's effects, and those that follow from them.

        First come those for which others wait: messages, and the write on which answers depend.
        Signature checks wait for the turn after a write, but not twice.
        Invariant: while a turn is due, the replica is held, so that all inputs share that turn.
        """
        assert self.network is not None, "the node has been started"
        while True:
            for effect in self.replica.effects():
                self._do(effect)
            self.network.write_out()
            if self._writer.go() and not self._checks_wait:
                self._checks_wait = self._checker.is_asked
                return
            self._checks_wait = False
            results = self._checker.begin()
            if self._turn_due or not results:
                self._give(results)
                return
            self.replica.hold()
            self._give(results)
            self.replica.release()

    def _do(self, effect: ports.Effect) -> None:
        match effect:
            case ports.Send():
                assert self.network is not None
                kind, can_wait = stale_kind(effect.message), self.replica.can_wait(effect)
                data = self._bytes_of(effect.message)
                if not self.network.queue(effect.peer, data, kind, can_wait=can_wait):
                    self._messages_unsent += 1
            case ports.Persist():
                self._persist(effect.batch)
            case ports.Verify():
                self._checker.ask(effect)
            case ports.Settled():
                self.events.settled(effect.record_id, effect.outcome)
            case ports.Executed():
                self.events.executed(effect.last)
                if self.replica.chain.requested_height >= effect.first:
                    self.events.requested(effect.first, effect.last)
            case ports.Certified():
                self.events.certified(effect.height)
            case ports.BarrierReady():
                self.events.barrier_ready(effect.token, effect.height)
            case ports.Alarm():
                self.alarms.happened(effect)
            case ports.MembersChanged():
                assert self.network is not None
                self.network.update(self._peers())
                self.watch.members_changed(set(self.replica.members))
            case ports.KeySpent():
                self._spent_detail = effect.detail
                mark_spent(self._keys, standing=effect.standing, detail=effect.detail)
                if effect.standing == Standing.RETIRED.value:
                    destroy_keys(self._keys)

    def _bytes_of(self, message: object) -> bytes:
        """Return the message's bytes. A message to several peers in a row is encoded once."""
        if self._encoded[0] is not message:
            self._encoded = (message, encode(message))
        return self._encoded[1]

    def _persist(self, batch: ports.Batch) -> None:
        assert self._loop is not None
        self._write_began = self._loop.time()
        keys = len(batch.puts) + len(batch.deletes)
        if keys <= PREPARED_KEYS_MAX:
            write = self.store.prepare(batch)
        else:
            write = partial(self.store.write, batch)

        def durably() -> None:
            write()
            self._watermark.write(batch.watermark)

        self._writer.begin(batch.number, durably, small=keys <= SMALL_KEYS_MAX)

    def _persisted(self, number: int, error: BaseException | None) -> None:
        assert self._loop is not None
        if self._write_began is not None:
            self.measures.store_write.observe(self._loop.time() - self._write_began)
        self._write_began = None
        if error is not None:
            self._fail(error)
        else:
            self._input(partial(self.replica.persisted, number))

    def _checked(self, results: Results) -> None:
        self._input(lambda: self._give(results))

    def _give(self, results: Results) -> None:
        for question, valid in results:
            self.replica.verified(question, valid)

    # Inputs.

    def _input(self, give: Callable[[], None]) -> None:
        """Give the replica an input. A turn follows."""
        if self._stopped or (self.failed is not None and self.failed.done()):
            return
        self._take_turn_soon()
        try:
            give()
        except Exception as error:  # noqa: BLE001 - the replica may have been left half way
            self._fail(error)

    def _take_turn_soon(self) -> None:
        """Plan one turn for all inputs of this iteration of the loop."""
        if not self._turn_due:
            assert self._loop is not None
            self._turn_due = True
            self.replica.hold()
            self._loop.call_soon(self._take_turn)
            if self._rests:
                self._count_ticks()

    def _take_turn(self) -> None:
        self._turn_due = False
        if self._stopped or (self.failed is not None and self.failed.done()):
            return
        try:
            self.replica.release()
            self._carry_out()
            if self._rests:
                self._plan_tick()
            if self.replica.has_more:
                self._take_turn_soon()
        except Exception as error:  # noqa: BLE001 - the replica may have been left half way
            self._fail(error)

    def _message(self, sender: bytes, payload: bytes) -> None:
        try:
            message = PEER_MESSAGE.decode(payload)
        except Malformed as error:
            self._problem("malformed", str(error), sender)
            return
        self._input(partial(self.replica.receive, sender, message))

    def _connected(self, peer: bytes, version: int) -> None:
        self.continued_by.discard(peer)  # it is of this ledger
        self._log_of(peer, log.info, "peer connected", version=version)
        self.watch.reached(peer)
        self._input(lambda: self.replica.connected(peer, version))

    def _problem(self, code: str, detail: str, peer: bytes) -> None:
        if code == "ledger-continued":
            self.continued_by.add(peer)
        self._log_of(peer, log.warning, "peer problem", code=code, detail=detail)

    def _log_of(
        self, peer: bytes, write: Callable[..., None], event: str, **details: object
    ) -> None:
        """Log an event that a peer causes, within the peer's share of lines."""
        assert self._loop is not None
        left_out = self._peer_lines.left_out(peer, now_s=self._loop.time())
        if left_out is not None:
            write(event, peer=peer.hex()[:16], lines_left_out=left_out, **details)

    # Time: the replica gets a tick for each period. An idle node wakes up for several at a time,
    # because a wake-up takes longer than the ticks. Any other input comes after those that are due.

    def _plan_tick(self) -> None:
        """Plan the next tick. A timer costs an idle node less than a task that sleeps and wakes."""
        assert self._loop is not None
        if self._ticker is not None:
            self._ticker.cancel()
        rest = self.replica.rest_ticks
        self._rests = rest > 0
        due_s = self._ticked_s + (1 + rest) * self.config.rpc.tick_ms / 1000
        self._ticker = self._loop.call_at(due_s, self._tick)

    def _tick(self) -> None:
        """Let time pass, and take the replica's turn at once unless one is planned already."""
        if self._disk_stalls():
            self._input(self.replica.abdicate)
        planned = self._turn_due
        if not planned:
            self._turn_due = True
            self.replica.hold()
        self._count_ticks()
        if self.in_maintenance and self.leads_others:
            self._input(self.replica.hand_over)
        if not planned:
            self._rests = False
            self._take_turn()
        self._plan_tick()

    def _count_ticks(self) -> None:
        """Give the replica the ticks that have passed.

        A process that stood still counts fewer. Else it would stand for election before it hears
        its leader.
        """
        assert self._loop is not None
        now_s, period_s = self._loop.time(), self.config.rpc.tick_ms / 1000
        passed = int((now_s - self._ticked_s) / period_s + 0.1)  # a timer may be a bit early
        self._ticked_s += passed * period_s
        rest = self.replica.rest_ticks
        if passed > 2 + rest:
            passed, self._ticked_s = max(2, rest), now_s
        for _ in range(passed):
            self._input(self.replica.tick)
            self._ticks += 1
            if self._ticks % LOOK_TICKS == 0:
                self.watch.look()

    def _disk_stalls(self) -> bool:
        """Return True if a write takes longer than an election. Such a node must not lead (R47)."""
        assert self._loop is not None
        if self._write_began is None:
            return False
        patience_s = self.config.rpc.election_ticks * self.config.rpc.tick_ms / 1000
        return self._loop.time() - self._write_began > patience_s

    def _fail(self, error: BaseException) -> None:
        """End the node, because it cannot go on."""
        assert self.failed is not None
        if self.failed.done():
            return
        match error:
            case NodeError():
                known = error
            case LogBroken() | LedgerError():
                known = StoreCorrupt(str(error))
            case _:
                known = InternalFault(f"{type(error).__name__}: {error}")
                log.error("a fault within the node", exc_info=error)
        log.error("the node stops", error=str(known), remedy=known.remedy)
        self.failed.set_result(known)

    # Opening.

    def _open(self) -> Replica:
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
            key_spent=self._key_spent(),
            kept_nonces=kept_nonces.kept(self.store),
        )

    def _key_spent(self) -> Standing | None:
        """Return why the keys must not be used, or None.

        A mark beside them says so, or the store is behind its watermark.
        """
        spent = read_spent(self._keys)
        if spent is None:
            try:
                check_store(self._watermark.read(), self.store)
            except StoreBehind as error:
                spent = Standing.BEHIND.value, str(error)
                mark_spent(self._keys, standing=spent[0], detail=spent[1])
        if spent is None:
            return None
        standing, detail = spent
        self._spent_detail = detail
        self.alarms.happened(ports.Alarm(standing, detail))
        return Standing(standing) if standing in FINAL_STANDINGS else Standing.BEHIND

    def _check_membership(self) -> None:
        """Check that this node belongs to its department, or to none until it is admitted.

        The ledger decides, or the genesis while there is no ledger here. Raises IdentityInvalid.
        """
        known = node(self.replica.chain.view, self.identity.node_id)
        if known is not None and known.department != self.department:
            raise IdentityInvalid(
                f"the ledger names this node as {known.department}'s, not {self.department}'s",
                remedy="Is this the right configuration, and the right folder of keys?",
            )
        if known is None and is_hosted(self.config):
            raise IdentityInvalid(
                f"{self.department} has no node of its own, and this folder is for its host's",
                remedy="Name it under [guests] in the host's node.toml, and start the host's node.",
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
            state = node(view, node_id)
            if node_id != self.identity.node_id and state is not None:
                description = state.description
                address = self.config.peers.get(node_id.hex(), description.rpc_address)
                peers.append(Peer(node_id, description.tls_key, address))
        return peers
