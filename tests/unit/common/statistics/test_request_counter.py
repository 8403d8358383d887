"""`common.statistics.request_counter`: a write counts once, by its outcome."""

from functools import reduce
from unittest.mock import Mock

import pytest
from support.factories import START_MS, InMemoryConsortium

from common.statistics.metrics import Totals, compute_figures
from common.statistics.request_counter import RequestCounter
from common.statistics.usage_stats import GrantNames
from contracts.exchanges import (
    Acknowledgement,
    Acknowledgements,
    Receipt,
    ReceiptLine,
    Receipts,
    SummaryLine,
    Void,
    Voids,
)
from contracts.writes import Outcome, WriteOutcome, WriteRequest
from ledger.attachments import items_root
from ledger.codec import Format, encode

GRANT, EXCHANGE, HASH = b"g" * 32, b"e" * 32, b"h" * 32
WRITE = WriteRequest(HASH, GRANT, "housing", "rents", "rooms", "book", HASH, EXCHANGE, HASH)
CONSORTIUM = InMemoryConsortium(("hotel", "housing"), voter_count=1)


class Records:
    """Feeds records to a counter."""

    def __init__(self) -> None:
        names = GrantNames(GRANT.hex(), "housing", "hotel", "hotel/rooms")
        self.counter = RequestCounter(lambda _: names, lambda _: None, {})

    @property
    def totals(self) -> Totals:
        return reduce(Totals.plus, self.counter.counts.totals.values())

    def put(self, kind: str, body: Format, *items: bytes) -> None:
        record = CONSORTIUM.record("hotel", kind, body, items=items, created_ms=START_MS)
        self.counter.count_record(Mock(time_ms=START_MS + 300), record)

    def receipt(self, exchange_id: bytes) -> None:
        item = encode(Receipt(exchange_id, HASH, HASH, HASH, 10, 10_000, 10, HASH))
        terms = (GRANT, 1, "dpv:PublicBenefit", "dpv:Consent")
        line = ReceiptLine(*terms, 1, 10, 10_000, items_root([item]), mode="lookup")
        self.put("exchange.receipts", Receipts((line,)), item)

    def acknowledge(self, exchange_id: bytes) -> None:
        item = encode(Acknowledgement(exchange_id, HASH, HASH, HASH))
        line = SummaryLine(GRANT, 1, items_root([item]))
        self.put("exchange.acknowledgements", Acknowledgements((line,)), item)

    def void(self, exchange_id: bytes, reason: str) -> None:
        item = encode(Void(exchange_id, HASH, 0, reason))
        self.put("exchange.voids", Voids((SummaryLine(GRANT, 1, items_root([item])),)), item)


@pytest.mark.parametrize(
    ("outcome", "status", "expected"),
    [("completed", 201, (1, 0, 0)), ("rejected", 409, (0, 1, 0)), ("unknown", 500, (0, 0, 1))],
)
def test_write_counts_by_its_outcome(
    outcome: Outcome, status: int, expected: tuple[int, int, int]
) -> None:
    records = Records()
    records.receipt(EXCHANGE)
    records.put("write.request", WRITE)
    records.put("write.outcome", WriteOutcome(WRITE, outcome, status, HASH))
    records.acknowledge(EXCHANGE)
    totals = records.totals
    assert (totals.served, totals.denied, totals.failed) == expected


def test_write_that_a_restart_interrupted_fails_once() -> None:
    records = Records()
    records.receipt(EXCHANGE)
    records.put("write.request", WRITE)
    records.put("write.outcome", WriteOutcome(WRITE, "unknown"))
    records.void(EXCHANGE, "provider-restarted")
    records.void(EXCHANGE, "provider-restarted")
    assert records.totals == Totals(failed=1)


def test_figures_leave_out_voided_receipts() -> None:
    records = Records()
    for number in range(30):
        records.receipt(bytes([number]) * 32)
        records.acknowledge(bytes([number]) * 32)
    records.receipt(HASH)
    records.void(HASH, "subjects-exceeded")
    figures = compute_figures(records.totals)
    assert {name: each.value for name, each in figures.items()} == {
        "served": 30,
        "failed": 0,
    }
