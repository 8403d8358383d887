"""Baselines on the same work, if installed: etcd, NATS JetStream and PySyncObj.

One operation puts or publishes a 256-byte value, and is acknowledged once a majority of three nodes
has committed and synced it. None of these systems verifies signatures. `bench.peers` configures
their durability and clients.
"""

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import Protocol

import click

from bench.driver import Run
from bench.machine import Primitives
from bench.measure import System, measure
from bench.peers.etcd import Etcd
from bench.report import Result
from bench.settings import Settings

VALUE_BYTES = 256


class Baseline(System, Protocol):
    """A baseline system. `clients` yields a function that runs `count` clients for some seconds."""

    def start(self) -> None: ...
    def close(self) -> None: ...
    def clients(
        self, count: int, *, value_bytes: int
    ) -> AbstractAsyncContextManager[Callable[[float], Awaitable[Run]]]: ...


def etcd(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """etcd, if installed: 1, 16, 64 and 256 clients, one put per request."""
    if shutil.which("etcd") is None:
        click.echo("etcd is not installed: skipped")
        return []
    return _measure_system("etcd", Etcd, directory, settings)


def nats(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """NATS JetStream, if installed: 1, 16, 64 and 256 clients, one message per publish."""
    if shutil.which("nats-server") is None or find_spec("nats") is None:
        click.echo("nats-server or its client nats-py is not installed: skipped")
        return []
    from bench.peers.nats import Nats

    return _measure_system("nats", Nats, directory, settings)


def pysyncobj(directory: Path, settings: Settings, _primitives: Primitives) -> list[Result]:
    """PySyncObj, if installed: 1, 16, 64 and 256 in-process callers."""
    if find_spec("pysyncobj") is None:
        click.echo("PySyncObj is not installed: skipped")
        return []
    from bench.peers.pysyncobj import PySyncObj

    notes = "CPU and memory include the clients, and memory includes the whole log"
    results = _measure_system("pysyncobj", PySyncObj, directory, settings)
    return [replace(result, notes=notes) for result in results]


def _measure_system(
    workload: str, system: Callable[[Path, int], Baseline], directory: Path, settings: Settings
) -> list[Result]:
    directory.mkdir(parents=True)
    baseline = system(directory, settings.nodes)
    try:
        baseline.start()
        return [
            asyncio.run(_measure_clients(baseline, workload, settings, count))
            for count in (1, 16, 64, 256)
        ]
    finally:
        baseline.close()


async def _measure_clients(
    baseline: Baseline, workload: str, settings: Settings, clients: int
) -> Result:
    async with baseline.clients(clients, value_bytes=VALUE_BYTES) as run:
        return await measure(
            baseline,
            settings,
            workload=workload,
            setting=f"{settings.nodes} nodes, {clients} client{'s' if clients > 1 else ''}",
            run=run,
            connections=(),
        )
