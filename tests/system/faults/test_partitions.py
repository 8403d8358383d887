"""Network partitions between nodes on separate hosts: silent, one-way, partial and lossy."""

import threading
import time
from collections.abc import Callable
from typing import Any

import pytest
from support.cluster import Cluster, Department
from support.write_load import WriteLoad, assert_consistent, offer, wait_for

from cli.output import CommandError
from system.faults.network import Network
from system.histories.operations import Operation
from system.histories.registers import broken_registers

pytestmark = pytest.mark.faults


def has_other_leader(cluster: Cluster, besides: Department) -> bool:
    for department in cluster.departments.values():
        if department is not besides:
            status = department.client("operator").get("/v1/status")
            if status["role"] == "leader":
                return True
    return False


def offer_with_title(title: str) -> dict[str, Any]:
    return offer("table") | {"title": title}


def refused_write(department: Department) -> CommandError:
    with pytest.raises(CommandError) as refused:
        department.client("steward").post("/v1/datasets", offer("written-alone"))
    return refused.value


@pytest.mark.timeout(300)
def test_isolated_leader_acknowledges_nothing_and_majority_continues(
    network: Network, cluster: Cluster
) -> None:
    alone = cluster.leader()
    load = WriteLoad(cluster, clients=6)
    try:
        load.start()
        load.wait_for_more(20)
        network.isolate(alone.name)
        wait_for(lambda: has_other_leader(cluster, alone), "another leader")
        load.wait_for_more(20)
        assert "unknown-outcome" in refused_write(alone).message
        network.heal()
        load.wait_for_more(60)
        load.stop()
    finally:
        load.close()
    assert_consistent(cluster, load.acknowledged)


def record_operation(op: str, key: str, value: str, ask: Callable[[], Any]) -> Operation:
    """Record a history operation. Its value is the one written or the one read."""
    start_ns = time.monotonic_ns()
    answer = ask()
    end_ns = time.monotonic_ns()
    args = {"key": key} | ({"value": value} if op == "write" else {})
    return Operation(0, op, args, start_ns, end_ns, {"ok": answer if op == "read" else 0})


@pytest.mark.timeout(300)
def test_isolated_node_refuses_consistent_reads_and_serves_stale_ones(
    network: Network, cluster: Cluster
) -> None:
    leader = cluster.leader()
    alone = next(each for each in cluster.departments.values() if each is not leader)
    steward, reader = leader.client("steward"), alone.client("app")
    path = f"/v1/datasets/{leader.name}/table"
    history = [
        record_operation(
            "write", "table", "old", lambda: steward.post("/v1/datasets", offer_with_title("old"))
        )
    ]
    seen = record_operation("read", "table", "", lambda: reader.get(path, consistent=True)["title"])
    assert seen.result == {"ok": "old"}
    network.isolate(alone.name)
    change = "/v1/datasets/table"
    history.append(
        record_operation(
            "write", "table", "new", lambda: steward.write("PUT", change, offer_with_title("new"))
        )
    )
    with pytest.raises(CommandError, match=r"^no-leader:"):
        reader.get(path, consistent=True)
    stale = record_operation("read", "table", "", lambda: reader.get(path)["title"])
    assert stale.result == {"ok": "old"}
    assert broken_registers([*history, seen]) == []
    assert broken_registers([*history, seen, stale]) == ["table"]
    network.heal()
    wait_for(lambda: reader.get(path)["title"] == "new", "the node to catch up")
    assert_consistent(cluster, [])


@pytest.mark.timeout(300)
@pytest.mark.parametrize("fault", ["drop_inbound", "drop_outbound"])
def test_leader_with_one_way_link_is_replaced(
    network: Network, cluster: Cluster, fault: str
) -> None:
    half = cluster.leader()
    load = WriteLoad(cluster, clients=6)
    try:
        load.start()
        load.wait_for_more(20)
        getattr(network, fault)(half.name)
        wait_for(lambda: has_other_leader(cluster, half), "another leader")
        load.wait_for_more(20)
        network.heal()
        load.wait_for_more(40)
        load.stop()
    finally:
        load.close()
    assert_consistent(cluster, load.acknowledged)


@pytest.mark.timeout(300)
def test_packet_loss_and_flapping_partitions_lose_no_writes(
    network: Network, cluster: Cluster
) -> None:
    load = WriteLoad(cluster, clients=6)
    try:
        load.start()
        for name in [*network.names, *network.names]:
            network.between_all(loss=20)
            load.wait_for_more(10)
            network.isolate(name)
            threading.Event().wait(0.8)
            network.heal()
            load.wait_for_more(10)
        load.stop()
    finally:
        load.close()
    assert_consistent(cluster, load.acknowledged)
