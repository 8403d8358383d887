"""Core dumps are disabled, because a node's memory contains keys and personal data."""

import resource

import pytest
from click.testing import CliRunner

from node.admin.commands import main


def test_node_commands_disable_core_dumps(monkeypatch: pytest.MonkeyPatch) -> None:
    limits: list[tuple[int, tuple[int, int]]] = []
    monkeypatch.setattr(resource, "setrlimit", lambda *limit: limits.append(limit))
    CliRunner().invoke(main, ["run", "--help"])
    assert limits == [(resource.RLIMIT_CORE, (0, 0))]
