"""Properties of the OpenAPI document that generated clients rely on."""

import asyncio
import json
import re
from collections import Counter
from typing import Any

import httpx2
from support.openapi import APP, OPENAPI_DOCUMENT

from node.web.http.admission import HEALTH_PATHS
from node.web.http.openapi import iter_schemas

OPERATIONS: dict[str, dict[str, Any]] = {
    f"{verb} {path}": operation
    for path, verbs in OPENAPI_DOCUMENT["paths"].items()
    for verb, operation in verbs.items()
}
MODELS: dict[str, dict[str, Any]] = OPENAPI_DOCUMENT["components"]["schemas"]
SCHEMAS = list(iter_schemas(OPENAPI_DOCUMENT))

JAVA_NAMES = """
    ApiClient ApiResponse Boolean Call Class Configuration Double Exception File Gson Integer
    JsonArray JsonElement JsonObject List Locale Long Map Object Objects Pair Record Request
    Response Set String System Type
"""
"""Classes that generated Java code uses, so that a model of the same name may not compile."""


def test_operations_have_short_unique_ids_and_declare_security() -> None:
    ids = Counter(each["operationId"] for each in OPERATIONS.values())
    assert max(ids.values()) == 1 and all(len(each) <= 24 for each in ids)
    assert OPENAPI_DOCUMENT["security"] == [{"token": []}]
    without = [name.split()[1] for name, each in OPERATIONS.items() if each.get("security") == []]
    assert sorted(without) == sorted(HEALTH_PATHS)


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

    assert asyncio.run(allowed("/v1/grants")) == "GET, HEAD, POST"
    assert asyncio.run(allowed("/v1/status")) == "GET, HEAD"


def test_bounds_are_exact_integers() -> None:
    assert "e+" not in json.dumps(OPENAPI_DOCUMENT) and "9223372036854775808" in json.dumps(
        OPENAPI_DOCUMENT
    )


def test_every_schema_reference_resolves() -> None:
    text = json.dumps(OPENAPI_DOCUMENT)
    named = set(re.findall(r'"#/components/schemas/(\w+)"', text))
    assert named and named <= set(OPENAPI_DOCUMENT["components"]["schemas"])


def test_every_integer_declares_its_width() -> None:
    integers = [each for each in SCHEMAS if each.get("type") == "integer"]
    assert len(integers) == json.dumps(OPENAPI_DOCUMENT).count('"type": "integer"')
    narrow = [each for each in integers if each["format"] != "int64"]
    assert narrow == [MODELS["Problem"]["properties"]["status"]]


def test_objects_and_unions_are_named_models() -> None:
    """Generators make one class, with an invented name, for each occurrence of an inline one."""
    inline = [each for each in SCHEMAS if not any(each is model for model in MODELS.values())]
    for schema in inline:
        assert "properties" not in schema, schema
        assert len([each for each in schema.get("anyOf", ()) if each != {"type": "null"}]) < 2
        assert "oneOf" not in schema or "discriminator" in schema, schema


def test_schemas_avoid_keywords_that_generators_mistranslate() -> None:
    for schema in SCHEMAS:
        assert not isinstance(schema.get("type"), list), f"use anyOf: {schema}"
        assert schema.get("additionalProperties") is not False, schema
        assert "prefixItems" not in schema, f"use a model instead of a tuple: {schema}"


def test_nullable_models_are_not_required() -> None:
    grant = MODELS["GrantView"]
    assert {"type": "null"} in grant["properties"]["pending"]["anyOf"]
    assert "pending" not in grant["required"] and "requested" in grant["required"]


def test_names_are_usable_identifiers() -> None:
    """FastAPI adds `-Input` or a module's path to the names of models that would collide."""
    assert [name for name in MODELS if not re.fullmatch("[A-Z][A-Za-z0-9]+", name)] == []
    assert not set(MODELS) & set(JAVA_NAMES.split())
    for name, operation in OPERATIONS.items():
        assert re.fullmatch("[a-z]+(_[a-z]+)*", operation["operationId"]), name
        assert len(operation["tags"]) == 1, f"{name}: the tag names the client's class"


def test_documentation_serves_only_its_own_files() -> None:
    async def get(*paths: str) -> list[httpx2.Response]:
        transport = httpx2.ASGITransport(app=APP)
        async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
            return [await client.get(path) for path in paths]

    page, other = asyncio.run(get("/docs", "/docs/__init__.py"))
    assert other.status_code == 404
    assert not re.search(r"unsafe|\*|http", page.headers["content-security-policy"])
    linked = re.findall(r'(?:src|href)="([^"]+)"', page.text)
    assert linked and not any(url.startswith(("/", "http")) for url in linked)
    assert {response.status_code for response in asyncio.run(get(*linked))} == {200}
