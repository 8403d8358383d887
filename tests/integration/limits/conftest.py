"""A node under caps, and a file that no command can read whole."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from support.capped import get_launcher
from support.cluster import Cluster, Department
from support.in_process_cluster import bootstrap_cluster


@pytest.fixture(scope="package")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Department]:
    with closing(Cluster(tmp_path_factory.mktemp("limits"), {"housing": "Housing"})) as cluster:
        bootstrap_cluster(cluster)
        cluster["housing"].launcher = get_launcher(cpu_s=60)
        cluster.start()
        yield cluster["housing"]


@pytest.fixture(scope="package")
def huge(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide a private, sparse file of 64 GiB."""
    path = tmp_path_factory.mktemp("huge") / "huge.json"
    path.touch(0o600)
    with path.open("r+b") as file:
        file.truncate(2**36)
    return path
