"""Counts the data subjects in a grant's receipts, whichever of the provider's nodes served them.

The ledger lists every receipt, so no restart, restore or failover can hide one. Its tags come from
the vault or from a sibling. Until either has them, it counts with the rounded number of subjects
that it states.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from weakref import WeakValueDictionary

from cachetools import LRUCache

from contracts.grants import Grant, get_grant
from contracts.periods import GrantPeriod, get_grant_periods
from contracts.usage_index_proofs import GrantProgress, iter_pending_receipts
from ledger.codec import Decoder, Format, encode_for_peer
from ledger.timestamps import LATEST_MS
from ledger.types import Hash, Natural
from node.gateway.exchange.provider.sibling_calls import MESSAGE_BYTES_MAX, Siblings
from node.gateway.exchange.vault import Vault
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
            found = await in_thread(lambda: [self._find(scope, x) for x in request.exchange_ids])
        response = encode_for_peer(tuple(found), self._node.rules)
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
                missing = {key: count for key, count in missing.items() if key not in found}
        if not missing:
            complete_lines = cursor.complete_lines if cursor.unknown else position.line
            return _Cursor(position, complete_lines, cursor.unknown, cursor.asked)
        all_asked = cursor.asked & asked if cursor.unknown else frozenset(asked)
        unknown = cursor.unknown + sum(missing.values())
        return _Cursor(position, cursor.complete_lines, unknown, all_asked)

    def _count_locally(
        self, grant: Grant, scope: Scope, start: GrantProgress
    ) -> tuple[dict[bytes, int], GrantProgress]:
        """Count a batch of receipts from the vault. Blocking.

        Returns:
            The stated subjects of those that it lacks, by exchange id, and the position after it.
        """
        used = self._locate_period(grant, scope.period)
        if start.line < used.first_line:
            start = GrantProgress(used.first_line)
        found: dict[bytes, Sequence[bytes]] = {}
        missing: dict[bytes, int] = {}
        subjects, position = 0, start
        steps = iter_pending_receipts(self._node.store.get, grant, used, start, LATEST_MS)
        while subjects < BATCH_SUBJECTS_MAX and (step := next(steps, None)):
            pending, position = step
            if pending is not None:
                receipt = pending.receipt
                subjects += receipt.subjects
                if (tags := self._find(scope, receipt.exchange_id)) is not None:
                    found[receipt.exchange_id] = tags
                elif receipt.subjects:
                    missing[receipt.exchange_id] = receipt.subjects
        self._counter.add(scope, found)
        return missing, position

    def _locate_period(self, grant: Grant, period: int) -> GrantPeriod:
        """Return where the receipts under a period's keys start. They can precede the period."""
        first_epoch = grant.subjects_epoch - len(grant.tag_epochs) + 1
        numbered = enumerate(grant.tag_epochs, first_epoch)
        epochs = tuple(epoch for epoch, state in numbered if state.period == period)
        periods = get_grant_periods(self._node.view(), grant.grant_id)
        starts = [each.first_line for each in periods if set(each.epochs) & set(epochs)]
        return GrantPeriod(period, min([grant.receipts.count, *starts]), epochs)

    def _find(self, scope: Scope, exchange_id: bytes) -> Sequence[bytes] | None:
        counted = self._counter.get_counted(scope, exchange_id)
        if counted is None and (tags := self._vault.exchange_tags.get(exchange_id)):
            return tags.opening.tags
        return counted
