"""Lists and event streams look at a bounded part of the ledger at a time, and go on from there."""

import asyncio
from bisect import bisect_right
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest
from support.factories import START_MS, Consortium

from contracts.grants import GrantAccept, GrantApprove
from contracts.state import receipts_list
from ledger import store_keys
from ledger.blocks import BlockHeader, VoterSets
from ledger.types import Height, LeafIndex
from node.credentials.tokens import Token, Tokens
from node.http.pagination import PAGE_ROWS_MAX, paginate
from node.http.routes import events as streams
from node.http.routes import exchanges
from node.http.routes.events import BATCH_LEAVES, HEARTBEAT, EventBatch, Position, read_batch
from node.http.schemas.sharing import ExchangeSummary
from node.runtime.notifier import Notifier
from node.storage.leveldb import StateView

SERVICE = MagicMock()
SERVICE.node.config.http.page_max = 5


class Store(dict[bytes, bytes]):
    """A store in memory that counts what was looked at."""

    looked_at = 0

    def scan(
        self, start: bytes, stop: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        assert not reverse
        for key in sorted(key for key in self if start <= key < stop):
            self.looked_at += 1
            yield key, self[key]


def test_a_list_whose_filter_nothing_fits_is_read_in_short_pages() -> None:
    rows = 2 * PAGE_ROWS_MAX + 10
    store = Store({b"grant/%06d" % number: b"" for number in range(rows)})
    cursor, pages = None, 0
    while pages == 0 or cursor is not None:
        before = store.looked_at
        items, cursor = paginate(
            SERVICE, StateView(store), b"grant/", cursor, 5, lambda key, _: rare(key)
        )
        assert store.looked_at - before <= PAGE_ROWS_MAX + 1
        pages += 1
    assert (pages, items) == (3, [b"grant/004009"])


def test_a_page_has_no_more_items_than_the_node_allows() -> None:
    view = StateView(Store({b"grant/%d" % number: b"" for number in range(9)}))
    items, cursor = paginate(SERVICE, view, b"grant/", None, 10_000, lambda key, _: key)
    assert len(items) == 5 and cursor is not None


def test_a_list_is_found_whatever_the_last_byte_of_its_place() -> None:
    grant_id = "f5ca38f748a1d6eaf726b8a42fb575c3c71f1864a8143301782de13da2d9202b"
    place = store_keys.hash_key(receipts_list(bytes.fromhex(grant_id)))
    assert place[-1] == 255
    store = Store({store_keys.list_item_key(place, number=0): b"a record"})
    prefix = store_keys.LIST_ITEM + place
    found = paginate(SERVICE, StateView(store), prefix, None, 5, lambda _, value: value)
    assert found == ([b"a record"], None)


def test_a_page_of_exchanges_reads_few_entries_of_others(monkeypatch: pytest.MonkeyPatch) -> None:
    ids = [number.to_bytes(32, "big") for number in range(2 * PAGE_ROWS_MAX + 10)]
    read: list[bytes] = []

    def entries(_: str, __: str, *, after: bytes) -> Iterator[tuple[bytes, Any]]:
        for each in ids[bisect_right(ids, after) :]:
            read.append(each)
            yield each, SimpleNamespace(app="ours" if each == ids[-1] else "other", actor="P")

    def shown(_: object, exchange_id: bytes, __: object) -> ExchangeSummary:
        return ExchangeSummary.model_construct(exchange_id=exchange_id.hex())

    monkeypatch.setattr(exchanges, "_summarize", shown)
    service: Any = SimpleNamespace(vault=SimpleNamespace(find_requests=entries), node=MagicMock())
    after, pages, found = b"", 0, []
    while pages == 0 or after:
        read.clear()
        part = exchanges.search_exchanges(
            service, Token("ours", "app", "", 0), "A-17", None, after=after, limit=5
        )
        assert len(read) <= PAGE_ROWS_MAX + 1
        found += [each.exchange_id for each in part.items]
        after, pages = bytes.fromhex(part.next or ""), pages + 1
    assert (pages, found) == (3, [ids[-1].hex()])


def rare(key: bytes) -> bytes | None:
    return key if key == b"grant/004009" else None


@pytest.fixture(scope="module")
def ledger() -> Store:
    """Blocks of 0, 1, … 39 records; the last of each accepts a grant, the others approve one."""
    consortium, store, index = Consortium(), Store(), 0
    for height in range(1, 41):
        for place in range(height - 1):
            kind = "grant.approve" if place < height - 2 else "grant.accept"
            nonce = index.to_bytes(16, "big")
            form = GrantApprove if kind == "grant.approve" else GrantAccept
            record = consortium.record("health", kind, form(bytes(32)), nonce=nonce)
            store[store_keys.leaf_key(LeafIndex(index))] = record.leaf_bytes
            index += 1
        header = BlockHeader(
            version=1,
            ledger_id=consortium.ledger_id,
            height=height,
            previous_hash=bytes(32),
            term=1,
            entry_hash=bytes(32),
            time_ms=START_MS,
            tree_size=0,
            tree_root=bytes(32),
            state_root=bytes(32),
            voters=VoterSets(consortium.node_ids[:1]),
            record_count=height - 1,
        )
        store[store_keys.leaf_key(LeafIndex(index))] = header.to_bytes()
        store[store_keys.block_key(Height(height))] = index.to_bytes(8, "big")
        index += 1
    return store


def steps(store: Store, position: Position, kind: str | None = None) -> Iterator[EventBatch]:
    """Steps up to block 39, which is the last that is certified."""
    while position.height <= 39:
        before = store.looked_at
        step = read_batch(store, position, 39, kind)
        assert store.looked_at - before <= BATCH_LEAVES + 1
        yield step
        position = step.next_position


def ids(text: str) -> list[str]:
    return [line[4:] for line in text.splitlines() if line.startswith("id: ")]


def test_a_stream_shows_every_record_once_however_its_steps_fall(ledger: Store) -> None:
    taken = list(steps(ledger, Position(1, 0)))
    assert len(taken) > 1 and taken[-1].next_position == Position(40, 0)
    every = [f"{height}/{place}" for height in range(1, 40) for place in range(height - 1)]
    assert ids("".join(step.text for step in taken)) == every


def test_a_stream_with_a_rare_kind_goes_on_in_the_same_steps(ledger: Store) -> None:
    taken = list(steps(ledger, Position(1, 0), "grant.accept"))
    assert len(taken) > 1
    assert ids("".join(step.text for step in taken)) == [f"{h}/{h - 2}" for h in range(2, 40)]


@pytest.mark.parametrize("place", [3, 8, 9, 1_000])
def test_a_stream_resumes_within_a_block_and_behind_its_end(ledger: Store, place: int) -> None:
    text = next(steps(ledger, Position(10, place))).text
    rest = [f"10/{left}" for left in range(place, 9)]
    assert ids(text)[: len(rest) + 1] == [*rest, "11/0"]


def test_a_step_that_could_not_be_read_is_read_again(monkeypatch: pytest.MonkeyPatch) -> None:
    step = EventBatch("", Position(2, 0))
    reading = MagicMock(side_effect=[OSError("the disk"), step])
    monkeypatch.setattr(streams, "read_batch", reading)

    async def scene() -> None:
        steps = streams.EventFeed(MagicMock())
        with pytest.raises(OSError, match="the disk"):
            await steps.read(Position(1, 0), None)
        assert await steps.read(Position(1, 0), None) is step
        assert await steps.read(Position(1, 0), None) is step

    asyncio.run(scene())
    assert reading.call_count == 2


@pytest.mark.parametrize("flows", [True, False])
@pytest.mark.parametrize("ends", ["revoked", "expired"])
def test_a_stream_ends_once_its_token_counts_no_more(
    ends: str, flows: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "HEARTBEAT_S", 10 if flows else 0)
    tokens, clock = Tokens(tmp_path / "tokens.json"), MagicMock()
    token = tokens.find(tokens.add(name="desk", role="auditor", expires_at_ms=5))
    clock.now_ms.return_value = 4
    events = Notifier(height=9, certified_height=9 if flows else 0)
    service: Any = SimpleNamespace(node=SimpleNamespace(clock=clock, events=events), tokens=tokens)
    steps: Any = SimpleNamespace(read=AsyncMock(return_value=EventBatch("text", Position(1, 0))))

    async def scene() -> None:
        assert token is not None
        stream = streams._stream(service, token, steps, Position(1, 0), None)
        assert await anext(stream) == ("text" if flows else HEARTBEAT)
        if ends == "revoked":
            Tokens(tokens.path).revoke("desk")
        else:
            clock.now_ms.return_value = 5
        assert await anext(stream, None) is None

    asyncio.run(scene())
