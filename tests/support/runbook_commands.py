"""Extracts commands from the pages in docs/guides, so that tests run them exactly as documented.

A test selects one command by its prefix (`page_command`, `page_line`), or all commands of a line
by the line's prefix (`page_text`). `tests/test_docs.py` collects these calls and fails if a guide
in `TESTED_GUIDES` has a command that no test selects. For that check to see a call, the prefix and
the `guide` keyword must be string literals.
"""

import re
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path

from demo.cluster import build_command

GUIDES = Path(__file__).resolve().parents[2] / "docs" / "guides"
DEFAULT_GUIDE = "operating-a-node.md"
PROGRAMS = "age|concordat|concordat-node|journalctl|systemctl"
CODE = re.compile(rf"^ {{4,}}(\S.*)$|`((?:{PROGRAMS}) [^`]+)`", re.MULTILINE)


def commands_in(text: str) -> list[str]:
    """Return the commands in text outside fenced blocks: indented lines and inline code."""
    return [line or code for line, code in CODE.findall(text)]


def parse(markdown: str) -> Iterator[tuple[str, list[str]]]:
    """Yield each line of a page with the commands that it contains.

    In a `console` block, commands start with "$ " and other lines are output. In an `sh` block,
    every line but a comment is a command. Blocks in other languages contain no commands. Lines
    that end with a backslash are joined with the next line.
    """
    language: str | None = None
    for raw in re.sub(r" *\\\n *", " ", markdown).splitlines():
        line = raw.strip()
        if line.startswith("```"):
            language = line.removeprefix("```") if language is None else None
        elif language is None:
            yield line, commands_in(raw)
        elif language == "console" and line.startswith("$ "):
            yield line, [line.removeprefix("$ ")]
        elif language == "sh" and line and not line.startswith("#"):
            yield line, [line]
        else:
            yield line, []


def passages(guide: str = DEFAULT_GUIDE) -> Iterator[tuple[str, list[str]]]:
    """Yield each line of a guide with its commands."""
    return parse((GUIDES / guide).read_text(encoding="utf-8"))


def page_text(beginning: str, *, guide: str = DEFAULT_GUIDE) -> str:
    """Return the only line of a guide that starts with `beginning`."""
    [match] = [line for line, _ in passages(guide) if line.startswith(beginning)]
    return match


def page_line(beginning: str, *, guide: str = DEFAULT_GUIDE) -> str:
    """Return the command that equals `beginning`, or else the only one that starts with it."""
    commands = {command for _, match in passages(guide) for command in match}
    if beginning in commands:
        return beginning
    [match] = [command for command in commands if command.startswith(beginning)]
    return match


def page_command(
    beginning: str, instead: Mapping[str, object] | None = None, *, guide: str = DEFAULT_GUIDE
) -> list[str]:
    """Return a command as an argument list for this installation.

    Args:
        instead: Replacements for arguments, such as paths. Each key must occur in the command.
    """
    name, *arguments = shlex.split(page_line(beginning, guide=guide))
    assert set(instead or ()) <= set(arguments), f"{name} {arguments} is missing some of {instead}"
    return build_command(name, *(str((instead or {}).get(word, word)) for word in arguments))
