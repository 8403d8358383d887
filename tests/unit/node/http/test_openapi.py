"""The OpenAPI document: what generated clients need of it."""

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


def test_every_operation_has_a_short_id_of_its_own_and_says_who_may_call() -> None:
    ids = Counter(each["operationId"] for each in OPERATIONS.values())
    assert max(ids.values()) == 1 and all(len(each) <= 24 for each in ids)
    assert OPENAPI_DOCUMENT["security"] == [{"token": []}]
    without = [name.split()[1] for name, each in OPERATIONS.items() if each.get("security") == []]
    assert sorted(without) == sorted(PUBLIC_PATHS)


def test_problems_have_one_schema_and_every_answer_a_content() -> None:
    for name, operation in OPERATIONS.items():
        for status, answer in operation["responses"].items():
            assert answer.get("content"), (name, status)
            problem = answer["content"].get("application/problem+json")
            assert problem in (None, {"schema": {"$ref": "#/components/schemas/Problem"}})
    events = OPERATIONS["get /v1/events"]["responses"]["200"]["content"]
    assert list(events) == ["text/event-stream"]


def test_bodies_that_are_no_json_can_be_sent_as_bytes_by_generated_clients() -> None:
    for name, operation in OPERATIONS.items():
        content = operation.get("requestBody", {}).get("content", {"application/json": {}})
        assert {"application/json", "application/octet-stream"} & set(content), name


def test_an_address_says_which_methods_it_takes() -> None:
    async def allowed(path: str) -> str:
        transport = httpx2.ASGITransport(app=APP)
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
            answer = await client.delete(path)
        assert answer.status_code == 405
        return answer.headers["allow"]

    assert asyncio.run(allowed("/v1/grants")) == "GET, POST"
    assert asyncio.run(allowed("/v1/status")) == "GET"


def test_bounds_are_exact_integers() -> None:
    assert "e+" not in json.dumps(OPENAPI_DOCUMENT) and "9223372036854775808" in json.dumps(
        OPENAPI_DOCUMENT
    )


def test_every_reference_leads_to_a_schema() -> None:
    text = json.dumps(OPENAPI_DOCUMENT)
    named = set(re.findall(r'"#/components/schemas/(\w+)"', text))
    assert named and named <= set(OPENAPI_DOCUMENT["components"]["schemas"])
