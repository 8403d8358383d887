"""Workloads h and i: the cost of a ledger's length.

h: `verify_ledger` makes a ledger and verifies it. It prints its own lines. i: a node restarts with
`ledger_records` signed records, and again after the others have written as many more. The times end
when it is ready, and when it has the missing records. Then a new department's node joins with an
empty store, until it has all records. The first two are repeated with ten times as many more bulk
receipts. The rate of a restart is its inverse. The rates of catching up and joining include the
start.
"""

import asyncio
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from demo.cluster import Department
from support.proposals import admit_department, init_new_department

from bench.bulk import PROVIDER, batch, granted, post_batch, post_receipts
from bench.cluster import Nodes, nodes
from bench.drive import Run
from bench.flames import Flames
from bench.machine import Primitives
from bench.records import publish
from bench.report import Figure, summary
from bench.settings import Settings
from node.http.routes.record_batches import RECORDS_MAX

CATCH_UP_S_MAX = 600.0
POLL_S = 0.05


def verification(folder: Path, settings: Settings, _primitives: Primitives) -> list[Figure]:
    """h: full verification of signed records and of bulk receipts; prints its own lines."""
    script = Path(__file__).parent / "verify_ledger.py"
    counts = (settings.ledger_records, 10 * settings.ledger_records)
    subprocess.run([sys.executable, str(script), *map(str, counts)], check=True)
    if settings.flames is not None:
        _flame(script, folder, settings, settings.flames / "h")
    return []


def _flame(script: Path, folder: Path, settings: Settings, flames: Path) -> None:
    """Make a flame graph of the process that reads a ledger and executes its records in order."""
    step = [sys.executable, str(script), "step"]
    ledger = [str(folder), "mix"]
    subprocess.run([*step, "make", *ledger, str(settings.ledger_records)], check=True)
    with subprocess.Popen([*step, "full", *ledger, str(settings.cores)]) as verifying:
        sampled = Flames(flames, {"verification": verifying.pid})
    sampled.end()


def restarts(folder: Path, settings: Settings, _primitives: Primitives) -> list[Figure]:
    """i: restart beside a ledger, catching up with it, and joining."""
    with nodes(folder, settings) as cluster:
        publish(cluster)
        grant_id = granted(cluster)
        leader = cluster.cluster.leader()
        others = [at for at, name in enumerate(cluster.names) if name == leader.name]
        others += [PROVIDER] if PROVIDER not in others else []
        victim = next(each for at, each in enumerate(cluster.names) if at not in others)

        def signed(count: int) -> None:
            asyncio.run(_write(cluster, others, count))

        def receipts(count: int) -> None:
            asyncio.run(post_receipts(cluster, grant_id, count))

        count = settings.ledger_records
        return [
            *_beside(cluster, victim, "signed records", signed, count),
            _joins(cluster, 2 * count),
            *_beside(cluster, victim, "receipts more", receipts, 10 * count),
        ]


def _beside(
    cluster: Nodes, name: str, what: str, write: Callable[[int], None], count: int
) -> list[Figure]:
    """Restart a node after `count` more are written, and again after as many in its absence."""
    victim = cluster.cluster[name]
    write(count)
    ready_s = restarted(cluster, victim)
    victim.stop()
    write(count)
    height = _height(cluster.cluster.leader())
    caught_up_s = _timed(lambda: (_start(cluster, victim), _reaches(victim, height)))
    size = f"{len(cluster.names)} nodes, {count:,} {what}"
    return [
        taken("i", f"restart, {size}", 1, ready_s),
        taken("i", f"catching up, {size}", count, caught_up_s),
    ]


def _joins(cluster: Nodes, records: int) -> Figure:
    """Measure a new department's node from its start until it has the whole ledger."""
    joining = init_new_department(cluster.cluster, "fisheries")
    admit_department(cluster.cluster, joining, by=cluster.names)
    height = _height(cluster.cluster.leader())

    def join() -> None:
        joining.start()
        cluster.begin()
        cluster.cluster.wait_ready(joining, CATCH_UP_S_MAX)
        _reaches(joining, height)

    seconds = _timed(join)
    cluster.end()
    joining.stop()
    return taken("i", f"a new node joins, {records:,} signed records", records, seconds)


def restarted(cluster: Nodes, node: Department) -> float:
    """Restart a node that has the whole ledger. Returns the seconds until it is ready."""
    _reaches(node, _height(cluster.cluster.leader()))
    node.stop()
    return _timed(lambda: _start(cluster, node))


async def _write(cluster: Nodes, clients: list[int], records: int) -> None:
    for at in range(-(-records // RECORDS_MAX)):
        number = clients[at % len(clients)]
        connection = cluster.connection(number)
        await post_batch(connection, batch(cluster, number))
        connection.close()


def _height(node: Department) -> int:
    height: int = node.client("operator").get("/v1/status")["height"]
    return height


def _start(cluster: Nodes, node: Department) -> None:
    node.start()
    cluster.cluster.wait_ready(node, CATCH_UP_S_MAX)


def _reaches(node: Department, height: int) -> None:
    deadline = time.monotonic() + CATCH_UP_S_MAX
    while _height(node) < height:
        if time.monotonic() > deadline:
            raise RuntimeError(f"{node.name} does not reach block {height}")
        time.sleep(POLL_S)


def _timed(action: Callable[[], object]) -> float:
    began = time.perf_counter()
    action()
    return time.perf_counter() - began


def taken(workload: str, setting: str, operations: int, seconds: float) -> Figure:
    """Make a figure of one period of time."""
    return Figure(workload, setting, **summary([Run(operations, seconds, [seconds * 1e3])]))
