"""Applications, token scopes and the right to report, through the HTTP API of real nodes."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx2
import msgspec
import pytest
from concordat_client import AsyncClient
from support.api_caller import Caller
from support.console_client import console_session
from support.grant_harness import Harness, run

from contracts.catalogue import DatasetOffer
from contracts.grants import GrantApprove, get_grant
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.web.http.routes.events import EventFeed, Position

pytestmark = pytest.mark.slow

QUERY = {"where": {"id_number": "SYN-0001"}}
RESIDENTS, REPORTED = "registry/residents", "registry/reported"


@dataclass
class Grants:
    """The IDs of the consumer's grants. The sample grant names the application developer-app."""

    sample: str
    parking: str
    reported: str


async def create_grants(harness: Harness) -> Grants:
    offer = DatasetOffer("reported", "personal", "conditional", True, delivery="external")
    await harness.publish(offer)
    ids = []
    for dataset in ("residents", "reported"):
        request = msgspec.structs.replace(
            harness.sample_request, dataset=dataset, applications=("parking",)
        )
        grant_id = await harness.write(harness.consumer, "grant.request", request)
        await harness.write(harness.provider, "grant.approve", GrantApprove(grant_id, 1))
        ids.append(grant_id.hex())
    await harness.consumer.node.read_barrier(timeout_s=20)
    return Grants(harness.sample_grant_id.hex(), *ids)


async def exchange(harness: Harness, caller: Caller, grant_id: str, **options: Any) -> Any:
    body = {"grant_id": grant_id, "purpose": harness.sample_request.purpose, "case": "F-9"}
    body |= {"query": QUERY, "actor": "inspector-7"}  # type: ignore[dict-item]
    return (await caller.send("POST", "/v1/exchanges", json=body, **options)).json()


async def check_application_uses_only_its_grants(harness: Harness, grants: Grants) -> None:
    parking = Caller(harness.consumer, "app", application="parking")
    for path_options in ({}, {"params": {"dry_run": True}}):
        denied = await exchange(harness, parking, grants.sample, **path_options)
        assert denied["code"] == "application-not-granted"
    # The provider does not rely on the consumer's check.
    purpose = harness.sample_request.purpose
    request = DataRequest(
        harness.sample_grant_id, purpose, "F-9", QUERY, None, "parking", application="parking"
    )
    with pytest.raises(ExchangeRefused) as refused:
        await harness.consumer.consumer.exchange(request, timeout_s=20)
    assert refused.value.code == "application-not-granted"


async def check_application_is_proven_and_shown(harness: Harness, grants: Grants) -> None:
    old, new = (Caller(harness.consumer, "app", application="parking") for _ in range(2))
    genesis = harness.consumer.node.genesis.to_json()
    async with AsyncClient(
        "http://node", old.secret, genesis=genesis, http_factory=old.connect
    ) as client:
        result = await client.exchange(
            grants.parking,
            purpose=harness.sample_request.purpose,
            case="F-9",
            query=QUERY,
            actor="inspector-7",
        )
        assert result.receipt is not None and result.receipt["application"] == "parking"
        await client.prove_receipt(result.receipt_record, result.exchange_id)
    path = f"/v1/exchanges/{result.exchange_id}"
    seen = await Caller(harness.consumer, "auditor").get(path)
    assert (seen["actor"], seen["application"]) == ("inspector-7", "parking")
    # The reason of an access is free text, and an application's access is never logged.
    assert await new.get(f"{path}?reason=free+text") == seen
    records = await Caller(harness.consumer, "auditor").get("/v1/records?limit=500")
    assert "exchanges-shown" in str(records) and "free text" not in str(records)
    other = Caller(harness.consumer, "app", application="developer-app")
    assert await other.status(path) == 404
    assert await other.status(f"/v1/records/{result.receipt_record}") == 404
    async with console_session(harness.consumer, "auditor") as visit:
        page = await visit("/console/exchange", search=result.exchange_id)
    assert "The application parking requested" in page.text


async def check_application_sees_only_its_grants(harness: Harness, grants: Grants) -> None:
    parking = Caller(harness.consumer, "app", application="parking", datasets=(RESIDENTS,))
    listed = (await parking.get("/v1/grants"))["items"]
    assert [(each["grant_id"], each["applications"]) for each in listed] == [
        (grants.parking, ["parking"])
    ]
    for path in (
        *("/v1/grants/{}", "/v1/grants/{}/proof"),
        *("/v1/records/{}", "/v1/records/{}/proof", "/v1/records/{}/inclusion"),
    ):
        statuses = [await parking.status(path.format(each)) for each in vars(grants).values()]
        assert statuses == [404, 200, 404], path
    # Short prefixes would let it enumerate the IDs of hidden grants.
    assert await parking.status(f"/v1/grants/{grants.sample[:4]}") == 422
    assert await parking.status(f"/v1/grants/{grants.parking[:16]}") == 200
    namesake = Caller(harness.provider, "app", application="parking")
    assert (await namesake.get("/v1/grants"))["items"] == []
    token = harness.consumer.tokens.find(parking.secret)
    assert token is not None
    feed = EventFeed(harness.consumer.node)
    batch = await feed.read(Position(1, 0), None, token, harness.consumer.name)
    events = [json.loads(line[6:]) for line in batch.text.splitlines() if line[:6] == "data: "]
    kinds = {event["kind"] for event in events} - {"exchange.acknowledgements"}
    assert kinds == {"grant.request", "grant.approve", "exchange.receipts"}
    assert grants.sample not in batch.text and grants.reported not in batch.text


async def check_scope_binds_staff(harness: Harness, grants: Grants) -> None:
    steward = Caller(harness.provider, "steward", datasets=(REPORTED,))
    reason = {"reason": "a test"}
    for path in (
        f"/v1/grants/{grants.sample}/revoke",
        "/v1/datasets/residents/withdraw",
        "/v1/policies/residents/withdraw",
    ):
        refused = await steward.send("POST", path, json=reason)
        assert refused.json()["type"].endswith("outside-scope"), path
    path = f"/v1/grants/{grants.reported}/revoke?dry_run=true"
    assert (await steward.send("POST", path, json=reason)).json()["allowed"]
    for path in ("/v1/grants", "/v1/records?limit=500", "/v1/datasets"):
        text = json.dumps(await steward.get(path))
        assert "reported" in text and "residents" not in text and grants.parking not in text, path
    assert (await steward.send("GET", "/v1/openings")).content == b""
    for path in (
        *("/v1/ledger/entries", "/v1/ledger/statements", "/tile/entries/000.p/1"),
        *("/v1/usage/timeseries", "/v1/sources/residents", f"/v1/datasets/{RESIDENTS}"),
    ):
        assert await steward.status(path) == 403, path
    for caller in (steward, Caller(harness.provider, "app")):
        async with caller.connect() as client:
            headers = {"Sec-Fetch-Site": "same-origin"}
            page = await client.post("/console", data={"secret": caller.secret}, headers=headers)
        assert "work only with the API" in page.text and not page.cookies


async def check_only_reporters_report(harness: Harness, grants: Grants) -> None:
    async def report(caller: Caller, grant_id: str) -> httpx2.Response:
        entry = {"grant_id": grant_id, "subjects": ["SYN-0001"]}
        return await caller.send(
            "POST",
            "/v1/reports",
            content=json.dumps(entry | {"rows": 10**6, "size_bytes": 10**9}),
            headers={"Content-Type": "application/x-ndjson"},
        )

    for role in ("app", "steward"):
        assert (await report(Caller(harness.provider, role), grants.reported)).status_code == 403
    reporter = Caller(harness.provider, "reporter")
    elsewhere = Caller(harness.provider, "reporter", datasets=(RESIDENTS,))
    for caller, grant_id, code in (
        (reporter, grants.sample, "delivered-by-nodes"),
        (elsewhere, grants.reported, "outside-scope"),
    ):
        result = (await report(caller, grant_id)).json()
        assert [each["code"] for each in result["refusals"]] == [code]
        grant = get_grant(harness.provider.node.view(), bytes.fromhex(grant_id))
        assert grant is not None and grant.exchanges == 0
    assert (await report(reporter, grants.reported)).json()["accepted"] == 1


async def check_applications_change_by_amendment(harness: Harness, grants: Grants) -> None:
    steward = Caller(harness.consumer, "steward")
    permits = Caller(harness.consumer, "app", application="permits")
    path = f"/v1/grants/{grants.parking}"
    current = await steward.get(path)
    body = {name: current[name] for name in ("provider", "dataset", "fields", "purpose")}
    body["legal_basis"] = current["legal_basis"]
    for version, change, expected in (
        (2, {}, ["parking"]),
        (3, {"applications": ["permits"]}, ["permits"]),
    ):
        assert (await steward.send("POST", f"{path}/amend", json=body | change)).is_success
        denied = await exchange(harness, permits, grants.parking)
        assert denied["code"] == "application-not-granted"
        await harness.provider.node.read_barrier(timeout_s=20)
        async with console_session(harness.provider, "steward") as visit:
            page = await visit(f"/console/requests/{grants.parking}")
        harness.provider.tokens.revoke("ann")
        assert f"the application {expected[0]}," in page.text
        assert ("Until now: the application parking," in page.text) == bool(change)
        approval = GrantApprove(bytes.fromhex(grants.parking), version)
        await harness.write(harness.provider, "grant.approve", approval)
        assert (await steward.get(f"{path}?consistent=true"))["applications"] == expected
    assert len((await exchange(harness, permits, grants.parking))["rows"]) == 1


def test_tokens_have_least_privilege(tmp_path: Path) -> None:
    """The checks share one consortium, because starting it takes longer than they do."""

    async def scenario(harness: Harness) -> None:
        grants = await create_grants(harness)
        await check_application_uses_only_its_grants(harness, grants)
        await check_application_is_proven_and_shown(harness, grants)
        await check_application_sees_only_its_grants(harness, grants)
        await check_scope_binds_staff(harness, grants)
        await check_only_reporters_report(harness, grants)
        await check_applications_change_by_amendment(harness, grants)

    run(tmp_path, scenario)
