"""The demo's node cluster."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from demo.cluster import Cluster, DemoFailed, Department, free_ports
from support.ports import partition_ports


@pytest.fixture
def ports(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Restrict `free_ports` to twenty ports."""
    ports = free_ports(20)
    monkeypatch.setenv("DEMO_PORTS", f"{ports[0]}-{ports[-1]}")
    return ports


def test_port_is_not_returned_again_while_its_server_has_yet_to_start(ports: list[int]) -> None:
    found = [port for count in (5, 3, 3, 2, 1, 1, 1) for port in free_ports(count)]
    assert len(set(found)) == len(found)
    assert set(found) <= set(ports)


def test_ports_in_use_are_skipped(ports: list[int]) -> None:
    with socket.create_server(("127.0.0.1", ports[9])):
        assert free_ports(10) == free_ports(10) == ports[10:]
        with pytest.raises(DemoFailed, match="11 consecutive free ports"):
            free_ports(11)


def test_subprocess_keeps_to_the_ports_of_its_worker(ports: list[int], project: Path) -> None:
    partition_ports(1, 4)
    output = subprocess.check_output(
        [sys.executable, "-c", "from demo.cluster import free_ports; print(free_ports(5))"],
        env=os.environ | {"PYTHONPATH": str(project / "examples")},
        text=True,
    )
    assert output.strip() == str(ports[5:10])


@pytest.mark.slow
def test_failure_shows_the_error_of_a_node_that_cannot_start(tmp_path: Path) -> None:
    node = Department("health", tmp_path, 8400, 7400)
    assert node.read_first_error() == []
    (tmp_path / "node.toml").write_text("[node")
    node.start()
    assert node.process is not None and node.process.wait() != 0
    assert "node.toml" in "".join(node.read_first_error())


def test_failure_names_a_node_that_was_killed(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, {"health": "Health Commission"})
    node = cluster["health"]
    node.folder.mkdir()
    (node.folder / "node.log").write_text(f"ready {node.url}\n")
    node.process = subprocess.Popen(["sleep", "60"])
    node.process.kill()
    node.process.wait()
    cluster.close()
    assert cluster.describe_failure().startswith("health: the node was killed by signal 9\n")
