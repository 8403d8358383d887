"""A local cluster of node processes: bootstrap, start, kill, restart and clean-up."""

import itertools
import json
import os
import random
import shlex
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx2
import tomlkit

from cli.client import Client

START_TIMEOUT_S = 40.0

TITLES = {
    "civil-affairs": "Bureau of Civil Affairs",
    "health": "Health Commission",
    "housing": "Housing Bureau",
    "tourism": "Culture and Tourism Bureau",
    "transport": "Transport Bureau",
}

CHINESE_TITLES = {
    "Bureau of Civil Affairs": "民政局",
    "Health Commission": "卫生健康委员会",
    "Housing Bureau": "住房局",
    "Culture and Tourism Bureau": "文化和旅游局",
    "Transport Bureau": "交通局",
}

ERROR_LINES = 12
"""Maximum number of lines of a traceback to print per node when the demo fails."""


class DemoFailed(Exception):
    """A command or a scene did not produce the expected result."""


def build_command(name: str, *arguments: str) -> list[str]:
    """Build the command line for an executable of this Python environment."""
    return [str(Path(sys.executable).parent / name), *arguments]


def format_program(name: str) -> str:
    """Return an executable's path for pasting into a shell: relative, if it is in the project."""
    path = Path(build_command(name)[0])
    directory = path.parent.resolve()
    if directory.is_relative_to(Path.cwd()):
        path = directory.relative_to(Path.cwd()) / name
    return shlex.quote(str(path))


def run(command: list[str], *, text: str = "") -> str:
    """Run a command with `text` as its input, and return its output. Raises `DemoFailed`."""
    result = subprocess.run(  # noqa: S603 - our own commands
        command, input=text, text=True, capture_output=True, check=False
    )
    if result.returncode != 0:
        raise DemoFailed(f"{' '.join(command[:4])}: {(result.stderr + result.stdout).strip()}")
    return result.stdout


def get_port_range() -> range:
    """Return the ports for local servers: 10000-31999, or the environment variable `DEMO_PORTS`.

    The default is below the ephemeral port range (32768 and above on Linux), so no outgoing
    connection can take a port before its server binds it.
    """
    first, last = os.environ.get("DEMO_PORTS", "10000-31999").split("-")
    return range(int(first), int(last) + 1)


def is_port_free(port: int) -> bool:
    """Return whether a server could listen on this port of 127.0.0.1."""
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


# The random start keeps examples apart that run at the same time.
_port_counter = itertools.count(random.randrange(65_536))  # noqa: S311 - no secret


def free_ports(count: int) -> list[int]:
    """Find `count` consecutive free ports. Raises `DemoFailed` if there are none.

    Ports are allocated round-robin, because those of an earlier call still look free until their
    servers have started.
    """
    ports = get_port_range()
    found: list[int] = []
    for index in itertools.islice(_port_counter, len(ports) + count):
        port = ports[index % len(ports)]
        if not is_port_free(port):
            continue
        if found and port != found[-1] + 1:
            found.clear()
        found.append(port)
        if len(found) == count:
            return found
    raise DemoFailed(
        f"there are no {count} consecutive free ports in {ports[0]}-{ports[-1]}; "
        "set DEMO_PORTS to another range"
    )


@dataclass(slots=True)
class Department:
    """One department's node process.

    Attributes:
        tokens: API tokens by role.
        exit_code: That of the last process that `stop` collected. Negative for a signal.
    """

    name: str
    folder: Path
    http_port: int
    rpc_port: int
    host: str = "127.0.0.1"
    process: subprocess.Popen[bytes] | None = None
    tokens: dict[str, str] = field(default_factory=dict)
    clients: dict[str, Client] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)
    exit_code: int = 0

    @property
    def url(self) -> str:
        """The base URL of the node's HTTP API."""
        return f"http://{self.host}:{self.http_port}"

    def client(self, role: str) -> Client:
        """Return an HTTP client for this node, authenticated with the role's token."""
        with self.lock:
            if role not in self.clients:
                self.clients[role] = Client(self.url, self.tokens[role])
            return self.clients[role]

    def build_start_command(self) -> list[str]:
        """Build the command line that runs the node."""
        return build_command("concordat-node", "run", "--config", str(self.folder / "node.toml"))

    def start(self) -> None:
        """Start the process, and append its output to `node.log`."""
        log_path = self.folder / "node.log"
        log_path.touch(mode=0o600)
        with log_path.open("ab") as log:
            self.process = subprocess.Popen(  # noqa: S603 - our own command
                self.build_start_command(),
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def read_first_error(self) -> list[str]:
        """Return the first error in `node.log`, with the end of its traceback."""
        path = self.folder / "node.log"
        log = path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""
        plain_lines = []  # from a crash, or from a failure before logging was set up
        for line in log.splitlines():
            try:
                entry = dict(json.loads(line))
            except ValueError, TypeError:
                if not line.startswith("ready "):
                    plain_lines.append(line)
                continue
            if entry.get("level") in ("error", "critical"):
                traceback = entry.pop("exception", "").splitlines()
                return [json.dumps(entry, ensure_ascii=False), *traceback[-ERROR_LINES:]]
        return plain_lines[-ERROR_LINES:]

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        self.process = None

    def stop(self) -> None:
        """Send SIGTERM and wait for the process to exit. Kill it after 15 seconds."""
        if self.process is None:
            return
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(15)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        self.exit_code = self.process.returncode
        self.process = None


class Cluster:
    """A consortium of local nodes under one directory, five by default.

    Args:
        titles: The departments' full names by short name.
        trust_clock: Set `node.trust_clock`, so that the nodes survive a laptop's long sleep.
    """

    department_class = Department

    def __init__(
        self,
        folder: Path,
        titles: Mapping[str, str] = TITLES,
        *,
        trust_clock: bool = False,
    ) -> None:
        self.folder = folder
        self._trust_clock = trust_clock
        self.titles = titles
        ports = free_ports(2 * len(titles) + 2)
        self.spare_ports = ports[-2:]
        self.departments = {
            name: self.department_class(name, folder / name, ports[2 * index], ports[2 * index + 1])
            for index, name in enumerate(titles)
        }
        self.genesis = folder / "genesis.json"
        self.helpers: list[subprocess.Popen[bytes]] = []
        self.daemon_pids: list[int] = []
        self.closers: list[Any] = []

    def __getitem__(self, name: str) -> Department:
        return self.departments[name]

    def _run(self, name: str, *arguments: str) -> str:
        return run(build_command(name, *arguments))

    def _get_title_options(self, title: str) -> list[str]:
        chinese = CHINESE_TITLES.get(title)
        return ["--title", title, *([f"--translation=zh-Hans={chinese}"] if chinese else [])]

    def bootstrap(self, *settings: str) -> str:
        """Found the consortium with the same commands as in production, and return its fingerprint.

        Args:
            settings: Consortium settings, each as `name=value`.
        """
        self._for_each(self._enrol)
        enrolments = [
            str(department.folder / f"{name}.enrolment.json")
            for name, department in self.departments.items()
        ]
        self._run(
            "concordat",
            "consortium",
            "assemble",
            *enrolments,
            *self._get_title_options("Example City"),
            *("--resident-number", "ID number", "--number-pattern", "SYN-[0-9]{6}"),
            "--number-translation=zh-Hans=证件号码",
            *("-o", str(self.genesis)),
            *(part for setting in settings for part in ("--set", setting)),
        )
        output = self._run("concordat", "consortium", "show", str(self.genesis), "--format=json")
        fingerprint = output.split('"fingerprint": "')[1].split('"')[0]
        self._for_each(lambda department: self._sign(department, fingerprint))
        signed = [str(self.genesis.with_name(f"{name}.genesis.json")) for name in self.departments]
        self._run("concordat", "consortium", "merge", *signed, "-o", str(self.genesis))
        self._for_each(self._provision)
        return fingerprint

    def _for_each(self, step: Callable[[Department], None]) -> None:
        """Run a step for all departments in parallel."""
        with ThreadPoolExecutor(len(self.departments)) as pool:
            list(pool.map(step, self.departments.values()))

    def _enrol(self, department: Department) -> None:
        self._run(
            "concordat-node",
            "init",
            str(department.folder),
            *("--department", department.name),
            *self._get_title_options(self.titles[department.name]),
            *("--rpc-address", f"{department.host}:{department.rpc_port}"),
            *("--rpc-listen", f"{department.host}:{department.rpc_port}"),
            *("--http-listen", f"{department.host}:{department.http_port}"),
        )
        if self._trust_clock:
            path = department.folder / "node.toml"
            text = path.read_text(encoding="utf-8")
            text = text.replace("[node]\n", "[node]\ntrust_clock = true\n")
            path.write_text(text, encoding="utf-8")

    def _sign(self, department: Department, fingerprint: str) -> None:
        self._run(
            "concordat",
            "consortium",
            "sign",
            str(self.genesis),
            *("--keys", str(department.folder / "keys")),
            *("--department", department.name, "--fingerprint", fingerprint),
        )

    def _provision(self, department: Department) -> None:
        """Install the genesis file, and create a token for each role."""
        (department.folder / "genesis.json").write_bytes(self.genesis.read_bytes())
        for role in ("app", "steward", "auditor", "operator"):
            secret = self._run(
                "concordat-node",
                *("token", "add", f"demo-{role}", "--role", role),
                *("--config", str(department.folder / "node.toml")),
            )
            department.tokens[role] = secret.strip()

    def add_source(self, name: str, source: Mapping[str, Any]) -> None:
        """Append a data source to a department's `node.toml`."""
        table = tomlkit.dumps({"sources": {source["dataset"]: dict(source)}})
        with (self[name].folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write(f"\n{table}")

    def start(self) -> None:
        """Start every node, and wait until all are ready."""
        for department in self.departments.values():
            if department.process is None:
                department.start()
        for department in self.departments.values():
            self.wait_ready(department)

    def wait_ready(self, department: Department, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until the node is ready. Raises `DemoFailed` with the tail of its log."""
        deadline = time.monotonic() + timeout_s
        with httpx2.Client(trust_env=False, verify=False) as client:
            while time.monotonic() < deadline:
                if department.process is not None and department.process.poll() is not None:
                    break
                with suppress(httpx2.HTTPError):
                    if client.get(f"{department.url}/readyz").status_code == 200:
                        return
                threading.Event().wait(0.1)
        log = (department.folder / "node.log").read_text(encoding="utf-8", errors="replace")
        raise DemoFailed(f"the node of {department.name} is not ready:\n{log[-2000:]}")

    def leader(self) -> Department:
        """Return the department whose node is the leader. Raises `DemoFailed` if there is none."""
        for department in self.departments.values():
            if department.process is None:
                continue
            status = department.client("operator").get("/v1/status")
            if status["role"] == "leader":
                return department
        raise DemoFailed("there is no leader")

    def describe_failure(self) -> str:
        """Return each node's first error, and the location of the logs. Call it after `close`."""
        lines = []
        for name, department in self.departments.items():
            lines += [f"{name}: {line}" for line in department.read_first_error()]
            if department.exit_code < 0:
                lines.append(f"{name}: the node was killed by signal {-department.exit_code}")
        lines.append(f"The files are kept. Nodes that started have logs: {self.folder}/*/node.log")
        lines.append(f"Delete them with: rm -r {shlex.quote(str(self.folder))}")
        return "\n".join(lines)

    def close(self) -> None:
        """Stop all processes that the cluster started."""
        for department in self.departments.values():
            for client in department.clients.values():
                client.close()
            if department.process is not None:
                department.process.send_signal(signal.SIGTERM)
        for department in self.departments.values():
            department.stop()
        for helper in self.helpers:
            helper.terminate()
            helper.wait()
        for closer in self.closers:
            closer()

    def detach(self) -> None:
        """Close the HTTP clients, but leave all processes running."""
        for department in self.departments.values():
            for client in department.clients.values():
                client.close()

    def pids(self) -> list[int]:
        """Return the IDs of all running processes."""
        running = [
            department.process.pid for department in self.departments.values() if department.process
        ]
        return running + [helper.pid for helper in self.helpers] + self.daemon_pids
