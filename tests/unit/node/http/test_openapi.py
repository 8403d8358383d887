"""Properties of the OpenAPI document that generated clients rely on."""

import asyncio
import json
import re
from collections import Counter
from typing import Any

import httpx2
from support.openapi import APP, OPENAPI_DOCUMENT

from node.http.openapi import PUBLIC_PATHS

OPERATIONS: dict[str, dict[str, Any]] = {
    f"{verb} {path}": operation
    for path, verbs in OPENAPI_DOCUMENT["paths"].items()
    for verb, operation in verbs.items()
}


def test_operations_have_short_unique_ids_and_declare_security() -> None:
    ids = Counter(each["operationId"] for each in OPERATIONS.values())
    assert max(ids.values()) == 1 and all(len(each) <= 24 for each in ids)
    assert OPENAPI_DOCUMENT["security"] == [{"token": []}]
    without = [name.split()[1] for name, each in OPERATIONS.items() if each.get("security") == []]
    assert sorted(without) == sorted(PUBLIC_PATHS)


def test_problems_share_one_schema_and_every_response_has_content() -> None:
    for name, operation in OPERATIONS.items():
        for status, response in operation["responses"].items():
            assert response.get("content"), (name, status)
            problem = response["content"].get("application/problem+json")
            assert problem in (None, {"schema": {"$ref": "#/components/schemas/Problem"}})
    events = OPERATIONS["get /v1/events"]["responses"]["200"]["content"]
    assert list(events) == ["text/event-stream"]


def test_non_json_bodies_accept_octet_stream() -> None:
    for name, operation in OPERATIONS.items():
        content = operation.get("requestBody", {}).get("content", {"application/json": {}})
        assert {"application/json", "application/octet-stream"} & set(content), name


def test_method_not_allowed_response_lists_allowed_methods() -> None:
    async def allowed(path: str) -> str:
        transport = httpx2.ASGITransport(app=APP)
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
            response = await client.delete(path)
        assert response.status_code == 405
        return response.headers["allow"]

    assert asyncio.run(allowed("/v1/grants")) == "GET, POST"
    assert asyncio.run(allowed("/v1/status")) == "GET"


def test_bounds_are_exact_integers() -> None:
    assert "e+" not in json.dumps(OPENAPI_DOCUMENT) and "9223372036854775808" in json.dumps(
        OPENAPI_DOCUMENT
    )


def test_every_schema_reference_resolves() -> None:
    text = json.dumps(OPENAPI_DOCUMENT)
    named = set(re.findall(r'"#/components/schemas/(\w+)"', text))
    assert named and named <= set(OPENAPI_DOCUMENT["components"]["schemas"])
