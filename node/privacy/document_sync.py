"""Fetches the requests and consents that the ledger lists for a department, but its vault lacks.

Every node of both parties keeps a copy, so one that was offline, restored or added asks the others.

1. A node reads each item of the department's list once. It saves its position in the vault, after
   the documents, so a backup never has a position without them.
2. It requests the missing documents in batches, and retries until each is recovered or lost.
3. A document is lost only if every node of both parties has stated that it has no copy. A node that
   is unreachable, lags behind, or cannot read its vault states nothing.
4. A list for a person first waits for the missing documents, and reports any that remain.
"""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Annotated, Any, Generic, Literal, NamedTuple, Protocol, TypeVar

from msgspec import Meta

from contracts.consortium import get_member, get_serving_department, is_retired, may_act_for
from contracts.retention import get_document_retention_ms
from ledger import store_keys
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.tree import parse_list_head
from ledger.types import Hash, Natural, NodeId
from node.errors import SigningUnavailable, Unavailable, describe_unavailable
from node.exchange.provider.authorizer import CATCH_UP_S
from node.exchange.vault import Progress, Vault
from node.peers.rpc import ResponsePart, RpcError
from node.privacy.department_rpc import RESPONSE_BYTES_MAX, RPC_TIMEOUT_S, call_node
from node.privacy.loss_log import LossLog, TimeRange
from node.replica.errors import StoreCorrupt
from node.runtime.node import Node
from node.system.periodic import run_periodically
from node.system.threads import in_thread

SYNC_INTERVAL_S = 30.0
"""Interval at which a node checks the new items, and those that can still change."""

RETRY_INTERVAL_S = 3.0
"""Interval between attempts while documents are missing."""

WAIT_S = RPC_TIMEOUT_S + 2.0
"""How long a reader waits for missing documents."""

PAGE_ITEMS = 1_000
"""Number of new items that are read at a time. A reader does not wait for a larger backlog."""

BATCH_ITEMS = 100
"""Maximum number of documents in one RPC."""

MISSING_MAX = 10_000
"""Number of missing documents at which a node stops reading new items."""

State = TypeVar("State")

Completeness = Literal["missing", "open", "final"]
"""`missing` if a part must be fetched, `open` if the ledger may still add one, or else `final`."""


class FetchRequest(Format, frozen=True):
    """Body of the `request-fetch` and `consent-fetch` RPCs, which return a tuple of `DocumentCopy`.

    Attributes:
        height: The caller's height, which the other node must reach before it responds.
    """

    height: Natural
    ids: Annotated[tuple[Hash, ...], Meta(max_length=BATCH_ITEMS)]


class DocumentCopy(Format, frozen=True):
    """What a node has of an item. A response omits the items about which it states nothing.

    Attributes:
        content: The encoded documents, or None if the node has none.
    """

    item_id: Hash
    content: bytes | None


_REQUEST = Decoder[FetchRequest](FetchRequest, what="request", bytes_max=8 * 1024)
_COPIES = Decoder[tuple[DocumentCopy, ...]](
    tuple[DocumentCopy, ...], what="documents", bytes_max=RESPONSE_BYTES_MAX
)


@dataclass(frozen=True, slots=True)
class Item(Generic[State]):
    """A request or consent on the ledger, with the department that recorded it and both parties."""

    item_id: bytes
    state: State
    author: str
    parties: frozenset[str]


class PartyNode(NamedTuple):
    """A node that may have a party's copy. A host has a separate vault for each department."""

    party: str
    node_id: bytes


@dataclass(slots=True)
class Attempt(Generic[State]):
    """One attempt to fetch an item.

    Attributes:
        awaited: The peers that have not stated what they have.
        rejected: The copies that did not complete the item.
    """

    item: Item[State]
    awaited: set[PartyNode]
    rejected: list[bytes] = field(default_factory=list)


class DocumentGaps(NamedTuple):
    """What a list for a person may lack. Nobody knows whose a missing or lost document is.

    Attributes:
        is_recovering: Whether some items that this department recorded are not recovered yet.
        lost: When the lost ones among them were recorded, or None.
    """

    is_recovering: bool
    lost: TimeRange | None

    def overlaps(self, from_ms: int, until_ms: int) -> bool:
        """Return True if the list may lack an item that was recorded between two Unix times."""
        if self.is_recovering or self.lost is None:
            return self.is_recovering
        return self.lost.from_ms <= until_ms and from_ms <= self.lost.until_ms


class RetryLater(Exception):
    """A copy cannot be evaluated, or a loss cannot be recorded, at the moment."""


class DocumentStore(Protocol[State]):
    """The rules for one kind of document."""

    def get_item(self, item_id: bytes) -> Item[State] | None:
        """Return an item from the durable state, or None. Blocking."""

    def get_completeness(self, state: State) -> Completeness:
        """Compare the vault with an item's state. Blocking."""

    def load_copy(self, state: State) -> bytes | None:
        """Return this node's copy for another peer, or None. Blocking."""

    async def merge_copy(self, state: State, copy: bytes, party: str) -> bool:
        """Store what is valid of a party's copy, and return True if nothing is missing any more.

        May raise `Malformed` or `RetryLater`.
        """

    async def give_up(self, attempt: Attempt[State]) -> None:
        """Handle an item that no copy completed, or raise `RetryLater` if one still could."""


class DocumentSync(Generic[State]):
    """Keeps one kind of document in one department's vault complete.

    Attributes:
        method: The name of the RPC that `serve` handles.
        losses: The documents of which no copy remains. The store adds them.
    """

    def __init__(
        self,
        node: Node,
        department: str,
        vault: Vault,
        store: DocumentStore[State],
        *,
        kind: Literal["request", "consent"],
        list_key: bytes,
    ) -> None:
        self.department = department
        self.kind = kind
        self.method = f"{kind}-fetch"
        self.losses = LossLog(vault, kind)
        self._node = node
        self._vault = vault
        self._store = store
        self._list_key = list_key
        self._job = kind.encode() + node.ledger_id  # a successor ledger may have a shorter list
        self._seen_count, unsettled = vault.get_progress(self._job)
        self._unsettled = dict.fromkeys(unsettled)  # ids of the seen items that are not final
        self._missing: dict[bytes, Item[State]] = {}  # a subset of them
        self._has_read_ledger = False
        self._rechecked_s = -math.inf
        self._is_fetch_slow = False
        self._read_lock = asyncio.Lock()
        self._fetch_lock = asyncio.Lock()

    # The list on the ledger.

    def iter_ids(self, start: int = 0, *, reverse: bool = False) -> Iterator[bytes]:
        """Yield the ids in the department's list from an index on. Blocking."""
        prefix = store_keys.LIST_ITEM + store_keys.hash_key(self._list_key)
        first, end = prefix + start.to_bytes(8, "big"), store_keys.prefix_end(prefix)
        for _, item_id in self._node.store.scan(first, end, reverse=reverse):
            yield item_id

    def list_unsettled_ids(self) -> list[bytes]:
        """List the ids of the items that may be open or missing, oldest first. Blocking."""
        start = self._seen_count  # read first: `read_ledger` adds an id before it counts it
        return list(dict.fromkeys((*tuple(self._unsettled), *self.iter_ids(start))))

    def list_missing(self) -> list[Item[State]]:
        """List the items that are known to be missing, oldest first. Thread-safe."""
        return list(self._missing.values())

    def count_unread(self) -> int:
        """Return the number of items that have not been compared with the vault yet."""
        head = self._node.view().get(self._list_key)
        return 0 if head is None else max(0, parse_list_head(head).count - self._seen_count)

    def has_backlog(self) -> bool:
        """Return True if more items are unread than arrive between two polls of a healthy node."""
        return self.count_unread() > (PAGE_ITEMS if self._has_read_ledger else 0)

    async def read_ledger(self) -> bool:
        """Compare a page of new items with the vault. Return True if `list_missing` is exhaustive.

        Nothing is read until the node has caught up with the ledger once.
        """
        if not self._has_read_ledger and not await self._wait_for_ledger():
            return False
        await self._vault.ready()
        if self._vault.is_locked:
            return False
        async with self._read_lock:
            if not self._has_read_ledger:
                await self._check(list(self._unsettled))
                self._has_read_ledger = True
            unread_count = self.count_unread()
            if unread_count == 0 or len(self._missing) >= MISSING_MAX:
                return unread_count == 0
            unread_ids = self.iter_ids(self._seen_count)
            page = await in_thread(lambda: list(islice(unread_ids, PAGE_ITEMS)))
            await self._check(page)
            self._seen_count += len(page)
            return len(page) >= unread_count

    async def _wait_for_ledger(self) -> bool:
        height = await self._node.read_barrier(timeout_s=CATCH_UP_S)
        return height is not None and await wait_for_height(self._node, height)

    async def _check(self, ids: Sequence[bytes]) -> None:
        for item, completeness in await in_thread(lambda: list(map(self._inspect, ids))):
            if completeness == "missing":
                self._missing[item.item_id] = item
            else:
                self._missing.pop(item.item_id, None)
            if completeness == "final":
                self._unsettled.pop(item.item_id, None)
            else:
                self._unsettled[item.item_id] = None

    def _inspect(self, item_id: bytes) -> tuple[Item[State], Completeness]:
        item = self._store.get_item(item_id)
        assert item is not None, "a listed item is in the state"
        try:
            return item, self._store.get_completeness(item.state)
        except StoreCorrupt:  # retention reports the damage, which must not hold up the others
            return item, "open"

    # Fetching.

    async def poll(self) -> float:
        """Do one page of background work, and return the seconds until the next is due."""
        seen_count = self._seen_count
        is_exhaustive = await self.read_ledger()
        if not self._has_read_ledger:
            return RETRY_INTERVAL_S
        if time.monotonic() - self._rechecked_s >= SYNC_INTERVAL_S:
            self._rechecked_s = time.monotonic()
            await self._check(list(self._unsettled))
        await self._fetch_missing()
        progress = Progress(self._seen_count, tuple(self._unsettled))
        await in_thread(self._vault.put_progress, self._job, progress)
        if not is_exhaustive and self._seen_count > seen_count:
            return 0.0
        return SYNC_INTERVAL_S if is_exhaustive and not self._missing else RETRY_INTERVAL_S

    async def sync_now(self) -> bool:
        """Fetch documents for up to `WAIT_S`. Return True if `list_missing` is exhaustive.

        After a slow attempt, as when a peer hangs, it leaves the fetching to `poll`.
        """
        is_exhaustive = False
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                await self._wait_for_ledger()
                is_exhaustive = await self.read_ledger()
                is_quick = len(self._missing) <= PAGE_ITEMS and not self._is_fetch_slow
                if is_exhaustive and self._missing and is_quick:
                    await self._fetch_missing()
        return is_exhaustive

    async def find_gaps(self) -> DocumentGaps:
        """Sync, and return what the vault still lacks of the items that the portal recorded."""
        is_exhaustive = await self.sync_now()
        lacks_own = any(item.author == self.department for item in self.list_missing())
        return DocumentGaps(lacks_own or not is_exhaustive, await in_thread(self.losses.find_range))

    async def fetch(self, item_id: bytes) -> None:
        """Make one attempt to fetch an item that the vault lacks, ahead of any backlog."""
        if (item := self._store.get_item(item_id)) is not None:
            await self._fetch_batch([item], unreachable=set())

    async def _fetch_missing(self) -> None:
        async with self._fetch_lock:
            unreachable: set[PartyNode] = set()  # each costs one timeout, not one per batch
            newest_first = reversed(self.list_missing())
            started_s = time.monotonic()
            while batch := list(islice(newest_first, BATCH_ITEMS)):
                await self._fetch_batch(batch, unreachable)
            took_long = time.monotonic() - started_s > RPC_TIMEOUT_S / 2
            self._is_fetch_slow = took_long and bool(self._missing)

    async def _fetch_batch(self, items: Sequence[Item[State]], unreachable: set[PartyNode]) -> None:
        attempts = {item.item_id: Attempt(item, self._list_peers(item)) for item in items}
        ids_by_peer: dict[PartyNode, list[bytes]] = {}
        for item_id, attempt in attempts.items():
            for peer in attempt.awaited - unreachable:
                ids_by_peer.setdefault(peer, []).append(item_id)

        async def merge(peer: PartyNode, item_id: bytes, copy: bytes | None) -> None:
            if await self._merge(attempts[item_id], peer, copy):
                del attempts[item_id]
                self._missing.pop(item_id, None)

        calls = [asyncio.create_task(self._request(*each)) for each in ids_by_peer.items()]
        try:
            for call in asyncio.as_completed(calls):
                peer, copies = await call
                if not copies:
                    unreachable.add(peer)
                wanted = attempts.keys() & copies.keys() & set(ids_by_peer[peer])
                await asyncio.gather(*(merge(peer, each, copies[each]) for each in wanted))
                if not attempts:
                    break
        finally:
            for task in calls:
                task.cancel()
        await self._check([item.item_id for item in items])
        failed = [each for each in attempts.values() if each.item.item_id in self._missing]
        if failed:
            await self._give_up(failed, known_peers=ids_by_peer.keys() | unreachable)

    def _list_peers(self, item: Item[State]) -> set[PartyNode]:
        view = self._node.view()
        peers: set[PartyNode] = set()
        for party in item.parties:
            for operator in (party, get_serving_department(view, party)):
                member = get_member(view, operator)
                if member is not None and not is_retired(view, party):
                    peers.update(PartyNode(party, node_id) for node_id in member.nodes)
        return peers - {PartyNode(self.department, self._node.identity.node_id)}

    async def _request(
        self, peer: PartyNode, ids: Sequence[bytes]
    ) -> tuple[PartyNode, dict[bytes, bytes | None]]:
        body = encode(FetchRequest(self._node.events.height, tuple(ids)))
        response = await call_node(self._node, peer.node_id, peer.party, self.method, body)
        if isinstance(response, bytes):
            with suppress(Malformed):
                return peer, {each.item_id: each.content for each in _COPIES.decode(response)}
        return peer, {}

    async def _merge(self, attempt: Attempt[State], peer: PartyNode, copy: bytes | None) -> bool:
        try:
            if copy is not None:
                if await self._store.merge_copy(attempt.item.state, copy, peer.party):
                    return True
                attempt.rejected.append(copy)
        except RetryLater:
            return False
        except Malformed:
            pass  # it counts as no copy
        attempt.awaited.discard(peer)
        return False

    async def _give_up(
        self, attempts: Sequence[Attempt[State]], *, known_peers: Collection[PartyNode]
    ) -> None:
        async def give_up(attempt: Attempt[State]) -> None:
            attempt.awaited |= self._list_peers(attempt.item).difference(known_peers)
            with suppress(RetryLater, SigningUnavailable):
                await self._store.give_up(attempt)
                self._missing.pop(attempt.item.item_id, None)

        if await self._wait_for_ledger():  # a party may have added a node in the meantime
            await asyncio.gather(*map(give_up, attempts))

    # Serving.

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle a `FetchRequest`. The sender gets only the items whose party it serves."""
        try:
            request = _REQUEST.decode(body)
            await self._vault.ready()
            if self._vault.is_locked or not await wait_for_height(self._node, request.height):
                raise RpcError("busy", "this node is still catching up with the ledger")
            copies = await in_thread(self._load_copies, NodeId(sender), request.ids)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        yield encode(copies)

    def _load_copies(self, sender: NodeId, ids: Sequence[bytes]) -> tuple[DocumentCopy, ...]:
        view = self._node.view()
        copies, size_bytes = [], 0
        for item in filter(None, map(self._store.get_item, ids)):
            is_entitled = any(may_act_for(view, sender, party) for party in item.parties)
            if not is_entitled or self.department not in item.parties:
                continue
            with suppress(StoreCorrupt):  # a backup may still have it
                content = self._store.load_copy(item.state)
                copies.append(DocumentCopy(item.item_id, content))
                size_bytes += len(content or b"")
            if size_bytes > RESPONSE_BYTES_MAX // 2:
                break  # the caller asks again for the rest
        return tuple(copies)


async def run_document_syncs(syncs: Sequence[DocumentSync[Any]]) -> None:
    """Poll a department's requests and consents until cancelled."""

    async def poll() -> float:
        return min([await each.poll() for each in syncs])

    await run_periodically(poll, interval_s=SYNC_INTERVAL_S)


async def wait_for_height(node: Node, height: int) -> bool:
    """Wait until a block is durable on this node. Return False after `RPC_TIMEOUT_S`."""
    heights = node.events.heights(height - 1, certified=False)
    with suppress(TimeoutError):
        async with asyncio.timeout(RPC_TIMEOUT_S), aclosing(heights):
            await anext(heights, None)
    return node.events.height >= height


def has_retention_ended(node: Node, ended_ms: int | None) -> bool:
    """Return True if a request or consent with this end in Unix time is due for destruction.

    It goes by block time, like the destruction, so that a wrong clock makes a node skip nothing.
    """
    retention_ms = get_document_retention_ms(node.view())
    return ended_ms is not None and ended_ms + retention_ms <= node.tip().time_ms
