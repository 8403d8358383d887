"""With a full, failing or slow disk, a node reports the fault and exits or gives up leadership."""

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest
from support.cluster import Cluster, Department, build_command
from support.in_process_cluster import bootstrap_cluster
from support.requirements import needs_root, needs_tool
from support.write_load import WriteLoad, assert_consistent, offer, record_ids, verify, wait_for

from cli.output import CommandError
from system.faults.injection import inject_fault, kill_traced, start_traced

pytestmark = pytest.mark.faults

TITLES = {"housing": "Housing Bureau", "tourism": "Tourism Bureau", "transport": "Transport Bureau"}
PURPOSE = "dpv:ResearchAndDevelopment"
TMPFS_BYTES = 2 * 1024 * 1024


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path, TITLES)
    try:
        bootstrap_cluster(made)
        yield made
    finally:
        made.close()


def read_log(department: Department) -> str:
    return (department.folder / "node.log").read_text(encoding="utf-8")


def has_exited(department: Department) -> bool:
    return department.process is not None and department.process.poll() is not None


@pytest.mark.timeout(300)
def test_full_disk_stops_node_with_clear_error_and_cluster_continues(
    cluster: Cluster,
) -> None:
    needs_root()
    needs_tool("mount", "umount")
    victim = cluster["tourism"]
    data = victim.folder / "data"
    data.mkdir()
    mounted = ["mount", "-t", "tmpfs", "-o", f"size={TMPFS_BYTES}", "tmpfs", str(data)]
    subprocess.run(mounted, check=True)
    load = WriteLoad(cluster, clients=6)
    try:
        cluster.start()
        load.start()
        wait_for(lambda: has_exited(victim), "the node on the full disk to end")
        load.wait_for_more(20)
        load.stop()
        assert victim.process is not None and victim.process.returncode == 1
        assert "No space left on device" in read_log(victim)
        assert "Free disk space or replace the disk" in read_log(victim)
        subprocess.run(["mount", "-o", f"remount,size={1 << 30}", str(data)], check=True)
        victim.process = None
        victim.start()
        cluster.wait_ready(victim)
        assert_consistent(cluster, load.acknowledged)
    finally:
        load.close()
        victim.stop()
        subprocess.run(["umount", str(data)], check=True)


@pytest.mark.timeout(300)
def test_failed_fsync_stops_node_and_is_not_retried(cluster: Cluster) -> None:
    """R42. A node continues after a failed write."""
    needs_tool("strace")
    victim = cluster["tourism"]
    tracer = start_traced(
        victim, "-e", "trace=fdatasync,fsync", "-e", "inject=fdatasync,fsync:error=EIO:when=12"
    )
    load = WriteLoad(cluster, clients=6)
    try:
        cluster["housing"].start()
        cluster["transport"].start()
        cluster.wait_ready(cluster["housing"])
        cluster.wait_ready(cluster["transport"])
        load.start()
        wait_for(lambda: has_exited(victim), "the node whose sync failed to end")
        load.wait_for_more(20)
        load.stop()
        assert "Input/output error" in read_log(victim)
        victim.process = None
        victim.start()
        cluster.wait_ready(victim)
        assert_consistent(cluster, load.acknowledged)
    finally:
        kill_traced(tracer)
        load.close()


@pytest.mark.timeout(300)
def test_leader_with_stalled_disk_steps_down(cluster: Cluster) -> None:
    needs_tool("strace")
    cluster.start()
    slow = cluster.leader()
    load = WriteLoad(cluster, clients=6)

    def others_lead() -> bool:
        status = cluster[next(n for n in TITLES if cluster[n] is not slow)]
        leader = status.client("operator").get("/v1/status")["leader"]
        own = slow.client("operator").get("/v1/status")["node_id"]
        return leader is not None and leader != own

    try:
        with inject_fault(slow, "inject=fdatasync,fsync:delay_enter=5000000"):
            load.start()
            wait_for(others_lead, "another node to lead")
            load.wait_for_more(20)
        load.stop()
    finally:
        load.close()
    assert_consistent(cluster, load.acknowledged)


def test_store_in_use_is_rejected(cluster: Cluster) -> None:
    cluster.start()
    node = cluster["housing"]
    config = (node.folder / "node.toml").read_text()
    second = node.folder / "second.toml"
    second.write_text(config.replace(f":{node.http_port}", ":0"))
    twice = subprocess.run(
        build_command("concordat-node", "run", "--config", str(second)),
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert twice.returncode == 1
    assert "is in use by another process" in twice.stderr


@pytest.mark.timeout(300)
def test_node_with_restored_store_does_not_participate_and_cluster_continues(
    cluster: Cluster,
) -> None:
    cluster.start()
    node = cluster["housing"]
    # A ready node may not have its first certificate yet, and an audit requires one.
    wait_for(lambda: node.client("operator").get("/v1/status")["certified_height"], "a certificate")
    node.stop()
    backup = node.folder / "backup"
    subprocess.run(["cp", "-a", str(node.folder / "data"), str(backup)], check=True)
    node.start()
    cluster.wait_ready(node)
    load = WriteLoad(cluster, clients=3)
    try:
        load.start()
        load.wait_for_more(10)
        load.stop()
        node.stop()
        subprocess.run(["rm", "-r", str(node.folder / "data")], check=True)
        backup.rename(node.folder / "data")
        node.start()
        wait_for(
            lambda: get_replica_status(node) == "rolled-back", "the node to notice its old store"
        )
        others = ["tourism", "transport"]
        written = [
            cluster[name]
            .client("steward")
            .post("/v1/datasets", offer(f"after-{name}"))["record_id"]
            for name in others
        ]
        assert all(set(written) <= set(record_ids(cluster[name])) for name in others)
        assert get_replica_status(node) == "rolled-back"
    finally:
        load.close()
    for department in cluster.departments.values():
        department.stop()
        verify(cluster.genesis, department.folder / "data")


def get_replica_status(department: Department) -> str:
    """Return the replica status, or an empty string while it is unreachable."""
    try:
        answer = httpx2.get(f"{department.url}/readyz", trust_env=False, verify=False)
    except httpx2.HTTPError:
        return ""
    return str(answer.json().get("replica_status", ""))


def start_with_grant(cluster: Cluster) -> str:
    """Start the cluster and approve a grant for housing on tourism's dataset of people."""
    provider = cluster["tourism"]
    rows = "".join(f"SYN-{number:06},Person {number}\n" for number in range(2_000))
    (provider.folder / "people.csv").write_text(f"id_number,name\n{rows}", encoding="utf-8")
    cluster.add_source("tourism", {"kind": "csv", "dataset": "people", "path": "people.csv"})
    cluster.start()
    fields = [{"name": name, "type": "text", "meaning": name} for name in ("id_number", "name")]
    provider.client("steward").post(
        "/v1/datasets",
        offer("people")
        | {"fields": fields, "subject_field": "id_number", "subject_kinds": {"id_number": "local"}},
    )
    now_ms = time.time_ns() // 1_000_000
    wanted = {
        "provider": "tourism",
        "dataset": "people",
        "fields": ["id_number", "name"],
        "purpose": PURPOSE,
        "legal_basis": "dpv:PublicInterest",
        "applications": ["demo-app"],
        "valid_from_ms": now_ms - 1_000,
        "valid_until_ms": now_ms + 86_400_000,
    }
    grant: str = cluster["housing"].client("steward").post("/v1/grants", wanted)["record_id"]
    provider.client("steward").post(f"/v1/grants/{grant}/approve?version=1")
    return grant


def request_new_subjects(cluster: Cluster, grant: str, number: int) -> None:
    """Request data on twenty new data subjects as the housing bureau."""
    people = [f"SYN-{each:06}" for each in range(20 * number, 20 * number + 20)]
    query = {"where": {"id_number": {"in": people}}}
    wanted = {"grant_id": grant, "purpose": PURPOSE, "case": "A-1", "query": query}
    cluster["housing"].client("app").post("/v1/exchanges", wanted)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("side", ["tourism", "housing"], ids=["provider", "consumer"])
def test_full_spool_disk_refuses_exchanges_without_corruption(cluster: Cluster, side: str) -> None:
    needs_root()
    needs_tool("mount", "umount")
    victim = cluster[side]
    spool = victim.folder / "spool"
    spool.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", str(spool)], check=True)
    try:
        grant = start_with_grant(cluster)
        request_new_subjects(cluster, grant, 0)
        other = spool / "other"
        with other.open("wb", 0) as file, pytest.raises(OSError, match="No space left"):
            while True:
                file.write(bytes(4096))
        with pytest.raises(CommandError, match="disk-unavailable"):
            for number in range(1, 60):
                request_new_subjects(cluster, grant, number)
        (alarm,) = victim.client("operator").get("/v1/status")["alarms"]
        assert str(spool) in alarm and "Free disk space" in alarm
        other.unlink()
        for number in range(60, 70):
            request_new_subjects(cluster, grant, number)
        assert victim.client("operator").get("/v1/status")["alarms"] == []
        victim.stop()
        victim.start()
        cluster.wait_ready(victim)
        request_new_subjects(cluster, grant, 70)
    finally:
        cluster.close()
        subprocess.run(["umount", str(spool)], check=True)
