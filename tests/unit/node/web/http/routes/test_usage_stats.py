"""`usage_stats`: statistics are computed lazily, from the first query on."""

import asyncio
import sqlite3
from pathlib import Path

import httpx2
import pytest
from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.admin.server.app import make_app
from node.admin.server.http_server import HttpServer
from node.admin.server.main import bind_http_socket
from node.admin.server.wiring import run_node
from node.config import load_config
from node.web.statistics import updater
from node.web.statistics.reader import UsageStatsReader
from node.web.statistics.updater import DATABASE_FILE
from node.web.tokens import TokenStore


@pytest.mark.slow
@pytest.mark.parametrize("counts", [True, False])
def test_api_and_console_report_statistics_not_ready(tmp_path: Path, counts: bool) -> None:
    folder = bootstrap_single_node(tmp_path)
    secret = TokenStore(folder / "tokens.json").add(name="ann", role="steward", expires_at_ms=2**62)

    async def scenario() -> None:
        async with run_node(load_config(folder / "node.toml")) as department:
            reader = UsageStatsReader(tmp_path / "none") if counts else None
            department.shared.usage_stats = reader  # type: ignore[assignment]
            app = make_app(department)
            transport = httpx2.ASGITransport(app)
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                token = {"Authorization": f"Bearer {secret}"}
                response = await client.get("/v1/usage/summary", headers=token)
                assert response.status_code == 503
                assert response.json()["type"].endswith("statistics-not-ready")
                if counts:
                    own = {"Sec-Fetch-Site": "same-origin"}
                    await client.post("/console", data={"secret": secret}, headers=own)
                    for page in ("/console/overview", "/console/grants", "/console/access-log"):
                        response = await client.get(page)
                        assert response.status_code == 503
                        assert "statistics are not ready yet" in response.text
                    alerts = (await client.get("/console/alerts")).text
                    assert "May be incomplete" in alerts and "None in this period" not in alerts

    event_loop.run(scenario())


def test_first_query_starts_counting(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(updater, "FIRST_QUERY_WAIT_S", 100.0)
    folder = bootstrap_single_node(tmp_path)
    secret = TokenStore(folder / "tokens.json").add(name="ann", role="steward", expires_at_ms=2**62)

    async def scenario() -> None:
        async with run_node(load_config(folder / "node.toml")) as department:
            file = department.node.store.path / DATABASE_FILE
            assert not file.exists()
            transport = httpx2.ASGITransport(make_app(department))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                token = {"Authorization": f"Bearer {secret}"}
                response = await client.get("/v1/usage/summary", headers=token)
                assert response.status_code == 200
                assert response.json()["grants"] == []
            assert file.exists()

    event_loop.run(scenario())


SLOW_QUERY = """
    WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 1e8)
    SELECT count(*) FROM numbers"""


@pytest.mark.parametrize("path", ["/v1/usage/summary", "/console/overview"])
def test_query_stops_when_its_client_disconnects(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    monkeypatch.setattr(updater, "FIRST_QUERY_WAIT_S", 100.0)
    folder = bootstrap_single_node(tmp_path)
    secret = TokenStore(folder / "tokens.json").add(name="ann", role="steward", expires_at_ms=2**62)
    config = load_config(folder / "node.toml")
    headers = {"Authorization": f"Bearer {secret}", "Sec-Fetch-Site": "same-origin"}

    async def scenario() -> None:
        loop, events = asyncio.get_running_loop(), asyncio.Queue[str]()

        def query_slowly(db: sqlite3.Connection) -> None:
            loop.call_soon_threadsafe(events.put_nowait, "started")
            try:
                db.execute(SLOW_QUERY)
            except sqlite3.OperationalError as error:
                loop.call_soon_threadsafe(events.put_nowait, str(error))
                raise
            loop.call_soon_threadsafe(events.put_nowait, "completed")

        monkeypatch.setattr("node.web.statistics.reader._query_bucket_calendar", query_slowly)
        url = f"http://{config.http.listen}"
        client = httpx2.AsyncClient(base_url=url, headers=headers, trust_env=False, timeout=60)
        async with run_node(config) as department, client:
            async for _ in department.node.events.heights(0, certified=True):
                break
            with bind_http_socket(config.http.listen) as listener:
                listener.listen()
                server = HttpServer(department, listener)
                serving = asyncio.create_task(server.serve())
                await client.post("/console", data={"secret": secret})
                request = asyncio.create_task(client.get(path))
                request.add_done_callback(
                    lambda task: task.cancelled() or events.put_nowait("done")
                )
                assert await events.get() == "started"
                request.cancel()
                assert await events.get() == "interrupted"
                server.stop()
                await serving

    event_loop.run(scenario())
