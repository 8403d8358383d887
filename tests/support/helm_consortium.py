"""Three departments in pods. Housing follows docs/guides/kubernetes.md, and provides a dataset."""

import json
import re
import threading
import tomllib
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any

import httpx2
import yaml

from support.docker_engine import NODE_IMAGE
from support.kubernetes import TIMEOUT_S, KubernetesCluster
from support.paths import PROJECT
from support.prompted_process import PromptedProcess, confirm_fingerprint
from support.runbook_commands import code_blocks, page_section

CHART = "docker/helm/concordat"
LOOKUP_INTERVAL_S = 0.2

_FLATS = "id,street\nA1,Hill Road\nA2,Lake Road\n"


class Release:
    """A Helm release and its pod."""

    def __init__(self, cluster: KubernetesCluster, namespace: str, name: str) -> None:
        self.cluster, self.namespace, self.name = cluster, namespace, name
        self._pod = f"{name}-0 -n {namespace}"
        self._tokens: dict[str, str] = {}

    def get_pod(self) -> Any:
        """Wait until the pod exists, and return it."""
        return self.cluster.get(f"pod {self._pod}")

    def get_liveness_command(self) -> str:
        """Return a line that sends the request of the node's liveness probe."""
        probe = self.get_pod()["spec"]["containers"][0]["livenessProbe"]
        url = self.get_url() + probe["httpGet"]["path"]
        return f"curl -sS --fail --max-time {probe['timeoutSeconds']} {url}"

    def get_token(self, role: str) -> str:
        """Return the token `test-ROLE`, which is created on first use."""
        if role not in self._tokens:
            output = self.exec(f"concordat-node token add test-{role} --role {role}")
            self._tokens[role] = re.findall(r"cct_\S+", output)[0]
        return self._tokens[role]

    def build_exec(self, line: str, *, container: str = "node") -> str:
        """Return the line that runs a command in a container."""
        return f"kubectl exec -i {self._pod} -c {container} -- {line}"

    def build_eviction(self) -> str:
        """Return the request of `kubectl drain`, which itself would cordon the only machine."""
        pod = f"{self.name}-0"
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod}/eviction"
        return f"kubectl create --raw {path} -f - <<< '{json.dumps(eviction)}'"

    def exec(self, line: str, text: str = "", *, container: str = "node") -> str:
        """Run a command in a container, with `text` as its input."""
        return self.cluster.run(self.build_exec(line, container=container), text)

    def run_as(self, role: str, arguments: str) -> str:
        """Run `concordat` in the pod, once its node has the other nodes' earlier writes."""
        token = self.get_token(role)
        self.cluster.wait_for_success(
            f"curl -f --oauth2-bearer {token} {self.get_url()}/v1/datasets?consistent=true"
        )
        return self.exec(f"env CONCORDAT_TOKEN={token} concordat {arguments}")

    def submit(self, role: str, arguments: str) -> str:
        """Run a `concordat` command that submits a record, and return the record's ID."""
        return str(json.loads(self.run_as(role, f"{arguments} --format json"))["record_id"])

    def get_url(self) -> str:
        """Return the URL of the Service for applications."""
        service = self.cluster.get(f"service {self.name}-http -n {self.namespace}")
        return f"http://{service['spec']['clusterIP']}:8400"

    def read_config(self, *, container: str = "node") -> dict[str, Any]:
        """Return the content of node.toml."""
        return tomllib.loads(self.exec("cat node.toml", container=container))

    def delete_pod(self) -> None:
        """Delete the pod, which must not need its whole grace period."""
        self.cluster.run(f"kubectl delete pod {self._pod} --timeout 80s")

    def wait_in_setup(self, reason: str) -> None:
        """Wait until the `setup` container says that it waits for this reason."""
        self.cluster.wait_for_success(f"kubectl logs {self._pod} -c setup", containing=reason)

    def wait_for_replacement(self, uid: str) -> None:
        """Wait until the pod with this UID has a successor."""
        self.cluster.wait_for(lambda: self.get_pod()["metadata"]["uid"] != uid, "a new pod")

    def wait_until_ready(self) -> None:
        """Wait until the pod is ready."""
        line = f"kubectl wait pod {self._pod} --for condition=Ready --timeout 5s"
        self.cluster.wait_for_success(line)


class HelmConsortium:
    """Sets up the departments. Health is the coordinator and the consumer.

    Attributes:
        values: The content of housing.yaml.
    """

    def __init__(self, cluster: KubernetesCluster) -> None:
        self.cluster = cluster
        self.housing = Release(cluster, "concordat", "concordat")
        self.second = Release(cluster, "concordat", "second")
        self.health = Release(cluster, "health", "health")
        self.parks = Release(cluster, "parks", "parks")
        (text,) = code_blocks("Install the chart", "yaml", guide="kubernetes.md")
        self.values = yaml.safe_load(text)
        self.values["config"]["limits"] = {"spool_bytes_max": 2**33}
        self.values["config"]["console"] = {"client_secret_file": "env:CLIENT_SECRET"}
        self.values["env"] = [{"name": "CLIENT_SECRET", "value": "a client secret"}]
        self.values["resources"] = {"requests": {"memory": "256Mi"}}  # to fit a small host
        self.recovery_key = self.grant_id = self._consumer_url = ""

    def follow(self, lines: list[str], text: str = "") -> str:
        """Run lines of the guide with the current values, and return their output."""
        (self.cluster.machine.directory / "housing.yaml").write_text(yaml.safe_dump(self.values))
        return "".join(self.cluster.run(line, text) for line in lines)

    def install(self) -> None:
        """Install the founders' releases. The image also gets the tag `next`."""
        image = self.values["image"]["repository"]
        version = yaml.safe_load((PROJECT / CHART / "Chart.yaml").read_text())["appVersion"]
        self.cluster.run(f"ctr -n k8s.io images tag {NODE_IMAGE} {image}:{version} {image}:next")
        self.cluster.run("cat > residents.password", "a password")
        self.follow(page_section("Install the chart", guide="kubernetes.md"))
        self.cluster.provision("concordat", "housing.example")
        values = json.dumps({key: self.values[key] for key in ("image", "resources")})
        for name in ("health", "parks"):
            line = f"helm install {name} {CHART} -n {name} --create-namespace --values -"
            self.cluster.run(line, values)
            self.cluster.provision(name, f"{name}.example")
        for release in (self.housing, self.health, self.parks):
            release.wait_in_setup("no node yet")

    def found(self) -> None:
        """Found the consortium and start its nodes."""
        found, start = page_section("Found a consortium", guide="kubernetes.md")
        lines = {"housing": found}
        number = "--resident-number ID --number-pattern 'SYN-[0-9]{4}'"
        for release, options in (
            (self.health, f"--consortium City --founder housing --founder parks {number}"),
            (self.parks, "--coordinator health.example:7400"),
        ):
            name = release.name
            lines[name] = release.build_exec(
                f"concordat-node found /var/lib/concordat --department {name} --title {name} "
                f"--rpc-address {name}.example:7400 {options}",
                container="setup",
            )
        shown = self._hold_ceremony(lines)["housing"]
        self.recovery_key = re.findall(r"^recovery key: (.+)$", shown, re.M)[0]
        self.follow([start])
        # Without a quorum, the node is alive but not ready.
        self.cluster.wait_for_success("kubectl events", containing="failed with statuscode: 503")
        self.cluster.wait_for_success(self.housing.get_liveness_command())
        self.health.delete_pod()
        self.parks.delete_pod()
        for release in (self.housing, self.health, self.parks):
            release.wait_until_ready()

    def _hold_ceremony(self, lines: dict[str, str]) -> dict[str, str]:
        machine, founders = self.cluster.machine, {}
        with ExitStack() as stack:
            for name, line in lines.items():
                log = machine.directory / f"found-{name}.log"
                founders[name] = PromptedProcess(machine.command(line), log)
                stack.callback(founders[name].close)
            confirm_fingerprint(*founders.values())
            return {name: founder.finish() for name, founder in founders.items()}

    def share_dataset(self) -> None:
        """Let Health's application read Housing's dataset `flats`."""
        self.housing.exec("tee flats.csv", _FLATS)
        self.housing.run_as(
            "steward", "dataset add flats.csv --yes --classification internal --sharing conditional"
        )
        self.health.get_token("app")
        self.grant_id = self.health.submit(
            "steward",
            "grant request housing/flats --field id --field street --application test-app "
            "--purpose 'Service provision' --legal-basis 'Public interest'",
        )
        self.housing.submit("steward", f"grant approve {self.grant_id} --version 1")
        self._consumer_url = self.health.get_url()

    def add_second_node(self) -> None:
        """Install Housing's second release, and let it join with an invitation."""
        (text,) = code_blocks("Add a second node", "yaml", guide="kubernetes.md")
        self.cluster.run("cat > second.yaml", text)
        self.values["config"]["sources"]["flats"] = self.housing.read_config()["sources"]["flats"]
        self.follow(page_section("Add a second node", guide="kubernetes.md"))
        self.cluster.provision("concordat", "second.example")
        self.health.run_as("delegate", "consortium invite")
        self.health.exec("cat invitation.json > invitation.json")
        self.second.wait_in_setup("no node yet")
        for line in page_section("Join a consortium", guide="kubernetes.md"):
            line = line.replace("concordat-0", "second-0")
            self.follow([line.replace("housing.example", "second.example")])
        self.admit(self.second, "admit-node")

    def admit(self, release: Release, proposal: str) -> None:
        """Vote for housing.enrolment.json, and start that node with the dataset's file."""
        self.health.exec("tee /tmp/enrolment.json < housing.enrolment.json")
        proposal_id = self.health.submit(
            "delegate", f"consortium propose {proposal} /tmp/enrolment.json --reason test"
        )
        self.parks.submit("delegate", f"consortium vote {proposal_id} yes")
        release.exec("tee flats.csv", _FLATS, container="setup")
        release.delete_pod()
        release.wait_until_ready()

    def look_up(self) -> str | None:
        """Send one lookup, without retries. Return the error, if any."""
        response = httpx2.post(
            f"{self._consumer_url}/v1/exchanges",
            json={"grant_id": self.grant_id, "query": {"where": {"id": "A1"}}, "case": "A-17"},
            headers={"Authorization": f"Bearer {self.health.get_token('app')}"},
            timeout=TIMEOUT_S,
            trust_env=False,
            verify=False,  # there is no TLS, and loading the authorities is slow
        )
        return None if response.json().get("rows") == [["A1", "Hill Road"]] else response.text

    @contextmanager
    def continuous_lookups(self, title: str) -> Iterator[list[str]]:
        """Send lookups at a fixed rate. Afterwards, the list has their errors."""
        failures: list[str] = []
        lookups: list[Future[str | None]] = []
        stopped = threading.Event()

        def send() -> None:
            while not stopped.wait(LOOKUP_INTERVAL_S):
                lookups.append(pool.submit(self.look_up))

        with ThreadPoolExecutor(16) as pool:
            sender = pool.submit(send)
            try:
                yield failures
            finally:
                stopped.set()
                sender.result()
        failures.extend(error for lookup in lookups if (error := lookup.result()))
        print(f"{title}: {len(failures)} of {len(lookups)} lookups failed")
        assert len(lookups) >= 20
