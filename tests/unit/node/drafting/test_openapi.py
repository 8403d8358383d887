"""What is proposed from OpenAPI and Swagger, checked against the messages that services send."""

import json
from typing import Any

import pytest
from support.descriptions import PERSON, content, obj, openapi, ref

from contracts.services import Operation, Parameter, SubjectLocator
from node.drafting.services import propose_service
from node.protocols.json import filter_json, find_values

ITEM = {"name": "Ada", "nextOfKin": "SECRET"}
FORM = "application/x-www-form-urlencoded"


def describe(value: Any) -> dict[str, Any]:
    """Return the schema of an example."""
    if isinstance(value, dict):
        return obj(**{name: describe(member) for name, member in value.items()})
    return {"items": describe(value[0])} if isinstance(value, list) else {"type": "string"}


def propose(response: Any, *identifiers: str, path: str = "/a", **node: Any) -> Operation:
    schemas = node.pop("schemas", {})
    data = openapi({path: {"post": {"responses": {"200": response}, **node}}}, schemas=schemas)
    return propose_service(data, identifiers=identifiers).service.operations[0]


def find_persons(operation: Operation, response: Any) -> set[str]:
    paths = [each.expression for each in operation.response_subjects if each.location == "json"]
    return {value for path in paths for value in find_values(response, path)}


def test_swagger_2_is_read() -> None:
    parameters = [
        {"in": "query", "name": "a", "type": "array"},
        {"in": "query", "name": "b", "type": "array", "collectionFormat": "multi"},
        {"in": "query", "name": "c", "type": "array", "collectionFormat": "pipes"},
        {"in": "query", "name": "key", "type": "string"},
        {"in": "formData", "name": "ssns", "type": "array", "items": {"type": "string"}},
        {"in": "formData", "name": "idCard", "type": "file"},
    ]
    base = {"$ref": "#/definitions/Party"}
    post = {"parameters": parameters, "consumes": [FORM], "responses": {"200": {"schema": base}}}
    document = {
        "swagger": "2.0",
        "host": "town.example",
        "basePath": "/v1",
        "securityDefinitions": {"key": {"type": "apiKey", "in": "query", "name": "key"}},
        "parameters": {"party": {"in": "body", "schema": base}},
        "definitions": {
            "Party": obj(kind="string") | {"discriminator": "kind"},
            "Person": {"allOf": [base, obj(ssn="string")]},
        },
        "paths": {"/a": {"post": post, "put": {"parameters": [{"$ref": "#/parameters/party"}]}}},
    }
    proposal = propose_service(json.dumps(document).encode())
    form, body = proposal.service.operations
    assert proposal.url == "https://town.example/v1"
    assert form.parameters == (
        Parameter("a", delimiter=","),
        Parameter("b", repeatable=True),
        Parameter("c", delimiter="|"),
    )
    assert (form.request_types, body.request_types) == ((FORM,), ("application/json",))
    assert form.request_subjects == (SubjectLocator("json", "$.ssns"),)
    assert form.response_subjects == body.request_subjects == (SubjectLocator("json", "$.ssn"),)


PAGES: dict[str, tuple[Any, Any]] = {
    "HAL": ({"_embedded": {"a": [ITEM]}, "page": {"size": 1}}, {"_links": {"next": "2"}}),
    "DRF": ({"count": 2, "results": [ITEM], "totalIncome": "SECRET", "next": "2"}, {}),
    "JSON:API": (
        {"data": [{"attributes": ITEM}], "included": "SECRET", "meta": {"count": 2, "x": "SECRET"}},
        {"links": {"next": "2"}},
    ),
    "Spring": ({"content": [ITEM], "totalPages": 2, "number": 0}, {"last": False}),
    "OData 2": ({"d": {"results": [ITEM], "__next": "2"}}, {}),
    "OData 4": ({"value": [ITEM]}, {"@odata.nextLink": "2", "@odata.count": 2}),
    "FHIR": ({"resourceType": "Bundle", "entry": [{"resource": ITEM}]}, {"link": [{"url": "2"}]}),
    "plain": ({"houses": [ITEM]}, {"next": "2", "nextOfKin": "SECRET"}),
}
"""The declared and the undeclared members of a page."""


@pytest.mark.parametrize("style", PAGES)
def test_page_keeps_its_links_and_only_the_granted_field(style: str) -> None:
    declared, undeclared = PAGES[style]
    operation = propose(content(describe(declared)))
    paths = {each.name: each.path for each in operation.response_fields if each.path != "$"}
    keep = [paths.pop("post_a.name"), *operation.paging_members]
    page = declared | undeclared
    expected = json.loads(
        json.dumps(page), object_pairs_hook=lambda pairs: {k: v for k, v in pairs if v != "SECRET"}
    )
    assert filter_json(page, keep=keep, remove=list(paths.values())).document == expected


@pytest.mark.parametrize("member", ["nextOfKin", "totalIncome", "last", "number"])
def test_record_with_a_list_is_no_page(member: str) -> None:
    operation = propose(content(describe({member: "", "children": [ITEM]})))
    assert operation.paging_members == ()
    assert operation.response_fields[0].path == f"$.{member}"


@pytest.mark.parametrize("media_type", ["application/json", "application/xml"])
def test_document_type_needs_a_named_person_and_nobody_else(media_type: str) -> None:
    def list_types(schema: Any, path: str = "/{ssn}") -> tuple[str, ...]:
        response = {"content": {media_type: {"schema": schema}, "application/pdf": {}}}
        return propose(response, path=path).document_types

    assert list_types(obj(ssn="string")) == ("application/pdf",)
    assert list_types(obj(ssn="string"), "/a") == ()
    assert list_types(PERSON) == list_types({"items": obj(ssn="string")}) == ()


@pytest.mark.parametrize("name", ["code", "id", "identifier", "a.id", "编号", "a_b_c_d_e_f_g"])
def test_given_name_matches_exactly(name: str) -> None:
    record = {name: "1", "postalCode": "2", "caseId": "3", "caseIdentifier": "4", "案件编号": "5"}
    assert find_persons(propose(content(describe(record)), name), record) == {"1"}


def test_given_name_can_have_a_parent_and_a_value() -> None:
    record = {"identifier": "1", "patient": {"identifier": [{"system": "s", "value": "2"}]}}
    assert find_persons(propose(content(describe(record)), "patient.identifier"), record) == {"2"}


def test_general_names_are_never_guessed() -> None:
    schema = describe({"uid": "", "subjectCode": "", "person": {"code": "", "number": ""}})
    operation = propose(content(schema), path="/persons/{id}")
    assert operation.request_subjects == operation.response_subjects == ()


@pytest.mark.parametrize(
    "response",
    [{}, content(None), content(obj(data="object")), content(obj(data=ref("Missing")))],
    ids=["no content", "no schema", "free-form", "broken reference"],
)
def test_given_name_is_sought_without_a_schema_but_only_in_responses(response: Any) -> None:
    operation = propose(response, "card", path="/{card}", requestBody=response)
    assert find_persons(operation, {"data": [{"card": "1", "kin": {"card": "2"}}]}) == {"1", "2"}
    assert operation.request_subjects == (SubjectLocator("path", "card"),)


def test_name_that_the_file_lacks_is_sought_in_every_response() -> None:
    assert find_persons(propose(content(obj(name="string")), "card"), {"card": "1"}) == {"1"}


def test_general_name_counts_if_it_is_described_as_an_identifier() -> None:
    schema = obj(UID={"description": "Aadhaar number"}, id={"description": "ID number"})
    assert find_persons(propose(content(schema)), {"UID": "1", "id": "2"}) == {"1"}


def test_document_alone_is_not_searched() -> None:
    assert propose(content(None, "application/pdf"), "card", path="/{card}").response_subjects == ()


def test_many_persons_are_found_by_name_and_make_a_request_a_search() -> None:
    record = {f"role{number}": {"ssn": str(number)} for number in range(100)}
    operation = propose(content(describe(record)), requestBody=content(describe(record)))
    assert len(find_persons(operation, record)) == 100
    assert operation.request_subjects == ()


def test_free_form_object_and_odata_paging_are_declared() -> None:
    deep = {"in": "query", "name": "filter", "style": "deepObject", "schema": {"type": "object"}}
    operation = propose({}, parameters=[deep, {"in": "query", "name": "$top"}])
    assert {p.name for p in operation.parameters} == {"filter[*]", "$top", "$skip", "$skiptoken"}


@pytest.mark.parametrize("path", ["a", "/a{?b}", "/a?b={b}", "/a#b"])
def test_irregular_path_and_header_do_not_prevent_publication(path: str) -> None:
    operation = propose({"headers": {"Last Modified": {}}}, path=path)
    assert (operation.path, operation.response_headers) == ("/a", ())
