"""A real Kubernetes control plane, and a stand-in for the kubelet that it lacks."""

import json
import os
import shlex
import subprocess
import sys
import time
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from support.interop_tools import KUBERNETES
from support.ports import free_ports
from support.requirements import needs_file

TIMEOUT_S = 180


def wait_for(condition: Callable[[], object], description: str) -> None:
    """Poll until `condition` is true. The interval is long, because most polls start `kubectl`."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"waited {TIMEOUT_S} s for {description}"
        time.sleep(0.5)


@contextmanager
def running(command: list[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process until the context ends."""
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


class Shell:
    """Runs command lines in a directory, with `helm` and `kubectl` set up for the cluster."""

    def __init__(self, directory: Path) -> None:
        needs_file(str(KUBERNETES / "bin" / "helm"))
        self.directory = directory
        path = f"{Path(sys.executable).parent}:{KUBERNETES / 'bin'}:{os.environ['PATH']}"
        self._environment = {"PATH": path, "HOME": str(directory)}

    def attempt(self, line: str, text: str = "") -> subprocess.CompletedProcess[str]:
        """Run a line with `text` as its input."""
        return subprocess.run(
            ["bash", "-c", line],
            cwd=self.directory,
            env=self._environment,
            input=text,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def run(self, line: str, text: str = "") -> str:
        """Run a line that must succeed, and return its output."""
        done = self.attempt(line, text)
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
        return done.stdout

    def get(self, arguments: str) -> Any:
        """Wait until an object exists, and return it."""
        line = f"kubectl get {arguments} --output json"
        if (done := self.attempt(line)).returncode == 0:
            return json.loads(done.stdout)
        wait_for(lambda: self.attempt(line).returncode == 0, arguments)
        return json.loads(self.run(line))


@contextmanager
def control_plane(shell: Shell) -> Iterator[None]:
    """Run etcd, the API server and the controller manager, and point `shell` at them."""
    state = shell.directory / "control-plane"
    client_port, peer_port, api_port = free_ports(3)
    etcd, key = f"http://127.0.0.1:{client_port}", state / "accounts.key"
    state.mkdir()
    (state / "tokens.csv").write_text("admin-token,admin,1,system:masters\n")
    shell.run(f"openssl genrsa -out {key} 2048")
    shell.run(
        f"kubectl config set-cluster test --server https://127.0.0.1:{api_port} "
        "--insecure-skip-tls-verify && kubectl config set-credentials admin --token admin-token && "
        "kubectl config set-context test --cluster test --user admin && "
        "kubectl config use-context test"
    )
    with ExitStack() as stack:

        def start(program: str, options: str) -> None:
            command = [str(KUBERNETES / "bin" / program), *options.split()]
            stack.enter_context(running(command, state / f"{program}.log"))

        start(
            "etcd",
            f"--data-dir {state}/etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} "
            f"--listen-peer-urls http://127.0.0.1:{peer_port}",
        )
        start(
            "kube-apiserver",
            f"--etcd-servers {etcd} --bind-address 127.0.0.1 --secure-port {api_port} "
            "--advertise-address 192.0.2.1 --endpoint-reconciler-type none "
            f"--cert-dir {state} --token-auth-file {state}/tokens.csv --authorization-mode RBAC "
            f"--service-account-key-file {key} --service-account-signing-key-file {key} "
            "--service-account-issuer https://test --service-cluster-ip-range 10.96.0.0/24",
        )
        wait_for(lambda: shell.attempt("kubectl get --raw /readyz").returncode == 0, "the API")
        start(
            "kube-controller-manager",
            f"--kubeconfig {shell.directory}/.kube/config --secure-port 0 --leader-elect=false "
            "--controllers serviceaccount,statefulset,job,endpointslice",
        )
        yield


class LocalPod:
    """Runs the containers of a Pod as local processes. Needs root.

    Each process has the Pod's user, groups and variables, and a mount namespace with a read-only
    root and the Pod's volumes, which must be mounted below /run or /var/lib. /tmp is replaced by
    TMPDIR, and the process may read any file, because the checkout may be anywhere.
    """

    def __init__(self, shell: Shell, pod: Any) -> None:
        self._shell, self.spec, self.uid = shell, pod["spec"], pod["metadata"]["uid"]
        self._volumes = {volume["name"]: self._set_up(volume) for volume in self.spec["volumes"]}
        containers = self.spec["initContainers"] + self.spec["containers"]
        self.containers = {container["name"]: container for container in containers}

    def _set_up(self, volume: Any) -> Path:
        """Create a volume's directory and apply `fsGroup`. A claim's directory outlives the Pod."""
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        directory = self._shell.directory / "volumes" / (claim or f"{self.uid}-{volume['name']}")
        directory.mkdir(parents=True, exist_ok=True)
        if claim:
            (directory / "lost+found").mkdir(0o700, exist_ok=True)
        if source := volume.get("secret"):
            data = self._shell.get(f"secret {source['secretName']}")["data"]
            files = {name: b64decode(value) for name, value in data.items()}
        elif source := volume.get("configMap"):
            data = self._shell.get(f"configmap {source['name']}")["data"]
            files = {name: value.encode() for name, value in data.items()}
        if source:
            (directory / "..version").mkdir()
            (directory / "..data").symlink_to("..version")
            for name, content in files.items():
                (directory / "..version" / name).write_bytes(content)
                (directory / "..version" / name).chmod(source["defaultMode"])
                (directory / name).symlink_to(f"..data/{name}")
        self._shell.run(
            f"chgrp -hR {self.spec['securityContext']['fsGroup']} {directory} && "
            f"chmod -R ug+{'r' if source else 'rw'}X {directory} && "
            f"find {directory} -type d -exec chmod g+s {{}} +"
        )
        return directory

    def build_command(self, name: str, *command: str) -> list[str]:
        """Return the command line that runs `command`, or else its own, in a container."""
        container, user = self.containers[name], self.spec["securityContext"]
        steps = ["mount -t tmpfs none /run", "mount -t tmpfs none /var/lib"]
        for mount in container["volumeMounts"]:
            target = "/run/tmp" if mount["mountPath"] == "/tmp" else mount["mountPath"]
            assert target.startswith(("/run/", "/var/lib/")), target
            options = "bind,ro" if mount.get("readOnly") else "bind"
            source = self._volumes[mount["name"]]
            steps += [f"mkdir -p {target}", f"mount -o {options} {source} {target}"]
        assert container["securityContext"]["readOnlyRootFilesystem"]
        steps += ["mount -o remount,bind,ro /", f"cd {container['workingDir']}", 'exec "$@"']
        return [
            *("unshare", "--mount", "sh", "-c", " && ".join(steps), "sh", "setpriv"),
            *(f"--reuid={user['runAsUser']}", f"--regid={user['runAsGroup']}"),
            *(f"--groups={user['fsGroup']}", "--inh-caps=+dac_read_search"),
            *("--ambient-caps=+dac_read_search", "env", "--ignore-environment"),
            *(f"PATH={Path(sys.executable).parent}:/usr/bin:/bin", "TMPDIR=/run/tmp"),
            *(f"{variable['name']}={variable['value']}" for variable in container.get("env", [])),
            *(command or container["command"]),
        ]

    def exec(self, name: str, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command in a container, like `kubectl exec`."""
        return self._shell.attempt(shlex.join(self.build_command(name, *command)))
