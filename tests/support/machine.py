"""An isolated Debian machine, in which tests run Docker Engine or a kubelet.

Both change the firewall, mounts, control groups and kernel settings of their host. The machine
therefore has its own namespaces and cgroup subtree, and sees global kernel settings read-only. It
protects the host from side effects, not from hostile code.

Its root is a new overlay on the files from `scripts/build_test_machine.sh`, so every machine starts
clean and several can run at once. The checkout is at `/src`, and those files are at `/opt/machine`,
both read-only. No mount is visible on the host, and all processes end with the test process.
"""

import os
import shlex
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from support.interop_tools import MACHINE
from support.paths import PROJECT
from support.requirements import needs_file, needs_root, needs_tool
from support.write_load import wait_for

ADDRESS = "10.250.0.1"
"""The machine's address on its bridge `lan`, which leads nowhere else."""

Command = str | Sequence[str | Path]
"""A shell script, or a program with its arguments."""

_CGROUPS = Path("/sys/fs/cgroup")
_NAMESPACES = ("--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup")
_ENVIRONMENT = (
    "HOME=/root",
    "LANG=C.UTF-8",
    "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/machine/bin",
)


class Machine:
    """A running machine.

    Attributes:
        directory: The working directory of commands, which has the same path on the host.
    """

    def __init__(self, directory: Path, process_id: int, cgroups: list[Path]) -> None:
        self.directory = directory
        self._process_id = process_id
        self._cgroups = cgroups
        self._started: list[subprocess.Popen[bytes]] = []

    def command(self, command: Command) -> list[str]:
        """Return the arguments with which the host runs a command in the machine."""
        if isinstance(command, str):
            command = ["bash", "-e", "-o", "pipefail", "-c", command]
        enter = ["nsenter", f"--target={self._process_id}", *_NAMESPACES]
        environment = ["env", "-i", f"--chdir={self.directory}", *_ENVIRONMENT]
        return _in_cgroups(self._cgroups, [*enter, *environment, *command])

    def run(
        self,
        command: Command,
        *,
        input: str | None = None,  # noqa: A002 (as in `subprocess.run`)
        check: bool = True,
        timeout_s: float = 600,
    ) -> subprocess.CompletedProcess[str]:
        """Run a command to its end. With `check`, it must succeed."""
        done = subprocess.run(
            self.command(command),
            input=input or "",
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
        )
        output = done.stdout + done.stderr
        assert not check or done.returncode == 0, f"{command}: {output[-3000:]}"
        return done

    def start(self, name: str, command: Command) -> subprocess.Popen[bytes]:
        """Start a command that ends with the machine at the latest, and logs to `NAME.log`."""
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                self.command(command), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self._started.append(process)
        return process

    def path(self, path: str) -> Path:
        """Return the host's view of a path. It crosses mounts, so never delete it recursively."""
        return Path(f"/proc/{self._process_id}/root", path.lstrip("/"))

    @contextmanager
    def network(self) -> Iterator[None]:
        """Move this thread, and the threads and processes that it starts, to this network."""
        with (
            Path("/proc/thread-self/ns/net").open("rb") as previous,
            Path(f"/proc/{self._process_id}/ns/net").open("rb") as inside,
        ):
            os.setns(inside)
            try:
                yield
            finally:
                os.setns(previous)

    def wait(self) -> None:
        """Wait for the commands from `start`."""
        for process in self._started:
            process.wait()


@contextmanager
def running_machine(directory: Path) -> Iterator[Machine]:
    """Run a new machine that shares `directory` with the host."""
    if not (_CGROUPS / "memory" / "tasks").exists():
        pytest.skip("the isolated machine needs a host with control groups version 1")
    needs_root()
    needs_tool("unshare", "nsenter", "pivot_root", "pgrep")
    needs_file(str(MACHINE / ".ready"))
    directory = directory.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        # Not in /tmp, which may be too small for images.
        state = stack.enter_context(TemporaryDirectory(prefix="concordat-machine-", dir="/var/tmp"))
        cgroups = stack.enter_context(_child_cgroups(Path(state).name))
        unshare = ["unshare", *_NAMESPACES, "--propagation=private", "--fork", "--kill-child"]
        boot = [
            "env",
            "-i",
            *_ENVIRONMENT,
            "bash",
            str(Path(__file__).with_name("machine_boot.sh")),
        ]
        command = [*unshare, *boot, str(MACHINE), state, str(PROJECT), str(directory), ADDRESS]
        # Leaving this block closes the pipe, which ends process 1 and with it all others.
        with subprocess.Popen(
            _in_cgroups(cgroups, command),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        ) as process:
            stack.callback(process.wait)  # after Ctrl-C, the block does not wait
            assert process.stdout is not None
            assert process.stdout.readline() == b"ready\n", "the machine did not start"
            child = subprocess.check_output(["pgrep", "--parent", str(process.pid)])
            machine = Machine(directory, int(child), cgroups)
            stack.callback(machine.wait)
            yield machine


@contextmanager
def _child_cgroups(name: str) -> Iterator[list[Path]]:
    """Create a child of this process's control group in each version 1 hierarchy."""
    cgroups = []
    with ExitStack() as stack:
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, own = line.split(":", 2)
            if not controllers:
                continue
            cgroup = _CGROUPS / controllers.removeprefix("name=") / own.lstrip("/") / name
            cgroup.mkdir()
            stack.callback(_remove_cgroup, cgroup)
            if controllers == "cpuset":  # a new group has no CPU and no memory node
                for setting in ("cpuset.cpus", "cpuset.mems"):
                    (cgroup / setting).write_text((cgroup.parent / setting).read_text())
            cgroups.append(cgroup)
        yield cgroups


def _remove_cgroup(cgroup: Path) -> None:
    for directory, _, _ in os.walk(cgroup, topdown=False):
        tasks = Path(directory, "tasks")
        wait_for(lambda tasks=tasks: not tasks.read_text(), f"the processes of {directory} to end")
        Path(directory).rmdir()


def _in_cgroups(cgroups: list[Path], command: Sequence[str | Path]) -> list[str]:
    joins = [f"echo $$ > {shlex.quote(str(cgroup / 'cgroup.procs'))}" for cgroup in cgroups]
    return ["sh", "-ec", "\n".join([*joins, 'exec "$@"']), "sh", *map(str, command)]
