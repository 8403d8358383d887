"""`receipt_lookup`: determining from the ledger what to void after a restart."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.factories import START_MS, InMemoryConsortium
from support.leveldb_ledger import LedgerBuilder, dataset, grant_request, receipts

from contracts import exchanges, grants
from ledger.attachments import items_root
from ledger.codec import encode
from ledger.records import Record
from ledger.store_keys import ATTACHED
from node.gateway.exchange.receipt_lookup import is_voided, plan_recovery
from node.gateway.exchange.vault.journals import UnfinishedExchange
from node.replication.replica import ports


def exchange_id(number: int) -> bytes:
    return number.to_bytes(32, "big")


@pytest.fixture
def builder(tmp_path: Path) -> LedgerBuilder:
    return LedgerBuilder(tmp_path / "data")


def test_only_receipts_neither_acknowledged_nor_voided_are_voided(builder: LedgerBuilder) -> None:
    consortium = builder.consortium
    builder.put(dataset(consortium, "health", "table"))
    request = grant_request(consortium, "housing", "health", "table")
    builder.put(request)
    approve = grants.GrantApprove(request.record_id, 1)
    builder.put(consortium.record("health", "grant.approve", approve, created_ms=START_MS + 9_000))
    since = builder.replica.chain.tip.height
    batch = receipts(consortium, "health", request.record_id, range(5))
    builder.put(batch)
    item = encode(exchanges.Acknowledgement(exchange_id(1), batch.record_id, bytes(32), bytes(32)))
    line = exchanges.SummaryLine(request.record_id, 1, items_root([item]))
    outcome = builder.put(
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
    voids = exchanges.Voids(
        (exchanges.SummaryLine(request.record_id, 1, items_root([taken_back])),)
    )
    outcome = builder.put(
        consortium.record(
            "health", "exchange.voids", voids, items=(taken_back,), created_ms=START_MS + 9_000
        )
    )
    assert isinstance(outcome, ports.Accepted)
    under_way = UnfinishedExchange(request.record_id, since)
    unfinished = {exchange_id(number): under_way for number in (1, 3, 4, 99)}
    found = plan_recovery(builder.store, unfinished, department="health")
    assert found == ({exchange_id(3): batch.record_id}, (exchange_id(99),))
    assert plan_recovery(builder.store, {}, department="health") == ({}, ())
    assert plan_recovery(builder.store, unfinished, department="housing").to_void == {}
    later = {
        exchange_id(3): UnfinishedExchange(request.record_id, builder.replica.chain.tip.height)
    }
    assert plan_recovery(builder.store, later, department="health") == ({}, (exchange_id(3),))
    builder.close()


def two_grants(folder: Path) -> tuple[InMemoryConsortium, LedgerBuilder, Record, Record]:
    """Build a ledger on which health has granted its table to two departments."""
    consortium = InMemoryConsortium(("civil-affairs", "health", "housing"), voter_count=1)
    builder = LedgerBuilder(folder / "data", consortium)
    builder.put(dataset(consortium, "health", "table"))
    request = grant_request(consortium, "housing", "health", "table")
    others = grant_request(consortium, "civil-affairs", "health", "table")
    for each in (request, others):
        builder.put(each)
        approve = grants.GrantApprove(each.record_id, 1)
        builder.put(
            consortium.record("health", "grant.approve", approve, created_ms=START_MS + 9_000)
        )
    return consortium, builder, request, others


def test_acknowledgement_under_another_grant_or_receipt_is_ignored(tmp_path: Path) -> None:
    consortium, builder, request, others = two_grants(tmp_path)
    unfinished = {
        exchange_id(1): UnfinishedExchange(request.record_id, builder.replica.chain.tip.height)
    }
    batch = receipts(consortium, "health", request.record_id, range(2))
    builder.put(batch)
    builder.put(receipts(consortium, "health", others.record_id, range(10, 12)))
    foreign = encode(
        exchanges.Acknowledgement(exchange_id(1), batch.record_id, bytes(32), bytes(32))
    )
    elsewhere = encode(exchanges.Acknowledgement(exchange_id(1), bytes(32), bytes(32), bytes(32)))
    for department, under, item in (
        ("civil-affairs", others, foreign),
        ("civil-affairs", others, 10 * b"no item"),
        ("housing", request, elsewhere),
    ):
        line = exchanges.SummaryLine(under.record_id, 1, items_root([item]))
        outcome = builder.put(
            consortium.record(
                department,
                "exchange.acknowledgements",
                exchanges.Acknowledgements((line,)),
                items=(item,),
                created_ms=START_MS + 9_000,
            )
        )
        assert isinstance(outcome, ports.Accepted), outcome
    found = plan_recovery(builder.store, unfinished, department="health")
    assert found == ({exchange_id(1): batch.record_id}, ())
    builder.close()


class RecordingStore:
    """A store wrapper that records which attachments are read."""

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


def test_void_lookup_reads_no_items_of_other_grants(tmp_path: Path) -> None:
    consortium, builder, request, others = two_grants(tmp_path)
    batch = receipts(consortium, "health", request.record_id, range(2))
    builder.put(batch)
    since = builder.replica.chain.tip.height
    for first in range(10, 60, 10):
        accepted = builder.put(
            receipts(consortium, "health", others.record_id, range(first, first + 10))
        )
        assert isinstance(accepted, ports.Accepted)
    item = encode(exchanges.Void(exchange_id(1), batch.record_id, 0, "revoked"))
    voids = exchanges.Voids((exchanges.SummaryLine(request.record_id, 1, items_root([item])),))
    builder.put(
        consortium.record(
            "health", "exchange.voids", voids, items=(item,), created_ms=START_MS + 9_000
        )
    )
    store = RecordingStore(builder.store)
    for number in range(2):
        found = is_voided(
            store,
            exchange_id(number),
            grant_id=request.record_id,
            receipt_record=batch.record_id,
            since_height=since,
        )
        assert found == (number == 1)
    assert len(set(store.attachments)) == 1, "only those under this grant are read"
    builder.close()
