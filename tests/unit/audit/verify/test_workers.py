"""Segment verification gives the same result inline, in worker processes and on Dask."""

import gc
import multiprocessing
import os
import signal
import subprocess
import sys

import pytest
from support.factories import START_MS, InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset, grant_request, receipts
from support.requirements import needs_package

from audit.verify import workers
from audit.verify.segment_reader import SEGMENT_BYTES_MAX, audit_segments
from audit.verify.segments import SegmentSubmitter, audit_inline
from audit.verify.verifier import AuditResult, Verifier
from audit.verify.workers import DaskCluster, LocalWorkerPool, WorkersUnavailable
from contracts.exchanges import ReceiptLine, Receipts
from contracts.grants import GrantApprove
from ledger import store_keys
from ledger.attachments import attach_items, items_root
from ledger.records import ATTACHED_BYTES_MAX
from ledger.types import LeafIndex


@pytest.fixture(scope="module")
def branch() -> Branch:
    """A certified ledger with a batch of receipts in each of eight blocks."""
    consortium = InMemoryConsortium(("health", "housing"), voter_count=1)
    made = Branch(consortium)
    made.block(dataset(consortium, "health", "table"))
    asked = grant_request(consortium, "housing", "health", "table")
    made.block(asked)
    approval = GrantApprove(asked.record_id, 1)
    made.block(consortium.record("health", "grant.approve", approval, created_ms=START_MS + 9_000))
    for start in range(0, 80, 10):
        made.block(receipts(consortium, "health", asked.record_id, range(start, start + 10)))
    made.certify(("health",))
    return made


def flip(branch: Branch, key: bytes, place: int) -> None:
    value = bytearray(branch.values[key])
    value[place] ^= 1
    branch.values[key] = bytes(value)


def forged(branch: Branch) -> Branch:
    """Tamper with a signature, an attachment and a leaf."""
    other = branch.copy()
    flip(other, store_keys.leaf_key(LeafIndex(6)), -1)
    flip(other, store_keys.attached_key(LeafIndex(8)), -1)
    flip(other, store_keys.leaf_key(LeafIndex(12)), 0)
    return other


def audited(branch: Branch, submitter: SegmentSubmitter) -> AuditResult:
    return Verifier(branch.genesis, branch, submit=submitter).run()


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use segments of three leaves, all verified in worker processes."""
    monkeypatch.setattr("audit.verify.segment_reader.SEGMENT_LEAVES_MAX", 3)
    monkeypatch.setattr(workers, "INLINE_SEGMENTS", 0)


@pytest.mark.slow
@pytest.mark.usefixtures("small")
def test_worker_processes_match_inline_verification(branch: Branch) -> None:
    bad = forged(branch)
    with LocalWorkerPool(2) as submitter:
        assert audited(branch, submitter).is_valid
        found = audited(bad, submitter)
        assert 1 <= len(multiprocessing.active_children()) <= 2
    assert found == audited(bad, audit_inline)
    assert [finding.code for finding in found.findings] == ["bad-signature", "wrong-block"]


def test_garbage_collector_thresholds_are_restored() -> None:
    before = gc.get_threshold()
    with LocalWorkerPool(1):
        assert gc.get_threshold() == (workers.GC_THRESHOLD, *before[1:])
    assert gc.get_threshold() == before


@pytest.mark.usefixtures("small")
def test_worker_crash_is_reported(branch: Branch) -> None:
    with LocalWorkerPool(1) as submitter:
        submitter(next(segment for segment, _ in audit_segments(branch, audit_inline)))()
        [worker] = multiprocessing.active_children()
        worker.kill()
        with pytest.raises(WorkersUnavailable, match="a worker process terminated"):
            audited(branch, submitter)


KILLED_PARENT = """
import multiprocessing, os, signal
from concurrent.futures import ProcessPoolExecutor
from audit.verify.workers import _initialize_worker
pool = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), _initialize_worker)
pool.submit(int).result()
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_workers_exit_when_parent_is_killed() -> None:
    # The worker inherits the output pipes, so this returns only once it has exited.
    parent = subprocess.run([sys.executable, "-c", KILLED_PARENT], capture_output=True, check=False)
    assert parent.returncode == -signal.SIGKILL


@pytest.mark.slow
@pytest.mark.usefixtures("small")
@pytest.mark.filterwarnings("default")
def test_dask_cluster_matches_inline_verification(
    branch: Branch, monkeypatch: pytest.MonkeyPatch
) -> None:
    needs_package("distributed")
    from distributed import LocalCluster

    bad = forged(branch)
    with (
        LocalCluster(
            n_workers=1,
            threads_per_worker=2,
            processes=False,
            host="127.0.0.1",
            dashboard_address=None,
            protocol="tcp",
        ) as cluster,
        DaskCluster(cluster.scheduler_address) as submitter,
    ):
        assert audited(branch, submitter).is_valid
        assert audited(bad, submitter) == audited(bad, audit_inline)
        monkeypatch.setattr(workers, "CLUSTER_POLL_INTERVAL_S", 0.1)
        monkeypatch.setattr(workers, "CLUSTER_TIMEOUT_S", 0.3)
        cluster.scale(0)
        with pytest.raises(WorkersUnavailable, match=r"the Dask cluster at .* has no workers left"):
            audited(branch, submitter)
        with pytest.raises(WorkersUnavailable, match="has no worker"):
            DaskCluster(cluster.scheduler_address)


def test_small_ledger_starts_no_processes(branch: Branch) -> None:
    with LocalWorkerPool(2) as submitter:
        assert audited(branch, submitter).is_valid
        assert not multiprocessing.active_children()


def test_unresponsive_cluster_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    needs_package("distributed")
    monkeypatch.setattr(workers, "CLUSTER_TIMEOUT_S", 0.3)
    with pytest.raises(WorkersUnavailable, match="host is not a valid scheduler address"):
        DaskCluster("host")
    with pytest.raises(WorkersUnavailable, match="no Dask scheduler responds at tcp://127.0.0.1:9"):
        DaskCluster("tcp://127.0.0.1:9")
    with pytest.raises(WorkersUnavailable, match="TLS configuration"):
        DaskCluster("tls://127.0.0.1:9")


def test_missing_dask_package_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "distributed", None)
    with pytest.raises(WorkersUnavailable, match="Dask is not installed") as caught:
        DaskCluster("tcp://127.0.0.1:9")
    assert "pip install '.[dask]'" in caught.value.remedy


def test_segment_ends_at_byte_limit(branch: Branch) -> None:
    heavy = branch.copy()
    for index in range(14):
        heavy.values[store_keys.attached_key(LeafIndex(index))] = bytes(ATTACHED_BYTES_MAX)
    sizes = [len(each.leaves) for each, _ in audit_segments(heavy, audit_inline)]
    assert sum(sizes) == branch.replay.tip.tree_size
    assert max(sizes[:-1]) * ATTACHED_BYTES_MAX <= SEGMENT_BYTES_MAX + ATTACHED_BYTES_MAX


def test_lines_of_multiple_grants_are_checked_against_items(branch: Branch) -> None:
    consortium = branch.consortium
    items = (b"one", b"two")
    lines = tuple(
        ReceiptLine(bytes(31) + bytes([at]), 1, "a:b", "a:b", 1, 1, 1, items_root((item,)))
        for at, item in enumerate(items)
    )
    attached, data = attach_items(items)
    for body, fault in ((lines, None), (lines[::-1], "attachment-mismatch")):
        record = consortium.record("health", "exchange.receipts", Receipts(body), items=items)
        assert record.header.attached == attached
        other = Branch(consortium)
        other.values[store_keys.leaf_key(LeafIndex(0))] = record.leaf_bytes
        other.values[store_keys.attached_key(LeafIndex(0))] = data
        [(_, audited)] = audit_segments(other, audit_inline)
        assert [code for _, code, _ in audited.findings] == ([] if fault is None else [fault])


def test_cores_are_counted_without_cpu_affinity_support(
    monkeypatch: pytest.MonkeyPatch, branch: Branch
) -> None:
    monkeypatch.delattr(os, "sched_getaffinity", raising=False)
    with LocalWorkerPool() as submitter:
        assert audited(branch, submitter).is_valid
