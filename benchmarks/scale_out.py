"""Workload `scale-out`: a provider's capacity with one node and with three.

One machine stands in for several. Each of the provider's nodes is limited to `NODE_CORES`, so that
they are the bottleneck. The traffic is that of `benchmarks.city_traffic`, and the consumers vote.
"""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

from support.cluster import Cluster
from support.control_groups import ControlGroup
from support.in_process_cluster import bootstrap_cluster

from benchmarks.city_traffic import CONSUMERS, Traffic, share_registers
from benchmarks.figures import Figures
from benchmarks.registers import Register, run_database

PROVIDER_NODES = ("police", "police-2", "police-3")
NODE_CORES = 0.25


def scale_out(directory: Path, *_: object) -> Iterator[Figures]:
    """The sustained rate of one and of three provider nodes with limited CPU time. Needs root."""
    with run_database(directory) as database:
        for count in (1, len(PROVIDER_NODES)):
            rate = _measure_rate(directory / str(count), PROVIDER_NODES[:count], database)
            yield {f"{database.name}, {count} × provider node: sustained rate, lookups/s": rate}


def _measure_rate(directory: Path, nodes: tuple[str, ...], register: Register) -> float:
    provider, *siblings = nodes
    cluster = Cluster(directory, {name: name.title() for name in (*nodes, *CONSUMERS)})
    bootstrap_cluster(cluster, voters=CONSUMERS, second_nodes=dict.fromkeys(siblings, provider))
    with ExitStack() as stack:
        groups = [stack.enter_context(closing(ControlGroup("cpu"))) for _ in nodes]
        for name, group in zip(nodes, groups, strict=True):
            cluster.add_source(name, register.source)
            cluster[name].launcher = group.launcher
        stack.enter_context(closing(cluster)).start()
        traffic = Traffic(cluster, share_registers(cluster, [provider], CONSUMERS))
        for _ in range(3 * len(nodes)):  # most grants then have their tag key at every node
            asyncio.run(traffic.warm_up())
        for group in groups:
            group.limit_cpu(NODE_CORES)
        return asyncio.run(traffic.find_sustained_rate())
