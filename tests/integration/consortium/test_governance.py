"""Governance through the nodes' HTTP API and the CLI."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
from concordat_client import Client
from support.cluster import Cluster, DemoFailed, Department, build_command, run
from support.in_process_cluster import bootstrap_cluster, get_recovery_key
from support.proposals import admit_department, init_new_department, pass_proposal
from support.write_load import has_converged, offer, verify, wait_for

from integration.consortium.delegates import add_delegate_token

pytestmark = pytest.mark.slow

TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tourism": "Tourism Bureau"}


def concordat(department: Department, *arguments: str) -> str:
    """Run `concordat consortium` as the department's delegate. Raises `DemoFailed` on error."""
    options = ("--url", department.url, "--token", department.tokens["delegate"])
    return run(build_command("concordat", "consortium", *arguments, *options))


def post(department: Department, role: str, path: str, body: object) -> httpx2.Response:
    """Send a JSON request with the department's token for a role."""
    url, headers = department.url + path, {"Authorization": f"Bearer {department.tokens[role]}"}
    return httpx2.post(url, json=body, headers=headers, trust_env=False, verify=False, timeout=60)


def run_write_command(department: Department, *arguments: str) -> dict[str, Any]:
    """Run a command that writes a record, and return its JSON output."""
    answer: dict[str, Any] = json.loads(concordat(department, *arguments, "--format=json"))
    return answer


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("governance"), TITLES)
    try:
        cluster.bootstrap()
        for department in cluster.departments.values():
            add_delegate_token(department)
        cluster.start()
        yield cluster
        wait_for(lambda: has_converged(cluster), "all nodes to agree")
        for department in cluster.departments.values():
            department.stop()
        for department in cluster.departments.values():
            verify(cluster.genesis, department.folder / "data")
    finally:
        cluster.close()


def test_two_of_three_departments_change_setting_through_cli(cluster: Cluster) -> None:
    health, housing = cluster["health"], cluster["housing"]
    arguments = ("propose", "change-setting", "record-skew-ms", "7000", "--reason", "slow clocks")
    proposal = run_write_command(health, *arguments)["record_id"]
    wait_for(lambda: proposal in concordat(housing, "status", "--format=json"), "it to come here")
    shown = json.loads(concordat(housing, "status", proposal[:12], "--format=json"))
    assert (shown["status"], shown["approvals"], shown["needed"]) == ("open", 1, 2)
    assert shown["action"] == {
        "action": "change-setting",
        "name": "record-skew-ms",
        "value": 7000,
    }
    text = concordat(housing, "status")
    assert "open proposals" in text
    assert "voters: 3" in text
    assert "certified" in concordat(housing, "vote", proposal[:12], "yes")
    decided = json.loads(concordat(housing, "status", proposal, "--format=json"))
    assert decided["status"] == "decided"
    known = json.loads(concordat(housing, "status", "--format=json"))
    assert known["consortium"]["settings"]["record-skew-ms"] == 7000
    assert known["proposals"] == []
    assert proposal in concordat(housing, "status", "--all", "--format=json")


def test_refused_ballot_reports_reason_and_remedy(cluster: Cluster) -> None:
    health = cluster["health"]
    arguments = ("propose", "change-setting", "voters-min", "2", "--reason", "smaller")
    proposal = run_write_command(health, *arguments)["record_id"]
    with pytest.raises(DemoFailed, match=r"already-voted.*\n.*what to do"):
        concordat(health, "vote", proposal, "yes")
    with pytest.raises(DemoFailed, match='"code": "already-voted"'):
        concordat(health, "vote", proposal, "yes", "--dry-run", "--format=json")
    concordat(health, "withdraw", proposal)
    with pytest.raises(DemoFailed, match="proposal-closed"):
        concordat(health, "vote", proposal, "no")
    with pytest.raises(DemoFailed, match="no proposal matches"):
        concordat(health, "vote", "00000000", "no")


def test_only_delegates_propose_and_vote(cluster: Cluster) -> None:
    health = cluster["health"]
    body = {"action": {"action": "resume-department", "department": "housing"}, "reason": "x"}
    for role in ("steward", "auditor", "operator", "app"):
        answer = post(health, role, "/v1/proposals", body)
        assert answer.json()["type"] == "urn:concordat:problem:wrong-role"
    answer = post(health, "delegate", "/v1/datasets", {})
    assert answer.json()["type"] == "urn:concordat:problem:wrong-role"
    refused = post(health, "delegate", "/v1/proposals", body)
    assert refused.json()["code"] == "nothing-to-change"


def test_enrolment_proposal_shows_fingerprint(cluster: Cluster, tmp_path: Path) -> None:
    health = cluster["health"]
    shown = run(
        build_command(
            "concordat-node",
            *("init", str(tmp_path / "fisheries"), "--join", str(cluster.genesis)),
            *("--department", "fisheries", "--title", "Fisheries"),
            *("--rpc-address", "127.0.0.1:9"),
        )
    )
    assert "propose admit-department fisheries.enrolment.json" in shown
    enrolment = tmp_path / "fisheries" / "fisheries.enrolment.json"
    assert (tmp_path / "fisheries" / "genesis.json").read_bytes() == cluster.genesis.read_bytes()
    arguments = ("propose", "admit-department", str(enrolment), "--reason", "joins")
    proposal = run_write_command(health, *arguments)["record_id"]
    action = json.loads(concordat(health, "status", proposal, "--format=json"))["action"]
    fingerprint = json.loads(enrolment.read_text())["fingerprint"]
    assert action["enrolment"]["fingerprint"] == fingerprint
    assert fingerprint in shown
    assert "Fingerprint:" in concordat(health, "status", proposal)
    concordat(health, "withdraw", proposal)
    founders = json.loads((health.folder / "health.enrolment.json").read_text())
    body = {"action": {"action": "admit-department", "enrolment": founders}, "reason": "x"}
    answer = post(health, "delegate", "/v1/proposals", body)
    assert answer.json()["code"] == "invalid-enrolment"
    body["action"]["enrolment"]["fingerprint"] = ""
    answer = post(health, "delegate", "/v1/proposals", body)
    assert answer.json()["type"] == "urn:concordat:problem:invalid-request"


def test_record_key_rotates_with_overlap(cluster: Cluster) -> None:
    housing = cluster["housing"]
    config = ("--config", str(housing.folder / "node.toml"))
    run(build_command("concordat-node", "record-key", "new", *config))
    assert "certified" in concordat(housing, "add-key", str(housing.folder / "record-key.json"))
    housing.client("steward").post("/v1/datasets", offer("old-key"))
    housing.stop()
    words = run(build_command("concordat-node", "record-key", "use", *config)).split()
    new, old = words[words.index("restart:") + 1], words[-1]
    housing.start()
    cluster.wait_ready(housing)
    housing.client("steward").post("/v1/datasets", offer("new-key"))
    with pytest.raises(DemoFailed, match="key-in-use"):
        concordat(housing, "revoke-key", new, "--reason", "the wrong one")
    assert "certified" in concordat(housing, "revoke-key", old, "--reason", "rotated")
    [keys] = [
        entry["record_keys"]
        for entry in get_consortium(housing)["departments"]
        if entry["department"] == "housing"
    ]
    assert keys == [new]
    housing.client("steward").post("/v1/datasets", offer("after"))


def test_key_recovery_replaces_all_record_keys(tmp_path: Path) -> None:
    made = Cluster(tmp_path, {"health": "Health Commission", "housing": "Housing Bureau"})
    try:
        bootstrap_cluster(made)
        for department in made.departments.values():
            add_delegate_token(department)
        made.start()
        housing, health = made["housing"], made["health"]
        config = ("--config", str(housing.folder / "node.toml"))
        paper = get_recovery_key("housing").format_for_paper()
        run(build_command("concordat-node", "record-key", "new", "--recover", *config), text=paper)
        file = housing.folder / "record-key.json"
        assert "certified" in concordat(health, "recover-key", str(file))
        key = json.loads(file.read_text())["key"]
        keys = {
            each["department"]: each["record_keys"]
            for each in get_consortium(health)["departments"]
        }
        assert keys["housing"] == [key]
        wait_for(
            lambda: get_consortium(housing)["departments"] == get_consortium(health)["departments"],
            "housing",
        )
        checks = housing.client("operator").get("/v1/status")["checks"]
        [said] = [each for each in checks if each["name"] == "ledger"]
        assert said["state"] == "failed" and "`concordat-node record-key use`" in said["remedy"]
        housing.stop()
        used = run(build_command("concordat-node", "record-key", "use", *config))
        assert "then revoke" not in used, "the recovery did that"
        housing.start()
        made.wait_ready(housing)
        housing.client("steward").post("/v1/datasets", offer("recovered"))
    finally:
        made.close()


def wait_for_leader(cluster: Cluster, other: Department | None = None) -> Department:
    """Wait until a node other than `other` is leader, and return it."""
    found: list[Department] = []

    def leads() -> bool:
        try:
            found.append(cluster.leader())
        except DemoFailed:
            return False
        return found[-1] is not other

    wait_for(leads, "somebody to lead")
    return found[-1]


def get_consortium(department: Department) -> dict[str, Any]:
    """Return the consortium as this department's node sees it."""
    found: dict[str, Any] = department.client("operator").get("/v1/consortium")
    return found


def get_node_id(cluster: Cluster, name: str) -> str:
    found: str = cluster[name].client("operator").get("/v1/status")["node_id"]
    return found


def roles(department: Department) -> dict[str, list[str]]:
    """Return the roles of each department's nodes, as this department's node sees them."""
    return {
        entry["department"]: [node["role"] for node in entry["nodes"]]
        for entry in get_consortium(department)["departments"]
    }


def test_new_department_becomes_voter_and_replaces_leader(
    cluster: Cluster,
) -> None:
    fisheries = init_new_department(cluster, "fisheries")
    fisheries.start()
    admit_department(cluster, fisheries, by=TITLES)
    cluster.wait_ready(fisheries)
    wait_for(lambda: has_converged(cluster), "the fisheries to have everything")
    assert roles(fisheries)["fisheries"] == ["learner"]

    leader = wait_for_leader(cluster)
    leaves, joins = get_node_id(cluster, leader.name), get_node_id(cluster, "fisheries")
    pass_proposal(cluster, by=TITLES, action="change-voters", joining=[joins], leaving=[leaves])
    wait_for(
        lambda: (
            roles(fisheries)
            == {name: ["learner" if name == leader.name else "voter"] for name in roles(fisheries)}
            and not get_consortium(fisheries)["incoming"]
        ),
        "the voters to be others",
    )
    wait_for_leader(cluster, leader)
    written = fisheries.client("steward").post("/v1/datasets", offer("catches"))
    with Client(fisheries.url, fisheries.tokens["steward"], genesis=cluster.genesis) as app:
        app.prove_record(written["record_id"])  # verified against the voters that the node reports
    wait_for(lambda: has_converged(cluster), "all nodes to agree")

    leader.kill()
    fisheries.client("steward").post("/v1/datasets", offer("boats"))
    leader.start()
    cluster.wait_ready(leader)
    staying = [name for name in cluster.departments if name != leader.name]
    pass_proposal(cluster, by=staying, action="retire-node", node_id=leaves)
    leader.stop()
    for client in leader.clients.values():
        client.close()
    del cluster.departments[leader.name]
    fisheries.client("steward").post("/v1/datasets", offer("ports"))
    audit = ("audit", "verify", str(leader.folder / "data"), "--genesis", str(cluster.genesis))
    assert "the voters changed 2 times" in run(build_command("concordat", *audit, "--no-state"))
