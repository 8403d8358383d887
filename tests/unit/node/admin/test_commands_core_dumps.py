"""The memory of a node has keys and people's data. It stays in memory if the node crashes."""

import resource

import pytest
from click.testing import CliRunner

from node.admin.commands import main


def test_no_command_of_a_node_leaves_a_core_file(monkeypatch: pytest.MonkeyPatch) -> None:
    limits: list[tuple[int, tuple[int, int]]] = []
    monkeypatch.setattr(resource, "setrlimit", lambda *limit: limits.append(limit))
    CliRunner().invoke(main, ["run", "--help"])
    assert limits == [(resource.RLIMIT_CORE, (0, 0))]
