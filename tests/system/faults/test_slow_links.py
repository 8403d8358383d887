"""Links between nodes that have low bandwidth or fail silently."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from support.cluster import Cluster, Department
from support.write_load import assert_consistent, is_retryable, offer, wait_for

from cli.output import CommandError
from system.faults.network import Network

pytestmark = pytest.mark.faults

LINE_BYTES_PER_S = 200_000
"""Two Mbit/s, at which a large block takes many election timeouts."""


def status(department: Department) -> dict[str, Any]:
    answer: dict[str, Any] = department.client("operator").get("/v1/status")
    return answer


def large_dataset(name: str) -> dict[str, Any]:
    """Build a dataset with a description of about 200 kB."""
    fields = [
        {"name": f"field_{number}", "type": "text", "meaning": "x" * 2_000} for number in range(100)
    ]
    return offer(name) | {"fields": fields}


@pytest.mark.timeout(300)
def test_leader_is_stable_while_large_blocks_cross_slow_links(
    network: Network, cluster: Cluster
) -> None:
    leader = cluster.leader()
    term = status(leader)["term"]
    network.between_all(bytes_per_s=LINE_BYTES_PER_S)
    steward = leader.client("steward")

    def publish(number: int) -> str:
        name = f"large-{number}"
        found: list[str] = []

        def acknowledged() -> bool:
            try:
                written = steward.post(
                    "/v1/datasets", large_dataset(name), headers={"Idempotency-Key": name}
                )
            except CommandError as failure:
                if not is_retryable(failure):
                    raise
                return False
            found.append(written["record_id"])
            return True

        wait_for(acknowledged, f"{name} to be acknowledged")
        return found[0]

    with ThreadPoolExecutor(5) as pool:
        written = list(pool.map(publish, range(5)))
    terms = [status(department)["term"] for department in cluster.departments.values()]
    network.heal()
    assert terms == [term] * 3
    assert_consistent(cluster, written)


def connected(department: Department) -> int:
    return sum(peer["connected"] for peer in status(department)["peers"])


@pytest.mark.timeout(300)
def test_silent_link_failure_closes_connections_and_peers_reconnect(
    network: Network, cluster: Cluster
) -> None:
    alone = cluster["housing"]
    others = [cluster["tourism"], cluster["transport"]]
    wait_for(lambda: all(connected(each) == 2 for each in [alone, *others]), "everybody to meet")
    network.isolate(alone.name)
    wait_for(lambda: connected(alone) == 0, "the node that is cut off to notice")
    wait_for(lambda: all(connected(each) == 1 for each in others), "the others to notice")
    network.heal()
    wait_for(lambda: all(connected(each) == 2 for each in [alone, *others]), "everybody to meet")
    written = alone.client("steward").post("/v1/datasets", offer("after"))
    assert_consistent(cluster, [written["record_id"]])
