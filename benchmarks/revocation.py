"""Measures how long data keeps arriving after a revocation when the provider is paused.

The provider and an approver run as separate processes. The consumer runs in this process, so each
chunk's arrival can be timed. Every round streams a large result under a new grant, which the
approver revokes mid-stream. Around that time the provider is briefly stopped with SIGSTOP. The
delay runs from when the consumer sees the certified revocation until the last chunk arrives. Chunks
sent earlier may still be in buffers.

    PYTHONPATH=tests:examples .venv/bin/python -m benchmarks.revocation --rounds 10
"""

import asyncio
import os
import random
import signal
import sqlite3
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import click
from support.cluster import Cluster

from benchmarks.cluster import DAY_MS, NAMES
from contracts.grants import GrantRequest, get_grant
from contracts.limits import Limits
from node.admin.dev import _submit
from node.admin.server.wiring import run_node
from node.config import load_config
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.web.handlers.context import DepartmentContext

PROVIDER, APPROVER, CONSUMER = NAMES[:3]
ROWS, ROW_BYTES = 3_000, 8_192
LIMITS = "\n[limits]\nresult_rows_max = 1000000\nresult_bytes_max = 1000000000\n"
PURPOSE = "dpv:ResearchAndDevelopment"


def prepare(cluster: Cluster) -> None:
    """Start the provider and the approver, and publish the provider's table."""
    cluster.bootstrap()
    source = cluster[PROVIDER].folder / "flats.db"
    with closing(sqlite3.connect(source)) as database, database:
        database.execute("CREATE TABLE flats (number)")
        database.executemany(
            "INSERT INTO flats VALUES (?)", ((f"{n}".zfill(ROW_BYTES),) for n in range(ROWS))
        )
    settings = {"kind": "sql", "dataset": "flats", "url": "sqlite:///flats.db", "table": "flats"}
    cluster.add_source(PROVIDER, settings)
    for name in (PROVIDER, CONSUMER):
        with (cluster[name].folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(LIMITS)
    for name in (PROVIDER, APPROVER):
        cluster[name].start()
    for name in (PROVIDER, APPROVER):
        cluster.wait_ready(cluster[name])
    fields = [{"name": "number", "type": "text", "meaning": "number"}]
    offer = {"name": "flats", "title": "Flats", "fields": fields, "co_approvers": [APPROVER]}
    offer |= {"classification": "internal", "sharing": "conditional"}
    cluster[PROVIDER].client("steward").post("/v1/datasets", offer)


class ArrivalRecorder:
    """Wraps the consumer's RPC calls and records each chunk's arrival time in `arrivals`."""

    def __init__(self, department: DepartmentContext) -> None:
        network = department.node.network
        assert network is not None
        self._call = network.call
        self.arrivals: list[float] = []
        network.call = self.call  # type: ignore[method-assign,assignment]

    async def call(self, *args: Any, **kwargs: Any) -> AsyncIterator[bytes]:
        async for chunk in self._call(*args, **kwargs):
            self.arrivals.append(time.monotonic())
            yield chunk


async def create_grant(cluster: Cluster, department: DepartmentContext, number: int) -> bytes:
    """Create a grant with both approvals and wait until the consumer's node sees it."""
    now_ms = department.node.clock.now_ms()
    body = GrantRequest(
        provider=PROVIDER,
        dataset="flats",
        fields=("number",),
        purpose=PURPOSE,
        description=f"round {number}",
        legal_basis="dpv:LegalObligation",
        legal_reference="",
        valid_from_ms=now_ms - 60_000,
        valid_until_ms=now_ms + DAY_MS,
        limits=Limits(),
        onward=False,
        modes=("export",),
    )
    grant_id = await _submit(department, "grant.request", body, f"request {number}")
    for name in (PROVIDER, APPROVER):
        steward = cluster[name].client("steward")
        await asyncio.to_thread(steward.post, f"/v1/grants/{grant_id.hex()}/approve?version=1")
    await wait_for_status(department, grant_id, "approved")
    return grant_id


async def wait_for_status(department: DepartmentContext, grant_id: bytes, status: str) -> float:
    """Wait until the consumer sees `status` certified, and return the monotonic time."""
    async for _ in department.node.events.heights(-1, certified=True):
        grant = get_grant(department.node.view(), grant_id)
        if grant is None or grant.status != status:
            continue
        if grant.decided.height <= department.node.events.certified_height:
            return time.monotonic()
    raise AssertionError("the node stopped")


async def run_round(
    cluster: Cluster,
    department: DepartmentContext,
    recorder: ArrivalRecorder,
    number: int,
    pause_s_max: float,
) -> float:
    """Run one round. Returns the milliseconds from certificate to last chunk, or 0 if negative."""
    rng = random.Random(number)
    grant_id = await create_grant(cluster, department, number)
    recorder.arrivals.clear()
    request = DataRequest(grant_id, PURPOSE, "case", {"all": True}, None, "bench")
    exchange = asyncio.ensure_future(department.consumer.exchange(request, timeout_s=60.0))
    while len(recorder.arrivals) < 2 + rng.randrange(30) and not exchange.done():
        await asyncio.sleep(0.001)
    provider = cluster[PROVIDER].process
    assert provider is not None
    pauses = pause_s_max > 0
    pause_first = pauses and rng.random() < 0.5
    steward = cluster[APPROVER].client("steward")
    path = f"/v1/grants/{grant_id.hex()}/revoke?wait=committed"
    if pause_first:
        os.kill(provider.pid, signal.SIGSTOP)
    revoking = asyncio.ensure_future(asyncio.to_thread(steward.post, path, {"reason": "over"}))
    if pauses and not pause_first:
        await asyncio.sleep(rng.uniform(0, 0.03))
        os.kill(provider.pid, signal.SIGSTOP)
    pause_s = rng.uniform(0, pause_s_max)
    asyncio.get_running_loop().call_later(pause_s, os.kill, provider.pid, signal.SIGCONT)
    certified = await wait_for_status(department, grant_id, "revoked")
    await revoking
    outcome = "complete"
    try:
        (await exchange).close()
    except ExchangeRefused as refused:
        outcome = refused.code
    delay_ms = max(0.0, recorder.arrivals[-1] - certified) * 1_000
    chunks = len(recorder.arrivals)
    print(f"{number:3} paused {pause_s:4.2f} s, {chunks:3} chunks, {outcome}, {delay_ms:6.1f} ms")
    return delay_ms


async def run_rounds(cluster: Cluster, count: int, pause_s_max: float) -> list[float]:
    """Run the consumer's node in this process and return each round's delay in milliseconds."""
    async with run_node(load_config(cluster[CONSUMER].folder / "node.toml")) as department:
        recorder = ArrivalRecorder(department)
        return [
            await run_round(cluster, department, recorder, number, pause_s_max)
            for number in range(count)
        ]


@click.command()
@click.option("--rounds", "count", default=10, help="How many grants.")
@click.option("--pause", default=2.0, help="Longest stop of the provider, seconds.")
def main(count: int, pause: float) -> None:
    """Print the delay of each round and the maximum."""
    with tempfile.TemporaryDirectory(prefix="concordat-bench-") as folder:
        cluster = Cluster(Path(folder), {name: f"Bureau of {name.title()}" for name in NAMES[:3]})
        try:
            prepare(cluster)
            delays_ms = asyncio.run(run_rounds(cluster, count, pause))
        finally:
            cluster.close()
    print(f"longest from the certificate to the last chunk: {max(delays_ms):.1f} ms")


if __name__ == "__main__":
    main()
