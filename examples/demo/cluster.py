"""Node processes on loopback: foundation, start, kill, restart and clean-up."""

import random
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx2

from cli.client import Client

START_TIMEOUT_S = 40.0

TITLES = {
    "civil-affairs": "Bureau of Civil Affairs",
    "health": "Health Commission",
    "housing": "Housing Bureau",
    "tourism": "Culture and Tourism Bureau",
    "transport": "Transport Bureau",
}

ERROR_LINES = 60
"""Limit of the lines of a node's log that a failed demonstration shows."""


class DemoFailed(Exception):
    """A scene did not have its expected result."""


def program(name: str, *arguments: str) -> list[str]:
    """Build the command line of a program in this installation."""
    return [str(Path(sys.executable).parent / name), *arguments]


def run(command: list[str], *, text: str = "") -> str:
    """Run a command to its end. Returns its output. Raises DemoFailed."""
    done = subprocess.run(  # noqa: S603 - our own commands
        command, input=text, text=True, capture_output=True, check=False
    )
    if done.returncode != 0:
        raise DemoFailed(f"{' '.join(command[:4])}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout


PORTS = range(10_000, 32_000)
"""Ports for nodes on loopback.

They are below the range from which the system takes ports for outgoing connections (32768 and above
on Linux). So no connection takes one before a node listens on it.
"""


def free_ports(count: int) -> list[int]:
    """Find consecutive free ports of PORTS."""
    while True:
        first = random.randrange(PORTS.start, PORTS.stop - count)  # noqa: S311 - no secret
        ports = list(range(first, first + count))
        sockets: list[socket.socket] = []
        try:
            for port in ports:
                sockets.append(socket.create_server(("127.0.0.1", port)))
            return ports
        except OSError:
            continue
        finally:
            for each in sockets:
                each.close()


@dataclass(slots=True)
class Department:
    """One department's node. host: its address. launcher: a prefix of its command."""

    name: str
    folder: Path
    http_port: int
    rpc_port: int
    host: str = "127.0.0.1"
    launcher: tuple[str, ...] = ()
    process: subprocess.Popen[bytes] | None = None
    tokens: dict[str, str] = field(default_factory=dict)
    clients: dict[str, Client] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)

    @property
    def url(self) -> str:
        """The node's HTTP address."""
        return f"http://{self.host}:{self.http_port}"

    def client(self, role: str) -> Client:
        """Return an HTTP client for this node with a role's token."""
        with self.lock:
            if role not in self.clients:
                self.clients[role] = Client(self.url, self.tokens[role])
            return self.clients[role]

    def start(self) -> None:
        """Start the process. Its log goes to a file beside its data."""
        log_path = self.folder / "node.log"
        log_path.touch(mode=0o600)
        with log_path.open("ab") as log:
            self.process = subprocess.Popen(  # noqa: S603 - our own command
                [
                    *self.launcher,
                    *program("concordat-node", "run", "--config", str(self.folder / "node.toml")),
                ],
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def errors(self) -> list[str]:
        """Return the log's lines from the first error on, at most ERROR_LINES."""
        path = self.folder / "node.log"
        log = path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""
        _, found, rest = log.partition("[error")
        return (found + rest).splitlines()[:ERROR_LINES]

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        self.process = None

    def stop(self) -> None:
        """Send SIGTERM, and wait for the process to end."""
        if self.process is None:
            return
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(15)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        self.process = None


class Cluster:
    """Departments in one folder, five by default.

    titles: full names by short name. launcher: a prefix of the commands that found the consortium
    and run its nodes.
    """

    def __init__(
        self,
        folder: Path,
        titles: Mapping[str, str] = TITLES,
        *,
        launcher: tuple[str, ...] = (),
    ) -> None:
        self.folder = folder
        self._launcher = launcher
        self.titles = titles
        ports = free_ports(2 * len(titles) + 2)
        self.spare_ports = ports[-2:]
        self.departments = {
            name: Department(
                name, folder / name, ports[2 * number], ports[2 * number + 1], launcher=launcher
            )
            for number, name in enumerate(titles)
        }
        self.genesis = folder / "genesis.json"
        self.helpers: list[subprocess.Popen[bytes]] = []
        self.servers: list[int] = []
        self.closers: list[Any] = []

    def __getitem__(self, name: str) -> Department:
        return self.departments[name]

    def _run(self, name: str, *arguments: str) -> str:
        return run([*self._launcher, *program(name, *arguments)])

    def found(self, *settings: str) -> str:
        """Found the consortium as departments on separate machines do. Returns the fingerprint.

        settings: of the consortium, each as name=value.
        """
        self._at_each(self._enrol)
        enrolments = [
            str(department.folder / f"{name}.enrolment.json")
            for name, department in self.departments.items()
        ]
        self._run(
            "concordat",
            "consortium",
            "assemble",
            *enrolments,
            *("--title", "A city's departments", "-o", str(self.genesis)),
            *(part for setting in settings for part in ("--set", setting)),
        )
        shown = self._run("concordat", "consortium", "show", str(self.genesis), "--json")
        fingerprint = shown.split('"fingerprint": "')[1].split('"')[0]
        self._at_each(lambda department: self._sign(department, fingerprint))
        signed = [str(self.genesis.with_name(f"{name}.genesis.json")) for name in self.departments]
        self._run("concordat", "consortium", "merge", *signed, "-o", str(self.genesis))
        self._at_each(self._equip)
        return fingerprint

    def _at_each(self, step: Callable[[Department], None]) -> None:
        """Run a step at all departments at once."""
        with ThreadPoolExecutor(len(self.departments)) as pool:
            list(pool.map(step, self.departments.values()))

    def _enrol(self, department: Department) -> None:
        self._run(
            "concordat-node",
            "init",
            str(department.folder),
            *("--department", department.name, "--title", self.titles[department.name]),
            *("--rpc-address", f"{department.host}:{department.rpc_port}"),
            *("--rpc-listen", f"{department.host}:{department.rpc_port}"),
            *("--http-listen", f"{department.host}:{department.http_port}"),
        )

    def _sign(self, department: Department, fingerprint: str) -> None:
        self._run(
            "concordat",
            "consortium",
            "sign",
            str(self.genesis),
            *("--keys", str(department.folder / "keys")),
            *("--department", department.name, "--fingerprint", fingerprint),
        )

    def _equip(self, department: Department) -> None:
        """Give a department the genesis file, and a token for each role."""
        (department.folder / "genesis.json").write_bytes(self.genesis.read_bytes())
        for role in ("app", "steward", "auditor", "operator"):
            secret = self._run(
                "concordat-node",
                *("token", "add", f"demo-{role}", "--role", role, "--days", "1"),
                *("--config", str(department.folder / "node.toml")),
            )
            department.tokens[role] = secret.strip()

    def configure(self, name: str, source: Mapping[str, Any]) -> None:
        """Add a department's source to its node's configuration."""
        lines = [f"\n[sources.{source['dataset']}]"]
        for key, value in source.items():
            if isinstance(value, dict):
                pairs = ", ".join(f'{left} = "{right}"' for left, right in value.items())
                lines.append(f"{key} = {{ {pairs} }}")
            else:
                lines.append(f'{key} = "{value}"')
        with (self[name].folder / "node.toml").open("a", encoding="utf-8") as file:
            file.write("\n".join(lines) + "\n")

    def start(self) -> None:
        """Start every node, and wait until all are ready."""
        for department in self.departments.values():
            if department.process is None:
                department.start()
        for department in self.departments.values():
            self.wait_ready(department)

    def wait_ready(self, department: Department, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until the node is ready. Raises DemoFailed with the end of its log."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            if department.process is not None and department.process.poll() is not None:
                break
            try:
                answer = httpx2.get(f"{department.url}/readyz", trust_env=False, verify=False)
                if answer.status_code == 200:
                    return
            except httpx2.HTTPError:
                pass
            threading.Event().wait(0.05)
        log = (department.folder / "node.log").read_text(encoding="utf-8", errors="replace")
        raise DemoFailed(f"the node of {department.name} is not ready:\n{log[-2000:]}")

    def leader(self) -> Department:
        """Return the leader's department. Raises DemoFailed if there is no leader."""
        for department in self.departments.values():
            if department.process is None:
                continue
            status = department.client("operator").get("/v1/status")
            if status["role"] == "leader":
                return department
        raise DemoFailed("nobody leads")

    def close(self) -> None:
        """End every process that was started here."""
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
        """Close the connections, and leave all processes running."""
        for department in self.departments.values():
            for client in department.clients.values():
                client.close()

    def pids(self) -> list[int]:
        """List the ids of all running processes."""
        running = [each.process.pid for each in self.departments.values() if each.process]
        return running + [helper.pid for helper in self.helpers] + self.servers
