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
TREE_ROOT = "2c86f3d6a90c6eae777f20eaf337b9069bba8a7cfddd36cf75f87513e9c8e4db"
STATE_ROOT = "faea7a38cca92fa0cedf3802934875f4b7247fbddadf47f9ce06e81f91c16498"
BLOCK_HASH = "f759fd59074ba398dac458d9eb614b1220b42566d8903b639e26198662f456f6"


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
