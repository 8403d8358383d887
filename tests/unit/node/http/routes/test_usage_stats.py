"""`node.http.routes.usage_stats`: statistics are computed lazily, from the first query on."""

from pathlib import Path

import httpx2
import pytest
from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.config import load_config
from node.credentials.tokens import TokenStore
from node.server.app import make_app
from node.server.wiring import run_node
from node.usage import updater
from node.usage.reader import UsageStatsReader
from node.usage.updater import DATABASE_FILE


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
                    assert "It is not known" in alerts and "None in this period" not in alerts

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
