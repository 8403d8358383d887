"""This version's commands against real nodes of the previous release.

The commands also have the additions of `support/trial_release.py`, such as a new term of a grant.
The tests share one consortium, and run in the order of this file.
"""

import json
import shlex
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from string import Template
from typing import Any

import click
import pytest
from support import trial_release
from support.cluster import Cluster, build_command
from support.interop_tools import PYTHONS
from support.patched_versions import make_patched_version
from support.write_load import wait_for

from cli.main import main
from system.upgrade.consortium import CONSUMER, DATASET, PERSON, PROVIDER, Node
from system.upgrade.installations import OLD_COMMIT, Installation

pytestmark = [pytest.mark.interop, pytest.mark.timeout(900)]

TERMS = "--field id_number --purpose dpv:ServiceProvision --legal-basis dpv:PublicInterest"
PUBLIC = "--yes --classification public --sharing open"
PERSONAL = "--yes --classification personal --sharing conditional"

NOT_RUN = (
    *("consortium add-key", "consortium recover-key", "consortium revoke-key"),
    *("consortium propose", "exchange import-xroad", "write prove", "write status"),
)
"""Commands, or groups with some, that would need further keys, nodes or systems."""


class OldConsortium(Cluster):
    """A provider and a consumer that the previous release has founded, and runs."""

    department_class = Node

    def __init__(self, folder: Path, version: Installation) -> None:
        super().__init__(folder, {PROVIDER: "Registry", CONSUMER: "Service Desk"})
        self._version = version
        for node in self.departments.values():
            node.version = version

    def _run(self, name: str, *arguments: str) -> str:
        return self._version.check_output(name, *arguments)


@dataclass
class Shell:
    """Runs the new commands in a directory, and remembers which."""

    consortium: OldConsortium
    launcher: tuple[str, ...]
    folder: Path
    history: list[str] = field(default_factory=list)

    def run(self, who: str, line: str, *, exit_code: int = 0, role: str = "steward") -> str:
        """Run a command at a department's node, and return all of its output."""
        node = self.consortium[who]
        values = {"URL": node.url, "GENESIS": self.consortium.genesis, "NODE": node.folder}
        arguments = shlex.split(Template(line).substitute(values, TOKEN=node.tokens[role]))
        environment = (
            *(f"CONCORDAT_URL={node.url}", f"CONCORDAT_TOKEN={node.tokens[role]}"),
            *(f"XDG_CONFIG_HOME={self.folder}", f"CONCORDAT_AUDIT_STATE_DIR={self.folder}/audit"),
        )
        command = [*self.launcher, *environment, *build_command("concordat", *arguments)]
        done = subprocess.run(command, cwd=self.folder, input="", capture_output=True, text=True)
        output = done.stdout + done.stderr
        assert done.returncode == exit_code and "Traceback" not in output, f"{line}\n{output}"
        self.history.append(line)
        self._catch_up()
        return output

    def write(self, who: str, line: str, role: str = "steward") -> str:
        """Run a command that writes a record, and return the record's ID."""
        return self.run(who, line, role=role).partition("record ")[2][:64]

    def get_grant(self, grant_id: str) -> dict[str, Any]:
        return self.consortium[CONSUMER].client("steward").get(f"/v1/grants/{grant_id}")

    def _catch_up(self) -> None:
        clients = [node.client("operator") for node in self.consortium.departments.values()]
        height = max(client.get("/v1/status")["height"] for client in clients)
        wait_for(
            lambda: all(each.get("/v1/status")["certified_height"] >= height for each in clients),
            "the nodes to catch up",
        )


def publish_with_previous_release(node: Node) -> None:
    """Publish the file `trees` and the service `status`, which is the node's own health check."""
    operation = {"operationId": "get_health", "responses": {"200": {"description": "It runs."}}}
    description = {
        "openapi": "3.0.3",
        "info": {"title": "Status", "version": "1"},
        "servers": [{"url": node.url}],
        "paths": {"/healthz": {"get": operation}},
    }
    (node.folder / "status.json").write_text(json.dumps(description))
    (node.folder / "trees.csv").write_text("tree,height\noak,20\nash,15\n")
    for arguments in (
        ("add", node.folder / "trees.csv"),
        ("add-service", node.folder / "status.json", "--service-url", node.url),
    ):
        node.version.check_output(
            *("concordat", "dataset", *arguments, *PUBLIC.split()),
            *("--config", node.folder / "node.toml"),
            *("--url", node.url, "--token", node.tokens["steward"]),
        )


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    installation = Installation(tmp_path_factory.mktemp("old"))
    installation.extract_commit(OLD_COMMIT)
    installation.install(PYTHONS["3.11"])
    return installation


@pytest.fixture(scope="module")
def shell(old: Installation, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    """Provide a running consortium with a published table, file and service."""
    source = tmp_path_factory.mktemp("new")
    launcher = make_patched_version(source)
    trial_release.change_node(source)
    with closing(OldConsortium(tmp_path_factory.mktemp("consortium"), old)) as consortium:
        consortium.bootstrap()
        for node in consortium.departments.values():
            secret = node.operate("token", "add", "mayor", "--role", "delegate")
            node.tokens["delegate"] = secret.strip()
        path = consortium[PROVIDER].folder / "residents.db"
        with closing(sqlite3.connect(path)) as database, database:
            database.execute("CREATE TABLE people (id_number TEXT PRIMARY KEY, name, fax, permit)")
            database.execute(
                "INSERT INTO people VALUES (?, ?, 'none', 'SYN-900001')", [*PERSON.values()]
            )
        consortium.start()
        publish_with_previous_release(consortium[PROVIDER])
        made = Shell(consortium, launcher, tmp_path_factory.mktemp("shell"))
        made.run(
            PROVIDER,
            f"dataset add $NODE/residents.db --table people --name residents {PERSONAL} "
            "--subject-field id_number --subject-kind resident --subject-kind permit=none "
            "--config $NODE/node.toml",
        )
        yield made


def test_tables(shell: Shell) -> None:
    for line in (
        "dataset list",
        "dataset list-malformed residents id_number --config $NODE/node.toml",
        "dataset propose residents -o draft.json",
        "dataset remove-field residents fax",
        f"dataset show {PROVIDER}/trees --save-offer trees.json",
    ):
        shell.run(PROVIDER, line)
    path = shell.folder / "trees.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"title": "Street trees"}))
    assert "Street trees" in shell.run(PROVIDER, "dataset change trees.json")
    path.write_text(json.dumps(json.loads(path.read_text()) | {"name": "shrubs"}))
    shell.run(PROVIDER, "dataset publish trees.json --skip-source-check")
    shell.run(PROVIDER, "dataset withdraw shrubs --reason unused")


@pytest.mark.parametrize(
    "line",
    [
        f"add $NODE/trees.csv --name other {PUBLIC}",
        f"add-service $NODE/status.json --name other --service-url $URL {PUBLIC}",
        "record-layout trees",
    ],
)
def test_safeguard_that_the_node_lacks_asks_for_its_upgrade(shell: Shell, line: str) -> None:
    config = shell.consortium[PROVIDER].folder / "node.toml"
    before = config.read_text().strip()
    output = shell.run(PROVIDER, f"dataset {line} --config {config}", exit_code=3)
    assert "Restart the node with this release" in " ".join(output.split())
    assert config.read_text().strip() == before


def test_member_that_the_node_does_not_know_is_explained(shell: Shell) -> None:
    offer = json.loads((shell.folder / "trees.json").read_text()) | {"future_member": 1}
    (shell.folder / "future.json").write_text(json.dumps(offer))
    output = shell.run(PROVIDER, "dataset publish future.json", exit_code=3)
    assert "future_member" in output and "earlier release" in " ".join(output.split())


def test_services(shell: Shell) -> None:
    for line in (
        "dataset declare status --operation get_health --parameter language",
        f"dataset show {PROVIDER}/status",
        f"dataset download-description {PROVIDER}/status",
    ):
        shell.run(PROVIDER, line)


def test_amendment_changes_only_what_its_options_name(shell: Shell) -> None:
    options = "--onward --folded --rows-max 9 --description rent --application demo-app --days 30"
    grant_id = shell.write(CONSUMER, f"grant request {DATASET} {TERMS} {options}")
    shell.run(PROVIDER, f"grant approve {grant_id} --version 1")
    before = shell.get_grant(grant_id)
    assert "name" in shell.run(CONSUMER, f"grant amend {grant_id} --add-field name --dry-run")
    shell.run(CONSUMER, f"grant amend {grant_id} --add-field name")
    requested = shell.get_grant(grant_id)["pending"]["request"]
    assert {name for name in requested if requested[name] != before[name]} == {"fields"}
    shell.run(CONSUMER, f"grant retract {grant_id} --version 2 --reason mistake")
    shell.run(CONSUMER, f"grant amend {grant_id} --days 60 --rows-max 0")
    shell.run(PROVIDER, f"grant refuse {grant_id} --version 3 --reason unneeded")
    shell.run(CONSUMER, f"grant withdraw {grant_id} --reason unneeded")


def test_decisions(shell: Shell) -> None:
    grant_id = shell.write(CONSUMER, f"grant request {DATASET} {TERMS} --field name")
    for who, line in (
        (PROVIDER, "accept --version 1"),
        (PROVIDER, "ask --version 1 --reason why"),
        (CONSUMER, "answer --version 1 --reason rent"),
        (PROVIDER, "approve --version 1 --field id_number"),
        (PROVIDER, "suspend --reason inquiry"),
        (PROVIDER, "resume --reason settled"),
        (PROVIDER, "hold --reason lawsuit"),
        (PROVIDER, "release-hold --reason settled"),
        (CONSUMER, "show"),
        (CONSUMER, "history"),
        (PROVIDER, "revoke --reason unneeded"),
    ):
        shell.run(who, f"grant {line} {grant_id}")
    assert "revoked" in shell.run(CONSUMER, "grant list")


def test_saved_files_are_applied(shell: Shell) -> None:
    request = f"grant request {DATASET} {TERMS} --description files"
    grant_id = shell.write(CONSUMER, request)
    shell.run(PROVIDER, f"grant approve {grant_id} --version 1")
    assert grant_id in shell.run(CONSUMER, request)
    for who, path, old, new in (
        (PROVIDER, "datasets/trees.yaml", "Street trees", "Park trees"),
        (CONSUMER, f"grants/{DATASET}.yaml", "- id_number", "- name"),
    ):
        shell.run(who, f"save {who}")
        shell.run(who, f"apply --dry-run {who}")
        file = shell.folder / who / path
        file.write_text(file.read_text().replace(old, new))
        assert "1 changed" in shell.run(who, f"apply {who}")
        shell.run(who, f"apply --dry-run {who}")
    shell.run(CONSUMER, f"grant withdraw {grant_id} --reason unneeded")


def test_bulk_renewals_need_an_upgraded_node(shell: Shell) -> None:
    grant_id = shell.write(CONSUMER, f"grant request {DATASET} {TERMS} --description bulk")
    shell.run(PROVIDER, f"grant approve {grant_id} --version 1")
    renew = f"grant renew {grant_id} --days 500 --yes"
    assert "earlier release" in shell.run(CONSUMER, renew, exit_code=3)
    shell.run(CONSUMER, f"grant amend {grant_id} --days 500")
    assert "earlier release" in shell.run(PROVIDER, "grant approve-renewals --yes", exit_code=3)
    assert shell.get_grant(grant_id)["version"] == 1
    shell.run(CONSUMER, f"grant withdraw {grant_id} --reason unneeded")


def test_deferral(shell: Shell) -> None:
    first, second = (datetime.now(UTC).date() + timedelta(days) for days in (5, 9))
    options = f"--days 2 --deferred-until {first} --legal-reference 'Police Act' --description case"
    grant_id = shell.write(CONSUMER, f"grant request {DATASET} {TERMS} {options}")
    shell.run(PROVIDER, f"grant approve {grant_id} --version 1")
    shell.run(PROVIDER, f"grant defer {grant_id} --until {second} --reason inquiry")
    shell.run(CONSUMER, f"grant amend {grant_id} --add-field name")


def test_emergency(shell: Shell) -> None:
    limits = "--exchanges-max 5 --rows-max 5"
    grant_id = shell.write(
        CONSUMER, f"emergency declare {DATASET} {TERMS} --situation flood {limits}"
    )
    shell.run(PROVIDER, f"emergency confirm {grant_id}")
    shell.run(PROVIDER, f"emergency review {grant_id} --verdict unjustified --findings dry")
    assert "flood" in shell.run(CONSUMER, "emergency list")


def test_policies(shell: Shell) -> None:
    (shell.folder / "policy.cedar").write_text('@id("all") permit(principal, action, resource);')
    for line in (
        "simulate residents policy.cedar",
        "publish residents policy.cedar",
        f"show {DATASET}",
        "withdraw residents --reason unused",
    ):
        shell.run(PROVIDER, f"policy {line}")


def test_exchanges_and_audit(shell: Shell) -> None:
    options = "--field name --mode lookup --mode export --description audit"
    grant_id = shell.write(CONSUMER, f"grant request {DATASET} {TERMS} {options}")
    shell.run(PROVIDER, f"grant approve {grant_id} --version 1")
    person = PERSON["id_number"]
    found = shell.run(CONSUMER, f"exchange get {grant_id} --case A-1 --where id_number={person}")
    assert PERSON["name"] in found
    shell.run(CONSUMER, f"exchange export {grant_id} --case A-2 -o people.csv")
    shell.run(CONSUMER, "exchange find A-1", role="auditor")
    for line in (
        "login $URL --token $TOKEN --genesis $GENESIS",
        "node status",
        "ledger log",
        f"ledger show {grant_id}",
        "audit verify $URL --genesis $GENESIS",
        "audit sync $URL --genesis $GENESIS",
        "audit openings $URL --reason audit",
        f"audit prove grant {grant_id} $URL --genesis $GENESIS -o grant.json",
        "audit check grant.json --genesis $GENESIS --ledger $URL",
        f"audit prove receipts {grant_id} $URL --genesis $GENESIS -o receipts.json",
        "audit prove consistency 2 5 $URL --genesis $GENESIS -o consistency.json",
    ):
        shell.run(PROVIDER, line, role="auditor")
    provider = f"--provider $URL={shell.consortium[PROVIDER].tokens['auditor']}"
    line = f"audit subject {person} --reason audit {provider}"
    assert CONSUMER in shell.run(PROVIDER, line, role="auditor", exit_code=4)  # no index yet


def test_governance(shell: Shell) -> None:
    calendar = {"title": "Ours", "utc_offset": "+01:00", "weekend": [6, 7], "holidays": []}
    (shell.folder / "calendar.json").write_text(json.dumps(calendar))
    shell.run(PROVIDER, "consortium publish calendar calendar.json")
    shell.run(PROVIDER, "consortium invite -o invitation.json", role="operator")
    first, second = (
        shell.write(PROVIDER, f"consortium propose {action} --reason agreed", role="delegate")
        for action in ("change-setting rules-notice-ms 0", f"rename-department {CONSUMER} Desk")
    )
    assert "change-setting" in shell.run(PROVIDER, "consortium status")
    shell.run(CONSUMER, f"consortium vote {first} yes", role="delegate")
    shell.run(PROVIDER, f"consortium withdraw {second}", role="delegate")
    assert "decided" in shell.run(PROVIDER, f"consortium status {first}")


def list_node_commands(command: click.Command, path: str = "") -> Iterator[str]:
    """Yield every command that takes a token."""
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from list_node_commands(command.get_command(context, name), f"{path}{name} ")
    elif any(parameter.name == "token" for parameter in command.params):
        yield path


def test_every_command_has_run(shell: Shell) -> None:
    missing = [
        path
        for path in list_node_commands(main)
        if not path.startswith(NOT_RUN)
        and not any(f"{line} ".startswith(path) for line in shell.history)
    ]
    assert missing == []


def test_founder_with_the_previous_release_is_told_to_upgrade(
    old: Installation, shell: Shell
) -> None:
    enrolments = sorted(shell.consortium.folder.glob("*/*.enrolment.json"))
    assemble = ("consortium", "assemble", *map(str, enrolments), "--title", "Our city", "-o")
    newest, first = shell.folder / "newest.json", shell.folder / "first.json"
    subprocess.run(build_command("concordat", *assemble, str(newest)), check=True)
    subprocess.run(build_command("concordat", *assemble, str(first), "--set=rules=1"), check=True)

    def sign(path: Path) -> subprocess.CompletedProcess[str]:
        return old.run(
            *("concordat", "consortium", "sign", path, "--department", PROVIDER),
            *(
                "--keys",
                shell.consortium[PROVIDER].folder / "keys",
                "-o",
                path.with_suffix(".signed"),
            ),
            *("--fingerprint", json.loads(path.read_text())["fingerprint"]),
        )

    refused = sign(newest)
    assert "Install a newer version" in refused.stderr
    assert not newest.with_suffix(".signed").exists()
    assert sign(first).returncode == 0
