"""The help of every command of both programs."""

import re

import click
import pytest

from common.click_options import CONTEXT_SETTINGS
from docs.generate.pages import commands

GROUPS = {name: each for name, each in commands().items() if isinstance(each, click.Group)}


def format_help(name: str, columns: int) -> str:
    command = commands()[name]
    context = click.Context(command, info_name=name, terminal_width=columns - 2, **CONTEXT_SETTINGS)
    return command.get_help(context)


@pytest.mark.parametrize("name", GROUPS)
def test_group_lists_each_command_once_with_a_summary_of_one_line(name: str) -> None:
    after_options = format_help(name, 80).partition("Options:")[2].partition("\n\n")[2]
    listing = after_options.partition("Exit codes:")[0]
    lines = [line for line in listing.splitlines() if line.startswith(" ")]
    assert sorted(line.split()[0] for line in lines) == sorted(GROUPS[name].commands)
    assert all(re.search(r"[^.]\.$", line) for line in lines)


@pytest.mark.parametrize("name", GROUPS)
def test_narrow_terminal_wraps_summaries(name: str) -> None:
    narrow = format_help(name, 52)
    assert "".join(narrow.split()) == "".join(format_help(name, 200).split())
    assert max(map(len, narrow.partition("Options:")[2].splitlines())) <= 52


def test_help_fits_80_columns_and_has_purposes_in_words() -> None:
    lines = [line for name in commands() for line in format_help(name, 80).splitlines()]
    assert [line for line in lines if "dpv:" in line] == []
    prose = [line for line in lines if not line.startswith("  concordat")]  # not the examples
    assert [line for line in prose if len(line) > 80] == []
