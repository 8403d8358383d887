"""The trial of docker/compose.yaml under podman-compose, and a single node from docker/README.md.

No image registry is needed. The base image is built locally, and Debian's nginx and Prometheus
stand in for their official images. Grafana is not run.
"""

import json
import os
import re
import shlex
import signal
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx2
import pytest
import yaml
from support import runbook_commands
from support.cluster import run
from support.interop_tools import TOOLS
from support.paths import PROJECT
from support.ports import free_ports
from support.requirements import needs_file, needs_root, needs_tool
from support.write_load import offer, wait_for

from node.admin.dev import DEPARTMENTS, dev_token

pytestmark = [pytest.mark.faults, pytest.mark.interop, pytest.mark.timeout(1800)]

SETTINGS = """\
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
README = (PROJECT / "docker" / "README.md").read_text(encoding="utf-8")
READY = "The trial consortium is ready"


class Podman:
    """Runs podman and podman-compose, with names and ports unique to this run."""

    def __init__(self, folder: Path) -> None:
        self.run_id = f"concordat-test-{uuid.uuid4().hex[:8]}"
        self.images = {
            name: f"localhost/{self.run_id}-{name}"
            for name in ("node", "trial", "prometheus", "base")
        }
        self.ports = dict(zip((*DEPARTMENTS, "prometheus"), free_ports(4), strict=True))
        (folder / "containers.conf").write_text(SETTINGS)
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
        options = ["-p", self.run_id, "-f", "compose.yaml", "-f", str(self._override)]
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
        return f"{self.run_id}_{service}_1"

    def volume_path(self, name: str) -> Path:
        path = self("volume", "inspect", "-f", "{{.Mountpoint}}", f"{self.run_id}_{name}")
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


@pytest.fixture(scope="module")
def podman(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Podman]:
    needs_root()
    needs_tool("podman", "buildah", "runc", "mmdebstrap", "iptables", "curl")
    needs_file(str(TOOLS / "podman-compose"))
    folder = tmp_path_factory.mktemp("podman")
    made = Podman(folder)
    try:
        build_stand_in_images(made, folder)
        yield made
    finally:
        made.compose("--profile", "monitoring", "down", "-v", check=False)
        made("rmi", "-f", *made.images.values(), check=False)


def build_stand_in_images(podman: Podman, folder: Path) -> None:
    archive = folder / "base.tar"
    packages = "python3,python3-venv,ca-certificates,nginx,prometheus"
    run(["mmdebstrap", "--variant=minbase", f"--include={packages}", "trixie", str(archive)])
    podman("import", str(archive), podman.images["base"])
    archive.unlink()
    (folder / "Containerfile").write_text(
        f"FROM {podman.images['base']}\nRUN install -d -o nobody /prometheus\n"
        'USER nobody\nWORKDIR /prometheus\nENTRYPOINT ["prometheus"]\n'
    )
    podman("build", "--network=host", "-t", podman.images["prometheus"], str(folder))


@pytest.fixture(scope="module")
def instructions(podman: Podman) -> str:
    """The output of a trial whose first start, which built the image, was killed halfway."""
    podman.compose("up", "--no-start")
    store = podman.volume_path("tax-office") / "data"
    podman("start", podman.container("trial"))
    process_id = int(podman("inspect", "-f", "{{.State.Pid}}", podman.container("trial")))
    wait_for(store.exists, "the set-up to open the last store", timeout_s=300)
    os.kill(process_id, signal.SIGSTOP)  # `podman kill` may come too late
    podman("kill", podman.container("trial"))
    assert not (podman.volume_path("shared") / "complete").exists()
    return podman.up()


def readme_command(prefix: str) -> str:
    commands = [each for _, found in runbook_commands.parse(README) for each in found]
    (command,) = [each for each in commands if each.startswith(prefix)]
    return command


def test_printed_commands_return_sample_data(instructions: str) -> None:
    commands = re.findall(r"^  (curl .*)", instructions, re.M)
    assert len(commands) == 2
    for command in commands:
        assert "Ada Example" in run([*shlex.split(command), "--noproxy", "*"])


def test_printed_tokens_sign_in_to_printed_consoles(instructions: str) -> None:
    consoles = re.findall(r"^  http://(\S+):(\d+)/console +(cct_\S+)", instructions, re.M)
    assert len(consoles) == len(DEPARTMENTS)
    for host, port, token in consoles:
        headers = {"Host": f"{host}:{port}", "Origin": f"http://{host}:{port}"}
        with httpx2.Client(
            base_url=f"http://127.0.0.1:{port}", headers=headers, trust_env=False, timeout=60
        ) as browser:
            assert browser.get("/console").status_code == 401
            browser.post("/console/sign-in", data={"secret": token})
            page = browser.get("/console", follow_redirects=True)
        assert page.status_code == 200 and page.headers["server"] == "nginx"
        assert host.removesuffix(".localhost").replace("-", " ").title() in page.text


@pytest.mark.usefixtures("instructions")
def test_node_is_unprivileged_and_sees_only_its_own_keys(podman: Podman) -> None:
    script = "id -u; find /trial /var/lib -name record.key; touch /opt/x 2>&1; command -v pip; true"
    user, key, error = podman("exec", podman.container("registry"), "sh", "-c", script).splitlines()
    assert (user, key) == ("10001", "/var/lib/concordat/keys/record.key")
    assert "Read-only file system" in error


@pytest.mark.usefixtures("instructions")
def test_health_checks_pass(podman: Podman) -> None:
    for service in ("trial", *DEPARTMENTS):
        podman("healthcheck", "run", podman.container(service))


@pytest.mark.usefixtures("instructions")
def test_prometheus_scrapes_every_node_and_loads_the_alerts(podman: Podman) -> None:
    podman.compose("--profile", "monitoring", "up", "-d", "prometheus")

    def list_scraped() -> set[str]:
        query = '/api/v1/query?query=concordat_build_info{job="concordat"}'
        series = fetch(podman.ports["prometheus"], query).json()["data"]["result"]
        return {each["metric"]["instance"] for each in series}

    wait_for(lambda: list_scraped() == {f"{name}:8400" for name in DEPARTMENTS}, "three scrapes")
    assert fetch(podman.ports["prometheus"], "/api/v1/rules").json()["data"]["groups"]
    podman("rm", "-f", podman.container("prometheus"))


@pytest.mark.usefixtures("instructions")
def test_no_write_is_lost_when_the_leader_is_killed(podman: Podman) -> None:
    written = [podman.request("registry", "/v1/datasets", offer("first"))]
    leaders: list[str] = []

    def find_leader() -> bool:
        roles = {name: podman.request(name, "/v1/status")["role"] for name in DEPARTMENTS}
        leaders.extend(name for name, role in roles.items() if role == "leader")
        return bool(leaders)

    wait_for(find_leader, "a leader")
    podman("kill", podman.container(leaders[0]))
    other = next(name for name in DEPARTMENTS if name != leaders[0])
    written.append(podman.request(other, "/v1/datasets", offer("second")))
    podman("start", podman.container(leaders[0]))  # with a new address, which nginx must find
    for name in DEPARTMENTS:
        for each in written:
            record = podman.request(name, f"/v1/records/{each['record_id']}")
            assert each["record_id"] in json.dumps(record)
    podman.compose(*shlex.split(readme_command("docker compose exec service-desk"))[2:])


@pytest.mark.usefixtures("instructions")
def test_data_is_kept_until_the_volumes_are_removed(podman: Podman) -> None:
    def list_datasets() -> str:
        return json.dumps(podman.request("registry", "/v1/datasets"))

    podman.request("registry", "/v1/datasets", offer("marker-of-this-trial"))
    podman.compose("down")
    podman.up()
    assert "marker-of-this-trial" in list_datasets()

    podman.compose("down")
    podman("volume", "rm", f"{podman.run_id}_shared")
    key = (podman.volume_path("registry") / "keys" / "record.key").read_bytes()
    podman.compose("up", "-d")
    podman.wait_for_log("docker compose down -v")
    assert (podman.volume_path("registry") / "keys" / "record.key").read_bytes() == key

    podman.compose("down", "-v")
    podman.up()
    assert "companies" in list_datasets() and "marker-of-this-trial" not in list_datasets()


def test_single_node_runs_as_the_readme_describes(podman: Podman) -> None:
    name, (peer_port, http_port) = f"{podman.run_id}-single", free_ports(2)
    replacements = {
        "concordat": podman.images["node"],
        "--name=concordat": f"--name={name}",
        "--volume=concordat:/var/lib/concordat": f"--volume={name}:/var/lib/concordat",
        "--publish=7400:7400": f"--publish=127.0.0.1:{peer_port}:7400",
        "--publish=127.0.0.1:8400:8400": f"--publish=127.0.0.1:{http_port}:8400",
        "-it": "-i",
    }

    def docker(prefix: str, *more: str) -> str:
        words = shlex.split(readme_command(prefix))[1:]
        return podman(*(replacements.get(word, word) for word in words), *more)

    founding = f"""{readme_command("concordat-node init")}
        concordat consortium assemble housing.enrolment.json --title City
        fingerprint=$(concordat consortium show genesis.json --format=json |
            python3 -c 'import json, sys; print(json.load(sys.stdin)["fingerprint"])')
        concordat consortium sign genesis.json --keys keys --department housing \\
            --fingerprint "$fingerprint" -o genesis.json"""
    dockerfile = str(PROJECT / "docker" / "Dockerfile")
    podman(
        *("build", *podman.build_options(), "-t", podman.images["node"]),
        *("-f", dockerfile, str(PROJECT)),
    )
    try:
        docker("docker run --rm", "-ec", founding)
        docker("docker run --detach")
        fetch(http_port, "/readyz")
        podman("stop", name)
        assert podman("inspect", "-f", "{{.State.ExitCode}}", name).strip() == "0"
    finally:
        podman("rm", "-f", name, check=False)
        podman("volume", "rm", "-f", name, check=False)
