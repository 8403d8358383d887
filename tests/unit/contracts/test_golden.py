"""Tests that the golden ledger has its pinned hashes in every process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from contracts.registry import CONTRACTS
from ledger.records import parse_leaf
from unit.contracts.golden import golden_ledger, summarize_tip

HEIGHT, TREE_SIZE = 91, 200
TREE_ROOT = "3cc3f3db243daa805a4ebc086e0d3849a021f1cc9ea4e156431efba3589b5848"
STATE_ROOT = "0eeffb45775331aea96cf2c63d44a8eed71c168323a0282baa954f8ad9b8b39a"
BLOCK_HASH = "46e475eebf8b575b9c7cab37269b8b852894e5fea19dafb0b77ce2a2dd741c26"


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
