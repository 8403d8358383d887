"""`node.drafting.revisions`."""

from typing import Any

import pytest
from msgspec.structs import replace
from support.descriptions import PERSONS, content, obj, openapi

from contracts.services import Operation, Parameter, SubjectLocator
from node.drafting.revisions import Declaration, declare
from node.drafting.services import propose_service


def describe_stays(variable: str = "guest", **node: Any) -> bytes:
    return openapi({f"/stays/{{{variable}}}/{{host}}": {"post": node}})


FIRST = propose_service(describe_stays(), identifiers=["guest"])
[STAY] = FIRST.service.operations


def republish(published: Operation, data: bytes, **options: Any) -> Operation:
    previous = replace(FIRST.description, service=replace(FIRST.service, operations=(published,)))
    return propose_service(data, previous=previous, **options).service.operations[0]


@pytest.mark.parametrize("name", ["guest", "otherGuest", "guest__in", "ssn"])
def test_added_identifier_gets_a_locator(name: str) -> None:
    expected = {
        SubjectLocator("path", "guest"),
        SubjectLocator("query", name),
        SubjectLocator("header", "x-guest"),
    }
    declared = declare(STAY, Declaration([name, "language"], ["X-Guest"]), FIRST.description)
    assert set(declared.request_subjects) == expected
    inputs = (("query", name), ("query", "language"), ("header", "X-Guest"))
    newer = describe_stays(parameters=[{"in": where, "name": each} for where, each in inputs])
    assert set(republish(STAY, newer).request_subjects) == expected


@pytest.mark.parametrize("member", ["guest", "ssn"])
def test_added_body_gets_its_locators(member: str) -> None:
    newer = describe_stays(requestBody=content(obj(**{member: "string"})))
    assert SubjectLocator("json", f"$.{member}") in republish(STAY, newer).request_subjects


def test_declarations_and_corrections_survive_a_newer_file() -> None:
    declaration = Declaration(["guest"], ["x-a"], ["text/csv"], ["x-b"])
    corrected = replace(
        declare(STAY, declaration, FIRST.description),
        effect="read",
        closed=True,
        paging_members=("$.next",),
        document_types=("application/pdf",),
    )
    assert republish(corrected, describe_stays("ssn")) == corrected


def test_removed_locator_returns_only_on_request() -> None:
    corrected = replace(STAY, parameters=(Parameter("ssn"),))
    newer = describe_stays(parameters=[{"in": "query", "name": "ssn"}])
    assert republish(corrected, newer) == corrected
    located = republish(corrected, newer, identifiers=["host"]).request_subjects
    assert [each.expression for each in located] == ["guest", "host"]


def test_identifier_can_be_named_after_publication() -> None:
    previous = propose_service(PERSONS).description
    _, check = propose_service(PERSONS, previous=previous, identifiers=["who"]).service.operations
    assert "who" in check.request_subjects[0].expression
