"""State sync: a new node starts from a snapshot and backfills older blocks while serving."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx2
import pytest
from support import event_loop
from support.minimal_consortium import create_configs, write_records

from ledger.records import parse_leaf
from ledger.store_keys import BACKFILL_MARK, find_header, read_leaf
from node.admin.server.http_server import HttpServer
from node.admin.server.main import bind_http_socket
from node.admin.server.wiring import run_node
from node.config import Config, load_config
from node.replication.peers import PeerUnavailable
from node.replication.replica.state_sync import ROWS_REQUEST
from node.replication.sync import snapshot_transfer
from node.roles import Role
from node.web.handlers.context import DepartmentContext
from node.web.tokens import TokenStore

pytestmark = pytest.mark.slow

DAY_MS = 86_400_000


async def _wait_for_backfill(department: DepartmentContext) -> None:
    async with asyncio.timeout(20):
        await department.node.wait_for_backfill()


async def _http_get(
    config: Config, department: DepartmentContext, *paths: str, role: Role = "auditor"
) -> list[httpx2.Response]:
    """Send a GET request for each path to the node's HTTP API."""
    tokens = TokenStore(config.base / config.node.tokens)
    secret = tokens.add(
        name=f"reader-{department.node.clock.now_ms()}",
        role=role,
        expires_at_ms=department.node.clock.now_ms() + DAY_MS,
    )
    with bind_http_socket(config.http.listen) as listener:
        server = HttpServer(department, listener)
        serving = asyncio.create_task(server.serve())
        headers = {"Authorization": f"Bearer {secret}"}
        async with httpx2.AsyncClient(headers=headers, trust_env=False, timeout=60) as client:
            found = [await client.get(f"http://{config.http.listen}{path}") for path in paths]
        server.stop()
        await serving
    return found


async def _join(folder: Path) -> None:
    health, housing, tourism = map(
        load_config, create_configs(folder, "health", "housing", "tourism")
    )
    async with AsyncExitStack() as stack:
        first, _ = [await stack.enter_async_context(run_node(each)) for each in (health, housing)]
        height = await write_records(first, 12)
        store = await snapshot_transfer.open_store(tourism, health.rpc.listen)
    # No other node is running, so the backfill cannot make progress.
    async with run_node(tourism, store) as new:
        assert new.node.events.height == height
        assert new.node.replica.blocks_missing == height
        datasets, record, blocks = await _http_get(
            tourism, new, "/v1/datasets", f"/v1/records/{'0' * 64}", "/v1/blocks/1"
        )
        assert len(datasets.json()["items"]) == 12
        for each in (record, blocks):
            assert each.status_code == 503
            assert each.json()["type"].endswith("blocks-missing")
        shown = await _http_get(
            tourism, new, "/catalogue", "/console/catalogue", "/verify", "/docs", "/console/node"
        )
        assert [each.status_code for each in shown] == [503, 503, 503, 200, 401]
    async with AsyncExitStack() as stack:
        new, _ = [await stack.enter_async_context(run_node(each)) for each in (tourism, housing)]
        await stack.enter_async_context(run_node(health))
        await _wait_for_backfill(new)
        assert await write_records(new, 1) > height
        [block] = await _http_get(tourism, new, "/v1/blocks/1")
        assert block.json()["height"] == 1


def test_node_serves_from_snapshot_and_reports_missing_blocks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_transfer, "LEAVES_MIN", 10)
    monkeypatch.setattr("node.replication.runtime.node.BACKFILL_POLL_INTERVAL_S", 0.05)

    async def write_nothing(*_: object) -> None:
        """Suppress the node's own records, which could follow the test's last record."""

    monkeypatch.setattr("node.replication.wiring.announce", write_nothing)
    monkeypatch.setattr("node.admin.server.audit_log.AuditLog.run", write_nothing)
    event_loop.run(_join(tmp_path))


async def _read_during_backfill(folder: Path) -> None:
    """Join by state sync, and read newer records while the older blocks are still missing."""
    health, housing, tourism = map(
        load_config, create_configs(folder, "health", "housing", "tourism")
    )
    async with AsyncExitStack() as stack:
        first, _ = [await stack.enter_async_context(run_node(each)) for each in (health, housing)]
        height = await write_records(first, 12)
        store = await snapshot_transfer.open_store(tourism, health.rpc.listen)
        new = await stack.enter_async_context(run_node(tourism, store))
        height = await write_records(new, 1)
        end = find_header(new.node.store.get, height)
        assert end is not None and new.node.replica.blocks_missing
        record = parse_leaf(read_leaf(new.node.store.get, end - 1)).record_id.hex()
        joined = find_header(new.node.store.get, new.node.replica.chain.snapshot_height)
        assert joined is not None
        path, sizes = f"/v1/records/{record}", f"/v1/ledger/consistency?new={end + 1}&old="
        shown = await _http_get(
            *(tourism, new, path, f"{path}/inclusion", f"{sizes}{joined + 1}"),
            *(f"{sizes}{joined}", f"{path}/proof", f"/v1/records/{'0' * 64}/inclusion"),
        )
        assert [each.status_code for each in shown] == [200, 200, 200, 503, 503, 503]
        rows = f"/v1/exchanges/{'0' * 64}/rows?start=1"
        [kept] = await _http_get(tourism, new, rows, role="app")
        assert kept.json()["type"].endswith("not-found")


def test_records_after_snapshot_are_served_and_proven_during_backfill(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_transfer, "LEAVES_MIN", 10)
    monkeypatch.setattr("node.replication.replica.backfill.Backfill.next_request", lambda *_: None)
    event_loop.run(_read_during_backfill(tmp_path))


async def _discard_snapshot(folder: Path) -> None:
    """Join by state sync, discard the snapshot, and execute every block."""
    health, housing, tourism = map(
        load_config, create_configs(folder, "health", "housing", "tourism")
    )
    async with AsyncExitStack() as stack:
        first, _ = [await stack.enter_async_context(run_node(each)) for each in (health, housing)]
        height = await write_records(first, 12)
        (await snapshot_transfer.open_store(tourism, health.rpc.listen)).close()
        store = await snapshot_transfer.open_store(tourism, snapshot_transfer.NO_SOURCE)
        new = await stack.enter_async_context(run_node(tourism, store))
        assert not new.node.replica.blocks_missing
        async with asyncio.timeout(40):
            async for reached in new.node.events.heights(0, certified=True):
                if reached >= height:
                    break


def test_node_that_discards_snapshot_executes_every_block(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_transfer, "LEAVES_MIN", 10)
    event_loop.run(_discard_snapshot(tmp_path))


async def _find_snapshot_source(folder: Path) -> None:
    files = create_configs(folder, "health", "housing", "tourism")
    for each in files:
        with each.open("a", encoding="utf-8") as file:
            file.write("\n[limits]\nlog_entries_retained = 10\n")
    health, housing, tourism = map(load_config, files)
    async with AsyncExitStack() as stack:
        first, other = [
            await stack.enter_async_context(run_node(each)) for each in (health, housing)
        ]
        await write_records(first, 40)
        # A leader that lies about the log's length cannot make a node discard its blocks.
        assert other.node.network is not None
        assert other.node.network.connected
        assert await snapshot_transfer.find_offer(other.node) is None
        new = await stack.enter_async_context(run_node(tourism))
        async with asyncio.timeout(40):
            source = await snapshot_transfer.wait_for_snapshot_source(new.node, tried=False)
        assert source in (health.rpc.listen, housing.rpc.listen)


def test_node_far_behind_finds_snapshot_source(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_transfer, "LEAVES_MIN", 10)
    monkeypatch.setattr(snapshot_transfer, "POLL_INTERVAL_S", 0.05)
    monkeypatch.setattr(
        "node.replication.replica.block_sync.RESPONSES_PER_TICK_MAX", 0
    )  # keeps it behind
    event_loop.run(_find_snapshot_source(tmp_path))


async def _join_slowly(folder: Path, monkeypatch: pytest.MonkeyPatch, obstacle: str) -> None:
    """Join while the ledger moves on, with a clock that only the joining node's work advances."""
    files = create_configs(folder, "health", "housing", "tourism")
    for each in files:
        with each.open("a", encoding="utf-8") as file:
            file.write("\n[limits]\nlog_entries_retained = 10\n")
    health, housing, tourism = map(load_config, files)
    clock = SimpleNamespace(now_s=0.0)
    monkeypatch.setattr(snapshot_transfer, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    servers: list[snapshot_transfer.SnapshotServer] = []
    requests: list[bytes] = []
    run = snapshot_transfer.SnapshotServer.run
    request, clear = (
        snapshot_transfer._SnapshotClient._request,
        snapshot_transfer._SnapshotClient._clear,
    )

    async def register(server: snapshot_transfer.SnapshotServer) -> None:
        servers.append(server)
        await run(server)

    def clear_slowly(*arguments: Any) -> None:
        clock.now_s += 7_200 if obstacle == "large-store" else 0
        clear(*arguments)

    async def request_slowly(client: Any, address: str, method: str, body: bytes) -> bytes:
        clock.now_s += 50 if obstacle == "slow-link" else 0
        for server in servers:
            await server._release_expired()
        response = await request(client, address, method, body)
        if method == snapshot_transfer.ROWS_METHOD:
            requests.append(body)
            if len(requests) == 1:
                await write_records(other, 25)
            if obstacle == "lost-responses" and len(requests) % 10 == 0:
                raise PeerUnavailable("the connection was reset")
        return response

    monkeypatch.setattr(snapshot_transfer.SnapshotServer, "run", register)
    monkeypatch.setattr(snapshot_transfer._SnapshotClient, "_request", request_slowly)
    monkeypatch.setattr(snapshot_transfer._SnapshotClient, "_clear", clear_slowly)
    async with AsyncExitStack() as stack:
        first, other = [
            await stack.enter_async_context(run_node(each)) for each in (health, housing)
        ]
        height = await write_records(first, 12)
        store = await snapshot_transfer.open_store(tourism, health.rpc.listen)
        has_snapshot = store.get(BACKFILL_MARK) is not None
        new = await stack.enter_async_context(run_node(tourism, store))
        assert has_snapshot
        assert len({ROWS_REQUEST.decode(body).height for body in requests}) == 1, "it started over"
        assert clock.now_s > 3_600 or obstacle == "lost-responses"
        await _wait_for_backfill(new)
        assert await write_records(new, 1) > height + 25


@pytest.mark.parametrize("obstacle", ["slow-link", "large-store", "lost-responses"])
def test_state_sync_completes_as_long_as_it_makes_progress(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, obstacle: str
) -> None:
    monkeypatch.setattr(snapshot_transfer, "LEAVES_MIN", 10)
    monkeypatch.setattr(snapshot_transfer, "RETRY_DELAY_S", 0.0)
    monkeypatch.setattr("node.replication.replica.state_sync.ROWS_MAX", 1)
    monkeypatch.setattr("node.replication.runtime.node.BACKFILL_POLL_INTERVAL_S", 0.05)
    event_loop.run(_join_slowly(tmp_path, monkeypatch, obstacle))
