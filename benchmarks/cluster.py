"""A benchmark cluster of real node processes on loopback."""

import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from support.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster
from support.offline_ledger import RecordSigner

from benchmarks.flames import FlameGraphSampler
from benchmarks.http_client import Connection
from benchmarks.machine import Usage, usage
from benchmarks.settings import Settings
from benchmarks.traffic import sent_bytes
from ledger.genesis import Setting

NAMES = ("housing", "tourism", "transport", "health", "schools", "taxes", "police")
DAY_MS = 86_400_000


class BenchCluster:
    """A running cluster with one voter per department."""

    def __init__(self, cluster: Cluster, *, flames: Path | None = None) -> None:
        """Wrap a cluster. If `flames` is given, flame graphs are written to that directory."""
        self.cluster = cluster
        self._flames_folder = flames
        self._flames: FlameGraphSampler | None = None
        self.names = tuple(cluster.departments)
        status = cluster.departments[self.names[0]].client("operator").get("/v1/status")
        self.ledger_id = bytes.fromhex(status["ledger_id"])
        self.folders = {name: each.folder for name, each in cluster.departments.items()}
        self.authors = RecordSigner(self.ledger_id, self.folders)

    def connection(self, number: int, role: str = "steward") -> Connection:
        """Create the connection for client `number`. Clients are assigned to nodes round-robin."""
        department = self.cluster[self.names[number % len(self.names)]]
        return Connection(department.host, department.http_port, department.tokens[role])

    def begin(self) -> None:
        """Start profiling or flame graph sampling, if enabled."""
        if self._flames_folder is not None and self._flames is None:
            running = {name: each.pid for name, each in self._processes()}
            self._flames = FlameGraphSampler(self._flames_folder, running)
        for name, process in self._processes():
            if self.cluster[name].launcher:
                process.send_signal(signal.SIGUSR1)

    def _processes(self) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
        for name, each in self.cluster.departments.items():
            if each.process is not None:
                yield name, each.process

    def end(self) -> None:
        """Stop sampling and write the flame graphs."""
        if self._flames is not None:
            self._flames.end()

    def usage(self) -> Usage:
        """Return the total resource usage of the node processes."""
        return usage(self.cluster.pids())

    def fsyncs(self) -> float | None:
        """Return the total number of synced writes on all nodes."""
        return sum(self.metrics(name)["concordat_store_batches_total"] for name in self.names)

    def wire_bytes(self) -> int | None:
        """Return the total bytes sent between nodes, including TLS, or None if unknown."""
        return sent_bytes({each.rpc_port for each in self.cluster.departments.values()})

    def stored_bytes(self) -> int:
        """Return the size of the largest store in bytes."""
        return max(
            sum(map(_size_bytes, (each.folder / "data").rglob("*")))
            for each in self.cluster.departments.values()
        )

    def metrics(self, name: str) -> dict[str, float]:
        """Return a node's metrics."""
        client = self.cluster[name].client("operator")
        text = client.request("GET", "/v1/metrics").text
        pairs = (line.rsplit(" ", 1) for line in text.splitlines() if not line.startswith("#"))
        return {key: float(value) for key, value in pairs}


def _size_bytes(file: Path) -> int:
    """Return a file's size, or 0 if the store has just deleted it."""
    try:
        return file.stat().st_size
    except FileNotFoundError:
        return 0


@contextmanager
def run_cluster(
    folder: Path,
    settings: Settings,
    *,
    before_start: Callable[[Cluster], None] = lambda _: None,
    genesis: Sequence[Setting] = (),
) -> Iterator[BenchCluster]:
    """Bootstrap and run a cluster for the block. `genesis` lists the ledger's settings."""
    titles = {name: f"Bureau of {name.title()}" for name in NAMES[: settings.nodes]}
    cluster = Cluster(folder, titles)
    if settings.profile is not None:
        settings.profile.mkdir(parents=True, exist_ok=True)
        for name, department in cluster.departments.items():
            profile = settings.profile / f"{folder.name}-{name}.pstats"
            department.launcher = (sys.executable, "-m", "benchmarks.profiled", str(profile))
    try:
        bootstrap_cluster(cluster, genesis)
        before_start(cluster)
        cluster.start()
        flames = None if settings.flames is None else settings.flames / folder.name
        running = BenchCluster(cluster, flames=flames)
        yield running
        running.end()
    finally:
        cluster.close()
