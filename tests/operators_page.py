"""The commands of docs/OPERATIONS.md. Tests run them as they are written there.

A test names a command by its beginning (`page_command`), or a line by its beginning if it runs all
commands of that line (`page_text`). `tests/test_docs.py` looks for these calls, and fails if the
page has a command that no test names.
"""

import re
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path

from demo.cluster import program

PAGE = Path(__file__).resolve().parent.parent / "docs" / "OPERATIONS.md"
PROGRAMS = "age|concordat|concordat-node|journalctl|systemctl"
CODE = re.compile(rf"^ {{4,}}(\S.*)$|`((?:{PROGRAMS}) [^`]+)`", re.MULTILINE)


def commands_in(text: str) -> list[str]:
    """Return the commands of a text: indented lines, and code in sentences."""
    return [line or code for line, code in CODE.findall(text)]


def passages() -> Iterator[tuple[str, list[str]]]:
    """Yield every line of the page with its commands."""
    for line in PAGE.read_text(encoding="utf-8").splitlines():
        yield line.strip(), commands_in(line)


def page_text(beginning: str) -> str:
    """Return the page's line that begins so."""
    [found] = [line for line, _ in passages() if line.startswith(beginning)]
    return found


def page_line(beginning: str) -> str:
    """Return the page's command that is exactly this, or else the only one that begins so."""
    every = dict.fromkeys(each for _, commands in passages() for each in commands)
    [found] = (
        [beginning]
        if beginning in every
        else [each for each in every if each.startswith(beginning)]
    )
    return found


def page_command(beginning: str, instead: Mapping[str, object] | None = None) -> list[str]:
    """Return the words of a command for this installation, with other words instead of some."""
    name, *words = shlex.split(page_line(beginning))
    assert set(instead or ()) <= set(words), f"{name} {words} lacks some of {instead}"
    return program(name, *(str((instead or {}).get(word, word)) for word in words))
