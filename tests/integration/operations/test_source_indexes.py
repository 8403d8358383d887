"""Publishing and `doctor` print the SQL for a missing index, until it has been run."""

import sqlite3
from contextlib import closing
from pathlib import Path

from support import event_loop
from support.api_caller import Caller
from support.in_process_cluster import bootstrap_single_node

from node.admin.doctor.output import format_checks
from node.admin.doctor.sources import check_all_sources
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.sources.indexes import INDEXED_ROWS_MIN

SOURCE = """
[sources.tenants]
kind = "sql"
dataset = "tenants"
url = "sqlite:///tenants.db"
table = "tenants"
"""
OFFER = {
    "name": "tenants",
    "title": "Tenants",
    "fields": [{"name": name, "type": "text", "meaning": name} for name in ("person", "flat")],
    "subject_field": "person",
    "subject_kinds": {"person": "resident"},
    "classification": "personal",
    "sharing": "conditional",
}


def test_missing_index_is_reported_without_preventing_publication(tmp_path: Path) -> None:
    folder = bootstrap_single_node(tmp_path)
    with closing(sqlite3.connect(folder / "tenants.db")) as database, database:
        database.execute("CREATE TABLE tenants (person text, flat text)")
        rows = [(f"SYN-{number:04}", number) for number in range(INDEXED_ROWS_MIN)]
        database.executemany("INSERT INTO tenants VALUES (?, ?)", rows)
    with (folder / "node.toml").open("a") as file:
        file.write(SOURCE)
    config = load_config(folder / "node.toml")

    async def publish() -> list[str]:
        async with run_node(config) as department:
            steward = Caller(department, "steward")
            dry_run = await steward.send("POST", "/v1/datasets?dry_run=true", json=OFFER)
            assert dry_run.json()["warnings"] == []
            published = await steward.send("POST", "/v1/datasets", json=OFFER)
            return list(published.json()["warnings"])

    [warning] = event_loop.run(publish())
    sql = warning.split(" run: ")[1]
    checks = check_all_sources(config, [])
    assert [check.state for check in checks] == ["ok", "warning"]
    assert sql in format_checks(checks, width=80)

    with closing(sqlite3.connect(folder / "tenants.db")) as database:
        database.execute(sql)
    assert [check.state for check in check_all_sources(config, [])] == ["ok"]
