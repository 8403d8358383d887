"""Workload `large-stores`: the same work on small stores, and on stores larger than memory.

One provider has served all lookups in one quarter. Each node may use `NODE_MEMORY_BYTES` including
its page cache, which is emptied whenever it starts. A hypervisor may still cache the disk. Only the
offline build of the whole index has no such limit.
"""

import os
import random
import statistics
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import click
from support.aged_consortium import SOURCE_RESIDENTS, AgedConsortium, build_aged_consortium
from support.aged_history import (
    CONSUMER,
    PROVIDER,
    Plan,
    format_resident,
    last_midnight_ms,
    open_history,
    quarter_of,
    quarter_start_ms,
)
from support.aged_indexes import INDEX_DIRECTORY
from support.cluster import build_command, run
from support.control_groups import ControlGroup

from benchmarks.ageing import jobs
from benchmarks.ageing.lookup_client import LookupClient
from benchmarks.ageing.manual_jobs import LAUNCHER
from benchmarks.figures import Comparison, Figures
from benchmarks.machine import Primitives, usage
from benchmarks.meter import Meter, get_pid, time_ms
from benchmarks.settings import Settings
from contracts.calendars import DAY_MS

GRANTS = 400
BLOCK_LOOKUPS = 160
DAILY_LOOKUPS = 20_000
VISITORS = tuple(f"SYN-99999{number}" for number in range(3))

NODE_MEMORY_BYTES = 600 * 10**6
LONE_LOOKUPS = 200
LOAD_LOOKUPS = 2_000
LOAD_CLIENTS = 16


def large_stores(directory: Path, settings: Settings, _: Primitives) -> Iterator[Comparison]:
    """Requests and jobs after 20,000 and two million lookups, with little memory. Needs root."""
    results = []
    for lookups in settings.stored_lookups:
        click.echo(f"  writing {lookups:,} lookups")
        aged, figures = build(directory / str(lookups), lookups)
        with limit_nodes(aged):
            for measure in (measure_sizes, measure_jobs, measure_requests, measure_copies):
                figures |= measure(aged)
        results.append(figures)
    small, large = results
    sizes = "{:,} and {:,} lookups".format(*settings.stored_lookups)
    for label in small:
        yield Comparison("large-stores", label, sizes, small[label], large[label])


def build(directory: Path, lookups: int) -> tuple[AgedConsortium, Figures]:
    """Write and index a history, and add a day that the nodes have yet to index."""
    # The last three days are in one quarter.
    end_ms = last_midnight_ms()
    while quarter_of(end_ms - 3 * DAY_MS) != quarter_of(end_ms):
        end_ms -= DAY_MS
    first_day_ms = quarter_start_ms(quarter_of(end_ms)) + DAY_MS
    plan = Plan(1, GRANTS, lookups=GRANTS, persons=VISITORS, end_ms=first_day_ms, is_busy=True)
    aged = build_aged_consortium(directory, plan)
    with open_history(directory, aged.history) as writer:
        writer.add_traffic(lookups, until_ms=end_ms - DAY_MS, per_block=BLOCK_LOOKUPS)
        before = usage([os.getpid()])
        writer.close_day(end_ms - DAY_MS)
        after = usage([os.getpid()])
        writer.fills_access_table = False
        writer.add_traffic(DAILY_LOOKUPS, until_ms=end_ms, per_block=BLOCK_LOOKUPS)
    cpu_ms, written = 1e3 * (after.cpu_s - before.cpu_s), after.written_bytes - before.written_bytes
    return aged, {
        "whole index offline per receipt, CPU ms": cpu_ms / lookups,
        "whole index offline per receipt, bytes written": written / lookups,
    }


@contextmanager
def limit_nodes(aged: AgedConsortium) -> Iterator[None]:
    """Limit the memory of the nodes that the block starts, and run their jobs only on request."""
    with ExitStack() as stack:
        for node in aged.cluster.departments.values():
            node.launcher = (*stack.enter_context(_limit_memory()), *LAUNCHER)
        yield


def measure_sizes(aged: AgedConsortium) -> Figures:
    """Measure the stores as they are, without compacting them."""
    provider, consumer = (aged.cluster[name].folder for name in (PROVIDER, CONSUMER))
    stores = {
        "ledger": provider / "data",
        "provider's vault": provider / "spool" / "vault",
        "consumer's vault": consumer / "spool" / "vault",
        "index": provider / INDEX_DIRECTORY,
    }
    return {f"{name}, MB": _measure_mb(path) for name, path in stores.items()}


def measure_jobs(aged: AgedConsortium) -> Figures:
    """Measure the jobs for one day's receipts."""
    figures = {}
    for job in (jobs.ACCESS_TABLE, jobs.INDEXING, jobs.RECOUNT):
        with _run_cold(aged):
            client, meter = LookupClient(aged), Meter(aged.cluster)
            pids = [get_pid(aged.cluster[job.department])]
            written_bytes = usage(pids).written_bytes
            cost = jobs.measure_job(aged, job, client, meter)
            totals = {
                "CPU ms": cost.total_cpu_ms,
                "wall ms": cost.wall_ms,
                "bytes written": usage(pids).written_bytes - written_bytes,
            }
            for unit, total in totals.items():
                figures[f"a day's {job.label} per receipt, {unit}"] = total / DAILY_LOOKUPS
    return figures


def measure_requests(aged: AgedConsortium) -> Figures:
    """Measure lookups under all grants, My data, and restarts of the provider's node."""
    provider = aged.cluster[PROVIDER]

    def look_up(*_: object) -> None:
        resident = format_resident(random.randrange(SOURCE_RESIDENTS))
        aged.look_up(random.choice(aged.history.grants), resident)

    def visit_my_data(person: str) -> None:
        log = aged.fetch_access_log(person, period=aged.history.plan.periods[0])
        if not log["entries"] or log["providers"][0]["missing"]:
            raise RuntimeError(f"the access log is incomplete: {log['providers']}")

    with _run_cold(aged), ThreadPoolExecutor(LOAD_CLIENTS) as pool:
        meter = Meter(aged.cluster)
        lone_ms = [time_ms(look_up) for _ in range(LONE_LOOKUPS)]
        written_bytes = -usage([get_pid(provider)]).written_bytes
        load = meter.measure(lambda: list(pool.map(look_up, range(LOAD_LOOKUPS))))
        written_bytes += usage([get_pid(provider)]).written_bytes
        pages_ms = [time_ms(partial(visit_my_data, person)) for person in VISITORS]
        figures = {
            "lone lookup, median ms": statistics.median(lone_ms),
            f"{LOAD_CLIENTS} clients, lookups/s": 1e3 * LOAD_LOOKUPS / load.wall_ms,
            "provider's CPU ms per lookup": load.cpu_ms[PROVIDER] / LOAD_LOOKUPS,
            "provider's bytes written per lookup": written_bytes / LOAD_LOOKUPS,
            "provider's peak memory without mapped files, MB": load.peak_mb[PROVIDER],
            "My data, median ms": statistics.median(pages_ms),
        }
        for label, end in (("a stop", provider.stop), ("kill -9", provider.kill)):
            look_up()
            end()
            _empty_page_cache(provider.folder)
            figures[f"restart after {label}, ms"] = time_ms(aged.cluster.start)
    return figures


def measure_copies(aged: AgedConsortium) -> Figures:
    """Measure a backup of the provider, and an auditor's first sync, also with limited memory."""
    node, folder = aged.cluster[PROVIDER], aged.cluster.folder
    backup = ("backup", str(folder / "backup"), f"--config={node.folder / 'node.toml'}")
    sync = ("audit", "sync", node.url, f"--token={node.tokens['auditor']}")
    sync += (f"--genesis={aged.cluster.genesis}", f"--mirror={folder / 'mirror'}")
    with _run_cold(aged), _limit_memory() as launcher:
        backup_ms = time_ms(partial(run, [*launcher, *build_command("concordat-node", *backup)]))
        sync_ms = time_ms(partial(run, [*launcher, *build_command("concordat", *sync)]))
    return {
        "backup per lookup, wall ms": backup_ms / aged.history.lookups,
        "backup, MB": (folder / "backup").stat().st_size / 1e6,
        "auditor's first sync per lookup, wall ms": sync_ms / aged.history.lookups,
        "auditor's mirror, MB": _measure_mb(folder / "mirror"),
    }


@contextmanager
def _limit_memory() -> Iterator[tuple[str, ...]]:
    with closing(ControlGroup("memory")) as group:
        group.limit_memory(NODE_MEMORY_BYTES)
        yield group.launcher


@contextmanager
def _run_cold(aged: AgedConsortium) -> Iterator[None]:
    _empty_page_cache(aged.cluster.folder)
    with aged.run():
        yield


def _empty_page_cache(directory: Path) -> None:
    for path in directory.rglob("*.ldb"):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _measure_mb(directory: Path) -> float:
    return sum(path.stat().st_size for path in directory.rglob("*")) / 1e6
