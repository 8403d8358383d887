"""States over RPC: a member serves the state of a certified block, and a new node starts with it.

`node.replica.state_sync` checks each row. If no member gives a state, the new node executes
every block from genesis instead.
"""

import asyncio
import random
import time
from collections.abc import AsyncGenerator, Callable, Coroutine
from dataclasses import dataclass
from typing import Any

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
from node.credentials.identity import load_genesis, load_identity
from node.peers import PeerLimits, PeerUnavailable, RpcError
from node.peers.dialer import Resolver
from node.peers.frames import Hello
from node.peers.handshake import SOFTWARE
from node.peers.one_shot import ask_stranger
from node.peers.rpc import OneQuestion, RpcHandler
from node.replica.state_sync import (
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
from node.replica.write_buffer import WriteBuffer
from node.runtime.node import Node
from node.storage.leveldb import LevelStore, Snapshot, open_node_store
from node.system.periodic import run_periodically
from node.system.rate_limit import RateLimiter
from node.system.threads import in_thread
from node.tasks.block_sync import addresses_outside

OFFERED, ROWS_OF = "state", "state-rows"
"""The methods: the first takes nothing and returns an `StateOffer`, the second takes `RowsRequest`.
"""

NOBODY = ""
"""Instead of a member's address: remove the copied state, and execute every block."""

LEAVES_MIN = 10_000
"""Leaves of a ledger below which a new node simply executes them, in a few seconds."""

BLOCKS_MIN = 20
"""Blocks that a node must lack before it looks for a state."""

LOOK_S = 0.5
"""Seconds between two looks whether this node is far behind."""

KEPT_S = 60.0
"""Seconds for which a snapshot stays after the last question about it."""

HELD_S = 3_600.0
"""Seconds after which a snapshot goes even if it is used: the store keeps old values for it."""

CERTIFIED_S = 10.0
"""Longest wait for the certificate of the newest block, in seconds."""

TIMEOUT_S = 30.0
"""Longest wait for one answer, in seconds."""

GATHERED_BYTES = 8 * 1024 * 1024
"""Bytes of rows that one write to the store takes, roughly."""

log = structlog.get_logger("concordat")


@dataclass(slots=True)
class _Served:
    """A state that members get now. used_s: when it was asked for last. opened_s: since when."""

    snapshot: Snapshot
    source: SnapshotSource
    offer: bytes
    opened_s: float
    used_s: float

    def is_over(self, now_s: float) -> bool:
        """Return True if the snapshot should go."""
        return now_s - self.used_s > KEPT_S or now_s - self.opened_s > HELD_S


class SnapshotServer:
    """The service of states. All new nodes get the same one, and one answer is made at a time."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._turn = asyncio.Lock()
        self._pace = RateLimiter(0.0)
        self._senders: set[bytes] = set()
        self._served: _Served | None = None
        self._has_ended = False

    @property
    def handlers(self) -> dict[str, RpcHandler]:
        """The RPCs by their methods."""
        return {OFFERED: self._offer, ROWS_OF: self._rows}

    async def run(self) -> None:
        """Release the snapshot once nobody uses it. When cancelled, release it at once."""
        try:
            await run_periodically(self._release_if_unused, interval_s=KEPT_S / 2)
        finally:
            self._has_ended = True
            async with self._turn:
                self._release()

    async def _release_if_unused(self) -> None:
        async with self._turn:
            if self._served and self._served.is_over(time.monotonic()):
                self._release()

    def _release(self) -> None:
        if self._served is not None:
            self._served.snapshot.close()
            self._served = None

    async def _offer(self, sender: bytes, _: bytes) -> AsyncGenerator[bytes, None]:
        async with OneQuestion(self._senders, sender), self._turn:
            lacks_blocks = self._node.replica.blocks_missing or self._node.genesis.predecessor
            if lacks_blocks or self._has_ended or self._node.tip().tree_size < LEAVES_MIN:
                raise RpcError("busy", "this node has none to give, or you need none")
            if self._served is None:
                self._served = await self._open()
            self._served.used_s = time.monotonic()
            offer = self._served.offer
        yield offer

    async def _rows(self, sender: bytes, body: bytes) -> AsyncGenerator[bytes, None]:
        try:
            wanted = ROWS_REQUEST.decode(body)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        async with OneQuestion(self._senders, sender), self._turn:
            served = self._served
            if served is None or served.source.tip.height != wanted.height:
                raise RpcError("busy", "ask for a newer one")
            await asyncio.sleep(self._pace.wait_s(time.monotonic()))
            began_s = time.monotonic()
            try:
                rows = await in_thread(lambda: encode(served.source.rows(wanted.after)))
            finally:  # a member can ask and cancel without end, and gets half of the node's time
                served.used_s = time.monotonic()
                self._pace.spend(began_s, 2 * (served.used_s - began_s))
        yield rows

    async def _open(self) -> _Served:
        """Take a snapshot, and wait until its last block is certified. Raises RpcError."""
        node = self._node
        snapshot = node.store.snapshot()
        try:
            source = await in_thread(SnapshotSource, snapshot)
            async with asyncio.timeout(CERTIFIED_S):
                heights = node.events.heights(source.tip.height - 1, certified=True)
                async for _ in heights:
                    break
            certificate = node.certificate
            if certificate is None or certificate.height < source.tip.height:
                raise RpcError("busy", "nothing is certified")
            later = node.store.snapshot()
            try:
                offer = await in_thread(lambda: encode(source.offer(later, certificate)))
            finally:
                later.close()
            now_s = time.monotonic()
            return _Served(snapshot, source, offer, now_s, now_s)
        except TimeoutError:
            snapshot.close()
            raise RpcError("busy", "the newest block is not certified yet") from None
        except BaseException:
            snapshot.close()
            raise


# The new node's side.
#
# A node starts as usual. If it then finds that it lacks nearly all of the ledger, and a member has
# a state for it, it stops and begins anew with that state. So nothing else has to know about this.


async def find_giver(node: Node, *, tried: bool) -> str:
    """Wait until this node has less than a tenth of the ledger, and a member offers a state.

    tried: True if the node has begun with a state, or could not. Then this waits for ever, as in a
    ledger that continues an older one: there no state can replace the store. Returns the member's
    address.
    """
    while True:
        await asyncio.sleep(KEPT_S if tried else LOOK_S)
        if tried or node.genesis.predecessor or not _lacks_most(node, node.replica.blocks_behind):
            continue
        address = await find_offer(node)
        if address is not None:
            return address
        await asyncio.sleep(KEPT_S)


def _lacks_most(node: Node, blocks: int) -> bool:
    """Return True if a node that lacks so many blocks should begin with a state."""
    return blocks >= max(BLOCKS_MIN, 9 * node.replica.chain.tip.height)


async def find_offer(node: Node) -> str | None:
    """Return the address of a connected member that offers a state, or None.

    Only the leader says how long the log is, and it may lie. A node that believed it would give its
    blocks away for nothing. So the certified height of the offer has to be as far ahead.
    """
    assert node.network is not None, "the node has been started"
    connected = sorted(node.network.connected)
    for peer in random.sample(connected, len(connected)):
        known = consortium.get_node(node.view(), peer)
        if known is None:
            continue
        address = node.config.peers.get(peer.hex(), known.description.rpc_address)
        try:
            data = await node.network.ask_stranger(address, OFFERED, b"", timeout_s=TIMEOUT_S)
            offer = OFFER.decode(data)
            tip, _, _ = await in_thread(verify_offer, node.genesis, offer, verify)
        except LedgerError as error:
            log.warning("a member offers a wrong state", address=address, why=str(error))
        except (PeerUnavailable, RpcError) as error:
            log.info("no state from a member", address=address, why=str(error))
        else:
            if _lacks_most(node, tip.height - node.replica.chain.tip.height):
                return address
    return None


async def open_store_unless(
    stop: asyncio.Event, config: Config, giver: str | None
) -> LevelStore | None:
    """Open a node's store as `open_store` does. Returns None if the node is to stop before."""
    opening = asyncio.create_task(open_store(config, giver))
    stopping = asyncio.create_task(stop.wait())
    await asyncio.wait((opening, stopping), return_when=asyncio.FIRST_COMPLETED)
    stopping.cancel()
    if opening.done():
        return opening.result()
    opening.cancel()
    await asyncio.wait((opening,))
    return None


async def open_store(config: Config, giver: str | None) -> LevelStore:
    """Open a node's store, and copy a state into it if there is a `giver` (or remove it: NOBODY).

    If the last copy was interrupted, it begins anew. Raises NodeError or LedgerError.
    """
    keys = config.path(config.node.keys)
    store = open_node_store(config.path(config.node.data), keys=keys)
    try:
        if giver is not None or store.get(store_keys.STATE_SYNC_MARK) is not None:
            await _Newcomer(config, store).join(giver)
        return store
    except BaseException:
        store.close()
        raise


class _Newcomer:
    """A node that looks for a state."""

    def __init__(self, config: Config, store: LevelStore) -> None:
        self._config = config
        self._identity = load_identity(config.path(config.node.keys))
        self._genesis = load_genesis(config.path(config.node.genesis))
        self._store = store
        self._names = Resolver()

    async def join(self, giver: str | None) -> None:
        """Copy the state of one member after the other, the `giver` first, until one is whole.

        If none is, or the giver is NOBODY, the node executes every block from genesis.
        """
        for address in () if giver == NOBODY else self._addresses(giver):
            try:
                await self._join_at(address)
            except LedgerError as error:
                log.warning("a member gave a wrong state", address=address, why=str(error))
            except (PeerUnavailable, RpcError) as error:
                log.info("no state from a member", address=address, why=str(error))
            else:
                return
        if giver == NOBODY or self._store.get(store_keys.STATE_SYNC_MARK) is not None:
            buffer = WriteBuffer(self._store, last_batch_number=self._store.batch_number)
            await in_thread(self._clear, buffer, False)

    def _addresses(self, first: str | None) -> list[str]:
        """Return the known addresses of other nodes: `first`, and then the others in any order."""
        known = {
            node.node_id.hex(): node.rpc_address
            for entry in self._genesis.genesis.departments
            for node in entry.nodes
        } | addresses_outside(self._config)
        known.pop(self._identity.node_id.hex(), None)
        others = sorted(set(known.values()) - {first})
        return ([] if first is None else [first]) + random.sample(others, len(others))

    async def _join_at(self, address: str) -> None:
        """Copy a member's state.

        Raises LedgerError if something is wrong with it, PeerUnavailable or RpcError.
        """
        began_s = time.monotonic()
        offer = OFFER.decode(await self._ask(address, OFFERED, b""))
        header = parse_block_header(offer.block.header)
        if header.height <= self._last_entry():
            raise RpcError("busy", "this node has a longer log")
        buffer = WriteBuffer(self._store, last_batch_number=self._store.batch_number)
        joining = StateSync(self._genesis, buffer, offer, verify)
        await in_thread(self._clear, buffer, True)

        async def rows(after: bytes) -> tuple[Row, ...]:
            wanted = encode(RowsRequest(header.height, after))
            return ROWS.decode(await self._ask(address, ROWS_OF, wanted))

        await _in_turn(rows, lambda found: self._take(joining, buffer, found))
        log.info(
            "joined by state",
            address=address,
            height=header.height,
            seconds=round(time.monotonic() - began_s, 1),
        )

    def _last_entry(self) -> int:
        """Return the index of the last stored Raft entry, or 0. A state replaces all of them."""
        entries = self._store.scan(store_keys.ENTRY, prefix_end(store_keys.ENTRY), reverse=True)
        return next((store_keys.read_number(key[1:]) for key, _ in entries), 0)

    def _take(self, joining: StateSync, buffer: WriteBuffer, rows: tuple[Row, ...]) -> None:
        more = joining.add_rows(rows)
        if not more or buffer.pending_bytes >= GATHERED_BYTES:
            self._write(buffer)

    def _clear(self, buffer: WriteBuffer, joins: bool) -> None:
        """Remove what the store has of the ledger. joins: a state follows."""
        while clear_ledger(
            self._store, buffer, ledger_id=self._genesis.ledger_id, for_state_sync=joins
        ):
            self._write(buffer)
        self._write(buffer)

    def _write(self, buffer: WriteBuffer) -> None:
        batch = buffer.take_batch(term=0, vote=None, signed_height=0)
        self._store.write(batch)
        buffer.on_persisted(batch.number)

    async def _ask(self, address: str, method: str, body: bytes) -> bytes:
        ledger_id, node_id = self._genesis.ledger_id, self._identity.node_id
        return await ask_stranger(
            address,
            method,
            body,
            tls_seed=self._identity.tls_seed,
            hello=Hello(PROTOCOL_VERSION, ledger_id, node_id, "rpc", SOFTWARE),
            limits=PeerLimits(),
            names=self._names,
            timeout_s=TIMEOUT_S,
        )


async def _in_turn(
    ask: Callable[[bytes], Coroutine[Any, Any, tuple[Row, ...]]],
    take: Callable[[tuple[Row, ...]], None],
) -> None:
    """Ask for rows until none come. The next ones travel while `take` checks the last."""
    rows = await ask(b"")
    while rows:
        following = asyncio.create_task(ask(rows[-1][0]))
        try:
            await in_thread(take, rows)
            rows = await following
        finally:
            following.cancel()
            await asyncio.gather(following, return_exceptions=True)
    await in_thread(take, rows)
