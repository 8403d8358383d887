"""Tests that the golden ledger has its pinned hashes in every process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from contracts.registry import CONTRACTS
from ledger.records import parse_leaf
from unit.contracts.golden import golden_ledger, summarize_tip

HEIGHT, TREE_SIZE = 91, 199
TREE_ROOT = "d6dc0903c389aaafa23be7daeeb41bc1a6b6d2361e8683ff399c79fd37b7b986"
STATE_ROOT = "baa15714185550a739929a0b8d569cddb48103b69d0acf3ced43aad52bfa6157"
BLOCK_HASH = "6c4255f9d3be4fb07675ce24d00a5cbfdce5c0a869c5eb3d0d5adabf4d403467"


def test_golden_ledger_matches_pinned_hashes() -> None:
    tip = golden_ledger().tip
    assert (tip.height, tip.tree_size) == (HEIGHT, TREE_SIZE)
    assert tip.state_root.hex() == STATE_ROOT
    assert tip.tree().root().hex() == TREE_ROOT
    assert tip.block_hash.hex() == BLOCK_HASH


def test_golden_ledger_contains_every_record_kind() -> None:
    records = [leaf for leaf in golden_ledger().leaves if leaf[1] == 1]
    assert {parse_leaf(leaf).header.kind for leaf in records} == set(CONTRACTS)


@pytest.mark.parametrize("seed", ["0", "1", "4294967295"])
def test_golden_ledger_is_independent_of_hash_seed(project: Path, seed: str) -> None:
    here = Path(__file__).parent
    folders = [str(folder) for folder in (project, project / "tests")]
    environment = os.environ | {"PYTHONHASHSEED": seed, "PYTHONPATH": os.pathsep.join(folders)}
    run = subprocess.run(
        [sys.executable, str(here / "golden.py")],
        env=environment,
        capture_output=True,
        text=True,
        check=True,
    )
    assert run.stdout.strip() == summarize_tip()
    assert STATE_ROOT in run.stdout
