"""Tests that the golden ledger has its pinned hashes in every process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from contracts.registry import CONTRACTS
from ledger.records import parse_leaf
from unit.contracts.golden import golden_ledger, summarize_tip

HEIGHT, TREE_SIZE = 94, 207
TREE_ROOT = "1ec271fb3c3c2241072b6c54986adbeebf38315fd9906342d872afe9838f7b36"
STATE_ROOT = "3b718206c6a454312d651114e8fdd20c69d8fe5c7cbd68b2422969dc64e62750"
BLOCK_HASH = "23a9a5ad009ee1958486d6aaeff7461c49f43ecdf3ab285c91ff1ca5ebaede76"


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
