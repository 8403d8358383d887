"""Peers are reachable by host names that have a dead address, or only IPv6 addresses."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.write_load import offer, wait_for

from node.admin.init import init_node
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


def test_cluster_forms_when_host_names_have_only_ipv6_addresses(
    network: Network, hosts: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def init_with_default_listener(folder: Path, **options: Any) -> Any:
        port = options.pop("rpc_listen").rpartition(":")[2]
        return init_node(folder, **options | {"rpc_address": f"{folder.name}.city.test:{port}"})

    monkeypatch.setattr("support.in_process_cluster.init_node", init_with_default_listener)
    hosts.write_text("".join(f"::1 {name}.city.test\n" for name in TITLES))
    cluster = Cluster(tmp_path, TITLES)
    assign_hosts(network, cluster)
    for each in cluster.departments.values():  # the switch carries only IPv4, so they share a host
        each.host, each.launcher = cluster["housing"].host, cluster["housing"].launcher
    try:
        bootstrap_cluster(cluster)
        for each in cluster.departments.values():
            each.start()
        for each in cluster.departments.values():
            cluster.wait_ready(each)
        cluster["transport"].client("steward").post("/v1/datasets", offer("all-are-there"))
    finally:
        cluster.close()
