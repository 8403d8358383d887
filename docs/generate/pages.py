"""Fills the generated blocks of the documentation.

A block lies between `<!-- made by make docs: NAME -->` and `<!-- end -->`, and `GENERATORS` maps
its name to the function that generates it. The rest of each page is written by hand.
"""

import ast
import inspect
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from pathlib import Path
from typing import Any, cast

import click
import yaml
from concordat_client.errors import CODES as CLIENT_CODES
from fastapi.dependencies.models import Dependant
from fastapi.routing import APIRoute, iter_route_contexts
from integration.attacks.catalogue import UNDETECTABLE, list_attacks
from support.openapi import APP

import cli.main
import node.admin.commands
from audit.analysis.reconciliation import DISCREPANCIES
from audit.analysis.subject_counts import SUBJECT_VIOLATIONS
from audit.verify.findings import FINDINGS
from common.click_help import CommandWithLists
from common.click_options import CONTEXT_SETTINGS
from common.error_codes import EXCHANGE_ERRORS, EXTERNAL_EXCHANGE_REFUSALS
from common.statistics.anomalies import RULES
from common.statistics.metrics import METRICS
from contracts.error_classes import ErrorCode, Explanation
from contracts.refusals import REFUSALS
from docs.generate import formats, limits, python_client, settings
from docs.generate.markdown import code, table
from node.alarms import ALARMS
from node.replication.peers.frames import PEER_ERRORS
from node.roles import READER_ROLES
from node.web.handlers.problems import PROBLEMS, format_error_class
from node.web.http.authorization import require_role

ROOT = Path(__file__).resolve().parents[2]

BLOCK = re.compile(r"(<!-- made by make docs: (.+?) -->\n).*?(<!-- end -->)", re.DOTALL)


# Error codes and alerts.


def codes_table(codes: Mapping[str, Explanation]) -> str:
    """Return a table of error codes with their meanings and remedies."""
    rows = ((code(name), entry.meaning, entry.remedy) for name, entry in codes.items())
    return table(("Code", "Meaning", "Remedy"), rows)


def errors_table(errors: Mapping[str, ErrorCode]) -> str:
    """Return a table of error codes or problem types, with their classes and HTTP statuses."""
    rows = []
    for name, error in errors.items():
        error_class = format_error_class(error.error_class, error)
        rows.append((code(name), f"{error.status} {error_class}", error.meaning, error.remedy))
    return table(("Code", "Status and class", "Meaning", "Remedy"), rows)


def client_codes_table() -> str:
    """Return the table of the Python client's error codes."""
    rows = ((code(name), *explanation) for name, explanation in CLIENT_CODES.items())
    return table(("Code", "Meaning", "Remedy"), rows)


def alerts_table() -> str:
    """Return the table of alert rules."""
    rows = ((code(topic), *rule) for topic, rule in RULES.items())
    return table(("Topic", "Condition", "Rationale"), rows)


def metrics_table() -> str:
    """Return the table of key figures."""
    rows = ((metric.title, metric.definition, metric.caveat) for metric in METRICS.values())
    return table(("Figure", "Definition", "Limits"), rows)


# Commands.

COMMON_OPTIONS = (
    "--genesis",
    "--config",
    "--context",
    "--url",
    "--token",
    "--ca",
    "--format",
    "--json",
    "--output",
    "--dry-run",
    "--idempotency-key",
)
"""Options that mean the same for every command. The page explains them once."""


@cache
def commands() -> dict[str, click.Command]:
    """Return every command and command group of both programs, by full name."""

    def walk(command: click.Command, name: str) -> Iterator[tuple[str, click.Command]]:
        yield name, command
        if isinstance(command, click.Group):
            for subcommand in command.commands.values():
                yield from walk(subcommand, f"{name} {subcommand.name}")

    return dict(walk(cli.main.main, "concordat")) | dict(
        walk(node.admin.commands.main, "concordat-node")
    )


def describe_program(program: str) -> str:
    """Return a section with usage, help and options for each command of a program."""
    return "\n\n".join(
        _describe_command(name, command)
        for name, command in commands().items()
        if name.split()[0] == program
    )


def _describe_command(name: str, command: click.Command) -> str:
    description = _help_paragraphs(command.help or "") + _help_paragraphs(command.epilog or "")
    if isinstance(command, CommandWithLists):
        for heading, meanings in command.lists.items():
            rows = [(code(name), meaning) for name, meaning in meanings.items()]
            description.append(table((heading, "Meaning"), rows))
    if isinstance(command, click.Group):
        return "\n\n".join((f"{'###' if ' ' in name else '##'} `{name}`", *description))
    options = {param.opts[-1]: param for param in command.params if isinstance(param, click.Option)}
    context = click.Context(command, info_name=name, **CONTEXT_SETTINGS)
    arguments = command.collect_usage_pieces(context)
    required = [f"{flag} …" for flag, option in options.items() if option.required]
    usage = " ".join((name, *arguments, *required)).replace(" [OPTIONS]", "")
    parts = [f"### `{name}`", f"    {usage}", *description]
    common = [flag for flag in COMMON_OPTIONS if flag in options]
    if "--output" in common and options["--output"].name != "result_path":
        common.remove("--output")  # it names a file that the command creates
    if specific := [option for flag, option in options.items() if flag not in common]:
        parts.append(table(("Option", "Description"), map(_option_row, specific)))
    if common:
        parts.append(f"[Common options](#common-options): {', '.join(map(code, common))}.")
    return "\n\n".join(parts)


def _help_paragraphs(text: str) -> list[str]:
    r"""Convert Click help to Markdown. A paragraph marked with \b becomes a code block."""
    paragraphs = []
    for paragraph in inspect.cleandoc(text).split("\n\n"):
        if paragraph.startswith("\b\n"):
            paragraphs.append("\n".join(f"    {line}" for line in paragraph.splitlines()[1:]))
        elif paragraph:
            paragraphs.append(" ".join(paragraph.split()))
    return paragraphs


def _option_row(option: click.Option) -> tuple[str, str]:
    assert option.help, f"{option.opts} has no help"
    sentences = [option.help]
    if option.required:
        sentences.append("Required.")
    if option.multiple and "repeatable" not in option.help.lower():
        sentences.append("Repeatable.")
    if isinstance(option.type, click.Choice):
        sentences.append(f"One of {', '.join(code(str(name)) for name in option.type.choices)}.")
    if option.show_default:
        sentences.append(f"Default: {code(str(option.default))}.")
    return ", ".join(map(code, option.opts)), " ".join(sentences)


# Routes.

COMMON_PARAMETERS = ("wait", "dry_run", "consistent", "cursor", "limit")
"""Query parameters that mean the same for every route. The page explains them once."""


def routes_table(*tags: str) -> str:
    """Return a table of the routes that have one of these OpenAPI tags."""
    document = APP.openapi()
    schemas = document["components"]["schemas"]
    rows = []
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            if set(tags) & set(operation["tags"]):
                route = f"{method.upper()} {path}"
                description = " ".join(operation["description"].split())
                parameters = _list_parameters(operation, schemas)
                rows.append((code(route), route_roles()[route], description, parameters))
    return table(("Route", "Roles", "Description", "Parameters"), rows)


@cache
def route_roles() -> dict[str, str]:
    """Return the roles that may call each route, by "METHOD path"."""
    roles: dict[str, str] = {}
    for route in iter_route_contexts(APP.routes):
        if isinstance(route.original_route, APIRoute):
            allowed = _allowed_roles(route.original_route.dependant)
            if set(READER_ROLES) <= set(allowed):
                allowed = ("staff", *(role for role in allowed if role not in READER_ROLES))
            for method in route.methods or ():
                roles[f"{method} {route.path_format}"] = ", ".join(allowed) or "public"
    return roles


def _allowed_roles(dependant: Dependant) -> tuple[str, ...]:
    """Return the roles that a route passes to `require_role`."""
    for dependency in dependant.dependencies:
        check = dependency.call
        if check is not None and check.__qualname__.startswith(f"{require_role.__name__}."):
            return cast("tuple[str, ...]", inspect.getclosurevars(check).nonlocals["roles"])
    return ()


def _list_parameters(operation: Mapping[str, Any], schemas: Mapping[str, Any]) -> str:
    """List an operation's query parameters and body fields, with optional fields in brackets."""
    names = [
        f"`?{parameter['name']}=`"
        for parameter in operation.get("parameters", ())
        if parameter["in"] == "query" and parameter["name"] not in COMMON_PARAMETERS
    ]
    for content in operation.get("requestBody", {}).get("content", {}).values():
        schema = content["schema"]
        schema = schemas[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema
        required = schema.get("required", ())
        for name in schema.get("properties", {}):
            names.append(code(name) if name in required else f"[{code(name)}]")
    return ", ".join(names)


# Internals.


def attacks_table() -> str:
    """Return the table of tested attacks, each with the audit's result."""
    rows = (
        (attack.attacker, attack.name, attack.expected, attack.evidence)
        for attack in list_attacks()
    )
    return table(("Attacker", "Attack", "Audit result", "Evidence"), rows)


def pitfalls_table(prefix: str) -> str:
    """Return a table of pitfalls, from test docstrings that begin with a number such as "R7."."""
    rows = {}
    for path in (ROOT / "tests").rglob("test_*.py"):
        source = path.read_text(encoding="utf-8")
        if not re.search(rf'"""{prefix}[0-9]+\. ', source):
            continue
        for test in ast.parse(source).body:
            if not isinstance(test, ast.FunctionDef):
                continue
            docstring = ast.get_docstring(test) or ""
            if match := re.match(rf"{prefix}([0-9]+)\. (.+)\.$", docstring, re.M):
                rows[int(match[1])] = f"**{prefix}{match[1]}** {match[2]}", code(test.name)
    return table(("Pitfall", "Test"), (row for _, row in sorted(rows.items())))


_DECISION_HEADER = re.compile(
    r"# (?P<number>\d{4})\. (?P<title>.+)\n\n"
    r"Status: (?P<status>Accepted|(Superseded|Partly superseded) by \[.+?\))\.\s"
)


def decisions_table() -> str:
    """Return the table of decision records, with the first sentence of each status line."""
    rows = []
    for path in sorted((ROOT / "docs" / "internals" / "decisions").glob("[0-9]*.md")):
        header = _DECISION_HEADER.match(path.read_text(encoding="utf-8"))
        if header is None:
            raise ValueError(
                f"{path.name} needs a line such as `Status: Accepted.` after its title"
            )
        rows.append((f"[{header['number']}]({path.name})", header["title"], header["status"]))
    return table(("Record", "Decision", "Status"), rows)


def guides_by_role() -> str:
    """Return a list of how-to guides for each role, as in the site's navigation."""
    navigation = yaml.load((ROOT / "mkdocs.yml").read_bytes(), yaml.BaseLoader)["nav"]  # noqa: S506
    [entries] = [section["How-to guides"] for section in navigation if "How-to guides" in section]
    lines = []
    for entry in entries:
        if isinstance(entry, str):
            continue  # a page for all roles
        [(role, names)] = entry.items()
        lines.append(f"\n## {role}\n")
        for name in names:
            path = ROOT / "docs" / name
            title = path.read_text(encoding="utf-8").splitlines()[0].removeprefix("# ")
            lines.append(f"- [{title}]({path.name})")
    return "\n".join(lines).strip()


GENERATORS: dict[str, Callable[[], str]] = {
    "guides": guides_by_role,
    "decisions": decisions_table,
    "attacks": attacks_table,
    "unseen attacks": partial(table, ("Attack", "Why it is not detected"), UNDETECTABLE),
    "pitfalls of Raft": partial(pitfalls_table, "R"),
    "pitfalls of signatures": partial(pitfalls_table, "A"),
    "concordat": partial(describe_program, "concordat"),
    "concordat-node": partial(describe_program, "concordat-node"),
    "refusals": partial(errors_table, REFUSALS),
    "problems": partial(errors_table, PROBLEMS),
    "exchanges": partial(errors_table, EXCHANGE_ERRORS),
    "external exchanges": partial(errors_table, EXTERNAL_EXCHANGE_REFUSALS),
    "findings": partial(codes_table, FINDINGS),
    "discrepancies": partial(codes_table, DISCREPANCIES),
    "subject violations": partial(codes_table, SUBJECT_VIOLATIONS),
    "peers": partial(codes_table, PEER_ERRORS),
    "alarms": partial(codes_table, ALARMS),
    "client errors": client_codes_table,
    "consortium routes": partial(routes_table, "consortium"),
    "catalogue routes": partial(routes_table, "catalogue"),
    "grant routes": partial(routes_table, "grants", "policies", "emergencies"),
    "exchange routes": partial(routes_table, "exchanges"),
    "export routes": partial(routes_table, "exports"),
    "ledger routes": partial(routes_table, "ledger", "transparency", "proofs", "events"),
    "audit routes": partial(routes_table, "audit"),
    "operations routes": partial(routes_table, "operations"),
    "data subject routes": partial(routes_table, "people"),
    "alerts": alerts_table,
    "metrics": metrics_table,
    "node settings": settings.render,
    "limits": limits.render,
    "python client": python_client.render,
    **formats.GENERATORS,
}
"""The generator of each block, by block name."""


def regenerate(text: str) -> str:
    """Return a page with all of its blocks regenerated."""
    return BLOCK.sub(lambda block: f"{block[1]}\n{GENERATORS[block[2]]()}\n\n{block[3]}", text)


def generated_pages() -> list[Path]:
    """Return the pages that contain generated blocks."""
    pages = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    return [path for path in sorted(pages) if BLOCK.search(path.read_text(encoding="utf-8"))]
