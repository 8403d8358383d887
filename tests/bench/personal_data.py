"""Workload `personal-data`: an application looks up one resident by her identifier.

This is a node's main job. In addition to the work of `exchanges`, the provider normalizes the
identifier, computes the resident's tag with its proof and stores both, and the consumer verifies
the proof. Each lookup is about another resident, so no cache of tags helps.
"""

import asyncio
import itertools
import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from support.cluster import Cluster

from bench.cluster import BenchCluster, run_cluster
from bench.driver import drive
from bench.exchanges import (
    CONCURRENCY_LEVELS,
    PROVIDER,
    PURPOSE,
    connect_to_consumer,
    grant_access,
)
from bench.http_client import Connection
from bench.machine import Primitives
from bench.measure import measure
from bench.report import Result
from bench.settings import Settings
from node.sources.lookup_keys import build_key_expression

RESIDENTS = 200_000
FIRST_NUMBER = 11010519490000000
FIELDS = ["address", "id_number", "name"]


def personal_data(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """Lookups of one resident each, 1 and 64 in flight."""
    with run_cluster(directory, settings, before_start=_add_source) as cluster:
        grant_id = _share(cluster.cluster)
        residents = itertools.cycle(range(RESIDENTS))
        return [
            asyncio.run(_measure_lookups(cluster, settings, grant_id, residents, count))
            for count in CONCURRENCY_LEVELS
        ]


def _build_row(resident: int) -> list[str]:
    return [f"人民路{resident}号", f"{FIRST_NUMBER + resident}X", "王芳"]


def _add_source(cluster: Cluster) -> None:
    """Create the provider's register, with the index that the node recommends."""
    path = cluster[PROVIDER].folder / "residents.db"
    key = build_key_expression("sqlite", "id_number")
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE residents (address TEXT, id_number TEXT, name TEXT)")
        rows = map(_build_row, range(RESIDENTS))
        database.executemany("INSERT INTO residents VALUES (?, ?, ?)", rows)
        database.execute(f"CREATE INDEX lookup_key ON residents (({key}))")
    url = f"sqlite:///{path.name}"
    source = {"kind": "sql", "dataset": "residents", "url": url, "table": "residents"}
    cluster.add_source(PROVIDER, source)


def _share(cluster: Cluster) -> str:
    """Publish the register, and return the ID of a grant for lookups."""
    dataset = {
        "name": "residents",
        "title": "Residents",
        "fields": [{"name": name, "type": "text", "meaning": name} for name in FIELDS],
        "subject_field": "id_number",
        "normalization": ["trim", "uppercase"],
        "classification": "personal",
        "sharing": "conditional",
    }
    cluster[PROVIDER].client("steward").post("/v1/datasets", dataset)
    return grant_access(cluster, "residents", FIELDS, "lookup")


async def _look_up(app: Connection, grant_id: str, resident: int) -> None:
    """Fetch a resident's row. Raises RuntimeError on any other response."""
    row = _build_row(resident)
    body = {
        "grant_id": grant_id,
        "purpose": PURPOSE,
        "case": f"case-{resident}",
        "query": {"where": {"id_number": row[1]}},
    }
    response = await app.request("POST", "/v1/exchanges", json.dumps(body).encode())
    if response.status != 200 or response.json()["rows"] != [row]:
        raise RuntimeError(f"{response.status}: {response.body[:300]!r}")


async def _measure_lookups(
    cluster: BenchCluster, settings: Settings, grant_id: str, residents: Iterator[int], count: int
) -> Result:
    apps = [connect_to_consumer(cluster, "app") for _ in range(count)]

    async def operation(number: int) -> int:
        await _look_up(apps[number], grant_id, next(residents))
        return 1

    return await measure(
        cluster,
        settings,
        workload="personal-data",
        setting=f"{len(cluster.names)} nodes, {count} in flight",
        run=lambda seconds: drive(count, operation, seconds=seconds),
        connections=apps,
    )
