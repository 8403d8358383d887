"""Derives the published file from an OpenAPI 3 or Swagger 2.0 description."""

import json
import re
from collections import defaultdict
from collections.abc import Sequence
from typing import Any
from urllib.parse import unquote

from contracts.service_rules import erase_variable_names
from contracts.services import Operation
from node.gateway.drafting.interfaces import StepBudget
from node.gateway.drafting.json_schemas import Node, as_list, as_node, as_text, follow_pointer
from node.gateway.drafting.openapi import METHODS, normalize_path, parse_openapi
from node.gateway.drafting.openapi_bundle import Unquoted, convert_scalar
from node.gateway.drafting.redaction import (
    CREDENTIALS,
    EXAMPLES,
    OMITTED,
    PLACEHOLDER_URL,
    Redactor,
    find_identifier,
    find_private,
    is_secret,
)


def _split(keywords: str) -> frozenset[str]:
    return frozenset(keywords.split())


# The keywords that are published, by the kind of their value. Any other is left out.
_PROSE = frozenset({"description", "summary", "title", "x-enum-descriptions"})
_URLS = frozenset({"authorizationUrl", "openIdConnectUrl", "refreshUrl", "tokenUrl"})
_LITERALS = _split(
    """allowEmptyValue allowReserved attribute basePath bearerFormat collectionFormat const consumes
    contentEncoding contentMediaType contentType default dependentRequired deprecated enum example
    examples exclusiveMaximum exclusiveMinimum explode flow format identifier in maxContains
    maxItems maxLength maxProperties maximum minContains minItems minLength minProperties minimum
    multipleOf name namespace nullable openapi operationId pattern prefix produces propertyName
    readOnly required scheme scopes security style swagger tags type uniqueItems url version wrapped
    writeOnly x-discriminator-value x-enum-varnames x-enumNames x-extensible-enum x-nullable"""
)
_EXACT = frozenset({"const", "enum", "namespace", "pattern", "security"})  # messages must match
_SCHEMAS = _split(
    """additionalItems additionalProperties allOf anyOf contains contentSchema definitions
    dependentSchemas else if items not oneOf patternProperties prefixItems properties propertyNames
    schema schemas then unevaluatedItems unevaluatedProperties"""
)
_OBJECTS = _SCHEMAS | _split(
    """authorizationCode clientCredentials components content discriminator encoding flows headers
    implicit info license parameters password requestBodies requestBody responses
    securityDefinitions securitySchemes xml"""
)
_MAPS = _split(
    """content definitions dependentSchemas encoding headers parameters patternProperties properties
    requestBodies responses schemas securityDefinitions securitySchemes"""
)
"""The keys of these objects are names, such as that of a property, and never keywords."""

_COMPONENT = re.compile(
    "#/(components/(schemas|parameters|responses|requestBodies|headers|securitySchemes)"
    "|definitions|parameters|responses)/[^/]+"
)
_SECTIONS = {"": "#", "components": "#/components"}  # the objects that have maps of components
_PUBLISHED = "published"


def redact_openapi(data: bytes, operations: Sequence[Operation], redactor: Redactor) -> bytes:
    """Return the file as JSON, or unchanged if it is JSON and needs no change."""
    document = _OpenApiRedactor(parse_openapi(data, Unquoted), operations, redactor).redact()
    # Indentation could take a large file beyond the size limit.
    text = json.dumps(document, ensure_ascii=False, indent=2 if len(data) < 2**20 else None)
    try:  # Pairs also reveal a repeated key, whose first value the parser has skipped.
        if json.loads(data, object_pairs_hook=list) == json.loads(text, object_pairs_hook=list):
            return data
    except ValueError:
        for comment in re.findall(rb"(?:^|\s)#[^/].*", data):
            redactor.redact_prose(comment.decode(errors="replace"))
    return text.encode(errors="replace")


def _keep_order(copy: Node, original: Node) -> Node:
    return {key: copy[key] for key in original | copy if key in copy}


class _OpenApiRedactor:
    def __init__(self, root: Node, operations: Sequence[Operation], redactor: Redactor) -> None:
        self._redactor = redactor
        self._budget = StepBudget()
        self._api_keys: set[str] = set()
        self._root: Node = self._expand(root, "", "")
        self._budget = StepBudget()  # anew for the second pass
        self._routes = {(each.method, erase_variable_names(each.path)) for each in operations}
        locators = (each for op in operations for each in op.request_subjects)
        self._identifiers = {re.sub(r".*\.", "", each.expression).lower() for each in locators}
        self._schemas = "#/definitions/" if "swagger" in root else "#/components/schemas/"
        self._uses: defaultdict[str, set[str]] = defaultdict(set)
        self._user = _PUBLISHED  # what is being copied: a key of `_uses`
        self._moved: dict[str, str] = {}  # the new references of schemas that were no components
        self._pending: list[str] = []

    def _expand(self, value: Any, key: str, parent: str) -> Any:
        """Convert YAML's aliases and scalars to JSON, and collect hosts and names of API keys."""
        self._budget.spend(1 + len(value) // 20 if isinstance(value, str) else 1)
        if isinstance(value, list):
            return [self._expand(each, key, parent) for each in value]
        if isinstance(value, dict):
            self._budget.spend(sum(map(len, value)) // 20)
            if value.get("type") == "apiKey":
                self._api_keys.add(as_text(value.get("name")).lower())
            if key == "servers":
                url = as_text(value.get("url"))
                for name, variable in as_node(value.get("variables")).items():
                    self._budget.spend(len(url) // 20)
                    url = url.replace(f"{{{name}}}", as_text(as_node(variable).get("default")), 1)
                self._redactor.add_host(url)
            return {name: self._expand(each, name, key) for name, each in value.items()}
        if (parent, key) in (("servers", "url"), ("", "host")) or key in _URLS:
            url = f"//{value}" if key == "host" else as_text(value)
            self._redactor.add_host(url)
            self._redactor.note_removed(url)
        is_version = (parent, key) in (("", "openapi"), ("", "swagger"), ("info", "version"))
        return as_text(value) if is_version else convert_scalar(value)

    def redact(self) -> Node:
        root = self._root
        document = self._copy_object({k: v for k, v in root.items() if k != "paths"}, "")
        paths: Node = document.setdefault("paths", {})
        for path, item in as_node(root.get("paths")).items():
            if path.startswith("x-"):
                self._redactor.note_removed(self._dump({path: item}))
            elif copy := self._copy_path(path, as_node(item)):
                paths[path] = copy
        while self._pending:
            reference = self._pending.pop()
            self._user = self._moved[reference]
            *section, name = self._user.split("/")[1:]
            parent = document
            for key in section:
                parent[key] = as_node(parent.get(key))
                parent = parent[key]
            parent[name] = self._copy(self._follow(reference), "schema", reference)
        for reference in find_private(self._uses, published=_PUBLISHED, omitted=OMITTED):
            pointer, _, name = reference[1:].rpartition("/")
            as_node(follow_pointer(document, pointer)).pop(name.replace("~1", "/"), None)
        if "tags" in document:
            published = (as_node(item.get(m)) for item in paths.values() for m in METHODS)
            used = {as_text(tag) for each in published for tag in as_list(each.get("tags"))}
            tags = (self._copy_object(as_node(each), "tag") for each in as_list(root["tags"]))
            document["tags"] = [each for each in tags if as_text(each.get("name")) in used]
        return _keep_order(document, root)

    def _copy_path(self, path: str, item: Node) -> Node:
        if "$ref" in item:
            target = as_node(self._follow(as_text(item["$ref"])))
            return self._copy_path(path, {k: v for k, v in item.items() if k != "$ref"} | target)
        route = erase_variable_names(normalize_path(path))
        operations = {}
        for method in (each for each in METHODS if each in item):
            is_published = (method.upper(), route) in self._routes
            self._user = _PUBLISHED if is_published else OMITTED
            copy = self._copy(item[method], method)
            if is_published:
                operations[method] = copy
            else:
                self._redactor.findings.add(OMITTED)
        self._user = _PUBLISHED if operations else OMITTED
        shared = self._copy_object({k: v for k, v in item.items() if k not in METHODS}, "path")
        return _keep_order(shared | operations, item) if operations else {}

    def _copy(self, value: Any, keyword: str, name: str = "") -> Any:
        """Copy the objects in the value of a keyword. `name` is that of a property or header."""
        self._budget.spend()
        if isinstance(value, list):
            copies = (self._copy(each, keyword, name) for each in value)
            return [each for each in copies if each != {} or keyword in _SCHEMAS]
        if not isinstance(value, dict):
            return self._copy_literal(value, keyword)
        if not isinstance(reference := value.get("$ref"), str):
            return self._copy_object(value, keyword, name)
        self._redactor.note_removed(reference)
        others = {key: each for key, each in value.items() if key != "$ref"}
        if link := self._link(reference, is_schema=keyword in _SCHEMAS):
            return _keep_order(self._copy_object(others, keyword, name) | {"$ref": link}, value)
        # A response needs a description, even if its file is missing.
        missing = {"description": ""} if keyword == "responses" else {}
        return self._copy(others | as_node(self._follow(reference) or missing), keyword, name)

    def _copy_object(self, node: Node, keyword: str, name: str = "") -> Node:
        name = as_text(node.get("name")) if "in" in node else name
        copy: Node = {}
        for key, value in node.items():
            if key == "examples" and isinstance(value, dict):
                value = {label: self._resolve(each) for label, each in value.items()}
            if self._is_withheld(key, value, name, node):
                continue
            if key in _URLS:
                copy[key] = PLACEHOLDER_URL
            elif (keyword, key) == ("discriminator", "mapping"):
                copy[key] = self._copy_mapping(as_node(value))
            elif key in _MAPS and isinstance(value, dict):
                copy[key] = self._copy_map(value, key, section=_SECTIONS.get(keyword))
            elif key in _OBJECTS and (key != "password" or keyword == "flows"):
                copy[key] = self._copy(value, key, name)
            elif (key in _LITERALS or key in _PROSE) and keyword != "components":
                copy[key] = self._copy_literal(value, key)
            else:
                self._redactor.note_removed(self._dump({key: value}))
        # A discriminator also selects the schemas that extend its own.
        for parent in map(as_node, as_list(copy.get("allOf"))):
            if "$ref" in parent and self._is_polymorphic(parent):
                self._uses[parent["$ref"]].add(self._user)
        return copy

    def _is_withheld(self, key: str, value: Any, name: str, node: Node) -> bool:
        """Return whether a keyword gives a value that may be a credential or a person's."""
        is_example = key in ("example", "examples")
        if not (is_example or key in ("const", "default", "enum")):
            return False
        text = self._dump(value)
        is_located = name.lower() in self._identifiers
        is_code = len(as_list(node.get("enum") or as_node(node.get("schema")).get("enum"))) > 1
        has_secret = is_secret(name) and not is_code
        has_secret |= name.lower() in self._api_keys or node.get("format") == "password"
        is_personal = is_example or (key == "default" and is_located)
        if is_located or not (is_code or key == "enum"):
            is_record = re.search(r'": \[?"', text)  # an object with text in it
            is_personal |= bool(is_record or find_identifier(text))
        if has_secret and value and isinstance(value, str | list | dict):
            self._redactor.findings.add(CREDENTIALS)
        elif is_personal and self._redactor.is_about_people:
            self._redactor.findings.add(EXAMPLES)
        elif (is_code and "//" not in text) or self._redactor.redact_credentials(text) == text:
            # An example in another file would reveal that file's host.
            return is_example and ('"externalValue"' in text or '"$ref"' in text)
        return True

    def _copy_map(self, members: Node, keyword: str, *, section: str | None) -> Node:
        copy, user = {}, self._user
        for name, value in members.items():
            if section:
                self._user = f"{section}/{keyword}/{name.replace('/', '~1')}"
            if keyword == "responses" and not section and name.startswith("x-"):
                self._redactor.note_removed(self._dump({name: value}))
            else:
                copy[name] = self._copy(value, keyword, name)
        self._user = user
        return copy

    def _copy_mapping(self, mapping: Node) -> Node:
        copy = {}
        for value, target in mapping.items():
            reference = target if "/" in as_text(target) else f"{self._schemas}{target}"
            if link := self._link(reference, is_schema=True):
                copy[value] = target if link == reference else link
        return copy

    def _copy_literal(self, value: Any, keyword: str) -> Any:
        self._budget.spend(1 + len(value) // 20 if isinstance(value, str) else 1)
        if isinstance(value, list):
            return [self._copy_literal(each, keyword) for each in value]
        if isinstance(value, dict):
            return {key: self._copy_literal(each, keyword) for key, each in value.items()}
        if not isinstance(value, str) or keyword in _EXACT:
            return value
        redactor = self._redactor
        return redactor.redact_prose(value) if keyword in _PROSE else redactor.redact_hosts(value)

    def _dump(self, value: Any) -> str:
        text = json.dumps(value, ensure_ascii=False)
        self._budget.spend(len(text) // 20)
        return text

    def _resolve(self, value: Any) -> Any:
        return self._follow(as_text(as_node(value).get("$ref"))) or value

    def _follow(self, reference: str) -> Any:
        return follow_pointer(self._root, reference[1:]) if reference.startswith("#/") else None

    def _link(self, reference: str, *, is_schema: bool) -> str | None:
        """Return the reference to a component, or None if the target is missing or is inlined.

        A schema elsewhere becomes a component, because its surroundings may be left out.
        """
        if self._follow(reference) is None:
            return None
        if not _COMPONENT.fullmatch(reference):
            if not is_schema:
                return None
            if reference not in self._moved:
                name = self._schemas + re.sub(r"\W", "_", reference.rpartition("/")[2], flags=re.A)
                while name in self._uses or self._follow(name) is not None:
                    name += str(len(self._moved))
                self._moved[reference], self._uses[name] = name, set()
                self._pending.append(reference)
            reference = self._moved[reference]
        self._uses[self._user].add(unquote(reference))
        return reference

    def _is_polymorphic(self, schema: Node) -> bool:
        self._budget.spend()
        parents = [self._follow(as_text(schema.get("$ref"))), *as_list(schema.get("allOf"))]
        return "discriminator" in schema or any(
            self._is_polymorphic(each) for each in parents if isinstance(each, dict)
        )
