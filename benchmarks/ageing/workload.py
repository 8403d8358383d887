"""Runs each row of the workload at two ages, and pairs the figures."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click
from support.aged_consortium import AgedConsortium, build_aged_consortium
from support.aged_history import Plan

from benchmarks.ageing import copies, jobs, requests, storage
from benchmarks.ageing.fixtures import plan_deep, plan_overview, plan_wide, use_copy
from benchmarks.figures import Comparison, Figures
from benchmarks.machine import Primitives
from benchmarks.settings import Settings

ROWS = {
    "my-data": (plan_wide, requests.measure_my_data),
    "expiry": (plan_deep, jobs.measure_expiry),
    "partial-expiry": (plan_deep, jobs.measure_partial_expiry),
    "indexing": (plan_deep, jobs.measure_indexing),
    "unindexed": (plan_deep, requests.measure_unindexed),
    "overview": (plan_overview, requests.measure_overview),
    "consents": (plan_deep, jobs.measure_consents),
    "audit": (plan_deep, copies.measure_audit),
    "join": (plan_deep, copies.measure_join),
    "latency": (plan_deep, jobs.measure_latency),
    "storage": (plan_deep, storage.measure_storage),
}
"""The consortium and the measurement of each row."""


def ageing(directory: Path, settings: Settings, _primitives: Primitives) -> Iterator[Comparison]:
    """Requests, jobs and disk space of a young and an old consortium."""
    built: dict[Plan, AgedConsortium] = {}
    errors = []
    for row in settings.rows or ROWS:
        make_plans, measure = ROWS[row]
        plans = make_plans(settings.ageing)
        for plan in plans:
            if plan not in built:
                with _report_duration(f"building {plan.quarters} quarters of {plan.grants} grants"):
                    built[plan] = build_aged_consortium(directory / str(len(built)), plan)
        figures: list[Figures] = []
        try:
            for plan in plans:
                label = f"{row} at {plan.quarters} quarters"
                with _report_duration(label), use_copy(built[plan]) as aged:
                    figures.append(measure(aged, settings.ageing))
        except Exception as error:  # noqa: BLE001 - the remaining rows should still run
            errors.append(error)
            continue
        young, old = figures
        sizes = f"{plans[0].quarters} and {plans[1].quarters} quarters"
        for figure in young:
            click.echo(f"    {figure}: {young[figure]:.3f} and {old[figure]:.3f}")
            yield Comparison(row, figure, sizes, young[figure], old[figure])
    if errors:
        raise ExceptionGroup("some rows failed", errors)


@contextmanager
def _report_duration(label: str) -> Iterator[None]:
    started_s = time.monotonic()
    yield
    click.echo(f"  {label} took {time.monotonic() - started_s:.0f} s")
