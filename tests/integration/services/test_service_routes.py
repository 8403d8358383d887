"""The routes of service calls, through a real HTTP server and two nodes."""

from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx2
import pytest
from concordat_client import AsyncClient, Problem
from msgspec.structs import replace
from support import services
from support.pair_servers import add_token, bearer
from support.service_pair import ServicePair, run_service_pair
from support.services import PDF, PERSON, Reply

from audit.proofs.verify import check_proof
from contracts.grants import GrantDecision
from node.admin.dev import _submit

pytestmark = pytest.mark.slow

BASE, XROAD_ID = "/v1/services/registry/persons", "EE/GOV/70000001/people/persons"
PERSON_PATH = "/persons/SYN-0007"
DESCRIPTION = services.describe_service(replace(services.SERVICE, xroad_id=XROAD_ID))


def error_of(response: httpx2.Response) -> tuple[int, str | None]:
    return response.status_code, response.headers.get("concordat-error")


async def responses_are_unchanged(harness: ServicePair) -> None:
    headers = httpx2.Headers({"Concordat-Case": "办件-7"}, encoding="utf-8")
    response = await harness.http.get(f"{BASE}{PERSON_PATH}/certificate", headers=headers)
    assert (response.content, response.headers["content-type"]) == (PDF, "application/pdf")
    entry = harness.get_entry(response)
    assert entry.case == "办件-7"
    assert entry.receipt_record == bytes.fromhex(response.headers["concordat-receipt"])
    assert error_of(await harness.http.get(f"{BASE}/persons/SYN-0404")) == (404, None)
    await harness.http.get(f"{BASE}/persons?name=de+Vries%2F%c3%a9")
    assert harness.service.received[-1].target == "/api/persons?name=de+Vries%2F%c3%a9"
    # More values and bytes than the other routes accept.
    large = b'{"id": "SYN-0007", "x": [%s0], "y": "%s"}' % (b"0," * 100_000, b"y" * 2**22)
    await harness.http.post(
        f"{BASE}/queries", content=large, headers={"Content-Type": services.JSON}
    )
    assert harness.service.received[-1].body == large
    for status, content in ((200, b"<script>" * 400_000), (200, b""), (204, b""), (500, b"{}")):
        reply = Reply(content, status, {"Content-Type": "text/html", "Concordat-Error": "busy"})
        harness.service.respond = lambda _, reply=reply: reply  # type: ignore[misc]
        response = await harness.http.get(f"{BASE}{PERSON_PATH}/certificate")
        assert (error_of(response), response.content) == ((status, None), content)
        assert response.headers["content-type"] == "text/html"
        assert response.headers["content-security-policy"].startswith("sandbox;")


async def errors_are_marked_and_never_reach_the_service(harness: ServicePair) -> None:
    other_application = bearer(add_token(harness.pair, "other"))
    other_scope = bearer(add_token(harness.pair, services.APPLICATION, "registry/other"))
    for method, url, headers, expected in (
        ("GET", BASE + PERSON_PATH, {"Authorization": ""}, (401, "no-token")),
        ("GET", BASE + PERSON_PATH, other_application, (403, "grant-required")),
        ("GET", BASE + PERSON_PATH, other_scope, (403, "outside-scope")),
        ("POST", f"{BASE}{PERSON_PATH}/notices", {}, (403, "field-not-granted")),
        ("GET", f"{BASE}{PERSON_PATH}%2Fcertificate", {}, (400, "invalid-call")),
        ("GET", BASE + PERSON_PATH, {"Concordat-Case": "x" * 201}, (400, "invalid-call")),
        ("GET", BASE + PERSON_PATH, {"Concordat-Purpose": "a b"}, (400, "invalid-call")),
        ("GET", f"{BASE}/admin", {}, (404, "unknown-operation")),
        ("GET", f"{BASE}%2Fpersons/SYN-0007", {}, (404, "not-found")),
        ("GET", "/v1/services/registry/%C3%A9", {}, (404, "not-found")),
        ("OPTIONS", BASE + PERSON_PATH, {}, (405, "method-not-allowed")),
    ):
        assert error_of(await harness.http.request(method, url, headers=headers)) == expected, url
    response = await harness.http.post(f"{BASE}/queries", content=bytes(2**24 + 1))
    assert error_of(response) == (413, "body-too-large")
    assert harness.service.received == []


async def password_is_accepted_only_for_calls_and_not_from_web_pages(harness: ServicePair) -> None:
    get, auth = harness.http.get, ("anybody", harness.token)
    assert (await get(BASE + PERSON_PATH, auth=auth)).json() == PERSON
    assert (await get("/v1/grants", auth=auth)).status_code == 401
    for headers in ({"Origin": "https://example.org"}, {"Sec-Fetch-Site": "cross-site"}):
        assert (await get(BASE + PERSON_PATH, auth=auth, headers=headers)).status_code == 401


async def named_grant_overrides_the_choice(harness: ServicePair) -> None:
    pair, url = harness.pair, BASE + PERSON_PATH
    second = await services.grant_service(pair.provider, pair.consumer, ["get_person"])
    assert (await harness.http.get(url)).headers["Concordat-Grant"] == harness.grant_id.hex()
    named = {"Concordat-Grant": second.hex()[:16]}
    assert (await harness.http.get(url, headers=named)).json() == PERSON
    await harness.revoke(second)
    assert (await harness.http.get(url)).json() == PERSON
    assert error_of(await harness.http.get(url, headers=named)) == (403, "grant-revoked")


async def clients_return_the_errors_of_the_service(harness: ServicePair) -> None:
    url = str(harness.http.base_url)
    async with AsyncClient(url, harness.token) as client:
        response = await client.call("registry/persons", "/persons/SYN-0404", case="办件-8")
        assert (response.status_code, harness.get_entry(response).case) == (404, "办件-8")
        with TemporaryDirectory() as directory:
            await client.save_bundle(response, path := Path(directory, "bundle.json"))
            facts = check_proof(path.read_bytes(), harness.pair.consumer.node.genesis).facts
        assert (facts["case"], facts["content"]) == ("办件-8", "matches")
        with pytest.raises(Problem, match="no published operation"):
            await client.call("registry/persons", "/admin")


async def xroad_id_cannot_be_captured(harness: ServicePair) -> None:
    pair, url = harness.pair, f"/r1/{XROAD_ID}{PERSON_PATH}"
    [claimant] = pair.others
    await services.publish_service(claimant, DESCRIPTION)
    await pair.consumer.node.read_barrier(timeout_s=10)
    sent = {"X-Road-Client": "EE/GOV/2/desk", "X-Road-Id": "m-1", "X-Road-UserId": "EE123"}
    response = await harness.http.get(url, headers=sent)
    assert response.json() == PERSON and response.headers["x-road-service"] == XROAD_ID
    assert all(response.headers[name] == value for name, value in sent.items())
    assert (harness.get_entry(response).case, harness.get_entry(response).actor) == ("m-1", "EE123")
    response = await harness.http.get(url, headers={"Authorization": ""})
    assert response.json()["type"] == response.headers["x-road-error"] == "Client.BadRequest"
    await services.grant_service(claimant, pair.consumer)
    await harness.revoke(harness.grant_id)
    assert "same X-Road ID" in (await harness.http.get(url)).json()["message"]
    scoped = bearer(add_token(pair, services.APPLICATION, "registry/persons"))
    response = await harness.http.get(url, headers=scoped)
    assert error_of(response) == (403, "grant-revoked")
    assert response.headers["x-road-error"] == "Server.ServerProxy.AccessDenied"
    grant = partial(services.grant_service, consumer=pair.consumer, applications=("both",))
    own, unused = await grant(pair.provider, description="own"), await grant(claimant)
    await pair.consumer.node.read_barrier(timeout_s=10)
    both = bearer(add_token(pair, "both"))
    response = await harness.http.get(url, headers=both | {"Concordat-Description": "own"})
    assert response.headers["concordat-grant"] == own.hex()
    await _submit(pair.consumer, "grant.withdraw", GrantDecision(unused, "a mistake"), None)
    assert (await harness.http.get(url, headers=both)).headers["concordat-grant"] == own.hex()


async def download_stops_when_its_grant_is_revoked(harness: ServicePair) -> None:
    grant_id = await services.grant_service(harness.pair.provider, harness.pair.consumer)
    harness.service.respond = lambda _: Reply(bytes(32 * 2**20))
    async with harness.http.stream("GET", f"{BASE}{PERSON_PATH}/certificate") as response:
        await harness.revoke(grant_id)
        with pytest.raises(httpx2.TransportError):
            await response.aread()


def test_unmodified_clients_call_a_service(tmp_path: Path) -> None:
    run_service_pair(
        tmp_path,
        responses_are_unchanged,
        errors_are_marked_and_never_reach_the_service,
        password_is_accepted_only_for_calls_and_not_from_web_pages,
        named_grant_overrides_the_choice,
        clients_return_the_errors_of_the_service,
        xroad_id_cannot_be_captured,
        download_stops_when_its_grant_is_revoked,
        description=DESCRIPTION,
        fields=[each.name for each in services.OPERATIONS if each.effect == "read"],
        others=("tourism",),
    )
