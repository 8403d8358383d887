"""A pytest plugin that records the entries which the contract tests execute. See `log.py`."""

import os
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest

from conformance.golden.log import Replica, Step, Tree, write_log
from contracts.consortium import UnsupportedRules
from contracts.state_machine import ExecutedBlock
from ledger.blocks import Entry
from ledger.codec import encode
from ledger.errors import Malformed

HEIGHT_MAX = 200
"""Longer histories repeat the same records, and would only make the replay slow."""

_ENTRIES: dict[bytes, dict[bytes, str]] = defaultdict(dict)
"""For each block hash or ledger id, the entries that followed it, each with its first test."""

_GENESIS_FILES: dict[bytes, bytes] = {}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--golden-log", type=Path, help="where to write the golden log")


def pytest_configure(config: pytest.Config) -> None:
    from unit.contracts import harness  # only after `register_assert_rewrite`

    execute = harness.Ledger.execute

    def record(ledger: harness.Ledger, *sent: Any, **options: Any) -> ExecutedBlock:
        block = execute(ledger, *sent, **options)
        records = tuple(each if isinstance(each, bytes) else each.to_bytes() for each in sent)
        entry = encode(Entry(ledger.time_ms, options.get("step"), records))
        test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition("/contracts/")[2]
        _ENTRIES[block.header.previous_hash].setdefault(entry, test.rpartition(" (")[0][:150])
        if ledger.city.ledger_id not in _GENESIS_FILES:
            _GENESIS_FILES[ledger.city.ledger_id] = ledger.city.genesis_file.to_json()
        return block

    patch = pytest.MonkeyPatch()
    patch.setattr(harness.Ledger, "execute", record)
    config.add_cleanup(patch.undo)


def pytest_sessionfinish(session: pytest.Session) -> None:
    trees = [_build_tree(genesis) for genesis in _GENESIS_FILES.values()]
    write_log(session.config.getoption("golden_log"), [each for each in trees if each.steps])


def _build_tree(genesis: bytes) -> Tree:
    """Execute the entries again, because some tests patch the product or edit the state.

    A block that the product does not reproduce has another hash, so its successors are left out.
    """
    tree = Tree(genesis, [])

    def add_steps(parent: int, replica: Replica) -> None:
        for entry, origin in _ENTRIES[replica.tip.block_hash].items():
            try:
                after, block, outcomes = replica.execute(entry)
            except Malformed, UnsupportedRules:
                continue
            tree.steps.append(Step(parent, entry, outcomes, block.tip.block_hash, origin))
            if block.height < HEIGHT_MAX:
                add_steps(len(tree.steps) - 1, after)

    add_steps(-1, Replica.from_genesis(genesis))
    return tree
