"""The Helm chart and docs/guides/kubernetes.md, against a real control plane without a kubelet."""

import json
import re
import shlex
import shutil
import signal
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx2
import pytest
import yaml
from support.cluster import build_command
from support.in_process_cluster import bootstrap_single_node
from support.kubernetes import TIMEOUT_S, LocalPod, Shell, control_plane, running, wait_for
from support.paths import PROJECT
from support.ports import free_ports
from support.requirements import needs_root, needs_tool
from support.runbook_commands import code_blocks, page_section

pytestmark = pytest.mark.interop

CHART = PROJECT / "docker" / "helm" / "concordat"
PROXIES = {"http": {"trusted_proxies": "10.0.0.0/8"}}

VALUE_SETS: dict[str, dict[str, Any]] = {
    "defaults": {},
    "minimal": {
        "paused": True,
        "backup": {"enabled": False},
        "persistence": {"existingClaim": "mine"},
        "peerService": {"type": "NodePort", "nodePort": 30740},
    },
    "assigned-user": {"podSecurityContext": dict.fromkeys(["runAsUser", "runAsGroup", "fsGroup"])},
    "full": {
        "image": {"tag": "1", "pullSecrets": ["registry"]},
        "config": {
            "rpc": {"listen": "[::]:7401"},
            "http": PROXIES["http"] | {"tls_certificate": "tls.crt", "tls_key": "tls.key"},
        },
        "secrets": ["tls", "db.example"],
        "env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "a", "key": "b"}}}],
        "envFrom": [{"secretRef": {"name": "a"}}],
        "extraVolumes": [{"name": "files", "persistentVolumeClaim": {"claimName": "files"}}],
        "extraVolumeMounts": [{"name": "files", "mountPath": "/srv/files"}],
        "persistence": {"storageClass": "fast", "accessMode": "ReadWriteOnce"},
        "peerService": {"annotations": {"a": "b"}, "loadBalancerSourceRanges": ["10.0.0.0/8"]},
        "service": {"publishNotReadyAddresses": False},
        "ingress": {"enabled": True, "host": "city.example", "path": "/housing"},
        "podLabels": {"team": "data"},
        "podAnnotations": {"a": "b"},
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
        "affinity": {"podAntiAffinity": {}},
    },
}


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    needs_tool("openssl")
    shell = Shell(tmp_path_factory.mktemp("kubernetes"))
    (shell.directory / "docker").symlink_to(PROJECT / "docker")
    with control_plane(shell):
        yield shell


def test_chart_has_the_version_of_the_package() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]
    assert chart["appVersion"] == project["version"]
    assert chart["version"] == project["version"].replace(".dev", "-dev.")


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"replicas": 2}, "replicas"),
        ({"persistence": {"accessMode": "ReadWriteMany"}}, "accessMode"),
        ({"podSecurityContext": {"runAsUser": 0}}, "runAsUser"),
        ({"config": {"http": {"listen": "8400"}}}, "listen"),
        ({"ingress": {"enabled": True, "host": "a.example"}}, "trusted_proxies"),
        ({"ingress": {"enabled": True}, "config": PROXIES}, "ingress.host"),
    ],
)
def test_unsafe_values_are_refused(values: dict[str, Any], error: str, tmp_path: Path) -> None:
    done = Shell(tmp_path).attempt(f"helm template node {CHART} --values -", json.dumps(values))
    assert done.returncode != 0 and error in done.stderr


@pytest.mark.parametrize("name", VALUE_SETS)
def test_pod_is_admitted_as_restricted_and_peers_reach_it_unready(name: str, shell: Shell) -> None:
    values, scope = json.dumps(VALUE_SETS[name]), f"--namespace {name}"
    shell.run(f"helm lint --strict {CHART} --values -", values)
    shell.run(f"kubectl create namespace {name}")
    shell.run(f"kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted")
    manifests = shell.run(f"helm template node {CHART} {scope} --values -", values)
    shell.run(f"kubectl apply {scope} --validate=strict --warnings-as-errors -f -", manifests)
    assert not shell.get(f"pod node-0 {scope}")["spec"]["enableServiceLinks"]
    refused = shell.attempt(f"kubectl run unrestricted --image none {scope}")
    assert "violates PodSecurity" in refused.stderr

    status = json.dumps({"status": {"podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}]}})
    shell.run(f"kubectl patch pod node-0 {scope} --subresource status --patch '{status}'")
    query = f"endpointslices {scope} --selector kubernetes.io/service-name=node-peer"
    wait_for(lambda: any(each["endpoints"] for each in shell.get(query)["items"]), "an endpoint")
    (endpoints,) = shell.get(query)["items"]
    conditions = endpoints["endpoints"][0]["conditions"]
    assert conditions["ready"] and not conditions["serving"]
    assert endpoints["ports"][0]["port"] == (7401 if name == "full" else 7400)


def test_backup_covers_hosted_departments_despite_a_broken_one(tmp_path: Path) -> None:
    shell = Shell(bootstrap_single_node(tmp_path))
    shell.run(
        "concordat-node enrol own --join genesis.json --department parks --title Parks && "
        "concordat-node host own/parks.enrolment.json hosted/parks && mkdir out && "
        "cat >> node.toml",
        '\n[hosted_departments]\nlost = "hosted/lost"\nparks = "hosted/parks"\n',
    )
    done = shell.attempt(f"python3 {CHART}/files/backup.py out")
    assert done.returncode == 1 and "hosted/lost/node.toml" in done.stderr
    assert shell.run("ls out").split() == ["housing.backup", "parks.backup"]


class Operator:
    """Follows the guide. `kubectl exec` runs in a `LocalPod`, and everything else for real."""

    def __init__(self, shell: Shell, stack: ExitStack) -> None:
        self.shell, self.stack = shell, stack
        self.peer_port, self.http_port, self.other_peer_port, self.other_http_port = free_ports(4)
        (text,) = code_blocks("Install the chart", "yaml", guide="kubernetes.md")
        self.values = yaml.safe_load(text.replace("db.housing.example", "127.0.0.1:1"))
        self.values["config"]["rpc"] = {"listen": f"127.0.0.1:{self.peer_port}"}
        self.values["config"]["http"]["listen"] = f"127.0.0.1:{self.http_port}"
        self.values["config"]["limits"] = {"spool_bytes_max": 2**33}
        self.values["config"]["console"] = {"client_secret_file": "env:CLIENT_SECRET"}
        self.values["env"] = [{"name": "CLIENT_SECRET", "value": "a client secret"}]
        self.volume = shell.directory / "volumes" / "concordat-data"
        self.log = shell.directory / "container.log"
        self.http = stack.enter_context(httpx2.Client(trust_env=False))
        self.pod: Any = None

    def follow(self, lines: list[str], text: str = "") -> str:
        """Run lines of the guide with the current values, and return their output."""
        (self.shell.directory / "housing.yaml").write_text(yaml.safe_dump(self.values))
        output = ""
        for line in lines:
            line = line.replace("housing.example:7400", f"127.0.0.1:{self.peer_port}")
            if match := re.fullmatch(r"kubectl exec (-it? )?concordat-0 (-c \w+ )?-- (.+)", line):
                container = match[2].split()[1] if match[2] else "node"
                line = f"{shlex.join(self.pod.build_command(container, 'env'))} {match[3]}"
                line = line if match[1] else f"{line} < /dev/null"
            output += self.shell.run(line, text)
        return output

    def wait_for_new_pod(self) -> None:
        old = self.pod and self.pod.uid
        wait_for(lambda: self.shell.get("pod concordat-0")["metadata"]["uid"] != old, "a new pod")
        self.pod = LocalPod(self.shell, self.shell.get("pod concordat-0"))

    def expect_setup_to_wait(self, reason: str) -> None:
        with running(self.pod.build_command("setup"), self.log) as setup:
            wait_for(lambda: "waiting" in self.log.read_text() or setup.poll() is not None, reason)
            assert reason in self.log.read_text() and setup.poll() is None, self.log.read_text()
            setup.terminate()
            assert setup.wait(TIMEOUT_S) == 1

    def run_setup(self) -> dict[str, Any]:
        """Run the init container to its end, and return the resulting configuration."""
        with running(self.pod.build_command("setup"), self.log) as setup:
            wait_for(lambda: "waiting" in self.log.read_text() or setup.poll() is not None, "setup")
            assert setup.poll() == 0, self.log.read_text()
        return tomllib.loads((self.volume / "node.toml").read_text())

    def probe(self, name: str, *, path: str = "") -> bool:
        container = self.pod.containers["node"]
        probe = container[f"{name}Probe"]
        if "exec" in probe:
            return self.pod.exec("node", *probe["exec"]["command"]).returncode == 0
        request = probe["httpGet"]
        port = {each["name"]: each["containerPort"] for each in container["ports"]}[request["port"]]
        url = f"{request['scheme']}://127.0.0.1:{port}{path or request['path']}"
        try:
            return self.http.get(url).status_code == 200
        except httpx2.HTTPError:
            return False


@pytest.mark.timeout(900)
def test_guide_from_an_empty_namespace_to_a_restored_node(shell: Shell) -> None:
    needs_root()
    needs_tool("unshare", "setpriv")
    with ExitStack() as stack:
        operator = Operator(shell, stack)
        recovery_key = install_and_found(operator)
        change_configuration(operator)
        run_node(operator)
    operator.follow(page_section("Stop the node for recovery", guide="kubernetes.md"))
    operator.wait_for_new_pod()
    operator.expect_setup_to_wait("paused")

    shutil.rmtree(shell.directory / "volumes")
    operator.follow(page_section("Change the configuration", guide="kubernetes.md"))
    operator.wait_for_new_pod()
    operator.expect_setup_to_wait("no node yet")
    restore = page_section("Restore a lost volume", guide="kubernetes.md")
    assert "propose replace-node housing" in operator.follow(restore, recovery_key)
    assert "by-command" in operator.run_setup()["sources"]

    shell.run("helm uninstall concordat")
    claims = shell.get("persistentvolumeclaims")["items"]
    assert [claim["metadata"].get("deletionTimestamp") for claim in claims] == [None, None]


def install_and_found(operator: Operator) -> str:
    """Found a consortium with a second department outside the cluster. Return the recovery key."""
    shell = operator.shell
    (shell.directory / "residents.password").write_text("a password")
    operator.follow(page_section("Install the chart", guide="kubernetes.md"))
    operator.wait_for_new_pod()
    operator.expect_setup_to_wait("no node yet")
    shown = operator.follow(page_section("Create the keys", guide="kubernetes.md"))
    shell.run(
        f"concordat-node init health --department health --title Health --rpc-address "
        f"127.0.0.1:{operator.other_peer_port} --http-listen 127.0.0.1:{operator.other_http_port}"
    )
    assembled = shell.run("concordat consortium assemble {.,health}/*.enrolment.json --title City")
    (fingerprint,) = re.findall(r"^fingerprint:? +(.+)$", assembled, re.M)
    operator.follow(page_section("Sign the genesis file", guide="kubernetes.md"), fingerprint)
    operator.expect_setup_to_wait("not signed by")
    shell.run(
        "concordat consortium sign genesis.json --keys health/keys --department health", fingerprint
    )
    shell.run("concordat consortium merge *.genesis.json && cp genesis.json health")
    operator.follow(page_section("Start the node", guide="kubernetes.md"))
    operator.wait_for_new_pod()
    config = operator.run_setup()
    assert config["console"]["public_url"] == "https://data.housing.example"
    assert config["limits"] == {"spool_bytes_max": 2**33}
    assert config["sources"] == operator.values["config"]["sources"]
    checked = operator.pod.exec("setup", "concordat-node", "check").stdout
    assert re.search(r"^ok +configuration", checked, re.M) and "read by others" not in checked
    return re.findall(r"^recovery key: (.+)$", shown, re.M)[0]


def change_configuration(operator: Operator) -> None:
    """Values are applied and withdrawn, a command's edit stays, and invalid ones change nothing."""
    upgrade = page_section("Change the configuration", guide="kubernetes.md")
    file, config = operator.volume / "node.toml", operator.values["config"]
    (operator.volume / "rows.csv").write_text("id\n1\n")
    edit = (
        "import pathlib, node.gateway.drafting.config_editor as editor; "
        "editor.add_source(pathlib.Path("
        "'node.toml'), 'by-command', {'kind': 'csv', 'dataset': 'rows', 'path': 'rows.csv'})"
    )
    assert operator.pod.exec("node", "python3", "-c", edit).returncode == 0
    before = file.read_text()
    config["limits"] = {"result_rows_mxa": 5}
    operator.follow(upgrade)
    operator.wait_for_new_pod()
    operator.expect_setup_to_wait("did you mean result_rows_max?")
    assert file.read_text() == before

    config["limits"] = {"result_rows_max": 5}
    password = config["sources"].pop("residents")["password_file"]
    config["console"]["my_data_secret_file"] = password
    config["console"]["my_data_issuer"] = "https://id.example"
    config["sources"]["more"] = {"kind": "csv", "dataset": "more", "path": "rows.csv"}
    config["sources"]["more"]["columns"] = {"number": "id"}
    operator.follow(upgrade)
    operator.wait_for_new_pod()
    merged = operator.run_setup()
    assert merged["limits"] == config["limits"] and set(merged["sources"]) == {"by-command", "more"}
    assert merged["sources"]["more"] == config["sources"]["more"]


def run_node(operator: Operator) -> None:
    pod, directory = operator.pod, operator.shell.directory
    assert operator.probe("liveness") and not operator.probe("readiness"), "as in a state sync"
    node = operator.stack.enter_context(running(pod.build_command("node"), operator.log))
    wait_for(lambda: operator.probe("readiness", path="/healthz"), "the node to start")
    assert operator.probe("liveness") and not operator.probe("readiness"), "there is no quorum"
    node.send_signal(signal.SIGSTOP)
    assert not operator.probe("liveness")
    node.send_signal(signal.SIGCONT)
    other = build_command("concordat-node", "run", "--config", f"{directory}/health/node.toml")
    operator.stack.enter_context(running(other, directory / "health.log"))
    wait_for(lambda: operator.probe("readiness"), "the readiness probe")
    add_token, doctor = page_section("Run commands", guide="kubernetes.md")
    operator.follow([add_token])
    health = f"http://127.0.0.1:{operator.http_port}/healthz"
    wait_for(lambda: operator.http.get(health).json()["healthy"], "health")
    assert operator.follow([doctor]).startswith("healthy")

    # A second pod would have its own ports, so only the store's lock stops it.
    second = "sed -E 's/^(listen = .*):[0-9]+/\\1:0/' node.toml > second.toml"
    done = pod.exec("node", "sh", "-c", f"{second} && concordat-node run --config second.toml")
    assert done.returncode == 1 and "in use by another process" in done.stderr

    back_up(operator)
    drained = pod.exec("node", *pod.containers["node"]["lifecycle"]["preStop"]["exec"]["command"])
    assert drained.returncode == 0 and not operator.probe("readiness")
    node.terminate()
    assert node.wait(pod.spec["terminationGracePeriodSeconds"]) == 0
    assert "a password" not in operator.log.read_text()


def back_up(operator: Operator) -> None:
    """The job's pod is admitted and may exec into the node's pod only, where its command works."""
    shell = operator.shell
    create_job, copy_out = page_section("Back up the node", guide="kubernetes.md")
    operator.follow([create_job])
    wait_for(lambda: shell.get("pods --selector job-name=backup-now")["items"], "the job's pod")
    (job,) = shell.get("pods --selector job-name=backup-now")["items"]
    token = shell.run(f"kubectl create token {job['spec']['serviceAccountName']}").strip()
    command = job["spec"]["containers"][0]["command"]
    line = shlex.join([command[0], "--token", token, *command[1:]])
    assert "does not have a host assigned" in shell.attempt(line).stderr, "it is authorized"
    assert "Forbidden" in shell.attempt(line.replace("concordat-0", job["metadata"]["name"])).stderr
    done = operator.pod.exec("node", *command[command.index("--") + 1 :])
    assert done.returncode == 0, done.stderr
    operator.follow([copy_out])
