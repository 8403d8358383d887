"""Generator for the parts of the documents that come from the code: `make docs`.

In a page, a part is between `<!-- made by make docs: NAME -->` and `<!-- end -->`. `PARTS` names
its generator. The rest of the page is written by hand.
"""

import ast
import inspect
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from pathlib import Path
from typing import Any, cast

import click
from attacks.catalogue import UNSEEN, attacks
from concordat_client.errors import CODES as CLIENT_CODES
from fastapi.dependencies.models import Dependant
from fastapi.routing import APIRoute, iter_route_contexts
from support.openapi import APP

import cli.main
import node.admin.commands
from audit.reports.anomalies import RULES
from audit.reports.reconciliation import DISCREPANCIES
from audit.reports.subject_counts import SUBJECT_VIOLATIONS
from audit.verify.findings import FINDINGS
from contracts.refusals import REFUSALS, Explanation
from docs.generate import formats, python_client, settings
from docs.generate.markdown import code, table
from node.exchange.bulk import CODES
from node.exchange.error_codes import FAILURES
from node.http.problems import PROBLEMS
from node.peers.frames import PEER_ERRORS
from node.replica.alarms import ALARMS
from node.roles import READER_ROLES

ROOT = Path(__file__).resolve().parents[2]

PART = re.compile(r"(<!-- made by make docs: (.+?) -->\n).*?(<!-- end -->)", re.DOTALL)


# Codes.


def explained(codes: Mapping[str, Explanation]) -> str:
    """Make a table of codes with meanings and remedies."""
    rows = ((code(name), each.meaning, each.remedy) for name, each in codes.items())
    return table(("code", "meaning", "what to do"), rows)


def problems() -> str:
    """Make a table of HTTP problems with their status."""
    rows = ((code(name), each.status, each.meaning, each.remedy) for name, each in PROBLEMS.items())
    return table(("code", "status", "meaning", "what to do"), rows)


def client_codes() -> str:
    """Make a table of the codes of the client for apps, which imports nothing of the node."""
    rows = ((code(name), *words) for name, words in CLIENT_CODES.items())
    return table(("code", "meaning", "what to do"), rows)


def stands_out() -> str:
    """Make a table of the rules for alerts, with their reasons."""
    return table(("topic", "when", "why"), ((code(name), *rule) for name, rule in RULES.items()))


def attempted() -> str:
    """Make a table of attacks by members, operators and strangers, with the auditor's findings."""
    rows = ((each.who, each.name, each.says, each.proves) for each in attacks())
    return table(("who", "attack", "the auditor says", "what she can show"), rows)


def pitfalls(letter: str) -> str:
    """Make a table of known mistakes, each from the docstring of the test that shows it."""
    found = {}
    for path in (ROOT / "tests").rglob("test_*.py"):
        for test in ast.parse(path.read_text(encoding="utf-8")).body:
            if not isinstance(test, ast.FunctionDef):
                continue
            told = ast.get_docstring(test) or ""
            if mistake := re.match(rf"{letter}([0-9]+)\. (.+)\.$", told, re.M):
                row = f"**{letter}{mistake[1]}** {mistake[2]}", code(test.name)
                found[int(mistake[1])] = row
    return table(("pitfall", "shown by"), (row for _, row in sorted(found.items())))


# Commands.

COMMON = (
    "--genesis",
    "--config",
    "--url",
    "--token",
    "--ca",
    "--json",
    "--dry-run",
    "--idempotency-key",
)
"""Options with the same meaning everywhere. The page explains them once."""


@cache
def commands() -> dict[str, click.Command]:
    """Return every command and group of both command lines, by full name."""

    def walk(command: click.Command, name: str) -> Iterator[tuple[str, click.Command]]:
        yield name, command
        if isinstance(command, click.Group):
            for each in command.commands.values():
                yield from walk(each, f"{name} {each.name}")

    ours = walk(cli.main.main, "concordat")
    return dict(ours) | dict(walk(node.admin.commands.main, "concordat-node"))


def command_line(program: str) -> str:
    """Describe all commands of a program: usage, help and options."""
    found = (each for each in commands().items() if each[0].split()[0] == program)
    return "\n\n".join(described(name, command) for name, command in found)


def described(name: str, command: click.Command) -> str:
    """Describe one command or group as a section."""
    told = paragraphs(command.help or "") + paragraphs(command.epilog or "")
    if isinstance(command, click.Group):
        return "\n\n".join((f"{'###' if ' ' in name else '##'} `{name}`", *told))
    options = {each.opts[-1]: each for each in command.params if isinstance(each, click.Option)}
    pieces = command.collect_usage_pieces(click.Context(command, info_name=name))
    needed = [f"{name} …" for name, each in options.items() if each.required]
    usage = " ".join((name, *pieces, *needed)).replace(" [OPTIONS]", "")
    parts = [f"### `{name}`", f"    {usage}", *told]
    if own := [each for name, each in options.items() if name not in COMMON]:
        parts.append(table(("option", "meaning"), map(option, own)))
    if common := [code(name) for name in COMMON if name in options]:
        parts.append(f"{'Also' if own else 'Options:'} {', '.join(common)}.")
    return "\n\n".join(parts)


def paragraphs(text: str) -> list[str]:
    r"""Turn a help text into Markdown. Text under \b keeps its lines."""
    found = []
    for each in inspect.cleandoc(text).split("\n\n"):
        if each.startswith("\b\n"):
            found.append("\n".join(f"    {line}" for line in each.splitlines()[1:]))
        elif each:
            found.append(" ".join(each.split()))
    return found


def option(each: click.Option) -> tuple[str, str]:
    """Return an option's names and meaning."""
    assert each.help, f"{each.opts} has no help"
    notes = ["required"] if each.required else []
    notes += ["repeatable"] if each.multiple else []
    if isinstance(each.type, click.Choice):
        notes.append("one of " + ", ".join(map(str, each.type.choices)))
    if each.show_default:
        notes.append(f"default {each.default}")
    return ", ".join(map(code, each.opts)), each.help + (f" ({'; '.join(notes)})" if notes else "")


# Routes.

EVERYWHERE = ("wait", "dry_run", "consistent", "cursor", "limit")
"""Queries with the same meaning everywhere. The page explains them once."""


def routes(*tags: str) -> str:
    """Make a table of the routes with one of these tags: roles, purpose and parameters."""
    document = APP.openapi()
    schemas = document["components"]["schemas"]
    rows = []
    for path, operations in document["paths"].items():
        for verb, operation in operations.items():
            if set(tags) & set(operation["tags"]):
                does = " ".join(operation["description"].split())
                name = f"{verb.upper()} {path}"
                rows.append((code(name), roles()[name], does, takes(operation, schemas)))
    return table(("route", "role", "what it does", "takes"), rows)


@cache
def roles() -> dict[str, str]:
    """Return the roles that may call each route."""
    found: dict[str, str] = {}
    for each in iter_route_contexts(APP.routes):
        if isinstance(each.original_route, APIRoute):
            allowed = allowed_roles(each.original_route.dependant)
            if set(READER_ROLES) <= set(allowed):
                allowed = ("any", *(role for role in allowed if role not in READER_ROLES))
            words = ", ".join(allowed) or "none"
            found |= {f"{verb} {each.path_format}": words for verb in each.methods or ()}
    return found


def allowed_roles(dependant: Dependant) -> tuple[str, ...]:
    """Return the roles that a route passes to `node.http.authorization.require_role`."""
    for each in dependant.dependencies:
        if each.call is not None and "needs.<locals>" in each.call.__qualname__:
            return cast("tuple[str, ...]", inspect.getclosurevars(each.call).nonlocals["roles"])
    return ()


def takes(operation: Mapping[str, Any], schemas: Mapping[str, Any]) -> str:
    """List queries and members of the body. Optional members are in brackets."""
    words = [
        f"`?{each['name']}=`"
        for each in operation.get("parameters", ())
        if each["in"] == "query" and each["name"] not in EVERYWHERE
    ]
    for content in operation.get("requestBody", {}).get("content", {}).values():
        schema = content["schema"]
        schema = schemas[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema
        needed = schema.get("required", ())
        for name in schema.get("properties", {}):
            words.append(code(name) if name in needed else f"[{code(name)}]")
    return ", ".join(words)


def decisions() -> str:
    """List the decision records by their titles."""
    rows = []
    for path in sorted((ROOT / "docs" / "internals" / "decisions").glob("[0-9]*.md")):
        number, title = path.read_text(encoding="utf-8").splitlines()[0][2:].split(". ", 1)
        rows.append((f"[{number}]({path.name})", title))
    return table(("record", "decision"), rows)


PARTS: dict[str, Callable[[], str]] = {
    "decisions": decisions,
    "attacks": attempted,
    "unseen attacks": lambda: table(("what they do", "why nobody sees it"), UNSEEN),
    "concordat": partial(command_line, "concordat"),
    "concordat-node": partial(command_line, "concordat-node"),
    "refusals": partial(explained, REFUSALS),
    "problems": problems,
    "exchanges": partial(explained, FAILURES),
    "bulk streams": partial(explained, CODES),
    "findings": partial(explained, FINDINGS),
    "gaps": partial(explained, DISCREPANCIES),
    "subjects": partial(explained, SUBJECT_VIOLATIONS),
    "peers": partial(explained, PEER_ERRORS),
    "alarms": partial(explained, ALARMS),
    "the client": client_codes,
    "routes of the consortium": partial(routes, "consortium"),
    "routes of the catalogue": partial(routes, "catalogue"),
    "routes of grants": partial(routes, "grants", "policies", "emergencies"),
    "routes of exchanges": partial(routes, "exchanges"),
    "routes of the ledger": partial(routes, "ledger", "transparency", "proofs", "events"),
    "routes of audits": partial(routes, "audit"),
    "routes of operations": partial(routes, "operations"),
    "routes of people": partial(routes, "people"),
    "alerts": stands_out,
    "pitfalls of Raft": partial(pitfalls, "R"),
    "pitfalls of signatures": partial(pitfalls, "A"),
    "node settings": settings.render,
    "python client": python_client.render,
    **formats.PARTS,
}


def made(text: str) -> str:
    """Return a page with its parts made again."""
    return PART.sub(lambda found: f"{found[1]}\n{PARTS[found[2]]()}\n\n{found[3]}", text)


def pages() -> list[Path]:
    """Return the pages with generated parts."""
    every = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    return [path for path in sorted(every) if PART.search(path.read_text(encoding="utf-8"))]
