"""A consortium that is founded and operated with the commands of real installations."""

import json
import re
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support.cluster import Cluster, Department
from support.proposals import pass_proposal
from support.write_load import wait_for

from system.upgrade.installations import Installation

PROVIDER, SECOND_PROVIDER = "registry", "registry-2"
CONSUMER, SECOND_CONSUMER = "desk", "desk-2"
BYSTANDER = "tourism"
FOUNDERS = {PROVIDER: "Registry", CONSUMER: "Service Desk", BYSTANDER: "Tourism Bureau"}
"""Their first nodes are the voters."""

SECOND_NODES = {SECOND_PROVIDER: PROVIDER, SECOND_CONSUMER: CONSUMER}

DATASET = f"{PROVIDER}/residents"
PERSON = {"id_number": "SYN-000100", "name": "Ada Example"}
PURPOSE = "dpv:ServiceProvision"
SIGNED_TEXT = "as the statute requires"
"""The description of every grant, and the reason for every decision."""


@dataclass
class Node(Department):
    """A node, and the installation that its operator uses."""

    version: Installation | None = None
    recovery_key: str = ""

    @property
    def enrolment(self) -> dict[str, Any]:
        [path] = self.folder.glob("*.enrolment.json")
        return json.loads(path.read_text(encoding="utf-8"))

    @property
    def backup(self) -> Path:
        return self.folder.with_name(f"{self.name}-backups") / "node.backup"

    def build_start_command(self) -> list[str]:
        return self.version.build_command("concordat-node", "run", *self._config_option)

    def operate(self, *arguments: str | Path) -> str:
        """Run `concordat-node` for this node, and return its output."""
        return self.version.check_output("concordat-node", *arguments, *self._config_option)

    def diagnose(self) -> str:
        return self.version.run("concordat-node", "doctor", *self._config_option).stdout

    @property
    def _config_option(self) -> tuple[str, Path]:
        return "--config", self.folder / "node.toml"


class UpgradeConsortium(Cluster):
    """A provider and a consumer with two nodes each, and a third voter."""

    department_class = Node
    settings: tuple[str, ...] = ("rules-notice-ms=0",)

    def __init__(self, folder: Path, version: Installation) -> None:
        second_titles = {name: FOUNDERS[first] for name, first in SECOND_NODES.items()}
        super().__init__(folder, FOUNDERS | second_titles)
        self._founding_version = version
        for node in self.departments.values():
            node.version = version

    def found(self) -> None:
        """Found the ledger, admit the second nodes (high-availability.md), and publish a table."""
        second_nodes = {
            name: self.departments.pop(name) for name in SECOND_NODES if name in self.departments
        }
        self.bootstrap(*self.settings)
        self._add_register(PROVIDER)
        for name in FOUNDERS:
            secret = self[name].operate("token", "add", "mayor", "--role", "delegate")
            self[name].tokens["delegate"] = secret.strip()
        self.start()
        for name, node in second_nodes.items():
            self._admit_second_node(node, self[SECOND_NODES[name]])
        if second_nodes:
            self._add_register(SECOND_PROVIDER)
        self.start()
        offer = {
            "name": "residents",
            "title": "Residents",
            "fields": [{"name": name, "type": "text", "meaning": name} for name in PERSON],
            "classification": "personal",
            "sharing": "conditional",
            "subject_field": "id_number",
            "subject_kinds": {"id_number": "resident"},
        }
        self[PROVIDER].client("steward").post("/v1/datasets", offer)

    def vote(self, **action: Any) -> None:
        pass_proposal(self, by=(BYSTANDER, PROVIDER, CONSUMER), **action)

    def adopt_rules(self, newest: int) -> None:
        """Vote for one rules version after another."""
        for number in range(self.get_settings()["rules"] + 1, newest + 1):
            self.vote(action="upgrade-rules", number=number)
            wait_for(lambda n=number: self.get_settings(BYSTANDER)["rules"] == n, "the new rules")
        self.catch_up()

    def get_settings(self, name: str = PROVIDER) -> dict[str, int]:
        return self[name].client("operator").get("/v1/consortium")["settings"]

    def grant(self, purpose: str, **terms: Any) -> str:
        """Request and approve a grant, and return its ID."""
        request = {
            "provider": PROVIDER,
            "dataset": "residents",
            "fields": list(PERSON),
            "purpose": purpose,
            "description": SIGNED_TEXT,
            "legal_basis": "dpv:PublicInterest",
            "applications": ["demo-app"],
        }
        grant_id = self[CONSUMER].client("steward").post("/v1/grants", request | terms)["record_id"]
        self[PROVIDER].client("steward").post(f"/v1/grants/{grant_id}/approve", version=1)
        self.catch_up()
        return grant_id

    def review(self, grant_id: str) -> str:
        """Write a record of the trial release's new kind, and return its ID."""
        steward = self[PROVIDER].client("steward")
        return steward.post(f"/v1/grants/{grant_id}/reviewed", {"reason": SIGNED_TEXT})["record_id"]

    def catch_up(self) -> None:
        """Wait until every node has the certificate of what any has executed by now."""

        def get_heights(member: str) -> list[int]:
            clients = (node.client("operator") for node in self.departments.values())
            return [client.get("/v1/status")[member] for client in clients]

        height = max(get_heights("height"))
        wait_for(lambda: min(get_heights("certified_height")) >= height, "the nodes to catch up")

    def back_up(self) -> None:
        for node in self.departments.values():
            node.backup.parent.mkdir()
            node.operate("backup", node.backup)

    def restart(self, name: str, version: Installation, *, diagnosis: str = "^healthy") -> None:
        """Drain a node, and start it with another version (upgrading.md).

        Args:
            diagnosis: A pattern for what `doctor` must then report.
        """
        node = self[name]
        node.operate("maintenance", "on")
        node.stop()
        assert node.exit_code == 0
        node.version = version
        node.start()
        self.wait_ready(node)
        self._wait_for_diagnosis(node, diagnosis)

    @contextmanager
    def drained(self, name: str) -> Iterator[None]:
        """Drain a node, so that its department's other node serves all lookups."""
        self[name].operate("maintenance", "on")
        yield
        self[name].operate("maintenance", "off")
        self.wait_ready(self[name])

    def restore(self, name: str, version: Installation) -> str:
        """Replace a learner that has lost its disk (recovery.md). Returns what `restore` says."""
        node = self[name]
        node_id = node.client("operator").get("/v1/status")["node_id"]
        node.kill()
        shutil.rmtree(node.folder)
        node.version = version
        command = ("concordat-node", "restore", node.backup, node.folder)
        output = version.check_output(*command, typed=f"{node.recovery_key}\n")
        self._write_register(node)
        node.start()
        self.vote(action="replace-node", node_id=node_id, enrolment=node.enrolment)
        self.wait_ready(node)
        return output

    def _run(self, name: str, *arguments: str) -> str:
        return self._founding_version.check_output(name, *arguments)

    def _admit_second_node(self, node: Node, first: Node) -> None:
        output = self._run(
            *("concordat-node", "init", node.folder, "--join", self.genesis, "--json"),
            *("--department", first.name, "--title", FOUNDERS[first.name]),
            *("--rpc-address", f"{node.host}:{node.rpc_port}"),
            *("--http-listen", f"{node.host}:{node.http_port}"),
        )
        node.recovery_key = json.loads(output)["recovery_key"]
        self.vote(action="admit-node", enrolment=node.enrolment)
        command = ("concordat-node", "backup-key", "--config", first.folder / "node.toml")
        first.version.check_output(*command, typed=f"{node.recovery_key}\n")
        shutil.copy(first.folder / "tokens.json", node.folder)
        node.tokens = first.tokens
        self.departments[node.name] = node

    def _add_register(self, name: str) -> None:
        self._write_register(self[name])
        url = "sqlite:///residents.db"
        self.add_source(
            name, {"kind": "sql", "dataset": "residents", "url": url, "table": "people"}
        )

    def _write_register(self, node: Node) -> None:
        with closing(sqlite3.connect(node.folder / "residents.db")) as database, database:
            database.execute("CREATE TABLE people (id_number TEXT PRIMARY KEY, name TEXT)")
            database.execute("INSERT INTO people VALUES (:id_number, :name)", PERSON)

    def _wait_for_diagnosis(self, node: Node, pattern: str) -> None:
        try:
            # Some warnings, such as that of a slow disk, last for a minute.
            wait_for(lambda: re.search(pattern, node.diagnose()), "`doctor`", timeout_s=150)
        except AssertionError as error:
            error.add_note(node.diagnose())
            raise
