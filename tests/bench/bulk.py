"""Workloads c and d: many signed records in a request, and bulk receipts.

c: each client posts requests of 1,000 individually signed grant requests. An operation is a record.
d: one stream of receipts goes to the provider's node, under one grant. An operation is a receipt.
The answer comes once all receipts of the stream are certified.
"""

import asyncio
import os
import time
from collections import deque
from dataclasses import replace
from pathlib import Path

import msgspec

from bench import limit
from bench.cluster import DAY_MS, Nodes, nodes
from bench.drive import drive
from bench.machine import Primitives
from bench.measure import measured
from bench.records import DATASET, publish, request_of
from bench.report import Figure
from bench.settings import Settings
from bench.wire import Connection
from node.exchange.bulk import BATCH_ITEMS_MAX
from node.http.routes.record_batches import MSGPACK, RECORDS_MAX

STREAM_RECEIPTS = 200_000
"""Receipts in one stream of d. In practice a sidecar keeps one endless stream."""

POSTS_MAX = 6
"""Limit of posts of one request. A node may answer each before all records are in a block."""

PROVIDER = 1
"""Number of the providing department under the grant of `granted`."""


def signed_records(folder: Path, settings: Settings, primitives: Primitives) -> list[Figure]:
    """c: requests of 1,000 signed records, one client at each node."""
    with nodes(folder, settings) as cluster:
        publish(cluster)
        return [asyncio.run(_batches(cluster, settings, primitives))]


async def _batches(cluster: Nodes, settings: Settings, primitives: Primitives) -> Figure:
    clients = len(cluster.names)
    connections = [cluster.connection(number) for number in range(clients)]
    stock = [deque(batch(cluster, number) for _ in range(3)) for number in range(clients)]

    async def one(number: int) -> int:
        body = stock[number].popleft() if stock[number] else batch(cluster, number)
        await post_batch(connections[number], body)
        return RECORDS_MAX

    def refill() -> None:
        for number in range(clients):
            while len(stock[number]) < settings.seconds * 4:
                stock[number].append(batch(cluster, number))

    in_flight = clients * RECORDS_MAX
    figure = await measured(
        cluster,
        settings,
        workload="c",
        setting=f"{clients} nodes, {clients} clients, {RECORDS_MAX:,} a request",
        run=lambda seconds: drive(clients, one, seconds=seconds),
        before_run=refill,
        connections=connections,
        limit_rate=limit.records(clients, in_flight).rate_max(
            primitives, settings.cores, in_flight
        ),
    )
    checked = settings.cores * 1e6 / (primitives.check_us * clients)
    share = f"{figure.rate / checked:.0%} of what signature checks alone would allow"
    return replace(figure, notes=share)


async def post_batch(connection: Connection, body: bytes) -> None:
    """Post a request of signed records until all are accepted. A refusal ends the bench.

    If the node's wait ends first, it says so. Then the same records are posted again, and it
    recognizes them.
    """
    for _ in range(POSTS_MAX):
        answer = await connection.request("POST", "/v1/records/batch", body, content_type=MSGPACK)
        found = answer.json() if answer.status == 200 else {"accepted": 0, "outcomes": []}
        if found["accepted"] == RECORDS_MAX:
            return
        late = sum(each.get("code") == "unknown-outcome" for each in found["outcomes"])
        if found["accepted"] + late < RECORDS_MAX:
            break
    raise RuntimeError(f"{answer.status}: {answer.body[:300]!r}")


def batch(cluster: Nodes, number: int) -> bytes:
    """Make a request's body: RECORDS_MAX signed grant requests of client `number`'s department."""
    return msgspec.msgpack.encode([request_of(cluster.authors, number) for _ in range(RECORDS_MAX)])


def receipts(folder: Path, settings: Settings, primitives: Primitives) -> list[Figure]:
    """d: one stream of bulk receipts as MessagePack."""
    with nodes(folder, settings) as cluster:
        publish(cluster)
        grant_id = granted(cluster)
        return [asyncio.run(_streams(cluster, settings, primitives, grant_id))]


def granted(cluster: Nodes) -> str:
    """Grant the first department the second one's dataset. Returns the grant's id."""
    consumer, provider = (cluster.cluster[name].client("steward") for name in cluster.names[:2])
    now_ms = time.time_ns() // 1_000_000
    asked = consumer.post(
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
    grant_id: str = asked["record_id"]
    provider.post(f"/v1/grants/{grant_id}/approve", {})
    return grant_id


async def post_receipts(cluster: Nodes, grant_id: str, count: int) -> None:
    """Add this number of bulk receipts, stream after stream."""
    connection = cluster.connection(PROVIDER)
    for start in range(0, count, STREAM_RECEIPTS):
        part = min(STREAM_RECEIPTS, count - start)
        await post_stream(connection, stream(grant_id, part), part)
    connection.close()


async def _streams(
    cluster: Nodes, settings: Settings, primitives: Primitives, grant_id: str
) -> Figure:
    connection = cluster.connection(PROVIDER)
    streams: deque[bytes] = deque()

    async def one(_number: int) -> int:
        body = streams.popleft() if streams else stream(grant_id, STREAM_RECEIPTS)
        await post_stream(connection, body, STREAM_RECEIPTS)
        return STREAM_RECEIPTS

    def refill() -> None:
        while len(streams) < settings.seconds / 2 + 1:
            streams.append(stream(grant_id, STREAM_RECEIPTS))

    return await measured(
        cluster,
        settings,
        workload="d",
        setting=f"{len(cluster.names)} nodes, one stream",
        run=lambda seconds: drive(1, one, seconds=seconds),
        before_run=refill,
        connections=[connection],
        limit_rate=limit.receipts(len(cluster.names), BATCH_ITEMS_MAX).rate_max(
            primitives, settings.cores, STREAM_RECEIPTS
        ),
    )


async def post_stream(connection: Connection, body: bytes, count: int) -> None:
    """Post a stream of `count` receipts. Ends the bench unless all of them are certified."""
    answer = await connection.request("POST", "/v1/bulk/receipts", body, content_type=MSGPACK)
    connection.close()  # the node would, while the next streams are made
    if answer.status != 200 or answer.json()["accepted"] != count:
        raise RuntimeError(f"{answer.status}: {answer.body[:300]!r}")


def stream(grant_id: str, count: int) -> bytes:
    """Make a request's body with `count` receipts under a grant."""
    entries = []
    for _ in range(count):
        drawn = os.urandom(16).hex()
        entries.append(
            msgspec.msgpack.encode(
                {
                    "exchange_id": drawn + drawn,
                    "grant_id": grant_id,
                    "request": drawn[::-1] + drawn,
                    "response": drawn + drawn[::-1],
                    "case": drawn * 2,
                    "rows": 3,
                    "size_bytes": 500,
                }
            )
        )
    return b"".join(entries)
