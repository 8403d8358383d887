"""Workload `availability`: the latencies in the scenarios of `system.faults.availability`."""

from collections.abc import Iterator
from pathlib import Path

import click
from system.faults.availability.deployment import deploy
from system.faults.availability.outcome import Outcome
from system.faults.availability.scenarios import SCENARIOS, play, warm_up
from system.faults.availability.traffic import count_errors, get_median_s, select

from benchmarks.figures import Situation
from benchmarks.machine import Primitives
from benchmarks.settings import Settings

LONG_SCENARIOS = (
    "overloaded-register",
    "overloaded-consumer",
    "overloaded-provider",
    "lookup-cost",
)
"""They run twice as long, because they have few requests to measure."""

OMITTED_SCENARIOS = ("consumer-cut-off", "returning-voter")
"""They add time, but no latency of interest."""


def availability(directory: Path, settings: Settings, _: Primitives) -> Iterator[Situation]:
    """Requests at a fixed rate under one fault at a time. Needs root."""
    with deploy(directory) as deployment:
        warm_up(deployment)
        for name in settings.scenarios or [x for x in SCENARIOS if x not in OMITTED_SCENARIOS]:
            duration_s = settings.seconds * (2 if name in LONG_SCENARIOS else 1)
            row = _summarize(name, play(deployment, SCENARIOS[name], duration_s))
            click.echo(f"  {name}: {row.failed} of {row.requests} failed. {row.notes}")
            yield row


def _summarize(name: str, outcome: Outcome) -> Situation:
    timed = select(outcome.required, "lookup") or outcome.required
    notes = [outcome.note, count_errors(outcome.failures), *outcome.violations]
    if excused := count_errors(outcome.excused):
        notes.append(f"could not be served: {excused}")
    return Situation(
        name=name,
        requests=len(outcome.required),
        failed=len(outcome.failures),
        p50_ms=1000 * get_median_s(timed) if timed else None,
        max_ms=max((1000 * sample.latency_s for sample in timed), default=None),
        baseline=outcome.baseline_name if outcome.baseline else "",
        baseline_p50_ms=1000 * get_median_s(outcome.baseline) if outcome.baseline else None,
        recovery_s=outcome.recovery_s,
        notes="; ".join(filter(None, notes)),
    )
