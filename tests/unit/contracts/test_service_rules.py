"""`contracts.service_rules`: publishing and changing a service, and grants on its operations."""

from typing import Any

import pytest
from msgspec.structs import replace
from support.service_operations import FIND, GET, GET_FIELDS, MOVE, PERSONS, describe, varied

from audit.cedar import evaluate_policy
from contracts.access_modes import default_modes
from contracts.catalogue import Dataset, Description, Field, get_dataset
from contracts.grants import GrantAmend, GrantApprove
from contracts.row_filters import RowCondition
from contracts.service_rules import find_invalid_service
from contracts.services import (
    Call,
    Discriminator,
    Operation,
    Parameter,
    ResponseField,
    SubjectLocator,
    encode_call,
    expand_fields,
    parse_call,
)
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.records import Record
from unit.contracts.harness import CONSUMER, PROVIDER, Scenario, description, grant_request, offer

SOAP = Operation(
    "get", "read", "POST", "{urn:a}get", request_subjects=(SubjectLocator("xml", "//id"),)
)


def write(scenario: Scenario, verb: str, described: Description, **terms: Any) -> Record:
    return scenario.sign(
        PROVIDER, f"dataset.{verb}", offer("persons", **terms), document=encode(described)
    )


@pytest.fixture
def persons(scenario: Scenario) -> Dataset:
    scenario.accept(write(scenario, "publish", PERSONS))
    dataset = get_dataset(scenario.state, PROVIDER, "persons")
    assert dataset is not None
    return dataset


def grant_everything(scenario: Scenario) -> bytes:
    fields = ("find", *GET_FIELDS, "move")
    return scenario.add_grant(dataset="persons", fields=fields, modes=("lookup", "search"))


@pytest.mark.parametrize(
    "described",
    [
        PERSONS,
        varied(FIND, discriminator=None),
        describe(SOAP, replace(SOAP, name="again", soap_action="again"), protocol="soap"),
        describe(GET, xroad_id="EE/GOV/70000001/population/persons"),
    ],
)
def test_valid_service(described: Description) -> None:
    assert find_invalid_service(described, "nodes") is None


@pytest.mark.parametrize(
    ("described", "error"),
    [
        (replace(PERSONS, service=None), "only a service has"),
        (replace(PERSONS, fields=PERSONS.fields[1:]), "must include get with"),
        (replace(PERSONS, fields=(*PERSONS.fields, Field("age", "text", ""))), "age is neither"),
        (replace(PERSONS, subject_field="find"), "cannot be a field"),
        (replace(PERSONS, subject_field=None), "need a subject_field"),
        (describe(FIND), "must say where they appear"),
        (describe(GET, GET), "occurs twice"),
        (
            describe(GET, replace(FIND, method="GET", path="/persons/{x}", discriminator=None)),
            "same",
        ),
        (varied(MOVE, discriminator=Discriminator("type", ("name",))), "same requests"),
        (varied(MOVE, discriminator=Discriminator("kind", ("move",))), "same requests"),
        (describe(SOAP, replace(SOAP, name="again"), protocol="soap"), "same requests"),
        (varied(FIND, path="/a/../b"), "must be a template"),
        (varied(FIND, path="/a?b=1"), "must be a template"),
        (varied(FIND, headers=("X-Person",)), "lowercase"),
        (varied(FIND, response_fields=(ResponseField("move.id", "$.id"),)), "must begin with find"),
        (varied(GET, request_subjects=(SubjectLocator("path", "ssn"),)), "the path 'ssn'"),
        (varied(GET, request_subjects=(SubjectLocator("query", "id"),)), "the query 'id'"),
        (varied(GET, request_subjects=(SubjectLocator("json", "$.id"),)), "the json '$.id'"),
        (varied(GET, response_subjects=(SubjectLocator("path", "id"),)), "its response cannot"),
        (varied(GET, response_fields=()), "not one of its response fields"),
        (varied(GET, paging_members=("$",)), "a part of the response"),
        (describe(GET, unpublished_paths=("export",)), "each unpublished path"),
        (describe(GET, protocol="soap"), "SOAP needs"),
        (describe(GET, xroad_id="EE/GOV/1/population"), "xroad_id"),
    ],
)
def test_invalid_service(described: Description, error: str) -> None:
    assert error in (find_invalid_service(described, "nodes") or "")


def test_contract_refuses_invalid_service(scenario: Scenario) -> None:
    assert scenario.codes(write(scenario, "publish", describe(FIND))) == ["invalid-dataset"]


ADDITIONS = (
    varied(GET, parameters=(Parameter("on"), Parameter("expand"))),
    varied(GET, parameters=(Parameter("on", repeatable=True),)),
    varied(GET, headers=("x-expand",)),
    varied(GET, response_headers=("x-address",)),
    varied(FIND, request_types=("application/json", "text/xml")),
    varied(GET, paging_members=("$.next",)),
    varied(GET, document_types=("application/pdf",)),
)
UNSAFE_CHANGES = (
    varied(MOVE, effect="read"),
    varied(FIND, discriminator=Discriminator("type", ("address", "name", "parent"))),
    varied(GET, response_fields=(GET.response_fields[0], ResponseField("get.parents", "$.*"))),
    varied(FIND, response_fields=(ResponseField("find.other", "$"),)),
    varied(GET, request_subjects=()),
    varied(GET, response_subjects=()),
)


@pytest.mark.usefixtures("persons")
@pytest.mark.parametrize(
    ("before", "after"),
    [*((PERSONS, each) for each in ADDITIONS), (varied(GET, closed=True), PERSONS)],
)
def test_granted_operation_is_extended_only_without_co_approvers(
    scenario: Scenario, before: Description, after: Description
) -> None:
    grant_everything(scenario)
    scenario.accept(write(scenario, "change", before))
    scenario.fork().accept(write(scenario, "change", after))
    scenario.accept(write(scenario, "change", before, co_approvers=(CONSUMER,)))
    change = write(scenario, "change", after, co_approvers=(CONSUMER,))
    assert scenario.codes(change) == ["incompatible-change"]


@pytest.mark.usefixtures("persons")
@pytest.mark.parametrize(
    ("co_approvers", "codes"), [((), []), ((CONSUMER,), ["incompatible-change"])]
)
def test_slashes_widen_a_granted_operation(
    scenario: Scenario, co_approvers: tuple[str, ...], codes: list[str]
) -> None:
    file = Operation("file", "read", "GET", "/files/{path}")
    before = describe(GET, FIND, MOVE, file)
    scenario.accept(write(scenario, "change", before))
    scenario.add_grant(dataset="persons", fields=("file",), modes=("search",))
    scenario.accept(write(scenario, "change", before, co_approvers=co_approvers))
    after = describe(GET, FIND, MOVE, replace(file, allows_slashes=True))
    assert scenario.codes(write(scenario, "change", after, co_approvers=co_approvers)) == codes


@pytest.mark.parametrize("path", ["/persons/{id}", "/persons/{id}/files", "/{id}/{name}.pdf"])
def test_slashes_need_a_last_parameter_that_names_no_person(path: str) -> None:
    described = varied(GET, path=path, allows_slashes=True)
    assert "slashes need" in (find_invalid_service(described, "nodes") or "")


def test_unpublished_path_stays_blocked_while_there_are_grants(scenario: Scenario) -> None:
    blocking = describe(GET, FIND, MOVE, unpublished_paths=("/persons/export",))
    scenario.accept(write(scenario, "publish", blocking))
    grant_everything(scenario)
    assert scenario.codes(write(scenario, "change", PERSONS)) == ["incompatible-change"]
    export = Operation("export", "read", "GET", "/persons/export")
    scenario.accept(write(scenario, "change", describe(GET, FIND, MOVE, export)))


@pytest.mark.usefixtures("persons")
def test_change_cannot_widen_a_grant_or_stop_tagging(scenario: Scenario) -> None:
    grant_id = grant_everything(scenario)
    changes = [write(scenario, "change", each) for each in UNSAFE_CHANGES]
    assert scenario.codes(*changes) == ["incompatible-change"] * len(changes)
    scenario.accept(scenario.decide(PROVIDER, "revoke", grant_id))
    for each in UNSAFE_CHANGES:
        scenario.fork().accept(write(scenario, "change", each))


@pytest.mark.usefixtures("persons")
def test_operation_is_pinned_from_its_request_until_an_amendment_drops_it(
    scenario: Scenario,
) -> None:
    grant_id = scenario.add_request(dataset="persons", fields=(*GET_FIELDS, "move"))
    widened = varied(MOVE, effect="read")
    assert scenario.codes(write(scenario, "change", widened)) == ["incompatible-change"]
    amendment = GrantAmend(grant_id, grant_request(dataset="persons", fields=GET_FIELDS))
    scenario.accept(scenario.sign(PROVIDER, "grant.approve", GrantApprove(grant_id, 1)))
    scenario.accept(scenario.sign(CONSUMER, "grant.amend", amendment))
    assert scenario.codes(write(scenario, "change", widened)) == ["incompatible-change"]
    scenario.accept(scenario.sign(PROVIDER, "grant.approve", GrantApprove(grant_id, 2)))
    scenario.accept(write(scenario, "change", widened))


@pytest.mark.usefixtures("persons")
def test_identity_of_an_operation_never_changes(scenario: Scenario) -> None:
    changes = [
        write(scenario, "change", varied(FIND, path="/people")),
        write(scenario, "change", varied(FIND, method="PUT")),
        write(scenario, "change", varied(FIND, discriminator=None)),
        write(scenario, "change", describe(GET, MOVE)),
        scenario.sign(
            PROVIDER,
            "dataset.change",
            offer("persons"),
            document=description([f.name for f in PERSONS.fields if "." not in f.name], "get"),
        ),
    ]
    assert scenario.codes(*changes) == ["incompatible-change"] * len(changes)


@pytest.mark.parametrize(
    "described",
    [
        describe(
            GET,
            FIND,
            MOVE,
            replace(FIND, name="count", path="/count"),
            description_digest=b"1" * 32,
        ),
        varied(GET, response_subjects=(SubjectLocator("json", "$.parents[*].ssn"),)),
        varied(FIND, response_subjects=(SubjectLocator("json", "$[*].id"),)),
        varied(GET, response_fields=(*GET.response_fields, ResponseField("get.faith", "$.faith"))),
        varied(FIND, effect="write", discriminator=Discriminator("type", ("name",))),
    ],
)
@pytest.mark.usefixtures("persons")
def test_granted_service_can_be_corrected(scenario: Scenario, described: Description) -> None:
    grant_everything(scenario)
    scenario.accept(write(scenario, "change", described))


@pytest.mark.usefixtures("persons")
def test_grant_must_fit_the_operations(scenario: Scenario) -> None:
    def codes(**terms: Any) -> list[str | None]:
        body = grant_request(dataset="persons", **{"fields": GET_FIELDS, **terms})
        return scenario.codes(scenario.sign(CONSUMER, "grant.request", body))

    assert codes(modes=("export", "lookup")) == ["invalid-modes"]
    assert codes(modes=("search",)) == codes(modes=("lookup", "search")) == []
    assert codes(fields=("find",)) == ["invalid-modes"]
    assert codes(fields=("get.other",)) == ["unknown-field"]
    assert codes(row_filter=(RowCondition("get", "=", ("1",)),)) == ["invalid-row-filter"]
    both = scenario.add_request(
        dataset="persons", fields=("find", *GET_FIELDS), modes=("lookup", "search")
    )
    assert scenario.codes(
        scenario.approve_part(PROVIDER, both, modes=("lookup",)),
        scenario.approve_part(PROVIDER, both, fields=("get.other",)),
    ) == ["invalid-modes", "unknown-field"]
    scenario.accept(scenario.approve_part(PROVIDER, both, fields=GET_FIELDS[:2], modes=("lookup",)))


def test_defaults_follow_from_the_operations(persons: Dataset) -> None:
    assert persons.service is not None
    assert expand_fields(persons.service, ["get", "typo"]) == (*GET_FIELDS, "typo")
    assert expand_fields(persons.service, ["get.parents"]) == ("get", "get.parents")
    for dataset, fields, modes in (
        (persons, ["get", "move"], ("lookup",)),
        (persons, ["find"], ("search",)),
        (persons, ["find", "get"], ("lookup", "search")),
        (replace(persons, subject_field=None), ["find"], ("lookup",)),
    ):
        assert default_modes(dataset, limits_subjects=False, fields=fields) == modes


def test_policy_sees_operations_and_writes(persons: Dataset) -> None:
    policy = """permit (principal, action, resource)
    when { !context.writes && !context.fields.contains("get.parents") };"""
    verdicts = [
        evaluate_policy(
            policy, consumer=CONSUMER, request=grant_request(fields=fields), dataset=persons
        ).verdict
        for fields in (GET_FIELDS[:2], GET_FIELDS, ("move",))
    ]
    assert verdicts == ["permit", "steward", "steward"]


@pytest.mark.parametrize(
    "query", [b'{"where": {}}', b" " + encode_call(Call("get", "GET", "/", "", (), "", 0, ()))]
)
def test_only_a_canonical_call_is_parsed(query: bytes) -> None:
    with pytest.raises(Malformed, match="service call"):
        parse_call(query)
