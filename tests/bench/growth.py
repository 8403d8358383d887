"""Workloads j and k: the same work on longer ledgers, and with more nodes.

j: one cluster's ledger grows to the sizes in the settings, first by signed records (`bench.grown`),
then by bulk receipts. At each size every node restarts, so that its memory is that of the size, not
of the growth. After the stores have come to rest, it measures 256 clients, reads by id, proofs and
memory. A machine's speed changes. So the clients work in turn on this ledger and on a new one of
the first size, and the notes compare the two. k: one client and 64 clients at 3, 5 and 7 nodes, all
of them voters.
"""

import asyncio
import statistics
import time
from dataclasses import replace
from pathlib import Path

from bench import bulk, ledgers, records
from bench.cluster import Nodes, nodes
from bench.drive import Run, drive
from bench.grown import grow
from bench.machine import Primitives
from bench.measure import measured
from bench.report import Figure, joined, summary
from bench.settings import Settings
from ledger.records import parse_record

CLIENTS = 64
"""Clients in workload k."""

COMPARED_CLIENTS = 256

CALM_S_MAX = 120.0


def growth(folder: Path, settings: Settings, primitives: Primitives) -> list[Figure]:
    """j: 256 clients, reads and proofs on ledgers of growing length."""
    figures: list[Figure] = []
    with nodes(folder / "j", settings) as cluster:
        records.publish(cluster)
        grant_id = bulk.granted(cluster)
        written = 0
        for size in settings.sizes:
            grow(cluster, size - written)
            written = size
            figures += _at(cluster, folder, settings, primitives, f"{size:,} records")
        receipts = 0
        for size in settings.receipts:
            figures.append(asyncio.run(_add_receipts(cluster, grant_id, size - receipts)))
            receipts = size
            what = f"{written:,} records and {size:,} receipts"
            figures += _at(cluster, folder, settings, primitives, what)
    return figures


async def _add_receipts(cluster: Nodes, grant_id: str, count: int) -> Figure:
    began = time.perf_counter()
    await bulk.post_receipts(cluster, grant_id, count)
    seconds = time.perf_counter() - began
    run = Run(count, seconds, [seconds * 1e3])
    return Figure("j", f"adding {count:,} receipts", **summary([run]))


def _calm(cluster: Nodes) -> None:
    """Wait until no node writes to the disk."""
    written, end = -1, time.monotonic() + CALM_S_MAX
    while written != (written := cluster.usage().written_bytes) and time.monotonic() < end:
        time.sleep(1)


def _at(
    cluster: Nodes, folder: Path, settings: Settings, primitives: Primitives, what: str
) -> list[Figure]:
    departments = cluster.cluster.departments.values()
    ready_s = statistics.median([ledgers.restarted(cluster, each) for each in departments])
    with nodes(folder / f"short beside {what}", settings) as short:
        records.publish(short)
        grow(short, settings.sizes[0])
        _calm(cluster)
        busy = _compared(cluster, short, settings, primitives, what)
    looked_up = asyncio.run(_looked_up(cluster, settings, what))
    return [busy, *looked_up, ledgers.taken("j", f"{what}: restart", 1, ready_s)]


def _compared(
    cluster: Nodes, short: Nodes, settings: Settings, primitives: Primitives, what: str
) -> Figure:
    """Measure many clients on `cluster`, in turn with as many on a short ledger."""
    held = f"{cluster.stored_bytes() / 1e6:,.0f} MB stored a node"
    once = replace(settings, runs=1)
    found: dict[Nodes, list[Figure]] = {cluster: [], short: []}
    for number in range(settings.compared_runs):
        for each in (short, cluster) if number % 2 else (cluster, short):
            run = records.clients_at(each, once, primitives, "j", COMPARED_CLIENTS)
            found[each].append(asyncio.run(run))
    busy, beside = joined(found[cluster]), joined(found[short])
    assert busy.cpu_s_per_1000 and beside.cpu_s_per_1000
    notes = (
        f"{held}; {busy.rate / beside.rate:.2f} × the rate and "
        f"{busy.cpu_s_per_1000 / beside.cpu_s_per_1000:.2f} × the CPU time of a ledger that began "
        f"with {settings.sizes[0]:,} records ({beside.rate:,.0f}/s, "
        f"{beside.cpu_s_per_1000:.2f} s for 1,000)"
    )
    return replace(busy, setting=f"{what}: {COMPARED_CLIENTS} clients", notes=notes)


async def _looked_up(cluster: Nodes, settings: Settings, what: str) -> list[Figure]:
    """Measure one client's reads of records by id, and of their proofs."""
    found: list[Figure] = []
    raws = [records.request_of(cluster.authors, 0) for _ in range(100)]
    connection = cluster.connection(0)
    for raw in raws:
        await records.post_record(connection, raw)
    ids = [parse_record(raw).record_id.hex() for raw in raws]
    for name, path in (("a read by id", "/v1/records/{}"), ("a proof", "/v1/records/{}/inclusion")):
        number = 0

        async def one(_: int, path: str = path) -> int:
            nonlocal number
            number += 1
            answer = await connection.request("GET", path.format(ids[number % len(ids)]))
            if answer.status != 200:
                raise RuntimeError(f"{answer.status}: {answer.body[:300]!r}")
            return 1

        figure = await measured(
            cluster,
            replace(settings, runs=1, warm_up_s=0.2, seconds=min(settings.seconds, 3.0)),
            workload="j",
            setting=f"{what}: {name}",
            run=lambda seconds, one=one: drive(1, one, seconds=seconds),
            connections=[],
        )
        found.append(replace(figure, syncs_per_s=None))
    connection.close()
    return found


def sizes(folder: Path, settings: Settings, primitives: Primitives) -> list[Figure]:
    """k: 3, 5 and 7 nodes, with one client and with 64."""
    figures = []
    for count in (3, 5, 7):
        with nodes(folder / f"k-{count}", replace(settings, nodes=count)) as cluster:
            records.publish(cluster)
            for clients in (1, CLIENTS):
                figures.append(
                    asyncio.run(records.clients_at(cluster, settings, primitives, "k", clients))
                )
    return figures
