"""Runs each row of the workload in a consortium of its own."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import click

from benchmarks.features import client, file_lookups, lists, parsing, proofs, publishing, services
from benchmarks.features.consortium import run_consortium
from benchmarks.figures import FeatureCost
from benchmarks.settings import Settings

ROWS = {
    name: measure
    for module in (client, proofs, file_lookups, publishing, parsing, services, lists)
    for name, measure in module.ROWS.items()
}


def features(directory: Path, settings: Settings, *_: object) -> Iterator[FeatureCost]:
    """Each feature on a small and a large input, beside its floor."""
    errors = []
    for row in settings.rows or ROWS:
        try:
            with run_consortium(directory / row, settings) as consortium:
                for cost in ROWS[row](consortium):
                    click.echo(f"  {row}: " + " | ".join(cost.format_cells()))
                    yield cost
        except Exception as error:  # noqa: BLE001 - the remaining rows should still run
            errors.append(error)
        shutil.rmtree(directory / row, ignore_errors=True)
    if errors:
        raise ExceptionGroup("some rows failed", errors)
