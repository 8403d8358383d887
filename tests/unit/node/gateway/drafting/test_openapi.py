"""What is proposed from OpenAPI and Swagger, checked against the messages that services send."""

import json
from typing import Any

import pytest
from support.descriptions import PERSON, content, obj, openapi, ref

from contracts.services import Operation, Parameter, SubjectLocator
from node.gateway.drafting.interfaces import InvalidDescription
from node.gateway.drafting.path_search import PATHS_MAX
from node.gateway.drafting.services import propose_service
from node.gateway.protocols.json import find_values
from node.gateway.protocols.xml import XmlDocument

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
    proposal = propose_service(json.dumps(document).encode(), identifiers=["ssn", "ssns"])
    form, body = proposal.service.operations
    assert proposal.url == "https://town.example/v1"
    assert form.parameters == (
        Parameter("a", delimiter=","),
        Parameter("b"),
        Parameter("c", delimiter="|"),
    )
    assert (form.request_types, body.request_types) == ((FORM,), ("application/json",))
    assert form.request_subjects == (SubjectLocator("json", "$.ssns"),)
    assert form.response_subjects == body.request_subjects == (SubjectLocator("json", "$.ssn"),)


@pytest.mark.parametrize("name", ["code", "id", "identifier", "a.id", "编号", "a_b_c_d_e_f_g"])
def test_given_name_matches_exactly(name: str) -> None:
    record = {name: "1", "postalCode": "2", "caseId": "3", "caseIdentifier": "4", "案件编号": "5"}
    assert find_persons(propose(content(describe(record)), name), record) == {"1"}


def test_given_name_can_have_a_parent() -> None:
    record = {"value": "1", "patient": {"identifier": [{"system": "s", "value": "2"}]}}
    assert find_persons(propose(content(describe(record)), "identifier.value"), record) == {"2"}


def test_no_name_is_built_in() -> None:
    response = content(describe({"ssn": "", "bsn": "", "身份证号": ""}))
    operation = propose(response, path="/persons/{ssn}", requestBody=response)
    assert operation.request_subjects == operation.response_subjects == ()


@pytest.mark.parametrize("name", ["card", "ss", "children.ssn", "parents", ""])
def test_unknown_name_is_refused_with_the_candidates(name: str) -> None:
    with pytest.raises(InvalidDescription, match=f"element named {name}$") as refused:
        propose(content(PERSON), "ssn", name)
    assert refused.value.remedy.startswith("It has these names: ssn, name.")


@pytest.mark.parametrize(
    "response",
    [{}, content(None), content(obj(data="object")), content(obj(data=ref("Missing")))],
    ids=["no content", "no schema", "free-form", "broken reference"],
)
def test_undeclared_content_gets_no_locator(response: Any) -> None:
    operation = propose(response, "cards.id", path="/cards/{id}", requestBody=response)
    assert operation.request_subjects == (SubjectLocator("path", "id"),)
    assert operation.response_subjects == ()


def test_arrays_and_maps_get_exact_paths() -> None:
    homes = {"additionalProperties": obj(SSN="integer")}
    schema = {"items": obj(ssn={"items": {"type": "string"}}, homes=homes, loop=ref("L"))}
    operation = propose(content(schema), "ssn", schemas={"L": {"items": ref("L")}})
    expressions = [each.expression for each in operation.response_subjects]
    assert expressions == ["$[*].ssn[*]", "$[*].homes[*].SSN"]


@pytest.mark.parametrize(
    "xml",
    [
        "<p><ssn>1</ssn><parents><ssn>2</ssn></parents><other><ssn>3</ssn></other></p>",
        '<p ssn="1"><parents><parent ssn="2"/></parents></p>',
    ],
    ids=["elements", "attributes and a wrapped array"],
)
def test_xml_is_searched_at_exact_paths(xml: str) -> None:
    locators = propose(content(PERSON, "application/xml"), "ssn").response_subjects
    document = XmlDocument(xml.encode())
    assert [v for each in locators for v in document.find_values(each.expression)] == ["1", "2"]
    assert not any("//" in each.expression for each in locators)


@pytest.mark.slow
def test_hundreds_of_operations_share_recursive_schemas() -> None:
    schemas = {
        f"T{n}": obj(**{f"m{k}": ref(f"T{(n * 7 + k) % 400}") for k in range(30)}, ssn="string")
        for n in range(400)
    }
    paths = {f"/{n}": {"get": {"responses": {"200": content(ref(n))}}} for n in schemas}
    proposal = propose_service(openapi(paths, schemas=schemas), identifiers=["ssn"])
    first = [each.response_subjects[0].expression for each in proposal.service.operations]
    assert first == ["$.ssn"] * 400


def test_large_schemas_without_identifiers_do_not_hide_a_deep_one() -> None:
    schemas = {"Wide": obj(**{f"m{n}": ref("Wide") for n in range(100)})}
    record = {"a": {"b": {"c": {"d": {"ssn": "1"}}}}}
    schema = obj(wide=ref("Wide"), a=describe(record["a"]))
    assert find_persons(propose(content(schema), "ssn", schemas=schemas), record) == {"1"}


@pytest.mark.parametrize(
    ("members", "count"),
    [([f"role{number}" for number in range(100)], PATHS_MAX), (["a" * 600], 1)],
    ids=["many", "long"],
)
def test_paths_that_do_not_fit_are_dropped_with_a_warning(members: list[str], count: int) -> None:
    schema = obj(**dict.fromkeys(members, obj(ssn="string")), ssn="string")
    data = openapi({"/a": {"get": {"responses": {"200": content(schema)}}}})
    proposal = propose_service(data, identifiers=["ssn"])
    locators = proposal.service.operations[0].response_subjects
    assert (locators[0].expression, len(locators)) == ("$.ssn", count)
    assert "check the locators" in proposal.warnings[0]


def test_free_form_object_and_odata_paging_are_declared() -> None:
    deep = {"in": "query", "name": "filter", "style": "deepObject", "schema": {"type": "object"}}
    operation = propose({}, parameters=[deep, {"in": "query", "name": "$top"}])
    assert {p.name for p in operation.parameters} == {"filter[*]", "$top", "$skip", "$skiptoken"}


@pytest.mark.parametrize("path", ["a", "/a{?b}", "/a?b={b}", "/a#b"])
def test_irregular_path_does_not_prevent_publication(path: str) -> None:
    assert propose({}, path=path).path == "/a"
