"""`node.exchange.idempotency_store`: evicted entries leave no chunks behind."""

import asyncio
import os
import time
from pathlib import Path

import pytest

from contracts.exchanges import ExchangeRequest
from node.admin.init import init_node
from node.credentials.identity import load_identity
from node.exchange import idempotency_store
from node.exchange.consumer import DataResponse
from node.exchange.release_fetcher import Attempt
from node.exchange.spool import Spool
from node.system.alarms import Alarms

CHUNKS = 12


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def test_an_answer_that_gives_way_while_it_is_written_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency_store, "RETAINED_BYTES_MAX", 8_000_000)
    addresses = {"rpc_address": "127.0.0.1:1", "http_listen": "127.0.0.1:2"}
    init_node(tmp_path / "node", department="housing", title="Housing", **addresses)
    identity = load_identity(tmp_path / "node" / "keys")

    async def scene() -> None:
        kept = idempotency_store.IdempotencyStore(tmp_path / "retained", identity, Alarms(), now_ms)
        spool = Spool(tmp_path, bytes_max=2**30)

        async def exchange(name: bytes) -> None:
            result = spool.begin(owner=("app",))
            for _ in range(CHUNKS):
                result.add(os.urandom(250_000))
            result.finish()
            received = DataResponse(
                name, result, bytes(32), 1, 1, None, bytes(32), 1, bytes(32), bytes(32)
            )
            entry = idempotency_store.IdempotencyEntry(
                "app", bytes(32), now_ms() + 60_000, attempt(name)
            )
            await kept.begin(name, entry)
            await kept.finish(name, entry, received)
            received.close()

        await asyncio.gather(*(exchange(os.urandom(32)) for _ in range(4)))
        await kept._writer.flush()
        chunks = list(kept._store.keys(b"c"))
        await kept.close()
        assert len(chunks) == sum(kept._chunk_counts.values()) == CHUNKS

    asyncio.run(scene())


def test_a_small_answer_of_several_chunks_is_kept_whole(tmp_path: Path) -> None:
    addresses = {"rpc_address": "127.0.0.1:1", "http_listen": "127.0.0.1:2"}
    init_node(tmp_path / "node", department="housing", title="Housing", **addresses)
    identity = load_identity(tmp_path / "node" / "keys")

    async def scene() -> None:
        kept = idempotency_store.IdempotencyStore(tmp_path / "retained", identity, Alarms(), now_ms)
        name, chunks = bytes(32), [b"one", b"two"]
        result = Spool(tmp_path, bytes_max=2**20).begin(owner=("app",))
        for chunk in chunks:
            result.add(chunk)
        result.finish()
        entry = idempotency_store.IdempotencyEntry(
            "app", bytes(32), now_ms() + 60_000, attempt(name)
        )
        received = DataResponse(
            name, result, bytes(32), 1, 1, None, bytes(32), 1, bytes(32), bytes(32)
        )
        await kept.begin(name, entry)
        await kept.finish(name, entry, received)
        assert [kept.read_chunk(name, number) for number in range(2)] == chunks
        received.close()
        await kept.close()

    asyncio.run(scene())


def attempt(exchange_id: bytes) -> Attempt:
    digest = bytes(32)
    asked = ExchangeRequest(
        version=1,
        ledger_id=digest,
        grant_id=digest,
        exchange_id=exchange_id,
        consumer="housing",
        actor=digest,
        grant_version=1,
        purpose="dpv:RequestedServiceProvision",
        fields=("name",),
        query=b"{}",
        request_blinding=digest,
        case=digest,
        created_ms=now_ms(),
        repeatable=True,
    )
    return Attempt(asked, digest, digest, 0)
