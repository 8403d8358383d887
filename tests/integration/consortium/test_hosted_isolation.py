"""Every route, page and stream serves a hosted department without its host's context.

The provider's node hosts the consumer here. `test_hosted_departments.py` has the real procedure.
"""

import asyncio
import inspect
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx2
import pytest
from fastapi import Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.routing import iter_route_contexts
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, run
from support.openapi import APP

from contracts.calendars import DAY_MS
from node.admin.server.app import make_app
from node.roles import ROLES, Role
from node.web.console.app import PAGES
from node.web.console.page_context import PUBLIC
from node.web.handlers.context import DepartmentContext, SharedComponents
from node.web.http import app as api
from node.web.http.admission import XROAD_SOAP_PATH
from node.web.http.routes import events

AUTHENTICATION = ("AdmissionMiddleware._authenticate", "Sessions.")
"""The functions that go through the node's departments to find that of a token or session."""

HOST_PATHS = re.compile("/healthz|/readyz|/my-data.*")
"""Paths that ignore a department's credentials. They serve load balancers and residents."""

INPUTS: dict[str, Any] = {
    "provider": "registry",
    "dataset": "residents",
    "fields": ["name"],
    "purpose": PURPOSE,
    "legal_basis": "dpv:LegalObligation",
    "action": {"action": "suspend-department", "department": "registry"},
    "approves": True,
    "classification": "public",
    "department": "service-desk",
    "format": "csv",
    "holidays": [],
    "name": "residents",
    "policy": "permit(principal, action, resource);",
    "q": "1",
    "sharing": "open",
    "utc_offset": "+08:00",
    "verdict": "justified",
    "weekend": [],
    "x-original-length": "0",
    "x-original-method": "GET",
    "x-original-uri": "/",
    "purposes": [{"name": PURPOSE}],
    "legal_bases": [{"name": "dpv:LegalObligation"}],
    **dict.fromkeys(("key", "holder"), "1" * 64),
    **dict.fromkeys(("signature", "recovery_signature"), "1" * 128),
    **dict.fromkeys(("case", "reason", "title", "situation", "findings", "id_token"), "a test"),
    **dict.fromkeys(("identifier", "userCode", "X-Road-UserId", "Concordat-ID-Token"), "SYN-0001"),
    **dict.fromkeys(("version", "start", "old", "new", "until_ms", "signed_ms"), 1),
    **dict.fromkeys(("identifiers", "numbers"), ("SYN-0001",)),
    "terms": {
        **dict.fromkeys(("consent_id", "grant_id", "blinding"), "1" * 64),
        "grant_version": 1,
        "valid_until_ms": 1,
        "fields": ["name"],
        "purpose": PURPOSE,
        "description": "",
    },
}
"""A valid value for each required parameter and body member of the API."""

BODY_INPUTS: dict[str, dict[str, Any]] = {
    "DatasetBody": {"fields": [{"name": "name", "type": "text", "meaning": "a name"}]},
    "ExchangeRequestBody": {"query": {"all": True}},
}

host_uses: ContextVar[list[str] | None] = ContextVar("host_uses", default=None)


class WatchedContext(DepartmentContext):
    """Records each use by the current request, including its tasks and worker threads."""

    __slots__ = ()

    def __getattribute__(self, name: str) -> Any:
        uses, frame = host_uses.get(), inspect.currentframe()
        if uses is not None and frame is not None and frame.f_back is not None:
            caller = frame.f_back.f_code.co_qualname
            if not caller.startswith((*AUTHENTICATION, "DepartmentContext.")):
                uses.append(f"{caller} reads {name}")
        return super().__getattribute__(name)


@pytest.fixture(autouse=True)
def end_streams_at_the_latest_block(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "_wait_for_block", lambda *_: asyncio.sleep(0, False))


@asynccontextmanager
async def connect_to_host(
    host: DepartmentContext, hosted: DepartmentContext
) -> AsyncIterator[httpx2.AsyncClient]:
    host.hosted_departments = (replace(hosted, shared=host.shared, hosted_config=hosted.config),)
    host.__class__ = WatchedContext
    async with httpx2.AsyncClient(
        transport=httpx2.ASGITransport(make_app(host)),
        base_url="http://node",
        headers={"Sec-Fetch-Site": "same-origin"},
    ) as client:
        yield client


def add_token(department: DepartmentContext, role: Role) -> str:
    return department.tokens.add(name=f"our-{role}", role=role, expires_at_ms=2**50)


async def send_watched(
    client: httpx2.AsyncClient, method: str, url: str, **options: Any
) -> httpx2.Response:
    """Send a request, and assert that the node does not use the host's context for it."""
    uses: list[str] = []
    reset = host_uses.set(uses)
    response = await client.request(method, url, **options)
    host_uses.reset(reset)
    assert not uses or HOST_PATHS.fullmatch(response.url.path), f"{method} {url}: {uses}"
    assert response.status_code != 500 or url == XROAD_SOAP_PATH, f"{method} {url}"
    return response


def fill_path(path: str, pair: Pair) -> str:
    values = {"publisher": "registry", "name": "residents", "department": "service-desk"}
    values |= {"height": "1", "level": "0", "index": "000", "target": "registry/residents"}
    path = path.replace("departments/{name}", "departments/registry")
    return re.sub(r"{(\w+)(:path)?}", lambda name: values.get(name[1], pair.grant_id.hex()), path)


def build_inputs(operation: dict[str, Any], pair: Pair) -> dict[str, Any]:
    """Return the required parameters and body of an OpenAPI operation, as options of a request."""
    values = INPUTS | dict.fromkeys(("grant_id", "concordat-grant"), pair.grant_id.hex())
    values["grants"] = [{"grant_id": pair.grant_id.hex(), "version": 1}]
    values["valid_until_ms"] = pair.consumer.node.ledger_clock.now_ms() + 400 * DAY_MS
    required = [each for each in operation.get("parameters", ()) if each["required"]]
    options = {
        "params": {
            each["name"]: values[each["name"]] for each in required if each["in"] == "query"
        },
        "headers": {
            each["name"]: values[each["name"]] for each in required if each["in"] == "header"
        },
    }
    content = operation.get("requestBody", {}).get("content", {})
    if reference := content.get("application/json", {}).get("schema", {}).get("$ref"):
        model = reference.rpartition("/")[2]
        members = APP.openapi()["components"]["schemas"][model]["required"]
        options["json"] = {name: values[name] for name in members} | BODY_INPUTS.get(model, {})
    return options


@pytest.mark.slow
@pytest.mark.parametrize("is_consumer_hosted", [True, False])
def test_application_gets_only_the_events_of_its_own_department(
    tmp_path: Path, is_consumer_hosted: bool
) -> None:
    async def scenario(pair: Pair) -> None:
        grant_id = await create_grant(pair, applications=("our-app",))
        await catch_up(pair)
        host, hosted = pair.provider, pair.consumer
        if not is_consumer_hosted:
            host, hosted = hosted, host
        async with connect_to_host(host, hosted) as client:
            for department in (hosted, host):  # both have an application of this name
                headers = {"Authorization": f"Bearer {add_token(department, 'app')}"}
                stream = (await client.get("/v1/events", headers=headers)).raise_for_status()
                assert (grant_id.hex() in stream.text) == (department is pair.consumer)

    run(tmp_path, scenario)


def test_objects_that_departments_share_are_known() -> None:
    """Before adding one, make sure that it keeps nothing that depends on the department."""
    assert set(APP.state._state) == {
        *("event_feed", "proof_limiter", "dcat_cache", "openapi_cache", "xroad_index"),
    }
    assert set(SharedComponents.__dataclass_fields__) == {
        *("node", "outgoing", "issuer_keys", "bulkheads", "health", "witness_client"),
        *("usage_stats", "reload_lock", "reload_sources", "admission", "exchange_index"),
        "audit_proof_limiter",
    }


@pytest.mark.slow
def test_no_route_uses_the_context_of_the_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new route fails here until `INPUTS` gets a request past its validation."""
    routes = sorted(
        (method, str(route.path_format))
        for route in iter_route_contexts(APP.routes)
        for method in route.methods or ()
    )
    invalid = []

    async def record_invalid(request: Request, error: RequestValidationError) -> Response:
        invalid.append((request.url.path, error.errors()))
        return Response(status_code=422)

    monkeypatch.setattr(api, "handle_validation_error", record_invalid)

    async def scenario(pair: Pair) -> None:
        secrets = [add_token(pair.consumer, role) for role in ROLES]
        async with connect_to_host(pair.provider, pair.consumer) as client:
            for method, path in routes:
                operation = APP.openapi()["paths"].get(path, {}).get(method.lower(), {})
                options = build_inputs(operation, pair)
                for secret in secrets:
                    options["headers"]["Authorization"] = f"Bearer {secret}"
                    await send_watched(client, method, fill_path(path, pair), **options)

    run(tmp_path, scenario, timeout_s=180)
    assert not invalid, str(invalid)


@pytest.mark.slow
def test_no_page_uses_the_context_of_the_host(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        (await pair.exchange({"id_number": "SYN-0001"})).close()
        served = set()
        async with connect_to_host(pair.provider, pair.consumer) as client:
            for role in ("steward", "delegate", "dpo", "operator"):
                signed_in = await client.post(
                    "/console", data={"secret": add_token(pair.consumer, role)}
                )
                assert signed_in.status_code == 303
                home = await client.get("/console/consortium")
                form = {"csrf_token": re.findall('name="csrf_token" value="(.+?)"', home.text)[0]}
                await send_watched(client, "GET", f"/console/exchanges?grant={pair.grant_id.hex()}")
                for page in sorted(PAGES, key=lambda each: each.path.endswith("/sign-out")):
                    if page.path not in served and (page.roles == PUBLIC or role in page.roles):
                        await send_watched(client, "GET", fill_path(page.path, pair))
                        await send_watched(client, "POST", fill_path(page.path, pair), data=form)
                        served.add(page.path)
        assert served == {page.path for page in PAGES}

    run(tmp_path, scenario, timeout_s=180)
