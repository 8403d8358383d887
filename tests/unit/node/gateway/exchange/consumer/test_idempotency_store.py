"""`idempotency_store`: evicted entries leave no chunks behind."""

import asyncio
import os
import time
from pathlib import Path

import pytest

from node.admin.init import init_node
from node.gateway.exchange.consumer import idempotency_store
from node.gateway.exchange.spool import Spool
from node.gateway.exchange.vault import Vault
from node.replication.credentials.identity import load_identity
from node.system.active_alarms import Alarms
from unit.node.gateway.exchange.consumer.responses import build_response

CHUNKS = 12


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def test_response_evicted_while_being_written_leaves_no_chunks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency_store, "RETAINED_BYTES_MAX", 8_000_000)
    addresses = {"rpc_address": "127.0.0.1:1", "http_listen": "127.0.0.1:2"}
    init_node(tmp_path / "node", department="housing", title="Housing", **addresses)
    identity = load_identity(tmp_path / "node" / "keys")

    async def scenario() -> None:
        store = idempotency_store.IdempotencyStore(
            tmp_path / "retained", Vault(tmp_path / "vault", identity).scopes, Alarms(), now_ms
        )
        spool = Spool(tmp_path, bytes_max=2**30)

        async def exchange(name: bytes) -> None:
            result = spool.begin(owner=("app",))
            for _ in range(CHUNKS):
                result.add(os.urandom(250_000))
            result.finish()
            received = build_response(name, result)
            await store.put(received, app="app", voided=0)
            received.close()

        await asyncio.gather(*(exchange(os.urandom(32)) for _ in range(4)))
        await store._writer.flush()
        chunks = list(store._store.keys(b"c"))
        await store.close()
        assert len(chunks) == sum(store._chunk_counts.values()) == CHUNKS

    asyncio.run(scenario())


def test_small_multi_chunk_response_is_stored_completely(tmp_path: Path) -> None:
    addresses = {"rpc_address": "127.0.0.1:1", "http_listen": "127.0.0.1:2"}
    init_node(tmp_path / "node", department="housing", title="Housing", **addresses)
    identity = load_identity(tmp_path / "node" / "keys")

    async def scenario() -> None:
        store = idempotency_store.IdempotencyStore(
            tmp_path / "retained", Vault(tmp_path / "vault", identity).scopes, Alarms(), now_ms
        )
        name, chunks = bytes(32), [b"one", b"two"]
        result = Spool(tmp_path, bytes_max=2**20).begin(owner=("app",))
        for chunk in chunks:
            result.add(chunk)
        result.finish()
        received = build_response(name, result)
        await store.put(received, app="app", voided=0)
        assert [store.read_chunk(name, number) for number in range(2)] == chunks
        received.close()
        await store.close()

    asyncio.run(scenario())
