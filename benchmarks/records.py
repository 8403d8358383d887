"""Workloads `latency` and `throughput`: one signed record per request, from one or many clients.

One operation is a pre-signed grant request of about 350 bytes. It is posted to the author's node,
which responds once the block is certified.
"""

import asyncio
from collections import deque
from pathlib import Path

from support.offline_ledger import RecordSigner

from benchmarks import limit
from benchmarks.cluster import DAY_MS, BenchCluster, run_cluster
from benchmarks.driver import drive
from benchmarks.figures import Result
from benchmarks.http_client import Connection
from benchmarks.machine import Primitives
from benchmarks.measure import measure
from benchmarks.settings import Settings
from contracts.grants import GrantRequest
from contracts.limits import Limits

DATASET = "benchmarked"

RATE_MAX = 3_000
"""Records per second of run time to sign in advance. Any more are signed during the run."""


def latency(directory: Path, settings: Settings, primitives: Primitives) -> list[Result]:
    """One client, one record at a time."""
    return _measure(directory, settings, primitives, name="latency", clients=(1,))


def throughput(directory: Path, settings: Settings, primitives: Primitives) -> list[Result]:
    """16, 64 and 256 clients, one record per request."""
    return _measure(directory, settings, primitives, name="throughput", clients=(16, 64, 256))


def _measure(
    directory: Path,
    settings: Settings,
    primitives: Primitives,
    *,
    name: str,
    clients: tuple[int, ...],
) -> list[Result]:
    results = []
    with run_cluster(directory, settings) as cluster:
        publish(cluster)
        for count in clients:
            results.append(asyncio.run(measure_clients(cluster, settings, primitives, name, count)))
    return results


def publish(cluster: BenchCluster) -> None:
    """Publish one dataset per department as the target of grant requests."""
    for name in cluster.names:
        cluster.cluster[name].client("steward").post(
            "/v1/datasets",
            {
                "name": DATASET,
                "title": "Benchmarked",
                "fields": [{"name": "id_number", "type": "text", "meaning": "number"}],
                "classification": "internal",
                "delivery": "external",
                "sharing": "conditional",
            },
        )


def build_grant_request(authors: RecordSigner, number: int) -> bytes:
    """Build a grant request signed by the department of client `number`."""
    author, provider = (authors.names[index % len(authors.names)] for index in (number, number + 1))
    body = GrantRequest(
        provider=provider,
        dataset=DATASET,
        fields=("id_number",),
        purpose="dpv:ResearchAndDevelopment",
        description="measurement",
        legal_basis="dpv:LegalObligation",
        legal_reference="none",
        valid_from_ms=1_790_000_000_000,
        valid_until_ms=1_790_000_000_000 + 1_000 * DAY_MS,
        limits=Limits(),
        onward=False,
    )
    return authors.record(author, "grant.request", body)


async def measure_clients(
    cluster: BenchCluster, settings: Settings, primitives: Primitives, name: str, clients: int
) -> Result:
    """Measure workload `name` with this many clients, one record per request."""
    connections = [cluster.connection(number) for number in range(clients)]
    prepared: list[deque[bytes]] = [deque() for _ in range(clients)]

    def refill() -> None:
        for number in range(clients):
            while len(prepared[number]) < RATE_MAX * settings.seconds / clients:
                prepared[number].append(build_grant_request(cluster.authors, number))

    async def operation(number: int) -> int:
        raw = (
            prepared[number].popleft()
            if prepared[number]
            else build_grant_request(cluster.authors, number)
        )
        await post_record(connections[number], raw)
        return 1

    return await measure(
        cluster,
        settings,
        workload=name,
        setting=f"{len(cluster.names)} nodes, {clients} client{'s' if clients > 1 else ''}",
        run=lambda seconds: drive(clients, operation, seconds=seconds),
        before_run=refill,
        connections=connections,
        limit_rate=limit.records(len(cluster.names), clients).rate_max(
            primitives, settings.cores, clients
        ),
    )


async def post_record(connection: Connection, raw: bytes) -> None:
    """Post one signed record. Raises RuntimeError unless it is certified."""
    response = await connection.request(
        "POST", "/v1/records", raw, content_type="application/octet-stream"
    )
    if response.status != 201:
        raise RuntimeError(f"{response.status}: {response.body[:300]!r}")
