"""Workloads `growth` and `voters`: scaling with ledger length and cluster size.

`growth`: One cluster's ledger grows to each configured size, first with signed records and then
with batched receipts (`benchmarks.prefill`). At each size all nodes restart, so that memory
reflects the size and not the growth. Once the stores are idle, the workload measures 256 clients,
reads by ID, proofs and memory. Because machine speed drifts, runs alternate between this ledger and
a new one of the smallest size, and the notes compare the two.

`voters`: One client and 64 clients on 3, 5 and 7 voters.
"""

import asyncio
import statistics
import time
from dataclasses import replace
from pathlib import Path

from benchmarks import bulk, ledgers, records
from benchmarks.cluster import BenchCluster, run_cluster
from benchmarks.driver import drive
from benchmarks.figures import Result, merge_results
from benchmarks.machine import Primitives
from benchmarks.measure import measure
from benchmarks.prefill import BLOCK_EXCHANGES, add_exchanges, grow
from benchmarks.settings import Settings
from ledger.records import parse_record

CLIENTS = 64
"""Clients in workload `voters`."""

COMPARED_CLIENTS = 256

IDLE_TIMEOUT_S = 120.0


def growth(directory: Path, settings: Settings, primitives: Primitives) -> list[Result]:
    """256 clients, reads and proofs as the ledger grows."""
    results: list[Result] = []
    with run_cluster(directory / "growth", settings) as cluster:
        records.publish(cluster)
        grant_id = bulk.create_grant(cluster)
        written = 0
        for size in settings.sizes:
            grow(cluster, size - written)
            written = size
            results += _measure_size(cluster, directory, settings, primitives, f"{size:,} records")
        receipts = 0
        for size in settings.receipts:
            add_exchanges(cluster, [grant_id], size - receipts, per_record=BLOCK_EXCHANGES)
            receipts = size
            label = f"{written:,} records and {size:,} receipts"
            results += _measure_size(cluster, directory, settings, primitives, label)
    return results


def _wait_until_idle(cluster: BenchCluster) -> None:
    """Wait until no node is writing to disk."""
    written, end = -1, time.monotonic() + IDLE_TIMEOUT_S
    while written != (written := cluster.usage().written_bytes) and time.monotonic() < end:
        time.sleep(1)


def _measure_size(
    cluster: BenchCluster, directory: Path, settings: Settings, primitives: Primitives, label: str
) -> list[Result]:
    departments = cluster.cluster.departments.values()
    ready_s = statistics.median([ledgers.time_restart(cluster, each) for each in departments])
    with run_cluster(directory / f"short beside {label}", settings) as short:
        records.publish(short)
        grow(short, settings.sizes[0])
        _wait_until_idle(cluster)
        loaded = _compare_with_short(cluster, short, settings, primitives, label)
    lookups = asyncio.run(_measure_lookups(cluster, settings, label))
    return [
        loaded,
        *lookups,
        ledgers.result_from_duration("growth", f"{label}: restart", 1, ready_s),
    ]


def _compare_with_short(
    cluster: BenchCluster,
    short: BenchCluster,
    settings: Settings,
    primitives: Primitives,
    label: str,
) -> Result:
    """Measure many clients, alternating between `cluster` and a short ledger."""
    stored = f"{cluster.stored_bytes() / 1e6:,.0f} MB stored a node"
    single_run = replace(settings, runs=1)
    results: dict[BenchCluster, list[Result]] = {cluster: [], short: []}
    for number in range(settings.compared_runs):
        for each in (short, cluster) if number % 2 else (cluster, short):
            run = records.measure_clients(each, single_run, primitives, "growth", COMPARED_CLIENTS)
            results[each].append(asyncio.run(run))
    loaded, baseline = merge_results(results[cluster]), merge_results(results[short])
    assert loaded.cpu_s_per_1000 and baseline.cpu_s_per_1000
    notes = (
        f"{stored}; {loaded.rate / baseline.rate:.2f} × the rate and "
        f"{loaded.cpu_s_per_1000 / baseline.cpu_s_per_1000:.2f} × the CPU time of a ledger "
        f"that began with {settings.sizes[0]:,} records ({baseline.rate:,.0f}/s, "
        f"{baseline.cpu_s_per_1000:.2f} s for 1,000)"
    )
    return replace(loaded, setting=f"{label}: {COMPARED_CLIENTS} clients", notes=notes)


async def _measure_lookups(cluster: BenchCluster, settings: Settings, label: str) -> list[Result]:
    """Measure one client reading records and inclusion proofs by ID."""
    results: list[Result] = []
    raws = [records.build_grant_request(cluster.authors, 0) for _ in range(100)]
    connection = cluster.connection(0)
    for raw in raws:
        await records.post_record(connection, raw)
    ids = [parse_record(raw).record_id.hex() for raw in raws]
    for name, path in (("a read by id", "/v1/records/{}"), ("a proof", "/v1/records/{}/inclusion")):
        number = 0

        async def one(_: int, path: str = path) -> int:
            nonlocal number
            number += 1
            response = await connection.request("GET", path.format(ids[number % len(ids)]))
            if response.status != 200:
                raise RuntimeError(f"{response.status}: {response.body[:300]!r}")
            return 1

        result = await measure(
            cluster,
            replace(settings, runs=1, warm_up_s=0.2, seconds=min(settings.seconds, 3.0)),
            workload="growth",
            setting=f"{label}: {name}",
            run=lambda seconds, one=one: drive(1, one, seconds=seconds),
            connections=[],
        )
        results.append(replace(result, syncs_per_s=None))
    connection.close()
    return results


def voters(directory: Path, settings: Settings, primitives: Primitives) -> list[Result]:
    """3, 5 and 7 nodes, with one client and with 64."""
    results = []
    for count in (3, 5, 7):
        with run_cluster(directory / f"voters-{count}", replace(settings, nodes=count)) as cluster:
            records.publish(cluster)
            for clients in (1, CLIENTS):
                results.append(
                    asyncio.run(
                        records.measure_clients(cluster, settings, primitives, "voters", clients)
                    )
                )
    return results
