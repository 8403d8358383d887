"""Reads the operations of an OpenAPI 3.0 or 3.1 description."""

import re
from collections.abc import Iterator, Sequence
from typing import Any, Literal, cast, get_args

from msgspec.structs import replace

from contracts.services import (
    Discriminator,
    Method,
    Operation,
    Parameter,
    ResponseField,
    SubjectLocator,
)
from node.drafting.identifiers import IdentifierMatcher
from node.drafting.interfaces import (
    Interface,
    InvalidDescription,
    OperationDraft,
    SkippedOperation,
    UnsupportedOperation,
)
from node.drafting.json_schemas import (
    Node,
    SchemaReader,
    append_member,
    as_list,
    as_node,
    as_text,
    is_within,
    parse_document,
)
from node.protocols.bodies import get_media_type

_METHODS = ("get", "head", "post", "put", "patch", "delete", "options", "trace")
_DELIMITERS: dict[str, Literal[" ", "|"]] = {"spaceDelimited": " ", "pipeDelimited": "|"}
_UNDECLARED_HEADERS = frozenset(
    {"accept", "authorization", "content-length", "content-type", "cookie", "host", "set-cookie"}
)

Content = list[tuple[str, Any]]
"""The media types of a message, each with its schema."""


def read_openapi(data: bytes, matcher: IdentifierMatcher) -> Interface:
    """Read an OpenAPI description in JSON or YAML. Raises InvalidDescription."""
    document = as_node(parse_document(data))
    if "swagger" in document:
        raise InvalidDescription(
            "the file is a Swagger 2.0 description",
            "Convert it to OpenAPI 3, for example with swagger2openapi.",
        )
    if not re.match(r"3\.[01]\b", as_text(document.get("openapi"))):
        raise InvalidDescription(
            "the file is not an OpenAPI 3.0, OpenAPI 3.1 or WSDL 1.1 description",
            "Ask the service's developers for one of these.",
        )
    return _OpenApiReader(document, matcher).read()


class _OpenApiReader:
    def __init__(self, document: Node, matcher: IdentifierMatcher) -> None:
        self._document = document
        self._matcher = matcher
        self._schemas = SchemaReader(document, matcher)
        schemes = self._schemas.resolve(as_node(document.get("components")).get("securitySchemes"))
        self._credentials = {
            (as_text(scheme.get("in")), as_text(scheme.get("name")).lower())
            for scheme in map(self._schemas.resolve, schemes.values())
        }

    def read(self) -> Interface:
        title = as_text(as_node(self._document.get("info")).get("title"))
        server = as_node(next(iter(as_list(self._document.get("servers"))), None))
        interface = Interface(
            "rest", title, as_text(server.get("url")), warnings=self._schemas.warnings
        )
        for key, value in as_node(self._document.get("paths")).items():
            path, item = as_text(key), self._schemas.resolve(value)
            if not item and "$ref" in as_node(value):
                interface.skipped.append(SkippedOperation(path, "it is described in another file"))
            for method in (each for each in _METHODS if each in item):
                try:
                    interface.operations += self._read_operation(method.upper(), path, item)
                except UnsupportedOperation as error:
                    label = f"{method.upper()} {path}"
                    interface.skipped.append(SkippedOperation(label, str(error)))
        return interface

    def _read_operation(self, method: str, path: str, item: Node) -> Iterator[OperationDraft]:
        if method not in get_args(Method):
            raise UnsupportedOperation(f"the method {method} is not forwarded")
        node = self._schemas.resolve(item[method.lower()])
        name, summary = as_text(node.get("operationId")), as_text(node.get("summary"))
        # FastAPI appends the path and the method to the name of the function.
        name = name.removesuffix(re.sub(r"\W", "_", f"{path} {method.lower()}"))
        responses = {
            status: self._schemas.resolve(response)
            for status, response in self._schemas.resolve(node.get("responses")).items()
        }
        successes = [response for status, response in responses.items() if status[:1] == "2"]
        request = self._read_content([self._schemas.resolve(node.get("requestBody"))])
        response = self._read_content(successes or [responses.get("default", {})])
        headers = [
            h for each in responses.values() for h in self._schemas.resolve(each.get("headers"))
        ]
        operation = Operation(
            name=name or f"{method.lower()} {path}",
            effect="read" if method in ("GET", "HEAD") else "write",
            method=cast("Method", method),
            path=path,
            request_types=tuple(sorted({media_type for media_type, _ in request})),
            response_headers=self._select_headers(headers),
            idempotent=method in ("PUT", "DELETE"),
        )
        declared = as_list(item.get("parameters")) + as_list(node.get("parameters"))
        operation = self._add_parameters(operation, declared)
        for variant in self._split(operation, request, response):
            yield OperationDraft(variant, summary or as_text(node.get("description")))

    def _read_content(self, messages: Sequence[Node]) -> Content:
        return [
            (get_media_type(as_text(media_type)), as_node(media).get("schema"))
            for message in messages
            for media_type, media in self._schemas.resolve(message.get("content")).items()
        ]

    def _select_headers(self, names: Sequence[str]) -> tuple[str, ...]:
        lowercase = {as_text(name).lower() for name in names} - _UNDECLARED_HEADERS
        return tuple(sorted(n for n in lowercase if ("header", n) not in self._credentials))

    def _add_parameters(self, operation: Operation, declared: Sequence[Any]) -> Operation:
        """Add query parameters and headers, and the persons that they and the path name."""
        nodes = {
            (as_text(node.get("in")), as_text(node.get("name"))): node
            for node in map(self._schemas.resolve, declared)
        }
        parameters: dict[str, Parameter] = {}
        for (location, name), node in nodes.items():
            if location == "cookie" and as_text(node.get("required")) == "true":
                raise UnsupportedOperation(f"it needs the cookie {name}, and none is forwarded")
            if location == "query" and name and (location, name.lower()) not in self._credentials:
                parameters |= {each.name: each for each in self._read_parameter(name, node)}
        headers = self._select_headers([name for location, name in nodes if location == "header"])
        subjects = [
            SubjectLocator("path", name)
            for parent, name in re.findall(r"([^/{}]*)/?\{([^{}]+)\}", operation.path)
            if self._matcher.matches(name, parent)
        ]
        subjects += [SubjectLocator("query", n) for n in parameters if self._matcher.matches(n)]
        subjects += [
            SubjectLocator("header", name)
            for location, written in nodes
            if location == "header" and (name := written.lower()) in headers
            if self._matcher.matches(written)
        ]
        return replace(
            operation,
            parameters=tuple(parameters[name] for name in sorted(parameters)),
            headers=headers,
            request_subjects=tuple(subjects),
        )

    def _read_parameter(self, name: str, node: Node) -> list[Parameter]:
        """Return the names under which a query parameter is sent (OpenAPI 3.1 §4.8.12.4)."""
        shape = self._schemas.get_shape([node.get("schema")])
        style = as_text(node.get("style")) or "form"
        is_exploded = (as_text(node.get("explode")) or str(style == "form")).lower() == "true"
        if shape.members and (is_exploded or style == "deepObject"):
            return [
                Parameter(
                    f"{name}[{member}]" if style == "deepObject" else member,
                    repeatable=bool(self._schemas.get_shape(schemas).items),
                )
                for member, schemas in shape.members.items()
            ]
        if not shape.items and "array" not in shape.types:
            return [Parameter(name)]
        if is_exploded:
            return [Parameter(name, repeatable=True)]
        return [Parameter(name, delimiter=_DELIMITERS.get(style, ","))]

    def _split(self, operation: Operation, request: Content, response: Content) -> list[Operation]:
        """Complete an operation. Make it two if only some kinds of its requests name a person."""
        schemas = _select(request, "json")
        member, variants = self._schemas.get_variants(schemas[0] if schemas else None)
        lookups = {v for v, s in variants.items() if self._schemas.find_identifiers([s], v)}
        if not member or operation.request_subjects or lookups in (set(), set(variants)):
            return [self._add_bodies(operation, request, response)]
        operations = []
        for mode, values in (("lookup", lookups), ("search", set(variants) - lookups)):
            discriminator = Discriminator(member, tuple(sorted(values)))
            part = replace(operation, name=f"{operation.name} {mode}", discriminator=discriminator)
            narrowed = (self._narrow(content, discriminator) for content in (request, response))
            operations.append(self._add_bodies(part, *narrowed))
        return operations

    def _narrow(self, content: Content, discriminator: Discriminator) -> Content:
        """Replace each schema that has the discriminator by the variants that it selects."""
        narrowed = []
        for media_type, schema in content:
            member, variants = self._schemas.get_variants(schema)
            if member == discriminator.member and set(discriminator.values) <= set(variants):
                narrowed += [(media_type, variants[value]) for value in discriminator.values]
            else:
                narrowed.append((media_type, schema))
        return narrowed

    def _add_bodies(self, operation: Operation, request: Content, response: Content) -> Operation:
        """Add the response fields, and the persons in both bodies."""
        label = f"{operation.method} {operation.path}"
        if self._schemas.find_identifiers(_select(request, "form"), label):
            self._schemas.warnings.append(f"{label}: persons in form data cannot be located")
        request_subjects = (*operation.request_subjects, *self._locate(request, label))
        subjects = self._locate(response, label)
        main, members = self._schemas.find_main_object(_select(response, "json"))
        fields = [ResponseField(member, append_member(main, member)) for member in members]
        if operation.method == "HEAD" or any(
            not _is_json(media_type) for media_type, _ in response
        ):
            fields = []  # they could not be withheld from a response in the other format
        paths = {field.path for field in fields}
        if request_subjects or any(subject.expression in paths for subject in subjects):
            subjects = [_limit_to_field(subject, fields) for subject in subjects]
        return replace(
            operation,
            request_subjects=request_subjects,
            response_subjects=tuple(subjects),
            response_fields=tuple(fields),
        )

    def _locate(self, content: Content, label: str) -> list[SubjectLocator]:
        in_json = self._schemas.find_identifiers(_select(content, "json"), label)
        in_xml = self._schemas.find_identifiers(_select(content, "xml"), label)
        names = sorted({name for name in in_xml.values() if re.fullmatch(r"[^\W\d][\w.-]*", name)})
        return [
            *(SubjectLocator("json", path) for path in in_json),
            *(SubjectLocator("xml", f"//{name} | //@{name}") for name in names),
        ]


def _is_json(media_type: str) -> bool:
    return media_type.endswith(("/json", "+json", "*/*"))


def _select(content: Content, syntax: Literal["json", "xml", "form"]) -> list[Any]:
    return [s for kind, s in content if (_is_json(kind) if syntax == "json" else syntax in kind)]


def _limit_to_field(subject: SubjectLocator, fields: Sequence[ResponseField]) -> SubjectLocator:
    """Limit a person who appears inside a member of the main object to that member's field."""
    around = (
        field.name
        for field in fields
        if subject.expression != field.path and is_within(subject.expression, field.path)
    )
    return replace(subject, fields=tuple(around))
