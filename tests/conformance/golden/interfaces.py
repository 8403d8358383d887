"""Describes the public interfaces, so that a recorded snapshot can be compared with the code.

Each part of an interface, such as a format, a route or a command, *offers* a set of facts and
*requires* a set of inputs. Offering less or requiring more is a breaking change.
See docs/reference/compatibility.md.
"""

import dataclasses
import inspect
import json
import pkgutil
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from importlib import import_module
from typing import Any

import click
import concordat_client
import msgspec
from concordat_client.errors import CODES as CLIENT_CODES
from msgspec import inspect as types
from support.openapi import OPENAPI_DOCUMENT

from contracts.consortium import SETTINGS
from contracts.registry import CONTRACTS
from docs.generate import pages
from ledger import store_keys
from node import config
from node.gateway.sources import config as source_config

Snapshot = Mapping[str, Mapping[str, list[str]]]
"""Maps each part's name to its sorted `offers` and `requires`."""

Entry = tuple[str, str, str]
"""A part's name, "offers" or "requires", and one fact."""

STORED_AS_MAPS = {
    "node.admin.backup": ("_Manifest",),
    "node.gateway.exchange.external.bulk": ("StreamEntry", "_PreparedEntry"),
    "node.gateway.exchange.consumer.idempotency_store": ("StoredResponse", "IdempotencyEntry"),
    "node.replication.replica.ports": ("Watermark",),
    "audit.monitor.store": ("MonitorFinding",),
    "audit.sources.mirror_source": ("MirrorStatus",),
}
"""Stored structs that are neither arrays nor strict. All other formats are found automatically."""

TRANSIENT_MODULES = ("node.web.console.", "audit.verify.segments")
"""Their structs are cookies, or pass between the processes of one command."""


def take_snapshot() -> Snapshot:
    """Describe the interfaces of the current code."""
    parts: dict[str, dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    for describe in (_formats, _http_api, _commands, _settings, _codes, _client):
        for name, relation, fact in describe():
            parts[name][relation].add(fact)
    return {
        name: {relation: sorted(facts) for relation, facts in sorted(part.items())}
        for name, part in sorted(parts.items())
    }


def encode_snapshot(snapshot: Snapshot) -> str:
    """Return a snapshot as JSON, with one line for each part."""
    lines = (f"{json.dumps(name)}: {json.dumps(part)}" for name, part in snapshot.items())
    return "{\n" + ",\n".join(lines) + "\n}\n"


def find_breaking_changes(released: Snapshot, current: Snapshot) -> Iterator[str]:
    """Yield a sentence for everything that `released` promised and `current` does not keep.

    A format's package is not part of its bytes, so one that has moved is compared in its new place.
    """
    added = {_strip_package(name): part for name, part in current.items() if name not in released}
    for name, before in released.items():
        after = current.get(name, added.get(_strip_package(name)))
        if after is None:
            yield f"{name} is gone"
            continue
        for fact in sorted({*before.get("offers", ())} - {*after.get("offers", ())}):
            yield f"{name} no longer has {fact}"
        for fact in sorted({*after.get("requires", ())} - {*before.get("requires", ())}):
            yield f"{name} now requires {fact}"


def _strip_package(name: str) -> str:
    return re.sub(r"^format \w+\.", "format ", name)


# Formats.


def _formats() -> Iterator[Entry]:
    for package in ("ledger", "consensus", "contracts", "common", "audit", "node"):
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            if module.name.startswith(TRANSIENT_MODULES) or module.name.endswith("__main__"):
                continue
            for name, cls in inspect.getmembers(import_module(module.name), inspect.isclass):
                if cls.__module__ == module.name and _is_format(cls):
                    # Without the module, so that a format can move within its package.
                    yield from describe_struct(f"format {package}.{name}", cls)
    for kind, contract in CONTRACTS.items():
        yield f"record kind {kind}", "offers", f"body {contract.body._decoder.type.__name__}"
    for value in vars(store_keys).values():
        if isinstance(value, bytes):
            yield "store", "offers", f"key {value!r}"


def _is_format(cls: type) -> bool:
    return issubclass(cls, msgspec.Struct) and (
        cls.__struct_config__.array_like
        or cls.__struct_config__.forbid_unknown_fields
        or cls.__name__ in STORED_AS_MAPS.get(cls.__module__, ())
    )


def describe_struct(part: str, cls: type) -> Iterator[Entry]:
    """Describe a struct's tag, and each field's position, type, limits and default."""
    struct = types.type_info(cls)
    assert isinstance(struct, types.StructType)
    yield part, "offers", f"{'array' if struct.array_like else 'map'} with tag {struct.tag}"
    for index, field in enumerate(struct.fields):
        name = f"{index} {field.name}" if struct.array_like else field.encode_name
        for variant in _list_variants(field.type):
            yield part, "offers", f"{name}: {variant}"
        if field.required:
            yield part, "requires", name
        elif field.default is not msgspec.NODEFAULT:
            yield part, "offers", f"{name} = {msgspec.json.encode(field.default).decode()}"


def _list_variants(info: Any) -> list[str]:
    """Describe each alternative of a type separately, so that a union can gain members."""
    kind = type(info).__name__.removesuffix("Type").lower()
    match info:
        case types.Metadata():
            return _list_variants(info.type)
        case types.UnionType():
            return [each for member in info.types for each in _list_variants(member)]
        case types.LiteralType():
            return [repr(value) for value in info.values]
        case types.EnumType():
            return [repr(member.value) for member in info.cls]
        case types.TupleType():
            items = enumerate(info.item_types, 1)
            count = len(info.item_types)
            return [
                f"item {n}/{count} {each}" for n, item in items for each in _list_variants(item)
            ]
        case _ if hasattr(info, "cls"):
            return [info.cls.__name__]
    values = {name: getattr(info, name) for name in info.__struct_fields__}
    inner = {name: value for name, value in values.items() if isinstance(value, types.Type)}
    limits = [f"{name}={x}" for name, x in values.items() if x is not None and name not in inner]
    kind += f"({', '.join(limits)})" if limits else ""
    return [f"{kind} of {each}" for x in inner.values() for each in _list_variants(x)] or [kind]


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
    for name, rule in SETTINGS.items():  # part of the rules, so the values are fixed too
        limits = f"default {rule.default}, from {rule.minimum} to {rule.maximum}"
        yield f"consortium setting {name}", "offers", limits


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
