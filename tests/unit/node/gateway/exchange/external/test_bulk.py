"""The journal tracks bulk imports by the department's other nodes."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.factories import START_MS
from support.leveldb_ledger import GRANT_TERMS

from contracts.exchanges import Receipt, ReceiptLine, Receipts
from contracts.external_exchanges import external_exchange_id
from contracts.state import receipts_list
from ledger import store_keys
from ledger.codec import encode
from ledger.types import Height, LeafIndex
from node.gateway.exchange.batcher import ACTOR
from node.gateway.exchange.external.bulk import (
    AcknowledgementImporter,
    ReceiptImporter,
)
from node.gateway.exchange.external.bulk_journal import BulkJournal
from node.replication.credentials.identity import create_identity
from node.replication.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replication.runtime.notifier import Notifier

ZERO = bytes(32)


class FakeLedger(dict[bytes, bytes]):
    """An in-memory ledger in which each block has one record with one exchange."""

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        return iter([(key, self[key]) for key in sorted(self) if start <= key < stop])

    def add(self, author: RecordSigner, height: int, actor: str) -> None:
        item = Receipt(exchange(height), ZERO, ZERO, ZERO, 1, 1, 1, ZERO)
        line = ReceiptLine(ZERO, *GRANT_TERMS, 1, 1, 1, ZERO)
        draft = UnsignedRecord("exchange.receipts", Receipts((line,)), actor, items=(encode(item),))
        record, first = author.build(draft), LeafIndex(2 * height - 2)
        assert record.attached is not None
        self[store_keys.leaf_key(first)] = record.leaf_bytes
        self[store_keys.attached_key(first)] = record.attached
        self[store_keys.leaf_key(LeafIndex(first + 1))] = b"the block's header"
        self[store_keys.block_key(Height(height))] = (first + 1).to_bytes(8, "big")
        place = first.to_bytes(8, "big") + height.to_bytes(8, "big")
        self[store_keys.record_key(record.record_id)] = place
        receipts = store_keys.hash_key(receipts_list(ZERO))
        self[store_keys.list_item_key(receipts, number=height - 1)] = record.record_id


def exchange(height: int) -> bytes:
    return external_exchange_id(ZERO, str(height))


@pytest.fixture
def author(tmp_path: Path) -> RecordSigner:
    clock: Any = SimpleNamespace(now_ms=lambda: START_MS)
    return RecordSigner(
        ledger_id=bytes(32),
        department="housing",
        identity=create_identity(tmp_path / "keys"),
        clock=clock,
        store=FakeLedger(),  # type: ignore[arg-type]
    )


def test_exchanges_are_journaled_once_block_is_certified(
    tmp_path: Path, author: RecordSigner
) -> None:
    ledger, journal = FakeLedger(), BulkJournal(tmp_path / "bulk")
    for height, actor in enumerate(("sidecar", ACTOR, "sidecar", "sidecar"), start=1):
        ledger.add(author, height, actor)
    journal.load()

    def journaled() -> set[bytes]:
        return set(journal.find_recorded("r", [exchange(height) for height in range(1, 5)]))

    async def scenario() -> None:
        events, asked = Notifier(height=4, certified_height=2), asyncio.Event()
        committed = 2

        async def read_barrier(*, timeout_s: float) -> int:
            asked.set()
            return committed

        node: Any = SimpleNamespace(store=ledger, events=events, read_barrier=read_barrier)
        bulk = ReceiptImporter(
            node=node, author=author, journal=journal, vault=node, preparer=node, record_usage=node
        )
        await bulk._update_journal()
        assert journaled() == {exchange(1)}
        assert journal.next_leaf("r") == 4
        committed = 3
        asked.clear()
        catching_up = asyncio.create_task(bulk._update_journal())
        await asked.wait()
        events.notify_certified(3)
        await catching_up
        assert journaled() == {exchange(1), exchange(3)}

    asyncio.run(scenario())
    journal.close()


def test_receipts_are_found_immediately_and_indexed_once_certified(
    tmp_path: Path, author: RecordSigner
) -> None:
    ledger, journal = FakeLedger(), BulkJournal(tmp_path / "bulk")
    for height in range(1, 4):
        ledger.add(author, height, "sidecar")
    events = Notifier(height=3, certified_height=1)
    node: Any = SimpleNamespace(store=ledger, events=events)
    bulk = AcknowledgementImporter(node=node, author=author, journal=journal)
    grant: Any = SimpleNamespace(grant_id=ZERO, request=SimpleNamespace(provider="housing"))
    for certified in (1, 3):
        events.notify_certified(certified)
        for height in range(1, 4):
            item = bulk.build_acknowledgement(grant, exchange(height))
            assert item is not None and (item.request, item.response) == (None, None)
        assert bulk.build_acknowledgement(grant, exchange(4)) is None
        assert journal.indexed_line_count(ZERO) == certified
    journal.close()
