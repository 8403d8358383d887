"""An interrupted sync continues where it stopped, and nothing relies on its unfinished work."""

import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.exchange_ledger import ExchangeLedger
from support.forged_ledgers import Branch, write_store
from support.mirrors import serve_branch, write_export

from audit.mirror import Mirror, SyncResult, sync_mirror
from audit.sources.spill_store import LevelDbScratchStore
from audit.sql.tables import TableWriter
from cli.main import main
from ledger import store_keys
from ledger.types import LeafIndex

STEP_LEAVES = 9

KILLED_SYNC = f"""
import itertools, os, pkgutil, signal, sys
from audit.mirror import sync, tables
from cli import output
from cli.main import main

sync.STEP_LEAVES, tables.BUFFERED_ROWS_MAX, output.PROGRESS_INTERVAL_S = {STEP_LEAVES}, 20, 0
owner, name, calls = pkgutil.resolve_name(sys.argv[1]), sys.argv[2], itertools.count(1)
write = getattr(owner, name)

def write_and_die(*arguments):
    write(*arguments)
    if next(calls) == 3:
        os.kill(os.getpid(), signal.SIGKILL)

setattr(owner, name, write_and_die)
main(sys.argv[3:])
"""


def make_branch(exchanges: range) -> Branch:
    """Return a ledger whose only certificate is that of its last block."""
    ledger = ExchangeLedger()
    for value in exchanges:
        ledger.provide([value])
        ledger.acknowledge([value])
    ledger.branch.certify(["health"])
    return ledger.branch


@pytest.fixture(scope="module")
def branch() -> Branch:
    return make_branch(range(10))


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("audit.mirror.sync.STEP_LEAVES", STEP_LEAVES)


def sync(branch: Branch, path: Path, **options: Any) -> SyncResult:
    with serve_branch(branch) as (url, _):
        return sync_mirror(path, url, genesis=branch.genesis, token="cct_x", **options)


def interrupt_sync(branch: Branch, path: Path) -> None:
    def progress(step: str, done: int, total: int) -> None:
        if done > 3 * STEP_LEAVES:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        sync(branch, path, progress=progress)


def kill_sync(branch: Branch, path: Path, owner: str, method: str) -> str:
    """Run the command, kill it after the third call of a method, and return its stderr."""
    genesis = path.with_name("genesis.json")
    genesis.write_bytes(branch.genesis.to_json())
    export = write_export(branch, path.with_name("export"))
    words = ["audit", "sync", str(export), f"--genesis={genesis}", f"--mirror={path}"]
    command = [sys.executable, "-c", KILLED_SYNC, owner, method, *words]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == -signal.SIGKILL, done.stderr
    return done.stderr


def read_content(path: Path) -> dict[str, Any]:
    with Mirror.open(path) as mirror:
        query, status = mirror.database.query, mirror.status
        return {
            "status": (status.checkpoint, status.signers, status.missing_attachments),
            "store": dict(mirror.ledger.scan(b"", b"\xff")),
        } | {
            name: sorted(map(repr, query(f"FROM {name}").rows))
            for (name,) in query("SHOW TABLES").rows
        }


def assert_equals_uninterrupted(path: Path, branch: Branch) -> None:
    source, expected = write_store(branch, path.with_name("data")), path.with_name("expected")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("audit.mirror.sync.STEP_LEAVES", 10**6)
        sync_mirror(expected, str(source), genesis=branch.genesis)
    assert read_content(path) == read_content(expected)


@pytest.mark.slow
def test_killed_first_sync_resumes(branch: Branch, tmp_path: Path) -> None:
    path = tmp_path / "mirror"
    stderr = kill_sync(branch, path, "audit.sources.spill_store:LevelDbScratchStore", "write")
    assert "Verifying: 18 of 47, about " in stderr
    for words in (["query", "unused"], ["findings"], ["sync"]):
        done = CliRunner().invoke(main, ["audit", *words, f"--mirror={path}"])
        assert done.exit_code == 3 and "has not finished" in done.stderr
    with serve_branch(branch) as (url, requested):
        sync_mirror(path, url, genesis=branch.genesis, token="cct_x")
    assert sorted(requested) == [0, *range(26, 47)]
    assert_equals_uninterrupted(path, branch)


@pytest.mark.slow
def test_killed_table_update_resumes(
    branch: Branch, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, added, add_record = tmp_path / "mirror", [], TableWriter.add_record
    kill_sync(branch, path, "audit.sql.database:Database", "insert")

    def count(writer: TableWriter, header: Any, index: int, record: Any) -> None:
        added.append(record.header.kind)
        add_record(writer, header, index, record)

    monkeypatch.setattr(TableWriter, "add_record", count)
    sync(branch, path)
    assert 0 < added.count("exchange.receipts") <= 5
    assert_equals_uninterrupted(path, branch)


@pytest.mark.slow
@pytest.mark.parametrize("exchanges", [range(20, 30), range(2)], ids=["different", "shorter"])
def test_unfinished_work_does_not_accuse_another_source(
    branch: Branch, tmp_path: Path, exchanges: range
) -> None:
    path, other = tmp_path / "mirror", make_branch(exchanges)
    interrupt_sync(branch, path)
    assert not sync(other, path).findings
    assert_equals_uninterrupted(path, other)


def test_resumed_sync_verifies_the_certificates_of_earlier_steps(tmp_path: Path) -> None:
    ledger = ExchangeLedger()
    ledger.branch.certify(["housing"])
    for value in range(20):
        ledger.provide([value])
    ledger.branch.certify(["health"])
    interrupt_sync(ledger.branch, tmp_path)
    result = sync(ledger.branch, tmp_path)
    assert (result.status, result.findings[0].code) == (None, "certificate-invalid")


def test_interruption_does_not_erase_a_finding(
    branch: Branch, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tampered, key = branch.copy(), store_keys.attached_key(LeafIndex(11))
    tampered.values[key] = tampered.values[key][:-1] + b"?"
    write = LevelDbScratchStore.write

    def write_and_stop(store: LevelDbScratchStore, puts: dict[bytes, bytes]) -> None:
        write(store, puts)
        if store_keys.leaf_key(LeafIndex(11)) in puts:
            raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr("audit.verify.replay.DERIVED_BYTES_MAX", 1)
        patch.setattr(LevelDbScratchStore, "write", write_and_stop)
        sync(tampered, tmp_path)
    assert sync(tampered, tmp_path).findings[0].code == "attachment-mismatch"


def test_attachment_withheld_before_the_interruption_stays_missing(
    branch: Branch, tmp_path: Path
) -> None:
    withholding = branch.copy()
    del withholding.values[store_keys.attached_key(LeafIndex(11))]
    interrupt_sync(withholding, tmp_path)
    status = sync(withholding, tmp_path).status
    assert status is not None and status.missing_attachments == 1


@pytest.mark.slow
def test_damaged_unfinished_work_is_discarded(branch: Branch, tmp_path: Path) -> None:
    path = tmp_path / "mirror"
    interrupt_sync(branch, path)
    max(path.glob("ledger-1/MANIFEST-*")).write_bytes(b"damaged")
    sync(branch, path)
    assert_equals_uninterrupted(path, branch)
