"""A new node shows its progress, and serves nothing from the ledger until it has caught up."""

import asyncio
import re
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support import event_loop
from support.console_client import console_session
from support.minimal_consortium import create_configs, write_records
from support.node_pair import Pair, pass_proposal
from support.ports import free_ports

from contracts.membership import AdmitNode
from node.admin.init import init_node
from node.admin.server.app import make_app
from node.admin.server.wiring import run_node
from node.config import Config, load_config
from node.gateway.exchange.subject_tags import TAG_KEY_METHOD
from node.replication.peers import RpcError
from node.replication.replica import block_sync
from node.replication.runtime import catch_up
from node.web.console.views import PAGES
from node.web.handlers.context import DepartmentContext

DATASETS = 40
STALLED_HEIGHT = 5
PROGRESS = re.compile(rf"catching up with the ledger: block {STALLED_HEIGHT} of [4-9]\d;")

ROUTES_WITHOUT_LEDGER = {"/healthz", "/readyz", "/v1/status", "/v1/whoami", "/v1/metrics"}
PAGES_WITHOUT_LEDGER = ("/console/sign", "/console/role", "/console/node", "/ui", "/redoc")


def create_client(department: DepartmentContext, secret: str) -> httpx2.AsyncClient:
    return httpx2.AsyncClient(
        transport=httpx2.ASGITransport(make_app(department)),
        base_url="http://node",
        headers={"Authorization": f"Bearer {secret}"},
    )


async def admit_node(folder: Path, pair: Pair) -> Config:
    rpc, http = (f"127.0.0.1:{port}" for port in free_ports(2))
    created = init_node(
        folder,
        department="health",
        title="Health",
        rpc_address=rpc,
        rpc_listen=rpc,
        http_listen=http,
        join=pair.provider.node.genesis,
    )
    await pass_proposal(pair, AdmitNode(created.signed()))
    assert await pair.provider.node.certified_barrier(timeout_s=20)
    return load_config(folder / "node.toml")


async def assert_routes_show_progress(client: httpx2.AsyncClient) -> None:
    readiness = await client.get("/readyz")
    assert readiness.status_code == 503 and PROGRESS.search(readiness.text)
    status = (await client.get("/v1/status")).json()
    assert not status["healthy"] and not status["has_caught_up"] and status["blocks_behind"] > 30
    assert "not been admitted" not in str(status)
    paths = (await client.get("/v1/openapi.json")).json()["paths"]
    for path in paths.keys() - ROUTES_WITHOUT_LEDGER - {"/v1/openapi.json"}:
        for method in paths[path]:
            response = await client.request(method, re.sub("{.*?}", "0", path))
            assert response.status_code == 503, (method, path)
            assert response.headers["Concordat-Error"] == "catching-up"
            assert response.headers["Retry-After"]
    assert PROGRESS.search((await client.get("/v1/grants")).text)


async def assert_pages_show_progress(department: DepartmentContext) -> None:
    async with console_session(department, "operator") as visit:
        page = await visit("/console/node")
        assert page.status_code == 200 and PROGRESS.search(page.text)
        for each in PAGES:
            if each.path != "/" and not each.path.startswith(PAGES_WITHOUT_LEDGER):
                page = await visit(re.sub("{.*?}", "0", each.path))
                assert page.status_code == 503 and PROGRESS.search(page.text), each.path


def stall_block_sync(patch: pytest.MonkeyPatch) -> None:
    respond = block_sync.BlockServer.respond

    def respond_once(server: Any, peer: Any, request: Any, durable: Any) -> Any:
        return None if request.height else respond(server, peer, request, durable)

    patch.setattr(block_sync, "BLOCKS_MAX", STALLED_HEIGHT)
    patch.setattr(block_sync.BlockServer, "respond", respond_once)


async def join_long_ledger(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with AsyncExitStack() as stack:
        founders = []
        for path in create_configs(folder, "health", "housing"):
            path.write_text(path.read_text() + "\n[limits]\nlog_entries_retained = 10\n")
            founders.append(await stack.enter_async_context(run_node(load_config(path))))
        health, housing = founders
        await write_records(health, DATASETS)
        config = await admit_node(folder / "new", Pair(health, housing, b""))

        with monkeypatch.context() as patch:
            stall_block_sync(patch)
            new = await stack.enter_async_context(run_node(config))
            secret = new.tokens.add(name="desk", role="steward", expires_at_ms=2**50)
            client = await stack.enter_async_context(create_client(new, secret))
            await anext(new.node.events.heights(STALLED_HEIGHT - 1, certified=False))
            await assert_routes_show_progress(client)
            await assert_pages_show_progress(new)
            assert health.node.network is not None
            with pytest.raises(RpcError, match=PROGRESS):
                await health.node.network.call_address(
                    config.rpc.listen, TAG_KEY_METHOD, b"", timeout_s=20
                )

        await new.node.wait_until_caught_up()
        assert len((await client.get("/v1/datasets")).json()["items"]) == DATASETS

    async with run_node(config) as alone, create_client(alone, secret) as client:
        assert (await client.get("/readyz")).status_code == 503
        assert len((await client.get("/v1/datasets")).json()["items"]) == DATASETS


@pytest.mark.slow
def test_node_serves_reads_once_it_has_caught_up_and_after_every_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(catch_up, "STARTUP_GRACE_S", 0)
    event_loop.run(asyncio.wait_for(join_long_ledger(tmp_path, monkeypatch), 120))
