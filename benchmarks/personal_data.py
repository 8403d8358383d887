"""Workload `personal-data`: an application looks up one resident by her identifier.

This is a node's main job. In addition to the work of `exchanges`, the provider validates the
identifier, computes the resident's tag with its proof and stores both, and the consumer verifies
the proof. Each lookup is about another resident, so no cache of tags helps.
"""

import asyncio
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from support.cluster import Cluster

from benchmarks.city_traffic import RUN_S, Traffic, share_registers
from benchmarks.cluster import NAMES, BenchCluster, run_cluster
from benchmarks.delayed_link import DelayedLink
from benchmarks.figures import Figures
from benchmarks.machine import process_cpu_s
from benchmarks.registers import Register, run_api, run_database
from benchmarks.settings import Settings
from ledger.genesis import Setting

PROVIDER, CONSUMER = NAMES[:2]
CLIENTS = 64

ROUND_TRIP_MS = 2
"""The delay between a node and a database in another data centre of the same city."""


def personal_data(directory: Path, settings: Settings, *_: object) -> Iterator[Figures]:
    """Lookups of one resident each in PostgreSQL and in an HTTP table, 1 and 64 in flight."""
    with run_database(directory) as database:
        yield _measure(directory / "database", settings, database)
        if database.name == "PostgreSQL":
            yield _measure_remote(directory / "remote-database", settings, database)
    with run_api(directory) as api:
        yield _measure(directory / "api", settings, api)


def _measure(directory: Path, settings: Settings, register: Register) -> Figures:
    with share(directory, settings, register) as (nodes, traffic):
        lone = asyncio.run(traffic.run_clients(1, settings.seconds))
        nodes.begin()
        pids = dict(zip(nodes.names, nodes.cluster.pids(), strict=True))
        before_s = {name: process_cpu_s(pid) for name, pid in pids.items()}
        busy = asyncio.run(traffic.run_clients(CLIENTS, RUN_S))
        cpu_ms = {
            name: 1e3 * (process_cpu_s(pid) - before_s[name]) / busy.operations
            for name, pid in pids.items()
        }
    figures = {
        "1 client: median latency, ms": lone.percentile_ms(0.5),
        f"{CLIENTS} clients: lookups/s": busy.rate,
        f"{CLIENTS} clients: p99, ms": busy.percentile_ms(0.99),
        f"CPU ms per lookup, {len(pids)} nodes": sum(cpu_ms.values()),
        "CPU ms per lookup, provider": cpu_ms[PROVIDER],
    }
    return {f"{register.name}, {label}": value for label, value in figures.items()}


def _measure_remote(directory: Path, settings: Settings, database: Register) -> Figures:
    with closing(DelayedLink(database.source["url"], round_trip_s=ROUND_TRIP_MS / 1000)) as link:
        name = f"{database.name} {ROUND_TRIP_MS} ms away"
        remote = Register(name, database.source | {"url": link.url})
        with share(directory, settings, remote) as (_, traffic):
            lone = asyncio.run(traffic.run_clients(1, settings.seconds))
    return {f"{name}, 1 client: median latency, ms": lone.percentile_ms(0.5)}


@contextmanager
def share(
    directory: Path, settings: Settings, register: Register, *genesis: Setting
) -> Iterator[tuple[BenchCluster, Traffic]]:
    """Run new nodes that share a register under one grant."""

    def add_source(cluster: Cluster) -> None:
        cluster.add_source(PROVIDER, register.source)

    with run_cluster(directory, settings, before_start=add_source, genesis=genesis) as nodes:
        grants = share_registers(nodes.cluster, [PROVIDER], [CONSUMER], grants=1)
        traffic = Traffic(nodes.cluster, grants)
        asyncio.run(traffic.warm_up())
        yield nodes, traffic
