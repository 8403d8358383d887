"""Every row of `docs/reference/limits.md` has a test that sends input past it under the caps."""

from pathlib import Path

import pytest
from support.capped import call_capped
from support.cluster import Department
from support.paths import PROJECT

from docs.generate.limits import ROWS
from integration.limits.cases import CASES, run_case

REGISTERS = (
    "unit/node/gateway/sources/test_file_limits.py"
    "::test_file_past_a_limit_is_refused_within_the_caps"
)
PROOFS = "unit/cli/audit/test_input_limits.py::test_command_refuses"

TESTED_ELSEWHERE = {
    "register-file": REGISTERS,
    "register-columns": REGISTERS,
    "register-row": REGISTERS,
    "json-register": REGISTERS,
    "workbook": REGISTERS,
    "parquet": REGISTERS,
    "call-structure": (
        "unit/node/gateway/protocols/test_large_bodies.py"
        "::test_bodies_past_each_limit_need_little_memory"
    ),
    "apply-file": "unit/cli/test_apply_limits.py::test_file_past_a_limit_is_refused",
    "proof-values": PROOFS,
    "bundle-content": PROOFS,
    "client-file": "unit/cli/audit/test_input_limits.py::test_client_refuses",
}
"""The tests of the rows that need the fixtures of another suite, relative to `tests/`."""


@pytest.fixture(scope="module")
def refusals(node: Department, huge: Path) -> list[str]:
    setup = {"url": node.url, "tokens": node.tokens, "huge": str(huge)}
    return call_capped(run_case, (setup | {"index": n} for n in range(len(CASES))), cpu_s=30)


@pytest.mark.parametrize("index", range(len(CASES)), ids=[case.row for case in CASES])
def test_refusal_names_the_limit(refusals: list[str], index: int) -> None:
    assert CASES[index].refusal in refusals[index]


def test_every_row_has_a_test() -> None:
    files = {key for key, row in ROWS.items() if row.file}  # see `test_files.py`
    assert files | {case.row for case in CASES} | TESTED_ELSEWHERE.keys() == ROWS.keys()
    for test in TESTED_ELSEWHERE.values():
        path, _, name = test.partition("::")
        source = (PROJECT / "tests" / path).read_text(encoding="utf-8")
        assert f"def {name}(" in source and "support.capped" in source, test
