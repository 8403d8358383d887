"""A node that cannot write its log keeps running, reconnects to peers and reports the loss."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.cluster import Cluster, Department, build_command
from support.in_process_cluster import bootstrap_cluster
from support.requirements import needs_root, needs_tool
from support.write_load import offer, wait_for

pytestmark = pytest.mark.faults

TITLES = {"housing": "Housing Bureau", "tourism": "Tourism Bureau", "transport": "Transport Bureau"}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path, TITLES)
    try:
        bootstrap_cluster(made)
        yield made
    finally:
        made.close()


def is_fully_connected(department: Department) -> bool:
    """Return whether a node is connected to all other nodes."""
    peers = department.client("operator").get("/v1/status")["peers"]
    return all(peer["connected"] for peer in peers)


def restart_others(cluster: Cluster, victim: Department) -> None:
    """Restart the other nodes as in a rolling upgrade. The victim must reconnect to each."""
    for each in cluster.departments.values():
        if each is not victim:
            each.stop()
            each.start()
            cluster.wait_ready(each)
            wait_for(
                lambda: is_fully_connected(victim), "the node without a log to reach its peer again"
            )
    victim.client("steward").post("/v1/datasets", offer("written-without-a-log"))


@pytest.mark.timeout(300)
def test_full_log_disk_only_loses_log_lines(cluster: Cluster) -> None:
    needs_root()
    needs_tool("mount", "umount")
    victim = cluster["tourism"]
    folder = cluster.folder / "log"
    folder.mkdir()
    log, other = folder / "node.log", folder / "other"
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", str(folder)], check=True)
    try:
        victim.launcher = ("sh", "-c", f'exec "$@" 2>>{log}', "sh")
        cluster.start()
        for path in (other, log):
            with path.open("ab", 0) as file, pytest.raises(OSError, match="No space left"):
                while True:
                    file.write(b"x")
        restart_others(cluster, victim)
        other.unlink()
        wait_for(lambda: "log lines were dropped" in log.read_text(), "the count of lost lines")
    finally:
        cluster.close()
        subprocess.run(["umount", str(folder)], check=True)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("reader", ["ends", "stalls"])
def test_unread_log_pipe_does_not_block_node(cluster: Cluster, reader: str) -> None:
    victim = cluster["tourism"]
    heard, said = os.pipe()
    victim.process = subprocess.Popen(
        build_command("concordat-node", "run", "--config", str(victim.folder / "node.toml")),
        stdout=said,
        stderr=said,
        start_new_session=True,
    )
    try:
        cluster.start()
        if reader == "ends":
            os.close(heard)
        else:
            os.set_blocking(said, False)
            with pytest.raises(BlockingIOError):
                while True:
                    os.write(said, b"x" * 512)
            os.set_blocking(said, True)
        restart_others(cluster, victim)
        victim.stop()
    finally:
        os.close(said)
        if reader == "stalls":
            os.close(heard)
