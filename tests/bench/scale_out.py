"""Workload `scale-out`: a provider's capacity with one, two and three nodes.

One machine stands in for several. Each of the provider's nodes is limited to `NODE_CORES`, so that
they are the bottleneck. The traffic is that of `bench.city_traffic`, and the consumers vote.

It reports the throughput of saturated nodes, and no latency. Background jobs are throttled to a
third of a core, which is more than these nodes have, so they delay lookups by seconds.
"""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster

from bench.city_traffic import CONSUMERS, Traffic, add_register, share_registers
from bench.control_groups import ControlGroup
from bench.machine import Primitives
from bench.report import Figures
from bench.settings import Settings

PROVIDER_NODES = ("police", "police-2", "police-3")
NODE_CORES = 0.25
CLIENTS_PER_NODE = 40

RUN_S = 100.0
"""Long enough to include the job that adds every receipt to each node's access table."""


def scale_out(directory: Path, _settings: Settings, _: Primitives) -> Iterator[Figures]:
    """The capacity of one, two and three provider nodes with limited CPU time. Needs root."""
    for count in range(1, len(PROVIDER_NODES) + 1):
        rate = _measure_rate(directory / str(count), PROVIDER_NODES[:count])
        yield {f"{count} × provider node, lookups/s": rate}


def _measure_rate(directory: Path, nodes: tuple[str, ...]) -> float:
    provider, *siblings = nodes
    cluster = Cluster(directory, {name: name.title() for name in (*nodes, *CONSUMERS)})
    bootstrap_cluster(cluster, voters=CONSUMERS, second_nodes=dict.fromkeys(siblings, provider))
    with ExitStack() as stack:
        groups = [stack.enter_context(closing(ControlGroup("cpu"))) for _ in nodes]
        for name, group in zip(nodes, groups, strict=True):
            add_register(cluster, name)
            cluster[name].launcher = group.launcher
        stack.enter_context(closing(cluster)).start()
        traffic = Traffic(cluster, share_registers(cluster, [provider], CONSUMERS))
        for _ in range(3 * len(nodes)):  # most grants then have their tag key at every node
            asyncio.run(traffic.warm_up())
        for group in groups:
            group.limit_cpu(NODE_CORES)
        return asyncio.run(traffic.run_clients(CLIENTS_PER_NODE * len(nodes), RUN_S)).rate
