"""Finds the follow-ups of receipts: acknowledgements, voids, service errors, write outcomes.

The ledger has no index of follow-ups. They usually arrive within seconds, so the leaves after
the receipt are scanned, up to a limit.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from common.error_codes import RESPONSE_CODES
from common.statistics.request_counter import (
    CALL_MODES,
    ReceiptFacts,
    RequestOutcome,
    is_possible_response,
)
from contracts.exchanges import Acknowledgement, Denial, Item, Void
from contracts.grants import get_grant
from contracts.writes import WriteOutcome
from node.replication.storage.ledger_view import LedgerView, StoredRecord
from node.web.handlers.proofs import BUNDLE_LEAVES_MAX

COST_MAX = 100_000
"""The work after which a search stops. Skipping a leaf costs 1, and so does parsing an item."""

RECORD_COST = 20
"""The cost of reading and decoding a record."""

FOLLOW_UP_LEAVES_MAX = BUNDLE_LEAVES_MAX
"""How many leaves after a receipt are searched for its follow-ups."""

CHUNK_LEAVES = 64
"""How many leaves are scanned at a time."""

_FOLLOW_UP_KINDS = (
    "exchange.acknowledgements",
    "exchange.denials",
    "exchange.voids",
    "write.outcome",
)


@dataclass(slots=True)
class ScanBudget:
    """How much work a request may do and has done, in the units of `COST_MAX`."""

    limit: int
    spent: int = 0


@dataclass(frozen=True, slots=True)
class FollowUp[Item]:
    """A follow-up, and the record that contains it."""

    record: StoredRecord
    item: Item


class FollowUps(NamedTuple):
    """The first follow-up of each kind that was found for a receipt.

    Attributes:
        is_search_complete: Whether the ledger is known to have no others.
        response: The provider's denial with one of `RESPONSE_CODES`.
    """

    acknowledgement: FollowUp[Acknowledgement] | None = None
    void: FollowUp[Void] | None = None
    write: FollowUp[WriteOutcome] | None = None
    is_search_complete: bool = True
    response: FollowUp[Denial] | None = None

    @property
    def outcome(self) -> RequestOutcome | None:
        """How the key figures count the request, or None if a denial counts it."""
        facts = ReceiptFacts()
        found: list[FollowUp[Any] | None] = [
            self.acknowledgement,
            self.void,
            self.write,
            self.response,
        ]
        for follow_up in sorted(filter(None, found), key=lambda each: each.record.leaf_index):
            facts.add(follow_up.item)
        return facts.outcome


def iter_line_items(
    view: LedgerView, record: StoredRecord, budget: ScanBudget
) -> Iterator[tuple[Any, dict[int, Item | None]]]:
    """Like `LedgerView.iter_lines`, and charge each line to the budget."""
    for line, items in view.iter_lines(record):
        budget.spent += RECORD_COST + line.count
        yield line, items


class FollowUpFinder:
    """Finds the follow-ups under one grant in the first `tree_size` leaves, scanning each once."""

    def __init__(
        self, view: LedgerView, grant_id: bytes, tree_size: int, budget: ScanBudget
    ) -> None:
        grant = get_grant(view, grant_id)
        assert grant is not None, "every receipt has a grant"
        self._view = view
        self._grant = grant
        self._tree_size = tree_size
        self._budget = budget
        self._scanned_chunks: set[int] = set()
        self._follow_ups: defaultdict[bytes, list[FollowUp[Any]]] = defaultdict(list)
        self._last_unreadable_leaf = -1

    def find(
        self, receipts: StoredRecord, exchange_ids: Collection[bytes]
    ) -> dict[bytes, FollowUps]:
        """Return the follow-ups of one record's receipts. Each call may spend the whole budget."""
        grant = self._grant
        modes = {line.mode for line in receipts.body.lines if line.grant_id == grant.grant_id}
        if not (grant.acknowledged or grant.voided or grant.denied or "write" in modes):
            return dict.fromkeys(exchange_ids, FollowUps())
        start = position = receipts.leaf_index + 1
        stop = min(self._tree_size, start + FOLLOW_UP_LEAVES_MAX)
        spent_max = self._budget.spent + self._budget.limit
        unsettled = list(exchange_ids)
        while position < stop and self._scan_chunk(position // CHUNK_LEAVES, spent_max):
            position += CHUNK_LEAVES - position % CHUNK_LEAVES
            if not unsettled:
                break  # one chunk late, to notice a void and an acknowledgement that have crossed
            while unsettled and self._select(unsettled[-1], start).keys() & {Acknowledgement, Void}:
                unsettled.pop()
        is_complete = position >= self._tree_size and self._last_unreadable_leaf < start
        found = {}
        for exchange_id in exchange_ids:
            first = self._select(exchange_id, start)
            write = first.get(WriteOutcome)
            response = None if modes.isdisjoint(CALL_MODES) else first.get(Denial)
            outcome = None if write is None else write.item.outcome
            if response and not is_possible_response(response.item.code, outcome):
                response = None
            found[exchange_id] = FollowUps(
                first.get(Acknowledgement), first.get(Void), write, is_complete, response
            )
        return found

    def _select(self, exchange_id: bytes, start: int) -> dict[type, FollowUp[Any]]:
        """Return an exchange's first known follow-up of each type from the leaf `start` on."""
        first: dict[type, FollowUp[Any]] = {}
        follow_ups = self._follow_ups.get(exchange_id, [])
        self._budget.spent += len(follow_ups)
        for follow_up in sorted(follow_ups, key=lambda each: each.record.leaf_index):
            if follow_up.record.leaf_index >= start:
                first.setdefault(type(follow_up.item), follow_up)
        return first

    def _scan_chunk(self, number: int, spent_max: int) -> bool:
        """Collect the follow-ups in a chunk. Return False if the budget did not suffice."""
        if self._budget.spent >= spent_max:
            return False
        if number in self._scanned_chunks:
            return True
        leaves = range(number * CHUNK_LEAVES, min(self._tree_size, (number + 1) * CHUNK_LEAVES))
        self._budget.spent += len(leaves)
        grant_id = self._grant.grant_id
        for record in self._view.iter_records(leaves, kinds=_FOLLOW_UP_KINDS, containing=grant_id):
            if self._budget.spent >= spent_max:
                return False
            self._collect(record)
        self._scanned_chunks.add(number)
        return True

    def _collect(self, record: StoredRecord) -> None:
        if isinstance(record.body, WriteOutcome):
            self._budget.spent += RECORD_COST
            if record.body.request.grant_id == self._grant.grant_id:
                self._follow_ups[record.body.request.exchange_id].append(
                    FollowUp(record, record.body)
                )
            return
        is_denials = record.header.kind == "exchange.denials"
        if is_denials and record.header.department != self._grant.request.provider:
            return
        for line, items in iter_line_items(self._view, record, self._budget):
            if line.grant_id != self._grant.grant_id:
                continue
            for item in items.values():
                if item is None:
                    self._last_unreadable_leaf = max(self._last_unreadable_leaf, record.leaf_index)
                elif not isinstance(item, Denial) or item.code in RESPONSE_CODES:
                    self._follow_ups[item.exchange_id].append(FollowUp(record, item))
