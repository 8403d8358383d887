"""NATS JetStream with one stream replicated to every server, and `nats-py` publishers.

Servers before version 2.10, including Debian 12's, cannot be configured to sync before
acknowledging, so the file system syncs every write instead. This covers the Raft log on a majority
before a commit, and the stream on the leader before the acknowledgement.
"""

import asyncio
import os
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import nats
from nats.errors import Error
from support.ports import free_ports

from bench.driver import Run, drive
from bench.machine import Usage, usage
from bench.peers.synced import create_sync_directory
from bench.traffic import sent_bytes

START_S_MAX = 60.0

STREAM = "bench"


class Nats:
    """A local JetStream cluster."""

    def __init__(self, folder: Path, count: int) -> None:
        self._folder = folder
        ports = free_ports(2 * count)
        self._clients = ports[::2]
        self._routes = ports[1::2]
        self._processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        """Start all processes, and add the stream."""
        for number in range(len(self._clients)):
            self._spawn(number)
        asyncio.run(self._add_stream())

    def close(self) -> None:
        """Kill all processes."""
        for process in self._processes:
            process.kill()
            process.wait()

    @asynccontextmanager
    async def clients(
        self, count: int, *, value_bytes: int
    ) -> AsyncIterator[Callable[[float], Awaitable[Run]]]:
        """Yield a function that runs `count` clients, spread over the servers."""
        connections = [await self._connect(number) for number in range(count)]
        streams = [connection.jetstream() for connection in connections]
        value = os.urandom(value_bytes)

        async def operation(number: int) -> int:
            await streams[number].publish(STREAM, value)
            return 1

        try:
            yield lambda seconds: drive(count, operation, seconds=seconds)
        finally:
            for connection in connections:
                await connection.close()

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
        return sent_bytes(self._routes)

    def _spawn(self, number: int) -> None:
        name = f"n{number}"
        routes = ",".join(f"nats://127.0.0.1:{port}" for port in self._routes)
        store = create_sync_directory(self._folder / name)
        with (self._folder / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(
                [
                    *("nats-server", "--name", name, "--addr", "127.0.0.1"),
                    *("--port", str(self._clients[number])),
                    *("--cluster_name", "bench", "--routes", routes),
                    *("--cluster", f"nats://127.0.0.1:{self._routes[number]}"),
                    *("--jetstream", "--store_dir", str(store)),
                ],
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._processes.append(process)

    async def _connect(self, number: int) -> nats.NATS:
        """Connect a client, retrying until the server is listening."""

        async def ignore_error(_error: Exception) -> None:
            pass

        port = self._clients[number % len(self._clients)]
        return await nats.connect(
            f"nats://127.0.0.1:{port}",
            reconnect_time_wait=0.05,
            max_reconnect_attempts=-1,
            error_cb=ignore_error,
        )

    async def _add_stream(self) -> None:
        """Add the stream, retrying until the servers have elected a leader."""
        async with asyncio.timeout(START_S_MAX):
            connection = await self._connect(0)
            streams = connection.jetstream(timeout=1)
            while True:
                try:
                    await streams.add_stream(
                        name=STREAM, subjects=[STREAM], num_replicas=len(self._clients)
                    )
                except Error:
                    await asyncio.sleep(0.05)
                else:
                    break
            await connection.close()
