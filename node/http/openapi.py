"""Builds the OpenAPI document from which clients are generated.

FastAPI describes the routes and models. This module adds what client generators need besides: the
security scheme, one shared schema for errors, the schema of a query, and integer bounds as
integers.
"""

import copy
from typing import Any

from fastapi import FastAPI

from node.http.problems import MEDIA_TYPE

Schema = dict[str, Any]

PROBLEM: Schema = {
    "type": "object",
    "description": "The cause of an error and its remedy (RFC 9457). See docs/reference/errors.md.",
    "required": ["type", "title", "status", "detail", "remedy"],
    "properties": {
        "type": {"type": "string"},
        "title": {"type": "string"},
        "status": {"type": "integer"},
        "detail": {"type": "string"},
        "remedy": {"type": "string"},
        "code": {"type": "string"},
    },
}

VALUE: Schema = {"type": ["string", "integer", "boolean"]}

QUERY: Schema = {
    "type": "object",
    "description": "Selects the rows that match every condition, or `all` rows. See http-api.md.",
    "additionalProperties": False,
    "properties": {
        "where": {
            "type": "object",
            "description": (
                "By field name: a value, or a map from operator (=, <, <=, >, >=, in) to value."
            ),
            "additionalProperties": {
                "anyOf": [
                    VALUE,
                    {
                        "type": "object",
                        "additionalProperties": {
                            "anyOf": [VALUE, {"type": "array", "items": VALUE}]
                        },
                    },
                ]
            },
        },
        "all": {"type": "boolean"},
        "since": {
            "type": ["string", "integer"],
            "description": "With `all`: only the rows whose change column is at least this value.",
        },
        "limit": {"type": "integer", "minimum": 1},
    },
}

PROPERTY_OVERRIDES: dict[tuple[str, str], Schema] = {
    ("ExchangeRequestBody", "query"): QUERY,
    ("ExchangeSummary", "query"): QUERY,
    ("GrantView", "limits"): {"$ref": "#/components/schemas/GrantLimits"},
    ("PendingView", "request"): {"$ref": "#/components/schemas/GrantRequestBody"},
}
"""Schemas of properties that FastAPI describes only as arbitrary objects."""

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

PUBLIC_PATHS = ("/healthz", "/readyz")
"""Routes that need no token."""


_BOUNDS = ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum")


def build_openapi(app: FastAPI) -> Schema:
    """Return the complete OpenAPI document, without modifying FastAPI's own copy."""
    document = copy.deepcopy(app.openapi())
    schemas = document["components"]["schemas"]
    schemas["Problem"] = PROBLEM
    for (model, member), schema in PROPERTY_OVERRIDES.items():
        schemas[model]["properties"][member] = schema
    document["components"]["securitySchemes"] = {
        "token": {
            "type": "http",
            "scheme": "bearer",
            "description": "Created with `concordat-node token add`.",
        }
    }
    document["security"] = [{"token": []}]
    paths = document["paths"]
    for path in PUBLIC_PATHS:
        for operation in paths[path].values():
            operation["security"] = []
    paths["/catalogue"]["get"]["security"] = [{}, {"token": []}]
    _deduplicate_wait_schema(document)
    _convert_bounds_to_int(document)
    return document


def _deduplicate_wait_schema(document: Schema) -> None:
    """Make all write routes reference one schema for the `wait` query parameter."""
    for operations in document["paths"].values():
        for operation in operations.values():
            for parameter in operation.get("parameters", ()):
                if parameter["name"] == "wait":
                    document["components"]["schemas"]["Wait"] = parameter["schema"] | {
                        "title": "Wait"
                    }
                    parameter["schema"] = {"$ref": "#/components/schemas/Wait"}


def _convert_bounds_to_int(value: Any) -> None:
    """Convert whole-number bounds to integers, because some parsers ignore or misread floats."""
    if isinstance(value, dict):
        for name, child in value.items():
            if name in _BOUNDS and isinstance(child, float) and child.is_integer():
                value[name] = int(child)
            else:
                _convert_bounds_to_int(child)
    elif isinstance(value, list):
        for child in value:
            _convert_bounds_to_int(child)
