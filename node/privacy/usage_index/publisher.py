"""Publishes a department's usage index of each period, and reads the published ones.

Every node of the department builds every index, and the first to finish records its root.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple

from contracts.consortium import is_retired
from contracts.periods import Period, get_period, get_provider_periods
from contracts.usage_index import SubjectsIndex, get_index, get_latest_index, needs_new_recount
from contracts.usage_index_proofs import iter_period_grants
from ledger.codec import Format
from ledger.store_keys import Get
from node.errors import Unavailable
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.progress import Progress
from node.privacy.usage_index.builder import IndexBuilder
from node.privacy.usage_index.stores import IndexStores, StoreId
from node.privacy.usage_index.tree import get_index_summary, has_staged
from node.replication.replica.errors import StoreCorrupt
from node.replication.runtime.node import Node
from node.replication.storage.scope_schedule import Scope
from node.system.threads import in_thread

RECENT_INDEXES_MAX = 3
"""Number of a period's recently published indexes with which a node compares its own store."""


class PublishedIndex(NamedTuple):
    """A published index that this node can prove: its cutoff, and a snapshot of its store."""

    until_ms: int
    get: Get


class _Snapshot(NamedTuple):
    """A store as it was before its current update. `context` keeps the store open."""

    get: Get
    context: ExitStack


class IndexPublisher:
    """Keeps one department's own usage indexes up to date.

    Args:
        submit: Submits a record of a kind, unless another node of the department was first.
    """

    def __init__(
        self,
        node: Node,
        department: str,
        vault: Vault,
        stores: IndexStores,
        builder: IndexBuilder,
        submit: Callable[[str, Format], Awaitable[None]],
    ) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._stores = stores
        self._builder = builder
        self._submit = submit
        self._matched: set[tuple[int, int]] = (
            set()
        )  # period and cutoff of the indexes in the stores
        self._snapshots: dict[StoreId, _Snapshot] = {}
        self._built: dict[int, tuple[StoreId, int]] = {}  # by period: last finished store, cutoff

    def list_due(self, until_ms: int) -> list[Period]:
        """Return the periods to update at the cutoff `until_ms`, newest first.

        They need a new index, or have one with which this node has not compared its store.
        """
        periods = get_provider_periods(self._node.view(), self._department).retained.values()
        published = {(each.number, each.indexed_until_ms) for each in periods}
        self._matched &= published
        unmatched = {number for number, cutoff_ms in published - self._matched if cutoff_ms}
        return [
            period
            for period in reversed(periods)
            if period.indexed_until_ms <= until_ms and not period.has_expiry_since(until_ms)
            if self._is_due(period, until_ms)
            or period.number in unmatched
            or self._needs_rebuild(period, until_ms)
        ]

    def invalidate(self, period: int) -> None:
        """Have a period's index built again, because lost tags have turned up. Blocking.

        A store with a published index serves until the next cutoff. Any other is removed at once.
        """
        for store_id in self._stores.list_ids(self._department, period):
            with self._stores.open(store_id) as store:
                if not get_index_summary(store.get)[1]:
                    continue
                snapshot = self._snapshots.get(store_id)
                is_published = self._match_published(period, store.snapshot_getter()) or (
                    snapshot and self._match_published(period, snapshot.get)
                )
            if not is_published:
                self._remove(store_id)
            elif store_id.first_cutoff_ms > self._get_invalid_until_ms(period):
                self._vault.progress.put(_name_job(period), Progress(store_id.first_cutoff_ms))

    def is_invalid(self, period: int) -> bool:
        """Return True if the store of a period's published index is to be replaced. Blocking."""
        return any(self._list_invalid(period))

    def _list_invalid(self, period: int) -> list[bool]:
        """Return for each of a period's stores, newest first, whether `invalidate` affects it."""
        until_ms = self._get_invalid_until_ms(period)
        store_ids = self._stores.list_ids(self._department, period) if until_ms else []
        return [each.first_cutoff_ms <= until_ms for each in store_ids]

    def _get_invalid_until_ms(self, period: int) -> int:
        return self._vault.progress.get(_name_job(period)).seen_count

    def _needs_rebuild(self, period: Period, until_ms: int) -> bool:
        earlier_ms = max(period.indexed_until_ms, self._get_invalid_until_ms(period.number))
        return until_ms > earlier_ms and self.is_invalid(period.number)

    def _is_due(self, period: Period, until_ms: int) -> bool:
        if period.is_index_due(until_ms):
            return True
        view = self._node.view()
        latest = get_index(view, self._department, period.number, period.indexed_until_ms)
        if latest is None or latest.index.until_ms >= until_ms:
            return False
        return needs_new_recount(view, latest)

    async def update(self, period: Period, until_ms: int) -> bool:
        """Extend a period's index for one time slice, and publish it if it is finished.

        A store can differ from the published index if openings were lost. It is then built again
        from the remaining openings, and the result is published if it still differs.

        Returns:
            False if there is work left. Raises the same as `IndexBuilder`.
        """
        store_id = await in_thread(self._begin_update, period, until_ms)
        if not self._is_due(period, until_ms) and await in_thread(self._matches, store_id, period):
            await in_thread(self._finish_update, store_id, until_ms)  # as usual after a restart
            return True
        summary = await self._builder.run(self._builder.extend, store_id, until_ms)
        if summary is None:
            return False
        self._built[period.number] = (store_id, until_ms)
        if until_ms >= period.end_ms:
            scopes = await in_thread(self._list_missing_scopes, period)
            await asyncio.gather(*map(self._vault.scopes.create, scopes))
        latest = get_latest_index(self._node.view(), self._department, period.number)
        if latest is None or latest.index.until_ms < until_ms:
            differs = latest is None or latest.index.summary != summary
            is_rebuilt = store_id.first_cutoff_ms > period.indexed_until_ms
            if self._is_due(period, until_ms) or (differs and is_rebuilt):
                body = SubjectsIndex(period.number, until_ms, *summary)
                await self._submit("subjects.index", body)
        await in_thread(self._finish_update, store_id, until_ms)
        return True

    def _list_missing_scopes(self, period: Period) -> list[Scope]:
        """Return the scopes that the vault lacks for a period's grants. Blocking.

        The retention sweep expires only what is in the vault. Without these, receipts that were
        reported in bulk, or whose openings are lost, would stay in the index for ever.
        """
        ledger, view = self._node.store.get, self._node.view()
        grants = iter_period_grants(ledger, view, self._department, period.number)
        scopes = (Scope(grant.grant_id, period.number) for grant, _ in grants)
        return [scope for scope in scopes if not self._vault.scopes.is_used(scope)]

    def _begin_update(self, period: Period, until_ms: int) -> StoreId:
        """Return the store to extend, after taking a snapshot of it for readers. Blocking."""
        existing = self._stores.list_ids(self._department, period.number)
        if not existing or period.has_expiry_since(existing[0].first_cutoff_ms):
            return StoreId(self._department, period.number, until_ms)
        store_id = existing[0]
        if self._needs_rebuild(period, until_ms) and self._list_invalid(period.number)[0]:
            return store_id._replace(first_cutoff_ms=until_ms)
        if store_id not in self._snapshots:
            with ExitStack() as context:
                store = context.enter_context(self._stores.open(store_id))
                self._snapshots[store_id] = _Snapshot(store.snapshot_getter(), context.pop_all())
        return store_id

    def _finish_update(self, store_id: StoreId, until_ms: int) -> None:
        """Compare a finished store with the ledger, and remove the stores it replaces. Blocking."""
        view = self._node.view()
        period = get_period(view, self._department, store_id.period)
        if period is None or store_id.is_expired(view):
            return
        if self._is_due(period, until_ms) or period.indexed_until_ms > until_ms:
            return  # the ledger has moved on, so the next poll starts again
        self._release_snapshot(store_id)
        for older in self._stores.list_ids(self._department, store_id.period)[1:]:
            self._remove(older)
        if not self._matches(store_id, period):
            with self._stores.open(store_id._replace(first_cutoff_ms=until_ms)):  # creates it
                raise Unavailable(
                    "this node's usage index differs from the published one",
                    remedy="No action is needed: the node rebuilds the index.",
                )
        self._matched.add((period.number, period.indexed_until_ms))

    def _matches(self, store_id: StoreId, period: Period) -> bool:
        """Return True if a store contains the period's latest index. Blocking."""
        view = self._node.view()
        latest = get_index(view, self._department, period.number, period.indexed_until_ms)
        with self._stores.open(store_id) as store:
            if latest is None or has_staged(store.get):
                return False
            return latest.index.summary == get_index_summary(store.get)

    @contextmanager
    def open_published(self, period: int) -> Iterator[PublishedIndex]:
        """Open the latest index of a period that this node can prove. Blocking.

        Raises:
            Unavailable: No store matches one of the period's recently published indexes.
        """
        for store_id in self._stores.list_ids(self._department, period):
            with self._stores.open(store_id) as store:
                published = self._match_published(period, store.snapshot_getter())
                if published is None and (snapshot := self._snapshots.get(store_id)):
                    published = self._match_published(period, snapshot.get)
                if published is not None:
                    yield published
                    return
        raise Unavailable("this node is building its usage index", remedy="Try again later.")

    @contextmanager
    def open_searchable(self, period: int) -> Iterator[PublishedIndex]:
        """Like `open_published`, but fall back to a rebuilt index that awaits the next cutoff.

        That index proves nothing yet, but it has all accesses that the department can still find.
        """
        with ExitStack() as context:
            try:
                index = context.enter_context(self.open_published(period))
            except Unavailable:
                if (built := self._built.get(period)) is None:
                    raise
                store_id, until_ms = built
                store = context.enter_context(self._stores.open(store_id))
                index = PublishedIndex(until_ms, store.snapshot_getter())
                if has_staged(index.get):
                    raise
            yield index

    def count_unopened(self, period: int) -> int:
        """Return the number of unopened receipts in a period's index. Blocking."""
        latest = get_latest_index(self._node.view(), self._department, period)
        if latest is None:
            return 0
        if (period, latest.index.until_ms) not in self._matched:
            with suppress(Unavailable), self.open_searchable(period) as index:
                return get_index_summary(index.get)[1]
        return latest.index.unopened

    def list_missing(self) -> list[Period]:
        """Return the periods whose index this node lacks, as after a restore. Blocking."""
        missing = []
        for period in get_provider_periods(self._node.view(), self._department).retained.values():
            cutoff_ms = period.indexed_until_ms
            if cutoff_ms and (period.number, cutoff_ms) not in self._matched:
                try:
                    with self.open_published(period.number):
                        pass
                except Unavailable:
                    missing.append(period)
        return missing

    def list_outdated(self) -> list[Period]:
        """Return the periods whose latest index is in no store, oldest first. Blocking."""
        outdated = []
        for period in get_provider_periods(self._node.view(), self._department).retained.values():
            stores = self._stores.list_ids(self._department, period.number)
            if period.indexed_until_ms and not any(self._matches(each, period) for each in stores):
                outdated.append(period)
        return outdated

    def _match_published(self, period: int, get: Get) -> PublishedIndex | None:
        if has_staged(get):
            return None
        view, summary = self._node.view(), get_index_summary(get)
        state = get_latest_index(view, self._department, period)
        for _ in range(RECENT_INDEXES_MAX):
            if state is None:
                break
            if state.index.summary == summary:
                return PublishedIndex(state.index.until_ms, get)
            state = get_index(view, self._department, period, state.before_ms)
        return None

    def remove_expired(self) -> None:
        """Remove the stores with expired tags that no rebuilt index will replace. Blocking.

        The others serve access logs until `update` has published their replacement.
        """
        store_ids, view = self._stores.list_ids(self._department), self._node.view()
        retained = get_provider_periods(view, self._department).retained
        has_left = is_retired(view, self._department)
        for store_id in store_ids:
            if store_id.period not in retained or (has_left and store_id.is_expired(view)):
                self._remove(store_id)

    def remove_expired_restored_indexes(self) -> None:
        """Remove the stores with expired tags that a ledger copy has brought back. Blocking.

        As on any node, a period's latest index stays until its replacement is published.
        """
        view = self._node.view()
        for store_id in self._stores.list_ids(self._department):
            if store_id.is_expired(view):
                period = get_period(view, self._department, store_id.period)
                with suppress(StoreCorrupt):
                    if period is not None and self._matches(store_id, period):
                        continue
                self._remove(store_id)

    def _remove(self, store_id: StoreId) -> None:
        built = self._built.get(store_id.period)
        if built is not None and built[0] == store_id:
            self._built.pop(store_id.period, None)
        self._release_snapshot(store_id)
        self._stores.remove(store_id)

    def _release_snapshot(self, store_id: StoreId) -> None:
        if (snapshot := self._snapshots.pop(store_id, None)) is not None:
            snapshot.context.close()


def _name_job(period: int) -> bytes:
    """Name the `Progress` that has the first cutoff of a period's latest invalid store."""
    return b"invalid-index" + period.to_bytes(8)
