"""SOAP clients call a service through two nodes: at its URL, and in X-Road's way."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from io import BytesIO
from pathlib import Path
from typing import Any

import httpx2
import pytest
import uvicorn
import zeep
from lxml import etree
from support import services
from support.node_pair import Pair, run
from support.services import Reply
from support.soap import CLIENT, PROVIDER, SERVICE, WSDL, build_envelope, build_xroad_header
from support.wsdl_service import OfflineTransport, call_with_samples, serve_wsdl

from node.admin.server.app import make_app
from node.gateway.drafting.published_files import derive_file
from node.gateway.drafting.services import propose_service
from node.gateway.protocols.soap import NAMESPACES
from node.web.handlers.context import DepartmentContext

URL, XROAD_URL = "/v1/services/registry/persons", "/cgi-bin/consumer_proxy"
XML = {"Content-Type": "text/xml; charset=utf-8", "SOAPAction": '""'}
XROAD_REQUEST = build_envelope(header=build_xroad_header())
CLIENTS = f'xroad_clients = {{ service-desk = ["{CLIENT}"], tax = ["PLAYGROUND/COM/1/Tax"] }}'


@asynccontextmanager
async def connect(consumer: DepartmentContext) -> AsyncIterator[tuple[str, tuple[str, str]]]:
    """Serve the consumer's API, and provide its URL and an application's HTTP Basic credentials."""
    secret = consumer.tokens.add(name=services.APPLICATION, role="app", expires_at_ms=2**42)
    config = uvicorn.Config(make_app(consumer), lifespan="off", ws="none", log_config=None)
    server = uvicorn.Server(config)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        serving = asyncio.create_task(server.serve([listener]))
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}", ("anybody", secret)
        finally:
            server.should_exit = True
            await serving


def read_fault(response: httpx2.Response) -> tuple[int, str, str]:
    """Return the status, the error code and the fault code of one of the gateway's errors."""
    envelope = etree.fromstring(response.content)
    version = "1.1" if response.headers["content-type"].startswith("text/xml") else "1.2"
    assert envelope[0][0].tag == f"{{{NAMESPACES[version]}}}Fault"  # type: ignore[index]
    return response.status_code, response.headers["concordat-error"], str(next(envelope.itertext()))


async def check_refusals(client: httpx2.AsyncClient) -> None:
    ungranted = build_envelope("<p:storeAttachments/>")
    impostor = build_envelope(header=build_xroad_header(client="PLAYGROUND/COM/1/Tax"))
    stranger = build_envelope(header=build_xroad_header(service="A/B/C/D/personDetails"))
    for url, body, code in [
        (URL, ungranted, "field-not-granted"),
        (URL, build_envelope("<p:other/>"), "unknown-operation"),
        (URL, b"<", "invalid-call"),
        (URL, impostor, "xroad-client-not-allowed"),
        (XROAD_URL, impostor, "xroad-client-not-allowed"),
        (XROAD_URL, stranger, "not-found"),
        (XROAD_URL, build_envelope(), "invalid-call"),
        ("/", b"<", "invalid-call"),
    ]:
        response = await client.post(url, content=body, headers={"Content-Type": "text/xml"})
        assert read_fault(response) == (500, code, f"soap:Client.{code}")
    response = await client.post(
        URL, content=b"<", headers={"Content-Type": "application/soap+xml"}
    )
    assert read_fault(response) == (400, "invalid-call", "soap:Sender")
    response = await client.post(URL, content=XROAD_REQUEST, headers=XML, auth=("a", "wrong"))
    assert read_fault(response)[:2] == (401, "unknown-token")
    assert "Basic" in response.headers["www-authenticate"]


@pytest.mark.slow
def test_soap_calls_pass_unchanged_and_refusals_are_faults(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        await services.publish_service(pair.provider, services.describe_service(SERVICE))
        await services.grant_service(pair.provider, pair.consumer, ["person_details"])
        async with (
            connect(pair.consumer) as (url, auth),
            httpx2.AsyncClient(base_url=url, auth=auth, trust_env=False, timeout=60) as client,
        ):
            await check_refusals(client)
            wsdl = etree.fromstring((await client.get(f"{URL}?wsdl")).content)
            assert wsdl.xpath("//@location") == [url + URL]
            assert service.received == []
            fault = build_envelope("<s:Fault/>")
            for path, status, body in [
                (URL, 200, build_envelope()),
                (XROAD_URL, 500, fault),
                ("/", 200, build_envelope()),
            ]:
                reply = Reply(body, status, {"Content-Type": "text/xml"})
                service.respond = lambda _, reply=reply: reply  # type: ignore[misc]
                response = await client.post(path, content=XROAD_REQUEST, headers=XML)
                assert (response.status_code, response.content) == (status, body)
                assert "concordat-error" not in response.headers
                received = service.received.pop()
                assert (received.target, received.body) == ("/api", XROAD_REQUEST)
                assert received.headers["soapaction"] == '""'
                exchange = await client.get(
                    f"/v1/exchanges/{response.headers['concordat-exchange']}",
                    auth=None,
                    headers={"Authorization": f"Bearer {auth[1]}"},
                )
                assert '"case-1"' in exchange.text and '"EE1"' in exchange.text
            service.respond = lambda _: Reply(b"<html>1235</html>", 200)
            response = await client.post(URL, content=XROAD_REQUEST, headers=XML)
            assert (response.status_code, response.content) == (200, b"<html>1235</html>")

    def configure(folder: Path) -> None:
        service.configure(folder / "registry", settings=CLIENTS)
        (folder / "registry" / "persons.json").write_bytes(WSDL)

    with services.registry_service() as service:
        run(tmp_path, scenario, prepare=configure)


def build_headers(operation: str) -> dict[str, Any]:
    """Return the X-Road headers of a call, as zeep's arguments."""
    names = ("xRoadInstance", "memberClass", "memberCode", "subsystemCode")
    client, provider = (
        dict(zip(names, each.split("/"), strict=True)) for each in (CLIENT, PROVIDER)
    )
    return {
        "client": client | {"objectType": "SUBSYSTEM"},
        "service": provider | {"objectType": "SERVICE", "serviceCode": operation},
        "userId": "EE1",
        "id": "message-1",
        "protocolVersion": "4.0",
    }


def call_every_operation(client: Any, url: str) -> dict[str, tuple[int, str, bytes]]:
    """Return the status, media type and body of each operation's response."""
    (binding,) = client.wsdl.bindings.values()
    proxy = client.create_service(binding.name.text, url)
    responses = {}
    for name, operation in binding.all().items():
        with client.settings(raw_response=True):
            raw = call_with_samples(proxy[name], operation.input, build_headers(name))
        binding.process_reply(client, operation, raw)  # Raises if zeep cannot read the response.
        responses[name] = raw.status_code, raw.headers["Content-Type"], raw.content
    return responses


@pytest.mark.interop
def test_zeep_gets_the_same_responses_directly_and_through_two_nodes(
    tmp_path: Path, external_data: Path
) -> None:
    interfaces = external_data / "data" / "service-interfaces"
    wsdl = interfaces / "ee-registers" / "liiklusregister.wsdl"
    proposal = propose_service(
        wsdl.read_bytes(), identifiers=["isikukood"], subject_kind="local", xroad_id=PROVIDER
    )
    description = proposal.description
    transport = OfflineTransport(interfaces / "xroad-schemas")
    client: Any = zeep.Client(str(wsdl), transport=transport)  # type: ignore[no-untyped-call]
    derived = derive_file(wsdl.read_bytes(), proposal.service.operations, description.subject_field)
    consumer: Any = zeep.Client(BytesIO(derived.data), transport=transport)
    (binding,) = client.wsdl.bindings.values()
    received: list[bytes] = []

    def configure(folder: Path) -> None:
        with (folder / "registry" / "node.toml").open("a", encoding="utf-8") as file:
            file.write(
                '\n[sources.persons]\nkind = "service"\ndataset = "persons"\n'
                f'url = "{service_url}"\ndescription = "{wsdl}"\n{CLIENTS}\n'
            )

    async def scenario(pair: Pair) -> None:
        await services.publish_service(pair.provider, description)
        operations = [field.name for field in description.fields]
        await services.grant_service(pair.provider, pair.consumer, operations)
        async with connect(pair.consumer) as (url, transport.session.auth):
            for path in (URL, XROAD_URL):
                received.clear()
                assert await asyncio.to_thread(call_every_operation, consumer, url + path) == direct
                assert received == requests

    with (
        transport.session,
        serve_wsdl(binding.all(), build_headers("any"), received) as service_url,
    ):
        direct, requests = call_every_operation(client, service_url), list(received)
        assert len(direct) == 60
        assert sum("multipart/related" in each[1] for each in direct.values()) == 2
        run(tmp_path, scenario, prepare=configure, timeout_s=240)
