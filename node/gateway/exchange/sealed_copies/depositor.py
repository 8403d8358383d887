"""Leaves a provider's sealed copies with their holders.

1. A tag key is sent before its first use, and again whenever the recovery key changes.
2. A consumer gets its copy in the release header, and stores it before its application has the
   response. That costs no call and no fsync.
3. Other copies are sent before the provider responds: those of refusals, writes, large results and
   reports, and all whose holder is not the consumer. If the holder is down, its standby gets them.
4. In the background, each certified receipt is offered to its holder once, and a missing copy is
   sent. This starts again when one of the vaults that it relied on is replaced or restored.
"""

import asyncio
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import batched, islice
from typing import Literal

import structlog
from cachetools import LRUCache, TTLCache

from contracts.consortium import list_serving_nodes
from contracts.grants import Grant, get_grant
from contracts.periods import GrantPeriod, get_grant_periods, get_provider_periods
from contracts.state import period_grants_list
from contracts.usage_index_proofs import (
    GrantProgress,
    PendingReceipt,
    get_matching_tags,
    iter_pending_receipts,
    iter_state_list,
)
from ledger.timestamps import LATEST_MS
from ledger.types import HASH_BYTES
from node.errors import Unavailable
from node.gateway.exchange.messages import HEADER_COPY_BYTES_MAX, HeaderCopy, SealedKey
from node.gateway.exchange.openings import load_exchange_tags
from node.gateway.exchange.sealed_copies.fetcher import CopyFetcher
from node.gateway.exchange.sealed_copies.protocol import (
    DEPOSIT_RESPONSE,
    NAMES_MAX,
    RULES_MIN,
    CopyPart,
    Deposit,
    DepositResponse,
    get_holder,
    iter_holders,
)
from node.gateway.exchange.sealed_copies.sealer import Sealer, TaggedReceipt
from node.gateway.exchange.sealed_copies.sealing import PART_BYTES
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.grant_usage import CACHED_GRANTS_MAX
from node.gateway.exchange.vault.sealed_copies import DepositCursor
from node.replication.runtime.node import Node
from node.system.periodic import run_periodically
from node.system.threads import in_thread

INTERVAL_S = 15.0
"""Time between two background passes."""

RETRY_S = 2.0
"""The same while the node catches up, or rules 2 are not in force."""

HOLDER_TTL_S = 5.0
"""How long a grant's holder is cached for exchanges."""

INLINE_SUBJECTS_MAX = 100
"""Copies with up to this many subjects in total are sealed on the event loop."""

BATCH_SUBJECTS_MAX = 50_000
"""A background batch ends once its receipts may concern this many data subjects."""

TIME_STEP_S = 0.25
"""A background batch is sealed in a multiple of this time, which hides how many tags it has."""

_PART_OVERHEAD_BYTES = 80
_KEYS_MAX = 500

_Keys = tuple[tuple[int, SealedKey], ...]
_Outcome = Literal["done", "more", "failed"]

log = structlog.get_logger("concordat.exchange")


class CopyDepositor:
    """Sends one department's sealed copies. Does nothing before rules 2."""

    def __init__(
        self, node: Node, department: str, vault: Vault, sealer: Sealer, fetcher: CopyFetcher
    ) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._sealer = sealer
        self._fetcher = fetcher
        self._holders: TTLCache[bytes, tuple[str | None]]
        self._holders = TTLCache(CACHED_GRANTS_MAX, HOLDER_TTL_S)
        self._sent_keys: LRUCache[bytes, object] = LRUCache(CACHED_GRANTS_MAX)
        self._complete_under: bytes | None = None  # the fingerprint of a recovery key

    async def deposit(
        self, grant: Grant, receipts: Sequence[TaggedReceipt], *, period: int | None = None
    ) -> HeaderCopy | None:
        """Send the copies of certified receipts, or leave them to the background if that fails.

        Args:
            period: If the only receipt is about to get a release header, the period of its tag key.

        Returns:
            The copy, if it was not sent because it belongs into that header.
        """
        if self._node.rules < RULES_MIN or (holder := self._get_holder(grant)) is None:
            return None
        try:
            if sum(each.receipt.subjects for each in receipts) <= INLINE_SUBJECTS_MAX:
                parts = self._seal(grant, receipts)
            else:
                parts = await in_thread(self._seal, grant, receipts)
        except Unavailable:  # the vault raises its own alarm
            return None
        is_small = len(parts) == 1 and len(parts[0].sealed) <= HEADER_COPY_BYTES_MAX
        if period is not None and is_small and holder == grant.consumer:
            return HeaderCopy(period, parts[0].sealed)
        await self._send_now(grant, (), parts)
        return None

    async def deposit_key(self, grant: Grant, epoch: int) -> None:
        """Send a recorded tag key, or leave it to the background if that fails."""
        if self._node.rules >= RULES_MIN:
            with suppress(Unavailable):
                await self._send_now(grant, self._seal_keys(grant, [epoch]), ())

    async def _send_now(self, grant: Grant, keys: _Keys, parts: Sequence[CopyPart]) -> None:
        """Send to the first node of the holder or its standby that stores everything."""
        view = self._node.view()
        for holder in iter_holders(view, grant):
            for node_id in list_serving_nodes(view, holder):
                if await self._send(node_id, holder, grant, keys, parts):
                    return

    def _get_holder(self, grant: Grant) -> str | None:
        if (cached := self._holders.get(grant.grant_id)) is None:
            cached = self._holders[grant.grant_id] = (
                get_holder(self._node.executed_view(), grant),
            )
        return cached[0]

    def _seal(self, grant: Grant, receipts: Sequence[TaggedReceipt]) -> list[CopyPart]:
        return [
            CopyPart(each.record_id, each.receipt.subjects_root, number, sealed)
            for each in receipts
            for number, sealed in reversed(list(enumerate(self._sealer.seal(grant, each))))
        ]

    def _seal_keys(self, grant: Grant, epochs: Iterable[int]) -> _Keys:
        keys = ((epoch, self._sealer.seal_key(grant, epoch)) for epoch in epochs)
        return tuple((epoch, key) for epoch, key in keys if key is not None)

    async def _send(
        self, node_id: bytes, holder: str, grant: Grant, keys: _Keys, parts: Sequence[CopyPart]
    ) -> bool:
        for request in _split_deposit(grant.grant_id, keys, parts):
            if await self._call(node_id, holder, request) is None:
                return False
        return True

    async def _call(self, node_id: bytes, holder: str, request: Deposit) -> DepositResponse | None:
        return await self._fetcher.client.call(node_id, holder, request, DEPOSIT_RESPONSE)

    # The background.

    async def run(self) -> None:
        """Call `poll` periodically, and continuously while there is work left."""
        await run_periodically(self.poll, interval_s=INTERVAL_S)

    async def poll(self) -> float | None:
        """Offer each grant's keys and its next batch of receipts. Return 0 if there are more."""
        node = self._node
        if node.rules < RULES_MIN or not node.has_caught_up or self._vault.restore_state.is_locked:
            return RETRY_S
        await in_thread(self._sealer.refresh)
        fingerprint = self._sealer.fingerprint
        by_holder = await in_thread(self._list_grants)
        if node.events.certified_height < node.events.height:  # only certified receipts get copies
            await anext(node.events.heights(node.events.height - 1, certified=True), None)
        outcomes = {name: await self._update_holder(name, each) for name, each in by_holder.items()}
        client, now_s = self._fetcher.client, time.monotonic()
        client.failing_since_s = {
            holder: client.failing_since_s.get(holder, now_s)
            for holder, each in outcomes.items()
            if "failed" in each
        }
        is_complete = outcomes and all(each == {"done"} for each in outcomes.values())
        previous, self._complete_under = self._complete_under, fingerprint if is_complete else None
        if is_complete and previous != fingerprint:
            log.info("sealed copies are complete", department=self._department)
        return 0.0 if any("more" in each for each in outcomes.values()) else None

    async def _update_holder(self, holder: str, grants: Sequence[Grant]) -> set[_Outcome]:
        probe, vaults = Deposit(grants[0].grant_id), {}
        for node_id in list_serving_nodes(self._node.view(), holder):
            response = await self._call(node_id, holder, probe)
            vaults[node_id] = response.generation if response else None
        try:
            return {await self._update(holder, vaults, grant) for grant in grants}
        except Unavailable:  # the vault raises its own alarm
            return {"failed"}

    def _list_grants(self) -> dict[str, list[Grant]]:
        """Return the grants with unexpired tags, by holder. Blocking."""
        view, by_holder = self._node.view(), dict[str, list[Grant]]()
        periods = get_provider_periods(view, self._department).retained
        lists = (period_grants_list(self._department, each) for each in periods)
        for grant_id in {each for key in lists for each in iter_state_list(view.reader.get, key)}:
            grant = get_grant(view, grant_id)
            if grant and grant.tag_epochs and (holder := get_holder(view, grant)):
                by_holder.setdefault(holder, []).append(grant)
        return by_holder

    async def _update(
        self, holder: str, vaults: dict[bytes, bytes | None], grant: Grant
    ) -> _Outcome:
        """Send what a holder lacks of a grant's keys and next receipts.

        Args:
            vaults: The generation of each of the holder's nodes, or None if it does not respond.
        """
        node, grant_id = self._node, grant.grant_id
        responding = {node_id: each for node_id, each in vaults.items() if each}
        if not responding or not await self._update_keys(holder, responding, grant):
            return "failed"
        saved = cursor = self._vault.sealed_copies.get_cursor(node.ledger_id, grant_id)
        # A sibling that has left may not have sent its copies.
        siblings = tuple(sorted(list_serving_nodes(node.view(), self._department)))
        if is_outdated := cursor.siblings != siblings or any(
            node_id not in vaults or vaults[node_id] not in (None, generation)
            for node_id, generation in cursor.vaults
        ):
            cursor = DepositCursor((0, 0), (), siblings)
        if cursor.position[0] < grant.receipts.count:
            receipts, position = await in_thread(self._read_batch, grant, cursor.position)
            if not await self._offer(holder, list(responding), grant, receipts):
                return "failed"
            relied_on = tuple(sorted({*cursor.vaults, *responding.items()}))
            cursor = DepositCursor(position, relied_on, siblings)
        if cursor != saved:
            await self._vault.sealed_copies.put_cursor(node.ledger_id, grant_id, cursor)
        if cursor.position[0] >= grant.receipts.count:
            return "done"
        return (
            "failed" if is_outdated and saved.vaults else "more"
        )  # or a holder could keep it busy

    async def _update_keys(self, holder: str, vaults: dict[bytes, bytes], grant: Grant) -> bool:
        """Send a grant's keys to each node that may lack them. Return False if none has them."""
        state = (vaults, self._sealer.fingerprint, grant.subjects_epoch)
        if self._sent_keys.get(grant.grant_id) == state:
            return True
        epochs = grant.unexpired_epochs
        has_all = all([await self._fetcher.fetch_key(grant, epoch) for epoch in epochs])
        keys = await in_thread(self._seal_keys, grant, epochs)
        sent = [await self._send(each, holder, grant, keys, ()) for each in vaults]
        if all(sent) and has_all:
            self._sent_keys[grant.grant_id] = state
        return any(sent)

    def _read_batch(
        self, grant: Grant, position: tuple[int, int]
    ) -> tuple[list[PendingReceipt], tuple[int, int]]:
        """Return the next unexpired receipts, and the position after them. Blocking."""
        periods = get_grant_periods(self._node.view(), grant.grant_id)
        first_line = periods[0].first_line if periods else grant.receipts.count
        position = max(position, (first_line, 0))
        used = GrantPeriod(0, first_line, tuple(grant.unexpired_epochs))
        ledger, start = self._node.store.get, GrantProgress(*position)
        receipts, subjects = [], 0
        for pending, reached in islice(
            iter_pending_receipts(ledger, grant, used, start, LATEST_MS), NAMES_MAX
        ):
            position = (reached.line, reached.offset)
            if pending is not None and pending.receipt.subjects:
                receipts.append(pending)
                subjects += pending.receipt.subjects
            if subjects >= BATCH_SUBJECTS_MAX:
                break
        return receipts, position

    async def _offer(
        self, holder: str, node_ids: Sequence[bytes], grant: Grant, receipts: list[PendingReceipt]
    ) -> bool:
        """Send the copies that none of a holder's nodes has. Return False if a call fails."""
        for node_id in node_ids:
            offered = tuple((each.epoch, each.receipt.subjects_root) for each in receipts)
            response = await self._call(node_id, holder, Deposit(grant.grant_id, offered=offered))
            if response is None:
                return False
            wanted = set(response.wanted)
            receipts = [each for each in receipts if each.receipt.subjects_root in wanted]
            if not receipts:
                return True
        started_s = time.monotonic()
        parts = await in_thread(lambda: self._seal(grant, list(self._iter_tagged(grant, receipts))))
        await asyncio.sleep(TIME_STEP_S - (time.monotonic() - started_s) % TIME_STEP_S)
        return await self._send(node_ids[0], holder, grant, (), parts)

    def _iter_tagged(
        self, grant: Grant, receipts: Sequence[PendingReceipt]
    ) -> Iterator[TaggedReceipt]:
        """Yield the receipts whose tags the vault has. Blocking."""
        view, first_ledger_id = self._node.view(), self._node.first_ledger_id
        for each in receipts:
            tags = load_exchange_tags(self._vault, view, each.receipt.exchange_id)
            if tags and get_matching_tags(first_ledger_id, each.receipt, tags.opening) is not None:
                yield TaggedReceipt(
                    each.access[:HASH_BYTES], each.terms.version, each.receipt, tags
                )


def _split_deposit(grant_id: bytes, keys: _Keys, parts: Sequence[CopyPart]) -> Iterator[Deposit]:
    """Yield requests of limited size."""
    for each in batched(keys, _KEYS_MAX, strict=False):
        yield Deposit(grant_id, each)
    batch: list[CopyPart] = []
    size_bytes = 0
    for part in parts:
        size_bytes += len(part.sealed) + _PART_OVERHEAD_BYTES
        if batch and size_bytes > PART_BYTES:
            yield Deposit(grant_id, parts=tuple(batch))
            batch, size_bytes = [], len(part.sealed)
        batch.append(part)
    if batch:
        yield Deposit(grant_id, parts=tuple(batch))
