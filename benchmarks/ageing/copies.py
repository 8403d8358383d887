"""The cost of copying the ledger, for an auditor's mirror or a joining node, and of audits."""

import os
import resource
import signal
import subprocess
import time
from datetime import UTC, datetime
from functools import partial

from support.aged_consortium import AgedConsortium
from support.aged_history import DEPARTMENTS, PROVIDER, quarter_start_ms
from support.cluster import Department, build_command, run
from support.proposals import admit_department, init_new_department

from benchmarks.ageing.manual_jobs import TIMEOUT_S
from benchmarks.ageing.storage import measure_directory_bytes
from benchmarks.figures import Figures
from benchmarks.machine import process_cpu_s, usage
from benchmarks.meter import Meter, get_pid, time_ms
from benchmarks.settings import AgeingSizes
from cli.output import CommandError

KILLED_AFTER = 0.7
"""Fraction of a first sync's duration after which another one is killed."""


def measure_audit(aged: AgedConsortium, _sizes: AgeingSizes) -> Figures:
    """Measure a first sync and an interrupted one, then the last whole quarter's audit."""
    node, folder, lookups = aged.cluster[PROVIDER], aged.cluster.folder, aged.history.lookups
    source = (node.url, "--token", node.tokens["auditor"])
    sync = ("sync", *source, "--genesis", str(aged.cluster.genesis))
    mirror, interrupted = (("--mirror", str(folder / name)) for name in ("mirror", "interrupted"))
    start, end = map(_format_start, aged.history.plan.periods[-2:])
    quarter = ("--from", start, "--to", end)
    with aged.run():
        sync_ms, sync_wall_ms = _run_audit(*sync, *mirror)
        _kill_audit(*sync, *interrupted, after_s=KILLED_AFTER * sync_wall_ms / 1e3)
        resumed_ms, _ = _run_audit(*sync, *interrupted)
        arguments = ("openings", *source, *mirror, *quarter, "--tags", "--reason", "a benchmark")
        openings = Meter(aged.cluster).measure_median(partial(_run_audit, *arguments), runs=3)
    findings_ms, _ = _run_audit("report", *mirror, *quarter, "-o", str(folder / "first.html"))
    report_ms, _ = _run_audit("report", *mirror, *quarter, "-o", str(folder / "report.html"))
    return {
        "first sync per lookup, CPU ms": sync_ms / lookups,
        "first sync per lookup, wall ms": sync_wall_ms / lookups,
        f"sync after kill -9 at {KILLED_AFTER:.0%}, × the first": resumed_ms / sync_ms,
        "mirror per lookup, bytes": measure_directory_bytes(folder / "mirror") / lookups,
        "first report with all findings per lookup, CPU ms": findings_ms / lookups,
        "report for a quarter, CPU ms": report_ms,
        "openings for a quarter, provider's CPU ms": openings.cpu_ms[PROVIDER],
        "openings for a quarter, wall ms": openings.wall_ms,
    }


def measure_join(aged: AgedConsortium, _sizes: AgeingSizes) -> Figures:
    """Measure a new department's node from its start until it has the whole ledger."""
    cluster, lookups = aged.cluster, aged.history.lookups
    with aged.run():
        node = init_new_department(cluster, "fisheries")
        admit_department(cluster, node, by=DEPARTMENTS)
        height = cluster[PROVIDER].client("operator").get("/v1/status")["height"]
        started_s = time.monotonic()
        node.start()
        samples = [usage([get_pid(node)])]
        while not _has_ledger(node, height):
            if time.monotonic() > started_s + TIMEOUT_S:
                raise RuntimeError(f"the new node did not reach block {height}")
            time.sleep(0.2)
            samples.append(usage([get_pid(node)]))
        return {
            "joining per lookup, wall ms": 1e3 * (time.monotonic() - started_s) / lookups,
            "joining per lookup, new node's CPU ms": 1e3 * process_cpu_s(get_pid(node)) / lookups,
            "new node, peak MB": max(each.own_max_bytes for each in samples) / 1e6,
            "the same with mapped files, MB": max(each.rss_max_bytes for each in samples) / 1e6,
        }


def _has_ledger(node: Department, height: int) -> bool:
    try:
        status = node.client("operator").get("/v1/status")
    except CommandError:  # it is starting
        return False
    return status["height"] >= height and status["has_caught_up"]


def _format_start(period: int) -> str:
    return str(datetime.fromtimestamp(quarter_start_ms(period) // 1_000, UTC).date())


def _run_audit(*arguments: str) -> tuple[float, float]:
    """Run `concordat audit`, and return its CPU time and its wall time in milliseconds."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    wall_ms = time_ms(partial(run, build_command("concordat", "audit", *arguments)))
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return 1e3 * cpu_s, wall_ms


def _kill_audit(*arguments: str, after_s: float) -> None:
    """Start `concordat audit`, and kill it and its workers after a while."""
    command = build_command("concordat", "audit", *arguments)
    with subprocess.Popen(
        command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True
    ) as process:
        time.sleep(after_s)
        os.killpg(process.pid, signal.SIGKILL)
    if process.returncode != -signal.SIGKILL:
        raise RuntimeError("the sync ended before it was killed")
