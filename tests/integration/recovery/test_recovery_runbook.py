"""Runs the recovery procedures in docs/guides/recovery.md.

Each test is named after its section. With `-rP`, it prints the time from the first command until
the node accepts writes again.
"""

import os
import re
import shlex
import shutil
import signal
import sqlite3
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import httpx2
import pytest
from support import event_loop
from support.cluster import Cluster, build_command
from support.in_process_cluster import bootstrap_cluster, get_recovery_key
from support.runbook_commands import page_line, page_section
from support.write_load import has_converged, offer, verify, wait_for

from cli.output import CommandError
from node.admin.doctor.running_node import check_running_node
from node.config import load_config

pytestmark = pytest.mark.slow

TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tourism": "Tourism Bureau"}
PURPOSE = "dpv:RequestedServiceProvision"


@contextmanager
def timed_recovery(commands: list[str]) -> Iterator[list[str]]:
    """Yield a procedure's commands, and print how long the recovery took."""
    started_s = time.monotonic()
    yield commands
    print(f"recovered after {time.monotonic() - started_s:.1f} s")


class RunbookCluster:
    """Three real nodes. Housing has read a health dataset and made a backup before each loss."""

    def __init__(self, folder: Path) -> None:
        self.cluster = Cluster(folder, TITLES)
        bootstrap_cluster(self.cluster)
        self.housing, self.health = self.cluster["housing"], self.cluster["health"]
        self.backup = folder / "housing.backup"

    def run(self, commands: list[str]) -> str:
        """Run commands in housing's directory, with health's node as the API endpoint."""
        output = ""
        for command in commands:
            command_line = command.replace("housing.backup", str(self.backup))
            name, *arguments = shlex.split(command_line)
            done = subprocess.run(
                build_command(name, *arguments),
                cwd=self.housing.folder,
                env=os.environ
                | {"CONCORDAT_URL": self.health.url}
                | {"CONCORDAT_TOKEN": self.health.tokens["delegate"]},
                input=get_recovery_key("housing").format_for_paper(),
                capture_output=True,
                text=True,
                check=False,
            )
            assert done.returncode == 0, f"{command}: {done.stderr}"
            output += done.stdout
        return output

    def run_at(self, department: str, command: str, typed: str = "") -> str:
        """Run a command on a department's server, with the login that was saved there."""
        folder = self.cluster[department].folder
        done = subprocess.run(
            build_command(*shlex.split(command)),
            cwd=folder,
            env=os.environ | {"CONCORDAT_CONFIG_DIR": str(folder / "logins")},
            input=typed,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def admit_new_node(self) -> None:
        """Start housing's new node, propose its admission as documented, and cast one ballot."""
        self.housing.start()
        self.run([page_line("concordat consortium propose replace-node")])
        delegate = self.cluster["tourism"].client("delegate")
        [proposal] = self.health.client("delegate").get("/v1/proposals", status="open")["items"]
        path = f"/v1/proposals/{proposal['proposal_id']}"

        def voted() -> bool:
            try:
                delegate.post(f"{path}/ballot", {"approves": True})
            except CommandError:
                return False
            return True

        wait_for(voted, "the proposal to come to tourism")
        self.assert_recovered()

    def assert_recovered(self) -> None:
        """Wait until housing's node is ready, then check that it can write and open its receipt."""
        self.cluster.wait_ready(self.housing)
        name = f"d-{time.time_ns()}"
        self.housing.client("steward").post("/v1/datasets", offer(name))
        found = self.housing.client("auditor").get(
            "/v1/exchanges", case="A-17", reason="a complaint"
        )["items"]
        assert [each["query"] for each in found] == [{"all": True}]

    def start_and_fail(self) -> str:
        """Start housing's node, expect it to exit with an error, and return its log."""
        self.housing.start()
        assert self.housing.process is not None
        assert self.housing.process.wait(60) == 1
        self.housing.process = None
        return (self.housing.folder / "node.log").read_text(encoding="utf-8")


def run_exchange(harness: RunbookCluster) -> None:
    """Run one exchange in which housing reads a health dataset."""
    steward, now_ms = harness.housing.client("steward"), time.time_ns() // 1_000_000
    harness.health.client("steward").post("/v1/datasets", offer("patients"))
    grant_request = {
        "provider": "health",
        "dataset": "patients",
        "fields": ["id_number"],
        "purpose": PURPOSE,
        "description": "a test",
        "legal_basis": "dpv:LegalObligation",
        "applications": ["demo-app"],
        "modes": ["export", "lookup", "search"],
        "valid_from_ms": now_ms - 60_000,
        "valid_until_ms": now_ms + 86_400_000,
    }
    grant_id = steward.post("/v1/grants", grant_request)["record_id"]
    harness.health.client("steward").post(f"/v1/grants/{grant_id}/approve?version=1")
    wait_for(lambda: steward.get(f"/v1/grants/{grant_id}")["allows_exchange"], "the grant")
    exchange_request = {
        "grant_id": grant_id,
        "purpose": PURPOSE,
        "case": "A-17",
        "query": {"all": True},
    }
    assert len(harness.housing.client("app").post("/v1/exchanges", exchange_request)["rows"]) == 1


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunbookCluster]:
    harness = RunbookCluster(tmp_path_factory.mktemp("losses"))
    try:
        with closing(sqlite3.connect(harness.health.folder / "p.db")) as database, database:
            database.execute("CREATE TABLE p (id_number)")
            database.execute("INSERT INTO p VALUES ('P-0001')")
        source = {"kind": "sql", "dataset": "patients", "url": "sqlite:///p.db", "table": "p"}
        harness.cluster.add_source("health", source)
        harness.cluster.start()
        run_exchange(harness)
        harness.run(["concordat-node backup housing.backup"])  # while the node is running
        harness.run(["concordat-node backup --verify housing.backup"])
        yield harness
        wait_for(lambda: has_converged(harness.cluster), "all nodes to agree")
        for department in harness.cluster.departments.values():
            department.stop()
        for department in harness.cluster.departments.values():
            verify(harness.cluster.genesis, department.folder / "data")
    finally:
        harness.cluster.close()


def test_lost_data_directory(harness: RunbookCluster) -> None:
    harness.housing.stop()
    shutil.rmtree(harness.housing.folder / "data")
    assert "replace-identity --force" in harness.start_and_fail()
    with timed_recovery(page_section("Lost data directory")) as commands:
        harness.run(commands)
        harness.admit_new_node()


def test_lost_keys(harness: RunbookCluster) -> None:
    harness.housing.stop()
    shutil.rmtree(harness.housing.folder / "keys")
    assert "replace-identity --force" in harness.start_and_fail()
    with timed_recovery(page_section("Lost keys")) as commands:
        harness.run(commands)
        harness.admit_new_node()


def test_lost_vault(harness: RunbookCluster) -> None:
    harness.housing.stop()
    shutil.rmtree(harness.housing.folder / "spool" / "vault")
    assert "restore-vault" in harness.start_and_fail()
    with timed_recovery(page_section("Lost vault")) as commands:
        harness.run(commands)
        harness.housing.start()
        harness.assert_recovered()


def test_lost_tokens(harness: RunbookCluster) -> None:
    path = harness.housing.folder / "tokens.json"
    before = path.read_bytes()
    path.unlink()
    with pytest.raises(CommandError, match="token"):
        harness.housing.client("app").get("/v1/datasets")
    with timed_recovery(page_section("Lost tokens")) as commands:
        token = harness.run(commands).strip()
        headers = {"Authorization": f"Bearer {token}"}
        url = f"{harness.housing.url}/v1/datasets"
        assert httpx2.get(url, headers=headers, trust_env=False, timeout=60).status_code == 200
    path.write_bytes(before)
    path.chmod(0o600)


def test_lost_machine_or_disk(harness: RunbookCluster) -> None:
    """The new machine has only the backup and the recovery key on paper."""
    [old_key] = re.findall(r"record +(\w+)", harness.run(["concordat-node public-keys"]))
    harness.housing.stop()
    old, new = harness.housing.folder, harness.housing.folder.with_name("new-machine")
    shutil.rmtree(old)
    old.mkdir()
    with timed_recovery([page_line("concordat-node restore housing.backup")]) as commands:
        harness.run([command.replace("/var/lib/concordat", str(new)) for command in commands])
        harness.housing.folder = new
        harness.housing.start()
        follow_admission_steps(harness, old_key)
        harness.assert_recovered()


def follow_admission_steps(harness: RunbookCluster, old_key: str) -> None:
    """Run every command from the delegates' first login to the new backup."""
    add_token, log_in, propose, show, vote, doctor, list_keys, revoke, back_up = page_section(
        "Admit the replacement node"
    )

    def log_in_delegate(name: str) -> None:
        command = log_in.replace("https://health.example:8400", harness.cluster[name].url)
        harness.run_at(name, command, typed=harness.run_at(name, add_token))

    log_in_delegate("health")
    log_in_delegate("tourism")
    shutil.copy(harness.housing.folder / "housing.enrolment.json", harness.health.folder)
    [proposal] = re.findall(r"proposal (\w+) is open", harness.run_at("health", propose))
    tourism = harness.cluster["tourism"].client("delegate")
    wait_for(lambda: tourism.get("/v1/proposals", status="open")["items"], "the proposal")
    assert "Fingerprint:" in harness.run_at("tourism", show.replace("PROPOSAL", proposal))
    assert "is decided" in harness.run_at("tourism", vote.replace("PROPOSAL", proposal))

    harness.cluster.wait_ready(harness.housing)
    log_in_delegate("housing")
    assert "records are being certified" in harness.run_at("housing", doctor)
    assert old_key[:16] in harness.run_at("housing", list_keys)
    harness.run_at("housing", revoke.replace("OLD_KEY", old_key[:16]))
    assert old_key[:16] not in harness.run_at("housing", list_keys)
    harness.run_at("housing", back_up.replace("/var/backups/concordat/", ""))


def test_stolen_record_keys(harness: RunbookCluster) -> None:
    """The key was stolen, and the other departments have revoked it."""
    housing = harness.housing
    members = harness.health.client("operator").get("/v1/consortium")["departments"]
    [keys] = [each["record_keys"] for each in members if each["department"] == "housing"]
    for key in keys:
        body = {"action": {"action": "revoke-key", "key": key}, "reason": "stolen"}
        proposal = harness.health.client("delegate").post("/v1/proposals", body)["record_id"]
        tourism = harness.cluster["tourism"].client("delegate")
        wait_for(lambda: has_converged(harness.cluster), "the proposal to be everywhere")
        tourism.post(f"/v1/proposals/{proposal}/ballot", {"approves": True})
    wait_for(lambda: has_converged(harness.cluster), "the keys to be revoked")
    with pytest.raises(CommandError, match="unknown-key"):
        housing.client("steward").post("/v1/datasets", offer("refused"))
    checks = housing.client("operator").get("/v1/status")["checks"]
    assert "record-key new --recover" in next(c["remedy"] for c in checks if c["name"] == "ledger")
    with timed_recovery(page_section("Stolen record keys")) as commands:
        generate, submit, switch = commands
        harness.run([generate, submit])
        wait_for(lambda: has_converged(harness.cluster), "housing to have its new key")
        housing.stop()
        harness.run([switch])
        housing.start()
        harness.assert_recovered()


def test_lost_or_stolen_recovery_key(harness: RunbookCluster) -> None:
    harness.housing.stop()
    with timed_recovery(page_section("Lost or stolen recovery key")) as commands:
        shown = harness.run(commands)
        assert "AGE-SECRET-KEY-1" in shown and "Future backups use it" in shown
        harness.admit_new_node()


def test_lost_quorum(harness: RunbookCluster) -> None:
    """The voters' disks are intact, so restarting them is enough."""
    tourism = harness.cluster["tourism"]
    for each in (harness.health, tourism):
        assert each.process is not None
        each.process.send_signal(signal.SIGSTOP)  # its connections stay open
    status = partial(harness.housing.client("operator").get, "/v1/status")
    wait_for(lambda: status()["leader"] is None, "the loss of the leader")
    checks = event_loop.run(check_running_node(load_config(harness.housing.folder / "node.toml")))
    [ledger] = (check for check in checks if check.name == "ledger")
    for each in (harness.health, tourism):
        each.kill()
    assert "health at" in ledger.text and "tourism at" in ledger.text
    with pytest.raises(CommandError, match=r"no-leader|unknown-outcome|busy"):
        harness.housing.client("steward").post("/v1/datasets", offer("alone"))
    with pytest.raises(CommandError, match="access-not-logged: No data is shown"):
        harness.housing.client("auditor").get("/v1/exchanges", case="A-17", reason="a complaint")
    with timed_recovery(page_section("Lost quorum")):
        for each in (harness.health, tourism):
            each.start()
        for each in (harness.health, tourism):
            harness.cluster.wait_ready(each)
        harness.assert_recovered()
