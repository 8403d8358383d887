"""Fetches the consents that the ledger lists for a department, but its vault lacks.

Every node of both parties keeps a copy, so one that was offline, restored or added asks the others.

1. A node reads each entry of the department's list once. It saves its position in the vault, after
   the consents, so a backup never has a position without them.
2. It requests the missing consents in batches, and retries until each is recovered or lost.
3. A consent is lost only if every node of both parties has stated that it has no copy. A node that
   is unreachable, lags behind, or cannot read its vault does not count.
4. Before a person's consents are shown, the node waits for the missing ones, and reports the rest.
"""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Annotated, NamedTuple

from msgspec import Meta

from contracts.consents import Consent, get_consent
from contracts.consortium import (
    find_id_token_refusal,
    get_member,
    get_node,
    get_serving_department,
    is_retired,
    may_act_for,
)
from contracts.state import consents_list
from ledger import store_keys
from ledger.codec import Decoder, Format, encode_for_peer
from ledger.errors import Malformed
from ledger.tree import parse_list_head
from ledger.types import Hash, Natural, NodeId
from node.errors import SigningUnavailable, Unavailable, describe_unavailable
from node.gateway.exchange.provider.authorizer import CATCH_UP_S
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.progress import Progress
from node.privacy.consent.lost_consents import LostConsents, TimeRange
from node.privacy.consent.recovery import ConsentRecovery, RetryLater, get_provider
from node.privacy.consent.store import ConsentStore
from node.replication.credentials.record_signer import RecordSigner
from node.replication.peers.rpc import ResponsePart, RpcError
from node.replication.replica.errors import StoreCorrupt
from node.replication.runtime.department_rpc import RESPONSE_BYTES_MAX, RPC_TIMEOUT_S, call_node
from node.replication.runtime.node import Node
from node.system.periodic import run_periodically
from node.system.threads import in_thread

CONSENT_FETCH_METHOD = "consent-fetch"

POLL_INTERVAL_S = 30.0
"""Interval at which a node checks the new consents, and those whose copy is damaged."""

RETRY_INTERVAL_S = 3.0
"""Interval between attempts while consents are missing."""

WAIT_S = RPC_TIMEOUT_S + 2.0
"""How long a reader waits for missing consents."""

PAGE_ITEMS = 1_000
"""Number of new consents to read at a time. A reader does not wait for a larger backlog."""

BATCH_ITEMS = 100
"""Maximum number of consents in one RPC."""

MISSING_MAX = 10_000
"""Number of missing consents at which a node stops reading new consents."""


class FetchRequest(Format, frozen=True):
    """Body of the `consent-fetch` RPC, which returns a tuple of `ConsentCopy`.

    Attributes:
        height: The caller's height, which the other node must reach before it responds.
    """

    height: Natural
    ids: Annotated[tuple[Hash, ...], Meta(max_length=BATCH_ITEMS)]


class ConsentCopy(Format, frozen=True):
    """What a node has of a consent. A response omits those about which it states nothing.

    Attributes:
        content: The encoded `StoredConsent`, or None if the node has none.
    """

    consent_id: Hash
    content: bytes | None


_REQUEST = Decoder[FetchRequest](FetchRequest, what="request", bytes_max=8 * 1024)
_COPIES = Decoder[tuple[ConsentCopy, ...]](
    tuple[ConsentCopy, ...], what="consents", bytes_max=RESPONSE_BYTES_MAX
)


class PartyNode(NamedTuple):
    """A node that may have a party's copy. A host has a separate vault for each department."""

    party: str
    node_id: bytes


@dataclass(slots=True)
class Attempt:
    """One attempt to fetch a consent.

    Attributes:
        awaited: The peers that have not stated what they have.
        rejected: The copies that could not be verified.
    """

    consent: Consent
    awaited: set[PartyNode]
    rejected: list[bytes] = field(default_factory=list)


class MissingConsents(NamedTuple):
    """What a list for a person may lack. Nobody knows whose a missing or lost consent is.

    Attributes:
        is_recovering: Whether some consents that this department recorded are not recovered yet.
        lost: When the lost ones among them were recorded, or None.
    """

    is_recovering: bool
    lost: TimeRange | None

    def overlaps(self, from_ms: int, until_ms: int) -> bool:
        """Return True if the list may lack a consent that was recorded between two Unix times."""
        if self.is_recovering or self.lost is None:
            return self.is_recovering
        return self.lost.from_ms <= until_ms and from_ms <= self.lost.until_ms


class ConsentFetcher:
    """Keeps the consents in one department's vault complete.

    Attributes:
        losses: The consents of which no copy remains.
    """

    def __init__(self, node: Node, author: RecordSigner, vault: Vault, store: ConsentStore) -> None:
        self.department = author.department
        self.losses = LostConsents(vault.documents)
        self._node = node
        self._vault = vault
        self._recovery = ConsentRecovery(node, author, vault, store, self.losses)
        self._list_key = consents_list(self.department)
        self._job = b"consent" + node.ledger_id  # a successor ledger may have a shorter list
        self._seen_count, unsettled = vault.progress.get(self._job)
        self._unsettled = dict.fromkeys(unsettled)  # ids of the missing or damaged consents
        self._missing: dict[bytes, Consent] = {}  # a subset of them
        self._has_read_ledger = False
        self._rechecked_s = -math.inf
        self._is_fetch_slow = False
        self._read_lock = asyncio.Lock()
        self._fetch_lock = asyncio.Lock()

    # The list on the ledger.

    def get_parties(self, consent: Consent) -> set[str]:
        """Return the departments that keep a copy of a consent: its portal and its provider."""
        return {consent.given.department, get_provider(self._node.view(), consent)}

    def _iter_ids(self, start: int) -> Iterator[bytes]:
        """Yield the ids in the department's list from an index on. Blocking."""
        prefix = store_keys.LIST_ITEM + store_keys.hash_key(self._list_key)
        first, end = prefix + start.to_bytes(8, "big"), store_keys.prefix_end(prefix)
        for _, consent_id in self._node.store.scan(first, end):
            yield consent_id

    def list_missing(self) -> list[Consent]:
        """List the consents that are known to be missing, oldest first. Thread-safe."""
        return list(self._missing.values())

    def count_unread(self) -> int:
        """Return the number of consents that have not been compared with the vault yet."""
        head = self._node.view().get(self._list_key)
        return 0 if head is None else max(0, parse_list_head(head).count - self._seen_count)

    def has_backlog(self) -> bool:
        """Return True if more consents are unread than usually arrive between two polls."""
        return self.count_unread() > (PAGE_ITEMS if self._has_read_ledger else 0)

    async def _read_ledger(self) -> bool:
        """Check a page of new consents. Return True if `list_missing` is exhaustive.

        Nothing is read until the node has caught up with the ledger once.
        """
        if not self._has_read_ledger and not await self._wait_for_ledger():
            return False
        await self._vault.ready()
        if self._vault.restore_state.is_locked:
            return False
        async with self._read_lock:
            if not self._has_read_ledger:
                await self._refresh(list(self._unsettled))
                self._has_read_ledger = True
            unread_count = self.count_unread()
            if unread_count == 0 or len(self._missing) >= MISSING_MAX:
                return unread_count == 0
            unread_ids = self._iter_ids(self._seen_count)
            page = await in_thread(lambda: list(islice(unread_ids, PAGE_ITEMS)))
            await self._refresh(page)
            self._seen_count += len(page)
            return len(page) >= unread_count

    async def _wait_for_ledger(self) -> bool:
        height = await self._node.read_barrier(timeout_s=CATCH_UP_S)
        return height is not None and await _wait_for_height(self._node, height)

    async def _refresh(self, ids: Sequence[bytes]) -> None:
        missing, damaged = await in_thread(self._compare_with_vault, ids)
        for consent_id in ids:
            if consent_id in missing:
                self._missing[consent_id] = missing[consent_id]
            else:
                self._missing.pop(consent_id, None)
            if consent_id in missing or consent_id in damaged:
                self._unsettled[consent_id] = None
            else:
                self._unsettled.pop(consent_id, None)

    def _compare_with_vault(self, ids: Sequence[bytes]) -> tuple[dict[bytes, Consent], set[bytes]]:
        """Return the missing consents by id, and the ids of the damaged ones. Blocking."""
        missing, damaged = {}, set()
        for consent_id in ids:
            consent = get_consent(self._node.view(), consent_id)
            assert consent is not None, "a listed consent is in the state"
            try:
                if self._recovery.is_missing(consent):
                    missing[consent_id] = consent
            except StoreCorrupt:  # retention reports the damage, which must not hold up the others
                damaged.add(consent_id)
        return missing, damaged

    # Fetching.

    async def run(self) -> None:
        """Call `poll` until cancelled."""
        await run_periodically(self.poll, interval_s=POLL_INTERVAL_S)

    async def poll(self) -> float:
        """Do one page of background work, and return the seconds until the next is due."""
        seen_count = self._seen_count
        is_exhaustive = await self._read_ledger()
        if not self._has_read_ledger:
            return RETRY_INTERVAL_S
        if time.monotonic() - self._rechecked_s >= POLL_INTERVAL_S:
            self._rechecked_s = time.monotonic()
            await self._refresh(list(self._unsettled))
        await self._fetch_missing()
        progress = Progress(self._seen_count, tuple(self._unsettled))
        await in_thread(self._vault.progress.put, self._job, progress)
        if not is_exhaustive and self._seen_count > seen_count:
            return 0.0
        return POLL_INTERVAL_S if is_exhaustive and not self._missing else RETRY_INTERVAL_S

    async def fetch_now(self) -> bool:
        """Fetch consents for up to `WAIT_S`. Return True if `list_missing` is exhaustive.

        After a slow attempt, as when a peer hangs, it leaves the fetching to `poll`.
        """
        is_exhaustive = False
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                await self._wait_for_ledger()
                is_exhaustive = await self._read_ledger()
                is_quick = len(self._missing) <= PAGE_ITEMS and not self._is_fetch_slow
                if is_exhaustive and self._missing and is_quick:
                    await self._fetch_missing()
        return is_exhaustive

    async def summarize_missing(self) -> MissingConsents:
        """Fetch, and return what the vault still lacks of the consents given at this portal."""
        is_exhaustive = await self.fetch_now()
        lacks_own = any(each.given.department == self.department for each in self.list_missing())
        return MissingConsents(
            lacks_own or not is_exhaustive, await in_thread(self.losses.find_range)
        )

    async def fetch(self, consent_id: bytes) -> None:
        """Make one attempt to fetch a consent that the vault lacks, ahead of any backlog."""
        if (consent := get_consent(self._node.view(), consent_id)) is not None:
            await self._fetch_batch([consent], unreachable=set())

    async def _fetch_missing(self) -> None:
        async with self._fetch_lock:
            unreachable: set[PartyNode] = set()  # each costs one timeout, not one per batch
            newest_first = reversed(self.list_missing())
            started_s = time.monotonic()
            while batch := list(islice(newest_first, BATCH_ITEMS)):
                await self._fetch_batch(batch, unreachable)
            took_long = time.monotonic() - started_s > RPC_TIMEOUT_S / 2
            self._is_fetch_slow = took_long and bool(self._missing)

    async def _fetch_batch(self, consents: Sequence[Consent], unreachable: set[PartyNode]) -> None:
        attempts = {
            consent.consent_id: Attempt(consent, self._list_peers(consent)) for consent in consents
        }
        ids_by_peer: dict[PartyNode, list[bytes]] = {}
        for consent_id, attempt in attempts.items():
            for peer in attempt.awaited - unreachable:
                ids_by_peer.setdefault(peer, []).append(consent_id)

        async def merge(peer: PartyNode, consent_id: bytes, copy: bytes | None) -> None:
            if await self._merge(attempts[consent_id], peer, copy):
                del attempts[consent_id]
                self._missing.pop(consent_id, None)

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
        await self._refresh([consent.consent_id for consent in consents])
        failed = [each for each in attempts.values() if each.consent.consent_id in self._missing]
        if failed:
            await self._give_up(failed, known_peers=ids_by_peer.keys() | unreachable)

    def _list_peers(self, consent: Consent) -> set[PartyNode]:
        view = self._node.view()
        peers: set[PartyNode] = set()
        for party in self.get_parties(consent):
            for operator in (party, get_serving_department(view, party)):
                member = get_member(view, operator)
                if member is not None and not is_retired(view, party):
                    peers.update(PartyNode(party, node_id) for node_id in member.nodes)
        return peers - {PartyNode(self.department, self._node.identity.node_id)}

    async def _request(
        self, peer: PartyNode, ids: Sequence[bytes]
    ) -> tuple[PartyNode, dict[bytes, bytes | None]]:
        body = encode_for_peer(FetchRequest(self._node.events.height, tuple(ids)), self._node.rules)
        response = await call_node(self._node, peer.node_id, peer.party, CONSENT_FETCH_METHOD, body)
        if isinstance(response, bytes):
            with suppress(Malformed):
                return peer, {each.consent_id: each.content for each in _COPIES.decode(response)}
        return peer, {}

    async def _merge(self, attempt: Attempt, peer: PartyNode, copy: bytes | None) -> bool:
        try:
            if copy is not None:
                if await self._recovery.merge_copy(attempt.consent, copy, peer.party):
                    return True
                attempt.rejected.append(copy)
        except RetryLater:
            return False
        except Malformed:
            pass  # it counts as no copy
        attempt.awaited.discard(peer)
        return False

    async def _give_up(
        self, attempts: Sequence[Attempt], *, known_peers: Collection[PartyNode]
    ) -> None:
        async def give_up(attempt: Attempt) -> None:
            attempt.awaited |= self._list_peers(attempt.consent).difference(known_peers)
            awaited = {peer.party for peer in attempt.awaited}
            with suppress(RetryLater, SigningUnavailable):
                await self._recovery.give_up(
                    attempt.consent, awaited=awaited, rejected=attempt.rejected
                )
                self._missing.pop(attempt.consent.consent_id, None)

        if await self._wait_for_ledger():  # a party may have added a node in the meantime
            await asyncio.gather(*map(give_up, attempts))

    # Serving.

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle a `FetchRequest`. The sender gets only the consents whose party it serves."""
        try:
            request = _REQUEST.decode(body)
            await self._vault.ready()
            if self._vault.restore_state.is_locked or not await _wait_for_height(
                self._node, request.height
            ):
                raise RpcError("busy", "this node is still catching up with the ledger")
            copies = await in_thread(self._load_copies, NodeId(sender), request.ids)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        except Unavailable as error:
            raise RpcError(*describe_unavailable(error)) from None
        yield encode_for_peer(copies, self._node.rules)

    def _load_copies(self, sender: NodeId, ids: Sequence[bytes]) -> tuple[ConsentCopy, ...]:
        view = self._node.view()
        peer = get_node(view, sender)
        if peer and (refusal := find_id_token_refusal(view, peer.department)) is not None:
            raise RpcError(refusal.code, refusal.detail)  # a copy contains an ID token
        copies, size_bytes = [], 0
        for consent_id in ids:
            consent = get_consent(view, consent_id)
            if consent is None:
                continue
            parties = self.get_parties(consent)
            is_entitled = any(may_act_for(view, sender, party) for party in parties)
            if not is_entitled or self.department not in parties:
                continue
            with suppress(StoreCorrupt):  # a backup may still have it
                content = self._recovery.load_copy(consent)
                copies.append(ConsentCopy(consent.consent_id, content))
                size_bytes += len(content or b"")
            if size_bytes > RESPONSE_BYTES_MAX // 2:
                break  # the caller asks again for the rest
        return tuple(copies)


async def _wait_for_height(node: Node, height: int) -> bool:
    """Wait until a block is durable on this node. Return False after `RPC_TIMEOUT_S`."""
    heights = node.events.heights(height - 1, certified=False)
    with suppress(TimeoutError):
        async with asyncio.timeout(RPC_TIMEOUT_S), aclosing(heights):
            await anext(heights, None)
    return node.events.height >= height
