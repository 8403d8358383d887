"""PySyncObj: a library, so its processes are ours, and its clients are callers within them.

The first client calls at the leader, the next ones at the other processes in turn. So the
processes' processor time and memory include the clients.
"""

import json
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import click
from demo.cluster import free_ports

from bench.drive import Run
from bench.machine import Usage, usage
from bench.peers.synced import synced_folder
from bench.traffic import sent_bytes


class PySyncObj:
    """Processes of `pysyncobj_process`."""

    def __init__(self, folder: Path, count: int) -> None:
        self._folder = folder
        self._ports = free_ports(count)
        self._processes: list[subprocess.Popen[str]] = []

    def start(self) -> None:
        """Start all processes, and wait until they have a leader."""
        addresses = [f"127.0.0.1:{port}" for port in self._ports]
        for number, own in enumerate(addresses):
            others = [address for address in addresses if address != own]
            name = f"p{number}"
            folder = synced_folder(self._folder / name)
            with (self._folder / f"{name}.log").open("wb") as log:
                process = subprocess.Popen(
                    [
                        *(sys.executable, "-m", "bench.peers.pysyncobj_process"),
                        *(str(folder), own, *others),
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
        """End all processes."""
        for process in self._processes:
            process.kill()
            process.communicate()

    @asynccontextmanager
    async def clients(
        self, count: int, *, value_bytes: int
    ) -> AsyncIterator[Callable[[float], Awaitable[Run]]]:
        """Make callers, the first one at the leader. They work when called."""

        async def run(seconds: float) -> Run:
            answers = self._run(count, seconds=seconds, value_bytes=value_bytes)
            times_ms = sorted(time for answer in answers for time in answer["times_ms"])
            return Run(len(times_ms), max(answer["seconds"] for answer in answers), times_ms)

        yield run

    def begin(self) -> None:
        """Start the measurement. Nothing is to do here."""

    def usage(self) -> Usage:
        """Return the resources that all processes have used so far."""
        return usage(process.pid for process in self._processes)

    def syncs(self) -> float | None:
        """Return None: the number of synced writes is unknown."""
        return None

    def wire_bytes(self) -> int | None:
        """Return the bytes between the processes so far, or None if unknown."""
        return sent_bytes(self._ports)

    def _run(self, clients: int, *, seconds: float, value_bytes: int) -> list[dict[str, Any]]:
        """Let callers work at all processes. Then put the leader first for the next run."""
        for number, process in enumerate(self._processes):
            callers = len(range(number, clients, len(self._processes)))
            assert process.stdin is not None
            process.stdin.write(json.dumps([callers, seconds, value_bytes]) + "\n")
            process.stdin.flush()
        answers = []
        for process in self._processes:
            assert process.stdout is not None
            line = process.stdout.readline()
            if not line:
                raise click.ClickException(f"a process of PySyncObj ended; see {self._folder}")
            answers.append(json.loads(line))
        leader = next((n for n, answer in enumerate(answers) if answer["leads"]), 0)
        self._processes.insert(0, self._processes.pop(leader))
        return answers
