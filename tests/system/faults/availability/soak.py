"""Plays scenarios in a seeded random order, one at a time: `make soak`.

It fails if fewer than 99.9 % of the lookups that a healthy node and source could have served
succeeded, or if an invariant was broken. It also prints each node's use of resources over time.
"""

import random
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from inspect import signature
from pathlib import Path
from typing import NamedTuple

import click
from rich.console import Console
from rich.table import Table

from system.faults.availability.deployment import NODES, PROVIDER_NODES, Deployment, deploy
from system.faults.availability.invariants import find_gaps_in_my_data
from system.faults.availability.outcome import Outcome
from system.faults.availability.scenarios import SCENARIOS, play, warm_up
from system.faults.availability.traffic import Applications, count_errors, select

SUCCESS_RATIO_MIN = 0.999
FAULT_DURATIONS_S = (10, 25)
SAMPLE_INTERVAL_S = 2.0
TABLE_COLUMNS = 10

RESTARTING = (
    *("power-loss", "killed-node", "rolling-restart", "lost-leader", "clock-ahead", "clock-behind"),
    *("own-node-killed", "own-node-stopped", "own-node-drained"),
    *("relay-for-voter", "relay-one-way", "relay-hostile", "slow-disk", "slow-disk-at-leader"),
)
"""Scenarios for the first half only, because a restart would hide a leak."""

OMITTED = ("join-5-mbit", "join-1-mbit", "returning-voter", "lookup-cost", "failover-with-limits")
"""They restart all voters with other settings, or exhaust a grant. All others are played."""


class Resources(NamedTuple):
    """What a node's process uses. `own_mb` is its resident memory without mapped files."""

    threads: int
    descriptors: int
    rss_mb: int
    own_mb: int


Readings = dict[str, list[tuple[float, Resources]]]
"""By node, its resources at seconds since the start."""


@click.command()
@click.option("--minutes", type=click.FloatRange(0, min_open=True), default=30, show_default=True)
@click.option("--seed", type=int, help="Repeats the faults of an earlier run.")
def main(minutes: float, seed: int | None) -> None:
    """Inject random faults under load, and report the lookups that failed."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    seed = random.randrange(2**30) if seed is None else seed
    click.echo(f"seed {seed}")
    with (
        tempfile.TemporaryDirectory(prefix="concordat-soak-") as directory,
        deploy(Path(directory)) as deployment,
    ):
        warm_up(deployment)
        with _sample_resources(deployment) as readings:
            outcomes = list(_play_randomly(deployment, random.Random(seed), minutes * 60))
        samples = [sample for outcome in outcomes for sample in outcome.all_samples]
        gaps = find_gaps_in_my_data(Applications(deployment), samples)
    Console(width=140).print(_tabulate(readings))
    for gap in gaps:
        click.echo(f"VIOLATION: {gap}")
    required = [sample for outcome in outcomes for sample in outcome.required]
    lookups = select(required, "lookup")
    succeeded = sum(not sample.error for sample in lookups)
    violation_count = len(gaps) + sum(len(outcome.violations) for outcome in outcomes)
    click.echo(f"failures among all {len(required)} requests: {count_errors(required) or 'none'}")
    click.echo(
        f"{len(outcomes)} faults, {violation_count} violations; {succeeded} of {len(lookups)} "
        f"lookups succeeded ({succeeded / max(1, len(lookups)):.3%})"
    )
    if violation_count or succeeded < SUCCESS_RATIO_MIN * len(lookups):
        sys.exit(1)


def _shuffle_scenarios(rng: random.Random) -> Iterator[str]:
    """Yield every scenario once before any is repeated, the restarting ones early enough."""
    others = [name for name in SCENARIOS if name not in RESTARTING + OMITTED]
    while True:
        names = [*RESTARTING, *rng.sample(others, len(others))]
        early_count = len(names) // 3
        yield from rng.sample(names[:early_count], early_count)
        yield from names[early_count:]


def _play_randomly(
    deployment: Deployment, rng: random.Random, duration_s: float
) -> Iterator[Outcome]:
    started_s, names = time.monotonic(), _shuffle_scenarios(rng)
    while (elapsed_s := time.monotonic() - started_s) < duration_s:
        name = next(names)
        node, fault_s = rng.choice(PROVIDER_NODES), rng.uniform(*FAULT_DURATIONS_S)
        if name in RESTARTING and elapsed_s > duration_s / 2:
            continue
        scenario = SCENARIOS[name]
        if "node" in signature(scenario).parameters:
            name, scenario = f"{name} at {node}", partial(scenario, node=node)
        outcome = play(deployment, scenario, fault_s)
        counts = f"{len(outcome.failures)} of {len(outcome.required)} failed"
        click.echo(f"{elapsed_s:5.0f} s  {name}: {counts}")
        for sample in outcome.failures:
            click.echo(
                f"{sample.sent_s - started_s:9.1f} s  {name}: {sample.kind} {sample.error} after "
                f"{sample.latency_s:.1f} s: {sample.detail}"
            )
        for violation in outcome.violations:
            click.echo(f"VIOLATION: {name}: {violation}")
        yield outcome


@contextmanager
def _sample_resources(deployment: Deployment) -> Iterator[Readings]:
    readings: Readings = {name: [] for name in NODES}
    stopped, started_s = threading.Event(), time.monotonic()

    def sample() -> None:
        while not stopped.wait(SAMPLE_INTERVAL_S):
            for name in NODES:
                if process := deployment[name].process:
                    with suppress(OSError, KeyError):  # it has just exited
                        resources = _read_resources(process.pid)
                        readings[name].append((time.monotonic() - started_s, resources))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield readings
    finally:
        stopped.set()
        thread.join()


def _read_resources(pid: int) -> Resources:
    directory = Path(f"/proc/{pid}")
    status = dict(line.split(":", 1) for line in (directory / "status").read_text().splitlines())
    return Resources(
        threads=int(status["Threads"]),
        descriptors=len(list((directory / "fd").iterdir())),
        rss_mb=int(status["VmRSS"].split()[0]) // 1024,
        own_mb=int(status["RssAnon"].split()[0]) // 1024,
    )


def _tabulate(readings: Readings) -> Table:
    step_s = max(series[-1][0] for series in readings.values()) / TABLE_COLUMNS
    ends_s = [step_s * (number + 1) for number in range(TABLE_COLUMNS)]
    table = Table("node", "resource", title="lowest and highest use in the time up to each minute")
    for end_s in ends_s:
        table.add_column(f"{end_s / 60:.1f}", justify="right")
    for name, series in readings.items():
        for index, resource in enumerate(Resources._fields):
            cells = []
            for end_s in ends_s:
                values = [each[index] for at_s, each in series if end_s - step_s < at_s <= end_s]
                cells.append(f"{min(values)}–{max(values)}" if values else "")
            table.add_row(name, resource, *cells)
        table.add_section()
    return table


if __name__ == "__main__":
    main()
