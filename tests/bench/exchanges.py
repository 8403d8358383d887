"""Workloads e and f: governed exchanges, and grants that a policy approves.

e: an app asks its own node for one row of another department's table (SQL) under a grant. The
answer comes once the receipt is certified and checked. The acknowledgement on the ledger follows.
For comparison, a program with direct access to the table makes the same query. f: a steward
requests a grant, and a policy of the provider's node approves it. The steward's own node reports it
in its stream of events, and then allows exchanges. `bench.second_approval` also measures the first
data.
"""

import asyncio
import json
import sqlite3
import time
from collections import defaultdict
from contextlib import closing
from pathlib import Path

from demo.cluster import Cluster

from bench import limit
from bench.cluster import DAY_MS, NAMES, Nodes, nodes
from bench.drive import Run, drive
from bench.machine import Primitives
from bench.measure import measured
from bench.report import Figure, summary
from bench.settings import Settings
from bench.wire import Connection

PROVIDER, CONSUMER = NAMES[:2]
ROWS = 1_000
PURPOSE = "dpv:ResearchAndDevelopment"
POLICY = '@id("research") permit(principal, action, resource) when { context.rows_max == 0 };'
"""No policy approves a second grant with limits on one dataset, so these have none."""

POLL_S = 0.002
"""Time between two checks whether a grant is approved, for each waiting client."""

APPROVAL_S_MAX = 60.0

COUNTS = (1, 64)
"""Numbers of exchanges in flight."""


def add_source(cluster: Cluster) -> None:
    """Make the provider's table before its node starts."""
    source = cluster[PROVIDER].folder / "flats.db"
    with closing(sqlite3.connect(source)) as database, database:
        database.execute("CREATE TABLE flats (number TEXT PRIMARY KEY, rooms TEXT)")
        rows = [(f"F-{number}", "3") for number in range(ROWS)]
        database.executemany("INSERT INTO flats VALUES (?, ?)", rows)
    settings = {"kind": "sql", "dataset": "flats", "url": "sqlite:///flats.db", "table": "flats"}
    cluster.add_source(PROVIDER, settings)


def offer(cluster: Cluster) -> None:
    """Publish the table as a dataset, with a policy that approves requests."""
    steward = cluster[PROVIDER].client("steward")
    fields = [{"name": name, "type": "text", "meaning": name} for name in ("number", "rooms")]
    described = {"name": "flats", "title": "Flats", "fields": fields}
    described |= {"classification": "internal", "sharing": "conditional"}
    steward.post("/v1/datasets", described)
    steward.post("/v1/policies/flats", {"policy": POLICY})


async def ask(steward: Connection, description: str) -> str:
    """Request a grant. Returns its id once this node has executed the request."""
    now_ms = time.time_ns() // 1_000_000
    wanted = {
        "provider": PROVIDER,
        "dataset": "flats",
        "fields": ["number", "rooms"],
        "purpose": PURPOSE,
        "description": description,
        "legal_basis": "dpv:LegalObligation",
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + DAY_MS,
    }
    asked = await steward.request("POST", "/v1/grants?wait=committed", json.dumps(wanted).encode())
    if asked.status != 201:
        raise RuntimeError(f"{asked.status}: {asked.body[:300]!r}")
    grant_id: str = asked.json()["record_id"]
    return grant_id


async def until_approved(steward: Connection, grant_id: str, *, poll_s: float) -> None:
    """Wait until this node allows exchanges under the grant. Raises TimeoutError."""
    async with asyncio.timeout(APPROVAL_S_MAX):
        while True:
            shown = await steward.request("GET", f"/v1/grants/{grant_id}")
            if shown.json()["allows_exchange"]:
                return
            await asyncio.sleep(poll_s)


async def exchange(app: Connection, grant_id: str, number: int) -> None:
    """Get one row under a grant. Any other answer ends the bench."""
    body = {
        "grant_id": grant_id,
        "purpose": PURPOSE,
        "case": "bench",
        "query": {"where": {"number": f"F-{number % ROWS}"}},
    }
    answer = await app.request("POST", "/v1/exchanges", json.dumps(body).encode())
    if answer.status != 200 or len(answer.json()["rows"]) != 1:
        raise RuntimeError(f"{answer.status}: {answer.body[:300]!r}")


def exchanges(folder: Path, settings: Settings, primitives: Primitives) -> list[Figure]:
    """e: whole governed exchanges, 1 and 64 in flight, and the same query made directly."""
    with nodes(folder, settings, before_start=add_source) as cluster:
        offer(cluster.cluster)
        grant_id = asyncio.run(_granted(cluster))
        figures = [_directly(cluster.cluster[PROVIDER].folder / "flats.db", settings)]
        for count in COUNTS:
            figures.append(asyncio.run(_at(cluster, settings, primitives, grant_id, count)))
    return figures


async def _granted(cluster: Nodes) -> str:
    steward = connection(cluster, "steward")
    grant_id = await ask(steward, "measurement")
    await until_approved(steward, grant_id, poll_s=POLL_S)
    steward.close()
    return grant_id


def connection(cluster: Nodes, role: str) -> Connection:
    """Connect to the consumer's node."""
    return cluster.connection(cluster.names.index(CONSUMER), role)


def _directly(source: Path, settings: Settings) -> Figure:
    with closing(sqlite3.connect(source)) as database:

        async def one(_: int) -> int:
            wanted = f"F-{time.perf_counter_ns() % ROWS}"
            query = "SELECT number, rooms FROM flats WHERE number = ?"
            if len(database.execute(query, (wanted,)).fetchall()) != 1:
                raise RuntimeError(f"no row {wanted}")
            return 1

        run = asyncio.run(drive(1, one, seconds=1.0))
    return Figure("e", "the same query, directly", **summary([run]))


async def _at(
    cluster: Nodes, settings: Settings, primitives: Primitives, grant_id: str, count: int
) -> Figure:
    apps = [connection(cluster, "app") for _ in range(count)]

    async def one(number: int) -> int:
        await exchange(apps[number], grant_id, time.perf_counter_ns())
        return 1

    return await measured(
        cluster,
        settings,
        workload="e",
        setting=f"{len(cluster.names)} nodes, {count} in flight",
        run=lambda seconds: drive(count, one, seconds=seconds),
        connections=apps,
        limit_rate=limit.exchanges(len(cluster.names), count).rate_max(
            primitives, settings.cores, count
        ),
    )


def approvals(folder: Path, settings: Settings, primitives: Primitives) -> list[Figure]:
    """f: from a request to the grant that a policy approved, 1 and 16 at once."""
    with nodes(folder, settings, before_start=add_source) as cluster:
        offer(cluster.cluster)
        return [asyncio.run(_approved(cluster, settings, primitives, count)) for count in (1, 16)]


async def _approved(
    cluster: Nodes, settings: Settings, primitives: Primitives, count: int
) -> Figure:
    stewards = [connection(cluster, "steward") for _ in range(count)]
    approved: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)

    async def one(number: int) -> int:
        grant_id = await ask(stewards[number], f"measurement {time.perf_counter_ns()}")
        async with asyncio.timeout(APPROVAL_S_MAX):
            await approved[grant_id].wait()
        del approved[grant_id]
        await until_approved(stewards[number], grant_id, poll_s=POLL_S)
        return 1

    async def listen(listener: Connection, after_height: int) -> None:
        async for record in listener.records(after_height, "grant.permit"):
            approved[record["body"]["grant_id"]].set()

    async def run(seconds: float) -> Run:
        listener = connection(cluster, "steward")
        height = (await listener.request("GET", "/v1/status")).json()["height"]
        listener.close()
        async with asyncio.TaskGroup() as group:
            listening = group.create_task(listen(listener, height))
            done = await drive(count, one, seconds=seconds)
            listening.cancel()
        listener.close()
        return done

    return await measured(
        cluster,
        settings,
        workload="f",
        setting=f"{len(cluster.names)} nodes, {count} at once",
        run=run,
        connections=stewards,
        limit_rate=limit.approvals(len(cluster.names), count).rate_max(
            primitives, settings.cores, count
        ),
    )
