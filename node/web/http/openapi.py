"""Builds the OpenAPI document from which clients are generated.

FastAPI describes the routes and models. This module adds what client generators need besides: the
security scheme and the schemas of errors and queries. It then rewrites every schema into the subset
of JSON Schema that generators for statically typed languages translate correctly, so that routes
and models need no annotations for them.
"""

import copy
from collections.abc import Iterator
from typing import Any

from fastapi import FastAPI

from node.web.handlers.problems import MEDIA_TYPE
from node.web.http.admission import HEALTH_PATHS

Schema = dict[str, Any]

PROBLEM: Schema = {
    "type": "object",
    "description": "The cause of an error and its remedy (RFC 9457). See docs/reference/errors.md.",
    "required": ["type", "title", "status", "detail", "remedy"],
    "properties": {
        "type": {"type": "string"},
        "title": {"type": "string"},
        "status": {"type": "integer", "format": "int32"},
        "detail": {"type": "string"},
        "remedy": {"type": "string"},
        "code": {"type": "string"},
    },
}

QUERY: Schema = {
    "type": "object",
    "description": "Selects the rows that match every condition, or `all` rows. See http-api.md.",
    "properties": {
        "where": {
            "type": "object",
            "description": (
                "By field name: a value, or a map from operator (=, <, <=, >, >=, in) to value."
            ),
            "additionalProperties": True,
        },
        "all": {"type": "boolean"},
        "since": {
            "anyOf": [{"type": "string"}, {"type": "integer"}],
            "description": "With `all`: only the rows whose change column is at least this value.",
        },
        "limit": {"type": "integer", "minimum": 1},
    },
}

PROPERTY_MODELS = {
    ("ExchangeRequestBody", "query"): "Query",
    ("GrantView", "limits"): "GrantLimits",
    ("PendingView", "request"): "GrantRequestBody",
}
"""Models of properties that FastAPI describes only as arbitrary objects."""

ERROR_RESPONSES: dict[int | str, Schema] = {
    status: {
        "description": description,
        "content": {MEDIA_TYPE: {"schema": {"$ref": "#/components/schemas/Problem"}}},
    }
    for status, description in (
        (400, "malformed"),
        (401, "no valid token"),
        (403, "not allowed"),
        (404, "not found"),
        (405, "method not allowed; the Allow header lists the supported ones"),
        (409, "conflict"),
        (413, "too large"),
        (422, "invalid or refused"),
        (429, "rate or concurrency limit exceeded"),
        (502, "the exchange failed"),
        (503, "busy, or no leader"),
        (504, "timed out; the outcome is unknown"),
    )
}
"""Error responses that any route may return."""

_BOUNDS = ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum")
_NULL: Schema = {"type": "null"}
_SCALAR_TYPES = ("string", "integer", "number", "boolean")


def build_openapi(app: FastAPI) -> Schema:
    """Return the complete OpenAPI document, without modifying FastAPI's own copy."""
    document = copy.deepcopy(app.openapi())
    schemas = document["components"]["schemas"]
    schemas.update(copy.deepcopy({"Problem": PROBLEM, "Query": QUERY}))
    for (model, member), name in PROPERTY_MODELS.items():
        schemas[model]["properties"][member] = _reference(name)
    document["components"]["securitySchemes"] = {
        "token": {
            "type": "http",
            "scheme": "bearer",
            "description": "Created with `concordat-node token add`.",
        }
    }
    document["security"] = [{"token": []}]
    paths = document["paths"]
    for path in HEALTH_PATHS:
        for operation in paths[path].values():
            operation["security"] = []
    paths["/catalogue"]["get"]["security"] = [{}, {"token": []}]
    _deduplicate_wait_schema(document)
    for schema in list(iter_schemas(document)):
        _describe_integers(schema)
        _name_union(schema, schemas)
        _make_nullable_optional(schema)
        if schema.get("additionalProperties") is False:
            # OpenAPI Generator reads it as true, and its TypeScript clients then send each member
            # under two names. The node refuses unknown members all the same.
            del schema["additionalProperties"]
    return document


def iter_schemas(document: Schema) -> Iterator[Schema]:
    """Yield every schema of an OpenAPI document, each after the schemas nested in it."""
    for schema in document["components"]["schemas"].values():
        yield from _iter_nested(schema)
    for operations in document["paths"].values():
        for operation in operations.values():
            bodies = (operation.get("requestBody", {}), *operation["responses"].values())
            contents = (each for body in bodies for each in body.get("content", {}).values())
            for owner in (*operation.get("parameters", ()), *contents):
                yield from _iter_nested(owner.get("schema"))


def _iter_nested(schema: Schema | bool | None) -> Iterator[Schema]:
    if not isinstance(schema, dict):
        return
    for keyword in ("items", "additionalProperties"):
        yield from _iter_nested(schema.get(keyword))
    for keyword in ("anyOf", "oneOf", "allOf", "prefixItems"):
        for child in schema.get(keyword, ()):
            yield from _iter_nested(child)
    for keyword in ("properties", "patternProperties"):
        for child in schema.get(keyword, {}).values():
            yield from _iter_nested(child)
    yield schema


def _reference(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def _deduplicate_wait_schema(document: Schema) -> None:
    """Make all write routes reference one schema for the `wait` query parameter."""
    for operations in document["paths"].values():
        for operation in operations.values():
            for parameter in operation.get("parameters", ()):
                if parameter["name"] == "wait":
                    document["components"]["schemas"]["Wait"] = parameter["schema"] | {
                        "title": "Wait"
                    }
                    parameter["schema"] = _reference("Wait")


def _describe_integers(schema: Schema) -> None:
    """Declare integers as 64-bit, because generators assume 32 bits, which no timestamp fits."""
    if schema.get("type") != "integer":
        return
    schema.setdefault("format", "int64")
    for bound in _BOUNDS:
        if bound in schema:  # FastAPI makes them floats, which some parsers ignore or misread
            schema[bound] = int(schema[bound])


def _name_union(schema: Schema, schemas: dict[str, Schema]) -> None:
    """Replace an inline union by a reference to a shared one, such as `StringOrInteger`.

    Generators would otherwise emit one class for each occurrence. A union with an array or a map
    among its alternatives becomes "any value", because its Java class would not compile.
    """
    alternatives = [each for each in schema.get("anyOf", ()) if each != _NULL]
    if len(alternatives) < 2:
        return
    is_nullable = _NULL in schema.pop("anyOf")
    schema.pop("title", None)
    members: dict[str, Schema] = {}
    for each in alternatives:
        if "$ref" in each:
            members[each["$ref"].rpartition("/")[2]] = each
        elif each.get("type") in _SCALAR_TYPES:
            shared = {keyword: each[keyword] for keyword in ("type", "format") if keyword in each}
            members[each["type"].title()] = shared
        else:
            return
    if len(members) == 1:  # such as strings of two patterns
        [union] = members.values()
    else:
        name = "Or".join(members)
        schemas[name] = {"anyOf": list(members.values())}
        union = _reference(name)
    schema.update({"anyOf": [union, _NULL]} if is_nullable else union)


def _make_nullable_optional(schema: Schema) -> None:
    """Do not require a model or array that may be null, or Java clients reject the null."""
    for name, member in schema.get("properties", {}).items():
        alternatives = member.get("anyOf", ())
        is_structure = any("$ref" in each or "items" in each for each in alternatives)
        if is_structure and _NULL in alternatives and name in schema.get("required", ()):
            schema["required"].remove(name)
