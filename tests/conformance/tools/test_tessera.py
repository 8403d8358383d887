"""Verifies a ledger export with Tessera's `fsck`, by the commands of the auditor's guide."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.interop_tools import TESSERA
from support.leveldb_ledger import LedgerBuilder, dataset
from support.mirrors import create_mirror
from support.requirements import needs_file
from support.runbook_commands import page_section, read_guide

pytestmark = pytest.mark.interop

SUCCESS = "Successfully fsck'd log"


def run(command: str, directory: Path) -> str:
    """Run a shell command that must succeed, and return its standard error."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    return subprocess.run(
        ["bash", "-c", command.replace("~/go/bin", str(TESSERA))],
        cwd=directory,
        env=os.environ | {"PATH": path},
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    ).stderr


def test_fsck_accepts_an_export_and_rejects_a_changed_one(tmp_path: Path) -> None:
    needs_file(str(TESSERA / "fsck"))
    assert f"fsck@v{TESSERA.name.removeprefix('tessera-')}" in read_guide("routine-audits.md")
    builder = LedgerBuilder(tmp_path / "data")
    for number in range(150):  # with their block headers, more leaves than one tile holds
        builder.put(dataset(builder.consortium, "health", f"table-{number}"))
    builder.close()
    genesis = tmp_path / "genesis.json"
    genesis.write_bytes(builder.consortium.genesis_file.to_json())
    create_mirror(tmp_path / "data", genesis, tmp_path / "audit-mirror")
    export, fsck = page_section("Verify with independent software", guide="routine-audits.md")

    run(export, tmp_path)
    checkpoint = tmp_path / "ledger" / "checkpoint"
    _, size, root, *_ = checkpoint.read_text(encoding="utf-8").splitlines()
    assert int(size) > 256
    assert f"{SUCCESS} with size {size} and root {root}" in run(fsck, tmp_path)

    checkpoint.write_bytes(checkpoint.read_bytes().replace(b"\nheight ", b"\nheight 1"))
    log = run(fsck, tmp_path)
    assert "fsck failed" in log and SUCCESS not in log
