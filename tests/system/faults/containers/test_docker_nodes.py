"""Three departments follow "Run a department's node" in docs/guides/containers.md on Docker.

They share one machine, so each has its own names and addresses in place of the guide's.
"""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest
from support.machine import Machine
from support.prompted_process import PromptedProcess, confirm_fingerprint
from support.write_load import wait_for

from system.faults.containers.engines import docker_machine, guide_command

pytestmark = [pytest.mark.faults, pytest.mark.interop, pytest.mark.timeout(1800)]

FOUNDERS = ("housing", "health", "tourism")
ADDRESSES = {
    "housing": "10.250.0.11",
    "health": "10.250.0.12",
    "tourism": "10.250.0.13",
    "fisheries": "10.250.0.14",
}
PURPOSE = "--purpose 'Research and development'"


class Department:
    """An operator and a node, whose container and volumes have the department's name."""

    def __init__(self, machine: Machine, name: str) -> None:
        self.machine, self.name = machine, name
        self.tokens: dict[str, str] = {}
        self.recovery_key = ""

    def adapt(self, part: str) -> str:
        """Return the guide's command that contains `part`, for this department."""
        address = ADDRESSES[self.name]
        command = guide_command(part).replace("housing.example", address)
        command = command.replace("housing", self.name).replace("Housing", self.name.title())
        command = re.sub(r"--publish=(127.0.0.1:)?", f"--publish={address}:", command)
        if self.name != "housing":
            command = re.sub(
                "(?s)--consortium .*", f"--coordinator {ADDRESSES['housing']}:7400", command
            )
        return re.sub(r"(=|docker \w+ )concordat", rf"\1{self.name}", command)

    def run(self, part: str) -> str:
        return self.machine.run(self.adapt(part)).stdout

    def run_in_terminal(self, command: str) -> closing[PromptedProcess]:
        script = self.machine.command(["script", "-qec", command, "/dev/null"])
        return closing(PromptedProcess(script, self.machine.directory / f"{self.name}.log"))

    def concordat(self, arguments: str, role: str = "steward") -> str:
        if role not in self.tokens:
            add = f"docker exec {self.name} concordat-node token add {role} --role {role}"
            self.tokens[role] = re.findall(r"cct_\S+", self.machine.run(add).stdout)[0]
        docker = f"docker exec --env CONCORDAT_TOKEN={self.tokens[role]} {self.name}"
        return self.machine.run(f"{docker} concordat {arguments}").stdout

    def inspect(self) -> Any:
        return json.loads(self.machine.run(f"docker container inspect {self.name}").stdout)[0]

    def read_log(self) -> str:
        return self.machine.run(f"docker logs {self.name} 2>&1").stdout

    def wait_until_ready(self) -> None:
        curl = "curl -sS --fail-with-body --retry 90 --retry-delay 1 --retry-all-errors"
        done = self.machine.run(f"{curl} {ADDRESSES[self.name]}:8400/readyz", check=False)
        assert done.returncode == 0, self.read_log()


City = dict[str, Department]


@pytest.fixture(scope="module")
def city(tmp_path_factory: pytest.TempPathFactory) -> Iterator[City]:
    with docker_machine(tmp_path_factory.mktemp("docker")) as machine:
        for address in ADDRESSES.values():
            machine.run(f"ip address add {address}/24 dev lan")
        machine.run(f"cd /checkout; {guide_command('docker build')}")
        departments = [Department(machine, name) for name in FOUNDERS]
        found(departments)
        for department in departments:
            department.run("--detach")
        for department in departments:
            department.wait_until_ready()
        yield {department.name: department for department in departments}


def found(departments: list[Department]) -> None:
    with ExitStack() as stack:
        terminals = [
            stack.enter_context(each.run_in_terminal(each.adapt("concordat found")))
            for each in departments
        ]
        confirm_fingerprint(*terminals)
        for department, terminal in zip(departments, terminals, strict=True):
            department.recovery_key = terminal.expect("recovery key: (.+)\n")[1]
            department.tokens["steward"] = terminal.expect(r"(cct_\S+)\n")[1]
            terminal.finish()


@pytest.fixture(scope="module")
def grant(city: City) -> str:
    """The ID of health's grant on a dataset of housing."""
    housing, health = city["housing"], city["health"]
    copy_source(housing)
    housing.concordat("dataset add parks.csv --classification public --sharing conditional --yes")
    terms = f"--field name {PURPOSE} --legal-basis 'Public interest'"
    request = json.loads(health.concordat(f"grant request housing/parks {terms} --format json"))
    housing.concordat(f"grant approve {request['record_id']} --version 1")
    return str(request["record_id"])


def copy_source(department: Department) -> None:
    rows = "name,hectares\nOld Park,12\nLakeside,7\n"
    department.machine.run(f"docker exec -i {department.name} tee parks.csv", input=rows)


def look_up(city: City, grant: str) -> str:
    return city["health"].concordat(f"exchange get {grant} {PURPOSE} --case A-1 --all")


def admit(city: City, node: Department, kind: str) -> None:
    """Have health propose a node's enrolment and tourism approve it."""
    node.run("docker cp")
    node.machine.run(f"docker exec -i health tee /tmp/new.json < {node.name}.enrolment.json")
    propose = f"consortium propose {kind} /tmp/new.json --reason needed --format json"
    proposal = json.loads(city["health"].concordat(propose, "delegate"))
    city["tourism"].concordat(f"consortium vote {proposal['record_id']} yes", "delegate")
    node.wait_until_ready()


def test_founders_share_data(city: City, grant: str) -> None:
    assert "Lakeside" in look_up(city, grant)
    city["housing"].run("doctor")


@pytest.mark.parametrize("is_reloaded", [False, True])
def test_crashed_node_is_restarted(city: City, is_reloaded: bool) -> None:
    node = city["tourism"]
    if is_reloaded:
        node.run("HUP")
        wait_for(lambda: "configuration reloaded" in node.read_log(), "the reload")
    before = node.inspect()
    node.machine.run(f"kill -KILL {before['State']['Pid']}")
    wait_for(lambda: node.inspect()["RestartCount"] > before["RestartCount"], "the restart")
    node.wait_until_ready()


def test_starting_node_stops_cleanly(city: City) -> None:
    node = city["tourism"]
    node.machine.run("docker restart tourism; docker stop tourism")
    assert node.inspect()["State"]["ExitCode"] == 0
    node.machine.run("docker start tourism")
    node.wait_until_ready()


def test_upgrade_keeps_the_data(city: City, grant: str) -> None:
    machine = city["housing"].machine
    machine.run(f"cd /checkout; touch node/newer.py; {guide_command('docker build')}")
    for department in city.values():
        department.run("docker stop")
        department.run("--detach")
        department.wait_until_ready()
        machine.run(f"docker exec {department.name} python3 -c 'import node.newer'")
    assert "Lakeside" in look_up(city, grant)


def test_lost_volume_is_restored_from_the_backup(city: City, grant: str) -> None:
    housing = city["housing"]
    look_up(city, grant)
    housing.run("concordat-node backup")
    housing.machine.run("docker rm --force housing; docker volume rm housing")

    with housing.run_in_terminal(housing.adapt("concordat restore")) as terminal:
        terminal.expect("recovery key: ")  # earlier input is discarded
        terminal.enter(housing.recovery_key)
        assert "/mnt/backups/housing.ledger-copy  installed" in terminal.finish()
    housing.run("--detach")
    copy_source(housing)
    admit(city, housing, "replace-node --votes housing")
    assert "Lakeside" in look_up(city, grant)
    wait_for(lambda: "openings" not in housing.run("doctor"), "every receipt to have its opening")


def test_department_joins_with_an_invitation(city: City) -> None:
    housing = city["housing"]
    machine = housing.machine
    housing.concordat("consortium invite")
    machine.run("docker exec housing cat invitation.json > invitation.json")
    machine.run("chmod a+r invitation.json")
    fisheries = Department(machine, "fisheries")
    init = "--volume=$PWD/invitation.json:/invitation.json concordat init"
    command = fisheries.adapt("concordat found").replace("concordat found", init)
    command = re.sub("--coordinator .*", "--join /invitation.json", command)
    with fisheries.run_in_terminal(command) as terminal:
        terminal.finish()
    fisheries.run("--detach")
    admit(city, fisheries, "admit-department")
