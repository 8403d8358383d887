"""Three nodes on separate hosts, bootstrapped once per module and restarted for each test."""

from collections.abc import Iterator

import pytest
from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster

from system.faults.network import Network, assign_hosts, temporary_network

TITLES = {"housing": "Housing Bureau", "tourism": "Tourism Bureau", "transport": "Transport Bureau"}


@pytest.fixture(scope="module")
def three_hosts() -> Iterator[Network]:
    """Hosts shared by all tests of a module."""
    yield from temporary_network(list(TITLES))


@pytest.fixture(scope="module")
def bootstrapped(
    three_hosts: Network, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """A bootstrapped consortium whose nodes are not running."""
    cluster = Cluster(tmp_path_factory.mktemp("three"), TITLES)
    assign_hosts(three_hosts, cluster)
    try:
        bootstrap_cluster(cluster)
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def network(three_hosts: Network) -> Iterator[Network]:
    """The network, healed before and after the test."""
    three_hosts.heal()
    yield three_hosts
    three_hosts.heal()


@pytest.fixture
def cluster(network: Network, bootstrapped: Cluster) -> Iterator[Cluster]:
    """The running consortium. Its ledger retains the writes of earlier tests."""
    bootstrapped.start()
    yield bootstrapped
    for department in bootstrapped.departments.values():
        department.stop()
