"""Paginated lists and event streams scan a bounded part of the ledger per page or batch."""

import asyncio
import struct
from bisect import bisect_right
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest
from support.factories import START_MS, InMemoryConsortium

from contracts.grants import GrantAccept, GrantApprove
from contracts.state import receipts_list
from ledger import store_keys
from ledger.blocks import BlockHeader, VoterSets
from ledger.types import Height, LeafIndex
from node.replication.runtime.notifier import Notifier
from node.replication.storage.ledger_view import KeyRange, LedgerView, StoredRecord
from node.web.handlers import exchange_history
from node.web.handlers.pagination import PAGE_ROWS_MAX, paginate
from node.web.handlers.schemas.exchanges import ExchangeSummary
from node.web.handlers.schemas.sharing import RecordView
from node.web.http.routes import events as streams
from node.web.http.routes.events import BATCH_LEAVES, HEARTBEAT, EventBatch, Position, read_batch
from node.web.tokens import Token, TokenStore

SERVICE = MagicMock()
SERVICE.node.config.http.page_max = 5


class CountingStore(dict[bytes, bytes]):
    """An in-memory store that counts scanned rows."""

    rows_scanned = 0

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        assert not reverse
        for key in sorted(key for key in self if start <= key < stop):
            self.rows_scanned += 1
            yield key, self[key]


def test_selective_filter_scans_bounded_rows_per_page() -> None:
    rows = 2 * PAGE_ROWS_MAX + 10
    store = CountingStore(
        {b"grant/%06d" % number: b"grant/%06d" % number for number in range(rows)}
    )
    cursor, pages = None, 0
    while pages == 0 or cursor is not None:
        before = store.rows_scanned
        items, cursor = paginate(
            SERVICE, KeyRange(store, b"grant/", bytes), cursor, 5, match_last_key
        )
        assert store.rows_scanned - before <= PAGE_ROWS_MAX + 1
        pages += 1
    assert (pages, items) == (3, [b"grant/004009"])


def test_page_size_is_capped_by_config() -> None:
    store = CountingStore({b"grant/%d" % number: b"" for number in range(9)})
    items, cursor = paginate(SERVICE, KeyRange(store, b"grant/", bytes), None, 10_000, bytes)
    assert len(items) == 5 and cursor is not None


def test_prefix_ending_in_ff_byte_is_paginated() -> None:
    grant_id = "f5ca38f748a1d6eaf726b8a42fb575c3c71f1864a8143301782de13da2d9202b"
    place = store_keys.hash_key(receipts_list(bytes.fromhex(grant_id)))
    assert place[-1] == 255
    store = CountingStore({store_keys.list_item_key(place, number=0): b"a record"})
    items = LedgerView(store).list_items(receipts_list(bytes.fromhex(grant_id)))
    found = paginate(SERVICE, items, None, 5, bytes)
    assert found == ([b"a record"], None)


def test_exchange_search_scans_bounded_entries_per_page(monkeypatch: pytest.MonkeyPatch) -> None:
    ids = [number.to_bytes(32, "big") for number in range(2 * PAGE_ROWS_MAX + 10)]
    read: list[bytes] = []

    def entries(_: str, __: str, *, after: bytes) -> Iterator[tuple[bytes, Any]]:
        for each in ids[bisect_right(ids, after) :]:
            read.append(each)
            yield (
                each,
                SimpleNamespace(application="ours" if each == ids[-1] else "other", actor="P"),
            )

    def shown(_: object, exchange_id: bytes, __: object) -> ExchangeSummary:
        return ExchangeSummary.model_construct(exchange_id=exchange_id.hex(), dataset="a/b")

    monkeypatch.setattr(exchange_history, "_summarize", shown)
    monkeypatch.setattr(exchange_history, "list_siblings", lambda *_: [])
    vault = SimpleNamespace(
        entries=SimpleNamespace(find_requests=entries),
        restore_state=SimpleNamespace(list_gaps=list),
    )
    service: Any = SimpleNamespace(name="desk", vault=vault, node=MagicMock())
    after, pages, found = b"", 0, []
    while pages == 0 or after:
        read.clear()
        part = exchange_history.search_exchanges(
            service, Token("ours", "app", "", 0), "A-17", None, after=after, limit=5
        )
        assert len(read) <= PAGE_ROWS_MAX + 1
        found += [each.exchange_id for each in part.items]
        after, pages = bytes.fromhex(part.next or ""), pages + 1
    assert (pages, found) == (3, [ids[-1].hex()])


def match_last_key(key: bytes) -> bytes | None:
    return key if key == b"grant/004009" else None


@pytest.fixture(scope="module")
def ledger() -> CountingStore:
    """Blocks of 0, 1, … 39 `grant.approve` records, except that each ends in `grant.accept`."""
    consortium, store, index = InMemoryConsortium(), CountingStore(), 0
    for height in range(1, 41):
        for place in range(height - 1):
            kind = "grant.approve" if place < height - 2 else "grant.accept"
            nonce = index.to_bytes(16, "big")
            form = GrantApprove if kind == "grant.approve" else GrantAccept
            record = consortium.record("health", kind, form(bytes(32), 1), nonce=nonce)
            store[store_keys.leaf_key(LeafIndex(index))] = record.leaf_bytes
            store[store_keys.record_key(record.record_id)] = struct.pack(">QQ", index, height)
            index += 1
        header = BlockHeader(
            version=1,
            ledger_id=consortium.ledger_id,
            height=height,
            previous_hash=bytes(32),
            term=1,
            entry_hash=bytes(32),
            time_ms=START_MS,
            tree_size=index - (height - 1),
            tree_root=bytes(32),
            state_root=bytes(32),
            voters=VoterSets(consortium.node_ids[:1]),
            record_count=height - 1,
        )
        store[store_keys.leaf_key(LeafIndex(index))] = header.to_bytes()
        store[store_keys.block_key(Height(height))] = index.to_bytes(8, "big")
        index += 1
    return store


def render_record(record: StoredRecord) -> RecordView:
    return RecordView.model_construct(record_id=record.record_id.hex())


def iter_batches(
    store: CountingStore, position: Position, kind: str | None = None
) -> Iterator[EventBatch]:
    """Yield event batches up to block 39, the last certified block."""
    while position.height <= 39:
        before = store.rows_scanned
        step = read_batch(LedgerView(store), position, 39, kind, render_record)
        assert store.rows_scanned - before <= BATCH_LEAVES + 1
        yield step
        position = step.next_position


def event_ids(text: str) -> list[str]:
    return [line[4:] for line in text.splitlines() if line.startswith("id: ")]


def test_stream_emits_every_record_once_across_batches(ledger: CountingStore) -> None:
    taken = list(iter_batches(ledger, Position(1, 0)))
    assert len(taken) > 1 and taken[-1].next_position == Position(40, 0)
    every = [f"{height}/{place}" for height in range(1, 40) for place in range(height - 1)]
    assert event_ids("".join(step.text for step in taken)) == every


def test_filtered_stream_advances_in_bounded_batches(ledger: CountingStore) -> None:
    taken = list(iter_batches(ledger, Position(1, 0), "grant.accept"))
    assert len(taken) > 1
    assert event_ids("".join(step.text for step in taken)) == [f"{h}/{h - 2}" for h in range(2, 40)]


@pytest.mark.parametrize("place", [3, 8, 9, 1_000])
def test_stream_resumes_within_block_or_past_its_end(ledger: CountingStore, place: int) -> None:
    text = next(iter_batches(ledger, Position(10, place))).text
    rest = [f"10/{left}" for left in range(place, 9)]
    assert event_ids(text)[: len(rest) + 1] == [*rest, "11/0"]


def test_failed_batch_read_is_not_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    step = EventBatch("", Position(2, 0))
    reading = MagicMock(side_effect=[OSError("the disk"), step])
    monkeypatch.setattr(streams, "read_batch", reading)

    async def scenario() -> None:
        steps, token = streams.EventFeed(MagicMock()), Token("desk", "auditor", "", 0)
        with pytest.raises(OSError, match="the disk"):
            await steps.read(Position(1, 0), None, token, "housing")
        assert await steps.read(Position(1, 0), None, token, "housing") is step
        assert await steps.read(Position(1, 0), None, token, "housing") is step

    asyncio.run(scenario())
    assert reading.call_count == 2


@pytest.mark.parametrize("flows", [True, False])
@pytest.mark.parametrize("ends", ["revoked", "expired"])
def test_stream_ends_when_token_is_revoked_or_expires(
    ends: str, flows: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "HEARTBEAT_S", 10 if flows else 0)
    tokens, clock = TokenStore(tmp_path / "tokens.json"), MagicMock()
    token = tokens.find(tokens.add(name="desk", role="auditor", expires_at_ms=5))
    clock.now_ms.return_value = 4
    events = Notifier(height=9, certified_height=9 if flows else 0)
    node = SimpleNamespace(clock=clock, events=events)
    service: Any = SimpleNamespace(name="housing", node=node, tokens=tokens)
    steps: Any = SimpleNamespace(read=AsyncMock(return_value=EventBatch("text", Position(1, 0))))

    async def scenario() -> None:
        assert token is not None
        stream = streams._stream(service, token, steps, Position(1, 0), None)
        assert await anext(stream) == ("text" if flows else HEARTBEAT)
        if ends == "revoked":
            TokenStore(tokens.path).revoke("desk")
        else:
            clock.now_ms.return_value = 5
        assert await anext(stream, None) is None

    asyncio.run(scenario())
