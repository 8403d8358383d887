"""The scripted ledger has every record kind, and the same hashes in every process.

`tests/conformance/golden/test_log.py` pins the results of execution.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from contracts.registry import CONTRACTS
from contracts.state_machine import get_contract
from ledger.records import parse_leaf
from unit.contracts.golden import golden_ledger, summarize_tip


def test_golden_ledger_contains_every_record_kind_of_first_rules_version() -> None:
    records = [leaf for leaf in golden_ledger().leaves if leaf[1] == 1]
    expected = {kind for kind in CONTRACTS if get_contract(kind, rules=1) is not None}
    assert {parse_leaf(leaf).header.kind for leaf in records} == expected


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
