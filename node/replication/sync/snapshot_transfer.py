"""State sync over RPC: a new node starts from a member's snapshot of a certified block's state.

`node.replication.replica.state_sync` verifies each row. If no member provides a snapshot, the new
node executes every block from genesis instead.

A snapshot pins old data in the member's store, so each joining node has a lease on it:

1. Only a request for the next page renews the lease. A copy may therefore take any time, but a node
   that stalls or repeats itself loses its lease after `LEASE_S`.
2. A new offer replaces the node's lease, and is always for a recent snapshot.
3. A snapshot is released with its last lease.
"""

import asyncio
import random
import time
from collections.abc import AsyncGenerator, Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

import structlog

from consensus.messages import PROTOCOL_VERSION
from contracts import consortium
from ledger import store_keys
from ledger.blocks import parse_block_header
from ledger.codec import encode
from ledger.errors import LedgerError, Malformed
from ledger.signatures import verify
from ledger.store_keys import prefix_end
from node.config import Config
from node.replication.credentials.identity import load_genesis, load_identity
from node.replication.peers import PeerLimits, PeerUnavailable, RpcError
from node.replication.peers.dialer import Resolver
from node.replication.peers.frames import Hello
from node.replication.peers.handshake import SOFTWARE
from node.replication.peers.rpc import RpcHandler, SingleRequestGuard
from node.replication.peers.single_request import call_address, split_response
from node.replication.replica.state_sync import (
    OFFER,
    ROWS,
    ROWS_REQUEST,
    Row,
    RowsRequest,
    SnapshotSource,
    StateSync,
    clear_ledger,
    verify_offer,
)
from node.replication.replica.write_buffer import WriteBuffer
from node.replication.runtime.node import Node
from node.replication.storage.leveldb import LedgerStore, Snapshot, open_node_store
from node.replication.sync.block_fetcher import load_known_addresses
from node.replication.sync.trust_anchor import load_anchor
from node.system.periodic import run_periodically
from node.system.rate_limit import RateLimiter
from node.system.threads import in_thread

OFFER_METHOD = "state"
"""Name of the RPC that returns a `StateOffer`."""

ROWS_METHOD = "state-rows"
"""Name of the RPC that takes a `RowsRequest`."""

NO_SOURCE = ""
"""A source address that means: discard the copied state, and execute every block."""

LEAVES_MIN = 10_000
"""Minimum ledger size for state sync. A smaller ledger is replayed in a few seconds."""

BLOCKS_MIN = 20
"""Minimum number of blocks that a node must be behind before it tries state sync."""

POLL_INTERVAL_S = 0.5
"""Seconds between two checks whether this node is far behind."""

OFFER_INTERVAL_S = 60.0
"""Seconds for which a member offers the same snapshot, and between two searches for an offer."""

LEASE_S = 300.0
"""Seconds for which a snapshot is retained for a node that makes no progress."""

ATTEMPTS_MAX = 6
RETRY_DELAY_S = 15.0
"""How often and after which pause a request is sent. All attempts fit into `LEASE_S`."""

SNAPSHOT_EXPIRED = "snapshot-expired"
"""The RPC error code for a request without a lease, which is not worth retrying."""

CERTIFICATION_TIMEOUT_S = 10.0
"""How long to wait for the newest block's certificate, in seconds."""

REQUEST_TIMEOUT_S = 30.0
"""Seconds without progress after which a request fails."""

WRITE_BATCH_BYTES = 8 * 1024 * 1024
"""Approximate size of the rows in one write to the store."""

Result = TypeVar("Result")

log = structlog.get_logger("concordat")


@dataclass(frozen=True, slots=True)
class _ServedSnapshot:
    """A snapshot being served, with the monotonic time of its creation."""

    snapshot: Snapshot
    source: SnapshotSource
    offer: bytes
    opened_s: float


@dataclass(slots=True)
class _Lease:
    """A node's progress through a snapshot: the end of its last page, and when it got that page."""

    served: _ServedSnapshot
    renewed_s: float
    last_key: bytes = b""


class SnapshotServer:
    """Serves state snapshots, one request at a time. Each member node has at most one lease."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._lock = asyncio.Lock()
        self._rate_limiter = RateLimiter(0.0)
        self._senders: set[bytes] = set()
        self._leases: dict[bytes, _Lease] = {}
        self._stopped = False

    @property
    def handlers(self) -> dict[str, RpcHandler]:
        """The RPC handlers by method."""
        return {OFFER_METHOD: self._serve_offer, ROWS_METHOD: self._serve_rows}

    async def run(self) -> None:
        """Release each lease when it expires, or immediately on cancellation."""
        try:
            await run_periodically(self._release_expired, interval_s=LEASE_S / 10)
        finally:
            self._stopped = True
            async with self._lock:
                for sender in list(self._leases):
                    self._close_if_unused(self._leases.pop(sender).served)

    async def _release_expired(self) -> None:
        async with self._lock:
            for sender, lease in list(self._leases.items()):
                if time.monotonic() - lease.renewed_s > LEASE_S:
                    del self._leases[sender]
                    self._close_if_unused(lease.served)

    def _close_if_unused(self, served: _ServedSnapshot) -> None:
        if all(lease.served is not served for lease in self._leases.values()):
            served.snapshot.close()

    def _find_recent_snapshot(self) -> _ServedSnapshot | None:
        for lease in self._leases.values():
            if time.monotonic() - lease.served.opened_s < OFFER_INTERVAL_S:
                return lease.served
        return None

    async def _serve_offer(self, sender: bytes, _: bytes) -> AsyncGenerator[bytes, None]:
        async with SingleRequestGuard(self._senders, sender), self._lock:
            history_incomplete = self._node.replica.blocks_missing or self._node.genesis.predecessor
            if history_incomplete or self._stopped or self._node.tip().tree_size < LEAVES_MIN:
                raise RpcError(
                    "busy", "no snapshot is available, or the ledger is too short to need one"
                )
            served = self._find_recent_snapshot() or await self._open_snapshot()
            replaced = self._leases.get(sender)
            self._leases[sender] = _Lease(served, time.monotonic())
            if replaced is not None:
                self._close_if_unused(replaced.served)
        for chunk in split_response(served.offer):
            yield chunk

    async def _serve_rows(self, sender: bytes, body: bytes) -> AsyncGenerator[bytes, None]:
        try:
            request = ROWS_REQUEST.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        async with SingleRequestGuard(self._senders, sender), self._lock:
            lease = self._leases.get(sender)
            if lease is None or lease.served.source.tip.height != request.height:
                raise RpcError(SNAPSHOT_EXPIRED, "request a new offer")
            await asyncio.sleep(self._rate_limiter.wait_s(time.monotonic()))
            started_s = time.monotonic()
            try:
                rows = await in_thread(lease.served.source.rows, request.after)
                response = await in_thread(encode, rows)
            # Charge cancelled requests too, so that members get at most half of the node's time.
            finally:
                self._rate_limiter.spend(started_s, 2 * (time.monotonic() - started_s))
            if rows and request.after == lease.last_key:
                lease.last_key, _ = rows[-1]
                lease.renewed_s = time.monotonic()
        for chunk in split_response(response):
            yield chunk

    async def _open_snapshot(self) -> _ServedSnapshot:
        """Take a snapshot, and wait until its last block is certified. Raises `RpcError`."""
        node = self._node
        snapshot = node.store.snapshot()
        try:
            source = await in_thread(SnapshotSource, snapshot)
            async with asyncio.timeout(CERTIFICATION_TIMEOUT_S):
                heights = node.events.heights(source.tip.height - 1, certified=True)
                async for _ in heights:
                    break
            certificate = node.certificate
            if certificate is None or certificate.height < source.tip.height:
                raise RpcError("busy", "the snapshot's block is not certified")
            newer_snapshot = node.store.snapshot()
            try:
                offer = await in_thread(lambda: encode(source.offer(newer_snapshot, certificate)))
            finally:
                newer_snapshot.close()
            return _ServedSnapshot(snapshot, source, offer, time.monotonic())
        except TimeoutError:
            snapshot.close()
            raise RpcError("busy", "the newest block is not certified yet") from None
        except BaseException:
            snapshot.close()
            raise


# The joining node's side.
#
# A node starts normally. If it then finds that it is missing most of the ledger and a member offers
# a snapshot, it stops and restarts from that snapshot. The rest of the node is unaware of state
# sync.


async def wait_for_snapshot_source(node: Node, *, tried: bool) -> str:
    """Wait until this node has under a tenth of the ledger and a member offers a snapshot.

    This never returns on a successor ledger, whose store cannot be replaced by a snapshot.

    Args:
        tried: True if the node has already attempted state sync. Then this never returns either.

    Returns:
        The member's address.
    """
    while True:
        await asyncio.sleep(OFFER_INTERVAL_S if tried else POLL_INTERVAL_S)
        if (
            tried
            or node.genesis.predecessor
            or not _is_far_behind(node, node.replica.blocks_behind)
        ):
            continue
        address = await find_offer(node)
        if address is not None:
            return address
        await asyncio.sleep(OFFER_INTERVAL_S)


def _is_far_behind(node: Node, blocks_behind: int) -> bool:
    """Return True if this node lacks at least nine tenths of the ledger, so state sync pays off."""
    return blocks_behind >= max(BLOCKS_MIN, 9 * node.replica.chain.tip.height)


async def find_offer(node: Node) -> str | None:
    """Return the address of a connected member that offers a suitable snapshot, or None.

    The log's length is known only from the leader, which may lie and so make a node discard its
    blocks for nothing. The offer's certified height must therefore also be far enough ahead.
    """
    assert node.network is not None, "the node has been started"
    anchor = await in_thread(load_anchor, node.config, node.genesis)
    if anchor is None:
        path = node.config.path(node.config.node.voters)
        log.warning("no trust anchor for state sync; trusting the genesis voters", path=str(path))
    connected = sorted(node.network.connected)
    for peer in random.sample(connected, len(connected)):
        member = consortium.get_node(node.view(), peer)
        if member is None:
            continue
        address = node.config.peers.get(peer.hex(), member.description.rpc_address)
        try:
            data = await node.network.call_address(
                address, OFFER_METHOD, b"", timeout_s=REQUEST_TIMEOUT_S
            )
            offer = OFFER.decode(data)
            tip, _, _ = await in_thread(verify_offer, node.genesis, offer, verify, anchor)
        except LedgerError as error:
            log.warning("a member offered an invalid snapshot", address=address, error=str(error))
        except (PeerUnavailable, RpcError) as error:
            log.info("no snapshot available from a member", address=address, error=str(error))
        else:
            if _is_far_behind(node, tip.height - node.replica.chain.tip.height):
                return address
    return None


async def open_store_unless_stopped(
    stop: asyncio.Event, config: Config, source_address: str | None
) -> LedgerStore | None:
    """Open the store like `open_store`, or return None if `stop` is set first."""
    opening = asyncio.create_task(open_store(config, source_address))
    stopping = asyncio.create_task(stop.wait())
    await asyncio.wait((opening, stopping), return_when=asyncio.FIRST_COMPLETED)
    stopping.cancel()
    if opening.done():
        return opening.result()
    opening.cancel()
    await asyncio.wait((opening,))
    return None


async def open_store(config: Config, source_address: str | None) -> LedgerStore:
    """Open a node's store, and run state sync if there is a source or the last one was interrupted.

    Args:
        source_address: The member to try first, `NO_SOURCE` to discard a copied state, or None.

    Raises:
        NodeError: The store or the keys are unusable.
        LedgerError: The genesis file is invalid.
    """
    keys = config.path(config.node.keys)
    # LevelDB rewrites files when it opens a store, so refuse another version's ledger first.
    load_genesis(config.path(config.node.genesis))
    store = open_node_store(config.path(config.node.data), keys=keys)
    try:
        if source_address is not None or store.get(store_keys.STATE_SYNC_MARK) is not None:
            await _SnapshotClient(config, store).sync(source_address)
        return store
    except BaseException:
        store.close()
        raise


class _SnapshotClient:
    """Copies a member's snapshot into the store of a joining node."""

    def __init__(self, config: Config, store: LedgerStore) -> None:
        self._config = config
        self._identity = load_identity(config.path(config.node.keys))
        self._genesis = load_genesis(config.path(config.node.genesis))
        self._store = store
        self._resolver = Resolver()

    async def sync(self, source_address: str | None) -> None:
        """Try each member, starting with `source_address`, until one provides a complete snapshot.

        If none does, or with `NO_SOURCE`, the node executes every block from genesis.
        """
        addresses = [] if source_address == NO_SOURCE else self._candidate_addresses(source_address)
        for address in addresses:
            try:
                await self._sync_from(address)
            except LedgerError as error:
                log.warning("a member sent an invalid snapshot", address=address, error=str(error))
            except (PeerUnavailable, RpcError) as error:
                log.info("no snapshot available from a member", address=address, error=str(error))
            else:
                return
        if source_address == NO_SOURCE or self._store.get(store_keys.STATE_SYNC_MARK) is not None:
            buffer = WriteBuffer(self._store, last_batch_number=self._store.batch_number)
            await in_thread(self._clear, buffer, False)

    def _candidate_addresses(self, first: str | None) -> list[str]:
        """Return the known addresses of other nodes: `first`, then the rest in random order."""
        addresses = {
            node.node_id.hex(): node.rpc_address
            for entry in self._genesis.genesis.departments
            for node in entry.nodes
        } | load_known_addresses(self._config)
        addresses.pop(self._identity.node_id.hex(), None)
        others = sorted(set(addresses.values()) - {first})
        candidates = random.sample(others, len(others))
        if first is not None:
            candidates.insert(0, first)
        return candidates

    async def _sync_from(self, address: str) -> None:
        """Copy one member's snapshot.

        Raises:
            LedgerError: The snapshot is invalid.
            PeerUnavailable: The member cannot be reached.
            RpcError: The member refused, or this node's log is longer than the snapshot.
        """
        started_s = time.monotonic()
        last_index = self._last_entry_index()
        buffer = WriteBuffer(self._store, last_batch_number=self._store.batch_number)
        # Nothing is deleted without a valid offer. But clearing a large store outlasts its lease.
        await self._accept_offer(address, buffer, last_index)
        await in_thread(self._clear, buffer, True)
        state_sync = await _retry(partial(self._accept_offer, address, buffer, last_index), address)
        height = state_sync.header.height
        await _fetch_pipelined(
            partial(self._fetch_rows, address, height),
            partial(self._apply_rows, state_sync, buffer),
        )
        log.info(
            "state sync completed",
            address=address,
            height=height,
            seconds=round(time.monotonic() - started_s, 1),
        )

    async def _accept_offer(self, address: str, buffer: WriteBuffer, last_index: int) -> StateSync:
        """Request and verify an offer, which must be for a block after `last_index`."""
        offer = OFFER.decode(await self._request(address, OFFER_METHOD, b""))
        if parse_block_header(offer.block.header).height <= last_index:
            raise RpcError("busy", "this node has a longer log")
        anchor = load_anchor(self._config, self._genesis)
        return StateSync(self._genesis, buffer, offer, verify, anchor)

    async def _fetch_rows(self, address: str, height: int, after: bytes) -> tuple[Row, ...]:
        """Fetch a page, with retries, because giving up discards everything copied so far."""
        request = encode(RowsRequest(height, after))
        send = partial(self._request, address, ROWS_METHOD, request)
        return ROWS.decode(await _retry(send, address))

    def _last_entry_index(self) -> int:
        """Return the index of the last stored Raft entry, or 0. A snapshot replaces all entries."""
        entries = self._store.scan(store_keys.ENTRY, prefix_end(store_keys.ENTRY), reverse=True)
        return next((store_keys.read_number(key[1:]) for key, _ in entries), 0)

    def _apply_rows(
        self, state_sync: StateSync, buffer: WriteBuffer, rows: tuple[Row, ...]
    ) -> None:
        has_more = state_sync.add_rows(rows)
        if not has_more or buffer.pending_bytes >= WRITE_BATCH_BYTES:
            self._write(buffer)

    def _clear(self, buffer: WriteBuffer, for_state_sync: bool) -> None:
        """Delete the ledger from the store. `for_state_sync` is True if a snapshot will follow."""
        while clear_ledger(
            self._store, buffer, ledger_id=self._genesis.ledger_id, for_state_sync=for_state_sync
        ):
            self._write(buffer)
        self._write(buffer)

    def _write(self, buffer: WriteBuffer) -> None:
        batch = buffer.take_batch(term=0, vote=None, signed_height=0)
        self._store.write(batch)
        buffer.on_persisted(batch.number)

    async def _request(self, address: str, method: str, body: bytes) -> bytes:
        ledger_id = self._genesis.ledger_id
        node_id = self._identity.node_id
        limits = PeerLimits()
        return await call_address(
            address,
            method,
            body,
            tls_seed=self._identity.tls_seed,
            hello=Hello(PROTOCOL_VERSION, ledger_id, node_id, "rpc", SOFTWARE),
            limits=limits,
            resolver=self._resolver,
            timeout_s=REQUEST_TIMEOUT_S,
            bytes_per_s_min=limits.frame_bytes_per_s_min,
        )


async def _retry(send: Callable[[], Coroutine[Any, Any, Result]], address: str) -> Result:
    """Send a request up to `ATTEMPTS_MAX` times, unless its snapshot has expired."""
    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return await send()
        except (PeerUnavailable, RpcError) as error:
            if isinstance(error, RpcError) and error.code == SNAPSHOT_EXPIRED:
                raise
            log.info("retrying a state sync request", address=address, error=str(error))
        await asyncio.sleep(RETRY_DELAY_S)
    return await send()


async def _fetch_pipelined(
    fetch: Callable[[bytes], Coroutine[Any, Any, tuple[Row, ...]]],
    apply: Callable[[tuple[Row, ...]], None],
) -> None:
    """Fetch and apply pages of rows up to an empty one, prefetching while `apply` runs.

    `fetch` takes the key of the last row received.
    """
    rows = await fetch(b"")
    while rows:
        last_key, _ = rows[-1]
        prefetch = asyncio.create_task(fetch(last_key))
        try:
            await in_thread(apply, rows)
            rows = await prefetch
        finally:
            prefetch.cancel()
            await asyncio.gather(prefetch, return_exceptions=True)
    await in_thread(apply, rows)
