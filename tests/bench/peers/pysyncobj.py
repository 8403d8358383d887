"""PySyncObj, a library whose clients are callers inside the replica processes.

The first client runs on the leader and the rest are assigned round-robin. CPU time and memory
therefore include the clients.
"""

import json
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import click
from support.ports import free_ports

from bench.driver import Run
from bench.machine import Usage, usage
from bench.peers.synced import create_sync_directory
from bench.traffic import sent_bytes


class PySyncObj:
    """A local cluster of `pysyncobj_process` replicas."""

    def __init__(self, folder: Path, count: int) -> None:
        self._folder = folder
        self._ports = free_ports(count)
        self._processes: list[subprocess.Popen[str]] = []

    def start(self) -> None:
        """Start all processes, and wait until they have a leader."""
        addresses = [f"127.0.0.1:{port}" for port in self._ports]
        for number, own_address in enumerate(addresses):
            others = [address for address in addresses if address != own_address]
            name = f"p{number}"
            folder = create_sync_directory(self._folder / name)
            with (self._folder / f"{name}.log").open("wb") as log:
                process = subprocess.Popen(
                    [
                        *(sys.executable, "-m", "bench.peers.pysyncobj_process"),
                        *(str(folder), own_address, *others),
                    ],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=log,
                    text=True,
                    start_new_session=True,
                )
            self._processes.append(process)
        self._run(0, seconds=0, value_bytes=0)

    def close(self) -> None:
        """Kill all processes."""
        for process in self._processes:
            process.kill()
            process.communicate()

    @asynccontextmanager
    async def clients(
        self, count: int, *, value_bytes: int
    ) -> AsyncIterator[Callable[[float], Awaitable[Run]]]:
        """Yield a function that runs `count` callers, the first on the leader."""

        async def run(seconds: float) -> Run:
            results = self._run(count, seconds=seconds, value_bytes=value_bytes)
            times_ms = sorted(time for result in results for time in result["times_ms"])
            return Run(len(times_ms), max(result["seconds"] for result in results), times_ms)

        yield run

    def begin(self) -> None:
        """Do nothing: no profiling is needed."""

    def usage(self) -> Usage:
        """Return the total resource usage of the processes."""
        return usage(process.pid for process in self._processes)

    def syncs(self) -> float | None:
        """Return None: the number of synced writes is unknown."""
        return None

    def wire_bytes(self) -> int | None:
        """Return the total bytes sent between the processes, or None if unknown."""
        return sent_bytes(self._ports)

    def _run(self, clients: int, *, seconds: float, value_bytes: int) -> list[dict[str, Any]]:
        """Run callers in all processes, then move the leader to the front for the next run."""
        for number, process in enumerate(self._processes):
            callers = len(range(number, clients, len(self._processes)))
            assert process.stdin is not None
            process.stdin.write(json.dumps([callers, seconds, value_bytes]) + "\n")
            process.stdin.flush()
        results = []
        for process in self._processes:
            assert process.stdout is not None
            line = process.stdout.readline()
            if not line:
                raise click.ClickException(f"a process of PySyncObj ended; see {self._folder}")
            results.append(json.loads(line))
        leader = next((n for n, result in enumerate(results) if result["leads"]), 0)
        self._processes.insert(0, self._processes.pop(leader))
        return results
