"""A write load for a real cluster, and the invariants to check afterwards."""

import subprocess
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import count, pairwise
from pathlib import Path
from typing import Any

from cli.output import CommandError
from support.cluster import Cluster, Department, build_command

WAIT_S = 60.0

_NUMBERS = count(1)


class WriteLoad:
    """Client threads that publish datasets, retrying each write until it is acknowledged.

    `at` lists the departments whose nodes receive the writes. The default is all of them.
    """

    def __init__(self, cluster: Cluster, *, clients: int, at: Sequence[str] | None = None) -> None:
        self._cluster = cluster
        self._at = sorted(cluster.departments) if at is None else list(at)
        self._clients = clients
        self._pool = ThreadPoolExecutor(clients)
        self._done = threading.Event()
        self._futures: list[Future[None]] = []
        self._run = 0
        self._name = f"t-{next(_NUMBERS)}"
        self.acknowledged: list[str] = []
        self._times: list[float] = []

    def start(self) -> None:
        """Start all clients."""
        self._run += 1
        self._done.clear()
        self._futures = [self._pool.submit(self._write, number) for number in range(self._clients)]

    def stop(self) -> None:
        """Stop the clients and re-raise the first error among them."""
        self._done.set()
        for future in self._futures:
            future.result()

    def close(self) -> None:
        """Shut down the thread pool."""
        self._done.set()
        self._pool.shutdown()

    @property
    def longest_pause_s(self) -> float:
        """The longest interval in which no client received an acknowledgement."""
        times = sorted(self._times)
        return max(after - before for before, after in pairwise(times))

    def wait_for_more(self, count: int) -> None:
        """Wait until `count` more records are acknowledged."""
        target = len(self.acknowledged) + count

        def reached() -> bool:
            for future in self._futures:
                if future.done():
                    future.result()
            return len(self.acknowledged) >= target

        wait_for(reached, f"{count} more acknowledgements")

    def _write(self, number: int) -> None:
        department = self._cluster[self._at[number % len(self._at)]]
        for sequence in count(1):
            if self._done.is_set():
                return
            name = f"{self._name}-{self._run}-{number}-{sequence}"
            key = {"Idempotency-Key": name}
            while True:
                try:
                    written = department.client("steward").post(
                        "/v1/datasets", offer(name), headers=key
                    )
                except CommandError as failure:
                    if not is_retryable(failure):
                        raise
                    if self._done.wait(0.05):
                        return
                    continue
                self.acknowledged.append(written["record_id"])
                self._times.append(time.monotonic())
                break


def is_retryable(failure: CommandError) -> bool:
    """Return whether the error is transient: the node is unavailable or the outcome unknown."""
    # Publishing without a source first writes to the vault, whose disk a test may have broken.
    transient = ("unknown-outcome:", "busy:", "no-leader:", "disk-unavailable:")
    return failure.message.startswith(transient) or "cannot be reached" in failure.message


def offer(name: str) -> dict[str, Any]:
    """Build the request body that publishes a dataset."""
    return {
        "name": name,
        "title": name,
        "fields": [{"name": "id_number", "type": "text", "meaning": "number"}],
        "classification": "internal",
        "sharing": "conditional",
    }


def wait_for(condition: Any, description: str, *, timeout_s: float = WAIT_S) -> None:
    """Poll until `condition` is true, or fail after `timeout_s`."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, f"waited {timeout_s} s for {description}"
        threading.Event().wait(0.02)


def has_converged(cluster: Cluster) -> bool:
    """Return whether all nodes have executed and certified the same height."""
    try:
        statuses = [
            each.client("operator").get("/v1/status") for each in cluster.departments.values()
        ]
    except CommandError:
        return False
    return (
        len({status["height"] for status in statuses} | {h["certified_height"] for h in statuses})
        == 1
    )


def assert_consistent(
    cluster: Cluster, acknowledged: list[str], *, launcher: tuple[str, ...] = ()
) -> None:
    """Assert that each node has every acknowledged record exactly once and a valid ledger.

    Stops the nodes. `launcher` is a prefix for the audit command.
    """
    wait_for(lambda: has_converged(cluster), "all nodes to agree")
    assert len(set(acknowledged)) == len(acknowledged)
    ledgers = {name: record_ids(each) for name, each in cluster.departments.items()}
    shortest = min(ledgers.values(), key=len)  # nodes keep writing their own records
    for name, ids in ledgers.items():
        assert len(set(ids)) == len(ids), f"a record is in the ledger of {name} twice"
        missing = set(acknowledged) - set(ids)
        assert not missing, f"{len(missing)} acknowledged records are not at {name}"
        assert ids[: len(shortest)] == shortest, f"{name} has the records in another order"
    for department in cluster.departments.values():
        department.stop()
    for department in cluster.departments.values():
        verify(cluster.genesis, department.folder / "data", launcher=launcher)


def record_ids(department: Department) -> list[str]:
    """Return the IDs of all records in a node's ledger, in order."""
    return [item["record_id"] for item in department.client("auditor").pages("/v1/records")]


def verify(genesis: Path, directory: Path, *, launcher: tuple[str, ...] = ()) -> None:
    """Assert that `concordat audit verify` succeeds."""
    arguments = ("audit", "verify", str(directory), "--genesis", str(genesis), "--no-state")
    result = subprocess.run(
        [*launcher, *build_command("concordat", *arguments)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
