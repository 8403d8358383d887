"""Merges an OpenAPI or Swagger file and what it refers to in other files into one JSON file.

Schemas become named components, since they can be recursive and generators name classes after
them. Other objects replace their references. The rest of the other files is left out.
"""

import json
import re
from collections import deque
from pathlib import PurePosixPath
from typing import Any, NamedTuple

from node.gateway.drafting.interfaces import InvalidDescription, StepBudget
from node.gateway.drafting.json_schemas import (
    Node,
    as_list,
    as_node,
    follow_pointer,
    parse_document,
)
from node.gateway.drafting.references import FileReader, UnusableReference

_LITERAL = re.compile(r"(?i)true|false|null|-?(0|[1-9][0-9]{0,40})(\.[0-9]+)?(e[-+]?[0-9]{1,2})?")
_TYPES = ("object", "array", "string", "integer", "number", "boolean")
_SECURITY_TYPES = ("apiKey", "http", "oauth2", "openIdConnect")
_KEYWORDS = {"$ref", "allOf", "anyOf", "oneOf", "enum", "operationId"}
_CONTAINERS = (
    *("properties", "additionalProperties", "items", "schema"),
    *("content", "headers", "responses", "get", "put", "post", "patch", "delete"),
)
_SMALL_OBJECTS = (
    ({"description"}, {"title", "example", "nullable", "format", "pattern"}),
    ({"summary", "value"}, {"description"}),
    ({"title", "version"}, {"description", "contact", "license", "termsOfService"}),
    ({"lang", "source"}, {"label"}),
)
"""Required and optional members: of a response or schema, an example, `info`, a code sample."""


class Unquoted(str):
    """A YAML scalar without quotation marks, which may be a number, a Boolean or null."""

    __slots__ = ()


class _Target(NamedTuple):
    location: str
    pointer: str


def bundle_openapi(files: FileReader) -> bytes:
    """Return the merged file, or the original if nothing was merged. Raises InvalidDescription."""
    data = files.read(files.root)
    try:
        merged = _OpenApiBundler(files, as_node(parse_document(data, Unquoted))).merge()
        if not files.used:
            return data
        return json.dumps(merged, ensure_ascii=False).encode(errors="replace")
    except RecursionError:
        raise InvalidDescription(
            "the description is nested too deeply, or a part that is no schema refers to itself"
        ) from None


class _OpenApiBundler:
    def __init__(self, files: FileReader, root: Node) -> None:
        self._files = files
        self._budget = StepBudget()
        self._documents: dict[str, Any] = {files.root: root}
        self._section = ("definitions",) if "swagger" in root else ("components", "schemas")
        self._prefix = f"#/{'/'.join(self._section)}/"
        self._names: dict[_Target, str] = {}
        # The members that refer to schemas in other files: object, key and target.
        self._links: deque[tuple[Node, str, _Target]] = deque()

    def merge(self) -> Node:
        root = self._files.root
        merged = schemas = as_node(self._copy(self._documents[root], root, ()))
        for key in self._section:
            schemas[key] = as_node(schemas.get(key))
            schemas = schemas[key]
        # A component that only refers to another file gives its name to that schema.
        aliases = {id(each): name for name, each in schemas.items() if len(as_node(each)) == 1}
        preferred = {target: aliases.get(id(n)) for n, _, target in self._links if id(n) in aliases}
        while self._links:
            node, key, target = self._links.popleft()
            if target not in self._names:
                name = self._names[target] = preferred.get(target) or _choose_name(target, schemas)
                path = (*self._section, name)
                schemas[name] = self._copy(self._get(target), target.location, path)
            node[key] = self._prefix + self._names[target]
        return merged

    def _copy(self, value: Any, base: str, path: tuple[str, ...]) -> Any:
        """Copy a value of the file `base`, which will be at `path` in the merged document."""
        self._budget.spend(1 + len(value) // 20 if isinstance(value, str) else 1)
        if isinstance(value, list):
            return [self._copy(each, base, path) for each in value]
        if not isinstance(value, dict):
            return convert_scalar(value)
        self._budget.spend(sum(map(len, value)) // 20)
        node = {key: self._copy(each, base, (*path, key)) for key, each in value.items()}
        if path[-2:] == ("discriminator", "mapping"):
            for key, name in node.items():
                if base != self._files.root and re.fullmatch(r"[\w-]+", str(name)):
                    node[key] = f"{self._prefix}{name}"
                if re.search(r"[#/]|\.(json|ya?ml)$", str(node[key])):
                    self._link_schema(node, key, base)
        elif "schema" in path or path[:-1][: len(self._section)] == self._section:
            self._link_schema(node, "$ref", base)
        elif target := self._resolve(node, "$ref", base):
            del node["$ref"]
            content = self._copy(self._get(target), target.location, path)
            if isinstance(content, dict):
                content.update(node)
            return content
        elif path[-2:-1] == ("examples",) and not str(node.get("$ref", "#")).startswith("#"):
            del node["$ref"]  # generators need no examples, but fail on a missing file
        return node

    def _link_schema(self, node: Node, key: str, base: str) -> None:
        if target := self._resolve(node, key, base):
            self._links.append((node, key, target))

    def _resolve(self, node: Node, key: str, base: str) -> _Target | None:
        """Return the target of a reference, if it is usable and is not in the first file."""
        reference = node.get(key)
        if not isinstance(reference, str):
            return None
        file, _, pointer = reference.partition("#")
        try:
            target = _Target(self._files.locate(file, base) if file else base, pointer)
            if target.location == self._files.root:
                node[key] = f"#{pointer}"
                return None
            value = self._get(target)
            is_openapi = {"info", "paths"} <= as_node(self._documents[target.location]).keys()
            if value is None or not (is_openapi or self._is_description(value)):
                raise UnusableReference("it is not part of a description; correct the reference")
        except UnusableReference as error:
            self._files.warn(reference, error)
            return None
        self._files.used.add(target.location)
        return target

    def _get(self, target: _Target) -> Any:
        if target.location not in self._documents:
            data = self._files.read(target.location)
            try:
                self._documents[target.location] = parse_document(data, Unquoted)
            except InvalidDescription:  # its message can quote the file
                self._documents[target.location] = None
        return follow_pointer(self._documents[target.location], target.pointer)

    def _is_description(self, value: Any) -> bool:
        """Tell OpenAPI objects, and collections of them, from settings, keys and data."""
        node = as_node(value)
        members = as_list(value) or list(node.values())
        self._budget.spend(1 + len(members))
        if not members:
            return isinstance(value, dict)
        types = as_list(node.get("type")) or [node.get("type")]
        if any(each in _TYPES for each in types) or node.keys() & _KEYWORDS:
            return True
        if node.get("type") in _SECURITY_TYPES and node.keys() & {"scheme", "flows"}:
            return True
        if node.get("in") in ("path", "query", "header", "cookie", "body", "formData"):
            return True
        if any(node.keys() - optional == required for required, optional in _SMALL_OBJECTS):
            return True
        if any(self._is_description(node[key]) for key in _CONTAINERS if node.get(key)):
            return True
        return all(map(self._is_description, members))


def convert_scalar(value: Any) -> Any:
    """Return the JSON value of an `Unquoted` scalar, and any other value as it is."""
    if not isinstance(value, Unquoted):
        return value
    if value in ("", "~"):
        return None
    return json.loads(value.casefold()) if _LITERAL.fullmatch(value) else str(value)


def _choose_name(target: _Target, schemas: Node) -> str:
    written = target.pointer.rpartition("/")[2] or PurePosixPath(target.location).stem
    name = re.sub(r"[^\w.-]", "_", written)
    while name in schemas:
        name = f"{name}_{len(schemas)}"
    return name
