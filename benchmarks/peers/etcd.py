"""etcd with default settings, accessed through its JSON gateway with the benchmark's client.

A native client would bypass the gateway and save a few tenths of a millisecond.
"""

import base64
import contextlib
import itertools
import os
import subprocess
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import click
import httpx2
import msgspec
from support.ports import free_ports

from benchmarks.driver import Run, drive
from benchmarks.http_client import Connection
from benchmarks.machine import Usage, usage
from benchmarks.traffic import sent_bytes

START_S_MAX = 60.0


class Etcd:
    """A local etcd cluster."""

    def __init__(self, folder: Path, count: int) -> None:
        self._folder = folder
        self.names = [f"e{number}" for number in range(count)]
        ports = free_ports(2 * len(self.names))
        self._client = dict(zip(self.names, ports[::2], strict=True))
        self._peer = dict(zip(self.names, ports[1::2], strict=True))
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._http = httpx2.Client(trust_env=False, verify=False, timeout=5)

    def start(self) -> None:
        """Start all processes."""
        for name in self.names:
            self._spawn(name)
        for name in self.names:
            self._wait(name)

    def close(self) -> None:
        """Kill all processes."""
        for process in self._processes.values():
            process.kill()
            process.wait()
        self._http.close()

    def leader(self) -> str:
        """Return the leader's name."""
        for name in self.names:
            status = self._post(self._http, name, "/v3/maintenance/status", {})
            if status.get("leader") == status["header"]["member_id"]:
                return name
        raise click.ClickException("no etcd leads")

    def kill(self, name: str) -> None:
        """Kill the process with SIGKILL."""
        self._processes[name].kill()
        self._processes[name].wait()

    def restart(self, name: str) -> None:
        """Restart the process and wait until it responds."""
        self._spawn(name)
        self._wait(name)

    def write(self, http: httpx2.Client, name: str, key: str) -> None:
        """Put one value."""
        encoded = base64.b64encode(key.encode()).decode()
        self._post(http, name, "/v3/kv/put", {"key": encoded, "value": encoded})

    @asynccontextmanager
    async def clients(
        self, count: int, *, value_bytes: int
    ) -> AsyncIterator[Callable[[float], Awaitable[Run]]]:
        """Yield a function that runs `count` clients, spread over the processes."""
        ports = [self._client[self.names[number % len(self.names)]] for number in range(count)]
        connections = [Connection("127.0.0.1", port, None) for port in ports]
        value = base64.b64encode(os.urandom(value_bytes)).decode()
        numbers = itertools.count()

        async def operation(number: int) -> int:
            key = base64.b64encode(b"%d" % next(numbers)).decode()
            body = msgspec.json.encode({"key": key, "value": value})
            response = await connections[number].request("POST", "/v3/kv/put", body)
            if response.status != 200:
                raise RuntimeError(f"{response.status}: {response.body[:300]!r}")
            return 1

        try:
            yield lambda seconds: drive(count, operation, seconds=seconds)
        finally:
            for connection in connections:
                connection.close()

    def begin(self) -> None:
        """Do nothing: no profiling is needed."""

    def usage(self) -> Usage:
        """Return the total resource usage of the processes."""
        return usage(process.pid for process in self._processes.values())

    def fsyncs(self) -> float | None:
        """Return None: the number of synced writes is unknown."""
        return None

    def wire_bytes(self) -> int | None:
        """Return the total bytes sent between the processes, or None if unknown."""
        return sent_bytes(self._peer.values())

    def _post(self, http: httpx2.Client, name: str, path: str, body: dict[str, str]) -> dict:
        response = http.post(f"http://127.0.0.1:{self._client[name]}{path}", json=body)
        response.raise_for_status()
        result: dict = response.json()
        return result

    def _spawn(self, name: str) -> None:
        peers = ",".join(f"{each}=http://127.0.0.1:{port}" for each, port in self._peer.items())
        client = f"http://127.0.0.1:{self._client[name]}"
        peer = f"http://127.0.0.1:{self._peer[name]}"
        state = "existing" if (self._folder / name).exists() else "new"
        with (self._folder / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen(
                [
                    *("etcd", "--name", name, "--data-dir", str(self._folder / name)),
                    *("--listen-client-urls", client, "--advertise-client-urls", client),
                    *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
                    *("--initial-cluster", peers, "--initial-cluster-state", state),
                ],
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _wait(self, name: str) -> None:
        deadline = time.monotonic() + START_S_MAX
        while time.monotonic() < deadline:
            with contextlib.suppress(httpx2.HTTPError):
                if self._post(self._http, name, "/v3/maintenance/status", {}).get("leader"):
                    return
            threading.Event().wait(0.05)
        raise click.ClickException(f"{name} does not come up; see {self._folder}/{name}.log")
