"""Client histories are linearizable under network, process and disk faults."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import TITLES, Cluster
from support.in_process_cluster import bootstrap_cluster
from support.requirements import needs_tool

from system.faults.network import Network, assign_hosts, temporary_network
from system.histories.recording import record_run, verdict

UNKNOWN_PERCENT_MAX = 10


@pytest.fixture
def network() -> Iterator[Network]:
    needs_tool("strace")
    yield from temporary_network(list(TITLES))


@pytest.fixture
def cluster(network: Network, tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path / "cluster", TITLES)
    made.folder.mkdir()
    assign_hosts(network, made)
    try:
        bootstrap_cluster(made)
        made.start()
        yield made
    finally:
        made.close()


@pytest.mark.faults
@pytest.mark.timeout(0 if "OPERATIONS" in os.environ else 600)
def test_history_under_faults_is_linearizable(
    network: Network, cluster: Cluster, tmp_path: Path
) -> None:
    """Set OPERATIONS, FAULTS and SEED for a longer run, and FOLDER for the output directory."""
    folder = Path(os.environ.get("FOLDER", tmp_path))
    figures = record_run(
        network,
        cluster,
        folder,
        operations=int(os.environ.get("OPERATIONS", "500")),
        faults=int(os.environ.get("FAULTS", "6")),
        seed=int(os.environ.get("SEED", "1")),
    )
    (folder / "figures.json").write_text(json.dumps(figures, indent=2) + "\n", encoding="utf-8")
    print(json.dumps(figures, indent=2))
    assert verdict(folder) == []
    assert figures["unknown percent"] < UNKNOWN_PERCENT_MAX
