"""Saves the files of testing-an-application.md, and runs its test."""

import re

import pytest
from support.runbook_commands import page_section, read_guide
from support.terminal import Terminal


@pytest.mark.slow
def test_documented_fixture_serves_the_documented_test(tmp_path):
    text = read_guide("testing-an-application.md")
    files = re.findall(r"Save .*? as `(\S+)`.*\n\n```\w+\n((?s:.*?))```", text)
    assert len(files) == 4
    for name, content in files:
        (tmp_path / name).write_text(content)
    terminal = Terminal(tmp_path, {"pytest": "pytest"}, PYTEST_ADDOPTS="")
    assert "1 passed" in terminal.run(
        page_section("Write a test", guide="testing-an-application.md")
    )
