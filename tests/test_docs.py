"""Checks the documentation against the code: error codes, routes, settings, commands and links."""

import ast
import pkgutil
import re
import tomllib
from dataclasses import fields
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple, get_args

import pytest
from support import runbook_commands
from support.paths import PROJECT

from common import cedar
from common.error_codes import EXCHANGE_ERRORS, EXTERNAL_EXCHANGE_REFUSALS, RESPONSE_CODES
from common.statistics.request_counter import INTERRUPTIONS
from contracts.consortium import SETTINGS
from contracts.membership import ACTIONS
from contracts.refusals import REFUSALS
from docs.generate import pages as generator
from ledger.checkpoints import signatures_needed
from ledger.evidence import Evidence
from node.alarms import ALARMS
from node.config import SECTIONS
from node.errors import SigningUnavailable, Unavailable, describe_unavailable
from node.gateway.exchange.subject_tags import TagKeyUnavailable
from node.privacy.oidc.id_token import IssuerKeysUnavailable
from node.replication.peers.frames import PEER_ERRORS
from node.replication.replica.rollback_guard import ReplicaStatus
from node.web.handlers.problems import PROBLEMS
from node.web.health import lateness

DOCS = PROJECT / "docs"
EXAMPLE = PROJECT / "docker" / "node.example.toml"

HEALTH_SECTION = "Health checks"

PAGES = sorted([*PROJECT.glob("*.md"), *DOCS.rglob("*.md"), *(PROJECT / "docker").rglob("*.md")])


def read(name: str) -> str:
    return (DOCS / name).read_text(encoding="utf-8")


# Error codes.


def section(text: str, heading: str) -> str:
    """Return the text under a second-level heading."""
    _, separator, rest = text.partition(f"\n## {heading}\n")
    assert separator, f"the page has no section {heading!r}"
    return rest.partition("\n## ")[0]


def string_literal(value: ast.expr | None) -> str | None:
    if isinstance(value, ast.Constant) and isinstance(value.value, str):
        return value.value
    return None


def codes_in(directory: str, *callables: str) -> set[str]:
    """Return the string literals passed as first argument to any of these callables."""
    calls = [call for call in calls_in(directory) if call.function in callables]
    assert {call.function for call in calls} == set(callables), "a callable was renamed"
    return {call.argument for call in calls if call.argument is not None}


class Call(NamedTuple):
    """A function's name, with its first argument and `guide=` if they are string literals."""

    function: str
    argument: str | None
    guide: str | None


@cache
def calls_in(directory: str, containing: str = "") -> set[Call]:
    """Return every call with a positional argument in the source files that contain a string."""
    sources = (path.read_text("utf-8") for path in sorted((PROJECT / directory).rglob("*.py")))
    trees = (ast.parse(source) for source in sources if containing in source)
    nodes = (node for tree in trees for node in ast.walk(tree))
    return {
        Call(
            getattr(node.func, "attr", getattr(node.func, "id", "")),
            string_literal(node.args[0]),
            string_literal(next((k.value for k in node.keywords if k.arg == "guide"), None)),
        )
        for node in nodes
        if isinstance(node, ast.Call) and node.args
    }


def exchange_codes() -> set[str]:
    names = (
        "RpcError",
        "ExchangeRefused",
        "Rejected",
        "Refusal",
    )
    raised = codes_in("node", *names, "SignInRefused", "CallRefused")
    storage = {describe_unavailable(error(""))[0] for error in (Unavailable, SigningUnavailable)}
    fixed = {TagKeyUnavailable().code, IssuerKeysUnavailable("").code}
    return raised | storage | fixed | {*INTERRUPTIONS, *RESPONSE_CODES}


def peer_codes() -> set[str]:
    return codes_in("node", "Goodbye", "on_problem", "_report_problem")


def alarm_codes() -> set[str]:
    raised = codes_in("node", "Alarm")
    final = {status.value for status in ReplicaStatus if status.is_final}
    return raised | final | {kind.__name__ for kind in get_args(Evidence)}


def test_documented_codes_match_raised_codes() -> None:
    general = {"source-failed"}  # a problem type, for a service's description file
    assert exchange_codes() - {*REFUSALS, *EXTERNAL_EXCHANGE_REFUSALS} - general == set(
        EXCHANGE_ERRORS
    )
    assert peer_codes() == set(PEER_ERRORS)
    assert alarm_codes() == set(ALARMS)


def test_every_health_check_is_documented() -> None:
    table = re.findall(
        r"^\| `([a-z-]+)` \|.*\|.*\|$",
        section(read("reference/monitoring.md"), HEALTH_SECTION),
        re.M,
    )
    named = codes_in(
        "node", "HealthCheck", "failed_check", "catch_as_failed_check", "ExternalCheck"
    )
    assert named | set(lateness._REMEDIES) == set(table)


def test_every_proposal_action_is_documented() -> None:
    rows = re.findall(r"^\| (`[a-z-]+`(?:, `[a-z-]+`)*) \|", read("reference/http-api.md"), re.M)
    listed = {name for row in rows for name in re.findall("[a-z-]+", row)}
    assert {rule.name for rule in ACTIONS.values()} <= listed


# Generated blocks and tables.


@pytest.mark.parametrize("page", generator.generated_pages(), ids=lambda page: page.name)
def test_generated_blocks_are_up_to_date(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    assert text == generator.regenerate(text), f"{page.name} is stale: run `make docs`"


def test_every_route_is_documented() -> None:
    page = read("reference/http-api.md")
    missing = [name for name in generator.route_roles() if f"`{name}`" not in page]
    # The routes of service calls take any method and path, and have a page of their own.
    calls = read("reference/service-calls.md")
    urls = {name: "https://NODE" + name.split()[1].removesuffix("target}") for name in missing}
    assert [name for name, url in urls.items() if url not in calls] == []


def test_certificate_quorum_table_matches_the_code() -> None:
    text = section(read("concepts/consensus-and-trust.md"), "Quorums")
    rows = [
        tuple(map(int, row)) for row in re.findall(r"^" + r"\| (\d+) " * 5 + r"\|$", text, re.M)
    ]
    expected = []
    for voters in range(3, 8):
        for byzantine in (0, 1):
            needed = signatures_needed(voters, byzantine_voters=byzantine)
            tolerated = max(
                count
                for count in range(voters)
                if signatures_needed(voters, byzantine_voters=count) <= needed
            )
            expected.append((voters, byzantine, needed, voters - needed, tolerated))
    assert rows == expected


def example_settings() -> dict[str, Any]:
    """Return the example file's settings by "section.key", including commented-out ones."""
    settings: dict[str, Any] = {}
    name = ""
    for raw_line in EXAMPLE.read_text(encoding="utf-8").splitlines():
        line = raw_line.strip().removeprefix("#").strip()
        if header := re.fullmatch(r"\[([a-z_.-]+)\]", line):
            name = header[1]
        elif re.match(r"[a-z_]+ *= *\S", line):
            try:
                settings |= {f"{name}.{key}": value for key, value in tomllib.loads(line).items()}
            except tomllib.TOMLDecodeError:
                continue
    return settings


def test_example_config_lists_every_setting_with_its_default() -> None:
    documented = example_settings()
    expected = {
        f"{name}.{setting.name}": setting.default
        for name, section_class in SECTIONS.items()
        for setting in fields(section_class)
    }
    assert [key for key in expected if key not in documented] == []
    required = {"node.department"}
    differing = {
        key: documented[key] for key, value in expected.items() if documented[key] != value
    }
    assert set(differing) <= required


# Links and references.

LINK = re.compile(r"(?<!!)\[[^\]]*\]\(([^()\s]+)\)")


def links(page: Path) -> list[str]:
    """Return the targets of a page's relative links."""
    targets = LINK.findall(re.sub(r"`[^`\n]*`", "", page.read_text(encoding="utf-8")))
    return [target for target in targets if not re.match(r"[a-z]+:", target)]


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(encoding="utf-8"), re.M)
    slugs = (re.sub(r"[^\w\- ]", "", heading.lower()) for heading in headings)
    return {slug.replace(" ", "-") for slug in slugs}


def test_links_resolve() -> None:
    broken = []
    for page in PAGES:
        for target in links(page):
            name, _, anchor = target.partition("#")
            path = (page.parent / name).resolve() if name else page
            if not (PROJECT / "docker").exists() and path.is_relative_to(PROJECT / "docker"):
                continue
            if not path.exists() or (anchor and anchor not in anchors(path)):
                broken.append(f"{page.relative_to(PROJECT)}: {target}")
    assert broken == []


def test_every_table_has_a_header() -> None:
    """Without the line below the header, Markdown shows a table as a paragraph."""
    for page in PAGES:
        text = page.read_text(encoding="utf-8")
        assert re.findall(r"\n\n(\|.*)\n(?!\|-)", text) == [], page


def find_commands_and_links(page: Path) -> tuple[list[str], list[str]]:
    text = page.read_text(encoding="utf-8")
    blocks = re.findall(r"^```.*?^```$", text, re.M | re.S)
    targets = re.findall(r"\]\(([^()\s]+)\)", text)
    return (
        [re.sub(r" +# .*", "", block) for block in blocks],
        sorted(target.replace(".zh-Hans", "") for target in targets),
    )


@pytest.mark.parametrize("name", ["README.md", "docs/concepts/from-dataset-to-audit.md"])
def test_chinese_page_has_the_same_commands_and_links(name: str) -> None:
    english = PROJECT / name
    chinese = english.with_suffix(".zh-Hans.md")
    assert chinese.name in links(english) and english.name in links(chinese)
    assert find_commands_and_links(chinese) == find_commands_and_links(english)


def test_emergency_limits_in_the_reference_are_the_defaults() -> None:
    text = section(read("reference/grants.md"), "Emergencies")
    rows = re.findall(r"^\| `([a-z-]+)` \| ([\d,]+)( hours?)? \|", text, re.M)
    documented = {
        name: int(number.replace(",", "")) * (3_600_000 if hours else 1)
        for name, number, hours in rows
    }
    defaults = {name: rule.default for name, rule in SETTINGS.items() if "emergency" in name}
    assert documented == defaults


def test_reference_lists_every_value_that_a_policy_can_test() -> None:
    text = section(read("reference/grants.md"), "Policies")
    first_column = " ".join(re.findall(r"^\| (`.*?) \|", text, re.M))
    attributes = set(re.findall(r"(\w+): (?:String|Bool|Long|Set)", cedar.SCHEMA))
    condition_attributes = {"field", "operator", "values"}
    assert set(re.findall(r"\.(\w+)`", first_column)) == attributes - condition_attributes


def test_every_decision_record_is_listed() -> None:
    listed = set(links(DOCS / "internals" / "decisions" / "README.md"))
    records = {path.name for path in (DOCS / "internals" / "decisions").glob("*.md")} - {
        "README.md"
    }
    assert sorted(records - listed) == []


def test_cited_tests_exist() -> None:
    defined: set[str] = set()
    for path in (PROJECT / "tests").rglob("test_*.py"):
        defined |= set(re.findall(r"^def (test_\w+)\(", path.read_text(encoding="utf-8"), re.M))
    for page in ("reference/threat-model-appendix.md", "internals/pitfalls.md"):
        cited = set(re.findall(r"`(test_\w+)`", read(page)))
        assert cited, page
        assert sorted(cited - defined) == [], page


def threat_model_headings(part: str) -> list[str]:
    return re.findall(r"^### (.+)$", section(read("concepts/threat-model.md"), part), re.M)


def test_every_promise_cites_a_test() -> None:
    promises = threat_model_headings("Promises")
    appendix = read("reference/threat-model-appendix.md")
    assert promises
    assert [each for each in promises if "`test_" not in section(appendix, each)] == []


def test_cited_files_exist() -> None:
    pages = read("internals/architecture.md") + read("internals/pitfalls.md")
    cited = set(re.findall(r"`((?:[a-z_]+/)+(?:[a-z_]+\.(?:py|toml))?)`", pages))
    features = section(pages, "Where to find a feature")
    cited |= {f"contracts/{name}" for name in re.findall(r"`([a-z_]+\.py)`", features)}
    assert [name for name in sorted(cited) if not (PROJECT / name).exists()] == []


def test_commands_cited_in_remedies_exist() -> None:
    remedies = [refusal.remedy for refusal in REFUSALS.values()]
    remedies += [problem.remedy for problem in PROBLEMS.values()]
    cited = [name for text in remedies for name in re.findall(r"`(concordat[^`]*)`", text)]
    assert cited
    assert [name for name in cited if name not in generator.commands()] == []


@pytest.mark.parametrize("guide", runbook_commands.GUIDES)
def test_every_command_in_a_guide_is_run_by_a_test(guide: str) -> None:
    """In how-to guides outside the runbook, this covers only Concordat's own programs."""
    scope = None if guide in runbook_commands.RUNBOOK else guide
    covers_all = scope is None or runbook_commands.GUIDES[guide].parent != DOCS / "guides"
    run: set[str] = set()
    for function, prefix, cited_guide in calls_in("tests", containing="page_"):
        if prefix is None or cited_guide != scope:
            continue
        if function == "page_section":
            run.update(runbook_commands.page_section(prefix, guide=scope))
        elif function in {"page_line", "page_command"}:
            run.add(runbook_commands.page_line(prefix, guide=scope))
    names = generator.commands()  # a sentence may mention a command without running it
    for line, commands in runbook_commands.parse(runbook_commands.read_guide(guide)):
        required = [
            command for command in commands if covers_all or "concordat" in command.split()[0]
        ]
        untested = [command for command in required if command not in run and command not in names]
        assert untested == [], f"no test runs this command from {guide}: {line}"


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


def test_functions_cited_in_the_rule_table_exist() -> None:
    rules = section(read("internals/architecture.md"), "Rules and their code")
    cited = re.findall(r"^\| .+ \| `(.+)` \| `(.+)` \|$", rules, re.M)
    assert len(cited) >= 12
    for path, function in cited:
        assert pkgutil.resolve_name(f"{path[:-3].replace('/', '.')}:{function}"), function
