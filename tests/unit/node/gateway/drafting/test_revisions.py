"""`revisions`."""

from typing import Any

import pytest
from msgspec.structs import replace
from support.descriptions import PERSONS, content, obj, openapi, ref

from contracts.services import Operation, SubjectLocator
from node.gateway.drafting.revisions import Declaration, declare
from node.gateway.drafting.services import propose_service


def describe_stays(variable: str = "guest", **node: Any) -> bytes:
    return openapi({f"/stays/{{{variable}}}/{{host}}": {"post": node}})


FIRST = propose_service(describe_stays(), identifiers=["guest"])
[STAY] = FIRST.service.operations


def republish(published: Operation, data: bytes, **options: Any) -> Operation:
    previous = replace(FIRST.description, service=replace(FIRST.service, operations=(published,)))
    return propose_service(data, previous=previous, **options).service.operations[0]


def test_added_inputs_get_locators_only_on_request() -> None:
    inputs = [{"in": "query", "name": "ssn"}, {"in": "header", "name": "SSN"}]
    newer = describe_stays(parameters=inputs, requestBody=content(obj(ssn="string")))
    assert declare(STAY, Declaration(["guest"])).request_subjects == STAY.request_subjects
    assert republish(STAY, newer).request_subjects == STAY.request_subjects
    assert republish(STAY, newer, identifiers=["ssn"]).request_subjects == (
        SubjectLocator("path", "guest"),
        SubjectLocator("query", "ssn"),
        SubjectLocator("header", "ssn"),
        SubjectLocator("json", "$.ssn"),
    )


@pytest.mark.parametrize("identifiers", [[], ["a"], ["b"], ["a", "b"], ["a", "b", "c"]])
def test_split_operations_keep_their_values_and_locators(identifiers: list[str]) -> None:
    schemas = {name.upper(): obj(**{name: "string"}) for name in "abc"}
    body = {"oneOf": list(map(ref, schemas)), "discriminator": {"propertyName": "type"}}
    data = openapi({"/a": {"post": {"requestBody": content(body)}}}, schemas=schemas)
    first = propose_service(data, identifiers=["a"])
    second = propose_service(data, identifiers=identifiers, previous=first.description)
    assert len(first.service.operations) == 2
    for old, new in zip(first.service.operations, second.service.operations, strict=True):
        assert (new.name, new.discriminator) == (old.name, old.discriminator)
        assert set(old.request_subjects) <= set(new.request_subjects)


def test_declarations_and_corrections_survive_a_newer_file() -> None:
    declared = declare(STAY, Declaration(["guest"], ["x-a"], ["text/csv"]))
    by_hand = (SubjectLocator("json", "$.owner"),)
    corrected = replace(declared, effect="read", closed=True, response_subjects=by_hand)
    assert republish(corrected, describe_stays("ssn")) == corrected


def test_locator_of_a_renamed_variable_has_the_published_name() -> None:
    located = republish(STAY, describe_stays("ssn"), identifiers=["ssn", "host"]).request_subjects
    assert [each.expression for each in located] == ["guest", "host"]


def test_identifier_can_be_named_after_publication() -> None:
    previous = propose_service(PERSONS, identifiers=["ssn"]).description
    _, check = propose_service(PERSONS, previous=previous, identifiers=["who"]).service.operations
    assert "who" in check.request_subjects[0].expression
