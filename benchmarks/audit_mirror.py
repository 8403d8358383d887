"""Workload `audit`: an auditor's commands on a small and on a large ledger.

A cluster's ledger grows to each size in `Settings.audited_exchanges`, and a new mirror follows one
of its nodes over HTTP. Each command runs as its own process, so the times include the start of
Python, which the first row shows. Memory is the peak of the command's largest process.
"""

import asyncio
import subprocess
import sys
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from support.cluster import build_command

from benchmarks import bulk, prefill, records
from benchmarks.cluster import BenchCluster, run_cluster
from benchmarks.driver import Run
from benchmarks.figures import Result, summarize
from benchmarks.machine import Primitives
from benchmarks.settings import Settings

GRANTS = 20

EXCHANGES_PER_RECORD = 100
"""Unbatched exchanges would take much longer to generate, and longer to verify."""

SYNC_RUNS = 3

_MEASURE = """
import resource, subprocess, sys, time
started = time.perf_counter()
subprocess.run(sys.argv[1:], stdout=subprocess.DEVNULL, check=True)
print(time.perf_counter() - started, resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
"""
"""A small parent for a command, because Linux counts the parent's memory in a child's peak."""


def audit_mirror(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """Syncs, queries and the report on an auditor's mirror."""
    results = [_measure("start of the program", ["--help"], runs=SYNC_RUNS)]
    with run_cluster(directory, settings) as cluster:
        records.publish(cluster)
        grant_ids = [bulk.create_grant(cluster) for _ in range(GRANTS)]
        written = 0
        for size in settings.audited_exchanges:
            prefill.add_exchanges(
                cluster, grant_ids, size - written, per_record=EXCHANGES_PER_RECORD
            )
            written = size
            label, mirror = f"{size:,} exchanges", directory / f"mirror-{size}"
            results += _measure_syncs(cluster, mirror, grant_ids[0], label)
            results += [
                _measure(f"{label}, {name}", [*arguments, "--mirror", str(mirror)])
                for name, arguments in _questions(cluster, grant_ids[0], f"{mirror}.html").items()
            ]
    return results


def _measure_syncs(cluster: BenchCluster, mirror: Path, grant_id: str, label: str) -> list[Result]:
    node = cluster.cluster[cluster.names[bulk.PROVIDER]]
    sync = ["sync", node.url, "--mirror", str(mirror), "--token", node.tokens["auditor"]]

    def add_block() -> None:
        asyncio.run(bulk.post_receipts(cluster, grant_id, 1))

    return [
        _measure(f"{label}, first sync", [*sync, "--genesis", str(cluster.cluster.genesis)]),
        _measure(f"{label}, sync, nothing new", sync, runs=SYNC_RUNS),
        _measure(f"{label}, sync, one new block", sync, runs=SYNC_RUNS, before_run=add_block),
    ]


def _questions(cluster: BenchCluster, grant_id: str, report: str) -> dict[str, list[str]]:
    """Return the arguments of each measured command, by label."""
    dataset = f"{cluster.names[bulk.PROVIDER]}/{records.DATASET}"
    today = datetime.now(UTC).date()
    period = ["--from", str(today - timedelta(days=30)), "--to", str(today + timedelta(days=1))]
    return {
        "readers": ["query", "readers", "--dataset", dataset, *period],
        "unused": ["query", "unused"],
        "over-broad": ["query", "over-broad"],
        "after-revocation": ["query", "after-revocation"],
        "approvals": ["query", "approvals", "--grant", grant_id],
        "SQL over all receipts": ["sql", "SELECT grant_id, count(*) FROM receipts GROUP BY ALL"],
        "findings": ["findings"],
        "report": ["report", *period, "--output", report],
    }


def _measure(
    setting: str,
    arguments: Sequence[str],
    *,
    runs: int = 1,
    before_run: Callable[[], None] = lambda: None,
) -> Result:
    """Measure `concordat audit` with these arguments. Raises unless it exits with 0."""
    command = [sys.executable, "-c", _MEASURE, *build_command("concordat", "audit", *arguments)]
    measured, peak_kib = [], 0.0
    for _ in range(runs):
        before_run()
        output = subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout
        seconds, kib = map(float, output.split())
        measured.append(Run(1, seconds, [seconds * 1e3]))
        peak_kib = max(peak_kib, kib)
    return Result("audit", setting, **summarize(measured), rss_max_mb=peak_kib / 1024)
