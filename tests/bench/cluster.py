"""Real node processes on loopback for a workload, with clients and records."""

import itertools
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
from demo.cluster import Cluster
from support.in_process_cluster import bootstrap_cluster

from bench.flames import Flames
from bench.machine import Usage, usage
from bench.settings import Settings
from bench.traffic import sent_bytes
from bench.wire import Connection
from ledger.attachments import attach_document, attach_items
from ledger.codec import encode
from ledger.genesis import Setting
from ledger.records import Record, RecordHeader, assemble_record
from ledger.signatures import Signer
from ledger.statements import record_statement
from node.credentials.identity import read_secret

NAMES = ("housing", "tourism", "transport", "health", "schools", "taxes", "police")
DAY_MS = 86_400_000


class Authors:
    """Signer of records with departments' own keys, like an app that has such a key.

    folders: of each department's node, by name.
    """

    def __init__(self, ledger_id: bytes, folders: Mapping[str, Path]) -> None:
        self.names = tuple(folders)
        self._ledger_id = ledger_id
        self._numbers = itertools.count()
        self._signers = {
            name: Signer(read_secret(folder / "keys" / "record.key"))
            for name, folder in folders.items()
        }

    def record(
        self,
        department: str,
        kind: str,
        body: Any,
        items: tuple[bytes, ...] = (),
        *,
        document: bytes | None = None,
        now_ms: int | None = None,
    ) -> bytes:
        """Make a signed record of the department.

        items, document: attached to it. now_ms: Unix time of its creation, now if it is None.
        """
        attached = data = None
        if items:
            attached, data = attach_items(items)
        elif document is not None:
            attached, data = attach_document(document)
        now_ms = now_ms or time.time_ns() // 1_000_000
        signer = self._signers[department]
        header = RecordHeader(
            version=1,
            ledger_id=self._ledger_id,
            kind=kind,
            department=department,
            actor="bench",
            key=signer.public_key,
            created_ms=now_ms,
            valid_until_ms=now_ms + 3_600_000,
            nonce=os.urandom(8) + next(self._numbers).to_bytes(8, "big"),
            body=msgspec.Raw(encode(body)),
            attached=attached,
        )
        signature = signer.sign(record_statement(self._ledger_id, encode(header)))
        record: Record = assemble_record(header, signature, attached=data)
        return record.to_bytes()


class Nodes:
    """A running cluster with one voting node for each department."""

    def __init__(self, cluster: Cluster, *, flames: Path | None = None) -> None:
        """Wrap a cluster. flames: a folder for a flame graph of each node."""
        self.cluster = cluster
        self._flames_folder = flames
        self._flames: Flames | None = None
        self.names = tuple(cluster.departments)
        genesis = cluster.departments[self.names[0]].client("operator").get("/v1/status")
        self.ledger_id = bytes.fromhex(genesis["ledger_id"])
        self.folders = {name: each.folder for name, each in cluster.departments.items()}
        self.authors = Authors(self.ledger_id, self.folders)

    def connection(self, number: int, role: str = "steward") -> Connection:
        """Connect a client to a node. Clients spread over the nodes, in the order of `names`."""
        department = self.cluster[self.names[number % len(self.names)]]
        return Connection(department.host, department.http_port, department.tokens[role])

    def begin(self) -> None:
        """Start the measurement, with the nodes' profiles or flame graphs if requested."""
        if self._flames_folder is not None and self._flames is None:
            running = {name: each.pid for name, each in self._processes()}
            self._flames = Flames(self._flames_folder, running)
        for name, process in self._processes():
            if self.cluster[name].launcher:
                process.send_signal(signal.SIGUSR1)

    def _processes(self) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
        for name, each in self.cluster.departments.items():
            if each.process is not None:
                yield name, each.process

    def end(self) -> None:
        """End the measurement."""
        if self._flames is not None:
            self._flames.end()

    def usage(self) -> Usage:
        """Return the resources that all node processes have used so far."""
        return usage(self.cluster.pids())

    def syncs(self) -> float | None:
        """Return the number of synced writes of all nodes so far."""
        return sum(self.metrics(name)["concordat_store_batches_total"] for name in self.names)

    def wire_bytes(self) -> int | None:
        """Return the bytes between the nodes so far, TLS included, or None if unknown."""
        return sent_bytes({each.rpc_port for each in self.cluster.departments.values()})

    def stored_bytes(self) -> int:
        """Return the bytes in the largest node's store."""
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
    """Return a file's size, or 0 if the store has just removed it."""
    try:
        return file.stat().st_size
    except FileNotFoundError:
        return 0


@contextmanager
def nodes(
    folder: Path,
    settings: Settings,
    *,
    before_start: Callable[[Cluster], None] = lambda _: None,
    genesis: Sequence[Setting] = (),
) -> Iterator[Nodes]:
    """Found and start a cluster, and end everything afterwards. genesis: the ledger's settings."""
    titles = {name: f"Bureau of {name.title()}" for name in NAMES[: settings.nodes]}
    cluster = Cluster(folder, titles)
    if settings.profile is not None:
        settings.profile.mkdir(parents=True, exist_ok=True)
        for name, department in cluster.departments.items():
            profile = settings.profile / f"{folder.name}-{name}.pstats"
            department.launcher = (sys.executable, "-m", "bench.profiled", str(profile))
    try:
        bootstrap_cluster(cluster, genesis)
        before_start(cluster)
        cluster.start()
        flames = None if settings.flames is None else settings.flames / folder.name
        running = Nodes(cluster, flames=flames)
        yield running
        running.end()
    finally:
        cluster.close()
