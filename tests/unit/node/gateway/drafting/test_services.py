"""`services`, with the readers of OpenAPI and WSDL behind it."""

from pathlib import Path
from typing import Any

import pytest
from support.descriptions import PATHS, PERSON, PERSONS, content, obj, openapi, ref

from contracts.catalogue import parse_description
from contracts.service_rules import find_invalid_service
from contracts.services import Operation, Parameter, SubjectLocator
from ledger.codec import encode
from node.gateway.drafting.interfaces import InvalidDescription
from node.gateway.drafting.review import apply_review, start_review
from node.gateway.drafting.services import ServiceProposal, propose_service

WSDL = """<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" xmlns:t="urn:t"
  xmlns:s="http://schemas.xmlsoap.org/wsdl/soap12/" xmlns:x="http://www.w3.org/2001/XMLSchema">
<types><x:schema targetNamespace="urn:t"><x:import schemaLocation="file:///etc/passwd"/>
  <x:complexType name="Person"><x:sequence><x:element name="code" type="x:string"/>
    <x:element name="person" type="t:Person"/></x:sequence>
    <x:attribute name="pesel" type="x:string"/></x:complexType>
  <x:element name="Reply"><x:complexType><x:sequence><x:element name="person" type="t:Person"/>
  </x:sequence></x:complexType></x:element>
  <x:element name="Find"><x:complexType><x:all><x:element name="isikukood" type="x:string"/>
  </x:all></x:complexType></x:element></x:schema></types>
<message name="In"><part name="p" element="t:Find"/></message>
<message name="Out"><part name="p" element="t:Reply"/></message>
<message name="Rpc"><part name="ssn" type="x:string"/></message>
<portType name="P">
  <operation name="findPerson"><input message="t:In"/><output message="t:Out"/></operation>
  <operation name="move"><input message="t:Rpc"/></operation>
  <operation name="same"><input message="t:In"/></operation></portType>
<binding name="B" type="t:P"><s:binding style="document"/>
  <operation name="findPerson"><s:operation soapAction="urn:f"/><input><s:body/></input></operation>
  <operation name="move"><s:operation style="rpc"/><input><s:body namespace="urn:r"/></input>
  </operation>
  <operation name="same"><input><s:body/></input></operation></binding></definitions>"""


def propose(data: bytes, **options: Any) -> ServiceProposal:
    """Propose a service, and check that the ledger and the review would accept it unchanged."""
    proposal = propose_service(data, **options)
    assert find_invalid_service(parse_description(encode(proposal.description))) is None
    if proposal.previous is None:
        assert apply_review(proposal, start_review(proposal)) == proposal.description
    return proposal


def propose_one(node: dict[str, Any], *identifiers: str, **components: Any) -> Operation:
    data = openapi({"/a": {"get": node}}, **components)
    [operation] = propose(data, identifiers=identifiers).service.operations
    return operation


def expressions(locators: tuple[SubjectLocator, ...]) -> list[str]:
    return [each.expression for each in locators]


def test_identifier_is_located_in_requests_and_responses() -> None:
    proposal = propose(PERSONS, identifiers=["ssn"])
    person, check = proposal.service.operations
    assert (person.name, person.effect, check.effect) == ("get_person", "read", "write")
    assert proposal.description.subject_field == "ssn"
    assert person.request_subjects == (SubjectLocator("path", "ssn"),)
    assert person.response_subjects == (
        SubjectLocator("json", "$.ssn"),
        SubjectLocator("json", "$.parents[*].ssn"),
    )


def test_parameters_are_named_as_they_are_sent_and_credentials_are_left_out() -> None:
    array, pair = {"type": "array"}, obj(a="string")
    parameters = [
        {"in": "query", "name": "ids", "schema": array},
        {"in": "query", "name": "list", "schema": array, "explode": False},
        {"in": "query", "name": "filter", "schema": pair, "style": "deepObject"},
        {"in": "query", "name": "exploded", "schema": pair},
        {"in": "header", "name": "X-Key"},
        {"in": "header", "name": "X-Aadhaar-Number"},
    ]
    schemes = {"key": {"type": "apiKey", "in": "header", "name": "x-key"}}
    data = openapi({"/a/{x}.json": {"parameters": parameters, "put": {}}}, securitySchemes=schemes)
    [operation] = propose(data, identifiers=["x-aadhaar-number"]).service.operations
    assert operation.parameters == (
        Parameter("a"),
        Parameter("filter[a]"),
        Parameter("ids"),
        Parameter("list", delimiter=","),
    )
    assert (
        list(operation.headers) == expressions(operation.request_subjects) == ["x-aadhaar-number"]
    )
    assert (operation.name, operation.idempotent) == ("put_a_x_json", True)


def test_discriminator_separates_lookups_from_searches() -> None:
    body = {"oneOf": [ref("ById"), ref("ByName")], "discriminator": {"propertyName": "type"}}
    schemas = {"ById": obj(bsn="string"), "ByName": obj(name="string")}
    data = openapi({"/a:search": {"post": {"requestBody": content(body)}}}, schemas=schemas)
    lookup, search = propose(data, identifiers=["bsn"]).service.operations
    assert lookup.discriminator and lookup.discriminator.values == ("ById",)
    assert (expressions(lookup.request_subjects), search.request_subjects) == (["$.bsn"], ())
    assert lookup.effect == search.effect == "write"


def test_recursive_schema_is_entered_twice() -> None:
    schemas = {"P": obj(身份证号="string", mother=ref("P"), loop=ref("L")), "L": ref("L")}
    operation = propose_one({"responses": {"200": content(ref("P"))}}, "身份证号", schemas=schemas)
    assert expressions(operation.response_subjects) == ['$["身份证号"]', '$.mother["身份证号"]']


def test_names_are_made_unique_and_unfit_operations_are_skipped_with_a_reason() -> None:
    paths = {
        "/a/{x}": {"get": {"operationId": "查询"}, "put": {"operationId": "查询"}, "options": {}},
        "/a/{y}": {"get": {}},
        "/b?action=list": {"get": {}},
        "/c": {"$ref": "https://example.org/c.yaml"},
    }
    proposal = propose(openapi(paths))
    assert [each.name for each in proposal.service.operations] == ["operation", "operation_2"]
    assert len(proposal.skipped) == 4 and all(each.reason for each in proposal.skipped)


def test_external_references_are_never_read(tmp_path: Path) -> None:
    (tmp_path / "person.json").write_bytes(openapi({}, schemas={"P": PERSON}))
    schema = {"$ref": f"{tmp_path.as_uri()}/person.json#/components/schemas/P"}
    proposal = propose(openapi({"/a": {"get": {"responses": {"200": content(schema)}}}}))
    assert proposal.description.subject_field is None
    assert "person.json is not in the file" in proposal.warnings[0]


def test_yaml_bombs_and_odd_keys_are_harmless() -> None:
    lines = ["openapi: 3.0.3", "? [a]\n: b", "a0: &a0 {properties: {no: {}, 1: {}, ssn: {}}}"]
    for n in range(1, 40):
        below = f"*a{n - 1} "
        members = f"x: {below}, y: {below}, ssn: {{}}"
        lines.append(f"a{n}: &a{n} {{<<: [{below}, {below}], properties: {{{members}}}}}")
    lines.append("paths: {/a: {get: {responses: {200: {content: {a/json: {schema: *a39 }}}}}}}")
    [operation] = propose("\n".join(lines).encode(), identifiers=["ssn"]).service.operations
    assert expressions(operation.response_subjects)[:3] == ["$.ssn", "$.x.ssn", "$.y.ssn"]


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b'{"swagger": "1.2"}', "Swagger 2.0"),
        (b'<description xmlns="http://www.w3.org/ns/wsdl"/>', "WSDL 2.0"),
        (b'<!DOCTYPE a [<!ENTITY e SYSTEM "file:///etc/passwd">]><a>&e;</a>', "DTD"),
        (b"[" * 100_000, "nested too deeply"),
        (b"a: " + b"[" * 500 + b"]" * 500, "nested too deeply"),
        (b"a: " + b"[" * 100_000, "exceeded maximum nesting depth"),  # LibYAML's own limit
        (b"\xff\x00\x01", "not JSON"),
        (b"", "not an OpenAPI"),
        (b"<a", "not well-formed"),
        (b"{openapi: 3.0.0, paths: [1]}", "no operation"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_hostile_or_unsupported_description_is_refused(data: bytes, message: str) -> None:
    with pytest.raises(InvalidDescription, match=message):
        propose_service(data)


def test_newer_description_keeps_corrections() -> None:
    first = propose(PERSONS, identifiers=["who"])
    paths = {
        "/checks": {"post": PATHS["/checks"]["post"] | {"operationId": "search"}},
        "/new": {"get": {}},
    }
    second = propose(openapi(paths), previous=first.description)
    assert second.service.operations[:2] == first.service.operations
    assert second.description.subject_field == "who"
    assert not start_review(second)["get_new"].publish
    assert "get_person is no longer in the file" in second.warnings[0]


def test_wsdl_with_document_and_rpc_operations() -> None:
    proposal = propose(WSDL.encode(), identifiers=["person.code", "isikukood", "pesel", "ssn"])
    find, move = proposal.service.operations
    assert (find.path, find.soap_action, find.effect) == ("{urn:t}Find", "urn:f", "write")
    assert expressions(find.request_subjects) == ["/Envelope/Body/Find/isikukood"]
    assert expressions(find.response_subjects) == [
        f"/Envelope/Body/Reply/person/{path}"
        for path in ("@pesel", "code", "person/@pesel", "person/code")
    ]
    assert (move.path, expressions(move.request_subjects)) == (
        "{urn:r}move",
        ["/Envelope/Body/*/ssn"],
    )
    assert [each.label for each in proposal.skipped] == ["same"]
    assert "file:///etc/passwd is not in the file" in proposal.warnings[0]


def test_suffix_that_fastapi_generates_is_removed_from_the_name() -> None:
    assert propose_one({"operationId": "list_permits_a_get"}).name == "list_permits"


def test_every_operation_of_the_real_descriptions_fits(external_data: Path) -> None:
    real = external_data / "data/service-interfaces"
    files = [*real.glob("*/*.yaml"), *real.glob("*/*.wsdl")]
    proposals = {file.parent.name: propose(file.read_bytes()) for file in files}
    assert not any(proposal.skipped for proposal in proposals.values())
    data = (real / "nl-brp-personen/openapi.yaml").read_bytes()
    lookup, _ = propose(data, identifiers=["burgerservicenummer"]).service.operations
    assert "$.personen[*].ouders[*].burgerservicenummer" in expressions(lookup.response_subjects)
