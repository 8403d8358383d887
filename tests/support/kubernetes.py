"""A Kubernetes cluster with one kubelet, in the isolated machine.

It has no storage driver and no cloud. `KubernetesCluster.provision` does their work: volumes are
local directories, and kube-proxy routes the addresses of load balancers.
"""

import json
import time
from collections.abc import Callable
from itertools import count
from typing import Any

from support.docker_engine import PAUSE_IMAGE, saved_images
from support.machine import ADDRESS, Machine

TIMEOUT_S = 300
KUBECONFIG = "/root/.kube/config"

_STATE = "/run/kubernetes"  # in memory, so that a busy disk does not stall etcd
_POD_NETWORK = "10.42.0.0/24"
_CNI_PLUGIN = {
    "type": "ptp",
    "ipam": {"type": "host-local", "subnet": _POD_NETWORK, "routes": [{"dst": "0.0.0.0/0"}]},
}
_FILES = {
    "tokens.csv": "admin-token,admin,1,system:masters\n",
    "hosts": "",
    "pods.conflist": json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [_CNI_PLUGIN]}),
    "containerd.toml": f"""
        version = 2
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{PAUSE_IMAGE}"
        restrict_oom_score_adj = true
        disable_apparmor = true
        cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{_STATE}"}}
    """,
    "kubelet.yaml": f"""
        apiVersion: kubelet.config.k8s.io/v1beta1
        kind: KubeletConfiguration
        authentication: {{anonymous: {{enabled: true}}, webhook: {{enabled: false}}}}
        authorization: {{mode: AlwaysAllow}}
        cgroupDriver: cgroupfs
        enforceNodeAllocatable: []
        evictionHard: {{memory.available: 0%, nodefs.available: 0%, imagefs.available: 0%}}
        imageGCHighThresholdPercent: 100
        protectKernelDefaults: true
        failSwapOn: false
        clusterDNS: [{ADDRESS}]
        clusterDomain: cluster.local
        resolvConf: ""
    """,
    "Corefile": f"""
        example {{
            bind {ADDRESS}
            hosts {_STATE}/hosts {{
                reload 1s
            }}
        }}
        cluster.local {{
            bind {ADDRESS}
            kubernetes {{
                kubeconfig {KUBECONFIG} test
            }}
        }}
    """,
}
_API_SERVER = (
    f"kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address {ADDRESS} "
    "--cert-dir . --token-auth-file tokens.csv --authorization-mode RBAC "
    "--service-account-key-file accounts.key --service-account-signing-key-file accounts.key "
    "--service-account-issuer https://test --service-cluster-ip-range 10.96.0.0/24 "
    "--kubelet-preferred-address-types InternalIP"
)
_API_CLIENTS = (
    "kube-controller-manager --secure-port 0 --leader-elect=false --root-ca-file apiserver.crt "
    "--pvclaimbinder-sync-period 2s --node-monitor-grace-period 10m",
    "kube-scheduler --secure-port 0 --leader-elect=false",
    f"kubelet --config kubelet.yaml --node-ip {ADDRESS} "
    "--oom-score-adj $(cat /proc/self/oom_score_adj)",
    # The zeros leave the kernel's settings alone.
    f"kube-proxy --proxy-mode iptables --cluster-cidr {_POD_NETWORK} --conntrack-max-per-core 0 "
    "--conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 --oom-score-adj 0",
)


class KubernetesCluster:
    """Runs command lines in the machine, where `helm` and `kubectl` act as the administrator."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self._host_numbers = count(1)

    def start(self) -> None:
        """Start the cluster with the node's image. It ends with the machine."""
        images = saved_images(self.machine)
        self.machine.path(_STATE).mkdir()
        for name, content in _FILES.items():
            self.machine.path(f"{_STATE}/{name}").write_text(content)
        self.run(
            f"""openssl genrsa -out {_STATE}/accounts.key 2048
            kubectl config set-cluster test --server https://{ADDRESS}:6443 \
                --insecure-skip-tls-verify
            kubectl config set-credentials admin --token admin-token
            kubectl config set-context test --cluster test --user admin
            kubectl config use-context test"""
        )
        for line in ("containerd --config containerd.toml", "etcd", _API_SERVER):
            self._start_daemon(line)
        self.wait_for_success("ctr version")
        self.run(f"ctr -n k8s.io images import {images}")
        images.unlink()
        self.wait_for_success("kubectl get --raw /readyz")
        for line in _API_CLIENTS:
            self._start_daemon(f"{line} --kubeconfig {KUBECONFIG}")
        self._start_daemon("coredns")
        self.wait_for_success("kubectl wait node/machine --for condition=Ready")

    def _start_daemon(self, line: str) -> None:
        self.machine.start(line.split()[0], f"cd {_STATE}; exec {line}")

    def run(self, line: str, text: str = "") -> str:
        """Run a line that must succeed, with `text` as its input, and return its output."""
        return self.machine.run(line, input=text).stdout

    def run_failing(self, line: str) -> str:
        """Run a line that must fail, and return its error output."""
        done = self.machine.run(line, check=False)
        assert done.returncode != 0, f"{line}\n{done.stdout}"
        return done.stderr

    def get(self, arguments: str) -> Any:
        """Wait until an object exists, and return it."""
        return json.loads(self.wait_for_success(f"kubectl get {arguments} --output json"))

    def wait_for(self, condition: Callable[[], object], description: object) -> None:
        """Poll until `condition` is true. The interval is long, because most polls run kubectl."""
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            if time.monotonic() > deadline:
                state = self.machine.run("kubectl events -A; kubectl get pods -A", check=False)
                raise AssertionError(f"timed out: {description}\n{state.stdout[-5000:]}")
            time.sleep(1)

    def wait_for_success(self, line: str, *, containing: str = "") -> str:
        """Repeat a line until it succeeds with `containing` in its output, and return that."""
        last = {"line": line}

        def succeeds() -> bool:
            done = self.machine.run(line, check=False)
            last.update(stdout=done.stdout, stderr=done.stderr)
            return done.returncode == 0 and containing in done.stdout

        self.wait_for(succeeds, last)
        return last["stdout"]

    def provision(self, namespace: str, host_name: str) -> None:
        """Create volumes for a namespace's new claims, and name its new load balancer."""
        for claim in self.get(f"persistentvolumeclaims -n {namespace}")["items"]:
            if claim["status"]["phase"] == "Pending":
                self._create_volume(claim)
        for service in self.get(f"services -n {namespace}")["items"]:
            if service["spec"]["type"] == "LoadBalancer" and not service["status"]["loadBalancer"]:
                address = f"192.0.2.{next(self._host_numbers)}"
                status = {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}
                self.run(
                    f"kubectl patch service {service['metadata']['name']} -n {namespace} "
                    f"--subresource status --patch '{json.dumps(status)}'"
                )
                self.run(f"echo {address} {host_name} >> {_STATE}/hosts")

    def _create_volume(self, claim: Any) -> None:
        name = claim["metadata"]["uid"]
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}
        volume = {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": name},
            "spec": {
                "capacity": claim["spec"]["resources"]["requests"],
                "accessModes": claim["spec"]["accessModes"],
                "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
                "local": {"path": f"/srv/{name}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            },
        }
        self.run(f"mkdir -p -m 700 /srv/{name}/lost+found; kubectl create -f -", json.dumps(volume))
