"""Finds all accesses to a person's data at a provider, for auditors and access reports.

Unlike her access log, the result includes the accesses under deferred grants
(`node.privacy.usage_index.unindexed_accesses`). Periods are searched one at a time. A cancelled
search stops at the end of its current period, and concurrent searches alternate between periods.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from contracts.coverage import is_searched
from contracts.grants import Grant
from contracts.periods import (
    GrantPeriod,
    Period,
    get_period,
    get_provider_periods,
)
from contracts.subjects import subject_tag
from contracts.usage_index import AccessTerms
from contracts.usage_index_proofs import SubjectAccesses, UnindexedAccess, iter_period_grants
from ledger.codec import encode
from ledger.store_keys import Get
from node.errors import Unavailable
from node.gateway.exchange.subject_tags import TagKeyUnavailable
from node.gateway.exchange.vault import Vault
from node.privacy.access_logs.access_log import AccessLogService
from node.privacy.usage_index.indexer import UsageIndexer
from node.privacy.usage_index.tree import count_unopened, get_progress, iter_indexed_accesses
from node.privacy.usage_index.unindexed_accesses import count_unindexed_losses
from node.replication.peers.rpc import RpcError
from node.replication.runtime.node import Node
from node.replication.storage.scope_schedule import Scope
from node.system.threads import in_thread

UPDATE_TIMEOUT_S = 15.0
"""How long a search waits for the vault's table to catch up, for example after a restore."""


class FoundAccess(NamedTuple):
    """An access to a person's data under one of her identifiers. `time_ms` is Unix time."""

    grant_id: bytes
    identifier: str
    access_id: bytes
    time_ms: int
    terms: AccessTerms


@dataclass(slots=True)
class FoundAccesses:
    """A person's accesses, in no particular order.

    Attributes:
        unopened: The ids of the grants with receipts that cannot be attributed to anybody.
        unsearched: The ids of the grants that could not be searched completely at the moment,
            because an index is being rebuilt, another node is down, or lost tags may still arrive.
        dataset: For local numbers, the "publisher/name" of the only dataset that was searched.
    """

    accesses: list[FoundAccess] = field(default_factory=list)
    unopened: set[bytes] = field(default_factory=set)
    unsearched: set[bytes] = field(default_factory=set)
    dataset: str | None = None

    @property
    def is_exhaustive(self) -> bool:
        """Whether no access can be missing."""
        return not self.unopened and not self.unsearched


class _Query(NamedTuple):
    identifiers: Sequence[str]
    dataset: str | None
    loop: asyncio.AbstractEventLoop
    unindexed_only: bool = False


class AccessHistory:
    """Searches the accesses to one department's data.

    A search for local numbers needs their `dataset`, as "publisher/name" (`contracts.coverage`).
    """

    def __init__(
        self,
        node: Node,
        department: str,
        vault: Vault,
        indexer: UsageIndexer,
        access_log: AccessLogService,
    ) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._indexer = indexer
        self._unindexed = indexer.unindexed
        self._access_log = access_log
        self._thread_lock = asyncio.Lock()

    async def find(
        self, identifiers: Sequence[str], *, dataset: str | None = None
    ) -> FoundAccesses:
        """Return a person's accesses in all retained periods, without proofs."""
        is_current = await self._unindexed.catch_up()
        periods = get_provider_periods(self._node.view(), self._department).retained
        query = _Query(identifiers, dataset, asyncio.get_running_loop())
        return await self._search(list(periods.values()), query, is_current=is_current)

    async def audit_subject(
        self, identifier: str, number: int | None = None, *, dataset: str | None = None
    ) -> SubjectAccesses:
        """Return a person's access log of one period, and her accesses that it does not cover.

        Args:
            number: The period, by default the latest retained one.

        Raises:
            SourceUnavailable: The index or a tag key is not available at the moment.
        """
        provider, loop = self._department, asyncio.get_running_loop()
        is_current = await self._unindexed.catch_up()
        periods = get_provider_periods(self._node.view(), provider).retained
        if number is None:
            number = max(periods, default=None)
        if number is None or number not in periods:
            return SubjectAccesses(provider, list(periods), number, None, [], is_current)
        # The log is built last, so that a new index causes an overlap and not a gap.
        query = _Query([identifier], dataset, loop, unindexed_only=True)
        found = await self._search([periods[number]], query, is_current=is_current)
        log = await self._run(self._encode_log, number, query)
        unindexed = [
            UnindexedAccess(each.grant_id.hex(), each.access_id.hex(), each.terms.fields)
            for each in found.accesses
        ]
        return SubjectAccesses(provider, list(periods), number, log, unindexed, found.is_exhaustive)

    def _encode_log(self, number: int, query: _Query) -> bytes | None:
        period = get_period(self._node.view(), self._department, number)
        if period is None or not period.indexed_until_ms:
            return None
        log = self._access_log.build_access_log(
            query.identifiers, number, query.loop, dataset=query.dataset
        )
        return encode(log)

    async def _run[Result](self, function: Callable[..., Result], *arguments: Any) -> Result:
        async with self._thread_lock:
            return await in_thread(function, *arguments)

    async def _search(
        self, periods: Sequence[Period], query: _Query, *, is_current: bool
    ) -> FoundAccesses:
        found = FoundAccesses(dataset=query.dataset)
        updated: dict[int, int] = {}  # by period: the updater's rewinds before the update
        with suppress(TimeoutError):
            async with asyncio.timeout(UPDATE_TIMEOUT_S):
                for period in reversed(periods):
                    rewinds = self._unindexed.rewinds
                    with suppress(Unavailable):
                        if await self._unindexed.update(period) and is_current:
                            updated[period.number] = rewinds
        for number in (period.number for period in periods):
            await self._run(self._search_period, number, query, found, updated.get(number))
        return found

    def _search_period(
        self, number: int, query: _Query, found: FoundAccesses, rewinds: int | None
    ) -> None:
        """Add a period's accesses to `found`. Blocking. `rewinds` is None without an update."""
        view = self._node.view()
        period = get_period(view, self._department, number)
        if period is None:
            return  # it has expired meanwhile
        listed = iter_period_grants(self._node.store.get, view, self._department, number)
        grants = [(grant, used) for grant, used in listed if is_searched(grant, query.dataset)]
        searched = set()
        with suppress(Unavailable), self._unindexed.open_index(period) as index:
            for grant, used in grants:
                with suppress(RpcError):  # a tag key could not be stored or replaced
                    self._search_grant(index.get, grant, used, query, found)
                    searched.add(grant.grant_id)
        for grant, _ in grants:
            if rewinds != self._unindexed.rewinds or grant.grant_id not in searched:
                found.unsearched.add(grant.grant_id)

    def _search_grant(
        self, index: Get, grant: Grant, used: GrantPeriod, query: _Query, found: FoundAccesses
    ) -> None:
        grant_id = grant.grant_id
        table = self._vault.get_access_table(self._node.ledger_id, used.number)
        cursor, first_line = table.get_cursor(grant_id), get_progress(index, grant_id, used).line
        has_unindexed = cursor.local_position > (first_line, 0)

        def add_loss() -> None:
            is_recovering = self._indexer.is_recovering(used.number, grant_id)
            (found.unsearched if is_recovering else found.unopened).add(grant_id)

        is_in_index = not query.unindexed_only and count_unopened(index, grant_id, used.epochs)
        if is_in_index or count_unindexed_losses(index, grant_id, used, cursor):
            add_loss()
        elif cursor.complete_from_line > first_line:
            found.unsearched.add(grant_id)  # the table continues a newer index than this one
        if query.unindexed_only and not has_unindexed:
            return
        for epoch in used.epochs:
            state = grant.get_tag_epoch(epoch)
            if state is None:
                continue
            try:
                key = self._access_log.load_tag_key(grant_id, epoch, query.loop)
            except TagKeyUnavailable:
                found.unsearched.add(grant_id)
                continue
            if key is None:
                add_loss()
                continue
            for identifier in query.identifiers:
                tag = subject_tag(key, grant_id, identifier)
                if not query.unindexed_only:
                    for indexed in iter_indexed_accesses(index, grant_id + tag):
                        found.accesses.append(FoundAccess(grant_id, identifier, *indexed))
                rows = table.find(Scope(grant_id, state.period), tag) if has_unindexed else []
                found.accesses += (
                    FoundAccess(grant_id, identifier, row.access, row.time_ms, row.terms)
                    for row in rows
                    if first_line <= row.line < grant.receipts.count
                )
