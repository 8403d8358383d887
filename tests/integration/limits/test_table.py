"""Every row of `docs/reference/limits.md` has a test that sends input past it under the caps."""

from pathlib import Path

import pytest
from support.capped import call_capped
from support.cluster import Department
from support.paths import PROJECT

from docs.generate.limits import ROWS
from integration.limits.cases import CASES, run_case

TESTED_ELSEWHERE: dict[str, list[str]] = {}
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
    for test in (each for tests in TESTED_ELSEWHERE.values() for each in tests):
        path, _, name = test.partition("::")
        source = (PROJECT / "tests" / path).read_text(encoding="utf-8")
        assert f"def {name}(" in source and "support.capped" in source, test
