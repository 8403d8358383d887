"""A resident number that staff type into a public text never reaches the ledger."""

import asyncio
from html import unescape
from threading import Event

import msgspec
import pytest
from click.testing import CliRunner
from support.api_caller import Caller
from support.console_client import console_session
from support.node_pair import catch_up, run
from support.table_sharing import describe

from common.typed_numbers import find_numbers
from contracts.catalogue import get_dataset
from contracts.grants import GrantApprove, GrantDecision, get_grant
from ledger.codec import encode
from node.admin.commands import main
from node.admin.dev import _submit
from node.admin.server.audit_log import AuditLog
from node.replication.credentials import public_text
from node.replication.credentials.record_signer import UnsignedRecord
from node.system.threads import in_thread

pytestmark = pytest.mark.slow

NUMBER = "SYN-0101"
REFUSAL = "seems to contain a resident number"
TERMS = {
    "provider": "registry",
    "dataset": "residents",
    "fields": ["name"],
    "purpose": "dpv:ResearchAndDevelopment",
    "legal_basis": "dpv:PublicInterest",
}


async def read_ledger(pair):
    await catch_up(pair)
    auditor = Caller(pair.consumer, "auditor")
    content = (await auditor.send("GET", "/v1/ledger/entries?start=0&count=500")).content
    assert b"residents" in content
    return content


def test_new_text_with_a_number_is_refused(tmp_path):
    async def scenario(pair):
        desk, registry = Caller(pair.consumer, "steward"), Caller(pair.provider, "steward")
        grant = f"/v1/grants/{pair.grant_id.hex()}"
        offer = describe(id_number="text")
        offer["fields"][0]["meaning"] = f"such as {NUMBER}"
        condition = {"field": "name", "operator": "=", "values": [NUMBER]}
        policy = f"// not {NUMBER}\npermit(principal, action, resource);"
        proposal = {"action": {"action": "resume-department", "department": "registry"}}
        for caller, method, path, body in (
            (desk, "POST", "/v1/grants", TERMS | {"description": f"inquiry into {NUMBER}"}),
            (desk, "POST", "/v1/grants?dry_run=true", TERMS | {"legal_reference": "syn 0101"}),
            (desk, "POST", "/v1/grants", TERMS | {"row_filter": [condition]}),
            (registry, "POST", f"{grant}/hold", {"reason": f"{NUMBER} is suing us"}),
            (registry, "POST", "/v1/datasets?skip_source_check=true", offer),
            (registry, "POST", "/v1/policies/residents", {"policy": policy}),
            (
                Caller(pair.provider, "delegate"),
                "POST",
                "/v1/proposals",
                proposal | {"reason": NUMBER},
            ),
            (
                Caller(pair.consumer, "auditor"),
                "GET",
                f"/v1/exchanges?case=A&reason={NUMBER}",
                None,
            ),
        ):
            response = await caller.send(method, path, json=body)
            assert response.status_code == 422 and REFUSAL in response.text, (path, response.text)
            assert "0101" not in response.json()["detail"]

        hold = UnsignedRecord("retention.hold", GrantDecision(pair.grant_id, NUMBER), registry.name)
        signed = pair.provider.signer.build(hold).to_bytes()
        assert REFUSAL in (await registry.send("POST", "/v1/records", content=signed)).text

        async with console_session(pair.provider, "steward") as visit:
            page = await visit(
                f"/console/requests/{pair.grant_id.hex()}", decision="hold", hold=f"for {NUMBER}"
            )
        assert REFUSAL in page.text and f"for {NUMBER}" in unescape(page.text)
        assert b"syn-0101" not in (await read_ledger(pair)).lower()

    run(tmp_path, scenario)


def test_refused_text_can_be_corrected_as_the_error_says(tmp_path):
    async def scenario(pair):
        desk = Caller(pair.consumer, "steward")
        terms = TERMS | {"row_filter": [{"field": "name", "operator": "=", "values": [NUMBER]}]}
        for description, is_accepted in (
            (f"case {NUMBER}", False),
            (f"case nonpersonal:{NUMBER}", True),
        ):
            body = terms | {"description": description}
            headers = {"Idempotency-Key": "same"}
            response = await desk.send("POST", "/v1/grants", json=body, headers=headers)
            assert response.is_success == is_accepted, response.text

    run(tmp_path, scenario)


def test_urgent_records_and_token_names_are_masked(tmp_path):
    async def scenario(pair):
        desk, registry = Caller(pair.consumer, "steward"), Caller(pair.provider, "steward")
        emergency = TERMS | {
            "situation": f"{NUMBER} is missing",
            "limits": {"exchanges_max": 5},
            "valid_for_ms": 3_600_000,
            "legal_basis": "dpv:VitalInterest",
        }
        async with console_session(pair.provider, "steward") as visit:
            url = f"/console/requests/{pair.grant_id.hex()}"
            page = await visit(url, True, decision="revoke", revoke=f"{NUMBER} objects")
        assert "******** objects" in page.text and "resident number is masked" in page.text

        grant = f"/v1/grants/{pair.grant_id.hex()}"
        secret = pair.provider.tokens.add(
            name=f"clerk {NUMBER}", role="steward", expires_at_ms=2**50
        )
        for caller, path, body, headers in (
            (desk, "/v1/emergencies", emergency, {}),
            (
                registry,
                f"{grant}/suspend",
                {"reason": f"{NUMBER} objects"},
                {"Idempotency-Key": "a"},
            ),
            (
                registry,
                f"{grant}/suspend",
                {"reason": f"{NUMBER} objects"},
                {"Idempotency-Key": "a"},
            ),
            (
                registry,
                f"{grant}/revoke",
                {"reason": NUMBER},
                {"Authorization": f"Bearer {secret}"},
            ),
        ):
            response = await caller.send("POST", path, json=body, headers=headers)
            assert response.is_success and "masked" in response.json()["warnings"][-1], (
                response.text
            )
        await AuditLog(pair.provider).flush()
        assert get_grant(pair.provider.node.view(), pair.grant_id).status == "revoked"
        ledger = await read_ledger(pair)
        assert NUMBER.encode() not in ledger
        assert b"******** is missing" in ledger and b"clerk ********" in ledger

    run(tmp_path, scenario)


def test_token_cannot_be_named_after_a_resident(tmp_path):
    run(tmp_path, catch_up)
    command = ["token", "add", "--role", "app", f"--config={tmp_path / 'registry/node.toml'}"]
    for names in ([f"clerk {NUMBER}"], ["clerk", "--application", NUMBER.lower()]):
        assert "looks like a resident number" in CliRunner().invoke(main, command + names).stderr
    assert CliRunner().invoke(main, [*command, "clerk", "--application", "desk"]).exit_code == 0


def test_number_that_a_grant_already_has_does_not_stop_its_renewal(tmp_path):
    async def scenario(pair):
        request = get_grant(pair.provider.node.view(), pair.grant_id).request
        request = msgspec.structs.replace(request, description=f"about {NUMBER}")
        grant_id = await _submit(pair.consumer, "grant.request", request, None)
        await catch_up(pair)
        await _submit(pair.provider, "grant.approve", GrantApprove(grant_id, 1), None)
        desk = Caller(pair.consumer, "steward")
        path = f"/v1/grants/{grant_id.hex()}/amend"
        other = await desk.send("POST", path, json=TERMS | {"description": "about SYN-0102"})
        assert REFUSAL in other.text
        same = await desk.send("POST", path, json=TERMS | {"description": f"about {NUMBER}"})
        assert same.is_success, same.text

    run(tmp_path, scenario)


def test_node_answers_while_it_scans_long_text(tmp_path, monkeypatch):
    """A leader whose event loop scanned a few large descriptions missed its heartbeats."""
    long_text, scanning, resume = "x" * 2_000, Event(), Event()

    def find_slowly(patterns, text):
        if text == long_text:
            scanning.set()
            assert resume.wait(10), "the scan blocks the event loop"
        return find_numbers(patterns, text)

    monkeypatch.setattr(public_text, "find_numbers", find_slowly)

    async def scenario(pair):
        desk, registry = Caller(pair.consumer, "steward"), Caller(pair.provider, "steward")

        async def post(caller, path, **body):
            scanning.clear()
            resume.clear()
            request = asyncio.create_task(caller.send("POST", path, **body))
            assert await in_thread(scanning.wait, 10), path
            assert (await caller.send("GET", "/v1/status")).is_success
            resume.set()
            return await request

        offer = describe(id_number="text", name="text", address="text")
        for field in offer["fields"]:
            field["meaning"] = long_text
        assert (await post(registry, "/v1/datasets?skip_source_check=true", json=offer)).is_success
        await catch_up(pair)

        view = pair.provider.node.view()
        dataset = get_dataset(view, "registry", "people")
        document = encode(view.read_description(dataset))
        change = UnsignedRecord("dataset.change", dataset.offer, registry.name, document=document)
        signed = pair.provider.signer.build(change).to_bytes()
        assert (await post(registry, "/v1/records?dry_run=true", content=signed)).is_success

        # A short record with a number is compared with the long description that it refers to.
        terms = TERMS | {"dataset": "people", "description": NUMBER}
        assert REFUSAL in (await post(desk, "/v1/grants", json=terms)).text

    run(tmp_path, scenario)
