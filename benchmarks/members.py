"""Workload `members`: the per-node cost of a block as the number of non-voting members grows.

Five nodes vote. One client writes BLOCKS_PER_S records per second, so each record gets its own
block. The CPU time per block is that of the run minus that of an equally long idle period. The rate
is the same for all sizes because back-to-back blocks are cheaper: their messages share wake-ups and
CPU caches stay warm.
"""

import asyncio
import time
from pathlib import Path

from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster

from benchmarks import records
from benchmarks.cluster import BenchCluster
from benchmarks.driver import Run
from benchmarks.figures import Result, summarize
from benchmarks.machine import Primitives, usage
from benchmarks.settings import Settings
from node.admin.server.audit_log import FLUSH_INTERVAL_S

VOTERS = 5
IDLE_S = 15.0
QUIET_S = FLUSH_INTERVAL_S + 5.0
"""Nodes count as idle after this long without a block. New nodes first record their settings."""

BLOCKS_PER_S = 4
"""Write rate. Fifty nodes can sustain it on two cores."""


def members(directory: Path, settings: Settings, _: Primitives) -> list[Result]:
    """5, 15, 30 and 50 nodes, of which five vote."""
    return [
        _measure_size(directory / f"members-{count}", settings, count) for count in settings.members
    ]


def _measure_size(directory: Path, settings: Settings, count: int) -> Result:
    cluster = Cluster(directory, {f"bureau-{number:02}": "A bureau" for number in range(count)})
    departments = list(cluster.departments.values())
    try:
        bootstrap_cluster(cluster, voters=VOTERS)
        for each in departments[:VOTERS]:
            each.start()
        for each in departments:  # one at a time, since a start takes seconds of CPU
            if each.process is None:
                each.start()
            cluster.wait_ready(each)
        running = BenchCluster(cluster)
        records.publish(running)
        _wait_until_quiet(running)
        before = _cpu_times(cluster)
        time.sleep(IDLE_S)
        idle = _cpu_times_since(cluster, before)
        height, before, started = _height(running), _cpu_times(cluster), time.monotonic()
        run = asyncio.run(_write(running, settings.seconds))
        length_s = time.monotonic() - started
        busy, blocks = _cpu_times_since(cluster, before), _height(running) - height
    finally:
        cluster.close()
    cost_s = (sum(busy) - sum(idle) * length_s / IDLE_S) / count / blocks
    notes = (
        f"{cost_s * 1e3:.1f} ms of a processor for a node and block; an idle node takes "
        f"{sum(idle) / count / IDLE_S:.1%} of a processor, the leader {max(idle) / IDLE_S:.1%}"
    )
    return Result(
        "members", f"{count} nodes, {VOTERS} of them vote", **summarize([run]), notes=notes
    )


async def _write(cluster: BenchCluster, seconds: float) -> Run:
    connection = cluster.connection(0)
    times_ms: list[float] = []
    started = time.perf_counter()
    while (sent := time.perf_counter()) < started + seconds:
        await records.post_record(connection, records.build_grant_request(cluster.authors, 0))
        times_ms.append((time.perf_counter() - sent) * 1e3)
        await asyncio.sleep(sent + 1 / BLOCKS_PER_S - time.perf_counter())
    connection.close()
    return Run(len(times_ms), time.perf_counter() - started, sorted(times_ms))


def _height(cluster: BenchCluster) -> int:
    status = cluster.cluster[cluster.names[0]].client("operator").get("/v1/status")
    return int(status["height"])


def _wait_until_quiet(cluster: BenchCluster) -> None:
    height, last_block_s = _height(cluster), time.monotonic()
    while time.monotonic() < last_block_s + QUIET_S:
        time.sleep(1.0)
        if (now := _height(cluster)) > height:
            height, last_block_s = now, time.monotonic()


def _cpu_times(cluster: Cluster) -> list[float]:
    """Return each node's total CPU time in seconds."""
    return [usage([pid]).cpu_s for pid in cluster.pids()]


def _cpu_times_since(cluster: Cluster, before: list[float]) -> list[float]:
    return [now - then for now, then in zip(_cpu_times(cluster), before, strict=True)]
