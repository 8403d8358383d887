"""Measures the latency from grant request through automatic approval to first data.

Three nodes run as separate processes. One department publishes a table with a Cedar policy. Another
department's steward requests a grant and waits until its node sees the approval, and then its
application fetches one row. Rounds run sequentially, each with a new grant.

    PYTHONPATH=tests:examples .venv/bin/python -m benchmarks.approval_latency --requests 100
"""

import asyncio
import statistics
import tempfile
import time
from pathlib import Path

import click
from support.cluster import Cluster

from benchmarks.cluster import NAMES
from benchmarks.exchanges import (
    CONSUMER,
    POLL_S,
    add_source,
    exchange,
    publish_dataset,
    request_grant,
    wait_until_approved,
)
from benchmarks.http_client import Connection


async def run_round(
    steward: Connection, app: Connection, number: int
) -> tuple[float, float, float]:
    """Return the durations of the request, the approval and the exchange in milliseconds."""
    started = time.perf_counter()
    grant_id = await request_grant(steward, f"measurement {number}")
    requested = time.perf_counter()
    await wait_until_approved(steward, grant_id, poll_s=POLL_S)
    approved = time.perf_counter()
    await exchange(app, grant_id, number)
    done = time.perf_counter()
    parts = (requested - started, approved - requested, done - approved)
    return parts[0] * 1_000, parts[1] * 1_000, parts[2] * 1_000


async def measure(cluster: Cluster, requests: int) -> list[tuple[float, float, float]]:
    """Return each round's durations, after ten warm-up rounds."""
    department = cluster[CONSUMER]
    steward, app = (
        Connection(department.host, department.http_port, department.tokens[role])
        for role in ("steward", "app")
    )
    rounds = [await run_round(steward, app, number) for number in range(requests + 10)]
    steward.close()
    app.close()
    return rounds[10:]


@click.command()
@click.option("--requests", default=100, help="How many grants.")
def main(requests: int) -> None:
    """Print the median and 99th percentile of each phase."""
    with tempfile.TemporaryDirectory(prefix="concordat-bench-") as folder:
        cluster = Cluster(Path(folder), {name: f"Bureau of {name.title()}" for name in NAMES[:3]})
        try:
            cluster.bootstrap()
            add_source(cluster)
            cluster.start()
            publish_dataset(cluster)
            rounds = asyncio.run(measure(cluster, requests))
        finally:
            cluster.close()
    columns = [*zip(*rounds, strict=True), [sum(each) for each in rounds]]
    for name, values in zip(("request", "approval", "exchange", "all"), columns, strict=True):
        ordered = sorted(values)
        p99 = ordered[min(len(ordered) - 1, int(0.99 * len(ordered)))]
        print(f"{name:9} median {statistics.median(ordered):6.1f} ms   p99 {p99:6.1f} ms")


if __name__ == "__main__":
    main()
