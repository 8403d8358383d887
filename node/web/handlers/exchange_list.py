"""Lists the receipts and denials under a grant, newest first, from the ledger alone.

1. Receipts come from the grant's list of receipt records. Denials have no list, so leaves are
   scanned for them.
2. The usage statistics tell in which minutes, hours or days a search can succeed, and the rest is
   skipped. Without statistics the search needs more pages.
3. A page ends when it is full or its budget is spent, so it may be short or even empty and still
   have a successor.
"""

import heapq
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from typing import NamedTuple

from common.statistics.request_counter import classify_unserved
from contracts.exchanges import Denial, Receipt, build_acknowledgement
from contracts.external_exchanges import EXTERNAL_ID_SUFFIX
from contracts.grants import Grant, get_grant
from contracts.ledger_reader import was_sent_in_full
from contracts.state import receipts_list
from ledger.attachments import ITEMS_MAX
from ledger.timestamps import LATEST_MS
from node.errors import StatsNotReady
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.web.handlers.exchange_follow_ups import (
    CHUNK_LEAVES,
    COST_MAX,
    RECORD_COST,
    FollowUpFinder,
    FollowUps,
    ScanBudget,
    iter_line_items,
)
from node.web.statistics.activity import ActivityQuery
from node.web.statistics.reader import UsageStatsReader

OUTCOMES = ("served", "denied", "failed")
"""What the usage statistics count a request as."""

ALL_PERIODS = (range(LATEST_MS),)

JUMP_COST = 500
"""The cost of querying the statistics and finding the resulting blocks, in units of `COST_MAX`."""

_POSITIONS_PER_LEAF = ITEMS_MAX + 1
"""An item's position is its leaf index times this, plus its index in the attachment."""


@dataclass(frozen=True, slots=True)
class ExchangeFilter:
    """Which exchanges to list.

    Attributes:
        grant: None for the provider's denials of requests that named no grant of its own.
        periods: Ranges of block times in Unix milliseconds, disjoint and in ascending order.
        outcome: One of `OUTCOMES`, "receipts", "exports", "unconfirmed", or empty for all.
        application: As in the usage statistics: empty for requests without one, None for all.
        people_min: Only receipts about at least this many data subjects.
    """

    provider: str
    grant: Grant | None
    periods: Sequence[range] = ALL_PERIODS
    outcome: str = ""
    application: str | None = None
    people_min: int = 0


class ListedExchange(NamedTuple):
    """A receipt or a denial.

    Attributes:
        time_ms: Unix time of the record's block.
        item: None if it is missing or malformed.
        mode: The access mode of a receipt, or empty for a denial.
    """

    record: StoredRecord
    time_ms: int
    item: Receipt | Denial | None
    mode: str = ""
    follow_ups: FollowUps = FollowUps()

    @property
    def outcome(self) -> str | None:
        """Which of `OUTCOMES` it counts as. None if it is unreadable, or a denial counts for it."""
        if not isinstance(self.item, Receipt):
            return None if self.item is None else classify_unserved(self.item)
        acknowledgement, void, write, _ = self.follow_ups
        if acknowledgement and void and acknowledgement.record.leaf_index < void.record.leaf_index:
            void = None  # only the first follow-up counts
        voided_as = None if void is None else classify_unserved(void.item)
        if write is not None and write.item.outcome != "completed":
            return classify_unserved(write.item) or voided_as
        return "served" if void is None else voided_as

    @property
    def status(self) -> str:
        """What the ledger says about it. A receipt alone does not mean that data was released."""
        if not isinstance(self.item, Receipt):
            return self.outcome or "unreadable"
        acknowledgement, void, write, is_search_complete = self.follow_ups
        if acknowledgement is not None:
            outcome_record = acknowledgement.item.outcome_record
            expected = build_acknowledgement(self.item, self.record.record_id, outcome_record)
            is_contradicted = void is not None and not was_sent_in_full(self.item, void.item)
            if acknowledgement.item != expected or is_contradicted:
                return "disputed"
        if write is not None:
            return f"write-{write.item.outcome}"
        if acknowledgement is not None:
            return "received"
        if void is not None:
            return "interrupted" if void.item.delivered_bytes else "voided"
        if self.item.exchange_id.endswith(EXTERNAL_ID_SUFFIX):
            return "reported"
        return "unconfirmed" if is_search_complete else "unknown"

    @property
    def is_unsettled(self) -> bool:
        """Whether only the consumer's request signature could confirm that it asked."""
        if not isinstance(self.item, Receipt) or self.item.exchange_id.endswith(EXTERNAL_ID_SUFFIX):
            return False
        return self.follow_ups.acknowledgement is None or self.status == "disputed"


def load_listed_exchange(
    view: LedgerView, record: StoredRecord, exchange_id: bytes, grant_id: bytes, budget: ScanBudget
) -> ListedExchange | None:
    """Return a record's receipt or denial with this ID under a grant, if it has one. Blocks."""
    time_ms = view.read_block_header(record.height).time_ms
    for line, items in view.iter_lines(record):
        for item in items.values() if line.grant_id == grant_id else ():
            if isinstance(item, Denial) and item.exchange_id == exchange_id:
                return ListedExchange(record, time_ms, item)
            if isinstance(item, Receipt) and item.exchange_id == exchange_id:
                finder = FollowUpFinder(view, grant_id, view.count_leaves(), budget)
                follow_ups = finder.find(record, [exchange_id])[exchange_id]
                return ListedExchange(record, time_ms, item, line.mode, follow_ups)
    return None


class ExchangeList(NamedTuple):
    """One page. `older` is the position before which the next one starts, or None at the end."""

    exchanges: list[ListedExchange]
    older: int | None


_Step = tuple[int, ListedExchange | None]
"""How far back a search has come, and the exchange at that position, if any."""


def _reached(leaf_index: int) -> _Step:
    """Return the step that says that a leaf and all later ones have been searched."""
    return leaf_index * _POSITIONS_PER_LEAF - 1, None


class ExchangeSearch:
    """The search for one page. The caller authorizes it.

    Args:
        tree_size: That of the latest certificate. Later records cannot be proved yet.
        before: The value of `older` on the previous page.
    """

    def __init__(
        self,
        view: LedgerView,
        stats: UsageStatsReader,
        selected: ExchangeFilter,
        *,
        tree_size: int,
        before: int | None = None,
    ) -> None:
        self._view = view
        self._stats = stats
        self._selected = selected
        self._grant_id = b"" if selected.grant is None else selected.grant.grant_id
        self._tree_size = min(tree_size, view.count_leaves())
        end, _ = _reached(self._tree_size)
        self._before = end if before is None else min(before, end)
        self._stop_leaf = self._before // _POSITIONS_PER_LEAF + 1
        self._budget = ScanBudget(COST_MAX)

    def read_page(self, limit: int) -> ExchangeList:
        """Return up to `limit` exchanges. Blocks."""
        exchanges: list[ListedExchange] = []
        reached = self._before
        steps = heapq.merge(self._iter_receipts(), self._iter_denials(), key=lambda step: -step[0])
        for position, exchange in steps:
            if not 0 <= position < self._before:
                continue
            if exchange is None:
                if self._budget.spent >= self._budget.limit:
                    return ExchangeList(exchanges, position)
            elif self._matches(exchange):
                if len(exchanges) == limit:
                    return ExchangeList(exchanges, reached)
                exchanges.append(exchange)
            reached = position
        return ExchangeList(exchanges, None)

    def _matches(self, exchange: ListedExchange) -> bool:
        selected, item = self._selected, exchange.item
        if isinstance(item, Receipt):
            is_application = selected.application in (None, item.application or "")
            if not is_application or item.subjects < selected.people_min:
                return False
        if selected.outcome == "exports":
            return exchange.mode == "export"
        if selected.outcome == "unconfirmed":
            return not (exchange.follow_ups.acknowledgement or exchange.follow_ups.void)
        return selected.outcome in ("", "receipts", exchange.outcome)

    def _iter_receipts(self) -> Iterator[_Step]:
        selected, grant = self._selected, self._selected.grant
        if grant is None or not grant.exchanges:
            return
        applies = {
            selected.outcome: selected.outcome not in ("", "receipts"),
            "unserved-receipts": selected.outcome in ("denied", "failed"),
            "application": selected.application is not None,
            "people": selected.people_min > 0,
        }
        read_record = cache(partial(self._view.read_listed_record, receipts_list(grant.grant_id)))
        finder = FollowUpFinder(self._view, grant.grant_id, self._tree_size, self._budget)
        count = grant.receipts.count
        for leaves in self._iter_leaf_ranges([name for name in applies if applies[name]]):
            yield _reached(leaves.stop)
            if count and read_record(count - 1).leaf_index >= leaves.stop:
                count = bisect_left(
                    range(count), leaves.stop, key=lambda number: read_record(number).leaf_index
                )
            while count and (record := read_record(count - 1)).leaf_index in leaves:
                yield _reached(record.leaf_index + 1)
                yield from self._iter_items(record, finder)
                count -= 1

    def _iter_denials(self) -> Iterator[_Step]:
        selected, grant = self._selected, self._selected.grant
        if selected.outcome not in ("", "denied", "failed") or selected.people_min:
            return
        if grant is not None:
            # A denial names no application, so it belongs to one only if the grant has no other.
            names = grant.request.applications
            sole_application = names[0] if len(names) == 1 else ""
            if not grant.denied or selected.application not in (None, sole_application):
                return
        conditions = ["denials", selected.outcome] if selected.outcome else ["denials"]
        for leaves in self._iter_leaf_ranges(conditions):
            for stop in range(leaves.stop, leaves.start, -CHUNK_LEAVES):
                yield _reached(stop)
                chunk = range(max(leaves.start, stop - CHUNK_LEAVES), stop)
                self._budget.spent += len(chunk)
                for record in self._view.iter_records(
                    chunk, kinds=["exchange.denials"], containing=self._grant_id, reverse=True
                ):
                    yield _reached(record.leaf_index + 1)
                    self._budget.spent += RECORD_COST
                    # Any department can record a denial that names any grant.
                    if record.header.department == selected.provider:
                        yield from self._iter_items(record, None)

    def _iter_items(self, record: StoredRecord, finder: FollowUpFinder | None) -> Iterator[_Step]:
        """Yield a record's items under the grant, last first. Receipts need a `finder`."""
        time_ms = self._view.read_block_header(record.height).time_ms
        for line, items in reversed(list(iter_line_items(self._view, record, self._budget))):
            if not self._is_selected(line.grant_id):
                continue
            exchange_ids = {item.exchange_id for item in items.values() if item is not None}
            mode, follow_ups = "", {}
            if finder is not None:
                mode, follow_ups = line.mode, finder.find(record, exchange_ids)
            for index, item in reversed(items.items()):
                assert item is None or isinstance(item, Receipt | Denial), "by the record's kind"
                found = follow_ups[item.exchange_id] if isinstance(item, Receipt) else FollowUps()
                position = record.leaf_index * _POSITIONS_PER_LEAF + index
                yield position, ListedExchange(record, time_ms, item, mode, found)

    def _is_selected(self, grant_id: bytes) -> bool:
        if self._grant_id:
            return grant_id == self._grant_id
        grant = get_grant(self._view, grant_id)
        return grant is None or grant.request.provider != self._selected.provider

    def _iter_leaf_ranges(self, conditions: Sequence[str]) -> Iterator[range]:
        """Yield the leaves in which the statistics may meet all conditions, newest first."""
        view, selected, tip = self._view, self._selected, self._view.find_tip()
        if tip is None or not self._stop_leaf:
            return
        query = ActivityQuery(
            grant_id=self._grant_id.hex(),
            provider=selected.provider,
            conditions=tuple(conditions),
            application=selected.application,
            people_min=selected.people_min,
        )
        first = view.read_block_header(selected.grant.requested.height if selected.grant else 1)
        last_ms = view.read_leaf_time(self._stop_leaf - 1)

        def count_leaves(time_ms: int) -> int:
            if time_ms <= first.time_ms:
                return first.tree_size
            return self._stop_leaf if time_ms > last_ms else view.count_leaves_before(time_ms)

        for period in reversed(selected.periods):
            remaining = range(max(period.start, first.time_ms), min(period.stop, last_ms + 1))
            while times := remaining:
                if conditions:
                    with suppress(StatsNotReady):
                        times = self._stats.find_last_activity(query, remaining, now_ms=tip.time_ms)
                if not times:
                    break
                self._budget.spent += JUMP_COST
                yield range(count_leaves(times.start), count_leaves(times.stop))
                remaining = range(remaining.start, times.start)
