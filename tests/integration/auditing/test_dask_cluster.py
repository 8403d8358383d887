"""`concordat audit verify` on a Dask cluster that is started as the auditor's guide describes."""

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, chdir
from dataclasses import dataclass
from pathlib import Path
from string import Template
from typing import Any

import pytest
import yaml
from click.testing import CliRunner
from support.exchange_ledger import ExchangeLedger
from support.mirrors import mirror_branch
from support.ports import free_ports
from support.private_ca import issue_certificates
from support.requirements import needs_package
from support.runbook_commands import code_blocks, page_section

from audit.sources.spill_store import LevelDbScratchStore
from audit.verify import workers
from audit.verify.segments import Segment
from audit.verify.workers import DaskCluster
from cli.main import main
from ledger import store_keys
from ledger.types import LeafIndex

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("default")]

SCHEDULER, WORKER, VERIFY = page_section("Verify on a cluster", guide="routine-audits.md")


@dataclass
class Cluster:
    """A scheduler, a client that observes it, and a function that starts a further process."""

    address: str
    client: Any
    start: Callable[[str], None]

    def ensure_workers(self, count: int) -> None:
        for _ in range(count - len(self.client.nthreads())):
            self.start(WORKER)
        self.client.wait_for_workers(count, timeout=60)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    needs_package("distributed")
    import dask
    from distributed import Client

    directory = tmp_path_factory.mktemp("dask")
    issue_certificates(directory)
    [config] = code_blocks("Verify on a cluster", "yaml", guide="routine-audits.md")
    config = config.replace("/etc/dask/ca", f"{directory}/city")
    config = config.replace("/etc/dask/host", f"{directory}/apps")
    (directory / "tls.yaml").write_text(config)
    address = f"tls://127.0.0.1:{free_ports(1)[0]}"
    environment = os.environ | {"DASK_CONFIG": str(directory), "TMPDIR": str(directory)}
    with ExitStack() as stack:

        def start(command: str) -> None:
            words = shlex.split(Template(command).substitute(SCHEDULER=address))
            process = subprocess.Popen(
                [sys.executable, "-m", *words], cwd=directory, env=environment
            )
            stack.enter_context(process)
            stack.callback(process.kill)

        start(SCHEDULER)
        merged = dask.config.merge(dask.config.config, yaml.safe_load(config))
        stack.enter_context(dask.config.set(merged))
        client = stack.enter_context(Client(address, timeout=60, set_as_default=False))
        yield Cluster(address, client, start)


@pytest.fixture(autouse=True)
def mirror(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A mirror of many segments, under a relative path that the workers cannot resolve."""
    ledger = ExchangeLedger()
    for value in range(20):
        ledger.provide([value])
    ledger.branch.certify(["health"])
    path = mirror_branch(ledger.branch, tmp_path).rename(tmp_path / "audit-mirror")
    monkeypatch.setattr("audit.verify.segment_reader.SEGMENT_LEAVES_MAX", 3)
    monkeypatch.setattr(workers, "INLINE_SEGMENTS", 100)
    with chdir(tmp_path):
        yield path


def verify(address: str | None) -> tuple[int, dict[str, Any]]:
    command = VERIFY.replace("--dask $SCHEDULER", f"--dask {address}" if address else "")
    done = CliRunner().invoke(main, [*shlex.split(command)[1:], "--no-state", "--format=json"])
    return done.exit_code, json.loads(done.stdout)


def assert_could_not_run(address: str, message: str) -> None:
    exit_code, result = verify(address)
    assert exit_code == 3 and message in result["error"]["message"], result


@pytest.mark.parametrize("is_tampered", [False, True])
def test_verdict_survives_a_killed_worker(
    cluster: Cluster, mirror: Path, monkeypatch: pytest.MonkeyPatch, is_tampered: bool
) -> None:
    if is_tampered:
        with LevelDbScratchStore(mirror / "ledger-1") as store:
            key = store_keys.leaf_key(LeafIndex(41))
            store.write({key: (store.get(key) or b"")[:-64] + bytes(64)})
    cluster.ensure_workers(2)
    victim, pid = cluster.client.run(os.getpid).popitem()
    submit = DaskCluster.__call__

    def submit_and_kill(self: DaskCluster, segment: Segment) -> object:
        if segment.first == 0:
            os.kill(pid, signal.SIGSTOP)  # so that it still has a segment when it is killed
        elif segment.first == 24:
            while not cluster.client.processing()[victim]:
                pass
            os.kill(pid, signal.SIGKILL)
        return submit(self, segment)

    monkeypatch.setattr(DaskCluster, "__call__", submit_and_kill)
    exit_code, result = verify(cluster.address)
    assert (exit_code, result) == verify(None)
    assert exit_code == is_tampered and victim not in cluster.client.nthreads()
    assert ("bad-signature" in [each["code"] for each in result["findings"]]) == is_tampered


def test_worker_with_another_release_is_refused(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.ensure_workers(1)
    monkeypatch.setattr(workers, "version", lambda _: "9.9")
    assert_could_not_run(cluster.address, "instead of 9.9")


@pytest.mark.parametrize("method", ["run", "run_on_scheduler"])
def test_machine_without_concordat_is_reported(cluster: Cluster, method: str) -> None:
    cluster.ensure_workers(1)
    run = getattr(cluster.client, method)
    run(exec, "import sys; sys.modules['audit.verify.workers'] = None")
    try:
        assert_could_not_run(cluster.address, "cannot import Concordat")
    finally:
        run(exec, "import sys; del sys.modules['audit.verify.workers']")


def test_unencrypted_address_is_refused(cluster: Cluster) -> None:
    assert_could_not_run(cluster.address.replace("tls:", "tcp:"), "TLS configuration")


def test_lost_scheduler_is_reported(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """This ends the cluster, so it is the last test."""
    cluster.ensure_workers(1)
    pid, submit = cluster.client.run_on_scheduler(os.getpid), DaskCluster.__call__
    cluster.client.close()

    def submit_and_kill(self: DaskCluster, segment: Segment) -> object:
        if segment.first == 30:
            os.kill(pid, signal.SIGKILL)
        return submit(self, segment)

    monkeypatch.setattr(DaskCluster, "__call__", submit_and_kill)
    monkeypatch.setattr(workers, "CLUSTER_POLL_INTERVAL_S", 0.5)
    monkeypatch.setattr(workers, "CLUSTER_TIMEOUT_S", 3.0)
    assert_could_not_run(cluster.address, f"the Dask cluster at {cluster.address} failed")
