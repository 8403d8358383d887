"""Extracts commands from the README and the guides, so that tests run them exactly as documented.

A test selects one command by its prefix (`page_command`, `page_line`), or all commands under a
heading (`page_section`). Without the `guide` keyword, these functions search all `RUNBOOK` pages.

`tests/test_docs.py` collects these calls and fails if a guide has a command that no test selects.
For that check to see a call, the prefix or heading and the `guide` keyword must be string literals.
"""

import re
import shlex
from collections.abc import Iterator, Mapping

from support.cluster import build_command
from support.paths import PROJECT

GUIDES = {
    path.name: path
    for pattern in ("README.md", "docs/get-started/*.md", "docs/guides/*.md")
    for path in sorted(PROJECT.glob(pattern))
}
"""The pages whose commands are tested, by file name."""

RUNBOOK = (
    "backups.md",
    "disaster-recovery.md",
    "hosting-departments.md",
    "installation.md",
    "monitoring.md",
    "operating-a-node.md",
    "recovery.md",
    "troubleshooting.md",
    "upgrading.md",
)
"""The guides for operators of a node."""

PROGRAMS = "age|concordat|concordat-node|journalctl|systemctl"
CODE = re.compile(rf"^ {{4,}}(\S.*)$|`((?:{PROGRAMS}) [^`]+)`", re.MULTILINE)


def parse(markdown: str) -> Iterator[tuple[str, list[str]]]:
    """Yield each line of a page with the commands that it contains.

    In a `console` block, commands start with "$ " and other lines are output. In an `sh` block,
    every line but a comment is a command. Blocks in other languages contain no commands. Outside
    fenced blocks, indented lines and inline calls of `PROGRAMS` are commands. Lines that end with
    a backslash are joined with the next line.
    """
    language: str | None = None
    for raw in re.sub(r" *\\\n *", " ", markdown).splitlines():
        line = raw.strip()
        if line.startswith("```"):
            language = line.removeprefix("```") if language is None else None
        elif language is None:
            yield line, [indented or inline for indented, inline in CODE.findall(raw)]
        elif language == "console" and line.startswith("$ "):
            yield line, [line.removeprefix("$ ")]
        elif language == "sh" and line and not line.startswith("#"):
            yield line, [line]
        else:
            yield line, []


def read_guide(guide: str | None = None) -> str:
    """Return the Markdown of a guide, or of all `RUNBOOK` pages."""
    names = RUNBOOK if guide is None else (guide,)
    return "\n".join(GUIDES[name].read_text(encoding="utf-8") for name in names)


def code_blocks(heading: str, *languages: str, guide: str | None = None) -> list[str]:
    """Return the contents of the fenced blocks in these languages under a second-level heading."""
    _, section = read_guide(guide).split(f"\n## {heading}\n")
    section = re.split(r"^##? ", section, maxsplit=1, flags=re.MULTILINE)[0]
    blocks = re.findall(r"^```(\w+)\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    return [code for language, code in blocks if language in languages]


def page_section(heading: str, *, guide: str | None = None) -> list[str]:
    """Return the commands in the `sh` blocks under a second-level heading, in order."""
    script = "".join(code_blocks(heading, "sh", guide=guide))
    return [command for _, commands in parse(f"```sh\n{script}```") for command in commands]


def page_line(beginning: str, *, guide: str | None = None) -> str:
    """Return the command that equals `beginning`, or else the only one that starts with it."""
    commands = {command for _, match in parse(read_guide(guide)) for command in match}
    if beginning in commands:
        return beginning
    [match] = [command for command in commands if command.startswith(beginning)]
    return match


def page_command(
    beginning: str, instead: Mapping[str, object] | None = None, *, guide: str | None = None
) -> list[str]:
    """Return a command as an argument list for this installation.

    Args:
        instead: Replacements for arguments, such as paths. Each key must occur in the command.
    """
    name, *arguments = shlex.split(page_line(beginning, guide=guide))
    assert set(instead or ()) <= set(arguments), f"{name} {arguments} is missing some of {instead}"
    return build_command(name, *(str((instead or {}).get(word, word)) for word in arguments))
