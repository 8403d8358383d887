"""Workload `receipts`: receipts of exchanges that are reported in bulk.

One stream of receipts under one grant is sent to the provider's node, which responds once all of
them are certified. One operation is one receipt.
"""

import asyncio
import os
import time
from collections import deque
from pathlib import Path

import msgspec

from benchmarks import limit
from benchmarks.cluster import DAY_MS, BenchCluster, run_cluster
from benchmarks.driver import drive
from benchmarks.figures import Result
from benchmarks.http_client import Connection
from benchmarks.machine import Primitives
from benchmarks.measure import measure
from benchmarks.records import DATASET, publish
from benchmarks.settings import Settings
from node.gateway.exchange.external.bulk import BATCH_ITEMS_MAX
from node.web.http.routes.external_exchanges import NDJSON

STREAM_RECEIPTS = 10_000
"""Receipts per stream in workload `receipts`. In production, a sidecar keeps one stream open."""

PROVIDER = 1
"""Index of the provider in the grant from `create_grant`."""


def receipts(directory: Path, settings: Settings, primitives: Primitives) -> list[Result]:
    """One stream of reports, without data subjects."""
    with run_cluster(directory, settings) as cluster:
        publish(cluster)
        grant_id = create_grant(cluster)
        return [asyncio.run(_measure_streams(cluster, settings, primitives, grant_id))]


def create_grant(cluster: BenchCluster) -> str:
    """Grant the first department access to the second one's dataset. Returns the grant ID."""
    consumer, provider = (cluster.cluster[name].client("steward") for name in cluster.names[:2])
    now_ms = time.time_ns() // 1_000_000
    request = consumer.post(
        "/v1/grants",
        {
            "provider": cluster.names[1],
            "dataset": DATASET,
            "fields": ["id_number"],
            "purpose": "dpv:ResearchAndDevelopment",
            "description": "measurement",
            "legal_basis": "dpv:LegalObligation",
            "legal_reference": "none",
            "valid_from_ms": now_ms - 60_000,
            "valid_until_ms": now_ms + 300 * DAY_MS,
        },
    )
    grant_id: str = request["record_id"]
    provider.post(f"/v1/grants/{grant_id}/approve?version=1", {})
    return grant_id


async def post_receipts(cluster: BenchCluster, grant_id: str, count: int) -> None:
    """Post `count` bulk receipts in consecutive streams."""
    connection = cluster.connection(PROVIDER, "reporter")
    for start in range(0, count, STREAM_RECEIPTS):
        part = min(STREAM_RECEIPTS, count - start)
        await post_stream(connection, build_stream(grant_id, part), part)
    connection.close()


async def _measure_streams(
    cluster: BenchCluster, settings: Settings, primitives: Primitives, grant_id: str
) -> Result:
    connection = cluster.connection(PROVIDER, "reporter")
    streams: deque[bytes] = deque()

    async def operation(_number: int) -> int:
        body = streams.popleft() if streams else build_stream(grant_id, STREAM_RECEIPTS)
        await post_stream(connection, body, STREAM_RECEIPTS)
        return STREAM_RECEIPTS

    def refill() -> None:
        while len(streams) < settings.seconds + 1:
            streams.append(build_stream(grant_id, STREAM_RECEIPTS))

    return await measure(
        cluster,
        settings,
        workload="receipts",
        setting=f"{len(cluster.names)} nodes, one stream",
        run=lambda seconds: drive(1, operation, seconds=seconds),
        before_run=refill,
        connections=[connection],
        limit_rate=limit.receipts(len(cluster.names), BATCH_ITEMS_MAX).rate_max(
            primitives, settings.cores, STREAM_RECEIPTS
        ),
    )


async def post_stream(connection: Connection, body: bytes, count: int) -> None:
    """Post a stream of `count` receipts. Raises RuntimeError unless all are certified."""
    response = await connection.request("POST", "/v1/reports", body, content_type=NDJSON)
    connection.close()  # the node would close it while the next streams are built
    if response.status != 200 or response.json()["accepted"] != count:
        raise RuntimeError(f"{response.status}: {response.body[:300]!r}")


def build_stream(grant_id: str, count: int) -> bytes:
    """Build a body of `count` reports under a grant."""
    return b"\n".join(
        msgspec.json.encode(
            {"grant_id": grant_id, "id": os.urandom(16).hex(), "rows": 3, "size_bytes": 500}
        )
        for _ in range(count)
    )
