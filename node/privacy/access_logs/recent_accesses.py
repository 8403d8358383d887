"""Finds the accesses to a person's data that no usage index proves yet, for her access log.

They come from the vault's access table, and are only the provider's statement. Grants that are
still deferred are left out before anything is awaited, read or counted. They therefore affect
neither the list, nor its truncation, nor whether it is said to be whole.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Annotated, NamedTuple

from msgspec import Meta

from contracts.coverage import is_searched
from contracts.grants import Grant, serves_my_data
from contracts.periods import GrantPeriod, Period, get_period
from contracts.subjects import subject_tag
from contracts.usage_index import ACCESS_ID_BYTES, AccessTerms, is_disclosed
from contracts.usage_index_proofs import iter_period_grants
from ledger.codec import Format
from ledger.store_keys import Get
from ledger.types import Hash, Natural
from ledger.vrf import VrfKey
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.access_table import AccessRow
from node.privacy.usage_index.tree import get_progress, iter_indexed_accesses
from node.privacy.usage_index.unindexed_accesses import AccessTableUpdater, count_unindexed_losses
from node.replication.peers.rpc import RpcError
from node.replication.runtime.node import Node
from node.replication.storage.ledger_view import LedgerView
from node.replication.storage.scope_schedule import Scope

RECENT_ACCESSES_MAX = 1_000
"""Maximum number of recent accesses in a provider's response. Older ones wait for the index."""

UPDATE_TIMEOUT_S = 8.0
"""How long a search waits for the table. The portal waits 30 s for the whole response."""


class RecentAccess(Format, frozen=True):
    """An access that a provider reports without proof.

    Attributes:
        access: Record id ‖ zero-based index of the receipt in that record (2 bytes).
        time_ms: The Unix time of the receipt's block.
        is_named: Whether the query named the person.
    """

    grant_id: Hash
    access: Annotated[bytes, Meta(min_length=ACCESS_ID_BYTES, max_length=ACCESS_ID_BYTES)]
    time_ms: Natural
    terms: AccessTerms
    is_named: bool


class RecentAccesses(Format, frozen=True):
    """A person's accesses in one period that its usage index lacks, without visits to My data.

    Attributes:
        accesses: Newest first.
        is_whole: False if some may be missing, as when one of the provider's nodes is down.
        has_more: Older ones were left out.
    """

    accesses: Annotated[tuple[RecentAccess, ...], Meta(max_length=RECENT_ACCESSES_MAX)] = ()
    is_whole: bool = False
    has_more: bool = False


class _Match(NamedTuple):
    time_ms: int
    grant_id: bytes
    row: AccessRow


class RecentAccessFinder:
    """A single search for one person's recent accesses.

    Args:
        load_tag_key: Like `AccessLogService.load_tag_key`, given a grant id and an epoch.
        is_named: Given an access id and her tags, returns whether the query named her.

    Attributes:
        lost: By grant id, how many of the searched receipts could not be opened. `find` leaves it
            to the caller whether they make the result incomplete.
    """

    def __init__(
        self,
        *,
        node: Node,
        vault: Vault,
        updater: AccessTableUpdater,
        identifiers: Sequence[str],
        load_tag_key: Callable[[bytes, int], VrfKey | None],
        is_named: Callable[[bytes, set[bytes]], bool],
    ) -> None:
        self._node = node
        self._vault = vault
        self._updater = updater
        self._identifiers = identifiers
        self._load_tag_key = load_tag_key
        self._is_named = is_named
        self._tags: set[bytes] = set()
        self._newest: list[_Match] = []
        self._is_exhaustive = False
        self._has_more = False
        self.lost: dict[bytes, int] = {}

    def find(
        self,
        number: int,
        loop: asyncio.AbstractEventLoop,
        check_cancelled: Callable[[], None],
        *,
        with_indexed: bool = False,
    ) -> RecentAccesses:
        """Search a period. Blocking. Raises Unavailable if the vault or index cannot be read.

        Args:
            with_indexed: Also list what the index has, because that cannot be proven at the moment.
        """
        provider, disclosed_ms = self._updater.department, self._updater.disclosed_ms()
        period = get_period(self._node.view(), provider, number)
        if period is None:
            return RecentAccesses()  # this node lags behind the portal
        rewinds = self._updater.rewinds
        self._is_exhaustive = asyncio.run_coroutine_threadsafe(self._update(period), loop).result()
        with (
            self._updater.open_index(period) as index,
            closing(self._node.store.snapshot()) as ledger,
        ):
            view = LedgerView(ledger)
            for grant, used in iter_period_grants(ledger.get, view, provider, number):
                check_cancelled()
                if not is_searched(grant):
                    continue
                if is_disclosed(grant, disclosed_ms) and not serves_my_data(view, grant):
                    self._search(grant, used, index.get, with_indexed=with_indexed)
        self._is_exhaustive &= rewinds == self._updater.rewinds
        accesses = []
        for time_ms, grant_id, row in self._newest:
            is_named = self._is_named(row.access, self._tags)
            accesses.append(RecentAccess(grant_id, row.access, time_ms, row.terms, is_named))
        return RecentAccesses(tuple(accesses), self._is_exhaustive, self._has_more)

    async def _update(self, period: Period) -> bool:
        try:
            async with asyncio.timeout(UPDATE_TIMEOUT_S):
                is_current = await self._updater.catch_up()
                return await self._updater.update_disclosed(period) and is_current
        except TimeoutError:
            return False

    def _search(self, grant: Grant, used: GrantPeriod, index: Get, *, with_indexed: bool) -> None:
        """Add the person's accesses under a grant, from its first line that is not indexed."""
        grant_id = grant.grant_id
        first_line = get_progress(index, grant_id, used).line
        table = self._vault.get_access_table(self._node.ledger_id, used.number)
        cursor = table.get_cursor(grant_id)
        if count := count_unindexed_losses(index, grant_id, used, cursor):
            self.lost[grant_id] = count
        else:
            self._is_exhaustive &= cursor.complete_from_line <= first_line
        if cursor.local_position <= (first_line, 0) and not with_indexed:
            return
        lines = range(first_line, grant.receipts.count)
        identifiers = set(self._identifiers)
        for epoch in used.epochs:
            state = grant.get_tag_epoch(epoch)
            if state is None:
                continue
            try:
                key = self._load_tag_key(grant_id, epoch)
            except RpcError:
                key = None
            if key is None:
                self._is_exhaustive = False
                continue
            for identifier in sorted(identifiers):
                tag = subject_tag(key, grant_id, identifier)
                self._tags.add(tag)
                rows = table.find_last(Scope(grant_id, state.period), tag, RECENT_ACCESSES_MAX + 1)
                self._add([_Match(row.time_ms, grant_id, row) for row in rows if row.line in lines])
                indexed = iter_indexed_accesses(index, grant_id + tag) if with_indexed else ()
                newest = deque(indexed, RECENT_ACCESSES_MAX + 1)
                self._add([_Match(x.time_ms, grant_id, AccessRow(0, *x)) for x in newest])

    def _add(self, matches: Sequence[_Match]) -> None:
        distinct = dict.fromkeys((*self._newest, *matches))  # the table may have a row twice
        self._has_more |= max(len(matches), len(distinct)) > RECENT_ACCESSES_MAX
        self._newest = sorted(distinct, key=lambda each: -each.time_ms)[:RECENT_ACCESSES_MAX]
