"""Workload m: the cost of a block at each node, with more and more departments that do not vote.

Five nodes vote and all others follow. One client writes BLOCKS_PER_S records a second, so that each
makes a block. The processor time of a node for a block is that of the run less that of an idle time
of the same length. The pace is the same for all sizes, because a block costs less if the next one
follows at once: its messages then share wake-ups, and the processor's caches are warm.
"""

import asyncio
import time
from pathlib import Path

from demo.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster

from bench import records
from bench.cluster import Nodes
from bench.drive import Run
from bench.machine import Primitives, usage
from bench.report import Figure, summary
from bench.settings import Settings
from node.server.admin_log import FLUSH_INTERVAL_S

VOTERS = 5
IDLE_S = 15.0
QUIET_S = FLUSH_INTERVAL_S + 5.0
"""Seconds without a block after which nodes are idle: new ones first record their settings."""

BLOCKS_PER_S = 4
"""Pace of the writes. Fifty nodes keep up with it on two cores."""


def members(folder: Path, settings: Settings, _: Primitives) -> list[Figure]:
    """m: 5, 15, 30 and 50 nodes, of which five vote."""
    return [_measured(folder / f"m-{count}", settings, count) for count in settings.members]


def _measured(folder: Path, settings: Settings, count: int) -> Figure:
    cluster = Cluster(folder, {f"bureau-{number:02}": "A bureau" for number in range(count)})
    departments = list(cluster.departments.values())
    try:
        bootstrap_cluster(cluster, voters=VOTERS)
        for each in departments[:VOTERS]:
            each.start()
        for each in departments:  # the others one by one: a start takes seconds of a processor
            if each.process is None:
                each.start()
            cluster.wait_ready(each)
        running = Nodes(cluster)
        records.publish(running)
        _wait_until_quiet(running)
        before = _spent(cluster)
        time.sleep(IDLE_S)
        idle = _since(cluster, before)
        height, before, began = _height(running), _spent(cluster), time.monotonic()
        run = asyncio.run(_write(running, settings.seconds))
        length_s = time.monotonic() - began
        busy, blocks = _since(cluster, before), _height(running) - height
    finally:
        cluster.close()
    cost_s = (sum(busy) - sum(idle) * length_s / IDLE_S) / count / blocks
    notes = (
        f"{cost_s * 1e3:.1f} ms of a processor for a node and block; an idle node takes "
        f"{sum(idle) / count / IDLE_S:.1%} of a processor, the leader {max(idle) / IDLE_S:.1%}"
    )
    return Figure("m", f"{count} nodes, {VOTERS} of them vote", **summary([run]), notes=notes)


async def _write(cluster: Nodes, seconds: float) -> Run:
    connection = cluster.connection(0)
    times_ms: list[float] = []
    began = time.perf_counter()
    while (sent := time.perf_counter()) < began + seconds:
        await records.post_record(connection, records.request_of(cluster.authors, 0))
        times_ms.append((time.perf_counter() - sent) * 1e3)
        await asyncio.sleep(sent + 1 / BLOCKS_PER_S - time.perf_counter())
    connection.close()
    return Run(len(times_ms), time.perf_counter() - began, sorted(times_ms))


def _height(cluster: Nodes) -> int:
    status = cluster.cluster[cluster.names[0]].client("operator").get("/v1/status")
    return int(status["height"])


def _wait_until_quiet(cluster: Nodes) -> None:
    height, grew_s = _height(cluster), time.monotonic()
    while time.monotonic() < grew_s + QUIET_S:
        time.sleep(1.0)
        if (now := _height(cluster)) > height:
            height, grew_s = now, time.monotonic()


def _spent(cluster: Cluster) -> list[float]:
    """Return each node's processor time so far, in seconds."""
    return [usage([pid]).cpu_s for pid in cluster.pids()]


def _since(cluster: Cluster, before: list[float]) -> list[float]:
    return [now - then for now, then in zip(_spent(cluster), before, strict=True)]
