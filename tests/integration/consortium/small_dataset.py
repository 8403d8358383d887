"""Shares a dataset of three rows between departments that run as processes."""

import sqlite3
import time
from contextlib import closing
from pathlib import Path
from typing import Any

from support.cluster import Cluster
from support.write_load import wait_for

from cli.output import CommandError

DAY_MS = 86_400_000


PURPOSE = "dpv:RequestedServiceProvision"


def append_config(folder: Path, section: str, *lines: str) -> None:
    with (folder / "node.toml").open("a", encoding="utf-8") as file:
        file.write("\n".join((f"\n[{section}]", *lines, "")))


def add_source(folder: Path, name: str) -> None:
    """Configure a source with three rows for a department."""
    with closing(sqlite3.connect(folder / "source.db")) as database, database:
        database.execute("CREATE TABLE numbers (id_number)")
        database.executemany("INSERT INTO numbers VALUES (?)", [("1",), ("2",), ("3",)])
    source = (f'dataset = "{name}"', 'url = "sqlite:///source.db"', 'table = "numbers"')
    append_config(folder, f"sources.{name}", 'kind = "sql"', *source)


def create_grant(cluster: Cluster, provider: str, consumer: str, name: str) -> str:
    """Publish a dataset and grant it. Returns the grant id once the consumer sees the approval."""
    described = {
        "name": name,
        "title": name,
        "classification": "sensitive",
        "sharing": "conditional",
    }
    fields = [{"name": "id_number", "type": "text", "meaning": "number"}]
    provider_steward = cluster[provider].client("steward")
    headers = {"Idempotency-Key": name}
    provider_steward.post(
        "/v1/datasets",
        described
        | {
            "fields": fields,
            "subject_field": "id_number",
            "subject_kinds": {"id_number": "local"},
        },
        headers=headers,
    )
    now_ms = time.time_ns() // 1_000_000
    body = {
        "provider": provider,
        "dataset": name,
        "fields": ["id_number"],
        "purpose": PURPOSE,
        "description": "a test",
        "legal_basis": "dpv:LegalObligation",
        "applications": ["demo-app", "timetable"],
        "modes": ["export", "lookup", "search"],
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + DAY_MS,
    }
    consumer_steward = cluster[consumer].client("steward")
    wait_for(lambda: dataset_exists(consumer_steward, provider, name), "the dataset to come here")
    grant_id: str = consumer_steward.post("/v1/grants", body)["record_id"]
    wait_for(lambda: grant_exists(provider_steward, grant_id), "the request to come here")
    provider_steward.post(f"/v1/grants/{grant_id}/approve?version=1")
    wait_for(
        lambda: consumer_steward.get(f"/v1/grants/{grant_id}")["allows_exchange"],
        "the approval to come here",
    )
    return grant_id


def dataset_exists(client: Any, provider: str, name: str) -> bool:
    return name in str(client.get("/v1/datasets", publisher=provider))


def grant_exists(client: Any, grant_id: str) -> bool:
    try:
        client.get(f"/v1/grants/{grant_id}")
    except CommandError:
        return False
    return True


def count_rows(cluster: Cluster, consumer: str, grant_id: str, case: str = "a case") -> int:
    """Run one exchange and return its number of rows."""
    body = {"grant_id": grant_id, "purpose": PURPOSE, "case": case, "query": {"all": True}}
    return len(cluster[consumer].client("app").post("/v1/exchanges", body)["rows"])
