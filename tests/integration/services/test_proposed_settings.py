"""Services that are published with the proposed settings behave as they do when called directly.

The tests share one consortium, and use only public commands and HTTP. Those of OData and FHIR are
marked `interop` only to save time in CI.
"""

import json
import re
import tomllib
import uuid
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import httpx2
import pytest
import tomlkit
from support.service_gateway import APPLICATION_TOKEN, CONSUMER, PROVIDER, Gateway, run_gateway
from support.services import PDF, Received, RegistryService, Reply, registry_service

from integration.services import sample_servers
from integration.services.sample_servers import (
    ADA,
    BEN,
    CLEO,
    array,
    content,
    operation,
    parameter,
    record,
)

_service_numbers = count(1)


class Api:
    """A server, and clients that call it `direct` and `relayed` by two nodes."""

    def __init__(self, gateway: Gateway, server: RegistryService, directory: Path) -> None:
        self.gateway, self.server, self.directory = gateway, server, directory
        self.name = f"api-{next(_service_numbers)}"
        self.url = gateway.get_base_url(self.name)
        self.grant_id = ""
        self.direct = httpx2.Client(base_url=server.url, timeout=60)
        self.relayed = httpx2.Client(base_url=self.url, auth=("", APPLICATION_TOKEN), timeout=60)

    def publish(self, paths: dict[str, Any], *options: str) -> None:
        file = self.directory / f"{uuid.uuid4()}.json"
        info = {"title": "Sample", "version": "1"}
        file.write_text(json.dumps({"openapi": "3.1.0", "info": info, "paths": paths}))
        self.gateway.publish(self.name, file, self.server.url, *options)

    def grant(self) -> None:
        """Use a new grant of all operations."""
        self.grant_id = self.gateway.grant(self.name, self.gateway.list_fields(self.name))
        self.relayed.headers["Concordat-Grant"] = self.grant_id

    def assert_same(self, method: str, target: str, **options: Any) -> None:
        """Assert that a call succeeds both ways, with the same request and the same response."""
        direct = self.direct.request(method, target, **options).raise_for_status()
        relayed = self.relayed.request(method, target, **options)
        assert relayed.content == direct.content.replace(
            self.server.url.encode(), self.url.encode()
        )
        assert relayed.status_code == direct.status_code
        assert relayed.headers["content-type"] == direct.headers["content-type"]
        first, second = self.server.received[-2:]
        assert (second.target, second.body) == (first.target, first.body)

    def list_pages(self, target: str, find_next: Callable[[httpx2.Response], Any]) -> list[Any]:
        """Follow the links from page to page, which must not bypass the nodes."""
        pages = []
        while True:
            response = self.relayed.get(target)
            assert response.is_success and "concordat-receipt" in response.headers, response.text
            pages.append(response.json())
            if not (link := find_next(response)):
                return pages
            target = str(response.url.join(link))

    def count_accesses(self, *persons: str) -> list[int]:
        return [len(self.gateway.list_accesses(person, self.grant_id)) for person in persons]


@pytest.fixture(scope="module")
def gateway(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateway]:
    with run_gateway(tmp_path_factory.mktemp("gateway")) as running:
        yield running


@pytest.fixture
def api(gateway: Gateway, tmp_path: Path) -> Iterator[Api]:
    with registry_service() as server:
        server.respond = lambda _: Reply({"name": "Ada"})
        api = Api(gateway, server, tmp_path)
        with api.direct, api.relayed:
            yield api


@pytest.mark.slow
def test_pdf_that_is_declared_beside_xml_passes_and_is_logged(api: Api) -> None:
    xml = f"<Licence><ssn>{ADA}</ssn></Licence>".encode()
    bodies = {"application/pdf": PDF, "application/xml": xml}

    def negotiate(request: Received) -> Reply:
        media_type = request.headers["accept"]
        return Reply(bodies[media_type], headers={"Content-Type": media_type})

    api.server.respond = negotiate
    licence = content(record("ssn") | {"xml": {"name": "Licence"}}, "application/xml")
    licence |= sample_servers.PDF_CONTENT
    by_path = operation("get_licence", licence, parameter("ssn", "path"))
    by_body = operation("licence", licence, body=record("ssn"))
    api.publish(
        {"/licences/{ssn}": {"get": by_path}, "/licence": {"post": by_body}}, "--identifier=ssn"
    )
    api.grant()
    for media_type in bodies:
        api.assert_same("GET", f"/licences/{ADA}", headers={"Accept": media_type})
        api.assert_same("POST", "/licence", json={"ssn": ADA}, headers={"Accept": media_type})
    assert api.count_accesses(ADA) == [4]


@pytest.mark.slow
def test_undeclared_link_header_leads_to_the_next_page(api: Api) -> None:
    link = {"Content-Type": "application/json", "Link": '<permits?page=2>; rel="next"'}
    replies = {
        "/api/permits": Reply([{"ssn": ADA}], headers=link),
        "/api/permits?page=2": Reply([{"ssn": BEN}]),
    }
    api.server.respond = lambda request: replies[request.target]
    permits = operation("list_permits", content(array(record("ssn"))), parameter("page"))
    api.publish({"/permits": {"get": permits}})
    api.grant()
    pages = api.list_pages("/permits", lambda page: page.links.get("next", {}).get("url"))
    assert pages == [[{"ssn": ADA}], [{"ssn": BEN}]]


@pytest.mark.slow
def test_hal_link_leads_to_the_next_page(api: Api) -> None:
    def find_next(page: httpx2.Response) -> str | None:
        return page.json().get("_links", {}).get("next", {}).get("href")

    api.server.respond = sample_servers.respond_like_hal
    api.publish(sample_servers.HAL_PATHS)
    api.grant()
    pages = api.list_pages("/houses", find_next)
    houses = [house for page in pages for house in page["_embedded"]["houses"]]
    assert [house["ssn"] for house in houses] == [ADA, BEN, CLEO]


@pytest.mark.slow
def test_person_is_found_in_a_schema_beside_the_wsdl(api: Api) -> None:
    headers = {"Content-Type": "text/xml; charset=utf-8"}
    api.server.respond = lambda _: Reply(sample_servers.SOAP_RESPONSE, headers=headers)
    (api.directory / "town.xsd").write_text(sample_servers.XSD)
    (api.directory / "town.wsdl").write_text(sample_servers.WSDL)
    api.gateway.publish(
        api.name, api.directory / "town.wsdl", api.server.url, "--identifier=codiceFiscale"
    )
    api.grant()
    action = {"SOAPAction": '"getResident"'}
    got = api.relayed.post(api.url, content=sample_servers.SOAP_REQUEST, headers=headers | action)
    assert (got.status_code, got.content) == (200, sample_servers.SOAP_RESPONSE)
    assert api.count_accesses(ADA) == [1]


@pytest.mark.slow
def test_spelling_is_kept_by_newer_files_and_declarations_until_it_is_removed(api: Api) -> None:
    def declare(*options: str) -> None:
        api.gateway.run(PROVIDER, "dataset", "declare", api.name, *options)

    resident = operation("get_resident", content(record("name")), parameter("ssn", "path"))
    paths = {"/residents/{ssn}": {"get": resident}}
    api.publish(paths, "--identifier=ssn", "--spelling=######.##")
    api.grant()
    api.publish(paths)
    declare("--operation=*", "--parameter=language")
    assert "######.##" in api.gateway.run(CONSUMER, "dataset", "show", f"{PROVIDER}/{api.name}")
    api.assert_same("GET", "/residents/SYN-01.01")
    declare("--spelling=###### ##")
    api.assert_same("GET", "/residents/SYN-01%2001")
    declare("--spelling=")
    refused = api.relayed.get("/residents/SYN-01%2001")
    assert refused.status_code == 400 and "--spelling" in refused.json()["detail"]
    assert api.count_accesses(ADA) == [2]


@pytest.mark.slow
def test_null_identifier_and_deep_object_pass(api: Api) -> None:
    result = content(record("name"))
    permit = record("company", bsn={"type": ["string", "null"]})
    free_form = {"type": "object", "additionalProperties": {"type": "string"}}
    deep = parameter("filter") | {"style": "deepObject", "explode": True, "schema": free_form}
    api.publish(
        {
            "/permits": {"post": operation("create_permit", result, body=permit)},
            "/houses": {"get": operation("list_houses", result, deep)},
        },
        "--identifier=bsn",
    )
    api.grant()
    api.assert_same("POST", "/permits", json={"company": "Example Ltd", "bsn": None})
    api.assert_same("GET", "/houses?filter%5Bstreet%5D=Sample")


@pytest.mark.slow
def test_parameter_can_be_added_while_a_grant_exists(api: Api) -> None:
    resident = operation("get_resident", content(record("name", "age")), parameter("ssn", "path"))
    api.publish({"/residents/{ssn}": {"get": resident}}, "--identifier=ssn", "--close=*")
    api.grant()
    assert api.relayed.get(f"/residents/{ADA}?language=nl").status_code == 400
    resident["parameters"].append(parameter("language"))
    api.publish({"/residents/{ssn}": {"get": resident}})
    api.assert_same("GET", f"/residents/{ADA}?language=nl")
    assert api.count_accesses(ADA) == [1]


@pytest.mark.slow
def test_identifier_in_another_case_is_logged(api: Api) -> None:
    api.server.respond = lambda _: Reply(PDF, headers={"Content-Type": "application/pdf"})
    certificate = operation("get_certificate", sample_servers.PDF_CONTENT, parameter("ssn", "path"))
    api.publish({"/residents/{ssn}/certificate": {"get": certificate}}, "--identifier=ssn")
    api.grant()
    api.assert_same("GET", f"/residents/{ADA.lower()}/certificate")
    assert api.count_accesses(ADA) == [1]


@pytest.mark.slow
def test_post_is_not_repeated_when_its_response_is_lost(api: Api) -> None:
    visit = operation("countVisit", content(record("name")), body=record("ssn"))
    api.publish({"/visits": {"post": visit}})
    api.grant()
    assert api.relayed.post("/visits", json={"ssn": BEN}).is_success  # opens a connection to reuse

    api.server.respond = lambda _: None
    key = {"Idempotency-Key": str(uuid.uuid4())}
    response = api.relayed.post("/visits", json={"ssn": ADA}, headers=key)
    assert [json.loads(request.body)["ssn"] for request in api.server.received] == [BEN, ADA]
    assert response.headers["concordat-error"] == "write-unknown"


@pytest.fixture
def odata(api: Api) -> Api:
    api.server.respond = sample_servers.respond_like_odata
    api.publish(sample_servers.ODATA_PATHS, "--identifier=Ssn")
    return api


def find_next_link(page: httpx2.Response) -> str | None:
    return page.json().get("@odata.nextLink")


@pytest.mark.interop
def test_odata_lookups_and_searches_pass_and_are_logged(odata: Api) -> None:
    odata.grant()
    odata.assert_same("GET", f"/Persons('{ADA}')?$select=Name")
    odata.assert_same("GET", f"/Persons(%27{ADA}%27)")
    odata.assert_same("GET", f"/Persons?$filter=Ssn eq '{BEN}'&$count=true")
    odata.assert_same("GET", "/Persons", params={"$filter": "District eq 'Old Town'", "$top": 1})
    assert odata.count_accesses(ADA, BEN, CLEO) == [3, 1, 0]


@pytest.mark.interop
def test_odata_next_link_leads_through_the_nodes(odata: Api) -> None:
    odata.grant()
    pages = odata.list_pages("/Persons?$filter=District eq 'Old Town'&$count=true", find_next_link)
    assert [[person["Ssn"] for person in page["value"]] for page in pages] == [[ADA, BEN], [CLEO]]
    assert pages[0]["@odata.count"] == 3


@pytest.mark.slow
def test_refusal_names_the_command_that_declares_a_parameter(api: Api) -> None:
    permits = operation("list_permits", content(array(record("name"))))
    api.publish({"/permits": {"get": permits}}, "--close=*")
    api.grant()
    [command] = re.findall("concordat (.*)", api.relayed.get("/permits?page=2").json()["detail"])
    api.gateway.run(PROVIDER, *command.split())
    api.assert_same("GET", "/permits?page=2")


@pytest.mark.interop
def test_odata_metadata_is_published_although_the_description_lacks_it(odata: Api) -> None:
    odata.grant()
    odata.server.respond = lambda _: Reply(b"<Edmx/>", headers={"Content-Type": "application/xml"})
    odata.assert_same("GET", "/$metadata")


@pytest.fixture
def fhir(api: Api) -> Api:
    """The description has no schema for resources, so the steward adds locators by hand."""
    api.server.respond = sample_servers.respond_like_fhir
    file = api.directory / "review.toml"
    api.publish(sample_servers.FHIR_PATHS, "--identifier=identifier", f"--save-review={file}")
    review = tomllib.loads(file.read_text())
    for decisions in review.values():
        decisions["response"] = ["json $.identifier", "json $.entry[*].resource.identifier"]
    file.write_text(tomlkit.dumps(review))
    api.publish(sample_servers.FHIR_PATHS, f"--review={file}")
    api.grant()
    return api


@pytest.mark.interop
def test_fhir_lookups_and_searches_pass_and_are_logged(fhir: Api) -> None:
    token = f"{sample_servers.FHIR_SYSTEM}|{ADA}"
    fhir.assert_same("GET", "/Patient", params={"identifier": token})
    fhir.assert_same("GET", f"/Patient?identifier={token}&_summary=count")
    fhir.assert_same("GET", f"/Patient?identifier={token},{sample_servers.FHIR_SYSTEM}|{BEN}")
    fhir.assert_same("POST", "/Patient/_search", data={"identifier": token})
    fhir.assert_same("GET", "/Patient?birthdate=ge1992-01-01&birthdate=le1992-12-31")
    fhir.assert_same("GET", "/Patient/3")
    assert fhir.count_accesses(ADA, BEN, CLEO) == [4, 2, 1]


@pytest.mark.interop
def test_fhir_next_link_to_the_base_url_leads_through_the_nodes(fhir: Api) -> None:
    def find_next(page: httpx2.Response) -> str | None:
        return {link["relation"]: link["url"] for link in page.json()["link"]}.get("next")

    pages = fhir.list_pages("/Patient?_count=2", find_next)
    urls = [entry["fullUrl"] for page in pages for entry in page["entry"]]
    assert urls == [f"{fhir.url}/Patient/{number}" for number in (1, 2, 3)]
    assert fhir.count_accesses(ADA, BEN, CLEO) == [1, 1, 1]
