"""The OpenAPI document of the interface, from which clients are generated.

The framework describes routes and models. This module adds and corrects the rest for generators:
the token, one schema of problems for all answers, the form of a query, and integer bounds as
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
    "description": "Which rows: those that fit each condition, or `all`. http-api.md explains it.",
    "additionalProperties": False,
    "properties": {
        "where": {
            "type": "object",
            "description": "By field: a value, or values by operator: =, <, <=, >, >= or in.",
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
        "limit": {"type": "integer", "minimum": 1},
        "offset": {"type": "integer", "minimum": 0},
    },
}

TYPED: dict[tuple[str, str], Schema] = {
    ("ExchangeRequestBody", "query"): QUERY,
    ("ExchangeSummary", "query"): QUERY,
    ("GrantView", "limits"): {"$ref": "#/components/schemas/GrantLimits"},
    ("PendingView", "request"): {"$ref": "#/components/schemas/GrantRequestBody"},
}
"""Schemas of members that the framework describes only as objects of any kind."""

PROBLEMS: dict[int | str, Schema] = {
    status: {
        "description": description,
        "content": {MEDIA_TYPE: {"schema": {"$ref": "#/components/schemas/Problem"}}},
    }
    for status, description in (
        (400, "malformed"),
        (401, "no valid token"),
        (403, "not allowed"),
        (404, "not found"),
        (405, "the address does not take this method; Allow says which it takes"),
        (409, "conflict"),
        (413, "too large"),
        (422, "invalid or refused"),
        (429, "the token has taken its share"),
        (502, "the exchange failed"),
        (503, "busy, or no leader"),
        (504, "outcome not known in time"),
    )
}
"""Error answers that any route may give."""

OPEN = ("/healthz", "/readyz")
"""Routes that need no token."""


_BOUNDS = ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum")


def describe(app: FastAPI) -> Schema:
    """Return the complete OpenAPI document. Does not change the framework's own."""
    described = copy.deepcopy(app.openapi())
    schemas = described["components"]["schemas"]
    schemas["Problem"] = PROBLEM
    for (holder, member), schema in TYPED.items():
        schemas[holder]["properties"][member] = schema
    described["components"]["securitySchemes"] = {
        "token": {
            "type": "http",
            "scheme": "bearer",
            "description": "made with `concordat-node token add`",
        }
    }
    described["security"] = [{"token": []}]
    paths = described["paths"]
    for path in OPEN:
        for operation in paths[path].values():
            operation["security"] = []
    paths["/catalogue"]["get"]["security"] = [{}, {"token": []}]
    _share_wait(described)
    _make_integers(described)
    return described


def _share_wait(described: Schema) -> None:
    """Use one schema for the query `wait` in every route that writes."""
    for operations in described["paths"].values():
        for operation in operations.values():
            for each in operation.get("parameters", ()):
                if each["name"] == "wait":
                    described["components"]["schemas"]["Wait"] = each["schema"] | {"title": "Wait"}
                    each["schema"] = {"$ref": "#/components/schemas/Wait"}


def _make_integers(value: Any) -> None:
    """Write whole bounds as integers: some parsers ignore or misread a float."""
    if isinstance(value, dict):
        for name, part in value.items():
            if name in _BOUNDS and isinstance(part, float) and part.is_integer():
                value[name] = int(part)
            else:
                _make_integers(part)
    elif isinstance(value, list):
        for part in value:
            _make_integers(part)
