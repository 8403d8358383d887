"""A node counts who reads data once somebody asks. Without tallies it says so."""

from pathlib import Path

import httpx2
import pytest
from support import event_loop
from support.in_process_cluster import bootstrap_single_node

from node.config import load_config
from node.credentials.tokens import Tokens
from node.server.app import make_app
from node.server.wiring import run_node
from node.tasks import usage_stats
from node.tasks.usage_stats import DATABASE_FILE, UsageStatsReader


@pytest.mark.parametrize("counts", [True, False])
def test_apps_and_people_learn_that_nothing_is_counted(tmp_path: Path, counts: bool) -> None:
    folder = bootstrap_single_node(tmp_path)
    secret = Tokens(folder / "tokens.json").add(name="ann", role="steward", expires_at_ms=2**62)

    async def ask() -> None:
        async with run_node(load_config(folder / "node.toml")) as department:
            tallies = UsageStatsReader(tmp_path / "none") if counts else None
            department.shared.usage_stats = tallies  # type: ignore[assignment]
            app = make_app(department)
            transport = httpx2.ASGITransport(app)
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                token = {"Authorization": f"Bearer {secret}"}
                answer = await client.get("/v1/usage/summary", headers=token)
                assert answer.status_code == 503
                assert answer.json()["type"].endswith("statistics-not-ready")
                if counts:
                    own = {"Sec-Fetch-Site": "same-origin"}
                    await client.post("/console", data={"secret": secret}, headers=own)
                    for page in ("/console/city", "/console/oversight", "/console/access-log"):
                        answer = await client.get(page)
                        assert answer.status_code == 503
                        assert "statistics are not ready yet" in answer.text

    event_loop.run(ask())


def test_a_node_counts_from_the_first_question_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(usage_stats, "FIRST_QUERY_WAIT_S", 100.0)
    folder = bootstrap_single_node(tmp_path)
    secret = Tokens(folder / "tokens.json").add(name="ann", role="steward", expires_at_ms=2**62)

    async def ask() -> None:
        async with run_node(load_config(folder / "node.toml")) as department:
            file = department.node.store.path / DATABASE_FILE
            assert not file.exists()
            transport = httpx2.ASGITransport(make_app(department))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                token = {"Authorization": f"Bearer {secret}"}
                answer = await client.get("/v1/usage/summary", headers=token)
                assert answer.status_code == 200
                assert answer.json()["grants"] == []
            assert file.exists()

    event_loop.run(ask())
