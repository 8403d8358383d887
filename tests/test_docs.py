"""Checks that the documentation is complete: codes, routes, settings, commands and links."""

import ast
import pkgutil
import re
import tomllib
from collections.abc import Iterator
from dataclasses import fields
from functools import cache
from pathlib import Path
from typing import Any, get_args

import pytest
from support import runbook_commands

from contracts.membership import ACTIONS
from contracts.refusals import REFUSALS
from docs.generate import pages as documents
from ledger.checkpoints import signatures_needed
from ledger.evidence import Evidence
from node.config import SECTIONS
from node.exchange.error_codes import FAILURES
from node.http.problems import PROBLEMS
from node.peers.frames import PEER_ERRORS
from node.replica.alarms import ALARMS
from node.replica.rollback_guard import ReplicaStatus

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
EXAMPLE = ROOT / "docker" / "node.example.toml"

HEALTHY = "Is the node healthy?"

PAGES = sorted([*ROOT.glob("*.md"), *DOCS.rglob("*.md"), *(ROOT / "docker").rglob("*.md")])


def read(name: str) -> str:
    return (DOCS / name).read_text(encoding="utf-8")


# Codes.


def part(text: str, heading: str) -> str:
    """Return the text under a heading of the second level."""
    _, found, rest = text.partition(f"\n## {heading}\n")
    assert found, f"there is no part {heading}"
    return rest.partition("\n## ")[0]


def literal(value: ast.expr | None) -> str | None:
    if isinstance(value, ast.Constant) and isinstance(value.value, str):
        return value.value
    return None


def codes_in(folder: str, *makers: str) -> set[str]:
    """Return text literals that are the first argument of one of these callables."""
    found: set[str | None] = set()
    for call in calls_in(folder):
        if getattr(call.func, "attr", getattr(call.func, "id", "")) in makers:
            found.add(literal(call.args[0]))
    return {code for code in found if code is not None}


@cache
def calls_in(folder: str) -> list[ast.Call]:
    """Return every call with an argument in the sources of a folder."""
    trees = (ast.parse(path.read_text("utf-8")) for path in sorted((ROOT / folder).rglob("*.py")))
    nodes = (node for tree in trees for node in ast.walk(tree))
    return [node for node in nodes if isinstance(node, ast.Call) and node.args]


def exchange_codes() -> set[str]:
    names = (
        "RpcError",
        "ExchangeRefused",
        "Rejected",
        "Refusal",
        "StopReason",
        "Denied",
        "SignInRefused",
    )
    return codes_in("node/exchange", *names) | codes_in("node", "RpcError")


def peer_codes() -> set[str]:
    return codes_in("node", "Goodbye", "on_problem", "_report_problem")


def alarm_codes() -> set[str]:
    named = codes_in("node", "Alarm")
    final = {standing.value for standing in ReplicaStatus if standing.is_final}
    return named | final | {form.__name__ for form in get_args(Evidence)}


def test_every_code_that_is_raised_is_explained_and_no_other_is() -> None:
    general = {"busy", "no-leader"}
    assert exchange_codes() - set(REFUSALS) - general == set(FAILURES)
    assert peer_codes() == set(PEER_ERRORS)
    assert alarm_codes() == set(ALARMS)


def test_every_health_check_is_in_the_table() -> None:
    table = re.findall(
        r"^\| `([a-z]+)` \|.*\|.*\|$", part(read("guides/operating-a-node.md"), HEALTHY), re.M
    )
    assert codes_in("node", "HealthCheck", "failure") == set(table)


def test_every_action_of_a_proposal_is_in_the_table() -> None:
    rows = re.findall(r"^\| (`[a-z-]+`(?:, `[a-z-]+`)*) \|", read("reference/http-api.md"), re.M)
    listed = {name for row in rows for name in re.findall("[a-z-]+", row)}
    assert {rule.name for rule in ACTIONS.values()} <= listed


# Parts made from the code.


@pytest.mark.parametrize("page", documents.pages(), ids=lambda page: page.name)
def test_what_the_code_says_of_itself_is_up_to_date(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    assert text == documents.made(text), f"run `make docs`: {page.name} is older than the code"


def test_every_route_is_in_one_of_the_tables() -> None:
    page = read("reference/http-api.md")
    assert [name for name in documents.roles() if f"`{name}`" not in page] == []


def test_the_costs_of_more_signatures_are_those_of_the_rule() -> None:
    text = part(read("internals/threat-model.md"), "Lying voters and what certificates cost")
    rows = [
        tuple(map(int, row)) for row in re.findall(r"^" + r"\| (\d+) " * 5 + r"\|$", text, re.M)
    ]
    expected = []
    for voters in range(3, 8):
        for lying in (0, 1):
            needed = signatures_needed(voters, byzantine_voters=lying)
            may_lie = max(
                more
                for more in range(voters)
                if signatures_needed(voters, byzantine_voters=more) <= needed
            )
            expected.append((voters, lying, needed, voters - needed, may_lie))
    assert rows == expected


def example_settings() -> dict[str, Any]:
    """Return the example file's settings by "section.key", also those that are commented out."""
    found: dict[str, Any] = {}
    name = ""
    for line in EXAMPLE.read_text(encoding="utf-8").splitlines():
        plain = line.strip().removeprefix("#").strip()
        if header := re.fullmatch(r"\[([a-z_.-]+)\]", plain):
            name = header[1]
        elif re.match(r"[a-z_]+ *= *\S", plain):
            try:
                found |= {f"{name}.{key}": value for key, value in tomllib.loads(plain).items()}
            except tomllib.TOMLDecodeError:
                continue
    return found


def test_every_setting_of_a_node_is_in_the_example_with_its_default() -> None:
    shown = example_settings()
    expected = {
        f"{name}.{setting.name}": setting.default
        for name, form in SECTIONS.items()
        for setting in fields(form)
    }
    assert [key for key in expected if key not in shown] == []
    required = {"node.department"}
    differing = {key: shown[key] for key, value in expected.items() if shown[key] != value}
    assert set(differing) <= required


# Links and names.

LINK = re.compile(r"(?<!!)\[[^\]]*\]\(([^()\s]+)\)")


def links(page: Path) -> list[str]:
    """Return the targets of a page's links within the project."""
    found = LINK.findall(re.sub(r"`[^`\n]*`", "", page.read_text(encoding="utf-8")))
    return [target for target in found if not re.match(r"[a-z]+:", target)]


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(encoding="utf-8"), re.M)
    kept = (re.sub(r"[^\w\- ]", "", heading.lower()) for heading in headings)
    return {heading.replace(" ", "-") for heading in kept}


def test_links_resolve() -> None:
    absent = []
    for page in PAGES:
        for target in links(page):
            name, _, anchor = target.partition("#")
            place = (page.parent / name).resolve() if name else page
            if not (ROOT / "docker").exists() and place.is_relative_to(ROOT / "docker"):
                continue
            if not place.exists() or (anchor and anchor not in anchors(place)):
                absent.append(f"{page.relative_to(ROOT)}: {target}")
    assert absent == []


def test_every_decision_record_is_listed() -> None:
    listed = set(links(DOCS / "internals" / "decisions" / "README.md"))
    records = {path.name for path in (DOCS / "internals" / "decisions").glob("*.md")} - {
        "README.md"
    }
    assert sorted(records - listed) == []


def test_every_test_that_the_threat_model_or_a_pitfall_names_exists() -> None:
    defined: set[str] = set()
    for path in (ROOT / "tests").rglob("test_*.py"):
        defined |= set(re.findall(r"^def (test_\w+)\(", path.read_text(encoding="utf-8"), re.M))
    for page in ("internals/threat-model.md", "internals/pitfalls.md"):
        named = set(re.findall(r"`(test_\w+)`", read(page)))
        assert named, page
        assert sorted(named - defined) == [], page


def numbered() -> list[str]:
    """Return the numbers of pitfalls and promises in their tables, such as "R1" and "P7"."""
    tables = read("internals/pitfalls.md") + read("internals/threat-model.md")
    return re.findall(r"^\| \*\*([RAP][0-9]+)\*\* ", tables, re.M)


def test_pitfalls_and_promises_are_numbered_without_a_gap() -> None:
    known = numbered()
    for letter in "RAP":
        numbers = [int(name[1:]) for name in known if name[0] == letter]
        assert numbers, letter
        assert numbers == list(range(1, len(numbers) + 1)), letter


def test_every_number_of_a_pitfall_or_a_promise_is_in_its_table() -> None:
    known = set(numbered())
    unknown = []
    for path in texts():
        text = path.read_text(encoding="utf-8")
        named = set(re.findall(r"(?<![\w&.-])[RAP][1-9][0-9]*\b", text))
        named |= {name.upper() for name in re.findall(r"\btest_([rap][0-9]+)_", text)}
        unknown += [f"{path.relative_to(ROOT)}: {name}" for name in sorted(named - known)]
    assert unknown == []


def texts() -> Iterator[Path]:
    """Yield sources, documents and test scenarios, whose comments name pitfalls."""
    for folder in ("audit", "cli", "consensus", "contracts", "docs", "ledger", "node", "tests"):
        for path in sorted((ROOT / folder).rglob("*")):
            if path.suffix in {".py", ".md", ".txt", ".tape"}:
                yield path


def test_every_file_that_the_architecture_or_a_pitfall_names_exists() -> None:
    pages = read("internals/architecture.md") + read("internals/pitfalls.md")
    named = set(re.findall(r"`((?:[a-z_]+/)+[a-z_]+\.(?:py|toml))`", pages))
    assert [name for name in sorted(named) if not (ROOT / name).is_file()] == []


def test_every_command_that_a_remedy_names_exists() -> None:
    remedies = [each.remedy for each in REFUSALS.values()]
    remedies += [each.remedy for each in PROBLEMS.values()]
    named = [name for text in remedies for name in re.findall(r"`(concordat[^`]*)`", text)]
    assert named
    assert [name for name in named if name not in documents.commands()] == []


TESTED_GUIDES = [runbook_commands.DEFAULT_GUIDE]
"""File names of the guides whose commands must all be run by tests."""


@pytest.mark.parametrize("guide", TESTED_GUIDES)
def test_every_command_in_a_guide_is_run_by_a_test(guide: str) -> None:
    run: set[str] = set()
    for call in calls_in("tests"):
        function = getattr(call.func, "attr", getattr(call.func, "id", ""))
        beginning = literal(call.args[0])
        keywords = {keyword.arg: literal(keyword.value) for keyword in call.keywords}
        if beginning is None or keywords.get("guide", runbook_commands.DEFAULT_GUIDE) != guide:
            continue
        if function == "page_text":
            run.update(
                runbook_commands.commands_in(runbook_commands.page_text(beginning, guide=guide))
            )
        elif function in {"page_line", "page_command"}:
            run.add(runbook_commands.page_line(beginning, guide=guide))
    names = documents.commands()  # a sentence may mention a command without running it
    for line, commands in runbook_commands.passages(guide):
        left = [command for command in commands if command not in run and command not in names]
        assert left == [], f"no test runs this command from docs/guides/{guide}: {line}"


def test_commands_are_found_in_shell_blocks_indented_blocks_and_sentences() -> None:
    page = (
        "Run `concordat status --json`.\n\n    make demo\n\n"
        "```console\n$ concordat-node check \\\n    --json\noutput\n```\n"
        "```sh\n# comment\nsystemctl reload concordat\n```\n"
        "```nginx\nserver {\n    listen 443;\n}\n```\n"
    )
    assert [command for _, found in runbook_commands.parse(page) for command in found] == [
        "concordat status --json",
        "make demo",
        "concordat-node check --json",
        "systemctl reload concordat",
    ]


def test_the_code_of_each_rule_that_the_architecture_names_exists() -> None:
    rules = part(read("internals/architecture.md"), "Rules and their code")
    named = re.findall(r"^\| .+ \| `(.+)` \| `(.+)` \|$", rules, re.M)
    assert len(named) >= 12
    for path, function in named:
        assert pkgutil.resolve_name(f"{path[:-3].replace('/', '.')}:{function}"), function
