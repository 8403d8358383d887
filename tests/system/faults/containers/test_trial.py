"""The trial of docker/compose.yaml on Docker Engine and on Podman. Grafana is not run."""

import json
import re
import shlex
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import httpx2
import pytest
from support.cluster import run
from support.paths import PROJECT
from support.ports import free_ports
from support.requirements import needs_tool
from support.write_load import offer, wait_for

from node.admin.dev import DEPARTMENTS, dev_token
from system.faults.containers.engines import (
    Docker,
    Engine,
    Podman,
    fetch,
    guide_command,
    running_docker,
    running_podman,
)

pytestmark = [pytest.mark.faults, pytest.mark.interop, pytest.mark.timeout(1800)]


@pytest.fixture(scope="class")
def instructions(engine: Engine) -> str:
    """The output of a trial whose first start, which built the image, was killed halfway."""
    engine.compose("up", "--no-start")
    store = engine.volume_path("tax-office") / "data"
    engine("start", engine.container("trial"))
    process_id = int(engine.inspect("trial", ".State.Pid"))
    wait_for(store.exists, "the set-up to open the last store", timeout_s=300)
    engine.send_signal(process_id, signal.SIGSTOP)  # the engine's `kill` may come too late
    engine("kill", engine.container("trial"))
    assert not (engine.volume_path("shared") / "complete").exists()
    return engine.up()


@pytest.mark.usefixtures("instructions")
class TrialTests:
    """The tests for both engines."""

    def test_printed_commands_return_sample_data(self, instructions: str) -> None:
        needs_tool("curl")
        commands = re.findall(r"^  (curl .*)", instructions, re.M)
        assert len(commands) == 2
        for command in commands:
            assert "Ada Example" in run([*shlex.split(command), "--noproxy", "*"])

    def test_printed_tokens_sign_in_to_printed_consoles(self, instructions: str) -> None:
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

    def test_node_is_unprivileged_and_sees_only_its_own_keys(self, engine: Engine) -> None:
        script = (
            "id -u; find /trial /var/lib -name record.key; touch /opt/x 2>&1; command -v pip; true"
        )
        user, key, error = engine(
            "exec", engine.container("registry"), "sh", "-c", script
        ).splitlines()
        assert (user, key) == ("10001", "/var/lib/concordat/keys/record.key")
        assert "Read-only file system" in error

    def test_health_checks_pass(self, engine: Engine) -> None:
        for service in ("trial", *DEPARTMENTS):
            wait_for(partial(engine.is_healthy, service), f"{service} to be healthy")

    def test_prometheus_scrapes_every_node_and_loads_the_alerts(self, engine: Engine) -> None:
        engine.compose("--profile", "monitoring", "up", "-d", "prometheus")

        def list_scraped() -> set[str]:
            query = '/api/v1/query?query=concordat_build_info{job="concordat"}'
            series = fetch(engine.ports["prometheus"], query).json()["data"]["result"]
            return {each["metric"]["instance"] for each in series}

        wait_for(
            lambda: list_scraped() == {f"{name}:8400" for name in DEPARTMENTS}, "three scrapes"
        )
        assert fetch(engine.ports["prometheus"], "/api/v1/rules").json()["data"]["groups"]
        engine("rm", "-f", engine.container("prometheus"))

    def test_no_write_is_lost_when_the_leader_is_killed(self, engine: Engine) -> None:
        written = [engine.request("registry", "/v1/datasets", offer("first"))]
        leaders: list[str] = []

        def find_leader() -> bool:
            roles = {name: engine.request(name, "/v1/status")["role"] for name in DEPARTMENTS}
            leaders.extend(name for name, role in roles.items() if role == "leader")
            return bool(leaders)

        wait_for(find_leader, "a leader")
        engine("kill", engine.container(leaders[0]))
        other = next(name for name in DEPARTMENTS if name != leaders[0])
        written.append(engine.request(other, "/v1/datasets", offer("second")))
        engine("start", engine.container(leaders[0]))  # with a new address, which nginx must find
        for name in DEPARTMENTS:
            for each in written:
                record = engine.request(name, f"/v1/records/{each['record_id']}")
                assert each["record_id"] in json.dumps(record)
        engine.compose(*shlex.split(guide_command("docker compose exec service-desk"))[2:])

    def test_data_is_kept_until_the_volumes_are_removed(self, engine: Engine) -> None:
        def list_datasets() -> str:
            return json.dumps(engine.request("registry", "/v1/datasets"))

        engine.request("registry", "/v1/datasets", offer("marker-of-this-trial"))
        engine.compose("down")
        engine.up()
        assert "marker-of-this-trial" in list_datasets()

        engine.compose("down")
        engine("volume", "rm", f"{engine.project}_shared")
        key = (engine.volume_path("registry") / "keys" / "record.key").read_bytes()
        engine.compose("up", "-d")
        engine.wait_for_log("docker compose down -v")
        assert (engine.volume_path("registry") / "keys" / "record.key").read_bytes() == key

        engine.compose("down", "-v")
        engine.up()
        assert "companies" in list_datasets() and "marker-of-this-trial" not in list_datasets()


class TestDocker(TrialTests):
    @pytest.fixture(scope="class")
    @classmethod
    def engine(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Docker]:
        with running_docker(tmp_path_factory.mktemp("docker")) as docker:
            yield docker

    def test_rolling_upgrade_under_load(self, engine: Docker) -> None:
        """Each department has one node, so lookups pause only while one of their parties does."""
        [body] = re.findall(r"-d '(.*)'", engine("logs", engine.container("trial")))
        engine.machine.run("touch /checkout/node/newer.py")
        engine(*shlex.split(guide_command("docker compose build"))[1:])
        responses: list[httpx2.Response] = []
        done = threading.Event()

        def look_up() -> None:
            url = f"http://127.0.0.1:{engine.ports['service-desk']}/v1/exchanges"
            headers = {"Authorization": f"Bearer {dev_token('service-desk', 'app')}"}
            with httpx2.Client(headers=headers, timeout=60, trust_env=False) as client:
                while not done.wait(0.2):
                    responses.append(client.post(url, json=json.loads(body)))

        def wait_for_lookups() -> None:
            start = len(responses)
            wait_for(lambda: sum(each.is_success for each in responses[start:]) >= 5, "lookups")

        def upgrade(name: str) -> None:
            engine(*shlex.split(guide_command("up --wait").replace("tax-office", name))[1:])
            engine("exec", engine.container(name), "python3", "-c", "import node.newer")
            wait_for_lookups()

        with ThreadPoolExecutor() as pool:
            clients = [pool.submit(look_up) for _ in range(2)]
            try:
                wait_for_lookups()
                upgrade("tax-office")
                assert [each.text for each in responses if not each.is_success] == []
                upgrade("registry")
                upgrade("service-desk")
            finally:
                done.set()
                for client in clients:
                    client.result()
        assert {each.status_code for each in responses} <= {200, 502, 503, 504}
        for response in responses:
            if response.is_success:
                assert "Ada Example" in response.text
                engine.request("tax-office", f"/v1/records/{response.json()['receipt_record']}")
        engine(*shlex.split(guide_command("audit verify"))[1:])

    def test_crashed_node_is_restarted(self, engine: Docker) -> None:
        engine.send_signal(int(engine.inspect("registry", ".State.Pid")), signal.SIGKILL)
        engine.request("registry", "/v1/datasets", offer("after-the-crash"))
        assert engine.inspect("registry", ".RestartCount") == "1"

    @pytest.mark.parametrize("service", ["trial", "registry"])
    def test_starting_container_stops_cleanly(self, engine: Docker, service: str) -> None:
        name = engine.container(service)
        engine.machine.run(f"docker restart {name}; docker stop {name}")
        assert engine.inspect(service, ".State.ExitCode") == "0"
        engine("start", name)


class TestPodman(TrialTests):
    @pytest.fixture(scope="class")
    @classmethod
    def engine(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Podman]:
        with running_podman(tmp_path_factory.mktemp("podman")) as podman:
            yield podman

    def test_single_node_runs_as_the_guide_describes(self, engine: Podman) -> None:
        """`test_docker_nodes.py` covers the rest of that section."""
        name, (peer_port, http_port) = f"{engine.project}-single", free_ports(2)
        replacements = {
            "concordat": engine.images["node"],
            "--name=concordat": f"--name={name}",
            "--volume=concordat:/var/lib/concordat": f"--volume={name}:/var/lib/concordat",
            "--publish=7400:7400": f"--publish=127.0.0.1:{peer_port}:7400",
            "--publish=127.0.0.1:8400:8400": f"--publish=127.0.0.1:{http_port}:8400",
            "--volume=concordat-backups:/mnt/backups": "--tmpfs=/mnt/backups",
        }
        words = shlex.split(guide_command("docker run --detach"))[1:]
        founding = """
            concordat-node init . --department housing --title Housing \\
                --rpc-address housing.example:7400 --http-listen 0.0.0.0:8400
            concordat consortium assemble housing.enrolment.json --title City
            fingerprint=$(concordat consortium show genesis.json --format=json |
                python3 -c 'import json, sys; print(json.load(sys.stdin)["fingerprint"])')
            concordat consortium sign genesis.json --keys keys --department housing \\
                --fingerprint "$fingerprint" -o genesis.json"""
        dockerfile = str(PROJECT / "docker" / "Dockerfile")
        engine(
            *("build", *engine.build_options(), "-t", engine.images["node"]),
            *("-f", dockerfile, str(PROJECT)),
        )
        try:
            volume = f"--volume={name}:/var/lib/concordat"
            engine("run", "--rm", volume, "--entrypoint=sh", engine.images["node"], "-ec", founding)
            engine(*(replacements.get(word, word) for word in words))
            fetch(http_port, "/readyz")
            engine("stop", name)
            assert engine("inspect", "-f", "{{.State.ExitCode}}", name).strip() == "0"
        finally:
            engine("rm", "-f", name, check=False)
            engine("volume", "rm", "-f", name, check=False)
