"""A service in the catalogue: publishing it, and requesting and approving its operations."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from support.api_caller import Caller
from support.console_client import console_session
from support.grant_harness import Harness, run
from support.service_operations import MOVE, PERSONS, varied

from contracts.catalogue import Description
from contracts.services import SubjectLocator
from node.web.handlers.serializers import to_jsonable

pytestmark = pytest.mark.slow

TERMS = {"purpose": "dpv:ServiceProvision", "legal_basis": "dpv:LegalObligation"}
REQUEST = {"provider": "registry", "dataset": "persons", **TERMS}


def body(description: Description) -> dict[str, Any]:
    terms = {"name": "persons", "classification": "personal", "sharing": "conditional"}
    return {**terms, **to_jsonable(description)}


async def publish_and_correct(provider: Caller) -> None:
    broken = varied(MOVE, request_subjects=(SubjectLocator("json", "$.["),))
    response = await provider.send("POST", "/v1/datasets", json=body(broken))
    assert response.status_code == 422 and "not a valid JSONPath" in response.text
    wrong = varied(MOVE, request_subjects=(SubjectLocator("json", "$.ssn"),))
    assert (await provider.send("POST", "/v1/datasets", json=body(wrong))).status_code == 201
    response = await provider.send("PUT", "/v1/datasets/persons", json=body(PERSONS))
    assert response.is_success, "a locator can be replaced as long as there is no grant"
    assert (await provider.get("/v1/datasets/registry/persons"))["service"] == body(PERSONS)[
        "service"
    ]


async def request_and_approve_in_console(harness: Harness) -> str:
    form = {
        "description": "moves",
        "purpose": TERMS["purpose"],
        "basis": TERMS["legal_basis"],
        "until": (datetime.now(UTC) + timedelta(days=9)).date().isoformat(),
    }
    async with console_session(harness.consumer, "steward") as visit:
        assert "service with 3 operations" in (await visit("/console/catalogue")).text
        page = (await visit("/console/catalogue/registry/persons")).text
        assert "GET /persons/{id}" in page and "/v1/services/registry/persons" in page
        assert 'name="where"' not in page and 'name="mode"' not in page
        assert 'value="dpv:Consent"' not in page
        response = await visit("/console/catalogue/registry/persons", field=["get", "find"], **form)
    path = response.headers.get("location", response.url.path)
    await harness.provider.node.read_barrier(timeout_s=5.0)
    async with console_session(harness.provider, "steward") as visit:
        page = (await visit(path)).text
        assert '<dd><span class="unverified">Find a person (find), Get a person (get)<' in page
        assert "On the ledger: find, get<" in page
        assert 'name="where"' not in page and 'name="subjects_max"' not in page
        assert "receives whatever these operations return" in page
        assert "1 other operation is withheld." in page
        decision = {"decision": "approve", "version": "1"}
        await visit(path, field=["find"], **decision)
        assert (await visit("/console/publish/persons")).status_code < 500
    return path.rpartition("/")[2]


def test_operations_are_requested_and_approved_like_fields(tmp_path: Path) -> None:
    async def scenario(harness: Harness) -> None:
        provider, consumer = (
            Caller(harness.provider, "steward"),
            Caller(harness.consumer, "steward"),
        )
        await publish_and_correct(provider)
        await harness.consumer.node.read_barrier(timeout_s=5.0)
        grant = await provider.get(f"/v1/grants/{await request_and_approve_in_console(harness)}")
        assert grant["original_request"]["fields"] == ["find", "get"]
        assert (grant["fields"], grant["modes"]) == (["find"], ["call"])

        request = {**REQUEST, "fields": ["get", "move"]}
        grant_id = (await consumer.send("POST", "/v1/grants", json=request)).json()["record_id"]
        await harness.provider.node.read_barrier(timeout_s=5.0)
        await provider.send(
            "POST", f"/v1/grants/{grant_id}/approve?version=1", json={"fields": ["get"]}
        )
        grant = await provider.get(f"/v1/grants/{grant_id}")
        assert (grant["fields"], grant["modes"]) == (["get"], ["call"])

        exchange = {"grant_id": grant_id, "purpose": TERMS["purpose"], "case": "1"}
        await harness.consumer.node.read_barrier(timeout_s=5.0)
        for path, extra in (("/v1/exchanges", {}), ("/v1/exports", {"format": "csv"})):
            response = await consumer.send("POST", path, json=exchange | extra)
            assert response.status_code == 422 and "is a service, not a table" in response.text

    run(tmp_path, scenario)
