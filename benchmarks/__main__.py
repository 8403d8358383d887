"""Command line of the benchmarks: `python -m benchmarks`.

A failing workload is reported, the others still run, and the exit code is 1. The JSON file is
updated after each workload.
"""

import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path

import click
from system.faults.availability.scenarios import SCENARIOS

from benchmarks import (
    audit_mirror,
    availability,
    baselines,
    bulk,
    city_traffic,
    exchanges,
    exports,
    growth,
    large_stores,
    ledgers,
    lookups,
    members,
    memory,
    personal_data,
    reads,
    records,
    restore,
    scale_out,
    sealed_copies,
    services,
)
from benchmarks.ageing import workload as ageing
from benchmarks.features import workload as features
from benchmarks.figures import BenchmarkResults, Comparison, FeatureCost, Figures, Result, Situation
from benchmarks.machine import Primitives, measure_primitives
from benchmarks.settings import QUICK, Settings

Workload = Callable[
    [Path, Settings, Primitives], Iterable[Result | Comparison | Situation | FeatureCost | Figures]
]

WORKLOADS: dict[str, Workload] = {
    "city-traffic": city_traffic.city_traffic,
    "latency": records.latency,
    "throughput": records.throughput,
    "receipts": bulk.receipts,
    "exchanges": exchanges.exchanges,
    "personal-data": personal_data.personal_data,
    "sealed-copies": sealed_copies.sealed_copies,
    "approvals": exchanges.approvals,
    "reads": reads.reads,
    "etcd": baselines.etcd,
    "verification": ledgers.verification,
    "restarts": ledgers.restarts,
    "growth": growth.growth,
    "voters": growth.voters,
    "members": members.members,
    "services": services.services,
    "audit": audit_mirror.audit_mirror,
    "exports": exports.exports,
    "lookups": lookups.lookups,
    "features": features.features,
    "ageing": ageing.ageing,
    "memory": memory.memory,
    "restore": restore.restore,
    "availability": availability.availability,
    "scale-out": scale_out.scale_out,
    "large-stores": large_stores.large_stores,
}

ONLY_BY_NAME = ("availability", "scale-out", "large-stores", "memory")
"""Workloads that need root or half an hour, and so are not part of a full run."""


@click.command()
@click.option("--quick", is_flag=True, help="Shorter and fewer runs.")
@click.option("--workload", type=click.Choice(sorted(WORKLOADS)), help="Run only this workload.")
@click.option("--export-rows", type=click.IntRange(1), help="Rows in the exports workload.")
@click.option(
    "--row",
    "rows",
    type=click.Choice([*ageing.ROWS, *features.ROWS]),
    multiple=True,
    help="Measure only this row of the ageing or features workload. Repeatable.",
)
@click.option("--other-shape", is_flag=True, help="Use the features workload's second inputs.")
@click.option(
    "--scenario",
    "scenarios",
    type=click.Choice(list(SCENARIOS)),
    multiple=True,
    help="Play only this scenario of the availability workload. Repeatable.",
)
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Also write JSON here.")
@click.option("--profile", type=click.Path(path_type=Path), help="Directory for node profiles.")
@click.option("--flames", type=click.Path(path_type=Path), help="Directory for flame graphs.")
def main(
    quick: bool,
    workload: str | None,
    export_rows: int | None,
    rows: tuple[str, ...],
    other_shape: bool,
    scenarios: tuple[str, ...],
    json_path: Path | None,
    profile: Path | None,
    flames: Path | None,
) -> None:
    """Run the workloads, print a table and optionally write JSON."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    settings = replace(
        QUICK if quick else Settings(), profile=profile, flames=flames, scenarios=scenarios
    )
    settings = replace(settings, export_rows=export_rows or settings.export_rows)
    settings = replace(settings, rows=rows, is_other_shape=other_shape)
    names = [workload] if workload else [name for name in WORKLOADS if name not in ONLY_BY_NAME]
    with tempfile.TemporaryDirectory(prefix="concordat-bench-") as directory:
        base = Path(directory)
        results = BenchmarkResults(measure_primitives(base / "primitives"))
        for name in names:
            _run(name, base / name, settings, results)
            if json_path is not None:
                results.write(json_path)
    results.show()
    if results.failures:
        sys.exit(1)


def _run(name: str, directory: Path, settings: Settings, results: BenchmarkResults) -> None:
    click.echo(f"workload {name}: {(WORKLOADS[name].__doc__ or '').strip()}")
    started = time.monotonic()
    try:
        for result in WORKLOADS[name](directory, settings, results.primitives):
            results.add(result)
    except Exception as error:  # noqa: BLE001 - the remaining workloads should still run
        traceback.print_exc()
        cause = error
        while isinstance(cause, ExceptionGroup):
            cause = cause.exceptions[0]
        results.failures[name] = f"{type(cause).__name__}: {cause}"
    shutil.rmtree(directory, ignore_errors=True)
    click.echo(f"workload {name} took {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
