"""System call fault injection with strace."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from support.cluster import Department, build_command


@contextmanager
def inject_fault(node: Department, injection: str) -> Iterator[None]:
    """Inject a fault into a running node's sync calls for the duration of the block."""
    assert node.process is not None
    tracer = subprocess.Popen(
        [
            "strace",
            *("-f", "-qq", "-o", "/dev/null", "-p", str(node.process.pid)),
            *("-e", "trace=fdatasync,fsync", "-e", injection),
        ],
        start_new_session=True,
    )
    try:
        yield
    finally:
        if tracer.poll() is None:
            tracer.send_signal(signal.SIGINT)
        tracer.wait(30)


def start_traced(department: Department, *injection: str) -> subprocess.Popen[bytes]:
    """Start a node under strace with fault injection, and return the strace process."""
    with (department.folder / "node.log").open("ab") as log:
        department.process = subprocess.Popen(
            [
                "strace",
                *("-f", "-qq", "-o", str(department.folder / "strace.log"), *injection),
                *build_command(
                    "concordat-node", "run", "--config", str(department.folder / "node.toml")
                ),
            ],
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    return department.process


def kill_traced(tracer: subprocess.Popen[bytes]) -> None:
    """Kill strace and its node. Killing only strace would leave the node running."""
    if tracer.poll() is None:
        os.killpg(tracer.pid, signal.SIGKILL)
    tracer.wait()
