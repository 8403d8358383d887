"""New nodes that begin with another one's state, and get the older blocks while they serve."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import httpx2
import pytest
from support import event_loop

from integration.test_fetching import _written as written
from integration.test_retries import found
from ledger.records import parse_leaf
from ledger.store_keys import find_header, read_leaf
from node.config import Config, load_config
from node.credentials.tokens import Tokens
from node.roles import Role
from node.server.http_server import AppServer
from node.server.main import bind_http_socket
from node.server.wiring import run_node
from node.tasks import state_sync
from node.tasks.department import Department

DAY_MS = 86_400_000


async def _whole(department: Department) -> None:
    async with asyncio.timeout(20):
        await department.node.until_whole()


async def _asked(
    config: Config, department: Department, *paths: str, role: Role = "auditor"
) -> list[httpx2.Response]:
    """Ask a node over HTTP."""
    tokens = Tokens(config.base / config.node.tokens)
    secret = tokens.add(
        name=f"reader {department.node.clock.now_ms()}",
        role=role,
        expires_at_ms=department.node.clock.now_ms() + DAY_MS,
    )
    with bind_http_socket(config.http.listen) as listener:
        server = AppServer(department, listener)
        serving = asyncio.create_task(server.serve())
        headers = {"Authorization": f"Bearer {secret}"}
        async with httpx2.AsyncClient(headers=headers, trust_env=False) as client:
            found = [await client.get(f"http://{config.http.listen}{path}") for path in paths]
        server.stop()
        await serving
    return found


async def _join(folder: Path) -> None:
    health, housing, tourism = map(load_config, found(folder, "health", "housing", "tourism"))
    async with AsyncExitStack() as stack:
        first, _ = [await stack.enter_async_context(run_node(each)) for each in (health, housing)]
        height = await written(first, 12)
        store = await state_sync.open_store(tourism, health.rpc.listen)
    # Nobody else runs now, so the older blocks cannot come.
    async with run_node(tourism, store) as new:
        assert new.node.events.height == height
        assert new.node.replica.blocks_missing == height
        datasets, record, blocks = await _asked(
            tourism, new, "/v1/datasets", f"/v1/records/{'0' * 64}", "/v1/blocks/1"
        )
        assert len(datasets.json()["items"]) == 12
        for each in (record, blocks):
            assert each.status_code == 503
            assert each.json()["type"].endswith("blocks-missing")
        shown = await _asked(
            tourism, new, "/catalogue", "/console/form-check", "/verify", "/docs", "/console/node"
        )
        assert [each.status_code for each in shown] == [503, 503, 503, 200, 401]
    async with AsyncExitStack() as stack:
        new, _ = [await stack.enter_async_context(run_node(each)) for each in (tourism, housing)]
        await stack.enter_async_context(run_node(health))
        await _whole(new)
        assert await written(new, 1) > height
        [block] = await _asked(tourism, new, "/v1/blocks/1")
        assert block.json()["height"] == 1


def test_a_node_serves_with_a_copied_state_and_says_what_is_still_to_come(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state_sync, "LEAVES_MIN", 10)
    monkeypatch.setattr("node.runtime.node.WHOLE_S", 0.05)

    async def write_nothing(*_: object) -> None:
        """Write no record of the node's own, which could follow the test's last one."""

    monkeypatch.setattr("node.server.wiring.announce", write_nothing)
    monkeypatch.setattr("node.server.wiring.AdminLog.run", write_nothing)
    event_loop.run(_join(tmp_path))


async def _use_at_once(folder: Path) -> None:
    """Join by state, and read what came since while the older blocks are still missing."""
    health, housing, tourism = map(load_config, found(folder, "health", "housing", "tourism"))
    async with AsyncExitStack() as stack:
        first, _ = [await stack.enter_async_context(run_node(each)) for each in (health, housing)]
        height = await written(first, 12)
        store = await state_sync.open_store(tourism, health.rpc.listen)
        new = await stack.enter_async_context(run_node(tourism, store))
        height = await written(new, 1)
        end = find_header(new.node.store.get, height)
        assert end is not None and new.node.replica.blocks_missing
        record = parse_leaf(read_leaf(new.node.store.get, end - 1)).record_id.hex()
        joined = find_header(new.node.store.get, new.node.replica.chain.snapshot_height)
        assert joined is not None
        path, sizes = f"/v1/records/{record}", f"/v1/ledger/consistency?new={end + 1}&old="
        shown = await _asked(
            *(tourism, new, path, f"{path}/inclusion", f"{sizes}{joined + 1}"),
            *(f"{sizes}{joined}", f"{path}/proof", f"/v1/records/{'0' * 64}/inclusion"),
        )
        assert [each.status_code for each in shown] == [200, 200, 200, 503, 503, 503]
        rows = f"/v1/exchanges/{'0' * 64}/rows?start=1"
        [kept] = await _asked(tourism, new, rows, role="app")
        assert kept.json()["type"].endswith("not-found")


def test_an_app_gets_and_checks_what_came_since_while_older_blocks_are_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state_sync, "LEAVES_MIN", 10)
    monkeypatch.setattr("node.replica.backfill.Backfill.next_request", lambda *_: None)
    event_loop.run(_use_at_once(tmp_path))


async def _begin_anew(folder: Path) -> None:
    """Join by state, remove it again, and execute every block."""
    health, housing, tourism = map(load_config, found(folder, "health", "housing", "tourism"))
    async with AsyncExitStack() as stack:
        first, _ = [await stack.enter_async_context(run_node(each)) for each in (health, housing)]
        height = await written(first, 12)
        (await state_sync.open_store(tourism, health.rpc.listen)).close()
        store = await state_sync.open_store(tourism, state_sync.NOBODY)
        new = await stack.enter_async_context(run_node(tourism, store))
        assert not new.node.replica.blocks_missing
        async with asyncio.timeout(40):
            async for reached in new.node.events.heights(0, certified=True):
                if reached >= height:
                    break


def test_a_node_that_must_not_go_on_with_a_copied_state_executes_every_block(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state_sync, "LEAVES_MIN", 10)
    event_loop.run(_begin_anew(tmp_path))


async def _look(folder: Path) -> None:
    files = found(folder, "health", "housing", "tourism")
    for each in files:
        with each.open("a", encoding="utf-8") as file:
            file.write("\n[limits]\nlog_entries_retained = 10\n")
    health, housing, tourism = map(load_config, files)
    async with AsyncExitStack() as stack:
        first, other = [
            await stack.enter_async_context(run_node(each)) for each in (health, housing)
        ]
        await written(first, 40)
        # A leader that lies about the length of the log makes no node give its blocks away.
        assert other.node.network is not None
        assert other.node.network.connected
        assert await state_sync.find_offer(other.node) is None
        new = await stack.enter_async_context(run_node(tourism))
        async with asyncio.timeout(40):
            giver = await state_sync.find_giver(new.node, tried=False)
        assert giver in (health.rpc.listen, housing.rpc.listen)


@pytest.mark.slow
def test_a_node_that_lacks_nearly_all_of_the_ledger_finds_a_member_with_a_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state_sync, "LEAVES_MIN", 10)
    monkeypatch.setattr(state_sync, "LOOK_S", 0.05)
    monkeypatch.setattr("node.replica.block_sync.RESPONSES_PER_TICK_MAX", 0)  # it stays behind
    event_loop.run(_look(tmp_path))
