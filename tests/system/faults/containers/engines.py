"""The commands of docs/guides/containers.md, and the Compose trial on either engine.

No image registry is needed: Debian's Python, nginx and Prometheus stand in for the official images.
"""

import os
import re
import shlex
import signal
import subprocess
import uuid
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx2
import yaml
from support import runbook_commands
from support.docker_engine import prepare_builds, start_docker
from support.interop_tools import MACHINE, TOOLS
from support.machine import Machine, running_machine
from support.paths import PROJECT
from support.ports import free_ports
from support.requirements import needs_file, needs_root, needs_tool
from support.write_load import wait_for

from node.admin.dev import DEPARTMENTS, dev_token

PODMAN_SETTINGS = """\
[containers]
default_ulimits = ["nofile=20000:20000", "nproc=20000:20000"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_backend = "netavark"
"""

BUNDLE = Path("/etc/ssl/certs/ca-certificates.crt")
GUIDE = runbook_commands.read_guide("containers.md")
READY = "The trial consortium is ready"


def guide_command(part: str) -> str:
    """Return the guide's command that equals `part`, or else the only one that contains it."""
    commands = {each for _, found in runbook_commands.parse(GUIDE) for each in found}
    commands = {each for each in commands if each.startswith("docker ")}
    commands.update(re.findall(r"`(docker [^`]+)`", GUIDE))
    if part in commands:
        return part
    [command] = [each for each in commands if part in each]
    return command


class Engine(ABC):
    """A container engine that runs the trial as the Compose project `project`."""

    project: str
    ports: dict[str, int]

    @abstractmethod
    def __call__(self, *arguments: str) -> str:
        """Run the engine's command, and return its output."""

    @abstractmethod
    def compose(self, *arguments: str) -> str:
        """Run Compose in the `docker` directory."""

    @abstractmethod
    def container(self, service: str) -> str:
        """Return the name of a service's container."""

    @abstractmethod
    def is_healthy(self, service: str) -> bool:
        """Return whether a service's health check passes."""

    @abstractmethod
    def send_signal(self, process_id: int, number: signal.Signals) -> None:
        """Signal a process without the engine's knowledge."""

    def inspect(self, service: str, field: str) -> str:
        return self("inspect", "-f", "{{" + field + "}}", self.container(service)).strip()

    def import_servers(self, archive: str, folder: Path, *, nginx: str, prometheus: str) -> None:
        """Create the stand-in images under these names."""
        self("import", archive, nginx)
        folder.mkdir()
        (folder / "Dockerfile").write_text(
            f"FROM {nginx}\nRUN install -d -o nobody /prometheus\n"
            'USER nobody\nWORKDIR /prometheus\nENTRYPOINT ["prometheus"]\n'
        )
        self("build", "--network=host", "-t", prometheus, str(folder))

    def volume_path(self, name: str) -> Path:
        path = self("volume", "inspect", "-f", "{{.Mountpoint}}", f"{self.project}_{name}")
        return Path(path.strip())

    def up(self) -> str:
        """Start the trial in new containers, and return the instructions that it prints."""
        self.compose("up", "-d")
        return self.wait_for_log(READY)

    def wait_for_log(self, text: str) -> str:
        wait_for(lambda: text in self("logs", self.container("trial")), text, timeout_s=300)
        return self("logs", self.container("trial"))

    def request(self, department: str, path: str, body: Any = None) -> Any:
        """Send a request through nginx as a steward, and retry until it succeeds."""
        headers = {"Authorization": f"Bearer {dev_token(department, 'steward')}"}
        if body is not None:
            headers["Idempotency-Key"] = uuid.uuid4().hex
        return fetch(self.ports[department], path, headers=headers, body=body).json()


class Docker(Engine):
    """Runs Docker Engine in an isolated machine, with the guide's own names and ports."""

    def __init__(self, machine: Machine) -> None:
        self.project = "concordat-trial"
        self.ports = {"registry": 8404, "service-desk": 8400, "tax-office": 8405}
        self.ports["prometheus"] = 9090
        self.machine = machine

    def __call__(self, *arguments: str) -> str:
        done = self.machine.run(["env", "--chdir=/checkout/docker", "docker", *arguments])
        return done.stdout + done.stderr if "logs" in arguments else done.stdout

    def compose(self, *arguments: str) -> str:
        return self("compose", *arguments)

    def container(self, service: str) -> str:
        return f"{self.project}-{service}-1"

    def is_healthy(self, service: str) -> bool:
        return self.inspect(service, ".State.Health.Status") == "healthy"

    def send_signal(self, process_id: int, number: signal.Signals) -> None:
        self.machine.run(f"kill -s {number.name} {process_id}")

    def volume_path(self, name: str) -> Path:
        return self.machine.path(str(super().volume_path(name)))


class Podman(Engine):
    """Runs podman and podman-compose, with names and ports unique to this run."""

    def __init__(self, folder: Path) -> None:
        self.project = f"concordat-test-{uuid.uuid4().hex[:8]}"
        self.images = {
            name: f"localhost/{self.project}-{name}"
            for name in ("node", "trial", "prometheus", "base")
        }
        self.ports = dict(zip((*DEPARTMENTS, "prometheus"), free_ports(4), strict=True))
        (folder / "containers.conf").write_text(PODMAN_SETTINGS)
        self._environment = os.environ | {"CONTAINERS_CONF": str(folder / "containers.conf")}
        for name, port in self.ports.items():
            self._environment[f"{name.upper().replace('-', '_')}_PORT"] = str(port)
        services: dict[str, Any] = {
            name: {"image": self.images["trial"]} for name in ("trial", *DEPARTMENTS)
        }
        services["nginx"] = {"image": self.images["base"]}
        services["prometheus"] = {"image": self.images["prometheus"]}
        self._override = folder / "override.yaml"
        self._override.write_text(yaml.safe_dump({"services": services}))

    def __call__(self, *arguments: str, check: bool = True) -> str:
        return self._run(["podman", *arguments], check=check)

    def compose(self, *arguments: str, check: bool = True) -> str:
        options = ["-p", self.project, "-f", "compose.yaml", "-f", str(self._override)]
        options.append(f"--podman-build-args={shlex.join(self.build_options())}")
        return self._run([str(TOOLS / "podman-compose"), *options, *arguments], check=check)

    def _run(self, command: list[str], *, check: bool) -> str:
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            cwd=PROJECT / "docker",
            env=self._environment,
            stdin=subprocess.DEVNULL,
            check=False,
        )
        output = done.stdout + done.stderr
        assert not check or done.returncode == 0, f"{command}: {output[-3000:]}"
        return output if "logs" in command else done.stdout

    def build_options(self) -> list[str]:
        """Return the options with which a build finds the base image and the package index."""
        options = ["--format=docker", "--network=host", f"--build-arg=BASE={self.images['base']}"]
        if BUNDLE.is_file():
            options.append(f"--volume={BUNDLE}:{BUNDLE}:ro")
        names = ("PIP_CERT", "PIP_INDEX_URL", "PIP_DEFAULT_TIMEOUT")
        return options + [f"--env={name}" for name in names if name in os.environ]

    def container(self, service: str) -> str:
        return f"{self.project}_{service}_1"

    def is_healthy(self, service: str) -> bool:
        return self("healthcheck", "run", self.container(service)) == ""

    def send_signal(self, process_id: int, number: signal.Signals) -> None:
        os.kill(process_id, number)


@contextmanager
def docker_machine(folder: Path) -> Iterator[Machine]:
    """Run Docker Engine with a writable `/checkout`, and move this thread to its network."""
    with running_machine(folder) as machine, machine.network():
        start_docker(machine)
        prepare_builds(machine)
        machine.run("mkdir /checkout; cp -r /src/* /src/.dockerignore /checkout")
        yield machine


@contextmanager
def running_docker(folder: Path) -> Iterator[Docker]:
    services = yaml.safe_load((PROJECT / "docker" / "compose.yaml").read_bytes())["services"]
    with docker_machine(folder) as machine:
        docker = Docker(machine)
        docker.import_servers(
            "/opt/machine/images/servers.tar",
            folder / "image",
            nginx=services["nginx"]["image"],
            prometheus=services["prometheus"]["image"],
        )
        yield docker


@contextmanager
def running_podman(folder: Path) -> Iterator[Podman]:
    archive = str(MACHINE / "images" / "servers.tar")
    needs_root()
    needs_tool("podman", "buildah", "runc", "iptables")
    needs_file(str(TOOLS / "podman-compose"))
    needs_file(archive)
    podman = Podman(folder)
    images = podman.images
    try:
        podman.import_servers(
            archive, folder / "image", nginx=images["base"], prometheus=images["prometheus"]
        )
        yield podman
    finally:
        podman.compose("--profile", "monitoring", "down", "-v", check=False)
        podman("rmi", "-f", *images.values(), check=False)


def fetch(
    port: int, path: str, *, headers: dict[str, str] | None = None, body: Any = None
) -> httpx2.Response:
    """Repeat a request until it succeeds."""
    responses: list[httpx2.Response] = []

    def succeeds() -> bool:
        method, url = "GET" if body is None else "POST", f"http://127.0.0.1:{port}{path}"
        with suppress(httpx2.TransportError):
            responses[:] = [
                httpx2.request(method, url, headers=headers, json=body, timeout=30, trust_env=False)
            ]
        return bool(responses) and responses[0].is_success

    wait_for(succeeds, f"{path} on port {port}", timeout_s=180)
    return responses[0]
