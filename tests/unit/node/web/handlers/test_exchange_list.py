"""`exchange_list`: the list agrees with the totals, at a bounded cost."""

from collections.abc import Iterator
from contextlib import closing
from itertools import product
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from support.factories import START_MS
from support.leveldb_ledger import GRANT_TERMS
from support.usage_ledger import UsageLedger

from contracts import exchanges
from contracts.calendars import DAY_MS, MINUTE_MS
from contracts.grants import GrantRequest, get_grant
from contracts.writes import WriteOutcome
from ledger import store_keys
from ledger.attachments import items_root
from ledger.codec import encode
from node.replication.storage.ledger_view import LedgerView
from node.web.handlers import exchange_follow_ups, exchange_list
from node.web.handlers.exchange_follow_ups import FollowUp, FollowUps
from node.web.handlers.exchange_list import (
    OUTCOMES,
    ExchangeFilter,
    ExchangeList,
    ExchangeSearch,
    ListedExchange,
)
from node.web.statistics.reader import Selection, UsageStatsReader

ZERO = bytes(32)


class Ledger(UsageLedger):
    """A ledger that counts the values which a page reads, and can replace some."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.own, self.other, _ = self.grants
        self.reads = 0
        self.replaced: dict[bytes, bytes | None] = {}

    def grant_request(self, *fields: str, description: str = "a test") -> GrantRequest:
        return replace(super().grant_request(*fields), modes=("export", "lookup"))

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return self.replaced.get(key, self.recorder.store.get(key))

    def scan(self, *bounds: Any, **options: Any) -> Iterator[tuple[bytes, bytes]]:
        for row in self.recorder.store.scan(*bounds, **options):
            self.reads += 1
            yield row

    def page(self, before: int | None = None, **filters: Any) -> ExchangeList:
        view, self.reads = LedgerView(self), 0
        selected = ExchangeFilter("health", get_grant(view, self.own), **filters)
        stats = UsageStatsReader(self.path)
        return ExchangeSearch(view, stats, selected, tree_size=2**40, before=before).read_page(4)

    def list_all(self, **filters: Any) -> list[ListedExchange]:
        listed, older = self.page(**filters)
        while older is not None:
            more, older = self.page(older, **filters)
            listed += more
        return listed

    def statuses(self, **filters: Any) -> list[str]:
        return [each.status for each in self.list_all(**filters)]

    def serve(self, grant_id: bytes, count: int) -> None:
        for _ in range(count):
            self.exchange(grant_id, number=1)
            self.acknowledge(grant_id)

    def put_denial(self, by: str, item: bytes) -> None:
        line = exchanges.DenialLine(self.own, 1, items_root([item]), 1)
        self.put(by, "exchange.denials", exchanges.Denials((line,)), (item,))

    def put_follow_up(self, by: str, kind: str, follow_up: exchanges.Acknowledgement) -> None:
        line = exchanges.SummaryLine(self.own, 1, items_root([encode(follow_up)]))
        self.put(by, kind, exchanges.Acknowledgements((line,)), (encode(follow_up),))


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[Ledger]:
    ledger = Ledger(tmp_path / "data")
    with closing(ledger.recorder):
        yield ledger


def test_list_agrees_with_the_totals_of_every_day_and_outcome(ledger: Ledger) -> None:
    ledger.simulate(5)
    for reason in ("cancelled", "source-error"):
        ledger.exchange(ledger.own)
        ledger.void(ledger.own, reason)
    ledger.exchange(ledger.own)
    ledger.void(ledger.own, "grant-revoked", delivered_bytes=1)
    without_statistics = ledger.statuses()
    stats = ledger.count()
    assert ledger.statuses() == without_statistics
    for day, outcome in product(range(6), OUTCOMES):
        since_ms = (START_MS // DAY_MS + day) * DAY_MS
        period = range(since_ms, since_ms + DAY_MS)
        totals = stats.totals(Selection(consumer="housing"), (), period.start, period.stop)
        listed = ledger.list_all(outcome=outcome, periods=[period], application="")
        count = sum(getattr(each.item, "count", 1) for each in listed)
        assert count == getattr(totals.get(()), outcome, 0), (day, outcome)


@pytest.mark.parametrize("cost_max", [1, 600, 100_000])
def test_pages_have_every_exchange_once_and_newest_first(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch, cost_max: int
) -> None:
    monkeypatch.setattr(exchange_list, "COST_MAX", cost_max)
    expected: list[bytes | int] = []
    for number in range(1, 7):
        ledger.exchange(ledger.own, number=number)
        ledger.deny(ledger.own, number=number)
        expected += [*(each for each, _ in ledger.received[ledger.own][-number:]), number]
        ledger.deny(ledger.other)
        ledger.advance_clock(MINUTE_MS)
        if number == 3:
            ledger.count()  # the statistics lag behind the rest
    items = [each.item for each in ledger.list_all() if each.item]
    assert [getattr(item, "count", item.exchange_id) for item in items] == expected[::-1]


def test_each_receipt_has_the_status_of_its_follow_ups(ledger: Ledger) -> None:
    ledger.exchange(ledger.own, number=6)
    waiting = ledger.received[ledger.own]
    ledger.acknowledge(ledger.own)
    ledger.void(ledger.own, "source-error")
    ledger.void(ledger.own, "cancelled", delivered_bytes=1)
    other_response = exchanges.Acknowledgement(*waiting.pop(), ZERO, b"x" * 32)
    ledger.put_follow_up("housing", "exchange.acknowledgements", other_response)
    waiting.append(waiting[-1])
    ledger.void(ledger.own, "source-error")
    ledger.acknowledge(ledger.own)
    ledger.count()
    assert ledger.statuses() == [
        "received",
        "voided",
        "interrupted",
        "disputed",
        "disputed",
        "unconfirmed",
    ]
    assert ledger.statuses(outcome="unconfirmed") == ["unconfirmed"]


@pytest.mark.parametrize(
    ("result", "response", "outcome"),
    [
        ("completed", ZERO, "served"),
        ("rejected", ZERO, "denied"),
        ("unknown", ZERO, "failed"),
        ("unknown", None, "failed"),
    ],
)
def test_write_has_its_outcome(result: Any, response: bytes | None, outcome: str | None) -> None:
    receipt = exchanges.Receipt(ZERO, ZERO, ZERO, ZERO, 0, 0, 0, ZERO)
    status = {"completed": 200, "rejected": 409, "unknown": 500}[result]
    follow_ups = FollowUps(write=FollowUp(Mock(), WriteOutcome(Mock(), result, status, response)))
    write = ListedExchange(Mock(), 0, receipt, "write", follow_ups)
    assert (write.status, write.outcome) == (f"write-{result}", outcome)


def test_follow_up_beyond_the_scan_is_unknown(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger.exchange(ledger.own, number=1)
    ledger.serve(ledger.other, 40)
    ledger.void(ledger.own, "source-error")
    assert ledger.statuses() == ["voided"]
    monkeypatch.setattr(exchange_follow_ups, "FOLLOW_UP_LEAVES_MAX", 50)
    assert ledger.statuses() == ["unknown"]


def test_acknowledgement_among_the_voids_of_the_provider_is_ignored(ledger: Ledger) -> None:
    ledger.exchange(ledger.own, number=1)
    forged = exchanges.Acknowledgement(*ledger.received[ledger.own][0], ZERO, ZERO)
    ledger.put_follow_up("health", "exchange.voids", forged)
    assert ledger.statuses() == ["unknown"]


@pytest.mark.parametrize("attachment", [None, b"\xc1", encode((b"x" * 64,))])
def test_missing_and_malformed_attachments(ledger: Ledger, attachment: bytes | None) -> None:
    ledger.serve(ledger.own, 1)
    ledger.deny(ledger.own)
    keys = [key for key, _ in ledger.scan(store_keys.ATTACHED, store_keys.BLOCK)]
    ledger.replaced = dict.fromkeys(keys[-2:], attachment)
    assert ledger.statuses() == ["unreadable", "unknown"]
    ledger.replaced = dict.fromkeys(keys[-3:], attachment)
    assert ledger.statuses() == ["unreadable", "unreadable"]


def test_denials_are_separated_by_their_author_and_grant(ledger: Ledger) -> None:
    ledger.deny(ledger.own, "source-error")
    ledger.put_denial("tourism", encode(exchanges.Denial(ZERO, "housing", ZERO, "invented", 1)))
    ledger.deny(b"x" * 32, "unknown-grant")
    ledger.advance_clock(MINUTE_MS)
    ledger.deny(ledger.other)
    ledger.count()
    assert ledger.statuses() == ["failed"]
    ledger.own = ZERO  # no grant
    assert ledger.statuses() == ledger.statuses(outcome="denied") == ["denied"]


def test_old_exports_and_large_exchanges_are_found(ledger: Ledger) -> None:
    ledger.exchange(ledger.own, number=1, people=500)
    item = encode(exchanges.Receipt(b"e" * 32, ZERO, ZERO, ZERO, 20, 10_000, 0, ZERO))
    line = exchanges.ReceiptLine(
        ledger.own, *GRANT_TERMS, 1, 20, 10_000, items_root([item]), 0, "export"
    )
    ledger.put("health", "exchange.receipts", exchanges.Receipts((line,)), (item,))
    ledger.serve(ledger.own, 2)
    for days in (1, 3, 50):
        ledger.advance_clock(days * DAY_MS)
        ledger.deny(ledger.own)
        ledger.count()
        assert [each.mode for each in ledger.list_all(outcome="exports")] == ["export"]
        assert [each.mode for each in ledger.list_all(people_min=500)] == ["lookup"]


@pytest.mark.parametrize("is_own_traffic", [True, False])
def test_cost_does_not_grow_with_the_ledger(ledger: Ledger, is_own_traffic: bool) -> None:
    ledger.serve(ledger.own, 5)
    ledger.deny(ledger.own, "rate-exceeded")
    reads = []
    for count in (48, 240):
        ledger.advance_clock(MINUTE_MS)
        ledger.serve(ledger.own if is_own_traffic else ledger.other, count)
        ledger.advance_clock(MINUTE_MS)
        ledger.deny(ledger.other)
        ledger.count()
        assert len(ledger.page().exchanges) == 4
        latest_reads = ledger.reads
        [denial], older = ledger.page(outcome="denied")
        assert (denial.status, older) == ("denied", None)
        reads.append(latest_reads + ledger.reads)
    # Only the binary searches take a few more steps for about 1,000 further leaves.
    assert reads[1] < reads[0] + 120, reads


def test_scan_without_statistics_is_bounded(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange_list, "COST_MAX", exchange_list.JUMP_COST + 100)
    ledger.deny(ledger.own, "rate-exceeded")
    ledger.serve(ledger.other, 100)
    assert ledger.page().exchanges == []
    assert ledger.reads < 200
    assert ledger.statuses() == ["denied"]
