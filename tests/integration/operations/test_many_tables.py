"""A department publishes a hundred tables of one PostgreSQL database."""

import asyncio
from collections import Counter
from pathlib import Path

import httpx2
import psycopg
import pytest
from support import event_loop
from support.databases import postgres
from support.in_process_cluster import bootstrap_single_node

from node.admin.server.app import make_app
from node.admin.server.reload import hot_reload
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.drafting.config_editor import format_source
from node.gateway.sources.sql import SqlSource
from node.web.tls_certificate import HttpCertificate

pytestmark = pytest.mark.slow

TABLES = [f"t{number}" for number in range(100)]
OFFER = {
    "classification": "public",
    "sharing": "open",
    "fields": [{"name": "code", "type": "text", "meaning": ""}],
}


def test_idle_tables_leave_the_database_to_its_own_application(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = load_config(bootstrap_single_node(tmp_path) / "node.toml")
    checks: Counter[SqlSource] = Counter()
    check_access = SqlSource.check_access

    def count_check(source: SqlSource) -> None:
        check_access(source)
        checks.update([source])

    monkeypatch.setattr(SqlSource, "check_access", count_check)
    monkeypatch.setattr("node.admin.server.source_monitor.POLL_INTERVAL_S", 0.2)

    async def scenario(url: str, admin: psycopg.Connection) -> None:
        def list_sessions() -> set[object]:
            return set(admin.execute("SELECT pid FROM pg_stat_activity WHERE usename = 'gateway'"))

        async def assert_checked_with_few_connections() -> None:
            async with asyncio.timeout(60):
                while not all(source in checks for _, source in department.sources):
                    await asyncio.sleep(0.05)
            assert 1 <= len(list_sessions()) <= 4
            assert "source-incompatible" not in department.node.alarms.codes
            psycopg.connect(url.replace("gateway@", "application@")).close()

        sighup = asyncio.Event()
        async with (
            run_node(config) as department,
            hot_reload(department, HttpCertificate(config), sighup),
            httpx2.AsyncClient(transport=httpx2.ASGITransport(make_app(department))) as client,
        ):
            token = department.tokens.add(name="clerk", role="steward", expires_at_ms=2**50)
            client.base_url, client.headers["Authorization"] = "http://node/v1", f"Bearer {token}"
            created = []
            for name in TABLES:
                settings = {"kind": "sql", "dataset": name, "url": url, "table": name}
                with config.file.open("a") as file:
                    file.write(f"\n{format_source(name, settings)}")
                (await client.post("/sources/reload")).raise_for_status()
                created.append(department.sources.for_dataset(name))
                response = await client.post(
                    "/datasets", json=OFFER | {"name": name, "title": name}
                )
                assert response.is_success, response.text
            # Sources that were created anew would all be checked and scanned after each table.
            assert list(map(department.sources.for_dataset, TABLES)) == created
            await assert_checked_with_few_connections()

            before = list_sessions()
            sighup.set()
            async with asyncio.timeout(30):
                while (
                    department.sources.for_dataset("t0") is created[0] or before & list_sessions()
                ):
                    await asyncio.sleep(0.05)
            await assert_checked_with_few_connections()

    with postgres() as url, psycopg.connect(url, autocommit=True) as admin:
        admin.execute("".join(f"CREATE TABLE {name} AS SELECT 'A' AS code;" for name in TABLES))
        admin.execute("CREATE USER gateway IN ROLE pg_read_all_data; CREATE USER application")
        admin.execute("ALTER DATABASE postgres CONNECTION LIMIT 27")
        event_loop.run(scenario(url.replace("postgres@", "gateway@"), admin))
