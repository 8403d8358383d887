"""Real nodes behind the trimmed log, with a lost disk, and under two protocol versions."""

import json
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
from demo.cluster import Cluster, DemoFailed, Department, program, run
from faults.load import offer, settled, verify, wait_for
from support.in_process_cluster import found_here, recovery_of

pytestmark = pytest.mark.slow

TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tourism": "Tourism Bureau"}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    made = Cluster(tmp_path, TITLES)
    try:
        found_here(made)
        yield made
    finally:
        made.close()


def configure(department: Department, section: str, line: str) -> None:
    path = department.folder / "node.toml"
    text = path.read_text()
    if f"[{section}]\n" in text:
        text = text.replace(f"[{section}]\n", f"[{section}]\n{line}\n")
    else:
        text += f"\n[{section}]\n{line}\n"
    path.write_text(text)


def ready(department: Department) -> dict[str, Any]:
    try:
        answer: dict[str, Any] = httpx2.get(
            f"{department.url}/readyz", trust_env=False, verify=False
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


def misses_nobody(department: Department) -> bool:
    found = status(department)
    [peers] = [check for check in found["checks"] if check["name"] == "peers"]
    return peers["state"] == "ok" and "peer-unreachable" not in str(found["alarms"])


def stop_and_verify(cluster: Cluster) -> None:
    wait_for(lambda: settled(cluster), "all nodes to agree")
    for department in cluster.departments.values():
        department.stop()
    for department in cluster.departments.values():
        verify(cluster.genesis, department.folder / "data")


def delegate(department: Department) -> str:
    made = run(
        program(
            "concordat-node",
            *("token", "add", "delegate", "--role", "delegate", "--days", "1"),
            *("--config", str(department.folder / "node.toml")),
        )
    )
    return made.strip()


def govern(department: Department, token: str, *arguments: str) -> dict[str, Any]:
    options = ("--url", department.url, "--token", token, "--json")
    answer: dict[str, Any] = json.loads(
        run(program("concordat", "consortium", *arguments, *options))
    )
    return answer


def test_a_node_down_past_the_trimmed_log_catches_up_and_a_lost_disk_comes_back_as_a_new_node(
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
    wait_for(lambda: settled(cluster), "the node that was down to catch up")
    first = (housing.folder / "node.log").read_text()
    assert "the node stops" not in first

    tokens = {name: delegate(cluster[name]) for name in ("health", "tourism")}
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
    run(program("concordat-node", "replace-identity", "--force", "--config", config))
    housing.start()
    wait_for(
        lambda: "admitted" in str(ready(housing).get("not_ready_reason")), "the new node to wait"
    )
    [peers] = [check for check in status(housing)["checks"] if check["name"] == "peers"]
    assert "housing at" not in peers["text"], "it takes that node's place"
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
        lambda: settled(cluster) and new in str(health.client("operator").get("/v1/consortium")),
        "the new node to have everything",
    )
    for department in (health, tourism):
        wait_for(lambda each=department: misses_nobody(each), "the old node to be forgotten")
    tourism.kill()
    write(housing, range(100, 103))
    tourism.start()
    cluster.wait_ready(tourism)
    stop_and_verify(cluster)


def test_two_protocol_versions_agree_and_a_leader_that_is_stopped_hands_over(
    cluster: Cluster,
) -> None:
    old = cluster["tourism"]
    configure(old, "rpc", "protocol_version = 1")
    cluster.start()
    for place, name in enumerate(TITLES):
        write(cluster[name], range(10 * place, 10 * place + 4))
    wait_for(lambda: settled(cluster), "both versions to agree")
    old.stop()
    path = old.folder / "node.toml"
    path.write_text(path.read_text().replace("protocol_version = 1\n", ""))
    old.start()
    cluster.wait_ready(old)
    write(old, range(60, 62))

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


def test_a_department_moves_its_node_to_another_address(cluster: Cluster) -> None:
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


def test_a_node_hands_over_its_work_before_maintenance(cluster: Cluster) -> None:
    cluster.start()
    leader = cluster.leader()
    config = ("--config", str(leader.folder / "node.toml"))
    said = run(program("concordat-node", "maintenance", "on", *config))
    assert "is drained" in said and cluster.leader() is not leader
    assert "maintenance off" in str(ready(leader)["not_ready_reason"])
    assert ready(cluster.leader())["ready"]
    write(leader, range(1))
    run(program("concordat-node", "maintenance", "off", *config))
    wait_for(lambda: bool(ready(leader)["ready"]), "the node to serve again")
    leader.stop()
    with pytest.raises(DemoFailed, match="A stopped node does not need to be drained"):
        run(program("concordat-node", "maintenance", "on", *config))


def test_new_nodes_hear_of_their_admission_after_all_nodes_of_the_genesis_were_replaced(
    cluster: Cluster, tmp_path: Path
) -> None:
    """The last one is restored from a backup, the others keep all but keys and ledger."""
    cluster.start()
    health, housing, tourism = (cluster[name] for name in TITLES)
    tokens = {name: delegate(cluster[name]) for name in TITLES}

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
        run(program("concordat-node", "replace-identity", "--force", "--config", config))
        replace(lost, *others)
    file, new = str(tmp_path / "tourism.backup"), tmp_path / "new"
    run(program("concordat-node", "backup", file, "--config", str(tourism.folder / "node.toml")))
    tourism.stop()
    subprocess.run(
        program("concordat-node", "restore", file, str(new)),
        input=recovery_of("tourism").format_for_paper().encode(),
        check=True,
    )
    tourism.folder = new
    replace(tourism, health, housing)
