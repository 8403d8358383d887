"""Clusters of real node processes, and the product's commands.

    cluster = Cluster(tmp_path, {"health": "Health Commission", "housing": "Housing Bureau"})
    bootstrap_cluster(cluster)  # from support.in_process_cluster
    with closing(cluster):
        cluster.start()
        cluster["health"].client("operator").get("/v1/status")

The examples must run without the tests, so the code that both need to start and stop nodes is in
`examples/demo/cluster.py`. Whatever only tests need belongs in the subclasses here.
"""

from dataclasses import dataclass

import demo.cluster
from demo.cluster import CHINESE_TITLES, TITLES, DemoFailed, build_command, run

__all__ = [
    "CHINESE_TITLES",
    "TITLES",
    "Cluster",
    "DemoFailed",
    "Department",
    "build_command",
    "run",
]


@dataclass
class Department(demo.cluster.Department):
    """A node process that can run with a wrong clock, in a network namespace, and so on.

    Attributes:
        launcher: A prefix for the node's command line, such as `("env", "NAME=value")`. A change
            takes effect at the next start.
    """

    launcher: tuple[str, ...] = ()

    def build_start_command(self) -> list[str]:
        return [*self.launcher, *super().build_start_command()]


class Cluster(demo.cluster.Cluster):
    """A consortium of local nodes, each of which can have its own `launcher`."""

    department_class = Department
