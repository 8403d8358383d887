"""Node lifecycle in a real cluster: catching up, replacement, relocation and mixed protocols."""

import json
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
from support.cluster import Cluster, DemoFailed, Department, build_command, run
from support.in_process_cluster import bootstrap_cluster, get_recovery_key
from support.write_load import has_converged, offer, verify, wait_for

pytestmark = pytest.mark.slow

TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tourism": "Tourism Bureau"}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, TITLES)
    try:
        bootstrap_cluster(cluster)
        yield cluster
    finally:
        cluster.close()


def configure(department: Department, section: str, line: str) -> None:
    path = department.folder / "node.toml"
    text = path.read_text()
    if f"[{section}]\n" in text:
        text = text.replace(f"[{section}]\n", f"[{section}]\n{line}\n")
    else:
        text += f"\n[{section}]\n{line}\n"
    path.write_text(text)


def get_readiness(department: Department) -> dict[str, Any]:
    try:
        answer: dict[str, Any] = httpx2.get(
            f"{department.url}/readyz", trust_env=False, verify=False, timeout=60
        ).json()
    except httpx2.HTTPError:
        return {}
    return answer


def write(department: Department, numbers: range) -> None:
    for number in numbers:
        department.client("steward").post("/v1/datasets", offer(f"d-{number}"))


def status(department: Department) -> dict[str, Any]:
    found: dict[str, Any] = department.client("operator").get("/v1/status")
    return found


def reaches_all_peers(department: Department) -> bool:
    found = status(department)
    [peers] = [check for check in found["checks"] if check["name"] == "peers"]
    return peers["state"] == "ok" and "peer-unreachable" not in str(found["alarms"])


def stop_and_verify(cluster: Cluster) -> None:
    wait_for(lambda: has_converged(cluster), "all nodes to agree")
    for department in cluster.departments.values():
        department.stop()
    for department in cluster.departments.values():
        verify(cluster.genesis, department.folder / "data")


def govern(department: Department, token: str, *arguments: str) -> dict[str, Any]:
    options = ("--url", department.url, "--token", token, "--format=json")
    answer: dict[str, Any] = json.loads(
        run(build_command("concordat", "consortium", *arguments, *options))
    )
    return answer


def test_node_catches_up_past_compacted_log_and_is_replaced_after_disk_loss(
    cluster: Cluster,
) -> None:
    for department in cluster.departments.values():
        configure(department, "limits", "log_entries_retained = 10")
    cluster.start()
    health, housing, tourism = (cluster[name] for name in TITLES)
    write(health, range(3))
    housing.kill()
    write(health, range(10, 50))
    housing.start()
    cluster.wait_ready(housing)
    wait_for(lambda: has_converged(cluster), "the node that was down to catch up")
    first = (housing.folder / "node.log").read_text()
    assert "fatal error" not in first

    tokens = {name: cluster[name].tokens["delegate"] for name in ("health", "tourism")}
    housing.stop()
    shutil.rmtree(housing.folder / "data")
    housing.start()
    assert housing.process is not None and housing.process.wait(60) == 1
    log = (housing.folder / "node.log").read_text(encoding="utf-8")
    assert "mounted" in log and "replace-identity --force" in log
    write(health, range(60, 62))
    housing.stop()
    shutil.rmtree(housing.folder / "keys")
    config = str(housing.folder / "node.toml")
    run(build_command("concordat-node", "replace-identity", "--force", "--config", config))
    housing.start()
    wait_for(
        lambda: "admitted" in str(get_readiness(housing).get("not_ready_reason")),
        "the new node to wait",
    )
    [peers] = [check for check in status(housing)["checks"] if check["name"] == "peers"]
    assert "housing at" not in peers["text"], "it replaces that node"
    proposed = govern(
        health,
        tokens["health"],
        *("propose", "replace-node", "housing", str(housing.folder / "housing.enrolment.json")),
        *("--votes", "--reason", "its disk was lost"),
    )
    govern(tourism, tokens["tourism"], "vote", proposed["record_id"], "yes")
    cluster.wait_ready(housing)
    new = status(housing)["node_id"]
    wait_for(
        lambda: (
            has_converged(cluster) and new in str(health.client("operator").get("/v1/consortium"))
        ),
        "the new node to have everything",
    )
    for department in (health, tourism):
        wait_for(lambda each=department: reaches_all_peers(each), "the old node to be forgotten")
    tourism.kill()
    write(housing, range(100, 103))
    tourism.start()
    cluster.wait_ready(tourism)
    stop_and_verify(cluster)


def test_stopping_leader_transfers_leadership(cluster: Cluster) -> None:
    cluster.start()
    for index, name in enumerate(TITLES):
        write(cluster[name], range(10 * index, 10 * index + 4))
    wait_for(lambda: has_converged(cluster), "the nodes to agree")

    leader = cluster.leader()
    others = [each for each in cluster.departments.values() if each is not leader]
    term = status(others[0])["term"]
    assert leader.process is not None
    leader.process.send_signal(signal.SIGTERM)
    leader.process.wait(20)
    leader.process = None
    wait_for(
        lambda: any(status(each)["role"] == "leader" for each in others), "another node to lead"
    )
    assert status(others[0])["term"] > term
    write(others[0], range(70, 72))
    leader.start()
    cluster.wait_ready(leader)
    stop_and_verify(cluster)


def test_department_moves_node_to_new_address(cluster: Cluster) -> None:
    cluster.start()
    housing = cluster["housing"]
    housing.stop()
    moved = f"127.0.0.1:{cluster.spare_ports[0]}"
    path = housing.folder / "node.toml"
    text = path.read_text().replace(
        f'listen = "127.0.0.1:{housing.rpc_port}"', f'listen = "{moved}"'
    )
    path.write_text(text)
    configure(housing, "rpc", f'address = "{moved}"')
    housing.start()
    cluster.wait_ready(housing)
    for department in cluster.departments.values():
        client = department.client("operator")
        wait_for(lambda each=client: moved in str(each.get("/v1/consortium")), "the new address")
    housing.kill()
    housing.start()
    cluster.wait_ready(housing)
    write(housing, range(2))
    stop_and_verify(cluster)


def test_maintenance_mode_drains_node(cluster: Cluster) -> None:
    cluster.start()
    leader = cluster.leader()
    config = ("--config", str(leader.folder / "node.toml"))
    output = run(build_command("concordat-node", "maintenance", "on", *config))
    assert "is drained" in output and cluster.leader() is not leader
    assert "maintenance off" in str(get_readiness(leader)["not_ready_reason"])
    others = [each for each in cluster.departments.values() if each is not leader]
    wait_for(lambda: all(get_readiness(each)["ready"] for each in others), "the others to be ready")
    write(leader, range(1))
    run(build_command("concordat-node", "maintenance", "off", *config))
    wait_for(lambda: bool(get_readiness(leader)["ready"]), "the node to serve again")
    leader.stop()
    with pytest.raises(DemoFailed, match="A stopped node does not need to be drained"):
        run(build_command("concordat-node", "maintenance", "on", *config))


def test_new_nodes_learn_of_admission_after_all_genesis_nodes_are_replaced(
    cluster: Cluster, tmp_path: Path
) -> None:
    """The last node is restored from a backup; the others lose only their keys and ledger."""
    cluster.start()
    health, housing, tourism = (cluster[name] for name in TITLES)
    tokens = {name: cluster[name].tokens["delegate"] for name in TITLES}

    def replace(lost: Department, proposer: Department, voter: Department) -> None:
        lost.start()
        enrolment = str(lost.folder / f"{lost.name}.enrolment.json")
        proposed = govern(
            proposer,
            tokens[proposer.name],
            *("propose", "replace-node", lost.name, enrolment, "--votes", "--reason", "a test"),
        )
        govern(voter, tokens[voter.name], "vote", proposed["record_id"], "yes")
        cluster.wait_ready(lost)
        present, noted = str(status(proposer)["node_id"]), lost.folder / "spool" / "members.json"
        wait_for(lambda: noted.exists() and present in noted.read_text(), "the members' addresses")

    for lost, *others in (
        (health, housing, tourism),
        (housing, tourism, health),
        (tourism, health, housing),
    ):
        lost.stop()
        config = str(lost.folder / "node.toml")
        run(build_command("concordat-node", "replace-identity", "--force", "--config", config))
        replace(lost, *others)
    file, new = str(tmp_path / "tourism.backup"), tmp_path / "new"
    run(
        build_command(
            "concordat-node", "backup", file, "--config", str(tourism.folder / "node.toml")
        )
    )
    tourism.stop()
    subprocess.run(
        build_command("concordat-node", "restore", file, str(new), "--no-ledger-copy"),
        input=get_recovery_key("tourism").format_for_paper().encode(),
        check=True,
    )
    tourism.folder = new
    replace(tourism, health, housing)
