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
TREE_ROOT = "e51fa26f4274e0b63715ed5607abac0355ea8b2b591c34599a07dd10188e8d2a"
STATE_ROOT = "ffd35c4c500076634e86f7489ecbaf686b5d69619194812aaffabdf8b5c0c205"
BLOCK_HASH = "052c503aac275c344ce929011da23703c7c9b8785c48b1357d58924c0fe8bb9b"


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
