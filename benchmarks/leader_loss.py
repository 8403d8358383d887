"""Measures write unavailability after the leader is killed: `make leader-loss`.

Five local processes serve continuous writes, and the leader is sent SIGKILL. The measurement ends
when one of the other four acknowledges a write that started after the kill. The killed process then
restarts and catches up. If etcd is installed (Debian: etcd-server), it is measured the same way
with its default settings.
"""

import contextlib
import json
import shutil
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

import click
import httpx2
from support.cluster import TITLES, Cluster

from benchmarks.peers.etcd import Etcd

CLIENTS_PER_PROCESS = 3
ATTEMPT_S = 0.6
"""Client timeout per attempt, the same for both systems."""

RECOVERY_S_MAX = 60.0
SETTLE_S = 1.0
"""Delay between restarting a killed process and the next kill."""


class System(Protocol):
    """A replicated system. `write` performs one write and raises if there is no response."""

    names: list[str]

    def leader(self) -> str: ...
    def kill(self, name: str) -> None: ...
    def restart(self, name: str) -> None: ...
    def write(self, http: httpx2.Client, name: str, key: str) -> None: ...


class Concordat:
    """Nodes bootstrapped as in the demo, with default settings."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.names = list(cluster.departments)

    def leader(self) -> str:
        """Return the leader's name."""
        return self._cluster.leader().name

    def kill(self, name: str) -> None:
        """Kill the process with SIGKILL."""
        self._cluster[name].kill()

    def restart(self, name: str) -> None:
        """Start the process again, and wait until it knows a leader."""
        self._cluster[name].start()
        self._cluster.wait_ready(self._cluster[name])

    def write(self, http: httpx2.Client, name: str, key: str) -> None:
        """Publish one dataset, and wait until it is certified."""
        node = self._cluster[name]
        offer = {
            "name": key,
            "title": key,
            "fields": [{"name": "id", "type": "text", "meaning": "number"}],
            "classification": "internal",
            "sharing": "open",
        }
        headers = {"Authorization": f"Bearer {node.tokens['steward']}", "Idempotency-Key": key}
        http.post(f"{node.url}/v1/datasets", json=offer, headers=headers).raise_for_status()


class Writers:
    """Clients that write through every process and record when writes are acknowledged."""

    def __init__(self, system: System) -> None:
        self._system = system
        self._done = threading.Event()
        self._condition = threading.Condition()
        self._acknowledged: list[tuple[float, float]] = []

    def run(self, number: int) -> None:
        """Run one client until `stop`."""
        name = self._system.names[number % len(self._system.names)]
        count = 0
        with httpx2.Client(trust_env=False, verify=False, timeout=ATTEMPT_S) as http:
            while not self._done.is_set():
                count += 1
                started = time.monotonic()
                try:
                    self._system.write(http, name, f"w-{number}-{count}")
                except httpx2.HTTPError:
                    self._done.wait(0.02)
                    continue
                with self._condition:
                    self._acknowledged.append((started, time.monotonic()))
                    self._condition.notify_all()

    def first_since(self, timestamp: float) -> float:
        """Wait for a write started after `timestamp` and return when it was acknowledged."""
        with self._condition:
            while True:
                for started, acknowledged in self._acknowledged:
                    if started > timestamp:
                        return acknowledged
                self._acknowledged.clear()
                if not self._condition.wait(RECOVERY_S_MAX):
                    raise click.ClickException(f"nothing was acknowledged for {RECOVERY_S_MAX} s")

    def stop(self) -> None:
        """Stop the clients."""
        self._done.set()


def measure(system: System, *, kills: int) -> list[float]:
    """Return the duration of the outage after each kill, in seconds."""
    writers = Writers(system)
    clients = CLIENTS_PER_PROCESS * len(system.names)
    times: list[float] = []
    with ThreadPoolExecutor(clients) as pool:
        running = [pool.submit(writers.run, number) for number in range(clients)]
        try:
            for _ in range(kills):
                threading.Event().wait(SETTLE_S)
                writers.first_since(time.monotonic())
                leader = system.leader()
                killed = time.monotonic()
                system.kill(leader)
                times.append(writers.first_since(killed) - killed)
                system.restart(leader)
        finally:
            writers.stop()
        for future in running:
            future.result()
    return times


@contextmanager
def concordat(directory: Path) -> Iterator[System]:
    """Run five Concordat nodes."""
    directory.mkdir()
    cluster = Cluster(directory, TITLES)
    try:
        cluster.bootstrap()
        cluster.start()
        yield Concordat(cluster)
    finally:
        cluster.close()


@contextmanager
def etcd(directory: Path) -> Iterator[System]:
    """Run five etcd nodes."""
    directory.mkdir()
    system = Etcd(directory, len(TITLES))
    try:
        system.start()
        yield system
    finally:
        system.close()


@click.command()
@click.option("--kills", default=50, show_default=True, help="Kills of each system.")
@click.option("--only", type=click.Choice(["concordat", "etcd"]), help="Only this one.")
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Also write JSON here.")
def main(kills: int, only: str | None, json_path: Path | None) -> None:
    """Kill leaders and print how long writes were unavailable."""
    systems: dict[str, Callable[[Path], contextlib.AbstractContextManager[System]]] = {
        "concordat": concordat,
        "etcd": etcd,
    }
    if shutil.which("etcd") is None:
        click.echo("etcd is not installed and not measured")
        del systems["etcd"]
    results: dict[str, list[float]] = {}
    for name, system in systems.items():
        if only in (None, name):
            with (
                tempfile.TemporaryDirectory(prefix="concordat-bench-") as directory,
                system(Path(directory) / name) as running,
            ):
                times = results[name] = sorted(measure(running, kills=kills))
            click.echo(
                f"{name:10} {len(times)} kills: median {statistics.median(times):.2f} s, "
                f"p90 {times[int(len(times) * 0.9)]:.2f} s, worst {times[-1]:.2f} s"
            )
    if json_path is not None:
        json_path.write_text(json.dumps(results) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
