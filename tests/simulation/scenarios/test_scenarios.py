"""Replays the scenario files in this directory. `--rewrite` updates their expected output."""

import difflib
from pathlib import Path

import pytest

from simulation.scenarios.script import SEPARATOR, replay

FILES = sorted(Path(__file__).parent.glob("*.txt"))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_scenario_matches_expected_output(path: Path, request: pytest.FixtureRequest) -> None:
    expected = path.read_text(encoding="utf-8")
    actual = replay(expected)
    if request.config.getoption("--rewrite"):
        path.write_text(actual, encoding="utf-8")
        return
    differs = "\n".join(
        difflib.unified_diff(expected.split("\n"), actual.split("\n"), "expected", "actual", n=2)
    )
    assert not differs, differs


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_scenario_has_description(path: Path) -> None:
    prose = path.read_text(encoding="utf-8").partition(f"\n{SEPARATOR}\n")[0]
    assert len(prose.split()) >= 20, "the paragraph before the script describes it"
    assert max(map(len, prose.split("\n"))) <= 100
