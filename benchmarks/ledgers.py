"""Workloads `verification` and `restarts`: costs that grow with the ledger.

`verification`: `verify_ledger` builds and verifies a ledger, and prints its own results.

`restarts`: A node restarts with `ledger_records` signed records (timed until it is ready), and
again after missing as many more (timed until it has caught up). A new department's node then joins
with an empty store. The first two measurements are repeated with ten times as many bulk receipts.
The restart rate is the inverse of its duration; the catch-up and join rates include startup.
"""

import asyncio
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from support.cluster import Department
from support.proposals import admit_department, init_new_department

from benchmarks.bulk import PROVIDER, create_grant, post_receipts
from benchmarks.cluster import BenchCluster, run_cluster
from benchmarks.driver import Run
from benchmarks.figures import Result, summarize
from benchmarks.flames import FlameGraphSampler
from benchmarks.machine import Primitives
from benchmarks.records import build_grant_request, post_record, publish
from benchmarks.settings import Settings

CATCH_UP_S_MAX = 600.0
POLL_S = 0.05

WRITERS = 64
"""Concurrent connections that fill the ledger with signed records."""


def verification(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """Full verification of signed records and bulk receipts; prints its own results."""
    script = Path(__file__).parent / "verify_ledger.py"
    counts = (settings.ledger_records, 10 * settings.ledger_records)
    subprocess.run([sys.executable, str(script), *map(str, counts)], check=True)
    if settings.flames is not None:
        _write_flame_graph(script, directory, settings, settings.flames / "verification")
    return []


def _write_flame_graph(script: Path, directory: Path, settings: Settings, flames: Path) -> None:
    """Write a flame graph of the process that reads and executes the ledger."""
    step = [sys.executable, str(script), "step"]
    ledger = [str(directory), "mix"]
    subprocess.run([*step, "make", *ledger, str(settings.ledger_records)], check=True)
    with subprocess.Popen([*step, "full", *ledger, str(settings.cores)]) as verifying:
        sampler = FlameGraphSampler(flames, {"verification": verifying.pid})
    sampler.end()


def restarts(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """Restart, catch-up and join times."""
    with run_cluster(directory, settings) as cluster:
        publish(cluster)
        grant_id = create_grant(cluster)
        leader = cluster.cluster.leader()
        others = [index for index, name in enumerate(cluster.names) if name == leader.name]
        others += [PROVIDER] if PROVIDER not in others else []
        victim = next(each for index, each in enumerate(cluster.names) if index not in others)

        def signed(count: int) -> None:
            asyncio.run(_write(cluster, others, count))

        def receipts(count: int) -> None:
            asyncio.run(post_receipts(cluster, grant_id, count))

        count = settings.ledger_records
        return [
            *_measure_restarts(cluster, victim, "signed records", signed, count),
            _measure_join(cluster, 2 * count),
            *_measure_restarts(cluster, victim, "receipts more", receipts, 10 * count),
        ]


def _measure_restarts(
    cluster: BenchCluster, name: str, label: str, write: Callable[[int], None], count: int
) -> list[Result]:
    """Time a restart after `count` writes, and a catch-up after `count` missed writes."""
    victim = cluster.cluster[name]
    write(count)
    ready_s = time_restart(cluster, victim)
    victim.stop()
    write(count)
    height = _height(cluster.cluster.leader())
    caught_up_s = _time(lambda: (_start(cluster, victim), _wait_for_height(victim, height)))
    size = f"{len(cluster.names)} nodes, {count:,} {label}"
    return [
        result_from_duration("restarts", f"restart, {size}", 1, ready_s),
        result_from_duration("restarts", f"catching up, {size}", count, caught_up_s),
    ]


def _measure_join(cluster: BenchCluster, records: int) -> Result:
    """Time a new department's node from startup until it has the whole ledger."""
    joining = init_new_department(cluster.cluster, "fisheries")
    admit_department(cluster.cluster, joining, by=cluster.names)
    height = _height(cluster.cluster.leader())

    def join() -> None:
        joining.start()
        cluster.begin()
        cluster.cluster.wait_ready(joining, CATCH_UP_S_MAX)
        _wait_for_height(joining, height)

    seconds = _time(join)
    cluster.end()
    joining.stop()
    return result_from_duration(
        "restarts", f"a new node joins, {records:,} signed records", records, seconds
    )


def time_restart(cluster: BenchCluster, node: Department) -> float:
    """Restart an up-to-date node and return the seconds until it is ready."""
    _wait_for_height(node, _height(cluster.cluster.leader()))
    node.stop()
    return _time(lambda: _start(cluster, node))


async def _write(cluster: BenchCluster, clients: list[int], records: int) -> None:
    async def write_part(writer: int) -> None:
        number = clients[writer % len(clients)]
        connection = cluster.connection(number)
        for _ in range(writer, records, WRITERS):
            await post_record(connection, build_grant_request(cluster.authors, number))
        connection.close()

    await asyncio.gather(*map(write_part, range(WRITERS)))


def _height(node: Department) -> int:
    height: int = node.client("operator").get("/v1/status")["height"]
    return height


def _start(cluster: BenchCluster, node: Department) -> None:
    node.start()
    cluster.cluster.wait_ready(node, CATCH_UP_S_MAX)


def _wait_for_height(node: Department, height: int) -> None:
    deadline = time.monotonic() + CATCH_UP_S_MAX
    while _height(node) < height:
        if time.monotonic() > deadline:
            raise RuntimeError(f"{node.name} does not reach block {height}")
        time.sleep(POLL_S)


def _time(action: Callable[[], object]) -> float:
    started = time.perf_counter()
    action()
    return time.perf_counter() - started


def result_from_duration(workload: str, setting: str, operations: int, seconds: float) -> Result:
    """Build a result from a single duration."""
    return Result(workload, setting, **summarize([Run(operations, seconds, [seconds * 1e3])]))
