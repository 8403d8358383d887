"""Free ports for the servers that tests start.

Tests also run the examples in their own process, so both allocate from the same range.
"""

import demo.cluster
from demo.cluster import free_ports

__all__ = ["free_ports", "partition_ports"]


def partition_ports(worker_index: int, worker_count: int) -> None:
    """Restrict `free_ports` in this process to one of `worker_count` disjoint ranges."""
    size = len(demo.cluster.PORTS) // worker_count
    demo.cluster.PORTS = demo.cluster.PORTS[worker_index * size :][:size]
