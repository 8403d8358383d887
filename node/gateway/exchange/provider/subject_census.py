"""Counts the data subjects in a grant's receipts, whichever of the provider's nodes served them.

The ledger lists every receipt, so no restart, restore or failover can hide one. Its tags come from
the vault or from a sibling, or else from a copy that the vault has fetched. Until they are
found, it counts with the rounded number of subjects that it states.

The receipt of a refusal also tags the persons who did not fit the limit. They do not count.
"""

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from weakref import WeakValueDictionary

from cachetools import LRUCache

from contracts.exchanges import list_tags
from contracts.grants import Grant, get_grant
from contracts.periods import GrantPeriod, get_grant_periods
from contracts.usage_index_proofs import GrantProgress, PendingReceipt, iter_pending_receipts
from ledger.codec import Decoder, Format, encode_for_peer
from ledger.timestamps import LATEST_MS
from ledger.types import Hash, Natural
from node.gateway.exchange.openings import list_named_tags
from node.gateway.exchange.provider.sibling_calls import MESSAGE_BYTES_MAX, Siblings
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.entries import ProviderEntry
from node.gateway.exchange.vault.grant_usage import CACHED_GRANTS_MAX
from node.replication.peers.rpc import ResponsePart
from node.replication.runtime.node import Node
from node.replication.storage.scope_schedule import Scope
from node.system.threads import in_thread

COUNTED_TAGS_METHOD = "counted-tags"

BATCH_SUBJECTS_MAX = 10_000
"""A batch ends once its receipts state this many subjects, and each states at least ten."""

PART_BYTES_MAX = 1024 * 1024


class CountedTagsRequest(Format, frozen=True):
    """Body of the `counted-tags` RPC between the nodes of one department.

    The response has an item for each exchange: the tags that count against the grant's limit, or
    null if the receiver lacks them.

    Attributes:
        period: The retention period of the tags' key.
        exchange_ids: Exchanges whose receipts are on the ledger.
    """

    grant_id: Hash
    period: Natural
    exchange_ids: tuple[Hash, ...]


_REQUEST: Decoder[CountedTagsRequest] = Decoder(
    CountedTagsRequest, what="request for tags", bytes_max=64 * 1024
)
_RESPONSE: Decoder[tuple[tuple[Hash, ...] | None, ...]] = Decoder(
    tuple[tuple[Hash, ...] | None, ...], what="counted tags", bytes_max=MESSAGE_BYTES_MAX
)


@dataclass(frozen=True, slots=True)
class _Cursor:
    """A position in a grant's receipts.

    Attributes:
        complete_lines: As in `SubjectCount`, like `unknown`.
        asked: The siblings that have denied having the tags of all unknown receipts.
    """

    position: GrantProgress
    complete_lines: int
    unknown: int = 0
    asked: frozenset[bytes] = frozenset()


class SubjectCensus:
    """Keeps the vault's `SubjectCounter` up to date with the ledger."""

    def __init__(self, node: Node, siblings: Siblings, vault: Vault) -> None:
        self._node = node
        self._siblings = siblings
        self._vault = vault
        self._counter = vault.subjects.counter
        self._cursors: LRUCache[Scope, _Cursor] = LRUCache(CACHED_GRANTS_MAX)
        self._recoveries = 0
        self._locks: WeakValueDictionary[Scope, asyncio.Lock] = WeakValueDictionary()

    async def update(self, grant_id: bytes) -> None:
        """Count the new receipts of a grant's latest period, if it limits subjects.

        After a cancellation, the next call resumes the work.

        Raises:
            Unavailable: The vault cannot be accessed.
        """
        grant = get_grant(self._node.view(), grant_id)
        if grant is None or not grant.request.limits.subjects_max or not grant.tag_epochs:
            return
        scope = Scope(grant_id, grant.tag_epochs[-1].period)
        if self._recoveries != self._vault.exchange_tags.recoveries:  # unknown tags may be back
            self._recoveries = self._vault.exchange_tags.recoveries
            self._cursors.clear()
        async with self._locks.setdefault(scope, asyncio.Lock()):
            cursor = self._cursors.get(scope)
            responsive = self._siblings.list_responsive()
            if cursor is None or (cursor.unknown and not responsive <= cursor.asked):
                line = (await in_thread(self._counter.get_count, scope)).complete_lines
                cursor = _Cursor(GrantProgress(line), line)
            while cursor.position.line < grant.receipts.count:
                cursor = self._cursors[scope] = await self._count_batch(grant, scope, cursor)
            await in_thread(
                self._counter.put_progress,
                scope,
                unknown=cursor.unknown,
                complete_lines=cursor.complete_lines,
            )

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[ResponsePart]:
        """Handle the `counted-tags` RPC."""
        async with self._siblings.receive(sender, body, _REQUEST) as request:
            scope = Scope(request.grant_id, request.period)
            found = await in_thread(self._find_counted, scope, request.exchange_ids)
        response = encode_for_peer(tuple(map(found.get, request.exchange_ids)), self._node.rules)
        for offset in range(0, len(response), PART_BYTES_MAX):
            yield response[offset : offset + PART_BYTES_MAX]

    async def _count_batch(self, grant: Grant, scope: Scope, cursor: _Cursor) -> _Cursor:
        missing, position = await in_thread(self._count_locally, grant, scope, cursor.position)
        asked = set()
        for sibling in self._siblings.list_responsive():
            if not missing:
                break
            request = CountedTagsRequest(grant.grant_id, scope.period, tuple(missing))
            response = await self._siblings.call(sibling, COUNTED_TAGS_METHOD, request, _RESPONSE)
            if response is not None:
                asked.add(sibling)
                pairs = zip(request.exchange_ids, response, strict=False)
                found = {exchange_id: tags for exchange_id, tags in pairs if tags is not None}
                await in_thread(self._counter.add, scope, found)
                missing = {key: each for key, each in missing.items() if key not in found}
        if missing:
            missing = await in_thread(self._count_copies, scope, missing)
        if not missing:
            complete_lines = cursor.complete_lines if cursor.unknown else position.line
            return _Cursor(position, complete_lines, cursor.unknown, cursor.asked)
        all_asked = cursor.asked & asked if cursor.unknown else frozenset(asked)
        unknown = cursor.unknown + sum(each.receipt.subjects for each in missing.values())
        return _Cursor(position, cursor.complete_lines, unknown, all_asked)

    def _count_locally(
        self, grant: Grant, scope: Scope, start: GrantProgress
    ) -> tuple[dict[bytes, PendingReceipt], GrantProgress]:
        """Count a batch of receipts from the vault. Blocking.

        Returns:
            Those that it lacks, by exchange id, and the position after it.
        """
        used = self._locate_period(grant, scope.period)
        if start.line < used.first_line:
            start = GrantProgress(used.first_line)
        batch: dict[bytes, PendingReceipt] = {}
        subjects, position = 0, start
        steps = iter_pending_receipts(self._node.store.get, grant, used, start, LATEST_MS)
        while subjects < BATCH_SUBJECTS_MAX and (step := next(steps, None)):
            pending, position = step
            if pending is not None and pending.receipt.subjects:
                subjects += pending.receipt.subjects
                batch[pending.receipt.exchange_id] = pending
        for version in {each.terms.version for each in batch.values()}:
            terms = self._node.view().read_grant_terms(grant, version)
            self._counter.note_limit(scope, terms.limits.subjects_max)
        found = self._find_counted(scope, batch)
        self._counter.add(scope, found)
        return {key: each for key, each in batch.items() if key not in found}, position

    def _count_copies(
        self, scope: Scope, receipts: dict[bytes, PendingReceipt]
    ) -> dict[bytes, PendingReceipt]:
        """Count receipts from copies of the siblings' tags, and return the rest. Blocking.

        A copy shows a refusal only if the persons whom the lookup named did not fit.
        """
        found: dict[bytes, Sequence[bytes]] = {}
        for exchange_id, pending in receipts.items():
            if copy := self._vault.exchange_tags.get(exchange_id):
                was_refused = pending.terms.mode == "lookup" and copy.named == ()
                found[exchange_id] = () if was_refused else copy.opening.tags
        self._counter.add(scope, found)
        return {key: each for key, each in receipts.items() if key not in found}

    def _locate_period(self, grant: Grant, period: int) -> GrantPeriod:
        """Return where the receipts under a period's keys start. They can precede the period."""
        numbered = zip(grant.unexpired_epochs, grant.tag_epochs, strict=True)
        epochs = tuple(epoch for epoch, state in numbered if state.period == period)
        periods = get_grant_periods(self._node.view(), grant.grant_id)
        starts = [each.first_line for each in periods if set(each.epochs) & set(epochs)]
        return GrantPeriod(period, min([grant.receipts.count, *starts]), epochs)

    def _find_counted(self, scope: Scope, ids: Iterable[bytes]) -> dict[bytes, Collection[bytes]]:
        """Return the tags that count for the exchanges that this node counted or served. Blocking.

        The counter lacks reports, and exchanges from 0.5.0, before a crash or without a limit. Of
        their tags, those count that the vault has stored.
        """
        list_stored = cache(partial(self._vault.subjects.list_tags, scope))  # slow
        found: dict[bytes, Collection[bytes]] = {}
        for exchange_id in ids:
            if (counted := self._counter.get_counted(scope, exchange_id)) is not None:
                found[exchange_id] = counted
            elif isinstance(entry := self._vault.entries.get(exchange_id), ProviderEntry):
                named = set(list_named_tags(self._vault, self._node.view(), exchange_id))
                tags = list_tags(entry.subjects)
                found[exchange_id] = [tag for tag in tags if tag in named or tag in list_stored()]
        return found
