"""Nobody acts under a colleague's name, and the evidence says how the node knows a name."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from fastapi.routing import iter_route_contexts
from support import services, soap
from support.api_caller import Caller
from support.console_client import console_session
from support.node_pair import Pair, run
from support.openapi import APP, OPENAPI_DOCUMENT

from audit.proofs.verify import check_proof
from contracts.grants import GrantDecision
from ledger.records import OFFLINE_ACTOR
from node.replication.credentials.record_signer import UnsignedRecord
from node.roles import ROLES
from node.web.http.admission import HEALTH_PATHS, XROAD_SOAP_PATH

REFUSED = "official-not-allowed"
COMMON = {"dataset": "registry/residents", "case": "A-17"}
LOOKUP = COMMON | {"query": {"where": {"id_number": "SYN-0001"}}}

BODIES = {"/v1/exchanges": LOOKUP, "/v1/exports": COMMON | {"format": "csv"}}
"""A valid body for each route that has the member `actor`."""


def iter_members(schema: Any, seen: set[str]) -> Iterator[str]:
    """Yield the names of a JSON schema's members, at any depth."""
    if isinstance(schema, dict):
        yield from schema.get("properties", ())
        model = schema.get("$ref", "").rpartition("/")[2]
        if model and model not in seen:
            seen.add(model)
            yield from iter_members(OPENAPI_DOCUMENT["components"]["schemas"][model], seen)
        yield from iter_members(list(schema.values()), seen)
    elif isinstance(schema, list):
        for each in schema:
            yield from iter_members(each, seen)


def test_every_input_that_can_name_an_official_is_tested() -> None:
    """A new one must pass through `check_may_state_official`, and be added to `BODIES`."""
    found = set()
    for path, operations in OPENAPI_DOCUMENT["paths"].items():
        for method, operation in operations.items():
            names = {each["name"].lower() for each in operation.get("parameters", ())}
            names -= {"concordat-official", "x-road-userid"}  # tried on every route below
            names.update(iter_members(operation.get("requestBody"), set()))
            pattern = re.compile("actor|official|user.?(id|name)|behalf|author$")
            found |= {(method, path, name) for name in names if pattern.search(name)}
    search_filter = ("get", "/v1/exchanges", "actor")
    assert found == {search_filter, *(("post", path, "actor") for path in BODIES)}


async def check_headers_on_every_route(pair: Pair) -> None:
    steward = Caller(pair.consumer, "steward")
    for route in iter_route_contexts(APP.routes):
        path = re.sub("{.*?}", "1", str(route.path_format))
        if path in HEALTH_PATHS:  # they read no token
            continue
        for method in set(route.methods or ()) - {"HEAD"}:
            for header in ("Concordat-Official", "X-Road-UserId"):
                response = await steward.send(method, path, headers={header: "ann"})
                assert f"{header} states an official" in response.text, (method, path)


async def check_every_role(pair: Pair) -> None:
    allowed = set()
    async with Caller(pair.consumer, "steward").connect() as client:
        for role in ROLES:
            secret = pair.consumer.tokens.add(name=role, role=role, expires_at_ms=2**50)  # type: ignore[arg-type]
            headers = [("Concordat-Official", name) for name in ("", "ann")]
            headers.append(("Authorization", f"Bearer {secret}"))
            if REFUSED not in (await client.get("/v1/exchanges", headers=headers)).text:
                allowed.add(role)
    assert allowed == {"app", "reporter"}


async def check_bodies(pair: Pair) -> None:
    steward = Caller(pair.consumer, "steward")
    for path, body in (*BODIES.items(), ("/v1/exchanges?dry_run=true", LOOKUP)):
        response = await steward.send("POST", path, json=body | {"actor": "ann"})
        assert (response.status_code, response.json().get("code")) == (403, REFUSED), path
    await services.publish_service(pair.provider, services.describe_service(soap.SERVICE))
    await services.grant_service(pair.provider, pair.consumer, ["person_details"])
    envelope = soap.build_envelope(header=soap.build_xroad_header())
    for path in ("/v1/services/registry/persons", XROAD_SOAP_PATH, "/"):
        headers = {"Content-Type": "text/xml"}
        response = await steward.send("POST", path, content=envelope, headers=headers)
        assert response.headers["Concordat-Error"] == REFUSED, path
    assert not pair.receipts()


async def check_signed_records(pair: Pair) -> None:
    steward = Caller(pair.provider, "steward")
    body = GrantDecision(pair.grant_id, "ended")
    for actor in ("ann", steward.name, OFFLINE_ACTOR):
        record = pair.provider.signer.build(UnsignedRecord("grant.revoke", body, actor))
        response = await steward.send("POST", "/v1/records?dry_run=true", content=record.to_bytes())
        assert response.is_success == (actor != "ann"), response.text
        assert (REFUSED in response.text) == (actor == "ann")


async def check_evidence(pair: Pair) -> None:
    steward, auditor = Caller(pair.consumer, "steward"), Caller(pair.consumer, "auditor")
    app = Caller(pair.consumer, "app", application="developer-app")
    async with console_session(pair.consumer, "auditor") as visit:
        for caller, stated, kind, in_proof, on_page in (
            (steward, None, "authenticated", "the node authenticated", "node authenticated"),
            (app, steward.name, "named", "an application named", "did not authenticate"),
            (app, app.name, "named", "an application named", "did not authenticate"),
            (app, None, "application", "named no official", "named no official"),
        ):
            name = stated or caller.name
            response = await caller.send("POST", "/v1/exchanges", json=LOOKUP | {"actor": stated})
            exchange_id = response.json()["exchange_id"]
            summary = await auditor.get(f"/v1/exchanges/{exchange_id}")
            assert (summary["actor_kind"], summary["actor"]) == (kind, name)
            bundle = await caller.send("GET", f"/v1/exchanges/{exchange_id}/bundle")
            verified = check_proof(bundle.content, pair.consumer.node.genesis)
            assert verified.facts["official"] == {"kind": kind, "name": name}
            assert any(in_proof in each and name in each for each in verified.sentences)
            page = await visit("/console/exchange", search=exchange_id)
            assert on_page in page.text and name in page.text


@pytest.mark.slow
def test_only_applications_state_officials_and_the_evidence_says_so(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await check_bodies(pair)
        await check_headers_on_every_route(pair)
        await check_every_role(pair)
        await check_signed_records(pair)
        await check_evidence(pair)

    run(tmp_path, scenario, timeout_s=180)
