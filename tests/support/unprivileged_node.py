"""A running node whose directory and process belong to an unprivileged user."""

from collections.abc import Iterator

from support.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster
from support.node_user import give_to_node_user, public_directory
from support.requirements import needs_root


def run_unprivileged_node() -> Iterator[Department]:
    """Yield the only node of the department `housing`, for use in a fixture."""
    needs_root()
    with public_directory() as base:
        cluster = Cluster(base, {"housing": "Housing Bureau"})
        try:
            bootstrap_cluster(cluster)
            (cluster["housing"].folder / "node.log").touch(0o600)
            give_to_node_user(base)
            cluster.start()
            yield cluster["housing"]
        finally:
            cluster.close()
