"""Workloads `exchanges` and `approvals`: governed exchanges, and grants approved by a policy.

`exchanges`: An application requests one row of another department's SQL table through its own node.
The response arrives once the receipt is certified and verified; the acknowledgement is written
afterwards. The baseline is the same query run directly on the table.

`approvals`: A steward requests a grant, which a policy on the provider's node approves. The
operation ends when the steward's node has emitted the event and allows exchanges.
`benchmarks.approval_latency` also measures the first exchange.
"""

import asyncio
import json
import sqlite3
import time
from collections import defaultdict
from contextlib import closing
from pathlib import Path

from support.cluster import Cluster

from benchmarks import limit
from benchmarks.cluster import DAY_MS, NAMES, BenchCluster, run_cluster
from benchmarks.driver import Run, drive
from benchmarks.figures import Result, summarize
from benchmarks.http_client import Connection
from benchmarks.machine import Primitives
from benchmarks.measure import measure
from benchmarks.settings import Settings

PROVIDER, CONSUMER = NAMES[:2]
ROWS = 1_000
PURPOSE = "dpv:ResearchAndDevelopment"
POLICY = '@id("research") permit(principal, action, resource) when { context.rows_max == 0 };'
"""Matches grants without limits, since policies never approve a second limited grant."""

POLL_S = 0.002
"""Interval at which each client polls for the approval."""

APPROVAL_S_MAX = 60.0

CONCURRENCY_LEVELS = (1, 64)
"""Numbers of concurrent exchanges."""


def add_source(cluster: Cluster) -> None:
    """Create the provider's table. Call before its node starts."""
    source = cluster[PROVIDER].folder / "flats.db"
    with closing(sqlite3.connect(source)) as database, database:
        database.execute("CREATE TABLE flats (number TEXT PRIMARY KEY, rooms TEXT)")
        rows = [(f"F-{number}", "3") for number in range(ROWS)]
        database.executemany("INSERT INTO flats VALUES (?, ?)", rows)
    settings = {"kind": "sql", "dataset": "flats", "url": "sqlite:///flats.db", "table": "flats"}
    cluster.add_source(PROVIDER, settings)


def publish_dataset(cluster: Cluster) -> None:
    """Publish the table as a dataset, with a policy that approves requests."""
    steward = cluster[PROVIDER].client("steward")
    fields = [{"name": name, "type": "text", "meaning": name} for name in ("number", "rooms")]
    dataset = {"name": "flats", "title": "Flats", "fields": fields}
    dataset |= {"classification": "internal", "sharing": "conditional"}
    steward.post("/v1/datasets", dataset)
    steward.post("/v1/policies/flats", {"policy": POLICY})


def grant_access(cluster: Cluster, dataset: str, fields: list[str], mode: str) -> str:
    """Request and approve a grant in one access mode, and return its ID."""
    provider, consumer = (cluster[name].client("steward") for name in (PROVIDER, CONSUMER))
    now_ms = time.time_ns() // 1_000_000
    request = {
        "provider": PROVIDER,
        "dataset": dataset,
        "fields": fields,
        "modes": [mode],
        "purpose": PURPOSE,
        "description": "measurement",
        "legal_basis": "dpv:LegalObligation",
        "applications": ["demo-app"],
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + DAY_MS,
    }
    grant_id: str = consumer.post("/v1/grants", request)["record_id"]
    provider.post(f"/v1/grants/{grant_id}/approve?version=1", {})
    consumer.get(f"/v1/grants/{grant_id}?consistent=true")
    return grant_id


async def request_grant(steward: Connection, description: str) -> str:
    """Request a grant and return its ID once the node has executed the request."""
    now_ms = time.time_ns() // 1_000_000
    body = {
        "provider": PROVIDER,
        "dataset": "flats",
        "fields": ["number", "rooms"],
        "purpose": PURPOSE,
        "description": description,
        "legal_basis": "dpv:LegalObligation",
        "applications": ["demo-app"],
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + DAY_MS,
    }
    response = await steward.request("POST", "/v1/grants?wait=committed", json.dumps(body).encode())
    if response.status != 201:
        raise RuntimeError(f"{response.status}: {response.body[:300]!r}")
    grant_id: str = response.json()["record_id"]
    return grant_id


async def wait_until_approved(steward: Connection, grant_id: str, *, poll_s: float) -> None:
    """Wait until the node allows exchanges under the grant. Raises TimeoutError."""
    async with asyncio.timeout(APPROVAL_S_MAX):
        while True:
            response = await steward.request("GET", f"/v1/grants/{grant_id}")
            if response.json()["allows_exchange"]:
                return
            await asyncio.sleep(poll_s)


async def exchange(app: Connection, grant_id: str, number: int) -> None:
    """Fetch one row under a grant. Raises RuntimeError on any other response."""
    body = {
        "grant_id": grant_id,
        "purpose": PURPOSE,
        "case": "bench",
        "query": {"where": {"number": f"F-{number % ROWS}"}},
    }
    response = await app.request("POST", "/v1/exchanges", json.dumps(body).encode())
    if response.status != 200 or len(response.json()["rows"]) != 1:
        raise RuntimeError(f"{response.status}: {response.body[:300]!r}")


def exchanges(directory: Path, settings: Settings, primitives: Primitives) -> list[Result]:
    """Governed exchanges, 1 and 64 in flight, compared with a direct query."""
    with run_cluster(directory, settings, before_start=add_source) as cluster:
        publish_dataset(cluster.cluster)
        grant_id = asyncio.run(create_grant(cluster))
        results = [_measure_direct_query(cluster.cluster[PROVIDER].folder / "flats.db", settings)]
        for count in CONCURRENCY_LEVELS:
            results.append(
                asyncio.run(_measure_exchanges(cluster, settings, primitives, grant_id, count))
            )
    return results


async def create_grant(cluster: BenchCluster) -> str:
    """Return the ID of a new grant for the table, once the policy has approved it."""
    steward = connect_to_consumer(cluster, "steward")
    grant_id = await request_grant(steward, "measurement")
    await wait_until_approved(steward, grant_id, poll_s=POLL_S)
    steward.close()
    return grant_id


def connect_to_consumer(cluster: BenchCluster, role: str) -> Connection:
    """Connect to the consumer's node."""
    return cluster.connection(cluster.names.index(CONSUMER), role)


def _measure_direct_query(source: Path, settings: Settings) -> Result:
    with closing(sqlite3.connect(source)) as database:

        async def operation(_: int) -> int:
            key = f"F-{time.perf_counter_ns() % ROWS}"
            query = "SELECT number, rooms FROM flats WHERE number = ?"
            if len(database.execute(query, (key,)).fetchall()) != 1:
                raise RuntimeError(f"no row {key}")
            return 1

        run = asyncio.run(drive(1, operation, seconds=1.0))
    return Result("exchanges", "the same query, directly", **summarize([run]))


async def _measure_exchanges(
    cluster: BenchCluster, settings: Settings, primitives: Primitives, grant_id: str, count: int
) -> Result:
    apps = [connect_to_consumer(cluster, "app") for _ in range(count)]

    async def operation(number: int) -> int:
        await exchange(apps[number], grant_id, time.perf_counter_ns())
        return 1

    return await measure(
        cluster,
        settings,
        workload="exchanges",
        setting=f"{len(cluster.names)} nodes, {count} in flight",
        run=lambda seconds: drive(count, operation, seconds=seconds),
        connections=apps,
        limit_rate=limit.exchanges(len(cluster.names), count).rate_max(
            primitives, settings.cores, count
        ),
    )


def approvals(directory: Path, settings: Settings, primitives: Primitives) -> list[Result]:
    """Time from grant request to policy approval, 1 and 16 in flight."""
    with run_cluster(directory, settings, before_start=add_source) as cluster:
        publish_dataset(cluster.cluster)
        return [
            asyncio.run(_measure_approvals(cluster, settings, primitives, count))
            for count in (1, 16)
        ]


async def _measure_approvals(
    cluster: BenchCluster, settings: Settings, primitives: Primitives, count: int
) -> Result:
    stewards = [connect_to_consumer(cluster, "steward") for _ in range(count)]
    approved: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)

    async def operation(number: int) -> int:
        grant_id = await request_grant(stewards[number], f"measurement {time.perf_counter_ns()}")
        async with asyncio.timeout(APPROVAL_S_MAX):
            await approved[grant_id].wait()
        del approved[grant_id]
        await wait_until_approved(stewards[number], grant_id, poll_s=POLL_S)
        return 1

    async def listen(listener: Connection, after_height: int) -> None:
        async for record in listener.records(after_height, "grant.permit"):
            approved[record["body"]["grant_id"]].set()

    async def run(seconds: float) -> Run:
        listener = connect_to_consumer(cluster, "steward")
        height = (await listener.request("GET", "/v1/status")).json()["height"]
        listener.close()
        async with asyncio.TaskGroup() as group:
            listening = group.create_task(listen(listener, height))
            result = await drive(count, operation, seconds=seconds)
            listening.cancel()
        listener.close()
        return result

    return await measure(
        cluster,
        settings,
        workload="approvals",
        setting=f"{len(cluster.names)} nodes, {count} at once",
        run=run,
        connections=stewards,
        limit_rate=limit.approvals(len(cluster.names), count).rate_max(
            primitives, settings.cores, count
        ),
    )
