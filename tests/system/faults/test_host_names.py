"""Peers configured by host name stay reachable when one of their addresses is dead."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.write_load import offer, wait_for

from node.replication.credentials.identity import load_identity
from system.faults.network import Network, assign_hosts

pytestmark = pytest.mark.faults

TITLES = {"housing": "Housing Bureau", "tourism": "Tourism Bureau", "transport": "Transport Bureau"}


@pytest.fixture
def hosts(network: Network) -> Iterator[Path]:
    """The hosts file that `ip netns exec` gives to every host of the network."""
    folders = [Path("/etc/netns", space) for space in network.namespaces.values()]
    try:
        for folder in folders:
            folder.mkdir(parents=True)
        for folder in folders[1:]:
            (folder / "hosts").symlink_to(folders[0] / "hosts")
        yield folders[0] / "hosts"
    finally:
        for folder in folders:
            shutil.rmtree(folder, ignore_errors=True)


def use_host_names(cluster: Cluster) -> None:
    """Configure every node to connect to its peers by host name."""
    lines = ["\n[peers]"]
    for name, each in cluster.departments.items():
        node_id = load_identity(each.folder / "keys").node_id.hex()
        lines.append(f'"{node_id}" = "{name}.city.test:{each.rpc_port}"')
    for each in cluster.departments.values():
        with (each.folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write("\n".join(lines) + "\n")


@pytest.mark.timeout(300)
def test_cluster_forms_when_first_address_of_each_host_name_is_dead(
    network: Network, hosts: Path, tmp_path: Path
) -> None:
    cluster = Cluster(tmp_path, TITLES)
    assign_hosts(network, cluster)
    dead = network.silent_address()

    def book(unknown: str = "") -> str:
        known = {name: place for name, place in network.addresses.items() if name != unknown}
        return "".join(f"{dead} {n}.city.test\n{at} {n}.city.test\n" for n, at in known.items())

    try:
        bootstrap_cluster(cluster)
        use_host_names(cluster)
        hosts.write_text(book(unknown="transport"))
        housing, transport = cluster["housing"], cluster["transport"]
        for each in cluster.departments.values():
            each.start()
        cluster.wait_ready(housing)

        def alarms() -> list[str]:
            found: list[str] = housing.client("operator").get("/v1/status")["alarms"]
            return found

        wait_for(alarms, "an alarm about the peer whose name is unknown")
        (alarm,) = alarms()
        place = f"of transport at transport.city.test:{transport.rpc_port}"
        assert place in alarm and "cannot be resolved" in alarm and "[peers]" in alarm
        hosts.write_text(book())
        cluster.wait_ready(transport)
        wait_for(lambda: not alarms(), "the alarm to end")
        transport.client("steward").post("/v1/datasets", offer("all-are-there"))
    finally:
        cluster.close()
