"""Free ports for the servers that tests start.

Tests also run the examples in their own process, so both allocate from the same range.
"""

import os

from demo.cluster import free_ports, get_port_range

__all__ = ["free_ports", "partition_ports"]


def partition_ports(worker_index: int, worker_count: int) -> None:
    """Restrict this process and its children to one of `worker_count` disjoint port ranges."""
    ports = get_port_range()
    size = len(ports) // worker_count
    first = ports[worker_index * size]
    os.environ["DEMO_PORTS"] = f"{first}-{first + size - 1}"
