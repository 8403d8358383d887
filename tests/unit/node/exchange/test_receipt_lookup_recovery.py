"""`node.exchange.receipt_lookup`: what a restart has to void, by the ledger's own word."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.factories import START_MS, Consortium
from support.leveldb_ledger import LedgerBuilder, dataset, grant_request, receipts

from contracts import exchanges, grants
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.records import Record
from ledger.store_keys import ATTACHED
from node.exchange.receipt_lookup import is_voided, plan_recovery
from node.exchange.vault import UnfinishedExchange
from node.replica import ports


def exchange_id(number: int) -> bytes:
    return number.to_bytes(32, "big")


@pytest.fixture
def recorder(tmp_path: Path) -> LedgerBuilder:
    return LedgerBuilder(tmp_path / "data")


def test_only_receipts_neither_acknowledged_nor_voided_are_voided(recorder: LedgerBuilder) -> None:
    consortium = recorder.consortium
    recorder.put(dataset(consortium, "health", "table"))
    asked = grant_request(consortium, "housing", "health", "table")
    recorder.put(asked)
    approve = grants.GrantApprove(asked.record_id)
    recorder.put(consortium.record("health", "grant.approve", approve, created_ms=START_MS + 9_000))
    since = recorder.replica.chain.tip.height
    batch = receipts(consortium, "health", asked.record_id, range(5))
    recorder.put(batch)
    item = encode(exchanges.Acknowledgement(exchange_id(1), batch.record_id, bytes(32), bytes(32)))
    line = exchanges.Line(asked.record_id, 1, items_root([item]))
    outcome = recorder.put(
        consortium.record(
            "housing",
            "exchange.acknowledgements",
            exchanges.Acknowledgements((line,)),
            items=(item,),
            created_ms=START_MS + 9_000,
        )
    )
    assert isinstance(outcome, ports.Accepted)
    taken_back = encode(exchanges.Void(exchange_id(4), batch.record_id, 0, "revoked"))
    voids = exchanges.Voids((exchanges.Line(asked.record_id, 1, items_root([taken_back])),))
    outcome = recorder.put(
        consortium.record(
            "health", "exchange.voids", voids, items=(taken_back,), created_ms=START_MS + 9_000
        )
    )
    assert isinstance(outcome, ports.Accepted)
    under_way = UnfinishedExchange(asked.record_id, since)
    unfinished = {exchange_id(number): under_way for number in (1, 3, 4, 99)}
    found = plan_recovery(recorder.store, unfinished, department="health")
    assert found == ({exchange_id(3): batch.record_id}, (exchange_id(99),))
    assert plan_recovery(recorder.store, {}, department="health") == ({}, ())
    assert plan_recovery(recorder.store, unfinished, department="housing").to_void == {}
    later = {exchange_id(3): UnfinishedExchange(asked.record_id, recorder.replica.chain.tip.height)}
    assert plan_recovery(recorder.store, later, department="health") == ({}, (exchange_id(3),))
    recorder.close()


def two_grants(folder: Path) -> tuple[Consortium, LedgerBuilder, Record, Record]:
    """Return a ledger on which the health office has granted its table to two departments."""
    consortium = Consortium(("civil-affairs", "health", "housing"), voter_count=1)
    recorder = LedgerBuilder(folder / "data", consortium)
    recorder.put(dataset(consortium, "health", "table"))
    asked = grant_request(consortium, "housing", "health", "table")
    others = grant_request(consortium, "civil-affairs", "health", "table")
    for each in (asked, others):
        recorder.put(each)
        approve = grants.GrantApprove(each.record_id)
        recorder.put(
            consortium.record("health", "grant.approve", approve, created_ms=START_MS + 9_000)
        )
    return consortium, recorder, asked, others


def test_what_another_attaches_under_its_own_grant_decides_nothing(tmp_path: Path) -> None:
    consortium, recorder, asked, others = two_grants(tmp_path)
    unfinished = {
        exchange_id(1): UnfinishedExchange(asked.record_id, recorder.replica.chain.tip.height)
    }
    batch = receipts(consortium, "health", asked.record_id, range(2))
    recorder.put(batch)
    recorder.put(receipts(consortium, "health", others.record_id, range(10, 12)))
    foreign = encode(
        exchanges.Acknowledgement(exchange_id(1), batch.record_id, bytes(32), bytes(32))
    )
    elsewhere = encode(exchanges.Acknowledgement(exchange_id(1), bytes(32), bytes(32), bytes(32)))
    for department, under, item in (
        ("civil-affairs", others, foreign),
        ("civil-affairs", others, 10 * b"no item"),
        ("housing", asked, elsewhere),
    ):
        line = exchanges.Line(under.record_id, 1, items_root([item]))
        outcome = recorder.put(
            consortium.record(
                department,
                "exchange.acknowledgements",
                exchanges.Acknowledgements((line,)),
                items=(item,),
                created_ms=START_MS + 9_000,
            )
        )
        assert isinstance(outcome, ports.Accepted), outcome
    found = plan_recovery(recorder.store, unfinished, department="health")
    assert found == ({exchange_id(1): batch.record_id}, ())
    recorder.close()


class Watched:
    """A store that lists the attachments that are read."""

    def __init__(self, store: ports.StoreReader) -> None:
        self._store = store
        self.attachments: list[bytes] = []

    def get(self, key: bytes) -> bytes | None:
        if key[:1] == ATTACHED:
            self.attachments.append(key)
        return self._store.get(key)

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return self._store.scan(start, stop, reverse=reverse)


def test_the_search_for_a_void_reads_no_items_of_other_grants(tmp_path: Path) -> None:
    consortium, recorder, asked, others = two_grants(tmp_path)
    batch = receipts(consortium, "health", asked.record_id, range(2))
    recorder.put(batch)
    since = recorder.replica.chain.tip.height
    for first in range(10, 60, 10):
        accepted = recorder.put(
            receipts(consortium, "health", others.record_id, range(first, first + 10))
        )
        assert isinstance(accepted, ports.Accepted)
    item = encode(exchanges.Void(exchange_id(1), batch.record_id, 0, "revoked"))
    voids = exchanges.Voids((exchanges.Line(asked.record_id, 1, items_root([item])),))
    recorder.put(
        consortium.record(
            "health", "exchange.voids", voids, items=(item,), created_ms=START_MS + 9_000
        )
    )
    store = Watched(recorder.store)
    for number in range(2):
        found = is_voided(
            store,
            exchange_id(number),
            grant_id=asked.record_id,
            receipt_record=batch.record_id,
            since_height=since,
        )
        assert found == (number == 1)
    assert len(set(store.attachments)) == 1, "only those under this grant are read"
    recorder.close()
