"""Replays the etcd-style scenarios in `commands/`. `--rewrite` updates their expected output."""

import ast
import inspect
from pathlib import Path

import pytest

import consensus
from simulation.scenarios import adapter

FILES = sorted((Path(__file__).parent / "commands").glob("*.txt"))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_etcd_style_scenario_matches_expected_output(
    path: Path, request: pytest.FixtureRequest
) -> None:
    expected = path.read_text(encoding="utf-8")
    actual = adapter.replay(expected)
    if request.config.getoption("--rewrite"):
        path.write_text(actual, encoding="utf-8")
        return
    assert expected == actual


def test_every_adapter_command_is_used_by_some_scenario() -> None:
    commands = {name for name in vars(adapter.Interpreter) if not name.startswith("_")}
    used = {
        line.split()[0].replace("-", "_")
        for path in FILES
        for line in path.read_text(encoding="utf-8").splitlines()
        if line
    }
    assert commands - {"run", "raft"} <= used


def test_adapter_uses_only_public_interface_of_core() -> None:
    tree = ast.parse(inspect.getsource(adapter))
    imported = {
        (node.module, alias.name)
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("consensus")
        for alias in node.names
    }
    modules = {module for module, _ in imported}
    assert modules == {"consensus", "consensus.memory"}
    assert {name for module, name in imported if module == "consensus"} <= set(consensus.__all__)
    private = {
        node.attr
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute) and node.attr.startswith("_")
    }
    assert private <= {"__name__", "__class__", "_execute", "_install"}
