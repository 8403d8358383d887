"""Keeps the vault's table of accesses by subject tag, for receipts that no usage index covers yet.

Those are the receipts since the latest cutoff, and all receipts of deferred grants. The table is a
projection of the ledger, and these rules keep it exact:

1. A receipt is added after it is on the ledger, with tags that match it. An exchange therefore
   waits for nothing, and a vault entry without a receipt never appears.
2. Rows are written atomically with their grant's `AccessCursor`. After a crash, a restore or the
   loss of the vault, the work resumes where the table ends.
3. Each node adds the receipts of all nodes of its department. While another node is down, it adds
   its own, and returns to the others later.
4. A receipt that no node can open is counted, so that its loss is stated before the next index.
5. The table is updated periodically and before each search, even if the next index is late. A
   search therefore reads only the latest receipts, and the person's own rows. Updates and searches
   both pause while a lost index is rebuilt.
6. Disclosed and deferred grants are updated in separate partitions, each with its own thread and
   lock. My data waits only for the first, so a deferred receipt can neither delay it nor make it
   incomplete. A grant changes its partition only between two updates of the deferred one.
7. An update of the disclosed grants is spread over its whole interval, so that it does not delay
   lookups. While a search waits for it, it is neither spread nor throttled. Spreading the others
   would delay disclosures (rule 6).

The periodic update also fetches the tag keys that this node has missed.
"""

import asyncio
import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from contracts.grants import Grant
from contracts.periods import (
    GrantPeriod,
    Period,
    get_grant_period,
    get_period,
    get_provider_periods,
)
from contracts.usage_index import is_disclosed
from contracts.usage_index_proofs import (
    GrantProgress,
    OpenedTags,
    PendingReceipt,
    iter_pending_receipts,
    iter_period_grants,
)
from ledger.errors import Malformed
from ledger.store_keys import Get
from node.errors import Unavailable
from node.gateway.exchange.subject_tags import TagKeys
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.access_table import AccessCursor, AccessRow, AccessTable
from node.privacy.usage_index.builder import IndexBuilder
from node.privacy.usage_index.publisher import IndexPublisher, PublishedIndex
from node.privacy.usage_index.tree import RECEIPTS_MAX, SUBJECTS_MAX, count_unopened, get_progress
from node.replication.peers.rpc import PeerUnavailable, RpcError
from node.replication.runtime.department_rpc import list_siblings
from node.replication.runtime.node import Node
from node.replication.storage.ledger_view import LedgerView
from node.replication.storage.scope_schedule import Scope
from node.system.threads import in_thread

UPDATE_INTERVAL_S, DEFERRED_INTERVAL_S = 15.0, 60.0
"""Seconds between the starts of two updates, of the disclosed and of the deferred grants."""

BATCH_PAUSE_S = 0.25
"""The pause after each batch of an update that is spread. A batch costs an fsync or two."""

BATCH_LINES_MIN = 8
"""The smallest batch, in receipt lines. It keeps a node with few lookups from fsyncing for each."""

RETRY_S = 2.0
"""The interval while the node catches up, or waits for its vault or an index, after a restore."""

CATCH_UP_S = 3.0
"""Timeout of the read barrier with which a node learns of its siblings' latest receipts."""


class _Step(NamedTuple):
    """A grant's next receipt, or None for a line without any, and the position after it."""

    grant: Grant
    pending: PendingReceipt | None
    reached: GrantProgress

    @property
    def ends_line(self) -> bool:
        return self.reached.offset == 0


@dataclass(slots=True)
class _Partition:
    """The state of the updates of either the disclosed or the deferred grants.

    Attributes:
        as_of_ms: The Unix time that decides which grants the latest update covers.
        finished: By ended period that needs no further update, its number of disclosures so far.
        lost: By period, the cursors with unopened receipts.
    """

    builder: IndexBuilder
    is_disclosed: bool
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    as_of_ms: int = 0
    finished: dict[int, int] = field(default_factory=dict)
    lost: dict[int, dict[bytes, AccessCursor]] = field(default_factory=dict)
    has_counted: bool = False

    def list_disclosures(self, period: Period) -> list[int]:
        """Return the disclosure times of this partition's grants that were used while deferred."""
        return [each for each in period.disclosures if (each <= self.as_of_ms) == self.is_disclosed]


class AccessTableUpdater:
    """Updates one department's `AccessTable` of each period.

    Args:
        create_builder: A builder provides a throttled thread and the tags. The one that builds
            indexes is not used, so that a late index does not delay the table.
        settled_ms: Returns the Unix time up to which this node has all receipts.

    Attributes:
        rewinds: The number of calls of `rewind`. A search is incomplete if it changes between the
            start of the search's update and its last read.
    """

    def __init__(
        self,
        *,
        node: Node,
        department: str,
        vault: Vault,
        tag_keys: TagKeys,
        publisher: IndexPublisher,
        create_builder: Callable[[], IndexBuilder],
        settled_ms: Callable[[], int],
    ) -> None:
        self._node = node
        self.department = department
        self._vault = vault
        self._tag_keys = tag_keys
        self._publisher = publisher
        self._disclosed = _Partition(create_builder(), is_disclosed=True)
        self._deferred = _Partition(create_builder(), is_disclosed=False)
        self._partitions = (self._deferred, self._disclosed)
        self._settled_ms = settled_ms
        self._periods_with_keys: set[int] = set()  # ended, and no key is left to fetch
        self.rewinds = 0

    async def run(self) -> None:
        """Poll each partition periodically."""
        async with asyncio.TaskGroup() as tasks:
            for each in self._partitions:
                poll = partial(self._poll, each)
                tasks.create_task(each.builder.run_periodically(poll))

    def close(self) -> None:
        """Wait for the threads to end."""
        for each in self._partitions:
            each.builder.close()

    async def poll(self) -> None:
        """Poll each partition once."""
        for each in self._partitions:
            with each.builder.prioritized():
                await self._poll(each)

    async def _poll(self, partition: _Partition) -> float:
        """Update the table of each retained period. Return the seconds until the next update."""
        interval_s = UPDATE_INTERVAL_S if partition.is_disclosed else DEFERRED_INTERVAL_S
        next_s = time.monotonic() + interval_s
        is_ready = (
            await self.catch_up() and self._settled_ms() and not self._vault.restore_state.is_locked
        )
        retained = get_provider_periods(self._node.view(), self.department).retained
        self._periods_with_keys.intersection_update(retained)
        for by_period in (partition.finished, partition.lost):
            for number in by_period.keys() - retained:
                del by_period[number]
        for period in reversed(retained.values()):
            try:
                if partition is self._deferred:  # some of the keys are those of deferred grants
                    await self._fetch_keys(period)
                await self._update(partition, period)
            except Unavailable:  # the indexer and the stores report their own faults
                is_ready = False
        if not is_ready:
            return RETRY_S
        partition.has_counted = True
        return max(BATCH_PAUSE_S, next_s - time.monotonic())

    def disclosed_ms(self) -> int:
        """Return the Unix time as of which grants count as disclosed (rule 6)."""
        return self._deferred.as_of_ms if self._deferred.lock.locked() else self._settled_ms()

    async def catch_up(self) -> bool:
        """Wait for the receipts of what siblings have served so far. Return False on failure."""
        node = self._node
        if not list_siblings(node, self.department):
            return True
        if node.cut_off_reason is not None:
            return False
        return await node.read_barrier(timeout_s=CATCH_UP_S) is not None

    async def _fetch_keys(self, period: Period) -> None:
        number = period.number
        if number in self._periods_with_keys or not list_siblings(self._node, self.department):
            return
        has_ended = period.end_ms <= self._settled_ms()
        ledger = self._deferred.builder.throttled(self._node.store.get)
        missing = await self._deferred.builder.run(self._tag_keys.list_missing, ledger, number)
        if await self._tag_keys.fetch_missing(missing) and has_ended:
            self._periods_with_keys.add(number)

    def is_starting(self) -> bool:
        """Return True until the first update has ended, before which `count_unopened` is low."""
        return not all(each.has_counted for each in self._partitions)

    async def rewind(self, number: int, grant_id: bytes) -> None:
        """Add a grant's receipts again, because lost tags have turned up."""
        table = self._vault.get_access_table(self._node.ledger_id, number)
        async with self._deferred.lock, self._disclosed.lock:
            self.rewinds += 1
            await in_thread(table.append, (), {grant_id: AccessCursor()})
            for each in self._partitions:
                each.finished.pop(number, None)

    def count_unopened(self, number: int) -> dict[bytes, int]:
        """Count a period's unopened receipts that no index covers yet, by grant id. Blocking.

        The counts are as of the latest update. Raises the same as `update`.
        """
        view, counts = self._node.view(), {}
        period = get_period(view, self.department, number)
        lost = self._deferred.lost.get(number, {}) | self._disclosed.lost.get(number, {})
        if period is None or not lost:
            return {}
        with self.open_index(period) as index:
            for grant_id, cursor in lost.items():
                used = get_grant_period(view, grant_id, number)
                if used and (count := count_unindexed_losses(index.get, grant_id, used, cursor)):
                    counts[grant_id] = count
        return counts

    async def update(self, period: Period) -> bool:
        """Add a period's new receipts to its table. A cancellation ends it after the current batch.

        Returns:
            False if some were left out, because another node or a part of the ledger is missing.

        Raises:
            Unavailable: The vault or the period's published index cannot be read at the moment.
        """
        # In this order, a grant that is disclosed in between is updated twice, and not skipped.
        with self._deferred.builder.prioritized():
            has_deferred = await self._update(self._deferred, period)
        return await self.update_disclosed(period) and has_deferred

    async def update_disclosed(self, period: Period) -> bool:
        """Like `update`, but only for the grants that are disclosed at `disclosed_ms`."""
        with self._disclosed.builder.unthrottled():
            return await self._update(self._disclosed, period)

    async def _update(self, partition: _Partition, period: Period) -> bool:
        await self._node.wait_until_caught_up()
        async with partition.lock:
            now_ms = self.disclosed_ms() if partition.is_disclosed else self._settled_ms()
            # Even if the clock goes back, no grant may be in both partitions.
            partition.as_of_ms = max(now_ms, self._disclosed.as_of_ms)
            disclosures = len(partition.list_disclosures(period))
            if partition.finished.get(period.number) == disclosures:
                return True
            has_ended = period.end_ms <= self._settled_ms()
            try:
                await self._add_receipts(partition, period, local_only=False)
            except Malformed, PeerUnavailable, RpcError:
                with suppress(Malformed):
                    await self._add_receipts(partition, period, local_only=True)
                return False
            if has_ended:
                partition.finished[period.number] = disclosures
            return True

    @contextmanager
    def open_index(self, period: Period) -> Iterator[PublishedIndex]:
        """Like `IndexPublisher.open_searchable`, but empty if the period has no index yet."""
        if period.indexed_until_ms:
            with self._publisher.open_searchable(period.number) as index:
                yield index
        else:
            yield PublishedIndex(0, lambda _: None)

    async def _add_receipts(
        self, partition: _Partition, period: Period, *, local_only: bool
    ) -> None:
        table = self._vault.get_access_table(self._node.ledger_id, period.number)
        grants, cursors = await partition.builder.run(self._load_cursors, partition, period, table)
        ledger = partition.builder.throttled(self._node.store.get)

        starts = {
            grant_id: GrantProgress(*(cursor.local_position if local_only else cursor.position))
            for grant_id, cursor in cursors.items()
        }

        def iter_steps() -> Iterator[_Step]:
            for grant, used in grants:
                start = starts[grant.grant_id]
                for each in iter_pending_receipts(ledger, grant, used, start, period.end_ms):
                    yield _Step(grant, *each)

        steps = iter_steps()

        def add_batch(lines_max: float) -> list[_Step]:
            batch = _take_batch(steps, lines_max)
            receipts = [step.pending for step in batch if step.pending is not None]
            openings = partition.builder.open_receipts(
                self.department, period.number, receipts, local_only=local_only
            )
            opened = {each.access: tags for each, tags in zip(receipts, openings, strict=True)}
            if batch:
                changed = _advance_cursors(cursors, batch, opened, local_only=local_only)
                table.append(self._iter_rows(partition, batch, opened), changed)
                cursors.update(changed)
            return batch

        # After a start, the alarm about lost tags waits for the first update.
        if partition.is_disclosed and partition.has_counted:
            lines = sum(grant.receipts.count - starts[grant.grant_id].line for grant, _ in grants)
            await _spread_batches(partition.builder, add_batch, lines)
        with partition.builder.prioritized():  # or a saturated node would fall further behind
            while await partition.builder.run(add_batch, math.inf):
                pass
        partition.lost[period.number] = {
            key: each for key, each in cursors.items() if each.unopened
        }

    def _load_cursors(
        self, partition: _Partition, period: Period, table: AccessTable
    ) -> tuple[list[tuple[Grant, GrantPeriod]], dict[bytes, AccessCursor]]:
        """Return a partition's grants, and their cursors moved past what is indexed. Blocking."""
        with self.open_index(period) as index, closing(self._node.store.snapshot()) as snapshot:
            if index.until_ms >= max((period.end_ms, *partition.list_disclosures(period))):
                return [], {}
            view, grants, cursors = LedgerView(snapshot), [], {}
            for grant, used in iter_period_grants(
                snapshot.get, view, self.department, period.number
            ):
                partition.builder.throttle()
                if is_disclosed(grant, partition.as_of_ms) != partition.is_disclosed:
                    continue
                line = get_progress(index.get, grant.grant_id, used).line
                cursor = table.get_cursor(grant.grant_id)
                if cursor.position < (line, 0):
                    cursor = AccessCursor((line, 0), max(cursor.local_position, (line, 0)), line)
                if cursor.complete_from_line <= line:
                    indexed = count_unopened(index.get, grant.grant_id, used.epochs)
                    cursor = cursor._replace(unopened=indexed)
                grants.append((grant, used))
                cursors[grant.grant_id] = cursor
            return grants, cursors

    def _iter_rows(
        self, partition: _Partition, batch: Sequence[_Step], opened: dict[bytes, OpenedTags | None]
    ) -> Iterator[tuple[Scope, bytes, AccessRow]]:
        for grant, pending, reached in batch:
            if pending is None:
                continue
            opening, epoch = opened[pending.access], grant.get_tag_epoch(pending.epoch)
            if opening is None or epoch is None:
                continue
            scope = Scope(grant.grant_id, epoch.period)
            for group in opening.groups:
                terms = replace(pending.terms, fields=group.fields)
                row = AccessRow(_get_line(reached), pending.access, pending.time_ms, terms)
                for tag in group.tags:
                    partition.builder.throttle()
                    yield scope, tag, row


def count_unindexed_losses(
    index: Get, grant_id: bytes, used: GrantPeriod, cursor: AccessCursor
) -> int:
    """Return how many of a grant's unopened receipts are in the table, but not yet in the index."""
    if cursor.complete_from_line <= get_progress(index, grant_id, used).line:
        return 0
    return max(0, cursor.unopened - count_unopened(index, grant_id, used.epochs))


async def _spread_batches(
    builder: IndexBuilder, add_batch: Callable[[float], list[_Step]], lines: int
) -> None:
    """Add receipt lines at a steady rate, until the interval ends or a search waits for them."""
    started_s, added = time.monotonic(), 0
    while lines - added > BATCH_LINES_MIN and not builder.priority_requested.is_set():
        progress = (time.monotonic() + BATCH_PAUSE_S - started_s) / UPDATE_INTERVAL_S
        if progress >= 1:
            return
        batch = await builder.run(add_batch, max(BATCH_LINES_MIN, progress * lines - added))
        if not batch:  # the other lines belong to later periods
            return
        added += sum(step.ends_line for step in batch)
        with suppress(TimeoutError):
            async with asyncio.timeout(BATCH_PAUSE_S):
                await builder.priority_requested.wait()


def _take_batch(steps: Iterator[_Step], lines_max: float) -> list[_Step]:
    batch, subjects, lines = [], 0, 0
    for step in steps:
        batch.append(step)
        subjects += 0 if step.pending is None else step.pending.receipt.subjects
        lines += step.ends_line
        if len(batch) == RECEIPTS_MAX or subjects >= SUBJECTS_MAX or lines >= lines_max:
            break
    return batch


def _advance_cursors(
    cursors: dict[bytes, AccessCursor],
    batch: Sequence[_Step],
    opened: dict[bytes, OpenedTags | None],
    *,
    local_only: bool,
) -> dict[bytes, AccessCursor]:
    """Return the cursors of a batch's grants after it."""
    changed = {step.grant.grant_id: cursors[step.grant.grant_id] for step in batch}
    for grant, pending, reached in batch:
        cursor, position = changed[grant.grant_id], (reached.line, reached.offset)
        cursor = cursor._replace(local_position=max(cursor.local_position, position))
        if not local_only:
            cursor = cursor._replace(position=position)
            if pending is not None and pending.receipt.subjects and opened[pending.access] is None:
                cursor = cursor._replace(
                    complete_from_line=_get_line(reached) + 1, unopened=cursor.unopened + 1
                )
        changed[grant.grant_id] = cursor
    return changed


def _get_line(reached: GrantProgress) -> int:
    """Return the line of the receipt that precedes a position."""
    return reached.line if reached.offset else reached.line - 1
