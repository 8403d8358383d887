"""Docker Engine in the isolated machine, and the images that it builds for Kubernetes.

No registry or package index is reachable. Debian's Python stands in for the official base image,
and its pip is configured to use a local server for the wheels, so the Dockerfile runs unchanged.
"""

import atexit
import os
import re
import shutil
from functools import cache
from pathlib import Path
from tempfile import mkdtemp

from support.machine import ADDRESS, Machine, running_machine
from support.paths import PROJECT
from support.write_load import wait_for

NODE_IMAGE = "docker.io/library/concordat:latest"
PAUSE_IMAGE = "registry.example/pause:1"
"""The sandbox image of pods."""

_WHEELS_PORT = 3141


def start_docker(machine: Machine) -> None:
    """Start Docker Engine, and wait until it responds."""
    # Syncing and deleting the images on a disk takes minutes. This needs about 3 GB of memory.
    machine.run("mount -t tmpfs -o size=8g,mode=710 tmpfs /var/lib/docker")
    engine = machine.start("dockerd", "exec dockerd --exec-opt native.cgroupdriver=cgroupfs")

    def responds() -> bool:
        assert engine.poll() is None, (machine.directory / "dockerd.log").read_text()[-3000:]
        return machine.run("docker version || ! sleep 0.5", check=False).returncode == 0

    wait_for(responds, "Docker Engine", timeout_s=180)


def prepare_builds(machine: Machine) -> None:
    """Provide the base image and the wheels that the Dockerfile needs."""
    machine.start("wheels", f"python3 -m http.server -d /opt/machine/wheels {_WHEELS_PORT}")
    dockerfile = (PROJECT / "docker" / "Dockerfile").read_text(encoding="utf-8")
    [base] = re.findall(r"^ARG BASE=(\S+)", dockerfile, re.MULTILINE)
    settings = (
        "ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin PIP_NO_INDEX=1 "
        f"PIP_FIND_LINKS=http://{ADDRESS}:{_WHEELS_PORT} PIP_TRUSTED_HOST={ADDRESS}"
    )
    machine.run(["docker", "import", "--change", settings, "/opt/machine/images/python.tar", base])


def saved_images(machine: Machine) -> Path:
    """Put an archive of `NODE_IMAGE` and `PAUSE_IMAGE` into the machine's directory.

    It is built once per test run, unless `CONCORDAT_TEST_IMAGES` names that of an earlier run.
    """
    archive = os.environ.get("CONCORDAT_TEST_IMAGES") or _build_images()
    return shutil.copyfile(archive, machine.directory / "images.tar")


@cache
def _build_images() -> Path:
    directory = Path(mkdtemp(prefix="concordat-images-", dir="/var/tmp"))
    atexit.register(shutil.rmtree, directory)
    # In a machine of its own, because Docker's firewall rules would block the traffic of pods.
    with running_machine(directory) as machine:
        start_docker(machine)
        prepare_builds(machine)
        machine.run(f"docker build -f /src/docker/Dockerfile -t {NODE_IMAGE} /src", timeout_s=1200)
        machine.run(
            f"""tar --create --dereference --directory /usr/bin catatonit |
                docker import --change 'ENTRYPOINT ["/catatonit", "-P"]' - {PAUSE_IMAGE}
            docker save --output images.tar {NODE_IMAGE} {PAUSE_IMAGE}"""
        )
    return directory / "images.tar"
