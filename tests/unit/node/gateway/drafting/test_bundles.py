"""`bundles`, with the readers and bundlers behind it."""

import json
import os
from pathlib import Path
from typing import Any

import pytest
import zeep
from lxml import etree
from support.descriptions import content, obj, openapi, ref
from support.services import Reply, registry_service

from node.gateway.drafting.bundles import Bundle, load_bundle
from node.gateway.drafting.interfaces import InvalidDescription
from node.gateway.drafting.services import propose_service
from node.gateway.protocols.xml import XmlDocument
from node.gateway.sources.service import DESCRIPTION_BYTES_MAX

XSD = 'xmlns:x="http://www.w3.org/2001/XMLSchema"'
WSDL = 'xmlns="http://schemas.xmlsoap.org/wsdl/" xmlns:s="http://schemas.xmlsoap.org/wsdl/soap/"'

# The prefix t means something else in each file, the imports form a cycle, and address.xsd has
# neither a namespace nor the same default form as the schema that includes it.
TOWN = {
    "town.wsdl": f"""<definitions {WSDL} xmlns:t="urn:ports" xmlns:a="urn:abstract"
      targetNamespace="urn:ports"><import namespace="urn:abstract" location="abstract.wsdl"/>
      <message name="In"/>
      <binding name="B" type="a:P">
        <s:binding style="document" transport="http://schemas.xmlsoap.org/soap/http"/>
        <operation name="move"><s:operation soapAction="move"/>
        <input><s:body use="literal"/></input></operation></binding>
      <service name="Town"><port name="Town" binding="t:B">
        <s:address location="http://town.example/"/></port></service></definitions>""",
    "abstract.wsdl": f"""<definitions {WSDL} {XSD} xmlns:t="urn:abstract" xmlns:m="urn:moves"
      targetNamespace="urn:abstract"><types><x:schema>
        <x:import namespace="urn:moves" schemaLocation="types/moves.xsd"/></x:schema></types>
      <message name="In"><part name="p" element="m:Move"/></message>
      <portType name="P"><operation name="move"><input message="t:In"/></operation></portType>
      </definitions>""",
    "types/moves.xsd": f"""<x:schema {XSD} xmlns:t="urn:moves" xmlns:p="urn:persons"
      targetNamespace="urn:moves" elementFormDefault="qualified">
      <x:include schemaLocation="address.xsd"/>
      <x:import namespace="urn:persons" schemaLocation="../persons.xsd"/>
      <x:element name="Move"><x:complexType><x:sequence><x:element name="who" type="p:Person"/>
        <x:element name="to" type="t:Address"/></x:sequence></x:complexType></x:element>
      </x:schema>""",
    "types/address.xsd": f"""<x:schema {XSD}>
      <x:simpleType name="Street"><x:restriction base="x:string"/></x:simpleType>
      <x:complexType name="Address"><x:sequence><x:element name="street" type="Street"/>
      </x:sequence></x:complexType></x:schema>""",
    "persons.xsd": """<schema xmlns="http://www.w3.org/2001/XMLSchema"
      targetNamespace="urn:persons"><import namespace="urn:moves" schemaLocation="types/moves.xsd"/>
      <complexType name="Person"><sequence><element name="ssn" type="string"/></sequence>
      </complexType></schema>""",
}


def write(folder: Path, files: dict[str, str]) -> str:
    """Create files, and return the path of the first."""
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return str(folder / next(iter(files)))


def importing(*locations: str) -> str:
    links = "".join(f'<x:import namespace="urn:a" schemaLocation="{each}"/>' for each in locations)
    return f"<definitions {WSDL} {XSD}><types><x:schema>{links}</x:schema></types></definitions>"


def referring(reference: str) -> str:
    return openapi({"/a": {"get": {"responses": {"200": content({"$ref": reference})}}}}).decode()


def declaring(name: str, namespace: str = "urn:a") -> str:
    return f'<x:schema {XSD} targetNamespace="{namespace}"><x:element name="{name}"/></x:schema>'


def build_request(wsdl: str) -> bytes:
    client: Any = zeep.Client(wsdl)  # type: ignore[no-untyped-call]
    envelope = client.create_message(client.service, "move", {"ssn": "1"}, {"street": "A"})
    return bytes(etree.tostring(envelope))


def test_client_builds_the_same_request_from_the_merged_wsdl(tmp_path: Path) -> None:
    original = write(tmp_path / "original", TOWN)
    data = load_bundle(original).data
    assert build_request(write(tmp_path, {"one.wsdl": data.decode()})) == build_request(original)
    [operation] = propose_service(data, identifiers=["ssn"]).service.operations
    [locator] = operation.request_subjects
    assert operation.path == "{urn:moves}Move"
    assert XmlDocument(build_request(original)).find_values(locator.expression) == ["1"]


def test_single_file_is_left_as_it_is(tmp_path: Path) -> None:
    bundle = load_bundle(write(tmp_path, {"a.wsdl": importing("missing.xsd")}))
    assert (bundle.data.decode(), bundle.file) == (importing("missing.xsd"), tmp_path / "a.wsdl")
    assert f"save it as {tmp_path}/missing.xsd" in bundle.warnings[0]


def test_link_from_a_parent_folder_allows_references_within_that_folder(tmp_path: Path) -> None:
    file = write(tmp_path, {"wsdl/a": importing("../xsd/a"), "xsd/a": declaring("wanted")})
    (tmp_path / "link").symlink_to(file)
    assert b"wanted" not in load_bundle(file).data
    assert b"wanted" in load_bundle(str(tmp_path / "link")).data


def test_url_stands_for_the_file_with_its_name_and_namespace(tmp_path: Path) -> None:
    files = {
        "a.wsdl": importing("http://example.org/xsd/one.xsd", "http://example.org/two.xsd"),
        "one.xsd": declaring("wanted"),
        "two.xsd": declaring("namesake", "urn:other"),
    }
    data = load_bundle(write(tmp_path, files)).data
    assert b"wanted" in data and b"namesake" not in data


def test_openapi_files_become_one_document_with_named_schemas(tmp_path: Path) -> None:
    files = {
        "api.yaml": """
            openapi: 3.0.3
            paths: {/a: {$ref: paths/a.yaml}}
            components: {schemas: {Resident: {$ref: person.yaml}, Id: {type: integer}}}""",
        "paths/a.yaml": """
            get:
              parameters: [$ref: '../common.yaml#/limit']
              responses: {200: {content: {application/json: {schema: {$ref: ../person.yaml}}}}}""",
        "person.yaml": """
            discriminator: {mapping: {child: child.yaml}}
            properties:
              mother: {$ref: '#'}
              key: {$ref: 'api.yaml#/components/schemas/Id'}
              ssn: {$ref: 'common.yaml#/Id'}""",
        "child.yaml": "allOf: [$ref: person.yaml]",
        "common.yaml": """
            limit: {in: query, name: no, required: true, example: '1'}
            Id: {type: string, maxLength: 9}
            Unused: {type: string}""",
    }
    merged = json.loads(load_bundle(write(tmp_path, files)).data)
    assert merged["paths"]["/a"]["get"] == {
        "parameters": [{"in": "query", "name": "no", "required": True, "example": "1"}],
        "responses": {"200": content(ref("Resident"))},
    }
    assert merged["components"]["schemas"] == {
        "Resident": {
            "discriminator": {"mapping": {"child": "#/components/schemas/child"}},
            "properties": {"mother": ref("Resident"), "key": ref("Id"), "ssn": ref("Id_3")},
        },
        "child": {"allOf": [ref("Resident")]},
        "Id": {"type": "integer"},
        "Id_3": {"type": "string", "maxLength": 9},
    }


@pytest.mark.parametrize(
    "reference",
    [
        *("../outside", "%2e%2e/outside", "..\\outside", "link", "up/outside", "loop", "pipe"),
        *("{}/outside", "file://{}/outside", "http://a/../outside", "http://a/link", "a%00"),
    ],
)
def test_only_regular_files_in_the_folder_are_read(tmp_path: Path, reference: str) -> None:
    folder = tmp_path / "folder"
    folder.mkdir()
    os.mkfifo(folder / "pipe")
    for name, target in {"link": "../outside", "up": "..", "loop": "loop"}.items():
        (folder / name).symlink_to(target)
    for link, schema in (importing, declaring("canary")), (referring, json.dumps(obj(canary={}))):
        files = {"folder/api": link(reference.format(tmp_path)), "outside": schema}
        bundle = load_bundle(write(tmp_path, files))
        assert b"canary" not in bundle.data and len(bundle.warnings) == 1


@pytest.mark.parametrize(
    "text",
    [
        '[sources.a]\npassword = "canary"',
        "-----BEGIN PRIVATE KEY-----\ncanary",
        '{"type": "service_account", "key": "canary"}',
        '{"items": [{"name": "canary"}], "key": {"title": "canary"}}',
        '{"type": "Feature", "properties": {"owner": "canary"}}',
        "key: {password: canary}",
        "<residents><name>canary</name></residents>",
    ],
)
def test_file_that_is_no_description_is_neither_merged_nor_quoted(
    tmp_path: Path, text: str
) -> None:
    for description in importing("secret"), referring("secret"), referring("secret#/key"):
        bundle = load_bundle(write(tmp_path, {"api": description, "secret": text}))
        assert "canary" not in repr(bundle) and len(bundle.warnings) == 1


def test_entities_of_an_imported_schema_are_not_loaded(tmp_path: Path) -> None:
    schema = f'<!DOCTYPE s [<!ENTITY e SYSTEM "{tmp_path}/secret">]>' + declaring("wanted").replace(
        "/>", ">&e;</x:element>"
    )
    files = {"api": importing("a.xsd"), "a.xsd": schema, "secret": "canary"}
    data = load_bundle(write(tmp_path, files)).data
    assert b"wanted" in data and b"canary" not in data


def test_files_are_limited_in_number_size_and_depth(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.gateway.drafting.references.FILES_MAX", 5)
    many = dict.fromkeys("abcde", "")
    large = dict.fromkeys("ab", " " * (DESCRIPTION_BYTES_MAX // 2))
    for files in many, large:
        with pytest.raises(InvalidDescription, match="larger than 8 MiB, or has more"):
            load_bundle(write(tmp_path, {"api": importing(*files)} | files))
    with pytest.raises(InvalidDescription, match="refers to itself"):
        load_bundle(write(tmp_path, {"api": "paths: {$ref: a}", "a": "$ref: '#'"}))


def test_download_follows_imports_and_redirects_only_within_the_origin() -> None:
    with registry_service() as server, registry_service() as other:
        replies = {
            "/api?wsdl": Reply(importing("?xsd=1", f"{server.url}?xsd=2", other.url).encode()),
            "/api?xsd=1": Reply(b"", 302, {"Location": "/moved"}),
            "/api?xsd=2": Reply(b"", 302, {"Location": other.url}),
            "/moved": Reply(declaring("wanted").encode()),
        }
        server.respond = lambda request: replies.get(request.target, Reply(b"", 404))
        bundle = load_bundle(f"{server.url}?wsdl".replace("//", "//user:canary@"))
        with pytest.raises(InvalidDescription, match="returned 404"):
            load_bundle(server.url)
    assert b"wanted" in bundle.data and "canary" not in repr(bundle)
    assert (other.received, len(bundle.warnings)) == ([], 2)
    assert bundle.find_service_url("http://localhost/") == server.url


@pytest.mark.parametrize(
    ("declared", "expected"),
    [
        ("", "https://a.internal"),
        ("/v1/", "https://a.internal/v1"),
        (".", "https://a.internal/docs"),
        ("http://a.internal/v1", "https://a.internal/v1"),
        ("https://test.example/v1", None),
    ],
)
def test_service_url_is_taken_only_on_the_same_server(declared: str, expected: str | None) -> None:
    bundle = Bundle(b"{}", "", (), (), url="https://a.internal/docs/api.json?format=json")
    assert bundle.find_service_url(declared) == expected
