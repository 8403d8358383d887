"""The Helm chart in real pods, set up with the commands of docs/guides/kubernetes.md."""

import json
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx2
import pytest
from support.helm_consortium import CHART, HelmConsortium
from support.kubernetes import KUBECONFIG, TIMEOUT_S, KubernetesCluster
from support.machine import ADDRESS, running_machine
from support.runbook_commands import code_blocks, page_section
from support.services import RegistryService, Reply, registry_service

pytestmark = [pytest.mark.interop, pytest.mark.timeout(1800)]

PROXIES = {"http": {"trusted_proxies": "10.0.0.0/8"}}
UPGRADE = page_section("Change the configuration", guide="kubernetes.md")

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
        "siblings": ["other"],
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
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KubernetesCluster]:
    with running_machine(tmp_path_factory.mktemp("kubernetes")) as machine:
        cluster = KubernetesCluster(machine)
        cluster.start()
        cluster.run("ln -s /src/docker docker")
        start_traefik(cluster)
        with machine.network():
            yield cluster


def start_traefik(cluster: KubernetesCluster) -> None:
    ingress_class = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": {"name": "traefik"},
        "spec": {"controller": "traefik.io/ingress-controller"},
    }
    cluster.run("kubectl create -f -", json.dumps(ingress_class))
    (options,) = code_blocks("Configure the Ingress", "text", guide="kubernetes.md")
    cluster.machine.start(
        "traefik",
        f"KUBECONFIG={KUBECONFIG} exec traefik --accessLog --entryPoints.web.address=:80 "
        f"--entryPoints.websecure.address=:443 {' '.join(options.split())} "
        "--providers.kubernetesIngress.allowExternalNameServices",
    )


def connect_to_ingress(host: str) -> httpx2.Client:
    return httpx2.Client(
        base_url=f"https://{ADDRESS}",
        headers={"Host": host},
        verify=False,
        trust_env=False,
        timeout=TIMEOUT_S,
    )


@pytest.mark.parametrize("name", VALUE_SETS)
def test_pod_is_admitted_as_restricted_and_peers_reach_it_unready(
    name: str, cluster: KubernetesCluster
) -> None:
    values, scope = json.dumps(VALUE_SETS[name]), f"--namespace {name}"
    cluster.run(f"helm lint --strict {CHART} --values -", values)
    cluster.run(f"kubectl create namespace {name}")
    cluster.run(f"kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted")
    manifests = cluster.run(f"helm template node {CHART} {scope} --values -", values)
    cluster.run(f"kubectl apply {scope} --validate=strict --warnings-as-errors -f -", manifests)
    assert not cluster.get(f"pod node-0 {scope}")["spec"]["enableServiceLinks"]
    refused = cluster.run_failing(f"kubectl run unrestricted --image none {scope}")
    assert "violates PodSecurity" in refused

    # The pod has no volume, so it never starts.
    status = json.dumps({"status": {"podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}]}})
    cluster.run(f"kubectl patch pod node-0 {scope} --subresource status --patch '{status}'")
    query = f"endpointslices {scope} --selector kubernetes.io/service-name=node-peer"
    cluster.wait_for(
        lambda: any(each["endpoints"] for each in cluster.get(query)["items"]), "an endpoint"
    )
    (endpoints,) = cluster.get(query)["items"]
    conditions = endpoints["endpoints"][0]["conditions"]
    assert conditions["ready"] and not conditions["serving"]
    assert endpoints["ports"][0]["port"] == (7401 if name == "full" else 7400)
    cluster.run(f"kubectl delete {scope} --wait=false -f -", manifests)


# The chart's Ingress, with a recording server in place of the node.


@pytest.fixture(scope="module")
def backend(cluster: KubernetesCluster) -> Iterator[RegistryService]:
    with registry_service() as backend:
        port = backend.server_port
        values = {
            "config": PROXIES,
            "service": {"port": port},
            "ingress": {"enabled": True, "className": "traefik", "host": "stub.example"},
        }
        cluster.run(
            f"""kubectl create service externalname stub-http --external-name localhost --tcp {port}
            helm template stub {CHART} -s templates/ingress.yaml -f - | kubectl create -f -""",
            json.dumps(values),
        )
        cluster.wait_for_success(f"curl -kf -H 'Host: stub.example' https://{ADDRESS}/api/persons")
        yield backend


@pytest.fixture
def ingress(backend: RegistryService) -> Iterator[httpx2.Client]:
    backend.received.clear()
    backend.respond = lambda _: Reply()
    with connect_to_ingress("stub.example") as client:
        yield client


def test_ingress_requires_tls_and_logs_no_url(
    cluster: KubernetesCluster, backend: RegistryService, ingress: httpx2.Client
) -> None:
    target = "/v1/services/a/b/SYN-0007%2F1?case=private"
    assert ingress.get(target).status_code == 200
    assert ingress.get(f"http://{ADDRESS}/plain").status_code == 404
    assert [request.target for request in backend.received] == [target]
    assert "SYN-0007" not in cluster.wait_for_success("cat traefik.log", containing="/plain")


@pytest.mark.parametrize("method", ["GET", "POST", "PUT", "DELETE"])
def test_ingress_does_not_repeat_a_request(
    method: str, backend: RegistryService, ingress: httpx2.Client
) -> None:
    ingress.get("/first")  # would leave a connection in the pool
    backend.respond = lambda _: None
    assert ingress.request(method, "/lost").status_code == 502
    assert [request.target for request in backend.received] == ["/first", "/lost"]


def test_ingress_passes_large_bodies_and_cookies(
    backend: RegistryService, ingress: httpx2.Client
) -> None:
    cookie, body = "session=" + "x" * 15_000, bytes(32 * 2**20)
    backend.respond = lambda request: Reply(request.body, headers={"Set-Cookie": cookie})
    response = ingress.post("/", content=body)
    assert len(response.content) == len(body) and response.headers["Set-Cookie"] == cookie


def test_ingress_waits_for_slow_uploads_and_responses(
    backend: RegistryService, ingress: httpx2.Client
) -> None:
    uploaded = threading.Event()

    def upload() -> Iterator[bytes]:
        yield b"a"
        time.sleep(63)  # Traefik's default limit is 60 s
        uploaded.set()
        yield b"b"

    backend.respond = lambda request: Reply(request.body) if uploaded.wait(TIMEOUT_S) else None
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(ingress.get, "/")
        assert ingress.post("/", content=upload(), headers={"Content-Length": "2"}).text == "ab"
        assert waiting.result().status_code == 200


# Three departments. Each test leaves their nodes ready.


@pytest.fixture(scope="module")
def city(cluster: KubernetesCluster) -> HelmConsortium:
    city = HelmConsortium(cluster)
    city.install()
    city.found()
    city.share_dataset()
    return city


def test_lookup_between_pods(city: HelmConsortium) -> None:
    assert city.look_up() is None


def test_pod_has_no_api_token_and_logs_no_secret(city: HelmConsortium) -> None:
    for container in ("node", "backup"):
        city.housing.exec("test ! -e /var/run/secrets/kubernetes.io", container=container)
    assert city.housing.exec("id -u") == "10001\n"
    log = city.cluster.run("kubectl logs concordat-0 --all-containers")
    assert "a password" not in log and city.recovery_key not in log


def test_single_node_does_not_block_a_drain(city: HelmConsortium) -> None:
    city.cluster.run(
        "kubectl drain machine --dry-run=server --delete-emptydir-data --timeout 60s "
        "--pod-selector app.kubernetes.io/instance=health"
    )


def test_node_streams_through_the_ingress(city: HelmConsortium) -> None:
    with connect_to_ingress("data.housing.example") as client:
        catalogue = client.get("/catalogue", headers={"X-Forwarded-Host": "forged.example"})
        assert "https://data.housing.example/v1/openapi.json" in catalogue.text
        token = {"Authorization": f"Bearer {city.housing.get_token('steward')}"}
        with client.stream("GET", "/v1/events?after_height=0", headers=token) as events:
            assert any(city.grant_id in line for line in events.iter_lines())
    # The node refuses an endless upload, so nothing has buffered it.
    response = city.cluster.run(
        "curl -k --max-time 60 --limit-rate 100k -H 'Host: data.housing.example' -H Expect: "
        f"-X POST --upload-file - https://{ADDRESS}/v1/reports < /dev/zero"
    )
    assert json.loads(response)["status"] == 401


def test_unready_node_is_alive_and_reachable(city: HelmConsortium) -> None:
    city.housing.exec("concordat-node maintenance on --force")
    city.cluster.wait_for_success("kubectl wait pod/concordat-0 --for condition=Ready=false")
    city.cluster.run(city.housing.get_liveness_command())
    time.sleep(3)  # Traefik applies changes every 2 s
    with connect_to_ingress("data.housing.example") as client:
        status = client.get("/healthz").status_code
    city.housing.exec("concordat-node maintenance off")
    city.housing.wait_until_ready()
    assert status == 200


def test_frozen_node_fails_its_liveness_probe(city: HelmConsortium) -> None:
    _, node = city.parks.get_pod()["status"]["containerStatuses"]
    container = node["containerID"].removeprefix("containerd://")
    city.cluster.run(f"ctr -n k8s.io tasks kill --signal SIGSTOP {container}")
    error = city.cluster.run_failing(city.parks.get_liveness_command())
    city.cluster.run(f"ctr -n k8s.io tasks kill --signal SIGCONT {container}")
    city.parks.wait_until_ready()
    assert "timed out" in error


def test_keys_cannot_run_twice(city: HelmConsortium) -> None:
    city.cluster.run("kubectl scale statefulset concordat --replicas 2")
    city.cluster.wait_for_success("kubectl describe pod concordat-1", containing="ReadWriteOncePod")
    city.cluster.run("kubectl scale statefulset concordat --replicas 1")
    # With ReadWriteOnce, a second pod would have its own ports, so only the store's lock stops it.
    config = re.sub(r"(?m)^(listen = .*):\d+", r"\1:0", city.housing.exec("cat node.toml"))
    city.housing.exec("tee second.toml", config)
    second = city.housing.build_exec("concordat-node run --config second.toml")
    assert "in use by another process" in city.cluster.run_failing(second)


def test_values_are_merged_only_if_they_are_valid(city: HelmConsortium) -> None:
    housing, config = city.housing, city.values["config"]
    before = housing.read_config()
    assert before["limits"] == {"spool_bytes_max": 2**33}
    assert before["sources"]["residents"] == config["sources"]["residents"]
    config["limits"] = {"result_rows_mxa": 5}
    city.follow(UPGRADE)
    housing.wait_in_setup("did you mean result_rows_max?")
    assert housing.read_config(container="setup") == before

    config["limits"] = {"result_rows_max": 5}
    config["console"]["my_data_secret_file"] = config["sources"].pop("residents")["password_file"]
    config["console"]["my_data_issuer"] = "https://id.example"
    more = {"kind": "csv", "dataset": "more", "path": "flats.csv", "columns": {"number": "id"}}
    config["sources"]["more"] = more
    city.follow(UPGRADE)
    housing.wait_until_ready()
    merged = housing.read_config()
    assert merged["limits"] == config["limits"]
    assert merged["sources"] == {"flats": before["sources"]["flats"], "more": more}
    add_token, doctor = page_section("Run commands", guide="kubernetes.md")
    city.follow([add_token])
    report = city.cluster.wait_for_success(doctor)
    assert report.startswith(("healthy", "working")) and "read by others" not in report


def test_failed_backup_is_an_event_and_leaves_the_pod_ready(city: HelmConsortium) -> None:
    target = "/var/lib/backups/housing.backup"
    verify = f"concordat-node backup --verify {target}"
    city.cluster.wait_for_success(city.housing.build_exec(f"test -e {target}"))
    city.housing.exec(verify, city.recovery_key)
    city.housing.exec(f"sh -c 'echo other > {target}; touch -d yesterday {target}'")
    show_events = page_section("Back up the node", guide="kubernetes.md")[0]
    city.cluster.wait_for_success(show_events, containing="the backup of housing failed")
    assert "is not a backup" in city.cluster.run("kubectl logs concordat-0 -c backup")
    city.housing.exec(f"rm {target}")
    for container in city.housing.get_pod()["status"]["containerStatuses"]:
        assert container["ready"] and container["restartCount"] == 0


def test_lost_volumes_are_restored(city: HelmConsortium) -> None:
    housing = city.housing
    city.follow(page_section("Back up the node", guide="kubernetes.md"))
    city.follow(page_section("Stop the node for recovery", guide="kubernetes.md"))
    housing.wait_in_setup("paused")
    city.cluster.run("kubectl delete pvc/concordat-data pvc/concordat-backups sts/concordat")
    city.follow(UPGRADE)
    city.cluster.provision("concordat", "housing.example")
    housing.wait_in_setup("no node yet")

    restore = page_section("Restore a lost volume", guide="kubernetes.md")
    output = city.follow(restore, city.recovery_key)
    assert "/var/lib/ledger-copy/housing.ledger-copy  installed" in output
    assert "propose replace-node housing" in output
    city.admit(housing, "replace-node --votes housing")
    city.cluster.wait_for(lambda: city.look_up() is None, "a lookup at the restored node")
    assert "flats" in housing.run_as("steward", "dataset list"), "with the token from before"


@pytest.fixture(scope="module")
def redundant_city(city: HelmConsortium) -> HelmConsortium:
    city.add_second_node()
    return city


def test_no_lookup_fails_during_a_rolling_upgrade(redundant_city: HelmConsortium) -> None:
    city = redundant_city
    city.values["image"]["tag"] = "next"
    with city.continuous_lookups("rolling upgrade") as failures:
        city.follow(page_section("Upgrade two nodes", guide="kubernetes.md"))
    assert failures == []
    for release in (city.housing, city.second):
        assert release.get_pod()["spec"]["containers"][0]["image"].endswith(":next")


def test_no_lookup_fails_during_evictions(redundant_city: HelmConsortium) -> None:
    city = redundant_city
    exit_codes = "{.status.containerStatuses[*].state.terminated.exitCode}"
    city.cluster.machine.start("exit-codes", f"kubectl get pods -w -o jsonpath='{exit_codes} '")
    with city.continuous_lookups("evictions") as failures:
        for release, sibling in ((city.housing, city.second), (city.second, city.housing)):
            old = release.get_pod()["metadata"]["uid"]
            city.cluster.wait_for_success(release.build_eviction())
            assert "disruption budget" in city.cluster.run_failing(sibling.build_eviction())
            release.wait_for_replacement(old)
        city.second.wait_until_ready()
    assert failures == []
    assert set(city.cluster.run("cat exit-codes.log").split()) == {"0"}
    assert city.cluster.get("events -A --field-selector reason=FailedPreStopHook")["items"] == []


def test_second_disruption_budget_is_refused(redundant_city: HelmConsortium) -> None:
    error = redundant_city.cluster.run_failing(f"{UPGRADE[0]} --set 'siblings={{second}}'")
    assert "concordat-siblings" in error


def test_uninstall_keeps_the_volumes(cluster: KubernetesCluster) -> None:
    cluster.run(f"helm install node {CHART} -n removed --create-namespace")
    cluster.run("helm uninstall node -n removed")
    claims = cluster.get("persistentvolumeclaims -n removed")["items"]
    assert [claim["metadata"].get("deletionTimestamp") for claim in claims] == [None] * 3
