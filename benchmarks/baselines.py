"""Workload `etcd`: a baseline for `throughput`, if etcd is installed.

One operation puts a 256-byte value, and is acknowledged once a majority of three nodes has
committed and synced it. etcd verifies no signatures.
"""

import asyncio
import shutil
from pathlib import Path

import click

from benchmarks.figures import Result
from benchmarks.machine import Primitives
from benchmarks.measure import measure
from benchmarks.peers.etcd import Etcd
from benchmarks.settings import Settings

VALUE_BYTES = 256


def etcd(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """etcd, if installed: 1, 16, 64 and 256 clients, one put per request."""
    if shutil.which("etcd") is None:
        click.echo("etcd is not installed: skipped")
        return []
    directory.mkdir(parents=True)
    baseline = Etcd(directory, settings.nodes)
    try:
        baseline.start()
        return [
            asyncio.run(_measure_clients(baseline, settings, count)) for count in (1, 16, 64, 256)
        ]
    finally:
        baseline.close()


async def _measure_clients(baseline: Etcd, settings: Settings, clients: int) -> Result:
    async with baseline.clients(clients, value_bytes=VALUE_BYTES) as run:
        return await measure(
            baseline,
            settings,
            workload="etcd",
            setting=f"{settings.nodes} nodes, {clients} client{'s' if clients > 1 else ''}",
            run=run,
            connections=(),
        )
