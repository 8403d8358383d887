"""No signal is lost while `concordat-node` starts, and a reload never ends it.

The kernel drops a signal for process 1 of a container unless that has a handler or blocks it.
"""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.cluster import Cluster, build_command
from support.in_process_cluster import bootstrap_cluster
from support.requirements import needs_root, needs_tool
from support.write_load import wait_for

pytestmark = pytest.mark.slow

PAUSE = """
import os, sys

def pause(event, arguments):
    if event in ("import", "open") and str(arguments[0]).endswith({stage!r}):
        os.write(1, os.readlink("/proc/self").encode() + b"\\n")
        os.read(0, 1)

sys.addaudithook(pause)
"""
"""At a module or file, prints the process ID on the host and waits for the end of the input."""

FIRST_IMPORT = "click"
VALIDATION = "genesis.json"


@dataclass
class PausedCommand:
    process: subprocess.Popen[bytes]
    process_id: int
    log: Path


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    cluster = Cluster(tmp_path_factory.mktemp("signals"), {"housing": "Housing Bureau"})
    bootstrap_cluster(cluster)
    yield cluster["housing"].folder
    cluster.close()


@contextmanager
def paused(directory: Path, name: str, stage: str, *, is_init: bool) -> Iterator[PausedCommand]:
    command = build_command("concordat-node", name)
    if is_init:
        needs_root()
        needs_tool("unshare")
        command = ["unshare", "--pid", "--fork", "--kill-child", *command]
    (directory / "sitecustomize.py").write_text(PAUSE.format(stage=stage))
    log = directory / "signals.log"
    with (
        log.open("wb") as errors,
        subprocess.Popen(
            command,
            cwd=directory,
            env=os.environ | {"PYTHONPATH": str(directory)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
        ) as process,
    ):
        try:
            assert process.stdout is not None
            yield PausedCommand(process, int(process.stdout.readline()), log)
        finally:
            process.kill()


@pytest.mark.parametrize("is_init", [False, True])
@pytest.mark.parametrize("stage", [FIRST_IMPORT, VALIDATION])
@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGINT])
def test_starting_node_stops_cleanly(directory: Path, stop: int, stage: str, is_init: bool) -> None:
    with paused(directory, "run", stage, is_init=is_init) as node:
        os.kill(node.process_id, stop)
        assert node.process.wait(10) == 0
        assert node.log.read_text() == ""


@pytest.mark.parametrize("is_init", [False, True])
def test_reload_is_applied_after_the_start(directory: Path, is_init: bool) -> None:
    with paused(directory, "run", FIRST_IMPORT, is_init=is_init) as node:
        os.kill(node.process_id, signal.SIGHUP)
        assert node.process.stdin is not None
        node.process.stdin.close()
        wait_for(lambda: "configuration reloaded" in node.log.read_text(), "the reload")
        os.kill(node.process_id, signal.SIGTERM)
        assert node.process.wait(30) == 0


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGHUP])
def test_other_commands_can_be_stopped_as_process_1(directory: Path, stop: int) -> None:
    with paused(directory, "check", FIRST_IMPORT, is_init=True) as command:
        os.kill(command.process_id, stop)
        assert command.process.wait(10) == 128 + stop
