"""`review`."""

import pytest
from msgspec.structs import replace
from support.descriptions import PERSONS

from node.gateway.drafting.interfaces import InvalidDescription
from node.gateway.drafting.review import (
    BulkCorrections,
    apply_review,
    correct_in_bulk,
    format_review,
    parse_review,
    start_review,
)
from node.gateway.drafting.services import propose_service

PROPOSAL = propose_service(PERSONS, identifiers=["ssn"])
IMPERSONAL = propose_service(PERSONS, operations=["check"]).description
REVIEWS = start_review(PROPOSAL)


def test_review_file_round_trips() -> None:
    text = format_review(PROPOSAL, REVIEWS)
    assert "[get_person] # GET /persons/{ssn}" in text
    assert '"json $.parents[*].ssn"' in text
    assert parse_review(text.encode()) == REVIEWS
    with pytest.raises(InvalidDescription, match=r"get_person: .*effect"):
        parse_review(text.replace('"read"', '"reed"').encode())


def test_omitted_operation_leaves_the_service_about_people() -> None:
    description = apply_review(PROPOSAL, {"check": REVIEWS["check"]})
    assert [field.name for field in description.fields] == ["check"]
    assert description.subject_field == "ssn"


@pytest.mark.parametrize(
    "locator",
    ["json $.[", "json a.b", "xml //a[", "xml //a/p:b", "xml count(/a)", "body x", "json"],
)
def test_invalid_locator_is_refused(locator: str) -> None:
    with pytest.raises(InvalidDescription, match="is not a"):
        apply_review(PROPOSAL, {"check": replace(REVIEWS["check"], request=(locator,))})


@pytest.mark.parametrize("pattern", ["get_person", "getP*", "GET /persons/{ssn}", "* /persons/*"])
def test_pattern_matches_either_name_or_the_request(pattern: str) -> None:
    reviews = correct_in_bulk(PROPOSAL, REVIEWS, BulkCorrections(close=[pattern], read=["POST *"]))
    service = apply_review(PROPOSAL, reviews).service
    assert service is not None
    assert [(op.closed, op.effect) for op in service.operations] == [
        (True, "read"),
        (False, "read"),
    ]
    [selected] = propose_service(PERSONS, operations=[pattern]).service.operations
    assert selected.name == "get_person"


def test_pattern_that_matches_nothing_is_refused() -> None:
    with pytest.raises(InvalidDescription, match="no operation matches 'post"):
        correct_in_bulk(PROPOSAL, REVIEWS, BulkCorrections(read=["check", "post*"]))


def test_kind_of_identifier_is_never_guessed() -> None:
    described = apply_review(PROPOSAL, REVIEWS)
    assert described.subject_field is not None
    assert described.subject_kinds == ()


@pytest.mark.parametrize(
    ("bulk", "message"),
    [
        (BulkCorrections(omit=["check"], publish=["get_person"]), "check is published"),
        (BulkCorrections(publish=["get_person"]), "not about people"),
    ],
)
def test_impossible_change_is_explained(bulk: BulkCorrections, message: str) -> None:
    newer = propose_service(PERSONS, previous=IMPERSONAL, identifiers=["ssn"])
    with pytest.raises(InvalidDescription, match=message):
        apply_review(newer, correct_in_bulk(newer, start_review(newer), bulk))
