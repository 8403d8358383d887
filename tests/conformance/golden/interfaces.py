"""Describes the formats and public interfaces, and compares them with those of a release.

Each part, such as a format, a route or a command, *offers* a set of facts and *requires* a set of
inputs. Offering less or requiring more is always a breaking change. Whether offering more is one
depends on the part's *kind*. See `advice.py` and docs/reference/compatibility.md.
"""

import dataclasses
import inspect
import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import click
import concordat_client
from concordat_client.errors import CODES as CLIENT_CODES
from msgspec import inspect as types
from support.openapi import OPENAPI_DOCUMENT

from cli.output import ExitCode
from conformance.golden.advice import ADVICE
from conformance.golden.formats import Entry, describe_formats
from docs.generate import pages
from node import config
from node.gateway.sources import config as source_config

Part = Mapping[str, list[str]]
"""A part's sorted `offers` and `requires`, and its `kind` unless it is an interface."""

Snapshot = Mapping[str, Part]
"""Maps each part's name to its description."""

RENAMED: Mapping[str, str] = {}
"""The current names of the classes and array fields that were renamed after a release."""

MIGRATED: tuple[str, ...] = ()
"""Released parts of kind "local" or "store" that a migration replaces. The changelog lists each."""


def take_snapshot() -> Snapshot:
    """Describe the formats and interfaces of the current code."""
    describers = (describe_formats, _http_api, _commands, _settings, _codes, _client)
    return build_snapshot(entry for describe in describers for entry in describe())


def build_snapshot(entries: Iterable[Entry]) -> Snapshot:
    """Group facts by part and relation."""
    parts: dict[str, dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    for name, relation, fact in entries:
        parts[name][relation].add(fact)
    return {
        name: {relation: sorted(facts) for relation, facts in sorted(part.items())}
        for name, part in sorted(parts.items())
    }


def encode_snapshot(snapshot: Snapshot) -> str:
    """Return a snapshot as JSON, with one line for each part."""
    lines = (f"{json.dumps(name)}: {json.dumps(part)}" for name, part in snapshot.items())
    return "{\n" + ",\n".join(lines) + "\n}\n"


def get_rules(snapshot: Snapshot) -> int:
    """Return the latest rules version that the described software supports."""
    return int(snapshot["rules"]["supported"][0])


def find_breaking_changes(released: Snapshot, current: Snapshot) -> Iterator[str]:
    """Yield a message for each part that breaks `released`: what changed, and what to do instead.

    A format's module is not part of its bytes, so one that has moved is compared in its new place.
    """
    new_rules = range(get_rules(released) + 1, get_rules(current) + 1)
    added = {_strip_module(name): part for name, part in current.items() if name not in released}
    for name, before in released.items():
        kind = before.get("kind", ["interface"])[0]
        if name in MIGRATED and kind in ("local", "store"):
            continue
        if kind != "interface":
            name, before = _rename(name), {key: list(map(_rename, x)) for key, x in before.items()}
        after = current.get(name, added.get(_strip_module(name)))
        if after is not None:
            changes = list(_compare(kind, before, after, new_rules))
        else:  # these are names in the code, which may be refactored away
            changes = [] if name.startswith(("constant ", "decoder of ")) else ["is gone"]
        if changes:
            yield "\n".join([*(f"{name} {each}" for each in changes), f"    {ADVICE[kind]}"])


def _strip_module(name: str) -> str:
    return re.sub(r"^format [\w.]+\.", "format ", name)


def _rename(text: str) -> str:
    return re.sub(r"\w+", lambda word: RENAMED.get(word[0], word[0]), text) if RENAMED else text


def _compare(kind: str, before: Part, after: Part, new_rules: range) -> Iterator[str]:
    old, new = {*before.get("offers", ())}, {*after.get("offers", ())}
    for fact in sorted(old - new):
        yield f"no longer has {fact}"
    for fact in sorted({*after.get("requires", ())} - {*before.get("requires", ())}):
        yield f"now requires {fact}"
    for fact in sorted(new - old):
        declared = re.search(r" \(rules (\d+)\)$", fact)
        has_rules = declared is not None and int(declared[1]) in new_rules
        if not _may_gain(kind, fact, old, new, has_rules=has_rules):
            needs_rules = kind == "ledger" and not has_rules
            reason = f", which needs a rules version above {new_rules.start - 1}"
            yield f"gains {fact}{reason if needs_rules else ''}"


def _may_gain(kind: str, fact: str, old: set[str], new: set[str], *, has_rules: bool) -> bool:
    field, _, variant = fact.partition(": ")
    is_new_field = not any(each.startswith(f"{field}: ") for each in old)
    choice = re.match(r".*? (value|member) ", fact)
    is_new_choice = choice is not None and any(each.startswith(choice[0]) for each in old)
    if choice is not None and not is_new_field and not is_new_choice:
        return False  # the field was no enumeration or union, so older software calls it invalid
    match kind:
        case "sealed":  # a block header's version tells older verifiers to stop
            return has_rules and is_new_choice and field.endswith(" version")
        case "envelope":
            return is_new_choice and variant.startswith("member ")
        case "ledger":
            return has_rules
        case "file":
            omitted = re.compile(rf"{re.escape(field)}: default .*, omitted")
            return is_new_choice or (is_new_field and any(map(omitted.match, new)))
        case "local":
            return has_rules or (is_new_field and "unknown fields: ignored" in old)
    return True


# The HTTP API.


def _http_api() -> Iterator[Entry]:
    schemas = OPENAPI_DOCUMENT["components"]["schemas"]
    for route in pages.route_roles():  # includes those that the document leaves out
        yield f"route {route}", "offers", "a handler"
    bodies = []
    for path, operations in OPENAPI_DOCUMENT["paths"].items():
        for method, operation in operations.items():
            yield from _describe_operation(f"route {method.upper()} {path}", operation)
            bodies.append(operation.get("requestBody"))
    inputs = _find_references(bodies, schemas, set())
    for name, schema in schemas.items():
        for variant in _list_schema_variants(schema):
            yield f"schema {name}", "offers", variant
        for field in schema.get("required", ()):
            if name in inputs:
                yield f"schema {name}", "requires", field
            else:
                yield f"schema {name}", "offers", f"{field} in every response"


def _describe_operation(part: str, operation: Mapping[str, Any]) -> Iterator[Entry]:
    yield part, "offers", f"operationId {operation.get('operationId')}"
    for parameter in operation.get("parameters", ()):
        name = f"{parameter['in']} {parameter['name']}"
        for variant in _list_schema_variants(parameter.get("schema", {})):
            yield part, "offers", f"{name}: {variant}"
        if parameter.get("required"):
            yield part, "requires", name
    messages = {status: each for status, each in operation["responses"].items() if status < "3"}
    for name, message in (messages | {"body": operation.get("requestBody", {})}).items():
        for media_type, content in message.get("content", {}).items():
            for variant in _list_schema_variants(content.get("schema", {})):
                yield part, "offers", f"{name} {media_type}: {variant}"


def _list_schema_variants(schema: Mapping[str, Any]) -> list[str]:
    if "$ref" in schema:
        return [schema["$ref"].rpartition("/")[2]]
    if members := schema.get("anyOf") or schema.get("oneOf"):
        return [each for member in members for each in _list_schema_variants(member)]
    if "enum" in schema or "const" in schema:
        return [repr(value) for value in schema.get("enum", [schema.get("const")])]
    if "items" in schema:
        return [f"array of {each}" for each in _list_schema_variants(schema["items"])]
    fields = schema.get("properties", {}).items()
    variants = [f"{name}: {each}" for name, x in fields for each in _list_schema_variants(x)]
    return variants or [str(schema.get("type", "any"))]


def _find_references(value: Any, schemas: Mapping[str, Any], found: set[str]) -> set[str]:
    """Add the names of the schemas that a value refers to, directly or not, to `found`."""
    for name in re.findall(r'#/components/schemas/([^"]+)', json.dumps(value)):
        if name not in found:
            found.add(name)
            _find_references(schemas[name], schemas, found)
    return found


# Commands, settings, error codes and the Python client.


def _commands() -> Iterator[Entry]:
    yield from (("exit codes", "offers", f"{each.value} {each.name}") for each in ExitCode)
    for name, command in pages.commands().items():
        part = f"command {name}"
        yield part, "offers", "--help"
        arguments = [each for each in command.params if isinstance(each, click.Argument)]
        for parameter in command.params:
            is_argument = parameter in arguments
            flags = [*parameter.opts, *parameter.secondary_opts]
            labels = [f"argument {arguments.index(parameter) + 1}"] if is_argument else flags
            yield from ((part, "offers", label) for label in labels)
            for choice in getattr(parameter.type, "choices", ()):
                yield part, "offers", f"{labels[-1]} {choice}"
            if parameter.envvar:
                yield part, "offers", f"${parameter.envvar}"
            if parameter.required:
                yield part, "requires", labels[-1]


def _settings() -> Iterator[Entry]:
    for name in config.TABLES:
        yield f"settings [{name}]", "offers", "the table"
    for name, section in config.SECTIONS.items():
        yield from _describe_settings(f"settings [{name}]", "", types.type_info(section))
    for name, cls in inspect.getmembers(source_config, dataclasses.is_dataclass):
        if name.endswith("Settings"):
            yield from _describe_settings(f"settings {name}", "", types.type_info(cls))


def _describe_settings(part: str, prefix: str, table: Any) -> Iterator[Entry]:
    for field in table.fields:
        name = prefix + field.name
        yield part, "offers", name
        if field.required and not prefix:
            yield part, "requires", name
        for info in getattr(field.type, "types", (field.type,)):
            if isinstance(info, types.DataclassType):
                yield from _describe_settings(part, f"{name}.", info)
            elif isinstance(info, types.LiteralType):
                yield from ((part, "offers", f"{name} = {value!r}") for value in info.values)


def _codes() -> Iterator[Entry]:
    tables: dict[str, Mapping[str, Any]] = {
        "refusals": pages.REFUSALS,
        "exchanges": pages.EXCHANGE_ERRORS,
        "reported exchanges": pages.EXTERNAL_EXCHANGE_REFUSALS,
        "findings": pages.FINDINGS,
        "discrepancies": pages.DISCREPANCIES,
        "subject violations": pages.SUBJECT_VIOLATIONS,
        "peers": pages.PEER_ERRORS,
        "alarms": pages.ALARMS,
        "the client": CLIENT_CODES,
    }
    for name, codes in tables.items():
        yield from ((f"error codes of {name}", "offers", code) for code in codes)
    for code, problem in pages.PROBLEMS.items():
        yield "error codes of the HTTP API", "offers", f"{code} with status {problem.status}"


def _client() -> Iterator[Entry]:
    for name in concordat_client.__all__:
        value, part = getattr(concordat_client, name), f"client {name}"
        yield part, "offers", "its name"
        if inspect.isfunction(value):
            yield from _describe_function(part, value)
        elif inspect.isclass(value):
            yield from ((part, "offers", f"base {each.__name__}") for each in value.__mro__[1:-1])
            for member, content in (inspect.get_annotations(value) | vars(value)).items():
                if not member.startswith("_") or member == "__init__":
                    yield part, "offers", member
                    function = getattr(content, "__func__", content)
                    if inspect.isfunction(function) and not dataclasses.is_dataclass(value):
                        yield from _describe_function(f"{part}.{member}", function)


def _describe_function(part: str, function: Any) -> Iterator[Entry]:
    for index, parameter in enumerate(inspect.signature(function).parameters.values()):
        yield part, "offers", parameter.name
        if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
            yield part, "offers", f"{parameter.name} at position {index}"
        is_variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if parameter.default is parameter.empty and not is_variadic:
            yield part, "requires", parameter.name
