"""Reads the operations of an OpenAPI 3 or Swagger 2.0 description."""

import re
from collections.abc import Iterator, Sequence
from typing import Any, Literal, cast, get_args

from msgspec.structs import replace

from contracts.services import (
    Discriminator,
    Method,
    Operation,
    Parameter,
    SubjectLocator,
)
from node.gateway.drafting import conventions, swagger
from node.gateway.drafting.identifiers import LOCATORS_MAX, IdentifierMatcher
from node.gateway.drafting.interfaces import (
    Interface,
    InvalidDescription,
    OperationDraft,
    SkippedOperation,
    UnsupportedOperation,
)
from node.gateway.drafting.json_schemas import (
    Node,
    SchemaReader,
    as_list,
    as_node,
    as_text,
    parse_document,
)
from node.gateway.drafting.schema_search import Content, SchemaSearch, select_schemas
from node.gateway.protocols.bodies import get_media_type

METHODS = ("get", "head", "post", "put", "patch", "delete", "options", "trace", "query")
_DELIMITERS: dict[str, Literal[" ", "|"]] = {"spaceDelimited": " ", "pipeDelimited": "|"}
_UNDECLARED_HEADERS = frozenset(
    {"accept", "authorization", "content-length", "content-type", "cookie", "host"}
)
_HEADER_NAME = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")


def read_openapi(data: bytes, matcher: IdentifierMatcher) -> Interface:
    """Read a description in JSON or YAML. Raises InvalidDescription."""
    return _OpenApiReader(parse_openapi(data), matcher).read()


def parse_openapi(data: bytes, unquoted: type[str] = str) -> Node:
    """Like `parse_document`, but raise InvalidDescription unless it is OpenAPI or Swagger."""
    document = as_node(parse_document(data, unquoted))
    if not re.match(r"[23]\b", as_text(document.get("openapi") or document.get("swagger"))):
        raise InvalidDescription(
            "the file is not an OpenAPI 3, Swagger 2.0 or WSDL 1.1 description",
            "Ask the service's developers for one of these.",
        )
    return document


class _OpenApiReader:
    def __init__(self, document: Node, matcher: IdentifierMatcher) -> None:
        self._document = document
        self._is_swagger = not as_text(document.get("openapi")).startswith("3")
        self._matcher = matcher
        self._schemas = SchemaReader(document)
        self._search = SchemaSearch(self._schemas, matcher)
        self._fhir_results: dict[str, Content] = {}  # by the server's path
        components = as_node(document.get("components"))
        schemes = self._schemas.resolve(
            components.get("securitySchemes") or document.get("securityDefinitions")
        )
        self._credentials = {
            (as_text(scheme.get("in")), as_text(scheme.get("name")).lower())
            for scheme in map(self._schemas.resolve, schemes.values())
        }

    def read(self) -> Interface:
        title = as_text(as_node(self._document.get("info")).get("title"))
        url = swagger.get_base_url(self._document) if self._is_swagger else self._get_base_url()
        interface = Interface("rest", title, url, warnings=self._schemas.warnings)
        in_query = sorted(name for where, name in self._credentials if where == "query" and name)
        interface.credential_parameters = tuple(name[:200] for name in in_query[:64])
        for key, value in as_node(self._document.get("paths")).items():
            path, item = normalize_path(as_text(key)), self._schemas.resolve(value)
            if not item and "$ref" in as_node(value):
                interface.skipped.append(SkippedOperation(path, "it is described in another file"))
            for method in (each for each in METHODS if each in item):
                try:
                    interface.operations += self._read_operation(method.upper(), path, item)
                except UnsupportedOperation as error:
                    label = f"{method.upper()} {path}"
                    interface.skipped.append(SkippedOperation(label, str(error)))
        self._add_fhir_paging(interface)
        operations = [draft.operation for draft in interface.operations]
        if metadata := conventions.build_odata_metadata(operations):
            interface.operations.append(OperationDraft(metadata, "The schema of the OData service"))
        return interface

    def _get_base_url(self) -> str:
        """Return the first server's URL, with the defaults of the variables in its path."""
        server = as_node(next(iter(as_list(self._document.get("servers"))), None))
        variables = as_node(server.get("variables"))

        def get_default(match: re.Match[str]) -> str:
            return as_text(as_node(variables.get(match[1])).get("default")) or match[0]

        # A default host is often a public test system, so its variables stay.
        return re.sub(
            r"\A[^/]*//[^/]*|\{([^{}]+)\}", get_default, as_text(server.get("url"))[:2000]
        )

    def _add_fhir_paging(self, interface: Interface) -> None:
        routes = {(each.operation.method, each.operation.path) for each in interface.operations}
        for base, response in self._fhir_results.items():
            if ("GET", base) in routes:
                continue
            operation = self._add_bodies(conventions.build_fhir_paging(base), [], response)
            operation = conventions.complete_fhir_search(operation)
            interface.operations.append(OperationDraft(operation, "Further pages of a search"))
            interface.warnings.append(
                f"GET {base} was added for the next links of HAPI FHIR. It returns pages of any "
                "search; leave it out for other servers"
            )

    def _read_operation(self, method: str, path: str, item: Node) -> Iterator[OperationDraft]:
        if method not in get_args(Method):
            raise UnsupportedOperation(f"the method {method} is not forwarded")
        node = self._schemas.resolve(item[method.lower()])
        declared = as_list(item.get("parameters")) + as_list(node.get("parameters"))
        node = node | {"parameters": declared}
        if self._is_swagger:
            node = swagger.convert_operation(node, self._document, self._schemas)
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
        operation = Operation(
            name=name or f"{method.lower()} {path}",
            effect="read" if method in ("GET", "HEAD") else "write",
            method=cast("Method", method),
            path=path,
            request_types=tuple(sorted({media_type for media_type, _ in request})),
            idempotent=method in ("PUT", "DELETE"),
        )
        operation = self._add_parameters(operation, node["parameters"])
        operation = conventions.add_odata_paging(operation)
        for variant in self._split(operation, request, response):
            completed = self._complete_fhir_search(variant, response)
            title = summary or as_text(node.get("description"))
            if title and (suffix := variant.name.removeprefix(operation.name).strip()):
                title = f"{title} ({suffix})"
            yield OperationDraft(completed, title)

    def _complete_fhir_search(self, operation: Operation, response: Content) -> Operation:
        members = self._schemas.get_shape(select_schemas(response, "json")).members
        base = conventions.find_fhir_base(operation, dict(response), members)
        if base is None:
            return operation
        if "{" not in base:  # `/Patient/{id}/Observation` is a search within a compartment.
            self._fhir_results.setdefault(base, []).extend(response)
        return conventions.complete_fhir_search(operation)

    def _read_content(self, messages: Sequence[Node]) -> Content:
        return [
            (get_media_type(as_text(media_type)), as_node(media).get("schema"))
            for message in messages
            for media_type, media in self._schemas.resolve(message.get("content")).items()
            if get_media_type(as_text(media_type))
        ]

    def _select_headers(self, names: Sequence[str]) -> tuple[str, ...]:
        lowercase = {as_text(name).lower() for name in names} - _UNDECLARED_HEADERS
        valid = filter(_HEADER_NAME.fullmatch, lowercase)
        return tuple(sorted(n for n in valid if ("header", n) not in self._credentials))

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
        is_free_form = style == "deepObject" and (shape.is_open or shape.is_array)
        if is_free_form or (shape.members and (is_exploded or style == "deepObject")):
            members = dict.fromkeys([*shape.members, "*"] if is_free_form else shape.members)
            return [Parameter(f"{name}[{m}]" if style == "deepObject" else m) for m in members]
        if is_exploded or not shape.is_array:
            return [Parameter(name)]
        return [Parameter(name, delimiter=_DELIMITERS.get(style, ","))]

    def _split(self, operation: Operation, request: Content, response: Content) -> list[Operation]:
        """Complete an operation. Make it two if only some kinds of its requests name a person."""
        schemas = select_schemas(request, "json")
        member, variants = self._schemas.get_variants(schemas[0] if schemas else None)
        naming = {v for v, s in variants.items() if self._search.search([s])}
        if not member or operation.request_subjects or naming in (set(), set(variants)):
            return [self._add_bodies(operation, request, response)]
        operations = []
        for suffix, values in (("by id", naming), ("other", set(variants) - naming)):
            discriminator = Discriminator(member, tuple(sorted(values)))
            part = replace(
                operation, name=f"{operation.name} {suffix}", discriminator=discriminator
            )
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
        """Add the locators for both bodies."""
        in_request = [*operation.request_subjects, *self._search.locate(request)]
        in_response = [] if operation.method == "HEAD" else self._search.locate(response)
        if max(len(in_request), len(in_response)) > LOCATORS_MAX:
            self._schemas.warnings.append(f"{operation.name} has too many locators to list all")
        return replace(
            operation,
            request_subjects=tuple(in_request[:LOCATORS_MAX]),
            response_subjects=tuple(in_response[:LOCATORS_MAX]),
        )


def normalize_path(path: str) -> str:
    """Remove what is not sent as a part of the path, as in `/a{?b}`, `/a?b={b}` and `/a#b`."""
    path = re.sub(r"\{[?&][^{}]*\}|#.*", "", path.strip())
    start, _, query = path.partition("?")
    # A constant, as in `?action=list`, selects the operation. It cannot be left out.
    if all(each.endswith("}") for each in query.split("&") if each):
        path = start
    return path if path.startswith("/") else f"/{path}"
